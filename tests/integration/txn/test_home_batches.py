"""Transactions with the same home shard share their commits, but not the stall of a shard that only some of them need."""

import itertools
import random
import resource
import selectors
import threading
import time

import pytest

from harness import SEED, Worker, wait_until
from held_transactions import HOME, OTHER, PARTICIPANT, TRANSFER, FaultTest, has_record, multi, send

DECLINED_TRANSFER = "if redis.call('GET', KEYS[2]) then redis.call('INCR', KEYS[2]) end return redis.call('INCR', KEYS[1])"


class HomeTest(FaultTest):
    def setUp(self):
        super().setUp()
        self.other = self.cluster.primary_of(OTHER)
        self.numbers = itertools.count()

    def key(self, shard):
        number = next(self.numbers)
        return self.cluster.key(shard, "user%d" % number, number % 200)

    def start_clients(self, count, proxies=1, workers=3):
        servers = [self.ready_proxy(workers=workers) for _ in range(proxies)]
        for proxy in servers:
            self.addCleanup(proxy.stop)
        clients = [servers[number % proxies].client() for number in range(count)]
        for client in clients:
            self.addCleanup(client.close)
        return clients


@pytest.mark.core
@pytest.mark.long
class Crowds(HomeTest):
    """Alone, a transaction takes four steps on two shards, and six on three."""

    @classmethod
    def setUpClass(cls):
        _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
        super().setUpClass()

    def steps_per_transaction(self, clients, make, waves):
        """Every client sends one transaction per wave. The first half of the waves only warms up the proxies."""

        def run_waves():
            for _ in range(waves // 2):
                self.assertNoErrors([reply() for reply in [send(client, make()) for client in clients]])
            return sum(node.calls("kw.step") for node in (self.home, self.participant, self.other))

        before = run_waves()
        return (run_waves() - before) / (waves // 2 * len(clients))

    def score(self, *boards):
        user = "user:%d" % next(self.numbers)
        return multi(("HSET", user, "score", 1), *(("ZADD", board, 1, user) for board in boards))

    def test_different_boards_share_commits(self):
        boards = ["board:%d" % number for number in range(100)]
        turns = itertools.cycle(boards)
        self.assertLess(self.steps_per_transaction(self.start_clients(300), lambda: self.score(next(turns)), 12), 1.5)
        self.assertEqual(self.c.pipeline([("ZCARD", board) for board in boards]), [36] * 100)

    def test_two_hot_keys_in_one_transaction(self):
        boards = self.key(HOME), self.key(OTHER)
        self.assertLess(self.steps_per_transaction(self.start_clients(300, 2), lambda: self.score(*boards), 8), 1.5)
        self.assertEqual(self.c.pipeline([("ZCARD", board) for board in boards]), [2400] * 2)

    def test_skewed_transfers_of_2400_clients_cause_no_storm_of_retries(self):
        rng, expected = random.Random(SEED), {}

        def transfer():
            accounts = ["account:%d" % rng.randrange(50 if rng.random() < 0.2 else 100000) for _ in range(2)]
            for account, change in zip(accounts, (-30, 30)):
                expected[account] = expected.get(account, 0) + change
            return [("EVAL", TRANSFER, 2, *accounts)]

        self.assertLess(self.steps_per_transaction(self.start_clients(2400, 2), transfer, 6), 2)
        self.assertEqual(list(map(int, self.c.ok("MGET", *expected))), list(expected.values()))


@pytest.mark.core
@pytest.mark.long
class FrequentConflicts(HomeTest):
    PRIMARIES = 8

    def setUp(self):
        """The inherited one expects three shards."""

    def test_batches_stay_small_if_they_would_keep_meeting_locks(self):
        """A transfer takes four steps alone, and about nine in batches of full size."""
        rng, ready = random.Random(SEED), self.enterContext(selectors.DefaultSelector())
        primaries = [self.cluster.primary_of(shard) for shard in range(self.PRIMARIES)]

        def transfer(client):
            accounts = ["account:%d" % number for number in rng.sample(range(2000), 2)]
            send(client, [("EVAL", TRANSFER, 2, *accounts)])

        def steps_per_transfer(count):
            before, finished = sum(node.calls("kw.step") for node in primaries), 0
            while finished < count:
                for entry, _ in ready.select():
                    self.assertNoErrors(entry.data.read_n(1))
                    transfer(entry.data)
                    finished += 1
            return (sum(node.calls("kw.step") for node in primaries) - before) / finished

        # In waves, the conflicts would die down as each wave ends.
        clients = self.start_clients(600, 2, workers=4)
        for client in clients:
            ready.register(client.sock, selectors.EVENT_READ, client)
            transfer(client)
        steps_per_transfer(4000)  # warms up the proxies
        steps = steps_per_transfer(4000)
        self.assertNoErrors([client.read_n(1) for client in clients])
        self.assertLess(steps, 5.5)


FORMS = {
    "MULTI": lambda first, second: multi(("INCR", first), ("INCR", second)),
    "script": lambda first, second: [("EVAL", TRANSFER, 2, first, second)],
    "script that only reads its copy": lambda first, second: [("EVAL", DECLINED_TRANSFER, 2, first, second)],
    "read": lambda first, second: multi(("GET", first), ("GET", second)),
}


class Stalls(HomeTest):
    def send_together(self, transactions, stall):
        """Sends transactions that arrive in one loop iteration of a busy proxy. Returns a function for each reply."""
        clients = [self.client() for _ in transactions]
        for client, commands in zip(clients, transactions):
            self.assertNoErrors(client.pipeline(commands))  # the proxy learns that it can merge the scripts
        self.balances()
        with self.proxy.frozen():
            stall()
            return [send(client, commands) for client, commands in zip(clients, transactions)]

    def check_others_continue(self, form, after_commit):
        keys = [(self.key(HOME), self.key(PARTICIPANT)) for _ in range(10)]
        stalled_form = "script" if form.startswith("script") else form
        pairs = [(FORMS[form](*pair), FORMS[stalled_form](self.key(HOME), self.key(OTHER))) for pair in keys]
        stall = (lambda: self.freeze(self.home)) if after_commit else self.other.freeze
        replies = self.send_together([commands for pair in pairs for commands in pair], stall)
        try:
            if after_commit:
                wait_until(lambda: has_record(self.home) and self.home.awaits_replicas(), what="a commit to wait for the replica")
                self.other.freeze()
                self.thaw(self.home)
            self.assertNoErrors([reply() for reply in replies[::2]])
            for pair in keys:
                self.assertNoErrors(self.c.pipeline(FORMS["MULTI"](*pair)))  # their keys are free again
        finally:
            self.other.thaw()
        self.assertNoErrors([reply() for reply in replies[1::2]])

    @pytest.mark.core
    @pytest.mark.long
    def test_shard_stalls_before_the_commit(self):
        for form in FORMS:
            with self.subTest(form):
                self.check_others_continue(form, after_commit=False)

    @pytest.mark.core
    @pytest.mark.long
    def test_shard_stalls_after_the_commit(self):
        for form in list(FORMS)[:-1]:
            with self.subTest(form):
                self.check_others_continue(form, after_commit=True)

    @pytest.mark.timing
    def test_other_clients_wait_once_for_half_a_second_at_most(self):
        def call_repeatedly(client, commands, delays):
            while not stop.is_set():
                start = time.monotonic()
                self.assertNoErrors(client.pipeline(commands))
                delays.append(time.monotonic() - start)

        for form, make in FORMS.items():
            stop, clients = threading.Event(), self.start_clients(40)
            delays = [[] for _ in clients]
            transactions = [make(self.key(HOME), self.key(shard)) for shard in (PARTICIPANT, OTHER) * 20]
            workers = [Worker(call_repeatedly, *arguments) for arguments in zip(clients, transactions, delays)]
            try:
                wait_until(lambda: min(map(len, delays)) > 50, 60, "the clients to warm up")
                self.other.freeze()
                time.sleep(3)  # the stall under test
            finally:
                self.other.thaw()
                stop.set()
                for worker in workers:
                    worker.finish()
            for second_longest, longest in (sorted(own)[-2:] for own in delays[::2]):
                self.assertLess(longest, 0.5, form)
                self.assertLess(second_longest, 0.2, form)

    @pytest.mark.timing
    def test_batch_that_waits_for_a_lock_does_not_hold_up_its_saturated_home(self):
        def batch(remote_key):
            return FORMS["MULTI"](self.key(OTHER), remote_key) * 2

        for _ in range(50):
            self.assertNoErrors(self.c.pipeline(batch(self.key(PARTICIPANT))))
        for _ in range(3):
            self.other.freeze()
            reply = send(self.c, batch(self.key(PARTICIPANT)))
            time.sleep(0.05)  # slow commits make the shard count as saturated
            self.other.thaw()
            self.assertNoErrors(reply())
        self.hold_before_commit(self.transfers["MULTI"])

        steps = self.participant.calls("kw.step")
        blocked_reply = send(self.client(), batch(self.b))
        wait_until(lambda: self.participant.calls("kw.step") > steps, what="the batch to meet the lock")
        start = time.monotonic()
        self.assertNoErrors(self.c.pipeline(batch(self.key(PARTICIPANT))))
        delay = time.monotonic() - start
        self.home("CLIENT", "UNPAUSE")
        self.assertNoErrors(blocked_reply())
        self.assertLess(delay, 0.15)
