"""The lock classes in examples/, each in a process of its own. A rival waits for the lock, so it gets it as soon as it is free."""

import contextlib
import json
import os
import pathlib
import select
import signal
import subprocess
import sys

import pytest

import harness
import meta_harness
from cli_harness import AttachedTest
from harness import wait_until
from tls_harness import Authority

HERE, REPO = pathlib.Path(__file__).parent, pathlib.Path(harness.REPO)
LEASE_S = 4 * harness.TIME_SCALE


class Scenarios:
    meta_nodes = 3
    shards = {"primaries": 1, "replicas": 0}

    def setUp(self):
        self.name = self._testMethodName
        self.proxies = [self.start_proxy() for _ in range(2)]
        self.observer = self.start_proxy()

    def start_proxy(self, directives={}, **options):
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET, **directives}, **options)
        self.addCleanup(proxy.stop)
        return proxy

    def lock(self, subcommand, *options):
        with self.observer.client() as c:
            return c.ok("LOCK", subcommand, self.name, *options)

    def count(self, field):
        return meta_harness.pairs(self.lock("INFO") or []).get(field, 0)

    def start(self, wait=0, urls=None, ca_file=None):
        urls = urls or ["redis://127.0.0.1:%d" % proxy.port for proxy in self.proxies]
        environment = {**os.environ, "PYTHONPATH": str(REPO / "examples"), "NODE_PATH": str(REPO / "tests/compat/node_modules")}
        argv = [*self.program(), json.dumps([urls, self.name, LEASE_S, wait, ca_file])]
        holder = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment)
        self.addCleanup(holder.__exit__, None, None, None)
        self.addCleanup(holder.kill)
        return holder

    def start_with_rival(self):
        holder = self.start()
        self.token = int(holder.stdout.readline())
        self.rival = self.observer.client()
        self.addCleanup(self.rival.close)
        self.rival.cmd("LOCK", "ACQUIRE", self.name, "OWNER", "rival", "PX", 600000, "WAIT", 600000)
        wait_until(lambda: self.count("waiters") == 1, what="the rival to wait")
        return holder

    def finish(self, holder):
        return holder.communicate(timeout=60 * harness.TIME_SCALE)[0].strip()

    def assertRivalWaits(self, seconds):
        self.assertEqual(select.select([self.rival.sock], [], [], seconds)[0], [], "The rival has got the lock.")

    def check_rolling_reboot(self):
        """Each host is down for longer than the lease. It has the holder's proxy and the metadata leader."""
        holder = self.start_with_rival()
        for proxy in self.proxies:
            leader = self.meta.wait_leader()
            proxy.stop()
            leader.terminate()
            self.assertRivalWaits(LEASE_S * 1.1)
            leader.start()
            self.start_proxy(port=proxy.port)
            self.meta.wait_caught_up()
        self.assertEqual(self.finish(holder), "released")
        self.assertEqual(self.count("waiters"), 0)
        self.assertGreater(self.rival.read(), self.token)

    def check_loss(self):
        holder = self.start_with_rival()
        with contextlib.ExitStack() as stack:
            for proxy in self.proxies:
                stack.enter_context(proxy.frozen())
            self.assertEqual(holder.stdout.readline(), "lost\n")
            self.assertRivalWaits(0)
            self.assertGreater(self.rival.read(), self.token)
        self.assertEqual(self.finish(holder), "LockLost")
        self.assertIsNotNone(self.lock("CHECK", "OWNER", "rival"))

    def check_without_shards(self):
        node = self.cluster.nodes[0]
        node.kill()
        self.addCleanup(node.start)
        with self.proxies[0].client() as first, self.proxies[1].client() as second:
            wait_until(lambda: first("PING") != b"PONG" and second("PING") != b"PONG", 60, "PING to report the outage")
            holder = self.start_with_rival()
            first.ok("CLIENT", "KILL", "TYPE", "normal", "LADDR", "127.0.0.1:%d" % self.proxies[0].port)
        self.assertRivalWaits(LEASE_S * 1.1)
        self.assertEqual(self.finish(holder), "released")

    def test_a_frozen_proxy_is_left(self):
        holder = self.start_with_rival()
        with self.proxies[0].frozen():
            self.assertRivalWaits(LEASE_S * 1.1)
            self.assertEqual(self.finish(holder), "released")

    def test_a_forced_release_is_reported(self):
        holder = self.start_with_rival()
        self.lock("FORCE")
        self.assertEqual(holder.stdout.readline(), "lost\n")
        self.assertEqual(self.finish(holder), "LockLost")

    def test_a_paused_holder_learns_of_the_loss(self):
        holder = self.start_with_rival()
        holder.send_signal(signal.SIGSTOP)
        self.assertGreater(self.rival.read(), self.token)
        holder.send_signal(signal.SIGCONT)
        self.assertIn("LockLost", self.finish(holder))

    def test_a_long_wait_moves_to_another_proxy(self):
        token = self.lock("ACQUIRE", "OWNER", "first", "PX", 600000)
        self.assertEqual(self.finish(self.start()), "LockBusy")
        holder = self.start(wait=600)
        wait_until(lambda: self.count("waiters") == 1, what="the holder to wait")
        self.proxies[0].stop()
        self.lock("RENEW", "OWNER", "first", "PX", int(LEASE_S * 1000))
        self.assertGreater(int(holder.stdout.readline()), token)
        self.assertEqual(self.finish(holder), "released")
        self.assertEqual(self.count("holders"), 0)

    def test_tls_and_passwords(self):
        authority, port = Authority(), harness.free_port()
        certificate = authority.issue("localhost")
        self.start_proxy({"tls-port": port, "tls-cert-file": certificate.cert, "tls-key-file": certificate.key,
                          "tls-auth-clients": "no", "requirepass": "right"})

        def attempt(password, ca_file):
            return self.finish(self.start(urls=["rediss://:%s@localhost:%d" % (password, port)], ca_file=ca_file))

        self.assertRegex(attempt("right", authority.cert), r"^\d+\nreleased$")
        self.assertIn("invalid username-password pair", attempt("wrong", authority.cert))
        self.assertIn("certificate", attempt("right", None))


class Python(Scenarios, AttachedTest):
    def program(self):
        return [sys.executable, HERE / "lock_holder.py"]

    @pytest.mark.core
    @pytest.mark.long
    def test_the_lock_survives_a_rolling_reboot(self):
        self.check_rolling_reboot()

    @pytest.mark.core
    @pytest.mark.long
    def test_a_loss_is_reported_before_the_lease_ends(self):
        self.check_loss()

    @pytest.mark.core
    @pytest.mark.long
    def test_locks_work_without_the_shards(self):
        self.check_without_shards()


class Node(Scenarios, AttachedTest):
    def program(self):
        harness.ensure_node_packages()
        return ["node", HERE / "lock_holder.js"]

    def test_the_lock_survives_a_rolling_reboot(self):
        self.check_rolling_reboot()

    def test_a_loss_is_reported_before_the_lease_ends(self):
        self.check_loss()

    def test_locks_work_without_the_shards(self):
        self.check_without_shards()
