"""Times each call of cliffs_calls.py through each interface, on Keyway and on a plain server in turns."""

import contextlib
import dataclasses
import itertools
import random
import time
from collections.abc import Iterator
from typing import Any

import cliffs_calls
import command_calls
import harness
from cliffs_calls import Call, Command
from cliffs_systems import SHARDS, Keyway, System

ONE_SHARD_LIMIT, CROSS_SHARD_LIMIT = 10, 25
SMALL = 10
TURN_SECONDS, MAX_REPEATS = 0.004, 40
MAX_TURNS_PER_ROUND = 3
OTHER_DATABASE = 5


@dataclasses.dataclass(frozen=True)
class Interface:
    name: str
    placement: str = "slot"  # of a call's keys: slot, family, shard or shards
    database: int = 0
    is_restricted: bool = False
    wrapper: str = ""
    has_large_neighbor: bool = False  # the selected database stays small, and another one grows

    @property
    def is_transaction(self) -> bool:
        return self.wrapper in ("multi", "watch")

    def applies_to(self, call: Call) -> bool:
        if self.placement in ("shard", "shards"):
            return len(call.keys) > 1 or (self.is_transaction and len(call.keys) == 1)
        if self.has_large_neighbor:
            return not call.keys
        return bool(call.keys) or self.placement != "family"

    def limit(self, call: Call) -> int:
        if not call.keys:
            return ONE_SHARD_LIMIT * SHARDS
        has_other_keys = call.words[0] == "move" or "key:*" in call.words
        return CROSS_SHARD_LIMIT if self.placement == "shards" or has_other_keys else ONE_SHARD_LIMIT


INTERFACES = (
    Interface("database 0"),
    Interface("database 3", database=3),
    Interface("family", "family"),
    Interface("one shard", "shard"),
    Interface("shards", "shards"),
    Interface("MULTI", wrapper="multi"),
    Interface("MULTI, shards", "shards", wrapper="multi"),
    Interface("WATCH, shards", "shards", wrapper="watch"),
    Interface("script", wrapper="script"),
    Interface("script, database 3", database=3, wrapper="script"),
    Interface("script, shards", "shards", wrapper="script"),
    Interface("restricted user", is_restricted=True),
    Interface("script, restricted user", is_restricted=True, wrapper="script"),
    Interface("database 0, next to a large one", has_large_neighbor=True),
    Interface("database 3, next to a large one", database=3, has_large_neighbor=True),
)


@dataclasses.dataclass
class Cell:
    """CPU seconds per call."""

    keyway: float
    plain: float


def choose_prefixes(keyway: Keyway, rng: random.Random) -> dict[str, list[str]]:
    """Returns the prefixes of a call's keys for each placement. Names with one prefix share a slot."""
    by_shard: dict[int, list[str]] = {}
    while len(by_shard) < SHARDS or min(map(len, by_shard.values())) < 4:
        tag = f"{{{rng.randrange(10**6)}}}"
        by_shard.setdefault(keyway.shard_of(tag), []).append(tag)
    shards = list(by_shard.values())
    return {
        "slot": [shards[0][0]],
        "family": [f"family:{rng.randrange(10**6)}:"],
        "shard": shards[0],
        "shards": [tag for tags in zip(*shards) for tag in tags],
    }


def load(client: harness.Client, commands: Iterator[Command]) -> None:
    while batch := list(itertools.islice(commands, 500)):
        for reply in client.pipeline(batch):
            assert not isinstance(reply, harness.ReplyError), reply


class Side:
    """One system's connections for an interface. `admin` prepares the data, and `user` makes the timed calls."""

    def __init__(self, stack: contextlib.ExitStack, system: System, interface: Interface) -> None:
        self.system, self.interface = system, interface
        self.admin = stack.enter_context(system.client(interface.database))
        self.user = stack.enter_context(system.client(interface.database, interface.is_restricted))

    def request(self, words: list[Any], keys: list[str], other_key: str) -> list[Command]:
        if self.interface.is_transaction:
            crosses = self.interface.placement == "shards" and len(keys) == 1
            watch = [["WATCH", *keys]] if self.interface.wrapper == "watch" else []
            return [*watch, ["MULTI"], words, *([["INCR", other_key]] if crosses else []), ["EXEC"]]
        if self.interface.wrapper != "script":
            return [words]
        values = [word for word in words[1:] if word not in keys]
        positions = iter(range(1, len(values) + 1))
        arguments = [f"KEYS[{keys.index(word) + 1}]" if word in keys else f"ARGV[{next(positions)}]" for word in words[1:]]
        text = f"return redis.call({', '.join([repr(words[0]), *arguments])})"
        return [["EVALSHA", self.admin.ok("SCRIPT", "LOAD", text), len(keys), *keys, *values]]

    def settle(self) -> None:
        """Waits until the system is idle, so that its replicas have the data, and it has freed what was deleted."""
        while True:
            before = self.system.cpu_seconds()
            time.sleep(0.002)
            if self.system.cpu_seconds() - before < 0.0005:
                return

    def works(self, request: list[Command]) -> bool:
        reply = self.user.pipeline(request)[-1]
        replies = reply if self.interface.is_transaction and isinstance(reply, list) else [reply]
        return not any(isinstance(each, harness.ReplyError) for each in replies)

    def turn(self, request: list[Command], max_repeats: int) -> float:
        """Returns the CPU seconds of one request. That of a write includes the replicas' work."""
        before, began, repeats = self.system.cpu_seconds(), time.perf_counter(), 0
        while repeats == 0 or (repeats < max_repeats and time.perf_counter() - began < TURN_SECONDS):
            self.user.pipeline(request)
            repeats += 1
        after = self.system.cpu_seconds()
        while after - before > TURN_SECONDS * repeats:  # a replica or a background thread may still be busy
            time.sleep(0.003)
            after, earlier = self.system.cpu_seconds(), after
            if after - earlier < 0.0008:
                break
        return float(after - before) / repeats


class Runner:
    """Times calls with one size of data through one interface. Each key is a copy of a template in its slot."""

    def __init__(self, sides: list[Side], prefixes: list[str], size: int, seed: int, rounds: int) -> None:
        self.sides, self.prefixes, self.size, self.seed, self.rounds = sides, prefixes, size, seed, rounds
        self.interface = sides[0].interface
        self.templates: set[str] = set()
        self.copies: dict[str, str] = {}  # the template that each key still equals
        self.is_settled = False

    def each(self, commands: list[Command]) -> None:
        for side in self.sides:
            load(side.admin, iter(commands))
        self.is_settled = False

    def flush(self) -> None:
        self.each([["FLUSHALL", "SYNC"]])
        self.templates.clear()
        self.copies.clear()

    def fill_database(self) -> None:
        keys = [[f"key:{n}", n] for n in range(self.size)]
        commands = list(cliffs_calls.chunks(["MSET"], keys[:SMALL] if self.interface.has_large_neighbor else keys))
        self.each(commands)
        if self.interface.has_large_neighbor and "neighbor" not in self.templates:
            self.templates.add("neighbor")
            self.each([["SELECT", OTHER_DATABASE], *cliffs_calls.chunks(["MSET"], keys), ["SELECT", self.interface.database]])

    def prepare_keys(self, call: Call, names: dict[str, str]) -> None:
        for index, (placeholder, name) in enumerate(names.items()):
            size = SMALL if placeholder == "@s" or call.words[0] in cliffs_calls.QUADRATIC else self.size
            template = f"{name}:{call.group}:{size}"
            if template not in self.templates:
                self.templates.add(template)
                self.each(list(cliffs_calls.fill(call.group, template, size, random.Random(f"{self.seed} {index}"))))
            if self.copies.get(name) != template:
                self.each([["DEL", name], ["COPY", template, name]])
                self.copies[name] = template
        if call.words[0] in ("renamenx", "restore", "msetnx") or (call.words[0] == "copy" and "REPLACE" not in call.words):
            self.each([["DEL", name] for name in list(names.values())[call.words[0] in ("renamenx", "copy") :]])

    def prepare(self, call: Call, names: dict[str, str]) -> None:
        if names:
            self.prepare_keys(call, names)
        elif "database" not in self.templates:
            self.templates.add("database")
            self.fill_database()
        for side in [] if self.is_settled else self.sides:
            side.settle()
        self.is_settled = True

    def fingerprint(self, names: dict[str, str]) -> list[int]:
        """Returns the plain server's sizes of the keys, or else of the database."""
        queries = [["MEMORY", "USAGE", name] for name in names.values()] or [["DBSIZE"]]
        return [int(size or 0) for size in self.sides[-1].admin.pipeline(queries)]

    def forget(self, call: Call, names: dict[str, str]) -> None:
        for name in names.values():
            self.copies.pop(name, None)
        if not names:
            self.templates -= {"database", "neighbor"} if call.words[0] == "flushall" else {"database"}

    def measure(self, call: Call) -> Cell | None:
        """Returns None if a system rejects the call. One that replaces its input runs once in each turn."""
        names = {key: f"{self.prefixes[index % len(self.prefixes)]}key{index}" for index, key in enumerate(call.keys)}
        self.prepare(call, names)
        words = [names.get(word, word) for word in call.words]
        if "PAYLOAD" in words:
            words[words.index("PAYLOAD")] = self.sides[-1].admin.ok("DUMP", self.copies[words[1]])
        other_key = f"{self.prefixes[1 % len(self.prefixes)]}counter"
        requests = [side.request(words, list(names.values()), other_key) for side in self.sides]

        before = self.fingerprint(names)
        works = all([side.works(request) for side, request in zip(self.sides, requests)])
        is_destructive = any(abs(new - old) > old / 3 for old, new in zip(before, self.fingerprint(names)))
        is_repeatable = works and not is_destructive and all([side.works(request) for side, request in zip(self.sides, requests)])
        samples: list[list[float]] = [[], []]
        # Polls and background threads only add time, so the least counts. A row that seems to miss gets more turns.
        for turn in range(MAX_TURNS_PER_ROUND * self.rounds if works else 0):
            if turn >= self.rounds and min(samples[0]) <= self.interface.limit(call) * min(samples[1]):
                break
            if not is_repeatable:
                self.forget(call, names)
                self.prepare(call, names)
            for side, request, own in zip(self.sides, requests, samples):
                own.append(side.turn(request, MAX_REPEATS if is_repeatable else 1))
        is_small = self.size < 1000
        if is_destructive or (names and call.writes and (is_small or not is_repeatable or "store" in " ".join(call.words).lower())):
            self.forget(call, names)
        return Cell(min(samples[0]), min(samples[1])) if works else None


def run(keyway: Keyway, plain: System, calls: list[Call], interface: Interface, size: int, seed: int, rounds: int) -> Iterator[tuple[Call, Cell]]:
    prefixes = choose_prefixes(keyway, random.Random(seed))[interface.placement]
    with contextlib.ExitStack() as stack:
        runner = Runner([Side(stack, system, interface) for system in (keyway, plain)], prefixes, size, seed, rounds)
        runner.each([["FUNCTION", "LOAD", "REPLACE", command_calls.LIBRARY], *(["SCRIPT", "LOAD", text] for text in (command_calls.SCRIPT, command_calls.READ_SCRIPT))])
        applicable = sorted(filter(interface.applies_to, calls), key=lambda call: call.group if call.keys else "")
        for _, group in itertools.groupby(applicable, lambda call: call.group if call.keys else ""):
            runner.flush()
            for call in group:
                if cell := runner.measure(call):
                    yield call, cell
        runner.flush()
