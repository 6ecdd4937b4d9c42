"""Nodes with an untested server release, or with an incompatible module."""

import os
import re
import shutil
import subprocess

import harness
from cli_harness import FAILED, CliTest
from harness import Cluster, Proxy, Server, wait_until

UNTESTED = "which Keyway is not tested with"
INCOMPATIBLE = "incompatible version"


class VersionTest(CliTest):
    meta_nodes = 1

    def start_cluster(self, *args, **options):
        self.cluster = Cluster(*args, node_timeout=15000, **options)
        self.addCleanup(self.cluster.stop)

    def start_node(self, *args, **options):
        node = Server(*args, cluster=True, **options).start()
        self.addCleanup(node.kill)
        return node


class UntestedRelease(VersionTest):
    def relabeled_server(self):
        """Returns a copy of Redis 7.2 that calls itself 7.3, and its version."""
        program = shutil.which(harness.newer_server("redis-7.2"))
        version = re.search(rb" v=(\S+)", subprocess.check_output([program, "--version"]))[1]
        label = version.replace(b"7.2.", b"7.3.")
        directory = harness.temp_dir("server")
        os.mkdir(os.path.join(directory, "bin"))
        os.symlink(os.path.join(os.path.dirname(program), "..", "lib"), os.path.join(directory, "lib"))
        copy = shutil.copy(program, os.path.join(directory, "bin"))
        with open(copy, "r+b") as file:
            image = file.read()
            file.seek(0)
            file.write(image.replace(version + b"\0", label + b"\0"))
        return copy, label.decode()

    def test_attach_doctor_and_node_add_warn(self):
        program, version = self.relabeled_server()
        self.start_cluster(1, 1, program=program)
        result = self.attach()
        self.assertSuccess(result, "runs Redis %s, %s" % (version, UNTESTED))
        self.assertEqual(result.stdout.count(UNTESTED), 1)
        self.assertIn('"untested-server"', self.cli("doctor", "--json").stdout)
        self.assertSuccess(self.cli("node", "add", self.start_node(program).addr, "--replica-of", self.cluster.nodes[0].addr), UNTESTED)


class IncompatibleModule(VersionTest):
    OLD = {"module": False, "config": {"loadmodule": harness.bin_path("old_module.so")}}

    def test_it_counts_as_missing(self):
        self.start_cluster(1, **self.OLD)
        (node,) = self.cluster.nodes
        result = self.attach()
        self.assertExit(result, FAILED, INCOMPATIBLE)
        self.assertNotIn(UNTESTED, result.stdout)
        self.assertIn(INCOMPATIBLE, self.cli("doctor", node.addr, "--json", meta=False).stdout)

        # With a compatible module, the proxy would tag the second command of a pipeline.
        proxy = Proxy(self.cluster)
        self.addCleanup(proxy.stop)
        with proxy.client() as c:
            c.ok("SET", "key", 0)
            self.assertEqual(c.pipeline([("INCR", "key")] * 3), [1, 2, 3])

        del node.config["loadmodule"]
        node.restart(module=True)
        self.cluster.wait_ok()
        self.assertSuccess(self.attach())
        self.assertExit(self.cli("node", "add", self.start_node(**self.OLD).addr, "--replica-of", node.addr), FAILED, INCOMPATIBLE)
