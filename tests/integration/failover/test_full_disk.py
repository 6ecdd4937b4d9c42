"""A primary's disk fills up. Each of two hosts has one primary and one replica, and each node has its own small file system."""

import contextlib
import json
import os
import time

import pytest

import events_host
import harness
import web
from cli_harness import CliTest
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs

VALUE = bytes(5000)  # more than fits in the last page of the append-only file


class SmallDisk(harness.Machine):
    def __init__(self, host):
        self.host = host
        self.directory = harness.temp_dir("disk")
        self.filler = os.path.join(self.directory, "filler")
        try:
            events_host.small_disk(self.directory)
        except events_host.Unavailable as error:
            pytest.skip(str(error))

    def spawn(self, argv, *args, **kw):
        argv[argv.index("--dir") + 1] = self.directory
        return super().spawn(argv, *args, **kw)

    def fill(self, but_bytes=0):
        with open(self.filler, "wb", buffering=0) as filler:
            with contextlib.suppress(OSError):
                while True:
                    filler.write(bytes(1 << 20))
            filler.truncate(filler.tell() - but_bytes)

    def free(self):
        os.unlink(self.filler)


class FullDisk(CliTest):
    @classmethod
    def setUpClass(cls):
        pass

    def setUp(self):
        machines = [SmallDisk("127.0.0.%d" % number) for number in (2, 3, 3, 2)]
        # By default, a replica that cannot save exits with a report that would fail the test.
        config = {"appendonly": "yes", "replica-ignore-disk-write-errors": "yes"}
        self.cluster = harness.Cluster(2, 1, 60000, machines=machines, config=config)
        self.addCleanup(self.cluster.stop)
        self.cluster.nodes[3]("CONFIG", "SET", "replica-priority", 0)  # only the first shard can fail back
        self.metrics_port = harness.free_port()
        self.meta = MetaCluster(1, {"failback-interval": 1, "metrics-port": self.metrics_port})
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(proxy.stop)
        self.writer = proxy.client()
        self.addCleanup(self.writer.close)
        self.primary, self.replica = self.cluster.nodes[0], self.cluster.nodes[2]
        self.key = self.cluster.key(0, "list")
        self.acknowledged = 0
        wait_until(self.write, what="the first write")
        wait_until(self.has_gossip_settled, 60, "the nodes to learn each other's flags")

    def has_gossip_settled(self):
        """A node exits if it cannot save such a change, and attaching the cluster has set this flag on every node."""
        return all(node("CLUSTER", "NODES").count(b"nofailover") == len(self.cluster.nodes) for node in self.cluster.nodes)

    def write(self):
        succeeded = isinstance(self.writer("RPUSH", self.key, VALUE), int)
        self.acknowledged += succeeded
        return succeeded

    def fill_primary(self):
        self.primary.proc.expect_exit()
        self.primary.machine.fill()
        wait_until(lambda: not self.write(), what="a rejected write")

    def count_events(self, kind):
        return [json.loads(line)["type"] for line in self.cli("events", "--json").stdout.splitlines()].count(kind)

    def is_alerting(self):
        return "with_disk_failure 1" in web.get(self.metrics_port, "/metrics", "default:" + SECRET).text

    def count_in_sync(self):
        return sum(node["role"] == "replica" and node["sync"] == "in-sync" for node in map(pairs, self.meta.leader().keyway("NODES")))

    @pytest.mark.core
    @pytest.mark.long
    def test_fails_over_and_returns_only_to_a_free_disk(self):
        self.fill_primary()
        began = time.monotonic()
        wait_until(self.write, 10, "the failover")
        print("Writes failed for %.1f s" % (time.monotonic() - began))
        self.assertEqual(self.writer("LLEN", self.key), self.acknowledged)
        self.assertEqual(self.count_events("node-disk-failed"), 1)

        self.primary.kill()
        wait_until(lambda: "went down after failing to write to disk" in self.cli("status").stdout, what="the warning")
        self.assertTrue(self.is_alerting())
        self.assertIn("disk", self.cli("doctor").stdout)

        self.primary.machine.fill(but_bytes=400000)
        self.primary.start()
        wait_until(lambda: not self.is_alerting(), 30, "the alert to end")
        wait_until(lambda: self.count_in_sync() == 2, 30, "the old primary to rejoin")
        time.sleep(3)  # three failback intervals
        self.assertEqual(self.count_events("failback"), 0)
        self.primary.machine.free()
        wait_until(lambda: self.count_events("failover-completed") == 2, 30, "the failback")

    def test_stays_while_both_disks_are_full(self):
        self.replica.machine.fill(but_bytes=200000)
        self.fill_primary()
        time.sleep(10)  # a failover would have started by now
        self.assertEqual(self.count_events("failover-started"), 0)
        self.assertEqual(self.writer("LLEN", self.key), self.acknowledged)
        for tool in ("status", "doctor"):
            advice = " ".join(self.cli(tool).stdout.split())
            self.assertIn("free up space", advice)
            self.assertNotRegex(advice, "BGSAVE|BGREWRITEAOF")

        self.replica.machine.free()
        wait_until(self.write, what="the failover")
        self.primary.kill()
