"""Mixed-version metadata services. The format level rises only when an operator finalizes the upgrade, and an old node
that starts later reports that it needs an upgrade. This build is the new version, and also simulates one with level 1.
"""

import json
import os
import random
import subprocess
import threading

import pytest

import harness
from harness import Worker, wait_until
from meta_harness import LEVEL_1, LONG_TIMEOUTS, SECRET, MetaCluster, pairs

import meta as chaos

WRITERS, COUNTERS = 3, 2
OUTSTANDING = "Last step: `keyway-cli meta finalize`"


def cli(cluster, *args, answer=""):
    argv = [harness.bin_path("keyway-cli"), *args, "--meta", ",".join(cluster.addresses())]
    return subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, input=answer, capture_output=True, text=True, timeout=120)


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


@pytest.mark.ci
class Levels(harness.unittest.TestCase):
    def cluster(self, n, env=None, **directives):
        cluster = MetaCluster(n, {**LONG_TIMEOUTS, **directives}, start=False, env=env)
        self.addCleanup(cluster.close, check=False)
        return cluster

    def level(self, cluster):
        return pairs(cluster.leader().keyway("LINEAR", "STATUS"))["format_level"]

    def wait_members(self, cluster, levels):
        """Waits until the leader knows these levels of its members, where 0 is unreachable."""
        wait_until(lambda: sorted(member["format_level"] for member in cluster.leader().status()["members"]) == levels, 30, "the members")

    def restart(self, cluster, node, env):
        self.assertEqual(node.terminate(), 0)
        node.env = env
        node.start()
        wait_until(lambda: node.status()["leader"] == cluster.leader().id, 30, "the node to know the leader")

    def assert_old_version_exits(self, node):
        self.assertEqual(node.terminate(), 0)
        node.env = LEVEL_1
        node.start(wait=False)
        self.assertNotEqual(node.wait_exit(), 0)
        self.assertIn("requires Keyway 0.3.0 or later", node.log())

    def assert_refused(self, cluster, node, reason):
        done = cli(cluster, "meta", "finalize", "--yes")
        self.assertEqual(done.returncode, 1)
        self.assertIn("metadata node %d (%s) %s" % (node.id, node.addr, reason), done.stderr)
        with cluster.leader().raw() as c:
            self.assertIn("metadata node %d is unreachable or runs an older version" % node.id, c("KEYWAY", "META", "FINALIZE").text)
        self.assertEqual(self.level(cluster), 1)

    @pytest.mark.core
    @pytest.mark.once
    def test_new_service_starts_at_the_level_of_its_build(self):
        cluster = self.cluster(3)
        for node in cluster.nodes[:2]:  # the third node never connects
            node.start()
        cluster.wait_leader()
        with cluster.leader().raw() as c:
            token = c.ok("LOCK", "ACQUIRE", "job", "OWNER", "me", "PX", 1000)
        self.assertGreater(token, 10**15)  # tokens start at the wall clock
        self.assertEqual(self.level(cluster), 2)
        self.assertNotIn(OUTSTANDING, cli(cluster, "status").stdout)
        self.assertIn("already uses format level 2", cli(cluster, "meta", "finalize").stdout)
        self.assert_old_version_exits(cluster.leader())  # its log has the new level

    @pytest.mark.core
    @pytest.mark.once
    def test_level_rises_only_after_a_confirmation(self):
        cluster = self.cluster(1, LEVEL_1).start()
        (node,) = cluster.nodes
        self.assertEqual(self.level(cluster), 1)
        self.assertNotIn(OUTSTANDING, cli(cluster, "status").stdout)
        self.assertIn("level 1, the newest that its nodes support", cli(cluster, "meta", "finalize", "--yes").stdout)
        self.restart(cluster, node, None)
        self.assertEqual(self.level(cluster), 1)
        self.assertIn(OUTSTANDING, cli(cluster, "status").stdout)

        newer_backup = self.cluster(1).start()
        self.assertEqual(self.level(newer_backup), 2)
        with node.raw() as c:
            for merge in ((), ("MERGE",)):
                self.assertIn("keyway-cli meta finalize", c("KEYWAY", "RESTORE", newer_backup.leader().keyway("BACKUP"), *merge).text)
        shards = harness.Cluster(1, 0, 60000)
        self.addCleanup(shards.stop)
        cluster.attach(shards)
        findings = json.loads(cli(cluster, "doctor", "--json").stdout)["findings"]
        self.assertEqual([finding["level"] for finding in findings if finding["code"] == "upgrade-not-finalized"], ["advice"])

        self.assertIn("This cannot be undone", cli(cluster, "meta", "finalize", answer="n\n").stdout)
        self.assertEqual(cli(cluster, "meta", "finalize").returncode, 1)
        self.assertIn("Would activate format level 2", cli(cluster, "meta", "finalize", "--dry-run").stdout)
        self.restart(cluster, node, LEVEL_1)  # a rollback
        self.assertEqual(self.level(cluster), 1)

        self.restart(cluster, node, None)
        self.assertEqual(self.level(cluster), 1)
        self.assertIn("now uses format level 2", cli(cluster, "meta", "finalize", answer="y\n").stdout)
        self.assertNotIn(OUTSTANDING, cli(cluster, "status").stdout)
        self.assertNotIn("upgrade-not-finalized", cli(cluster, "doctor", "--json").stdout)
        self.assertEqual(node.keyway("RESTORE", newer_backup.leader().keyway("BACKUP"), "MERGE"), b"OK")
        self.assert_old_version_exits(node)

    def test_upgrade_node_by_node_under_load(self):
        cluster = self.cluster(3, LEVEL_1, **{"snapshot-entries": 16}).start()
        load = Load(cluster)
        load.wait_progress()
        first, second, last = cluster.followers() + [cluster.leader()]
        for node in (first, second):
            self.assertEqual(node.terminate(), 0)
            load.wait_progress()  # the others advance far enough that the node needs a snapshot
            self.restart(cluster, node, None)
        self.assertEqual(last.terminate(), 0)
        self.wait_members(cluster, [0, 2, 2])
        self.assert_refused(cluster, last, "is unreachable")
        last.start()
        self.wait_members(cluster, [1, 2, 2])
        self.assert_refused(cluster, last, "runs an older version")
        self.restart(cluster, last, None)
        self.wait_members(cluster, [2, 2, 2])
        load.wait_progress()
        self.assertEqual(self.level(cluster), 1)

        self.assertEqual(cli(cluster, "meta", "finalize", "--yes").returncode, 0)
        load.wait_progress()
        self.assertEqual(load.end(), [])
        cluster.wait_applied()
        self.assertEqual([node.status()["format_level"] for node in cluster.nodes], [2] * 3)
        self.assertIn("now uses format level 2", str(cluster.leader().keyway("HISTORY", "COUNT", 5000)))

        with self.cluster(1, LEVEL_1).start().leader().raw() as c:
            self.assertIn("written by a newer version", str(c("KEYWAY", "RESTORE", cluster.leader().keyway("BACKUP"))))
        self.assert_old_version_exits(cluster.followers()[0])

    def test_node_that_joins_takes_the_level_of_the_service(self):
        cluster = self.cluster(1, LEVEL_1).start()
        self.assertEqual(self.level(cluster), 1)
        self.restart(cluster, cluster.nodes[0], None)
        joiner = cluster.add_node()
        cluster.leader()("KEYWAY", "META", "ADD", joiner.id, joiner.full_addr)
        cluster.leader().keyway("META", "TRANSFER", joiner.id)
        self.assertEqual(self.level(cluster), 1)

        self.wait_members(cluster, [2, 2])
        self.assertEqual(cluster.leader().keyway("META", "FINALIZE"), 2)
        older = cluster.add_node(env=LEVEL_1)
        with cluster.leader().raw() as c:
            c.send(harness.encode("KEYWAY", "META", "ADD", older.id, older.full_addr))
            self.assertNotEqual(older.wait_exit(), 0)
        self.assertIn("requires Keyway 0.3.0 or later", older.log())
