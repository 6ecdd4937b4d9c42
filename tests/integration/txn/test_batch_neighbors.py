"""Everything else that needs the keys of queued batches gets them while batches never stop, and sees each as atomic."""

import shutil
import threading

import pytest

import harness
from backup_harness import BackupTest, Deployment
from harness import ReplyError, slot_of, wait_until
from migration_harness import migrate_atomically

TRANSFER = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])"
# It computes a key, so it cannot join a batch.
READ_IN_SLOT = "return redis.call('GET', KEYS[1] .. ARGV[1])"


@pytest.mark.core
@pytest.mark.long
class UnderBatches(BackupTest):
    @classmethod
    def setUpClass(cls):
        cls.source = Deployment(cls.addClassCleanup, 3)
        cls.accounts = [cls.source.cluster.key(n % 3, "account", n) for n in range(6)]

    def setUp(self):
        super().setUp()
        self.source("FLUSHALL")
        self.stop, self.transfers = threading.Event(), [0] * 3
        self.writers = [harness.Worker(self.transfer, index) for index in range(3)]
        self.addCleanup(self.finish)
        self.wait_for_batches()

    def transfer(self, index):
        """Each writer shares a key with the next, so some part is nearly always waiting."""
        debit, credit, shared = (self.accounts[(2 * index + i) % 6] for i in range(3))
        commands = [("MULTI",), ("DECRBY", debit, 2), ("INCR", credit), ("INCR", shared), ("EXEC",)] * 5
        with self.source.proxy.client() as client:
            while not self.stop.is_set():
                errors = [reply for reply in client.pipeline(commands) if isinstance(reply, ReplyError)]
                assert not errors, errors
                self.transfers[index] += 5

    def wait_for_batches(self):
        def count():
            return int(self.source.proxy.info("everything")["batches_committed"])

        goal = count() + 50
        wait_until(lambda: count() >= goal or any(writer.error for writer in self.writers), 60, "more batches")

    def finish(self):
        self.stop.set()
        for writer in self.writers:
            writer.finish()

    def balances(self, deployment=None):
        return [int(value or 0) for value in (deployment or self.source)("MGET", *self.accounts)]

    def assert_each_transfer_ran_once(self):
        self.wait_for_batches()
        self.finish()
        balances = self.balances()
        self.assertEqual([balances[1::2], sum(balances)], [self.transfers, 0])

    def test_listings_omit_records_and_markers(self):
        wait_until(lambda: self.source("EXISTS", *self.accounts) == 6)
        expected = sorted(account.encode() for account in self.accounts)
        with self.source.proxy.client() as client:
            for _ in range(20):
                self.assertEqual([client("DBSIZE"), sorted(client("KEYS", "*"))], [6, expected])
                self.assertLessEqual(set(client("SCAN", 0, "COUNT", 1000)[1]), set(expected))

    def test_scripts_do_not_starve(self):
        with self.source.proxy.client() as client:
            for _ in range(20):
                client.ok("EVAL", TRANSFER, 2, self.accounts[0], self.accounts[2])
                client.ok("EVAL", READ_IN_SLOT, 1, self.accounts[0], "")
        self.assert_each_transfer_ran_once()

    def test_a_flush_cuts_no_batch(self):
        for command in (("FLUSHALL",), ("FLUSHDB",), ("EVAL", "return redis.call('FLUSHDB')", 0)) * 2:
            self.source(*command)
            self.wait_for_batches()
            self.assertEqual(sum(self.balances()), 0, command)

    def test_a_backup_has_complete_batches_and_none_of_their_keys(self):
        target = Deployment(self.addCleanup, 1)
        for _ in range(2):
            shutil.rmtree(self.directory, ignore_errors=True)
            self.assertSuccess(self.backup())
            self.assertSuccess(self.restore("--replace", into=target))
            self.assertEqual([sum(self.balances(target)), target.primaries[0]("KEYS", "keyway:*}part:*")], [0, []])
        self.assert_each_transfer_ran_once()

    def test_a_slot_migrates(self):
        slot, (first, second, _) = slot_of(self.accounts[0]), self.source.primaries
        for origin, target in ((first, second), (second, first)):
            self.source.keyway("RESHARD", "SLOTS", slot, "FROM", origin.id, "TO", target.id)
            wait_until(lambda target=target: self.source.cluster.owner(slot) is target and not self.source.keyway("OPS"), 60, "the migration")
            self.wait_for_batches()
        self.assert_each_transfer_ran_once()

    def test_another_tool_migrates_a_slot_atomically(self):
        slot, (first, second, _) = slot_of(self.accounts[0]), self.source.primaries
        if not any(first("COMMAND", "INFO", "cluster|migration", "cluster|migrateslots")):
            self.skipTest("the server has no atomic migration")
        for origin, target in ((first, second), (second, first)):
            migrate_atomically(self.source.meta, origin, target, slot)
            self.wait_for_batches()
        self.assert_each_transfer_ran_once()

    def test_a_family_moves(self):
        self.finish()
        self.accounts = [f"bank:{n}:account" for n in range(6)]
        self.stop, self.transfers = threading.Event(), [0] * 3
        self.writers = [harness.Worker(self.transfer, index) for index in range(3)]
        self.wait_for_batches()
        for command in (("set", "bank", "bank:{*}:*"), ("del", "bank")):
            self.assertSuccess(self.cli("families", *command, meta=self.source.meta.addresses()))
            self.wait_for_batches()
        self.assert_each_transfer_ran_once()
