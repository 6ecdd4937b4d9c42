"""The servers' own atomic slot migration, on Redis and on Valkey: what moves with a slot, and failures during a job."""

import collections
import time
import unittest

import pytest

import harness
from harness import Cluster, Proxy, Worker, lock_hash, newer_server, slot_of, wait_until
from meta_harness import SECRET, MetaCluster, pairs
from notifications import Subscriber

PAUSE_TIMEOUT_MS = 200  # of the source; Valkey waits for at least 2 seconds anyway
LIBRARY = "#!lua name=versioned\nredis.register_function('version', function() return %d end)"


class AtomicTest(unittest.TestCase):
    """Each test has its own cluster, and migrates the slot of `self.tag` from the first shard to the second. With a
    third shard, the proxy still reaches a majority of the primaries while one is frozen.
    """

    release = None
    replicas = 1

    def start(self, meta_nodes=1, password=None, module=True, user=None):
        self.is_valkey = self.release.startswith("valkey")
        self.timeout_setting = "cluster-manual-failover-timeout" if self.is_valkey else "cluster-slot-migration-write-pause-timeout"
        config = {self.timeout_setting: PAUSE_TIMEOUT_MS}
        self.cluster = Cluster(3, self.replicas, 60000, config, password, program=newer_server(self.release), module=module)
        self.addCleanup(self.cluster.stop)
        login = {"cluster-password": password} if password else {}
        if user:
            login["cluster-username"] = user
            for node in self.cluster.nodes:
                node("ACL", "SETUSER", user, "on", ">" + password, "~*", "&*", "+@all")
                node("CONFIG", "SET", "masteruser", user)
        self.meta = MetaCluster(meta_nodes, {"down-after": 60000, **login})
        self.addCleanup(self.meta.close)
        self.meta.wait_format_level()
        self.source, self.target = self.cluster.nodes[:2]
        self.meta.leader().keyway("ATTACH", self.source("CLUSTER", "NODES"))
        self.proxy = Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 600000, **login})
        self.addCleanup(self.proxy.stop)
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 3 * self.replicas, 30, "the replicas")
        wait_until(lambda: all(node("CONFIG", "GET", "cluster-replica-no-failover")[1] == b"yes" for node in self.cluster.nodes), 30, "the nodes' settings")
        self.tag = self.cluster.key(0)
        self.slot = slot_of(self.tag)
        self.names = ["%s:%d" % (self.tag, i) for i in range(100)]
        self.c = self.client()
        self.c.ok("MSET", *(arg for name in self.names for arg in (name, name)))

    def client(self):
        client = self.proxy.client(timeout=120)
        self.addCleanup(client.close)
        return client

    def begin(self, slot=None):
        self.meta.leader().keyway("RESHARD", "SLOTS", self.slot if slot is None else slot, "FROM", self.source.id, "TO", self.target.id)

    def detail(self):
        return " ".join(pairs(op)["detail"] for op in self.meta.leader().keyway("OPS"))

    def finish(self, moved=1):
        wait_until(lambda: not self.detail(), 120, "the migration to finish")
        self.assertIn(" moved=%d " % moved, self.meta.leader().keyway("GET", "operations", "move").decode())
        self.assertEqual(self.c.ok("MGET", *self.names), [name.encode() for name in self.names])

    def jobs(self, node):
        """Returns the states of a node's jobs, newest first."""
        command = ("CLUSTER", "GETSLOTMIGRATIONS") if self.is_valkey else ("CLUSTER", "MIGRATION", "STATUS", "ALL")
        return [dict(zip(job[::2], job[1::2]))[b"state"].decode() for job in node(*command)]

    def assert_moved_atomically(self, target):
        self.assertIn(self.jobs(target)[0], ("completed", "success"))
        self.assertEqual(target.calls("restore-asking"), 0)

    def assert_idle(self, source, target):
        for node in (source, target):
            self.assertLessEqual(set(self.jobs(node)), {"completed", "success", "canceled", "cancelled"} | ({"failed"} if self.is_valkey else set()))
        self.assertEqual(int(source("CONFIG", "GET", self.timeout_setting)[1]), PAUSE_TIMEOUT_MS)

    def delay_handover(self, on):
        if self.is_valkey:
            self.source("DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", int(on))
        else:
            self.source("DEBUG", "ASM-FAILPOINT", *(("migrate-main-channel", "handoff-prep") if on else ("", "")))

    def wait_before_handover(self):
        wait_until(lambda: self.jobs(self.target)[:1] in (["wait-stream-eof"], ["waiting-for-paused"]), 60, "the target to have the snapshot")

    def begin_and_stop_before_handover(self):
        self.delay_handover(True)
        self.begin()
        self.wait_before_handover()

    def freeze_target_in_handover(self):
        """Leaves the target frozen with the source's permission to take the slot."""
        self.addCleanup(lambda: [node.thaw() for node in (self.source, self.target) if node.alive()])

        def granted():
            """The source pauses, the target asks for the slot, and the source grants it."""
            self.wait_before_handover()
            self.target.freeze()
            self.delay_handover(False)
            wait_until(lambda: self.jobs(self.source)[0] not in ("snapshotting", "replicating", "waiting-to-pause"), 30, "the source to pause")
            self.delay_handover(True)
            self.source.freeze()
            self.target.thaw()
            wait_until(lambda: self.jobs(self.target)[0] != "waiting-for-paused", 30, "the target to ask")
            self.target.freeze()
            self.source.thaw()
            wait_until(lambda: self.jobs(self.source)[0] != "failover-paused", 30, "the source to reply")
            return self.jobs(self.source)[0] == "failover-granted"

        def committed():
            """The source commits when it reads an acknowledgment, which the target sends ten times per second."""
            self.wait_before_handover()
            with self.source.client() as c:
                c.ok("PING")
                self.source.freeze()
                c.cmd("DEBUG", "ASM-FAILPOINT", "", "")
                time.sleep(0.3)
                self.target.freeze()
                self.source.thaw()
                c.read()
                c.ok("PING")
            self.delay_handover(True)
            return self.jobs(self.source)[0] in ("handoff", "stream-eof")

        # If the host stalls, the leader cancels the job and starts another.
        self.begin_and_stop_before_handover()
        wait_until(lambda: (granted if self.is_valkey else committed)() or self.target.thaw(), 120, "the handover")
        self.delay_handover(False)

    def claims_nothing(self, node):
        return not any("myself" in flags and ranges for _, flags, _, ranges in self.cluster.node_table(node))

    def replica_of(self, primary):
        return self.cluster.nodes[3 + self.cluster.nodes.index(primary)]


class Faults:
    def test_frozen_target_loses_no_write(self):
        """By itself, the source would resume its writes after a timeout, and the target would take the slot later."""
        self.start()
        self.freeze_target_in_handover()
        client = self.client()
        writer = Worker(lambda: [client.ok("INCR", self.tag) for _ in range(200)])
        wait_until(lambda: "paused writes" in self.detail() or not writer.is_alive(), 60, "the stall to outlast the source's timeout")
        self.target.thaw()
        writer.finish()
        self.finish()
        self.assertEqual(self.c("GET", self.tag), b"200")
        self.assert_idle(self.source, self.target)

    def test_replaced_target_is_fenced(self):
        """When it wakes up, it claims the slot and all of its former slots with a new epoch."""
        self.start()
        successor, other = self.replica_of(self.target), self.cluster.key(1)
        self.freeze_target_in_handover()
        self.meta.leader().keyway("FAILOVER", self.target.addr, "FORCE")
        self.c.ok("SET", self.tag, "acknowledged")
        self.c.ok("SET", other, "acknowledged")
        self.finish()
        self.assert_idle(self.source, successor)
        others = [node for node in self.cluster.nodes if node is not self.target]
        wait_until(lambda: all(self.target.id.encode() not in node("CLUSTER", "NODES") for node in others), 30, "the nodes to forget the target")
        self.assertIn("Removed node %s from the cluster" % self.target.addr, self.meta.leader().log())

        self.target.thaw()
        if self.is_valkey:
            self.target("CONFIG", "SET", "cluster-node-timeout", 1000)  # it joins the cluster again after this long
            wait_until(lambda: self.claims_nothing(self.target), 60, "the target to give up its slots")
        else:
            self.target("CLUSTER", "BUMPEPOCH")
            self.target("PUBLISH", "wake", "up")
            wait_until(lambda: self.target.addr not in [pairs(row)["address"] for row in self.meta.leader().keyway("NODES")], 30, "the map to drop it")
        self.assertEqual([self.c("GET", key) for key in (self.tag, other)], [b"acknowledged"] * 2)
        self.assertEqual([successor("GET", key) for key in (self.tag, other)], [b"acknowledged"] * 2)

    def test_source_is_replaced(self):
        """The frozen source must not hand over its stale keys when it wakes up."""
        self.start()
        self.begin_and_stop_before_handover()
        successor = self.replica_of(self.source)
        wait_until(lambda: successor("DBSIZE") == len(self.names), 30, "the replica to have the keys")
        self.source.freeze()
        self.addCleanup(self.source.thaw)
        self.meta.leader().keyway("FAILOVER", self.source.addr, "FORCE")
        wait_until(lambda: self.c("SET", self.tag, "acknowledged") == b"OK", 30, "a write on the new primary")
        self.source.thaw()
        self.delay_handover(False)
        self.finish()
        self.assertEqual(self.c("GET", self.tag), b"acknowledged")
        self.assert_moved_atomically(self.target)
        self.assert_idle(successor, self.target)

    def test_promotion_is_not_replicated(self):
        """The target's successor drops the imported keys when it is promoted, which the server counts as a write."""
        self.start()
        self.begin_and_stop_before_handover()
        successor = self.replica_of(self.target)
        imported = int(self.target.info("replication")["master_repl_offset"])
        wait_until(lambda: int(successor.info("replication")["master_repl_offset"]) >= imported, 30, "the replica to have the keys")
        before = successor.info("replication")
        self.target.kill()
        wait_until(lambda: successor.info("replication")["role"] == "master", 60, "the failover")
        successor("SET", self.cluster.key(1), "promoted")
        stream = b""
        with successor.client(timeout=60) as replica:
            replica.cmd("PSYNC", before["master_replid"], int(before["master_repl_offset"]) + 1)
            while b"promoted" not in stream:
                received = replica.sock.recv(65536)
                self.assertTrue(received, stream)
                stream += received
        self.assertRegex(stream, rb"(?s)^\+CONTINUE.*(TRIMSLOTS|%s)" % self.names[0].encode())
        self.assertNotIn(b"FAILOVER", stream)
        self.delay_handover(False)
        self.finish()

    def test_new_leader_cancels_the_job_on_both_nodes(self):
        self.start(meta_nodes=3)
        self.begin_and_stop_before_handover()
        leader = self.meta.leader()
        leader.kill()
        self.meta.wait_leader(other_than=leader)
        self.meta.leader().keyway("CANCEL", "move")
        self.finish(moved=0)
        self.assert_idle(self.source, self.target)
        wait_until(lambda: self.target("CLUSTER", "COUNTKEYSINSLOT", self.slot) == 0, 30, "the target to drop its copies")
        self.source("CLUSTER", "SETSLOT", self.slot, "STABLE")

    def test_job_yields_to_a_stalled_replica_and_a_planned_failover(self):
        self.start()
        self.begin_and_stop_before_handover()
        replica = self.replica_of(self.target)
        replica.freeze()
        self.addCleanup(replica.thaw)
        wait_until(lambda: "no replica with the latest keys" in self.detail(), 60, "the migration to wait")
        self.assertIn("replicas do not keep up", self.meta.leader().log())
        self.assert_idle(self.source, self.target)
        replica.thaw()
        self.wait_before_handover()

        def replaced():
            with self.meta.leader().raw() as c:
                c("KEYWAY", "FAILOVER", self.target.addr)  # a busy host can make it time out
            return replica.info("replication")["role"] == "master"

        wait_until(replaced, 60, "the failover")
        self.delay_handover(False)
        self.finish()
        self.assert_moved_atomically(replica)


class Contents:
    def test_locks_and_fencing_tokens_move_with_the_slot(self):
        self.start(password="secret")
        self.c.ok("LOCK", "ACQUIRE", "earlier", "OWNER", "test", "PX", 600000)
        self.begin_and_stop_before_handover()
        enter = "redis.call('KW.ENTER') return redis.call(unpack(ARGV))"
        token = self.c.ok("LOCK", "ACQUIRE", "lock", "OWNER", "test", "PX", 600000)
        self.c.ok("FENCED", "lock", token, "SET", self.tag, "fenced")
        self.source("EVAL", enter, 0, "HSET", lock_hash(self.tag), self.tag, "test")
        self.source("EVAL", enter, 0, "SET", self.tag, "locked")
        self.delay_handover(False)
        wait_until(lambda: not self.detail(), 120, "the migration to finish")
        self.assert_moved_atomically(self.target)
        with self.target.client() as c:
            self.assertIn("LOCKED", c("GET", self.tag).text)
        wait_until(lambda: self.source("KW.SLOTS", 0) == [], 30, "the source to drop the lock")
        self.target("EVAL", enter, 0, "DEL", lock_hash(self.tag))
        self.assertEqual(self.c("FENCED", "lock", token - 1, "SET", self.tag, "stale").code, "STALETOKEN")
        self.assertEqual(self.c("FENCED", "lock", token, "GET", self.tag), b"locked")
        self.finish()

    def test_without_the_default_user(self):
        self.start(password="secret", user="keyway")
        admins = [node.client(timeout=120) for node in self.cluster.nodes]
        for admin in admins:
            self.addCleanup(admin.close)
            admin.ok("ACL", "SETUSER", "default", "off")
        self.begin()
        self.finish()
        for admin in admins:
            admin.ok("ACL", "SETUSER", "default", "on")
        self.assert_moved_atomically(self.target)

    def move_with_subscriber(self, module):
        self.start(module=module)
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
                self.begin()
                self.finish()
                self.source, self.target = self.target, self.source
            done.append(True)
            writer.finish()
            events = [(channel, key) for *_, channel, key in subscriber.drain(self.cluster.nodes)]
        self.assertEqual(collections.Counter(events), {(b"__keyevent@0__:incrby", self.tag.encode()): len(written)})

    def test_subscribers_see_each_write_once(self):
        self.move_with_subscriber(module=True)
        self.assert_moved_atomically(self.source)

    def move_large_slots(self, keys, members):
        """Moves database 2 and a leaderboard under load. Returns the longest request in seconds."""
        self.start()
        for first in range(0, members, 1000):
            self.c.ok("ZADD", self.tag, *(arg for i in range(first, first + 1000) for arg in (i, "player:%d" % i)))
        database = self.client()
        database.ok("SELECT", 2)
        for first in range(0, keys, 1000):
            database.ok("MSET", *(arg for i in range(first, first + 1000) for arg in (i, i)))
        done, waits = [], [0]

        def write():
            scores = self.client()
            while not done:
                started = time.monotonic()
                count = database.ok("EVAL", "return redis.call('INCR', 'count')", 0)
                middle = time.monotonic()
                self.assertEqual((count, scores.ok("ZINCRBY", self.tag, 1, "writer")), (len(waits) // 2 + 1, b"%d" % count))
                waits.extend((middle - started, time.monotonic() - middle))

        writer = Worker(write)
        self.addCleanup(done.append, True)
        self.begin("%d,%d" % tuple(sorted((self.slot, 2859))))
        self.finish(moved=2)
        done.append(True)
        writer.finish()
        self.assertEqual((database("DBSIZE"), self.c("ZCARD", self.tag)), (keys + 1, members + 1))
        self.assert_moved_atomically(self.target)
        return max(waits)

    def test_large_slots_need_no_option(self):
        self.move_large_slots(51000, 30000)


@pytest.mark.asan
class OnRedis(Faults, Contents, AtomicTest):
    release = "redis-8.8"

    def test_function_libraries_keep_their_versions(self):
        """The snapshot includes the source's libraries."""
        self.start()
        self.source("FUNCTION", "LOAD", LIBRARY % 1)
        self.target("FUNCTION", "LOAD", LIBRARY % 2)
        self.begin()
        self.finish()
        self.assertEqual((self.jobs(self.target), self.target("FCALL", "version", 0)), ([], 2))

        # The target gets the new version first, and then the snapshot's old one.
        self.source, self.target = self.target, self.source
        self.target("FUNCTION", "LOAD", "REPLACE", LIBRARY % 2)
        self.begin_and_stop_before_handover()
        self.source("FUNCTION", "LOAD", "REPLACE", LIBRARY % 3)
        self.delay_handover(False)
        self.finish()
        self.assert_moved_atomically(self.target)
        self.assertEqual(self.target("FCALL", "version", 0), 3)

    def test_failing_job_is_canceled_before_keys_move_individually(self):
        """A failed job restarts by itself, and blocks SETSLOT."""
        self.start()
        self.source("DEBUG", "ASM-FAILPOINT", "migrate-rdb-channel", "wait-bgsave-start")
        self.begin()
        self.finish()
        self.assertIn("Keys are migrated individually instead", self.meta.leader().log())
        self.assert_idle(self.source, self.target)

    def test_whole_shard_moves_to_an_empty_one(self):
        """Redis takes a node that claims exactly the slots of another for its successor, and makes that one its replica."""
        self.start()
        third = self.cluster.nodes[2]
        self.meta.leader().keyway("RESHARD", "SLOTS", "5461-10921", "FROM", self.target.id, "TO", third.id)
        self.finish(moved=5461)
        self.begin("0-5460")
        self.finish(moved=5461)
        self.assert_moved_atomically(self.target)
        self.assert_idle(self.source, self.target)
        self.assertEqual(self.source.info("replication")["role"], "master")
        self.assertEqual(self.replica_of(self.source).info("replication")["master_port"], str(self.source.port))

    def test_only_slot_moves_to_an_empty_shard(self):
        """The source may become a replica of the target."""
        self.start()
        third = self.cluster.nodes[2]
        others = ",".join("%d-%d" % (first, last) for first, last in ((0, self.slot - 1), (self.slot + 1, 5460)) if first <= last)
        self.meta.leader().keyway("RESHARD", "SLOTS", "5461-10921", "FROM", self.target.id, "TO", third.id, "SLOTS", others, "FROM", self.source.id, "TO", third.id)
        self.finish(moved=10921)
        self.begin()
        self.finish()

    def test_subscribers_need_the_module(self):
        self.move_with_subscriber(module=False)
        self.assertEqual(self.jobs(self.source), [])

    def test_enabling_durable_writes_cancels_the_job(self):
        self.start()
        self.begin_and_stop_before_handover()
        self.c.ok("CONFIG", "SET", "durable", 1)
        wait_until(lambda: self.c("SET", self.tag, 1) == b"OK", 30, "a durable write")
        self.finish()
        self.assertNotIn("completed", self.jobs(self.target))
        self.assert_idle(self.source, self.target)

    def test_durable_writes_move_individually(self):
        self.start()
        self.c.ok("CONFIG", "SET", "durable", 1)
        wait_until(lambda: self.c("SET", self.tag, 1) == b"OK", 30, "a durable write")
        self.begin()
        self.finish()
        self.assertEqual(self.jobs(self.target), [])


class OnValkey(Faults, Contents, AtomicTest):
    release = "valkey-9.1"


@pytest.mark.slow
@pytest.mark.timing
class FullSize(AtomicTest):
    release = "redis-8.8"
    replicas = 0

    def test_million_keys_and_five_million_members(self):
        longest = Contents.move_large_slots(self, 1000000, 5000000)
        job = self.source("CLUSTER", "MIGRATION", "STATUS", "ALL")
        pauses = [dict(zip(fields[::2], fields[1::2]))[b"write_pause_ms"] for fields in job]
        print("write pauses: %s ms, longest request: %.0f ms, fork: %s us" % (pauses, longest * 1000, self.source.info("stats")["latest_fork_usec"]))
        self.assertLess(max(pauses), 50)
