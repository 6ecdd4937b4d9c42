"""Help, lists and invalid arguments never make ./dev install or build anything. Fake system tools record any attempt."""

import os
import re
import shlex
import shutil
import subprocess

import pytest

import docs

pytestmark = [pytest.mark.core, pytest.mark.once, pytest.mark.long]

COMMANDS = "up down status build package docs release clean test gate fmt lint fuzz bench chaos compat-suite".split()
BENCHMARKS = re.findall(r'^    "(\w+)": "', (docs.REPO / "bench/run").read_text(), re.M)
SCENARIOS = re.findall(r'^    (\w+)\) exec ', (docs.REPO / "tests/chaos/run").read_text(), re.M)
TOOLS = [*(f"bench {name}" for name in BENCHMARKS), *(f"chaos {name}" for name in SCENARIOS)]


@pytest.fixture
def dev(tmp_path):
    """Runs ./dev in a tree without a build. Returns its status, its output, and whether it has tried to install or build."""
    tree, tools, attempt = tmp_path / "tree", tmp_path / "tools", tmp_path / "attempt"
    tree.mkdir()
    tools.mkdir()
    for path in docs.REPO.iterdir():
        if not path.name.startswith(("build", ".keyway")):
            (tree / path.name).symlink_to(path)
    for name in ("apt-get", "apt-cache", "dpkg-query", "micromamba", "npm", "cmake", "ninja", "clang-format-14", "sudo"):
        (tools / name).write_text(f"#!/bin/sh\n: >{attempt}\nexit 1\n")
        (tools / name).chmod(0o755)
    env = {name: value for name, value in os.environ.items() if name not in ("KEYWAY_BIN_DIR", "KEYWAY_NO_APT")}

    def run(arguments, path=os.environ["PATH"]):
        argv = [tree / "dev", *shlex.split(arguments)]
        done = subprocess.run(argv, env={**env, "PATH": f"{tools}:{path}"}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        return done.returncode, done.stdout, attempt.exists()

    return run


def test_the_lists_are_complete(dev):
    assert set(re.findall(r"^  ([a-z-]+) ", dev("--help")[1], re.M)) == set(COMMANDS)
    assert {"proxies", "table"} < set(BENCHMARKS) and {"raft", "failover"} < set(SCENARIOS)


@pytest.mark.parametrize("command", [*COMMANDS, *TOOLS, "test core", "test tests/unit", "up --server redis-8.8"])
def test_help(dev, command):
    status, output, has_prepared = dev(command + " --help")
    assert (status, has_prepared) == (0, False), output
    assert "usage:" in output.lower()


@pytest.mark.parametrize(
    "arguments, item",
    [
        ("bench --list", "get"),
        ("bench proxies --list", "get"),
        ("bench meta --list", "put"),
        ("bench locks --list", "lock"),
        ("bench events --list", "planned-failover"),
        ("chaos", "failover"),
        ("test tests/build/test_setup.py --collect-only -q", "test_groups"),
    ],
)
def test_list(dev, arguments, item):
    status, output, has_prepared = dev(arguments)
    assert (status, has_prepared) == (0, False), output
    assert item in output


@pytest.mark.parametrize(
    "arguments",
    [
        *(command + " --wrong" for command in [*COMMANDS, *TOOLS] if command not in ("compat-suite", "bench table")),
        *(command + " wrong" for command in ["", *COMMANDS]),
        "up --server redis-8.8 --wrong",
        "up --server=redis-0.wrong",
        "test redis-0.wrong",
        "test tests/wrong.py",
        "lint wrong.c",
        "fuzz text wrong",
        "bench proxies --only wrong",
        "bench proxies --targets wrong",
        "bench meta --services wrong",
        "bench failover --targets wrong",
        "bench cost wrong",
        "bench charts wrong.md",
        "chaos meta --only wrong",
        "chaos failover --only wrong",
    ],
)
def test_invalid_argument(dev, arguments):
    status, output, has_prepared = dev(arguments)
    assert status != 0 and not has_prepared, output
    assert "wrong" in output and "Traceback" not in output


@pytest.mark.parametrize(
    "arguments",
    [
        *(command for command in TOOLS if command != "bench table"),
        "up --shards 2 --port=0 --no-module --dir other --dry-run",
        "build --fast",
        "package",
        "docs",
        "test tests/build/test_setup.py::test_groups -k groups",
        "test redis-8.8 core",
        "lint --new",
        "fuzz text 1",
    ],
)
def test_real_work_is_prepared(dev, arguments):
    _, output, has_prepared = dev(arguments)
    assert has_prepared, output


@pytest.mark.parametrize("arguments", ["gate --help", "gate --list", "bench proxies --list", "chaos --help", "up --help"])
def test_help_does_not_install_python(dev, tmp_path, arguments):
    basic = tmp_path / "basic"
    basic.mkdir()
    for name in ("awk", "bash", "cat", "dirname", "sed"):
        (basic / name).symlink_to(shutil.which(name))
    _, output, has_prepared = dev(arguments, path=basic)
    assert "usage:" in output.lower() and not has_prepared, output
