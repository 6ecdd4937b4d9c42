"""Key families add a hash tag to keys in database 0 so that they share a slot. Clients see their own key names in
replies, scripts, transactions, notifications and logs. The name mapping itself is covered by tests/unit/cluster/test_family.c.
"""

import fnmatch
import hashlib
import json
import os
import select
import subprocess
import threading
import time

import pytest

import harness
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster, pairs

# Command-line form, with the directive repeated for each family.
FAMILIES = ["l", "limiter:{*}:*", "--family", "rq", "{rq}:*", "--family", "board", "board:{*}:*", "tag", "required"]


@pytest.mark.core
class Families(harness.ProxyTest):
    DIRECTIVES = {"workers": 2, "family": FAMILIES}

    def setUp(self):
        self.cluster.flush()
        self.c, self.other = self.client(), self.client()

    def resp3(self):
        c = self.client()
        c.ok("HELLO", 3)
        return c

    def stored(self):
        """Returns the stored key names on all nodes."""
        return sorted(k for i in range(self.cluster.primaries) for k in self.cluster.primary_of(i)("KEYS", "*"))

    # ---- key names

    def test_stored_key_names(self):
        c = self.c
        for name in ("limiter:42:hour", "limiter:{42}:day", "limiter:42", "rq:job", "x", "board:{7}:top"):
            c.ok("SET", name, name)
            self.assertEqual(c("GET", name), name.encode())
        wanted = [b"board:{7}:top", b"limiter:42", b"limiter:{42}:hour", b"limiter:{{42}}:day", b"x", b"{rq}:job"]
        self.assertEqual(self.stored(), sorted(wanted))

    def test_commands_with_many_keys(self):
        c = self.c
        self.assertEqual(c("MSETNX", "limiter:1:a", 1, "limiter:1:b", 2), 1)
        self.assertEqual(c("RENAME", "limiter:1:a", "limiter:1:c"), b"OK")
        self.assertEqual(c("BITOP", "AND", "limiter:1:d", "limiter:1:b", "limiter:1:c"), 1)
        # Cross-slot commands that mix family keys with other keys.
        names = [b"limiter:%d:x" % i for i in range(20)] + [b"x%d" % i for i in range(20)] + [b"rq:1"]
        c.ok("MSET", *[arg for name in names for arg in (name, name)])
        self.assertEqual(c("MGET", *names), names)
        self.assertEqual(c("EXISTS", *names), len(names))
        self.assertEqual(c("DEL", *names), len(names))
        self.assertError(c("RENAME", "limiter:1:c", "limiter:3:c"), "CROSSSLOT")  # on different shards

    def test_large_values(self):
        c = self.c
        for size in (20_000, 200_000, 3_000_000):
            value = b"v" * size
            for name in ("limiter:1:big", "x"):
                c.ok("SET", name, value)
                self.assertEqual(c("GET", name), value)
            c.ok("MSET", "limiter:1:big", value, "rq:big", value, "x", 1)
            self.assertEqual(c("MGET", "rq:big", "limiter:1:big"), [value, value])
            self.assertError(c("SET", "{rq}:big", value), "ERR")
        self.assertEqual(self.stored(), [b"limiter:{1}:big", b"x", b"{rq}:big"])

    def test_names_in_replies(self):
        for c in (self.c, self.resp3()):
            with self.subTest(c=c):
                c.ok("RPUSH", "rq:l", 1, 2)
                self.assertEqual(c("BLPOP", "rq:none", "rq:l", 1), [b"rq:l", b"1"])
                self.assertEqual(c("LMPOP", 2, "rq:none", "rq:l", "LEFT"), [b"rq:l", [b"2"]])
                c.ok("XADD", "limiter:1:s", "*", "f", "v")
                streams = c("XREAD", "STREAMS", "limiter:1:s", 0)
                self.assertEqual(list(streams)[0] if isinstance(streams, dict) else streams[0][0], b"limiter:1:s")
                self.assertIn("No such key 'limiter:1:s'", c("XREADGROUP", "GROUP", "g", "me", "STREAMS", "limiter:1:s", ">").text)
                c.ok("RPUSH", "x", 1)
                self.assertEqual(c("BLPOP", "x", 1), [b"x", b"1"])
                c.ok("FLUSHDB")

    def test_rejects_stored_and_untagged_names(self):
        self.c.ok("SET", "rq:a", 1)
        for command in (["GET", "{rq}:a"], ["MGET", "x", "{rq}:a"], ["EVAL", "return 1", 1, "{rq}:a"], ["MOVE", "{rq}:a", 3]):
            self.assertError(self.c(*command), "ERR '{rq}:a' is a stored key name that belongs to a key family. Use 'rq:a'")
        for command in (["GET", "board:7:top"], ["ZADD", "board:7:top", 1, "m"]):
            self.assertError(self.c(*command), "NOTAG Key 'board:7:top' has no hash tag, but family 'board' requires one. Use 'board:{7}:top'")
        self.assertError(self.c.pipeline([("MULTI",), ("GET", "{rq}:a"), ("EXEC",)])[-1], "EXECABORT")

    def test_functions(self):
        self.c.ok("FUNCTION", "LOAD", "#!lua name=mine\nredis.register_function('f', function(keys) return redis.call('INCR', keys[1] .. 'b') end)")
        self.addCleanup(self.client().ok, "FUNCTION", "DELETE", "mine")
        self.assertEqual(self.c("FCALL", "f", 1, "rq:a"), 1)
        self.assertEqual(self.c("INCR", "rq:ab"), 2)
        self.assertEqual(self.c("GET", "rq:ab"), b"2")

    def test_rejects_unknown_functions(self):
        for key in ("a", "rq:a"):
            self.assertError(self.c("FCALL", "none", 1, key), "ERR Function not found")

    # ---- transactions, scripts, databases

    def test_transactions(self):
        c = self.c
        c.ok("WATCH", "limiter:1:a")
        replies = c.pipeline([("MULTI",), ("INCR", "limiter:1:a"), ("RPUSH", "limiter:1:l", 7), ("LMPOP", 1, "limiter:1:l", "LEFT"), ("EXEC",)])
        self.assertEqual(replies[-1], [1, 1, [b"limiter:1:l", [b"7"]]])
        c.ok("WATCH", "limiter:1:a")
        self.other.ok("SET", "limiter:1:a", 5)
        self.assertIsNone(c.pipeline([("MULTI",), ("INCR", "limiter:1:a"), ("EXEC",)])[-1])

    def test_scripts(self):
        c = self.c
        c.ok("MSET", "limiter:1:a", 1, "limiter:1:b", 2, "x", 3)
        for text, keys, want in (
            ("return redis.call('GET', KEYS[1])", ["limiter:1:a"], b"1"),
            ("return redis.call('GET', KEYS[1])", ["x"], b"3"),
            ("return KEYS[1]", ["limiter:1:a"], b"limiter:1:a"),
            ("return redis.call('GET', ARGV[1] .. ':b')", ["limiter:1:", "limiter:1"], b"2"),
            ("return redis.call('GET', KEYS[1] .. 'b')", ["limiter:1:"], b"2"),
            ("return redis.call('mget', KEYS[1], 'limiter:1:b')", ["limiter:1:a"], [b"1", b"2"]),
            ("redis.call('RPUSH', 'limiter:1:l', 1) return redis.call('LMPOP', 1, 'limiter:1:l', 'LEFT')[1]", ["limiter:1:a"], b"limiter:1:l"),
        ):
            with self.subTest(text):
                arguments = [1, keys[0]] + keys[1:]
                self.assertEqual(c("EVAL", text, *arguments), want)
                digest = hashlib.sha1(text.encode()).hexdigest()
                self.assertEqual(c("EVALSHA", digest, *arguments), want)
                self.assertEqual(c.pipeline([("MULTI",), ("EVALSHA", digest, *arguments), ("EXEC",)])[-1], [want])
        self.assertError(c("EVALSHA", "f" * 40, 1, "rq:a"), "NOSCRIPT")
        self.assertEqual(c("EVAL", "return loadstring('return KEYS[1]')()", 1, "rq:a"), b"rq:a")
        self.assertIn("cannot be used", c("EVAL", "return redis.call('GET', '{rq}:a')", 1, "rq:b").text)

    def test_other_databases(self):
        c, three = self.c, self.other
        three.ok("SELECT", 3)
        c.ok("SET", "limiter:1:a", 1)
        three.ok("SET", "limiter:1:b", 2)
        self.assertEqual((three("KEYS", "*"), c("GET", "limiter:1:b")), ([b"limiter:1:b"], None))
        self.assertError(three("COPY", "x", "{rq}:a", "DB", 0), "ERR '{rq}:a' is a stored key name")
        three.ok("SET", "{rq}:a", 1)
        three.ok("SELECT", 0)
        self.assertEqual(three("GET", "limiter:1:a"), b"1")

    # ---- key listings, notifications, tracking and logs

    def test_key_listings(self):
        c = self.c
        names = sorted([b"limiter:%d:x" % i for i in range(30)] + [b"rq:%d" % i for i in range(30)] + [b"x%d" % i for i in range(30)])
        c.ok("MSET", *[arg for name in names for arg in (name, 1)])
        self.other.ok("SELECT", 3)
        self.other.ok("SET", "rq:theirs", 1)
        for pattern in ("*", "limiter:*", "limiter:2:*", "lim*2*:x", "r?:2*", "x*", "limiter:7:x", "{rq}*"):
            wanted = [name for name in names if fnmatch.fnmatchcase(name.decode(), pattern)]
            self.assertEqual(sorted(c("KEYS", pattern)), wanted, pattern)
            cursor, found = b"0", []
            while True:
                cursor, page = c.ok("SCAN", cursor, "MATCH", pattern, "COUNT", 7)
                found += page
                if cursor == b"0":
                    break
            self.assertEqual(sorted(set(found)), wanted, pattern)
        self.assertIn(c("RANDOMKEY"), names)
        self.assertEqual(c("DBSIZE"), len(names))
        c.ok("FLUSHDB")
        self.assertEqual((c("KEYS", "*"), self.other("KEYS", "*")), ([], [b"rq:theirs"]))

    def test_notifications(self):
        c, subscriber = self.c, self.client()
        c.ok("CONFIG", "SET", "notify-keyspace-events", "KEA")
        subscriber.pipeline([("SUBSCRIBE", "__keyspace@0__:limiter:1:a"), ("PSUBSCRIBE", "__keyevent@0__:set"), ("PSUBSCRIBE", "__keyspace@0__:limiter:1:*")])
        c.ok("SET", "limiter:2:a", 1)
        c.ok("SET", "limiter:1:a", 1)
        messages = sorted(subscriber.read(5) for _ in range(4))
        c.ok("CONFIG", "SET", "notify-keyspace-events", "")
        self.assertEqual(
            messages,
            [
                [b"message", b"__keyspace@0__:limiter:1:a", b"set"],
                [b"pmessage", b"__keyevent@0__:set", b"__keyevent@0__:set", b"limiter:1:a"],
                [b"pmessage", b"__keyevent@0__:set", b"__keyevent@0__:set", b"limiter:2:a"],
                [b"pmessage", b"__keyspace@0__:limiter:1:*", b"__keyspace@0__:limiter:1:a", b"set"],
            ],
        )

    def test_tracking(self):
        c = self.resp3()
        c.ok("CLIENT", "TRACKING", "ON")
        c("GET", "limiter:1:a")
        self.other.ok("SET", "limiter:1:a", 1)
        self.assertEqual(c.read(5), [b"invalidate", [b"limiter:1:a"]])
        broadcast = self.resp3()
        broadcast.ok("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "limiter:1:", "PREFIX", "limiter:3")
        for name in (b"limiter:1:b", b"limiter:34:b", b"limiter:3"):
            self.other.ok("SET", "limiter:2:b", 1)
            self.other.ok("SET", name, 1)
            self.assertEqual(broadcast.read(5), [b"invalidate", [name]])

    def test_monitor_and_slowlog(self):
        c, monitor = self.c, self.client()
        monitor.ok("MONITOR")
        text = "return KEYS[1]"
        c.pipeline([("GET", "rq:a"), ("MULTI",), ("SET", "rq:a", "{rq}:b"), ("EVAL", text, 1, "rq:a"), ("EXEC",)])
        shown = [monitor.read(5).decode().split("] ")[1] for _ in range(5)]
        self.assertEqual(shown, ['"GET" "rq:a"', '"MULTI"', '"SET" "rq:a" "{rq}:b"', '"EVAL" "%s" "1" "rq:a"' % text, '"EXEC"'])
        c.ok("CONFIG", "SET", "slowlog-log-slower-than", 0)
        c.pipeline([("GET", "rq:a"), ("EVAL", text, 1, "rq:a")])
        entries = [entry[3] for entry in c("SLOWLOG", "GET", 2)]
        c.ok("CONFIG", "SET", "slowlog-log-slower-than", 10000)
        self.assertEqual(entries, [[b"EVAL", text.encode(), b"1", b"rq:a"], [b"GET", b"rq:a"]])


class Live(harness.ProxyTest):
    """Families change at runtime, consistently across all proxies."""

    PRIMARIES = 2

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(cls.PRIMARIES, node_timeout=60000)
        cls.meta = MetaCluster(1, LONG_TIMEOUTS)
        cls.meta.attach(cls.cluster)
        cls.directives = {"meta-nodes": [n.addr for n in cls.meta.nodes], "meta-secret": cls.meta.secret, "workers": 2}
        cls.proxy = harness.Proxy(cls.cluster, cls.directives)
        cls.second = harness.Proxy(cls.cluster, cls.directives)
        # A proxy that starts slowly replies to PING before it has the users, and a change waits only for registered proxies.
        for proxy in (cls.proxy, cls.second):
            with proxy.client() as c:
                harness.wait_until(lambda: c.ok("DBSIZE") == 0, 30, "the proxy to load the users")
        harness.wait_until(lambda: len(cls.meta.leader().keyway("PROXIES")) == 2, 30, "the proxies to register")

    @classmethod
    def tearDownClass(cls):
        try:
            cls.second.stop()
            super().tearDownClass()
        finally:
            cls.meta.close()

    def setUp(self):
        self.c = self.client()
        self.c.ok("FLUSHALL")
        self.other = self.second.client()
        self.addCleanup(self.other.close)
        for name in self.names():
            self.c.ok("KEYWAY", "FAMILY", "DEL", name)

    def names(self, at=None):
        return [pairs(family)["name"] for family in (at or self.c).ok("KEYWAY", "FAMILY", "LIST")]

    def stored(self):
        """Leaves out the markers of batches, which are deleted shortly after the reply."""
        return sorted(k for i in range(self.cluster.primaries) for k in self.cluster.primary_of(i)("KEYS", "*") if b"}part:" not in k)

    @pytest.mark.tsan
    @pytest.mark.core
    def test_set_and_del(self):
        c, other = self.c, self.other
        c.ok("KEYWAY", "FAMILY", "SET", "l", "limiter:{*}:*")
        # The change applies to the next command of any client on any proxy.
        other.ok("SET", "limiter:1:a", 1)
        self.assertEqual(c("GET", "limiter:1:a"), b"1")
        self.assertEqual(self.stored(), [b"limiter:{1}:a"])
        self.assertEqual([pairs(f) for f in other("KEYWAY", "FAMILY", "LIST")], [{"name": "l", "pattern": "limiter:{*}:*", "options": ""}])
        c.ok("KEYWAY", "FAMILY", "DEL", "l")
        self.assertEqual((other("GET", "limiter:1:a"), self.stored(), self.names(other)), (b"1", [b"limiter:1:a"], []))

    def test_order_and_errors(self):
        c = self.c
        for name, pattern in (("a", "a:{*}:*"), ("b", "b:{*}:*"), ("c", "{c}:*")):
            c.ok("KEYWAY", "FAMILY", "SET", name, pattern)
        c.ok("KEYWAY", "FAMILY", "SET", "b", "bb:{*}:*", "tag", "required")
        self.assertEqual(self.names(), ["a", "b", "c"])
        self.assertEqual([pairs(f)["options"] for f in c("KEYWAY", "FAMILY", "LIST")], ["", "tag required", ""])
        self.assertError(self.other("GET", "bb:1:x"), "NOTAG")
        for argv, error in (
            (("SET", "d"), "ERR wrong number"),
            (("SET", "d", "x"), "ERR Cannot update the families: family 'd': the pattern must mark"),
            (("DEL", "d"), "ERR Cannot update the families: family 'd' does not exist"),
            (("DEL",), "ERR wrong number"),
        ):
            self.assertError(c("KEYWAY", "FAMILY", *argv), error)
        self.assertError(self.start_lone_proxy().client()("KEYWAY", "FAMILY", "DEL", "a"), "ERR Changing families at run time requires the metadata service")

    def stats(self, name):
        return pairs(self.c.ok("KEYWAY", "FAMILY", "STATS", name)[0])

    def test_streams_are_trimmed(self):
        c = self.c
        c.ok("KEYWAY", "FAMILY", "SET", "s", "s:{*}:*", "stream-maxlen", 10)
        c.ok("KEYWAY", "FAMILY", "SET", "plain", "events:*", "stream-maxlen", 10)
        for name, argv, trimmed in (
            ("s:1:a", (), True),
            ("events:1", (), True),
            ("s:1:b", ("NOMKSTREAM",), True),
            ("s:1:c", ("MAXLEN", "~", 5000), False),
            ("s:1:d", ("NOMKSTREAM", "MINID", 0), False),
            ("others:1", (), False),
        ):
            with self.subTest(name):
                c.ok("XADD", name, "*", "maxlen", 1)
                c.pipeline([("MULTI",), ("XADD", name, *argv, "*", "f", "v"), ("EXEC",)])
                replies = c.pipeline([("XADD", name, *argv, "*", "f", "v")] * 998)
                self.assertNoErrors(replies)
                length = c("XLEN", name)
                self.assertTrue(length < 300 if trimmed else length == 1000, length)
        self.assertEqual(self.stored(), sorted([b"s:{1}:%c" % x for x in b"abcd"] + [b"events:1", b"others:1"]))
        self.assertEqual((self.stats("s")["trimmed"], self.stats("plain")["trimmed"]), (2002, 1000))
        self.assertError(c("XADD", "s:1:a", "*", "f"), "ERR wrong number")
        c.ok("XADD", "s:1:big", "*", "f", b"v" * 3_000_000)

    @pytest.mark.core
    def test_stream_limit_with_newer_options(self):
        """XADD succeeds exactly when it does outside of a family, and gets a limit only if it has none."""
        c = self.c
        c.ok("KEYWAY", "FAMILY", "SET", "s", "s:{*}:*", "stream-maxlen", 10)
        for arguments, limited in (
            ("KEEPREF MAXLEN 5 * f 1", False),
            ("NOMKSTREAM ACKED MINID 0 * f 1", False),
            ("IDMPAUTO p MAXLEN ~ 5 * f 1", False),
            ("IDMP 1 2 MAXLEN ~ 5 * f 1", False),
            ("FUTURE 1 MAXLEN ~ 5 * f 1", False),
            ("LIMIT 5 * f 1", False),
            ("DELREF * maxlen 1 f 1 g 1", True),
            ("IDMPAUTO maxlen * f 1", True),
            ("FUTURE 1 * f 1", True),
        ):
            with self.subTest(arguments):
                before = self.stats("s")["trimmed"]
                got, want = (c("XADD", key, *arguments.split()) for key in ("s:1:a", "other"))
                self.assertIs(type(got), type(want), (got, want))
                self.assertEqual(self.stats("s")["trimmed"] - before, int(limited))

    def test_stats(self):
        c = self.c
        c.ok("KEYWAY", "FAMILY", "SET", "b", "board:{*}:*", "tag", "warn", "member-max", 20, "script-budget", 20)
        c.ok("KEYWAY", "FAMILY", "SET", "p", "patient:{*}:*", "tag", "warn", "script-budget", 20000)
        c.ok("ZADD", "board:{1}:top", "NX", "CH", 1, "x" * 20, 2, "y" * 21)
        c.ok("ZADD", "board:1:top", 1, "nx")
        c.ok("ZINCRBY", "board:1:top", 1, "z" * 99)
        for key in ("patient:{1}:top", "board:{1}:top"):  # on a busy host, any script can exceed the smaller budget
            c.ok("EVAL", harness.LUA_BUSY + "busy(0.03) return 1", 1, key)
        self.assertEqual([self.stats("p")[n] for n in ("calls", "slow_scripts")], [1, 0])
        self.assertEqual(c("ZCARD", "board:1:top"), 2)
        stats = self.stats("b")
        self.assertEqual([stats[n] for n in ("calls", "untagged", "long_members", "slow_scripts")], [5, 3, 2, 1])
        self.assertEqual((stats["untagged_example"], stats["long_members_example"]), ("board:1:top", "z" * 79))
        self.assertEqual(len(stats["slow_scripts_example"]), 40)
        self.assertError(c("KEYWAY", "FAMILY", "STATS", "x"), "ERR No such family")

    def test_stats_are_summed_across_proxies(self):
        c = self.c
        c.ok("KEYWAY", "FAMILY", "SET", "b", "board:{*}:*", "tag", "warn")
        proxy = self.start_proxy(self.directives)
        with proxy.client() as other:
            other.ok("SET", "board:{2}:a", 1)
            other.ok("SET", "board:1:a", 1)
            c.ok("SET", "board:{1}:a", 1)
            # A reply has only the local counts if the leader is slow.
            stats = harness.wait_until(lambda: (row := self.stats("b"))["calls"] == 3 and row, 10, "the other proxy's counts")
            self.assertEqual((stats["untagged"], stats["untagged_example"]), (1, "board:1:a"))
            harness.wait_until(lambda: dict(zip(*[iter(other("KEYWAY", "FAMILY", "STATS", "b")[0])] * 2))[b"calls"] == 3, 10, "the total on the other proxy")

    def test_durable(self):
        """The shards have no replicas, so writes to the durable family are rejected. Other writes succeed."""
        c = self.c
        c.ok("KEYWAY", "FAMILY", "SET", "o", "order:{*}:*", "durable", 1)
        harness.wait_until(lambda: isinstance(c("SET", "order:1:a", 1), harness.ReplyError), 10, "the lack of replicas to be known")
        self.assertError(c("SET", "order:1:a", 1), "NOREPLICAS")
        self.assertError(c.pipeline([("MULTI",), ("INCR", "order:1:a"), ("EXEC",)])[-1], "NOREPLICAS")
        self.assertError(c("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "order:1:a"), "NOREPLICAS")
        c.ok("SET", "x", 1)
        self.assertEqual(c.pipeline([("MULTI",), ("INCR", "x"), ("EXEC",)])[-1], [2])
        other = self.client()
        other.ok("SELECT", 3)
        other.ok("SET", "order:1:a", 1)
        harness.wait_until(lambda: isinstance(c("SET", "order:1:a", 1), harness.ReplyError), 10, "the lack of replicas to be known")
        for command in (("COPY", "order:1:a", "order:1:a", "DB", 0), ("MOVE", "order:1:a", 0)):
            self.assertError(other(*command), "NOREPLICAS")
            self.assertError(other.pipeline([("MULTI",), command, ("EXEC",)])[-1], "NOREPLICAS")
        self.assertEqual(other("COPY", "order:1:a", "y", "DB", 0), 1)
        self.assertEqual(other("DEL", "order:1:a"), 1)
        self.assertIsNone(c("GET", "order:1:a"))
        c.ok("KEYWAY", "FAMILY", "SET", "o", "order:{*}:*")
        c.ok("SET", "order:1:a", 1)

    def cli(self, *argv, code=0):
        env = dict(os.environ, KEYWAY_META_SECRET=SECRET)
        done = subprocess.run([harness.bin_path("keyway-cli"), "families", *map(str, argv)], env=env, capture_output=True, text=True, timeout=60)
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def test_cli(self):
        c, at = self.c, ("--port", self.proxy.port)
        self.assertEqual(self.cli(*at), "No key families are defined.\n")
        self.cli("set", "b", "board:{*}:*", "tag", "warn", *at)
        self.cli("set", "q", "preset", "bullmq", "prefix", "jobs", *at)
        c.pipeline([("SET", "jobs:mail:%d" % i, i) for i in range(1200)] + [("SET", "board:7:top", 1), ("SET", "old:1:x", 1)])
        listed = self.cli("list", *at)
        self.assertRegex(listed, r"q +jobs:\{\*\}:\* +1200 +-\n")
        self.assertIn("without a hash tag in family 'b': 1 (most recent: board:7:top)", listed)
        self.meta.leader().keyway("PUT", "families", "of-all-proxies", "b board:{*}:* tag warn\nq jobs:{*}:*\no old:{*}:*")  # moves no keys
        found = self.cli("check", "--meta", self.meta.nodes[0].addr, code=3)
        for text in ("'b' without a hash tag: 1, for example board:7:top", "'o' was defined: 1, for example old:1:x", "1200 keys of family 'q'"):
            self.assertIn(text, " ".join(found.split()))
        report = json.loads(self.cli("check", "--json", "--meta", self.meta.nodes[0].addr, code=3))
        families = {family["name"]: family for family in report["families"]}
        self.assertEqual(report["problems"], 3)
        self.assertEqual(families["b"]["untagged"], {"count": 1, "example": "board:7:top"})
        self.assertEqual(families["o"]["inaccessible"], {"count": 1, "example": "old:1:x"})
        self.assertEqual(families["q"]["overloaded_slots"], [{"slot": harness.slot_of("mail"), "keys": 1200}])
        node = "127.0.0.1:%d" % self.cluster.nodes[0].port
        self.assertNotIn("!", self.cli("check", node, "--family", "x x:{*}:*"))
        report = json.loads(self.cli("check", node, "--json", "--family", "x x:{*}:*"))
        self.assertEqual((report["problems"], report["families"][0]["untagged"]), (0, {"count": 0, "example": None}))
        self.cli("check", node, code=1)
        c.ok("SET", "x:1:live", 1)
        preview = " ".join(self.cli("check", "--meta", self.meta.nodes[0].addr, "--family", "x x:{*}:*", code=3).split())
        self.assertIn("'x' would store under other names: 1, for example x:1:live. `keyway-cli families set` moves them.", preview)
        self.assertEqual(preview.count("Rename or delete"), 1, "only for the active family 'o'")

    @pytest.mark.tsan
    def test_concurrent_changes(self):
        """The leader applies them one after the other."""

        def work(proxy, letter):
            with proxy.client() as c:
                for i in range(4):
                    name = "%s%d" % (letter, i)
                    c.ok("KEYWAY", "FAMILY", "SET", name, name + ":{*}:*")

        for worker in [harness.Worker(work, self.proxy, "a"), harness.Worker(work, self.second, "b")]:
            worker.finish()
        created = ["%s%d" % (letter, i) for letter in "ab" for i in range(4)]
        for proxy in (self.c, self.other):
            harness.wait_until(lambda: sorted(self.names(proxy)) == created, 5, "exactly the created families")

    def test_change_through_a_proxy_that_starts_slowly(self):
        """The proxy cannot load the users before a shard has responded. It waits 3.5 seconds for that."""
        for node in self.cluster.nodes:
            node.freeze()
        try:
            start = time.monotonic()
            proxy = self.start_proxy(self.directives, wait=False)
            c = self.enterContext(harness.wait_until(proxy.client))
            c.cmd("KEYWAY", "FAMILY", "SET", "s", "s:*", "stream-maxlen", 10)
            select.select([c.sock], [], [], 0.8)
        finally:
            for node in self.cluster.nodes:
                node.thaw()
        reply = c.read()
        if reply != b"OK" and time.monotonic() - start > 3.5:
            self.skipTest("the host is too slow")
        self.assertEqual(reply, b"OK")

    def test_change_is_atomic_across_proxies(self):
        """Under load on both proxies, every command after a change uses the new names."""
        stop, errors, counts = threading.Event(), [], []

        def work(proxy):
            done = 0
            with proxy.client() as c:
                while not stop.is_set():
                    replies = c.pipeline([("INCR", "n:%d" % (done % 50)), ("GET", "limiter:1:none"), ("MULTI",), ("INCR", "{t}a"), ("INCR", "{t}b"), ("EXEC",)])
                    errors.extend(r for r in replies if isinstance(r, harness.ReplyError))
                    done += 1
            counts.append(done)

        threads = [threading.Thread(target=work, args=(p,)) for p in (self.proxy, self.second) * 2]
        for thread in threads:
            thread.start()
        try:
            for i in range(10):
                first, second = (self.c, self.other) if i % 2 else (self.other, self.c)
                first.ok("KEYWAY", "FAMILY", "SET", "l", "limiter:{*}:*")
                second.ok("SET", "limiter:1:a", i)
                self.assertEqual(first("GETDEL", "limiter:1:a"), b"%d" % i)
                second.ok("KEYWAY", "FAMILY", "DEL", "l")
                first.ok("SET", "limiter:1:a", i)
                self.assertEqual(second("GETDEL", "limiter:1:a"), b"%d" % i)
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        self.assertEqual(errors, [])
        self.assertEqual(sum(int(self.c("GET", "n:%d" % i) or 0) for i in range(50)), sum(counts))

    def test_proxy_configuration_must_match_cluster(self):
        """A proxy without families adopts the cluster's. A proxy with different ones does not start."""
        self.c.ok("KEYWAY", "FAMILY", "SET", "l", "limiter:{*}:*")
        for family in ([], ["l", "limiter:{*}:*", "tag", "add"]):
            same = self.start_proxy(dict(self.directives, **({"family": family} if family else {})))
            with same.client() as c:
                self.assertEqual(self.names(c), ["l"])
        different = harness.Proxy(self.cluster, dict(self.directives, family=FAMILIES[3:5]), wait=False)
        self.assertEqual(different.wait(), 1)
        self.assertRegex(different.log(), "only on this proxy: 'family rq {rq}:\\*'; only in the cluster: 'family l limiter")
