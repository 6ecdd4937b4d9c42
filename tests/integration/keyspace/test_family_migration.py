"""keyway-cli families set --migrate, and keyway-cli export, while clients write through two proxies."""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import threading

import pytest

import harness
import meta_harness
from cli_harness import FAILED, USAGE, AttachedTest
from harness import ReplyError, bin_path, temp_dir, wait_until
from meta_harness import pairs

FUTURE_MS = 4_000_000_000_000
SET = ("families", "set", "app", "app:{*}:*", "--migrate")
# Computes a key name that no proxy sees.
COUNT = "return redis.call('INCR', KEYS[1] .. ':computed')"
TRANSFER = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])"


class Transfers(AttachedTest):
    shards = {"primaries": 2, "replicas": 1, "node_timeout": 60000}
    meta_directives = {"move-together-for": 0, "down-after": 60000, **meta_harness.LONG_TIMEOUTS}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.meta.leader().keyway("PUT", "config", "databases-spread", 2)
        directives = {"meta-nodes": cls.meta.addresses(), "meta-secret": meta_harness.SECRET, "workers": 2, "databases-spread": 2}
        directives["request-timeout"] = 60000
        cls.proxies = [harness.Proxy(cls.cluster, directives) for _ in range(2)]
        for proxy in cls.proxies:
            cls.addClassCleanup(proxy.stop)
            wait_until(lambda proxy=proxy: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")
        cls.address = "127.0.0.1:%d" % cls.proxies[0].port

    def setUp(self):
        self.c = self.connect(1)
        self.directory = temp_dir("transfer")
        if self.families():
            self.assertSuccess(self.keyway("families", "cancel"))
        for name in self.families():
            self.c.ok("KEYWAY", "FAMILY", "DEL", name, "FORCE")
        self.cluster.flush()
        self.stopping = threading.Event()
        self.addCleanup(self.stopping.set)

    def connect(self, proxy):
        c = self.proxies[proxy].client()
        self.addCleanup(c.close)
        return c

    def keyway(self, *args, **kw):
        return self.cli(*args, "--proxy", self.address, meta=False, cwd=self.directory, **kw)

    def start(self, *args):
        argv, env = [bin_path("keyway-cli"), *args, "--proxy", self.address], {**os.environ, "KEYWAY_SECRET": meta_harness.SECRET}
        process = subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=env)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def families(self):
        return [pairs(family)["name"] for family in self.c.ok("KEYWAY", "FAMILY", "LIST")]

    def stored(self):
        keys = (key for shard in range(2) for key in self.cluster.primary_of(shard)("KEYS", "*"))
        return sorted(key.decode() for key in keys if not key.startswith(b"keyway:"))

    def repeat(self, proxy, *command):
        """Repeats a command that increments a counter, until the test stops it or the cluster becomes read-only."""

        def work(c):
            count = 0
            while not self.stopping.is_set():
                reply = c(*command)
                if isinstance(reply, ReplyError) and "NOREPLICAS" in reply.text:
                    break
                count += 1
                self.assertEqual(reply, count, command)
            return count

        return harness.Worker(work, self.connect(proxy))

    def start_writers(self):
        writers = {
            "app:1:plain": self.repeat(0, "INCR", "app:1:plain"),
            "app:2:script:computed": self.repeat(1, "EVAL", COUNT, 1, "app:2:script"),
            "app:4:to": self.repeat(0, "EVAL", TRANSFER, 2, "app:3:from", "app:4:to"),
            "other:to": self.repeat(1, "EVAL", TRANSFER, 2, "app:5:from", "other:to"),
        }
        wait_until(lambda: all(self.c("GET", key) for key in writers), 30, "the writers")
        return writers

    def assert_counted(self, server, writers):
        self.stopping.set()
        counts = {key: writer.finish() for key, writer in writers.items()}
        counts.update({"app:3:from": -counts["app:4:to"], "app:5:from": -counts["other:to"]})
        self.assertEqual({key: int(server("GET", key)) for key in counts}, counts)

    def fill(self, count):
        self.c.pipeline([("SET", "app:%d:key" % i, i, "PXAT", FUTURE_MS + i) for i in range(count)])

    def assert_filled(self, server, count):
        reads = [(read, "app:%d:key" % i) for i in range(count) for read in ("GET", "PEXPIRETIME")]
        self.assertTrue(server.pipeline(reads) == [value for i in range(count) for value in (b"%d" % i, FUTURE_MS + i)])

    def stall_copying(self):
        """Returns a frozen migration that has made copies. Until it is frozen, a lagging replica keeps it from switching."""
        replica = self.cluster.replicas_of(self.cluster.owner(harness.slot_of("0")))[0]
        replica.freeze()
        try:
            process = self.start(*SET)
            wait_until(lambda: "app:{0}:key" in self.stored(), 60, "the first copies")
            process.send_signal(signal.SIGSTOP)
        finally:
            replica.thaw()
        return process

    # ---- Migration

    @pytest.mark.core
    def test_no_write_is_lost(self):
        self.fill(2000)
        self.c.ok("XADD", "app:1:stream", "1-1", "a", 1)
        self.c.ok("XGROUP", "CREATE", "app:1:stream", "group", 0)
        self.c.ok("XREADGROUP", "GROUP", "group", "reader", "STREAMS", "app:1:stream", ">")
        writers = self.start_writers()
        self.assertSuccess(self.keyway(*SET), "were paused for", "Family 'app' is now active")
        self.assertEqual(self.families(), ["app"])
        self.assertEqual([key for key in self.stored() if not key.startswith("app:{")], ["other:to"])
        self.assertSuccess(self.keyway("families", "set", "app", "{app}:*", "--migrate"))
        self.assertEqual([key for key in self.stored() if not key.startswith("{app}:")], ["other:to"])
        self.assertSuccess(self.keyway("families", "del", "app", "--migrate"))
        self.assertEqual((self.families(), [key for key in self.stored() if "{" in key]), ([], []))
        self.assert_counted(self.c, writers)
        self.assert_filled(self.c, 2000)
        self.assertEqual(self.c("XPENDING", "app:1:stream", "group")[0], 1)

    def test_advice_works_with_existing_keys(self):
        self.c.ok("RPUSH", "jobs:mail:wait", "a", "b")
        first = self.connect(0)
        first.ok("KEYWAY", "ADVICE", "RESET")
        first.ok("RPOPLPUSH", "jobs:mail:wait", "jobs:mail:active")
        command = shlex.split(re.search("overhead: keyway-cli (.*)", self.keyway("advice").stdout)[1])
        self.assertSuccess(self.cli(*command, meta=False))
        self.assertEqual(self.stored(), ["jobs:{mail}:active", "jobs:{mail}:wait"])
        self.assertSuccess(self.cli(*command, meta=False))

    def test_repeated_definition_returns(self):
        """The revocation of a lease relies on this change, which no proxy has to apply."""
        writer = self.repeat(1, "INCR", "other:busy")  # The proxy must still be resuming its workers after the commit.
        for _ in range(150):
            self.c.ok("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*")
        self.stopping.set()
        writer.finish()

    def test_other_databases_keep_their_names(self):
        for number in (1, 2, 0):
            self.c.pipeline([("SELECT", number), ("SET", "a:b", number)])
        self.assertSuccess(self.keyway("families", "set", "all", "{*}:*", "--migrate"))
        self.assertEqual(self.stored(), ["<db2s>a:b", "{a}:b", "{db1h}a:b"])

    def test_waiting_clients_do_not_keep_the_old_names(self):
        self.c.ok("MSET", "app:1:a", 1, "app:2:b", 1)
        blocked, across, watcher = self.connect(0), self.connect(1), self.connect(0)
        blocked.cmd("BLPOP", "app:1:queue", 0)
        across.cmd("BLMOVE", "app:1:queue", "app:2:active", "LEFT", "LEFT", 0)
        wait_until(lambda: all(int(proxy.info()["blocked_clients"]) >= 1 for proxy in self.proxies), 30, "the clients to block")
        watcher.ok("WATCH", "app:1:missing", "app:2:missing")
        self.assertSuccess(self.keyway(*SET))
        self.assertEqual((blocked.read_until_close(), across.read_until_close()), (b"", b""))
        self.c.ok("SET", "app:1:missing", 1)
        self.assertIsNone(watcher.pipeline([("MULTI",), ("SET", "app:1:missing", 2), ("EXEC",)])[2])

    def test_resumes_after_a_proxy_has_expired(self):
        self.fill(50)
        self.stall_copying().kill()
        with self.meta.raw() as m:
            m.ok("KEYWAY", "PUT", "families", "expired", "127.0.0.1:1")  # as the leader does
        self.assertSuccess(self.keyway(*SET), "a proxy has expired", "Family 'app' is now active")
        self.assert_filled(self.c, 50)

    def test_stalled_migration_is_hidden_and_fenced(self):
        self.fill(50)
        listener = self.connect(1)
        stalled = self.stall_copying()
        self.assertEqual(self.families(), ["app:migrating"])
        self.assertEqual([key for key in self.c("KEYS", "*") if b"{" in key], [])
        self.assertIn("is reserved", self.c("DEL", "app:{0}:key").text)
        self.assertIn("during a migration", self.c("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*", "FORCE").text)
        self.assertExit(self.keyway("families", "set", "b", "{b}:*", "--migrate"), FAILED, "Another migration")

        for node in map(self.cluster.primary_of, range(2)):
            node("CONFIG", "SET", "notify-keyspace-events", "Eg")
            self.addCleanup(node, "CONFIG", "SET", "notify-keyspace-events", "")
        listener.ok("SUBSCRIBE", "__keyevent@0__:del")
        self.c.ok("SET", "app:{0}", 1)
        self.cluster.owner(harness.slot_of("0"))("DEL", "app:{0}:key")
        self.c.ok("DEL", "app:{0}")
        self.assertEqual(listener.read()[2], b"app:{0}")

        self.c.ok("DEL", "app:49:key")
        self.proxies[0].proc.kill()
        self.proxies[0].wait()
        self.proxies[0].start()
        self.assertSuccess(self.keyway(*SET), "a proxy has expired")
        self.assertTrue(all(self.cluster.primary_of(shard)("FUNCTION", "LIST", "LIBRARYNAME", "keyway_epoch") for shard in range(2)))
        stalled.send_signal(signal.SIGCONT)  # It now learns that the originals were deleted.
        self.assertEqual(stalled.wait(60 * harness.TIME_SCALE), FAILED)
        self.assert_filled(self.c, 49)
        self.assertEqual(self.stored(), sorted("app:{%d}:key" % i for i in range(49)))

    def test_consumers_lose_no_element(self):
        """Each pause disconnects the blocked consumers, possibly just as a node serves them."""

        def produce(c):
            count = 0
            while not self.stopping.is_set():
                c.ok("RPUSH", "app:1:queue", count)
                count += 1
            return count

        def consume(proxy):
            taken = []
            while True:
                with self.proxies[proxy].client() as c, contextlib.suppress(ConnectionError, harness.ConnectionClosed):
                    while (element := c.ok("BLPOP", "app:1:queue", 0)[1]) != b"stop":
                        taken.append(int(element))
                    return taken

        producer, consumers = harness.Worker(produce, self.connect(0)), [harness.Worker(consume, i % 2) for i in range(4)]
        self.assertSuccess(self.keyway(*SET))
        self.assertSuccess(self.keyway("families", "del", "app", "--migrate"))
        self.stopping.set()
        count = producer.finish()
        self.c.ok("RPUSH", "app:1:queue", *["stop"] * 4)
        self.assertTrue(sorted(element for consumer in consumers for element in consumer.finish()) == list(range(count)))

    def test_values_beyond_the_replication_buffer(self):
        """The streams carry the copies too. One page of these keys is twice the buffer of a replica."""
        value = os.urandom(1 << 20)
        self.c.pipeline([("SET", "app:1:%d" % i, value) for i in range(32)])
        primary = self.cluster.owner(harness.slot_of("1"))
        wait_until(lambda: self.c.pipeline([("SET", "app:1:last", 1), ("WAIT", 1, 1000)])[1] == 1, 60, "the replica")
        self.addCleanup(primary, "CONFIG", "SET", "client-output-buffer-limit", "replica 256mb 64mb 60")
        primary("CONFIG", "SET", "client-output-buffer-limit", "replica 16mb 0 0")
        self.assertSuccess(self.keyway(*SET))
        self.assertTrue(all(self.c("GET", "app:1:%d" % i) == value for i in range(32)))

    def test_cancel(self):
        self.fill(50)
        self.stall_copying().kill()
        self.assertSuccess(self.keyway("families", "cancel"), "Canceled the migration")
        self.assertEqual((self.families(), self.stored()), ([], sorted("app:%d:key" % i for i in range(50))))
        self.assertSuccess(self.keyway("families", "cancel"), "No migration")

    @pytest.mark.slow
    def test_resume_after_a_failover_and_a_slot_migration(self):
        self.fill(500)
        stalled = self.stall_copying()
        writers = self.start_writers()
        self.healthy()
        replica = self.cluster.replicas_of(self.cluster.primary_of(0))[0]
        self.assertSuccess(self.cli("failover", replica.addr))
        stalled.send_signal(signal.SIGCONT)
        self.assertEqual(stalled.wait(60 * harness.TIME_SCALE), FAILED)
        slot = harness.slot_of("0")
        home = self.cluster.current_owner(slot)
        away = next(node for node in map(self.cluster.primary_of, range(2)) if node is not home)
        self.cluster.migrate_slot(slot, away)
        self.healthy()
        self.assertSuccess(self.keyway(*SET))
        self.assert_counted(self.c, writers)
        self.assert_filled(self.c, 500)
        self.assertEqual([key for key in self.stored() if not key.startswith("app:{")], ["other:to"])

    def test_resume_after_the_switch(self):
        self.fill(50)
        process = self.start(*SET)
        wait_until(lambda: "app" in self.families(), 60, "the switch")
        process.kill()
        self.c.ok("SET", "app:49:key", "newer")
        self.assertSuccess(self.keyway(*SET))
        self.assertEqual(self.c("GET", "app:49:key"), b"newer")
        self.assertEqual((self.families(), self.stored()), (["app"], sorted("app:{%d}:key" % i for i in range(50))))

    def test_rejected_migrations_change_nothing(self):
        self.c.ok("MSET", "app:1:a", "plain", "app:{1}:a", "tagged")
        self.assertExit(self.keyway(*SET), FAILED, "application uses key 'app:{1}:a'")
        self.assertExit(self.keyway(*SET, "--force"), USAGE)
        self.assertExit(self.keyway("families", "set", "app", "app", "--migrate"), FAILED, "must mark the hash tag")
        self.assertEqual(self.families(), [])
        self.c.ok("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*", "FORCE")
        self.assertExit(self.keyway("families", "del", "app", "--migrate"), FAILED, "key 'app:1:a': clients cannot reach")
        self.cluster.owner(harness.slot_of("app:1:a"))("DEL", "app:1:a")
        self.assertExit(self.keyway(*SET, "tag", "required"), FAILED, "reject its name", "families are unchanged")
        self.assertEqual((self.families(), self.stored(), self.c("GET", "app:1:a")), (["app"], ["app:{1}:a"], b"tagged"))

    # ---- Export

    @pytest.mark.core
    def test_export(self):
        target = harness.Server(password="target's").start()
        self.addCleanup(target.kill)
        for node in map(self.cluster.primary_of, range(2)):
            self.addCleanup(node, "CONFIG", "SET", "min-replicas-to-write", 0)
        self.c.ok("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*")
        self.c.ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=mine\nredis.register_function('answer', function() return 42 end)")
        self.cluster.primary_of(0)("FUNCTION", "LOAD", "REPLACE", "#!lua name=keyway_epoch\nredis.register_function('keyway_epoch', function() end)")
        self.meta.leader().keyway("PUT", "families", "expired", "127.0.0.1:1")  # An export does not wait for leases.
        self.addCleanup(self.meta.leader().keyway, "DELETE", "families", "expired")
        self.c.ok("FENCED", "door", self.c.ok("LOCK", "ACQUIRE", "door", "OWNER", "ann", "PX", 60000), "SET", "fenced", 1)
        self.fill(1000)
        for number in (1, 2, 0):
            self.c.pipeline([("SELECT", number), ("SET", "deleted", 1), ("SET", "name", number)])
        writers = self.start_writers()

        def export(*args, **kw):
            return self.keyway("export", target.addr, *args, env={"KEYWAY_TARGET_PASSWORD": "target's"}, **kw)

        self.assertExit(self.keyway("export", target.addr), FAILED, "'target-password'")
        self.assertExit(self.keyway("export", self.cluster.nodes[0].addr), FAILED, "is a Redis Cluster node")
        self.assertSuccess(export("--no-follow", secret=None), "in databases 0, 1, 2")
        for number in (1, 2, 0):
            self.c.pipeline([("SELECT", number), ("DEL", "deleted")])
        self.assertSuccess(export("--switch"), "is now read-only")
        with target.client() as new:
            self.assert_counted(new, writers)
            self.assert_filled(new, 1000)
            self.assertEqual([pairs(library)["library_name"] for library in new("FUNCTION", "LIST")], ["mine"])
            for number in range(3):
                old_keys, new_keys = [c.pipeline([("SELECT", number), ("KEYS", "*"), ("GET", "name")]) for c in (self.c, new)]
                self.assertEqual((sorted(new_keys[1]), new_keys[2]), (sorted(old_keys[1]), b"%d" % number))
        self.assertExit(export(), FAILED, "because it is not empty")
