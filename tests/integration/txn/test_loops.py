"""A script that walks keys or members on several shards behaves as on one plain server, and takes few hops (module/txn/hop/loop_prefetch.c)."""

import random

import pytest

import harness
import loop_scripts
from cross_slot_comparison import WARM_UP_CALLS, ComparisonTest, multi, to_argv
from held_transactions import opt_out

KEYS = 300
MAX_HOPS = 60  # one per switch would be about 200

# The start of a loop that defines `id`.
SOURCES = {
    "forward": "for _, id in ipairs(redis.call('LRANGE', 'list', 0, -1)) do",
    "backward": "local ids = redis.call('LRANGE', 'list', 0, -1) for i = #ids, 1, -1 do local id = ids[i]",
    "scores": "local ids = redis.call('ZRANGE', 'ranking', 0, -1, 'WITHSCORES') for i = 1, #ids, 2 do local id = ids[i]",
    "arguments": "for _, id in ipairs(ARGV) do",
    "counter": "for id = 0, %d do" % (KEYS - 1),
}
# The calls of one iteration. The setup creates keys of every type, and leaves some missing.
BATCHED = [
    ["'GET', 'string:' .. id"],
    ["'UNLINK', 'string:' .. id"],
    ["'GET', 'string:' .. id", "'DEL', 'string:' .. id"],
    ["'HGETALL', 'hash:' .. id", "'DEL', 'hash:' .. id", "'SET', 'string:' .. id, 'new'"],
    ["'EXPIRE', 'string:' .. id, 5000"],
    ["'INCRBY', 'string:' .. id, -7"],
    ["'INCR', 'string:' .. id"],
    ["'RPUSH', 'list:' .. id, 'x'"],
    ["'HSET', 'hash:' .. id, 'field', 'x'"],
    ["'HDEL', 'hash:' .. id, 'field'"],
    ["'HINCRBY', 'hash:' .. id, 'field', 3"],
    ["'SADD', 'set:' .. id, 'member'"],
    ["'SREM', 'set:' .. id, 'member'"],
    ["'ZADD', 'zset:' .. id, 5, 'member'"],
    ["'ZREM', 'zset:' .. id, 'member'"],
]
KINDS = {"string": ("SET", 41), "hash": ("HSET", "field", 1), "list": ("RPUSH", "a"), "set": ("SADD", "member"), "zset": ("ZADD", 1, "member")}


def loop(source, calls, function="call"):
    body = " ".join("out[#out + 1] = redis.%s(%s) or 0" % (function, call) for call in calls)
    return "local out = {} %s %s end return out" % (source, body)


class Loops(ComparisonTest):
    def fill(self, ids, odd_ids=()):
        """The keys of `odd_ids` hold a string that is not a number, so most commands fail on them."""
        commands = [("FLUSHALL",), ("RPUSH", "list", *ids), ("ZADD", "ranking", *[word for n, id_ in enumerate(ids) for word in (n, id_)])]
        commands += [(name, "%s:%d" % (kind, id_), *rest) for kind, (name, *rest) in KINDS.items() for id_ in set(ids) if id_ % 5]
        commands += [("SET", "%s:%d" % (kind, id_), "odd") for kind in KINDS for id_ in odd_ids]
        # FLUSHALL briefly reserves each node. This transaction waits for that, so that no hop is repeated.
        commands += [("MULTI",), ("DEL", "a"), ("DEL", "b"), ("DEL", "c"), ("EXEC",)]
        with self.reference.client() as plain:
            for client in (self.c, plain):
                self.assertNoErrors(client.pipeline(commands))

    def hops(self):
        return sum(node.calls("evalsha") + node.calls("fcall") for node in self.cluster.nodes)

    def missing_scripts(self):
        """Each of these errors is a call of EVALSHA that is not a hop."""
        return sum(int(node.info("errorstats").get("errorstat_NOSCRIPT", "count=0").partition("=")[2]) for node in self.cluster.nodes)

    def run_and_compare(self, script, ids):
        """Returns the number of hops."""
        before = self.hops()
        reply, hops = self.c("EVAL", script, 1, "ids", *ids), self.hops() - before
        readers = {"string": ("GET",), "hash": ("HGETALL",), "list": ("LRANGE", 0, -1), "set": ("SCARD",), "zset": ("ZSCORE", "member")}
        reads = [(name, "%s:%d" % (kind, id_), *rest) for kind, (name, *rest) in readers.items() if kind in script for id_ in ids]
        with self.reference.client() as plain:
            self.assertEqual(repr(reply), repr(plain("EVAL", script, 1, "ids", *ids)), script)
            self.assertEqual(repr(self.c.pipeline(reads)), repr(plain.pipeline(reads)), script)
            self.assertEqual(self.c("INFO", "keyspace").split(b",avg")[0], plain("INFO", "keyspace").split(b",avg")[0], script)
        return hops

    @pytest.mark.core
    @pytest.mark.long
    def test_each_kind_of_loop_takes_few_hops(self):
        ids = list(range(KEYS))
        for name, source in SOURCES.items():
            for calls in BATCHED[:2]:
                with self.subTest(source=name, calls=calls):
                    self.fill(ids)
                    self.assertLess(self.run_and_compare(loop(source, calls), ids), MAX_HOPS)

    def test_an_evident_loop_is_prefetched_at_once(self):
        ids = list(range(100))
        # Each score equals its member, so that list looks twice as long, and takes a second round of prefetching.
        # A new script is undone up to four times before it takes the token.
        for name, max_hops in (("forward", 9), ("backward", 9), ("scores", 13), ("arguments", 13)):
            with self.subTest(source=name):
                script = loop(SOURCES[name], BATCHED[1])
                self.fill(ids)
                before = self.missing_scripts()
                hops = self.run_and_compare(script, ids) - (self.missing_scripts() - before)
                self.assertLessEqual(hops, max_hops, name)

    def test_a_short_script_prefetches_nothing(self):
        def guesses():
            return sum(node.calls("exists") for node in self.cluster.nodes)

        before = guesses()
        self.fill(list(range(10)))
        self.c.ok("EVAL", loop(SOURCES["forward"], BATCHED[1]), 1, "ids")
        self.c.ok("EVAL", "for i = 1, 5 do redis.call('DEL', 'key:' .. i) end", 1, "ids")
        self.c.ok("EVAL", "redis.call('INCR', KEYS[1]) for i = 2, 4 do redis.call('DEL', KEYS[i]) end", 4, "a", "b", "c", "d", *range(30))
        self.assertEqual(guesses(), before)

    def test_each_predictable_write_takes_few_hops(self):
        ids = list(range(KEYS))
        for calls in BATCHED[2:]:
            with self.subTest(calls=calls):
                self.fill(ids)
                self.assertLess(self.run_and_compare(loop(SOURCES["arguments"], calls), ids), MAX_HOPS, calls)

    def test_random_loops_with_repeated_keys_and_failing_calls(self):
        rng = random.Random(harness.SEED)
        others = ["'APPEND', 'string:' .. id, 1", "'GET', 'string:' .. id + 1", "'DEL', 'string:' .. id + 3, 'hash:' .. id", "'INCR', 'total'",
                  "'RPUSH', 'list:1', id", "'RENAME', 'string:' .. id, 'string:' .. id + 2"]  # fmt: skip
        for _ in range(25):
            ids = [rng.randrange(70) if rng.random() < 0.15 else n for n in range(70)]
            calls = [call for calls in rng.sample(BATCHED, rng.randint(1, 2)) for call in calls] + rng.sample(others, rng.randint(0, 1))
            self.fill(ids, rng.sample(range(40, 70), 2))
            self.run_and_compare(loop(SOURCES["arguments"], calls, rng.choice(["call", "pcall"])), ids)

    def test_a_number_that_only_looks_like_an_integer_fails(self):
        ids = list(range(100))
        for call in ("'INCRBY', 'string:' .. id, id == '80' and 1.1 * 100 or 1", "'EXPIRE', 'string:' .. id, 3000 * 1.1"):
            self.fill(ids)
            self.run_and_compare(loop(SOURCES["arguments"], [call], "pcall"), ids)

    def test_random_replies_are_not_reused(self):
        self.assertNoErrors(self.c.pipeline([("SADD", "set:%d" % id_, "a", "b") for id_ in range(100)]))
        script = """for id = 0, 99 do
            local first, tries = redis.call('SRANDMEMBER', 'set:' .. id), 0
            repeat tries = tries + 1 until tries == 60 or redis.call('SRANDMEMBER', 'set:' .. id) ~= first
            if tries == 60 then return id end
        end"""
        self.assertIsNone(self.c("EVAL", script, 0))

    def test_an_emulated_command_does_not_change_the_protocol_of_other_calls(self):
        ids = list(range(100))
        self.fill(ids)
        body = "redis.call('SORT_RO', 'list:' .. id, 'ALPHA', 'GET', '#') out[#out + 1] = type(redis.call('HGETALL', 'hash:' .. id).map)"
        self.run_and_compare("redis.setresp(3) local out = {} %s %s end return out" % (SOURCES["arguments"], body), ids)

    def test_a_loop_that_ends_early_locks_few_keys(self):
        before = sum(node.calls("hset") for node in self.cluster.nodes)
        self.c.ok("EVAL", "for i = 1, 40 do redis.call('SET', 'key:' .. ARGV[i], 1) end", 0, *range(5000))
        self.assertLess(sum(node.calls("hset") for node in self.cluster.nodes) - before, 600)

    def test_a_loop_prefetches_only_keys_that_its_user_may_access(self):
        self.c.ok("ACL", "SETUSER", "tenant", "on", "nopass", "+@all", "~app:*")
        self.addCleanup(self.client(), "ACL", "DELUSER", "tenant")
        tenant = self.client()
        tenant.ok("AUTH", "tenant", "any")
        script = "for i = 2, ARGV[1] + 1 do redis.call('STRLEN', ARGV[i]) end return redis.call('INCR', KEYS[1])"
        own, foreign = (["%s:%d" % (prefix, n) for n in range(KEYS)] for prefix in ("app", "other"))
        self.c.pipeline([("SADD", key, "x") for key in foreign])  # so that reading one fails

        def failed_reads():
            stats = [node.info("commandstats").get("cmdstat_strlen", "failed_calls=0") for node in self.cluster.nodes]
            return sum(int(line.rpartition("failed_calls=")[2]) for line in stats)

        before = failed_reads()
        for _ in range(WARM_UP_CALLS):
            tenant.ok("EVAL", script, 1, "app:count", 30, *own[:30], *foreign)
        self.assertEqual(failed_reads(), before)  # a hop reads each key that it locks for a guess
        before = self.hops()
        tenant.ok("EVAL", script, 1, "app:count", KEYS, *own)
        self.assertLess(self.hops() - before, MAX_HOPS)

    def test_a_flush_invalidates_the_prefetched_replies(self):
        ids = list(range(100))
        self.fill(ids)
        flush_once = SOURCES["arguments"] + " if id == '80' then redis.call('FLUSHDB') end"
        self.run_and_compare(loop(flush_once, BATCHED[0]), ids)

    def test_a_read_of_more_keys_than_can_be_watched(self):
        ids = list(range(3000))
        self.c.ok("MSET", *[word for id_ in ids for word in ("string:%d" % id_, id_)])
        before = self.hops()
        self.assertEqual(self.c("EVAL_RO", loop(SOURCES["arguments"], BATCHED[0]), 1, "ids", *ids), [b"%d" % id_ for id_ in ids])
        self.assertLess(self.hops() - before, MAX_HOPS)

    def test_a_large_read_spreads_its_watches(self):
        """WATCH takes quadratic time on one connection. Each connection validates with its own EXEC."""
        opt_out(self.c)  # a strict client's read is a queued batch, which watches nothing
        keys = ["string:%d" % id_ for id_ in range(900)]
        self.c.ok("MSET", *[word for key in keys for word in (key, 0)])
        read = [to_argv(step) for step in multi(*[("GET", key) for key in keys])]
        before = sum(node.calls("exec") for node in self.cluster.nodes)
        self.assertEqual(self.c.pipeline(read)[-1], [b"0"] * len(keys))
        self.assertGreaterEqual(sum(node.calls("exec") for node in self.cluster.nodes) - before, len(keys) // 100)
        writer, rng = self.client(), random.Random(harness.SEED)
        for _ in range(10):
            transfers = [multi(("DECR", source), ("INCR", target)) for source, target in (rng.sample(keys, 2) for _ in range(5))]
            writer.send(b"".join(harness.encode(*to_argv(step)) for steps in transfers for step in steps))
            self.assertEqual(sum(map(int, self.c.pipeline(read)[-1])), 0)
            self.assertNoErrors(writer.read_n(4 * len(transfers)))


class MemberLoops(ComparisonTest):
    def run_loop(self, loop, name="EVAL", client=None):
        """Returns the number of hops."""
        # The transaction waits until FLUSHALL no longer reserves the nodes, so that no hop is repeated.
        self.assertNoErrors(self.c.pipeline(loop.setup + [to_argv(step) for step in multi("DEL {a}x", "DEL {b}x", "DEL {c}x")]))
        before = loop_scripts.count_hops(self.cluster.nodes)
        self.assertEqual((client or self.c)(name, *loop.call[1:]), loop.reply)
        return loop_scripts.count_hops(self.cluster.nodes) - before

    def calls(self, name):
        return sum(node.calls(name) for node in self.cluster.nodes)

    @pytest.mark.core
    @pytest.mark.long
    def test_typical_loops_take_few_hops(self):
        """On a slow host, an attempt can miss its deadline, so the best run counts."""
        for new_loop, max_hops in ((loop_scripts.page, 15), (loop_scripts.scheduler, 16), (loop_scripts.friends, 10)):
            self.assertLessEqual(min(self.run_loop(new_loop()) for _ in range(3)), max_hops, new_loop.__name__)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_sorted_loop_takes_few_hops(self):
        for jobs in (400, 1500):  # without locks, and with them
            self.assertLess(self.run_loop(loop_scripts.job_poll(jobs)), 100, jobs)

    def test_other_orders_take_few_hops(self):
        sources = [
            "local ids = {} for _, id in ipairs(ARGV) do ids[id] = true end for id in pairs(ids) do",
            "for i = 1, #ARGV, 3 do local id = ARGV[i]",
        ]
        for source, count in zip(sources, (900, 300)):
            call = ("EVAL", loop(source, ["'DEL', 'key:' .. id"]), 1, "a", *loop_scripts.random_ids(900))
            self.assertLess(self.run_loop(loop_scripts.Loop([], call, [0] * count)), MAX_HOPS, source)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_script_remembers_whether_it_has_used_its_prefetch(self):
        def reads(count):
            before = self.calls("get")
            self.run_loop(loop_scripts.sorted_top(count, 900))
            return self.calls("get") - before

        self.assertGreater(reads(24), 500)
        self.assertLess(reads(24), 500)
        delayed, prompt = (self.run_loop(loop_scripts.sorted_top(900, 900)) for _ in range(2))
        self.assertLess(prompt, delayed)
        self.assertLess(delayed, 150)

    def test_a_page_of_a_busy_board_is_read_only_once(self):
        page = loop_scripts.page(50)
        self.run_loop(page)

        def reads_per_row():
            before = self.calls("zrevrank")
            for _ in range(10):
                self.assertEqual(self.c(*page.call), page.reply)
            return (self.calls("zrevrank") - before) / (10 * 50 * len(loop_scripts.BOARDS))

        with loop_scripts.writing_to_board(self.client()):
            self.assertLess(min(reads_per_row() for _ in range(3)), 1.5)

    def test_pages_of_any_size(self):
        for name in ("EVAL", "EVAL_RO"):
            for rows in (5, 25, 1000):
                self.assertLessEqual(self.run_loop(loop_scripts.page(rows), name), 15, (name, rows))
            self.assertLessEqual(self.run_loop(loop_scripts.page(50, ["rank:%d" % n for n in range(20)]), name), 30, name)

    def test_members_with_a_prefix_for_a_restricted_user(self):
        self.c.ok("ACL", "SETUSER", "player", "on", "nopass", "+@all", "~[abc]")
        self.addCleanup(self.client(), "ACL", "DELUSER", "player")
        player = self.client()
        player.ok("AUTH", "player", "any")
        script = loop(SOURCES["arguments"], ["'SADD', 'a', 'user:' .. id", "'HINCRBY', 'b', id, 1", "'ZADD', 'c', 1, 'user:' .. id"])
        self.assertLess(self.run_loop(loop_scripts.Loop([], ("EVAL", script, 1, "a", *range(100)), [1] * 300), client=player), 30)

    def test_a_queue_of_the_wrong_type_stops_the_scheduler_at_its_job(self):
        setup, call, _ = loop_scripts.scheduler()
        reads = ["ZRANGE schedule 0 -1", "SCARD queues"] + ["LRANGE queue:%s 0 -1" % name for name in loop_scripts.QUEUES]
        self.assertSameReplies(*setup, "SET queue:broken text", ("ZADD", "schedule", 60, '{"queue":"broken"}'), call, *reads)

    def test_a_write_of_another_type_invalidates_missing_members(self):
        source = SOURCES["arguments"] + " if id == '20' then redis.call('SADD', 'b', 'x') end"
        self.assertSameReplies(("EVAL", loop(source, ["'ZINCRBY', 'a', 1, id", "'ZSCORE', 'c', id", "'ZREM', 'b', id"], "pcall"), 1, "a", *range(40)))

    def test_range_reads_are_not_prefetched_for_other_members(self):
        """Each could return the entire key."""
        before = self.calls("zrangebyscore")
        source = SOURCES["arguments"] + " if id == '20' then break end"
        self.c.ok("EVAL", loop(source, ["'ZSCORE', 'a', id", "'ZRANGEBYSCORE', 'b', id, 'inf'", "'ZSCORE', 'c', id"]), 1, "a", *range(200))
        self.assertLess(self.calls("zrangebyscore") - before, 50)

    def test_ranks_that_keep_changing_are_prefetched_only_once(self):
        before = self.calls("zrank")
        calls = [call % key for key in "ab" for call in ("'ZADD', '%s', -id, id", "'ZRANK', '%s', id")]
        self.assertEqual(self.c("EVAL", loop(SOURCES["arguments"], calls), 1, "a", *range(1, 61)), [1, 0] * 120)
        self.assertLessEqual(self.calls("zrank") - before, 2 * 120)

    def test_large_fields_limit_the_prefetch(self):
        self.assertNoErrors(self.c.pipeline([("HSET", "b", id_, "x" * 500000) for id_ in range(60)]))
        before = self.calls("hget")
        self.c.ok("EVAL", "for i = 1, 7 do redis.call('SADD', 'a', ARGV[i]) redis.call('HGET', 'b', ARGV[i]) end", 1, "a", *range(60))
        self.assertLess(self.calls("hget") - before, 30)


@pytest.mark.core
class SortWithFamily(ComparisonTest):
    """With a key family, a script resolves the patterns of SORT (lua/scripts/keyspace/sort.lua)."""

    def test_each_shard_reads_its_keys_at_once(self):
        self.c.ok("KEYWAY", "FAMILY", "SET", "other", "other:{*}:*")
        self.addCleanup(self.c.ok, "KEYWAY", "FAMILY", "DEL", "other")
        plain = self.enterContext(self.reference.client())
        for c in (self.c, plain):
            c.pipeline([("RPUSH", "list", *range(50)), ("SADD", "weight:7", "x"), *(("HSET", "hash:%d" % i, "f", i * 7 % 53) for i in range(45))])
            c.pipeline([("SET", "weight:%d" % i, i * 11 % 53 + 1) for i in range(8, 50)])
        for command in ("SORT_RO list BY weight:* GET hash:*->f GET #", "SORT list BY hash:*->f GET weight:*", "SORT list GET weight:* STORE out"):
            hops = sum(node.calls("evalsha") for node in self.cluster.nodes)
            self.assertEqual(self.compare(self.c, plain, [command, "LRANGE out 0 -1"]), [])
            self.assertLess(sum(node.calls("evalsha") for node in self.cluster.nodes) - hops, 25, command)
