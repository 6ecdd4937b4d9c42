"""Slots move while primaries and the leader of the metadata service die: bounded runs of `./dev chaos moves` and `steps`."""

import os
import unittest

import pytest

import harness

import moves as chaos
import steps

pytestmark = pytest.mark.release_only


class CrashRun(chaos.Run):
    """Crashes are detected immediately. A long down-after keeps a busy host from causing additional failovers."""

    META_DIRECTIVES = {"down-after": 15000}


class Faults(unittest.TestCase):
    def test_every_key_is_there_once(self):
        run = CrashRun(harness.SEED, 1)
        try:
            run.start_load()
            for change, fault in (("reshard", "nothing"), ("reshard", "kill_primary"), ("reshard", "kill_leader")):
                run.one_change(change, fault)
            run.verdict()
        finally:
            run.close()
        self.assertEqual(run.judge.failures, [])
        self.assertGreater(run.judge.scans, 5)

    def test_failovers_just_before_the_slot_changes_its_owner(self):
        if os.geteuid() != 0:
            self.skipTest("gdb may not be allowed to halt the leader")
        run = steps.Run()
        try:
            run.start_load()
            for fault in ("replace_source", "freeze_target"):
                run.fault_after(steps.STEPS.index("take"), fault)
            run.verdict()
        finally:
            run.close()
        self.assertEqual(run.judge.failures, [])
