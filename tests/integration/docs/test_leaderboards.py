"""Runs the code of docs/develop/leaderboards.md next to a single sorted set.

The proxy has no metadata service, so it would reject a score that needed a cross-slot transaction.
"""

import random
import types

import pytest
import redis

import docs
import harness

PAGE = "develop/leaderboards.md"
USERS = [name + str(number) for name in ("ann", "Zoë", "{clan}") for number in range(60)]
SCORES = [*range(-3, 12), 0.3, 0.1 + 0.2, 2**53 - 1, 2**53]  # many ties, and neighbors that rounding would merge

pytestmark = [pytest.mark.core, pytest.mark.long]


class Leaderboards(harness.ProxyTest):
    def setUp(self):
        super().setUp()
        self.recipe = types.ModuleType("recipe")
        exec("\n".join(block.text for block in docs.blocks(PAGE, "python")), vars(self.recipe))
        self.redis = redis.Redis(harness.HOST, self.proxy.port, decode_responses=True)
        self.addCleanup(self.redis.close)
        self.redis.flushall()

    def test_top_list_and_ranks_match_a_single_board(self):
        self.assertEqual(self.recipe.top(self.redis, 10), [])
        self.assertIsNone(self.recipe.rank(self.redis, "ann0"))
        chance = random.Random(harness.SEED)
        for user in USERS * 2:
            score = chance.choice(SCORES)
            self.recipe.set_score(self.redis, user, score)
            self.redis.zadd("single", {user: score})

        rows = self.redis.zrevrange("single", 0, -1, withscores=True)
        for count in (0, 1, 10, len(USERS) + 1):
            self.assertEqual(self.recipe.top(self.redis, count), rows[:count])
        scores = [score for _, score in rows]
        for user, score in rows:
            self.assertEqual(self.recipe.rank(self.redis, user), 1 + scores.index(score), user)
        self.assertTrue(all(node.calls("xadd") for node in self.cluster.nodes), "every shard must take scores")

    def test_reads_cost_what_the_page_states(self):
        def node_commands():
            return sum(node.calls(name) for node in self.cluster.nodes for name in ("zrevrange", "zscore", "zcount"))

        self.recipe.set_score(self.redis, "ann", 1)
        for label, read, argument in (("List the top 10", self.recipe.top, 10), ("Look up a rank", self.recipe.rank, "ann")):
            before = node_commands()
            read(self.redis, argument)
            self.assertRegex(docs.read(PAGE), r"\| %s \|.*\| %d commands" % (label, node_commands() - before))
