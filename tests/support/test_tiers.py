"""The core tests cover what docs/internals/testing.md promises."""

import os
import subprocess
import sys

import pytest

import harness
from local_cluster import LocalCluster


@pytest.mark.release_only
def test_every_feature_has_core_tests():
    argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "core and not long", "tests/integration"]
    collected = subprocess.check_output(argv, cwd=harness.REPO, text=True)
    covered = {line.split("/")[2] for line in collected.splitlines() if "::" in line}
    assert covered == set(os.listdir(os.path.join(harness.REPO, "tests", "integration"))) - {"__pycache__"}


@pytest.mark.release_only
def test_the_developers_cluster_is_hidden(tmp_path):
    """Runs a test of keyway-cli's defaults next to a stopped local cluster, with variables for another one."""
    cluster = LocalCluster("own")
    (tmp_path / ".keyway").symlink_to(cluster.dir)
    for result in (cluster.up(), cluster.run("down")):
        assert result.returncode == 0, result.stdout
    variables = {"KEYWAY_META": "127.0.0.1:1", "KEYWAY_PROXY_USER": "own", "KEYWAY_MAXCLIENTS": "invalid"}
    test = os.path.join(harness.REPO, "tests/integration/cli/test_cluster_options.py::ThroughProxy::test_precedence")
    subprocess.run([sys.executable, "-m", "pytest", "-q", test], cwd=tmp_path, env=os.environ | variables, check=True)
