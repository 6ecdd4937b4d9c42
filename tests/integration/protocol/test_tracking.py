"""CLIENT TRACKING through the proxy.

Every mode is compared with a standalone redis-server. The cluster tests (all shards, lost connections, failover, slot
migration) check one invariant: a cached value that has not been invalidated matches the server.
"""

import collections
import itertools
import random

import pytest

import harness
from harness import Push, wait_until


def invalidated(frame):
    """Returns the keys in an invalidation message, or None for all keys."""
    assert frame[0] == b"invalidate", frame
    return frame[1]


@pytest.mark.tsan
@pytest.mark.core
class Modes(harness.ReferenceTest):
    DIRECTIVES = {"workers": 2}

    def compare(self, steps):
        """Runs the steps on the proxy and the reference server, and compares every frame.

        (client, command...) sends a command and reads one frame. (client, None, n) reads n frames. `@x` is the ID of
        client x.
        """
        sides = []
        for port in (self.proxy.port, self.reference.port):
            clients, ids, seen = {}, {}, []
            for client_name, *command in steps:
                if client_name not in clients:
                    clients[client_name] = harness.Client(port)
                    ids["@" + client_name] = clients[client_name].ok("CLIENT", "ID")
                c = clients[client_name]
                if command[0] is not None:
                    c.cmd(*[ids.get(w, w) for w in command])
                for _ in range(1 if command[0] is not None else command[1]):
                    c.read(10)
                    raw = c.raw
                    for i in ids.values() if b"redirect" in raw or "GETREDIR" in command else ():
                        raw = raw.replace(b":%d\r\n" % i, b":ID\r\n")
                    if command[0] != "HELLO":
                        seen.append((client_name, command, raw))
            for c in clients.values():
                c.close()
            sides.append(seen)
        self.assertEqual(sides[0], sides[1])

    def test_default(self):
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON"), ("a", "GET", "k"), ("b", "SET", "k", "1"), ("a", None, 1),
            ("b", "SET", "k", "2"), ("a", "PING"), ("a", "GET", "k"), ("a", "SET", "k", "3"), ("a", None, 1),
            ("a", "MGET", "{h}1", "{h}2"), ("b", "DEL", "{h}1"), ("b", "SET", "{h}2", "x"), ("a", None, 1),
            ("a", "CLIENT", "TRACKINGINFO"), ("a", "CLIENT", "GETREDIR"), ("a", "CLIENT", "TRACKING", "OFF"),
            ("a", "CLIENT", "TRACKINGINFO"), ("a", "CLIENT", "GETREDIR"), ("a", "GET", "k"), ("b", "SET", "k", "4"),
            ("a", "PING"), ("b", "DEL", "k", "{h}2"),
        ])

    def test_noloop(self):
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON", "NOLOOP"), ("a", "GET", "k"), ("a", "SET", "k", "1"),
            ("a", "PING"), ("a", "GET", "k"), ("b", "SET", "k", "2"), ("a", None, 1), ("a", "CLIENT", "TRACKINGINFO"),
            ("b", "DEL", "k"),
        ])

    def test_noloop_in_resp2(self):
        for mode in ((), ("BCAST",)):
            self.compare([
                ("b", "SUBSCRIBE", "__redis__:invalidate"), ("a", "CLIENT", "TRACKING", "ON", "NOLOOP", "REDIRECT", "@b", *mode),
                ("a", "GET", "k"), ("a", "GET", "l"), ("a", "SET", "k", "1"), ("c", "SET", "l", "1"), ("b", None, 1), ("b", "PING"),
                ("a", "CLIENT", "TRACKING", "OFF"), ("c", "DEL", "k", "l"),
            ])

    def test_a_streamed_command_uses_up_client_caching(self):
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON", "OPTIN"), ("a", "CLIENT", "CACHING", "YES"),
            ("a", "SET", "large", "x" * 3000000), ("a", "CLIENT", "TRACKINGINFO"),
        ])  # fmt: skip

    def test_optin(self):
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON", "OPTIN"), ("a", "GET", "k"), ("b", "SET", "k", "1"),
            ("a", "PING"), ("a", "CLIENT", "CACHING", "YES"), ("a", "GET", "k"), ("b", "SET", "k", "2"), ("a", None, 1),
            ("a", "CLIENT", "CACHING", "YES"), ("a", "CLIENT", "TRACKINGINFO"), ("a", "GET", "k"), ("b", "SET", "k", "3"),
            ("a", None, 1), ("a", "PING"), ("a", "CLIENT", "CACHING", "NO"), ("a", "CLIENT", "CACHING", "MAYBE"),
            ("a", "CLIENT", "CACHING", "YES"), ("a", "MULTI"), ("a", "GET", "k"), ("a", "EXEC"), ("b", "SET", "k", "4"),
            ("a", None, 1), ("b", "DEL", "k"),
        ])

    def test_optout(self):
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON", "OPTOUT"), ("a", "GET", "k"), ("b", "SET", "k", "1"),
            ("a", None, 1), ("a", "CLIENT", "CACHING", "NO"), ("a", "GET", "k"), ("b", "SET", "k", "2"), ("a", "PING"),
            ("a", "CLIENT", "CACHING", "YES"), ("a", "CLIENT", "TRACKINGINFO"), ("b", "DEL", "k"),
        ])

    def test_bcast(self):
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "u:", "PREFIX", "o:"),
            ("b", "SET", "u:1", "1"), ("a", None, 1), ("b", "SET", "x:1", "1"), ("b", "SET", "o:1", "1"), ("a", None, 1),
            ("a", "CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "x:"), ("b", "SET", "x:1", "2"), ("a", None, 1),
            ("b", "SET", "u:1", "2"), ("a", None, 1), ("b", "DEL", "u:1"), ("a", None, 1), ("b", "DEL", "o:1"), ("a", None, 1),
            ("b", "DEL", "x:1"), ("a", None, 1), ("a", "CLIENT", "TRACKING", "OFF"), ("b", "SET", "u:1", "3"), ("a", "PING"),
            ("b", "DEL", "u:1"),
        ])
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON", "BCAST"), ("b", "SET", "anything", "1"), ("a", None, 1),
            ("a", "CLIENT", "TRACKINGINFO"), ("b", "DEL", "anything"), ("a", None, 1),
        ])

    def test_changing_options_while_tracking(self):
        """Keys read under the previous options are still invalidated, exactly once."""
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON"), ("a", "GET", "k"), ("a", "GET", "l"),
            ("a", "CLIENT", "TRACKING", "ON", "NOLOOP"), ("b", "SET", "k", "1"), ("a", None, 1), ("a", "SET", "l", "1"),
            ("a", "PING"), ("a", "CLIENT", "TRACKING", "ON", "OPTIN"), ("a", "GET", "k"), ("b", "SET", "k", "2"),
            ("a", "PING"), ("b", "DEL", "k", "l"),
        ])
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "u:"), ("b", "SET", "u:1", "1"),
            ("a", None, 1), ("a", "CLIENT", "TRACKING", "ON", "BCAST"), ("b", "SET", "x:1", "1"), ("a", None, 1),
            ("a", "CLIENT", "TRACKINGINFO"), ("b", "DEL", "x:1"), ("a", None, 1), ("a", "CLIENT", "TRACKING", "OFF"),
            ("b", "DEL", "u:1"), ("a", "PING"),
        ])

    def test_redirect(self):
        for hello in ([], [("b", "HELLO", "3")]):
            listen = [] if hello else [("b", "SUBSCRIBE", "__redis__:invalidate")]
            self.compare(hello + listen + [
                ("a", "CLIENT", "TRACKING", "ON", "REDIRECT", "@b"), ("a", "CLIENT", "GETREDIR"), ("a", "GET", "k"),
                ("c", "SET", "k", "1"), ("b", None, 1), ("a", "HGETALL", "{k}h"), ("c", "HSET", "{k}h", "f", "v"), ("b", None, 1),
                ("a", "HGETALL", "{k}h"), ("a", "ZRANGE", "{k}z", "0", "-1", "WITHSCORES"), ("a", "CLIENT", "TRACKINGINFO"),
                ("c", "DEL", "k", "{k}h"), ("b", None, 1),
            ])

    def test_bcast_redirect_from_resp3(self):
        self.compare([
            ("b", "SUBSCRIBE", "__redis__:invalidate"), ("a", "HELLO", "3"),
            ("a", "CLIENT", "TRACKING", "ON", "REDIRECT", "@b", "BCAST", "PREFIX", "r:"), ("c", "SET", "r:1", "1"), ("b", None, 1),
            ("c", "DEL", "r:1"), ("b", None, 1), ("a", "PING"),
        ])

    def test_invalid_arguments(self):
        on = ("CLIENT", "TRACKING", "ON")
        self.compare([("a", "HELLO", "3")] + [("a",) + c for c in (
            ("CLIENT", "TRACKING"), ("CLIENT", "TRACKING", "MAYBE"), on + ("NOSUCH",), on + ("REDIRECT",), on + ("PREFIX",),
            on + ("REDIRECT", "x"), on + ("REDIRECT", "999999"), on + ("PREFIX", "a"), on + ("BCAST", "OPTIN"),
            on + ("BCAST", "OPTOUT"), on + ("OPTIN", "OPTOUT"), on + ("BCAST", "PREFIX", "foo", "PREFIX", "foobar"),
            on + ("REDIRECT", "@a", "REDIRECT", "@a"), ("CLIENT", "CACHING", "YES"), ("CLIENT", "CACHING", "NO"),
            ("CLIENT", "CACHING"), on + ("BCAST", "PREFIX", "foo"), on + ("BCAST", "PREFIX", "foobar"), on,
            on + ("BCAST", "REDIRECT", "999999", "OPTOUT"), on + ("REDIRECT", "999999", "NOSUCH"), on + ("NOSUCH", "REDIRECT", "9"),
            on + ("REDIRECT", "@a", "NOSUCH"), on + ("REDIRECT", "0"), ("CLIENT", "TRACKING", "OFF", "REDIRECT", "999999"),
            ("CLIENT", "TRACKING", "MAYBE", "REDIRECT", "@a"), on + ("REDIRECT", "-1"),
            on + ("OPTIN",), ("CLIENT", "TRACKING", "OFF"), on + ("OPTIN",), on + ("OPTOUT",), on + ("BCAST",),
            ("CLIENT", "CACHING", "NO"), ("CLIENT", "TRACKING", "OFF"), ("CLIENT", "TRACKING", "OFF"),
            ("CLIENT", "TRACKING", "OFF", "NOSUCH"),
        )])

    def test_flushall_invalidates_once(self):
        """Every shard sends a flush invalidation, but the client receives only one, as from a standalone Redis.

        A shard can send its invalidation after its reply to b, so b does another round trip to all shards. Otherwise, it
        could invalidate a later read by a, or reach the next test's client.
        """
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON"), ("b", "SET", "k", "1"), ("b", "SET", "l", "1"),
            ("b", "SET", "m", "1"), ("a", "GET", "k"), ("a", "GET", "l"), ("a", "GET", "m"), ("b", "FLUSHALL"),
            ("b", "DBSIZE"), ("a", None, 1), ("a", "PING"), ("a", "GET", "k"), ("b", "FLUSHALL"), ("b", "DBSIZE"),
            ("a", None, 1), ("a", "PING"),
        ])

    def test_reset_disables_tracking(self):
        self.compare([
            ("a", "HELLO", "3"), ("a", "CLIENT", "TRACKING", "ON"), ("a", "GET", "k"), ("a", "RESET"),
            ("a", "CLIENT", "TRACKINGINFO"), ("b", "SET", "k", "1"), ("a", "PING"), ("b", "DEL", "k"),
        ])


class Cache:
    """A client that caches what it reads, as client-side caching libraries do."""

    def __init__(self, port, *options):
        self.c = harness.Client(port)
        self.c.ok("HELLO", "3")
        self.c.ok("CLIENT", "TRACKING", "ON", *options)
        self.known = {}

    def invalidate(self, frame):
        keys = invalidated(frame)
        if keys is None:
            self.known.clear()
        else:
            for key in keys:
                self.known.pop(key, None)

    def call(self, *command):
        self.c.cmd(*command)
        while True:
            frame = self.c.read(20)
            if not isinstance(frame, Push):
                return frame
            self.invalidate(frame)

    def get(self, key):
        key = harness.to_bytes(key)
        if key not in self.known:
            self.known[key] = object()
            value = self.call("GET", key)
            self.known[key] = value
        return self.known[key]

    def drain(self):
        """Processes all pending invalidations."""
        self.call("PING")


class Cluster(harness.ProxyTest):
    NODE_TIMEOUT = 1000
    REPLICAS = 1
    DIRECTIVES = {"workers": 2}

    def cache(self, *options):
        cache = Cache(self.proxy.port, *options)
        self.addCleanup(cache.c.close)
        return cache

    def rule_out_failovers(self):
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "cluster-node-timeout", 15000)
            self.addCleanup(node, "CONFIG", "SET", "cluster-node-timeout", self.NODE_TIMEOUT)

    def wait_consistent(self, cache, expected):
        """Waits until the cache holds no stale value."""

        def consistent():
            cache.drain()
            return all(expected.get(k, v) == v for k, v in cache.known.items())

        wait_until(consistent, 10, "the cache to agree")

    def test_keys_of_all_shards(self):
        for options in ((), ("NOLOOP",), ("BCAST",), ("BCAST", "PREFIX", "{"), ("OPTOUT",)):
            cache = self.cache(*options)
            p = self.client()
            rng = random.Random(harness.SEED)
            keys = [self.cluster.key(i % 3, "all", n=i).encode() for i in range(24)]
            expected = {}
            for key in keys:
                p.ok("DEL", key)
                expected[key] = None
            for _ in range(400):
                key = rng.choice(keys)
                if rng.random() < 0.6:
                    cache.get(key)
                else:
                    expected[key] = b"%d" % rng.getrandbits(20)
                    p.ok("SET", key, expected[key])
            self.wait_consistent(cache, expected)
            p.ok("FLUSHALL")
            self.wait_consistent(cache, {k: None for k in keys})

    def test_split_reads_are_tracked(self):
        cache = self.cache()
        p = self.client()
        keys = [self.cluster.key(i, "mget") for i in range(3)]
        for key in keys:
            p.ok("SET", key, "1")
        self.assertEqual(cache.call("MGET", *keys), [b"1"] * 3)
        p.ok("MSET", *[w for k in keys for w in (k, "2")])
        got = set()
        while len(got) < 3:
            got.update(invalidated(cache.c.read(10)))
        self.assertEqual(got, {k.encode() for k in keys})

    def test_slot_migration(self):
        """Also covers a key that was missing when read and is then created on the new owner."""
        p = self.client()
        for options in ((), ("BCAST",)):
            n = 7 if options else 8
            here, absent = self.cluster.key(0, "here", n=n), self.cluster.key(0, "absent", n=n)
            p.ok("SET", here, "old")
            cache = self.cache(*options)
            self.assertEqual(cache.get(here), b"old")
            self.assertIsNone(cache.get(absent))
            self.cluster.migrate_slot(harness.slot_of(here), self.cluster.primary_of(1))
            p.ok("SET", here, "new")
            p.ok("SET", absent, "new")
            self.wait_consistent(cache, {here.encode(): b"new", absent.encode(): b"new"})
            self.assertEqual((cache.get(here), cache.get(absent)), (b"new", b"new"))
            p.ok("SET", here, "newer")
            self.wait_consistent(cache, {here.encode(): b"newer", absent.encode(): b"new"})

    def test_durable_writes(self):
        key, script = self.cluster.key(0, "durable").encode(), "redis.call('INCR', KEYS[1]) return redis.call('GET', KEYS[1])"
        self.rule_out_failovers()
        cache = Cache(self.start_proxy({"durable": 1, "request-timeout": 30000}).port)
        self.addCleanup(cache.c.close)
        wait_until(lambda: cache.call("SET", key, 0) == b"OK", 30, "a durable write")
        commands = [("GET", key), ("INCR", key), ("GET", key), ("EVAL", script, 1, key)]
        cache.c.send(b"".join(harness.encode(*command) for command in commands))
        replies = []
        while len(replies) < len(commands):
            replies += [frame for frame in [cache.c.read(20)] if not isinstance(frame, Push)]
        self.assertEqual(replies, [b"0", 1, b"1", b"2"])
        cache.known[key] = cache.call("EVAL", script, 1, key)
        self.client().ok("SET", key, "new")
        self.wait_consistent(cache, {key: b"new"})

    def test_no_push_before_tracking_reply(self):
        """Some nodes already send invalidations while a frozen node delays the reply to CLIENT TRACKING."""
        p = self.client()
        key = self.cluster.key(0, "early").encode()
        node, slow = self.cluster.primary_of(0), self.cluster.primary_of(1)
        trackers = lambda: int(node.info("clients")["tracking_clients"])
        wait_until(lambda: trackers() == 0, 10, "earlier clients to disconnect")
        c = self.client()
        c.ok("HELLO", "3")
        slow.freeze()
        try:
            c.cmd("CLIENT", "TRACKING", "ON", "BCAST")
            wait_until(lambda: trackers() == 1, 10, "the first node to track")
            p.ok("SET", key, "1")
        finally:
            slow.thaw()
        self.assertEqual(c.read(20), b"OK")
        p.ok("SET", key, "2")
        self.assertEqual(invalidated(c.read(20)), [key])

    def test_primary_crash(self):
        p = self.client()
        for options, shard in (((), 1), (("BCAST",), 2)):
            key = self.cluster.key(shard, "dies")
            p.ok("SET", key, "old")
            cache = self.cache(*options)
            self.assertEqual(cache.get(key), b"old")
            old = self.cluster.primary_of(shard)
            old.kill()
            try:
                self.cluster.wait_promoted(shard, old)
                wait_until(lambda: p("SET", key, "new") == b"OK", 20, "the new primary")
                self.wait_consistent(cache, {key.encode(): b"new"})
                self.assertEqual(cache.get(key), b"new")
                p.ok("SET", key, "newer")
                self.wait_consistent(cache, {key.encode(): b"newer"})
            finally:
                self.cluster.heal()

    def test_planned_failover(self):
        p = self.client()
        key = self.cluster.key(0, "planned")
        p.ok("SET", key, "old")
        caches = [self.cache(), self.cache("BCAST")]
        for cache in caches:
            self.assertEqual(cache.get(key), b"old")
        self.cluster.failover(0)
        wait_until(lambda: p("SET", key, "new") == b"OK", 20, "the new primary")
        for cache in caches:
            self.wait_consistent(cache, {key.encode(): b"new"})
        for value in (b"a", b"b", b"c"):
            for cache in caches:
                cache.get(key)
            p.ok("SET", key, value)
            for cache in caches:
                self.wait_consistent(cache, {key.encode(): value})

    def test_redirect_target_disconnects(self):
        listener = self.proxy.client()
        number = listener.ok("CLIENT", "ID")
        listener("SUBSCRIBE", "__redis__:invalidate")
        c, p = self.client(), self.client()
        c.ok("HELLO", "3")
        c.ok("CLIENT", "TRACKING", "ON", "REDIRECT", number)
        c("GET", "redir")
        listener.close()
        wait_until(lambda: b"id=%d " % number not in p("CLIENT", "LIST"), what="the listener to be gone")
        p.ok("SET", "redir", "1")
        self.assertEqual(c.read(10), Push([b"tracking-redir-broken", number]))
        self.assertIn(b"broken_redirect", dict(c("CLIENT", "TRACKINGINFO"))[b"flags"])

    def test_connections_are_shared_and_close_with_the_last_client(self):
        def links():
            return sum(n("CLIENT", "LIST").count(b"flags=t") for n in self.cluster.live_nodes())

        self.rule_out_failovers()
        keys = [self.cluster.key(shard) for shard in range(3)]
        for options in ((), ("NOLOOP",), ("OPTIN",), ("BCAST", "PREFIX", "%d:"), ("BCAST", "NOLOOP", "PREFIX", "%d:")):
            wait_until(lambda: links() == 0, what="no tracking connection to be left")
            caches = [self.cache(*[word.replace("%d", str(i)) for word in options]) for i in range(10)]
            for cache in caches:
                cache.call("MGET", *keys)
            self.assertIn(links(), (3, 6), options)
            for cache in caches:
                cache.c.close()
        wait_until(lambda: links() == 0, what="no tracking connection to be left")


class SharedConnections(harness.ProxyTest):
    """All clients are on one worker, so they share its connections."""

    PRIMARIES = 2
    DIRECTIVES = {"workers": 1}

    def setUp(self):
        self.writer = self.client()
        self.received, self.serial = collections.defaultdict(list), itertools.count()
        self.node = self.cluster.primary_of(0)
        self.prefix = self.cluster.key(0, self._testMethodName).encode()
        self.a, self.b, self.marker = (self.prefix + name for name in (b"a", b"b", b"marker"))

    def tracker(self, *options):
        c = self.client()
        c.ok("HELLO", 3)
        c.ok("CLIENT", "TRACKING", "ON", *options)
        return c

    def call(self, c, *command):
        """Returns the reply, and keeps the invalidations before it for pending()."""
        c.cmd(*command)
        while isinstance(frame := c.read(10), Push):
            self.received[c] += invalidated(frame) or [None]
        return frame

    def pending(self, c):
        """Returns the keys in the client's invalidations, up to one that a new write causes. None stands for a flush."""
        marker = self.marker + b"%d" % next(self.serial)
        self.call(c, "CLIENT", "CACHING", "YES")
        self.call(c, "GET", marker)
        self.node("SET", marker, 1)
        while marker not in self.received[c]:
            self.received[c] += invalidated(c.read(10)) or [None]
        return [key for key in self.received.pop(c) if not key or not key.startswith(self.marker)]

    @pytest.mark.core
    def test_each_client_gets_its_own_keys(self):
        first, second, optin = self.tracker(), self.tracker(), self.tracker("OPTIN")
        first.ok("GET", self.a)
        second.pipeline([("MULTI",), ("GET", self.b), ("EXEC",)])
        optin.pipeline([("CLIENT", "CACHING", "YES"), ("EVAL", "return redis.call('GET', KEYS[1])", 1, self.a), ("GET", self.b)])
        self.writer.ok("MSET", self.a, 1, self.b, 1)
        self.assertEqual([self.pending(c) for c in (first, second, optin)], [[self.a], [self.b], [self.a]])

    def test_invalidation_follows_a_delayed_reply(self):
        slow, elsewhere = self.cluster.primary_of(1), self.cluster.key(1)
        for options in ((), ("BCAST", "PREFIX", self.prefix)):
            c, witness = self.tracker(*options), self.tracker(*options)
            self.writer.ok("SET", self.a, "old")
            self.pending(c), self.pending(witness)
            before = self.node.calls("get")
            slow.freeze()
            try:
                c.send(harness.encode("GET", elsewhere) + harness.encode("GET", self.a))
                wait_until(lambda: self.node.calls("get") > before, what="the second read to run")
                self.call(witness, "GET", self.a)
                self.writer.ok("SET", self.a, "new")
                self.assertEqual(self.pending(witness), [self.a])
            finally:
                slow.thaw()
            while c.read(10) != b"old":
                pass
            self.assertEqual(self.pending(c), [self.a], options)

    def test_reads_on_dedicated_connections(self):
        c = self.tracker()
        self.writer.ok("XADD", self.b, "*", "f", 1)
        reads = {
            self.a: [("WATCH", self.a), ("MULTI",), ("EXISTS", self.a), ("EXEC",)],
            self.b: [("XREAD", "BLOCK", 0, "STREAMS", self.b, 0)],
        }
        for key, commands in reads.items():
            self.assertNoErrors(c.pipeline(commands))
            self.writer.ok("XADD", key, "*", "f", 1)
            self.assertEqual(self.pending(c), [key])

    def test_invalidation_follows_a_transaction_with_local_commands(self):
        c = self.tracker()
        replies = c.pipeline([("MULTI",), ("GET", self.a), ("SET", self.a, 1), ("DBSIZE",), ("EXEC",)])
        self.assertEqual(replies[-1][:2], [None, b"OK"])
        self.assertEqual(self.pending(c), [self.a])

    @pytest.mark.core
    def test_undeclared_keys_of_a_script(self):
        c = self.tracker()
        c.ok("EVAL", "return redis.call('GET', ARGV[1])", 1, self.a, self.b)
        key = self.a if harness.server_release() == "redis-7.0" else self.b  # what a plain server tracks
        self.writer.ok("SET", key, 1)
        self.assertIn(key, self.pending(c))

    @pytest.mark.core
    def test_noloop_hides_a_write_only_from_its_client(self):
        for options in ((), ("BCAST", "PREFIX", self.prefix)):
            own, other = self.tracker("NOLOOP", *options), self.tracker("NOLOOP", *options)
            for write in (("SET", self.a, 1), ("INCR", self.a), ("DEL", self.a)):
                for c in (own, other):
                    self.pending(c)
                    self.call(c, "GET", self.a)
                self.call(own, *write)
                self.assertEqual([self.pending(own), self.pending(other)], [[], [self.a]], (options, write))
            self.call(own, "GET", self.a)
            self.assertIsNone(self.call(own, "SET", self.a, 1, "XX"))
            self.writer.ok("SET", self.a, 2)
            self.assertEqual(self.pending(own), [self.a], "a write that changes nothing keeps the key tracked")
            self.pending(other)
            self.call(other, "GET", self.a)
            self.call(own, "EVAL", "redis.call('DEL', ARGV[1])", 1, self.b, self.a)
            self.assertEqual(self.pending(other), [self.a], "an undeclared key")
            own.close(), other.close()

    def redirecting_tracker(self, *options):
        """Returns a RESP2 client with tracking, and the RESP3 client that gets its invalidations."""
        c, target = self.client(), self.client()
        target.ok("HELLO", 3)
        c.ok("CLIENT", "TRACKING", "ON", "REDIRECT", target.ok("CLIENT", "ID"), *options)
        return c, target

    @pytest.mark.core
    def test_hello_neither_flushes_nor_loses_invalidations(self):
        options = ("BCAST", "NOLOOP", "PREFIX", self.prefix)
        c, target = self.redirecting_tracker(*options)
        neighbor = self.tracker(*options)
        c.ok("HSET", self.b, "f", 1)
        for arguments, is_resp3 in (((3,), True), ((), True), ((2,), False), ((), False), ((3,), True), ((2,), False)):
            c.ok("HELLO", *arguments)
            self.writer.ok("INCR", self.a)
            c.ok("HSET", self.b, "f", 1)
            self.assertEqual(self.pending(target), [self.a], arguments)
            for client, first_byte in ((c, b"%" if is_resp3 else b"*"), (neighbor, b"%")):
                self.call(client, "HGETALL", self.b)
                self.assertEqual(client.raw[:1], first_byte, "the clients share a connection, but not their protocol")

    def test_hello_without_redirect_does_not_flush(self):
        c = self.client()
        c.ok("CLIENT", "TRACKING", "ON", "BCAST", "NOLOOP", "PREFIX", self.prefix)
        for _ in range(2):
            self.call(c, "HELLO", 3)
            self.writer.ok("INCR", self.a)
            self.call(c, "SET", self.b, 1)
            self.assertEqual(self.pending(c), [self.a])
            self.call(c, "HELLO", 2)

    @pytest.mark.core
    def test_changing_bcast_options_does_not_flush(self):
        c = self.tracker("BCAST", "PREFIX", self.prefix)
        for i, options in enumerate((("NOLOOP",), ("NOLOOP",), (), (), ("NOLOOP",), ())):
            self.assertEqual(self.call(c, "CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "other%d:" % i, *options), b"OK")
            self.call(c, "AUTH", "default", "any")
            self.call(c, "SELECT", 0)
            self.call(c, "INCR", self.b)
            self.assertEqual(self.pending(c), [] if options else [self.b], i)

    def test_changing_noloop_loses_no_concurrent_write(self):
        c = self.tracker("BCAST", "PREFIX", self.prefix)
        keys = (self.prefix + b"%d" % i for i in itertools.count())
        for options in (("NOLOOP",), ()) * 20:
            c.cmd("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "other%d:" % next(self.serial), *options)
            written = list(itertools.islice(keys, 20))
            for key in written:
                self.node("SET", key, 1)
            while isinstance(frame := c.read(10), Push):
                self.received[c] += invalidated(frame) or [None]
            self.assertEqual(set(self.pending(c)), set(written))

    def test_changing_noloop_after_a_lost_connection_flushes_again(self):
        """The write precedes the reconnection of the old feed and the first connection of the new one."""
        c = self.tracker("BCAST", "PREFIX", self.prefix)
        with self.node.client() as direct:
            commands = (("CLIENT", "KILL", "TYPE", "normal"), ("DEBUG", "SLEEP", 1), ("SET", self.a, 1))
            direct.send(b"".join(harness.encode(*command) for command in commands))
            self.assertEqual(c.read(10), [b"invalidate", None])
            self.assertEqual(self.call(c, "CLIENT", "TRACKING", "ON", "BCAST", "NOLOOP", "PREFIX", "other:"), b"OK")
        self.assertIn(None, self.pending(c))

    def test_prefixes_follow_select(self):
        """Some client libraries turn tracking on before they select the database."""
        for first, second in ((0, 3), (3, 0), (3, 4)):
            c = self.client()
            c.pipeline([("HELLO", 3), ("SELECT", first), ("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", self.prefix)])
            self.call(c, "SELECT", second)
            self.call(c, "GET", self.a)
            for database, key in ((second, self.a), (first, self.b)):
                self.writer.pipeline([("SELECT", database), ("SET", key, 1)])
                while key not in self.received[c]:
                    self.received[c] += invalidated(c.read(10)) or [None]
            c.close()

    def check_one_message_for_each(self, flush):
        """The client's own writes, or other connections, can fill its cache without any message in between."""
        for options in ((), ("NOLOOP",)):
            c = self.tracker("BCAST", "PREFIX", self.prefix, *options)
            for _ in range(3):
                flush()
                self.assertEqual(c.read(10), [b"invalidate", None])
            self.assertEqual(self.pending(c), [])
            c.close()

    def test_bcast_gets_one_message_for_each_flush_of_a_node(self):
        self.check_one_message_for_each(lambda: self.node("FLUSHALL"))

    @pytest.mark.timing  # The proxy waits 200 ms for the last shard.
    def test_bcast_gets_one_message_for_each_flushall(self):
        self.check_one_message_for_each(lambda: self.writer.ok("FLUSHALL"))
        self.check_one_message_for_each(lambda: [self.cluster.primary_of(shard)("FLUSHALL") for shard in range(self.PRIMARIES)])

    def test_overlapping_prefixes_of_different_clients(self):
        def prefixes():
            return int(self.node.info("stats")["tracking_total_prefixes"]), int(self.node.info("clients")["tracking_clients"])

        narrow = self.tracker("BCAST", "PREFIX", self.a, "PREFIX", self.marker)
        wide = self.tracker("BCAST", "PREFIX", self.prefix)
        wait_until(lambda: prefixes() == (1, 1), what="one connection with the wide prefix")
        self.writer.ok("MSET", self.a, 1, self.b, 1)
        self.assertEqual([self.pending(narrow), sorted(self.pending(wide))], [[self.a], [self.a, self.b]])
        wide.close()
        wait_until(lambda: prefixes() == (2, 1), what="one connection with the narrow prefixes")
        self.writer.ok("MSET", self.a, 2, self.b, 2)
        self.assertEqual(self.pending(narrow), [self.a])

    def test_memory_limit_invalidates_the_oldest_keys(self):
        cache = Cache(self.start_proxy({"workers": 16}).port)  # each worker gets 16 MiB
        self.addCleanup(cache.c.close)
        keys = [self.prefix + b"%0800000d" % i for i in range(50)]
        for key in keys:
            cache.get(key)
        cache.drain()
        self.assertIn(len(cache.known), range(10, 30))
        self.assertTrue(list(cache.known) == keys[-len(cache.known) :])

    def test_lost_connection_flushes_the_cache(self):
        clients = [self.tracker(), self.tracker("BCAST", "PREFIX", self.prefix)]
        for c in clients:
            c.ok("GET", self.a)
        self.node("CLIENT", "KILL", "TYPE", "normal")
        self.assertEqual([c.read(10) for c in clients], [[b"invalidate", None]] * 2)
        self.assertEqual(clients[1].read(10), [b"invalidate", None], "other connections may have filled the cache during the gap")

    @pytest.mark.core
    def test_no_cache_stays_stale_under_concurrent_writes(self):
        keys = [self.cluster.key(i % 2, "race", n=i).encode() for i in range(4)]
        modes = ((), (), ("NOLOOP",), ("BCAST",), ("BCAST", "NOLOOP"), ("BCAST", "NOLOOP"))
        caches = [Cache(self.proxy.port, *options) for options in modes]
        rng = random.Random(harness.SEED)
        for cache in caches:
            self.addCleanup(cache.c.close)
        for _ in range(60):
            batches = [[(rng.choice(("GET", "GET", "INCR")), rng.choice(keys)) for _ in range(6)] for _ in caches]
            for cache, batch in zip(caches, batches):
                cache.c.send(b"".join(harness.encode(*command) for command in batch))
            for cache, batch in zip(caches, batches):
                for name, key in batch:
                    while isinstance(frame := cache.c.read(20), Push):
                        cache.invalidate(frame)
                    cache.known.pop(key, None)
                    if name == "GET":
                        cache.known[key] = frame
            actual = dict(zip(keys, self.writer("MGET", *keys)))
            for cache in caches:
                while cache.known.items() - actual.items():
                    cache.invalidate(cache.c.read(10))
