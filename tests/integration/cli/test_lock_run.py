"""`keyway-cli lock run`, through a proxy."""

import os
import pathlib
import pty
import signal
import subprocess

import pytest

import harness
import meta_harness
from cli_harness import USAGE, AttachedTest
from harness import bin_path, wait_until

SKIPPED, LOST, FAILED = 75, 124, 125
# Ignores SIGTERM, as does its child, and prints the child's PID.
STUBBORN = "trap '' TERM; sleep 600 & echo $!; wait"


def state_of(pid):
    return pathlib.Path("/proc/%d/stat" % pid).read_text().rpartition(") ")[2][0]


def is_gone(pid):
    try:
        return state_of(pid) == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


class LockRun(AttachedTest):
    shards = {"primaries": 1, "replicas": 0}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.proxy = cls.start_proxy()
        cls.addClassCleanup(cls.proxy.stop)

    @classmethod
    def start_proxy(cls):
        return harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": meta_harness.SECRET})

    def setUp(self):
        self.name = self._testMethodName
        self.client = self.proxy.client()
        self.addCleanup(self.client.close)

    def argv(self, script, *options, proxies=None):
        addresses = ",".join("127.0.0.1:%d" % proxy.port for proxy in proxies or [self.proxy])
        return [bin_path("keyway-cli"), "lock", "run", self.name, "--proxy", addresses, *options, "--", "sh", "-c", script]

    def start(self, *args, **kw):
        process = subprocess.Popen(self.argv(*args, **kw), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.kill)
        return process

    def finish(self, process, status, message=""):
        out, err = process.communicate(timeout=60 * harness.TIME_SCALE)
        self.assertEqual(process.returncode, status, err)
        self.assertIn(message, err)
        return out, err

    def try_lock(self, *more):
        return self.client.ok("LOCK", "ACQUIRE", self.name, "OWNER", "test", "PX", 600000, *more)

    def waiters(self):
        return meta_harness.pairs(self.client.ok("LOCK", "INFO", self.name))["waiters"]

    @pytest.mark.core
    def test_token_status_and_release(self):
        job = self.start('echo "$KEYWAY_LOCK_NAME $KEYWAY_LOCK_OWNER $KEYWAY_LOCK_TOKEN"; read -r status; exit "$status"')
        name, owner, token = job.stdout.readline().split()
        self.assertEqual(self.client.ok("LOCK", "CHECK", name, "OWNER", owner), int(token))
        self.assertEqual(self.client.ok("FENCED", name, token, "SET", "k", "v"), b"OK")
        job.stdin.write("42\n")
        self.finish(job, 42)
        self.assertGreater(self.try_lock(), int(token))

    def test_skips_or_waits(self):
        self.try_lock()
        self.assertEqual(self.finish(self.start("echo ran", "--no-wait"), SKIPPED, "did not run")[0], "")
        self.assertEqual(self.finish(self.start("echo ran", "--wait", "200ms", "--skip-status", "0"), 0), ("", ""))
        job = self.start("echo ran")
        wait_until(lambda: self.waiters() == 1, what="the job to wait")
        self.client.ok("LOCK", "RELEASE", self.name, "OWNER", "test")
        self.assertEqual(self.finish(job, 0)[0], "ran\n")

    @pytest.mark.timing
    def test_a_long_wait_keeps_its_place(self):
        """The job resends its request on a new connection, which must not put it behind a later waiter."""
        self.try_lock()
        job = self.start("echo ran; read -r line", "--lease", "1s")
        wait_until(lambda: self.waiters() == 1, what="the job to wait")
        with self.proxy.client() as later:
            later.cmd("LOCK", "ACQUIRE", self.name, "OWNER", "later", "PX", 600000, "WAIT", 600000)
            wait_until(lambda: self.waiters() == 2, what="the second waiter")
            connections = lambda: harness.parse_info(self.client.ok("INFO", "stats"))["total_connections_received"]
            for _ in range(2):
                before = connections()
                wait_until(lambda: connections() != before, 30, "the job to reconnect")
            self.client.ok("LOCK", "RELEASE", self.name, "OWNER", "test")
            self.assertEqual(job.stdout.readline(), "ran\n")
            self.assertIsNone(self.client.ok("LOCK", "CHECK", self.name, "OWNER", "later"))
            job.stdin.write("\n")
            self.finish(job, 0)
            self.assertGreater(later.read(), 0)

    def test_hold(self):
        self.finish(self.start("exec /no/such/program", "--hold", "1h"), 127)
        self.finish(self.start("true", "--hold", "1h", "--no-wait"), 0)
        self.finish(self.start("true", "--no-wait"), SKIPPED)

    def test_signals_are_forwarded(self):
        for number in (signal.SIGTERM, signal.SIGUSR1):
            job = self.start("echo; exec sleep 600", "--no-wait")
            job.stdout.readline()
            job.send_signal(number)
            self.finish(job, 128 + number)

    def test_signals_reach_a_stopped_command(self):
        for number, status in ((signal.SIGTERM, 128 + signal.SIGTERM), (signal.SIGCONT, 7)):
            job = self.start("echo $$; kill -STOP $$; exit 7")
            pid = int(job.stdout.readline())
            wait_until(lambda: state_of(pid) == "T", what="the command to stop")
            job.send_signal(number)
            self.finish(job, status)

    def test_leftover_processes_are_stopped(self):
        out, _ = self.finish(self.start("trap '' TERM; sleep 600 & echo $!", "--grace", "100ms"), 0)
        self.assertTrue(is_gone(int(out)))

    def test_connections_are_not_inherited(self):
        self.assertNotIn("socket:", self.finish(self.start("ls -l /proc/self/fd/"), 0)[0])

    def test_forced_release_stops_the_group(self):
        job = self.start(STUBBORN, "--lease", "12s", "--grace", "100ms")
        child = int(job.stdout.readline())
        self.client.ok("LOCK", "FORCE", self.name)
        self.finish(job, LOST, "released by force")
        self.assertTrue(is_gone(child))

    def test_killing_keyway_cli_kills_the_group(self):
        job = self.start(STUBBORN, "--lease", "1h")
        child = int(job.stdout.readline())
        job.kill()
        wait_until(lambda: is_gone(child), what="the command to be killed")

    @pytest.mark.timing
    def test_the_group_is_gone_before_the_next_owner_starts(self):
        proxy = self.start_proxy()
        self.addCleanup(proxy.stop)
        for frozen in ("proxy", "keyway-cli"):
            job = self.start(STUBBORN, "--lease", "3s", proxies=[proxy])
            child = int(job.stdout.readline())
            victim = proxy.pid if frozen == "proxy" else job.pid
            os.kill(victim, signal.SIGSTOP)
            try:
                self.assertTrue(self.try_lock("WAIT", 20000))
                self.assertTrue(is_gone(child), frozen)
            finally:
                os.kill(victim, signal.SIGCONT)
            self.finish(job, LOST, "the command was stopped")
            self.client.ok("LOCK", "RELEASE", self.name, "OWNER", "test")

    @pytest.mark.timing
    def test_renewals_move_to_another_proxy(self):
        first = self.start_proxy()
        self.addCleanup(first.stop)
        job = self.start("echo; read -r line", "--lease", "2s", proxies=[first, self.proxy])
        job.stdout.readline()
        first.stop()
        self.assertIsNone(self.try_lock("WAIT", 3000))
        job.stdin.write("\n")
        self.finish(job, 0)

    def test_the_command_can_read_the_terminal(self):
        master, slave = pty.openpty()
        self.addCleanup(os.close, master)
        job = subprocess.Popen(["setsid", "--ctty", "--wait", *self.argv('read -r status; exit "$status"')], stdin=slave)
        self.addCleanup(job.kill)
        os.close(slave)
        os.write(master, b"7\n")
        self.assertEqual(job.wait(60 * harness.TIME_SCALE), 7)

    def test_missing_credentials_are_named(self):
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET, "requirepass": "pw"})
        self.addCleanup(proxy.stop)
        for option, address, advice in (("--meta", self.meta.addresses()[0], "requires a secret"), ("--proxy", "127.0.0.1:%d" % proxy.port, "requires a login")):
            self.assertExit(self.cli("lock", "run", "a", option, address, "--", "true", meta=False, secret=None), FAILED, advice)

    def test_errors(self):
        for args in (["a"], ["a", "true"], ["a", "--"], ["--", "a", "true"], ["a", "b", "--", "true"], ["", "--", "true"]):
            self.assertExit(self.cli("lock", "run", *args, meta=False), USAGE, "NAME -- COMMAND")
        for options in (["--wait", "1", "--no-wait"], ["--grace", "16s"], ["--lease", "999ms"], ["--hold", "soon"]):
            self.assertExit(self.cli("lock", "run", "a", *options, "--", "true", meta=False), USAGE, options[0])
        address = self.meta.addresses()[0]
        self.assertExit(self.cli("lock", "run", "a", "--meta", address, "--", "true", meta=False, secret="wrong"), FAILED, "secret")
        self.assertExit(self.cli("lock", "run", "a", "--meta", address, "--", "/no/such/program", meta=False), 127, "Cannot run")
