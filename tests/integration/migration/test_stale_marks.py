"""The leader clears the migration marks that have no purpose, and leaves those of other tools alone."""

import os
import re
import subprocess

import pytest

import harness
from harness import slot_of, wait_until
from meta_harness import SECRET, MetaCluster


def marked_slots(node):
    return {int(slot) for slot in re.findall(rb"\[(\d+)-[<>]-", node("CLUSTER", "NODES"))}


class StaleMarks(harness.ProxyTest):
    """Each test has its own cluster. The first shard owns the keys b, c and f."""

    @classmethod
    def setUpClass(cls):
        pass

    @classmethod
    def tearDownClass(cls):
        pass

    def setUp(self):
        self.cluster = harness.Cluster(2, 1, 60000)
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        self.source, self.target, self.replica, _ = self.cluster.nodes

    def status(self):
        argv = [harness.bin_path("keyway-cli"), "status", "--meta", self.meta.leader().addr]
        return subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True, timeout=60)

    def open_slot(self, key):
        self.target("CLUSTER", "SETSLOT", slot_of(key), "IMPORTING", self.source.id)
        self.source("CLUSTER", "SETSLOT", slot_of(key), "MIGRATING", self.target.id)

    def strand(self, key):
        """Leaves the key on a target that no longer imports its slot."""
        self.open_slot(key)
        with self.target.client() as c:
            self.assertEqual(c.pipeline([("ASKING",), ("SET", key, "moved")]), [b"OK", b"OK"])
        self.target("CLUSTER", "SETSLOT", slot_of(key), "STABLE")

    @pytest.mark.core
    @pytest.mark.long
    def test_only_a_mark_without_a_purpose_is_cleared(self):
        if harness.server_release().startswith("redis-8"):
            self.skipTest("Redis 8 does not tell whether the target has keys")
        self.open_slot("c")
        self.strand("f")
        self.target("CLUSTER", "SETSLOT", 1, "IMPORTING", self.source.id)  # a tool's first step
        self.source("CLUSTER", "SETSLOT", slot_of("b"), "MIGRATING", self.target.id)
        wait_until(lambda: slot_of("b") not in marked_slots(self.source), 60, "the mark to be cleared")
        self.assertEqual(self.source("SET", "b", 1), b"OK")
        self.assertEqual(marked_slots(self.source), {slot_of("c"), slot_of("f")})
        self.assertEqual(marked_slots(self.target), {slot_of("c"), 1})

    def test_a_mark_that_causes_errors_is_reported_until_the_slot_has_moved(self):
        self.strand("f")
        wait_until(lambda: "abandoned migration (slot %d)" % slot_of("f") in self.status().stdout, 60, "the report")
        self.assertIn("degraded", self.status().stdout.lower())
        self.meta.leader().keyway("RESHARD", "SLOTS", slot_of("f"), "FROM", self.source.id, "TO", self.target.id)
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the slot to move")
        wait_until(lambda: "abandoned" not in self.status().stdout, 60, "the report to end")
        self.assertEqual(self.target("GET", "f"), b"moved")

    def test_a_replica_loses_the_mark_that_it_has_kept_from_a_full_sync(self):
        if not harness.server_release().startswith("valkey"):
            self.skipTest("only Valkey's replicas have marks")
        self.source("SET", "c", "slow to save")
        self.source("CONFIG", "SET", "rdb-key-save-delay", 5000000)
        self.open_slot("b")
        self.source("DEBUG", "CHANGE-REPL-ID")
        self.source("CLIENT", "KILL", "TYPE", "replica")
        wait_until(lambda: self.source.info("persistence")["rdb_bgsave_in_progress"] == "1", 30, "the full sync")
        for node in (self.target, self.source):
            wait_until(lambda node=node: node("CLUSTER", "SETSLOT", slot_of("b"), "NODE", self.target.id), 30, "the new owner")
        wait_until(lambda: self.replica.info("replication")["master_link_status"] == "up", 60, "the full sync to end")
        wait_until(lambda: not marked_slots(self.replica), 60, "the mark to be cleared")
        self.assertIn("mark of slot %d on Redis node %s" % (slot_of("b"), self.replica.addr), self.meta.leader().log())
