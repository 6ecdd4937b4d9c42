"""CLIENT LIST, KILL, UNBLOCK, PAUSE and TRACKING cover the clients of all proxies, and never claim to have reached one
that is down.
"""

import contextlib
import re
import select
import signal
import time

import pytest

import harness
import restart_harness
from harness import ConnectionClosed, wait_until
from meta_harness import SECRET, MetaCluster, pairs


def listed_ids(client, *command):
    return [int(n) for n in re.findall(rb"^id=(\d+) ", client.ok(*(command or ("CLIENT", "LIST"))), re.M)]


class TwoProxies(harness.ProxyTest):
    """`admin` is a client of the first proxy. The proxies require a password, which they never send to each other."""

    META_NODES = 1

    @classmethod
    def setUpClass(cls):
        cls.meta = MetaCluster(cls.META_NODES)
        cls.addClassCleanup(cls.meta.close)
        cls.DIRECTIVES = {"workers": 2, "requirepass": "word", "meta-secret": SECRET, "meta-nodes": cls.meta.addresses()}
        super().setUpClass()
        cls.second = harness.Proxy(cls.cluster, cls.DIRECTIVES)
        cls.addClassCleanup(cls.second.stop)

    def setUp(self):
        self.admin = self.connect(self.proxy)

    def connect(self, proxy, **kw):
        c = proxy.client(**kw)
        self.addCleanup(c.close)
        c.id = c.ok("CLIENT", "ID")
        return c

    def assert_closed(self, client):
        self.assertRaises((ConnectionClosed, ConnectionError), client, "PING")

    def redirect(self, proxy, *options):
        """Returns a tracking client of the first proxy, and the client of `proxy` that gets its invalidations."""
        tracker, listener = self.connect(self.proxy), self.connect(proxy)
        listener.ok("SUBSCRIBE", "__redis__:invalidate")
        tracker.ok("CLIENT", "TRACKING", "ON", "REDIRECT", listener.id, *options)
        return tracker, listener

    def wait_blocked(self, client):
        wait_until(lambda: b" flags=b " in self.admin.ok("CLIENT", "LIST", "ID", client.id), what="the client to block")


@pytest.mark.asan
@pytest.mark.tsan
class Commands(TwoProxies):
    def test_list(self):
        here, there = self.connect(self.proxy), self.connect(self.second)
        self.assertLess(max(here.id, there.id), 2**53)
        self.assertLessEqual({self.admin.id, here.id, there.id}, set(listed_ids(self.admin)))
        ids = listed_ids(there)
        self.assertEqual(ids, sorted(set(ids)))
        self.assertEqual(listed_ids(self.admin, "CLIENT", "LIST", "ID", there.id, 7, here.id), [there.id, here.id])
        there.ok("SUBSCRIBE", "news")
        self.assertEqual(listed_ids(self.admin, "CLIENT", "LIST", "TYPE", "pubsub"), [there.id])
        self.assertEqual(listed_ids(self.admin, "KEYWAY", "CLIENTS", "ID", there.id, here.id), [here.id])

    def test_list_larger_than_one_metadata_request(self):
        clients = [self.connect(self.second) for _ in range(100)]
        for c in clients:
            c.ok("CLIENT", "SETNAME", "n" * 15000)
        self.assertEqual(self.admin.ok("CLIENT", "LIST").count(b" name=%s " % (b"n" * 15000)), len(clients))

    def test_concurrent_commands(self):
        there = self.connect(self.second)
        callers = [self.connect(proxy) for proxy in (self.proxy, self.second) * 10]
        for c in callers:
            c.cmd("CLIENT", "LIST", "ID", self.admin.id, there.id)
        self.assertEqual([c.read().count(b"\n") for c in callers], [2] * len(callers))

    def test_kill(self):
        by_id, by_address = self.connect(self.second), self.connect(self.second)
        self.assertEqual(self.admin("CLIENT", "KILL", "ID", by_id.id), 1)
        self.assertEqual(self.admin("CLIENT", "KILL", "ID", by_id.id), 0)
        address = "%s:%d" % by_address.sock.getsockname()
        self.assertEqual(self.admin("CLIENT", "KILL", address), b"OK")
        self.assertError(self.admin("CLIENT", "KILL", address), "ERR No such client")
        self.assert_closed(by_id)
        self.assert_closed(by_address)

    def test_kill_waits_until_the_node_has_dropped_a_subscriber(self):
        subscriber = self.connect(self.proxy)
        subscriber.ok("SUBSCRIBE", "killed")
        try:
            for node in self.cluster.nodes:
                node.freeze()
            self.admin.cmd("CLIENT", "KILL", "ID", subscriber.id)
            self.assertRaises(ConnectionClosed, subscriber.read)
            self.assertEqual(select.select([self.admin.sock], [], [], 0.3)[0], [])
        finally:
            for node in self.cluster.nodes:
                node.thaw()
        self.assertEqual(self.admin.read(), 1)
        self.assertEqual([node("PUBSUB", "NUMSUB", "killed")[1] for node in self.cluster.nodes], [0] * len(self.cluster.nodes))

    def test_kill_user(self):
        self.admin.ok("ACL", "SETUSER", "ann", "on", ">secret", "+@connection", "-@dangerous")
        self.addCleanup(self.admin.ok, "ACL", "DELUSER", "ann")
        clients = [self.connect(proxy) for proxy in (self.proxy, self.second, self.second)]
        wait_until(lambda: all(b"ann" in c.ok("ACL", "USERS") for c in clients), what="the user to reach every worker")
        for c in clients:
            c.ok("AUTH", "ann", "secret")
        self.assertError(clients[1]("CLIENT", "KILL", "ID", self.admin.id), "NOPERM")
        self.assertEqual(self.admin("CLIENT", "KILL", "USER", "ann"), 3)
        for c in clients:
            self.assert_closed(c)

    def test_unblock(self):
        there = self.connect(self.second)
        self.assertEqual(self.admin("CLIENT", "UNBLOCK", there.id), 0)
        for how, reply in (("TIMEOUT", None), ("ERROR", harness.ReplyError("UNBLOCKED client unblocked via CLIENT UNBLOCK"))):
            there.cmd("BLPOP", "empty", 0)
            wait_until(lambda how=how: self.admin.ok("CLIENT", "UNBLOCK", there.id, how) == 1, what="the client to be unblocked")
            self.assertEqual(there.read(), reply)

    def test_pause(self):
        there = self.connect(self.second)
        self.admin.ok("CLIENT", "PAUSE", 600000, "WRITE")
        self.addCleanup(self.admin.ok, "CLIENT", "UNPAUSE")
        there.cmd("SET", "paused", 1)
        self.wait_blocked(there)
        self.assertIsNone(self.admin("GET", "paused"))
        self.admin.ok("CLIENT", "UNPAUSE")
        self.assertEqual(there.read(), b"OK")

    def test_tracking_redirects_to_another_proxy(self):
        (tracker, listener), (other, bystander) = self.redirect(self.second), self.redirect(self.second, "BCAST", "PREFIX", "all:")
        self.assertEqual(tracker("CLIENT", "GETREDIR"), listener.id)
        keys = [b"cached:%d" % n for n in range(200)]
        tracker.pipeline([("GET", key) for key in keys])
        self.admin.pipeline([("SET", key, 1) for key in (*keys, "all:1")])
        self.assertCountEqual([listener.read()[2] for _ in keys], [[key] for key in keys])
        self.assertEqual(bystander.read(), [b"message", b"__redis__:invalidate", [b"all:1"]])
        self.assertError(other("CLIENT", "TRACKING", "ON", "REDIRECT", listener.id + 1000), "ERR The client ID you want redirect to")

    def test_oversized_invalidation_becomes_a_flush(self):
        _, listener = self.redirect(self.second, "BCAST", "PREFIX", "long:")
        self.admin.ok("SET", "long:" + "x" * 1100000, 1)
        self.assertIsNone(listener.read()[2])
        self.admin.ok("SET", "long:short", 1)
        self.assertEqual(listener.read()[2], [b"long:short"])

    def test_redirect_target_disconnects(self):
        tracker, listener = self.redirect(self.second)
        tracker.pipeline([("HELLO", 3), ("GET", "orphan")])
        self.assertEqual(self.admin("CLIENT", "KILL", "ID", listener.id), 1)
        self.admin.ok("SET", "orphan", 1)
        self.assertEqual(tracker.read(), [b"tracking-redir-broken", listener.id])

    def test_tracking_never_redirects_to_another_client(self):
        """Both proxies are new, so they would assign the same IDs if each counted from 1. No metadata service is needed."""
        tracker, listener = (self.connect(self.start_lone_proxy({"workers": 1})) for _ in range(2))
        self.assertError(tracker("CLIENT", "TRACKING", "ON", "REDIRECT", listener.id), "ERR The client ID you want redirect to")
        self.assertEqual(tracker("CLIENT", "KILL", "ID", listener.id, "SKIPME", "no"), 0)

    def test_proxy_that_starts_and_stops(self):
        third = self.start_proxy(self.DIRECTIVES)
        self.assertEqual(self.admin("CLIENT", "KILL", "ID", self.connect(third).id), 1)
        third.stop()
        self.assertEqual(self.admin("CLIENT", "KILL", "ADDR", "192.0.2.1:1"), 0)


class SlowService(TwoProxies):
    def test_new_proxy_keeps_trying_to_register_before_it_serves(self):
        """Other proxies cannot reach the clients of an unregistered one. Its first attempt times out after a second."""
        leader = self.meta.leader()
        leader.stop()
        self.addCleanup(leader.cont)
        began = time.monotonic()
        third = self.start_proxy(self.DIRECTIVES)
        self.assertGreater(time.monotonic() - began, 3)
        self.assertIn("Cannot get the key families", third.log())


class HotRestart(TwoProxies):
    def test_ids_stay_valid(self):
        before = self.connect(self.second)
        restart_harness.upgrade(self.second).wait(20 * harness.TIME_SCALE)
        after = self.connect(self.second)
        self.assertGreater(after.id, before.id)
        self.assertEqual([self.admin("CLIENT", "KILL", "ID", c.id) for c in (before, after)], [1, 1])


class Failures(TwoProxies):
    META_NODES = 3

    @contextlib.contextmanager
    def frozen(self, proxy):
        proxy.proc.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            proxy.proc.send_signal(signal.SIGCONT)

    def test_frozen_proxy(self):
        third = self.start_proxy(self.DIRECTIVES)
        lost, there, other = self.connect(third), self.connect(self.second), self.connect(self.second)
        commands = [("KILL", "ADDR", "192.0.2.1:1"), ("KILL", "192.0.2.1:1"), ("UNBLOCK", lost.id), ("PAUSE", 0), ("LIST",)]
        callers = [self.connect(self.proxy) for _ in commands]
        tracker, _ = self.redirect(third, "BCAST")
        with self.frozen(third):
            began = time.monotonic()
            self.admin.ok("SET", "undeliverable", 1)
            for c, command in zip(callers, commands):
                c.cmd("CLIENT", *command)
            # These commands do not involve the frozen proxy.
            self.assertEqual([self.admin("CLIENT", "KILL", "ID", there.id) for _ in range(2)], [1, 0])
            *errors, listing = [c.read() for c in callers]
            self.assertLess(time.monotonic() - began, 6 * harness.TIME_SCALE)
            self.assertRaises(ConnectionClosed, tracker.read)
        for error in errors:
            self.assertError(error, "INDOUBT")
            self.assertIn(":%d " % third.port, error.text)
        self.assertEqual([b"id=%d " % c.id in listing for c in (self.admin, other, lost)], [True, True, False])
        wait_until(lambda: "CLIENT LIST returned an incomplete list" in self.proxy.log(), what="the warning")
        wait_until(lambda: lost.id in listed_ids(self.admin), what="the proxy to respond again")

    def test_kill_is_not_repeated_after_a_leader_change(self):
        """A second run would report 0 for the client that the first one has killed."""
        third = self.start_proxy(self.DIRECTIVES)
        there, leader = self.connect(self.second), self.meta.leader()
        self.addCleanup(self.meta.heal)
        there.ok("SUBSCRIBE", "news")
        with self.frozen(third):
            self.admin.cmd("CLIENT", "KILL", "TYPE", "pubsub")
            self.assertRaises((ConnectionClosed, ConnectionError), there.read)
            leader.kill()
        self.assertError(self.admin.read(), "INDOUBT")
        again = self.connect(self.second)
        wait_until(lambda: again.id in listed_ids(self.admin), 30, "the new leader to relay commands")
        wait_until(lambda: all(pairs(p)["idle_ms"] >= 0 for p in self.meta.leader().keyway("PROXIES")), what="all proxies to register")


class NoService(TwoProxies):
    def test_only_local_clients_can_be_reached(self):
        here, there = self.connect(self.proxy), self.connect(self.second)
        (_, listener), (_, local) = self.redirect(self.second), self.redirect(self.proxy)
        self.meta.leader().kill()
        self.assertError(self.admin("CLIENT", "KILL", "ID", there.id), "INDOUBT")
        self.assertEqual(self.admin("CLIENT", "KILL", "ID", here.id), 1)
        self.assertIn(self.admin.id, listed_ids(self.admin))
        self.assertEqual(there("PING"), b"PONG")
        self.assertRaises(ConnectionClosed, listener.read)
        self.assertError(self.admin("CLIENT", "TRACKING", "ON", "REDIRECT", there.id), "TRYAGAIN")
        self.assertEqual(local("PING"), [b"pong", b""])
