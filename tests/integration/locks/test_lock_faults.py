"""Locks while the metadata nodes die, freeze, are cut off, and lose their disks: a bounded run of `./dev chaos locks`, and its judge."""

import random
import unittest

import pytest

import harness

import locks as chaos
import meta

pytestmark = pytest.mark.release_only

FAULTS = ("kill", "freeze", "isolate", "one_way", "disk_stall", "clock_jump")


def hold(granted, until, token=1, writes=True, asked=None):
    return chaos.Hold("one", writes, token, granted if asked is None else asked, granted, until)


class TheJudge(unittest.TestCase):
    """What it must see, and what it must not."""

    def test_two_owners(self):
        first, second, later = hold(1, 3), hold(2, 4), hold(4, 5)
        self.assertEqual(chaos.collide([later, second, first], chaos.EXCLUSIVE), [(first, second)])

    def test_readers_are_together_and_writers_are_not(self):
        readers = [hold(1, 5, writes=False), hold(2, 5, writes=False)]
        self.assertEqual(chaos.collide(readers, chaos.SHARED), [])
        self.assertEqual(len(chaos.collide(readers + [hold(4, 6)], chaos.SHARED)), 2)

    def test_one_too_many(self):
        holds = [hold(1 + n / 10, 5) for n in range(chaos.LIMIT)]
        self.assertEqual(chaos.collide(holds, chaos.COUNTING), [])
        self.assertEqual(len(chaos.collide(holds + [hold(4, 6)], chaos.COUNTING)), 1)

    def test_tokens_grow(self):
        first, meanwhile, after = hold(1, 2, token=5), hold(2, 3, token=4, asked=0.5), hold(3, 4, token=5, asked=2.5)
        self.assertEqual(chaos.disorder([first, meanwhile]), [])
        self.assertEqual(chaos.disorder([first, meanwhile, after]), [(first, after)])


class Faults(unittest.TestCase):
    def test_no_lock_has_two_owners(self):
        """Every kind of fault once, in an order that the seed says."""
        disks, clocks = meta.Disks(), meta.Clocks()
        self.assertTrue(disks.usable() and clocks.usable())
        run = chaos.Run(harness.SEED, list(FAULTS), disks, clocks)
        try:
            run.start_load()
            for name in random.Random(harness.SEED).sample(FAULTS, len(FAULTS)):
                run.one_fault(name)
            harness.wait_until(lambda: run.judge.renewed > 20, 60, "enough renewals to judge")
            run.end_load()
            self.assertTrue(run.verdict(), run.judge.failures)
        finally:
            run.close()
        self.assertEqual(run.judge.failures, [])  # close() records unplanned exits here
        self.assertGreater(len(run.judge.holds), 100)
