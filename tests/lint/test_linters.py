"""Each linter finds a fault in a new file, and ignores it in an older one. The tests run CI's commands in a small tree without git."""

import shutil
import subprocess

import pytest

import docs
import harness
from new_files import OlderFile

pytestmark = pytest.mark.release_only

SCRIPTS = "dev .clang-tidy .ci/tidy-base tools/build.sh tools/packages.sh tests/support/docs.py".split()
SCRIPTS += [f"tests/tools/{name}" for name in ("check.sh", "check_pages.py", "servers.sh")]
SCRIPTS += [f"tests/lint/{name}" for name in ("new_files.py", "ruff.toml", "mypy.ini", "eslint.config.js", "package.json", "package-lock.json")]

CMAKE_LISTS = """
cmake_minimum_required(VERSION 4.4)
project(small C)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
include_directories(.)
add_compile_options(-Wall -Wextra)
add_library(small base/small.c)
"""

C_SOURCE = "int first(int *values) {\n    return values ? *values : 0;\n}\n"
C_HEADER = "#pragma once\nstatic inline " + C_SOURCE
PYTHON = "def double(number: int) -> int:\n    return 2 * number\n"
PYTHON_PROGRAM = "#!/usr/bin/python3\n" + PYTHON
JAVASCRIPT = "class Counter {\n  #count = 0;\n  next = (step) => (this.#count += step ?? 1);\n}\nconsole.log(new Counter());\n"


class Tree:
    def __init__(self, root):
        self.root = root
        for name in SCRIPTS:
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(docs.REPO / name, root / name)
        for name in "base cluster lua raft meta proxy cli module bench".split():
            (root / name).mkdir()
        self.write("CMakeLists.txt", CMAKE_LISTS)
        self.write("base/small.c", "int small;\n")
        shutil.copy(docs.REPO / "tests/lint/older_files.txt", root / "tests/lint")

    def write(self, path, text):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def lint(self, linter):
        argv = ["./dev", "lint", "--changed"] if linter == "clang-tidy" else ["tests/tools/check.sh", linter]
        done = subprocess.run(argv, cwd=self.root, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        if done.returncode == 77:
            pytest.skip(done.stdout)
        return done

    def assert_passes(self, linter):
        done = self.lint(linter)
        assert done.returncode == 0, done.stdout

    def assert_finds(self, linter, path, rule):
        done = self.lint(linter)
        assert done.returncode != 0 and path in done.stdout and rule in done.stdout, done.stdout


@pytest.fixture
def tree(tmp_path, monkeypatch, linter):
    """Shares the linters that the repository has installed."""
    small = Tree(tmp_path)
    if linter == "ruff":
        monkeypatch.setenv("KEYWAY_TEST_RUFF", harness.newer_server("ruff-0.16"))
    if linter == "eslint" and shutil.which("npm"):
        subprocess.run(["bash", "-c", ". tests/tools/servers.sh && eslint_path"], cwd=docs.REPO, check=True)
        (tmp_path / "tests/lint/node_modules").symlink_to(docs.REPO / "tests/lint/node_modules")
    return small


@pytest.mark.parametrize(
    "linter, path, correct, fault, rule",
    [
        ("clang-tidy", "proxy/order/fresh.h", C_HEADER, ("values ?", "!values ?"), "NullDereference"),
        ("clang-tidy", "tests/unit/base/test_fresh.c", C_SOURCE, ("values ?", "!values ?"), "NullDereference"),
        ("clang-tidy", "bench/fresh.c", C_SOURCE, ("values ?", "!values ?"), "NullDereference"),
        ("ruff", "tests/test_fresh.py", PYTHON, ("* number", "* numbr"), "F821"),
        ("ruff", "tools/fresh", PYTHON_PROGRAM, ("* number", "* numbr"), "F821"),
        ("mypy", "bench/fresh.py", PYTHON, ("-> int", "-> str"), "return-value"),
        ("mypy", "tools/fresh", PYTHON_PROGRAM, ("number: int", "number"), "no-untyped-def"),
        ("eslint", "tests/compat/fresh.js", JAVASCRIPT, ("+= step", "+= stp"), "no-undef"),
        ("eslint", "tools/fresh", "#!/usr/bin/env node\n" + JAVASCRIPT, ("+= step", "+= stp"), "no-undef"),
        ("eslint", "base/status/page/fresh.js", "export const title = document.title;\n", ("document", "process"), "no-undef"),
    ],
    ids=lambda value: value if isinstance(value, str) and "\n" not in value else "",
)
def test_only_a_new_file_must_be_correct(tree, linter, path, correct, fault, rule):
    tree.write(path, correct)
    tree.assert_passes(linter)

    faulty = correct.replace(*fault)
    tree.write(path, faulty)
    tree.assert_finds(linter, path, rule)

    with open(tree.root / "tests/lint/older_files.txt", "a") as older_files:
        print(OlderFile.of("former/place", faulty.encode()).row(), file=older_files)
    tree.assert_passes(linter)


@pytest.mark.parametrize("linter", ["clang-tidy"])
def test_a_new_fragment_is_checked_where_it_is_included(tree, linter):
    tree.write("base/small.c", '#include "proxy/order/fresh.inc"\n')
    tree.write("proxy/order/fresh.inc", "double half(int value) {\n    return 1.0 + value / 2;\n}\n")
    tree.assert_finds(linter, "fresh.inc", "bugprone-integer-division")


@pytest.mark.parametrize("linter", ["mypy"])
def test_tests_need_no_annotations(tree, linter):
    tree.write("tests/test_fresh.py", "def test_double():\n    assert 2 * 2 == 4\n")
    tree.assert_passes(linter)
