"""
Learning is invisible: while Keyway learns and deletes families, random clients on two proxies get the same replies,
notifications and invalidations as on one plain server. KEYWAY_TEST_SIZE multiplies the number of rounds, and
KEYWAY_TEST_SEED selects the commands.
"""

import collections
import itertools
import re

import pytest

import harness
import notifications
import random_commands
import random_transactions
from cross_slot_comparison import TRACKING_MARKERS, take_invalidations
from harness import wait_until
from learning_harness import LEARN_S, LearningTest

COMMANDS = 150  # for each client, after each change
QUEUES = [b"mail%d" % client for client in range(random_commands.CLIENTS)] + [b"timers"]
LEARNED = re.compile(rb"keyway:q\{....\}(.*)", re.DOTALL)
MOVABLE = re.compile(rb"bull:mail\d:\w+(:\w+)?")

# Each client has its own queue, whose name replaces the Q. Only the first group of names ever moves.
IN_QUEUE = b"bull:Q:wait bull:Q:active bull:Q:meta bull:Q:id bull:Q:7 bull:Q:8 bull:Q:7:lock bull:Q:7:logs".split()
NEARBY = b"bull:Q:a:b:c bull:Qx bull:Q:a:b:d".split()
TAGGED = b"{bull:Q}:x {bull:Q}:wait {bull}:Q:wait bull:{Q}:wait bull:Q:{t}".split()
UNRELATED = b"Q:user:1 Q:user:2 cache:Q:page".split()
PATTERNS = rb"*Q* bull:Q:* bull:Q* bull:Q:? bull:Q:*:lock *:Q:wait b[a-z]ll:Q:[^w]* ?ull:Q:\7 {bull*Q* bull:{Q}:* bull:Q:wait k*Q*".split()

# These bodies run as scripts and as functions. Each has its own library, because Keyway analyzes a library as a whole.
BODIES = {
    "declared": "return {KEYS, redis.call('RPUSH', KEYS[1], KEYS[2]), redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'RIGHT')}",
    "computed": "redis.call('DEL', KEYS[1])\nreturn {redis.call('INCR', ARGV[1] .. ARGV[2]), redis.pcall('LMPOP', 1, ARGV[1] .. 'wait', 'LEFT')}",
    "tagged": "redis.call('SET', KEYS[1] .. ':copy', KEYS[1])\nreturn redis.call('INCR', KEYS[1])",
    "raises": "redis.call('SET', ARGV[1] .. ARGV[2], 1)\nerror('no job in ' .. KEYS[1])",
    "no_group": "local reply = redis.call('XREADGROUP', 'GROUP', 'none', 'c', 'STREAMS', ARGV[1] .. ARGV[2], '>')\nreturn reply",
    "keys": "local names = redis.call('KEYS', ARGV[3])\ntable.sort(names)\nreturn names",
    "scan": """local cursor, seen, names = '0', {}, {}
        repeat
            local page = redis.call('SCAN', cursor, 'MATCH', ARGV[3], 'COUNT', 1000)
            for _, name in ipairs(page[2]) do names[#names + 1], seen[name] = not seen[name] and name or nil, true end
            cursor = page[1]
        until cursor == '0'
        table.sort(names)
        return names""",
    "sort": "return redis.call('SORT', KEYS[1], 'BY', ARGV[1] .. '*', 'GET', '#', 'GET', ARGV[1] .. '*')",
}
LIBRARY = "#!lua name=%s\nredis.register_function('%s', function(KEYS, ARGV)\n%s\nend)"

READS = {b"string": ["GET"], b"list": ["LRANGE", 0, -1], b"set": ["SMEMBERS"], b"hash": ["HGETALL"], b"zset": ["ZRANGE", 0, -1, "WITHSCORES"], b"stream": ["XRANGE", "-", "+"]}

CHANNELS = [b"__keyevent@0__:expired", b"__keyevent@0__:del", *(b"__keyspace@0__:" + name.replace(b"Q", QUEUES[0]) for name in IN_QUEUE + TAGGED)]
CHANNEL_PATTERNS = [b"__keyevent@0__:*", *(b"__keyspace@0__:" + glob for glob in (b"*", b"bull:*:meta", b"bull:mail1:*", b"bull:timers:*", b"{bull*", b"k*"))]
PREFIXES = [(b"bull:mail0:", b"bull:mail1:7", b"{"), (b"bu", b"k", b"{")]  # for each proxy


def names_of(queue, names):
    return [name.replace(b"Q", queue) for name in names]


class Generator(random_transactions.Generator):
    def __init__(self, seed, client):
        self.queue_name = QUEUES[client]
        super().__init__(seed, client, self.own(IN_QUEUE * 2 + NEARBY + TAGGED + UNRELATED))
        self.is_moving = False

    def own(self, names):
        return names_of(self.queue_name, names)

    def call(self):
        name, prefix = self.r.choice(list(BODIES)), b"bull:%s:" % self.queue_name
        is_function = self.r.random() < 0.6
        # A function whose first key has a hash tag may compute only names with that tag.
        is_confined = is_function and name not in ("declared", "keys", "scan")
        first = self.own(TAGGED if name == "tagged" else IN_QUEUE + NEARBY + UNRELATED if is_confined else self.names)
        keys = [self.r.choice(first)] + self.keys(1, 1) * (name == "declared")
        args = [len(keys), *keys, prefix, self.pick("id", "7", "7:lock", "a:b:c"), self.r.choice(self.own(PATTERNS))]
        call = ["FCALL", name, *args] if is_function else ["EVAL", BODIES[name], *args]
        return self.numbers_in(keys[0]) + [call] if name == "sort" else [call]

    def numbers_in(self, key):
        """Fills a list and its weights for SORT. Server versions differ in which binary strings count as numbers."""
        weights = [["SET", b"bull:%s:%d" % (self.queue_name, job), self.pick(self.num(), self.num(), self.small())] for job in (7, 8)]
        return [*weights, ["DEL", key], ["RPUSH", key, 8, 7, 9]]

    def listing(self):
        k, pattern = self.key(), b"bull:%s:*" % self.queue_name
        sort = self.pick(["BY", pattern], ["GET", pattern, "GET", "#"], ["BY", pattern + b"->m1", "DESC", "STORE", self.key()])
        return self.pick([["KEYS", self.r.choice(self.own(PATTERNS))]], self.numbers_in(k) + [["SORT", k, *sort]])

    def transaction(self):
        """A move can abort a transaction with WATCH that uses a moving key, as a slot migration can."""
        names, watches = self.names, self.r.random() < 0.4
        avoids_queue = watches and self.is_moving
        self.names = self.own(TAGGED + UNRELATED) if avoids_queue else names
        watch = [["WATCH", *self.keys(1, 3)], self.one()] if watches else []
        steps = [self.call() if self.r.random() < 0.2 and not avoids_queue else [self.one()] for _ in range(self.r.randrange(1, 6))]
        self.names = names
        return [*watch, ["MULTI"], *itertools.chain(*steps), ["EXEC"]]

    def unit(self):
        x = self.r.random()
        return self.call() if x < 0.2 else self.listing() if x < 0.28 else super().unit()


@pytest.mark.checker
class Random(random_transactions.Comparison, LearningTest):
    TEST_TIMEOUT = 600 * harness.SIZE

    def setUp(self):
        super().setUp()
        self.reference = self.enterContext(harness.Server())
        self.servers = [*self.proxies, self.reference]
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "off")
        for server in self.nodes + [self.reference]:
            server("CONFIG", "SET", "notify-keyspace-events", "KEA")
        for name, body in BODIES.items():
            self.c.ok("FUNCTION", "LOAD", LIBRARY % (name, name, body))
            self.reference("FUNCTION", "LOAD", LIBRARY % (name, name, body))
        self.generators = [Generator(harness.SEED, client) for client in range(random_commands.CLIENTS)]
        self.connections = [[self.connect(server, 2 + client % 2) for server in self.servers] for client in range(len(QUEUES))]
        self.subscribers = [self.enterContext(notifications.Subscriber(server, CHANNELS, CHANNEL_PATTERNS)) for server in self.servers]
        self.trackers = [[self.tracker(server, prefixes) for server in (proxy, self.reference)] for proxy, prefixes in zip(self.proxies, PREFIXES)]
        self.invalidated = [set() for _ in self.proxies]
        self.timers = itertools.count()

    def connect(self, server, resp):
        c = self.enterContext(server.client(timeout=60))
        c.ok("HELLO", resp)
        return c

    def tracker(self, server, prefixes):
        c = self.connect(server, 3)
        c.ok("CLIENT", "TRACKING", "ON", "BCAST", *(word for prefix in prefixes for word in ("PREFIX", prefix)))
        return c, self.connect(server, 2)

    def run_client(self, client, is_done):
        """Each pipeline goes to a random proxy, which may not have the latest families yet."""
        generator, history, (*proxies, plain) = self.generators[client], [], self.connections[client]
        count = 0
        while not is_done(count):
            commands = [command for _ in range(generator.r.choice([1, 1, 2, 5, 20])) for command in generator.unit()]
            count += self.compare_pipeline(commands, generator.r, generator.r.choice(proxies), plain, history)

    def run_timers(self, is_done):
        """Sets keys that expire within 200 ms, and waits until they have."""
        (*proxies, plain), keys = self.connections[-1], []
        while not is_done(len(keys)) and len(keys) < 20 * COMMANDS:
            number = next(self.timers)
            keys.append((b"bull:timers:%d", b"bull:timers:%d:lock", b"{bull:timers}:%d", b"timers:%d")[number % 4] % number)
            for c in (proxies[number // 4 % 2], plain):
                c.ok("SET", keys[-1], 1, "PX", 1 + number * 37 % 200)
        wait_until(lambda: not any(c.ok("KEYS", "*timers*[0-9]*") + [1] * c.ok("EXISTS", "none", *keys) for c in (proxies[0], plain)))

    def run_clients(self, is_done):
        workers = [harness.Worker(self.run_client, client, is_done) for client in range(len(self.generators))]
        for worker in workers + [harness.Worker(self.run_timers, is_done)]:
            worker.finish(self.TEST_TIMEOUT)

    def compare_events(self):
        """Only the events of one key have a defined order."""

        def by_key(messages):
            events = collections.defaultdict(list)
            for *subscription, channel, payload in messages:
                kind, _, subject = channel.partition(b":")
                key, event = (subject, payload) if kind == b"__keyspace@0__" else (payload, subject)
                if key not in TRACKING_MARKERS:
                    events[subscription[-1], kind, key].append(event)
            return events

        want = by_key(self.subscribers[-1].drain([self.reference]))
        for subscriber in self.subscribers[:-1]:
            got = by_key(subscriber.drain(self.nodes))
            differences = ["%r\n  proxy: %r\n  plain: %r" % (key, got[key], want[key]) for key in sorted({*got, *want}) if got[key] != want[key]]
            self.assertFalse(len(differences), "seed %d:\n%s" % (harness.SEED, "\n".join(differences[:10])))

    def compare_invalidations(self, may_flush):
        """
        A move invalidates its keys, and None stands for all keys. It also invalidates a missing key of the queue if
        that is being watched, and cross-slot reads watch their keys. An undone script can invalidate an existing key
        that it does not change.
        """
        for pair, prefixes, invalidated in zip(self.trackers, PREFIXES, self.invalidated):
            got, want = (take_invalidations(*connections) for connections in pair)
            invalidated |= want
            if may_flush and None in got:
                may_be_watched = {key for key in got - {None} if key.startswith(prefixes) and MOVABLE.fullmatch(key)}
                self.assertEqual(got - invalidated - may_be_watched - {None}, set(), "seed %d" % harness.SEED)
            else:
                self.assertEqual((want - got, got - invalidated), (set(), set()), "seed %d" % harness.SEED)

    def compare_data(self):
        c, _, plain = self.connections[0]
        keys = sorted(plain.ok("KEYS", "*"))
        self.assertEqual(sorted(c.ok("KEYS", "*")), keys)
        # A slow transaction leaves a tombstone until 30 seconds after its deadline.
        wait_until(lambda: c.ok("DBSIZE") == len(keys), 90, "the last transaction's internal keys to be deleted")
        for pattern in ["*"] + [pattern.replace(b"Q", b"mail?") for pattern in PATTERNS]:
            cursor, names = None, set()
            while cursor != b"0":
                cursor, page = c.ok("SCAN", cursor or 0, "MATCH", pattern, "COUNT", 100)
                names.update(page)
            self.assertEqual(names, set(plain.ok("KEYS", pattern)), pattern)
        reads = [read for key in keys for read in ([READS[plain.ok("TYPE", key)][0], key, *READS[plain.ok("TYPE", key)][1:]], ["PEXPIRETIME", key])]
        self.compare_pipeline(reads, self.generators[0].r, c, plain, [])

    def check_stored_names(self, queues):
        """The keys of these queues have learned names, and no others."""
        for c in self.connections[0][1:]:
            c.pipeline([("RPUSH", b"bull:%s:completed" % queue, 1) for queue in QUEUES])
        moved = {match[1] for names in self.stored("*") for match in map(LEARNED.fullmatch, names) if match}
        self.assertEqual({name.split(b":")[1] for name in moved}, set(queues))
        for queue in queues:
            self.assertLessEqual(set(names_of(queue, IN_QUEUE)).intersection(self.reference("KEYS", "*")), moved)
            self.assertEqual(moved.intersection(names_of(queue, NEARBY + TAGGED + UNRELATED)), set())

    def compare_across(self, change, queues):
        """Compares the servers while change() runs, and afterward."""
        for generator in self.generators:
            generator.is_moving = True
        changing = harness.Worker(change)
        self.run_clients(lambda count: not changing.is_alive())
        changing.finish()
        self.compare_events()
        self.compare_invalidations(may_flush=True)

        for generator in self.generators:
            generator.is_moving = False
        self.run_clients(lambda count: count >= COMMANDS)
        self.check_stored_names(queues)
        self.compare_data()
        self.compare_events()
        self.compare_invalidations(may_flush=False)

    def learn(self, queues):
        return lambda: [self.c.ok("KEYWAY", "FAMILY", "LEARN", "bullmq", b"bull:" + queue, "PAUSE", 10000) for queue in queues]

    def forget(self, queues):
        return lambda: [self.c.ok("KEYWAY", "FAMILY", "DEL", b"bull:" + queue) for queue in queues]

    def learn_automatically(self):
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "auto")
        wait_until(lambda: len(self.c.ok("KEYWAY", "FAMILY", "LIST")) >= len(self.generators), LEARN_S, "the queues to be learned")
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "advise")

    @pytest.mark.core
    @pytest.mark.long
    def test_no_difference(self):
        self.compare_across(lambda: None, [])
        self.compare_across(self.learn_automatically, QUEUES[:-1])
        self.compare_across(self.forget(QUEUES[:-1]), [])
        for _ in range(harness.SIZE):
            for queues, learned in ((QUEUES[::2], QUEUES[::2]), ([b"*"], QUEUES)):
                self.compare_across(self.learn(queues), learned)
                self.compare_across(self.forget(queues), [])
