"""A batch of MIGRATE fails, although the target restores some or all of its keys. Clients never see those copies."""

import shutil
import unittest

import pytest

import harness
from harness import wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster
from migration_harness import forbid_atomic_migration
from notifications import Subscriber


class FailedBatches(harness.ProxyTest):
    """The script fences the slot when MIGRATE fails."""

    program = None

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 1, 60000, config={"notify-keyspace-events": "KAn"}, program=cls.program)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1, {**LONG_TIMEOUTS, "down-after": 60000, "move-together-for": 0})
        cls.addClassCleanup(cls.meta.close)
        cls.meta.leader().keyway("ATTACH", cls.cluster.nodes[0]("CLUSTER", "NODES"))
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "request-timeout": 120000})

    def prepare(self, tag, count):
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 3, 30, "the replicas")
        self.slot, self.names = harness.slot_of(tag), [b"{%s}ok%d" % (tag.encode(), i) for i in range(count)]
        self.source = self.cluster.owner(self.slot)
        self.target = next(node for node in map(self.cluster.primary_of, range(3)) if node is not self.source)
        forbid_atomic_migration(self.cluster)
        self.c = self.client()
        self.c.ok("MSET", *(arg for name in self.names for arg in (name, "old")))
        self.source("CONFIG", "RESETSTAT")
        self.subscriber = Subscriber(self.proxy, patterns=["__keyspace@0__:{%s}*" % tag])
        self.addCleanup(self.subscriber.client.close)
        self.subscriber.drain(self.cluster.nodes)

    def start(self):
        self.meta.leader().keyway("RESHARD", "SLOTS", self.slot, "FROM", self.source.id, "TO", self.target.id)

    def wait_finished(self):
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration to finish")

    def arrived(self):
        return self.target("CLUSTER", "COUNTKEYSINSLOT", self.slot)

    def fail_in_part(self, tag):
        """The target restores all keys but one, and rejects the repair until the returned function is called."""
        self.prepare(tag, 10)
        self.c.ok("SET", "{%s}denied" % tag, "old")
        self.target("ACL", "SETUSER", "default", "-restore-asking", "-unlink", "(+restore-asking ~*ok* ~key)", "(+unlink ~key)")  # "key" is for the access check

        def allow():
            self.target("ACL", "SETUSER", "default", "+restore-asking", "+unlink", "clearselectors")

        self.addCleanup(allow)
        self.start()
        wait_until(lambda: self.arrived() == 10, 30, "the copies")
        return allow

    def check_deletion(self, source, allow):
        """Deletes two keys that have copies on the target, and then reads one and recreates the other."""
        deleted, recreated = self.names[:2]
        self.assertEqual(self.c("DEL", deleted, recreated), 2)
        before = source.error_count("ASK")
        self.c.send(harness.encode("GET", deleted) + harness.encode("APPEND", recreated, "new"))
        wait_until(lambda: source.error_count("ASK") > before, 30, "the source to redirect the requests")
        allow()
        self.assertEqual(self.c.read_n(2), [None, 3])
        self.wait_finished()
        self.assertEqual(self.c("MGET", *self.names), [None, b"new"] + [b"old"] * 8)

    @pytest.mark.core
    def test_deleted_keys_stay_deleted(self):
        allow = self.fail_in_part("partial")
        self.check_deletion(self.source, allow)

    def test_a_new_leader_repairs(self):
        allow = self.fail_in_part("leader")
        self.meta.leader().kill()
        self.meta.heal()
        self.meta.wait_leader()
        self.check_deletion(self.source, allow)

    def test_the_fence_survives_a_failover(self):
        allow = self.fail_in_part("failover")
        (replica,) = self.cluster.replicas_of(self.source)
        wait_until(lambda: replica("CLUSTER", "COUNTKEYSINSLOT", self.slot) == 12, 30, "the replica to have the backup")
        offset = int(self.source.info("replication")["master_repl_offset"])
        wait_until(lambda: int(replica.info("replication")["slave_repl_offset"]) >= offset, 30, "the replica to catch up")
        self.source.kill()
        wait_until(lambda: replica.info("replication")["role"] == "master", 30, "the failover")
        self.source.start()
        self.assertEqual(self.c("GET", self.names[5]), b"old")  # the proxy has switched over
        self.check_deletion(replica, allow)

    def time_out_a_batch(self):
        """Freezes the target after it has announced a batch. Returns False if the leader was in another step."""
        with self.source.receiving(400):
            self.source("PING")  # waits for a running batch, whose reply must not get lost
            self.source.freeze()
        self.target.freeze()
        self.source.thaw()
        try:
            return wait_until(lambda: self.source.error_count("IOERR"), 1.5)
        except harness.WaitTimeout:
            self.target.thaw()
            before = self.arrived()
            wait_until(lambda: self.arrived() > before, 30, "more keys")
            return False

    def test_late_batch_is_invisible(self):
        """The source gives up on a frozen target, which restores the batch when it resumes."""
        self.prepare("late", 20000)
        for cleanup in (self.source.thaw, self.target.thaw, lambda: self.meta.leader()("CONFIG", "SET", "move-share", 80)):
            self.addCleanup(cleanup)
        self.meta.leader()("CONFIG", "SET", "move-share", 1)
        self.start()
        wait_until(self.arrived, 30, "the first keys")
        wait_until(self.time_out_a_batch, 90, "a batch to time out")
        names = [name for name in self.source("CLUSTER", "GETKEYSINSLOT", self.slot, 100) if name.startswith(b"{late}")]
        self.assertEqual(self.c("DEL", *names), len(names))
        self.c.send(b"".join(harness.encode("GET", name) for name in names))
        self.target.thaw()
        self.assertEqual(self.c.read_n(len(names)), [None] * len(names))
        self.meta.leader()("CONFIG", "SET", "move-share", 100)
        self.wait_finished()
        self.assertEqual(self.arrived(), len(self.names) - len(names))
        events = [(channel[15:], event) for *_, channel, event in self.subscriber.drain(self.cluster.nodes)]
        self.assertEqual(sorted(events), sorted((name, b"del") for name in names))


@unittest.skipUnless(shutil.which("valkey-server"), "needs valkey-server")
class FailedBatchesOnValkey(FailedBatches):
    """The leader fences the slots before each batch."""

    program = shutil.which("valkey-server")

    def test_deleted_keys_stay_deleted(self):  # not a core test, because it needs another package
        super().test_deleted_keys_stay_deleted()
