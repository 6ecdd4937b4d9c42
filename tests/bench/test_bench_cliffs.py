"""`./dev bench cliffs` runs, and covers every command. Its figures are not checked."""

import json
import os
import subprocess
import sys

import pytest

import harness

BENCH = os.path.join(harness.REPO, "bench")
sys.path.insert(0, BENCH)

import cliffs_calls  # noqa: E402
import cliffs_cli  # noqa: E402
import cliffs_commands  # noqa: E402
import command_specs  # noqa: E402


def run(*args):
    done = subprocess.run([os.path.join(BENCH, "run"), "cliffs", "--large", "50", "--rounds", "1", *args], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.core
@pytest.mark.once
def test_every_command_has_a_row_or_a_reason():
    with harness.Server() as server, server.client() as client:
        specs = command_specs.Specs(client)
    timed = {call.words[0] for call in cliffs_calls.calls_of(specs)}
    assert {name for name, spec in specs.callable.items() if spec.keyed and name.split("|")[0] not in timed} == {"migrate"}
    assert cliffs_cli.untimed_commands() == set()


@pytest.mark.core
@pytest.mark.once
@pytest.mark.long
def test_each_interface_has_rows(tmp_path):
    output = run("--only", "commands", "rename", "--commands", "rename", "dbsize", "--members", "30000", "--json", str(tmp_path / "rows"))
    rows = json.loads((tmp_path / "rows").read_text())["rows"]
    assert {row["interface"] for row in rows} == {interface.name for interface in cliffs_commands.INTERFACES}
    assert all(cell["keyway"] > 0 and cell["plain"] > 0 for row in rows for cell in row["cells"])
    assert "| Another shard |" in output


def test_every_step_of_the_cli_succeeds():
    assert "| `restore` |" in run("--only", "cli")
