"""`./dev bench module` runs and prints its table."""

import re

import pytest

import module


@pytest.mark.release_only
def test_prints_a_row_for_each_command(capsys):
    module.main(["--rounds", "1", "--requests", "2500"])
    assert re.findall(r"\| (GET|SET) \| \d+ \| [+-]\d+ \| [+-]\d+ \|", capsys.readouterr().out) == ["GET", "SET"]
