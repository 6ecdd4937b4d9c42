"""Migration throttling and stalls: slow client requests, a lagging replica, and a frozen or full node.

The nodes run Valkey, whose WAIT covers only the writes of its own connection, as in Redis 7.2 and later.
"""

import re
import shutil

import harness
from harness import wait_until
from held_transactions import ENTER_AND_CALL
from meta_harness import SECRET, MetaCluster, pairs

KEYS = 30000


class Throttling(harness.ProxyTest):
    TEST_TIMEOUT = 360  # on a busy host, each batch waits long for the replicas

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 1, 60000, program=shutil.which("valkey-server"))
        cls.meta = MetaCluster(1, {"busy-timeout": 600000})
        cls.addClassCleanup(cls.meta.close)
        cls.leader = cls.meta.leader()
        cls.meta.attach(cls.cluster)
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 1})
        wait_until(lambda: harness.replicas_online(cls.cluster.nodes) == 2, 30, "the replicas")

    def begin(self, tag, full=False, keys=KEYS):
        """Starts a slow migration of one slot and waits for the first keys to arrive."""
        self.slot = harness.slot_of(tag)
        self.source = self.cluster.owner(self.slot)
        (self.target,) = set(self.cluster.nodes[:2]) - {self.source}
        with self.source.client() as c:
            c.ok("MSET", *(arg for i in range(keys) for arg in ("{%s}%d" % (tag, i), "compressible" * 9)))
        self.source("CONFIG", "SET", "maxmemory", int(full))
        self.leader("CONFIG", "SET", "move-share", 1)
        with self.leader.raw() as c:

            def reshard():
                reply = c("KEYWAY", "RESHARD", "SLOTS", self.slot, "FROM", self.source.id, "TO", self.target.id)
                assert not isinstance(reply, harness.ReplyError) or " denies " in reply.text, reply
                return not isinstance(reply, harness.ReplyError)

            wait_until(reshard, 90, "the leader to notice that an earlier test has allowed its commands again")
        self.addCleanup(self.finish, keys)
        wait_until(self.arrived, 30, "the first keys")

    def finish(self, keys):
        self.leader("CONFIG", "SET", "move-share", 100)
        wait_until(lambda: not self.detail(), 240, "the migration to finish")
        self.assertEqual(self.arrived(), keys)
        self.assertEqual(self.source("CONFIG", "GET", "rdbcompression")[1], b"yes")

    def arrived(self):
        return self.target("CLUSTER", "COUNTKEYSINSLOT", self.slot)

    def detail(self):
        return " ".join(pairs(op)["detail"] for op in self.leader.keyway("OPS"))

    def test_throttles_on_client_p99(self):
        self.begin("paced")
        c = self.client()
        slow = [("GET", "{paced}absent"), ("EVAL", "for i = 1, 3e6 do end", 1, "other")] + [("GET", "other")] * 50
        self.assertNotIn("pace=", self.detail())
        wait_until(lambda: c.pipeline(slow) and "pace=" in self.detail(), 20, "the migration to slow down")
        wait_until(lambda: "pace=" not in self.detail(), 20, "the full pace")

    def test_throttles_when_clients_saturate_node(self):
        self.begin("crowded")
        (replica,) = self.cluster.replicas_of(self.target)
        replica.freeze()  # keeps the migration from finishing
        self.addCleanup(replica.thaw)
        self.addCleanup(self.leader, "CONFIG", "SET", "move-max-p99-ms", 3)
        self.leader("CONFIG", "SET", "move-share", 100, "move-max-p99-ms", 60000)
        wait_until(lambda: "pace=" not in self.detail(), 20, "the full pace")
        c = self.client()
        busy = [("GET", "{crowded}absent")] + [("GET", "other")] * 5000
        wait_until(lambda: c.pipeline(busy) and re.search(r"pace=[45]\d ", self.detail()), 20, "a lower pace")
        wait_until(lambda: "pace=" not in self.detail(), 20, "the full pace again")

    def test_keys_wait_for_a_replica_of_their_new_shard(self):
        self.begin("copied", keys=5000)
        (replica,) = self.cluster.replicas_of(self.target)
        replica.freeze()
        self.addCleanup(replica.thaw)
        before = self.arrived()
        wait_until(lambda: "no replica with the latest keys" in self.detail() or self.arrived() > before + 1000, 30, "the migration to wait")
        self.assertLessEqual(self.arrived(), before + 1000, "more than two batches have no second copy")

    def backed_up_values(self):
        """Stops the migration before it confirms a batch. Returns the values in the source's backup."""
        self.target("CONFIG", "RESETSTAT")
        self.target("ACL", "SETUSER", self.target.user, "-wait")
        self.addCleanup(self.target, "ACL", "SETUSER", self.target.user, "+wait")
        wait_until(lambda: self.target.error_count("NOPERM"), 30, "the confirmation to fail")
        (backup_key,) = self.source("KEYS", "keyway:{*}backup")
        values = self.source("EVAL", ENTER_AND_CALL, 0, "HVALS", backup_key)
        if set(values) <= {b"locked", b"?"}:  # this batch has timed out, so its keys are still on the source
            left = self.source("DBSIZE")
            self.target("ACL", "SETUSER", self.target.user, "+wait")
            wait_until(lambda: self.source("DBSIZE") < left - 10, 30, "the next batch")
            return self.backed_up_values()
        return b"".join(values)

    def test_values_are_sent_uncompressed(self):
        self.begin("plain", keys=5000)
        self.assertIn(b"compressible" * 9, self.backed_up_values())

    def test_full_node_can_migrate_keys(self):
        self.addCleanup(lambda: self.source("CONFIG", "SET", "maxmemory", 0))
        self.begin("full", full=True, keys=5000)
        self.assertIn(b"compressible", self.backed_up_values())

    def test_source_that_denies_config_set(self):
        self.addCleanup(lambda: self.source("ACL", "SETUSER", self.source.user, "+@all"))
        self.begin("managed", keys=5000)
        self.source("ACL", "SETUSER", self.source.user, "-config|set")
