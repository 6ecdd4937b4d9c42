"""A transaction returns a reply that the replicas had not confirmed if, and only if, that run has survived."""

import signal

import pytest

from harness import wait_until
from held_transactions import PARTICIPANT, FaultTest, break_sealed_connections, has_locks, has_record, multi, send

REPLIES = {"MULTI": [70, 130], "script": 130, "script in hops": [130], "undeclared key": 70}


@pytest.mark.ci
class KeptReplies(FaultTest):
    def hold_after_participant_has_run(self, commands, client=None, hold=None):
        """The proxy has the reply to the participant's step, and waits for its replica."""
        reply = self.hold_after_commit(commands, client)
        (hold or self.freeze)(self.participant)
        self.thaw(self.home)
        wait_until(self.participant.awaits_replicas, what="the participant's step to wait for its replica")
        return reply

    def fail_over_with_writes(self, primary):
        """The frozen replica finds the primary's last writes in its socket buffer."""
        offset = int(primary.info("replication")["master_repl_offset"])
        primary.kill()
        self.thaw(primary)
        wait_until(lambda: int(self.replicas[primary].info("replication")["master_repl_offset"]) >= offset, what="the writes")
        self.fail_over(primary)

    @pytest.mark.core
    def test_connection_breaks_before_the_confirmation(self):
        for kind, commands in self.transfers.items():
            for node, hold in ((self.home, self.hold_after_commit), (self.participant, self.hold_after_participant_has_run)):
                with self.subTest(kind, at_home=node is self.home):
                    self.reset()
                    reply = hold(commands)
                    break_sealed_connections(node)
                    self.thaw(node)
                    self.assertEqual(reply(), REPLIES[kind])
                    self.assertEqual(self.balances(), [70, 130])

    def test_last_hop_has_deleted_the_record(self):
        script = "redis.call('DECRBY', KEYS[1], 10) redis.call('INCRBY', KEYS[2], 30) return redis.call('DECRBY', KEYS[1], 20)"
        commands = multi(("EVAL", script, 2, self.a, self.b))
        self.c.pipeline(commands)
        self.reset()
        reply = self.hold_after_participant_has_run(commands)
        self.freeze(self.home)
        self.thaw(self.participant)
        wait_until(lambda: not has_record(self.home) and self.home.awaits_replicas(), what="the last hop to wait")
        break_sealed_connections(self.home)
        self.thaw(self.home)
        self.assertEqual(reply(), [70])
        self.assertEqual(self.balances(), [70, 130])

    def test_transaction_with_watches(self):
        client = self.client()
        client.ok("WATCH", self.b)
        self.freeze(self.participant)
        reply = send(client, self.transfers["MULTI"])
        wait_until(lambda: has_locks(self.home) and not self.home.awaits_replicas(), what="the home shard's confirmed lock")
        self.freeze(self.home)
        self.thaw(self.participant)
        wait_until(lambda: has_record(self.home) and self.home.awaits_replicas(), what="the commit to wait for its replica")
        break_sealed_connections(self.home)
        self.thaw(self.home)
        self.assertEqual(reply(), [70, 130])

    def test_commit_survives_a_failover(self):
        reply = self.hold_after_commit(self.transfers["MULTI"])
        self.fail_over_with_writes(self.home)
        self.assertEqual(reply(), [70, 130])
        self.assertEqual(self.balances(), [70, 130])

    def test_last_step_survives_a_failover(self):
        reply = self.hold_after_participant_has_run(self.transfers["MULTI"])
        self.fail_over_with_writes(self.participant)
        self.assertEqual(reply(), [70, 130])
        self.assertEqual(self.balances(), [70, 130])

    def add_entry(self):
        """Returns a stream, and a transaction whose reply differs in each run."""
        stream = self.cluster.key(PARTICIPANT, "stream")
        return stream, multi(("DECRBY", self.a, 30), ("XADD", stream, "*", "amount", 30))

    def test_client_gets_the_reply_of_the_second_run(self):
        stream, commands = self.add_entry()
        reply = self.hold_after_participant_has_run(commands, hold=self.cut_replication)
        [[lost_id, _]] = self.participant("XRANGE", stream, "-", "+")
        self.fail_over(self.participant)
        _, entry_id = reply()
        self.assertNotEqual(entry_id, lost_id)
        self.assertEqual([entry[0] for entry in self.c.ok("XRANGE", stream, "-", "+")], [entry_id])

    def test_recovery_has_replaced_the_run(self):
        stream, commands = self.add_entry()
        reply = self.hold_after_participant_has_run(commands, self.coordinator_client(), self.cut_replication)
        self.coordinator.proc.send_signal(signal.SIGSTOP)
        self.fail_over(self.participant)
        self.assertEqual(self.balances(), [70, 100])
        self.coordinator.proc.send_signal(signal.SIGCONT)
        self.assertError(reply(), "INDOUBT The transaction was committed")
        self.assertEqual(self.c.ok("XLEN", stream), 1)
