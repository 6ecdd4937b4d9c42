"""Automatic failback, on three hosts that each run one primary and one replica. Each host is a loopback address."""

import os
import subprocess
import threading
import time
import unittest

import harness
from harness import Worker, wait_until
from meta_harness import SECRET, MetaCluster, pairs

HOSTS = ["127.0.0.%d" % number for number in (2, 3, 4)]
INTERVAL_S = 1


def machine(host):
    result = harness.Machine()
    result.host = host
    return result


class Failback(unittest.TestCase):
    def start(self, replica_hosts=HOSTS[1:] + HOSTS[:1]):
        self.cluster = harness.Cluster(3, 1, 60000, machines=[machine(host) for host in HOSTS + replica_hosts])
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1, {"failback-interval": INTERVAL_S})
        self.addCleanup(self.meta.close)
        self.leader = self.meta.leader()
        self.leader.keyway("ATTACH", self.cluster.nodes[0]("CLUSTER", "NODES"))
        self.proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 15000})
        self.addCleanup(self.proxy.stop)
        self.wait_in_sync()

    def wait_in_sync(self):
        def in_sync():
            return [node["sync"] for node in map(pairs, self.leader.keyway("NODES")) if node["role"] == "replica"] == ["in-sync"] * 3

        wait_until(in_sync, 30, "every replica to be in sync")

    def primary_hosts(self):
        return sorted(pairs(shard)["address"].split(":")[0] for shard in self.leader.keyway("SHARDS"))

    def failbacks(self):
        return [event["message"] for event in map(pairs, self.leader.keyway("HISTORY")) if event["type"] == "failback"]

    def configure(self, name, value):
        with self.leader.raw() as c:
            c.ok("CONFIG", "SET", name, value)

    def assert_no_failback(self):
        before = self.failbacks()
        time.sleep(2.5 * INTERVAL_S)
        self.assertEqual(self.failbacks(), before)

    def wait_spread(self):
        wait_until(lambda: self.primary_hosts() == HOSTS, 30, "one primary on each host")

    def fail_back_under_load(self, name):
        """Enables failback while a client increments a counter on each shard. No write may fail or be lost."""
        keys, rounds, stop = [self.cluster.key(shard, name) for shard in range(3)], [], threading.Event()

        def write():
            with self.proxy.client() as c:
                while not stop.is_set():
                    rounds.append([c("INCR", key) for key in keys])

        writer = Worker(write)
        try:
            wait_until(lambda: rounds, 30, "the first writes")
            self.configure("failback-interval", INTERVAL_S)
            self.wait_spread()
            goal = len(rounds) + 20
            wait_until(lambda: len(rounds) >= goal, 30, "more writes")
        finally:
            stop.set()
            writer.finish()
        self.assertEqual([replies for nth, replies in enumerate(rounds, 1) if replies != [nth] * 3], [])

    def test_primaries_spread_again_after_a_host_returns(self):
        self.start()
        lost = [node for node in self.cluster.nodes if node.machine.host == HOSTS[1]]
        for times in (1, 2):  # a failback must not count as an operator's failover
            self.configure("failback-interval", 0)
            for node in lost:
                node.kill()
            wait_until(lambda: HOSTS[1] not in self.primary_hosts(), 30, "a failover")
            for node in lost:
                node.start()
            self.wait_in_sync()
            self.assertEqual(len(self.failbacks()), times - 1)
            self.fail_back_under_load("counter%d" % times)
            self.wait_in_sync()
        self.assert_no_failback()
        reason = "%s is one of 2 primaries on its host, and the host of its replica %s has 0" % (self.cluster.nodes[4].addr, lost[0].addr)
        self.assertEqual([reason in message for message in self.failbacks()], [True] * 2)
        self.assertIn(reason, self.leader.log())

    def test_backup_log_does_not_prevent_it(self):
        self.start(replica_hosts=["127.0.1.%d" % number for number in (2, 3, 4)])
        argv = [harness.bin_path("keyway-cli"), "backup", "follow", harness.temp_dir("log"), "--meta", self.meta.addresses()[0]]
        with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env={**os.environ, "KEYWAY_META_SECRET": SECRET}) as follower:
            try:
                self.assertTrue(any("has restore points" in line for line in follower.stdout))
                self.assert_no_failback()  # lets the leader see the follower
                self.configure("zones", "a=127.0.0.* b=127.0.1.*")
                wait_until(lambda: len(set(self.primary_hosts()) & set(HOSTS)) == 2, 30, "one primary to move to the other zone")
            finally:
                follower.kill()

    def test_primaries_spread_over_zones(self):
        self.start(replica_hosts=["127.0.1.%d" % number for number in (2, 3, 4)])
        self.assert_no_failback()
        self.configure("zones", "a=127.0.0.* b=127.0.1.*")
        wait_until(lambda: len(set(self.primary_hosts()) & set(HOSTS)) == 2, 30, "one primary to move to the other zone")
        self.wait_in_sync()
        self.assert_no_failback()
        self.assertEqual(["one of 3 primaries in its zone" in message for message in self.failbacks()], [True])

    def test_waits_for_the_operator_and_for_an_idle_cluster(self):
        self.start()
        self.leader.keyway("RESHARD", 1, "FROM", self.cluster.nodes[0].addr, "TO", self.cluster.nodes[2].addr)
        wait_until(lambda: not self.leader.keyway("OPS"), 30, "the migration to end")  # its record remains
        self.leader.keyway("FAILOVER", self.cluster.nodes[1].addr)
        held_until = time.monotonic() + 60 * INTERVAL_S
        self.leader.restart()  # a new leader knows about that failover too
        self.meta.wait_leader()
        self.wait_in_sync()
        self.assert_no_failback()

        self.leader.keyway("FAILOVER", "PAUSE")
        time.sleep(max(0, held_until - time.monotonic()))
        self.assert_no_failback()

        primary, replica = self.cluster.nodes[0], self.cluster.nodes[3]  # of another shard
        with primary.client() as backup:
            backup.send(harness.encode("SYNC"))
            wait_until(lambda: primary.info("replication")["connected_slaves"] == "2")
            self.assert_no_failback()  # also lets the leader poll the node
            self.leader.keyway("FAILOVER", "RESUME")
            self.assert_no_failback()
            replica.kill()
        self.assert_no_failback()

        self.assertEqual(self.failbacks(), [])
        replica.start()
        self.wait_spread()
