"""
A short run of `./dev chaos transactions`: work over several slots while primaries and proxies die, and slots move. Its judge
says whether anything was torn in two.
"""

import os
import subprocess
import sys
import unittest

import pytest

import harness

pytestmark = pytest.mark.release_only

SECONDS = 20
FAULTS = "kill_primary,kill_primary_ahead,kill_proxy,freeze_proxy,move_slots"


class Faults(unittest.TestCase):
    def test_nothing_is_torn_in_two(self):
        program = os.path.join(harness.REPO, "tests", "chaos", "transactions.py")
        command = [sys.executable, program, "--no-cuts", "--seconds", str(SECONDS), "--seed", str(harness.SEED), "--only", FAULTS]
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
        self.assertEqual(done.returncode, 0, done.stdout[-4000:] + done.stderr[-2000:])
