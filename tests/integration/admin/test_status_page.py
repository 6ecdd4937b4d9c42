"""Monitoring of a full deployment: the status page in Chromium, the Prometheus dashboard and alerts, and keyway-cli.
"""

import json
import os
import re
import socket
import ssl
import subprocess
import unittest
import urllib.parse

import docs
import harness
import meta_harness
import pytest
from harness import free_port, wait_until
from meta_harness import SECRET
from monitored import LOGIN, MonitoredTest, page_url, port_of
from three_hosts import ThreeHosts
from tls_harness import Authority, TlsOnly
from web import Browser, Scrape, get

REPO = harness.REPO
ALERTS, DASHBOARD = (os.path.join(REPO, "deploy/monitoring", name) for name in ("alerts.yml", "grafana-dashboard.json"))
HOSTILE = "<img/src=x/onerror=alert(1)>\"'</script>"


def read(path):
    with open(path) as f:
        return f.read()


class Deployment(MonitoredTest):
    extra_settings = {"slowlog-log-slower-than": 0}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.browser = Browser()
        cls.addClassCleanup(cls.browser.close)

    def open(self, port, **view):
        self.browser.open(page_url(port), **view)
        return self.browser

    def run_tool(self, *argv, **kw):
        result = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120, **kw)
        self.assertEqual(result.returncode, 0, result.stdout)
        return result.stdout

    # ---- status page

    @pytest.mark.browser
    def test_page_is_live_and_shows_hostile_names_as_text(self):
        c, waiter = self.client(), self.client()
        page = self.open(self.port)
        c.ok("LOCK", "ACQUIRE", HOSTILE, "OWNER", HOSTILE, "PX", 600000)
        waiter.cmd("LOCK", "ACQUIRE", HOSTILE, "OWNER", "next", "PX", 1000, "WAIT", 600000)
        c.ok("CLIENT", "SETNAME", HOSTILE)
        for port in (self.port, port_of(self.meta.followers()[0])):
            c.pipeline([("GET", HOSTILE.encode() + b"\xff\0\xe2\x80\xae")] * 500)
            if port != self.port:
                self.open(port)
            page.wait_text("#hotKeys", HOSTILE + "\\xff\\x00\\xe2\\x80\\xae")
            page.wait_text("#hotSlots", "%")
            page.wait_text("#slow", "GET " + HOSTILE)
            c.ok("EVAL", "-- name: <b>reserve\nreturn 1", 1, "seats")
            page.wait_text("#slow", "EVAL <b>reserve 1 seats")
            page.wait_text("#locks", "%s\texclusive\t%s\t1" % (HOSTILE, HOSTILE))
            page.wait_text("#slots", "16,384", self.cluster.primary_of(1).addr)
            page.wait_text("#nodes", "0 B", *self.cluster.addresses())
            page.wait_text("#failover", "a replica takes over")
            page.wait_text("#proxies", ":%d" % self.proxy.port)
            page.wait_text("#events", "Attached a cluster (shards: 2, nodes: 4).")
            page.wait_text("#service", "leader", *self.meta.addresses())
            wait_until(lambda: page.run("document.querySelectorAll('#traffic .line').length") >= 3, 60)
            self.assertEqual(page.run("document.querySelectorAll('main img, main script').length"), 0)
            self.assertEqual(page.page_errors(), [])
            requested_ports = {urllib.parse.urlsplit(p["request"]["url"]).port for p in page.events_of("Network.requestWillBeSent")}
            self.assertEqual(requested_ports, {port})
        self.assertEqual(page.run("try { document.body.innerHTML = '<b>' } catch (e) { e.name }"), "TypeError")

    @pytest.mark.browser
    def test_page_fits_a_phone_in_light_and_dark(self):
        self.client().pipeline([("GET", "long" * 60)] * 500)
        backgrounds = set()
        for scheme in ("light", "dark"):
            page = self.open(self.port, width=360, scheme=scheme)
            page.wait_text("#hotKeys", "longlong")
            self.assertEqual(page.run("document.documentElement.scrollWidth"), 360)
            backgrounds.add(page.run("getComputedStyle(document.body).backgroundColor"))
        self.assertEqual(len(backgrounds), 2)

    @pytest.mark.browser
    def test_cross_slot_advice_is_readable_on_a_phone(self):
        c = self.client()
        for n in range(100):
            c.pipeline([("MULTI",), ("ZCARD", "ranking"), ("GET", "player:%d" % n), ("LLEN", "history:%d" % n), ("EXEC",)])
        page = self.open(self.port, width=360)
        page.wait_text("#crossSlot", "player:*")
        self.assertTrue(page.run("[...document.querySelectorAll('#crossSlot td')].every((td) => td.scrollWidth <= td.clientWidth)"))
        self.assertGreater(page.run("document.querySelector('#crossSlot td:last-child').clientWidth"), 150)

    def test_errors_have_their_own_axis_and_latency_a_logarithmic_one(self):
        c, page = self.client(), self.open(self.port)
        script = "[...document.querySelectorAll('#traffic figure')].map((f) => [...f.querySelectorAll('[text-anchor=end]')].map((t) => t.textContent))"

        def axes():
            c.pipeline([("GET", "k")] * 2000 + [("NOSUCHCOMMAND",)])
            return page.run("document.querySelectorAll('#traffic figure:nth-child(3) .line').length") and page.run(script)

        commands, errors, latency = wait_until(axes, 60)
        self.assertNotEqual(commands[-1], errors[-1])
        powers = ["1 µs", "10 µs", "100 µs", "1 ms", "10 ms", "100 ms", "1 s", "10 s"]
        self.assertEqual(latency, powers[powers.index(latency[0]) :][: max(len(latency), 2)])

    @pytest.mark.browser
    def test_page_shows_migration_progress(self):
        source, target = (self.cluster.primary_of(shard) for shard in range(2))
        record = "move ready total=400 moved=100 left=0 keys=7 paused=yes %s>%s:100-399" % (source.id, target.id)
        leader = self.meta.wait_leader()
        leader.keyway("PUT", "operations", "move", record)
        self.addCleanup(self.client().ok, "KEYWAY", "CANCEL", "move")
        self.open(port_of(leader)).wait_text("#operations", "25%", "100 of 400 slots", "%s → %s" % (source.addr, target.addr))
        self.assertEqual(Scrape(port_of(leader), LOGIN)("keyway_meta_slots_to_move"), 300)

    @pytest.mark.browser
    def test_page_is_degraded_without_failover_and_down_without_a_primary(self):
        cluster, meta = harness.Cluster(1), meta_harness.MetaCluster(1, {"metrics-port": free_port()})
        self.addCleanup(cluster.stop)
        self.addCleanup(meta.close)
        (node,) = cluster.nodes
        node("ACL", "SETUSER", node.user, "-cluster|failover")
        meta.wait_leader().keyway("ATTACH", node("CLUSTER", "NODES"))
        page = self.open(port_of(meta.leader()))
        page.wait_text("body", "Degraded", node.addr + " denies CLUSTER FAILOVER")
        node.kill()
        page.wait_text("#verdict", "Down")
        page.wait_text("body", "No working primary for 16,384 slots")

    @pytest.mark.browser
    def test_page_shows_one_banner_for_a_dead_host(self):
        hosts = ThreeHosts()
        self.addCleanup(hosts.close)
        dead = hosts.meta.followers()[0].machine
        page = self.browser
        page.open("http://%s@%s:%d/" % (LOGIN, hosts.meta.leader().machine.host, hosts.metrics_port))
        hosts.kill(dead)
        page.wait_text("#problems", "Host %s is down" % dead.host, "are available")
        wait_until(lambda: page.run("document.querySelectorAll('#problems p').length") == 1, 30, "a single banner")
        self.assertRegex(page.text("#hosts"), dead.host + r"\s+down")
        self.assertEqual(page.page_errors(), [])

    def test_traffic_of_a_restarted_proxy_is_a_gap(self):
        hosts = ThreeHosts()
        self.addCleanup(hosts.close)
        page = self.browser
        page.open("http://%s@%s:%d/" % (LOGIN, hosts.meta.leader().machine.host, hosts.metrics_port), width=1000)

        def edges(selector):
            return page.run("[...document.querySelectorAll('#traffic figure:first-child %s')].map((e) => e.getBBox()).map((b) => [b.x, b.x + b.width])" % selector)

        wait_until(lambda: edges(".line") and not edges(".gap"), 30, "a complete chart")
        self.assertTrue(page.run("[...document.querySelectorAll('#proxies td:first-child')].every((td) => td.scrollWidth <= td.clientWidth)"))
        hosts.proxies[0].kill()
        hosts.proxies[0].start()
        page.wait_text("#events", "was restarted")
        page.wait_text("#traffic", "data is missing")
        gap, line = wait_until(lambda: edges(".area") and edges(":is(.gap, .area)"), 30, "data after the gap")
        self.assertLess(gap[1], line[0])
        self.assertEqual(page.page_errors(), [])

    @pytest.mark.browser
    def test_page_reports_unreachable_shards_and_stopped_proxy(self):
        port = free_port()
        proxy = harness.Proxy(["127.0.0.1:%d" % free_port()], {"metrics-port": port})
        page = self.open(port)
        page.wait_text("body", "Degraded", "no shard is reachable", "does not use the metadata service")
        proxy.stop()
        page.wait_text("#verdict", " since ")
        self.assertEqual(page.page_errors(), [])

    # ---- metadata service

    def test_meta_requires_secret_and_is_not_ready_without_leader(self):
        port = port_of(self.meta.wait_leader())
        self.assertEqual([get(port, path, "default:wrong").status for path in ("/", "/status.json", "/metrics")], [401] * 3)
        wait_until(lambda: get(port, "/readyz").status == 200 and Scrape(port, LOGIN)("keyway_meta_members_connected") == 3)
        self.meta.nodes[0]("CONFIG", "SET", "metrics-password", "scrape")
        self.assertEqual([get(port_of(self.meta.nodes[0]), path, "any:scrape").status for path in ("/metrics", "/status.json")], [200, 403])
        lone = meta_harness.MetaCluster(3, {"metrics-port": port}, start=False).nodes[0]
        lone.start(wait=False)
        self.assertNotEqual(lone.wait_exit(), 0)
        self.assertIn("metrics-port: cannot listen", lone.log())
        lone.directives |= {"metrics-port": free_port()}
        lone.start()
        self.assertEqual([get(port_of(lone), path, LOGIN).status for path in ("/healthz", "/readyz", "/status.json")], [200, 503, 200])
        self.assertEqual(lone.terminate(), 0)

    def test_packaged_settings_listen_on_loopback_only(self):
        port = free_port()
        meta = ["--dir", harness.temp_dir("data"), "--peers", "1=127.0.0.1:%d:%d" % (port, free_port())]
        for name, args, count in (("proxy", ["--port", free_port()], 2), ("meta", ["--port", port] + meta, 3)):
            web_port = free_port()
            argv = [harness.bin_path("keyway-" + name), "%s/cmake/package/%s.conf" % (REPO, name), "--metrics-port", web_port] + args
            proc = harness.spawn([str(arg) for arg in argv], subprocess.DEVNULL, None)
            self.addCleanup(harness.stop_process, proc)
            wait_until(lambda: get(web_port, "/healthz"))
            sockets = [line.split()[4] for line in self.run_tool("ss", "-Hlntup").splitlines() if "pid=%d," % proc.pid in line]
            self.assertEqual([address.rpartition(":")[0] for address in sockets], ["127.0.0.1"] * count)

    # ---- keyway-cli

    def test_cli_merges_samples_from_all_proxies(self):
        c, other = self.client(), self.enterContext(self.start_proxy(self.settings).client())
        wait_until(lambda: len(c.ok("KEYWAY", "PROXIES")) == 2)
        c.ok("CONFIG", "RESETSTAT")
        self.assertIn("No hot keys found", self.cli("hotkeys"))
        c.pipeline([("INCR", "here")] * 500)
        other.pipeline([("SADD", "there", 1)] * 500)
        self.assertEqual({k["key"]: k["type"] for k in json.loads(self.cli("hotkeys", "--json"))["first"]}, {"here": "string", "there": "set"})
        self.assertNotIn("there", self.cli("hotkeys", "--meta", self.meta.wait_leader().addr, "--proxy", "127.0.0.1:%d" % self.proxy.port))
        self.assertRegex(self.cli("slots"), r"(?s)BUSIEST SLOTS.*\b%d " % harness.slot_of("there"))

    # ---- Prometheus

    def test_metric_names_match_conventions_alerts_and_docs(self):
        families, described = set(), set()
        for port in (self.port, port_of(self.meta.nodes[0])):
            text = get(port, "/metrics", LOGIN).text
            self.run_tool("promtool", "check", "metrics", input=text)
            families |= set(re.findall(r"# TYPE (\w+)", text))
            described |= set(re.findall(r"# HELP (\w+) (.*)\n# TYPE \w+ (\w+)", text))

        def named(path):
            return set(re.findall(r"\b((?:keyway|process)_\w+?)(?:_bucket|_count)?\b", read(path)))

        self.assertEqual((named(ALERTS) | named(DASHBOARD)) - families, set())
        self.assertEqual(named(docs.DOCS / "reference/metrics.md"), families)
        rows = re.findall(r"^\| `(\w+)` \| (\w+) \|.*\| (.*) \|$", docs.read("reference/metrics.md"), re.M)
        self.assertEqual({(name, text, kind) for name, kind, text in rows}, described)

    def test_alert_rules(self):
        self.run_tool("promtool", "check", "rules", ALERTS)
        self.run_tool("promtool", "test", "rules", os.path.join(os.path.dirname(__file__), "alert_cases.yml"))

    def test_prometheus_has_data_for_every_panel(self):
        directory, port = harness.temp_dir("prometheus"), free_port()
        targets = ["127.0.0.1:%d" % p for p in [self.port] + [port_of(node) for node in self.meta.nodes]]
        job = {"job_name": "keyway", "basic_auth": {"username": "default", "password": SECRET}, "static_configs": [{"targets": targets}]}
        with open(os.path.join(directory, "config"), "w") as f:
            json.dump({"global": {"scrape_interval": "1s", "evaluation_interval": "1s"}, "rule_files": [ALERTS], "scrape_configs": [job]}, f)
        argv = ["prometheus", "--config.file=config", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:%d" % port]
        self.addCleanup(harness.stop_process, harness.spawn(argv, subprocess.DEVNULL, subprocess.DEVNULL, cwd=directory))
        self.client().ok("GET", "k")

        def api(path, **query):
            return json.loads(get(port, "/api/v1/%s?%s" % (path, urllib.parse.urlencode(query))).text)["data"]

        wait_until(lambda: get(port, "/-/ready").status == 200 and len(api("query", query="up == 1")["result"]) == 4, 90)
        for target in (t for panel in json.loads(read(DASHBOARD))["panels"] for t in panel.get("targets", [])):
            query = re.sub(r"\$job|\$proxy", ".+", target["expr"]).replace("$__rate_interval", "1m")
            series = wait_until(lambda: api("query", query=query)["result"], 30, query)
            self.assertLessEqual(set(re.findall(r"{{(\w+)}}", target["legendFormat"])), set(series[0]["metric"]), query)
        wait_until(lambda: {rule["health"] for group in api("rules")["groups"] for rule in group["rules"]} == {"ok"})


class OverTls(unittest.TestCase):
    """Every other port requires a client certificate. Set SCREENSHOT_DIR to save pictures."""

    @classmethod
    def setUpClass(cls):
        cls.ca = Authority()
        cls.host = TlsOnly(cls.ca.issue("server", days=10))
        cls.site = {"metrics-tls": "yes", "status-password": "viewer"}
        cls.cluster = harness.Cluster(2, 1, 60000, machines=[cls.host] * 4)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = meta_harness.MetaCluster(1, {**cls.site, "metrics-port": free_port()}, machines=[cls.host])
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.port = free_port()
        settings = {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "requirepass": SECRET, "bind": "*"}
        cls.proxy = harness.Proxy(None, {**cls.site, **settings, "metrics-port": cls.port}, machine=cls.host)
        cls.addClassCleanup(cls.proxy.stop)
        cls.servers = {cls.port: cls.proxy, port_of(cls.meta.nodes[0]): cls.meta.nodes[0]}

    @pytest.mark.browser
    def test_browser_needs_only_the_read_only_login(self):
        page = Browser()
        self.addCleanup(page.close)
        page.call("Security.setIgnoreCertificateErrors", ignore=True)  # instead of installing the CA
        for port, name in zip(self.servers, ("Proxy 127.0.0.1:%d" % self.proxy.port, "Metadata node 1")):
            page.open("https://ann:viewer@127.0.0.1:%d/" % port)
            page.wait_text("#who", name)
            page.wait_text("#nodes", *self.cluster.addresses())
            page.wait_text("#certificates", "proxy 127.0.0.1:%d" % self.proxy.port, "metadata node 1", "9 d")
            page.wait_text("#problems", "expires in 9 d")
            tops = [page.run("document.getElementById(%r).offsetTop" % section) for section in ("failover", "events", "culprits", "largeKeys")]
            self.assertEqual(tops, sorted(tops))
            self.assertEqual(page.page_errors(), [])
            if "SCREENSHOT_DIR" in os.environ:
                page.screenshot(os.path.join(os.environ["SCREENSHOT_DIR"], "tls-%s.png" % name.split()[0].lower()))

    def test_wildcard_address_is_replaced_by_the_host_name(self):
        status = json.loads(get(self.port, "/status.json", "ann:viewer", tls=self.ca.client_context()).text)
        self.assertEqual(status["reports"][0]["address"], "%s:%d" % (socket.gethostname(), self.proxy.port))

    def test_read_only_login_grants_nothing_else(self):
        anonymous = self.ca.client_context()
        anonymous.maximum_version = ssl.TLSVersion.TLSv1_2  # TLS 1.2 rejects a client during the handshake
        for port, server in self.servers.items():
            self.assertEqual([get(port, "/metrics", login, tls=anonymous).status for login in (None, "ann:wrong", "ann:viewer")], [401, 401, 200])
            with harness.Client(server.port) as c:
                self.assertIsInstance(c("AUTH", "viewer"), harness.ReplyError)
            with harness.Client(port, tls=anonymous) as c:
                self.assertRaises((ssl.SSLError, ConnectionError), harness.Client, server.port, tls=anonymous, session=c.sock.session)
