"""Blocking and administrative commands time out while a shard is down, unresponsive or busy.

Commands that failed with INDOUBT are cleaned up when the node recovers.
"""

import re
import time

import pytest

import harness
from harness import wait_until

TIMEOUT_S = 1.0 * harness.TIME_SCALE


class Base(harness.ProxyTest):
    NODE_TIMEOUT = 60000  # only the proxy detects an unresponsive node
    NODE_CONFIG = {"busy-reply-threshold": "50"}
    DIRECTIVES = {"workers": 1, "request-timeout": int(TIMEOUT_S * 1000)}

    def setUp(self):
        self.node = self.cluster.nodes[0]

    def key(self, name):
        return self.cluster.key(0, name)

    def assertAllFail(self, clients, code):
        """Each client gets the error and stays connected. Returns the seconds until the last error arrived."""
        start = time.monotonic()
        for c in clients:
            self.assertError(c.read(), code)
        took = time.monotonic() - start
        for c in clients:
            self.assertEqual(c("PING"), b"PONG")
        return took

    def assertInTime(self, clients, command_timeout_s, code):
        """The errors arrive after the command's own timeout plus one request-timeout, not two. For timing tests only."""
        self.assertLess(self.assertAllFail(clients, code), command_timeout_s + 1.9 * TIMEOUT_S)

    def send_each(self, *commands):
        clients = [self.client() for _ in commands]
        for c, command in zip(clients, commands):
            c.cmd(*command)
        return clients

    def blocking(self):
        short = [("BLPOP", self.key("l"), "0.3"), ("XREAD", "BLOCK", "300", "STREAMS", self.key("s"), "$"), ("WAIT", "1", "300")]
        return short, [("BLPOP", self.key("l"), "0"), ("BLPOP", self.key("l"), "100"), ("WAIT", "1", "0")]


class DeadShard(Base):
    @pytest.mark.timing
    def test_blocking_commands_fail_in_time(self):
        self.client().ok("GET", self.key("k"))
        self.node.kill()
        short, long = self.blocking()
        self.assertInTime(self.send_each(*short, *long), 0, "CLUSTERDOWN")


class UnresponsiveShard(Base):
    def setUp(self):
        super().setUp()
        self.addCleanup(self.wake)

    def wake(self):
        self.node.thaw()
        wait_until(lambda: self.client().ok("EXISTS", self.key("k")) in (0, 1), 20, "the shard to recover")

    def test_unsent_write_does_not_run_after_its_connection_is_closed(self):
        """The value does not fit in the node's receive buffer, so the rest waits in the proxy's send buffer."""
        c, key = self.client(), self.key("late")
        c.ok("GET", key)
        self.node.freeze()
        self.assertError(c("MSET", *(word for _ in range(100) for word in (key, "v" * 8000))), "INDOUBT")
        wait_until(lambda: self.proxy.info("keyway")["requests_orphaned"] == "0", 30, "the connection to close")
        self.node.thaw()
        wait_until(lambda: not re.search(r"multi=-1 qbuf=[1-9]\d{3}|argv-mem=[1-9]\d{3}", self.node("CLIENT", "LIST").decode()))
        self.assertEqual(self.node("EXISTS", key), 0)

    def test_all_writes_of_a_killed_client_are_orphans(self):
        proxy = self.start_proxy({"workers": 1, "request-timeout": 600000})
        with proxy.client() as c, proxy.client() as admin:
            client_id = c.ok("CLIENT", "ID")
            c.ok("GET", self.key("k"))
            self.node.freeze()
            c.send(harness.encode("SET", self.key("k"), 1) * 10)
            wait_until(lambda: b"cmd=set" in admin("CLIENT", "LIST", "ID", client_id), what="the writes to arrive")
            self.assertEqual(admin("CLIENT", "KILL", "ID", client_id), 1)
            self.assertGreaterEqual(int(proxy.info("keyway")["requests_orphaned"]), 10)  # the query of INFO times out too

    @pytest.mark.timing
    def test_blocking_commands_time_out(self):
        """A blocking pop that timed out may still take an element. It is requeued when the node recovers."""
        short, long = self.blocking()
        self.client().ok("GET", self.key("k"))
        with self.node.client() as pusher:
            self.node.freeze()
            clients = self.send_each(*short, *long)
            self.assertInTime(clients, 0.3, ("INDOUBT", "TIMEOUT"))
            pusher.cmd("RPUSH", self.key("l"), "a", "b")
            self.node.thaw()
            self.assertIn(pusher.read(), (1, 2))
        wait_until(lambda: sorted(self.node("LRANGE", self.key("l"), 0, -1)) == [b"a", b"b"], 10, "the elements to be requeued")
        self.node("DEL", self.key("l"))

    @pytest.mark.timing
    def test_node_freezes_while_clients_are_blocked(self):
        """Both commands fail, including the one without a timeout. Neither takes an element once the node resumes."""
        # The node must freeze before the second command times out there.
        forever, timed = self.send_each(("BLPOP", self.key("f"), "0"), ("BLPOP", self.key("t"), "4"))
        wait_until(lambda: self.node.info("clients")["blocked_clients"] == "2", 10, "both to block")
        self.node.freeze()
        self.assertInTime([forever, timed], 4, "INDOUBT")
        self.node.thaw()
        self.node("RPUSH", self.key("f"), "x")
        self.assertEqual(forever("BLPOP", self.key("f"), 10), [self.key("f").encode(), b"x"])

    @pytest.mark.timing
    def test_indoubt_exec_clears_watch(self):
        c, other = self.client(), self.cluster.key(1, "other")
        c.ok("WATCH", self.key("w"))
        c.pipeline([("MULTI",), ("INCR", self.key("w"))])
        self.node.freeze()
        c.cmd("EXEC")
        self.assertInTime([c], 0, "INDOUBT")
        self.assertEqual(c("WATCH", other), b"OK")

    @pytest.mark.timing
    def test_unsubscribe_on_unresponsive_node(self):
        c = self.client()
        c.ok("SUBSCRIBE", "news")
        self.node.freeze()
        start = time.monotonic()
        self.assertEqual(c("UNSUBSCRIBE", "news"), [b"unsubscribe", b"news", 0])
        self.assertLess(time.monotonic() - start, 1.9 * TIMEOUT_S)
        self.assertEqual(c("PING"), b"PONG")

    def test_info_is_not_delayed_by_earlier_request(self):
        """INFO skips a shard after one second, even if it is queued after a request with a longer timeout."""
        proxy = self.start_proxy({"workers": 1, "request-timeout": 600000})
        with proxy.client() as slow, proxy.client() as c:
            c.ok("GET", self.key("k"))
            self.node.freeze()
            slow.cmd("GET", self.key("k"))
            wait_until(lambda: self.node.unread_bytes() > 0, 10, "the slow request to be sent")
            self.assertIn(b"redis_version", c.ok("INFO"))
            self.node.thaw()
            slow.read(20)

    def test_connections_opened_during_script(self):
        """Connection setup commands that fail with BUSY are retried, and the connections then work normally."""
        # The default timeout would expire together with the busy threshold, and could turn a retry into a TIMEOUT.
        proxy = self.start_proxy({"workers": 1, "request-timeout": 600000})
        with self.node.client() as runner, proxy.client() as blocked, proxy.client() as reader, proxy.client() as other:
            other.ok("SET", self.key("k"), "v")
            runner.cmd("EVAL", "while true do end", "0")
            with self.node.client() as direct:
                wait_until(lambda: direct("PING") != b"PONG", 10, "the node to be busy")
                self.assertError(blocked("BLPOP", self.key("b"), "0"), "BUSY")
                reader.ok("HELLO", "3")
                reader.ok("CLIENT", "TRACKING", "ON")
                self.assertError(reader("GET", self.key("k")), "BUSY")
                direct.ok("SCRIPT", "KILL")
            runner.read()
            value = reader.ok("GET", self.key("k"))
            if isinstance(value, harness.Push):  # invalidates keys read before the node started tracking
                value = reader.read()
            self.assertEqual(value, b"v")
            number = blocked.ok("CLIENT", "ID")
            blocked.cmd("BLPOP", self.key("b"), "0")
            wait_until(lambda: self.node.info("clients")["blocked_clients"] == "1", 10, "the client to block")
            self.assertEqual(other("CLIENT", "UNBLOCK", number), 1)
            self.assertIsNone(blocked.read(10))
            # The push invalidates either this key or all keys.
            other.ok("SET", self.key("k"), "w")
            push = reader.read(10)
            self.assertEqual(push[0], b"invalidate")
