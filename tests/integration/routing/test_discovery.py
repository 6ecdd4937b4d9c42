"""Topology discovery against real clusters, and against stand-in nodes for large ones.

tests/tools/discovery_probe.c prints each published topology as a line of JSON. The tests wait for a topology that
satisfies a condition. Timing tests also measure how far it lags the nodes.
"""

import collections
import hashlib
import json
import os
import re
import resource
import selectors
import socket
import subprocess
import tempfile
import threading
import time
import unittest

import pytest

import harness
import node_settings
from harness import Cluster, Server, SingleNode, wait_until
from meta_harness import SECRET, MetaCluster


class Probe:
    """A running discovery_probe. A thread collects the topologies that it prints."""

    def __init__(self, seeds, *auth):
        self.maps = []
        self.log_file = tempfile.TemporaryFile()
        self.proc = harness.spawn([harness.bin_path("discovery_probe"), seeds, *auth], subprocess.PIPE, self.log_file, stdin=subprocess.PIPE)
        self.reader = threading.Thread(target=self._read, daemon=True)
        self.reader.start()

    def _read(self):
        for line in open(self.proc.stdout.fileno(), "rb", 1 << 20, closefd=False):  # short reads of long lines would stall the probe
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
        """`auth` is a password and optionally a user. The default is the login of the cluster nodes."""
        probe = Probe(seeds, *(auth or (node_settings.PASSWORD, node_settings.USER)))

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


class OneNode(DiscoveryTest):
    """A cluster of one node, and authentication."""

    def test_single_server_is_one_shard(self):
        with SingleNode() as server:
            probe = self.probe(server.addr, "")
            topo = probe.wait(lambda t: t["server_version"] != "", "a map")
            self.assertEqual((topo["shards"], topo["owned"]), (1, 16384))
            self.assertEqual(topo["nodes"][0]["addr"], server.addr)
            server.kill()
            lost = probe.wait(lambda t: not t["nodes"][0]["reachable"], "the loss")
            self.assertEqual(lost["owned"], 16384)
            server.start()
            probe.wait(lambda t: t["nodes"][0]["reachable"], "the server again")

    def test_password(self):
        with SingleNode(password="pa55 \r\n word") as server:
            probe = self.probe(server.addr, "pa55 \r\n word")
            probe.wait(lambda t: t["owned"] == 16384, "a map")
            wrong = self.probe(server.addr, "guess")
            wait_until(lambda: "WRONGPASS" in wrong.log(), 5, "the error in the log")
            self.assertEqual(wrong.maps, [])
            server("ACL", "SETUSER", "proxy", "on", ">secret", "+@all", "~*")
            named = self.probe(server.addr, "secret", "proxy")
            named.wait(lambda t: t["owned"] == 16384, "a map for a named user")

    def test_command_table_is_learned_on_each_connect(self):
        with SingleNode(module=False) as server:
            probe = self.probe(server.addr, "")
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


class StandIns:
    """Nodes that answer only discovery's commands. Node i < shards is a primary, and node shards + i is its replica.

    `rows` is the node table that all of them report. `views[i]` overrides rows in the reply of node i; None omits one.
    """

    FIXED = {
        b"": b"",  # an empty command has no reply
        b"PING": b"+PONG\r\n",
        b"HELLO": b"*4\r\n+server\r\n+redis\r\n+version\r\n+7.0.15\r\n",
        b"INFO server": b"$32\r\n# Server\r\nredis_version:7.0.15\r\n\r\n",
        b"COMMAND": b"*0\r\n",
    }

    def __init__(self, shards):
        self.shards, self.views, self.silent, self.calls = shards, {}, set(), collections.Counter()
        self.selector, self.running = selectors.DefaultSelector(), True
        listeners = [socket.create_server((harness.HOST, 0)) for _ in range(2 * shards)]
        self.addrs = ["%s:%d" % listener.getsockname() for listener in listeners]
        self.ids = [hashlib.sha1(b"%d" % i).hexdigest() for i in range(2 * shards)]
        self.rows = [self.primary(i, i + 1, self.slots(i)) for i in range(shards)] + [self.replica(shards + i, i) for i in range(shards)]
        for i, listener in enumerate(listeners):
            self.selector.register(listener, selectors.EVENT_READ, [i, None])
        self.thread = threading.Thread(target=self._serve, daemon=True)
        self.thread.start()

    def first_slot(self, shard):
        return 16384 * shard // self.shards

    def slots(self, shard):
        return "%d-%d" % (self.first_slot(shard), self.first_slot(shard + 1) - 1)

    def primary(self, i, epoch, slots):
        return "%s %s@1 master - 0 0 %d connected %s\n" % (self.ids[i], self.addrs[i], epoch, slots)

    def replica(self, i, of):
        return "%s %s@1 slave %s 0 0 %d connected\n" % (self.ids[i], self.addrs[i], self.ids[of], of + 1)

    def _answer(self, i, command):
        self.calls[command] += 1
        self.calls[command, i] += 1
        if command == b"CLUSTER MYID":
            text = self.ids[i]
        elif command == b"CLUSTER NODES":
            rows = list(self.rows)
            for node, row in self.views.get(i, {}).items():
                rows[node] = row
            rows[i] = rows[i].replace("@1 ", "@1 myself,")
            text = "".join(filter(None, rows))
        else:
            return self.FIXED.get(command, b"$0\r\n\r\n")
        return b"$%d\r\n%s\r\n" % (len(text), text.encode())

    def _read(self, link, state):
        data = link.recv(65536)
        if not data:
            raise ConnectionResetError
        lines, replies = (state[1] + data).split(b"\r\n"), []
        while len(lines) > 1 and len(lines) > (size := 2 * int(lines[0][1:]) + 1):
            replies.append(self._answer(state[0], b" ".join(lines[2:size:2])))
            lines = lines[size:]
        state[1] = b"\r\n".join(lines)
        if state[0] not in self.silent:
            link.sendall(b"".join(replies))

    def _serve(self):
        while self.running:
            for key, _ in self.selector.select(0.05):
                if key.data[1] is None:
                    self.selector.register(key.fileobj.accept()[0], selectors.EVENT_READ, [key.data[0], b""])
                    continue
                try:
                    self._read(key.fileobj, key.data)
                except ConnectionError:
                    self.selector.unregister(key.fileobj).fileobj.close()

    def close(self):
        self.running = False
        self.thread.join()
        for key in list(self.selector.get_map().values()):
            key.fileobj.close()
        self.selector.close()


class Sampled(DiscoveryTest):
    """Clusters that are too large to poll entirely. Stand-in nodes can disagree for as long as a test needs."""

    def start(self, shards=12):
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
        self.addCleanup(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        self.nodes = StandIns(shards)
        self.addCleanup(self.nodes.close)
        self.watcher = self.probe(self.nodes.addrs[0])
        self.watcher.wait(lambda t: is_complete(t, 2 * shards, shards), "the complete map", 100)

    def node(self, topo, i):
        return next(node for node in topo["nodes"] if node["addr"] == self.nodes.addrs[i])

    def refresh_until(self, cond, what):
        return wait_until(lambda: self.watcher.send("refresh") or self.watcher.satisfying(cond), 30, what)

    def poll(self, count):
        goal = self.nodes.calls[b"CLUSTER NODES"] + count
        self.refresh_until(lambda t: self.nodes.calls[b"CLUSTER NODES"] >= goal, "%d polls" % count)

    def assertStays(self, cond, what):
        """Waits for a topology that satisfies cond. So must all later ones, while the sample rotates twice."""
        first = self.refresh_until(cond, what)
        self.poll(4 * len(self.nodes.ids))
        for topo in self.watcher.maps[self.watcher.maps.index(first):]:
            self.assertTrue(cond(topo), "%s: %r" % (what, topo))

    def stats(self):
        seen = self.watcher.log().count("topology_views")
        self.watcher.send("stats")
        wait_until(lambda: self.watcher.log().count("topology_views") > seen, 10, "the statistics")
        return {name: int(value) for name, value in re.findall(r"^topology_(\w+):(\d+)", self.watcher.log(), re.M)}

    def merge_us(self):
        before = self.stats()
        self.poll(40)
        after = self.stats()
        return (after["merge_cpu_us"] - before["merge_cpu_us"]) / (after["merges"] - before["merges"])

    @pytest.mark.release_only
    @pytest.mark.timing
    def test_cost_at_500_shards(self):
        self.start(50)
        small_us = self.merge_us()
        began = time.monotonic()
        self.start(500)
        self.assertLess(self.merge_us(), 15 * small_us, "a merge is at most linear in the nodes")
        self.assertLessEqual(self.stats()["views"], 16)
        self.assertLess(harness.rss_kb(self.watcher.proc.pid, "VmHWM"), 60 * 1024)
        self.assertLess(self.nodes.calls[b"COMMAND"], 50)
        self.assertLess(self.nodes.calls[b"CLUSTER NODES"], 50 + 4 * (time.monotonic() - began) / 0.05)

    def test_unresponsive_primary_is_noticed_without_polling_every_node(self):
        self.start(100)
        self.nodes.silent.add(7)
        self.watcher.wait(lambda t: not self.node(t, 7)["reachable"], "the primary to be unreachable")
        began, before = time.monotonic(), self.nodes.calls.copy()

        def added(call):  # subtracting the counters would iterate over one while the nodes' thread changes it
            return self.nodes.calls[call] - before[call]

        wait_until(lambda: added((b"CLUSTER NODES", 107)) >= 2, 10, "two polls of its replica")
        self.assertLessEqual(added(b"CLUSTER NODES"), (4 + 9) * (time.monotonic() - began) + 12)  # 4 in one round of 10
        self.nodes.silent.clear()
        self.watcher.wait(lambda t: is_complete(t, 200, 100), "the primary to return")

    def test_failover_that_the_other_nodes_have_missed(self):
        self.start()
        self.nodes.views[15] = {3: self.nodes.primary(3, 4, ""), 15: self.nodes.primary(15, 13, self.nodes.slots(3))}
        self.assertStays(lambda t: owner_of(t, self.nodes.first_slot(3))["id"] == self.nodes.ids[15], "the new primary")

    def test_replica_that_moves_to_a_lower_epoch(self):
        self.start()
        self.nodes.views[20] = {20: self.nodes.replica(20, 0)}
        self.assertStays(lambda t: t["nodes"][self.node(t, 20)["primary_index"]]["id"] == self.nodes.ids[0], "its new primary")

    def test_node_that_only_one_other_still_knows(self):
        self.start()
        self.nodes.silent.add(23)
        self.nodes.views[5] = self.nodes.views[23] = {23: self.nodes.rows[23]}
        polls = self.nodes.calls[b"CLUSTER NODES", 5]
        self.nodes.rows[23] = None
        self.refresh_until(lambda t: self.nodes.calls[b"CLUSTER NODES", 5] > polls + 1, "the view that lists it")
        self.assertStays(lambda t: len(t["nodes"]) == 24, "the node to be listed")
        del self.nodes.views[5]
        self.refresh_until(lambda t: len(t["nodes"]) == 23, "the node to leave")

    def test_reset_node_stays_unreachable(self):
        self.start()
        self.nodes.views[16] = {**dict.fromkeys(range(24)), 16: self.nodes.primary(16, 0, "")}
        self.assertStays(lambda t: not self.node(t, 16)["reachable"] and t["owned"] == 16384, "the node to be unreachable")

    def test_redirect_finds_a_migrating_slot(self):
        self.start(100)
        slot = self.nodes.first_slot(40)
        self.nodes.views[40] = {40: self.nodes.primary(40, 41, "%s [%d->-%s]" % (self.nodes.slots(40), slot, self.nodes.ids[0]))}
        before = self.nodes.calls[b"CLUSTER NODES"]
        self.watcher.send("slot %d refresh" % slot)
        self.watcher.wait(lambda t: t["open"] == [slot], "the open slot")
        self.assertLessEqual(self.nodes.calls[b"CLUSTER NODES"] - before, 16)
        self.poll(40)
        self.assertEqual(self.watcher.maps[-1]["open"], [slot])
        del self.nodes.views[40]
        self.watcher.wait(lambda t: not t["open"], "the slot to be stable")


class WithMetadataService(unittest.TestCase):
    """Ten real nodes, which is enough for the leader and the proxy to sample them."""

    def wait_quiet(self, proxy, node):
        """Waits for two liveness checks in a row without a poll."""

        def quiet():
            polls, checks = proxy.info("keyway")["topology_polls"], node.calls("cluster|myid")
            wait_until(lambda: node.calls("cluster|myid") >= checks + 2, 20, "two checks")
            return proxy.info("keyway")["topology_polls"] == polls

        wait_until(quiet, 30, "the proxy to stop polling")

    def test_proxy_follows_the_service(self):
        cluster = Cluster(primaries=5, replicas=1, node_timeout=4000)
        self.addCleanup(cluster.stop)
        meta = MetaCluster(1)
        self.addCleanup(meta.close)
        meta.attach(cluster)
        proxy = harness.Proxy(None, {"meta-nodes": meta.addresses(), "meta-secret": SECRET, "topology-refresh": 200})
        self.addCleanup(proxy.stop)
        self.wait_quiet(proxy, cluster.nodes[0])

        def shards():
            return [value for name, value in proxy.info("keyway").items() if re.fullmatch(r"shard\d+", name)]

        # Another tool migrates a slot. The first ASK makes the proxy poll its owner.
        key, slots = cluster.key(1), int(re.search(r"slots=(\d+)", shards()[2]).group(1))
        version = proxy.info("keyway")["topology_version"]
        move = cluster.move(harness.slot_of(key), cluster.nodes[2]).begin()
        with proxy.client() as c:
            c.ok("SET", key, "v")
            wait_until(lambda: proxy.info("keyway")["topology_version"] != version, 10, "the open slot")
            move.move_all().finish()
            wait_until(lambda: "slots=%d," % (slots + 1) in shards()[2], 20, "the new owner")
            self.assertEqual(c("GET", key), b"v")
            cluster.nodes[3].kill()
            wait_until(lambda: c("SET", cluster.key(3), "v") == b"OK", 30, "the failover")
        self.wait_quiet(proxy, cluster.nodes[0])

        meta.leader().kill()
        polls = int(proxy.info("keyway")["topology_polls"])
        wait_until(lambda: int(proxy.info("keyway")["topology_polls"]) >= polls + 12, 20, "the proxy to poll again")
