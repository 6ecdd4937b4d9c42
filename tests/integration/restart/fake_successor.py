#!/usr/bin/python3
"""
Stands in for a new proxy that fails during the handover. It reports that it is ready, and receives one client without
acknowledging it. It then exits, or hangs if a file named "hang" is next to it. With a file named "slow", it acknowledges
four clients per second instead, and exits before the commit. With a file named "pause" as well, it stops the old process
for six seconds before its first acknowledgment. See proxy/restart/format.h.
"""

import os
import select
import signal
import socket
import struct
import sys
import time


def send(sock, *args):
    body = b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args)
    sock.sendall(struct.pack("I", len(body)) + body)


def receive(sock):
    """Returns the type of the next message and its descriptors."""
    head, fds, _, _ = socket.recv_fds(sock, 4, 1, socket.MSG_WAITALL)
    return sock.recv(struct.unpack("I", head)[0], socket.MSG_WAITALL).split(b"\r\n")[2], fds


def has_file(name):
    return os.path.exists(os.path.join(os.path.dirname(sys.argv[0]), name))


def pause_parent():
    os.kill(os.getppid(), signal.SIGSTOP)
    time.sleep(6)
    os.kill(os.getppid(), signal.SIGCONT)


def main():
    control = socket.socket(fileno=3)
    send(control, b"HELLO", b"%d" % os.getpid(), b"fake")
    send(control, b"READY", b"1")
    socks, kind = [control], None
    last_kind = b"COMMIT" if has_file("slow") else b"CLIENT"
    must_pause = has_file("pause")
    while kind != last_kind:
        sock = select.select(socks, [], [])[0][0]
        kind, fds = receive(sock)
        if kind == b"LANE":
            socks.append(socket.socket(fileno=fds[0]))
        elif kind == b"CLIENT" and has_file("slow"):
            if must_pause:
                pause_parent()
                must_pause = False
            time.sleep(0.25)
            send(sock, b"ACK")
    if has_file("hang"):
        signal.pause()


if __name__ == "__main__":
    main()
