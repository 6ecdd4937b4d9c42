"""Slot migration while primaries and the metadata leader die: bounded runs of the migration and step chaos tests."""

import os
import shutil
import unittest

import pytest

import harness

import moves as chaos
import steps

pytestmark = [pytest.mark.release_only, pytest.mark.checker]


class CrashRun(chaos.Run):
    """Crashes are detected immediately. A long down-after keeps a busy host from causing additional failovers."""

    META_DIRECTIVES = {**chaos.Run.META_DIRECTIVES, "down-after": 15000}


class AtomicCrashRun(steps.AtomicRun):
    """Like CrashRun. The sources' pause timeout is short, so that a stall outlasts it sooner."""

    META_DIRECTIVES = {**steps.AtomicRun.META_DIRECTIVES, "down-after": 60000}
    DURABLE = 1  # so that the check excuses no loss
    STALL_S = 4

    def __init__(self):
        super().__init__()
        is_valkey = harness.server_release().startswith("valkey")
        setting = "cluster-manual-failover-timeout" if is_valkey else "cluster-slot-migration-write-pause-timeout"
        for node in self.cluster.nodes:
            node("CONFIG", "SET", setting, 1000)


@pytest.mark.core
class AtomicFaults(unittest.TestCase):
    """Runs in the stages of the newer servers. `./dev chaos steps` has every combination of step and fault."""

    TEST_TIMEOUT = 360

    def test_faults_during_the_handover(self):
        if not harness.has_atomic_migration():
            self.skipTest("the server has no atomic slot migration")
        if os.geteuid() != 0 or not shutil.which("gdb"):
            self.skipTest("needs gdb, and permission to halt the nodes")
        cases = [("granted", "stall_target"), ("paused", "kill_leader"), ("claimed", "kill_source"), ("announced", "kill_target")]
        run = AtomicCrashRun()
        try:
            run.start_load()
            for phase, fault in cases:
                self.assertTrue(run.fault_after(phase, fault), "the migration did not reach the phase " + phase)
            run.final_check()
        finally:
            run.close()
        self.assertEqual(run.checker.failures, [])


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
