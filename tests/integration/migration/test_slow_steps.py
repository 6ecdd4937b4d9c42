"""Slow steps neither keep a window open nor lose part of their work."""

import itertools
import re
import signal

import pytest

import harness
from delay_relay import DelayRelay
from harness import wait_until
from meta_harness import LONG_TIMEOUTS, MetaCluster

LATE_S = 1.4  # longer than any deadline of a script
EXPIRES_AT = 4000000000000
# The delimiters keep these from matching the permission check.
RESTORE, IMPORT, FIX_EXPIRY = b"\nRESTORE-ASKING\r", b"\nIMPORTING\r", b"'PEXPIREAT'"
REPAIR = b"'ABSTTL'"
HOLD, TICKET, LIST_CLIENTS, LIST_NODES = b"\nhold \r", b"\nKW.IMPORT\r", b"\nnormal\r", b"\nNODES\r"


class StepRelay(DelayRelay):
    """`delays` maps a text to an iterator over the delays of the chunks that contain it."""

    def __init__(self, port):
        self.delays = {}
        self.last_repair = None
        super().__init__(port, 0)

    def delay_of(self, data):
        if REPAIR in data:
            self.last_repair = data
        return sum(next(delays, 0) for text, delays in self.delays.items() if text in data)


class SlowSteps(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.proxy, cls.cluster = None, harness.Cluster(2, 0, 60000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.source, cls.target = map(cls.cluster.primary_of, (0, 1))
        cls.relay = StepRelay(cls.target.port)
        port = cls.relay.listener.getsockname()[1]
        cls.target("CONFIG", "SET", "cluster-announce-port", port)
        wait_until(lambda: b":%d@" % port in cls.source("CLUSTER", "NODES"), 30, "the source to learn the relay's port")
        cls.meta = MetaCluster(3, LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)

    @classmethod
    def tearDownClass(cls):
        pass

    def start(self, key, delays, slots=1):
        first = harness.slot_of(key)
        self.source("SET", key, "kept", "PXAT", EXPIRES_AT)
        self.relay.delays = {text: iter(seconds) for text, seconds in delays.items()}
        self.meta.leader().keyway("RESHARD", "SLOTS", "%d-%d" % (first, first + slots - 1), "FROM", self.source.id, "TO", self.target.id)

    def wait_finished(self, leader=None):
        wait_until(lambda: not (leader or self.meta.leader()).keyway("OPS"), 60, "the migration to finish")

    def wait_moved(self, key):
        slot = harness.slot_of(key)
        wait_until(lambda: self.cluster.owner_reported(slot, self.target)[0] is self.target, 60, "the slot to move")

    def signal_on_arrival(self, node, number, delays):
        """Yields the delays, and sends the signal before the last one."""
        self.addCleanup(node.proc.send_signal, signal.SIGCONT)
        yield from delays[:-1]
        node.proc.send_signal(number)
        yield delays[-1]

    def migrate(self, key, delays, slots=1):
        """Migrates the slots from that of `key` on. Returns the sizes of the windows."""
        self.start(key, delays, slots)
        sizes = {}

        def is_finished():
            if marked := re.findall(rb"\[(\d+)->-", self.source("CLUSTER", "NODES")):
                sizes[marked[0]] = max(len(marked), sizes.get(marked[0], 0))
            return not self.meta.leader().keyway("OPS")

        wait_until(is_finished, 60, "the migration to finish")
        self.assertEqual((self.target("GET", key), self.target("PEXPIRETIME", key)), (b"kept", EXPIRES_AT))
        return list(sizes.values())

    @pytest.mark.core
    @pytest.mark.long
    def test_a_late_correction_of_expiry_times_is_repeated(self):
        self.migrate("b", {RESTORE: itertools.repeat(0.02), FIX_EXPIRY: [LATE_S]})

    def test_a_paused_leader_does_not_repair_a_batch_that_its_successor_has_moved(self):
        leader = self.meta.leader()
        self.start("j", {RESTORE: [LATE_S], IMPORT: self.signal_on_arrival(leader, signal.SIGSTOP, [0, 0])})
        self.wait_moved("j")
        leader.proc.send_signal(signal.SIGCONT)
        self.wait_finished()
        self.migrate("n", {})
        self.assertEqual(self.target("GET", "j"), b"kept")

    def test_a_repair_of_an_earlier_attempt_deletes_nothing(self):
        """A large repair has a deadline that outlasts the next attempt."""
        repairs = []

        def fail_two_batches():
            yield LATE_S
            repairs.append(self.relay.last_repair)
            yield LATE_S

        self.migrate("k23", {RESTORE: fail_two_batches()})
        script = repairs[0][re.search(rb"\*\d+\r\n\$4\r\nEVAL\r", repairs[0]).start() :]
        with self.target.client() as c:
            c.send(re.sub(rb"\n\d{16}\r", b"\n%d\r" % (EXPIRES_AT * 1000), script))
            reply = c.read()
        self.assertEqual(self.target("GET", "k23"), b"kept")
        self.assertError(reply, "ERR the ticket")

    def test_a_paused_leader_does_not_send_a_batch_that_its_successor_repairs(self):
        """The successor has read that the source still has the key, and is about to delete the target's copy."""
        leader = self.meta.leader()
        pause, resume = self.signal_on_arrival(leader, signal.SIGSTOP, [0]), self.signal_on_arrival(leader, signal.SIGCONT, [0, 1])
        self.start("k2", {HOLD: pause, TICKET: resume})
        self.wait_moved("k2")
        self.wait_finished()
        self.assertEqual(self.target("GET", "k2"), b"kept")

    def test_a_paused_leader_does_not_undo_a_new_expiry_time(self):
        leader = self.meta.leader()
        self.start("k3", {RESTORE: self.signal_on_arrival(leader, signal.SIGSTOP, [0])})
        self.wait_moved("k3")
        self.target("PEXPIREAT", "k3", EXPIRES_AT + 2000)
        leader.proc.send_signal(signal.SIGCONT)
        self.wait_finished()
        self.migrate("k6", {})
        self.assertEqual(self.target("PEXPIRETIME", "k3"), EXPIRES_AT + 2000)

    def test_a_leader_that_was_paused_between_batches_locks_no_keys(self):
        """The slot has returned to the source, so no leader would unlock them."""
        leader, slot = self.meta.leader(), harness.slot_of("k7")
        self.addCleanup(leader.proc.send_signal, signal.SIGCONT)
        self.start("k7", {RESTORE: [LATE_S]})
        for is_locked in (True, False):  # the leader waits after a failed batch
            wait_until(lambda: bool(self.source("KEYS", "keyway:*batch")) == is_locked, 30, "the batch to fail")
        leader.proc.send_signal(signal.SIGSTOP)
        self.wait_moved("k7")
        (successor,) = [node for node in self.meta.nodes if node is not leader and node.status()["role"] == "leader"]
        self.wait_finished(successor)
        with successor.raw() as c:
            command = ("KEYWAY", "RESHARD", "SLOTS", slot, "FROM", self.target.id, "TO", self.source.id)
            wait_until(lambda: c(*command) == b"OK", 30, "the slot map to show the migration")
        self.wait_finished(successor)
        leader.proc.send_signal(signal.SIGCONT)
        self.migrate("k12", {})
        self.assertEqual(self.source("KEYS", "keyway:*"), [])

    @pytest.mark.core
    @pytest.mark.long
    def test_a_batch_that_fails_in_its_second_slot_keeps_the_expiry_times_of_the_first(self):
        self.source("SET", "k4906", "kept")  # in the next slot
        self.migrate("k13", {RESTORE: [0.02, LATE_S]}, slots=2)

    def check_reported(self, key, delays):
        self.start(key, delays)
        self.addCleanup(self.wait_finished)
        self.addCleanup(setattr, self.relay, "delays", {})
        reason = ":%d responds too slowly" % self.relay.listener.getsockname()[1]
        wait_until(lambda: "waits=node" in repr(self.meta.leader().keyway("OPS")), 40, "the stall to be reported")
        wait_until(lambda: reason in self.meta.leader().log(), 30, "the warning")

    def test_a_correction_that_is_always_late_is_reported(self):
        self.check_reported("k16", {FIX_EXPIRY: itertools.repeat(LATE_S)})

    def test_a_target_that_is_too_slow_for_every_batch_is_reported(self):
        """More than 5 seconds of successful steps pass between the failures."""
        self.check_reported("k17", {text: itertools.repeat(1.7) for text in (RESTORE, LIST_NODES, LIST_CLIENTS, IMPORT)})

    @pytest.mark.core
    @pytest.mark.long
    def test_a_slow_window_is_followed_by_a_smaller_one(self):
        """Transactions wait for the whole window."""
        sizes = self.migrate("c", {IMPORT: itertools.repeat(LATE_S), FIX_EXPIRY: [LATE_S]}, slots=64)
        self.assertLess(max(sizes[1:]), sizes[0])

    def test_slow_setslot_does_not_make_every_repair_late(self):
        self.migrate("f", {RESTORE: [LATE_S], IMPORT: itertools.repeat(LATE_S)})
