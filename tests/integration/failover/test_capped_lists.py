"""A capped list drops no job while its blocked workers follow the slot. See module/proxies/rejoin_grace.h."""

import re

import pytest

import harness
from harness import Worker, slot_of, wait_until
from meta_harness import SECRET, MetaCluster

WORKERS = 200


class CappedLists(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 1, 15000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.DIRECTIVES = {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET}
        cls.proxy = harness.Proxy(None, cls.DIRECTIVES)

    def assertDeliversAll(self, key, source, has_moved, move):
        """Sends a burst as soon as the key has another owner, while the workers are still on their way."""
        self.meta.wait_in_sync()
        other, producer = self.start_proxy(self.DIRECTIVES), self.client()
        workers = [self.enterContext(other.client()) for _ in range(WORKERS)]
        for worker in workers:
            worker.cmd("BRPOP", key, 0)
        wait_until(lambda: int(source.info("clients")["blocked_clients"]) == WORKERS, 30, "the workers to block")
        mover = Worker(move)
        while not has_moved():
            self.assertIsNone(mover.error)
        self.assertNoErrors(producer.pipeline([command for job in range(WORKERS) for command in (("LPUSH", key, job), ("LTRIM", key, 0, 4))]))
        mover.finish()
        self.assertEqual(sorted(int(worker.read()[1]) for worker in workers), list(range(WORKERS)))

    @pytest.mark.core
    @pytest.mark.long
    def test_planned_failover(self):
        primary = self.cluster.primary_of(0)
        (replica,) = self.cluster.replicas_of(primary)

        def fail_over():
            wait_until(lambda: self.meta.leader()("KEYWAY", "FAILOVER", primary.id) == b"OK", 30, "the failover")

        self.assertDeliversAll(self.cluster.key(0, "jobs"), primary, lambda: replica("ROLE")[0] == b"master", fail_over)

    @pytest.mark.core
    @pytest.mark.long
    def test_trim_that_waits_does_not_block_a_move(self):
        key, processing = self.cluster.key(1, "capped", 2), self.cluster.key(0, "processing", 2)
        node, producer, worker = self.cluster.primary_of(1), self.client(), self.client()
        self.meta.wait_in_sync()
        node("CLUSTER", "SETSLOT", slot_of(key), "NODE", node.id)  # as at the end of a migration
        producer("LPUSH", key, "job")
        producer.cmd("LTRIM", key, 1, 0)
        reservations = self.count_reservations(node)
        wait_until(lambda: self.count_reservations(node) > reservations + 1, what="several attempts of the trim")
        self.assertEqual(worker("BLMOVE", key, processing, "RIGHT", "LEFT", 3), b"job")
        self.assertNoErrors([producer.read()])

    @staticmethod
    def count_reservations(node):
        return int(re.search(r"cmdstat_kw.reserve:calls=(\d+)|$", str(node("INFO", "commandstats")), re.IGNORECASE).group(1) or 0)

    @pytest.mark.core
    @pytest.mark.long
    def test_migration(self):
        key, source, target = self.cluster.key(1, "jobs", 1), self.cluster.primary_of(1), self.cluster.primary_of(0)

        def migrate():
            self.meta.leader().keyway("RESHARD", "SLOTS", slot_of(key), "FROM", source.id, "TO", target.id)
            wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration")

        direct = self.enterContext(target.client())
        self.assertDeliversAll(key, source, lambda: direct("EXISTS", key) == 0, migrate)
