#!/usr/bin/python3
"""
Runs the Tcl test suite of Redis 7.0 against a standalone server, and against Keyway with the default settings and with
`consistency per-slot`. Prints how many of the standalone server's tests pass in each mode.

The suite runs in database 0 and without its hash tags, so its multi-key commands cross slots. Exits with status 1 if a
test passes only on the standalone server, unless tcl_differences.txt lists it for that mode.

The tests of a unit share their connections and their server, so one failure could derail all later tests. Unread
replies are therefore discarded after a test has failed. A needless message from a test that has passed stays, and fails
the test that reads it. After an unknown failure, the unit starts again on a new server, without that test.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import multiprocessing
import os
import re
import signal
import subprocess
import sys
import tarfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "support"))

import harness  # noqa: E402
import processes  # noqa: E402
import tcl_differences  # noqa: E402
from local_cluster import LocalCluster  # noqa: E402

# Every unit that has tests for an external server, once the tags below are left out. The slowest start first.
UNITS = (
    "type/zset hyperloglog type/list-2 type/set geo sort scan type/list-3 type/hash type/string type/stream scripting other protocol "
    "type/list bitfield bitops dump expire functions info-command introspection introspection-2 keyspace latency-monitor lazyfree "
    "multi pause pubsub querybuf quit slowlog tracking type/incr type/stream-cgroups"
).split()
# These tests use DEBUG, PFDEBUG or SYNC, which Keyway rejects. They run on neither server.
TAGS = "-needs:debug -needs:pfdebug -needs:repl"
# These expect the length of a key name with its hash tag, so they run on neither server either.
NEED_HASH_TAGS = "/^(BZPOPMIN.BZPOPMAX|B?ZMPOP) readraw in RESP"
# Some tests change a stream without waiting until its reader, on another connection, has blocked. They get that wait.
UNAWAITED_READ = re.compile(rb"\$rd XREAD.* BLOCK 0 .*\n(?= +r (DEL|SET|MULTI|FLUSHALL|SWAPDB)\b)")
# Wraps the suite's `test` command.
DISCARD_UNREAD_REPLIES = """
rename test wrapped_test
proc test {args} {
    set failures $::num_failed
    uplevel 1 [list wrapped_test {*}$args]
    if {$::num_failed == $failures} return
    after 500
    foreach {id socket} [array get ::redis::fd] {
        catch {
            fconfigure $socket -blocking 0
            read $socket
            fconfigure $socket -blocking $::redis::blocking($id)
        }
    }
}
"""
STANDALONE = "standalone"
LOGS = ROOT / "build" / "tcl-suite"


def download():
    """Returns the Redis source archive of Debian 12. apt gets its own state, so the system's sources do not change."""
    directory = ROOT / "build-servers" / "redis-source"
    if not any(directory.glob("*.orig.tar.gz")):
        query = ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)", "Release: bookworm", "Component: main"]
        mirrors = subprocess.check_output(query, text=True).split()
        if not mirrors:
            sys.exit("Cannot download the suite, because apt has no Debian 12 mirror. Pass --archive.")
        state = Path(processes.temp_dir("apt"))
        (state / "lists" / "partial").mkdir(parents=True)
        (state / "redis.list").write_text(f"deb-src [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] {mirrors[0]} bookworm main\n")
        paths = {"Etc::SourceList": os.devnull, "Etc::SourceParts": state, "State::Lists": state / "lists", "Cache": state}
        apt = ["apt-get", "-qq", *(f"-oDir::{name}={path}" for name, path in paths.items())]
        directory.mkdir(parents=True, exist_ok=True)
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "source", "--download-only", "redis"], cwd=directory, check=True)
    return next(directory.glob("*.orig.tar.gz"))


def unpack(archive, is_raw):
    """Extracts the suite without its hash tags, and returns the directory to run it in."""
    directory = Path(processes.temp_dir("tcl"))
    with tarfile.open(archive) as source:
        source.extractall(directory, [member for member in source if member.name.split("/")[1:2] == ["tests"]])
    for path in directory.rglob("*.tcl"):
        text = re.sub(rb"\{[tk]\}", b"", path.read_bytes())
        path.write_bytes(UNAWAITED_READ.sub(rb"\g<0>wait_for_blocked_client\n", text))
    if not is_raw:
        with open(next(directory.glob("*/tests/support/test.tcl")), "a") as support:
            support.write(DISCARD_UNREAD_REPLIES)
    return next(directory.iterdir())


def start(server):
    """Starts the standalone server, or Keyway in one of the modes. Returns the port."""
    if server == STANDALONE:
        return harness.Server().start().port
    cluster = LocalCluster()
    started = cluster.up("--replicas", 0, "--meta", 1)  # the standalone server has no replica either
    assert started.returncode == 0, started.stdout
    if server == "per-slot":
        with contextlib.closing(cluster.client()) as client:
            client.ok("KEYWAY", "CONFIG", "SET", "consistency", "per-slot")
            harness.wait_until(lambda: b"per-slot" in client("CONFIG", "GET", "consistency"), what="the proxy to opt out")
    return cluster.port


def run_once(args, server, unit, known, skipped, log):
    """Runs a unit on a new server until an unknown failure. Returns the names of the tests that passed, and of that test."""
    with contextlib.closing(processes.Scope()) as scope, scope.active():
        directory = unpack(args.archive, args.raw)  # the suite empties its directory for temporary files when it starts
        base_port = harness.free_port() + 32  # the suite listens 32 ports below it
        command = ["tclsh", "tests/test_helper.tcl", "--host", harness.HOST, "--port", start(server), "--baseport", base_port]
        command += ["--singledb", "--durable", "--timeout", args.timeout, "--tags", TAGS, "--single", f"unit/{unit}"]
        command += [word for name in [NEED_HASH_TAGS, *skipped] for word in ("--skiptest", name)]
        suite = processes.spawn(list(map(str, command)), subprocess.PIPE, subprocess.STDOUT, directory, {**os.environ, "TERM": "dumb"})
        passed, failed = collections.Counter(), None
        for raw in suite.stdout:
            line = raw.decode(errors="replace")
            log.write(line)
            if match := re.fullmatch(r"\[ok\]: (.*) \(\d+ ms\)\n", line):
                passed[match[1]] += 1
            elif (match := re.fullmatch(r"\[err\]: (.*) in tests/\S+\n", line)) and not (args.raw or match[1] in known):
                failed = match[1]
                log.write(suite.stdout.readline().decode(errors="replace"))
                break
            elif match := re.fullmatch(r"sock\w+ => \(IN PROGRESS\) (.*)\n", line):  # after a timeout
                failed = match[1]
                break
        with contextlib.suppress(ProcessLookupError):
            os.killpg(suite.pid, signal.SIGKILL)  # the suite runs its tests in a child process
        return passed, failed


def run_unit(args, server, unit, listed):
    """Returns how often each test of the unit has passed, and the seconds that took. Some names are used more than once."""
    started = time.monotonic()
    known = [difference.test for difference in listed]
    skipped = [difference.test for difference in listed if difference.outcome == "not run" and not args.raw]
    with open(LOGS / f"{unit.replace('/', '-')}.{server}.log", "w", buffering=1) as log:
        while True:
            passed, failed = run_once(args, server, unit, known, skipped, log)
            processes.check()
            if failed is None or failed in skipped:
                return passed, time.monotonic() - started
            print(f"{unit} ({server}): starting again without: {failed}", flush=True)
            skipped = [*skipped, failed]


def report(expected, passed, listed):
    """Prints the differences of one unit in one mode. Returns true if all of them are listed."""
    known = {difference.test for difference in listed}
    missing = expected - passed
    for name in missing.elements():
        print(f"  {'known' if name in known else 'FAILED'}: {name}")
    for difference in listed:
        if difference.test not in missing and difference.outcome != "sometimes fails":
            print(f"  listed, but no different: {difference.test}")
    return set(missing) <= known


def compare(args, pool):
    """Runs each unit on each server. Returns the number of passed tests for each server, and whether the run has passed."""
    _, differences = tcl_differences.read()
    listed, runs = {}, {}
    for unit in args.units:
        for server in (STANDALONE, *args.modes):
            listed[unit, server] = [difference for difference in differences if difference.unit == unit and server in difference.modes]
            runs[unit, server] = pool.submit(run_unit, args, server, unit, listed[unit, server])

    totals, has_passed = collections.Counter(), True
    for unit in args.units:
        expected, _ = runs[unit, STANDALONE].result()
        totals[STANDALONE] += expected.total()
        if not expected:
            print(f"{unit}: FAILED: the standalone server passed no test")
            has_passed = False
        for mode in args.modes:
            passed, seconds = runs[unit, mode].result()
            count = (passed & expected).total()
            totals[mode] += count
            print(f"{unit} ({mode}): {count} of {expected.total()} in {seconds:.0f} s")
            has_passed &= report(expected, passed, listed[unit, mode])
        sys.stdout.flush()
    return totals, has_passed


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("units", nargs="*", default=UNITS, metavar="UNIT", help="run only these units, such as type/list")
    parser.add_argument("--mode", choices=tcl_differences.MODES, help="run Keyway only in this mode (default: both)")
    parser.add_argument("--raw", action="store_true", help="also run the tests listed as 'not run', and discard no replies")
    parser.add_argument("--jobs", type=int, default=6, help="test this many servers at the same time (default: 6)")
    parser.add_argument("--archive", help="use this source archive of Redis 7.0 (default: download Debian's)")
    parser.add_argument("--timeout", type=int, default=1800, help="fail a test after this many seconds (default: 1800)")
    args = parser.parse_args()
    args.modes = [args.mode] if args.mode else tcl_differences.MODES
    return args


def main():
    args = parse_arguments()
    if " v=7.0." not in subprocess.check_output([harness.redis_server(), "--version"], text=True):
        print("Skipped: the suite needs Redis 7.0. Set KEYWAY_REDIS_SERVER to its redis-server.")
        return 0
    args.archive = args.archive or download()
    LOGS.mkdir(parents=True, exist_ok=True)
    # Each run needs its own process, because the harness has only one active scope.
    pool = concurrent.futures.ProcessPoolExecutor(args.jobs, multiprocessing.get_context("fork"), processes.supervise_in_child)
    try:
        totals, has_passed = compare(args, pool)
    finally:
        pool.shutdown(cancel_futures=True)
    print(f"\nThe standalone server passed {totals[STANDALONE]} tests. Logs: {LOGS}")
    for mode in args.modes:
        print(f"With consistency {mode}, Keyway passed {totals[mode]} of them.")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
