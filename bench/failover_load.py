"""The write load for `./dev bench failover`. One thread drives several connections per shard. Each connection pushes
numbered elements to its own list, so that every acknowledged write can be verified afterward.

A write is recorded as (time first sent, time of the reply). A rejected write is retried. A write with an unknown
outcome counts as an error and is not retried, because it could be applied twice.

A route selects the address for each shard. ProxyRoute uses a single address. ClusterRoute models an ideal cluster
client, which tries the shard's nodes in turn instead of waiting for a new slot map.
"""

import collections
import selectors
import socket
import time

import harness

INTERVAL_S = 0.005  # between the writes of one connection
RETRY_DELAY_S = 0.005  # before retrying a rejected write
REPLY_TIMEOUT_S = 0.1  # how long a cluster client waits for a reply
AVOID_S = 0.5  # before retrying a failed or unresponsive node
CONNECT_S = 0.05
DRAIN_TIMEOUT_S = 2.0
STEADY = 20  # writes per connection that show that a shard is available


class ProxyRoute:
    """Sends all writes to one proxy, regardless of failures behind it."""

    reply_timeout_s = None

    def __init__(self, port):
        self._address = (harness.HOST, port)

    def address(self, _shard):
        return self._address

    def served(self, shard, address):
        pass

    failed = served


class ClusterRoute:
    """Sends writes directly to the nodes. `shards` lists the ports of each shard, starting with the primary."""

    reply_timeout_s = REPLY_TIMEOUT_S

    def __init__(self, shards):
        self._ports = [list(ports) for ports in shards]
        self._current = [ports[0] for ports in shards]
        self._avoided = {}  # port -> time of the next attempt

    def address(self, shard):
        return harness.HOST, self._current[shard]

    def served(self, shard, address):
        self._current[shard] = address[1]
        self._avoided.pop(address[1], None)

    def failed(self, shard, address):
        """Marks a node as failed or unresponsive, and switches the shard to another node."""
        self._avoided[address[1]] = time.monotonic() + AVOID_S
        others = [port for port in self._ports[shard] if port not in self._avoided]
        if self._current[shard] == address[1] and others:
            self._current[shard] = others[0]

    def moved(self, shard, port):
        """Handles a MOVED redirect. Returns an address for this connection to probe, or None to use the shard's
        address.

        Only one connection at a time probes an avoided node, so that a frozen node cannot block all of them.
        """
        now = time.monotonic()
        if port not in self._avoided:
            self._current[shard] = port
            return None
        if now < self._avoided[port]:
            return None
        self._avoided[port] = now + AVOID_S
        return harness.HOST, port


class Writer:
    """One connection. `due` is the time of the next write or the deadline of the in-flight one, or None for never."""

    def __init__(self, load, shard, key):
        self.load, self.shard, self.key = load, shard, key
        self.element = 0
        self.began = None  # when the current element was first sent
        self.seen_errors = set()  # error kinds seen for the current element
        self.acknowledged, self.times = [], []
        self.sock = self.address = self.next_address = None
        self.in_flight = False
        self.due = 0.0
        self.reply = b""

    def on_timer(self, now):
        if self.in_flight:
            self.disconnect()
            self.load.route.failed(self.shard, self.address)
            self.abandon("silence", now)
        elif not self.load.stopping:
            self.send(now)
        else:
            self.due = None

    def send(self, now):
        self.began = self.began or now
        wanted = self.next_address or self.load.route.address(self.shard)
        self.next_address = None
        try:
            if self.sock is None or wanted != self.address:
                self.connect(wanted)
            self.sock.sendall(harness.encode("RPUSH", self.key, self.element))
        except OSError:
            self.disconnect()
            self.load.route.failed(self.shard, self.address)
            self.due = now + RETRY_DELAY_S
            return
        self.in_flight = True
        self.due = now + self.load.route.reply_timeout_s if self.load.route.reply_timeout_s else None

    def connect(self, address):
        """Opens a connection. A blocking connect is acceptable, because the local kernel completes the handshake."""
        self.disconnect()
        self.address = address
        self.sock = socket.create_connection(address, CONNECT_S)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.load.selector.register(self.sock, selectors.EVENT_READ, self)

    def disconnect(self):
        if self.sock is not None:
            self.load.selector.unregister(self.sock)
            self.sock.close()
        self.sock, self.reply = None, b""

    def on_readable(self, now):
        try:
            data = self.sock.recv(4096)
        except OSError:
            data = b""
        self.reply += data
        if not data:
            self.on_closed(now)
        elif self.reply.endswith(b"\r\n"):
            reply, self.reply, self.in_flight = self.reply.decode(), b"", False
            self.on_reply(reply, now)

    def on_closed(self, now):
        self.disconnect()
        self.load.route.failed(self.shard, self.address)
        if self.in_flight:
            self.abandon("closed", now)

    def on_reply(self, reply, now):
        code = reply[1:].split(None, 1)[0]
        if reply[0] == ":":
            self.acknowledged.append(self.element)
            self.times.append((self.began, now))
            self.load.route.served(self.shard, self.address)
            self.next(self.began + INTERVAL_S)
        elif code == "INDOUBT":
            self.abandon(code, now)
        elif code == "MOVED" and self.load.route.reply_timeout_s:
            self.next_address = self.load.route.moved(self.shard, int(reply.split()[2].rpartition(":")[2]))
            self.due = now if self.load.route.address(self.shard) != self.address else now + RETRY_DELAY_S
        else:
            self.count(code)
            self.due = now + RETRY_DELAY_S

    def count(self, kind):
        """Counts each kind of error once per write, regardless of retries."""
        if kind not in self.seen_errors:
            self.seen_errors.add(kind)
            self.load.errors[kind] += 1

    def abandon(self, kind, now):
        self.count(kind)
        self.in_flight = False
        self.next(now)

    def next(self, due):
        self.element += 1
        self.began, self.due = None, due
        self.seen_errors.clear()


class Load:
    """Runs the writers on a background thread until finish(). `keys` has one key per connection for each shard."""

    def __init__(self, route, keys):
        self.route = route
        self.errors = collections.Counter()
        self.selector = selectors.DefaultSelector()
        self.stopping = False
        self.writers = [Writer(self, shard, key) for shard, row in enumerate(keys) for key in row]
        began = time.monotonic()
        for i, writer in enumerate(self.writers):
            writer.due = began + INTERVAL_S * i / len(self.writers)
        self._worker = harness.Worker(self._run)

    def _run(self):
        last = None
        while last is None or (time.monotonic() < last and any(writer.in_flight for writer in self.writers)):
            if self.stopping and last is None:
                last = time.monotonic() + DRAIN_TIMEOUT_S
            dues = [writer.due for writer in self.writers if writer.due is not None]
            pause = min(dues, default=last or 0) - time.monotonic()
            for key, _ in self.selector.select(min(max(pause, 0), INTERVAL_S)):
                key.data.on_readable(time.monotonic())
            now = time.monotonic()
            for writer in self.writers:
                if writer.due is not None and writer.due <= now:
                    writer.on_timer(now)
        for writer in self.writers:
            if writer.in_flight:
                writer.abandon("no answer", now)
            writer.disconnect()
        self.selector.close()

    def served_since(self, moment, shards):
        """Returns whether every connection to these shards has completed STEADY writes since `moment`."""
        if self._worker.error:
            raise self._worker.error
        return all(len(writer.times) >= STEADY and writer.times[-STEADY][0] > moment for writer in self.writers if writer.shard in shards)

    def finish(self):
        self.stopping = True
        self._worker.finish()
