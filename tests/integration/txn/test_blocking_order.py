"""Clients that block on keys in several slots are served in arrival order, whichever proxy they use."""

import signal

import harness
import meta_harness
from harness import wait_until

CLIENTS = 8


class BlockingOrder(harness.ProxyTest):
    NODE_TIMEOUT = 60000

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1, {"move-together-for": 0, **meta_harness.LONG_TIMEOUTS})
        cls.addClassCleanup(cls.meta.close)
        cls.DIRECTIVES = {"workers": 2, "meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()}
        super().setUpClass()
        cls.meta.attach(cls.cluster)

    def setUp(self):
        super().setUp()
        self.keys = [self.cluster.key(shard) for shard in range(3)]
        self.second = harness.Proxy(self.cluster, self.DIRECTIVES)
        self.addCleanup(self.second.stop)
        self.c = self.client()
        self.c.ok("FLUSHALL")
        for proxy in (self.proxy, self.second):
            with proxy.client() as c:
                wait_until(lambda: c("SMOVE", *self.keys[:2], "x") == 0, what="cross-slot writes to be enabled")

    def queue_length(self, key):
        with harness.Client(self.cluster.owner(harness.slot_of(key)).port) as node:
            return node.pipeline([("KW.QUEUE", "JOIN", 1, key), ("KW.QUEUE", "LEAVE", 1, key)])[0]

    def block(self, proxy, key, *command):
        """Returns a new client that waits in the queue of `key`."""
        client, before = proxy.client(), self.queue_length(key)
        self.addCleanup(client.close)
        client.cmd(*command)
        wait_until(lambda: self.queue_length(key) > before, what="the client to block")
        return client

    def block_all(self, key, *command):
        return [self.block((self.second, self.proxy)[i % 2], key, *command) for i in range(CLIENTS)]

    def test_one_push_at_a_time(self):
        a, b, _ = self.keys
        for number, client in enumerate(self.block_all(b, "BLPOP", a, b, 0)):
            self.c.ok("RPUSH", b, number)
            self.assertEqual(client.read(), [b.encode(), b"%d" % number])
        wait_until(lambda: self.queue_length(a) == self.queue_length(b) == 0, what="the queues to be empty")

    def test_a_chain_of_moves(self):
        a, b, c = self.keys
        first = self.block_all(a, "BLMOVE", a, b, "LEFT", "RIGHT", 0)
        second = self.block_all(b, "BLMOVE", b, c, "LEFT", "RIGHT", 0)
        elements = [b"%d" % number for number in range(CLIENTS)]
        self.c.ok("RPUSH", a, *elements)
        self.assertEqual([client.read() for client in first + second], elements * 2)
        self.assertEqual(self.c.ok("LRANGE", c, 0, -1), elements)

    def test_disconnected_clients_leave_queue(self):
        a, b, _ = self.keys
        self.block(self.proxy, a, "BLPOP", a, b, 0).close()
        wait_until(lambda: self.queue_length(a) == 0, what="the client to leave the queue")
        self.assertIsNone(self.c("BLPOP", a, b, 0.05))
        wait_until(lambda: self.queue_length(a) == 0, what="the client to leave the queue")
        self.block(self.second, a, "BLPOP", a, b, 0)
        harness.stop_process(self.second.proc)
        self.second.proc = None
        wait_until(lambda: self.queue_length(a) == 0, what="the dead proxy's client to leave the queue")

    def test_a_frozen_proxy_does_not_block_the_queue(self):
        a, b, _ = self.keys
        self.block(self.second, a, "BLPOP", a, b, 0)
        later = self.block(self.proxy, a, "BLPOP", a, b, 0)
        self.second.proc.send_signal(signal.SIGSTOP)
        self.addCleanup(self.second.proc.send_signal, signal.SIGCONT)
        self.c.ok("RPUSH", a, "job")
        self.assertEqual(later.read(), [a.encode(), b"job"])
