"""What the status page tells an operator during an incident, in Chromium. Set SCREENSHOT_DIR to save pictures."""

import threading
import unittest

import harness
import meta_harness
import pytest
from harness import free_port, wait_until
from meta_harness import SECRET
from monitored import LOGIN, MonitoredTest, page_url, port_of
from three_hosts import ThreeHosts
from web import Browser

pytestmark = pytest.mark.browser

SLOW_SCRIPT = """-- name: report
local function now() local time = redis.call('TIME') return time[1] * 1000 + time[2] / 1000 end
local deadline = now() + 800
redis.call('GET', KEYS[1])
while now() < deadline do for _ = 1, 10000 do end end"""

# Returns the visible elements whose text is cut off, outside the screen, or squeezed into a narrow column.
UNREADABLE = """[...document.querySelectorAll('td, #figures strong, #figures small, #problems p, figcaption')].filter((e) => {
  const box = e.getBoundingClientRect();
  const isSqueezed = e.innerText.length > 30 && box.width < 90;
  return box.width > 0 && (e.scrollWidth > e.clientWidth + 1 || box.right > document.documentElement.clientWidth || isSqueezed);
}).map((e) => e.innerText)"""

# Returns the lowest contrast ratio of any text, as WCAG defines it.
CONTRAST = """(() => {
  const luminance = (color) => color.match(/[\\d.]+/g).slice(0, 3).map((c) => c / 255)
    .map((c) => (c <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4)).reduce((sum, c, i) => sum + c * [0.2126, 0.7152, 0.0722][i], 0);
  const behind = (e) => (getComputedStyle(e).backgroundColor.startsWith('rgb(') ? getComputedStyle(e).backgroundColor : behind(e.parentElement));
  const isFaded = (e) => e && (getComputedStyle(e).opacity < 1 || isFaded(e.parentElement));
  return Math.min(...[...document.querySelectorAll('#stale, main :is(td, th, strong, small, h2, .state)')].map((e) => {
    const [low, high] = [getComputedStyle(e).color, behind(e)].map(luminance).sort((a, b) => a - b);
    return isFaded(e) ? 1 : (high + 0.05) / (low + 0.05);
  }));
})()"""


def figure(page, label):
    """Returns the text and the class of a figure of the summary."""
    card = f"[...document.querySelectorAll('#figures p')].find((p) => p.firstChild.textContent === {label!r}).lastChild"
    return tuple(page.run(f"[{card}.textContent, {card}.className]"))


def number(text):
    return float(text.replace("k", "e3").replace("M", "e6").replace("–", "nan"))


def banners(page):
    return page.run("[...document.querySelectorAll('#problems p')].map((p) => p.innerText)")


def address_of(client):
    return "{}:{}".format(*client.sock.getsockname())


def open_browser(test):
    page = Browser()
    test.addCleanup(page.close)
    test.addCleanup(lambda: test.assertEqual(page.page_errors(), []))
    return page


class Questions(MonitoredTest):
    """Which shard is busy, which errors do clients get, and who has sent the slow command?"""

    def named_client(self, name):
        client = self.client()
        client.ok("CLIENT", "SETNAME", name)
        return client

    def test_busy_shard_and_summary(self):
        page, c = open_browser(self), self.client()
        c.ok("FLUSHALL")
        keys = [f"user:{n}" for n in range(1234)]
        c.pipeline([("SET", key, 1) for key in keys])
        page.open(page_url(port_of(self.meta.followers()[0])))
        wait_until(lambda: figure(page, "Keys")[0] == "1,234", 60, "the total of keys")
        self.assertEqual([figure(page, label)[0] for label in ("Shards up", "Replicas up")], ["2 of 2"] * 2)

        hot, spread = self.cluster.key(0), [key for key in keys if harness.slot_of(key) >= 8192][:450]

        def rates():
            c.pipeline([("GET", hot)] * 50 + [("GET", key) for key in spread])
            first, second = (number(row["Requests/s"]) for row in page.rows("#slots"))
            return 0 < 4 * first < second < 20 * first and hot in page.text("#hotKeys")

        wait_until(rates, 60, "the shard without the hot key to be the busy one")

    def test_errors_by_code_and_command_with_their_sender(self):
        page, c = open_browser(self), self.named_client("checkout")
        c.ok("CONFIG", "RESETSTAT")
        c.ok("SET", "text", 1)
        page.open(page_url(self.port))

        def shows_error_rate(command):
            c.pipeline([command] * 20)
            rate, tone = figure(page, "Errors/s")
            return number(rate) > 1 and (tone or "plain")

        self.assertEqual(wait_until(lambda: shows_error_rate(("CLIENT", "MAINT_NOTIFICATIONS", "ON")), 60, "routine errors"), "plain")
        self.assertLessEqual(number(figure(page, "Errors/s")[0]), number(figure(page, "Commands/s")[0]))

        c.pipeline([("LPUSH", "text", 1)] * 200 + [("AUHT", "hunter2")] * 200)
        expected = [("ERR", "AUHT", "200"), ("WRONGTYPE", "LPUSH", "200")]
        wait_until(lambda: sorted((row["Code"], row["Command"], row["Count"]) for row in page.rows("#errors")[:2]) == expected, 60, "the errors")
        for row in page.rows("#errors"):
            self.assertEqual(row["Latest sender"].split(), ["checkout", address_of(c)])
        self.assertNotIn("hunter2", page.text("body"))
        wait_until(lambda: shows_error_rate(("LPUSH", "text", 1)) == "bad", 60, "a red error rate")

    def test_cause_comes_first_and_fits_a_phone(self):
        page, sender, stop = open_browser(self), self.named_client("nightly-report"), threading.Event()
        sender.ok("SLOWLOG", "RESET")
        sender("NOSUCHCOMMAND")

        def read(client, commands):
            while not stop.wait(0.05):
                client.pipeline(commands)

        transaction = [("MULTI",), *[("INCR", "{board:7}:count")] * 100, ("EXEC",)]
        readers = [harness.Worker(read, self.client(), [("GET", "board:7")] if n else transaction) for n in range(20)]
        try:
            sender.ok("EVAL", SLOW_SCRIPT, 1, "board:7")
        finally:
            stop.set()
            for reader in readers:
                reader.finish()
        entries = [b" ".join(entry[3]) for entry in sender.ok("SLOWLOG", "GET", 128)]
        self.assertTrue(any(entry.startswith(b"MULTI INCR {board:7}:count") for entry in entries), entries)

        page.open(page_url(port_of(self.meta.wait_leader())))
        page.wait_text("#culprits", "nightly-report")
        page.wait_text("#slow", "Cause: EVAL report 1 board:7")
        culprit, first = page.rows("#culprits")[0], page.rows("#slow")[0]
        self.assertEqual((culprit["Keys"].split()[0], culprit["Sender"].split()), ("board:7", ["nightly-report", address_of(sender)]))
        self.assertEqual((first["Command"], first["Client"].split()), ("Cause: EVAL report 1 board:7", ["nightly-report", address_of(sender)]))
        page.keep("questions")
        for width in (390, 320):
            page.resize(width)
            wait_until(lambda width=width: page.run("document.documentElement.scrollWidth") == width)
            page.keep(f"questions-{width}")
            self.assertEqual(page.run(UNREADABLE), [])
            for section in ("#culprits", "#slow", "#errors"):
                self.assertIn(address_of(sender), page.text(section))


class Failures(unittest.TestCase):
    def start(self):
        self.cluster, self.meta = harness.Cluster(2, 1, node_timeout=15000, config={"appendonly": "yes"}), meta_harness.MetaCluster(3, start=False)
        self.addCleanup(self.cluster.stop)
        self.addCleanup(self.meta.close)
        for node in self.meta.nodes:
            node.directives |= {"metrics-port": free_port(), "election-timeout": 1000}
        self.meta.start()
        self.meta.attach(self.cluster)
        self.proxy = harness.Proxy(self.cluster, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(self.proxy.stop)
        self.page = open_browser(self)
        self.page.open(page_url(port_of(self.meta.wait_leader())))
        wait_until(lambda: self.green_shards() == 2, 60, "failover to be available")

    def green_shards(self):
        return self.page.run("document.querySelectorAll('#failover .good').length")


class DeadNodes(Failures):
    def test_failover_has_one_banner_and_keeps_the_focus_and_the_selection(self):
        self.start()
        page, primary = self.page, self.cluster.primary_of(0)
        (replica,) = self.cluster.replicas_of(primary)
        for _ in range(30):
            if page.run("document.activeElement.closest('#nodes a')?.textContent") == primary.addr:
                break
            page.press("Tab")
        page.run("getSelection().selectAllChildren(document.activeElement)")
        primary.kill()
        page.wait_text("#problems", f"The failover of shard 1 succeeded: {replica.addr} replaced {primary.addr}")
        wait_until(lambda: len(banners(page)) == 1 or print(banners(page)), 30, "a single banner")
        page.keep("failover")
        self.assertIn(next(row["State"] for row in page.rows("#nodes") if row["Node"] == primary.addr), ("failed", "unreachable"))
        self.assertEqual(page.run("[document.activeElement.textContent, getSelection().toString()]"), [primary.addr] * 2)
        self.assertEqual(self.green_shards(), 1)

        page.press("Enter")
        page.wait_text("#node", f"Node {primary.addr}")
        page.run("location.hash = 'node=127.0.0.1:1'")
        page.wait_text("#node", "127.0.0.1:1 is not in the cluster")
        self.assertNotIn("No cluster", page.text("main"))
        page.run("location.hash = ''")

        other = self.cluster.primary_of(1)
        dead = [other, *self.cluster.replicas_of(other)]
        for node in dead:
            node.freeze()
        for node in dead:
            node.kill()
        wait_until(lambda: page.rows("#failover")[1:] and "down now" in page.rows("#failover")[1]["If the primary crashes"], 60, "the outage")
        wait_until(lambda: page.rows("#failover")[1]["In-sync replicas"] == "none", 30, "the dead replica to leave the list")
        self.assertEqual(self.green_shards(), 0)
        self.assertTrue(figure(page, "Keys")[0].startswith("≥"))


class DeadService(Failures):
    def test_dead_proxy_and_lost_quorum(self):
        self.start()
        page, leader, followers = self.page, self.meta.wait_leader(), self.meta.followers()
        wait_until(lambda: figure(page, "Commands/s")[0] != "–", 60, "the proxy's report")
        self.proxy.kill()
        page.wait_text("#problems", "No proxy is responding", "cannot connect")
        self.assertEqual((page.text("#verdict"), figure(page, "Commands/s")[0]), ("Degraded", "–"))

        followers[0].kill()
        page.wait_text("#problems", f"Metadata node unreachable: {followers[0].id} ({followers[0].addr})")
        self.assertEqual(self.green_shards(), 2)
        followers[1].kill()
        self.cluster.primary_of(0).kill()
        page.wait_text("#problems", "failover and locks are unavailable")
        page.keep("no-quorum")
        self.assertEqual(self.green_shards(), 0)
        self.assertEqual(page.text("#failover").count("failover is unavailable"), 2)
        self.assertEqual(leader.status()["leader"], 0)


class SeveralHosts(unittest.TestCase):
    def test_proxies_are_summed_and_a_dead_one_is_named(self):
        hosts = ThreeHosts()
        self.addCleanup(hosts.close)
        page = open_browser(self)
        clients = [self.enterContext(proxy.client()) for proxy in hosts.proxies]
        for n, c in enumerate(clients):
            c.pipeline([("NOSUCHCOMMAND",)] * 10)
            c.cmd("LOCK", "ACQUIRE", "deploy", "OWNER", f"worker-{n}", "PX", 600000, "WAIT", 600000)
            if n == 0:
                c.read()
        page.open(f"http://{LOGIN}@{hosts.meta.followers()[0].machine.host}:{hosts.metrics_port}/", width=320)
        wait_until(lambda: [row["Count"] for row in page.rows("#errors")] == ["30"], 60, "the errors of all proxies")
        wait_until(lambda: [(row["Held by"], row["Waiters"]) for row in page.rows("#locks")] == [("worker-0", "2")], 60, "the waiters")
        self.assertEqual([row["State"] for row in page.rows("#hosts")], ["up"] * 3)
        self.assertEqual(page.run(UNREADABLE), [])
        page.keep("hosts-320")

        dead = hosts.proxies[2]
        dead.kill()
        page.wait_text("#problems", f"Proxy not responding: {dead.machine.host}:{dead.port}")
        self.assertNotIn("cannot connect", page.text("#problems"))


class ProxyOnly(unittest.TestCase):
    def test_page_works_and_is_marked_as_old_once_the_proxy_stops(self):
        cluster, port = harness.Cluster(2), free_port()
        self.addCleanup(cluster.stop)
        proxy = harness.Proxy(cluster, {"metrics-port": port})
        self.addCleanup(proxy.stop)
        page = open_browser(self)
        with proxy.client() as c:
            c.pipeline([("SET", n, 1) for n in range(100)])
        page.open(f"http://127.0.0.1:{port}/", width=390)
        page.wait_text("#failover", "does not use the metadata service")
        self.assertEqual((figure(page, "Keys")[0], figure(page, "Shards up")[0], page.text("#verdict")), ("100", "2 of 2", "Healthy"))

        proxy.kill()
        page.wait_text("#stale", "Out of date", "has not responded since")
        page.keep("stale-390")
        page.run("scrollTo(0, 2000)")
        self.assertEqual(page.run("[scrollY > 0, document.querySelector('#stale').getBoundingClientRect().top]"), [True, 0])
        for scheme in ("light", "dark"):
            page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
            self.assertGreaterEqual(page.run(CONTRAST), 4.5)
