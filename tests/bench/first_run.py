"""Time the README's two commands in a new clone with an empty compiler cache, for HEAD and for an earlier commit.

The packages are already installed, so apt is not included. CPU time counts the build, the tests and their servers, and
depends less on the host's load than elapsed time. One round takes about 20 minutes on two cores.
"""

import argparse
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
EARLIER_COMMIT = "765f4c56"


def timed(argv, clone, environment):
    """Runs a command, and returns its elapsed and CPU time in seconds, and whether it failed."""
    before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic()
    done = subprocess.run(argv, cwd=clone, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    after, elapsed = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic() - began
    print("  ./dev %s: %.0f s" % (argv[1], elapsed), file=sys.stderr)
    if done.returncode != 0:
        print(done.stdout[-3000:], file=sys.stderr)
    return {"elapsed": elapsed, "cpu": after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, "failed": done.returncode != 0}


def first_run(commit):
    print("Commit %s" % commit, file=sys.stderr)
    with tempfile.TemporaryDirectory(prefix="keyway-first-run-") as work:
        clone = os.path.join(work, "keyway")
        os.chmod(work, 0o755)  # Some tests run programs as another user.
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, clone], check=True)
        subprocess.run(["git", "checkout", "--quiet", "--detach", commit], cwd=clone, check=True)
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("KEYWAY_", "CCACHE_"))}
        environment["CCACHE_DIR"] = os.path.join(work, "ccache")
        try:
            up = timed(["./dev", "up"], clone, environment)
        finally:
            subprocess.run(["./dev", "down"], cwd=clone, env=environment, stdout=subprocess.DEVNULL)
        return {"./dev up": up, "./dev test": timed(["./dev", "test"], clone, environment)}


def main(args):
    parser = argparse.ArgumentParser(prog="./dev bench first-run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", default=EARLIER_COMMIT, metavar="COMMIT", help="Compare with this commit (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=1, metavar="N", help="Alternate N times, and report medians (default: 1)")
    options = parser.parse_args(args)
    rounds = [(first_run(options.baseline), first_run("HEAD")) for _ in range(options.rounds)]
    print("| Command | Time | %s | HEAD | Ratio |\n|---|---|--:|--:|--:|" % options.baseline)
    for command in rounds[0][0]:
        for figure, title in (("elapsed", "Elapsed"), ("cpu", "CPU")):
            earlier, current = (statistics.median(run[command][figure] for run in runs) for runs in zip(*rounds))
            print("| `%s` | %s | %.0f s | %.0f s | %.2f |" % (command, title, earlier, current, current / earlier))
    if any(result["failed"] for runs in rounds for run in runs for result in run.values()):
        raise SystemExit("bench: A command failed, so its time may be misleading. See its output above.")
