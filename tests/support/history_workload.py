"""
Generates concurrent requests, and records their history for history_checker.py.

A round empties a few keys, lets several connections race on them, and finally reads them all. Each round draws its requests
from one of MIXES, because a race needs several related requests at the same time.
"""

import dataclasses
import itertools
import random
import time

import harness
import history_model
from history_checker import Operation
from history_model import show, steps_of

GROUP = "workers"
BLOCK_MS = 40
MANY_STREAMS = 17  # From this number on, a read without BLOCK peeks at its streams.


class Keys:
    """Keys of each type on each shard. `neighbor` is in the slot of the first string."""

    def __init__(self, prefix, shards):
        def spread(kind):
            return [key_on_shard("%s:%s" % (prefix, kind), shard, shards) for shard in range(shards)]

        self.strings = spread("s")
        self.lists = spread("l")
        self.streams = spread("x")
        self.idle_streams = ["%s:idle%d" % (prefix, number) for number in range(MANY_STREAMS - shards)]
        self.neighbor = "%s:{%s}" % (prefix, self.strings[0])
        self.moved = prefix + ":moved"  # the destination of LMOVE
        self.all = [*self.strings, self.neighbor, *self.lists, self.moved, *self.streams]


def key_on_shard(prefix, shard, shards):
    """Returns a key without a hash tag in the shard's initial range of slots."""
    names = (prefix + str(number) for number in itertools.count())
    return next(name for name in names if harness.slot_of(name) * shards // harness.SLOTS == shard)


@dataclasses.dataclass
class Request:
    kind: str  # the name of a single command, or the kind of a transaction or script
    wire: list  # the commands to send
    body: list = None  # the commands inside a transaction or script
    watched: tuple = ()

    def __str__(self):
        text = "; ".join(" ".join(map(str, command)) for command in self.body or self.wire)
        return "%s (%s)" % (self.kind, text) if self.body else text


def single(*command):
    return Request(command[0], [command])


def transaction(body, watched=()):
    return Request("watched MULTI" if watched else "MULTI", [("MULTI",), *body, ("EXEC",)], body, watched)


def script(body, declared):
    """The script gets the keys of its first `declared` commands in KEYS, and the others in ARGV."""
    keys, args, calls = [], [], []

    def pass_in(table, name, value):
        table.append(value)
        return "%s[%d]" % (name, len(table))

    for name, key, *rest in body:
        key_source = pass_in(keys, "KEYS", key) if len(keys) < declared else pass_in(args, "ARGV", key)
        sources = [repr(name), key_source, *(pass_in(args, "ARGV", value) for value in rest)]
        calls.append("redis.call(%s)" % ", ".join(sources))
    kind = "script" if declared == len(body) else "undeclared script"
    return Request(kind, [("EVAL", "return {%s}" % ", ".join(calls), len(keys), *keys, *args)], body)


def decode(reply, request):
    assert not isinstance(reply, harness.ReplyError), "%s has failed with %s" % (request, reply)
    if isinstance(reply, list):
        return [decode(part, request) for part in reply]
    return reply.decode() if isinstance(reply, bytes) else reply


class Recorder:
    """The history of one connection.

    Redis 7.0 wakes a blocked reader with only the first stream that a transaction has written. `wakes_with_one_stream`
    allows that.
    """

    def __init__(self, name, wakes_with_one_stream=False):
        self.name = name
        self.wakes_with_one_stream = wakes_with_one_stream
        self.history = []
        self.kinds = []  # of the requests whose reply was not nil
        self.last_ids = {}  # stream: the last ID that XREAD has returned

    def pipeline(self, client, requests):
        data = b"".join(harness.encode(*command) for request in requests for command in request.wire)
        sent_s = time.monotonic()
        client.send(data)
        for request in requests:
            replies = client.read_n(len(request.wire))
            self.record(request, decode(replies, request)[-1], sent_s, time.monotonic())

    def record(self, request, reply, sent_s, received_s):
        text = "%s -> %s" % (request, show(reply))
        for steps in self._atomic_parts(request, reply):
            self.history.append(Operation(self.name, len(self.history), sent_s, received_s, text, steps))
        if reply is not None:
            self.kinds.append(request.kind)
        if request.kind == "XREAD":
            self.last_ids.update((key, entries[-1][0]) for key, entries in reply or ())

    def _atomic_parts(self, request, reply):
        """Yields the steps for each instant at which the request takes effect."""
        command = request.wire[0]
        if request.watched and reply is None:  # It has no effect. Keyway may also abort without a conflict.
            return
        if request.body:
            assert reply is not None, "%s has returned nil" % request
            steps = [history_model.unchanged_since_watch(self.name, key) for key in request.watched]
            for inner, inner_reply in zip(request.body, reply, strict=True):
                steps += steps_of(inner, inner_reply)
            yield steps
        elif request.kind == "WATCH":
            yield [history_model.watch(self.name, key) for key in command[1:]]
        elif "BLOCK" in command and reply:
            if "$" in command:
                yield [history_model.not_yet_added(key, entries[0][0]) for key, entries in reply]
            yield self._blocking_stream_steps(command, reply)
        else:
            yield steps_of(command, reply)

    def _blocking_stream_steps(self, command, reply):
        steps = steps_of(command, reply)
        if not self.wakes_with_one_stream or len(reply) > 1:
            return steps
        later_streams = command[command.index(reply[0][0]) + 1 :]
        return [step for step in steps if isinstance(step, history_model.Write) or step.keys[0] not in later_streams]


class Generator:
    """The random requests of one connection. Each public method yields a request, or a few that belong together."""

    def __init__(self, rng, keys, recorder):
        self.rng = rng
        self.keys = keys
        self.last_ids = recorder.last_ids
        self.values = ("%s%d" % (recorder.name.lower(), number) for number in itertools.count(1))

    def _strings(self):
        if self.rng.random() < 0.15:
            return [self.keys.strings[0], self.keys.neighbor]
        return self.rng.sample(self.keys.strings, self.rng.randint(2, 3))

    def _in_order(self, keys, minimum):
        """Redis wakes a blocked client with the key that was written first, so writers and readers use the same order."""
        return sorted(self.rng.sample(keys, self.rng.randint(minimum, len(keys))), key=keys.index)

    def _on_string(self, key):
        value = next(self.values)
        return self.rng.choices([("GET", key), ("SET", key, value), ("GETSET", key, value), ("GETDEL", key)], [4, 3, 2, 1])[0]

    def _on_strings(self):
        keys = self._strings()
        name = self.rng.choice(["MGET", "MSET"] * 4 + ["MSETNX", "DEL", "UNLINK", "EXISTS", "TOUCH"])
        if name.startswith("MSET"):
            return (name, *(word for key in keys for word in (key, next(self.values))))
        return (name, *keys)

    def _body(self):
        if self.rng.random() < 0.35:
            return [("GET", key) for key in self._strings()]
        return [self._on_string(key) for key in self._strings()]

    def _atomically(self, body):
        if len(body) == 1:
            return single(*body[0])
        return self.rng.choice([transaction(body), script(body, len(body))])

    def one_key(self):
        yield single(*self._on_string(self.rng.choice(self.keys.strings)))

    def one_slot(self):
        """A proxy can send consecutive requests for one slot together, although a script may turn out to need another."""
        keys = [self.keys.strings[0], self.keys.neighbor]
        for _ in range(3):
            body = [self._on_string(key) for key in self.rng.sample(keys, self.rng.choice([1, 1, 2]))]
            if self.rng.random() < 0.2:
                yield script([*body, self._on_string(self.rng.choice(self.keys.strings))], len(body))
            else:
                yield self._atomically(body)

    def hot_read(self):
        yield single("GET", self.keys.strings[-1])

    def split(self):
        yield single(*self._on_strings())

    def multi(self):
        body = self._body()
        if self.rng.random() < 0.2:
            body.append(self._on_strings())
        yield transaction(body)

    def watch(self):
        watched = self._strings()[: self.rng.randint(1, 2)]
        yield single("WATCH", *watched)
        yield single("GET", watched[0])
        yield transaction(self._body(), watched)

    def declared(self):
        body = self._body()
        yield script(body, len(body))

    def undeclared(self):
        yield script(self._body(), 1)

    def push(self):
        yield self._atomically([("RPUSH", key, next(self.values)) for key in self._in_order(self.keys.lists, 1)])

    def pop(self):
        keys = self._in_order(self.keys.lists, 1)
        timeout_s = BLOCK_MS / 1000
        commands = [
            ("LPOP", keys[0]),
            ("LRANGE", keys[0], 0, -1),
            ("BLPOP", *keys, timeout_s),
            ("BRPOP", *keys, timeout_s),
            ("LMPOP", len(keys), *keys, "LEFT"),
            ("BLMPOP", timeout_s, len(keys), *keys, "RIGHT"),
            ("LMOVE", keys[0], self.keys.moved, "LEFT", "RIGHT"),
            ("BLMOVE", keys[0], self.keys.moved, "LEFT", "RIGHT", timeout_s),
        ]
        yield single(*self.rng.choices(commands, [1, 1, 4, 2, 1, 1, 1, 1])[0])

    def routine_job(self):
        urgent, *_, routine = self.keys.lists
        yield single("RPUSH", routine, next(self.values))
        yield single("BLPOP", urgent, routine, BLOCK_MS / 1000)

    def urgent_job(self):
        """Notices if a routine job is popped while an urgent one waits."""
        urgent, *_, routine = self.keys.lists
        yield single("LRANGE", routine, 0, -1)
        yield single("RPUSH", urgent, next(self.values))
        yield single("LRANGE", routine, 0, -1)
        yield single("LPOP", urgent)

    def any_job(self):
        """Clients with the same command share a transaction."""
        yield single("BLPOP", *self.keys.lists, BLOCK_MS / 1000)

    def hasty_pop(self):
        """Must not time out while an element moves between the lists."""
        yield single("BLPOP", *self.keys.lists, 0.001)

    def moving_job(self):
        near, *_, far = self.keys.lists
        yield single("RPUSH", far, next(self.values))
        for source, destination in [(far, near), (near, far)] * 2:
            yield single("LMOVE", source, destination, "LEFT", "RIGHT")

    def read_all_streams(self):
        keys = self.keys.streams
        block = self.rng.choice([("BLOCK", 1), ("BLOCK", BLOCK_MS), ()])
        keys = keys if block else [*keys, *self.keys.idle_streams]
        commands = [
            ("XREAD", *block, "STREAMS", *keys, *(self.last_ids.get(key, "0-0") for key in keys)),
            ("XREADGROUP", "GROUP", GROUP, "consumer", *block, "STREAMS", *keys, *[">"] * len(keys)),
        ]
        yield single(*self.rng.choice(commands))

    def rival(self):
        """Notices if a group delivers a later entry of one stream without an earlier entry of another."""
        first, second = self.rng.sample(self.keys.streams, 2)
        yield single("XADD", first, "*", "f", next(self.values))
        yield single("XADD", second, "*", "f", next(self.values))
        if self.rng.random() < 0.3:
            yield single("XREADGROUP", "GROUP", GROUP, "rival", "STREAMS", second, ">")

    def add_entries(self):
        yield self._atomically([("XADD", key, "*", "f", next(self.values)) for key in self._in_order(self.keys.streams, 1)])

    def read_entries(self):
        keys = self._in_order(self.keys.streams, 1)
        block = ("BLOCK", BLOCK_MS) if self.rng.random() < 0.75 else ()
        commands = [
            ("XLEN", keys[0]),
            ("XREAD", *block, "STREAMS", *keys, *(self.last_ids.get(key, "0-0") for key in keys)),
            ("XREAD", "BLOCK", BLOCK_MS, "STREAMS", *keys, *["$"] * len(keys)),
            ("XREADGROUP", "GROUP", GROUP, "consumer", *block, "STREAMS", *keys, *[">"] * len(keys)),
        ]
        yield single(*self.rng.choices(commands, [1, 3, 1, 3])[0])


@dataclasses.dataclass
class Mix:
    weights: dict  # by the name of a method of Generator
    depth: int = 4  # the length of the longest pipeline
    connections: int = 4
    draws: int = 8  # per connection


MIXES = {
    "pipelines": Mix({"one_key": 1}, depth=6, draws=16),
    "split commands": Mix({"split": 3, "one_key": 1}, depth=1),
    "transactions": Mix({"multi": 3, "watch": 1, "split": 1, "one_key": 3}),
    "bundles": Mix({"one_slot": 3, "multi": 1, "one_key": 3}, depth=8),
    "batches": Mix({"multi": 2, "split": 2, "declared": 1}, depth=6, connections=3),
    "scripts": Mix({"declared": 2, "undeclared": 2, "split": 1, "one_key": 3}),
    "lists": Mix({"push": 2, "pop": 5, "one_key": 1}, depth=3),
    "priorities": Mix({"routine_job": 1, "urgent_job": 1}, connections=3),
    "crowds": Mix({"push": 2, "any_job": 5, "urgent_job": 1}, depth=2, connections=6, draws=5),
    "timeouts": Mix({"moving_job": 1, "hasty_pop": 3}, depth=1, connections=3),
    "many streams": Mix({"add_entries": 1, "rival": 2, "read_all_streams": 3}, depth=2),
    "streams": Mix({"add_entries": 3, "read_entries": 5, "one_key": 1}, depth=3),
}
MIXES["everything"] = Mix({name: 1 for mix in MIXES.values() for name in mix.weights}, connections=5)
HOT_READS = Mix({"hot_read": 40, "one_key": 6, "multi": 1}, depth=1, connections=12, draws=40)


class Rounds:
    """Runs rounds on one set of keys. `connect` takes the number of a connection, and returns a harness.Client."""

    def __init__(self, keys, connect, wakes_with_one_stream):
        self.keys = keys
        self.connect = connect
        self.wakes_with_one_stream = wakes_with_one_stream
        self.clients = []

    def close(self):
        for client in self.clients:
            client.close()

    def run(self, mix, seed):
        """Returns the Recorder of each connection."""
        while len(self.clients) < mix.connections:
            self.clients.append(self.connect(len(self.clients)))
        self._empty_keys()
        workers = [harness.Worker(self._send_requests, number, mix, seed) for number in range(mix.connections)]
        recorders = [worker.finish() for worker in workers]
        self._read_keys(recorders[0])
        return recorders

    def _empty_keys(self):
        commands = [("DEL", key) for key in (*self.keys.all, *self.keys.idle_streams)]
        commands += [("XGROUP", "CREATE", key, GROUP, 0, "MKSTREAM") for key in (*self.keys.streams, *self.keys.idle_streams)]
        decode(self.clients[0].pipeline(commands), "Emptying the keys")

    def _send_requests(self, number, mix, seed):
        rng = random.Random("%s %d" % (seed, number))
        recorder = Recorder(chr(ord("A") + number), self.wakes_with_one_stream)
        generator = Generator(rng, self.keys, recorder)
        names = rng.choices(list(mix.weights), mix.weights.values(), k=mix.draws)
        requests = (request for name in names for request in getattr(generator, name)())
        while pipeline := list(itertools.islice(requests, rng.randint(1, mix.depth))):
            recorder.pipeline(self.clients[number], pipeline)
        return recorder

    def _read_keys(self, recorder):
        requests = [single("GET", key) for key in (*self.keys.strings, self.keys.neighbor)]
        requests += [single("LRANGE", key, 0, -1) for key in (*self.keys.lists, self.keys.moved)]
        for key in self.keys.streams:
            requests.append(single("XREAD", "STREAMS", key, "0-0"))
            requests.append(single("XREADGROUP", "GROUP", GROUP, "consumer", "STREAMS", key, ">"))
        recorder.pipeline(self.clients[0], requests)
