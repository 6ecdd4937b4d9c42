"""A test case that migrates one slot, and repeats the clients' commands on a plain server to compare the data."""

import time

import harness
import large_keys
from harness import wait_until
from meta_harness import SECRET, MetaCluster

TAG, SIZE = "{b}", 20000  # on the first shard
SLOT = harness.slot_of(TAG)


class MirroredSlot(harness.ProxyTest):
    """Each test has its own cluster, where a key of 25 KB counts as large."""

    @classmethod
    def setUpClass(cls):
        pass

    @classmethod
    def tearDownClass(cls):
        pass

    def setUp(self):
        self.cluster = harness.Cluster(2, 1, 15000, module="instrumented")
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1, {"move-max-block-ms": 1, "move-max-p99-ms": 0})
        self.addCleanup(self.meta.close)
        self.service = self.meta.leader()
        self.meta.attach(self.cluster)
        self.proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 30000})
        self.addCleanup(self.proxy.stop)
        server = harness.Server().start()
        self.addCleanup(server.kill)
        self.c, self.plain, self.values = self.client(), server.client(), []
        self.addCleanup(self.plain.close)
        self.source, self.target = self.cluster.nodes[:2]
        self.meta.wait_in_sync()

    def both(self, *commands):
        def run(client):
            return ["error" if isinstance(reply, harness.ReplyError) else reply for reply in client.pipeline(commands)]

        self.assertEqual(run(self.c), run(self.plain), commands[:4])

    def create(self, *types, size=SIZE):
        for kind in types:
            value = kind("%s%s:%d" % (TAG, kind.__name__, len(self.values)), size, len(self.values))
            self.both(*value.fill())
            self.values.append(value)
        return self.values[-1].key

    def write(self):
        self.both(*(command for value in self.values for command in value.write()))

    def record(self):
        return self.service.keyway("GET", "operations", "move").decode()

    def start(self):
        self.service.keyway("RESHARD", "SLOTS", SLOT, "FROM", self.source.id, "TO", self.target.id)

    def start_slowly(self):
        self.service("CONFIG", "SET", "move-share", 1)
        self.start()
        self.wait_parts(4)

    def parts(self):
        return self.target.calls("kw.parts")

    def wait_parts(self, count):
        goal = self.parts() + count
        wait_until(lambda: self.parts() >= goal, 30, "more parts")

    def finish(self, write=None, moved=1):
        self.service("CONFIG", "SET", "move-share", 80)
        deadline = time.monotonic() + 90
        while not self.record().startswith("move ended"):
            self.assertLess(time.monotonic(), deadline, self.service.keyway("OPS"))
            (write or self.write)()
        self.assertIn(" moved=%d " % moved, self.record())
        self.assertNotIn("sent whole", self.service.log())
        self.compare()

    def compare(self):
        for value in self.values:
            self.assertIsNone(large_keys.difference(value.read(self.c), value.read(self.plain)), value.key)
            self.both(("PEXPIRETIME", value.key))
        keys = len(self.plain("KEYS", TAG + "*"))

        def counts():
            return sorted(len([key for key in node("CLUSTER", "GETKEYSINSLOT", SLOT, 10**6) if b"}ended:" not in key]) for node in self.cluster.nodes)

        wait_until(lambda: counts() == [0, 0, keys, keys], 30, "one shard to have the keys, and nothing else")
        for node in self.cluster.nodes:
            wait_until(lambda node=node: b"[" not in node("CLUSTER", "NODES"), 30, "the slot to be stable: %s" % node("CLUSTER", "NODES"))

    def restarts(self):
        return self.source.log_tail(10**6).count("Cannot follow a change")
