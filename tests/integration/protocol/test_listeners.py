"""The PROXY protocol and the Unix socket, and the client addresses that the proxy reports for them."""

import http.client
import ipaddress
import os
import shutil
import socket
import stat
import struct
import subprocess

import pytest

import harness
from harness import HOST, free_port, wait_until
from tls_harness import Authority

BALANCER = "127.0.0.9"  # in TRUSTED, unlike HOST
TRUSTED = ["2001:db8::/32", "127.0.0.8/30"]
NO_PASSWORD = {"protected-mode": "no"}  # the headers name remote clients
SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"


def v1(client, port=40000):
    family, balancer = ("TCP6", "2001:db8::9") if ":" in client else ("TCP4", "192.0.2.9")
    return ("PROXY %s %s %s %d 6379\r\n" % (family, client, balancer, port)).encode()


def v2(client, extensions=b""):
    family, balancer = (0x21, "2001:db8::9") if ":" in client else (0x11, "192.0.2.9")
    body = ipaddress.ip_address(client).packed + ipaddress.ip_address(balancer).packed + struct.pack(">HH", 40000, 6379)
    return SIGNATURE + struct.pack(">BBH", 0x21, family, len(body + extensions)) + body + extensions


class SocketClient(harness.Client):
    """A client on a socket that is already connected."""

    def __init__(self, sock):
        self.timeout = 30 * harness.TIME_SCALE
        self.sock, self.buf, self.pos, self.raw = sock, bytearray(), 0, b""
        sock.settimeout(self.timeout)


def client_info(client):
    return dict(field.split("=", 1) for field in client.ok("CLIENT", "INFO").decode().removeprefix("txt:").split())


class ListenerTest(harness.ProxyTest):
    PRIMARIES = 1

    def adopt(self, sock):
        self.addCleanup(sock.close)
        return SocketClient(sock)

    def assert_reported_as(self, client, address, in_monitor):
        """Checks every place that shows a client's address, and kills the client by it."""
        admin, monitor = self.client(), self.client()
        admin.ok("CONFIG", "SET", "slowlog-log-slower-than", 0)
        monitor.ok("MONITOR")
        client.ok("GET", "seen")
        self.assertIn(b'[0 %s] "GET" "seen"' % in_monitor.encode(), monitor.read())
        self.assertIn(address.encode(), [entry[4] for entry in admin.ok("SLOWLOG", "GET", -1)])
        self.assertIn(b" addr=%s " % address.encode(), admin.ok("CLIENT", "LIST"))
        self.assertError(client("AUTH", "nobody", "wrong"), "WRONGPASS")
        self.assertIn(b" addr=%s " % address.encode(), admin.ok("ACL", "LOG", 1)[0][13])
        wait_until(lambda: "client %s: Login failed" % address.rpartition(":")[0] in self.proxy.log(), 10, "the warning")
        self.assertEqual(admin("CLIENT", "KILL", "ADDR", address), 1)
        self.assertEqual(client.read_until_close(), b"")


@pytest.mark.core
class ProxyProtocol(ListenerTest):
    @classmethod
    def setUpClass(cls):
        cls.certificate = Authority().issue("proxy")
        cls.tls_port, cls.metrics_port = free_port(), free_port()
        cls.DIRECTIVES = {
            "workers": 2, "proxy-protocol-from": TRUSTED, **NO_PASSWORD, "tls-port": cls.tls_port, **cls.certificate.directives(),
            "metrics-port": cls.metrics_port, "metrics-proxy-protocol": "required",
        }  # fmt: skip
        super().setUpClass()

    def dial(self, header=b"", port=None, source=BALANCER):
        sock = socket.create_connection((HOST, port or self.proxy.port), 30 * harness.TIME_SCALE, (source, 0))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.sendall(header)
        return self.adopt(sock)

    def wait_for_log(self, text, proxy=None):
        wait_until(lambda: text in (proxy or self.proxy).log(), 10, repr(text))

    def test_headers(self):
        for header, peer, local in [
            (v1("198.51.100.7"), "198.51.100.7:40000", "192.0.2.9:6379"),
            (v1("2001:db8::7"), "[2001:db8::7]:40000", "[2001:db8::9]:6379"),
            (v1("::ffff:198.51.100.7"), "198.51.100.7:40000", "[2001:db8::9]:6379"),
            (v2("198.51.100.7", b"\x04\x01\x00" + bytes(256)), "198.51.100.7:40000", "192.0.2.9:6379"),
            (v2("2001:db8::7"), "[2001:db8::7]:40000", "[2001:db8::9]:6379"),
            (b"PROXY UNKNOWN\r\n", None, None),
            (SIGNATURE + b"\x20\0\0\0", None, None),
        ]:
            with self.subTest(header=header):
                c = self.dial(header + b"PING\r\n")
                self.assertEqual(c.read(), b"PONG")
                info = client_info(c)
                self.assertEqual(info["addr"], peer or "%s:%d" % c.sock.getsockname())
                self.assertEqual(info["laddr"], local or "%s:%d" % c.sock.getpeername())

    def test_header_in_pieces(self):
        other = self.client()
        for header in (v1("198.51.100.8"), v2("198.51.100.8")):
            c = self.dial()
            for byte in header:
                c.send(bytes([byte]))
                other.ok("CONFIG", "GET", "port")  # runs on the thread that reads the header
            self.assertEqual(client_info(c)["addr"], "198.51.100.8:40000")

    def test_address_is_used_everywhere(self):
        self.assert_reported_as(self.dial(v2("198.51.100.20")), "198.51.100.20:40000", "198.51.100.20:40000")

    def test_other_peers_cannot_claim_an_address(self):
        for source in (HOST, "127.0.0.7", "127.0.0.12"):
            c = self.dial(v1("198.51.100.7"), source=source)
            self.assertError(c.read(), "ERR unknown command")
            self.assertEqual(client_info(c)["addr"], "%s:%d" % c.sock.getsockname())

    def test_bad_or_missing_header_closes_the_connection(self):
        for header in [
            b"", v1("198.51.100.7", 65536), v1("198.51.100.256"), b"PROXY TCP4 ::1 ::1 1 1\r\n", b"PROXY " + b"x" * 101,
            v1("198.51.100.7").replace(b"\r", b""), SIGNATURE + b"\x21\x11\0\4abcd", SIGNATURE + b"\x21\x11\xff\xff",
            v2("198.51.100.7").replace(b"\x21\x11", b"\x21\x12"), v2("198.51.100.7").replace(b"\x21\x11", b"\x31\x11"),
        ]:  # fmt: skip
            with self.subTest(header=header):
                self.assertEqual(self.dial(header + b"SET smuggled 1\r\n").read_until_close(), b"")
        self.assertIsNone(self.client()("GET", "smuggled"))
        self.wait_for_log("its PROXY protocol header is missing")

    @pytest.mark.long
    def test_optional_header_and_timeout(self):
        proxy = self.start_proxy({"workers": 1, "proxy-protocol-from": TRUSTED, **NO_PASSWORD})
        stalled = self.dial(b"PROXY TCP4", proxy.port)
        with proxy.client() as admin:
            self.assertError(admin("CONFIG", "SET", "proxy-protocol-from", "10.0.0.0/33"), "ERR")
            admin.ok("CONFIG", "SET", "proxy-protocol", "optional")
        self.assertEqual(self.dial(b"PING\r\n", proxy.port).read(), b"PONG")
        self.assertEqual(client_info(self.dial(v1("198.51.100.7"), proxy.port))["addr"], "198.51.100.7:40000")
        self.assertEqual(stalled.read_until_close(30), b"")
        self.wait_for_log("did not arrive in time", proxy)
        self.dial(b"PROXY", proxy.port)  # must not keep the proxy from exiting

    def test_header_before_tls(self):
        c = self.adopt(self.certificate.context().wrap_socket(self.dial(v2("198.51.100.30"), self.tls_port).sock))
        self.assertEqual(client_info(c)["addr"], "198.51.100.30:40000")
        self.dial(v1("198.51.100.31") + b"this is not TLS\r\n", self.tls_port)
        self.wait_for_log("TLS handshake with 198.51.100.31:40000 failed")

    def http_status(self, client, path, port=None, source=BALANCER, **headers):
        connection = http.client.HTTPConnection(HOST)
        connection.sock = self.dial(v2(client), port or self.metrics_port, source).sock
        connection.request("GET", path, headers=headers)
        return connection.getresponse().status

    def test_metrics_port_throttles_logins_by_client(self):
        wrong = {"Authorization": "Basic bm9ib2R5Ondyb25n"}
        self.assertEqual(self.http_status("198.51.100.40", "/readyz"), 200)
        wait_until(lambda: self.http_status("198.51.100.40", "/metrics", **wrong) == 429, 20, "the client to be throttled")
        self.assertEqual(self.http_status("198.51.100.41", "/metrics", **wrong), 200)

    def test_metrics_port_protects_itself_from_remote_clients(self):
        """Without a plaintext client port, the metrics port serves only local clients that have no password."""
        port, tls_port = free_port(), free_port()
        proxy = self.start_proxy({**self.DIRECTIVES, "port": 0, "tls-port": tls_port, "metrics-port": port}, wait=False)
        self.wait_for_log("Listening for TLS clients", proxy)
        self.assertEqual(self.http_status("198.51.100.50", "/metrics", port), 403)
        self.assertEqual(self.http_status("127.0.0.1", "/metrics", port), 200)


@pytest.mark.skipif(not shutil.which("haproxy"), reason="needs haproxy")
class Haproxy(ListenerTest):
    def test_both_versions_and_tls(self):
        certificate, tls_port = Authority().issue("proxy"), free_port()
        proxy = self.start_proxy({"workers": 1, "proxy-protocol-from": BALANCER, **NO_PASSWORD, "tls-port": tls_port, **certificate.directives()})
        routes = {free_port(): (option, port) for option in ("send-proxy", "send-proxy-v2 proxy-v2-options crc32c") for port in (proxy.port, tls_port)}
        config = os.path.join(harness.temp_dir("haproxy"), "haproxy.cfg")
        with open(config, "w") as f:
            f.write("global\n maxconn 50\n nbthread 1\ndefaults\n mode tcp\n timeout connect 1m\n timeout client 1m\n timeout server 1m\n")
            for front, (option, port) in routes.items():
                f.write("listen l%d\n bind %s:%d\n server keyway %s:%d source %s check %s\n" % (front, HOST, front, HOST, port, BALANCER, option))
        haproxy = harness.spawn(["haproxy", "-db", "-f", config], subprocess.DEVNULL, subprocess.DEVNULL)
        self.addCleanup(harness.stop_process, haproxy)
        for front, (option, port) in routes.items():
            with self.subTest(option=option, tls=port == tls_port):
                sock = wait_until(lambda: socket.create_connection((HOST, front), None, ("127.0.0.77", 0)), 20, "haproxy")
                c = self.adopt(certificate.context().wrap_socket(sock) if port == tls_port else sock)
                info = client_info(c)
                self.assertEqual((info["addr"], info["laddr"]), ("%s:%d" % c.sock.getsockname(), "%s:%d" % (HOST, front)))
        self.assertNotIn("PROXY protocol", proxy.log(), "health checks must not cause warnings")


@pytest.mark.core
class UnixSocket(ListenerTest):
    @classmethod
    def setUpClass(cls):
        cls.path = os.path.join(harness.temp_dir("unix"), "keyway.sock")
        cls.DIRECTIVES = {"workers": 2, "unixsocket": cls.path, "unixsocketperm": 660, "proxy-protocol-from": TRUSTED}
        super().setUpClass()

    def dial(self, path=None):
        c = self.adopt(socket.socket(socket.AF_UNIX))
        c.sock.connect(path or self.path)
        return c

    def start_on(self, path):
        return harness.Proxy(self.cluster, {"workers": 1, "port": 0, "metrics-port": 0, "unixsocket": path}, wait=False)

    def test_serves_clients(self):
        c, value = self.dial(), os.urandom(3 << 20)
        self.assertEqual((c("SET", "large", value), c("GET", "large")), (b"OK", value))
        self.assertEqual(c("CONFIG", "GET", "unixsocketperm"), [b"unixsocketperm", b"660"])
        self.assertEqual(stat.S_IMODE(os.stat(self.path).st_mode), 0o660)
        info = client_info(c)
        self.assertEqual((info["flags"], info["laddr"]), ("U", self.path + ":0"))

    def test_address_is_reported_as_in_redis(self):
        self.assert_reported_as(self.dial(), self.path + ":0", "unix:" + self.path)

    def test_half_closed_client_gets_its_element_once(self):
        c, other = self.dial(), self.client()
        other.ok("RPUSH", "jobs", "job")
        c.cmd("BLPOP", "jobs", 0)
        c.sock.shutdown(socket.SHUT_WR)
        wait_until(lambda: c.sock.recv(1, socket.MSG_PEEK), 10, "the reply")
        self.assertIsNone(other("BLPOP", "jobs", 0.5), "the element must not be requeued while its reply is unread")
        self.assertEqual(c.read(), [b"jobs", b"job"])

    def test_element_of_a_closed_client_is_requeued(self):
        c, other, node = self.dial(), self.client(), self.cluster.primary_of(0)
        c.cmd("BLPOP", "left", 0)
        with node.client() as direct:
            wait_until(lambda: b"blocked_clients:1" in direct.ok("INFO", "clients"), 10, "the client to block")
            node.freeze()
            direct.cmd("RPUSH", "left", "job")
            c.close()
            node.thaw()
            direct.read()
        self.assertEqual(other("BLPOP", "left", 20), [b"left", b"job"])

    def test_check_config_rejects_a_long_path(self):
        argv = [harness.bin_path("keyway-proxy"), "--check-config", "--unixsocket", "x" * 108]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=60)
        self.assertEqual(done.returncode, 2)
        self.assertIn("longer than 107 bytes", done.stderr)

    def test_socket_file(self):
        path = os.path.join(harness.temp_dir("unix"), "only.sock")
        for _ in ("new", "left by a crash"):
            proxy = self.start_on(path)
            self.assertEqual(wait_until(lambda: self.dial(path), 20, "the socket")("PING"), b"PONG")
            rival = self.start_on(path)
            self.assertEqual(rival.wait(), 1)
            self.assertIn("Address already in use", rival.log())
            harness.stop_process(proxy.proc)
        proxy = self.start_on(path)
        wait_until(lambda: self.dial(path), 20, "the socket").ok("PING")
        proxy.stop()
        self.assertFalse(os.path.exists(path))
        with open(path, "w"):
            self.assertEqual(self.start_on(path).wait(), 1)
        self.assertTrue(os.path.isfile(path))
