"""keyway-cli debug-bundle, on a healthy cluster and during an outage."""

import json
import os
import tarfile

import pytest

import harness
from cli_harness import FAILED, AttachedTest
from harness import wait_until
from meta_harness import SECRET

PASSWORD = "canary-of-the-proxy"
CRASH_REPORT = """7:M 02 Jan 2027 06:18:49.503 # client->argv[2] = "canary-argument
canary-second-line" (refcount: 1)
7:M 02 Jan 2027 06:18:49.503 # === ASSERTION FAILED ===
------ STACK TRACE ------
redis-server 127.0.0.1:6379(debugCommand+0x2218)[0x562030253708]
------ REGISTERS ------
7:M 02 Jan 2027 06:18:49.503 # (00007ffd5c0a1b2f) -> canary-memory
------ CURRENT CLIENT INFO ------
argv[2]: 'canary-argument'
8:C 02 Jan 2027 06:18:52.100 # oO0OoO0OoO0Oo Redis is starting oO0OoO0OoO0Oo
"""


class Bundle(AttachedTest):
    shards = {"primaries": 2, "replicas": 1, "node_timeout": 60000, "config": {"logfile": "log"}}

    def setUp(self):
        super().setUp()
        directives = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "requirepass": PASSWORD, "slowlog-log-slower-than": 0}
        self.proxy = harness.Proxy(None, directives)
        self.addCleanup(self.proxy.stop)
        wait_until(lambda: self.meta.leader().keyway("PROXIES"), what="the proxy to register")

    def run_cli(self, path, *args):
        return self.cli("debug-bundle", "--output", path, *args, "--proxy", "127.0.0.1:%d" % self.proxy.port, env={"KEYWAY_REQUIREPASS": PASSWORD})

    def collect(self, processes, *args):
        path = os.path.join(harness.temp_dir("bundle"), "out.tar.gz")
        self.assertSuccess(self.run_cli(path, *args), "from %d processes" % processes)
        self.assertExit(self.run_cli(path), FAILED, "File exists")
        self.assertEqual((os.listdir(os.path.dirname(path)), os.stat(path).st_mode & 0o777), (["out.tar.gz"], 0o600))
        with tarfile.open(path) as archive:
            return {member.name.split("/", 1)[1]: archive.extractfile(member).read().decode() for member in archive if member.isfile()}


class Healthy(Bundle):
    @pytest.mark.core
    @pytest.mark.long
    def test_has_every_process_and_no_secret_or_value(self):
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "slowlog-log-slower-than", 20000, "masterauth", "canary-of-a-node")
        self.cluster.nodes[0]("EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", 0, "leaked canary-of-a-node %s %s" % (PASSWORD, SECRET))
        with self.proxy.client() as c:
            c.ok("AUTH", PASSWORD)
            c.ok("ACL", "SETUSER", "ann", "on", ">canary-of-a-user")
            wait_until(lambda: c.ok("SET", "k", "canary-value"), what="the proxy to serve")
            c.ok("EVAL", "local text = 'canary-literal' for i = 1, 3e7 do end", 1, self.cluster.key(0), "canary-argument")
        files = self.collect(len(self.meta.nodes) + 1 + len(self.cluster.nodes))
        self.assertEqual(files.get("errors.txt"), None)
        self.assertEqual([name for name, text in files.items() if "canary" in text or SECRET in text or not text], [])

        meta, proxy, node = ("%s-127.0.0.1_%d/" % (kind, p.port) for kind, p in (("meta", self.meta.nodes[0]), ("proxy", self.proxy), ("node", self.cluster.nodes[0])))
        for directory in (proxy, node):
            self.assertIn("EVAL", [entry["command"][:4].upper() for entry in json.loads(files[directory + "slowlog.json"])])
        for directory in (meta, proxy):
            self.assertIn("# TYPE keyway_", files[directory + "metrics.txt"])
            self.assertRegex(files[directory + "log.txt"], "Ready to accept connections|is listening on")
        self.assertIn("leaked (redacted) (redacted) (redacted)", files[node + "log.txt"])
        self.assertEqual(json.loads(files[node + "settings.json"])["masterauth"], "(redacted)")
        self.assertIn("cluster-attached", files[meta + "events.json"])
        self.assertIn("cluster-attached", files["events.txt"])
        self.assertIn(self.cluster.nodes[0].addr, files["status.txt"])

    def test_crash_report_keeps_its_cause_but_no_data(self):
        path = os.path.join(harness.temp_dir("crash"), "redis.log")
        with open(path, "w") as f:
            f.write(CRASH_REPORT)
        log = self.collect(len(self.meta.nodes) + 1 + len(self.cluster.nodes), "--log", path)["logs/1-redis.log"]
        self.assertRegex(log, "(?s)ASSERTION FAILED.*STACK TRACE.*debugCommand.*is starting")
        self.assertNotIn("canary", log)

    def test_long_log_keeps_its_latest_complete_lines(self):
        with self.proxy.client() as c:
            c.ok("AUTH", PASSWORD)
            c.ok("CONFIG", "SET", "loglevel", "debug")

            def has_wrapped():
                for _ in range(200):
                    with self.proxy.client() as other:
                        other.send(b"*x\r\n")
                        other.read()
                return b"is listening on" not in c.ok("KEYWAY", "LOG")

            wait_until(has_wrapped, 60, "the oldest lines to be dropped")
            self.assertRegex(c.ok("KEYWAY", "LOG"), rb"\A(\d{4}-\d\d-\d\dT\S+ \d+ . .*\n){1000,}\Z")


class Outage(Bundle):
    def test_reports_what_is_missing(self):
        for process in (*self.meta.nodes, self.cluster.nodes[-1]):
            process.kill()
        errors = self.collect(len(self.cluster.nodes))["errors.txt"]
        self.assertIn("meta " + self.meta.nodes[0].addr, errors)
        self.assertIn("node " + self.cluster.nodes[-1].addr, errors)

        self.proxy.stop()
        directory = harness.temp_dir("bundle")
        self.assertExit(self.run_cli(os.path.join(directory, "out.tar.gz")), FAILED, "No process has responded")
        self.assertEqual(os.listdir(directory), [])
