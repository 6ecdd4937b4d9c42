"""A deployment for the tests of the status page and the inspection commands."""

import os
import subprocess

import harness
import meta_harness
from harness import free_port
from meta_harness import SECRET

LOGIN = "default:" + SECRET


def port_of(node):
    return node.directives["metrics-port"]


def page_url(port):
    return "http://%s@127.0.0.1:%d/" % (LOGIN, port)


class MonitoredTest(harness.ProxyTest):
    """Two shards with replicas, three metadata nodes and a proxy, whose metrics port is `port`."""

    extra_settings = {}

    @classmethod
    def setUpClass(cls):
        cls.cluster, cls.meta = harness.Cluster(2, 1, node_timeout=15000), meta_harness.MetaCluster(3, start=False)
        cls.addClassCleanup(cls.meta.close)
        for node in cls.meta.nodes:
            node.directives |= {"metrics-port": free_port(), "election-timeout": 1000}
        cls.meta.start()
        cls.meta.attach(cls.cluster)
        cls.port = free_port()
        cls.settings = {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "requirepass": SECRET, **cls.extra_settings}
        cls.proxy = harness.Proxy(cls.cluster, {**cls.settings, "metrics-port": cls.port})

    def cli(self, *args):
        """Returns the output of keyway-cli, which has one minute. Only `status` and `doctor` may exit with an error."""
        env = dict(os.environ, KEYWAY_META_SECRET=SECRET, KEYWAY_REQUIREPASS=SECRET)
        target = [] if "--proxy" in args else ["--meta", ",".join(self.meta.addresses())]
        done = subprocess.run([harness.bin_path("keyway-cli"), *args, *target], capture_output=True, text=True, timeout=60, env=env)
        print(done.stdout, done.stderr)  # shown if the test fails
        self.assertTrue(done.returncode == 0 or args[0] in ("status", "doctor"), done.stderr)
        return done.stdout
