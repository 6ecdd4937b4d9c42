"""
Measure the CPU time of an idle cluster, next to that of an earlier commit.

Each cluster is that of `keyway-cli local up`: three shards with one replica each, three metadata nodes and a proxy. Both
run at the same time, so other load on the host affects them alike.
"""

import argparse
import collections
import contextlib
import os
import statistics
import subprocess
import tempfile
import time

import baseline
import harness
import measure
import preflight

PROGRAMS = ("keyway-proxy", "keyway-meta", "keyway-cli", "keyway-module")
TITLES = {"node": "Six Redis nodes", "meta": "Three metadata nodes", "proxy": "Proxy", "all": "Total"}
SETTLE_SECONDS = 5


def read_pids(directory):
    """Returns the process IDs of a local cluster for each key of TITLES."""
    pids = collections.defaultdict(list)
    with open(os.path.join(directory, "local.state")) as state:
        for kind, *fields in map(str.split, state):
            if kind in TITLES:
                pids[kind].append(int(fields[1]))
                pids["all"].append(int(fields[1]))
    return pids


@contextlib.contextmanager
def local_cluster(bin_dir):
    local = [os.path.join(bin_dir, "keyway-cli"), "local"]
    with tempfile.TemporaryDirectory(prefix="keyway-idle-") as directory:
        try:
            argv = [*local, "up", "--dir", directory, "--port", "0", "--server", harness.redis_server()]
            done = subprocess.run(argv, capture_output=True, text=True)
            assert done.returncode == 0, "Cannot start a local cluster: " + done.stderr
            yield read_pids(directory)
        finally:
            subprocess.run([*local, "down", "--dir", directory], capture_output=True)


def sample(pids_before, pids_now, seconds):
    with measure.CpuTimer(pids_before) as before, measure.CpuTimer(pids_now) as now:
        time.sleep(seconds)
    return before.spent, now.spent


def main(args):
    parser = argparse.ArgumentParser(prog="./dev bench idle", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", default=baseline.PREVIOUS_COMMIT, metavar="COMMIT", help="Compare with this commit (default: the previous release)")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="Take the median of N samples (default: 5)")
    parser.add_argument("--seconds", type=int, default=10, metavar="N", help="Sample for N seconds each time (default: 10)")
    options = parser.parse_args(args)
    preflight.end()

    with local_cluster(baseline.build(options.baseline, PROGRAMS)) as pids_before, local_cluster(harness.bin_path("")) as pids_now:
        time.sleep(SETTLE_SECONDS)
        rounds = [sample(pids_before, pids_now, options.seconds) for _ in range(options.rounds)]

    print("| Share of one core | %s | Now | Ratio |\n|---|--:|--:|--:|" % options.baseline)
    for kind, title in TITLES.items():
        before, now = (statistics.median(spent[kind] for spent in side) / options.seconds for side in zip(*rounds))
        print("| %s | %.2f%% | %.2f%% | %.2f |" % (title, 100 * before, 100 * now, now / before))
