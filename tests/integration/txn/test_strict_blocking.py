"""Strict blocking reads across slots: what they cost, and how they behave by default where they cannot be atomic."""

import pytest

import harness
from cross_slot_comparison import ComparisonTest
from harness import wait_until
from held_transactions import FaultTest, blocked_clients, multi

pytestmark = pytest.mark.core

GROUP = ("XREADGROUP", "GROUP", "g", "me")
CONDITION = "@KW.VERSION:"


def read(head, keys, position=0):
    return (*head, "STREAMS", *keys, *[position if head[0] == "XREAD" else ">"] * len(keys))


def create(keys):
    return [("XGROUP", "CREATE", key, "g", 0, "MKSTREAM") for key in keys]


def keys_of(reply):
    return [key.decode() for key, _ in reply]


def transactions(proxy):
    return int(proxy.info()["cross_slot_transactions"])


class Cost(ComparisonTest):
    def setUp(self):
        super().setUp()
        self.configure(self.proxy, "consistency", "strict")

    def test_clients_share_the_transactions_of_their_pops(self):
        before = transactions(self.proxy)
        workers = [self.block("BRPOP", "a", "b", "c", 0) for _ in range(100)]
        self.assertEqual(transactions(self.proxy), before)
        self.c.ok("LPUSH", "c", *range(len(workers) + 1))
        self.assertCountEqual([worker.read() for worker in workers], [[b"c", b"%d" % job] for job in range(len(workers))])
        self.assertEqual(self.c.ok("LRANGE", "c", 0, -1), [b"100"])
        self.assertLess(transactions(self.proxy) - before, len(workers) / 2)

    def test_shared_pops_keep_each_clients_protocol_and_end(self):
        commands = [("BZPOPMIN", "a", "b", 0), ("BZPOPMAX", "a", "b", 0), ("BZMPOP", 0, 2, "a", "b", "MIN")] * 2
        workers = [self.block(*command) for command in commands]
        self.c.ok("ZADD", "b", *(word for score in range(6) for word in (score, "m%d" % score)))
        replies = [worker.read() for worker in workers]
        self.assertCountEqual(replies[1::3], [[b"b", b"m5", b"5"], [b"b", b"m4", b"4"]])
        lowest = [reply[1:] for reply in replies[::3]] + [pair for _, (pair,) in replies[2::3]]
        self.assertCountEqual(lowest, [[b"m%d" % score, b"%d" % score] for score in range(4)])

    def test_a_timeout_takes_no_locks(self):
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "min-replicas-to-write", 9)
            self.addCleanup(node, "CONFIG", "SET", "min-replicas-to-write", 0)
        self.assertIsNone(self.c("XREAD", "BLOCK", 1, "STREAMS", "a", "b", "c", "$", "$", "$"))
        self.assertIsNone(self.c("BLPOP", "a", "b", "c", 0.001))

    def test_idle_streams_are_not_read(self):
        keys = ["room:%d" % number for number in range(100)]
        self.c.pipeline(create(keys))

        def reads():
            stats = [node.info("commandstats") for node in self.cluster.nodes]
            return sum(int(info.get("cmdstat_" + name, "calls=0").split(",")[0][len("calls=") :]) for info in stats for name in names)

        names = ("xread", "xreadgroup", "xpending", "xrevrange", "watch")
        per_stream = 2 if harness.server_release() == "redis-7.0" else 3  # for each of the three that have changed
        for number, head in enumerate([("XREAD",), ("XREAD", "BLOCK", 1), GROUP, (*GROUP, "BLOCK", 1)]):
            self.c.ok(*read(head, keys))
            self.c.pipeline(multi(*[("XADD", key, number + 1, "f", "v") for key in keys[:3]]))
            before = reads()
            self.assertEqual(keys_of(self.c.ok(*read(head, keys, number))), keys[:3])
            self.assertIsNone(self.c(*read(head, keys, "$")))
            self.assertLessEqual(reads() - before, 3 * per_stream, head)

    def test_a_delivery_runs_only_if_all_of_its_streams_have_their_versions(self):
        """A client's transaction reaches the nodes in the same steps as a proxy's delivery."""

        def version(key):
            *_, versions = self.node_of(key)("KW.STREAMS", 10, 0, "g", "me", key, ">", "VERSIONS")
            return ">%s%d" % (CONDITION, int.from_bytes(versions, "little"))

        changes = [("XADD", "b", "*", "f", "v"), ("XDEL", "b", 1), ("XREADGROUP", "GROUP", "g", "rival", "COUNT", 1, "STREAMS", "b", ">")]
        for keys in (["b"], ["a", "b"], ["{b}x", "b"]):
            for change in (*changes, None):
                self.c.pipeline([("DEL", *keys), *create(keys), *[("XADD", key, entry, "f", "v") for key in keys for entry in (1, 2)]])
                ids = [version(key) for key in keys]
                if change:
                    self.c.ok(*change)
                _, reply = self.c.pipeline(multi(("GET", "c"), (*GROUP, "STREAMS", *keys, *ids)))[-1]
                self.assertEqual(reply and keys_of(reply), None if change else keys)
                self.assertEqual(bool(self.c.ok("XPENDING", keys[0], "g", "-", "+", 9, "me")), not change)


@pytest.mark.ci
class Outages(FaultTest):
    """`default` serves what `per-slot` would. An explicit `strict` fails."""

    def setUp(self):
        super().setUp()
        self.lists = [self.cluster.key(shard, "list") for shard in range(3)]
        self.streams = [self.cluster.key(shard, "log") for shard in range(3)]
        self.c.pipeline(create(self.streams))

    def strict_client(self):
        return self.coordinator_client(**{"consistency": "strict", "request-timeout": 300})

    def configure_node(self, node, **settings):
        for name, value in settings.items():
            self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", name.replace("_", "-")))
            node("CONFIG", "SET", name.replace("_", "-"), value)

    def assertReadsWork(self, writable):
        for key in self.lists[writable:]:
            self.c.ok("RPUSH", key, "job")
            self.assertEqual(self.c("BLPOP", *self.lists, 0), [key.encode(), b"job"])
        self.assertIsNone(self.c("BLPOP", *self.lists, 0.001))
        self.c.pipeline([("XADD", key, 1, "f", "v") for key in self.streams[writable:]])
        for head in (("XREAD",), GROUP):
            self.assertEqual(keys_of(self.c.ok(*read((*head, "BLOCK", 0), self.streams))), self.streams[writable:])

    def test_a_full_cache_with_random_eviction(self):
        for node in self.replicas:
            node("SETRANGE", self.a if node is self.home else self.b, 40 << 20, "x")
            self.configure_node(node, maxmemory_policy="allkeys-random", maxmemory=int(node.info("memory")["used_memory"]) + (3 << 20))
        self.assertReadsWork(writable=0)

    def test_above_maxmemory_without_eviction(self):
        self.c.pipeline([("RPUSH", self.lists[1], "job"), *[("XADD", key, 1, "f", "v") for key in self.streams]])
        for node in self.replicas:
            self.configure_node(node, maxmemory=1)
        self.assertEqual(self.c("BLPOP", *self.lists, 0), [self.lists[1].encode(), b"job"])
        for head in (("XREAD",), GROUP):
            self.assertEqual(keys_of(self.c.ok(*read((*head, "BLOCK", 0), self.streams))), self.streams)

    def test_a_shard_that_rejects_writes(self):
        strict = self.strict_client()
        self.configure_node(self.home, min_replicas_to_write=9)
        self.assertReadsWork(writable=1)
        self.c.ok("RPUSH", self.lists[1], "job")
        self.assertError(strict("BLPOP", *self.lists, 0), "NOREPLICAS")

    @pytest.mark.long
    def test_a_shard_that_stays_down(self):
        strict = self.strict_client()
        healthy_list, healthy_stream = self.lists[0], self.streams[0]
        waiting = self.client()
        waiting.cmd("BLPOP", *self.lists, 1)
        wait_until(lambda: blocked_clients(self.proxy) == 1, what="the client to block")
        self.participant.freeze()
        self.addCleanup(self.participant.thaw)

        before = self.peeks(self.home)
        reader = self.client()
        reader.cmd(*read(("XREAD", "BLOCK", 0), self.streams, "$"))
        wait_until(lambda: self.peeks(self.home) > before, what="the read to start")
        self.c.ok("XADD", healthy_stream, 1, "f", "v")
        self.assertEqual(keys_of(reader.read()), [healthy_stream])
        self.assertIsNone(waiting.read())

        self.c.ok("RPUSH", healthy_list, "job")
        self.assertEqual(self.c("BLPOP", *self.lists, 0), [healthy_list.encode(), b"job"])
        self.assertIsInstance(strict(*read((*GROUP, "BLOCK", 0), self.streams)), harness.ReplyError)
        self.assertEqual(keys_of(self.c.ok(*read((*GROUP, "BLOCK", 0), self.streams))), [healthy_stream])

    @staticmethod
    def peeks(node):
        return int(node.info("commandstats").get("cmdstat_kw.streams", "calls=0").split(",")[0][len("calls=") :])
