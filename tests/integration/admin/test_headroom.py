"""`status`, `doctor`, the metrics and the status page say when to add a shard."""

import json

import pytest

from harness import ProxyTest, free_port, newer_server, wait_until
from monitored import LOGIN, MonitoredTest
from web import Scrape, get

MEGABYTE = 1 << 20


def subjects(doctor_output):
    return {finding["code"]: [place["subject"] for place in finding["where"]] for finding in json.loads(doctor_output)["findings"]}


class ValkeyWithIoThreads(ProxyTest):
    PRIMARIES = 1
    NODE_CONFIG = {"io-threads": 2, "io-threads-always-active": "yes"}

    @classmethod
    def setUpClass(cls):
        cls.PROGRAM = newer_server("valkey-9.1")
        cls.DIRECTIVES = {"metrics-port": free_port()}
        super().setUpClass()

    def test_the_metric_is_the_active_time(self):
        node, client = self.cluster.nodes[0], self.client()
        wait_until(lambda: client.pipeline([("SET", n, n) for n in range(100)]) and node.info("stats")["io_threaded_reads_processed"] != "0")
        before = float(node.info("cpu")["used_active_time_main_thread"])
        seconds = Scrape(self.DIRECTIVES["metrics-port"])("keyway_node_cpu_seconds_total", node=node.addr)
        self.assertTrue(before <= seconds <= float(node.info("cpu")["used_active_time_main_thread"]), (before, seconds))


class Headroom(MonitoredTest):
    def setUp(self):
        self.node = self.cluster.primary_of(0)

    def on_page(self):
        nodes = json.loads(get(self.port, "/status.json", LOGIN).text)["cluster"]["nodes"]
        return next(node for node in nodes if node["address"] == self.node.addr)

    def warnings(self):
        return " ".join(json.loads(self.cli("status", "--json"))["warnings"])

    @pytest.mark.core
    @pytest.mark.long
    def test_cpu_and_free_disk_are_shown(self):
        wait_until(lambda: all(node["cpu_percent"] >= 0 for node in json.loads(self.cli("status", "--json"))["nodes"]))
        self.assertRegex(self.cli("status"), r"%s .* \d+%% +[\d.]+ [MGT]B\n" % self.node.addr)
        wait_until(lambda: self.on_page()["cpu_percent"] >= 0 and self.on_page()["disk_free"] > 0)
        metrics = get(self.port, "/metrics", LOGIN).text
        for name in ("cpu_seconds_total", "disk_free_bytes", "disk_size_bytes"):
            self.assertIn('keyway_node_%s{node="%s"' % (name, self.node.addr), metrics)

    @pytest.mark.core
    @pytest.mark.long
    def test_memory_warns_at_two_thirds_except_in_a_cache(self):
        key = self.cluster.key(0, "blob")
        self.addCleanup(self.node, "CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
        self.client().ok("SETRANGE", key, 30 * MEGABYTE, "x")
        cases = [(60, "noeviction", False), (75, "noeviction", True), (94, "allkeys-lru", False), (75, "volatile-lru", True)]
        for percent, policy, warns in cases:
            self.node("CONFIG", "SET", "maxmemory", self.on_page()["memory"] * 100 // percent, "maxmemory-policy", policy)
            found = subjects(self.cli("doctor", "--json"))
            self.assertEqual(found.get("memory-high"), [self.node.addr] if warns else None, policy)
            self.assertNotIn("memory-full", found)
            self.assertEqual("evicts" in found, policy == "volatile-lru")
            self.assertEqual(self.on_page()["memory_high"], warns)
            wait_until(lambda: ("'maxmemory' on " + self.node.addr in self.warnings()) == warns)
        self.client().ok("EXPIRE", key, 1000)
        self.assertFalse(self.on_page()["memory_high"])
