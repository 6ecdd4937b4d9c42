"""Mixed-version metadata services. Newer formats are not written until every node is upgraded, and an old node that
starts later reports that it needs an upgrade.

The current build simulates the old version, unless KEYWAY_OLD_META is the path of a real one.
"""

import os
import random
import threading

import harness
from harness import ReplyError, Worker, wait_until
from meta_harness import LONG_TIMEOUTS, MetaCluster

import meta as chaos

OLD_PROGRAM = os.environ.get("KEYWAY_OLD_META")
WRITERS, COUNTERS = 3, 2
LEVEL = 8  # the format level that this build reads
GROUP = ("GROUP", 6, "PUT", "config", "a", "1", "EXPECT", "ABSENT", 4, "PUT", "families", "b", "2")


def make_old(node):
    """Makes the node run the old version from its next start."""
    node.env = dict(os.environ, KEYWAY_META_FORMATS="1")
    node.program = OLD_PROGRAM or harness.bin_path("keyway-meta")


def make_new(node):
    node.env, node.program = None, harness.bin_path("keyway-meta")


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


class UpgradeTest(harness.unittest.TestCase):
    def cluster(self, n, old=(), **directives):
        """Starts a service in which the nodes with the IDs in `old` run the old version."""
        cluster = MetaCluster(n, {**LONG_TIMEOUTS, **directives}, start=False)
        self.addCleanup(cluster.close, check=False)
        for node in cluster.nodes:
            if node.id in old:
                make_old(node)
        return cluster.start()

    def level(self, cluster):
        """Returns the leader's active format level. An old leader reports none, which means 1."""
        return cluster.leader().status().get("format_level", 1)

    def keyway(self, node, *args):
        with node.raw() as c:
            return c("KEYWAY", *args)

    def transfer_leadership(self, cluster, node):
        """Transfers leadership to the node."""
        if cluster.leader() is not node:
            wait_until(lambda: self.keyway(cluster.leader(), "META", "TRANSFER", node.id) == b"OK", 20, "a transfer")
            wait_until(lambda: cluster.leader() is node, 20, "node %d to lead" % node.id)

    def expect_error(self, node, *args):
        reply = self.keyway(node, *args)
        self.assertIsInstance(reply, ReplyError)
        return str(reply)

    def puts(self, node, count):
        for i in range(count):
            self.assertIsInstance(self.keyway(node, "PUT", "config", "filler", i), int)


class Upgrade(UpgradeTest):
    def replace(self, cluster, node, load):
        """Performs one step of a rolling upgrade."""
        self.assertEqual(node.terminate(), 0)
        load.wait_progress()  # the others advance far enough that the node needs a snapshot
        make_new(node)
        node.start()
        wait_until(lambda: cluster.node(node.id) in cluster.followers() + [cluster.leader()], 20, "the node to rejoin")
        load.wait_progress()

    def test_node_by_node_under_load(self):
        cluster = self.cluster(3, old=(1, 2, 3), **{"snapshot-entries": 16})
        load = Load(cluster)
        load.wait_progress()
        first, second = cluster.followers()
        last = cluster.leader()
        for node in (first, second):
            self.expect_error(cluster.leader(), *GROUP)
            self.replace(cluster, node, load)
            self.assertEqual(self.level(cluster), 1)

        self.transfer_leadership(cluster, first)  # a new leader replicates to an old follower, including snapshots
        self.assertIn("requires a newer version on all metadata nodes", self.expect_error(first, *GROUP))
        before = first.info("raft")["snapshots"]
        last.kill()
        wait_until(lambda: int(first.info("raft")["snapshots"]) >= int(before) + 2, 30, "two snapshots")
        last.start()
        wait_until(lambda: last.status()["leader"] == first.id and last.status()["applied_index"] > 0, 20, "it to follow")
        load.wait_progress()
        self.assertTrue(last.alive(), last.log())
        levels = {m["id"]: m["format_level"] for m in first.status()["members"]}
        self.assertEqual(levels, {first.id: LEVEL, second.id: LEVEL, last.id: 1})
        self.assertEqual(self.level(cluster), 1)

        self.replace(cluster, last, load)
        wait_until(lambda: self.level(cluster) == LEVEL, 10, "the level to rise")
        self.assertIsInstance(self.keyway(cluster.leader(), *GROUP), int)
        self.assertIn("CONFLICT write 1 ", self.expect_error(cluster.leader(), *GROUP))
        load.wait_progress()
        self.assertEqual(load.end(), [])
        cluster.wait_applied()
        for node in cluster.nodes:
            self.assertEqual((node.keyway("GET", "families", "b"), node.status()["format_level"]), (b"2", LEVEL))
        cluster.close()


class Downgrade(UpgradeTest):
    def assert_old_version_exits(self, node):
        """Checks that the old version exits on startup and logs the reason."""
        seen = len(node.log())
        make_old(node)
        node.start(wait=False)
        self.assertNotEqual(node.wait_exit(), 0)
        self.assertRegex(node.log()[seen:], "it was written by a newer version( and requires .* on this node|, so this node must be upgraded)")

    def test_old_version_rejects_newer_log(self):
        cluster = self.cluster(3)
        wait_until(lambda: self.level(cluster) == LEVEL, 10, "the level to rise")
        node = cluster.followers()[0]
        self.assertEqual(node.terminate(), 0)
        self.assert_old_version_exits(node)  # the log has the newer format
        make_new(node)
        node.start()
        cluster.wait_applied()

    def test_old_version_rejects_newer_snapshot(self):
        cluster = self.cluster(1, **{"snapshot-entries": 16})
        node = cluster.leader()
        self.puts(node, 60)
        wait_until(lambda: int(node.info("raft")["snapshots"]) > 0, 10, "a snapshot")
        self.assertEqual(node.terminate(), 0)
        self.assert_old_version_exits(node)

    def test_restore_requires_nodes_that_can_read_backup(self):
        source = self.cluster(1)
        self.puts(source.leader(), 1)
        backup = source.leader().keyway("BACKUP")
        target = self.cluster(3, old=(3,))
        self.transfer_leadership(target, target.node(3))
        self.assertIn("written by a newer version", self.expect_error(target.node(3), "RESTORE", backup))
        self.transfer_leadership(target, target.node(1))
        too_old = "requires a newer version on all metadata nodes"  # reported once the old member has connected
        wait_until(lambda: too_old in self.expect_error(target.node(1), "RESTORE", backup), what="the restore to be rejected")
        self.assertEqual(target.node(3).terminate(), 0)
        make_new(target.node(3))
        target.node(3).start()
        wait_until(lambda: self.level(target) == LEVEL, 10, "the level to rise")
        self.assertEqual(self.keyway(target.leader(), "RESTORE", backup), b"OK")
        self.assertEqual(target.leader().keyway("GET", "config", "filler"), b"0")
