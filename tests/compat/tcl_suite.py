#!/usr/bin/python3
"""
Runs the Tcl test suite of Redis 7.0 against a standalone server and against Keyway, and compares the results.

The suite runs in database 0 and without its hash tags, so its multi-key commands cross slots. Exits with status 1 if a
test that is not in tcl_differences.txt passes only on the standalone server.

The tests of a unit share their connections and their server, so one difference could derail all later tests. Unread
replies are therefore discarded after each test. After an unknown failure, the unit also starts again on a new server,
without that test.
"""

import argparse
import collections
import contextlib
import os
import re
import signal
import subprocess
import sys
import tarfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "support"))

import harness  # noqa: E402
import processes  # noqa: E402
from local_cluster import LocalCluster  # noqa: E402

# Every unit that has tests for an external server, once the tags below are left out.
UNITS = (
    "bitfield bitops dump expire functions geo hyperloglog info-command introspection introspection-2 keyspace latency-monitor "
    "lazyfree multi other pause protocol pubsub querybuf quit scan scripting slowlog sort tracking type/hash type/incr type/list "
    "type/list-2 type/list-3 type/set type/stream type/stream-cgroups type/string type/zset"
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
    if {$::num_failed > $failures} {after 500}
    foreach {id socket} [array get ::redis::fd] {
        catch {
            fconfigure $socket -blocking 0
            read $socket
            fconfigure $socket -blocking $::redis::blocking($id)
        }
    }
}
"""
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


def unpack(archive):
    """Extracts the suite without its hash tags, and returns the directory to run it in."""
    directory = Path(processes.temp_dir("tcl"))
    with tarfile.open(archive) as source:
        source.extractall(directory, [member for member in source if member.name.split("/")[1:2] == ["tests"]])
    for path in directory.rglob("*.tcl"):
        text = re.sub(rb"\{[tk]\}", b"", path.read_bytes())
        path.write_bytes(UNAWAITED_READ.sub(rb"\g<0>wait_for_blocked_client\n", text))
    with open(next(directory.glob("*/tests/support/test.tcl")), "a") as support:
        support.write(DISCARD_UNREAD_REPLIES)
    return next(directory.iterdir())


def read_differences(unit):
    """Returns the names of the unit's known differences, and of those among them that must not run."""
    lines = Path(__file__).with_name("tcl_differences.txt").read_text().splitlines()
    entries = [match for line in lines if (match := re.fullmatch(rf"{unit}( \(not run\))?: (.*)", line))]
    return [entry[2] for entry in entries], [entry[2] for entry in entries if entry[1]]


def standalone():
    return harness.Server().start().port


def keyway():
    cluster = LocalCluster()
    started = cluster.up("--replicas", 0, "--meta", 1)  # the standalone server has no replica either
    assert started.returncode == 0, started.stdout
    return cluster.port


def run_once(args, start, unit, known, skipped, log):
    """Runs a unit on a new server until an unknown failure. Returns the names of the tests that passed, and of that test."""
    with contextlib.closing(processes.Scope()) as scope, scope.active():
        base_port = harness.free_port() + 32  # the suite listens 32 ports below it
        command = ["tclsh", "tests/test_helper.tcl", "--host", harness.HOST, "--port", start(), "--baseport", base_port]
        command += ["--singledb", "--durable", "--timeout", args.timeout, "--tags", TAGS, "--single", f"unit/{unit}"]
        command += [word for name in [NEED_HASH_TAGS, *skipped] for word in ("--skiptest", name)]
        suite = processes.spawn(list(map(str, command)), subprocess.PIPE, subprocess.STDOUT, args.suite, {**os.environ, "TERM": "dumb"})
        passed, failed = collections.Counter(), None
        for raw in suite.stdout:
            line = raw.decode(errors="replace")
            log.write(line)
            if match := re.fullmatch(r"\[ok\]: (.*) \(\d+ ms\)\n", line):
                passed[match[1]] += 1
            elif (match := re.fullmatch(r"\[err\]: (.*) in tests/\S+\n", line)) and match[1] not in known:
                failed = match[1]
                log.write(suite.stdout.readline().decode(errors="replace"))
                break
            elif match := re.fullmatch(r"sock\w+ => \(IN PROGRESS\) (.*)\n", line):  # after a timeout
                failed = match[1]
                break
        with contextlib.suppress(ProcessLookupError):
            os.killpg(suite.pid, signal.SIGKILL)  # the suite runs its tests in a child process
        return passed, failed


def run_unit(args, start, unit, known=(), skipped=()):
    """Returns how often each test of the unit has passed. Some names are used more than once."""
    with open(LOGS / f"{unit.replace('/', '-')}.{start.__name__}.log", "w", buffering=1) as log:
        while True:
            passed, failed = run_once(args, start, unit, known, skipped, log)
            if failed is None or failed in skipped:
                return passed
            print(f"{unit}: starting again on {start.__name__} without: {failed}", flush=True)
            skipped = [*skipped, failed]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("units", nargs="*", default=UNITS, metavar="UNIT", help="run only these units, such as type/list")
    parser.add_argument("--archive", help="use this source archive of Redis 7.0 (default: download Debian's)")
    parser.add_argument("--timeout", type=int, default=300, help="fail a test after this many seconds (default: 300)")
    args = parser.parse_args()
    if " v=7.0." not in subprocess.check_output([harness.redis_server(), "--version"], text=True):
        print("Skipped: the suite needs Redis 7.0. Set KEYWAY_REDIS_SERVER to its redis-server.")
        return 0
    args.suite = unpack(args.archive or download())
    processes.adopt_daemons()
    LOGS.mkdir(parents=True, exist_ok=True)
    total = lost = unexpected = 0
    for unit in args.units:
        known, skipped = read_differences(unit)
        expected = run_unit(args, standalone, unit)
        missing = expected - run_unit(args, keyway, unit, known, skipped)
        print(f"{unit}: {expected.total() - missing.total()} of {expected.total()}", flush=True)
        for name in missing.elements():
            print(f"  {'known' if name in known else 'FAILED'}: {name}", flush=True)
        for name in set(known) - set(missing):
            print(f"  listed, but no different: {name}", flush=True)
        total += expected.total()
        lost += missing.total()
        unexpected += len(set(missing) - set(known)) + (not expected)
    print(f"\nThe standalone server passed {total} tests, and Keyway {total - lost} of them. Logs: {LOGS}")
    return 1 if unexpected else 0


if __name__ == "__main__":
    sys.exit(main())
