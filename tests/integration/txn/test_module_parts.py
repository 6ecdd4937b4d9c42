"""The module's side of queued batches (base/batch_wire.h), without a proxy or a metadata service."""

import hashlib
import random
import struct
import time
import unittest

import pytest

import harness
import module_steps
from harness import ReplyError, encode, lock_hash, slot_of, wait_until
from module_parts import (
    ABORT,
    APPLY,
    AT_ONCE,
    AWAIT,
    EXPIRE,
    FORGET,
    JOINED,
    NEW_TIME,
    PURGE,
    READ_ONLY,
    RECOVERY,
    RESOLVE,
    RESP3,
    WHOLE_TAG,
    Part,
    ages,
    applied,
    entry,
    list_parts,
    refusal,
    source,
)

OK, NIL = b"+OK\r\n", b"$-1\r\n"
INCR = "return redis.call('INCR', KEYS[1])"


def digest(script):
    return hashlib.sha1(script.encode()).hexdigest()


def is_locked(reply):
    return isinstance(reply, ReplyError) and "LOCKED" in str(reply)


def part_keys(node):
    return node("KEYS", "keyway:*}part:*")


class PartTest(unittest.TestCase):
    """The tests of a class share a cluster, whose first shard has all slots. Each leaves no record behind."""

    REPLICAS = 0

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(1, cls.REPLICAS, config={"busy-reply-threshold": 10})
        cls.addClassCleanup(cls.cluster.stop)

    def setUp(self):
        self.node = self.cluster.primary_of(0)
        self.c = self.connect()
        self.flush()

    def flush(self):
        self.c.ok("FLUSHALL")
        self.c.ok("KW.RESERVE", "NODE", 1, 0)  # which the filter has reserved

    def connect(self, node=None):
        return self.enterContext((node or self.node).client())

    def prepare(self, *entries, expect=b"T", **options):
        part = Part(*entries, **options)
        self.assertEqual(self.c(*part.prepare), expect)
        self.addCleanup(lambda: self.cluster.primary_of(0)(*part.step(PURGE)))
        return part

    def run_at_once(self, *entries, **options):
        return self.c(*Part(*entries, flags=AT_ONCE, **options).prepare)

    def configure(self, name, value):
        self.addCleanup(self.node, "CONFIG", "SET", name, self.node("CONFIG", "GET", name)[1])
        self.node("CONFIG", "SET", name, value)

    def block(self, *command):
        """Returns a connection that is blocked in the command."""
        client, before = self.connect(), int(self.node.info("clients")["blocked_clients"])
        client.ok("KW.BLOCKING", *command)
        client.send(encode(*command))
        wait_until(lambda: int(self.node.info("clients")["blocked_clients"]) > before)
        return client


@pytest.mark.core
@pytest.mark.ci
class Steps(PartTest):
    def test_a_part_locks_its_keys_until_it_is_applied(self):
        part = self.prepare(("SET", "a", 1), ("INCR", "b"), ("LPUSH", "a", "x"), ("GET", "c"), entry("GET", "d", flags=RESP3))
        self.assertTrue(is_locked(self.c("GET", "a")))
        self.assertTrue(is_locked(self.c("SET", "c", 1)))
        self.assertEqual([self.c("GET", "c"), self.c("SET", "{a}other", 1)], [None, b"OK"])
        wrong_type = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"
        outcome = applied(2, OK, b":1\r\n", wrong_type, NIL, b"_\r\n")
        self.assertEqual(self.c(*part.step(APPLY)), outcome)
        self.assertEqual(self.c("OBJECT", "ENCODING", "a"), b"int")

        self.assertEqual(self.c(*part.step(APPLY, attempt=3)), outcome)
        for verb in (AWAIT, ABORT, RESOLVE):
            self.assertEqual(self.c(*part.step(verb)), applied(2))
        self.assertEqual([self.c(*part.step(PURGE)), self.c("GET", "b"), len(part_keys(self.node))], [b"D", b"1", 1])
        self.assertEqual([self.c(*part.step(FORGET)), part_keys(self.node), self.c(*part.step(APPLY))], [b"D", [], b"X"])

    def test_parts_take_turns_in_the_order_of_their_ids(self):
        first = self.prepare(("RPUSH", "l", "first"))
        second, third = Part(("RPUSH", "l", "second")), self.prepare(("RPUSH", "l", "third"), expect=b"Q")
        self.assertEqual(self.c(*second.prepare), b"Q")
        late = self.c(*Part(("LLEN", "l"), timestamp=first.timestamp - 1).prepare)
        self.assertEqual(late[:1], b"O")
        self.assertGreaterEqual(struct.unpack("<Q", late[1:])[0], first.timestamp)
        self.assertEqual(self.c(*third.step(APPLY)), b"Q")

        waiter = self.connect()
        waiter.send(encode(*second.step(AWAIT)))
        self.c(*first.step(APPLY))
        self.assertIn(waiter.read(), (b"T", refusal("s", 0)))
        self.c(*second.step(APPLY))
        self.c(*third.step(APPLY))
        self.assertEqual(self.c("LRANGE", "l", 0, -1), [b"first", b"second", b"third"])

    def test_a_stalled_part_turns_others_away(self):
        first, second = Part(("SET", "a", 1)), Part(("SET", "b", 2), ("SET", "a", 2), ("GET", "a"))
        self.assertEqual(self.c.pipeline([first.prepare, second.prepare]), [b"T", b"Q"])
        self.assertEqual(self.c(*second.step(AWAIT)), refusal("s", 1, 2))
        self.assertEqual(self.c(*second.step(ABORT)), b"X")
        wait_until(lambda: first.header in list_parts(self.c))
        self.assertEqual(self.run_at_once(("SET", "b", 3), ("GET", "a")), refusal("s", 1))
        self.assertEqual(self.c("KW.SLOTS", 250), [slot_of("a")])
        self.assertEqual([self.c(*first.step(ABORT)), self.c("MGET", "a"), part_keys(self.node)], [b"X", [None], []])

    def test_an_abort_stops_a_late_prepare(self):
        for verb in (ABORT, RESOLVE):
            part = Part(("SET", "a", 1), flags=AT_ONCE)
            self.assertEqual([self.c(*part.step(verb)), self.c(*part.prepare)], [b"X", refusal("l")])
        for flags in (0, AT_ONCE):
            self.assertEqual(self.c(*Part(("SET", "a", 1), flags=flags, timestamp=(int(time.time()) - 26) * 10**6).prepare)[:1], b"O")
        self.assertIsNone(self.c("GET", "a"))

    def test_a_recovery_takes_over_only_a_part_that_has_its_turn(self):
        first, second = Part(("INCR", "a")), Part(("INCR", "a"))
        self.assertEqual(self.c.pipeline([first.prepare, second.prepare]), [b"T", b"Q"])
        self.assertEqual([self.c(*part.step(verb)) for verb in (RESOLVE, ABORT) for part in (first, second)], [b"K", b"X"] * 2)
        self.assertEqual(self.c(*first.step(APPLY, RECOVERY)), applied(RECOVERY, b":1\r\n"))
        wait_until(lambda: first.header in list_parts(self.c))
        self.assertEqual(self.c(*first.step(EXPIRE)), b"D")
        self.assertNotIn(first.header, list_parts(self.c))
        self.assertEqual(self.c(*first.step(ABORT)), applied(RECOVERY))

    def test_a_purged_marker_is_not_recovered_again(self):
        """A recovery purges the last marker of a batch, because it takes the forgotten ones for an abort."""
        part = self.prepare(("INCR", "a"))
        self.assertEqual(self.c(*part.step(APPLY)), applied(2, b":1\r\n"))
        wait_until(lambda: part.header in list_parts(self.c))
        self.assertEqual(self.c(*part.step(PURGE)), b"D")
        self.assertNotIn(part.header, list_parts(self.c))
        self.assertEqual(self.c(*part.step(ABORT)), applied(2))

    def test_a_marker_keeps_large_replies_only_for_a_recovery(self):
        value = b"x" * 100_000
        self.c.ok("SET", "a", value)
        for attempt, kept in ((2, ()), (RECOVERY, (b"$100000\r\n%s\r\n" % value,))):
            part = self.prepare(("GET", "a"))
            self.assertGreater(len(self.c(*part.step(APPLY, attempt))), len(value))
            self.assertEqual(self.c(*part.step(APPLY, 3)), applied(attempt, *kept))

    def test_a_marker_outlasts_a_flush(self):
        part = Part(("INCR", "a"), flags=AT_ONCE)
        self.assertEqual(self.c(*part.prepare), applied(1, b":1\r\n"))
        self.flush()
        self.assertEqual([self.c(*part.step(ABORT)), self.c(*part.step(FORGET)), self.c("DBSIZE")], [applied(1), b"D", 0])

    def test_read_only_parts_share_their_locks_and_store_nothing(self):
        self.c.ok("SET", "a", 1)
        self.configure("min-replicas-to-write", 1)
        first, second = (Part(("GET", "a"), flags=READ_ONLY, patience_ms=patience) for patience in (60_000, 0))
        self.assertEqual(self.c.pipeline([first.prepare, second.prepare, ("DBSIZE",)]), [b"T", b"T", 1])
        wait_until(lambda: self.c(*second.step(AWAIT)) == b"X", what="an abandoned part to be dropped")
        self.assertEqual([self.c(*first.step(APPLY)), self.c(*first.step(APPLY))], [applied(2, b"$1\r\n1\r\n"), b"X"])
        self.assertEqual(self.c(*Part(("GET", "a"), ("DEL", "a"), flags=READ_ONLY).prepare), refusal("u", 1))

    def test_a_committed_part_finishes_on_a_node_that_rejects_writes(self):
        part = self.prepare(("SET", "a", 1))
        self.configure("min-replicas-to-write", 1)
        self.configure("maxmemory", 1)
        self.assertEqual([self.c(*part.step(APPLY)), self.c(*part.step(FORGET))], [applied(2, OK), b"D"])

    def test_only_commands_that_need_memory_are_refused_above_maxmemory(self):
        self.configure("maxmemory", 1)
        allowed = "#!lua flags=allow-oom\nreturn 1"
        entries = [("DEL", "a"), ("SET", "a", 1), ("GET", "a"), ("EVAL", INCR, 1, "a"), ("EVAL", allowed, 1, "a"), ("INCR", "b")]
        self.assertEqual(self.c(*Part(*entries).prepare), refusal("o", 1, 3, 5))
        self.assertEqual(self.run_at_once(("DEL", "a"), ("GET", "b")), applied(1, b":0\r\n", NIL))

    def test_unsupported_entries_are_named(self):
        entries = [("GET", "a"), ("PING",), ("GET",), ("NOSUCH", "a"), ("SORT", "a"), ("EVAL", INCR, 0), ("EVAL", INCR, 2, "a")]
        entries += [("DEL", lock_hash("a")), ("WATCH", "a"), ("KW.PROBE", "a"), ("OBJECT", "ENCODING", "a"), ("XREAD", "STREAMS", "a", 0)]
        self.assertEqual(self.c(*Part(*entries).prepare), refusal("u", *range(1, 10), 11))

    def test_malformed_requests_change_nothing(self):
        part = Part(("SET", "a", 1))
        for length in range(len(part.record)):
            self.assertEqual(str(self.c("KW.PREPARE", part.record[:length])), "ERR invalid record")
        self.assertEqual(str(self.c("KW.PREPARE_RO", part.record)), "ERR invalid record")
        self.assertEqual(str(self.c("KW.PART", b"\0" * 40)), "ERR invalid step")
        self.assertIsInstance(self.c.pipeline([("MULTI",), part.prepare, ("EXEC",)])[2][0], ReplyError)
        self.assertIsInstance(self.c("EVAL", "return redis.call('KW.PREPARE', ARGV[1])", 0, part.record), ReplyError)
        self.assertEqual(self.c("DBSIZE"), 0)
        self.assertEqual(self.c("KW.PREPARE", part.record[:50], b"", part.record[50:]), b"T")
        self.assertEqual(self.c(*part.step(APPLY)), applied(2, OK))

    def test_a_large_part_in_one_slot_and_in_many(self):
        for pattern in ("{t}%d", "k%d"):
            keys = [pattern % i for i in range(20_000)]
            part = self.prepare(*(("SET", key, 1) for key in keys))
            self.assertTrue(all(is_locked(self.c("GET", key)) for key in keys[::500]))
            self.assertEqual(self.c(*part.step(APPLY)), applied(2, *[OK] * len(keys)))
            self.assertEqual({self.c("GET", key) for key in keys[::500]}, {b"1"})

    def test_the_callers_acl_applies(self):
        self.node("ACL", "SETUSER", "limited", "on", ">secret", "+@all", "-lpush", "-eval_ro", "~*")
        self.addCleanup(self.node, "ACL", "DELUSER", "limited")
        client = self.connect()
        client.ok("AUTH", "limited", "secret")
        push = ("EVAL", "return redis.call('LPUSH', KEYS[1], 1)", 1, "l")
        for scripts in ([], [push, ("EVAL_RO", "return 1", 1, "l")]):
            part = self.prepare(("LPUSH", "l", 1), *scripts, ("SET", "a", 1))
            reply = client(*part.step(APPLY))
            self.assertEqual([reply.count(b"\0\0\0-"), reply.endswith(OK), self.c("EXISTS", "l")], [1 + len(scripts), True, 0])


@pytest.mark.core
class OtherLocks(PartTest):
    def test_a_plain_script_conflicts_only_within_its_hash_tag(self):
        neighbor = next(key for i in range(10**6) if slot_of(key := f"n{i}") == slot_of("t"))
        self.prepare(("GET", "{t}a"))
        self.assertTrue(is_locked(self.c("EVAL", INCR, 1, "{t}b")))
        self.assertTrue(is_locked(self.c("EVALSHA", digest(INCR), 1, "t")))
        self.assertTrue(is_locked(self.c("SORT", "{t}b")))
        self.assertEqual(self.c("EVAL", INCR, 1, neighbor), 1)
        self.assertTrue(is_locked(self.c("EVAL", "return redis.call('SET', '{t}a', 1)", 1, neighbor)))
        self.assertTrue(is_locked(self.c("ZUNIONSTORE", "{t}a", 1, "{t}b")))

    def test_a_script_can_lock_its_whole_hash_tag(self):
        suffixed = entry("EVAL", "return redis.call('INCR', KEYS[1] .. 'x')", 1, "{t}a", flags=WHOLE_TAG)
        older = self.prepare(("SET", "{t}ax", 5))
        script = Part(suffixed, key="t")
        self.assertEqual(self.c(*script.prepare), b"Q")
        younger = Part(("GET", "{t}ax"))
        self.assertEqual(self.c(*younger.prepare), b"Q")
        self.c(*older.step(APPLY))
        self.assertTrue(is_locked(self.c("GET", "{t}other")))
        self.assertEqual(module_steps.run(self.c, module_steps.request("lock", keys=["{t}other"]))[0], b"CONFLICT")
        self.assertEqual(self.c(*script.step(APPLY)), applied(2, b":6\r\n"))
        self.assertEqual(self.c(*younger.step(APPLY)), applied(2, b"$1\r\n6\r\n"))
        self.assertEqual(module_steps.run(self.c, module_steps.request("lock", keys=["{t}other"])), [b"OK"])
        self.assertEqual(self.c(*Part(suffixed, key="t").prepare)[:1], b"R")
        module_steps.run(self.c, module_steps.request("release", slots=[slot_of("t")]))

    def test_a_lock_stops_a_transaction_that_was_queued_before_it(self):
        client = self.connect()
        client.pipeline([("WATCH", lock_hash("a")), ("MULTI",), ("SET", "a", 1)])
        part = self.prepare(("GET", "a"))
        self.assertNotIsInstance(client("EXEC"), list)
        self.assertEqual(self.c(*part.step(APPLY)), applied(2, NIL))

    def test_transactions_and_parts_exclude_each_other(self):
        part = self.prepare(("SET", "a", 1))
        lock = module_steps.request("lock", keys=["a"])
        self.assertEqual(module_steps.run(self.c, lock), [b"CONFLICT", b"batch:%d" % part.timestamp])
        self.c(*part.step(APPLY))
        self.assertEqual(module_steps.run(self.c, lock), [b"OK"])
        self.addCleanup(module_steps.run, self.c, module_steps.request("release", slots=[slot_of("a")]))
        self.assertEqual(self.run_at_once(("SET", "{a}b", 1), ("GET", "a")), refusal("l", 1))

        script = "redis.call('INCR', KEYS[1]) return redis.pcall('GET', 'a')"
        reply = self.c(*self.prepare(("EVAL", script, 1, "{a}n"), key="a").step(APPLY))
        self.assertIn(b"LOCKED", reply)
        self.assertEqual(self.c("GET", "{a}n"), b"1")

    def test_a_reservation_stops_only_younger_parts(self):
        self.addCleanup(self.node, "KW.RESERVE", slot_of("a"), 1000, 0)
        reserve = ("KW.RESERVE", slot_of("a"), 1000, 1000)
        parts = [Part(("SET", "b", 1), ("SET", "a", 1), flags=AT_ONCE, since_ms=since_ms) for since_ms in (1001, 999)]
        self.assertEqual(self.c.pipeline([reserve, *(part.prepare for part in parts)])[1:], [refusal("l", 1), applied(1, OK, OK)])

    def test_a_flush_waits_for_parts_and_keeps_new_ones_out(self):
        part = self.prepare(("SET", "a", 1))
        self.assertTrue(is_locked(self.c("FLUSHALL")))
        self.assertEqual(self.c("KW.HOLD", "flush", 10_000, 0), 0)
        self.addCleanup(self.node, "KW.HOLD", "flush", 0, 0)
        self.assertGreater(self.c("KW.HOLD", "other", 0, 3), 0)
        self.c(*part.step(APPLY))
        self.assertGreater(self.c("KW.HOLD", "flush", 10_000, 0), 0)
        self.node("KW.RESERVE", "NODE", 1, 0)
        self.assertEqual(self.run_at_once(("SET", "a", 2)), refusal("l", 0))

    def test_a_removal_is_refused_while_a_client_waits_in_a_proxy(self):
        self.c.ok("KW.QUEUE", "JOIN", 1, 1, "q")
        self.assertEqual(self.run_at_once(("LPUSH", "q", 1), ("LTRIM", "q", 1, 0), ("EXPIRE", "q", 9)), refusal("a", 1))
        self.assertEqual(self.run_at_once(("DEL", "q")), applied(1, b":0\r\n"))
        self.prepare(("LPUSH", "q", 1))
        self.assertEqual(self.run_at_once(("DEL", "q")), refusal("a", 0))
        self.assertEqual(self.c("KW.QUEUE", "PEEK", 1, "q")[3], 1)

    def test_a_client_that_would_push_to_a_locked_key_is_unblocked(self):
        mover = self.block("BLMOVE", "{q}from", "{q}to", "LEFT", "LEFT", 0)
        self.prepare(("LLEN", "{q}to"))
        self.assertIn("UNBLOCKED", str(mover.read()))

    def test_a_wait_for_a_turn_is_not_taken_for_an_earlier_blocking_command(self):
        first, second = self.prepare(("RPUSH", "l", "first")), self.prepare(("RPUSH", "l", "second"), expect=b"Q")
        waiter = self.block("BLMOVE", "{w}from", "{w}to", "LEFT", "LEFT", 0)
        self.c("RPUSH", "{w}from", "job")
        self.assertEqual(waiter.read(), b"job")
        waiter.send(encode(*second.step(AWAIT)))
        self.c("PING")
        self.prepare(("LLEN", "{w}to"))
        self.c(*first.step(APPLY))
        self.assertIn(waiter.read(), (b"T", refusal("s", 0)))


@pytest.mark.core
class Stages(PartTest):
    def test_blocked_clients_are_served_between_entries(self):
        for flags in (0, AT_ONCE):
            waiters = [self.block("BLPOP", "q", 0) for _ in range(2)]
            part = Part(("LPUSH", "q", "a"), ("LPUSH", "q", "b"), ("LPUSH", "q", "c"), ("LLEN", "q"), ("DEL", "q"), flags=flags)
            reply = self.c.pipeline([part.prepare, part.step(APPLY, 1)])[1]
            self.assertEqual(reply, applied(1, *[b":1\r\n"] * 5))
            self.assertEqual([waiter.read()[1] for waiter in waiters], [b"a", b"b"])

    def test_no_client_is_served_between_joined_entries(self):
        waiter = self.block("BLPOP", "q", 0)
        reply = self.run_at_once(("LPUSH", "q", "a"), entry("LPUSH", "q", "b", flags=JOINED), ("LLEN", "q"))
        self.assertEqual([reply, waiter.read()[1]], [applied(1, b":1\r\n", b":2\r\n", b":1\r\n"), b"b"])

    def test_a_missing_script_is_loaded_and_runs_once(self):
        liar = "redis.call('INCR', KEYS[1]) return redis.error_reply('NOSCRIPT no')"
        calls = [("EVALSHA", digest(text), 1, key) for text, key in ((INCR, "a"), (liar, "a"), (INCR, "b"))]
        part = self.prepare(source(INCR), source(liar), *calls, entry(*calls[0], flags=NEW_TIME), key="a")
        self.c.ok("SCRIPT", "FLUSH")
        self.assertEqual(self.c(*part.step(APPLY)), applied(2, b":1\r\n", b"-NOSCRIPT no\r\n", b":1\r\n", b":3\r\n"))

    def test_a_command_after_the_last_stage_does_not_take_the_element(self):
        waiter = self.block("BLPOP", "q", 0)
        part = self.prepare(("EVAL", "return redis.call('LPUSH', KEYS[1], 'job')", 1, "q"), key="q")
        self.assertEqual(self.c.pipeline([part.step(APPLY), ("LPOP", "q")]), [applied(2, b":1\r\n"), None])
        self.assertEqual(waiter.read(), [b"q", b"job"])

    def test_a_pause_between_stages_leaves_the_part_committed(self):
        waiter, client = self.block("BLPOP", "q", 0), self.connect()
        waiter.send(encode("CLIENT", "PAUSE", 60_000, "WRITE"))  # runs as soon as it has been served
        self.block("BLPOP", "r", 0)  # the server sleeps after the second stage, but not always after the first
        part = Part(("LPUSH", "q", 1), ("LPUSH", "r", 1), ("INCR", "a"), flags=AT_ONCE)
        try:
            self.assertEqual(client(*part.prepare), b"Q")
            self.assertTrue(is_locked(self.c("GET", "a")))
        finally:
            self.c.ok("CLIENT", "UNPAUSE")
        self.assertEqual([client(*part.step(ABORT)), client(*part.step(APPLY))], [b"K", applied(2, *[b":1\r\n"] * 3)])
        wait_until(lambda: self.run_at_once(("GET", "a"))[:1] == b"A", what="the postponed commands to have run")

    def test_a_busy_script_survives_its_connection(self):
        slow = "local sum = 0 for i = 1, 2e7 do sum = sum + i end return redis.call('INCR', KEYS[1])"
        part, client = self.prepare(("EVAL", slow, 1, "a"), key="a"), self.connect()
        client.send(encode(*part.step(APPLY)) + encode("PING"))
        wait_until(lambda: not is_locked(self.c("GET", "a")), what="the script to start")
        client.reset()
        wait_until(lambda: self.c(*part.step(APPLY, 3)) == applied(2, b":1\r\n"))


@pytest.mark.core
class Ages(PartTest):
    def setUp(self):
        super().setUp()
        self.c.ok("KW.LINK", 1)

    def assert_resets(self, scope, action):
        wait_until(lambda: ages(self.c, scope)[0] > 5000)
        started = time.monotonic()
        action()
        age_us = ages(self.c, scope)[0]
        self.assertLessEqual(age_us, (time.monotonic() - started) * 1e6)

    def test_every_kind_of_write_resets_its_key_and_its_slot(self):
        for command in (("SET", 1), ("PEXPIRE", 10**6), ("DEL",), ("SADD", 1), ("DEL",), ("ZADD", 1, 1), ("DEL",), ("LPUSH", 1), ("LPOP",)):
            self.assert_resets("a-longer-key", lambda command=command: self.c.ok(command[0], "a-longer-key", *command[1:]))
        self.assert_resets(slot_of("a"), lambda: self.c.ok("HSET", "{a}h", 1, 1))
        self.assert_resets("a", lambda: self.run_at_once(("SET", "a", 1)))

    def test_other_keys_keep_their_ages(self):
        before = wait_until(lambda: ages(self.c, "{a}1")[0])
        self.c.pipeline([("SET", "{a}2", 1), ("GET", "{a}1")])
        age, node_age = ages(self.c, "{a}1", 0x4000)
        self.assertEqual([age > before, node_age], [True, 0])

    def test_changes_without_events_reset_the_ages(self):
        self.assert_resets("a", lambda: self.c.ok("FLUSHALL"))
        self.assert_resets("a", lambda: self.c.ok("CLUSTER", "SETSLOT", slot_of("a"), "STABLE"))
        module_steps.run(self.c, module_steps.request("lock", keys=["{a}b"]))
        self.assert_resets("a", lambda: module_steps.run(self.c, module_steps.request("release", slots=[slot_of("a")])))

    def test_it_needs_a_login_and_valid_scopes(self):
        self.assertIn("NOAUTH", str(self.enterContext(self.node.client(password=None))("KW.AGE", b"")))
        self.assertEqual(str(self.c("KW.AGE", b"123")), "ERR invalid scopes")


@pytest.mark.core
class Eviction(PartTest):
    def test_an_evicted_record_returns_without_the_keys_that_it_writes(self):
        for policy in ("allkeys-random", "allkeys-lru", "allkeys-lfu"):
            self.c.ok("SET", "a", "old")
            part, done, aborted = self.prepare(("APPEND", "a", "new")), Part(("SET", "b", 1), flags=AT_ONCE), Part(("SET", "c", 1))
            self.c.pipeline([part.step(RESOLVE), done.prepare, aborted.step(ABORT)])
            stored = {key: self.c("DUMP", key) for key in part_keys(self.node)}
            evictions = int(self.node.info("stats")["evicted_keys"])
            self.configure("maxmemory-policy", policy)
            self.c.pipeline([("CONFIG", "SET", "maxmemory", 1), ("PING",), ("CONFIG", "SET", "maxmemory", 0)])
            self.assertGreaterEqual(int(self.node.info("stats")["evicted_keys"]), evictions + len(stored))
            self.assertEqual({key: self.c("DUMP", key) for key in part_keys(self.node)}, stored)
            self.assertEqual(self.c(*part.step(APPLY)), applied(2, b":3\r\n"))

    def test_a_full_random_cache_accepts_batches(self):
        self.configure("maxmemory-policy", "allkeys-random")
        self.configure("maxmemory", int(self.node.info("memory")["used_memory"]) + 1_000_000)
        evictions = int(self.node.info("stats")["evicted_keys"])
        for i in range(300):
            part = self.prepare(*(("SET", f"{i}:{j}", "x" * 1000) for j in range(10)))
            self.assertEqual(self.c.pipeline([part.step(APPLY), part.step(FORGET)]), [applied(2, *[OK] * 10), b"D"])
        self.assertGreater(int(self.node.info("stats")["evicted_keys"]), evictions)


@pytest.mark.core
@pytest.mark.ci
class Failover(PartTest):
    REPLICAS = 1

    def fail_over(self):
        self.c.ok("WAIT", 1, 0)
        old, self.node = self.cluster.failover(0)
        self.c = self.connect()
        return old

    def test_the_successor_rebuilds_the_queue(self):
        first, second, done, aborted = Part(("INCR", "a")), Part(("INCR", "a")), Part(("INCR", "b"), flags=AT_ONCE), Part(("INCR", "c"))
        reader = Part(("GET", "d"), flags=READ_ONLY, patience_ms=60_000)
        self.c.pipeline([first.prepare, second.prepare, first.step(RESOLVE), done.prepare, aborted.step(ABORT), reader.prepare])
        old = self.connect(self.fail_over())
        old.ok("KW.LINK", 1)
        self.assertEqual([old(*first.step(APPLY)), old(*first.step(AWAIT)), ages(old, "z")], [b"U", b"U", [0]])

        self.assertTrue(is_locked(self.c("GET", "a")))
        steps = [second.step(APPLY), first.step(ABORT), done.step(APPLY), aborted.prepare, reader.step(APPLY)]
        self.assertEqual(self.c.pipeline(steps), [b"Q", b"K", applied(1, b":1\r\n"), refusal("l"), b"X"])
        self.assertEqual([self.c(*part.step(APPLY)) for part in (first, second)], [applied(2, b":1\r\n"), applied(2, b":2\r\n")])
        self.fail_over()
        self.assertEqual([self.c(*second.step(APPLY, 3)), self.c("GET", "a")], [applied(2, b":2\r\n"), b"2"])

    def test_inherited_scripts_get_one_attempt(self):
        tried, skipped = (self.prepare(source(INCR), ("EVALSHA", digest(INCR), 1, key), ("INCR", key), key=key) for key in "ab")
        self.fail_over()
        self.assertEqual([self.c(*part.step(APPLY)) for part in (tried, skipped)], [b"G", b"G"])
        self.assertEqual(self.c(*tried.step(APPLY)), applied(2, b":1\r\n", b":2\r\n"))
        self.fail_over()
        self.assertRegex(self.c(*skipped.step(APPLY)), rb"(?s)-ERR The script was not run.*:1\r\n$")

    def test_each_stage_replicates_with_its_progress(self):
        with self.node.client() as stream:
            stream.send(encode("SYNC"))
            while not (line := stream._line().strip()):
                pass
            while len(stream.buf) - stream.pos < int(line[1:]):
                stream._fill()
            stream.pos += int(line[1:])  # the snapshot
            self.block("BLPOP", "q", 0)
            self.run_at_once(("SET", "a", 1), ("LPUSH", "q", 1), ("SET", "a", 2))
            names = []
            while names.count(b"EXEC") < 2:
                names.append(stream.read()[0].upper())
        expected = b"MULTI SET LPUSH SET SETRANGE EXEC LPOP MULTI SET SET EXEC".split()
        self.assertEqual([name for name in names if name not in (b"PING", b"SELECT")], expected)


@pytest.mark.core
@pytest.mark.ci
class Restart(unittest.TestCase):
    def test_a_restarted_node_has_its_locks(self):
        for appendonly in ("yes", "no"):
            cluster = harness.Cluster(1, 0, config={"appendonly": appendonly, "appendfsync": "always"})
            self.addCleanup(cluster.stop)
            node, part = cluster.nodes[0], Part(("INCR", "a"))
            self.assertEqual([node(*part.prepare), node(*part.step(RESOLVE)), node("SAVE")], [b"T", b"K", b"OK"])
            node.restart()
            with node.client() as client:
                self.assertTrue(is_locked(client("GET", "a")))
                wait_until(lambda client=client, part=part: client(*part.step(ABORT)) == b"K", what="the cluster to be up")
                self.assertEqual(client(*part.step(APPLY)), applied(2, b":1\r\n"))


@pytest.mark.core
class Migration(unittest.TestCase):
    def test_a_slot_waits_for_its_parts_and_takes_its_markers_along(self):
        cluster = harness.Cluster(2, 0)
        self.addCleanup(cluster.stop)
        (origin, target), home, other = cluster.nodes, cluster.key(0), cluster.key(0, n=1)
        client, part = self.enterContext(origin.client()), Part(("INCR", home), ("INCR", other))
        self.assertEqual(client(*Part(("GET", home), ("GET", cluster.key(1))).prepare), refusal("m", 1))
        self.assertEqual(client(*part.prepare), b"T")
        self.assertTrue(is_locked(client("CLUSTER", "SETSLOT", slot_of(other), "MIGRATING", target.id)))
        is_queued = ("EVAL", "return redis.call('KW.QUEUED', ARGV[1])", 0, slot_of(other))
        self.assertEqual([client(*is_queued), client(*part.step(APPLY))[:1], client(*is_queued)], [1, b"A", 0])

        move = cluster.move(slot_of(home), target)
        move.begin()
        self.assertEqual([client(*Part(("GET", home)).prepare), client(*part.step(ABORT))], [refusal("m", 0), b"U"])
        move.move_all()
        self.assertEqual(target(*part.step(ABORT)), b"U")
        move.finish()
        self.assertEqual([client(*part.step(ABORT)), target(*part.step(ABORT))], [b"U", applied(2)])


@pytest.mark.core
@pytest.mark.checker
class Queue(PartTest):
    def test_random_parts_get_the_turns_of_a_model(self):
        rng = random.Random(1)
        keys, queued, start_us = [f"{{t{i % 3}}}{i}" for i in range(8)], {}, time.time_ns() // 1000

        def conflict(uses, other):
            return any(key in other and (writes or other[key]) for key, writes in uses.items())

        def has_turn(part):
            return not any(other.timestamp < part.timestamp and conflict(queued[part], queued[other]) for other in queued)

        for offset in rng.sample(range(100_000), 400):
            commands = [(rng.choice(["GET", "GET", "DEL"]), rng.choice(keys)) for _ in range(rng.randint(1, 3))]
            uses = {key: ("DEL", key) in commands for _, key in commands}
            part = Part(*commands, timestamp=start_us + offset)
            is_overtaken = any(other.timestamp > part.timestamp and has_turn(other) and conflict(uses, queued[other]) for other in queued)
            status = self.c(*part.prepare)[:2]
            if status != b"Rs":  # which depends on how fast this test runs
                queued.update({} if is_overtaken else {part: uses})
                self.assertEqual(status[:1], b"O" if is_overtaken else b"T" if has_turn(part) else b"Q")
            key = rng.choice(keys)
            self.assertEqual(is_locked(self.c("GET", key)), any(uses.get(key) for uses in queued.values()))
            while len(queued) > rng.choice([3, 8]):
                part = rng.choice(list(queued))
                self.assertEqual(self.c(*part.step(APPLY))[:1], b"A" if has_turn(part) else b"Q")
                self.c.pipeline([part.step(PURGE), part.step(FORGET)])
                del queued[part]
        self.c.pipeline([part.step(PURGE) for part in queued])
        self.assertEqual([self.c("DEL", key) for key in keys], [0] * len(keys))
