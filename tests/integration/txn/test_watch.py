"""WATCH through the proxy: single-Redis behavior, plus node failures, slot migrations and keys in two slots. A
dedicated backend connection is held only while keys are watched, and then returns to a pool.
"""

import pytest

import harness
from harness import parse_info, wait_until


@pytest.mark.core
class Watch(harness.ReferenceTest):
    DIRECTIVES = {"workers": 1}

    def compare(self, *steps):
        """Runs (client, *command) steps on the proxy and on the reference server, and compares the raw replies."""
        sides = []
        for port in (self.proxy.port, self.reference.port):
            with harness.Client(port) as a, harness.Client(port) as b:
                replies = []
                for client_name, *command in steps:
                    c = a if client_name == "a" else b
                    c(*command)
                    if command[0] != "HELLO":  # its reply contains the client ID
                        replies.append((command, c.raw))
                sides.append(replies)
        self.assertEqual(sides[0], sides[1])
        return sides[0]

    def test_matches_single_redis(self):
        for resp in ("2", "3"):
            hello = [("a", "HELLO", resp)]
            self.compare(("b", "DEL", "{w}k", "{w}l"))
            for steps in (
                [("a", "WATCH", "{w}k"), ("a", "MULTI"), ("a", "SET", "{w}k", "1"), ("a", "EXEC"), ("a", "GET", "{w}k")],
                [("a", "WATCH", "{w}k"), ("b", "SET", "{w}k", "2"), ("a", "MULTI"), ("a", "SET", "{w}k", "3"), ("a", "EXEC"),
                 ("a", "GET", "{w}k"), ("a", "MULTI"), ("a", "SET", "{w}k", "4"), ("a", "EXEC")],
                [("a", "WATCH", "{w}k"), ("b", "SET", "{w}k", "2"), ("a", "UNWATCH"), ("a", "MULTI"), ("a", "INCR", "{w}k"),
                 ("a", "EXEC")],
                [("a", "WATCH", "{w}k"), ("b", "SET", "{w}k", "2"), ("a", "MULTI"), ("a", "DISCARD"), ("a", "MULTI"),
                 ("a", "INCR", "{w}k"), ("a", "EXEC")],
                [("a", "WATCH", "{w}k", "{w}l"), ("a", "SET", "{w}l", "own"), ("a", "MULTI"), ("a", "EXEC")],
                [("a", "WATCH", "{w}k"), ("a", "MULTI"), ("a", "EXEC")],
                [("a", "WATCH", "{w}k"), ("a", "WATCH", "{w}l"), ("b", "DEL", "{w}l"), ("a", "MULTI"), ("a", "PING"),
                 ("a", "EXEC")],
                [("a", "MULTI"), ("a", "WATCH", "{w}k"), ("a", "SET", "{w}k", "9"), ("a", "EXEC")],
                [("a", "WATCH", "{w}k"), ("a", "MULTI"), ("a", "NOSUCH", "x"), ("a", "EXEC"), ("b", "SET", "{w}k", "5"),
                 ("a", "MULTI"), ("a", "GET", "{w}k"), ("a", "EXEC")],
                [("a", "WATCH", "{w}k"), ("b", "SET", "{w}k", "6"), ("a", "RESET"), ("a", "MULTI"), ("a", "GET", "{w}k"),
                 ("a", "EXEC")],
                [("a", "WATCH", "{w}k"), ("b", "SET", "{w}k", "7"), ("a", "MULTI"), ("a", "UNWATCH"), ("a", "EXEC"),
                 ("a", "MULTI"), ("a", "UNWATCH"), ("a", "EXEC")],
                [("a", "WATCH"), ("a", "UNWATCH", "x"), ("a", "UNWATCH")],
                [("a", "WATCH", "{w}k"), ("a", "MULTI"), ("a", "HSET", "{w}k", "f", "v"), ("a", "INCR", "{w}k"), ("a", "EXEC")],
            ):
                self.compare(*hello, *steps)

    def test_pipelined_in_one_write(self):
        commands = [("WATCH", "{p}k"), ("GET", "{p}k"), ("MULTI",), ("INCR", "{p}k"), ("EXEC",), ("GET", "{p}k"),
                    ("WATCH", "{p}k"), ("SET", "{p}k", "7"), ("MULTI",), ("INCR", "{p}k"), ("EXEC",), ("GET", "{p}k")]
        replies = []
        for port in (self.proxy.port, self.reference.port):
            with harness.Client(port) as c:
                replies.append(c.pipeline(commands))
        self.assertEqual(replies[0], replies[1])
        self.assertIsNone(replies[0][10])

    def test_a_counter_loses_nothing(self):
        """Each successful optimistic increment from concurrent threads counts exactly once."""

        def work():
            done = 0
            with self.proxy.client() as c:
                while done < 20:
                    c.ok("WATCH", "{cas}n")
                    value = int(c.ok("GET", "{cas}n") or 0)
                    c.ok("MULTI")
                    c.ok("SET", "{cas}n", value + 1)
                    done += c.ok("EXEC") is not None

        workers = [harness.Worker(work) for _ in range(8)]
        for w in workers:
            w.finish()
        self.assertEqual(self.client()("GET", "{cas}n"), b"160")

    @pytest.mark.long
    def test_connections_are_reused(self):
        """1,000 transactions with WATCH open only a few backend connections."""
        node = self.cluster.owner(harness.slot_of("{reuse}k"))
        before = int(parse_info(node("INFO", "stats"))["total_connections_received"])
        c = self.client()
        for _ in range(1000):
            c.ok("WATCH", "{reuse}k")
            c.ok("MULTI")
            c.ok("INCR", "{reuse}k")
            self.assertIsNotNone(c.ok("EXEC"))
        after = int(parse_info(node("INFO", "stats"))["total_connections_received"])
        self.assertLess(after - before, 10)

    def test_keys_of_two_slots(self):
        c = self.client()
        a, b = self.cluster.key(0), self.cluster.key(1)
        for watches in ([("WATCH", a, b)], [("WATCH", a), ("WATCH", b)], [("WATCH", a)]):
            self.assertEqual(c.pipeline(watches), [b"OK"] * len(watches))
            self.assertError(c.pipeline([("MULTI",), ("SET", b, 1), ("EXEC",)])[-1], "CROSSSLOT")
        self.assertEqual(c("WATCH", b), b"OK")
        self.assertEqual(c("UNWATCH"), b"OK")

    def test_disconnect_clears_watch(self):
        node = self.cluster.owner(harness.slot_of("{gone}k"))

        def watching():
            lines = node("CLIENT", "LIST").decode().splitlines()
            return [l for l in lines if " cmd=watch " in l]

        with self.proxy.client() as c:
            c.ok("WATCH", "{gone}k")
            self.assertEqual(len(watching()), 1)
        wait_until(lambda: not watching(), what="the node to watch nothing")


@pytest.mark.asan
class WatchDuringFailures(harness.ProxyTest):
    NODE_TIMEOUT = 1000
    REPLICAS = 1
    DIRECTIVES = {"workers": 1}

    def watch(self, key):
        c = self.client()
        c.ok("SET", key, "1")
        c.ok("WATCH", key)
        return c

    def exec_of(self, c, key):
        c.ok("MULTI")
        self.assertEqual(c("INCR", key), b"QUEUED")
        return c("EXEC")

    def test_migration_aborts_transaction(self):
        key = self.cluster.key(0, "moved", 3)
        slot = harness.slot_of(key)
        c = self.watch(key)
        self.cluster.migrate_slot(slot, self.cluster.primary_of(1))
        self.assertIsNone(self.exec_of(c, key))
        self.assertEqual(c("GET", key), b"1")
        self.assertEqual(self.exec_of(c, key), [2])

    def test_migration_of_missing_key_aborts_transaction(self):
        """A missing key is watched too, so creating it on the new owner must abort the transaction."""
        key = self.cluster.key(0, "absent", 5)
        c = self.client()
        c.ok("WATCH", key)
        self.cluster.migrate_slot(harness.slot_of(key), self.cluster.primary_of(1))
        self.client().ok("SET", key, "other")
        self.assertIsNone(self.exec_of(c, key))
        self.assertEqual(c("GET", key), b"other")

    def test_migration_renews_the_watch_of_a_missing_key(self):
        key = self.cluster.key(0, "new", 7)
        c = self.client()
        c.ok("WATCH", key)
        self.cluster.migrate_slot(harness.slot_of(key), self.cluster.primary_of(1))
        self.assertEqual(self.exec_of(c, key), [1])

    def test_failover_aborts_transaction(self):
        key = self.cluster.key(2, "failover")
        c = self.watch(key)
        self.cluster.failover(2)
        self.assertIsNone(self.exec_of(c, key))
        wait_until(lambda: self.exec_of(c, key) == [2], what="the transaction to work again")

    def test_nothing_is_watched_after_an_exec_in_doubt(self):
        """test_deadlines.py covers a node that times out."""
        admin = self.client()
        self.addCleanup(admin.ok, "CONFIG", "SET", "resend-writes", "yes", "durable", "auto")
        admin.ok("CONFIG", "SET", "resend-writes", "no", "durable", "off")  # either would send a mark, which settles the doubt
        self.assertError(self.lose_node_during_exec("doubt"), "INDOUBT")

    def test_nothing_is_watched_after_an_exec_that_is_not_repeated(self):
        admin = self.client()
        self.addCleanup(admin.ok, "CONFIG", "SET", "resend-writes", "yes")
        admin.ok("CONFIG", "SET", "resend-writes", "no")
        self.assertError(self.lose_node_during_exec("unrepeated"), "TRYAGAIN")

    def test_nothing_is_watched_after_an_exec_that_was_lost(self):
        self.assertIsNone(self.lose_node_during_exec("lost"))

    def lose_node_during_exec(self, name):
        """Returns the reply to EXEC, after checking that the client's next watch works."""
        key, other = self.cluster.key(0, name), self.cluster.key(1, "other")
        old = self.cluster.primary_of(0)
        wait_until(lambda: harness.replicas_online([old]) == 1, 30, "the replica to receive writes, and so the marks")
        c = self.watch(key)
        c.pipeline([("MULTI",), ("SET", key, "2")])
        try:
            old("CLIENT", "PAUSE", 600000, "WRITE")  # a frozen node could be replaced before EXEC is sent
            c.cmd("EXEC")
            wait_until(lambda: old.info("clients")["blocked_clients"] != "0", what="the transaction to reach the node")
            old.kill()
            reply = c.read()
            self.assertEqual(c("WATCH", other), b"OK")
            c.ok("SET", other, "1")
            self.assertIsNone(self.exec_of(c, other))
            return reply
        finally:
            self.cluster.wait_promoted(0, old)
            self.cluster.heal()

    def test_node_crash_aborts_transaction(self):
        key = self.cluster.key(1, "killed")
        c = self.watch(key)
        old = self.cluster.primary_of(1)
        old.kill()
        try:
            self.cluster.wait_promoted(1, old)
            self.assertIsNone(self.exec_of(c, key))
            value = int(c.ok("GET", key))
            self.assertEqual(self.exec_of(c, key), [value + 1])
        finally:
            self.cluster.heal()
