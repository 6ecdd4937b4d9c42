"""Commands on a proxy that has missed a change of the key families. See docs/internals/families.md."""

import contextlib
import pathlib
import shutil
import signal
import unittest
from unittest import mock

import pytest

import harness
from family_harness import DEL, SET, Gate, MovesTest
from harness import wait_until
from meta_harness import pairs

KEY = b"bull:mail:1"
CHANGES = (("LEARN", "bullmq", "bull:mail", "PAUSE", 60000), ("DEL", "bull:mail", "FORCE"), ("SET", "app", "bull:{*}:*", "FORCE"), ("DEL", "app", "FORCE"))
INVALIDATE_ALL = [b"invalidate", None]
CALL = "return redis.call(unpack(ARGV))"


class OutdatedProxy(MovesTest):
    def start_unmanaged(self, **directives):
        """
        Stands for a proxy without 'meta-nodes' that started before the cluster was attached, by hiding the lease from it.
        Unlike one that is cut off from the service, it does not poll regularly, so it is certain to miss a change.
        """
        for node in self.cluster.live_nodes():
            node("ACL", "SETUSER", "early", "on", ">" + node.password, "~*", "&*", "+@all", "-info", "+info|server")
        proxy = self.start_proxy({**self.databases, "cluster-username": "early", "workers": 1, "request-timeout": 60000, **directives})
        with proxy.client() as c:
            c.ok("EXISTS", "missing")  # waits for the startup check
        for node in self.cluster.live_nodes():
            node("ACL", "SETUSER", "early", "+info")
        return proxy

    @contextlib.contextmanager
    def unmanaged(self, **directives):
        proxy = self.start_unmanaged(**directives)
        with proxy.client() as c:
            yield c
        proxy.stop()

    @contextlib.contextmanager
    def polled(self, count, **directives):
        """Yields clients of separate proxies. Without the metadata service, each polls at its start, after a rejection, and for listeners."""

        def polls():
            return sum(node.calls("kw.families") for node in self.primaries())

        with contextlib.ExitStack() as stack:
            before = polls()
            clients = [stack.enter_context(self.unmanaged(**directives)) for _ in range(count)]
            self.assertEqual([c("DEL", "missing") for c in clients], [0] * count)
            wait_until(lambda: polls() >= before + count, 30, "the first polls")
            yield clients

    @contextlib.contextmanager
    def missing(self, change, count=1, **directives):
        """Yields such clients, whose proxies have missed the change."""
        with self.polled(count, **directives) as clients:
            self.c.ok("KEYWAY", "FAMILY", *change)
            yield clients

    @pytest.mark.core
    @pytest.mark.long
    def test_every_kind_of_request(self):
        """Each kind has a queue and a proxy of its own. It ends with the given reply, as it would on a current proxy."""
        first, second = (self.cluster.key(shard, "other") for shard in range(2))
        large = b"x" * (3 << 20)

        def kinds(job, wait):
            return {
                "read": ([("HGET", job, "data")], b"1"),
                "write": ([("HINCRBY", job, "data", 1)], 2),
                "pipeline": ([("HINCRBY", job, "data", 1)] * 20 + [("HGET", job, "data")], b"21"),
                "upload": ([("HSET", job, "data", large)], 0),
                "cursor": ([("HSCAN", job, 0)], [b"0", [b"data", b"1"]]),
                "split": ([("EXISTS", first, job, second, wait)], 2),
                "blocking": ([("BLPOP", wait, 0)], [wait, b"1"]),
                "blocking across slots": ([("BLPOP", first, second, wait, 0)], [wait, b"1"]),
                "transaction": ([("MULTI",), ("HINCRBY", job, "data", 1), ("EXEC",)], [2]),
                "transaction across slots": ([("MULTI",), ("HLEN", job), ("GET", first), ("GET", second), ("EXEC",)], [1, None, None]),
                "script": ([("EVAL", "return redis.call('HINCRBY', KEYS[1], 'data', 1)", 1, job)], 2),
                "computed key": ([("EVAL_RO", CALL, 0, "HGET", job, "data")], b"1"),
                "sort": ([("SORT_RO", wait, "BY", "nosort", "GET", job[:-1] + b"*->data")], [b"1"]),
                "tracking": ([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("HGET", job, "data")], b"1"),
                "keys": ([("KEYS", job)], [job]),
                "scan with many options": ([("SCAN", 0, *("MATCH", job) * 20, "COUNT", 10**6)], [b"0", [job]]),
                "listing in a transaction": ([("MULTI",), ("KEYS", job), ("EXEC",)], [[job]]),
                "other database": ([("SELECT", 2), ("KEYS", "*")], []),
            }

        names = {kind: (b"bull:q%d:1" % n, b"bull:q%d:wait" % n) for n, kind in enumerate(kinds(b"", b""))}
        for change in (("LEARN", "bullmq", "bull:*", "PAUSE", 60000), CHANGES[2]):
            for job, wait in names.values():
                self.c.pipeline([("DEL", job, wait), ("HSET", job, "data", 1), ("RPUSH", wait, 1)])
            with self.missing(change, len(names)) as clients:
                for c, kind in zip(clients, names):
                    commands, expected = kinds(*names[kind])[kind]
                    try:
                        replies = c.pipeline(commands)
                        reply = c.read() if INVALIDATE_ALL in replies else replies[-1]
                    except TimeoutError:
                        self.fail("no reply to %r after %s" % (kind, change))
                    self.assertEqual(reply, expected, (kind, change))

    def test_flush_deletes_the_moved_keys(self):
        for command in ("FLUSHDB", "FLUSHALL"):
            self.fill(100)
            with self.missing(DEL[2:] if self.families() else SET[2:]) as (c,):
                c.ok(command)
                self.assertEqual(self.stored(), [])

    @pytest.mark.core
    @pytest.mark.long
    def test_nothing_runs_while_the_families_cannot_be_read(self):
        self.c.ok("HSET", KEY, "data", 1)
        commands = [("KEYS", "bull:mail:*"), ("SCAN", 0), ("RANDOMKEY",), ("DBSIZE",), ("WATCH", KEY), ("DEL", KEY)]

        def set_rule(rule):
            for node in self.primaries():
                node("ACL", "SETUSER", "outdated", rule)

        with self.polled(1, **{"cluster-client-username": "outdated"}) as (c,):
            self.assertEqual(c("KEYS", "*"), [KEY])  # the first connection to a node resets the user
            set_rule("-kw.families")
            self.c.ok("KEYWAY", "FAMILY", *CHANGES[0])
            c.ok("CONFIG", "SET", "request-timeout", 500)
            for command in commands:
                reply = c(*command)
                self.assertIn(getattr(reply, "code", reply), ("TRYAGAIN", "TIMEOUT"), command)
            set_rule("+kw.families")
            wait_until(lambda: c("KEYS", "bull:mail:*") == [KEY], 30, "the new families")

    @pytest.mark.core
    @pytest.mark.long
    def test_watch_of_a_missing_key_spans_a_change(self):
        """The node has no key to delete, so it raises no event for the watched name."""
        transaction = [("MULTI",), ("PING",), ("EXEC",)]
        for change in CHANGES:
            self.c.ok("DEL", KEY)
            with self.polled(4) as clients:
                for c, watched in zip(clients, ([KEY], ["other", KEY], ["other"], ["other", "another"])):
                    c.ok("WATCH", *watched)
                self.c.ok("KEYWAY", "FAMILY", *change)
                self.c.ok("HSET", KEY, "data", 1)
                self.assertEqual([c.pipeline(transaction)[-1] for c in clients], [None, None, [b"PONG"], [b"PONG"]], change)

    @pytest.mark.core
    @pytest.mark.long
    def test_watch_spans_a_change_on_a_connection_that_cannot_list_commands(self):
        """The proxy's first probe for the module fails on the connection that WATCH opens."""
        transaction = [("MULTI",), ("PING",), ("EXEC",)]
        with self.polled(1, **{"cluster-client-username": "unprobed"}) as (c,):
            self.assertEqual(c("KEYS", "*"), [])  # the first connection to a node resets the user
            for node in self.primaries():
                node("ACL", "SETUSER", "unprobed", "-command")
            c.ok("WATCH", KEY)
            self.c.ok("KEYWAY", "FAMILY", *CHANGES[0])
            self.c.ok("HSET", KEY, "data", 1)
            self.assertIsNone(c.pipeline(transaction)[-1])
            wait_until(lambda: c.pipeline([("WATCH", KEY), *transaction])[-1] == [b"PONG"], 30, "EXEC to succeed")

    def test_a_change_does_not_pass_a_postponed_exec(self):
        """Newer servers do not filter a postponed command again, so the change must wait for it."""
        node = self.cluster.owner(harness.slot_of(KEY))
        self.addCleanup(node, "CLIENT", "UNPAUSE")
        with self.polled(1) as (c,):
            c.ok("WATCH", KEY)
            self.assertEqual(c.pipeline([("MULTI",), ("HSET", KEY, "data", "first")]), [b"OK", b"QUEUED"])
            node("CLIENT", "PAUSE", 1500, "WRITE")
            c.cmd("EXEC")
            wait_until(lambda: int(node.info("clients")["blocked_clients"]), 30, "EXEC to be postponed")
            self.c.ok("KEYWAY", "FAMILY", *CHANGES[0])
            is_new = self.c.ok("HSETNX", KEY, "data", "second")
            self.assertIn((c.read(), is_new), (([1], 0), (None, 1)))

    def assert_resubscribes(self, subscriber, channel):
        """Unless its proxy has happened to poll in time, the subscriber has had a gap."""
        port = subscriber.sock.getpeername()[1]
        self.c.ok("HINCRBY", KEY, "data", 1)
        try:
            message = subscriber.read()
        except harness.ConnectionClosed:
            with harness.Client(port) as again:
                again.ok("SUBSCRIBE", channel)
                self.c.ok("HINCRBY", KEY, "data", 1)
                message = again.read()
        self.assertEqual(message, [b"message", channel, b"hincrby"])

    def test_listeners_follow_a_change_without_sending_anything(self):
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "notify-keyspace-events", "Kh")
            self.addCleanup(node, "CONFIG", "SET", "notify-keyspace-events", "")
        gate = self.enterContext(Gate(self.meta.leader().port))
        proxy = self.start_proxy({**self.directives, "workers": 1, "meta-nodes": gate.addr})
        subscriber, tracker = (self.enterContext(proxy.client()) for _ in range(2))
        channel = b"__keyspace@0__:" + KEY
        subscriber.pipeline([("SUBSCRIBE", channel)])
        tracker.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("HGET", KEY, "data")])
        gate.is_open = False
        self.c.ok("KEYWAY", "FAMILY", *CHANGES[0])
        self.assertEqual(tracker.read(), INVALIDATE_ALL)
        self.assert_resubscribes(subscriber, channel)
        # It cannot remove its own registration, so later changes would wait for it.
        listed = map(pairs, self.meta.leader().keyway("PROXIES"))
        (registration,) = [row["id"] for row in listed if row["address"].endswith(":%d" % proxy.port)]
        self.meta.leader().keyway("PROXY", "REMOVE", registration)

    @pytest.mark.core
    @pytest.mark.long
    def test_listeners_follow_a_change_without_the_metadata_service(self):
        """Each has a proxy of its own, which no node has a reason to reject."""
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "notify-keyspace-events", "Kh")
            self.addCleanup(node, "CONFIG", "SET", "notify-keyspace-events", "")
        channel, queue = b"__keyspace@0__:" + KEY, b"bull:mail:wait"
        with self.polled(3) as (subscriber, tracker, consumer):
            subscriber.pipeline([("SUBSCRIBE", channel)])
            tracker.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("HGET", KEY, "data")])
            consumer.cmd("BLPOP", queue, 0)
            wait_until(lambda: any(int(node.info("clients")["blocked_clients"]) for node in self.primaries()), 30, "BLPOP")
            self.c.ok("KEYWAY", "FAMILY", *CHANGES[0])
            self.c.ok("RPUSH", queue, 1)
            self.assertEqual(consumer.read(), [queue, b"1"])
            self.assertEqual(tracker.read(), INVALIDATE_ALL)
            self.assert_resubscribes(subscriber, channel)

    @pytest.mark.xfail(strict=True, raises=AssertionError, reason="known issue: the name is valid before and after the change")
    def test_a_name_that_has_become_the_stored_name_of_another_key(self):
        self.c.ok("SET", "bull:mail:1", "own")
        with self.missing(CHANGES[2]) as (c,):
            self.assertNotEqual(c("GET", "bull:{mail}:1"), b"own")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_script_sees_no_stored_name_in_a_reply(self):
        stream, queue, value = b"bull:mail:events", b"bull:mail:wait", b"bull:{mail}:wait"
        results = {
            "return redis.call('XREAD', 'STREAMS', ARGV[1], ARGV[1], 0, 0)[2][1]": stream,
            "redis.setresp(3) return (next(redis.call('XREAD', 'STREAMS', ARGV[1], 0).map))": stream,
            "return redis.call('LMPOP', 1, ARGV[2], 'LEFT')": [queue, [value]],
            "return redis.pcall('XPENDING', ARGV[1], 'group').err:match([['(.-)']])": stream,
        }
        self.c.ok("XADD", stream, "*", "job", 1)
        self.c.ok("RPUSH", queue, value)
        with self.missing(CHANGES[2], len(results)) as clients:
            self.assertEqual({script: c("EVAL", script, 1, "{mail}", stream, queue) for c, script in zip(clients, results)}, results)

    def test_a_hot_read_follows_a_change(self):
        """The node rejects the one request that the readers share."""
        self.c.ok("HSET", KEY, "data", 1)
        proxy = self.start_unmanaged()
        readers = [self.enterContext(proxy.client()) for _ in range(16)]

        def read_at_once():
            for c in readers:
                c.cmd("HGET", KEY, "data")
            return [c.read() for c in readers]

        def is_hot():
            before = int(proxy.info()["coalesced_reads"])
            return read_at_once() and int(proxy.info()["coalesced_reads"]) > before

        wait_until(is_hot, 60, "the read to be coalesced")
        self.c.ok("KEYWAY", "FAMILY", *CHANGES[0])
        self.c.ok("HSET", KEY, "data", 2)
        self.assertEqual(read_at_once(), [b"2"] * len(readers))

    def test_watches_of_any_size_and_database(self):
        """EXEC carries the watched names, so it can be much longer than the transaction."""
        self.c.ok(*SET, "FORCE")
        self.c.ok("ACL", "SETUSER", "watcher", "on", "nopass", "~*", "+@transaction", "+@string", "+select")
        self.addCleanup(self.c.ok, "ACL", "DELUSER", "watcher")
        transaction = [("MULTI",), ("SET", "app:1:result", 1), ("EXEC",)]
        watches = {
            "many": ["app:1:%d" % i for i in range(2000)],
            "many slots": ["app:%d:key" % i for i in range(2000)],
            "long": ["app:1:" + "x" * 200000],
            "empty and binary": [b"", b"app:1:\r\n\0"],
        }
        for database in (0, 2, 5):
            watcher, writer = self.connect(1), self.connect(0)
            watcher.ok("AUTH", "watcher", "any")
            for c in (watcher, writer):
                c.ok("SELECT", database)
            for kind, keys in watches.items():
                self.assertEqual(watcher.pipeline([("WATCH", *keys), *transaction])[-1], [b"OK"], (database, kind))
                watcher.ok("WATCH", *keys)
                writer.ok("SET", keys[-1], 1)
                self.assertIsNone(watcher.pipeline(transaction)[-1], (database, kind))

    def test_counts_and_listings_omit_the_copies_of_a_running_change(self):
        self.fill(5000)
        with self.polled(2) as (counter, lister):
            change = self.start_change(*SET, "FORCE")
            self.addCleanup(self.allow_moves)
            with self.leader_stopped(lambda: self.stored_count() > 5500):
                self.allow_moves("-kw.move", "+kw.move|set", "+kw.move|next")
            counts = counter("DBSIZE"), len(lister("KEYS", "app:*"))
            self.allow_moves()
            self.assertEqual((change.finish(), counts), (b"OK", (5000, 5000)))

    def test_a_promoted_replica_rejects_outdated_requests(self):
        self.c.ok("HSET", KEY, "data", 1)
        with self.missing(CHANGES[0], 2) as (lister, reader):
            for shard in range(2):
                self.wait_for_replicas()
                self.assertSuccess(self.cli("failover", shard + 1))
            self.assertEqual((lister("KEYS", "bull:mail:*"), reader("HGET", KEY, "data")), ([KEY], b"1"))

    @pytest.mark.core
    @pytest.mark.long
    def test_lists_every_key(self):
        self.c.ok("HSET", KEY, "data", 1)
        listings = {("RANDOMKEY",): KEY, ("KEYS", "*"): [KEY], ("KEYS", "bull:mail:*"): [KEY], ("SCAN", 0, "MATCH", "bull:mail:*", "COUNT", 10**6): [b"0", [KEY]]}
        for change in CHANGES:
            with self.missing(change, len(listings)) as clients:
                self.assertEqual({command: c(*command) for c, command in zip(clients, listings)}, listings, change)

    def test_a_count_needs_no_query_of_the_families(self):
        self.c.ok("HSET", KEY, "data", 1)
        with self.missing(CHANGES[0]) as (c,):
            node = self.primaries()[0]
            queries = node.calls("kw.families")
            self.assertEqual(c.pipeline([("DBSIZE",)] * 100), [1] * 100)
            self.assertLess(node.calls("kw.families") - queries, 100)  # the other proxies and the leader may poll

    def test_first_command_is_a_listing(self):
        self.c.ok("HSET", KEY, "data", 1)
        self.c.ok("KEYWAY", "FAMILY", *CHANGES[0])
        with self.unmanaged() as c:
            self.assertEqual(c("KEYS", "bull:mail:*"), [KEY])

    def test_repeated_listing_precedes_later_writes(self):
        self.c.ok("SET", "old", 1)
        with self.missing(CHANGES[0]) as (c,):
            self.assertEqual(c.pipeline([("KEYS", "*"), ("DEL", "old"), ("SET", "new", 1)]), [[b"old"], 1, b"OK"])

    def test_reads_other_keys_from_replicas(self):
        (replica,) = self.cluster.replicas_of(self.cluster.owner(harness.slot_of("other")))
        self.c.ok(*SET, "FORCE")
        with self.missing(CHANGES[0], **{"read-from": "replica"}) as (c,):
            served = replica.calls("get")
            wait_until(lambda: c("GET", "other") is None and replica.calls("get") > served, 10, "a read from the replica")

    @pytest.mark.core
    @pytest.mark.long
    def test_scripts_list_every_key(self):
        self.c.ok("HSET", KEY, "data", 1)
        self.c.ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=list\nredis.register_function('list', function(_, args) return redis.call('KEYS', args[1]) end)")
        for change in CHANGES:
            with self.missing(change) as (c,):
                self.assertEqual((c("EVAL", CALL, 0, "RANDOMKEY"), c("EVAL", CALL, 0, "DBSIZE")), (KEY, 1), change)
                for pattern, keys in {"*": [KEY], "bull:mail:*": [KEY], "bull:????:[1]": [KEY], "*{*": [], "bull:mail:": []}.items():
                    pages = [c.ok("EVAL", CALL, 0, "SCAN", shard, "MATCH", pattern, "COUNT", 10**6)[1] for shard in range(2)]
                    found = [c("EVAL", CALL, 0, "KEYS", pattern), c("FCALL", "list", 0, pattern), pages[0] + pages[1]]
                    self.assertEqual(found, [keys] * 3, (change, pattern))

    def test_sort_hides_only_the_keys_of_other_databases(self):
        self.c.ok(*SET, "FORCE")
        for command in (("SELECT", 3), ("SET", "a", 1), ("SELECT", 0), ("MSET", "{db3x}a", 2, "<db3q}a", 3)):
            self.c.ok(*command)
        self.c.ok("RPUSH", "names", "{db3q}a", "{db3x}a", "<db3q}a")
        self.assertEqual(self.c("SORT", "names", "BY", "nosort", "GET", "*"), [None, b"2", b"3"])

    def test_scripts_restore_a_name_only_once(self):
        self.c.ok(*SET, "FORCE")
        names = [b"app:1:a", b"app:{1}:a"]
        for name in names:
            self.c.ok("SET", name, 1)
        self.assertEqual(sorted(self.c.ok("EVAL", CALL, 0, "KEYS", "app:*")), names)

    def test_watch_notices_a_write(self):
        """No command of the transaction has an outdated name."""
        for change in CHANGES:
            with self.missing(change, 3) as clients:
                for c, watched in zip(clients, ([KEY], ["{bull:mail:1}", KEY], ["other", KEY])):
                    transaction = [("MULTI",), ("PING",), ("EXEC",)]
                    watches = [("WATCH", key) for key in watched]
                    self.assertEqual(c.pipeline(watches), [b"OK"] * len(watches))
                    self.c.ok("HINCRBY", KEY, "data", 1)
                    self.assertIsNone(c.pipeline(transaction)[-1], (change, watched))
                    wait_until(lambda c=c, commands=watches + transaction: c.pipeline(commands)[-1] == [b"PONG"], 30, "EXEC to succeed")

    def test_reads_across_slots(self):
        self.c.ok("HSET", KEY, "data", 1)
        with self.missing(CHANGES[0]) as (c,):
            for other in (self.cluster.key(shard, "other") for shard in range(2)):
                self.assertEqual(c.pipeline([("MULTI",), ("HLEN", KEY), ("GET", other), ("EXEC",)])[-1], [1, None])


class PausedReplica(MovesTest):
    meta_directives = {**MovesTest.meta_directives, "busy-timeout": 5000}

    def proxy_directives(self):
        return self.directives

    def before_pause(self, reader):
        pass

    def read_during_change(self):
        """The change completes without the replica, which then applies it before it runs the read."""
        self.c.ok("HSET", KEY, "data", 1)
        (replica,) = self.cluster.replicas_of(self.cluster.owner(harness.slot_of(KEY)))
        proxy = self.start_proxy({**self.proxy_directives(), "workers": 1, "request-timeout": 60000, "read-from": "replica"})
        reader = self.enterContext(proxy.client(timeout=60))
        served = replica.calls("hget")
        wait_until(lambda: reader("HGET", KEY, "data") and replica.calls("hget") > served, 30, "a read from the replica")
        self.before_pause(reader)
        replica("CLIENT", "PAUSE", 15000, "ALL")  # not even CLIENT UNPAUSE can end it
        self.assertEqual(self.c.pipeline([("HSET", KEY, "other", 1), ("WAIT", 1, 100)]), [1, 0])  # the stream is postponed first
        reader.cmd("HGET", KEY, "data")
        self.c.ok("KEYWAY", "FAMILY", *CHANGES[2])
        return reader.read()

    def test_postponed_read_finds_its_moved_key(self):
        self.assertEqual(self.read_during_change(), b"1")


class PausedReplicaOfCutOffProxy(PausedReplica):
    def proxy_directives(self):
        """The proxy cannot poll the primaries either, which stands for a pause that ends before its next poll."""
        return {**self.databases, **harness.unreachable_service(), "cluster-client-username": "cut-off"}

    def before_pause(self, reader):
        reader.ok("KEYS", "*")  # the first connection to a node resets the user
        for node in self.primaries():
            node("ACL", "SETUSER", "cut-off", "-kw.families")

    @pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="known issue: A paused replica can report a moved key as missing")
    def test_postponed_read_finds_its_moved_key(self):
        if self.cluster.nodes[0].info("server")["redis_version"].startswith("7.0."):
            self.skipTest("Redis 7.0 checks a postponed command again")
        if (reply := self.read_during_change()) is None:
            pytest.fail("the key seems to be missing")
        self.assertEqual(reply, b"1")


class WithoutModule(unittest.TestCase):
    def test_nodes_need_no_tags(self):
        """The first listing is sent before the proxy knows that the module is missing."""
        cluster = harness.Cluster(2, module=False)
        self.addCleanup(cluster.stop)
        proxy = harness.Proxy(cluster, {"workers": 1})
        self.addCleanup(proxy.stop)
        with proxy.client() as c:
            self.assertEqual(c.pipeline([("KEYS", "*"), ("SET", "a", 1), ("KEYS", "*"), ("DBSIZE",)]), [[], b"OK", [b"a"], 1])
            self.assertEqual(c.pipeline([("WATCH", "a"), ("MULTI",), ("GET", "a"), ("EXEC",)])[-1], [b"1"])

    def test_watch_works_on_nodes_that_cannot_list_commands(self):
        cluster = harness.Cluster(2, module=False)
        self.addCleanup(cluster.stop)
        proxy = harness.Proxy(cluster, {"workers": 1, "cluster-client-username": "unprobed"})
        self.addCleanup(proxy.stop)
        with proxy.client() as c:
            self.assertEqual(c("KEYS", "*"), [])  # the first connection to a node resets the user
            for node in cluster.nodes:
                node("ACL", "SETUSER", "unprobed", "-command")
            self.assertEqual(c.pipeline([("WATCH", "a"), ("MULTI",), ("INCR", "a"), ("EXEC",)])[-1], [1])


class ReusedNode(MovesTest):
    shards = {"primaries": 2, "replicas": 0, "node_timeout": 60000}

    def former_member(self, *reset):
        """Returns a node that had families when it was reset."""
        former = harness.Cluster(1)
        self.addCleanup(former.stop)
        (node,) = former.nodes
        node("KW.MOVE", "SET", 2**52, 1, "settled", "", bytes([0, 3, 1, 5]) + b"app:", "app {app}:*", "")
        with node.client() as c:
            self.assertNotIsInstance(c.pipeline(reset)[-1], harness.ReplyError)
        return node

    def test_brings_no_families_from_its_former_cluster(self):
        self.fill(10)
        for mode in ("HARD", "SOFT"):
            node = self.former_member(("CLUSTER", "RESET", mode))
            self.assertSuccess(self.cli("shard", "add", node.addr, "--empty"))
            self.assertIsNone(node("KW.FAMILIES", 0), mode)
        self.c.ok("KEYWAY", "FAMILY", "SET", "jobs", "jobs:{*}:*", "FORCE")
        self.assertEqual(self.families(), ["jobs"])
        self.assert_filled(self.c, 10)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_restart_does_not_bring_them_back(self):
        reset, reuse = ("CLUSTER", "RESET", "SOFT"), ("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        for commands in ([reset, reuse], [("MULTI",), reset, ("EXEC",), reuse]):
            node = self.former_member(*commands)
            self.assertIsNone(node("KW.FAMILIES", 0))
            node.restart()
            self.assertIsNone(node("KW.FAMILIES", 0))

    @pytest.mark.release_only
    def test_a_crash_during_a_slow_fsync_does_not_bring_them_back(self):
        node = self.former_member(("PING",))
        control = pathlib.Path(node.dir, "disk-fault")
        shim = ["env", "LD_PRELOAD=" + harness.bin_path("libdisk_shim.so"), "DISK_SHIM_CONTROL=%s" % control,
                "DISK_SHIM_DIR=%s/appendonlydir" % node.dir]
        node.kill(signal.SIGTERM)
        with mock.patch.object(node, "_argv", return_value=shim + node._argv()):
            node.start()
        self.assertEqual(node("KW.FAMILIES", 0)[0], 2**52)
        control.write_text("hang s\n")
        wait_until(lambda: node("FLUSHDB") and int(node.info("persistence")["aof_buffer_length"]), 30, "a postponed write")
        node("CLUSTER", "RESET", "SOFT")
        self.assertEqual(node("CONFIG", "GET", "appendfsync")[1], b"everysec")
        node.restart()
        self.assertIsNone(node("KW.FAMILIES", 0))

    @pytest.mark.core
    @pytest.mark.long
    def test_a_restart_from_older_files_does_not_bring_them_back(self):
        node = self.former_member(("PING",))
        files, older = pathlib.Path(node.dir, "appendonlydir"), pathlib.Path(node.dir, "older")
        node.kill(signal.SIGTERM)
        shutil.copytree(files, older)
        node.start()
        node("CLUSTER", "RESET", "SOFT")
        node("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        node.kill()
        shutil.copytree(older, files, dirs_exist_ok=True)
        node.start()
        self.assertIsNone(node("KW.FAMILIES", 0))
        wait_until(lambda: not node("FUNCTION", "LIST"), 30, "the library to be deleted")

        node("KW.MOVE", "SET", 7, 1, "settled", "", bytes([0, 3, 1, 5]) + b"new:", "new {new}:*", "")
        node.kill(signal.SIGTERM)
        node.start()
        self.assertEqual(node("KW.FAMILIES", 0)[0], 7)

    def test_a_failed_reset_and_a_restart_keep_them(self):
        node = self.former_member(("SET", "key", 1), ("CLUSTER", "RESET"), ("PING",))
        self.assertEqual(node("KW.FAMILIES", 0)[0], 2**52)
        wait_until(lambda: int(node.info("persistence")["aof_buffer_length"]) == 0, 30, "the families to be in the AOF")
        node.restart()
        self.assertEqual(node("KW.FAMILIES", 0)[0], 2**52)
        self.assertRaisesRegex(harness.ReplyError, "LOCKED", node, "KW.KNOWN:0:0", "DBSIZE")
