"""One user of locks cannot exhaust the CPU or the storage of the metadata service."""

import os

import pytest

import harness
from cli_harness import CliTest
from harness import Client, Proxy, ReplyError, free_port, temp_dir, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster
from web import get

LONG = 600000  # ms; a lease that no test outlives
MIB = 1024 * 1024
LOCK_QUOTA, PREFIX_QUOTA = 200 * MIB, 96 * MIB
RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"
SPIN = "for i = 1, 100000 do end"
LOCKS_FULL = "for locks and sessions is used up"


def lock_names(n):
    return ["%0500d" % (16 * n + i) for i in range(16)]


def is_error(reply, text):
    return isinstance(reply, ReplyError) and text in str(reply)


class QuotaTest(CliTest):
    """A new service and proxy for each test, with the users ann and bob."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(1, node_timeout=15000)
        cls.addClassCleanup(cls.cluster.stop)

    def setUp(self):
        self.metrics_port = free_port()
        self.meta = MetaCluster(1, {**LONG_TIMEOUTS, "metrics-port": self.metrics_port})
        self.addCleanup(self.meta.close)
        self.leader = self.meta.leader()
        self.leader.keyway("ATTACH", self.cluster.nodes[0]("CLUSTER", "NODES"))
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "lock-prefix": "lock:", "request-timeout": LONG}
        self.proxy = Proxy(self.cluster.addresses(), {**settings, "workers": 1})
        self.addCleanup(self.proxy.stop)
        admin = self.client()
        wait_until(lambda: admin("SET", "lock:ready", "1") == b"OK", what="the prefix to be known")
        for user in ("ann", "bob"):
            admin.ok("ACL", "SETUSER", user, "on", ">pw", "~*", "+@all")

    def client(self, user=None):
        c = Client(self.proxy.port)
        self.addCleanup(c.close)
        if user:
            c.ok("AUTH", user, "pw")
        return c

    def fill(self, c, command, batch=16, max_batches=200):
        """Sends batches of command(n) until the last one of a batch fails, and returns that error."""
        for start in range(0, batch * max_batches, batch):
            reply = c.pipeline([command(n) for n in range(start, start + batch)])[-1]
            if isinstance(reply, ReplyError):
                return str(reply)
        raise AssertionError("no quota was enforced")

    def metric(self, name):
        lines = get(self.metrics_port, "/metrics", "default:" + SECRET).text.splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith(name + " "))


class Work(QuotaTest):
    @pytest.mark.core
    def test_library_functions_are_charged(self):
        script = "for i = 1, 20 do string.rep('', 1e6) end"
        self.assertTrue(is_error(self.client()("EVAL", script, 1, "lock:a"), "execution limit"))

    def test_every_script_of_a_flood_gets_its_reply(self):
        """Covers scripts that fail in the trial run, and scripts that write first and so reach the log."""
        bob = self.client("bob")
        for script in (SPIN, "redis.call('set', KEYS[1], 1) " + SPIN):
            flood = [self.client("ann") for _ in range(200)]
            for c in flood:
                c.cmd("EVAL", script, 1, "lock:flood")
                c.cmd("INCR", "lock:finished")
            self.assertEqual(bob("SET", "lock:b", "bob", "NX", "PX", LONG), b"OK")
            self.assertEqual(bob("EVAL", RELEASE, 1, "lock:b", "bob"), 1)
            for c in flood:
                self.assertTrue(is_error(c.read(), "execution limit"))
                self.assertIsInstance(c.read(), int)
                c.close()

    def test_another_user_overtakes_a_backlog(self):
        """
        The requests arrive in one read, so the order of the replies shows how the leader schedules them. Bob writes only
        if the flood does. Otherwise he alone would wait for the disk, and its speed would decide his place.
        """
        floods = [(SPIN, ("GET", "lock:ready"), b"1"), ("redis.call('set', KEYS[1], 1) " + SPIN, ("SET", "lock:b", "bob"), b"OK")]
        for script, command, result in floods:
            with self.leader.raw() as c:
                c.ok("HELLO", 3)
                c.ok("KEYWAY", "TAGGED", script)
                requests = [(tag, "KEYWAY", "RECIPE", 0, "EVAL", script, 1, "lock:flood") for tag in range(1, 201)]
                requests.append((201, "KEYWAY", "RECIPE", "USER", "bob", 0, *command))
                c.send(b"".join(harness.encode(*request) for request in requests))
                replies = {}
                while len(replies) < len(requests):
                    reply = c.read()
                    if isinstance(reply[0], int):
                        replies[reply[0]] = reply[1]
            self.assertLess(list(replies).index(201), 20)  # a user has at most 16 requests in progress
            self.assertEqual(replies.pop(201), result)
            self.assertTrue(all(is_error(reply, "execution limit") for reply in replies.values()))

    def test_shutdown_with_a_backlog(self):
        with self.leader.raw() as c:
            c.send(harness.encode("KEYWAY", "RECIPE", 0, "EVAL", SPIN, 0) * 1000)
            self.assertTrue(is_error(c.read(), "execution limit"))
            self.assertEqual(self.leader.terminate(), 0)


class Storage(QuotaTest):
    @pytest.mark.core
    def test_a_user_at_its_quota(self):
        self.leader("CONFIG", "SET", "lock-prefix-user-quota", "64kb")
        ann, bob = self.client("ann"), self.client("bob")
        error = self.fill(ann, lambda n: ("SET", "lock:ann:%d" % n, "x" * 1000, "PX", LONG))
        self.assertRegex(error, "OOM .*'lock-prefix-user-quota'")
        self.assertEqual(bob("SET", "lock:bob", "x" * 1000), b"OK")
        self.assertRegex(self.cli("status").stdout, r"user\s+'ann'\s+use\s+\d+%")
        self.assertAlmostEqual(self.metric("keyway_meta_lock_prefix_user_bytes"), 65536, delta=1200)

        self.assertEqual(ann("PEXPIRE", "lock:ann:0", LONG), 1)
        self.assertEqual(ann("EVAL", RELEASE, 1, "lock:ann:0", "x" * 1000), 1)
        self.assertEqual(ann("DEL", *("lock:ann:%d" % n for n in range(1, 40))), 39)
        self.assertEqual(ann("SET", "lock:ann:0", "x" * 1000), b"OK")
        self.assertNotIn("quota", self.cli("status").stdout)

    def fill_locks(self, c):
        """Takes locks until the quota is used up. Returns the error."""
        return self.fill(c, lambda n: ("LOCK", "ACQUIRE", *lock_names(n), "OWNER", "ann", "PX", LONG), max_batches=2000)

    def test_locks_and_sessions_at_their_quota(self):
        ann, c = self.client("ann"), self.enterContext(self.meta.raw(timeout=120))
        session = ann.ok("SESSION", "OPEN", "PX", LONG)
        mine = ["mine%0496d" % n for n in range(100)]
        for name in mine:
            ann.ok("LOCK", "ACQUIRE", name, "OWNER", "ann", "PX", LONG)
        self.assertIn(LOCKS_FULL, self.fill_locks(c))
        self.assertIn(LOCKS_FULL, self.fill(ann, lambda n: ("SESSION", "OPEN", "PX", LONG), batch=1, max_batches=20000))
        self.assertTrue(is_error(ann("LOCK", "ACQUIRE", "new", "OWNER", "ann", "PX", LONG), LOCKS_FULL))
        self.assertRegex(self.cli("status").stdout, r"Locks\s+and\s+sessions\s+use\s+\d+%")

        self.assertEqual(ann("SESSION", "KEEP", session), 1)
        self.assertEqual(ann("LOCK", "RENEW", mine[0], "OWNER", "ann", "PX", LONG), 1)
        for name in mine:
            self.assertEqual(ann("LOCK", "RELEASE", name, "OWNER", "ann"), 1)
        self.assertIsInstance(ann("LOCK", "ACQUIRE", "new", "OWNER", "ann", "PX", LONG), int)

    @pytest.mark.slow
    def test_backup_and_restore_at_the_quotas(self):
        c = self.enterContext(self.meta.raw(timeout=120))
        for user in ("ann", "bob", "cat", "dan"):
            error = self.fill(c, lambda n: ("KEYWAY", "RECIPE", "USER", user, 0, "SET", "lock:%s:%d" % (user, n), "x" * 60000))
        self.assertIn("total quota", error)
        self.assertIn(LOCKS_FULL, self.fill_locks(c))
        for _ in range(40):
            c.pipeline([("KEYWAY", "RECIPE", 0, "EVAL", "redis.call('incr', 'lock:ready') return ARGV[1]", 0, "x" * 120000)] * 16)
        self.assertIn("script cache is full", self.fill(c, lambda n: ("KEYWAY", "PUT", "scripts", "%040x" % n, "x" * MIB)))

        path = os.path.join(temp_dir("backup"), "meta.backup")
        self.assertSuccess(self.cli("meta", "backup", path))
        self.assertGreater(os.path.getsize(path), 0.8 * (LOCK_QUOTA + PREFIX_QUOTA))
        with MetaCluster(1, LONG_TIMEOUTS) as other:
            self.assertSuccess(self.cli("meta", "restore", path, meta=other.addresses()))
            with other.raw(timeout=120) as restored:
                self.assertEqual(restored("KEYWAY", "RECIPE", 0, "GET", "lock:ann:0"), b"x" * 60000)
                reply = restored("KEYWAY", "RECIPE", "USER", "ann", 0, "SET", "lock:more", "x" * 61000)
                self.assertTrue(is_error(reply, "'lock-prefix-user-quota'"), reply)
