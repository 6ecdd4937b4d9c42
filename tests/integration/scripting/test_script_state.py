"""What scripts leave on a node and must not depend on: its random generator and its script cache."""

import hashlib

import pytest

import harness

DRAW = "return {math.random(1000000000), math.random(1000000000)}"
SEED = "math.randomseed(42) return math.random(1000000000)"


def sha1(text):
    return hashlib.sha1(text.encode()).hexdigest()


@pytest.mark.core
class ScriptState(harness.JudgedTest):
    DIRECTIVES = {"workers": 1}

    def setUp(self):
        self.cluster.flush()
        self.keys = [self.cluster.key(shard) for shard in range(self.PRIMARIES)]

    def assertDistinct(self, replies):
        self.assertNoErrors(replies)
        self.assertEqual(len({repr(reply) for reply in replies}), len(replies), replies)

    def test_shards_draw_different_numbers(self):
        self.client().ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=dice\nredis.register_function('draw', function() %s end)" % DRAW)
        self.addCleanup(self.client().ok, "FUNCTION", "FLUSH")
        ways = (
            lambda key: [("EVAL", DRAW, 1, key)],
            lambda key: [("FCALL", "draw", 1, key)],
            lambda key: [("MULTI",), ("EVAL", DRAW, 1, key), ("EXEC",)],
            lambda key: [("EVAL", "redis.call('GET', ARGV[1]) " + DRAW, 1, key, key)],
        )
        drawn = []
        for way in ways:
            for node in self.cluster.nodes:  # the state after a restart: a fixed seed, and no connections
                node("EVAL", SEED, 0)
            with self.start_proxy(self.DIRECTIVES).client() as c:
                drawn += [c.pipeline(way(key))[-1] for key in self.keys]
        self.assertDistinct(drawn)

    def test_a_seed_stays_on_the_last_shard_only(self):
        c, key = self.client(), self.keys[-1]
        first = self.judge("EVAL", SEED, 0)
        self.assertEqual([c("EVAL", SEED, 1, key) for key in self.keys], [first] * len(self.keys))
        drawn = [c("EVAL", DRAW, 1, key) for key in self.keys]
        self.assertDistinct(drawn)
        self.assertEqual(drawn[-1], self.judge("EVAL", DRAW, 0))
        c.ok("HELLO", 3)  # another backend connection
        self.assertEqual(c("EVAL", DRAW, 1, key), self.judge("EVAL", DRAW, 0))

    def test_evicted_scripts_run_in_their_place(self):
        c, key = self.client(), self.keys[0]
        others = [("EVAL", "return %d" % n, 1, key) for n in range(501)]
        for text, database in (("return redis.call('INCR', KEYS[1])", 0), ("return redis.call('INCR', ARGV[1])", 3)):
            call = ("EVALSHA", sha1(text), 1, key, key)
            c.pipeline([("SELECT", database), ("EVAL", text, 1, key, key), call, *others])
            self.assertEqual(c.pipeline([("MULTI",), ("INCR", key), call, call, ("EXEC",)])[-1], [3, 4, 5])
            self.assertEqual(c.pipeline([("MULTI",), call, *others, call, ("EXEC",)])[-1][-1], 7)
            c.pipeline(others)
            self.assertEqual(c.pipeline([call, ("INCR", key)]), [8, 9])

    def test_evalsha_with_a_large_argument_loads_its_script(self):
        c, text = self.client(), "return #ARGV[1]"
        c.ok("SCRIPT", "LOAD", text)
        for size in (100000, 3 << 20):
            for node in self.cluster.nodes:
                node("SCRIPT", "FLUSH")
            self.assertEqual(c("EVALSHA", sha1(text), 1, self.keys[0], "x" * size), size)
