"""Retried lock requests: a grant that a client may have seen is never withdrawn, and sessions belong to their user."""

import os
import signal

import harness
from harness import Client, Proxy, wait_until
from meta_harness import SECRET, MetaTest, pairs

LONG = 600000  # ms; a lease that no test outlives


class RetryTest(MetaTest):
    """A metadata service and two proxies."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster = harness.Cluster(1, node_timeout=15000)
        cls.addClassCleanup(cls.cluster.stop)
        settings = {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 1, "request-timeout": 20000}
        cls.proxies = [Proxy(cls.cluster.addresses(), settings) for _ in range(2)]
        for proxy in cls.proxies:
            cls.addClassCleanup(proxy.stop)

    def setUp(self):
        self.c = self.connect(1)

    def connect(self, proxy):
        c = Client(self.proxies[proxy].port)
        self.addCleanup(c.close)
        return c

    def holders(self, name):
        info = self.c.ok("LOCK", "INFO", name)
        return pairs(info)["held_by"] if info else []


class StalledAttempt:
    """Simulates a proxy that gets a grant, cannot deliver it, and later reports that its client has disconnected."""

    def __init__(self, test, *args):
        self.c, self.args = test.raw(), args
        self.c.ok("HELLO", "3")
        self.c.ok("KEYWAY", "TAGGED", os.urandom(8).hex())
        self.c.cmd(1, *args)
        self.reply = self.read()

    def read(self):
        while isinstance(value := self.c.read(), harness.Push):
            pass
        return value[1]

    def leave(self):
        while True:
            self.c.send(harness.encode(1, *self.args) + harness.encode(1))
            if self.read() == b"LEFT":
                return
            self.read()  # the grant overtook the notice, so send both again


class Withdrawal(RetryTest):
    NODES = 1

    def attempt(self, *names, more=()):
        return StalledAttempt(self, "LOCK", "ACQUIRE", *names, "OWNER", "ann", "PX", LONG, *more)

    def settle(self):
        """Waits for the withdrawal of a new grant with the longest grace period. Earlier withdrawals come before it."""
        self.attempt("marker", more=("REQ", os.urandom(8).hex())).leave()
        wait_until(lambda: not self.holders("marker"), 20, "an unobserved grant to be withdrawn")

    def test_an_observed_grant_stays(self):
        observers = {
            "same-req": (("REQ", 1), lambda name: self.c("LOCK", "ACQUIRE", name, "OWNER", "ann", "PX", LONG, "REQ", 1)),
            "direct": (("REQ", 1), lambda name: self.raw()("LOCK", "ACQUIRE", name, "OWNER", "ann", "PX", LONG, "REQ", 1)),
            "no-req": ((), lambda name: self.c("LOCK", "ACQUIRE", name, "OWNER", "ann", "PX", LONG)),
            "check": ((), lambda name: self.c("LOCK", "CHECK", name, "OWNER", "ann")),
            "renew": ((), lambda name: self.c("LOCK", "RENEW", name, "OWNER", "ann", "PX", LONG)),
        }
        for name, (more, observe) in observers.items():
            stalled = self.attempt(name, more=more)
            self.assertEqual(observe(name), 1 if name == "renew" else stalled.reply)
            stalled.leave()
        self.settle()
        self.assertEqual([name for name in observers if not self.holders(name)], [])

    def test_one_observed_name_keeps_all(self):
        stalled = self.attempt("m1", "m2", "m3")
        self.assertEqual(self.c("LOCK", "CHECK", "m2", "OWNER", "ann"), stalled.reply)
        stalled.leave()
        self.settle()
        self.assertEqual([len(self.holders(name)) for name in ("m1", "m2", "m3")], [1, 1, 1])

    def test_a_retry_after_the_withdrawal_acquires_again(self):
        stalled = self.attempt("again", more=("REQ", 1))
        stalled.leave()
        wait_until(lambda: not self.holders("again"), 20, "the withdrawal")
        self.assertGreater(self.c(*stalled.args), stalled.reply)

    def test_a_delayed_release_spares_the_next_acquisition(self):
        release = ("LOCK", "RELEASE", "late", "OWNER", "ann", "REQ", 1)
        self.assertEqual(self.c(*release), 0)
        self.c.ok("LOCK", "ACQUIRE", "late", "OWNER", "ann", "PX", LONG)
        self.assertEqual(self.connect(0)(*release), 0)
        self.assertTrue(self.holders("late"))

    def test_a_retry_while_the_first_proxy_is_frozen(self):
        args = ("LOCK", "ACQUIRE", "frozen", "OWNER", "ann", "PX", LONG, "WAIT", LONG, "REQ", 1)
        self.c.ok("LOCK", "ACQUIRE", "frozen", "OWNER", "bob", "PX", LONG)
        first, proxy = self.connect(0), self.proxies[0]
        first.cmd(*args)
        wait_until(lambda: pairs(self.c.ok("LOCK", "INFO", "frozen"))["waiters"] == 1, 20, "ann to wait")
        self.addCleanup(proxy.proc.send_signal, signal.SIGCONT)
        proxy.proc.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, proxy.pid, os.WSTOPPED)
        self.c.ok("LOCK", "RELEASE", "frozen", "OWNER", "bob")
        token = self.c.ok(*args)
        first.close()
        proxy.proc.send_signal(signal.SIGCONT)
        with Client(proxy.port) as c:
            for _ in range(3):  # lets the proxy report the disconnect
                c.ok("LOCK", "FORCE", "unused")
        self.settle()
        self.assertEqual([holder["token"] for holder in self.holders("frozen")], [token])


class Pipeline(MetaTest):
    NODES = 1

    def test_check_sees_earlier_commands_of_its_pipeline(self):
        with self.meta.raw() as c:
            check = ("LOCK", "CHECK", "l", "OWNER", "ann")
            c.send(harness.encode("LOCK", "ACQUIRE", "l", "OWNER", "ann", "PX", LONG) + harness.encode(*check))
            token = c.read()
            self.assertIsInstance(token, int)
            self.assertEqual([c.read(), c(*check)], [token, token])


class Keepalive(RetryTest):
    NODES = 1

    def sessions(self):
        return {row[0] for row in self.c.ok("SESSION", "LIST")[1]}

    def test_the_lock_lasts_while_either_connection_does(self):
        """The service cannot tell the retry from the original, because either may arrive first."""
        for name, closed in (("first", 0), ("second", 1)):
            args = ("LOCK", "ACQUIRE", name, "OWNER", "ann", "PX", LONG, "KEEPALIVE", "CONNECTION", "REQ", 1)
            tokens, opened = set(), []
            for proxy in range(2):
                before = self.sessions()
                tokens.add(self.connect(proxy).ok(*args))
                opened += self.sessions() - before
            self.assertEqual([(holder["token"], holder["session"]) for holder in self.holders(name)], [(*tokens, opened[1])])
            self.assertEqual(self.c("SESSION", "CLOSE", opened[closed]), 1)  # what expiry does after a disconnect
            self.assertEqual([holder["session"] for holder in self.holders(name)], [opened[1 - closed]])
            self.assertEqual(self.c("SESSION", "CLOSE", opened[1 - closed]), 1)
            self.assertEqual(self.holders(name), [])

    def test_a_retry_after_nosession_runs(self):
        args = ("LOCK", "ACQUIRE", "n", "OWNER", "ann", "REQ", 1, "SESSION")
        self.assertError(self.c(*args, 1 << 52), "NOSESSION")
        self.assertIsInstance(self.c(*args, self.c.ok("SESSION", "OPEN", "PX", LONG)), int)

    def test_keepalive_is_not_promised_for_a_plain_lease(self):
        args = ("LOCK", "ACQUIRE", "plain", "OWNER", "ann", "PX", LONG)
        self.c.ok(*args)
        self.assertError(self.c(*args, "KEEPALIVE", "CONNECTION"), "ERR this owner already holds")


class SessionOwners(RetryTest):
    def login(self, name, proxy):
        self.c.ok("ACL", "SETUSER", name, "on", ">secret", "+@lock", "+session|list", "~*")
        c = self.connect(proxy)
        wait_until(lambda: c("AUTH", name, "secret") == b"OK", 20, "the user to reach the proxy")
        return c

    def test_only_the_owner_and_administrators_use_a_session(self):
        ann, ann_elsewhere, bob = self.login("ann", 0), self.login("ann", 1), self.login("bob", 1)
        session = ann.ok("SESSION", "OPEN", "PX", LONG, "REQ", 1)
        admins = self.c.ok("SESSION", "OPEN", "PX", LONG)
        bobs = bob.ok("SESSION", "OPEN", "PX", LONG, "REQ", 1)
        self.meta.leader().kill()
        for other in (session, admins):
            for text in ("SESSION KEEP %d", "SESSION KEEP %d PX 1", "SESSION CLOSE %d", "LOCK ACQUIRE b OWNER b SESSION %d"):
                self.assertError(bob(*(text % other).split()), "NOPERM the session belongs to another user")
        self.assertEqual([row[0] for row in bob.ok("SESSION", "LIST")[1]], [bobs])
        self.assertEqual({row[0] for row in self.c.ok("SESSION", "LIST")[1]}, {session, admins, bobs})
        self.assertIsInstance(ann_elsewhere("LOCK", "ACQUIRE", "a", "OWNER", "a", "SESSION", session), int)
        self.assertEqual(ann_elsewhere("SESSION", "KEEP", session, "PX", LONG), 1)
        self.assertEqual(self.c("SESSION", "CLOSE", session), 1)
        self.assertEqual(bob("SESSION", "CLOSE", bobs), 1)
        for user in ("ann", "bob"):  # each user of one connection gets its own KEEPALIVE session
            ann_elsewhere.ok("AUTH", user, "secret")
            self.assertIsInstance(ann_elsewhere("LOCK", "ACQUIRE", user, "OWNER", user, "PX", LONG, "KEEPALIVE", "CONNECTION"), int)
        self.meta.heal()
