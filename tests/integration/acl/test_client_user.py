"""The restricted ACL user under which client commands run on the nodes.

Clients cannot run administrative commands by any route, including scripts. Keyway's own commands keep the permissions
they need. Runs against Redis and, if it is installed, Valkey.
"""

import shutil
import subprocess

import harness
from harness import wait_until

USER = "keyway-client"
VALKEY = shutil.which("valkey-server")
# One example of each kind of administrative command that a standalone server allows in scripts.
FORBIDDEN = (
    ("CLUSTER", "BUMPEPOCH"), ("CLUSTER", "SAVECONFIG"), ("CLUSTER", "FORGET", "0" * 40), ("SLOWLOG", "RESET"),
    ("SLOWLOG", "GET"), ("SWAPDB", "0", "0"), ("PFSELFTEST",), ("MIGRATE", "127.0.0.1", "1", "k", "0", "9"),
)  # fmt: skip
ALLOWED = (("KEYS", "nothing"), ("LASTSAVE",), ("SORT", "nothing"), ("INFO", "server"), ("CLUSTER", "KEYSLOT", "a"), ("MEMORY", "USAGE", "nothing"))
DENIED_BY_ACL = "NOPERM|ACL failure|can't run this command"


def script_calling(args):
    return "return redis.call(%s)" % ",".join("'%s'" % w for w in args)


class ClientUser(harness.ProxyTest):
    PRIMARIES = 1
    PROGRAM = None

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(1, 0, user=cls.NODE_USER, password=cls.NODE_PASSWORD, program=cls.PROGRAM)
        cls.directives = {"workers": 1, "request-timeout": 20000}
        cls.proxy = harness.Proxy(cls.cluster, cls.directives)

    def setUp(self):
        self.node = self.cluster.nodes[0]

    def assertDenied(self, reply):
        self.assertIsInstance(reply, harness.ReplyError)
        self.assertRegex(reply.text, DENIED_BY_ACL + "|not supported through Keyway. It has changed nothing")

    def user_flags(self):
        user = self.node("ACL", "GETUSER", USER)
        return user and user[user.index(b"flags") + 1]

    def test_scripts_cannot_run_admin_commands(self):
        for resp in (2, 3):
            c = self.client()
            c.ok("HELLO", resp)
            for args in FORBIDDEN:
                with self.subTest(args=args, resp=resp):
                    self.assertDenied(c("EVAL", script_calling(args), 0))
                    self.assertDenied(c("EVAL", script_calling(args), 1, "key"))
        for args in ALLOWED:
            with self.subTest(args=args):
                self.assertNotIsInstance(c("EVAL", script_calling(args), 0), harness.ReplyError)

    def test_admin_commands_are_denied_on_every_path(self):
        c = self.client()
        script = script_calling(FORBIDDEN[0])
        epoch = self.node("CLUSTER", "INFO")
        self.assertDenied(c("EVAL", script, 1, "key", "x" * 200000))
        self.assertDenied(c("EVAL", script, 1, "key", "x" * (3 << 20)))
        self.assertDenied(c("EVALSHA", c.ok("SCRIPT", "LOAD", script), 1, "key"))
        self.assertDenied(c.pipeline([("MULTI",), ("EVAL", script, 1, "key"), ("EXEC",)])[2][0])
        c.ok("WATCH", "key")
        self.assertDenied(c.pipeline([("MULTI",), ("EVAL", script, 1, "key"), ("EXEC",)])[2][0])
        c.ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=l\nredis.register_function('f', function() %s end)" % script)
        self.assertDenied(c("FCALL", "f", 1, "key"))
        c.ok("FUNCTION", "DELETE", "l")
        c.ok("HELLO", 3)
        c.ok("CLIENT", "TRACKING", "ON")
        self.assertDenied(c("EVAL", script, 1, "key"))
        self.assertEqual(self.node("CLUSTER", "INFO").splitlines()[5:8], epoch.splitlines()[5:8])

    def test_supported_admin_commands_still_work(self):
        for resp in (2, 3):
            c = self.client()
            c.ok("HELLO", resp)
            c.ok("SET", "key", "v")
            c.ok("CONFIG", "SET", "hz", "11")
            got = c.ok("CONFIG", "GET", "hz")
            self.assertEqual(dict(got) if resp == 3 else dict([got]), {b"hz": b"11"})
            for args in (("SLOWLOG", "GET"), ("LASTSAVE",), ("LATENCY", "LATEST"), ("LATENCY", "RESET"), ("MODULE", "LIST"), ("ROLE",),
                          ("CONFIG", "RESETSTAT"), ("KEYS", "*"), ("SORT", "nothing"), ("INFO",), ("MEMORY", "STATS"),
                          ("FUNCTION", "STATS"), ("CLIENT", "LIST"), ("CLIENT", "KILL", "ID", "999999"), ("FLUSHDB",)):  # fmt: skip
                with self.subTest(args=args, resp=resp):
                    self.assertNotIsInstance(c(*args), harness.ReplyError)
            self.assertError(c("SCRIPT", "KILL"), "NOTBUSY")
            self.assertEqual(c("ACL", "WHOAMI"), b"default")
            self.assertEqual(len(c.ok("ACL", "LIST")), 1)

    def test_user_is_recreated_when_missing(self):
        """The proxy recreates the user after ACL DELUSER, and after a node restarts without it."""
        c = self.client()
        c.ok("SET", "key", "1")
        self.assertEqual(self.node("ACL", "DELUSER", USER), 1)
        wait_until(lambda: c("GET", "key") == b"1", 20, "the proxy to recreate the user")
        self.assertDenied(c("EVAL", script_calling(FORBIDDEN[0]), 0))
        self.node.kill()
        self.node.start()
        self.cluster.wait_ok()
        wait_until(lambda: c("SET", "key", "2") == b"OK", 20, "the proxy to recreate the user")
        self.assertDenied(c("EVAL", script_calling(FORBIDDEN[0]), 0))

    def test_redefining_user_keeps_connections(self):
        """A second proxy redefines the existing user without affecting connected clients."""
        c, s = self.client(), self.client()
        s.ok("SUBSCRIBE", "news")
        b = self.client()
        b.cmd("BLPOP", "nolist", 0)
        connections_before = self.node.info("stats")["total_connections_received"]
        other = self.start_proxy(self.directives)
        with other.client() as o:
            self.assertDenied(o("EVAL", script_calling(FORBIDDEN[0]), 0))
        self.assertLess(int(self.node.info("stats")["total_connections_received"]) - int(connections_before), 12)
        self.assertEqual(c("PUBLISH", "news", "x"), 1)
        self.assertEqual(s.read(), [b"message", b"news", b"x"])
        self.assertEqual(c("LPUSH", "nolist", "y"), 1)
        self.assertEqual(b.read(), [b"nolist", b"y"])


class WithPassword(ClientUser):
    NODE_USER, NODE_PASSWORD = "default", "the nodes' own"

    def test_user_has_password(self):
        self.client().ok("SET", "key", "1")
        self.assertNotIn(b"nopass", self.user_flags())


class WithoutPassword(ClientUser):
    NODE_PASSWORD = ""


@harness.unittest.skipUnless(VALKEY, "valkey-server is not installed")
class Valkey(ClientUser):
    PROGRAM = VALKEY


class Settings(harness.ProxyTest):
    PRIMARIES = 1
    NODE_PASSWORD = ""  # a test sets the first password

    def setUp(self):
        self.node = self.cluster.nodes[0]

    def test_empty_username_disables_restriction(self):
        proxy = self.start_proxy({"cluster-client-username": ""})
        with proxy.client() as c:
            self.assertEqual(c("EVAL", script_calling(("PFSELFTEST",)), 0), b"OK")

    def test_restricted_user_is_immutable(self):
        with self.start_proxy().client() as c:
            for name in ("", "default", "other"):
                self.assertIn("immutable", c("CONFIG", "SET", "cluster-client-username", name).text)
            self.assertIn("must differ", c("CONFIG", "SET", "cluster-username", "keyway-client").text)
            self.assertEqual(c("CONFIG", "GET", "cluster-username"), [b"cluster-username", b""])
            self.assertRegex(c("EVAL", script_calling(("PFSELFTEST",)), 0).text, DENIED_BY_ACL)

    def test_restricted_user_cannot_be_admin(self):
        for admin, restricted in (("", "default"), ("admin", "admin"), ("admin", "default"), ("", "a b")):
            argv = [harness.bin_path("keyway-proxy"), "--port", str(harness.free_port()), "--cluster-nodes", self.node.addr,
                    "--cluster-username", admin, "--cluster-client-username", restricted]  # fmt: skip
            result = subprocess.run(argv, capture_output=True, text=True, timeout=30 * harness.TIME_SCALE)
            self.assertEqual(result.returncode, 2, result.stderr)
            self.assertIn("cluster-client-username", result.stderr)

    def test_managed_users(self):
        """A proxy that may not create users falls back to its own user and logs this once."""
        self.node("ACL", "SETUSER", "tenant", "on", ">pw", "~*", "&*", "+@all", "-acl")
        proxy = self.start_proxy({"cluster-username": "tenant", "cluster-password": "pw", "workers": 2, "cluster-client-username": "mine"})
        for _ in range(4):
            with proxy.client() as c:
                self.assertEqual(c("SET", "key", "1"), b"OK")
        self.assertEqual(proxy.log().count("Cannot create ACL user 'mine'"), 1, proxy.log())
        # A user that an administrator created in advance is used.
        self.node("ACL", "SETUSER", "ready", "on", ">pw", "~*", "&*", "+@all", "-@admin", "-@dangerous")
        proxy = self.start_proxy({"cluster-username": "tenant", "cluster-password": "pw", "cluster-client-username": "ready"})
        with proxy.client() as c:
            self.assertRegex(c("EVAL", script_calling(("PFSELFTEST",)), 0).text, DENIED_BY_ACL)

    def test_user_gets_password_when_nodes_do(self):
        """The restricted user must not remain passwordless."""
        proxy = self.start_proxy({"cluster-client-username": "late"})
        with proxy.client() as c:
            c.ok("SET", "key", "1")
            self.node("CONFIG", "SET", "requirepass", "new")
            self.node.password = "new"
            try:
                c.ok("CONFIG", "SET", "cluster-password", "new")
                wait_until(lambda: b"nopass" not in self.node("ACL", "GETUSER", "late")[1], 10, "a password for the user")
                self.assertEqual(c("GET", "key"), b"1")
            finally:
                self.node("CONFIG", "SET", "requirepass", "")
                self.node.password = None


@harness.unittest.skipUnless(VALKEY, "valkey-server is not installed")
class ValkeySettings(Settings):
    """Redis 7.2 and later, and Valkey, do not reply to a pipelined AUTH that fails."""

    PROGRAM = VALKEY
