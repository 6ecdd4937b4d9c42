"""
Generates random calls of every write command that a server describes, and describes a server's data for comparisons.

The commands come from COMMAND, and their arguments from the trees in COMMAND DOCS, so a new command or data type needs no
change here. Unlike those of command_generator.py, the calls are meant to succeed, and have the same effect on any server
at any time. No key expires during a test.
"""

import collections
import re

import command_calls
from command_comparison import sample_payloads, specs_of
from harness import ReplyError, wait_until

# The write commands that are never generated, each with the reason.
NOT_GENERATED = {
    **dict.fromkeys(("cluster|flushslot", "migrate", "pfdebug", "restore-asking", "swapdb", "trimslots"), "Keyway rejects it"),
    **dict.fromkeys(("flushall", "flushdb"), "it would delete the keys of the other writers"),
    **dict.fromkeys(("function|delete", "function|flush", "function|load", "function|restore"), "it changes no key"),
}
# The options that are never generated, each with the reason.
SKIPPED_OPTIONS = {
    b"*": "the ID is the time",
    b"~": "the effect depends on how the stream is laid out in memory",
    b"BYLEX": "the order is undefined unless all scores are equal",
    b"BY": "the pattern names other keys",
    b"CLAIM": "the order depends on the times of delivery",
    b"DELREF": "Redis 8.8 does not replicate it for a message that is already deleted",
    b"REDUCE": "the projection is random",
}

# In addition to command_calls.FIXTURES. ZREMRANGEBYLEX needs equal scores.
FIXTURES = {**command_calls.FIXTURES, "lex": ["ZADD @ 0 1 0 2 0 3 0 1#"]}
FAR_SECONDS = (200_000, 90_000_000)  # the range of relative expiry times
ABSOLUTE_MS = 4_000_000_000_000  # absolute expiry times are at least this


class Catalog:
    """The write commands of a plain server, which must be empty."""

    def __init__(self, server):
        self.payloads = sample_payloads(server)[:1]
        specs = {name.lower(): spec for name, spec in sorted(specs_of(server).callable.items())}
        self.specs = {name: spec for name, spec in specs.items() if "write" in spec.flags and name not in NOT_GENERATED}
        self.kinds = sorted({kind_of(spec) for spec in self.specs.values()} - {"generic"})


def kind_of(spec):
    """Returns the kind of keys that a command works on. Each key keeps its kind, so that most calls succeed."""
    name = spec.name.lower()
    if "lex" in name and spec.group == "sorted-set":
        return "lex"
    if spec.group == "module":
        return "vector_set" if name.startswith("v") else "module"
    return "string" if name == "restore" else command_calls.FIXTURE_OF.get(name, spec.group)


def refill(kind, key, number):
    """Returns the commands that reset a key. A new kind has no fixture, so its own commands must create its keys."""
    return [["DEL", key], *command_calls.on_key(FIXTURES.get(kind, []), key, number)]


class Call:
    """A random call of a command: `argv`, and the `keys` in it. `next_key()` supplies those."""

    def __init__(self, rng, catalog, name, next_key, databases):
        self.rng, self.catalog, self.name, self.next_key, self.databases = rng, catalog, name, next_key, databases
        self.spec = catalog.specs[name]
        self.keys = []
        self.changes_database = False
        self.count = rng.randint(1, 3)  # of every argument that repeats, so that `numkeys` and the like are right
        if name in command_calls.CALLS and rng.random() < 0.5:
            self.argv = [self.fill_in(word) for word in rng.choice(command_calls.calls_of(self.spec))]
        else:
            self.argv = name.split("|") + self.arguments(self.spec.args)

    def key(self):
        self.keys.append(self.next_key())
        return self.keys[-1]

    def fill_in(self, word):
        return self.key() if word.startswith("@") else self.catalog.payloads[0] if word == "PAYLOAD" else word

    def is_allowed(self, argument):
        if argument.get("token") in SKIPPED_OPTIONS or argument["type"] == b"pattern":
            return False
        inner = argument.get("arguments", [])
        if argument["type"] == b"oneof":
            return any(map(self.is_allowed, inner))
        return all(self.is_allowed(one) or b"optional" in one.get("flags", []) for one in inner)

    def arguments(self, arguments):
        is_chosen = lambda argument: b"optional" not in argument.get("flags", []) or self.is_allowed(argument) and self.rng.random() < 0.3
        return [word for argument in arguments if is_chosen(argument) for word in self.argument(argument)]

    def argument(self, argument):
        flags, kind, words = argument.get("flags", []), argument["type"], []
        for repeat in range(self.count if b"multiple" in flags else 1):
            if "token" in argument and (repeat == 0 or b"multiple_token" in flags):
                words.append(argument["token"])
            if kind == b"oneof":
                words += self.argument(self.rng.choice(list(filter(self.is_allowed, argument["arguments"]))))
            elif kind == b"block":
                words += self.arguments(argument["arguments"])
            elif kind == b"key":
                words.append(self.key())
            elif kind != b"pure-token":
                words.append(self.value(argument["name"].decode().lower().replace("_", "-")))
        return words

    def value(self, name):
        """Small numbers are valid almost everywhere, and often name a member that exists."""
        rng = self.rng
        if name.startswith("num"):
            return self.count
        if name in ("db", "destination-db"):
            self.changes_database = True
            return rng.choice(self.databases)
        if name == "timeout" or name == "milliseconds" and "blocking" in self.spec.flags:
            return "0.001" if name == "timeout" else 1
        if name.endswith("seconds"):
            seconds = rng.randrange(*FAR_SECONDS) + (ABSOLUTE_MS // 1000 if name.startswith("unix") else 0)
            return seconds * 1000 + rng.randrange(1000) if "milli" in name else seconds
        if name == "iid":
            # Each server's timer expires these IDs, so the reply to a reused one would vary.
            return rng.randrange(10**15)
        if self.spec.group == "stream" and (name.endswith("id") or name == "start"):
            known = ">" if self.name == "xreadgroup" else "9-*" if self.name == "xadd" else "1"
            return known if rng.random() < 0.5 or self.name == "xadd" else rng.choice(["0", "2", "9-0", "9-1", "9-2", "9-3"])
        if name in ("value", "element") and self.spec.group not in ("bitmap", "module") and rng.random() < 0.7:
            return rng.randrange(10**6)
        if name.endswith("digest"):
            return "0" * 16
        fixed = {"ttl": 0, "min-idle-time": 0, "encoding": "u8", "idmp-duration": 80_000, "serialized-value": self.catalog.payloads[0]}
        return fixed.get(name, rng.choice((0, 1, 1, 1, 1, 2, 2, 3, 5, 11)))


# ---- describing data

Value = collections.namedtuple("Value", "type contents expiries")


def _read(client, commands):
    """On a busy host, reading large keys can outlast a primary's lease. It rejects the other reads until it has a new one."""
    lacks_lease = lambda reply: isinstance(reply, ReplyError) and re.search("no.lease", reply.text)

    def attempt():
        replies = client.pipeline(commands)
        return not any(map(lacks_lease, replies)) and [replies]

    return wait_until(attempt, 60, "the node to have a lease")[0]


def describe(client, keys):
    """Returns a Value for each key. The client must be connected directly to a server that allows DEBUG."""

    def ask(kind, *words):
        """Maps each key of this kind to the reply to a command, in which "@" stands for the key."""
        chosen = [key for key in keys if kind is None or kinds[key] == kind]
        return dict(zip(chosen, _read(client, [[key if word == "@" else word for word in words] for key in chosen])))

    kinds, digests, expiries = ask(None, "TYPE", "@"), ask(None, "DEBUG", "DIGEST-VALUE", "@"), ask(None, "PEXPIRETIME", "@")
    values = {key: Value(kinds[key], {"digest": digests[key]}, [expiries[key]]) for key in keys}
    for key, reply in ask(b"stream", "XINFO", "STREAM", "@", "FULL", "COUNT", 0).items():
        values[key].contents.update(_describe_stream(reply))
    for key, reply in ask(b"array", "ARNEXT", "@").items():
        values[key].contents["next"] = reply
    # The digest of a hash includes the exact expiry times of its fields, and that of a vector set its random levels.
    for key, reply in ask(b"hash", "HGETALL", "@").items():
        fields = dict(sorted(zip(reply[::2], reply[1::2])))
        (times,) = _read(client, [("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)])
        values[key] = Value(b"hash", fields, values[key].expiries + ([] if isinstance(times, ReplyError) else times))
    for key, names in ask(b"vectorset", "VRANGE", "@", "-", "+").items():
        replies = _read(client, [(command, key, name) for name in names for command in ("VEMB", "VGETATTR")])
        values[key] = values[key]._replace(contents={"names": names, "vectors and attributes": replies})
    return values


def _fields(reply):
    return {name.decode(): value for name, value in zip(reply[::2], reply[1::2])}


def _describe_stream(reply):
    """
    Leaves out the times, the layout in memory, and the idempotency IDs. Each server's timer expires those.
    The digest covers the entries.
    """
    ignored = ("radix-tree-keys", "radix-tree-nodes", "pids-tracked", "iids-tracked", "iids-added", "entries")
    stream = {name: value for name, value in _fields(reply).items() if name not in ignored}
    stream["groups"] = groups = [_fields(words) for words in stream["groups"]]
    for group in groups:
        group["pending"] = [(entry, consumer, deliveries) for entry, consumer, _, deliveries in group["pending"]]
        group["consumers"] = [_fields(words)["name"] for words in group["consumers"]]
    return stream


def replicated_part(value):
    """Leaves out what a plain server does not always pass on to its replicas and its append-only file.

    XREADGROUP can create a consumer, and count deliveries and read entries, without replicating that.
    """
    if value.type != b"stream":
        return value
    groups = [(group["name"], group["last-delivered-id"], [entry[:2] for entry in group["pending"]]) for group in value.contents["groups"]]
    return value._replace(contents={**value.contents, "groups": groups})


def same_expiries(first, second, tolerance_ms):
    """An absolute expiry time must match exactly. A relative one depends on when its command ran."""
    is_close = lambda a, b: 0 < a < ABSOLUTE_MS and abs(a - b) <= tolerance_ms
    return len(first) == len(second) and all(a == b or is_close(a, b) for a, b in zip(first, second))
