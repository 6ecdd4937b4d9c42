"""Mixed-version metadata services. The format level rises only once every node is upgraded, and an old node that starts
later reports that it needs an upgrade. The current build is the old version, and also simulates a new one with level 2.
"""

import os
import random
import threading

import harness
from harness import Worker, wait_until
from meta_harness import LONG_TIMEOUTS, MetaCluster

import meta as chaos

WRITERS, COUNTERS = 3, 2


def upgrade(node):
    """Makes the node run the new version from its next start."""
    node.env = dict(os.environ, KEYWAY_META_FORMATS="2")


class Load:
    """Writers and counters that retry unanswered writes with the same request ID."""

    def __init__(self, cluster):
        self.cluster, self.checker, self.stop = cluster, chaos.Checker(), threading.Event()
        self.links = [chaos.LeaderClient(cluster, self.checker, random.Random(i), self.stop) for i in range(WRITERS + COUNTERS)]
        self.workers = [Worker(chaos.writer, i, self.links[i], self.checker, self.stop) for i in range(WRITERS)]
        self.workers += [Worker(chaos.counter, link, self.checker, self.stop) for link in self.links[WRITERS:]]

    def wait_progress(self):
        """Waits for more writes to be acknowledged."""
        more = self.checker.writes + 50
        wait_until(lambda: self.checker.writes >= more or self.checker.failures, 30, "writes to be acknowledged")

    def end(self):
        """Stops the load, verifies every acknowledged write and returns the failures."""
        self.stop.set()
        for worker in self.workers:
            worker.finish()
        for link in self.links:
            link.close()
        leader = self.cluster.leader()
        for key, acked in self.checker.acked.items():
            value = int(leader.keyway("LINEAR", "GET", "config", key))
            if not acked <= value <= self.checker.tried[key]:
                self.checker.fail("%s is %d, acknowledged was %d" % (key, value, acked))
        count = int(leader.keyway("LINEAR", "GET", "config", "counter"))
        if not self.checker.increments <= count <= self.checker.increments + COUNTERS:  # the last may have had no reply
            self.checker.fail("the counter is %d after %d increments" % (count, self.checker.increments))
        return self.checker.failures


class Levels(harness.unittest.TestCase):
    def cluster(self, n, **directives):
        cluster = MetaCluster(n, {**LONG_TIMEOUTS, **directives}, start=False)
        self.addCleanup(cluster.close, check=False)
        return cluster

    def level(self, cluster):
        return cluster.leader().status()["format_level"]

    def replace(self, cluster, node, load):
        """Performs one step of a rolling upgrade."""
        self.assertEqual(node.terminate(), 0)
        load.wait_progress()  # the others advance far enough that the node needs a snapshot
        self.assertEqual(self.level(cluster), 1)
        upgrade(node)
        node.start()
        wait_until(lambda: node in cluster.followers() + [cluster.leader()], 20, "the node to rejoin")
        load.wait_progress()

    def assert_old_version_exits(self, node):
        self.assertEqual(node.terminate(), 0)
        node.env = None
        node.start(wait=False)
        self.assertNotEqual(node.wait_exit(), 0)
        self.assertIn("it was written by a newer version", node.log())

    def test_new_service_starts_at_the_level_of_its_build(self):
        cluster = self.cluster(3)
        for node in cluster.nodes[:2]:  # the third node never connects
            upgrade(node)
            node.start()
        cluster.wait_leader()
        with cluster.leader().raw() as c:
            token = c.ok("LOCK", "ACQUIRE", "job", "OWNER", "me", "PX", 1000)
        self.assertGreater(token, 10**15)  # tokens start at the wall clock
        self.assertEqual(self.level(cluster), 2)
        self.assert_old_version_exits(cluster.leader())  # its log has the new level

    def test_upgrade_node_by_node_under_load(self):
        cluster = self.cluster(3, **{"snapshot-entries": 16}).start()
        load = Load(cluster)
        load.wait_progress()
        for node in cluster.followers() + [cluster.leader()]:
            self.replace(cluster, node, load)
        wait_until(lambda: self.level(cluster) == 2, 10, "the level to rise")
        load.wait_progress()
        self.assertEqual(load.end(), [])
        cluster.wait_applied()
        self.assertEqual([node.status()["format_level"] for node in cluster.nodes], [2] * 3)
        self.assertIn("now uses format level 2", str(cluster.leader().keyway("HISTORY", "COUNT", 5000)))

        with self.cluster(1).start().leader().raw() as c:
            self.assertIn("written by a newer version", str(c("KEYWAY", "RESTORE", cluster.leader().keyway("BACKUP"))))
        self.assert_old_version_exits(cluster.followers()[0])
