#!/usr/bin/python3
"""
Stands in for a new proxy that fails during the handover. It reports that it is ready, and receives one client without
acknowledging it. It then exits, or hangs if a file named "hang" is next to it. See proxy/restart/format.h.
"""

import os
import select
import signal
import socket
import struct
import sys


def send(sock, *args):
    body = b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args)
    sock.sendall(struct.pack("I", len(body)) + body)


def receive(sock):
    """Returns the type of the next message and its descriptors."""
    head, fds, _, _ = socket.recv_fds(sock, 4, 1, socket.MSG_WAITALL)
    return sock.recv(struct.unpack("I", head)[0], socket.MSG_WAITALL).split(b"\r\n")[2], fds


def main():
    control = socket.socket(fileno=3)
    send(control, b"HELLO", b"%d" % os.getpid(), b"fake")
    send(control, b"READY", b"1")
    socks, kind = [control], None
    while kind != b"CLIENT":
        kind, fds = receive(select.select(socks, [], [])[0][0])
        if kind == b"LANE":
            socks.append(socket.socket(fileno=fds[0]))
    if os.path.exists(os.path.join(os.path.dirname(sys.argv[0]), "hang")):
        signal.pause()


if __name__ == "__main__":
    main()
