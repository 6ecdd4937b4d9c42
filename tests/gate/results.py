"""The results of the stages, which are kept in results.json, and the rules that decide whether a stage has passed.

A result belongs to a hash of the stage's source files, not to a commit. The file keeps every run on the latest hash. A
failure therefore stays visible until it has a diagnosis, however often the stage passes afterward.
"""

import contextlib
import fcntl
import functools
import hashlib
import json
import os
import pathlib
import re
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[2]
PATH = ROOT / "tests/gate/results.json"

# The outcomes of a run. These are also states of a stage.
PASSED, FAILED, FINDING = "passed", "failed", "finding"
# The other states: all failures have a diagnosis, or the stage has yet to run on these sources.
DIAGNOSED, DUE = "diagnosed", "due"

# The lines in which tests/run repeats the tests that failed.
FAILED_TEST = re.compile(r"^FAILED \(\S+\.xml\) (.*?):(?: |$)", re.M)
# What tests/conftest.py, the process supervisor, ctest, the sanitizers and pytest-xdist print for a finding or a crash.
FINDING_TEXT = re.compile(
    r"A checker's finding|Sanitizer report|Unplanned exit|Crash report in|CRITICAL line in|\*\*\*Exception"
    r"|(ERROR|WARNING): \w+Sanitizer|: runtime error: |crashed while running"
)


def files_of(paths):
    """Returns the files in the work tree that match git pathspecs, including new ones."""
    listing = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *paths], cwd=ROOT, text=True)
    return sorted(name for name in set(listing.split("\0")) if (ROOT / name).is_file())


@functools.cache
def _hash_files(paths):
    digest = hashlib.sha256()
    for name in files_of(paths):
        path = ROOT / name
        digest.update(b"%s\0%d\0" % (os.fsencode(name), os.access(path, os.X_OK)) + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:16]


def sources_hash(stage, refresh=False):
    """Returns the hash of a stage's files. It is computed once, and again after a call with `refresh`."""
    if refresh:
        _hash_files.cache_clear()
    return _hash_files(tuple(stage.paths))


def judge(stage, status, output):
    """Returns the outcome of one of the stage's commands, and the names of the tests that failed."""
    tests = FAILED_TEST.findall(output)
    if status == 0:
        return PASSED, []
    # A command that fails without naming a test has not run to its end, so nothing is known about the remaining tests.
    is_finding = stage.strict or not tests or FINDING_TEXT.search(output)
    return FINDING if is_finding else FAILED, tests


class Results:
    """For each stage, the hash of its sources and a list of runs: time, commit, seed, minutes, outcome, tests, diagnosis."""

    def __init__(self):
        self.stages = self._read()

    @staticmethod
    def _read():
        return json.loads(PATH.read_text()) if PATH.exists() else {}

    @contextlib.contextmanager
    def _update(self):
        """Reads the file again before a change, so that a diagnosis that was recorded during a run is kept."""
        directory = os.open(PATH.parent, os.O_RDONLY)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)
            self.stages = self._read()
            yield
            draft = PATH.with_suffix(".new")
            draft.write_text(json.dumps(self.stages, indent=2, sort_keys=True) + "\n")
            draft.replace(PATH)
        finally:
            os.close(directory)

    def last_run(self, stage):
        """Returns the latest run on any sources, or None."""
        return self.stages.get(stage.name, {"runs": [None]})["runs"][-1]

    def runs(self, stage):
        """Returns the runs on the current sources."""
        entry = self.stages.get(stage.name)
        return entry["runs"] if entry and entry["sources"] == sources_hash(stage) else []

    def undiagnosed(self, stage):
        return [run for run in self.runs(stage) if run["outcome"] != PASSED and "diagnosis" not in run]

    def state(self, stage):
        outcomes = {run["outcome"] for run in self.undiagnosed(stage)}
        if outcomes:
            return FINDING if FINDING in outcomes else FAILED
        runs = self.runs(stage)
        # A diagnosis alone never excuses a finding. If the test was at fault, the corrected test must pass.
        if not runs or runs[-1]["outcome"] == FINDING:
            return DUE
        return PASSED if runs[-1]["outcome"] == PASSED else DIAGNOSED

    def is_done(self, stage):
        return self.state(stage) in (PASSED, DIAGNOSED)

    def seed_to_repeat(self, stage):
        """Returns the seed of the last run if it failed, because a pass with another seed would say nothing about it."""
        runs = self.runs(stage)
        return runs[-1]["seed"] if runs and runs[-1]["outcome"] != PASSED else None

    def add(self, stage, run):
        with self._update():
            self.stages[stage.name] = {"sources": sources_hash(stage), "runs": [*self.runs(stage), run]}

    def diagnose(self, stage, text):
        with self._update():
            for run in self.undiagnosed(stage):
                run["diagnosis"] = text
