"""The metadata service under crashes, freezes, partitions and disk failures: a bounded `./dev chaos meta` that verifies
every acknowledged write, and deterministic scenarios.
"""

import os
import random
import re
import threading

import pytest

import harness

import meta as chaos

pytestmark = pytest.mark.release_only

DISK_FAILED, DIRECTORY_REJECTED = 70, 2  # exit codes


@pytest.mark.checker
class Chaos(harness.unittest.TestCase):
    def test_nothing_acknowledged_is_lost(self):
        """Injects each fault at least once, in an order that depends on the seed."""
        disks, clocks = chaos.Disks(), chaos.Clocks()
        self.assertTrue(disks.usable() and clocks.usable())
        run = chaos.Run(harness.SEED, list(chaos.NAMES), disks, clocks)
        try:
            run.start_load()
            order = list(chaos.NAMES) + random.Random(harness.SEED).choices(chaos.NAMES, k=4)
            random.Random(harness.SEED).shuffle(order)
            for name in order:
                run.inject_fault(name)
            run.stop_load()
            self.assertTrue(run.final_check(), run.checker.failures)
        finally:
            run.close()
        self.assertEqual(run.checker.failures, [])  # close() records unplanned exits here
        self.assertGreater(run.checker.writes, 100)
        self.assertGreater(run.checker.reads, 50)


class Service(harness.unittest.TestCase):
    """Each test starts three nodes that communicate through the relay."""

    def setUp(self):
        self.disks, self.clocks = chaos.Disks(), chaos.Clocks()
        self.cluster, self.relay = chaos.start_cluster(3, self.disks, self.clocks)
        self.addCleanup(self.relay.close)
        self.addCleanup(self.cluster.close, check=False)
        self.stop = threading.Event()
        self.link = chaos.LeaderClient(self.cluster, chaos.Checker(), random.Random(1), self.stop)
        self.addCleanup(self.link.close)

    def put(self, value):
        reply = self.link.request("PUT", "config", "key", value)
        self.assertIsInstance(reply, int, reply)
        return reply

    def get(self):
        return self.link.request("GET", "config", "key", read=True)

    def voters(self):
        return [m["id"] for m in self.cluster.leader().status()["members"] if m["voter"]]

    def change_members(self, done, *args):
        """Retries a KEYWAY META command until done(voters). An election can leave the outcome in doubt."""

        def changed():
            with self.cluster.leader().raw(timeout=60) as c:
                reply = c("KEYWAY", "META", *args)
            if isinstance(reply, harness.ReplyError) and not done(self.voters()):
                self.assertIn(reply.code, ("INDOUBT", "NOTLEADER", "NOLEADER", "BUSY"), reply)
            return done(self.voters())

        self.assertFalse(done(self.voters()))
        harness.wait_until(changed, 60, "META %s %s" % args[:2])

    def replace(self, lost, fresh):
        self.change_members(lambda voters: lost.id not in voters, "REMOVE", lost.id)
        self.change_members(lambda voters: fresh.id in voters, "ADD", fresh.id, fresh.full_addr)

    def test_node_exits_on_disk_failure(self):
        for fault in ("fail EIO", "stall 60000"):
            with self.subTest(fault):
                leader = self.cluster.leader()
                self.disks.control(leader, fault)
                self.put(fault)
                self.put(fault)
                self.assertEqual(leader.wait_exit(30), DISK_FAILED)
                self.assertEqual(self.get(), fault.encode())
                self.disks.control(leader, None)
                self.cluster.heal()
                self.cluster.wait_applied()

    def test_node_exits_if_it_cannot_install_a_snapshot(self):
        """Otherwise it would look healthy, but never vote or acknowledge an entry again."""
        leader = self.cluster.leader()
        follower = next(node for node in self.cluster.nodes if node is not leader)
        follower.kill()
        for n in range(1200):
            self.put(n)
        self.relay.isolate(follower.id)
        follower.directives.update({"disk-timeout": 500, "election-timeout": 60000})  # an election would write its term
        follower.start()
        self.disks.control(follower, "fail ENOSPC a")
        self.relay.cut()
        self.assertEqual(follower.wait_exit(30), DISK_FAILED)
        self.assertIn("Disk error while writing a snapshot", follower.log())
        self.disks.control(follower, None)
        del follower.directives["disk-timeout"]
        self.cluster.heal()
        self.cluster.wait_applied()

    def test_without_a_majority_nothing_is_acknowledged(self):
        """The remaining node rejects writes and linearizable reads. Service resumes when the others return."""
        self.put("before")
        leader = self.cluster.leader()
        for node in self.cluster.nodes:
            if node is not leader:
                node.kill()
        with leader.raw(timeout=10) as c:
            reply = c("KEYWAY", "PUT", "config", "key", "alone")
            self.assertRegex(str(reply), "^(INDOUBT|NOLEADER|NOTLEADER)")
            harness.wait_until(lambda: str(c("KEYWAY", "LINEAR", "GET", "config", "key")).startswith(("NOLEADER", "NOTLEADER")), 10)
        self.cluster.heal()
        self.assertIn(self.get(), (b"before", b"alone"))
        self.put("after")
        self.assertEqual(self.get(), b"after")

    def test_partitioned_leader_serves_no_stale_reads(self):
        self.put("old")
        leader = self.cluster.leader()
        self.relay.isolate(leader.id)
        with leader.raw(timeout=10) as c:
            self.link.close()
            self.link.port = next(n.port for n in self.cluster.nodes if n is not leader)
            self.put("new")
            reply = c("KEYWAY", "LINEAR", "GET", "config", "key")
            self.assertNotEqual(reply, b"old")
        self.relay.cut()
        harness.wait_until(lambda: self.cluster.current_leader() is not None, 20, "a leader that all follow")
        self.assertEqual(self.get(), b"new")

    def test_resumed_leader_serves_no_stale_reads(self):
        """The resumed leader receives the read before it learns that it has been replaced."""
        self.put("old")
        leader = self.cluster.leader()
        with leader.raw(timeout=10) as c:
            c.ok("PING")
            leader.stop()
            c.send(harness.encode("KEYWAY", "LINEAR", "GET", "config", "key"))
            self.link.close()
            self.link.port = next(n.port for n in self.cluster.nodes if n is not leader)
            self.put("new")
            leader.cont()
            self.assertNotEqual(c.read(), b"old")
        harness.wait_until(lambda: self.cluster.current_leader() is not None, 20, "a leader that all follow")
        self.assertEqual(self.get(), b"new")

    def test_a_retried_request_is_applied_once(self):
        args = ("KEYWAY", "ID", "%032x" % 7, "PUT", "config", "once", "1")

        def send_request():
            """Sends the request to the current leader. The request ID makes a retry after an election safe."""
            with self.cluster.leader().raw() as c:
                return c.ok(*args)

        first = harness.wait_until(send_request, 20, "the first reply")
        self.assertIsInstance(self.link.request("PUT", "config", "once", "2"), int)
        self.cluster.leader().kill()
        self.assertEqual(harness.wait_until(send_request, 20, "the second reply"), first)
        self.assertEqual(self.link.request("GET", "config", "once", read=True), b"2")

    def test_new_node_replaces_wiped_node(self):
        for i in range(600):  # enough entries to trigger a snapshot
            self.put(i)
        lost = self.cluster.followers()[0]
        lost.kill()
        lost.wipe()
        fresh = self.cluster.add_node()
        self.replace(lost, fresh)
        self.assertNotIn(lost.id, self.voters())
        self.cluster.nodes.remove(lost)
        self.cluster.wait_applied()
        with fresh.raw() as c:
            self.assertEqual(c.ok("KEYWAY", "GET", "config", "key"), b"599")

    def test_wiped_node_is_rejected_under_its_old_id(self):
        """The node has lost its votes and log, so it could vote twice, whether it bootstraps or joins."""
        self.put("before")
        lost = self.cluster.followers()[0]
        others = [node for node in self.cluster.nodes if node is not lost]
        peers = lost.directives["peers"]
        for directives in ({"peers": peers}, {"join": "yes"}):
            with self.subTest(**directives):
                if lost.alive():
                    lost.kill()
                lost.wipe()
                lost.directives.pop("peers", None)
                lost.directives.update(directives)
                seen = len(lost.log())
                lost.start(wait=False)
                self.assertEqual(lost.wait_exit(), DIRECTORY_REJECTED)
                log = lost.log()[seen:]
                self.assertIn("Node %d previously used a different data directory" % lost.id, log)
                self.assertIn("keyway-cli meta remove %d" % lost.id, log)
                self.assertRegex(log, "Rejected by .*it reports that this node previously used its ID with a different data directory")
                rejection = r"Rejected (?!by).*\bnode %d .*a different data directory" % lost.id
                self.assertTrue(any(re.search(rejection, node.log()) for node in others))
                self.put("still available")
                self.assertEqual([node.alive() for node in others], [True, True])
        fresh = self.cluster.add_node()
        self.replace(lost, fresh)
        self.cluster.nodes.remove(lost)
        self.cluster.wait_applied()
        for node in (*others, fresh):  # membership survives a restart
            node.restart()
            self.cluster.wait_leader()
        self.put("with the new one")
        self.assertEqual(self.get(), b"with the new one")

    def test_rejects_directory_of_another_id(self):
        """A node does not start on a data directory that belongs to another ID."""
        node = self.cluster.followers()[0]
        node.terminate()
        node.directives["id"] = 9
        node.directives["peers"] = node.directives["peers"].replace("%d=" % node.id, "9=")
        node.start(wait=False)
        self.assertEqual(node.wait_exit(), 2)
        self.assertIn("id", node.log().splitlines()[-1])

    def test_rejects_corrupt_log(self):
        for i in range(50):
            self.put("x" * 1000 + str(i))
        self.cluster.wait_applied()  # the follower must have the entries too
        node = self.cluster.followers()[0]
        node.kill()
        segments = [name for name in os.listdir(node.data) if name.startswith("open-")]
        sizes = {}
        for name in segments:
            with open(os.path.join(node.data, name), "rb") as f:
                sizes[name] = len(f.read().rstrip(b"\0"))
        name = max(sizes, key=sizes.get)
        self.assertGreater(sizes[name], 20000)
        with open(os.path.join(node.data, name), "r+b") as f:
            f.seek(sizes[name] // 2)
            byte = f.read(1)
            f.seek(-1, os.SEEK_CUR)
            f.write(bytes([byte[0] ^ 1]))
        node.start(wait=False)
        self.assertEqual(node.wait_exit(), 2)
        self.assertIn(name, node.log())
        self.assertIn("meta add", node.log().lower())
        self.put("still available")
