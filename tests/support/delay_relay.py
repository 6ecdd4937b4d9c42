"""A TCP relay that adds latency in front of a node."""

import contextlib
import queue
import socket
import threading
import time

import harness


class DelayRelay:
    """Listens on a free port, and forwards to `port` after `seconds` in each direction. Bytes wait while `is_open` is clear."""

    def __init__(self, port, seconds):
        self.port, self.seconds = port, seconds
        self.is_open = threading.Event()
        self.is_open.set()
        self.trigger = None
        self.listener = socket.create_server((harness.HOST, 0))
        threading.Thread(target=self.accept, daemon=True).start()

    def hold_from(self, text):
        """Clears `is_open` when `text` next arrives."""
        self.trigger = text

    def delay_of(self, data):
        return self.seconds

    def accept(self):
        while True:
            try:
                near = self.listener.accept()[0]
                far = socket.create_connection((harness.HOST, self.port))
            except OSError:  # the node has stopped, so the test is over
                return
            for source, target in ((near, far), (far, near)):
                source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                chunks = queue.SimpleQueue()  # lets chunks overlap, as on a long link, instead of adding up their delays
                threading.Thread(target=self.receive, args=(source, chunks), daemon=True).start()
                threading.Thread(target=self.send, args=(target, chunks), daemon=True).start()

    def receive(self, source, chunks):
        """Queues each chunk with the time when it is due. An empty chunk ends the stream."""
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                chunks.put((time.monotonic() + self.delay_of(data), data))
        chunks.put((0, b""))

    def send(self, target, chunks):
        with contextlib.suppress(OSError):
            for due, data in iter(chunks.get, (0, b"")):
                if (trigger := self.trigger) and trigger in data:
                    self.trigger = None
                    self.is_open.clear()
                time.sleep(max(0, due - time.monotonic()))
                self.is_open.wait()
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)


def announce_relays(cluster, relays):
    """Takes a relay for some of the nodes. The proxies, the metadata nodes and the replicas then reach those nodes through it."""
    ports = {node.port: relay.listener.getsockname()[1] for node, relay in relays.items()}

    def follows(node):
        link = node.info("replication")
        is_linked = link["role"] == "master" or (int(link["master_port"]) not in ports and link["master_link_status"] == "up")
        return is_linked and all(b":%d@" % port in node("CLUSTER", "NODES") for port in ports.values())

    with cluster.fast_gossip():
        for node in relays:
            node("CONFIG", "SET", "cluster-announce-port", ports[node.port])
        harness.wait_until(lambda: all(map(follows, cluster.nodes)), 90, "the ports of the relays")
