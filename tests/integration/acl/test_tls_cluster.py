"""Nodes, metadata service and proxy without any plain port, run by keyway-cli: failover, slot moves, import."""

import os
import signal
import ssl
import subprocess

import pytest

import harness
import meta_harness
from harness import Client, Server, wait_until
from tls_harness import Authority, TlsOnly

CA, OTHER = Authority(), Authority("other")
ADMIN, STRANGER = CA.issue("admin"), OTHER.issue("stranger")
MACHINE = TlsOnly(CA.issue("server", "IP:127.0.0.1"))


class TlsEverywhere(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 1, 15000, machines=[MACHINE] * 4)
        cls.meta = meta_harness.MetaCluster(3, {"down-after": 10000, "snapshot-entries": 16}, machines=[MACHINE] * 3)
        cls.addClassCleanup(cls.meta.close)
        cls.at_meta("attach", cls.cluster.nodes[0].addr)
        directives = {"meta-nodes": cls.meta.addresses(), "meta-secret": meta_harness.SECRET, "tls-verify-host": "yes"}
        cls.proxy = harness.Proxy(None, {"request-timeout": 30000, **directives}, machine=MACHINE)
        cls.address = "%s:%d" % (harness.HOST, cls.proxy.port)

    @classmethod
    def cli(cls, *args, good=True, **env):
        argv = [harness.bin_path("keyway-cli"), *map(str, args)]
        env = {**os.environ, "KEYWAY_SECRET": meta_harness.SECRET, **env}
        done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=env, cwd=cls.cluster.dir)
        assert good is None or (done.returncode == 0) == good, "%s ended with %d: %s" % (args, done.returncode, done.stdout)
        assert "Sanitizer" not in done.stdout, done.stdout
        return done.stdout

    @classmethod
    def at_meta(cls, *args, **kw):
        return cls.cli(*args, "--meta", ",".join(cls.meta.addresses()), *ADMIN.flags(), **kw)

    @pytest.mark.core
    def test_all_kinds_of_links(self):
        c, listener, blocked, value = self.client(), self.client(), self.client(), os.urandom(12 << 20)
        self.assertTrue(c.pipeline([("SET", "large", value), ("GETDEL", "large")]) == [b"OK", value])
        listener.ok("SUBSCRIBE", "news")
        c.ok("PUBLISH", "news", "hello")
        self.assertEqual(listener.read(), [b"message", b"news", b"hello"])
        blocked.cmd("BLPOP", "jobs", 0)
        c.ok("RPUSH", "jobs", "job")
        self.assertEqual(blocked.read(), [b"jobs", b"job"])
        self.assertIsInstance(c("LOCK", "ACQUIRE", "door", "OWNER", "ann", "PX", 1000), int)

    def test_blocked_clients_do_not_flood_a_node_with_handshakes(self):
        cluster = harness.Cluster(1, machines=[MACHINE])
        self.addCleanup(cluster.stop)
        proxy = self.start_proxy({"workers": 1, "tls-cluster": "yes", "connect-timeout": 60000, **ADMIN.directives()}, cluster)
        node, (c, *clients) = cluster.nodes[0], [proxy.client() for _ in range(61)]
        wait_until(lambda: c.ok("SET", "warm", "up") and all(client("PING") for client in clients))
        before = len(os.listdir("/proc/%d/fd" % proxy.pid))
        node.freeze()
        for client in clients:
            self.addCleanup(client.close)
            client.cmd("BLPOP", "jobs", 0)
        wait_until(lambda: c("CLIENT", "LIST").count(b"cmd=blpop") == 60)
        self.assertLess(len(os.listdir("/proc/%d/fd" % proxy.pid)) - before, 10)
        for client in clients[::2]:
            client.close()
        node.thaw()
        with c:
            c.ok("RPUSH", "jobs", *["job"] * 60)
        self.assertEqual([client.read() for client in clients[1::2]], [[b"jobs", b"job"]] * 30)

    def test_cli_looks_at_everything(self):
        wait_until(lambda: self.address in self.at_meta("status", good=None))
        for words in (["doctor"], ["top", "--once"], ["slots"], ["bigkeys"], ["meta", "list"], ["lock", "list"]):
            wait_until(lambda: "keyway-cli:" not in self.at_meta(*words, good=None), what=words)
        self.at_meta("meta", "backup", "backup")
        self.cli(*ADMIN.flags(), "library", "load", "--port", self.proxy.port)
        files = dict(KEYWAY_TLS_CACERT=CA.cert, KEYWAY_TLS_CERT=ADMIN.cert, KEYWAY_TLS_KEY=ADMIN.key)
        self.cli("databases", "--port", self.proxy.port, KEYWAY_TLS="yes", **files)

    def test_cli_says_why_not(self):
        command = ["databases", "--port", self.proxy.port]
        for flags, said in (
            (["--tls", "--cacert", CA.cert], "certificate required"),
            (STRANGER.flags(), "certificate verify failed"),
            (ADMIN.flags() + ["--verify-host", "--sni", "elsewhere"], "hostname mismatch"),
            (ADMIN.flags()[1:], "requires --tls"),
            (["--tls=true"], "Use 'yes' or 'no'"),
            (["--tls-for", "all"], "proxy, meta and redis"),
        ):
            self.assertIn(said, self.cli(*command, *flags, good=False))
        self.cli(*command, *ADMIN.flags(), "--cacert", OTHER.cert, "--insecure")

    def test_import_from_plain_and_from_tls(self):
        for database, machine, peers in ((1, harness.LOCAL, "proxy"), (2, MACHINE, "proxy,redis")):
            with Server(machine=machine) as source:
                source("DEBUG", "POPULATE", 300, "key", 20000)
                self.cli("import", source.addr, "--into", database, "--proxy", self.address, "--switch", "--tls-for", peers, *ADMIN.flags())
            self.assertEqual(self.client().pipeline([("SELECT", database), ("DBSIZE",)]), [b"OK", 300])

    def test_proxy_says_why_a_node_is_not_used(self):
        node = self.cluster.nodes[0]
        for address, directives, said in (
            (node.addr, {"tls-ca-cert-file": OTHER.cert}, "certificate verify failed"),
            (node.addr, {"tls-client-cert-file": STRANGER.cert, "tls-client-key-file": STRANGER.key}, "unknown ca"),
            ("localhost:%d" % node.port, {"tls-verify-host": "yes"}, "hostname mismatch"),
        ):
            proxy = self.start_proxy({"tls-cluster": "yes", "connect-timeout": 10000, **ADMIN.directives(), **directives}, [address])
            wait_until(lambda: said in proxy.log(), what=said)

    def test_raft_wants_a_certificate_where_clients_need_none(self):
        node, anonymous = self.meta.nodes[0], CA.trusting()
        anonymous.maximum_version = ssl.TLSVersion.TLSv1_2  # there a refusal is part of the handshake
        node("CONFIG", "SET", "tls-auth-clients", "no")
        Client(node.raft_port, tls=ADMIN.context()).close()
        with node.raw(tls=anonymous) as c:
            for session in (None, c.sock.session):
                self.assertRaises((ssl.SSLError, ConnectionError), Client, node.raft_port, tls=anonymous, session=session)

    def test_raft_elects_and_catches_up_after_a_reload(self):
        for node in self.meta.nodes:
            node.proc.send_signal(signal.SIGHUP)
            wait_until(lambda: "Reloaded the TLS certificates" in node.log())
        old = self.meta.leader()
        old.kill()
        for i in range(40):
            wait_until(lambda: self.meta.leader().keyway("PUT", "scripts", "%040x" % i, os.urandom(20000).hex()))
        self.meta.heal()
        self.meta.wait_applied()

    def test_slots_move_and_a_primary_is_replaced(self):
        c, key = self.client(), self.cluster.key(0)
        source, target = self.cluster.primary_of(0), self.cluster.primary_of(1)
        c.ok("SET", key, "moves")
        self.at_meta("reshard", "--only", harness.slot_of(key), "--from", source.addr, "--to", target.addr)
        self.assertEqual(target("GET", key), b"moves")
        self.addCleanup(self.cluster.heal)
        target.kill()
        self.assertEqual(c("GET", key), b"moves")  # of two primaries one is left: the nodes alone could not elect
