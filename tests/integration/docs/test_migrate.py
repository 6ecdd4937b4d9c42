"""Runs the commands of the migration guides against real servers, with the example addresses replaced."""

import subprocess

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

    def script_of(self, script):
        for example, actual in {
            "10.0.0.5:6379": self.standalone.addr,
            "10.0.0.11:6379": self.cluster.nodes[0].addr,
            "10.0.0.1:7379": f"127.0.0.1:{self.proxy.port}",
            "keyway-cli": harness.bin_path("keyway-cli"),
        }.items():
            script = script.replace(example, actual)
        return script

    def run_block(self, block):
        done = subprocess.run(["sh", "-ec", self.script_of(block.text)], capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def follow(self, block):
        """Runs each command in the background until it exits or is ready to cut over. Returns the last process."""
        for line in block.text.splitlines():
            argv = self.script_of(line).split()
            process = self.enterContext(subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True))
            self.addCleanup(process.kill)
            self.assertTrue(any("Ready to cut over" in text for text in process.stdout) or process.wait() == 0, line)
        return process

    @staticmethod
    def in_database(server, number, *command):
        with server.client() as client:
            client.ok("SELECT", number)
            return client(*command)

    def test_import_and_start_over(self):
        self.standalone("SET", "early", 1)
        dry_run, copy = docs.blocks(IMPORT, "sh", "1. Copy the data")
        self.run_block(dry_run)
        first = self.follow(copy)
        first.kill()
        first.wait()
        self.standalone("RENAME", "early", "later")
        (start_over,) = docs.blocks(IMPORT, "sh", "If the import stops")
        self.follow(start_over)
        self.standalone("SET", "last", 1)
        self.run_block(docs.blocks(IMPORT, "sh", "3. Cut over")[0])
        self.assertEqual(sorted(self.in_database(self.proxy, 0, "KEYS", "*")), [b"last", b"later"])

    def test_import_single_databases(self):
        copy, cut_over = docs.blocks(IMPORT, "sh", "Import single databases")
        for key, run, block in (("early", self.follow, copy), ("late", self.run_block, cut_over)):
            for number in (0, 3):
                self.in_database(self.standalone, number, "SET", key, number)
            run(block)
        for number, into in ((0, 2), (3, 5)):
            self.assertEqual(self.in_database(self.proxy, into, "MGET", "early", "late"), [b"%d" % number] * 2)
            self.assertIn("NOREPLICAS", self.in_database(self.standalone, number, "SET", "rejected", 1).text)

    def test_export_keeps_application_key_names(self):
        self.in_database(self.proxy, 0, "SET", "user:1", "ann")
        self.follow(docs.blocks(REMOVE, "sh", "1. Copy the data")[0])
        self.in_database(self.proxy, 3, "SET", "jobs", "mail", "EX", 3600)
        self.run_block(docs.blocks(REMOVE, "sh", "2. Cut over")[0])
        self.assertEqual(self.in_database(self.standalone, 0, "KEYS", "*"), [b"user:1"])
        self.assertEqual(self.in_database(self.standalone, 3, "GET", "jobs"), b"mail")
        self.assertGreater(self.in_database(self.standalone, 3, "TTL", "jobs"), 3000)
        self.assertIn("NOREPLICAS", self.in_database(self.proxy, 0, "SET", "rejected", 1).text)
