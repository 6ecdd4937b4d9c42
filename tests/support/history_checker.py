"""
Decides whether one Redis could have produced a history, which is a list of operations on initially empty keys.

It could if some serial order explains every reply, and keeps both real time and the order of each connection. That is strict
serializability, extended to pipelines. The search is that of Wing and Gong ("Testing and verifying concurrent objects",
1993), with Lowe's cache of visited states. It is exhaustive, so histories must be short.
"""

import collections
import dataclasses

from history_model import Key, Read, Write

MAX_STATES = 2_000_000
MAX_STATES_TO_SHRINK = 20_000


class SearchTooLarge(Exception):
    """The search has given up without a verdict."""


@dataclasses.dataclass
class Operation:
    """A command, a transaction or a script. It must take effect atomically between `sent_s` and `received_s`."""

    connection: str
    number: int  # grows within a connection
    sent_s: float
    received_s: float
    text: str
    steps: list

    def reads(self):
        return [step for step in self.steps if isinstance(step, Read)]

    def writes(self):
        return [step for step in self.steps if isinstance(step, Write)]

    def precedes(self, other):
        if self.connection == other.connection:
            return self.number < other.number
        return self.received_s < other.sent_s

    def run(self, data):
        """Returns the data after the operation, or None if its reply does not fit `data`."""
        for step in self.steps:
            if isinstance(step, Write):
                data = {**data, step.key: step.apply(data.get(step.key, Key()))}
            elif not step.holds(*(data.get(key, Key()) for key in step.keys)):
                return None
        return data


# ---- The search


def _next_states(queues, positions, data):
    """Returns (positions, data) after each operation that can run next, with the earliest reply last."""
    heads = {index: queue[positions[index]] for index, queue in enumerate(queues) if positions[index] < len(queue)}
    first_reply_s = min(operation.received_s for operation in heads.values())
    states = []
    for index, operation in sorted(heads.items(), key=lambda head: -head[1].received_s):
        if operation.sent_s > first_reply_s:
            continue
        new_data = operation.run(data)
        if new_data is None:
            continue
        advanced = (*positions[:index], positions[index] + 1, *positions[index + 1 :])
        if not operation.writes():  # Running a read as soon as it fits rules out no order of the others.
            return [(advanced, data)]
        states.append((advanced, new_data))
    return states


def is_serializable(history, max_states=MAX_STATES):
    by_connection = collections.defaultdict(list)
    for operation in sorted(history, key=lambda operation: operation.number):
        by_connection[operation.connection].append(operation)
    queues = list(by_connection.values())

    visited = set()
    stack = [((0,) * len(queues), {})]
    while stack:
        positions, data = stack.pop()
        if sum(positions) == len(history):
            return True
        state = (positions, frozenset(data.items()))
        if state in visited:
            continue
        visited.add(state)
        if len(visited) > max_states:
            raise SearchTooLarge("no verdict on %d operations after %d states" % (len(history), max_states))
        stack += _next_states(queues, positions, data)
    return False


# ---- The explanation


def _can_be_seen(history, writer, key):
    """Returns False if every read of the key comes before the writer, or after another operation has overwritten the key."""
    later = [operation for operation in history if writer.precedes(operation)]
    overwriters = [operation for operation in later if any(write.key == key and write.overwrites for write in operation.writes())]
    for reader in history:
        reads_key = any(key in read.keys for read in reader.reads())
        if reads_key and not reader.precedes(writer) and not any(other.precedes(reader) for other in overwriters):
            return True
    return False


def _without(history, steps):
    remains = [dataclasses.replace(operation, steps=[step for step in operation.steps if step not in steps]) for operation in history]
    return [operation for operation in remains if operation.steps]


def _drop_if_unneeded(history, reads):
    """Drops the reads, and the writes that only they could see, if an anomaly remains."""
    rest = _without(history, reads)
    rest = _without(rest, [write for writer in rest for write in writer.writes() if not _can_be_seen(rest, writer, write.key)])
    try:
        return history if is_serializable(rest, MAX_STATES_TO_SHRINK) else rest
    except SearchTooLarge:
        return history


def shrink(history):
    """Reduces an anomaly to the reads that contradict each other, and the writes that those could have seen."""
    latest_first = sorted(history, key=lambda operation: -operation.received_s)
    reads = [read for operation in latest_first for read in operation.reads()]
    for key in sorted({key for read in reads for key in read.keys}):
        history = _drop_if_unneeded(history, [read for read in reads if key in read.keys])
    for read in reads:
        if any(read in operation.steps for operation in history):
            history = _drop_if_unneeded(history, [read])
    return history


def find_anomaly(history):
    """Returns an explanation, or None if one Redis could have produced the history."""
    if is_serializable(history):
        return None
    start_s = min(operation.sent_s for operation in history)
    lines = ["No order of these operations explains all lines with '!'. The times are from request to reply, in ms."]
    for operation in sorted(shrink(history), key=lambda operation: (operation.sent_s, operation.number)):
        sent_ms = 1000 * (operation.sent_s - start_s)
        received_ms = 1000 * (operation.received_s - start_s)
        lines.append("%7.1f %7.1f  %s: %s" % (sent_ms, received_ms, operation.connection, operation.text))
        lines += [" " * 20 + "! " + read.text for read in operation.reads()]
    return "\n".join(lines)
