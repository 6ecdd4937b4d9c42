"""
Commands that wait for a change of the key families, and that the proxy then maps again.

The proxy must dispatch the client's own command. If it mistakes a stored name for a client's name, it maps that name
twice. A change between two patterns shows this, because the old stored names are valid names in the new family.
"""

import functools
import random

import pytest

import harness
import random_writes
from family_harness import SET, MovesTest

CHANGE = ("KEYWAY", "FAMILY", "SET", "app", "{app}:*")
CALL = "return redis.pcall(unpack(ARGV))"
MOVING_KEY = ("SET", "app:0:moves", 1)  # a change without keys would not stall
CACHED_SCRIPTS = 4096  # on each worker


def commands_of(text):
    return [command.split() for command in text.split(";")]


def codes(reply):
    if isinstance(reply, list):
        return [codes(item) for item in reply]
    return reply.code if isinstance(reply, harness.ReplyError) else reply


class Replays(MovesTest):
    def setUp(self):
        super().setUp()
        self.c.ok(*SET)
        self.plain_server = harness.Server(config={"hz": 100}).start()
        self.plain = self.enterContext(self.plain_server.client())
        self.prepare([MOVING_KEY])
        self.proxy = self.start_proxy({**self.directives, "workers": 1})
        harness.wait_until(lambda: self.proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")

    def prepare(self, commands):
        for c in (self.c, self.plain):
            c.pipeline([*commands, ("SELECT", 0)])

    def run_across_change(self, pipelines, while_waiting=lambda c: None):
        """Sends each pipeline on its own connection while the keys are frozen. Returns their replies."""
        clients = [self.enterContext(self.proxy.client(timeout=60)) for _ in pipelines]
        change = self.start_stalled_change(*CHANGE)
        for c, pipeline in zip(clients, pipelines):
            c.send(b"".join(harness.encode(*command) for command in pipeline))
        with self.proxy.client() as c:
            c.ok("GET", "other")  # the worker has read the pipelines
            while_waiting(c)
        self.allow_moves()
        self.assertEqual(change.finish(), b"OK")
        return [c.read_n(len(pipeline)) for c, pipeline in zip(clients, pipelines)]

    def assert_same_keys(self):
        for database in range(4):
            listed, keys = (sorted(c.pipeline([("SELECT", database), ("KEYS", "*")])[1]) for c in (self.c, self.plain))
            self.assertEqual(listed, keys, "database %d" % database)
            reads = [(read, key) for key in keys for read in ("TYPE", "MGET")]
            self.assertEqual(self.c.pipeline(reads), self.plain.pipeline(reads), "database %d" % database)

    def assert_like_plain_server(self, pipelines):
        for pipeline, replies in zip(pipelines, self.run_across_change(pipelines)):
            expected = self.plain.pipeline([("SELECT", 0), *pipeline])[1:]
            self.assertEqual(codes(replies), codes(expected), pipeline)
        self.assert_same_keys()

    @pytest.mark.core
    @pytest.mark.long
    def test_every_write_command(self):
        """The commands come from the server, so this covers any that the proxy will have to rewrite in the future."""
        catalog, rng = random_writes.Catalog(self.plain_server), random.Random(1)
        setup, pipelines = [MOVING_KEY], []  # the catalog has flushed the plain server

        def new_key(kind, tags):
            key = "app:%d:%s:%d" % (rng.choice(tags), kind, len(setup))
            setup.extend(random_writes.refill(kind, key, rng.randrange(2)))
            return key

        for name in sorted(catalog.specs.keys() - {"spop"}):  # its reply is random
            kind = random_writes.kind_of(catalog.specs[name]).replace("generic", "string")
            for in_multi, tags in ((False, [1]), (True, [1]), (False, [1, 2]), (True, [1, 2])):
                call = random_writes.Call(rng, catalog, name, functools.partial(new_key, kind, tags), [0, 2, 3])
                counter = ("INCR", "app:%d:counter:%d" % (tags[-1], len(pipelines)))
                pipelines.append([("MULTI",), counter, call.argv, ("EXEC",)] if in_multi else [call.argv])
        self.prepare(setup)
        self.assert_like_plain_server(pipelines)

    def test_command_that_is_sent_as_a_script(self):
        if self.plain("COMMAND", "INFO", "MSETEX") == [None]:
            self.skipTest("the server has no MSETEX")
        self.prepare(commands_of("MSET app:1:a old app:1:b old"))
        cases = [
            "MSETEX 2 app:1:a new app:1:b new; MGET app:1:a app:1:b",
            "MULTI; MSETEX 1 app:2:a new; GET app:2:a; EXEC",
            "MULTI; MSETEX 2 app:3:a new app:4:a new; EXEC",
            "MULTI; INCR app:5:a; SELECT 2; MSETEX 1 two 2; SELECT 3; MSETEX 1 three 3; EXEC",
        ]
        # A client's script with the text of the wrapper is still a script.
        own = [[("EVAL", mark + CALL, 1, "app:6:a", "MSETEX", 1, "app:6:" + key, 1)] for key, mark in (("a", ""), ("b", "--keyway\n"))]
        self.assert_like_plain_server([*map(commands_of, cases), *own])

    def test_fenced_command_that_is_sent_as_a_script(self):
        if self.plain("COMMAND", "INFO", "MSETEX") == [None]:
            self.skipTest("the server has no MSETEX")
        fence = ("FENCED", "gate", self.c.ok("LOCK", "ACQUIRE", "gate", "OWNER", "ann", "PX", 60000))
        writes = [("MSETEX", 1, "app:%d:a" % number, number) for number in (1, 2)]
        replies = self.run_across_change([[fence + writes[0]], [("MULTI",), fence + writes[1], ("EXEC",)]])
        self.assertEqual([replies[0][0], replies[1][-1]], [1, [1]])
        self.plain.pipeline(writes)
        self.assert_same_keys()

    def test_commands_keep_their_database(self):
        self.prepare(commands_of("MSET app:1:a 1 app:1:b 2 app:1:c 3; SELECT 2; MSET app:2:a 4 app:2:b 5; SELECT 3; MSET app:3:a 6 app:3:b 7"))
        cases = [
            "MULTI; MOVE app:1:a 3; EXEC",
            "MULTI; SELECT 3; INCR three; SELECT 0; COPY app:1:b app:1:copy DB 2; EXEC",
            "COPY app:1:c app:{1}:copy DB 2",
            "SELECT 2; MULTI; MOVE app:2:a 0; EXEC",
            "SELECT 2; MULTI; COPY app:2:b app:2:copy DB 0; EXEC",
            "SELECT 3; MULTI; MOVE app:3:a 0; COPY app:3:b app:3:copy DB 2; EXEC",
        ]
        pipelines = list(map(commands_of, cases))
        for first, second in ((0, 2), (0, 3), (2, 0), (2, 3), (3, 2)):
            key = "app:4:from%dto%d" % (first, second)
            keyless = [("SELECT", first), ("EVAL", CALL, 0, "SET", key + ":computed", 1)]
            pipelines.append([("MULTI",), ("INCR", key), *keyless, ("SELECT", second), ("INCR", key), ("EXEC",)])
        self.assert_like_plain_server(pipelines)

    def test_script_that_the_proxy_has_forgotten(self):
        """Its rewritten form must not run again, because it would translate the names that the new form translates too."""

        def fill_cache(c):
            c.pipeline([("EVAL", "return %d" % number, 1, "other") for number in range(2 * CACHED_SCRIPTS)])

        call = (1, "app:1:a", "SET", "app:1:a", 1)
        by_text, by_digest = ("EVAL", CALL, *call), ("EVALSHA", self.c.ok("SCRIPT", "LOAD", CALL), *call)
        with self.proxy.client() as c:
            c.ok(*by_digest[:4], "GET", "app:1:a")
        replies = self.run_across_change([[by_text], [by_digest], [("MULTI",), ("INCR", "app:2:a"), by_text, ("EXEC",)]], fill_cache)
        self.assertIn(codes(replies[1]), ([b"OK"], ["NOSCRIPT"]))  # the second if the registry has dropped it too
        self.assertEqual([replies[0][0], replies[2][-1]], [b"OK", [1, b"OK"]])
        self.plain.pipeline([by_text, ("INCR", "app:2:a")])
        self.assert_same_keys()

    @pytest.mark.core
    @pytest.mark.long
    def test_transaction_with_unknown_scripts(self):
        """The proxy looks up each digest in the metadata service, and must not do so forever."""
        calls = [("EVALSHA", digit * 40, 1, "app:1:a") for digit in "ef"]
        self.assert_like_plain_server([[("MULTI",), ("INCR", "app:1:a"), *calls, ("EXEC",)], [calls[0], ("INCR", "app:2:a")]])

    def test_large_arguments(self):
        """The proxy copies a short value, refers to its input for a longer one, and keeps the longest in pieces."""
        pipelines = []
        for size in (1000, 20000, 100000):
            key, first, second = "app:1:%d" % size, b"a" * size, b"b" * (size + 1)
            pipelines += [
                [("SET", key, first, "GET")],
                [("MSET", key + ":a", first, key + ":b", second)],
                [("MSETNX", key + ":c", first, "app:2:%d" % size, second)],
                [("EVAL", CALL, 1, key + ":d", "SET", key + ":d", first)],
                [("SET", key + "k" * size, second)],
                [("MULTI",), ("SET", "plain:%d" % size, first), ("SET", key + ":e", second), ("GET", key + ":e"), ("EXEC",)],
            ]
        self.assert_like_plain_server(pipelines)

    def test_fenced_transaction_with_select(self):
        fence = ("FENCED", "gate", self.c.ok("LOCK", "ACQUIRE", "gate", "OWNER", "ann", "PX", 60000))
        select, write = ("SELECT", 0), ("INCR", "app:1:a")
        replies = self.run_across_change([[("MULTI",), select, fence + write, select, write, ("EXEC",)]])
        self.assertEqual(replies[0][-1], [b"OK", 1, b"OK", 2])
        self.plain.pipeline([write, write])
        self.assert_same_keys()

    def test_command_that_exec_denies_stays_denied(self):
        """A replay checks no permissions, so it must not get the command that the client has queued."""
        self.c.ok("ACL", "SETUSER", "ann", "reset", "on", ">secret", "~*", "+@all")
        self.addCleanup(self.c.ok, "ACL", "DELUSER", "ann")
        c, probe = (self.enterContext(self.proxy.client(timeout=60)) for _ in range(2))
        harness.wait_until(lambda: all(client("AUTH", "ann", "secret") == b"OK" for client in (c, probe)), 30, "the user")
        c.pipeline(commands_of("MULTI; INCR app:1:a; SELECT 3; APPEND denied x; INCR three; SELECT 0; APPEND app:1:denied x; INCR app:1:a"))
        self.c.ok("ACL", "SETUSER", "ann", "-append")
        harness.wait_until(lambda: codes(probe("ACL", "DRYRUN", "ann", "APPEND", "a", "b")) != b"OK", 30, "the new rules")
        change = self.start_stalled_change(*CHANGE)
        c.send(harness.encode("EXEC"))
        probe.ok("GET", "other")  # the worker has read EXEC
        self.allow_moves()
        self.assertEqual(change.finish(), b"OK")
        self.assertEqual(codes(c.read_n(1)[0]), [1, b"OK", "NOPERM", 1, b"OK", "NOPERM", 2])
        self.plain.pipeline(commands_of("INCRBY app:1:a 2; SELECT 3; INCR three"))
        self.assert_same_keys()
