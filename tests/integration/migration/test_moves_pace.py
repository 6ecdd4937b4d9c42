"""
What holds a move back: clients whose requests get slow, a replica that lacks the keys, a node that is frozen or full.
The nodes are Valkey, whose WAIT knows only the writes of its own connection, as that of Redis from 7.2 on.
"""

import re
import shutil

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs

KEYS = 30000


class Pace(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 1, 60000, program=shutil.which("valkey-server"))
        cls.meta = MetaCluster(1, {"down-after": 60000})
        cls.addClassCleanup(cls.meta.close)
        cls.leader = cls.meta.leader()
        cls.leader.keyway("ATTACH", cls.cluster.nodes[0]("CLUSTER", "NODES"))
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 1})
        wait_until(lambda: harness.replicas_online(cls.cluster.nodes) == 2, 30, "the replicas")

    def begin(self, tag, full=False, hashes=False):
        """The keys of one slot are on their way, slowly."""
        self.slot = harness.slot_of(tag)
        self.source = self.cluster.owner(self.slot)
        (self.target,) = set(self.cluster.nodes[:2]) - {self.source}
        with self.source.client() as c:
            c.ok("MSET", *(word for i in range(KEYS) for word in ("{%s}%d" % (tag, i), "compressible" * 9)))
            for i in range(0, KEYS, 10) if hashes else ():  # long values: each node has its own order of the fields
                c.pipeline([("DEL", "{%s}%d" % (tag, i)), ("HSET", "{%s}%d" % (tag, i), *("%70d" % n for n in range(40)))])
        self.expected = KEYS
        self.source("CONFIG", "SET", "maxmemory", int(full))
        self.leader("CONFIG", "SET", "move-share", 1)
        self.leader.keyway("RESHARD", "SLOTS", self.slot, "FROM", self.source.id, "TO", self.target.id)
        self.addCleanup(self.finish)
        wait_until(self.arrived, 30, "the first keys")

    def finish(self):
        self.leader("CONFIG", "SET", "move-share", 100)
        wait_until(lambda: not self.detail(), 60, "the end of the move")
        self.assertEqual(self.arrived(), self.expected)
        self.assertEqual(self.source("CONFIG", "GET", "rdbcompression")[1], b"yes")

    def arrived(self):
        return self.target("CLUSTER", "COUNTKEYSINSLOT", self.slot)

    def detail(self):
        return " ".join(pairs(op)["detail"] for op in self.leader.keyway("OPS"))

    def test_it_follows_the_clients_p99(self):
        self.begin("paced")
        c = self.client()
        slow = [("GET", "{paced}absent"), ("EVAL", "for i = 1, 3e6 do end", 1, "other")] + [("GET", "other")] * 50
        self.assertNotIn("pace=", self.detail())
        wait_until(lambda: c.pipeline(slow) and "pace=" in self.detail(), 20, "the move to slow down")
        wait_until(lambda: "pace=" not in self.detail(), 20, "the full pace")

    def test_clients_that_wait_all_the_time_keep_most_of_a_node(self):
        self.begin("crowded")
        (replica,) = self.cluster.replicas_of(self.target)
        replica.freeze()  # so that the move lasts
        self.addCleanup(replica.thaw)
        self.addCleanup(self.leader, "CONFIG", "SET", "move-max-p99-ms", 3)
        self.leader("CONFIG", "SET", "move-share", 100, "move-max-p99-ms", 60000)
        wait_until(lambda: "pace=" not in self.detail(), 20, "the full pace")
        c = self.client()
        busy = [("GET", "{crowded}absent")] + [("GET", "other")] * 5000
        wait_until(lambda: c.pipeline(busy) and re.search(r"pace=[45]\d ", self.detail()), 20, "a lower pace")
        wait_until(lambda: "pace=" not in self.detail(), 20, "the full pace again")

    def test_keys_wait_for_a_replica_of_their_new_shard(self):
        self.begin("copied")
        (replica,) = self.cluster.replicas_of(self.target)
        replica.freeze()
        self.addCleanup(replica.thaw)
        before = self.arrived()
        wait_until(lambda: "no replica with the latest keys" in self.detail() or self.arrived() > before + 1000, 30, "the move to wait")
        self.assertLessEqual(self.arrived(), before + 1000, "more than two batches have no second copy")

    def test_keys_that_arrived_too_late_do_not_come_back(self):
        """The source gives up on a frozen target, which takes the batch when it thaws. Meanwhile these keys are deleted."""
        self.begin("late", hashes=True)
        self.addCleanup(self.source.thaw)
        self.addCleanup(self.target.thaw)

        def given_up():
            # Each batch contacts the target first. Its script reaches the source only while the target responds.
            with self.source.receiving(1000):
                self.source.freeze()
            self.target.freeze()
            self.source.thaw()
            try:
                return wait_until(lambda: "errorstat_IOERR" in self.source.info("errorstats"), 1.5)
            except harness.WaitTimeout:  # it was frozen in another step
                self.target.thaw()
                before = self.arrived()
                wait_until(lambda: self.arrived() > before, 30, "more keys")
                return False

        self.source("CONFIG", "RESETSTAT")
        wait_until(given_up, 60, "a batch to fail")
        names = self.source("CLUSTER", "GETKEYSINSLOT", self.slot, KEYS)
        self.expected -= self.source("DEL", *(name for name in names if name.startswith(b"{late}")))

    def test_values_travel_uncompressed(self):
        self.begin("plain")
        (spare,) = self.source("KEYS", "keyway:*")
        self.assertIn(b"compressible" * 9, b"".join(self.source("HVALS", spare)))

    def test_a_full_node_gives_its_keys_away(self):
        self.addCleanup(lambda: self.source("CONFIG", "SET", "maxmemory", 0))
        self.begin("full", full=True)
        self.assertEqual(len(self.source("KEYS", "keyway:*")), 1, "it keeps no copies of what it has sent")

    def test_a_node_that_may_not_be_configured(self):
        self.addCleanup(lambda: self.source("ACL", "SETUSER", "default", "+@all"))
        self.begin("managed")
        self.source("ACL", "SETUSER", "default", "-config|set")
