"""FENCED accepts only the tokens of a lock's holders, whatever happens to its records, and clients cannot reach them."""

import random

import pytest

import harness
from harness import Client, Proxy, ReplyError, slot_of, wait_until
from meta_harness import SECRET, MetaCluster, MetaTest

LONG = 600000  # ms; a lease that no test outlives
LARGE = b"x" * (2 << 20)
INCREMENT = "return {redis.call('INCRBY', KEYS[1], ARGV[1]), #KEYS, #ARGV}"
LIBRARY = "#!lua name=counter\nredis.register_function('add', function(KEYS, ARGV) %s end)" % INCREMENT
RESERVED = "ERR Key names that begin with 'keyway:{'"


class FencedTest(MetaTest):
    """The metadata service, the cluster and the proxy are shared by the whole file."""

    @classmethod
    def setUpClass(cls):
        """Keeps MetaTest from starting a second service, which the shared proxy would not use."""

    @classmethod
    def tearDownClass(cls):
        """Keeps MetaTest from stopping the shared service after the first class."""

    def setUp(self):
        self.cluster.flush()
        self.lock = self.id()
        self.c = self.client()

    def client(self, proxy=None):
        c = Client((proxy or self.proxy).port)
        self.addCleanup(c.close)
        return c

    def start_proxy(self, directives):
        proxy = Proxy(self.cluster.addresses(), service() | directives)
        self.addCleanup(proxy.stop)
        return proxy

    def acquire(self, owner, *options):
        """Returns the arguments that fence a command."""
        return "FENCED", self.lock, self.c.ok("LOCK", "ACQUIRE", self.lock, "OWNER", owner, "PX", LONG, *options)

    def release(self, owner):
        self.assertEqual(self.c("LOCK", "RELEASE", self.lock, "OWNER", owner), 1)

    def stale_and_current(self, key="k"):
        """Returns the fences of two successive holders, each of which has used the key's slot."""
        stale = self.acquire("first")
        self.c.ok(*stale, "GET", key)
        self.release("first")
        current = self.acquire("second")
        self.c.ok(*current, "GET", key)
        return stale, current

    def record(self, key="k"):
        node = self.cluster.owner(slot_of(key))
        (name,) = node("KEYS", "keyway:fence:*")
        return node, name


def service():
    return {"meta-nodes": FencedTest.meta.addresses(), "meta-secret": SECRET, "workers": 1, "request-timeout": LONG}


def setUpModule():
    FencedTest.meta = MetaCluster(1)
    FencedTest.cluster = harness.Cluster(2, replicas=1, node_timeout=15000)
    FencedTest.proxy = Proxy(FencedTest.cluster.addresses(), service() | {"family": ["rq", "{rq}:*"]})


def tearDownModule():
    FencedTest.proxy.stop()
    FencedTest.cluster.stop()
    FencedTest.meta.close()


@pytest.mark.core
@pytest.mark.ci
class Tokens(FencedTest):
    def test_a_stale_token_is_rejected_after_the_record_is_lost(self):
        stale, current = self.stale_and_current()
        node, record = self.record()
        for loss in (("DEL", record), ("PEXPIRE", record, 1), ("SET", record, 0), ("FLUSHALL",)):
            node(*loss)
            self.assertError(self.c(*stale, "SET", "k", "stale"), "STALETOKEN")
            self.assertEqual(self.c(*current, "SET", "k", "current"), b"OK")

    def test_a_stale_token_is_rejected_after_a_script_overwrites_the_record(self):
        """`record` lists the current token. `older` is its earlier value, and `foreign` is another lock's record."""
        prelude = """
            local record, foreign = 'keyway:' .. ARGV[1], 'keyway:' .. ARGV[2]
            local older, dump, token = ARGV[3], ARGV[4], ARGV[5]
            local call, scratch = redis.call, KEYS[1]
        """
        overwrites = [
            "call('SET', record, 1, 'KEEPTTL')",
            "call('SET', record, '', 'KEEPTTL')",
            "call('SET', record, ' ' .. token .. ' ', 'KEEPTTL')",
            "call('DEL', record) call('HSET', record, token, token)",
            "call('RPUSH', scratch, older) call('SORT', scratch, 'ALPHA', 'STORE', record)",
            "call('APPEND', record, token .. ' ')",
            "call('SETRANGE', record, call('STRLEN', record) - #token - 1, token)",
            "call('SET', record, older)",
            "call('SET', record, older, 'KEEPTTL')",
            "call('SET', record, older, 'EX', 3600)",
            "call('RESTORE', record, 3600000, dump, 'REPLACE')",
            "call('SET', scratch, older, 'EX', 3600) call('RENAME', scratch, record)",
            "call('COPY', foreign, record, 'REPLACE')",
            "call('RENAME', foreign, record)",
        ]
        node = self.cluster.owner(slot_of("k"))
        for n, overwrite in enumerate(overwrites):
            with self.subTest(overwrite):
                node("FLUSHALL")
                self.lock = "%s-%d" % (self.id(), n)
                token = self.c.ok("LOCK", "ACQUIRE", self.lock, self.lock + "-foreign", "OWNER", "first", "PX", LONG)
                self.c.ok("FENCED", self.lock, token, "GET", "k")
                _, record = self.record()
                older = node("GET", record), node("DUMP", record)
                self.c.ok("FENCED", self.lock + "-foreign", token, "GET", "k")
                self.release("first")
                current = self.acquire("second")
                self.c.ok(*current, "SET", "k", 1)
                name = record.removeprefix(b"keyway:")
                # The proxy would reject these names.
                node("EVAL", prelude + overwrite, 1, "{k}scratch", name, name + b"-foreign", *older, token)
                self.assertError(self.c("FENCED", self.lock, token, "INCR", "k"), "STALETOKEN")
                self.assertEqual(self.c(*current, "INCR", "k"), 2)

    def test_a_script_cannot_forge_a_record(self):
        """It writes an exact copy of the version that listed the stale token, and tries to seal that."""
        forge = """local name = 'keyway:' .. ARGV[1]
            _G.redis.call('SET', name, ARGV[2], 'PXAT', ARGV[3])
            return _G.redis.pcall('KW.SEAL', string.rep('0', 32), name, ARGV[2]).err"""
        stale = self.acquire("first")
        self.c.ok(*stale, "SET", "k", 0)
        node, record = self.record()
        older = node("GET", record), node("PEXPIRETIME", record)
        self.release("first")
        current = self.acquire("second")
        args = (1, "{k}", record.removeprefix(b"keyway:"), *older)
        self.assertIn("reserved for Keyway", self.c(*current, "EVAL", forge, *args).text)
        self.assertIn(b"Unknown", self.c.ok(*current, "EVAL", forge.replace("_G.redis.call", "-- "), *args))
        self.assertError(self.c(*stale, "INCR", "k"), "STALETOKEN")
        self.assertEqual(self.c(*current, "INCR", "k"), 1)

    def test_a_node_that_cannot_be_identified_rejects_fenced_writes(self):
        _, current = self.stale_and_current()
        node, _ = self.record()
        node("ACL", "SETUSER", "keyway-client", "-cluster|myid")
        self.addCleanup(node, "ACL", "SETUSER", "keyway-client", "+cluster|myid")
        self.assertIn("CLUSTER MYID", self.c(*current, "SET", "k", 1).text)
        self.assertIsNone(self.c("GET", "k"))

    def test_a_token_that_was_not_issued_for_the_lock_is_rejected(self):
        fence = self.acquire("a")
        other = self.c.ok("LOCK", "ACQUIRE", self.lock + "-other", "OWNER", "a", "PX", LONG)
        for token in (other, 2**53 - 1):
            self.assertError(self.c("FENCED", self.lock, token, "SET", "k", 1), "STALETOKEN")
        self.assertEqual(self.c(*fence, "INCR", "k"), 1)
        self.assertError(self.c("FENCED", "", fence[2], "GET", "k"), "ERR a lock name must be")

    def test_all_shared_holders_are_accepted_until_a_writer_follows(self):
        for count in (2, 130):  # the service lists at most 128 holders
            readers = [self.acquire(i, "SHARED") for i in range(count)]
            for fence in (readers[-1], readers[0], readers[-1]):
                self.assertEqual(self.c(*fence, "SET", "k", 1), b"OK")
            self.c.ok("LOCK", "FORCE", self.lock)
            self.c.ok(*self.acquire("writer"), "GET", "k")
            self.assertError(self.c(*readers[-1], "GET", "k"), "STALETOKEN")
            self.release("writer")

    def test_semaphore_holder_is_rejected_after_successor_writes(self):
        first, second = self.acquire("a", "LIMIT", 2), self.acquire("b", "LIMIT", 2)
        self.c.ok(*second, "INCR", "k")
        self.release("b")
        self.c.ok(*self.acquire("c", "LIMIT", 2), "INCR", "k")
        self.assertError(self.c(*second, "INCR", "k"), "STALETOKEN")
        self.assertEqual(self.c(*first, "INCR", "k"), 3)

    def test_a_stale_token_is_rejected_after_eviction(self):
        stale, current = self.stale_and_current()
        node, record = self.record()
        self.addCleanup(node, "CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
        node("CONFIG", "SET", "maxmemory-policy", "volatile-lru", "maxmemory", 1)
        wait_until(lambda: not node("EXISTS", record))
        self.assertIsInstance(self.c(*stale, "DEL", "k"), ReplyError)
        node("CONFIG", "SET", "maxmemory", 0)
        self.assertError(self.c(*stale, "INCR", "k"), "STALETOKEN")
        self.assertEqual(self.c(*current, "INCR", "k"), 1)

    def test_records_expire_soon(self):
        self.stale_and_current()
        node, record = self.record()
        self.assertIn(node("TTL", record), range(1, 91))

    def test_pipelined_commands_wait_for_the_verification(self):
        fence = self.acquire("a")
        commands = [(*fence, "APPEND", "k", "a"), ("APPEND", "k", "b"), (*fence, "APPEND", "k", "c"), ("GET", "k")]
        replies = self.c.pipeline(commands + [(*fence, "SET", "other", LARGE), ("LOCK", "RELEASE", self.lock, "OWNER", "a")])
        self.assertEqual(replies, [1, 2, 3, b"abc", b"OK", 1])

    def test_only_an_unknown_token_needs_the_metadata_service(self):
        impatient, leaving = self.start_proxy({"request-timeout": 1000}), self.client()
        fence = self.acquire("a")
        self.c.ok(*fence, "SET", "k", 1)
        self.meta.node(1).stop()
        self.addCleanup(self.meta.node(1).cont)
        self.assertEqual(self.c(*fence, "INCR", "k"), 2)
        leaving.cmd(*fence, "GET", "elsewhere")
        self.assertIsInstance(self.client(impatient)(*fence, "SET", "other", 1), ReplyError)
        leaving.close()
        self.assertIsNone(self.c("GET", "other"))

    def test_a_verification_that_arrives_late_does_not_admit_a_stale_token(self):
        """Replays the second step of a proxy that stalled after the service had confirmed its token."""
        node, stale = self.cluster.owner(slot_of("k")), self.acquire("first")
        with node.client() as monitor:
            monitor.ok("MONITOR")
            self.c.ok(*stale, "GET", "k")
            node("ECHO", "end of capture")
            gates = [line for line in iter(lambda: monitor.read().split(b"] ", 1)[1], b'"ECHO" "end of capture"') if b"UNVERIFIED" in line]
        late = [arg.encode().decode("unicode_escape") for arg in gates[-1].decode()[1:-1].split('" "')]
        direct = self.enterContext(node.client())
        self.assertEqual(direct(*late), b"OK")
        self.release("first")
        self.c.ok(*self.acquire("second"), "GET", "k")
        self.assertError(direct(*late), "STALETOKEN")
        node("FLUSHALL")
        for _ in range(2):
            self.assertError(direct(*late), "UNVERIFIED")

    def test_a_promoted_replica_does_not_trust_the_old_record(self):
        key = self.cluster.key(0)
        stale = self.acquire("a")
        self.c.ok(*stale, "SET", key, 1)
        self.release("a")
        self.cluster.failover(0)
        self.assertError(self.c(*stale, "INCR", key), "STALETOKEN")
        self.assertEqual(self.c(*self.acquire("b"), "INCR", key), 2)

    def test_a_slot_that_migrates(self):
        key = self.cluster.key(1, n=1)
        stale, current = self.stale_and_current(key)
        self.c.ok(*current, "SET", key, 1)
        move = self.cluster.move(slot_of(key), self.cluster.primary_of(0))
        move.begin()
        move.move(key)
        self.c.send(harness.encode(*stale, "INCR", key) + harness.encode(*current, "INCR", key))
        move.move_all()
        move.finish()
        self.assertError(self.c.read(), "STALETOKEN")
        self.assertEqual(self.c.read(), 2)

    def test_durable_writes(self):
        c, fence = self.client(self.start_proxy({"durable": 1})), self.acquire("a")
        wait_until(lambda: harness.replicas_online(self.cluster.nodes))
        self.assertEqual([c(*fence, "INCR", "k"), c(*fence, "INCR", "k")], [1, 2])


@pytest.mark.core
@pytest.mark.ci
class ScriptsAndTransactions(FencedTest):
    @pytest.mark.core
    def test_no_integer_is_rounded(self):
        """Runs the same commands on a plain server, alone and in a transaction."""
        _, fence = self.stale_and_current()
        server = harness.Server().start()
        self.addCleanup(server.kill)
        rng, c, plain = random.Random(1), self.client(), self.enterContext(server.client())

        def number():
            return rng.choice((1, -1)) * rng.choice((rng.getrandbits(62), 2**53 + rng.randrange(-2, 3), 2**63 - 1, rng.getrandbits(8)))

        def field():
            operation = rng.choice(("GET", "SET", "INCRBY"))
            words = [operation, rng.choice(("i64", "u63", "i55", "u54", "i8")), rng.choice((0, 3, "#1"))]
            return ["OVERFLOW", rng.choice(("WRAP", "SAT", "FAIL")), *words] + [number()] * (operation != "GET")

        def command():
            fields = [word for _ in range(rng.randrange(1, 4)) for word in field()]
            plain_ones = [("INCR", "{n}"), ("DECR", "{n}"), ("INCRBY", "{n}", number()), ("DECRBY", "{n}", number())]
            return rng.choice([*plain_ones, ("HINCRBY", "{n}h", "f", number()), *[("BITFIELD", "{n}b", *fields)] * 3, ("BITFIELD", "{n}b", *fields, "GET")])

        def shown(reply):
            return [*map(shown, reply)] if isinstance(reply, list) else str(reply) if isinstance(reply, harness.ReplyError) else reply

        for resp in (2, 3):
            c.ok("HELLO", resp)
            plain.ok("HELLO", resp)
            for _ in range(150):
                alone, queued = command(), [command(), command()]
                self.assertEqual(shown(c(*fence, *alone)), shown(plain(*alone)), alone)
                replies = c.pipeline([("MULTI",), (*fence, *queued[0]), queued[1], ("EXEC",)])
                self.assertEqual(shown(replies[-1]), shown(plain.pipeline([("MULTI",), *queued, ("EXEC",)])[-1]), queued)

    def check_scripts(self, c, key):
        sha1 = self.c.ok("SCRIPT", "LOAD", INCREMENT)
        self.c.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        stale = self.acquire("first")
        self.release("first")
        current = self.acquire("second")
        calls = [("EVAL", INCREMENT), ("EVAL", "#!lua\n" + INCREMENT), ("EVALSHA", sha1), ("FCALL", "add")]
        for count, call in enumerate(calls, 1):
            self.assertError(c(*stale, *call, 1, key, 100), "STALETOKEN")
            self.assertEqual(c(*current, *call, 1, key, 1), [count, 1, 1], call)
        self.assertEqual(c(*current, "EVAL_RO", "return redis.call('GET', KEYS[1])", 1, key), b"4")
        self.assertError(c(*current, "EVALSHA", "0" * 40, 1, key), "NOSCRIPT")
        for fence in (stale, current):
            queued = [("INCR", key), (*fence, "GET", key), *[(*call, 1, key, 1) for call in calls], ("PING",)]
            replies = c.pipeline([("MULTI",), *queued, ("EXEC",)])
            self.assertEqual(replies[1:-1], [b"QUEUED"] * len(queued))
            if fence is stale:
                self.assertError(replies[-1], "STALETOKEN")
        self.assertEqual(replies[-1], [5, b"5", [6, 1, 1], [7, 1, 1], [8, 1, 1], [9, 1, 1], b"PONG"])
        self.assertEqual(c("GET", key), b"9")
        return current

    def test_in_database_0(self):
        self.check_scripts(self.c, "k")

    def test_in_resp3(self):
        self.c.ok("HELLO", 3)
        self.check_scripts(self.c, "k")

    def test_in_a_numbered_database(self):
        self.c.ok("SELECT", 3)
        fence = self.check_scripts(self.c, "k")
        self.c.ok(*fence, "EVAL", "return redis.call('RPUSH', KEYS[1] .. ':list', 'a')", 1, "k")
        self.assertEqual(self.c(*fence, "LMPOP", 1, "k:list", "LEFT"), [b"k:list", [b"a"]])

    def test_in_a_key_family(self):
        self.check_scripts(self.c, "rq:a")

    def test_for_a_restricted_user(self):
        self.c.ok("ACL", "SETUSER", "limited", "on", ">secret", "+@all", "-del", "~k", "~{k}own", "~" + self.lock)
        self.addCleanup(self.c.ok, "ACL", "DELUSER", "limited")
        c = self.client()
        c.ok("AUTH", "limited", "secret")
        fence = self.check_scripts(c, "k")
        for script in ("return redis.call('DEL', KEYS[1])", "return redis.call('SET', '{k}other', 1)"):
            self.assertError(c(*fence, "EVAL", script, 1, "{k}own"), "ERR The user executing the script")

    def test_the_error_of_a_script_is_not_retried(self):
        script = "redis.call('INCR', KEYS[1]) return {err='UNVERIFIED 1'}"
        self.assertError(self.c(*self.acquire("a"), "EVAL", script, 1, "k"), "UNVERIFIED 1")
        self.assertEqual(self.c("GET", "k"), b"1")

    def test_publish(self):
        subscriber, (stale, current) = self.client(), self.stale_and_current()
        subscriber.ok("SUBSCRIBE", "news")
        replies = [self.c.pipeline([("MULTI",), (*f, "INCR", "k"), ("PUBLISH", "news", f[2]), ("EXEC",)])[-1] for f in (stale, current)]
        self.assertError(replies[0], "STALETOKEN")
        self.assertEqual((replies[1][0], subscriber.read()), (1, [b"message", b"news", b"%d" % current[2]]))

    def test_watch(self):
        fence = self.acquire("a")
        attempt = [("WATCH", "k"), ("MULTI",), (*fence, "INCR", "k"), ("EXEC",)]
        self.assertEqual([self.c.pipeline(attempt)[-1] for _ in range(2)], [None, [1]])
        self.c.ok("WATCH", "k")
        self.assertEqual(self.c(*fence, "INCR", "other"), 1)
        self.client().ok("INCR", "k")
        self.assertIsNone(self.c.pipeline(attempt[1:])[-1])

    def test_select_of_the_current_database(self):
        fence = self.acquire("a")
        for database in (0, 3):
            select = ("SELECT", database)
            self.c.ok(*select)
            replies = self.c.pipeline([("MULTI",), select, (*fence, "INCR", "k"), select, ("GET", "k"), ("EXEC",)])
            self.assertEqual(replies[-1], [b"OK", 1, b"OK", b"1"])
            self.assertError(self.c.pipeline([("MULTI",), ("SELECT", 4), (*fence, "INCR", "k"), ("EXEC",)])[-1], "EXECABORT")
            self.assertEqual(self.c("GET", "k"), b"1")

    def test_a_script_before_the_first_fenced_command_cannot_flush_its_node(self):
        fence, flush = self.acquire("a"), ("EVAL", "return redis.call('FLUSHDB')", 1, "k")
        self.c.ok("SET", "k", 1)
        self.assertError(self.c.pipeline([("MULTI",), flush, (*fence, "INCR", "k"), ("EXEC",)])[-1], "EXECABORT")
        self.assertError(self.c.pipeline([("MULTI",), (*fence, "INCR", "k"), flush, ("EXEC",)])[-1][1], "ERR A script that is confined")
        self.assertEqual(self.c("GET", "k"), b"2")

    def test_a_transaction_that_cannot_be_fenced_does_not_run(self):
        fence = self.acquire("a")
        for command in (("SET", "other", 1), ("DBSIZE",), ("FENCED", "other", 1, "INCR", "k"), (*fence, "RESET", 1)):
            self.assertError(self.c.pipeline([("MULTI",), (*fence, "INCR", "k"), command, ("EXEC",)])[-1], "EXECABORT")
        self.assertError(self.c(*fence, "EVAL", "redis.call('INCR', KEYS[2]) " + INCREMENT, 2, "k", "other", 1), "ERR 'eval' cannot be fenced")
        self.assertEqual(self.c("MGET", "k", "other"), [None, None])


@pytest.mark.core
class WithAndWithoutCrossSlot(FencedTest):
    def test_no_command_reaches_internal_keys(self):
        _, fence = self.stale_and_current()
        node, record = self.record()
        before = node("GET", record)
        c = self.client(self.start_proxy({}))
        c.ok("SET", "k", 1)
        for name in (record, b"keyway:{k}l"):
            commands = [
                ("GET", name), ("SET", name, LARGE), ("DEL", "other", name), ("MSET", "other", 1, name, LARGE),
                ("RENAME", "k", name), ("COPY", "k", name), ("SORT", "k", "STORE", name), ("SORT", "k", "BY", name + b"*"),
                ("SORT_RO", "k", "GET", name + b"*"),
                ("GEORADIUS", "k", 0, 0, 1, "m", "STORE", name), ("OBJECT", "ENCODING", name),
                ("EVAL", "return 1", 1, name), ("BLPOP", name, 1), (*fence, "SET", name, 1),
            ]  # fmt: skip
            for command in commands:
                self.assertRegex(str(c(*command)), "reserved for Keyway|^CROSSSLOT", command[0])
                self.assertError(c.pipeline([("MULTI",), command, ("EXEC",)])[-1], "EXECABORT")
            for command in (("SET", name, 1), ("WATCH", name), ("MOVE", name, 1), ("COPY", name, "k", "DB", 1)):
                self.assertError(c(*command), RESERVED)
        self.assertEqual((c("KEYS", "*"), c("RANDOMKEY")), ([b"k"], b"k"))
        c.ok("SELECT", 1)
        self.assertError(c("COPY", "k", record, "DB", 0), RESERVED)
        self.assertEqual(node("GET", record), before)

    def test_a_fenced_transaction_never_spans_slots(self):
        c, fence = self.client(self.start_proxy({})), self.acquire("a")
        for command in (("SET", "other", 1), ("MSET", "a", 1, "b", 2), ("DBSIZE",)):
            replies = c.pipeline([("MULTI",), (*fence, "INCR", "k"), command, ("EXEC",)])
            self.assertEqual(replies[1:3], [b"QUEUED"] * 2)
            self.assertError(replies[3], "EXECABORT")
        self.assertError(c(*fence, "EVAL", "return redis.call('INCR', 'other')", 1, "k"), "ERR 'eval' cannot be fenced")
        self.assertEqual(c("MGET", "k", "other", "a"), [None] * 3)
        self.assertEqual(c(*fence, "EVAL", INCREMENT, 1, "k", 1), [1, 1, 1])
