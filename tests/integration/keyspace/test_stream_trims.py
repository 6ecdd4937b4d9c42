"""Trims of streams on Redis 8.8, after which the module frees empty listpacks. See module/keyspace/empty_listpacks.c."""

import pytest

import harness
from cross_slot_comparison import ComparisonTest, multi


@pytest.mark.once
@pytest.mark.ci
class Trims(ComparisonTest):
    @classmethod
    def setUpClass(cls):
        cls.PROGRAM = harness.newer_server("redis-8.8")
        super().setUpClass()

    @pytest.mark.core
    def test_no_entry_is_lost(self):
        """A listpack has 100 entries, so the trims end at, before and after its bounds."""
        steps = [("XADD", "a", n, "f", n) for n in range(1, 501)]
        steps += ["XGROUP CREATE a g 0", "XREADGROUP GROUP g me COUNT 250 STREAMS a >"]
        state = ("XLEN a", "XRANGE a - +", "XPENDING a g")
        for first in (2, 100, 101, 102, 301):
            steps += [("XTRIM", "a", "MINID", first), *state]
        steps += [*multi("XTRIM a MINID 400", "INCR b"), *state, "XADD a MAXLEN 101 501 f v", *state]
        steps += ["XADD a MINID 502 502 f v", *state, "XTRIM a MINID 503", *state, "XADD a 502 f v", "XADD a 503 f v", *state]
        self.assertSameReplies(*steps)
