"""Slot migration while primaries and the metadata leader die: bounded runs of the migration and step chaos tests."""

import os
import unittest

import pytest

import harness

import moves as chaos
import steps

pytestmark = pytest.mark.release_only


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
        if os.geteuid() != 0:
            self.skipTest("gdb may not be allowed to halt the leader")
        run = steps.Run()
        try:
            run.start_load()
            for fault in ("replace_source", "freeze_target"):
                run.fault_after(steps.STEPS.index("take"), fault)
            run.final_check()
        finally:
            run.close()
        self.assertEqual(run.checker.failures, [])
