"""Draining a proxy with SIGTERM, KEYWAY DRAIN and keyway-cli. See test_shutdown.py for requests in flight."""

import json
import os
import signal

import pytest

import harness
from cli_harness import AttachedTest
from harness import ConnectionClosed, free_port, parse_info, wait_until
from meta_harness import pairs
from web import get

LONG = 600  # seconds; a test that finishes did not wait for this
OPT_IN = ("CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type")


def readiness(proxy):
    response = get(proxy.metrics_port, "/readyz")
    return response.status, response.text.strip()


def drain_status(admin):
    return pairs(admin.ok("KEYWAY", "DRAIN", "STATUS"))


@pytest.mark.core
@pytest.mark.ci
class Drain(harness.ProxyTest):
    PRIMARIES = 2

    def new_proxy(self, **directives):
        settings = {"workers": 2, "metrics-port": free_port(), "drain-timeout": LONG, "shutdown-timeout": LONG}
        settings.update({name.replace("_", "-"): value for name, value in directives.items()})
        proxy = harness.Proxy(self.cluster, settings)
        proxy.metrics_port = settings["metrics-port"]
        self.addCleanup(harness.stop_process, proxy.proc)
        wait_until(lambda: readiness(proxy)[0] == 200, 10, "the proxy to be ready")  # it may accept clients earlier
        return proxy

    def connect(self, proxy, *commands):
        c = proxy.client()
        self.addCleanup(c.close)
        for command in commands or [("PING",)]:
            c.ok(*command)
        return c

    def subscriber(self, proxy, endpoint_type, *commands):
        """Returns a client that has asked for maintenance notifications."""
        return self.connect(proxy, ("HELLO", 3), (*OPT_IN, endpoint_type), *commands)

    def drain(self, proxy, *options):
        admin = self.connect(proxy)
        admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 0, *options)
        return admin

    def wait_drained(self, admin):
        wait_until(lambda: drain_status(admin)["state"] == "drained", 20, "the drain to finish")

    def assertClosed(self, client):
        self.assertEqual(client.read_until_close(20), b"")

    def test_sigterm_reports_not_ready_and_keeps_serving(self):
        proxy = self.new_proxy(drain_delay=LONG)
        old = self.connect(proxy)
        os.kill(proxy.pid, signal.SIGTERM)  # after terminate(), the supervisor would require exit status 0
        wait_until(lambda: readiness(proxy) == (503, "draining"), 10, "the proxy to report not ready")
        self.assertEqual(old("SET", "k", 1), b"OK")
        self.assertEqual(self.connect(proxy)("GET", "k"), b"1")
        self.assertError(old("KEYWAY", "DRAIN", "CANCEL"), "ERR The proxy is already shutting down")
        os.kill(proxy.pid, signal.SIGTERM)
        self.assertEqual(proxy.wait(), 1)

    def test_sigterm_exits_after_the_delay(self):
        proxy = self.new_proxy(drain_delay=1)
        c = self.connect(proxy)
        proxy.terminate()
        self.assertClosed(c)
        self.assertEqual(proxy.wait(), 0)
        self.assertIn("Reporting not ready for 1.0s", proxy.log())

    def test_sigint_does_not_wait(self):
        proxy = self.new_proxy(drain_delay=LONG)
        c = self.connect(proxy, ("WATCH", "k"), ("MULTI",))
        proxy.proc.send_signal(signal.SIGINT)
        self.assertClosed(c)
        self.assertEqual(proxy.wait(), 0)

    def test_transactions_finish_before_exit(self):
        proxy = self.new_proxy(workers=1)  # once the idle client is closed, the drain applies to all
        key, other = self.cluster.key(0, "finish"), self.cluster.key(1, "finish")
        watcher, queuer = self.connect(proxy, ("WATCH", key)), self.connect(proxy, ("MULTI",))
        spanning, idle = self.connect(proxy, ("WATCH", other, self.cluster.key(0, "unused"))), self.connect(proxy)
        proxy.terminate()
        self.assertClosed(idle)
        self.assertEqual(spanning.pipeline([("GET", other), ("UNWATCH",)]), [None, b"OK"])
        self.assertEqual(queuer.pipeline([("INCR", other), ("EXEC",)]), [b"QUEUED", [1]])
        # The WATCH that follows the transaction must not extend it.
        watcher.send(b"".join(harness.encode(*c) for c in [("MULTI",), ("INCR", key), ("EXEC",), ("WATCH", key)]))
        self.assertEqual(watcher.read_n(3), [b"OK", b"QUEUED", [1]])
        for c in (watcher, queuer, spanning):
            self.assertClosed(c)
        self.assertEqual(proxy.wait(), 0)

    def test_unfinished_transaction_is_closed_at_the_timeout(self):
        proxy = self.new_proxy(drain_timeout=1)
        c = self.connect(proxy, ("MULTI",), ("SET", "unfinished", 1))
        admin = self.drain(proxy)
        self.assertClosed(c)
        self.assertIsNone(admin("GET", "unfinished"))
        self.assertIn("Closing 1 client with an unfinished WATCH or MULTI after 1s", proxy.log())

    def test_every_command_that_ran_gets_its_reply(self):
        def count(client, key, depth):
            replies = 0
            try:
                while True:
                    client.send(harness.encode("INCR", key) * depth)
                    for _ in range(depth):
                        replies = client.read()
            except (ConnectionClosed, ConnectionError):
                return replies

        check = self.client()
        for stop in (self.drain, harness.Proxy.terminate):
            proxy = self.new_proxy()
            keys = {"%s-%d" % (stop.__name__, depth): depth for depth in (1, 2, 10, 100, 1000, 5000)}  # the last exceeds the in-flight limit
            workers = [harness.Worker(count, self.connect(proxy), key, depth) for key, depth in keys.items()]
            wait_until(lambda: all(check("MGET", *keys)), 20, "all clients to be busy")
            stop(proxy)
            acknowledged = [worker.finish() for worker in workers]
            self.assertEqual([int(value) for value in check("MGET", *keys)], acknowledged)
        self.assertEqual(proxy.wait(), 0)

    def test_waiting_clients_are_closed_and_lose_nothing(self):
        proxy = self.new_proxy()
        keys = [self.cluster.key(shard, "jobs") for shard in (0, 1)]
        single, spanning = self.connect(proxy), self.connect(proxy)
        single.cmd("BLPOP", keys[0], 0)
        spanning.cmd("BLPOP", *keys, 0)
        listener, admin = self.connect(proxy, ("SUBSCRIBE", "news")), self.connect(proxy)
        wait_until(lambda: parse_info(admin.ok("INFO", "clients"))["blocked_clients"] == "2", 10, "the clients to block")
        admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 0)
        for c in (single, spanning, listener):
            self.assertClosed(c)
        self.wait_drained(admin)
        admin.ok("RPUSH", keys[0], "job")
        self.assertEqual(admin("BLPOP", keys[0], 10), [harness.to_bytes(keys[0]), b"job"])

    @pytest.mark.tsan
    def test_drain_can_be_canceled_and_repeated(self):
        proxy = self.new_proxy()
        c, admin = self.connect(proxy), self.connect(proxy)
        self.wait_until_clients(admin, 1)
        admin.ok("KEYWAY", "DRAIN", "START", "DELAY", LONG)
        self.assertEqual(readiness(proxy), (503, "draining"))
        self.assertEqual(drain_status(admin), {"state": "waiting", "clients": 1, "closing": 0})
        admin.ok("KEYWAY", "DRAIN", "CANCEL")
        self.assertEqual((readiness(proxy)[0], c("PING")), (200, b"PONG"))
        for _ in range(2):
            admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 0)
            self.assertClosed(c)
            c = self.connect(proxy)
            self.assertEqual(drain_status(admin), {"state": "drained", "clients": 1, "closing": 0})
        self.assertEqual(readiness(proxy), (503, "draining"))
        proxy.stop()

    def wait_until_clients(self, admin, count):
        wait_until(lambda: drain_status(admin)["clients"] == count, 10, "earlier clients to disconnect")

    def test_bad_arguments_change_nothing(self):
        c = self.client()
        for args in [("DELAY",), ("DELAY", -1), ("DELAY", "x"), ("NOW", 1), ("REDIRECT", "[::1]:7379"), ("REDIRECT", "a:0"), ("REDIRECT", "a b")]:
            self.assertError(c("KEYWAY", "DRAIN", "START", *args), "ERR")
        self.assertEqual(drain_status(c)["state"], "serving")
        self.assertError(c("CONFIG", "SET", "drain-redirect", "a:65536"), "ERR")
        self.assertError(c(*OPT_IN, "none"), "ERR Maintenance notifications require RESP3")
        c.ok("HELLO", 3)
        self.assertError(c(*OPT_IN, "elsewhere"), "ERR syntax error")

    def test_moving_has_the_endpoint_that_the_client_can_use(self):
        proxy = self.new_proxy()
        for sequence, (redirect, expected) in enumerate([
            ("", {"none": None}),
            ("10.0.0.1:7000", {"none": None, "internal-ip": b"10.0.0.1:7000"}),
            ("lb.test", {"none": None, "internal-ip": b"lb.test:%d" % proxy.port, "external-fqdn": b"lb.test:%d" % proxy.port}),
        ], 1):  # fmt: skip
            clients = {kind: self.subscriber(proxy, kind) for kind in ("none", "internal-ip", "external-fqdn")}
            admin = self.drain(proxy, "REDIRECT", redirect)
            for kind, c in clients.items():
                with self.subTest(redirect=redirect, kind=kind), c:
                    if kind not in expected:
                        self.assertClosed(c)
                        continue
                    self.assertEqual(c.read(), [b"MOVING", sequence, LONG, expected[kind]])
                    self.assertEqual(c("SET", "moving", 1), b"OK")
                    for command in [("WATCH", "k"), ("SELECT", 1), ("SUBSCRIBE", "news"), ("CLIENT", "TRACKING", "ON")]:
                        self.assertError(c(*command), "TRYAGAIN")
            self.wait_drained(admin)

    def test_connections_with_state_get_no_moving(self):
        proxy = self.new_proxy(drain_redirect="lb.test:7379", drain_timeout=1, user=["ann", "on", "nopass", "+@all"])
        states = [
            [("SELECT", 1)], [("WATCH", "k"), ("UNWATCH",)], [("MULTI",)], [("SUBSCRIBE", "news")], [("CLIENT", "TRACKING", "ON")],
            [("AUTH", "ann", "any")], [("HELLO", 2)], [("CLIENT", "MAINT_NOTIFICATIONS", "OFF")],
        ]  # fmt: skip
        clients = [self.subscriber(proxy, "internal-ip", *commands) for commands in states]
        stateless = self.subscriber(proxy, "internal-ip")
        proxy.terminate()
        for commands, c in zip(states, clients):
            with self.subTest(commands=commands):
                self.assertClosed(c)
        self.assertEqual(stateless.read(), [b"MOVING", 1, 1, b"lb.test:7379"])
        self.assertClosed(stateless)
        self.assertEqual(proxy.wait(), 0)


class Commands(AttachedTest):
    shards = {"primaries": 1, "replicas": 0}

    def new_proxy(self):
        proxy = harness.Proxy(None, {"workers": 1, "meta-nodes": self.meta.addresses(), "meta-secret": self.meta.secret, "drain-timeout": LONG})
        self.addCleanup(harness.stop_process, proxy.proc)
        proxy.addr = "%s:%d" % (harness.HOST, proxy.port)
        wait_until(lambda: self.entry(proxy), 20, "the proxy to register")
        return proxy

    def entry(self, proxy):
        listed = json.loads(self.cli("proxy", "list", "--json").stdout)
        return next((entry for entry in listed if entry["address"] == proxy.addr), None)

    def drain(self, *args):
        return self.cli("proxy", "drain", *args, meta=False)

    def test_drain_and_cancel(self):
        proxy = self.new_proxy()
        self.assertEqual(self.entry(proxy)["draining"], 0)
        with proxy.client() as c:
            c.ok("PING")
            self.assertSuccess(self.drain(proxy.addr, "--delay", 1), "Drained " + proxy.addr)
            self.assertEqual(c.read_until_close(), b"")
        wait_until(lambda: self.entry(proxy)["draining"], 20, "the registry to list the proxy as draining")
        self.assertRegex(self.cli("proxy", "list").stdout, proxy.addr + " +draining")
        self.assertSuccess(self.drain(proxy.addr, "--cancel"), "is in service")
        wait_until(lambda: not self.entry(proxy)["draining"], 20, "the registry to list the proxy as serving")

        self.assertExit(self.drain("nowhere"), 2, "Invalid address")
        self.assertExit(self.drain(proxy.addr, "--cancel", "--delay", 1), 2, "cannot be combined")
        self.assertExit(self.drain(proxy.addr, "--redirect", proxy.addr), 2, "another address")
        self.assertExit(self.drain(proxy.addr, "--redirect", "[::1]:1"), 1, "a host name or an IPv4 address")
        with proxy.client() as c:
            self.assertEqual(drain_status(c)["state"], "serving")
        proxy.stop()

    @pytest.mark.core
    def test_lock_holders_may_release_their_locks(self):
        proxy = self.new_proxy()
        acquire = lambda c, name: c.ok("LOCK", "ACQUIRE", name, "OWNER", "me", "PX", LONG * 1000, "KEEPALIVE", "CONNECTION")
        release = lambda c, name: c.ok("LOCK", "RELEASE", name, "OWNER", "me")
        with proxy.client() as holder, proxy.client() as done, proxy.client() as admin:
            for c, name in ((holder, "a"), (holder, "b"), (done, "c")):
                acquire(c, name)
            release(done, "c")
            admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 0)
            self.assertEqual(done.read_until_close(), b"")
            release(holder, "a")
            holder.ok("SET", "guarded", 1)
            release(holder, "b")
            self.assertEqual(holder.read_until_close(), b"")
            admin.ok("CONFIG", "SET", "drain-timeout", 1)
            with proxy.client() as stubborn:
                acquire(stubborn, "d")
                admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 0)
                self.assertEqual(stubborn.read_until_close(), b"")
        wait_until(lambda: "Closing 1 client that may still hold a lock" in proxy.log(), what="the warning")
        proxy.stop()

    @pytest.mark.core
    def test_a_lock_holder_does_not_shut_out_other_clients(self):
        proxy = self.new_proxy()
        with proxy.client() as holder, proxy.client() as other:
            holder.ok("CONFIG", "SET", "drain-timeout", LONG)
            holder.ok("LOCK", "ACQUIRE", "report", "OWNER", "me", "PX", LONG * 1000, "KEEPALIVE", "CONNECTION")
            proxy.terminate()
            wait_until(lambda: drain_status(other)["state"] == "waiting", what="the drain")
            with proxy.client() as newcomer:
                self.assertIsNone(newcomer.ok("BLPOP", "empty", 0.2))
            holder.ok("LOCK", "RELEASE", "report", "OWNER", "me")
            self.assertEqual(other.read_until_close(), b"")
        self.assertEqual(proxy.wait(), 0)

    def test_remove(self):
        proxy = self.new_proxy()
        self.assertExit(self.cli("proxy", "remove", proxy.addr), 1, "still running")
        self.assertExit(self.cli("proxy", "remove", "abc"), 2, "Invalid proxy")
        harness.stop_process(proxy.proc)
        for _ in range(2):
            self.assertSuccess(self.cli("proxy", "remove", proxy.addr))
            self.assertIsNone(self.entry(proxy))


@pytest.mark.timing
class Pools(harness.ProxyTest):
    def test_connection_that_was_just_tested_may_run_one_command(self):
        """With testOnBorrow, Jedis sends PING before each command. Only a close in between is an error."""
        proxy = self.start_proxy({"workers": 1, "drain-timeout": LONG})
        borrowed, unused, returned, admin = (self.enterContext(proxy.client()) for _ in range(4))
        for c in (borrowed, unused, returned):
            c.ok("PING")
        returned.ok("GET", "k")
        admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 0)
        self.assertEqual(returned.read_until_close(20), b"")
        self.assertEqual(borrowed("SET", "k", 1), b"OK")
        self.assertEqual(borrowed.read_until_close(20), b"")
        self.assertEqual(unused.read_until_close(20), b"")
        self.assertNotIn("Closing 1 client", proxy.log())
