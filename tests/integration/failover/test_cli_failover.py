"""
What people have to do with failovers: keyway-cli failover, node add and remove, detach without the service, and what
`status` and KEYWAY STATUS say before the next node dies.
"""

import json
import signal

import harness
from harness import Cluster, Server, free_port, wait_until
from meta_harness import pairs
from cli_harness import DOWN, FAILED, HEALTHY, USAGE, AttachedTest


class FailoverTest(AttachedTest):
    """The cluster is whole at the start of each test."""

    shards = {**AttachedTest.shards, "node_timeout": 15000}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.meta.leader()("CONFIG", "SET", "down-after", 60000)  # a busy host must not cause a failover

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
        """(primary, replicas) as `status` numbers and the service has them."""
        shards = sorted(map(pairs, self.meta.leader().keyway("SHARDS")), key=lambda s: s["slots"][0][0])
        return shards[shard - 1]["address"], [address.decode() for address in shards[shard - 1]["replicas"]]

    def shard_of(self, primary):
        """As the keys of the harness count them."""
        return next(i for i in range(2) if self.cluster.primary_of(i).addr == primary)

    def node(self, address):
        return next(node for node in self.cluster.nodes if node.addr == address)

    def warnings(self):
        return [text.decode() for text in pairs(self.meta.leader().keyway("STATUS"))["warnings"]]

    def wait_warning(self, *texts):
        """Until one sentence has all of them; answers it."""
        return wait_until(lambda: next((w for w in self.warnings() if all(t in w for t in texts)), None), 30, "a warning of %s" % (texts,))

    def wait_no_warning(self, text):
        wait_until(lambda: not any(text in w for w in self.warnings()), 30, "the warning of %s to end" % text)


class Failover(FailoverTest):
    def test_the_shard_by_any_of_its_names(self):
        for name in (lambda: 1, lambda: self.primary(1)[0], lambda: self.node(self.primary(1)[0]).id, lambda: self.node(self.primary(1)[0]).id[:8],
                     lambda: self.primary(1)[0].replace("127.0.0.1", "localhost"), lambda: self.primary(1)[1][0]):  # fmt: skip
            wait_until(self.in_sync, 30, "the replica to be in sync")
            old, (replica,) = self.primary(1)
            result = self.cli("failover", name())
            self.good(result, "Promoted %s to primary, replacing %s. Writes were paused for less than " % (replica, old))
            self.assertEqual(len(result.stdout.splitlines()), 1)
            wait_until(lambda: self.primary(1) == (replica, [old]), 10, "the old primary to be a replica")

    def test_json_and_a_named_replica(self):
        old, (replica,) = self.primary(2)
        done = json.loads(self.cli("failover", 2, "--to", replica, "--json").stdout)
        self.assertEqual((done["primary"], done["old_primary"]), (replica, old))
        self.assertGreaterEqual(done["took_ms"], 0)

    def test_refusals_say_what_to_do(self):
        old, (replica,) = self.primary(1)
        self.gives(self.cli("failover", "127.0.0.1:1"), FAILED, "no node '127.0.0.1:1'", "keyway-cli status")
        self.gives(self.cli("failover", 3), FAILED, "no node '3'")
        self.gives(self.cli("failover", 1, "--to", self.primary(2)[1][0]), FAILED, "is not a replica of that shard")
        self.gives(self.cli("failover", 1, "--to", old), FAILED, "%s is already the primary" % old)
        self.gives(self.cli("failover"), USAGE, "Missing shard")
        self.gives(self.cli("failover", 1, 2), USAGE, "Unexpected argument '2'")
        self.node(replica).kill()
        wait_until(lambda: "Restart a replica" in self.cli("failover", 1).stdout, 20, "the dead replica to be noticed")
        self.gives(self.cli("failover", 1), FAILED, "%s is still the primary: " % old)

    def test_where_it_is_left_to_the_redis_nodes(self):
        leader = self.meta.leader()
        leader("CONFIG", "SET", "failover", "no")
        try:
            self.gives(self.cli("failover", 1), FAILED, "Redis Cluster handles failover", "failover yes")
        finally:
            leader("CONFIG", "SET", "failover", "yes")


class Warnings(FailoverTest):
    def test_keys_in_memory_only(self):
        first, second = self.primary(1)[0], self.primary(2)[0]
        said = self.wait_warning("have persistence disabled", "appendonly yes")
        self.assertIn(first, said)
        self.assertIn(second, said)
        self.node(first)("CONFIG", "SET", "appendonly", "yes")
        self.node(second)("CONFIG", "SET", "save", "3600 1")
        self.wait_no_warning("disk")
        self.node(second)("CONFIG", "SET", "save", "")
        self.wait_warning(second, "has persistence disabled")
        self.node(first)("CONFIG", "SET", "appendonly", "no")

    def test_status_shows_them_and_is_healthy(self):
        said = self.wait_warning("have persistence disabled")
        self.gives(self.healthy(), HEALTHY, "WARNINGS", said)
        shown = json.loads(self.healthy("--json").stdout)
        self.assertIn(said, shown["warnings"])
        self.assertEqual([s["warnings"] for s in shown["shards"]], [["%s has persistence disabled" % s["address"]] for s in shown["shards"]])

    def test_a_replica_that_lost_its_primary(self):
        replica = self.node(self.primary(1)[1][0])
        replica("CONFIG", "SET", "masterauth", "wrong")
        replica("CLIENT", "KILL", "TYPE", "master")
        try:
            self.wait_warning("%s has no replication link to its primary" % replica.addr, "masterauth")
        finally:
            replica("CONFIG", "SET", "masterauth", "")
        self.wait_no_warning("link")

    def test_a_replica_that_copies(self):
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
        self.wait_no_warning("copying")

    def test_a_replica_that_is_far_behind(self):
        primary, (address,) = self.primary(1)
        shard = self.shard_of(primary)
        self.node(address)("CLIENT", "PAUSE", 60000, "WRITE")
        try:
            for i in range(12):
                self.node(primary)("SET", self.cluster.key(shard, "large%d" % i), "x" * 1000000)
            self.wait_warning("%s is far behind its primary" % address)
        finally:
            self.node(address)("CLIENT", "UNPAUSE")
        self.wait_no_warning("behind")

    def test_a_shard_that_nobody_can_help(self):
        primary, (address,) = self.primary(2)
        self.node(address).kill()
        self.wait_warning("%s has no reachable replica" % primary)
        self.node(primary).kill()
        said = self.wait_warning("Failover is blocked for %s: its replicas are unreachable. The shard may be unavailable" % primary)
        self.gives(self.cli("status"), DOWN, said)


class Nodes(FailoverTest):
    def fresh(self, **config):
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
        server = self.fresh()
        self.good(self.add(server), "Adding node %s" % server.addr, "%s is now a replica of %s and is in sync." % (server.addr, primary))
        self.assertIn(server.addr, self.primary(1)[1])
        self.assertEqual(server("DBSIZE"), self.node(primary)("DBSIZE"))
        wait_until(lambda: server("CONFIG", "GET", "cluster-replica-no-failover")[1] == b"yes", 10, "the service to take care of it")
        self.good(self.add(server), "is now a replica of")  # nothing is left to do
        self.gives(self.add(server, 2), FAILED, "is already a replica of %s" % primary, "node remove")

        self.good(self.remove(server), "Removed node %s from the cluster and deleted its data" % server.addr)
        self.assertNotIn(server.addr, self.primary(1)[1])
        self.assertEqual((server("DBSIZE"), len(server("CLUSTER", "NODES").splitlines())), (0, 1))
        for node in self.cluster.nodes:
            self.assertNotIn(b":%d@" % server.port, node("CLUSTER", "NODES"))
        self.gives(self.remove(server), FAILED, "is not part of the cluster")
        self.good(self.add(server, 2), "is in sync")  # at once, though the nodes keep its old id away for a minute
        self.good(self.remove(server))

    def test_what_was_interrupted_goes_on(self):
        primary = self.node(self.primary(2)[0])
        server = self.fresh()
        primary("CLUSTER", "MEET", harness.HOST, server.port, server.bus_port)
        self.good(self.add(server, 2), "is in sync")
        known = server("CLUSTER", "MYID")
        for node in self.cluster.nodes:
            node("CLUSTER", "FORGET", known)
        self.good(self.remove(server), "from the cluster and deleted its data")
        self.assertEqual(len(server("CLUSTER", "NODES").splitlines()), 1)

    def test_what_must_not_be_removed(self):
        primary, (replica,) = self.primary(1)
        self.gives(self.cli("node", "remove", primary), FAILED, "is a primary with 8192 slots", "keyway-cli failover")
        self.gives(self.cli("node", "remove", replica), FAILED, "is the last replica of %s" % primary, "--yes")
        done = self.cli("node", "remove", replica, "--yes", "--username", "nobody", env={"KEYWAY_CLUSTER_PASSWORD": "wrong"})
        self.assertEqual((done.returncode, done.stdout.count("WRONGPASS")), (FAILED, len(self.cluster.nodes)), done.stdout)
        self.assertEqual(self.primary(1), (primary, [replica]))

    def test_a_dead_replica_is_removed(self):
        primary, _ = self.primary(1)
        server = self.fresh()
        self.good(self.add(server))
        server.kill(signal.SIGKILL)
        self.good(self.remove(server), "from the cluster, but could not reset it")
        self.assertNotIn(server.addr, self.primary(1)[1])

    def test_who_has_the_address_of_a_dead_replica_is_left_alone(self):
        stranger = Cluster(primaries=1, replicas=1)
        self.addCleanup(stranger.stop)
        stranger.nodes[0]("SET", "theirs", 1)
        server, heir = self.fresh(), stranger.nodes[1]
        self.good(self.add(server))
        known = heir("CLUSTER", "MYID")
        server.kill(signal.SIGKILL)
        heir.kill()
        heir.port = server.port  # its bus port is its own: the nodes do not meet it
        heir.start()
        wait_until(lambda: heir("DBSIZE") == 1, 20, "it to have its data")
        done = self.remove(server)
        self.assertEqual((heir("CLUSTER", "MYID"), heir("DBSIZE")), (known, 1))
        self.good(done, "A different node is now running at %s" % server.addr, "Removed node")

    def test_what_is_no_new_node(self):
        primary, (replica,) = self.primary(1)
        self.gives(self.cli("node", "add", primary, "--replica-of", 1), FAILED, "is the primary of that shard.")
        self.gives(self.cli("node", "add", self.primary(2)[0], "--replica-of", 1), FAILED, "owns 8192 slots")
        self.gives(self.cli("node", "add", "127.0.0.1:%d" % free_port(), "--replica-of", 1), FAILED, "refused")
        self.gives(self.cli("node", "add", replica), USAGE, "--replica-of NODE")
        full = self.fresh()
        full("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        wait_until(lambda: full("SET", "a", 1) == b"OK", 20, "a node alone to serve")
        self.gives(self.add(full), FAILED, "owns 16384 slots")
        full("CLUSTER", "DELSLOTSRANGE", 0, 16383)
        self.gives(self.add(full), FAILED, "contains keys", "FLUSHALL")
        self.gives(self.add(self.fresh(masterauth="wrong")), FAILED, "unable to authenticate to its primary", "masterauth")
        stranger = Cluster(primaries=1, replicas=1)
        self.addCleanup(stranger.stop)
        self.gives(self.add(stranger.nodes[1]), FAILED, "belongs to another cluster")
        plain = Server().start()
        self.addCleanup(plain.kill)
        self.gives(self.add(plain), FAILED, "not in cluster mode", "cluster-enabled yes")


class Release(FailoverTest):
    """The metadata service is gone for good."""

    def settings(self, node):
        return [node("CONFIG", "GET", name)[1] for name in ("cluster-replica-no-failover", "busy-reply-threshold")]

    def test_elections_are_given_back(self):
        nodes = self.cluster.nodes
        wait_until(lambda: all(self.settings(node) == [b"yes", b"300"] for node in nodes), 10, "the nodes to be taken care of")
        self.gives(self.cli("detach", "--nodes", nodes[1].addr), FAILED, "The metadata service", "detach` without --nodes")
        self.assertEqual(self.settings(nodes[0]), [b"yes", b"300"])
        self.meta.leader().kill()
        try:
            nodes[0].freeze()
            self.gives(self.cli("detach", "--nodes", nodes[1].addr), FAILED, "3 of 4 nodes", "Run this command again")
            nodes[0].thaw()
            self.good(self.cli("detach", "--nodes", nodes[1].addr), "built-in failover on 4 of 4 nodes")
            for node in nodes:
                self.assertEqual(self.settings(node), [b"no", b"5000"])
        finally:
            nodes[0].thaw()
            self.meta.heal()
