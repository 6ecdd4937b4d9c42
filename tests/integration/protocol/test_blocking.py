"""Blocking commands through the proxy.

Replies match a standalone Redis, thousands of blocked clients do not slow others, and disconnects lose no elements.
Blocked clients transparently follow a failover or slot migration.
"""

import itertools
import socket
import time

import pytest

import harness
from harness import encode, parse_info, wait_until


class Base(harness.ProxyTest):
    def wait_blocked(self, count):
        wait_until(lambda: int(self.proxy.info("clients")["blocked_clients"]) == count, what="%d blocked clients" % count)

    def wait_blocked_on_node(self, key, count):
        """Waits until the key's node has `count` blocked clients."""
        node = self.cluster.owner(harness.slot_of(key))
        wait_until(lambda: int(parse_info(node("INFO", "clients"))["blocked_clients"]) == count, what="%d blocked clients on the node" % count)


@pytest.mark.core
class MatchesRedis(harness.ReferenceTest, Base):
    DIRECTIVES = {"workers": 2}

    def test_replies_match_redis(self):
        """Compares raw replies when each command is woken, times out, and is served immediately."""
        cases = [
            (("BLPOP", "{b}l", "30"), ("RPUSH", "{b}l", "x")),
            (("BRPOP", "{b}l", "{b}m", "30"), ("RPUSH", "{b}m", "x", "y")),
            (("BRPOPLPUSH", "{b}l", "{b}to", "30"), ("RPUSH", "{b}l", "x")),
            (("BLMOVE", "{b}l", "{b}to", "LEFT", "RIGHT", "30"), ("RPUSH", "{b}l", "x", "y")),
            (("BLMPOP", "30", "2", "{b}l", "{b}m", "LEFT", "COUNT", "2"), ("RPUSH", "{b}m", "x", "y", "z")),
            (("BZPOPMIN", "{b}z", "30"), ("ZADD", "{b}z", "1.5", "m", "2", "n")),
            (("BZPOPMAX", "{b}z", "30"), ("ZADD", "{b}z", "1.5", "m", "2", "n")),
            (("BZMPOP", "30", "1", "{b}z", "MAX", "COUNT", "5"), ("ZADD", "{b}z", "1.5", "m", "inf", "n")),
            (("XREAD", "BLOCK", "30000", "STREAMS", "{b}s", "$"), ("XADD", "{b}s", "5-1", "f", "v")),
            (("XREADGROUP", "GROUP", "g", "c", "BLOCK", "30000", "STREAMS", "{b}s", ">"), ("XADD", "{b}s", "6-1", "f", "v")),
        ]
        for resp in ("2", "3"):
            for command, wake in cases:
                with self.subTest(command=command, resp=resp):
                    sides = []
                    for port in (self.proxy.port, self.reference.port):
                        with harness.Client(port) as c, harness.Client(port) as other:
                            other.ok("FLUSHALL")
                            other.ok("XGROUP", "CREATE", "{b}s", "g", "$", "MKSTREAM")
                            c.ok("HELLO", resp)
                            seen = []
                            c.cmd(*command)
                            wait_until(lambda: b"flags=b" in other.ok("CLIENT", "LIST"), what="the client to block")
                            if port == self.proxy.port:
                                self.wait_blocked_on_node("{b}s", 1)
                            other.ok(*wake)
                            c.read(10)
                            seen.append(c.raw)
                            short = [{"30": "0.01", "30000": "10"}.get(w, w) for w in command]
                            other.ok("FLUSHALL")
                            other.ok("XGROUP", "CREATE", "{b}s", "g", "$", "MKSTREAM")
                            c(*short)
                            seen.append(c.raw)
                            if command[0] not in ("XREAD",):
                                other.ok(*wake)
                                c(*command)
                                seen.append(c.raw)
                            sides.append(seen)
                    self.assertEqual(sides[0], sides[1])

    def block_consumer(self, server, node, key):
        client = server.client()
        self.addCleanup(client.close)
        client.ok("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
        client.cmd("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", key, ">")
        wait_until(lambda: node.info("clients")["blocked_clients"] == "1", what="the consumer to block")
        return client

    def test_consumer_of_a_deleted_stream_gets_the_error_of_redis(self):
        for command in (("DEL", "deleted"), ("SET", "replaced", "v"), ("XGROUP", "DESTROY", "kept", "g")):
            key = command[2] if command[0] == "XGROUP" else command[1]
            consumer = self.block_consumer(self.proxy, self.cluster.owner(harness.slot_of(key)), key)
            expected = self.block_consumer(self.reference, self.reference, key)
            self.client().ok(*command)
            self.reference(*command)
            self.assertEqual(consumer.read(), expected.read())

    def test_consumer_follows_its_stream_to_another_shard(self):
        key = self.cluster.key(0, "stream", 50)
        source, target = self.cluster.primary_of(0), self.cluster.primary_of(1)
        consumer = self.block_consumer(self.proxy, source, key)
        self.cluster.migrate_slot(harness.slot_of(key), target)
        self.client().ok("XADD", key, "1-0", "f", "v")
        self.assertEqual(consumer.read(), [[key.encode(), [[b"1-0", [b"f", b"v"]]]]])

    def test_waiters_are_served_in_order(self):
        for port in (self.proxy.port, self.reference.port):
            waiters = []
            with harness.Client(port) as p:
                for i in range(5):
                    c = harness.Client(port)
                    c.cmd("BLPOP", "{fair}l", "20")
                    wait_until(lambda: p.ok("CLIENT", "LIST").count(b"flags=b") == i + 1, what="the client to block")
                    # Each waiter has a dedicated connection, so the order is the order of arrival at the node.
                    self.wait_blocked_on_node("{fair}l", i + 1) if port == self.proxy.port else None
                    waiters.append(c)
                p.ok("RPUSH", "{fair}l", *range(5))
                self.assertEqual([c.read(10) for c in waiters], [[b"{fair}l", b"%d" % i] for i in range(5)])
            for c in waiters:
                c.close()

    def test_blocking_commands_in_pipeline(self):
        commands = [("SET", "{p}k", "1"), ("BLPOP", "{p}l", "0.01"), ("INCR", "{p}k"), ("RPUSH", "{p}l", "a"),
                    ("BLPOP", "{p}l", "1"), ("INCR", "{p}k"), ("BLPOP", "{p}l", "x"), ("BLPOP", "{p}l", "-1"), ("GET", "{p}k")]
        sides = [harness.Client(port).pipeline(commands) for port in (self.proxy.port, self.reference.port)]
        self.assertEqual(sides[0], sides[1])


class Disconnects(Base):
    DIRECTIVES = {"workers": 2}

    def test_disconnect_loses_no_element(self):
        """For each kind of blocking pop, the client disconnects just as an element arrives."""
        p = self.client()
        kinds = [
            ("BLPOP", "{left}%d", "0"), ("BRPOP", "{left}%d", "0"), ("BLMPOP", "0", "1", "{left}%d", "RIGHT", "COUNT", "2"),
            ("BZPOPMIN", "{left}%d", "0"), ("BZMPOP", "0", "1", "{left}%d", "MAX", "COUNT", "2"),
        ]
        for i in range(150):
            kind = kinds[i % len(kinds)]
            key = "{left}%d" % i
            c = self.proxy.client()
            if i % 2:
                c.ok("HELLO", "3")
            c.cmd(*[w % i if "%d" in w else w for w in kind])
            self.wait_blocked(1)
            zset = kind[0].startswith("BZ")
            c.close()
            if zset:
                p.ok("ZADD", key, "1.5", "a", "2.5", "b")
                want, read = [b"a", b"1.5", b"b", b"2.5"], lambda: p("ZRANGE", key, 0, -1, "WITHSCORES")
            else:
                p.ok("RPUSH", key, "a", "b", "c")
                want, read = [b"a", b"b", b"c"], lambda: p("LRANGE", key, 0, -1)
            wait_until(lambda: read() == want, what="%r to be restored: %r" % (kind, read()))

    def test_disconnect_after_long_wait_loses_no_element(self):
        """The client blocks for longer than request-timeout, and the node is busy when it disconnects."""
        proxy = self.start_proxy({"request-timeout": 3000})
        node = self.cluster.primary_of(0)
        key = self.cluster.key(0, "long")
        leaver, pusher = proxy.client(), node.client()
        self.addCleanup(pusher.close)
        pusher.ok("PING")  # connect first, so that the node sees the push before the disconnect
        start = time.monotonic()
        leaver.cmd("BLPOP", key, 0)
        wait_until(lambda: node.info("clients")["blocked_clients"] == "1", 10, "the client to block")
        wait_until(lambda: time.monotonic() > start + 6.5, 10 + 6.5, "more than twice request-timeout to pass")
        node.freeze()  # An element that the node pops before the client has closed counts as delivered.
        self.addCleanup(node.thaw)
        pusher.cmd("RPUSH", key, "kept")
        leaver.close()
        closed = time.monotonic()
        wait_until(lambda: time.monotonic() > closed + 0.6, what="the proxy to check its timeouts")
        node.thaw()
        self.assertEqual(pusher.read(), 1)
        wait_until(lambda: node("LRANGE", key, 0, -1) == [b"kept"], 10, "the element to be requeued")

    def half_closed(self, data, count):
        """Sends data and half-closes, like `printf ... | nc`. Returns exactly `count` replies."""
        with self.proxy.client() as c:
            c.send(data)
            c.sock.shutdown(socket.SHUT_WR)
            replies = c.read_n(count)
            self.assertEqual(c.read_until_close(20), b"")
            return replies

    def test_half_close_receives_available_element(self):
        """As in Redis, a half-closed client still pops an element that is already available."""
        p, key = self.client(), "{half}q"
        big = b"x" * 1000000
        p.ok("XADD", "{half}x", "1-1", "f", "v")
        for push, take, want in (
            (("RPUSH", key, "a"), ("BLPOP", key, 0), [key.encode(), b"a"]),
            (("RPUSH", key, big), ("BRPOP", key, 0), [key.encode(), big]),
            (("RPUSH", key, "a"), ("BLMPOP", 0, 1, key, "LEFT"), [key.encode(), [b"a"]]),
            (("RPUSH", key, "a"), ("BLMOVE", key, key + "2", "LEFT", "LEFT", 0), b"a"),
            (("ZADD", key, 1, "a"), ("BZPOPMIN", key, 0), [key.encode(), b"a", b"1"]),
            (("EXISTS", key), ("XREAD", "BLOCK", 0, "STREAMS", "{half}x", 0), [[b"{half}x", [[b"1-1", [b"f", b"v"]]]]]),
        ):
            for with_push in (False, True):
                with self.subTest(take=take, with_push=with_push):
                    if not with_push:
                        p.ok(*push)
                    data = (encode(*push) if with_push else b"") + encode(*take) + encode("PING")
                    self.assertEqual(self.half_closed(data, 2 + with_push)[-2:], [want, b"PONG"])
                    self.assertEqual(p("EXISTS", key), 0)
        self.half_closed(encode("BLPOP", key, 0) + encode("SET", key, "behind"), 0)
        self.assertEqual(p("EXISTS", key), 0)

    def test_immediate_close_loses_no_element(self):
        """The client closes right after sending its command. Standalone Redis would lose the element."""
        p = self.client()
        for i in range(60):
            p.ok("RPUSH", "{gone}%d" % i, "a", "b")
        # Stop the proxy so that it sees the command and the close together. Otherwise it could deliver the element
        # first.
        with self.proxy.frozen():
            for i in range(60):
                key = "{gone}%d" % i
                with self.proxy.client() as c:
                    c.send(encode("BLMPOP", 0, 1, key, "RIGHT", "COUNT", 2) if i % 2 else encode("BLPOP", key, 0))
        wait_until(lambda: parse_info(p("INFO", "clients"))["connected_clients"] == "1", 10, "the clients to disconnect")
        wait_until(lambda: all(p("LRANGE", "{gone}%d" % i, 0, -1) == [b"a", b"b"] for i in range(60)), what="all elements")

    def test_no_element_lost_under_client_churn(self):
        """While consumers connect and disconnect, every element is either popped once or still in the list."""
        p = self.client()
        taken = []
        for i in range(200):
            c = self.proxy.client()
            c.cmd("BLPOP", "{many}l", "0")
            if i % 3 == 0:
                c.close()
                continue
            p.ok("RPUSH", "{many}l", i)
            taken.append(int(c.read(20)[1]))
            c.close()
        self.wait_blocked(0)
        left = wait_until(lambda: p("LLEN", "{many}l") + len(taken) == sum(i % 3 != 0 for i in range(200)) or None)
        self.assertTrue(left)
        self.assertEqual(len(set(taken)), len(taken))

    def test_thousands_of_blocked_clients(self):
        """Blocked clients do not slow other clients."""
        count = 300 if harness.SANITIZER else 2000
        p = self.client()

        keys = itertools.cycle("{fast}%d" % i for i in range(500))

        def cpu_per_set():
            return self.proxy.cpu_per_call(lambda: p.ok("SET", next(keys), "v"), 500)

        before = cpu_per_set()
        clients = [self.proxy.client() for _ in range(count)]
        for i, c in enumerate(clients):
            c.cmd("BLPOP", "{w%d}l" % (i % 100), "0")
        self.wait_blocked(count)
        after = cpu_per_set()
        self.assertLess(after, before * 4 + 0.001)
        for i in range(100):
            p.ok("RPUSH", "{w%d}l" % i, *range(count // 100))
        for c in clients:
            c.read(30)
            c.close()
        self.wait_blocked(0)


@pytest.mark.asan
class TopologyChanges(Base):
    NODE_TIMEOUT = 1000
    REPLICAS = 1
    DIRECTIVES = {"workers": 2, "request-timeout": 30000}  # long enough to wait for a new primary

    def wait_on(self, *commands):
        clients = []
        for command in commands:
            c = self.client()
            c.cmd(*command)
            clients.append(c)
        self.wait_blocked(len(commands))
        return clients

    def commands(self, shard, timeout="100"):
        key = lambda name: self.cluster.key(shard, name)
        return [("BLPOP", key("l"), timeout), ("BLMOVE", key("m"), key("to"), "LEFT", "LEFT", timeout),
                ("BZPOPMIN", key("z"), timeout), ("XREAD", "BLOCK", str(int(float(timeout) * 1000)), "STREAMS", key("s"), "$")]

    def wake(self, shard, clients):
        p = self.client()
        key = lambda name: self.cluster.key(shard, name)
        # Wait until the clients are blocked on the new owner before waking them.
        node = self.cluster.owner(harness.slot_of(key("l")))
        wait_until(lambda: int(parse_info(node("INFO", "clients"))["blocked_clients"]) == len(clients), 30, "all clients to block on the new owner")
        p.ok("RPUSH", key("l"), "a"), p.ok("RPUSH", key("m"), "b"), p.ok("ZADD", key("z"), 1, "c"), p.ok("XADD", key("s"), "*", "f", "d")
        replies = [c.read(20) for c in clients]
        self.assertEqual(replies[:3], [[key("l").encode(), b"a"], b"b", [key("z").encode(), b"c", b"1"]])
        self.assertEqual(replies[3][0][1][0][1], [b"f", b"d"])

    def test_primary_crash(self):
        clients = self.wait_on(*self.commands(0))
        old = self.cluster.primary_of(0)
        old.kill()
        try:
            self.cluster.wait_promoted(0, old)
            self.wake(0, clients)
        finally:
            self.cluster.heal()

    def test_primary_freeze(self):
        clients = self.wait_on(*self.commands(2))
        old = self.cluster.primary_of(2)
        old.freeze()
        try:
            self.cluster.wait_promoted(2, old)
            self.wake(2, clients)
        finally:
            self.cluster.heal()

    def test_planned_failover(self):
        clients = self.wait_on(*self.commands(1))
        self.cluster.failover(1)
        self.wake(1, clients)

    def test_slot_migration(self):
        clients = self.wait_on(*self.commands(1))
        self.cluster.migrate_slot(harness.slot_of(self.cluster.key(1)), self.cluster.primary_of(2))
        self.wake(1, clients)
        self.cluster.migrate_slot(harness.slot_of(self.cluster.key(1)), self.cluster.primary_of(1))

    def test_timeout_continues_across_failover(self):
        """The command is resent with the remaining timeout, not the original one."""
        timeout = 600
        clients = self.wait_on(*self.commands(0, str(timeout)))
        time.sleep(1)  # uses up at least this much of the timeout
        (replica,) = self.cluster.replicas_of(self.cluster.primary_of(0))
        left = {}
        with replica.client() as monitor:
            monitor.ok("MONITOR")
            self.cluster.failover(0)
            self.wake(0, clients)
            while len(left) < len(clients):
                name, *args = monitor.read().decode().split('"')[1::2]
                if name.upper() == "XREAD" and "BLOCK" in args:
                    left["XREAD"] = int(args[args.index("BLOCK") + 1]) / 1000
                elif name.upper() in ("BLPOP", "BLMOVE", "BZPOPMIN"):
                    left[name] = float(args[-1])
        for name, seconds in left.items():
            self.assertTrue(timeout / 2 < seconds < timeout - 0.9, "%s was resent with a timeout of %g s" % (name, seconds))
