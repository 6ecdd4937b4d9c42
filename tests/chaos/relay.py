"""An in-process TCP relay in front of each metadata node's Raft port, for partition tests without privileges.

The relay identifies the source of a connection by looking up the process that owns the peer socket. It can then drop
the traffic between two nodes in one direction or both.
"""

import os
import socket
import struct
import threading

HOST = "127.0.0.1"
CHUNK = 1 << 18


NETLINK_SOCK_DIAG, DIAG_BY_FAMILY, REQUEST = 4, 20, 1  # linux/netlink.h, linux/sock_diag.h


def inode_of(port, peer_port):
    """Returns the inode of the loopback socket on `port` that is connected to `peer_port`, or 0 if there is none.

    Uses a sock_diag lookup, because listing all sockets during a parallel test run takes longer than an election.
    """
    address = socket.inet_aton(HOST) + bytes(12)
    request = struct.pack("=BBBxI", socket.AF_INET, socket.IPPROTO_TCP, 0, 0xFFFFFFFF)
    request += struct.pack("!HH", port, peer_port) + address + address + struct.pack("=III", 0, 0xFFFFFFFF, 0xFFFFFFFF)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as s:
        s.send(struct.pack("=IHHII", 16 + len(request), DIAG_BY_FAMILY, REQUEST, 1, 0) + request)
        response = s.recv(4096)
    _, kind = struct.unpack_from("=IH", response)
    return struct.unpack_from("=I", response, 16 + 68)[0] if kind == DIAG_BY_FAMILY else 0


def owner_of(port, peer_port, pids):
    """Returns the process in `pids` that owns the socket, or None."""
    name = "socket:[%d]" % inode_of(port, peer_port)
    for pid in pids:
        try:
            for fd in os.listdir("/proc/%d/fd" % pid):
                try:
                    if os.readlink("/proc/%d/fd/%s" % (pid, fd)) == name:
                        return pid
                except OSError:
                    continue
        except OSError:
            continue
    return None


def shut(sock):
    try:
        sock.shutdown(socket.SHUT_RDWR)
    except OSError:
        pass


class Relay:
    """Forwards Raft connections. A partition silently drops bytes, and healing it closes the affected connections.

    `ports` maps each node ID to its real Raft port, and `pids()` maps it to its current process ID. `listen_ports` maps
    it to the relay port to use in `peers`.
    """

    def __init__(self, ports, pids):
        self.ports, self.pids = ports, pids
        self.cuts = frozenset()  # blocked (from, to) routes
        self.pairs = {}  # (downstream, upstream) sockets -> (from, to)
        self.lock = threading.Lock()
        self.lost_bytes = 0
        self.listeners = {node: socket.create_server((HOST, 0), backlog=64) for node in ports}
        self.listen_ports = {node: listener.getsockname()[1] for node, listener in self.listeners.items()}
        for node, listener in self.listeners.items():
            threading.Thread(target=self._accept, args=(node, listener), daemon=True).start()

    def cut(self, *routes):
        """Replaces the set of blocked (from, to) routes."""
        with self.lock:
            healed = self.cuts - frozenset(routes)
            self.cuts = frozenset(routes)
            broken = [pair for pair, (a, b) in self.pairs.items() if (a, b) in healed or (b, a) in healed]
        for pair in broken:
            for sock in pair:
                shut(sock)

    def isolate(self, node):
        self.cut(*[route for other in self.ports if other != node for route in ((node, other), (other, node))])

    def close(self):
        for listener in self.listeners.values():
            shut(listener)
            listener.close()
        with self.lock:
            pairs = list(self.pairs)
        for pair in pairs:
            for sock in pair:
                shut(sock)

    def _source(self, downstream):
        nodes = {pid: node for node, pid in self.pids().items()}
        return nodes.get(owner_of(downstream.getpeername()[1], downstream.getsockname()[1], nodes))

    def _accept(self, target, listener):
        while True:
            try:
                downstream, _ = listener.accept()
            except OSError:
                return
            threading.Thread(target=self._connect, args=(target, downstream), daemon=True).start()

    def _connect(self, target, downstream):
        try:
            source = self._source(downstream)
            upstream = socket.create_connection((HOST, self.ports[target]), 2)
        except OSError:
            downstream.close()
            return
        for sock in (downstream, upstream):
            sock.settimeout(None)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        pair = (downstream, upstream)
        with self.lock:
            self.pairs[pair] = (source, target)
        back = threading.Thread(target=self._forward, args=(pair, upstream, downstream, (target, source)), daemon=True)
        back.start()
        self._forward(pair, downstream, upstream, (source, target))
        back.join()
        with self.lock:
            del self.pairs[pair]
        downstream.close()
        upstream.close()

    def _forward(self, pair, sock, to, route):
        try:
            while True:
                data = sock.recv(CHUNK)
                if not data:
                    break
                if route in self.cuts:
                    self.lost_bytes += len(data)
                else:
                    to.sendall(data)
        except OSError:
            pass
        for each in pair:
            shut(each)
