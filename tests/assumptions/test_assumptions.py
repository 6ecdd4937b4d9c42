"""Each script here shows a behavior of Redis or Valkey on which a file of Keyway relies. That file cites the script.

A script installs its own servers, runs them without Keyway, and fails if they no longer behave as its header describes.
"""

import pathlib
import shutil

import pytest

import harness

SCRIPTS = sorted(pathlib.Path(__file__).parent.glob("*.sh"))


@pytest.mark.slow
@pytest.mark.release_only
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)
def test_the_server_behaves_as_described(script, tmp_path):
    if "micromamba" in script.read_text() and not shutil.which("micromamba"):
        pytest.skip("needs micromamba")
    with open(tmp_path / "output", "wb") as log:
        status = harness.spawn([str(script)], log, log).wait()
    assert status == 0, (tmp_path / "output").read_text()
