"""A migration makes progress although its nodes respond late to every command."""

import itertools
import threading

import harness
from harness import wait_until
from meta_harness import LONG_TIMEOUTS, MetaCluster

STALL_S = 0.25  # a command waits for up to two of them


class BusyNodes(harness.ProxyTest):
    PRIMARIES, REPLICAS, NODE_TIMEOUT = 2, 0, 60000

    def keep_busy(self, node, stop, stalls):
        """Each sleep is sent while the previous one runs, so that the node sleeps in every iteration of its event loop."""
        with node.client() as c:
            c.send(harness.encode("DEBUG", "SLEEP", next(stalls)))
            while not stop.wait(STALL_S / 2):
                c.send(harness.encode("DEBUG", "SLEEP", next(stalls)))
                c.read()

    def migrate_while_busy(self, tag, is_busy, stalls=(STALL_S,)):
        meta = MetaCluster(1, LONG_TIMEOUTS)
        self.addCleanup(meta.close)
        meta.attach(self.cluster)
        slot, names = harness.slot_of(tag), ["{%s}%d" % (tag, i) for i in range(5)]
        source = self.cluster.owner(slot)
        target = next(node for node in self.cluster.nodes if node is not source)
        self.client().ok("MSET", *(arg for name in names for arg in (name, name)))
        stop = threading.Event()
        sleeper = harness.Worker(self.keep_busy, source if is_busy == "source" else target, stop, itertools.cycle(stalls))
        self.addCleanup(sleeper.finish)
        self.addCleanup(stop.set)
        meta.leader().keyway("RESHARD", "SLOTS", slot, "FROM", source.id, "TO", target.id)

        def is_finished():
            operations = meta.leader().keyway("OPS")
            self.assertNotIn("failing=1", repr(operations), "keyway-cli would give up")
            return not operations

        wait_until(is_finished, 60, "the migration to finish")
        self.assertEqual([node("CLUSTER", "COUNTKEYSINSLOT", slot) for node in (source, target)], [0, len(names)])

    def test_busy_source(self):
        self.migrate_while_busy("first", "source")

    def test_busy_target(self):
        self.migrate_while_busy("second", "target")

    def test_source_that_often_misses_the_longest_deadline(self):
        self.migrate_while_busy("third", "source", [STALL_S] * 4 + [1.3])

    def test_target_that_often_misses_the_longest_deadline(self):
        self.migrate_while_busy("fourth", "target", [STALL_S] * 6 + [1.3])

    def test_target_that_is_slow_to_accept_every_batch(self):
        self.migrate_while_busy("fifth", "target", [0.35])
