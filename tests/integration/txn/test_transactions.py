"""Single-slot MULTI/EXEC: replies match a single Redis, and transactions stay atomic under concurrency and migration.
"""

import pytest

import harness
from harness import encode


@pytest.mark.core
class Transactions(harness.ReferenceTest):
    def assert_same_replies(self, *commands):
        """Sends one pipeline to the proxy and to the reference server, and compares the raw replies."""
        data = b"".join(encode(*c) for c in commands)
        with self.proxy.client() as proxy, self.reference.client() as reference:
            got, want = [], []
            for c, raw in ((proxy, got), (reference, want)):
                c.send(data)
                for _ in commands:
                    c.read()
                    raw.append(c.raw)
        self.assertEqual(got, want, repr(commands))

    def test_same_as_redis(self):
        self.assert_same_replies(["MULTI"], ["SET", "{a}1", "x"], ["INCR", "{a}2"], ["GET", "{a}1"], ["EXEC"], ["GET", "{a}2"])
        self.assert_same_replies(["MULTI"], ["EXEC"])
        self.assert_same_replies(["EXEC"], ["DISCARD"], ["MULTI"], ["MULTI"], ["SET", "{a}1", "y"], ["DISCARD"], ["GET", "{a}1"])
        self.assert_same_replies(["MULTI"], ["NOSUCH", "x"], ["SET", "{a}1", "z"], ["EXEC"], ["GET", "{a}1"])
        self.assert_same_replies(["MULTI"], ["GET"], ["EXEC"], ["PING"])
        self.assert_same_replies(["MULTI"], ["SET", "{a}s", "text"], ["LPUSH", "{a}s", "x"], ["GET", "{a}s"], ["EXEC"])
        self.assert_same_replies(["MULTI"], ["PING"], ["ECHO", "hi"], ["EVAL", "return KEYS[1]", "1", "{a}k"], ["EXEC"])
        self.assert_same_replies(["MULTI"], ["BLPOP", "{a}none", "0"], ["EXEC"])
        self.assert_same_replies(["MULTI"], ["SET", "{a}1", "q"], ["RESET"], ["EXEC"])
        self.assert_same_replies(["MULTI"], ["MGET", "{a}1", "{a}2"], ["DEL", "{a}1", "{a}2"], ["EXEC"])

    def test_readonly_inside_multi(self):
        self.assert_same_replies(["MULTI"], ["READONLY"], ["EXEC"], ["PING"])

    def test_cluster_commands_are_rejected_at_exec(self):
        """Matches a standalone Redis, which rejects them only when they run."""
        cluster = [["CLUSTER", "INFO"], ["CLUSTER", "COUNTKEYSINSLOT", "1"], ["CLUSTER", "ADDSLOTS", "1"], ["ASKING"]]
        self.assert_same_replies(["MULTI"], *cluster, ["EXEC"], ["PING"])
        self.assert_same_replies(["MULTI"], ["SET", "{a}1", "x"], ["CLUSTER", "NODES"], ["GET", "{a}1"], ["EXEC"], ["GET", "{a}1"])
        self.assert_same_replies(["MULTI"], ["CLUSTER", "INFO"], ["DISCARD"], ["GET", "{a}1"])
        self.assert_same_replies(["MULTI"], ["CLUSTER", "NOSUCH"], ["EXEC"])

    def test_large_values_inside(self):
        value = "v" * 3000000
        self.assert_same_replies(["MULTI"], ["SET", "{a}big", value], ["STRLEN", "{a}big"], ["APPEND", "{a}big", "w" * 100000], ["EXEC"])

    def test_cross_slot_transaction_is_rejected_entirely(self):
        c, one, two = self.client(), self.cluster.key(0, "one"), self.cluster.key(1, "two")
        for commands in ([("SET", one, 1), ("SET", two, 2)], [("MSET", one, 1, two, 2)]):
            self.assertError(c.pipeline([("MULTI",), *commands, ("EXEC",)])[-1], "CROSSSLOT")
            self.assertEqual(c("EXISTS", one, two), 0)

    def test_transactions_are_isolated(self):
        """Two counters always change together, so no reader may see them differ."""

        def write(worker):
            c = self.proxy.client()
            while not worker.stopping:
                c.pipeline([("MULTI",), ("INCR", "{t}a"), ("INCR", "{t}b"), ("EXEC",)] * 20)
            c.close()

        def read(worker):
            c = self.proxy.client()
            while not worker.stopping:
                replies = c.pipeline([("MULTI",), ("GET", "{t}a"), ("GET", "{t}b"), ("EXEC",)] * 20)
                for a, b in replies[3::4]:
                    assert a == b, (a, b)
            c.close()

        workers = [Looper(write), Looper(write), Looper(read), Looper(read)]
        c = self.client()
        harness.wait_until(lambda: int(c("GET", "{t}a") or 0) > 2000, 30, "transactions")
        for worker in workers:
            worker.finish()
        self.assertEqual(c("GET", "{t}a"), c("GET", "{t}b"))

    def test_atomic_during_slot_migration(self):
        """While the slot migrates back and forth, no transaction is lost, repeated or fails."""
        c = self.client()
        c("SET", "{move}a", "0")

        def write(worker):
            client = self.proxy.client()
            expected = 0
            while not worker.stopping:
                replies = client.pipeline([("MULTI",), ("INCR", "{move}a"), ("INCR", "{move}b"), ("EXEC",)] * 5)
                for pair in replies[3::4]:
                    expected += 1
                    assert pair == [expected, expected], (pair, expected)
                worker.done = expected
            client.close()

        worker = Looper(write)
        slot = harness.slot_of("{move}a")
        for _ in range(4):
            before = worker.done
            harness.wait_until(lambda: worker.done > before + 50 or worker.error, 30, "more transactions")
            src = self.cluster.owner(slot)
            dst = next(n for n in self.cluster.nodes if n is not src)
            self.cluster.move(slot, dst).begin().move_all().finish()
        worker.finish()
        self.assertEqual(c("GET", "{move}a"), str(worker.done).encode())


class Looper(harness.threading.Thread):
    def __init__(self, work):
        super().__init__(daemon=True)
        self.work, self.stopping, self.error, self.done = work, False, None, 0
        self.start()

    def run(self):
        try:
            self.work(self)
        except BaseException as e:  # re-raised by finish()
            self.error = e

    def finish(self):
        self.stopping = True
        self.join(30 * harness.TIME_SCALE)
        if self.error:
            raise self.error
        assert not self.is_alive()
