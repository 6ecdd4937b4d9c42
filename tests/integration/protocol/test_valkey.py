"""Smoke tests with Valkey 8 as the shards. Skipped if valkey-server is not installed."""

import shutil

import harness

VALKEY = shutil.which("valkey-server")


@harness.unittest.skipUnless(VALKEY, "valkey-server is not installed")
class Valkey(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 1, program=VALKEY)
        cls.proxy = harness.Proxy(cls.cluster, {"workers": 2, "request-timeout": 15000, "cluster-port": harness.free_port()})

    def test_commands_of_every_kind(self):
        c = self.client()
        keys = [self.cluster.key(i, "v%d" % i) for i in range(3)]
        self.assertEqual(c("MSET", *[x for k in keys for x in (k, k)]), b"OK")
        self.assertEqual(c("MGET", *keys), [k.encode() for k in keys])
        self.assertEqual(c("EXISTS", *keys), 3)
        self.assertEqual(c("DEL", *keys), 3)
        for key in keys:
            self.assertEqual(c("HSET", key, "f", 1, "g", 2), 2)
            self.assertEqual(c("EVAL", "return redis.call('HGET', KEYS[1], 'g')", 1, key), b"2")
            self.assertEqual(c("DEL", key), 1)
            self.assertEqual(c("XADD", key, "1-1", "a", "b"), b"1-1")
            self.assertEqual(c("UNLINK", key), 1)
        self.assertError(c("RENAME", "a", "b"), "CROSSSLOT")
        self.assertEqual(c("DBSIZE"), 0)

    def test_cross_slot_reads(self):
        with self.proxy.client() as c:
            self.assertEqual([c("SADD", "a", 1, 2), c("SADD", "b", 2, 3), c("SINTER", "a", "b")], [2, 2, [b"2"]])
            self.assertError(c("SMOVE", "a", "b", 1), "CROSSSLOT")
            self.assertEqual(c("DEL", "a", "b"), 2)

    def test_slot_migration(self):
        c = self.client()
        slot = harness.slot_of("{vk}")
        keys = [b"{vk}%d" % i for i in range(20)]
        for k in keys:
            c.ok("SET", k, k)
        owner = self.cluster.owner(slot)
        other = next(self.cluster.primary_of(i) for i in range(3) if self.cluster.primary_of(i) is not owner)
        move = self.cluster.move(slot, other).begin()
        move.move(*keys[:10])
        self.assertEqual(c.pipeline([("GET", k) for k in keys]), keys)
        self.assertEqual(c("SET", b"{vk}new", "n"), b"OK")
        move.move_all().finish()
        self.assertEqual(c("MGET", *keys), keys)
        self.assertEqual(c("UNLINK", b"{vk}new", *keys), 21)

    def test_valkey_only_commands(self):
        c = self.client()
        self.assertEqual(c("CLIENT", "SETINFO", "LIB-NAME", "redis-py"), b"OK")
        self.assertEqual(c("CLIENT", "SETINFO", "lib-ver", "5.0.1"), b"OK")
        line = c.ok("CLIENT", "INFO").decode()
        self.assertIn("lib-name=redis-py lib-ver=5.0.1", line)
        self.assertError(c("CLIENT", "SETINFO", "NOSUCH", "x"), "ERR")
        self.assertError(c("CLIENT", "SETINFO", "LIB-NAME", "a b"), "ERR")
        with self.proxy.cluster_client() as cluster:
            self.assertEqual(len(cluster.ok("CLUSTER", "MYSHARDID")), 40)

    def test_failover(self):
        c = self.client()
        key = self.cluster.key(0, "vf")
        for i in range(1, 101):
            self.assertEqual(c("INCR", key), i)
        self.cluster.failover(0)
        for i in range(101, 201):
            self.assertEqual(c("INCR", key), i)
        c.ok("DEL", key)
