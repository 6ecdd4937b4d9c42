"""Nodes that return BUSY early (busy-reply-threshold 300, as the metadata service sets it).

Clients still wait for a long script, as they would on a standalone Redis with its default threshold of five seconds.
"""

import time

import pytest

import harness

LONG = harness.LUA_BUSY + "busy(tonumber(ARGV[1])) return 'done'"
ENDLESS = "while true do end"


class Busy(harness.ProxyTest):
    NODE_TIMEOUT = 60000  # a node sends no PING during a script and must not be marked as failed
    DIRECTIVES = {"workers": 2, "request-timeout": 20000}

    def setUp(self):
        self.cluster.flush()
        self.node = self.cluster.primary_of(0)
        self.key = self.cluster.key(0, "k")

    def tearDown(self):
        """Kills any script that a failed test left running."""
        with self.node.client() as c:
            c("SCRIPT", "KILL")

    def occupy(self, script, *args, through=None):
        """Starts a script on the first shard and waits until the node returns BUSY. Returns the script's client."""
        runner = through or self.node.client()
        self.addCleanup(runner.close)
        runner.cmd("EVAL", script, 1, self.key, *args)
        with self.node.client() as c:
            harness.wait_until(lambda: getattr(c("DBSIZE"), "code", "") == "BUSY", 10, "the script to run")
        return runner

    def test_clients_wait_for_script(self):
        """Each command runs exactly once."""
        self.client().ok("RPUSH", self.key + "list", "a", "b")
        other = self.cluster.key(1, "other")
        large = "v" * (2 << 20)
        steps = [
            ([("INCR", self.key + "n"), ("INCR", self.key + "n"), ("GET", self.key + "n")], [1, 2, b"2"]),
            ([("MULTI",), ("INCR", self.key + "m"), ("INCR", self.key + "m"), ("EXEC",)], [b"OK", b"QUEUED", b"QUEUED", [1, 2]]),
            ([("BLPOP", self.key + "list", 0)], [[(self.key + "list").encode(), b"a"]]),
            ([("MGET", self.key, other)], [[None, None]]),
            ([("EVAL", "return redis.call('INCR', KEYS[1])", 1, self.key + "s")], [1]),
            ([("SUBSCRIBE", "ch")], [[b"subscribe", b"ch", 1]]),
            ([("PUBLISH", "nobody", "x")], [0]),
            ([("SET", self.key + "large", large), ("STRLEN", self.key + "large")], [b"OK", len(large)]),
            ([("SCAN", 0, "MATCH", "nosuch", "COUNT", 1000)], [[b"0", []]]),
            ([("KEYS", "nosuch")], [[]]),
        ]
        for through in (None, self.client()):
            runner = self.occupy(LONG, 1.5, through=through)
            clients = [self.client() for _ in steps]
            for client, (commands, _) in zip(clients, steps):
                client.send(b"".join(harness.encode(*command) for command in commands))
            for client, (commands, wanted) in zip(clients, steps):
                self.assertEqual(client.read_n(len(wanted)), wanted, commands[0][0])
            self.assertEqual(runner.read(), b"done")
            self.client().ok("DEL", *[self.key + name for name in "nms"])
            self.client().ok("LPUSH", self.key + "list", "a")

    def test_polling_is_rate_limited(self):
        def attempts():
            """Each attempt causes two BUSY errors, because a mark precedes the write."""
            stats = self.node.info("commandstats").get("cmdstat_incr", "rejected_calls=0")
            return int(dict(field.split("=") for field in stats.split(","))["rejected_calls"])

        clients = [self.client() for _ in range(50)]
        for client in clients:
            client.ok("DEL", self.key + "many")  # connects each worker, which would otherwise only try to log in
        before, errors_before = attempts(), self.node.error_count("BUSY")
        start = time.monotonic()
        runner = self.occupy(LONG, 1.5)
        for client in clients:
            client.cmd("INCR", self.key + "many")
        self.assertEqual(sorted(client.read() for client in clients), list(range(1, 51)))
        self.assertEqual(runner.read(), b"done")
        # Each worker polls every 20 ms. Each client may also get one BUSY before that, and occupy() gets one.
        limit = 1 + len(clients) + 2 * 50 * (time.monotonic() - start)
        self.assertTrue(0 < attempts() - before < limit, attempts() - before)
        self.assertLess(self.node.error_count("BUSY") - errors_before, 2 * limit)

    def check_busy_errors(self, request_timeout, after_s):
        """Checks that an endless script causes BUSY errors after `after_s`, and that SCRIPT KILL gets through.

        Returns the seconds until each of the errors.
        """
        proxy = self.start_proxy({"workers": 1, "request-timeout": request_timeout})
        runner, elapsed = self.occupy(ENDLESS), []
        with proxy.client() as c:
            start = time.monotonic()
            for command in (("GET", self.key), ("SET", self.key, "v"), ("DBSIZE",), ("GET", self.key)):
                self.assertError(c(*command), "BUSY Redis is busy running a script. You can only call SCRIPT KILL")
                elapsed.append(time.monotonic() - start)
            self.assertGreater(elapsed[0], after_s)
            c.ok("CONFIG", "SET", "request-timeout", 20000)
            self.assertEqual(c("SCRIPT", "KILL"), b"OK")
            self.assertError(runner.read(), "ERR Script killed by user with SCRIPT KILL")
            self.assertEqual(c.pipeline([("SET", self.key, "v"), ("GET", self.key)]), [b"OK", b"v"])
        return elapsed

    def test_returns_busy_after_five_seconds(self):
        """As in Redis, only the first request waits five seconds. Later ones fail immediately."""
        elapsed = self.check_busy_errors(600000, 4.5)
        self.assertLess(elapsed[-1] - elapsed[0], 4.5, "more than one request waited")

    @pytest.mark.timing  # at the timeout, the node has 100 ms to reject a retry that is in flight
    def test_returns_busy_after_request_timeout(self):
        self.check_busy_errors(700, 0.6)

    def test_kill_while_others_wait(self):
        runner = self.occupy(ENDLESS)
        waiting = [self.client() for _ in range(4)]
        for client in waiting:
            client.cmd("INCR", self.key + "n")
        self.assertEqual(self.client()("SCRIPT", "KILL"), b"OK")
        self.assertError(runner.read(), "ERR Script killed by user with SCRIPT KILL")
        self.assertEqual(sorted(client.read() for client in waiting), [1, 2, 3, 4])

    def test_script_errors_are_not_retried(self):
        c, slot = self.client(), harness.slot_of(self.key)
        codes = ("BUSY", "CLUSTERDOWN", "LOADING", "TRYAGAIN", "NOAUTH", "NOSCRIPT", "READONLY", "MASTERDOWN", "MOVED %d" % slot, "ASK %d" % slot)
        for runs, code in enumerate(codes, 1):
            text = code + " other things"
            self.assertError(c("EVAL", "redis.call('INCR', KEYS[1]) return {err=ARGV[1]}", 1, self.key, text), text)
            self.assertEqual(self.node("GET", self.key), b"%d" % runs, "the proxy retried the script after " + code)
        self.assertError(c("EVAL", "return {err='MOVED 1 x:1'}", 0), "MOVED 1 x:1")
        raising = c.ok("SCRIPT", "LOAD", "redis.call('INCR', KEYS[1]) error({err='NOSCRIPT No matching script.'})")
        self.assertError(c("EVALSHA", raising, 1, self.key), "NOSCRIPT")
        self.assertEqual(self.node("GET", self.key), b"%d" % (len(codes) + 1))


class Threshold(harness.ReferenceTest):
    """A client sets busy-reply-threshold. The nodes start with the default of five seconds."""

    NODE_TIMEOUT = 60000
    NODE_CONFIG = {"busy-reply-threshold": 5000}
    DIRECTIVES = {"workers": 2, "request-timeout": 60000}
    LIBRARY = "#!lua name=spin\nredis.register_function('spin', function() %s end)" % ENDLESS

    def setUp(self):
        self.key = self.cluster.key(1)
        for server in (self.proxy, self.reference):
            with server.client() as c:
                c.ok("FUNCTION", "LOAD", "REPLACE", self.LIBRARY)
                c.ok("CONFIG", "SET", "lua-time-limit", 10)

    def tearDown(self):
        for node in self.cluster.nodes + [self.reference]:
            with node.client() as c:
                harness.wait_until(lambda: (c("SCRIPT", "KILL"), c("FUNCTION", "KILL"), c("PING"))[2] == b"PONG")
        self.client().ok("CONFIG", "SET", "lua-time-limit", 5000)

    def assert_same(self, scenario):
        """Runs scenario(runner, a, b) with three clients of each server, and compares what it yields."""
        results = []
        for server in (self.reference, self.proxy):
            with server.client() as runner, server.client() as a, server.client() as b:
                results.append([str(reply).split(" script: ")[0] for reply in scenario(runner, a, b)])
        self.assertEqual(results[1], results[0])

    def wait_busy(self, client):
        harness.wait_until(lambda: getattr(client("PING"), "code", "") == "BUSY", 10, "PING to fail")

    def test_both_names_are_one_setting(self):
        def scenario(c, *_):
            for name, value in (("busy-reply-threshold", 0), ("LUA-time-limit", 2**63 - 1), ("busy-reply-threshold", -1)):
                yield c("CONFIG", "SET", name, value) == b"OK"
                yield from (c("CONFIG", "GET", pattern) for pattern in ("busy-reply-threshold", "lua-time-*"))

        self.assert_same(scenario)

    def test_commands_fail_until_the_kill(self):
        for call, kill, other_kill in ((("EVAL", ENDLESS), "SCRIPT", "FUNCTION"), (("FCALL", "spin"), "FUNCTION", "SCRIPT")):

            def scenario(runner, a, b):
                runner.send(harness.encode(*call, 1, self.key) + harness.encode("PING"))
                self.wait_busy(a)
                for c in (a, b):
                    yield from (c(*words.split()) for words in ("PING", "ECHO a", "CONFIG SET timeout 0", "SCRIPT FLUSH", "HELLO 4"))
                    yield from (c("GET", self.key), c("EVAL", "return 1", 0), c(other_kill, "KILL"))
                yield from (a(kill, "KILL"), runner.read(), runner.read(), a("PING"), b("PING"), b("GET", self.key))

            with self.subTest(kill):
                self.assert_same(scenario)

    def test_a_transaction_is_discarded(self):
        """The script starts before the first of these commands, and is killed after the last."""
        commands = [("MULTI",), ("INCR", self.cluster.key(0)), ("INCR", self.cluster.key(0)), ("EXEC",), ("PING",)]
        for first, last in ((0, 1), (2, 2), (2, 3), (3, 3)):

            def scenario(runner, a, b):
                for i, command in enumerate(commands):
                    if i == first:
                        runner.cmd("EVAL", ENDLESS, 1, self.key)
                        self.wait_busy(a)
                    yield b(*command)
                    if i == last:
                        yield from (a("SCRIPT", "KILL"), runner.read())
                yield b("GET", self.cluster.key(0))

            with self.subTest(first=first, last=last):
                self.assert_same(scenario)

    def test_a_transaction_that_has_started_is_not_discarded(self):
        """The transaction has a local command, so it runs in steps. The script starts during the first one."""
        runner, a, b, node = self.client(), self.client(), self.client(), self.cluster.primary_of(0)
        self.addCleanup(node, "CLIENT", "UNPAUSE")
        node("CLIENT", "PAUSE", 600000, "WRITE")
        b.pipeline([("MULTI",), ("SET", self.cluster.key(0, "started"), 1), ("CLIENT", "GETREDIR")])
        b.cmd("EXEC")
        harness.wait_until(lambda: int(node.info("clients")["blocked_clients"]) > 0, what="the write to reach the node")
        runner.cmd("EVAL", ENDLESS, 1, self.key)
        self.wait_busy(a)
        node("CLIENT", "UNPAUSE")
        self.assertEqual(b.read(), [b"OK", -1])

    def test_scripts_in_other_forms(self):
        """Keyway runs a function in database 3 as a script, and one with undeclared keys in the cross-slot runtime."""
        undeclared = "redis.call('GET', ARGV[1]) " + ENDLESS
        for commands, kill in (
            ([("SELECT", 3), ("FCALL", "spin", 0)], "FUNCTION"),
            ([("MULTI",), ("EVAL", ENDLESS, 1, self.key), ("EXEC",)], "SCRIPT"),
            ([("EVAL_RO", undeclared, 1, self.key, self.key)], "SCRIPT"),
        ):

            def scenario(runner, a, _):
                runner.send(b"".join(harness.encode(*command) for command in commands))
                self.wait_busy(a)
                yield from (a("PING"), a(kill, "KILL"), "killed by user" in str(runner.read_n(len(commands))), a("PING"))

            with self.subTest(commands):
                self.assert_same(scenario)

    def test_a_client_never_gets_busy_for_its_own_script(self):
        c = self.client()
        c.cmd("EVAL", LONG, 1, self.key, 1)
        self.wait_busy(self.client())
        c.cmd("PING")
        self.assertEqual(c.read_n(2) + [c("PING")], [b"done", b"PONG", b"PONG"])

    def test_other_shards_keep_working(self):
        c, runner = self.client(), self.client()
        runner.cmd("EVAL", ENDLESS, 1, self.key)
        self.wait_busy(c)
        self.assertIsNone(c("GET", self.cluster.key(2)))
        c.ok("KEYWAY", "SCRIPTS")
        c.ok("SELECT", 3)

    def test_the_default_value_keeps_ping_working(self):
        c, runner = self.client(), self.client()
        c.ok("CONFIG", "SET", "lua-time-limit", 5000)
        runner.cmd("EVAL", ENDLESS, 1, self.key)
        with self.cluster.nodes[1].client() as node:
            self.wait_busy(node)
        self.assertError(c("GET", self.key), "BUSY")
        self.assertEqual(c("PING"), b"PONG")
