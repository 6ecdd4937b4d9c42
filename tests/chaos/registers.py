"""Clients that notice at once if a write is lost, a deleted key comes back or a transaction is torn."""

import time

import data
from harness import ReplyError


class RegisterWriter(data.Client):
    """Sets and deletes keys that no other client writes. Each command returns the old value, which must be the last one."""

    KEYS = 24
    PAUSE_S = 0.01

    def __init__(self, run, number, tags):
        super().__init__(run, number)
        self.tags = tags
        self.sequence = 0
        self.writes = {}  # key: its acknowledged (time, value) pairs since the last check
        self.in_doubt = {}  # key: the value of its last write, whose outcome is unknown
        self.keys = [self.new_key() for _ in range(self.KEYS)]

    def new_key(self):
        self.sequence += 1
        key = "{%s}register%d.%d" % (self.tags[self.sequence % len(self.tags)], self.number, self.sequence)
        self.writes[key] = [(time.monotonic(), None)]
        return key

    def compare(self, key, found):
        """If the key has an earlier value, the write that replaced that value is the oldest lost one."""
        times, values = zip(*self.writes[key])
        if found == values[-1] or (key in self.in_doubt and found == self.in_doubt[key]):
            return
        what = "came back after it was deleted" if values[-1] is None else "lost a write"
        history = ", ".join("%r at %s" % (value, data.wall_time(moment)) for moment, value in self.writes[key][-4:])
        text = "%s %s: it is %r after %s" % (key, what, found, history)
        if found in values:
            self.checker.lost(times[len(values) - values[::-1].index(found)], text)
        else:
            self.checker.fail(text)

    def step(self):
        self.sequence += 1
        key = self.rng.choice(self.keys)
        value = self.rng.choice((None, b"%d" % self.sequence))
        replies = self.send(("SET", key, value, "GET") if value else ("GETDEL", key))
        if replies and not isinstance(replies[0], ReplyError):
            self.compare(key, replies[0])
            if value or replies[0] or self.writes[key][-1][1]:  # deleting a missing key writes nothing
                self.writes[key].append((time.monotonic(), value))
        elif not replies or replies[0].code == "INDOUBT":
            # The command may still run later, so the key cannot be used again.
            self.in_doubt[key] = value
            self.keys[self.keys.index(key)] = self.new_key()

    def check(self, c):
        for key in self.writes:
            found = c.ok("GET", key)
            self.compare(key, found)
            self.writes[key] = [(time.monotonic(), found)]


class Counters:
    """Counters in different slots that transactions increment together."""

    def __init__(self, tags):
        self.keys = ["{%s}together" % tag for tag in tags]
        self.shared = data.SharedCounter("the counters %s" % self.keys[0])
        self.attempts = 0  # transactions that ran or are in doubt


class TransactionWriter(data.Client):
    """Increments all counters with MULTI or a script. They must stay equal, and never return a value twice."""

    SCRIPT = "local values = {} for i = 1, #KEYS do values[i] = redis.call('INCR', KEYS[i]) end return values"
    READ = "local values = {} for i = 1, #KEYS do values[i] = redis.call('GET', KEYS[i]) end return values"
    PAUSE_S = 0.02

    def __init__(self, run, number, counters):
        super().__init__(run, number)
        self.counters = counters

    def step(self):
        counters = self.counters
        keys, sent = self.rng.sample(counters.keys, len(counters.keys)), time.monotonic()
        multi = [("MULTI",), *(("INCR", key) for key in keys), ("EXEC",)]
        replies = self.send(*self.rng.choice((multi, [("EVAL", self.SCRIPT, len(keys), *keys)])))
        values = replies and replies[-1]
        with self.checker.lock:
            counters.attempts += data.outcome_of(values) != data.NOT_RUN
        if not isinstance(values, list):
            return
        if len(set(values)) != 1 or isinstance(values[0], ReplyError):
            self.checker.fail("a transaction was torn: %r are %r" % (keys, values))
        else:
            counters.shared.incremented(self.checker, values[0], sent)

    def check(self, c):
        counters = self.counters
        # A transaction whose client gave up may still be running, so only an atomic read must see equal values.
        values = [int(value or 0) for value in c.ok("EVAL", self.READ, len(counters.keys), *counters.keys)]
        if len(set(values)) != 1:
            self.checker.fail("a transaction was torn: %r are %r" % (counters.keys, values))
        elif values[0] > counters.attempts:
            self.checker.fail("%r are %d after only %d transactions" % (counters.keys, values[0], counters.attempts))
        counters.shared.check(self.checker, values[0])
