"""The calls that `./dev bench cliffs` times, and their data. Most come from the server's own COMMAND DOCS."""

import dataclasses
import random
from collections.abc import Iterator
from typing import Any

import command_calls
import command_specs

Command = list[Any]

# The calls that are not timed, each with the reason. Neither are those that Keyway or the server rejects.
NOT_TIMED = {
    **dict.fromkeys(
        "auth hello quit reset select monitor multi exec discard psync sync replconf client|reply client|tracking client|caching client|no-evict "
        "readonly readwrite asking subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe script|debug".split(),
        "it changes the connection's state",
    ),
    **dict.fromkeys(
        "shutdown save bgsave bgrewriteaof failover replicaof slaveof swapdb migrate client|pause acl|deluser acl|setuser config|rewrite "
        "function|flush function|delete function|restore script|flush memory|purge pfselftest lolwut".split(),
        "it disturbs the other rows, or has no input",
    ),
}
QUADRATIC = {"lcs"}  # on one server too, so it gets only small values

# Calls whose cost depends on an option or on the inputs' relative sizes. "@s" is a key that always has a small value.
EXTRA_CALLS = {
    "sintercard": ["2 @0 @1 LIMIT 5"],
    "zintercard": ["2 @0 @1 LIMIT 5"],
    "sinter": ["@s @1"],
    "sdiff": ["@s @1"],
    "sinterstore": ["@0 @s @2"],
    "zinterstore": ["@0 2 @s @2"],
    "zdiff": ["2 @s @1"],
    "sunionstore": ["@0 @0 @s"],
    "zunionstore": ["@0 2 @0 @s"],
    "copy": ["@0 @1 REPLACE"],
    "sort": ["@0 LIMIT 0 5", "@0 LIMIT 0 5 STORE @1", "@s BY key:* GET key:*", "@0 BY nosort LIMIT 0 5 GET key:*"],
    "sort_ro": ["@s BY key:* GET key:*"],
    "lrange": ["@0 0 -1"],
    "zrange": ["@0 0 -1 WITHSCORES"],
    "xread": ["COUNT 5 STREAMS @0 @1 0 0"],
    "keys": ["*"],
    "scan": ["0 MATCH key:1* COUNT 100"],
    "info": ["keyspace", "server"],
    "script|load": ["return(1)"],
    "publish": ["channel message"],
    "spublish": ["channel message"],
}


@dataclasses.dataclass(frozen=True)
class Call:
    words: tuple[str, ...]  # "@0", "@1" and so on stand for its keys
    group: str
    writes: bool

    @property
    def title(self) -> str:
        is_script = self.words[0].startswith("eval")
        return " ".join([self.words[0].upper(), *self.words[1 + is_script :]]).replace("@", "k")

    @property
    def keys(self) -> list[str]:
        return list(dict.fromkeys(word for word in self.words if word.startswith("@")))


def calls_of(specs: command_specs.Specs) -> Iterator[Call]:
    for name, spec in sorted(specs.callable.items()):
        if name in NOT_TIMED or name.endswith("|help") or name.startswith("cluster|"):
            continue
        extra = [name.split("|") + text.split() for text in EXTRA_CALLS.get(name, [])]
        for words in command_calls.calls_of(spec) + extra:
            yield Call(tuple(words), command_calls.FIXTURE_OF.get(name, spec.group), "readonly" not in spec.flags)


def chunks(head: Command, items: list[Command]) -> Iterator[Command]:
    for first in range(0, len(items), 1000):
        yield head + [word for item in items[first : first + 1000] for word in item]


def fill(group: str, key: str, size: int, rng: random.Random) -> Iterator[Command]:
    """Yields the commands that give a key about `size` elements. Two such keys share about half of them."""
    numbers = rng.sample(range(100, 100 + 2 * size), size)
    yield from command_calls.on_key(command_calls.FIXTURES.get(group, []), key)
    if group == "hash":
        yield from chunks(["HSET", key], [[f"field:{n}", n] for n in numbers])
    elif group == "list":
        yield from chunks(["RPUSH", key], [[n] for n in numbers])
    elif group == "set":
        yield from chunks(["SADD", key], [[f"member:{n}"] for n in numbers])
    elif group == "hyperloglog":
        yield from chunks(["PFADD", key], [[n] for n in numbers])
    elif group == "geo":
        yield from chunks(["GEOADD", key], [[rng.uniform(-170, 170), rng.uniform(-80, 80), f"place:{n}"] for n in numbers])
    elif group == "stream":
        yield from (["XADD", key, n + 10, "field", n] for n in range(size))
    elif group in ("sorted-set", "generic"):
        yield from chunks(["ZADD", key], [[10 + rng.random() * size, f"member:{n}"] for n in numbers])
    elif group not in command_calls.FIXTURES or size > 100:  # INCR and similar commands need the fixture's number
        yield ["SET", key, rng.randbytes(10 * size)]
