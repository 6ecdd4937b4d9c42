"""The clients of `./dev bench events --busy`. Each has one request in flight at all times, for a random shard.

Every write appends a sequence number to a list of its client, so the data shows what was lost, doubled or reordered.
A client never sends a write again. On Redis Cluster, it does what a cluster library adds: see events_load.py.
"""

import collections
import random
import selectors
import socket
import time

import events_load
import harness

CLIENTS = 50
BOARD = "board"
LIMITER = """
local calls = redis.call('INCR', KEYS[1])
if calls == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end
return redis.call('RPUSH', KEYS[2], ARGV[1])"""


def plain(log, number):
    return [("RPUSH", log, number)]


def limiter(log, number):
    return [("EVAL", LIMITER, 2, log + ":window", log, number)]


def leaderboard(log, number):
    return [("MULTI",), ("ZINCRBY", BOARD, 1, log), ("RPUSH", log, number), ("EXEC",)]


class Client:
    def __init__(self, logs):
        self.logs = logs  # one for each shard
        self.sockets = {}  # by server
        self.number = 0
        self.log = self.server = None  # of the request in flight; without a server, it waits to be sent
        self.reply = b""
        self.since = self.served_at = 0
        self.outcomes = {log: {} for log in logs}  # "OK" or the error code, by number


class Load:
    """`route` returns the server for a shard's number, or None while that is unknown."""

    def __init__(self, cluster, workload, route, is_cluster_client):
        self.workload, self.route, self.is_cluster_client = workload, route, is_cluster_client
        shards = range(cluster.primaries)
        self.clients = [Client([cluster.key(shard, "log%d" % i, n=i) for shard in shards]) for i in range(CLIENTS)]
        self.selector = selectors.DefaultSelector()
        self.errors, self.messages = collections.Counter(), set()
        self.requests, self.longest_s = 0, 0
        self.is_sending = True

    # ----------------------------------------------------------------------------------------------------- requests

    def _owner(self, client):
        return self.route(client.logs.index(client.log))

    def _disconnect(self, client):
        sock = client.sockets.pop(client.server)
        self.selector.unregister(sock)
        sock.close()

    def _send(self, client):
        server = self._owner(client)
        try:
            if server and server not in client.sockets:
                client.sockets[server] = server.client(timeout=events_load.RETRY_S).sock
                self.selector.register(client.sockets[server], selectors.EVENT_READ, (client, server))
        except (*events_load.BROKEN, harness.ReplyError):
            return
        if server:
            client.server, client.reply = server, b""
            client.sockets[server].sendall(b"".join(harness.encode(*command) for command in self.workload(client.log, client.number)))

    def _begin(self, client):
        client.log, client.server, client.since = random.choice(client.logs), None, time.monotonic()
        client.number += 1
        self._send(client)

    def _finish(self, client, outcome):
        now = time.monotonic()
        client.outcomes[client.log][client.number] = outcome
        self.requests += 1
        self.longest_s = max(self.longest_s, now - client.since)
        if outcome == "OK":
            client.served_at = client.since
        else:
            self.errors[outcome] += 1
        client.log = client.server = None
        if self.is_sending:
            self._begin(client)

    def _receive(self, client, server):
        try:
            data = client.sockets[server].recv(65536)
        except (ConnectionError, socket.timeout):
            data = b""
        if not data:
            waiting_on, client.server = client.server, server
            self._disconnect(client)
            client.server = waiting_on
            if waiting_on is server:
                self._finish(client, "disconnected")
            return
        client.reply += data
        last_line = client.reply[:-2].rpartition(b"\n")[2].decode() if client.reply.endswith(b"\r\n") else ""
        code = last_line[1:].partition(" ")[0]
        if last_line.startswith(":"):  # every workload ends with RPUSH
            self._finish(client, "OK")
        elif last_line.startswith("-") and self.is_cluster_client and code in events_load.RETRIED:
            client.server = None
        elif last_line.startswith("-"):
            self.messages.add(last_line[1:])
            self._finish(client, code)

    def _check_waiting(self):
        for client in self.clients:
            if not client.log:
                if self.is_sending:
                    self._begin(client)
            elif not client.server:
                self._send(client)
            elif self._owner(client) not in (None, client.server):
                self._disconnect(client)
                self._finish(client, "disconnected")

    def run_until(self, is_done, seconds=60):
        deadline, check_at = time.monotonic() + seconds, 0
        while True:
            if (now := time.monotonic()) >= check_at:
                self._check_waiting()
                if is_done():
                    return
                assert now < deadline, "Some clients were not served within %d seconds." % seconds
                check_at = now + 0.02
            for key, _ in self.selector.select(0.02):
                if key.data[0].sockets.get(key.data[1]) is key.fileobj:
                    self._receive(*key.data)

    def run_for(self, seconds):
        until = time.monotonic() + seconds
        self.is_sending = True
        self.run_until(lambda: time.monotonic() >= until)

    def run_until_served(self):
        now = time.monotonic()
        self.run_until(lambda: all(client.served_at > now for client in self.clients))

    def pause(self):
        self.is_sending = False
        self.run_until(lambda: not any(client.log for client in self.clients))

    # -------------------------------------------------------------------------------------------------------- audit

    def audit(self):
        """Compares the data with the replies so far, and then deletes it. Call it while the load is paused."""
        found, lengths = collections.Counter(), {}
        for shard in range(len(self.clients[0].logs)):
            with self.route(shard).client() as c:
                for client in self.clients:
                    log = client.logs[shard]
                    numbers, outcomes = [int(number) for number in c.ok("LRANGE", log, 0, -1)], client.outcomes[log]
                    present = set(numbers)
                    lengths[log] = len(numbers)
                    found["doubled"] += len(numbers) - len(present)
                    found["reordered"] += sum(first > second for first, second in zip(numbers, numbers[1:]))
                    found["lost"] += sum(outcome == "OK" and number not in present for number, outcome in outcomes.items())
                    found["denied"] += sum(outcomes.get(number) not in ("OK", "INDOUBT", "disconnected") for number in present)
                    outcomes.clear()
                    c.ok("DEL", log)
        if self.workload is leaderboard:
            with self.route(0).client() as c:
                scores = c.ok("ZMSCORE", BOARD, *lengths)
                found["torn"] += sum(abs(int(score or 0) - length) for score, length in zip(scores, lengths.values()))
                c.ok("DEL", BOARD)
        return found
