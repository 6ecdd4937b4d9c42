"""Pub/sub through the proxy, compared with a standalone redis-server.

Covers replies, ordering, receiver counts, fan-out from one upstream subscription, sharded channels, slow subscribers,
keyspace notifications, failover and slot migration.
"""

import random
import time

import pytest

import harness
from harness import Push, encode, wait_until


def flat(value):
    return list(value) if isinstance(value, list) else value


class Base(harness.ProxyTest):
    def subscribe(self, *names, command="SUBSCRIBE", resp=2, proxy=None):
        c = self.client() if proxy is None else proxy.client()
        if proxy is not None:
            self.addCleanup(c.close)
        if resp == 3:
            c.ok("HELLO", "3")
        c.cmd(command, *names)
        for name in names:
            reply = c.read()
            self.assertEqual(reply[:2], [command.lower().encode(), harness.to_bytes(name)])
        return c


@pytest.mark.core
class MatchesRedis(harness.ReferenceTest, Base):
    DIRECTIVES = {"workers": 2}

    def wait_no_subscribers(self):
        """Waits for earlier subscribers to disconnect, because PUBLISH would count them."""
        with self.proxy.client() as c:
            self.wait_only_client(c)
        for node in self.cluster.nodes:  # they keep the counts, and learn of a disconnect later than the proxy
            wait_until(lambda: not any(node("PUBSUB", query) for query in ("CHANNELS", "SHARDCHANNELS", "NUMPAT")), what="no subscriptions")

    def compare(self, steps, resp="2"):
        """Runs the steps on the proxy and the reference server, and compares every frame.

        A step is (client, command...), or (client, None, n) to read n more frames.
        """
        sides = []
        for port in (self.proxy.port, self.reference.port):
            clients = {}
            seen = []
            if port == self.proxy.port:
                self.wait_no_subscribers()
            for client_name, *command in steps:
                if client_name not in clients:
                    clients[client_name] = harness.Client(port)
                    if resp == "3":
                        clients[client_name].ok("HELLO", "3")
                c = clients[client_name]
                frames = 1
                if command[0] is None:
                    frames = command[1]
                else:
                    c.cmd(*command)
                    if command[0] in ("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE"):
                        frames = max(1, len(command) - 1)
                for _ in range(frames):
                    c.read(10)
                    seen.append((client_name, command, c.raw))
            for c in clients.values():
                c.close()
            sides.append(seen)
        self.assertEqual(sides[0], sides[1])

    def test_replies_and_counts(self):
        for resp in ("2", "3"):
            self.compare([
                ("s", "SUBSCRIBE", "a", "b", "a"), ("s", "PSUBSCRIBE", "a*"), ("s", "SSUBSCRIBE", "x", "y"),
                ("p", "PUBLISH", "a", "one"), ("s", None, 2), ("p", "PUBLISH", "zz", "none"), ("p", "SPUBLISH", "y", "shard"),
                ("s", None, 1), ("s", "UNSUBSCRIBE", "a"), ("p", "PUBLISH", "a", "two"), ("s", None, 1),
                ("s", "PUNSUBSCRIBE", "a*", "nope"), ("p", "PUBLISH", "a", "three"), ("s", "SUNSUBSCRIBE", "x"),
                ("s", "SUNSUBSCRIBE"), ("s", "UNSUBSCRIBE"), ("s", "UNSUBSCRIBE"), ("s", "PUNSUBSCRIBE"), ("s", "GET", "k"),
            ], resp)

    def test_many_subscribers_are_counted(self):
        for resp in ("2", "3"):
            steps = [("s%d" % i, "SUBSCRIBE", "c") for i in range(5)] + [("q%d" % i, "PSUBSCRIBE", "*") for i in range(3)]
            steps += [("p", "PUBLISH", "c", "m")] + [("s%d" % i, None, 1) for i in range(5)]
            steps += [("q%d" % i, None, 1) for i in range(3)]
            steps += [("s0", "UNSUBSCRIBE", "c"), ("p", "PUBLISH", "c", "m"), ("p", "PUBLISH", "", "empty name"),
                      ("p", "PUBSUB", "NUMSUB", "c", "none"), ("p", "PUBSUB", "NUMPAT"), ("p", "PUBSUB", "CHANNELS"),
                      ("p", "PUBSUB", "CHANNELS", "x*"), ("p", "PUBSUB", "SHARDCHANNELS"), ("p", "PUBSUB", "NUMSUB"),
                      ("p", "PUBSUB", "SHARDNUMSUB", "c")]
            self.compare(steps, resp)

    def test_commands_allowed_for_resp2_subscriber(self):
        self.compare([
            ("s", "SUBSCRIBE", "c"), ("s", "PING"), ("s", "PING", "hello"), ("s", "GET", "k"), ("s", "SET", "k"),
            ("s", "SET", "k", "x" * 3000000),
            ("s", "CLIENT", "ID"), ("s", "HELLO", "3"), ("s", "PUBLISH", "c", "x"), ("s", "NOSUCH", "x"), ("s", "MULTI"),
            ("s", "SSUBSCRIBE", "q"), ("s", "UNSUBSCRIBE"), ("s", "GET", "k"), ("s", "SUNSUBSCRIBE"), ("s", "GET", "k"),
            ("s", "SUBSCRIBE", "c"), ("s", "RESET"), ("s", "GET", "k"), ("s", "PUBLISH", "c", "nobody"),
            ("s", "SUBSCRIBE"), ("s", "SUBSCRIBE", "c"), ("s", "QUIT"),
        ])

    def test_resp3_subscriber_can_run_any_command(self):
        self.compare([
            ("s", "SUBSCRIBE", "c"), ("s", "PING"), ("s", "PING", "hello"), ("s", "GET", "k"), ("s", "SET", "k", "v"),
            ("s", "GET", "k"), ("p", "PUBLISH", "c", "x"), ("s", None, 1), ("s", "MULTI"), ("s", "GET", "k"), ("s", "EXEC"),
            ("s", "DEL", "k"), ("s", "UNSUBSCRIBE", "c"),
        ], "3")

    def test_publish_in_transaction_and_script(self):
        self.compare([
            ("s", "SUBSCRIBE", "c"), ("p", "MULTI"), ("p", "SET", "{t}k", "v"), ("p", "PUBLISH", "c", "in multi"),
            ("p", "GET", "{t}k"),
            ("p", "DISCARD"), ("p", "DEL", "{t}k"),
        ])
        c, p = self.subscribe("tx"), self.client()
        p.ok("MULTI"), p.ok("SET", "{t}k", "v"), p.ok("PUBLISH", "tx", "m1")
        p.ok("EXEC")
        self.assertEqual(c.read(10), [b"message", b"tx", b"m1"])
        p.ok("EVAL", "return redis.call('publish', 'tx', ARGV[1])", "0", "m2")
        self.assertEqual(c.read(10), [b"message", b"tx", b"m2"])

    def test_binary_and_large_messages(self):
        for size in (0, 1, 1000, 16383, 16384, 100000, 3000000):
            body = random.Random(size).randbytes(size)
            for resp in (2, 3):
                name = b"bin\r\n\x00$5%d %d" % (resp, size)
                c = self.subscribe(name, resp=resp)
                self.assertEqual(self.client()("PUBLISH", name, body), 1)
                self.assertEqual(flat(c.read(20)), [b"message", name, body])

    def test_long_names(self):
        for size in (70000, 300000):
            name = b"n" * size
            c = self.subscribe(name)
            self.assertEqual(self.client()("PUBLISH", name, "m"), 1)
            self.assertEqual(c.read(20), [b"message", name, b"m"])


class WithoutModule(Base):
    MODULE = False
    DIRECTIVES = {"workers": 2}

    def test_other_proxies_count_once_per_worker(self):
        other, p = self.start_proxy({"workers": 1}), self.client()
        for proxy in (self.proxy,) * 5 + (other,) * 3:
            self.subscribe("plain", proxy=proxy)
        self.subscribe("*ain", command="PSUBSCRIBE")
        self.assertEqual(p("PUBSUB", "NUMSUB", "plain"), [b"plain", 6])
        self.assertEqual(p("PUBSUB", "NUMPAT"), 1)
        self.assertEqual(p("PUBLISH", "plain", "m"), 7)


@pytest.mark.tsan
class Fanout(Base):
    DIRECTIVES = {"workers": 2, "client-output-buffer-limit": ["pubsub", "4mb", "1mb", "60"]}

    def test_order_across_channels(self):
        """A subscriber to many channels receives one publisher's messages in order."""
        names = ["o%d" % i for i in range(20)]
        subs = [self.subscribe(*names, resp=r) for r in (2, 3, 2)]
        p = self.client()
        rng = random.Random(harness.SEED)
        sent = [(rng.choice(names).encode(), b"%d" % i) for i in range(5000)]
        p.send(b"".join(encode("PUBLISH", *m) for m in sent))
        self.assertEqual(p.read_n(len(sent)), [3] * len(sent))
        for c in subs:
            self.assertEqual([tuple(c.read(20)[1:]) for _ in sent], sent)

    def test_one_upstream_subscription(self):
        """Two hundred subscribers to a channel need only one upstream subscription per worker."""
        subs = [self.subscribe("up") for _ in range(200)]
        counts = sum(n("PUBSUB", "NUMSUB", "up")[1] for n in self.cluster.nodes)
        self.assertEqual(counts, 2)
        p = self.client()
        self.assertEqual(p("PUBSUB", "NUMSUB", "up"), [b"up", 200])
        self.assertEqual(p("PUBLISH", "up", "m"), 200)
        for c in subs:
            self.assertEqual(c.read(20), [b"message", b"up", b"m"])
            c.close()
        wait_until(lambda: sum(n("PUBSUB", "NUMSUB", "up")[1] for n in self.cluster.nodes) == 0, what="no subscription left")
        self.assertEqual(p("PUBLISH", "up", "m"), 0)

    def test_counts_remote_subscribers(self):
        """PUBLISH counts subscribers on another proxy and on the node itself."""
        other = self.start_proxy({"workers": 1})
        c = self.subscribe("far", proxy=other)
        mine = self.subscribe("far")
        p = self.client()
        self.assertEqual(p("PUBLISH", "far", "m"), 2)
        for s in (c, mine):
            self.assertEqual(s.read(10), [b"message", b"far", b"m"])
        with self.cluster.owner(0).client() as direct:
            direct("SUBSCRIBE", "far")
            self.assertEqual(p("PUBLISH", "far", "m"), 3)

    def test_counts_cover_all_proxies(self):
        other = self.start_proxy({"workers": 2})
        names = [self.cluster.key(i, "all").encode() for i in range(3)]

        def subscribe(proxy, pattern):
            c = self.subscribe("all", resp=3, proxy=proxy)
            c("PSUBSCRIBE", pattern)
            for name in names[1:]:
                c("SSUBSCRIBE", name)
            return c

        def expected(clients, patterns):
            return [[b"none", 0, b"all", clients], [names[0], 0, names[1], clients, names[2], clients], patterns, 2 * clients, clients]

        def counts(c):
            c.send(encode("PUBSUB", "NUMSUB", "none", "all") + encode("PUBSUB", "SHARDNUMSUB", *names) + encode("PUBSUB", "NUMPAT")
                   + encode("PUBLISH", "all", "m") + encode("SPUBLISH", names[2], "m"))
            return c.read_n(5)

        p = self.client()
        wait_until(lambda: p("PUBSUB", "NUMPAT") == 0, what="earlier subscribers to disconnect")
        for _ in range(3):
            subscribe(self.proxy, "al*")
        remote = [subscribe(other, pattern) for pattern in ("al*", "al*", "*ll", "*ll", "*ll")]  # *ll needs a companion
        with self.start_proxy().client() as fresh, other.client() as far:
            for c in (fresh, far, p):
                self.assertEqual(counts(c), expected(8, 2))
        p.ok("MULTI"), p.ok("PUBLISH", "all", "m"), p.ok("INCR", names[0]), p.ok("PUBLISH", "none", "m")
        self.assertEqual(p("EXEC"), [16, 1, 0])
        p.ok("MULTI"), p.ok("PUBLISH", "all", "m")
        self.assertEqual(p("EXEC"), [16])
        remote[-1].cmd("RESET")
        while remote[-1].read(10) != b"RESET":
            pass
        self.assertEqual(counts(p), expected(7, 2))
        other.kill()
        wait_until(lambda: counts(p) == expected(3, 1), what="the crashed proxy to stop counting")

    def test_transaction_counts_every_proxy_on_every_shard(self):
        other, p = self.start_proxy({"workers": 1}), self.client()
        keys = [self.cluster.key(i, "counter") for i in range(3)]
        for name, command in (("single", "SUBSCRIBE"), ("pair2", "SUBSCRIBE"), ("pair2", "SUBSCRIBE"), ("pa?r*", "PSUBSCRIBE")):
            self.subscribe(name, command=command, proxy=other)
        self.subscribe("pair2")

        def transaction(*reads):
            commands = [("MULTI",), ("PUBLISH", "single", "m"), *(("STRLEN", key) for key in reads), ("PUBLISH", "pair2", "m"), ("EXEC",)]
            return b"".join(encode(*command) for command in commands)

        counts = []
        for key in keys:
            p.send(transaction(key) * 20 + encode("WATCH", key) + transaction(key))
            replies = p.read_n(100)[4::5] + p.read_n(6)[-1:]
            self.assertEqual(replies, replies[:1] * 21)
            counts.append(replies[0])
        self.assertEqual(counts, [[1, 0, 4]] * 3)

        # The transaction runs while the channel's shard is frozen, and its reply does not wait for 'request-timeout'.
        frozen, gone = self.cluster.owner(0), self.client()
        for c in (p, gone):
            c.ok("MULTI"), c.ok("INCR", keys[2]), c.ok("PUBLISH", "pair2", "m")
        frozen.freeze()
        try:
            gone.cmd("EXEC")
            wait_until(lambda: self.client()("GET", keys[2]) == b"1", what="the transaction")
            gone.close()
            self.assertEqual(p("EXEC"), [2, 4])
        finally:
            frozen.thaw()

    def test_counting_uses_one_shard(self):
        p, name = self.client(), self.cluster.key(2, "one")
        for command, shard in (("NUMSUB", 0), ("SHARDNUMSUB", 2)):
            before = [n.calls("pubsub|" + command.lower()) for n in self.cluster.nodes]
            self.assertEqual(p("PUBSUB", command, name), [name.encode(), 0])
            queried = [n for n, calls in zip(self.cluster.nodes, before) if n.calls("pubsub|" + command.lower()) > calls]
            self.assertEqual(queried, [self.cluster.primary_of(shard)])

    def test_counted_client_gets_message_while_subscribing(self):
        """One shard has confirmed a subscription and counts the client, while the other has yet to confirm."""
        names = [self.cluster.key(i, "early") for i in (1, 2)]
        c, p, slow = self.client(), self.client(), self.cluster.primary_of(2)
        with slow.client() as pause:
            pause.ok("CLIENT", "PAUSE", 1000, "ALL")
            c.cmd("SSUBSCRIBE", *names)
            wait_until(lambda: p("SPUBLISH", names[0], "m") == 1, what="the first subscription")
        self.assertEqual([c.read(10)[0] for _ in range(3)], [b"ssubscribe", b"ssubscribe", b"smessage"])

    def test_pushes_between_replies(self):
        """RESP3 messages arrive between replies, never inside one, even while a large reply is being sent."""
        c = self.subscribe("mix", resp=3, proxy=self.start_proxy({"client-output-buffer-limit": ["pubsub", "32mb", "8mb", "60"]}))
        p = self.client()
        big = b"v" * 3000000
        p.ok("SET", "bigmix", big)
        c.send(b"".join(encode("GET", "bigmix") for _ in range(5)))
        sent = 0
        replies, pushes = 0, []
        while replies < 5 or len(pushes) < sent:
            if sent < 200:
                p.ok("PUBLISH", "mix", sent)
                sent += 1
            frame = c.read(20) if replies < 5 or sent == 200 else None
            if isinstance(frame, Push):
                pushes.append(int(frame[2]))
            elif frame is not None:
                self.assertEqual(frame, big)
                replies += 1
        self.assertEqual(pushes, list(range(len(pushes))))

    def test_only_slow_subscriber_is_closed(self):
        slow = self.proxy.client(rcvbuf=4096)
        self.addCleanup(slow.close)
        slow("SUBSCRIBE", "flood")
        fast = self.subscribe("flood")
        p = self.client()
        body = b"x" * 20000
        before = self.proxy.rss_kb()
        got = 0
        for i in range(2000):
            p.ok("PUBLISH", "flood", body)
            self.assertEqual(fast.read(10)[2], body)
            got += 1
        self.assertEqual(got, 2000)
        wait_until(lambda: p("PUBSUB", "NUMSUB", "flood")[1] == 1, what="the slow subscriber to be closed")
        self.assertRegex(self.proxy.log(), "over the hard limit of class 'pubsub'.* raise 'client-output-buffer-limit'")
        if not harness.SANITIZER:
            self.assertLess(self.proxy.rss_kb() - before, 40000)

    def test_publish_is_ordered_after_earlier_write(self):
        """If SET and PUBLISH are pipelined, a subscriber sees the write even when the key's shard is busy."""
        c, other, p = self.subscribe("news"), self.client(), self.client()
        key = self.cluster.key(2, "news")
        spin = "local n = 0 for i = 1, tonumber(ARGV[1]) do n = n + i end return n"
        for i in range(20):
            p.send(encode("EVAL", spin, 1, key, 1000000) + encode("SET", key, i) + encode("PUBLISH", "news", i))
            self.assertEqual(c.read(20)[2], b"%d" % i)
            self.assertEqual(other("GET", key), b"%d" % i)
            self.assertEqual(p.read_n(3)[1:], [b"OK", 1])

    def test_pipelined_subscribe_publish(self):
        c = self.client()
        c.ok("HELLO", "3")
        c.send(encode("GET", "a") + encode("SUBSCRIBE", "own") + encode("PUBLISH", "own", "m") + encode("GET", "b"))
        frames = [c.read(10) for _ in range(5)]
        self.assertIsNone(frames[0])
        self.assertEqual(frames[1], [b"subscribe", b"own", 1])
        self.assertIn(Push([b"message", b"own", b"m"]), frames[2:])
        self.assertEqual([f for f in frames[2:] if not isinstance(f, Push)], [1, None])

    def test_sharded_channels_of_all_shards_on_one_connection(self):
        names = [self.cluster.key(i % 3, "shard", n=i) for i in range(30)]
        c = self.subscribe(*names, command="SSUBSCRIBE")
        p = self.client()
        for name in names:
            self.assertEqual(p("SPUBLISH", name, "m"), 1)
            self.assertEqual(c.read(10), [b"smessage", harness.to_bytes(name), b"m"])
        self.assertEqual(len(p("PUBSUB", "SHARDCHANNELS")), 30)
        self.assertEqual(p("PUBSUB", "SHARDNUMSUB", names[0], names[1]), [names[0].encode(), 1, names[1].encode(), 1])

    def test_churn(self):
        """Counts stay correct under random churn, and no subscription is left on the nodes afterward."""
        rng = random.Random(harness.SEED)
        names = ["churn%d" % i for i in range(5)]
        clients = []
        p = self.client()
        for _ in range(300):
            roll = rng.random()
            if roll < 0.4 or not clients:
                c = self.proxy.client()
                mine = {rng.choice(names)}
                c("SUBSCRIBE", *mine)
                clients.append((c, mine))
            elif roll < 0.6:
                c, _ = clients.pop(rng.randrange(len(clients)))
                c.cmd("UNSUBSCRIBE")
                while c.read(10)[0] != b"unsubscribe":
                    pass
                c.close()
            elif roll < 0.8:
                c, mine = rng.choice(clients)
                name = rng.choice(names)
                c.cmd("SUBSCRIBE", name)
                while c.read(10)[0] != b"subscribe":
                    pass
                mine.add(name)
            else:
                name = rng.choice(names)
                want = sum(name in mine for _, mine in clients)
                self.assertEqual(p("PUBLISH", name, "m"), want)
        for c, _ in clients:
            c.close()
        for name in names:
            wait_until(lambda: p("PUBSUB", "NUMSUB", name) == [name.encode(), 0], what="all subscribers to disconnect")
        wait_until(lambda: not any(n("PUBSUB", "CHANNELS", "churn*") for n in self.cluster.nodes), what="all channels to be unsubscribed")


@pytest.mark.core
class Notifications(Base):
    NODE_CONFIG = {"notify-keyspace-events": "KEA"}

    def events_of(self, c, count):
        return sorted(tuple(flat(c.read(10)))[-2:] for _ in range(count))

    def test_from_every_primary(self):
        for resp in (2, 3):
            keyspace = self.subscribe("__keyspace@0__:*", command="PSUBSCRIBE", resp=resp)
            event = self.subscribe("__keyevent@0__:set", resp=resp)
            everything = self.subscribe("*", command="PSUBSCRIBE", resp=resp)
            p = self.client()
            keys = [self.cluster.key(i) for i in range(3)]
            for key in keys:
                p.ok("SET", key, "1")
            self.assertEqual(self.events_of(keyspace, 3), sorted((("__keyspace@0__:" + k).encode(), b"set") for k in keys))
            self.assertEqual(self.events_of(event, 3), sorted((b"__keyevent@0__:set", k.encode()) for k in keys))
            self.assertEqual(len(self.events_of(everything, 6)), 6)
            # A published message is delivered once, not once per shard.
            p.ok("PUBLISH", "plain", "m")
            self.assertEqual(flat(everything.read(10)), [b"pmessage", b"*", b"plain", b"m"])
            p.ok("PUBLISH", "plain", "end")
            self.assertEqual(flat(everything.read(10)), [b"pmessage", b"*", b"plain", b"end"])
            for c in (keyspace, event, everything):
                c.close()

    def test_expired(self):
        c = self.subscribe("__keyevent@0__:expired")
        p = self.client()
        for i in range(3):
            p.ok("SET", self.cluster.key(i, "gone"), "1", "PX", "20")
        got = {c.read(20)[2] for _ in range(3)}
        self.assertEqual(got, {self.cluster.key(i, "gone").encode() for i in range(3)})


class Failures(Base):
    NODE_TIMEOUT = 1000
    REPLICAS = 1
    DIRECTIVES = {"workers": 2}

    def wait_delivery(self, c, publish, name):
        """Publishes a unique message until the subscriber receives it."""
        mark = "m%d" % random.getrandbits(48)

        def delivered():
            publish(name, mark)
            # The message may be lost, so republish after a deadline even if other messages keep arriving.
            again_at = time.monotonic() + 2 * harness.TIME_SCALE
            try:
                while time.monotonic() < again_at:
                    if flat(c.read(0.5))[-1] == mark.encode():
                        return True
            except OSError:
                pass
            return False

        wait_until(delivered, 30, "a message on %s" % name)

    def test_busy_node_gets_one_subscription(self):
        """The proxy keeps the connection to a node that is busy for longer than the housekeeping interval."""
        primaries = [self.cluster.primary_of(i) for i in range(self.cluster.primaries)]
        for tracking in (False, True):
            with self.start_proxy({"connect-timeout": 30000}).client() as c:
                c.ok("HELLO", 3)
                before = sum(n.calls("psubscribe") + n.calls("client|tracking") for n in primaries)
                sleepers = [n.client() for n in primaries]
                for s in sleepers:
                    self.addCleanup(s.close)
                    s.cmd("DEBUG", "SLEEP", "0.7")
                c.cmd(*(["CLIENT", "TRACKING", "ON", "BCAST"] if tracking else ["PSUBSCRIBE", "busy"]))
                self.assertEqual(c.read(), b"OK" if tracking else [b"psubscribe", b"busy", 1])
                for s in sleepers:
                    self.assertEqual(s.read(), b"OK")
                requests = sum(n.calls("psubscribe") + n.calls("client|tracking") for n in primaries) - before
                self.assertEqual(requests, len(primaries) if tracking else 1)

    def test_counted_subscribers_receive_message(self):
        """While subscribers churn on other workers, every subscription that PUBLISH counts receives the message."""
        publishers = [self.client() for _ in range(3)]
        for i in range(150):
            c = harness.Client(self.proxy.port)
            number = c.ok("CLIENT", "ID")
            c.send(encode("SUBSCRIBE", "counted") + encode("PSUBSCRIBE", "count*"))
            mark, count = b"", 0
            while count < 2:
                for k, p in enumerate(publishers):
                    mark = b"%d-%d" % (i, k)
                    count = p("PUBLISH", "counted", mark)
                    self.assertLessEqual(count, 2)
                    if count == 2:
                        break
            kinds = set()
            while len(kinds) < 2:
                frame = c.read(10)
                if flat(frame)[-1] == mark:
                    kinds.add(frame[0])
            self.assertEqual(publishers[0]("CLIENT", "KILL", "ID", number), 1)
            c.close()

    def test_pubsub_node_crash(self):
        c = self.subscribe("home", resp=3)
        pattern = self.subscribe("hom*", command="PSUBSCRIBE")
        p = self.client()
        old = self.cluster.owner(0)
        old.kill()
        try:
            self.assertEqual([c.read_until_close(), pattern.read_until_close()], [b""] * 2)
            self.cluster.wait_promoted(0, old)
            c, pattern = self.subscribe("home", resp=3), self.subscribe("hom*", command="PSUBSCRIBE")
            self.wait_delivery(c, lambda n, m: p("PUBLISH", n, m), "home")
            self.wait_delivery(pattern, lambda n, m: p("PUBLISH", n, m), "home")
            self.assertEqual(p("PUBLISH", "home", "again"), 2)
            with self.proxy.client() as fresh:
                self.assertEqual(fresh("SUBSCRIBE", "home"), [b"subscribe", b"home", 1])
        finally:
            self.cluster.heal()

    def test_planned_failover(self):
        name = self.cluster.key(1, "planned")
        c = self.subscribe(name, command="SSUBSCRIBE")
        d = self.subscribe("plain")
        p = self.client()
        for shard in (0, 1):
            self.cluster.failover(shard)
        self.wait_delivery(c, lambda n, m: p("SPUBLISH", n, m), name)
        self.wait_delivery(d, lambda n, m: p("PUBLISH", n, m), "plain")
        wait_until(lambda: p("PUBLISH", "plain", "m") == 1, what="the count to be right again")

    def test_slot_migration(self):
        name = self.cluster.key(2, "moves", 4)
        c = self.subscribe(name, command="SSUBSCRIBE", resp=3)
        p = self.client()
        self.cluster.migrate_slot(harness.slot_of(name), self.cluster.primary_of(1))
        self.wait_delivery(c, lambda n, m: p("SPUBLISH", n, m), name)
        self.assertEqual(p("SPUBLISH", name, "m"), 1)

    def test_no_duplicates_across_failover(self):
        c = self.subscribe("once")
        p = self.client()
        stop = []
        sent = [0]

        def publish():
            with self.proxy.client() as mine:
                while not stop:
                    sent[0] += 1
                    mine("PUBLISH", "once", sent[0])
            return sent[0]

        w = harness.Worker(publish)
        self.cluster.failover(0)
        self.wait_delivery(c, lambda n, m: p("PUBLISH", n, m), "once")
        sent_before = sent[0]
        wait_until(lambda: sent[0] > sent_before + 10 or w.error, what="messages after the marker")
        stop.append(1)
        last = w.finish()
        p.ok("PUBLISH", "once", "end")
        got = []
        while True:
            body = c.read(10)[2]
            if body == b"end":
                break
            if not body.startswith(b"m"):
                got.append(int(body))
        self.assertEqual(got, sorted(set(got)))
        self.assertLessEqual(got[-1], last)


SPREAD = {"channels-spread": "yes"}


class Spread:
    """Runs a class with 'channels-spread'."""

    DIRECTIVES = {"workers": 2, **SPREAD}

    def start_proxy(self, directives=None, **kw):
        return super().start_proxy({"channels-spread": self.DIRECTIVES["channels-spread"], **(directives or {})}, **kw)

    @classmethod
    def tearDownClass(cls):
        super().tearDownClass()
        for node in cls.cluster.nodes:
            node("FUNCTION", "DELETE", "keyway_names")


class SpreadMatchesRedis(Spread, MatchesRedis):
    pass


class OneLaneMatchesRedis(Spread, MatchesRedis):
    DIRECTIVES = {"workers": 2, "channels-spread": "one"}


class SpreadNotifications(Spread, Notifications):
    pass


class SpreadFanout(Spread, Base):
    test_counts_cover_all_proxies = Fanout.test_counts_cover_all_proxies
    test_transaction_counts_every_proxy_on_every_shard = Fanout.test_transaction_counts_every_proxy_on_every_shard
    test_publish_is_ordered_after_earlier_write = Fanout.test_publish_is_ordered_after_earlier_write
    test_pipelined_subscribe_publish = Fanout.test_pipelined_subscribe_publish
    test_churn = Fanout.test_churn

    def test_proxy_in_other_mode_exits(self):
        proxy = harness.Proxy(self.cluster, wait=False)
        self.addCleanup(proxy.kill)
        self.assertEqual(proxy.wait(), 1)
        self.assertIn("channels-spread", proxy.log())

    def test_channels_use_all_shards_and_not_the_bus(self):
        names = [b"app%d:news" % i for i in range(60)]
        subscribers = [self.subscribe(*names), self.subscribe("app*", command="PSUBSCRIBE", resp=3)]
        before = [(n.calls("publish"), n.calls("kw.lane")) for n in self.cluster.nodes]
        p = self.client()
        p.ok("SELECT", 3)
        self.assertEqual(p.pipeline([("PUBLISH", name, name * 2) for name in names]), [2] * len(names))
        for c in subscribers:
            self.assertEqual(sorted(tuple(c.read(10)[-2:]) for _ in names), sorted((name, name * 2) for name in names))
        for node, (broadcasts, messages) in zip(self.cluster.nodes, before):
            self.assertEqual(node.calls("publish"), broadcasts)
            self.assertGreater(node.calls("kw.lane"), messages)
        self.assertEqual(p("PUBSUB", "NUMSUB", *names)[1::2], [1] * len(names))

    def test_order(self):
        """Plain messages and those of transactions stay in order across channels with one hash tag or prefix, or none."""
        for prefix, rest in (("{chat}", ":"), ("room:", ""), ("shop.", "."), ("a/", ""), ("b#", ""), ("bare", ""), ("socket.io#/#{", "}#")):
            names = [b"%s%d%s" % (prefix.encode(), i, rest.encode()) for i in range(20)]
            subscribers = [self.subscribe(*names), self.subscribe(prefix + "*", command="PSUBSCRIBE")]
            sent = [(names[i % len(names)], b"%d" % i) for i in range(300)]
            frames = [encode("PUBLISH", *message) for message in sent]
            frames[::3] = [encode("MULTI") + frame + encode("EXEC") for frame in frames[::3]]
            p = self.client()
            p.send(b"".join(frames))
            self.assertEqual(p.read_n(500), [b"OK", b"QUEUED", [2], 2, 2] * 100)
            for c in subscribers:
                self.assertEqual([tuple(c.read(10)[-2:]) for _ in sent], sent)

    def test_direct_clients(self):
        c, p = self.subscribe("direct"), self.client()
        for node in self.cluster.nodes:
            with node.client() as direct:
                direct("SUBSCRIBE", "direct")
                self.assertEqual(p("PUBLISH", "direct", "plain"), 1)
                node("PUBLISH", "direct", "bus")
                self.assertEqual(direct.read(10)[2], b"bus")
                self.assertEqual([c.read(10)[2], c.read(10)[2]], [b"plain", b"bus"])

    def test_carriers_are_hidden(self):
        c, p = self.subscribe("hidden"), self.start_proxy({"slowlog-log-slower-than": 0}).client()
        self.addCleanup(p.close)
        (carrier,) = (name for n in self.cluster.nodes for name in n("PUBSUB", "SHARDCHANNELS", "*hidden"))
        self.assertEqual(p("PUBSUB", "SHARDCHANNELS", "*hidden"), [])
        self.assertError(p("SSUBSCRIBE", carrier), "ERR Keyway reserves")
        self.assertEqual([p("SPUBLISH", "hidden", "shard"), p("SPUBLISH", carrier, "99:short"), p("PUBLISH", "hidden", "m")], [0, 1, 1])
        self.assertEqual(c.read(10), [b"message", b"hidden", b"m"])
        self.assertIn([b"PUBLISH", b"hidden", b"m"], [entry[3] for entry in p("SLOWLOG", "GET")])

    def test_acl(self):
        with self.start_proxy({"user": ["guest", "on", ">secret", "+@all", "&open"]}).client() as p:
            p.ok("AUTH", "guest", "secret")
            self.assertEqual(p("PUBLISH", "open", "m"), 0)
            self.assertError(p("PUBLISH", "closed", "m"), "NOPERM")

    def test_acl_covers_carriers(self):
        """The user's pattern matches the name of the carrier, but not the channel that it carries."""
        c = self.subscribe("secret")
        (carrier,) = (name for n in self.cluster.nodes for name in n("PUBSUB", "SHARDCHANNELS", "*secret"))
        key, forged = carrier[len("keyway:") :], ("SPUBLISH", carrier, "6:secretforged")
        with self.start_proxy({"user": ["guest", "on", ">secret", "+@all", "~*", "&k*"]}).client() as p:
            p.ok("AUTH", "guest", "secret")
            for database in (0, 3):
                p.ok("SELECT", database)
                replies = [p(*forged), p.pipeline([("MULTI",), forged, ("EXEC",)])[2]]
                replies += [p("EVAL", script, 1, key, *forged[1:]) for script in
                            ("return redis.call('SPUBLISH', ARGV[1], ARGV[2])", "return redis.call('SPUBLISH', 'keyway:' .. KEYS[1], ARGV[2])")]
                self.assertEqual([isinstance(reply, harness.ReplyError) for reply in replies], [True] * 4, replies)
        self.assertEqual((self.client()("PUBLISH", "secret", "m"), c.read(10)[2]), (1, b"m"))
