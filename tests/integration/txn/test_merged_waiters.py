"""Merging transactions does not make a blocked client miss what they add. See cluster/catalog/queue_use.h."""

import itertools
import re
import time

import pytest

from crowded_node import ADMITTED, crowd_node
from harness import wait_until
from held_transactions import HOME, PARTICIPANT, FaultTest, blocked_clients, multi, opt_out

SERIAL = itertools.count(1)
JOBS = [b"job%d" % n for n in range(8)]
QUEUE, JOB = "KEYS[2]", "ARGV[1]"  # placeholders in the commands below
CAPPED_LIST = [("LPUSH", QUEUE, JOB), ("LTRIM", QUEUE, 0, 2)]
CAPPED_BY_POP = "if redis.call('LPUSH', KEYS[1], ARGV[1]) > 3 then redis.call('RPOP', KEYS[1]) end"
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


def as_commands(commands, counter, queue, job):
    return [fill(command, queue, job) for command in commands]


def as_slot_multi(commands, counter, queue, job):
    return multi(*as_commands(commands, counter, queue, job))


def as_slot_script(commands, counter, queue, job):
    name, script, *arguments = as_script(commands, queue, queue, job)[0]
    return [(name, script.replace("redis.call('INCR', KEYS[1]) ", ""), *arguments)]


@pytest.mark.ci
class MergedWaiters(FaultTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        crowd_node(cls.cluster.primary_of(HOME), cls.addClassCleanup)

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

    def test_list_that_is_replaced_with_a_ttl_of_zero(self):
        self.deliver_in_all_forms([("PEXPIRE", QUEUE, 0), ("RPUSH", QUEUE, JOB)], POP)
        for ttl in ("ARGV[2]", "1 - 1", "-1", "ttl"):
            script = "local ttl = 600 ttl = 0 redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[2], %s) redis.call('RPUSH', KEYS[2], ARGV[1])" % ttl
            with self.subTest(ttl=ttl):
                self.deliver(lambda commands, counter, queue, job: [("EVAL", script, 2, counter, queue, job, 0)], None, POP)

    def test_capped_sorted_set(self):
        self.deliver_in_all_forms([("ZADD", QUEUE, 1, JOB), ("ZREMRANGEBYRANK", QUEUE, 3, -1)], ("BZPOPMIN", QUEUE, 0))

    def test_capped_stream(self):
        self.deliver_in_all_forms([("XADD", QUEUE, "MAXLEN", 3, "*", "job", JOB)], READ_GROUP)
        self.deliver_in_all_forms([("XADD", QUEUE, "*", "job", JOB), ("XTRIM", QUEUE, "MAXLEN", "=", 3)], READ_GROUP)

    @pytest.mark.core
    @pytest.mark.long
    def test_requests_that_remove_no_job_stay_merged(self):
        opt_out(self.c)  # a strict client's MULTIs are queued batches
        for form in (as_multi, as_script):
            self.assertEqual(self.deliver(form, [("LPUSH", QUEUE, JOB), ("EXPIRE", QUEUE, 600)], POP), len(JOBS))
            self.assertEqual(self.deliver(form, [("XADD", QUEUE, "MAXLEN", "~", 1000, "*", "job", JOB)], READ_GROUP, backlog=200), len(JOBS))
        self.assertEqual(self.deliver(as_multi, [("LPUSH", QUEUE, JOB), ("LTRIM", QUEUE, 0, len(JOBS) - 1)], POP), len(JOBS))

    def queue_calls(self):
        return int(re.search(r"cmdstat_kw.queue:calls=(\d+)|$", str(self.home("INFO", "commandstats")), re.IGNORECASE).group(1) or 0)

    def block_workers(self, wait, count=100):
        """Returns once the node knows of the workers. The proxy counts them before it has connected to the node."""
        queue, calls = wait[1 if wait[0] in ("BLMOVE", "BRPOPLPUSH") else -2], self.queue_calls()
        workers = [self.client() for _ in range(count)]
        for worker in workers:
            worker.cmd(*wait)
        wait_until(lambda: blocked_clients(self.proxy) == count, what="the blocked workers")
        if len(wait) > 3:
            wait_until(lambda: self.home("KW.QUEUE", "PEEK", 0, queue)[1] == count, what="the tickets")
        else:
            wait_until(lambda: blocked_clients(self.home) == ADMITTED, what="the admitted workers")
            wait_until(lambda: self.queue_calls() - calls >= 2 * (count - ADMITTED), what="two tickets for each other worker")
        return workers

    def burst(self, form, commands, wait, counter=None, count=100):
        """Sends one job for each of many workers, most of which wait in the proxy."""
        queue = self.key(HOME)
        workers = self.block_workers(fill(wait, queue), count)
        jobs = ["job%d" % n for n in range(len(workers))]
        self.assertNoErrors(self.c.pipeline([command for job in jobs for command in form(commands, counter, queue, job)]))
        if wait[0] == "BZPOPMIN":
            self.c("ZADD", queue, *[word for job in jobs for word in (2, "missed" + job)])
        else:
            self.c("LPUSH", queue, *["missed"] * len(workers))
        missed = repr([worker.read() for worker in workers]).count("missed")
        if missed:
            pytest.fail("%d workers got no job" % missed)

    def burst_in_all_forms(self, commands, wait):
        for form in (as_commands, as_slot_multi, as_slot_script):
            with self.subTest(form=form.__name__):
                self.burst(form, commands, wait)

    def test_workers_that_wait_in_the_proxy(self):
        self.burst_in_all_forms(CAPPED_LIST, POP)

    def test_workers_that_wait_in_the_proxy_for_a_replaced_list(self):
        self.burst_in_all_forms([("DEL", QUEUE), ("RPUSH", QUEUE, JOB)], POP)

    def test_workers_that_wait_in_the_proxy_for_a_sorted_set(self):
        self.burst_in_all_forms([("ZADD", QUEUE, 1, JOB), ("ZREMRANGEBYRANK", QUEUE, 3, -1)], ("BZPOPMIN", QUEUE, 0))

    def test_workers_that_wait_for_several_slots(self):
        self.burst_in_all_forms(CAPPED_LIST, ("BRPOP", self.key(PARTICIPANT), QUEUE, 0))

    def test_workers_that_wait_in_the_proxy_for_cross_slot_requests(self):
        for form in (as_multi, as_script):
            self.burst(form, CAPPED_LIST, POP, counter=self.key(PARTICIPANT))

    def move(self, shard=PARTICIPANT):
        return "BLMOVE", QUEUE, self.key(shard), "RIGHT", "LEFT", 0

    @pytest.mark.core
    @pytest.mark.long
    def test_workers_that_move_jobs_to_another_slot(self):
        for shard in (HOME, PARTICIPANT):
            self.burst_in_all_forms(CAPPED_LIST, self.move(shard))

    @pytest.mark.core
    def test_transaction_that_waits_for_a_ticket_does_not_delay_a_move(self):
        counter, queue, processing = self.key(PARTICIPANT), self.key(HOME), self.key(PARTICIPANT)
        c, worker = self.client(), self.client()
        self.hold_ticket(queue)
        self.c("RPUSH", queue, "job")
        commands, refusals = multi(("INCR", counter), ("LTRIM", queue, 1, 0), ("LLEN", processing)), self.step_calls()
        for command in commands:
            c.cmd(*command)
        wait_until(lambda: self.step_calls() > refusals + 3, what="several attempts")
        started = time.monotonic()
        self.assertEqual(worker("BLMOVE", queue, processing, "RIGHT", "LEFT", 0), b"job")
        self.assertLess(time.monotonic() - started, 0.5, "it has waited until the transaction has lost its turn")
        self.assertEqual([c.read() for _ in commands][-1][2], 1, "the transaction runs after the move")

    @pytest.mark.core
    @pytest.mark.long
    def test_workers_that_move_jobs_from_cross_slot_requests(self):
        for form in (as_multi, as_script):
            with self.subTest(form=form.__name__):
                self.burst(form, CAPPED_LIST, self.move(), counter=self.key(PARTICIPANT), count=20)

    def waits(self):
        return POP, ("BRPOP", self.key(PARTICIPANT), QUEUE, 0)

    @pytest.mark.core
    @pytest.mark.long
    def test_list_that_is_capped_by_pops(self):
        for wait in self.waits():
            with self.subTest(wait=wait):
                self.burst(lambda commands, counter, queue, job: [("EVAL", CAPPED_BY_POP, 1, queue, job)], None, wait)

    def test_other_ways_to_remove_a_job(self):
        for removal, wait in itertools.product((("RPOP", QUEUE), ("LREM", QUEUE, 0, JOB), ("PEXPIRE", QUEUE, 0)), self.waits()):
            with self.subTest(removal=removal, wait=wait):
                self.burst(as_commands, [("LPUSH", QUEUE, JOB), removal], wait)

    def test_script_that_computes_the_name_of_the_list(self):
        script = CAPPED_BY_POP.replace("KEYS[1]", "string.sub(KEYS[1], 1, -2)")
        self.burst(lambda commands, counter, queue, job: [("EVAL", script, 1, queue + "x", job)], None, POP)

    @pytest.mark.core
    @pytest.mark.long
    def test_script_that_does_not_declare_the_list(self):
        script = "redis.call('LPUSH', ARGV[1], ARGV[2]) redis.call('LTRIM', ARGV[1], 0, 2) -- "
        forms = {"no keys": lambda commands, counter, queue, job: [("EVAL", script + queue, 0, queue, job)],
                 "unused key": lambda commands, counter, queue, job: [("EVAL", script + queue, 1, counter, queue, job)],
                 "after a write": lambda commands, counter, queue, job: [("EVAL", "redis.call('INCR', KEYS[1]) " + script + queue, 1, counter, queue, job)]}
        for (name, form), shard, wait in itertools.product(forms.items(), (HOME, PARTICIPANT), (*self.waits(), self.move())):
            with self.subTest(form=name, shard=shard, wait=wait):
                counter = self.key(shard)
                self.burst(form, None, wait, counter, count=2 * ADMITTED)
                self.assertEqual(self.c("GET", counter), b"%d" % (2 * ADMITTED) if name == "after a write" else None)

    def test_cross_slot_requests_wait_for_a_ticket(self):
        for form in (as_multi, as_script):
            with self.subTest(form=form.__name__):
                counter, queue, c = self.key(PARTICIPANT), self.key(HOME), self.client()
                node = self.hold_ticket(queue)
                self.c("RPUSH", queue, "job")
                commands = form([("LTRIM", QUEUE, 1, 0)], counter, queue, "job")
                refusals = self.step_calls()
                for command in commands:
                    c.cmd(*command)
                wait_until(lambda: self.step_calls() > refusals + 3 or not node("EXISTS", queue), what="several attempts")
                self.assertEqual(node("BRPOP", queue, 0.01), [queue.encode(), b"job"])
                self.assertNoErrors([c.read() for _ in commands])

    @pytest.mark.core
    def test_script_that_does_not_declare_the_list_waits_for_a_ticket(self):
        for start, keys in (("", []), ("", [self.key(HOME)]), ("redis.call('GET', KEYS[1])", [self.key(HOME)]),
                            ("redis.call('INCR', KEYS[1])", [self.key(HOME)]), ("redis.call('INCR', KEYS[1])", [self.key(PARTICIPANT)])):
            with self.subTest(start=start, keys=keys):
                queue, c = self.key(PARTICIPANT), self.client()
                node = self.hold_ticket(queue, self.participant)
                self.c("RPUSH", queue, "job")
                refusals = self.step_calls(node)
                c.cmd("EVAL", "%s return redis.call('RPOP', ARGV[1]) -- %s" % (start, queue), len(keys), *keys, queue)
                wait_until(lambda: self.step_calls(node) > refusals + 8 or not node("EXISTS", queue), what="several attempts")
                self.assertEqual(node("BRPOP", queue, 0.01), [queue.encode(), b"job"])
                self.assertIsNone(c.read())

    def step_calls(self, node=None):
        return sum(map(int, re.findall(r"cmdstat_kw.(?:step|hop):calls=(\d+)", str((node or self.home)("INFO", "commandstats")), re.IGNORECASE)))

    def hold_ticket(self, queue, owner=None):
        """Returns a connection to the node that stands for a proxy whose client never pops."""
        node = (owner or self.home).client()
        self.addCleanup(node.close)
        node.ok("KW.QUEUE", "JOIN", 1, 0, queue)
        return node

    def test_ticket_that_is_never_used_delays_trims_only_once(self):
        queue = self.key(HOME)
        node = self.hold_ticket(queue)
        self.c("RPUSH", queue, *JOBS)
        self.assertIn("LOCKED", repr(node.pipeline([("LTRIM", queue, 0, 5)])))
        self.assertEqual(self.c.pipeline([("LTRIM", queue, 0, 4), ("LLEN", queue)])[1], 5)
        node.ok("LTRIM", queue, 0, 2)

    def test_backlog_does_not_delay_trims(self):
        queue = self.key(HOME)
        self.c("RPUSH", queue, *JOBS)
        self.hold_ticket(queue).ok("LTRIM", queue, 0, 2)

    def test_pushes_and_reads_do_not_wait(self):
        queue = self.key(HOME)
        node = self.hold_ticket(queue)
        self.assertEqual(node.pipeline([("LPUSH", queue, "job"), ("RPUSH", queue, "job"), ("EXPIRE", queue, 60), ("LLEN", queue)]), [1, 2, 1, 2])
        self.assertEqual(node("EVAL", "return 1", 1, self.key(HOME)), 1)

    def test_workers_that_have_been_served_do_not_prevent_merging(self):
        self.c.ok("KEYWAY", "CONSISTENCY", "per-slot")  # otherwise, these transactions join a queued batch instead
        self.assertEqual(self.deliver(as_multi, CAPPED_LIST, POP), 0)
        self.assertEqual(self.push(as_multi, CAPPED_LIST), len(JOBS))
