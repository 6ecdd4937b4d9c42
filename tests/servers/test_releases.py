"""Runs the checks that depend most on the server on every release in cluster/nodes/releases.inc."""

import os
import re
import subprocess
import sys

import pytest

import docs
import harness
from releases import RELEASES

CHECKS = {
    "sweep": ["tests/integration/txn/test_sweep.py"],
    "commands": ["tests/servers/test_servers.py"],
    "failover": [
        "tests/integration/failover/test_lease.py::Lease::test_a_primary_stops_when_it_could_be_replaced",
        "tests/integration/failover/test_divergence.py::Diverged::test_it_confirms_nothing_until_it_has_copied_the_primary",
    ],
    "migration": ["tests/integration/migration/test_migration.py::Migration::test_migrates_specified_slots"],
}


@pytest.mark.releases
@pytest.mark.release_only
@pytest.mark.timeout(900)
class Checks:
    @pytest.mark.parametrize("check", CHECKS)
    def test(self, check):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        environment.update(KEYWAY_REDIS_SERVER=harness.newer_server(self.release), KEYWAY_TEST_SEED=str(harness.SEED))
        subprocess.run([sys.executable, "-m", "pytest", "-q", *CHECKS[check]], cwd=harness.REPO, env=environment, check=True)


# One class for each release, because the tests of a class run one after another.
for _name in RELEASES:
    _title = "Test_" + re.sub(r"\W", "_", _name)
    globals()[_title] = type(_title, (Checks,), {"release": _name})


@pytest.mark.releases
@pytest.mark.parametrize("name", RELEASES)
def test_the_installed_server_is_that_release_or_a_later_patch(name):
    banner = subprocess.check_output([harness.newer_server(name), "--version"], text=True)
    series, _, patch = RELEASES[name].version.rpartition(".")
    assert int(re.search(r" v=%s\.(\d+)" % re.escape(series), banner)[1]) >= int(patch)


@pytest.mark.core
@pytest.mark.once
def test_the_docs_list_the_same_releases():
    rows = re.findall(r"(?m)^\| (\w+ [\d.]+) \| ([\d.]+) \| (\S+) \|", docs.read("reference/servers.md"))
    assert rows == [(r.title, r.version, r.source) for r in RELEASES.values()]
