"""The order and atomicity across slots, for strict clients and with `consistency per-slot`.

No test depends on a race. A lock that the test takes directly on a node holds one command back, and the test then looks at
what the later ones have done. The keys b and f are on shard 0, c is on shard 1, and a is on shard 2.
"""

import contextlib
import time

import pytest

import harness
from cross_slot_comparison import ComparisonTest
from harness import encode, lock_hash, wait_until
from held_transactions import ENTER_AND_CALL, error_replies, multi

STORE = "return redis.call('HSET', KEYS[1], 'field', 1)"
STORE_UNDECLARED = "return redis.call('HSET', ARGV[1], 'field', 1)"
PUSH = "return redis.call('LPUSH', KEYS[1], 1)"


class ModeTest(ComparisonTest):
    def on_node(self, command, key, *args):
        """Runs a command on a stored key, whether or not it is locked."""
        return self.node_of(key)("EVAL", ENTER_AND_CALL, 0, command, key, *args)

    def lock(self, key):
        self.on_node("HSET", lock_hash(key), key, "owner")

    def unlock(self, key):
        self.on_node("HDEL", lock_hash(key), key)

    def await_retries(self, key):
        """Each retry takes a round trip, so anything that the proxy has not held back has been sent after a few."""
        node = self.node_of(key)

        def attempts():
            return error_replies(node) + sum(map(node.calls, ("kw.step", "kw.prepare", "kw.prepare_ro")))

        goal = attempts() + 8
        wait_until(lambda: attempts() >= goal, 15, "the proxy to retry")

    @contextlib.contextmanager
    def held_by_lock(self, key, commands, client=None):
        """Sends a pipeline that waits for the stored `key` during the block. Yields a list that then gets the replies."""
        client, replies = client or self.c, []
        self.lock(key)
        try:
            client.send(b"".join(encode(*command) for command in commands))
            self.await_retries(key)
            yield replies
        finally:
            self.unlock(key)
            replies += client.read_n(len(commands))
        self.assertNoErrors(replies)

    def assertWaits(self, locked, created, commands, client=None):
        self.c.ok("FLUSHALL")
        with self.subTest(commands=commands):
            with self.held_by_lock(locked, commands, client):
                self.assertEqual(self.on_node("EXISTS", created), 0, "a later command has run first")
            self.assertEqual(self.on_node("EXISTS", created), 1)

    def assertOvertakes(self, locked, created, commands, client=None):
        self.c.ok("FLUSHALL")
        with self.subTest(commands=commands), self.held_by_lock(locked, commands, client):
            wait_until(lambda: self.on_node("EXISTS", created), 15, "the later command to run")

    @contextlib.contextmanager
    def frozen(self, key):
        node = self.node_of(key)
        node.freeze()
        try:
            yield
        finally:
            node.thaw()


class PerSlotTest(ModeTest):
    def setUp(self):
        super().setUp()
        self.configure(self.proxy, "consistency", "per-slot")


@pytest.mark.core
@pytest.mark.ci
class Pushes(PerSlotTest):
    def test_push_waits_for_every_kind_of_store(self):
        for store in (
            [("HSET", "b", "field", 1)],
            [("SET", "b", "x" * 100000)],
            [("MSET", "c", 1, "b", 1)],
            [("SET", "c", 1), ("RENAME", "c", "b")],
            [("EVAL", STORE, 1, "b")],
            [("EVAL", STORE, 2, "b", "c")],
            [("EVAL", STORE_UNDECLARED, 1, "c", "b")],
            multi(("SET", "b", 1)),
            multi(("SET", "c", 1), ("SET", "b", 1)),
        ):
            self.assertWaits("b", "a", [*store, ("LPUSH", "a", 1)])

    def test_every_kind_of_push_waits(self):
        for push in (
            [("XADD", "a", "*", "field", 1)],
            [("EVAL", PUSH, 1, "a")],
            multi(("RPUSH", "a", 1)),
            multi(("SADD", "c", "a"), ("LPUSH", "a", 1)),
        ):
            self.assertWaits("b", "a", [("HSET", "b", "field", 1), *push])

    def test_push_waits_on_the_same_shard(self):
        self.assertWaits("b", "f", [("SET", "b", 1), ("LPUSH", "f", 1)])

    def test_push_does_not_join_an_earlier_bundle(self):
        multikey = ("MSET", "{a}1", 1, "{a}2", 2)
        self.assertWaits("b", "a", [multikey, multikey, ("SET", "b", 1), ("LPUSH", "a", 1)])

    def test_other_writes_do_not_wait(self):
        self.assertOvertakes("b", "a", [("SET", "b", 1), ("LPUSH", "c", 1), ("ZADD", "a", 1, "member")])
        self.assertOvertakes("b", "a", [("LPUSH", "b", 1), ("EXPIRE", "b", 100), ("DEL", "b"), ("LPUSH", "a", 1)])
        self.assertOvertakes("b", "a", [*multi(("DEL", "b"), ("LPUSH", "b", 1)), ("LPUSH", "a", 1)])

    def test_only_two_hash_tags_skip_the_wait(self):
        self.assertOvertakes("{b}job", "{a}queue", [("SET", "{b}job", 1), ("LPUSH", "{a}queue", 1)])
        self.assertOvertakes("{b}job", "{a}queue", [*multi(("SET", "{b}job", 1)), ("LPUSH", "{a}queue", 1)])
        self.assertWaits("{b}job", "a", [("SET", "{b}job", 1), ("LPUSH", "a", 1)])
        self.assertWaits("b", "{a}queue", [("SET", "b", 1), ("LPUSH", "{a}queue", 1)])

    def test_tag_of_a_database_does_not_count(self):
        self.c.pipeline([("SELECT", 1), ("SET", "job", 1), ("SELECT", 0)])
        (stored,) = [key for node in self.cluster.nodes for key in node("KEYS", "*job")]
        self.assertWaits(stored, "{a}queue", [("SELECT", 1), ("SET", "job", 1), ("SELECT", 0), ("LPUSH", "{a}queue", 1)])

    def test_push_runs_after_the_error_of_a_command(self):
        self.c.ok("SET", "b", "text")
        for store in (("HSET", "b", "field", 1), ("EVAL", STORE, 1, "b"), ("EVAL", STORE, 2, "b", "c"), ("EVAL", "(", 2, "b", "c")):
            error, length = self.c.pipeline([store, ("LPUSH", "a", 1)])
            self.assertIsInstance(error, harness.ReplyError)
            self.assertIsInstance(length, int, store)

    def test_push_runs_after_an_unknown_function(self):
        error, length = self.c.pipeline([("FCALL", "unknown", 1, "b"), ("LPUSH", "a", 1)])
        self.assertError(error, "ERR Function not found")
        self.assertEqual(length, 1)

    def test_pop_runs_after_a_full_node_has_rejected_a_transaction(self):
        self.c.ok("RPUSH", "a", "job", "job")
        for key in "bc":
            self.configure(self.node_of(key), "maxmemory", 1)
        for store in ([("MSETNX", "b", 1, "c", 1)], multi(("SET", "b", 1), ("SET", "c", 1))):
            error, popped = self.c.pipeline([*store, ("LPOP", "a")])[-2:]
            self.assertIn("OOM", str(error))
            self.assertEqual(popped, b"job")

    def test_push_fails_if_the_store_could_not_run(self):
        self.configure(self.proxy, "request-timeout", 300)
        self.lock("b")
        try:
            for mode in ("per-slot", "default", "strict"):
                self.configure(self.proxy, "consistency", mode)
                for store in ([("SET", "b", 1)], multi(("SET", "b", 1), ("SET", "c", 1))):
                    reply = self.c.pipeline([*store, ("LPUSH", "a", 1)])[-1]
                    self.assertIn("TRYAGAIN An earlier write of this pipeline has failed", str(reply))
                    self.assertEqual(self.on_node("EXISTS", "a"), 0)
        finally:
            self.unlock("b")


@pytest.mark.core
@pytest.mark.long
class PushesInFamilies(PerSlotTest):
    def test_only_the_same_family_skips_the_wait(self):
        for name, pattern in (("users", "user:{*}:*"), ("teams", "team:{*}:*")):
            self.c.ok("KEYWAY", "FAMILY", "SET", name, pattern)
        self.c.ok("KEYWAY", "FAMILY", "SET", "jobs", "jobs:*", "stream-maxlen", 100)  # it adds no tag
        store = ("SET", "user:b:name", 1)
        self.assertOvertakes("user:{b}:name", "user:{a}:log", [store, ("LPUSH", "user:a:log", 1)])
        self.assertWaits("user:{b}:name", "team:{a}:log", [store, ("LPUSH", "team:a:log", 1)])
        self.assertWaits("user:{b}:name", "{a}log", [store, ("LPUSH", "{a}log", 1)])
        self.assertWaits("jobs:1", "jobs:queue", [("SET", "jobs:1", 1), ("LPUSH", "jobs:queue", 1)])


@pytest.mark.core
@pytest.mark.ci
class SplitReads(PerSlotTest):
    def read_during_write(self, *commands):
        """Returns the replies of a pipeline that meets the lock on b, whose holder then sets a and b."""
        self.c.ok("DEL", "a", "b")
        with self.held_by_lock("b", commands) as replies:
            self.on_node("SET", "a", "new", "NX")
            self.on_node("SET", "b", "new")
        return replies

    def test_read_starts_over_as_a_whole(self):
        self.assertEqual(self.read_during_write(("MGET", "a", "b")), [[b"new", b"new"]])
        self.assertEqual(self.read_during_write(("EXISTS", "a", "b")), [2])
        self.assertEqual(self.read_during_write(("MGET", "a", "b"), ("PING",), ("MSET", "c", 1, "f", 1))[0], [b"new", b"new"])

    def test_read_never_sees_a_later_write_of_its_pipeline(self):
        for write in ([("SET", "a", "later")], [("MSET", "a", "later", "c", 1)], multi(("SET", "c", 1), ("SET", "a", "later"))):
            self.assertNotIn(b"later", self.read_during_write(("MGET", "a", "b"), *write)[0])

    def test_read_does_not_wait_for_a_later_blocking_command(self):
        with self.held_by_lock("b", [("MGET", "a", "b")]):
            self.c.cmd("BLPOP", "c", 0)
            self.await_retries("b")
        self.client().ok("LPUSH", "c", 1)
        self.assertEqual(self.c.read(), [b"c", b"1"])

    def test_read_finishes_although_one_of_its_keys_is_always_locked(self):
        locked, free = "a", "b"
        self.lock(locked)
        reader = harness.Worker(self.c.ok, "MGET", "a", "b")
        for _ in range(20):
            node = self.node_of(locked)
            errors = error_replies(node)
            wait_until(lambda: error_replies(node) > errors or not reader.is_alive(), 15, "a retry or the reply")
            self.lock(free)
            self.unlock(locked)
            locked, free = free, locked
        has_finished = not reader.is_alive()
        self.unlock(locked)
        reader.finish()
        self.assertTrue(has_finished)


@pytest.mark.core
class Strict(ModeTest):
    def setUp(self):
        super().setUp()
        self.configure(self.proxy, "consistency", "strict")

    def test_every_command_waits_for_every_other(self):
        for first in ([("GET", "b")], [("DEL", "b", "f")], multi(("SET", "b", 1), ("SET", "f", 1))):
            for second in ([("SET", "a", 1)], [("MSET", "a", 1, "c", 1)], multi(("SET", "a", 1), ("SET", "c", 1))):
                self.assertWaits("b", "a", first + second)
        self.assertWaits("{b}1", "{b}2", [("GET", "{b}0"), ("GET", "{b}1"), ("SET", "{b}2", 1)])

    def test_reads_and_local_commands_wait(self):
        with self.held_by_lock("b", [("GET", "b"), ("GET", "a"), ("CLIENT", "SETNAME", "late")]) as replies:
            self.on_node("SET", "a", "new")
            self.assertNotIn(b"name=late", self.client().ok("CLIENT", "LIST"))
        self.assertEqual(replies[1], b"new")

    def test_multi_key_writes_are_atomic(self):
        for write in (("MSET", "a", "new", "b", "x" * 100000), ("DEL", "a", "b"), ("UNLINK", "a", "b")):
            self.c.ok("MSET", "a", "old", "b", "old")
            with self.held_by_lock("b", [write]):
                self.assertEqual(self.on_node("GET", "a"), b"old", write[0])

    def test_replies_match_a_plain_server(self):
        keys = ["key:%d" % i for i in range(2000)]
        self.assertSameReplies(
            "MSET a 1 b 2 a 3", "LPUSH c 1", "MGET a b c f a", "EXISTS a a b f", "TOUCH a b f", "MSET a 1 b", "DEL a a b", "UNLINK c f",
            ["MSET", *(text for key in keys for text in (key, key))], ["MGET", *keys], ["DEL", *keys],
        )  # fmt: skip

    def test_one_slot_stays_pipelined(self):
        def round_trips():
            return sum(map(self.node_of("a").calls, ("kw.bundle", "kw.prepare")))

        before = round_trips()
        self.assertEqual(self.c.pipeline([("INCR", "a")] * 1000), list(range(1, 1001)))
        self.assertIn(round_trips() - before, range(1, 50))

    def test_awaited_commands_cost_nothing_more(self):
        node = self.node_of("a")
        self.c.pipeline([("INCR", "a")] * 100)
        before = node.calls("kw.bundle"), node.calls("multi"), self.proxy.info()["cross_slot_transactions"]
        for _ in range(20):
            self.c.ok("INCR", "a")
        self.assertEqual((node.calls("kw.bundle"), node.calls("multi"), self.proxy.info()["cross_slot_transactions"]), before)

    def test_pipeline_runs_after_its_client_has_closed(self):
        with self.proxy.client() as client:
            client.send(b"".join(encode("INCR", key) for key in "abc" * 100))
        wait_until(lambda: self.c.ok("MGET", *"abc") == [b"100"] * 3, 15, "all commands to run")

    def test_user_rule_applies_to_open_connections(self):
        commands = [("SET", "b", 1), ("SET", "a", 1)]
        self.c.ok("ACL", "SETUSER", "bank", "on", ">secret", "~*", "+@all")
        self.addCleanup(self.c.ok, "ACL", "DELUSER", "bank")
        bank = self.client(user="bank", password="secret")
        self.assertWaits("b", "a", commands, bank)
        self.c.ok("CONFIG", "SET", "consistency", "per-slot")
        self.assertOvertakes("b", "a", commands, bank)

        self.c.ok("ACL", "SETUSER", "bank", "consistency=strict")
        self.assertIn(b" consistency=strict", b"\n".join(self.c.ok("ACL", "LIST")))
        self.assertWaits("b", "a", commands, bank)
        self.assertOvertakes("b", "a", commands)
        self.assertError(self.c("ACL", "SETUSER", "bank", "consistency=eventual"), "ERR")

    @pytest.mark.long
    def test_time_behind_earlier_commands_does_not_count(self):
        keys = ["key:%d" % i for i in range(8)]
        self.configure(self.proxy, "request-timeout", 2000)
        for key in keys:
            self.lock(key)
        self.c.send(b"".join(encode("INCR", key) for key in keys))
        for key in keys:
            time.sleep(0.4)  # the delay under test
            self.unlock(key)
        self.assertEqual(self.c.read_n(len(keys)), [1] * len(keys))

    @pytest.mark.long
    def test_dead_shard_costs_a_pipeline_one_timeout(self):
        self.configure(self.proxy, "request-timeout", 1000)
        self.c.ok("MSET", "a", 1, "b", 1)
        with self.frozen("b"):
            replies = self.c.pipeline([("GET", "b"), ("GET", "a")] * 300)  # 300 timeouts would outlast the test
        self.assertEqual(replies[1::2], [b"1"] * 300)
        self.assertTrue(all(isinstance(reply, harness.ReplyError) for reply in replies[::2]))

    @pytest.mark.long
    def test_commands_behind_a_local_one_share_the_timeout(self):
        self.configure(self.proxy, "request-timeout", 1000)
        self.c.pipeline([("GET", "b")] * 10)  # the next commands wait for a bundle
        with self.frozen("b"):
            replies = self.c.pipeline([("GET", "b"), ("PING",)] * 10)
        self.assertLess(sum("TIMEOUT" in str(reply) for reply in replies), 3)

    @pytest.mark.long
    def test_transactions_share_the_timeout_of_a_dead_shard(self):
        self.configure(self.proxy, "request-timeout", 1000)
        self.c.ok("MSET", "a", 1, "c", 1)
        with self.frozen("b"):
            for command in (("MGET", "d", "b"), ("DEL", "d", "b")):
                before = int(self.proxy.info()["cross_slot_transactions"])
                replies = self.c.pipeline([command, ("GET", "a")] * 20)
                self.assertEqual(replies[1::2], [b"1"] * 20)
                self.assertTrue(all(isinstance(reply, harness.ReplyError) for reply in replies[::2]))
                self.assertLess(int(self.proxy.info()["cross_slot_transactions"]) - before, 5)
            self.assertEqual(self.c.pipeline([("MGET", "d", "b"), ("MGET", "a", "c")])[1], [b"1", b"1"])


@pytest.mark.core
@pytest.mark.long
class StrictWithOnlyTheProxy(harness.ProxyTest):
    REPLICAS = 1
    MODULE = False
    DIRECTIVES = {"consistency": "strict", "read-from": "replica"}

    def test_reads_use_the_primary(self):
        c, key = self.client(), self.cluster.key(0)
        primary = self.cluster.primary_of(0)
        before = primary.calls("get")
        self.assertEqual(c.pipeline([("INCR", key), ("GET", key)] * 50)[1::2], [b"%d" % n for n in range(1, 51)])
        self.assertEqual(c.ok("GET", key), b"50")
        self.assertEqual(primary.calls("get") - before, 51)

    def test_write_that_cannot_be_atomic_fails(self):
        c = self.client()
        for write in (("MSET", "a", 1, "b", 2), ("DEL", "a", "b")):
            self.assertError(c(*write), "CROSSSLOT")
        self.assertEqual(c.ok("MGET", "a", "b"), [None, None])
