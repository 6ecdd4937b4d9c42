"""Runs the examples in docs/security/ that are not redis-cli transcripts."""

import os
import subprocess

import docs
import harness
from local_cluster import LocalCluster


class Examples(harness.ProxyTest):
    PRIMARIES = 1

    def test_local_tls(self):
        create, start, ping = (block.text for block in docs.blocks("security/tls.md", "sh", "Try TLS locally"))
        cluster = LocalCluster()
        self.addCleanup(cluster.close)
        started = cluster.up("--shards", 1, "--replicas", 0, "--meta", 1)
        self.assertEqual(started.returncode, 0, started.stdout)
        directory, port = os.path.dirname(cluster.dir), str(harness.free_port())
        subprocess.run(["sh", "-ec", create], cwd=directory, check=True, capture_output=True)

        start = start.replace("keyway-proxy", harness.bin_path("keyway-proxy")).replace("7443", port)
        start = start.replace("127.0.0.1:7380", "127.0.0.1:%d" % cluster.meta_leader()["port"])
        command = "cd %s && exec %s --metrics-port 0" % (directory, start.strip())
        self.addCleanup(harness.stop_process, harness.spawn(["sh", "-c", command], subprocess.DEVNULL, subprocess.DEVNULL))

        def reply():
            return subprocess.run(["sh", "-c", ping.replace("7443", port)], cwd=directory, capture_output=True).stdout

        harness.wait_until(lambda: reply() == b"PONG\n", 20, "PONG over TLS")

    def test_restricted_user_matches_the_one_that_the_proxy_creates(self):
        node = self.cluster.nodes[0]
        with self.client() as c:
            c.ok("SET", "key", "value")
        (block,) = docs.blocks("security/model.md", heading="Create the restricted user yourself")
        node(*block.text.replace("keyway-client", "documented").replace(">PASSWORD", ">" + node.password).split())
        self.assertEqual(node("ACL", "GETUSER", "documented"), node("ACL", "GETUSER", "keyway-client"))
