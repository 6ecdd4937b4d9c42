"""A script with undeclared keys finishes as on one server, or is undone. Set KEYWAY_UNDO_SEEDS for a longer search."""

import os
import pathlib
import re
import threading
import time

import pytest

import harness
import undo_commands
from cross_slot_comparison import WARM_UP_CALLS, ComparisonTest, EventLog, multi
from undo_commands import BLOCKING_CALLS, CALLS, NEVER_UNDONE, NEWER_CALLS, UNREPEATABLE_CALLS, name_of, parse, read_state

CATALOG = pathlib.Path(__file__).resolve().parents[3] / "cluster/catalog/command_table.inc"
SEEDS = int(os.environ.get("KEYWAY_UNDO_SEEDS", "1"))

# ARGV has a key, and then each call with its number of words in front. Errors name the script, so they are left out.
RUN_CALLS = """local replies, at = {}, 2
while ARGV[at] do
  local reply = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
  replies[#replies + 1] = type(reply) == 'table' and reply.err and 'error' or reply
  at = at + ARGV[at] + 1
end
"""
IS_REJECTED = RUN_CALLS + "redis.call('SELECT', 1)"
ENDS_AT_KEY = RUN_CALLS + "redis.call('INCR', ARGV[1]) return replies"
UNDONE = "ERR The script uses another database, which is not supported through Keyway. It has changed nothing."
REFUSED = "ERR The script contains a call that Keyway does not support"
NEEDS_TOKEN = "for i = 1, 20 do redis.call('INCR', 'key' .. i) end "
TRANSFER = "redis.call('DECRBY', KEYS[1], 1) return redis.call('INCRBY', ARGV[1], 1)"


def script_call(script, calls, last_key="{a}last"):
    return ("EVAL", script, 1, "{a}declared", last_key, *[word for call in calls for word in (len(call), *call)])


def test_every_write_command_has_a_random_call():
    writes = set(re.findall(r'^COMMAND\(\d+, "([^"]+)",[^\n]*KW_CMD_WRITE', CATALOG.read_text(), re.M))
    covered = {name_of(call) for call in parse(CALLS + BLOCKING_CALLS + NEWER_CALLS + UNREPEATABLE_CALLS)}
    assert len(writes) > 100
    assert {name for name in writes - covered - NEVER_UNDONE if not name.startswith("function|")} == set()


class Undo(ComparisonTest):
    def has_command(self, name):
        return self.reference("COMMAND", "INFO", name) != [None]

    def assertUndone(self, reply):
        self.assertError(reply, UNDONE)

    def supported_calls(self):
        can_block = not isinstance(self.c("EVAL", "return redis.call('BLPOP', 'missing', 1)", 0), harness.ReplyError)
        return parse(CALLS) + parse(BLOCKING_CALLS) * can_block + [call for call in parse(NEWER_CALLS) if self.has_command(call[0])]

    def compare_random_calls(self, templates, run):
        """Puts each template first in one sequence. `run` gets the calls and a client of the plain server."""
        has_field_ttls = self.has_command("hpexpireat")
        with self.reference.client() as plain:
            plain.ok("RPUSH", "source", "restored")
            dump = plain.ok("DUMP", "source")
            for seed in range(SEEDS * len(templates)):
                generator = undo_commands.Generator(seed, dump)
                first = templates[seed % len(templates)]
                related = [template for template in templates if set(template) & set(first) & {"{%s}" % kind for kind in undo_commands.KINDS}]
                later = [generator.rng.choice(generator.rng.choice([related or templates, templates])) for _ in range(generator.rng.randrange(9))]
                setup, calls = generator.fill(has_field_ttls), [generator.call(template) for template in (first, *later)]
                for client in (self.c, plain):
                    self.assertNoErrors(client.pipeline(setup))
                run(calls, plain)
                got, want = read_state(self.c, has_field_ttls), read_state(plain, has_field_ttls)
                for key in want:
                    self.assertEqual(got[key], want[key], (seed, key, calls))

    @pytest.mark.core
    @pytest.mark.long
    def test_random_writes_of_a_rejected_script_leave_no_trace(self):
        def run(calls, _):
            self.assertUndone(self.c(*script_call(IS_REJECTED, calls)))

        self.compare_random_calls(self.supported_calls() + parse(UNREPEATABLE_CALLS), run)

    @pytest.mark.long
    def test_random_writes_match_one_server_whether_or_not_the_script_starts_over(self):
        last_keys = iter(["{a}last", "b"] * 10**6)

        def run(calls, plain):
            # The order of a set is not defined.
            call = script_call(ENDS_AT_KEY, calls, next(last_keys))
            got, want = (
                [sorted(reply) if name[0] == "spop" and isinstance(reply, list) else reply for name, reply in zip(calls, client.ok(*call), strict=True)]
                for client in (self.c, plain)
            )
            self.assertEqual(got, want, calls)

        templates = self.supported_calls()
        self.compare_random_calls(templates + templates[:1] * (len(templates) % 2 == 0), run)

    @pytest.mark.long
    def test_writes_to_large_values_need_no_token(self):
        """Saving one of these values whole would need the token, for which this script gets another error."""
        fill = """for i = 1, 10100 do
          redis.call('HSET', KEYS[1], i, i) redis.call('RPUSH', KEYS[2], i) redis.call('SADD', KEYS[3], i)
          redis.call('ZADD', KEYS[4], 0, i) redis.call('XADD', KEYS[5], i .. '-1', 'f', i)
        end"""
        keys = ["{a}h0", "{a}l0", "{a}e0", "{a}z0", "{a}x0"]
        self.c.ok("EVAL", fill, len(keys), *keys)
        setup = "setrange {a}s0 9000000 x | xgroup create {a}x0 g 0 | xreadgroup group g ann count 9 streams {a}x0 >"
        self.assertNoErrors(self.c.pipeline(parse(setup)))
        calls = """setbit {a}s0 9 1 | append {a}s0 x | bitfield {a}s0 incrby u8 #7 1 | setrange {a}s0 5 x | expire {a}s0 900
            hset {a}h0 1 x | hdel {a}h0 2 | lpush {a}l0 x | rpop {a}l0 | ltrim {a}l0 1 -2 | lrem {a}l0 0 50 | linsert {a}l0 after 70 x
            sadd {a}e0 x y | spop {a}e0 | sinterstore {a}e1 {a}e0 {a}none | zadd {a}z0 0 x | zpopmin {a}z0 | zremrangebylex {a}z0 [11 [12
            xreadgroup group g bob count 2 streams {a}x0 > | xclaim {a}x0 g bob 0 2-1 | xautoclaim {a}x0 g eve 0 0 count 2 | xack {a}x0 g 1-1
            xgroup create {a}x0 other $ | xdel {a}x0 1-1 | xadd {a}x0 maxlen ~ 9000 * f v | xtrim {a}x0 maxlen 8000 | xlen {a}x0"""
        before = read_state(self.c, False)
        self.assertUndone(self.c(*script_call(IS_REJECTED, parse(calls))))
        self.assertTrue(read_state(self.c, False) == before)

        self.assertError(self.c(*script_call(IS_REJECTED, parse("incr {a}n | del {a}h0"))), REFUSED)
        self.assertEqual(self.c("EXISTS", "{a}n", "{a}h0"), 1)
        self.assertEqual(self.c(*script_call(ENDS_AT_KEY, parse("incr {a}n | del {a}h0"), "b")), [1, 1])
        self.assertEqual(self.c("MGET", "{a}n", "{a}h0", "b"), [b"1", None, b"1"])

    def test_a_loop_is_undone_with_one_copy_of_its_string(self):
        node = self.node_of(b"a")
        self.c.ok("SET", "{a}log", "start")
        before = node.calls("set")
        self.assertUndone(self.c(*script_call(IS_REJECTED, parse("append {a}log x | setrange {a}log 2 yy | setbit {a}log 9999 1") * 100)))
        self.assertLess(node.calls("set") - before, 5)
        self.assertEqual(self.c("GET", "{a}log"), b"start")

    def test_a_loop_of_trims_reads_each_old_entry_once(self):
        """Reading all older entries for each trim would take minutes, so the call would time out."""
        fill = "for i = 1, 50000 do redis.call('XADD', KEYS[1], i .. '-1', 'f', i) end"
        add = "for i = 1, 10000 do redis.call('XADD', ARGV[1], 'MINID', 30000 + i, (50000 + i) .. '-1', 'f', i) end"
        calls = parse("xtrim {a}x minid 40100 | xtrim {a}x minid 40050 | xtrim {a}x minid 40100-2 | xtrim {a}x minid 40100-2 | xlen {a}x")
        self.assertSameReplies(("EVAL", fill, 1, "{a}x"), ("EVAL", add, 1, "a", "{a}x"), script_call(ENDS_AT_KEY, calls), "XRANGE {a}x - + COUNT 1")

    def test_a_long_run_is_not_repeated_for_each_further_key(self):
        node, writes = self.node_of(b"a"), 20000
        script = "for i = 1, ARGV[1] do redis.call('SETNX', '{a}' .. i, i) end for i = 1, 9 do redis.call('INCR', '{b}' .. i) end"
        before = node.calls("setnx")
        self.c.ok("EVAL", script, 1, "a", writes)
        self.assertLessEqual(node.calls("setnx") - before, 3 * writes)
        self.assertEqual(self.c("DBSIZE"), writes + 9)

    def test_an_approximate_trim_keeps_what_one_server_keeps(self):
        add = "for i = 1, 30 do redis.call('XADD', ARGV[1], 'MAXLEN', '~', 120, '*', 'f', string.rep('x', ARGV[2])) end"
        self.assertSameReplies(*[step for size in (1, 900) for step in [("EVAL", add, 1, "a", "{a}x", size), "XLEN {a}x"] * 10])

    @pytest.mark.core
    def test_an_unsupported_call_rejects_the_script_with_nothing_written(self):
        """The script cannot catch the error, and may compute the command's name."""
        calls = ["'SELECT', 7", "'MOVE', KEYS[1], 7", "'COPY', KEYS[1], KEYS[1], 'DB', 7", "'SWAPDB', 0, 7", "'SLOWLOG', 'LEN'"]
        for database in (0, 1, 2):  # the second is distributed, and the third is in one slot
            self.c.ok("SELECT", database)
            for call in [*calls, "ARGV[1], 7", *["'FLUSHALL'"] * (database > 0)]:
                script = "redis.call('INCR', KEYS[1]) redis.pcall(%s) return redis.call('INCR', KEYS[1])" % call
                for _ in range(4):
                    self.assertIn("It has changed nothing.", str(self.c("EVAL", script, 1, "a", "select")), (database, call))
                self.assertIn("It has changed nothing.", str(self.c.pipeline([("MULTI",), ("EVAL", script, 1, "a", "select"), ("EXEC",)])[-1]))
                self.assertEqual(self.c("DBSIZE"), 0)

    def test_a_script_that_could_be_refused_after_a_hop_is_rejected_first(self):
        self.c.ok("SETRANGE", "b", 100000, "x")  # too large for a copy
        late = "redis.call('INCR', KEYS[1]) redis.call('APPEND', ARGV[1], 'x') redis.call(%s, ARGV[2])"
        self.assertError(self.c("EVAL", late % "'SELECT'", 1, "a", "b", 1), REFUSED)
        self.assertEqual(self.c.pipeline([("GET", "a"), ("STRLEN", "b")]), [None, 100001])

        first = "redis.call('SELECT', ARGV[2]) redis.call('INCR', KEYS[1]) return redis.call('APPEND', ARGV[1], 'x')"
        self.assertEqual(self.c("EVAL", first, 1, "a", "b", 0), 100002)
        self.assertIn("Its earlier writes remain.", str(self.c("EVAL", late % "'SEL' .. 'ECT'", 1, "a", "b", 1)))

    def test_the_tokens_holder_may_select_its_own_database(self):
        for database in (0, 1, 2):
            for argument in (database, "'%d'" % database, "ARGV[2]", "tonumber(ARGV[2])"):
                script = NEEDS_TOKEN + "redis.call('SELECT', %s) return redis.call('INCR', 'key1')" % argument
                calls = [("EVAL", script, *keys, "unused", database) for keys in ((0,), (1, "a"))]
                self.assertSameReplies(("SELECT", database), *calls, "WATCH a", *multi(calls[1]), "GET key20")

    def test_the_token_is_refused_wherever_an_unsupported_call_could_follow_a_write(self):
        scripts = [NEEDS_TOKEN + "redis.call('SELECT', %s)" % argument for argument in (7, "ARGV[1]", "0 + 7", "ARGV[2] + 7")]
        scripts += [
            "local function use(n) redis.call('SELECT', n) end " + NEEDS_TOKEN + "use(7)",
            "for _, n in ipairs({ARGV[2], 7}) do redis.call('SELECT', n) " + NEEDS_TOKEN + "end",
            "local n = ARGV[2] repeat redis.call('SELECT', n) " + NEEDS_TOKEN + "n = n + 7 until n > 15",
        ]
        for database in (0, 2):
            self.c.ok("SELECT", database)
            for script in scripts + [NEEDS_TOKEN + "redis.call('FLUSHALL')"] * (database > 0):
                for keys in ((0,), (1, "a")):
                    self.assertRegex(str(self.c("EVAL", script, *keys, 7, database)), "Nothing was changed|It has changed nothing", script)
                    self.assertEqual(self.c("DBSIZE"), 0)

    def test_a_script_that_is_stopped_keeps_its_deferred_writes_too(self):
        pushes = "for i = 1, 10 do redis.call('RPUSH', 'b', i) redis.call('RPUSH', 'c', i) end "
        for count, call in enumerate(("'SEL' .. 'ECT', 7", "'GET', 'keyway:' .. '{a}x'"), 1):
            reply = self.c("EVAL", NEEDS_TOKEN + pushes + "redis.call(%s)" % call, 1, "a")
            self.assertIn("Its earlier writes remain.", str(reply))
            self.assertEqual(self.c.pipeline([("LLEN", "b"), ("LLEN", "c")]), [10 * count] * 2)

    def test_a_small_hash_keeps_the_order_of_its_fields(self):
        for write in ("'HDEL', '{a}hash', field", "'HSET', '{a}hash', field, string.rep('x', 99)"):
            script = "for _, field in ipairs(redis.call('HKEYS', '{a}hash')) do redis.call(%s) redis.call('RPUSH', 'b', field) end" % write
            self.assertSameReplies(("HSET", "{a}hash", *range(40)), ("EVAL", script, 1, "a"), "LRANGE b 0 -1")

    @pytest.mark.core
    def test_a_scripts_own_error_keeps_its_writes(self):
        script = "redis.call('INCR', KEYS[1]) redis.call('INCR', ARGV[1]) redis.call('LPUSH', KEYS[1], 1)"
        self.assertSameReplies(*[("EVAL", script, 1, "a", key) for key in ("{a}near", "b")] * 4, "MGET a {a}near b")

    def test_a_function_with_a_hash_tag_reaches_any_key(self):
        library = "#!lua name=undo\nredis.register_function('pay', function(KEYS, ARGV) %s end)" % TRANSFER
        self.assertSameReplies(("FUNCTION", "LOAD", "REPLACE", library), *["FCALL pay 1 {a}ann b"] * 4, "MGET {a}ann b")

    @pytest.mark.core
    def test_a_fenced_script_is_undone_if_it_needs_another_shard(self):
        fenced = ("FENCED", "job", self.c.ok("LOCK", "ACQUIRE", "job", "OWNER", "me", "PX", 600000))
        self.assertEqual(self.c(*fenced, "EVAL", TRANSFER, 1, "{a}ann", "{a}bob"), 1)
        for script in (TRANSFER, *["redis.call('DECR', KEYS[1]) redis.pcall(%s)" % call for call in ("'SELECT', 1", "'FLUSHDB'")]):
            self.assertIn("It has changed nothing.", str(self.c(*fenced, "EVAL", script, 1, "{a}ann", "b")), script)
        without_keys = ("EVAL", "redis.call('INCR', '{a}bob') return redis.call('INCR', ARGV[1])", 0)
        replies = self.c.pipeline([("MULTI",), (*fenced, "INCR", "{a}n"), (*without_keys, "b"), (*without_keys, "{a}n"), ("EXEC",)])[-1]
        self.assertError(replies[1], "CROSSSLOT The script accessed 'b'")
        self.assertEqual((replies[0], replies[2]), (1, 2))
        self.assertEqual(self.c("MGET", "{a}ann", "{a}bob", "b"), [b"-1", b"2", None])

    def test_the_commands_of_a_transaction_are_undone_with_its_script(self):
        before = ("RPOP {a}list", "INCR {a}n", "SADD {a}set x", "PUBLISH channel x", "RENAME {a}n {a}m")
        self.assertSameReplies("RPUSH {a}list 1 2 3", *multi(*before, ("EVAL", TRANSFER, 1, "a", "b")), "LLEN {a}list", "MGET a b {a}m")

    @pytest.mark.core
    def test_subscribers_see_nothing_of_an_undone_run(self):
        self.configure(self.proxy, "notify-keyspace-events", "EA")
        self.configure(self.reference, "notify-keyspace-events", "EA")
        logs = [EventLog(self, server) for server in (self.proxy, self.reference)]
        subscriber = self.client()
        subscriber.ok("SUBSCRIBE", "channel")
        calls = parse("rpush {a}list 1 | set {a}s 1 | del {a}s | publish channel run")
        for count in range(1, 5):
            self.assertUndone(self.c(*script_call(IS_REJECTED, calls)))
            for server in (self.c, self.reference):
                self.assertEqual(server(*script_call(ENDS_AT_KEY, calls, "b"))[0], count)
            self.assertEqual(logs[0].take(), logs[1].take())
        self.c.ok(*script_call(ENDS_AT_KEY, parse("publish channel end")))
        self.assertEqual([subscriber.read()[2] for _ in range(5)], [b"run"] * 4 + [b"end"])

    def test_only_the_real_expirations_of_an_undone_run_are_reported(self):
        """The servers can also report an expiration if a command sets a time that has passed."""
        self.configure(self.proxy, "notify-keyspace-events", "EA")
        self.configure(self.reference, "notify-keyspace-events", "EA")
        logs = [EventLog(self, server) for server in (self.proxy, self.reference)]
        calls = parse("expire {a}1 0 | set {a}2 x pxat 1 | getex {a}3 exat 1 | set {a}4 x | pexpireat {a}4 1 | hexpire {a}h 0 fields 1 f")
        for server, log in zip((self.c, self.reference), logs, strict=True):
            for setup in parse("mset {a}1 x {a}2 x {a}3 x | hset {a}h f x"):
                server(*setup)
            log.take()
        self.assertUndone(self.c(*script_call(IS_REJECTED, calls)))
        self.assertEqual(logs[0].take(), {})
        for server in (self.c, self.reference):
            server(*script_call(ENDS_AT_KEY, calls, "b"))
            self.assertEqual(server("EXISTS", "{a}2"), 0)
        self.assertEqual(logs[0].take(), logs[1].take())

        node = self.node_of(b"a")
        node("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        self.addCleanup(node, "DEBUG", "SET-ACTIVE-EXPIRE", 1)
        self.c.ok("SET", "{a}old", "x", "PX", 1)
        expired_ms = time.time() * 1000 + 2
        harness.wait_until(lambda: time.time() * 1000 > expired_ms, what="the expiry time")
        self.assertUndone(self.c(*script_call(IS_REJECTED, parse("incr {a}n | expire {a}old 0"))))
        self.assertEqual(logs[0].take(), {b"{a}old": ["set", "expire", "expired"]})

    @pytest.mark.core
    def test_opposite_transfers_lose_nothing(self):
        """With hashes that are too large to copy, the scripts take turns with the token."""
        for key in ("a", "b"):
            self.c.ok("HSET", "{%s}large" % key, *range(2000))
        large = "redis.call('HINCRBY', KEYS[1], 'n', -1) return redis.call('HINCRBY', ARGV[1], 'n', 1)"
        replies = []

        def pay(client, source, target):
            for script, pattern in ((TRANSFER, "%s"), (large, "{%s}large")):
                replies.extend(client("EVAL", script, 1, pattern % source, pattern % key) for key in [source] * WARM_UP_CALLS + [target] * 30)

        threads = [threading.Thread(target=pay, args=(self.client(), *keys)) for keys in ("ab", "ba", "ab", "ba")]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(len(replies), 4 * 2 * (WARM_UP_CALLS + 30))
        self.assertNoErrors(replies)
        self.assertEqual(self.c.pipeline([("GET", "a"), ("GET", "b"), ("HGET", "{a}large", "n"), ("HGET", "{b}large", "n")]), [b"0"] * 4)
