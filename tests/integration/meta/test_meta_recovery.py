"""Recovery from the loss of all metadata: proxies fail closed, a restore works while they run, and tokens increase."""

import os
import subprocess

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster

LEASE_MS = 600000
JAVASCRIPT_MAX = 2**53 - 1


class RecoveryTest(harness.ProxyTest):
    """Each test has its own metadata service."""

    @classmethod
    def setUpClass(cls):
        pass

    @classmethod
    def tearDownClass(cls):
        pass

    def setUp(self):
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.node = self.meta.nodes[0]
        self.backup_path = os.path.join(self.meta.dir, "backup")

    def lose_metadata(self):
        """Replaces the service with an empty one on the same address."""
        self.node.kill()
        self.node.wipe()
        self.meta.start()
        wait_until(lambda: self.node.status()["format_level"] > 1, 30, "the format level to rise")

    def cli(self, *args):
        argv = [harness.bin_path("keyway-cli"), *args, "--meta", self.node.addr]
        result = subprocess.run(argv, env={**os.environ, "KEYWAY_SECRET": SECRET}, capture_output=True, text=True)
        self.assertEqual(result.returncode, 0, result.stderr)

    def back_up(self):
        self.cli("meta", "backup", self.backup_path)

    def restore(self):
        self.cli("meta", "restore", self.backup_path)


class Tokens(RecoveryTest):
    def test_tokens_and_session_ids_increase_across_restores_and_losses(self):
        issued = []

        def issue():
            for _ in range(5):
                issued.append(wait_until(lambda: self.node("SESSION", "OPEN", "PX", LEASE_MS), 30, "a session"))
                issued.append(self.node("LOCK", "ACQUIRE", "lock%d" % len(issued), "OWNER", "ann", "PX", LEASE_MS))

        issue()
        self.back_up()
        for restores in (True, True, False, True):
            issue()
            self.lose_metadata()
            if restores:
                self.restore()
        issue()
        self.assertEqual(issued, sorted(set(issued)))
        self.assertLess(issued[-1], JAVASCRIPT_MAX)
