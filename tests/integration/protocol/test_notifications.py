"""Keyspace and subkey notifications, compared with those of a standalone server."""

import collections

import pytest

import harness
from cross_slot_comparison import ComparisonTest
from notifications import Subscriber

pytestmark = pytest.mark.core

DATABASES = (0, 3, 5)  # with a family, in one slot, and distributed
KEYS = ("k1", "k2", "k3", "k4", "fam:1:a", "a|b", "a\nb", "")
KINDS = ("keyspace", "keyevent", "subkeyspace", "subkeyevent", "subkeyspaceitem", "subkeyspaceevent")


class Comparison:
    """The tests that depend on whether cross-slot writes are available."""

    def setUp(self):
        for server in self.cluster.nodes + [self.reference]:
            server("FLUSHALL")
            server("CONFIG", "SET", "notify-keyspace-events", "KEASTIV" if harness.server_release() == "redis-8.8" else "KEA")
            self.addCleanup(server, "CONFIG", "SET", "notify-keyspace-events", "")

    def compare(self, commands, channels=(), patterns=()):
        commands, received = list(commands), []
        for server, nodes in ((self.reference, [self.reference]), (self.proxy, self.cluster.nodes)):
            with Subscriber(server, channels, patterns) as subscriber, server.client() as c:
                self.assertNoErrors([c(*command) for command in commands])
                received.append(collections.Counter(subscriber.drain(nodes)))
        self.assertTrue(received[0])
        self.assertEqual((received[0] - received[1], received[1] - received[0]), ({}, {}), "missing, unexpected")

    def test_flushdb_emits_nothing(self):
        commands = []
        for database in DATABASES:
            commands += [("SELECT", database)] + [("SET", key, 1) for key in KEYS]
        for database in DATABASES:
            commands += [("SELECT", database), ("FLUSHDB",)]
        self.compare(commands, patterns=["*"])


class WithTransactions(Comparison, ComparisonTest):
    SHARED_SETTINGS = {"databases-spread": "5"}

    def test_move_and_copy(self):
        commands = [("SET", "k1", 1, "EX", 100), ("MOVE", "k1", 3), ("SELECT", 3), ("COPY", "k1", "k2", "DB", 5), ("MOVE", "k1", 5)]
        commands += [("SET", "k2", 1), ("COPY", "k2", "k2", "DB", 5, "REPLACE"), ("MOVE", "k2", 5), ("DEL", "k2")]
        channels = ["__keyevent@%d__:%s" % (n, event) for n in DATABASES for event in ("move_from", "move_to", "copy_to", "del", "restore")]
        self.compare(commands, channels, ["*", "__keyevent@3__:move_*", "__keyspace@5__:*"])

    def test_flushes_in_transactions_and_scripts_emit_nothing(self):
        fill = [("SET", key, 1) for key in KEYS]
        commands = fill + [("EVAL", "return redis.call('FLUSHDB')", 0), ("SELECT", 3)] + fill + [("MULTI",), ("FLUSHDB",), ("EXEC",)]
        commands += fill + [("MULTI",), ("FLUSHDB",), ("SET", "k1", 1), ("SELECT", 0), ("SET", "k1", 1), ("SET", "k2", 1), ("EXEC",)]
        self.compare(commands, patterns=["*"])


class Notifications(Comparison, harness.ReferenceTest):
    DIRECTIVES = {"databases-spread": 5, "family": ["fam", "fam:{*}:*"]}

    def writes(self):
        for database in DATABASES:
            yield "SELECT", database
            for key in KEYS:
                yield from (("HSET", key, "f", 1, "g,\n|", 2), ("HDEL", key, "f"), ("DEL", key))

    def test_channels(self):
        ends = ["hset", "del"] + [form % key for key in KEYS for form in ("%s", "%s\nf", "hset|%s")]
        self.compare(self.writes(), channels=["__%s@%d__:%s" % (kind, n, end) for kind in KINDS for n in DATABASES for end in ends])

    def test_patterns(self):
        ends = ("*", "k?", "fam:1:*", "fam:1:a\n*", "*\nf", "h*", "hset|*", "hset|fam:1:*", "*|k1", "h?et|k[12]")
        self.compare(self.writes(), patterns=["__%s@%s__:%s" % (kind, n, end) for kind in KINDS for n in (0, 3, 5, "*") for end in ends])

    def test_wildcards_before_the_database_number(self):
        patterns = ("*", "__key*__:*", "*@3__:k1", "*:k1", "__*", "__key*", "?_keyspace@[35]__:*", "__sub*@0__:*fam:1:a*", "\\__key*:del", "__*key*@0__:*")
        published = [("PUBLISH", channel, "x") for channel in ("news:k1", "__key__:x", "__keys", "__keyspace@3__:k1")]
        self.compare(list(self.writes()) + published, patterns=patterns)

    def test_internal_channel_is_not_listed(self):
        with Subscriber(self.proxy, ["__keyevent@0__:set"]):
            self.assertEqual(self.client()("PUBSUB", "CHANNELS", "__keyway*"), [])

    def test_importing_primary_delivers_its_events(self):
        key = self.cluster.key(0)
        with Subscriber(self.proxy, ["__keyevent@0__:set"]) as subscriber:
            move = self.cluster.move(harness.slot_of(key), self.cluster.primary_of(1)).begin()
            self.addCleanup(lambda: [node("CLUSTER", "SETSLOT", move.slot, "STABLE") for node in (move.src, move.dst)])
            self.addCleanup(move.dst, "FLUSHALL")
            self.client().ok("SET", key, 1)
            self.assertEqual([message[-1] for message in subscriber.drain(self.cluster.nodes)], [harness.to_bytes(key)])


@pytest.mark.skipif(harness.server_release() != "valkey-9.1", reason="only Valkey can hold an atomic migration before the handoff")
class AtomicMigration(harness.ProxyTest):
    NODE_CONFIG = {"notify-keyspace-events": "KA"}

    def test_migration_by_another_tool(self):
        c, key, source, target = self.client(), self.cluster.key(0), self.cluster.primary_of(0), self.cluster.primary_of(1)
        slot = harness.slot_of(key)
        c.ok("HSET", key, "f", 1)
        for node in (source, target):
            self.assertEqual(node("DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 1), b"OK")
            self.addCleanup(node, "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 0)
        self.addCleanup(source, "CLUSTER", "CANCELSLOTMIGRATIONS")
        with Subscriber(self.proxy, patterns=["*"]) as subscriber:
            self.assertEqual(source("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.id), b"OK")
            harness.wait_until(lambda: target.calls("hmset") + target.calls("hset"), 30, "the snapshot to arrive")
            c.ok("HINCRBY", key, "f", 1)
            harness.wait_until(lambda: target.calls("hincrby"), 30, "the write to arrive")
            self.assertEqual([message[-1] for message in subscriber.drain(self.cluster.nodes)], [b"hincrby"])
