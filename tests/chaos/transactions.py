#!/usr/bin/python3
"""
Transfer money between accounts on all shards, using scripts and MULTI through two proxies with `cross-slot yes`, under the
faults of `./dev chaos failover`. Checks:

* An atomic read of a group of accounts always sees the same total.
* Ordinary reads never find an account missing, and concurrent single-slot scripts do not change the total.
* Each transfer also increments a counter, which is at least the acknowledged transfers and at most those plus the ones in
  doubt.
* At the end, no key locks, migrating slots or commit records remain, and replicas match their primaries.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import os
import signal
import sys
import time

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

import data  # noqa: E402
import failover  # noqa: E402
from data import DOUBT, NOT_RUN, RAN, outcome_of  # noqa: E402
from harness import ReplyError, wait_until  # noqa: E402

GROUPS, PAIRS, START = 4, 5, 1000
MOVERS, PLAIN = 6, 2
# Two accounts of each pair share a slot, so that ordinary scripts meet them, too.
ACCOUNTS = [["{g%d.%d}%s" % (g, i, x) for i in range(PAIRS) for x in "ab"] for g in range(GROUPS)]

TRANSFER = """local n = tonumber(ARGV[1])
redis.call('INCRBY', KEYS[1], -n * (#KEYS - 2))
for i = 2, #KEYS - 1 do redis.call('INCRBY', KEYS[i], n) end
return redis.call('INCR', KEYS[#KEYS])"""
# It has not declared the second account.
BLIND = """redis.call('INCRBY', KEYS[2], -ARGV[1])
redis.call('INCRBY', ARGV[2], ARGV[1])
return redis.call('INCR', KEYS[1])"""
READ = "local all = {} for i = 1, #KEYS do all[i] = redis.call('GET', KEYS[i]) end return all"
NEAR = "redis.call('INCRBY', KEYS[1], -1) return redis.call('INCRBY', KEYS[2], 1)"


class Judge(data.Judge):
    reads = 0

    def saw(self, how, group, values):
        self.reads += 1
        if None in values or sum(int(v) for v in values) != START * len(group):
            self.fail("%s of %s: %r" % (how, group[0], values))

    def summary(self):
        told = {what: sum(row[what] for row in self.counts.values()) for what in (RAN, DOUBT, NOT_RUN)}
        return "transfers: %s; %d reads of whole groups" % (", ".join("%d %s" % (n, what) for what, n in told.items()), self.reads)


class Mover(data.Client):
    def step(self):
        group = self.rng.choice(ACCOUNTS)
        way = self.rng.random()
        if way < 0.25:
            self.read(group)
            return
        some, amount = self.rng.sample(group, self.rng.choice((2, 2, 3, 4))), self.rng.randint(1, 50)
        count = "count%d" % self.number
        if way < 0.6:
            replies = self.ask(("EVAL", TRANSFER, len(some) + 1, *some, count, amount))
        elif way < 0.7:
            replies = self.ask(("EVAL", BLIND, 2, count, some[0], amount, some[1]))
        else:
            replies = self.ask(
                ("MULTI",), ("DECRBY", some[0], amount), ("INCRBY", some[1], amount), ("INCR", count), ("EXEC",)
            )
        reply = replies and replies[-1]
        if isinstance(reply, ReplyError) and reply.code not in ("INDOUBT", "TIMEOUT", "CLUSTERDOWN"):
            self.judge.fail("a transfer was refused: %r" % reply)
        self.judge.counted(0, self.number, outcome_of(reply))

    def read(self, group):
        if self.rng.random() < 0.5:
            replies = self.ask((self.rng.choice(("EVAL", "EVAL_RO")), READ, len(group), *group))
        else:
            replies = self.ask(("MULTI",), *[("GET", key) for key in group], ("EXEC",))
        if replies and isinstance(replies[-1], list):
            self.judge.saw("a read", group, replies[-1])


class Plain(data.Client):
    def step(self):
        a = self.rng.choice(self.rng.choice(ACCOUNTS))
        b = a[:-1] + ("b" if a[-1] == "a" else "a")
        replies = self.ask(("GET", a), ("EVAL", NEAR, 2, a, b), ("MGET", a, b))
        if replies and (replies[0] is None or isinstance(replies[2], list) and None in replies[2]):
            self.judge.fail("account %s was missing: %r" % (a, replies))
        time.sleep(0.002)


class Run(failover.Run):
    DIRECTIVES = {"cross-slot": "yes"}

    def make_judge(self, durable):
        return Judge()

    def make_clients(self):
        return [Mover(self, i) for i in range(MOVERS)] + [Plain(self, MOVERS + i) for i in range(PLAIN)]

    def __init__(self, *args):
        super().__init__(*args)
        with self.proxies[0].client() as c:
            for group in ACCOUNTS:
                for key in group:
                    c.ok("SET", key, START)

    def one_fault(self):
        self.judge.judge_reigns = lambda: None
        super().one_fault()

    def kill_primary_ahead(self):
        """No replica gets what is written in its last moments."""
        node = self.node("primary")
        replica = next(n for n in self.cluster.nodes if n.info("replication").get("master_port") == str(node.port))
        replica("CONFIG", "SET", "masterauth", "wrong")
        node("CLIENT", "KILL", "TYPE", "replica")
        time.sleep(self.rng.uniform(0.05, 0.2))
        node.kill()
        replica("CONFIG", "SET", "masterauth", "")
        time.sleep(self.rng.uniform(0, 1))
        node.start()

    def freeze_proxy(self):
        """Its transactions are given up meanwhile, and it must not go on with them."""
        proxy = self.rng.choice(self.proxies)
        proxy.proc.send_signal(signal.SIGSTOP)
        time.sleep(self.rng.uniform(0.5, 3))
        proxy.proc.send_signal(signal.SIGCONT)

    def move_slots(self):
        """Among them some with accounts, mostly."""
        source, target = self.rng.sample([n for n in self.nodes() if n["role"] == "primary"], 2)
        self.meta.leader().keyway("RESHARD", 300, "FROM", source["id"], "TO", target["id"])
        wait_until(lambda: self.meta.leader().keyway("OPS") == [], 60, "the slots to have moved")

    def left(self):
        """What nobody has finished yet."""
        found = []
        for node in self.cluster.nodes:
            with node.client() as c:
                if c.ok("ROLE")[0] != b"master":
                    continue
                keys = c.ok("KEYS", "keyway:{*")
                found += [key for key in keys if b"}a" not in key]  # marks of what never commits expire
                mine = next(line for line in c.ok("CLUSTER", "NODES").decode().split("\n") if "myself" in line)
                found += [mine] if "[" in mine else []
        return found

    def verdict(self):
        data.finish(self)
        wait_until(lambda: not self.left(), 40, "everything to be finished: %r" % self.left()[:5])
        with self.proxies[0].client() as c:
            for group in ACCOUNTS:
                self.judge.saw("the last read", group, [c.ok("GET", key) for key in group])
            for _, number in self.judge.counts:
                self.judge.judge_counter((0, number), int(c.ok("GET", "count%d" % number) or 0))


for name in ("kill_primary_ahead", "freeze_proxy", "move_slots"):
    failover.FAULTS[name] = getattr(Run, name)

if __name__ == "__main__":
    sys.exit(failover.main(Run, __doc__))
