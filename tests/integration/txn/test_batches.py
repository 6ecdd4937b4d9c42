"""With no setting changed, a pipeline's commands share batches, and still behave as separate commands on one server.

The keys b and f are on shard 0, c is on shard 1, and a is on shard 2.
"""

import contextlib
import random

import pytest

import harness
from cross_slot_comparison import ComparisonTest
from harness import SEED, ReplyError, encode, wait_until

pytestmark = pytest.mark.core

LIMITER = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], 600000) end return n"
WINDOW = "local t = redis.call('TIME') redis.call('ZADD', KEYS[1], 0, t[1] .. '.' .. t[2]) return redis.call('ZCARD', KEYS[1])"
FAILING = "redis.call('APPEND', KEYS[1], 'x') return redis.error_reply('NOPE it has written')"


def random_commands(rng, keys):
    """Returns one command, or a transaction. The keys have all types, so many of these fail."""
    key, other, third = (rng.choice(keys) for _ in range(3))
    simple = [
        ("SET", key, rng.randrange(100)), ("GET", key), ("INCRBYFLOAT", key, 0.5), ("APPEND", key, "x"), ("TYPE", key),
        ("HSET", key, "field", 1), ("HGETALL", key), ("RPUSH", key, 1, 2), ("LPOP", key), ("ZADD", key, 1.5, "m"),
        ("ZSCORE", key, "m"), ("SMEMBERS", key), ("XADD", key, "1-*", "f", "v"), ("XLEN", key), ("DEL", key), ("PERSIST", key),
    ]  # fmt: skip
    others = [
        [("MSET", key, 1, other, 2, third, 3)], [("MGET", key, other, third)], [("DEL", key, other)], [("EXISTS", key, other, key)],
        [("EVAL", LIMITER, 1, key)], [("EVAL", FAILING, 1, key)], [("PING",)], [("SET", key)],
        [("MULTI",), rng.choice(simple), ("INCR", other), ("GET", third), ("EXEC",)],
    ]  # fmt: skip
    return rng.choice(others) if rng.random() < 0.3 else [rng.choice(simple)]


class BatchTest(ComparisonTest):
    def setUp(self):
        super().setUp()
        self.c.pipeline([("GET", "missing")] * 300)  # the proxy reads few commands at once until it knows their replies' size

    def batches(self):
        return int(self.proxy.info()["batches_committed"])

    @contextlib.contextmanager
    def assertBatches(self, most):
        before = self.batches()
        yield
        self.assertIn(self.batches() - before, range(1, most + 1))

    def warm_up(self, script):
        """A script joins batches once it has a record of fast calls."""

        def joins():
            before = self.batches()
            self.assertNoErrors(self.c.pipeline([("EVAL", script, 1, f"warm:{number}") for number in range(20)]))
            return self.batches() > before

        wait_until(joins, 30, "the script to join a batch")


class OneWorker(BatchTest):
    def test_random_pipelines_match_a_plain_server(self):
        rng, keys = random.Random(SEED), [f"key:{number}" for number in range(12)]
        for resp, database in ((2, 0), (3, 0), (3, 5)):
            with self.both(resp) as (proxy, plain), self.assertBatches(10000):
                for _ in range(30):
                    commands = [("SELECT", database)] + [step for _ in range(rng.randrange(60)) for step in random_commands(rng, keys)]
                    for command, got, expected in zip(commands, proxy.pipeline(commands), plain.pipeline(commands)):
                        self.assertEqual(repr(got), repr(expected), f"{command} in RESP{resp} (KEYWAY_TEST_SEED={SEED})")

    def test_pipeline_takes_few_batches(self):
        commands = [("SET", f"key:{number}", number) for number in range(200)]
        with self.assertBatches(10):
            self.assertEqual(self.c.pipeline(commands), [b"OK"] * 200)

    def test_unchanged_keys_are_read_without_locks(self):
        keys = [f"key:{number}" for number in range(100)]
        self.c.ok("MSET", *(word for key in keys for word in (key, key)))

        def reads_without_batch():
            before = self.batches()
            *values, all_values = self.c.pipeline([*(("GET", key) for key in keys), ("MGET", *keys)])
            self.assertEqual((values, all_values), ([key.encode() for key in keys],) * 2)
            return self.batches() == before

        wait_until(reads_without_batch, 30, "the keys to be older than a round trip")

    def test_large_replies_of_locked_reads_arrive_whole(self):
        """Reads of streams are never timed. A node sends the replies of a read-only part in pieces of about 256 KB."""
        entries = {f"stream:{number}": [b"1-0", [b"field", str(number).encode() * 60000]] for number in range(60)}
        for key, (entry_id, fields) in entries.items():
            self.c.ok("XADD", key, entry_id, *fields)

        def reads_in_batch():
            """A stalled host can make a batch abort, and its commands then run one by one. The replies must be whole either way."""
            self.c.pipeline([("GET", "missing")] * 300)  # so that the proxy expects small replies again
            before = self.batches()
            self.assertEqual(self.c.pipeline([("XRANGE", key, "-", "+") for key in entries]), [[entry] for entry in entries.values()])
            return self.batches() > before

        wait_until(reads_in_batch, 30, "a batch to commit")

    def test_scripts_share_a_batch(self):
        self.warm_up(LIMITER)
        digest = self.c.ok("SCRIPT", "LOAD", LIMITER)
        for node in self.cluster.nodes:
            node("SCRIPT", "FLUSH")
        with self.assertBatches(10):
            self.assertEqual(self.c.pipeline([("EVALSHA", digest, 1, f"user:{number % 50}") for number in range(100)]), [1] * 50 + [2] * 50)

    def test_functions_and_suffixed_keys_share_a_batch(self):
        body = "redis.call('INCR', KEYS[1] .. ':all') return redis.call('INCR', KEYS[1] .. ':' .. ARGV[1])"
        self.c.ok("FUNCTION", "LOAD", "#!lua name=limit\nredis.register_function('hit', function(KEYS, ARGV) %s end)" % body)
        self.addCleanup(self.c, "FUNCTION", "FLUSH")
        for call in (("EVAL", body), ("FCALL", "hit")):
            calls = [(*call, 1, "{%s}%s" % (tag, call[0]), 7) for tag in "abc"]
            before = self.batches()
            wait_until(lambda: self.c.pipeline([(*call[:4], 0) for call in calls] * 10) and self.batches() > before, 30, "a batch")
            for node in self.cluster.nodes:
                node("FUNCTION", "RESTORE", node("FUNCTION", "DUMP"), "REPLACE")  # empties the runner
            reads = [("GET", call[3] + ":7") for call in calls]
            with self.assertBatches(10):
                self.assertEqual(self.c.pipeline((calls + reads) * 5), [reply for n in range(1, 6) for reply in [n] * 3 + [b"%d" % n] * 3])

    def test_served_client_is_no_obstacle_to_suffixed_keys(self):
        script = "return redis.call('INCR', KEYS[1] .. ':count')"
        calls = [("EVAL", script, 1, "{%s}" % tag) for tag in "abc"] * 10
        before = self.batches()
        wait_until(lambda: self.c.pipeline(calls) and self.batches() > before, 30, "a batch")
        worker = self.block("BLPOP", "a", 0)
        self.c.ok("RPUSH", "a", "job")
        self.assertEqual(worker.read(), [b"a", b"job"])
        aborted = self.proxy.info()["batches_aborted"]
        with self.assertBatches(10):
            self.assertNoErrors(self.c.pipeline(calls))
        self.assertEqual(self.proxy.info()["batches_aborted"], aborted)

    def test_time_advances_between_calls_on_one_key(self):
        self.warm_up(WINDOW)
        with self.assertBatches(10):
            self.assertEqual(self.c.pipeline([("EVAL", WINDOW, 1, key) for key in "ab" * 20])[-2:], [20, 20])

    def test_blocked_client_is_served_between_commands(self):
        worker = self.block("BLPOP", "a", 0)
        with self.assertBatches(3):
            replies = self.c.pipeline([("SET", "b", 1), ("RPUSH", "a", "job"), ("SET", "c", 1), ("LLEN", "a"), ("DEL", "a")])
        self.assertEqual((replies[3:], worker.read()), ([0, 0], [b"a", b"job"]))

    def test_blocked_client_is_not_served_inside_a_transaction(self):
        worker = self.block("BLPOP", "a", 0)
        replies = self.c.pipeline([("MULTI",), ("RPUSH", "a", "early"), ("SET", "b", 1), ("LPOP", "a"), ("RPUSH", "a", "late"), ("EXEC",)])
        self.assertEqual((replies[-1], worker.read()), ([1, b"OK", b"early", 1], [b"a", b"late"]))

    def test_flush_leaves_no_obstacle(self):
        before = self.proxy.info()["batches_aborted"]
        for flush in ("FLUSHALL", "FLUSHDB"):
            self.assertNoErrors([self.c(flush), self.c("MSET", "a", 1, "b", 1, "c", 1)])
        self.assertEqual(self.proxy.info()["batches_aborted"], before)

    def test_queues_with_blocked_clients_can_be_deleted(self):
        worker = self.block("BLPOP", "a", "b", 0)
        self.assertEqual(self.c.pipeline([("DEL", "a", "b", "c"), ("UNLINK", "a", "b"), ("RPUSH", "b", "job")]), [0, 0, 1])
        self.assertEqual(worker.read(), [b"b", b"job"])

    def test_stream_ids_are_resolved_with_the_earlier_commands(self):
        """On one server, no response can come between the request and the XREAD of one pipeline."""
        responder = self.block("XREAD", "BLOCK", 0, "STREAMS", "a", 0)
        self.c.send(encode("XADD", "a", "*", "request", 1) + encode("XREAD", "BLOCK", 0, "STREAMS", "b", "c", "$", "$"))
        responder.read()
        responder.ok("XADD", "c", "1-1", "response", 1)
        self.assertEqual(self.c.read_n(2)[1], [[b"c", [[b"1-1", [b"response", b"1"]]]]])

    def test_full_shard_fails_only_its_own_writes(self):
        self.c.ok("MSET", "a", "old", "b", "old", "f", "old")
        self.configure(self.node_of("b"), "maxmemory", 1)
        replies = self.c.pipeline([("SET", "a", 1), ("SET", "b", 1), ("GET", "b"), ("SET", "c", 1), ("MSET", "a", 2, "b", 2)])
        self.assertEqual([reply.text[:3] if isinstance(reply, ReplyError) else reply for reply in replies], [b"OK", "OOM", b"old", b"OK", "OOM"])
        self.assertEqual(self.c.pipeline([("MGET", "a", "b"), ("DEL", "a", "b"), ("UNLINK", "c", "f")]), [[b"1", b"old"], 2, 2])

    @pytest.mark.long
    def test_full_cache_with_random_eviction(self):
        for node in self.cluster.nodes:
            self.configure(node, "maxmemory-policy", "allkeys-random")
            self.configure(node, "maxmemory", int(node.info("memory")["used_memory"]) + (2 << 20))
        for number in range(150):
            keys = [f"page:{number}:{index}" for index in range(10)]
            commands = [("MSET", *(word for key in keys for word in (key, "v" * 10000))), ("DEL", *keys[:2]), ("RPUSH", "queue", 1)]
            self.assertNoErrors(self.c.pipeline([*commands, ("BLPOP", "queue", "other", 0.001)]))
        self.assertTrue(all(int(node.info("stats")["evicted_keys"]) > 0 for node in self.cluster.nodes))

    @pytest.mark.long
    def test_frozen_shard_holds_back_no_other_connection(self):
        """The request-timeout outlasts the test."""
        self.c.ok("MSET", "a", 0, "b", 0, "c", 0)
        node, other = self.node_of("b"), self.client()
        node.freeze()
        try:
            self.c.send(b"".join(encode("INCR", key) for key in "abc"))
            wait_until(lambda: other("GET", "a") == b"1", 30, "the command before that for the frozen shard")
            self.assertEqual(other.pipeline([("INCR", "a"), ("MSET", "{a}1", 1, "{c}1", 1), ("GET", "c")]), [2, b"OK", b"0"])
        finally:
            node.thaw()
        self.assertEqual(self.c.read_n(3), [1, 1, 1])

    @pytest.mark.long
    def test_frozen_shard_costs_pipelined_writes_one_timeout(self):
        self.configure(self.proxy, "request-timeout", 1000)
        node = self.node_of("b")
        node.freeze()
        try:
            replies = self.c.pipeline([("SET", key, 1) for key in "abc" * 300])  # 300 timeouts would outlast the test
        finally:
            node.thaw()
        self.assertTrue(all(isinstance(reply, ReplyError) for reply in replies[1::3]))
        self.assertEqual(replies[0::3] + replies[2::3], [b"OK"] * 600)


class CompetingWorkers(BatchTest):
    WORKERS = 4

    def test_hot_counters_keep_their_order(self):
        """Each pipeline increments the counters in order, so no reader finds a later one ahead of an earlier one."""
        keys, rounds, writers = [f"counter:{number}" for number in range(8)], 60, 8

        def write(client):
            replies = []
            for _ in range(rounds):
                *counts, values = client.pipeline([*(("INCR", key) for key in keys), ("MGET", *keys)])
                values = [int(value) for value in values]
                self.assertEqual(values, sorted(values, reverse=True))
                self.assertTrue(all(value >= count for value, count in zip(values, counts)))
                replies.append(counts[-1])
            return replies

        workers = [harness.Worker(write, self.client()) for _ in range(writers)]
        self.assertEqual(sorted(count for worker in workers for count in worker.finish()), list(range(1, rounds * writers + 1)))
