"""A former primary's claim must delete no key, although its successor has finished a window of a migration."""

import pytest

import harness
import stale_claims
from harness import wait_until
from migration_harness import reserved
from mirrored_slot import SLOT, TAG, MirroredSlot


class ClaimFromInsideAWindow(MirroredSlot):
    def setUp(self):
        super().setUp()
        self.values_by_key = {TAG: b"moved", self.cluster.key(0): b"source", self.cluster.key(1): b"target"}
        for key, value in self.values_by_key.items():
            self.c.ok("SET", key, value)
        self.service("CONFIG", "SET", "busy-timeout", 1500)

    def replace_inside_window(self, primary, stop):
        """Returns the primary's last heartbeat, once its successor has finished the window."""
        with reserved(self.source):
            self.start()
            wait_until(lambda: b"[%d-<" % SLOT in self.target("CLUSTER", "NODES"), 30, "the slot to open")
            heartbeat = stale_claims.capture_heartbeat(primary)
            self.service.stop()
        stop()
        self.service.cont()
        wait_until(lambda: self.record().startswith("move ended"), 120, "the slot to move")
        return heartbeat

    def assert_claim_is_ignored(self, former, heartbeat):
        """The claim arrives as if the fence had been too late."""
        others = [node for node in self.cluster.nodes if node is not former]
        stale_claims.deliver(heartbeat, others, 1 + max(map(stale_claims.current_epoch, others)))
        self.assertEqual({key: self.c("GET", key) for key in self.values_by_key}, self.values_by_key)

    def assert_rejoins(self, former):
        def is_known():
            return all(former.id.encode() in node("CLUSTER", "NODES") for node in self.cluster.nodes)

        wait_until(lambda: b"in-sync" in self.row_of(former) and is_known(), 120, "the former primary to rejoin")
        self.assertEqual({key: self.c("GET", key) for key in self.values_by_key}, self.values_by_key)

    def row_of(self, node):
        return next(row for row in self.service.keyway("NODES") if node.id.encode() in row[:2])

    def check_frozen(self, primary):
        self.addCleanup(primary.thaw)
        heartbeat = self.replace_inside_window(primary, primary.freeze)
        self.assert_claim_is_ignored(primary, heartbeat)
        primary.thaw()
        self.assert_rejoins(primary)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_frozen_source(self):
        self.check_frozen(self.source)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_frozen_target(self):
        self.check_frozen(self.target)

    def test_a_new_leader_ends_the_ban(self):
        self.addCleanup(self.source.thaw)
        heartbeat = self.replace_inside_window(self.source, self.source.freeze)
        self.service.kill()
        self.assert_claim_is_ignored(self.source, heartbeat)
        self.source.thaw()
        self.service.start()
        self.meta.leader()
        self.assert_rejoins(self.source)

    def test_a_crashed_source(self):
        """Newer servers would keep a ban for a minute, and a new process cannot send the old one's claim."""
        spreads_bans = not self.source.info("server")["redis_version"].startswith("7.0")
        heartbeat = self.replace_inside_window(self.source, self.source.kill)
        if spreads_bans:
            self.assertIn(self.source.id.encode(), self.target("CLUSTER", "NODES"))
        else:
            self.assert_claim_is_ignored(self.source, heartbeat)
        self.source.start()
        self.assert_rejoins(self.source)

    def test_the_ban_outlasts_the_removal(self):
        self.addCleanup(self.source.thaw)
        heartbeat = self.replace_inside_window(self.source, self.source.freeze)
        wait_until(lambda: self.service.keyway("NODE", "REMOVE", self.source.id) == 1, 30, "the removal")
        self.source.thaw()
        wait_until(lambda: self.source.info("keyway")["keyway_lease"] != "held" or self.source("ROLE")[0] == b"slave", 30)
        self.assert_claim_is_ignored(self.source, heartbeat)
        self.assertNotIn(self.source.id, repr(self.service.keyway("NODES")))

    def test_a_primary_cannot_be_removed(self):
        with self.service.raw() as c:
            self.assertIn("the node owns slots", str(c("KEYWAY", "NODE", "REMOVE", self.source.id)))
            self.assertIn("40 hexadecimal digits", str(c("KEYWAY", "NODE", "REMOVE", harness.HOST)))
