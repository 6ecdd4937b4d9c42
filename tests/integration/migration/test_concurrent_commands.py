"""Commands that arrive while a slot migration is running."""

import pytest

import harness
from harness import slot_of, wait_until
from meta_harness import LONG_TIMEOUTS, MetaCluster, MetaTest
from migration_harness import reserved


class ConcurrentCommands(MetaTest):
    NODES = 0

    def setUp(self):
        self.cluster = harness.Cluster(2, 0, 60000)
        self.addCleanup(self.cluster.stop)
        self.meta = self.enterContext(MetaCluster(1, LONG_TIMEOUTS))
        self.meta.attach(self.cluster)
        self.leader = self.enterContext(self.meta.raw())
        self.source, self.target = map(self.cluster.primary_of, range(2))
        self.key = self.cluster.key(0)
        wait_until(lambda: self.source("SET", self.key, "value"), what="the lease")
        self.slot = slot_of(self.cluster.key(0, n=1))
        self.reshard = ("KEYWAY", "RESHARD", "SLOTS", self.slot, "FROM", self.source.id, "TO", self.target.id)

    def record(self):
        return self.leader.ok("KEYWAY", "GET", "operations", "move") or b""

    def test_a_second_migration_is_rejected(self):
        with reserved(self.source):
            self.leader.ok("KEYWAY", "RESHARD", "SLOTS", slot_of(self.key), "FROM", self.source.id, "TO", self.target.id)
            self.assertError(self.leader(*self.reshard), "ERR a slot migration is already in progress")
            self.assertNotIn(b"cancelled", self.record())

    @pytest.mark.core
    @pytest.mark.long
    def test_waiting_family_changes_do_not_stall_a_migration(self):
        """The changes wait for the migration, whose next window needs the current families on the target."""
        wait_until(lambda: self.leader.ok("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*", "FORCE"), 30, "the first family")
        with reserved(self.source), self.meta.raw() as operator:
            self.leader.ok("KEYWAY", "RESHARD", "SLOTS", slot_of(self.key), "FROM", self.source.id, "TO", self.target.id)
            operator.send(harness.encode("KEYWAY", "FAMILY", "SET", "other", "other:{*}:*") * 100)
            self.assertIn("a slot migration is in progress", operator.read().text)
            self.target("FUNCTION", "FLUSH")
            wait_until(lambda: self.target("FUNCTION", "LIST", "LIBRARYNAME", "keyway_families"), 30, "the target to get the families")
