"""Operator commands for failover: keyway-cli failover, node add and remove, and detach without the metadata service.
Also covers the warnings that `status` and KEYWAY STATUS report before a failure.
"""

import json
import os
import signal

import pytest

import harness
from harness import Cluster, Server, free_port, wait_until
from meta_harness import pairs
from cli_harness import DOWN, FAILED, HEALTHY, USAGE, AttachedTest


class FailoverTest(AttachedTest):
    """Restores the cluster to full health before each test."""

    shards = {**AttachedTest.shards, "node_timeout": 15000}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()

    def setUp(self):
        for node in self.cluster.nodes:
            if not node.alive():
                node.start()
            node.thaw()
        wait_until(self.in_sync, 30, "every shard to have a replica in sync")

    def nodes(self):
        return [pairs(node) for node in self.meta.leader().keyway("NODES")]

    def in_sync(self):
        nodes = self.nodes()
        links = [node.info("replication").get("master_link_status") for node in self.cluster.nodes]
        replicas = sum(node["role"] == "replica" for node in nodes)
        return replicas == links.count("up") == len(nodes) // 2 and all(n["reachable"] == 1 for n in nodes)

    def primary(self, shard):
        """Returns (primary, replicas) from the metadata service. Shards are numbered as in `status`."""
        shards = sorted(map(pairs, self.meta.leader().keyway("SHARDS")), key=lambda s: s["shard"])
        return shards[shard - 1]["address"], [address.decode() for address in shards[shard - 1]["replicas"]]

    def shard_of(self, primary):
        """Returns the harness's shard index for a primary's address."""
        return next(i for i in range(2) if self.cluster.primary_of(i).addr == primary)

    def node(self, address):
        return next(node for node in self.cluster.nodes if node.addr == address)

    def warnings(self):
        return [text.decode() for text in pairs(self.meta.leader().keyway("STATUS"))["warnings"]]

    def wait_warning(self, *texts):
        """Waits for a warning that contains all of `texts`, and returns it."""
        return wait_until(lambda: next((w for w in self.warnings() if all(t in w for t in texts)), None), 30, "a warning containing %s" % (texts,))

    def wait_no_warning(self, text):
        wait_until(lambda: not any(text in w for w in self.warnings()), 30, "the %s warning to clear" % text)


class Failover(FailoverTest):
    def test_accepts_any_shard_identifier(self):
        for name in (lambda: 1, lambda: self.primary(1)[0], lambda: self.node(self.primary(1)[0]).id, lambda: self.node(self.primary(1)[0]).id[:8],
                     lambda: self.primary(1)[0].replace("127.0.0.1", "localhost"), lambda: self.primary(1)[1][0]):  # fmt: skip
            wait_until(self.in_sync, 30, "the replica to be in sync")
            old, (replica,) = self.primary(1)
            result = self.cli("failover", name())
            self.assertSuccess(result, "Promoted %s to primary, replacing %s. Writes were paused for less than " % (replica, old))
            self.assertEqual(len(result.stdout.splitlines()), 1)
            wait_until(lambda: self.primary(1) == (replica, [old]), 10, "the old primary to be a replica")

    def test_json_and_a_named_replica(self):
        old, (replica,) = self.primary(2)
        done = json.loads(self.cli("failover", 2, "--to", replica, "--json").stdout)
        self.assertEqual((done["primary"], done["old_primary"]), (replica, old))
        self.assertGreaterEqual(done["took_ms"], 0)

    def test_errors_suggest_a_fix(self):
        old, (replica,) = self.primary(1)
        self.assertExit(self.cli("failover", "127.0.0.1:1"), FAILED, "no node '127.0.0.1:1'", "keyway-cli status")
        self.assertExit(self.cli("failover", 3), FAILED, "no node '3'")
        self.assertExit(self.cli("failover", 1, "--to", self.primary(2)[1][0]), FAILED, "is not a replica of that shard")
        self.assertExit(self.cli("failover", 1, "--to", old), FAILED, "%s is already the primary" % old)
        self.assertExit(self.cli("failover"), USAGE, "Missing shard")
        self.assertExit(self.cli("failover", 1, 2), USAGE, "Unexpected argument '2'")
        self.node(replica).kill()
        wait_until(lambda: "Restart a replica" in self.cli("failover", 1).stdout, 20, "the dead replica to be noticed")
        self.assertExit(self.cli("failover", 1), FAILED, "%s is still the primary: " % old)


class WithoutPersistence(FailoverTest):
    shards = {**FailoverTest.shards, "config": harness.NO_PERSISTENCE}

    def test_persistence_disabled(self):
        first, second = self.primary(1)[0], self.primary(2)[0]
        warning = self.wait_warning("have persistence disabled", "appendonly yes")
        self.assertIn(first, warning)
        self.assertIn(second, warning)
        self.node(first)("CONFIG", "SET", "appendonly", "yes")
        self.addCleanup(self.node(first), "CONFIG", "SET", "appendonly", "no")
        self.node(second)("CONFIG", "SET", "save", "3600 1")
        self.wait_no_warning("persistence disabled")
        self.node(second)("CONFIG", "SET", "save", "")
        self.wait_warning(second, "has persistence disabled")

    def test_warnings_do_not_affect_health(self):
        warning = self.wait_warning("have persistence disabled")
        self.assertExit(self.healthy(), HEALTHY, "WARNINGS", warning)
        shown = json.loads(self.healthy("--json").stdout)
        self.assertIn(warning, shown["warnings"])
        self.assertEqual([s["warnings"] for s in shown["shards"]], [["%s has persistence disabled" % s["address"]] for s in shown["shards"]])


class Warnings(FailoverTest):
    def test_broken_replication_link(self):
        replica = self.node(self.primary(1)[1][0])
        replica("CONFIG", "SET", "masterauth", "wrong")
        replica("CLIENT", "KILL", "TYPE", "master")
        try:
            self.wait_warning("%s has no replication link to its primary" % replica.addr, "masterauth")
        finally:
            replica("CONFIG", "SET", "masterauth", replica.password)
        self.wait_no_warning("link")

    def test_replica_in_full_sync(self):
        address, (replica,) = self.primary(2)
        primary = self.node(address)
        shard = self.shard_of(address)
        for i in range(20):
            primary("SET", self.cluster.key(shard, "key%d" % i), i)
        primary("CONFIG", "SET", "rdb-key-save-delay", 250000)  # microseconds
        try:
            self.node(replica).kill()
            self.node(replica).start()
            self.wait_warning("%s is still syncing from its primary" % replica)
        finally:
            primary("CONFIG", "SET", "rdb-key-save-delay", 0)
        self.wait_no_warning("still syncing")

    def test_lagging_replica(self):
        primary, (address,) = self.primary(1)
        shard = self.shard_of(primary)
        self.node(address)("CLIENT", "PAUSE", 60000, "WRITE")
        try:
            for i in range(12):
                self.node(primary)("SET", self.cluster.key(shard, "large%d" % i), "x" * 1000000)
            self.wait_warning("%s has not caught up with its primary" % address)
        finally:
            self.node(address)("CLIENT", "UNPAUSE")
        self.wait_no_warning("caught up")

    def test_shard_without_reachable_replica(self):
        primary, (address,) = self.primary(2)
        self.node(address).kill()
        self.wait_warning("%s has no reachable replica" % primary)
        self.node(primary).kill()
        warning = self.wait_warning("Failover is blocked for %s: its replicas are unreachable. The shard may be unavailable" % primary)
        self.assertExit(self.cli("status"), DOWN, warning)


class Nodes(FailoverTest):
    def start_empty_node(self, **config):
        server = Server(config=config, cluster=True).start()
        self.addCleanup(server.kill)
        return server

    def add(self, server, shard=1, **kw):
        return self.cli("node", "add", server.addr, "--replica-of", shard, **kw)

    def remove(self, server, *args):
        return self.cli("node", "remove", server.addr, *args)

    def test_add_and_remove(self):
        primary, _ = self.primary(1)
        with self.node(primary).client() as c:
            c.ok("SET", self.cluster.key(self.shard_of(primary)), "value")
        server = self.start_empty_node()
        self.assertSuccess(self.add(server), "Adding node %s" % server.addr, "%s is now a replica of %s and is in sync." % (server.addr, primary))
        self.assertIn(server.addr, self.primary(1)[1])
        self.assertEqual(server("DBSIZE"), self.node(primary)("DBSIZE"))
        wait_until(lambda: server("CONFIG", "GET", "cluster-replica-no-failover")[1] == b"yes", 10, "the service to configure the node")
        self.assertSuccess(self.add(server), "is now a replica of")  # idempotent
        self.assertExit(self.add(server, 2), FAILED, "is already a replica of %s" % primary, "node remove")

        self.assertSuccess(self.remove(server), "Removed node %s from the cluster and deleted its data" % server.addr)
        self.assertNotIn(server.addr, self.primary(1)[1])
        self.assertEqual((server("DBSIZE"), len(server("CLUSTER", "NODES").splitlines())), (0, 1))
        for node in self.cluster.nodes:
            self.assertNotIn(b":%d@" % server.port, node("CLUSTER", "NODES"))
        self.assertExit(self.remove(server), FAILED, "is not part of the cluster")
        self.assertSuccess(self.add(server, 2), "is in sync")  # works although the nodes ban its old ID for a minute
        self.assertSuccess(self.remove(server))

    def test_resumes_interrupted_add_and_remove(self):
        primary = self.node(self.primary(2)[0])
        server = self.start_empty_node()
        primary("CLUSTER", "MEET", harness.HOST, server.port, server.bus_port)
        self.assertSuccess(self.add(server, 2), "is in sync")
        node_id = server("CLUSTER", "MYID")
        for node in self.cluster.nodes:
            node("CLUSTER", "FORGET", node_id)
        self.assertSuccess(self.remove(server), "from the cluster and deleted its data")
        self.assertEqual(len(server("CLUSTER", "NODES").splitlines()), 1)

    def test_remove_rejects_primary_and_last_replica(self):
        primary, (replica,) = self.primary(1)
        self.assertExit(self.cli("node", "remove", primary), FAILED, "is a primary with 8192 slots", "keyway-cli failover")
        self.assertExit(self.cli("node", "remove", replica), FAILED, "is the last replica of %s" % primary, "--yes")
        done = self.cli("node", "remove", replica, "--yes", "--username", "nobody", env={"KEYWAY_CLUSTER_PASSWORD": "wrong"})
        self.assertEqual((done.returncode, done.stdout.count("WRONGPASS")), (FAILED, len(self.cluster.nodes)), done.stdout)
        self.assertEqual(self.primary(1), (primary, [replica]))

    @pytest.mark.core
    @pytest.mark.long
    def test_the_leader_finishes_a_removal_that_a_node_has_missed(self):
        def is_forgotten():
            self.assertNotIn(node_id, [node["id"] for node in self.status()["nodes"]])
            return all(node_id not in node("CLUSTER", "NODES").decode() for node in self.cluster.nodes)

        server, absent = self.start_empty_node(), self.node(self.primary(2)[1][0])
        self.assertSuccess(self.add(server))
        node_id = server("CLUSTER", "MYID").decode()
        wait_until(lambda: node_id in absent("CLUSTER", "NODES").decode(), what="the replica to know the new node")
        absent.kill()
        server.kill()
        self.assertSuccess(self.remove(server))
        absent.start()
        wait_until(is_forgotten, 60, "every node to forget the removed one")
        self.meta.wait_in_sync()

    def test_a_node_that_was_down_during_its_removal_can_be_added_again(self):
        server = self.start_empty_node()
        self.assertSuccess(self.add(server))
        server.kill()
        self.assertSuccess(self.remove(server), "could not reset it")
        server.start()
        self.assertSuccess(self.add(server), "is now a replica of")
        self.assertSuccess(self.remove(server), "deleted its data")

    def test_a_dead_replica_is_removed(self):
        primary, _ = self.primary(1)
        server = self.start_empty_node()
        self.assertSuccess(self.add(server))
        server.kill(signal.SIGKILL)
        wait_until(lambda: any(n["address"] == server.addr and not n["reachable"] for n in self.status()["nodes"]), what="the leader to notice")
        result = self.remove(server)
        self.assertSuccess(result, "from the cluster, but could not reset it")
        self.assertNotRegex(result.stdout, "detach|keyway-cli: (?!Warning)")
        self.assertNotIn(server.addr, self.primary(1)[1])

    def test_remove_does_not_reset_another_node_at_same_address(self):
        other_cluster = Cluster(primaries=1, replicas=1)
        self.addCleanup(other_cluster.stop)
        other_cluster.nodes[0]("SET", "theirs", 1)
        server, other_node = self.start_empty_node(), other_cluster.nodes[1]
        self.assertSuccess(self.add(server))
        node_id = other_node("CLUSTER", "MYID")
        server.kill(signal.SIGKILL)
        other_node.kill()
        other_node.port = server.port  # the bus port differs, so the cluster does not contact it
        other_node.start()
        wait_until(lambda: other_node("DBSIZE") == 1, 20, "the node to have its data")
        done = self.remove(server)
        self.assertEqual((other_node("CLUSTER", "MYID"), other_node("DBSIZE")), (node_id, 1))
        self.assertSuccess(done, "A different node is now running at %s" % server.addr, "Removed node")

    def test_add_rejects_unsuitable_nodes(self):
        primary, (replica,) = self.primary(1)
        self.assertExit(self.cli("node", "add", primary, "--replica-of", 1), FAILED, "is the primary of that shard.")
        self.assertExit(self.cli("node", "add", self.primary(2)[0], "--replica-of", 1), FAILED, "owns 8192 slots")
        self.assertExit(self.cli("node", "add", "127.0.0.1:%d" % free_port(), "--replica-of", 1), FAILED, "refused")
        self.assertExit(self.cli("node", "add", replica), USAGE, "--replica-of NODE")
        full = self.start_empty_node()
        full("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        wait_until(lambda: full("SET", "a", 1) == b"OK", 20, "the single node to accept writes")
        self.assertExit(self.add(full), FAILED, "owns 16384 slots")
        full("CLUSTER", "DELSLOTSRANGE", 0, 16383)
        self.assertExit(self.add(full), FAILED, "contains keys", "FLUSHALL")
        self.assertExit(self.add(self.start_empty_node(masterauth="wrong")), FAILED, "unable to authenticate to its primary", "masterauth")
        other_cluster = Cluster(primaries=1, replicas=1)
        self.addCleanup(other_cluster.stop)
        self.assertExit(self.add(other_cluster.nodes[1]), FAILED, "belongs to another cluster")
        plain = Server().start()
        self.addCleanup(plain.kill)
        self.assertExit(self.add(plain, env={"KEYWAY_CREDENTIALS": os.devnull}), FAILED, "not in cluster mode", "cluster-enabled yes")


class Release(FailoverTest):
    """Detaching after the metadata service is permanently lost."""

    shards = {**FailoverTest.shards, "config": {"busy-reply-threshold": 5000}}  # so that there is a value to restore

    def settings(self, node):
        return [node("CONFIG", "GET", name)[1] for name in ("cluster-replica-no-failover", "busy-reply-threshold")]

    def test_detach_restores_redis_failover(self):
        nodes = self.cluster.nodes
        wait_until(lambda: all(self.settings(node) == [b"yes", b"300"] for node in nodes), 10, "the service to configure the nodes")
        self.assertExit(self.cli("detach", "--nodes", nodes[1].addr), FAILED, "The metadata service", "detach` without --nodes")
        self.assertEqual(self.settings(nodes[0]), [b"yes", b"300"])
        self.meta.leader().kill()
        try:
            nodes[0].freeze()
            self.assertExit(self.cli("detach", "--nodes", nodes[1].addr), FAILED, "3 of 4 nodes", "Run this command again")
            nodes[0].thaw()
            self.assertSuccess(self.cli("detach", "--nodes", nodes[1].addr), "built-in failover on 4 of 4 nodes")
            for node in nodes:
                self.assertEqual(self.settings(node), [b"no", b"5000"])
        finally:
            nodes[0].thaw()
            self.meta.heal()
