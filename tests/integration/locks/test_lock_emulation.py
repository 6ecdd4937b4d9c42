"""Lock emulation on the lock prefix, through two proxies. The metadata service replies as Redis would, no failure gives
a lock two holders, and unsupported commands are rejected.
"""

import hashlib
import os
import threading
import time

import redis

import pytest

import harness
from harness import Client, Proxy, ReplyError, wait_until
from meta_harness import SECRET, MetaTest

PREFIX = "lock: *:lock"
LONG = 60000  # ms; a lease that no test outlives
RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"


class LockEmulationTest(MetaTest):
    """One Redis cluster and two proxies per test class."""

    DIRECTIVES = {"election-timeout": 300}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster = harness.Cluster(2, node_timeout=15000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta.attach(cls.cluster)
        cls.proxies = [Proxy(cls.cluster.addresses(), cls.settings(PREFIX)) for _ in range(2)]
        with Client(cls.proxies[0].port) as c:
            wait_until(lambda: c("SET", "lock:ready", "1") == b"OK", 20, "the prefix to be known")

    @classmethod
    def settings(cls, prefix):
        return {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 2, "lock-prefix": prefix, "request-timeout": 20000}

    @classmethod
    def tearDownClass(cls):
        for proxy in cls.proxies:
            proxy.stop()
        super().tearDownClass()

    def setUp(self):
        self.meta.heal()
        self.c = self.client()

    def client(self, nth=0, **kw):
        c = Client(self.proxies[nth].port, **kw)
        self.addCleanup(c.close)
        return c

    def assertRejected(self, reply, text):
        self.assertIsInstance(reply, ReplyError)
        self.assertIn(text, str(reply))


class Commands(LockEmulationTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_one_holder_across_proxies(self):
        other = self.client(1)
        self.assertEqual(self.c("SET", "lock:a", "ann", "NX", "PX", LONG), b"OK")
        self.assertIsNone(other("SET", "lock:a", "bob", "NX", "PX", LONG))
        self.assertEqual(other("EVAL", RELEASE, 1, "lock:a", "bob"), 0)
        self.assertEqual(self.c("EVALSHA", hashlib.sha1(RELEASE.encode()).hexdigest(), 1, "lock:a", "ann"), 1)
        self.assertEqual(other("SET", "lock:a", "bob", "NX", "PX", LONG), b"OK")

    def test_lease_expires(self):
        started = time.monotonic()
        self.c.ok("SET", "lock:b", "ann", "NX", "PX", 150)
        wait_until(lambda: self.c("SET", "lock:b", "bob", "NX", "PX", LONG) == b"OK", 10, "the lease to expire")
        self.assertGreater(time.monotonic() - started, 0.14)

    def test_locks_are_per_database(self):
        other = self.client(1)
        other.ok("SELECT", 3)
        self.assertEqual(self.c("SET", "lock:db", "ann", "NX", "PX", LONG), b"OK")
        self.assertEqual(other("SET", "lock:db", "bob", "NX", "PX", LONG), b"OK")
        self.assertEqual((self.c("GET", "lock:db"), other("GET", "lock:db")), (b"ann", b"bob"))

    def test_a_script_that_was_loaded(self):
        script = "return redis.call('set', KEYS[1], ARGV[1], 'PX', 60000)"
        sha1 = self.c.ok("SCRIPT", "LOAD", script)
        self.assertEqual(self.c("EVALSHA", sha1, 1, "lock:c", "ann"), b"OK")
        self.assertRejected(self.c("EVALSHA", "0" * 40, 1, "lock:c", "ann"), "NOSCRIPT")

    def test_rejects_unsupported_commands(self):
        for args in (("XADD", "lock:x", "*", "a", "b"), ("LPUSH", "lock:x", "a"), ("BLPOP", "lock:x", 0),
                      ("GET", "a:lock", "b"), ("WATCH", "lock:x"), ("DEL", "stock", "lock:x"), ("DEL", "lock:x", "stock"),
                      ("EVAL", "return redis.call('xadd', KEYS[1], '*', 'a', 'b')", 1, "lock:x"),
                      ("EVAL", "return redis.call('get', KEYS[2])", 2, "lock:x", "stock"),
                      ("SET", "lock:x", "y" * 200000)):
            self.assertIsInstance(self.c(*args), ReplyError, args[:2])
        self.assertRejected(self.c("XADD", "lock:x", "*", "a", "b"), "'xadd' is not supported on the lock prefix 'lock: *:lock'")
        self.c.ok("MULTI")
        self.assertRejected(self.c("SET", "lock:x", "1"), "MULTI cannot contain")
        self.assertRejected(self.c("EXEC"), "EXECABORT")
        self.assertEqual(self.c("EXISTS", "lock:x"), 0)

    def test_other_keys_stay_on_shards(self):
        self.c.ok("SET", "block:x", "1")
        self.assertEqual(self.c("GET", "block:x"), b"1")
        self.assertRejected(self.c("EVAL", "return redis.call('get', KEYS[2])", 2, "block:x", "lock:x"), "lock prefix")

    def test_messages_reach_subscribers(self):
        listener = self.client(1)
        listener.ok("SUBSCRIBE", "released")
        for text in (b"it", b"packed\0\r\n\xff", b""):
            self.assertEqual(self.c("EVAL", "redis.call('publish', KEYS[2], ARGV[1]) return 7", 2, "lock:m", "released", text), 7)
            self.assertEqual(listener.read(10), [b"message", b"released", text])

    def test_proxy_with_different_prefix_exits(self):
        for prefix in ("locks:", ""):
            log = os.path.join(harness.temp_dir("prefix"), "log")
            settings = dict(self.settings(prefix), port=harness.free_port(), **{"cluster-nodes": self.cluster.addresses()}, **harness.LOGIN)
            with open(log, "wb") as out:
                proc = harness.spawn([harness.bin_path("keyway-proxy")] + harness.directive_args(settings), out, out)
                self.assertEqual(proc.wait(20), 1)
            with open(log, encoding="utf-8") as text:
                self.assertIn("but 'lock: *:lock' in the cluster", text.read())

    def test_grant_to_disconnected_client_is_withdrawn(self):
        leader = self.meta.leader()
        leader.stop()  # keeps the request in flight while the client disconnects
        with Client(self.proxies[0].port) as gone:
            gone.cmd("SET", "lock:t", "ann", "NX")
            gone.cmd("PING")
        leader.cont()
        other = self.client(1)
        wait_until(lambda: other("SET", "lock:t", "bob", "NX") == b"OK", 20, "the lock to be free again")

    def test_leader_failures_are_transparent(self):
        """Holders increment a counter while leaders are killed. No two overlap, and no client sees an error."""
        errors, stop = [], threading.Event()

        def hold(nth):
            with Client(self.proxies[nth % 2].port) as c:
                while not stop.is_set():
                    owner = "%d" % nth
                    taken = c("SET", "lock:n", owner, "NX", "PX", LONG)
                    if isinstance(taken, ReplyError):
                        errors.append(taken)
                    if taken != b"OK":
                        time.sleep(0.002)
                        continue
                    holders.append(nth)
                    if len(holders) != 1:
                        errors.append("%s hold the lock" % holders)
                    counted[0] += 1
                    holders.remove(nth)
                    released = c("EVAL", RELEASE, 1, "lock:n", owner)
                    if released != 1:
                        errors.append("released %r" % released)

        holders, counted = [], [0]
        workers = [harness.Worker(hold, nth) for nth in range(4)]
        for _ in range(2):
            before = counted[0]
            wait_until(lambda: counted[0] > before + 20, 20, "some steps")  # noqa: B023
            leader = self.meta.leader()
            leader.kill()
            leader.restart()
        before = counted[0]
        wait_until(lambda: counted[0] > before + 20, 20, "some steps")
        stop.set()
        for worker in workers:
            worker.finish()
        self.assertEqual(errors, [])

    @pytest.mark.core
    @pytest.mark.long
    def test_redis_py(self):
        """django-redis and Celery use the same Lock class."""
        client, other = (redis.Redis(port=proxy.port, socket_timeout=20) for proxy in self.proxies)
        lock = client.lock("lock:py", timeout=60)
        self.assertTrue(lock.acquire())
        self.assertFalse(other.lock("lock:py", timeout=60).acquire(blocking=False))
        self.assertTrue(lock.extend(30) and lock.reacquire() and lock.owned())
        lock.release()
        with self.assertRaises(redis.exceptions.LockError):
            lock.release()
        endless = other.lock("lock:py")  # no timeout, which is the default
        self.assertTrue(endless.acquire(blocking=False))
        self.assertEqual(client.pttl("lock:py"), -1)
        endless.release()
        client.close()
        other.close()
