"""Scripts and functions whose keys are on different shards behave as they do on one plain server."""

import pytest

import harness
from cross_slot_comparison import TRANSFER, WARM_UP_CALLS, ComparisonTest, multi, to_argv
from harness import wait_until

LIBRARY = """#!lua name=bank
redis.register_function('pay', function(keys, args) redis.call('DECRBY', keys[1], args[1]) return redis.call('INCRBY', keys[2], args[1]) end)
redis.register_function('far', function() return redis.call('MGET', 'a', 'b') end)
redis.register_function{function_name='both', flags={'no-writes'}, callback=function(keys) return redis.call('MGET', unpack(keys)) end}"""

UNDECLARED = "redis.call('INCR', KEYS[1]) return {redis.call('INCR', ARGV[1]), redis.call('INCR', KEYS[1])}"
DELETE_BY_PATTERN = "local keys = redis.call('KEYS', ARGV[1]) return #keys > 0 and redis.call('DEL', unpack(keys))"
DELETE_BY_SCAN = """
local cursor, deleted = '0', 0
repeat
    local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1], 'COUNT', 7)
    for _, key in ipairs(page[2]) do deleted = deleted + redis.call('DEL', key) end
    cursor = page[1]
until cursor == '0'
return deleted"""


def using_all_keys(script):
    """Returns a script with the same effects and line numbers that runs cross-slot even if it ignores a key."""
    start = script.find("\n") + 1 if script.startswith("#!") else 0
    return script[:start] + "if false then redis.call('EXISTS', unpack(KEYS)) end " + script[start:]


class Scripts(ComparisonTest):
    SHARED_SETTINGS = {"databases-spread": 1}

    def assertSameInEveryStage(self, setup, scripts):
        """Runs each script with the keys a and b, as a new script, embedded in the runtime, and inside MULTI."""
        calls = [("EVAL", using_all_keys(script), 2, "a", "b") for script in scripts]
        self.assertSameReplies(*setup, *[step for call in calls for step in (call, call, call, *multi("GET c", call))])

    def forwarded(self, script, *arguments):
        """Returns a copy of the script that has run on one shard often enough to be forwarded without a coordinator."""
        Scripts.copies = getattr(Scripts, "copies", 0) + 1
        script += " -- %d" % Scripts.copies
        self.c.pipeline([("EVAL", script, 1, "{a}warm-up", *arguments)] * WARM_UP_CALLS)
        return script

    # ---- Undeclared keys

    @pytest.mark.core
    def test_a_new_script_with_undeclared_keys(self):
        script = "redis.call('INCR', 'a') redis.call('INCR', 'b') return redis.call('INCR', ARGV[1])"
        self.assertSameReplies(
            ("EVAL", UNDECLARED, 1, "a", "b"), ("EVAL", UNDECLARED, 2, "a", "c", "b"), ("EVAL", UNDECLARED, 2, "a", "b", "{b}x"),
            ("EVAL", script, 0, "c"), ("EVAL", script, 1, "b", "c"), *multi(("EVAL", script, 1, "a", "d")), "MGET a b c d {b}x",
        )  # fmt: skip

    @pytest.mark.core
    @pytest.mark.long
    def test_a_forwarded_script_reaches_another_shard(self):
        read_first = "local n = redis.call('GET', ARGV[1]) redis.call('INCR', KEYS[1]) return {n, redis.call('INCR', ARGV[1])}"
        for resp in (2, 3):
            for script in (UNDECLARED, read_first):
                for form in ("alone", "pipeline", "multi"):
                    call = ("EVAL", self.forwarded(script, "{a}local"), 1, "a")
                    local, remote = (*call, "{a}local"), (*call, "b")
                    steps = {
                        "alone": [remote],
                        "pipeline": [local, remote, "GET a", local, "INCR a", remote, remote, "GET a", local],
                        "multi": multi("INCR a", local, remote, "GET a"),
                    }[form]
                    with self.both(resp) as clients:
                        got, want = [c.pipeline([to_argv(step) for step in steps]) + [c("MGET", "a", "b")] for c in clients]
                    self.assertEqual(got, want, (resp, script, form))

    def test_a_pipelined_command_sees_the_writes_of_a_forwarded_script(self):
        script = self.forwarded(UNDECLARED, "{a}local")
        self.assertEqual(self.c.pipeline([("EVAL", script, 1, "a", "b"), ("GET", "a")]), [[1, 2], b"2"])

    def test_keys_from_nondeterministic_values(self):
        self.c.ok("SADD", "a", *range(100))
        for expression in ("redis.call('SPOP', KEYS[1])", "redis.call('SRANDMEMBER', KEYS[1])", "redis.call('TIME')[2]", "math.random(1e9)"):
            script = """
                local names = {}
                for i = 1, 6 do
                    names[i] = 'key:' .. i .. ':' .. %s
                    redis.call('INCR', names[i])
                end
                return names""" % expression
            for _ in range(3):
                names = self.c.ok("EVAL", script, 1, "a")
                self.assertEqual(sorted(self.c("KEYS", "key:*")), sorted(names))
                self.assertEqual(self.c("MGET", *names), [b"1"] * 6)
                self.c.ok("DEL", *names)
        self.assertEqual(self.c("SCARD", "a"), 100 - 3 * 6)

    def test_a_script_publishes_once(self):
        listener = self.client()
        listener("SUBSCRIBE", "news")
        for arg in ("first", "last"):
            self.c.ok("EVAL", "redis.call('PUBLISH', 'news', ARGV[1]) redis.call('INCR', 'a') redis.call('INCR', 'b')", 0, arg)
        self.assertEqual([message[2] for message in listener.read_n(2)], [b"first", b"last"])

    def test_a_loop_that_moves_elements(self):
        script = "for i = 1, 50 do redis.call('RPUSH', KEYS[2], redis.call('LPOP', KEYS[1]), i) end return redis.call('LLEN', KEYS[ARGV[1] + 0])"
        self.assertSameReplies(("RPUSH", "a", *range(120)), *[("EVAL", script, 2, "a", "b", i) for i in (1, 2, 1)], "LRANGE b 0 -1")

    # ---- Commands for the entire database

    @pytest.mark.core
    def test_a_script_that_only_mentions_database_commands(self):
        script = """
            redis.call('INCR', KEYS[1])
            if ARGV[2] then redis.call('KEYS', '*') redis.call('SCAN', 0) redis.call('INFO') redis.call('DBSIZE') end
            return redis.call('INCR', ARGV[1])"""
        self.assertSameReplies(*[("EVAL", script, 1, "a", key) for key in ["{a}x"] * WARM_UP_CALLS + ["b", "c"]], "MGET a b c")

    def test_a_dispatcher_script_whose_only_declared_key_is_a_prefix(self):
        """Dramatiq's broker works this way. It calls KEYS only for occasional maintenance, after it has written."""
        script = """
            local action, job = ARGV[1], ARGV[2]
            redis.call('incr', KEYS[1] .. ':calls')
            if action == 'inspect' then return #redis.call('keys', KEYS[1] .. ':*') end
            if action == 'put' then redis.call('hset', KEYS[1] .. ':bodies', job, 'x') return redis.call('rpush', KEYS[1] .. ':ready', job) end
            job = redis.call('lpop', KEYS[1] .. ':ready')
            return {job, redis.call('sadd', KEYS[1] .. ':taken', job), redis.call('hget', KEYS[1] .. ':bodies', job)}"""
        actions = ["put"] * WARM_UP_CALLS + ["take", "inspect", "take"]
        self.assertSameReplies(*[("EVAL", script, 1, "jobs", action, job) for job, action in enumerate(actions)], "GET jobs:calls")

    @pytest.mark.core
    def test_a_script_that_calls_database_commands(self):
        self.assertSameInEveryStage(["MSET a 1 b 1 c 1 d 1"], [
            "redis.call('INCR', KEYS[1]) local keys = redis.call('KEYS', '*') table.sort(keys) return keys",
            "redis.call('INCR', KEYS[2]) return {redis.call('DBSIZE'), redis.call('KEYS', 'c'), redis.call('EXISTS', redis.call('RANDOMKEY'))}",
            "local n, cursor = 0, '0' repeat local page = redis.call('SCAN', cursor) n, cursor = n + #page[2], page[1] until cursor == '0' return n",
            "redis.call('INCR', KEYS[1]) return {string.match(redis.call('INFO', 'server'), 'redis_version:%S+'), redis.call('INCR', KEYS[2])}",
            "return {redis.pcall('KEYS'), redis.pcall('SCAN', 'x'), redis.pcall('SCAN', 0, 'COUNT'), redis.pcall('DBSIZE', 1), redis.pcall('FLUSHDB', 1)}",
        ])  # fmt: skip

    @pytest.mark.core
    @pytest.mark.long
    def test_deleting_leaves_other_databases_alone(self):
        """Database 1 is spread across the shards, and database 2 is in one slot."""
        fill = [step for db in (2, 1, 0) for step in (("SELECT", db), ("MSET", *[arg for i in range(12) for arg in ("k%d" % i, db)]))]
        sizes = [step for db in (2, 1, 0) for step in (("SELECT", db), "DBSIZE")]
        flush = "return redis.call('FLUSHDB')"
        for db, call in (
            (0, (flush, 0)), (0, (flush, 1, "a")), (0, (DELETE_BY_PATTERN, 0, "*")), (0, (DELETE_BY_PATTERN, 1, "a", "*1*")),
            (0, (DELETE_BY_SCAN, 0, "*")), (1, (DELETE_BY_PATTERN, 1, "a", "*")), (1, (DELETE_BY_SCAN, 1, "a", "*")),
        ):  # fmt: skip
            self.assertSameReplies(*fill, ("SELECT", db), ("EVAL", *call), *sizes)

    # ---- Sandbox, errors and conversions

    @pytest.mark.core
    def test_error_messages(self):
        self.assertSameInEveryStage(["SET a 1", "RPUSH b x"], [
            "\nredis.call('GET', KEYS[2])\nreturn 1", "redis.call('INCR', KEYS[1])\n\nreturn redis.call('GET', KEYS[2])", "error('x')", "error({err='MINE x'})",
            "error('x', 0)", "\nlocal t = nil; return t.x", "return +", "return redis.call('nosuch')", "return redis.call()",
            "return redis.call('GET')", "return redis.call('GET', {})", "return redis.pcall('GET', KEYS[2])", "return {pcall(redis.call, 'GET', KEYS[2])}",
            "local ok, e = pcall(redis.call, 'GET', KEYS[2]) error(e)", "return {xpcall(function() redis.call('GET', KEYS[2]) end, function(e) return type(e) end)}",
            "return redis.error_reply('BUSY x')", "return {err='LOCKED 1 x'}", "return {err='MOVED 1 x:1'}", "return {err='KWRESTART'}", "return redis.call('MULTI')",
            "return redis.call('RENAME', 'none', KEYS[2])", "#!lua flags=no-writes\nreturn redis.call('DEL', KEYS[2])",
            "#!lua flags=nosuch\nreturn 1", "#!lua\nerror('x')", "return 1 end, function() return 2",
        ])  # fmt: skip
        self.assertSameReplies(("EVAL_RO", TRANSFER, 2, "a", "b", 1), ("EVAL_RO", using_all_keys("#!lua\nreturn 1"), 2, "a", "b"))
        self.assertError(self.c("EVALSHA", "f" * 40, 2, "a", "b"), "NOSCRIPT")

    def test_a_shebang_can_have_tabs_and_a_windows_line_ending(self):
        lines = ["#!lua\r\n", "#!lua flags=allow-oom\r\n", "#!lua\tflags=no-writes \r\n"]
        self.assertSameInEveryStage([], [line + "return redis.call('INCR', KEYS[2])" for line in lines])

    def test_a_caught_call_with_an_invalid_argument(self):
        """The fast path and the full runtime must give such a call the same position in the journal."""
        self.assertSameInEveryStage([], [
            "return {redis.pcall('DEL', KEYS[2], nil), redis.call('INCR', KEYS[1])}",
            "return {redis.pcall('MSET', KEYS[1], {}), redis.call('MSET', KEYS[1], 1), redis.call('INCR', KEYS[2])}",
        ])  # fmt: skip

    def test_sandbox(self):
        self.assertSameInEveryStage(["MSET a 1 b 1"], [
            "x = 1", "return x", "return request", "return EMBEDDED", "return debug", "redis.call = 1", "redis.x = 1", "math.pi = 3", "_G.x = 1", "string.x = 1",
            "return {KEYS, ARGV, _G.KEYS}", "KEYS[1] = 'c' return redis.call('INCR', KEYS[1])", "-- empty", "return redis.sha1hex('')",
            "return {redis.LOG_WARNING, redis.REPL_ALL, redis.REDIS_VERSION, math.floor(2.5)}", "math.randomseed(7) return {math.random(99), redis.call('INCR', KEYS[2]), math.random(99)}",
            "redis.call('INCR', KEYS[1]) return {pcall(redis.call, 'INCR', KEYS[2])}", "redis.call('INCR', KEYS[1]) return {xpcall(function() return redis.call('INCR', KEYS[2]) end, tostring)}",
            "redis.call('INCR', KEYS[1]) return {coroutine.resume(coroutine.create(function() return redis.call('INCR', KEYS[2]) end))}",
            "redis.call('INCR', KEYS[1]) return coroutine.wrap(function() return redis.call('INCR', KEYS[2]) end)()",
            "redis.call('INCR', KEYS[1]) return loadstring('return redis.call(\"INCR\", KEYS[2])')()",
            "redis.call('INCR', KEYS[1]) return {_G._G.redis.call('INCR', KEYS[2]), _G.xpcall(function() return redis.call('INCR', 'c') end, tostring)}",
            "redis.call('INCR', KEYS[1]) return (rawget(_G, 'server') or redis).call('INCR', KEYS[2])",
            "redis.call('INCR', KEYS[1]) local _, f = pcall(function() return getfenv end) return (type(f) == 'function' and f(0) or _G).redis.call('INCR', KEYS[2])",
            "return {getmetatable(redis) and 1 or 0, getmetatable(math) and 1 or 0}",
        ])  # fmt: skip

    def test_scripts_cannot_administer_a_node(self):
        for command in ("CONFIG GET port", "ACL LIST", "CLUSTER FORGET x", "DEBUG SLEEP 0", "KW.ENTER", "kw.slots 0"):
            for function in ("call", "pcall"):
                self.assertError(self.c("EVAL", "return redis.%s(unpack(ARGV))" % function, 2, "a", "b", *to_argv(command)), ("ERR", "NOPERM"))

    @pytest.mark.core
    def test_type_conversions(self):
        hop = "redis.call('INCR', 'c') "
        self.assertSameInEveryStage(["HSET a f 1", "ZADD b 1.5 m inf n"], [hop + script for script in (
            "return {1, 2.9, 'x', true, false, {}, {ok='fine'}, {err='bad'}, nil, 1}", "return nil", "return false", "return true", "return 2^63", "return 'x', 'y'",
            "return {{double=1.5}, {map={k=1}}, {set={k=true}}, {big_number='123'}, {verbatim_string={format='txt', string='x'}}}",
            "redis.setresp(3) return {redis.call('HGETALL', KEYS[1]), redis.call('ZSCORE', KEYS[2], 'n'), redis.call('ZRANGE', KEYS[2], 0, -1, 'WITHSCORES')}",
            "redis.setresp(3) return {type(redis.call('GET', 'none')), redis.call('MGET', 'c', 'none', 'c'), type(redis.call('LMOVE', 'none', 'x', 'LEFT', 'LEFT'))}",
            "redis.setresp(3) return redis.call('ZUNION', 2, KEYS[2], 'none', 'WITHSCORES')",
            "redis.call('HSET', KEYS[1], 'f', 0.1) redis.call('MSET', 'x', 0.1, 'y', 1e17) return {redis.call('HGET', KEYS[1], 'f'), redis.call('MGET', 'x', 'y')}",
            "local t = {} for i = 1, 30 do t = {t} end redis.call('EXISTS', KEYS[2]) return t",
        )])  # fmt: skip
        self.assertSameReplies(*[("EVAL", hop + "redis.setresp(3) return {true, false}", 2, "a", "b")] * 3)

    def test_forwarded_scripts(self):
        prefix = "local call = redis.call call('INCR', KEYS[1]) "
        for script in (
            "return {true, false}", "redis.setresp(3) return {true, false}", "\nreturn call('HGET', KEYS[1], 'f')", "\n\ncall('HGET', KEYS[1], 'f')", "error('x')",
            "return {KEYS, ARGV}", "return {err='KWSUSPENDED x'}", "return {err='NOSCRIPT x'}", "return {err='TRYAGAIN x'}",
            "return {err='KWRESTART'}", "return {err='KWRESTART x'}",
        ):  # fmt: skip
            self.assertSameReplies(("EVAL", self.forwarded(prefix + script), 1, "a", "x"), "GET a")

    def test_slots_on_one_shard(self):
        self.assertSameReplies(
            ("EVAL", TRANSFER, 2, "b", "f", 3), ("EVAL", "return {KEYS, ARGV}", 2, "b", "f", "x", ""), ("EVAL", "\n" + TRANSFER, 2, "b", "f", "x"),
            ("EVAL_RO", TRANSFER, 2, "b", "f", 1), ("EVAL", "return redis.call('RENAME', KEYS[1], KEYS[2])", 2, "b", "f"), "MGET b f",
        )  # fmt: skip

    def test_functions(self):
        self.assertSameReplies(
            ("FUNCTION", "LOAD", "REPLACE", LIBRARY), "FCALL pay 2 a b 7", "FCALL_RO both 3 a b c", "FCALL_RO pay 2 a b 1", "FCALL none 2 a b",
            *multi("FCALL both 1 a", "FCALL pay 2 b c 1"), "FCALL far 1 c",
        )  # fmt: skip

    def test_undeclared_keys_that_look_declared(self):
        library = """#!lua name=shadows
local function credit(keys) return redis.call('INCR', keys[1]) end
redis.register_function('shadows', function(keys, args) redis.call('DECR', keys[1]) return credit(args) end)"""
        script = "local key, t = KEYS[1], {} redis.call('DECR', key) key, t.x = ARGV[1], 1 return redis.call('INCR', key)"
        self.assertSameReplies(("FUNCTION", "LOAD", "REPLACE", library), "FCALL shadows 1 a b", ("EVAL", script, 1, "a", "b"), "MGET a b")

    def test_function_error_messages(self):
        """txn/errors.lua must recognize the function wrapper to report the function's name and line."""
        library = """#!lua name=failing
redis.register_function('bad_call', function(keys)
    redis.call('GET', keys[1])
    redis.call('GET', keys[2])
end)
redis.register_function('raises', function() error('x') end)"""
        self.assertSameReplies(("FUNCTION", "LOAD", "REPLACE", library), "RPUSH b x", "FCALL bad_call 2 a b", "FCALL raises 2 a b")
        self.assertIn("on @user_function:4.", self.c("FCALL", "bad_call", 2, "a", "b").text)

    def test_a_looping_script_can_be_killed(self):
        for node in self.cluster.nodes:
            self.configure(node, "busy-reply-threshold", 20)
        # A proxy retries BUSY for a while. Other proxies also keep these requests from queuing behind the script.
        impatient, killer = self.start_proxy({**self.DIRECTIVES, "request-timeout": 200}).client(), self.start_proxy(self.DIRECTIVES).client()
        self.addCleanup(impatient.close)
        self.addCleanup(killer.close)
        self.addCleanup(killer, "SCRIPT", "KILL")
        for c in (impatient, killer):
            wait_until(lambda: c.ok("MGET", "a", "b", "c"), 10, "the proxy to connect")

        def gets_busy(command):
            try:
                impatient.ok(*command)
            except harness.ReplyError as error:
                if error.code == "BUSY":
                    return True
                raise

        # A command with two keys does not run on a copy, so the loop runs on their shard.
        loop = "redis.call('GET', KEYS[1]) redis.call('EXISTS', KEYS[{0}], KEYS[{0}]) for _ = 1, 2e9 do end redis.call('DEL', unpack(KEYS))".format
        for command, script, busy_key in (("EVAL_RO", loop(2), "b"), ("EVAL", loop(1), "a"), ("EVAL", loop(2), "b")):
            with self.node_of(busy_key).client() as direct:
                self.c.cmd(command, script, 2, "a", "b")
                wait_until(lambda: direct("PING") != b"PONG", 10, "the node to be busy")
            # A script that may write holds locks, which another cross-slot command would wait for.
            for other in [("GET", busy_key)] + [("LCS", "a", "b")] * (command == "EVAL_RO"):
                wait_until(lambda: gets_busy(other), 10, "another client to get BUSY")
            self.assertEqual(killer("SCRIPT", "KILL"), b"OK", (command, script))
            self.assertError(self.c.read(), "ERR Script killed by user")
            self.assertEqual(self.c("MSETNX", "a", 1, "b", 1) + self.c("DEL", "a", "b"), 3)

    # ---- Users, families and databases

    def test_restricted_user(self):
        self.c.ok("ACL", "SETUSER", "ann", "on", "nopass", "~a", "~b", "%R~c", "+@all", "-del")
        self.addCleanup(self.c.ok, "ACL", "DELUSER", "ann")
        ann = self.client()
        ann.ok("AUTH", "ann", "")
        script = "redis.call('INCR', KEYS[1]) return redis.call(unpack(ARGV))"
        for call in range(WARM_UP_CALLS):
            ann.ok("EVAL", script, 1, "a", "GET", "a")
        for call in range(3):
            self.assertEqual(ann("EVAL", script, 1, "a", "INCR", "b"), 2 * call + 1)
            self.assertEqual(ann("EVAL", TRANSFER, 2, "a", "b", 1), 2 * call + 2)
            self.assertIsNone(ann("EVAL", script, 2, "a", "b", "GET", "c"))
            for command in ("INCR c", "GET d", "DEL b", "RENAME b d", "MGET a d"):
                self.assertError(ann("EVAL", script, 2, "a", "b", *to_argv(command)), "ERR The user executing the script")
            self.assertError(ann("EVAL", script, 2, "a", "b", *to_argv("SORT a BY d*")), "ERR BY option of SORT denied")
            self.assertError(ann("EVAL", TRANSFER, 2, "a", "d", 1), "NOPERM")
        self.assertEqual(self.c("MGET", "b", "c", "d"), [b"6", None, None])

    def test_families(self):
        self.c.ok("KEYWAY", "FAMILY", "SET", "q", "q:{*}:*")
        self.addCleanup(self.client().ok, "KEYWAY", "FAMILY", "DEL", "q", "FORCE")
        self.assertSameReplies(
            "RPUSH q:b:l 1 2 3 4", "LMPOP 2 q:a:l q:b:l LEFT", "BLPOP q:a:l q:b:l 0", *multi("INCR c", "LMPOP 1 q:b:l LEFT"),
            ("EVAL", "redis.call('RENAME', KEYS[1], KEYS[2] .. 'x') return KEYS", 2, "q:b:l", "q:a:l"), "KEYS q*", "LRANGE q:a:lx 0 -1",
            ("EVAL", "return redis.call('KEYS', 'q*')", 1, "q:a:l"), "XADD q:a:s 1 f v", "XADD q:b:s 1 f v", "XREAD STREAMS q:a:s q:b:s 0 0",
            *[("EVAL", UNDECLARED, 1, "q:a:n", key) for key in ["q:a:m"] * WARM_UP_CALLS + ["q:b:n", "c"]], "MGET q:a:n q:b:n c",
        )  # fmt: skip

    def test_spread_database(self):
        self.assertSameReplies(
            "SELECT 1", ("EVAL", TRANSFER, 2, "{a}", "{b}", 1), *[("EVAL", UNDECLARED, 1, "{a}", key) for key in ["{a}x"] * WARM_UP_CALLS + ["{b}", "{c}"]],
            "MGET {a} {b} {c}", "RPUSH {b}l 1 2 3", "BLPOP {a}l {b}l 0", *multi("LMPOP 2 {a}l {b}l LEFT", "RENAME {b}l {c}l"),
            ("EVAL", "return {KEYS, redis.call('LMPOP', 2, KEYS[1], KEYS[2], 'LEFT'), redis.call('DBSIZE')}", 2, "{a}l", "{c}l"),
            "XADD {a}s 1 f v", "XADD {b}s 1 f v", "XREAD STREAMS {a}s {b}s 0 0", "XREADGROUP GROUP g c STREAMS {a}s {b}s > >", "SELECT 0", "DBSIZE",
        )  # fmt: skip


class ScriptsOnValkey(ComparisonTest):
    @classmethod
    def setUpClass(cls):
        cls.PROGRAM = harness.newer_server("valkey-9.1")
        super().setUpClass()

    def test_clusterscan_is_rejected_even_if_its_name_is_computed(self):
        self.assertIn("Use SCAN", str(self.c("EVAL", "return redis.call(ARGV[1], 0)", 0, "CLUSTERSCAN")))
