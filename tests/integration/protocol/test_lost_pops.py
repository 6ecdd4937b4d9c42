"""A blocked worker whose backend connection is lost gets its job or is told. One that has provably missed nothing keeps waiting."""

import re
import threading

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster


def forms(key):
    """Yields blocking commands on keys with this prefix, each with the command that gives it a job."""
    group = ("XREADGROUP", "GROUP", "g", "w", "COUNT", 1, "BLOCK", 0)
    yield ("BLPOP", key + "other", key + "l", 0), ("RPUSH", key + "l", "job")
    yield ("BLMOVE", key + "m", key + "to", "LEFT", "RIGHT", 0), ("RPUSH", key + "m", "job")
    yield ("BRPOPLPUSH", key + "r", key + "to2", 0), ("RPUSH", key + "r", "job")
    yield ("BLMPOP", 0, 1, key + "n", "RIGHT"), ("RPUSH", key + "n", "job")
    yield ("BZPOPMIN", key + "z", 0), ("ZADD", key + "z", 1, "job")
    yield ("BZMPOP", 0, 1, key + "y", "MAX"), ("ZADD", key + "y", 1, "job")
    yield (*group, "STREAMS", key + "s", ">"), ("XADD", key + "s", "*", "f", "job")
    yield (*group, "NOACK", "STREAMS", key + "t", ">"), ("XADD", key + "t", "*", "f", "job")


def blocked_ids(node):
    return re.findall(rb"(?m)^id=(\d+) .* flags=\w*b\w* .* cmd=(?:b\w+|xreadgroup) ", node("CLIENT", "LIST"))


class Base(harness.ProxyTest):
    DIRECTIVES = {"workers": 1, "request-timeout": 30000}

    def setUp(self):
        super().setUp()
        self.c, self.prefix = self.client(), self.cluster.key(0, self._testMethodName)
        wait_until(lambda: not blocked_ids(self.cluster.primary_of(0)), what="the workers of earlier tests to leave")

    def block(self, prefix, proxy=None):
        """Returns a blocked worker for each form, and the commands that serve them."""
        node = self.cluster.primary_of(0)
        before, (commands, pushes) = len(blocked_ids(node)), zip(*forms(prefix))
        self.c.pipeline([("XGROUP", "CREATE", prefix + name, "g", "$", "MKSTREAM") for name in "st"])
        workers = [self.enterContext((proxy or self.proxy).client()) for _ in commands]
        for worker, command in zip(workers, commands):
            worker.cmd(*command)
        wait_until(lambda: len(blocked_ids(node)) == before + len(workers), what="the workers to block")
        return workers, pushes

    def lose_replies(self, pushes):
        """The node serves the workers, and closes their connections before it has written anything."""
        with self.cluster.primary_of(0).client() as node:
            self.assertNoErrors(node.pipeline([*pushes, *[("CLIENT", "KILL", "ID", number) for number in blocked_ids(node)]]))

    def assert_told(self, workers):
        for worker in workers:
            self.assertError(worker.read(20), "INDOUBT")

    def assert_waiting(self, workers, pushes):
        self.assertNoErrors(self.c.pipeline(pushes))
        for worker in workers:
            self.assertIn("job'", repr(worker.read(20)))


@pytest.mark.core
class LostConnection(Base):
    PRIMARIES = 2

    def test_only_the_served_workers_are_told(self):
        served, pushes = self.block(self.prefix)
        idle, _ = self.block(self.prefix)
        self.lose_replies(pushes)
        self.assert_told(served)
        self.assert_waiting(idle, pushes)

    def test_idle_workers_survive_several_losses(self):
        workers, pushes = self.block(self.prefix)
        for _ in range(3):
            self.lose_replies([])
            wait_until(lambda: len(blocked_ids(self.cluster.primary_of(0))) == len(workers), what="the workers to block again")
        self.assert_waiting(workers, pushes)


@pytest.mark.core
class LostConnectionWithoutDurability(LostConnection):
    DIRECTIVES = {**Base.DIRECTIVES, "durable": "off"}

    def test_group_read_of_several_slots(self):
        node, keys, worker = self.cluster.primary_of(0), (self.prefix, self.cluster.key(1, "stream")), self.client()
        self.c.pipeline([("XGROUP", "CREATE", key, "g", "$", "MKSTREAM") for key in keys])
        self.c.ok("XADD", self.prefix, "*", "f", "job")
        self.addCleanup(node, "CLIENT", "UNPAUSE")
        node("CLIENT", "PAUSE", 60000, "WRITE")
        worker.cmd("XREADGROUP", "GROUP", "g", "w", "BLOCK", 0, "STREAMS", *keys, ">", ">")
        node("CLIENT", "KILL", "ID", wait_until(lambda: blocked_ids(node), what="the read to reach the node")[0])
        self.assert_told([worker])


class WithoutModule(Base):
    PRIMARIES = 2
    MODULE = False

    def test_all_workers_are_told(self):
        workers, pushes = self.block(self.prefix)
        self.lose_replies(pushes[:2])
        self.assert_told(workers)


class Failover(Base):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 1, 60000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, **cls.DIRECTIVES})

    def setUp(self):
        super().setUp()
        # A replica that the previous test has cut off is still listed as in sync, but cannot be promoted until it has caught up.
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 2, 30, "the replicas to catch up")
        self.meta.wait_in_sync()
        self.primary = self.cluster.primary_of(0)
        self.addCleanup(self.cluster.heal)

    @pytest.mark.core
    @pytest.mark.long
    def test_crash_after_the_pops_were_replicated(self):
        served, pushes = self.block(self.prefix)
        victims = blocked_ids(self.primary)
        idle, later_pushes = self.block(self.prefix + "idle")
        with self.proxy.frozen():
            with self.primary.client() as node:
                node.pipeline([*pushes, *[("CLIENT", "KILL", "ID", number) for number in victims]])
                self.assertEqual(node("WAIT", 1, 10000), 1)
            self.primary.kill()
        self.assert_told(served)
        self.assert_waiting(idle, later_pushes)

    def test_earlier_jobs_of_other_workers_do_not_matter(self):
        served, pushes = self.block(self.prefix)
        idle, _ = self.block(self.prefix)
        self.assert_waiting(served, pushes)
        self.primary.kill()
        self.assert_waiting(idle, pushes)

    def hold_replication(self):
        """The replica gets nothing more. After about a second, the leader lets writes go on without it."""
        replica = self.cluster.replicas_of(self.primary)[0]
        self.addCleanup(replica, "CONFIG", "SET", *replica("CONFIG", "GET", "masteruser", "masterauth"))
        replica("CONFIG", "SET", "masteruser", "nobody", "masterauth", "wrong")
        replica("CLIENT", "KILL", "TYPE", "master")

    def crash_while_held(self):
        """On a slow host, the writes have been confirmed without the replica. The shard then waits for its primary, with the same results."""
        replica, leader = self.cluster.replicas_of(self.primary)[0], self.meta.leader()
        self.primary.kill()

        def is_promoted():
            return replica.info("replication")["role"] == "master"

        wait_until(lambda: is_promoted() or "Failover is blocked" in str(leader.keyway("STATUS")), 20, "the leader to decide")
        if not is_promoted():
            self.primary.spawn()

    def assert_each_job_once(self, workers):
        for worker in workers:
            self.assertIn("job'", repr(worker.read(20)))
        lengths = [("LLEN", self.prefix + name) for name in ("l", "m", "r", "n", "to", "to2")] + [("ZCARD", self.prefix + name) for name in "zy"]
        lengths += [("XLEN", self.prefix + name) for name in "st"]
        self.assertEqual(self.c.pipeline(lengths), [0, 0, 0, 0, 1, 1, 0, 0, 1, 1])

    def test_crash_before_the_pops_were_replicated(self):
        workers, pushes = self.block(self.prefix)
        producers = [self.client() for _ in pushes]
        self.hold_replication()
        for producer, push in zip(producers, pushes):
            producer.cmd(*push)
        wait_until(lambda: not blocked_ids(self.primary), what="the pops to run")
        self.crash_while_held()
        self.assertNoErrors([producer.read(20) for producer in producers])
        self.assert_each_job_once(workers)

    def test_crash_after_the_pops_were_replicated_but_not_confirmed(self):
        workers, pushes = self.block(self.prefix)
        with self.proxy.frozen():
            with self.primary.client() as node:
                self.assertNoErrors(node.pipeline(pushes))
                node.ok("SET", self.prefix + "after the seals", 1)
                self.assertEqual(node("WAIT", 1, 10000), 1)
            for node in self.cluster.replicas_of(self.primary):
                node("CLIENT", "KILL", "TYPE", "normal")
            self.primary.kill()
        self.assert_each_job_once(workers)

    def test_shutdown_delivers_the_pops_that_await_confirmation(self):
        """No requeue could undo a BLMOVE or an XREADGROUP."""
        leaving = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "shutdown-timeout": 60, **self.DIRECTIVES})
        self.addCleanup(leaving.kill)
        workers, pushes = self.block(self.prefix, leaving)
        self.hold_replication()
        with self.primary.client() as node:
            self.assertNoErrors(node.pipeline(pushes))
        leaving.terminate()
        self.assert_each_job_once(workers)
        self.assertEqual(leaving.wait(60), 0)

    def test_blocked_reads_get_no_entry_that_a_crash_takes_back(self):
        """The write is repeated on the successor, where the entry gets another ID."""
        near, wide, producer = self.client(), self.client(), self.client()
        near.cmd("XREAD", "BLOCK", 0, "STREAMS", self.prefix, 0)
        wide.cmd("XREAD", "BLOCK", 0, "STREAMS", self.prefix, self.cluster.key(1, "stream"), 0, 0)
        wait_until(lambda: re.search(rb"flags=b .* cmd=xread ", self.primary("CLIENT", "LIST")), what="the read to block")
        wait_until(lambda: self.primary.info("stats")["tracking_total_keys"] != "0", what="the read of two slots to wait")
        reads = self.primary.calls("xread")
        self.hold_replication()
        producer.cmd("XADD", self.prefix, "*", "f", "v")
        wait_until(lambda: self.primary.calls("xread") > reads, what="the entry to be read")
        self.crash_while_held()
        entry = producer.read(20)
        self.assertEqual([reader.read(20) for reader in (near, wide)], [[[self.prefix.encode(), [[entry, [b"f", b"v"]]]]]] * 2)

    def abandon_unconfirmed_pop(self):
        self.assertEqual(self.c("RPUSH", self.prefix, "job", "next"), 2)
        worker = self.client()
        self.assertIsNone(worker("BLPOP", self.prefix + "other", 0.01))
        self.hold_replication()
        worker.cmd("BLPOP", self.prefix, 0)
        wait_until(lambda: self.primary("LLEN", self.prefix) == 1, what="the pop to run")
        worker.reset()

    def assert_queue_is_whole(self):
        wait_until(lambda: self.c("LLEN", self.prefix) == 2, 30, "the job to be back")
        self.assertEqual(self.c("BLPOP", self.prefix + "other", 0.5), None)
        self.assertEqual(self.c("LRANGE", self.prefix, 0, -1), [b"job", b"next"])

    def test_a_lost_pop_of_a_disconnected_client_is_not_requeued(self):
        self.abandon_unconfirmed_pop()
        self.crash_while_held()
        self.assert_queue_is_whole()

    def test_a_pop_of_a_disconnected_client_is_requeued_once_it_is_confirmed(self):
        self.abandon_unconfirmed_pop()
        self.assert_queue_is_whole()

    def test_busy_queues_lose_and_double_nothing_in_a_crash(self):
        stop, jobs, taken, errors = threading.Event(), [], [], []

        def work(command):
            with self.proxy.client() as client:
                while (reply := client(*command)) is not None or not stop.is_set():
                    if isinstance(reply, harness.ReplyError):
                        errors.append(reply)
                    elif reply is not None:
                        taken.append(int(reply if isinstance(reply, bytes) else reply[1]))

        commands = [("BLPOP", self.prefix + "other", self.prefix, 1), ("BLMOVE", self.prefix, self.prefix + "to", "LEFT", "RIGHT", 1)] * 10
        threads = [threading.Thread(target=work, args=(command,)) for command in commands]
        for thread in threads:
            thread.start()
        try:
            wait_until(lambda: len(blocked_ids(self.primary)) == len(threads), what="the workers to block")
            killer = threading.Timer(0.01, self.primary.kill)
            for job in range(0, 3000, 3):
                if job == 900:
                    killer.start()
                self.assertIsInstance(self.c("RPUSH", self.prefix, job, job + 1, job + 2), int)
                jobs += range(job, job + 3)
            killer.join()
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        self.assertEqual(errors, [])
        self.assertEqual(sorted(taken), jobs)
