"""The clients of `./dev bench events`. Both sides use the same class, so they have the same pattern and patience.

A request waits for up to PATIENCE_S, and reconnects as often as necessary. A read is sent again after a lost connection.
A write is not, because it may have run, so it counts as an error. On Redis Cluster, the client also does what a cluster
library adds: it follows redirects, refreshes the slot's owner while it waits, and retries the replies in RETRIED. Through
the proxy, it is a standalone client, for which every error reply is an error.
"""

import collections
import contextlib
import itertools
import socket
import threading
import time

import harness
from harness import ConnectionClosed, ReplyError

PATIENCE_S = 30  # longer than a failover of Redis Cluster
INTERVAL_S = 0.04
WRITERS = 2  # for each shard, next to one reader
CONNECT_S, REFRESH_S, RETRY_S = 1, 0.5, 0.1
RETRIED = ("MOVED", "CLUSTERDOWN", "TRYAGAIN", "LOADING")  # the clients' slots never migrate, so there is no ASK
BROKEN = (OSError, ConnectionClosed)


class Failed(Exception):
    """A request failed. The argument is the error code, or the kind of connection error."""


class Client:
    """A client of one slot. `servers` are the nodes of a Redis Cluster, or one proxy."""

    def __init__(self, servers, key):
        self.servers, self.slot = collections.deque(servers), harness.slot_of(key)
        self.server = self.connection = self.redirect = self.last_error = None
        self.errors = collections.Counter()

    def request(self, *commands, read_only=False):
        """Returns the reply to the last command. Returns None and counts an error if the request fails."""
        deadline = time.monotonic() + PATIENCE_S
        try:
            while time.monotonic() < deadline:
                if self._connect() and (reply := self._attempt(commands, read_only, deadline)) is not None:
                    return reply
                self._disconnect()
                time.sleep(RETRY_S)
            raise Failed("timeout")
        except Failed as e:
            self.errors[e.args[0]] += 1
            return None

    def _attempt(self, commands, read_only, deadline):
        """Returns None if the request can be sent again."""
        try:
            self.connection.send(b"".join(harness.encode(*command) for command in commands))
            replies = [self._read(deadline) for _ in commands]
        except BROKEN:
            self._disconnect()
            if read_only:
                return None
            raise Failed("disconnected" if time.monotonic() < deadline else "timeout")
        error = next((reply for reply in replies if isinstance(reply, ReplyError)), None)
        if error and len(self.servers) > 1 and error.code in RETRIED:
            self.redirect = error.text.split()[-1] if error.code == "MOVED" else None
            return None
        if error:
            self.last_error = error.text
            raise Failed(error.code)
        return replies[-1]

    def _read(self, deadline):
        while True:
            try:
                return self.connection.read(REFRESH_S)
            except socket.timeout:
                if time.monotonic() > deadline or self._owner() not in (None, self.server):
                    raise

    def _owner(self):
        """Returns the server for the slot, or None if that is unknown."""
        if len(self.servers) == 1:
            return self.servers[0]
        address, self.redirect = self.redirect, None
        if not address:
            with contextlib.suppress(*BROKEN, ReplyError), self.servers[0].client(timeout=REFRESH_S) as c:
                ranges = c.ok("CLUSTER", "SLOTS")
                address = next(("%s:%d" % (r[2][0].decode(), r[2][1]) for r in ranges if r[0] <= self.slot <= r[1]), None)
        owner = next((server for server in self.servers if server.addr == address), None)
        if not owner:
            self.servers.rotate()
        return owner

    def _connect(self):
        if self.connection and self.connection.closed():
            self._disconnect()
        if not self.connection:
            self.server = self._owner()
            with contextlib.suppress(*BROKEN, ReplyError):
                self.connection = self.server and self.server.client(timeout=CONNECT_S)
        if self.connection:
            self.connection.timeout = PATIENCE_S
            self.connection.sock.settimeout(PATIENCE_S)
        return self.connection

    def _disconnect(self):
        if self.connection:
            self.connection.close()
        self.connection = None


class Stream(Client):
    """Sends one request at a time until it is stopped. A writer adds a new number to the set in each of its keys."""

    def __init__(self, servers, keys, read_only=False):
        super().__init__(servers, keys[0])
        self.keys, self.read_only = keys, read_only
        self.acknowledged = set()
        self.running = threading.Lock()  # hold it to suspend the stream
        self.waiting_since = None  # the start of the first request since the last success
        self.served_at = 0  # the start of the last successful request
        self.clock_from = self.longest_s = 0
        self.stopped = threading.Event()
        self.thread = harness.Worker(self._run)

    def commands(self, number):
        commands = [("SCARD", key) if self.read_only else ("SADD", key, number) for key in self.keys]
        return commands if len(commands) == 1 else [("MULTI",), *commands, ("EXEC",)]

    def _run(self):
        for number in itertools.count():
            with self.running:
                began = time.monotonic()
                self.waiting_since = self.waiting_since or began
                if self.request(*self.commands(number), read_only=self.read_only) is not None:
                    self.longest_s, self.waiting_since, self.served_at = self.stall_s(), None, began
                    self.acknowledged.add(b"%d" % number)
            if self.stopped.wait(INTERVAL_S):
                return

    def stall_s(self):
        """The longest time without a successful request, including the current wait."""
        since = self.waiting_since
        return max(self.longest_s, time.monotonic() - max(since, self.clock_from) if since else 0)

    def audit(self):
        """Returns the counts of a stopped stream, or None if its keys cannot be read.

        `lost`: acknowledged writes that a key lacks. `torn`: writes that only some of the keys have.
        """
        if self.read_only:
            return {}
        stored = [Client(self.servers, key).request(("SMEMBERS", key), read_only=True) for key in self.keys]
        if None in stored:
            return None
        complete = set.intersection(*map(set, stored))
        return {"lost": len(self.acknowledged - complete), "torn": len(set().union(*stored) - complete)}


class ExpiringStream(Stream):
    """Writes keys that expire within a second."""

    def commands(self, number):
        return [("SET", "%s:%d" % (self.keys[0], number), 1, "PX", 100 + number % 10 * 100)]

    def audit(self):
        return {}


class ScriptStream(Stream):
    """Writes to two keys with a script. Like a rate limiter, it also increments a counter that all such streams share."""

    SCRIPT = "redis.call('SADD', KEYS[1], ARGV[1]) redis.call('SADD', KEYS[2], ARGV[1]) return redis.call('INCR', KEYS[3])"

    def __init__(self, servers, keys, counter):
        self.counter = counter
        super().__init__(servers, keys)

    def commands(self, number):
        return [("EVAL", self.SCRIPT, 3, *self.keys, self.counter, number)]
