"""Cross-slot transactions stay atomic when proxies and primaries fail and slots migrate."""

import os
import subprocess
import sys
import unittest

import pytest

import harness
import meta_harness
from harness import wait_until

SECONDS = 20
FAULTS = "kill_primary,kill_primary_ahead,kill_proxy,freeze_proxy,move_slots"
TRANSFER = "redis.call('DECRBY', KEYS[1], ARGV[1]) return redis.call('INCRBY', KEYS[2], ARGV[1])"
READ = "return {tonumber(redis.call('GET', KEYS[1])), tonumber(redis.call('GET', KEYS[2]))}"


@pytest.mark.core
@pytest.mark.known_difference("valkey-9.1", reason="cross-slot writes require Redis")
class ProxyCrash(harness.ProxyTest):
    PRIMARIES = 2
    NODE_TIMEOUT = 60000

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.DIRECTIVES = {"workers": 1, "cross-slot": "yes", "meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()}
        super().setUpClass()

    def crash_during_transfer(self, stalled_shard):
        """Kills a proxy while one shard holds up its transfer. Returns True if the other shard had already changed."""
        keys = [self.cluster.key(shard, "account") for shard in (0, 1)]
        stalled, other = self.cluster.primary_of(stalled_shard), self.cluster.primary_of(1 - stalled_shard)
        survivor = self.client()
        survivor.ok("MSET", keys[0], 101, keys[1], 99)
        victim = harness.Proxy(self.cluster, self.DIRECTIVES)
        with victim.client() as c:
            self.assertEqual(c("EVAL", TRANSFER, 2, *keys, 1), 100)  # connects to both shards and loads the scripts
            changes = other.info("persistence")["rdb_changes_since_last_save"]
            stalled("CLIENT", "PAUSE", 600000, "WRITE")
            self.addCleanup(stalled, "CLIENT", "UNPAUSE")
            c.cmd("EVAL", TRANSFER, 2, *keys, 30)
            wait_until(lambda: stalled.info("clients")["blocked_clients"] != "0", what="the transfer to reach the paused shard")
            harness.end_process(victim.proc)
        partial = other.info("persistence")["rdb_changes_since_last_save"] != changes
        stalled("CLIENT", "UNPAUSE")

        balances = survivor("EVAL", READ, 2, *keys)
        self.assertIn(balances, ([100, 100], [70, 130]))
        self.assertEqual(survivor("EVAL", TRANSFER, 2, *keys, 5), balances[1] + 5, "a key is still locked")
        self.assertEqual([int(survivor("GET", key)) for key in keys], [balances[0] - 5, balances[1] + 5])
        return partial

    def test_transfer_is_atomic_when_its_proxy_is_killed(self):
        partial = [self.crash_during_transfer(shard) for shard in (0, 1)]
        self.assertIn(True, partial, "the proxy never died in the middle of a transaction")


@pytest.mark.release_only
class Faults(unittest.TestCase):
    """A short run of `./dev chaos transactions`."""

    def test_nothing_is_torn_in_two(self):
        program = os.path.join(harness.REPO, "tests", "chaos", "transactions.py")
        command = [sys.executable, program, "--no-cuts", "--seconds", str(SECONDS), "--seed", str(harness.SEED), "--only", FAULTS]
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
        self.assertEqual(done.returncode, 0, done.stdout[-4000:] + done.stderr[-2000:])
