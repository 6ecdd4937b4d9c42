"""Slow nodes delay transactions, but all commit. A crashed proxy's locks are still released in bounded time."""

import contextlib
import select
import threading
import time

import pytest

import events_host
import harness
import module_steps
from harness import encode, slot_of, wait_until
from held_transactions import OTHER, PARTICIPANT, FaultTest, has_locks, multi, send


@pytest.mark.slow
class CpuQuota(FaultTest):
    def check_large_pipelines(self, key_count):
        proxies = [self.ready_proxy(**{"workers": 3, "request-timeout": 60000}) for _ in range(2)]
        for proxy in proxies:
            self.addCleanup(proxy.stop)
        replies = []

        def run(number):
            with proxies[number % 2].client(timeout=120) as client:
                for turn in range(3):
                    keys = ["k:%d" % ((number * 7919 + turn * 104729 + i * 101) % key_count) for i in range(1000)]
                    replies.append(client.pipeline(multi(*[("SET", key, "v") for key in keys]))[-1])

        with contextlib.ExitStack() as quotas:
            try:
                for shard in range(3):
                    quotas.enter_context(events_host.cpu_quota(self.cluster.primary_of(shard), 4 * harness.TIME_SCALE))
            except events_host.Unavailable as reason:
                self.skipTest(str(reason))
            for worker in [harness.Worker(run, number) for number in range(21)]:
                worker.finish(240)
        self.balances()
        self.c.ok("FLUSHALL")
        errors = [str(reply) for reply in replies if reply != [b"OK"] * 1000]
        self.assertEqual(len(errors), 0, set(errors))

    def test_two_proxies_share_few_keys(self):
        self.check_large_pipelines(100000)

    def test_two_proxies_share_most_keys(self):
        self.check_large_pipelines(3000)


class FrozenNode(FaultTest):
    @pytest.mark.timing
    def test_waiters_on_two_proxies_do_not_keep_each_other_waiting(self):
        proxies = [self.ready_proxy(**{"workers": 3, "request-timeout": 2000}) for _ in range(2)]
        for proxy in proxies:
            self.addCleanup(proxy.stop)
        waiters = [self.enterContext(proxy.client()) for proxy in proxies * 10]
        unrelated = multi(*[("DEL", self.cluster.key(shard, "unrelated", 1)) for shard in (PARTICIPANT, OTHER)])
        self.home.freeze()
        self.addCleanup(self.home.thaw)
        replies = [send(waiter, [("MSETNX", self.a, 0, self.b, 0)]) for waiter in waiters]

        def all_have_replies():
            self.assertEqual(self.c.pipeline(unrelated)[-1], [0, 0])
            return len(select.select([waiter.sock for waiter in waiters], [], [], 0)[0]) == len(waiters)

        wait_until(all_have_replies, 8, "the waiters to time out")
        for reply in replies:
            self.assertIsInstance(reply(), harness.ReplyError)

    @pytest.mark.timing
    def test_traffic_on_their_other_keys_does_not_keep_waiters_waiting(self):
        proxy, done = self.ready_proxy(**{"request-timeout": 2000}), threading.Event()
        self.addCleanup(proxy.stop)
        keys = [self.cluster.key(PARTICIPANT, "shared%d" % i) for i in range(4)]

        def run(client, key, other):
            while not done.wait(0.1):
                client("MSETNX", key, 0, other, 0)

        waiters = [self.enterContext(proxy.client(timeout=60)) for _ in range(20)]
        for i, key in enumerate(keys):
            client = self.enterContext(proxy.client(timeout=60))
            self.addCleanup(harness.Worker(run, client, key, self.cluster.key(OTHER, "other%d" % i)).finish)
        self.addCleanup(done.set)
        self.home.freeze()
        self.addCleanup(self.home.thaw)
        began = time.monotonic()
        for reply in [send(waiter, [("MSETNX", key, 0, self.a, 0)]) for waiter, key in zip(waiters, keys * 5)]:
            self.assertIsInstance(reply(), harness.ReplyError)
        self.assertLess(time.monotonic() - began, 8)


class CrashedProxy(FaultTest):
    def slow_down(self, node):
        """Makes each round trip take 300 ms, which gives a sweep its longest grace period."""
        done, client = threading.Event(), self.enterContext(node.client())

        def run():
            client.cmd("DEBUG", "SLEEP", 0.15)
            while not done.is_set():
                time.sleep(0.05)  # so that the next one arrives during this one, and not with it
                client.cmd("DEBUG", "SLEEP", 0.15)
                self.assertEqual(client.read(), b"OK")

        self.addCleanup(harness.Worker(run).finish)
        self.addCleanup(done.set)

    def check_release(self):
        self.slow_down(self.home)
        self.slow_down(self.participant)
        self.kill_coordinator()
        began = time.monotonic()
        self.thaw(self.home, self.participant)
        wait_until(lambda: not has_locks(self.participant), 30, "the locks to be released")
        self.assertLess(time.monotonic() - began, 9)

    @pytest.mark.timing
    def test_locks_are_released_within_nine_seconds(self):
        self.hold_after_commit(self.transfers["MULTI"], self.coordinator_client())
        self.check_release()
        self.assertEqual(self.balances(), [70, 130])

    @pytest.mark.timing
    def test_a_long_deadline_does_not_add_to_that(self):
        client = self.coordinator_client()
        client.ok("WATCH", self.a)
        self.freeze(self.participant)
        send(client, self.transfers["MULTI"])
        wait_until(lambda: has_locks(self.participant), what="the participant's lock")
        self.check_release()
        self.assertEqual(self.balances(), [100, 100])


@pytest.mark.core
class Steps(harness.ProxyTest):
    def setUp(self):
        self.key = self.cluster.key(0, "key")
        self.node = self.enterContext(self.cluster.primary_of(0).client())

    def step(self, name, key, *rest, since_ms=1, reserve_ms=0, **header):
        """Returns the status. Each key has its own transaction."""
        words = module_steps.request(name, *rest, keys=[key], slots=[slot_of(key)], **header)
        words[1], words[3], words[4] = key, since_ms, reserve_ms
        return module_steps.run(self.node, words)[0]

    def repeat(self, key, *flags):
        return self.step("apply", key, key, 0, 2, slot_of(key), encode("DEL", key), flags=["repeated", *flags])

    def test_a_finished_transaction_drops_its_reservations(self):
        # The FLUSHALL that empties a pooled cluster reserves the whole node for a moment.
        wait_until(lambda: self.step("lock", self.key, since_ms=2) == b"OK", what="the reservation of FLUSHALL to expire")
        self.assertEqual(self.step("release", self.key), b"OK")

        self.assertEqual(self.step("lock", self.key, reserve_ms=1000), b"OK")
        self.assertEqual(self.step("apply", self.key, 0), b"OK")
        self.assertEqual(self.step("lock", self.key, since_ms=2), b"OK")
        self.assertEqual(self.step("release", self.key), b"OK")

    def test_a_missed_turn_makes_the_next_one_longer(self):
        first, second = self.key, self.key + "2"
        self.assertEqual([self.step("lock", first), self.step("lock", second)], [b"OK"] * 2)
        began = time.monotonic()
        self.assertEqual(self.repeat(first), b"RECORDED")
        wait_until(lambda: self.repeat(second) == b"RECORDED", what="the first turn to expire")
        self.repeat(first, "recorded")
        wait_until(lambda: self.repeat(first) == b"RECORDED", what="the second turn to expire")
        self.assertGreater(time.monotonic() - began, 2.9)
        self.assertEqual([self.repeat(first, "recorded"), self.step("release", second)], [b"OK"] * 2)
