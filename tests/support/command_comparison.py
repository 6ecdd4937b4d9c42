"""Runs generated calls of every command against two servers and collects the differences between their replies."""

import collections
import os
import random
import socket

import command_generator
import command_rules
import command_specs
import harness
from command_generator import Generator
from harness import ConnectionClosed, ReplyError, encode

MAX_DIFFERENCES = int(os.environ.get("KEYWAY_EVERY_LIMIT", "12"))
PROGRAM_STEPS = 250
REPLY_TIMEOUT = 20


def read_raw(client):
    """Returns the next reply and its raw bytes. Skips invalidation messages, whose timing is not deterministic."""
    while True:
        value = client.read()
        if not (isinstance(value, harness.Push) and value and value[0] == b"invalidate"):
            return value, client.raw


def read_replies(client, step):
    """Returns the raw bytes of all replies to a step. An error is always the last reply."""
    out = b""
    for _ in range(step.replies):
        value, raw = read_raw(client)
        out += raw
        if isinstance(value, ReplyError):
            break
    return out


class Differences:
    """Collects the first example of each kind of mismatch."""

    def __init__(self, seed):
        self.seed = seed
        self.found = collections.OrderedDict()

    def add(self, step, want, got, history):
        key = (step.name, want[:1], got[:25] if got[:1] == b"-" else got[:1])
        if key in self.found:
            return
        related = [s.argv for s in history if set(s.argv[1:]) & set(step.argv[1:]) or s.name in ("flushall", "flushdb")]
        self.found[key] = "seed %d: %s\n  got:   %r\n  redis: %r\n  earlier commands with these arguments:\n    %s" % (
            self.seed, shown(step.argv), got[:500], want[:500], "\n    ".join(shown(a) for a in related[-8:]) or "-",
        )  # fmt: skip

    def __len__(self):
        return len(self.found)

    def __str__(self):
        return "\n\n".join(self.found.values())


def shown(argv):
    return " ".join(a.decode() if a.isalnum() else repr(a)[1:] for a in argv)[:600]


class Run:
    """Runs generated programs on two servers. `actual` connects to the one under test, and `reference` to the other.
    """

    def __init__(self, actual, reference, specs, seed, protocol, payloads, rejections):
        self.connect = (actual, reference)
        self.protocol = protocol
        self.helper = reference()
        self.generator = Generator("%d/%d" % (seed, protocol), specs, protocol, self.keys_of, payloads, rejections)
        self.r = random.Random(seed)
        self.differences = Differences(seed)
        self.calls = collections.Counter()
        self.successes = collections.Counter()
        self.actual = self.reference = None

    def keys_of(self, argv):
        reply = self.helper("COMMAND", "GETKEYS", *argv)
        return [] if isinstance(reply, ReplyError) else reply

    def close(self):
        for c in (self.actual, self.reference):
            if c is not None:
                c.close()
        self.actual = self.reference = None

    def reset(self):
        """Reconnects, flushes both servers, and loads the scripts and functions that the programs need."""
        self.close()
        self.actual, self.reference = (connect() for connect in self.connect)
        for c in (self.actual, self.reference):
            c.sock.settimeout(REPLY_TIMEOUT * harness.TIME_SCALE)
            c.ok("FLUSHALL")
            c.ok("SCRIPT", "FLUSH")
            c.ok("FUNCTION", "FLUSH")
            for script in command_generator.SCRIPTS:
                c.ok("SCRIPT", "LOAD", script)
            for library in command_generator.LIBRARIES[1:3]:
                c.ok("FUNCTION", "LOAD", library)
            if self.protocol == 3:
                c.ok("HELLO", 3)

    def run(self, count):
        done = 0
        while done < count and len(self.differences) < MAX_DIFFERENCES:
            self.reset()
            done += self.program()
        self.close()

    def program(self):
        steps = self.generator.program(PROGRAM_STEPS)
        history = []
        pos = 0
        while pos < len(steps):
            batch = steps[pos : pos + self.r.choice([1, 1, 2, 5, 20, 60])]
            pos += len(batch)
            if not self.pipeline(batch, history):
                return len(history)
        return len(history)

    def pipeline(self, batch, history):
        """Returns True if the program can continue. Drains all replies even after a mismatch, so nothing stays in
        flight.
        """
        self.reference.send(b"".join(encode(*s.argv) for s in batch if not s.rejected))
        self.actual.send(b"".join(encode(*s.argv) for s in batch))
        matching = True
        for step in batch:
            want = got = b""
            try:
                want = b"" if step.rejected else read_replies(self.reference, step)
                got = read_replies(self.actual, step)
            except (ConnectionClosed, socket.timeout, AssertionError) as e:
                if matching:
                    self.differences.add(step, want, b"no reply: %r" % repr(e).encode(), history)
                return False
            if matching:
                matching = self.check_reply(step, want, got, history)
                history.append(step)
        return matching

    def check_reply(self, step, want, got, history):
        if step.rejected:
            if not got.startswith(b"-" + step.rejected.encode()):
                self.differences.add(step, b"-" + step.rejected.encode() + b"...", got, history)
                return False
            self.calls[step.name] += 1
            return True
        self.calls[step.name] += 1
        if want[:1] not in (b"", b"-", b"!") and want != b"+QUEUED\r\n":
            self.successes[step.name] += 1
        if command_rules.same(step, want, got):
            return True
        if step.may_reject and got.startswith(b"-" + step.may_reject.encode()):
            return True
        self.differences.add(step, want, got, history)
        spec = self.generator.specs.callable.get(step.name)
        return b"is not supported through Keyway" in got and spec is not None and not spec.keyed


def sample_payloads(server):
    """Returns a DUMP payload of each data type, followed by a FUNCTION DUMP. Flushes the server afterward."""
    with server.client() as c:
        for argv in (["SET", "s", "text"], ["SET", "i", 12], ["RPUSH", "l", 1, "two"], ["SADD", "x", "a", "b"],
                     ["SADD", "y", 1, 2], ["HSET", "h", "f", "v"], ["ZADD", "z", 1, "m", 2.5, "n"],
                     ["XADD", "st", "1-1", "f", "v"]):  # fmt: skip
            c.ok(*argv)
        out = [c.ok("DUMP", k) for k in ("s", "i", "l", "x", "y", "h", "z", "st")]
        c.ok("FUNCTION", "LOAD", command_generator.LIBRARIES[0])
        out.append(c.ok("FUNCTION", "DUMP"))
        c.ok("FLUSHALL")
        c.ok("FUNCTION", "FLUSH")
        return out


def specs_of(server):
    with server.client() as c:
        return command_specs.Specs(c)
