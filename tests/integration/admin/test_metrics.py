"""The metrics port of a standalone proxy (HTTP, access control, health checks, metrics), hot keys and log formats."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import time

import pytest

import harness
from harness import free_port, wait_until
from meta_harness import pairs
from tls_harness import Authority
from web import Scrape, get

DURATION = "keyway_request_duration_seconds"


class Base(harness.ProxyTest):
    """All classes share one cluster and one proxy."""

    @classmethod
    def setUpClass(cls):
        pass

    tearDownClass = setUpClass

    def start_metrics_proxy(self, directives=None, **kw):
        port = free_port()
        return self.start_proxy({"metrics-port": port, **(directives or {})}, **kw), port

    def fresh_client(self):
        c = self.client()
        c.ok("CONFIG", "RESETSTAT")
        return c


def setUpModule():
    Base.cluster, Base.port = harness.Cluster(2, 1, node_timeout=15000), free_port()
    Base.proxy = harness.Proxy(Base.cluster, {"metrics-port": Base.port, "workers": 2})


def tearDownModule():
    Base.proxy.stop()
    Base.cluster.stop()


class Http(Base):
    def raw(self, *pieces):
        with harness.Client(self.port) as c:
            for piece in pieces:
                c.send(piece)
            c.sock.shutdown(socket.SHUT_WR)
            return c.read_until_close()

    @pytest.mark.core
    def test_rejects_invalid_requests(self):
        for status, request in (
            (b"400", harness.encode("PING")),
            (b"400", b"\x16\x03\x01"),
            (b"400", b"GET / HTTP/1.1\r\nHost : x\r\n\r\n"),
            (b"404", b"GET /../../etc/passwd HTTP/1.0\r\n\r\n"),
            (b"405", b"POST / HTTP/1.1\r\nContent-Length: 500000\r\n\r\n" + b"x" * 500000),
            (b"431", b"GET / HTTP/1.1\r\nCookie: " + b"x" * 20000),
        ):
            self.assertEqual(self.raw(request).split()[1], status, request[:40])

    @pytest.mark.core
    def test_head_request_sent_byte_by_byte(self):
        response = self.raw(*(bytes([b]) for b in b"HEAD /metrics?x=1 HTTP/1.0\n\n"))
        self.assertRegex(response, rb"(?s)^HTTP/1.1 200 .*Content-Length: \d{4}.*\r\n\r\n$")

    def test_idle_connections_are_closed_and_do_not_block_others(self):
        idle = [self.enterContext(harness.Client(self.port)) for _ in range(100)]
        self.assertEqual(get(self.port, "/healthz").text, "ok\n")
        self.assertEqual([c.read_until_close(30) for c in idle], [b""] * 100)

    def test_clean_shutdown_with_requests_in_flight(self):
        _, port = self.start_metrics_proxy()  # the cleanup checks for a clean exit
        for path in (b"/metrics", b"/status.json") * 40:
            with harness.Client(port) as c:
                c.send(b"GET %s HTTP/1.1\r\n\r\n" % path)


class Access(Base):
    def test_password_protects_all_but_health_checks(self):
        proxy, port = self.start_metrics_proxy()
        with proxy.client() as c:
            c.ok("CONFIG", "SET", "requirepass", "open:sesame", "requirepass-also", "the-next")
        logins = {None: 401, "default:guess": 401, "ann:open:sesame": 401, "default:": 401,
                  "default:open:sesame": 200, ":open:sesame": 200, "default:the-next": 200}
        for path in ("/", "/status.json", "/metrics"):
            self.assertEqual({login: get(port, path, login).status for login in logins}, logins)
        self.assertIn("Basic", get(port, "/").headers["WWW-Authenticate"])
        wait_until(lambda: get(port, "/readyz").status != 503, what="the proxy to be ready")  # it may accept clients earlier
        self.assertEqual([get(port, path).status for path in ("/healthz", "/readyz")], [200, 200])
        self.assertIn("wrong username or password", proxy.log())
        self.assertNotRegex(proxy.log(), r"sesame|guess\b")

    def test_guessing_passwords_is_rate_limited(self):
        proxy, port = self.start_metrics_proxy()
        with proxy.client() as c:
            c.ok("CONFIG", "SET", "requirepass", "right")
        self.assertEqual([get(port, "/metrics", "default:wrong").status for _ in range(10)], [401] * 10)

        def right_password_after_a_guess():
            get(port, "/metrics", "default:wrong")
            return get(port, "/metrics", "default:right").status

        # While the address is throttled, the response does not reveal whether the password was right.
        wait_until(lambda: right_password_after_a_guess() == 429, what="the address to be throttled")
        self.assertEqual(get(port, "/healthz", "default:wrong").status, 200)
        self.assertIn("client 127.0.0.1: Login to the metrics port failed", proxy.log())
        wait_until(lambda: get(port, "/metrics", "default:right").status == 200, what="the throttle to expire")

    @pytest.mark.core
    def test_endpoints_enforce_acl_permissions(self):
        proxy, port = self.start_metrics_proxy()
        with proxy.client() as c:
            for rules in ("app on >a +@read ~*", "prometheus on >p +info", "ops on >o +info +slowlog|get", "anyone on nopass +@all", "default off"):
                c.ok("ACL", "SETUSER", *rules.split())
        seen = {None: [401, 401], "default:": [401, 401], "app:a": [403, 403], "prometheus:p": [200, 403], "ops:o": [200, 200]}
        self.assertEqual({login: [get(port, path, login).status for path in ("/metrics", "/status.json")] for login in seen}, seen)
        self.assertEqual([get(port, "/", login, Host="some.name").status for login in ("ops:o", "anyone:x")], [200, 403])

    @pytest.mark.core
    def test_no_secret_is_shown(self):
        proxy, port = self.start_metrics_proxy({"slowlog-log-slower-than": 0})
        with proxy.client() as c:
            c.ok("EVAL", "return 1", 0, "password", "sesame")
        shown = get(port, "/status.json").text
        self.assertIn("(redacted)", shown)
        self.assertNotIn("sesame", shown)

    def test_host_header_check_prevents_dns_rebinding(self):
        hosts = {"localhost:1": 200, "[::1]:1": 200, "10.0.0.1": 200, "evil.example": 403, "127.0.0.1.evil.example": 403}
        self.assertEqual({host: get(self.port, "/status.json", Host=host).status for host in hosts}, hosts)

    def test_default_port_is_local_only_without_password(self):
        """Connects from a non-loopback address. The proxy binds a unique loopback address, where port 9379 is free."""
        outer = [a for a in subprocess.check_output(["hostname", "-I"], text=True).split() if "." in a]
        if not outer:
            self.skipTest("this host has only loopback addresses")
        host = "127.1.%d.%d" % divmod(free_port(), 256)
        proxy = self.start_proxy({"metrics-bind": host})
        if proxy.info()["metrics_port"] == "0":
            self.skipTest("another process has port 9379 at every address")
        self.assertEqual(get(9379, "/metrics", host=host).status, 200)
        self.assertEqual([get(9379, p, host=host, source=outer[0]).status for p in ("/", "/metrics", "/healthz")], [403, 403, 200])
        self.assertEqual(get(self.port, "/metrics", source=outer[0]).status, 200)
        _, port = self.start_metrics_proxy({"port": 0, "tls-port": free_port(), **Authority().issue("proxy").directives()}, wait=False)
        self.assertEqual(wait_until(lambda: get(port, "/", source=outer[0])).status, 403, "client certificates must not be bypassed")
        ca = Authority()
        _, port = self.start_metrics_proxy({"port": 0, "tls-port": free_port(), "metrics-tls": "yes", **ca.issue("proxy").directives()}, wait=False)
        self.assertEqual(wait_until(lambda: get(port, "/", source=outer[0], tls=ca.client_context())).status, 403)

    def test_status_password_protects_the_page_of_an_open_proxy(self):
        proxy, port = self.start_metrics_proxy({"status-password": "viewer"})
        logins = {None: 401, "default:": 401, "default:wrong": 401, "ann:viewer": 200}
        self.assertEqual({login: get(port, "/status.json", login).status for login in logins}, logins)
        self.assertEqual(get(port, "/metrics").status, 200)
        with proxy.client() as c:
            c.ok("CONFIG", "SET", "status-password", "another")
        self.assertEqual([get(port, "/", login).status for login in ("ann:viewer", "ann:another")], [401, 200])

    def test_status_password_cannot_be_guessed_through_a_user_without_a_password(self):
        proxy, port = self.start_metrics_proxy({"status-password": "viewer"})
        with proxy.client() as c:
            c.ok("ACL", "SETUSER", "default", "-@dangerous")
        self.assertEqual([get(port, "/", login).status for login in ("default:viewer", "default:wrong")], [200, 401])
        wait_until(lambda: get(port, "/metrics", "default:wrong").status == 429, what="the address to be throttled")

    def test_https_can_require_a_client_certificate(self):
        ca = Authority()
        settings = {"metrics-tls": "yes", "metrics-tls-auth-clients": "yes", "tls-auth-clients": "no"}
        _, port = self.start_metrics_proxy({**settings, **ca.issue("proxy").directives()})
        self.assertRaises(OSError, get, port, "/metrics", tls=ca.client_context())
        text = get(port, "/metrics", tls=ca.client_context(ca.issue("prometheus"))).text
        self.assertIn('keyway_tls_handshakes_total{role="server",outcome="failed"} 1\n', text)
        self.assertRegex(text, r'expiry_timestamp_seconds{role="server"} \d{10}')

    def test_port_in_use_is_fatal_only_if_configured(self):
        with contextlib.suppress(OSError):
            self.enterContext(socket.create_server(("127.0.9.3", 9379)))
        proxy = self.start_proxy({"metrics-bind": "127.0.9.3"})
        self.assertEqual(proxy.info()["metrics_port"], "0")
        self.assertNotRegex(proxy.log(), " # .*(metrics|9379)")
        given = harness.Proxy(self.cluster, {"metrics-port": self.port}, wait=False)
        self.assertEqual(given.wait(), 1)
        self.assertIn("metrics-port: cannot listen", given.log())


class Health(Base):
    def test_readiness_tracks_nodes_and_sigterm(self):
        with harness.SingleNode() as node:
            node.kill()
            port = free_port()
            proxy = harness.Proxy([node.addr], {"metrics-port": port, "request-timeout": 60000, "shutdown-timeout": 60, **node.login})
            self.assertEqual([get(port, p).status for p in ("/healthz", "/readyz", "/status.json")], [200, 503, 200])
            self.assertEqual(Scrape(port)("keyway_slots_served"), 0)
            node.start()
            wait_until(lambda: get(port, "/readyz").status == 200)
            c = self.enterContext(proxy.client())
            node("CLIENT", "PAUSE", 60000, "WRITE")
            c.cmd("SET", "k", 1)
            wait_until(lambda: Scrape(port)("keyway_requests_in_flight") == 1)
            proxy.terminate()
            wait_until(lambda: get(port, "/readyz").text == "stopping\n")
            self.assertEqual(get(port, "/healthz").status, 200)
            node("CLIENT", "UNPAUSE")
            self.assertEqual(c.read(), b"OK")
            c.close()
            self.assertEqual(proxy.wait(), 0)


@pytest.mark.tsan
class Metrics(Base):
    def test_commands_are_counted_by_family_node_shard_and_worker(self):
        c, other = self.fresh_client(), self.client()
        before = Scrape(self.port)
        c.pipeline([("GET", self.cluster.key(0))] * 70 + [("BLPOP", "nothing", 0.01), ("GET",)])
        other.pipeline([("HGET", self.cluster.key(1), "f")] * 30)
        now = Scrape(self.port)
        self.assertEqual([now("keyway_commands%s_total" % kind, command="get") for kind in ("", "_rejected")], [70, 1])
        self.assertEqual([now(DURATION + "_count", family=f) for f in ("string", "hash", "list")], [70, 30, 0])
        self.assertEqual(now("keyway_worker_request_duration_seconds_count"), 100)
        for shard, count in enumerate((70, 30)):
            name, labels = "keyway_node_request_duration_seconds_count", {"shard": str(shard + 1), "node": self.cluster.primary_of(shard).addr}
            self.assertEqual(now(name, **labels) - before(name, **labels), count)

    def test_durations_are_in_seconds(self):
        c, start = self.fresh_client(), time.monotonic()
        c.ok("EVAL", "for i = 1, 1e7 do end", 0)
        took, now = time.monotonic() - start, Scrape(self.port)
        self.assertTrue(0.004096 < now(DURATION + "_sum", family="scripting") <= took)
        self.assertEqual(now(DURATION + "_bucket", family="scripting", le="0.004096"), 0)

    def test_custom_error_codes_are_escaped_and_capped(self):
        codes = [b'A"\\', b"B\xff", b"B\xfe", b"B%FF"] + [b"E%d" % i for i in range(500)]
        self.fresh_client().pipeline([("EVAL", "return {err = ARGV[1] .. ' x'}", 0, code) for code in codes])
        shown = [s.labels["code"] for s in Scrape(self.port).samples if s.name == "keyway_errors_total"]
        self.assertLessEqual({'A"\\', "B%FF", "B%FE", "B%25FF"}, set(shown))
        self.assertLess(len(shown), 140)

    def test_lagging_and_frozen_replica(self):
        replica = self.cluster.replicas_of(self.cluster.primary_of(0))[0]
        replica("CLIENT", "PAUSE", 60000, "WRITE")
        self.client().ok("SET", self.cluster.key(0, "large"), "x" * 10000)
        wait_until(lambda: (Scrape(self.port)("keyway_node_replication_lag_bytes", node=replica.addr) or 0) >= 10000)
        replica("CLIENT", "UNPAUSE")
        replica.freeze()
        try:
            wait_until(lambda: Scrape(self.port)("keyway_node_up", node=replica.addr) == 0)
        finally:
            replica.thaw()
        wait_until(lambda: Scrape(self.port)("keyway_node_up") == 4)

    def test_redis_exporter_scrapes_proxy(self):
        self.fresh_client().ok("SET", "exported", 1)
        port = free_port()
        argv = ["prometheus-redis-exporter", "-redis.addr", "127.0.0.1:%d" % self.proxy.port, "-web.listen-address", "127.0.0.1:%d" % port]
        self.addCleanup(harness.stop_process, harness.spawn(argv, subprocess.DEVNULL, subprocess.DEVNULL))
        text = wait_until(lambda: get(port, "/metrics").text, 60)
        for line in ("redis_up 1", 'redis_exporter_last_scrape_error{err=""} 0', 'redis_commands_total{cmd="set"} 1',
                     "redis_memory_used_bytes ", "redis_config_maxclients ", "redis_slowlog_length "):
            self.assertIn("\n" + line, text)
        self.assertRegex(text, r'redis_db_keys{db="db0"} [1-9]')


class HotKeys(Base):
    def hot(self, what):
        return [pairs(row) for row in self.client().ok("KEYWAY", what)]

    def test_finds_hot_key_and_hot_slot(self):
        clients = [self.fresh_client(), self.client()]
        for iteration in range(20):
            clients[iteration % 2].pipeline([("EXISTS", key) for i in range(iteration * 500, iteration * 500 + 500)
                                        for key in ("star", "{tag}%d" % i, "{tag}:%d" % i, "cold:%d" % i)])
        (key,) = self.hot("HOTKEYS")
        self.assertEqual((key["key"], key["slot"]), ("star", harness.slot_of("star")))
        self.assertAlmostEqual(key["uses"], 10000, delta=4500)  # six standard deviations
        self.assertEqual([row["slot"] for row in self.hot("HOTSLOTS")[:2]], [harness.slot_of("tag"), key["slot"]])

    @pytest.mark.core
    def test_counts_all_kinds_of_key_access(self):
        c = self.fresh_client()
        c.pipeline([("MGET", "first", "second"), ("EVAL", "return 1", 1, "scripted"), ("ECHO", "no key")] * 1500)
        c.pipeline([("MULTI",)] + [("GET", "queued")] * 400 + [("EXEC",)] + [("GET", "x" * 300)] * 400)
        c.pipeline([("SELECT", 3)] + [("GET", "third")] * 400)
        self.assertEqual({row["key"]: row["database"] for row in self.hot("HOTKEYS")},
                         {"first": 0, "second": 0, "scripted": 0, "queued": 0, "x" * 256: 0, "third": 3})


class Log(Base):
    def test_json(self):
        proxy = self.start_proxy({"log-format": "json", "maxclients": 5, "pidfile": '/no/"such"\nfolder/\udcff'})
        for _ in range(6):
            self.enterContext(proxy.client())
        wait_until(lambda: '"subject":"clients"' in proxy.log())
        lines = [json.loads(line) for line in proxy.log().splitlines() if line]
        self.assertEqual({(line["program"], line["pid"]) for line in lines}, {("keyway-proxy", proxy.pid)})
        self.assertEqual([line["level"] for line in lines if r'"such"\x0afolder/\xff' in line["message"]], ["warning"])

    def test_structured_journal_logging_with_text_fallback(self):
        directory = harness.temp_dir("journal")
        path, stream = os.path.join(directory, "socket"), self.enterContext(open(os.path.join(directory, "stream"), "w+"))
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
            journal.bind(path)
            journal.settimeout(30)
            env = dict(os.environ, KEYWAY_JOURNAL_SOCKET=path, JOURNAL_STREAM="{0.st_dev}:{0.st_ino}".format(os.stat(stream.name)))
            proxy = harness.Proxy(self.cluster, {"logfile": stream.name}, env=env)
            while "is listening on" not in (entry := journal.recv(4096).decode()):
                pass
        self.assertRegex(entry, "^MESSAGE=keyway-proxy .*\nPRIORITY=5\nSYSLOG_IDENTIFIER=keyway-proxy\n")
        proxy.stop()
        self.assertIn(" * Shutdown complete.\n", stream.read())

    def test_counts_rate_limited_lines(self):
        path = os.path.join(harness.temp_dir("acl"), "users.acl")
        open(path, "w").close()
        proxy, port = self.start_metrics_proxy({"aclfile": path})
        shutil.rmtree(os.path.dirname(path))  # every ACL SAVE now logs a warning
        # A connection runs one at a time, which would stay below the limit on a busy host.
        clients = [self.enterContext(proxy.client()) for _ in range(50)]

        def exceeds_limit():
            for c in clients:
                c.send(harness.encode("ACL", "SAVE") * 50)
            for c in clients:
                c.read_n(50)
            return "because of the rate limit" in proxy.log()

        wait_until(exceeds_limit, 60)
        self.assertGreater(Scrape(port)("keyway_log_dropped_lines_total"), 0)
