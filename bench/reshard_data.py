"""The data sets of `./dev bench reshard`. Each one fills a new cluster quickly, and verifies the keys after a migration.

Scripts write the data directly on the nodes. Every value follows from its key name, so verification needs no snapshot.
"""

import collections
import os
import random

import harness

BATCH = 2000  # keys per script call
LUA_HEADER = "#!lua flags=allow-cross-slot-keys\n"


def on_each(work, nodes):
    """Calls work(node) for all nodes in parallel, and returns the results."""
    return [worker.finish(600) for worker in [harness.Worker(work, node) for node in nodes]]


def slots_of(node):
    """Returns the slots that a node claims."""
    line = next(line for line in harness.cluster_nodes_lines(node) if "myself" in line)
    ranges = [(field + "-" + field).split("-")[:2] for field in line.split()[8:] if field[0] != "["]
    return [slot for first, last in ranges for slot in range(int(first), int(last) + 1)]


class KeySet:
    """Keys named PATTERN % number."""

    PATTERN = None

    def __init__(self, count):
        self.count = count
        self.by_slot = collections.defaultdict(list)
        for number in range(count):
            self.by_slot[harness.slot_of(self.PATTERN % number)].append(number)

    def numbers_on(self, node):
        return [number for slot in slots_of(node) for number in self.by_slot.get(slot, ())]

    def each_key(self, node, body, *args):
        """Runs Lua code for each key that the node should have. Returns how often it incremented `wrong`."""
        script = LUA_HEADER + """
            local wrong = 0
            for text in ARGV[1]:gmatch('%%d+') do
              local number = tonumber(text)
              local key = string.format('%s', number)
              %s
            end
            return wrong""" % (self.PATTERN, body)
        numbers = self.numbers_on(node)
        with node.client(timeout=120) as c:
            batches = (" ".join(map(str, numbers[at : at + BATCH])) for at in range(0, len(numbers), BATCH))
            return sum(c.ok("EVAL", script, 0, batch, *args) for batch in batches)

    def size_on(self, node):
        return len(self.numbers_on(node))


class SmallKeys(KeySet):
    """Strings. The load overwrites the first half, and the second half keeps values that can be verified."""

    PATTERN = "key:%012d"
    FILL = "redis.call('SET', key, key .. ARGV[2])"
    CHECK = """
        local value = redis.call('GET', key)
        if not value or (number >= tonumber(ARGV[3]) and value ~= key .. ARGV[2]) then wrong = wrong + 1 end"""

    def __init__(self, count, size):
        super().__init__(count)
        self.size, self.padding = size, random.Random(0).randbytes(size).hex()[: max(0, size - 16)]
        self.load = ["--workload", "mixed", "--keys", count // 2, "--size", size]

    def fill(self, node):
        self.each_key(node, self.FILL, self.padding)

    def wrong_on(self, node):
        return self.each_key(node, self.CHECK, self.padding, self.count // 2)


class DatabaseKeys(SmallKeys):
    """The same strings in a numbered database, which occupies one slot."""

    DATABASE, PREFIX = 3, "{db3q}"
    PATTERN = PREFIX + SmallKeys.PATTERN

    def __init__(self, count, size):
        super().__init__(count, size)
        self.load += ["--database", self.DATABASE]


class MixedValues(KeySet):
    """Strings, hashes, lists, sets, sorted sets and streams of about 50 KB each. Half of them have an expiration time."""

    PATTERN = "mixed:%d"
    TEMPLATES = 60  # distinct values
    EXPIRE_AT_MS = 4000000000000  # plus the key's number
    # MIGRATE sends a relative TTL, so other tools add the transfer time to it.
    MAX_DRIFT_MS = 2000

    def __init__(self, megabytes):
        super().__init__(megabytes * 20)
        self.payloads, self.digests = [], []

    def create_templates(self, node):
        with node.client() as c:
            key = next(key for key in map(str, range(1000)) if c("EXISTS", key) == 0)
            for nth in range(self.TEMPLATES):
                for i in range(1, 51):
                    value = os.urandom(500).hex()
                    commands = [("APPEND", key, value), ("HSET", key, i, value), ("RPUSH", key, value), ("SADD", key, value),
                                ("ZADD", key, i, value), ("XADD", key, i, "f", value)]  # fmt: skip
                    c.ok(*commands[nth % 6])
                self.payloads.append(c.ok("DUMP", key))
                self.digests.append(c.ok("DEBUG", "DIGEST-VALUE", key)[0])
                c.ok("PEXPIREAT", key, self.EXPIRE_AT_MS)
                self.digests.append(c.ok("DEBUG", "DIGEST-VALUE", key)[0])  # a digest shows whether the key expires
                c.ok("DEL", key)

    def expiry(self, number):
        return self.EXPIRE_AT_MS + number if number % 12 < 6 else -1

    def fill(self, node):
        body = """
            local expiry = number %% 12 < 6 and string.format('%%d', %d + number) or 0
            redis.call('RESTORE', key, expiry, ARGV[2 + number %% %d], 'ABSTTL')"""
        self.each_key(node, body % (self.EXPIRE_AT_MS, self.TEMPLATES), *self.payloads)

    def wrong_on(self, node):
        numbers, wrong = self.numbers_on(node), 0
        with node.client(timeout=120) as c:
            for at in range(0, len(numbers), 200):
                batch = numbers[at : at + 200]
                digests = c.ok("DEBUG", "DIGEST-VALUE", *(self.PATTERN % number for number in batch))
                expiries = c.pipeline([("PEXPIRETIME", self.PATTERN % number) for number in batch])
                for number, digest, expiry in zip(batch, digests, expiries):
                    expected = self.digests[number % self.TEMPLATES * 2 + (self.expiry(number) > 0)]
                    wrong += digest != expected or abs(expiry - self.expiry(number)) > self.MAX_DRIFT_MS
        return wrong


class Leaderboard:
    """One sorted set, in which each member's score is its number."""

    KEY = "{board}scores"
    FILL = """
        for first = tonumber(ARGV[1]), tonumber(ARGV[2]), 500 do
          local args = {}
          for number = first, math.min(first + 499, tonumber(ARGV[2])) do
            args[#args + 1] = number
            args[#args + 1] = string.format('player:%012d', number)
          end
          redis.call('ZADD', KEYS[1], unpack(args))
        end"""
    CHECK = """
        local first, last = tonumber(ARGV[1]), tonumber(ARGV[2])
        local members = redis.call('ZRANGEBYSCORE', KEYS[1], first, last)
        local wrong = math.abs(last - first + 1 - #members)
        for i, member in ipairs(members) do
          if tonumber(member:sub(8)) ~= first + i - 1 then wrong = wrong + 1 end
        end
        return wrong"""

    def __init__(self, members):
        self.members = members
        self.load = ["--workload", "command", "--keys", members, "--command", "ZREVRANGE %s 0 9" % self.KEY]
        self.load += ["--command", "ZINCRBY %s 0 player:__rand__" % self.KEY]

    def size_on(self, node):
        return int(harness.slot_of(self.KEY) in slots_of(node))

    def each_range(self, node, script):
        firsts = range(0, self.members * self.size_on(node), 100000)
        return [node("EVAL", script, 1, self.KEY, first, min(first + 100000, self.members) - 1) for first in firsts]

    def fill(self, node):
        self.each_range(node, self.FILL)

    def wrong_on(self, node):
        return sum(self.each_range(node, self.CHECK))
