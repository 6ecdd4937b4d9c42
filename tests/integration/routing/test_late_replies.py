"""A server may delay replies until more bytes arrive (base/resp/wake.h). A relay simulates that."""

import contextlib
import socket

import pytest

import harness
from delay_relay import DelayRelay

pytestmark = pytest.mark.core


class LateRelay(DelayRelay):
    """Once, keeps the bytes after `last_text` until that connection sends more."""

    last_text = None

    def send(self, target, chunks):
        kept = b""
        with contextlib.suppress(OSError):
            for _, data in iter(chunks.get, (0, b"")):
                data, kept = kept + data, b""
                if (text := self.last_text) and text in data:
                    self.last_text = None
                    end = data.index(text) + len(text)
                    data, kept = data[:end], data[end:]
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)


class LateReplies(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(1, 1, 60000)
        cls.addClassCleanup(cls.cluster.stop)
        primary = cls.cluster.nodes[0]
        cls.relay = LateRelay(primary.port, 0)
        port = cls.enterClassContext(cls.relay.listener).getsockname()[1]
        primary("CONFIG", "SET", "cluster-announce-port", port)
        harness.wait_until(lambda: all(b":%d@" % port in node("CLUSTER", "NODES") for node in cls.cluster.nodes), 30)
        harness.wait_until(lambda: b"state=online" in primary("INFO", "replication"), 30)

    def connect(self, directives=None):
        client = self.enterContext(self.start_proxy(directives).client())
        client.ok("SET", "key", "value")
        return client

    def test_pipeline(self):
        client = self.connect()
        self.relay.last_text = harness.encode("GET", "key")
        self.assertEqual(client.pipeline([("GET", "key"), ("STRLEN", "key")]), [b"value", 5])
        self.assertIsNone(self.relay.last_text)

    def test_durable_write(self):
        client = self.connect({"durable": 1})
        self.relay.last_text = harness.encode("DEL", "key")
        self.assertEqual(client("DEL", "key"), 1)
        self.assertIsNone(self.relay.last_text)

    def test_wait(self):
        client = self.connect()
        self.relay.last_text = b"\r\nWAIT\r\n"
        self.assertEqual(client("WAIT", 1, 0), 1)
        self.assertIsNone(self.relay.last_text)

    @pytest.mark.long
    def test_blocking_command_behind_the_setup_of_its_connection(self):
        client = self.connect()
        self.relay.last_text = b"\r\n0.05"
        self.assertIsNone(client("BLPOP", "list", "0.05"))
        self.assertIsNone(self.relay.last_text)

    def test_subscriptions(self):
        client = self.connect()
        client("SSUBSCRIBE", "{a}1")
        self.relay.last_text = b"{a}3"
        client.cmd("SSUBSCRIBE", "{a}2", "{a}3")
        self.assertEqual(client.read_n(2), [[b"ssubscribe", b"{a}2", 2], [b"ssubscribe", b"{a}3", 3]])
        self.assertEqual(self.cluster.nodes[0]("SPUBLISH", "{a}3", "text"), 1)
        self.assertIsNone(self.relay.last_text)
