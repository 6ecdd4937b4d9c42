"""A loaded script runs on every proxy and shard, across restarts, until SCRIPT FLUSH. Function libraries exist on every
shard. The tests use two proxies that share only the metadata service, and one proxy without it.
"""

import hashlib
import re
import select
import time

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs

GOSSIP_MS = 60000  # leaves failover to the metadata service
LIBRARY = "#!lua name=%s\nredis.register_function('%s', function(keys, args) %s end)"


def sha1(text):
    return hashlib.sha1(text.encode()).hexdigest()


class TwoProxies(harness.ProxyTest):
    PRIMARIES = 2
    REPLICAS = 1

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(cls.PRIMARIES, cls.REPLICAS, GOSSIP_MS)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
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

    def connect(self, proxy=None):
        c = (proxy or self.other).client()
        self.addCleanup(c.close)
        return c

    def flush_node_caches(self):
        """Flushes every node's script cache, as a restart would."""
        for node in self.cluster.live_nodes():
            node("SCRIPT", "FLUSH")

    def run_on_each_shard(self, client, digest, command="EVALSHA"):
        """Returns a script's reply from each shard."""
        return [client(command, digest, 1, self.cluster.key(shard)) for shard in range(self.PRIMARIES)]

    def count(self, client, digest_or_name):
        """Returns a script's row in KEYWAY SCRIPTS, or None."""
        rows = [pairs(row) for row in client.ok("KEYWAY", "SCRIPTS", -1)]
        return next((row for row in rows if digest_or_name in (row["sha1"], row["name"])), None)


@pytest.mark.ci
class Registry(TwoProxies):
    @pytest.mark.core
    def test_loaded_script_runs_on_other_proxy(self):
        first, second = self.client(), self.connect()
        digest = first.ok("SCRIPT", "LOAD", "return 'loaded'").decode()
        self.assertEqual(digest, sha1("return 'loaded'"))
        self.flush_node_caches()
        self.assertEqual(second("SCRIPT", "EXISTS", digest, "0" * 40), [1, 0])
        self.assertEqual(self.run_on_each_shard(second, digest.upper()), [b"loaded"] * 2)
        self.flush_node_caches()
        self.assertEqual(self.run_on_each_shard(second, digest), [b"loaded"] * 2)
        self.assertEqual(self.run_on_each_shard(first, digest), [b"loaded"] * 2)

    def test_script_that_another_proxy_has_just_loaded_does_not_fail_halfway(self):
        """The second proxy has just learned that the service does not have the script."""
        first, second, keys = self.client(), self.connect(), (self.cluster.key(0, "loaded"), self.cluster.key(1, "loaded"))
        wait_until(lambda: self.other.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes to be enabled")
        for n in range(1, 21):
            text = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1]) -- %d" % n
            self.assertError(second("EVALSHA", sha1(text), 1, *keys), "NOSCRIPT")
            self.assertEqual(first("SCRIPT", "LOAD", text), sha1(text).encode())
            self.assertEqual(second("EVALSHA", sha1(text), 1, *keys), n)
            # An EVALSHA that is already on its way must not find the script either.
            self.assertEqual([self.cluster.primary_of(shard)("SCRIPT", "EXISTS", sha1(text)) for shard in range(2)], [[0], [0]])

    def test_script_that_does_not_compile_is_not_shared(self):
        c, leader = self.client(), self.meta.leader()
        for text in ("redis.call('GET', ARGV[1]) if", "break"):
            with self.cluster.primary_of(0).client() as node:
                self.assertEqual(c("SCRIPT", "LOAD", text).text, node("SCRIPT", "LOAD", text).text)
            wait_until(lambda text=text: leader.keyway("SCRIPTS", "GET", sha1(text)) is None, what="the script to be removed")
            self.assertEqual(c("SCRIPT", "EXISTS", sha1(text)), [0])

    @pytest.mark.core
    def test_evaluated_script_runs_on_other_proxy(self):
        """EVAL shares its script in the background. It then runs on another proxy and shard, and in a transaction."""
        first, second = self.client(), self.connect()
        leader = self.meta.leader()

        def evaluate(text):
            first.ok("EVAL", text, 1, self.cluster.key(0))
            wait_until(lambda: leader.keyway("SCRIPTS", "GET", sha1(text)) == text.encode(), 10, "the script to be shared")

        for n in range(20):
            text = "return 'evaluated %d'" % n
            evaluate(text)
            self.assertEqual(second("EVALSHA", sha1(text), 1, self.cluster.key(1)), text[8:-1].encode())
        key = self.cluster.key(0)
        evaluate("return 'in a transaction'")
        self.flush_node_caches()
        second.pipeline([("MULTI",), ("EVALSHA", sha1("return 'in a transaction'"), 1, key)])
        self.assertEqual(second("EXEC"), [b"in a transaction"])

    def test_a_pipeline_keeps_its_order(self):
        first, second = self.client(), self.connect()
        key = self.cluster.key(1, "order")
        text = "return redis.call('APPEND', KEYS[1], 'b')"
        first.ok("SCRIPT", "LOAD", text)
        self.flush_node_caches()
        replies = second.pipeline([("SET", key, "a"), ("EVALSHA", sha1(text), 1, key), ("APPEND", key, "c"), ("GET", key)])
        self.assertEqual(replies, [b"OK", 2, 3, b"abc"])

    def test_script_survives_failover_and_reaches_new_proxy(self):
        first = self.client()
        digest = first.ok("SCRIPT", "LOAD", "return 'survived'").decode()
        self.assertEqual(self.run_on_each_shard(self.connect(), digest), [b"survived"] * 2)
        self.meta.wait_in_sync()
        old = self.cluster.primary_of(0)
        old.kill()
        # The proxy may not have noticed the failure yet, so a script that can write would be in doubt.
        self.assertEqual(self.run_on_each_shard(self.connect(), digest, "EVALSHA_RO"), [b"survived"] * 2)
        fresh = self.new_proxy()
        self.addCleanup(fresh.stop)
        self.assertEqual(self.run_on_each_shard(self.connect(fresh), digest), [b"survived"] * 2)
        old.start()

    def test_flush_applies_to_all_proxies(self):
        first, second = self.client(), self.connect()
        key = self.cluster.key(0)
        for n in range(10):
            text = "return 'flushed %d'" % n
            digest = sha1(text)
            if n % 2:
                second.ok("EVAL", text, 1, key)
            else:
                first.ok("SCRIPT", "LOAD", text)
            self.assertEqual(second("EVALSHA", digest, 1, key), text[8:-1].encode())
            self.assertEqual(first("SCRIPT", "FLUSH", *(["ASYNC"] if n % 3 else [])), b"OK")
            for client in (second, first):
                self.assertError(client("EVALSHA", digest, 1, key), "NOSCRIPT")
                self.assertEqual(client("SCRIPT", "EXISTS", digest), [0])
        self.assertError(first("SCRIPT", "FLUSH", "NOW"), "ERR")
        self.assertEqual(second.ok("EVAL", text, 1, key), b"flushed 9")
        self.assertEqual(first("EVALSHA", digest, 1, key), b"flushed 9")

    @pytest.mark.core
    def test_shared_scripts_run_in_numbered_databases(self):
        """In a numbered database, the nodes run a rewritten version of the script."""
        first, second = self.client(), self.connect()
        text = "for i, k in ipairs(KEYS) do redis.call('SET', k .. ':x', i) end return redis.call('GET', KEYS[1] .. ':x')"
        first.ok("SCRIPT", "LOAD", text)
        self.flush_node_caches()
        second.ok("SELECT", 3)
        self.assertEqual(second("EVALSHA", sha1(text), 2, "a", "b"), b"1")
        self.assertEqual(second("GET", "b:x"), b"2")

    def test_a_half_closed_connection_gets_its_replies(self):
        first = self.client()
        digest = first.ok("SCRIPT", "LOAD", "return 'to the end'")
        fresh = self.new_proxy()
        self.addCleanup(fresh.stop)
        second = self.connect(fresh)
        second.send(harness.encode("EVALSHA", digest, 1, "k") + harness.encode("SCRIPT", "LOAD", "return 'last'"))
        second.sock.shutdown(1)
        self.assertEqual(second.read_n(2), [b"to the end", sha1("return 'last'").encode()])

    def test_script_stats(self):
        first = self.client()
        key = self.cluster.key(0, "took")
        text = "-- name: reserve\nif ARGV[1] then return redis.error_reply('NONE left') end return 1"
        first.ok("EVAL", text, 1, key)
        for _ in range(8):
            first.ok("EVALSHA", sha1(text), 1, key)
        self.assertError(first("EVALSHA", sha1(text).upper(), 1, key, "x"), "NONE left")
        row = self.count(first, "reserve")
        self.assertEqual((row["sha1"], row["calls"], row["errors"]), (sha1(text), 10, 1))
        self.assertEqual(row["shards"], [self.cluster.primary_of(0).addr.encode()])
        self.assertTrue(0 < row["p50_us"] <= row["p99_us"] <= row["max_us"] <= row["total_us"])
        # Pipelined scripts reply together, and each is charged its share of the time.
        short = harness.LUA_BUSY + "busy(0.01) return #KEYS"
        started = time.monotonic()
        self.assertEqual(first.pipeline([("EVAL", short, 2, key, key)] * 31), [2] * 31)
        pipeline_us = (time.monotonic() - started) * 1e6
        self.assertLess(self.count(first, sha1(short))["p50_us"], pipeline_us / 4)
        long = harness.LUA_BUSY + "busy(0.15)"

        def logged():
            """The warning is rate-limited to one per second."""
            first.ok("EVAL", long, 1, key)
            return "script %s took" % sha1(long) in self.proxy.log()

        wait_until(logged, 10, "the log to name the slow script")
        slow = self.count(first, sha1(long))
        wait_until(lambda: self.count(first, sha1(long))["slow"] == slow["calls"], 10, "the node's slow log to be read")
        self.assertGreaterEqual(slow["max_us"], 100000)
        first.ok("CONFIG", "RESETSTAT")
        self.assertIsNone(self.count(first, "reserve"))

    def test_long_running_script_is_killed(self):
        """The metadata service makes the node report BUSY early. A script that has written is not killed."""
        first = self.client()
        key = self.cluster.key(0, "long")
        first.ok("CONFIG", "SET", "script-kill-after", 400)
        self.addCleanup(first, "CONFIG", "SET", "script-kill-after", 0)
        self.assertIn("SCRIPT KILL", first("EVAL", "while true do end", 1, key).text)
        written = "redis.call('SET', KEYS[1], 1) repeat until redis.call('INFO', 'errorstats'):find('UNKILLABLE') return 'written'"
        self.assertEqual(first("EVAL", written, 1, key), b"written")
        wait_until(lambda: "because it has already written" in self.proxy.log(), 5, "the log message")

    @pytest.mark.core
    def test_script_that_starts_late_is_killed(self):
        client, node = self.client(), self.cluster.primary_of(0)
        client.ok("CONFIG", "SET", "script-kill-after", 400)
        self.addCleanup(self.client(), "CONFIG", "SET", "script-kill-after", 0)
        kills = node.calls("script|kill")
        node("CLIENT", "PAUSE", 20000, "WRITE")
        client.cmd("EVAL", "while true do end", 1, self.cluster.key(0, "late"))
        wait_until(lambda: node.calls("script|kill") > kills, what="a kill that finds no script")
        node("CLIENT", "UNPAUSE")
        self.assertIn("SCRIPT KILL", client.read().text)

    @pytest.mark.core
    @pytest.mark.long
    def test_slow_reader_does_not_cause_kills(self):
        """Its script has finished, so a kill could only stop the script of another client."""
        client, admin, node = self.client(), self.client(), self.cluster.primary_of(0)
        key = self.cluster.key(0, "large")
        client.ok("SETRANGE", key, 40 << 20, "x")
        self.addCleanup(node, "DEL", key)
        client.cmd("EVAL", "return redis.call('GET', KEYS[1])", 1, key)
        self.assertTrue(select.select([client.sock], [], [], 30)[0])
        kills, start = node.calls("script|kill"), time.monotonic()
        admin.ok("CONFIG", "SET", "script-kill-after", 400)
        self.addCleanup(admin, "CONFIG", "SET", "script-kill-after", 0)
        wait_until(lambda: time.monotonic() > start + 2, what="the limit to pass several times")
        self.assertEqual(node.calls("script|kill"), kills)

    @pytest.mark.core
    def test_functions_exist_on_every_shard(self):
        first, second = self.client(), self.connect()
        keys = [self.cluster.key(shard, "f") for shard in range(self.PRIMARIES)]
        first.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY % ("one", "first", "return redis.call('INCR', keys[1])"))
        first.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY % ("two", "odd", "redis.call('INCR', keys[1]) return redis.error_reply('ERR Function not found')"))
        self.cluster.primary_of(1)("FUNCTION", "FLUSH")  # simulates a restart without data
        self.assertEqual(second.pipeline([("FCALL", "first", 1, key) for key in keys + keys]), [1, 1, 2, 2])
        with self.start_proxy({"workers": 1, **harness.unreachable_service()}).client() as c:
            self.assertEqual(c("FCALL_RO", "first", 1, keys[1]).text[:19], "ERR Can not execute")
            wait_until(lambda: {row[1] for row in self.cluster.primary_of(1)("FUNCTION", "LIST")} >= {b"one", b"two"}, what="the copy")
        self.assertError(second("FCALL", "nowhere", 1, keys[0]), "ERR Function not found")
        self.assertError(first("FCALL", "odd", 1, keys[0]), "ERR Function not found")
        self.assertEqual(first("GET", keys[0]), b"3", "a function that ran was called again")
        self.assertEqual(self.count(second, "first")["calls"], 4)
        self.cluster.primary_of(1)("FUNCTION", "FLUSH")
        with self.start_proxy({"workers": 1, **harness.unreachable_service()}).client() as c:
            self.assertEqual(c.pipeline([("MULTI",), ("FCALL", "first", 1, keys[1]), ("EXEC",)])[-1], [3])

    def load_and_list(self, name):
        """Loads a library, and has a proxy list it on each shard. Returns a client of that proxy, and a call on the last shard."""
        client = self.connect()
        client.ok("FUNCTION", "LOAD", LIBRARY % (name, name, "return 1"))
        for shard in range(self.PRIMARIES):
            call, node = ("FCALL", name, 1, self.cluster.key(shard, name)), self.cluster.primary_of(shard)
            stamps = node.calls("kw.libraries")
            wait_until(lambda: client(*call) == 1 and node.calls("kw.libraries") > stamps, what="a listing")
        return client, call

    @pytest.mark.core
    @pytest.mark.long
    def test_a_shard_gets_back_a_library_that_the_proxy_knows(self):
        client, call = self.load_and_list("known")
        node = self.cluster.primary_of(1)
        node("FUNCTION", "DELETE", "known")
        wait_until(lambda: client(*call) == 1 and node("FUNCTION", "LIST", "LIBRARYNAME", "known"), what="the copy")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_copy_does_not_undo_a_deletion_that_one_shard_delays(self):
        client, call = self.load_and_list("deleted")
        deleter, paused, other = self.client(), self.cluster.primary_of(0), self.cluster.primary_of(1)
        paused("CLIENT", "PAUSE", 60000, "WRITE")
        self.addCleanup(paused, "CLIENT", "UNPAUSE")
        deleter.cmd("FUNCTION", "DELETE", "deleted")
        wait_until(lambda: not other("FUNCTION", "LIST", "LIBRARYNAME", "deleted"), what="the deletion on one shard")

        def count_postponed():
            client.cmd(*call)
            return len(re.findall(rb"flags=b .* cmd=function", paused("CLIENT", "LIST")))

        postponed = count_postponed()
        wait_until(lambda: count_postponed() > postponed, what="the repair to reach the paused shard")
        paused("CLIENT", "UNPAUSE")
        self.assertEqual(deleter.read(), b"OK")
        self.assertEqual([node("FUNCTION", "LIST", "LIBRARYNAME", "deleted") for node in (paused, other)], [[], []])
        self.assertError(deleter(*call), "ERR Function not found")


class ServiceOutage(TwoProxies):
    REPLICAS = 0

    def test_a_script_that_cannot_be_fetched_does_not_run_unanalyzed(self):
        """The nodes have the script, but it would fail at its second key, after it has written the first."""
        first, second, keys = self.client(), self.connect(), (self.cluster.key(0, "unfetched"), self.cluster.key(1, "unfetched"))
        digest = first.ok("SCRIPT", "LOAD", "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])")
        second.ok("MGET", *keys)  # a proxy that starts slowly replies to PING before it has the slot map
        self.meta.nodes[0].kill()
        self.assertError(second("EVALSHA", digest, 1, *keys), "NOSCRIPT")
        self.assertEqual(second("MGET", *keys), [None, None])


class WithoutService(harness.ProxyTest):
    """Without the metadata service, a proxy remembers only the scripts that it has seen."""

    PRIMARIES = 2

    def test_proxy_reloads_scripts_it_has_seen(self):
        c = self.client()
        key = self.cluster.key(1)
        c.ok("SCRIPT", "LOAD", "return 'remembered'")
        for node in self.cluster.nodes:
            node("SCRIPT", "FLUSH")
        self.assertEqual(c("EVALSHA", sha1("return 'remembered'"), 1, key), b"remembered")
        c.ok("SCRIPT", "FLUSH")
        self.assertError(c("EVALSHA", sha1("return 'remembered'"), 1, key), "NOSCRIPT")
