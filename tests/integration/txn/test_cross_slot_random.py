"""
Random cross-slot commands, transactions and scripts get the same replies as on one plain server, and cause the same
notifications and invalidations. KEYWAY_TEST_SIZE multiplies the number of commands, and KEYWAY_TEST_SEED selects them.
"""

import itertools
import re
import threading

import pytest

import harness
import random_commands
from cross_slot_comparison import ComparisonTest, EventLog, take_invalidations
from harness import slot_of
from random_transactions import Comparison, ContendedGenerator, Generator

COMMANDS = 4000 * harness.SIZE


class OneShardGenerator(Generator):
    def declared_keys(self):
        """A script with one slot would be forwarded, and pipelined commands on its undeclared keys could overtake it."""
        return self.r.sample(self.names, 2)


class ReadsGenerator(Generator):
    """Only read-only commands span slots."""

    SPLIT = ("MGET", "MSET", "DEL", "EXISTS", "TOUCH", "UNLINK")

    def reads(self):
        k, other, third = self.key(), self.key(), self.key()
        return self.pick(
            ["SUNION", k, other, third], ["SINTER", k, other], ["SDIFF", k, other], ["SINTERCARD", 2, k, other], ["LCS", k, other],
            ["ZUNION", 3, k, other, third, "WITHSCORES"], ["ZINTER", 2, k, other, "WEIGHTS", 2, 3], ["ZDIFF", 2, k, other], ["PFCOUNT", k, k + b"x"],
            ["XREAD", "COUNT", 2, "STREAMS", k[:-1] + b"s", other[:-1] + b"t", 0, 0],
        )  # fmt: skip

    def is_in_one_slot(self, command):
        keys = {arg for arg in command if isinstance(arg, bytes) and re.fullmatch(rb"\d+-\d\w", arg)}
        return len(keys) < 2 or command[0] in self.SPLIT

    def unit(self):
        return [self.reads() if self.r.random() < 0.3 else self.draw(lambda: self.r.choice(self.single + [self.multi_key])(), self.is_in_one_slot)]


@pytest.mark.checker
class RandomTest(Comparison, ComparisonTest):
    TEST_TIMEOUT = 600
    GENERATOR = Generator

    def keys_for(self, client):
        return [b"%d-%d" % (client, i) for i in range(10, 40)]

    def one_client(self, number, count):
        generator, history = self.GENERATOR(harness.SEED, number, self.keys_for(number)), []
        with self.proxy.client() as proxy, self.reference.client() as plain:
            for c in (proxy, plain):
                c("HELLO", 2 + number % 2)
            while count > 0:
                count -= self.round(generator, proxy, plain, history)

    def compare_replies(self, count):
        clients = [harness.Worker(self.one_client, i, count // random_commands.CLIENTS) for i in range(random_commands.CLIENTS)]
        for client in clients:
            client.finish(3000)
        self.assertEqual(sorted(self.c.ok("KEYS", "*")), sorted(self.reference("KEYS", "*")))


class WithModule(RandomTest):
    NODE_CONFIG = {"notify-keyspace-events": "EA"}

    @pytest.mark.asan
    def test_replies(self):
        self.compare_replies(COMMANDS)

    def test_notifications_and_invalidations(self):
        """Keyway may invalidate more keys than a plain server, but never fewer."""
        self.configure(self.reference, "notify-keyspace-events", "EA")
        generator = Generator(harness.SEED, 9, self.keys_for(9)[:12])
        servers, results = (self.proxy, self.reference), []
        batches = [[[generator.unit() for _ in range(5)] for _ in "rw"] for _ in range(COMMANDS // 100)]
        for server in servers:
            log, results = EventLog(self, server), results + [[]]
            with server.client() as tracker, server.client() as writer:
                tracker.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON")])
                for reads, writes in batches:
                    invalidated = set()
                    for command in sum(reads, []):
                        reply = tracker(*command)
                        while isinstance(reply, harness.Push):
                            invalidated.update(reply[1])
                            reply = tracker.read()
                    writer.pipeline(sum(writes, []))
                    results[-1].append((log.take(), invalidated | take_invalidations(tracker, writer)))
        cached = set()  # an early invalidation makes a later one unnecessary
        for batch, (got, want) in zip(batches, zip(*results)):
            context = "seed %d:\n%s" % (harness.SEED, "\n".join("%.500r" % command for units in batch for command in sum(units, [])))
            self.assertEqual(got[0], want[0], context)
            cached |= got[1]
            self.assertLessEqual(want[1], cached, context)
            cached -= want[1] - got[1]


class WithContention(RandomTest):
    """Pipelined MULTIs are merged, also with those of other clients, and scripts run on copies of their keys."""

    GENERATOR = ContendedGenerator
    WORKERS = 2

    def keys_for(self, client):
        return [b"{hot}%d-k" % client] + [b"{%d-%d}k" % (client, i) for i in range(8)]

    @pytest.mark.asan
    def test_replies(self):
        self.compare_replies(3 * COMMANDS)
        self.assertGreater(int(self.proxy.info("keyway")["cross_slot_merged"]), 0)
        self.assertTrue(any("cmdstat_restore" in node.info("commandstats") for node in self.cluster.nodes), "no script has used a copy")
        self.assertSameData()

    def assertSameData(self):
        """Deferred writes have no reply of their own."""
        reads = {b"string": ["GET"], b"list": ["LRANGE", 0, -1], b"zset": ["ZRANGE", 0, -1, "WITHSCORES"], b"hash": ["HLEN"], b"set": ["SCARD"], b"stream": ["XLEN"]}
        for key in self.reference("KEYS", "*"):
            name, *args = reads[self.reference("TYPE", key)]
            for command in ([name, key, *args], ["PEXPIRETIME", key]):
                self.assertEqual(self.c(*command), self.reference(*command), command)


class WithMoves(RandomTest):
    """The keys keep moving between families: all to one slot, to one slot per client, and back."""

    class GENERATOR(Generator):
        def transaction(self):
            """A move aborts a transaction that watches one of its keys."""
            return [["MULTI"], *[self.one() for _ in range(self.r.randrange(1, 8))], ["EXEC"]]

    def keys_for(self, client):
        return [b"k%d-%d" % (client, i) for i in range(10, 40)]

    @pytest.mark.asan
    def test_replies(self):
        done = threading.Event()

        def move(c):
            for count, pattern in enumerate(itertools.cycle(["k{*}-*", "{k}*", None, "{k}*", "k{*}-*", None])):
                c.ok("KEYWAY", "FAMILY", *(("SET", "k", pattern) if pattern else ("DEL", "k")), "FORCE")
                if done.wait(0.05):
                    return count

        mover = harness.Worker(move, self.client())
        try:
            self.compare_replies(COMMANDS)
        finally:
            done.set()
        self.assertGreater(mover.finish(), 2)


class WithoutModule(RandomTest):
    MODULE = False
    ATTACHED = False
    GENERATOR = ReadsGenerator

    def test_replies(self):
        self.compare_replies(COMMANDS // 2)


class WithoutMetadataService(RandomTest):
    """Without locks, the keys must be in different slots of one shard."""

    ATTACHED = False
    GENERATOR = OneShardGenerator

    def keys_for(self, client):
        tags = [b"{%d-%d}" % (client, i) for i in range(200)]
        return [tag + b"k" for tag in tags if slot_of(tag) < self.cluster.shard_slot(1)][:30]

    def test_replies(self):
        self.compare_replies(COMMANDS // 2)
