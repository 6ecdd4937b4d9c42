"""Hot restarts of a harness.Proxy, and a load generator that detects what its clients would notice."""

import re
import resource
import selectors
import socket
import subprocess
import time

import harness
import processes


def request_upgrade(proxy):
    """Runs `keyway-proxy --upgrade`, as `systemctl reload` does, and returns its result."""
    argv = [harness.bin_path("keyway-proxy"), "--upgrade", str(proxy.pid)]
    return subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=90 * harness.TIME_SCALE)


def follow(proxy, report):
    """Makes `proxy` refer to the process that the report of a hot restart names. Returns the old process."""
    old = proxy.proc
    old.expect_exit()
    proxy.proc = processes.adopt_successor(old, int(re.search(r"[Pp]rocess (\d+)", report)[1]))
    return old


def upgrade(proxy):
    """Restarts the proxy. Returns the old process, which may still be running."""
    result = request_upgrade(proxy)
    assert result.returncode == 0, result.stdout + proxy.log()[-3000:]
    return follow(proxy, result.stdout)


class Counter:
    """A connection that increments its own key, one request at a time."""

    def __init__(self, key):
        self.request = harness.encode("INCR", key)
        self.sock = None
        self.value = None  # unknown at first, and after a failure
        self.received = b""
        self.sent_at = time.monotonic()


class Load:
    """
    Keeps connections busy from a background thread. A request that fails or returns an unexpected value counts as an
    error. A closed connection is reopened, and the time until its next reply counts as that request's latency.
    """

    def __init__(self, port, connections):
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        self.port = port
        self.counters = [Counter("counter:%d" % i) for i in range(connections)]
        self.requests = self.errors = self.reconnects = 0
        self._longest = 0.0
        self._selector = selectors.DefaultSelector()
        self._closed = list(self.counters)
        self._stopping = False
        self._thread = harness.Worker(self._run)
        self.wait_for_all()

    def wait_for_all(self):
        """Waits until every connection has received another reply."""
        now = time.monotonic()
        harness.wait_until(lambda: all(c.sent_at > now for c in self.counters), 60, "a reply on every connection")

    def take_longest(self):
        """Returns the highest latency since the last call, in seconds."""
        longest, self._longest = self._longest, 0.0
        return longest

    def stop(self):
        self._stopping = True
        self._thread.finish()
        for counter in self.counters:
            if counter.sock:
                counter.sock.close()
        self._selector.close()

    def _connect(self):
        while self._closed:
            try:
                sock = socket.create_connection((harness.HOST, self.port))
            except OSError:
                return
            counter = self._closed.pop()
            counter.sock = sock
            self._selector.register(sock, selectors.EVENT_READ, counter)
            self._send(counter)

    def _send(self, counter):
        try:
            counter.sock.sendall(counter.request)
        except OSError:
            self._disconnected(counter)

    def _disconnected(self, counter):
        self._selector.unregister(counter.sock)
        counter.sock.close()
        counter.sock, counter.value, counter.received = None, None, b""
        self._closed.append(counter)
        self.errors += 1
        self.reconnects += 1

    def _receive(self, counter):
        try:
            data = counter.sock.recv(4096)
        except OSError:
            data = b""
        if not data:
            return self._disconnected(counter)
        counter.received += data
        if not counter.received.endswith(b"\r\n"):
            return
        value = int(counter.received[1:]) if counter.received.startswith(b":") else None
        self.errors += value is None or (counter.value is not None and value != counter.value + 1)
        self.requests += 1
        now = time.monotonic()
        self._longest = max(self._longest, now - counter.sent_at)
        counter.value, counter.received, counter.sent_at = value, b"", now
        self._send(counter)

    def _run(self):
        while not self._stopping:
            self._connect()
            for key, _ in self._selector.select(0.005):
                self._receive(key.data)
