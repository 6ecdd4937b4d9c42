#!/usr/bin/python3
"""large_keys_load.py HOST TAG MEMBERS: keeps a large leaderboard, a stream and a queue busy until standard input closes.

Prints a line once the keys are filled, and the longest wait at the end. Fails on any error reply or wrong data.
"""

import os
import pathlib
import random
import select
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "support"))

import harness  # noqa: E402

BATCH, SCORES_PER_ROUND, PAUSE_S = 1000, 20, 0.01


def batches(first, end):
    return (range(start, min(start + BATCH, end)) for start in range(first, end, BATCH))


def entry(n):
    return [b"%d-1" % n, [b"n", b"%d" % n]]


class LargeKeys:
    def __init__(self, client, tag, members):
        self.c, self.scores, self.backlog, self.rounds = client, list(range(members)), members // 10, 0
        self.board, self.stream, self.queue = ("{%s}%s" % (tag, name) for name in ("board", "events", "jobs"))

    def send(self, commands):
        replies = self.c.pipeline(commands)
        errors = [reply.text for reply in replies if isinstance(reply, harness.ReplyError)]
        assert not errors, errors
        return replies

    def produce(self, n):
        return [("XADD", self.stream, "%d-1" % n, "n", n), ("RPUSH", self.queue, n)]

    def fill(self):
        for numbers in batches(0, len(self.scores)):
            self.c.ok("ZADD", self.board, *(arg for n in numbers for arg in (n, "player:%d" % n)))
        for numbers in batches(0, self.backlog):
            self.send([command for n in numbers for command in self.produce(n)])
        self.c.ok("XGROUP", "CREATE", self.stream, "group", 0)

    def run_round(self):
        """Leaves every tenth entry of the stream pending."""
        n, players = self.rounds, random.sample(range(len(self.scores)), SCORES_PER_ROUND)
        commands = [("LPOP", self.queue), ("XREADGROUP", "GROUP", "group", "reader", "COUNT", 1, "STREAMS", self.stream, ">")]
        commands += [("XACK", self.stream, "group", "%d-1" % n)] * (n % 10 > 0) + self.produce(self.backlog + n)
        job, events, *_ = self.send(commands + [("ZINCRBY", self.board, 1, "player:%d" % player) for player in players])
        assert (job, events[0][1]) == (b"%d" % n, [entry(n)]), (n, job, events)
        for player in players:
            self.scores[player] += 1
        self.rounds += 1

    def verify(self):
        c, end = self.c, self.backlog + self.rounds
        assert self.send([("ZCARD", self.board), ("XLEN", self.stream)]) == [len(self.scores), end]
        for numbers in batches(0, len(self.scores)):
            assert c.ok("ZMSCORE", self.board, *("player:%d" % n for n in numbers)) == [b"%d" % self.scores[n] for n in numbers], numbers
        for numbers in batches(0, end):
            assert c.ok("XRANGE", self.stream, numbers[0], numbers[-1]) == list(map(entry, numbers)), numbers
        assert c.ok("LRANGE", self.queue, 0, -1) == [b"%d" % n for n in range(self.rounds, end)]
        pending = [(name, consumer, count) for name, consumer, _, count in c.ok("XPENDING", self.stream, "group", "-", "+", end)]
        assert pending == [(b"%d-1" % n, b"reader", 1) for n in range(0, self.rounds, 10)]


def main(host, tag, members):
    keys, longest_s = LargeKeys(harness.Client(7379, host, timeout=60, password=os.environ["LOAD_PASSWORD"]), tag, int(members)), 0
    keys.fill()
    print("filled", flush=True)
    while not select.select([sys.stdin], [], [], PAUSE_S)[0]:
        began = time.monotonic()
        keys.run_round()
        longest_s = max(longest_s, time.monotonic() - began)
    keys.verify()
    print("large keys: rounds %d, longest_ms %d" % (keys.rounds, longest_s * 1000))


if __name__ == "__main__":
    main(*sys.argv[1:])
