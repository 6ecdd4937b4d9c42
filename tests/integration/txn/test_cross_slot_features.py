"""Cross-slot execution combined with other features: the Lua sandbox, ACLs, databases and expiration."""

import hashlib

import pytest

import harness
import meta_harness

# Makes a script write to both shards before it runs the code under test.
WRITE_BOTH = "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1) "


class CrossSlotFeatures(harness.ReferenceTest):
    NODE_TIMEOUT = 60000

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1, meta_harness.LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.leader().keyway("PUT", "config", "databases-spread", 2)
        cls.DIRECTIVES = {
            "workers": 1,
            "request-timeout": 30000,
            "databases-spread": 2,
            "meta-secret": meta_harness.SECRET,
            "meta-nodes": cls.meta.addresses(),
        }
        super().setUpClass()
        cls.meta.attach(cls.cluster)

    def setUp(self):
        super().setUp()
        self.a, self.b = self.cluster.key(0), self.cluster.key(1)
        self.c, self.plain = self.client(), self.reference.client()
        self.addCleanup(self.plain.close)
        self.check("FLUSHALL")
        harness.wait_until(lambda: self.c("SMOVE", self.a, self.b, "x") == 0, what="cross-slot writes to be enabled")

    def check(self, *command):
        self.assertEqual(self.c(*command), self.plain(*command), command)

    def test_the_sandbox_behaves_like_the_server(self):
        for code in (
            "return {pcall(error, 'x')}",
            "return {pcall(error, 'x', 0)}",
            "return {loadstring('return ...')(4, 5)}",
            "return select(2, loadstring('return +', '=chunk'))",
            "return loadstring('return redis.call(\"INCR\", KEYS[1])')()",
            "return _G._G.KEYS",
            "return not getmetatable(redis)",
            "return _G.coroutine == coroutine and _G.xpcall == xpcall and _G.load == load",
        ):
            with self.subTest(code):
                self.check("EVAL", WRITE_BOTH + code, 2, self.a, self.b)

    def tracking_client(self, *options):
        tracker = self.client()
        self.assertNoErrors(tracker.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON", *options)]))
        return tracker

    @pytest.mark.timing  # an invalidation waits for half a second at most
    def test_invalidations_follow_the_reply_to_the_clients_own_write(self):
        a, b = self.a.encode(), self.b.encode()
        tracker = self.tracking_client("BCAST")

        def assert_both_invalidated():
            keys = tracker.read()[1]
            # A shard's report uses another connection, so it can reach the proxy after the shard's reply.
            self.assertCountEqual(keys if len(keys) == 2 else keys + tracker.read()[1], [a, b])

        for commands, reply in (([("MSET", a, 1, b, 1)], b"OK"), ([("MULTI",), ("INCR", a), ("INCR", b), ("EXEC",)], [2, 2]), ([("DEL", a, b)], 2)):
            self.assertEqual(tracker.pipeline(commands)[-1], reply)
            assert_both_invalidated()
        slow = self.cluster.primary_of(2)
        self.addCleanup(slow, "CLIENT", "UNPAUSE")
        self.c.ok("MSET", a, 1, b, 1)
        assert_both_invalidated()  # otherwise the next client could get these
        tracker = self.tracking_client("BCAST")
        tracker.ok("KEYWAY", "CONSISTENCY", "per-slot")  # only then do the other shards run their parts first
        slow("CLIENT", "PAUSE", 600000, "WRITE")
        tracker.cmd("UNLINK", a, b, self.cluster.key(2))
        harness.wait_until(lambda: self.c("GET", a) is None and self.c("GET", b) is None)
        slow("CLIENT", "UNPAUSE")
        self.assertEqual(tracker.read(), 2)
        self.assertCountEqual(tracker.read()[1], [a, b])
        tracker = self.tracking_client()
        tracker.ok("LLEN", b)
        tracker.cmd("BLMOVE", a, b, "LEFT", "LEFT", 0)
        harness.wait_until(lambda: int(self.proxy.info()["blocked_clients"]) == 1, what="the client to block")
        self.c.ok("RPUSH", a, "x")
        self.assertEqual(tracker.read_n(2), [b"x", [b"invalidate", [b]]])

    def test_invalidations_do_not_wait_for_a_stalled_write(self):
        tracker, node, other = self.tracking_client("BCAST"), self.cluster.primary_of(1), self.cluster.key(2)
        self.addCleanup(node, "CLIENT", "UNPAUSE")
        node("CLIENT", "PAUSE", 600000, "WRITE")
        tracker.cmd("MSET", self.a, 1, self.b, 1)
        harness.wait_until(lambda: node.info("clients")["blocked_clients"] != "0", what="the write to stall")
        self.c.ok("SET", other, 1)
        self.assertEqual(tracker.read(), [b"invalidate", [other.encode()]])
        node("CLIENT", "UNPAUSE")
        self.assertEqual(tracker.read(), b"OK")

        tracker = self.tracking_client("BCAST")
        tracker.ok("KEYWAY", "CONSISTENCY", "per-slot")
        self.c.ok("SET", other, 2)
        while tracker.read() != [b"invalidate", [other.encode()]]:
            pass  # the reports of the first MSET can be late
        node("CLIENT", "PAUSE", 600000, "WRITE")
        self.assertEqual(tracker("MSET", self.a, 1, self.b, 1), [b"invalidate", [self.a.encode()]])
        node("CLIENT", "UNPAUSE")
        self.assertIn(b"OK", tracker.read_n(2))

    def each_way_to_run_a_script(self):
        """Yields a key for each combination of wrappers, with self.c and self.plain set up for it."""
        self.check("ACL", "SETUSER", "ann", "on", ">pw", "+@all", "-lolwut", "~*", "&*")
        self.addCleanup(self.client(), "ACL", "DELUSER", "ann")
        self.c.ok("KEYWAY", "FAMILY", "SET", "acct", "acct:{*}:*")
        self.addCleanup(self.client(), "KEYWAY", "FAMILY", "DEL", "acct")
        for user in ("default", "ann"):
            self.check("AUTH", user, "pw")
            for database, key in ((0, self.a), (0, "acct:1:x"), (2, "k"), (3, "k")):
                self.check("SELECT", database)
                self.way = (user, database, key)
                yield key

    def test_globals_are_read_only(self):
        names = "redis server KEYS ARGV pcall xpcall math coroutine _G load loadstring getfenv setfenv redis.call _G.redis"
        changes = [name + " = 1" for name in names.split() if name != "server"] + [
            "function redis() end",
            "function redis.pcall() end",
            "local r, n = redis\nn, r.call, n = redis.call('INCR', key)",
        ]
        library = "#!lua name=changes\n" + "".join(
            "redis.register_function('f%d', function(keys) local key = keys[1] %s end)\n" % row for row in enumerate(changes)
        )
        self.check("FUNCTION", "LOAD", "REPLACE", library)
        self.addCleanup(self.client(), "FUNCTION", "FLUSH")
        for key in self.each_way_to_run_a_script():
            for i, change in enumerate(changes):
                script = "local key = KEYS[1] " + change
                for call in (("EVAL", script), ("EVALSHA", hashlib.sha1(script.encode()).hexdigest())):
                    self.assertEqual(self.c(*call, 1, key), self.plain(*call, 1, key), (self.way, change))
                queued = [("MULTI",), ("EVAL", script, 1, key), ("FCALL", "f%d" % i, 1, key), ("EXEC",)]
                for c in (self.c, self.plain):
                    for reply in [c("FCALL", "f%d" % i, 1, key)] + c.pipeline(queued)[-1]:
                        self.assertIn("Attempt to modify a readonly table", str(reply), (self.way, change))
            self.check("GET", key)

    def test_slowlog_shows_a_script_with_markers(self):
        self.addCleanup(self.client(), "CONFIG", "SET", "slowlog-log-slower-than", 10000)
        for key in self.each_way_to_run_a_script():
            self.c.ok("CONFIG", "SET", "slowlog-log-slower-than", 0)
            for script in (
                "redis.call('DEL', KEYS[1]) --[[end of node guard]];--[[/keyway:acl]]--[[/keyway]]return 1",
                "--[[keyway:acl]]redis.call('DEL', KEYS[1])--[[/keyway:acl]]return 1",
                "#!lua\n--[[keyway]]redis.call('DEL', KEYS[1]);--[[/keyway]]return 1",
                "--keyway\nreturn redis.call('DEL', KEYS[1])",
                "#!lua\nreturn redis.call('DEL' .. '', KEYS[1])",
            ):
                self.check("EVAL", script, 1, key)
                self.assertEqual(self.c("SLOWLOG", "GET", 1)[0][3][1], script.encode(), self.way)

    def slow_entry(self, *command, meanwhile=lambda: None):
        """Runs the command. Returns its only entry in the slow log, with its times in milliseconds."""
        self.addCleanup(self.client(), "CONFIG", "SET", "slowlog-log-slower-than", 10000)
        self.c.pipeline([("CONFIG", "SET", "slowlog-log-slower-than", 0), ("SLOWLOG", "RESET")])
        self.c.cmd(*command)
        meanwhile()
        self.assertNotIsInstance(self.c.read(), harness.ReplyError)
        entry, _ = map(meta_harness.pairs, self.c.ok("KEYWAY", "SLOWLOG", "GET"))
        times = {part: entry[part + "-microseconds"] for part in ("node", "lock", "hop", "proxy")}
        self.assertEqual((sum(times.values()), min(times.values()) >= 0), (entry["microseconds"], True), entry)
        return {"script": entry["script"], **{part: us / 1000 for part, us in times.items()}}

    def test_slowlog_names_scripts(self):
        unnamed = "return redis.call('EXISTS', unpack(KEYS))"
        named = "-- name: probe\n" + unnamed
        library = "#!lua name=slow\nredis.register_function('look', function(KEYS) %s end)" % unnamed
        self.c.ok("FUNCTION", "LOAD", "REPLACE", library)
        self.addCleanup(self.client(), "FUNCTION", "FLUSH")
        calls = {
            ("EVAL", unnamed): hashlib.sha1(unnamed.encode()).hexdigest(),
            ("EVAL", named + " " * 20000): "probe",  # too long for the log to keep its arguments
            ("EVALSHA", self.c.ok("SCRIPT", "LOAD", named)): "probe",
            ("FCALL", "look"): "look",
        }
        for database, keys in ((0, [self.a]), (0, [self.a, self.b]), (3, ["x", "y"])):
            self.c.ok("SELECT", database)
            for call, name in calls.items():
                self.assertEqual(self.slow_entry(*call, len(keys), *keys)["script"], name, (database, keys, call[0]))

    def test_slowlog_separates_node_time_from_locks_and_hops(self):
        busy = self.slow_entry("EVAL", WRITE_BOTH + "for _ = 1, 2e7 do end", 2, self.a, self.b)
        self.assertGreater(busy["node"], 20, busy)
        self.c.ok("DEL", self.a, self.b)
        before = sum(node.calls("kw.step") for node in self.cluster.nodes)
        pops = "for _ = 1, 100 do redis.call('SPOP', KEYS[1]) redis.call('SPOP', KEYS[2]) end"  # cannot run on a copy
        hops = self.slow_entry("EVAL", pops, 2, self.a, self.b)
        self.assertGreater(sum(node.calls("kw.step") for node in self.cluster.nodes) - before, 190)
        self.assertGreater(hops["hop"], 1, hops)  # at least 5 µs for each round trip

    def test_slowlog_shows_the_wait_for_a_lock(self):
        node, locks = self.cluster.owner(harness.slot_of(self.b)), harness.lock_hash(self.b)

        def attempts():
            stats = node.info("commandstats").get("cmdstat_kw.step", "calls=0")
            return int(node.info("stats")["total_error_replies"]) + int(stats[6:].split(",")[0])

        def unlock():
            goal = attempts() + 12
            harness.wait_until(lambda: attempts() >= goal, what="the proxy to retry")
            node("EVAL", "redis.call('KW.ENTER') redis.call('DEL', ARGV[1])", 0, locks)

        for command in (("EVAL", WRITE_BOTH, 2, self.a, self.b), ("GET", self.b), ("MGET", self.a, self.b)):
            harness.wait_until(lambda: node("KEYS", locks) == [], what="the previous locks to be released")
            node("HSET", locks, self.b, "owner")
            waited = self.slow_entry(*command, meanwhile=unlock)
            self.assertGreater(waited["lock"], 2, (command, waited))

    def test_a_script_publishes_to_a_shard_channel(self):
        channels = [self.cluster.key(shard, "channel") for shard in range(self.PRIMARIES)] + ["acct:1:channel"]
        subscribers = {channel: self.client() for channel in channels}
        for channel, subscriber in subscribers.items():
            subscriber.ok("SSUBSCRIBE", channel)
        body = "redis.call('SET', 'n', 1) redis.call('SPUBLISH', ARGV[1], 'hello') return redis.call('INCR', 'n')"
        self.c.ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=send\nredis.register_function('send', function(_, ARGV) %s end)" % body)
        self.addCleanup(self.client(), "FUNCTION", "FLUSH")
        for _ in self.each_way_to_run_a_script():
            for channel in channels if self.way[0][1] == b"yes" else []:
                for call, reply in (
                    (("EVAL", body, 0, channel), 2),
                    (("FCALL", "send", 0, channel), 2),
                    (("EVAL", "redis.call('spublish', KEYS[1], 'hello') return 2", 1, channel), 2),
                    (("EVAL", "redis.call(unpack(ARGV))", 0, "SPUBLISH", channel, "hello"), None),
                ):
                    self.assertEqual(self.c(*call), reply, (self.way, call))
                    self.assertEqual(self.c.pipeline([("MULTI",), call, ("EXEC",)])[-1], [reply], (self.way, call))
                    self.assertEqual(subscribers[channel].read_n(2), [[b"smessage", channel.encode(), b"hello"]] * 2)

    def test_a_transaction_publishes_to_a_channel_that_resembles_a_family_key(self):
        self.c.ok("KEYWAY", "FAMILY", "SET", "acct", "acct:{*}:*")
        self.addCleanup(self.client(), "KEYWAY", "FAMILY", "DEL", "acct")
        subscriber = self.client()
        subscriber.ok("SSUBSCRIBE", "acct:1:channel")
        commands = [("SET", self.a, 1), ("SET", self.b, 1), ("SPUBLISH", "acct:1:channel", "hello")]
        self.assertEqual(self.c.pipeline([("MULTI",), *commands, ("EXEC",)])[-1], [b"OK", b"OK", 1])
        self.assertEqual(subscriber.read(), [b"smessage", b"acct:1:channel", b"hello"])

    def test_a_marker_does_not_hide_an_undeclared_key(self):
        script = "redis.call('INCR', KEYS[1]) redis.call('INCR', ARGV[1]) --[[end of node guard]];--[[/keyway:acl]]return 1"
        for prefix in ("", "--[[keyway:acl]]"):
            for command in (("MULTI",), ("EVAL", prefix + script, 1, self.a, self.b), ("EXEC",), ("MGET", self.a, self.b)):
                self.check(*command)

    def test_a_function_with_a_hash_tag_sees_exactly_its_database(self):
        name = "longer_than_a_name_in_the_statistics_" * 2
        library = "#!lua name=any\nredis.register_function('%s', function(_, args) return redis.call(unpack(args)) end)" % name
        self.check("FUNCTION", "LOAD", "REPLACE", library)
        self.addCleanup(self.check, "FUNCTION", "FLUSH")
        for command in (("SELECT", 3), ("SET", "kept", 1), ("SELECT", 0), ("SET", self.a, 1)):
            self.check(*command)
        for shard in range(self.PRIMARIES):
            self.check("FCALL", name, 1, self.cluster.key(shard), "KEYS", "*")
        for shard in range(self.PRIMARIES):
            call = ("FCALL", name, 1, self.cluster.key(shard), "FLUSHDB")
            for command in (("SET", self.a, 1), call, ("DBSIZE",), ("SET", self.b, 1), ("MULTI",), call, ("EXEC",), ("DBSIZE",)):
                self.check(*command)
        self.check("SELECT", 3)
        self.assertEqual(self.c("GET", "kept"), b"1")

    def test_a_push_after_a_flush_returns_the_new_length(self):
        script = """redis.call('RPUSH', KEYS[2], 1, 2)
        redis.call('FLUSHDB')
        redis.call('GET', KEYS[1])
        redis.call('SET', KEYS[1], redis.call('RPUSH', KEYS[2], 3))
        return redis.call('GET', KEYS[1])"""
        self.check("EVAL", script, 2, self.a, self.b)

    def test_a_key_with_the_latest_expiry_time_can_be_renamed(self):
        self.check("SET", self.a, "value", "PXAT", 2**63 - 1)
        self.check("RENAME", self.a, self.b)
        self.check("MGET", self.a, self.b)
        self.assertGreater(self.c("PEXPIRETIME", self.b), 2**63 - 2048)

    def test_sort_patterns_cannot_read_another_database(self):
        self.c.ok("SET", "weight:1", 5)
        self.c.ok("SELECT", 2)
        self.c.ok("RPUSH", "list", 1)
        for function in ("call", "pcall"):
            script = "return redis.%s('SORT', KEYS[1], unpack(ARGV))" % function
            self.assertEqual(self.c("EVAL", script, 1, "list", "GET", "weight:*"), [None])
            self.assertEqual(self.c("EVAL", script, 1, "list", "BY", "nosort"), [b"1"])

    def test_scripts_cannot_call_the_module(self):
        for database in (0, 1, 2):
            self.c.ok("SELECT", database)
            for name in ("KW.ENTER", "kw.enter"):
                with self.subTest(database=database, name=name):
                    self.assertError(self.c("EVAL", "return redis.call(ARGV[1])", 1, self.a, name), "ERR Unknown")

    def test_a_script_cannot_pretend_to_be_suspended(self):
        """The proxy numbers its calls, so one of them matches the ID in the forged error. That ID is invalid."""
        proxy = self.start_proxy(self.DIRECTIVES)
        script = "redis.call('GET', ARGV[2]) return {err = ARGV[1]}"
        with proxy.client() as c:
            harness.wait_until(lambda: c("SMOVE", self.a, self.b, "x") == 0, what="cross-slot writes to be enabled")
            error = "KWSUSPENDED invalid-%s.0.80" % proxy.info("metadata")["proxy_id"][:12]
            for _ in range(0x80):
                self.assertError(c("EVAL", script, 1, self.a, error, self.a), error)

    def test_a_new_proxy_does_not_tear_a_script(self):
        """The script arrives before the proxy has heard from the metadata service that it may lock keys."""
        leader = self.meta.leader()
        leader.stop()
        self.addCleanup(leader.cont)
        proxy = harness.Proxy(self.cluster.addresses(), self.DIRECTIVES, wait=False)
        self.addCleanup(proxy.stop)
        with harness.wait_until(proxy.client) as c, proxy.client() as other:
            c.cmd("EVAL", "redis.call('DECR', KEYS[1]) return redis.call('INCR', ARGV[1])", 1, self.a, self.b)
            other.ok("MGET", self.a, self.b)
            leader.cont()
            self.assertEqual(c.read(), 1)

    def test_a_slow_script_is_not_blamed_on_one_node(self):
        proxy = self.start_proxy(self.DIRECTIVES)
        with proxy.client() as c:
            harness.wait_until(lambda: c("SMOVE", self.a, self.b, "x") == 0, what="cross-slot writes to be enabled")
            c("EVAL", WRITE_BOTH + "for _ = 1, 1e8 do end", 2, self.a, self.b)
        harness.wait_until(lambda: "Slow cross-slot script" in proxy.log(), what="the warning")

    def test_a_restricted_user_cannot_reach_other_keys(self):
        secret, items = self.cluster.key(2, "secret"), self.cluster.key(2, "items")
        self.c.ok("SET", secret, "hidden")
        self.c.ok("RPUSH", items, secret)
        self.c.ok("ACL", "SETUSER", "limited", "on", ">password", "+@all", *("~" + key for key in (self.a, self.b, items)))
        self.addCleanup(self.c, "ACL", "DELUSER", "limited")
        user = self.client()
        user.ok("AUTH", "limited", "password")
        for command in (
            ("MGET", self.a, secret),
            ("COPY", secret, self.a, "REPLACE"),
            ("RENAME", self.a, secret),
            ("BITOP", "OR", self.a, self.b, secret),
            ("SORT", items, "ALPHA", "GET", "*"),
        ):
            with self.subTest(command):
                self.assertError(user(*command), ("NOPERM", "ERR GET option of SORT denied"))
                reply = user("EVAL", WRITE_BOTH + "return redis.call(unpack(ARGV))", 2, self.a, self.b, *command)
                self.assertError(reply, ("ERR The user executing the script can't", "ERR GET option of SORT denied"))
        self.assertEqual(self.c("GET", secret), b"hidden")
