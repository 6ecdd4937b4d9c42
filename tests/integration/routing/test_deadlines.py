"""
No wait without an end: what blocks, and what waits for nodes beside the data path, is answered in time while a shard
is dead, silent or busy. And what was told to be in doubt is settled when the node wakes up.
"""

import time

import pytest

import harness
from harness import wait_until

TIMEOUT_S = 1.0 * harness.TIME_SCALE


class Base(harness.ProxyTest):
    NODE_TIMEOUT = 60000  # nobody but the proxy says that a node is silent
    NODE_CONFIG = {"busy-reply-threshold": "50"}
    DIRECTIVES = {"workers": 1, "request-timeout": int(TIMEOUT_S * 1000)}

    def setUp(self):
        self.node = self.cluster.nodes[0]

    def key(self, name):
        return self.cluster.key(0, name)

    def assertAllFail(self, clients, code):
        """Each client gets the error and stays connected. Returns the seconds until the last error arrived."""
        began = time.monotonic()
        for c in clients:
            self.assertError(c.read(), code)
        took = time.monotonic() - began
        for c in clients:
            self.assertEqual(c("PING"), b"PONG")
        return took

    def assertInTime(self, clients, own_s, code):
        """The errors arrive after the command's own timeout plus one request-timeout, not two. For timing tests only."""
        self.assertLess(self.assertAllFail(clients, code), own_s + 1.9 * TIMEOUT_S)

    def ask(self, *commands):
        clients = [self.client() for _ in commands]
        for c, command in zip(clients, commands):
            c.cmd(*command)
        return clients

    def blocking(self):
        short = [("BLPOP", self.key("l"), "0.3"), ("XREAD", "BLOCK", "300", "STREAMS", self.key("s"), "$"), ("WAIT", "1", "300")]
        return short, [("BLPOP", self.key("l"), "0"), ("BLPOP", self.key("l"), "100"), ("WAIT", "1", "0")]


class DeadShard(Base):
    @pytest.mark.timing
    def test_it_is_told(self):
        self.client().ok("GET", self.key("k"))
        self.node.kill()
        short, long = self.blocking()
        self.assertInTime(self.ask(*short, *long), 0, "CLUSTERDOWN")


class SilentShard(Base):
    def setUp(self):
        super().setUp()
        self.addCleanup(self.wake)

    def wake(self):
        self.node.thaw()
        wait_until(lambda: self.client().ok("EXISTS", self.key("k")) in (0, 1), 20, "the shard to answer again")

    @pytest.mark.timing
    def test_what_blocks(self):
        """One that blocks may have taken an element: that goes back once the node is awake."""
        short, long = self.blocking()
        self.client().ok("GET", self.key("k"))
        self.node.freeze()
        clients = self.ask(*short, *long)
        self.assertInTime(clients, 0.3, ("INDOUBT", "TIMEOUT"))
        with self.node.client() as pusher:
            pusher.cmd("RPUSH", self.key("l"), "a", "b")
            self.node.thaw()
            self.assertIn(pusher.read(), (1, 2))
        wait_until(lambda: sorted(self.node("LRANGE", self.key("l"), 0, -1)) == [b"a", b"b"], 10, "the elements to be there")
        self.node("DEL", self.key("l"))

    @pytest.mark.timing
    def test_who_waits_at_a_node_that_falls_silent(self):
        """Without a timeout of its own it goes on waiting, as at one Redis; with one it is answered."""
        # The node must freeze before the second command times out there.
        forever, timed = self.ask(("BLPOP", self.key("f"), "0"), ("BLPOP", self.key("t"), "4"))
        wait_until(lambda: self.node.info("clients")["blocked_clients"] == "2", 10, "both to block")
        self.node.freeze()
        self.assertInTime([timed], 4, "INDOUBT")
        self.node.thaw()
        self.node("RPUSH", self.key("f"), "x")
        self.assertEqual(forever.read(10), [self.key("f").encode(), b"x"])

    @pytest.mark.timing
    def test_nothing_is_watched_after_an_exec_in_doubt(self):
        c, other = self.client(), self.cluster.key(1, "other")
        c.ok("WATCH", self.key("w"))
        c.pipeline([("MULTI",), ("INCR", self.key("w"))])
        self.node.freeze()
        c.cmd("EXEC")
        self.assertInTime([c], 0, "INDOUBT")
        self.assertEqual(c("WATCH", other), b"OK")

    @pytest.mark.timing
    def test_unsubscribe_at_a_silent_node(self):
        c = self.client()
        c.ok("SUBSCRIBE", "news")
        self.node.freeze()
        began = time.monotonic()
        self.assertEqual(c("UNSUBSCRIBE", "news"), [b"unsubscribe", b"news", 0])
        self.assertLess(time.monotonic() - began, 1.9 * TIMEOUT_S)
        self.assertEqual(c("PING"), b"PONG")

    def test_info_is_not_held_up_by_what_is_before_it(self):
        """It gives a shard up after a second, also behind a request that has more time."""
        proxy = self.start_proxy({"workers": 1, "request-timeout": 600000})
        with proxy.client() as slow, proxy.client() as c:
            c.ok("GET", self.key("k"))
            self.node.freeze()
            slow.cmd("GET", self.key("k"))
            wait_until(lambda: self.node.unread_bytes() > 0, 10, "the slow one to be sent")
            self.assertIn(b"redis_version", c.ok("INFO"))
            self.node.thaw()
            slow.read(20)

    def test_links_made_while_a_script_runs(self):
        """What the node refuses of their setup (BUSY) is said again: they work like any other."""
        proxy = self.start_proxy({"workers": 1})
        with self.node.client() as runner, proxy.client() as blocked, proxy.client() as reader, proxy.client() as other:
            other.ok("SET", self.key("k"), "v")
            runner.cmd("EVAL", "while true do end", "0")
            with self.node.client() as judge:
                wait_until(lambda: judge("PING") != b"PONG", 10, "the node to be busy")
                self.assertError(blocked("BLPOP", self.key("b"), "0"), "BUSY")
                reader.ok("HELLO", "3")
                reader.ok("CLIENT", "TRACKING", "ON")
                self.assertError(reader("GET", self.key("k")), "BUSY")
                judge.ok("SCRIPT", "KILL")
            runner.read()
            value = reader.ok("GET", self.key("k"))
            if isinstance(value, harness.Push):  # to forget what was read before the node tracked
                value = reader.read()
            self.assertEqual(value, b"v")
            number = blocked.ok("CLIENT", "ID")
            blocked.cmd("BLPOP", self.key("b"), "0")
            wait_until(lambda: self.node.info("clients")["blocked_clients"] == "1", 10, "it to block")
            self.assertEqual(other("CLIENT", "UNBLOCK", number), 1)
            self.assertIsNone(blocked.read(10))
            # It is told of this very change, or to forget all.
            other.ok("SET", self.key("k"), "w")
            push = reader.read(10)
            self.assertEqual(push[0], b"invalidate")
