"""An operator's command stops an automatic slot migration instead of failing because of it."""

import os
import subprocess

import pytest

import harness
from harness import slot_of, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster, MetaTest
from migration_harness import reserved


class Preemption(MetaTest):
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

    def open_automatic_window(self):
        self.leader.ok("KEYWAY", "TOGETHER", slot_of(self.key), slot_of(self.cluster.key(1)))
        wait_until(lambda: b"window=" in self.record(), 30, "an automatic migration")

    def send_during_automatic_migration(self, *command):
        with self.meta.raw() as operator:
            with reserved(self.source):
                self.open_automatic_window()
                operator.cmd(*command)
                wait_until(lambda: b"cancelled=yes" in self.record(), what="the automatic migration to be canceled")
            reply = operator.read()
            while isinstance(reply, harness.ReplyError) and reply.code == "TRYAGAIN":  # on a busy host
                reply = operator(*command)
        self.assertNoErrors([reply])

    def wait_resharded(self):
        wait_until(lambda: not self.leader.ok("KEYWAY", "OPS"), 30, "the requested migration to finish")
        self.assertIs(self.cluster.owner(self.slot), self.target)
        self.assertEqual(self.target("GET", self.key), b"value")

    @pytest.mark.core
    @pytest.mark.long
    def test_reshard(self):
        self.send_during_automatic_migration(*self.reshard)
        self.wait_resharded()

    def test_detach(self):
        self.send_during_automatic_migration("KEYWAY", "DETACH")
        self.assertEqual(self.target("GET", self.key), b"value")

    def test_dry_run_and_invalid_command_cancel_nothing(self):
        with reserved(self.source):
            self.open_automatic_window()
            self.leader.ok(*self.reshard, "DRYRUN")
            self.assertError(self.leader(*self.reshard, "NONSENSE"), "ERR")
            self.assertNotIn(b"cancelled", self.record())

    def test_requested_migration_is_not_preempted(self):
        with reserved(self.source):
            self.leader.ok("KEYWAY", "RESHARD", "SLOTS", slot_of(self.key), "FROM", self.source.id, "TO", self.target.id)
            self.assertError(self.leader(*self.reshard), "ERR a slot migration is already in progress")
            self.assertNotIn(b"cancelled", self.record())

    def test_shutdown_while_a_command_waits(self):
        with reserved(self.source), self.meta.raw() as operator:
            self.open_automatic_window()
            operator.cmd(*self.reshard)
            wait_until(lambda: b"cancelled=yes" in self.record(), what="the automatic migration to be canceled")
            self.assertEqual(self.meta.leader().terminate(), 0)

    def test_cli_outwaits_a_slow_window(self):
        argv = [harness.bin_path("keyway-cli"), "reshard", "--only", str(self.slot), "--from", self.source.id, "--to", self.target.id]
        argv += ["--meta", self.meta.leader().addr]
        with reserved(self.source):
            self.open_automatic_window()
            self.assertError(self.leader(*self.reshard), "TRYAGAIN")
            cli = subprocess.Popen(argv, env=dict(os.environ, KEYWAY_META_SECRET=SECRET), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            self.assertTrue(any("Waiting for an automatic slot migration" in line for line in cli.stdout))
        output = cli.communicate()[0]
        self.assertEqual(cli.returncode, 0, output)
        self.wait_resharded()

    def test_family_change_outwaits_a_slow_window(self):
        with self.meta.raw() as operator:
            with reserved(self.source):
                self.open_automatic_window()
                operator.cmd("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*", "FORCE")
                self.assertRaises(TimeoutError, operator.read, 4 / harness.TIME_SCALE)  # longer than it waits for a requested one
            self.assertEqual(operator.read(), b"OK")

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
