"""Merges the logs of a target's processes into one timeline, in milliseconds since the fault."""

import datetime
import re

BEFORE_S = 0.05
MAX_LINES = 150

# Keyway: 2026-12-21T10:33:05.207Z 705 # text
KEYWAY = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3})Z \d+ (.*)")
# Redis, in local time: 18001:M 21 Dec 2026 10:33:05.207 * text
REDIS = re.compile(r"\d+:[A-Z] (\d\d \w{3} \d{4} \d\d:\d\d:\d\d\.\d{3}) (.*)")


def parse_line(line):
    """Returns (Unix time, message), or None if the line has no timestamp."""
    found = KEYWAY.match(line)
    if found:
        at = datetime.datetime.fromisoformat(found[1] + "+00:00")
    else:
        found = REDIS.match(line)
        if not found:
            return None
        at = datetime.datetime.strptime(found[1], "%d %b %Y %H:%M:%S.%f")
    return at.timestamp(), found[2]


def lines(logs, since):
    """Returns the timeline. `logs` maps process names to log text, and `since` is a Unix time."""
    found = []
    for name, text in logs.items():
        for at, message in filter(None, map(parse_line, text.splitlines())):
            if at >= since - BEFORE_S:
                found.append((at, "%+7.0f ms  %-8s %s" % ((at - since) * 1000, name, message)))
    return [text for _, text in sorted(found, key=lambda row: row[0])[:MAX_LINES]]
