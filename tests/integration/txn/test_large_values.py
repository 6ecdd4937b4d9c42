"""Commands that copy a large value to another slot do so in parts, and behave as they do on one plain server."""

import contextlib
import itertools
import os
import random

import pytest

import harness
import large_keys
import meta_harness
from cli_harness import AttachedTest
from cross_slot_comparison import ComparisonTest, EventLog, multi, to_argv
from harness import slot_of, wait_until
from held_transactions import send

FUTURE_MS = 4_000_000_000_000


def hidden_keys(nodes):
    return [key for node in nodes for key in node("KEYS", "keyway:{*}large:*")]


class Replies(ComparisonTest):
    """A value of 1 KB counts as large."""

    MODULE = "instrumented"
    NODE_CONFIG = {"notify-keyspace-events": "EA"}

    def setUp(self):
        super().setUp()
        self.configure(self.proxy, "cross-slot-max-bytes", 1024)
        self.plain = self.enterContext(self.reference.client())

    def same(self, *steps):
        self.assertEqual(self.compare(self.c, self.plain, steps), [])

    def load(self, *commands):
        for c in (self.c, self.plain):
            c.pipeline(commands)

    @pytest.mark.core
    @pytest.mark.asan
    @pytest.mark.long
    def test_every_type_is_renamed_and_copied(self):
        dumps = [node.calls("dump") for node in self.cluster.nodes]
        for kind in large_keys.TYPES:
            value = kind("a", 8000)
            self.load(*value.fill(), *(command for _ in range(200) for command in value.write()), ("PEXPIREAT", "a", FUTURE_MS))
            self.same("SET b old", "RENAMENX a b", "RENAME a b", "COPY b f", "COPY f c", "MOVE c 1", "SELECT 1", "COPY c a DB 0", "SELECT 0")
            self.assertIsNone(large_keys.difference(value.read(self.c), value.read(self.plain)), kind)
            self.same("PEXPIRETIME a", "EXISTS a b c f", "FLUSHALL")
        self.assertEqual([node.calls("dump") for node in self.cluster.nodes], dumps)

    def test_newer_state_of_a_stream(self):
        """A server that lacks a command rejects it in both places."""
        value = large_keys.Stream("a", 3000)
        self.load(*value.fill(), *map(to_argv, ["XCFGSET a IDMP-DURATION 777", "XNACK a slow FAIL IDS 1 30", "XNACK a slow FATAL IDS 1 31"]))
        for _ in range(2):
            self.same("RENAME a b", "RENAME b a")
            self.assertIsNone(large_keys.difference(value.read(self.c), value.read(self.plain)))
            self.load(("XADD", "a", "%d-1" % FUTURE_MS, "f", 1), ("XADD", "a", "IDMP", "producer", "once", "*", "f", 1))

    @pytest.mark.core
    @pytest.mark.asan
    @pytest.mark.long
    def test_commands_that_combine_values(self):
        self.load(*large_keys.SortedSet("a", 6000).fill(), *large_keys.SortedSet("b", 500).fill(), ("ZADD", "{c}small", 1, "m3"))
        self.load(*large_keys.Set("{a}s", 6000).fill(), *large_keys.Set("{b}s", 500).fill(), *large_keys.String("{a}bits", 5000).fill())
        self.load(("GEOADD", "{a}places", *(word for i in range(2000) for word in (i / 1000, 1, i))))
        for command in (
            "ZUNIONSTORE c 3 a b a WEIGHTS 1 2 3", "ZUNIONSTORE c 2 c a", "ZINTERSTORE c 3 a b {a}s", "ZINTERSTORE c 2 a {c}small", "ZDIFFSTORE c 2 a b",
            "ZDIFFSTORE c 2 b a", "ZRANGESTORE c a 10 4000", "ZRANGESTORE c a 1 2", "ZUNIONSTORE c 2 a {a}bits", "ZUNIONSTORE c 1 a WEIGHTS",
            "GEOSEARCHSTORE c {a}places FROMLONLAT 0 1 BYRADIUS 150 km", "ZUNION 2 a b WITHSCORES", "ZINTER 2 a b", "SINTERCARD 2 {a}s {b}s",
        ):  # fmt: skip
            script = ("EVAL", "return redis.pcall(unpack(ARGV))", 0, *to_argv(command))
            self.same(command, script, *multi("INCR f", command, "ZCARD c"), "ZRANGE c 0 -1 WITHSCORES")
        self.same(*[("EVAL_RO", "return redis.call('ZUNION', 2, KEYS[1], 'b')", 1, "a")] * 12)
        self.same("SUNIONSTORE c {a}s {b}s", "SDIFFSTORE f c {b}s", "SORT f ALPHA STORE c", "LRANGE c 0 -1", "BITOP NOT c {a}bits", "GET c")

    @pytest.mark.core
    @pytest.mark.asan
    def test_an_intersection_rounds_its_sums_like_one_server(self):
        """The order of the additions follows the inputs' lengths, but only a few members of a large input are copied."""
        rng = random.Random(1)
        for key, members in (("a", range(0, 6000, 2)), ("b", range(20)), ("f", range(30)), ("{c}big", range(4000))):
            self.load(("ZADD", key, *(word for member in members for word in (rng.random(), member))))
        self.load(("SADD", "{a}set", *range(0, 9000, 3)), ("SET", "{b}text", 1))
        for inputs in ("3 a b f", "3 f a b WEIGHTS 0.1 3 -7", "4 {c}big f a b AGGREGATE SUM", "4 b {a}set f a WEIGHTS 1 0.3 2 5", "4 a b a f",
                       "3 a b f AGGREGATE MAX", "3 a b f WEIGHTS inf 0 -inf", "3 a b missing", "3 a b {b}text", "3 a b f WEIGHTS 1 x 1",
                       "3 a b f WEIGHTS 1 1", "3 a b f AGGREGATE", "3 a b f WITHSCORES"):  # fmt: skip
            self.same("ZINTER " + inputs, "ZINTER %s WITHSCORES" % inputs, "ZINTERSTORE c " + inputs, "ZRANGE c 0 -1 WITHSCORES")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_forwarded_script_stores_a_large_result(self):
        script = "redis.call('INCR', ARGV[2]) redis.call('ZRANGESTORE', ARGV[1], KEYS[1], 0, ARGV[3]) return redis.call('INCR', ARGV[2])"
        self.load(*large_keys.SortedSet("a", 500).fill())
        self.same(*[("EVAL", script, 1, "a", "{a}top", "{a}calls", 1)] * 300, ("EVAL", script, 1, "a", "c", "{a}calls", -1), "ZCARD c")

    @pytest.mark.core
    def test_a_limit_stops_an_intersection_early(self):
        self.configure(self.proxy, "cross-slot-max-bytes", "10mb")
        rng = random.Random(harness.SEED)
        for key in ("a", "b", "{a}z", "{c}z"):
            members = ["m%d" % member for member in rng.sample(range(12000), 8000)]
            self.load(("SADD", key, *members) if len(key) == 1 else ("ZADD", key, *(word for member in members for word in (0, member))))
        self.load(("SADD", "c", "m1", *range(9000)), ("SET", "f", "x" * 2000000))
        dumps = [node.calls("dump") for node in self.cluster.nodes]
        for command in ("SINTERCARD 2 a b LIMIT 5", "ZINTERCARD 3 {a}z b {c}z LIMIT 40", "SINTERCARD 3 a b a LIMIT 1"):
            self.same(command, ("EVAL", "return redis.pcall(unpack(ARGV))", 0, *to_argv(command)), *multi("INCR n", command))
        self.assertEqual([node.calls("dump") for node in self.cluster.nodes], dumps)
        self.same("SINTERCARD 2 a c LIMIT 5", "SINTERCARD 2 a b LIMIT 7000", "SINTERCARD 2 b {a}z LIMIT 5", "SINTERCARD 2 a b LIMIT 0")
        self.same("SINTERCARD 2 a f LIMIT 5", "SINTERCARD 2 a b LIMIT -1", "SINTERCARD 2 a b LIMIT x", "SINTERCARD 3 a b missing LIMIT 2", "ZINTERCARD 2 a f LIMIT 2")

    def test_many_inputs_are_not_copied_at_once(self):
        self.configure(self.proxy, "cross-slot-max-bytes", "10mb")
        keys = ["{a}%d" % i for i in range(12)]
        self.load(*[("SETRANGE", key, 500000 + i, "x") for i, key in enumerate(keys)])
        whole = self.node_of("a").calls("mget")
        self.same(("BITOP", "OR", "c", *keys), "BITCOUNT c")
        self.assertIn(self.node_of("a").calls("mget") - whole, range(1, 4))

    def test_a_stream_whose_last_id_was_lowered(self):
        self.load(*[("XADD", "a", n + 1, "f", "x" * 100) for n in range(300)])
        self.same("XDEL a 300", "XSETID a 299", "RENAME a b", "XLEN b")

    def test_notifications(self):
        self.configure(self.reference, "notify-keyspace-events", "EA")
        self.load(*large_keys.SortedSet("a", 500).fill())
        listener = self.client()
        listener("SUBSCRIBE", "__keyevent@0__:copy_to")
        self.same("COPY a c", "DEL c")
        self.assertEqual(listener.read()[2], b"c")
        logs = [EventLog(self, server) for server in (self.proxy, self.reference)]
        self.same("SET b 1", "RENAME a b", "COPY b c", "ZUNIONSTORE a 2 b c", "ZRANGESTORE f a 0 -1", "MOVE f 1")
        self.assertEqual(logs[0].take(), logs[1].take())


class DuringTheCopy(AttachedTest):
    """The copy under locks, which follows a draft that has failed. test_drafts.py has the same faults during a draft."""

    shards = {"primaries": 2, "replicas": 1, "node_timeout": 60000}
    meta_directives = {}
    SIZE = 200000

    def setUp(self):
        self.meta.wait_in_sync()
        self.proxy = self.start_proxy()
        self.c = self.enterContext(self.proxy.client())
        self.c.ok("FLUSHALL")
        self.c.pipeline([*large_keys.Set("a", self.SIZE).fill(), ("SADD", "b", "old")])
        self.assertEqual(self.c("WAIT", 1, 60000), 1)
        self.source, self.target = (self.cluster.owner(slot_of(key)) for key in "ab")

    def start_proxy(self):
        directives = {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET, "request-timeout": 60000}
        proxy = harness.Proxy(self.cluster, directives, env={**os.environ, "KEYWAY_TEST_WITHOUT": "drafts"})
        self.addCleanup(proxy.stop)
        wait_until(lambda: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")
        return proxy

    @contextlib.contextmanager
    def stalled(self, *steps):
        """Runs the steps until the first parts have been copied. Yields a worker that returns their replies."""
        with self.proxy.client(timeout=120) as c:  # the stall can include a node's restart
            worker = harness.Worker(c.pipeline, [to_argv(step) for step in steps])
            while not hidden_keys([self.target]):
                self.assertTrue(worker.is_alive())
            self.source("ACL", "SETUSER", "keyway-client", "-kw.step_ro")
            try:
                yield worker
            finally:
                self.source("ACL", "SETUSER", "keyway-client", "+kw.step_ro")
                worker.join()

    def assert_renamed(self, c):
        wait_until(lambda: not hidden_keys(self.cluster.nodes), 60, "the copy to be gone")
        self.assertTrue(set(c("SMEMBERS", "b")) == {b"m%d" % i for i in range(self.SIZE)})
        self.assertEqual(c("KEYS", "*"), [b"b"])

    @pytest.mark.core
    @pytest.mark.long
    def test_only_the_writers_of_its_keys_wait(self):
        """So does KEYS, which sees all of a transaction or none."""
        neighbor = next(name for i in itertools.count() if slot_of(name := "key:%d" % i) == slot_of("b"))
        writer = self.enterContext(self.proxy.client())
        with self.stalled("RENAME a b") as rename:
            writer.cmd("SADD", "b", "later")
            reads = ["SMEMBERS b", "SCARD a", ("EVAL_RO", "return redis.call('SCARD', KEYS[1])", 1, "b"), *multi("SCARD b")]
            self.assertEqual([self.c(*to_argv(read)) for read in reads], [[b"old"], self.SIZE, 1, b"OK", b"QUEUED", [1]])
            self.assertEqual(self.c("DBSIZE"), 2)
            listing = send(self.enterContext(self.proxy.client()), [("KEYS", "[ab]")])
            self.assertEqual((self.c("INCR", "{b}count"), self.c("EVAL", "return redis.call('INCR', KEYS[1])", 1, neighbor)), (1, 1))
        self.assertEqual((rename.finish(), writer.read(), self.c("SCARD", "b")), ([b"OK"], 1, self.SIZE + 1))
        self.assertEqual(listing(), [b"b"])

    def test_earlier_writes_of_the_transaction_stay_invisible(self):
        with self.stalled(*multi("DEL b", "RENAME a b")):
            self.assertRaisesRegex(harness.ReplyError, "LOCKED", self.target, "SCARD", "b")
            self.assertRaisesRegex(harness.ReplyError, "LOCKED", self.target, "EVAL_RO", "return 1", 1, "{b}sibling")
        self.assert_renamed(self.c)

    def test_the_keys_of_later_commands_can_be_read(self):
        with self.stalled(*multi("SUNIONSTORE {b}new a", "RENAME {b}new b", "DEL a")):
            self.assertEqual(self.c("SMEMBERS", "b"), [b"old"])
        self.assert_renamed(self.c)

    def test_the_source_does_not_expire(self):
        self.c.pipeline([("PEXPIRE", "a", 2000), ("SET", "clock", 1, "PX", 2100)])
        with self.stalled("SUNIONSTORE b a") as union:
            wait_until(lambda: not self.c("EXISTS", "clock"), 30, "its expiry time")
            self.assertRaisesRegex(harness.ReplyError, "LOCKED", self.source, "SCARD", "a")
        self.assertEqual(union.finish(), [self.SIZE])
        self.assert_renamed(self.c)

    def test_the_target_runs_out_of_memory(self):
        self.addCleanup(self.target, "CONFIG", "SET", "maxmemory", 0)
        self.target("CONFIG", "SET", "maxmemory", int(self.target.info()["used_memory"]) + (2 << 20))
        parts = self.target.calls("sadd")
        for command in (("RENAME", "a", "b"), ("COPY", "a", "b", "REPLACE"), ("SUNIONSTORE", "b", "a")):
            self.assertEqual((self.c(*command).code, self.c("SCARD", "a"), self.c("SMEMBERS", "b")), ("OOM", self.SIZE, [b"old"]))
        self.assertEqual(self.target.calls("sadd"), parts, "the copy has filled the target")
        limit = self.target("CONFIG", "GET", "maxmemory")
        self.target("CONFIG", "SET", "maxmemory", 0)
        with self.stalled("RENAME a b") as rename:
            self.target("CONFIG", "SET", *limit)
        self.assertEqual(rename.finish()[0].code, "OOM")
        wait_until(lambda: not hidden_keys(self.cluster.nodes), 30, "the copy to be deleted")
        # A script that has written must not stop halfway.
        wait_until(lambda: self.c.ok("EVAL", "redis.call('DEL', KEYS[2]) return redis.call('RENAME', KEYS[1], KEYS[2])", 2, "a", "b"))
        self.assert_renamed(self.c)

    def test_the_proxy_crashes(self):
        with self.stalled("RENAME a b"):
            self.proxy.kill()
        self.proxy.start()
        self.assert_renamed(self.enterContext(self.proxy.client()))

    def crash(self, node):
        (replica,) = self.cluster.replicas_of(node)
        # The request waits during the restart, which would otherwise replay the large values of all earlier tests.
        wait_until(lambda: node("BGREWRITEAOF"), 60, "a rewrite to start")
        wait_until(lambda: node.info("persistence")["aof_rewrite_in_progress"] == "0", 60, "the rewrite to finish")
        with self.stalled("RENAME a b") as rename:
            node.kill()
            wait_until(lambda: replica("ROLE")[0] == b"master", 30, "the failover")
            node.start()
        self.assertEqual(rename.finish(), [b"OK"])
        self.assert_renamed(self.c)

    def test_the_source_crashes(self):
        self.crash(self.source)

    def test_the_target_crashes(self):
        self.crash(self.target)
