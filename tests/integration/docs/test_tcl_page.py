"""The page with the results of Redis's test suite agrees with the list that the suite's runner enforces."""

import subprocess
import sys

import pytest

import docs


@pytest.mark.core
@pytest.mark.once
def test_the_page_is_up_to_date():
    result = subprocess.run([sys.executable, docs.REPO / "tests/compat/tcl_differences.py", "--check"], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
