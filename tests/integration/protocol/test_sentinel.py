"""The Sentinel port: its commands, how it spreads clients over the proxies, and what it reports when one fails.

The ranking of the proxies depends on the client's IP address, so the tests connect from several loopback addresses. Real client libraries are in
tests/compat/test_sentinel_clients.py.
"""

import collections
import signal
import subprocess
import time

import pytest

import harness
from harness import wait_until
from meta_harness import MetaCluster, pairs
from tls_harness import Authority

SOURCES = ["127.0.1.%d" % i for i in range(1, 81)]
PATIENT = {"workers": 1, "sentinel-down-after": 600000}  # a busy host must not look like a frozen proxy


def master_port(c, name="mymaster"):
    reply = c.ok("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)
    return reply and int(reply[1])


def polled_port(c):
    """Queries as node-redis does."""
    c.ok("SENTINEL", "SENTINELS", "mymaster")
    return int(pairs(c.ok("SENTINEL", "MASTER", "mymaster"))["port"])


def pooled_port(c):
    """Queries as redis-py does."""
    return int(pairs(c.ok("SENTINEL", "MASTERS")[0])["port"])


class SentinelTest(harness.ProxyTest):
    def start(self, directives=(), port=None):
        port = port or harness.free_port()
        proxy = self.start_proxy({**PATIENT, "sentinel-port": port, **dict(directives)})
        proxy.sentinel_port = port
        return proxy

    def start_group(self, count, directives=()):
        ports = [harness.free_port() for _ in range(count)]
        peers = ["127.0.0.1:%d" % port for port in ports]
        proxies = [self.start({"sentinel-peers": peers, **dict(directives)}, port) for port in ports]
        self.wait_ready(proxies, count, password=dict(directives).get("sentinel-password"))
        return proxies

    def connect(self, proxy, **kw):
        return self.enterContext(harness.Client(proxy.sentinel_port, **kw))

    def wait_ready(self, proxies, count, **kw):
        for proxy in proxies:
            with harness.Client(proxy.sentinel_port, **kw) as c:
                wait_until(lambda: harness.parse_info(c.ok("INFO"))["sentinel_ready_proxies"] == str(count), 20, "%d ready proxies" % count)

    def placement(self, proxy):
        """Returns the port that is shared by the polling clients at each source address."""
        ports = {}
        for source in SOURCES:
            with harness.Client(proxy.sentinel_port, source=source) as c:
                ports[source] = polled_port(c)
        return ports

    def source_on(self, target, asked):
        return next(source for source, port in self.placement(asked).items() if port == target.port)

    def subscriber(self, proxy, source, queries=True):
        c = self.connect(proxy, source=source)
        if queries:
            polled_port(c)
        c.ok("SUBSCRIBE", "+sdown")
        c.ok("PSUBSCRIBE", "+switch-*")
        return c

    def assertMoved(self, subscriber, old, new_port):
        self.assertEqual(subscriber.read(), [b"message", b"+sdown", b"master mymaster 127.0.0.1 %d" % old.port])
        switch = b"mymaster 127.0.0.1 %d 127.0.0.1 %d" % (old.port, new_port)
        self.assertEqual(subscriber.read(), [b"pmessage", b"+switch-*", b"+switch-master", switch])


@pytest.mark.core
class Commands(SentinelTest):
    @classmethod
    def setUpClass(cls):
        cls.port = harness.free_port()
        cls.DIRECTIVES = {"workers": 1, "requirepass": "data", "sentinel-port": cls.port, "sentinel-master-names": ["cache", "jobs"]}
        super().setUpClass()
        cls.proxy.sentinel_port = cls.port

    def setUp(self):
        self.wait_ready([self.proxy], 1)
        self.c = self.connect(self.proxy)

    def test_discovery(self):
        c, port = self.c, b"%d" % self.proxy.port
        self.assertEqual(c("sentinel", "get-master-addr-by-name", "jobs"), [b"127.0.0.1", port])
        self.assertIsNone(c("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"))
        masters = c("SENTINEL", "MASTERS")
        self.assertEqual(masters, [c("SENTINEL", "MASTER", "cache"), c("SENTINEL", "PRIMARY", "jobs")])
        expected = {"name": "jobs", "ip": "127.0.0.1", "port": port.decode(), "flags": "master", "num-other-sentinels": "0"}
        self.assertLessEqual(expected.items(), pairs(masters[1]).items())
        for subcommand in ("REPLICAS", "SLAVES", "SENTINELS"):
            self.assertEqual(c("SENTINEL", subcommand, "jobs"), [])
            self.assertError(c("SENTINEL", subcommand, "other"), "ERR No such master with that name")
        self.assertEqual(c("ROLE"), [b"sentinel", [b"cache", b"jobs"]])
        self.assertTrue(c("SENTINEL", "CKQUORUM", "jobs").startswith(b"OK 1 usable"))
        self.assertIn(b"master1:name=jobs,status=ok,address=127.0.0.1:%s,slaves=0,sentinels=1\r\n" % port, c("INFO"))
        self.assertEqual(c("SENTINEL", "MYID"), pairs(masters[0])["runid"].encode())
        c.ok("HELLO", 3, "SETNAME", "app")
        self.assertEqual(c("CLIENT", "GETNAME"), b"app")
        c.ok("SENTINEL", "MASTER", "jobs")
        self.assertTrue(c.raw.startswith(b"%"))

    def test_rejects_everything_else(self):
        for command, error in (
            (("GET", "k"), "ERR unknown command 'GET'"),
            (("PUBLISH", "+switch-master", "x"), "ERR unknown command"),
            (("SENTINEL", "FAILOVER", "jobs"), "ERR unknown subcommand 'FAILOVER'"),
            (("SENTINEL",), "ERR wrong number of arguments for 'sentinel' command"),
            (("SENTINEL", "MASTER"), "ERR wrong number of arguments for 'sentinel|master' command"),
            (("HELLO", 4), "NOPROTO"),
            (("HELLO", 3, "AUTH", "default"), "ERR Syntax error"),
            (("AUTH", "data"), "ERR AUTH <password> called without any password"),
            (("SUBSCRIBE", *range(129)), "ERR the Sentinel port allows 128 subscriptions"),
        ):
            self.assertError(self.c(*command), error)

    def test_subscriptions(self):
        c = self.c
        self.assertEqual(c("UNSUBSCRIBE"), [b"unsubscribe", None, 0])
        self.assertEqual([c("SUBSCRIBE", "a", "b", "a"), c.read(), c.read()], [[b"subscribe", b"a", 1], [b"subscribe", b"b", 2], [b"subscribe", b"a", 2]])
        self.assertEqual(c("PSUBSCRIBE", "*"), [b"psubscribe", b"*", 3])
        self.assertEqual(c("PING"), [b"pong", b""])
        self.assertError(c("ROLE"), "ERR Can't execute 'role'")
        self.assertEqual([c("UNSUBSCRIBE"), c.read()], [[b"unsubscribe", b"a", 2], [b"unsubscribe", b"b", 1]])
        self.assertEqual(c("PUNSUBSCRIBE", "*"), [b"punsubscribe", b"*", 0])
        self.assertEqual(c("PING"), b"PONG")

    def test_framing(self):
        for byte in harness.encode("PING", "split") + b"\r\nPING inline\r\nQUIT\r\n":
            self.c.send(bytes([byte]))
        self.assertEqual([self.c.read() for _ in range(3)], [b"split", b"inline", b"OK"])
        self.assertRaises(harness.ConnectionClosed, self.c.read)
        for request in (b"*1\r\nx\r\n", b"*1\r\n$100000\r\n"):
            c = self.connect(self.proxy)
            c.send(request)
            self.assertError(c.read(), "ERR Protocol error")
            self.assertRaises(harness.ConnectionClosed, c.read)

    def test_large_request_and_unread_replies_close_the_connection(self):
        for start, repeated in ((b"*100000000\r\n", b"$1\r\nx\r\n"), (b"", b"INFO\r\n")):
            c = self.connect(self.proxy, rcvbuf=4096)
            c.send(start)
            with self.assertRaises(ConnectionError):
                for _ in range(10000):
                    c.send(repeated * 1000)
        self.assertEqual(self.c("PING"), b"PONG")

    def test_invalid_settings(self):
        self.assertError(self.client()("CONFIG", "SET", "sentinel-master-names", "a=b"), "ERR")
        port = str(harness.free_port())
        for args, error in (
            (["--port", port, "--sentinel-port", port], "Port conflict: 'sentinel-port'"),
            (["--port", "0", "--unixsocket", "unused", "--sentinel-port", port], "no TCP port to direct clients to"),
            (["--sentinel-peers", "host"], "sentinel-peers"),
            (["--sentinel-announce-host", "host:1"], "without a port"),
        ):
            done = subprocess.run([harness.bin_path("keyway-proxy"), *args], capture_output=True, text=True, timeout=60)
            self.assertNotEqual(done.returncode, 0)
            self.assertIn(error, done.stderr)


class Failover(SentinelTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.pooled_cluster()

    @pytest.mark.core
    def test_killed_proxy(self):
        """Only the clients of the killed proxy move, and those that stay connected do not move back."""
        a, b, victim = proxies = self.start_group(3)
        before = self.placement(a)
        self.assertEqual([self.placement(b), self.placement(victim)], [before, before])
        counts = collections.Counter(before.values())
        self.assertGreaterEqual(min(counts[proxy.port] for proxy in proxies), 5)  # fails by chance once in 10^8 runs
        moved, stays = self.source_on(victim, a), self.source_on(b, a)
        affected, unaffected = self.subscriber(a, moved), self.subscriber(a, stays)
        listener = self.subscriber(b, "127.0.2.1", queries=False)

        victim.kill()
        self.wait_ready([a, b], 2)
        after = self.placement(a)
        self.assertEqual(self.placement(b), after)
        self.assertEqual({s for s in SOURCES if after[s] != before[s]}, {s for s in SOURCES if before[s] == victim.port})
        self.assertMoved(affected, victim, after[moved])
        self.assertMoved(listener, victim, polled_port(self.connect(b, source="127.0.2.1")))
        flags = {int(p["port"]): p["flags"] for p in map(pairs, self.connect(a)("SENTINEL", "SENTINELS", "mymaster"))}
        self.assertEqual(flags, {b.sentinel_port: "sentinel", victim.sentinel_port: "s_down,sentinel,disconnected"})

        victim.start()
        self.wait_ready(proxies, 3)
        self.assertEqual(self.placement(a), {**before, moved: after[moved]})
        for subscriber in (affected, unaffected):
            self.assertEqual(subscriber("PING"), [b"pong", b""])  # no event came first

    @pytest.mark.core
    def test_clients_at_one_address_take_turns(self):
        """Each connection keeps its answer, and hears only of the loss of its own proxy."""
        a, b, victim = proxies = self.start_group(3)
        clients = [self.connect(a) for _ in range(12)]
        before = [master_port(c) for c in clients]
        self.assertEqual(collections.Counter(before), {proxy.port: 4 for proxy in proxies})
        for c in clients:
            c.ok("SENTINEL", "SENTINELS", "mymaster")
        self.assertEqual([master_port(c) for c in clients], before)
        self.assertEqual([pooled_port(c) for c in clients], before)
        affected, unaffected = (clients[before.index(proxy.port)] for proxy in (victim, b))
        for c in (affected, unaffected):
            c.ok("SUBSCRIBE", "+sdown")

        victim.kill()
        self.assertEqual(affected.read(), [b"message", b"+sdown", b"master mymaster 127.0.0.1 %d" % victim.port])
        self.assertEqual(unaffected("PING"), [b"pong", b""])
        for c in (affected, unaffected):
            c.ok("UNSUBSCRIBE")
        moves = collections.Counter(zip(before, map(master_port, clients)))
        self.assertEqual(moves, {(a.port, a.port): 4, (b.port, b.port): 4, (victim.port, a.port): 2, (victim.port, b.port): 2})

    def test_client_that_listens_to_every_sentinel_leaves_a_killed_proxy(self):
        """Jedis may use the answer of the killed proxy, so it needs an event on a connection that had another answer."""
        a, victim = self.start_group(2)
        listener = next(c for c in (self.connect(a), self.connect(a)) if master_port(c) == a.port)
        listener.ok("SUBSCRIBE", "+switch-master")
        victim.kill()
        self.assertEqual(listener.read(), [b"message", b"+switch-master", b"mymaster 127.0.0.1 %d 127.0.0.1 %d" % (victim.port, a.port)])
        self.assertEqual(listener("PING"), [b"pong", b""])

    def test_clients_that_compare_answers_get_the_same_one(self):
        proxies = self.start_group(3)
        shared = {polled_port(self.connect(proxy)) for proxy in proxies for _ in range(3)}
        self.assertEqual(len(shared), 1)

        def answers(*commands):
            clients = [self.connect(proxy) for proxy in proxies for _ in range(3)]
            for c in clients:
                c.pipeline(commands)
            return set(map(master_port, clients))

        poll = (("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"), ("SENTINEL", "SENTINELS", "mymaster"))
        self.assertEqual(len(answers(*poll)), 3)
        self.assertEqual(answers(*poll, *poll), shared)
        self.assertEqual(answers(("CLIENT", "SETINFO", "LIB-NAME", "go-redis(,go1.24)")), shared)
        pool = [self.connect(proxies[0]) for _ in range(3)]
        self.assertEqual(len(set(map(pooled_port, pool))), 3)
        wait_until(lambda: set(map(pooled_port, pool * 16)) == shared, 20, "the connections of a pool to agree")
        for proxy in proxies:
            self.enterContext(proxy.client()).ok("CONFIG", "SET", "sentinel-spread", "address")
        self.assertEqual(answers(("PING",)), shared)

    def test_loopback_address_is_not_given_to_other_clients(self):
        for directives, expected in (({}, b"127.0.0.2"), ({"sentinel-announce-host": "127.0.0.1"}, b"127.0.0.1")):
            (proxy,) = self.start_group(1, {"bind": ["127.0.0.1", "127.0.0.2"], **directives})
            c = self.connect(proxy, host="127.0.0.2")
            self.assertEqual(c("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"), [expected, b"%d" % proxy.port])

    def test_proxy_protocol_does_not_apply(self):
        a, _ = self.start_group(2, {"proxy-protocol-from": "127.0.9.1"})
        self.assertEqual(self.connect(a, source="127.0.9.1")("PING"), b"PONG")
        with a.client(source="127.0.9.1") as c:
            self.assertRaises((harness.ConnectionClosed, ConnectionError), c, "PING")

    def test_frozen_proxy(self):
        a, frozen = self.start_group(2, {"sentinel-down-after": 500})
        frozen.proc.send_signal(signal.SIGSTOP)
        try:
            self.wait_ready([a], 1)
            self.assertEqual(set(self.placement(a).values()), {a.port})
        finally:
            frozen.proc.send_signal(signal.SIGCONT)
        self.wait_ready([a], 2)

    @pytest.mark.tsan
    def test_draining_and_stopping_proxies(self):
        a, b = self.start_group(2)
        source = self.source_on(b, a)
        subscribers = [self.subscriber(proxy, source) for proxy in (a, b)]
        admin = self.enterContext(b.client())
        admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 600)
        for subscriber in subscribers:
            self.assertMoved(subscriber, b, a.port)
        self.assertEqual(set(self.placement(b).values()), {a.port})
        admin.ok("KEYWAY", "DRAIN", "CANCEL")
        self.wait_ready([a, b], 2)
        a.stop()
        for subscriber in subscribers:
            self.assertMoved(subscriber, a, b.port)

        admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 600)
        c = self.connect(b)
        self.assertIsNone(master_port(c))
        self.assertIn("s_down", pairs(c("SENTINEL", "MASTER", "mymaster"))["flags"])
        self.assertError(c("SENTINEL", "CKQUORUM", "mymaster"), "NOQUORUM")
        admin.ok("KEYWAY", "DRAIN", "CANCEL")
        self.assertEqual(master_port(c), b.port)

    def test_go_redis_moves_after_its_connections_are_closed(self):
        """If it learns of another proxy earlier, it abandons the commands in flight and repeats them."""
        a, b = self.start_group(2)
        source = self.source_on(b, a)

        def go_redis(proxy):
            c = self.connect(proxy, source=source)
            c.ok("CLIENT", "SETINFO", "LIB-NAME", "go-redis(,go1.26)")
            return c

        queries, listeners = [go_redis(a), go_redis(b)], [go_redis(a), go_redis(b)]
        self.assertEqual([master_port(c) for c in queries], [b.port] * 2)
        for c in listeners:
            c.ok("SUBSCRIBE", "+switch-master")
        other = self.subscriber(a, source)
        data, admin = self.enterContext(b.client()), self.enterContext(b.client())
        data.ok("PING")
        began = time.monotonic()
        admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 600)
        self.assertMoved(other, b, a.port)
        self.assertEqual([master_port(c) for c in queries], [b.port] * 2)
        self.assertEqual([c("PING") for c in listeners], [[b"pong", b""]] * 2)
        # The delay counts from the first command. The other proxy must poll this one before it ends.
        admin.ok("KEYWAY", "DRAIN", "START", "DELAY", int(time.monotonic() - began) + 4)
        self.assertEqual(data.read_until_close(20), b"")
        self.assertEqual([master_port(c) for c in queries], [a.port] * 2)
        for c in listeners:
            self.assertEqual(c.read()[2], b"mymaster 127.0.0.1 %d 127.0.0.1 %d" % (b.port, a.port))

    def test_go_redis_leaves_a_proxy_that_is_killed_during_a_drain(self):
        a, b = self.start_group(2)
        c = self.connect(a, source=self.source_on(b, a))
        c.ok("CLIENT", "SETINFO", "LIB-NAME", "go-redis(,go1.26)")
        self.assertEqual(master_port(c), b.port)
        self.enterContext(b.client()).ok("KEYWAY", "DRAIN", "START", "DELAY", 600)
        self.wait_ready([a], 1)
        b.kill()
        wait_until(lambda: master_port(c) == a.port, 20, "the other proxy")

    def test_password(self):
        a, b = self.start_group(2, {"sentinel-username": "watcher", "sentinel-password": "old"})
        c = self.connect(a)
        for command in (("PING",), ("HELLO", 3), ("SENTINEL", "MASTERS"), ("SENTINEL", "PROXY"), ("SUBSCRIBE", "x")):
            self.assertError(c(*command), "NOAUTH")
        for command in (("AUTH", "new"), ("AUTH", "other", "old"), ("HELLO", 3, "AUTH", "default", "")):
            self.assertError(c(*command), "WRONGPASS")
        c.ok("HELLO", 3, "AUTH", "watcher", "old")
        for proxy in (a, b):
            with proxy.client() as admin:
                admin.ok("CONFIG", "SET", "sentinel-password", "new")
        self.assertError(self.connect(a)("AUTH", "old"), "WRONGPASS")
        b.argv[b.argv.index("old")] = "new"
        b.kill()
        self.wait_ready([a], 1, password="new")
        b.start()
        self.wait_ready([a, b], 2, password="new")

    def test_failed_logins_are_logged_and_delayed(self):
        (proxy,) = self.start_group(1, {"sentinel-password": "right"})
        c, started = self.connect(proxy), time.monotonic()
        for password in ("a", "b", "c", "right"):
            c.cmd("AUTH", password)
        for _ in range(3):
            self.assertError(c.read(), "WRONGPASS")
        self.assertEqual(c.read(), b"OK")
        self.assertGreater(time.monotonic() - started, 0.29)
        wait_until(lambda: "Login to the Sentinel port failed" in proxy.log(), what="the warning")

    def test_tls(self):
        """Proxies without a plaintext Sentinel port check each other over TLS. TLS clients get the TLS port."""
        certificate = Authority().issue("proxy")
        ports = {harness.free_port(): harness.free_port() for _ in range(2)}
        proxies = []
        for port, data_port in ports.items():
            peers = ["127.0.0.1:%d" % peer for peer in ports]
            directives = {"sentinel-port": 0, "tls-sentinel-port": port, "tls-port": data_port, "sentinel-peers": peers}
            proxies.append(self.start({**directives, "sentinel-announce-host": "localhost", **certificate.directives()}, port))
        self.wait_ready(proxies, 2, tls=certificate.context())
        c = self.connect(proxies[0], tls=certificate.context())
        host, port = c("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
        self.assertEqual(host, b"localhost")
        self.assertIn(int(port), ports.values())
        self.assertEqual(int(pairs(c("SENTINEL", "SENTINELS", "mymaster")[0])["port"]), proxies[1].sentinel_port)

    @pytest.mark.asan
    def test_discovery_through_the_metadata_service(self):
        """Proxies find each other without a list, and still detect failures while the service is down."""
        meta = MetaCluster(1)
        self.addCleanup(meta.close)
        directives = {"meta-nodes": meta.nodes[0].addr, "meta-secret": meta.secret}
        self.start_proxy({"workers": 1, **directives})  # has no Sentinel port, so it gets no clients
        a = self.start(directives)
        self.wait_ready([a], 1)
        watcher = self.connect(a)
        watcher.ok("SUBSCRIBE", "+sentinel")
        b = self.start(directives)
        self.assertIn(b" 127.0.0.1 %d @ mymaster " % b.sentinel_port, watcher.read()[2])
        self.wait_ready([a, b], 2)
        wait_until(lambda: self.placement(a) == self.placement(b), 20, "both proxies to find their own registration")
        self.assertEqual(set(self.placement(a).values()), {a.port, b.port})
        subscriber = self.subscriber(a, self.source_on(b, a))
        meta.nodes[0].kill()
        b.kill()
        self.assertMoved(subscriber, b, a.port)
