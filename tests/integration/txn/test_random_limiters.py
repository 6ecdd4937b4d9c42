"""
Generated rate limiters, whose windows are shorter than a transaction. They run with all shortcuts, without each one
(cluster/txn/shortcuts.h), and on a plain server, which shows that the invariants hold there.

Each call checks all of its counters, and then increments them. It gives a TTL only to those that were missing.
"""

import dataclasses
import itertools
import os
import pathlib
import random
import subprocess

import pytest

import harness
from cross_slot_comparison import ComparisonTest
from delay_relay import DelayRelay
from harness import SEED, SIZE, Worker, wait_until
from held_transactions import multi

SHORTCUTS = ("copies", "merging", "bundles", "prefetching", "deferred-writes")
LOOP_KEYS = {"loop": 24, "sorted loop": 32}
SERIAL = itertools.count()


@dataclasses.dataclass
class Counter:
    """Commands in which KEY and TTL stand for the key and a number of milliseconds."""

    read: str
    increment: str
    expire: str = "PEXPIRE KEY TTL"
    ttl: str = "PTTL KEY"


KEY_COUNTERS = [Counter("GET KEY", "INCR KEY"), Counter("HGET KEY n", "HINCRBY KEY n 1"), Counter("LLEN KEY", "RPUSH KEY x")]
FIELD_COUNTER = Counter("HGET KEY n", "HINCRBY KEY n 1", "HPEXPIRE KEY TTL FIELDS 1 n", "HPTTL KEY FIELDS 1 n")

SCRIPT = """
local time = redis.call('TIME')
local now, old, new = time[1] * 1000000 + time[2], {}, {}
%(sort)s
local function read(KEY) return tonumber(redis.call(%(read)s)) or 0 end
for i, KEY in ipairs(%(keys)s) do old[i] = read(KEY) end
for i, KEY in ipairs(%(keys)s) do new[i] = redis.call(%(increment)s) end
for i, KEY in ipairs(%(keys)s) do if old[i] == 0 then redis.call(%(expire)s) end end
%(finish)s -- %(name)s
"""
# The tildes keep the keys apart in ARGV, so that no hop takes this for a loop in order.
SORT = "for i = #ARGV, 1, -1 do if ARGV[i] == '~' then table.remove(ARGV, i) end end table.sort(ARGV)"
# Like a token bucket, a limiter with computed keys also stores the time of its last call.
STAMP = "return {old, new, now - (redis.call('GETSET', ARGV[1] .. ':time', now) or 0)}"


class Limiter:
    def __init__(self, rng, form, counter):
        self.name, self.form, self.counter, self.ttl_ms = "limit%d" % next(SERIAL), form, counter, rng.randint(2, 12)
        prefix = "{%s}" % self.name if form == "one slot" else self.name
        self.keys = ["%s:%d" % (prefix, n) for n in rng.sample(range(1000), LOOP_KEYS.get(form) or rng.randint(3, 4))]

    def __repr__(self):
        return "%s with %s, %d ms, on %s" % (self.form, self.counter, self.ttl_ms, self.keys)

    def command(self, template, key):
        return [{"KEY": key, "TTL": self.ttl_ms}.get(word, word) for word in template.split()]

    def script_call(self):
        computes = self.form in ("computed", *LOOP_KEYS)
        parts = {name: str(self.command(text, "KEY"))[1:-1].replace("'KEY'", "KEY") for name, text in vars(self.counter).items()}
        parts.update(name=self.name, keys="ARGV" if computes else "KEYS", finish=STAMP if computes else "return {old, new, 0}")
        parts.update(sort=SORT if self.form == "sorted loop" else "")
        args = [word for key in self.keys for word in ("~", "~", key)] if parts["sort"] else self.keys
        return ("EVAL", SCRIPT % parts, *((1, self.name) if computes else (len(self.keys),)), *args)

    def call_with_watch(self, c):
        replies = c.pipeline([("WATCH", *self.keys)] + [self.command(self.counter.read, key) for key in self.keys])
        old = [int(count or 0) for count in replies[1:]]
        writes = [self.command(self.counter.increment, key) for key in self.keys]
        writes += [self.command(self.counter.expire, key) for key, count in zip(self.keys, old) if count == 0]
        new = c.pipeline(multi(*writes))[-1]
        return [] if new is None else [[old, new[: len(old)], 0]]

    def call(self, c):
        """Returns the old counts, the new counts and the microseconds since the last call, for each call that has run."""
        if self.form == "WATCH":
            return self.call_with_watch(c)
        if self.form == "in MULTI":
            return c.pipeline(multi(self.script_call()))[-1]
        return c.pipeline([self.script_call()] * (5 if self.form in ("pipelined", "one slot") else 1))


@pytest.mark.checker
class Limiters(ComparisonTest):
    FORMS = ("alone", "pipelined", "in MULTI", "computed", "loop", "sorted loop", "one slot", "WATCH")
    COUNTERS = KEY_COUNTERS
    TEST_TIMEOUT = 600

    @classmethod
    def pooled_cluster(cls):
        """One shard is farther away than the others."""
        cluster = super().pooled_cluster()
        far = cluster.primary_of(1)
        relay = DelayRelay(far.port, 0.001)
        cls.addClassCleanup(relay.listener.close)
        port = relay.listener.getsockname()[1]
        far("CONFIG", "SET", "cluster-announce-port", port)
        wait_until(lambda: all(b":%d@" % port in node("CLUSTER", "NODES") for node in cluster.nodes), 60, "the relay's port")
        return cluster

    def run_calls(self, server, limiter, windows):
        with server.client() as c:
            for _ in range((3 if limiter.form in LOOP_KEYS else 15) * SIZE):
                results = limiter.call(c)
                self.assertNoErrors(results)
                for old, new, elapsed_us in results:
                    self.assertEqual(new, [count + 1 for count in old], "a counter has expired in a call of %r" % limiter)
                    self.assertGreaterEqual(elapsed_us, 0, "time has gone back for %r" % limiter)
                    windows.append(old.count(0))

    def check(self, server):
        rng = random.Random("%s %s" % (SEED, self.id()))
        for form in self.FORMS:
            limiter, windows = Limiter(rng, form, rng.choice(self.COUNTERS)), []
            for worker in [Worker(self.run_calls, server, limiter, windows) for _ in range(2)]:
                worker.finish(300)
            self.assertGreater(sum(windows), 0, limiter)
            self.check_ttls(server, limiter)

    def check_ttls(self, server, limiter):
        with server.client() as c:
            for key in limiter.keys:
                reply = c.ok(*limiter.command(limiter.counter.ttl, key))
                (ttl_ms,) = reply if isinstance(reply, list) else [reply]
                self.assertIn(ttl_ms, [-2, *range(limiter.ttl_ms + 1)], "%s has lost its TTL in %r" % (key, limiter))

    def proxy_without(self, *shortcuts):
        proxy = self.start_proxy(self.DIRECTIVES, env={**os.environ, "KEYWAY_TEST_WITHOUT": ",".join(shortcuts)})
        wait_until(lambda: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes to be enabled")
        return proxy

    def test_plain_server(self):
        with harness.Server(program=self.PROGRAM).start() as plain:
            self.check(plain)

    @pytest.mark.core
    @pytest.mark.long
    def test_with_all_shortcuts(self):
        self.check(self.proxy)

    @pytest.mark.core
    @pytest.mark.long
    def test_unrelated_limiters_in_one_batch(self):
        rng = random.Random("%s %s" % (SEED, self.id()))
        limiters = [Limiter(rng, "alone", rng.choice(self.COUNTERS)) for _ in range(40)]
        # A script that sets a field's TTL cannot finish on copies, so it is merged only if its keys share a shard.
        for limiter in limiters[:10]:
            limiter.keys = [self.cluster.key(0, limiter.name, n) for n in range(3)]
        merged = int(self.proxy.info()["cross_slot_merged"])
        for worker in [Worker(self.run_calls, self.proxy, limiter, []) for limiter in limiters]:
            worker.finish(300)
        # Different clients share a batch only while the host is saturated, but the calls of a pipeline always do.
        with self.proxy.client() as c:
            for _ in range(15):
                calls = rng.sample(limiters, 5) * 2
                for limiter, (old, new, _) in zip(calls, c.pipeline([limiter.script_call() for limiter in calls])):
                    self.assertEqual(new, [count + 1 for count in old], "a counter has expired in a call of %r" % limiter)
        for limiter in limiters:
            self.check_ttls(self.proxy, limiter)
        self.assertGreater(int(self.proxy.info()["cross_slot_merged"]), merged)

    def test_without_each_shortcut(self):
        for shortcuts in [*zip(SHORTCUTS), SHORTCUTS]:
            with self.subTest(without=shortcuts):
                self.check(self.proxy_without(*shortcuts))


class FieldLimitersOnRedis(Limiters):
    SERVER = "redis-8.8"
    FORMS = Limiters.FORMS[:-1]  # A plain server's WATCH misses an expired field that it has yet to delete.
    COUNTERS = [FIELD_COUNTER]

    @classmethod
    def setUpClass(cls):
        cls.PROGRAM = harness.newer_server(cls.SERVER)
        super().setUpClass()


class FieldLimitersOnValkey(FieldLimitersOnRedis):
    SERVER = "valkey-9.1"


class FieldLimitersWithUnsteadyClocks(Limiters):
    """On a busy host, the clock of Valkey 9.1 steps back by itself, but too rarely for a test."""

    FORMS = ("alone", "pipelined")
    COUNTERS = [FIELD_COUNTER]

    @classmethod
    def setUpClass(cls):
        directory = pathlib.Path(harness.temp_dir("clock"))
        library, program = directory / "clock.so", directory / "redis-server"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, pathlib.Path(__file__).with_name("unsteady_clock.c")], check=True)
        program.write_text('#!/bin/sh\nLD_PRELOAD=%s exec %s "$@"\n' % (library, harness.newer_server("redis-8.8")))
        program.chmod(0o755)
        cls.PROGRAM = str(program)
        super().setUpClass()

    def check_ttls(self, server, limiter):
        """A TTL appears longer after the clock has stepped back."""
        limiter.ttl_ms += 4
        super().check_ttls(server, limiter)
