"""With the default settings, no read returns a write that a failover takes back, and only such reads wait."""

import contextlib
import select

import pytest

import harness
from harness import ReplyError, wait_until
from meta_harness import SECRET, MetaCluster

LARGE = b"x" * 3000000


def replied(clients, within_s=0):
    ready = select.select([c.sock for c in clients], [], [], within_s)[0]
    return [c for c in clients if c.sock in ready]


class Base(harness.ProxyTest):
    """A new shard for each test. Its lease ends about two seconds after the replica has stopped, so each stop is short."""

    @classmethod
    def setUpClass(cls):
        """Skips the shared cluster and proxy."""

    def setUp(self):
        self.cluster = harness.Cluster(1, 1, 60000)
        self.addCleanup(self.cluster.stop)
        self.primary, self.replica = self.cluster.nodes
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1, "request-timeout": 60000}
        self.proxy = harness.Proxy(None, settings)
        self.addCleanup(self.proxy.stop)
        self.node = self.primary.client()
        self.addCleanup(self.node.close)

    def settle(self):
        """A confirmed write tells the proxy that all earlier ones are confirmed."""
        self.client().ok("SET", "settled", 1)

    @contextlib.contextmanager
    def frozen_replica(self):
        """The metadata service stops too, so that the replica stays in the in-sync set."""
        self.settle()
        self.meta.nodes[0].stop()
        self.replica.freeze()
        try:
            yield
        finally:
            self.replica.thaw()
            self.meta.heal()

    def start_write(self, key, value, writer=None, stored=None):
        """Returns a client whose SET has run on the primary."""
        writer = writer or self.client()
        writer.cmd("SET", key, value)
        wait_until(lambda: self.node("STRLEN", stored or key) == len(value), 15, "the write to run")
        return writer


@pytest.mark.ci
class Waits(Base):
    @pytest.mark.core
    def test_only_reads_of_unconfirmed_writes_wait(self):
        c = self.client()
        self.assertNoErrors(c.pipeline([("SET", "{t}dirty", "o"), ("SET", "{t}clean", "c"), ("SADD", "set1", "a"), ("SADD", "set2", "b")]))
        dirty = [
            (("GET", "{t}dirty"), b"new"),
            (("MGET", "{t}clean", "{t}dirty"), [b"c", b"new"]),
            (("MGET", "missing", "{t}dirty"), [None, b"new"]),
            (("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "{t}dirty"), b"new"),
            (("LCS", "{t}dirty", "missing", "LEN"), 0),
            (("KEYS", "*dirty"), [b"{t}dirty"]),
            (("LLEN", "{t}dirty"), ReplyError("WRONGTYPE Operation against a key holding the wrong kind of value")),
        ]
        clean = [(("GET", "{t}clean"), b"c"), (("MGET", "missing", "set1"), [None, None]), (("SINTER", "set1", "set2"), []),
                 (("PUBLISH", "channel", "message"), 0), (("PING",), b"PONG")]  # fmt: skip
        readers, in_multi, tracked = [self.client() for _ in dirty], self.client(), self.client()
        self.assertNoErrors([*in_multi.pipeline([("MULTI",), ("GET", "{t}dirty")]), tracked("HELLO", 3), tracked("CLIENT", "TRACKING", "ON")])
        c.pipeline([command for command, _ in dirty + clean])  # loads the scripts

        with self.frozen_replica():
            writer = self.start_write("{t}dirty", "new")
            for reader, (command, _) in zip(readers, dirty):
                reader.cmd(*command)
            in_multi.cmd("EXEC")
            tracked.cmd("GET", "{t}dirty")
            for command, reply in clean:
                self.assertEqual(c(*command), reply, command)
            self.assertEqual(replied([writer, in_multi, tracked, *readers], 0.1), [])
        self.assertEqual([reader.read() for reader in readers], [reply for _, reply in dirty])
        self.assertEqual([writer.read(), in_multi.read(), tracked.read()], [b"OK", [b"new"], b"new"])

    def test_other_keys_of_a_numbered_database_do_not_wait(self):
        writer, reader, bystander = clients = [self.client() for _ in range(3)]
        self.assertNoErrors([c("SELECT", 3) for c in clients] + [writer("SET", "dirty", "o"), writer("SET", "clean", "c")])
        (stored,) = self.node("KEYS", "*dirty")
        with self.frozen_replica():
            self.start_write("dirty", "new", writer, stored)
            reader.cmd("GET", "dirty")
            self.assertEqual(bystander("GET", "clean"), b"c")
            self.assertEqual(replied([reader], 0.1), [])
        self.assertEqual(reader.read(), b"new")

    def test_large_reply_lacks_its_end(self):
        reader = self.client()
        with self.frozen_replica():
            self.start_write("large", LARGE)
            reader.cmd("GET", "large")
            received = b""
            while replied([reader], 0.2):
                received += reader.sock.recv(1 << 20)
        whole = b"$%d\r\n%s\r\n" % (len(LARGE), LARGE)
        self.assertLess(len(received), len(whole))
        while len(received) < len(whole):
            received += reader.sock.recv(1 << 20)
        self.assertTrue(received == whole)

    def test_coalesced_reads_wait(self):
        readers = [self.client() for _ in range(20)]
        readers[0].ok("SET", "hot", "o")

        def is_coalesced():
            for reader in readers:
                reader.cmd("GET", "hot")
            self.assertEqual({reader.read() for reader in readers}, {b"o"})
            return int(self.proxy.info()["coalesced_reads"]) > 0

        wait_until(lambda: any(is_coalesced() for _ in range(50)), 60, "the key to become hot")
        with self.frozen_replica():
            self.start_write("hot", "new")
            for reader in readers:
                reader.cmd("GET", "hot")
            self.assertEqual(replied(readers, 0.2), [])
        self.assertEqual({reader.read() for reader in readers}, {b"new"})

    def test_invalidation_follows_the_read_that_waits(self):
        reader = self.client()
        self.assertNoErrors([reader("HELLO", 3), reader("CLIENT", "TRACKING", "ON"), reader("GET", "other")])
        with self.frozen_replica():
            self.start_write("k", "1")
            reads = self.primary.calls("get")
            reader.cmd("GET", "k")
            wait_until(lambda: self.primary.calls("get") > reads, 15, "the read to run")
            self.start_write("k", "22")
        self.assertEqual(reader.read_n(2), [b"1", [b"invalidate", [b"k"]]])

    def test_proxy_that_cannot_connect_to_the_replica(self):
        with self.replica.client() as replica:
            self.assertNoErrors([replica("READONLY"), replica("CONFIG", "SET", "maxclients", 1)])
            c = self.client()
            for value in range(1, 6):
                self.assertEqual(c("INCR", "n"), value)
                self.assertEqual(int(replica("GET", "n")), value)
            self.assertNotIn(b"kw.applied", replica("CLIENT", "LIST"))
            replica.ok("CONFIG", "SET", "maxclients", 1000)


@pytest.mark.ci
class Failovers(Base):
    @pytest.mark.core
    def test_read_is_not_taken_back(self):
        reader = self.client()
        reader.ok("SET", "k", "o")
        self.meta.nodes[0].stop()
        self.replica("CONFIG", "SET", "masterauth", "wrong")
        self.replica("CLIENT", "KILL", "TYPE", "master")
        writer = self.start_write("k", "new")
        reader.cmd("GET", "k")
        wait_until(lambda: self.primary.calls("get") > 0, 15, "the read to run")
        writer.reset()  # so its write is not resent
        self.primary.kill()
        self.meta.heal()
        self.assertEqual([reader.read(60), reader("GET", "k")], [b"o", b"o"])

    @pytest.mark.core
    def test_replies_are_kept_if_the_successor_has_their_batch(self):
        """A second run of the first GET would see the write after it."""
        piped, watching, deleting = self.client(), self.client(), self.client()
        self.assertEqual(deleting("FUNCTION", "LOAD", "#!lua name=old\nredis.register_function('old', function() end)"), b"old")
        self.assertNoErrors([piped("SET", "n", 1), *watching.pipeline([("WATCH", "w"), ("MULTI",), ("INCR", "w")])])
        with self.frozen_replica():
            piped.send(b"".join(harness.encode(*command) for command in [("INCR", "n"), ("GET", "n"), ("INCR", "n"), ("GET", "n")]))
            watching.cmd("EXEC")
            uploading = self.start_write("large", LARGE[:100000])
            deleting.cmd("FUNCTION", "DELETE", "old")
            wait_until(lambda: self.node.pipeline([("GET", "n"), ("GET", "w")]) == [b"3", b"1"], 15, "the writes to run")
            wait_until(lambda: self.node("FUNCTION", "LIST", "LIBRARYNAME", "old") == [], 15, "the deletion to run")
            self.node.ok("PING")  # the primary has now written to the replica's socket
            self.primary.kill()
        self.assertEqual(piped.read(60), 2)
        self.assertEqual(piped.read_n(3), [b"2", 3, b"3"])
        self.assertEqual([watching.read(), uploading.read(), deleting.read()], [[1], b"OK", b"OK"])
        self.assertEqual(piped.pipeline([("GET", "n"), ("GET", "w")]), [b"3", b"1"])
