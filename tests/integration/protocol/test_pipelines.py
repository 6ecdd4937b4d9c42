"""Any pipeline that completes on a standalone Redis also completes through the proxy.

Clients with small socket buffers write a complete pipeline before reading, without affecting other clients. All pending
replies are sent before a connection closes.
"""

import socket

import pytest

import harness
from harness import encode

BUFFER = 64 * 1024
VALUE = b"v" * 1000


class Base(harness.ProxyTest):
    DIRECTIVES = {"workers": 1, "request-timeout": 600000}  # a stuck request must hang, not time out

    def small_buffer_client(self, proxy=None):
        """Returns a client with small send and receive buffers."""
        c = (proxy or self.proxy).client(rcvbuf=BUFFER, timeout=20)
        c.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER)
        self.addCleanup(c.close)
        return c


class WriteThenRead(Base):
    """Each test writes everything before it reads. A deadlock in sendall() fails the test."""

    def setUp(self):
        self.keys = [self.cluster.key(i, "p") for i in range(3)]
        with self.client() as c:
            for key in self.keys:
                c.ok("SET", key, VALUE)

    def exchange(self, data, replies, first=b""):
        """Writes all of `data`, then expects exactly `replies`."""
        c = self.small_buffer_client()
        if first:
            c.send(first)
            c.read()
        for at in range(0, len(data), 1 << 16):  # the timeout then applies to a stall, and not to the whole pipeline
            c.send(data[at : at + (1 << 16)])
        got = bytearray()
        while len(got) < len(replies):
            chunk = c.sock.recv(1 << 20)
            self.assertTrue(chunk, "closed after %d of %d bytes" % (len(got), len(replies)))
            got += chunk
        self.assertTrue(got == replies, "the replies differ")
        self.assertEqual(c("PING"), b"PONG")

    def test_reads(self):
        bulk = b"$1000\r\n" + VALUE + b"\r\n"
        self.exchange(b"".join(encode("GET", k) for k in self.keys) * 20000, bulk * 60000)

    def test_cross_shard_reads(self):
        bulk = b"$1000\r\n" + VALUE + b"\r\n"
        for hello in (b"", encode("HELLO", "3")):
            self.exchange(encode("MGET", *self.keys) * 10000, (b"*3\r\n" + bulk * 3) * 10000, hello)

    def test_large_replies(self):
        key = self.cluster.key(0, "large")
        with self.client() as c:
            c.ok("SET", key, b"L" * 1000000)
        bulk = b"$1000000\r\n" + b"L" * 1000000 + b"\r\n"
        # The data after the GETs exceeds the kernel's socket buffers.
        self.exchange(encode("GET", key) * 50 + encode("ECHO", VALUE * 100) * 40,
                      bulk * 50 + (b"$100000\r\n" + VALUE * 100 + b"\r\n") * 40)

    def test_writes(self):
        data = b"".join(encode("SET", k, VALUE) for k in self.keys)
        self.exchange(data * 40000, b"+OK\r\n" * 120000)

    def test_scripts_and_transactions(self):
        key = self.keys[0]
        script = encode("EVAL", "return redis.call('GET', KEYS[1])", "1", key)
        block = encode("MULTI") + encode("GET", key) + encode("EXEC")
        bulk = b"$1000\r\n" + VALUE + b"\r\n"
        self.exchange((script + block) * 10000, (bulk + b"+OK\r\n+QUEUED\r\n*1\r\n" + bulk) * 10000)

    def test_replies_interleaved_with_pushes(self):
        """RESP3 push messages arrive intact between replies."""
        c = self.small_buffer_client()
        c.ok("HELLO", "3")
        c.cmd("SUBSCRIBE", "news")
        c.read()
        c.send(encode("GET", self.keys[0]) * 30000)
        with self.client() as other:
            for i in range(1000):
                self.assertEqual(other("PUBLISH", "news", i), 1)
        replies = messages = 0
        while replies < 30000 or messages < 1000:
            got = c.read()
            if isinstance(got, harness.Push):
                self.assertEqual(got, [b"message", b"news", b"%d" % messages])
                messages += 1
            else:
                self.assertEqual(got, VALUE)
                replies += 1

    def test_pipeline_runs_while_client_is_not_reading(self):
        """Another connection sees the effect of the last command before any reply has been read."""
        c = self.small_buffer_client()
        c.send(encode("GET", self.keys[0]) * 20000 + encode("SET", self.keys[1] + "done", "1"))
        with self.client() as other:
            harness.wait_until(lambda: other("GET", self.keys[1] + "done") == b"1", 15, "the pipeline to run")
        self.assertEqual(c.read_n(20001), [VALUE] * 20000 + [b"OK"])

    def test_pipeline_after_blocking_command(self):
        """The blocking command is released only after the entire pipeline has been written."""
        c = self.small_buffer_client()
        queue = self.cluster.key(0, "queue")
        c.send(encode("BLPOP", queue, 0) + encode("SET", self.keys[1], VALUE) * 5000)
        with self.client() as other:
            other.ok("RPUSH", queue, "go")
        self.assertEqual(c.read(), [queue.encode(), b"go"])
        self.assertEqual(c.read_n(5000), [b"OK"] * 5000)

    def test_slow_clients_do_not_affect_others(self):
        """All clients share one worker, one node and one backend connection."""
        slow = [self.small_buffer_client() for _ in range(5)]
        data = encode("GET", self.keys[0]) * 20000
        other = self.client()

        def get():
            self.assertEqual(other("GET", self.keys[0]), VALUE)

        baseline = self.proxy.cpu_per_call(get)
        for c in slow:
            c.send(data)
        # These requests complete, at about their usual cost, before the slow clients have read a single reply.
        self.assertLess(self.proxy.cpu_per_call(get), 10 * baseline)
        for c in slow:
            self.assertEqual(c.read_n(20000), [VALUE] * 20000)


@pytest.mark.ci
class Memory(Base):
    def test_maxmemory_clients(self):
        """maxmemory-clients closes and logs the largest client, and keeps the others."""
        proxy = self.start_proxy({"workers": 2, "maxmemory-clients": "32mb"})
        others = [proxy.client() for _ in range(4)]
        hog = proxy.client()
        for c in others + [hog]:
            self.addCleanup(c.close)
            c.ok("CLIENT", "SETNAME", "hog" if c is hog else "other")
        hog.cmd("BLPOP", "nothing", 0)  # forces the proxy to buffer the requests that follow
        with self.assertRaises(OSError):
            for _ in range(1000):
                hog.send(encode("SET", "x", VALUE * 1000))
        for c in others:
            self.assertEqual(c("PING"), b"PONG")
        self.assertRegex(proxy.log(), "Closed client id=.* name=hog: 'maxmemory-clients' exceeded")

    @pytest.mark.core
    def test_maxmemory_clients_counts_everything_that_a_client_holds(self):
        proxy = self.start_proxy({"workers": 2, "maxmemory-clients": "8mb"})
        other, text = proxy.client(), b"x" * 100000
        self.addCleanup(other.close)
        holders = {
            "transaction": [("MULTI",), *[("SET", "k", text)] * 120],
            "steps": [("MULTI",), *[("KEYS", text)] * 120],
            "watch": [("WATCH", b"{a}%d" % i + text) for i in range(120)],
            "watch across slots": [("WATCH", b"%d" % i + text) for i in range(120)],
            "subscriptions": [("SUBSCRIBE", b"%d" % i + text) for i in range(120)],
            "prefixes": [("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", b"%d-" % i + text) for i in range(120)],
            "name": [("CLIENT", "SETNAME", text * 120)],
            "blocked": [("BLPOP", text * 120, 0)],
            "blocked across slots": [("BLPOP", *range(30000), 0)],
        }
        for kind, commands in holders.items():
            with self.subTest(kind), proxy.client() as c, self.assertRaises((ConnectionError, harness.ConnectionClosed)):
                for command in commands:
                    c.ok(*command)
                c.read()
        self.assertEqual(other("PING"), b"PONG")

    def test_client_list_shows_the_memory_of_a_transaction(self):
        with self.client() as c, self.client() as observer:
            client_id = c.ok("CLIENT", "ID")
            c.ok("MULTI")
            c.ok("SET", "k", VALUE * 100)
            fields = dict(field.split(b"=", 1) for field in observer.ok("CLIENT", "LIST", "ID", client_id).split())
        self.assertGreater(int(fields[b"multi-mem"]), len(VALUE) * 100)
        self.assertGreater(int(fields[b"tot-mem"]), int(fields[b"multi-mem"]))

    @harness.unittest.skipIf(harness.SANITIZER, "memory means nothing under a sanitizer")
    def test_memory_is_released_after_burst(self):
        """Memory returns to the OS even if the proxy is idle afterward."""
        key = self.cluster.key(0, "m")
        before = self.proxy.rss_kb()
        c = self.small_buffer_client()
        c.ok("SET", key, VALUE)
        c.cmd("BLPOP", key + "q", 0)
        c.send(encode("SET", key, VALUE) * 40000)
        harness.wait_until(lambda: self.proxy.rss_kb() > before + 30 * 1024, 15, "the proxy to buffer the requests")
        c.close()
        harness.wait_until(lambda: self.proxy.rss_kb() < before + 8 * 1024, 12, "the memory to come back")


class Closing(Base):
    """All pending replies are sent before the connection closes."""

    def setUp(self):
        self.big, self.small_key = self.cluster.key(0, "big"), self.cluster.key(1, "small")
        self.value = b"b" * 500000
        with self.client() as c:
            c.ok("SET", self.big, self.value)
            c.ok("SET", self.small_key, "s")
        self.reply = b"$500000\r\n" + self.value + b"\r\n"

    def assert_output_before_close(self, data, want, proxy=None, half_close=False):
        c = self.small_buffer_client(proxy)
        c.send(data)
        if half_close:
            c.sock.shutdown(socket.SHUT_WR)
        got = c.read_until_close(20)
        self.assertTrue(got == want, "%d bytes instead of %d, the last are %r" % (len(got), len(want), got[-80:]))

    def test_half_close(self):
        """As with `printf ... | nc`, EOF arrives in the same loop iteration as the request or its reply."""
        for i in range(300):
            self.assert_output_before_close(encode("GET", self.small_key), b"$1\r\ns\r\n", half_close=True)
        self.assert_output_before_close(encode("GET", self.big) * 30, self.reply * 30, half_close=True)
        self.assert_output_before_close(encode("GET", self.small_key) * 30000, b"$1\r\ns\r\n" * 30000, half_close=True)
        value = b"w" * 3000000  # large enough to be streamed
        self.assert_output_before_close(encode("SET", self.big + "2", value) + encode("STRLEN", self.big + "2"), b"+OK\r\n:3000000\r\n", half_close=True)
        key = self.small_key
        self.assert_output_before_close(encode("WATCH", key) + encode("MULTI") + encode("GET", key) + encode("EXEC"),
                  b"+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n$1\r\ns\r\n", half_close=True)

    def test_half_close_with_partial_request(self):
        for rest in (b"*2\r\n$3\r\nGET\r\n$1", b"*3\r\n$3\r\nSET\r\n$4\r\nhalf\r\n$3000000\r\n" + b"x" * 1000000):
            self.assert_output_before_close(encode("GET", self.big) * 10 + rest, self.reply * 10, half_close=True)

    def test_half_close_after_blocking_command(self):
        """As in Redis, the blocking command is abandoned and later commands do not run."""
        queue = self.cluster.key(0, "q")
        with self.client() as c:
            self.assert_output_before_close(encode("GET", self.big) * 5 + encode("BLPOP", queue, 0) + encode("SET", queue + "x", 1), self.reply * 5,
                      half_close=True)
            self.assertEqual(c("EXISTS", queue + "x"), 0)

    def test_quit(self):
        """Unread input after QUIT must not cause a reset that discards replies."""
        rest = encode("GET", self.small_key) * 50000
        self.assert_output_before_close(encode("GET", self.big) * 30 + encode("QUIT") + rest, self.reply * 30 + b"+OK\r\n")

    def test_protocol_error(self):
        error = b"-ERR Protocol error: expected '$', got '+'\r\n"
        self.assert_output_before_close(encode("GET", self.big) * 30 + b"*1\r\n+\r\n" + b"x" * 1000000, self.reply * 30 + error)

    def test_client_kills_itself(self):
        c = self.small_buffer_client()
        me = c.ok("CLIENT", "ID")
        c.send(encode("GET", self.big) * 20 + encode("CLIENT", "KILL", "ID", me, "SKIPME", "no") + b"PING\r\n" * 50000)
        self.assertTrue(c.read_until_close(20) == self.reply * 20 + b":1\r\n")
