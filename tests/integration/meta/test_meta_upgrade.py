"""
Metadata nodes of an older version beside new ones: what only the new ones can read is not written before all are new,
and an old one that comes later is told what to run. The old version is the program itself, which pretends, or with
KEYWAY_OLD_META=/path/of/keyway-meta a real one.
"""

import os
import random
import threading

import harness
from harness import ReplyError, Worker, wait_until
from meta_harness import CALM, MetaCluster

import meta as chaos

OLD_PROGRAM = os.environ.get("KEYWAY_OLD_META")
WRITERS, COUNTERS = 3, 2
LEVEL = 6  # the format level that this build reads
GROUP = ("GROUP", 6, "PUT", "config", "a", "1", "EXPECT", "ABSENT", 4, "PUT", "families", "b", "2")


def make_old(node):
    """From its next start on."""
    node.env = dict(os.environ, KEYWAY_META_FORMATS="1")
    node.program = OLD_PROGRAM or harness.bin_path("keyway-meta")


def make_new(node):
    node.env, node.program = None, harness.bin_path("keyway-meta")


class Load:
    """Writers and counters that repeat what was not answered, each write with its request id."""

    def __init__(self, cluster):
        self.cluster, self.judge, self.stop = cluster, chaos.Judge(), threading.Event()
        self.links = [chaos.Follower(cluster, self.judge, random.Random(i), self.stop) for i in range(WRITERS + COUNTERS)]
        self.workers = [Worker(chaos.writer, i, self.links[i], self.judge, self.stop) for i in range(WRITERS)]
        self.workers += [Worker(chaos.counter, link, self.judge, self.stop) for link in self.links[WRITERS:]]

    def goes_on(self):
        """Waits until some more was acknowledged."""
        more = self.judge.writes + 50
        wait_until(lambda: self.judge.writes >= more or self.judge.failures, 30, "writes to be acknowledged")

    def end(self):
        """Every acknowledged write must be there."""
        self.stop.set()
        for worker in self.workers:
            worker.finish()
        for link in self.links:
            link.close()
        leader = self.cluster.leader()
        for key, acked in self.judge.acked.items():
            value = int(leader.keyway("LINEAR", "GET", "config", key))
            if not acked <= value <= self.judge.tried[key]:
                self.judge.fail("%s is %d, acknowledged was %d" % (key, value, acked))
        count = int(leader.keyway("LINEAR", "GET", "config", "counter"))
        if not self.judge.increments <= count <= self.judge.increments + COUNTERS:  # the last ones got no answer
            self.judge.fail("the counter is %d after %d increments" % (count, self.judge.increments))
        return self.judge.failures


class UpgradeTest(harness.unittest.TestCase):
    def cluster(self, n, old=(), **directives):
        """Started, the nodes with these ids in their old version."""
        cluster = MetaCluster(n, {**CALM, **directives}, start=False)
        self.addCleanup(cluster.close, check=False)
        for node in cluster.nodes:
            if node.id in old:
                make_old(node)
        return cluster.start()

    def level(self, cluster):
        """The format level in force, as the leader says; an old one does not know levels."""
        return cluster.leader().status().get("format_level", 1)

    def keyway(self, node, *words):
        with node.raw() as c:
            return c("KEYWAY", *words)

    def hand_over(self, cluster, node):
        """Has that node lead."""
        if cluster.leader() is not node:
            wait_until(lambda: self.keyway(cluster.leader(), "META", "TRANSFER", node.id) == b"OK", 20, "a transfer")
            wait_until(lambda: cluster.leader() is node, 20, "node %d to lead" % node.id)

    def refused(self, node, *words):
        reply = self.keyway(node, *words)
        self.assertIsInstance(reply, ReplyError)
        return str(reply)

    def puts(self, node, count):
        for i in range(count):
            self.assertIsInstance(self.keyway(node, "PUT", "config", "filler", i), int)


class Upgrade(UpgradeTest):
    def replace(self, cluster, node, load):
        """One step of a rolling upgrade."""
        self.assertEqual(node.end(), 0)
        load.goes_on()  # the others go on, and so far that it needs a snapshot
        make_new(node)
        node.start()
        wait_until(lambda: cluster.node(node.id) in cluster.followers() + [cluster.leader()], 20, "it to take part")
        load.goes_on()

    def test_node_by_node_under_load(self):
        cluster = self.cluster(3, old=(1, 2, 3), **{"snapshot-entries": 16})
        load = Load(cluster)
        load.goes_on()
        first, second = cluster.followers()
        last = cluster.leader()
        for node in (first, second):
            self.refused(cluster.leader(), *GROUP)
            self.replace(cluster, node, load)
            self.assertEqual(self.level(cluster), 1)

        self.hand_over(cluster, first)  # a new leader serves an old follower, also with snapshots
        self.assertIn("requires a newer version on all metadata nodes", self.refused(first, *GROUP))
        before = first.info("raft")["snapshots"]
        last.kill()
        wait_until(lambda: int(first.info("raft")["snapshots"]) >= int(before) + 2, 30, "two snapshots")
        last.start()
        wait_until(lambda: last.status()["leader"] == first.id and last.status()["applied_index"] > 0, 20, "it to follow")
        load.goes_on()
        self.assertTrue(last.alive(), last.log())
        levels = {m["id"]: m["format_level"] for m in first.status()["members"]}
        self.assertEqual(levels, {first.id: LEVEL, second.id: LEVEL, last.id: 1})
        self.assertEqual(self.level(cluster), 1)

        self.replace(cluster, last, load)
        wait_until(lambda: self.level(cluster) == LEVEL, 10, "the level to rise")
        self.assertIsInstance(self.keyway(cluster.leader(), *GROUP), int)
        self.assertIn("CONFLICT write 1 ", self.refused(cluster.leader(), *GROUP))
        load.goes_on()
        self.assertEqual(load.end(), [])
        cluster.wait_applied()
        for node in cluster.nodes:
            self.assertEqual((node.keyway("GET", "families", "b"), node.status()["format_level"]), (b"2", LEVEL))
        cluster.close()


class Downgrade(UpgradeTest):
    def ends(self, node):
        """Started in its old version it ends by itself, and says why."""
        seen = len(node.log())
        make_old(node)
        node.start(wait=False)
        self.assertNotEqual(node.wait_end(), 0)
        self.assertRegex(node.log()[seen:], "it was written by a newer version( and requires .* on this node|, so this node must be upgraded)")

    def test_an_old_version_cannot_come_back(self):
        cluster = self.cluster(3)
        wait_until(lambda: self.level(cluster) == LEVEL, 10, "the level to rise")
        node = cluster.followers()[0]
        self.assertEqual(node.end(), 0)
        self.ends(node)  # its log
        make_new(node)
        node.start()
        cluster.wait_applied()

    def test_nor_on_a_snapshot(self):
        cluster = self.cluster(1, **{"snapshot-entries": 16})
        node = cluster.leader()
        self.puts(node, 60)
        wait_until(lambda: int(node.info("raft")["snapshots"]) > 0, 10, "a snapshot")
        self.assertEqual(node.end(), 0)
        self.ends(node)

    def test_a_backup_wants_nodes_that_can_read_it(self):
        source = self.cluster(1)
        self.puts(source.leader(), 1)
        backup = source.leader().keyway("BACKUP")
        target = self.cluster(3, old=(3,))
        self.hand_over(target, target.node(3))
        self.assertIn("written by a newer version", self.refused(target.node(3), "RESTORE", backup))
        self.hand_over(target, target.node(1))
        too_old = "requires a newer version on all metadata nodes"  # reported once the old member has connected
        wait_until(lambda: too_old in self.refused(target.node(1), "RESTORE", backup), what="the restore to be rejected")
        self.assertEqual(target.node(3).end(), 0)
        make_new(target.node(3))
        target.node(3).start()
        wait_until(lambda: self.level(target) == LEVEL, 10, "the level to rise")
        self.assertEqual(self.keyway(target.leader(), "RESTORE", backup), b"OK")
        self.assertEqual(target.leader().keyway("GET", "config", "filler"), b"0")
