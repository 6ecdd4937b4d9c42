"""KEYS, SCAN, DBSIZE and INFO list each client's key once, and none of Keyway's own, while keys move between shards."""

import collections
import contextlib
import itertools
import re
import threading

import pytest

import harness
from harness import Worker, slot_of, wait_until
from meta_harness import SECRET, MetaCluster


@pytest.mark.ci
class Listings(harness.ProxyTest):
    """The service and the proxy have their default settings."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 1, 15000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.meta.wait_in_sync()
        cls.DIRECTIVES = {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET}
        cls.proxy = harness.Proxy(None, cls.DIRECTIVES)

    def setUp(self):
        self.c = self.client()
        self.c.ok("FLUSHALL")

    @contextlib.contextmanager
    def repeating(self, *actions):
        """Repeats each action with a client of its own and a counter."""
        stop, rounds = threading.Event(), [0] * len(actions)

        def repeat(index, client):
            while not stop.is_set():
                actions[index](client, rounds[index])
                rounds[index] += 1

        workers = [Worker(repeat, index, self.client()) for index in range(len(actions))]
        try:
            wait_until(lambda: min(rounds) > 0, 30, "the first round")
            yield rounds
        finally:
            stop.set()
            for worker in workers:
                worker.finish(60)

    def renaming(self):
        self.c.ok("SET", "k0", 1)
        return self.repeating(lambda client, n: client.ok("RENAME", "k%d" % n, "k%d" % (n + 1)))

    def sizes(self):
        in_info = re.search(rb"db0:keys=(\d+)", self.c.ok("INFO", "keyspace"))
        return self.c.ok("DBSIZE"), int(in_info[1]) if in_info else 0

    def migrate(self, slots):
        """Moves the slots, which one shard owns, to the next one, and waits for that."""
        leader = self.meta.leader()
        owners = {(first, last): node_id for first, last, (_, _, node_id, *_), *_ in leader.keyway("SLOTS")}
        source = next(node_id for (first, last), node_id in owners.items() if first <= slots[0] <= last)
        ids = sorted(set(owners.values()))
        target = ids[(ids.index(source) + 1) % len(ids)]
        wait_until(lambda: not leader.keyway("OPS"), 60, "the previous migration")
        leader.keyway("RESHARD", "SLOTS", ",".join(map(str, slots)), "FROM", source, "TO", target)
        wait_until(lambda: not leader.keyway("OPS"), 60, "the migration")

    @pytest.mark.core
    def test_a_key_that_is_being_renamed_is_listed_once(self):
        with self.renaming() as rounds:
            while rounds[0] < 200:
                self.assertEqual(len(self.c.ok("KEYS", "*")), 1)
                self.assertLessEqual(max(self.sizes()), 2, "at most the key under both of its names")

    @pytest.mark.core
    def test_a_stream_of_listings_starves_no_transaction(self):
        with self.repeating(*[lambda client, n: client.ok("KEYS", "*")] * 4), self.renaming() as rounds:
            wait_until(lambda: rounds[0] >= 100, 60, "the renames")

    @pytest.mark.core
    def test_listings_abort_no_watched_transaction(self):
        self.c.ok("MSET", "a", 0, "b", 0, "c", 0)
        with self.repeating(lambda client, n: client.ok("KEYS", "*")):
            for count in range(1, 150):
                write = ("INCR", "b") if count % 2 else ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "b")
                commands = [("WATCH", "a", "c"), ("MULTI",), write, ("EXEC",)]
                self.assertEqual(self.c.pipeline(commands)[-1], [count])

    @pytest.mark.core
    @pytest.mark.long
    def test_fencing_records_are_never_counted(self):
        """A restarted node and a promoted replica must count them again."""
        token = self.c.ok("LOCK", "ACQUIRE", "lock", "OWNER", "ann", "PX", 600000)
        self.c.ok("FENCED", "lock", token, "SET", "k", 1)
        self.c.ok("SELECT", 3)
        self.c.ok("MSET", *[word for n in range(10001) for word in (n, 1)])
        self.c.ok("FENCED", "lock", token, "SET", 0, 2)
        self.assertEqual(self.c("DBSIZE"), 10001)
        self.c.ok("SELECT", 0)
        self.assertEqual(self.sizes(), (1, 1))
        self.assertEqual(self.c("EVAL", "return redis.call('DBSIZE')", 0), 1)

        first = next(node for node in self.cluster.nodes if node("ROLE")[0] == b"master" and node("KEYS", "k"))
        (second,) = self.cluster.replicas_of(first)
        for old, new in ((first, second), (second, first)):
            new.restart()
            self.meta.wait_in_sync()
            wait_until(lambda: self.meta.leader()("KEYWAY", "FAILOVER", old.id) == b"OK", 30, "the failover")  # noqa: B023
            self.assertTrue(new("KEYS", "keyway:fence:*"))
            self.assertEqual(self.sizes(), (1, 1))

    @pytest.mark.core
    @pytest.mark.long
    def test_listings_during_migrations(self):
        """Two slots keep moving. A proxy that did not see the scan's first moment may start it over, but misses no key."""
        names = {b"key:%d" % n for n in range(3000)} | {b"{%d}:%d" % (tag, n) for tag in (2, 3) for n in range(300)}
        self.c.ok("MSET", *[word for name in names for word in (name, 1)])
        moving = [slot_of("2"), slot_of("3")]
        other = self.enterContext(self.start_proxy(self.DIRECTIVES).client())

        def scan(clients, migrations, cursor=0, page=()):
            """Returns the keys of other slots that were listed twice. Waits for migrations between the first calls."""
            listed, before = collections.Counter(page), migrations[0]
            for calls, client in enumerate(itertools.cycle(clients)):
                self.assertLess(calls, 2000, "the scan does not end")
                cursor, page = client.ok("SCAN", cursor, "COUNT", 100)
                self.assertEqual(len(page), len(set(page)))
                listed.update(page)
                if cursor == b"0":
                    break
                while calls < 16 and migrations[0] - before < calls // 4:
                    self.assertEqual(sorted(self.c.ok("KEYS", "{*")), sorted(name for name in names if name.startswith(b"{")))
            self.assertEqual(set(listed), names)
            return [name for name, count in listed.items() if count > 1 and slot_of(name) not in moving]

        wait_until(lambda: other.ok("SCAN", 0, "COUNT", 100) == self.c.ok("SCAN", 0, "COUNT", 100), 30, "the proxies to agree")
        first_page = self.c.ok("SCAN", 0, "COUNT", 100)
        with self.repeating(lambda client, n: self.migrate([moving[n % 2]])) as migrations:
            self.assertEqual(scan([other, self.c], migrations, *first_page), [])
            self.assertEqual(scan([self.c], migrations), [])
            scan([self.c, other], migrations)
        self.assertEqual(self.sizes(), (len(names), len(names)))
