"""`keyway-cli backup` and `restore` between two real clusters with different numbers of shards."""

import json
import os
import random
import shutil
import signal
import subprocess
import threading
import time
from pathlib import Path

import pytest

import docs
import harness
from backup_harness import MB, BackupTest, Deployment, write_every_encoding
from cli_harness import DEGRADED, FAILED, USAGE
from harness import ReplyError, bin_path, lock_hash, slot_of, temp_dir, wait_until
from meta_harness import SECRET, pairs
from tls_harness import Authority, TlsOnly

LIBRARY = "#!lua name=greetings\nredis.register_function('greet', function(keys, args) return 'hello ' .. args[1] end)"
TRANSFER = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])"


@pytest.mark.ci
class BackupAndRestore(BackupTest):
    @classmethod
    def setUpClass(cls):
        # The target is older, so its own fencing tokens are lower than those of the source.
        cls.target = Deployment(cls.addClassCleanup, 2, 1)
        cls.source = Deployment(cls.addClassCleanup, 3)

    def setUp(self):
        super().setUp()
        self.source.clear()
        self.target.clear()

    def write_keys(self, count=200):
        self.source("MSET", *(arg for n in range(count) for arg in ("{%d}key" % (n % 20) + str(n), n)))

    @pytest.mark.core
    def test_restores_every_type_into_fewer_shards(self):
        for node, policy in zip(self.source.primaries, ("volatile-lru", "volatile-lfu")):
            self.configure([node], "maxmemory-policy", policy)  # These add a record before each key.
        write_every_encoding(self.source)
        self.source("SET", "numbered", "three", "EX", 3600, db=3)
        self.source("FUNCTION", "LOAD", LIBRARY)
        expected = self.source.contents()
        self.assertEqual(json.loads(self.backup("--json").stdout.splitlines()[-1])["keys"], len(expected))
        self.assertSuccess(self.verify(), "is intact: %d keys from 3 shards" % len(expected))
        self.assertEqual({path.stat().st_mode & 0o077 for path in (self.directory, *self.directory.iterdir())}, {0})

        self.assertSuccess(self.restore(), "Restored the metadata and %d keys into 2 shards" % len(expected))
        self.assertSameContents(self.target.contents(), expected)
        self.assertEqual(self.target("GET", "numbered", db=3), b"three")
        self.assertEqual([node("FCALL", "greet", 0, "you") for node in self.target.primaries], [b"hello you"] * 2)
        for command in ("setrange", "rpush", "sadd", "hset", "zadd"):
            self.assertTrue(any(node.calls(command) for node in self.target.primaries), command)

    def test_restores_users_families_settings_and_scripts(self):
        self.source("KEYWAY", "FAMILY", "SET", "cart", "cart:{*}:*")
        self.source("MSET", "cart:7:a", 1, "cart:7:b", 2)
        self.source("ACL", "SETUSER", "shop", "on", ">secret", "~cart:*", "+@read")
        self.source("KEYWAY", "CONFIG", "SET", "slowlog-max-len", 777)
        self.source("CONFIG", "SET", "hash-max-listpack-entries", 99, "maxmemory", "10gb")
        sha = self.source("SCRIPT", "LOAD", "return 'cached'")
        wait_until(lambda: self.source.keyway("GET", "scripts", sha), what="the script to be shared")
        self.assertSuccess(self.backup())
        self.assertSuccess(self.restore())

        self.assertEqual(self.target("MGET", "cart:7:a", "cart:7:b"), [b"1", b"2"])
        wait_until(lambda: self.target("AUTH", "shop", "secret"), what="the user")
        wait_until(lambda: self.target("CONFIG", "GET", "slowlog-max-len")[1] == b"777", what="the setting")
        self.assertEqual(self.target("EVALSHA", sha, 0), b"cached")
        for node in self.target.cluster.nodes:
            settings = pairs(node("CONFIG", "GET", "hash-max-listpack-entries", "maxmemory"))
            self.assertEqual((str(settings["hash-max-listpack-entries"]), str(settings["maxmemory"])), ("99", "0"))

    def test_restores_learned_families_over_others(self):
        """The target has none at first. Then it has another one, and one that stores the same names elsewhere."""
        values = {"bull:%s:%d" % (queue, n): b"%d" % n for queue in ("mail", "video") for n in range(50)}
        self.source("MSET", *(arg for pair in values.items() for arg in pair))
        self.source("KEYWAY", "FAMILY", "LEARN", "bullmq", "bull:mail", "PAUSE", 60000)
        self.assertSuccess(self.backup(), "100 keys")
        for options in ((), ("--replace",)):
            self.assertSuccess(self.restore(*options), "100 keys into 2 shards")
            self.assertEqual(self.target("MGET", *values), list(values.values()))
            self.assertEqual((self.target.families(), self.target("DBSIZE")), (["bull:mail"], 100))
            self.target.clear()
            for prefix in ("bull:*", "bull:video"):
                self.target("KEYWAY", "FAMILY", "LEARN", "bullmq", prefix, "PAUSE", 60000)
            self.target("MSET", "bull:mail:1", "other", "bull:video:99", "other")

    def test_keeps_the_state_that_describes_the_cluster(self):
        def history():
            return [json.loads(line) for line in self.cli("events", "--json", "--count", 5000, meta=self.target.meta.addresses()).stdout.splitlines()]

        def shard_ids():
            return {pairs(shard)["address"]: pairs(shard)["shard"] for shard in self.target.keyway("SHARDS")}

        self.target.cluster.owner(slot_of("a"))("SET", "keyway:fence:{a}job", "hidden from clients")
        self.target.keyway("FAILOVER", "PAUSE")
        self.addCleanup(self.target.keyway, "FAILOVER", "RESUME")
        events, ids = history(), shard_ids()
        self.assertSuccess(self.backup())
        self.assertSuccess(self.restore())

        self.assertEqual(shard_ids(), ids)
        self.assertIsNotNone(self.target.keyway("GET", "cluster", "failover-pause"))
        self.assertEqual(history()[: len(events)], events)
        self.assertEqual([event["type"] for event in history()[len(events) :]].count("meta-restored"), 1)

    def test_proxy_that_misses_the_restore_gets_its_families(self):
        self.source("KEYWAY", "FAMILY", "SET", "cart", "cart:{*}:*", "member-max", 9)
        self.source("SET", "cart:7:a", 1)
        self.assertSuccess(self.backup())
        with self.target.proxy.client() as sleeper:
            sleeper.ok("PING")
            self.target.signal_proxy(signal.SIGSTOP)
            try:
                self.assertSuccess(self.restore(), "may still serve the data")
                sleeper.cmd("INCR", "cart:7:a")
            finally:
                self.target.signal_proxy(signal.SIGCONT)
            self.assertEqual(sleeper.read(), 2)
        self.assertEqual(self.target.contents().keys(), {b"cart:{7}:a"})
        self.assertEqual(pairs(self.target("KEYWAY", "FAMILY", "LIST")[0])["options"], "member-max 9")

    @pytest.mark.asan
    def test_tokens_never_repeat_and_locks_stay_exclusive(self):
        self.assertSuccess(self.backup())
        last = self.source.token()
        held = self.target("LOCK", "ACQUIRE", "held", "OWNER", "ann", "PX", 600000)
        for _ in range(2):
            self.assertSuccess(self.restore("--replace"))
            token = self.target("LOCK", "ACQUIRE", "account", "OWNER", "ann", "PX", 600000)
            self.assertGreater(token, last)
            self.target("FENCED", "account", token, "SET", "balance", 1)
            self.assertRaisesRegex(ReplyError, "STALETOKEN", self.target, "FENCED", "account", last, "SET", "balance", 2)
            self.target("LOCK", "RELEASE", "account", "OWNER", "ann")
            last = token
        self.assertFalse(self.target("LOCK", "ACQUIRE", "held", "OWNER", "bob", "PX", 1000))
        self.target("FENCED", "held", held, "SET", "still", "mine")

    def test_cross_slot_transactions_are_complete_or_absent(self):
        accounts = [self.source.cluster.key(n % 3, "account", n) for n in range(12)]
        stop = threading.Event()

        def transfer(first):
            with self.source.proxy.client() as client:
                while not stop.is_set():
                    client.ok("EVAL", TRANSFER, 2, accounts[first], accounts[first + 1])

        writers = [harness.Worker(transfer, first) for first in range(0, 12, 2)]
        try:
            wait_until(lambda: self.source("EXISTS", *accounts) == 12, what="every writer")
            for _ in range(4):
                shutil.rmtree(self.directory, ignore_errors=True)
                self.assertSuccess(self.backup())
                self.assertSuccess(self.restore("--replace"))
                balances = [int(value) for value in self.target("MGET", *accounts)]
                self.assertEqual(balances[::2], [-value for value in balances[1::2]])
        finally:
            stop.set()
            for writer in writers:
                writer.finish()

    def test_waits_for_a_transaction_that_has_locks(self):
        node, key = self.source.primaries[0], self.source.cluster.key(0)
        change_lock = ("EVAL", "redis.call('KW.ENTER') return redis.call(unpack(ARGV))", 0)
        self.source.signal_proxy(signal.SIGSTOP)  # It would release the lock.
        self.addCleanup(self.source.signal_proxy, signal.SIGCONT)
        node(*change_lock, "HSET", lock_hash(key), key, "test")
        try:
            self.assertExit(self.backup("--timeout", 0), FAILED, "a cross-slot transaction has not finished")
        finally:
            node(*change_lock, "DEL", lock_hash(key))

    def test_waits_for_a_migration(self):
        cluster = self.source.cluster
        slot, (owner, other, _) = cluster.shard_slot(0), self.source.primaries
        self.assertSuccess(self.backup())
        owner("CLUSTER", "SETSLOT", slot, "MIGRATING", other("CLUSTER", "MYID"))
        try:
            self.assertExit(self.restore("--timeout", 0, into=self.source), FAILED, "slot migration")
            shutil.rmtree(self.directory)
            self.assertExit(self.backup("--timeout", 0), FAILED, "slot migration")
            process = self.start("backup", self.source)
            self.assertTrue(any("Waiting, because a slot migration" in line for line in process.stdout))
            self.assertExit(self.backup(), FAILED, "another backup is being written")
        finally:
            owner("CLUSTER", "SETSLOT", slot, "STABLE")
        self.assertEqual(process.wait(), 0)

    @pytest.mark.asan
    def test_damaged_backup_changes_nothing(self):
        self.write_keys()
        self.assertSuccess(self.backup())
        self.target("SET", "precious", 1)
        epoch = self.target.meta.leader().status()["recovery_epoch"]
        for name in ("shard-3.rdb", "metadata", "manifest.json"):
            path = self.directory / name
            original = path.read_bytes()
            at = original.index(b"0-") if name == "manifest.json" else len(original) // 2
            for damaged in (original[:at] + bytes([original[at] ^ 1]) + original[at + 1 :], original[:at], None):
                path.unlink() if damaged is None else path.write_bytes(damaged)
                self.assertExit(self.verify(), FAILED, name)
                self.assertExit(self.restore("--replace"), FAILED, name)
            path.write_bytes(original)
        self.assertExit(self.restore(), FAILED, "The cluster is not empty: it has 1 key", "--replace")
        self.assertSuccess(self.restore("--replace", "--dry-run"), "No changes were made")
        self.assertEqual((self.target("KEYS", "*"), self.target.meta.leader().status()["recovery_epoch"]), ([b"precious"], epoch))

    def test_rejects_a_cluster_that_cannot_hold_the_backup(self):
        self.source("SET", "value", random.randbytes(3 * MB))
        self.assertSuccess(self.backup())
        self.target("FUNCTION", "LOAD", LIBRARY)
        self.assertExit(self.restore(), FAILED, "1 function library")
        self.target.keyway("PUT", "config", "databases", 8)
        self.assertExit(self.restore("--replace"), FAILED, "'databases' is '16' in the backup but '8' in the cluster")
        self.target.keyway("DELETE", "config", "databases")
        self.configure(self.target.primaries, "maxmemory", MB)
        self.assertExit(self.restore("--replace"), FAILED, "'maxmemory' allows only 2.0 MB", "--force")
        self.configure(self.target.primaries[1:], "proto-max-bulk-len", 2 * MB)
        self.assertExit(self.restore("--replace", "--force"), FAILED, "'proto-max-bulk-len' is 2097152")
        self.assertEqual(len(self.target.primaries[0]("FUNCTION", "LIST", "LIBRARYNAME", "greetings")), 1)

    def test_bundled_library_does_not_count_as_data(self):
        for deployment in (self.source, self.target):
            self.assertSuccess(self.cli("library", "load", "--proxy", "127.0.0.1:%d" % deployment.proxy.port, meta=False))
        self.assertSuccess(self.backup())
        self.assertSuccess(self.restore())
        self.assertEqual(len(self.target("FUNCTION", "LIST", "LIBRARYNAME", "keyway")), 1)

    def test_failed_restore_is_reported_and_can_be_repeated(self):
        self.write_keys()
        self.assertSuccess(self.backup())
        node = self.target.primaries[1]
        node("ACL", "SETUSER", node.user, "-restore")
        try:
            self.assertExit(self.restore(), FAILED, "Cannot restore '{", "NOPERM", "run the same command again")
        finally:
            node("ACL", "SETUSER", node.user, "+@all")
        self.assertIn("A restore has not finished", self.cli("status", meta=self.target.meta.addresses()).stdout)
        self.assertExit(self.cli("doctor", meta=self.target.meta.addresses()), DEGRADED, "A restore has not finished")
        self.assertExit(self.cli("backup", temp_dir("partial"), meta=self.target.meta.addresses()), FAILED, "a restore has not finished")
        self.target.cluster.owner(slot_of("leftover"))("SET", "leftover", 1)

        self.assertSuccess(self.restore())
        self.assertSameContents(self.target.contents(), self.source.contents())
        self.assertNotIn("A restore has not finished", self.cli("status", meta=self.target.meta.addresses()).stdout)
        self.assertNotIn("A restore has not finished", self.cli("doctor", meta=self.target.meta.addresses()).stdout)
        self.assertExit(self.restore(), FAILED, "not empty", "has already been restored")

    def test_killed_backup_can_be_repeated(self):
        self.write_keys()
        node = self.source.primaries[0]
        self.configure([node], "rdb-key-save-delay", 60 * 10**6)
        process = self.start("backup", self.source)
        wait_until((self.directory / "shard-3.rdb").exists, 60, "the download to start")
        self.source("SET", "online", 1)
        process.kill()
        process.wait()
        node("CONFIG", "SET", "rdb-key-save-delay", 0)
        node("FLUSHALL")  # This also stops the slow child process.
        self.assertExit(self.verify(), FAILED, "not a complete backup")
        self.assertSuccess(self.backup())
        self.assertSuccess(self.verify())
        self.assertExit(self.backup(), FAILED, "already contains a complete backup")

    def test_creates_missing_parent_directories(self):
        self.directory = self.directory / "keyway" / "monday"
        self.assertSuccess(self.backup())
        self.assertSuccess(self.verify())

    def test_rejects_bad_arguments(self):
        self.assertExit(self.cli("backup", meta=False), USAGE, "DIRECTORY")
        self.assertExit(self.cli("backup", "verify", meta=False), USAGE, "DIRECTORY")
        for word in ("show", "verfy", "help"):
            result = self.cli("backup", word, meta=self.source.meta.addresses(), cwd=self.directory.parent)
            self.assertExit(result, USAGE, "Unknown action", "./" + word)
        self.assertEqual(os.listdir(self.directory.parent), [])
        self.assertExit(self.restore(), FAILED, "No such file or directory")
        self.directory.mkdir()
        (self.directory / "metadata").write_text("someone else's")
        self.assertExit(self.backup(), FAILED, "it is not empty")
        self.assertEqual((self.directory / "metadata").read_text(), "someone else's")

    def test_documented_commands(self):
        self.write_keys()
        expected = self.source.contents()
        environment = {**os.environ, "KEYWAY_META_SECRET": SECRET, "META": ",".join(self.source.meta.addresses())}
        for heading in ("Back up", "Restore"):
            script = "\n".join(block.text for block in docs.blocks("operate/backup.md", "sh", heading))
            script = script.replace("keyway-cli", bin_path("keyway-cli"))
            done = subprocess.run(["sh", "-ec", script], cwd=self.directory.parent, env=environment, capture_output=True, text=True)
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
            self.assertSameContents(self.source.contents(), expected)
            self.source("SET", "later", 1)
            self.source("DEL", "{0}key0")


class OverTls(BackupTest):
    def test_backup_and_restore(self):
        authority = Authority()
        self.source = self.target = Deployment(self.addCleanup, 2, machine=TlsOnly(authority.issue("server")))
        self.source("MSET", "a", random.randbytes(12 * MB), "b", random.randbytes(MB), "c", "small")
        expected, flags = self.source.contents(), authority.issue("admin").flags()
        self.assertSuccess(self.backup(*flags))
        self.source("FLUSHALL")
        self.assertSuccess(self.restore(*flags))
        self.assertSameContents(self.target.contents(), expected)


@pytest.mark.slow
class OtherServers(BackupTest):
    def test_moves_between_redis_and_valkey(self):
        self.source = Deployment(self.addCleanup, 1, program=harness.newer_server("redis-8.8"))
        self.target = Deployment(self.addCleanup, 2, program=harness.newer_server("valkey-9.1"))
        write_every_encoding(self.source)
        self.assertSuccess(self.backup())
        self.assertExit(self.restore(), FAILED, "cannot load the", "No changes were made")
        self.source("DEL", "stream", "array", "ring", "vectors", "fields:3", "fields:600", "large:fields")
        shutil.rmtree(self.directory)
        self.assertSuccess(self.backup())
        self.assertSuccess(self.restore())
        self.assertEqual(self.target.contents().keys(), self.source.contents().keys())


@pytest.mark.slow
@pytest.mark.release_only
@pytest.mark.timeout(1800)
class RealSize(BackupTest):
    """Run with -s to see the durations and the peak memory."""

    def measure(self, command, deployment):
        began, peak_kb, process = time.monotonic(), 0, self.start(command, deployment)
        while process.poll() is None:
            status = Path("/proc/%d/status" % process.pid).read_text()
            peak_kb = next((int(line.split()[1]) for line in status.splitlines() if line.startswith("VmHWM")), peak_kb)
            time.sleep(0.05)
        output = process.stdout.read()
        print("%s%s: %.1f s, peak memory %.1f MB" % (output, command, time.monotonic() - began, peak_kb / 1024))
        self.assertEqual(process.returncode, 0, output)
        self.assertLess(peak_kb, 32 * 1024)
        return output

    def digest(self, deployment):
        """A node's digest is a constant XORed with those of its keys, so any odd number of shards gives the same result."""
        total = 0
        for node in deployment.primaries:
            with node.client(timeout=600) as client:
                total ^= int(bytes(client.ok("DEBUG", "DIGEST")), 16)
        return total

    def test_millions_of_keys_and_huge_values(self):
        config = {"enable-debug-command": "yes", "busy-reply-threshold": 600000}
        self.source, self.target = Deployment(self.addCleanup, 1, config=config), Deployment(self.addCleanup, 3, 1, config=config)
        with self.source.primaries[0].client(timeout=600) as client:
            client.ok("DEBUG", "POPULATE", 2000000, "key", 100)
            for n in range(300):
                client.ok("APPEND", "random", random.randbytes(MB))
            client.ok("SETRANGE", "zeros", 200 * MB, "end")
            for first in range(0, 2000000, 20000):
                client.ok("HSET", "hash", *range(first, first + 20000))
                client.ok("RPUSH", "list", *range(first, first + 20000))
            client.ok("EVAL", "for n = 1, 1000000 do redis.call('XADD', KEYS[1], '*', 'job', n) end", 1, "stream")
        self.measure("backup", self.source)

        process = self.start("restore", self.target)
        wait_until(lambda: self.target.primaries[0]("DBSIZE") > 1000, 600, "the restore to start")
        process.send_signal(signal.SIGKILL)
        self.assertIn("Restoring: ", self.measure("restore", self.target))
        self.assertEqual(self.digest(self.target), self.digest(self.source))
        self.assertEqual([harness.parse_info(node("INFO", "stats"))["sync_full"] for node in self.target.primaries], ["1"] * 3)
