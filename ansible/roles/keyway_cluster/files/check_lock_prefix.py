#!/usr/bin/python3
"""check_lock_prefix.py ACTION NODES: checks that a version without 'lock-prefix' can load the data of the metadata nodes.

    check      Fail if the cluster has the prefix.
    snapshot   Also make the nodes that run Keyway 0.1 take a snapshot, if the cluster has had the prefix. A later version
               cannot replay the log entries from that time. Prints a line if it has done so.

NODES is a comma-separated list of addresses. The environment is that of keyway-cli. The host may have no redis-cli.
"""

import os
import pathlib
import re
import shlex
import socket
import ssl
import sys
import time

SETTING = "lock-prefix"
PATIENCE_S, REPLY_S = 60, 15
ENTRIES_PER_ROUND = 64


class Node:
    """A connection to a metadata node. A lost connection or an error reply raises OSError."""

    def __init__(self, address):
        host, _, port = address.rpartition(":")
        connection = socket.create_connection((host.strip("[]"), port), REPLY_S)
        if os.environ["KEYWAY_TLS"] == "yes":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False  # as in keyway-cli
            context.load_verify_locations(os.environ["KEYWAY_TLS_CACERT"])
            context.load_cert_chain(os.environ["KEYWAY_TLS_CERT"], os.environ["KEYWAY_TLS_KEY"])
            connection = context.wrap_socket(connection)
        self.address, self.stream = address, connection.makefile("rwb")
        credentials = pathlib.Path(os.environ["KEYWAY_CREDENTIALS"]).read_text()
        self.call("AUTH", shlex.split(re.search(r"(?m)^meta-secret (.+)", credentials)[1])[0])

    def call(self, *args):
        words = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        self.stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
        self.stream.flush()
        return self.read_reply()

    def read_reply(self):
        line = self.stream.readline().decode(errors="replace").strip()
        kind, text = line[:1], line[1:]
        if kind in ("", "-"):
            raise ConnectionError(f"{self.address}: {text or 'connection closed'}")
        if kind == "*":
            return [self.read_reply() for _ in range(int(text))]
        if kind == "$":
            return None if text == "-1" else self.stream.read(int(text) + 2)[:-2]
        return int(text) if kind == ":" else text

    def info(self, field):
        return re.search(rf"(?m)^{field}:(.*)\r", self.call("INFO", "everything").decode(errors="replace"))[1]


def has_had_prefix(node):
    """A command on the prefix leaves a stored reply, and a change of the setting leaves an event."""
    if node.call("KEYWAY", "COUNT", "recipe-answers") > 0:
        return True
    cursor = 0
    while True:
        cursor, fields = node.call("KEYWAY", "SCAN", "events", cursor, "COUNT", 1000)
        if any(SETTING.encode() in event for event in fields[1::3]):
            return True
        if int(cursor) == 0:
            return False


def take_snapshots(leader, nodes):
    """Keyway 0.1 has no command for this. Deleting a setting that does not exist adds a log entry, and changes nothing."""
    index = int(leader.info("applied_index"))
    while any(int(node.info("snapshot_index")) < index for node in nodes):
        for _ in range(ENTRIES_PER_ROUND):
            leader.call("KEYWAY", "DELETE", "config", "no-such-setting")


def check(action, addresses):
    nodes = [Node(address) for address in addresses.split(",")]
    leader = next((node for node in nodes if node.info("role") == "leader"), None)
    if not leader:
        raise ConnectionError("no leader is elected")
    if leader.call("KEYWAY", "LINEAR", "GET", "config", SETTING):
        sys.exit(f"The cluster uses '{SETTING}', which the new version does not support. Nothing was upgraded. Lock libraries "
                 "now use 'durable in-sync' ('keyway_proxy_durable') instead. Stop the lock users and remove the prefix with "
                 "Keyway 0.1, then run the playbook again. See 'Remove lock-prefix' in docs/operate/upgrades.md.")

    old_nodes = [node for node in nodes if node.info("keyway_version").startswith("0.1.")]
    if action == "snapshot" and any(has_had_prefix(node) for node in old_nodes):
        take_snapshots(leader, old_nodes)
        print("The metadata nodes have taken a snapshot.")


def main():
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return check(*sys.argv[1:])
        except OSError as error:
            if time.monotonic() > deadline:
                sys.exit(f"Cannot query every metadata node ({error}). Nothing was upgraded. Check keyway-meta on the metadata "
                         "hosts, then run the playbook again.")
        time.sleep(1)


if __name__ == "__main__":
    main()
