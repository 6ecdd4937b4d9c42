"""Runs keyway-cli import and export, and compares both sides without relying on their own verification."""

import contextlib
import os
import signal
import subprocess
import threading
import time

import harness
from harness import Server, bin_path, temp_dir, wait_until

READY, AGAIN = "Ready to cut over", "Copying all keys again"
START_OVER = ("--flush-target", "--yes")


@contextlib.contextmanager
def stalled(process):
    """Suspends a running import or export, so that it receives all changes at once."""
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


def as_dict(pairs):
    return dict(zip(pairs[::2], pairs[1::2]))


def stream_of(info):
    info = as_dict(info)
    groups = [[as_dict(group)[name] for name in (b"name", b"last-delivered-id", b"entries-read", b"pending")] for group in info[b"groups"]]
    return groups, [info[name] for name in (b"entries", b"last-generated-id", b"entries-added")]


READERS = {
    b"string": (("GET", None), lambda value: value[:8] + value[16:] if value.startswith(b"HYLL") else value),  # PFCOUNT changes these
    b"list": (("LRANGE", None, 0, -1), list),
    b"set": (("SMEMBERS", None), sorted),
    b"hash": (("HGETALL", None), as_dict),
    b"zset": (("ZRANGE", None, 0, -1, "WITHSCORES"), lambda reply: {member: float(score) for member, score in as_dict(reply).items()}),
    b"stream": (("XINFO", "STREAM", None, "FULL", "COUNT", 0), stream_of),
    b"array": (("ARSCAN", None, 0, 2**64 - 2), list),
    b"vectorset": (("VRANGE", None, "-", "+", -1), list),
}


def contents(server):
    """Returns every key of the databases that the tests use. Waits until the keys with short TTLs have expired."""
    found = {}
    with server.client() as c:
        for number in (0, 1):
            c.ok("SELECT", number)
            wait_until(lambda: not any(0 <= ttl < 10000 for ttl in c.pipeline([("PTTL", key) for key in c.ok("KEYS", "*")])))
            keys = c.ok("KEYS", "*")
            readers = [READERS[bytes(kind)] for kind in c.pipeline([("TYPE", key) for key in keys])]
            values = c.pipeline([[key if word is None else word for word in command] for key, (command, _) in zip(keys, readers)])
            for key, (_, parse), value, ttl in zip(keys, readers, values, c.pipeline([("PEXPIRETIME", key) for key in keys])):
                assert value is not None, "%r has vanished while it was read" % key
                assert not isinstance(value, harness.ReplyError), "cannot read %r: %s" % (key, value)
                found[number, key] = parse(value), ttl
    return found


class Transfer:
    """Runs keyway-cli between self.source and self.proxy."""

    def prepare(self, config=None):
        self.source = Server(config={"repl-backlog-size": "64mb", **(config or {})}).start()
        self.addCleanup(self.source.kill)
        self.directory = temp_dir("import")

    def start(self, *args, command="import", terminal=None, source=None):
        """Starts the command. Its output so far is process.output(). It reads from `terminal`, a pty."""
        argv = [bin_path("keyway-cli"), *command.split(), source or self.source.addr, "--proxy", "127.0.0.1:%d" % self.proxy.port, "--share", "100", *args]
        path = os.path.join(temp_dir("output"), "output")
        with open(path, "w") as file:
            process = subprocess.Popen(["setsid", "--ctty", *argv] if terminal else argv, stdin=terminal or subprocess.DEVNULL, stdout=file, stderr=file, cwd=self.directory)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        process.output = lambda: harness.processes.read_logs([path])
        return process

    def finish(self, process, status, timeout=90):
        self.assertEqual(process.wait(timeout * harness.TIME_SCALE), status, process.output())
        return process.output()

    def run_cli(self, status, *args, **kw):
        return self.finish(self.start(*args, **kw), status)

    def wait_output(self, process, text, count=1):
        with contextlib.suppress(AssertionError):
            wait_until(lambda: process.poll() is not None or process.output().count(text) >= count, 45)
        self.assertGreaterEqual(process.output().count(text), count, "%r is missing from:\n%s" % (text, process.output()))

    def wait_copied(self, name):
        """Waits until a running import has applied everything that the source has received."""
        self.source("SET", name, 1)
        with self.proxy.client() as c:
            wait_until(lambda: c("GET", name) == b"1", 60, "the import to copy %r" % name)

    def follow(self, *args, **kw):
        process = self.start(*args, **kw)
        self.wait_output(process, READY)
        return process

    def stop(self, process):
        """Presses Ctrl-C, and waits for the exit."""
        process.send_signal(signal.SIGINT)
        process.wait(60 * harness.TIME_SCALE)

    def wait_equal(self, exact=True):
        """Waits until a running import has caught up. It does not repair a wrong copy unless it verifies."""

        def is_equal():
            with contextlib.suppress(AssertionError, KeyError):  # a key can vanish or change its type while it is read
                self.assert_equal(exact)
                return True

        with contextlib.suppress(AssertionError):
            wait_until(is_equal, 30)
        self.assert_equal(exact)

    def assert_equal(self, exact=True):
        """Unless it is `exact`, this ignores the times and counts of deliveries, which Redis does not always replicate."""
        old, new = contents(self.source), contents(self.proxy)
        for value, _ in () if exact else (*old.values(), *new.values()):
            for group in value[0] if isinstance(value, tuple) else ():
                group[-1] = [row[:2] for row in group[-1]]
        for key in sorted({*old, *new}):
            self.assertTrue(old.get(key) == new.get(key), "%r differs:\n%.900r\n%.900r" % (key, old.get(key), new.get(key)))

    @contextlib.contextmanager
    def writing(self, server, batch, interval=0.004, backoff=8):
        """Sends batch() every `interval` seconds, also while writes are rejected. Yields a list of round-trip times.

        It also pauses for `backoff` round trips, so that an import can keep up on a slow host.
        """
        stopping, times = threading.Event(), []

        def write():
            with server.client() as c:
                due = time.monotonic()
                while not stopping.wait(due - time.monotonic()):
                    commands, begun = batch(), time.monotonic()
                    c.pipeline(commands)
                    times.append(time.monotonic() - begun)
                    due = max(due + interval, time.monotonic() + (backoff * times[-1] if backoff else -10 * interval))

        writer = harness.Worker(write)
        try:
            yield times
        finally:
            stopping.set()
            writer.finish()

    def fill(self, command, count, padding):
        """Runs `command`, which is a list of Lua arguments that may use `i` and `member`, for each element."""
        script = "for i = tonumber(ARGV[1]), tonumber(ARGV[2]) do local member = ARGV[3] .. i; redis.call(%s) end" % command
        for first in range(1, count + 1, 100000):
            self.source("EVAL", script, 0, first, min(first + 99999, count), padding)
