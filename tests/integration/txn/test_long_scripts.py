"""A script with many hops continues as a coroutine on each node (lua/scripts/txn/runner.lua), and behaves as on one plain server."""

import pytest

from cross_slot_comparison import ComparisonTest, multi
from harness import wait_until

# Each step needs the previous reply from the other shard, so nothing can be prefetched. SPOP cannot run on a copy.
STEP = "redis.pcall('SPOP', KEYS[1]) redis.pcall('SPOP', KEYS[2]) "
STEP += "local function step(i) return redis.call('INCRBY', KEYS[2], redis.call('INCRBY', KEYS[1], i) % 7) end local n = 0 "
WARM = STEP + "for i = 1, 40 do step(i) end "  # the rest runs in the runner
MOVE = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[2], '*', 'id', redis.call('SPOP', KEYS[1])) end return 1"
LIBRARY = "#!lua name=mine\nredis.register_function('long', function(KEYS, ARGV) %s return n end)" % (
    STEP + "for i = 1, ARGV[1] do n = n + step(i) end"
)
STEPS = 300
MAX_COMMANDS_PER_STEP = 50

# The loops make STEPS steps, and have the arguments 1 to STEPS.
LOOPS = {
    "plain": STEP + "for i = 1, #ARGV do n = n + step(ARGV[i]) end return n",
    "starts on copies": "local n = 0 for i = 1, #ARGV do n = redis.call('INCRBY', KEYS[2], redis.call('INCR', KEYS[1])) end return n",
    "pcall": STEP + "for i = 1, #ARGV do local _, v = pcall(function() step(i) error({err = 'E' .. i}) end) n = n + #v end return n",
    "xpcall": STEP + "for i = 1, #ARGV do local _, v = xpcall(function() return step(i) end, tostring) n = n + v end return n",
    "coroutine": STEP
    + "local next_step = coroutine.wrap(function() for i = 1, #ARGV do coroutine.yield(step(i)) end end) "
    + "for _ = 1, #ARGV do n = n + next_step() end return n",
    "seeded": STEP + "math.randomseed(-7) for _ = 1, #ARGV do n = n + step(math.random(-5, 1000) + math.random(9)) end return n",
    "unused time": STEP + "local start = redis.call('TIME') for i = 1, #ARGV do n = n + step(i) end return n + #start",
    "resp3": STEP + "redis.setresp(3) for i = 1, #ARGV do step(i) end return {redis.call('HGETALL', 'c'), true, false}",
    "computed keys": "for _, id in ipairs(ARGV) do redis.call('SET', 'inbox:' .. id, id, 'EX', 300) end return redis.call('GET', 'inbox:9')",
    "deferred pushes": STEP + "for i = 1, #ARGV do if i < 25 then redis.call('RPUSH', 'c', i) end step(i) end return redis.call('LRANGE', 'c', 0, -1)",
    "only reads": "local n = 0 for _ = 1, #ARGV do n = n + #(redis.call('SRANDMEMBER', KEYS[1]) or redis.call('SRANDMEMBER', KEYS[2]) or 'x') end return n",
}
# These end a long script. They use what the runner has to imitate.
ENDINGS = (
    "return redis.call('LPUSH', KEYS[1], 1)",
    "\n\nlocal reply = redis.call('LPUSH', KEYS[1], 1)",
    "\nerror('broken')",
    "\nreturn nil + 1",
    "return redis.error_reply('MINE no')",
    "return {pcall(redis.call, 'LPUSH', KEYS[1], 1)}",
    "return {pcall(error, 'text', 2)}",
    "return {pcall(function() error('text') end)}",
    "return {xpcall(function() step(1) error({}) end, type)}",
    "return {pcall(coroutine.yield)}",
    "return {pcall(nil)}",
    "return {tostring(coroutine.running()), tostring(select(2, pcall(coroutine.running)))}",
    "return {redis.replicate_commands(), redis.sha1hex(''), cjson.encode({1})}",
    "return loadstring('return redis.call(\"INCR\", KEYS[1]) + redis.call(\"INCR\", KEYS[2])')()",
    "string.gsub('xxxxx', '.', function() n = n + step(1) end) for i = 1, 5 do n = n + step(i) end return n",
    "local ids = {3, 1, 2} table.sort(ids, function(x, y) pcall(step, 1) return x < y end) return {ids, step(1)}",
    "for i = 1, 9 do redis.call('RPUSH', 'c', i) redis.call('LMOVE', 'c', 'f', 'LEFT', 'RIGHT') end return redis.call('LRANGE', 'f', 0, -1)",
    "for i = 1, 9 do redis.call('MSET', KEYS[1], i, KEYS[2], i, 'c', i) n = n + step(i) end return {n, redis.call('DEL', 'a', 'b', 'c')}",
)


@pytest.mark.ci
class LongScripts(ComparisonTest):
    def commands(self):
        """Counts the nodes' commands, without those that the proxy and the metadata service send on timers."""
        names = ("fcall", "evalsha", "kw.step", "kw.hop", "kw.call", "kw.call_ro", "memory|usage", "incrby", "set", "spop", "xadd")
        return sum(node.calls(name) for node in self.cluster.nodes for name in names)

    def assertLinear(self, client, *command, steps=STEPS):
        before = self.commands()
        reply = client(*command)
        self.assertLess(self.commands() - before, MAX_COMMANDS_PER_STEP * steps)
        return reply

    def runners(self):
        return [node for node in self.cluster.nodes if node("FUNCTION", "LIST", "LIBRARYNAME", "keyway_run_hops_*")]

    @pytest.mark.core
    @pytest.mark.long
    def test_loops_are_linear(self):
        for name, script in LOOPS.items():
            with self.subTest(name), self.both(3) as (proxy, plain):
                command = ("EVAL", script, 2, "a", "b", *range(1, STEPS + 1))
                self.assertEqual(self.assertLinear(proxy, *command), plain(*command))
                self.assertEqual(proxy("MGET", "a", "b"), plain("MGET", "a", "b"))

    def test_a_script_ends_as_on_one_server(self):
        for ending in ENDINGS[1:]:
            with self.subTest(ending):
                before = self.node_of(b"a").calls("fcall")
                self.assertSameReplies(("EVAL", WARM + ending, 2, "a", "b"), "MGET a b")
                self.assertGreater(self.node_of(b"a").calls("fcall"), before)
        self.assertError(self.c("EVAL", WARM + ENDINGS[0], 2, "a", "b"), "WRONGTYPE")

    def test_long_scripts_in_a_transaction(self):
        script = ("EVAL", LOOPS["plain"], 2, "a", "b", *range(50))
        self.assertSameReplies(*multi("SET c 1", script, ("EVAL", LOOPS["resp3"], 2, "b", "a", *range(50)), "GET a", script, "INCR c"))

    def test_a_resumed_hop_does_not_get_the_arguments_again(self):
        def received():
            return sum(int(node.info("stats")["total_net_input_bytes"]) for node in self.cluster.nodes)

        before, steps = received(), 1000
        self.c.ok("EVAL", STEP + "for i = 1, #ARGV do step(#ARGV[i]) end", 2, "a", "b", *["x" * 100] * steps)
        self.assertLess(received() - before, 100 * 100 * steps + 5000 * steps)  # the first hops get all of them

    def test_functions_users_and_databases(self):
        self.c.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        self.addCleanup(self.c.ok, "FUNCTION", "FLUSH")
        self.c.ok("ACL", "SETUSER", "limited", "on", ">password", "~a", "~b", "+@all", "-@dangerous")
        self.addCleanup(self.c.ok, "ACL", "DELUSER", "limited")
        expected = self.reference("EVAL", LOOPS["plain"], 2, "a", "b", *range(1, STEPS + 1))
        for database, login in ((0, False), (0, True), (3, False), (3, True)):
            for command in (("FCALL", "long", 2, "a", "b", STEPS), ("EVAL", LOOPS["plain"], 2, "a", "b", *range(1, STEPS + 1))):
                with self.subTest(database=database, login=login, command=command[0]), self.proxy.client() as c:
                    c.ok("FLUSHALL")
                    c.ok("SELECT", database)
                    if login:
                        c.ok("AUTH", "limited", "password")
                    self.assertEqual(self.assertLinear(c, *command), expected)
                    if login:
                        self.assertIn("key", str(c("EVAL", WARM + "return redis.call('GET', 'c')", 2, "a", "b")))
        self.assertError(self.c("EVAL", WARM + "return redis.call('GET', 'keyway:{' .. 'a}locks')", 2, "a", "b"), "ERR")

    @pytest.mark.core
    def test_values_that_differ_between_nodes_are_journaled(self):
        values = ["tostring({})", "tostring(step)", "collectgarbage('count')", "gcinfo()", "math.random()"]
        if self.reference("EVAL", "return rawget(_G, 'os') and 1", 0):
            values.append("os.clock()")
        for value in values:
            for steps in (3, 50):
                script = STEP + f"local id = 'k' .. {value} for i = 1, {steps} do redis.call('INCR', id) step(i) end return redis.call('GETDEL', id)"
                self.assertEqual(self.c("EVAL", script, 2, "a", "b"), b"%d" % steps, value)
        script = STEP + "local t = {} local name = tostring(t) for i = 1, 50 do step(i) n = n + (tostring(t) == name and 1 or 0) end return n"
        self.assertEqual(self.c("EVAL", script, 2, "a", "b"), 50)

    @pytest.mark.core
    def test_clients_do_not_see_the_runner(self):
        def views(c):
            return c.pipeline([("FUNCTION", "LIST", "WITHCODE"), ("FUNCTION", "LIST", "LIBRARYNAME", "keyway_run*"), ("FUNCTION", "STATS"), ("FUNCTION", "DUMP")])

        self.c.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        self.addCleanup(self.c.ok, "FUNCTION", "FLUSH")
        for node in self.runners():
            node("FUNCTION", "DELETE", node("FUNCTION", "LIST", "LIBRARYNAME", "keyway_run_hops_*")[0][1])
        with self.both(3) as (resp3, _):
            before = views(self.c), views(resp3)
            for keys in ("ab", "bc"):
                self.c.ok("EVAL", WARM, 2, *keys)
            self.assertEqual(len(self.runners()), 3)
            after = views(self.c), views(resp3)
        for old, new in zip(before, after):
            self.assertEqual((sorted(map(repr, old[0])), old[1:3], len(old[3])), (sorted(map(repr, new[0])), new[1:3], len(new[3])))

        name = self.runners()[0]("FUNCTION", "LIST", "LIBRARYNAME", "keyway_run_hops_*")[0][1]
        self.assertError(self.c("FUNCTION", "DELETE", name), "ERR The library and function names")
        self.assertError(self.c("FUNCTION", "LOAD", LIBRARY.replace("'long'", "'%s'" % name.decode())), "ERR The library and function names")
        self.c.ok("FUNCTION", "RESTORE", after[0][3], "FLUSH")
        self.c.ok("FUNCTION", "FLUSH")
        self.assertEqual(len(self.runners()), 3)

    def test_a_node_loses_the_runner_in_the_middle(self):
        steps, node = 2000, self.node_of(b"b")
        self.c.ok("SADD", "a", *range(steps))
        before = node.calls("fcall")
        self.c.cmd("EVAL", MOVE, 2, "a", "b", steps)
        wait_until(lambda: node.calls("fcall") > before + 10, 30, "the script to become long")
        node("FUNCTION", "DELETE", node("FUNCTION", "LIST", "LIBRARYNAME", "keyway_run_hops_*")[0][1])
        self.assertEqual(self.c.read(), 1)
        self.assertEqual(sorted(int(fields[1]) for _, fields in self.c("XRANGE", "b", "-", "+")), list(range(steps)))

    def test_a_node_that_denies_functions_replays_the_script(self):
        node = self.node_of(b"b")
        self.addCleanup(node, "ACL", "SETUSER", "default", "+fcall")
        node("ACL", "SETUSER", "default", "-fcall")
        self.assertSameReplies(("EVAL", LOOPS["deferred pushes"], 2, "a", "b", *range(120)), "MGET a b")

    def test_the_nodes_free_their_coroutines(self):
        def kilobytes():
            return sum(node("FCALL", "kilobytes", 0) for node in self.cluster.nodes)

        code = "redis.register_function('kilobytes', function() collectgarbage() return collectgarbage('count') end)"
        self.c.ok("FUNCTION", "LOAD", "#!lua name=measure\n" + code)
        self.addCleanup(self.c.ok, "FUNCTION", "FLUSH")
        before = kilobytes()
        self.c.ok("EVAL", "local large = string.rep('x', 2000000) " + WARM + "return #large", 2, "a", "b")
        wait_until(lambda: kilobytes() < before + 1000, 10, "the coroutines to be freed")
