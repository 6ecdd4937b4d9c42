"""Locks under metadata node crashes, freezes, partitions, disk stalls and clock jumps.

Runs a bounded `./dev chaos locks` and tests its history checker.
"""

import random
import unittest

import pytest

import harness

import locks as chaos
import meta

pytestmark = pytest.mark.release_only

FAULTS = ("kill", "freeze", "isolate", "one_way", "disk_stall", "clock_jump")


def hold(granted, until, token=1, writes=True, requested=None):
    return chaos.Hold("one", writes, token, granted if requested is None else requested, granted, until)


class Checker(unittest.TestCase):
    """The checker reports violations and accepts valid histories."""

    def test_two_owners(self):
        first, second, later = hold(1, 3), hold(2, 4), hold(4, 5)
        self.assertEqual(chaos.find_overlaps([later, second, first], chaos.EXCLUSIVE), [(first, second)])

    def test_readers_may_overlap_but_writers_may_not(self):
        readers = [hold(1, 5, writes=False), hold(2, 5, writes=False)]
        self.assertEqual(chaos.find_overlaps(readers, chaos.SHARED), [])
        self.assertEqual(len(chaos.find_overlaps(readers + [hold(4, 6)], chaos.SHARED)), 2)

    def test_semaphore_limit_exceeded(self):
        holds = [hold(1 + n / 10, 5) for n in range(chaos.LIMIT)]
        self.assertEqual(chaos.find_overlaps(holds, chaos.COUNTING), [])
        self.assertEqual(len(chaos.find_overlaps(holds + [hold(4, 6)], chaos.COUNTING)), 1)

    def test_tokens_increase(self):
        first, concurrent, after = hold(1, 2, token=5), hold(2, 3, token=4, requested=0.5), hold(3, 4, token=5, requested=2.5)
        self.assertEqual(chaos.find_token_inversions([first, concurrent]), [])
        self.assertEqual(chaos.find_token_inversions([first, concurrent, after]), [(first, after)])


@pytest.mark.checker
class Faults(unittest.TestCase):
    def test_no_lock_has_two_owners(self):
        """Injects each fault once, in an order that depends on the seed."""
        disks, clocks = meta.Disks(), meta.Clocks()
        self.assertTrue(disks.usable() and clocks.usable())
        run = chaos.Run(harness.SEED, list(FAULTS), disks, clocks)
        try:
            run.start_load()
            for name in random.Random(harness.SEED).sample(FAULTS, len(FAULTS)):
                run.inject_fault(name)
            harness.wait_until(lambda: run.checker.renewed > 20, 60, "enough renewals to check")
            run.stop_load()
            self.assertTrue(run.final_check(), run.checker.failures)
        finally:
            run.close()
        self.assertEqual(run.checker.failures, [])  # close() records unplanned exits here
        self.assertGreater(len(run.checker.holds), 100)
