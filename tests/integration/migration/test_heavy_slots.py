"""`keyway-cli shard add`, `shard remove` and `rebalance` spread memory and load when a few slots have most of them."""

import contextlib
import json

import pytest

import harness
from cli_harness import FAILED, CliTest
from delay_relay import DelayRelay
from harness import slot_of, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster

NOTHING = "No slots need to be migrated"
# An equal division of the slots leaves these on the first shard.
KEYS = [key for key in ("board:%d" % i for i in range(100)) if slot_of(key) < 2000]


class RejectedPlanRelay(DelayRelay):
    """Makes the leader reject the first query for a plan."""

    has_rejected = False

    def send(self, target, chunks):
        with contextlib.suppress(OSError):
            for _, data in iter(chunks.get, (0, b"")):
                if b"DRYRUN" in data and not self.has_rejected:
                    self.has_rejected = True
                    data = data.replace(b"DRYRUN", b"XXXXXX")
                target.sendall(data)


class HeavySlots(CliTest):
    @classmethod
    def setUpClass(cls):
        """Each test changes the shards, so it starts its own cluster."""

    def setUp(self):
        self.meta = self.enterContext(MetaCluster(1, {"move-share": 100, "move-max-p99-ms": 0, **LONG_TIMEOUTS}))
        self.cluster = harness.Cluster(primaries=2, replicas=0, node_timeout=60000)
        self.addCleanup(self.cluster.stop)
        self.meta.attach(self.cluster)
        proxy = harness.Proxy(self.cluster, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 60000})
        self.addCleanup(proxy.stop)
        wait_until(lambda: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "the proxy to register")
        self.c = self.enterContext(proxy.client(timeout=60))
        self.fresh = self.enterContext(harness.Server(cluster=True, config={"cluster-require-full-coverage": "no"}))
        self.nodes = [*self.cluster.nodes, self.fresh]

    def write_list(self, key, megabytes):
        self.c.pipeline([("RPUSH", key, *[bytes(1000)] * 1000)] * megabytes)

    def write_keys(self, pattern, count, size):
        for at in range(0, count, 1000):
            self.c.pipeline([("SET", pattern % i, bytes(size)) for i in range(at, at + 1000)])
        self.c.ok("CONFIG", "RESETSTAT")

    def owner(self, key):
        (index,) = [i for i, node in enumerate(self.nodes) if node("CLUSTER", "COUNTKEYSINSLOT", slot_of(key))]
        return index

    def test_shard_add_separates_heavy_slots_and_names_the_rest(self):
        large, medium, hot = KEYS[:3]
        self.write_list(large, 20)
        self.write_list(medium, 10)
        self.c.ok("SET", hot, 1)
        self.write_keys("user:%d", 2000, 10)
        self.c.pipeline([("EXISTS", *[key] * 100) for key in (large, medium, hot)] * 300)
        result = self.cli("shard", "add", self.fresh.addr)
        self.assertSuccess(result, large, hot, "of the memory. Slot %d alone has" % slot_of(large), "`keyway-cli rebalance` for the rest")
        self.assertEqual((self.owner(large), {self.owner(medium), self.owner(hot)}), (0, {1, 2}))
        self.assertEqual((self.c("LLEN", medium), self.c("DBSIZE")), (10000, 2003))
        self.assertSuccess(self.cli("rebalance"), NOTHING, "Not balanced")

    @pytest.mark.core
    @pytest.mark.long
    def test_shard_remove_separates_heavy_slots(self):
        self.assertSuccess(self.cli("shard", "add", self.fresh.addr))
        large, hot = KEYS[:2], KEYS[2:4]
        for key in large:
            self.write_list(key, 10)
        self.c.pipeline([("SET", key, 1) for key in hot])
        self.c.pipeline([("EXISTS", *[key] * 100) for key in hot] * 300)
        leaving = self.nodes[0].addr
        plan = json.loads(self.cli("shard", "remove", leaving, "--json", "--dry-run").stdout)
        self.assertIn(sum(leg["slot_count"] for leg in plan), (5461, 5462))
        result = self.cli("shard", "remove", leaving)
        print(result.stdout)  # shown if the test fails
        self.assertSuccess(result, *large, *hot, "Removed node " + leaving)
        self.assertEqual([{self.owner(key) for key in keys} for keys in (large, hot)], [{1, 2}, {1, 2}])
        self.assertSuccess(self.cli("rebalance"), NOTHING)

    def test_the_example_is_the_largest_key_of_its_slot(self):
        for key in KEYS[:3]:
            self.c.pipeline([("SET", "{%s}%d" % (key, i), 1) for i in range(50)])
            self.write_list("{%s}list" % key, 7)
            self.c.pipeline([("SET", "{%s}%d" % (key, i), 1) for i in range(50, 100)])
        self.assertSuccess(self.cli("rebalance", "--dry-run"), *("{%s}list" % key for key in KEYS[:3]))

    def test_json_covers_all_migrations(self):
        for key in KEYS[:3]:
            self.write_list(key, 7)
        self.assertSuccess(self.cli("shard", "add", self.fresh.addr, "--empty"))
        plan = json.loads(self.cli("rebalance", "--json", "--dry-run").stdout)
        outcome = json.loads(self.cli("rebalance", "--json").stdout)
        self.assertEqual((outcome["moved"], outcome["keys"]), (sum(leg["slot_count"] for leg in plan), 2))
        self.assertEqual({self.owner(key) for key in KEYS[:3]}, {0, 1, 2})

    def test_other_keys_make_room_for_a_large_one(self):
        self.write_list(KEYS[0], 10)
        self.write_keys("user:%d", 20000, 1000)
        by_bytes = self.cli("rebalance", "--by", "bytes", "--dry-run")
        self.assertSuccess(by_bytes, ",...")
        self.assertLess(max(map(len, by_bytes.stdout.splitlines())), 120)
        self.assertSuccess(self.cli("rebalance", "--by", "slots"), NOTHING)
        result = self.cli("rebalance")
        self.assertSuccess(result)
        self.assertNotIn("Not balanced", result.stdout)
        self.assertAlmostEqual(self.nodes[0]("DBSIZE"), 5400, delta=1200)
        self.assertSuccess(self.cli("rebalance"), NOTHING)

    def test_a_slot_stays_if_clients_would_wait(self):
        for key in KEYS[:2]:
            self.write_keys("{" + key + "}%d", 52000, 150)
        result = self.cli("rebalance")
        self.assertSuccess(result, NOTHING, "could make clients wait", "keyway-cli reshard --only")

        relay = RejectedPlanRelay(self.meta.nodes[0].port, 0)
        self.addCleanup(relay.listener.close)
        self.assertExit(self.cli("rebalance", meta=["%s:%d" % relay.listener.getsockname()]), FAILED, "syntax error")
        self.assertEqual({self.owner(key) for key in KEYS[:2]}, {0})

    def test_a_queue_moves_to_the_new_shard(self):
        self.write_list(KEYS[0], 20)
        self.c.ok("KEYWAY", "FAMILY", "LEARN", "bullmq", "bull:mail", "PAUSE", 60000, "SLOT", 7)
        self.write_keys("bull:mail:%d", 12000, 500)
        self.assertGreaterEqual(self.nodes[0]("CLUSTER", "COUNTKEYSINSLOT", 7), 12000)  # a batch can leave its record
        result = self.cli("shard", "add", self.fresh.addr)
        self.assertSuccess(result, "Moving the job queues of slot 7")
        self.assertGreaterEqual(self.fresh("DBSIZE"), 12000)
