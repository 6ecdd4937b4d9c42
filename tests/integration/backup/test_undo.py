"""Undoing a mistake in a live cluster: `keyway-cli restore --match`, the flush event, and docs/operate/undo.md."""

import contextlib
import json
import os
import re
import signal
import statistics
import subprocess
import threading
import time

import pytest

import docs
import harness
from backup_harness import BackupTest, Deployment, write_every_encoding
from cli_harness import FAILED, USAGE
from harness import slot_of, wait_until
from tls_harness import Authority, TlsOnly

FILL = "for n = ARGV[1], ARGV[1] + 9999 do redis.call('ZADD', KEYS[1], n * 7919 % 1000003, 'player:' .. n) end"


@contextlib.contextmanager
def repeating(deployment, *command):
    """Sends the command in a loop. Yields a list that receives each reply and its latency in seconds."""
    samples, stop = [], threading.Event()

    def send():
        with deployment.proxy.client() as client:
            while not stop.wait(0.001):
                started = time.monotonic()
                samples.append((client.ok(*command), time.monotonic() - started))

    worker = harness.Worker(send)
    try:
        wait_until(lambda: samples)
        yield samples
    finally:
        stop.set()
        worker.finish()


class UndoTest(BackupTest):
    def fill_board(self, members):
        for first in range(0, members, 10000):
            self.source("EVAL", FILL, 1, "board", first)

    def outcomes(self, *args):
        result = self.cli("restore", self.directory, "--json", *args, meta=self.source.meta.addresses(), stderr=subprocess.PIPE)
        self.assertEqual(result.returncode, 0, result.stderr)
        return {name: count for name, count in json.loads(result.stdout).items() if count and name not in ("backup", "matched", "dry_run")}

    def stop_halfway(self, *args):
        """Restores the board until a part of its copy exists. Returns the stopped process, the node and the copy's name."""
        node = self.source.cluster.owner(slot_of("board"))
        process = self.start(("restore", str(self.directory), "--match", "board", *args), self.source)
        with node.client() as client:
            while not (copies := client.ok("KEYS", "keyway:*restore:*")):
                self.assertIsNone(process.poll())
        process.send_signal(signal.SIGSTOP)
        return process, node, copies[0]

    def resume(self, process):
        process.send_signal(signal.SIGCONT)
        process.wait(90)
        output = process.stdout.read()
        self.assertEqual(process.returncode, 0, output)
        return output


@pytest.mark.core
@pytest.mark.long
class MatchingKeys(UndoTest):
    @classmethod
    def setUpClass(cls):
        cls.source = cls.target = Deployment(cls.addClassCleanup, 2)

    def setUp(self):
        super().setUp()
        self.source.clear()

    def test_every_type_returns_with_its_ttl(self):
        write_every_encoding(self.source)
        expected = self.source.contents()
        self.assertSuccess(self.backup())
        self.source("FLUSHALL")
        self.assertEqual(self.outcomes("--match", "*"), {"created": len(expected)})
        self.assertSameContents(self.source.contents(), expected)

    def test_options(self):
        self.source("MSET", "a:1", "old", "a:2", "old", "b", "old")
        self.source("SET", "a:1", "three", db=3)
        self.assertSuccess(self.backup())
        self.source("FLUSHALL")
        self.source("SET", "a:2", "new", "EX", 3600)

        self.assertEqual(self.outcomes("--match", "a:*", "--replace", "--dry-run"), {"created": 2, "replaced": 1})
        self.assertEqual(self.outcomes("--match", "a:*", "--db", 0), {"created": 1, "existing": 1})
        self.assertEqual(self.source("MGET", "a:1", "a:2", "b"), [b"old", b"new", None])
        self.assertEqual(self.outcomes("--match", "a:1", "--prefix", "x:"), {"created": 2})
        self.assertEqual(self.source("MGET", "a:1", "x:a:1", db=3), [None, b"three"])
        self.assertEqual(self.outcomes("--match", "a:2", "--replace"), {"replaced": 1})
        self.assertEqual((self.source("GET", "a:2"), self.source("TTL", "a:2")), (b"old", -1))

        self.assertExit(self.restore("--match", "typo"), FAILED, "No key in the backup matches")
        self.assertExit(self.restore("--match", "b", "--prefix", "keyway:{"), FAILED, "name is reserved")
        self.assertExit(self.restore("--db", 0, "--replace"), USAGE, "require --match")

    def test_missing_small_keys_need_no_copies(self):
        self.source("MSET", *(word for n in range(50) for word in (f"small:{n}", n)))
        self.assertSuccess(self.backup())
        self.source("FLUSHALL")
        before = [node.calls("rename") for node in self.source.primaries]
        self.assertSuccess(self.restore("--match", "small:*", into=self.source), "Restored 50 keys")
        self.assertEqual(([node.calls("rename") for node in self.source.primaries], self.source("GET", "small:7")), (before, b"7"))

    def test_expired_key_does_not_replace_a_live_one(self):
        self.source("SET", "session", "old", "PX", int(2000 * harness.TIME_SCALE))
        self.assertSuccess(self.backup())
        wait_until(lambda: self.source("SET", "session", "new", "NX"))
        self.assertEqual(self.outcomes("--match", "session", "--replace"), {"expired": 1})
        self.assertEqual(self.source("GET", "session"), b"new")

    def test_families_have_changed_since_the_backup(self):
        for name in ("kept", "gone"):
            self.source("KEYWAY", "FAMILY", "SET", name, name + ":{*}:*")
        self.source("MSET", "kept:1:x", 1, "gone:1:x", 2, "added:1:x", 3)
        self.assertSuccess(self.backup())
        self.source("FLUSHALL")
        self.source("KEYWAY", "FAMILY", "DEL", "gone", "FORCE")
        self.source("KEYWAY", "FAMILY", "SET", "added", "added:{*}:*")
        self.assertEqual(self.outcomes("--match", "*:1:x"), {"created": 3})
        self.assertEqual(self.source("MGET", "kept:1:x", "gone:1:x", "added:1:x"), [b"1", b"2", b"3"])

    def test_large_board_appears_entirely_or_not_at_all(self):
        members = 150000
        self.fill_board(members)
        self.assertSuccess(self.backup())
        self.source("UNLINK", "board")

        # The command is killed.
        process, node, copy = self.stop_halfway()
        process.kill()
        self.assertEqual(self.source("KEYS", "*"), [])
        self.assertIn(node("TTL", copy), range(1, 61))
        wait_until(lambda: not re.search(rb"cmd=(multi|rename|zadd|pexpire|exec)", node("CLIENT", "LIST")))
        node("UNLINK", copy)

        # The application recreates the key after the first check.
        process, node, copy = self.stop_halfway()
        self.source("ZADD", "board", 1, "newcomer")
        self.assertIn("Skipped 1 key that the cluster already has", self.resume(process))

        # The node runs out of memory.
        node("CONFIG", "SET", "maxmemory", int(re.search(rb"used_memory:(\d+)", node("INFO", "memory"))[1]) // 2)
        result = self.restore("--match", "board", "--replace")
        node("CONFIG", "SET", "maxmemory", 0)
        self.assertExit(result, FAILED, "OOM", "fully restored or unchanged")

        # The copy is lost, while cross-slot transactions keep locking the key.
        script = "redis.call('INCR', KEYS[2]) redis.call('ZREM', KEYS[1], 'none') return redis.call('ZCARD', KEYS[1])"
        other = next(key for key in "abcdef" if self.source.cluster.owner(slot_of(key)) is not node)
        process, node, copy = self.stop_halfway("--replace")
        node("UNLINK", copy)
        with repeating(self.source, "EVAL", script, 2, "board", other) as samples:
            self.assertIn("evicted or lost", self.resume(process))
            wait_until(lambda: samples[-1][0] != 1)
        self.assertEqual({size for size, _ in samples}, {1, members})
        self.assertEqual(node("KEYS", "keyway:*restore:*"), [])

    def test_documented_merge(self):
        self.source("ZADD", "old:bestsellers", *(word for n in range(1200) for word in (n, f"book:{n}")))
        self.source("ZADD", "bestsellers", 1, "book:7", 2, "new")
        (block,) = docs.blocks("operate/undo.md", "sh", "Merge two leaderboards")
        environment = os.environ | {"PROXY": f"redis://127.0.0.1:{self.source.proxy.port}/0"}
        self.assertEqual(subprocess.check_output(["sh", "-ec", block.text], env=environment, text=True, timeout=60), "done\n")
        self.assertEqual(self.source("ZMSCORE", "bestsellers", "book:7", "book:1199", "new"), [b"8", b"1199", b"2"])
        self.assertEqual((self.source("ZCARD", "bestsellers"), self.source("DBSIZE")), (1201, 1))

    def test_every_flush_is_an_event(self):
        script = "ran a script in database %d that can call FLUSHDB or FLUSHALL."
        self.source("FUNCTION", "LOAD", "#!lua name=f\nredis.register_function('wipe', function() return redis.call('FLUSHDB') end)")
        cases = [
            (None, 2, ["MULTI"], ["FLUSHDB"], ["DISCARD"], ["FLUSHALL", "typo"], ["EVAL", "return redis.call(ARGV[1])", 0, "DBSIZE"]),
            ("sent FLUSHALL.", 0, ["FLUSHALL"], ["FLUSHALL"]),
            ("sent FLUSHALL.", 0, ["MULTI"], ["FLUSHALL"], ["EXEC"]),
            ("sent FLUSHDB in database 4.", 0, ["MULTI"], ["SELECT", 4], ["FLUSHDB"], ["SELECT", 0], ["EXEC"]),
            (script % 0, 0, ["EVAL", "return redis.call(ARGV[1])", 0, "flushall"]),
        ]
        for db in (0, 2):
            cases += [
                (f"sent FLUSHDB in database {db}.", db, ["FLUSHDB", "ASYNC"]),
                (f"sent FLUSHDB in database {db}.", db, ["MULTI"], ["FLUSHDB"], ["EXEC"]),
                (script % db, db, ["EVAL", "return redis.call('flushdb')", 0]),
                (script % db, db, ["MULTI"], ["EVAL", "return redis.call('flushdb')", 0], ["EXEC"]),
                (script % db, db, ["FCALL", "wipe", 0]),
            ]
        expected = []
        for number, (message, db, *commands) in enumerate(cases):
            self.source("ACL", "SETUSER", f"app{number}", "on", ">secret", "~*", "&*", "+@all")
            with self.source.proxy.client() as client:
                client.ok("AUTH", f"app{number}", "secret")
                address = re.search(rb" addr=(\S+)", client.ok("CLIENT", "INFO"))[1].decode()
                client.pipeline([["SELECT", db], *commands])
            expected += [f"User 'app{number}' at {address} {message}"] if message else []

        def messages():
            lines = self.cli("events", "--type", "flush", "--json", meta=self.source.meta.addresses()).stdout.splitlines()
            return [json.loads(line)["message"] for line in lines if "'app" in line]

        wait_until(lambda: expected[-1] in messages())
        self.assertCountEqual(messages(), expected)

    def test_routine_flushes_do_not_fill_the_history(self):
        for host in range(40):
            self.source.keyway("FLUSHED", f"FLUSHDB 1 10.0.0.{host}:5000 cache")
        for mistake in ("FLUSHDB 0 10.0.1.1:5000 cache", "FLUSHALL 1 10.0.1.1:5000 cache", "FLUSHDB 1 10.0.1.1:5000 ann"):
            self.source.keyway("FLUSHED", mistake)
        events = self.cli("events", "--type", "flush", "--json", meta=self.source.meta.addresses()).stdout
        self.assertEqual((events.count(" at 10.0.0."), events.count(" at 10.0.1.")), (24, 3))


class FieldTtls(UndoTest):
    """A copy of such a hash can disappear because it is lost, or because its last field has expired."""

    def deploy(self, server):
        self.source = Deployment(self.addCleanup, 1, program=harness.newer_server(server))

    def write_hash(self, name, fields, ttl_ms, permanent=()):
        self.source("HSET", name, *(arg for field in (*range(fields), *permanent) for arg in (field, "value")))
        self.source("HPEXPIRE", name, ttl_ms, "FIELDS", fields, *range(fields))

    def check_expired_hashes_are_skipped(self, server):
        self.deploy(server)
        ttl_ms = int(3000 * harness.TIME_SCALE)
        sizes = (3, 1000, 6000)  # a listpack, a hash table, and one that is restored in parts
        for fields in sizes:
            self.write_hash("partly:%d" % fields, fields, ttl_ms, permanent=["kept"])
            self.write_hash("live:%d" % fields, fields, 3600000)
            self.write_hash("expired:%d" % fields, fields, ttl_ms)
        self.assertSuccess(self.backup())
        wait_until(lambda: self.source("HGET", "expired:%d" % sizes[-1], 0) is None, 30, "the fields to expire")
        self.source("FLUSHALL")
        for options in (["--dry-run"], []):
            self.assertEqual(self.outcomes("--match", "*", *options), {"created": 6, "expired": 3})
        for fields in sizes:
            self.assertEqual(self.source("HKEYS", "partly:%d" % fields), [b"kept"])
            self.assertEqual(self.source("HLEN", "live:%d" % fields), fields)

    def test_expired_hashes_are_skipped_on_redis(self):
        self.check_expired_hashes_are_skipped("redis-8.8")

    def test_expired_hashes_are_skipped_on_valkey(self):
        self.check_expired_hashes_are_skipped("valkey-9.1")

    def test_copy_that_is_lost_twice_is_rebuilt(self):
        self.deploy("redis-8.8")
        names, fields = ["a", "b", "c"], 10000
        for name in names:
            self.write_hash(name, fields, 3600000)
        self.assertSuccess(self.backup())
        self.source("FLUSHALL")
        process = self.start(("restore", str(self.directory), "--match", "*"), self.source)
        with self.source.primaries[0].client() as node:
            # While the last pending copy is built, delete the finished ones. The first hash thus loses two copies.
            for pending in (3, 2):
                wait_until(lambda: len(node.ok("KEYS", "keyway:*restore:*")) == pending, 60, "the last copy")
                process.send_signal(signal.SIGSTOP)
                copies = sorted(node.ok("KEYS", "keyway:*restore:*"), key=lambda copy: copy.rpartition(b":")[2])
                self.assertEqual([node.ok("UNLINK", copy) for copy in copies[:-1]], [1] * (pending - 1))
                process.send_signal(signal.SIGCONT)
        self.resume(process)
        self.assertEqual([self.source("HLEN", name) for name in names], [fields] * 3)


class TopologyChanges(UndoTest):
    def test_restore_outlasts_a_failover_and_a_migration(self):
        self.source = Deployment(self.addCleanup, 2, 1)
        meta = self.source.meta.addresses()
        self.fill_board(150000)
        self.assertSuccess(self.backup())
        owner = self.source.cluster.owner(slot_of("board"))
        other = next(node for node in self.source.primaries if node is not owner)
        for change in (("reshard", "--from", owner.addr, "--only", slot_of("board"), "--to", other.addr, "--yes"), ("failover", other.addr)):
            self.source("UNLINK", "board")
            process, _, _ = self.stop_halfway()
            self.assertSuccess(self.cli(*change, meta=meta))
            self.resume(process)
            self.assertEqual((self.source("ZCARD", "board"), self.source("DBSIZE")), (150000, 1))

    @pytest.mark.core
    @pytest.mark.long
    def test_copy_is_rebuilt_after_a_failover_and_a_failback(self):
        self.source = Deployment(self.addCleanup, 1, 1)
        self.fill_board(150000)
        self.assertSuccess(self.backup())
        self.source("UNLINK", "board")
        process, _, copy = self.stop_halfway()
        first, second = self.source.cluster.nodes
        for primary, successor in ((first, second), (second, first)):
            self.source.meta.wait_in_sync(successor)
            self.assertSuccess(self.cli("failover", primary.addr, meta=self.source.meta.addresses()))
            successor("ZPOPMIN", copy)  # An unplanned failover can lose writes.
        self.resume(process)
        self.assertEqual(self.source("ZCARD", "board"), 150000)


@pytest.mark.slow
@pytest.mark.release_only
class MillionMembers(UndoTest):
    def test_replacing_a_board_over_tls_stalls_no_client(self):
        authority = Authority()
        self.source = self.target = Deployment(self.addCleanup, 1, machine=TlsOnly(authority.issue("server")))
        flags = authority.issue("admin").flags()
        self.fill_board(1000000)
        self.assertSuccess(self.backup(*flags))
        stalls_ms = {"--dry-run": [], "--replace": []}
        for option in [*stalls_ms] * 3:
            started = time.monotonic()
            with repeating(self.source, "ZCARD", "board") as samples:
                self.assertSuccess(self.restore("--match", "board", option, *flags))
            self.assertEqual({size for size, _ in samples}, {1000000})
            stalls_ms[option].append(1000 * max(latency for _, latency in samples))
            print(f"{option} took {time.monotonic() - started:.1f} s. The slowest read took {stalls_ms[option][-1]:.0f} ms.")
        self.assertLess(statistics.median(stalls_ms["--replace"]), 100)
