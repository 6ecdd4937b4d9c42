"""The servers' own atomic slot migration. Keyway never starts one, but another tool can, and Keyway 0.2 may have left one."""

import collections
import time
import unittest

import pytest

from harness import Cluster, Proxy, ReplyError, Worker, newer_server, slot_of, wait_until
from meta_harness import SECRET, MetaCluster, pairs
from migration_harness import UNCROWDED_KEYS, awaits_atomic_handover, delay_atomic_handover, migrate_atomically, start_atomic_migration
from notifications import Subscriber


class AtomicTest(unittest.TestCase):
    """Each test has its own cluster, and migrates the slot of `self.tag` from the first shard to the second. With a
    third shard, the proxy still reaches a majority of the primaries while one is frozen.
    """

    release = None

    def setUp(self):
        self.cluster = Cluster(3, 1, 60000, program=self.release and newer_server(self.release))
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1, {"down-after": 60000})
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        self.source, self.target = self.cluster.nodes[:2]
        self.proxy = Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 600000})
        self.addCleanup(self.proxy.stop)
        self.tag = self.cluster.key(0)
        self.slot = slot_of(self.tag)
        self.names = ["%s:%d" % (self.tag, i) for i in range(100)]
        self.c = self.client()
        self.c.ok("MSET", *(arg for name in self.names for arg in (name, name)))

    def client(self):
        client = self.proxy.client(timeout=120)
        self.addCleanup(client.close)
        return client

    def reshard(self, *options):
        return self.meta.leader().keyway("RESHARD", "SLOTS", self.slot, "FROM", self.source.id, "TO", self.target.id, *options)

    def detail(self):
        return " ".join(pairs(op)["detail"] for op in self.meta.leader().keyway("OPS"))

    def record(self):
        return self.meta.leader().keyway("GET", "operations", "move").decode()

    def assert_intact(self):
        self.assertEqual(self.c.ok("MGET", *self.names), [name.encode() for name in self.names])

    def finish(self):
        wait_until(lambda: not self.detail(), 120, "the migration to finish")
        self.assertIn(" moved=1 ", self.record())
        self.assert_intact()

    def swap_roles(self):
        self.source, self.target = self.target, self.source

    def replica_of(self, primary):
        return self.cluster.nodes[3 + self.cluster.nodes.index(primary)]


@pytest.mark.core
@pytest.mark.ci
class StoredByOlderRelease(AtomicTest):
    def store(self, step, fields):
        record = "move %s total=1 moved=0 left=0 keys=0 atomic=yes %s %s>%s:%d" % (step, fields, self.source.id, self.target.id, self.slot)
        self.meta.leader().keyway("PUT", "operations", "move", record)
        return record

    def test_a_request_without_a_window_continues_key_by_key(self):
        self.store("ready", "fallback=5")
        self.finish()
        messages = [pairs(event)["message"] for event in self.meta.leader().keyway("HISTORY")]
        self.assertIn("individually, because atomic migration failed repeatedly", " ".join(messages))

    def test_an_atomic_window_is_left_alone_and_blocks_failovers(self):
        """Either shard may have the slot. A promoted replica could claim it without its keys, or drop them."""
        record = self.store("atomic", "window_id=7 window=%d" % self.slot)
        self.meta.leader().restart()
        wait_until(lambda: "Run the metadata nodes with Keyway 0.2" in self.detail(), 30, "the explanation")
        with self.assertRaisesRegex(ReplyError, "already in progress"):
            self.reshard()
        self.assert_intact()

        self.meta.wait_in_sync()
        self.target.kill()
        wait_until(lambda: "has not reported the outcome" in self.meta.leader().log(), 60, "the failover to be held back")
        self.assertEqual(self.replica_of(self.target).info("replication")["role"], "slave")
        self.assertEqual(self.record(), record)


class OtherTool:
    def test_subscribers_see_each_write_once(self):
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "notify-keyspace-events", "KEA")
        done, written = [], []

        def write(client):
            while not done:
                written.append(client.ok("INCR", self.tag))

        with Subscriber(self.proxy, patterns=["__keyevent@0__:*"]) as subscriber:
            writer = Worker(write, self.client())
            self.addCleanup(done.append, True)
            for _ in range(3):
                migrate_atomically(self.meta, self.source, self.target, self.slot)
                self.swap_roles()
            done.append(True)
            writer.finish()
            events = [(channel, key) for *_, channel, key in subscriber.drain(self.cluster.nodes)]
        self.assertEqual(collections.Counter(events), {(b"__keyevent@0__:incrby", self.tag.encode()): len(written)})
        self.assert_intact()

    def test_keyway_keeps_the_pending_entries_of_a_trimmed_stream(self):
        """The servers' atomic migration would keep only 40 of the 100. Redis keeps all in a short stream."""
        self.c.pipeline([("XADD", self.tag, "%d-1" % n, "job", n) for n in range(1, 1101)])
        self.c.ok("XGROUP", "CREATE", self.tag, "workers", 0)
        self.c.ok("XREADGROUP", "GROUP", "workers", "first", "COUNT", 100, "STREAMS", self.tag, ">")
        self.c.ok("XTRIM", self.tag, "MAXLEN", 1040)
        self.reshard()
        self.finish()
        self.assertEqual(self.c("XPENDING", self.tag, "workers"), [100, b"1-1", b"100-1", [[b"first", b"100"]]])


class OnRedis(OtherTool, AtomicTest):
    release = "redis-8.8"

    def kill_target_while_keys_return(self, count, arrival_command):
        """A promoted replica deletes the keys of its primary's last job, unless it owns their slots."""
        self.names += ["%s:more:%d" % (self.tag, i) for i in range(count)]
        self.c.ok("MSET", *(arg for name in self.names for arg in (name, name)))
        migrate_atomically(self.meta, self.source, self.target, self.slot)
        self.swap_roles()
        replica = self.replica_of(self.target)
        wait_until(lambda: "db0" not in replica.info("keyspace"), 30, "the replica to delete the keys")
        self.meta.leader()("CONFIG", "SET", "move-share", 1)
        self.reshard()
        wait_until(lambda: replica.calls(arrival_command) > 600, 60, "more than one batch to arrive")
        self.target.kill()
        self.meta.leader()("CONFIG", "SET", "move-share", 100)

    def test_successor_keeps_keys_that_return_individually(self):
        self.kill_target_while_keys_return(UNCROWDED_KEYS, "restore-asking")
        self.finish()

    def test_successor_keeps_keys_that_return_as_renamed_copies(self):
        self.kill_target_while_keys_return(5000, "rename")
        self.finish()

    def test_successor_gets_new_copies_once_its_former_primary_has_rejoined(self):
        self.kill_target_while_keys_return(5000, "restore")
        wait_until(lambda: "has not rejoined" in self.detail(), 30, "the migration to wait")
        self.target.start()
        self.finish()


class OnValkey(OtherTool, AtomicTest):
    release = "valkey-9.1"

    def test_fence_does_not_pause_an_import(self):
        delay_atomic_handover(self.source, True)
        start_atomic_migration(self.source, self.target, self.slot)
        wait_until(lambda: awaits_atomic_handover(self.target), 60, "the target to have the snapshot")
        leader, replica = self.meta.leader(), self.replica_of(self.target)
        leader.stop()
        self.addCleanup(leader.cont)
        pauses = self.target.calls("client|pause")
        for node in (replica, self.target):
            node.freeze()
            self.addCleanup(node.thaw)
        time.sleep(2)  # the lease must expire
        self.target.thaw()
        wait_until(lambda: self.target.info("keyway")["keyway_lease_fences"] != "0", 30, "the fence")
        self.assertEqual(self.target.calls("client|pause"), pauses)
        replica.thaw()
        leader.cont()
        self.assert_intact()
