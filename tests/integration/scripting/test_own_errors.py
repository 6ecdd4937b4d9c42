"""A script that writes, and then fails with the text of a node's rejection, runs once."""

import pytest

import harness
from cross_slot_comparison import WARM_UP_CALLS, ComparisonTest, multi
from harness import ReplyError, slot_of

DOWN = "CLUSTERDOWN The cluster is down"
NOT_FOUND = "ERR Function not found"
COUNT = "redis.call('INCR', KEYS[1]) "
FAIL = "return redis.error_reply(ARGV[1])"


def library(body, variables=""):
    return "#!lua name=own\n%s redis.register_function('own', function(KEYS, ARGV) %s\nend)" % (variables, body)


class OwnErrors(ComparisonTest):
    def setUp(self):
        super().setUp()
        self.configure(self.proxy, "request-timeout", 5000)
        self.addCleanup(self.c, "FUNCTION", "FLUSH")

    def rejections(self):
        redirects = ["%s %d %s" % (code, slot_of("a"), self.node_of("b").addr) for code in ("MOVED", "ASK")]
        return redirects + [
            DOWN, DOWN + " x" * 3000, "TRYAGAIN Multiple keys request during rehashing of slot", "OOM", "lower case",
            "LOADING Redis is loading the dataset in memory", "BUSY Redis is busy running a script.",
            "READONLY You can't write against a read only replica.", "NOSCRIPT No matching script. Please use EVAL.",
            "NOAUTH Authentication required.", NOT_FOUND, "LOCKED 7 a cross-slot transaction",
            "ERR unknown command 'KW.LOCKED:7'", "A" * 40 + " long code", DOWN.replace(" ", "\n", 1),
        ]  # fmt: skip

    def assertRunsOnce(self, body, keys=("a",), setup=()):
        sha = self.reference("SCRIPT", "LOAD", body)
        steps = [*setup, ("SCRIPT", "LOAD", body), ("FUNCTION", "LOAD", "REPLACE", library(body))]
        for text in self.rejections():
            calls = [(*call, len(keys), *keys, text) for call in (("EVAL", body), ("EVALSHA", sha), ("FCALL", "own"))]
            steps += [*calls, *multi(*calls), "GET a"]
        self.assertSameReplies(*steps)

    @pytest.mark.core
    @pytest.mark.long
    def test_every_rejection(self):
        for setup in ((), ("SELECT 3",), ("CLIENT TRACKING ON",)):
            self.assertRunsOnce(COUNT + FAIL, setup=setup)

    def test_computed_keys_in_a_numbered_database(self):
        self.assertRunsOnce("redis.call('INCR', KEYS[1] .. '') " + FAIL, setup=("SELECT 3",))

    def test_across_slots(self):
        self.assertGreater(len(self.rejections()), WARM_UP_CALLS)
        self.assertRunsOnce(COUNT + "redis.call('INCR', KEYS[2]) " + FAIL, keys=("a", "b"))
        self.assertRunsOnce(COUNT + "redis.call('INCR', '{a}' .. 1) " + FAIL)

    def test_every_way_to_create_the_error(self):
        for ending in (
            "return {err = '%s'} -- comment" % DOWN,
            "return {['err'] = 'CLUSTER' .. 'DOWN The cluster is down'}",
            "local reply = {} reply.err = ARGV[1] return reply",
            "local fail = redis.error_reply return fail(ARGV[1])",
            "local reply = cjson.decode(ARGV[2]) return reply",
            "local function decode() return {cjson.decode(ARGV[2])} end return decode()[1]",
            "return {[ARGV[2]:sub(3, 5)] = ARGV[1]}",
            "local reply = {} reply['e' .. 'rr'] = ARGV[1] return reply",
            "error({err = ARGV[1] .. string.rep(' x', 400)})",
        ):
            self.c.ok("FUNCTION", "LOAD", "REPLACE", library(COUNT + ending))
            for call in (("EVAL", COUNT + ending), ("FCALL", "own")):
                self.assertError(self.c(*call, 1, "a", DOWN, '{"err": "%s"}' % DOWN), DOWN)
                self.assertEqual(self.c("GETDEL", "a"), b"1", (call[0], ending))

    def test_a_hash_with_a_field_named_err(self):
        self.c.ok("HSET", "{a}result", "err", DOWN)
        body = COUNT + "redis.setresp(3) return redis.call('HGETALL', KEYS[2]).map"
        self.assertError(self.c("EVAL", body, 2, "a", "{a}result"), DOWN)
        self.assertEqual(self.c("GET", "a"), b"1")

    @pytest.mark.core
    @pytest.mark.long
    def test_libraries_with_different_code_are_not_taken_for_missing(self):
        """The library that holds the key families differs like this, because it names its node."""
        self.c.ok("FUNCTION", "LOAD", library(COUNT + FAIL))
        self.node_of("b")("FUNCTION", "LOAD", "REPLACE", library(COUNT + FAIL + " -- with a longer text"))
        c = self.enterContext(self.start_proxy(self.DIRECTIVES).client())  # it has not compared the libraries yet
        self.assertError(c("FCALL", "own", 1, "a", NOT_FOUND), NOT_FOUND)
        self.assertEqual(c("GET", "a"), b"1")

    @pytest.mark.core
    def test_a_repair_of_another_library_repeats_only_its_calls(self):
        self.c.ok("FUNCTION", "LOAD", library(COUNT + FAIL))
        self.node_of("b")("FUNCTION", "LOAD", "#!lua name=other\nredis.register_function('other', function(KEYS) return 7 end)")
        c = self.enterContext(self.start_proxy(self.DIRECTIVES).client())
        self.assertError(c("FCALL", "OWN", 1, "a", NOT_FOUND), NOT_FOUND)
        self.assertEqual(c("GET", "a"), b"1")
        self.assertEqual(c("FCALL", "other", 1, "a"), 7)

    def test_a_stalled_comparison_of_the_libraries_repeats_no_call(self):
        self.c.ok("FUNCTION", "LOAD", library(COUNT + FAIL))
        c = self.enterContext(self.start_proxy(self.DIRECTIVES).client())
        other = self.node_of("b")
        other.freeze()
        try:
            for count in (b"1", b"2"):
                self.assertError(c("FCALL", "own", 1, "a", NOT_FOUND), NOT_FOUND)
                self.assertEqual(c("GET", "a"), count)
        finally:
            other.thaw()

    def test_a_function_keeps_its_variables_and_its_order(self):
        self.c.ok("FUNCTION", "LOAD", library("calls = calls + 1 return {err = ARGV[1] .. calls}", "local calls = 0 --[[ keyway:cache calls ]]"))
        self.assertEqual(self.c.pipeline([("FCALL", "own", 1, "a", DOWN)] * 200), [ReplyError(DOWN + str(n + 1)) for n in range(200)])
        self.assertIn(self.c("FCALL", "own", 0, DOWN).text, (DOWN + "1", DOWN + "201"))

    def test_real_lock_rejections_are_retried_in_order(self):
        self.c.ok("CONFIG", "SET", "request-timeout", 60000)
        body = "return {err = ARGV[1] .. redis.call('INCR', KEYS[1])}"
        self.c.ok("FUNCTION", "LOAD", library(body))
        calls = [("FCALL", "own", 1, "a", DOWN), ("FCALL", "own", 1, "a", DOWN), ("EVAL", body, 1, "a", DOWN)] * 3
        locker, count = self.client(), 0
        for _ in range(100):
            locker.send(b"MULTI\r\nINCR b\r\nINCRBY a 0\r\nEXEC\r\n")
            for reply in self.c.pipeline(calls) + self.c.pipeline(calls):
                count += 1
                self.assertEqual(reply, ReplyError(DOWN + str(count)))
            self.assertNoErrors(locker.read_n(4))

    @pytest.mark.core
    @pytest.mark.long
    def test_a_script_that_only_the_node_knows(self):
        sha = self.node_of("a")("SCRIPT", "LOAD", COUNT + FAIL + " -- loaded directly")
        self.assertEqual(self.c.pipeline([("EVALSHA", sha, 1, "a", DOWN)] * 3), [ReplyError("NOSCRIPT No matching script. Please use EVAL.")] * 3)
        self.assertEqual([self.c("GET", "a"), self.c("SCRIPT", "EXISTS", sha)], [None, [0]])


class WithoutModule(OwnErrors):
    ATTACHED = MODULE = False
    test_across_slots = test_real_lock_rejections_are_retried_in_order = None

    def test_real_redirects_are_followed(self):
        self.c.ok("FUNCTION", "LOAD", library(COUNT + FAIL))
        self.c.ok("SET", "a", 0)
        self.addCleanup(self.cluster.migrate_slot, slot_of("a"), self.node_of("a"))
        move = self.cluster.move(slot_of("a"), self.node_of("b"))
        calls = [("FCALL", "own", 1, "a", DOWN)] * 2 + [("EVAL", COUNT + FAIL, 1, "a", DOWN)]
        for step in (move.begin, move.move_all, move.finish):
            step()
            self.assertEqual(self.c.pipeline(calls), [ReplyError(DOWN)] * 3)
        self.assertEqual(self.c("GET", "a"), b"9")


class Durable(harness.ProxyTest):
    PRIMARIES = REPLICAS = 1

    def test_an_own_error_waits_for_the_replica(self):
        body = COUNT + "return redis.error_reply('BUSY The job is taken')"
        self.client().ok("FUNCTION", "LOAD", "REPLACE", library(body))
        (replica,) = self.cluster.replicas_of(self.cluster.primary_of(0))
        for call in (("EVAL", body), ("FCALL", "own")):
            c = self.enterContext(self.start_proxy({"durable": 1}).client())
            self.assertEqual(c(*call, 1, "a"), ReplyError("BUSY The job is taken"))
            c.ok("CONFIG", "SET", "request-timeout", 1000)
            replica.freeze()
            try:
                self.assertError(c(*call, 1, "a"), "INDOUBT")
            finally:
                replica.thaw()
