"""A proxy that stops responding expires, and key family changes then proceed. If it was only frozen or partitioned, its
lease keeps it from using the old families. See docs/decisions/0013-families.md.
"""

import contextlib
import select
import signal
import socket
import socketserver
import subprocess
import threading
import time

import pytest

import harness
import web
from harness import wait_until
from meta_harness import MetaCluster, pairs

CHANGE = ("KEYWAY", "FAMILY", "SET", "l", "limiter:{*}:*")
NO_LEASE = "CLUSTERDOWN This proxy cannot reach the metadata service"


class Gate(socketserver.ThreadingTCPServer):
    """Relays connections to a metadata node while `is_open` is set, and hides the node's own address from the proxy."""

    daemon_threads = True

    def __init__(self, port):
        super().__init__((harness.HOST, harness.free_port()), None)
        self.port, self.is_open = port, True
        self.addr = "%s:%d" % self.server_address
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def finish_request(self, client, _address):
        real = b"%s:%d" % (harness.HOST.encode(), self.port)
        with contextlib.suppress(OSError), socket.create_connection((harness.HOST, self.port)) as node:
            while (data := (source := select.select([client, node], [], [])[0][0]).recv(65536)) and self.is_open:
                (client if source is node else node).sendall(data.replace(real, self.addr.encode()))

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Expiry(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        pass

    def setUp(self):
        self.cluster = harness.Cluster(3, node_timeout=15000)
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.node = self.meta.nodes[0]

    def registered(self):
        return {p["address"] for p in map(pairs, self.node.keyway("PROXIES"))}

    def start(self, meta=None, **directives):
        proxy = self.start_proxy({"meta-nodes": meta or self.node.addr, "meta-secret": self.meta.secret, "workers": 2, **directives})
        proxy.addr = "127.0.0.1:%d" % proxy.port
        wait_until(lambda: proxy.addr in self.registered(), 20, "the proxy to register")
        return proxy

    def set_family(self, proxy):
        argv = [harness.bin_path("keyway-cli"), "families", "set", *CHANGE[3:], "--proxy", proxy.addr]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=120)
        self.assertEqual(done.returncode, 0, done.stderr)

    def expire_early(self, proxies):
        """A registration expires after 7 seconds instead of 30 once another one has the same address."""
        with self.node.raw() as m:

            def only_successors():
                for proxy in proxies:
                    m.ok("KEYWAY", "PROXY", "REGISTER", "next-%d" % proxy.port, proxy.addr, "v", 1, 0)
                listed = [p["id"] for p in map(pairs, self.node.keyway("PROXIES")) if p["address"] in {proxy.addr for proxy in proxies}]
                return len(listed) == len(proxies)

            wait_until(only_successors, 45, "the proxies to expire")
            for proxy in proxies:
                m.ok("KEYWAY", "PROXY", "REMOVE", "next-%d" % proxy.port)

    @pytest.mark.asan
    def test_change_proceeds_without_killed_frozen_and_partitioned_proxies(self):
        gate, metrics_port = self.enterContext(Gate(self.node.port)), harness.free_port()
        healthy, killed = self.start(), self.start()
        partitioned = self.start(gate.addr, **{"request-timeout": 1000, "metrics-port": metrics_port})
        frozen = self.start(**{"request-timeout": 600000})  # last, so that it usually freezes before its first renewal
        c, sleeper, stranded, queued = (self.enterContext(p.client()) for p in (healthy, frozen, partitioned, partitioned))
        sleeper.ok("SET", "k", 1)
        queued.pipeline([("MULTI",), ("SET", "limiter:3:a", "stale")])
        killed.kill()
        frozen.proc.send_signal(signal.SIGSTOP)
        self.addCleanup(frozen.proc.send_signal, signal.SIGCONT)
        gate.is_open = False
        self.expire_early([killed, frozen, partitioned])

        # The partition has outlasted a lease, but the shards renew it as long as nothing changes.
        wait_until(lambda: stranded.ok("GET", "k") == b"1", 20, "the partitioned proxy to serve")
        c.ok(*CHANGE)
        c.ok("SET", "limiter:1:a", 10)
        self.assertError(stranded("INCR", "limiter:1:a"), NO_LEASE)
        self.assertError(stranded("SET", "limiter:2:a", b"v" * 2_000_000), NO_LEASE)
        self.assertError(queued("EXEC"), "EXECABORT")
        self.assertEqual(web.get(metrics_port, "/readyz").text, "key families are not confirmed\n")
        stranded.ok("SELECT", 1)  # families do not apply to other databases
        wait_until(lambda: stranded.ok("SET", "limiter:1:a", 1), 20, "a write to database 1")
        stranded.ok("DEL", "limiter:1:a")
        stranded.ok("SELECT", 0)

        sleeper.cmd("INCR", "limiter:1:a")  # waits in the socket, so a worker sees it as soon as the process resumes
        frozen.proc.send_signal(signal.SIGCONT)
        self.assertEqual(sleeper.read(), 11)
        gate.is_open = True
        wait_until(lambda: stranded.ok("GET", "limiter:1:a") == b"11", 20, "the partitioned proxy to recover")
        self.assertEqual(sorted(key for node in self.cluster.nodes for key in node("KEYS", "*limiter*")), [b"limiter:{1}:a"])

        # The revocation is over. A later outage of the service stops none of the proxies.
        self.node.kill()
        wait_until(lambda: all(int(p.info("metadata")["meta_last_seen_ms"]) > 6500 for p in (healthy, frozen, partitioned)), 30, "a lease to pass")
        for client in (c, sleeper, stranded):
            wait_until(lambda: client.ok("GET", "limiter:1:a") == b"11", 20, "the proxy to serve")

    def test_change_right_after_a_crash_and_restart(self):
        proxy = self.start()
        proxy.kill()
        proxy.start()
        self.set_family(proxy)

    def test_outage_of_the_service_does_not_stop_a_proxy(self):
        """Neither does a long pause during the outage, an old epoch, or a user that may not read the epoch."""
        library = "#!lua name=keyway_epoch\nredis.register_function('keyway_epoch', function() end)\n-- 5"
        for node in self.cluster.nodes:
            node("FUNCTION", "LOAD", library)
            node("ACL", "SETUSER", "limited", "on", ">secret", "~*", "&*", "+@all", "-function|list")
        patient = {"request-timeout": 60000}
        proxies = self.start(**patient), self.start(**patient, **{"cluster-username": "limited", "cluster-password": "secret"})
        clients = [self.enterContext(proxy.client()) for proxy in proxies]
        wait_until(lambda: all(int(proxy.info("server")["uptime_in_seconds"]) >= 5 for proxy in proxies), 30, "the initial leases to be renewed")
        for proxy in proxies:
            proxy.proc.send_signal(signal.SIGSTOP)
            self.addCleanup(proxy.proc.send_signal, signal.SIGCONT)
        self.node.kill()
        time.sleep(5.5)  # longer than a lease
        for proxy, c in zip(proxies, clients):
            c.cmd("SET", "k", 1)
            proxy.proc.send_signal(signal.SIGCONT)
            self.assertEqual(c.read(), b"OK")

    @pytest.mark.slow
    def test_killed_proxy_expires_without_a_successor(self):
        survivor, killed = self.start(), self.start()
        c = self.enterContext(survivor.client())
        killed.kill()
        self.assertIn("expires after 30 seconds", c(*CHANGE).text)
        wait_until(lambda: killed.addr not in self.registered(), 45, "the proxy to expire")
        with self.cluster.nodes[0].client() as node:
            node.ok("CONFIG", "SET", "maxmemory", 1)
            self.assertError(c(*CHANGE), "ERR Cannot revoke the lease of an expired proxy")
            node.ok("CONFIG", "SET", "maxmemory", 0)
        self.set_family(survivor)
