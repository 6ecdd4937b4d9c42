"""Large values (64 MB, or 512 MB in a slow test) are streamed, so proxy memory grows by only a few megabytes.

A client that disconnects in the middle of a value does not affect other clients.
"""

import hashlib
import select
import socket

import pytest

import harness

MB = 1 << 20
GROWTH_KB = 8 * 1024


def pattern(size):
    """Quickly builds a value whose pattern repeats only every megabyte."""
    block = b"".join(hashlib.sha256(b"%d" % i).digest() for i in range(1 << 15))
    return (block * (size // len(block) + 1))[:size]


def send_set(client, key, value):
    """Sends SET without copying the value."""
    key = harness.to_bytes(key)
    client.send(b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n" % (len(key), key, len(value)))
    client.send(value)
    client.send(b"\r\n")


def read_digest(client, size):
    """Reads a bulk reply of known size without buffering it, and returns its digest."""
    header = b"$%d\r\n" % size
    head = client.sock.recv(len(header), socket.MSG_WAITALL)
    assert head == header, head
    digest = hashlib.sha1()
    buffer = bytearray(1 << 20)
    left = size
    while left:
        n = client.sock.recv_into(buffer, min(left, len(buffer)))
        assert n, "closed with %d bytes missing" % left
        digest.update(memoryview(buffer)[:n])
        left -= n
    assert client.sock.recv(2, socket.MSG_WAITALL) == b"\r\n"
    return digest.hexdigest()


@pytest.mark.core
@pytest.mark.long
class BigValues(harness.ProxyTest):
    PRIMARIES = 2
    DIRECTIVES = {"workers": 1, "request-timeout": 30000}
    # A child process keeps the connections that Redis 7.0 kills open, and rewriting these values can take many seconds.
    NODE_CONFIG = {"auto-aof-rewrite-percentage": 0}
    TEST_TIMEOUT = 300

    def setUp(self):
        self.key = self.cluster.key(0, "big")
        self.small = self.cluster.key(0, "small")
        self.client().ok("SET", self.small, "s")

    def round_trip(self, size):
        value = pattern(size)
        want = hashlib.sha1(value).hexdigest()
        c = self.client(timeout=120)
        c.ok("GET", self.small)
        self.proxy.reset_peak()
        before = self.proxy.rss_kb()
        send_set(c, self.key, value)
        self.assertEqual(c.read(), b"OK")
        set_growth = self.proxy.peak_kb() - before
        del value
        c.cmd("GET", self.key)
        self.assertEqual(read_digest(c, size), want)
        growth = self.proxy.peak_kb() - before
        self.assertEqual(self.cluster.nodes[0]("STRLEN", self.key), size)
        self.assertEqual(c.ok("GET", self.small), b"s")
        self.assertEqual(c.ok("DEL", self.key), 1)
        if not harness.SANITIZER:
            self.assertLess(set_growth, GROWTH_KB, "kB while it was written")
            self.assertLess(growth, GROWTH_KB, "kB while it was read")

    def test_64_mb(self):
        self.round_trip(64 * MB)

    @pytest.mark.slow
    def test_512_mb(self):
        self.round_trip(512 * MB)

    def test_sizes_around_every_threshold(self):
        c = self.client()
        sizes = [n + d for n in (1024, 4096, 16384, 32768, 65536, 131072, 262144, MB) for d in (-2, -1, 0, 1, 2)]
        value = pattern(MB + 2)
        for size in sizes:
            replies = c.pipeline(
                [("SET", self.key, value[:size]), ("GET", self.small), ("GET", self.key), ("STRLEN", self.key)]
            )
            self.assertEqual(replies[0], b"OK", size)
            self.assertEqual(replies[1], b"s", size)
            self.assertTrue(replies[2] == value[:size], "size %d: the value differs" % size)
            self.assertEqual(replies[3], size)

    def test_large_values_in_split_commands(self):
        c = self.client()
        values = {self.cluster.key(i % 2, "part%d" % i, n=i): pattern(8 * MB + i) for i in range(4)}
        keys = list(values)
        self.assertEqual(c.ok("MSET", *[x for k in keys for x in (k, values[k])]), b"OK")
        self.assertTrue(c.ok("MGET", *keys) == [values[k] for k in keys])
        self.assertEqual(c.ok("DEL", *keys), 4)

    def test_streamed_value_between_many_arguments(self):
        """The proxy reads the start of the value together with the arguments before it, which fill a large buffer."""
        c, elements = self.client(), [*(b"%d" % n * 1000 for n in range(10, 20)), pattern(2 * MB), b"last"]
        request = harness.encode("RPUSH", self.key, *elements)
        first_part = request.index(elements[-2][:100]) + 100
        c.ok("DEL", self.key)
        c.send(harness.encode("PING") + request[:first_part])
        self.assertEqual(c.read(), b"PONG")
        c.send(request[first_part:])
        self.assertEqual(c.read(), len(elements))
        self.assertTrue(c.ok("LRANGE", self.key, 0, -1) == elements)
        c.ok("DEL", self.key)

    def test_unusual_line_ending_before_a_large_value(self):
        """Redis ignores the byte after a header's CR, so the next LF can belong to the value."""
        c = self.client()
        c.send(b"*1\rX$4\r\nPING\r\n")
        if c.read() != b"PONG":
            self.skipTest("this server requires CRLF")
        for size in (100000, 2 * MB):
            value = b"first line\n" + b"v" * size
            request = harness.encode("SET", self.key, value)
            header = request.index(b"$%d\r\n" % len(value))
            c.send(harness.encode("PING") + request[:header])
            self.assertEqual(c.read(), b"PONG")
            c.send(request[header:].replace(b"\r\n", b"\rX", 1) + harness.encode("GET", self.key))
            self.assertEqual(c.read(), b"OK")
            self.assertTrue(c.read() == value)
        c.send(harness.encode("PING") + b"*0")
        self.assertEqual(c.read(), b"PONG")
        c.send(b"\rX" + harness.encode("DEL", self.key))
        self.assertEqual(c.read(), 1)

    def test_interleaved_with_small_requests(self):
        value = pattern(32 * MB)
        big, other = self.client(), self.client()
        sender = harness.Worker(send_set, big, self.key, value)
        count = 0
        while sender.is_alive() or count < 100:
            self.assertEqual(other.ok("INCR", self.small + "n"), count + 1)
            count += 1
        sender.finish()
        self.assertEqual(big.read(), b"OK")
        self.assertTrue(big.ok("GET", self.key) == value)
        other.ok("DEL", self.small + "n")

    def test_disconnect_while_sending(self):
        value = pattern(8 * MB)
        other = self.client()
        self.client().ok("SET", self.key, "before")
        for keep in (1, 100, 20000, 5 * MB):
            c = self.client()
            c.send(b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n" % (len(self.key), self.key.encode(), len(value)))
            c.send(value[:keep])
            c.close()
            for _ in range(50):
                self.assertEqual(other.ok("GET", self.small), b"s")
        self.assertEqual(other.ok("GET", self.key), b"before")

    def begin_set(self, client, size, sent):
        """Starts a SET of `size` bytes and sends only the first `sent`."""
        client.send(b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n" % (len(self.key), self.key.encode(), size))
        client.send(pattern(sent))

    def test_disconnect_after_early_error(self):
        """If the backend connection drops mid-value, the client gets an error and the rest is discarded."""
        other = self.client()
        node = self.cluster.nodes[0]
        for _ in range(3):
            c = self.client()
            self.begin_set(c, 8 * MB, MB)

            def has_reply():
                node("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
                return select.select([c.sock], [], [], 0.1)[0]

            harness.wait_until(has_reply, 10, "a reply")
            self.assertIsInstance(c.read(), harness.ReplyError)
            c.close()
            self.assertEqual(other.ok("GET", self.small), b"s")

    def test_disconnect_while_sending_during_pause(self):
        other = self.client()
        other.ok("CLIENT", "PAUSE", 60000, "WRITE")
        self.addCleanup(lambda: self.client().ok("CLIENT", "UNPAUSE"))
        c = self.client()
        c.ok("CLIENT", "SETNAME", "leaver")
        self.begin_set(c, 8 * MB, MB)
        harness.wait_until(lambda: b"cmd=set" in self.line_of(other, b"leaver"), 10, "the command")
        c.close()
        harness.wait_until(lambda: not self.line_of(other, b"leaver"), 10, "the client to disconnect")

    def test_disconnect_before_value_is_processed(self):
        """The value is queued after a WATCH on a frozen node, and is truncated by the time the node replies."""
        other = self.client()
        node = self.cluster.nodes[0]
        c = self.client()
        c.ok("CLIENT", "SETNAME", "leaver")
        node.freeze()
        try:
            c.cmd("WATCH", self.key)
            self.begin_set(c, 8 * MB, MB)
            c.close()
            harness.wait_until(lambda: b"c" in self.flags_of(other, b"leaver"), 10, "the proxy to see EOF")
        finally:
            node.thaw()
        harness.wait_until(lambda: not self.line_of(other, b"leaver"), 10, "the client to disconnect")

    def test_complete_value_is_stored_after_half_close(self):
        """A half-closed client gets its reply if the complete value arrived before the node responded."""
        other = self.client()
        node = self.cluster.nodes[0]
        c = self.client()
        c.ok("CLIENT", "SETNAME", "half-closed")
        node.freeze()
        try:
            send_set(c, self.key, pattern(2 * MB))
            c.sock.shutdown(socket.SHUT_WR)
            harness.wait_until(lambda: b"c" in self.flags_of(other, b"half-closed"), 10, "the proxy to see EOF")
        finally:
            node.thaw()
        self.assertEqual(c.read(), b"OK")
        self.assertEqual(other.ok("STRLEN", self.key), 2 * MB)

    def flags_of(self, client, name):
        return dict(field.split(b"=", 1) for field in self.line_of(client, name).split()).get(b"flags", b"")

    @staticmethod
    def line_of(client, name):
        return next((line for line in client("CLIENT", "LIST").splitlines() if b"name=%s " % name in line), b"")

    def test_disconnect_while_reading(self):
        other = self.client()
        other.ok("SET", self.key, pattern(16 * MB))
        for keep in (1, 20000, 3 * MB):
            c = self.client()
            c.cmd("GET", self.key)
            c.sock.recv(keep, socket.MSG_WAITALL)
            c.close()
            for _ in range(50):
                self.assertEqual(other.ok("GET", self.small), b"s")

    def test_bulk_limit(self):
        proxy = self.start_proxy({"proto-max-bulk-len": "1mb"})
        with proxy.client() as c:
            self.assertEqual(c("SET", self.key, b"x" * MB), b"OK")
        with proxy.client() as c:
            c.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % (MB + 1))
            self.assertEqual(c.read_until_close(), b"-ERR Protocol error: invalid bulk length\r\n")

    def test_query_buffer_limit(self):
        """client-query-buffer-limit stops a command whose many arguments are each within the other limits."""
        proxy = self.start_proxy({"client-query-buffer-limit": "1mb"})
        with proxy.client() as c, proxy.client() as other:
            try:
                c.send(b"*100000\r\n$5\r\nRPUSH\r\n$1\r\nk\r\n" + b"$100\r\n%s\r\n" % (b"x" * 100) * 50000)
            except OSError:
                pass
            out = c.read_until_close()
            self.assertNotIn(b":", out[:1])
            self.assertEqual(other("GET", self.small), b"s")


class MappedNames(harness.ProxyTest):
    PRIMARIES = 2
    DIRECTIVES = {"family": ["cart", "cart:{*}:*"], "databases-spread": 1, "request-timeout": 30000}

    def test_command_that_cannot_be_streamed_is_mapped_once(self):
        """Only the stored names reveal that the keys are in different slots."""
        c, value = self.client(), pattern(2 * MB)
        for database in (0, 1):
            c.ok("SELECT", database)
            c.ok("MSET", "cart:1:a", "small", "cart:2:a", value)
            self.assertEqual(sorted(c.ok("KEYS", "*")), [b"cart:1:a", b"cart:2:a"])
            self.assertTrue(c.ok("MGET", "cart:1:a", "cart:2:a") == [b"small", value])
