"""Runs the commands of the migration guides against real servers, with the example addresses replaced."""

import subprocess
from pathlib import Path

import docs
import harness

IMPORT, REMOVE = "migrate/from-redis.md", "migrate/remove-keyway.md"


class Migrate(harness.unittest.TestCase):
    def setUp(self):
        self.cluster = harness.Cluster(2, 0)
        self.addCleanup(self.cluster.stop)
        self.proxy = harness.Proxy(self.cluster)
        self.addCleanup(self.proxy.stop)
        self.standalone = harness.Server().start()
        self.addCleanup(self.standalone.kill)
        self.directory = Path(harness.temp_dir("migrate"))

    def run_block(self, block):
        script = block.text
        for example, actual in {
            "10.0.0.5:6379": self.standalone.addr,
            "10.0.0.11:6379": self.cluster.nodes[0].addr,
            "10.0.0.1:7379": f"127.0.0.1:{self.proxy.port}",
            "keyway-cli": harness.bin_path("keyway-cli"),
        }.items():
            script = script.replace(example, actual)
        done = subprocess.run(["sh", "-ec", script], cwd=self.directory, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    @staticmethod
    def in_database(server, number, *command):
        with server.client() as client:
            client.ok("SELECT", number)
            return client(*command)

    def test_import_single_databases(self):
        copy, cut_over = docs.blocks(IMPORT, "sh", "Import single databases")
        for key, block in (("early", copy), ("late", cut_over)):
            for number in (0, 3):
                self.in_database(self.standalone, number, "SET", key, number)
            self.run_block(block)
        for number, into in ((0, 2), (3, 5)):
            self.assertEqual(self.in_database(self.proxy, into, "MGET", "early", "late"), [b"%d" % number] * 2)
            self.assertIn("NOREPLICAS", self.in_database(self.standalone, number, "SET", "rejected", 1).text)

    def test_export_keeps_application_key_names(self):
        self.in_database(self.proxy, 0, "SET", "user:1", "ann")
        self.run_block(docs.blocks(REMOVE, "sh", "1. Copy the data")[0])
        self.in_database(self.proxy, 3, "SET", "jobs", "mail", "EX", 3600)
        self.run_block(docs.blocks(REMOVE, "sh", "2. Cut over")[0])
        self.assertEqual(self.in_database(self.standalone, 0, "KEYS", "*"), [b"user:1"])
        self.assertEqual(self.in_database(self.standalone, 3, "GET", "jobs"), b"mail")
        self.assertGreater(self.in_database(self.standalone, 3, "TTL", "jobs"), 3000)
        self.assertIn("NOREPLICAS", self.in_database(self.proxy, 0, "SET", "rejected", 1).text)
