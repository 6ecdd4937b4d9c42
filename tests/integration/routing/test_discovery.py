"""Topology discovery against real clusters.

tests/tools/discovery_probe.c prints each published topology as a line of JSON. The tests wait for a topology that
satisfies a condition. Timing tests also measure how far it lags the nodes.
"""

import json
import os
import subprocess
import tempfile
import threading
import time
import unittest

import pytest

import harness
from harness import Cluster, Server, wait_until


class Probe:
    """A running discovery_probe. A thread collects the topologies that it prints."""

    def __init__(self, seeds, *auth):
        self.maps = []
        self.log_file = tempfile.TemporaryFile()
        self.proc = harness.spawn([harness.bin_path("discovery_probe"), seeds, *auth], subprocess.PIPE, self.log_file, stdin=subprocess.PIPE)
        self.reader = threading.Thread(target=self._read, daemon=True)
        self.reader.start()

    def _read(self):
        for line in self.proc.stdout:
            seen = json.loads(line)
            seen["at"] = time.monotonic()
            self.maps.append(seen)

    def send(self, command):
        self.proc.stdin.write(command.encode() + b"\n")
        self.proc.stdin.flush()

    def log(self):
        # Use pread, because the child shares the file offset.
        fd = self.log_file.fileno()
        return os.pread(fd, os.fstat(fd).st_size, 0).decode(errors="replace")

    def satisfying(self, cond):
        """Returns the latest topology if it satisfies cond. A lookup of a missing node or owner counts as false."""
        try:
            newest = self.maps[-1]
            return newest if cond(newest) else None
        except (LookupError, TypeError):
            return None

    def wait(self, cond, what, timeout=10):
        """Waits until the latest topology satisfies cond, and returns it."""
        try:
            return wait_until(lambda: self.satisfying(cond), timeout, what)
        except harness.WaitTimeout as e:
            raise harness.WaitTimeout("%s\nlast map: %r\nlog:\n%s" % (e, self.maps[-1:], self.log()[-3000:]))

    def close(self):
        """Stops the probe and returns (exit status, log). The status is 0 if the event loop shut down cleanly."""
        if self.proc.poll() is None:
            self.proc.stdin.close()
        code = self.proc.wait(20 * harness.TIME_SCALE)
        self.reader.join(10)
        self.proc.stdout.close()
        log = self.log()
        self.log_file.close()
        return code, log


def node_of(topo, server):
    return next((n for n in topo["nodes"] if n["addr"] == server.addr), None)


def owner_of(topo, slot):
    for node in topo["nodes"]:
        if any(low <= slot <= high for low, high in node["slots"]):
            return node
    return None


def is_complete(topo, nodes, shards=3):
    return (topo["owned"] == 16384 and topo["shards"] == shards and len(topo["nodes"]) == nodes
            and all(n["reachable"] and not n["failed"] for n in topo["nodes"]))


class DiscoveryTest(unittest.TestCase):
    def probe(self, seeds, *auth):
        probe = Probe(seeds, *auth)

        def close():
            code, log = probe.close()
            self.assertEqual(code, 0, log[-3000:])

        self.addCleanup(close)
        return probe

    def assertWithin(self, seconds, limit, what=None):
        """An upper bound on elapsed time. For timing tests only."""
        self.assertLess(seconds, limit * harness.TIME_SCALE, what)


class WithReplicas(DiscoveryTest):
    """Three primaries, three replicas, gossip failover on."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(primaries=3, replicas=1, node_timeout=1000)

    @classmethod
    def tearDownClass(cls):
        cls.cluster.stop()

    def setUp(self):
        self.cluster.heal()

    def start_probe(self, seeds=None):
        probe = self.probe(seeds or self.cluster.nodes[0].addr)
        probe.wait(lambda t: is_complete(t, 6), "the complete map")
        return probe

    @pytest.mark.timing
    def test_one_seed_discovers_all_nodes(self):
        start = time.monotonic()
        probe = self.start_probe()
        first = probe.maps[0]
        self.assertWithin(first["at"] - start, 1.0)
        self.assertTrue(is_complete(first, 6), "the first map is complete already: %r" % first)
        self.assertIn(first["server"], ("redis", "valkey"))
        self.assertRegex(first["server_version"], r"^\d+\.\d+\.\d+$")
        for server in self.cluster.nodes:
            node = node_of(first, server)
            self.assertEqual(node["id"], server.id)
            if node["primary"]:
                index = first["nodes"].index(node)
                self.assertEqual(node["primary_index"], index)
                self.assertEqual(len(node["replicas"]), 1)
                self.assertEqual(first["nodes"][node["replicas"][0]]["primary_index"], index)
        for shard in range(3):
            slot = self.cluster.shard_slot(shard)
            self.assertEqual(owner_of(first, slot)["id"], self.cluster.owner(slot).id)

    def test_hostname_seed_leaves_one_connection_per_node(self):
        probe = self.start_probe("localhost:%d" % self.cluster.nodes[0].port)
        wait_until(lambda: "Closed the control connection to localhost:%d" % self.cluster.nodes[0].port in probe.log(), 5,
                   "the duplicate connection to close")
        probe.wait(lambda t: is_complete(t, 6), "the complete map without the hostname")

    def test_stable_cluster_publishes_no_updates(self):
        for node in self.cluster.nodes:  # on a busy host, a node that is wrongly marked as failed would change the map
            node("CONFIG", "SET", "cluster-node-timeout", 15000)
            self.addCleanup(node, "CONFIG", "SET", "cluster-node-timeout", self.cluster.node_timeout)
        probe = self.start_probe()
        version = probe.maps[-1]["version"]
        server = self.cluster.nodes[0]
        before = server.calls("cluster|nodes")
        for _ in range(5):
            probe.send("refresh")
            requested = server.calls("cluster|nodes")
            wait_until(lambda: server.calls("cluster|nodes") > requested, 5, "another round")
        self.assertGreaterEqual(server.calls("cluster|nodes") - before, 5)
        self.assertEqual(probe.maps[-1]["version"], version)

    def test_refreshes_coalesce(self):
        probe = self.start_probe()
        server = self.cluster.nodes[0]
        start, before = time.monotonic(), server.calls("cluster|nodes")
        while time.monotonic() - start < 0.5:
            probe.send("refresh")
        rounds = wait_until(lambda: max(0, server.calls("cluster|nodes") - before - 1), 5, "two rounds") + 1
        spent = time.monotonic() - start
        self.assertLessEqual(rounds, spent / 0.050 + 2, "at most one refresh per 50 ms")

    @pytest.mark.timing
    def test_killed_primary(self):
        probe = self.start_probe()
        old = self.cluster.primary_of(0)
        slot = self.cluster.shard_slot(0)
        killed = time.monotonic()
        old.kill()
        lost = probe.wait(lambda t: not node_of(t, old)["reachable"], "the lost link to show")
        self.assertWithin(lost["at"] - killed, 0.5, "a lost link shows at once")
        new = self.cluster.wait_promoted(0, old)
        promoted = time.monotonic()
        found = probe.wait(lambda t: owner_of(t, slot) and owner_of(t, slot)["id"] == new.id, "the new primary")
        self.assertWithin(found["at"] - promoted, 1.0)
        failed = probe.wait(lambda t: node_of(t, old)["failed"], "the dead primary to be failed")
        self.assertEqual(failed["owned"], 16384)
        self.assertIn("slots of %s are now served by %s" % (old.addr, new.addr), probe.log())
        print("    kill: lost link shown after %.0f ms; new map %.0f ms from what gossip showed to the test"
              % ((lost["at"] - killed) * 1000, (found["at"] - promoted) * 1000))
        old.start()
        back = probe.wait(lambda t: is_complete(t, 6) and not node_of(t, old)["primary"], "the old primary as replica", 30)
        self.assertEqual(back["nodes"][node_of(back, old)["primary_index"]]["id"], new.id)

    @pytest.mark.timing
    def test_planned_failover(self):
        probe = self.start_probe()
        slot = self.cluster.shard_slot(1)
        old, new = self.cluster.failover(1)
        done = time.monotonic()
        found = probe.wait(
            lambda t: owner_of(t, slot)["id"] == new.id and not node_of(t, old)["primary"], "the swapped roles")
        self.assertWithin(found["at"] - done, 1.8, "within one steady period")
        self.assertEqual(found["owned"], 16384)
        self.assertEqual(found["nodes"][node_of(found, old)["primary_index"]]["id"], new.id)

    @pytest.mark.timing
    def test_frozen_replica_does_not_delay_discovery(self):
        probe = self.start_probe()
        primary = self.cluster.primary_of(2)
        frozen = self.cluster.replicas_of(primary)[0]
        frozen.freeze()
        probe.wait(lambda t: not node_of(t, frozen)["reachable"], "the frozen node to be unreachable", 10)
        # Changes on other nodes are not delayed: an open slot appears after one refresh.
        slot = self.cluster.shard_slot(0)
        src, dst = self.cluster.owner(slot), self.cluster.primary_of(1)
        src("CLUSTER", "SETSLOT", slot, "MIGRATING", dst.id)
        requested = time.monotonic()
        probe.send("refresh")
        try:
            shown = probe.wait(lambda t: slot in t["open"], "the open slot")
            self.assertWithin(shown["at"] - requested, 0.8)  # waiting for the frozen node would take a second
            print("    with a frozen node: change shown after %.0f ms" % ((shown["at"] - requested) * 1000))
        finally:
            src("CLUSTER", "SETSLOT", slot, "STABLE")
        frozen.thaw()
        probe.wait(lambda t: is_complete(t, 6), "the thawed node", 20)

    def test_frozen_primary_is_replaced_and_returns(self):
        probe = self.start_probe()
        old = self.cluster.primary_of(0)
        slot = self.cluster.shard_slot(0)
        old.freeze()
        new = self.cluster.wait_promoted(0, old)
        probe.wait(lambda t: owner_of(t, slot)["id"] == new.id, "the new primary", 5)
        seen = len(probe.maps)
        old.thaw()  # it briefly still claims the slots
        probe.wait(lambda t: is_complete(t, 6) and not node_of(t, old)["primary"], "the old primary as replica", 30)
        for topo in probe.maps[seen - 1:]:
            self.assertEqual(owner_of(topo, slot)["id"], new.id, "the stale primary never takes slots back")

    @pytest.mark.timing
    def test_frozen_seed_at_startup(self):
        primary = self.cluster.primary_of(2)
        frozen = self.cluster.replicas_of(primary)[0]
        frozen.freeze()
        start = time.monotonic()
        probe = self.probe(",".join([frozen.addr, primary.addr]))
        first = probe.wait(lambda t: t["owned"] == 16384, "a map in spite of the frozen seed")
        self.assertWithin(first["at"] - start, 1.0)
        self.assertFalse(node_of(first, frozen)["reachable"])

    def test_all_nodes_frozen_keeps_the_map(self):
        probe = self.start_probe()
        for node in self.cluster.nodes:
            node.freeze()
        lost = probe.wait(lambda t: not any(n["reachable"] for n in t["nodes"]), "all nodes to be unreachable")
        self.assertEqual(lost["owned"], 16384)
        for node in self.cluster.nodes:
            node.thaw()
        probe.wait(lambda t: is_complete(t, 6), "the cluster back", 30)


class Primaries(DiscoveryTest):
    """Three primaries without replicas: migration, foreign nodes and cold starts."""

    def setUp(self):
        self.cluster = Cluster(primaries=3, node_timeout=1000)
        self.addCleanup(self.cluster.stop)

    def test_slot_migration(self):
        probe = self.probe(self.cluster.nodes[1].addr)
        probe.wait(lambda t: is_complete(t, 3), "the complete map")
        move = self.cluster.move(100, self.cluster.nodes[2]).begin()
        probe.wait(lambda t: t["open"] == [100], "the slot to be open")
        move.move_all().finish()
        done = probe.wait(lambda t: owner_of(t, 100)["id"] == self.cluster.nodes[2].id and not t["open"], "the move")
        self.assertEqual(done["owned"], 16384)
        self.assertIn("1 slot migrated from %s to %s" % (self.cluster.nodes[0].addr, self.cluster.nodes[2].addr),
                      probe.log())

    def test_starts_with_every_seed_down(self):
        for node in self.cluster.nodes:
            node.kill()
        probe = self.probe(",".join(self.cluster.addresses()))
        wait_until(lambda: probe.log().count("refused") >= 3, 5, "each seed to be tried")
        self.assertEqual(probe.maps, [])
        for node in self.cluster.nodes:
            node.spawn()
        for node in self.cluster.nodes:
            node.wait_ready()
        probe.wait(lambda t: is_complete(t, 3), "the complete map", 20)

    @pytest.mark.timing
    def test_primary_without_replica_dies_and_returns(self):
        probe = self.probe(self.cluster.nodes[0].addr)
        probe.wait(lambda t: is_complete(t, 3), "the complete map")
        victim = self.cluster.nodes[2]
        victim.kill()
        lost = probe.wait(lambda t: node_of(t, victim)["failed"], "the failed primary")
        self.assertEqual(lost["owned"], 16384, "the failed primary must keep its slots")
        victim.start()
        back = time.monotonic()
        found = probe.wait(lambda t: node_of(t, victim)["reachable"], "the node again")
        self.assertWithin(found["at"] - back, 2.0)
        probe.wait(lambda t: is_complete(t, 3), "no longer failed", 20)

    def test_foreign_and_reset_nodes_do_not_destroy_the_map(self):
        foreign = Server(cluster=True).start()
        self.addCleanup(foreign.kill)
        probe = self.probe(",".join([foreign.addr] + self.cluster.addresses()))
        probe.wait(lambda t: is_complete(t, 3), "the complete map")
        self.assertIsNone(node_of(probe.maps[-1], foreign))
        ids = {n.id for n in self.cluster.nodes}
        victim = self.cluster.nodes[2]
        victim("FLUSHALL")
        victim("CLUSTER", "RESET", "HARD")
        lost = probe.wait(lambda t: not node_of(t, victim) or not node_of(t, victim)["reachable"], "the reset to show")
        # Peers drop the address of a node whose ID has changed, so its slots may lose their owner.
        self.assertGreaterEqual(lost["owned"], 16384 * 2 // 3 - 1)
        self.assertLessEqual({n["id"] for n in lost["nodes"]}, ids)
        for shard in range(2):
            self.assertEqual(owner_of(lost, self.cluster.shard_slot(shard))["id"], self.cluster.nodes[shard].id)

    def test_forgotten_node_leaves_and_new_node_joins(self):
        probe = self.probe(self.cluster.nodes[0].addr)
        probe.wait(lambda t: is_complete(t, 3), "the complete map")
        joiner = Server(cluster=True, config={"cluster-node-timeout": 1000}).start()
        self.addCleanup(joiner.kill)
        joiner.id = joiner("CLUSTER", "MYID").decode()
        self.cluster.nodes[0]("CLUSTER", "MEET", harness.HOST, joiner.port, joiner.bus_port)
        probe.wait(lambda t: is_complete(t, 4), "the new node", 15)

        def forgotten_by_all():
            # Gossip can reintroduce a new node, so repeat CLUSTER FORGET until it sticks.
            for node in self.cluster.nodes:
                if joiner.id in node("CLUSTER", "NODES").decode():
                    node("CLUSTER", "FORGET", joiner.id)
            return all(joiner.id not in node("CLUSTER", "NODES").decode() for node in self.cluster.nodes)

        # A gossip message that was in flight can bring the node back, so retry until it leaves the map.
        wait_until(lambda: forgotten_by_all() and probe.satisfying(lambda t: is_complete(t, 3)), 30, "the node to leave the map")


class Standalone(DiscoveryTest):
    """Standalone servers and authentication."""

    def test_single_server_is_one_shard(self):
        with Server() as server:
            probe = self.probe(server.addr)
            topo = probe.wait(lambda t: t["server_version"] != "", "a map")
            self.assertTrue(topo["standalone"])
            self.assertEqual((topo["shards"], topo["owned"]), (1, 16384))
            self.assertEqual(topo["nodes"][0]["addr"], server.addr)
            self.assertIn("is not in cluster mode", probe.log())
            server.kill()
            lost = probe.wait(lambda t: not t["nodes"][0]["reachable"], "the loss")
            self.assertEqual(lost["owned"], 16384)
            server.start()
            probe.wait(lambda t: t["nodes"][0]["reachable"], "the server again")

    def test_password(self):
        with Server(password="pa55 \r\n word") as server:
            probe = self.probe(server.addr, "pa55 \r\n word")
            probe.wait(lambda t: t["owned"] == 16384, "a map")
            wrong = self.probe(server.addr, "guess")
            wait_until(lambda: "WRONGPASS" in wrong.log(), 5, "the error in the log")
            self.assertEqual(wrong.maps, [])
            server("ACL", "SETUSER", "proxy", "on", ">secret", "+@all", "~*")
            named = self.probe(server.addr, "secret", "proxy")
            named.wait(lambda t: t["owned"] == 16384, "a map for a named user")

    def test_command_table_is_learned_on_each_connect(self):
        with Server() as server:
            probe = self.probe(server.addr)
            probe.wait(lambda t: True, "a map")
            wait_until(lambda: server.calls("command") == 1, 5, "the probe to send COMMAND")
            server.kill()
            probe.wait(lambda t: not t["nodes"][0]["reachable"], "the loss")
            server.start()
            again = probe.wait(lambda t: t["nodes"][0]["reachable"] and t["learned"] >= 1, "the server again")
            self.assertGreaterEqual(again["learned"], 1)

    def test_rejects_invalid_seeds(self):
        for seeds in ("", "noport", "host:0", "host:70000", "[::1:7000", "a b:1"):
            done = subprocess.run([harness.bin_path("discovery_probe"), seeds], stdin=subprocess.DEVNULL,
                                  stdout=subprocess.PIPE, stderr=subprocess.PIPE, timeout=10 * harness.TIME_SCALE)
            self.assertEqual(done.returncode, 2, seeds)
            self.assertIn(b"seed nodes:", done.stderr)
