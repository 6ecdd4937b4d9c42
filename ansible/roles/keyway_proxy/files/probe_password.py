#!/usr/bin/python3
"""probe_password.py HOST PORT tcp|tls: prints "open" if the proxy's default user needs no password, and otherwise why not."""

import socket
import ssl
import sys

TIMEOUT_S = 10


def ping(host: str, port: int, uses_tls: bool) -> bytes:
    connection = socket.create_connection((host, port), TIMEOUT_S)
    if uses_tls:
        # The probe sends no secret, so it need not verify the proxy.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        connection = context.wrap_socket(connection)
    with connection, connection.makefile("rb") as replies:
        connection.sendall(b"PING\r\n")
        return replies.readline()


def main(host: str, port: str, transport: str) -> None:
    try:
        reply = ping(host, int(port), transport == "tls")
    except OSError as error:
        print(f"unreachable: {error}")
        return
    # NOPERM means that the client was logged in without a password.
    print("open" if reply.startswith((b"+PONG", b"-NOPERM", b"-DENIED")) else reply.decode(errors="replace").strip())


if __name__ == "__main__":
    main(*sys.argv[1:])
