"""Backpressure for a client that requests gigabytes and does not read.

Proxy memory stays bounded, other clients on the same shard and worker stay fast, and the replies arrive intact.
client-output-buffer-limit disconnects the client.
"""

import time

import pytest

import harness

MB = 1 << 20
REQUESTS = 2000
LIMIT_MB = 150


class SlowReader(harness.ProxyTest):
    PRIMARIES = 2
    # No timeout frees a request that is stuck behind a slow reader, so getting a reply shows that it was not stuck.
    DIRECTIVES = {"workers": 1, "request-timeout": 600000}

    def setUp(self):
        self.big = self.cluster.key(0, "big")
        self.small = self.cluster.key(0, "small")
        self.value = bytes(range(256)) * (MB // 256)
        with self.client() as c:
            c.ok("SET", self.big, self.value)
            c.ok("SET", self.small, "s")

    def start_slow_reader(self, proxy):
        """Returns a client with a small receive buffer that has requested 2 GB and read only one reply."""
        c = proxy.client(rcvbuf=65536)
        self.addCleanup(c.close)
        c.send(harness.encode("GET", self.big) * REQUESTS)
        self.assertEqual(c.read(), self.value)
        return c

    def timed_traffic(self, proxy, count=1000):
        took = []
        with proxy.client() as c:
            for _ in range(count):
                start = time.monotonic()
                self.assertEqual(c("GET", self.small), b"s")
                took.append(time.monotonic() - start)
        return took

    @harness.unittest.skipIf(harness.SANITIZER, "memory bounds mean nothing under a sanitizer")
    def test_memory_stays_bounded_and_others_fast(self):
        self.check_memory_bound(1, LIMIT_MB)

    @harness.unittest.skipIf(harness.SANITIZER, "memory bounds mean nothing under a sanitizer")
    def test_memory_of_five_slow_readers(self):
        self.check_memory_bound(5, LIMIT_MB)

    def check_memory_bound(self, readers, limit_mb):
        proxy = self.start_proxy(self.DIRECTIVES)
        start = time.monotonic()

        def limit_kb():
            """
            The proxy lets a client that reads nothing leave 1 MB unread and doubles that every second (flow_control.c).
            limit_mb covers the first three seconds. A busy host takes longer to get through the test.
            """
            return (limit_mb + readers * max(0, 2 ** int(time.monotonic() - start) - 8)) * 1024

        slow = [self.start_slow_reader(proxy) for _ in range(readers)]
        peak = 0
        end = time.monotonic() + 3
        while time.monotonic() < end:
            self.timed_traffic(proxy, 200)
            peak = max(peak, proxy.rss_kb())
        self.assertLess(peak, limit_kb(), "resident memory, kB")
        # One client resumes reading and gets its replies in order. The others disconnect.
        for _ in range(100):
            self.assertEqual(slow[0].read(), self.value)
        for c in slow:
            c.close()
        self.timed_traffic(proxy, 100)
        self.assertLess(proxy.peak_kb(), limit_kb(), "peak resident memory, kB")

    @harness.unittest.skipIf(harness.SANITIZER, "a sanitizer is too slow for a gigabyte")
    @pytest.mark.timing
    def test_many_slow_readers_at_once(self):
        """The combined requests would occupy the node for seconds, so the proxy forwards them gradually."""
        with self.client() as c:
            c.ok("SET", self.big, self.value[:100000])
        slow = [self.client(rcvbuf=65536) for _ in range(200)]
        for c in slow:
            c.send(harness.encode("GET", self.big) * 60)
        took = []
        end = time.monotonic() + 3
        while time.monotonic() < end:
            took += self.timed_traffic(self.proxy, 20)
        self.assertLess(max(took), 1)
        for c in slow[::40]:
            for _ in range(60):
                self.assertEqual(c.read(), self.value[:100000])
        for c in slow:
            c.close()

    @harness.unittest.skipIf(harness.SANITIZER, "memory bounds mean nothing under a sanitizer")
    def test_memory_is_released_after_disconnects(self):
        before = self.proxy.rss_kb()
        for _ in range(20):
            c = self.proxy.client(rcvbuf=65536)
            c.send(harness.encode("GET", self.big) * 100)
            self.assertEqual(c.read(), self.value)
            c.close()
        self.timed_traffic(self.proxy, 50)
        harness.wait_until(lambda: self.proxy.rss_kb() < before + 64 * 1024, 10, "memory to come back")

    def test_small_replies_unread(self):
        """With a flood of unread small replies, the proxy stops reading, stays small, and later sends every reply."""
        count = 300000
        before = self.proxy.rss_kb()
        c = self.client(rcvbuf=65536)
        request = harness.encode("GET", self.small)
        sender = harness.Worker(c.send, request * count)
        self.timed_traffic(self.proxy, 500)
        if not harness.SANITIZER:
            self.assertLess(self.proxy.rss_kb() - before, 32 * 1024, "kB of growth")
        want = b"$1\r\ns\r\n" * count
        got = bytearray()
        while len(got) < len(want):
            got += c.sock.recv(1 << 20)
        self.assertEqual(bytes(got), want)
        sender.finish()

    def check_disconnects(self, limit):
        proxy = self.start_proxy({"workers": 1, "client-output-buffer-limit": limit})
        slow = self.start_slow_reader(proxy)
        # Other clients are unaffected.
        bystander = proxy.client()
        self.addCleanup(bystander.close)

        def gone():
            self.assertEqual(bystander("GET", self.small), b"s")
            listed = bystander.ok("CLIENT", "LIST").count(b"\n")
            return listed == 1

        harness.wait_until(gone, 15, "the slow reader to be disconnected")
        slow.read_until_close()
        return proxy

    def test_hard_limit_disconnects(self):
        self.check_disconnects(["normal", "2mb", "0", "0"])

    def test_soft_limit_disconnects(self):
        self.check_disconnects(["normal", "0", "512kb", "1"])

    def test_paused_reader_gets_all_replies(self):
        """Time spent waiting for a slow reader does not count toward request-timeout."""
        timeout_ms = int(max(2000, 500 * harness.TIME_SCALE))  # a busy node must still reply within it
        proxy = self.start_proxy({"workers": 1, "request-timeout": timeout_ms})
        c = proxy.client(rcvbuf=65536)
        self.addCleanup(c.close)
        c.send((harness.encode("GET", self.big) * 9 + harness.encode("INCR", self.small + "n")) * 20)
        self.assertEqual(c.read(), self.value)
        time.sleep(2.5 * timeout_ms / 1000)  # deliberately stop reading
        for i in range(1, 200):
            self.assertEqual(c.read(), i // 10 + 1 if i % 10 == 9 else self.value, "reply %d" % i)
            time.sleep(0.01)  # then read slowly
        self.assertEqual(c("GET", self.small + "n"), b"20")

    def test_active_reader_stays_under_limit(self):
        """A client that keeps reading is never disconnected, however much it requests."""
        proxy = self.start_proxy({"workers": 1, "client-output-buffer-limit": ["normal", "32mb", "0", "0"]})
        c = proxy.client()
        self.addCleanup(c.close)
        c.send(harness.encode("GET", self.big) * 200)
        for _ in range(200):
            self.assertEqual(c.read(), self.value)
