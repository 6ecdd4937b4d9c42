"""Reads of streams in several slots: their cost, the locks that they meet, the ID `$`, and blocking reads of strict clients."""

import concurrent.futures

import pytest

from cross_slot_comparison import ComparisonTest, multi, to_argv
from harness import slot_of, wait_until
from held_transactions import NEVER_MS, FaultTest, blocked_clients, send

MANY = ["room:%d" % n for n in range(60)]
GROUP = ("XREADGROUP", "GROUP", "g", "me")
READS = [("XREAD",), ("XREAD", "BLOCK", 1), GROUP, (*GROUP, "BLOCK", 1)]


def read(head, keys, position=0):
    return (*head, "STREAMS", *keys, *[position if head[0] == "XREAD" else ">"] * len(keys))


def create(keys):
    return [("XGROUP", "CREATE", key, "g", 0, "MKSTREAM") for key in keys]


def ids_of(reply):
    return {key.decode(): [entry[0].decode() for entry in entries] for key, entries in reply or []}


def calls(nodes, *names):
    stats = [node.info("commandstats") for node in nodes]
    return sum(int(info.get("cmdstat_" + name, "calls=0").split(",")[0][len("calls="):]) for info in stats for name in names)


class StreamTest(ComparisonTest):
    def assertReadsMatch(self, reads=READS, prologue=()):
        first, second, third = MANY[3], MANY[40], "{%s}new" % MANY[3]
        for head in reads:
            every = read(head, MANY)
            self.assertSameReplies(
                *prologue, every, *create(MANY), every, *[("XADD", key, n, "f", n, n, "v") for key in (second, first) for n in (1, 2, 3)],
                ("XDEL", first, 2), read((*head, "COUNT", 1), MANY), read((*head, "COUNT", 5), MANY + [first], 1), every, read(head, MANY, 3),
                ("XGROUP", "SETID", first, "g", 0), every, every, ("XADD", third, 1, "f", "v"), ("RENAME", third, first), every, *create([first]), every,
                ("XADD", first, 5, "f", "v"), ("XGROUP", "DESTROY", second, "g"), every, *create([second]), every, every,
                read((*head, "COUNT", "x"), MANY, 9), read((*head, "NOACK"), MANY, 9), *[(*every[:-1], last) for last in ("x", "$", ">", 0)],
                ("SET", second, 1), every, ("DEL", second), every,
            )  # fmt: skip

    def count_torn(self, head):
        """Returns how many of 150 transactions were split between replies."""
        def write(name):
            with self.proxy.client() as c:
                for n in range(50):
                    self.assertNoErrors(c.pipeline([to_argv(step) for step in multi(*[("XADD", key, "*", name, n) for key in "abc"])]))

        self.c.pipeline([("DEL", *"abc"), *create("abc")])
        torn, seen, last = set(), 0, dict.fromkeys("abc", 0 if head[0] == "XREAD" else ">")
        with concurrent.futures.ThreadPoolExecutor(3) as pool:
            writers = pool.map(write, "xyz")
            while seen < 450:
                reply = self.c.ok(*head, "BLOCK", 0, "STREAMS", *last, *last.values())
                names = [tuple(fields) for _, entries in reply for _, fields in entries]
                torn.update(name for name in names if names.count(name) != 3)
                seen += len(names)
                if head[0] == "XREAD":
                    last.update({key: ids[-1] for key, ids in ids_of(reply).items()})
            list(writers)
        return len(torn)


@pytest.mark.ci
class Default(StreamTest):
    SHARED_SETTINGS = {"databases-spread": 2}

    @pytest.mark.core
    def test_replies_match_a_plain_server(self):
        self.assertReadsMatch()

    def test_distributed_database_and_restricted_user(self):
        self.assertReadsMatch(prologue=["ACL SETUSER rooms on nopass ~room:* +@all", "AUTH rooms x", "SELECT 2"])

    @pytest.mark.core
    def test_idle_streams_cost_no_commands(self):
        keys = ["idle:%d" % n for n in range(1000)]
        names = ("kw.streams", "xread", "xreadgroup", "xpending", "xrevrange", "xinfo|groups", "type", "watch")
        self.c.pipeline(create(keys))
        for number, head in enumerate(READS):
            self.c.ok(*read(head, keys))
            before = calls(self.cluster.nodes, *names)
            self.assertIsNone(self.c(*read(head, keys, "$")))
            self.c.ok("XADD", keys[7], number + 1, "f", "v")
            self.assertEqual(ids_of(self.c.ok(*read(head, keys, number))), {keys[7]: ["%d-0" % (number + 1)]})
            self.assertLessEqual(calls(self.cluster.nodes, *names) - before, 20, head)

    def test_a_backlog_is_delivered_entirely(self):
        entries = [("XADD", "a", n, *["f", n] * (1 + n % 3)) for n in range(1, 1201)]
        self.assertSameReplies(*entries, "XDEL a 1200 1100", *[read(("XREAD", "BLOCK", 0), "ab", position) for position in (0, 198, 500)])

    def test_a_consumer_appears_on_idle_streams_as_on_a_plain_server(self):
        for head in READS[2:]:
            self.assertSameReplies(*create(MANY), read(head, MANY), ("XINFO", "GROUPS", MANY[5]))

    @pytest.mark.core
    @pytest.mark.long
    def test_transactions_are_rarely_torn_per_slot(self):
        self.configure(self.proxy, "consistency", "per-slot")
        self.assertLessEqual(sum(self.count_torn(head) for head in (GROUP, ("XREAD",)) * 2), 30)

    @pytest.mark.core
    def test_last_id_is_resolved_with_the_earlier_commands(self):
        self.configure(self.proxy, "consistency", "per-slot")
        slow = self.node_of("c")
        self.addCleanup(slow, "CLIENT", "UNPAUSE")
        for keys in (["a"], ["b", "a"], [*MANY, "a"]):
            self.c.ok("DEL", "a")
            slow("CLIENT", "PAUSE", NEVER_MS, "WRITE")
            before = calls([self.node_of("a")], "xrevrange")
            reply = send(self.client(), [("XADD", "a", 1, "own", 1), ("SET", "c", 1), read(("XREAD", "BLOCK", 0), keys, "$")])
            wait_until(lambda: calls([self.node_of("a")], "xrevrange") > before, what="the lookup")
            self.node_of("a")("XADD", "a", 2, "response", 1)
            slow("CLIENT", "UNPAUSE")
            self.assertEqual(ids_of(reply()), {"a": ["2-0"]})

    def test_a_client_that_disconnects_behind_its_earlier_commands(self):
        slow = self.node_of("c")
        slow("CLIENT", "PAUSE", NEVER_MS, "WRITE")
        with self.proxy.client() as c:
            client_id = c.ok("CLIENT", "ID")
            send(c, [("SET", "c", 1), read(("XREAD", "BLOCK", 0), "ac", "$")])
            wait_until(lambda: blocked_clients(slow), what="the write to be paused")
            self.assertEqual(self.c.ok("CLIENT", "KILL", "ID", client_id), 1)
        slow("CLIENT", "UNPAUSE")
        self.assertIsNone(self.c(*read(("XREAD", "BLOCK", 1), "ab")))

    def test_reads_follow_a_change_of_the_families(self):
        keys = ["doc:%d:log" % n for n in range(30)]
        self.c.pipeline(create(keys))
        blocked = [self.block(*read((*head, "BLOCK", 0), keys, "$")) for head in (("XREAD",), GROUP)]
        self.c.ok("XADD", "doc:old:log", 1, "f", "v")
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            change = pool.submit(self.client().ok, "KEYWAY", "FAMILY", "SET", "docs", "doc:{*}:*")
            while not change.done():
                self.assertEqual(ids_of(self.c.ok(*read(("XREAD",), keys + ["doc:old:log"]))), {"doc:old:log": ["1-0"]})
            change.result()
        self.c.ok("XADD", keys[4], 1, "f", "v")
        self.assertEqual([ids_of(c.read()) for c in blocked], [{keys[4]: ["1-0"]}] * 2)


class WithoutPeeks(StreamTest):
    """The nodes reject the command."""

    def test_replies_match_a_plain_server(self):
        self.c.ok("MSET", *"a1b1c1")
        for node in self.cluster.nodes:
            node("ACL", "SETUSER", "keyway-client", "-kw.streams")
            self.addCleanup(node, "ACL", "SETUSER", "keyway-client", "+kw.streams")
        before = calls(self.cluster.nodes, "kw.streams")
        self.assertReadsMatch()
        self.assertEqual(calls(self.cluster.nodes, "kw.streams"), before)


class WithoutModule(StreamTest):
    MODULE = ATTACHED = False

    def test_replies_match_a_plain_server(self):
        self.assertReadsMatch(READS[1:2])
        self.assertSameReplies(("XADD", MANY[3], 1, "f", "v"), read(("XREAD",), MANY))

    def test_a_strict_client_is_rejected_before_it_blocks(self):
        self.configure(self.proxy, "consistency", "strict")
        for command in (("BLPOP", "a", "b", 0), read(("XREAD", "BLOCK", 0), "ab", "$")):
            self.assertError(self.c(*command), "CROSSSLOT")


class WithoutMetadataService(StreamTest):
    ATTACHED = False

    def test_reads_follow_a_migration(self):
        key = MANY[0]
        source = self.node_of(key)
        self.c.ok("XADD", key, 1, "f", "v")
        blocked = self.block(*read(("XREAD", "BLOCK", 0), MANY, "$"))
        self.cluster.migrate_slot(slot_of(key), next(node for node in self.cluster.nodes if node is not source))
        self.assertEqual(source("KW.STREAMS", 1, 0, "", "", key, 0), [0, -4])
        self.assertEqual(ids_of(self.c.ok(*read(("XREAD",), MANY))), {key: ["1-0"]})
        self.c.ok("XADD", key, 2, "f", "v")
        self.assertEqual(ids_of(blocked.read()), {key: ["2-0"]})

    def test_a_strict_client_is_rejected_before_it_blocks(self):
        self.c.pipeline(create("ab"))
        self.configure(self.proxy, "consistency", "strict")
        for command in (("BLPOP", "{a}x", "{b}x", 0), read((*GROUP, "BLOCK", 0), "ab")):
            self.assertError(self.c(*command), "CROSSSLOT")


@pytest.mark.ci
class Strict(StreamTest):
    def setUp(self):
        super().setUp()
        self.configure(self.proxy, "consistency", "strict")

    @pytest.mark.core
    def test_replies_match_a_plain_server(self):
        self.assertReadsMatch(READS[1::2])
        self.assertSameReplies(
            "BLPOP a b 0.01", "RPUSH b 1 2 3 4", "SET c 1", "BLPOP a b c 0", "BLPOP a c b 0", "BLMPOP 0 2 a b RIGHT COUNT 2", "BLMPOP 0 2 a f UP",
            "BLMOVE a b LEFT LEFT 0.01", "BLMOVE b a LEFT LEFT 0", "ZADD b 1.5 m", "BZPOPMIN f b a 0",
        )  # fmt: skip

    def test_a_client_with_tracking(self):
        self.assertSameReplies("XADD a 1 f v", "CLIENT TRACKING on", "XREAD BLOCK 0 STREAMS a b 0 $", "XREAD BLOCK 1 STREAMS a b 1 $")

    def test_blocked_clients_ignore_other_types(self):
        pop, reader, unblocked = self.block("BLPOP", "a", "b", 0), self.block(*read(("XREAD", "BLOCK", 0), "ac", "$")), self.block("BLPOP", "a", "f", 0)
        before = calls([self.node_of("a")], "type")
        self.c.ok("SET", "a", 1)
        wait_until(lambda: calls([self.node_of("a")], "type") > before, what="the proxy to notice the key")
        self.c.pipeline([("RPUSH", "b", 1), ("XADD", "c", 1, "f", "v"), ("CLIENT", "UNBLOCK", unblocked.id)])
        self.assertEqual((pop.read(), ids_of(reader.read()), unblocked.read()), ([b"b", b"1"], {"c": ["1-0"]}, None))

    @pytest.mark.core
    @pytest.mark.long
    def test_transactions_are_never_torn(self):
        self.assertEqual([self.count_torn(head) for head in (GROUP, ("XREAD",))], [0, 0])

    @pytest.mark.core
    @pytest.mark.long
    def test_a_pop_finds_an_element_that_keeps_moving(self):
        def move():
            with self.proxy.client() as c:
                for source, destination in ("ab", "ba") * 150:
                    c.ok("LMOVE", source, destination, "LEFT", "LEFT")

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            mover = pool.submit(move)
            while not mover.done():
                self.c.ok("RPUSH", "a", 1)
                self.assertIsNotNone(self.c.ok("BLPOP", "a", "b", 0.001))
            mover.result()

    @pytest.mark.core
    def test_a_pop_locks_the_keys_that_it_skips(self):
        self.c.ok("RPUSH", "b", 1)
        skipped = self.node_of("a")
        self.addCleanup(skipped, "CLIENT", "UNPAUSE")
        skipped("CLIENT", "PAUSE", NEVER_MS, "WRITE")
        with skipped.client() as direct:
            direct.cmd("RPUSH", "a", 2)
            wait_until(lambda: blocked_clients(skipped), what="the push to be paused")
            self.c.cmd("BLPOP", "a", "b", 0)
            wait_until(lambda: blocked_clients(skipped) >= 2, what="the pop to be paused")
            skipped("CLIENT", "UNPAUSE")
            self.assertEqual(self.c.read(), [b"a", b"2"])


class Faults(FaultTest):
    def setUp(self):
        super().setUp()
        self.keys = [self.cluster.key(shard, "log") for shard in range(3)]
        self.c.pipeline(create(self.keys))

    @pytest.mark.core
    @pytest.mark.long
    def test_a_stalled_transaction_holds_up_only_its_own_streams(self):
        _, locked, healthy = self.keys
        self.c.ok("XADD", healthy, 1, "f", "v")
        committed = self.hold_after_commit([("MULTI",), ("INCR", self.a), ("EVAL", "redis.call('XADD', KEYS[1], 1, 'f', 'v')", 1, locked), ("EXEC",)])
        complete = send(self.client(), [read(("XREAD",), [locked, *[healthy + name for name in MANY]])])
        self.assertEqual(ids_of(self.c.ok(*read((*GROUP, "BLOCK", 0), self.keys))), {healthy: ["1-0"]})
        self.c.cmd(*read((*GROUP, "BLOCK", 0), self.keys))
        self.thaw(self.home)
        committed()
        self.assertEqual([ids_of(self.c.read()), ids_of(complete())], [{locked: ["1-0"]}] * 2)

    def test_a_frozen_primary_holds_up_only_its_own_streams(self):
        _, frozen, healthy = self.keys
        command = read((*GROUP, "BLOCK", 0), self.keys)
        self.c.pipeline([("XADD", frozen, 1, "f", "v"), ("WAIT", 1, 0)])
        self.participant.freeze()
        for number in (1, 2):
            self.c.ok("XADD", healthy, number, "f", "v")
            self.assertEqual(ids_of(self.c.ok(*command)), {healthy: ["%d-0" % number]})
        self.c.cmd(*command)
        self.fail_over(self.participant)
        self.assertEqual(ids_of(self.c.read()), {frozen: ["1-0"]})


class UnknownOptions(ComparisonTest):
    @pytest.mark.core
    def test_an_option_that_may_limit_the_whole_reply_is_rejected(self):
        """Redis 8.10 has MAXCOUNT. The proxy must reject it across slots, whether or not the nodes know it."""
        client = self.client()
        client.pipeline(create(MANY))
        for head in READS:
            for keys in (MANY[:2], MANY):
                command = read((*head, "MAXCOUNT", 1), keys)
                self.assertIn("syntax error", str(client(*command)))
        command = read(("XREAD", "MAXCOUNT", 1), MANY[:2])
        self.assertIn("syntax error", str(client.pipeline([("MULTI",), command, ("EXEC",)])))
        self.assertIn("syntax error", str(client("EVAL", "return redis.call(unpack(ARGV))", 2, *MANY[:2], *command)))
