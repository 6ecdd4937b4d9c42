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


class InternalLibraries(harness.ProxyTest):
    PRIMARIES = 1

    @staticmethod
    def library(name, function):
        return f"#!lua name={name}\nredis.register_function('{function}', function() return 1 end)"

    def login(self, admin, name, rules):
        admin.ok("ACL", "SETUSER", name, "on", ">password", "~*", "&*", *rules.split())
        client = self.enterContext(self.proxy.client())
        client.ok("AUTH", name, "password")
        return client

    @pytest.mark.core
    def test_only_acl_admins_can_change_libraries(self):
        admin, node = self.enterContext(self.proxy.client()), self.enterContext(self.cluster.nodes[0].client())
        app, operator = self.login(admin, "app", "+@all -@dangerous"), self.login(admin, "operator", "+@all -keys")
        empty = admin.ok("FUNCTION", "DUMP")
        for name in ("keyway_users", "keyway_names"):
            node.ok("FUNCTION", "LOAD", self.library(name, name))
        before = node.ok("FUNCTION", "DUMP")

        for command in (
            ("DELETE", "keyway_users"),
            ("DELETE", "keyway_names"),
            ("DELETE", "keyway_families"),
            ("LOAD", self.library("keyway_families", "other")),
            ("FLUSH",),
            ("RESTORE", empty, "FLUSH"),
            ("LOAD", "REPLACE", self.library("keyway_names", "other")),
            ("LOAD", self.library("KEYWAY_NAMES", "other")),
            ("LOAD", "REPLACE", self.library('keyway"_names"', "other")),
            ("LOAD", "REPLACE", self.library("keyway_names", "other") + " " * 2 * MEGABYTE),
        ):
            self.assertError(app("FUNCTION", *command), "NOPERM")
        self.assertEqual(node.ok("FUNCTION", "DUMP"), before)

        app.ok("FUNCTION", "LOAD", self.library("shop", "total"))
        app.ok("FUNCTION", "DELETE", "shop")
        operator.ok("FUNCTION", "FLUSH")
        self.assertEqual(node.ok("FUNCTION", "LIST"), [])
