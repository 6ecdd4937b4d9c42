"""Four minutes of each chaos scenario. `./dev chaos` runs them for longer and with other options."""

import os
import subprocess

import pytest

import harness

pytestmark = [pytest.mark.slow, pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(1800)]

DURATION = ("--seconds", "240")


def run_chaos(*arguments):
    process = harness.spawn([os.path.join(os.path.dirname(__file__), "run"), *arguments], None, None)
    assert process.wait() == 0


@pytest.mark.parametrize("scenario", ["meta", "locks", "data", "moves"])
def test_scenario(scenario):
    run_chaos(scenario, *DURATION)


def test_fault_after_each_migration_step():
    run_chaos("steps")


@pytest.mark.parametrize("scenario", ["failover", "transactions"])
def test_scenario_with_partitions(scenario):
    if subprocess.run(["unshare", "--user", "--net", "true"], capture_output=True).returncode == 0:
        run_chaos(scenario, *DURATION)
    else:
        run_chaos(scenario, *DURATION, "--no-cuts")
        pytest.skip("passed without partitions, which need network namespaces")
