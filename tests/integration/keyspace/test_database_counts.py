"""A node's index (module/server/key_index.c) counts and lists each database's keys, however they come and go."""

import re

import pytest

import harness
from harness import slot_of, wait_until

TAGS = "db1h db2s db3q db4s db5u db6n db7o db8t db9y db10s db11n db12i db13a db14e db15e".split()


def stored(database, name="k"):
    return "{%s}%s" % (TAGS[database - 1], name)


def neighbor(database):
    """Returns a key of database 0 in the slot of another database."""
    return "0" + stored(database)


class DatabaseCounts(harness.ProxyTest):
    """Each test has its own cluster, which it may restart or reshard."""

    @classmethod
    def setUpClass(cls):
        pass

    @classmethod
    def tearDownClass(cls):
        pass

    def start(self, *shape, **options):
        self.cluster = harness.Cluster(*shape, **options)
        self.addCleanup(self.cluster.stop)
        self.proxy = self.start_proxy({"workers": 1}, self.cluster)
        self.c = self.client()
        self.assertNoErrors(self.c.pipeline([("SET", neighbor(n), 0) for n in range(1, 16)]))
        return self.cluster.nodes[0]

    def used(self, node):
        mask = int(node.info("keyway")["keyway_used_databases"])
        return {n for n in range(16) if mask >> n & 1}

    def assertSizes(self, numbered, in_zero=15):
        info = self.c.ok("INFO")
        self.assertEqual({int(n): int(keys) for n, keys in re.findall(rb"\ndb(\d+):keys=(\d+)", info)}, {0: in_zero, **numbered})
        self.assertNotIn(b"keyway_", info)
        self.assertEqual(len(self.c("KEYS", "*")), in_zero)
        self.assertEqual(self.c("DBSIZE"), in_zero)
        self.assertEqual({key[:1] for key in self.c.pipeline([("RANDOMKEY",)] * 20)}, {b"0"})

    @pytest.mark.core
    def test_a_database_is_used_only_while_it_has_keys(self):
        node = self.start(1)
        self.assertSizes({})
        self.assertNoErrors(self.c.pipeline([("SELECT", 4), ("SET", "k", 1), ("DEL", "k"), ("SELECT", 3), ("SET", "k", 1), ("SELECT", 0)]))
        self.assertEqual(self.used(node), {3})
        self.assertSizes({3: 1})
        self.assertEqual(node.info("keyway")["keyway_index_scans"], "0")

    def test_keys_of_a_slot_that_another_node_takes_by_force(self):
        source = self.start(2)
        target, slot = self.cluster.nodes[1], slot_of(stored(2))
        source("SET", stored(2), 1)
        self.assertSizes({2: 1})
        target("CLUSTER", "SETSLOT", slot, "NODE", target.id)
        wait_until(lambda: target("CLUSTER", "BUMPEPOCH") and source("CLUSTER", "COUNTKEYSINSLOT", slot) == 0, 30, "the source to lose it")
        wait_until(lambda: self.used(source) == set(), what="the repair")
        self.assertSizes({}, 14)

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.once
    def test_a_scan_while_the_server_hides_the_keys(self):
        """Redis 8.8 scans only the slots that it owns, and a primary without a lease drops them."""
        node = self.start(1, program=harness.newer_server("redis-8.8"))
        many = [stored(3, str(i)) for i in range(5000)]  # the index drops their names, and collects the last one again
        node("MSET", stored(3), 1, *(word for key in many for word in (key, 1)))
        with node.client() as c:
            self.assertNoErrors(c.pipeline([("DEL", *many), ("CLUSTER", "DELSLOTSRANGE", 0, 16383)]))
            wait_until(lambda: node.info("keyway")["keyway_index_scans"] != "0", what="a scan")
            c.ok("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        self.cluster.wait_ok()
        wait_until(lambda: self.c("GET", neighbor(1)) == b"0", what="the proxy to find the slots")
        self.assertEqual(self.c.pipeline([("SELECT", 3), ("KEYS", "*"), ("DBSIZE",), ("SELECT", 0)]), [b"OK", [b"k"], 1, b"OK"])
        self.assertSizes({3: 1})

    def test_evicted_keys(self):
        node = self.start(1)
        self.assertNoErrors(self.c.pipeline([("SELECT", 3), *[("SET", i, "x" * 1000, "EX", 1000) for i in range(3000)]]))
        node("CONFIG", "SET", "maxmemory-policy", "volatile-random", "maxmemory", int(node.info("memory")["used_memory"]) - 1500000)
        wait_until(lambda: node("DBSIZE") < 2500, what="evictions")
        node("CONFIG", "SET", "maxmemory", 0)
        left = node("KEYS", stored(3, "*"))
        self.assertEqual(sorted(stored(3, name.decode()).encode() for name in self.c("KEYS", "*")), sorted(left))
        self.assertEqual(self.c.pipeline([("DBSIZE",), ("SELECT", 0)]), [len(left), b"OK"])
        self.assertSizes({3: len(left)})

    def test_without_the_module(self):
        node = self.start(1, module=False)
        node("SET", stored(3), 1)
        self.assertSizes({3: 1})
        self.assertEqual(len(self.c("KEYS", "*")), 15)
        self.assertEqual(self.c.pipeline([("FLUSHDB",), ("SELECT", 3), ("KEYS", "*"), ("SCAN", 0)])[2:], [[b"k"], [b"0", [b"k"]]])

    def test_every_way_to_write_a_first_key(self):
        node = self.start(1)
        payload = node("DUMP", neighbor(1))
        node("RPUSH", neighbor(5) + "list", 1, 2)
        writes = [
            ("MSET", neighbor(1), 0, stored(1), 1),
            ("COPY", neighbor(2), stored(2)),
            ("BITOP", "NOT", stored(3), neighbor(3)),
            ("XGROUP", "CREATE", stored(4), "group", "$", "MKSTREAM"),
            ("SORT", neighbor(5) + "list", "STORE", stored(5)),
            ("RESTORE", stored(6), 0, payload),
            ("EVAL", "return redis.call('INCR', '{' .. ARGV[1] .. '}k')", 1, neighbor(7), TAGS[6]),
            ("KW.AFTER:0:%d" % 2**62, "sadd", stored(8), 1),
        ]
        sizes = {}
        for database, write in enumerate(writes, 1):
            self.assertNotIsInstance(node(*write), harness.ReplyError)
            sizes[database] = 1
            self.assertSizes(sizes, 16)
        with node.client() as queued:
            queued.pipeline([("MULTI",), ("SET", stored(15), 1)])
            self.assertSizes(sizes, 16)
            queued.ok("EXEC")
        self.assertSizes({**sizes, 15: 1}, 16)

    def test_a_restart(self):
        node = self.start(1, config={"appendfsync": "always"})
        node("SET", stored(1), "in the base file")
        node("BGREWRITEAOF")
        wait_until(lambda: node.info("persistence")["aof_rewrite_in_progress"] == "0", what="the rewrite")
        node("SET", stored(12), "in a command")
        self.assertEqual(self.used(node.restart()), {1, 12})
        wait_until(lambda: self.c("GET", neighbor(1)) == b"0", what="the node to serve")
        self.assertSizes({1: 1, 12: 1})

    def test_a_full_sync_and_a_failover(self):
        primary = self.start(1, 1)
        replica = self.cluster.nodes[1]
        replica.kill()
        primary("SET", stored(2), "in the snapshot")
        primary("DEBUG", "CHANGE-REPL-ID")
        replica.start()
        wait_until(lambda: replica("DBSIZE") == 16, 30, "the full sync")
        primary("SET", stored(9), "in the stream")
        self.cluster.failover(0)
        wait_until(lambda: self.used(replica) == {2, 9}, what="the stream")
        self.c.ok("SET", neighbor(1), 0)  # the proxy follows the failover
        self.assertSizes({2: 1, 9: 1})

    def test_a_replica_omits_expired_keys_without_deleting_them(self):
        primary = self.start(1, 1)
        replica = self.cluster.nodes[1]
        primary("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        primary("SET", stored(3, "gone"), 1, "PX", 1)
        primary("SET", stored(3), 1)
        wait_until(lambda: replica("KEYS", "*", "KW.DB:{db3q}") == [stored(3).encode()], what="the stream and the expiry")
        self.assertEqual((replica("RANDOMKEY", "KW.DB:{db3q}"), replica("DBSIZE")), (stored(3).encode(), 17))

    def test_a_cursor_in_a_small_database_survives_a_failover(self):
        self.start(1, 1)
        self.assertNoErrors(self.c.pipeline([("SELECT", 3), *[("SET", i, 1) for i in range(200)]]))
        cursor, names = self.c.ok("SCAN", 0, "COUNT", 50)
        self.cluster.failover(0)
        self.c.ok("SET", 0, 1)  # the proxy follows the failover
        cursor, rest = self.c.ok("SCAN", cursor, "COUNT", 1000)
        self.assertEqual((cursor, sorted(map(int, names + rest))), (b"0", list(range(200))))

    def test_the_nodes_acl_applies_to_a_command_with_a_selector(self):
        node = self.start(1)
        node("ACL", "SETUSER", "reports", "on", ">secret", "~*", "+@all", "-keys")
        with harness.Client(node.port, user="reports", password="secret") as reports:
            self.assertEqual(reports("DBSIZE", "KW.DB:!"), 15)
            for command in ("KEYS", "KW.KEYS"):
                self.assertError(reports(command, "*", "KW.DB:!"), "NOPERM")

    def check_migration(self, migrate):
        source = self.start(2)
        target, slot = self.cluster.nodes[1], slot_of(stored(2))
        source("SET", stored(2), 1)
        self.assertSizes({2: 1})
        migrate(source, target, slot)
        wait_until(lambda: source.info("keyspace")["db0"].startswith("keys=6,"), 30, "the source to delete its copies")
        wait_until(lambda: self.used(target) == {2} and self.used(source) == set(), what="the repairs")
        self.assertSizes({2: 1})

    def test_a_migration_key_by_key(self):
        self.check_migration(lambda source, target, slot: self.cluster.migrate_slot(slot, target))

    def test_an_atomic_migration(self):
        def migrate(source, target, slot):
            if source("COMMAND", "INFO", "cluster|migrateslots") != [None]:
                source("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.id)
            elif source("COMMAND", "INFO", "cluster|migration") != [None]:
                target("CLUSTER", "MIGRATION", "IMPORT", slot, slot)
            else:
                self.skipTest("the server has no atomic slot migration")

        self.check_migration(migrate)
