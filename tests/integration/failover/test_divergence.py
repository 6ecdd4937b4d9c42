"""A replica that has rejected a write of its primary confirms nothing, and is not promoted until a full synchronization."""

import signal
import unittest

import harness
from cli_harness import FAILED, CliTest
from harness import Cluster, Proxy, newer_server, wait_until
from meta_harness import SECRET, MetaCluster

REJECTED = "rejected writes of"


class Base(CliTest):
    """Each test has its own shard. Redis Cluster's failure detection is too slow to play a part."""

    REPLICAS, CONFIG, MODULE = 1, {}, True

    @classmethod
    def setUpClass(cls):
        pass

    def setUp(self):
        self.cluster = Cluster(1, self.REPLICAS, 60000, self.CONFIG, module=self.MODULE)
        self.addCleanup(self.cluster.stop)
        self.primary, self.replica = self.cluster.nodes[:2]
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)

    def durable_client(self):
        proxy = Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "durable": 1, "request-timeout": 1500})
        self.addCleanup(proxy.stop)
        client = proxy.client()
        self.addCleanup(client.close)
        wait_until(lambda: client("SET", "ready", 1) == b"OK", 30, "a durable write")
        return client

    def prepare_rejection(self):
        """Gives the key "list" another type on the replicas, and postpones full synchronizations."""
        self.replica.expect_critical("WRONGTYPE")
        self.primary("CONFIG", "SET", "repl-diskless-sync-delay", 600)
        self.primary("DEBUG", "REPLICATE", "SET", "list", "string")

    def diverge(self):
        self.prepare_rejection()
        self.primary("RPUSH", "list", "a")
        wait_until(lambda: self.replica.info("stats")["unexpected_error_replies"] != "0", 30, "the replica to reject the write")

    def wait_reported(self):
        wait_until(lambda: not self.meta.in_sync()[self.replica.id], 30, "the replica to leave the in-sync set")
        wait_until(lambda: REJECTED in " ".join(self.status()["warnings"]), 30, "a warning")
        self.assertIn("no automatic failover", self.status()["shards"][0]["on_crash"])

    def assert_not_promoted(self, reason=REJECTED):
        wait_until(lambda: "its replicas have " + reason in self.meta.leader().log(), 30, "the leader to rule the replica out")
        self.assertIn(b"myself,slave", self.replica("CLUSTER", "NODES"))

    def assert_repaired(self):
        self.primary("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        self.meta.wait_in_sync()
        self.primary.kill()
        wait_until(lambda: self.replica("LRANGE", "list", 0, -1) == [b"a"], 30, "the replica to serve the write")


class Diverged(Base):
    def test_it_confirms_nothing_until_it_has_copied_the_primary(self):
        c = self.durable_client()
        self.prepare_rejection()
        self.assertEqual(getattr(c("RPUSH", "list", "a"), "code", None), "INDOUBT")
        self.wait_reported()
        self.assertExit(self.cli("failover", self.primary.addr), FAILED, REJECTED, "restart it")
        self.assert_repaired()

    def test_its_periodic_acknowledgment_confirms_nothing_either(self):
        """The replica reads the write and runs its timer in the same iteration of its event loop."""
        self.prepare_rejection()
        with self.replica.client() as sleeper, self.primary.client() as c:
            sleeper.cmd("DEBUG", "SLEEP", 1.1)
            c.ok("RPUSH", "list", "a")
            sleeper.read()
            self.assertEqual(c("WAIT", 1, 1500), 0)

    def test_a_primary_that_dies_before_the_leader_knows_is_not_replaced(self):
        self.meta.nodes[0].kill()
        self.diverge()
        self.replica("CONFIG", "RESETSTAT")
        self.primary.kill()
        self.meta.heal()
        self.assert_not_promoted()
        self.assertSuccess(self.cli("failover", self.primary.addr, "--force"))
        self.assertEqual(self.replica.info("keyway")["keyway_diverged"], "0")

    def test_a_second_divergence_does_not_cause_another_full_synchronization_at_once(self):
        self.diverge()
        self.wait_reported()
        self.primary("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        self.meta.wait_in_sync()
        copies = self.primary.info("stats")["sync_full"]
        self.primary("DEBUG", "REPLICATE", "SET", "list", "string")
        self.primary("RPUSH", "list", "b")
        wait_until(lambda: "the replica has diverged" in self.primary.log_tail(), 30, "the primary to reject the replica")
        self.assertEqual(self.primary.info("stats")["sync_full"], copies)
        self.replica.restart()
        self.meta.wait_in_sync()


class RestartedFromItsAppendOnlyFile(Base):
    CONFIG = {"appendonly": "yes"}

    def test_it_is_still_diverged(self):
        self.diverge()
        self.replica.kill(signal.SIGTERM)
        self.replica.start()
        self.wait_reported()
        self.assert_repaired()


class RestartedFromItsSnapshot(RestartedFromItsAppendOnlyFile):
    """A snapshot stores the replication offset, with which the server would resume the stream."""

    CONFIG = {"appendonly": "no", "save": "3600 1"}


class WithoutTheModule(Base):
    MODULE = False

    def test_it_is_not_promoted(self):
        self.diverge()
        self.wait_reported()
        self.primary.kill()
        self.assert_not_promoted("not loaded the Keyway module")


class Upgrade(Base):
    """Redis 8.8 replicates HINCRBYFLOAT as a command that Redis 7.0 lacks."""

    REPLICAS = 2

    def setUp(self):
        if harness.server_release() != "redis-7.0":
            raise unittest.SkipTest("needs Redis 7.0 as the default server")
        self.newer = newer_server("redis-8.8")
        super().setUp()

    def upgrade(self, node):
        node.kill(signal.SIGTERM)
        wait_until(lambda: not self.meta.in_sync()[node.id], 30, "the node to leave the in-sync set")
        node.program = self.newer
        node.start()
        self.meta.wait_in_sync(node)

    def test_a_planned_failover_prefers_the_older_release(self):
        self.upgrade(self.replica)
        self.replica("CONFIG", "SET", "replica-priority", 1)
        self.assertSuccess(self.cli("failover", self.primary.addr), "Promoted " + self.cluster.nodes[2].addr)

    def test_older_replicas_keep_their_data_and_confirm_nothing_until_they_are_upgraded(self):
        new, old = self.replica, [self.primary, self.cluster.nodes[2]]
        self.upgrade(new)
        self.assertSuccess(self.cli("failover", self.primary.addr, "--to", new.addr))
        self.meta.wait_in_sync()
        self.assertIn("run older server releases than their primaries", " ".join(self.status()["warnings"]))
        c = self.durable_client()
        for node in old:
            node.expect_critical("")  # also logs the commands before the rejected one
        replies = c.pipeline([("MULTI",), ("HINCRBYFLOAT", "{a}account", "balance", 1.5), ("RPUSH", "{a}ledger", "paid"), ("EXEC",)])
        self.assertEqual(getattr(replies[-1], "code", None), "INDOUBT")
        self.replica = old[0]
        self.wait_reported()
        wait_until(lambda: "the replica has diverged" in new.log_tail(), 30, "the primary to reject a replica")
        self.assertEqual([node("DBSIZE") for node in old], [1, 1])
        self.upgrade(old[0])
        self.assertEqual(c("RPUSH", "{a}ledger", "paid"), 2)
        self.assertEqual(old[0]("DBSIZE"), 3)


class ReplicatedSlotMarks(unittest.TestCase):
    def test_a_mark_may_name_a_node_that_is_now_a_replica(self):
        """Valkey replicates SETSLOT. A replica that lags runs it after it has heard of the other shard's failover."""
        cluster = Cluster(2, 1, 60000, program=newer_server("valkey-9.1"))
        self.addCleanup(cluster.stop)
        primary, successor, replica, replaced = cluster.nodes
        wait_until(lambda: harness.replicas_online(cluster.nodes) == 2, 30, "the replicas")
        wait_until(lambda: "slave " + successor.id in replica("CLUSTER", "NODES").decode(), 30, "the replica to know the roles")
        for slot, state, mark in ((0, "MIGRATING", "->-"), (16383, "IMPORTING", "-<-")):
            primary("DEBUG", "REPLICATE", "CLUSTER", "SETSLOT", slot, state, replaced.id)
            expected = "[%d%s%s]" % (slot, mark, successor.id)
            wait_until(lambda: expected in replica("CLUSTER", "NODES").decode(), 10, "the mark")  # noqa: B023
        self.assertEqual(replica.info("stats")["unexpected_error_replies"], "0")
