"""A frozen shard (SIGSTOP) does not slow traffic to other shards on the same worker.

Its requests fail after request-timeout. After SIGCONT, replies are matched to the correct requests again.
"""

import socket
import time

import pytest

import harness

TIMEOUT_S = max(3.0, 2.0 * harness.TIME_SCALE)


class Frozen(harness.ProxyTest):
    NODE_TIMEOUT = 30000
    DIRECTIVES = {"workers": 1, "request-timeout": int(TIMEOUT_S * 1000)}

    def setUp(self):
        self.node = self.cluster.nodes[0]
        self.frozen_key = self.cluster.key(0, "f")
        self.live_keys = [self.cluster.key(i, "l") for i in (1, 2)]
        with self.client() as c:
            for key in [self.frozen_key] + self.live_keys:
                c.ok("SET", key, key)

    def tearDown(self):
        self.node.thaw()
        harness.wait_until(lambda: self.healed(), 20, "shard 0 to recover")

    def healed(self):
        with self.proxy.client() as c:
            return c("GET", self.frozen_key) == self.frozen_key.encode()

    def patient_proxy(self):
        """A proxy whose requests do not time out during a test: anything that waits for the frozen node hangs."""
        proxy = self.start_proxy({"workers": 1, "request-timeout": 600000})
        self.addCleanup(self.node.thaw)
        with proxy.client() as c:
            c.ok("MGET", self.frozen_key, *self.live_keys)
        return proxy

    def test_other_shards_keep_flowing(self):
        proxy = self.patient_proxy()
        c, *stuck = clients = [proxy.client() for _ in range(11)]
        for client in clients:
            self.addCleanup(client.close)
        request = harness.encode("GET", self.frozen_key)

        def read_live_shards():
            for key in self.live_keys:
                self.assertEqual(c("GET", key), key.encode())

        baseline = proxy.cpu_per_call(read_live_shards)
        self.node.freeze()
        for client in stuck:
            client.send(request * 20)
        harness.wait_until(lambda: self.node.unread_bytes() >= len(request) * len(stuck), 15, "requests to reach the frozen node")
        self.assertLess(proxy.cpu_per_call(read_live_shards), 10 * baseline)
        self.node.thaw()
        for client in stuck:
            self.assertEqual(client.read_n(20), [self.frozen_key.encode()] * 20)

    @pytest.mark.timing
    def test_requests_time_out(self):
        read, write, split = self.client(), self.client(), self.client()
        self.node.freeze()
        start = time.monotonic()
        read.cmd("GET", self.frozen_key)
        write.cmd("INCR", self.frozen_key + "n")
        split.cmd("MGET", self.frozen_key, *self.live_keys)
        replies = [c.read(timeout=30) for c in (read, write, split)]
        took = time.monotonic() - start
        for reply in replies:
            self.assertIsInstance(reply, harness.ReplyError)
        self.assertError(replies[1], "INDOUBT")
        self.assertGreater(took, TIMEOUT_S * 0.8)
        self.assertLess(took, TIMEOUT_S * 2 + 1 * harness.TIME_SCALE)
        # The client connections remain usable.
        for c in (read, write, split):
            self.assertEqual(c("GET", self.live_keys[0]), self.live_keys[0].encode())

    @pytest.mark.timing
    def test_pipeline_shares_one_timeout(self):
        """The pipeline far exceeds both the in-flight limit and the proxy's read-ahead."""
        count = 40000
        c = self.client()
        self.node.freeze()
        start = time.monotonic()
        sender = harness.Worker(c.send, (harness.encode("GET", self.frozen_key) + harness.encode("GET", self.live_keys[0])) * count)
        for _ in range(count):
            self.assertIsInstance(c.read(), harness.ReplyError)
            self.assertEqual(c.read(), self.live_keys[0].encode())
        self.assertLess(time.monotonic() - start, TIMEOUT_S * 1.7 + 1 * harness.TIME_SCALE)
        sender.finish()

    def test_progressing_pipeline_does_not_time_out(self):
        """Each reply arrives in time, but the pipeline as a whole takes longer than request-timeout."""
        slow = harness.LUA_BUSY + "busy(0.05) return redis.call('INCR', KEYS[1])"
        slow += " " * 100000  # a node replies after each read, and this size forces one command per read
        key = self.frozen_key + "slow"
        proxy = self.start_proxy({"workers": 1, "request-timeout": int(1500 * harness.TIME_SCALE)})
        with proxy.client() as c:
            c.ok("EVAL", slow, 1, key)
            count = int(3.5 * harness.TIME_SCALE / 0.05)
            self.assertEqual(c.pipeline([("EVAL", slow, 1, key)] * count), list(range(2, count + 2)))

    def test_fan_out_and_watch_commands_time_out(self):
        """Commands on dedicated connections also time out, with exactly one error each."""
        fan_out = [(c, self.client()) for c in (["SCRIPT", "KILL"], ["FUNCTION", "KILL"], ["FUNCTION", "STATS"])]
        watching, watched = self.client(), self.client()
        watched.ok("WATCH", self.frozen_key)
        watched.pipeline([["MULTI"], ["INCR", self.frozen_key + "w"]])
        self.node.freeze()
        for command, c in fan_out:
            c.cmd(*command)
        watching.cmd("WATCH", self.frozen_key)
        watched.cmd("EXEC")
        for c in [c for _, c in fan_out] + [watching, watched]:
            self.assertIsInstance(c.read(timeout=30), harness.ReplyError)
            self.assertEqual(c("GET", self.live_keys[0]), self.live_keys[0].encode())

    def test_freeze_in_middle_of_reply(self):
        """Requests queued after the stalled reply time out. Its client gets the rest when the node recovers."""
        size = 80 << 20
        self.node("SET", self.frozen_key + "big", b"x" * size)
        self.addCleanup(lambda: (self.node.thaw(), self.node("DEL", self.frozen_key + "big")))
        reader, others = self.client(), [self.client() for _ in range(2)]
        reader.cmd("GET", self.frozen_key + "big")
        got = len(reader.sock.recv(1 << 20))
        self.node.freeze()
        reader.sock.settimeout(0.3)
        try:
            while got < size:
                got += len(reader.sock.recv(1 << 20))
        except socket.timeout:
            pass
        self.assertLess(got, size)
        for c in others:
            c.cmd("GET", self.frozen_key)
        for c in others:
            self.assertError(c.read(timeout=30), "TIMEOUT")
        self.node.thaw()
        reader.sock.settimeout(30)
        while got < size + len("$%d\r\n\r\n" % size):
            got += len(reader.sock.recv(1 << 20))
        self.assertEqual(reader("GET", self.live_keys[0]), self.live_keys[0].encode())

    def test_new_connections_are_served(self):
        proxy = self.patient_proxy()
        with proxy.client() as c:
            self.node.freeze()
            c.cmd("GET", self.frozen_key)
            for _ in range(20):
                with proxy.client() as fresh:
                    self.assertEqual(fresh("PING"), b"PONG")
                    self.assertEqual(fresh("GET", self.live_keys[1]), self.live_keys[1].encode())
            self.node.thaw()
            self.assertEqual(c.read(), self.frozen_key.encode())

    def test_correct_replies_after_thaw(self):
        """Late replies from the thawed node must not be matched to later requests."""
        keys = [self.cluster.key(0, "late%d" % i) for i in range(200)]
        c = self.client()
        self.assertNoErrors(c.pipeline([("SET", k, k) for k in keys]))
        self.node.freeze()
        replies = c.pipeline([("GET", k) for k in keys])
        for reply in replies:
            self.assertIsInstance(reply, harness.ReplyError)
        self.node.thaw()
        harness.wait_until(self.healed, 20, "the thawed node to reply")
        for _ in range(3):
            self.assertEqual(c.pipeline([("GET", k) for k in keys]), [k.encode() for k in keys])

    def test_short_freeze_is_only_a_delay(self):
        keys = [self.cluster.key(0, "short%d" % i) for i in range(50)]
        c = self.patient_proxy().client()
        self.addCleanup(c.close)
        self.assertNoErrors(c.pipeline([("SET", k, k) for k in keys]))
        self.node.freeze()
        data = b"".join(harness.encode("GET", k) for k in keys) + harness.encode("INCR", self.frozen_key + "s")
        c.send(data)
        harness.wait_until(lambda: self.node.unread_bytes() >= len(data), 15, "the proxy to send")
        self.node.thaw()
        replies = c.read_n(len(keys) + 1)
        self.assertEqual(replies[:-1], [k.encode() for k in keys])
        self.assertIsInstance(replies[-1], int)
