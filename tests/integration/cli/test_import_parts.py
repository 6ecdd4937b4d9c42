"""An import copies a large key in parts, whatever queues and boards usually do to it. No verification repairs these copies."""

import itertools
import random

import pytest

import harness
from import_harness import Transfer

COUNT = 10000
PADDING = "p" * 4000


class BusyKeys(Transfer, harness.ProxyTest):
    PRIMARIES = 2

    def setUp(self):
        self.cluster.flush()
        self.prepare()
        self.r, self.ids = random.Random(harness.SEED), itertools.count(COUNT + 1)

    def copy_during(self, batch, attempts=1):
        with self.writing(self.source, batch, 0.001, backoff=1):
            follower = self.follow("--skip-verify")
        self.wait_copied("marker")
        self.assertIn(follower.output().count("Copying the large key"), range(1, attempts + 1), follower.output())
        self.wait_equal(exact=False)

    def test_board_whose_trimmed_members_return(self):
        self.fill("'ZADD', 'board', 100 + i, member", COUNT, PADDING)

        def batch():
            scores = [("ZINCRBY", "board", self.r.choice((1, 1, 2, 50)), PADDING + str(-self.r.randrange(2000))) for _ in range(3)]
            return [*scores, ("ZREMRANGEBYRANK", "board", 0, -COUNT - 500)]

        self.fill("'ZADD', 'board', 1, member", 500, PADDING + "-")
        self.copy_during(batch, attempts=2)

    def test_sorted_set_that_loses_both_ends_and_ranges(self):
        self.fill("'ZADD', 'jobs', i, member", COUNT, PADDING)

        def batch():
            n, score = next(self.ids), self.r.randrange(COUNT)
            return [
                ("ZADD", "jobs", "NX", -self.r.random(), n, COUNT + self.r.random(), -n), ("ZPOPMIN", "jobs"), ("ZPOPMAX", "jobs"),
                ("ZADD", "jobs", self.r.randrange(100) + 10.5, "m%d" % score), ("ZREMRANGEBYSCORE", "jobs", score % 100 + 10.5, score % 100 + 10.5),
                *[("ZPOPMIN", "jobs"), ("ZREMRANGEBYRANK", "jobs", -1, -1), ("ZREM", "jobs", PADDING + str(score))] * (n % 20 == 0),
            ]  # fmt: skip

        self.copy_during(batch, attempts=2)

    def test_queue(self):
        self.fill("'RPUSH', 'queue', i .. member", COUNT, PADDING)

        def command():
            n, index = next(self.ids), self.r.randrange(COUNT // 2)
            old = "%d%s%d" % (index, PADDING, index)
            return self.r.choice((
                ("LPUSH", "queue", n, -n), ("LPUSHX", "queue", n, n), ("RPUSH", "queue", n, -n, n), ("LPOP", "queue", 2), ("RPOP", "queue", 2),
                ("RPOPLPUSH", "queue", "active"), ("LMOVE", "active", "queue", "LEFT", "RIGHT"), ("LMOVE", "queue", "queue", "LEFT", "RIGHT"),
                ("LSET", "queue", index % 500, n), ("LREM", "queue", n % 3, n - 5), ("LINSERT", "queue", "AFTER", old, n),
            ))  # fmt: skip

        self.copy_during(lambda: [command() for _ in range(3)])

    @pytest.mark.core
    @pytest.mark.long
    def test_a_key_whose_first_elements_are_small(self):
        self.source("CONFIG", "SET", "list-max-listpack-size", 1)
        self.source("RPUSH", "skewed", *range(10), *["x" * (1 << 20)] * 40)
        self.assertIn("Copying the large key", self.follow().output())
        self.assertEqual(self.source.calls("dump"), 0)
        self.assert_equal()

    @pytest.mark.core
    @pytest.mark.long
    def test_queue_whose_workers_return_jobs_to_its_head(self):
        self.fill("'RPUSH', 'queue', i .. member", COUNT, PADDING)

        def batch():
            taker, giver = ("active:%d" % self.r.randrange(4) for _ in range(2))
            return [("LPUSH", "queue", next(self.ids)), ("RPOPLPUSH", "queue", taker), ("RPOPLPUSH", giver, "queue")]

        self.copy_during(batch)

    @pytest.mark.checker
    def test_large_lists_that_exchange_elements(self):
        for name in "ab":
            self.fill("'RPUSH', '%s', i .. member" % name, COUNT, PADDING + name)

        def command():
            names, ends = self.r.choices("abc", k=2), self.r.choices(("LEFT", "RIGHT"), k=2)
            return self.r.choice((("LMOVE", *names, *ends), (ends[0][0] + "PUSH", names[0], next(self.ids)), (ends[0][0] + "POP", names[0])))

        self.copy_during(lambda: [command() for _ in range(5)], attempts=2)  # one for each list

    def move_unknown_element(self, *commands):
        """Runs the commands on a copied list right after an element has moved to its head. Returns how often it was copied."""
        self.fill("'RPUSH', 'queue', i .. member", COUNT, PADDING)
        follower = self.follow("--skip-verify")
        with self.source.client() as c:
            c.pipeline([("MULTI",), ("RPUSH", "new", "job"), ("RPOPLPUSH", "new", "queue"), *commands, ("EXEC",)])
        self.wait_copied("marker")
        self.wait_equal()
        return follower.output().count("Copying the large key")

    def test_many_pushes_follow_an_unknown_element(self):
        self.assertEqual(self.move_unknown_element(("LPUSH", "queue", *range(2000)), ("LPOP", "queue", 3)), 1)

    def test_pops_reach_an_unknown_element_from_the_other_end(self):
        self.move_unknown_element(("RPOP", "queue", COUNT + 1), ("RPUSH", "queue", 1, 2), ("LPOP", "queue"))

    @pytest.mark.xfail(strict=True, reason="known issue: An import can copy a large list several times")
    def test_a_trim_follows_an_unknown_element(self):
        self.assertEqual(self.move_unknown_element(("LTRIM", "queue", 0, COUNT - 1)), 1)

    def test_queue_whose_jobs_keep_returning(self):
        self.fill("'RPUSH', 'queue', i .. member", COUNT, PADDING)
        self.source("RPUSH", "active", *range(10))
        self.copy_during(lambda: [("LMOVE", "queue", "active", "LEFT", "RIGHT"), ("LMOVE", "active", "queue", "LEFT", "RIGHT")])

    def test_capped_list(self):
        self.fill("'RPUSH', 'log', member", COUNT, PADDING)
        self.copy_during(lambda: [("RPUSH", "log", PADDING + str(next(self.ids))), ("LTRIM", "log", -COUNT, -1)])

    def test_list_that_gets_the_elements_of_another(self):
        self.source("RPUSH", "active", "x" * (4 << 20), *range(50))
        follower = self.follow("--skip-verify")
        with self.writing(self.source, lambda: [("RPUSH", "active", next(self.ids)), ("RPOPLPUSH", "active", "done"), ("LPUSH", "done", "own")]):
            self.source("EVAL", "redis.call('DEL', 'done') for i = 1, ARGV[1] do redis.call('RPUSH', 'done', ARGV[2]) end", 0, COUNT, PADDING)
            self.wait_output(follower, "Copying the large key")
            self.wait_copied("marker")
        self.wait_equal()
        self.assertNotIn("with one command", follower.output())

    def test_stream_whose_entries_are_deleted(self):
        self.fill("'XADD', 'jobs', i .. '-1', 'f', member", COUNT, PADDING)
        self.source("XGROUP", "CREATE", "jobs", "workers", 0)
        self.source("XREADGROUP", "GROUP", "workers", "ann", "COUNT", 300, "STREAMS", "jobs", ">")

        def batch():
            n = next(self.ids)
            return [("XADD", "jobs", "%d-1" % n, "f", PADDING), ("XDEL", "jobs", "%d-1" % self.r.randrange(10, n))]

        self.copy_during(batch)

    def test_string(self):
        self.source("SETRANGE", "bits", 33 << 20, "x")
        self.copy_during(lambda: [("APPEND", "bits", next(self.ids)), ("BITFIELD", "bits", "SET", "u13", self.r.randrange(33 << 23), 5000)])
