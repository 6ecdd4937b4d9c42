"""A planned failover gives no error and no wrong reply to cross-slot requests."""

import itertools
import select
import threading
import time

import pytest

import harness
from application_load import ApplicationLoad
from harness import wait_until
from held_transactions import blocked_clients, send
from meta_harness import SECRET, MetaCluster

SHARDS = 2
DECLARED = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}"
UNDECLARED = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', ARGV[1])}"


# Each workload runs round `n` on two keys of its own, and checks every reply.


def multi(client, a, b, n):
    assert client.pipeline([("MULTI",), ("INCR", a), ("INCR", b), ("EXEC",)])[-1] == [n, n]


def batch(client, a, b, n):
    replies = client.pipeline([("MULTI",), ("INCR", a), ("INCR", b), ("EXEC",)] * 3)
    assert replies[3::4] == [[3 * n - later] * 2 for later in (2, 1, 0)]


def declared_script(client, a, b, n):
    assert client("EVAL", DECLARED, 2, a, b) == [n, n]


def undeclared_script(client, a, b, n):
    assert client("EVAL", UNDECLARED, 1, a, b) == [n, n]


def rename(client, a, b, n):
    assert client.pipeline([("SET", a, n), ("RENAME", a, b), ("MGET", a, b)]) == [b"OK", b"OK", [None, b"%d" % n]]


def watched(client, a, _b, n):
    assert client.pipeline([("WATCH", a + "missing"), ("MULTI",), ("INCR", a), ("EXEC",)])[-1] == [n]


def watched_across_slots(client, a, b, n):
    client.ok("WATCH", a + "missing")
    multi(client, a, b, n)


class PlannedFailover(harness.ProxyTest):
    TEST_TIMEOUT = 900

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(SHARDS, 1, 15000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(3)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)

    @classmethod
    def tearDownClass(cls):
        pass

    def setUp(self):
        self.meta.wait_in_sync()

    def start_proxy(self, **directives):
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, **directives})
        self.addCleanup(proxy.stop)
        return proxy

    def fail_over(self, shard):
        self.meta.wait_in_sync()
        with self.meta.raw() as client:
            self.assertEqual(client("KEYWAY", "FAILOVER", self.cluster.primary_of(shard).addr), b"OK")

    def fail_over_slowly(self, shard, stall_s=1.5):
        """The old primary stalls for longer than `down-after`, usually before it has stepped down."""
        self.meta.wait_in_sync()
        primary = self.cluster.primary_of(shard)
        replicas = wait_until(lambda: self.cluster.replicas_of(primary), what="gossip to spread the last failover")
        with self.meta.raw() as client, replicas[0].client() as replica:
            client.send(harness.encode("KEYWAY", "FAILOVER", primary.addr))
            while replica("ROLE")[0] != b"master" and not select.select([client.sock], [], [], 0)[0]:
                pass
            primary.freeze()
            time.sleep(stall_s)
            primary.thaw()
            self.assertEqual(client.read_n(1), [b"OK"])

    def run_transactions(self, fail_over, failovers, workloads=(multi, batch, declared_script, undeclared_script, rename)):
        """The clients never rest, so each failover meets steps in flight. One of the two proxies has `durable`."""
        proxies = [self.start_proxy(), self.start_proxy(durable=1)]
        clients = list(itertools.product(proxies, workloads))
        rounds, stop = [0] * len(clients), threading.Event()

        def run(index, proxy, workload):
            keys = [self.cluster.key((index + nth) % SHARDS, self._testMethodName, index) for nth in range(2)]
            with proxy.client() as client:
                while not stop.is_set():
                    workload(client, *keys, rounds[index] + 1)
                    rounds[index] += 1

        def wait_for_progress():
            before = list(rounds)
            wait_until(lambda: all(w.error or old < new for w, old, new in zip(workers, before, rounds)), 60, "every client to progress")

        workers = [harness.Worker(run, index, *client) for index, client in enumerate(clients)]
        try:
            for number in range(failovers * harness.SIZE):
                wait_for_progress()
                fail_over(number % SHARDS)
            wait_for_progress()
        finally:
            stop.set()
            for worker in workers:
                worker.finish()

    @pytest.mark.core
    @pytest.mark.long
    def test_every_kind_of_transaction(self):
        self.run_transactions(self.fail_over, 6)

    @pytest.mark.core
    @pytest.mark.long
    def test_blocking_commands(self):
        """With `durable`, one that returned just before its node was paused could no longer be confirmed."""
        queues, popped, pushed = [self.cluster.key(shard, "queue") for shard in range(SHARDS)], [], itertools.count()

        def push(client, _a, _b, n):
            client.ok("RPUSH", queues[n % SHARDS], next(pushed))

        def pop_from(queue):
            return lambda client, *_: popped.extend((client.ok("BLPOP", queue, 0.05) or [])[1:])

        def time_out(client, a, *_):
            assert client("BLPOP", a, 0.001) is None

        self.run_transactions(self.fail_over, 10, [push, time_out, time_out, *map(pop_from, queues * 2)])
        with self.start_proxy().client() as client:
            left = [element for queue in queues for element in client.ok("LRANGE", queue, 0, -1)]
        self.assertEqual(sorted(map(int, popped + left)), list(range(next(pushed))))

    def test_transactions_after_watch(self):
        self.run_transactions(self.fail_over, 6, [watched] * 6 + [watched_across_slots])

    def test_exec_after_watch_needs_replicas_like_any_durable_write(self):
        with self.start_proxy(durable=2).client() as client:
            replies = client.pipeline([("WATCH", "k"), ("MULTI",), ("INCR", "k"), ("EXEC",), ("GET", "k")])
        self.assertIn("NOREPLICAS", repr(replies[3]))
        self.assertIsNone(replies[4])

    def test_old_primary_that_is_slow_to_step_down(self):
        self.run_transactions(self.fail_over_slowly, 4)

    def test_exec_that_waits_on_a_slow_old_primary(self):
        """Only a write that has opted out can wait there, because the failover first lets durable ones finish."""
        proxy, key = self.start_proxy(durable="off", **{"request-timeout": 60000}), self.cluster.key(0, "waiting")
        for n in range(1, 13):
            self.meta.wait_in_sync()
            primary = self.cluster.primary_of(0)
            with proxy.client() as client:
                client.ok("WATCH", key + "missing")
                primary("CLIENT", "PAUSE", 5000, "WRITE")
                reply = send(client, [("MULTI",), ("INCR", key), ("EXEC",)])
                wait_until(lambda primary=primary: blocked_clients(primary), what="the transaction to reach the node")
                self.fail_over_slowly(0, stall_s=0.6)  # well within its lease
                self.assertEqual(reply(), [n])

    def test_is_canceled_while_a_live_proxy_does_not_confirm(self):
        """Once that proxy has stopped reporting, it no longer counts."""
        leader, primary, stop = self.meta.leader(), self.cluster.primary_of(0), threading.Event()
        leader.keyway("PROXY", "REGISTER", "slow", "127.0.0.1:1", "0.1.0", 1, 0)
        self.addCleanup(leader.keyway, "PROXY", "REMOVE", "slow")

        def report():
            with self.meta.raw() as client:
                while not stop.wait(0.1):
                    client.ok("KEYWAY", "PROXY", "ALIVE", "slow", 0)

        reporter = harness.Worker(report)
        try:
            with self.meta.raw() as client:
                self.assertIn("a proxy's pending writes", repr(client("KEYWAY", "FAILOVER", primary.addr)))
        finally:
            stop.set()
            reporter.finish()
        self.assertIs(self.cluster.primary_of(0), primary)
        self.fail_over(0)

    def run_application(self, failovers):
        load = ApplicationLoad([("127.0.0.1", self.start_proxy().port) for _ in range(2)], rate=30)
        for number in range(failovers):
            self.fail_over(number % SHARDS)
            load.wait_for_progress()
        print(failovers, "planned failovers:", load.finish())

    @pytest.mark.core
    @pytest.mark.long
    def test_application_through_a_few_failovers(self):
        self.run_application(4)

    @pytest.mark.slow
    def test_application_through_100_failovers(self):
        self.run_application(100)
