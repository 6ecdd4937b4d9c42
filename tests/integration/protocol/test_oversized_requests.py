"""A request that is too large for a node or for the metadata service fails alone. No shared connection is closed."""

import os
from collections import Counter

import pytest

import harness
import meta_harness
from harness import wait_until

LONG = 600000  # ms; a lease that no test outlives
MB = 1024 * 1024
FITS, TOO_LONG = b"v" * (MB // 2), b"v" * (MB + 1)


class SmallLimitsTest(harness.ProxyTest):
    PRIMARIES = 2
    NODE_TIMEOUT = 60000
    NODE_CONFIG = {"proto-max-bulk-len": "1mb", "client-query-buffer-limit": "3mb"}

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1, meta_harness.LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        cls.DIRECTIVES = {"workers": 1, "request-timeout": 20000, "meta-nodes": cls.meta.addresses(), "meta-secret": meta_harness.SECRET}
        super().setUpClass()
        cls.meta.attach(cls.cluster)

    def setUp(self):
        super().setUp()
        self.c, self.a, self.b = self.client(), self.cluster.key(0), self.cluster.key(1)
        self.c.ok("FLUSHALL")
        wait_until(lambda: self.c("SMOVE", self.a, self.b, "x") == 0, what="cross-slot writes to be enabled")
        self.c.ok("LOCK", "INFO", "any")
        self.c.ok("MGET", self.a, self.b)
        self.servers = [node.client() for node in self.cluster.nodes] + [harness.Client(self.meta.leader().port, password=meta_harness.SECRET)]
        for c in self.servers:
            self.addCleanup(c.close)
        self.before = self.connections()

    def tearDown(self):
        closed = Counter(server for server, _ in self.before - self.connections())
        self.assertEqual(closed - self.probe_timeouts(), Counter(), "connections were closed")

    def probe_timeouts(self):
        """Counts, for each node, the processes that have closed their own health check's connection because the node was slow."""
        logs = [self.proxy.log(), self.meta.leader().log()]
        lines = ["node %s: Connection lost: no reply within 1000ms" % node.addr for node in self.cluster.nodes]
        return Counter({server: sum(line in log for log in logs) for server, line in enumerate(lines)})

    def connections(self):
        """
        Returns the connections to the nodes and to the metadata service. It leaves out those without a command, which the
        failure detector holds only while a node is slow to reply.
        """
        lists = [c.ok("CLIENT", "LIST").splitlines() for c in self.servers]
        return {(i, line.split()[0]) for i, lines in enumerate(lists) for line in lines if b" cmd=NULL " not in line}


@pytest.mark.core
@pytest.mark.ci
class OversizedRequests(SmallLimitsTest):
    def test_a_huge_lock_command(self):
        huge = b"n" * (17 * MB)
        for command in (
            ("LOCK", "ACQUIRE", huge, "OWNER", "a", "PX", LONG),
            ("LOCK", "ACQUIRE", "name", "OWNER", huge, "PX", LONG, "WAIT", LONG, "KEEPALIVE"),
            ("LOCK", "RELEASE", "name", "OWNER", huge),
            ("LOCK", "INFO", *[b"n" * 1000] * 17000),
            ("LOCK", "INFO", *[b"n" * 1000] * 1500),
        ):
            self.assertError(self.c(*command), "ERR")
        self.assertIn("too large for the metadata service", self.c("LOCK", "LIST", *[FITS] * 40).text)
        self.assertGreater(self.c.ok("LOCK", "ACQUIRE", "after", "OWNER", "a", "PX", LONG), 0)

    def test_many_large_lock_commands_at_once(self):
        clients, command = [self.client() for _ in range(32)], harness.encode("LOCK", "ACQUIRE", FITS, "OWNER", FITS, "PX", LONG)
        for c in clients:
            c.send(command[:-2])
        wait_until(lambda: self.c.ok("CLIENT", "LIST").count(b" qbuf=0 ") <= 1, what="the proxy to read the commands")
        with self.proxy.frozen():
            for c in clients:
                c.send(command[-2:])
        for c in clients:
            self.assertError(c.read(), "ERR")

    def test_an_argument_above_the_limit_of_the_nodes(self):
        for command in (
            ("GET", TOO_LONG),
            ("MGET", self.a, TOO_LONG),
            ("PUBLISH", TOO_LONG, "m"),
            ("SUBSCRIBE", TOO_LONG),
            ("SCRIPT", "LOAD", b"return 1 --" + TOO_LONG),
            ("KEYS", TOO_LONG),
            ("SET", self.a, TOO_LONG),
        ):
            self.assertIn("too large for the Redis nodes", self.c(*command).text, command[0])
        self.c.ok("SELECT", 1)  # the stored name is longer
        self.assertIn("too large for the Redis nodes", self.c("GET", b"k" * MB).text)
        self.assertIsNone(self.c("GET", FITS))
        self.assertEqual(self.c("SADD", self.a, *[FITS] * 8), 1)

    def test_a_transaction_above_the_limit_of_the_nodes(self):
        for keys, fitting in (([self.a] * 7, 5), ([self.a, self.b], 1)):
            self.c.ok("MULTI")
            replies = [self.c("SET", key, FITS) for key in keys]
            self.assertEqual(replies[:fitting], [b"QUEUED"] * fitting)
            self.assertIn("transaction is too large", replies[fitting].text)
            self.assertError(self.c("EXEC"), "EXECABORT")
        self.assertEqual(self.c("EXISTS", self.a, self.b), 0)

    def test_a_cross_slot_command_above_the_limit_of_the_nodes(self):
        script = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('SET', KEYS[2], ARGV[2])"
        for command in (("MSETNX", self.a, FITS, self.b, FITS), ("EVAL", script, 2, self.a, self.b, FITS, FITS)):
            self.assertIn("cross-slot command is too large", self.c(*command).text)
        self.assertEqual(self.c("EXISTS", self.a, self.b), 0)
        value = b"v" * (MB * 45 // 100)
        self.assertEqual(self.c("MSETNX", self.a, value, self.b, value), 1)
        self.c.ok("EVAL", script, 2, self.a, self.b, value, value)

    def test_a_cross_slot_script_that_computes_large_values(self):
        script = """local value = string.rep('x', ARGV[1])
            redis.call('SET', KEYS[1], 1)
            for i = 1, 8 do redis.call('HSET', KEYS[2], i, value) end
            return redis.call('HLEN', KEYS[2])"""
        for keys in ((self.a, self.b), (self.b, self.a)):
            for size in (100000, 900000):
                self.c.ok("DEL", *keys)
                self.assertEqual(self.c("EVAL", script, 2, *keys, size), 8)
                self.assertEqual(self.c("HSTRLEN", keys[1], 8), size)
        self.c.ok("DEL", self.a, self.b)
        script = "local s = string.rep('x', 900000) redis.call('SET', KEYS[1], s) return redis.call('HSET', KEYS[2], 'a', s, 'b', s)"
        self.assertEqual(self.c("EVAL", script, 2, self.a, self.b), 2)


@pytest.mark.core
@pytest.mark.ci
class OversizedSteps(SmallLimitsTest):
    """The client's request fits, but what the proxy builds for it does not."""

    def test_a_cross_slot_script_that_reads_more_than_the_limit(self):
        keys = [self.cluster.key(shard, n=n) for n in range(4) for shard in (0, 1)]
        for key in keys:
            self.c.ok("SET", key, FITS)
        count = "local n = 0 for _, key in ipairs(%s) do n = n + #redis.call('GET', key) end "
        for names, numkeys in (("KEYS", len(keys)), ("ARGV", 0)):
            for end in ("return n", "redis.call('SET', 'total', n) return n"):
                self.assertEqual(self.c("EVAL", count % names + end, numkeys, *keys), 4 * MB)
        self.assertEqual(self.c("GET", "total"), b"%d" % (4 * MB))
        self.assertEqual(self.c("DEL", *keys), len(keys))  # none is still locked

    def test_a_cross_slot_command_that_reads_more_than_the_limit(self):
        keys = [self.cluster.key(shard, n=n) for n in range(4) for shard in (0, 1)]
        members = {os.urandom(MB // 2) for _ in keys}  # DUMP cannot compress them
        for key, member in zip(keys, members):
            self.c.ok("SADD", key, member)
        self.assertTrue(set(self.c.ok("SUNION", *keys)) == members)
        self.assertEqual(self.c("SUNIONSTORE", self.a, *keys), len(keys))

    def test_a_value_whose_parts_exceed_the_limit(self):
        elements = [b"small"] * 100 + [os.urandom(MB * 9 // 10) for _ in range(4)]
        for element in elements:
            self.c.ok("RPUSH", self.a, element)
        self.c.ok("RENAME", self.a, self.b)
        self.assertTrue(self.c("LRANGE", self.b, 0, -1) == elements)
        self.assertEqual(self.c("EXISTS", self.a), 0)

    def test_key_names_that_a_step_repeats(self):
        keys = [self.a + str(i) * (MB // 5) for i in range(4)] + [self.b]
        self.assertEqual(self.c("MSETNX", *[word for key in keys for word in (key, 1)]), 1)
        self.c.ok("WATCH", self.a)
        self.c.ok("MULTI")
        for key in keys:
            self.c.ok("INCR", key)
        self.assertEqual(self.c("EXEC"), [2] * len(keys))

    def test_a_script_that_the_proxy_would_embed(self):
        script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1]) --" + "x" * (MB * 6 // 10)
        self.assertEqual([self.c("EVAL", script, 1, self.a, self.b) for _ in range(4)], [1, 2, 3, 4])

    def test_a_script_that_the_proxy_extends(self):
        script = b"return redis.call('GET', 'undeclared') --".ljust(MB, b"x")
        self.assertIn("too large for the Redis nodes", self.c("SCRIPT", "LOAD", script).text)
        digest = self.c.ok("SCRIPT", "LOAD", script[:-1])
        self.c.ok("SELECT", 1)
        self.assertIn("too large for the Redis nodes", self.c("EVALSHA", digest, 1, self.a).text)


@pytest.mark.core
class OversizedStepsWithoutModule(harness.ProxyTest):
    PRIMARIES = 2
    MODULE = False
    NODE_CONFIG = SmallLimitsTest.NODE_CONFIG

    def test_a_read_that_carries_more_than_the_limit(self):
        c, keys = self.client(), [self.cluster.key(shard, n=n) for n in range(4) for shard in (0, 1)]
        members = {os.urandom(MB // 2) for _ in keys}
        for key, member in zip(keys, members):
            c.ok("SADD", key, member)
        self.assertTrue(set(c.ok("SUNION", *keys)) == members)


@pytest.mark.core
class OversizedStepsWithoutLocks(harness.ProxyTest):
    PRIMARIES = 2
    NODE_CONFIG = {"proto-max-bulk-len": "1mb", "client-query-buffer-limit": "1mb"}

    def test_a_watched_transaction_whose_step_exceeds_the_query_buffer(self):
        c, keys = self.client(), [self.cluster.key(0, "k" * (MB // 5), n) for n in range(4)]
        c.ok("WATCH", self.cluster.key(0))
        c.ok("MULTI")
        for key in keys:
            c.ok("INCR", key)
        self.assertRegex(c("EXEC").text, "too large for the Redis nodes .* Nothing was changed")
        self.assertEqual(c("EXISTS", *keys), 0)
