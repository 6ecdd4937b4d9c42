"""Checks the emulated cores, both modes of `./dev bench capacity`, and its published results."""

import subprocess
import sys
import time

import pytest

import capacity_report as report
import charts
import docs
import harness
import transaction_costs
from capacity_emulation import EmulatedMachine
from capacity_systems import GENERATOR, Counters
from capacity_workloads import WORKLOADS

pytestmark = pytest.mark.release_only

BUSY_LOOP = """
import select, time
poller = select.epoll()
poller.poll(0.01)
began, cpu_began = time.monotonic(), time.thread_time()
while time.thread_time() - cpu_began < 0.05:
    sum(range(50000))
    poller.poll(0)
print(time.monotonic() - began)
"""


def capacity(*args, status=0):
    argv = [docs.REPO / "bench/run", "capacity", "--users", "20000", *args]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=240)
    assert done.returncode == status, done.stderr
    return done


def column(done, name):
    return [row[name] for row in charts.read_rows(done.stdout) if row[name] != "---"]


def test_an_event_loop_gets_at_most_one_core_of_emulated_time():
    machine = EmulatedMachine()
    machine.set_slowdown(20)
    began = time.monotonic()
    process = machine.spawn([sys.executable, "-c", BUSY_LOOP], subprocess.PIPE, None)
    emulated_seconds = float(process.communicate(timeout=60)[0])
    assert 0.04 < emulated_seconds < (time.monotonic() - began) / 20
    assert machine.loops(process.pid) == {process.pid: pytest.approx(0.05, rel=0.3)}


@pytest.mark.core
@pytest.mark.long
@pytest.mark.once
def test_emulated_run_replaces_only_its_own_cells(tmp_path):
    path = tmp_path / "results.json"
    kept = {"workload": "recipe", "shards": 12, "workers": 2}
    report.save(kept, path)
    report.save({**kept, "shards": 2}, path)

    done = capacity("--shards", "2", "--workers", "2", "--only", "recipe,transfers", "--seconds", "0.03", "--rounds", "1", "--save", path)
    assert column(done, "ID") == ["recipe", "transfers"]
    recipe, other, transfers = report.read(path)
    assert other == kept
    for cell, has_steps in ((recipe, False), (transfers, True)):
        (sample,) = cell["samples"][report.CURRENT]
        assert sample["capacity"] > 0 and sample["cpu"] > 0
        assert (sample["steps"] > 0) == has_steps


def test_real_hosts_keep_their_data(monkeypatch):
    keyway = transaction_costs.Keyway(harness.bin_path(""), replicas=0)
    server = harness.Server(password="two words").start()
    monkeypatch.setenv("KEYWAY_SERVER_PASSWORD", server.password)
    keys = [b"account:000000000001", b"board", b"cache:000000000001", b"capacity-1:board", b"events"]
    for key in keys:
        keyway.client.ok("SET", key, "mine")
        server("SET", key, "mine")

    names = [name for name in WORKLOADS if not name.endswith(("-crowd", "-skewed"))]  # Those have the same commands as others.
    hosts = ["--proxies", "%s:%d" % (harness.HOST, keyway.proxy.port), "--server", server.addr]
    done = capacity(*hosts, "--only", ",".join(names), "--seconds", "0.1", "--rounds", "1", "--generators", "2")
    assert column(done, "Workload") == [WORKLOADS[name].title for name in names if name != "bullmq" and not WORKLOADS[name].opts_out]
    assert set(server.info("errorstats")) <= {"errorstat_NOAUTH"}, "a command failed inside a MULTI"

    server("CONFIG", "SET", "maxmemory", "20mb", "maxmemory-policy", "allkeys-lru")
    assert "might evict your keys" in capacity(*hosts, status=1).stderr
    for call in (keyway.client.ok, server):
        assert sorted(call("KEYS", "*")) == keys
        assert call("MGET", *keys) == [b"mine"] * len(keys)


@pytest.mark.parametrize("busy, queued, starved", [(0.4, 0.5, True), (0.4, 0.01, False), (0.87, 0.83, True), (0.99, 0.1, False)])
def test_a_run_is_starved_if_the_host_was_its_limit(busy, queued, starved):
    loop = ("primary", 1)
    assert Counters(1, 100, 0, {loop: busy}, {loop: queued, GENERATOR: 0}).is_starved == starved
    assert Counters(1, 100, 0, {loop: busy}, {loop: 0, GENERATOR: queued}).is_starved == starved


def test_goals_use_the_medians_of_one_cell():
    samples = {report.CURRENT: [{"capacity": value, "steps": 1.6} for value in (0.1, 1.8, 1.9)]}
    cells = [{"workload": "transfers", "shards": 12, "workers": 8, "samples": samples}]
    assert [row[2] for row in report.goal_rows(cells)] == ["needs `--baseline`", "not met"]
    samples[report.BASELINE] = [{"capacity": 0.9}]
    assert next(report.goal_rows(cells))[2:] == ["met", "2.00"]


@pytest.mark.core
@pytest.mark.once
def test_docs_match_the_saved_results():
    for path, text in report.published_files().items():
        assert docs.read(path) == text, "Run `./dev bench capacity --write-docs`."
