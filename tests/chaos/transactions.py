#!/usr/bin/python3
"""
Run cross-slot transactions through two proxies under the faults of `./dev chaos failover`, and while slots
migrate and key families change. Clients transfer money between accounts with MULTI, scripts and scripts with undeclared keys, and move jobs
between lists with LMOVE and BLMOVE. Single-slot commands, MULTIs and scripts use the same keys. Other clients
share one hot key, so that their MULTIs are merged and their scripts run on copies. Checks:

* An atomic read of a group of accounts always sees the same total, and one of the lists sees every job exactly once.
* Each transfer also increments a counter. It shows a transfer that ran twice, or was lost against the guarantee.
* The hot key is always the sum of its clients' counters. Its values are unique, and follow real time and each pipeline.
* No transaction fails with an unexpected error, and no single-slot transaction stops halfway.
* At the end, no locks, transaction records or migrating slots remain, and some transactions have been merged.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import collections
import itertools
import os
import sys
import time

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

import data  # noqa: E402
import failover  # noqa: E402
from data import IN_DOUBT, NOT_RUN, RAN, outcome_of  # noqa: E402
from harness import ReplyError, cluster_nodes_lines, slot_of, wait_until  # noqa: E402

GROUPS, PAIRS, BALANCE = 4, 5, 1000
# The two accounts of a pair share a slot, and so do the two lists of a pair.
ACCOUNTS = [["{g%d.%d}%s" % (g, i, x) for i in range(PAIRS) for x in "ab"] for g in range(GROUPS)]
LISTS = ["{list%d}%s" % (i, x) for i in range(4) for x in "ab"]
JOBS = [b"job%d" % i for i in range(6)]  # fewer than there are lists, so that BLMOVE often blocks
WARM_UP_RUNS = 8
UNAVAILABLE = ("INDOUBT", "TIMEOUT", "CLUSTERDOWN", "LOADING", "NOREPLICAS", "TRYAGAIN")

TRANSFER = """local amount = tonumber(ARGV[1])
redis.call('INCRBY', KEYS[1], -amount * (#KEYS - 2))
for i = 2, #KEYS - 1 do redis.call('INCRBY', KEYS[i], amount) end
return redis.call('INCR', KEYS[#KEYS])"""
UNDECLARED_TRANSFER = """redis.call('DECRBY', KEYS[1], ARGV[1])
redis.call('INCRBY', ARGV[2], ARGV[1])
return redis.call('INCR', ARGV[3])"""
READ = "local all = {} for i = 1, #KEYS do all[i] = redis.call('GET', KEYS[i]) end return all"
LOCAL_TRANSFER = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])"
HOT_KEY, HOT_CLIENTS = "board", range(100, 106)
LIMITER = """local used = redis.call('INCR', KEYS[1])
redis.call('EXPIRE', KEYS[1], 86400)
if ARGV[1] == 'hops' then redis.call('GETEX', KEYS[1]) end -- cannot run on a copy
return {used, redis.call('INCR', KEYS[2])}"""


def partner(key):
    return key[:-1] + ("b" if key[-1] == "a" else "a")


def multi(*commands):
    return [("MULTI",), *commands, ("EXEC",)]


class Checker(data.Checker):
    def __init__(self, durable):
        super().__init__(durable)
        self.operations = collections.Counter()
        self.errors = collections.Counter()
        self.hot = data.SharedCounter("the hot key")

    def check_balances(self, group, values):
        if None in values or sum(map(int, values)) != BALANCE * len(group):
            self.fail("the accounts of %s have %r" % (group[0], values))

    def check_jobs(self, lists):
        if sorted(job for jobs in lists for job in jobs) != JOBS:
            self.fail("the lists have %r" % lists)

    def check_hot_key(self, values):
        total, *counters = (int(value or 0) for value in values)
        if total != sum(counters):
            self.fail("the hot key is %d, but its clients' counters are %r" % (total, counters))
        return total

    def summary(self):
        transfers = {outcome: sum(row[outcome] for row in self.counts.values()) for outcome in (RAN, IN_DOUBT, NOT_RUN)}
        sections = {"transfers": transfers, "succeeded": self.operations, "errors": self.errors}
        return "\n".join(
            "%s: %s" % (title, ", ".join("%d %s" % (n, name) for name, n in sorted(counts.items())) or "none")
            for title, counts in sections.items()
        )


class Client(data.Client):
    def request(self, name, commands, expected_errors=()):
        """Returns the last command's reply, or None if the connection was closed."""
        replies = self.send(*commands)
        return self.record(name, replies and replies[-1], expected_errors)

    def record(self, name, reply, expected_errors=()):
        if isinstance(reply, ReplyError):
            with self.checker.lock:
                self.checker.errors[reply.code] += 1
            if reply.code not in UNAVAILABLE + expected_errors:
                self.checker.fail("%s failed: %r" % (name, reply))
        elif isinstance(reply, list) and any(isinstance(element, ReplyError) for element in reply):
            self.checker.fail("%s was partially applied: %r" % (name, reply))
        elif reply is not None:
            with self.checker.lock:
                self.checker.operations[name] += 1
        return reply


class Teller(Client):
    def step(self):
        accounts = self.rng.sample(self.rng.choice(ACCOUNTS), self.rng.choice((2, 2, 3, 4)))
        source, target = accounts[:2]
        amount, counter = self.rng.randint(1, 50), "count%d" % self.number
        kind = self.rng.choices(("script", "MULTI", "undeclared", "new script"), (4, 4, 2, 1))[0]
        if kind == "script":
            commands = [("EVAL", TRANSFER, len(accounts) + 1, *accounts, counter, amount)]
        elif kind == "MULTI":
            commands = multi(("DECRBY", source, amount), ("INCRBY", target, amount), ("INCR", counter))
        elif kind == "undeclared":
            commands = [("EVAL", UNDECLARED_TRANSFER, 1, source, amount, target, counter)]
        else:
            # After some runs in one slot, a new script is forwarded. With few accounts, two often need each other's keys.
            source, target = self.rng.sample(ACCOUNTS[0][:4:2], 2)
            script = "%s -- %d" % (UNDECLARED_TRANSFER, self.rng.getrandbits(48))
            if not self.send(*[("EVAL", script, 1, target + "x", 0, target + "x", target + "x")] * WARM_UP_RUNS):
                return
            commands = [("EVAL", script, 1, source, amount, target, counter)]
        reply = self.request(kind, commands)
        count = reply[-1] if isinstance(reply, list) else reply
        self.checker.counted(0, self.number, outcome_of(reply), count if isinstance(count, int) else None)


class HotKeyClient(Client):
    """Increments its own counter together with the hot key, up to eight times in one pipeline."""

    KEYS = [HOT_KEY, *("count%d" % number for number in HOT_CLIENTS)]
    PAUSE_S = 0.002

    def step(self):
        own = "count%d" % self.number
        units = {
            "hot MULTI": multi(("INCR", own), ("INCR", HOT_KEY)),
            "limiter": [("EVAL", LIMITER, 2, own, HOT_KEY, "hops" if self.rng.random() < 0.03 else "")],
            "hot read": multi(*[("GET", key) for key in self.KEYS]),
            "own read": [("GET", own)],
        }
        kinds = self.rng.choices(list(units), (12, 4, 1, 2), k=self.rng.choice((1, 1, 3, 8)))
        sent, last_total = time.monotonic(), 0
        replies = self.send(*[command for kind in kinds for command in units[kind]])
        for kind, end in zip(kinds, itertools.accumulate(len(units[kind]) for kind in kinds)):
            reply = self.record(kind, replies and replies[end - 1])
            if kind == "own read":
                if isinstance(reply, bytes):
                    self.checker.check_growth(own, self.checker.growth[0, self.number], int(reply))
            elif kind == "hot read":
                if isinstance(reply, list):
                    self.checker.check_growth(HOT_KEY, self.checker.hot.growth, self.checker.check_hot_key(reply), sent)
            elif isinstance(reply, list):
                self.checker.counted(0, self.number, RAN, reply[0])
                self.checker.hot.incremented(self.checker, reply[1], sent)
                if reply[1] <= last_total:
                    self.checker.lost(sent, "a pipeline saw the hot key at %d, and then at %d" % (last_total, reply[1]))
                last_total = reply[1]
            else:
                self.checker.counted(0, self.number, outcome_of(reply), None)


class Auditor(Client):
    def step(self):
        group = self.rng.choice(ACCOUNTS)
        kind = self.rng.choice(("EVAL", "EVAL_RO", "MULTI", "lists"))
        if kind == "lists":
            reply = self.request("atomic read", multi(*[("LRANGE", key, 0, -1) for key in LISTS]))
            if isinstance(reply, list):
                self.checker.check_jobs(reply)
            return
        commands = multi(*[("GET", key) for key in group]) if kind == "MULTI" else [(kind, READ, len(group), *group)]
        reply = self.request("atomic read", commands)
        if isinstance(reply, list):
            self.checker.check_balances(group, reply)


class JobMover(Client):
    def step(self):
        self.request("LMOVE", [("LMOVE", *self.rng.sample(LISTS, 2), "LEFT", "RIGHT")])


class BlockedClient(Client):
    def step(self):
        source, target = self.rng.sample(LISTS, 2)
        target = self.rng.choice((target, partner(source)))
        self.request("BLMOVE", [("BLMOVE", source, target, "LEFT", "RIGHT", 0.2)])


class SingleSlotClient(Client):
    def step(self):
        a = self.rng.choice(self.rng.choice(ACCOUNTS))
        b = partner(a)
        self.request("single slot", self.rng.choice((
            [("INCRBY", a, 0)], [("EVAL", LOCAL_TRANSFER, 2, a, b)], multi(("DECR", a), ("INCR", b)))))  # fmt: skip
        values = self.conn and self.request("single slot", [("MGET", a, b)])
        if isinstance(values, list) and None in values:
            self.checker.fail("account %s or %s is missing: %r" % (a, b, values))
        time.sleep(0.002)


class FamilyMover(Client):
    """Keeps moving the accounts, or the lists and the counters, to new stored names and back."""

    PAUSE_S = 0.5

    def step(self):
        name, pattern = self.rng.choice((("accounts", "{*}.*"), ("others", "{*}t*")))
        self.request("family change", [("KEYWAY", "FAMILY", *self.rng.choice((("SET", name, pattern), ("DEL", name))))], ("ERR",))


class Run(failover.Run):
    FAULTS = (*failover.Run.FAULTS, "kill_primary_ahead", "move_slots")

    def __init__(self, *args):
        super().__init__(*args)
        self.has_merged = False
        with self.proxies[0].client() as c:
            c.ok("MSET", *[arg for group in ACCOUNTS for key in group for arg in (key, BALANCE)])
            c.ok("RPUSH", LISTS[0], *JOBS)

    def create_checker(self, durable):
        return Checker(durable)

    def create_clients(self):
        kinds = [Teller] * 5 + [Auditor, JobMover, BlockedClient, BlockedClient, SingleSlotClient, SingleSlotClient, FamilyMover]
        return [kind(self, number) for number, kind in enumerate(kinds)] + [HotKeyClient(self, number) for number in HOT_CLIENTS]

    def kill_primary_ahead(self):
        """Kills a primary whose last writes have reached no replica."""
        node, replica, *_ = self.initial_shards()[0]
        replica("CONFIG", "SET", "masterauth", "wrong")
        node("CLIENT", "KILL", "TYPE", "replica")
        time.sleep(self.rng.uniform(0.05, 0.2))
        self.kill(node)
        replica("CONFIG", "SET", "masterauth", replica.password)
        time.sleep(self.rng.uniform(0, 1))
        node.start()

    def start_move(self, slot):
        owner = self.cluster.owner(slot)
        target = self.rng.choice([n for n in self.nodes() if n["role"] == "primary" and n["id"] != owner.id])
        return self.meta.leader().keyway("RESHARD", "SLOTS", slot, "FROM", owner.id, "TO", target["id"])

    def move_slots(self):
        """Migrates slots that are in use."""
        for key in self.rng.sample(LISTS + sum(ACCOUNTS, []), 4):
            slot = slot_of(key)
            wait_until(lambda: self.start_move(slot), 60, "the migration to start")
            wait_until(lambda: self.meta.leader().keyway("OPS") == [], 60, "slot %d to migrate" % slot)

    def leftovers(self):
        """Also returns the nodes that have migrating slots."""
        lines = [line for node in self.cluster.nodes for line in cluster_nodes_lines(node)]
        return super().leftovers() + [line for line in lines if "myself,master" in line and "[" in line]

    def check_data(self, c):
        for group in ACCOUNTS:
            self.checker.check_balances(group, c.ok("EVAL", READ, len(group), *group))
        self.checker.check_jobs(c.ok("EVAL", READ.replace("'GET', KEYS[i]", "'LRANGE', KEYS[i], 0, -1"), len(LISTS), *LISTS))
        for _, number in self.checker.counts:
            self.checker.check_counter((0, number), int(c.ok("GET", "count%d" % number) or 0))
        total = self.checker.check_hot_key(c.ok("EVAL", READ, len(HotKeyClient.KEYS), *HotKeyClient.KEYS))
        self.checker.hot.check(self.checker, total)
        self.has_merged |= any(int(proxy.info("keyway")["cross_slot_merged"]) for proxy in self.proxies)

    def final_check(self):
        super().final_check()
        if not self.has_merged:
            self.checker.fail("no transactions were merged")


if __name__ == "__main__":
    sys.exit(failover.main(Run, __doc__))
