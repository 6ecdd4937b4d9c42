"""Builds the programs of an earlier commit, so that a benchmark or a test can run them next to the current ones."""

import os
import subprocess
import sys

import harness
import meta_harness

ROOT = os.path.join(harness.REPO, "build-baseline")
PREVIOUS_VERSION, PREVIOUS_COMMIT = "0.2.0", "dd114b91"
WITHOUT_IN_SYNC_SETS = ("997cb7a", "215912fe")
WITH_META_SECRET = ("e99e8600", "2a195489")


def meta_directives(bin_dir=None):
    """Returns the directives for the metadata node in `bin_dir`. Most baselines have the old name of 'meta-secret'."""
    bin_dir = bin_dir or harness.bin_path("")
    has_old_name = bin_dir.startswith(ROOT) and not any(commit in bin_dir for commit in WITH_META_SECRET)
    return {**meta_harness.LONG_TIMEOUTS, **({"meta-secret": None, "secret": meta_harness.SECRET} if has_old_name else {})}


def without_slot_moves():
    """Returns the directives that keep a baseline in KEYWAY_BIN_DIR from moving slots automatically."""
    return {"move-together-for": 0} if harness.bin_path("").startswith(ROOT) else {}


def attach(meta, cluster):
    """Like meta.attach(), but does not wait for the in-sync sets of a commit that has none."""
    if any(commit in meta.nodes[0].program for commit in WITHOUT_IN_SYNC_SETS):
        meta.leader().keyway("ATTACH", cluster.nodes[0]("CLUSTER", "NODES"))
    else:
        meta.attach(cluster)


def source_dir(commit):
    return os.path.join(ROOT, commit, "src")


def build_with(commit, *commands):
    """Extracts the commit's files, and runs the commands in their directory."""
    archive = subprocess.run(["git", "archive", commit], cwd=harness.REPO, capture_output=True)
    if archive.returncode != 0:
        raise SystemExit("Commit %s is not in this clone. Run `git fetch --unshallow`." % commit)
    print("Building commit %s in build-baseline/..." % commit, file=sys.stderr, flush=True)
    source = source_dir(commit)
    os.makedirs(source, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", source], input=archive.stdout, check=True)
    for argv in commands:
        done = subprocess.run(argv, cwd=source, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        if done.returncode != 0:
            raise SystemExit("Cannot build commit %s:\n%s" % (commit, done.stdout[-2000:]))


def build(commit, programs=("keyway-proxy", "keyway-meta")):
    """Returns the directory that holds the commit's release binaries. Builds them in build-baseline/ on first use."""
    output = os.path.join(ROOT, commit, "build")
    if not all(os.path.exists(os.path.join(output, "bin", name.replace("-module", ".so"))) for name in programs):
        configure = ["cmake", "-S", ".", "-B", output, "-G", "Ninja", "-DCMAKE_C_COMPILER=gcc", "-DKEYWAY_TESTS=OFF"]
        build_with(commit, configure, ["ninja", "-C", output, *programs])
    return os.path.join(output, "bin")
