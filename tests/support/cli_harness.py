"""Base classes for tests that run keyway-cli against a real metadata service."""

import json
import os
import subprocess
import unittest

import harness
import meta_harness
from harness import Cluster, bin_path, wait_until
from meta_harness import MetaCluster

# Exit statuses of keyway-cli.
HEALTHY, FAILED, USAGE, DEGRADED, DOWN = 0, 1, 2, 3, 4


class CliTest(unittest.TestCase):
    """Starts one metadata service of `meta_nodes` nodes per class, and a Cluster(**shards) if `shards` is set."""

    meta_nodes = 3
    meta_directives = None
    shards = None

    @classmethod
    def setUpClass(cls):
        cls.meta = MetaCluster(cls.meta_nodes, cls.meta_directives)
        cls.addClassCleanup(cls.meta.close)
        if cls.shards:
            cls.cluster = Cluster(**cls.shards)
            cls.addClassCleanup(cls.cluster.stop)

    def cli(self, *args, secret=meta_harness.SECRET, meta=None, env=None, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, timeout=90, **kw):
        environment = dict(os.environ, **(env or {}))
        environment.pop("KEYWAY_META_SECRET", None)
        if secret is not None:
            environment["KEYWAY_META_SECRET"] = secret
        argv = [bin_path("keyway-cli")] + [str(a) for a in args]
        if meta is not False:
            argv += ["--meta", ",".join(meta or self.meta.addresses())]
        if not isinstance(stdin, str):
            kw["stdin"] = stdin
        else:
            kw["input"] = stdin
        return subprocess.run(
            argv, stdout=subprocess.PIPE, stderr=stderr, text=True, env=environment, timeout=timeout * harness.TIME_SCALE, **kw
        )

    def assertSuccess(self, result, *texts):
        self.assertExit(result, 0, *texts)

    def assertExit(self, result, code, *texts):
        self.assertEqual(result.returncode, code, result.stdout)
        for text in texts:
            self.assertIn(text, result.stdout)

    def status(self, *args, **kw):
        return json.loads(self.cli("status", "--json", *args, **kw).stdout)

    def attach(self, *args, **kw):
        return self.cli("attach", self.cluster.nodes[0].addr, *args, **kw)

    def healthy(self, *args, **kw):
        """Waits until `keyway-cli status` reports a healthy cluster, and returns its result.

        On a busy host, a Redis node or a metadata node can briefly appear unreachable.
        """

        def check():
            result = self.cli("status", *args, **kw)
            return result if result.returncode == HEALTHY else None

        return wait_until(check, what="a healthy status")


class AttachedTest(CliTest):
    """A CliTest whose cluster is already attached to the metadata service."""

    meta_nodes = 1
    shards = {"primaries": 2, "replicas": 1}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.meta.attach(cls.cluster)
