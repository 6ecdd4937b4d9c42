#!/usr/bin/python3
"""Usage: record.py SERVER >tests/unit/cluster/commands/NAME

Records a server's COMMAND entries for the commands that are missing from Keyway's built-in table. The output is RESP
with one element per line, for tests/unit/cluster/test_recorded_commands.c. A known container is included if it has unknown
subcommands.
"""

import os
import re
import sys

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "support"))

import harness  # noqa: E402


def known_names():
    with open(os.path.join(harness.REPO, "cluster", "catalog", "command_table.inc")) as table:
        return set(re.findall(r'^COMMAND\(\d+, "([^"]+)"', table.read(), re.M))


def unknown_part(entry, known):
    """Returns the entry without its known subcommands, or None if all of it is known."""
    subs = [s for s in (unknown_part(s, known) for s in entry[9]) if s]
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
        entries = [e for e in (unknown_part(e, known) for e in sorted(client.ok("COMMAND"), key=lambda e: e[0])) if e]
    print("\n".join(lines(entries)))


if __name__ == "__main__":
    main()
