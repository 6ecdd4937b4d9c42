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

LIMIT = int(os.environ.get("KEYWAY_EVERY_LIMIT", "12"))
PROGRAM = 250
REPLY_TIMEOUT = 20


def read_raw(client):
    """The bytes of the next reply; invalidations, which come whenever they come, are passed over."""
    while True:
        value = client.read()
        if not (isinstance(value, harness.Push) and value and value[0] == b"invalidate"):
            return value, client.raw


def take(client, step):
    """The bytes of all replies to a step; one that is an error stands for all."""
    out = b""
    for _ in range(step.replies):
        value, raw = read_raw(client)
        out += raw
        if isinstance(value, ReplyError):
            break
    return out


class Differences:
    """Kinds of difference, each with its first example."""

    def __init__(self, seed):
        self.seed = seed
        self.found = collections.OrderedDict()

    def add(self, step, want, got, history):
        key = (step.name, want[:1], got[:25] if got[:1] == b"-" else got[:1])
        if key in self.found:
            return
        about = [s.argv for s in history if set(s.argv[1:]) & set(step.argv[1:]) or s.name in ("flushall", "flushdb")]
        self.found[key] = "seed %d: %s\n  got:   %r\n  redis: %r\n  before it, on its words:\n    %s" % (
            self.seed, shown(step.argv), got[:500], want[:500], "\n    ".join(shown(a) for a in about[-8:]) or "-",
        )  # fmt: skip

    def __len__(self):
        return len(self.found)

    def __str__(self):
        return "\n\n".join(self.found.values())


def shown(argv):
    return " ".join(a.decode() if a.isalnum() else repr(a)[1:] for a in argv)[:600]


class Run:
    """Programs sent to both sides. `ours` is the side under test, `theirs` says what is right: functions that connect."""

    def __init__(self, ours, theirs, specs, seed, protocol, payloads, refusals):
        self.connect = (ours, theirs)
        self.protocol = protocol
        self.helper = theirs()
        self.generator = Generator("%d/%d" % (seed, protocol), specs, protocol, self.keys_of, payloads, refusals)
        self.r = random.Random(seed)
        self.differences = Differences(seed)
        self.calls = collections.Counter()
        self.successes = collections.Counter()
        self.ours = self.theirs = None

    def keys_of(self, argv):
        reply = self.helper("COMMAND", "GETKEYS", *argv)
        return [] if isinstance(reply, ReplyError) else reply

    def close(self):
        for c in (self.ours, self.theirs):
            if c is not None:
                c.close()
        self.ours = self.theirs = None

    def reset(self):
        """New connections, no data, no scripts but the ones that programs count on, no functions."""
        self.close()
        self.ours, self.theirs = (make() for make in self.connect)
        for c in (self.ours, self.theirs):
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
        while done < count and len(self.differences) < LIMIT:
            self.reset()
            done += self.program()
        self.close()

    def program(self):
        steps = self.generator.program(PROGRAM)
        history = []
        pos = 0
        while pos < len(steps):
            part = steps[pos : pos + self.r.choice([1, 1, 2, 5, 20, 60])]
            pos += len(part)
            if not self.pipeline(part, history):
                return len(history)
        return len(history)

    def pipeline(self, part, history):
        """True when the next part can follow. Reads every reply even after a difference: nothing may be left running."""
        self.theirs.send(b"".join(encode(*s.argv) for s in part if not s.refused))
        self.ours.send(b"".join(encode(*s.argv) for s in part))
        good = True
        for step in part:
            want = got = b""
            try:
                want = b"" if step.refused else take(self.theirs, step)
                got = take(self.ours, step)
            except (ConnectionClosed, socket.timeout, AssertionError) as e:
                if good:
                    self.differences.add(step, want, b"no reply: %r" % repr(e).encode(), history)
                return False
            if good:
                good = self.judge(step, want, got, history)
                history.append(step)
        return good

    def judge(self, step, want, got, history):
        if step.refused:
            if not got.startswith(b"-" + step.refused.encode()):
                self.differences.add(step, b"-" + step.refused.encode() + b"...", got, history)
                return False
            self.calls[step.name] += 1
            return True
        self.calls[step.name] += 1
        if want[:1] not in (b"", b"-", b"!") and want != b"+QUEUED\r\n":
            self.successes[step.name] += 1
        if command_rules.same(step, want, got):
            return True
        if step.may_refuse and got.startswith(b"-" + step.may_refuse.encode()):
            return True
        self.differences.add(step, want, got, history)
        spec = self.generator.specs.callable.get(step.name)
        return b"is not supported through Keyway" in got and spec is not None and not spec.keyed


def sample_payloads(server):
    """DUMPs of a key of every type, and last a FUNCTION DUMP, from a server that is then emptied."""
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
