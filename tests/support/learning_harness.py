"""A base class for tests of learned key families, on a cluster that `keyway-cli create` has created."""

import threading

import harness
import meta_harness
from cli_harness import CliTest
from harness import wait_until
from meta_harness import pairs

LEARN_S = 60


class LearningTest(CliTest):
    meta_nodes = 1
    has_replicas = False

    @classmethod
    def setUpClass(cls):
        cls.metrics_port = harness.free_port()
        cls.meta_directives = {"metrics-port": cls.metrics_port, **meta_harness.LONG_TIMEOUTS} if cls.meta_nodes == 1 else {}
        super().setUpClass()
        cls.nodes = [harness.Server(cluster=True).start() for _ in range(3)]
        for node in cls.nodes:
            cls.addClassCleanup(node.kill)
        created = cls.cli(cls, "create", *(node.addr for node in cls.nodes))
        assert created.returncode == 0, created.stdout
        cls.replicas = [harness.Server(cluster=True).start() for _ in cls.nodes if cls.has_replicas]
        for node, replica in zip(cls.nodes, cls.replicas):
            cls.addClassCleanup(replica.kill)
        for added in [harness.Worker(cls.cli, cls, "node", "add", replica.addr, "--replica-of", node.addr) for node, replica in zip(cls.nodes, cls.replicas)]:
            result = added.finish(90)
            assert result.returncode == 0, result.stdout
        settings = {"workers": 2, "request-timeout": 60000, "meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()}
        cls.proxies = [harness.Proxy(None, settings) for _ in range(2)]
        for proxy in cls.proxies:
            cls.addClassCleanup(proxy.stop)
            wait_until(lambda: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes to be enabled")

    def setUp(self):
        self.c = self.proxies[0].client()
        self.addCleanup(self.c.close)
        self.stopping, self.loops = threading.Event(), []
        self.addCleanup(self.stopping.set)

    def repeat(self, commands_of, proxy=0):
        """Sends commands_of(n) for n = 0, 1, ... until finish(). No command may fail."""

        def loop():
            with self.proxies[proxy].client(timeout=60) as c:
                count = 0
                while not self.stopping.wait(0.01):
                    replies = c.pipeline(commands_of(count))
                    self.assertEqual([reply.text for reply in replies if isinstance(reply, harness.ReplyError)], [])
                    count += 1
                return count

        self.loops.append(harness.Worker(loop))

    def queue(self, prefix, proxy=0):
        self.repeat(lambda n: [("RPUSH", prefix + ":wait", n), ("RPOPLPUSH", prefix + ":wait", prefix + ":done")], proxy)

    def finish(self):
        """Returns how many times each loop has run."""
        self.stopping.set()
        return [loop.finish() for loop in self.loops]

    def advice(self):
        return {row["keys"]: row for row in map(pairs, self.c.ok("KEYWAY", "ADVICE"))}

    def wait_states(self, expected):
        def states():
            return {keys: row["state"] for keys, row in self.advice().items() if keys in expected}

        try:
            wait_until(lambda: states() == expected, LEARN_S)
        except harness.WaitTimeout:
            self.assertEqual(states(), expected, self.advice())

    def stored(self, pattern):
        """A node rejects a direct client's KEYS while a transaction is releasing its locks."""
        return wait_until(lambda: [sorted(node("KEYS", pattern)) for node in self.nodes], what="the locks to be released")
