"""Clusters whose shards run different servers, as during a rolling upgrade."""

import unittest

import meta_harness
from cli_harness import FAILED, CliTest
from harness import Cluster, Proxy, ReplyError, Server, newer_server, redis_server, server_release, slot_of, wait_until

FORMATS_DIFFER = "DUMP formats differ"


class MixedTest(CliTest):
    meta_nodes = 1

    @classmethod
    def start_cluster(cls, programs):
        cls.cluster = Cluster(len(programs), node_timeout=15000, program=programs)
        cls.addClassCleanup(cls.cluster.stop)

    def connect(self, nodes=None, directives=None):
        self.proxy = Proxy(nodes, directives)
        self.addCleanup(self.proxy.stop)
        client = self.proxy.client()
        self.addCleanup(client.close)
        return client

    def connect_through_service(self):
        return self.connect(self.cluster, {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET})

    def doctor(self, *args, **kw):
        return self.cli("doctor", *args, **kw).stdout


class RollingUpgrade(MixedTest):
    """Shard 0 runs Redis 7.0, and shard 1 runs Redis 8.8."""

    @classmethod
    def setUpClass(cls):
        if server_release() != "redis-7.0":
            raise unittest.SkipTest("needs Redis 7.0 as the default server")
        super().setUpClass()
        cls.start_cluster([redis_server(), newer_server("redis-8.8")])
        cls.old, cls.new = cls.cluster.nodes
        cls.meta.leader().keyway("ATTACH", cls.old("CLUSTER", "NODES"))

    def setUp(self):
        self.cluster.flush()
        self.c = self.connect_through_service()
        self.on_old, self.on_new = self.cluster.key(0), self.cluster.key(1)
        wait_until(lambda: self.c("MSETNX", self.on_old, 1, self.on_new, 1) == 1, 30, "cross-slot writes")
        self.c.ok("DEL", self.on_old, self.on_new)

    def test_copies_work_or_change_nothing(self):
        c = self.c
        for add, member, argv in [
            ("SADD", (), "RENAME from to"),
            ("SADD", (), "COPY from to REPLACE"),
            ("SADD", (), "SUNIONSTORE to from to"),
            ("ZADD", (1,), "ZUNIONSTORE to 2 from to"),
            ("ZADD", (1,), "ZRANGESTORE to from 0 -1"),
            ("PFADD", (), "PFMERGE to from"),
        ]:
            for source, target in ((self.on_old, self.on_new), (self.on_new, self.on_old)):
                with self.subTest(argv, source=source):
                    c.ok("DEL", source, target)
                    c.ok(add, source, *member, "a")
                    c.ok(add, target, *member, "b")
                    before = c.ok("DUMP", source), c.ok("DUMP", target)
                    reply = c(*[{"from": source, "to": target}.get(arg, arg) for arg in argv.split()])
                    if source == self.on_old:
                        self.assertNotIsInstance(reply, ReplyError)
                        continue
                    self.assertIn(FORMATS_DIFFER, str(reply))
                    self.assertEqual((c.ok("DUMP", source), c.ok("DUMP", target)), before)

    def test_move_and_copy_between_databases(self):
        def is_on_old_shard(database):
            self.c.ok("SELECT", database)
            self.c.ok("SET", "probe", 1)
            found = any(key.endswith(b"probe") for key in self.old("KEYS", "*"))
            self.c.ok("DEL", "probe")
            self.c.ok("SELECT", 0)
            return found

        database = next(filter(is_on_old_shard, range(1, 16)))
        self.c.ok("SADD", self.on_new, "a")
        self.assertIn(FORMATS_DIFFER, str(self.c("MOVE", self.on_new, database)))
        self.assertIn(FORMATS_DIFFER, str(self.c("COPY", self.on_new, "copy", "DB", database)))
        self.assertEqual(self.c.ok("SMEMBERS", self.on_new), [b"a"])
        self.c.ok("SELECT", database)
        self.assertEqual(self.c.ok("DBSIZE"), 0)

    def test_a_newer_command_works_where_it_exists(self):
        for key in (self.on_old, self.on_new):
            self.c.ok("HSET", key, "a", 1)
        wait_until(lambda: self.c("HEXPIRE", self.on_new, 1000, "FIELDS", 1, "a") == [1], what="the proxy to learn HEXPIRE")
        self.assertIn("unknown command", str(self.c("HEXPIRE", self.on_old, 1000, "FIELDS", 1, "a")))
        for key in (self.on_new, self.on_old):
            commands = [("HINCRBY", self.on_old, "a", 1), ("HPERSIST", key, "FIELDS", 1, "a"), ("HINCRBY", self.on_new, "a", 1)]
            replies = self.c.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]
            self.assertEqual([isinstance(reply, ReplyError) for reply in replies], [False, key == self.on_old, False])

    def test_a_newer_cross_slot_command_is_atomic(self):
        wait_until(lambda: self.c("MSETEX", 1, self.on_new, 1) == 1, what="the proxy to learn MSETEX")
        for first, second in ((self.on_new, self.on_old), (self.on_old, self.on_new)):
            self.c.ok("DEL", first, second)
            reply = self.c("MSETEX", 2, first, 1, second, 1)
            if reply != 1:
                self.assertIn("unknown command", str(reply))
            self.assertEqual(self.c.ok("EXISTS", first, second), 2 if reply == 1 else 0)

    def test_slots_migrate_only_to_the_newer_shard(self):
        key = self.cluster.key(0, n=1)
        self.c.ok("SET", key, "value")
        self.healthy()
        self.assertSuccess(self.cli("reshard", "--only", slot_of(key), "--from", self.old.addr, "--to", self.new.addr, "--yes"))
        back = self.cli("reshard", "--only", slot_of(key), "--from", self.new.addr, "--to", self.old.addr, "--yes")
        self.assertExit(back, FAILED, "DUMP format")
        self.assertExit(self.cli("shard", "remove", self.new.addr, "--yes"), FAILED, "DUMP format")
        self.assertEqual(self.new("GET", key), b"value")
        for node in self.cluster.nodes:
            self.assertNotIn(b"[", node("CLUSTER", "NODES"))

    def test_an_older_shard_is_not_added(self):
        with Server(cluster=True) as node:
            self.assertExit(self.cli("shard", "add", node.addr, "--yes"), FAILED, "DUMP format")
            self.assertEqual(len(node("CLUSTER", "NODES").splitlines()), 1)

    def test_doctor(self):
        report = self.doctor("--json")
        self.assertIn("dump-format", report)
        self.assertNotIn("mixed-servers", report)


class RedisAndValkey(MixedTest):
    """The two Valkey nodes report an unusable address for the Redis 8.8 node. The default server reports the real one."""

    @classmethod
    def setUpClass(cls):
        if not server_release().startswith("redis"):
            raise unittest.SkipTest("needs Redis as the default server")
        super().setUpClass()
        cls.start_cluster([redis_server(), newer_server("redis-8.8"), newer_server("valkey-9.1"), newer_server("valkey-9.1")])
        cls.redis, cls.valkey = cls.cluster.nodes[1:3]

        def unusable_address():
            return all(cls.redis.addr.encode() not in node("CLUSTER", "NODES") for node in cls.cluster.nodes[2:])

        wait_until(unusable_address, 30, "Valkey to report the unusable address")

    def assert_serves_every_shard(self, client):
        for shard in range(4):
            client.ok("SET", self.cluster.key(shard), shard)
        self.assertNotIn("name not resolved", self.proxy.log())

    def test_proxy_with_a_valkey_seed(self):
        self.assert_serves_every_shard(self.connect([self.valkey.addr]))
        wait_until(lambda: "mixes Valkey and Redis" in self.proxy.log(), what="the warning")

    def test_attach_through_valkey(self):
        with self.assertRaisesRegex(ReplyError, "mixes Valkey and Redis"):
            self.meta.leader().keyway("ATTACH", self.valkey("CLUSTER", "NODES"))
        self.assertSuccess(self.cli("attach", self.valkey.addr), "4 shards", self.redis.addr)
        self.healthy()
        self.assert_serves_every_shard(self.connect_through_service())
        self.assertNotIn("name not resolved", self.meta.leader().log())

    def test_doctor(self):
        report = self.doctor(self.valkey.addr, "--json", meta=False)
        self.assertIn("mixed-servers", report)
        self.assertIn("dump-format", report)
        self.assertNotIn("no-answer", report)
