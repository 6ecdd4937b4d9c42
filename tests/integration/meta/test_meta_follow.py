"""The proxy follows the metadata service, with real Redis nodes and one or three metadata nodes. The proxy is
configured with only `meta-nodes`, except in tests of `cluster-nodes`.
"""

import re
import threading

import pytest

import harness
import meta_harness
from harness import HOST, Proxy, ReplyError, SlotMigration, free_port, wait_until
from meta_harness import MetaCluster, pairs

# Hang guard for topology changes, which the Redis nodes first have to agree on.
MAP_S = 20.0


def nodes_text(cluster):
    return cluster.nodes[0]("CLUSTER", "NODES")


class FollowTest(harness.ProxyTest):
    """A cluster attached to METAS metadata nodes, and a proxy that is configured with only their addresses."""

    METAS = 3
    PRIMARIES = 2
    NODE_TIMEOUT = 5000
    SECRET = meta_harness.SECRET
    SEEDS = None
    META_PROXY = True
    PROXY_DIRECTIVES = {}

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(cls.PRIMARIES, cls.REPLICAS, cls.NODE_TIMEOUT)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(cls.METAS, secret=cls.SECRET)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.leader().keyway("ATTACH", nodes_text(cls.cluster))
        if cls.META_PROXY:
            cls.proxy = cls.new_proxy()

    @classmethod
    def new_proxy(cls, directives=None, nodes=None, wait=True):
        settings = {"meta-nodes": cls.meta.addresses(), "workers": 2, **cls.PROXY_DIRECTIVES}
        if cls.SECRET:
            settings["meta-secret"] = cls.SECRET
        settings.update(directives or {})
        return Proxy(nodes, {name: value for name, value in settings.items() if value is not None}, wait=wait)

    @classmethod
    def tearDownClass(cls):
        if cls.proxy is not None:
            cls.proxy.stop()

    def setUp(self):
        self.meta.heal()
        if self.proxy is not None:
            wait_until(lambda: self.meta_field("meta_link") == "up", 10, "the proxy to follow")

    def meta_field(self, name, proxy=None):
        return (proxy or self.proxy).info("metadata").get(name)

    def start(self, directives=None, nodes=None, wait=True):
        proxy = self.new_proxy(directives, nodes, wait)
        self.addCleanup(proxy.stop)
        return proxy

    def followed(self, proxy=None):
        addr = self.meta_field("meta_node", proxy)
        return next(node for node in self.meta.nodes if node.addr == addr)

    def connected_to_other(self, old):
        info = self.proxy.info("metadata")  # read both at once: the address may belong to a connection attempt
        return info["meta_link"] == "up" and info["meta_node"] != old.addr

    def map_version(self):
        return self.meta.leader().status()["map_version"]

    def assert_serves(self, c, mark):
        """Writes and reads a key on every shard through the proxy."""
        for shard in range(self.PRIMARIES):
            key = self.cluster.key(shard, "%s-%d" % (mark, shard))
            self.assertEqual(c("SET", key, mark), b"OK")
            self.assertEqual(c("GET", key), to_bytes(mark))


def to_bytes(text):
    return text.encode()


@pytest.mark.core
class OneNode(FollowTest):
    METAS = 1
    SECRET = ""

    def test_the_cluster_is_found_by_the_map_alone(self):
        c = self.client()
        self.assert_serves(c, "one")
        self.assertEqual(c.ok("CONFIG", "GET", "meta-nodes"), [b"meta-nodes", self.meta.nodes[0].addr.encode()])
        info = self.proxy.info("metadata")
        self.assertEqual(info["meta_configured"], "1")
        self.assertEqual(info["meta_link"], "up")
        self.assertEqual(info["meta_node"], self.meta.nodes[0].addr)
        wait_until(lambda: self.meta_field("meta_leader") == self.meta.nodes[0].addr, 15, "the leader to be known")
        wait_until(lambda: int(self.meta_field("meta_map_version")) == self.map_version(), 15, "the newest map")
        seen_ms = wait_until(lambda: int(self.meta_field("meta_last_seen_ms")), 15, "the last heartbeat to age")
        wait_until(lambda: int(self.meta_field("meta_last_seen_ms")) < max(seen_ms, 100), 15, "a heartbeat to reset the age")
        self.assertEqual(info["meta_reconnects"], "0")

    def test_traffic_continues_without_service(self):
        meta = self.meta.nodes[0]
        meta.kill()
        wait_until(lambda: self.meta_field("meta_link") == "down", 15, "the loss to be seen")
        self.assertNotEqual(self.meta_field("meta_last_error"), "")
        c = self.client()
        self.assert_serves(c, "alone")
        wait_until(lambda: isinstance(c("KEYWAY", "STATUS"), ReplyError), 15, "the outage to be reported")
        self.assertError(c("KEYWAY", "STATUS"), "ERR No metadata node is reachable")
        meta.start()
        wait_until(lambda: self.meta_field("meta_link") == "up", 15, "the proxy to reconnect")
        self.assert_serves(c, "again")
        # logged asynchronously
        wait_until(lambda: "Reconnected to metadata node" in self.proxy.log(), 15, "the reconnect to be logged")

    def test_map_routes_requests_when_cluster_command_is_denied(self):
        for node in self.cluster.nodes:
            node("ACL", "SETUSER", node.user, "-cluster")
            self.addCleanup(node, "ACL", "SETUSER", node.user, "+cluster")
        proxy = self.start()
        with proxy.client() as c:
            self.assert_serves(c, "by-the-map")
        shards = self.shard_lines(proxy)
        self.assertEqual([line.split("state=")[1] for line in shards], ["unreachable"] * self.PRIMARIES)
        wait_until(lambda: proxy.log().count("CLUSTER NODES failed") == len(self.cluster.nodes), 10, "the errors to be logged")
        with proxy.client() as c:
            self.assert_serves(c, "still")

    @staticmethod
    def shard_lines(proxy):
        with proxy.client() as c:
            text = c.ok("INFO", "keyway").decode()
        return [line for line in text.split("\r\n") if line.startswith("shard") and "primary=" in line]


class NoService(harness.ProxyTest):
    PRIMARIES = 1

    def test_without_meta_nodes(self):
        c = self.client()
        for args in (["STATUS"], ["LINEAR", "STATUS"], ["CONFIG", "SET", "a", "b"], ["nonsense"]):
            self.assertError(c("KEYWAY", *args), "ERR No metadata service is configured. Set 'meta-nodes'")
        self.assertError(c("KEYWAY"), "ERR wrong number of arguments for 'keyway' command")
        info = self.proxy.info("metadata")
        self.assertEqual((set(info), info["meta_configured"]), ({"proxy_id", "meta_configured"}, "0"))

    def test_command_reports_keyway_only_by_name(self):
        c = self.client()
        self.assertEqual(c.ok("COMMAND", "INFO", "keyway")[0][:2], [b"keyway", -2])
        self.assertNotIn(b"keyway", c.ok("COMMAND", "LIST"))
        node = self.cluster.nodes[0]
        hidden = node("COMMAND", "LIST", "FILTERBY", "MODULE", "keyway")
        self.assertEqual(c.ok("COMMAND", "COUNT"), node("COMMAND", "COUNT") - len(hidden))

    def test_bad_settings(self):
        for args, arg in ((["--meta-nodes", "nocolon"], "meta-nodes"), (["--meta-nodes", "a:1 b:x"], "meta-nodes")):
            proxy = Proxy(argv=["--port", str(free_port())] + args, wait=False)
            self.assertEqual(proxy.wait(), 2)
            self.assertIn(arg, proxy.log())


@pytest.mark.tsan
class ThreeNodes(FollowTest):
    REPLICAS = 1
    # If a failover's first election fails, the primary pauses its clients for five seconds.
    PROXY_DIRECTIVES = {"request-timeout": 15000}

    def test_slot_migration_reaches_proxy_as_map_update(self):
        slot = 100
        before = self.map_version()
        move = SlotMigration(self.cluster, slot, self.cluster.primary_of(1)).begin()
        move.move_all()
        move.finish()
        wait_until(lambda: self.map_version() > before, MAP_S, "the service to see it")
        version = self.map_version()
        wait_until(lambda: int(self.meta_field("meta_map_version")) >= version, 15, "the map at the proxy")
        logged = lambda: [int(v) for v in re.findall(r"slot map version (\d+)", self.proxy.log())]
        wait_until(lambda: max(logged(), default=0) >= version, 15, "the log")
        SlotMigration(self.cluster, slot, self.cluster.primary_of(0)).begin().move_all().finish()
        wait_until(lambda: self.map_version() > version, MAP_S, "the service to see it")

    def test_a_failover_reaches_the_proxy_as_a_map(self):
        before = self.map_version()
        _, new = self.cluster.failover(1)

        def in_map():
            shards = self.meta.leader().keyway("SHARDS")
            return any(pairs(shard)["primary"] == new.id for shard in shards)

        wait_until(in_map, MAP_S, "the service to see it")
        version = self.map_version()
        self.assertGreater(version, before)
        wait_until(lambda: int(self.meta_field("meta_map_version")) >= version, 15, "the map at the proxy")
        wait_until(lambda: any(new.addr in line for line in OneNode.shard_lines(self.proxy)), 15, "the proxy to use it")
        self.assert_serves(self.client(), "failed-over")

    def test_the_leader_is_followed(self):
        leader = self.meta.leader()
        wait_until(lambda: self.meta_field("meta_node") == leader.addr, 10, "the proxy to go to the leader")
        wait_until(lambda: self.meta_field("meta_leader") == leader.addr, 15, "the leader to be known")

    def test_reconnects_when_node_is_killed(self):
        wait_until(lambda: self.meta_field("meta_node") == self.meta.leader().addr, 10, "the proxy to go to the leader")
        for _ in range(2):
            old = self.followed()
            reconnects = int(self.meta_field("meta_reconnects"))
            old.kill()
            wait_until(lambda: self.connected_to_other(old), 15, "another node")
            self.assertGreater(int(self.meta_field("meta_reconnects")), reconnects)
            leader = self.meta.wait_leader(other_than=old)
            wait_until(lambda: self.meta_field("meta_node") == leader.addr, 15, "the new leader to be followed")
            old.restart()

    def test_reconnects_when_node_is_frozen(self):
        wait_until(lambda: self.meta_field("meta_node") == self.meta.leader().addr, 10, "the proxy to go to the leader")
        old = self.followed()
        old.stop()
        try:
            wait_until(lambda: self.connected_to_other(old), 15, "another node")
        finally:
            old.cont()

    def test_service_outage_and_recovery(self):
        log_before = len(self.proxy.log())
        stop, failed = threading.Event(), []

        def traffic():
            with self.proxy.client() as c:
                while not stop.is_set():
                    for shard in range(self.PRIMARIES):
                        key = self.cluster.key(shard, "traffic-%d" % shard)
                        if c("SET", key, "x") != b"OK" or c("GET", key) != b"x":
                            failed.append(key)

        worker = harness.Worker(traffic)
        try:
            for node in self.meta.nodes:
                node.kill()
            wait_until(lambda: "Using the topology that the Redis nodes report" in self.proxy.log()[log_before:], 10, "the log")
            self.assertEqual(self.meta_field("meta_link"), "down")
            # The proxy follows topology changes without the service too.
            old, new = self.cluster.failover(0)
            wait_until(lambda: any(new.addr in line for line in OneNode.shard_lines(self.proxy)), 10, "the failover")
            self.meta.start()
            wait_until(lambda: self.meta_field("meta_link") == "up", 15, "the service to be followed again")
            wait_until(lambda: "Reconnected to metadata node" in self.proxy.log()[log_before:], 15, "the reconnect to be logged")
        finally:
            stop.set()
        worker.finish()
        self.assertEqual(failed, [])
        log = self.proxy.log()[log_before:]
        self.assertEqual(log.count("Using the topology that the Redis nodes report"), 1)
        self.assertEqual(log.count("Reconnected to metadata node"), 1)
        version = wait_until(self.map_version, 10, "a map")
        wait_until(lambda: int(self.meta_field("meta_map_version")) >= version, 15, "the map at the proxy")
        self.assert_serves(self.client(), "back")

    def test_members_are_learned(self):
        """A proxy that is configured with one metadata node falls back to the others."""
        first = self.meta.followers()[0]
        proxy = self.start({"meta-nodes": first.addr})
        wait_until(lambda: self.meta_field("meta_leader", proxy) == self.meta.leader().addr, 10, "the leader to be known")
        wait_until(lambda: self.meta_field("meta_node", proxy) == self.meta.leader().addr, 10, "it to be followed")
        first.kill()
        leader = self.followed(proxy)
        leader.stop()
        try:
            wait_until(lambda: self.meta_field("meta_node", proxy) not in (first.addr, leader.addr), 20, "the third")
        finally:
            leader.cont()

    def test_wrong_secret(self):
        proxy = self.start({"meta-secret": "not this one"}, nodes=self.cluster)
        wait_until(lambda: "the secret was rejected" in proxy.log(), 10, "the reason in the log")
        self.assertNotIn("not this one", proxy.log())
        self.assertIn("meta-secret", proxy.log().split("the secret was rejected", 1)[1])
        self.assertEqual(proxy.info("metadata")["meta_link"], "down")
        wait_until(lambda: "WRONGPASS" in proxy.info("metadata")["meta_last_error"], 10, "an attempt that did not time out")
        with proxy.client() as c:
            self.assert_serves(c, "by-seeds")
            self.assertError(c("KEYWAY", "STATUS"), "ERR No metadata node is reachable")

    def test_no_secret(self):
        proxy = self.start({"meta-secret": None}, nodes=self.cluster)
        wait_until(lambda: "a secret is required" in proxy.log(), 10, "the reason in the log")

    def test_cluster_nodes_is_used_when_service_is_unreachable(self):
        proxy = self.start({"meta-nodes": "%s:%d" % (HOST, free_port())}, nodes=self.cluster)
        with proxy.client() as c:
            self.assert_serves(c, "seeds-only")

    def test_the_default_of_cluster_nodes_is_not_used(self):
        proxy = self.start()
        self.assertNotIn("127.0.0.1:7000", proxy.log())


class Forwarding(FollowTest):
    def compare(self, c, *args):
        """Checks that the proxy's reply is byte for byte that of the metadata node it follows."""
        node = self.followed()
        with node.raw() as direct:
            direct.ok("HELLO", c.resp)

            def unchanged():
                """The leader's own work changes the slot map, the warnings and the state of cross-slot writes."""
                direct("KEYWAY", *args)
                before = self.masked(direct.raw)
                c("KEYWAY", *args)
                direct("KEYWAY", *args)
                return self.masked(direct.raw) == before

            wait_until(unchanged, 15, "the service to give the same reply before and after the proxy")
        self.assertEqual(self.masked(c.raw), self.masked(direct.raw), args)

    @staticmethod
    def masked(raw):
        """Masks log indexes, which change because each linearizable read appends an entry."""
        return re.sub(rb"(match_index|applied_index)\r\n:\d+", rb"\1\r\n:", raw)

    def resp_clients(self):
        for resp in (2, 3):
            c = self.client()
            c.ok("HELLO", resp)
            c.resp = resp
            yield c

    def setUp(self):
        super().setUp()
        wait_until(lambda: self.meta_field("meta_node") == self.meta.leader().addr, 10, "the proxy to go to the leader")
        # Wait for the registration, after which there are no more writes.
        wait_until(lambda: len(self.meta.leader().keyway("PROXIES")) == 1, 10, "the proxy to be registered")
        self.meta.wait_applied()

    def test_replies_match_service(self):
        for c in self.resp_clients():
            for args in (["STATUS"], ["SHARDS"], ["SLOTS"], ["OPS"], ["CONFIG", "GET", "*"], ["linear", "slots"]):
                with self.subTest(args=args, resp=c.resp):
                    self.compare(c, *args)
            status = c.ok("KEYWAY", "STATUS")
            self.assertEqual(pairs(status)["role"], "leader")
            self.assertEqual(pairs(status)["shards"], self.PRIMARIES)
            nodes = [pairs(node) for node in c.ok("KEYWAY", "NODES")]
            self.assertEqual({node["id"] for node in nodes}, {node.id for node in self.cluster.nodes})

    def test_errors_match_service(self):
        for c in self.resp_clients():
            for args in (["STATUS", "x"], ["CONFIG"], ["CONFIG", "GET"], ["CONFIG", "SET", "a"]):
                with self.subTest(args=args):
                    reply = c("KEYWAY", *args)
                    self.assertIsInstance(reply, ReplyError)
                    with self.followed().raw() as direct:
                        self.assertEqual(direct("KEYWAY", *args), reply)

    def test_settings_are_changed(self):
        c = self.client()
        self.assertEqual(c("KEYWAY", "CONFIG", "SET", "timeout", "700"), b"OK")
        for found in (c("KEYWAY", "CONFIG", "GET", "time*"), self.meta.leader().keyway("CONFIG", "GET", "timeout")):
            self.assertEqual((found[0], pairs(found[1])["value"]), (b"timeout", "700"))
        self.assertEqual(c("KEYWAY", "config", "del", "timeout", "nosuch"), 1)
        self.assertEqual(c("KEYWAY", "CONFIG", "GET", "timeout"), [])

    def test_other_subcommands_are_rejected(self):
        c = self.client()
        for args in (["PUT", "config", "a", "b"], ["DELETE", "config", "a"], ["ATTACH", "x"], ["DETACH"], ["BACKUP"],
                      ["META", "REMOVE", "1"], ["PROXY", "REMOVE", "x"], ["WATCH"], ["nonsense"], ["CONFIG", "nonsense"],
                      ["LINEAR", "CONFIG", "SET", "a", "b"], ["ID", "0" * 32, "CONFIG", "SET", "a", "b"]):
            with self.subTest(args=args):
                reply = c("KEYWAY", *args)
                self.assertError(reply, "ERR KEYWAY %s is not available through the proxy" % (args[1] if args[0] == "LINEAR" else args[0]))
                self.assertIn("keyway-cli", reply.text)

    def test_in_multi(self):
        c = self.client()
        c.ok("MULTI")
        self.assertEqual(c("KEYWAY", "OPS"), b"QUEUED")
        self.assertEqual(c("EXEC"), [[]])

    def test_replies_keep_their_order(self):
        c = self.client()
        key = self.cluster.key(0)
        replies = c.pipeline([("SET", key, "1"), ("KEYWAY", "CONFIG", "GET", "none"), ("GET", key), ("KEYWAY", "OPS"), ("INCR", key)])
        self.assertEqual(replies, [b"OK", [], b"1", [], 2])
        many = [("KEYWAY", "CONFIG", "GET", "none") if i % 3 else ("ECHO", str(i)) for i in range(300)]
        for i, reply in enumerate(c.pipeline(many)):
            self.assertEqual(reply, [] if i % 3 else b"%d" % i)

    def test_client_disconnects_before_reply(self):
        for _ in range(20):
            c = self.proxy.client()
            c.cmd("KEYWAY", "STATUS")
            c.close()
        self.assert_serves(self.client(), "unhurt")

    def test_request_during_leader_failure(self):
        """A request is neither lost nor applied twice. Without a leader, the client gets an error."""
        c = self.client()
        c.ok("KEYWAY", "CONFIG", "SET", "timeout", "700")
        old = self.followed()
        old.kill()
        reply = c("KEYWAY", "CONFIG", "SET", "timeout", "701")
        if reply != b"OK":
            # The election may outlast the request's timeout.
            self.assertIn(reply.code, ("ERR", "INDOUBT", "NOLEADER", "NOTLEADER"))
        self.meta.wait_leader(other_than=old)
        wait_until(lambda: c("KEYWAY", "CONFIG", "SET", "timeout", "702") == b"OK", 10, "the next leader")
        self.assertEqual(pairs(c.ok("KEYWAY", "CONFIG", "GET", "timeout")[1])["value"], "702")
        old.restart()
        c.ok("KEYWAY", "CONFIG", "DEL", "timeout")


class Registration(FollowTest):
    META_PROXY = False

    def listed(self):
        return {pairs(proxy)["address"]: pairs(proxy) for proxy in self.meta.leader().keyway("PROXIES")}

    def test_proxies_are_listed_and_vanish(self):
        one, two = self.start({"workers": 1}), self.start({"workers": 3})
        addresses = ["%s:%d" % (HOST, proxy.port) for proxy in (one, two)]
        wait_until(lambda: sorted(self.listed()) == sorted(addresses), 10, "both to be listed")
        found = self.listed()
        for proxy, address, workers in ((one, addresses[0], 1), (two, addresses[1], 3)):
            self.assertEqual(found[address]["workers"], workers)
            self.assertEqual(found[address]["id"], proxy.info("metadata")["proxy_id"])
            self.assertEqual(found[address]["version"], proxy.info("keyway")["keyway_version"])
        # The next heartbeat reports the map version.
        wait_until(lambda: {entry["map_version"] for entry in self.listed().values()} == {self.map_version()}, 15, "their versions")
        with one.client() as c:
            self.assertEqual({pairs(entry)["address"] for entry in c.ok("KEYWAY", "PROXIES")}, set(addresses))
        two.terminate()
        two.wait()
        wait_until(lambda: list(self.listed()) == [addresses[0]], 15, "the stopped proxy to be removed")
        harness.stop_process(one.proc)
        one.proc = None
        self.assertEqual(list(self.listed()), [addresses[0]])
        wait_until(lambda: self.listed() == {}, 45, "the killed proxy to expire")
        two.start(wait=True)

    def test_loopback_address_is_not_registered_if_there_is_another(self):
        name = "0x7f.0.0.2"  # stands for a host name, and resolves everywhere
        proxy = self.start({"bind": [HOST, "-192.0.2.1", name]})
        wait_until(lambda: "%s:%d" % (name, proxy.port) in self.listed(), 10, "the other address to be listed")

    def test_wildcard_bind_registers_concrete_address(self):
        proxy = self.start({"bind": "0.0.0.0"})
        wait_until(lambda: "%s:%d" % (HOST, proxy.port) in self.listed(), 10, "the local address of its connection to be listed")
