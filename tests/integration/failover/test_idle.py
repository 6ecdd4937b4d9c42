"""An idle shard does little periodic work, and still notices at once what ends that state."""

import unittest

import pytest

from harness import Cluster, Proxy, wait_until
from meta_harness import SECRET, MetaCluster

# An idle node reads one section per tick, and two more for each replication ping. A busy one reads at least four.
MAX_READS_PER_SECOND = 25


def count_reads(node):
    """Returns the sections of INFO that the module has read, and the node's clock in seconds."""
    info = node.info("keyway")
    return int(info["keyway_info_reads"]), int(info["keyway_lease_stamp"]) / 1000


def reads_per_second(node, seconds):
    reads_before, began = count_reads(node)
    wait_until(lambda: count_reads(node)[1] >= began + seconds, 30, "the end of the sample")
    reads, ended = count_reads(node)
    return (reads - reads_before) / (ended - began)


@pytest.mark.core
@pytest.mark.long
class Idle(unittest.TestCase):
    def setUp(self):
        cluster = Cluster(1, 1, 60000)
        self.addCleanup(cluster.stop)
        self.primary, self.replica = cluster.nodes
        meta = MetaCluster(1)
        self.addCleanup(meta.close)
        meta.attach(cluster)
        proxy = Proxy(None, {"meta-nodes": meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(proxy.stop)

    def wait_idle(self, node):
        wait_until(lambda: reads_per_second(node, 0.5) <= MAX_READS_PER_SECOND, 30, "the node to be idle")

    def test_health_checks_do_not_make_the_module_read_info(self):
        for node in (self.primary, self.replica):
            self.wait_idle(node)
            self.assertLessEqual(reads_per_second(node, 3), MAX_READS_PER_SECOND)

    def test_idle_replica_does_not_confirm_a_rejected_write(self):
        self.replica.expect_critical("WRONGTYPE")
        self.primary("CONFIG", "SET", "repl-diskless-sync-delay", 600)
        self.primary("DEBUG", "REPLICATE", "SET", "list", "string")
        self.wait_idle(self.replica)
        with self.primary.client() as client:
            self.assertEqual(client.pipeline([("RPUSH", "list", "a"), ("WAIT", 1, 500)]), [1, 0])
        self.assertEqual(self.replica.info("keyway")["keyway_diverged"], "1")
