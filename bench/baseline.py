"""Builds the programs of an earlier commit, so that a benchmark can run them next to the current ones."""

import os
import subprocess
import sys

import harness


def build(commit, programs=("keyway-proxy", "keyway-meta")):
    """Returns the directory that holds the commit's release binaries. Builds them in build-baseline/ on first use."""
    root = os.path.join(harness.REPO, "build-baseline", commit)
    source, output = os.path.join(root, "src"), os.path.join(root, "build")
    if all(os.path.exists(os.path.join(output, "bin", name.replace("-module", ".so"))) for name in programs):
        return os.path.join(output, "bin")

    archive = subprocess.run(["git", "archive", commit], cwd=harness.REPO, capture_output=True)
    if archive.returncode != 0:
        raise SystemExit("bench: Commit %s is not in this clone. Run `git fetch --unshallow`." % commit)
    print("Building commit %s in build-baseline/..." % commit, file=sys.stderr, flush=True)
    os.makedirs(source, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", source], input=archive.stdout, check=True)
    for argv in (["cmake", "-S", source, "-B", output, "-G", "Ninja", "-DCMAKE_C_COMPILER=gcc", "-DKEYWAY_TESTS=OFF"],
                 ["ninja", "-C", output, *programs]):
        done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        if done.returncode != 0:
            raise SystemExit("bench: Cannot build commit %s:\n%s" % (commit, done.stdout[-2000:]))
    return os.path.join(output, "bin")
