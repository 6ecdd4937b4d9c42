"""Clients that notice at once if a slot migration loses a write, brings back a deleted key or splits a transaction.

They need `durable`, or faults that leave no write unreplicated.
"""

import collections
import datetime
import time

import data
from harness import ReplyError

PAUSE_S = 0.01


def now():
    """Returns the time as the logs show it."""
    return datetime.datetime.now(datetime.timezone.utc).strftime("%H:%M:%S.%f")[:-3]


class RegisterWriter(data.Client):
    """Sets and deletes keys that no other client writes. Each command returns the old value, which must be the last one."""

    KEYS = 24

    def __init__(self, run, number, tags):
        super().__init__(run, number)
        self.tags = tags
        self.sequence = 0
        self.values = dict.fromkeys(self.new_key() for _ in range(self.KEYS))
        self.in_doubt = {}  # key: the values that it may have
        self.history = collections.defaultdict(lambda: collections.deque(maxlen=3))  # by key, for failure messages

    def new_key(self):
        self.sequence += 1
        return "{%s}register%d.%d" % (self.tags[self.sequence % len(self.tags)], self.number, self.sequence)

    def excuses_resurrection(self):
        return False

    def compare(self, key, found, allowed):
        if found not in allowed and not (None in allowed and self.excuses_resurrection()):
            what = "came back after it was deleted" if allowed == [None] else "lost an acknowledged write"
            self.checker.fail("%s %s: it is %r instead of %r (%s)" % (key, what, found, allowed, "; ".join(self.history[key])))

    def step(self):
        self.sequence += 1
        key = self.rng.choice(list(self.values))
        value = self.rng.choice((None, b"%d" % self.sequence))
        sent, replies = now(), self.send(("SET", key, value, "GET") if value else ("GETDEL", key))
        self.history[key].append("%s to %s: wrote %r, found %r" % (sent, now(), value, replies))
        if replies and not isinstance(replies[0], ReplyError):
            self.compare(key, replies[0], [self.values[key]])
            self.values[key] = value
        elif not replies or replies[0].code == "INDOUBT":
            # The command may still run later, so the key cannot be used again.
            self.in_doubt[key] = [self.values.pop(key), value]
            self.values[self.new_key()] = None
        time.sleep(PAUSE_S)

    def final_check(self, c):
        for key, allowed in [*self.in_doubt.items(), *((key, [value]) for key, value in self.values.items())]:
            self.compare(key, c.ok("GET", key), allowed)


class Counters:
    """Counters in different slots that transactions increment together."""

    def __init__(self, tags):
        self.keys = ["{%s}together" % tag for tag in tags]
        self.returned = set()
        self.highest = self.in_doubt = 0


class TransactionWriter(data.Client):
    """Increments all counters with MULTI or a script. They must stay equal, and never return a value twice."""

    SCRIPT = "local values = {} for i = 1, #KEYS do values[i] = redis.call('INCR', KEYS[i]) end return values"

    def __init__(self, run, number, counters):
        super().__init__(run, number)
        self.counters = counters

    def step(self):
        counters = self.counters
        keys, acknowledged = self.rng.sample(counters.keys, len(counters.keys)), counters.highest
        multi = [("MULTI",), *(("INCR", key) for key in keys), ("EXEC",)]
        replies = self.send(*self.rng.choice((multi, [("EVAL", self.SCRIPT, len(keys), *keys)])))
        values = replies and replies[-1]
        if not isinstance(values, list):
            with self.checker.lock:
                counters.in_doubt += data.outcome_of(values) == data.IN_DOUBT
        elif len(set(values)) != 1 or isinstance(values[0], ReplyError):
            self.checker.fail("a transaction was partially applied: %r are %r" % (keys, values))
        else:
            with self.checker.lock:
                repeated = values[0] in counters.returned or values[0] <= acknowledged
                counters.returned.add(values[0])
                counters.highest = max(counters.highest, values[0])
            if repeated:
                self.checker.fail("an acknowledged transaction was lost: %r returned %d after %d" % (keys, values[0], acknowledged))
        time.sleep(2 * PAUSE_S)

    def final_check(self, c):
        counters = self.counters
        values = {int(c.ok("GET", key) or 0) for key in counters.keys}
        if len(values) != 1 or not counters.highest <= min(values) <= len(counters.returned) + counters.in_doubt:
            self.checker.fail("%r are %r after %d transactions and %d in doubt" % (counters.keys, values, len(counters.returned), counters.in_doubt))
