"""Scripts run on copies of their small keys, and share a commit without affecting each other."""

import itertools
import random
import time

import pytest

from held_transactions import ENTER_AND_CALL, HOME, OTHER, PARTICIPANT, FaultTest, break_sealed_connections, send

LIMITER = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}"
# GETEX cannot run on a copy. The call has written to both keys by then.
MAY_HOP = """
local counts = {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}
if ARGV[1] == 'hop' then counts[1] = tonumber(redis.call('GETEX', KEYS[1])) end
return counts
"""
SERIAL = itertools.count(1)


def fresh(script):
    """Returns a script about which no proxy has learned anything."""
    return "%s -- %d" % (script, next(SERIAL))


class ScriptTest(FaultTest):
    def setUp(self):
        super().setUp()
        self.total = self.key(HOME)

    def key(self, shard=PARTICIPANT):
        """Each key has its own slot, so that none is still contended from an earlier test."""
        number = next(SERIAL)
        return self.cluster.key(shard, "key%d" % number, number)

    def stat(self, name):
        return int(self.proxy.info("keyway")[name])

    def calls(self, script, users, *args):
        return [("EVAL", script, 2, user, self.total, *args) for user in users]


class Alone(ScriptTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_uncontended_script_runs_on_one_shard(self):
        user, hops = self.key(), self.participant.calls("evalsha")
        self.assertEqual(self.c("EVAL", fresh(LIMITER), 2, self.total, user), [1, 1])
        self.assertEqual((self.c("GET", user), self.participant.calls("evalsha")), (b"1", hops))

    def test_large_key_becomes_the_home(self):
        script = fresh("redis.call('INCR', KEYS[1]) return redis.call('SADD', KEYS[2], ARGV[1])")
        self.c.ok("SADD", self.total, *["member%d" % n for n in range(1000)])
        self.assertEqual(self.c("EVAL", script, 2, self.key(), self.total, "first"), 1)
        hops = self.participant.calls("evalsha")
        self.assertEqual(self.c("EVAL", script, 2, self.key(), self.total, "second"), 1)
        self.assertEqual(self.participant.calls("evalsha"), hops)

    def test_script_that_usually_reads_one_key_takes_no_locks(self):
        user, script = self.key(), fresh("return redis.call('GET', KEYS[2]) or redis.call('INCR', KEYS[1])")
        self.c.ok("SET", self.total, "open")
        for _ in range(5):
            self.c("EVAL", script, 2, user, self.total)
        self.balances()
        self.freeze(self.participant)  # a lock would wait for its replica
        self.assertEqual(self.c("EVAL", script, 2, user, self.total), b"open")

    def test_writes_to_a_copy_do_not_shorten_its_ttl(self):
        script = "redis.call('INCR', KEYS[1]) redis.call('SET', KEYS[2], 0, 'PX', 100) "
        script += "for i = 1, 250 do redis.call('INCR', KEYS[2]) end return redis.call('PTTL', KEYS[2])"
        for _ in range(5):
            call, start = ("EVAL", fresh(script), 2, self.total, self.key()), time.monotonic()
            ttl_ms = self.c(*call)
            self.assertGreaterEqual(ttl_ms, 98 - (time.monotonic() - start) * 1000)

    def hold_on_a_cache(self, user):
        for name, value in (("maxmemory-policy", "allkeys-lru"), ("maxmemory", "1gb")):
            self.addCleanup(self.participant, "CONFIG", "SET", *self.participant("CONFIG", "GET", name))
            self.participant("CONFIG", "SET", name, value)
        commands = [("EVAL", fresh(LIMITER), 2, self.total, user)]
        return self.hold_after_commit(commands, prepare=lambda: self.c.ok("SET", user, 5, "EX", 300))

    def test_key_expires_although_its_lock_was_evicted(self):
        user = self.key()
        reply = self.hold_on_a_cache(user)
        self.assertEqual(self.participant("EVAL", ENTER_AND_CALL, 0, "DEL", *self.participant("KEYS", "keyway:{*}locks")), 1)
        self.thaw(self.home)
        reply()
        self.assertIn(self.c("TTL", user), range(1, 601))

    def test_evicted_key_does_not_return_without_its_expiry_time(self):
        user = self.key()
        reply = self.hold_on_a_cache(user)
        self.assertEqual(self.participant("EVAL", ENTER_AND_CALL, 0, "DEL", user), 1)
        self.thaw(self.home)
        reply()
        self.assertIn(self.c("TTL", user), range(1, 301))


class Pipelined(ScriptTest):
    def count_merged(self, shard):
        self.total, users = self.key(HOME), [self.key(shard) for _ in range(5)]
        merged = self.stat("cross_slot_merged")
        replies = self.c.pipeline(self.calls(LIMITER, users * 10) + [("GET", users[-1])])
        self.assertEqual(replies, [[n // 5 + 1, n + 1] for n in range(50)] + [b"10"])
        return self.stat("cross_slot_merged") - merged

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.asan
    def test_calls_share_a_commit_in_order(self):
        for shard in (PARTICIPANT, HOME):
            with self.subTest(is_one_shard=shard == HOME):
                self.assertEqual(max(self.count_merged(shard) for _ in range(3)), 50)  # a stall of the host splits a batch

    def test_errors_and_protocols_stay_with_their_call(self):
        wrong_type, user = self.key(), self.key()
        self.c.ok("SADD", wrong_type, 1)
        in_resp3 = "redis.setresp(3) redis.call('INCR', KEYS[1]) return redis.call('GET', KEYS[2]) == nil"
        in_resp2 = "redis.call('INCR', KEYS[1]) return redis.call('GET', KEYS[2]) == false"
        failing = "redis.call('INCR', KEYS[1]) error('on purpose')"
        commands = [("EVAL", script, 2, user, self.total) for script in (in_resp3, in_resp2, failing)]
        replies = self.c.pipeline(commands + self.calls(LIMITER, [wrong_type, user]))
        self.assertEqual(replies[:2] + replies[4:], [1, 1, [4, 1]])
        self.assertIn("on purpose", str(replies[2]))
        self.assertError(replies[3], "WRONGTYPE")

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.asan
    def test_some_calls_cannot_finish_on_copies(self):
        choices, totals = random.Random(1), itertools.count(1)
        counts = {self.key(shard): 0 for shard in (HOME, PARTICIPANT, OTHER) * 2}
        for _ in range(5):
            script, commands, expected = fresh(MAY_HOP), [], []
            for user in choices.choices(list(counts), k=30):
                counts[user] += 1
                commands += self.calls(script, [user], "hop" if choices.random() < 0.15 else "")
                expected.append([counts[user], next(totals)])
            self.assertEqual(self.c.pipeline(commands), expected)
        self.assertEqual(self.c("MGET", *counts), [b"%d" % count for count in counts.values()])
        self.balances()

    def test_calls_append_to_the_same_streams(self):
        script = "local id = redis.call('XADD', KEYS[1], '*', 'points', 1) redis.call('RPUSH', KEYS[2], id) return id"
        streams = [self.key(shard) for shard in (PARTICIPANT, OTHER)]
        ids = self.c.pipeline(self.calls(script, streams * 20))
        self.assertEqual(self.c("LRANGE", self.total, 0, -1), ids)
        self.assertEqual([[entry[0] for entry in self.c("XRANGE", stream, "-", "+")] for stream in streams], [ids[::2], ids[1::2]])

    def test_each_call_sees_a_later_time(self):
        window = "local t = redis.call('TIME') redis.call('INCR', KEYS[1]) return redis.call('ZADD', KEYS[2], t[1], t[1] .. t[2])"
        self.c.ok("FUNCTION", "LOAD", "#!lua name=limits\nredis.register_function('window', function(KEYS) %s end)" % window)
        self.addCleanup(self.c, "FUNCTION", "DELETE", "limits")
        placements = [(self.key(), self.total), (self.key(HOME), self.total), ("{user}:count", "{user}:window")]
        for call, keys in itertools.product([("EVAL", window), ("FCALL", "window")], placements):
            self.assertEqual(self.c.pipeline([(*call, 2, *keys)] * 50), [1] * 50, (call[0], keys))

    def test_large_replies_end_a_batch(self):
        self.c.ok("SET", self.total, "x" * 600000)
        script, steps = "redis.call('INCR', KEYS[1]) return redis.call('GET', KEYS[2])", self.home.calls("evalsha")
        users = [self.key() for _ in range(8)]
        self.assertEqual([len(reply) for reply in self.c.pipeline(self.calls(script, users))], [600000] * 8)
        self.assertGreaterEqual(self.home.calls("evalsha") - steps, 8)
        self.assertEqual(self.c("MGET", *users), [b"1"] * 8)

    def test_full_node_rejects_each_call_as_it_would_alone(self):
        users = [self.key(HOME) for _ in range(3)]
        self.addCleanup(self.home, "CONFIG", "SET", "maxmemory", 0)
        self.home("CONFIG", "SET", "maxmemory", 1)
        freeing = "return redis.call('DEL', KEYS[1]) + redis.call('DEL', KEYS[2])"
        replies = self.c.pipeline(self.calls(freeing, users) + self.calls(LIMITER, users))
        self.assertEqual(replies[:3], [0] * 3)
        for reply in replies[3:]:
            self.assertError(reply, "OOM")

    def test_proxy_dies_before_the_deferred_writes(self):
        for mode, started in (("", 6), ("hop", 4)):
            with self.subTest(mode):
                self.total, users = self.key(HOME), [self.key(shard) for shard in (PARTICIPANT, OTHER) * 3]
                commands = self.calls(MAY_HOP, users[:3], "") + self.calls(MAY_HOP, users[3:], mode)
                self.hold_after_commit(commands, self.coordinator_client())
                self.kill_coordinator()
                self.thaw(self.home)
                self.balances()
                self.assertEqual(self.c("MGET", self.total, *users), [b"%d" % started] + [b"1"] * started + [None] * (6 - started))

    def test_replies_survive_a_lost_connection(self):
        client, users = self.client(), [self.key() for _ in range(5)]
        self.hold_after_commit(self.calls(LIMITER, users), client)
        break_sealed_connections(self.home)
        self.thaw(self.home)
        self.assertEqual(client.read_n(5), [[1, n] for n in range(1, 6)])
        self.assertEqual(self.c("MGET", *users), [b"1"] * 5)

    def test_call_does_not_wait_for_another_calls_shard(self):
        client = self.client()
        self.hold_after_commit(self.calls(LIMITER, [self.key(OTHER), self.key()]), client)
        self.freeze(self.participant)
        self.thaw(self.home)
        self.assertEqual(client.read(), [1, 1])
        self.thaw(self.participant)
        self.assertEqual(client.read(), [1, 2])


class ManyClients(ScriptTest):
    @classmethod
    def ready_proxy(cls, **directives):
        return super().ready_proxy(**{"workers": 3, **directives})

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.asan
    @pytest.mark.tsan
    def test_clients_of_all_workers_share_commits(self):
        clients, users = [self.client() for _ in range(20)], [self.key(shard) for shard in (PARTICIPANT, OTHER) * 10]
        merged, totals = self.stat("cross_slot_merged"), []
        for turn in range(1, 21):
            modes = ["hop" if turn % 5 == 0 and user == users[7] else "" for user in users]
            replies = [send(client, self.calls(MAY_HOP, [user], mode)) for client, user, mode in zip(clients, users, modes)]
            for count, total in (reply() for reply in replies):
                self.assertEqual(count, turn)
                totals.append(total)
        self.assertEqual(sorted(totals), list(range(1, 401)))
        self.assertGreater(self.stat("cross_slot_merged"), merged)
        self.balances()

    def test_calls_with_shared_keys_on_both_shards_share_commits(self):
        clients, commands = [self.client() for _ in range(40)], self.calls(LIMITER, [self.key()])
        merged, counts = self.stat("cross_slot_merged"), []
        for _ in range(5):
            counts += [reply() for reply in [send(client, commands) for client in clients]]
        self.assertEqual(sorted(counts), [[n, n] for n in range(1, 201)])
        self.assertGreater(self.stat("cross_slot_merged") - merged, 100)
