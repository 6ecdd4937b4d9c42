"""Slot migration while primaries and the metadata leader die: bounded runs of the migration chaos test, and faults in the handover."""

import unittest

import pytest

import harness

import handover
import moves as chaos

pytestmark = [pytest.mark.release_only, pytest.mark.checker]


class CrashRun(chaos.Run):
    """Crashes are detected immediately. A long down-after keeps a busy host from causing additional failovers."""

    META_DIRECTIVES = {**chaos.Run.META_DIRECTIVES, "down-after": 15000}


class Faults(unittest.TestCase):
    def test_every_key_exists_exactly_once(self):
        run = CrashRun(harness.SEED, 1)
        try:
            run.start_load()
            for change, fault in (("reshard", "nothing"), ("reshard", "kill_primary"), ("reshard", "kill_leader")):
                run.migrate_with_fault(change, fault)
            run.final_check()
        finally:
            run.close()
        self.assertEqual(run.checker.failures, [])
        self.assertGreater(run.checker.scans, 5)

    def test_failovers_just_before_the_slot_changes_its_owner(self):
        if harness.server_release().startswith("valkey"):
            command = "SETSLOT %d NODE" % harness.slot_of(handover.TAG)
        else:
            command = "'NODE',ARGV[2]"  # lua/scripts/migration/take.lua
        run = handover.Run()
        try:
            run.start_load()
            for fault in ("replace_source", "freeze_target"):
                run.fault_at(command, fault)
            run.final_check()
        finally:
            run.close()
        self.assertEqual(run.checker.failures, [])
