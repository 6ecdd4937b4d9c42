"""RENAME and COPY copy a large value while other clients still write to it, and lock it only for the last changes."""

import contextlib
import itertools
import random
import threading
import time

import pytest

import harness
import large_keys
import meta_harness
from cli_harness import AttachedTest
from cross_slot_comparison import multi, to_argv
from harness import SEED, ReplyError, slot_of, wait_until

SIZE = 64000  # members, which is a large value on Valkey too
MEMBERS = {b"m%d" % i for i in range(SIZE)}
CALL = "return redis.pcall(unpack(ARGV))"


@pytest.mark.ci
class Drafts(AttachedTest):
    """The keys a and d are on one shard, and b and c on the other."""

    shards = {"primaries": 2, "replicas": 1, "node_timeout": 60000}
    meta_directives = {}

    def setUp(self):
        self.meta.wait_in_sync()
        directives = {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET, "request-timeout": 60000}
        self.proxy = harness.Proxy(self.cluster, {**directives, "workers": 1})
        self.addCleanup(self.proxy.stop)
        wait_until(lambda: self.proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")
        self.c = self.enterContext(self.proxy.client())
        self.c.ok("FLUSHALL")
        self.source, self.target = (self.cluster.owner(slot_of(key)) for key in "ab")

    def fill(self):
        self.c.pipeline([*large_keys.Set("a", SIZE).fill(), ("SADD", "b", "old")])

    def hidden_keys(self, kind):
        return [key for node in self.cluster.nodes if node.alive() for key in node("KEYS", f"keyway:{{*}}{kind}:*")]

    def scans(self):
        return self.source.calls("sscan")

    @contextlib.contextmanager
    def stalled(self):
        """Renames a to b, and stops after the first parts have been read. Yields a worker that returns the reply to RENAME."""

        def rename():
            return c.pipeline([to_argv(step) for step in multi("EXISTS b", "RENAME a b")])[-1][-1]

        with self.proxy.client(timeout=120) as c, self.target.client() as gate:
            pause = ("CLIENT", "PAUSE", 120000, "WRITE")
            gate.ok(*pause)  # b makes that shard the home, so it gets no step before the draft
            scans, worker = self.scans(), harness.Worker(rename)
            while self.scans() == scans:
                self.assertTrue(worker.is_alive(), "the command has made no draft")
                if b" flags=b " in gate.ok("CLIENT", "LIST"):
                    gate.pipeline([("CLIENT", "UNPAUSE"), ("WAIT", 9, 1), pause])  # admits about one step
                time.sleep(0.005)
            try:
                yield worker
            finally:
                with contextlib.suppress(OSError, harness.ConnectionClosed):
                    gate("CLIENT", "UNPAUSE")
                worker.join()

    def assert_renamed(self, members=MEMBERS):
        self.assertTrue(set(self.c("SMEMBERS", "b")) == members)
        self.assertEqual((self.c("EXISTS", "a"), self.c("TTL", "b"), self.hidden_keys("large")), (0, -1, []))

    def write_until(self, stop, value, log):
        """Uses commands, scripts and transactions. Each write is followed by its number."""
        with self.proxy.client() as c:
            while not stop.is_set():
                for command in value.write():
                    log.append(command)
                    count = ("INCR", "{c}writes")
                    choices = ([command, count], [("EVAL", CALL, 1, value.key, *command), count], [("MULTI",), command, count, ("EXEC",)])
                    is_known = not command[0].startswith("HPEXPIRE")  # an unknown command would discard the transaction
                    replies = c.pipeline(value.random.choice(choices) if is_known else choices[0])
                    self.assertNotIsInstance(replies[-1], ReplyError)

    def copy_under_writes(self, value, command, destination, plain):
        self.c.pipeline([("FLUSHALL",), *(fill := value.fill())])
        plain.pipeline([("FLUSHALL",), *fill])
        stop, log = threading.Event(), []
        writer = harness.Worker(self.write_until, stop, value, log)
        try:
            wait_until(lambda: len(log) > 10 or writer.error)
            done, count = self.c.pipeline([("MULTI",), (command, "a", destination), ("GET", "{c}writes"), ("EXEC",)])[-1]
        finally:
            stop.set()
            writer.finish()
        self.assertIn(done, (b"OK", 1))

        value.key = destination
        copied = value.read(self.c)
        value.key = "a"
        plain.pipeline(log[: int(count)])
        if large_keys.difference(copied, value.read(plain)):
            plain.pipeline(log[int(count) : int(count) + 1])  # it may have run, but not its INCR
        self.assertIsNone(large_keys.difference(copied, value.read(plain)), (type(value), command, destination))

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.checker
    def test_every_type_is_copied_under_random_writes(self):
        self.c.ok("CONFIG", "SET", "cross-slot-max-bytes", 1024)
        plain = self.enterContext(self.enterContext(harness.Server()).client())
        commands = itertools.cycle(("RENAME", "COPY", "RENAMENX"))
        for kind, destination in itertools.product((*large_keys.TYPES, large_keys.EditedList), "bd"):
            self.copy_under_writes(kind("a", 12000, SEED), next(commands), destination, plain)
        self.assertEqual(self.hidden_keys("large"), [])

    @pytest.mark.core
    def test_no_writer_waits_for_the_draft(self):
        self.fill()
        scans = self.scans()
        self.c.ok("COPY", "a", "c")
        scans_per_copy = self.scans() - scans
        with self.stalled() as rename:
            self.assertEqual(self.c("SADD", "a", "command"), 1)
            self.assertEqual(self.c("EVAL", CALL, 1, "a", "SADD", "a", "script"), 1)
            self.assertEqual(self.c("SMOVE", "a", "d", "m1"), 1)
            self.assertEqual(self.target("SMEMBERS", "b"), [b"old"])
        self.assertEqual(rename.finish(), b"OK")
        self.assert_renamed((MEMBERS | {b"command", b"script"}) - {b"m1"})
        self.assertLess(self.scans() - scans, 2.5 * scans_per_copy, "the value has been read again")

    @pytest.mark.core
    def test_no_value_passes_through_the_proxy_within_a_shard(self):
        self.fill()
        for command in ("COPY a d", "RENAME a d", "SUNIONSTORE a d", ("EVAL", CALL, 2, "a", "d", "RENAME", "a", "d")):
            before = int(self.source.info("stats")["total_net_input_bytes"])
            self.c.ok(*to_argv(command))
            self.assertLess(int(self.source.info("stats")["total_net_input_bytes"]) - before, 3 * SIZE, command)
        self.assertTrue(set(self.c("SMEMBERS", "d")) == MEMBERS)

    def test_a_command_that_finds_its_destination_reads_nothing(self):
        self.fill()
        scans = self.scans()
        self.assertEqual((self.c("RENAMENX", "a", "b"), self.c("COPY", "a", "b")), (0, 0))
        self.assertEqual(self.scans(), scans)

    @pytest.mark.core
    def test_the_destination_needs_room_for_one_copy(self):
        size = 16 << 20
        for command, destination in (("RENAME", "b"), ("COPY", "d")):
            self.c.pipeline([("FLUSHALL", "SYNC"), *[("RPUSH", "a", random.Random(n).randbytes(size // 256)) for n in range(256)]])
            node = self.cluster.owner(slot_of(destination))
            self.addCleanup(node, "CONFIG", "SET", "maxmemory", 0)
            node("CONFIG", "SET", "repl-backlog-size", "1mb")  # a growing backlog would take the room
            node("CONFIG", "SET", "maxmemory", int(node.info("memory")["used_memory"]) + size * 7 // 4)
            self.assertIn(self.c(command, "a", destination), (b"OK", 1))
            self.assertEqual(self.c("LLEN", destination), 256)

    def test_the_source_is_replaced(self):
        for replace in ("DEL a", "SDIFFSTORE a a", "SPOP a 100", "FLUSHALL"):
            self.fill()
            with self.stalled() as rename:
                self.source(*to_argv(replace))
                self.c.pipeline([*large_keys.Set("a", SIZE - 1).fill(), ("SREM", "a", f"m{SIZE - 1}"), ("SADD", "a", "new")])
                members = set(self.c("SMEMBERS", "a"))
            self.assertEqual(rename.finish(), b"OK")
            self.assert_renamed(members)

    def test_the_source_is_deleted(self):
        self.fill()
        with self.stalled() as rename:
            self.c.ok("DEL", "a")
        self.assertEqual((rename.finish(), self.c("SMEMBERS", "b")), (ReplyError("ERR no such key"), [b"old"]))
        self.assertEqual(self.c("KEYS", "*"), [b"b"])
        wait_until(lambda: not self.hidden_keys("draft"), 60, "the draft to expire")

    def test_the_transaction_writes_to_the_source_first(self):
        self.fill()
        replies = self.c.pipeline([to_argv(step) for step in multi("SADD a new", "SREM a m7", "COPY a c", "SREM a m8", "RENAME a b")])
        self.assertEqual((replies[-1], self.c("SCARD", "c")), ([1, 1, 1, 1, b"OK"], SIZE))
        self.assert_renamed((MEMBERS | {b"new"}) - {b"m7", b"m8"})

    @pytest.mark.core
    def test_a_last_change_that_leaves_the_draft_different(self):
        """A removal from the middle names no member, so only the draft's length reveals it."""
        for destination in "bd":
            self.c.pipeline([("FLUSHALL",), *large_keys.SortedSet("a", SIZE).fill()])
            members = self.c("ZRANGE", "a", 0, -1)
            replies = self.c.pipeline([to_argv(step) for step in multi("ZREMRANGEBYRANK a 100 101", f"RENAME a {destination}")])
            self.assertEqual(replies[-1], [2, b"OK"])
            self.assertTrue(self.c("ZRANGE", destination, 0, -1) == members[:100] + members[102:])
            self.assertEqual((self.c("EXISTS", "a"), self.hidden_keys("large")), (0, []))

    def test_watched_keys(self):
        self.fill()
        self.c.ok("WATCH", "a")
        self.source("SADD", "a", "new")
        self.assertIsNone(self.c.pipeline([to_argv(step) for step in multi("RENAME a b")])[-1])
        self.assertEqual(self.c.pipeline([to_argv(step) for step in ("WATCH a", *multi("RENAME a b"))])[-1], [b"OK"])
        self.assert_renamed(MEMBERS | {b"new"})

    def test_a_write_that_was_queued_before_the_draft(self):
        self.fill()
        with self.source.client() as direct, self.proxy.client() as c:
            direct.pipeline([("MULTI",), ("SREM", "a", "m1"), ("SADD", "a", "queued")])
            steps = self.source.calls("kw.step_ro")
            c.cmd("COPY", "a", "c")
            wait_until(lambda: self.source.calls("kw.step_ro") > steps + 3)
            reply = direct("EXEC")
            self.assertEqual(c.read(), 1)
        self.assertIn(set(self.c("SMEMBERS", "c")), [MEMBERS, (MEMBERS | {b"queued"}) - {b"m1"}], reply)

    def test_the_proxy_crashes(self):
        self.fill()
        with self.stalled():
            self.proxy.kill()
        self.proxy.start()
        with self.proxy.client() as c:
            self.assertEqual((c("SCARD", "a"), c("SMEMBERS", "b"), c("DBSIZE")), (SIZE, [b"old"], 2))

    def crash(self, node):
        (replica,) = self.cluster.replicas_of(node)
        self.fill()
        with self.stalled() as rename:
            self.c.ok("SADD", "a", "before")
            node.kill()
            wait_until(lambda: replica("ROLE")[0] == b"master", 30, "the failover")
        self.assertEqual(rename.finish(), b"OK")
        node.start()
        self.meta.wait_in_sync(node)  # Until it is a replica, it has no lease, and rejects KEYS.
        self.assert_renamed(MEMBERS | {b"before"})

    @pytest.mark.core
    @pytest.mark.long
    def test_the_source_crashes(self):
        self.crash(self.source)

    @pytest.mark.core
    @pytest.mark.long
    def test_the_target_crashes(self):
        self.crash(self.target)
