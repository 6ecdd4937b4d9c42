"""Commands and transactions whose keys are on different shards behave as they do on one plain server."""

import os
import subprocess
import threading

import pytest

import harness
from cross_slot_comparison import TRANSFER, WARM_UP_CALLS, ComparisonTest, EventLog, multi, take_invalidations, to_argv
from harness import wait_until
from meta_harness import pairs

CALL = "return redis.call(unpack(ARGV))"


def in_script(step):
    return ("EVAL", CALL, 0, *to_argv(step))


class Commands(ComparisonTest):
    NODE_CONFIG = {"notify-keyspace-events": "EA"}

    # ---- Replies

    @pytest.mark.core
    def test_pipeline_order(self):
        steps = ["MSET a 1 b 5", ("EVAL", TRANSFER, 2, "a", "b", 1), "GET a", "RENAME a b", "GET b"]
        self.assertEqual(self.c.pipeline([to_argv(step) for step in steps]), [b"OK", 6, b"0", b"OK", b"0"])

    @pytest.mark.core
    def test_multi_key_commands(self):
        self.assertSameReplies(
            "RPUSH a 1 2 3", "LMOVE a b LEFT RIGHT", "RPOPLPUSH a f", "LMOVE a b UP DOWN", "LMPOP 2 c b LEFT", "LMPOP 2 c b LEFT", "EXPIREAT a 4000000000",
            "RENAME a b", "EXPIRETIME b", "RENAME a b", "COPY b c", "COPY b c", "RENAMENX b c", "SORT c STORE a", "DEL a b c f",
            "SADD a 1 2 3", "SADD b 2 3 4", "SINTER a b", "SINTERCARD 2 a b LIMIT 1", "SMOVE a b 1", "SDIFFSTORE c b a", "LMOVE a b LEFT LEFT",
            "ZUNIONSTORE f 2 a b WEIGHTS 2 3", "ZRANGESTORE c f 0 1", "ZINTER 2 c f WITHSCORES", "ZUNION 2 a b WEIGHTS 1", "DEL a b c f",
            "MSETNX a 12 b 23", "MSETNX b 1 c 2", "LCS a b IDX", "BITOP XOR c a b", "GET c", "DEL a b c",
            "PFADD a 1", "PFADD b 2", "PFCOUNT a b", "PFMERGE c a b", "PFCOUNT c", "DEL a b c",
            "GEOADD a 1 1 p 2 2 q", "GEOSEARCHSTORE b a FROMMEMBER p BYRADIUS 10 km", "GEORADIUS a 1 1 900 km STORE c", "ZRANGE c 0 -1", "DBSIZE",
        )  # fmt: skip

    def test_nulls_and_large_integers_inside_exec(self):
        self.assertSameReplies(*multi(
            "MGET a b a", "HSET a f 1", "HMGET a none f none", "ZADD b 1.5 m", "ZMSCORE b none m none", "DEL a b",
            "BITFIELD a OVERFLOW FAIL INCRBY u8 0 300 GET u8 0", "GEOADD b 1 1 p", "GEOPOS b none p none", "DEL a", "XADD a 1-1 f v",
            "XGROUP CREATE a g 0", "XPENDING a g", "XREADGROUP GROUP g c STREAMS a >", "XDEL a 1-1", "XREADGROUP GROUP g c STREAMS a 0",
            "GET none", "LPOP none 2", "INCRBY c 9223372036854775807",
        ))  # fmt: skip

    @pytest.mark.core
    def test_errors_inside_exec(self):
        self.assertSameReplies("RPUSH b 1", *multi("INCR a", "GETSET b x", "LLEN b", "GETDEL b", "SET b x GET", "INCR b", "INCR a"))

    def test_any_command_inside_multi(self):
        self.assertSameReplies(
            "MULTI", "RPUSH b 1 2 3 4", "BLPOP a b 0", "BRPOP a c 0", "BLMOVE b c LEFT RIGHT 0", "BRPOPLPUSH a b 0", "BLMPOP 0 2 a c LEFT", "BLPOP a x",
            "ZADD z 1.5 m", "BZPOPMIN a z 0", "BZMPOP 0 1 z MIN", "XADD s 1 f v", "XREAD BLOCK 0 STREAMS a s 0 0", "XREAD BLOCK 0 STREAMS s $",
            "SELECT 0", "UNWATCH", "PING", "EXEC",
            "MULTI", "FLUSHDB", "SET a 1", "CLIENT SETNAME me", "SET b 2", "CLIENT GETNAME", "DBSIZE", "KEYS b", "EXEC",
            "MULTI", "INCR a", ("SCRIPT", "LOAD", "return 1"), "EXEC", "MULTI", "DBSIZE", "EXEC", "MULTI", "FLUSHALL", "DISCARD",
            "WATCH a", "INCR a", "MULTI", "FLUSHALL", "EXEC", "MULTI", "FLUSHALL", "NONE x", "EXEC", "DBSIZE",
        )  # fmt: skip

    def test_several_databases_inside_multi(self):
        self.assertSameReplies(
            *multi("RPUSH a 0 0", "SELECT 1", "RPUSH a 1 1", "SELECT 2", "RPUSH a 2", "BLPOP a 0", "SELECT 0", "BLPOP a 0", "SELECT 1", "BLPOP a 0"),
            *multi("SET b 1", "SELECT 3", "MSET a 3 b 3", "SELECT 2", "SET c 2", "SELECT 1", "DBSIZE", "KEYS b*", "SELECT 3", "DBSIZE", "SELECT 2", "SCAN 0"),
            *multi("SELECT 1", "DBSIZE", "SELECT 2", "RANDOMKEY", "SELECT 3", "DBSIZE", "KEYS a"),
            *multi("FLUSHDB", "SELECT 1", "FLUSHDB", "SET z 1", "DBSIZE", "SELECT 3", "DBSIZE", "SELECT 99", "SELECT x"),
            *multi(in_script("SET s 3"), "XREADGROUP GROUP g c STREAMS x >", "SELECT 1", in_script("GET z"), "XREADGROUP GROUP g c STREAMS x >"),
            "WATCH z", *multi("SELECT 2", "INCR c", "SELECT 0"), "SELECT 1", "WATCH z", "INCR z", *multi("SELECT 2", "INCR c"), "GET z",
        )  # fmt: skip

    def test_move_and_copy_to_another_database(self):
        steps = [
            "SET a 1 PXAT 4000000000000", "MOVE a 3", "MOVE a 3", "SET a 2", "MOVE a 3", "MOVE a 0", "MOVE a 16", "MOVE a x", "COPY a b DB 3",
            "COPY a b DB 3", "COPY a b DB 1 REPLACE", "COPY a b DB 3 NONE", "COPY a b DB 16", "SELECT 3", "PEXPIRETIME a", "MOVE b 2", "MOVE a 0",
            "COPY a a DB 0 REPLACE", "COPY a c DB 1 DB 3", "COPY none c DB 1", "MGET a b c", "SELECT 2", "GET b", "SELECT 0", "PEXPIRETIME a",
        ]  # fmt: skip
        self.assertSameReplies(*steps)
        self.assertSameReplies(*multi(*steps))

    def test_a_moving_key_is_in_exactly_one_database(self):
        self.configure(self.proxy, "cross-slot-max-bytes", 1024)
        self.c.ok("SET", "a", os.urandom(2000))
        moves = [("MOVE", "a", 1), ("SELECT", 1), ("MOVE", "a", 0), ("SELECT", 0)] * 30
        mover = harness.Worker(self.client().pipeline, moves)
        for _ in range(60):
            replies = self.c.pipeline([to_argv(step) for step in multi("EXISTS a", "SELECT 1", "EXISTS a", "SELECT 0")])[-1]
            self.assertEqual(replies[0] + replies[2], 1)
        self.assertEqual(mover.finish(), [1, b"OK"] * 60)

    def test_a_command_for_all_shards_cannot_be_between_writes(self):
        replies = self.c.pipeline([to_argv(step) for step in multi("SET a 1", "DBSIZE", "SET b 1")])
        self.assertError(replies[-2], "ERR 'dbsize' is not supported through Keyway in the middle")
        self.assertError(replies[-1], "EXECABORT")

    @pytest.mark.core
    @pytest.mark.long
    def test_commands_newer_than_redis_7_0(self):
        """A server that lacks one of them must reject it in the same way."""
        for command in (
            "HEXPIREAT b 4000000000 FIELDS 1 f", "HEXPIRETIME b FIELDS 2 f none", "HGETEX b PERSIST FIELDS 2 none f", "HGETDEL b FIELDS 1 f",
            "DELIFEQ c 1", "DELEX c IFEQ 1", "SET c 2 IFEQ 1", "MSETEX 2 a 1 c 2 EXAT 4000000000", "MSETEX 2 x 1 c 2 NX", "BITOP DIFF x a c",
        ):  # fmt: skip
            script = ("EVAL", "redis.call('INCR', KEYS[1]) return redis.pcall(unpack(ARGV))", 1, "a", *to_argv(command))
            setup, check = ("HSET b f 1", "SET c 1"), ("MGET a c x", "HGETALL b", "EXPIRETIME c")
            self.assertSameReplies(*setup, *multi("INCR a", command), *check, "FLUSHALL", *setup, script, *check)

    def test_sort_with_patterns(self):
        self.assertSameReplies(
            ("RPUSH", "a", *range(200)), ("MSET", *[arg for i in range(199) for arg in ("w%d" % i, i * 7 % 1009 + 1)]), "HSET h5 f five",
            "SORT a BY w* DESC LIMIT 0 80", "SORT_RO a GET # GET h*->f LIMIT 3 4", "SORT a BY w* GET w* STORE b", "LRANGE b 0 -1", "DBSIZE",
        )  # fmt: skip

    def test_the_largest_expiry_time(self):
        self.assertSameReplies(
            "MSET a 1 b 1", "PEXPIREAT a 9223372036854775807", *multi("INCR a", "PEXPIREAT b 9223372036854775807"),
            ("EVAL", TRANSFER, 2, "a", "b", 1), "PEXPIRETIME a", "PEXPIRETIME b", "RENAME a c", "PEXPIRETIME c", "COPY b a", "PEXPIRETIME a",
            "PEXPIREAT b 9007199254740993", "RENAME b a", "PEXPIRETIME a", "MGET a b c",
        )  # fmt: skip

    def test_reserved_key_names(self):
        with self.proxy.client() as other:
            other.pipeline([("SELECT", 3), ("SET", "secret", 1)])
        stored = next(key for node in self.cluster.nodes for key in node("KEYS", "*secret"))
        for name in (stored, "keyway:{a}locks"):
            for command in (("GET", name), ("MGET", "a", name), ("RENAME", name, "b"), ("EVAL", "return redis.call('MGET', unpack(KEYS))", 2, "b", name)):
                self.assertError(self.c(*command), "ERR Key names that begin with")
                self.assertError(self.c.pipeline([("MULTI",), ("GET", "b"), command, ("DISCARD",)])[2], "ERR Key names that begin with")
            self.assertError(self.c("WATCH", "b", name), "ERR Key names that begin with")
        self.assertError(self.c(*in_script("HSET keyway:{a}locks a x")), "ERR Key names that begin with")

    # ---- Streams

    @pytest.mark.core
    def test_xreadgroup_delivers_each_entry_once(self):
        setup = [step for key in "ab" for step in ["XGROUP CREATE %s g 0 MKSTREAM" % key] + ["XADD %s %d f v" % (key, i) for i in (1, 2)]]
        read = "XREADGROUP GROUP g c COUNT 1 STREAMS a b > >"
        blocking = "XREADGROUP GROUP g c COUNT 1 BLOCK 1 STREAMS a b > >"
        for steps in ([read], multi(read), multi(read, read), [in_script(read)], [blocking]):
            self.assertSameReplies(*setup, *steps, *steps, *steps, "XPENDING a g", "XPENDING b g", "XDEL a 1", "XREADGROUP GROUP g c STREAMS b a 0 0")

    def test_stream_errors_and_blocking(self):
        self.assertSameReplies(
            "XREAD BLOCK 5 STREAMS a b $ 0", "XADD a 1 f v", "XADD b 1 f v", "XADD b 2 g w", "XREAD COUNT 1 BLOCK 0 STREAMS b c a 0 0 0",
            "XREAD STREAMS a b a 0 0 0", "XREAD BLOCK 1 STREAMS a b $ 1", "XREAD BLOCK x STREAMS a b 0 0", "XREAD BLOCK 1 STREAMS a b 0 x",
            "XGROUP CREATE a block 0", "XREADGROUP GROUP block me BLOCK 0 STREAMS a b > >", "XGROUP CREATE b block 0",
            "XREADGROUP GROUP block me STREAMS a b > $", "XREADGROUP GROUP block me STREAMS a b > 99999999999999999999999",
            "XREADGROUP GROUP block me BLOCK 0 STREAMS a b > >", "XREADGROUP GROUP block me BLOCK 5 STREAMS a b > >", "SET c 1",
            "XREAD BLOCK 0 STREAMS a c 0 $",
        )  # fmt: skip
        readers = [self.block("XREAD", "BLOCK", 0, "STREAMS", "a", "b", 1, 2) for _ in range(3)]
        readers.append(self.block("XREADGROUP", "GROUP", "block", "me", "BLOCK", 0, "STREAMS", "a", "b", ">", ">"))
        self.c.ok("XADD", "b", 3, "h", "x")
        self.assertEqual([c.read() for c in readers], [[[b"b", [[b"3-0", [b"h", b"x"]]]]]] * 4)
        self.assertIsNone(self.c("XREADGROUP", "GROUP", "block", "me", "STREAMS", "a", "b", ">", ">"))

    def test_a_group_can_be_named_like_an_option(self):
        self.c.ok("XGROUP", "CREATE", "b", "streams", 0, "MKSTREAM")
        consumer = self.block("XREADGROUP", "GROUP", "streams", "me", "BLOCK", 0, "STREAMS", "b", ">")
        self.c.ok("XADD", "b", 1, "f", "v")  # it would never run on a connection that the consumer has blocked
        self.assertEqual(consumer.read(), [[b"b", [[b"1-0", [b"f", b"v"]]]]])

    def test_a_blocked_consumer_claims_an_entry_once_it_is_idle(self):
        if b"CLAIM" not in repr(self.reference("COMMAND", "DOCS", "XREADGROUP")).encode():
            self.skipTest("the server's XREADGROUP has no CLAIM")
        setup = ["XGROUP CREATE a g 0 MKSTREAM", "XGROUP CREATE b g 0 MKSTREAM", "XADD a 1 f v", "XREADGROUP GROUP g gone STREAMS a >"]
        self.assertNoErrors(self.c.pipeline([to_argv(step) for step in setup]))
        reply = self.c.ok(*to_argv("XREADGROUP GROUP g me BLOCK 4000 CLAIM 300 STREAMS a b > >"))
        self.assertEqual([(key, entries[0][0]) for key, entries in reply or []], [(b"a", b"1-0")])

    def test_a_blocked_consumer_gets_an_entry_from_a_transaction(self):
        self.c.ok("XGROUP", "CREATE", "b", "g", 0, "MKSTREAM")
        consumer = self.block("XREADGROUP", "GROUP", "g", "me", "BLOCK", 0, "STREAMS", "b", ">")
        wait_until(lambda: self.node_of("b").info("clients")["blocked_clients"] == "1", 10, "the client to block on its node")
        self.c.pipeline([to_argv(step) for step in multi("INCR a", "XADD b 1 f v")])
        self.assertEqual(consumer.read(), [[b"b", [[b"1-0", [b"f", b"v"]]]]])

    # ---- Blocking commands

    @pytest.mark.core
    def test_blocking_commands(self):
        self.assertSameReplies(
            "BLPOP a b 0.01", "BRPOPLPUSH a b 0.01", "BZPOPMIN a c 0.01", "BLPOP a b -1", "BLPOP a b x", "RPUSH b 1 2 3", "BLPOP a b 0", "RPUSH a 4 5",
            "BRPOP b a 0", "BLPOP a b 0", "BLMPOP 0 2 a b LEFT COUNT 9", "BLMPOP 0 2 a b UP", "BLMOVE b a LEFT RIGHT 0", "LRANGE a 0 -1",
            "BRPOPLPUSH a b 0", "EXISTS a", "ZADD c 1.5 x 2 y inf z", "BZPOPMIN a c 0", "BZPOPMAX a c 0", "BZMPOP 0 2 a c MIN", "BLPOP a b 0",
            "SET a 1", "BLPOP a b 0", "BLPOP b a 0",
        )  # fmt: skip

    def test_blocked_clients_are_served_in_order(self):
        clients = [self.block("BLPOP", "a", "b", 0) for _ in range(5)]
        clients.pop(1).close()
        wait_until(lambda: self.proxy.info("clients")["blocked_clients"] == "4", 10, "the proxy to notice the disconnect")
        self.c.ok("RPUSH", "b", 1, 2)
        self.assertEqual([c.read() for c in clients[:2]], [[b"b", b"1"], [b"b", b"2"]])
        self.c.ok("RPUSH", "a", 3)
        self.assertEqual(clients[2].read(), [b"a", b"3"])
        self.c.pipeline([to_argv(step) for step in multi("RPUSH a 4", "RPUSH b 5")])
        self.assertEqual(clients[3].read(), [b"a", b"4"])
        self.assertEqual(self.c("LRANGE", "b", 0, -1), [b"5"])

    @pytest.mark.tsan
    def test_each_element_is_popped_once(self):
        proxy = self.start_proxy({**self.DIRECTIVES, "workers": 2})
        queues, count, popped = ["a", "b", "c"], 60, []

        def consume(first):
            with proxy.client() as c:
                while len(popped) < count:
                    reply = c.ok("BRPOP", *queues[first:], *queues[:first], 0.02)
                    popped.extend([int(reply[1])] if reply else [])

        consumers = [harness.Worker(consume, i % 3) for i in range(6)]
        with proxy.client() as c:
            for i in range(count):
                c.ok("EVAL", "redis.call('INCR', KEYS[1]) redis.call('LPUSH', ARGV[1], ARGV[2])", 1, "count", queues[i % 3], i)
        for consumer in consumers:
            consumer.finish()
        self.assertEqual(sorted(popped), list(range(count)))

    def test_client_unblock(self):
        for how, reply in (("TIMEOUT", None), ("ERROR", harness.ReplyError("UNBLOCKED client unblocked via CLIENT UNBLOCK"))):
            c = self.block("BLPOP", "a", "b", 0)
            wait_until(lambda: self.c("CLIENT", "UNBLOCK", c.id, how) == 1, 10, "the client to be unblocked")
            self.assertEqual(c.read(), reply)

    # ---- WATCH, tracking and notifications

    @pytest.mark.core
    def test_watch(self):
        """`between` runs on another connection after WATCH."""
        transfer = ("EVAL", TRANSFER, 2, "b", "c", 1)
        for resp, watches in ((2, ["WATCH b"]), (3, ["WATCH a", "WATCH f b"])):
            with self.both(resp) as watchers, self.both(resp) as writers:
                self.compare(*writers, ["MSET a 0 c 0"])
                for between in (
                    [], ["INCR b"], ["INCR b", "DECR b"], ["SET b 0"], [transfer], multi("INCR c", "INCR b"), ["INCR c", "INCR {b}other"],
                    multi("INCR c", "GET b"), multi("INCR c", "INCR {b}other"), [("EVAL_RO", "return redis.call('MGET', unpack(KEYS))", 2, "a", "b")],
                    ["LCS a b"], ["COPY b c REPLACE"], [("EVAL", "redis.call('GET', KEYS[1]) redis.call('INCR', KEYS[2])", 2, "b", "c")],
                ):  # fmt: skip
                    for body in (["INCR a", "INCR b"], ["GET a", "GET b"], ["INCR c"], [transfer], []):
                        differences = self.compare(*writers, ["SET b 0 EX 50"]) + self.compare(*watchers, watches)
                        differences += self.compare(*writers, [*between, "EXISTS b {b}other"])  # waits until the locks are released
                        differences += self.compare(*watchers, multi(*body))
                        self.assertEqual(differences, [], (watches, between, body))

    @pytest.mark.core
    def test_watching_client_is_counted(self):
        if "watching_clients" not in self.cluster.nodes[0].info("clients"):
            self.skipTest("this server does not count watching clients")
        with self.proxy.client() as c:
            for command, count in ((("WATCH", "a", "b"), 1), (("UNWATCH",), 0)):
                c.ok(*command)
                self.assertIn(b"watching_clients:%d" % count, c("INFO", "clients"))
                self.assertNotIn(b" watch=%d " % (1 - count), c("CLIENT", "INFO"))

    def test_unwatch_and_discard(self):
        self.assertSameReplies(
            "WATCH a b", "INCR b", "UNWATCH", *multi("INCR a"), "WATCH a b", "INCR b", "MULTI", "DISCARD", *multi("INCR a", "INCR b"),
            "WATCH a b", "INCR b", *multi("INCR a"), *multi("INCR a", "INCR b"), "WATCH a b", "FLUSHALL", *multi("INCR c"),
        )  # fmt: skip

    @pytest.mark.core
    def test_client_tracking(self):
        script = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}"
        for reads in (
            multi("GET a", "GET b"), multi("GET a", "GET b", "INCR c"), multi("MGET a b"), ["LCS a b"], [("EVAL_RO", script, 2, "a", "b")],
            [("EVAL", "redis.call('INCR', 'c') " + script, 2, "a", "b")], ["WATCH a b", *multi("GET a", "GET b")],
        ):  # fmt: skip
            with self.both(3) as (tracker, plain):
                self.compare(tracker, plain, ["MSET a 1 b 1", "CLIENT TRACKING ON NOLOOP"])
                self.assertEqual(self.compare(tracker, plain, reads), [])
                early = take_invalidations(tracker, self.c)
                self.c.ok("EVAL", TRANSFER, 2, "a", "b", 1)
                late = take_invalidations(tracker, self.c)
            # On Redis 7.0, the proxy invalidates the keys of a script or a watched transaction right after its reply.
            is_cached = harness.server_release() != "redis-7.0" or reads[0] in ("MULTI", "LCS a b")
            self.assertLessEqual({b"a", b"b"}, late - early if is_cached else early, reads)

    def test_a_transaction_invalidates_only_what_it_changes(self):
        with self.both(3) as (tracker, plain):
            self.compare(tracker, plain, ["MSET a 1 b 1", "CLIENT TRACKING ON", "GET a"])
            self.assertEqual(tracker.pipeline([("MULTI",), ("INCR", "a"), ("GET", "b"), ("EXEC",)])[-1], [2, b"1"])
            self.assertEqual(take_invalidations(tracker, self.c), {b"a"})
            self.c.ok("SET", "b", 2)
            self.assertEqual(take_invalidations(tracker, self.c), {b"b"})

    def test_a_failed_read_does_not_count_as_tracked(self):
        with self.both(3) as (tracker, plain):
            self.compare(tracker, plain, ["MSET a 1 b 1", "CLIENT TRACKING ON"])
            for node in self.cluster.live_nodes():
                node("ACL", "SETUSER", "keyway-client", "-exists")
                self.addCleanup(node, "ACL", "SETUSER", "keyway-client", "+exists")
            self.assertEqual(tracker("LCS", "a", "b"), b"1")
            for node in self.cluster.live_nodes():
                node("ACL", "SETUSER", "keyway-client", "+exists")
            invalidated = take_invalidations(tracker, self.c)
            self.c.ok("MSET", "a", 2, "b", 2)
            self.assertEqual(invalidated | take_invalidations(tracker, self.c), {b"a", b"b"})

    @pytest.mark.core
    def test_a_read_right_after_a_write_is_cached(self):
        """Such a read often runs again in a batch, but its first run has made the nodes track the keys."""
        tracker = self.client()
        self.assertNoErrors([tracker("HELLO", 3), tracker("CLIENT", "TRACKING", "ON")])
        for value in range(30):
            self.c.ok("SET", "a", value)
            self.assertEqual(tracker("MGET", "a", "b", "c"), [b"%d" % value, None, None])
            self.assertEqual(take_invalidations(tracker, self.c), set())
            self.c.ok("DEL", "a")
            self.assertEqual(take_invalidations(tracker, self.c), {b"a"})

    def test_strict_reads_are_cached(self):
        self.c.ok("ACL", "SETUSER", "strict", "on", ">pw", "+@all", "~*", "&*", "consistency=strict")
        self.addCleanup(self.c, "ACL", "DELUSER", "strict")
        tracker = self.client()
        self.assertNoErrors(tracker.pipeline([("HELLO", 3, "AUTH", "strict", "pw"), ("CLIENT", "TRACKING", "ON")]))

        def is_cached():
            """A read that meets a lock runs in a batch, and is invalidated at once."""
            take_invalidations(tracker, self.c)
            received = tracker.pipeline([("MGET", "a", "b", "c"), ("EXISTS", "a", "b"), ("PING",)])
            while received[-1] != b"PONG":
                received.append(tracker.read())
            self.assertEqual([reply for reply in received if not isinstance(reply, harness.Push)], [[b"1", b"2", None], 2, b"PONG"])
            return len(received) == 3 and take_invalidations(tracker, self.c) == set()

        for _ in range(2):
            self.c.ok("MSET", "a", 1, "b", 2)
            harness.wait_until(is_cached, 10, "a read that is not invalidated")
            self.c.ok("MSET", "b", 3, "c", 3)
            self.c.ok("MGET", "b", "c")  # the reply to a batch precedes its writes, which a read waits for
            self.assertEqual(take_invalidations(tracker, self.c), {b"b", b"c"})
            self.c.ok("DEL", "c")

    def test_tracking_covers_all_keys_of_a_frequent_script(self):
        tracker = self.client()
        tracker.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON")])
        call = ("EVAL", "local call = redis.call return {call('GET', KEYS[1]), call('GET', KEYS[2])}", 2, "a", "{a}x")
        self.c.pipeline([call] * WARM_UP_CALLS)
        tracker.ok(*call)
        self.c.ok("SET", "{a}x", 1)
        self.assertIn(b"{a}x", take_invalidations(tracker, self.c))

    @pytest.mark.core
    def test_keyspace_events(self):
        self.configure(self.reference, "notify-keyspace-events", "EA")
        logs = EventLog(self, self.proxy), EventLog(self, self.reference)
        with self.both(2) as clients:
            for steps in (
                multi("SET a 1 EX 50", "INCR b"), [("EVAL", TRANSFER, 2, "a", "b", 1)], ["RENAME a c"], ["COPY c b REPLACE"], ["BITOP OR a b c"],
                multi("DEL a b c"), ["MSETNX a 1 b 1"], ["DEL a b", "RPUSH a 1", "LMOVE a b LEFT LEFT"], ["SORT b STORE c"], ["BLPOP a b 0"],
                ["SADD a 1 2", "SMOVE a b 1", "SUNIONSTORE c a b", "SINTERSTORE c a b"], ["ZUNIONSTORE c 2 a b", "ZRANGESTORE a c 0 0"],
            ):  # fmt: skip
                self.assertEqual(self.compare(*clients, steps), [])
                self.assertEqual(logs[0].take(), logs[1].take(), steps)

    @pytest.mark.core
    def test_a_key_does_not_expire_between_hops(self):
        script = """
            redis.call('SET', KEYS[1], 1, 'PX', 1)
            redis.call('INCR', KEYS[2])
            for _ = 1, 15 do
                redis.call('INCR', KEYS[2])
                redis.call('INCR', KEYS[1])
            end
            return {redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1]) >= 0, redis.call('INCR', KEYS[ARGV[1] + 0]) > 0}"""
        log = EventLog(self, self.proxy)
        for last_key in (1, 2):
            self.assertEqual(self.c("EVAL", script, 2, "a", "b", last_key), [b"16", 1, 1])
            wait_until(lambda: self.c("EXISTS", "a") == 0, 10, "the key to expire")
            self.assertEqual([event for event in log.take()[b"a"] if event != "incrby"], ["set", "expire", "expired"])

    # ---- Concurrency

    def test_mset_and_mget_are_atomic(self):
        self.configure(self.proxy, "consistency", "strict")
        self.c.ok("MSET", "a", 0, "b", 0, "c", 0)
        writes = [command for i in range(30) for command in (("MSET", "a", i, "b", i, "c", i), *map(to_argv, multi("INCR c", "INCR b", "INCR a")))]
        writer = harness.Worker(self.client().pipeline, writes)
        while writer.is_alive():
            self.assertEqual(len(set(self.c.ok("MGET", "a", "b", "c"))), 1)
            self.assertEqual(len(set(self.c.pipeline([to_argv(step) for step in multi("GET a", "GET b", "GET c")])[-1])), 1)
        self.assertNoErrors(writer.finish())
        self.assertSameReplies("MSET a 1 b", "MSET a 1 b 2 a 3", "RPUSH c 1", "MGET a none b c a")

    def test_a_transaction_on_many_busy_keys_does_not_starve(self):
        """The keys are never all unlocked at the same time."""
        accounts, stop = ["account:%d" % i for i in range(8)], threading.Event()
        other = self.start_proxy(self.DIRECTIVES)

        def pay(source, destination):
            with other.client() as c:
                while not stop.is_set():
                    self.assertNoErrors(c.pipeline([("EVAL", TRANSFER, 2, source, destination, 1)] * 5))

        self.addCleanup(stop.set)
        payers = [harness.Worker(pay, accounts[i], accounts[i - 1]) for i in range(8)]
        wait_until(lambda: self.c("EXISTS", *accounts) == 8, 30, "the transfers to start")
        total = "local n = 0 for _, key in ipairs(KEYS) do n = n + redis.call('INCRBY', key, 0) end return n"
        self.assertEqual([self.c("EVAL", total, 8, *accounts) for _ in range(5)], [0] * 5)
        stop.set()
        for payer in payers:
            payer.finish()

    # ---- Settings and advice

    def test_advice(self):
        self.c.ok("KEYWAY", "ADVICE", "RESET")
        moves = [("bull:%s:wait" % queue, "bull:%s:active" % queue) for queue in "xyz"] + [("rq:job:1", "rq:job:2"), ("rq:job:1", "rq:queues"), "ab"]
        self.c.pipeline([("RPOPLPUSH", *keys) for keys in moves])
        rows = {row["keys"]: (row["commands"], row["fix"]) for row in map(pairs, self.c("KEYWAY", "ADVICE"))}
        expected = {"bull:%s:*" % queue: (1, "keyway-cli families learn bullmq 'bull:%s' --max-pause 10" % queue) for queue in "xyz"}
        self.assertEqual(rows, {**expected, "rq:*": (2, "keyway-cli families learn rq 'rq' --max-pause 10"), "a b": (1, "")})
        self.c.ok("KEYWAY", "ADVICE", "RESET")
        alone = self.start_lone_proxy(primaries=3)
        with alone.client() as c:
            self.assertError(c("RPOPLPUSH", "bull:z:wait", "bull:z:active"), "CROSSSLOT")  # on different shards
        out = subprocess.check_output([harness.bin_path("keyway-cli"), "advice", "--port", str(alone.port)], text=True)
        self.assertRegex(out, r"(?s)bull:z:\* \(advised\): 1 cross-slot .* 1 rejected.*keyway-cli families set 'bull:z' '{bull:z}:\*'")
