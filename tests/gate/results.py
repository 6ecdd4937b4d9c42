"""The results of the stages, which are kept in results.json, and the rules that decide whether a stage has passed.

A stage has passed if its last run passed on its current files, and it has no failed seed. A seed that has failed stays in the
file, whatever changes, until it passes. It can be retired against a known issue, for as long as that issue is listed.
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

from stages import CODE, GATE

ROOT = pathlib.Path(__file__).resolve().parents[2]
PATH = ROOT / "tests/gate/results.json"
KNOWN_ISSUES = "docs/reference/known-issues.md"

# The states of a stage. The first two are also the outcomes of a run.
PASSED, FAILED, DUE = "passed", "failed", "due"

# The lines in which tests/run repeats the tests that failed.
FAILED_TEST = re.compile(r"^FAILED \(\S+\.xml\) (.*?):(?: |$)", re.M)


def _list_files(paths):
    listing = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *paths], cwd=ROOT, text=True)
    return set(listing.split("\0"))


def files_of(paths):
    """Returns the files in the work tree that match git pathspecs, including new ones."""
    # This takes two calls, because git 2.39 lists nothing for `cli/ :(exclude)*.md`.
    exclusions = {path for path in paths if path.startswith(":(exclude)")}
    names = _list_files(set(paths) - exclusions) & _list_files(exclusions)
    return sorted(name for name in names if (ROOT / name).is_file())


@functools.cache
def _hash_files(paths):
    digest = hashlib.sha256()
    for name in files_of(paths):
        path = ROOT / name
        digest.update(b"%s\0%d\0" % (os.fsencode(name), os.access(path, os.X_OK)) + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:16]


def files_hash(paths, refresh=False):
    """Returns the hash of the files that match git pathspecs. It is computed once, and again after a call with `refresh`."""
    if refresh:
        _hash_files.cache_clear()
    return _hash_files(tuple(paths))


def release():
    """Returns the version that the sources will be released as."""
    return re.search(r"project\(keyway\s+VERSION ([\d.]+)", (ROOT / "CMakeLists.txt").read_text())[1]


def known_issues():
    """Returns the headings of the known issues."""
    return re.findall(r"^### (.+)", (ROOT / KNOWN_ISSUES).read_text(), re.M)


def tested_state(stage):
    """Returns the fields of a run that say what it has tested."""
    return {"release": release(), "sources": files_hash(stage.paths), "code": files_hash(CODE)}


class Results:
    """The runs of each stage, oldest first: those of the latest release, and the older ones whose seed has yet to pass.

    A run has a time, commit, seed, minutes and outcome, and the fields of tested_state(). A failed one can also have the tests
    that failed, and the known_issue against which it was retired.
    """

    def __init__(self):
        self.stages = self._read()

    @staticmethod
    def _read():
        return json.loads(PATH.read_text()) if PATH.exists() else {}

    @contextlib.contextmanager
    def _update(self):
        """Reads the file again before a change, so that the changes of other processes are kept."""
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

    def runs(self, stage):
        return self.stages.get(stage.name, [])

    def last_run(self, stage):
        """Returns the latest run on any sources, or None."""
        runs = self.runs(stage)
        return runs[-1] if runs else None

    def _failures(self, stage):
        """Returns the latest run of each seed that has not passed since it failed, including the retired ones."""
        latest = {run["seed"]: run for run in self.runs(stage)}
        return [run for run in latest.values() if run["outcome"] == FAILED]

    def failed_seeds(self, stage):
        """Returns the seeds that must run again, because a pass with another seed would say nothing about them."""
        return [run["seed"] for run in self._failures(stage) if run.get("known_issue") not in known_issues()]

    def state(self, stage):
        last, failed_seeds = self.last_run(stage), self.failed_seeds(stage)
        if not last:
            return DUE
        if last["outcome"] == FAILED:
            # Repeating a failure on the same product and tests could only hide it.
            awaits_fix = last["seed"] in failed_seeds and last.get("code") == files_hash(CODE)
            return FAILED if awaits_fix else DUE
        has_changed = last["sources"] != files_hash(stage.paths)
        needs_full_run = stage.kind == GATE and last["release"] != release()
        return DUE if failed_seeds or has_changed or needs_full_run else PASSED

    def add(self, stage, run):
        with self._update():
            failures = self._failures(stage)
            kept = [old for old in self.runs(stage) if old["release"] == run["release"] or old in failures]
            self.stages[stage.name] = [*kept, run]

    def retire(self, stage, seed, heading):
        with self._update():
            for run in self._failures(stage):
                if run["seed"] == seed:
                    run["known_issue"] = heading
