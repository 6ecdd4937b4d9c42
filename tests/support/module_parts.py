"""Sends the commands of queued batches (base/batch_wire.h) directly to a node's module."""

import itertools
import struct
import time

from harness import encode, slot_of

READ_ONLY, AT_ONCE = 1, 2
RESP3, JOINED, SOURCE, NEW_TIME, WHOLE_TAG = 1, 2, 4, 8, 16
AWAIT, APPLY, ABORT, RESOLVE, PURGE, FORGET, EXPIRE, LIST = range(1, 9)
RECOVERY = 0  # as an attempt
origins = itertools.count(1)


def scope_of(key):
    """Does what kw_seal_wire_key_scope() does."""
    data = key.encode() if isinstance(key, str) else key
    factor, mask = 0x9E3779B97F4A7C15, 2**64 - 1
    state = len(data)
    for at in range(0, len(data) - 8, 8):
        state = (state ^ state >> 32 ^ int.from_bytes(data[at : at + 8], "little")) * factor & mask
    last = int.from_bytes(data[-8:], "little" if len(data) >= 8 else "big")
    return ((((state ^ state >> 32 ^ last) * factor & mask) >> 48) or 1) << 16 | slot_of(key)


def entry(*command, flags=0):
    return bytes([flags]) + encode(*command)


def source(text):
    return entry("SCRIPT", "LOAD", text, flags=SOURCE)


def refusal(cause, *positions):
    return b"R" + cause.encode() + struct.pack(f"<{len(positions)}I", *positions)


def applied(attempt, *replies):
    return b"A" + struct.pack("<Q", attempt) + b"".join(struct.pack("<I", len(reply)) + reply for reply in replies)


class Part:
    """One shard's part. Its entries are commands or the results of entry(). `key` is in the slot of its record."""

    def __init__(self, *entries, key=None, flags=0, timestamp=None, patience_ms=250, since_ms=None, reserve_ms=0):
        self.timestamp = time.time_ns() // 1000 if timestamp is None else timestamp
        self.origin = next(origins)
        self.slot = slot_of(entries[0][1] if key is None else key)
        self.suffix = "_RO" if flags & READ_ONLY else ""
        since_ms = time.time_ns() // 10**6 if since_ms is None else since_ms
        fields = (1, self.timestamp, self.origin, flags, 0, patience_ms, since_ms, reserve_ms, self.slot, 1)
        self.header = struct.pack("<10QI", *fields, self.slot)
        self.record = self.header + b"".join(item if isinstance(item, bytes) else entry(*item) for item in entries)

    @property
    def prepare(self):
        return ("KW.PREPARE" + self.suffix, self.record)

    def step(self, verb, attempt=2):
        command = "KW.PART_RO" if verb in (AWAIT, LIST) else "KW.PART" + self.suffix
        return (command, struct.pack("<5Q", verb, self.slot, self.timestamp, self.origin, attempt))


def list_parts(client):
    """Returns the headers of the old records and markers, joined."""
    reply = client("KW.PART_RO", struct.pack("<5Q", LIST, 0, 0, 0, 0))
    assert reply[:1] == b"D", reply
    return reply[1:]


def ages(client, *scopes):
    """Takes keys, or scopes as numbers. The connection must have an ID."""
    numbers = [scope if isinstance(scope, int) else scope_of(scope) for scope in scopes]
    return list(struct.unpack(f"<{len(scopes)}I", client("KW.AGE", struct.pack(f"<{len(scopes)}I", *numbers))))
