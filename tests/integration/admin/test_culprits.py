"""The tools and the status page name the cause of a problem within a minute, and the page stays readable.

Set SCREENSHOT_DIR to a directory to save a picture of each layout.
"""

import contextlib
import json
import os
import re
import subprocess
import threading
import time

import harness
import pytest
from harness import wait_until
from meta_harness import SECRET
from monitored import LOGIN, MonitoredTest, page_url, port_of
from web import Browser, get

VALUE = "card-4111"
REPORT = "-- name: report\n" + harness.LUA_BUSY + "for _, key in ipairs(KEYS) do redis.call('INCR', key) end busy(0.5)"
VICTIM = "-- name: victim\nreturn redis.call('GET', KEYS[1])"

# Returns the elements that overflow, and the cells that are too narrow for their text.
LAYOUT_FAULTS = """[
  ...[document.documentElement, ...document.querySelectorAll('section > div, .card')].filter((e) => e.scrollWidth > e.clientWidth + 1),
  ...[...document.querySelectorAll('td')].filter((e) => e.clientWidth && e.clientWidth < 70 && /.{13}/.test(e.innerText)),
].map((e) => `${e.closest('section')?.id} ${e.tagName}: ${e.innerText.slice(0, 40)}`)"""


def rows(reply):
    text = lambda value: value.decode() if isinstance(value, bytes) else value
    return [{text(name): text(value) for name, value in zip(row[::2], row[1::2])} for row in reply]


class Deployment(MonitoredTest):
    def wait_cli(self, text, *args):
        return wait_until(lambda: text in (out := self.cli(*args)) and out, 60, "%s to report %r" % (args[0], text))

    def key(self, prefix, shard=0):
        return prefix + ":1" + self.cluster.key(shard)

    def billing(self, proxy=None):
        c = self.enterContext((proxy or self.proxy).client())
        c.ok("ACL", "SETUSER", "billing", "on", ">password", "~*", "&*", "+@all", "-@admin")
        c.ok("AUTH", "billing", "password")
        return c

    @contextlib.contextmanager
    def repeating(self, pause_s, call):
        stop = threading.Event()

        def work():
            while not stop.wait(pause_s):
                call()

        worker = harness.Worker(work)
        try:
            yield
        finally:
            stop.set()
            worker.finish()

    @contextlib.contextmanager
    def slow_script(self, proxy=None):
        """Runs a script of 0.5 s once per second. Its victims have a higher total latency."""
        c, order, cart = self.billing(proxy), self.key("order"), self.key("cart")
        with contextlib.ExitStack() as stack:
            stack.enter_context(self.repeating(0.5, lambda: c.ok("EVAL", REPORT, 1, order, VALUE)))
            for victim in [self.client() for _ in range(4)]:
                stack.enter_context(self.repeating(0.05, lambda victim=victim: victim("EVAL", VICTIM, 1, cart)))
            yield

    def fill(self):
        """Hides a stream of 12 MB, whose first entries are tiny, among 20,000 small keys."""
        c = self.client()
        self.addCleanup(c.ok, "FLUSHALL")
        c.pipeline([("SET", "user:%d:name" % i, VALUE) for i in range(20000)])
        c.pipeline([("XADD", "audit:log", "*", "f", value) for value in [1] * 7000 + ["x" * 100000] * 120 + [1]])


class Tools(Deployment):
    @pytest.mark.core
    @pytest.mark.long
    def test_slow_script_is_named_and_its_victims_are_not(self):
        c, node = self.client(), self.cluster.primary_of(0)
        c.ok("CONFIG", "RESETSTAT")
        named = "'report' on order:* by user billing"
        with self.slow_script():
            status, doctor = self.wait_cli(named, "status"), self.wait_cli(named, "doctor")
            self.assertNotRegex(status, r": healthy\n")
            for _ in range(3):
                top = self.cli("top", "--once", "--interval", "900ms")
                self.assertRegex(top, r"KEYS +COMMAND\n.* %s +billing +order:\* +eval\w* report" % node.addr)
                self.assertNotRegex(status + doctor + top, "unreachable|" + VALUE)
        scripts = rows(c.ok("KEYWAY", "SCRIPTS"))
        self.assertEqual([(row["name"], row["slow"] > 0) for row in scripts], [("report", True), ("victim", False)])

        def waits():
            return [row for row in rows(c.ok("KEYWAY", "SLOWLOG", "GET", -1)) if row["script"] == "victim" and named in row["blocked-by"]]

        blocked = {row["id"] for row in wait_until(waits)}
        entries = c.ok("SLOWLOG", "GET", -1)
        blocked &= {row["id"] for row in waits()}  # On a busy host, the node's next log entries may include a victim.
        self.assertFalse(blocked & {entry[0] for entry in entries})
        self.assertIn(VALUE.encode(), [entry[3][-1] for entry in entries])
        self.assertNotIn(scripts[1]["sha1"], self.proxy.log())
        c.ok("CONFIG", "RESETSTAT")
        wait_until(lambda: named not in self.cli("status"), 60, "the warning to end")

    def test_long_script_is_named_although_it_runs_rarely(self):
        c, admin = self.billing(), self.client()
        admin.ok("CONFIG", "RESETSTAT")
        self.addCleanup(admin.ok, "CONFIG", "RESETSTAT")
        with self.repeating(8, lambda: c.ok("EVAL", REPORT.replace("0.5", "2.2"), 1, self.key("rare"))):
            wait_until(lambda: b"'report' on rare:*" in admin.ok("KEYWAY", "CULPRITS", "WARNING"), 60, "the warning")

    def test_slow_script_of_a_proxy_without_the_service(self):
        proxy = self.start_lone_proxy({"requirepass": SECRET})
        with self.slow_script(proxy):
            for command in ("status", "doctor"):
                self.wait_cli("'report' on order:* by user billing", command, "--proxy", "127.0.0.1:%d" % proxy.port)

    def test_every_kind_of_request_is_attributed(self):
        c, admin = self.billing(), self.client()
        self.addCleanup(admin.ok, "FLUSHALL")
        sha = c.ok("SCRIPT", "LOAD", REPORT.replace("0.5", "0.05"))
        for key in ("list:1", "queued:1"):
            c.ok("RPUSH", key, *range(100000))
        for prefix, script, commands in (
            ("list:*", "", [("SORT", "list:1", "ALPHA", "LIMIT", 0, 1)]),
            ("queued:*", "", [("MULTI",), ("SORT", "queued:1", "ALPHA", "LIMIT", 0, 1), ("EXEC",)]),
            ("digest:*", "report", [("EVALSHA", sha, 1, "digest:1")]),
            ("across:*", "report", [("EVALSHA", sha, 2, self.key("across", 0), self.key("across", 1))]),
            ("third:*", "report", [("SELECT", 3), ("EVALSHA", sha, 1, "third:1"), ("SELECT", 0)]),
        ):
            with self.subTest(prefix), self.repeating(0.2, lambda: self.assertNoErrors(c.pipeline(commands))):
                ranking = lambda: [(row["keys"], row["script"], row["user"]) for row in rows(admin.ok("KEYWAY", "CULPRITS", -1))]
                wait_until(lambda: (prefix, script, "billing") in ranking(), 15, prefix)

    def test_large_key_is_found_while_a_node_is_busy(self):
        self.fill()
        slot = harness.slot_of("audit:log")
        with self.slow_script():
            memory = json.loads(self.cli("memory", "--json"))
        self.assertEqual((memory["largest_keys"][0]["name"], memory["slots"][0]["slot"]), ("audit:log", slot))
        self.assertAlmostEqual(memory["largest_keys"][0]["bytes"], 13e6, delta=2e6)
        self.assertEqual([(row["name"], row["keys"]) for row in memory["prefixes"][:2]], [("audit:*", 1), ("user:*", 20000)])
        self.assertRegex(self.cli("memory"), r"LARGEST KEYS\n.*\n.* audit:log")
        self.assertRegex(self.cli("slots"), r"MOST MEMORY\n.*\n.* %d .* audit:log" % slot)
        self.assertRegex(self.cli("doctor"), r"audit:log .*very large key")
        self.assertRegex(self.cli("status"), r"%s .* \d\d\.\d MB" % self.cluster.owner(slot).addr)

    def test_large_key_is_found_among_keys_that_look_larger(self):
        self.fill()
        self.client().pipeline([("SETRANGE", "image:%d" % i, 400000, "x") for i in range(210)])
        self.assertEqual(json.loads(self.cli("memory", "--json"))["largest_keys"][0]["name"], "audit:log")
        self.assertRegex(self.cli("doctor"), r"audit:log .*very large key")

    @pytest.mark.timing
    @pytest.mark.release_only
    def test_large_key_is_found_among_a_million_keys(self):
        self.fill()
        node = self.cluster.owner(harness.slot_of("audit:log"))
        self.addCleanup(node, "FLUSHALL", "ASYNC")
        for i in range(50):
            node("DEBUG", "POPULATE", 20000, "small:{audit:log}:%d" % i)
        cpu_s = lambda: sum(float(node.info("cpu")["used_cpu_" + mode]) for mode in ("user", "sys"))
        started, before = time.monotonic(), cpu_s()
        doctor = self.cli("doctor")
        self.assertLess(cpu_s() - before, 0.35 * (time.monotonic() - started))
        self.assertRegex(doctor, r"audit:log .*very large key")
        self.assertNotIn("The sizes of all but", doctor)

    def test_lagging_replica_is_named(self):
        (replica,) = self.cluster.replicas_of(self.cluster.primary_of(0))
        c, key = self.client(), self.key("lag")
        self.addCleanup(wait_until, lambda: "out-of-sync" not in self.cli("status"), 60)
        replica("CLIENT", "PAUSE", 120000, "WRITE")
        self.addCleanup(replica, "CLIENT", "UNPAUSE")
        with self.repeating(0.05, lambda: c("SET", key, VALUE)):
            self.wait_cli(replica.addr + " has not caught up", "status")
            self.assertRegex(self.cli("doctor"), replica.addr + r" .*high replication lag")
            self.assertRegex(self.cli("top", "--once", "--interval", "100ms"), replica.addr + r" .* MB +[1-9][\d.]* K?B\n")

    def test_top_does_not_count_probes(self):
        def commands(interval):
            return {row["command"]: row for row in json.loads(self.cli("top", "--once", "--json", "--interval", interval))["commands"]}

        self.assertEqual(commands("6s").keys() & {"eval", "eval_ro", "setrange", "memory|usage"}, set())  # includes every probe
        c = self.client()
        with self.repeating(0.3, lambda: c.ok("MEMORY", "USAGE", "rare")):
            self.assertGreater(commands("2s")["memory|usage"]["p99_us"], 0)

    def test_internal_script_is_labeled(self):
        self.client().ok("EVAL", "--keyway\n" + harness.LUA_BUSY + "busy(0.1)", 0)
        wait_until(lambda: "keyway-internal" in str(self.client().ok("KEYWAY", "CULPRITS")))

    def test_migration_is_not_blamed(self):
        c, key = self.client(), self.cluster.key(0, "moved", 7)
        source, target = (self.cluster.primary_of(shard) for shard in range(2))
        self.addCleanup(c.ok, "DEL", key)
        c.ok("SET", key, VALUE)
        c.ok("CONFIG", "RESETSTAT")
        for node in (source, target):
            node("SLOWLOG", "RESET")

        def stall_target():  # The source's script waits for the target.
            target.freeze()
            time.sleep(0.05)
            target.thaw()

        def migration_scripts():
            with self.repeating(0.001, stall_target):
                for old, new in ((source, target), (target, source)):
                    self.cli("reshard", "--only", str(harness.slot_of(key)), "--from", old.addr, "--to", new.addr)
            c.ok("EVAL", REPORT.replace("0.5", "0.05"), 1, self.key("poll"))  # makes the proxy read the node's log
            ranking = rows(c.ok("KEYWAY", "CULPRITS", -1))
            return {row["script"] for row in ranking if row["command"] in ("eval", "migrate") and row["script"] != "report"}

        self.assertEqual(wait_until(migration_scripts, 90, "a slow step of a migration"), {"keyway-internal"})
        (report,) = json.loads(get(self.port, "/status.json", LOGIN).text)["reports"]
        self.assertNotIn("keyway-internal", [row["script"] for row in report["culprits"]])

    def test_script_that_serves_a_command_is_named_as_that_command(self):
        c, admin = self.billing(), self.client()
        self.addCleanup(admin.ok, "FLUSHALL")
        c.ok("SELECT", 3)
        c.pipeline([("SET", "item:%d" % i, 1) for i in range(30000)])
        with self.repeating(0.2, lambda: c.ok("KEYS", "*")):
            ranking = lambda: [(row["command"], row["script"], row["user"]) for row in rows(admin.ok("KEYWAY", "CULPRITS", -1))]
            wait_until(lambda: ("keys", "", "billing") in ranking(), 30, "KEYS to be ranked")

    def test_locate_follows_databases_and_families(self):
        c = self.client()
        c.ok("KEYWAY", "FAMILY", "SET", "jobs", "jobs:{*}:*")
        self.addCleanup(c.ok, "KEYWAY", "FAMILY", "DEL", "jobs")
        for database, key in ((3, "plain"), (0, "plain"), (0, "jobs:mail:1")):
            c.pipeline([("SELECT", database), ("SET", key, database)])
            found = json.loads(self.cli("locate", key, "--db", str(database), "--json"))
            node = self.cluster.owner(found["slot"])
            self.assertEqual((found["primary"], found["type"], node("GET", found["stored"])), (node.addr, "string", b"%d" % database))
        self.assertIn("does not exist", self.cli("locate", "missing"))

    def test_errors_of_locate_and_hotkeys_have_a_reason(self):
        cluster = harness.Cluster(1)
        self.addCleanup(cluster.stop)

        def errors(proxy, *args):
            argv = [harness.bin_path("keyway-cli"), *args, "--proxy", "127.0.0.1:%d" % proxy.port]
            return subprocess.run(argv, capture_output=True, text=True, timeout=60).stderr

        self.assertIn("Database 5 does not exist", errors(self.start_proxy({"databases": 2}, cluster), "locate", "key", "--db", "5"))
        self.assertIn("it requires a login. Set KEYWAY_REQUIREPASS", errors(self.proxy, "hotkeys", self.cluster.primary_of(0).addr))

    def test_status_shows_raft_details_only_on_request(self):
        brief, verbose = self.cli("status"), self.cli("status", "--verbose")
        for word in ("term ", "TERM", "APPLIED", "format level", "OFFSET"):
            self.assertEqual((word in brief, word in verbose), (False, True), word)

    def test_suggested_maxmemory_exceeds_the_memory_in_use(self):
        node = self.cluster.primary_of(1)
        self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", "maxmemory"))
        node("CONFIG", "SET", "maxmemory", "1mb")
        suggested = re.search(r"-p %d .*maxmemory (\d+)mb" % node.port, self.cli("doctor"))
        self.assertGreater(int(suggested[1]) << 20, int(node.info("memory")["used_memory"]))


class Page(Deployment):
    def check_layout(self, page, name):
        for width in (1400, 800, 360):
            page.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)
            page.run("dispatchEvent(new Event('resize'))")
            if directory := os.environ.get("SCREENSHOT_DIR"):
                page.screenshot("%s/%s-%d.png" % (directory, name, width))
            with self.subTest(name, width=width):
                self.assertEqual(page.run(LAYOUT_FAULTS), [])
        self.assertEqual(page.page_errors(), [])

    def test_layout_when_healthy_and_degraded(self):
        page, node = Browser(), self.cluster.primary_of(0)
        self.addCleanup(page.close)
        self.fill()
        self.cli("memory")
        page.open(page_url(self.port))
        page.wait_text("#largeKeys", "audit:log")
        page.wait_text("#largePrefixes", "user:*")
        page.wait_text("#largeSlots", str(harness.slot_of("audit:log")))
        page.wait_text("#verdict", "Healthy")
        self.check_layout(page, "healthy")

        self.cluster.replicas_of(self.cluster.primary_of(1))[0].kill()
        page.open(page_url(port_of(self.meta.followers()[0])))
        self.client().ok("SLOWLOG", "RESET")
        with self.slow_script():
            page.wait_text("#slow", "Waited for")  # before the script's own calls fill the table
            page.wait_text("#problems", "'report' on order:*", "Unreachable or failed")
            page.wait_text("#culprits", "report", "order:*", "billing", node.addr)
        self.check_layout(page, "degraded")
        page.run("document.querySelector('#culprits a').click()")
        page.wait_text("#node", node.addr, node.id, "primary")
        self.assertNotIn(self.cluster.primary_of(1).addr, page.text("#nodes"))
        self.check_layout(page, "node")


class SeveralProxies(Deployment):
    def test_ranking_counts_a_call_once_and_lists_the_users_of_all_proxies(self):
        other = self.start_proxy(self.settings)
        admins, key = [self.client(), self.enterContext(other.client())], self.key("order")
        wait_until(lambda: len(admins[0].ok("KEYWAY", "PROXIES")) == 2)
        page = Browser()
        self.addCleanup(page.close)
        page.open(page_url(port_of(self.meta.wait_leader())))
        for c in [self.billing(), admins[1]] * 2:
            c.ok("EVAL", REPORT.replace("0.5", "0.1"), 1, key)
        for admin in admins:
            wait_until(lambda: any(row["script"] == "report" for row in rows(admin.ok("KEYWAY", "CULPRITS"))))
        (row,) = [row for row in json.loads(self.cli("top", "--once", "--json"))["culprits"] if row["script"] == "report"]
        self.assertEqual(sorted(row["user"].split()), ["billing", "default"])
        self.assertIn(row["calls"], (3, 4))  # a proxy reads the log only after its own slow requests
        page.wait_text("#culprits", "billing", "default")


class BusyNode(Deployment):
    def test_top_calls_it_busy_and_then_measures_only_one_interval(self):
        node = self.cluster.primary_of(0)
        probe = self.enterContext(node.client())
        self.enterContext(node.client()).cmd("EVAL", "while true do end", 0)
        try:
            wait_until(lambda: "BUSY" in str(probe("PING")))
            self.assertRegex(self.cli("top", "--once", "--interval", "100ms"), node.addr + " +busy ")
            argv = [harness.bin_path("keyway-cli"), "top", "--json", "--interval", "100ms", "--meta", self.meta.addresses()[0]]
            top = self.enterContext(subprocess.Popen(argv, stdout=subprocess.PIPE, env=dict(os.environ, KEYWAY_META_SECRET=SECRET)))
            self.addCleanup(top.terminate)
            samples = (row for line in top.stdout for row in json.loads(line)["nodes"] if row["address"] == node.addr)
            self.assertTrue(next(samples)["busy"])
        finally:
            node("SCRIPT", "KILL")
        self.assertEqual(next(row for row in samples if row["answers"])["cpu_s"], 0)


class HostFailure(Deployment):
    def test_follower_shows_traffic_while_hosts_fail(self):
        clients = [self.client()]

        def wait_fresh_report(node):
            clients.append(self.client())
            reports = lambda: json.loads(get(port_of(node), "/status.json", LOGIN).text)["reports"]
            wait_until(lambda: [report["clients"] for report in reports()] == [len(clients)], 20, "a new report")

        wait_fresh_report(self.meta.followers()[0])
        running = list(self.meta.nodes)
        while len(running) > 1:
            leader = wait_until(lambda: next((node for node in running if rows([node("KEYWAY", "STATUS")])[0]["role"] == "leader"), None), 30)
            leader.stop()
            self.addCleanup(leader.cont)
            running.remove(leader)
            for node in running:
                wait_fresh_report(node)
