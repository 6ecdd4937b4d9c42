"""Runs the job queue programs from tests/compat in database 0 instead of database 3. They work unchanged with
cross-slot execution. KEYWAY ADVICE suggests a key family, which then removes the cross-slot overhead.
"""

import os
import shlex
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
        cls.meta = meta_harness.MetaCluster(1, meta_harness.LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        # The scripts take turns, and each turn is many round trips. That takes long on a busy host.
        cls.DIRECTIVES = {"workers": 2, "request-timeout": 120000, "meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()}
        super().setUpClass()
        cls.meta.attach(cls.cluster)
        cls.proxies = proxies = [cls.proxy, harness.Proxy(cls.cluster, cls.DIRECTIVES)]
        cls.addClassCleanup(proxies[1].stop)
        cls.port = harness.load_balancer(*proxies)
        harness.wait_until(lambda: all(p.info()["meta_cross_slot_writes"] == "enabled" for p in proxies), 30, "cross-slot writes to be enabled")

    def advice(self, *options):
        """Each proxy reports its latest samples with this command, and otherwise only once per second."""
        for proxy in self.proxies:
            with proxy.client() as c:
                reply = c.ok("KEYWAY", "ADVICE", *options)
        return reply

    def run_and_get_advice(self, *argv):
        """Runs a program that must succeed, and returns the resulting advice."""
        self.advice("RESET")
        ports = {"KEYWAY_" + name: str(self.port) for name in ("PORT", "PROXY_PORT", "CLUSTER_PORT", "AUTH_PORT", "AUTH_CLUSTER_PORT")}
        env = dict(os.environ, **ports, KEYWAY_AUTH_PASSWORD="", KEYWAY_NODE_PORTS="", KEYWAY_DATABASE="0", KEYWAY_TIME_SCALE="4")
        done = subprocess.run(argv, cwd=COMPAT, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=550)
        self.assertEqual(done.returncode, 0, done.stdout[max(done.stdout.find("not ok"), 0) :][:4000])
        self.client().ok("FLUSHALL")
        return {row["keys"]: row for row in map(pairs, self.advice())}

    def check_advised_families(self, prefix, *argv):
        rows = self.run_and_get_advice(*argv)
        self.assertEqual({keys.split(":")[0] for keys in rows}, {prefix})
        self.assertEqual([row for row in rows.values() if not row["fix"]], [])
        for row in rows.values():
            fix = shlex.split(row["fix"])
            subprocess.run([harness.bin_path("keyway-cli"), *fix[1:], "--port", str(self.proxy.port)], check=True)
            self.addCleanup(self.client().ok, "KEYWAY", "FAMILY", "DEL", fix[4 if fix[2] == "learn" else 3])
        remaining = {keys for keys, row in self.run_and_get_advice(*argv).items() if row["commands"]}
        flows = {"BullMQ-5:parents:*", "BullMQ-5:children:*"}  # their few operations still span two queues
        self.assertEqual(remaining & set(rows) - flows, set())

    def test_bullmq(self):
        harness.ensure_node_packages()
        self.check_advised_families("BullMQ-5", "node", "--test-force-exit", "--test-name-pattern=BullMQ 5", "bullmq.js")

    def test_rq(self):
        self.check_advised_families("rq", sys.executable, "-B", "rq_database.py")

    def test_celery(self):
        rows = self.run_and_get_advice(sys.executable, "-B", "celery_database.py")
        self.assertIn("families learn celery 'unacked'", rows["unacked:*"]["fix"])

    def test_keys_without_common_prefix(self):
        rows = self.run_and_get_advice(sys.executable, "-B", "sidekiq_database.py")
        (row,) = (row for keys, row in rows.items() if "processes" in keys.split())
        self.assertIn("numbered database", row["reason"])
