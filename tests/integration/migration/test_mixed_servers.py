"""Clusters whose shards run different versions, as during a rolling upgrade. Redis and Valkey must not be mixed."""

import unittest

import pytest

import meta_harness
from cli_harness import DEGRADED, FAILED, CliTest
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
                    if source == self.on_old or add == "PFADD":  # a HyperLogLog travels as a string
                        self.assertNotIsInstance(reply, ReplyError)
                        count = c.ok({"SADD": "SCARD", "ZADD": "ZCARD", "PFADD": "PFCOUNT"}[add], target)
                        self.assertEqual(count, 2 if "UNION" in argv or "MERGE" in argv else 1)
                        self.assertEqual(c.ok(add, target, *member, "a"), 0)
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
    """Each test has its own cluster and metadata service. Valkey can replicate from Redis 7, and read its files."""

    REJECTED = "cannot mix Redis and Valkey. To switch, create a new cluster and run `keyway-cli import`"

    @classmethod
    def setUpClass(cls):
        if server_release() != "redis-7.0":
            raise unittest.SkipTest("needs Redis 7.0 as the default server")
        cls.valkey = newer_server("valkey-9.1")

    def setUp(self):
        self.meta = meta_harness.MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.service = self.meta.leader()

    def new_cluster(self, *args, **options):
        self.cluster = Cluster(*args, node_timeout=15000, **options)
        self.addCleanup(self.cluster.stop)
        return self.cluster.nodes

    def new_node(self, program=None):
        return self.enterContext(Server(program, cluster=True))

    def assertRejected(self, *args):
        result = self.cli(*args)
        self.assertExit(result, FAILED)
        self.assertIn(self.REJECTED, " ".join(result.stdout.split()))

    def wait_warning(self, text, is_shown=True):
        wait_until(lambda: (text in repr(self.service.status()["warnings"])) == is_shown, 30, "the warnings to change")

    def assertReported(self, text):
        self.wait_warning(text)
        self.assertExit(self.cli("doctor", "--json"), DEGRADED, "mixed-servers")

    def restart_as(self, node, program):
        node.kill()
        node.program = program
        node.start()

    @pytest.mark.core
    @pytest.mark.long
    def test_no_command_adds_the_other_product(self):
        redis, valkey = self.new_node(), self.new_node(self.valkey)
        self.assertRejected("create", redis.addr, valkey.addr)
        (primary,) = self.new_cluster(1)
        self.meta.attach(self.cluster)
        self.healthy()
        self.assertRejected("node", "add", valkey.addr, "--replica-of", primary.addr)
        self.assertRejected("shard", "add", valkey.addr, "--empty")
        self.assertRejected("shard", "add", redis.addr, "--replica", valkey.addr, "--yes")
        for node in (primary, redis, valkey):
            self.assertEqual(len(node("CLUSTER", "NODES").splitlines()), 1)

    def test_a_mixed_cluster_is_not_attached(self):
        for redis in (redis_server(), newer_server("redis-8.8")):
            for node in self.new_cluster(2, program=[redis, self.valkey]):
                self.assertRejected("attach", node.addr)
                with self.assertRaisesRegex(ReplyError, self.REJECTED):
                    self.service.keyway("ATTACH", node("CLUSTER", "NODES"))
        self.assertEqual(self.service.status()["attached"], 0)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_replica_that_restarts_as_valkey_is_not_promoted(self):
        primary, replica = self.new_cluster(1, 1)
        self.meta.attach(self.cluster)
        primary("SET", "key", "value")
        self.restart_as(replica, self.valkey)
        self.assertReported(replica.addr + " runs Valkey")
        wait_until(lambda: replica.info("replication").get("master_link_status") == "up", 30, "the replica to synchronize")
        self.assertExit(self.cli("failover", primary.addr), FAILED)  # it waits for the replica to join the set
        self.assertEqual(self.meta.in_sync(), {replica.id: False})
        primary.kill()
        wait_until(lambda: "Cannot fail over" in self.service.log(), 30, "the decision")
        self.assertEqual(replica("ROLE")[0], b"slave")
        self.assertSuccess(self.cli("failover", primary.addr, "--force"))
        wait_until(lambda: replica("DBSIZE") == 1 and replica("ROLE")[0] == b"master", 30, "the forced failover")

    def test_a_node_that_has_met_the_cluster_gets_no_slots(self):
        first, second = self.new_cluster(2)
        self.meta.attach(self.cluster)
        valkey = self.new_node(self.valkey)
        first("CLUSTER", "MEET", valkey.machine.host, valkey.port, valkey.bus_port)
        self.assertReported(valkey.addr + " runs Valkey")
        self.assertExit(self.cli("reshard", "--only", 0, "--from", first.addr, "--to", valkey.addr, "--yes"), FAILED, "runs Valkey")
        valkey.kill()
        self.assertSuccess(self.cli("node", "remove", valkey.addr, "--yes"))
        self.wait_warning("runs Valkey", False)
        self.assertSuccess(self.cli("reshard", "--only", 0, "--from", first.addr, "--to", second.addr, "--yes"))

    def test_a_running_migration_waits_if_its_target_restarts_as_valkey(self):
        source, target = self.new_cluster(2)
        self.meta.attach(self.cluster)
        self.healthy()
        target.freeze()
        self.service.keyway("RESHARD", "SLOTS", "0-99", "FROM", source.id, "TO", target.id)
        self.restart_as(target, self.valkey)
        wait_until(lambda: "mixes Redis and Valkey" in repr(self.service.keyway("OPS")), 30, "the migration to wait")
        self.assertIs(self.cluster.owner(0), source)

    def test_a_redis_node_that_valkey_cannot_name_is_reported(self):
        (valkey,) = self.new_cluster(1, program=self.valkey)
        self.meta.attach(self.cluster)
        redis = self.new_node(newer_server("redis-8.8"))
        redis("CLUSTER", "MEET", valkey.machine.host, valkey.port, valkey.bus_port)
        wait_until(lambda: redis("CLUSTER", "MYID") in valkey("CLUSTER", "NODES"), 30, "the node to join")
        self.assertReported("cannot mix Redis and Valkey")
        self.connect_through_service().ok("SET", "key", "value")
