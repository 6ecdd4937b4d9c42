"""The history checker accepts and rejects handmade histories, and agrees with a search through all permutations."""

import itertools
import random

import pytest

import history_checker
from harness import SEED
from history_workload import Recorder, single, transaction

pytestmark = [pytest.mark.core, pytest.mark.once]


def request(text):
    """Commands with semicolons between them are a transaction."""
    commands = [tuple(part.split()) for part in text.split(";")]
    return transaction(commands) if len(commands) > 1 else single(*commands[0])


def history(*rows, **options):
    """Each row has a connection, the times of the request and the reply in ms, the request and the reply."""
    recorders = {}
    for name, sent_ms, received_ms, sent, reply in rows:
        recorder = recorders.setdefault(name, Recorder(name, **options))
        recorder.record(request(sent) if isinstance(sent, str) else sent, reply, sent_ms / 1000, received_ms / 1000)
    return [operation for recorder in recorders.values() for operation in recorder.history]


def stream(key, value):
    return [key, [["1-0", ["f", value]]]]


TWO_ENTRIES = ("A", 0, 9, "XADD x * f order; XADD y * f payment", ["1-0", "1-0"])
ONE_ENTRY = ("A", 0, 1, "XADD x * f order", "1-0")
GROUP_READ = "XREADGROUP GROUP g c STREAMS x >"

# name: (the earlier rows, the last row without its reply, a reply that one Redis can give, one that it cannot)
CASES = {
    "stale read": ([("A", 0, 1, "SET a 1", "OK")], ("B", 2, 3, "GET a"), "1", None),
    "read from the future": ([("A", 2, 3, "SET a 1", "OK")], ("B", 0, 1, "GET a"), None, "1"),
    "lost update": ([("A", 0, 9, "GETSET a 1", None)], ("B", 0, 9, "GETSET a 2"), "1", None),
    "reordered writes": (
        [("A", 0, 9, "SET job 1", "OK"), ("A", 0, 9, "RPUSH q job", 1), ("B", 0, 2, "BLPOP q 1", ["q", "job"])],
        ("B", 3, 4, "GET job"), "1", None,
    ),
    "read that overtakes a write": (
        [("A", 0, 9, "SET a 1", "OK"), ("A", 0, 9, "GET b", None), ("B", 0, 9, "SET b 2", "OK")],
        ("B", 0, 9, "GET a"), "1", None,
    ),
    "torn MGET": ([("A", 0, 9, "SET a 1; SET b 2", ["OK", "OK"])], ("B", 1, 2, "MGET a b"), [None, None], ["1", None]),
    "mixed MSETs": (
        [("A", 0, 1, "MSET a 1 b 2", "OK"), ("B", 0, 1, "MSET a 3 b 4", "OK")],
        ("C", 2, 3, "MGET a b"), ["1", "2"], ["1", "4"],
    ),
    "split DEL": ([("A", 0, 9, "MSET a 1 b 2", "OK")], ("B", 0, 9, "DEL a b"), 2, 1),
    "two winners of MSETNX": ([("A", 0, 9, "MSETNX a 1 b 2", 1)], ("B", 0, 9, "MSETNX b 3 c 4"), 0, 1),
    "write skew": ([("A", 0, 9, "GET a; SET b 1", [None, "OK"])], ("B", 0, 9, "GET b; SET a 2"), ["1", "OK"], [None, "OK"]),
    "change that WATCH misses": (
        [("A", 0, 1, "WATCH a", "OK"), ("B", 2, 3, "SET a 1", "OK"), ("B", 2, 3, "DEL a", 1)],
        ("A", 4, 5, transaction([("SET", "b", "2")], watched=["a"])), None, ["OK"],
    ),
    "pop that skips a list": (
        [("A", 1, 2, "RPUSH p 1", 1), ("A", 3, 4, "RPUSH q 2", 1)],
        ("B", 0, 9, "BLPOP p q 1"), ["p", "1"], ["q", "2"],
    ),
    "timeout despite an element": ([("A", 0, 1, "RPUSH q 1", 1)], ("B", 2, 9, "BRPOP p q 1"), ["q", "1"], None),
    "element that is popped twice": (
        [("A", 0, 1, "RPUSH q 1", 1), ("B", 0, 9, "LMOVE q p LEFT RIGHT", "1")],
        ("C", 0, 9, "LPOP q"), None, "1",
    ),
    "torn stream read": (
        [TWO_ENTRIES],
        ("B", 0, 9, "XREAD BLOCK 9 STREAMS x y 0-0 0-0"), [stream("x", "order"), stream("y", "payment")], [stream("x", "order")],
    ),
    "entry that is delivered twice": (
        [ONE_ENTRY, ("B", 0, 9, GROUP_READ, [stream("x", "order")])],
        ("C", 0, 9, GROUP_READ), None, [stream("x", "order")],
    ),
    "old entry after $": ([ONE_ENTRY], ("B", 2, 9, "XREAD BLOCK 5 STREAMS x $"), None, [stream("x", "order")]),
}  # fmt: skip


@pytest.mark.parametrize("name", CASES)
def test_one_reply_decides(name):
    earlier, last, possible, impossible = CASES[name]
    assert history_checker.find_anomaly(history(*earlier, (*last, possible))) is None
    assert history_checker.find_anomaly(history(*earlier, (*last, impossible)))


def test_redis_7_0_may_wake_a_reader_with_only_the_first_stream():
    def accepts(reply):
        read = ("B", 0, 9, "XREAD BLOCK 9 STREAMS x y 0-0 0-0", [reply])
        return history_checker.is_serializable(history(TWO_ENTRIES, read, wakes_with_one_stream=True))

    assert accepts(stream("x", "order"))
    assert not accepts(stream("y", "payment"))


def test_explanation_has_only_the_contradiction():
    rows = [
        ("A", 0, 1, "SET a old", "OK"),
        ("A", 2, 3, "SET a 0", "OK"),
        ("A", 4, 8, "MSET a 1 b 2", "OK"),
        ("B", 0, 1, "SET c 3", "OK"),
        ("B", 5, 6, "MGET a b c", ["1", None, "3"]),
        ("B", 9, 10, "GETSET b 4", "2"),
    ]
    lines = history_checker.find_anomaly(history(*rows)).splitlines()[1:]
    assert [" ".join(line.split()) for line in lines] == [
        "2.0 3.0 A: SET a 0 -> OK",
        "4.0 8.0 A: MSET a 1 b 2 -> OK",
        "5.0 6.0 B: MGET a b c -> [1 nil 3]",
        "! a is 1",
        "! b is nil",
    ]


def test_search_that_gives_up_has_no_verdict():
    writes = [(name, 0, 1, "SET a " + name, "OK") for name in "ABCDEF"]
    with pytest.raises(history_checker.SearchTooLarge):
        history_checker.is_serializable(history(*writes, ("A", 2, 3, "GET a", None)), max_states=20)


def is_valid_order(operations):
    if any(later.precedes(earlier) for earlier, later in itertools.combinations(operations, 2)):
        return False
    data = {}
    for operation in operations:
        data = operation.run(data)
        if data is None:
            return False
    return True


def test_search_agrees_with_all_permutations():
    rng = random.Random(SEED)
    verdicts = set()
    for _ in range(300):
        rows = []
        for sent_ms in sorted(rng.choices(range(6), k=5)):
            text = rng.choice(["GET a", "GET b", "SET a 1", "SET b 1", "GETSET a 1", "GETDEL b"])
            rows.append((rng.choice("ABC"), sent_ms, sent_ms + 2, text, rng.choice([None, "1"])))
        operations = history(*rows)
        expected = any(map(is_valid_order, itertools.permutations(operations)))
        assert history_checker.is_serializable(operations) == expected, rows
        verdicts.add(expected)
    assert verdicts == {True, False}
