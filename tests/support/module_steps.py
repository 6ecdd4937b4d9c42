"""Sends the steps of cross-slot transactions directly to a node's module. See module/txn/protocol/."""

import itertools

from harness import ReplyError, encode, lock_hash, slot_of

ENTER_AND_CALL = "redis.call('KW.ENTER') return redis.pcall(unpack(ARGV))"
OWNER = "owner"  # the ID of the transaction that the tests play
hop_numbers = itertools.count(1)


def pack(*words):
    """Returns a request, which is a sequence of bulk strings."""
    return encode(*words).split(b"\r\n", 1)[1] if words else b""


def request(name, *rest, flags=(), keys=(), slots=(), home=0, resp=2):
    """Returns the words of a request."""
    return [name, OWNER, "".join(flag + " " for flag in flags), 1, 0, resp, home, len(keys), *keys, len(slots), *slots, *rest]


def batch(key, *frames, resp=2):
    """Returns the words of a step that runs the frames on the node of `key` alone."""
    commands = [word for frame in frames for word in (slot_of(key), frame)]
    return request("begin", len(commands), *commands, "", flags=["writes"], home=slot_of(key), resp=resp)


def hop(key, *frames, flags=(), segments=()):
    """Returns the words of a hop that starts at the locked key, runs the frames, and leaves its locks behind."""
    program = [1024, "", "w" * len(frames), len(frames), *frames, 0, next(hop_numbers), "", "", len(segments), *segments]
    return request("hop", *program, flags=["has_more", *flags], keys=[key])


def run(client, words, command="KW.STEP"):
    """Returns the strings at the start of the step's reply, the first of which is its status, or its error."""
    reply, strings = client(command, pack(*words)), []
    while not isinstance(reply, ReplyError) and reply.startswith(b"$"):
        header, reply = reply.split(b"\r\n", 1)
        strings.append(reply[: int(header[1:])])
        reply = reply[int(header[1:]) + 2 :]
    return strings or reply


def unblock(client, key, role):
    """Makes a step evict the clients that wait on the key (SOURCE) or would push to it (DESTINATION)."""
    record = lock_hash(key).replace(b"locks", b"txn:" + OWNER.encode())
    is_new = client("EVAL", ENTER_AND_CALL, 0, "HSET", lock_hash(key), key, OWNER)
    words = hop(key, encode("PERSIST", key)) if role == "SOURCE" else request("lock", keys=[key])
    assert run(client, words) == [b"OK"]
    client("EVAL", ENTER_AND_CALL, 0, "DEL", record)
    if is_new:
        client("EVAL", ENTER_AND_CALL, 0, "HDEL", lock_hash(key), key)


def release_with_expiry(client, key, at_ms):
    """Makes a step restore a suspended expiry time."""
    client("EVAL", ENTER_AND_CALL, 0, "HSET", lock_hash(key), key, "%s @%d" % (OWNER, at_ms))
    assert run(client, request("release", slots=[slot_of(key)])) == [b"OK"]
