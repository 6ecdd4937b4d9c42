"""Recovery from the loss of all metadata: proxies fail closed, a restore works while they run, and tokens increase."""

import contextlib
import os
import select
import socket
import socketserver
import subprocess
import threading
import unittest

import harness
from harness import ReplyError, wait_until
from meta_harness import SECRET, MetaCluster

LEASE_MS = 600000
JAVASCRIPT_MAX = 2**53 - 1
REJECTED = "Ignoring the metadata service"


class FamilyGate(socketserver.ThreadingTCPServer):
    """Relays connections to a metadata node. Requests for the key families fail until `is_open` is set."""

    REQUEST = b"FAMILY\r\n$5\r\nSTATE\r\n"
    daemon_threads = True

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), None)
        self.port, self.is_open, self.failures = port, False, 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, client, _address):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as node:
            while data := (source := select.select([client, node], [], [])[0][0]).recv(65536):
                if not self.is_open and self.REQUEST in data:
                    data = data.replace(self.REQUEST, self.REQUEST.replace(b"STATE", b"OTHER"))
                    self.failures += 1
                (client if source is node else node).sendall(data)

    def close(self):
        self.shutdown()
        self.server_close()


class RecoveryTest(unittest.TestCase):
    """Each test has its own metadata service."""

    assertError = harness.ProxyTest.assertError

    def setUp(self):
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.node = self.meta.nodes[0]
        self.backup_path = os.path.join(self.meta.dir, "backup")

    def lose_metadata(self):
        """Replaces the service with an empty one on the same address."""
        self.node.kill()
        self.node.wipe()
        self.meta.start()

    def cli(self, *args):
        argv = [harness.bin_path("keyway-cli"), *args, "--meta", self.node.addr]
        result = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True)
        self.assertEqual(result.returncode, 0, result.stderr)

    def back_up(self):
        self.cli("meta", "backup", self.backup_path)

    def restore(self):
        self.cli("meta", "restore", self.backup_path)


class Tokens(RecoveryTest):
    def test_tokens_and_session_ids_increase_across_restores_and_losses(self):
        issued = []

        def issue():
            for _ in range(5):
                issued.append(wait_until(lambda: self.node("SESSION", "OPEN", "PX", LEASE_MS), 30, "a session"))
                issued.append(self.node("LOCK", "ACQUIRE", "lock%d" % len(issued), "OWNER", "ann", "PX", LEASE_MS))

        issue()
        self.back_up()
        for restores in (True, True, False, True):
            issue()
            self.lose_metadata()
            if restores:
                self.restore()
        issue()
        self.assertEqual(issued, sorted(set(issued)))
        self.assertLess(issued[-1], JAVASCRIPT_MAX)


class Proxies(RecoveryTest):
    def setUp(self):
        self.cluster = harness.Cluster(1)
        self.addCleanup(self.cluster.stop)
        self.shard = self.cluster.nodes[0]
        super().setUp()

    def attach(self):
        self.node.keyway("ATTACH", self.shard("CLUSTER", "NODES"))
        wait_until(lambda: b"nofailover" in self.shard("CLUSTER", "NODES"), 30, "the service to manage the node")

    def new_proxy(self, directives=None, seeds=True, wait=True):
        settings = {"meta-nodes": self.node.addr, "meta-secret": SECRET, "workers": 1}
        proxy = harness.Proxy(self.cluster if seeds else None, {**settings, **(directives or {})}, wait=wait)
        self.addCleanup(proxy.stop)
        return proxy

    def run_as(self, proxy, user, *command):
        """Runs a command on a new connection, anonymously if `user` is None. Returns errors as values."""
        with proxy.client(password=None) as c:
            login = c("AUTH", user, "pw") if user else None
            return login if isinstance(login, ReplyError) else c(*command)

    def wait_reply(self, expected, proxy, user, *command):
        """Waits for a reply, or for an error that starts with `expected`."""

        def matches():
            reply = self.run_as(proxy, user, *command)
            return reply.text.startswith(expected) if isinstance(reply, ReplyError) and isinstance(expected, str) else reply == expected

        wait_until(matches, 30, "%s to return %r" % (command[0], expected))

    def require_login(self, proxy):
        """Creates the user ann and disables the default user."""
        self.wait_reply(b"OK", proxy, None, "ACL", "SETUSER", "ann", "on", ">pw", "+@all", "~*")
        self.assertEqual(self.run_as(proxy, "ann", "ACL", "SETUSER", "default", "off"), b"OK")
        wait_until(lambda: self.shard("FUNCTION", "LIST", "LIBRARYNAME", "keyway_users"), 30, "the marker on the shard")

    def test_proxies_fail_closed_until_the_restore(self):
        self.attach()
        running = self.new_proxy()
        self.require_login(running)
        self.wait_reply(b"OK", running, "ann", "KEYWAY", "CONFIG", "SET", "slowlog-max-len", "77")
        self.wait_reply(b"OK", running, "ann", "KEYWAY", "FAMILY", "SET", "orders", "order:{*}:*")
        self.wait_reply(b"OK", running, "ann", "SET", "order:1:state", "paid")
        sha = self.run_as(running, "ann", "SCRIPT", "LOAD", "return 7")
        wait_until(lambda: self.node.keyway("GET", "scripts", sha), 30, "the script to be shared")
        token = self.node("LOCK", "ACQUIRE", "account", "OWNER", "ann", "PX", LEASE_MS)
        self.wait_reply(token, running, "ann", "LOCK", "CHECK", "account", "OWNER", "ann")
        self.back_up()
        self.assertEqual(self.run_as(running, "ann", "ACL", "SETUSER", "late", "on", ">pw", "+ping"), b"OK")
        self.wait_reply(b"OK", running, "ann", "KEYWAY", "CONFIG", "SET", "slowlog-max-len", "78")
        self.wait_reply([b"slowlog-max-len", b"78"], running, "ann", "CONFIG", "GET", "slowlog-max-len")

        self.lose_metadata()
        started = [self.new_proxy(seeds=seeds, wait=False) for seeds in (True, False)]
        for proxy in started:
            self.wait_reply("LOADING", proxy, None, "GET", "order:1:state")
            self.assertError(self.run_as(proxy, None, "LOCK", "ACQUIRE", "account", "OWNER", "eve", "PX", LEASE_MS), "LOADING")
        wait_until(lambda: REJECTED in running.log(), 30, "the running proxy to reject the service")
        self.assertError(self.run_as(running, None, "GET", "order:1:state"), "NOAUTH")
        self.assertEqual(self.run_as(running, "ann", "GET", "order:1:state"), b"paid")
        self.assertEqual(self.run_as(running, "ann", "CONFIG", "GET", "slowlog-max-len")[1], b"78")
        self.assertEqual(self.run_as(running, "ann", "CONFIG", "SET", "request-timeout", 1000), b"OK")
        self.assertError(self.run_as(running, "ann", "LOCK", "ACQUIRE", "account", "OWNER", "bob", "PX", LEASE_MS), "NOQUORUM")
        self.assertEqual(self.run_as(running, "ann", "CONFIG", "SET", "request-timeout", 5000), b"OK")

        self.restore()
        reissued = self.node("LOCK", "CHECK", "account", "OWNER", "ann")
        self.assertGreater(reissued, token)
        for proxy in [running] + started:
            self.wait_reply(b"paid", proxy, "ann", "GET", "order:1:state")
            self.wait_reply(reissued, proxy, "ann", "LOCK", "CHECK", "account", "OWNER", "ann")
            self.wait_reply("STALETOKEN", proxy, "ann", "FENCED", "account", token, "SET", "balance", "stale")
            self.wait_reply([b"slowlog-max-len", b"77"], proxy, "ann", "CONFIG", "GET", "slowlog-max-len")
            self.wait_reply(7, proxy, "ann", "EVALSHA", sha, 0)
            self.wait_reply("WRONGPASS", proxy, "late", "PING")
            self.assertError(self.run_as(proxy, None, "GET", "order:1:state"), "NOAUTH")

    def test_a_waiting_proxy_serves_only_with_the_restored_families(self):
        self.attach()
        old = self.new_proxy()
        self.wait_reply(b"OK", old, None, "KEYWAY", "FAMILY", "SET", "orders", "order:{*}:*")
        self.wait_reply(b"OK", old, None, "SET", "order:1:state", "paid")
        self.back_up()
        old.stop()
        self.lose_metadata()
        gate = FamilyGate(self.node.port)
        self.addCleanup(gate.close)
        proxy = self.new_proxy({"meta-nodes": "127.0.0.1:%d" % gate.server_address[1]}, wait=False)
        self.wait_reply("LOADING", proxy, None, "GET", "order:1:state")
        self.restore()
        wait_until(lambda: gate.failures >= 3, 30, "the proxy to keep requesting the families")
        self.assertError(self.run_as(proxy, None, "GET", "order:1:state"), "LOADING")
        gate.is_open = True
        self.wait_reply(b"paid", proxy, None, "GET", "order:1:state")

    def test_the_redis_nodes_reveal_the_loss_to_a_new_proxy(self):
        self.attach()
        self.lose_metadata()
        proxy = self.new_proxy(wait=False)
        self.wait_reply("LOADING", proxy, None, "GET", "k")
        self.attach()
        self.wait_reply(b"OK", proxy, None, "SET", "k", "v")

    def test_a_running_proxy_supplies_the_users_when_starting_over(self):
        self.attach()
        self.require_login(self.new_proxy())
        self.lose_metadata()
        self.attach()
        proxy = self.new_proxy(wait=False)
        self.wait_reply(b"PONG", proxy, "ann", "PING")
        self.assertError(self.run_as(proxy, None, "GET", "k"), "NOAUTH")

    def test_lost_users_keep_a_new_proxy_closed_until_the_marker_is_deleted(self):
        """Another library has taken the name of the marker's function, which must not prevent the marker."""
        self.shard("FUNCTION", "LOAD", "#!lua name=shop\nredis.register_function('keyway_users', function() end)")
        self.attach()
        old = self.new_proxy()
        self.require_login(old)
        old.stop()
        self.lose_metadata()
        self.attach()
        proxy = self.new_proxy({"user": ["bob", "on", ">pw", "+ping"]}, wait=False)
        self.wait_reply("LOADING", proxy, None, "GET", "k")
        wait_until(lambda: "has lost the ACL users" in proxy.log(), 30, "the reason to be logged")
        self.shard("FUNCTION", "DELETE", "keyway_users")
        self.wait_reply(b"PONG", proxy, "bob", "PING")

    def test_automatic_writes_do_not_block_a_restore(self):
        """Without an attached cluster, proxies accept the empty service and write their configuration to it."""
        proxy = self.new_proxy({"user": ["ann", "on", ">pw", "+@all", "~*"], "family": ["orders", "order:{*}:*"]})
        self.wait_reply(b"OK", proxy, "ann", "KEYWAY", "CONFIG", "SET", "slowlog-max-len", "77")
        self.back_up()
        self.lose_metadata()
        sha = self.run_as(proxy, "ann", "SCRIPT", "LOAD", "return 7")
        for table, key in (("users", "of-all-proxies"), ("families", "of-all-proxies")):
            wait_until(lambda: self.node.keyway("GET", table, key), 30, "the proxy to write to " + table)
        self.node.keyway("PUT", "scripts", sha, "return 7")
        self.restore()
        self.wait_reply([b"slowlog-max-len", b"77"], proxy, "ann", "CONFIG", "GET", "slowlog-max-len")
