"""The proxy alone rejects a cross-slot write with -CROSSSLOT. Single-slot scripts run on the slot's owner."""

import hashlib

import pytest

import harness


@pytest.mark.core
class CrossSlot(harness.ProxyTest):
    MODULE = False

    def setUp(self):
        self.cluster.flush()
        self.a, self.b = "user:1", "order:7"
        self.assertNotEqual(harness.slot_of(self.a), harness.slot_of(self.b))

    def assert_rejected(self, *command):
        reply = self.client()(*command)
        self.assertError(reply, "CROSSSLOT")
        self.assertIn("hash tag", reply.text)

    def test_writes_are_rejected(self):
        a, b = self.a, self.b
        for command in (
            ["SINTERSTORE", a, b, a],
            ["RENAME", a, b],
            ["RENAMENX", a, b],
            ["SDIFFSTORE", a, a, b],
            ["ZUNIONSTORE", a, 2, a, b],
            ["LMOVE", a, b, "LEFT", "RIGHT"],
            ["RPOPLPUSH", a, b],
            ["SMOVE", a, b, "m"],
            ["COPY", a, b],
            ["MSETNX", a, 1, b, 2],
            ["PFMERGE", a, b],
            ["BITOP", "AND", a, a, b],
            ["EVAL", "return redis.call('MGET', unpack(KEYS))", 2, a, b],
        ):
            with self.subTest(command=command):
                self.assert_rejected(*command)

    def test_error_is_one_line_for_any_keys(self):
        c = self.client()
        for a, b in ((b"a\r\nb", b"\x00\xff"), (b"x" * 5000, b"y" * 5000), (b"{}", b"}{")):
            reply = c("RENAME", a, b)
            self.assertError(reply, "CROSSSLOT")
            self.assertTrue(c.raw.endswith(b"\r\n") and c.raw.count(b"\n") == 1)
            self.assertLess(len(c.raw), 2000)
            self.assertEqual(c("PING"), b"PONG")

    def test_rejected_command_has_no_effect(self):
        c = self.client()
        c.ok("MSET", self.a, "1", self.b, "2")
        self.assert_rejected("RENAME", self.a, self.b)
        self.assert_rejected("MSETNX", self.a, "x", self.b, "y")
        self.assertEqual(c("MGET", self.a, self.b), [b"1", b"2"])

    def test_rejection_keeps_pipeline_order(self):
        c = self.client()
        replies = c.pipeline([("SET", self.a, "1"), ("RENAME", self.a, self.b), ("GET", self.a), ("GET", self.b)])
        self.assertEqual([replies[0], replies[2], replies[3]], [b"OK", b"1", None])
        self.assertError(replies[1], "CROSSSLOT")

    def test_same_slot_is_forwarded(self):
        c = self.client()
        self.assertEqual(c("SADD", "{t}a", 1, 2, 3), 3)
        self.assertEqual(c("SADD", "{t}b", 2, 3, 4), 3)
        self.assertEqual(c("SINTERSTORE", "{t}c", "{t}a", "{t}b"), 2)
        self.assertEqual(c("SINTERCARD", 2, "{t}a", "{t}b"), 2)
        self.assertEqual(c("RENAME", "{t}c", "{t}d"), b"OK")


@pytest.mark.core
class Scripts(harness.ProxyTest):
    SCRIPT = "return {KEYS[1], ARGV[1], redis.call('INCR', KEYS[1])}"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.reference = harness.Server().start()
        cls.sha = hashlib.sha1(cls.SCRIPT.encode()).hexdigest()

    @classmethod
    def tearDownClass(cls):
        cls.reference.kill()
        super().tearDownClass()

    def test_eval_on_every_shard(self):
        c = self.client()
        for i in range(3):
            key = self.cluster.key(i, "ev")
            self.assertEqual(c("EVAL", self.SCRIPT, 1, key, "x"), [key.encode(), b"x", 1])
            self.assertEqual(c("GET", key), b"1")

    def test_load_exists_evalsha_flush(self):
        c = self.client()
        self.assertEqual(c("SCRIPT", "FLUSH"), b"OK")
        self.assertEqual(c("SCRIPT", "EXISTS", self.sha), [0])
        self.assertError(c("EVALSHA", self.sha, 1, self.cluster.key(0, "ns"), "x"), "NOSCRIPT")
        self.assertEqual(c("SCRIPT", "LOAD", self.SCRIPT), self.sha.encode())
        self.assertEqual(c("SCRIPT", "EXISTS", self.sha, "f" * 40), [1, 0])
        for i in range(3):
            key = self.cluster.key(i, "sha")
            self.assertEqual(c("EVALSHA", self.sha, 1, key, "x"), [key.encode(), b"x", 1])
        for node in self.cluster.nodes:
            self.assertEqual(node("SCRIPT", "EXISTS", self.sha), [1])
        self.assertEqual(c("SCRIPT", "FLUSH", "SYNC"), b"OK")
        self.assertEqual(c("SCRIPT", "EXISTS", self.sha), [0])

    def test_exists_only_if_on_every_shard(self):
        c = self.client()
        c.ok("SCRIPT", "FLUSH")
        self.cluster.nodes[0]("SCRIPT", "LOAD", self.SCRIPT)
        self.assertEqual(c("SCRIPT", "EXISTS", self.sha), [0])

    def test_script_that_never_ran_is_not_cached(self):
        """A script that Redis rejects or discards before compiling it is not cached, so EVALSHA does not find it."""
        text = "return redis.pcall('GET', KEYS[1])"
        sha = hashlib.sha1(text.encode()).hexdigest()
        c = self.client()
        variants = [[[name, text, keys]] for name in ("EVAL", "EVAL_RO", "eval") for keys in ("-1", "x", "1", "9223372036854775807")]
        variants += [[["MULTI"], ["EVAL", text, "1", "k"], ["DISCARD"]]]
        variants += [[["MULTI"], ["EVAL", text, "1", "k"], ["NOSUCH"], ["EXEC"]]]
        variants += [[["MULTI"], ["EVAL_RO", text, "-1"], ["EXEC"]], [["SCRIPT", "LOAD", text, "x"]]]
        with self.reference.client() as j:
            for variant in variants:
                for side in (c, j):
                    side.ok("SCRIPT", "FLUSH")
                    for command in variant:
                        side(*command)
                with self.subTest(variant=variant):
                    for command in (["EVALSHA", sha, "1", "k"], ["SCRIPT", "EXISTS", sha]):
                        self.assertEqual((c(*command), c.raw), (j(*command), j.raw))
        self.assertEqual(c("SCRIPT", "EXISTS", sha), [0])

    def test_invalid_script_is_not_cached(self):
        c = self.client()
        with self.reference.client() as j:
            for variant in (["EVAL", "return ((", "0"], ["EVAL_RO", "return ((", "1", "k"], ["SCRIPT", "LOAD", "return (("]):
                sha = hashlib.sha1(b"return ((").hexdigest()
                for command in (["SCRIPT", "FLUSH"], variant, ["SCRIPT", "EXISTS", sha], ["EVALSHA", sha, "0"], variant):
                    with self.subTest(variant=variant, command=command):
                        self.assertEqual((str(c(*command)), c.raw), (str(j(*command)), j.raw))

    def test_script_later_in_pipeline_is_not_cached_yet(self):
        text = "return {KEYS[1], 'further on'}"
        sha = hashlib.sha1(text.encode()).hexdigest()
        c = self.client()
        with self.reference.client() as j:
            for first, then in (("k", "k"), ("k", "other"), ("other", "k")):
                program = [["EVALSHA", sha, "1", first], ["EVAL", text, "1", then]]
                for side in (c, j):
                    side.ok("SCRIPT", "FLUSH")
                got, want = c.pipeline(program), j.pipeline(program)
                self.assertEqual([str(r) for r in got], [str(r) for r in want])
                self.assertError(got[0], "NOSCRIPT")
                self.assertEqual(c("EVALSHA", sha, "1", first), [first.encode(), b"further on"])

    def test_script_in_transaction_is_cached(self):
        text = "return 'of a transaction'"
        sha = hashlib.sha1(text.encode()).hexdigest()
        c = self.client()
        for name, last in (("EVAL", "EXEC"), ("eval_ro", "exec")):
            c.ok("SCRIPT", "FLUSH")
            c.ok("MULTI")
            c.ok("SET", self.cluster.key(0), "v")
            c.ok(name, text, 1, self.cluster.key(0))
            self.assertEqual(c(last), [b"OK", b"of a transaction"])
            for i in range(3):
                self.assertEqual(c("EVALSHA", sha, 1, self.cluster.key(i)), b"of a transaction")

    def test_errors_match_redis(self):
        c = self.client()
        with self.reference.client() as j:
            for command in (
                ["EVAL", "return 1", "x"],
                ["EVAL", "return 1", "-1"],
                ["EVAL", "return 1", "3", "k"],
                ["EVAL", "return 1"],
                ["EVALSHA", "f" * 40, "0"],
                ["EVALSHA", "short", "1", "k"],
                ["EVAL", "return (", "1", "k"],
                ["EVAL", "return redis.call('GET')", "1", "k"],
                ["EVAL", "return redis.call('NOPE', 'k')", "1", "k"],
                ["EVAL", "return redis.error_reply('OWN words')", "1", "k"],
                ["EVAL_RO", "return redis.call('SET', KEYS[1], '1')", "1", "k"],
                ["SCRIPT", "EXISTS"],
                ["SCRIPT", "NOSUCH"],
                ["SCRIPT", "LOAD"],
                ["SCRIPT", "LOAD", "return ("],
                ["SCRIPT", "FLUSH", "MAYBE"],
                ["FCALL", "nofunction", "1", "k"],
            ):
                with self.subTest(command=command):
                    self.assertEqual(c(*command), j(*command))

    def test_results_of_every_shape(self):
        c = self.client()
        with self.reference.client() as j:
            for text in (
                "return 1",
                "return 'x'",
                "return {1, {2, 'three'}, false, true, redis.status_reply('FINE')}",
                "return nil",
                "return {}",
                "return redis.call('PING')",
                "return 3.99",
            ):
                for keys in (["0"], ["1", "shape"]):
                    c("EVAL", text, *keys), j("EVAL", text, *keys)
                    self.assertEqual(c.raw, j.raw, text)

    def test_without_keys(self):
        c = self.client()
        self.assertEqual(c("EVAL", "return ARGV[1]", 0, "x"), b"x")

    def test_slowlog_shows_the_call_of_a_script_that_computes_its_keys(self):
        """The first calls have a coordinator, and later ones are forwarded inside the runtime."""
        c = self.start_proxy({"slowlog-log-slower-than": 0, "workers": 1}).client()
        self.addCleanup(c.close)
        digest = c.ok("SCRIPT", "LOAD", "return redis.call('STRLEN', KEYS[1] .. ARGV[1])")
        call = [b"EVALSHA", digest, b"1", b"{slow}", b":a"]
        for _ in range(12):
            c.ok("SLOWLOG", "RESET")
            self.assertEqual(c(*call), 0)
            self.assertEqual([entry[3] for entry in c("SLOWLOG", "GET")], [call, [b"SLOWLOG", b"RESET"]])

    def test_a_script_that_only_the_node_has(self):
        digest = self.cluster.primary_of(0)("SCRIPT", "LOAD", "return 'only on the node'")
        c, key = self.client(), self.cluster.key(0)
        with self.cluster.primary_of(0).client() as direct:
            self.assertEqual(c("EVALSHA", digest, 1, key).text, direct("EVALSHA", "0" * 40, 1, key).text)

    def test_script_flush_does_not_overtake_earlier_calls(self):
        c, text = self.client(), "return redis.call('STRLEN', KEYS[1] .. ARGV[1])"
        for _ in range(20):
            call = ("EVALSHA", c.ok("SCRIPT", "LOAD", text), 1, "{flush}", ":a")
            replies = c.pipeline([("MULTI",), ("GET", "{flush}"), ("EXEC",), call, call, ("SCRIPT", "FLUSH")])
            self.assertEqual(replies[3:], [0, 0, b"OK"])
