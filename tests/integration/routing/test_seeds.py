"""Seed addresses in cluster-nodes: DNS failures, and addresses that are not Redis nodes.

Requests fail immediately if no seed can ever work, and the log gives the reason.
"""

import os
import unittest

import harness
from harness import Cluster, Proxy, ProxyTest, ReplyError, Server, free_port, parse_info, spawn, wait_until

SHIM = harness.bin_path("libnames_shim.so")


class Hostnames(ProxyTest):
    """The proxy resolves hostnames from a file, through a preloaded shim."""

    DIRECTIVES = {"connect-timeout": 300, "request-timeout": 4500}  # less than the five seconds that "hang" takes

    def setUp(self):
        if not os.path.exists(SHIM):
            self.skipTest("this build cannot preload the resolver shim")
        self.file = os.path.join(harness.temp_dir("names"), "names")
        self.write_hosts("redis-1 127.0.0.1")

    def write_hosts(self, text):
        with open(self.file + ".new", "w") as f:
            f.write(text + "\n")
        os.replace(self.file + ".new", self.file)

    def named_proxy(self, nodes):
        env = dict(os.environ, LD_PRELOAD=SHIM, NAMES_SHIM_FILE=self.file)
        return self.start_proxy(self.DIRECTIVES, nodes=nodes, env=env)

    def test_cluster_survives_dns_outage(self):
        """The proxy uses IP addresses after discovery, so it can reconnect during a DNS outage."""
        proxy = self.named_proxy(["redis-1:%d" % self.cluster.nodes[0].port])
        keys = [self.cluster.key(shard) for shard in range(3)]
        with proxy.client() as c:
            c.ok("MSET", *[arg for key in keys for arg in (key, "v")])
            shards = [v for k, v in parse_info(c.ok("INFO", "keyway")).items() if k.startswith("shard") and k[5:].isdigit()]
            self.assertEqual(sorted(s.split(",")[0] for s in shards), sorted("primary=" + a for a in self.cluster.addresses()))
            for outage in ("", "redis-1 hang"):
                self.write_hosts(outage)
                for node in self.cluster.nodes:
                    node("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
                self.assertEqual(c("MGET", *keys), [b"v"] * 3)
        self.cluster.flush()



class InvalidSeeds(unittest.TestCase):
    """A seed that is not a Redis node is rejected, and the message says what it is."""

    def proxy(self, nodes, **directives):
        proxy = Proxy(nodes, {"request-timeout": 600000, **{k.replace("_", "-"): v for k, v in directives.items()}}, wait=False)
        self.addCleanup(lambda: proxy.proc and harness.stop_process(proxy.proc))
        return proxy

    def assert_startup_fails(self, proxy, why):
        self.assertEqual(proxy.wait(), 1)
        self.assertIn(why, proxy.log())

    def assert_seed_rejected(self, proxy, why):
        """Asserts that the reason is logged and that a command fails without waiting for request-timeout."""
        wait_until(lambda: why in proxy.log(), 10, "%r in the log" % why)
        with proxy.client() as c:
            reply = c("GET", "k")
        self.assertIsInstance(reply, ReplyError)
        self.assertTrue(reply.text.startswith("CLUSTERDOWN No address in 'cluster-nodes' is a Redis Cluster node"), reply)

    def test_own_address(self):
        """The proxy recognizes itself by any local address that it listens on, and by either port."""
        port, cluster_port = free_port(), free_port()
        for bind, seed, directive in (
            ("127.0.0.1", "127.0.0.1:%d" % port, "port"),
            ("127.0.0.1", "localhost:%d" % port, "port"),
            ("127.0.0.1", "127.0.0.1:%d" % cluster_port, "cluster-port"),
            ("*", "127.0.0.7:%d" % port, "port"),
            ("*", "0.0.0.0:%d" % cluster_port, "cluster-port"),
        ):
            with self.subTest(bind=bind, seed=seed):
                proxy = self.proxy(["127.0.0.1:1", seed], bind=bind, port=port, cluster_port=cluster_port)
                self.assert_startup_fails(proxy, "lists %s, which is this proxy's own '%s'" % (seed, directive))

    def test_standalone_server(self):
        with Server() as server:
            proxy = self.proxy([server.addr], **server.login)
            self.assert_seed_rejected(proxy, "%s, which is a standalone server (set 'cluster-enabled yes'" % server.addr)
            self.assertEqual(proxy.log().count("standalone server"), 1, proxy.log())

    def test_another_proxy(self):
        """Covers the main port, which looks like a standalone server, and the cluster port, which looks like a cluster.
        """
        with harness.SingleNode() as server:
            other = Proxy([server.addr], {"cluster-port": free_port(), **server.login})
            self.addCleanup(other.stop)
            for port in (other.port, other.cluster_port):
                with self.subTest(port=port):
                    self.assert_seed_rejected(self.proxy(["127.0.0.1:%d" % port]), "127.0.0.1:%d, which is another keyway-proxy, not a Redis Cluster node" % port)

    def test_own_address_through_relay(self):
        """The seed is a relay that leads back to the proxy, as a load balancer would."""
        with harness.socket.socket() as relay:
            relay.bind(("127.0.0.1", 0))
            relay.listen()
            port = relay.getsockname()[1]
            proxy = self.proxy(["127.0.0.1:%d" % port])

            def accept_loop():
                while True:
                    try:
                        one = relay.accept()[0]
                        two = harness.socket.create_connection(("127.0.0.1", proxy.port))
                    except OSError:  # the test has closed the relay or stopped the proxy
                        return
                    for a, b in ((one, two), (two, one)):
                        harness.threading.Thread(target=copy, args=(a, b), daemon=True).start()

            def copy(source, target):
                try:
                    while data := source.recv(65536):
                        target.sendall(data)
                    target.close()
                except OSError:
                    pass

            wait_until(proxy._responds, 10, "the proxy")
            harness.threading.Thread(target=accept_loop, daemon=True).start()
            self.assert_seed_rejected(proxy, "127.0.0.1:%d, which is this keyway-proxy itself, not a Redis Cluster node" % port)

    def test_sentinel(self):
        directory = harness.temp_dir("sentinel")
        port = free_port()
        with open(os.path.join(directory, "conf"), "w") as f:
            f.write("port %d\nbind 127.0.0.1\nsentinel monitor m 127.0.0.1 1 1\n" % port)
        with open(os.path.join(directory, "log"), "wb") as log:
            sentinel = spawn([harness.redis_server(), os.path.join(directory, "conf"), "--sentinel"], log, log, cwd=directory)
        self.addCleanup(harness.stop_process, sentinel)
        self.assert_seed_rejected(self.proxy(["127.0.0.1:%d" % port]), "127.0.0.1:%d, which is a Sentinel, not a Redis Cluster node" % port)

    def test_metadata_node(self):
        directory = harness.temp_dir("meta")
        port = free_port()
        data = os.path.join(directory, "data")
        os.mkdir(data)
        peers = "1=127.0.0.1:%d:%d" % (port, free_port())
        argv = [harness.bin_path("keyway-meta"), "--port", str(port), "--dir", data, "--peers", peers]
        with open(os.path.join(directory, "log"), "wb") as log:
            meta = spawn(argv, log, log, cwd=directory)
        self.addCleanup(harness.stop_process, meta)
        self.assert_seed_rejected(self.proxy(["127.0.0.1:%d" % port], **harness.NO_LOGIN), "127.0.0.1:%d, which is a metadata node" % port)

    def test_invalid_seeds_among_cluster_nodes(self):
        """Cluster nodes are used and the other seeds are ignored, including a standalone server."""
        cluster = Cluster(1)
        self.addCleanup(cluster.stop)
        with Server() as plain:
            other = Proxy(cluster)
            self.addCleanup(other.stop)
            proxy = self.proxy(["127.0.0.1:%d" % other.port, plain.addr] + cluster.addresses())
            with wait_until(proxy.client, 10, "the proxy") as c:
                self.assertEqual(c("SET", "k", "v"), b"OK")
                self.assertEqual(c("GET", "k"), b"v")
            self.assertIsNone(plain("GET", "k"))
            wait_until(lambda: "is another keyway-proxy" in proxy.log(), 10, "the proxy in the log")
            wait_until(lambda: "%s, which is a standalone server" % plain.addr in proxy.log(), 10, "the plain server in the log")
