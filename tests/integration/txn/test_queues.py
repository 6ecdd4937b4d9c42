"""Runs the job queue programs from tests/compat in database 0 instead of database 3. They work unchanged with
cross-slot execution. KEYWAY ADVICE suggests a key family, which then removes the cross-slot overhead.
"""

import os
import subprocess
import sys

import pytest

import harness
import meta_harness
from meta_harness import pairs

pytestmark = pytest.mark.release_only

COMPAT = os.path.join(harness.REPO, "tests", "compat")


class Queues(harness.ProxyTest):
    NODE_TIMEOUT = 60000
    TEST_TIMEOUT = 600

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1, {"move-together-for": 0, **meta_harness.LONG_TIMEOUTS})
        cls.addClassCleanup(cls.meta.close)
        # The scripts take turns, and each turn is many round trips. That takes long on a busy host.
        cls.DIRECTIVES = {"workers": 2, "request-timeout": 120000, "meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()}
        super().setUpClass()
        cls.meta.attach(cls.cluster)
        harness.wait_until(lambda: cls.proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes to be enabled")

    def run_and_get_advice(self, *argv):
        """Runs a program that must succeed, and returns the resulting advice."""
        c = self.client()
        c.ok("KEYWAY", "ADVICE", "RESET")
        ports = {"KEYWAY_" + name: str(self.proxy.port) for name in ("PORT", "CLUSTER_PORT", "AUTH_PORT", "AUTH_CLUSTER_PORT")}
        env = dict(os.environ, **ports, KEYWAY_AUTH_PASSWORD="", KEYWAY_NODE_PORTS="", KEYWAY_DATABASE="0", KEYWAY_TIME_SCALE="4")
        done = subprocess.run(argv, cwd=COMPAT, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=550)
        self.assertEqual(done.returncode, 0, done.stdout[max(done.stdout.find("not ok"), 0) :][:4000])
        c.ok("FLUSHALL")
        return [pairs(row)["advice"] for row in c.ok("KEYWAY", "ADVICE")]

    def check_advised_family(self, family, *argv):
        advice = "KEYWAY FAMILY SET " + family
        self.assertIn(advice, self.run_and_get_advice(*argv))
        self.client().ok(*advice.split())
        self.addCleanup(self.client().ok, "KEYWAY", "FAMILY", "DEL", family.split()[0], "FORCE")
        self.assertEqual(self.run_and_get_advice(*argv), [])

    def test_bullmq(self):
        if int(subprocess.check_output(["node", "--version"])[1:3]) < 20:
            self.skipTest("needs Node.js 20")
        harness.ensure_node_packages()
        self.check_advised_family("BullMQ-5 {BullMQ-5}:*", "node", "--test-force-exit", "--test-name-pattern=BullMQ 5", "bullmq.js")

    def test_rq(self):
        self.check_advised_family("rq {rq}:*", sys.executable, "-B", "rq_database.py")

    def test_keys_without_common_prefix(self):
        for program in ("celery_database.py", "sidekiq_database.py"):
            self.assertIn("SELECT 1", self.run_and_get_advice(sys.executable, "-B", program))
