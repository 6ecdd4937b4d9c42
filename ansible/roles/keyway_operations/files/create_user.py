"""Creates the ACL user of Prometheus through the first reachable proxy, and prints "changed" if it was different.

The arguments arrive as JSON on standard input, because they include passwords. The host may have no redis-cli.
"""

import json
import socket
import ssl
import sys

USER = "keyway-prometheus"


def connect(host, port, tls_dir):
    connection = socket.create_connection((host, port), timeout=15)
    if tls_dir:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False  # as in keyway-cli
        context.load_verify_locations(tls_dir + "/ca.crt")
        context.load_cert_chain(tls_dir + "/host.crt", tls_dir + "/host.key")
        connection = context.wrap_socket(connection)
    return connection.makefile("rwb")


def read_reply(stream):
    line = stream.readline().decode().strip()
    if not line or line[0] == "-":
        raise ConnectionError(line[1:] or "connection closed")
    if line[0] == "*":
        return [read_reply(stream) for _ in range(int(line[1:]))]
    return stream.read(int(line[1:]) + 2) if line[0] == "$" and line != "$-1" else line


def call(stream, *args):
    words = [str(arg).encode() for arg in args]
    stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
    stream.flush()
    return read_reply(stream)


def main(hosts, port, tls_dir, login, password):
    errors = []
    for host in hosts:
        try:
            stream = connect(host, port, tls_dir)
            if login["password"]:
                call(stream, "AUTH", login["user"] or "default", login["password"])
            before = call(stream, "ACL", "GETUSER", USER)
            call(stream, "ACL", "SETUSER", USER, "reset", "on", ">%s" % password, "+info")
            if call(stream, "ACL", "GETUSER", USER) != before:
                print("changed")
            return
        except OSError as error:
            errors.append("%s:%s: %s" % (host, port, error))
    sys.exit("Cannot create the user '%s'. %s" % (USER, "; ".join(errors)))


main(**json.load(sys.stdin))
