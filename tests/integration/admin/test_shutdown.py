"""Graceful shutdown while clients wait on an unresponsive node.

In-flight requests complete, popped elements are delivered or requeued, and the proxy exits cleanly. Work that is still
pending at the timeout is logged.
"""

import pytest

import harness
from harness import parse_info, wait_until

LONG_NAME = "n" * 100  # makes the request visible in the kernel's receive queue


@pytest.mark.core
@pytest.mark.ci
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

    def new_proxy(self, **directives):
        settings = {"workers": 2}
        settings.update({name.replace("_", "-"): value for name, value in directives.items()})
        proxy = harness.Proxy(self.cluster, settings)
        self.addCleanup(harness.stop_process, proxy.proc)
        return proxy

    def block(self, proxy, commands):
        clients = []
        for command in commands:
            c = proxy.client()
            self.addCleanup(c.close)
            c.cmd(*command)
            clients.append(c)
        blocked = lambda: int(parse_info(self.direct.ok("INFO", "clients"))["blocked_clients"])
        wait_until(lambda: blocked() == len(commands), 20, "all clients to block on the node")
        return clients

    def begin_shutdown(self, proxy):
        """Sends SIGTERM and waits until the proxy has exited or is waiting for the node."""
        before = self.node.unread_bytes()
        proxy.terminate()
        wait_until(lambda: not proxy.alive() or self.node.unread_bytes() > before, 10, "the proxy to contact the node")

    def assert_clean_exit(self, proxy):
        self.assertEqual(proxy.wait(20), 0, proxy.log()[-3000:])

    def test_element_is_delivered_or_kept(self):
        """Covers every blocking pop, with the element pushed just before and just after the signal."""
        proxy = self.new_proxy()
        pops = {
            "blpop": ("BLPOP", "%s", "0"), "brpop": ("BRPOP", "%s", "100"), "blmpop": ("BLMPOP", "0", "1", "%s", "RIGHT"),
            "blmove": ("BLMOVE", "%s", "%s-to", "LEFT", "LEFT", "0"), "bzpopmin": ("BZPOPMIN", "%s", "0"),
            "xreadgroup": ("XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "%s", ">"),
        }
        names = [(pop, self.key("%s-%s" % (pop, when))) for pop in pops for when in ("before", "after")]
        for pop, key in names:
            if pop == "xreadgroup":
                self.direct.ok("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
        clients = self.block(proxy, [[w % key if "%s" in w else w for w in pops[pop]] for pop, key in names])

        def pushes(when):
            adds = {"xreadgroup": ("XADD", "*", "f"), "bzpopmin": ("ZADD", 1)}
            commands = [(adds.get(pop, ("RPUSH",)), key) for pop, key in names if key.endswith(when)]
            return b"".join(harness.encode(name, key, *args, "element") for (name, *args), key in commands)

        # The node runs the commands that it has read before those of any other connection.
        self.direct.send(harness.encode("DEBUG", "SLEEP", 0.5) + pushes("before"))
        wait_until(lambda: self.node.unread_bytes() < len(pushes("before")), 10, "the node to read the pushes")
        self.node.freeze()
        self.begin_shutdown(proxy)
        self.direct.send(pushes("after"))
        self.node.thaw()
        replies = [c.read_until_close(20) for c in clients]
        self.assert_clean_exit(proxy)
        self.direct.read_n(1 + len(names))
        for (pop, key), reply in zip(names, replies):
            with self.subTest(key=key, reply=reply):
                if pop == "xreadgroup":
                    left = 1 - self.direct.ok("XPENDING", key, "g")[0]
                elif pop == "bzpopmin":
                    left = self.direct.ok("ZCARD", key)
                else:
                    left = self.direct.ok("LLEN", key)
                self.assertEqual(left + reply.count(b"element"), 1)
                if key.endswith("before"):
                    self.assertEqual(left, 0, "an element popped before shutdown must be delivered")
                elif left:
                    self.assertEqual(reply, b"", "nothing was popped, so there must be no reply")

    def test_requeues_elements_of_disconnected_clients(self):
        proxy = self.new_proxy()
        keys = [self.key("left%d" % i) for i in range(10)]
        clients = self.block(proxy, [("BLPOP", key, "0") for key in keys])
        self.node.freeze()
        for key in keys:
            self.direct.cmd("RPUSH", key, "a", "b")
        for c in clients:
            c.close()
        self.begin_shutdown(proxy)
        self.node.thaw()
        self.assert_clean_exit(proxy)
        self.direct.read_n(len(keys))
        self.assertEqual([self.direct.ok("LRANGE", key, 0, -1) for key in keys], [[b"a", b"b"]] * len(keys))

    def test_in_flight_requests_complete(self):
        """Covers EXEC after WATCH, a partially received value, and WAIT."""
        proxy = self.new_proxy()
        watcher, sender, waiter = [proxy.client() for _ in range(3)]
        watcher.ok("WATCH", self.key("w"))
        watcher.pipeline([("MULTI",), ("INCR", self.key("w"))])
        waiter.ok("SET", self.key("x"), 1)
        value = b"v" * (2 << 20)
        frame = harness.encode("SET", self.key("big"), value)
        sender.send(frame[: len(frame) // 2])
        wait_until(lambda: self.node.calls("exists") > 0, 10, "the value to be in flight")
        self.node.freeze()
        watcher.cmd("EXEC")
        waiter.cmd("WAIT", 1, 0)
        proxy.terminate()
        wait_until(lambda: "for in-flight requests" in proxy.log(), 10, "shutdown to begin")
        self.node.thaw()
        sender.send(frame[len(frame) // 2 :])
        self.assertEqual(watcher.read(20), [1])
        self.assertEqual(sender.read(20), b"OK")
        self.assertEqual(waiter.read_until_close(20), b"")
        self.assert_clean_exit(proxy)
        self.assertEqual(self.direct.ok("STRLEN", self.key("big")), len(value))

    def test_info_completes_with_unresponsive_node(self):
        """Workers exit one by one while the command still has to collect data from each of them."""
        proxy = self.new_proxy(workers=4)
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
        self.assert_clean_exit(proxy)

    def test_logs_pending_work_at_timeout(self):
        proxy = self.new_proxy(shutdown_timeout=1, request_timeout=60000)
        stays, leaves = self.block(proxy, [("BLPOP", self.key("s"), "0"), ("BLPOP", self.key("l"), "0")])
        reader = proxy.client()
        self.node.freeze()
        reader.cmd("GET", self.key(LONG_NAME))
        leaves.close()
        self.begin_shutdown(proxy)
        self.assert_clean_exit(proxy)
        self.assertEqual((stays.read_until_close(), reader.read_until_close()), (b"", b""))
        log = proxy.log()
        self.assertIn("Received SIGTERM. Waiting up to 1s", log)
        self.assertRegex(log, "Shutdown timed out with [12] unanswered requests? from [12] client")
        self.assertRegex(log, "Shutdown timed out with .* blocking command.* elements already popped")
