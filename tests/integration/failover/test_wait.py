"""WAIT, WAITAOF and `durable` confirm only writes that the current primary has."""

import os
import signal
import time

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs
from restart_harness import upgrade

NEVER_MS = 600000
CLOCK_SHIM = harness.bin_path("libclock_shim.so")


def is_waiting(node):
    return node.info("clients")["blocked_clients"] != "0"


def wait_synced(primary, count):
    wait_until(lambda: harness.replicas_online([primary]) == count, 30, "the replicas to be online")


def cut_replication(primary, replicas):
    """The replicas stay reachable, but get no more writes until resume_replication()."""
    for replica in replicas:
        replica("CONFIG", "SET", "masterauth", "wrong")
    primary("CLIENT", "KILL", "TYPE", "replica")


def resume_replication(replicas):
    for replica in replicas:
        replica("CONFIG", "SET", "masterauth", replica.password)


class Base(harness.ProxyTest):
    PRIMARIES = 1
    NODE_TIMEOUT = NEVER_MS
    DIRECTIVES = {"workers": 1, "request-timeout": NEVER_MS}

    def assert_lost(self, reply):
        self.assertError(reply, "INDOUBT")
        self.assertIn("Earlier writes may be lost", reply.text)

    def take_over(self, new, old):
        """Promotes `new` at once, and waits until `old` has discarded its own data."""
        wait_until(self.cluster.epochs_settled, 30, "the epochs to settle")
        new("CLUSTER", "FAILOVER", "TAKEOVER")
        wait_until(lambda: old.info("replication").get("master_link_status") == "up", 30, "the old primary to follow")


class Unplanned(Base):
    """The test promotes the replicas itself, so that it decides which writes are lost."""

    REPLICAS = 2

    def setUp(self):
        self.cluster.heal()
        self.primary = self.cluster.primary_of(0)
        self.replicas = [node for node in self.cluster.nodes if node is not self.primary]
        wait_synced(self.primary, 2)
        self.c = self.client()
        wait_until(lambda: self.c.pipeline([("SET", "k", "old"), ("WAIT", 2, 100)])[1] == 2, 30, "a replicated write")

    @pytest.mark.core
    def test_failover_loses_the_write(self):
        reader, blocked, other = self.client(), self.client(), self.client()
        cut_replication(self.primary, self.replicas)
        for client in (self.c, blocked, other):
            client.ok("SET", "k", "new")
        reader.ok("GET", "k")
        blocked.cmd("WAIT", 3, 0)
        wait_until(lambda: is_waiting(self.primary), what="WAIT to block")
        self.primary.kill()
        resume_replication(self.replicas)
        self.replicas[0]("CLUSTER", "FAILOVER", "TAKEOVER")
        self.assert_lost(blocked.read())
        self.assertEqual(reader("WAIT", 1, 0), 1)
        for _ in range(2):
            self.assert_lost(self.c("WAIT", 1, 0))
        self.assertEqual(self.c("GET", "k"), b"old")
        self.assertEqual(self.c.pipeline([("SET", "k", "again"), ("WAIT", 1, 0)]), [b"OK", 1])
        other.ok("SET", "later", 1)
        has_waitaof = harness.server_release() != "redis-7.0"
        self.assert_lost(other("WAITAOF", 0, 0, 0) if has_waitaof else other("WAIT", 0, 0))

    def test_blocked_wait_on_a_host_that_has_just_booted(self):
        """The proxy cancels the WAIT by making it time out, although the host's uptime is less than request-timeout."""
        if not os.path.exists(CLOCK_SHIM):
            self.skipTest("this build cannot preload the clock shim")
        env = dict(os.environ, LD_PRELOAD=CLOCK_SHIM, CLOCK_SHIM_BOOT_S=str(int(time.monotonic()) - 1))
        with self.start_proxy(self.DIRECTIVES, env=env).client() as blocked:
            wait_until(lambda: blocked("SET", "k", "old") == b"OK", 30, "the proxy to find the primary")
            cut_replication(self.primary, self.replicas)
            blocked.ok("SET", "k", "new")
            blocked.cmd("WAIT", 3, 0)
            wait_until(lambda: is_waiting(self.primary), what="WAIT to block")
            self.primary.kill()
            resume_replication(self.replicas)
            self.replicas[0]("CLUSTER", "FAILOVER", "TAKEOVER")
            self.assert_lost(blocked.read())


class Restarted(Base):
    NODE_CONFIG = harness.NO_PERSISTENCE

    def test_restart_loses_the_write(self):
        c, primary = self.client(), self.cluster.nodes[0]
        c.ok("SET", "k", 1)
        primary("CLIENT", "KILL", "TYPE", "normal")
        self.assertEqual(c("WAIT", 0, 0), 0, "a broken connection loses nothing")
        primary.restart()
        later = self.client()
        self.assertEqual(later.pipeline([("SET", "later", 1), ("WAIT", 0, 0)]), [b"OK", 0])
        self.assert_lost(c("WAIT", 0, 0))

    def test_hot_restart_keeps_track_of_the_writes(self):
        primary, proxy = self.cluster.nodes[0], self.start_proxy(self.DIRECTIVES)
        with proxy.client() as before, proxy.client() as after, proxy.client() as safe:
            before.ok("SET", "k", 1)
            primary.restart()
            for client in (after, safe):
                client.ok("SET", "k", 2)
            self.assertEqual(upgrade(proxy).wait(60 * harness.TIME_SCALE), 0)
            self.assert_lost(before("WAIT", 0, 0))
            self.assertEqual(safe("WAIT", 0, 0), 0)
            primary.restart()
            self.assert_lost(after("WAIT", 0, 0))

    def test_first_replica_changes_only_the_replication_id(self):
        c, primary = self.client(), self.cluster.nodes[0]
        c.ok("SET", "k", 1)
        primary("DEBUG", "CHANGE-REPL-ID")
        self.assertEqual(c("WAIT", 0, 0), 0)


class Repromoted(Base):
    """The primary is demoted and promoted again during a WAIT. Valkey 9 keeps it blocked, and then counts the replica."""

    REPLICAS = 1

    def lose_write(self, send, has_run, proxy_notices):
        primary = self.cluster.primary_of(0)
        replica = next(node for node in self.cluster.nodes if node is not primary)
        wait_synced(primary, 1)
        proxy = self.start_proxy({**self.DIRECTIVES, "durable": 1})
        with proxy.client() as c:
            wait_until(lambda: c("SET", "k", "old") == b"OK", 30, "a durable write")
            cut_replication(primary, [replica])
            send(c)
            wait_until(lambda: has_run(primary), what="the command to run")
            if not proxy_notices:
                proxy.proc.send_signal(signal.SIGSTOP)
            try:
                self.take_over(replica, primary)
                resume_replication([replica])
                self.take_over(primary, replica)
                # The replica must acknowledge an offset beyond that of the lost write.
                primary("SET", "filler", "x" * 10000)
                wait_until(lambda: not is_waiting(primary), what="the node to end the WAIT")
            finally:
                proxy.proc.send_signal(signal.SIGCONT)
            reply = c.read()
        return reply, primary("GET", "k")

    @pytest.mark.core
    @pytest.mark.long
    def test_durable(self):
        for proxy_notices in (False, True):
            reply, value = self.lose_write(lambda c: c.cmd("SET", "k", "new"), lambda primary: primary("GET", "k") == b"new", proxy_notices)
            if reply == b"OK":  # The proxy has asked the first successor in time, which proved that it may resend the write.
                self.assertEqual(value, b"new")
            else:
                self.assertError(reply, "INDOUBT")

    @pytest.mark.core
    @pytest.mark.long
    def test_wait(self):
        def send(c):
            c.ok("CONFIG", "SET", "durable", 0)
            c.ok("SET", "k", "new")
            c.cmd("WAIT", 1, 0)

        for proxy_notices in (False, True):
            reply, value = self.lose_write(send, is_waiting, proxy_notices)
            self.assert_lost(reply)
            self.assertEqual(value, b"old")


class EmptyShard(Base):
    REPLICAS = 1

    def test_write_to_the_first_slot_of_a_shard(self):
        c, primary = self.client(), self.cluster.primary_of(0)
        wait_synced(primary, 1)
        unredirected = self.start_proxy(self.DIRECTIVES).client()
        self.addCleanup(unredirected.close)
        self.assertEqual(unredirected.pipeline([("FLUSHALL",), ("WAIT", 1, 0)]), [b"OK", 1])
        with harness.Server(cluster=True) as empty:
            primary("CLUSTER", "MEET", harness.HOST, empty.port, empty.bus_port)
            source, target = primary("CLUSTER", "MYID"), empty("CLUSTER", "MYID")
            wait_until(lambda: b"cluster_state:ok" in empty("CLUSTER", "INFO"), 30, "the node to learn the slots")
            empty("CLUSTER", "SETSLOT", harness.slot_of("k"), "IMPORTING", source)
            wait_until(lambda: primary("CLUSTER", "SETSLOT", harness.slot_of("k"), "MIGRATING", target) == b"OK", 30, "the export")
            wait_until(lambda: unredirected("WAIT", 1, 50) == 0 and empty.calls("WAIT"), what="the proxy to poll the importing node")
            self.assertEqual(c.pipeline([("SET", "k", 1), ("WAIT", 1, 50)]), [b"OK", 0])
            self.assertEqual(empty("DBSIZE"), 1)
            self.assertEqual(upgrade(self.proxy).wait(60 * harness.TIME_SCALE), 0)
            self.assertEqual(c("WAIT", 1, 50), 0)


class Managed(Base):
    PRIMARIES = 2
    REPLICAS = 1

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.pooled_cluster()
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.proxy = harness.Proxy(None, {**cls.DIRECTIVES, "meta-secret": SECRET, "meta-nodes": cls.meta.addresses()})

    def setUp(self):
        def healthy():
            nodes = [pairs(fields) for fields in self.meta.leader().keyway("NODES")]
            return all(node["reachable"] and not node["failed"] for node in nodes)

        self.cluster.heal()
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 2 and healthy(), 30, "a healthy cluster")
        self.meta.wait_in_sync()

    def fail_over(self, shard):
        primary = self.cluster.primary_of(shard)
        wait_until(lambda: self.meta.leader().keyway("FAILOVER", primary.addr) == b"OK", 30, "a planned failover")
        self.assertIsNot(self.cluster.primary_of(shard), primary)

    def test_planned_failovers_lose_nothing(self):
        c, blocked = self.client(), self.client()
        for client in (c, blocked):
            client.ok("SET", self.cluster.key(0), 1)
        blocked.cmd("WAIT", 2, 3000)
        wait_until(lambda: is_waiting(self.cluster.primary_of(0)), what="WAIT to block")
        for _ in range(2):
            self.fail_over(0)
            self.assertEqual(c.pipeline([("INCR", self.cluster.key(0)), ("WAIT", 1, 0)])[1], 1)
        self.assertIn(blocked.read(), (0, 1))

    def test_slot_migration_loses_nothing(self):
        c, key = self.client(), self.cluster.key(0, n=5)
        c.ok("SET", key, 1)
        self.cluster.migrate_slot(harness.slot_of(key), self.cluster.primary_of(1))
        self.assertEqual(c.pipeline([("INCR", key), ("WAIT", 1, 0)]), [2, 1])

    def cut_shard(self, shard):
        """From now on, WAIT returns 0 exactly if it asks this shard."""
        primary = self.cluster.primary_of(shard)
        replicas = self.cluster.replicas_of(primary, at=primary)  # other nodes may have missed the last failover
        self.addCleanup(resume_replication, replicas)
        cut_replication(primary, replicas)

    def test_only_the_written_shards_are_asked(self):
        good, other, cut = self.cluster.key(0), self.cluster.key(0, n=1), self.cluster.key(1)
        script = "for _, key in ipairs(KEYS) do redis.call('SET', key, 1) end"
        forms = [
            lambda key: [("SET", key, 1)],
            lambda key: [("MSET", other, 1, key, 1)],
            lambda key: [("EVAL", "redis.call('SET', KEYS[1], 1)", 1, key)],
            lambda key: [("EVAL", "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1)", 2, other, key)],
            lambda key: [("MULTI",), ("SET", key, 1), ("EXEC",)],
            lambda key: [("MULTI",), ("SET", other, 1), ("SET", key, 1), ("EXEC",)],
            lambda key: [("SET", other, 1), ("RENAME", other, key)],
            lambda key: [("BLPOP", other + "none", key + "list", 0)],
            lambda key: [("SET", other, 1), ("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", other + "s", key + "s", ">", ">")],
        ]
        many = [("SET", self.cluster.key(0, n=n), 1) for n in range(10, 30)]

        def after(commands):
            c = self.client()
            self.assertNoErrors(c.pipeline(commands))
            return c

        c = self.client()
        wait_until(lambda: c("EVAL", script, 2, good, cut) is None, 30, "a cross-slot write")
        c.pipeline([("RPUSH", key + "list", 1) for key in (good, cut)])
        c.pipeline([("XGROUP", "CREATE", key + "s", "g", 0, "MKSTREAM") for key in (good, other, cut)])
        c.pipeline([("XADD", key + "s", "*", "f", 1) for key in (good, cut)])
        spared = [after(form(good) + [("GET", cut)]) for form in forms]
        affected = [after(form(cut)) for form in forms]
        affected += [after(many + [("SET", cut, 1)]), after([("EVAL", "redis.call('SET', ARGV[1], 1)", 1, good, cut)])]
        affected += [after([("SET", good, 1), ("FLUSHALL",)]), self.client()]
        confirmed = after([("SET", cut, 1), *many, ("WAIT", 1, 0)])
        self.cut_shard(1)
        self.assertEqual([c("WAIT", 1, 10000) for c in spared], [1] * len(spared))
        self.assertEqual([c("WAIT", 1, 10) for c in affected], [0] * len(affected))
        for write in many:
            self.assertEqual(confirmed.pipeline([write, ("WAIT", 1, 10000)]), [b"OK", 1])
        self.assertEqual(confirmed.pipeline([many[0], ("WAIT", 2, 10)]), [b"OK", 0], "the first write has only one replica")
        replies = confirmed.pipeline([("SET", cut, 2), ("WAIT", 1, 10), many[0], ("WAIT", 1, 10)])
        self.assertEqual(replies, [b"OK", 0, b"OK", 0], "a call that timed out confirms nothing")

    def test_write_follows_a_migrating_slot(self):
        key, before, during = self.cluster.key(0, n=6), self.client(), self.client()
        before.ok("SET", key, 1)
        self.cut_shard(1)
        move = self.cluster.move(harness.slot_of(key), self.cluster.primary_of(1)).begin().move_all()
        during.ok("SET", key, 2)
        self.assertEqual([c("WAIT", 1, 50) for c in (before, during)], [0, 0])
        move.finish()
        self.assertEqual([c("WAIT", 1, 50) for c in (before, during)], [0, 0])

    def test_crash_concerns_only_the_writers_of_that_shard(self):
        keys = [self.cluster.key(shard) for shard in range(2)]
        elsewhere, transaction, flush = self.client(), self.client(), self.client()
        commands = [("MULTI",), ("SET", keys[0], 1), ("SET", keys[1], 1), ("EXEC",)]
        flush.ok("FLUSHALL")
        wait_until(lambda: transaction.pipeline(commands)[-1] == [b"OK", b"OK"], 30, "a cross-slot write")
        elsewhere.ok("SET", keys[0], 2)
        primary = self.cluster.primary_of(1)
        primary.kill()
        self.assertEqual(elsewhere("GET", keys[1]), b"1")
        self.assertEqual(elsewhere("WAIT", 1, 0), 1)
        for client in (transaction, flush):
            self.assert_lost(client("WAIT", 0, 0))
