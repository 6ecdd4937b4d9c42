#!/usr/bin/python3
"""
Push, pop and increment through two proxies during planned failovers, brief node freezes and proxy restarts. Checks:

* Every acknowledged push was popped exactly once or is still in its list exactly once.
* Each client's acknowledged pushes are in the order in which it sent them, also within a pipeline.
* A push that was reported as not executed is absent. One in doubt (INDOUBT or a closed connection) may be present.
* Each counter is at least its acknowledged increments, and at most those plus the increments in doubt.
* Every reply matches its request, every wait finishes, and every proxy shuts down cleanly.

No primary is killed, so Redis itself never loses an acknowledged write.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import argparse
import bisect
import collections
import contextlib
import datetime
import itertools
import math
import os
import random
import socket
import sys
import threading
import time

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path[:0] = [HERE, os.path.join(os.path.dirname(HERE), "support")]

import harness  # noqa: E402
import preflight  # noqa: E402
import processes  # noqa: E402
import schedule  # noqa: E402
from harness import ConnectionClosed, ReplyError  # noqa: E402

WRITERS, POPPERS, TAGS = 8, 6, 24
SHUTDOWN_S = 8
REPLY_TIMEOUT_S = 30  # request-timeout plus a margin for a busy host
POP_S = ("0.2", "1", "2")
LOSS_WINDOW_S = 2  # with `durable off`, a fault may lose the writes of this many seconds before it
FENCED_AFTER_S = 3  # a primary that is cut off acknowledges writes until its lease ends, and the replies take time

PUSH = "return redis.call('RPUSH', KEYS[1], ARGV[1])"

RAN, IN_DOUBT, NOT_RUN = "ran", "in doubt", "did not run"


def wall_time(moment=None):
    """Formats a value of time.monotonic(), by default the current one, as the logs show it."""
    age = datetime.timedelta(seconds=0 if moment is None else time.monotonic() - moment)
    return (datetime.datetime.now(datetime.timezone.utc) - age).strftime("%H:%M:%S.%f")[:-3]


class Growth:
    """The acknowledged values of a counter over time."""

    def __init__(self, value=0):
        self.values, self.times = [value], [time.monotonic()]

    def acknowledge(self, value):
        if value > self.values[-1]:
            self.times.append(time.monotonic())
            self.values.append(value)

    def rewind(self, value):
        """Forgets the higher values, whose loss has been judged."""
        at = bisect.bisect_right(self.values, value)
        self.values[at:], self.times[at:] = [], []
        if not self.values:
            self.__init__(value)

    def first_above(self, value):
        """Returns when a higher value was first acknowledged, or infinity."""
        at = bisect.bisect_right(self.values, value)
        return self.times[at] if at < len(self.values) else math.inf


class SharedCounter:
    """A counter that several clients increment. It must never fall, or return a value twice."""

    def __init__(self, name):
        self.name, self.growth = name, Growth()
        self.returned = {}  # value: when it was acknowledged

    def incremented(self, checker, value, sent):
        with checker.lock:
            earlier, self.returned[value] = self.returned.get(value), time.monotonic()
            self.growth.acknowledge(value)
        if earlier:
            checker.lost(earlier, "%s returned %d twice" % (self.name, value))
        else:
            checker.check_growth(self.name, self.growth, value - 1, sent)

    def read(self, checker, value, sent):
        """No later read may return less, although the increment's own client may still be waiting."""
        checker.check_growth(self.name, self.growth, value, sent)
        with checker.lock:
            self.growth.acknowledge(value)

    def check(self, checker, value):
        checker.check_growth(self.name, self.growth, value)
        self.growth, self.returned = Growth(value), {}


class Checker:
    """Records the replies that clients received, and decides whether a lost write breaks the guarantee.

    A run calls begin_fault(), injects the fault, waits for the recovery, checks all data and calls end_fault(). Each loss
    is therefore judged against the fault that caused it. The checks continue from the data that they found.
    """

    def __init__(self, durable=0):
        self.durable = durable
        self.lock = threading.Lock()
        self.failures = []
        # For each list and outcome, the pushed elements and the times of their replies.
        self.outcomes = {tag: {RAN: {}, IN_DOUBT: {}, NOT_RUN: {}} for tag in range(TAGS)}
        self.popped = {tag: [] for tag in range(TAGS)}
        self.counts = {}  # (tag, writer) -> {outcome: increments}
        self.growth = collections.defaultdict(Growth)  # with the same keys
        self.requests = self.excused = 0
        self.max_latency_s = math.inf  # a slower pipeline is a failure
        self.fault_at = self.extended_at = None
        self.killed = set()  # the process IDs of the nodes that the faults have killed
        self.checked_at = time.monotonic()

    def begin_fault(self):
        """Call it again before a fault's decisive step, so that the preparation excuses nothing."""
        self.fault_at = self.extended_at = time.monotonic()

    def extend_fault(self):
        """Call it before each later step of a fault that can cause a failover."""
        self.extended_at = time.monotonic()

    def end_fault(self):
        self.fault_at, self.checked_at = None, time.monotonic()

    def settle(self):
        """Waits until the guarantee covers all data that the last check found."""
        if not self.durable:
            time.sleep(max(0, self.checked_at + LOSS_WINDOW_S - time.monotonic()))

    def lost(self, acknowledged_at, text):
        """Reports a lost write. This is the only place that excuses one."""
        if self.fault_at is None:
            self.fail("%s (acknowledged at %s, and there was no fault)" % (text, wall_time(acknowledged_at)))
        elif self.durable or not self.fault_at - LOSS_WINDOW_S <= acknowledged_at <= self.extended_at + FENCED_AFTER_S:
            self.fail("%s (acknowledged at %s, fault at %s)" % (text, wall_time(acknowledged_at), wall_time(self.fault_at)))
        else:
            self.excused += 1

    def check_growth(self, name, growth, value, sent=math.inf):
        """Checks that a counter reflects all increments that were acknowledged before the read was sent."""
        with self.lock:
            acknowledged_at = growth.first_above(value)
        if acknowledged_at < sent:
            self.lost(acknowledged_at, "%s fell from %d to %d" % (name, growth.values[-1], value))

    def fail(self, text):
        with self.lock:
            self.failures.append(text)
            should_print = len(self.failures) <= 20
        if should_print:
            print("%s FAILED: %s" % (wall_time(), text), flush=True)

    def pushed(self, tag, element, reply):
        """`reply` is the list's new length, an error, or None if the connection was closed."""
        with self.lock:
            self.outcomes[tag][outcome_of(reply)][element] = time.monotonic()

    def counted(self, tag, writer, outcome, value):
        """`value` is the counter's new value, or None if the increment was not acknowledged."""
        key = tag, writer
        if value is not None:
            self.check_growth("counter %r" % (key,), self.growth[key], value - 1)
        with self.lock:
            self.counts.setdefault(key, {RAN: 0, IN_DOUBT: 0, NOT_RUN: 0})[outcome] += 1
            if value is not None:
                self.growth[key].rewind(value - 1)
                self.growth[key].acknowledge(value)

    def check_list(self, tag, left):
        seen = collections.Counter(self.popped[tag] + left)
        known = self.outcomes[tag]
        for element in [element for element in known[RAN] if element not in seen]:
            self.lost(known[RAN].pop(element), "list %d lost %s" % (tag, element))
        for element in [element for element, times in seen.items() if times > 1]:
            self.fail("list %d returned %s %d times" % (tag, element, seen[element]))
        for element in known[NOT_RUN].keys() & seen.keys():
            self.fail("list %d has %s, whose push was reported as not executed" % (tag, element))
        self.check_order(tag, [element for element in left if element in known[RAN]])

    def check_order(self, tag, acknowledged):
        """Each element is "CLIENT-SEQUENCE". A push in doubt has no place in the order, because it may run later."""
        latest = {}
        for element in acknowledged:
            client, sequence = map(int, element.split("-"))
            if sequence < latest.get(client, 0):
                self.fail("list %d has %s after %d-%d" % (tag, element, client, latest[client]))
            latest[client] = sequence

    def check_counter(self, key, value):
        row = self.counts[key]
        self.check_growth("counter %r" % (key,), self.growth[key], value)
        if value > row[RAN] + row[IN_DOUBT]:
            self.fail("counter %r is %d after %r" % (key, value, row))
        row[RAN], row[IN_DOUBT] = value, row[RAN] + row[IN_DOUBT] - value
        self.growth[key] = Growth(value)

    def check_writers(self, c):
        """Checks the lists and counters of all Writers, which must be idle."""
        for tag in range(TAGS):
            self.check_list(tag, [e.decode() for e in c.ok("LRANGE", "{t%d}list" % tag, 0, -1)])
        for key in self.counts:
            self.check_counter(key, int(c.ok("GET", "{t%d}count%d" % key) or 0))


class Client(threading.Thread):
    """A load thread. Reconnects to a random proxy whenever its connection closes."""

    PAUSE_S = 0  # between steps

    def __init__(self, run, number):
        super().__init__(daemon=True)
        self.proxies, self.checker, self.stop = run.proxies, run.checker, run.stop
        self.number = number
        self.rng = random.Random("%d/%d" % (run.seed, number))
        self.conn = None
        self.stepping, self.enabled = threading.Lock(), threading.Event()
        self.enabled.set()

    def check(self, c):
        """Checks this client's data over the connection `c`. All clients are idle."""

    def connect(self):
        while self.conn is None and not self.stop.is_set():
            try:
                self.conn = self.rng.choice(self.proxies).client(timeout=REPLY_TIMEOUT_S)
            except (OSError, AttributeError):  # the proxy is restarting
                time.sleep(0.02)
        return self.conn

    def send(self, *commands):
        """Sends a pipeline and returns its replies, or None if the connection closed first."""
        try:
            sent, replies = time.monotonic(), self.conn.pipeline(commands)
            if time.monotonic() - sent > self.checker.max_latency_s:
                self.checker.fail("%r was sent at %s, and only now returned %r" % (commands, wall_time(sent), replies))
            return replies
        except socket.timeout:
            self.checker.fail("no reply within %d s: %r" % (REPLY_TIMEOUT_S, commands))
        except (ConnectionClosed, OSError):
            pass
        self.conn.close()
        self.conn = None
        return None

    def run(self):
        while not self.stop.is_set() and self.connect():
            self.enabled.wait()
            with self.stepping:
                self.step()
            time.sleep(self.PAUSE_S)
            with self.checker.lock:
                self.checker.requests += 1
        if self.conn:
            self.conn.close()


def outcome_of(reply):
    if not isinstance(reply, ReplyError):
        return IN_DOUBT if reply is None else RAN
    return IN_DOUBT if reply.code == "INDOUBT" else NOT_RUN


def ways_to_push(tag, element):
    push = ("RPUSH", "{t%d}list" % tag, element)
    transaction = [("MULTI",), push, ("SET", "{t%d}last" % tag, element), ("EXEC",)]
    return [push], transaction, [("EVAL", PUSH, 1, *push[1:])]


class Writer(Client):
    sequence = 0

    def step(self):
        self.rng.choice((self.push, self.push_pipeline, self.count, self.write_cross_slot))(self.rng.randrange(TAGS))

    def new_element(self):
        self.sequence += 1
        return "%d-%d" % (self.number, self.sequence)

    def push(self, *tags):
        """Pushes an element to each of the lists, in one pipeline. Each push is a command, a transaction or a script."""
        elements = [self.new_element() for _ in tags]
        pushes = [self.rng.choice(ways_to_push(tag, element)) for tag, element in zip(tags, elements)]
        replies = self.send(*itertools.chain(*pushes))
        for tag, element, end in zip(tags, elements, itertools.accumulate(map(len, pushes))):
            reply = replies and replies[end - 1]
            if isinstance(reply, list):
                if reply[1:] != [b"OK"]:
                    self.checker.fail("EXEC returned %r" % reply)
                reply = reply[0]
            self.checker.pushed(tag, element, reply)

    def push_pipeline(self, tag):
        self.push(*self.rng.choices((tag, self.rng.randrange(TAGS)), k=self.rng.randrange(2, 7)))

    def count(self, tag):
        replies = self.send(("INCR", "{t%d}count%d" % (tag, self.number)))
        reply = replies and replies[0]
        self.checker.counted(tag, self.number, outcome_of(reply), reply if isinstance(reply, int) else None)

    def write_cross_slot(self, tag):
        """Wraps a cross-slot MSET and MGET in ECHOs to detect replies that are out of order."""
        element = self.new_element()
        keys = ["{t%d}own%d" % ((tag + i) % TAGS, self.number) for i in range(4)]
        sent = time.monotonic()
        replies = self.send(("ECHO", element), ("MSET", *[w for k in keys for w in (k, element)]), ("MGET", *keys), ("ECHO", "end"))
        if not replies:
            return
        if replies[0] != element.encode() or replies[3] != b"end":
            self.checker.fail("mismatched replies: %r" % replies)
        if replies[1] == b"OK" and isinstance(replies[2], list) and replies[2] != [element.encode()] * 4:
            self.checker.lost(sent, "wrote %s but read %r" % (element, replies[2]))


class Popper(Client):
    def step(self):
        tag = self.rng.randrange(TAGS)
        replies = self.send(("BLPOP", "{t%d}list" % tag, self.rng.choice(POP_S)))
        reply = replies and replies[0]
        if isinstance(reply, list):
            if reply[0] != b"{t%d}list" % tag:
                self.checker.fail("BLPOP of list %d returned %r" % (tag, reply))
            with self.checker.lock:
                self.checker.popped[tag].append(reply[1].decode())


@contextlib.contextmanager
def idle(clients):
    """Holds the clients between two steps."""
    with contextlib.ExitStack() as stack:
        for client in clients:
            client.enabled.clear()
            stack.callback(client.enabled.set)
        for client in clients:
            stack.enter_context(client.stepping)
        yield


def finish(run):
    """Stops the clients of a run. A client that still waits for a reply counts as a failure."""
    run.stop.set()
    for client in run.clients:
        client.join(2 * REPLY_TIMEOUT_S)
        if client.is_alive():
            run.checker.fail("client %d did not finish" % client.number)


class Run:
    def __init__(self, seed):
        self.seed, self.rng = seed, random.Random(seed)
        self.checker, self.stop = Checker(), threading.Event()
        self.cluster = harness.Cluster(3, 1, exact=True)
        settings = {"workers": 2, "shutdown-timeout": SHUTDOWN_S}
        self.proxies = [harness.Proxy(self.cluster, settings) for _ in range(2)]
        self.clients = [Writer(self, i) for i in range(WRITERS)] + [Popper(self, WRITERS + i) for i in range(POPPERS)]
        self.done = dict.fromkeys(FAULTS, 0)

    def failover(self):
        self.cluster.failover(self.rng.randrange(3))

    def freeze(self):
        node = self.rng.choice(self.cluster.nodes)
        node.freeze()
        time.sleep(self.rng.uniform(0.05, 0.6 * self.cluster.node_timeout / 1000))  # too short for a failover
        node.thaw()

    def freeze_all(self):
        for node in self.cluster.nodes:
            node.freeze()
        time.sleep(0.05)
        for node in self.cluster.nodes:
            node.thaw()

    def drain(self, frozen_node=None):
        proxy = self.rng.choice(self.proxies)
        if frozen_node:
            frozen_node.freeze()
        proxy.terminate()
        if frozen_node:
            time.sleep(0.05)
            frozen_node.thaw()
        if proxy.wait(SHUTDOWN_S + 12) != 0:
            self.checker.fail("a proxy exited with status %r: %s" % (proxy.proc.returncode, proxy.log()[-1500:]))
        proxy.start()

    def drain_while_silent(self):
        self.drain(self.cluster.primary_of(self.rng.randrange(3)))

    def inject_fault(self, name):
        FAULTS[name](self)
        self.done[name] += 1
        processes.check()
        time.sleep(self.rng.uniform(0.05, 0.8))

    def final_check(self):
        finish(self)
        self.cluster.wait_ok()
        with self.proxies[0].client() as c:
            self.checker.check_writers(c)
        for proxy in self.proxies:
            proxy.stop()

    def close(self):
        self.stop.set()
        self.cluster.stop()


FAULTS = {
    "failover": Run.failover,
    "freeze": Run.freeze,
    "freeze_all": Run.freeze_all,
    "drain": Run.drain,
    "drain_while_silent": Run.drain_while_silent,
}


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    schedule.add_options(options)
    options = options.parse_args()
    faults = schedule.faults(list(FAULTS), options)
    preflight.end()
    print("seed %d" % options.seed, flush=True)
    run = Run(options.seed)
    try:
        for client in run.clients:
            client.start()
        for name in faults:
            run.inject_fault(name)
            if run.checker.failures:
                break
        run.final_check()
    finally:
        run.close()
    checker = run.checker
    totals = {what: sum(len(row[what]) for row in checker.outcomes.values()) for what in (RAN, IN_DOUBT, NOT_RUN)}
    print("%d requests; pushes: %s; %d popped; faults: %s" % (
        checker.requests, ", ".join("%d %s" % (n, what) for what, n in totals.items()), sum(map(len, checker.popped.values())),
        ", ".join("%d %s" % (n, name) for name, n in run.done.items())))
    print("%d passed, %d failed, 0 skipped" % (0 if checker.failures else sum(run.done.values()), len(checker.failures)))
    return 1 if checker.failures else 0


if __name__ == "__main__":
    sys.exit(main())
