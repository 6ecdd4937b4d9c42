"""Large values of each type, and random writes to them that give the same result on any server."""

import random


class Value:
    """`fill()` and `write()` return lists of commands, and `read(client)` returns everything that must be preserved."""

    def __init__(self, key, size, seed=0):
        self.key, self.size, self.random, self.serial = key, size, random.Random(seed), size

    def old(self):
        return "m%d" % self.random.randrange(self.serial)

    def new(self):
        self.serial += 1
        return "m%d" % self.serial

    def number(self, limit=4):
        return self.random.randint(1, limit)

    def fill(self):
        return [(self.ADD, self.key, *(word for i in range(n, min(n + 1000, self.size)) for word in self.element(i))) for n in range(0, self.size, 1000)]

    def element(self, i):
        return ["m%d" % i]

    def write(self):
        command = self.random.choice(self.writes())
        return [(command[0], self.key, *command[1:])]


class SortedSet(Value):
    ADD = "ZADD"

    def element(self, i):
        return [i * 7919 % 1009 / 7, "m%d" % i]

    def writes(self):
        score = self.random.choice(["inf", "-inf", -1, 1e300, self.random.random() * 150])
        adds = [("ZADD", score, self.new(), self.number(140), self.new()), ("ZADD", score, self.old()), ("ZINCRBY", 0.1, self.old())]
        trims = [("ZPOPMIN", self.number()), ("ZPOPMAX",), ("ZREMRANGEBYRANK", 0, 1), ("ZREMRANGEBYSCORE", "-inf", 0)]
        return adds * 3 + trims + [("ZREM", self.old())]

    def read(self, c):
        return c("ZRANGE", self.key, 0, -1, "WITHSCORES")


class Set(Value):
    ADD = "SADD"

    def writes(self):
        return [("SADD", self.new(), self.old(), self.key), ("SREM", self.old(), self.key)]

    def read(self, c):
        return sorted(c("SMEMBERS", self.key))


class Hash(Value):
    ADD = "HSET"

    def element(self, i):
        return ["m%d" % i, i]

    def writes(self):
        expiry = ("HPEXPIREAT", 4000000000000 + self.number(1000), "FIELDS", 1, self.old())  # an error before Redis 7.4
        return [("HSET", self.new(), 0, self.old(), ""), ("HDEL", self.old()), ("HINCRBY", self.old(), 1), expiry]

    def read(self, c):
        fields = sorted(c("HKEYS", self.key))
        expiries = c("HPEXPIRETIME", self.key, "FIELDS", len(fields), *fields)
        return fields, c("HMGET", self.key, *fields), isinstance(expiries, list) and expiries


class List(Value):
    ADD = "RPUSH"

    def element(self, i):
        return ["job %030d" % i]

    def writes(self):
        pushes = [(name, self.new(), self.new(), self.new()) for name in ("LPUSH", "RPUSH")]
        return pushes + [("LPOP", self.number()), ("RPOP", self.number()), ("LTRIM", 0, -self.number(2))]

    def read(self, c):
        return c("LRANGE", self.key, 0, -1)


class EditedList(List):
    """Also changes in the middle. A third of it has distinct elements, a third has repeated ones, and a third has long runs."""

    def element(self, i):
        return ["job %030d" % (i, i * 7919 % 101, i // 40)[i // 200 % 3]]

    def old(self):
        return self.element(self.random.randrange(self.size))[0]

    def writes(self):
        choice, ends = self.random.choice, ("LEFT", "RIGHT")
        element = choice([self.new(), self.old(), self.old(), "", 7])
        return [
            (choice(["LPUSH", "RPUSH"]), element, *(self.old() for _ in range(self.number(16)))),
            (choice(["LPOP", "RPOP"]), self.number()),
            ("LTRIM", self.number(2) - 1, -self.number(2)),
            ("LMOVE", self.key, choice(ends), choice(ends)),
            ("LSET", self.random.randint(-self.size, self.size), element),
            ("LINSERT", choice(["BEFORE", "after"]), self.old(), element),
            ("LREM", choice([0, 1, 1, 1, 3]), element),
            ("LREM", choice([-1, -1, -1, -2, -9]), element),
        ]


class String(Value):
    def fill(self):
        return [("APPEND", self.key, self.random.randbytes(self.size)) for _ in range(64)]

    def writes(self):
        at = self.random.randrange(65 * self.size)
        fields = ("BITFIELD", "SET", "i64", 8 * at + 3, -1, "INCRBY", "u16", "#%d" % self.number(self.size), 7)
        return [("APPEND", self.new()), ("SETRANGE", at, self.new()), ("SETBIT", 8 * at + 1, 1), fields]

    def read(self, c):
        return c("GET", self.key)


class Stream(Value):
    """One group lags behind, and one has many pending entries. Some of those are deleted or trimmed."""

    def fill(self):
        key = self.key
        commands = [("XADD", key, "%d-0" % (i + 1), "field", "%030d" % i) for i in range(self.size)]
        for group, first, count in (("slow", 0, 50), ("fast", "%d-0" % (self.size - 600), 500)):
            commands += [("XGROUP", "CREATE", key, group, first), ("XREADGROUP", "GROUP", group, "first", "COUNT", count, "STREAMS", key, ">")]
        return commands + [("XTRIM", key, "MINID", 10), ("XDEL", key, 20, self.size - 300), ("XGROUP", "CREATECONSUMER", key, "slow", "idle")]

    def write(self):
        key, group, consumer = self.key, self.random.choice(["slow", "fast"]), "c%d" % self.number(20)
        near = self.number(300) if group == "slow" else self.serial - self.number(600)
        self.serial += 1
        choices = [
            ("XREADGROUP", "GROUP", group, consumer, "COUNT", self.number(), "STREAMS", key, ">"),
            ("XACK", key, group, near, "%d-0" % (near + 1)),
            ("XCLAIM", key, group, consumer, 0, near),
            ("XDEL", key, self.number(self.serial)),
            ("XTRIM", key, "MINID", (self.serial - self.size) // 50),
            ("XREADGROUP", "GROUP", group, consumer, "COUNT", 2, "STREAMS", key, 0),
            ("XAUTOCLAIM", key, "fast", consumer, 0, near, "COUNT", 2),
        ]
        return [("XADD", key, "%d-0" % self.serial, "a", 1, "a", 2), self.random.choice(choices)]

    def read(self, c):
        words = c("XINFO", "STREAM", self.key)
        info = {name: value for name, value in zip(words[::2], words[1::2]) if not name.startswith(b"radix")}
        for group in ("slow", "fast"):
            pending = [(row[0], row[1], row[3]) for row in c("XPENDING", self.key, group, "-", "+", 10**9)]
            info[group] = pending, [row[:4] for row in c("XINFO", "CONSUMERS", self.key, group)]
        return info, c("XINFO", "GROUPS", self.key), c("XRANGE", self.key, "-", "+")


def difference(first, second):
    """Describes where two results of read() first differ, or returns None. A complete diff would take minutes."""
    if first == second:
        return None
    if isinstance(first, dict) and isinstance(second, dict):
        return next((name, found) for name in {**first, **second} if (found := difference(first.get(name), second.get(name))))
    if isinstance(first, (list, tuple)) and isinstance(second, (list, tuple)):
        return next(((i, found) for i, pair in enumerate(zip(first, second)) if (found := difference(*pair))), "lengths differ")
    return "%.100r != %.100r" % (first, second)


TYPES = (SortedSet, Set, Hash, List, String, Stream)
