"""Stand-in nodes, for a cluster that is too large to run on one host.

Each stand-in has its own loopback address, and its own ID, and describes the entire cluster in CLUSTER NODES. For any other
command, it repeats the reply that one real node gave. It stores no keys, and there is no cluster bus.
"""

import functools
import hashlib
import multiprocessing
import selectors
import socket

import harness


def node_id(index):
    return hashlib.sha1(b"%d" % index).hexdigest()


def cluster_nodes(addresses, shards):
    """Returns the node table of an attached cluster. Each address is host:port@bus. Those after the primaries are replicas, in shard order."""
    lines = []
    for index, address in enumerate(addresses):
        shard = index % shards
        slots = " %d-%d" % (harness.SLOTS * shard // shards, harness.SLOTS * (shard + 1) // shards - 1)
        role, slots = ("master,nofailover -", slots) if index < shards else ("slave,nofailover " + node_id(shard), "")
        lines.append("%s %s %s 0 0 %d connected%s\n" % (node_id(index), address, role, shard + 1, slots))
    return "".join(lines)


def as_seen_by(table, address):
    return table.replace(" %s " % address, " %s myself," % address)


class StandIns:
    """Serves `shards` primaries with one replica each from a child process. `sent.value` counts the bytes of node tables."""

    def __init__(self, shards, real):
        self.real, self.port = real, harness.free_port()
        self.hosts = ["127.1.%d.%d" % (index // 250, index % 250 + 1) for index in range(2 * shards)]
        self.addresses = ["%s:%d@%d" % (host, self.port, self.port + 1) for host in self.hosts]
        self.table = cluster_nodes(self.addresses, shards)
        self.sent, listening = multiprocessing.Value("q", lock=False), multiprocessing.Event()
        self.process = multiprocessing.Process(target=self._serve, args=[listening], daemon=True)
        self.process.start()
        assert listening.wait(60), "the stand-in nodes did not start"

    def close(self):
        self.process.kill()
        self.process.join()

    def _serve(self, listening):
        selector = selectors.DefaultSelector()
        for index, host in enumerate(self.hosts):
            selector.register(socket.create_server((host, self.port)), selectors.EVENT_READ, (index, None))
        listening.set()
        while True:
            for (sock, _, _, (index, unread)), _ in selector.select():
                if unread is None:
                    selector.register(sock.accept()[0], selectors.EVENT_READ, (index, bytearray()))
                elif not self._answer(sock, index, unread):
                    selector.unregister(sock)
                    sock.close()

    def _answer(self, sock, index, unread):
        """Returns False once the connection has ended. No argument may contain a line break."""
        try:
            received = sock.recv(65536)
            lines, replies = bytes(unread + received).split(b"\r\n"), []
            while len(lines) > 1 and len(lines) > (end := 2 * int(lines[0][1:]) + 1):
                replies.append(self._reply(index, tuple(lines[2:end:2])))
                del lines[:end]
            unread[:] = b"\r\n".join(lines)
            sock.sendall(b"".join(replies))
            return bool(received)
        except OSError:
            return False

    def _reply(self, index, words):
        if not words:  # an empty command has no reply
            return b""
        if words == (b"CLUSTER", b"NODES"):
            self.sent.value += len(self.table)
            text = as_seen_by(self.table, self.addresses[index]).encode()
            return b"$%d\r\n%s\r\n" % (len(text), text)
        if words == (b"CLUSTER", b"MYID"):
            return b"$40\r\n%s\r\n" % node_id(index).encode()
        if words[0] == b"INFO" and index >= len(self.hosts) // 2:
            return self._real_reply(words).replace(b"role:master\r\n", b"role:slave\r\n\n")  # of the same length
        return self._real_reply(words)

    @functools.cache
    def _real_reply(self, words):
        with self.real.client() as client:
            client(*words)
            return client.raw
