"""Commands on a proxy that has missed a change of the key families. See docs/decisions/0013-families.md."""

import contextlib

import pytest

import harness
from family_harness import SET, MovesTest
from harness import wait_until

KEY = b"bull:mail:1"
CHANGES = (("LEARN", "bullmq", "bull:mail", "PAUSE", 60000), ("DEL", "bull:mail", "FORCE"), ("SET", "app", "bull:{*}:*", "FORCE"), ("DEL", "app", "FORCE"))
CALL = "return redis.call(unpack(ARGV))"


class OutdatedProxy(MovesTest):
    @contextlib.contextmanager
    def unmanaged(self, **directives):
        proxy = self.start_proxy({**self.databases, "workers": 1, "request-timeout": 60000, **directives})
        with proxy.client() as c:
            yield c
        proxy.stop()

    @contextlib.contextmanager
    def missing(self, change, count=1, **directives):
        """Yields clients of separate proxies. Without the metadata service, each polls at its start and after a rejection."""

        def polls():
            return sum(node.calls("kw.families") for node in self.primaries())

        with contextlib.ExitStack() as stack:
            before = polls()
            clients = [stack.enter_context(self.unmanaged(**directives)) for _ in range(count)]
            self.assertEqual([c("DEL", "missing") for c in clients], [0] * count)
            wait_until(lambda: polls() >= before + count, 30, "the first polls")
            self.c.ok("KEYWAY", "FAMILY", *change)
            yield clients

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


class ReusedNode(MovesTest):
    shards = {"primaries": 2, "replicas": 0, "node_timeout": 60000}

    def test_brings_no_families_from_its_former_cluster(self):
        self.fill(10)
        former = harness.Cluster(1)
        self.addCleanup(former.stop)
        (node,) = former.nodes
        node("KW.MOVE", "SET", 2**52, 1, "settled", "", bytes([0, 3, 1, 5]) + b"app:", "app {app}:*", "")
        node("CLUSTER", "RESET", "HARD")  # as keyway-cli does when it removes a node
        self.assertSuccess(self.cli("shard", "add", node.addr, "--empty"))
        self.assertIsNone(node("KW.FAMILIES", 0))
        self.c.ok("KEYWAY", "FAMILY", "SET", "jobs", "jobs:{*}:*", "FORCE")
        self.assertEqual(self.families(), ["jobs"])
        self.assert_filled(self.c, 10)
