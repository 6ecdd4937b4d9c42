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

COMMANDS = 4000 * harness.SIZE

# The proxy's own errors use the wording of Redis 7.0.
VERSION_SPECIFIC = re.compile(rb", with args beginning with: (?=\r)")

# Runs the commands in ARGV, each preceded by its number of arguments. Their keys are undeclared, except for KEYS.
RUN_ALL = """
local replies, i = {}, 1
while ARGV[i] do
    replies[#replies + 1] = redis.pcall(unpack(ARGV, i + 1, i + ARGV[i]))
    i = i + ARGV[i] + 1
end
return replies"""
COUNT = "return {redis.call('INCR', KEYS[1]), redis.call('DECR', KEYS[2])}"


class Generator(random_commands.Generator):
    """Without hash tags, nearly every command with several keys is a cross-slot command."""

    def __init__(self, seed, client, keys):
        super().__init__(seed, client)
        self.names, self.queue = keys, []
        self.single += [self.groups, self.groups, self.cross_slot, self.cross_slot, self.large]

    def key(self, tag=None):
        return self.r.choice(self.names)

    def tag_of(self, key):
        return None

    def multi_key(self):
        return [self.key() if arg == "odd" else arg for arg in super().multi_key()]

    def cross_slot(self):
        k, other, third = self.key(), self.key(), self.key()
        return self.pick(
            ["MSETNX", k, "1", other, "2"], ["SORT", k, "ALPHA", "STORE", other], ["ZRANGESTORE", other, k, 0, 2, "REV"],
            ["SDIFFSTORE", third, k, other], ["RPOPLPUSH", k, other], ["ZDIFFSTORE", third, 2, k, other], ["ZINTERCARD", 2, k, other],
            ["LMPOP", 2, k, other, "RIGHT", "COUNT", 2], ["LCS", k, other, "LEN"],
        )  # fmt: skip

    def groups(self):
        """Streams have their own keys, so that they live long enough to have entries and groups."""
        k, other = self.key()[:-1] + b"s", self.r.choice(self.names)[:-1] + b"t"
        k, other = self.r.sample([k, other], 2)
        self.stream_id += 1
        some, consumer = "%d-1" % self.r.randrange(1, self.stream_id + 1), self.pick("ann", "bob")
        read = ["XREADGROUP", "GROUP", "g", consumer, "COUNT", self.r.randint(1, 3), *self.pick([], [], ["NOACK"]), "STREAMS", k, other]
        add = ["XADD", k, "MAXLEN", 6, "%d-1" % self.stream_id, "f", self.small()]
        return self.pick(
            add, add, add, read + [">", ">"], read + [">", ">"], read + ["0", ">"], ["XGROUP", "CREATE", k, "g", 0, "MKSTREAM"],
            ["XACK", k, "g", some], ["XPENDING", k, "g"], ["XAUTOCLAIM", k, "g", consumer, 0, 0, "COUNT", 2], ["XREAD", "STREAMS", k, other, some, 0],
        )  # fmt: skip

    def large(self):
        """These values outgrow the compact encodings. Sets of integers keep their order. LCS takes quadratic time."""
        k, many = self.key(), range(self.r.randrange(100), 300)
        return self.pick(
            ["RPUSH", k, *many], ["ZADD", k, *[arg for i in many for arg in (i % 7, i)]], ["SET", k, self.r.randbytes(8) * 100], ["DEL", k], ["DEL", k],
        )  # fmt: skip

    def declared_keys(self):
        return self.keys(0, 2)

    def scripts(self):
        k, other = self.key(), self.key()
        calls = [self.scriptable() for _ in range(self.r.randint(1, 5))]
        declared = self.declared_keys()
        run_all = [RUN_ALL, len(declared), *declared, *[arg for call in calls for arg in (len(call), *call)]]
        return self.pick(
            super().scripts(), ["EVAL", *run_all], ["EVAL", *run_all], ["EVAL", *run_all], ["EVAL", COUNT, 2, k, other],
            ["EVAL_RO", "return redis.call('SET', KEYS[1], 1)", 2, k, other], ["EVAL_RO", "return redis.call('GET', KEYS[2])", 2, k, other],
        )  # fmt: skip

    def is_comparable(self, command):
        """A copied value can have a smaller encoding."""
        return command[:2] != ["OBJECT", "ENCODING"]

    def draw(self, source, accepts=lambda command: True):
        while not (self.is_comparable(command := source()) and accepts(command)):
            pass
        return command

    def scriptable(self):
        return self.draw(lambda: self.r.choice(self.single + [self.multi_key])(), lambda c: c[0].upper().encode() not in random_commands.UNORDERED)

    def one(self):
        return self.draw(self.scripts if self.r.random() < 0.1 else super().command, lambda command: command[0] != "SELECT")

    def transaction(self):
        """The client's own writes between WATCH and MULTI abort the transaction too."""
        watch = [["WATCH", *self.keys(1, 4)], *[self.one() for _ in range(self.r.randrange(3))]] if self.r.random() < 0.4 else []
        return [*watch, ["MULTI"], *[self.one() for _ in range(self.r.randrange(1, 8))], ["EXEC"]]

    def unit(self):
        return self.transaction() if self.r.random() < 0.08 else [self.one()]

    def command(self):
        self.queue = self.queue or self.unit()
        return self.queue.pop(0)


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


class RandomTest(ComparisonTest, random_commands.DifferentialTest):
    TEST_TIMEOUT = 600
    GENERATOR = Generator
    state = threading.local()

    def keys_for(self, client):
        return [b"%d-%d" % (client, i) for i in range(10, 40)]

    def same(self, command, got, got_raw, want, want_raw):
        """An unordered reply is also unordered inside the reply to EXEC."""
        same = super().same
        got_raw, want_raw = (VERSION_SPECIFIC.sub(b"", raw) for raw in (got_raw, want_raw))
        if command == ["MULTI"]:
            self.state.queued = []
        elif want_raw == b"+QUEUED\r\n":
            self.state.queued.append(command)
        elif command == ["EXEC"] and got_raw != want_raw and sorted(got_raw) == sorted(want_raw):
            return all(same(c, g, repr(g), w, repr(w)) or isinstance(g, harness.ReplyError) for c, g, w in zip(self.state.queued, got, want, strict=True))
        return same(command, got, got_raw, want, want_raw)

    def mismatch(self, command, got, want, history):
        recent = "\n    ".join("%.400r" % earlier for earlier in history[-12:])
        if command == ["EXEC"]:
            self.fail("seed %d:\n    %s\n  proxy: %.800r\n  plain: %.800r" % (harness.SEED, recent, got, want))
        super().mismatch(command, got, want, history)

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
