"""The tiers of tests/run cover what docs/internals/testing.md promises."""

import os
import subprocess
import sys

import pytest

import harness


@pytest.mark.release_only
def test_every_feature_has_core_tests():
    argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "core", "tests/integration"]
    collected = subprocess.check_output(argv, cwd=harness.REPO, text=True)
    covered = {line.split("/")[2] for line in collected.splitlines() if "::" in line}
    assert covered == set(os.listdir(os.path.join(harness.REPO, "tests", "integration"))) - {"__pycache__"}
