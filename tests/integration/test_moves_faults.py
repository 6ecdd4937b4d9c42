#!/usr/bin/python3
# alone: in pairs
# turn: 3
# subject: (cluster/moves|raft/leader)
# timeout: 300
# sanitizers: no
"""Slots move while primaries and the leader of the metadata service die: bounded runs of `./dev chaos moves` and `steps`."""

import os
import sys
import unittest

import harness

sys.path.append(os.path.join(os.path.dirname(harness.HERE), "chaos"))

import moves as chaos  # noqa: E402
import steps  # noqa: E402


class Faults(unittest.TestCase):
    def test_every_key_is_there_once(self):
        run = chaos.Run(harness.SEED, 1)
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


if __name__ == "__main__":
    harness.main()
