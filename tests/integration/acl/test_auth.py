"""Password authentication, from clients to the proxy and from the proxy to the nodes.

Replies to clients are compared with those of a redis-server that has the same password.
"""

import pytest

import harness


@pytest.mark.core
class Clients(harness.ProxyTest):
    PRIMARIES = 1
    DIRECTIVES = {"requirepass": "secret"}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.reference = harness.Server(password="secret").start()

    @classmethod
    def tearDownClass(cls):
        cls.reference.kill()
        super().tearDownClass()

    def assert_same_replies(self, *commands, proxy=None, reference=None):
        """Sends the commands to the proxy and the reference server on new connections, and compares the replies."""
        with harness.Client((proxy or self.proxy).port) as p, harness.Client((reference or self.reference).port) as j:
            for command in commands:
                want, got = j(*command), p(*command)
                self.assertEqual((got, p.raw), (want, j.raw), "%r in %r" % (command, commands))

    def test_noauth(self):
        self.assert_same_replies(["GET", "k"], ["SET", "k", "v"], ["PING"], ["ECHO", "x"], ["MULTI"], ["CONFIG", "GET", "port"], ["SELECT", "0"])
        self.assert_same_replies(["INFO"], ["CLIENT", "ID"], ["COMMAND", "COUNT"], ["EVAL", "return 1", "0"], ["SUBSCRIBE", "c"])

    def test_invalid_commands_before_noauth(self):
        self.assert_same_replies(["NOSUCH"], ["GET"], ["MGET"])

    def test_errors_before_noauth(self):
        self.assert_same_replies(["AUTH"], ["AUTH", "a", "b", "c"], ["HELLO", "x"])

    def test_wrong_passwords(self):
        self.assert_same_replies(["AUTH", "wrong"], ["AUTH", "default", "wrong"], ["AUTH", "nobody", "secret"], ["AUTH", ""], ["GET", "k"])

    def test_second_password_during_rotation(self):
        with harness.Client(self.proxy.port) as c:
            self.assertEqual(c("AUTH", "secret"), b"OK")
            for second, expected in (("next", "OK"), ("", "WRONGPASS")):
                self.assertEqual(c("CONFIG", "SET", "requirepass-also", second), b"OK")
                self.assertIn(expected, str(c("AUTH", "next")))
                self.assertIn("WRONGPASS", str(c("AUTH", "")))
                self.assertEqual(c("AUTH", "secret"), b"OK")

    def test_correct_passwords(self):
        self.assert_same_replies(["AUTH", "secret"], ["GET", "none"], ["AUTH", "default", "secret"], ["PING"])
        self.assert_same_replies(["AUTH", "default", "secret"], ["SET", "k", "v"], ["DEL", "k"])

    def test_wrong_password_does_not_log_out(self):
        self.assert_same_replies(["AUTH", "secret"], ["AUTH", "wrong"], ["GET", "none"])

    def test_reset_logs_out(self):
        self.assert_same_replies(["AUTH", "secret"], ["PING"], ["RESET"], ["GET", "none"], ["AUTH", "secret"], ["GET", "none"])

    def test_quit_needs_no_password(self):
        with harness.Client(self.proxy.port) as c:
            self.assertEqual(c("QUIT"), b"OK")
            self.assertEqual(c.read_until_close(), b"")

    def test_hello_without_credentials(self):
        self.assert_same_replies(["HELLO"], ["HELLO", "2"])

    def test_hello(self):
        self.assert_same_replies(["HELLO", "2", "AUTH", "default", "wrong"], ["HELLO", "2", "AUTH", "default"])
        with harness.Client(self.proxy.port) as c:
            reply = c.ok("HELLO", "2", "AUTH", "default", "secret")
            self.assertIn(b"server", reply)
            self.assertEqual(c("GET", "none"), None)
        with harness.Client(self.proxy.port) as c:
            c.ok("HELLO", "2", "AUTH", "default", "secret", "SETNAME", "me")
            self.assertEqual(c("CLIENT", "GETNAME"), b"me")

    def test_pipelined_auth(self):
        with harness.Client(self.proxy.port) as c:
            replies = c.pipeline([("SET", "p", "1"), ("AUTH", "secret"), ("SET", "p", "2"), ("GET", "p"), ("DEL", "p")])
        self.assertError(replies[0], "NOAUTH")
        self.assertEqual(replies[1:], [b"OK", b"OK", b"2", 1])

    def test_long_password(self):
        with harness.Client(self.proxy.port) as c:
            self.assertError(c("AUTH", "x" * 5000), "WRONGPASS")
            self.assertError(c("AUTH", "secret\0more"), "WRONGPASS")
            self.assertError(c("AUTH", "secre"), "WRONGPASS")

    def test_no_password_configured(self):
        proxy = self.start_proxy({})
        with harness.Server() as reference:
            self.assert_same_replies(["AUTH", "x"], ["AUTH", "default", "anything"], ["GET", "none"], proxy=proxy, reference=reference)
            self.assert_same_replies(["AUTH", "nobody", "x"], ["PING"], proxy=proxy, reference=reference)


@pytest.mark.core
@pytest.mark.ci
class Nodes(harness.ProxyTest):
    """Nodes that require a password."""

    NODE_USER, NODE_PASSWORD = "default", "nodesecret"
    DIRECTIVES = {"cluster-password": "nodesecret", "request-timeout": 20000}

    def assert_serves_all_shards(self, proxy):
        with proxy.client() as c:
            for i in range(3):
                key = self.cluster.key(i, "auth")
                self.assertEqual(c.pipeline([("SET", key, i), ("GET", key)]), [b"OK", b"%d" % i])
            self.assertEqual(c("MGET", *[self.cluster.key(i, "auth") for i in range(3)]), [b"0", b"1", b"2"])

    def test_default_user(self):
        self.assert_serves_all_shards(self.proxy)

    def test_reauthenticates_after_reconnect(self):
        self.assert_serves_all_shards(self.proxy)
        for node in self.cluster.nodes:
            node("CLIENT", "KILL", "TYPE", "normal")
        self.assert_serves_all_shards(self.proxy)

    def test_named_user(self):
        for node in self.cluster.nodes:
            node("ACL", "SETUSER", "keyway", "on", ">userpass", "~*", "&*", "+@all")
        self.assert_serves_all_shards(self.start_proxy({"cluster-username": "keyway", "cluster-password": "userpass"}))
        for node in self.cluster.nodes:
            self.assertGreaterEqual(int(node.info("stats").get("total_connections_received")), 1)

    def test_client_and_node_passwords_together(self):
        self.assert_serves_all_shards(self.start_proxy({"requirepass": "front", "cluster-password": "nodesecret"}))

    def test_wrong_password(self):
        for directives in ({"cluster-password": "wrong"}, harness.NO_LOGIN):
            with self.subTest(directives=directives):
                proxy = self.start_proxy(dict(directives, **{"request-timeout": 800}))
                with proxy.client() as c:
                    reply = c("SET", "k", "v")
                    self.assertIsInstance(reply, harness.ReplyError)
                    self.assertNotIn("nodesecret", reply.text)
                    self.assertNotEqual(reply.code, "INDOUBT")
                    self.assertError(c("PING"), "CLUSTERDOWN")
                pattern = harness.re.compile("WRONGPASS|NOAUTH|password|authent")
                harness.wait_until(lambda: pattern.search(proxy.log()), 10, "the reason in the log")
