"""The chaos scenarios: a short run for CI, every fault for the gate, and long ones for the rotation.

`./dev chaos` has more options.
"""

import os
import subprocess

import pytest

import harness

pytestmark = [pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(1800)]

NEWER_SERVERS = ["redis-8.8", "valkey-9.1"]
SERVERS = [None, *NEWER_SERVERS]
# The gate runs the servers side by side. Each meets every fault in a failover run. They divide the other runs' faults.
GATE_RUNS = {
    "failover": ["failover"],
    "moves": ["moves", "--part", "{part}"],
    "transactions": ["transactions", "--part", "{part}"],
    "durable": ["failover", "--part", "{part}", "--durable", "1", "--replicas", "2"],
    "off": ["failover", "--part", "{part}", "--durable", "off"],
    "locks": ["locks", "--part", "{part}"],
    "meta": ["meta", "--part", "{part}"],
    "data": ["data", "--part", "{part}"],
}


def run_chaos(*arguments, server=None):
    environment = ["env", "KEYWAY_REDIS_SERVER=" + harness.newer_server(server)] if server else []
    process = harness.spawn([*environment, os.path.join(os.path.dirname(__file__), "run"), *arguments], None, None)
    assert process.wait() == 0


def has_namespaces():
    return subprocess.run(["unshare", "--user", "--net", "true"], capture_output=True).returncode == 0


def run_with_partitions(*arguments, server=None):
    if has_namespaces():
        run_chaos(*arguments, server=server)
    else:
        run_chaos(*arguments, "--no-cuts", server=server)
        pytest.skip("passed without partitions, which need network namespaces")


@pytest.mark.parametrize("server, scenario, durable, faults", [
    (None, "failover", "auto", "stale_replica,reuse_addresses,stale_claim,resume_in_script,cut_replica_and_kill"),
    (None, "failover", "off", "kill_primary"),
    ("redis-8.8", "moves", "1", "restart_shard"),
    ("valkey-9.1", "moves", "auto", "cut_primary"),
])  # fmt: skip
def test_short_run(server, scenario, durable, faults):
    if not has_namespaces():
        pytest.skip("needs network namespaces")
    run_chaos(scenario, "--once", "--only", faults, "--durable", durable, "--seed", str(harness.SEED), server=server)


@pytest.mark.slow
@pytest.mark.parametrize("run", GATE_RUNS)
@pytest.mark.parametrize("server", SERVERS, ids=lambda server: server or "default")
def test_every_fault(server, run):
    part = "%d/%d" % (SERVERS.index(server) + 1, len(SERVERS))
    run_chaos(*(word.format(part=part) for word in GATE_RUNS[run]), "--once", "--seed", str(harness.SEED), server=server)


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["moves", "transactions"])
@pytest.mark.parametrize("durable", ["1", "in-sync"])
def test_durable_writes(scenario, durable):
    run_with_partitions(scenario, "--once", "--durable", durable, "--busy-timeout", "2", "--seed", str(harness.SEED))


@pytest.mark.slow
@pytest.mark.parametrize("server, variant, durable", [
    (None, "migrations", "auto"),
    (None, "family-changes", "in-sync"),
    ("redis-8.8", "migrations", "off"),
    ("redis-8.8", "tls", "auto"),
    ("redis-8.8", "transactions", "auto"),
    ("valkey-9.1", "family-changes", "auto"),
    ("valkey-9.1", "hot-restarts", "off"),
    ("valkey-9.1", "hot-restarts", "auto"),
], ids=lambda value: value or "default")  # fmt: skip
def test_resends(server, variant, durable):
    run_chaos("resends", "--with", variant, "--durable", durable, "--seconds", "30", "--seed", str(harness.SEED), server=server)


@pytest.mark.slow
def test_overload_causes_no_failover():
    run_chaos("busy", "--minutes", "5", "--seed", str(harness.SEED))
