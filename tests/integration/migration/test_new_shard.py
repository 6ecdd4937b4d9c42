"""The primary of a new shard fails while it receives its first keys. It owns no slots yet, but has the only copies."""

import os
import subprocess
import unittest

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs
from migration_harness import forbid_atomic_migration

KEYS = ["{a}%d" % i for i in range(5000)]


class NewShard(unittest.TestCase):
    def setUp(self):
        self.cluster = harness.Cluster(1, 0, 2000)
        self.addCleanup(self.cluster.stop)
        source = self.cluster.nodes[0]
        self.primary, *self.replicas = nodes = [harness.Server(config=source.config, cluster=True).start() for _ in range(3)]
        self.cluster.nodes += nodes
        for node in nodes:
            node.id = node("CLUSTER", "MYID").decode()
        wait_until(self.cluster.all_met, 30, "the nodes to meet")
        for node in self.replicas:
            node("CLUSTER", "REPLICATE", self.primary.id)
        forbid_atomic_migration(self.cluster)
        self.meta = MetaCluster(1, {"move-share": 1})
        self.addCleanup(self.meta.close)
        self.service = self.meta.leader()
        self.meta.attach(self.cluster)
        self.meta.wait_in_sync(*self.replicas)
        source("MSET", *(arg for key in KEYS for arg in (key, "old")))
        self.service.keyway("RESHARD", "SLOTS", harness.slot_of("a"), "FROM", source.id, "TO", self.primary.id)
        wait_until(lambda: source("DBSIZE") < len(KEYS) - 10, 30, "the first keys to leave the source")

    def finish(self):
        self.service("CONFIG", "SET", "move-share", 100)
        wait_until(lambda: not self.service.keyway("OPS"), 60, "the migration to finish")
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(proxy.stop)
        with proxy.client() as c:
            self.assertEqual(c("EXISTS", *KEYS), len(KEYS))

    def wait_members(self, count):
        def members():
            return [node["sync"] for node in map(pairs, self.service.keyway("NODES"))].count("in-sync")

        wait_until(lambda: harness.replicas_online(self.cluster.live_nodes()) == members() == count, 30, "the replicas to follow")

    def test_it_restarts_empty(self):
        self.primary.restart()
        self.finish()
        self.wait_members(2)
        replicas = [arg for node in self.replicas for arg in ("--replica", node.addr)]
        repeat = ["shard", "add", self.primary.addr, *replicas, "--empty", "--meta", self.service.addr]
        subprocess.run([harness.bin_path("keyway-cli"), *repeat], env={**os.environ, "KEYWAY_SECRET": SECRET}, check=True)

    def test_it_dies_while_a_replica_restarts(self):
        self.replicas[1].kill()
        self.primary.kill()
        self.replicas[1].start()
        self.finish()
        self.wait_members(1)

    @pytest.mark.core
    def test_it_freezes(self):
        self.primary.freeze()
        self.finish()
        self.wait_members(1)
        self.primary.thaw()
        self.wait_members(2)
