"""Locks cannot exhaust the storage of the metadata service."""

import os

import pytest

import harness
from cli_harness import CliTest
from harness import Client, Proxy, ReplyError, free_port, temp_dir, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster
from web import get

LONG = 600000  # ms; a lease that no test outlives
MIB = 1024 * 1024
LOCK_QUOTA = 200 * MIB
LOCKS_FULL = "for locks and sessions is used up"


def lock_names(n):
    return ["%0500d" % (16 * n + i) for i in range(16)]


def is_error(reply, text):
    return isinstance(reply, ReplyError) and text in str(reply)


class QuotaTest(CliTest):
    """A new service and proxy for each test, with the user ann."""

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
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": LONG}
        self.proxy = Proxy(self.cluster.addresses(), {**settings, "workers": 1})
        self.addCleanup(self.proxy.stop)
        admin = self.client()
        wait_until(lambda: admin("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all") == b"OK", what="the users to be loaded")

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


class Storage(QuotaTest):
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
        self.assertGreater(self.metric("keyway_meta_lock_bytes"), 0.8 * self.metric("keyway_meta_lock_quota_bytes"))

        self.assertEqual(ann("SESSION", "KEEP", session), 1)
        self.assertEqual(ann("LOCK", "RENEW", mine[0], "OWNER", "ann", "PX", LONG), 1)
        for name in mine:
            self.assertEqual(ann("LOCK", "RELEASE", name, "OWNER", "ann"), 1)
        self.assertIsInstance(ann("LOCK", "ACQUIRE", "new", "OWNER", "ann", "PX", LONG), int)

    @pytest.mark.slow
    def test_backup_and_restore_at_the_quotas(self):
        c = self.enterContext(self.meta.raw(timeout=120))
        self.assertIn(LOCKS_FULL, self.fill_locks(c))
        self.assertIn("script cache is full", self.fill(c, lambda n: ("KEYWAY", "PUT", "scripts", "%040x" % n, "x" * MIB)))

        path = os.path.join(temp_dir("backup"), "meta.backup")
        self.assertSuccess(self.cli("meta", "backup", path))
        self.assertGreater(os.path.getsize(path), 0.8 * LOCK_QUOTA)
        with MetaCluster(1, LONG_TIMEOUTS) as other:
            self.assertSuccess(self.cli("meta", "restore", path, meta=other.addresses()))
            with other.raw(timeout=120) as restored:
                self.assertIsInstance(restored("LOCK", "CHECK", lock_names(0)[0], "OWNER", "ann"), int)
