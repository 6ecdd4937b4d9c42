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


class Bundle(AttachedTest):
    shards = {"primaries": 2, "replicas": 1, "node_timeout": 60000}

    def setUp(self):
        super().setUp()
        directives = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "requirepass": PASSWORD, "slowlog-log-slower-than": 0}
        self.proxy = harness.Proxy(None, directives)
        self.addCleanup(self.proxy.stop)
        wait_until(lambda: self.meta.leader().keyway("PROXIES"), what="the proxy to register")

    def run_cli(self, path):
        return self.cli("debug-bundle", "--output", path, "--proxy", "127.0.0.1:%d" % self.proxy.port, env={"KEYWAY_REQUIREPASS": PASSWORD})

    def collect(self, processes):
        path = os.path.join(harness.temp_dir("bundle"), "out.tar.gz")
        self.assertSuccess(self.run_cli(path), "from %d processes" % processes)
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
            self.assertIn("EVAL", [entry["command"][:4] for entry in json.loads(files[directory + "slowlog.json"])])
        for directory in (meta, proxy):
            self.assertIn("# TYPE keyway_", files[directory + "metrics.txt"])
        self.assertEqual(json.loads(files[node + "settings.json"])["masterauth"], "(redacted)")
        self.assertIn("cluster-attached", files[meta + "events.json"])
        self.assertIn("cluster-attached", files["events.txt"])
        self.assertIn(self.cluster.nodes[0].addr, files["status.txt"])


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
