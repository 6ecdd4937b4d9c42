"""Large keys migrate in parts while clients write to them. A plain server gets the same commands, and must agree."""

import os
import pathlib
import random
import re
import signal
import threading
import time

import pytest

import harness
import large_keys
from harness import wait_until
from mirrored_slot import SLOT, TAG, MirroredSlot


class Following(MirroredSlot):
    @pytest.mark.core
    @pytest.mark.asan
    @pytest.mark.long
    def test_every_type_moves_while_it_changes(self):
        self.both(("PEXPIREAT", self.create(*large_keys.TYPES), 4000000000000), ("SET", TAG + "small", 1))
        self.start()
        self.finish()
        self.assertGreater(self.parts(), 20)
        self.assertEqual(self.restarts(), 0)

    def test_transactions_and_scripts_are_followed(self):
        self.create(large_keys.SortedSet, large_keys.List, large_keys.Set)

        def write():
            for (command,) in (value.write() for value in self.values):
                self.both(("MULTI",), command, ("INCR", "{a}elsewhere"), ("EXEC",))
            for (command,) in (value.write() for value in self.values):
                self.both(("EVAL", "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))", 1, command[1], command[0], *command[2:]))

        self.start()
        self.finish(write)
        self.assertEqual(self.restarts(), 0)

    def test_random_edits_of_lists_are_followed(self):
        """The lists are copied one after the other, so the edits meet empty, partial and complete copies."""
        self.create(*[large_keys.EditedList] * 4, size=6000)
        script = "return redis.pcall(ARGV[1], KEYS[1], unpack(ARGV, 2))"

        def write():
            for value in self.values:
                plain, first, scripted, last = (value.write()[0] for _ in range(4))
                commands = [plain, ("MULTI",), first, ("EVAL", script, 1, value.key, scripted[0], *scripted[2:]), last, ("EXEC",)]
                for client in (self.c, self.plain):
                    client.pipeline(commands)

        self.start_slowly()
        while "move staging" in self.record():
            write()
        self.finish(write)
        self.assertEqual(self.restarts(), 0)
        with self.cluster.replicas_of(self.target)[0].client() as replica:
            replica.ok("READONLY")
            wait_until(lambda: all(value.read(replica) == value.read(self.plain) for value in self.values), 30, "the replica to agree")

    @pytest.mark.core
    @pytest.mark.asan
    @pytest.mark.long
    def test_edits_of_a_list_are_followed_in_the_order_in_which_they_run(self):
        key = self.create(large_keys.List, size=40000)
        queued = [("LSET", key, 3, "late"), ("LREM", key, 1, "missing"), ("LREM", key, -1, "twice"), ("LINSERT", key, "AFTER", "late", "new")]
        self.start_slowly()
        with self.source.client() as direct:
            direct.pipeline([("MULTI",), *queued])
            self.both(("LSET", key, 3, "early"), ("LSET", key, 5, "twice"), ("RPUSH", key, "twice"), ("LREM", key, 1, "job %030d" % 1))
            direct.ok("EXEC")
        self.plain.pipeline(queued)
        self.finish(lambda: None)
        self.assertEqual(self.restarts(), 0)

    def test_a_queued_command_runs_several_parts_later(self):
        key = self.create(large_keys.String)
        self.start_slowly()
        with self.source.client() as direct:
            direct.pipeline([("MULTI",), ("SETRANGE", key, 0, "late")])
            self.wait_parts(2)
            direct.ok("EXEC")
        self.plain("SETRANGE", key, 0, "late")
        self.finish()

    def test_a_client_that_stalls_in_a_transaction_is_closed(self):
        key = self.create(large_keys.Set)
        with self.source.client() as direct:
            direct.pipeline([("MULTI",), ("SADD", key, "late")])
            self.start()
            self.finish()
            self.assertEqual(direct.sock.recv(1), b"")

    def test_some_transaction_is_always_open(self):
        self.create(large_keys.Hash)
        with self.source.client() as first, self.source.client() as second:
            clients, stop = [first, second], threading.Event()

            def overlap():
                while not stop.wait(0.01):
                    clients[1].ok("MULTI")
                    clients[0].ok("EXEC")
                    clients.reverse()

            first.ok("MULTI")
            worker = harness.Worker(overlap)
            self.start()
            self.finish()
            stop.set()
            worker.finish()

    def test_keys_are_replaced_and_deleted(self):
        self.create(large_keys.SortedSet, large_keys.SortedSet, large_keys.Hash)
        self.start_slowly()
        deleted, renamed = self.values.pop(), self.values.pop()
        self.both(("DEL", deleted.key), ("ZADD", renamed.key, 5, "new"), ("RENAME", renamed.key, self.values[0].key))
        self.finish()

    def test_writes_that_cannot_be_followed_wait(self):
        members, board, queue = self.create(large_keys.Set), self.create(large_keys.SortedSet), self.create(large_keys.List)

        def write():
            self.plain("SREM", members, self.c.ok("SPOP", members))
            self.both(("ZREMRANGEBYRANK", board, 500, 500), ("SORT", queue, "BY", "nosort", "STORE", queue))
            self.write()

        def waiting_keys():
            return self.source.log_tail(10**6).count("Its writers will wait")

        self.start_slowly()  # At full speed, a key can be copied between two writes.
        while waiting_keys() < 3 and "move staging" in self.record():
            write()
        self.finish(write)
        # Only the check at the end of an attempt reveals the removals from the set and the board. The target's report can
        # arrive after the keys have been locked, and the next attempt then succeeds. The list always uses up its attempts.
        self.assertGreaterEqual(waiting_keys(), 1)
        self.assertGreaterEqual(self.restarts(), 3 + 1 + 1)

    def test_readers_do_not_wait_for_a_locked_key(self):
        key = self.create(large_keys.Set, size=200000)
        self.start()
        with self.source.client() as direct:
            while isinstance(member := direct("SPOP", key), bytes):
                self.plain("SREM", key, member)
            self.service.stop()
            self.assertIn("LOCKED", str(member))
            self.both(("SCARD", key))
        self.service.cont()
        self.finish()

    def test_more_keys_than_one_copy_takes(self):
        self.create(*[large_keys.String] * 70, size=1000)
        self.both(*(("SET", "%s%d" % (TAG, i), i) for i in range(3000)))
        self.start()
        self.finish()

    def test_a_key_whose_samples_are_small(self):
        key = self.create(large_keys.List, size=2000)
        self.both(*[("RPUSH", key, "x" * 100000)] * 50)
        self.start()
        self.finish()
        self.assertGreater(self.parts(), 5)

    def test_scores_keep_every_bit(self):
        key, rng = self.create(large_keys.SortedSet, size=1000), random.Random(1)
        scores = [rng.random() * 2.0 ** rng.randint(-12, 66) for _ in range(10000)] + [0.0, 5e-324, 1.7e308, float("inf")]
        scores += [2.0**power * factor for power in range(-12, 66) for factor in (1 - 2**-53, 1, 1 + 2**-52)]
        self.both(*(("ZADD", key, repr(score), "+%d" % i, repr(-score), "-%d" % i) for i, score in enumerate(scores)))
        self.start()
        self.finish(lambda: None)

    def test_progress_grows_while_a_key_is_copied(self):
        key, seen = self.create(large_keys.SortedSet), []
        size = self.source("MEMORY", "USAGE", key, "SAMPLES", 0)
        self.start_slowly()
        while ops := self.service.keyway("OPS"):
            seen += map(int, re.findall(r"copied=(\d+)", str(ops)))
            time.sleep(0.01)
        self.assertEqual(seen, sorted(seen))
        self.assertGreater(len(set(seen)), 10)
        self.assertAlmostEqual(seen[-1] / size, 1, delta=0.2)

    def test_two_parts_in_flight_are_lost(self):
        module_message = 9
        self.create(large_keys.Hash, large_keys.List)
        self.start_slowly()
        for _ in range(3):
            self.target("DEBUG", "DROP-CLUSTER-PACKET-FILTER", module_message)
            self.wait_parts(4)
            self.target("DEBUG", "DROP-CLUSTER-PACKET-FILTER", -1)
            self.wait_parts(20)
        self.finish()
        self.assertEqual(self.restarts(), 0)

    def test_two_parts_in_flight_fail_one_attempt(self):
        self.create(large_keys.Set)
        self.start_slowly()
        wait_until(lambda: self.target("KEYS", "*}copy:*"), 30, "the copy")
        with self.target.client() as direct:
            direct.ok("ASKING")
            direct.ok("SET", *self.target("KEYS", "*}copy:*"), "another type")
        self.finish()
        self.assertEqual(self.restarts(), 1)

    def test_clients_do_not_see_the_copy(self):
        key = self.create(large_keys.SortedSet)
        self.c.ok("CONFIG", "SET", "notify-keyspace-events", "KA")
        listener = self.client()
        listener("PSUBSCRIBE", "__keyspace*")
        self.start_slowly()
        self.both(("KEYS", "*"), ("RANDOMKEY",), ("MGET", TAG + "missing", key), ("EVAL", "return redis.call('GET', KEYS[1] .. 'x')", 1, key))
        self.assertIn("move staging", self.record())
        self.finish(lambda: None)
        self.both(("ZINCRBY", key, 1, "last"))
        self.assertEqual(listener.read()[3], b"zincr")


@pytest.mark.asan
class Interruptions(MirroredSlot):
    def setUp(self):
        super().setUp()
        self.create(*large_keys.TYPES, size=5000)
        self.assertEqual(self.c("WAIT", 1, 30000), 1)
        self.full_syncs = {node: node.info("stats")["sync_full"] for node in (self.source, self.target)}

    def test_cancel(self):
        self.start_slowly()
        self.service.keyway("CANCEL", "move")
        self.finish(moved=0)

    def test_the_target_runs_out_of_memory(self):
        self.start_slowly()
        self.target("CONFIG", "SET", "maxmemory", 100000)
        wait_until(lambda: "maxmemory" in self.record(), 30, "the migration to stop")
        self.finish(moved=0)

    def test_the_keys_do_not_fit(self):
        self.create(large_keys.String, size=300000)
        self.target("CONFIG", "SET", "maxmemory", int(self.target.info("memory")["used_memory"]) + 10**7)
        self.service.kill()  # so that it knows the limit from the start
        self.service.start()
        self.meta.leader()
        self.start()
        self.finish(moved=0)
        self.assertEqual(self.parts(), 0)

    def test_a_flush_of_database_0_leaves_the_copy(self):
        """It could be that of another database's key. Valkey gets a set in an open slot, where it could be the only copy."""
        self.both(("FLUSHDB",))
        self.create(large_keys.Set)
        self.start_slowly()
        wait_until(lambda: self.target("KEYS", "*}copy:*"), 30, "the copy")
        self.service.stop()
        copies = self.target("KEYS", "*}cop*")
        self.both(("FLUSHDB",))
        self.assertLessEqual(set(copies), set(self.target("KEYS", "*}cop*")))
        self.service.cont()
        self.values = []
        self.finish()

    def test_a_flush(self):
        self.start_slowly()
        self.both(("FLUSHALL",))
        self.values = []
        self.create(large_keys.SortedSet, size=4000)
        self.finish()

    def test_the_target_loses_a_copy(self):
        self.start_slowly()
        self.service.stop()
        self.target("CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1)
        wait_until(lambda: not self.target("DBSIZE"), 30, "the copies to be evicted")
        self.target("CONFIG", "SET", "maxmemory", 0)
        self.service.cont()
        self.finish()

    def test_an_automatic_migration_of_an_older_release_ends(self):
        self.c.ok("SETRANGE", TAG + "large", 1 << 20, "x")
        record = "move ready total=1 moved=0 left=0 keys=0 auto=1 %s>%s:%d" % (self.source.id, self.target.id, SLOT)
        self.service.keyway("PUT", "operations", "move", record)  # as an earlier leader has left it
        harness.wait_until(lambda: self.record().startswith("move ended"), what="the end of the migration")
        self.assertIn("moved=0 left=1 keys=0 auto=1 why=Keyway no longer moves slots automatically", self.record())

    def test_the_leader_restarts(self):
        self.start_slowly()
        self.service.kill()
        self.write()
        self.service.start()
        self.meta.leader()
        self.finish()

    def crash(self, node, prepare=lambda: None):
        (replica,) = self.cluster.replicas_of(node)
        self.meta.wait_in_sync(replica)  # Only a replica that is in sync can be promoted.
        self.assertEqual(node.info("stats")["sync_full"], self.full_syncs[node], "the replica has rejected a write")
        prepare()
        node.kill()
        wait_until(lambda: replica("ROLE")[0] == b"master", 30, "the failover")
        node.start()
        self.finish()

    def test_the_source_crashes(self):
        self.start_slowly()
        self.crash(self.source)

    def test_the_target_crashes(self):
        self.start_slowly()
        self.crash(self.target)

    def stop_before_rename(self):
        """The hidden copies are then the only ones."""
        self.start_slowly()
        self.target("ACL", "SETUSER", self.target.user, "-rename")
        self.service("CONFIG", "SET", "move-share", 80)
        wait_until(lambda: not self.source("KEYS", TAG + "*"), 60, "the source to delete the keys")

    def test_the_target_crashes_with_the_only_copy(self):
        self.stop_before_rename()
        self.crash(self.target)

    @pytest.mark.core
    @pytest.mark.long
    def test_the_target_learns_the_new_primary_of_the_source(self):
        """Otherwise, the slot has no owner there once the former primary returns, and every part is rejected."""
        (replica,) = self.cluster.replicas_of(self.source)
        self.stop_before_rename()
        self.source.kill()

        def owners():
            return [primary[2].decode() for first, last, primary, *_ in self.target("CLUSTER", "SLOTS") if first <= SLOT <= last]

        wait_until(lambda: owners() == [replica.id], 30, "the target to learn the owner")
        self.source.start()
        self.target("ACL", "SETUSER", self.target.user, "+rename")
        self.finish()

    def test_an_operator_can_clear_the_mark_from_a_full_sync(self):
        """Checks the repair for a known issue. On Valkey, the other tests that restart the source sometimes fail on it."""
        if "valkey_version" not in self.source.info("server"):
            self.skipTest("only Valkey's snapshots include the open slots")
        (successor,) = self.cluster.replicas_of(self.source)
        self.c.ok("SET", self.cluster.key(0), 1)
        successor("CONFIG", "SET", "rdb-key-save-delay", 3 * 1000 * 1000)
        self.stop_before_rename()
        self.source.kill()
        wait_until(lambda: successor("ROLE")[0] == b"master", 30, "the failover")
        wait_until(lambda: b"[" in successor("CLUSTER", "NODES"), 30, "the slot to be open")
        self.source.start()
        wait_until(lambda: successor.info("persistence")["rdb_bgsave_in_progress"] == "1", 30, "the snapshot to start")

        saver = int(pathlib.Path("/proc/{0}/task/{0}/children".format(successor.proc.pid)).read_text())
        os.kill(saver, signal.SIGSTOP)
        try:
            self.target("ACL", "SETUSER", self.target.user, "+rename")
            wait_until(lambda: self.record().startswith("move ended"), 30, "the end of the migration")
            wait_until(lambda: b"[" not in self.source("CLUSTER", "NODES"), 30, "the replica to learn the new owner")
        finally:
            os.kill(saver, signal.SIGCONT)
        self.meta.wait_in_sync()
        self.assertIn(b"[%d->-" % SLOT, self.source("CLUSTER", "NODES"))

        successor("CLUSTER", "SETSLOT", SLOT, "STABLE")
        self.compare()

    def test_the_source_crashes_after_deleting_the_keys(self):
        def resume_without_the_source():
            self.source.freeze()
            self.target("ACL", "SETUSER", self.target.user, "+rename")

        self.stop_before_rename()
        self.crash(self.source, resume_without_the_source)
