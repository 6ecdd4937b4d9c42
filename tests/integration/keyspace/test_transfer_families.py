"""Exports, imports, backups and reports while key families are learned, set and deleted."""

import contextlib
import itertools
import os
import random
import signal
import subprocess
import threading

import harness
import meta_harness
from cli_harness import AttachedTest
from harness import ReplyError, temp_dir, wait_until
from import_harness import AGAIN, READY, stalled
from meta_harness import pairs

FUTURE_MS = 4_000_000_000_000
LEARN, FORGET = ("LEARN", "bullmq", "bull:mail", "PAUSE", 60000), ("DEL", "bull:mail")
LEARN_ALL, FORGET_ALL = ("LEARN", "bullmq", "bull:*", "PAUSE", 60000), ("DEL", "bull:*")
SET, DEL = ("SET", "mail", "bull:{mail}:*", "FORCE"), ("DEL", "mail")


def contents(server):
    with server.client(timeout=60) as c:
        keys = c.ok("KEYS", "*")
        return dict(zip(keys, zip(*(c.pipeline([(read, key) for key in keys]) for read in ("DUMP", "PEXPIRETIME")))))


class TransferTest(AttachedTest):
    shards = {"primaries": 3, "replicas": 0, "node_timeout": 60000}
    meta_directives = meta_harness.LONG_TIMEOUTS

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for node in cls.cluster.nodes:
            node("CONFIG", "SET", "repl-backlog-size", "64mb")
        cls.meta.leader().keyway("PUT", "config", "family-learning", "auto")
        cls.proxy = harness.Proxy(cls.cluster, {"meta-nodes": cls.meta.addresses(), "meta-secret": meta_harness.SECRET, "request-timeout": 60000})
        cls.addClassCleanup(cls.proxy.stop)
        wait_until(lambda: cls.proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")

    def setUp(self):
        self.c = self.enterContext(self.proxy.client(timeout=60))
        self.other = harness.Server().start()
        self.addCleanup(self.other.kill)
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "min-replicas-to-write", 0)
        self.healthy()
        self.c.ok("FLUSHALL")
        for name in self.families():
            self.change("DEL", name)
        for line in (self.meta.leader().keyway("GET", "families", "of-all-proxies") or b"").splitlines():
            self.change("RELEASE", line.split()[0])

    def families(self):
        return sorted(pairs(family)["name"] for family in self.c.ok("KEYWAY", "FAMILY", "LIST"))

    def change(self, *args):
        self.c.ok("KEYWAY", "FAMILY", *args)

    def fill(self, server, count, prefix="bull:mail"):
        with server.client(timeout=60) as c:
            c.pipeline([("SET", "%s:%d" % (prefix, i), i, "PXAT", FUTURE_MS + i) for i in range(count)])

    def start(self, *args):
        """Starts keyway-cli with the other server. Its output so far is process.output()."""
        argv = [harness.bin_path("keyway-cli"), *args[0].split(), self.other.addr, "--proxy", "127.0.0.1:%d" % self.proxy.port, *map(str, args[1:])]
        path = os.path.join(temp_dir("output"), "output")
        with open(path, "w") as file:
            process = subprocess.Popen(argv, stdout=file, stderr=file)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        process.output = lambda: harness.processes.read_logs([path])
        return process

    def follow(self):
        """Starts an export without verification, whose repairs would hide a wrong copy."""
        export = self.start("export", "--skip-verify", "--share", 100)
        wait_until(lambda: READY in export.output() or export.poll() is not None, 60, "the copy")
        return export

    def wait_equal(self, export):
        with contextlib.suppress(AssertionError):
            wait_until(lambda: export.poll() is not None or contents(self.proxy) == contents(self.other), 60)
        self.assertIsNone(export.poll(), export.output())
        self.assert_equal()

    def finish(self, process, status=0):
        self.assertEqual(process.wait(90 * harness.TIME_SCALE), status, process.output())
        return process.output()

    def assert_equal(self):
        ours, theirs = contents(self.proxy), contents(self.other)
        self.assertEqual([(key, ours.get(key), theirs.get(key)) for key in {*ours, *theirs} if ours.get(key) != theirs.get(key)][:5], [])


class Export:
    """The subclass has the two changes that add and remove a family for bull:mail."""

    def check_output(self, output):
        pass

    @contextlib.contextmanager
    def writing(self):
        """Creates, changes and deletes keys of the family and others, until the cluster becomes read-only."""
        stopping, r = threading.Event(), random.Random(harness.SEED)

        def write():
            with self.proxy.client(timeout=60) as c:
                while not stopping.wait(0.005):
                    names = ["%s:%d" % (r.choice(("bull:mail", "bull:mail", "other")), r.randrange(300)) for _ in range(4)]
                    commands = [("INCR", names[0]), ("INCR", names[1]), ("DEL", names[2]), ("PEXPIREAT", names[3], FUTURE_MS), ("INCR", "bull:mail:id")]
                    self.assertEqual([reply for reply in c.pipeline(commands) if isinstance(reply, ReplyError) and "NOREPLICAS" not in reply.text], [])

        writer = harness.Worker(write)
        try:
            yield
        finally:
            stopping.set()
            writer.finish()

    def wait_copied(self, export):
        value = b"%d" % self.c.ok("INCR", "bull:mail:wait")
        wait_until(lambda: export.poll() is not None or self.other("GET", "bull:mail:wait") == value, 60, "the export")
        self.assertIsNone(export.poll(), export.output())

    def test_while_following(self):
        self.fill(self.proxy, 2000)
        export = self.follow()
        with self.writing():
            for change in self.changes * 3 + self.changes[:1]:
                self.wait_copied(export)
                self.change(*change)
            self.wait_copied(export)
        self.wait_equal(export)
        self.check_output(export.output())
        self.finish(self.start("export verify"))

    def test_during_first_copy(self):
        self.fill(self.proxy, 10000)
        export = self.start("export", "--no-follow", "--skip-verify", "--share", 2)
        for keys, change in zip((0, 2000, 4000), self.changes * 2):
            wait_until(lambda keys=keys: self.other("DBSIZE") > keys, 60, "the copy")
            export.send_signal(signal.SIGSTOP)
            self.c.pipeline([("DEL", "bull:mail:%d" % i) for i in range(keys, keys + 100)])
            self.change(*change)
            self.c.pipeline([("DEL", "bull:mail:%d" % i) for i in range(keys + 100, keys + 200)])
            export.send_signal(signal.SIGCONT)
        self.check_output(self.finish(export))
        self.assert_equal()

    def test_while_stalled(self):
        """The keys are changed under each of their names. An even number of changes leaves the same families."""
        self.fill(self.proxy, 1000)
        changes, numbers = itertools.cycle(self.changes), itertools.count()
        export = self.follow()
        for count in (1, 2, 1, 2, 3):
            with stalled(export):
                for change in [None, *itertools.islice(changes, count)]:
                    if change:
                        self.change(*change)
                    self.c.pipeline([(command, "bull:mail:%d" % next(numbers)) for command in ("INCR", "DEL", "PERSIST") * 10])
                    self.c.ok("INCR", "bull:mail:id")
            self.wait_equal(export)
        self.check_output(export.output())

    def test_cutover(self):
        """The changes follow each other until the cluster is read-only."""
        self.fill(self.proxy, 500)
        follower = self.follow()
        with self.writing():
            export = self.start("export", "--switch")
            for change in self.changes * 10:
                if export.poll() is not None or isinstance(self.c("KEYWAY", "FAMILY", *change), ReplyError):
                    break
            self.finish(export)
            self.check_output(self.finish(follower))
        self.assert_equal()

    def test_large_key_moves_during_its_copy(self):
        for first in range(0, 4000, 500):
            self.c.ok("RPUSH", "bull:mail:failed", *(b"%010000d" % i for i in range(first, first + 500)))
        export = self.start("export", "--no-follow", "--skip-verify", "--share", 5)
        wait_until(lambda: self.other("EXISTS", "bull:mail:failed"), 60, "the first part")
        export.send_signal(signal.SIGSTOP)
        self.assertLess(self.other("LLEN", "bull:mail:failed"), 4000)
        self.change(*self.changes[0])
        export.send_signal(signal.SIGCONT)
        self.finish(export)
        self.assertTrue(self.other("LRANGE", "bull:mail:failed", 0, -1) == [b"%010000d" % i for i in range(4000)])


class ExportWithSetFamily(Export, TransferTest):
    changes = [SET, DEL]

    def test_name_changes_its_meaning(self):
        self.c.pipeline([("SET", "bull:{mail}:1", "tagged"), ("SET", "bull:{mail}:2", "deleted")])
        export = self.follow()
        with stalled(export):
            self.c.ok("DEL", "bull:{mail}:2")
            self.change(*SET)
        self.wait_equal(export)
        self.assertEqual((self.other("KEYS", "*"), export.output().count(AGAIN)), ([b"bull:mail:1"], 1))


class ExportWithLearnedFamily(Export, TransferTest):
    changes = [LEARN, FORGET]

    def check_output(self, output):
        self.assertNotIn(AGAIN, output)

    def test_only_the_moved_keys_are_copied_again(self):
        """The second change gives the keys another hash tag."""
        self.change("SET", "own", "own:{*}:*")
        self.fill(self.proxy, 100)
        self.fill(self.proxy, 1000, "other")
        export = self.follow()
        for change in (LEARN_ALL, LEARN, FORGET, FORGET_ALL):
            before = self.other.calls("restore")
            with stalled(export):
                self.change(*change)
                self.c.ok("INCR", "bull:mail:0")
            self.wait_equal(export)
            self.assertLessEqual(self.other.calls("restore") - before, 300)

    def test_automatic_learning(self):
        self.fill(self.proxy, 2000, "bull:auto")
        export = self.start("export")
        self.wait_copied(export)
        self.c.ok("RPUSH", "bull:auto:wait", 1, 2, 3)
        wait_until(lambda: self.c.ok("RPOPLPUSH", "bull:auto:wait", "bull:auto:active") and self.c.ok("RPOPLPUSH", "bull:auto:active", "bull:auto:wait") and self.families(), 60, "learning")
        self.c.ok("DEL", "bull:auto:7")
        self.wait_copied(export)
        self.finish(self.start("export", "--switch"))
        self.check_output(self.finish(export))
        self.assert_equal()


class FailedCutover(TransferTest):
    def test_ends_its_own_pause(self):
        node = self.cluster.nodes[0]
        export = self.start("export")
        Export.wait_copied(self, export)
        node("ACL", "SETUSER", "keyway", "-config|set")
        self.addCleanup(node, "ACL", "SETUSER", "keyway", "+config|set")
        before = node.calls("client|unpause")
        self.assertIn("Cannot set 'min-replicas-to-write'", self.finish(self.start("export", "--switch"), 1))
        self.assertEqual(node.calls("client|unpause"), before + 1)


class Import(TransferTest):
    QUEUES = [
        ("HSET", "bull:mail:meta", "opts.maxLenEvents", 10000), ("HSET", "shop:orders:meta", "version", "bullmq:5.1.0"), ("SET", "bull:old:id", 7),
        ("SADD", "rq:queues", "rq:queue:default"), ("SADD", "q:job:types", "email"), ("SET", "q:ids", 1), ("ZADD", "saq:default:incomplete", 0, "a"),
        ("ZADD", "arq:queue", 0, "a"), ("ZADD", "dramatiq:__heartbeats__", 0, "a"), ("SADD", "groupmq:mail:groups", "a"), ("ZADD", "uniquejobs:digests", 0, "a"),
        ("XADD", "docket:stream", "1-1", "key", "a"), ("RPUSH", "app_queues:mail", "a"), ("RPUSH", "app_queues:mail:notify", 1),
    ]  # fmt: skip
    LOOKALIKES = [
        ("HSET", "app:config:meta", "version", 3), ("SET", "user:1:meta", "x"), ("HSET", "{bull}:tagged:meta", "opts.maxLenEvents", 1),
        ("SET", "app:last:id", 1), ("SADD", "hr:job:types", "clerk"), ("SADD", "my:rq:queues", "a"), ("ZADD", "saq:{a}:stats", 0, "a"),
        ("SADD", "user:1:groups", "a"), ("RPUSH", "inbox:1", "a"), ("RPUSH", "inbox:1:notify", 1), ("ZADD", "print:queue", 0, "a"),
    ]  # fmt: skip

    def write(self, commands):
        with self.other.client() as c:
            c.pipeline(commands)

    def test_queues_are_learned_before_the_copy(self):
        self.write(self.QUEUES + self.LOOKALIKES)
        self.fill(self.other, 30000)
        expected = "app_queues:mail arq bull:mail bull:old docket dramatiq groupmq:mail q rq saq shop:orders uniquejobs".split()
        listed = self.finish(self.start("import", "--dry-run")).split("Job queues")[1].split("\n\n")[0].splitlines()[1:]
        self.assertEqual((sorted(line.split()[0] for line in listed), self.families()), (expected, []))
        self.assertIn("Key families for job queues: 12 of 12 created.\n", self.finish(self.start("import", "--no-follow")))
        self.assertEqual(self.families(), expected)
        self.assertGreater(max(node("DBSIZE") for node in self.cluster.nodes), 30000)
        self.assert_equal()

    def test_a_queue_avoids_the_shards_that_will_be_full(self):
        nodes = self.cluster.nodes
        home = nodes.index(self.cluster.owner(harness.slot_of("bull:mail")))
        full, free = (home, (home + 1) % 3), nodes[(home + 2) % 3]
        self.write([self.QUEUES[0]] + [("SET", self.cluster.key(index, "large", 1), bytes(30 << 20)) for index in full])
        self.fill(self.other, 1000)
        listed = self.finish(self.start("import", "--dry-run")).split("Memory on each shard:\n")[1].splitlines()[:3]
        self.assertEqual([line.split()[0] for line in listed], [node.addr + ":" for node in nodes])
        self.finish(self.start("import", "--no-follow"))
        self.assertGreater(free("DBSIZE"), 1000)

    def test_many_queues_share_a_family(self):
        self.write([("HSET", "bull:q%d:meta" % i, "opts.maxLenEvents", 1) for i in range(300)] + self.QUEUES[1:2])
        self.finish(self.start("import", "--no-follow"))
        self.assertEqual(self.families(), ["bull:*", "shop:orders"])
        self.assert_equal()

    def test_only_database_0_has_families(self):
        self.write([self.QUEUES[0], ("SELECT", 2), self.QUEUES[1]])
        self.finish(self.start("import", "--no-follow", "--db", 0, "--into", 1))
        self.assertEqual(self.families(), [])
        self.finish(self.start("import", "--no-follow", "--db", 2, "--into", 0))
        self.assertEqual(self.families(), ["shop:orders"])


    def test_queue_that_fits_on_no_shard(self):
        limit = 40 << 20
        for node in self.cluster.nodes:
            self.addCleanup(node, "CONFIG", "SET", "maxmemory", 0, "repl-backlog-size", "64mb")
            node("CONFIG", "SET", "maxmemory", limit, "repl-backlog-size", "1mb")
        self.write(self.QUEUES[:2] + [("HSET", "bull:mail:%d" % i, "data", "x" * 10000) for i in range(5000)])
        self.assertRegex(self.finish(self.start("import", "--dry-run")), r"bull:mail \(bullmq\): about [45]\d.\d MB, too large")
        self.assertIn("1 of 2 created. Queue 'bull:mail' would take too much", self.finish(self.start("import", "--no-follow", "--share", 100)))
        self.assertEqual((self.c("DBSIZE"), self.families()), (5002, ["shop:orders"]))

    def test_proxy_without_the_metadata_service(self):
        self.write(self.QUEUES[:1])
        self.proxy = harness.Proxy(self.cluster, harness.unreachable_service())
        self.addCleanup(self.proxy.stop)
        self.assertRegex(self.finish(self.start("import", "--no-follow")), "0 of 1 created. First error: .*metadata service")
        self.assert_equal()

    def test_another_keyway_with_families_is_rejected(self):
        """An import does not translate stored names."""
        self.c.ok("RPUSH", "bull:mail:wait", "job")
        self.c.ok("SET", "plain", 1)
        self.change(*SET)
        destination = harness.Cluster(1)
        self.addCleanup(destination.stop)
        proxy = harness.Proxy(destination.addresses())
        self.addCleanup(proxy.stop)
        done = self.cli("import", self.cluster.nodes[0].url, "--cluster", "--proxy", "127.0.0.1:%d" % proxy.port, "--no-follow", meta=False)
        self.assertExit(done, 1, "has used key families", "keyway-cli backup")
        self.assertEqual(list(contents(proxy)), [])

    def test_refusal_is_not_an_error(self):
        self.write(self.QUEUES[:1])
        self.addCleanup(self.c.ok, "KEYWAY", "CONFIG", "SET", "family-learning", "auto")
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "off")
        self.assertRegex(self.finish(self.start("import", "--no-follow")), "0 of 1 created. First error: .*'bull:mail'.*family-learning")
        self.assertEqual(self.families(), [])
        self.assert_equal()


class Reports(TransferTest):
    def test_reports_have_the_names_of_clients(self):
        self.c.ok("RPUSH", "bull:mail:wait", *range(1000))
        self.change(*LEARN)

        def report(*args):
            result = self.cli(*args)
            self.assertSuccess(result)
            self.assertNotIn("keyway:q", result.stdout)
            return result.stdout

        wait_until(lambda: self.c.pipeline([("LLEN", "bull:mail:wait")] * 2000) and "bull:mail:wait" in self.cli("hotkeys").stdout, 30, "samples")
        for command, options in itertools.product(("hotkeys", "slots"), ((), ("--json",))):
            self.assertIn("bull:mail:wait", report(command, *options))
        self.assertIn("bull:mail", report("families", "check"))

    def test_redis_cli_finds_large_keys(self):
        """The keys are on all shards, and one has another name there."""
        self.fill(self.proxy, 100, "small")
        self.c.ok("SET", "large", "x" * 5000)
        self.c.ok("RPUSH", "bull:mail:wait", *range(1000))
        self.change(*LEARN)
        for mode in ("--bigkeys", "--memkeys"):
            report = subprocess.check_output(["redis-cli", "-p", str(self.proxy.port), mode], text=True, timeout=60)
            self.assertIn("Sampled 102 keys", report)
            self.assertRegex(report, r"Biggest +string found .{1,2}large.{1,2} has \d{4} bytes")
            self.assertRegex(report, r"Biggest +list found .{1,2}bull:mail:wait.{1,2} has \d{4}")
