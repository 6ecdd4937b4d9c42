"""
A model of one Redis for history_checker.py. It translates a command and its reply into reads and writes of keys.

For example, `BLPOP a b 1` with the reply [b, x] reads that `a` is empty and that `b` starts with x, and then removes x.
A write depends only on its own key, so the checker can leave out any read or key without inventing an anomaly.

Commands and replies have `str` instead of `bytes`. Every written value must be unique, and a stream has one consumer group.
"""

import dataclasses
import typing


class Key(typing.NamedTuple):
    """The state of a key."""

    value: str | None = None
    items: tuple = ()  # a list's elements, or a stream's (ID, value) pairs
    delivered: int = 0  # the number of entries that the consumer group has read
    watchers: frozenset = frozenset()  # the connections that have watched the string since its last change


@dataclasses.dataclass(eq=False)
class Read:
    keys: tuple
    text: str
    holds: typing.Callable  # takes a Key for each of `keys`


@dataclasses.dataclass(eq=False)
class Write:
    key: str
    apply: typing.Callable  # takes the old Key, and returns the new one
    overwrites: bool = False  # the new Key does not depend on the old one


def steps_of(command, reply):
    """Returns the reads and writes of a command, in their order."""
    name, *args = command
    return list(COMMANDS[name](reply, *args))


def show(reply):
    if isinstance(reply, (list, tuple)):
        return "[%s]" % " ".join(map(show, reply))
    return "nil" if reply is None else str(reply)


# ---- Strings


def _get(reply, key):
    yield Read((key,), "%s is %s" % (key, show(reply)), lambda state: state.value == reply)


def _set(_reply, key, value):
    yield Write(key, lambda _: Key(value), overwrites=True)


def _remove(key):
    """Deleting a missing key does not disturb its watchers."""
    yield Write(key, lambda state: state if state.value is None else Key())


def _getset(reply, key, value):
    yield from _get(reply, key)
    yield from _set(reply, key, value)


def _getdel(reply, key):
    yield from _get(reply, key)
    yield from _remove(key)


def _mget(reply, *keys):
    for key, value in zip(keys, reply, strict=True):
        yield from _get(value, key)


def _mset(reply, *pairs):
    for key, value in zip(pairs[::2], pairs[1::2]):
        yield from _set(reply, key, value)


def _count_existing(states):
    return sum(state.value is not None for state in states)


def _exists(reply, *keys):
    yield Read(keys, "%d of %s exist" % (reply, show(keys)), lambda *states: _count_existing(states) == reply)


def _del(reply, *keys):
    yield from _exists(reply, *keys)
    for key in keys:
        yield from _remove(key)


def _msetnx(reply, *pairs):
    keys = pairs[::2]
    if reply == 0:
        yield Read(keys, "some of %s exist" % show(keys), lambda *states: _count_existing(states) > 0)
        return
    yield from _exists(0, *keys)
    yield from _mset(reply, *pairs)


def watch(connection, key):
    return Write(key, lambda state: state._replace(watchers=state.watchers | {connection}))


def unchanged_since_watch(connection, key):
    return Read((key,), "%s has not changed since WATCH" % key, lambda state: connection in state.watchers)


# ---- Lists


def _length(reply, key):
    yield Read((key,), "%s has the length %d" % (key, reply), lambda state: len(state.items) == reply)


def _append(key, item):
    yield Write(key, lambda state: state._replace(items=(*state.items, item)))


def _rpush(reply, key, element):
    yield from _append(key, element)
    yield from _length(reply, key)


def _lrange(reply, key, *_entire_range):
    yield Read((key,), "%s is %s" % (key, show(reply)), lambda state: list(state.items) == reply)


def _pop(element, key, index):
    if element is None:
        yield from _length(0, key)
        return
    text = "%s %s with %s" % (key, "starts" if index == 0 else "ends", element)
    yield Read((key,), text, lambda state: element in state.items and state.items[index] == element)
    yield Write(key, lambda state: Key(items=tuple(item for item in state.items if item != element)))


def _pop_first(reply, keys, index):
    """A timeout means that all lists were empty at one instant."""
    source, element = reply or (None, None)
    empty = keys[: keys.index(source)] if reply else keys
    for key in empty:
        yield from _length(0, key)
    if reply:
        yield from _pop(element, source, index)


def _lmpop(reply, count, *args):
    if reply:
        source, (element,) = reply
        reply = (source, element)
    return _pop_first(reply, args[:count], 0 if args[count] == "LEFT" else -1)


def _lmove(reply, source, destination, *_left_to_right):
    yield from _pop(reply, source, 0)
    if reply is not None:
        yield from _append(destination, reply)


# ---- Streams


def _parse_id(text):
    return tuple(map(int, text.split("-")))


def _entries_after(state, position):
    return tuple(entry for entry in state.items if _parse_id(entry[0]) > _parse_id(position))


def _xadd(reply, key, _star, _field, value):
    yield Read((key,), "%s has no ID above %s" % (key, reply), lambda state: not _entries_after(state, reply))
    yield from _append(key, (reply, value))


def _read_stream(key, position, entries):
    values = show([value for _, value in entries])
    if position == ">":
        yield Read((key,), "%s has %s to deliver" % (key, values), lambda state: state.items[state.delivered :] == entries)
        if entries:
            yield Write(key, lambda state: state._replace(delivered=state.delivered + len(entries)))
    elif position != "$":
        yield Read((key,), "%s has %s after %s" % (key, values, position), lambda state: _entries_after(state, position) == entries)
    elif entries:
        yield Read((key,), "%s ends with %s" % (key, values), lambda state: state.items[-len(entries) :] == entries)


def _xread(reply, *args):
    found = dict(reply or ())
    streams = args[args.index("STREAMS") + 1 :]
    count = len(streams) // 2
    for key, position in zip(streams[:count], streams[count:]):
        entries = tuple((entry_id, value) for entry_id, (_, value) in found.get(key, ()))
        yield from _read_stream(key, position, entries)


def not_yet_added(key, entry_id):
    """XREAD with `$` returns only entries that were missing when it started."""
    return Read((key,), "%s lacks %s" % (key, entry_id), lambda state: entry_id not in dict(state.items))


COMMANDS = {
    "GET": _get,
    "SET": _set,
    "GETSET": _getset,
    "GETDEL": _getdel,
    "MGET": _mget,
    "MSET": _mset,
    "MSETNX": _msetnx,
    "EXISTS": _exists,
    "TOUCH": _exists,
    "DEL": _del,
    "UNLINK": _del,
    "RPUSH": _rpush,
    "LRANGE": _lrange,
    "LPOP": lambda reply, key: _pop(reply, key, 0),
    "BLPOP": lambda reply, *args: _pop_first(reply, args[:-1], 0),
    "BRPOP": lambda reply, *args: _pop_first(reply, args[:-1], -1),
    "LMPOP": _lmpop,
    "BLMPOP": lambda reply, _timeout, *args: _lmpop(reply, *args),
    "LMOVE": _lmove,
    "BLMOVE": _lmove,
    "XADD": _xadd,
    "XLEN": _length,
    "XREAD": _xread,
    "XREADGROUP": _xread,
}
