"""A client without credentials, or with limited permissions, cannot harm the other clients."""

import socket
import struct

import pytest

import harness
from harness import Client, wait_until

MEGABYTE = 1024 * 1024


@pytest.mark.asan
class Unauthenticated(harness.ProxyTest):
    PRIMARIES = 1

    def setUp(self):
        self.protected = self.start_proxy({"requirepass": "secret"})

    def connect(self):
        client = Client(self.protected.port)
        self.addCleanup(client.close)
        return client

    def test_disconnects_client_that_does_not_read(self):
        client, pings = self.connect(), b"PING\r\n" * (MEGABYTE // 6)
        with self.assertRaises((ConnectionError, harness.ConnectionClosed)):
            for _ in range(64):  # more than the kernel's socket buffers hold
                client.sock.sendall(pings)
        wait_until(lambda: "has not authenticated and is not reading" in self.protected.log(), what="the log line")

    def test_logs_address_of_failed_login_after_disconnect(self):
        """The proxy delays each guess, so it runs the later ones after the client has reset the connection."""
        client, admin = self.connect(), self.connect()
        admin.ok("AUTH", "secret")
        client.send(b"".join(harness.encode("AUTH", "user%d" % n, "wrong") for n in range(3)))
        self.assertError(client.read(), "WRONGPASS")
        client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.close()
        wait_until(lambda: admin("CLIENT", "LIST").count(b"\n") == 1, what="the connection to close")
        self.assertNotIn("addr=?", repr(admin("ACL", "LOG")))
        self.assertNotIn("client ?", self.protected.log())

    @pytest.mark.core
    def test_delayed_logins_do_not_outlive_their_connection(self):
        """They would count toward maxclients for half an hour."""
        client, admin = self.connect(), self.connect()
        admin.ok("AUTH", "secret")
        client.send(b"AUTH wrong\r\n" * 1000)
        self.assertError(client.read(), "WRONGPASS")
        client.reset()
        wait_until(lambda: admin("CLIENT", "LIST").count(b"\n") == 1, 10, "the connection to close")

    def test_pipeline_starting_with_auth_is_not_limited(self):
        client, count = self.connect(), 300000
        client.send(harness.encode("AUTH", "secret") + harness.encode("ECHO", "x" * 50) * count + harness.encode("RESET"))
        self.assertEqual([client.read() for _ in range(count + 2)], [b"OK"] + [b"x" * 50] * count + [b"RESET"])


@pytest.mark.core
@pytest.mark.ci
class InternalLibraries(harness.ProxyTest):
    PRIMARIES = 2
    RESERVED = ["keyway_names", "keyway_users"]

    @staticmethod
    def library(name, function, padding=0):
        return f"#!lua name={name}\nredis.register_function('{function}', function() return 1 end)" + " " * padding

    def setUp(self):
        self.c = self.client()
        for node in self.cluster.nodes:
            self.addCleanup(node, "FUNCTION", "FLUSH")
            for name in self.RESERVED:
                node("FUNCTION", "LOAD", self.library(name, name, 500))  # long enough to be compressed

    def assert_libraries(self, *names):
        for node in self.cluster.nodes:
            libraries = {entry[1].decode(): entry[-1].decode() for entry in node("FUNCTION", "LIST", "WITHCODE")}
            self.assertEqual(sorted(libraries), sorted([*self.RESERVED, *names]))
            self.assertEqual([libraries[name] for name in self.RESERVED], [self.library(name, name, 500) for name in self.RESERVED])

    def dump(self, *libraries):
        with harness.SingleNode() as server:
            for code in libraries:
                server("FUNCTION", "LOAD", code)
            return server("FUNCTION", "DUMP")

    def test_clients_cannot_use_their_names(self):
        for command in (
            ("DELETE", "keyway_users"),
            ("DELETE", "keyway_families"),
            ("LOAD", self.library("keyway_restore", "other")),
            ("LOAD", "REPLACE", self.library("keyway_names", "other")),
            ("LOAD", self.library("KEYWAY_NAMES", "other")),
            ("LOAD", "REPLACE", self.library('keyway"_names"', "other")),
            ("LOAD", "REPLACE", self.library(r'"keyway\x5fnames"', "other")),
            ("LOAD", "REPLACE", self.library("keyway_names", "other", 2 * MEGABYTE)),
            ("LOAD", self.library("shop", "Keyway_Families")),
            ("RESTORE", self.dump(self.library("shop", "keyway_families"))),
        ):
            self.assertIn("reserved for Keyway", str(self.c("FUNCTION", *command)))
            self.assertIn("reserved for Keyway", str(self.c.pipeline([["MULTI"], ["FUNCTION", *command], ["EXEC"]])))
        self.assertIn("can only contain letters", str(self.c("FUNCTION", "LOAD", self.library(r"keyway\x5fnames", "other"))))
        self.c.ok("FUNCTION", "LOAD", self.library("keyway_users2", "total"))
        self.assert_libraries("keyway_users2")

    def test_flush_deletes_only_the_libraries_of_clients(self):
        self.c.ok("FUNCTION", "FLUSH")
        self.cluster.nodes[1]("FUNCTION", "LOAD", self.library("lone", "lone"))
        self.c.ok("FUNCTION", "LOAD", self.library("shop", "total"))
        self.assertError(self.c("FUNCTION", "FLUSH", "LATER"), "ERR")
        self.assertNoErrors(self.c.pipeline([["FUNCTION", "FLUSH", "async\0"], ["FUNCTION", "LOAD", self.library("shop", "total")]]))
        self.assert_libraries("shop")
        self.assertEqual(self.c.pipeline([["MULTI"], ["FUNCTION", "FLUSH"], ["EXEC"]])[-1], [b"OK"])
        self.assert_libraries()

    def test_flush_works_above_maxmemory(self):
        self.cluster.nodes[1]("FUNCTION", "LOAD", self.library("lone", "lone"))
        self.c.ok("FUNCTION", "LOAD", self.library("shop", "total"))
        for node in self.cluster.nodes:
            self.addCleanup(node, "CONFIG", "SET", "maxmemory", 0)
            node("CONFIG", "SET", "maxmemory", 1)
        for _ in range(2):
            self.c.ok("FUNCTION", "FLUSH")
            self.assert_libraries()

    def test_restore_leaves_them_out(self):
        self.c.ok("FUNCTION", "LOAD", self.library("shop", "total", 20000))
        own = self.c.ok("FUNCTION", "DUMP")
        self.c.ok("FUNCTION", "FLUSH")
        self.c.ok("FUNCTION", "RESTORE", own)
        self.assertError(self.c("FUNCTION", "RESTORE", own), "ERR Library shop already exists")
        foreign = self.dump(self.library("keyway_names", "forged"), self.library("bank", "total"))
        for damaged in (foreign[:-1] + bytes([foreign[-1] ^ 1]), foreign[3:], b""):
            self.assertError(self.c("FUNCTION", "RESTORE", damaged, "FLUSH"), "ERR")
        self.assertError(self.c("FUNCTION", "RESTORE", foreign, "REPLACE"), "ERR Function total already exists")
        self.assert_libraries("shop")
        self.c.ok("FUNCTION", "RESTORE", foreign, "FLUSH")
        self.assert_libraries("bank")
