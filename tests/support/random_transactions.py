"""Extends random_commands.py with cross-slot commands, transactions, and scripts that use undeclared keys."""

import re
import threading

import harness
import random_commands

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


class ContendedGenerator(Generator):
    """
    Most requests are MULTIs that can be merged, or scripts that can run on copies, between plain commands on the same
    keys. All clients write to the slot of their first key, and to one shared key whose replies are always the same.
    """

    SHARED = b"{hot}shared"

    def key(self, tag=None):
        return self.names[0] if self.r.random() < 0.2 else self.r.choice(self.names)

    def one_key(self):
        """Returns a command and the key that follows its name."""
        sources = [self.strings, self.numbers, self.hashes, self.lists, self.sets, self.zsets, self.expiry, self.generic, self.groups]
        command = self.draw(lambda: self.r.choice(sources)(), lambda c: c[0].upper().encode() not in random_commands.UNORDERED and self.is_on_one_key(c))
        return command, command[1]

    def is_on_one_key(self, command):
        keys = [arg for arg in command[1:] if isinstance(arg, bytes) and arg.startswith(b"{")]
        return len(keys) == 1 and command[1] == keys[0] and command[0] != "DUMP"  # a payload has the order of a hash table

    def limiter(self):
        """The proxy learns from each script's text whether copies pay off, so a new text gets another try."""
        keys, args, lines = [self.SHARED], [], ["local replies = {} -- %d" % self.r.randrange(1000), "redis.call('SET', KEYS[1], 1)"]
        first, key = self.one_key()
        for command in [first] + [self.one_key()[0] for _ in range(self.r.randrange(5))]:
            keys.append(key if self.r.random() < 0.6 else command[1])
            rest = "".join(", ARGV[%d]" % (len(args) + i) for i in range(1, len(command) - 1))
            args += command[2:]
            lines.append("replies[#replies + 1] = redis.pcall('%s', KEYS[%d]%s)" % (command[0], len(keys), rest))
        return ["EVAL", "\n".join(lines) + "\nreturn replies", len(keys), *keys, *args]

    def unit(self):
        kind, k = self.r.random(), self.key()
        if kind < 0.35:
            commands = [self.one_key()[0] for _ in range(self.r.randint(1, 4))] + [["SET", self.SHARED, 1]] * self.r.randrange(2)
            return [["MULTI"], *self.r.sample(commands, len(commands)), ["EXEC"]]
        if kind < 0.5:
            return [self.limiter()]
        if kind < 0.6:  # a proxy bundles the commands that follow such a write in its slot
            return [["MSET", k, self.num(), k[:-1] + b"m", 1]]
        return [self.one_key()[0]] if kind < 0.95 else [self.cross_slot()]


class Comparison(random_commands.Comparison):
    state = threading.local()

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
