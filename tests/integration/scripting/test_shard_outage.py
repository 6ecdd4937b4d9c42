"""Commands that need only one healthy shard do not wait for a shard that is frozen or down."""

import hashlib
import time

import pytest

import harness
from meta_harness import SECRET, MetaCluster

LIBRARY = "#!lua name=outage\nredis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)"
STARTUP_COMMANDS = [
    ("ROLE",), ("INFO",), ("TIME",), ("CONFIG", "GET", "maxmemory-policy"), ("COMMAND", "COUNT"), ("COMMAND", "DOCS", "get"),
    ("MODULE", "LIST"), ("FUNCTION", "LIST"), ("EVAL", "return redis.call('TIME')", 0), ("SCRIPT", "EXISTS", "0" * 40),
]  # fmt: skip


class ShardOutage(harness.ProxyTest):
    """A request that waits for the shard outlasts the client's timeout."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 0)  # the other two primaries remain a majority
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1, {"down-after": 60000})  # the proxies must notice by themselves
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.DIRECTIVES = {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 1, "request-timeout": 60000}
        cls.proxy = harness.Proxy(None, cls.DIRECTIVES)

    def connect(self):
        """Returns a client of a new proxy, which knows nothing about the nodes' health or about scripts."""
        proxy = harness.Proxy(None, self.DIRECTIVES)
        self.addCleanup(proxy.stop)
        c = proxy.client(timeout=10)
        self.addCleanup(c.close)
        return c

    def check_scripts(self, fail, recover):
        for shard in range(3):
            node, text = self.cluster.primary_of(shard), "return '%s %d'" % (self.id(), shard)
            digest = hashlib.sha1(text.encode()).hexdigest().encode()
            first, second = self.connect(), self.connect()
            fail(node)
            try:
                self.assertEqual(first("SCRIPT", "LOAD", text), digest)
                self.assertError(first("SCRIPT", "LOAD", "return ("), "ERR Error compiling script")
                self.assertEqual(first("SCRIPT", "EXISTS", digest, "0" * 40), [1, 0])
                self.assertEqual(first("EVALSHA", digest, 1, self.cluster.key((shard + 1) % 3)), text[8:-1].encode())
                for command in STARTUP_COMMANDS:
                    first.ok(*command)
            finally:
                recover(node)
            self.cluster.wait_ok()
            for c in (second, first):
                self.assertEqual(c("EVALSHA", digest, 1, self.cluster.key(shard)), text[8:-1].encode())

    @pytest.mark.core
    @pytest.mark.long
    def test_script_loads_while_a_shard_is_frozen(self):
        self.check_scripts(harness.Server.freeze, harness.Server.thaw)

    def test_script_loads_while_a_shard_is_down(self):
        self.check_scripts(harness.Server.kill, harness.Server.restart)

    @pytest.mark.core
    @pytest.mark.long
    def test_script_is_found_while_the_leader_stalls(self):
        first, second, leader = self.connect(), self.connect(), self.meta.leader()
        digest = first.ok("SCRIPT", "LOAD", "return 'found'")
        self.cluster.primary_of(0)("SCRIPT", "FLUSH")
        leader.stop()
        try:
            second.cmd("EVALSHA", digest, 1, self.cluster.key(0))
            time.sleep(0.8)  # the length of the stall
        finally:
            leader.cont()
        self.assertEqual(second.read(), b"found")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_function_call_depends_only_on_its_own_shard(self):
        """The proxy checks the functions ten times per second. A slow command on another shard must not delay that."""
        self.client().ok("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        for shard in range(3):
            c, node = self.connect(), self.cluster.primary_of(shard)
            wanted = node.calls("kw.libraries") + 5

            def has_refreshed():
                c.ok("FCALL", "count", 1, self.cluster.key(shard))
                return node.calls("kw.libraries") >= wanted

            harness.wait_until(has_refreshed, 10, "five checks on the call's shard")

    def test_first_command_finds_a_responsive_shard(self):
        self.client().ok("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        for shard in range(3):
            node, call = self.cluster.primary_of(shard), ("FCALL", "count", 1, self.cluster.key((shard + 1) % 3))
            node.freeze()
            try:
                for commands in [[command] for command in STARTUP_COMMANDS] + [[call], [("MULTI",), call, ("EXEC",)]]:
                    self.assertNoErrors(self.connect().pipeline(commands))
            finally:
                node.thaw()
