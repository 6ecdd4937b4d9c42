"""`durable` keeps every acknowledged write: after retries, with lagging replicas, and when primaries restart empty."""

import select

import pytest

import harness
from harness import wait_until


class Retries(harness.ProxyTest):
    """The first attempt ran on another connection, and the replica does not have it."""

    PRIMARIES = 1
    REPLICAS = 1
    NODE_TIMEOUT = 60000
    DIRECTIVES = {"workers": 1, "durable": 1, "request-timeout": 600000}

    def key(self, name):
        return "%s:%s" % (self._testMethodName, name)

    def held_until_replicated(self, first, retry, before_retry=lambda: None):
        """Returns the reply to `retry`, after checking that it waits for the frozen replica."""
        primary, c = self.cluster.primary_of(0), self.client()
        replica = self.cluster.replicas_of(primary)[0]
        wait_until(lambda: c("SET", self.key("probe"), 1) == b"OK", 30, "a durable write")
        self.addCleanup(replica.thaw)
        replica.freeze()
        primary(*first)
        before_retry()
        c.cmd(*retry)

        def answered():
            return bool(select.select([c.sock], [], [], 0)[0])

        wait_until(lambda: answered() or primary.info("clients")["blocked_clients"] == "1", 15, "the retry to run")
        self.assertFalse(select.select([c.sock], [], [], 0.3)[0], "the reply should wait for the replica")
        replica.thaw()
        return c.read()

    @pytest.mark.core
    def test_a_write_that_changes_nothing(self):
        command = ("SADD", self.key("set"), "member")
        self.assertEqual(self.held_until_replicated(command, command), 0)

    def test_an_error_that_reveals_the_first_attempt(self):
        command = ("XGROUP", "CREATE", self.key("stream"), "group", "$", "MKSTREAM")
        self.assertError(self.held_until_replicated(command, command), "BUSYGROUP")

    def test_a_script_that_writes_and_fails(self):
        script = ("EVAL", "redis.call('INCR', KEYS[1]) return redis.error_reply('LIMIT reached')", 1, self.key("n"))
        self.assertError(self.held_until_replicated(("PING",), script), "LIMIT")

    @pytest.mark.core
    def test_above_maxmemory(self):
        """The node rejects the barrier, but clients must still be able to free memory."""
        key, primary = self.key("set"), self.cluster.primary_of(0)
        self.addCleanup(primary, "CONFIG", "SET", "maxmemory", 0)
        primary("SADD", key, "a", "b", "c")
        command = ("SREM", key, "a")
        self.assertEqual(self.held_until_replicated(command, command, lambda: primary("CONFIG", "SET", "maxmemory", 1)), 0)
        c = self.client()
        self.assertEqual(c.pipeline([("SREM", key, "b"), ("SREM", key, "b")]), [1, 0])
        self.assertError(c("SADD", key, "d"), "OOM")
        self.assertEqual(c("DEL", key), 1)
