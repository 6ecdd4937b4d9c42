"""read-from routing, verified with the nodes' command counters.

Writes always go to the primary. With prefer-replica, reads fall back to the primary if no replica is available.
"""

import time

import pytest

import harness
from delay_relay import DelayRelay

READS = 60


class Nearest(harness.ProxyTest):
    """The primary has high latency and its replica has low latency."""

    PRIMARIES = 1
    REPLICAS = 1
    DIRECTIVES = {"read-from": "nearest", "workers": 1}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.primary, cls.replica = cls.cluster.nodes
        relay = DelayRelay(cls.primary.port, 0.005)
        cls.primary("CONFIG", "SET", "cluster-announce-port", relay.listener.getsockname()[1])

    def reads_on_replica(self, c):
        before = self.replica.calls("get")
        for _ in range(5):
            c.ok("GET", "k")
        return self.replica.calls("get") - before == 5

    def wait_reads_on_replica(self, c):
        harness.wait_until(lambda: self.reads_on_replica(c), 15, "reads to go to the near replica")

    def test_replica_is_used_again_after_latency_spike(self):
        c = self.client()
        self.wait_reads_on_replica(c)
        self.replica.freeze()
        try:
            c.cmd("GET", "k")
            harness.wait_until(lambda: self.replica.unread_bytes() > 0, 5, "the read to wait at the replica")
            time.sleep(0.5)  # the stall that the proxy measures
        finally:
            self.replica.thaw()
        self.assertIsNone(c.read())
        self.wait_reads_on_replica(c)

    def test_replica_is_used_again_after_restart(self):
        c = self.client()
        self.wait_reads_on_replica(c)
        self.replica.kill()
        self.assertEqual([c("GET", "k") for _ in range(5)], [None] * 5)
        self.replica.start()
        self.wait_reads_on_replica(c)


class Cursors(harness.ProxyTest):
    NODE_TIMEOUT = 1000
    PRIMARIES = 1
    REPLICAS = 2

    def test_scan_stays_on_one_replica(self):
        """A cursor is valid only on the node that returned it."""
        members = {b"member:%d" % i for i in range(3000)}
        self.client().ok("SADD", "k", *members)
        primary, *replicas = self.cluster.nodes
        harness.wait_until(lambda: all(r.info("keyspace") == primary.info("keyspace") for r in replicas), 10, "replication")
        for read_from in ("replica", "nearest"):
            with self.start_proxy({"read-from": read_from}).client() as c:
                found, cursor, calls = set(), b"0", 0
                while calls == 0 or cursor != b"0":
                    cursor, some = c.ok("SSCAN", "k", cursor, "COUNT", 100)
                    found.update(some)
                    calls += 1
                    self.assertLess(calls, 100)
                self.assertEqual(found, members)
        self.assertEqual(sorted([primary.calls("sscan")] + [r.calls("sscan") for r in replicas])[:2], [0, 0])


@pytest.mark.core
@pytest.mark.long
class ReplicaReads(harness.ProxyTest):
    NODE_TIMEOUT = 1000
    PRIMARIES = 2
    REPLICAS = 1

    def setUp(self):
        self.cluster.heal()
        self.primary = self.cluster.primary_of(0)
        (self.replica,) = self.cluster.replicas_of(self.primary)
        self.key = self.cluster.key(0, "read")
        self.hash = self.cluster.key(0, "readhash")
        with self.client() as c:
            c.ok("SET", self.key, "v")
            c.ok("HSET", self.hash, "f", "v")
        self.wait_replicated()

    def wait_replicated(self):
        def in_sync():
            offsets = [n.info("replication")["master_repl_offset"] for n in (self.primary, self.replica)]
            return offsets[0] == offsets[1]

        harness.wait_until(in_sync, 10, "replication")

    def kill_replica(self):
        """After a restart, it serves the data in its AOF until it has resynchronized, so that file must be complete."""
        def is_complete():
            info = self.replica.info("persistence")
            return all(info[name] == "0" for name in ("aof_rewrite_scheduled", "aof_rewrite_in_progress", "aof_buffer_length"))

        harness.wait_until(is_complete, 30, "the replica to write its AOF")
        self.replica.kill()

    def count_calls(self, proxy, run, *commands):
        """Calls run(client) and returns {command: (calls on the primary, calls on the replica)}."""
        before = {c: (self.primary.calls(c), self.replica.calls(c)) for c in commands}
        with proxy.client() as client:
            run(client)
        self.wait_replicated()
        return {c: (self.primary.calls(c) - b[0], self.replica.calls(c) - b[1]) for c, b in before.items()}

    def read(self, client):
        for _ in range(READS // 2):
            self.assertEqual(client.ok("GET", self.key), b"v")
        replies = client.pipeline([("GET", self.key)] * (READS // 2) + [("HGET", self.hash, "f")] * READS)
        self.assertEqual(replies, [b"v"] * len(replies))

    def test_primary_is_the_default(self):
        calls = self.count_calls(self.proxy, self.read, "get", "hget")
        self.assertEqual(calls, {"get": (READS, 0), "hget": (READS, 0)})

    def test_replica(self):
        calls = self.count_calls(self.start_proxy({"read-from": "replica"}), self.read, "get", "hget")
        self.assertEqual(calls, {"get": (0, READS), "hget": (0, READS)})

    def test_prefer_replica(self):
        calls = self.count_calls(self.start_proxy({"read-from": "prefer-replica"}), self.read, "get", "hget")
        self.assertEqual(calls, {"get": (0, READS), "hget": (0, READS)})

    def test_nearest(self):
        calls = self.count_calls(self.start_proxy({"read-from": "nearest"}), self.read, "get", "hget")
        self.assertEqual({c: sum(n) for c, n in calls.items()}, {"get": READS, "hget": READS})

    def test_writes_go_to_the_primary(self):
        def write(client):
            for i in range(20):
                self.assertEqual(client.ok("SET", self.key + "w", i), b"OK")
            self.assertEqual(client.ok("GETDEL", self.key + "w"), b"19")
            self.assertEqual(client.ok("EVAL", "return redis.call('INCR', KEYS[1])", 1, self.key + "i"), 1)
            client.ok("DEL", self.key + "i")

        calls = self.count_calls(self.start_proxy({"read-from": "replica"}), write, "set", "getdel", "eval", "del")
        # The replica counts only replicated commands: SET, GETDEL as DEL, and the script's effects.
        self.assertEqual(calls["set"][0], 20)
        self.assertEqual(calls["getdel"], (1, 0))
        self.assertEqual(calls["eval"], (1, 0))

    def test_split_reads(self):
        proxy = self.start_proxy({"read-from": "replica"})
        other = self.cluster.key(1, "read")
        with self.client() as c:
            c.ok("SET", other, "w")
        second = self.cluster.primary_of(1)
        (second_replica,) = self.cluster.replicas_of(second)
        offset = second.info("replication")["master_repl_offset"]
        harness.wait_until(lambda: int(second_replica.info("replication")["master_repl_offset"]) >= int(offset))

        def read(client):
            for _ in range(READS):
                self.assertEqual(client.ok("MGET", self.key, other), [b"v", b"w"])

        calls = self.count_calls(proxy, read, "mget", "get")
        self.assertEqual([sum(n[i] for n in calls.values()) for i in (0, 1)], [0, READS])

    def test_read_after_write_is_at_worst_stale(self):
        """A read after a write may be stale, but it returns a value that this client wrote earlier."""
        proxy = self.start_proxy({"read-from": "replica"})
        with proxy.client() as c:
            for i in range(100):
                replies = c.pipeline([("SET", self.key + "o", "%d" % i), ("GET", self.key + "o")])
                self.assertEqual(replies[0], b"OK")
                self.assertTrue(replies[1] is None or int(replies[1]) <= i)

    def test_dead_replica(self):
        """Reads fall back to the primary while the replica is down, and return when it recovers."""
        proxy = self.start_proxy({"read-from": "prefer-replica", "topology-refresh": 500})
        with proxy.client() as c:
            c.ok("GET", self.key)
            self.kill_replica()
            for _ in range(50):
                self.assertEqual(c("GET", self.key), b"v")
            self.replica.start()
            self.cluster.wait_ok()

            def back():
                before = self.replica.calls("get")
                self.assertEqual(c("GET", self.key), b"v")
                return self.replica.calls("get") > before

            harness.wait_until(back, 20, "reads to return to the replica")

    def test_strict_replica_reads_wait_for_the_replica(self):
        """With read-from replica, reads wait for the replica to recover. Writes are not delayed."""
        proxy = self.start_proxy({"read-from": "replica", "topology-refresh": 500, "request-timeout": 30000})
        with proxy.client() as reader, proxy.client() as writer:
            reader.ok("GET", self.key)
            self.kill_replica()
            reader.cmd("GET", self.key)
            self.assertEqual(writer("SET", self.key, "v"), b"OK")
            self.replica.start()
            self.assertEqual(reader.read(), b"v")

    def test_runtime_change(self):
        proxy = self.start_proxy({})
        with proxy.client() as c:
            c.ok("CONFIG", "SET", "read-from", "replica")

            def replica_serves_reads():
                before = self.replica.calls("get")
                self.assertEqual(c("GET", self.key), b"v")
                return self.replica.calls("get") > before

            harness.wait_until(replica_serves_reads, 10, "CONFIG SET read-from to take effect")
