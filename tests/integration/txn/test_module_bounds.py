"""The module's work for one command is bounded in time and memory. See "Bounds" in docs/internals/module.md."""

import re

import pytest

import harness
from cross_slot_comparison import ComparisonTest
from harness import wait_until

FLUSH = """
redis.call('SET', KEYS[1], 'before', 'PX', 30000)
redis.call('SET', KEYS[2], 'before')
local reply = redis.call(ARGV[1], 'ASYNC')
redis.call('SET', KEYS[1], 'after')
return {reply, redis.call('GET', KEYS[2]), redis.call('INCR', KEYS[2]), redis.call('DBSIZE')}"""
PAGE_KEYS = 10000  # in module/txn/emulator/emulator.h


class Bounds(ComparisonTest):
    REPLICAS = 1

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        assert cls.meta.leader()("CONFIG", "SET", "down-after", cls.NODE_TIMEOUT) == b"OK"  # the tests read the nodes' counters

    def fill(self, tag, count):
        for c in (self.c, self.reference):
            for first in range(0, count, 5000):
                c("MSET", *[word for i in range(first, min(count, first + 5000)) for word in ("{%s}%d" % (tag, i), 1)])

    def calls(self, command):
        return sum(self.node_of(key).calls(command) for key in "abc")

    def assertFlushes(self, command):
        self.assertEqual(self.c("EVAL", FLUSH, 2, "a", "b", command), self.reference("EVAL", FLUSH, 2, "a", "b", command))
        self.assertEqual((self.c("DBSIZE"), self.c("GET", "a"), self.c("TTL", "a")), (2, b"after", -1))
        for primary in map(self.node_of, "abc"):
            replica = self.cluster.replicas_of(primary)[0]
            wait_until(lambda: sorted(replica("KEYS", "*")) == sorted(primary("KEYS", "*")), what="the replica to have the same keys")

    def test_a_flush_in_a_script_does_not_visit_the_keys(self):
        for command in ("FLUSHDB", "FLUSHALL"):
            for tag in "abc":
                self.fill(tag, 2000)
            before = self.calls("unlink")
            self.assertFlushes(command)
            self.assertLess(self.calls("unlink") - before, 10)  # undoing the script's first run deletes its new keys

    def test_a_flush_that_must_keep_keys_takes_one_page_per_hop(self):
        other = self.client()
        other.pipeline([("SELECT", 3), ("SET", "kept", 1)])
        node = next(node for node in map(self.node_of, "abc") if node("DBSIZE"))
        self.fill(next(tag for tag in "abc" if self.node_of(tag) is node), 4 * PAGE_KEYS + 1000)
        with node.client() as monitor:
            monitor.ok("MONITOR")
            self.assertFlushes("FLUSHDB")
            node("ECHO", "done")
            pages = [0]
            while not (line := monitor.read()).endswith(b'"done"'):
                if b'"EVALSHA"' in line:
                    pages.append(0)
                pages[-1] += b'"UNLINK"' in line
        self.assertGreater(sum(pages), 4 * PAGE_KEYS)
        self.assertLess(max(pages), 1.1 * PAGE_KEYS)
        self.assertEqual(other("GET", "kept"), b"1")

    def test_a_flush_waits_for_the_locks_of_other_transactions(self):
        self.fill("c", 2000)
        node, enter = self.node_of("c"), "redis.call('KW.ENTER') return redis.call(unpack(ARGV))"
        node("EVAL", enter, 0, "HSET", harness.lock_hash("{c}1"), "{c}1", "owner")
        self.c.cmd("EVAL", "return redis.call('FLUSHDB')", 0)
        wait_until(lambda: node("KEYS", "keyway:{*}txn:*"), what="the flush to reach the node")
        self.assertEqual(len(node("KEYS", "{c}*")), 2000)
        locks = node("EVAL", enter, 0, "HDEL", harness.lock_hash("{c}1"), "{c}1")
        self.assertEqual((self.c.read(), locks, node("KEYS", "{c}*")), (b"OK", 1, []))

    def test_randomkey_finds_the_only_key_among_those_of_other_databases(self):
        other = self.client()
        other.pipeline([("SELECT", 3), ("MSET", *[word for i in range(2 * PAGE_KEYS) for word in (i, 1)])])
        tag = next(tag for tag in "abc" if self.node_of(tag)("DBSIZE"))
        self.assertIsNone(self.c("EVAL", "return redis.call('RANDOMKEY')", 0))
        self.c.ok("SET", tag, 1)
        self.assertEqual(self.c("EVAL", "return redis.call('RANDOMKEY')", 0), tag.encode())

    def growth(self, client, count):
        """Returns the bytes that a server has allocated by the end of a script that reads so many missing keys."""
        script = """
        local before = redis.call('INFO', 'memory')
        for i = 1, tonumber(ARGV[1]) do redis.call('EXISTS', KEYS[1] .. i) end
        return {before, redis.call('INFO', 'memory')}"""
        before, after = (int(re.search(rb"used_memory:(\d+)", info)[1]) for info in client.ok("EVAL", script, 1, "{b}", count))
        return after - before

    def test_memory_for_the_keys_of_a_script(self):
        with self.reference.client() as plain:
            self.assertLess(self.growth(self.c, 100000) - self.growth(plain, 100000), 100 * 100000)

    def test_a_script_with_many_keys_continues_on_another_shard(self):
        script = """
        for round = 1, 2 do
          for i = 1, 12000 do redis.call('INCR', KEYS[1] .. i) redis.call('PEXPIRE', KEYS[1] .. i, 50000) end
        end
        redis.call('INCR', ARGV[1])
        redis.call('BITFIELD', ARGV[1]) -- cannot run on a copy
        return redis.call('INCR', KEYS[1] .. 12000)"""
        before = self.cluster.replicas_of(self.node_of("a"))[0].calls("persist")
        self.assertEqual(self.c("EVAL", script, 1, "{a}", "b"), 3)
        self.assertEqual(self.cluster.replicas_of(self.node_of("a"))[0].calls("persist") - before, 12000)  # each was locked once
        self.assertEqual(self.c("MGET", "{a}1", "{a}11999", "b"), [b"2", b"2", b"1"])
        wait_until(lambda: self.c("PTTL", "{a}11999") > 0, what="the key to get its expiry time back")


class TooManyKeys(ComparisonTest):
    SCRIPT = """
    local name = KEYS[1] .. string.rep('x', 1000000)
    for i = 1, 200 do redis.call('EXISTS', name .. i) end
    return {redis.call('INCR', ARGV[1]), redis.call('INFO', 'memory')}"""

    def test_the_script_finishes_on_its_shard(self):
        count, memory = self.c.ok("EVAL", self.SCRIPT, 1, "{a}", "{a}count")
        self.assertEqual(count, 1)
        self.assertLess(int(re.search(rb"used_memory:(\d+)", memory)[1]), 190 << 20)

    def test_the_script_cannot_continue_on_another_shard(self):
        script = self.SCRIPT.replace("INCR", "PFADD")  # cannot run on a copy
        self.assertError(self.c("EVAL", script, 1, "{a}", "b"), "ERR The script has read too much data or used too many keys")
        self.assertIsNone(self.c("GET", "b"))

    @pytest.mark.slow
    def test_the_reads_of_all_hops_have_a_limit(self):
        script = """
        redis.call('INCR', KEYS[1] .. 'count')
        redis.call('GET', KEYS[1])
        redis.call('GET', KEYS[2])
        return redis.call('INCR', KEYS[1] .. 'count')"""
        self.c.ok("SETRANGE", "{a}", 2 << 20, "x")
        self.c.ok("SETRANGE", "b", 511 << 20, "x")
        self.c.cmd("EVAL", script, 2, "{a}", "b")
        self.assertError(self.c.read(timeout=120), "ERR The script has read too much data or used too many keys")
        self.assertEqual(self.c("GET", "{a}count"), b"1")
        self.assertEqual(self.c("DEL", "{a}", "b"), 2)

    @pytest.mark.slow
    def test_a_deferred_write_does_not_repeat_the_calls_beyond_the_limit(self):
        script = """
        redis.call('RPUSH', ARGV[1], 1)
        for i = 1, 130 do
          redis.call('GET', KEYS[1])
          if i == 1 then redis.call('RPUSH', ARGV[1], 2) end
        end
        return redis.call('INCR', KEYS[1] .. 'count')"""
        self.c.ok("SET", "{a}", "x" * (1 << 20))
        self.c.cmd("EVAL", script, 1, "{a}", "b")
        self.assertEqual(self.c.read(timeout=120), 1)
        self.assertEqual(self.c("LRANGE", "b", 0, -1), [b"1", b"2"])
