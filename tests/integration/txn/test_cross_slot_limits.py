"""Cross-slot execution with large data, with little memory, and without the module or the metadata service."""

import collections
import json
import os
import subprocess

import pytest

import harness
import meta_harness
from cross_slot_comparison import TRANSFER, WARM_UP_CALLS, ComparisonTest, multi, to_argv
from harness import ReplyError, wait_until

FILL = """
for first = ARGV[1], ARGV[2], 1000 do
    local members = {}
    for i = first, math.min(first + 999, ARGV[2]) do
        members[#members + 1] = tostring(i)
        members[#members + 1] = ARGV[3] == 'ZADD' and tostring(i) or nil
    end
    redis.call(ARGV[3], KEYS[1], unpack(members))
end"""
READS = (
    multi("GET a", "GET b", "GET {a}x", "GET f"), multi("MGET a b"), ["LCS a b"], ["SORT_RO {a}list BY * GET # GET *"],
    [("EVAL", "return redis.call('MGET', KEYS[1], ARGV[1])", 1, "a", "b")], [("EVAL_RO", "return redis.call('GET', KEYS[#KEYS])", 2, "a", "b")],
    ["WATCH a b", *multi("GET a", "GET b")],
)  # fmt: skip
WRITES = (
    multi("INCR a", "INCR b"), multi("GET b", "INCR a"), ["RENAME a b"], ["COPY a c"], ["LMOVE {a}list c LEFT LEFT"], ["MSETNX c 1 {a}y 1"],
    [("EVAL", TRANSFER, 2, "a", "b", 1)], ["BLMOVE {a}list c LEFT LEFT 0"],
)  # fmt: skip


class LimitsTest(ComparisonTest):
    def run_steps(self, steps):
        return self.c.pipeline([to_argv(step) for step in steps])[-1]

    def fill_keys(self):
        for c in (self.c, self.reference):
            c("MSET", "a", 5, "b", 5)
            c("RPUSH", "{a}list", "a", "b")

    def assertReadsWork(self):
        with self.reference.client() as plain:
            self.assertEqual(self.compare(self.c, plain, [step for steps in READS for step in steps]), [])

    def assertRejected(self, writes, code, fix=""):
        for steps in writes:
            reply = self.run_steps(steps)
            self.assertError(reply, code)
            self.assertIn(fix, reply.text)
        self.assertEqual(self.c("MGET", "a", "b"), [b"5", b"5"])
        self.assertEqual((self.c("LLEN", "{a}list"), self.c("EXISTS", "c", "{a}y")), (2, 0))


class WithModule(LimitsTest):
    TEST_TIMEOUT = 600

    def work_of(self, steps):
        """Returns the nodes' command counts and output bytes. Takes the minimum of three rounds to exclude polling."""

        def totals():
            counts = collections.Counter()
            for info in [node.info() for node in self.cluster.nodes]:
                counts["bytes"] += int(info["total_net_output_bytes"])
                counts.update({name[8:]: int(value[6:].split(",")[0]) for name, value in info.items() if name.startswith("cmdstat_")})
            return counts

        rounds, before = [], totals()
        for _ in range(3):
            self.assertNoErrors([self.run_steps(steps)])
            after = totals()
            rounds.append(after - before)
            before = after
        return rounds[0] & rounds[1] & rounds[2]

    @pytest.mark.release_only
    def test_work_does_not_depend_on_the_size_of_values(self):
        for key, command in (("a", "RPUSH"), ("b", "ZADD")):
            for first in range(0, 1000000, 10000):
                self.node_of(key)("EVAL", FILL, 1, key, first, first + 9999, command)
        self.c.ok("ZADD", "c", 1, 1, 2, 2)
        for steps in (
            multi("LPOP a", "ZINCRBY b 1 x"), multi("LINDEX a 0", "ZSCORE b 5"), ["LMOVE a f LEFT LEFT"], ["BLMOVE f a LEFT LEFT 0"], ["ZMPOP 2 {a}none b MAX"],
            [("EVAL", "return redis.call('ZADD', KEYS[2], 1, redis.call('LPOP', KEYS[1]))", 2, "a", "b")], ["ZINTER 2 b c"], ["ZRANGESTORE {c}top b 0 9"],
            [("EVAL", "local rcall = redis.call return rcall('ZINCRBY', KEYS[1], 1, 'p')", 1, "b")], ["WATCH a b", *multi("LPOP a", "ZREM b x")],
        ):  # fmt: skip
            work = self.work_of(steps)
            self.assertLess(work.pop("bytes"), 500000, steps)  # mostly INFO; the smaller value has 5 MB
            if not any(str(step).startswith(("ZINTER", "ZRANGESTORE")) for step in steps):
                self.assertEqual(work["dump"] + work["restore"] + work["copy"], 0, steps)
            self.assertLess(sum(count for name, count in work.items() if name not in ("info", "ping", "kw.slots")), 200, (steps, work))

    def test_exec_with_40000_keys(self):
        keys = ["key:%d" % i for i in range(40000)]
        before = sum(node.calls("evalsha") for node in self.cluster.nodes)
        self.assertEqual(self.run_steps(multi(*[("INCR", key) for key in keys])), [1] * len(keys))
        self.assertLess(sum(node.calls("evalsha") for node in self.cluster.nodes) - before, 1000)
        self.assertEqual(self.c("MGET", *keys), [b"1"] * len(keys))

    def test_a_command_with_20000_arguments(self):
        many = range(20000)
        steps = (
            *multi("INCR a", ("RPUSH", "b", *many)), *multi("MGET a c", ("SADD", "c", *many)), ("EVAL", "return #ARGV + redis.call('EXISTS', unpack(KEYS))", 2, "a", "b", *many),
            ("MSETNX", *["{%s}%d" % ("abc"[i % 3], i) for i in many]), "DBSIZE", "SADD {a}set x",
            ("ZUNIONSTORE", "d", 10000, "c", "{a}set", *["{a}none%d" % i for i in range(9998)], "WEIGHTS", *range(10000)),
        )  # fmt: skip
        with self.both(2) as clients:
            self.assertEqual(self.compare(*clients, steps), [])

    @pytest.mark.core
    @pytest.mark.long
    def test_a_full_shard_rejects_a_transaction_before_it_starts(self):
        self.fill_keys()
        for key in "ab":
            self.configure(self.node_of(key), "maxmemory", 1)
            self.assertRejected([multi("INCR a", "INCR b"), multi("INCR b", "INCR a")], "EXECABORT", "OOM")
            self.assertRejected([[("EVAL", TRANSFER, 2, "a", "b", 1)], ["COPY a b REPLACE"]], "OOM")
            self.assertReadsWork()
            self.assertEqual(self.run_steps(multi("DEL {a}none", "DEL {b}none")), [0, 0])
            self.node_of(key)("CONFIG", "SET", "maxmemory", 0)

    def test_a_transaction_that_fills_a_shard_finishes(self):
        for key in "ab":
            node = self.node_of(key)
            self.configure(node, "maxmemory", int(node.info("memory")["used_memory"]) + (20 << 20))
        script = "for i = 1, 2 do for _, key in ipairs(KEYS) do redis.call('SETRANGE', key, i * 3e7, 'x') end end return 1"
        self.assertEqual(self.c("EVAL", script, 2, "a", "b"), 1)
        self.assertEqual(self.run_steps(multi("STRLEN a", "STRLEN b")), [60000001] * 2)

    @pytest.mark.core
    @pytest.mark.long
    def test_random_eviction_policy(self):
        self.fill_keys()
        node = self.node_of("b")
        self.configure(node, "maxmemory-policy", "allkeys-random")
        self.configure(node, "maxmemory", "1gb")
        self.assertEqual(self.run_steps(multi("INCRBY a 0", "INCRBY b 0")), [5, 5])
        node("SETRANGE", "{b}ballast", 100 << 20, "x")
        node("CONFIG", "SET", "maxmemory", int(int(node.info("memory")["used_memory"]) * 1.08))
        wait_until(lambda: isinstance(self.c("EVAL", TRANSFER, 2, "a", "b", 0), ReplyError), 10, "the module to notice the limit")
        self.assertRejected([[("EVAL", TRANSFER, 2, "a", "b", 1)]], "CROSSSLOT", "maxmemory")
        self.assertEqual(self.run_steps(multi("INCRBY a 0", "INCRBY b 0")), [5, 5])  # a batch keeps its locks in memory
        self.configure(self.proxy, "consistency", "per-slot")
        self.assertRejected([multi("INCR a", "INCR b"), multi("INCR b", "INCR a")], "CROSSSLOT", "maxmemory")
        self.assertReadsWork()
        self.assertEqual(self.run_steps(multi("INCR b", "INCR f")), [6, 1])

    def test_replies_that_would_not_fit_do_not_evict_keys(self):
        self.fill_keys()
        node = self.node_of("a")
        self.c.ok("SET", "{a}large", "x" * 100000)
        self.configure(node, "maxmemory-policy", "allkeys-lru")
        self.configure(node, "maxmemory", int(node.info("memory")["used_memory"]) + (20 << 20))
        evicted = node.info("stats")["evicted_keys"]
        reads, keys = "for i = 1, 250 do redis.call('GET', KEYS[#KEYS]) end ", (3, "a", "b", "{a}large")
        self.assertRejected([[("EVAL", reads + "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])", *keys)]], "CROSSSLOT", "maxmemory")
        self.assertEqual(node.info("stats")["evicted_keys"], evicted)
        # This one is also tried without locks, and that large reply may evict keys. It must not commit.
        self.assertError(self.c("EVAL", reads + "redis.call('SETRANGE', KEYS[2], 0, 6)", *keys), "CROSSSLOT")
        self.assertEqual(self.c("GET", "b"), b"5")

    def test_a_node_records_a_bounded_amount_of_replies(self):
        self.c.ok("SET", "{a}large", "x" * (1 << 20))
        script = "for i = 1, 140 do redis.call('GET', KEYS[1] .. 'large') end return redis.call('INCR', ARGV[1])"
        self.assertEqual(self.c("EVAL", script, 1, "{a}", "{a}count"), 1)
        self.assertEqual(self.c("EVAL", script, 1, "{a}", "{b}count"), 1)  # on a copy, which needs no journal
        self.assertError(self.c("EVAL", script.replace("INCR", "PFADD"), 1, "{a}", "{b}log"), "ERR The script has read too much")


class WithoutMetadataService(LimitsTest):
    ATTACHED = False

    def test_reads_work(self):
        self.fill_keys()
        self.assertReadsWork()
        self.assertSameReplies(
            "SADD a 1 2", "SADD b 2 3", "SINTER a b", ("EVAL", "return redis.call('DBSIZE')", 0), "WATCH a b", "SADD b 4", *multi("SCARD a", "SCARD b"),
            *multi("MGET a c", "HMGET c f g", "ZMSCORE f m", "GEOPOS f m"),
        )  # fmt: skip

    def test_writes_on_one_shard_work(self):
        script = "local call = redis.call call('INCR', KEYS[1]) return call('INCR', ARGV[1])"
        self.assertSameReplies(
            *multi("INCR b", "INCRBY f 9223372036854775807", "LPOP {f}none 1"), "RENAME b f", ("EVAL", TRANSFER, 2, "b", "f", 1), "RPUSH {b}list 1 2",
            "LMOVE {b}list {f}list LEFT LEFT", "BLPOP {b}none {f}list 0", *[("EVAL", script, 1, "b", "f")] * WARM_UP_CALLS,
            "WATCH b f", *multi("INCR b", "INCR f"), "WATCH b f", "INCR f", *multi("INCR b"),
        )  # fmt: skip

    def test_writes_on_several_shards_are_rejected(self):
        self.fill_keys()
        read_first = "redis.call('GET', ARGV[1]) redis.call('INCR', KEYS[1])"
        self.assertRejected([*WRITES, [("EVAL", read_first, 1, "a", "b")], ["WATCH a b", *multi("INCR a")]], "CROSSSLOT", "meta-nodes")

    def test_an_undeclared_key_after_a_write_undoes_the_script(self):
        script = "redis.call('INCR', KEYS[1]) redis.call(ARGV[2], '{a}large') redis.call('INCR', ARGV[1])"
        self.c.ok("SETRANGE", "{a}large", 9000000, "x")
        for _ in range(WARM_UP_CALLS):
            self.assertError(self.c("EVAL", script, 1, "a", "b", "STRLEN"), "CROSSSLOT Cannot write to keys on different shards")
            self.assertError(self.c("EVAL", "redis.call('INCR', KEYS[1]) redis.call('FLUSHDB')", 1, "a"), "CROSSSLOT The script flushes")
        self.assertEqual(self.c("EXISTS", "a", "b", "{a}large"), 1)
        # This write is too large to undo, and the token is unavailable.
        self.assertIn("Its earlier writes remain.", str(self.c("EVAL", script, 1, "a", "b", "DEL")))
        self.assertEqual(self.c("MGET", "a", "b", "{a}large"), [b"1", None, None])


@pytest.mark.core
class WithoutModule(LimitsTest):
    MODULE = False
    ATTACHED = False

    def test_read_only_commands_work(self):
        self.assertSameReplies(
            "SADD a 1 2", "SADD b 2 3", "SADD f 2", "SINTER a b f", "SUNION f c", "SDIFF a b", "ZADD c 1.5 2", "ZINTER 2 a c WITHSCORES", "LCS a b",
            "XADD {a}s 1-1 f v", "XADD {b}s 2-1 f v", "XREAD STREAMS {b}s {c}s {a}s 0 0 0", "XREAD STREAMS {a}s {b}s 5 5", "XREAD STREAMS {a}s b 0 0",
            "XREAD BLOCK 1 STREAMS {a}s {b}s 0 5", "MSET a 1 b 2", "MGET a b", "DEL a b",
        )  # fmt: skip

    @pytest.mark.long
    def test_a_script_that_cannot_start_gets_its_own_error(self):
        self.assertError(self.c("EVALSHA", "f" * 40, 2, "a", "b"), "NOSCRIPT")
        self.assertError(self.c("FCALL", "missing", 2, "a", "b"), "ERR Function not found")
        self.assertError(self.c("EVAL", "#!lua flags=nosuch\n" + TRANSFER, 2, "a", "b", 1), "ERR Unexpected flag")

    def test_a_very_long_command_is_rejected(self):
        self.assertError(self.c("SUNION", *["a", "b"] * 4000), "CROSSSLOT A command on several slots can have only")

    def test_everything_else_is_rejected_before_it_changes_anything(self):
        self.fill_keys()
        write_first = "redis.call('INCR', KEYS[1]) redis.call('INCR', ARGV[1])"
        others = [[("EVAL", write_first, 1, "a", "b")], ["RENAME b f"], multi("INCR b", "INCR f"), ["BLPOP {a}list c 0"], ["WATCH a b", *multi("INCR a")]]
        self.assertRejected([*WRITES, *others, *[steps for steps in READS if steps != ["LCS a b"]]], "CROSSSLOT", "loadmodule")

    def test_a_script_with_a_hash_tag_runs_as_on_redis_cluster(self):
        """A proxy that has just started does not know yet that the nodes lack the module."""
        script = ("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])", 1, "{a}x", "{a}y")
        for count, (steps, expected) in enumerate((([script], 1), (multi(script), [2])), 1):
            with self.start_proxy(self.DIRECTIVES).client() as c:
                self.assertEqual(c.pipeline([to_argv(step) for step in steps])[-1], expected)
                self.assertError(c("EVAL", "return redis.call('FLUSHDB')", 1, "{a}x"), "ERR A script that is confined to one shard")
                self.assertEqual(c("GET", "{a}x"), b"%d" % count)


class EndlessScripts(ComparisonTest):
    """Scripts that alternate between two shards until something stops them."""

    READS = "while true do redis.call('GET', KEYS[1]) redis.call('GET', KEYS[2]) end"
    MOVES = "while true do redis.call('RPOPLPUSH', KEYS[1], KEYS[2]) redis.call('RPOPLPUSH', KEYS[2], KEYS[1]) end"
    WRITES = "while true do redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) end"

    @pytest.mark.core
    @pytest.mark.long
    def test_the_timeout_stops_a_script_that_has_not_written(self):
        self.configure(self.proxy, "request-timeout", 1500)
        for text in (self.READS, self.READS + " redis.call('SET', KEYS[1], 1)"):
            self.assertError(self.c("EVAL", text, 2, "a", "b"), "TIMEOUT The script was stopped")
            self.assertEqual(self.c("SET", "b", 1), b"OK")

    def test_the_timeout_does_not_stop_a_script_that_has_written(self):
        self.configure(self.proxy, "request-timeout", 1000)
        text = """local start = redis.call('TIME')[1]
            redis.call('SET', KEYS[1], 1)
            repeat redis.call('SPOP', KEYS[2]) redis.call('SPOP', KEYS[3]) until redis.call('TIME')[1] - start > 2
            return 1"""
        self.assertEqual(self.c("EVAL", text, 3, "a", "b", "c"), 1)

    def test_script_kill_stops_script_that_has_not_written(self):
        # The second script takes locks, because it could write.
        for text in (self.READS, self.READS + " redis.call('SET', KEYS[1], 1)"):
            self.c.cmd("EVAL", text, 2, "a", "b")
            killer = self.client()
            wait_until(lambda: killer("SCRIPT", "KILL") == b"OK", 30, "the script to be killable")
            self.assertError(self.c.read(), "ERR Script killed by user")

    def test_shutdown_hands_script_to_another_proxy(self):
        proxy = self.start_proxy({**self.DIRECTIVES, "shutdown-timeout": 1})
        wait_until(lambda: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes to be enabled")
        with proxy.client() as c, proxy.client() as killer:
            c.cmd("EVAL", self.WRITES, 2, "a", "b")
            wait_until(lambda: killer("SCRIPT", "KILL").code == "UNKILLABLE", 30, "the script to have written")
            proxy.stop()
        self.abort_script()
        self.assertEqual(self.c("SET", "b", 1), b"OK")

    def abort_script(self):
        def cli(*args):
            argv = [harness.bin_path("keyway-cli"), "transactions", *args, "--meta", self.meta.addresses()[0], "--json"]
            done = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": meta_harness.SECRET}, capture_output=True, text=True)
            self.assertEqual(done.returncode, 0, done.stderr)
            return json.loads(done.stdout)

        running = wait_until(lambda: [txn for txn in cli("list") if txn["state"] == "running"], 30, "the script to commit")
        self.assertEqual(cli("abort", running[0]["id"], "--yes")["state"], "aborted")

    @pytest.mark.core
    def test_an_operator_ends_a_script_that_has_written(self):
        """The pushes are deferred at first, and none may be missing."""
        script = "while true do redis.call('RPUSH', 'c', 1) redis.call('APPEND', 'a', 'x') redis.call('APPEND', 'b', 'x') end"
        self.c.cmd("EVAL", script, 1, "a")
        self.abort_script()
        self.assertError(self.c.read(), "ERR The script was ended with `keyway-cli transactions abort`. Its writes until then remain.")
        lengths = self.c.pipeline([("LLEN", "c"), ("STRLEN", "a"), ("STRLEN", "b")])
        self.assertEqual(lengths, sorted(lengths, reverse=True))
        self.assertLessEqual(lengths[0], lengths[2] + 1)

    def test_the_rest_of_a_transaction_runs_after_its_script_is_ended(self):
        self.c.pipeline([("MULTI",), ("RPUSH", "a", 1), ("EVAL", self.MOVES, 2, "a", "b"), ("SET", "c", 1)])
        self.c.cmd("EXEC")
        self.abort_script()
        _, error, reply = self.c.read()
        self.assertError(error, "ERR The script was ended")
        self.assertEqual((reply, self.c("LLEN", "a") + self.c("LLEN", "b")), (b"OK", 1))
