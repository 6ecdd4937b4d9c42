"""A stream with an idempotent producer cannot be copied in parts, so MIGRATE blocks both primaries. That is not a failure."""

import itertools
import os
import subprocess
import time

import pytest

import harness
from harness import wait_until
from meta_harness import FROZEN_IS_LOST, LONG_TIMEOUTS, SECRET, MetaCluster

DOWN_AFTER_MS = 400
MEMBERS, FILL_S = 1500000, 20  # a slow host stops early, and also needs longer to migrate each member
FILL = """for i = 1, 10000 do redis.call('XADD', KEYS[1], '*', 'n', i) end
redis.call('XREADGROUP', 'GROUP', 'group', 'worker', 'STREAMS', KEYS[1], '>')"""


class LongMigrate(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 1, 60000, program=harness.newer_server("redis-8.8"))
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1, {**LONG_TIMEOUTS, **FROZEN_IS_LOST, "down-after": 60000})
        cls.addClassCleanup(cls.meta.close)
        cls.leader = cls.meta.leader()
        cls.meta.attach(cls.cluster)
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "request-timeout": 120000})
        wait_until(lambda: all(node("CONFIG", "GET", "cluster-replica-no-failover")[1] == b"yes" for node in cls.cluster.nodes), 30, "the settings")

    def record(self):
        return self.leader.keyway("GET", "operations", "move").decode()

    def cli(self, *args):
        argv = [harness.bin_path("keyway-cli"), *map(str, args), "--meta", self.meta.addresses()[0]]
        return subprocess.check_output(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, stdin=subprocess.DEVNULL, text=True, timeout=60)

    def test_a_large_key_moves_last_and_the_plan_announces_it(self):
        source, target = self.cluster.nodes[:2]
        key = next(key for key in map(str, itertools.count()) if harness.slot_of(key) == 5400)
        small = [key for key in map(str, range(100)) if harness.slot_of(key) < 5400]
        source("XADD", key, "IDMP", "producer", "id", "*", "field", "x" * (1 << 20))
        self.addCleanup(self.client(), "DEL", key, *small)
        for name in small:
            source("SET", name, 1)
        reshard = ("reshard", "--from", source.id, "--to", target.id)
        for args in ((*reshard, "--slots", 100), ("rebalance", "--weights", "1=0.5"), ("rebalance", "--by", "keys")):
            plan = self.cli(*args, "--dry-run")
            self.assertIn("WHICH", plan)
            self.assertNotRegex(plan, "Slot 5400|MB|Not every key")
        notice = r"(?s)Slot 5400 has a key of 1\.\d MB that cannot be copied in parts. .* about \d+ms"
        self.assertRegex(self.cli("shard", "remove", source.addr, "--dry-run"), notice)
        self.assertRegex(self.cli(*reshard, "--only", 5400), notice + ".*Migrated 1 of 1 slots")
        self.assertEqual(target("XRANGE", key, "-", "+")[0][1], [b"field", b"x" * (1 << 20)])

    @pytest.mark.timing
    def test_no_failover(self):
        c, key = self.client(), self.cluster.key(0, n=1)
        source, target = self.cluster.nodes[:2]
        c.ok("XADD", key, "IDMP", "producer", "id", "*", "n", 0)
        c.ok("XGROUP", "CREATE", key, "group", 0)  # pending entries make the key slow to migrate
        members, began = 1, time.monotonic()
        while members < 20000 or (members < MEMBERS and time.monotonic() - began < FILL_S):
            c.ok("EVAL", FILL, 1, key)
            members += 10000
        (replica,) = self.cluster.replicas_of(source)
        wait_until(lambda: replica("DBSIZE") == 1 and replica.info("replication")["slave_repl_offset"] == source.info("replication")["master_repl_offset"], 60, "the replica")
        source("SLOWLOG", "RESET")
        self.leader.keyway("RESHARD", "SLOTS", harness.slot_of(key), "FROM", source.id, "TO", target.id)
        wait_until(lambda: " blocking=" in self.record(), 60, "the key's size to be recorded")
        self.leader("CONFIG", "SET", "down-after", DOWN_AFTER_MS)
        for node in self.cluster.nodes[2:]:  # the two primaries are already blocked
            node("CONFIG", "SET", "cluster-node-timeout", DOWN_AFTER_MS)
        wait_until(lambda: self.record().startswith("move ended"), 120, "the migration to finish")
        self.leader("CONFIG", "SET", "down-after", 60000)
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "cluster-node-timeout", 60000)
        self.cluster.wait_ok()
        for node in (source, target):
            self.assertNotIn("failover: Primary %s " % node.addr, self.leader.log())
            self.assertEqual(node.info("replication")["role"], "master")
        wait_until(lambda: target("XLEN", key) == members, 30, "the target to serve the key")
        self.assertEqual(c("XLEN", key), members)
        blocked_us = max((entry[2] for entry in source("SLOWLOG", "GET", 128)), default=0)
        if blocked_us < 1.5 * DOWN_AFTER_MS * 1000:
            self.skipTest("the key migrated too quickly to look like a failure")
