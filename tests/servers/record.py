#!/usr/bin/python3
"""
Records what a server declares of the commands that Keyway's own table lacks: record.py SERVER >tests/unit/cluster/commands/NAME

The entries of COMMAND as RESP, one element a line (tests/unit/cluster/test_recorded_commands.c). Known containers are there for
their unknown subcommands.
"""

import os
import re
import sys

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "support"))

import harness  # noqa: E402


def known_names():
    with open(os.path.join(harness.REPO, "cluster", "command_table.inc")) as table:
        return set(re.findall(r'^COMMAND\(\d+, "([^"]+)"', table.read(), re.M))


def lacking(entry, known):
    """The entry without what is known; None when nothing is left."""
    subs = [s for s in (lacking(s, known) for s in entry[9]) if s]
    return entry[:9] + [subs] if subs or entry[0].decode().lower() not in known else None


def lines(value):
    if isinstance(value, list):
        return ["*%d" % len(value)] + [line for item in value for line in lines(item)]
    if isinstance(value, int):
        return [":%d" % value]
    return ["+" + value.decode()]


def main():
    known = known_names()
    with harness.Server(sys.argv[1]) as server, server.client() as client:
        entries = [e for e in (lacking(e, known) for e in sorted(client.ok("COMMAND"), key=lambda e: e[0])) if e]
    print("\n".join(lines(entries)))


if __name__ == "__main__":
    main()
