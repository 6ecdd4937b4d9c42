"""Node state that scripts must not depend on: the random generator, the script cache, and other databases' keys."""

import hashlib
import time

import pytest

import harness
from cross_slot_comparison import WARM_UP_CALLS, ComparisonTest, multi

DRAW = "return {math.random(1000000000), math.random(1000000000)}"
SEED = "math.randomseed(42) return math.random(1000000000)"
IDLE_S = 0.3  # more than SAFE_IDLE_US in proxy/upstream/script_preload.c


def sha1(text):
    return hashlib.sha1(text.encode()).hexdigest()


@pytest.mark.core
class ScriptState(harness.ReferenceTest):
    DIRECTIVES = {"workers": 1}

    def setUp(self):
        self.cluster.flush()
        self.keys = [self.cluster.key(shard) for shard in range(self.PRIMARIES)]

    def assertDistinct(self, replies):
        self.assertNoErrors(replies)
        self.assertEqual(len({repr(reply) for reply in replies}), len(replies), replies)

    def test_shards_draw_different_numbers(self):
        self.client().ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=dice\nredis.register_function('draw', function() %s end)" % DRAW)
        self.addCleanup(self.client().ok, "FUNCTION", "FLUSH")
        variants = (
            lambda key: [("EVAL", DRAW, 1, key)],
            lambda key: [("FCALL", "draw", 1, key)],
            lambda key: [("MULTI",), ("EVAL", DRAW, 1, key), ("EXEC",)],
            lambda key: [("EVAL", "redis.call('GET', ARGV[1]) " + DRAW, 1, key, key)],
        )
        drawn = []
        for variant in variants:
            for node in self.cluster.nodes:  # the state after a restart: a fixed seed, and no connections
                node("EVAL", SEED, 0)
            with self.start_proxy(self.DIRECTIVES).client() as c:
                drawn += [c.pipeline(variant(key))[-1] for key in self.keys]
        self.assertDistinct(drawn)

    def test_a_seed_stays_on_the_last_shard_only(self):
        c, key = self.client(), self.keys[-1]
        first = self.reference("EVAL", SEED, 0)
        self.assertEqual([c("EVAL", SEED, 1, key) for key in self.keys], [first] * len(self.keys))
        drawn = [c("EVAL", DRAW, 1, key) for key in self.keys]
        self.assertDistinct(drawn)
        self.assertEqual(drawn[-1], self.reference("EVAL", DRAW, 0))
        c.ok("HELLO", 3)  # another backend connection
        self.assertEqual(c("EVAL", DRAW, 1, key), self.reference("EVAL", DRAW, 0))

    def test_a_seed_through_each_of_two_proxies_repeats_no_number(self):
        first, second = (self.start_proxy(self.DIRECTIVES).client() for _ in range(2))
        with first, second:
            self.assertDistinct([first("EVAL", DRAW, 1, key) for key in self.keys])
            self.assertEqual(first("EVAL", SEED, 1, self.keys[0]), second("EVAL", SEED, 1, self.keys[1]))
            self.assertDistinct([first("EVAL", DRAW, 1, key) for key in self.keys * 20])

    def test_evicted_scripts_run_in_order(self):
        c, key = self.client(), self.keys[0]
        others = [("EVAL", "return %d" % n, 1, key) for n in range(501)]
        for text, database in (("return redis.call('INCR', KEYS[1])", 0), ("return redis.call('INCR', ARGV[1])", 3)):
            call = ("EVALSHA", sha1(text), 1, key, key)
            c.pipeline([("SELECT", database), ("EVAL", text, 1, key, key), call, *others])
            self.assertEqual(c.pipeline([("MULTI",), ("INCR", key), call, call, ("EXEC",)])[-1], [3, 4, 5])
            self.assertEqual(c.pipeline([("MULTI",), call, *others, call, ("EXEC",)])[-1][-1], 7)
            c.pipeline(others)
            self.assertEqual(c.pipeline([call, ("INCR", key)]), [8, 9])

    def start_counter(self):
        """Returns a client of a new proxy, and the call of a script that EVAL has brought."""
        c, text = self.start_proxy(self.DIRECTIVES).client(), "return redis.call('INCRBY', KEYS[1], 1)"
        self.addCleanup(c.close)
        call = ("EVALSHA", sha1(text), 1, self.keys[0])
        self.assertEqual([c("EVAL", text, 1, self.keys[0]), c(*call)], [1, 2])
        return c, call

    def test_an_idle_script_is_not_sent_again(self):
        self.client().ok("SCRIPT", "FLUSH")
        node, (c, call) = self.cluster.primary_of(0), self.start_counter()
        loads = node.calls("script|load")
        time.sleep(IDLE_S)
        self.assertEqual((c(*call), node.calls("script|load")), (3, loads))

    def test_scripts_that_other_clients_of_the_node_evict_run_in_order(self):
        others = [("EVAL", "return %d" % n, 0) for n in range(501)]
        self.client().ok("SCRIPT", "FLUSH")
        with self.cluster.primary_of(0).client() as direct:
            direct.pipeline(others)
            c, call = self.start_counter()
            direct.pipeline(others)
        time.sleep(IDLE_S)
        self.assertEqual(c.pipeline([call, ("INCR", self.keys[0])]), [3, 4])

    @pytest.mark.long
    def test_a_reloaded_script_does_not_run_after_a_later_command(self):
        """The flush stands for an eviction that the proxy has missed."""
        c, call = self.start_counter()
        node, key = self.cluster.primary_of(0), self.keys[0]
        for later in (("GET", key), ("INCR", key + ":other")):
            node("SCRIPT", "FLUSH")
            with node.client() as monitor:
                monitor.ok("MONITOR")
                reply = c.pipeline([call, later])[0]
                first = next(line for line in iter(monitor.read, None) if b'"INCRBY"' in line or b'"%s"' % later[0].encode() in line)
            if b'"INCRBY"' not in first:
                self.assertError(reply, "NOSCRIPT")
        node("SCRIPT", "FLUSH")
        self.assertEqual(c.pipeline([("DEL", key), call, call, call])[1:], [1, 2, 3])

    @pytest.mark.long
    def test_another_proxy_notices_a_replaced_function(self):
        c, other = self.client(), self.enterContext(self.start_proxy(self.DIRECTIVES).client())
        library = "#!lua name=replaced\nredis.register_function{function_name = 'f', flags = {'no-writes'}, callback = function() return %s end}"
        self.addCleanup(c, "FUNCTION", "FLUSH")
        c.ok("MSET", *(word for key in self.keys for word in (key, 1)))
        for result, expected in (("0", 0), ("#redis.call('KEYS', '*')", len(self.keys))):
            c.ok("FUNCTION", "LOAD", "REPLACE", library % result)
            self.assertEqual(other("FCALL", "f", 1, self.keys[0]), expected)

    def test_evalsha_with_a_large_argument_loads_its_script(self):
        c, text = self.client(), "return #ARGV[1]"
        c.ok("SCRIPT", "LOAD", text)
        for size in (100000, 3 << 20):
            for node in self.cluster.nodes:
                node("SCRIPT", "FLUSH")
            self.assertEqual(c("EVALSHA", sha1(text), 1, self.keys[0], "x" * size), size)

    def test_scripts_cannot_call_the_module(self):
        c = self.client()
        for database in (0, 3):
            c.ok("SELECT", database)
            for text in ("return redis.call('KW.SLOTS', 0)", "return redis.call(ARGV[1], 0)"):
                self.assertError(c("EVAL", text, 1, "k", "kw.slots"), "ERR")


@pytest.mark.core
class Confined(harness.ReferenceTest):
    """Without the module, a script stays on the shard of its hash tag."""

    DIRECTIVES = {"workers": 1}
    MODULE = False

    def setUp(self):
        self.cluster.flush()
        self.keys = [self.cluster.key(shard) for shard in range(self.PRIMARIES)]

    def test_a_confined_script_cannot_act_on_its_whole_node(self):
        c, other = self.client(), self.client()
        other.pipeline([("SELECT", 3), ("SET", "kept", 1)])
        c.pipeline([("SET", key, 1) for key in self.keys])
        c.ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=any\nredis.register_function('any', function(_, args) return redis.call(unpack(args)) end)")
        self.addCleanup(c.ok, "FUNCTION", "FLUSH")
        c.ok("ACL", "SETUSER", "limited", "on", "nopass", "~*", "+@all", "-lpush")
        for user in ("default", "limited"):
            c.ok("AUTH", user, "")
            for args in (["FLUSHDB"], ["flushall"], ["KEYS", "*"], ["SCAN", "0"], ["DBSIZE"], ["RANDOMKEY"]):
                text = "\nreturn redis.call(%s)" % ", ".join(map(repr, args))
                replies = [c("EVAL", text, 1, self.keys[2]), c("EVALSHA", sha1(text), 1, self.keys[2]), c("FCALL", "any", 1, self.keys[0], *args)]
                replies += c.pipeline([("MULTI",), ("EVAL", text, 1, self.keys[1]), ("EXEC",)])[-1]
                for reply in replies:
                    self.assertError(reply, "ERR A script that is confined")
        self.assertEqual((c("DBSIZE"), other("GET", "kept")), (len(self.keys), b"1"))

    def test_the_guard_of_a_confined_script_is_invisible(self):
        c = self.client()
        text = "local call = redis.call\ncall('SET', KEYS[1], 'x')\nlocal reply = call(ARGV[1], KEYS[1])\nreturn reply"
        plain = self.reference.client()
        self.addCleanup(plain.close)
        for name in ("GET", "INCR"):
            self.assertEqual(c("EVAL", text, 1, "{k}", name), plain("EVAL", text, 1, "{k}", name))
            self.assertEqual(c("EVALSHA", sha1(text), 1, "{k}", name), plain("EVAL", text, 1, "{k}", name))


class Protocols(ComparisonTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_each_script_of_a_transaction_chooses_its_own(self):
        body = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[#KEYS]) return "
        steps = []
        for result in ("true", "false", "{true, false, {false, {double = 1.5}}, {map = {a = false}}, redis.call('HGETALL', KEYS[1] .. 1)}"):
            for keys in (("a",), ("a", "c")):
                old, new = (("EVAL", choice + body + result, len(keys), *keys) for choice in ("", "redis.setresp(3) "))
                steps += [new, *multi(new, "INCR b"), *multi(old, new, old, "INCR b"), *multi("INCR b", new, new)]
        self.assertSameReplies(*steps)


class SubscriberCounts(ComparisonTest):
    PUBLISH = "redis.call('INCR', KEYS[1])\nreturn {redis.call('PUBLISH', ARGV[1], 'm'), #ARGV}"

    def subscribe(self, proxy, *command):
        for server in (proxy, self.reference):
            self.enterContext(server.client()).ok(*command)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_script_counts_them_on_every_shard(self):
        for command in (("SUBSCRIBE", "news"), ("SUBSCRIBE", "news"), ("PSUBSCRIBE", "ne*")):
            self.subscribe(self.proxy, *command)
        calls = [("EVAL", self.PUBLISH, 1, key, channel) for key in "abc" for channel in ("news", "near", "none")]
        calls += [("EVAL", "redis.call('INCR', KEYS[2]) " + self.PUBLISH, 2, "a", "c", "news")] * WARM_UP_CALLS
        calls += [("EVAL", "redis.call('INCR', '{a}1') " + self.PUBLISH, 1, "a", "news")] * WARM_UP_CALLS
        calls += [("EVAL", "return redis.call('PUBLISH', KEYS[2], redis.call('INCR', KEYS[1]))", 2, "a", "news")]
        failures = [("EVAL", self.PUBLISH, 3, "a", "news"), "SET a text", calls[0]]
        self.assertSameReplies(*calls, *multi(calls[0]), *multi(*calls[:9]), *failures)
        self.assertSameReplies("ACL SETUSER counter on nopass ~a &news +@all", "AUTH counter any", calls[0])

        self.configure(self.proxy, "slowlog-log-slower-than", 0)
        self.c.ok(*calls[0])
        self.assertIn([harness.to_bytes(word) for word in calls[0][1:]], [entry[3][1:] for entry in self.c("SLOWLOG", "GET")])

    @pytest.mark.core
    @pytest.mark.long
    def test_a_cross_slot_transaction_and_a_computed_command_count_them(self):
        for command in (("SUBSCRIBE", "jobs"), ("SUBSCRIBE", "jobs"), ("PSUBSCRIBE", "jo*")):
            self.subscribe(self.proxy, *command)
        for first, second in ("ab", "bc", "ca"):
            transaction = multi(("INCR", first), "PUBLISH jobs m", ("INCR", second), "PUBLISH joke m", "PUBLISH other m")
            self.assertSameReplies(*transaction, ("EVAL", "return redis.call(unpack(ARGV))", 1, first, "publish", "jobs", "m"))

    def test_a_script_counts_those_of_other_proxies(self):
        self.subscribe(self.start_proxy(self.DIRECTIVES), "SUBSCRIBE", "far")
        self.assertSameReplies(("EVAL", self.PUBLISH, 1, "a", "far"))
