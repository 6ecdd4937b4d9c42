"""Thousands of clients in one thread, for `./dev bench contention`."""

import resource
import selectors
import time

import harness


def allow_many_connections():
    """Call this before the servers start, because they inherit the limit."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


class Crowd:
    """Each client has one request in flight. request(number) returns the commands that a client sends in one write."""

    def __init__(self, system, count, request):
        self.selector, self.clients = selectors.DefaultSelector(), []
        self.unread = {}  # the number of replies that each client waits for
        for number in range(count):
            client, commands = system.connect(number), request(number)
            client.ok("PING")
            self.clients.append(client)
            frames = b"".join(harness.encode(*command) for command in commands)
            self.selector.register(client.sock, selectors.EVENT_READ, (client, frames, len(commands)))

    def close(self):
        self.selector.close()
        for client in self.clients:
            client.close()

    def start(self):
        for key in self.selector.get_map().values():
            self._send(*key.data)

    def _send(self, client, frames, count):
        client.send(frames)
        self.unread[client] = count

    def run(self, seconds):
        """Repeats the requests for this long, and waits for the last replies. Returns their number, or raises ReplyError."""
        finished, deadline = 0, time.monotonic() + seconds
        while self.unread:
            ready = self.selector.select(120)
            if not ready:
                raise TimeoutError("%d clients got no reply" % len(self.unread))
            for key, _ in ready:
                if self._receive(key.data[0]):
                    finished += 1
                    if time.monotonic() < deadline:
                        self._send(*key.data)
        return finished

    def _receive(self, client):
        """Returns True if the request has finished. It must not block on EXEC when only QUEUED has arrived."""
        while True:
            reply = client.read()
            if isinstance(reply, harness.ReplyError):
                raise reply
            self.unread[client] -= 1
            if not self.unread[client]:
                del self.unread[client]
                return True
            if len(client.buf) == client.pos:
                return False
