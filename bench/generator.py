"""Runs bench_load, the C load generator."""

import json
import subprocess

import harness

MARGIN = 120  # extra seconds before a run counts as hung


class LoadFailed(Exception):
    """The generator could not run, for example because it cannot connect or the workload is unknown."""


def command(target_args, load_args):
    return [harness.bin_path("bench_load")] + list(target_args) + [str(arg) for arg in load_args]


def run(target_args, load_args, seconds=0.0):
    """Runs the generator to completion and returns its JSON output."""
    argv = command(target_args, load_args)
    try:
        done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds + MARGIN)
    except subprocess.TimeoutExpired:
        raise LoadFailed("timed out after %ds" % (seconds + MARGIN))
    lines = done.stdout.strip().splitlines()
    if not lines or not lines[-1].startswith("{"):
        raise LoadFailed(last_line(done.stderr) or "exit code %d" % done.returncode)
    return json.loads(lines[-1])


def last_line(text):
    """Returns the last line of the generator's output, without the program name."""
    lines = text.strip().splitlines()
    return lines[-1].replace("bench_load: ", "", 1) if lines else ""


class BurstConnections:
    """Opens connections in a burst, sends one request on each, and keeps them idle until the with block ends."""

    def __init__(self, target_args, connections):
        self.argv = command(target_args, ["--workload", "idle", "--connections", connections])

    def __enter__(self):
        # The generator exits when its standard input closes, so it cannot outlive this process.
        self.proc = subprocess.Popen(self.argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        if self.proc.stdout.readline().strip() != "ready":
            self.__exit__()
            raise LoadFailed(last_line(self.error) or "some connections could not be opened")
        return self

    def __exit__(self, *_):
        self.proc.stdin.close()
        self.error = self.proc.stderr.read()
        self.proc.stdout.close()
        self.proc.stderr.close()
        self.proc.wait(MARGIN)
