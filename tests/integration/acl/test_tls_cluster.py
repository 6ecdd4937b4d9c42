"""A TLS-only deployment (nodes, metadata service and proxy) managed by keyway-cli: failover, migration and import."""

import os
import shlex
import signal
import ssl
import subprocess

import pytest

import harness
import meta_harness
from harness import Client, Server, wait_until
from tls_harness import Authority, TlsOnly

CA, OTHER = Authority(), Authority("other")
ADMIN, UNTRUSTED = CA.issue("admin"), OTHER.issue("stranger")
TLS_HOST = TlsOnly(CA.issue("server", "IP:127.0.0.1"))


class TlsEverywhere(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 1, 15000, machines=[TLS_HOST] * 4)
        cls.meta = meta_harness.MetaCluster(3, {"snapshot-entries": 16}, machines=[TLS_HOST] * 3)
        cls.addClassCleanup(cls.meta.close)
        cls.meta_cli("attach", cls.cluster.nodes[0].addr)
        directives = {"meta-nodes": cls.meta.addresses(), "meta-secret": meta_harness.SECRET, "tls-verify-host": "yes"}
        cls.DIRECTIVES = {"request-timeout": 30000, **directives}
        cls.proxy = harness.Proxy(None, cls.DIRECTIVES, machine=TLS_HOST)
        cls.address = "%s:%d" % (harness.HOST, cls.proxy.port)

    @classmethod
    def cli(cls, *args, succeeds=True, **env):
        argv = [harness.bin_path("keyway-cli"), *map(str, args)]
        env = {**os.environ, "KEYWAY_META_SECRET": meta_harness.SECRET, **env}
        done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=env, cwd=cls.cluster.dir)
        assert succeeds is None or (done.returncode == 0) == succeeds, "%s ended with %d: %s" % (args, done.returncode, done.stdout)
        assert "Sanitizer" not in done.stdout, done.stdout
        return done.stdout

    @classmethod
    def meta_cli(cls, *args, **kw):
        return cls.cli(*args, "--meta", ",".join(cls.meta.addresses()), *ADMIN.flags(), **kw)

    @pytest.mark.core
    @pytest.mark.long
    def test_all_backend_connection_types(self):
        c, listener, blocked, value = self.client(), self.client(), self.client(), os.urandom(12 << 20)
        self.assertTrue(c.pipeline([("SET", "large", value), ("GETDEL", "large")]) == [b"OK", value])
        listener.ok("SUBSCRIBE", "news")
        c.ok("PUBLISH", "news", "hello")
        self.assertEqual(listener.read(), [b"message", b"news", b"hello"])
        blocked.cmd("BLPOP", "jobs", 0)
        c.ok("RPUSH", "jobs", "job")
        self.assertEqual(blocked.read(), [b"jobs", b"job"])
        self.assertIsInstance(c("LOCK", "ACQUIRE", "door", "OWNER", "ann", "PX", 1000), int)

    def test_pipelined_slow_commands_cause_no_failover(self):
        for node in self.meta.nodes:
            self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", "busy-timeout"))
            node("CONFIG", "SET", "busy-timeout", 5000)
        self.meta.wait_in_sync()
        primary = self.cluster.owner(0)
        with primary.client(timeout=60) as direct:
            self.assertEqual(direct.pipeline([("DEBUG", "SLEEP", 2)] * 4), [b"OK"] * 4)
        self.assertNotIn("%s is unresponsive" % primary.addr, self.meta.leader().log())

    def test_client_of_another_proxy(self):
        second = harness.Proxy(None, self.DIRECTIVES, machine=TLS_HOST)
        self.addCleanup(second.stop)
        with second.client() as c:
            admin, client_id = self.client(), c.ok("CLIENT", "ID")
            wait_until(lambda: admin.ok("CLIENT", "LIST", "ID", client_id), what="the proxy to register with the leader")
            self.assertEqual(admin("CLIENT", "KILL", "ID", client_id), 1)

    def test_blocked_clients_do_not_flood_node_with_handshakes(self):
        cluster = harness.Cluster(1, machines=[TLS_HOST])
        self.addCleanup(cluster.stop)
        patient = {"connect-timeout": 60000, "request-timeout": 60000}  # both run while the node is frozen
        proxy = self.start_proxy({"workers": 1, "tls-cluster": "yes", **patient, **ADMIN.directives()}, cluster)
        node, (c, *clients) = cluster.nodes[0], [proxy.client() for _ in range(61)]
        wait_until(lambda: c.ok("SET", "warm", "up") and all(client("PING") for client in clients))
        before = len(os.listdir("/proc/%d/fd" % proxy.pid))
        node.freeze()
        for i, client in enumerate(clients):
            self.addCleanup(client.close)
            client.cmd("BLPOP", "jobs", "{jobs}%d" % i, 0)
        wait_until(lambda: c("CLIENT", "LIST").count(b"cmd=blpop") == 60)
        self.assertLess(len(os.listdir("/proc/%d/fd" % proxy.pid)) - before, 10)
        for client in clients[::2]:
            client.close()
        node.thaw()
        with c:
            c.ok("RPUSH", "jobs", *["job"] * 60)
        self.assertEqual([client.read() for client in clients[1::2]], [[b"jobs", b"job"]] * 30)

    def test_cli_options_before_the_command_and_in_the_environment(self):
        self.cli(*ADMIN.flags(), "library", "load", "--port", self.proxy.port)
        files = dict(KEYWAY_TLS_CACERT=CA.cert, KEYWAY_TLS_CERT=ADMIN.cert, KEYWAY_TLS_KEY=ADMIN.key)
        self.cli("databases", "--port", self.proxy.port, KEYWAY_TLS="yes", **files)

    def test_cli_reports_tls_errors(self):
        command = ["databases", "--port", self.proxy.port]
        for flags, message in (
            (["--tls", "--cacert", CA.cert], "certificate required"),
            (UNTRUSTED.flags(), "certificate verify failed"),
            (ADMIN.flags() + ["--verify-host", "--sni", "elsewhere"], "hostname mismatch"),
            (ADMIN.flags()[1:], "requires --tls"),
            (["--tls=true"], "Use 'yes' or 'no'"),
            (["--tls-for", "all"], "proxy, meta and redis"),
        ):
            self.assertIn(message, self.cli(*command, *flags, succeeds=False))
        self.cli(*command, *ADMIN.flags(), "--cacert", OTHER.cert, "--insecure")

    def test_import_from_plaintext_and_tls_sources(self):
        for database, machine, peers in ((1, harness.LOCAL, "proxy"), (2, TLS_HOST, "proxy,redis")):
            with Server(machine=machine) as source:
                source("DEBUG", "POPULATE", 300, "key", 20000)
                self.cli("import", source.addr, "--into", database, "--proxy", self.address, "--switch", "--tls-for", peers, *ADMIN.flags())
            self.assertEqual(self.client().pipeline([("SELECT", database), ("DBSIZE",)]), [b"OK", 300])

    def test_import_and_export_with_their_own_certificates(self):
        host, login = TlsOnly(OTHER.issue("outside", "IP:127.0.0.1")), UNTRUSTED.flags()

        def own(role):
            return [word.replace("--", "--%s-" % role, 1) if word.startswith("--") else word for word in login]

        with Server(machine=host) as source, Server(machine=host) as target:
            source("SET", "traveler", 1)
            command = ["import", source.addr, "--into", 4, "--proxy", self.address, "--no-follow", *ADMIN.flags()]
            self.assertIn("certificate verify failed", self.cli(*command, succeeds=False))
            self.cli(*command, *own("source"))
            self.cli("export", target.addr, "--proxy", self.address, "--no-follow", *ADMIN.flags(), *own("target"))
            with target.client() as c:
                self.assertEqual(c.pipeline([("SELECT", 4), ("GET", "traveler")]), [b"OK", b"1"])

    def test_commands_that_a_cutover_prints(self):
        own = [word.replace("--", "--source-", 1) if word.startswith("--") else word for word in UNTRUSTED.flags()]
        for host, flags in ((TLS_HOST, []), (TlsOnly(OTHER.issue("old", "IP:127.0.0.1")), own)):
            with Server(machine=host) as source:
                output = self.cli("import", source.addr, "--proxy", self.address, "--switch", *ADMIN.flags(), *flags)
                reverse, undo = (shlex.split(output.split(text)[1].splitlines()[0]) for text in ("Then run: keyway-cli", "To undo this, run:"))
                self.assertIn("Would make %s writable" % source.addr, self.cli(*reverse, "--dry-run"))
                subprocess.run(undo, check=True, timeout=30)
                source("SET", "writable", 1)

    def test_proxy_logs_backend_tls_errors(self):
        node = self.cluster.nodes[0]
        for address, directives, message in (
            (node.addr, {"tls-ca-cert-file": OTHER.cert}, "certificate verify failed"),
            (node.addr, {"tls-client-cert-file": UNTRUSTED.cert, "tls-client-key-file": UNTRUSTED.key}, "unknown ca"),
            ("localhost:%d" % node.port, {"tls-verify-host": "yes"}, "hostname mismatch"),
        ):
            proxy = self.start_proxy({"tls-cluster": "yes", "connect-timeout": 10000, **ADMIN.directives(), **directives}, [address])
            wait_until(lambda: message in proxy.log(), what=message)

    def test_raft_port_always_requires_certificate(self):
        node, anonymous = self.meta.nodes[0], CA.client_context()
        anonymous.maximum_version = ssl.TLSVersion.TLSv1_2  # TLS 1.2 rejects a client during the handshake
        node("CONFIG", "SET", "tls-auth-clients", "no")
        Client(node.raft_port, tls=ADMIN.context()).close()
        with node.raw(tls=anonymous) as c:
            for session in (None, c.sock.session):
                self.assertRaises((ssl.SSLError, ConnectionError), Client, node.raft_port, tls=anonymous, session=session)

    def test_raft_elects_and_catches_up_after_reload(self):
        for node in self.meta.nodes:
            node.proc.send_signal(signal.SIGHUP)
            wait_until(lambda: "Reloaded the TLS certificates" in node.log())
        old = self.meta.leader()
        old.kill()
        for i in range(40):
            wait_until(lambda: self.meta.leader().keyway("PUT", "scripts", "%040x" % i, os.urandom(20000).hex()))
        self.meta.heal()
        self.meta.wait_applied()

    def test_slot_migration_and_failover(self):
        c, key = self.client(), self.cluster.key(0)
        source, target = self.cluster.primary_of(0), self.cluster.primary_of(1)
        c.ok("SET", key, "moves")
        self.meta_cli("reshard", "--only", harness.slot_of(key), "--from", source.addr, "--to", target.addr)
        self.assertEqual(target("GET", key), b"moves")
        self.addCleanup(self.cluster.heal)
        target.kill()
        self.assertEqual(c("GET", key), b"moves")  # one of two primaries is no quorum, so Keyway did the failover
