"""
SIGTERM while a node is silent and clients wait there: what has been started is finished, an element that was taken is
delivered or put back, nobody aborts, and what could not be settled in time is said in the log.
"""

import pytest

import harness
from harness import parse_info, wait_until

LONG_NAME = "n" * 100  # a request that is seen in the kernel's queue


@pytest.mark.core
class Shutdown(harness.ProxyTest):
    PRIMARIES = 2

    def setUp(self):
        self.cluster.flush()
        self.node = self.cluster.primary_of(0)
        self.direct = self.node.client()
        self.addCleanup(self.direct.close)
        self.addCleanup(self.thaw)

    def thaw(self):
        self.node.thaw()
        self.node.wait_ready()

    def key(self, name):
        return self.cluster.key(0, name)

    def proxy_of_its_own(self, **directives):
        settings = {"workers": 2}
        settings.update({name.replace("_", "-"): value for name, value in directives.items()})
        proxy = harness.Proxy(self.cluster, settings)
        self.addCleanup(harness.end_process, proxy.proc)
        return proxy

    def block(self, proxy, commands):
        clients = []
        for command in commands:
            c = proxy.client()
            self.addCleanup(c.close)
            c.cmd(*command)
            clients.append(c)
        blocked = lambda: int(parse_info(self.direct.ok("INFO", "clients"))["blocked_clients"])
        wait_until(lambda: blocked() == len(commands), 20, "all to block at the node")
        return clients

    def begin_end(self, proxy):
        """SIGTERM; until the proxy has done what it can without the node."""
        before = self.node.unread_bytes()
        proxy.terminate()
        wait_until(lambda: not proxy.alive() or self.node.unread_bytes() > before, 10, "the proxy to turn to the node")

    def end(self, proxy):
        self.assertEqual(proxy.wait(20), 0, proxy.log()[-3000:])

    def test_an_element_is_delivered_or_stays(self):
        """Every way to take one, pushed just before and just after the signal."""
        proxy = self.proxy_of_its_own()
        ways = {
            "blpop": ("BLPOP", "%s", "0"), "brpop": ("BRPOP", "%s", "100"), "blmpop": ("BLMPOP", "0", "1", "%s", "RIGHT"),
            "blmove": ("BLMOVE", "%s", "%s-to", "LEFT", "LEFT", "0"), "bzpopmin": ("BZPOPMIN", "%s", "0"),
            "xreadgroup": ("XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "%s", ">"),
        }
        names = [(way, self.key("%s-%s" % (way, when))) for way in ways for when in ("before", "after")]
        for way, key in names:
            if way == "xreadgroup":
                self.direct.ok("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
        clients = self.block(proxy, [[w % key if "%s" in w else w for w in ways[way]] for way, key in names])

        def push(when):
            for way, key in names:
                if not key.endswith(when):
                    continue
                if way == "xreadgroup":
                    self.direct.cmd("XADD", key, "*", "f", "element")
                elif way == "bzpopmin":
                    self.direct.cmd("ZADD", key, 1, "element")
                else:
                    self.direct.cmd("RPUSH", key, "element")

        self.node.freeze()
        push("before")
        self.begin_end(proxy)
        push("after")
        self.node.thaw()
        replies = [c.read_until_close(20) for c in clients]
        self.end(proxy)
        self.direct.read_n(len(names))
        for (way, key), reply in zip(names, replies):
            with self.subTest(key=key, reply=reply):
                if way == "xreadgroup":
                    left = 1 - self.direct.ok("XPENDING", key, "g")[0]
                elif way == "bzpopmin":
                    left = self.direct.ok("ZCARD", key)
                else:
                    left = self.direct.ok("LLEN", key)
                self.assertEqual(left + reply.count(b"element"), 1)
                if key.endswith("before"):
                    self.assertEqual(left, 0, "taken before the end began: it is the client's")
                elif left:
                    self.assertEqual(reply, b"", "nothing was taken, and nothing is said")

    def test_what_was_taken_for_who_had_left_goes_back(self):
        proxy = self.proxy_of_its_own()
        keys = [self.key("left%d" % i) for i in range(10)]
        clients = self.block(proxy, [("BLPOP", key, "0") for key in keys])
        self.node.freeze()
        for key in keys:
            self.direct.cmd("RPUSH", key, "a", "b")
        for c in clients:
            c.close()
        self.begin_end(proxy)
        self.node.thaw()
        self.end(proxy)
        self.direct.read_n(len(keys))
        self.assertEqual([self.direct.ok("LRANGE", key, 0, -1) for key in keys], [[b"a", b"b"]] * len(keys))

    def test_what_has_begun_is_finished(self):
        """An EXEC with WATCH before it, a value of which half has come, WAIT."""
        proxy = self.proxy_of_its_own()
        watcher, sender, waiter = [proxy.client() for _ in range(3)]
        watcher.ok("WATCH", self.key("w"))
        watcher.pipeline([("MULTI",), ("INCR", self.key("w"))])
        waiter.ok("SET", self.key("x"), 1)
        value = b"v" * (2 << 20)
        frame = harness.encode("SET", self.key("big"), value)
        sender.send(frame[: len(frame) // 2])
        wait_until(lambda: self.node.calls("exists") > 0, 10, "the value to be on its way")
        self.node.freeze()
        watcher.cmd("EXEC")
        waiter.cmd("WAIT", 1, 0)
        proxy.terminate()
        wait_until(lambda: "for in-flight requests" in proxy.log(), 10, "the end to begin")
        self.node.thaw()
        sender.send(frame[len(frame) // 2 :])
        self.assertEqual(watcher.read(20), [1])
        self.assertEqual(sender.read(20), b"OK")
        self.assertEqual(waiter.read_until_close(20), b"")
        self.end(proxy)
        self.assertEqual(self.direct.ok("STRLEN", self.key("big")), len(value))

    def test_info_waits_for_a_silent_node(self):
        """Workers end one by one while the answer still visits all of them."""
        proxy = self.proxy_of_its_own(workers=4)
        clients = [proxy.client() for _ in range(8)]
        for c in clients:
            c.ok("PING")
        self.node.freeze()
        for c in clients[:2]:
            c.cmd("INFO")
        clients[2].cmd("CONFIG", "GET", "maxclients")
        wait_until(lambda: proxy.alive() and self.node.unread_bytes() > 0, 10, "INFO to wait for the node")
        proxy.terminate()
        for c in clients[:2]:
            self.assertIn(b"redis_version", c.read(20))
        self.assertEqual(clients[2].read(20), [b"maxclients", b"10000"])
        self.end(proxy)

    def test_what_could_not_be_settled_is_said(self):
        proxy = self.proxy_of_its_own(shutdown_timeout=1, request_timeout=60000)
        stays, leaves = self.block(proxy, [("BLPOP", self.key("s"), "0"), ("BLPOP", self.key("l"), "0")])
        asks = proxy.client()
        self.node.freeze()
        asks.cmd("GET", self.key(LONG_NAME))
        leaves.close()
        self.begin_end(proxy)
        self.end(proxy)
        self.assertEqual((stays.read_until_close(), asks.read_until_close()), (b"", b""))
        log = proxy.log()
        self.assertIn("Received SIGTERM. Waiting up to 1s", log)
        self.assertRegex(log, "Shutdown timed out with [12] unanswered requests? from [12] client")
        self.assertRegex(log, "Shutdown timed out with .* blocking command.* elements already popped")
