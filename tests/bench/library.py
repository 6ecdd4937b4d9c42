"""
Compare the built-in functions with equivalent sequences of individual commands.

One client sends requests without pipelining through Keyway to three shards. The two methods alternate in short rounds and
use separate keys. Unlike the functions, the command sequences are not atomic.
"""

import argparse
import itertools
import random
import statistics
import sys
import time
import uuid

import harness
import measure

WINDOW_MS = 60000
LIMIT = 100
MEMBERS = 100000
PAGE = 11


# Each method is called as method(client, number) and performs one complete task.


def window_with_commands(client, number):
    key, now = "hand:{user:%d}" % (number % 1000), int(time.time() * 1000)
    client.ok("ZREMRANGEBYSCORE", key, "-inf", now - WINDOW_MS)
    if client.ok("ZCARD", key) < LIMIT:
        client.ok("ZADD", key, now, uuid.uuid4().hex)
        client.ok("PEXPIRE", key, WINDOW_MS)


def window(client, number):
    client.ok("FCALL", "kw_limit_window", 1, "limit:{user:%d}" % (number % 1000), LIMIT, WINDOW_MS)


def points_with_commands(client, number):
    member = "member:%d" % random.randrange(MEMBERS)
    client.ok("ZINCRBY", "hand:board", random.randrange(100), member)
    client.ok("ZREVRANK", "hand:board", member)


def points(client, number):
    client.ok("FCALL", "kw_board_add", 1, "board", "member:%d" % random.randrange(MEMBERS), random.randrange(100))


def page_with_commands(client, number):
    rank = client.ok("ZREVRANK", "hand:board", "member:%d" % random.randrange(MEMBERS))
    first = max(0, rank - PAGE // 2)
    client.ok("ZREVRANGE", "hand:board", first, first + PAGE - 1, "WITHSCORES")


def page(client, number):
    client.ok("FCALL", "kw_board_around", 1, "board", "member:%d" % random.randrange(MEMBERS), PAGE)


ROWS = [
    ("Sliding-window rate limiter", "4", window_with_commands, window),
    ("Leaderboard: add points and get the rank", "2", points_with_commands, points),
    ("Leaderboard: get the page around a member", "2", page_with_commands, page),
]


def fill(client):
    """Fills both leaderboards with all members. Many scores are tied."""
    for start in range(0, MEMBERS, 500):
        members = [("member:%d" % n, n % 5000) for n in range(start, start + 500)]
        client.pipeline([("ZADD", "hand:board", score, member) for member, score in members])
        client.pipeline([("FCALL", "kw_board_set", 1, "board", member, score) for member, score in members])


class Method:
    """Collects the latency in microseconds and the CPU time of one method."""

    def __init__(self, work):
        self.work, self.times_us, self.spent = work, [], {"proxy": 0.0, "nodes": 0.0}
        self.numbers = itertools.count()

    def run(self, client, groups, seconds):
        until = time.perf_counter() + seconds
        with measure.CpuTimer(groups) as cpu:
            while True:
                began = time.perf_counter()
                if began > until:
                    break
                self.work(client, next(self.numbers))
                self.times_us.append((time.perf_counter() - began) * 1e6)
        for name in self.spent:
            self.spent[name] += cpu.spent[name]

    def cells(self):
        each = [self.spent[name] * 1e6 / len(self.times_us) for name in ("proxy", "nodes")]
        return "%.0f / %.0f | %.0f | %.0f" % (statistics.median(self.times_us), harness.percentile(self.times_us, 0.99), *each)


def main(args):
    options = argparse.ArgumentParser("./dev bench library", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--rounds", type=int, default=10, help="Run this many rounds (default: %(default)s)")
    options.add_argument("--seconds", type=float, default=0.4, help="Run each measurement for this many seconds (default: %(default)s)")
    options = options.parse_args(args)
    cluster = measure.cluster(3, node_timeout=15000)
    proxy = harness.Proxy(cluster, {"workers": 1})
    groups = {"proxy": [proxy.pid], "nodes": [node.proc.pid for node in cluster.nodes]}
    harness.load_library(proxy)
    with proxy.client() as client:
        fill(client)
        print("| Task | Method | Round trips | Latency, p50 / p99 | Proxy CPU | Redis CPU |\n|---|---|---|---|---|---|")
        for title, trips, with_commands, function in ROWS:
            methods = [("commands", trips, Method(with_commands)), ("function", "1", Method(function))]
            for _ in range(options.rounds):
                for _, _, method in methods:
                    method.run(client, groups, options.seconds)
            for name, count, method in methods:
                print("| %s | %s | %s | %s |" % (title, name, count, method.cells()))
                sys.stdout.flush()
    print("\nAll times are in microseconds per task.")
    proxy.stop()
    cluster.stop()
