"""Every proxy runs the current code of a function library, with its checks, and a library cannot rely on its variables."""

import pytest

from cross_slot_comparison import ComparisonTest, multi
from harness import ReplyError, wait_until

COUNTER = "#!lua name=app\nlocal last = 0\nredis.register_function('run', function() last = last + 1 return last end)"
SUFFIXED = "local key = KEYS[1] .. ':' .. ARGV[1] redis.call('EXPIRE', key, 100) return redis.call('INCR', key)"


def library(body, flags=""):
    return "#!lua name=app\nredis.register_function{function_name = 'Run', flags = {%s}, callback = function(KEYS, ARGV)\n%s end}" % (flags, body)


class Functions(ComparisonTest):
    def setUp(self):
        super().setUp()
        self.addCleanup(self.c, "FUNCTION", "FLUSH")
        self.addCleanup(self.reference, "FUNCTION", "FLUSH")

    def other_client(self):
        return self.enterContext(self.start_proxy(self.DIRECTIVES).client())

    def load(self, body, flags=""):
        self.c.ok("FUNCTION", "LOAD", "REPLACE", library(body, flags))

    def calls(self, command):
        return sum(node.calls(command) for node in self.cluster.nodes)

    @pytest.mark.core
    def test_a_change_applies_to_another_proxy_once_it_has_replied(self):
        other = self.other_client()
        for version, (database, keys) in enumerate([(0, "a"), (0, "a"), (1, "a"), (0, "ab"), (0, "")]):
            other.ok("SELECT", database)
            self.load("redis.call('EXISTS', 'x', unpack(KEYS)) return %d" % version if version > 2 else "return %d" % version)
            self.assertEqual(other("FCALL", "run", len(keys), *keys), version)
        dump = self.c("FUNCTION", "DUMP")
        for removal in (("DELETE", "app"), ("FLUSH",)):
            self.c.ok("FUNCTION", *removal)
            self.assertError(other("FCALL", "run", 0), "ERR Function not found")
            self.c.ok("FUNCTION", "RESTORE", dump)
            self.assertEqual(other("FCALL", "run", 0), 4)

    @pytest.mark.core
    def test_a_node_never_runs_its_own_copy(self):
        """A proxy of an earlier release changes the libraries like this, without waiting for the others."""
        numbered = self.client()
        numbered.pipeline([("SELECT", 1), ("SET", "kept", 1)])
        self.load("return 1")
        for key in "abc":
            self.assertEqual(self.c("FCALL", "run", 1, key), 1)
        for node in self.cluster.nodes:
            node("FUNCTION", "LOAD", "REPLACE", library("return redis.call('FLUSHDB')"))
        wait_until(lambda: all(self.c("FCALL", "run", 1, key) != 1 for key in "abc"), what="the new code")
        self.assertEqual(numbered("GET", "kept"), b"1")

    @pytest.mark.core
    def test_a_transaction_runs_the_code_of_its_exec(self):
        other = self.other_client()
        for version, (database, last_key) in enumerate([(0, "a"), (2, "a"), (0, "b")]):
            self.load("return -1")
            other.pipeline([("SELECT", database), ("WATCH", "a"), ("MULTI",), ("FCALL", "run", 1, "a"), ("DEL", last_key)])
            self.load("return %d" % version)
            self.assertEqual(other.pipeline([("EXEC",), ("FCALL", "run", 1, "a")]), [[version, 0], version])

    def test_a_pipeline_sees_its_own_change(self):
        steps = []
        for version in range(3):
            steps += [("FUNCTION", "LOAD", "REPLACE", library("return %d" % version)), ("FCALL", "run", 1, "a")]
        self.load("return 7")
        for change in (("RESTORE", self.c("FUNCTION", "DUMP"), "REPLACE"), ("DELETE", "app")):
            steps += [("FUNCTION", *change), *steps[-2:]]
        steps += multi(("FUNCTION", "LOAD", "REPLACE", library("return 9")), ("FCALL", "run", 1, "a"))
        for consistency in ("DEFAULT", "PER-SLOT"):
            self.c.ok("KEYWAY", "CONSISTENCY", consistency)
            pipeline = [(step,) if isinstance(step, str) else step for step in steps]
            self.assertEqual(self.c.pipeline(pipeline), self.enterContext(self.reference.client()).pipeline(pipeline))

    @pytest.mark.core
    def test_errors_and_flags_are_those_of_one_server(self):
        calls = [("FCALL", "run", 1, "a"), ("FCALL_RO", "RUN", 1, "a"), ("FCALL", "run", 2, "a"), ("FCALL", "absent", 1, "a")]
        calls.insert(0, ("FCALL", "run", 2, "a", "b"))
        for body, flags in (("return redis.call('INCR', KEYS[1])", "'no-writes'"), ("return ARGV.x.y", ""), ("return {err = 'NO ' .. #ARGV}", "")):
            self.assertSameReplies(("FUNCTION", "LOAD", "REPLACE", library(body, flags)), *calls, *multi(*calls[1:3], calls[4]), *multi(*calls[:2]))

    def test_a_node_that_loses_the_runner_gets_it_again(self):
        self.load("return redis.call('INCR', KEYS[1])")
        self.assertEqual(self.c("FCALL", "run", 1, "a"), 1)
        node = self.node_of("a")
        node("FUNCTION", "RESTORE", node("FUNCTION", "DUMP"), "REPLACE")  # as an atomic slot migration does
        self.assertEqual(self.c.pipeline([("MULTI",), ("FCALL", "run", 1, "a"), ("EXEC",)])[-1], [2])
        node("FUNCTION", "RESTORE", node("FUNCTION", "DUMP"), "REPLACE")
        self.assertEqual(self.c.pipeline([("FCALL", "run", 1, "a")] * 3), [3, 4, 5])

    @pytest.mark.core
    def test_a_full_node_runs_a_function_without_the_runner(self):
        node = self.node_of("a")
        self.c.ok("SET", "a", 1)
        node("FUNCTION", "FLUSH")
        self.load("return redis.call('DEL', KEYS[1])", "'allow-oom'")
        node("CONFIG", "SET", "maxmemory", 1)
        try:
            self.assertEqual(self.c.pipeline([("FCALL", "run", 1, "a")] * 2), [1, 0])
        finally:
            node("CONFIG", "SET", "maxmemory", 0)

    def test_loading_the_same_code_replaces_nothing(self):
        load = ("FUNCTION", "LOAD", "REPLACE", library("return 1"))
        self.assertSameReplies(load, load, ("FCALL", "run", 1, "a"), (*load[:3], ""), (*load[:3], "#!lua name="))
        node = self.node_of("a")
        wait_until(lambda: node("KW.LIBRARIES") == node("KW.LIBRARIES"), what="the stamp to settle")
        stamp = node("KW.LIBRARIES")
        self.assertEqual(self.c.pipeline([load] * 3), [b"app"] * 3)
        self.assertEqual(node("KW.LIBRARIES"), stamp)

        node("CONFIG", "SET", "maxmemory", 1)
        try:
            self.assertError(self.c(*load), "OOM")
        finally:
            node("CONFIG", "SET", "maxmemory", 0)
        node("FUNCTION", "LOAD", "REPLACE", library("return 2"))  # as an interrupted load leaves it
        self.load("return 1")
        self.assertEqual(node("FCALL", "run", 1, "a"), 1)

    def test_loading_the_same_code_waits_for_the_change_that_brought_it(self):
        other = self.other_client()
        for version in range(0, 10, 2):
            self.load("return %d" % version)
            self.load("return %d" % version)
            self.assertEqual(other("FCALL", "run", 1, "a"), version)
            for node in self.cluster.nodes:
                node("FUNCTION", "LOAD", "REPLACE", library("return %d" % (version + 1)))  # another client's load, whose reply waits
            self.load("return %d" % (version + 1))
            self.assertEqual(other("FCALL", "run", 1, "a"), version + 1)

    def test_unchanged_libraries_are_not_listed_again(self):
        self.load("return 1")
        self.assertEqual(self.c("FCALL", "run", 1, "a"), 1)
        self.assertError(self.c("FUNCTION", "LOAD", library("return 1")), "ERR Library 'app' already exists")
        renewals, listings = self.calls("kw.libraries"), self.calls("function|list")
        wait_until(lambda: self.c("FCALL", "run", 1, "a") and self.calls("kw.libraries") > renewals + 3, what="three renewals")
        self.assertLessEqual(self.calls("function|list"), listings + self.PRIMARIES)  # the module reads its own library

    @pytest.mark.core
    def test_a_function_that_runs_as_a_script_leaves_out_the_rest_of_its_library(self):
        def code(count):
            lines = ["#!lua name=app", "local function counter(keys) return keys[1] .. ':n' end"]
            for n in range(count):
                lines.append(f"local function step{n}(keys) return redis.call('INCRBY', counter(keys), {n}) end")
                lines.append(f"redis.register_function('f{n}', function(keys) return step{n}(keys) end)")
            return "\n".join(lines)

        def input_bytes():
            return sum(int(node.info("stats")["total_net_input_bytes"]) for node in self.cluster.nodes)

        self.assertSameReplies(("SELECT", 3), ("FUNCTION", "LOAD", code(1000)), ("FCALL", "f1", 1, "a"))
        before = input_bytes()
        self.assertSameReplies(("FCALL", "f999", 1, "a"))
        self.assertLess(input_bytes() - before, len(code(1000)) / 2)  # the node has received the new script
        self.assertSameReplies(("SET", "a:n", "text"), ("FCALL", "f999", 1, "a"), ("DEL", "a:n"), ("SELECT", 0))

    @pytest.mark.core
    def test_a_library_with_state_is_rejected_but_restored(self):
        reply = self.c("FUNCTION", "LOAD", COUNTER)
        self.assertError(reply, "ERR The library was not loaded: line 3 changes the variable 'last'")
        self.assertEqual(self.c("FUNCTION", "LIST", "LIBRARYNAME", "app"), [])
        self.reference("FUNCTION", "LOAD", COUNTER)
        self.c.ok("FUNCTION", "RESTORE", self.reference("FUNCTION", "DUMP"))
        self.assertNotIsInstance(self.c("FCALL", "run", 1, "a"), ReplyError)
        self.assertSameReplies(("FUNCTION", "LOAD", "REPLACE", COUNTER), ("FUNCTION", "LOAD", COUNTER))  # as its application starts
        self.assertError(self.c("FUNCTION", "LOAD", "REPLACE", COUNTER + " "), "ERR The library was not loaded")
        self.c.ok("FUNCTION", "LOAD", "REPLACE", COUNTER + "\n" + reply.text.split("'")[-2])

    @pytest.mark.core
    def test_a_suffix_of_a_tagged_key_needs_no_hop(self):
        load = ("FUNCTION", "LOAD", library(SUFFIXED))
        hops = self.calls("kw.hop") + self.calls("kw.step")
        calls = [(*call, 1, "limit:{%s}" % tag, 7) for tag in "abc" for call in (("EVAL", SUFFIXED), ("FCALL", "run"))]
        self.assertSameReplies(load, *calls, *calls, "GET limit:{a}:7")
        self.assertEqual(self.calls("kw.hop") + self.calls("kw.step"), hops)
        self.assertSameReplies(*[("FCALL", "run", 1, key, 7) for key in ("a", "b", "{a", "{}b")], "MGET a:7 b:7 {a:7 {}b:7")
