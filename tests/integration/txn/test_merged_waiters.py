"""Merging transactions does not make a blocked client miss what they add. See cluster/catalog/queue_use.h."""

import itertools

import pytest

from harness import wait_until
from held_transactions import HOME, PARTICIPANT, FaultTest, blocked_clients, multi

SERIAL = itertools.count(1)
JOBS = [b"job%d" % n for n in range(8)]
QUEUE, JOB = "KEYS[2]", "ARGV[1]"  # placeholders in the commands below
CAPPED_LIST = [("LPUSH", QUEUE, JOB), ("LTRIM", QUEUE, 0, 2)]
POP = ("BRPOP", QUEUE, 0)
READ_GROUP = ("XREADGROUP", "GROUP", "workers", "worker", "COUNT", 1, "BLOCK", 0, "STREAMS", QUEUE, ">")


def fill(command, queue, job=None):
    return [{QUEUE: queue, JOB: job}.get(word, word) for word in command]


def as_multi(commands, counter, queue, job):
    return multi(("INCR", counter), *[fill(command, queue, job) for command in commands])


def as_script(commands, counter, queue, job):
    calls = ["redis.call(%s)" % ", ".join(word if word in (QUEUE, JOB) else repr(word) for word in command) for command in commands]
    # The comment makes it a script about which the proxy has learned nothing.
    return [("EVAL", "redis.call('INCR', KEYS[1]) %s -- %s" % (" ".join(calls), queue), 2, counter, queue, job)]


class MergedWaiters(FaultTest):
    def key(self, shard):
        number = next(SERIAL)
        return self.cluster.key(shard, "key%d" % number, number)

    def merged(self):
        return int(self.proxy.info("keyway")["cross_slot_merged"])

    def deliver(self, form, commands, wait, shard=PARTICIPANT, backlog=0):
        """Checks that each blocked worker gets one job. Returns how many requests were merged."""
        self.counter, self.queue = self.key(HOME), self.key(shard)
        node = self.home if shard == HOME else self.participant
        if wait is READ_GROUP:
            self.c.pipeline([("XADD", self.queue, "*", "job", "old")] * backlog + [("XGROUP", "CREATE", self.queue, "workers", "$", "MKSTREAM")])
        workers = [self.client() for _ in JOBS]
        for worker in workers:
            worker.cmd(*fill(wait, self.queue))
        wait_until(lambda: blocked_clients(node) == len(workers), what="the blocked workers")
        merged = self.push(form, commands)
        self.assertEqual(self.c("GET", self.counter), b"%d" % len(JOBS))
        wait_until(lambda: blocked_clients(node) == 0, what="a job for each worker")
        received = repr([worker.read() for worker in workers])
        self.assertEqual([received.count(repr(job)) for job in JOBS], [1] * len(JOBS))
        return merged

    def push(self, form, commands):
        before = self.merged()
        self.c.pipeline([command for job in JOBS for command in form(commands, self.counter, self.queue, job)])
        return self.merged() - before

    def deliver_in_all_forms(self, commands, wait):
        for form, shard in itertools.product((as_multi, as_script), (HOME, PARTICIPANT)):
            with self.subTest(form=form.__name__, shard=shard):
                self.deliver(form, commands, wait, shard)

    @pytest.mark.core
    @pytest.mark.long
    def test_capped_list(self):
        self.deliver_in_all_forms(CAPPED_LIST, POP)

    def test_replaced_list(self):
        self.deliver_in_all_forms([("DEL", QUEUE), ("RPUSH", QUEUE, JOB)], POP)

    def test_capped_sorted_set(self):
        self.deliver_in_all_forms([("ZADD", QUEUE, 1, JOB), ("ZREMRANGEBYRANK", QUEUE, 3, -1)], ("BZPOPMIN", QUEUE, 0))

    def test_capped_stream(self):
        self.deliver_in_all_forms([("XADD", QUEUE, "MAXLEN", 3, "*", "job", JOB)], READ_GROUP)
        self.deliver_in_all_forms([("XADD", QUEUE, "*", "job", JOB), ("XTRIM", QUEUE, "MAXLEN", "=", 3)], READ_GROUP)

    @pytest.mark.core
    @pytest.mark.long
    def test_requests_that_remove_no_job_stay_merged(self):
        for form in (as_multi, as_script):
            self.assertEqual(self.deliver(form, [("LPUSH", QUEUE, JOB), ("EXPIRE", QUEUE, 600)], POP), len(JOBS))
            self.assertEqual(self.deliver(form, [("XADD", QUEUE, "MAXLEN", "~", 1000, "*", "job", JOB)], READ_GROUP, backlog=200), len(JOBS))
        self.assertEqual(self.deliver(as_multi, [("LPUSH", QUEUE, JOB), ("LTRIM", QUEUE, 0, len(JOBS) - 1)], POP), len(JOBS))

    @pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="known issue: A capped list can drop jobs while many clients are blocked")
    def test_workers_that_wait_in_the_proxy(self):
        queue, workers = self.key(HOME), [self.client() for _ in range(100)]
        for worker in workers:
            worker.cmd(*fill(POP, queue))
        wait_until(lambda: blocked_clients(self.proxy) == len(workers), what="the blocked workers")
        self.c.pipeline([fill(command, queue, "job") for _ in workers for command in CAPPED_LIST])
        self.c.ok("LPUSH", queue, *["missed"] * len(workers))
        missed = [worker.read()[1] for worker in workers].count(b"missed")
        if missed:
            pytest.fail("%d workers got no job" % missed)

    def test_workers_that_have_been_served_do_not_prevent_merging(self):
        self.assertEqual(self.deliver(as_multi, CAPPED_LIST, POP), 0)
        self.assertEqual(self.push(as_multi, CAPPED_LIST), len(JOBS))
