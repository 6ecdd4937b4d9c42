"""Changes of the key families, and keyway-cli export, while clients keep running. See docs/internals/families.md."""

import contextlib
import itertools
import os
import re
import shlex
import signal
import subprocess

import pytest

import harness
import meta_harness
from cli_harness import FAILED
from family_harness import DEL, IGNORE_LOCKS, SET, Gate, MovesTest
from harness import ReplyError, wait_until
from meta_harness import pairs
from restart_harness import upgrade


class Moves(MovesTest):
    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.asan
    @pytest.mark.tsan
    def test_no_write_is_lost(self):
        self.fill(2000)
        self.c.ok("XADD", "app:1:stream", "1-1", "a", 1)
        self.c.ok("XGROUP", "CREATE", "app:1:stream", "group", 0)
        self.c.ok("XREADGROUP", "GROUP", "group", "reader", "STREAMS", "app:1:stream", ">")
        writers = self.start_writers()
        self.assertSuccess(self.keyway("families", "set", *SET[3:]), "Family 'app' is now active")
        self.assertEqual(self.families(), ["app"])
        self.assertEqual([key for key in self.stored() if not key.startswith("app:{")], ["other:to"])
        self.assertSuccess(self.keyway("families", "set", "app", "{app}:*"))
        self.assertEqual([key for key in self.stored() if not key.startswith("{app}:")], ["other:to"])
        self.assertSuccess(self.keyway("families", "del", "app"))
        self.assertEqual((self.families(), [key for key in self.stored() if "{" in key]), ([], []))
        self.assert_counted(self.c, writers)
        self.assert_filled(self.c, 2000)
        self.assertEqual(self.c("XPENDING", "app:1:stream", "group")[0], 1)
        self.assertRegex(self.keyway("events").stdout, r"Set key family 'app' \(app:\{\*\}:\*\)\. Moved 20\d\d keys, which paused for \d+ ms")

    def test_a_crowd_of_blocked_clients_follows_its_key(self):
        crowds = {key: [self.connect(n % 2) for n in range(100)] for key in ("app:1:jobs", "other:jobs")}
        for key, clients in crowds.items():
            for c in clients:
                c.cmd("BLPOP", key, 0)
        wait_until(lambda: self.blocked_clients() == 200, what="the clients to block")
        self.c.ok(*SET)
        for key, clients in crowds.items():
            self.c.ok("RPUSH", key, *range(100))
            self.assertEqual(sorted((name.decode(), int(job)) for name, job in (c.read() for c in clients)), [(key, n) for n in range(100)])

    def test_clients_that_block_across_slots_outlast_a_change_of_other_keys(self):
        def keys(name):
            return [self.cluster.key(shard, name).encode() for shard in (0, 1)]

        mover, popper = self.connect(0), self.connect(0)
        mover.cmd("BLMOVE", *keys("move"), "LEFT", "RIGHT", 0)
        popper.cmd("BLPOP", *keys("pop"), 0)
        wait_until(lambda: int(self.proxies[0].info()["blocked_clients"]) == 2, what="the clients to block")
        self.c.ok(*SET)
        self.c.pipeline([("RPUSH", keys("move")[0], "job"), ("RPUSH", keys("pop")[1], "job")])
        self.assertEqual((mover.read(10), popper.read(10)), (b"job", [keys("pop")[1], b"job"]))

    def test_an_element_is_pushed_back_to_a_key_that_has_moved(self):
        key, leaver = "app:1:jobs", self.connect(0)
        node = self.cluster.owner(harness.slot_of(key))
        self.c.ok("RPUSH", key, "first", "second")
        # The node rejects the push, so the proxy still has the element when the key moves.
        self.addCleanup(node, "CONFIG", "SET", "maxmemory", 0)
        node("CONFIG", "SET", "maxmemory", 1)
        rejections = node.error_count("OOM")
        with self.proxies[0].frozen():
            leaver.cmd("BLPOP", key, 0)
            leaver.close()
        wait_until(lambda: node.error_count("OOM") > rejections, what="the push to be rejected")
        self.addCleanup(self.proxies[0].proc.send_signal, signal.SIGCONT)
        self.proxies[0].proc.send_signal(signal.SIGSTOP)
        node("PING")  # it has rejected every push that was sent
        node("CONFIG", "SET", "maxmemory", 0)
        change = self.start_change(*SET, "FORCE", proxy=1)
        wait_until(lambda: self.stored() == ["app:{1}:jobs"], 60, "the key to move")
        self.proxies[0].proc.send_signal(signal.SIGCONT)
        change.finish()
        wait_until(lambda: self.c("LRANGE", key, 0, -1) == [b"first", b"second"], what="the element to be pushed back")

    @pytest.mark.asan
    def test_pipelines_keep_their_order_and_state(self):
        names = ["app:%d:m%d" % (i % 5, i) for i in range(40)] + ["other:%d" % i for i in range(5)]
        same_args = "return {redis.call('INCR', KEYS[1]), unpack(ARGV)}"

        def work(c, n):
            mine, count = ["%s:%d" % (name, n) for name in names], 0
            a, b = mine[0] + "a", mine[1] + "b"
            fence = ("FENCED", "door%d" % n, c.ok("LOCK", "ACQUIRE", "door%d" % n, "OWNER", "ann", "PX", 600000))
            while not self.stopping.is_set():
                value, large = b"%d" % count, b"%d" % count * 20000
                steps = [
                    (("MSET", *[arg for name in mine for arg in (name, value)]), b"OK"),
                    (("MGET", *mine), [value] * len(mine)),
                    (("SET", b, large), b"OK"),
                    (("CLIENT", "REPLY", "SKIP"),),
                    (("SET", a, 10),),
                    (("MULTI",), b"OK"), (("INCR", a), b"QUEUED"), (("GETDEL", b), b"QUEUED"), (("EXEC",), [11, large]),
                    (("EVAL", same_args, 1, a, a), [12, a.encode()]),
                    (("MULTI",), b"OK"), (("INCR", a), b"QUEUED"), (("EXEC",), [13]),
                    ((*fence, "INCR", a), 14), ((*fence, "EVAL", same_args, 1, a, "x"), [15, b"x"]),
                    (("MULTI",), b"OK"), ((*fence, "INCR", a), b"QUEUED"), (("GET", a), b"QUEUED"), (("EXEC",), [16, b"16"]),
                    (("SELECT", 1), b"OK"), (("GET", a), None), (("SELECT", 0), b"OK"),
                    (("RPUSH", b, value), 1), (("BLPOP", a + "none", b, 5), [b.encode(), value]),
                    (("KEYS", a), [a.encode()]),
                    (("DEL", *mine), len(mine)),
                ]  # fmt: skip
                c.send(b"".join(harness.encode(*step[0]) for step in steps))
                for command, wanted in (step for step in steps if len(step) == 2):
                    self.assertEqual(c.read(), wanted, command[:4])
                count += 1
            return count

        workers = [harness.Worker(work, self.connect(n % 2), n) for n in range(4)]
        for change in (SET, DEL, (*SET[:4], "{app}:*"), SET, DEL) * 2:
            self.c.ok(*change)
        self.stopping.set()
        self.assertTrue(all([worker.finish() for worker in workers]))

    def test_advice_works_with_existing_keys(self):
        self.c.ok("RPUSH", "jobs:mail:wait", *range(201))
        first = self.connect(0)
        self.c("RPOPLPUSH", "earlier:from", "earlier:to")
        for c in (self.c, first):
            c.ok("KEYWAY", "ADVICE", "RESET")
        self.assertEqual(self.c("KEYWAY", "ADVICE"), [])
        for _ in range(200):  # enough samples for advice; the keys are on two shards
            first.ok("RPOPLPUSH", "jobs:mail:wait", "jobs:mail:running")
        command = shlex.split(re.search(" keyway-cli (.*)", self.keyway("advice").stdout)[1])
        self.assertSuccess(self.cli(*command, meta=False))
        self.assertEqual(self.stored(), ["{jobs:mail}:running", "{jobs:mail}:wait"])
        self.assertSuccess(self.cli(*command, meta=False))

    def test_event_names_the_preset(self):
        self.c.ok("KEYWAY", "FAMILY", "SET", "jobs", "preset", "bullmq")
        wait_until(lambda: "Set key family 'jobs' (preset bullmq)." in self.keyway("events").stdout, 30, "the event")

    def test_other_databases_keep_their_names(self):
        for number in (1, 2, 0):
            self.c.pipeline([("SELECT", number), ("SET", "a:b", number)])
        self.c.ok("KEYWAY", "FAMILY", "SET", "all", "{*}:*")
        self.assertEqual(self.stored(), ["<db2s>a:b", "{a}:b", "{db1h}a:b"])

    @pytest.mark.asan
    def test_waiting_clients_carry_on(self):
        c = self.c
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "notify-keyspace-events", "KA")
            self.addCleanup(node, "CONFIG", "SET", "notify-keyspace-events", "")
        for change in (SET, DEL):
            c.pipeline([("FLUSHALL",), ("SET", "app:1:a", 1), ("XADD", "app:1:s", "1-1", "f", 1)])
            blocked, across, reader, queued, watcher, bystander, listener, tracker, broadcast = (self.connect(n % 2) for n in range(9))
            blocked.cmd("BLPOP", "app:1:queue", 0)
            across.cmd("BLMOVE", "app:2:queue", "app:3:active", "LEFT", "LEFT", 0)
            reader.cmd("XREAD", "BLOCK", 0, "STREAMS", "app:1:s", "$")
            wait_until(lambda: self.blocked_clients() >= 3, 30, "the clients to block")
            queued.pipeline([("MULTI",), ("INCR", "app:1:a")])
            watcher.ok("WATCH", "app:1:missing")
            bystander.ok("WATCH", "other")
            listener.pipeline([("SUBSCRIBE", "__keyspace@0__:app:1:a")])
            tracker.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("GET", "app:1:missing")])
            broadcast.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "app:4")])
            c.ok(*change)
            c.pipeline([("RPUSH", "app:1:queue", "a"), ("RPUSH", "app:2:queue", "b"), ("XADD", "app:1:s", "2-1", "f", 2), ("SET", "app:1:missing", 1)])
            self.assertEqual((blocked.read(), across.read()), ([b"app:1:queue", b"a"], b"b"))
            self.assertEqual(reader.read(), [[b"app:1:s", [[b"2-1", [b"f", b"2"]]]]])
            self.assertEqual(queued.pipeline([("INCR", "app:1:a"), ("EXEC",)])[1], [2, 3])
            self.assertIsNone(watcher.pipeline([("MULTI",), ("SET", "other", 2), ("EXEC",)])[2])
            self.assertEqual(bystander.pipeline([("MULTI",), ("INCR", "other"), ("EXEC",)])[2], [1])
            self.assertEqual(listener.read(), [b"message", b"__keyspace@0__:app:1:a", b"incrby"])  # and nothing about the move
            self.assertEqual(tracker.read(), [b"invalidate", None])
            self.assertEqual(broadcast.read(), [b"invalidate", None])
            c.ok("SET", "app:41:x", 1)
            self.assertIn(broadcast.read(), ([b"invalidate", [b"app:41:x"]], [b"invalidate", None]))
            c.ok("SET", "app:42:x", 1)
            wait_until(lambda: broadcast.read() == [b"invalidate", [b"app:42:x"]], 10, "an invalidation by prefix")

    def test_move_ends_during_subscribe(self):
        """One primary rejects the subscription until the move is over, which keeps the command waiting."""
        channel, primary = b"__keyspace@0__:app:1:a", self.cluster.primary_of(1)
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "notify-keyspace-events", "K$")
            self.addCleanup(node, "CONFIG", "SET", "notify-keyspace-events", "")
        self.addCleanup(primary, "ACL", "SETUSER", "keyway-client", "+subscribe")
        for count, change in enumerate((SET, DEL), 1):
            primary("ACL", "SETUSER", "keyway-client", "-subscribe")
            rejections, listener = primary.error_count("NOPERM"), self.connect(0)
            listener.cmd("SUBSCRIBE", channel, channel)
            wait_until(lambda: primary.error_count("NOPERM") > rejections, 30, "the rejection")
            self.c.ok(*change)
            primary("ACL", "SETUSER", "keyway-client", "+subscribe")
            self.assertEqual(listener.read_n(2), [[b"subscribe", channel, 1]] * 2)
            self.assertEqual((self.c("INCR", "app:1:a"), listener.read()), (count, [b"message", channel, b"incrby"]))
            self.assertEqual(listener("UNSUBSCRIBE"), [b"unsubscribe", channel, 0])

    def test_consumers_lose_no_element(self):
        def produce(c):
            count = 0
            while not self.stopping.is_set():
                c.ok("RPUSH", "app:%d:queue" % (count % 2), count)
                count += 1
            return count

        def consume(c, queues):
            taken = []
            while (element := c.ok("BLPOP", *queues, 0)[1]) != b"stop":
                taken.append(int(element))
            return taken

        queues = (["app:1:queue"], ["app:0:queue", "app:1:queue"])
        producer, consumers = harness.Worker(produce, self.connect(0)), [harness.Worker(consume, self.connect(i % 2), queues[i // 2]) for i in range(4)]
        for change in (SET, (*SET[:4], "{app}:*"), DEL) * 2:
            self.c.ok(*change)
        self.stopping.set()
        count = producer.finish()
        self.c.ok("RPUSH", "app:1:queue", *["stop"] * 4)
        self.assertTrue(sorted(element for consumer in consumers for element in consumer.finish()) == list(range(count)))

    @pytest.mark.asan
    def test_paused_commands_keep_their_meaning(self):
        """Each pipeline waits for the move, and ends with the replies that are listed."""
        cases = [
            ("INCR app:1:a; SELECT 2; FLUSHDB; DBSIZE; SELECT 0; GET zero", [0, b"OK", b"0"]),
            ("SELECT 3; KEYS *", [[b"three"]]),
            ("SELECT 1; MOVE app:2:a 0; SELECT 0; GET app:2:a", [1, b"OK", b"one"]),
            ("MULTI; INCR app:3:a; SELECT 1; INCRBY app:3:a 5; EXEC; SELECT 0; GET app:3:a", [[1, b"OK", 5], b"OK", b"1"]),
            ("SORT list GET app:*:v", [[b"x", b"y"]]),
            ("SET app:{4}:a theirs; GET app:4:a", [b"mine"]),
        ]
        setup = "MSET zero 0 app:4:a mine app:5:v x app:6:v y; RPUSH list 5 6; SELECT 1; SET app:2:a one; SELECT 2; SET two 2; SELECT 3; SET three 3"
        self.c.pipeline([command.split() for command in setup.split(";")] + [("SELECT", 0)])
        proxy = self.start_proxy({**self.directives, "workers": 1})
        change = self.start_stalled_change(*SET)
        clients = [self.enterContext(proxy.client()) for _ in cases]
        for c, (text, _) in zip(clients, cases):
            c.send(b"".join(harness.encode(*command.split()) for command in text.split(";")))
        self.enterContext(proxy.client()).ok("GET", "zero")
        self.allow_moves()
        self.assertEqual(change.finish(), b"OK")
        for c, (text, wanted) in zip(clients, cases):
            self.assertEqual(c.read_n(text.count(";") + 1)[-len(wanted) :], wanted, text)

    def test_client_continues_after_the_proxy_rejects_a_replayed_command(self):
        with self.locked("other") as wait_retries:
            self.c.send(harness.encode("INCR", "other") + harness.encode("INCR", "app:4:a"))
            wait_retries()
            self.connect(1).ok(*SET, "tag", "required")
        self.assertEqual((self.c.read(), self.c.read().code), (1, "NOTAG"))
        self.assertEqual(self.c("PING"), b"PONG")

    def test_streamed_value_does_not_overtake_a_replayed_command(self):
        size = 9 << 20
        requests = harness.encode("SET", "other", "a") + harness.encode("APPEND", "other", bytes(size))
        with self.locked("other") as wait_retries:
            sender = harness.Worker(self.c.send, requests[:-100])
            wait_retries()
            self.connect(1).ok(*SET)
        sender.finish()
        self.c.send(requests[-100:])
        self.assertEqual(self.c.read_n(2), [b"OK", 1 + size])

    def test_replays_do_not_restart_the_timeout(self):
        proxy = self.start_proxy({**self.directives, "request-timeout": 1000})
        commands = [("GET", "other"), ("MGET", "app:1:a", "other"), ("MSETNX", "app:1:a", 1, "other", 1), ("ZINTERCARD", 2, "app:1:a", "other")]
        clients = [self.enterContext(proxy.client()) for _ in commands]
        wait_until(lambda: clients[0].ok("DEL", "other") == clients[0].ok("SMOVE", "app:1:a", "other", 1), 30, "the proxy")
        changes = itertools.cycle((SET, DEL))
        with self.locked("other"):
            waiting = [harness.Worker(c, *command) for c, command in zip(clients, commands)]
            wait_until(lambda: self.c(*next(changes)) and not any(worker.is_alive() for worker in waiting), 15, "the commands to time out")
        for command, worker in zip(commands, waiting):
            # The timeout can expire while an attempt is in flight, which leaves the outcome of a write unknown.
            in_flight = "INDOUBT" if command[0] == "MSETNX" else "TIMEOUT"
            self.assertIn(worker.finish().code, ("TRYAGAIN", "TIMEOUT", in_flight), (command, worker.result))

    def test_tryagain_tells_a_change_from_a_lock(self):
        c = self.enterContext(self.start_proxy({**self.directives, "request-timeout": 500}).client())

        def error():
            # A slow host can also time out while the node has the command.
            return wait_until(lambda: (reply := c("GET", "app:1:key")).code == "TRYAGAIN" and reply.text, 30, "TRYAGAIN")

        self.fill(100)
        change = self.start_stalled_change(*SET)
        self.assertIn("A key family was still changing", error())
        self.allow_moves()
        change.finish()
        wait_until(lambda: c("GET", "app:1:key") == b"1", 30, "the new name")
        with self.locked("app:{1}:key"):
            self.assertIn("A key was still locked", error())

    def test_tryagain_does_not_name_an_earlier_change(self):
        c = self.enterContext(self.start_proxy({**self.directives, "request-timeout": 500}).client())
        names = (("app:%d:key" % i, "app:{%d}:key" % i) for i in range(100))
        key, stored = next(both for both in names if len({self.cluster.owner(harness.slot_of(name)) for name in both}) == 1)
        node = self.enterContext(self.cluster.owner(harness.slot_of(stored)).client())

        def late_error():
            """The first rejection arrives after the deadline, so the proxy has no time to query the node."""
            node.cmd("DEBUG", "SLEEP", 0.51)
            reply = c("GET", key)
            node.read()
            return reply.code == "TRYAGAIN" and reply.text

        self.fill(100)
        change = self.start_stalled_change(*SET)
        wait_until(lambda: "A key family was still changing" in c("GET", key).text, 30, "TRYAGAIN")
        self.allow_moves()
        change.finish()
        wait_until(lambda: isinstance(c("GET", key), bytes), 30, "the new name")
        with self.locked(stored):
            self.assertIn("A key was still locked", wait_until(late_error, 30, "TRYAGAIN"))

    def test_family_that_shadows_another(self):
        c, queued = self.c, self.connect(0)
        c.pipeline([("KEYWAY", "FAMILY", "SET", "jobs", "jobs:{*}:*"), SET, ("SET", "app:1:a", 10)])
        queued.pipeline([("MULTI",), ("INCR", "app:1:a")])
        c.ok("KEYWAY", "FAMILY", "SET", "jobs", "{app}:*")
        self.assertEqual((queued("EXEC"), self.stored()), ([11], ["{app}:1:a"]))

    def test_families_of_another_cluster_are_ignored(self):
        other = harness.Cluster(1)
        self.addCleanup(other.stop)
        other.nodes[0]("KW.MOVE", "SET", 2**62, 1, "settled", "", bytes([0, 3, 1, 5]) + b"app:", "app {app}:*", "")
        self.c.ok("SET", "app:1:a", 1)
        for shard in range(2):  # a proxy would leave the library out
            self.cluster.primary_of(shard)("FUNCTION", "RESTORE", other.nodes[0]("FUNCTION", "DUMP"), "REPLACE")
        self.assertEqual([self.cluster.primary_of(shard)("KW.FAMILIES", 2**61) for shard in range(2)], [None, None])
        self.assertEqual(self.c("GET", "app:1:a"), b"1")

    def test_stale_token_stays_stale(self):
        """The key's new slot has seen the first token, but not its successor."""
        c = self.c
        first = c.ok("LOCK", "ACQUIRE", "gate", "OWNER", "ann", "PX", 60000)
        c.ok("FENCED", "gate", first, "SET", "{1}other", 1)
        c.ok("LOCK", "RELEASE", "gate", "OWNER", "ann")
        c.ok("FENCED", "gate", c.ok("LOCK", "ACQUIRE", "gate", "OWNER", "bob", "PX", 60000), "SET", "app:1:a", "bob")
        c.ok(*SET)
        self.assertEqual(c("FENCED", "gate", first, "SET", "app:1:a", "ann").code, "STALETOKEN")

    def test_scan_misses_no_key(self):
        self.fill(300)
        cursor, seen = self.c.ok("SCAN", 0, "COUNT", 100)
        self.c.ok(*SET[:4], "{app}:*")
        while cursor != b"0":
            cursor, page = self.c.ok("SCAN", cursor, "COUNT", 100)
            seen += page
        self.assertEqual(set(seen), {b"app:%d:key" % i for i in range(300)})

    def test_values_beyond_the_replication_buffer(self):
        """Only one batch is unconfirmed at a time."""
        value = os.urandom(1 << 20)
        self.c.pipeline([("SET", "app:1:%d" % i, value) for i in range(32)])
        primary = self.cluster.owner(harness.slot_of("1"))
        wait_until(lambda: self.c.pipeline([("SET", "app:1:last", 1), ("WAIT", 1, 1000)])[1] == 1, 60, "the replica")
        self.addCleanup(primary, "CONFIG", "SET", "client-output-buffer-limit", "replica 256mb 64mb 60")
        primary("CONFIG", "SET", "client-output-buffer-limit", "replica 16mb 0 0")
        syncs = primary.info()["sync_full"]
        self.c.ok(*SET, "FORCE")  # a busy host can exceed the pause limit
        self.assertTrue(all(self.c("GET", "app:1:%d" % i) == value for i in range(32)))
        self.assertEqual(primary.info()["sync_full"], syncs)

    def test_rejected_changes_change_nothing(self):
        c = self.c
        c.ok("MSET", "app:1:a", "plain", "app:{1}:a", "tagged")
        self.assertExit(self.keyway("families", "set", *SET[3:]), FAILED, "the existing key 'app:{1}:a'")
        self.assertIn("the existing key 'app:1:a'", c(*SET, "tag", "required").text)
        self.assertIn("must mark the hash tag", c(*SET[:4], "app").text)
        c.ok("DEL", "app:{1}:a")
        for node in map(self.cluster.primary_of, range(2)):
            self.addCleanup(node, "CONFIG", "SET", "maxmemory", 0)
        target = self.cluster.owner(harness.slot_of("app"))
        c.ok("SETRANGE", next(key for i in range(99) if self.cluster.owner(harness.slot_of(key := "app:%d:large" % i)) is not target), 8 << 20, "x")
        target("CONFIG", "SET", "maxmemory", int(target.info()["used_memory"]) + (1 << 20))
        self.assertIn("of its maxmemory free", c(*SET[:4], "{app}:*", "FORCE").text)
        target("CONFIG", "SET", "maxmemory", 0)
        with target.client() as direct:
            direct.ok("MULTI")
            self.assertIn("open MULTI", c(*SET).text)
        self.assertEqual((self.families(), c("GET", "app:1:a"), self.phase()), ([], b"plain", ""))

    def test_nodes_reject_outdated_names(self):
        c = self.c
        c.ok(*SET)
        self.assertRaisesRegex(ReplyError, "LOCKED", self.cluster.owner(harness.slot_of("app:1:a")), "SET", "app:1:a", 1)
        c.ok(*DEL)
        self.assertRaisesRegex(ReplyError, "LOCKED", self.cluster.owner(harness.slot_of("1")), "SET", "app:{1}:a", 1)
        self.assertIn("of a deleted key family", c("SET", "app:{1}:a", 1).text)
        self.assertSuccess(self.keyway("families", "release", "app"))
        wait_until(lambda: c("SET", "app:{1}:a", 1) == b"OK", 10, "the name to be free")

    @pytest.mark.asan
    def test_frozen_and_partitioned_proxies_do_not_matter(self):
        gate = self.enterContext(Gate(self.meta.leader().port))
        frozen, partitioned = (self.start_proxy({**self.directives, "meta-nodes": meta}) for meta in (self.meta.addresses(), gate.addr))
        sleeper, stranded = (self.enterContext(proxy.client()) for proxy in (frozen, partitioned))
        self.assertEqual((sleeper("INCR", "app:1:a"), stranded("INCR", "app:1:a")), (1, 2))
        frozen.proc.send_signal(signal.SIGSTOP)
        self.addCleanup(frozen.proc.send_signal, signal.SIGCONT)
        gate.is_open = False
        self.c.ok(*SET)
        self.assertEqual(stranded("INCR", "app:1:a"), 3)
        sleeper.cmd("INCR", "app:1:a")  # waits in the socket, so a worker sees it as soon as the process resumes
        frozen.proc.send_signal(signal.SIGCONT)
        self.assertEqual(sleeper.read(), 4)
        with self.start_proxy({"databases-spread": 2, **harness.unreachable_service()}).client() as unmanaged:
            self.assertEqual(unmanaged("INCR", "app:1:a"), 5)
        self.assertEqual(self.stored(), ["app:{1}:a"])
        # It cannot remove its own registration, so the status would later report it as unresponsive.
        listed = map(meta_harness.pairs, self.meta.leader().keyway("PROXIES"))
        (registration,) = [proxy["id"] for proxy in listed if proxy["address"].endswith(":%d" % partitioned.port)]
        self.meta.leader().keyway("PROXY", "REMOVE", registration)

    @pytest.mark.core
    @pytest.mark.long
    def test_late_start_does_not_bring_a_deleted_key_back(self):
        """The command of an earlier attempt arrives on its old connection, after the key was copied and then deleted."""
        original, copy = "app:0:key", "app:{0}:key"
        source, target = (self.cluster.owner(harness.slot_of(key)) for key in (original, copy))
        owners = []
        for node in self.primaries():
            ranges = [(first, last) for first, last, owner, *_ in source("CLUSTER", "SLOTS") if owner[2] == node.id.encode()]
            owners += [node.id, sum((2 << last) - (1 << first) for first, last in ranges).to_bytes(harness.SLOTS // 8, "little")]
        self.fill(30000)
        change = self.start_change(*SET)
        with self.leader_stopped(lambda: target("EVAL", IGNORE_LOCKS, 0, "EXISTS", copy) == 1):
            self.assertEqual(source("DEL", original), 1)
            reply = self.enterContext(source.client())("KW.MOVE", "START", source("KW.FAMILIES", 0)[0], 0, *owners)
        self.assertEqual(change.finish(), b"OK")
        self.assertIsNone(self.c("GET", original))
        self.assertEqual(reply.text, "ERR the node has other key families")

    def test_cancel(self):
        self.fill(20000)
        self.assertExit(self.keyway("families", "cancel"), FAILED, "no change")
        change = self.start_change(*SET)
        self.addCleanup(self.allow_moves)
        with self.leader_stopped(lambda: self.stored_count() > 21000):
            self.allow_moves("-kw.move", "+kw.move|set", "+kw.move|next")
        self.assertSuccess(self.keyway("families", "cancel"))
        self.assertIn("canceled", change.finish().text)
        self.assert_filled(self.c, 20000)
        self.assertEqual((self.families(), [key for key in self.stored() if "{" in key]), ([], []))

    def test_names_stay_reserved_when_the_tag_is_no_longer_added(self):
        self.c.pipeline([SET, ("SET", "app:1:a", 1), (*SET, "tag", "warn")])
        self.assertEqual((self.c("GET", "app:1:a"), self.stored()), (b"1", ["app:1:a"]))
        self.assertRaisesRegex(ReplyError, "LOCKED", self.cluster.owner(harness.slot_of("1")), "INCR", "app:{1}:a")
        self.c.ok(*SET, "tag", "required", "FORCE")
        self.assertIn("RELEASE app", self.c("SET", "app:{1}:a", 1).text)
        self.c.ok("KEYWAY", "FAMILY", "RELEASE", "app")
        wait_until(lambda: self.c("SET", "app:{1}:a", 1) == b"OK", 10, "the name to be free")

    # ---- Next to other operations

    @pytest.mark.asan
    def test_streamed_values(self):
        """One value is in transit during the entire move, and the other starts while its key is frozen."""
        value = os.urandom(9 << 20)
        for command in (SET, DEL):
            self.c.pipeline([("FLUSHALL",), ("MSET", "app:1:a", "a", "app:2:b", "b")])
            early, late, request = self.connect(0), self.connect(1), harness.encode("APPEND", "app:1:a", value)
            self.wait_for_replicas()
            early.send(request[:-100])
            change = self.start_stalled_change(*command)
            probes = sum(node.error_count("ERR") + node.error_count("LOCKED") for node in self.cluster.nodes)
            sender = harness.Worker(late.pipeline, [("APPEND", "app:2:b", value), ("APPEND", "app:2:b", "z")])
            wait_until(lambda: sum(node.error_count("ERR") + node.error_count("LOCKED") for node in self.cluster.nodes) > probes + 2)
            self.allow_moves()
            self.assertEqual(change.finish(), b"OK")
            early.send(request[-100:])
            self.assertEqual((early.read(), sender.finish()), (len(value) + 1, [len(value) + 1, len(value) + 2]))
            self.assertTrue(self.c("MGET", "app:1:a", "app:2:b") == [b"a" + value, b"b" + value + b"z"])

    def test_hot_restart(self):
        """The first restart is inside the move, and the second races with the next move."""
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "notify-keyspace-events", "K$")
            self.addCleanup(node, "CONFIG", "SET", "notify-keyspace-events", "")
        proxy = self.start_proxy(self.directives)
        counter, blocked, queued, listener = (self.enterContext(proxy.client()) for _ in range(4))
        self.c.ok("SET", "app:1:a", 0)
        blocked.cmd("BLPOP", "app:1:queue", 0)
        queued.pipeline([("MULTI",), ("INCR", "app:2:a")])
        listener.pipeline([("SUBSCRIBE", "__keyspace@0__:app:2:a")])
        change = self.start_stalled_change(*SET)
        counter.send(harness.encode("INCR", "app:1:a") * 3)
        old = upgrade(proxy)
        newcomer = self.enterContext(proxy.client())
        # A subscriber is disconnected if its channel gets a new name in the middle of its handover.
        wait_until(lambda: newcomer.ok("KEYWAY", "CLIENTS", "TYPE", "pubsub"), 60, "the subscriber's handover")
        listener.ok("PING")
        newcomer.cmd("INCR", "app:3:a")
        self.allow_moves()
        self.assertEqual((change.finish(), counter.read_n(3), newcomer.read()), (b"OK", [1, 2, 3], 1))
        target = self.cluster.owner(harness.slot_of("2"))  # the move waits only briefly for a slow proxy
        wait_until(lambda: target("PUBSUB", "NUMSUB", "__keyspace@0__:app:{2}:a")[1], what="the subscription to move")
        self.assertEqual(queued("EXEC"), [1])
        self.assertEqual(listener.read()[1:], [b"__keyspace@0__:app:2:a", b"incrby"])
        self.assertEqual(old.wait(60 * harness.TIME_SCALE), 0)
        restart = harness.Worker(upgrade, proxy)
        self.c.ok(*DEL)
        self.assertEqual(counter("INCR", "app:1:a"), 4)
        self.assertEqual(restart.finish().wait(60 * harness.TIME_SCALE), 0)
        self.assertEqual((counter("INCR", "app:2:a"), listener.read()[1:]), (2, [b"__keyspace@0__:app:2:a", b"incrby"]))
        self.c.ok("RPUSH", "app:1:queue", "job")
        self.assertEqual((blocked.read(), self.stored()), ([b"app:1:queue", b"job"], ["app:1:a", "app:2:a", "app:3:a"]))

    def test_full_target_evicts_nothing(self):
        target, value = self.cluster.owner(harness.slot_of("1")), os.urandom(256 << 10)
        names = [name for i in range(99) if self.cluster.owner(harness.slot_of(name := "app:1:%d" % i)) is not target][:32]
        self.c.pipeline([("SETRANGE", "{1}ballast", 40 << 20, "x")] + [("SET", name, value) for name in names])
        self.addCleanup(target, "CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")

        def leave_free(megabytes, percent):
            limit = (int(target.info()["used_memory"]) + (megabytes << 20)) * 100 // percent
            target("CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "allkeys-random")

        self.wait_for_replicas()
        leave_free(7, 90)  # enough only if the keys were spread over both shards
        self.assertIn("of its maxmemory free", self.c(*SET, "FORCE").text)
        target("CONFIG", "SET", "maxmemory", 0)
        change = self.start_stalled_copy(*SET)
        leave_free(5, 95)
        self.allow_moves()
        self.assertIn("of its maxmemory free", str(change.finish()))
        self.assertTrue(self.c("MGET", *names) == [value] * len(names))
        self.assertEqual((self.families(), self.stored()), ([], sorted(names) + ["{1}ballast"]))

    def test_slot_migration_by_another_tool(self):
        self.c.ok("SET", "app:1:a", 1)
        slot = harness.slot_of("app:1:a")
        source = self.cluster.owner(slot)
        target = next(node for node in map(self.cluster.primary_of, range(2)) if node is not source)
        source("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        try:
            self.assertIn("a slot migration is in progress", str(self.c(*SET)))
        finally:
            source("CLUSTER", "SETSLOT", slot, "STABLE")
        change = self.start_stalled_change(*SET)
        self.assertRaisesRegex(ReplyError, "LOCKED", source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        self.allow_moves()
        self.assertEqual((change.finish(), self.c("GET", "app:1:a")), (b"OK", b"1"))

    def test_backup(self):
        """The move starts just after the backup has checked that there is none."""
        self.fill(100)
        gate, changes = self.enterContext(Gate(self.meta.leader().port)), []
        gate.on_reply = lambda request: b"\nchange\r" in request and not changes and changes.append(self.start_stalled_change(*SET))
        argv = [harness.bin_path("keyway-cli"), "backup", os.path.join(self.directory, "backup"), "--meta", gate.addr]
        env = {**os.environ, "KEYWAY_META_SECRET": meta_harness.SECRET}
        with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=env) as backup:
            has_waited = any("the keys of a family are moving" in line for line in backup.stdout)
            self.allow_moves()
            self.assertTrue(has_waited)
            self.assertIn("is complete: 100 keys", backup.stdout.read())
        self.assertEqual(changes[0].finish(), b"OK")

    def test_restore(self):
        """A move starts just after the restore has last checked that there is none. The backup's families must win."""
        self.fill(100)
        directory = os.path.join(self.directory, "backup")
        self.assertSuccess(self.cli("backup", directory))
        gate, checks, changes = self.enterContext(Gate(self.meta.leader().port)), itertools.count(1), []
        gate.on_reply = lambda request: b"\nchange\r" in request and next(checks) == 2 and changes.append(self.start_stalled_change(*SET))
        argv = [harness.bin_path("keyway-cli"), "restore", directory, "--replace", "--meta", gate.addr]
        env = {**os.environ, "KEYWAY_META_SECRET": meta_harness.SECRET}
        with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=env) as restore:
            any("the key families are being changed" in line for line in restore.stdout)
            self.allow_moves()
            self.assertIn("Restored the metadata and 100 keys", restore.stdout.read())
        self.assertEqual((changes[0].finish(), self.families()), (b"OK", []))
        self.assert_filled(self.c, 100)

    # ---- Export

    @pytest.mark.core
    @pytest.mark.long
    def test_export(self):
        target = harness.Server(password="target's").start()
        self.addCleanup(target.kill)
        for node in map(self.cluster.primary_of, range(2)):
            self.addCleanup(node, "CONFIG", "SET", "min-replicas-to-write", 0)
        self.c.ok("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*")
        self.c.ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=mine\nredis.register_function('answer', function() return 42 end)")
        self.c.ok("FENCED", "door", self.c.ok("LOCK", "ACQUIRE", "door", "OWNER", "ann", "PX", 60000), "SET", "fenced", 1)
        self.fill(1000)
        for number in (1, 2, 0):
            self.c.pipeline([("SELECT", number), ("SET", "deleted", 1), ("SET", "name", number)])
        writers = self.start_writers()

        def export(*args, **kw):
            return self.keyway("export", target.addr, *args, env={"KEYWAY_TARGET_PASSWORD": "target's"}, **kw)

        self.assertExit(self.keyway("export", target.addr), FAILED, "'target-password'")
        reverse = ("export", target.addr, "--reverse", "--dry-run")
        self.assertSuccess(self.keyway(*reverse, env={"KEYWAY_SOURCE_PASSWORD": "target's"}))
        self.assertExit(self.keyway(*reverse, env={"KEYWAY_CLUSTER_PASSWORD": "target's"}), FAILED, "'target-password'")
        self.assertExit(self.keyway("export", self.cluster.nodes[0].url), FAILED, "is a Redis Cluster node")
        self.assertSuccess(export("--no-follow", secret=None), "in databases 0, 1, 2")
        for number in (1, 2, 0):
            self.c.pipeline([("SELECT", number), ("DEL", "deleted")])
        self.assertSuccess(export("--switch", "--flush-target", "--yes"), "is now read-only")
        with target.client() as new:
            self.assert_counted(new, writers)
            self.assert_filled(new, 1000)
            self.assertEqual([pairs(library)["library_name"] for library in new("FUNCTION", "LIST")], ["mine"])
            for number in range(3):
                old_keys, new_keys = [c.pipeline([("SELECT", number), ("KEYS", "*"), ("GET", "name")]) for c in (self.c, new)]
                self.assertEqual((sorted(new_keys[1]), new_keys[2]), (sorted(old_keys[1]), b"%d" % number))
        self.assertExit(export(), FAILED, "The cutover is already done")


class OneShard(MovesTest):
    shards = {"primaries": 1, "replicas": 2, "node_timeout": 60000}

    def test_lagging_replica(self):
        """The replica falls behind before the first move, and in the middle of the second."""
        primary = self.cluster.primary_of(0)
        lagging, other = self.cluster.replicas_of(primary)
        reader = self.enterContext(self.start_proxy({**self.directives, "workers": 1, "read-from": "replica"}).client())
        reads = [("GET", "app:1:a"), ("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "app:1:a"), ("GET", "app:1:a")] * 2
        self.assertEqual(self.c.pipeline([("SET", "app:1:a", 1), ("WAIT", 2, 30000)])[1], 2)
        self.addCleanup(lagging, "CLIENT", "UNPAUSE")
        lagging("CLIENT", "PAUSE", 600000, "WRITE")
        self.c.ok(*SET, "FORCE")
        self.assertEqual([reader(*read) for read in reads], [b"1"] * len(reads))
        with lagging.client() as direct:  # like a proxy that has missed the move
            direct.ok("READONLY")
            lagging("CLIENT", "UNPAUSE")
            while (reply := direct("GET", "app:1:a")) == b"1":
                pass
            self.assertIn("LOCKED", str(reply))
        served = lagging.calls("get")
        wait_until(lambda: reader("GET", "app:1:a") == b"1" and lagging.calls("get") > served, 30, "a read from the replica")
        self.meta.wait_in_sync(lagging, other)
        change = self.start_stalled_change(*DEL)
        lagging("CLIENT", "PAUSE", 600000, "WRITE")
        rejections = primary.error_count("ERR") + primary.error_count("LOCKED")
        reader.send(b"".join(harness.encode(*read) for read in reads))
        wait_until(lambda: primary.error_count("ERR") + primary.error_count("LOCKED") > rejections, 30, "a retry on the primary")
        self.allow_moves()
        self.assertEqual((change.finish(), reader.read_n(len(reads))), (b"OK", [b"1"] * len(reads)))

    def test_new_shard_and_slot_migration(self):
        self.fill(100)
        primary, slot = self.cluster.primary_of(0), harness.slot_of("app")
        fresh = self.enterContext(harness.Server(cluster=True))
        change = self.start_stalled_change(*SET[:4], "{app}:*")
        self.assertSuccess(self.cli("shard", "add", fresh.addr, "--empty"))
        self.meta.leader().keyway("RESHARD", "SLOTS", "%d-%d" % (slot, slot), "FROM", primary.addr, "TO", fresh.addr)
        self.allow_moves()
        self.assertEqual(change.finish(), b"OK")
        self.assertSuccess(self.cli("ops", "watch"))
        self.assertEqual(len(fresh("KEYS", "{app}:*")), 100)
        self.c.ok(*DEL)
        self.assert_filled(self.c, 100)
        self.assertSuccess(self.cli("shard", "remove", fresh.addr, "--yes"))


class Crashes(MovesTest):
    meta_nodes = 3
    meta_directives = {}
    KEYS = 30000

    def crash_during(self, phase, crash):
        """The change may fail before it is decided. Either way, every key keeps its value, under one name."""
        self.fill(self.KEYS)
        self.wait_for_replicas()  # a crash would lose the keys that are not replicated yet
        if phase == "move":
            change = self.start_stalled_change(*SET)
            self.allow_moves()
        elif phase in ("copy", "clean"):
            change = self.start_change(*SET, "FORCE")
            wait_until(lambda: self.nodes_have(phase) and self.stored_count() > self.KEYS, 60, "the phase")
        else:
            with self.cluster.primary_of(1).client() as direct:
                direct.ok("MULTI")  # delays the decision
                change = self.start_change(*SET, "FORCE")
                wait_until(lambda: self.phase() == phase, 30, "the phase")
        crash()
        with contextlib.suppress(harness.ConnectionClosed, ConnectionError):
            change.finish()
        self.assert_filled(self.c, self.KEYS)
        wait_until(lambda: self.phase() == "", 30, "the change to end")
        self.healthy()
        if phase in ("move", "clean"):
            self.assertEqual(self.families(), ["app"])
        self.assertEqual(self.stored(), sorted(("app:{%d}:key" if self.families() else "app:%d:key") % i for i in range(self.KEYS)))

    def restart_leader(self):
        leader = self.meta.leader()
        leader.kill()
        self.meta.wait_leader(other_than=leader)
        leader.start()

    def restart_primary(self):
        primary = self.cluster.primary_of(0)
        primary.kill()
        self.cluster.wait_promoted(0, primary)
        primary.start()

    def restart_proxy(self):
        self.proxies[0].kill()
        self.proxies[0].start()

    def test_leader_before_the_decision(self):
        self.crash_during("prepare", self.restart_leader)

    @pytest.mark.asan
    def test_leader_during_the_move(self):
        self.crash_during("move", self.restart_leader)

    def test_primary_before_the_decision(self):
        self.crash_during("prepare", self.restart_primary)

    def test_primary_during_the_move(self):
        self.crash_during("move", self.restart_primary)

    def test_leader_during_the_copy(self):
        self.crash_during("copy", self.restart_leader)

    def test_primary_during_the_copy(self):
        self.crash_during("copy", self.restart_primary)

    def test_leader_while_the_originals_are_deleted(self):
        self.crash_during("clean", self.restart_leader)

    def test_primary_while_the_originals_are_deleted(self):
        self.crash_during("clean", self.restart_primary)

    def test_proxy_during_the_move(self):
        self.crash_during("move", self.restart_proxy)


class Stalls(MovesTest):
    shards = {"primaries": 2, "replicas": 0, "node_timeout": 60000}

    def test_status_shows_a_move_that_waits_for_a_node(self):
        self.c.ok("SET", "app:1:a", 1)
        change, node = self.start_stalled_copy(*SET, "FORCE"), self.cluster.nodes[0]
        node.freeze()
        try:
            wait_until(lambda: "key family is stalled" in str(self.meta.leader().status()["warnings"]), 10, "the warning")
        finally:
            node.thaw()
        self.allow_moves()
        self.assertEqual(change.finish(), b"OK")
        self.assertNotIn("key family is stalled", str(self.meta.leader().status()["warnings"]))


class NewService(MovesTest):
    def test_adopts_the_families_of_the_nodes(self):
        self.fill(10)
        self.c.ok(*SET)
        self.meta.leader().keyway("DETACH")
        with meta_harness.MetaCluster(1) as meta:
            meta.attach(self.cluster)
            wait_until(lambda: meta.leader().keyway("GET", "families", "of-all-proxies") == b"app app:{*}:*", 30, "the families")
            with self.start_proxy({"meta-nodes": meta.addresses(), "meta-secret": meta.secret}).client() as c:
                self.assert_filled(c, 10)


class RestoredService(MovesTest):
    def test_does_not_abandon_a_change_that_has_ended(self):
        self.fill(100)
        backup, change = os.path.join(self.directory, "metadata"), self.start_stalled_copy(*SET)
        self.assertSuccess(self.cli("meta", "backup", backup))
        self.allow_moves()
        self.assertEqual(change.finish(), b"OK")
        self.meta.leader().kill()
        with meta_harness.MetaCluster(1) as meta:
            self.assertSuccess(self.cli("meta", "restore", backup, "--meta", meta.leader().addr, meta=False))
            wait_until(lambda: not meta.leader().keyway("GET", "families", "change"), 30, "the change to end")
            self.assertEqual((meta.leader().keyway("GET", "families", "of-all-proxies"), len(self.stored())), (b"app app:{*}:*", 100))
