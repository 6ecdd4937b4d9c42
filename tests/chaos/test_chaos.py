"""Four minutes of each chaos scenario. `./dev chaos` runs them for longer and with other options."""

import os
import subprocess

import pytest

import harness

pytestmark = [pytest.mark.slow, pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(1800)]

DURATION = ("--seconds", "240")
NEWER_SERVERS = ["redis-8.8", "valkey-9.1"]


def run_chaos(*arguments, server=None):
    environment = ["env", "KEYWAY_REDIS_SERVER=" + harness.newer_server(server)] if server else []
    process = harness.spawn([*environment, os.path.join(os.path.dirname(__file__), "run"), *arguments], None, None)
    assert process.wait() == 0


def run_with_partitions(*arguments, server=None):
    if subprocess.run(["unshare", "--user", "--net", "true"], capture_output=True).returncode == 0:
        run_chaos(*arguments, server=server)
    else:
        run_chaos(*arguments, "--no-cuts", server=server)
        pytest.skip("passed without partitions, which need network namespaces")


@pytest.mark.parametrize("scenario", ["meta", "locks", "data", "moves"])
def test_scenario(scenario):
    run_chaos(scenario, *DURATION)


@pytest.mark.parametrize("server", NEWER_SERVERS)
def test_atomic_migrations(server):
    run_chaos("moves", *DURATION, "--durable", "0", server=server)


@pytest.mark.timeout(5400)
@pytest.mark.parametrize("server", [None, *NEWER_SERVERS])
def test_fault_after_each_migration_step(server):
    run_with_partitions("steps", server=server)


@pytest.mark.parametrize("scenario", ["failover", "transactions"])
def test_scenario_with_partitions(scenario):
    run_with_partitions(scenario, *DURATION)
