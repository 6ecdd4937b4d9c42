"""Two shards migrate slots to a third at once. A frozen replica of the target holds both windows open."""

import contextlib
import re

import pytest

import harness
from harness import wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster, pairs
from migration_harness import reserved
from notifications import Subscriber

KEYS = 20000
SLOTS = 300  # per source and test; more than one window


class SeveralSources(harness.ProxyTest):
    used = 0

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 1, 60000, config={"notify-keyspace-events": "KAn"})
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1, {**LONG_TIMEOUTS, "down-after": 60000, "busy-timeout": 600000, "move-max-p99-ms": 0})
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.meta.wait_format_level()
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "request-timeout": 60000})
        cls.names = [b"k%d" % i for i in range(KEYS)]
        with cls.proxy.client() as c:
            c.pipeline([("SET", name, name) for name in cls.names])

    def record(self):
        return self.meta.leader().keyway("GET", "operations", "move").decode()

    def open_windows(self):
        return len(re.findall(r"^move open | also=open:", self.record()))

    def start(self, subscribe=False):
        """Starts a migration of slots that no other test uses, and holds it before the first batch."""
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 3, 30, "the replicas")
        if subscribe:
            self.subscriber = Subscriber(self.proxy, patterns=["__keyspace@0__:k*"])
            self.addCleanup(self.subscriber.client.close)
            self.subscriber.drain(self.cluster.nodes)
        *self.sources, self.target = (self.cluster.primary_of(shard) for shard in range(3))
        (self.replica,) = self.cluster.replicas_of(self.target)
        self.replica.freeze()
        self.addCleanup(self.replica.thaw)
        arguments = []
        for shard, source in enumerate(self.sources):
            first = self.cluster.shard_slot(shard) + 1 + SeveralSources.used
            arguments += ["SLOTS", "%d-%d" % (first, first + SLOTS - 1), "FROM", source.id, "TO", self.target.id]
        SeveralSources.used += SLOTS
        self.meta.leader().keyway("RESHARD", *arguments)

    def start_both(self, **options):
        self.start(**options)
        wait_until(lambda: self.open_windows() == 2, 30, "two windows")

    def finish(self):
        """Returns the numbers of migrated and skipped slots, after checking that every key exists exactly once."""
        self.replica.thaw()
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration to finish")
        self.assertEqual(self.client().pipeline([("GET", name) for name in self.names]), self.names)
        primaries = [self.cluster.primary_of(shard) for shard in range(3)]
        self.assertEqual(sum(node("DBSIZE") for node in primaries), KEYS)
        for node in primaries:
            self.assertNotIn(b"[", node("CLUSTER", "NODES"))
            for replica in self.cluster.replicas_of(node):  # Redis 7.0 would not replicate deletions caused by gossip
                wait_until(lambda: replica("DBSIZE") == node("DBSIZE"), 30, "the replica to have the same keys")
        return tuple(map(int, re.search(r"moved=(\d+) left=(\d+)", self.record()).groups()))

    @pytest.mark.asan
    def test_status_pause_and_resume(self):
        self.start_both()
        leader = self.meta.leader()
        wait_until(lambda: "waits=the source or target shard has no replica" in pairs(leader.keyway("OPS")[0])["detail"], 30, "the status")
        leader.keyway("PAUSE", "move")
        self.replica.thaw()
        wait_until(lambda: self.record().startswith("move ready"), 60, "both windows to finish")
        for source in self.sources:
            self.assertNotIn(b"[", source("CLUSTER", "NODES"))
        leader.keyway("RESUME", "move")
        self.assertEqual(self.finish(), (2 * SLOTS, 0))

    def test_cancel_completes_both_windows(self):
        self.start_both()
        self.meta.leader().keyway("CANCEL", "move")
        moved, skipped = self.finish()
        self.assertEqual(moved + skipped, 2 * SLOTS)
        self.assertGreater(min(moved, skipped), 0)

    def test_a_new_leader_resumes_both_windows(self):
        self.start_both()
        self.meta.leader().kill()
        self.meta.heal()
        self.meta.wait_leader()
        self.assertEqual(self.finish(), (2 * SLOTS, 0))

    def test_the_source_of_the_second_window_dies(self):
        self.start_both()
        source = self.cluster.by_id(re.search(r"(\w+)>\S+ also=", self.record()).group(1))
        (replica,) = self.cluster.replicas_of(source)
        wait_until(lambda: replica("DBSIZE") == source("DBSIZE") and b"[" in source("CLUSTER", "NODES"), 30, "the window to be marked")
        source.kill()
        wait_until(lambda: replica.info("replication")["role"] == "master", 30, "the failover")
        source.start()
        self.assertEqual(self.finish(), (2 * SLOTS, 0))

    def test_no_notifications_leak(self):
        self.start_both(subscribe=True)
        self.assertEqual(self.finish(), (2 * SLOTS, 0))
        self.assertEqual(self.subscriber.drain(self.cluster.nodes), [])

    def test_no_notifications_leak_after_a_migration_without_subscribers(self):
        """Without subscribers, the sources send at the same time. A frozen target lines up their next batches."""
        wait_until(lambda: self.cluster.primary_of(2)("PUBSUB", "NUMSUB", "__keyway__:events")[1] == 0, 30, "no subscribers")
        self.start_both()
        self.finish()
        self.start_both(subscribe=True)
        with reserved(*self.sources):
            before = {source: source.calls("cluster|countkeysinslot") for source in self.sources}
            self.replica.thaw()
            wait_until(lambda: all(s.calls("cluster|countkeysinslot") > n for s, n in before.items()), 30, "the leader to look for batches")
            before = {source: source.calls("wait") for source in self.sources}
            self.addCleanup(self.target.thaw)
            self.target.freeze()
        with contextlib.suppress(harness.WaitTimeout):  # a window that has restarted needs the target first
            wait_until(lambda: all(s.calls("wait") > n and s.info("clients")["blocked_clients"] == "0" for s, n in before.items()), 1)
        self.target.thaw()
        self.assertEqual(self.finish(), (2 * SLOTS, 0))
        self.assertEqual(self.subscriber.drain(self.cluster.nodes), [])
