"""Runs the README's commands on minimal Debian 12 and 13 systems, as root and through sudo."""

import os
import subprocess

import pytest

import fresh_debian

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600), pytest.mark.skipif(os.geteuid() != 0, reason="requires root")]


@pytest.mark.parametrize("options", [[], ["--sudo"]], ids=["root", "sudo"])
@pytest.mark.parametrize("release", ["bookworm", "trixie"])
def test_readme_commands(release, options):
    argv = [fresh_debian.__file__, "--release", release, *options]
    result = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    print(result.stdout)
    assert result.returncode == 0, "the commands failed; see the captured output"
    up = result.stdout.partition("+ ./dev down")[0]
    assert "Installing these packages" in up
    assert ("keyway-backports.sources" in up) == (release == "bookworm")
    assert "warning:" not in up
