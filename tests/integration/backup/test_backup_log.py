"""Point-in-time recovery: `keyway-cli backup follow`, `list`, `search` and `verify`, and `restore --until`."""

import contextlib
import datetime
import json
import os
import random
import resource
import shutil
import signal
import struct
import subprocess
import threading
import time
from pathlib import Path
from unittest import mock

import pytest

import docs
import harness
import module_parts
from backup_harness import BackupTest, Deployment, write_every_encoding
from cli_harness import FAILED, USAGE
from harness import ReplyError, bin_path, slot_of, temp_dir, wait_until
from meta_harness import SECRET, pairs
from migration_harness import migrate_atomically
from web import Scrape

PEEK = "redis.call('KW.ENTER') return redis.call(unpack(ARGV))"
BALANCE = 1000


def seconds_of(text):
    return datetime.datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()


def text_of(seconds):
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).isoformat(timespec="milliseconds")


class LogTest(BackupTest):
    TEST_TIMEOUT = 400

    def setUp(self):
        super().setUp()
        self.scratch = temp_dir("scratch")

    def tearDown(self):
        self.assertEqual(os.listdir(self.scratch), [], "A command has left the users' data in its temporary directory.")

    def read(self, *args, **options):
        return self.cli("backup", *args, meta=False, env={"TMPDIR": self.scratch}, **options)

    def query(self, *args):
        result = self.read(*args, "--json", stderr=subprocess.PIPE)
        self.assertEqual(result.returncode, 0, result.stderr)
        return json.loads(result.stdout)

    def follow(self, *options):
        self.follower = self.start(("backup", "follow", str(self.directory), *map(str, options)), self.source)
        return self.moment()

    def output_of_follower(self):
        self.follower.wait(120)
        return self.follower.stdout.read()

    def stop_follower(self):
        self.follower.terminate()
        output = self.output_of_follower()
        self.assertEqual(self.follower.returncode, 0, output)
        return output

    def moment(self):
        """Returns the time of a restore point that is later than this call."""
        now = time.time()

        def latest():
            if self.follower.poll() is not None:
                pytest.fail(self.output_of_follower())
            ranges = self.query("list", self.directory)["ranges"] if self.directory.exists() else []
            return ranges and seconds_of(ranges[-1]["to"]) > now and ranges[-1]["to"]

        return wait_until(latest, 60, "a restore point")

    def go_back(self, until, *options, into=None, log=None):
        words = ("restore", log or self.directory, "--until", until, "--server", harness.redis_server(), *options)
        return self.cli(*words, meta=(into or self.source).meta.addresses(), env={"TMPDIR": self.scratch}, timeout=300)

    def key(self, shard, name):
        """Returns a name without a hash tag, so that every key has a slot of its own."""
        names = (f"{name}:{number}" for number in range(1000))
        return next(name for name in names if self.source.cluster.owner(slot_of(name)) is self.source.primaries[shard])

    @contextlib.contextmanager
    def clients(self, *steps):
        """Repeats each step on a connection of its own."""
        stop = threading.Event()

        def repeat(step):
            with self.source.proxy.client(timeout=300) as client:
                while not stop.is_set():
                    step(client)

        workers = [harness.Worker(repeat, step) for step in steps]
        try:
            yield
        finally:
            stop.set()
            for worker in workers:
                worker.finish()


class Undo(LogTest):
    @classmethod
    def setUpClass(cls):
        cls.source = Deployment(cls.addClassCleanup, 2)

    def setUp(self):
        super().setUp()
        self.source.clear()
        self.source.keyway("DELETE", "families", "backup-log")

    @pytest.mark.core
    def test_deleted_keys_come_back_with_their_ttls(self):
        self.source("KEYWAY", "FAMILY", "SET", "carts", "cart:{*}:*")
        self.follow()
        self.source("SET", "cart:7:total", 12, "EX", 3600)
        self.source("SET", "cart:8:total", 13, db=3)
        # A replay that went by the clock would lose this key before its renewal.
        with self.source.proxy.client() as client:
            client.pipeline([("MULTI",), ("SET", "cart:9:n", 1, "PX", 200), ("APPEND", "cart:9:n", 2), ("EXPIRE", "cart:9:n", 3600), ("EXEC",)])
        expected = self.source.contents()
        self.moment()
        self.source("DEL", "cart:7:total", "cart:9:n")
        self.source("UNLINK", "cart:8:total", db=3)
        self.source("SET", "later", 1)
        self.stop_follower()

        found = [entry for entry in self.query("search", self.directory, "--match", "cart:*") if entry["command"] in ("DEL", "UNLINK")]
        self.assertEqual({(entry["key"], entry["database"]) for entry in found}, {("cart:7:total", 0), ("cart:9:n", 0), ("cart:8:total", 3)})
        self.assertSuccess(self.go_back(min(entry["before"] for entry in found), "--match", "cart:*"), "Restored 3 keys")
        self.assertEqual(self.source("GETDEL", "later"), b"1")
        self.assertSameContents(self.source.contents(), expected)
        self.assertEqual({path.stat().st_mode & 0o077 for path in (self.directory, *self.directory.iterdir())}, {0})

    @pytest.mark.core
    @pytest.mark.long
    def test_documented_undo(self):
        self.follow()
        self.source("MSET", "cart:1", "a", "cart:2", "b")
        self.moment()
        self.source("DEL", "cart:1", "cart:2")
        self.stop_follower()
        variables = {"LOG": str(self.directory), "KEYWAY_META": self.source.meta.addresses()[0], "KEYWAY_META_SECRET": SECRET}
        search, *restores = docs.blocks("operate/undo.md", "sh", "Restore keys from the log")

        def run(block):
            script = block.text.replace("keyway-cli", bin_path("keyway-cli")).replace(" --until ", f" --server {harness.redis_server()} --until ")
            return subprocess.check_output(["sh", "-ec", script], env=os.environ | variables, text=True)

        variables["BEFORE"] = min(line.split()[0] for line in run(search).splitlines() if " DEL " in line)
        for block in restores:
            run(block)
        self.assertEqual(self.source("MGET", "cart:1", "cart:2"), [b"a", b"b"])

    @pytest.mark.core
    @pytest.mark.long
    def test_search_filters_and_shows_flushes(self):
        self.follow()
        self.source("SET", "early", 1)
        middle = self.moment()
        self.moment()
        self.source("RPUSH", "late\x1b[31m", 1)
        self.source("FLUSHALL")
        self.stop_follower()

        def found(*options):
            return {(entry["command"], entry["key"]) for entry in self.query("search", self.directory, *options)}

        self.assertEqual(found("--until", middle), {("SET", "early")})
        self.assertEqual(found("--since", text_of(seconds_of(middle) + 0.002)), {("RPUSH", "late\x1b[31m"), ("FLUSHALL", None)})
        self.assertEqual(found("--command", "rpush"), {("RPUSH", "late\x1b[31m")})
        self.assertEqual(found("--match", "ear*"), {("SET", "early"), ("FLUSHALL", None)})
        self.assertNotIn("\x1b", self.read("search", self.directory).stdout)
        self.assertExit(self.read("search", self.directory, "--since", "2027-01-31T14:05:09"), USAGE, "time zone")

    @pytest.mark.core
    @pytest.mark.long
    def test_search_shows_the_written_key_and_no_internal_library(self):
        self.source("RPUSH", "{a}list", 2, 1)
        self.source("GEOADD", "{a}places", 13, 38, "store")
        self.follow()
        self.source("SORT", "{a}list", "STORE", "{a}sorted")
        self.source("GEORADIUS", "{a}places", 13, 38, 5, "km", "STORE", "{a}near")
        self.source("GEORADIUSBYMEMBER", "{a}places", "store", 5, "km", "STOREDIST", "{a}distances")
        expected = {"{a}sorted", "{a}near", "{a}distances"}
        with self.source.primaries[0].client() as client:  # only newer servers have MSETEX
            names = ["{%s}%d" % (self.key(0, "tag"), n) for n in range(2)]
            if client("MSETEX", 2, names[0], "x", names[1], "y", "EX", 3600) in (1, b"OK"):
                expected.update(names)
        self.source("KEYWAY", "FAMILY", "SET", "orders", "order:{*}:*")
        self.source("ACL", "SETUSER", "searcher", "off")
        self.stop_follower()
        self.assertEqual({entry["key"] for entry in self.query("search", self.directory)}, expected)
        self.assertSuccess(self.read("search", self.directory, "--command", "FLUSHDB"), "Try without --command")

        self.follow()
        self.source("FUNCTION", "LOAD", "#!lua name=mine\nredis.register_function('mine', function() return 1 end)")
        self.source("FUNCTION", "DELETE", "mine")
        self.stop_follower()
        self.assertEqual(len(self.query("search", self.directory, "--command", "FUNCTION")), 2 * len(self.source.primaries))

    @pytest.mark.core
    @pytest.mark.long
    def test_damage_and_missing_times_are_refused(self):
        first = self.follow()
        self.stop_follower()
        for _ in range(2):
            self.follow()
            self.source("SET", "kept", random.Random(1).randbytes(20000))
            self.stop_follower()
        self.assertSuccess(self.read("verify", self.directory), "is intact")
        self.source("SET", "kept", "untouched")
        for until in (seconds_of(first) - 60, time.time() + 60):
            self.assertExit(self.go_back(text_of(until), "--replace"), FAILED, "has no restore point at", "No changes were made")
        self.assertExit(self.go_back("latest"), FAILED, "is not empty")
        self.assertExit(self.restore("--replace", into=self.source), FAILED, "Pass --until")

        def flip(path):
            data = bytearray(path.read_bytes())
            data[len(data) // 2] ^= 1
            path.write_bytes(data)

        segments, base = sorted(self.directory.glob("*.seg")), min(self.directory.glob("base-*"))
        damages = (flip, Path.unlink, lambda path: os.truncate(path, path.stat().st_size - 1))
        for damage in damages:
            for path in (segments[-2], base):
                with self.subTest(damage=damage, path=path.name):
                    copy = shutil.copytree(self.directory, Path(temp_dir("copy")) / "log")
                    damage(copy / path.name)
                    self.assertExit(self.read("verify", copy), FAILED, path.name)
                    self.assertExit(self.go_back("latest", "--replace", log=copy), FAILED, path.name)
                    self.assertEqual(self.source("GET", "kept"), b"untouched")

        # Damage does not reach back in time.
        flip(segments[-1])
        self.assertSuccess(self.go_back(first, "--replace"))
        self.assertEqual(self.source("DBSIZE"), 0)

    @pytest.mark.core
    @pytest.mark.long
    def test_follower_is_no_replica_and_has_no_rival(self):
        self.follow()
        with self.source.primaries[0].client() as client:
            client.ok("SET", self.key(0, "unconfirmed"), 1)
            self.assertEqual(client.ok("WAIT", 1, 1200), 0)
        meta = self.source.meta.addresses()
        self.assertExit(self.cli("backup", "follow", self.directory, meta=meta), FAILED, "is writing to")
        self.assertExit(self.cli("backup", "follow", temp_dir("rival"), meta=meta), FAILED, "a cluster can have only one")

        self.configure(self.source.primaries[:1], "min-replicas-to-write", 1)
        self.assertIn("durable N", self.output_of_follower())
        self.assertEqual(self.follower.returncode, FAILED)

        other = Deployment(self.addCleanup, 1)
        self.assertExit(self.cli("backup", "follow", self.directory, meta=other.meta.addresses()), FAILED, "belongs to another cluster")

    @pytest.mark.core
    @pytest.mark.long
    def test_full_disk_loses_no_write(self):
        self.follow()
        limits = resource.prlimit(self.follower.pid, resource.RLIMIT_FSIZE)
        resource.prlimit(self.follower.pid, resource.RLIMIT_FSIZE, (10, limits[1]))
        self.source("SET", "meanwhile", 1)
        wait_until(lambda: b"cannot be written" in self.source.keyway("GET", "families", "backup-log"), 60, "the report")
        resource.prlimit(self.follower.pid, resource.RLIMIT_FSIZE, limits)
        point = self.moment()
        self.assertNotIn("gap", self.stop_follower())
        self.assertSuccess(self.read("verify", self.directory), "is intact")
        self.assertSuccess(self.go_back(point, "--match", "meanwhile", "--prefix", "old:"), "Restored 1 key")


@pytest.mark.core
@pytest.mark.long
class WholeCluster(LogTest):
    def test_every_type_and_the_metadata_reach_another_number_of_shards(self):
        self.source, target = Deployment(self.addCleanup, 2), Deployment(self.addCleanup, 3)
        self.source("SET", "in the base", 1)
        self.follow()
        write_every_encoding(self.source)
        self.source("XGROUP", "SETID", "stream", "group", "5-0", "ENTRIESREAD", 5)  # older servers do not replicate that count
        renewed = self.key(0, "renewed")
        with self.source.primaries[0].client() as client:  # only newer servers have TTLs for fields
            client.ok("HSET", renewed, "expiring", 5, "kept", 5)
            fields = ("FIELDS", 1, "expiring")
            client.pipeline([("HPEXPIRE", renewed, 500, *fields), ("HINCRBY", renewed, "expiring", 1), ("HEXPIRE", renewed, 3600, *fields)])
        self.source("FUNCTION", "LOAD", "#!lua name=greetings\nredis.register_function('greet', function() return 'hello' end)")
        self.source("ACL", "SETUSER", "shop", "on", ">secret", "~*", "+@read")
        self.source("KEYWAY", "CONFIG", "SET", "slowlog-max-len", 777)
        self.source("KEYWAY", "FAMILY", "SET", "carts", "cart:{*}:*")
        self.source("SET", "cart:7:total", 12)
        expected, point = self.source.contents(), self.moment()
        self.source("FLUSHALL")
        self.stop_follower()

        result = self.go_back(text_of(seconds_of(point) + 0.002), "--json", into=target)
        self.assertEqual(json.loads(result.stdout.splitlines()[-1])["restored_to"], point, result.stdout)
        self.assertSameContents(target.contents(), expected)
        self.assertEqual((target("FCALL", "greet", 0), target("GET", "cart:7:total")), (b"hello", b"12"))
        wait_until(lambda: target("AUTH", "shop", "secret"), what="the user")
        wait_until(lambda: target("CONFIG", "GET", "slowlog-max-len")[1] == b"777", what="the setting")
        self.assertIsNone(target.keyway("GET", "families", "backup-time"), "No backup was ever taken.")

    def test_failover_crash_and_migration_keep_the_order(self):
        self.source, target = Deployment(self.addCleanup, 2, 1), Deployment(self.addCleanup, 1)
        meta, cluster = self.source.meta.addresses(), self.source.cluster
        self.source("MSET", *(word for n in range(2000) for word in (f"static:{n}", n)))
        counters, written = [self.key(shard, "count") for shard in (0, 1)], []

        def count(client):
            if client("SET", counters[len(written) % 2], len(written)) == b"OK":
                written.append(time.time())

        self.follow()
        with self.clients(count):
            self.assertSuccess(self.cli("failover", cluster.nodes[0].addr, meta=meta))
            self.moment()
            self.follower.kill()
            self.follower.wait()
            with next(self.directory.glob("*.open"), self.directory / "torn").open("ab") as file:
                file.write(b"a torn record")
            self.follow()
            self.assertSuccess(self.cli("reshard", "--slots", 500, "--from", 1, "--to", 2, "--yes", meta=meta))
            cluster.nodes[1].kill()
            point = self.moment()
        self.assertNotIn("gap", self.stop_follower())
        self.assertEqual(len(list(self.directory.glob("base-*"))), 2)

        self.assertSuccess(self.go_back(point, into=target))
        low, high = sorted(map(int, target("MGET", *counters)))
        self.assertEqual((high - low, target("DBSIZE")), (1, 2002))
        self.assertGreaterEqual(high + 1, sum(when < seconds_of(point) - 0.002 for when in written))

    def test_key_inside_a_migration_is_neither_lost_nor_doubled(self):
        """The source has sent `sent` and deleted it, but the cut has reached the target first. `unsent` is on both."""
        self.source, target = Deployment(self.addCleanup, 2), Deployment(self.addCleanup, 1)
        source, receiver = self.source.primaries
        tag = harness.lock_hash(self.key(0, "any"))[len("keyway:") : len("keyway:{@@@@}")]
        tag = tag.decode() if isinstance(tag, bytes) else tag
        sent, unsent, backup = f"{tag}sent", f"{tag}unsent", f"keyway:{tag}backup"
        source("MSET", sent, "moved", unsent, "current")
        source("HSET", backup, backup, "locked", sent, b"4000000000000 " + source("DUMP", sent), unsent, "?")
        source("DEL", sent)
        harness.SlotMigration(self.source.cluster, slot_of(sent), receiver).begin()
        with receiver.client() as client:
            self.assertEqual(client.pipeline([("ASKING",), ("SET", unsent, "outdated")]), [b"OK", b"OK"])

        self.assertSuccess(self.go_back(self.follow(), into=target))
        self.assertEqual((target("MGET", sent, unsent), target("PEXPIRETIME", sent)), ([b"moved", b"current"], 4000000000000))


@pytest.mark.core
@pytest.mark.long
class InFlight(LogTest):
    """Each restore point is taken while the proxy is suspended, with a transfer that only one shard has applied."""

    @classmethod
    def setUpClass(cls):
        cls.source, cls.target = Deployment(cls.addClassCleanup, 2), Deployment(cls.addClassCleanup, 3)

    def setUp(self):
        super().setUp()
        self.source.clear()
        self.source.keyway("DELETE", "families", "backup-log")

    def open_accounts(self, name, fields=0):
        """A script gets a copy of a small key. One with many fields makes it hop."""
        accounts = [self.key(shard, name) for shard in (0, 1)]
        for account in accounts:
            self.source("HSET", account, "balance", BALANCE, *range(2 * fields))
            self.source("EXPIRE", account, 3600)
        return accounts

    def is_torn(self, accounts):
        balances = (node("EVAL", PEEK, 0, "HGET", account, "balance") for node, account in zip(self.source.primaries, accounts, strict=True))
        return sum(map(int, balances)) != 2 * BALANCE

    def tear(self, accounts, step, meanwhile=lambda: None):
        def attempt():
            with self.source.proxy.frozen():
                if not self.is_torn(accounts):
                    return None
                meanwhile()
                point = self.moment()
                return self.is_torn(accounts) and point

        with self.clients(step):
            return wait_until(attempt, 120, "a restore point inside a transfer")

    def assertWhole(self, deployment, *groups):
        for accounts in groups:
            self.assertEqual(sum(int(deployment("HGET", account, "balance")) for account in accounts), 2 * BALANCE, accounts)
            self.assertGreater(min(deployment("TTL", account) for account in accounts), 0, accounts)

    def test_transaction_and_batch(self):
        watched, batched = self.open_accounts("watched"), self.open_accounts("batched")
        receipts = [self.key(1, f"receipt{n}") for n in range(8)]

        def transfer(client):
            client.ok("WATCH", *watched)
            client.pipeline([("MULTI",), ("HINCRBY", watched[0], "balance", -7), ("HINCRBY", watched[1], "balance", 7), ("EXEC",)])

        def apply_half_a_batch():
            """The second part has keys in many slots, which the target spreads over its shards."""
            parts = [
                module_parts.Part(("HINCRBY", batched[0], "balance", -7)),
                module_parts.Part(("HINCRBY", batched[1], "balance", 7), *(("INCR", receipt) for receipt in receipts)),
            ]
            for part, node in zip(parts, self.source.primaries, strict=True):
                part.timestamp, part.origin = parts[0].timestamp, parts[0].origin
                fields = (1, part.timestamp, part.origin, 0, 0, 250, part.timestamp // 1000, 0, part.slot, 2)
                part.record = struct.pack("<10Q2I", *fields, parts[0].slot, parts[1].slot) + part.record[len(part.header) :]
                node(*part.prepare)
            self.source.primaries[0](*parts[0].step(module_parts.APPLY))
            self.assertTrue(self.is_torn(batched))

        self.follow()
        point = self.tear(watched, transfer, lambda: self.is_torn(batched) or self.source.primaries[1]("EXISTS", receipts[0]) or apply_half_a_batch())
        wait_until(lambda: self.source("GET", receipts[0]), what="the recovery of the batch")
        self.stop_follower()
        self.assertSuccess(self.go_back(point, "--replace", into=self.target), "Finishing the transactions")
        self.assertWhole(self.target, watched, batched)
        self.assertEqual(self.target("MGET", *receipts), [b"1"] * len(receipts))

        # The receipts were written after that point, but going back to it would write them again.
        (write,) = self.query("search", self.directory, "--match", receipts[0])
        self.assertLess(seconds_of(write["before"]), seconds_of(point))
        self.assertGreater(seconds_of(write["after"]), seconds_of(point))

    def test_script_between_hops(self):
        accounts = self.open_accounts("declared", fields=20000)
        script = "for i = 1, 4 do local n = redis.call('HINCRBY', KEYS[1], 'balance', -7) redis.call('HINCRBY', KEYS[2], 'balance', n - n + 7) end"
        self.follow()
        point = self.tear(accounts, lambda client: client("EVAL", script, 2, *accounts))
        self.stop_follower()
        self.assertSuccess(self.go_back(point, "--replace", into=self.target), "Finishing the transactions")
        self.assertWhole(self.target, accounts)

    def test_script_with_undeclared_keys_and_match(self):
        """Its next key has no lock yet, so the restore cannot know which slots it needs."""
        accounts, amount = self.open_accounts("open", fields=20000), self.key(0, "amount")
        self.source("SET", amount, 7)
        script = """for i = 1, 8 do
            redis.call('HINCRBY', KEYS[1], 'balance', -7)
            redis.call('HINCRBY', ARGV[1], 'balance', 0)
            redis.call('HINCRBY', ARGV[1], 'balance', redis.call('GET', ARGV[2]))
        end"""
        self.follow()
        point = self.tear(accounts, lambda client: client("EVAL", script, 1, accounts[0], accounts[1], amount))
        self.stop_follower()
        self.assertSuccess(self.go_back(point, "--match", "open:*", "--prefix", "old:"), "in 16384 slots")
        self.assertWhole(self.source, ["old:" + account for account in accounts])


@pytest.mark.core
@pytest.mark.long
class Operation(LogTest):
    def test_gap_dead_follower_and_stalled_upload_are_reported(self):
        port = harness.free_port()
        self.source = Deployment(self.addCleanup, 1, config={"repl-backlog-size": "16kb"}, meta_directives={"metrics-port": port})

        def assert_reported(text):
            for command in ("status", "doctor"):
                self.assertIn(text, " ".join(self.cli(command, meta=self.source.meta.addresses()).stdout.split()))

        def metric(name):
            return Scrape(port, "default:" + SECRET)(f"keyway_meta_backup_log_{name}_seconds")

        def age_record(*names):
            record = json.loads(self.source.keyway("GET", "families", "backup-log"))
            self.source.keyway("PUT", "families", "backup-log", json.dumps(record | {name: record[name] - 60000 for name in names}))

        self.follow("--upload", "false")
        self.stop_follower()
        for n in range(20):
            self.source("SET", f"missed:{n}", "x" * 100000)
        point = self.follow("--upload", "false")
        self.assertIn("repl-backlog-size", self.stop_follower())
        assert_reported("The backup log had a gap")
        self.assertLess(metric("gap_age"), 3600)
        self.assertSuccess(self.go_back(point, "--match", "missed:*", "--prefix", "old:"), "Restored 20 keys")

        age_record("started")
        assert_reported("The upload of the backup log is")
        self.assertGreaterEqual(metric("upload_age"), 60)
        age_record("point")
        assert_reported("is not running")
        self.assertGreaterEqual(metric("age"), 60)
        self.assertSuccess(self.cli("backup", "unfollow", meta=self.source.meta.addresses()))
        self.assertEqual(pairs(self.source.keyway("STATUS"))["backup_log_age_s"], -1)

    def test_follower_does_not_hold_up_a_shutdown(self):
        self.source = Deployment(self.addCleanup, 1, config={"shutdown-timeout": 3600})
        self.follow()
        self.source("SET", "unacknowledged", 1)
        self.source.primaries[0].kill(signal.SIGTERM)
        wait_until(lambda: not self.source.primaries[0].alive(), 60, "the shutdown")

    def test_retention_waits_for_the_upload_and_keeps_what_is_needed(self):
        self.source, target = Deployment(self.addCleanup, 2), Deployment(self.addCleanup, 1)
        remote = Path(temp_dir("remote"))
        brief = ("--keep", "1s", "--base-every", "1s")
        for n in range(4):  # each process seals a segment
            self.follow(*brief, "--upload", "false")
            self.source("SET", f"round:{n}", n)
            self.moment()
            self.stop_follower()
        first = min(self.directory.glob("*.seg"))
        self.assertTrue(first.name.endswith("-0000000001.seg"))

        self.follow(*brief, "--remote", f":local:{remote}/log")
        wait_until(lambda: not first.exists(), 120, "the first segment to be deleted")
        self.source("SET", "last", 1)
        self.stop_follower()
        self.assertFalse((remote / "log" / first.name).exists())
        self.assertSuccess(self.read("verify", self.directory), "is intact")
        self.assertSuccess(self.cli("backup", remote / "monday", meta=self.source.meta.addresses()))
        expected = self.source.contents()

        # The site is lost.
        shutil.rmtree(self.directory)
        self.assertSuccess(self.read("verify", f":local:{remote}/log"), "is intact")
        variables = {"REMOTE": f":local:{remote}/log", "META": target.meta.addresses()[0], "KEYWAY_META_SECRET": SECRET, "TMPDIR": self.scratch}
        for block in docs.blocks("operate/point-in-time.md", "sh", "3. Restore"):
            script = block.text.replace("keyway-cli", bin_path("keyway-cli")).replace(" --until ", f" --server {harness.redis_server()} --until ")
            subprocess.run(["sh", "-ec", script], env=os.environ | variables, check=True)
        self.assertSameContents(target.contents(), expected)

        (backup,) = self.query("list", f":local:{remote}")["backups"]
        self.assertSuccess(self.cli("restore", backup["directory"], "--replace", meta=target.meta.addresses()), "5 keys")
        self.assertExit(self.read("list", f":local:{remote}/missing"), FAILED, "Cannot download")


class OtherOperations(LogTest):
    def test_retention_is_not_starved_by_uploads_of_new_bases(self):
        self.source = Deployment(self.addCleanup, 2)
        remote, slow = Path(temp_dir("remote")), Path(temp_dir("bin")) / "rclone"
        slow.write_text(f'#!/bin/sh\nsleep 3\nexec {shutil.which("rclone")} "$@"\n')
        slow.chmod(0o755)
        self.follow()
        self.stop_follower()  # The next process saves the metadata again, so it does not need the first segment.
        first = min(self.directory.glob("*.seg"))
        with mock.patch.dict(os.environ, PATH=f"{slow.parent}:{os.environ['PATH']}"):
            self.follow("--keep", "1s", "--base-every", "1s", "--remote", f":local:{remote}")
        wait_until(lambda: not first.exists(), 90, "the first segment to be deleted")
        self.stop_follower()
        self.assertFalse((remote / first.name).exists())
        self.assertSuccess(self.read("verify", f":local:{remote}"), "is intact")

    def test_transfers_with_durable_replicas_families_and_users(self):
        """The temporary cluster gets the settings and the users, and its recovery waits for as many replicas."""
        self.source, target = Deployment(self.addCleanup, 2, 1), Deployment(self.addCleanup, 3, 1)
        self.source.meta.wait_in_sync()
        self.source("KEYWAY", "FAMILY", "SET", "accounts", "account:{*}:*")
        self.source("KEYWAY", "CONFIG", "SET", "durable", 1)
        self.source("ACL", "SETUSER", "shop", "on", ">secret", "~*", "+@all")
        accounts = [f"account:{n}:cents" for n in range(40)]
        self.source("MSET", *(word for account in accounts for word in (account, BALANCE)))
        script = "redis.call('DECRBY', KEYS[1], 7) redis.call('INCRBY', 'account:' .. ARGV[1] .. ':cents', 7)"

        def transfer(client):
            source, receiver = random.sample(accounts, 2)
            client.pipeline([("MULTI",), ("DECRBY", source, 7), ("INCRBY", receiver, 7), ("EXEC",)])

        def run_script(client):
            client("EVAL", script, 1, random.choice(accounts), random.randrange(len(accounts)))

        self.follow()
        with self.clients(*[transfer, run_script] * 4):
            points = [self.moment() for _ in range(4)]
        self.stop_follower()
        for point in points:
            self.assertSuccess(self.go_back(point, "--replace", into=target))
            self.assertEqual(sum(map(int, target("MGET", *accounts))), BALANCE * len(accounts))

    def test_removed_shard_appears_as_no_deletion(self):
        self.source = Deployment(self.addCleanup, 2)
        self.source("MSET", *(word for n in range(200) for word in (f"static:{n}", n)))
        self.follow()
        self.assertSuccess(self.cli("shard", "remove", 1, "--yes", meta=self.source.meta.addresses()))
        point = self.moment()
        self.stop_follower()
        self.assertEqual(self.query("search", self.directory), [])
        self.assertSuccess(self.go_back(point, "--match", "static:*", "--prefix", "old:"), "Restored 200 keys")

    def test_large_value_that_is_being_renamed(self):
        self.source, target = Deployment(self.addCleanup, 2), Deployment(self.addCleanup, 3)
        names = [self.key(shard, "board") for shard in (0, 1)]
        self.source("ZADD", names[0], *(word for n in range(60000) for word in (n, f"member {n:030}")))

        def rename(client):
            client("RENAME", *names)
            client("RENAME", *reversed(names))

        self.follow()
        with self.clients(rename):
            points = [self.moment() for _ in range(3)]
        self.stop_follower()
        for point in points:
            self.assertSuccess(self.go_back(point, "--replace", into=target))
            self.assertEqual(sorted(target("ZCARD", name) for name in names), [0, 60000])

    def test_parked_transaction_needs_force(self):
        """Each restore first waits for a minute, so the two run together."""
        self.source, target = Deployment(self.addCleanup, 2, config={"appendfsync": "always"}), Deployment(self.addCleanup, 1)
        keys, node = [self.key(shard, "parked") for shard in (0, 1)], self.source.primaries[1]
        script = """redis.call('INCR', KEYS[1])
        if redis.call('INCR', KEYS[2]) == 1 then
            redis.log(redis.LOG_WARNING, 'the endless step')
            for i = 1, 2e10 do end
        end"""
        self.source("SET", "other", 1)
        with self.source.proxy.client() as client:
            client.send(b"".join(harness.encode(*command) for command in (("MULTI",), ("EVAL", script, 2, *keys), ("EXEC",))))
            for runs in (1, 2):
                wait_until(lambda runs=runs: Path(node.log_path).read_text().count("the endless step") == runs, 60, "the step to run")
                node.kill()
                node.spawn()
            wait_until(lambda: '"parked"' in self.cli("transactions", "list", "--json", meta=self.source.meta.addresses()).stdout, 60, "parking")
        point = self.follow()
        self.stop_follower()

        def refuse():
            self.assertExit(self.go_back(point, "--match", "other", "--prefix", "old:"), FAILED, "was parked", "No changes were made")

        refusal = harness.Worker(refuse)
        self.assertSuccess(self.go_back(point, "--force", into=target), "Only a part of it is restored")
        refusal.finish()
        self.assertEqual(target("MGET", *keys, "other"), [b"1", None, b"1"])

    def test_atomic_migration_is_a_gap(self):
        if not harness.has_atomic_migration():
            self.skipTest("The server has no atomic slot migration.")
        self.source = Deployment(self.addCleanup, 2)
        moved = self.key(0, "moved")
        self.source("SET", moved, 1)
        self.follow()
        migrate_atomically(self.source.meta, *self.source.primaries, slot_of(moved))
        self.source("INCR", moved)
        point = self.moment()
        self.assertIn("atomically", self.stop_follower())
        self.assertSuccess(self.go_back(point, "--match", moved, "--prefix", "old:"))
        self.assertEqual(self.source("GET", "old:" + moved), b"2")


@pytest.mark.core
def test_node_rejects_a_cut_that_is_late_or_would_stall_it():
    with harness.SingleNode() as node, node.client() as client:
        now = client.ok("KW.CUT")[0]
        for args in ((1, now - 10, now), (1, now + 10**6, now + 10**6 + 10001), (1, now + 10**9, now + 10**9), (1, now + 10**6, now), (1,), (1, 2), ("x",)):
            assert isinstance(client("KW.CUT", *args), ReplyError), args
