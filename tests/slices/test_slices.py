"""`./dev slices`: the table covers every test, and the record follows the commits."""

import json
import os
import pathlib
import shlex
import shutil
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.release_only, pytest.mark.skipif(not shutil.which("git"), reason="needs git")]

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
TABLE = """
import collections
Slice = collections.namedtuple("Slice", "about paths commands")
SLICES = {name: Slice(name, [name + "/"], ["test ! -e %s/broken" % name, "echo ran " + name]) for name in ("one", "two")}
"""

# Collects the tests once, applies each selection to them as pytest would, and prints the problems.
COVERAGE = """
import json, sys, pytest

class Plugin:
    @pytest.hookimpl(hookwrapper=True)
    def pytest_collection_modifyitems(self, session, config, items):
        everything = list(items)
        yield
        if getattr(self, "nested", False):
            return
        self.nested, covered = True, set()
        for arguments in json.loads(sys.argv[1]):
            options = config._parser.parse_known_args(arguments)
            config.option.keyword, config.option.markexpr, config.option.part = options.keyword, options.markexpr, options.part
            paths, ignored = tuple(options.file_or_dir) or "", tuple(options.ignore or ())
            chosen = [item for item in everything if item.nodeid.startswith(paths) and not item.nodeid.startswith(ignored)]
            config.hook.pytest_collection_modifyitems(session=session, config=config, items=chosen)
            if not chosen:
                print("PROBLEM: selects no test:", arguments)
            covered.update(chosen)
        for item in everything:
            if item not in covered:
                print("PROBLEM: in no slice:", item.nodeid)

sys.exit(pytest.main(["--collect-only", "-qqq"], plugins=[Plugin()]))
"""


def pytest_arguments(command):
    """Returns the arguments that a `./dev test` command passes to pytest."""
    words = shlex.split(subprocess.check_output(["bash", "-c", "printf '%q ' " + command.partition("./dev test")[2]], cwd=ROOT, text=True))
    return words[next((index for index, word in enumerate(words) if word.startswith("-") or "/" in word), len(words)) :]


def test_every_test_is_in_ci_or_in_a_slice():
    lines = subprocess.check_output([HERE / "run", "--dry-run", *names(ROOT)], text=True).splitlines()
    # The sanitizers and the larger inputs only repeat tests, so they must not hide a gap.
    commands = [line for line in lines if "./dev test" in line and not line.startswith(("asan", "tsan", "random"))]
    assert "optimized: ./dev test optimized core" in lines  # which includes the long core tests
    selections = [*filter(None, map(pytest_arguments, commands)), ["-m", "core and not slow"], ["tests/chaos/test_chaos.py", "-m", "not slow"]]
    done = subprocess.run([sys.executable, "-c", COVERAGE, json.dumps(selections)], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert [line for line in done.stdout.splitlines() if line.startswith("PROBLEM")] == []


def listing(tree):
    return [line.split() for line in subprocess.check_output([tree / "tests/slices/run"], text=True).splitlines()[1:]]


def names(tree):
    return [row[0] for row in listing(tree)]


class Repository:
    """A repository with two slices. Each covers the directory of its name, and fails if that contains `broken`."""

    def __init__(self, path):
        self.path = path
        self.write(".gitignore", "__pycache__/\n")
        self.write("tests/slices/table.py", TABLE)
        self.write("tests/tools/packages.sh", "packages_ensure() { :; }\n")
        shutil.copy(HERE / "run", path / "tests/slices")
        self.commit()

    def write(self, name, text=""):
        os.makedirs((self.path / name).parent, exist_ok=True)
        (self.path / name).write_text(text)

    def commit(self):
        for command in (["init"], ["add", "."], ["-c", "user.name=Test", "-c", "user.email=test@example.org", "commit", "-m", "Test"]):
            subprocess.run(["git", *command], cwd=self.path, check=True, capture_output=True)

    def slices(self, *arguments):
        """Returns the exit status and the slices that ran."""
        done = subprocess.run([self.path / "tests/slices/run", *arguments], capture_output=True, text=True)
        return done.returncode, [line[4:] for line in done.stdout.splitlines() if line.startswith("ran ")]

    def states(self):
        return [row[1] for row in listing(self.path)]


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path)


def test_oldest_runs_each_slice_in_turn(repository):
    assert repository.slices("--oldest") == (0, ["one"])
    assert repository.slices("--check") == (1, [])
    assert repository.slices("--oldest") == (0, ["two"])
    repository.commit()  # The record itself is not a change.
    assert repository.states() == ["current", "current"]
    assert repository.slices("--check") == (0, [])


def test_a_change_affects_the_slices_that_cover_it(repository):
    assert repository.slices("--all") == (0, ["one", "two"])
    repository.write("two/source")
    assert repository.states() == ["older", "affected"]
    assert repository.slices("--affected") == (0, ["two"])
    assert repository.states() == ["older", "affected"], "a run with uncommitted changes was recorded"
    repository.commit()
    assert repository.slices("--affected", "HEAD^") == (0, ["two"])
    assert repository.states() == ["older", "current"]
    assert repository.slices("--check") == (1, [])


def test_a_failed_slice_is_not_recorded(repository):
    repository.write("one/broken")
    repository.commit()
    assert repository.slices("one", "two") == (1, ["one", "two"])
    assert repository.states() == ["never", "current"]
