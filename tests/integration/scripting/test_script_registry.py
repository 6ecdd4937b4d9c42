"""
Scripts that were loaded once run at every proxy and shard, whatever was restarted since, until SCRIPT FLUSH; libraries of
functions are at every shard. Two proxies that know each other by the metadata service only, and one without it.
"""

import hashlib
import time

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs

GOSSIP_MS = 60000  # what replaces a primary here is the metadata service
LIBRARY = "#!lua name=%s\nredis.register_function('%s', function(keys, args) %s end)"


def sha1(text):
    return hashlib.sha1(text.encode()).hexdigest()


class Registry(harness.ProxyTest):
    PRIMARIES = 2
    REPLICAS = 1

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(cls.PRIMARIES, cls.REPLICAS, GOSSIP_MS)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.leader().keyway("ATTACH", cls.cluster.nodes[0]("CLUSTER", "NODES"))
        cls.proxy = cls.new_proxy()
        cls.addClassCleanup(cls.proxy.stop)
        cls.other = cls.new_proxy()
        cls.addClassCleanup(cls.other.stop)

    @classmethod
    def tearDownClass(cls):
        pass

    @classmethod
    def new_proxy(cls, directives=None):
        settings = {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 2}
        return harness.Proxy(None, {**settings, **(directives or {})})

    def there(self, proxy=None):
        c = (proxy or self.other).client()
        self.addCleanup(c.close)
        return c

    def nodes_forget(self):
        """As if all of them had been restarted."""
        for node in self.cluster.live_nodes():
            node("SCRIPT", "FLUSH")

    def everywhere(self, client, digest, command="EVALSHA"):
        """What a script answers at each shard."""
        return [client(command, digest, 1, self.cluster.key(shard)) for shard in range(self.PRIMARIES)]

    def count(self, client, digest_or_name):
        """The row of KEYWAY SCRIPTS."""
        rows = [pairs(row) for row in client.ok("KEYWAY", "SCRIPTS", -1)]
        return next((row for row in rows if digest_or_name in (row["sha1"], row["name"])), None)

    @pytest.mark.core
    def test_loaded_here_and_called_there(self):
        here, there = self.client(), self.there()
        digest = here.ok("SCRIPT", "LOAD", "return 'loaded'").decode()
        self.assertEqual(digest, sha1("return 'loaded'"))
        self.nodes_forget()
        self.assertEqual(there("SCRIPT", "EXISTS", digest, "0" * 40), [1, 0])
        self.assertEqual(self.everywhere(there, digest.upper()), [b"loaded"] * 2)
        self.nodes_forget()
        self.assertEqual(self.everywhere(there, digest), [b"loaded"] * 2)
        self.assertEqual(self.everywhere(here, digest), [b"loaded"] * 2)

    @pytest.mark.core
    def test_evaluated_here_and_called_there(self):
        """EVAL shares its script in the background. It then runs on another proxy and shard, and in a transaction."""
        here, there = self.client(), self.there()
        leader = self.meta.leader()

        def evaluate(text):
            here.ok("EVAL", text, 1, self.cluster.key(0))
            wait_until(lambda: leader.keyway("SCRIPTS", "GET", sha1(text)) == text.encode(), 10, "the script to be shared")

        for n in range(20):
            text = "return 'evaluated %d'" % n
            evaluate(text)
            self.assertEqual(there("EVALSHA", sha1(text), 1, self.cluster.key(1)), text[8:-1].encode())
        key = self.cluster.key(0)
        evaluate("return 'in a transaction'")
        self.nodes_forget()
        there.pipeline([("MULTI",), ("EVALSHA", sha1("return 'in a transaction'"), 1, key)])
        self.assertEqual(there("EXEC"), [b"in a transaction"])

    def test_a_pipeline_keeps_its_order(self):
        here, there = self.client(), self.there()
        key = self.cluster.key(1, "order")
        text = "return redis.call('APPEND', KEYS[1], 'b')"
        here.ok("SCRIPT", "LOAD", text)
        self.nodes_forget()
        replies = there.pipeline([("SET", key, "a"), ("EVALSHA", sha1(text), 1, key), ("APPEND", key, "c"), ("GET", key)])
        self.assertEqual(replies, [b"OK", 2, 3, b"abc"])

    def test_after_a_failover_and_at_a_new_proxy(self):
        here = self.client()
        digest = here.ok("SCRIPT", "LOAD", "return 'survived'").decode()
        self.assertEqual(self.everywhere(self.there(), digest), [b"survived"] * 2)
        old = self.cluster.primary_of(0)
        old.kill()
        # The proxy may not have noticed yet: what could write would be in doubt.
        self.assertEqual(self.everywhere(self.there(), digest, "EVALSHA_RO"), [b"survived"] * 2)
        fresh = self.new_proxy()
        self.addCleanup(fresh.stop)
        self.assertEqual(self.everywhere(self.there(fresh), digest), [b"survived"] * 2)
        old.start()

    def test_a_flush_means_all(self):
        here, there = self.client(), self.there()
        key = self.cluster.key(0)
        for n in range(10):
            text = "return 'flushed %d'" % n
            digest = sha1(text)
            if n % 2:
                there.ok("EVAL", text, 1, key)
            else:
                here.ok("SCRIPT", "LOAD", text)
            self.assertEqual(there("EVALSHA", digest, 1, key), text[8:-1].encode())
            self.assertEqual(here("SCRIPT", "FLUSH", *(["ASYNC"] if n % 3 else [])), b"OK")
            for client in (there, here):
                self.assertError(client("EVALSHA", digest, 1, key), "NOSCRIPT")
                self.assertEqual(client("SCRIPT", "EXISTS", digest), [0])
        self.assertError(here("SCRIPT", "FLUSH", "NOW"), "ERR")
        self.assertEqual(there.ok("EVAL", text, 1, key), b"flushed 9")
        self.assertEqual(here("EVALSHA", digest, 1, key), b"flushed 9")

    @pytest.mark.core
    def test_numbered_databases_know_them_too(self):
        """There the nodes have another text than the client has sent."""
        here, there = self.client(), self.there()
        text = "for i, k in ipairs(KEYS) do redis.call('SET', k .. ':x', i) end return redis.call('GET', KEYS[1] .. ':x')"
        here.ok("SCRIPT", "LOAD", text)
        self.nodes_forget()
        there.ok("SELECT", 3)
        self.assertEqual(there("EVALSHA", sha1(text), 2, "a", "b"), b"1")
        self.assertEqual(there("GET", "b:x"), b"2")

    def test_a_half_closed_connection_gets_its_replies(self):
        here = self.client()
        digest = here.ok("SCRIPT", "LOAD", "return 'to the end'")
        fresh = self.new_proxy()
        self.addCleanup(fresh.stop)
        there = self.there(fresh)
        there.send(harness.encode("EVALSHA", digest, 1, "k") + harness.encode("SCRIPT", "LOAD", "return 'last'"))
        there.sock.shutdown(1)
        self.assertEqual(there.read_n(2), [b"to the end", sha1("return 'last'").encode()])

    def test_what_scripts_take(self):
        here = self.client()
        key = self.cluster.key(0, "took")
        text = "-- name: reserve\nif ARGV[1] then return redis.error_reply('NONE left') end return 1"
        here.ok("CONFIG", "SET", "script-slow-ms", 50)
        self.addCleanup(here, "CONFIG", "SET", "script-slow-ms", 100)
        here.ok("EVAL", text, 1, key)
        for _ in range(8):
            here.ok("EVALSHA", sha1(text), 1, key)
        self.assertError(here("EVALSHA", sha1(text).upper(), 1, key, "x"), "NONE left")
        row = self.count(here, "reserve")
        self.assertEqual((row["sha1"], row["calls"], row["errors"]), (sha1(text), 10, 1))
        self.assertEqual(row["shards"], [self.cluster.primary_of(0).addr.encode()])
        self.assertTrue(0 < row["p50_us"] <= row["p99_us"] <= row["max_us"] <= row["total_us"])
        # Those of a pipeline are answered together, and have each their share of the time.
        short = harness.LUA_BUSY + "busy(0.01) return #KEYS"
        began = time.monotonic()
        self.assertEqual(here.pipeline([("EVAL", short, 2, key, key)] * 31), [2] * 31)
        pipeline_us = (time.monotonic() - began) * 1e6
        self.assertLess(self.count(here, sha1(short))["p50_us"], pipeline_us / 4)
        long = harness.LUA_BUSY + "busy(0.1)"

        def named():
            """The log has one such line a second."""
            here.ok("EVAL", long, 1, key)
            return "script %s took" % sha1(long) in self.proxy.log()

        wait_until(named, 10, "the log to name the slow script")
        slow = self.count(here, sha1(long))
        self.assertEqual(slow["slow"], slow["calls"])
        self.assertGreaterEqual(slow["max_us"], 100000)
        here.ok("CONFIG", "RESETSTAT")
        self.assertIsNone(self.count(here, "reserve"))

    def test_a_script_that_takes_too_long_is_ended(self):
        """Its node says soon that it is busy: the metadata service has set that. One that has written goes on."""
        here = self.client()
        key = self.cluster.key(0, "long")
        here.ok("CONFIG", "SET", "script-kill-after", 400)
        self.addCleanup(here, "CONFIG", "SET", "script-kill-after", 0)
        self.assertIn("SCRIPT KILL", here("EVAL", "while true do end", 1, key).text)
        written = "redis.call('SET', KEYS[1], 1) " + harness.LUA_BUSY + "busy(1) return 'written'"
        self.assertEqual(here("EVAL", written, 1, key), b"written")
        wait_until(lambda: "because it has already written" in self.proxy.log(), 5, "the log to say so")

    @pytest.mark.core
    def test_functions_are_at_every_shard(self):
        here, there = self.client(), self.there()
        keys = [self.cluster.key(shard, "f") for shard in range(self.PRIMARIES)]
        here.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY % ("one", "first", "return redis.call('INCR', keys[1])"))
        here.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY % ("two", "odd", "redis.call('INCR', keys[1]) return redis.error_reply('ERR Function not found')"))
        self.cluster.primary_of(1)("FUNCTION", "FLUSH")  # as it would come back without its data
        self.assertEqual(there.pipeline([("FCALL", "first", 1, key) for key in keys + keys]), [1, 1, 2, 2])
        self.assertEqual({library[1] for library in self.cluster.primary_of(1)("FUNCTION", "LIST")}, {b"one", b"two"})
        self.assertError(there("FCALL", "nowhere", 1, keys[0]), "ERR Function not found")
        self.assertError(here("FCALL", "odd", 1, keys[0]), "ERR Function not found")
        self.assertEqual(here("GET", keys[0]), b"3", "a function that ran was called again")
        self.assertEqual(self.count(there, "first")["calls"], 4)
        self.cluster.primary_of(1)("FUNCTION", "FLUSH")
        with self.start_proxy({"workers": 1}).client() as c:
            self.assertEqual(c.pipeline([("MULTI",), ("FCALL", "first", 1, keys[1]), ("EXEC",)])[-1], [3])


class Alone(harness.ProxyTest):
    """Without the metadata service a proxy remembers what it has seen itself."""

    PRIMARIES = 2

    def test_what_this_proxy_has_seen(self):
        c = self.client()
        key = self.cluster.key(1)
        c.ok("SCRIPT", "LOAD", "return 'remembered'")
        for node in self.cluster.nodes:
            node("SCRIPT", "FLUSH")
        self.assertEqual(c("EVALSHA", sha1("return 'remembered'"), 1, key), b"remembered")
        c.ok("SCRIPT", "FLUSH")
        self.assertError(c("EVALSHA", sha1("return 'remembered'"), 1, key), "NOSCRIPT")
