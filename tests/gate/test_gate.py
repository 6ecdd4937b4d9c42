"""`./dev gate`: the stages cover every test, and the results follow the product's sources."""

import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import sys

import pytest

import results
import stages
from harness import wait_until

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
ALL_STAGES = [stage for group in stages.GROUPS for stage in group]

pytestmark = [pytest.mark.release_only, pytest.mark.skipif(not shutil.which("git") or not (ROOT / ".git").exists(), reason="needs git and a clone")]

# Replaces the stages. Each logs its name and seed, and then runs the script of its name in tests/, if there is one.
STAND_INS = """
GROUPS.clear()
def command(name):
    return f"echo {name} $KEYWAY_TEST_SEED >>build/ran; test ! -e tests/{name} || . tests/{name}"
together(gate("one", "", PRODUCT, command("one")))
together(gate("two", "", ["proxy/"], command("two")), gate("checker", "", ["meta/"], command("checker"), idle=True))
deployment("playbooks", "", ["ansible/"], command("playbooks"))
rotation("first", "", command("first"))
rotation("second", "", command("second"))
"""
GATE = ["checker", "one", "two"]
FAILED_TEST = "echo 'FAILED (selected.1.xml) tests.Class test_name: timed out'; exit 1"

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
                print("PROBLEM: in no stage:", item.nodeid)

sys.exit(pytest.main(["--collect-only", "-qqq"], plugins=[Plugin()]))
"""


def pytest_arguments(command):
    """Returns the arguments that a `./dev test` command passes to pytest."""
    words = shlex.split(subprocess.check_output(["bash", "-c", "printf '%q ' " + command.partition("./dev test")[2]], cwd=ROOT, text=True))
    return words[next((index for index, word in enumerate(words) if word.startswith("-") or "/" in word), len(words)) :]


def test_every_test_is_in_ci_or_in_a_stage():
    # These only repeat tests, so they must not hide a gap.
    repeats = ("asan", "tsan", "random", "valkey", "redis-8.8", "busy-host")
    commands = [command for stage in ALL_STAGES for command in stage.commands if not stage.name.startswith(repeats) or stages.CHAOS in command]
    selections = [pytest_arguments(command) for command in commands if "./dev test" in command]
    selections = [*filter(None, selections), [stages.CHAOS, "-m", "not slow"]]
    done = subprocess.run([sys.executable, "-c", COVERAGE, json.dumps(selections)], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert [line for line in done.stdout.splitlines() if line.startswith("PROBLEM")] == []


@pytest.mark.core
@pytest.mark.once
@pytest.mark.ci
def test_every_path_matches_a_file():
    paths = {path.removeprefix(":(exclude)") for stage in ALL_STAGES for path in stage.paths}
    paths |= {word for stage in ALL_STAGES for command in stage.commands for word in re.findall(r"tests/[\w/.]+", command)}
    assert [path for path in sorted(paths) if not results.files_of([path])] == []


def test_the_product_is_everything_that_is_compiled():
    directories = re.findall(r"^add_subdirectory\((\w+)\)", (ROOT / "CMakeLists.txt").read_text(), re.M)
    assert {path.split("/")[0] for path in results.files_of(stages.PRODUCT)} == {*directories, "cmake", "CMakeLists.txt"}


def test_every_file_of_the_product_has_a_stage_besides_the_core_tests():
    others = [stage for stage in ALL_STAGES if stage.kind == stages.GATE and stage.name not in ("unit", "core")]
    assert set(results.files_of(stages.PRODUCT)) <= {path for stage in others for path in results.files_of(stage.paths)}


def test_the_names_of_failed_tests_are_recognized(tmp_path):
    (tmp_path / "test_two.py").write_text("def test_good(): pass\ndef test_bad(): assert 0\n")
    report = tmp_path / "report.xml"
    subprocess.run([sys.executable, "-m", "pytest", f"--junitxml={report}"], cwd=tmp_path, capture_output=True)
    summary = subprocess.check_output([ROOT / "tests/tools/count_results.py", "--failures", report], text=True)
    assert results.FAILED_TEST.findall(summary) == ["test_two test_bad"]


class Repository:
    """A repository with the gate's programs and the stages of STAND_INS."""

    def __init__(self, path):
        self.path = path
        self.write(".gitignore", "__pycache__/\n/build/\n")
        self.write("proxy/main.c")
        self.set_version("0.1.0")
        self.write(results.KNOWN_ISSUES, "## A section\n\n### A server can exit\n")
        self.write("tests/gate/stages.py", (HERE / "stages.py").read_text() + STAND_INS)
        self.write("tests/gate/prepare.sh", "#!/bin/sh\n")
        (path / "tests/gate/prepare.sh").chmod(0o755)
        for name in ("run", "results.py"):
            shutil.copy(HERE / name, path / "tests/gate")
        for command in (["init"], ["add", "."], ["-c", "user.name=Test", "-c", "user.email=test@example.org", "commit", "-m", "Test"]):
            subprocess.run(["git", *command], cwd=self.path, check=True, capture_output=True)
        self.seeds = {}

    def write(self, name, text=""):
        os.makedirs((self.path / name).parent, exist_ok=True)
        (self.path / name).write_text(text)

    def set_version(self, version):
        self.write("CMakeLists.txt", f"project(keyway VERSION {version})")

    def start(self, *arguments):
        self.write("build/ran")
        environment = {name: value for name, value in os.environ.items() if name != "KEYWAY_TEST_SEED"}
        return subprocess.Popen([self.path / "tests/gate/run", *arguments], env=environment, stdout=subprocess.PIPE, text=True)

    def gate(self, *arguments):
        """Returns the exit status and the stages that ran, in alphabetical order."""
        with self.start(*arguments) as process:
            self.output = process.communicate()[0]
        self.seeds = dict(map(str.split, (self.path / "build/ran").read_text().splitlines()))
        return process.returncode, sorted(self.seeds)

    def has_passed(self):
        return self.gate("--check") == (0, [])


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path)


def test_only_the_stages_for_the_changed_directories_are_due(repository):
    assert not repository.has_passed()
    assert repository.gate() == (0, GATE)
    seed = repository.seeds["one"]
    assert "KEYWAY_TEST_SEED=" + seed in repository.output
    for path in ("tests/test_new.py", "docs/README.md", "README.md", "proxy/README.md"):
        repository.write(path, "text")
    assert repository.has_passed()
    assert repository.gate() == (0, [])
    for path, due in ("proxy/main.c", ["one", "two"]), ("new-directory/file.c", ["one"]):
        repository.write(path, "code")
        assert not repository.has_passed()
        assert repository.gate() == (0, due)
        assert repository.seeds["one"] != seed


def test_each_release_needs_a_full_run(repository):
    assert repository.gate() == (0, GATE)
    repository.set_version("0.1.1")
    assert repository.gate() == (0, GATE)


def test_a_stopped_run_resumes(repository):
    repository.write("tests/two", ": >build/started; exec sleep 600")  # Bash drops a SIGINT that arrives as `touch` exits.
    repository.write("tests/checker", "exec sleep 600")
    with repository.start() as process:
        wait_until((repository.path / "build/started").exists, 60, "the second stage to start")
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 1
    repository.write("tests/two")
    repository.write("tests/checker")
    assert repository.gate() == (0, ["checker", "two"])


def test_a_result_is_dropped_if_the_product_changes_during_the_run(repository):
    repository.write("tests/one", "echo code >proxy/main.c")
    assert repository.gate() == (1, ["one"])
    assert repository.gate() == (0, GATE)


def test_a_failure_is_kept_if_the_product_changes_during_the_run(repository):
    repository.write("tests/one", "echo code >proxy/main.c; exit 1")
    assert repository.gate() == (1, ["one"])
    seed = repository.seeds["one"]
    repository.write("tests/one")
    assert repository.gate() == (0, GATE)
    assert repository.seeds["one"] == seed


def test_the_last_run_decides(repository):
    assert repository.gate() == (0, GATE)
    repository.write("tests/two", FAILED_TEST)
    assert repository.gate("two") == (1, ["two"])
    assert "tests.Class test_name" in repository.output
    assert not repository.has_passed()
    repository.write("docs/README.md", "An excuse")
    assert repository.gate() == (1, []), "a failed stage was retried without a fix"
    repository.write("tests/two")
    assert repository.gate() == (0, ["two"])
    assert repository.has_passed()


def test_a_failed_seed_is_kept_until_it_passes(repository):
    repository.write("tests/checker", "test -e cli/fix.c")
    assert repository.gate() == (1, GATE)
    seed = repository.seeds["checker"]
    repository.write("meta/main.c", "code")
    repository.set_version("0.2.0")
    assert repository.gate() == (1, GATE)
    assert repository.seeds["checker"] == seed
    repository.write("cli/fix.c")
    assert repository.gate() == (0, ["checker", "one"])
    assert repository.seeds["checker"] == seed
    assert repository.gate("checker") == (0, ["checker"])
    assert repository.seeds["checker"] != seed


def test_a_seed_is_retired_only_while_its_known_issue_is_listed(repository):
    repository.write("tests/two", "test -e build/lucky")
    assert repository.gate() == (1, GATE)
    seed = repository.seeds["two"]
    for arguments in (seed, "x"), (seed, "A section"), ("0", "A server can exit"):
        assert repository.gate("--retire", "two", *arguments) == (1, [])
    assert repository.gate("--retire", "two", seed, "A server can exit") == (0, [])
    assert not repository.has_passed()
    repository.write("build/lucky")
    assert repository.gate() == (0, ["two"])
    assert repository.seeds["two"] != seed

    repository.set_version("0.2.0")
    assert repository.gate() == (0, GATE)
    repository.write(results.KNOWN_ISSUES)
    assert repository.gate() == (0, ["two"])
    assert repository.seeds["two"] == seed


def test_deployment_tests_run_when_their_own_files_change(repository):
    assert repository.gate("--deployment") == (0, ["playbooks"])
    repository.write("proxy/main.c", "code")
    assert repository.gate("--deployment") == (0, [])
    repository.write("ansible/site.yml", "tasks")
    assert repository.gate("--deployment") == (0, ["playbooks"])


def test_the_rotation_takes_turns_and_blocks_nothing(repository):
    repository.write("tests/first", FAILED_TEST)
    assert repository.gate() == (0, GATE)
    assert repository.gate("--rotate") == (1, ["first"])
    assert repository.gate("--rotate") == (0, ["second"])
    assert repository.has_passed()
