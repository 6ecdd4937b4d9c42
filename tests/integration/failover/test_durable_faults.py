"""`durable` keeps every acknowledged write: after retries, with lagging replicas, and when primaries restart empty."""

import os
import select
import subprocess

import pytest

import harness
from harness import wait_until
from meta_harness import FROZEN_IS_LOST, SECRET, MetaCluster, pairs

BLOCKED = b"may have durable writes that the others lack"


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
        seals = primary.calls("kw.endmark")
        c.cmd(*retry)
        wait_until(lambda: primary.calls("kw.endmark") > seals, 15, "the retry to run")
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
        """Clients must still be able to free memory."""
        key, primary = self.key("set"), self.cluster.primary_of(0)
        self.addCleanup(primary, "CONFIG", "SET", "maxmemory", 0)
        primary("SADD", key, "a", "b", "c")
        command = ("SREM", key, "a")
        self.assertEqual(self.held_until_replicated(command, command, lambda: primary("CONFIG", "SET", "maxmemory", 1)), 0)
        c = self.client()
        self.assertEqual(c.pipeline([("SREM", key, "b"), ("SREM", key, "b")]), [1, 0])
        self.assertError(c("SADD", key, "d"), "OOM")
        self.assertEqual(c("DEL", key), 1)


class Base(harness.ProxyTest):
    """A new cluster for each test. The nodes have no persistence, so they restart empty."""

    META_DIRECTIVES = {}
    REPLICAS = 1
    DURABLE = 1

    @classmethod
    def setUpClass(cls):
        """Skips the shared cluster and proxy."""

    def setUp(self):
        self.cluster = harness.Cluster(self.PRIMARIES, self.REPLICAS, 60000, harness.NO_PERSISTENCE)
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1, {**FROZEN_IS_LOST, **self.META_DIRECTIVES})
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1, "request-timeout": 60000}
        self.proxy = harness.Proxy(None, {**settings, "durable": self.DURABLE})
        self.addCleanup(self.proxy.stop)
        wait_until(self.healthy, 30, "the service to reach every node")

    def healthy(self):
        nodes = [pairs(node) for node in self.meta.leader().keyway("NODES")]
        return harness.replicas_online(self.cluster.nodes) == self.PRIMARIES * self.REPLICAS and all(
            node["reachable"] == 1 and node["failed"] == 0 for node in nodes)

    def primary(self, shard):
        slot = harness.slot_of(self.cluster.key(shard, "w"))
        port = next(entry[2][1] for entry in self.meta.leader().keyway("SLOTS") if entry[0] <= slot <= entry[1])
        return next(node for node in self.cluster.nodes if node.port == port)

    def write(self, shard, value):
        with self.proxy.client() as c:
            wait_until(lambda: c("SET", self.cluster.key(shard, "w"), value) == b"OK", 30, "a durable write")

    def read(self, shard):
        with self.proxy.client() as c:
            return c("GET", self.cluster.key(shard, "w"))

    def blocked(self):
        return any(BLOCKED in text for text in pairs(self.meta.leader().keyway("STATUS"))["warnings"])


class Quorum(Base):
    """The quorum must hold whether or not the lagging replica has left the in-sync set yet."""

    PRIMARIES = 1
    REPLICAS = 2
    META_DIRECTIVES = {"down-after": 60000, "failover-max-loss": -1}

    def diverge(self):
        """Acknowledges a write that only one replica has. Returns the primary, that replica and the frozen other one."""
        primary = self.primary(0)
        lagging, ahead = [node for node in self.cluster.nodes if node is not primary]
        self.write(0, "old")
        wait_until(lambda: all(node("DBSIZE") for node in (lagging, ahead)), 20, "both replicas to have the key")
        lagging.freeze()
        primary("CLIENT", "KILL", "TYPE", "replica")
        self.write(0, "new")
        return primary, ahead, lagging

    def expect_blocked(self, primary):
        wait_until(lambda: self.blocked() or self.primary(0) is not primary, 30, "the leader to decide")
        self.assertIs(self.primary(0), primary, "a replica was promoted without a quorum")

    @pytest.mark.core
    @pytest.mark.long
    def test_waits_for_the_replica_that_has_the_write(self):
        """The guarantee still holds after the setting is disabled and the proxy has stopped."""
        primary, ahead, lagging = self.diverge()
        with self.proxy.client() as c:
            c.ok("CONFIG", "SET", "durable", 0)
        self.proxy.stop()
        ahead.freeze()
        primary.kill()
        lagging.thaw()
        self.expect_blocked(primary)
        ahead.thaw()
        wait_until(lambda: self.primary(0) is ahead, 30, "the up-to-date replica to be promoted")
        self.proxy.start()
        self.assertEqual(self.read(0), b"new")

    def test_restarted_replica_does_not_count_toward_quorum_unless_forced(self):
        primary, ahead, lagging = self.diverge()
        ahead.kill()
        primary.kill()
        ahead.start()
        lagging.thaw()
        self.expect_blocked(primary)
        self.assertEqual(self.meta.leader().keyway("FAILOVER", primary.addr, "FORCE"), b"OK")
        self.assertIs(self.primary(0), lagging)

    def restart_empty(self, primary):
        primary.restart()
        self.assertEqual(primary.info("keyway")["keyway_lease"], "waiting")

    def test_a_restarted_primary_is_replaced_once_its_replicas_respond(self):
        primary, ahead, lagging = self.diverge()
        ahead.freeze()
        self.restart_empty(primary)
        with self.proxy.client() as c:
            c.cmd("GET", self.cluster.key(0, "w"))
            lagging.thaw()
            ahead.thaw()
            self.assertEqual(c.read(60), b"new")
        wait_until(lambda: self.primary(0) is ahead, 30, "the up-to-date replica to be promoted")

    @pytest.mark.core
    @pytest.mark.long
    def test_replicas_do_not_copy_a_restarted_primary(self):
        """The primary is configured to start a full sync immediately, and the leader restarts in the meantime."""
        primary, ahead, lagging = self.diverge()
        ahead.freeze()
        self.restart_empty(primary)
        lagging.thaw()
        wait_until(lambda: "has no lease" in lagging.log_tail(100), 30, "the reachable replica to be turned away")
        self.meta.leader().kill()
        ahead.thaw()
        wait_until(lambda: "has no lease" in ahead.log_tail(100), 30, "the other replica to be turned away")
        self.meta.heal()
        wait_until(lambda: self.primary(0) is ahead, 30, "the up-to-date replica to be promoted")
        self.assertEqual(self.read(0), b"new")
        wait_until(self.healthy, 60, "the shard to recover")

    def test_force_releases_a_restarted_primary_without_reachable_replicas(self):
        primary, ahead, _ = self.diverge()
        ahead.freeze()
        self.restart_empty(primary)
        wait_until(lambda: int(primary.info("server")["uptime_in_seconds"]) >= 5, 30, "the restart to be in the past")
        self.assertEqual(pairs(self.meta.leader().keyway("STATUS"))["unavailable_slots"], 16384)
        with self.meta.raw() as c:
            wait_until(lambda: "may have more data" in c("KEYWAY", "FAILOVER", primary.addr, "FORCE").text, 30, "the warning")
            self.assertEqual(primary.info("keyway")["keyway_lease"], "waiting")
        command = [harness.bin_path("keyway-cli"), "failover", "1", "--force", "--to", primary.addr, "--meta", self.meta.leader().addr]
        self.assertIn("Kept " + primary.addr, subprocess.check_output(command, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, text=True))
        self.assertIsNone(self.read(0))


class PowerFailure(Base):
    def test_two_of_three_primaries_return_empty(self):
        primaries = [self.primary(0), self.primary(1)]
        for shard in (0, 1):
            self.write(shard, "kept")
        for node in primaries:
            node.freeze()
        wait_until(lambda: self.meta.leader().keyway("OPS"), 30, "the first failover to start")
        for node in primaries:
            node.kill()
        for node in primaries:
            node.start()
        wait_until(self.healthy, 60, "the shards to recover")
        self.assertEqual([self.read(0), self.read(1)], [b"kept", b"kept"])


class MetadataRestart(Base):
    PRIMARIES = 1
    META_DIRECTIVES = {"down-after": 60000}

    def test_primary_restart_is_detected_after_service_restart(self):
        primary = self.primary(0)
        self.write(0, "kept")
        self.meta.leader().kill()
        primary.restart()
        self.meta.heal()
        wait_until(lambda: self.primary(0) is not primary, 30, "the replica to be promoted")
        self.assertEqual(self.read(0), b"kept")


class Registration(Base):
    PRIMARIES = 1
    DURABLE = 0

    def test_durable_writes_require_registration(self):
        self.write(0, "plain")
        for node in self.meta.nodes:
            node.kill()
        with self.proxy.client() as c:
            c.ok("CONFIG", "SET", "durable", 1, "request-timeout", 300)
            reply = c("SET", self.cluster.key(0, "w"), "durable")
            self.assertError(reply, "NOREPLICAS")
            self.assertIn("cannot register", reply.text)
            c.ok("CONFIG", "SET", "request-timeout", 60000)
            c.cmd("SET", self.cluster.key(0, "w"), "durable")
            self.meta.heal()
            self.assertEqual(c.read(60), b"OK")
        self.assertIsNotNone(self.meta.leader().keyway("GET", "families", "durable-1"))
