"""The primary of a new shard fails while it receives its first keys. It owns no slots yet, but has the only copies."""

import os
import re
import socket
import subprocess
import time
import unittest

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs
from migration_harness import UNCROWDED_KEYS, scan_all

KEYS = ["{a}%d" % i for i in range(UNCROWDED_KEYS)]
MEET = 2  # a type of message on the cluster bus


def next_bus_message(node):
    """Returns a message of the cluster bus in which the node lists the slots that it claims now."""
    with socket.create_server((harness.HOST, 0)) as listener:
        node("CLUSTER", "MEET", harness.HOST, 1, listener.getsockname()[1])
        with listener.accept()[0] as bus:
            header = bus.recv(8, socket.MSG_WAITALL)
            return header + bus.recv(int.from_bytes(header[4:], "big") - len(header), socket.MSG_WAITALL)


def add_empty_shard(service, primary, replicas):
    options = [arg for node in replicas for arg in ("--replica", node.addr)]
    command = ["shard", "add", primary.addr, *options, "--empty", "--meta", service.addr]
    subprocess.run([harness.bin_path("keyway-cli"), *command], env={**os.environ, "KEYWAY_META_SECRET": SECRET}, check=True)


class Joining(unittest.TestCase):
    def attach_one_shard(self, program=None):
        cluster = harness.Cluster(1, program=program)
        self.addCleanup(cluster.stop)
        meta = MetaCluster(1)
        self.addCleanup(meta.close)
        meta.attach(cluster)
        return cluster, meta

    def start_two_nodes(self, cluster, program=None):
        """They stop with the cluster, but have not joined it."""
        nodes = [harness.Server(program, config=cluster.nodes[0].config, cluster=True).start() for _ in range(2)]
        cluster.nodes += nodes
        return nodes

    @pytest.mark.core
    @pytest.mark.long
    def test_a_late_heartbeat_of_its_replica_does_not_demote_it(self):
        """Two nodes share two connections, so a heartbeat from before CLUSTER REPLICATE can arrive after a newer one."""
        cluster, meta = self.attach_one_shard()
        primary, replica = self.start_two_nodes(cluster)
        replica("CLUSTER", "SET-CONFIG-EPOCH", 100)  # as if it had resolved an epoch collision
        heartbeat = next_bus_message(replica)
        replica("CLUSTER", "RESET", "SOFT")
        add_empty_shard(meta.leader(), primary, [replica])
        with socket.create_connection((harness.HOST, primary.bus_port), 30) as bus:
            bus.sendall(heartbeat)
            bus.recv(1)
        self.assertEqual(primary("ROLE")[0], b"master")  # only Valkey would step down
        self.assertGreater(int(re.search(rb"cluster_my_epoch:(\d+)", primary("CLUSTER", "INFO"))[1]), 100)

    @pytest.mark.long
    def test_the_nodes_of_a_removed_shard_can_form_a_new_one(self):
        """They get new IDs without a restart. Valkey changes a replica's ID before its role, and Redis does so afterward."""
        for program in (None, harness.newer_server("valkey-9.1")):
            with self.subTest(program=program):
                self.check_reuse(program)

    def check_reuse(self, program):
        def cli(*args):
            subprocess.run([harness.bin_path("keyway-cli"), *args, "--meta", meta.leader().addr], env={**os.environ, "KEYWAY_META_SECRET": SECRET}, check=True)

        def has_own_files(node):
            names = {name for name in os.listdir(node.dir) if name.endswith((".lease", ".hangs"))}
            return names == {"keyway-%s.%s" % (node("CLUSTER", "MYID").decode(), kind) for kind in ("lease", "hangs")}

        def add_shard():
            add_empty_shard(meta.leader(), primary, [replica])
            cli("reshard", "--slots", "1", "--from", cluster.nodes[0].addr, "--to", primary.addr)
            meta.wait_in_sync()
            wait_until(lambda: all(map(has_own_files, nodes)), 30, "the module's files to have the nodes' IDs")

        cluster, meta = self.attach_one_shard(program)
        primary, replica = nodes = self.start_two_nodes(cluster, program)
        add_shard()
        cli("shard", "remove", primary.addr, "--yes")
        add_shard()
        cli("failover", primary.addr)
        meta.wait_in_sync()

    @pytest.mark.core
    @pytest.mark.long
    def test_the_map_keeps_its_first_slot(self):
        """Its epoch is already the highest, so its view from before the handover must not count as a denial."""
        cluster, meta = self.attach_one_shard()
        service, source = meta.leader(), cluster.nodes[0]
        for slot in range(3):
            primary, replica = self.start_two_nodes(cluster)
            add_empty_shard(service, primary, [replica])
            target = primary("CLUSTER", "MYID")
            service.keyway("RESHARD", "SLOTS", slot, "FROM", source.id, "TO", target)
            while service.keyway("OPS"):
                pass
            deadline = time.monotonic() + 0.2
            while time.monotonic() < deadline:
                self.assertEqual([place[2] for first, last, place, *_ in service.keyway("SLOTS") if first <= slot <= last], [target])

    def test_it_is_not_removed_while_it_is_down(self):
        cluster, meta = self.attach_one_shard()
        service, (primary, replica) = meta.leader(), self.start_two_nodes(cluster)
        add_empty_shard(service, primary, [replica])
        service.keyway("RESHARD", "SLOTS", 1, "FROM", cluster.nodes[0].id, "TO", primary("CLUSTER", "MYID"))
        wait_until(lambda: not service.keyway("OPS"), 60, "the migration to finish")
        replica.kill()
        primary.kill()
        wait_until(lambda: sum(node["reachable"] for node in map(pairs, service.keyway("NODES"))) == 1, 30, "the nodes to be down")
        argv = [harness.bin_path("keyway-cli"), "shard", "remove", primary.addr, "--yes", "--meta", service.addr]
        result = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True, timeout=30)
        self.assertIn("all of its nodes are unreachable", result.stderr)
        self.assertEqual((result.returncode, service.keyway("OPS")), (1, []))

    def test_it_is_demoted_while_a_replica_joins(self):
        cluster, meta = self.attach_one_shard()
        primary, replica = self.start_two_nodes(cluster)
        add_empty_shard(meta.leader(), primary, [])
        meets = primary.calls("cluster|meet")
        replica("DEBUG", "DROP-CLUSTER-PACKET-FILTER", MEET)  # no node can finish a handshake with it
        argv = [harness.bin_path("keyway-cli"), "node", "add", replica.addr, "--replica-of", primary.addr, "--meta", meta.leader().addr]
        cli = self.enterContext(subprocess.Popen(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, stderr=subprocess.PIPE, text=True))
        self.addCleanup(cli.kill)
        wait_until(lambda: primary.calls("cluster|meet") > meets, 30, "the replica to start joining")
        primary("CLUSTER", "REPLICATE", cluster.nodes[0].id)
        replica("DEBUG", "DROP-CLUSTER-PACKET-FILTER", -1)
        for node in (cluster.nodes[0], primary):
            replica("CLUSTER", "MEET", harness.HOST, node.port, node.bus_port)
        self.assertIn("Node %s is no longer a primary" % primary.addr, cli.communicate(timeout=60)[1])
        self.assertEqual((cli.returncode, replica("ROLE")[0]), (1, b"master"))


class Base(unittest.TestCase):
    SERVER = None
    CONFIG = {}

    def setUp(self):
        program = self.SERVER and harness.newer_server(self.SERVER)
        self.cluster = harness.Cluster(1, 0, 2000, self.CONFIG, program=program)
        self.addCleanup(self.cluster.stop)
        self.source = source = self.cluster.nodes[0]
        self.primary, *self.replicas = nodes = [harness.Server(program, config=source.config, cluster=True).start() for _ in range(3)]
        self.cluster.nodes += nodes
        for node in nodes:
            node.id = node("CLUSTER", "MYID").decode()
        wait_until(self.cluster.all_met, 30, "the nodes to meet")
        self.primary("CLUSTER", "BUMPEPOCH")  # as `shard add` does
        for node in self.replicas:
            node("CLUSTER", "REPLICATE", self.primary.id)
        self.meta = MetaCluster(1, {"move-share": 1})
        self.addCleanup(self.meta.close)
        self.service = self.meta.leader()
        self.meta.attach(self.cluster)
        self.meta.wait_in_sync(*self.replicas)
        source("MSET", *(arg for key in KEYS for arg in (key, "old")))
        self.service.keyway("RESHARD", "SLOTS", harness.slot_of("a"), "FROM", source.id, "TO", self.primary.id)
        wait_until(lambda: source("DBSIZE") < len(KEYS) - 10, 30, "the first keys to leave the source")

    def start_proxy(self):
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(proxy.stop)
        wait_until(lambda: "Node %s is reachable" % self.primary.addr in proxy.log(), 30, "the proxy to connect")
        return proxy

    def finish(self):
        self.service("CONFIG", "SET", "move-share", 100)
        wait_until(lambda: not self.service.keyway("OPS"), 60, "the migration to finish")
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(proxy.stop)
        self.c = proxy.client()
        self.addCleanup(self.c.close)
        self.assertEqual(self.c("EXISTS", *KEYS), len(KEYS))

    def wait_members(self, count):
        def members():
            return [node["sync"] for node in map(pairs, self.service.keyway("NODES"))].count("in-sync")

        # Newer servers ignore a replaced primary for a minute.
        wait_until(lambda: harness.replicas_online(self.cluster.live_nodes()) == members() == count, 90, "the replicas to follow")

    def replace_primary(self):
        """Lets a replica finish the migration, and overwrites the keys there."""
        self.finish()
        self.wait_members(1)
        self.c.ok("MSET", *(arg for key in KEYS for arg in (key, "new")))

    def assert_primary_follows(self):
        self.wait_members(2)
        self.assertEqual(self.primary("ROLE")[0], b"slave")
        self.assertEqual(set(self.c("MGET", *KEYS)), {b"new"})


class EmptyRestart(Base):
    CONFIG = harness.NO_PERSISTENCE

    def test_it_restarts_empty(self):
        self.primary.restart()
        self.finish()
        self.wait_members(2)
        add_empty_shard(self.service, self.primary, self.replicas)


class NewShard(Base):
    def test_a_scan_waits_while_it_is_stalled(self):
        self.service.keyway("FAILOVER", "PAUSE")
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "cluster-node-timeout", 600000)
        proxy = self.start_proxy()
        self.primary.freeze()
        wait_until(lambda: "Node %s is unreachable" % self.primary.addr in proxy.log(), 30, "the proxy to notice")
        with proxy.client() as c:
            self.assertNotEqual(c.ok("SCAN", 0, "COUNT", 10**6)[0], b"0")

    def test_a_scan_waits_while_it_is_marked_as_failed(self):
        self.service.keyway("FAILOVER", "PAUSE")
        proxy = self.start_proxy()
        self.primary.kill()
        wait_until(lambda: "Node %s is marked as failed" % self.primary.addr in proxy.log(), 30, "the proxy to notice")
        with proxy.client() as c:
            self.assertNotEqual(c.ok("SCAN", 0, "COUNT", 10**6)[0], b"0")

    def test_it_dies_while_a_replica_restarts(self):
        self.replicas[1].kill()
        self.primary.kill()
        self.replicas[1].start()
        self.finish()
        self.wait_members(1)

    @pytest.mark.core
    @pytest.mark.long
    def test_it_freezes(self):
        """When it resumes, it first reads that the source has given up the slot. Valkey would then take the slot."""
        self.meta.leader().expects_silence = True
        with socket.create_connection((harness.HOST, self.primary.bus_port)) as bus:
            self.primary("PING")  # it has accepted the connection by now
            self.primary.freeze()
            bus.sendall(b"R")  # every message starts like this, and the node reads its connections in the order of arrival
            self.replace_primary()
            bus.sendall(next_bus_message(self.source)[1:])
            self.primary.thaw()
            self.assert_primary_follows()


class NewShardOnValkey(Base):
    SERVER = "valkey-9.1"

    @pytest.mark.slow
    def test_it_restarts_after_the_migration_and_hears_only_the_source(self):
        self.primary.kill()
        self.replace_primary()
        self.service("CONFIG", "SET", "down-after", 60000)
        for node in self.replicas:
            node.freeze()
        self.primary.start()
        wait_until(lambda: b"_pong_received" in self.primary("CLUSTER", "INFO"), 30, "a message from the source")
        for node in self.replicas:
            node.thaw()
        self.assert_primary_follows()

    def test_scans_miss_no_key_while_it_is_replaced(self):
        self.service.expects_silence = True
        with self.start_proxy().client() as c:
            self.primary.freeze()

            def scan_and_check_roles():
                is_replaced = any(node("ROLE")[0] == b"master" for node in self.replicas)
                self.assertEqual(len(scan_all(c)), len(KEYS))
                return is_replaced

            wait_until(scan_and_check_roles, 60, "the failover")

    def test_it_loses_its_lease_but_is_not_replaced(self):
        self.service("CONFIG", "SET", "down-after", 60000)
        self.primary("DEBUG", "SLEEP", 2)
        self.finish()
        self.wait_members(2)
        self.assertEqual(self.primary("ROLE")[0], b"master")
        self.assertIn("Ignoring the cluster bus", self.primary.log_tail(1000))
