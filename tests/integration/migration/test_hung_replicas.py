"""A replica that hangs inside a window keeps it open only if that protects keys."""

import shutil

import harness
from harness import wait_until
from meta_harness import LONG_TIMEOUTS, MetaCluster
from migration_harness import reserved


class HungReplicas(harness.ProxyTest):
    """Each test has its own cluster. It runs Valkey, whose SETSLOT waits for every connected replica."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.proxy = None

    @classmethod
    def tearDownClass(cls):
        pass

    def migrate(self, shard, replicas):
        """Migrates 16 slots out of shard 0. A replica of `shard` hangs just before the only batch."""
        cluster = harness.Cluster(2, replicas, 600000, program=shutil.which("valkey-server"), config={"repl-timeout": 600})
        self.addCleanup(cluster.stop)
        meta = MetaCluster(1, {**LONG_TIMEOUTS, "busy-timeout": 600000})
        self.addCleanup(meta.close)
        meta.attach(cluster)
        meta.wait_in_sync()
        source, target, primary = map(cluster.primary_of, (0, 1, shard))
        hung = cluster.replicas_of(primary)[0]
        slot = harness.slot_of("b")
        source("SET", "b", "kept")
        syncs = primary.calls("psync")
        self.addCleanup(hung.thaw)
        with reserved(source):
            meta.leader().keyway("RESHARD", "SLOTS", "%d-%d" % (slot - 15, slot), "FROM", source.id, "TO", target.id)
            wait_until(lambda: b"-<-" in target("CLUSTER", "NODES"), 30, "the window to open")
            before = source.calls("cluster|countkeysinslot")
            wait_until(lambda: source.calls("cluster|countkeysinslot") > before, 30, "the leader to look for a batch")
            hung.freeze()
        wait_until(lambda: not meta.leader().keyway("OPS"), 30, "the migration to finish")
        self.assertEqual(target("GET", "b"), b"kept")
        self.assertEqual(primary.calls("psync"), syncs, "a healthy replica was disconnected")
        hung.thaw()
        meta.wait_in_sync()
        self.assertEqual(hung("DBSIZE"), shard)

    def test_only_replica_of_the_source(self):
        self.migrate(shard=0, replicas=1)

    def test_one_of_two_replicas_of_the_target(self):
        self.migrate(shard=1, replicas=2)

    def test_only_replica_of_the_target_during_the_last_batch(self):
        self.migrate(shard=1, replicas=1)
