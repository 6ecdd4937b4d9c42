"""Failover by the metadata service, with real Redis nodes, three metadata nodes and a proxy. The Redis node timeout is
long enough to rule out Redis Cluster's own failover.
"""

import glob
import os
import re
import signal
import threading
import time
import unittest

import pytest

import harness
import processes
from harness import ReplyError, wait_until
from meta_harness import FROZEN_IS_LOST, SECRET, MetaCluster, pairs
from node_settings import USER

GOSSIP_MS = 60000
FAILOVER_LIMIT_S = 2.0  # generous, to tolerate a busy host; see the benchmark for actual times


class Writer:
    """Increments one key on its own connection until stopped. `gap` is the longest time between successes."""

    def __init__(self, proxy, key):
        self.key = key
        self.good = []  # (timestamp, value)
        self.errors = []
        self._stop = False
        self._client = proxy.client()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self):
        while not self._stop:
            reply = self._client("INCR", self.key)
            if isinstance(reply, ReplyError):
                self.errors.append(reply)
            else:
                self.good.append((time.monotonic(), reply))

    def stop(self):
        self._stop = True
        self._thread.join()
        self._client.close()

    def wait_more(self, count=50):
        goal = len(self.good) + count
        wait_until(lambda: len(self.good) >= goal, 20, "more writes")

    @property
    def gap(self):
        return max(b[0] - a[0] for a, b in zip(self.good, self.good[1:]))


class Base(harness.ProxyTest):
    METAS = 3
    PRIMARIES = 3
    REPLICAS = 1
    META_DIRECTIVES = {}
    # Requests wait for a failover or for the metadata service, and a busy host can delay both.
    PROXY_DIRECTIVES = {"request-timeout": 15000}

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(cls.PRIMARIES, cls.REPLICAS, GOSSIP_MS)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(cls.METAS, {**FROZEN_IS_LOST, **cls.META_DIRECTIVES})
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.proxy = cls.new_proxy()

    @classmethod
    def new_proxy(cls):
        return harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 2, **cls.PROXY_DIRECTIVES})

    @classmethod
    def tearDownClass(cls):
        cls.proxy.stop()

    def setUp(self):
        """Waits until all nodes are running, in sync and configured by the metadata service."""
        self.meta.heal()
        for node in self.cluster.nodes:
            if not node.alive():
                node.start()
            else:
                node.thaw()
        wait_until(self.healthy, 30, "every shard to have a replica in sync")

    def healthy(self):
        nodes = [pairs(node) for node in self.meta.leader().keyway("NODES")]
        replicas = [node for node in nodes if node["role"] == "replica"]
        return (
            all(node["sync"] == "in-sync" for node in replicas)
            and len(replicas) == harness.replicas_online(self.cluster.nodes) == self.PRIMARIES * self.REPLICAS
            and all(node["reachable"] == 1 and node["failed"] == 0 for node in nodes)
            and all(node("CONFIG", "GET", "cluster-replica-no-failover")[1] == b"yes" for node in self.cluster.nodes)
            and all(
                node.info("replication").get("master_link_status", "up") == "up"
                and node.info("persistence")["aof_rewrite_in_progress"] == "0"
                for node in self.cluster.nodes
            )
        )

    def writer(self, shard, name="w"):
        writer = Writer(self.proxy, self.cluster.key(shard, name))
        self.addCleanup(writer.stop)
        writer.wait_more()
        return writer

    def primary(self, shard):
        """Returns the shard's primary according to the metadata service."""
        slot = harness.slot_of(self.cluster.key(shard, "w"))
        for entry in self.meta.leader().keyway("SLOTS"):
            if entry[0] <= slot <= entry[1]:
                return next(node for node in self.cluster.nodes if node.port == entry[2][1])
        raise AssertionError("slot %d has no owner" % slot)

    def wait_idle(self):
        wait_until(lambda: self.meta.leader().keyway("OPS") == [], 10, "the operation to finish")


class PrimaryFailure(Base):
    META_DIRECTIVES = {"keep-lost": "yes"}

    @pytest.mark.tsan
    @pytest.mark.core
    def test_a_killed_primary_is_replaced(self):
        """With down-after at 10 minutes, only crash detection can start the failover."""
        for node in self.meta.nodes:
            self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", "down-after"))
            node("CONFIG", "SET", "down-after", 600000)
        writer = self.writer(0)
        old = self.primary(0)
        old.kill()
        writer.wait_more()
        self.wait_idle()  # the proxy can find the new primary before the leader has committed the map
        self.assertNotEqual(self.primary(0).port, old.port)
        self.assertLessEqual(len(writer.errors), 1)
        for error in writer.errors:
            self.assertError(error, "INDOUBT")

    @pytest.mark.timing
    def test_writes_resume_quickly_after_a_crash(self):
        writer = self.writer(0)
        self.primary(0).kill()
        writer.wait_more()
        self.assertLess(writer.gap, FAILOVER_LIMIT_S)
        self.wait_idle()

    @pytest.mark.core
    def test_the_old_primary_comes_back_as_a_replica(self):
        writer = self.writer(1)
        old = self.primary(1)
        old.kill()
        writer.wait_more()
        old.start()
        wait_until(lambda: old.info("replication")["role"] == "slave", 20, "the old primary to follow the new one")
        writer.wait_more()
        self.wait_idle()
        self.assertNotEqual(self.primary(1).port, old.port)
        values = [value for _, value in writer.good]
        self.assertEqual(values, sorted(set(values)), "an acknowledged write was rolled back")

    @pytest.mark.timing
    def test_a_frozen_primary_is_fenced_before_it_is_replaced(self):
        """Acknowledgments from the resumed primary must not reach a client, because those writes are discarded."""
        writer = self.writer(2)
        old = self.primary(2)
        old.freeze()
        writer.wait_more()
        old.thaw()
        wait_until(lambda: old.info("replication")["role"] == "slave", 20, "the old primary to become a replica")
        writer.wait_more()
        writer.stop()
        self.assertLess(writer.gap, 1 + FAILOVER_LIMIT_S, "a frozen primary must be replaced within 3 seconds")
        values = [value for _, value in writer.good]
        self.assertEqual(values, sorted(set(values)))
        with self.proxy.client() as c:
            self.assertEqual(int(c.ok("GET", writer.key)), values[-1])

    def lose_write(self, old, acknowledged=True):
        """The primary stalls before it has replicated a write, and is replaced in the meantime."""
        leader = self.meta.leader()
        admin = self.client()
        admin.ok("CONFIG", "SET", "durable", "off")  # the leader warns only if some writes do not wait
        self.addCleanup(admin.ok, "CONFIG", "SET", "durable", "auto")
        wait_until(lambda: "opted-out" in repr(leader.keyway("STATUS")), 20, "the proxy's report")
        start = len(leader.log())
        with old.client() as c:
            stall = harness.encode("DEBUG", "LOG", "stalling") + harness.encode("DEBUG", "SLEEP", 3)
            write = harness.encode("SET", self.cluster.key(0, "w"), "x" * 5000)
            if acknowledged:
                self.addCleanup(old, "ACL", "SETUSER", USER, "+psync", "+sync")
                old("ACL", "SETUSER", USER, "-psync", "-sync")
                c.send(harness.encode("CLIENT", "KILL", "TYPE", "replica") + write)
                self.assertEqual([c.read(), c.read()], [self.REPLICAS, b"OK"])
            c.send(stall if acknowledged else write + stall)
            wait_until(lambda: "stalling" in old.log_tail(), 20, "the write to run")
            old.freeze()
            wait_until(lambda: self.primary(0).port != old.port, 20, "the frozen primary to be replaced")
            old.thaw()
            self.assertEqual(c.read(), b"OK")
        report = "Writes were lost: %s had 50" if acknowledged else "Unacknowledged writes were discarded: %s had 50"
        wait_until(lambda: re.search(report % old.addr + r"\d\d bytes in its replication stream", leader.log()[start:]), 20, "the report")
        wait_until(lambda: "Preserving the old data of %s" % old.addr in leader.log()[start:], 20, "its data to be kept")
        warnings = pairs(leader.keyway("STATUS"))["warnings"]
        self.assertTrue([text for text in warnings if text.startswith((report % old.addr).encode())], warnings)
        self.assertEqual("Writes were lost" in leader.log()[start:], acknowledged)
        self.assertRegex(b" ".join(warnings), rb"around the failover at 20\d\d-\d\d-\d\dT\d\d:\d\d:\d\dZ")

    def test_a_write_whose_reply_had_not_left_is_not_reported_as_lost(self):
        self.lose_write(self.primary(0), acknowledged=False)

    def test_lost_writes_stay_in_the_append_only_file(self):
        old = self.primary(0)
        self.lose_write(old)
        self.meta.wait_in_sync(old)
        wait_until(lambda: old.info("persistence")["aof_rewrite_in_progress"] == "0", 20, "the new append-only file")
        self.assertIn("x" * 5000, processes.read_logs(glob.glob(os.path.join(old.dir, "appendonlydir", "*.aof"))))

    def test_lost_writes_are_saved_without_an_append_only_file(self):
        old = self.primary(0)
        self.addCleanup(old, "CONFIG", "SET", "appendonly", "yes")
        old("CONFIG", "SET", "appendonly", "no")
        files = os.path.join(old.dir, "appendonlydir", "*.base.rdb")
        before = set(glob.glob(files))
        for node in self.cluster.nodes:  # without this delay, a resync could replace the old data first
            self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", "repl-diskless-sync-delay"))
            node("CONFIG", "SET", "repl-diskless-sync-delay", 600)
        self.lose_write(old)
        kept = wait_until(lambda: set(glob.glob(files)) - before, 20, "the file").pop()
        with harness.Server(config={"dbfilename": os.path.basename(kept)}, directory=os.path.dirname(kept)) as copy:
            self.assertEqual(len(copy("GET", self.cluster.key(0, "w"))), 5000)

    @pytest.mark.timing
    def test_busy_primary_is_not_replaced(self):
        """Neither a script that outlasts down-after nor a background save triggers a failover."""
        writer = self.writer(0)
        old = self.primary(0)
        leader = self.meta.leader()
        before = len(leader.log())  # the log may contain earlier failovers
        script = harness.LUA_BUSY + "busy(3) return 'done'"
        with old.client() as c:
            c.cmd("EVAL", script, 0)
            self.assertEqual(c.read(60), b"done")
        old("BGSAVE")
        writer.wait_more()
        self.assertEqual(self.primary(0).port, old.port)
        self.assertNotRegex(leader.log()[before:], r"failover: Primary \S+ (?!is busy)")

    def test_consecutive_failovers_with_leader_changes(self):
        """The leader is killed with each primary, and the next leader completes the failover."""
        for shard in range(self.PRIMARIES):
            writer = self.writer(shard, "chain")
            old = self.primary(shard)
            leader = self.meta.leader()
            old.kill()
            leader.kill()
            writer.wait_more()
            self.meta.heal()
            self.wait_idle()
            self.assertNotEqual(self.primary(shard).port, old.port)
            old.start()


class Planned(Base):
    def failover(self, *args):
        with self.meta.raw() as c:
            return c("KEYWAY", "FAILOVER", *args)

    def test_a_planned_failover_shows_no_error_and_loses_nothing(self):
        writers = [self.writer(shard, "planned") for shard in range(self.PRIMARIES)]
        for _ in range(3):
            old = self.primary(0)
            self.assertEqual(self.failover(old.addr), b"OK")
            self.assertNotEqual(self.primary(0).port, old.port)
            for writer in writers:
                writer.wait_more()
        for writer in writers:
            writer.stop()
            self.assertEqual(writer.errors, [])
            values = [value for _, value in writer.good]
            self.assertEqual(values, list(range(values[0], values[0] + len(values))))

    def test_a_planned_failover_waits_for_durable_writes(self):
        """Otherwise, writes that the primary has executed but the replica has not confirmed would be in doubt."""
        self.proxy.client().ok("CONFIG", "SET", "durable", 1)
        self.addCleanup(self.proxy.client().ok, "CONFIG", "SET", "durable", 0)
        writers = [self.writer(0, "durable%d" % i) for i in range(8)]
        stop = threading.Event()
        batch_writer = harness.Worker(self.write_batches, stop)  # more than a node reads in one call
        try:
            for _ in range(4):
                self.assertEqual(self.failover(self.primary(0).addr), b"OK")
                goals = [len(writer.good) + 50 for writer in writers]
                wait_until(lambda: all(len(writer.good) >= goal for writer, goal in zip(writers, goals)), 20, "more writes")
        finally:
            stop.set()
            batch_writer.finish()
        self.assertEqual([error for writer in writers for error in writer.errors], [])

    def write_batches(self, stop):
        batch = [("SET", self.cluster.key(0, "long", i), "x" * 1000) for i in range(100)]
        with self.proxy.client() as c:
            while not stop.is_set():
                self.assertNoErrors(c.pipeline(batch))

    @pytest.mark.core
    @pytest.mark.long
    def test_to_a_named_replica(self):
        old = self.primary(1)
        replica = self.cluster.replicas_of(old)[0]
        self.assertEqual(self.failover(old.addr, "TO", replica.addr), b"OK")
        self.assertEqual(self.primary(1).port, replica.port)

    def test_invalid_requests_are_rejected_with_reason(self):
        old = self.primary(2)
        self.assertError(self.failover("nobody:1"), "ERR no such node")
        self.assertError(self.failover(old.addr, "TO", self.primary(0).addr), "ERR the TO node is not a replica")
        self.assertError(self.failover(old.addr, "NOW"), "ERR syntax")
        replica = self.cluster.replicas_of(old)[0]
        replica.kill()
        wait_until(lambda: "replicas" in str(self.failover(old.addr)), 10, "the dead replica to be noticed")
        self.assertEqual(self.primary(2).port, old.port)
        self.wait_idle()


class Settings(Base):
    def test_detach_restores_redis_failover(self):
        self.meta.leader().keyway("DETACH")
        wait_until(
            lambda: all(n("CONFIG", "GET", "cluster-replica-no-failover")[1] == b"no" for n in self.cluster.nodes),
            10,
            "the nodes to elect again",
        )
        self.meta.attach(self.cluster)
        wait_until(self.healthy, 20, "the nodes to be taken over again")


class HostLoss(Base):
    META_DIRECTIVES = {"election-timeout": 300}  # the default

    @pytest.mark.timing
    def test_loss_of_host_with_primary_proxy_and_leader(self):
        frozen = self.new_proxy()
        self.addCleanup(frozen.stop)
        wait_until(lambda: len(self.meta.leader().keyway("PROXIES")) >= 2, 10, "the second proxy to be registered")
        writer, old, leader = self.writer(1, "machine"), self.primary(1), self.meta.leader()
        writer.wait_more()
        self.addCleanup(frozen.proc.send_signal, signal.SIGCONT)
        self.addCleanup(leader.cont)
        frozen.proc.send_signal(signal.SIGSTOP)
        leader.stop()
        old.freeze()
        writer.wait_more(200)
        print("note: a machine is gone: %.2f s without a write" % writer.gap)
        self.assertGreater(writer.gap, 1.5, "the replica must wait for the end of its primary's lease")
        self.assertLess(writer.gap, 3.0)


def cluster_info(node, field):
    return int(dict(line.split(":", 1) for line in node("CLUSTER", "INFO").decode().split()).get("cluster_" + field, 0))


class EpochTie(Base):
    """A replica that restarts at another node's former address pings itself, and adopts its primary's config epoch from
    that message. CLUSTER FAILOVER TAKEOVER keeps the epoch if it is the highest, so the old primary could win again.
    """

    METAS = 1

    def tie_epochs(self):
        """Gives both nodes of shard 0 the highest epoch. Returns the primary, the replica and the epoch."""
        primary = self.primary(0)
        replica = self.cluster.replicas_of(primary)[0]

        def has_highest_epoch():
            primary("CLUSTER", "BUMPEPOCH")
            for node in self.cluster.nodes:
                node("PUBLISH", "gossip", "")  # every message on the cluster bus carries the sender's epochs
            epochs = {cluster_info(node, "current_epoch") for node in self.cluster.nodes}
            return epochs == {cluster_info(replica, "my_epoch")}

        wait_until(has_highest_epoch, 30, "the shard to have the highest epoch")
        own_line = re.search(r":(\d+)@(\d+)\S* myself", replica("CLUSTER", "NODES").decode())
        meets = cluster_info(replica, "stats_messages_meet_received")
        replica("CLUSTER", "MEET", "127.0.0.1", *own_line.groups())
        wait_until(lambda: cluster_info(replica, "stats_messages_meet_received") > meets, 30, "its own message")
        wait_until(lambda: b"handshake" not in replica("CLUSTER", "NODES"), 30, "the handshake to end")
        return primary, replica, cluster_info(primary, "my_epoch")

    def wait_promoted(self, replica, epoch):
        wait_until(lambda: self.primary(0) is replica, 20, "the replica to be promoted")
        self.wait_idle()
        self.assertGreater(cluster_info(replica, "my_epoch"), epoch)

    def test_planned_failover_takes_a_new_epoch(self):
        _, replica, epoch = self.tie_epochs()
        writer = self.writer(0, "planned")
        self.meta.leader().keyway("FAILOVER", replica.addr)
        self.wait_promoted(replica, epoch)
        writer.wait_more()
        writer.stop()
        self.assertEqual(writer.errors, [])
        self.assertEqual([value for _, value in writer.good], list(range(1, len(writer.good) + 1)))

    def test_crashed_primary_returns_as_a_replica(self):
        primary, replica, epoch = self.tie_epochs()
        primary.kill()
        self.wait_promoted(replica, epoch)
        client, key = self.client(), self.cluster.key(0, "crashed")
        client.ok("SET", key, "after")
        primary.start()
        wait_until(self.healthy, 30, "the old primary to be in sync")
        self.assertIs(self.primary(0), replica)
        self.assertEqual(client("GET", key), b"after")


class EpochTieInOnlyShard(EpochTie):
    PRIMARIES = 1


class LargeNodeTable(unittest.TestCase):
    def test_replica_is_promoted(self):
        """The failover reads the replica's node table. Nodes without an address make it as long as in a large cluster."""
        cluster = harness.Cluster(1, 1, GOSSIP_MS)
        self.addCleanup(cluster.stop)
        primary, replica = cluster.nodes
        replica.kill()
        with open(os.path.join(replica.dir, "nodes.conf"), "a") as table:
            table.writelines("%040x :0@0,%s master,noaddr - 0 0 0 disconnected\n" % (n + 1, "h" * 240) for n in range(1000))
        replica.start()
        self.assertGreater(len(replica("CLUSTER", "NODES")), 300000)
        meta = MetaCluster(1)
        self.addCleanup(meta.close)
        meta.attach(cluster)
        primary.kill()
        wait_until(lambda: replica.info("replication")["role"] == "master", 30, "the replica to be promoted")
