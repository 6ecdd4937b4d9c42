"""Runs the commands of the migration guides against real servers, with the example addresses replaced."""

import subprocess
import sys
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
            "python3": sys.executable,
        }.items():
            script = script.replace(example, actual)
        done = subprocess.run(["sh", "-ec", script], cwd=self.directory, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    @staticmethod
    def in_database(server, number, *command):
        with server.client() as client:
            client.ok("SELECT", number)
            return client(*command)

    def test_import_multiple_databases(self):
        copy, cut_over = docs.blocks(IMPORT, "sh", "Migrate multiple databases")
        for key, block in (("early", copy), ("late", cut_over)):
            for number in (0, 3):
                self.in_database(self.standalone, number, "SET", key, number)
            self.run_block(block)
        for number in (0, 3):
            self.assertEqual(self.in_database(self.proxy, number, "MGET", "early", "late"), [b"%d" % number] * 2)
            self.assertIn("NOREPLICAS", self.in_database(self.standalone, number, "SET", "rejected", 1).text)

    def test_export_keeps_application_key_names(self):
        self.in_database(self.proxy, 0, "SET", "user:1", "ann")
        self.in_database(self.proxy, 3, "SET", "jobs", "mail", "EX", 3600)
        (self.directory / "export.py").write_text(docs.blocks(REMOVE, "python")[0].text)
        self.run_block(docs.blocks(REMOVE, "sh", "Export keys through a proxy")[0])
        self.assertEqual(self.in_database(self.standalone, 0, "KEYS", "*"), [b"user:1"])
        self.assertEqual(self.in_database(self.standalone, 3, "GET", "jobs"), b"mail")
        self.assertGreater(self.in_database(self.standalone, 3, "TTL", "jobs"), 3000)

    def test_reverse_import_copies_stored_names(self):
        self.in_database(self.proxy, 0, "SET", "user:1", "ann")
        self.in_database(self.proxy, 3, "SET", "jobs", "mail")
        self.run_block(docs.blocks(REMOVE, "sh", "Copy to a standalone server while online")[0])
        self.assertEqual(sorted(self.standalone("KEYS", "*")), [b"user:1", b"{db3q}jobs"])
