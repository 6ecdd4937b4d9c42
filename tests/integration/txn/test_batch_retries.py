"""A strict client's MULTI that meets a lock stays in batches for a while, and only then takes locks of its own."""

import itertools

import pytest

from harness import wait_until
from held_transactions import OTHER, PARTICIPANT, FaultTest, multi, send

pytestmark = pytest.mark.core

RETRIES = 8
PIPELINED = 100
SLOTS = itertools.count(2)


class LockedKey(FaultTest):
    def setUp(self):
        super().setUp()
        locked = self.cluster.key(PARTICIPANT, "locked", next(SLOTS))  # a contended key would become the home
        self.held = self.hold_after_commit(multi(("DECRBY", self.a, 30), ("INCRBY", locked, 130)))
        self.increments = multi(("INCR", locked), ("INCR", self.cluster.key(OTHER, "counter")))
        self.before = self.proxy.info()

    def counted(self, name):
        return int(self.proxy.info()[name]) - int(self.before[name])

    def await_last_retry(self):
        wait_until(lambda: self.counted("batches_aborted") > RETRIES, what="the last batch to abort")

    def release(self):
        self.thaw(self.home)
        self.assertEqual(self.held(), [70, 130])

    def test_the_retries_end_and_spare_other_clients(self):
        reply = send(self.client(), self.increments)
        self.await_last_retry()
        unrelated = [("INCR", self.cluster.key(shard, "unrelated", 1)) for shard in (PARTICIPANT, OTHER)]
        self.assertEqual(self.c.pipeline(multi(*unrelated))[-1], [1, 1])
        self.release()
        self.assertEqual(reply(), [131, 1])

    def test_a_pipeline_retries_as_one_and_keeps_its_order(self):
        client = self.client()
        send(client, self.increments * PIPELINED)
        self.await_last_retry()
        self.release()
        results = client.read_n(len(self.increments) * PIPELINED)[3::4]
        self.assertEqual(results, [[130 + number, number] for number in range(1, PIPELINED + 1)])
        self.assertLess(self.counted("batches_aborted") + self.counted("batches_committed"), PIPELINED / 2)
