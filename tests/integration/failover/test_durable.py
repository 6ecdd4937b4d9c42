"""The `durable` setting: a write is acknowledged only after that many replicas have it. Otherwise it fails with
-INDOUBT or is rejected before it runs. No acknowledged write is lost when its primary fails.
"""

import contextlib
import random
import select
import time

import pytest

import harness

# A request-timeout that outlasts the test: any reply proves that the proxy did not wait for the timeout.
NEVER_MS = 600000


class Base(harness.ProxyTest):
    REPLICAS = 1
    # Long enough that the cluster does not mark a frozen replica as failed.
    NODE_TIMEOUT = 30000
    TIMEOUT_MS = 3000  # the primary must reply within this time, even on a busy host
    DIRECTIVES = {"workers": 1, "durable": 1, "request-timeout": NEVER_MS}

    def tearDown(self):
        for node in self.cluster.nodes:
            if node.frozen:
                node.thaw()

    def replica(self, shard):
        return self.cluster.replicas_of(self.cluster.primary_of(shard))[0]

    def key(self, name, shard=0, n=0):
        return self.cluster.key(shard, "%s:%s" % (self._testMethodName, name), n)

    def wait_writable(self, shard=0):
        """Waits until the shard acknowledges writes."""
        c = self.client()
        harness.wait_until(lambda: c("SET", self.key("probe", shard), 1) == b"OK", 10, "an acknowledged write")


class Acknowledged(Base):
    @pytest.mark.core
    def test_replica_has_every_acknowledged_write(self):
        """Reads from the replica immediately after each reply, without waiting."""
        key, other = self.key("list"), self.key("hash")
        with self.replica(0).client() as replica, self.proxy.client() as c:
            replica.ok("READONLY")
            for i in range(1, 300):
                self.assertEqual(c("RPUSH", key, i), i)
                self.assertEqual(replica("LLEN", key), i)
            c.ok("EVAL", "return redis.call('HSET', KEYS[1], 'a', 1)", 1, other)
            self.assertEqual(replica("HGET", other, "a"), b"1")
            self.assertEqual(c.pipeline([("MULTI",), ("HSET", other, "a", 2), ("HGET", other, "a"), ("EXEC",)])[-1], [0, b"2"])
            self.assertEqual(replica("HGET", other, "a"), b"2")
            self.assertEqual(c("BLPOP", key, 1), [key.encode(), b"1"])
            self.assertEqual(replica("LLEN", key), 298)
            value = b"x" * 3000000
            self.assertEqual(c("SET", other, value), b"OK")
            self.assertEqual(replica("STRLEN", other), len(value))

    def test_replica_count_is_per_family(self):
        """With one replica, writes that require two are rejected without affecting other families."""
        families = "one one:{*}:* durable 1 --family two two:{*}:* durable 2 --family none none:{*}:*".split()
        proxy = self.start_proxy({"workers": 1, "family": families, "request-timeout": NEVER_MS})
        one, two, none = ["%s:%s:a" % (name, self.key("k")) for name in ("one", "two", "none")]
        with proxy.client() as c:
            harness.wait_until(lambda: getattr(c("SET", two, 1), "code", "") == "NOREPLICAS", 10, "the lack of a replica to be known")
            for _ in range(20):
                replies = c.pipeline([("SET", one, 1), ("SET", two, 1), ("SET", none, 1), ("MULTI",), ("INCR", one), ("EXEC",)])
                self.assertError(replies[1], "NOREPLICAS")
                self.assertIn("has 1 of the 2 replicas", replies[1].text)
                self.assertEqual(replies[:1] + replies[2:], [b"OK", b"OK", b"OK", b"QUEUED", [2]])

    def test_blocked_pop_is_durable(self):
        key = self.key("queue")
        waiting, pushing = self.client(), self.client()
        with self.replica(0).client() as replica:
            replica.ok("READONLY")
            for i in range(50):
                waiting.cmd("BLPOP", key, 0)
                harness.wait_until(lambda: b"blocked_clients:1\r\n" in pushing.ok("INFO", "clients"), 10, "the client to block")
                pushing.cmd("RPUSH", key, i)
                self.assertEqual(waiting.read(), [key.encode(), b"%d" % i])
                self.assertEqual(replica("EXISTS", key), 0)
                self.assertEqual(pushing.read(), 1)

    @pytest.mark.core
    def test_errors_are_passed_on(self):
        c, key = self.client(), self.key("text")
        c.ok("SET", key, "text")
        self.assertError(c("LPUSH", key, 1), "WRONGTYPE")
        self.assertError(c("BLPOP", key, 0), "WRONGTYPE")
        self.assertError(c("EVAL", "return redis.error_reply('NO')", 1, key), "ERR NO")

    @pytest.mark.core
    def test_write_that_is_sent_with_the_rest_of_a_large_batch(self):
        """It follows that batch's seal, so it needs another one, although nothing is left to send."""
        large, small, primary = self.client(), self.client(timeout=10), self.cluster.primary_of(0)
        key = self.key("k")
        self.wait_writable()
        primary.freeze()
        large.cmd("HDEL", key, *[b"x" * 70000] * 300)
        harness.wait_until(lambda: b"cmd=hdel" in small.ok("CLIENT", "LIST"), 10, "the proxy to send the batch")
        small.cmd("INCR", key)
        self.client().ok("PING")  # the only worker has now read INCR
        primary.thaw()
        self.assertEqual((large.read(), small.read()), (0, 1))

    def test_a_rejection_needs_no_replica(self):
        c, key = self.client(), self.key("k")
        self.wait_writable()
        self.replica(0).freeze()
        self.assertError(c("EVALSHA", "0" * 40, 1, key), "NOSCRIPT")


class Frozen(Base):
    """The replica is unresponsive."""

    def setUp(self):
        self.wait_writable()

    @contextlib.contextmanager
    def short_timeout(self):
        """Lowers request-timeout for the requests that are supposed to time out."""
        with self.proxy.client() as admin:
            admin.ok("CONFIG", "SET", "request-timeout", self.TIMEOUT_MS)
            try:
                yield
            finally:
                admin.ok("CONFIG", "SET", "request-timeout", NEVER_MS)

    def assert_in_doubt(self, client, *command):
        """Checks that a write with a frozen replica fails with INDOUBT, and not before request-timeout."""
        self.wait_writable()
        replica = self.replica(0)
        replica.freeze()
        with self.short_timeout():
            start = time.monotonic()
            reply = client(*command)
            elapsed = time.monotonic() - start
        replica.thaw()
        self.assertError(reply, "INDOUBT")
        self.assertGreater(elapsed, self.TIMEOUT_MS / 1000 * 0.8)
        self.assertIn("only 0 of 1 replicas confirmed it", reply.text)

    def test_write_in_a_migrating_slot_waits_for_the_replica_of_the_source(self):
        """The replica still has the deleted key. If it were promoted, that value would replace the write."""
        key, source, c = self.key("moving", n=77), self.cluster.primary_of(0), self.client()
        self.wait_writable(1)
        c.ok("SET", key, "old")
        move = self.cluster.move(harness.slot_of(key), self.cluster.primary_of(1)).begin()
        self.replica(0).freeze()
        source("DEL", key)
        with self.short_timeout():
            self.assertIsInstance(c("SET", key, "new"), harness.ReplyError)
        self.assertIsNone(c("GET", key))
        self.tearDown()
        harness.wait_until(lambda: c("SET", key, "new") == b"OK", 10, "an acknowledged write")
        move.move_all().finish()

    def test_every_kind_of_write(self):
        key, list_key = self.key("k"), self.key("list")
        c = self.client()
        c.ok("RPUSH", list_key, 1, 2, 3)
        self.assert_in_doubt(c, "SET", key, "ran")
        self.assertEqual(c("GET", key), b"ran")
        self.assert_in_doubt(c, "EVAL", "return redis.call('INCR', KEYS[1])", 1, self.key("n"))
        self.assert_in_doubt(c, "MSET", key, 1, self.key("elsewhere", 1), 1, self.key("elsewhere", 2), 1)
        self.assert_in_doubt(c, "SET", key, b"x" * 2000000)
        self.assertEqual(c.pipeline([("MULTI",), ("SET", key, 2)]), [b"OK", b"QUEUED"])
        self.assert_in_doubt(c, "EXEC")
        c.ok("WATCH", key)
        self.assertEqual(c.pipeline([("MULTI",), ("SET", key, 3)]), [b"OK", b"QUEUED"])
        self.assert_in_doubt(c, "EXEC")
        self.assertEqual(c("GET", key), b"3")
        c.ok("HELLO", 3)
        self.assert_in_doubt(c, "HSET", self.key("hash"), "a", 1)
        self.assert_in_doubt(c, "BLPOP", list_key, 0)
        harness.wait_until(lambda: c("LRANGE", list_key, 0, -1) == [b"1", b"2", b"3"], 10, "the element to be back")

    def test_blocking_xreadgroup_on_several_slots(self):
        c, streams = self.client(), [self.key("stream", shard) for shard in (0, 1)]
        read = ("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", *streams, ">", ">")
        self.wait_writable(1)
        self.assertNoErrors(c.pipeline([("XGROUP", "CREATE", key, "g", 0, "MKSTREAM") for key in streams]))
        c.cmd(*read)
        self.client().ok("XADD", streams[0], 1, "f", "v")
        self.assertEqual(c.read(), [[streams[0].encode(), [[b"1-0", [b"f", b"v"]]]]])
        self.assertNoErrors(c.pipeline([("XADD", key, 2, "f", "v") for key in streams]))
        self.replica(0).freeze()
        with self.short_timeout():
            self.assertError(c(*read), "INDOUBT")
        self.assertEqual(c("XPENDING", streams[0], "g")[0], 2)

    def test_reads_continue_while_write_waits(self):
        writer, reader = self.client(), self.client()
        key = self.key("k")
        writer.ok("SET", key, "old")
        replica = self.replica(0)
        replica.freeze()
        writer.cmd("SET", key, "new")
        harness.wait_until(lambda: reader("GET", key) == b"new", 15, "the write to run")
        self.assertNoErrors(reader.pipeline([("GET", key)] * 100))
        self.assertEqual(reader("SET", self.key("k", 1), 1), b"OK")
        self.assertEqual(reader("GET", key), b"new")
        self.assertFalse(select.select([writer.sock], [], [], 0)[0], "the write should still be waiting for the replica")
        replica.thaw()
        self.assertEqual(writer.read(), b"OK")

    def test_later_writes_are_rejected_and_do_not_run(self):
        c = self.client()
        replica = self.replica(0)
        replica.freeze()
        with self.short_timeout():
            self.assertError(c("SET", self.key("first"), 1), "INDOUBT")
            for i in range(2):
                self.assertError(c("SET", self.key("later"), i), "NOREPLICAS")
        self.assertEqual(c("EXISTS", self.key("later")), 0)
        c.cmd("SET", self.key("later"), "waits")
        replica.thaw()
        self.assertEqual(c.read(), b"OK")

    def test_element_is_requeued_when_client_disconnects(self):
        key = self.key("queue")
        c = self.client()
        c.ok("RPUSH", key, "element")
        replica = self.replica(0)
        replica.freeze()
        leaving, queries = self.proxy.client(), self.cluster.primary_of(0).calls("kw.lastmark")
        leaving.cmd("BLPOP", key, 0)
        harness.wait_until(lambda: c("LLEN", key) == 0, 15, "the element to be taken")
        leaving.close()
        harness.wait_until(lambda: self.cluster.primary_of(0).calls("kw.lastmark") > queries, 15, "the proxy to take over the pop")
        self.assertEqual(c("LLEN", key), 0, "a failover could still lose the pop, and keep the push")
        replica.thaw()
        harness.wait_until(lambda: c("LRANGE", key, 0, -1) == [b"element"], 15, "the element to be back")

    def test_primary_becomes_unresponsive_after_replying(self):
        c = self.client()
        primary, replica = self.cluster.primary_of(0), self.replica(0)
        replica.freeze()
        with self.short_timeout():
            c.cmd("SET", self.key("k"), 1)
            harness.wait_until(lambda: primary("EXISTS", self.key("k")), 15, "the write to run")
            primary.freeze()
            self.assertError(c.read(), "INDOUBT")
        primary.thaw()

    def test_setting_changes_at_runtime(self):
        c = self.client()
        self.replica(0).freeze()
        self.addCleanup(c.ok, "CONFIG", "SET", "durable", 1)
        c.ok("CONFIG", "SET", "durable", 0)
        self.assertEqual(c("SET", self.key("k"), 1), b"OK")
        c.ok("CONFIG", "SET", "durable", 1)
        with self.short_timeout():
            self.assertError(c("SET", self.key("k"), 2), "INDOUBT")


class TwoReplicas(Base):
    PRIMARIES = 1
    REPLICAS = 2
    DIRECTIVES = {**Base.DIRECTIVES, "durable": 2}

    def test_one_acknowledgment_is_not_enough(self):
        self.wait_writable()
        c = self.client()
        self.replica(0).freeze()
        c.ok("CONFIG", "SET", "request-timeout", self.TIMEOUT_MS)
        reply = c("SET", self.key("k"), 1)
        self.assertError(reply, "INDOUBT")
        self.assertIn("only 1 of 2 replicas confirmed it", reply.text)


class Order(harness.ReferenceTest):
    """Compares random pipelines with a single Redis, because a read can be released before an earlier write."""

    REPLICAS = 1
    NODE_TIMEOUT = 30000
    DIRECTIVES = {"workers": 2, "durable": 1}

    def commands(self, r, keys):
        key = r.choice(keys)
        return r.choice((
            ("GET", key), ("GET", key), ("SET", key, r.randrange(100)), ("INCR", key), ("APPEND", key, "1"), ("DEL", key),
            ("STRLEN", key), ("LPUSH", key, 1), ("GETDEL", key), ("MGET", *r.sample(keys, 3)), ("DEL", *r.sample(keys, 2)),
            ("MSET", key, 1, r.choice(keys), 2), ("EVAL", "return redis.call('INCRBY', KEYS[1], 3)", 1, key), ("PING",),
            ("EXISTS", *r.sample(keys, 2)),
        ))

    def compare(self, rounds, resp, changes=lambda: None):
        r = random.Random(harness.SEED + resp)
        keys = [self.cluster.key(i % 3, "%s%d:%d" % (self._testMethodName, resp, i), i) for i in range(7)]
        with self.proxy.client() as c, self.reference.client() as reference:
            for client in (c, reference):
                client.ok("HELLO", resp)
            for i in range(rounds):
                # Commands on different slots are not ordered, so some pipelines use a single key.
                some = keys if i % 3 else [keys[i % len(keys)]] * 3
                commands = [self.commands(r, some) for _ in range(r.randrange(1, 40))]
                changes()
                self.assertEqual(c.pipeline(commands), reference.pipeline(commands), "seed %d, round %d" % (harness.SEED, i))

    def test_pipelines(self):
        for resp in (2, 3):
            self.compare(300, resp)

    def test_while_the_setting_changes(self):
        admin = self.client()
        r = random.Random(harness.SEED)
        self.addCleanup(admin.ok, "CONFIG", "SET", "durable", 1)

        def change():
            if r.random() < 0.3:
                admin.cmd("CONFIG", "SET", "durable", r.randrange(2))
                admin.read()

        self.compare(400, 2, change)


class Rejected(harness.ProxyTest):
    """The shard has fewer replicas than `durable` requires."""

    PRIMARIES = 1
    DIRECTIVES = {"workers": 1, "request-timeout": NEVER_MS}

    def test_rejected_immediately_without_running(self):
        c = self.client()
        c.ok("CONFIG", "SET", "durable", 1)
        self.addCleanup(c.ok, "CONFIG", "SET", "durable", 0)
        harness.wait_until(lambda: c("SET", "k", 1).code == "NOREPLICAS", 10, "a rejection")
        replies = c.pipeline([("SET", "k", 1), ("GET", "k"), ("BLPOP", "list", 1), ("MULTI",), ("INCR", "k"), ("EXEC",), ("PING",)])
        for at in (0, 2, 5):
            self.assertError(replies[at], "NOREPLICAS")
            self.assertIn("has 0 of the 1 replicas", replies[at].text)
            self.assertIn("did not run", replies[at].text)
        self.assertEqual([replies[1], replies[6]], [None, b"PONG"])


class Killed(harness.ProxyTest):
    """Kills a primary under pipelined writes, then counts the acknowledged writes on the promoted replica."""

    REPLICAS = 1
    NODE_TIMEOUT = 30000
    DIRECTIVES = {"workers": 2, "request-timeout": 20000}
    DEPTH = 20
    VALUE = "x" * 10000

    def setUp(self):
        self.cluster.heal()

    def write(self, name, acknowledged, stop):
        """Writes pipelines of new keys until `stop` is set or a write fails."""
        with self.proxy.client() as c:
            count = 0
            while not stop:
                keys = [self.cluster.key(0, "%s:%d" % (name, count + i)) for i in range(self.DEPTH)]
                replies = c.pipeline([("SET", key, self.VALUE) for key in keys])
                acknowledged += [key for key, reply in zip(keys, replies) if reply == b"OK"]
                count += self.DEPTH
                if any(isinstance(reply, harness.ReplyError) for reply in replies):
                    return

    def lost(self, durable, lagging):
        """Returns (lost, total) acknowledged writes. If `lagging` is set, freezes the replica before the kill."""
        with self.proxy.client() as c:
            c.ok("CONFIG", "SET", "durable", 1)
            harness.wait_until(lambda: c("SET", self.cluster.key(0), 1) == b"OK", 10, "the proxy to see the replica")
            c.ok("CONFIG", "SET", "durable", durable)
        old = self.cluster.primary_of(0)
        new = self.cluster.replicas_of(old)[0]
        acknowledged, stop = [], []
        writers = [harness.Worker(self.write, "%s:%d:%d" % (self._testMethodName, durable, i), acknowledged, stop) for i in range(4)]
        harness.wait_until(lambda: len(acknowledged) > 2000, 60, "writes")
        if lagging:
            new.freeze()
            # Write more than the socket buffers between the nodes can hold.
            sent = len(acknowledged)
            harness.wait_until(lambda: durable or len(acknowledged) > sent + 3000, 60, "writes that the replica does not have")
        old.kill()
        stop.append(True)
        if lagging:
            new.thaw()
        harness.wait_until(lambda: new("CLUSTER", "FAILOVER", "TAKEOVER") == b"OK", 10, "the replica to take over")
        for writer in writers:
            writer.finish()
        with new.client() as c:
            present = sum(c("EXISTS", *acknowledged[i : i + 1]) for i in range(len(acknowledged)))
        for node in (old, new):
            if node.alive():
                node("FLUSHALL")
        return len(acknowledged) - present, len(acknowledged)

    def test_nothing_acknowledged_is_lost(self):
        for lagging in (False, True):
            lost, total = self.lost(1, lagging)
            print("durable 1, replica %s: %d of %d lost" % ("behind" if lagging else "up to date", lost, total))
            self.assertEqual(lost, 0)
            self.cluster.heal()

    def test_writes_are_lost_without_durable(self):
        """Control case: shows that the previous test can detect lost writes."""
        lost, total = self.lost(0, True)
        print("durable 0, replica behind: %d of %d lost" % (lost, total))
        self.assertGreater(lost, 0)
