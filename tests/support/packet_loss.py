"""Drops the packets that reach the sockets of a child process. It needs no privileges, and lasts until they close."""

import contextlib
import ctypes
import os
import socket
import struct

PIDFD_GETFD = 438  # the number of the system call on every architecture
SO_ATTACH_FILTER = 26
BPF_RETURN = 0x06


def _sockets(pid):
    """Yields a duplicate of each socket of the process."""
    libc = ctypes.CDLL(None, use_errno=True)
    pidfd = os.pidfd_open(pid)
    try:
        for entry in os.scandir("/proc/%d/fd" % pid):
            try:
                if not os.readlink(entry.path).startswith("socket:"):
                    continue
                fd = libc.syscall(PIDFD_GETFD, pidfd, int(entry.name), 0)
                if fd < 0:
                    raise OSError(ctypes.get_errno(), "cannot borrow a socket of process %d" % pid)
            except OSError:
                if os.path.exists(entry.path):
                    raise
                continue  # the process has just closed it
            with socket.socket(fileno=fd) as sock:
                yield sock
    finally:
        os.close(pidfd)


def _drop_packets(sock):
    program = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))  # accepts 0 bytes of each packet
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))


def _peer_port(sock):
    try:
        return sock.getpeername()[1] if sock.family == socket.AF_INET else None
    except OSError:  # it listens, or is not connected
        return None


def drop_from(pid, port):
    """The process receives nothing more on its open connections to this port. What it sends still arrives."""
    for sock in _sockets(pid):
        if _peer_port(sock) == port:
            _drop_packets(sock)


def shut_down(pid, port):
    """Breaks the process's connections to this port, even those on which it receives nothing."""
    for sock in _sockets(pid):
        if _peer_port(sock) == port:
            with contextlib.suppress(OSError):  # the peer has just reset it
                sock.shutdown(socket.SHUT_RDWR)


def lose_host(server):
    """Stops a harness.Server, and makes its kernel ignore all peers. Only kill() can follow."""
    server.freeze()
    for sock in _sockets(server.proc.pid):
        _drop_packets(sock)
        # Otherwise, the socket would outlive the process, and swallow a new connection that has the same two ports.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
