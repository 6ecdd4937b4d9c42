"""The tools that measure keys, while cross-slot transactions keep the largest ones locked."""

import json
import re
import threading

import harness
import pytest
from monitored import MonitoredTest


class BusyBoards(MonitoredTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_a_locked_key_has_its_real_size(self):
        boards, stop = [self.cluster.key(shard, "board") for shard in range(2)], threading.Event()
        for board in boards:
            self.client().ok("EVAL", "for i = 1, 50000 do redis.call('ZADD', KEYS[1], i, string.rep('p', 200) .. i) end", 1, board)

        def play(client):
            transaction = [("MULTI",), ("INCR", "scores"), *[("ZINCRBY", board, 1, 7) for board in boards], ("EXEC",)]
            while not stop.is_set():
                self.assertNoErrors(client.pipeline(transaction * 50))

        players = [harness.Worker(play, self.client()) for _ in range(6)]
        try:
            for _ in range(4):
                largest = json.loads(self.cli("memory", "--json"))["largest_keys"][:2]
                self.assertEqual({key["name"] for key in largest if key["bytes"] > 8e6}, set(boards))
                plan = self.cli("rebalance", "--dry-run")
                for board in boards:
                    self.assertRegex(plan, rf"(?m)^ *\d+ +[\d.]+ MB .* {re.escape(board)}$")
        finally:
            stop.set()
            for player in players:
                player.finish()
