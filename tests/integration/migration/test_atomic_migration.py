"""The servers' own atomic slot migration, on Redis and on Valkey: what moves with a slot, and failures during a job."""

import collections
import contextlib
import os
import re
import signal
import socket
import subprocess
import time
import unittest

import pytest

import harness
from harness import Cluster, Proxy, Worker, lock_hash, newer_server, slot_of, wait_until
from meta_harness import SECRET, MetaCluster, pairs
from migration_harness import UNCROWDED_KEYS, set_gossip
from notifications import Subscriber
from stale_claims import capture_heartbeat, deliver

LIBRARY = "#!lua name=versioned\nredis.register_function('version', function() return %d end)"
MOVED, ABORTED = ("completed", "success"), ("canceled", "cancelled", "failed")  # states of a job


class AtomicTest(unittest.TestCase):
    """Each test has its own cluster, and migrates the slot of `self.tag` from the first shard to the second. With a
    third shard, the proxy still reaches a majority of the primaries while one is frozen.
    """

    release = None
    replicas = 1

    def start(self, meta_nodes=1, password=None, source_has_module=True, user=None):
        self.is_valkey = self.release.startswith("valkey")
        self.cluster = Cluster(3, self.replicas, 60000, None, password, program=newer_server(self.release), user=user)
        self.addCleanup(self.cluster.stop)
        if not source_has_module:
            self.cluster.nodes[0].restart(module=False)
            self.cluster.wait_ok()
        login = self.cluster.login
        self.meta = MetaCluster(meta_nodes, {"down-after": 60000, **login})
        self.addCleanup(self.meta.close)
        self.meta.wait_format_level()
        self.source, self.target = self.cluster.nodes[:2]
        self.meta.leader().keyway("ATTACH", self.source("CLUSTER", "NODES"))
        self.proxy = Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 600000, **login})
        self.addCleanup(self.proxy.stop)
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 3 * self.replicas, 30, "the replicas")
        wait_until(lambda: all(node("CONFIG", "GET", "cluster-replica-no-failover")[1] == b"yes" for node in self.cluster.nodes), 30, "the nodes' settings")
        self.meta.wait_in_sync()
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
        self.meta.leader().keyway("RESHARD", "SLOTS", self.slot if slot is None else slot, "FROM", self.source.id, "TO", self.target.id, "ATOMIC")

    def reshard(self, *options):
        """Runs `keyway-cli reshard` for the slot. Returns its output on one line."""
        argv = [harness.bin_path("keyway-cli"), "reshard", "--only", str(self.slot), "--from", self.source.addr, "--to", self.target.addr]
        argv += [*options, "--meta", ",".join(self.meta.addresses())]
        return " ".join(subprocess.check_output(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, text=True).split())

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

    def assert_fell_back(self, reason):
        outputs = [self.meta.leader().log()]
        for command in (["ops", "watch"], ["events"]):
            argv = [harness.bin_path("keyway-cli"), *command, "--meta", self.meta.leader().addr]
            outputs.append(subprocess.check_output(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, text=True))
        for output in outputs:
            self.assertIn("migrated individually, because " + reason, " ".join(output.split()))

    def assert_idle(self, source, target):
        for node in (source, target):
            self.assertLessEqual(set(self.jobs(node)), {"completed", "success", "canceled", "cancelled"} | ({"failed"} if self.is_valkey else set()))
            self.assertEqual(node("KW.HANDOVER"), b"idle")

    def delay_handover(self, on):
        if self.is_valkey:
            self.source("DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", int(on))
        else:
            self.source("DEBUG", "ASM-FAILPOINT", *(("migrate-main-channel", "handoff-prep") if on else ("", "")))

    def wait_before_handover(self):
        wait_until(lambda: self.jobs(self.target)[:1] in (["wait-stream-eof"], ["waiting-for-paused"]), 60, "the target to have the snapshot")
        self.window_id = re.search(rb"window_id=(\d+)", self.meta.leader().keyway("GET", "operations", "move"))[1]

    def begin_and_stop_before_handover(self):
        self.delay_handover(True)
        self.begin()
        self.wait_before_handover()

    def prevent_takeover(self, on):
        """Makes the target drop the modules' messages on the cluster bus, so that it misses the commit."""
        self.target("DEBUG", "DROP-CLUSTER-PACKET-FILTER", 9 if on else -1)

    def enable_durable_writes(self):
        self.c.ok("CONFIG", "SET", "durable", 1)
        wait_until(lambda: self.c("SET", self.tag, 0) == b"OK", 30, "a durable write")

    def stop_leader(self):
        """Stops the only metadata node. Returns a function that resumes it."""
        leader = self.meta.leader()
        leader.stop()
        self.addCleanup(leader.cont)
        return leader.cont

    def freeze(self, node):
        node.freeze()
        self.addCleanup(lambda: node.alive() and node.thaw())

    def permit_handover(self):
        """Acts for the leader, until the source has sent its last message or has given up the job."""
        for node, peer in ((self.target, self.source), (self.source, self.target)):
            node("KW.HANDOVER", "PERMIT", self.slot, peer.id, 5000, 1, self.window_id)
        self.delay_handover(False)
        states = ("stream-eof", "failover-granted", *MOVED, *ABORTED)
        wait_until(lambda: self.jobs(self.source)[0] in states, 30, "the handover")

    def commit_without_takeover(self):
        """Leaves the source committed, and the leader stopped. Returns a function that resumes the leader."""
        self.delay_handover(True)
        self.begin()
        while True:
            self.wait_before_handover()
            resume_leader = self.stop_leader()
            self.prevent_takeover(True)
            self.permit_handover()
            wait_until(lambda: self.source("KW.HANDOVER") != b"running", 30, "the source to decide")
            if self.source("KW.HANDOVER") == b"committed":
                return resume_leader
            self.delay_handover(True)  # the host has stalled, so the leader starts another job
            self.prevent_takeover(False)
            resume_leader()

    def take_over_unnoticed(self, *informed):
        """Completes the handover while the leader is stopped. Only the target and the `informed` nodes hear of it.
        Returns the other nodes, which have no gossip, and a function that resumes the leader.
        """
        unaware = [node for node in self.cluster.nodes if node not in (self.target, *informed)]
        self.delay_handover(True)
        self.begin()
        while True:
            self.wait_before_handover()
            resume_leader = self.stop_leader()
            set_gossip([node for node in unaware if node is not self.source], False)
            self.source("DEBUG", "DROP-CLUSTER-PACKET-FILTER", 1 if self.source in unaware else -1)
            self.permit_handover()
            wait_until(lambda: self.jobs(self.target)[0] in (*MOVED, *ABORTED), 30, "the takeover")
            if self.jobs(self.target)[0] in MOVED:
                for node in (self.source, self.target):
                    node("DEBUG", "PAUSE-CRON", 1)
                return unaware, resume_leader
            self.delay_handover(True)  # the host has stalled, so the leader starts another job
            set_gossip(unaware, True)
            resume_leader()

    def start_with_unnoticed_takeover(self, prepare=lambda: None):
        """Like take_over_unnoticed(), but starts again if a ping has spread the news before the gossip was off."""
        while True:
            self.start()
            prepare()
            unaware, resume_leader = self.take_over_unnoticed()
            for _ in range(2):  # each reply takes an iteration of the event loop, which sends the queued messages
                self.target("PING")
            if all(self.lists_as_owner(node, self.source.id, True) for node in unaware):
                return unaware, resume_leader
            self.doCleanups()

    def lists_as_owner(self, node, owner_id, or_none=False):
        """Returns True if `node` has the slot assigned to that owner, or with `or_none`, to no other node."""
        owners = [
            node_id
            for node_id, _, _, ranges in self.cluster.node_table(node)
            if any(int(text.split("-")[0]) <= self.slot <= int(text.split("-")[-1]) for text in ranges)
        ]
        return owners == [owner_id] or (or_none and not owners)

    def owners(self):
        """Returns the running nodes that claim the slot."""
        return [node for node in self.cluster.live_nodes() if self.lists_as_owner(node, node.id)]

    def write_on_target(self):
        with self.target.client() as c:
            c.ok("SET", self.tag, "replicated")
            self.assertEqual(c("WAIT", 1, 10000), 1)

    def key_count(self, node):
        """Also counts the keys of slots that the node does not own."""
        return int(node.info("keyspace").get("db0", "keys=0").split(",")[0].split("=")[1])

    def replica_of(self, primary):
        return self.cluster.nodes[3 + self.cluster.nodes.index(primary)]


class Faults:
    def lose_target_with_stalled_replica(self):
        """By themselves, the servers would hand the slot over, and the source would delete keys that the replica lacks."""
        replica = self.replica_of(self.target)
        self.begin_and_stop_before_handover()
        resume_leader = self.stop_leader()
        self.freeze(replica)
        large = ["%s:large:%d" % (self.tag, i) for i in range(16)]  # more than the replica's socket holds
        for name in large:
            self.source("SETRANGE", name, 0, b"x" * 1000000)
        self.assertEqual(self.source("WAIT", 1, 30000), 1)
        self.permit_handover()
        self.assertEqual(self.source("SET", self.tag, "resumed"), b"OK")
        self.target.kill()
        replica.thaw()
        resume_leader()
        wait_until(lambda: replica("ROLE")[0] == b"master", 60, "the failover")
        self.target.start()
        self.finish()
        self.assertEqual(self.c("EXISTS", *large), len(large))
        self.assertEqual(replica("GET", self.tag), b"resumed")

    def test_stalled_replica_loses_no_key(self):
        self.start()
        self.lose_target_with_stalled_replica()

    def test_stalled_replica_loses_no_durable_write(self):
        self.start()
        self.enable_durable_writes()
        self.lose_target_with_stalled_replica()

    def test_durable_writes_survive_a_crash_just_after_the_handover(self):
        self.start()
        self.enable_durable_writes()
        replica, acknowledged = self.replica_of(self.target), [0]

        def write(client):
            with contextlib.suppress(harness.ConnectionClosed, OSError):
                while isinstance(count := client("INCR", self.tag), int):
                    acknowledged.append(count)

        client = self.client()
        writer = Worker(write, client)
        self.begin()
        wait_until(lambda: self.jobs(self.source)[:1] in (["completed"], ["success"]), 60, "the handover")
        self.target.kill()
        self.finish()
        client.sock.shutdown(socket.SHUT_RDWR)  # the last write waits for a replica of the successor
        writer.finish()
        self.assertGreaterEqual(int(replica("GET", self.tag)), acknowledged[-1])

    def test_source_resumes_without_a_leader(self):
        """The target freezes with the source's last message. By itself, it would take the slot when it wakes up."""
        self.start()
        replica = self.replica_of(self.target)
        self.begin_and_stop_before_handover()
        resume_leader = self.stop_leader()
        self.freeze(replica)
        self.permit_handover()
        self.freeze(self.target)
        replica.thaw()
        self.assertEqual(self.source("SET", self.tag, "resumed"), b"OK")
        self.target.thaw()
        wait_until(lambda: self.jobs(self.target)[0] in ("canceled", "failed"), 30, "the target to give up")
        self.assertEqual(self.owners(), [self.source])
        resume_leader()
        self.finish()
        self.assertEqual(self.c("GET", self.tag), b"resumed")
        self.assert_moved_atomically(self.target)

    def test_committed_source_resumes_only_its_other_slots(self):
        self.start()
        resume_leader = self.commit_without_takeover()
        self.freeze(self.target)
        with self.source.client(timeout=30) as c:
            self.assertEqual(c("SET", self.tag, "lost").code, "CLUSTERDOWN")
            self.assertEqual(c("SET", self.cluster.key(0, n=1), "resumed"), b"OK")
        self.target.thaw()
        self.prevent_takeover(False)
        resume_leader()
        self.finish()
        self.assert_idle(self.source, self.target)
        wait_until(lambda: self.key_count(self.source) == 1, 30, "the source to delete its copies")

    def test_commit_is_revoked_if_the_target_dies_before_the_takeover(self):
        self.start()
        successor = self.replica_of(self.target)
        resume_leader = self.commit_without_takeover()
        self.target.kill()
        self.delay_handover(True)
        resume_leader()
        self.meta.leader().keyway("CANCEL", "move")
        self.finish(moved=0)
        self.assertEqual(self.owners(), [self.source])
        epochs = [int(re.search(rb"cluster_my_epoch:(\d+)", node("CLUSTER", "INFO"))[1]) for node in (self.source, successor)]
        self.assertGreater(*epochs)
        wait_until(lambda: self.key_count(successor) == 0, 30, "the successor to delete its copies")

    def test_successor_keeps_the_keys_if_only_the_source_heard_of_the_takeover(self):
        self.start()
        successor = self.replica_of(self.target)
        resume_leader = self.commit_without_takeover()
        self.target.kill()
        wait_until(lambda: not self.owners(), 30, "the source to unassign the slot")
        self.source("CLUSTER", "SETSLOT", self.slot, "NODE", self.target.id)
        resume_leader()
        self.finish()
        self.assertEqual(self.owners(), [successor])
        wait_until(lambda: self.key_count(self.source) == 0, 30, "the source to delete its copies")

    def test_both_primaries_die_after_the_source_has_deleted_its_keys(self):
        """The target's replica has all keys, but has received nothing since the commit."""
        self.start()
        successor = self.replica_of(self.target)
        unaware, resume_leader = self.take_over_unnoticed(self.source)
        wait_until(lambda: self.key_count(self.replica_of(self.source)) == 0, 30, "the source's replica to delete the keys")
        self.source.kill()
        self.target.kill()
        with successor.client() as c:
            c("KW.TAKEN", 0)  # as if the target's last command had not arrived
        set_gossip(unaware, True)
        resume_leader()
        self.finish()
        self.assertEqual(self.owners(), [successor])

    def test_write_on_the_target_survives_if_no_node_heard_of_the_takeover(self):
        self.start()
        unaware, resume_leader = self.take_over_unnoticed()
        self.write_on_target()
        self.target.kill()
        set_gossip(unaware, True)
        resume_leader()
        self.finish()
        self.assertEqual(self.c("GET", self.tag), b"replicated")

    def test_forced_successor_of_the_source_leaves_the_slot_to_the_target(self):
        """Only the leader has heard of the takeover. Valkey takes the unassigned slots in which it has keys."""
        _, resume_leader = self.start_with_unnoticed_takeover()
        successor = self.replica_of(self.source)
        self.source.kill()
        self.write_on_target()
        resume_leader()
        wait_until(lambda: "Promoting" in self.meta.leader().log(), 30, "the failover to start")
        self.meta.leader().keyway("FAILOVER", self.source.addr, "FORCE")
        wait_until(lambda: successor("ROLE")[0] == b"master", 30, "the failover")
        set_gossip([node for node in self.cluster.nodes if node.alive()], True)
        self.finish()
        self.assertEqual(self.c("GET", self.tag), b"replicated")
        wait_until(lambda: self.key_count(successor) == 0, 30, "the successor to delete its copies")

    def test_replica_of_the_source_is_promoted_only_once_it_has_heard_of_the_takeover(self):
        """It would otherwise accept the restarted source's old claim, and inherit it with a higher epoch."""
        _, resume_leader = self.start_with_unnoticed_takeover()
        successor = self.replica_of(self.source)
        self.source.kill()
        self.write_on_target()
        resume_leader()
        leader = self.meta.leader()
        wait_until(lambda: "failover: Aborted" in leader.log() or successor("ROLE")[0] == b"master", 30, "a decision")
        self.assertEqual(successor("ROLE")[0], b"slave")
        self.source.restart()
        set_gossip(self.cluster.nodes, True)
        self.finish()
        self.assertEqual((self.owners(), self.c("GET", self.tag)), ([self.target], b"replicated"))

    def test_informed_replica_of_the_source_is_promoted_without_the_target(self):
        self.start()
        successor = self.replica_of(self.source)
        _, resume_leader = self.take_over_unnoticed(successor)
        wait_until(lambda: self.lists_as_owner(successor, self.target.id), 30, "the replica to hear of the handover")
        self.freeze(self.target)
        self.source.kill()
        resume_leader()
        wait_until(lambda: successor("ROLE")[0] == b"master", 30, "the failover")
        self.target.thaw()
        set_gossip(self.cluster.live_nodes(), True)
        self.finish()
        self.assertEqual(self.owners(), [self.target])

    def unlink_replica_of_source(self):
        replica = self.replica_of(self.source)
        wait_until(lambda: self.key_count(replica) == len(self.names), 30, "the replica to have the keys")
        replica("CONFIG", "SET", "masterauth", "wrong")
        replica("CLIENT", "KILL", "TYPE", "master")
        return replica

    def test_migration_does_not_end_while_a_member_of_the_source_has_the_keys(self):
        """If it were promoted, keys that are deleted on the target would return with the slot."""
        self.start()
        replica = self.unlink_replica_of_source()
        self.begin()
        self.finish()
        self.assertFalse(self.meta.in_sync()[replica.id])

    def test_source_confirms_the_deletion_for_a_member_that_the_leader_cannot_query(self):
        self.start()
        replica = self.replica_of(self.source)
        self.begin_and_stop_before_handover()
        replica("ACL", "SETUSER", "observer", "on", ">observer", "~*", "+@all")
        with replica.client() as observer:
            observer.ok("AUTH", "observer", "observer")
            observer.ok("ACL", "DELUSER", "keyway")
            self.delay_handover(False)
            self.finish()
            self.assertTrue(self.meta.in_sync()[replica.id])
            self.assertNotIn(b"db0:", observer.ok("INFO", "keyspace"))

    def test_successor_of_the_source_deletes_the_copies_that_it_has_kept(self):
        """Its link fails just before the handover, and no leader removes it from the in-sync set. If a stall of the host
        aborts the job, the successor migrates the slot again.
        """
        self.start()
        self.begin_and_stop_before_handover()
        resume_leader = self.stop_leader()
        successor = self.unlink_replica_of_source()
        self.permit_handover()
        wait_until(lambda: self.jobs(self.source)[0] in (*MOVED, *ABORTED), 30, "the end of the job")
        self.source.kill()
        self.assertEqual(self.key_count(successor), len(self.names))
        resume_leader()
        wait_until(lambda: successor("ROLE")[0] == b"master", 30, "the failover")
        self.finish()
        wait_until(lambda: self.key_count(successor) == 0, 30, "the successor to delete its copies")

    def test_restarted_source_waits_for_the_outcome(self):
        """The new process does not know of the commit. Writes that it accepted would be lost when the target returns."""

        def prepare():
            self.meta.leader().keyway("FAILOVER", "PAUSE")  # the source then stays the primary

        unaware, resume_leader = self.start_with_unnoticed_takeover(prepare)
        self.freeze(self.target)
        self.source.restart()
        set_gossip(unaware, True)
        resume_leader()
        wait_until(lambda: "stalled" in self.meta.leader().log(), 30, "the migration to stall")
        self.assertEqual(self.source.info("keyway")["keyway_lease"], "waiting")
        self.target.thaw()
        set_gossip([self.target], True)
        self.finish()
        self.assertEqual(self.owners(), [self.target])
        wait_until(lambda: self.source.info("keyway")["keyway_lease"] == "held", 30, "the source to serve again")

    def test_target_gets_back_a_slot_that_it_dropped_without_a_lease(self):
        """The frozen target wakes up without a lease, and then receives the restarted source's old claim."""
        self.start()
        unaware, resume_leader = self.take_over_unnoticed(self.cluster.nodes[2])
        self.freeze(self.target)
        self.source.restart()
        set_gossip(unaware, True)
        resume_leader()
        wait_until(lambda: "stalled" in self.meta.leader().log(), 30, "the migration to stall")
        self.target.thaw()
        set_gossip([self.target], True)
        self.finish()
        self.assertEqual(self.owners(), [self.target])

    def test_clients_cannot_start_the_hold(self):
        """The module's filter runs before the server rejects the command."""
        self.start()
        self.begin_and_stop_before_handover()
        with self.target.client() as c:
            c("CLUSTER", "SYNCSLOTS", "FAILOVER-GRANTED" if self.is_valkey else "STREAM-EOF")
        # CLIENT LIST does not show a script's client. Its imitation of the source's barrier must remain a plain read.
        barriers = ("keyway:{%03d}handover" % n for n in range(1000))
        barrier = next(key for key in barriers if slot_of(key) // 1000 == 8)  # in the middle of the target's slots
        self.assertEqual(self.target("EVAL", "return redis.call('SORT_RO', KEYS[1], 'LIMIT', 1, 0)", 1, barrier), [])
        self.assertNotIn("Not taking over", self.target.log_tail(100))
        self.delay_handover(False)
        self.finish()
        self.assertEqual(len(self.jobs(self.target)), 1)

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

    def test_source_is_replaced_only_once_the_target_reports_the_outcome(self):
        """A silent target may have taken the slots, which the source's replica would then win back."""
        self.start()
        successor, leader = self.replica_of(self.source), self.meta.leader()
        self.begin_and_stop_before_handover()
        self.target.freeze()
        self.source.kill()
        wait_until(lambda: "has not reported the outcome" in leader.log(), 30, "the failover to be held back")
        self.assertEqual(successor("ROLE")[0], b"slave")
        self.target.thaw()
        wait_until(lambda: successor("ROLE")[0] == b"master", 60, "the failover")
        self.source.start()
        self.finish()

    def test_unresponsive_source_is_replaced(self):
        """Its connection to the target stays open, so the target's job does not end by itself."""
        self.start()
        successor, leader = self.replica_of(self.source), self.meta.leader()
        self.target("CONFIG", "SET", "repl-timeout", 600)
        self.begin_and_stop_before_handover()
        self.freeze(self.source)
        leader("CONFIG", "SET", "busy-timeout", 0)
        leader("CONFIG", "SET", "down-after", 1000)
        wait_until(lambda: successor("ROLE")[0] == b"master", 20, "the failover")
        leader("CONFIG", "SET", "down-after", 60000)
        self.c.ok("SET", self.tag, "acknowledged")
        self.source.thaw()
        self.delay_handover(False)
        self.finish()
        self.assertEqual(self.c("GET", self.tag), b"acknowledged")
        self.assert_idle(successor, self.target)

    def test_promotion_is_not_replicated(self):
        """The target's successor drops the imported keys when it is promoted, which the server counts as a write."""
        self.start()
        successor = self.replica_of(self.target)
        earlier = successor.calls("set")
        if self.is_valkey:
            self.begin_and_stop_before_handover()
        else:
            self.source("CONFIG", "SET", "rdb-key-save-delay", 100000)  # with the whole snapshot, it would keep the keys
            self.begin()
        wait_until(lambda: successor.calls("set") - earlier >= (len(self.names) if self.is_valkey else 10), 30, "the replica to have keys")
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
        self.target.start()
        self.source("CONFIG", "SET", "rdb-key-save-delay", 0)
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

    def test_target_restarts_while_the_job_waits_for_its_replica(self):
        """The replica will never reach the offset that the target had before."""
        self.start()
        replica = self.replica_of(self.target)
        replica("CONFIG", "SET", "masterauth", "wrong")
        replica("CLIENT", "KILL", "TYPE", "master")
        self.c.ok("SET", self.cluster.key(1), "x" * 2**20)
        self.begin()
        wait_until(lambda: "no replica with the latest keys" in self.detail(), 60, "the migration to wait")
        self.target.restart()
        replica("CONFIG", "SET", "masterauth", replica.password or "")
        self.finish()
        self.assert_moved_atomically(self.target)

    def test_job_yields_to_a_stalled_replica_and_a_planned_failover(self):
        self.start()
        self.begin_and_stop_before_handover()
        replica = self.replica_of(self.target)
        self.freeze(replica)
        self.c.ok("SET", self.tag, "unreplicated")
        wait_until(lambda: "no replica with the latest keys" in self.detail(), 60, "the migration to wait")
        self.delay_handover(False)
        self.c.ok("SET", self.tag, "not paused")
        self.assertEqual(self.owners(), [self.source])
        self.delay_handover(True)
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

    def test_restart_keeps_the_keys_of_a_dropped_slot_that_a_stale_claim_has_won(self):
        """With an epoch that the leader does not know, the target drops its slots before it replays the import."""
        self.start()
        self.meta.leader().keyway("FAILOVER", "PAUSE")  # the target then stays the primary
        self.c.ok("SET", self.cluster.key(1), "kept")  # the leader would not trust an empty primary
        stale_claim = capture_heartbeat(self.source)
        self.begin()
        self.finish()
        resume_leader = self.stop_leader()
        third = self.cluster.nodes[2]
        wait_until(lambda: third("CLUSTER", "BUMPEPOCH") and b"BUMPED" in self.target("CLUSTER", "BUMPEPOCH"), 30, "a new epoch")
        self.target.kill(signal.SIGTERM)
        others = self.cluster.live_nodes()
        for node in others:  # they would correct the claim
            self.freeze(node)
        deliver(stale_claim, [self.target.start()])
        self.assertTrue(self.lists_as_owner(self.target, self.source.id))
        self.target("CLUSTER", "SAVECONFIG")
        self.target.restart()
        self.assertFalse(self.lists_as_owner(self.target, self.target.id))
        for node in others:
            node.thaw()
        resume_leader()
        self.finish()
        self.assertEqual(self.owners(), [self.target])

    def test_replica_replays_imports_whose_slots_have_several_owners(self):
        """Valkey rejects its own records of these jobs. That skips no write, and keeps no key of the canceled job."""
        self.start()
        replica, slots = self.replica_of(self.target), "%d-%d" % (self.slot, self.slot + 1)
        self.delay_handover(True)
        self.begin(slots)
        self.wait_before_handover()
        self.meta.leader().keyway("CANCEL", "move")
        self.finish(moved=0)
        self.delay_handover(False)
        self.c.ok("DEL", self.names.pop())
        self.begin()
        self.finish()
        self.write_on_target()
        self.stop_leader()
        replica.kill(signal.SIGTERM)
        self.target.kill()
        self.assertEqual(replica.start().info("keyway")["keyway_diverged"], "0")
        self.assertEqual(self.key_count(replica), len(self.names) + 1)


class Contents:
    def test_default_keeps_the_pending_entries_of_a_trimmed_stream(self):
        """The servers' atomic migration would keep only 40 of the 100. Redis keeps all in a short stream."""
        self.start()
        self.c.pipeline([("XADD", self.tag, "%d-1" % n, "job", n) for n in range(1, 1101)])
        self.c.ok("XGROUP", "CREATE", self.tag, "workers", 0)
        self.c.ok("XREADGROUP", "GROUP", "workers", "first", "COUNT", 100, "STREAMS", self.tag, ">")
        self.c.ok("XTRIM", self.tag, "MAXLEN", 1040)
        output = self.reshard()
        self.finish()
        self.assertNotRegex(output, "atomic|individually")
        self.assertEqual((self.jobs(self.source), self.jobs(self.target)), ([], []))
        self.assertEqual(self.c("XPENDING", self.tag, "workers"), [100, b"1-1", b"100-1", [[b"first", b"100"]]])

    def test_plan_suggests_the_option_only_if_clients_would_wait(self):
        """Valkey copies a stream while its slot is open, and Redis before that."""
        self.start()
        for first in range(0, 100000, 1000):
            self.c.pipeline([("XADD", self.tag, "*", "job", n) for n in range(first, first + 1000)])
        risks = "which is experimental. It drops the pending entries of trimmed or deleted stream messages"
        plan = self.reshard("--dry-run")
        if self.is_valkey:
            self.assertRegex(plan, r"Slot %d .* including a large stream.* may wait for about \d\.\ds.* pass --atomic.*%s" % (self.slot, risks))
        else:
            self.assertNotIn("atomic", plan)
        output = self.reshard("--atomic")
        self.assertIn(risks, output)
        self.assertNotRegex(output, "may wait|pass --atomic")
        self.finish()
        self.assert_moved_atomically(self.target)

    def test_new_leader_keeps_the_option(self):
        """With this 'move-share', each window has one slot, so the new leader chooses the method of the second."""
        self.start(meta_nodes=3)
        self.meta.leader()("CONFIG", "SET", "move-share", 1)
        self.delay_handover(True)
        self.begin("%d-%d" % (self.slot, self.slot + 1))
        self.wait_before_handover()
        self.assertIn(" window=%d " % self.slot, self.detail())
        self.meta.leader().kill()
        self.meta.wait_leader()
        self.delay_handover(False)
        self.finish(moved=2)
        self.assert_moved_atomically(self.target)
        self.assertEqual(self.target.calls("cluster|setslot"), 0)

    def test_key_family_does_not_prevent_it(self):
        """Each primary writes its own ID into its copy of the families, which a Redis snapshot includes."""
        self.start()
        wait_until(lambda: self.c.ok("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*"), 30, "the family")
        self.begin()
        self.finish()
        self.assert_moved_atomically(self.target)
        author = "".join(chr(ord("a") + int(digit, 16)) for digit in self.target.id.encode().hex())
        wait_until(lambda: author in str(self.target("FUNCTION", "LIST", "WITHCODE")), 30, "the target to have its own copy")

    def test_locks_and_fencing_tokens_move_with_the_slot(self):
        self.start(password="secret", user="default")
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

    def test_without_a_password(self):
        self.start(password="")
        self.begin()
        self.finish()
        self.assert_moved_atomically(self.target)

    def test_durable_writes_move_atomically(self):
        self.start()
        self.enable_durable_writes()
        self.begin()
        self.finish()
        self.assert_moved_atomically(self.target)

    def test_subscribers_see_each_write_once(self):
        self.start()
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

    def test_large_slots(self):
        self.move_large_slots(51000, 30000)


@pytest.mark.asan
class FaultsOnRedis(Faults, AtomicTest):
    release = "redis-8.8"


class FaultsOnValkey(Faults, AtomicTest):
    release = "valkey-9.1"


@pytest.mark.asan
class OnRedis(Contents, AtomicTest):
    release = "redis-8.8"

    def test_function_libraries_keep_their_versions(self):
        """The snapshot includes the source's libraries."""
        self.start()
        self.source("FUNCTION", "LOAD", LIBRARY % 1)
        self.target("FUNCTION", "LOAD", LIBRARY % 2)
        self.begin()
        self.finish()
        self.assertEqual((self.jobs(self.target), self.target("FCALL", "version", 0)), ([], 2))
        self.assert_fell_back("the shards have different code for a function library")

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
        self.assert_fell_back("atomic migration failed repeatedly")
        self.assert_idle(self.source, self.target)

    def kill_target_while_keys_return(self, count, arrival_command):
        """A promoted replica deletes the keys of its primary's last job, unless it owns their slots."""
        self.start()
        self.names += ["%s:more:%d" % (self.tag, i) for i in range(count)]
        self.c.ok("MSET", *(arg for name in self.names for arg in (name, name)))
        self.begin()
        self.finish()
        self.source, self.target = self.target, self.source
        replica = self.replica_of(self.target)
        wait_until(lambda: self.key_count(replica) == 0, 30, "the replica to delete the keys")
        self.target("ACL", "SETUSER", self.target.user, "-cluster|migration")
        self.meta.leader()("CONFIG", "SET", "move-share", 1)
        self.begin()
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

    def test_whole_shard_moves_to_an_empty_one(self):
        """Redis takes a node that claims exactly the slots of another for its successor, and makes that one its replica."""
        self.start()
        third = self.cluster.nodes[2]
        self.meta.leader().keyway("RESHARD", "SLOTS", "5461-10921", "FROM", self.target.id, "TO", third.id, "ATOMIC")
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
        self.meta.leader().keyway("RESHARD", "SLOTS", "5461-10921", "FROM", self.target.id, "TO", third.id, "SLOTS", others, "FROM", self.source.id, "TO", third.id, "ATOMIC")
        self.finish(moved=10921)
        self.begin()
        self.finish()

    def test_source_without_the_module_is_rejected(self):
        self.start(source_has_module=False)
        with self.meta.leader().raw() as c:
            reply = c("KEYWAY", "RESHARD", "SLOTS", self.slot, "FROM", self.source.id, "TO", self.target.id, "ATOMIC")
        self.assertRegex(reply.text, r"because %s runs Redis 8\.8\.\d+ without the Keyway module" % self.source.addr)


class OnValkey(Contents, AtomicTest):
    release = "valkey-9.1"

    def test_slow_promotion_does_not_claim_an_unfinished_import(self):
        """The server takes the slot until the script drops it. A script that yields would let a heartbeat claim it."""
        self.start()
        successor = self.replica_of(self.target)
        threshold = successor("CONFIG", "GET", "busy-reply-threshold")
        earlier = successor.calls("set")
        self.begin_and_stop_before_handover()
        wait_until(lambda: successor.calls("set") - earlier >= len(self.names), 30, "the replica to have the keys")
        self.source("CONFIG", "SET", "cluster-ping-interval", 50)
        with open(successor.log_path) as log:
            self.target.kill()
            deadline = time.monotonic() + 30
            while "Taking over the primary" not in log.read():  # the script ends within milliseconds
                self.assertLess(time.monotonic(), deadline)
                time.sleep(0.0002)
        successor.proc.send_signal(signal.SIGSTOP)
        time.sleep(0.6)  # longer than the threshold
        successor.proc.send_signal(signal.SIGCONT)
        self.target.start()
        self.delay_handover(False)
        self.finish()
        self.assertEqual(successor("CONFIG", "GET", "busy-reply-threshold"), threshold)
        self.assertNotIn("Slow script detected", successor.log_tail(1000))

    def test_restart_keeps_keys_that_arrive_individually_after_an_interrupted_job(self):
        """At startup, the server deletes the keys of each job that its file does not end, unless it owns their slots."""
        self.replicas = 0
        self.start()
        self.names += ["%s:more:%d" % (self.tag, i) for i in range(5000)]
        self.c.ok("MSET", self.tag, "deleted", *(arg for name in self.names for arg in (name, name)))
        self.c.ok("SET", self.cluster.key(1), "kept")
        self.begin_and_stop_before_handover()
        self.source("ACL", "SETUSER", self.source.user, "-cluster|migrateslots")
        self.meta.leader()("CONFIG", "SET", "move-share", 1)
        self.target.kill()
        self.c.ok("DEL", self.tag)
        self.target.start()
        wait_until(lambda: self.target.calls("restore-asking") > 600, 60, "more than one batch to arrive")
        self.target.kill()
        self.target.start()
        self.meta.leader()("CONFIG", "SET", "move-share", 100)
        self.finish()
        self.target.restart()
        self.finish()
        self.assertIsNone(self.c("GET", self.tag))

    def test_fence_does_not_pause_an_import(self):
        self.start()
        self.begin_and_stop_before_handover()
        resume_leader = self.stop_leader()
        pauses, replica = self.target.calls("client|pause"), self.replica_of(self.target)
        self.freeze(replica)
        self.freeze(self.target)
        time.sleep(2)  # the lease must expire
        self.target.thaw()
        wait_until(lambda: self.target.info("keyway")["keyway_lease_fences"] != "0", 30, "the fence")
        self.assertEqual(self.target.calls("client|pause"), pauses)
        replica.thaw()
        self.delay_handover(False)
        resume_leader()
        self.finish()


class OmittedWrites:
    """Writes that the servers leave out of a job's stream (findings/atomic-migration-omits-writes.sh). Each test writes
    after the snapshot, while the handover is delayed.
    """

    def migrate_during(self, write, slot=None):
        """Returns True if the first job has moved the slot."""
        self.delay_handover(True)
        self.begin(slot)
        self.wait_before_handover()
        write()
        self.delay_handover(False)
        self.finish()
        self.assert_moved_atomically(self.target)
        return "left a write out of its stream" not in self.meta.leader().log()

    def transaction(self, client, *commands):
        return client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]

    def test_write_after_a_script_in_a_transaction(self):
        self.start()
        commands = ("EVAL", "return redis.call('INCR', KEYS[1])", 1, self.tag), ("INCR", self.tag)
        used_first_job = self.migrate_during(lambda: self.assertEqual(self.transaction(self.c, *commands), [1, 2]))
        self.assertEqual(self.c("GET", self.tag), b"2")
        self.assertEqual(used_first_job, not self.is_valkey)

    def test_transaction_that_was_queued_before_the_job(self):
        self.start()
        with self.source.client() as c:
            c.pipeline([("MULTI",), ("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, self.tag), ("INCR", self.tag)])
            self.migrate_during(lambda: self.assertEqual(c("EXEC"), [None, 1]))
        self.assertEqual(self.c("GET", self.tag), b"1")

    def test_pipeline_in_a_numbered_database(self):
        """The proxy combines a script and the commands after it into a transaction."""
        self.start()
        database = self.client()
        database.ok("SELECT", 2)
        commands = [("EVAL", "return redis.pcall(ARGV[1], KEYS[1])", 1, "other", "INCR"), ("INCR", "count")] * 20
        self.migrate_during(lambda: self.assertEqual(database.pipeline(commands)[-1], 20), 2859)
        self.assertEqual(database("MGET", "other", "count"), [b"20", b"20"])

    def test_fenced_write(self):
        self.start()
        token = self.c.ok("LOCK", "ACQUIRE", "lock", "OWNER", "test", "PX", 600000)
        self.assertTrue(self.migrate_during(lambda: self.c.ok("FENCED", "lock", token, "SET", self.tag, "fenced")))
        self.assertEqual(self.c("GET", self.tag), b"fenced")

    def test_msetex(self):
        self.start()
        self.migrate_during(lambda: self.c.ok("MSETEX", 1, self.tag, "value", "EX", 1000))
        self.assertEqual(self.c("GET", self.tag), b"value")

    def test_msetex_in_a_cross_slot_script(self):
        self.start()
        script = "redis.call('SET', KEYS[2], 1) return redis.call('MSETEX', 1, KEYS[1], 'value')"
        self.migrate_during(lambda: self.c.ok("EVAL", script, 2, self.tag, self.cluster.key(2)))
        self.assertEqual(self.c("GET", self.tag), b"value")

    def test_cross_slot_writes(self):
        """The module replicates some of these itself, from a command that declares no key."""
        self.start()
        other, renamed, deleted = self.cluster.key(2), self.names.pop(), self.names.pop()

        def write():
            self.c.ok("RENAME", renamed, other)
            self.c.ok("PEXPIRE", other, 600000)
            self.c.ok("RENAME", other, self.tag)
            self.assertEqual(self.transaction(self.c, ("DEL", deleted), ("INCR", other)), [1, 1])

        self.assertTrue(self.migrate_during(write))
        self.assertEqual(self.c("MGET", self.tag, renamed, deleted), [renamed.encode(), None, None])
        self.assertGreater(self.c("TTL", self.tag), 0)

    def test_other_writes_do_not_repeat_the_job(self):
        self.start()
        other = self.cluster.key(0, n=1)
        increment = "return redis.call('INCR', KEYS[1])"
        script = ("EVAL", increment, 1, self.tag)

        def write():
            self.c.ok("MSETEX", 1, other, 0)
            self.assertEqual(self.transaction(self.c, ("EVAL", increment, 1, other), ("INCR", other)), [1, 2])
            self.assertEqual(self.transaction(self.c, ("INCR", self.tag), script, script, ("GET", self.tag)), [1, 2, 3, b"3"])

        self.assertTrue(self.migrate_during(write))
        self.assertEqual(self.c("GET", self.tag), b"3")

    def test_source_does_not_hand_over_without_the_leader(self):
        """A permit can outlast the write, and the leader may not poll again before the handover."""
        self.start()
        self.begin_and_stop_before_handover()
        resume_leader = self.stop_leader()
        self.source("MSETEX", 1, self.tag, "value")
        for node, peer in ((self.target, self.source), (self.source, self.target)):
            node("KW.HANDOVER", "PERMIT", self.slot, peer.id, 5000, 1, self.window_id)
        self.delay_handover(False)
        messages = self.source.calls("cluster|syncslots")

        def has_declined():
            """Valkey pauses and then does not commit, if it had a permit for the first request. Otherwise, it ignores them too."""
            if self.is_valkey and self.jobs(self.target)[0] in ABORTED:
                return True
            return self.source.calls("cluster|syncslots") >= messages + 10 or self.jobs(self.target)[0] in MOVED

        wait_until(has_declined, 30, "the source to decide")
        self.assertEqual(self.owners(), [self.source])
        resume_leader()
        self.finish()
        self.assertEqual(self.c("GET", self.tag), b"value")

    def test_keys_move_individually_if_every_job_misses_a_write(self):
        self.start()
        self.delay_handover(True)
        self.begin()
        written = []

        def write():
            written.append("%s:new:%d" % (self.tag, len(written)))
            self.c.ok("MSETEX", 1, written[-1], written[-1])
            return not self.detail()

        wait_until(write, 120, "the migration to finish")
        self.names += written
        self.finish()
        self.assert_fell_back("atomic migration failed repeatedly")


class OmittedWritesOnRedis(OmittedWrites, AtomicTest):
    release = "redis-8.8"


class OmittedWritesOnValkey(OmittedWrites, AtomicTest):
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
