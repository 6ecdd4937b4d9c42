"""RESP parsing, compared byte for byte with a redis-server that receives the same input.

Covers inline commands, quoting, empty requests, malformed headers, binary data, fragmented requests, deep pipelines and
limits. The proxy must also close the connection exactly when Redis does.
"""

import pytest

import harness

# The end marker is an unknown command, because its reply is the same before and after AUTH.
MARK = b"*2\r\n$7\r\n--end--\r\n$1\r\nx\r\n"
MARK_REPLY = b"-ERR unknown command '--end--', with args beginning with: 'x' \r\n"


class ComparisonBase(harness.ProxyTest):
    """Starts a proxy and a standalone reference server."""

    PRIMARIES = 2
    PASSWORD = None

    @classmethod
    def setUpClass(cls):
        if cls.PASSWORD:
            cls.DIRECTIVES = {"requirepass": cls.PASSWORD}
        super().setUpClass()
        cls.reference = harness.Server(password=cls.PASSWORD).start()

    @classmethod
    def tearDownClass(cls):
        cls.reference.kill()
        super().tearDownClass()

    def exchange(self, port, data, step=0, mark=MARK):
        """Sends the data and a marker. Returns (bytes received, whether the peer closed)."""
        with harness.Client(port, timeout=10) as c:
            out = b""
            try:
                if step:
                    for i in range(0, len(data), step):
                        c.send(data[i : i + step])
                else:
                    c.send(data)
                c.send(mark)
            except OSError:  # the peer closed during the write
                pass
            try:
                while not out.endswith(MARK_REPLY):
                    chunk = c.sock.recv(1 << 16)
                    if not chunk:
                        return out, True
                    out += chunk
            except ConnectionError:
                return out, True
            except harness.socket.timeout:
                self.fail("no reply and no close after %r: got %r" % (data[:200], out[-300:]))
            return out, False

    def assert_matches(self, data, step=0):
        want = self.exchange(self.reference.port, data)
        got = self.exchange(self.proxy.port, data, step)
        self.assertEqual(got, want, "after %r" % data[:200])
        return want

    def assert_all_match(self, cases):
        for data in cases:
            with self.subTest(data=data[:80]):
                self.assert_matches(data)

    def assert_all_close(self, cases):
        """Like assert_all_match, but also requires that Redis closes the connection."""
        for data in cases:
            with self.subTest(data=data[:80]):
                self.assertTrue(self.assert_matches(data)[1], "Redis did not close")


@pytest.mark.core
class Protocol(ComparisonBase):
    def test_inline(self):
        self.assert_all_match(
            [
                b"PING\r\n",
                b"PING\n",
                b"ping\r\nPING hello\r\n",
                b"  PING   spaced   \r\n",
                b"SET {x}a b\r\nGET {x}a\r\nDEL {x}a\r\n",
                b"SET {x}a \"quoted \\x41\\n\\r\\t\\a\\b\\\\ \\\" value\"\r\nGET {x}a\r\n",
                b"SET {x}a 'single \\' \\n quoted'\r\nGET {x}a\r\n",
                b"SET {x}a \"\"\r\nGET {x}a\r\nSTRLEN {x}a\r\n",
                b"\"PING\"\r\n",
                b"'ECHO' \"\\x00\\xff\"\r\n",
                b"ECHO \\x41\r\n",
                b"ECHO a\tb\r\n",
                b"NOSUCH thing\r\n",
                b"GET\r\n",
                b"PING\r\r\n",
                b"ECHO %s\r\n" % (b"x" * 60000),
                b"MSET a 1 b 2 c 3\r\nMGET a b c\r\nDEL a b c\r\n",
            ]
        )

    def test_empty_requests(self):
        self.assert_all_match(
            [
                b"\r\n",
                b"\n",
                b"\r\n\r\n\r\nPING\r\n",
                b"*0\r\n",
                b"*-1\r\n",
                b"*-10\r\nPING\r\n",
                b"*0\r\n*1\r\n$4\r\nPING\r\n*-1\r\nPING\r\n",
                b"   \r\nPING\r\n",
                b"\"\" x\r\n",
            ]
        )

    def test_text_directly_after_a_closing_quote(self):
        self.assert_all_match([b"ECHO \"x\"y\r\n", b"SET a b\r\nECHO 'a'b\r\nPING\r\n"])

    def test_unbalanced_quotes(self):
        self.assert_all_close([b"ECHO \"x\r\n", b"ECHO 'x\r\n", b"\"\r\n"])

    def test_bad_multibulk_headers(self):
        self.assert_all_close(
            [
                b"*x\r\n",
                b"*\r\n",
                b"*1x\r\n",
                b"* 1\r\n",
                b"*+1\r\n",
                b"*01\r\n$4\r\nPING\r\n",
                b"*1048577000000\r\n",
                b"*2147483648\r\n",
                b"*9999999999999999999999\r\n",
                b"*-9223372036854775809\r\n",
                b"PING\r\n*x\r\nPING\r\n",
                b"SET a b\r\nGET a\r\n*abc\r\n",
            ]
        )

    def test_bad_bulk_headers(self):
        self.assert_all_close(
            [
                b"*1\r\nPING\r\n",
                b"*1\r\n:1\r\n",
                b"*1\r\n\r\n",
                b"*1\r\n$x\r\n",
                b"*1\r\n$\r\n",
                b"*1\r\n$-1\r\n",
                b"*1\r\n$-5\r\n",
                b"*1\r\n$4x\r\nPING\r\n",
                b"*1\r\n$04\r\nPING\r\n",
                b"*1\r\n$+4\r\nPING\r\n",
                b"*1\r\n$536870913\r\n",
                b"*1\r\n$99999999999999999999\r\n",
                b"*2\r\n$3\r\nGET\r\n$x\r\n",
                b"*2\r\n$3\r\nGET\r\n*1\r\n",
                b"*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n%1\r\n",
                b"*1\r\n\xff\r\n",
            ]
        )

    def test_wrong_line_endings(self):
        """Redis does not check the two bytes after a bulk string or the byte after a header's CR. Valkey 9 does."""
        self.assert_all_match([b"*1\r\n$4\r\nPINGxx", b"*1\rX$4\rYPINGZZ", b"*2\r\n$4\r\nECHO\r\n$2\r\nhi\n\n"])

    def test_oversized_bulk_header(self):
        reply, closed = self.exchange(self.proxy.port, b"*1\r\n$" + b"1" * 66000, mark=b"")
        self.assertEqual((reply, closed), (b"-ERR Protocol error: too big bulk count string\r\n", True))

    def test_protocol_error_after_a_streamed_value(self):
        size = 2 << 20
        data = b"*4\r\n$3\r\nSET\r\n$8\r\nstreamed\r\n$%d\r\n%s\r\n?\r\n" % (size, b"a" * size)
        self.assertTrue(self.exchange(self.proxy.port, data, mark=b"")[1])

    def test_oversized_lines(self):
        for data in (b"A" * 66000, b"*" + b"1" * 66000, b"PING\r\n" + b"B" * 66000):
            self.closes_without_more_input(data)

    def closes_without_more_input(self, data):
        want = self.exchange(self.reference.port, data, mark=b"")
        self.assertTrue(want[1], "Redis did not close after %r" % data[:20])
        self.assertEqual(self.exchange(self.proxy.port, data, mark=b""), want, data[:20])

    def test_rejects_http(self):
        for data in (
            b"POST / HTTP/1.1\r\nHost: x\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
            b"PING\r\nPOST / HTTP/1.1\r\nSET a hacked\r\n",
            b"*1\r\n$5\r\nhost:\r\n",
            b"*1\r\n$4\r\npost\r\n",
        ):
            with self.subTest(data=data):
                self.assertTrue(self.assert_matches(data)[1], "Redis did not close")

    def test_closes_after_earlier_replies(self):
        """All requests before the malformed one get their replies, including those forwarded to a node."""
        data = b"".join(harness.encode("SET", "e%d" % i, i) + harness.encode("GET", "e%d" % i) for i in range(200))
        self.assert_all_close([data + b"*x\r\n" + harness.encode("SET", "e0", "after")])
        with self.client() as c:
            self.assertEqual(c("GET", "e0"), b"0")

    def test_byte_by_byte(self):
        data = (
            harness.encode("SET", b"k\x00\r\n{t}", b"\r\n$5\r\n\x00\xff*1\r\n")
            + harness.encode("GET", b"k\x00\r\n{t}")
            + b"PING\r\nECHO 'a b'\r\n*0\r\n\r\n"
            + harness.encode("MSET", "a", "1", "b", "2", "c", "")
            + harness.encode("MGET", "a", "b", "c", "none")
            + harness.encode("DEL", "a", "b", "c", b"k\x00\r\n{t}")
            + harness.encode("NOSUCH", "x")
            + harness.encode("GET")
        )
        for step in (1, 2, 3, 7):
            with self.subTest(step=step):
                self.assert_matches(data, step)

    def test_bad_headers_byte_by_byte(self):
        for data in (b"PING\r\n*x\r\n", b"*1\r\n$abc\r\n", b"*1\r\nPING\r\n", b"ECHO 'x\r\n"):
            with self.subTest(data=data):
                want = self.exchange(self.reference.port, data)
                got = self.exchange(self.proxy.port, data, 1)
                self.assertEqual(got, want)

    def test_binary_keys_and_values(self):
        c = self.client()
        for key in (b"", b"\x00", b"\r\n", b"{}\xff", b"{\x00}", b"a{b}\r\n", bytes(range(256))):
            value = bytes(reversed(range(256))) * 3 + b"\r\n" + key
            self.assertEqual(c("SET", key, value), b"OK")
            self.assertEqual(c("GET", key), value)
            self.assertEqual(c("EXISTS", key, key), 2)
            self.assertEqual(c("DEL", key), 1)

    def test_deep_pipeline(self):
        n = 10000
        data = b"".join(harness.encode("SET", "deep%d" % (i % 500), i) + harness.encode("GET", "deep%d" % (i % 500)) for i in range(n))
        c = self.client()
        sender = harness.Worker(c.send, data)
        for i in range(n):
            self.assertEqual([c.read(), c.read()], [b"OK", b"%d" % i])
        sender.finish()

    def test_deep_pipeline_sent_before_any_read(self):
        """The client writes 10,000 requests before it reads."""
        c = self.client()
        c.send(b"PING\r\n" * 5000 + harness.encode("INCR", "sentfirst") * 5000)
        self.assertEqual(c.read_n(5000), [b"PONG"] * 5000)
        self.assertEqual(c.read_n(5000), list(range(1, 5001)))
        c.ok("DEL", "sentfirst")

    def test_quit(self):
        for data in (
            b"QUIT\r\n",
            b"*1\r\n$4\r\nquit\r\n",
            b"SET q 1\r\nINCR q\r\nGET q\r\nQUIT\r\nINCR q\r\n",
            b"QUIT now\r\n",
        ):
            with self.subTest(data=data):
                self.assertTrue(self.assert_matches(data)[1], "Redis did not close")
        with self.client() as c:
            self.assertEqual(c("GET", "q"), b"2")

    def test_replies_after_half_close(self):
        """A client that shuts down its write side, as nc does, gets all its replies."""
        data = b"".join(harness.encode("SET", "h%d" % i, i) for i in range(100)) + b"PING\r\n"
        with self.client() as c:
            c.send(data)
            c.sock.shutdown(harness.socket.SHUT_WR)
            self.assertEqual(c.read_until_close(), b"+OK\r\n" * 100 + b"+PONG\r\n")

    def test_unknown_commands_without_arguments(self):
        self.assert_all_match([harness.encode("x" * 5000), harness.encode("no\x00such"), b"\"\"\r\n", b"*1\r\n$0\r\n\r\n"])

    def test_long_unknown_commands(self):
        self.assert_all_match(
            [
                harness.encode("nosuch", "a" * 5000, "b"),
                harness.encode("nosuch", *["arg%d" % i for i in range(100)]),
                harness.encode("no\r\nsuch", "a\r\nb"),
                harness.encode("", "x"),
            ]
        )


class Unauthenticated(ComparisonBase):
    PASSWORD = "secret"

    def test_limits_before_auth(self):
        self.assert_all_close(
            [
                b"*11\r\n",
                b"*1000\r\n$4\r\nPING\r\n",
                b"*1\r\n$16385\r\n",
                b"*2\r\n$3\r\nGET\r\n$1000000\r\n",
            ]
        )

    def test_within_the_limits(self):
        self.assert_all_match([b"*10\r\n" + b"$1\r\nx\r\n" * 10, b"*2\r\n$4\r\nPING\r\n$16384\r\n" + b"x" * 16384 + b"\r\n"])

    def test_auth_lifts_limits(self):
        auth = harness.encode("AUTH", "secret")
        self.assert_all_match([auth + harness.encode("MGET", *"abcdefghijklmnop"), auth + harness.encode("SET", "k", b"y" * 20000)])
