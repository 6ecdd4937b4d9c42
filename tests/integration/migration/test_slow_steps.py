"""Slow steps neither keep a window open nor lose part of their work."""

import itertools
import re
import signal

import pytest

import harness
from delay_relay import DelayRelay
from harness import wait_until
from meta_harness import LONG_TIMEOUTS, MetaCluster
from migration_harness import forbid_atomic_migration

LATE_S = 1.4  # longer than any deadline of a script
EXPIRES_AT = 4000000000000
# The delimiters keep these from matching the permission check.
RESTORE, IMPORT, FIX_EXPIRY = b"\nRESTORE-ASKING\r", b"\nIMPORTING\r", b"'PEXPIREAT'"


class StepRelay(DelayRelay):
    """`delays` maps a text to an iterator over the delays of the chunks that contain it."""

    def __init__(self, port):
        self.delays = {}
        super().__init__(port, 0)

    def delay_of(self, data):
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
        cls.meta = MetaCluster(3, {**LONG_TIMEOUTS, "move-together-for": 0})
        cls.addClassCleanup(cls.meta.close)
        forbid_atomic_migration(cls.cluster)
        cls.meta.attach(cls.cluster)

    @classmethod
    def tearDownClass(cls):
        pass

    def start(self, key, delays, slots=1):
        first = harness.slot_of(key)
        self.source("SET", key, "kept", "PXAT", EXPIRES_AT)
        self.relay.delays = {text: iter(seconds) for text, seconds in delays.items()}
        self.meta.leader().keyway("RESHARD", "SLOTS", "%d-%d" % (first, first + slots - 1), "FROM", self.source.id, "TO", self.target.id)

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
    def test_a_late_correction_of_expiry_times_is_repeated(self):
        self.migrate("b", {RESTORE: itertools.repeat(0.02), FIX_EXPIRY: [LATE_S]})

    def test_a_paused_leader_does_not_repair_a_batch_that_its_successor_has_moved(self):
        leader = self.meta.leader()

        def pause_at_second_import():
            yield 0
            leader.proc.send_signal(signal.SIGSTOP)

        self.addCleanup(leader.proc.send_signal, signal.SIGCONT)
        self.start("j", {RESTORE: [LATE_S], IMPORT: pause_at_second_import()})
        with self.target.client() as c:
            wait_until(lambda: c("GET", "j") == b"kept", 60, "the next leader to move the slot")
        leader.proc.send_signal(signal.SIGCONT)
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration to finish")
        self.migrate("n", {})
        self.assertEqual(self.target("GET", "j"), b"kept")

    @pytest.mark.core
    def test_a_slow_window_is_followed_by_a_smaller_one(self):
        """Transactions wait for the whole window."""
        sizes = self.migrate("c", {IMPORT: itertools.repeat(LATE_S), FIX_EXPIRY: [LATE_S]}, slots=64)
        self.assertLess(max(sizes[1:]), sizes[0])

    def test_slow_setslot_does_not_make_every_repair_late(self):
        self.migrate("f", {RESTORE: [LATE_S], IMPORT: itertools.repeat(LATE_S)})
