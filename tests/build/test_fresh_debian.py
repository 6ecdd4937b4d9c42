"""Runs the README's commands on a minimal Debian 13 system, through sudo. CI runs them as root, on the host's release."""

import os
import subprocess

import pytest

import fresh_debian

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600), pytest.mark.skipif(os.geteuid() != 0, reason="requires root")]


def test_readme_commands():
    argv = [fresh_debian.__file__, "--release", "trixie", "--sudo"]
    result = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    print(result.stdout)
    assert result.returncode == 0, "the commands failed; see the captured output"
    up = result.stdout.partition("+ ./dev down")[0]
    assert "Installing these packages" in up
    assert "keyway-backports.sources" not in up
    assert "warning:" not in up
