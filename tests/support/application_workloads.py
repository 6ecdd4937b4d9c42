"""The workloads of application_load.py. Each checks its replies while it runs, and its data at the end.

A workload has one instance, which all of its clients share. `rounds()` is the program of one client, and yields after each
unit of work. A request that gets an error reply raises RequestFailed, which the load has already judged. A workload only
notes whether that request may have run.
"""

import collections
import contextlib
import itertools
import socket
import threading
import time
import uuid

import harness

PLAYERS = 8  # of each client
EXPIRY_MS = 4 * 10**12
BALLAST_BYTES = 600000  # Keyway does not move a slot with such a key to the shard of the others.
MESSAGE_TIMEOUT_S = 30

SCORE = "return {redis.call('INCR', KEYS[1]), redis.call('ZINCRBY', KEYS[2], 1, ARGV[1])}"
# A limiter whose windows end during its calls, and one that reads the time before it uses undeclared keys.
WINDOW = """
for _, key in ipairs(KEYS) do
  if redis.call('EXISTS', key) == 0 then redis.call('SET', key, 0, 'PX', 5) end
end
for _, key in ipairs(KEYS) do
  redis.call('INCR', key)
  if redis.call('PTTL', key) == -1 then return 0 end
end
return 1"""
BUCKET = """
local now, counts = redis.call('TIME'), {}
for i, key in ipairs(ARGV) do counts[i] = redis.call('HINCRBY', key, 'calls', 1) end
for _, key in ipairs(ARGV) do redis.call('HSET', key, 'time', now[1] .. '.' .. now[2]) end
return counts"""

# The monotonic times at which a client has sent a request, and has received its reply.
Span = collections.namedtuple("Span", "sent received")


class RequestFailed(Exception):
    def __init__(self, is_in_doubt):
        super().__init__()
        self.is_in_doubt = is_in_doubt


class Disconnected(Exception):
    """The proxy has closed the connection. The next request opens another."""


class Tally:
    """The expected value of a counter that one client at a time increments. Every transaction keeps its copies equal."""

    def __init__(self, load, name):
        self.load, self.name = load, name
        self.increments = []  # the span of each
        self.in_doubt = 0

    def increment(self, connection, commands, **options):
        """Returns True if the commands have run. The last reply must be nil, or have the new value of each copy."""
        try:
            reply = connection.pipeline(commands, **options)[-1]
        except RequestFailed as failure:
            self.in_doubt += failure.is_in_doubt
            return False
        if reply is None:
            return False
        results = reply if isinstance(reply, list) else [reply]
        self.compare([int(result) - 1 for result in results if result != b"OK"])
        self.increments.append(connection.span)
        return True

    def compare(self, copies):
        """Checks the stored values, and then expects those."""
        values, expected = [int(value or 0) for value in copies], len(self.increments)
        surplus, lost = max(values[0] - expected, 0), self.increments[values[0] :]
        if len(set(values)) > 1:
            self.load.fail("a transaction on %s was torn: %r" % (self.name, values))
        elif surplus > self.in_doubt:
            self.load.fail("a write was repeated: %s is %d instead of %d" % (self.name, values[0], expected))
        elif not all(self.load.may_lose(span) for span in lost):
            self.load.fail("a write was lost: %s is %d instead of %d" % (self.name, values[0], expected))
        self.load.count("lost", len(lost))
        self.in_doubt = max(self.in_doubt - surplus, 0)
        self.increments = self.increments[: values[0]] + [Span(time.monotonic(), time.monotonic())] * surplus


class Workload:
    def __init__(self, load, name):
        self.load, self.name = load, name
        self.prefix = load.prefix + name + ":"

    def prepare(self, client):
        """Runs before the clients start."""

    def check(self, client):
        """Runs after the clients have stopped."""

    def distant_keys(self, name):
        """Returns three keys, which are on different shards if there are three."""
        tags = {}
        for number in itertools.count():
            tag = "{%s%d}" % (self.prefix, number)
            tags.setdefault(harness.slot_of(tag) * 3 // harness.SLOTS, tag)
            if len(tags) == 3:
                return [tag + name for tag in tags.values()]

    def keep_keys_distant(self, client):
        for key in self.distant_keys("ballast"):
            client.ok("SETRANGE", key, BALLAST_BYTES, "x")


class Leaderboard(Workload):
    """Increments a player's counter and score in a MULTI."""

    def prepare(self, client):
        self.board, self.tallies = self.prefix + "board", {}

    def commands(self, player):
        return [("MULTI",), ("INCR", self.prefix + player), ("ZINCRBY", self.board, 1, player), ("EXEC",)]

    def rounds(self, number, connection):
        players = ["%d-%d" % (number, index) for index in range(PLAYERS)]
        self.tallies.update({player: Tally(self.load, self.prefix + player) for player in players})
        for player in itertools.cycle(players):
            self.tallies[player].increment(connection, self.commands(player))
            yield

    def check(self, client):
        for player, tally in self.tallies.items():
            tally.compare([client.ok("GET", self.prefix + player), client.ok("ZSCORE", self.board, player)])


class ScriptedLeaderboard(Leaderboard):
    def commands(self, player):
        return [("EVAL", SCORE, 2, self.prefix + player, self.board, player)]


class Watch(Workload):
    """All clients read and rewrite three totals under WATCH. Each also counts its own commits, so a missed conflict shows."""

    def prepare(self, client):
        self.totals, self.tallies = self.distant_keys("total"), {}
        self.keep_keys_distant(client)
        for key in self.totals:
            client.ok("SET", key, 0, "PXAT", EXPIRY_MS)

    def rounds(self, number, connection):
        own = self.distant_keys("commits%d" % number)[0]
        tally = self.tallies[own] = Tally(self.load, own)
        while not self.load.is_stopping():
            with contextlib.suppress(Disconnected, RequestFailed):
                total = int(connection.pipeline([("UNWATCH",), ("WATCH", *self.totals), ("GET", self.totals[0])])[-1])
                writes = [("SET", key, total + 1, "KEEPTTL") for key in self.totals]
                if tally.increment(connection, [("MULTI",), *writes, ("INCR", own), ("EXEC",)], resends=False):
                    yield

    def check(self, client):
        for own, tally in self.tallies.items():
            tally.compare([client.ok("GET", own)])
        commits = sum(len(tally.increments) for tally in self.tallies.values())
        stored = [(client.ok("GET", key), client.ok("PEXPIRETIME", key)) for key in self.totals]
        if stored != [(b"%d" % commits, EXPIRY_MS)] * 3:
            self.load.fail("the watched totals and their expiry times are %r after %d commits" % (stored, commits))


class Limiters(Workload):
    def prepare(self, client):
        self.buckets = []
        self.keep_keys_distant(client)

    def rounds(self, number, connection):
        windows, buckets = self.distant_keys("window"), self.distant_keys("bucket%d" % number)
        tally = Tally(self.load, buckets[0])
        self.buckets.append((buckets, tally))
        while True:
            with contextlib.suppress(RequestFailed):
                if connection.call("EVAL", WINDOW, len(windows), *windows) != 1:
                    self.load.fail("a limiter's counter has lost its TTL")
            tally.increment(connection, [("EVAL", BUCKET, 0, *buckets)])
            yield

    def check(self, client):
        for buckets, tally in self.buckets:
            tally.compare([client.ok("HGET", key, "calls") for key in buckets])


class Queues(Workload):
    """Each client pushes to three lists, and has a consumer that blocks on all of them through another proxy."""

    def prepare(self, client):
        self.queues = self.distant_keys("jobs")
        self.pushes = {}  # the span of each job's acknowledged push, or None if it is in doubt
        self.deliveries = []  # (job, span)

    def rounds(self, number, connection):
        self.load.start_thread(self.consume, number + 1)
        for index, queue in enumerate(itertools.cycle(self.queues)):
            job = b"%d-%d" % (number, index)
            try:
                connection.call("LPUSH", queue, job)
                self.pushes[job] = connection.span
            except RequestFailed as failure:
                if failure.is_in_doubt:
                    self.pushes[job] = None
            yield

    def consume(self, connection):
        while not self.load.is_stopping():
            with contextlib.suppress(RequestFailed):
                if reply := connection.call("BRPOP", *self.queues, 1, blocks=True):
                    self.deliveries.append((reply[1], connection.span))
                    self.load.count("jobs")

    def check(self, client):
        """If a crash loses a pop, its job is delivered again."""
        copies = collections.Counter(job for queue in self.queues for job in client.ok("LRANGE", queue, 0, -1))
        copies.update(job for job, _ in self.deliveries)
        uncertain_pops = collections.Counter(job for job, span in self.deliveries if self.load.may_lose(span))
        for job, count in copies.items():
            if count - uncertain_pops[job] > (job in self.pushes):
                self.load.fail("job %s was repeated, or its push was rejected: it has %d copies" % (job.decode(), count))
            self.load.count("redelivered", count - 1)
        for job, span in self.pushes.items():
            if span and not copies[job]:
                self.load.count("lost")
                if not self.load.may_lose(span):
                    self.load.fail("job %s was lost" % job.decode())


class Subscriber:
    """Must get each message once and in its channel's order, unless its connection closes."""

    def __init__(self, load, connection, channels):
        self.load, self.connection, self.channels = load, connection, channels
        self.subscribe()

    def subscribe(self):
        self.connection.pipeline([("SUBSCRIBE", channel) for channel in self.channels])
        self.latest = dict.fromkeys(self.channels, -1)
        self.optional = set()  # the messages whose PUBLISH has failed, or that the crash may have dropped

    def expect(self, number, span, failed=()):
        self.optional |= {(channel, number) for channel in failed}
        missing = {(channel, number) for channel in self.channels} - self.optional
        deadline = time.monotonic() + MESSAGE_TIMEOUT_S * harness.TIME_SCALE
        while missing:
            try:
                _, channel, text = self.connection.read(timeout=1)
                self.receive(channel, int(text), missing)
            except Disconnected:
                self.subscribe()
                return
            except (harness.ConnectionClosed, ConnectionError):
                if not self.load.is_disturbed(Span(span.sent, time.monotonic())):
                    raise
                self.connection.close()
                self.subscribe()
                return
            except socket.timeout:
                if self.load.crash_drops_messages and self.load.is_disturbed(span):
                    self.optional |= missing
                    return
                assert time.monotonic() < deadline, "a subscriber has missed %r" % missing

    def receive(self, channel, number, missing):
        message = channel, number
        if number <= self.latest[channel] or message not in missing | self.optional:
            self.load.fail("a subscriber got the message %r after number %d" % (message, self.latest[channel]))
        self.latest[channel] = number
        missing.discard(message)
        self.load.count("messages")


class PubSub(Workload):
    """Each client publishes to channels with three prefixes, and subscribes to them through another proxy."""

    def channels(self, number):
        return [("%s:%s%d" % (prefix, self.prefix, number)).encode() for prefix in "abc"]

    def rounds(self, number, connection):
        channels = self.channels(number)
        with self.load.connection(number + 1) as other:
            subscriber = Subscriber(self.load, other, channels)
            for message in itertools.count():
                began = time.monotonic()
                failed = set(channels)
                for channel in channels:
                    with contextlib.suppress(RequestFailed):
                        connection.call("PUBLISH", channel, message)
                        failed.remove(channel)
                subscriber.expect(message, Span(began, time.monotonic()), failed)
                yield


class Locks(Workload):
    """All clients compete for one lock, and increment a fenced counter while they hold it."""

    def prepare(self, client):
        self.lock, self.counter = self.prefix + "lock", self.prefix + "counter"
        self.tally, self.token = Tally(self.load, self.counter), 0
        self.is_held = threading.Lock()

    def rounds(self, number, connection):
        while not self.load.is_stopping():
            owner = uuid.uuid4().hex
            token = connection.call("LOCK", "ACQUIRE", self.lock, "OWNER", owner, "PX", 600000, "WAIT", 5000, "REQ", owner, blocks=True)
            if token is None:
                continue
            self.hold(connection, token)
            if connection.call("LOCK", "RELEASE", self.lock, "OWNER", owner, "REQ", owner + "-release") != 1:
                self.load.fail("the holder of token %d has lost its lock" % token)
            yield

    def hold(self, connection, token):
        assert self.is_held.acquire(blocking=False), "token %d was granted while the holder of %d had the lock" % (token, self.token)
        try:
            assert token > self.token, "token %d was granted after %d" % (token, self.token)
            self.token = token
            self.tally.increment(connection, [("FENCED", self.lock, token, "INCR", self.counter)])
        finally:
            self.is_held.release()

    def check(self, client):
        self.tally.compare([client.ok("GET", self.counter)])


WORKLOADS = {
    "multi": Leaderboard,
    "script": ScriptedLeaderboard,
    "watch": Watch,
    "limiter": Limiters,
    "queue": Queues,
    "pubsub": PubSub,
    "lock": Locks,
}
