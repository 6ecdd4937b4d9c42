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
from meta_harness import pairs

FUTURE_MS = 4_000_000_000_000
LEARN, FORGET = ("LEARN", "bullmq", "bull:mail", "PAUSE", 60000), ("DEL", "bull:mail")
SET, DEL = ("SET", "mail", "bull:{mail}:*", "FORCE"), ("DEL", "mail")
AGAIN = "Copying all keys again"


def contents(server):
    with server.client(timeout=60) as c:
        keys = c.ok("KEYS", "*")
        return dict(zip(keys, zip(*(c.pipeline([(read, key) for key in keys]) for read in ("DUMP", "PEXPIRETIME")))))


class TransferTest(AttachedTest):
    shards = {"primaries": 3, "replicas": 0, "node_timeout": 60000}
    meta_directives = {"move-together-for": 0, **meta_harness.LONG_TIMEOUTS}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for node in cls.cluster.nodes:
            node("CONFIG", "SET", "repl-backlog-size", "64mb")
        cls.proxy = harness.Proxy(cls.cluster, {"meta-nodes": cls.meta.addresses(), "meta-secret": meta_harness.SECRET, "request-timeout": 60000})
        cls.addClassCleanup(cls.proxy.stop)
        wait_until(lambda: cls.proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")

    def setUp(self):
        self.c = self.enterContext(self.proxy.client(timeout=60))
        self.other = harness.Server().start()
        self.addCleanup(self.other.kill)
        self.directory = temp_dir("transfer")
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
            process = subprocess.Popen(argv, stdout=file, stderr=file, cwd=self.directory)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        process.output = lambda: harness.processes.read_logs([path])
        return process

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
        export = self.start("export", "--share", 100)
        with self.writing():
            for change in self.changes * 3 + self.changes[:1]:
                self.wait_copied(export)
                self.change(*change)
            self.wait_copied(export)
        export.send_signal(signal.SIGINT)
        export.wait(60)
        self.check_output(export.output() + self.finish(self.start("export", "--no-follow")))
        self.assert_equal()
        self.finish(self.start("export verify"))

    def test_during_first_copy(self):
        self.fill(self.proxy, 10000)
        export = self.start("export", "--no-follow", "--share", 2)
        for keys, change in zip((0, 2000, 4000), self.changes * 2):
            wait_until(lambda keys=keys: self.other("DBSIZE") > keys, 60, "the copy")
            export.send_signal(signal.SIGSTOP)
            self.c.pipeline([("DEL", "bull:mail:%d" % i) for i in range(keys, keys + 100)])
            self.change(*change)
            self.c.pipeline([("DEL", "bull:mail:%d" % i) for i in range(keys + 100, keys + 200)])
            export.send_signal(signal.SIGCONT)
        self.check_output(self.finish(export))
        self.assert_equal()

    def test_while_stopped(self):
        """The keys are changed under each of their names. An even number of changes leaves the same families."""
        self.fill(self.proxy, 1000)
        changes, numbers = itertools.cycle(self.changes), itertools.count()
        self.finish(self.start("export", "--no-follow"))
        for count in (1, 2, 1, 2, 3):
            for change in [None, *itertools.islice(changes, count)]:
                if change:
                    self.change(*change)
                self.c.pipeline([(command, "bull:mail:%d" % next(numbers)) for command in ("INCR", "DEL", "PERSIST") * 10])
                self.c.ok("INCR", "bull:mail:id")
            self.check_output(self.finish(self.start("export", "--no-follow")))
            self.assert_equal()

    def test_after_a_crash(self):
        self.fill(self.proxy, 2000)
        with self.writing():
            for change in self.changes * 2:
                export = self.start("export")
                self.wait_copied(export)
                self.change(*change)
                export.kill()
                export.wait()
        self.finish(self.start("export", "--no-follow"))
        self.assert_equal()

    def test_cutover(self):
        """The changes follow each other until the cluster is read-only."""
        self.fill(self.proxy, 500)
        self.finish(self.start("export", "--no-follow"))
        with self.writing():
            export = self.start("export", "--switch")
            for change in self.changes * 10:
                if export.poll() is not None or isinstance(self.c("KEYWAY", "FAMILY", *change), ReplyError):
                    break
            self.check_output(self.finish(export))
        self.assert_equal()

    def test_large_key_moves_during_its_copy(self):
        for first in range(0, 4000, 500):
            self.c.ok("RPUSH", "bull:mail:failed", *(b"%010000d" % i for i in range(first, first + 500)))
        export = self.start("export", "--no-follow", "--share", 5)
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
        self.finish(self.start("export", "--no-follow"))
        self.c.ok("DEL", "bull:{mail}:2")
        self.change(*SET)
        self.assertIn(AGAIN, self.finish(self.start("export", "--no-follow")))
        self.assertEqual(self.other("KEYS", "*"), [b"bull:mail:1"])
        self.assertNotIn(AGAIN, self.finish(self.start("export", "--no-follow")))
