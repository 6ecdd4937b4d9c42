"""The checker of the chaos tests fails on each kind of loss, and excuses only what the guarantee allows."""

import threading
import types

import pytest

import caches
import data
import failover
import harness
import registers

pytestmark = pytest.mark.release_only

COUNTERS = ["{a}together", "{b}together"]


@pytest.fixture
def server():
    with harness.Server() as server:
        yield server


class Load:
    """The clients of a chaos run on a standalone server. The test runs their steps, and sets the checker's clock."""

    def __init__(self, server, monkeypatch, durable):
        self.now = 1000.0
        for module in (data, failover, registers):
            monkeypatch.setattr(module, "time", types.SimpleNamespace(monotonic=lambda: self.now))
        server("FLUSHALL")
        self.checker = failover.FailoverChecker(durable)
        self.run = run = types.SimpleNamespace(proxies=[server], checker=self.checker, stop=threading.Event(), seed=1)
        self.writer = failover.Writer(run, 0)
        self.registers = registers.RegisterWriter(run, 1, ["a"])
        self.transactions = registers.TransactionWriter(run, 2, registers.Counters(["a", "b"]))
        self.clients = (self.writer, self.registers, self.transactions)
        for client in self.clients:
            client.connect()
        self.c = self.writer.conn

    def write_register(self, deleted):
        """Writes one register until its last write is a deletion, or is not. Returns the key and its previous value."""
        self.registers.keys[1:] = []
        key = self.registers.keys[0]
        while True:
            before = self.c("GET", key)
            self.registers.step()
            after = self.c("GET", key)
            if before and (after is None) == deleted:
                return key, before

    def failures(self):
        self.checker.check_writers(self.c)
        for client in self.clients:
            client.check(self.c)
        self.checker.end_fault()
        return self.checker.failures


# Each function makes a write, and returns the command that undoes it.
def push(load):
    load.writer.push(0)
    return "RPOP", "{t0}list"


def increment(load):
    load.writer.count(0)
    return "DECR", "{t0}count0"


def shared_increment(load):
    load.writer.increment_shared(0)
    return "DECR", "{t0}shared"


def overwrite(load):
    return "SET", *load.write_register(deleted=False)


def delete(load):
    return "SET", *load.write_register(deleted=True)


def transaction(load):
    load.transactions.step()
    return "DEL", *COUNTERS


@pytest.mark.parametrize("write", [push, increment, shared_increment, overwrite, delete, transaction])
@pytest.mark.parametrize("durable, age_s, allowed", [(0, 1.9, True), (0, 2.1, False), (0, None, False), (1, 0, False)])
def test_lost_write(server, monkeypatch, write, durable, age_s, allowed):
    """`age_s` is the time from the write to the fault, or None if there is no fault."""
    load = Load(server, monkeypatch, durable)
    undo = write(load)
    if age_s is not None:
        load.now += age_s
        load.checker.begin_fault()
    load.c.ok(*undo)
    assert (len(load.failures()), load.checker.excused) == ((0, 1) if allowed else (1, 0))


def test_a_fault_excuses_nothing_after_its_check(server, monkeypatch):
    load = Load(server, monkeypatch, 0)
    load.checker.begin_fault()
    undo = push(load)
    assert not load.failures()
    load.c.ok(*undo)
    assert load.failures()


@pytest.mark.parametrize("delay_s, allowed", [(1.9, True), (3.1, False)])
def test_a_fault_excuses_no_write_that_the_successor_acknowledged(server, monkeypatch, delay_s, allowed):
    load = Load(server, monkeypatch, 0)
    load.checker.begin_fault()
    load.now += delay_s
    load.c.ok(*push(load))
    assert bool(load.failures()) != allowed


def test_later_increments_do_not_hide_the_age_of_a_lost_one(server, monkeypatch):
    load = Load(server, monkeypatch, 0)
    undo = increment(load)
    load.now += 2.1
    load.checker.begin_fault()
    load.c.ok(*undo)
    increment(load)
    assert load.failures()


@pytest.mark.parametrize("elements, failure", [
    (["0-1", "0-2", "0-2"], "returned 0-2 2 times"),
    (["0-2", "0-1"], "has 0-1 after 0-2"),
    (["0-1", "0-2", "1-1"], "reported as not executed"),
    (["0-1", "1-2", "0-2"], "at position 3, but its push returned 2"),
], ids=["doubled", "reordered", "denied", "reply of another run"])  # fmt: skip
def test_a_wrong_resend_is_never_excused(server, monkeypatch, elements, failure):
    load = Load(server, monkeypatch, 0)
    load.checker.begin_fault()
    load.writer.push(0, 0)
    load.checker.pushed(0, "1-1", harness.ReplyError("TRYAGAIN"))
    load.checker.pushed(0, "1-2", harness.ReplyError("INDOUBT"))
    load.c.ok("DEL", "{t0}list")
    load.c.ok("RPUSH", "{t0}list", *elements)
    assert failure in load.failures()[0]


@pytest.mark.parametrize("read, elements", [("read_last", []), ("read_position", ["1-1", "0-1"])])
def test_a_read_that_is_taken_back(server, monkeypatch, read, elements):
    """The push is in doubt, so only the read proves the loss."""
    load = Load(server, monkeypatch, failover.DEFAULT)
    reader = failover.Reader(load.run, 3)
    reader.connect()
    load.checker.begin_fault()
    load.c.ok("RPUSH", "{t0}list", "0-1")
    getattr(reader, read)(0)
    load.c.ok("DEL", "{t0}list")
    for element in elements:
        load.c.ok("RPUSH", "{t0}list", element)
    assert "was taken back" in load.failures()[0]


def test_a_stale_cached_value(server, monkeypatch):
    load = Load(server, monkeypatch, failover.DEFAULT)
    monkeypatch.setattr(caches, "INVALIDATION_TIMEOUT_S", 1)
    reader = caches.CachingReader(load.run, 3)
    reader.connect()
    reader.start_tracking()
    reader.read(b"counter")
    load.c.ok("INCR", "counter")
    reader.check(load.c)
    assert not load.checker.failures
    reader.cache[b"counter"] = None  # as if the invalidation had overtaken the reply
    reader.check(load.c)
    assert "stale values" in load.checker.failures[0]


def test_a_torn_transaction_is_never_excused(server, monkeypatch):
    load = Load(server, monkeypatch, 0)
    load.checker.begin_fault()
    transaction(load)
    load.c.ok("DEL", COUNTERS[1])
    assert "torn" in load.failures()[0]


@pytest.mark.parametrize("values, owner, killed, is_split", [
    ((1, 2, 3), "a", "", False),
    ((1, 2, 2), "a", "", True),
    ((1, 5, 2), "a", "", True),
    ((5, 2, 6), "a", "b", True),
    ((1, 2, 2), "b", "b", True),
    ((1, 2, 2), "a", "a", True),
    ((1, 2, 2), "a", "b", False),
], ids=["migrated and returned", "same value", "ahead", "behind", "not returned", "other node killed", "returned after a loss"])  # fmt: skip
def test_a_write_on_another_node_is_a_split_brain_unless_it_is_kept(values, owner, killed, is_split):
    checker = failover.FailoverChecker(durable=0)
    checker.process_ids = {"a": 1, "b": 2}
    checker.killed = {checker.process_ids[node] for node in killed}
    for second, (node, value) in enumerate(zip("aba", values)):
        checker.acks[0, node].append(failover.Ack(value, second, second + 0.1))
    checker.check_split_brain([owner])
    assert bool(checker.failures) == is_split
