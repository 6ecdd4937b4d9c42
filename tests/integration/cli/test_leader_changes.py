"""A keyway-cli command that changes the cluster outlasts an election, and its exit code agrees with its output."""

import os
import subprocess

import harness
from cli_harness import AttachedTest, CliTest
from harness import wait_until
from meta_harness import SECRET


def start(test, *args):
    argv = [harness.bin_path("keyway-cli"), *args, "--meta", ",".join(test.meta.addresses())]
    env = {**os.environ, "KEYWAY_META_SECRET": SECRET}
    process = test.enterContext(subprocess.Popen(argv, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
    test.addCleanup(process.kill)
    return process


class Create(CliTest):
    def test_waits_for_a_slow_election(self):
        nodes = [self.enterContext(harness.Server(cluster=True)) for _ in range(2)]
        majority = [self.meta.leader(), self.meta.followers()[0]]
        process = start(self, "create", *(node.addr for node in nodes))
        wait_until(lambda: nodes[0].calls("cluster|addslotsrange"), 60, "the first change")
        nodes[0].freeze()  # holds the command until the leader is gone
        for member in majority:
            member.kill()
        nodes[0].thaw()
        next(line for line in process.stdout if "Waiting for the metadata service" in line)
        for member in majority:
            member.start()
        output = process.stdout.read()
        self.assertEqual(process.wait(), 0, output)
        self.assertIn("2 shards, 2 nodes", output)
        self.assertNotIn("keyway-cli:", output)
        self.assertEqual(self.meta.leader().keyway("GET", "config", "family-learning"), b"auto")


class Failover(AttachedTest):
    meta_nodes = 3
    shards = {"primaries": 1, "replicas": 1}

    def test_reports_what_the_new_leader_has_done(self):
        primary, replica = self.cluster.nodes
        self.meta.wait_in_sync()
        leader = self.meta.leader()
        replica("CLIENT", "PAUSE", 60000, "WRITE")  # it cannot catch up, which holds the failover
        wait_until(lambda: primary("SET", "key", 1) == b"OK")
        process = start(self, "failover", primary.addr)
        wait_until(lambda: leader.keyway("OPS"), 30, "the failover to start")
        leader.kill()
        replica("CLIENT", "UNPAUSE")
        output = process.stdout.read()
        leader.start()
        self.assertEqual(process.wait(), 0, output)
        self.assertIn("Promoted %s" % replica.addr, output)
        self.assertEqual(replica("ROLE")[0], b"master")
