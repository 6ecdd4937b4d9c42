"""Cross-slot transactions finish exactly once and stay isolated when proxies and primaries fail."""

import os
import select
import shutil
import signal
import statistics
import subprocess
import sys
import threading
import unittest

import pytest

import harness
from harness import ReplyError, encode, lock_hash, wait_until
from held_transactions import ENTER_AND_CALL, HOME, NEVER_MS, OTHER, PARTICIPANT, PEEK, FaultTest
from held_transactions import blocked_clients, error_replies, has_locks, has_record, multi, record_field, send
from meta_harness import pairs


@pytest.mark.ci
class HeldTransactions(FaultTest):
    # ---- Recovery

    def test_coordinator_dies_before_commit(self):
        for kind in ("MULTI", "script"):
            with self.subTest(kind):
                self.reset()
                self.hold_before_commit(self.transfers[kind])
                self.kill_coordinator()
                self.home("CLIENT", "UNPAUSE")
                self.assertIn(self.balances(), ([100, 100], [70, 130]))  # the node may still run the paused step

    @pytest.mark.core
    @pytest.mark.long
    def test_coordinator_dies_after_commit(self):
        for kind, commands in self.transfers.items():
            with self.subTest(kind):
                self.reset()
                self.hold_after_commit(commands, self.coordinator_client())
                self.kill_coordinator()
                self.thaw(self.home)
                self.assertEqual(self.balances(), [70, 130])

    def test_coordinator_dies_after_participant_has_run(self):
        for kind, commands in self.transfers.items():
            with self.subTest(kind):
                self.reset()
                self.hold_after_commit(commands, self.coordinator_client())
                self.freeze(self.participant)
                self.thaw(self.home)
                self.wait_for_credit()
                self.kill_coordinator()
                self.thaw(self.participant)
                self.assertEqual(self.balances(), [70, 130])

    def test_coordinator_wakes_up_after_recovery(self):
        for kind, commands in self.transfers.items():
            with self.subTest(kind):
                self.reset()
                reply = self.hold_after_commit(commands, self.coordinator_client())
                self.coordinator.proc.send_signal(signal.SIGSTOP)
                self.thaw(self.home)
                self.assertEqual(self.balances(), [70, 130])
                self.coordinator.proc.send_signal(signal.SIGCONT)
                outcome = reply()
                if kind != "script" or outcome != 130:  # a script on copies has its result at the commit point
                    self.assertError(outcome, "INDOUBT")
                self.assertEqual(self.balances(), [70, 130])

    def test_full_home_shard_does_not_keep_locks(self):
        self.hold_before_commit(self.transfers["MULTI"])
        self.kill_coordinator()
        self.home("CONFIG", "SET", "maxmemory", 1)
        self.addCleanup(self.home, "CONFIG", "SET", "maxmemory", 0)
        self.home("CLIENT", "UNPAUSE")
        self.assertEqual(self.balances(), [100, 100])

    def test_tombstone_is_not_evicted(self):
        index = lock_hash(self.a).replace(b"locks", b"ended:")
        self.home("CONFIG", "SET", "maxmemory-policy", "volatile-ttl", "maxmemory", "1gb")
        self.addCleanup(self.home, "CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 0)
        self.home("SET", index + b"expired", "GONE")
        self.home("ZADD", index, 1, index + b"expired")
        self.hold_after_commit(self.transfers["MULTI"], self.coordinator_client())
        self.kill_coordinator()
        self.thaw(self.home)
        self.assertEqual(self.balances(), [70, 130])
        tombstones = self.home("ZRANGE", index, 0, -1)
        self.home("SET", self.a, 1, "EX", 3600)
        self.home("CONFIG", "SET", "maxmemory", 1)
        wait_until(lambda: not self.home("EXISTS", self.a), what="the node to evict keys")
        self.assertIn(b"GONE", self.home("MGET", *tombstones))
        self.assertEqual(self.home("EXISTS", index + b"expired", *tombstones), len(tombstones))
        self.assertNotIn(index + b"expired", tombstones)

    def test_committed_transaction_finishes_on_full_shards(self):
        self.hold_after_commit(self.transfers["undeclared key"], self.coordinator_client())
        self.kill_coordinator()
        for node in (self.home, self.participant):
            node("CONFIG", "SET", "maxmemory", 1)
            self.addCleanup(node, "CONFIG", "SET", "maxmemory", 0)
        self.thaw(self.home)
        self.assertEqual(self.balances(), [70, 130])

    def test_snapshot_with_locks_is_recovered(self):
        self.hold_after_commit(self.transfers["MULTI"], self.coordinator_client())
        self.kill_coordinator()
        for node in (self.home, self.participant):
            node("DEBUG", "RELOAD")
        plain = harness.Server()
        shutil.copy(os.path.join(self.participant.dir, "dump.rdb"), plain.dir)
        with plain:
            self.assertEqual(plain("GET", self.b), b"100")
        self.assertEqual(self.release_after_rejection(self.c, [("INCRBY", self.b, 1000)]), 1130)
        self.assertEqual(self.balances(), [70, 1130])

    # ---- Other clients

    @pytest.mark.core
    def test_pipeline_does_not_overtake_its_locked_command(self):
        ready = self.cluster.key(PARTICIPANT, "ready")
        reply = self.hold_after_commit(self.transfers["MULTI"])
        errors = error_replies(self.participant)
        last_reply = send(self.c, [("SET", self.b, 1), ("SET", ready, 1)])
        wait_until(lambda: error_replies(self.participant) >= errors + 4, what="the proxy to retry")
        self.assertIsNone(self.participant("GET", ready))
        self.thaw(self.home)
        self.assertEqual((reply(), last_reply()), ([70, 130], b"OK"))
        self.assertEqual(self.balances(), [70, 1])

    def test_script_in_a_locked_slot_does_not_stop_halfway(self):
        calls = self.cluster.key(PARTICIPANT, "calls")
        script = ("EVAL", "return {redis.call('INCR', KEYS[1]), redis.call('INCR', ARGV[1])}", 1, calls, self.b)
        for commands, expected in (([script], [1, 131]), (multi(script), [[1, 131]])):
            self.reset()
            reply = self.hold_after_commit(self.transfers["MULTI"])
            result = send(self.c, commands)
            select.select([self.c.sock], [], [], 0.3)  # returns early only if the script does not wait
            self.thaw(self.home)
            self.assertEqual((reply(), result()), ([70, 130], expected))

    def test_blocked_move_to_a_locked_list_keeps_its_element(self):
        waiting, active = (self.cluster.key(PARTICIPANT, name) for name in ("waiting", "active"))
        worker = self.client()
        worker.cmd("BLMOVE", waiting, active, "LEFT", "RIGHT", 0)
        wait_until(lambda: "cmd=blmove" in self.participant("CLIENT", "LIST").decode(), what="the worker to block")
        commands = multi(("INCR", self.a), ("LPOP", active), ("LLEN", active))
        reply = self.hold_after_commit(commands, prepare=lambda: self.c.ok("RPUSH", active, "job1", "job2"))
        pushed = send(self.c, [("RPUSH", waiting, "job3")])
        select.select([self.c.sock], [], [], 1)  # the push may also wait for the lock
        self.thaw(self.home)
        self.assertEqual((reply(), pushed(), worker.read()), ([101, b"job1", 1], 1, b"job3"))
        self.assertEqual(self.c("LRANGE", active, 0, -1), [b"job2", b"job3"])

    def test_flush_does_not_split_transaction(self):
        reply = self.hold_after_commit(self.transfers["MULTI"])
        self.assertNoErrors([self.release_after_rejection(self.c, [("FLUSHALL",)])])
        self.assertEqual(reply(), [70, 130])
        self.assertEqual(self.c("MGET", self.a, self.b), [None, None])

    def test_watch_sees_a_write_that_is_committed_but_not_applied(self):
        watcher, state = self.client(), self.cluster.key(PARTICIPANT, "state")
        reply = self.hold_after_commit(self.transfers["MULTI"], prepare=lambda: watcher.pipeline([("UNWATCH",), ("WATCH", self.b)]))
        self.assertEqual(self.c("GET", self.a), b"70")
        self.assertIsNone(self.release_after_rejection(watcher, multi(("SET", state, "shipped"))))
        self.assertEqual(reply(), [70, 130])
        watcher.ok("WATCH", self.b)
        self.assertEqual(watcher.pipeline(multi(("SET", state, "shipped"))), [b"OK", b"QUEUED", [b"OK"]])

    def test_a_script_that_needs_a_key_of_the_token_s_holder_waits_without_writes(self):
        """The holder has written `a` and needs `b`. The other script writes `b` first, and then needs `a`."""
        opposite = ("EVAL", "redis.call('DECRBY', KEYS[1], 5) return redis.call('INCRBY', ARGV[1], 5)", 1, self.b, self.a)
        second_proxy = self.coordinator_client()
        reply = self.hold_after_commit(self.transfers["undeclared key"])
        steps, calls = self.home.calls("kw.step"), self.participant.calls("decrby")
        result = send(second_proxy, [opposite])
        wait_until(lambda: self.participant.calls("decrby") > calls and self.home.calls("kw.step") > steps, what="the script to run")
        self.assertEqual(self.participant("EVAL", PEEK, 0, self.b), b"100")
        self.thaw(self.home)
        self.assertEqual((reply(), result(), self.balances()), (70, 75, [75, 125]))

    def test_another_proxy_finishes_a_loop_with_deferred_writes(self):
        """The loop alternates between two shards, and then needs a key on the third one."""
        keys = [self.cluster.key((OTHER, PARTICIPANT)[n % 2], "count%d" % n) for n in range(100)]
        script = "for i = 2, #ARGV do redis.call('INCR', ARGV[i]) end redis.call('INCR', ARGV[1])"
        self.c.ok("MSET", *[word for key in keys for word in (key, 0)])
        client = self.coordinator_client()
        self.freeze(self.home)
        send(client, [self.with_token(script, self.b, self.a, *keys)])
        wait_until(self.home.awaits_replicas, what="the last call to wait for the replica")
        last_counts = [self.cluster.owner(harness.slot_of(key))("EVAL", PEEK, 0, key) for key in keys[-2:]]
        self.assertEqual(sorted(last_counts), [b"0", b"1"])
        self.kill_coordinator()
        self.thaw(self.home)
        self.assertEqual(self.balances(), [101, 100])
        self.assertEqual(set(self.c("MGET", *keys)), {b"1"})

    def test_a_finished_wait_is_removed_from_the_record(self):
        lock = (lock_hash(self.b), self.b)
        self.participant("EVAL", ENTER_AND_CALL, 0, "HSET", *lock, "holder")
        self.addCleanup(self.participant, "EVAL", ENTER_AND_CALL, 0, "HDEL", *lock)
        reply = send(self.c, self.transfers["undeclared key"])
        wait_until(lambda: record_field(self.home, "waits_for") == b"holder", what="the script to record its wait")
        self.freeze(self.participant)
        self.participant("EVAL", ENTER_AND_CALL, 0, "HDEL", *lock)
        self.wait_for_credit()
        wait_until(lambda: not record_field(self.home, "waits_for"), what="the script to withdraw its wait")
        self.thaw(self.participant)
        self.assertEqual(reply(), 70)

    def test_lock_in_a_slot_that_valkey_starts_to_migrate(self):
        if "valkey" not in os.path.basename(harness.redis_server()):
            self.skipTest("only Valkey delays SETSLOT")
        new_key, admin = self.cluster.key(PARTICIPANT, "new", 1), self.participant.client()
        self.addCleanup(admin.close)
        slot = harness.slot_of(new_key)
        self.addCleanup(self.participant, "CLUSTER", "SETSLOT", slot, "STABLE")
        self.freeze(self.home, self.participant)
        self.participant("SET", self.b, 100)  # gives the replica something to acknowledge
        admin.cmd("CLUSTER", "SETSLOT", slot, "MIGRATING", self.home("CLUSTER", "MYID"), "TIMEOUT", NEVER_MS)
        wait_until(lambda: blocked_clients(self.participant), what="SETSLOT to wait for the replica")
        reply = send(self.c, multi(("DECRBY", self.a, 30), ("INCRBY", self.b, 30), ("INCR", new_key)))
        wait_until(lambda: has_locks(self.participant), what="the participant's locks")
        self.thaw(self.participant)
        marked, errors = admin.read(), error_replies(self.participant)
        self.thaw(self.home)
        wait_until(lambda: error_replies(self.participant) > errors, what="a step to reach the migrating slot")
        self.participant("CLUSTER", "SETSLOT", slot, "STABLE")
        self.assertEqual((marked, reply()), (b"OK", [70, 130, 1]))
        self.assertEqual(self.balances(), [70, 130])

    def test_reads_do_not_starve_behind_writers_on_one_hash_tag(self):
        keys, stop = [self.cluster.key(PARTICIPANT, "hot%d" % i, 9) for i in range(8)], threading.Event()

        def write(client, number):
            commands = multi(("INCR", self.cluster.key(HOME, "count", 1 + number)), ("INCR", keys[number]))
            while not stop.is_set():
                reply = client.pipeline(commands)[-1]
                if not isinstance(reply, list):
                    self.assertError(reply, "INDOUBT")

        def total():
            return sum(int(value or 0) for value in self.c.ok("MGET", *keys))

        clients = [self.coordinator_client() if number % 2 else self.client() for number in range(8)]
        writers = [harness.Worker(write, client, number) for number, client in enumerate(clients)]
        try:
            wait_until(lambda: total() > 50, what="the writers to start")
            totals = [total() for _ in range(30)]
        finally:
            stop.set()
        for writer in writers:
            writer.finish()
        overtaken_by = [after - before for before, after in zip(totals, totals[1:])]
        self.assertLess(statistics.median(overtaken_by), 200, overtaken_by)

    def test_nodes_that_forbid_setslot(self):
        for node in (self.home, self.participant):
            node("ACL", "SETUSER", node.user, "-cluster|setslot")
            self.addCleanup(node, "ACL", "SETUSER", node.user, "+@all")
        for commands in self.transfers.values():
            self.assertNoErrors(self.c.pipeline(commands))
        self.assertEqual(self.balances(), [-20, 220])


class Failovers(FaultTest):
    def test_lagging_replica_is_promoted(self):
        reply = self.hold_after_commit(self.transfers["script"])
        self.cut_replication(self.participant)
        self.thaw(self.home)
        self.wait_for_credit()
        self.fail_over(self.participant)
        self.assertEqual(reply(), 130)
        self.assertEqual(self.balances(), [70, 130])

    def test_recovery_keeps_the_record_until_the_participant_has_replicated(self):
        self.hold_after_commit(self.transfers["MULTI"], self.coordinator_client(durable=1))
        self.cut_replication(self.participant)
        self.thaw(self.home)
        self.wait_for_credit()
        self.kill_coordinator()
        wait_until(self.participant.awaits_replicas, 30, "the recovery to wait for the replica")
        self.assertTrue(has_record(self.home))
        self.fail_over(self.participant)
        self.assertEqual(self.balances(), [70, 130])

    def test_acknowledgment_of_a_non_member_does_not_count(self):
        outsider = harness.Server(config={"repl-diskless-load": "disabled", "masteruser": self.home.user, "masterauth": self.home.password}).start()
        self.addCleanup(outsider.kill)
        outsider("REPLICAOF", harness.HOST, self.home.port)
        wait_until(lambda: harness.replicas_online([self.home]) == 2, 30, "the other replica to be online")
        reply = self.hold_after_commit(self.transfers["MULTI"])
        offset = int(self.home.info("replication")["master_repl_offset"])
        wait_until(lambda: int(outsider.info("replication")["master_repl_offset"]) >= offset, what="the other replica to have the step")
        wait_until(self.home.awaits_replicas, what="the step to keep waiting for the member")
        self.assertEqual(self.participant("EVAL", PEEK, 0, self.b), b"100")
        self.thaw(self.home)
        self.assertEqual(reply(), [70, 130])
        outsider.freeze()
        self.assertEqual(self.c.pipeline(self.transfers["MULTI"])[-1], [40, 160])

    def test_member_behind_nat(self):
        """The primary lists the replica under an address that the proxy does not know."""
        replica = self.replicas[self.home]
        for port in (1, 0):
            replica("CONFIG", "SET", "replica-announce-port", port)
            self.home("CLIENT", "KILL", "TYPE", "replica")
            wait_until(lambda: harness.replicas_online([self.home]) == 1, 30, "the replica to reconnect")
            self.reset()
            self.assertEqual(self.c.pipeline(self.transfers["MULTI"])[-1], [70, 130])

    def test_a_demotion_is_not_taken_for_a_crash(self):
        """A demoted node closes the proxies' links, with the steps on them. CLIENT KILL stands in for that."""
        self.home("CLIENT", "PAUSE", NEVER_MS, "WRITE")
        self.addCleanup(self.home, "CLIENT", "UNPAUSE")
        reply = send(self.client(), self.transfers["MULTI"])
        wait_until(lambda: blocked_clients(self.home), what="the commit to wait")
        self.replicas[self.home]("CLUSTER", "FAILOVER", "TAKEOVER")
        demoted = b"primary=%s,slots=5461,replicas=1" % self.replicas[self.home].addr.encode()
        wait_until(lambda: demoted in self.c("INFO", "keyway"), 30, "the proxy to see the demotion")
        self.home("CLIENT", "KILL", "TYPE", "normal")
        self.home("CLIENT", "UNPAUSE")
        self.assertEqual((reply(), self.balances()), ([70, 130], [70, 130]))

    def test_home_shard_loses_the_commit(self):
        self.cut_replication(self.home)
        reply = send(self.client(), self.transfers["MULTI"])
        wait_until(self.home.awaits_replicas, what="a step to wait for the replica")
        self.fail_over(self.home)
        self.assertEqual(reply(), [70, 130])
        self.assertEqual(self.balances(), [70, 130])


class InSyncSet(FaultTest):
    KEYWAY_FAILS_OVER = True

    def setUp(self):
        super().setUp()
        self.wait_for_members(3)

    def wait_for_members(self, count):
        def members():
            return [pairs(fields)["sync"] for fields in self.meta.leader().keyway("NODES")].count("in-sync")

        wait_until(lambda: members() == count, 30, "%d replicas to be in sync" % count)

    @pytest.mark.core
    @pytest.mark.long
    def test_replica_without_a_link_does_not_hold_up_transactions(self):
        self.cut_replication(self.participant)
        self.addCleanup(self.replicas[self.participant], "CONFIG", "SET", "masterauth", self.participant.password)
        reply = send(self.client(), self.transfers["MULTI"])
        self.assertIn(self.c("GET", self.a), (b"100", b"70"))
        self.assertEqual(reply(), [70, 130])
        self.wait_for_members(2)
        self.assertEqual(self.c("GET", self.a), b"70")
        self.assertEqual(self.c.pipeline(self.transfers["MULTI"])[-1], [40, 160])

    def test_steps_wait_until_a_frozen_member_owes_them(self):
        self.freeze(self.participant)
        before = int(self.participant.info("replication")["master_repl_offset"])
        keys = [[self.cluster.key(shard, "n%d" % i) for shard in (HOME, PARTICIPANT)] for i in range(20)]
        replies = [send(self.client(), multi(("INCR", first), ("INCR", second))) for first, second in keys]
        self.assertEqual([reply() for reply in replies], [[1, 1]] * len(keys))
        self.assertGreater(int(self.participant.info("keyway")["keyway_covered_offset"]), before)

    def test_a_removed_replica_holds_up_nothing_while_the_service_is_down(self):
        """A leader that the proxy cannot reach could add the replica again, but the primary's receipts would show that."""
        leader = self.meta.leader()
        self.cut_replication(self.participant)
        self.addCleanup(self.replicas[self.participant], "CONFIG", "SET", "masterauth", self.participant.password)
        wait_until(lambda: self.participant.info("keyway")["keyway_lease_members"] == "0", 30, "the replica to leave the lease")
        leader.stop()
        self.addCleanup(leader.cont)
        self.assertEqual(self.c.pipeline(self.transfers["MULTI"])[-1], [70, 130])

    def test_crashed_replica_does_not_hold_up_transactions(self):
        self.replicas[self.participant].kill()
        self.addCleanup(self.rejoin, self.replicas[self.participant])
        self.assertEqual(self.c.pipeline(self.transfers["MULTI"])[-1], [70, 130])

    def test_resynchronizing_replica_does_not_hold_up_transactions(self):
        primary, replica = self.participant, self.replicas[self.participant]
        delay = primary("CONFIG", "GET", "repl-diskless-sync-delay")[1]
        primary("CONFIG", "SET", "repl-diskless-sync", "yes", "repl-diskless-sync-delay", 600)
        primary("DEBUG", "CHANGE-REPL-ID")
        replica.kill()
        replica.start()
        try:
            wait_until(lambda: "wait_bgsave" in primary.info("replication").get("slave0", ""), 30, "the resynchronization")
            self.wait_for_replicas()
            self.assertEqual(self.c.pipeline(self.transfers["MULTI"])[-1], [70, 130])
        finally:
            primary("CONFIG", "SET", "repl-diskless-sync-delay", delay)
            wait_until(lambda: replica.info("replication")["master_link_status"] == "up", 60, "the replica to catch up")


class DurableFamily(FaultTest):
    """Has its own metadata service, because the family outlives the test."""

    def test_recovery_of_a_durable_transaction_waits_for_a_replica_that_is_down(self):
        """Only a key family makes this transaction durable, which the recovering proxy cannot see."""
        replica = self.replicas[self.participant]
        self.c.ok("KEYWAY", "FAMILY", "SET", "order", "order:{*}:*", "durable", 1)
        order = ("INCR", "order:%s:count" % self.cluster.tag(HOME, 0))
        client = self.coordinator_client()
        for c in (self.c, client):
            c.ok(*order)  # waits until the proxy has recorded the durability
        self.hold_after_commit(multi(("DECRBY", self.a, 30), order, ("INCRBY", self.b, 30)), client)
        self.freeze(self.participant)
        self.thaw(self.home)
        self.wait_for_credit()
        replica.kill()
        try:
            self.kill_coordinator()
            heartbeat = int(record_field(self.home, "heartbeat") or 0)

            def waited_or_finished():
                return int(record_field(self.home, "heartbeat") or 0) > heartbeat + 8 or not has_record(self.home)

            wait_until(waited_or_finished, 30, "the recovery to wait for the replica")
            self.assertTrue(has_record(self.home))
        finally:
            self.rejoin(replica)
        self.assertEqual(self.balances(), [70, 130])


@pytest.mark.release_only
@pytest.mark.checker
class Chaos(unittest.TestCase):
    def test_short_run(self):
        program = os.path.join(harness.REPO, "tests", "chaos", "transactions.py")
        faults = "kill_primary_ahead,kill_proxy,freeze_proxy,move_slots"
        command = [sys.executable, program, "--no-cuts", "--once", "--durable", "1", "--seed", str(harness.SEED), "--only", faults]
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
