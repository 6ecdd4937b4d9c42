"""The proxy's TLS ports: client libraries, directives, certificate reload, session resumption and misbehaving peers.
"""

import fcntl
import os
import select
import shutil
import signal
import socket
import ssl
import subprocess

import redis

import pytest

import harness
import processes
from harness import HOST, Client, ConnectionClosed, encode, free_port, wait_until
from tls_harness import Authority, openssl

CA = Authority()
SERVER, ANN, UNTRUSTED = CA.issue("server"), CA.issue("ann"), Authority("other").issue("ann")
HANDSHAKE_TIMEOUT_S = 10


def run(*argv, **kw):
    done = subprocess.run(list(map(str, argv)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=100, **kw)
    return done.stdout


def limit_to_tls12(context):
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    return context


def peer_common_name(client):
    return client.sock.getpeercert()["subject"][0][0][1]


class Tls(harness.ProxyTest):
    """Each test starts its own proxy with both plaintext and TLS ports."""

    PRIMARIES = 2

    def setUp(self):
        self.port, self.cluster_port, self.cert_files = free_port(), free_port(), CA.issue("first")
        ports = {"tls-port": self.port, "tls-cluster-port": self.cluster_port}
        self.proxy = self.start_proxy({"workers": 2, **ports, **self.cert_files.directives()})
        self.plain = self.client()

    def tls(self, context=None, port=None, **kw):
        c = Client(port or self.port, tls=context or ANN.context(), **kw)
        self.addCleanup(c.close)
        c.ok("PING")
        return c

    def can_connect(self, context, **kw):
        try:
            return bool(self.tls(context, **kw))
        except (ssl.SSLError, ConnectionError, ConnectionClosed):
            return False

    def configure(self, *pairs):
        self.plain.ok("CONFIG", "SET", *pairs)

    def wait_for_log(self, text):
        wait_until(lambda: text in self.proxy.log(), what=text)

    # ---- client libraries

    def test_redis_cli_and_s_client(self):
        """redis-cli stands in for hiredis with TLS, which Debian 12 does not package separately."""
        self.assertEqual(run("redis-cli", "-p", self.port, *ANN.flags(), "MSET", "a", "one", "b", "two"), "OK\n")
        options = ["-CAfile", CA.cert, "-cert", ANN.cert, "-key", ANN.key, "-verify_return_error", "-quiet"]
        output = run("openssl", "s_client", "-connect", "%s:%d" % (HOST, self.port), *options, input="GET b\nQUIT\n")
        self.assertTrue(output.endswith("two\n+OK\n"), output)  # no warning about a missing close_notify

    @pytest.mark.core
    def test_redis_py(self):
        options = dict(host=HOST, ssl=True, ssl_ca_certs=CA.cert, ssl_certfile=ANN.cert, ssl_keyfile=ANN.key)
        with redis.Redis(port=self.port, **options) as one, redis.RedisCluster(port=self.cluster_port, **options) as many:
            one.set("py", "thon")
            self.assertEqual(many.get("py"), b"thon")

    def test_ioredis_and_node_redis(self):
        harness.ensure_node_packages()
        program = os.path.join(os.path.dirname(__file__), "tls_clients.js")
        self.assertIn("done\n", run("node", program, self.port, self.cluster_port, CA.cert, ANN.cert, ANN.key))

    def test_cluster_commands_report_port_of_same_transport(self):
        self.configure("cluster-announce-proxies", "localhost:%d" % self.cluster_port)
        c = self.tls(port=self.cluster_port)
        self.assertEqual(c("CLUSTER", "SLOTS")[0][2][:2], [b"localhost", self.cluster_port])
        self.assertEqual(c("CLUSTER", "SHARDS")[0][3][0][2:4], [b"tls-port", self.cluster_port])
        # With both cluster ports, the list describes the plaintext ones.
        tls_port, plain_port = free_port(), free_port()
        ports = {"tls-cluster-port": tls_port, "cluster-port": plain_port, "cluster-announce-proxies": "localhost:%d" % plain_port}
        with self.start_proxy({**ports, **self.cert_files.directives()}).cluster_client() as plain:
            self.assertEqual(plain("CLUSTER", "SLOTS")[0][2][:2], [b"localhost", plain_port])
        self.assertEqual(self.tls(port=tls_port)("CLUSTER", "SLOTS")[0][2][1], tls_port)

    # ---- directives

    @pytest.mark.core
    def test_auth_clients(self):
        contexts = [CA.client_context(identity) for identity in (ANN, None, UNTRUSTED)]
        self.assertEqual(list(map(self.can_connect, contexts)), [True, False, False])
        self.wait_for_log("TLS: peer did not return a certificate")
        self.configure("tls-auth-clients", "optional")
        self.assertEqual(list(map(self.can_connect, contexts)), [True, True, False])
        self.configure("tls-auth-clients", "no")
        self.assertEqual(list(map(self.can_connect, contexts)), [True, True, True])

    @pytest.mark.core
    def test_certificate_selects_user(self):
        self.plain.ok("ACL", "SETUSER", "ann", "on", "~ann:*", "+@all")
        self.assertEqual(self.tls()("ACL", "WHOAMI"), b"default")
        self.configure("tls-auth-clients-user", "CN", "tls-auth-clients", "optional", "requirepass", "sesame")
        context = ANN.context()
        first = self.tls(context)
        for c in (first, self.tls(context, session=first.sock.session)):
            self.assertEqual(c.pipeline([("ACL", "WHOAMI"), ("RESET",), ("SET", "ann:1", 1)]), [b"ann", b"RESET", b"OK"])
            self.assertError(c("GET", "bob:1"), "NOPERM")
        for identity in (None, SERVER, CA.issue("ann/CN=bob")):
            self.assertRaisesRegex(harness.ReplyError, "NOAUTH", self.tls, CA.client_context(identity))
        self.configure("tls-auth-clients", "no")
        self.assertRaisesRegex(harness.ReplyError, "NOAUTH", self.tls, CA.client_context(UNTRUSTED))
        self.configure("tls-auth-clients", "yes")
        self.plain.ok("ACL", "SETUSER", "ann", "off")
        self.assertRaisesRegex(harness.ReplyError, "NOAUTH", self.tls)

    def test_ca_cert_dir(self):
        directory = harness.temp_dir("authorities")
        shutil.copy(UNTRUSTED.ca.cert, directory)
        openssl("rehash", directory)
        self.configure("tls-ca-cert-dir", directory)
        self.assertTrue(self.can_connect(CA.client_context(UNTRUSTED)))

    def test_protocols_and_ciphers(self):
        old, small, large = limit_to_tls12(ANN.context()), "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384"
        old.set_ciphers(large + ":" + small)
        self.configure("tls-ciphers", small + ":" + large, "tls-ciphersuites", "TLS_CHACHA20_POLY1305_SHA256")
        self.assertEqual(self.tls().sock.cipher()[0], "TLS_CHACHA20_POLY1305_SHA256")
        self.assertEqual(self.tls(old).sock.cipher()[0], large)
        self.configure("tls-protocols", "TLSv1.3")
        self.assertFalse(self.can_connect(old))
        self.configure("tls-protocols", "TLSv1.2")
        self.assertEqual(self.tls().sock.version(), "TLSv1.2")

    def test_key_with_passphrase(self):
        locked = self.cert_files.key + ".locked"
        openssl("pkey", "-in", self.cert_files.key, "-aes128", "-passout", "pass:sesame", "-out", locked)
        self.assertIn("passphrase", self.plain("CONFIG", "SET", "tls-key-file", locked).text)
        self.configure("tls-key-file", locked, "tls-key-file-pass", "sesame")
        self.assertEqual(self.tls()("CONFIG", "GET", "tls-key-file-pass")[1], b"(redacted)")

    def test_reports_invalid_settings_at_startup_and_runtime(self):
        for name, value, message in (
            ("tls-cert-file", "", "requires 'tls-cert-file'"),
            ("tls-cert-file", "/nowhere", "'/nowhere': No such file"),
            ("tls-cert-file", __file__, "not in PEM format"),
            ("tls-key-file", ANN.key, "does not match"),
            ("tls-ca-cert-file", "", "tls-auth-clients no"),
            ("tls-ca-cert-dir", "/nowhere", "cannot be opened"),
            ("tls-protocols", "SSLv3", "valid versions are"),
            ("tls-ciphers", "ROT13", "no cipher match"),
        ):
            settings = {"port": 0, "tls-port": free_port(), **SERVER.directives(), name: value}
            self.assertIn(message, run(harness.bin_path("keyway-proxy"), *harness.directive_args(settings)))
            self.assertIn(message, self.plain("CONFIG", "SET", name, value).text)
        self.assertEqual(peer_common_name(self.tls()), "first")

    # ---- reloading and resumption

    @pytest.mark.tsan
    @pytest.mark.core
    def test_reload_keeps_clients(self):
        before = self.tls()
        shutil.copy(SERVER.cert, self.cert_files.cert)
        self.proxy.proc.send_signal(signal.SIGHUP)
        self.wait_for_log("previous TLS certificates remain in use")
        self.assertEqual(peer_common_name(self.tls()), "first")
        shutil.copy(SERVER.key, self.cert_files.key)
        self.proxy.proc.send_signal(signal.SIGHUP)
        self.wait_for_log("Reloaded the TLS certificates")
        self.assertEqual(peer_common_name(self.tls()), "server")
        shutil.copy(ANN.cert, self.cert_files.cert)
        shutil.copy(ANN.key, self.cert_files.key)
        before.ok("CONFIG", "SET", "tls-cert-file", self.cert_files.cert)
        self.assertEqual(peer_common_name(self.tls()), "ann")
        self.assertEqual(before("PING"), b"PONG")
        info = self.proxy.info("keyway")
        self.assertEqual(info["tls_reloads_failed"], "1")
        self.assertAlmostEqual(int(info["tls_server_cert_expires_in_seconds"]), 365 * 86400, delta=3600)

    @pytest.mark.tsan
    def test_resumption_on_any_worker(self):
        contexts = [ANN.context(), limit_to_tls12(ANN.context()), limit_to_tls12(ANN.context())]
        contexts[2].options |= ssl.OP_NO_TICKET
        for context in contexts:
            session = self.tls(context).sock.session
            again = [self.tls(context, session=session) for _ in range(6)]
            self.assertTrue(all(c.sock.session_reused for c in again))
            self.assertEqual(set(map(harness.worker_of, again)), {0, 1})
        self.assertEqual(self.proxy.info("keyway")["tls_handshakes_accepted"], "full=3,resumed=18,failed=0")

    def test_no_resumption_after_ca_change(self):
        context = ANN.context()
        session = self.tls(context).sock.session
        self.configure("tls-ca-cert-file", UNTRUSTED.ca.cert)
        self.assertFalse(self.can_connect(context, session=session))

    # ---- data transfer

    def test_large_pipeline_written_before_reading(self):
        """Backpressure pauses and resumes reading many times, even while requests are buffered inside OpenSSL."""
        c, value = self.tls(rcvbuf=65536), os.urandom(3 << 20)
        replies = c.pipeline([("SET", "large", value)] + [("GET", "large")] * 5 + [("INCR", "n")] * 20000)
        self.assertTrue(replies == [b"OK"] + [value] * 5 + list(range(1, 20001)))

    def test_replies_after_half_close(self):
        c = self.tls()
        c.send(encode("INCR", "half") * 5000)
        socket.socket.shutdown(c.sock, socket.SHUT_WR)
        self.assertEqual(c.read_n(5000)[-1], 5000)
        self.assertEqual(c.read_until_close(), b"")

    def test_disconnected_blocked_client_consumes_nothing(self):
        c, node = self.tls(), self.cluster.owner(harness.slot_of("jobs"))
        c.cmd("BLPOP", "jobs", 0)
        wait_until(lambda: node.info("clients")["blocked_clients"] == "1")
        self.proxy.proc.send_signal(signal.SIGSTOP)
        os.waitpid(self.proxy.pid, os.WUNTRACED)
        node("RPUSH", "jobs", "job")
        c.sock.setblocking(False)
        self.assertRaises(ssl.SSLWantReadError, c.sock.unwrap)  # sends close_notify before the FIN
        c.close()
        self.proxy.proc.send_signal(signal.SIGCONT)
        wait_until(lambda: node("LRANGE", "jobs", 0, -1) == [b"job"])

    def test_closes_plaintext_client_and_ignores_tcp_probe(self):
        Client(self.port).close()
        with Client(self.port) as c:
            c.cmd("PING")
            self.assertNotIn(b"PONG", c.read_until_close())
        self.wait_for_log("the peer is not using TLS")
        self.wait_only_client(self.plain)
        self.assertEqual(self.proxy.info("keyway")["tls_handshakes_accepted"], "full=0,resumed=0,failed=1")

    def test_forged_record_closes_only_its_connection(self):
        others, c = [self.tls() for _ in range(4)], self.tls()
        os.write(c.sock.fileno(), b"\x17\x03\x03\x00\x20" + bytes(32))
        self.assertRaises((ssl.SSLError, ConnectionClosed), c.read)
        for other in others:
            self.assertEqual(other("ECHO", bytes(100000)), bytes(100000))

    def test_handshake_deadline(self):
        before = self.tls()
        with self.proxy.frozen():  # a client that has sent nothing by the deadline is not logged
            c = self.enterContext(Client(self.port))
            c.send(b"\x16\x03\x01")
        self.assertEqual(c.read_until_close(2 * HANDSHAKE_TIMEOUT_S), b"")
        self.wait_for_log("handshake timed out")
        self.assertEqual(before("PING"), b"PONG")

    def test_waiting_in_line_does_not_count_toward_the_deadline(self):
        port, timeout_s = free_port(), HANDSHAKE_TIMEOUT_S
        proxy = self.start_proxy({"workers": 1, "tls-port": port, **self.cert_files.directives()})
        storm, bystander, context = [Client(port) for _ in range(100)], proxy.client(), ANN.context()
        wait_until(lambda: bystander.ok("CLIENT", "LIST").count(b"\n") == len(storm) + 1)
        hello = ssl.MemoryBIO()
        self.assertRaises(ssl.SSLWantReadError, context.wrap_bio(ssl.MemoryBIO(), hello).do_handshake)
        hello = hello.read()
        last = Client(port)
        for c in (*storm, bystander, last):
            self.addCleanup(c.close)
        wait_until(lambda: bystander.ok("CLIENT", "LIST").count(b"\n") == len(storm) + 2)
        self.addCleanup(proxy.proc.send_signal, signal.SIGCONT)
        proxy.proc.send_signal(signal.SIGSTOP)
        wait_until(lambda: processes.thread_states(proxy.pid) == {"T"})
        for c in storm:
            c.send(hello)
        last.sock.setblocking(False)
        last.sock = context.wrap_socket(last.sock, do_handshake_on_connect=False)
        self.assertRaises(ssl.SSLWantReadError, last.sock.do_handshake)
        # The proxy replies to PING once all clients are in line. That reply makes the kernel stop it again.
        fcntl.fcntl(bystander.sock, fcntl.F_SETOWN, proxy.pid)
        fcntl.fcntl(bystander.sock, fcntl.F_SETSIG, signal.SIGSTOP)
        fcntl.fcntl(bystander.sock, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)
        bystander.cmd("PING")
        proxy.proc.send_signal(signal.SIGCONT)
        self.assertEqual(bystander.read(), b"PONG")
        self.assertEqual(select.select([last.sock], [], [], timeout_s)[0], [], "the last client did not have to wait")
        bystander.close()
        proxy.proc.send_signal(signal.SIGCONT)
        last.sock.settimeout(last.timeout)
        self.assertEqual(last("PING"), b"PONG")

    def test_reconnect_storm_does_not_delay_other_clients(self):
        port, count = free_port(), 100
        proxy = self.start_proxy({"workers": 1, "tls-port": port, **self.cert_files.directives()})
        storm = [Client(port) for _ in range(count + 2)]
        bystander, context = proxy.client(), ANN.context()
        wait_until(lambda: bystander.ok("CLIENT", "LIST").count(b"\n") == count + 3)
        with proxy.frozen():
            for c in storm[:-1]:
                c.sock.setblocking(False)
                c.sock = context.wrap_socket(c.sock, do_handshake_on_connect=False)
                self.assertRaises(ssl.SSLWantReadError, c.sock.do_handshake)
            storm[-2].close()
            storm[-1].cmd("PING")  # fails as soon as its turn comes
            bystander.cmd("CLIENT", "LIST")  # unlike INFO, it waits for no node
        self.assertEqual(bystander.read().count(b"\n"), count + 3, "the last two clients have had their turn")
        for c in storm[:count]:
            c.sock.settimeout(c.timeout)
            self.assertEqual(c("PING"), b"PONG")
            c.close()
        storm[-1].read_until_close()
        self.assertEqual(proxy.info("keyway")["tls_handshakes_accepted"], "full=%d,resumed=0,failed=1" % count)
