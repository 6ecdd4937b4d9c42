"""Nodes that return with their data at a new IP address, as pods do. Each address is on the loopback interface, and
tests/tools/names_shim.c stands in for DNS. tests/containers/ repeats this in network namespaces, with the Helm chart.
"""

import itertools
import os
import re
import signal
import subprocess
import unittest

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs

SHIM = harness.bin_path("libnames_shim.so")
_hosts = ("127.0.0.%d" % number for number in itertools.count(2))


def move(node, host=None):
    """Changes the address at which a stopped node starts. It has no cluster-announce-ip, so it reports its old one."""
    node.machine = harness.Machine()
    node.machine.host = host or next(_hosts)
    node.config.update({"bind": node.machine.host, "bind-source-addr": node.machine.host})


def publish(path, names):
    """Replaces the shim's file with these (name, address) pairs."""
    with open(path + ".new", "w") as f:
        f.writelines("%s %s\n" % pair for pair in names)
    os.replace(path + ".new", path)


@unittest.skipUnless(os.path.exists(SHIM), "this build cannot preload the resolver shim")
class TestWithMetadataService(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 1, 60000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.names = os.path.join(harness.temp_dir("names"), "hosts")
        cls.publish_names()
        env = dict(os.environ, LD_PRELOAD=SHIM, NAMES_SHIM_FILE=cls.names)
        names = " ".join("port-%d:%d" % (node.port, node.port) for node in cls.cluster.nodes)
        cls.meta = MetaCluster(1, {"cluster-nodes": names}, env=env)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.proxy = harness.Proxy(directives={"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET})

    @classmethod
    def tearDownClass(cls):
        cls.proxy.stop()

    @classmethod
    def publish_names(cls):
        publish(cls.names, [("port-%d" % node.port, node.machine.host) for node in cls.cluster.nodes])

    def recorded(self):
        return {node["id"]: node for node in map(pairs, self.meta.leader().keyway("NODES"))}

    def wait_recovered(self):
        expected = {node.id: node.addr for node in self.cluster.nodes}
        wait_until(lambda: {i: node["address"] for i, node in self.recorded().items()} == expected, 60, "the new addresses")
        for node in self.cluster.nodes:

            def listed(node=node):
                return {line.split()[0]: line.split()[1].split("@")[0] for line in node("CLUSTER", "NODES").decode().splitlines()}

            wait_until(lambda: listed() == expected, 60, "node %s to know the new addresses" % node.addr)
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 2, 60, "the replicas to reconnect")

    def test_every_node_moves_while_the_service_is_down(self):
        keys = [self.cluster.key(shard) for shard in range(2)]
        with self.proxy.client() as c:
            wait_until(lambda: c.ok("MSET", keys[0], "a", keys[1], "b"), 30, "the proxy to serve")
            self.meta.nodes[0].terminate()
            for node in self.cluster.nodes:
                node.kill(signal.SIGTERM)
            for node in self.cluster.nodes:
                move(node)
                node.start()
            self.publish_names()
            self.meta.heal()
            self.wait_recovered()
            wait_until(lambda: c.ok("MGET", *keys) == [b"a", b"b"], 30, "the proxy to follow")

    def test_node_is_not_mistaken_for_the_one_whose_address_it_took(self):
        gone, other = [node for node in self.cluster.nodes if node.info("replication")["role"] == "slave"]
        other.kill(signal.SIGTERM)
        gone.kill(signal.SIGTERM)
        hosts = gone.machine.host, other.machine.host
        gone.port, other.port, gone.bus_port, other.bus_port = other.port, gone.port, other.bus_port, gone.bus_port
        move(other, hosts[0])
        move(gone, hosts[1])
        self.publish_names()
        other.start()

        # The monitors of both nodes now poll the same process.
        wait_until(lambda: self.recorded().get(other.id, {}).get("address") == other.addr, 60, "the new address")
        polls = other.calls("info")
        wait_until(lambda: other.calls("ping") > 60 and other.calls("info") > polls, 60, "the leader to poll the node")
        self.assertNotEqual(self.recorded().get(gone.id, {}).get("reachable"), 1)
        argv = [harness.bin_path("keyway-cli"), "node", "remove", other.addr, "--yes", "--meta", self.meta.nodes[0].addr]
        done = subprocess.run(argv, env=dict(os.environ, KEYWAY_META_SECRET=SECRET), capture_output=True, text=True)
        self.assertIn("both listed at that address", done.stderr)
        gone.start()
        self.wait_recovered()


def ordered_primary(node):
    return node.info("keyway").get("keyway_order_primary")


class TestAddressOfAReplacedPrimary(unittest.TestCase):
    """`stranger` is a replica of `own`. It takes the address of `old`, the former primary of another shard."""

    def setUp(self):
        cluster = self.cluster = harness.Cluster(2, 1, 60000)
        self.addCleanup(cluster.stop)
        self.meta = MetaCluster(1, {"cluster-nodes": " ".join(cluster.addresses())})
        self.addCleanup(self.meta.close)
        self.meta.attach(cluster)
        self.meta.wait_in_sync()
        replicas = [node for node in cluster.nodes if node.info("replication")["role"] == "slave"]
        wait_until(lambda: all(map(ordered_primary, replicas)), 30, "the orders")
        # A node accepts only an order with a later term.
        self.stranger, self.successor = sorted(replicas, key=lambda node: int(node.info("keyway")["keyway_order_term"]))
        self.own, self.old = (cluster.by_id(ordered_primary(node)) for node in (self.stranger, self.successor))
        self.old.kill()
        wait_until(lambda: ordered_primary(self.successor) == self.successor.id, 30, "the failover")

    def stop_and_move(self):
        self.stranger.kill(signal.SIGTERM)
        self.stranger.port, self.stranger.bus_port = self.old.port, self.old.bus_port

    @pytest.mark.core
    @pytest.mark.long
    def test_loading_node_does_not_get_the_order_of_another_shard(self):
        """It would replace its keys with those of that shard, and never return to its own."""
        tag = self.cluster.tag(self.cluster.nodes.index(self.own))
        with self.own.client() as c:
            c.pipeline([("SET", "{%s}%d" % (tag, i), os.urandom(1024)) for i in range(400)] + [("WAIT", 1, 0)])
        self.stranger("SAVE")
        self.stop_and_move()
        self.stranger.config.update({"appendonly": "no", "key-load-delay": 10000, "loading-process-events-interval-bytes": 1024})
        self.stranger.start()
        wait_until(lambda: self.stranger.info("persistence")["loading"] == "0", 60, "the node to load its keys")
        self.assertEqual(ordered_primary(self.stranger), self.own.id)
        self.assertEqual(self.stranger("DBSIZE"), 400)

    def test_node_of_another_shard_ignores_the_successor(self):
        """The successor keeps sending its order to the old address, until a reply shows that another node has it."""
        successor, stranger = self.successor, self.stranger

        def sent():
            return int(re.search(rb"module_sent:(\d+)", successor("CLUSTER", "INFO"))[1])

        self.meta.nodes[0].terminate()
        self.stop_and_move()
        successor.freeze()
        stranger.start()
        stranger.freeze()
        successor.thaw()
        before = sent()
        wait_until(lambda: sent() > before + 10, 30, "the successor to send its order")
        stranger.thaw()
        wait_until(lambda: b"noaddr" in successor("CLUSTER", "NODES"), 30, "the successor to notice")
        self.assertEqual(ordered_primary(stranger), self.own.id)


class TestSwappedPrimaries(unittest.TestCase):
    """Two of three primaries swap their addresses."""

    def setUp(self):
        self.cluster = harness.Cluster(3, 0, 60000)
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1, {"cluster-nodes": " ".join(self.cluster.addresses())})
        self.addCleanup(self.meta.close)
        self.meta.leader().keyway("ATTACH", self.cluster.nodes[0]("CLUSTER", "NODES"))
        self.proxy = harness.Proxy(directives={"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(self.proxy.stop)
        self.c = self.proxy.client()
        self.addCleanup(self.c.close)
        self.keys = [self.cluster.key(shard).encode() for shard in range(3)]
        for key in self.keys:
            wait_until(lambda: self.c.ok("SET", key, 1), 30, "the proxy to serve")

    def stop_and_swap(self):
        a, b = self.cluster.nodes[:2]
        a.kill(signal.SIGTERM)
        b.kill(signal.SIGTERM)
        a.port, b.port, a.bus_port, b.bus_port = b.port, a.port, b.bus_port, a.bus_port
        return a, b

    def test_scan_does_not_take_one_shard_for_another(self):
        a, b = self.stop_and_swap()
        b.start()
        cursor, found = b"0", set()

        def scan():
            nonlocal cursor
            cursor, keys = self.c.ok("SCAN", cursor, "COUNT", 1)
            found.update(keys)
            return cursor

        wait_until(scan, 60, "a reply from the first shard's old address")
        self.assertEqual(found, set())
        a.start()
        wait_until(lambda: scan() == b"0", 60, "the scan to finish")
        self.assertEqual(found, set(self.keys))

    def test_database_wide_commands_do_not_skip_a_shard(self):
        a, b = self.stop_and_swap()
        b.start()
        wait_until(lambda: self.c.ok("GET", self.keys[1]), 60, "the second shard to serve at the first one's address")
        for command in (("DBSIZE",), ("KEYS", "*"), ("RANDOMKEY",)):
            self.assertIsInstance(self.c(*command), harness.ReplyError, command)
        a.start()
        wait_until(lambda: self.c("DBSIZE") == 3, 60, "all shards to serve")
        self.assertEqual(sorted(self.c.ok("KEYS", "*")), sorted(self.keys))

    @pytest.mark.core
    @pytest.mark.long
    def test_no_shard_is_skipped_without_the_service(self):
        """The other nodes erase the address of the first primary when they find the second one there."""
        self.meta.leader().keyway("DETACH")
        self.meta.leader().kill()
        _, b = self.stop_and_swap()
        b.start()
        survivor = self.cluster.nodes[2]
        for node in (b, survivor):
            wait_until(lambda node=node: b"noaddr" in node("CLUSTER", "NODES"), 60, "the address to be erased")
        proxy = harness.Proxy(directives={"cluster-nodes": [b.addr, survivor.addr]})
        self.addCleanup(proxy.stop)
        with proxy.client() as c:
            for command in (("DBSIZE",), ("KEYS", "*"), ("RANDOMKEY",), ("SCAN", 0)):
                wait_until(lambda command=command: "missed a shard" in str(c(*command)), 20, "%s to fail" % command[0])

    def test_migration_follows_its_nodes(self):
        source, target = self.cluster.nodes[0], self.cluster.nodes[2]
        leader = self.meta.leader()
        target("CLIENT", "PAUSE", 600000, "WRITE")
        leader.keyway("RESHARD", "SLOTS", harness.slot_of(self.keys[0]), "FROM", source.id, "TO", target.id)
        wait_until(lambda: target.info("clients")["blocked_clients"] != "0", 30, "the migration to reach the target")
        for node in self.stop_and_swap():
            node.start()
        target("CLIENT", "UNPAUSE")
        target("CONFIG", "SET", "cluster-node-timeout", 2000)  # After the swap, Valkey marks the primary as failed for twice this.
        wait_until(lambda: leader.keyway("OPS") == [], 60, "the migration to finish")
        wait_until(lambda: b"cluster_state:ok" in target("CLUSTER", "INFO"), 30, "the target to serve")
        self.assertEqual(target("GET", self.keys[0]), b"1")


@unittest.skipUnless(os.path.exists(SHIM), "this build cannot preload the resolver shim")
class TestMetadataNodes(unittest.TestCase):
    def test_every_metadata_node_moves_behind_a_running_proxy(self):
        names = os.path.join(harness.temp_dir("names"), "hosts")
        env = dict(os.environ, LD_PRELOAD=SHIM, NAMES_SHIM_FILE=names)
        meta = MetaCluster(3, env=env, start=False)
        self.addCleanup(meta.close)
        peers = " ".join("%d=meta-%d:%d:%d" % (node.id, node.id, node.port, node.raft_port) for node in meta.nodes)

        def start_at_new_addresses():
            for node in meta.nodes:
                node.machine = harness.Machine()
                node.machine.host = next(_hosts)
                node.directives.update({"peers": peers, "announce": "meta-%d" % node.id})
            publish(names, [("meta-%d" % node.id, node.machine.host) for node in meta.nodes])
            meta.start()

        start_at_new_addresses()
        meta.wait_format_level()
        cluster = harness.Cluster(1, 0)
        self.addCleanup(cluster.stop)
        meta.attach(cluster)
        directives = {"meta-nodes": ["meta-%d:%d" % (node.id, node.port) for node in meta.nodes], "meta-secret": SECRET}
        proxy = harness.Proxy(directives=directives, env=env)
        self.addCleanup(proxy.stop)
        with proxy.client() as c:
            token = wait_until(lambda: c.ok("LOCK", "ACQUIRE", "before", "OWNER", "ann", "PX", 600000), 60, "a lock")
            for node in meta.nodes:
                node.kill()
            start_at_new_addresses()
            later = wait_until(lambda: c.ok("LOCK", "ACQUIRE", "after", "OWNER", "ann", "PX", 600000), 60, "the proxy to follow")
            self.assertGreater(later, token)


class TestReplicaOfMovedPrimary(unittest.TestCase):
    def test_replica_that_learned_the_address_from_gossip_reconnects(self):
        cluster = harness.Cluster(2, 1, 600000)
        self.addCleanup(cluster.stop)
        replica = next(node for node in cluster.nodes if node.info("replication")["role"] == "slave")
        primary = next(node for node in cluster.nodes if node.port == int(replica.info("replication")["master_port"]))
        for node in (replica, primary):
            node.kill(signal.SIGTERM)
            move(node)
        # A node accepts an address from gossip only for a peer that has timed out, so the replica learns it first.
        primary.start()
        replica.start()
        replica("CONFIG", "SET", "cluster-node-timeout", 1000)
        wait_until(lambda: "%s %s@" % (primary.id, primary.addr) in replica("CLUSTER", "NODES").decode(), 60, "the gossip")
        replica("CONFIG", "SET", "cluster-node-timeout", 600000)
        if replica.info("replication")["master_host"] == primary.machine.host:
            self.skipTest("this server follows the address by itself")

        meta = MetaCluster(1)
        self.addCleanup(meta.close)
        witness = next(node for node in cluster.nodes if node not in (primary, replica))
        wait_until(lambda: all(node.addr in witness("CLUSTER", "NODES").decode() for node in cluster.nodes), 60, "the new addresses")
        meta.leader().keyway("ATTACH", witness("CLUSTER", "NODES"))
        wait_until(lambda: replica.info("replication")["master_link_status"] == "up", 60, "the replica to reconnect")
        self.assertEqual(replica.info("replication")["master_host"], primary.machine.host)


class TestWithoutMetadataService(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 0, 60000)
        cls.addClassCleanup(cls.cluster.stop)

    def test_proxy_follows_a_node_that_reports_its_old_address(self):
        node, key = self.cluster.nodes[0], self.cluster.key(0)
        with self.start_proxy(nodes=self.cluster.addresses()).client() as c:
            c.ok("SET", key, "v")
            old = node.addr
            node.kill(signal.SIGTERM)
            move(node)
            node.start()
            wait_until(lambda: c.ok("GET", key) == b"v", 30, "the proxy to follow")
            self.assertRegex(node("CLUSTER", "NODES").decode(), r"%s@\S+ myself" % old)
            polls = node.calls("cluster|nodes")
            wait_until(lambda: node.calls("cluster|nodes") >= polls + 2, 30, "the proxy to read the node's own view")
            self.assertIn("primary=" + node.addr, c.ok("INFO", "keyway").decode())
