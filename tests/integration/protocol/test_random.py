"""Random pipelines return the same bytes through the proxy as from a standalone server. See random_commands.py."""

import pytest

import harness
from random_commands import CLIENTS, COMMANDS, DifferentialTest


@pytest.mark.tsan
@pytest.mark.asan
@pytest.mark.checker
class Random(DifferentialTest):
    def test_replies_match_redis(self):
        workers = [harness.Worker(self.one_client, i, COMMANDS // CLIENTS) for i in range(CLIENTS)]
        total = sum(w.finish(3000) for w in workers)
        self.assertGreaterEqual(total, COMMANDS // CLIENTS * CLIENTS)
        with self.proxy.client() as proxy, self.reference.client() as reference:
            self.assertEqual(proxy.ok("DBSIZE"), reference.ok("DBSIZE"))
            self.assertEqual(sorted(proxy.ok("KEYS", "*")), sorted(reference.ok("KEYS", "*")))
