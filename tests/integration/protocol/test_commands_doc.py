"""docs/reference/redis-commands.md matches both its generator and the behavior of a running proxy.

Every row is tried against Redis and Valkey. An unsupported command must fail with the documented reason, and any other
must be accepted. The general limitations have individual tests.
"""

import os
import shutil

import harness
from command_reference import commands, printed

VALKEY = shutil.which("valkey-server")
PAGE = os.path.join(harness.REPO, "docs", "reference/redis-commands.md")
NOT_SUPPORTED = "is not supported through Keyway"


class Page(harness.unittest.TestCase):
    def test_is_current(self):
        with open(PAGE) as page:
            self.assertEqual(page.read(), printed(), "Run `./dev docs`.")


class Rows:
    """Tries each row as a cluster client. `newer` is true if the servers have the Valkey-only commands."""

    newer = False

    def try_row(self, args):
        with self.proxy.client() as c:
            arity = abs(c.ok("COMMAND", "INFO", "|".join(args).lower())[0][1])
        with self.proxy.cluster_client() as c:
            return c(*(args + ["x"] * (arity - len(args))))

    def test_every_row(self):
        rows = commands()
        self.assertGreater(len(rows), 300)
        tried = 0
        for name, valkey, served, text in rows:
            args = name.split()
            if valkey and not self.newer:
                continue
            tried += 1
            with self.subTest(name):
                reply = self.try_row(args)
                error = reply.text if isinstance(reply, harness.ReplyError) else ""
                self.assertFalse(error.startswith("ERR unknown"), error)
                if served == "Unsupported":
                    self.assertTrue(text)
                    self.assertEqual(error, "ERR '%s' %s: %s" % ("|".join(args).lower(), NOT_SUPPORTED, text))
                else:
                    self.assertNotIn(NOT_SUPPORTED, error)
        self.assertGreater(tried, 300)


class RowsOnRedis(Rows, harness.ProxyTest):
    PRIMARIES = 2
    DIRECTIVES = {"cluster-port": harness.free_port()}

    def test_valkey_only_commands_are_unknown(self):
        marked = [name.split() for name, valkey, _, _ in commands() if valkey]
        self.assertGreater(len(marked), 3)
        c = self.client()
        for args in marked:
            with self.subTest(args):
                self.assertError(c(*args), "ERR unknown %s '%s'" % ("subcommand" if len(args) > 1 else "command", args[-1]))


@harness.unittest.skipUnless(VALKEY, "valkey-server is not installed")
class RowsOnValkey(Rows, harness.ProxyTest):
    newer = True

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 0, program=VALKEY)
        cls.proxy = harness.Proxy(cls.cluster, {"cluster-port": harness.free_port()})
        # On a slow host, the proxy accepts clients before it has detected the server type.
        newest = next(name for name, valkey, _, _ in commands() if valkey)
        query = ("COMMAND", "INFO", newest.replace(" ", "|"))

        def known():
            with cls.proxy.client() as c:
                return c.ok(*query)[0] is not None

        harness.wait_until(known, 20, "the proxy to learn Valkey's commands")


class Differences(harness.ProxyTest):
    """Checks the general differences that docs/reference/limitations.md lists for nodes without the module."""

    DIRECTIVES = {"workers": 2}
    MODULE = False

    def test_databases(self):
        """test_databases.py covers the rest."""
        c = self.client()
        self.assertError(c("SWAPDB", 0, 1), "ERR")
        self.assertEqual(c.pipeline([("MULTI",), ("SELECT", 1), ("SET", "a", 1), ("EXEC",)])[-1], [b"OK", b"OK"])
        for commands in ([("GET", "a"), ("SELECT", 2), ("GET", "a")], [("MOVE", "a", 2)]):
            self.assertError(c.pipeline([("MULTI",), *commands, ("EXEC",)])[-1], "CROSSSLOT")
        self.assertEqual(c("GETDEL", "a"), b"1")

    def test_sort(self):
        c = self.client()
        c.ok("RPUSH", "{t}l", 2, 1)
        for name in ("SORT", "SORT_RO"):
            self.assertError(c(name, "{t}l", "BY", "{t}w_*"), "CROSSSLOT")
            self.assertError(c(name, "{t}l", "GET", "#"), "CROSSSLOT")
            self.assertEqual(c(name, "{t}l", "BY", "nosort"), [b"2", b"1"])

    def test_inside_multi(self):
        unsupported = ["SUBSCRIBE x", "CLIENT REPLY ON", "CLIENT CACHING YES", "MONITOR"]
        for command in unsupported:
            with self.subTest(command):
                c = self.client()
                c.ok("MULTI")
                self.assertIn(NOT_SUPPORTED + " inside MULTI", c(*command.split()).text)
                self.assertError(c("EXEC"), "EXECABORT")
        c = self.client()
        self.assertEqual(c.pipeline([("MULTI",), ("PING",), ("ECHO", "x"), ("SELECT", 0), ("EXEC",)])[-1], [b"PONG", b"x", b"OK"])

    def test_scripts_see_their_shard(self):
        c = self.client()
        self.cluster.flush()
        keys = [self.cluster.key(i) for i in range(3)]
        self.assertEqual(c("MSET", *[x for k in keys for x in (k, k)]), b"OK")
        self.assertError(c("EVAL", "return redis.call('dbsize')", 1, keys[0]), "ERR A script that is confined")
        self.assertError(c("EVAL", "return redis.call('get', ARGV[1])", 1, keys[0], keys[1]), "ERR Script attempted to access a non local key")
        self.assertError(c("EVAL", "return redis.call('select', 1)", 0), "ERR SELECT is not allowed in cluster mode")
        self.assertEqual(c("EVAL", "return redis.call('select', 0)", 0), b"OK")

    def test_publish_receiver_count(self):
        # Closing clients still count when a worker is chosen. Wait for them, so that each worker gets subscribers.
        c = self.client()
        self.wait_only_client(c)
        subscribers = [self.client() for _ in range(4)]
        for s in subscribers:
            s.ok("SUBSCRIBE", "ch")
        self.assertEqual(c("PUBLISH", "ch", "1"), 4)
        # PUBLISH in a script counts this proxy's subscribers on every shard.
        counts = [c("EVAL", "return redis.call('publish', 'ch', '2')", 1, self.cluster.key(i)) for i in range(3)]
        self.assertEqual(counts, [4, 4, 4])
        for s in subscribers:
            self.assertEqual([s.read()[2] for _ in range(4)], [b"1", b"2", b"2", b"2"])

    def test_fixed_settings(self):
        """Checks the main port. test_cluster_emulation.py covers the cluster port."""
        c = self.client()
        self.assertEqual(c("CONFIG", "GET", "databases"), [b"databases", b"16"])
        self.assertEqual(c("CONFIG", "GET", "cluster-enabled"), [b"cluster-enabled", b"no"])

    def test_scan_cursor_encodes_shard(self):
        """Each shard holds more than one page, and the scan visits the shards in order."""
        self.cluster.flush()
        c = self.client()
        for i in range(3):
            c.ok("MSET", *[arg for n in range(50) for arg in (self.cluster.key(i, "k%d" % n), "v")])
        cursor, shards = b"0", []
        while True:
            cursor, _ = c.ok("SCAN", cursor, "COUNT", 10)
            shards.append(int(cursor) >> 5 & 15)  # the layout in proxy/keyspace/scan_cursor.c for up to 16 shards
            if cursor == b"0":
                break
        self.assertEqual(sorted(shards[:-1]), shards[:-1])
        self.assertEqual(set(shards), {0, 1, 2})
