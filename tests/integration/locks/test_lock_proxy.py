"""Locks through the proxy, with real Redis nodes and three metadata nodes. The proxy waits for locks on behalf of many
clients, including during leader changes.
"""

import itertools
import os
import signal
import sys
import threading
import time

import pytest

import harness
from harness import Client, Proxy, Worker, wait_until
from meta_harness import SECRET, MetaCluster, MetaTest, pairs

LONG = 600000  # ms; a lease that no test outlives
REQUEST_TIMEOUT_MS = 20000  # outlasts an election on a busy host


class LockProxyTest(MetaTest):
    """The metadata service, the cluster and the proxy are shared by the whole file."""

    @classmethod
    def setUpClass(cls):
        """Keeps MetaTest from starting a second service, which the shared proxy would not use."""

    @classmethod
    def tearDownClass(cls):
        """Keeps MetaTest from stopping the shared service after the first class."""

    def setUp(self):
        self.meta.heal()
        self.c = self.client()

    def client(self, **kw):
        c = Client(self.proxy.port, **kw)
        self.addCleanup(c.close)
        return c

    def info(self, name):
        with Client(self.proxy.port) as c:
            reply = c.ok("LOCK", "INFO", name)
            return None if reply is None else pairs(reply)

    def waiters(self, name):
        info = self.info(name)
        return info["waiters"] if info else 0

    def waiter(self, name, owner, *more):
        """Returns a client whose ACQUIRE is already queued."""
        c, before = self.client(), self.waiters(name)
        c.cmd("LOCK", "ACQUIRE", name, "OWNER", owner, "PX", LONG, "WAIT", LONG, *more)
        wait_until(lambda: self.waiters(name) > before, 10, "%s to wait" % owner)
        return c


def setUpModule():
    LockProxyTest.meta = MetaCluster(3)
    LockProxyTest.cluster = harness.Cluster(2, node_timeout=15000)
    LockProxyTest.proxy = Proxy(LockProxyTest.cluster.addresses(), service())


def tearDownModule():
    for what in (LockProxyTest.proxy, LockProxyTest.cluster):
        what.stop()
    LockProxyTest.meta.close()


def service(workers=2):
    return {"meta-nodes": LockProxyTest.meta.addresses(), "meta-secret": SECRET, "workers": workers, "request-timeout": REQUEST_TIMEOUT_MS}


@pytest.mark.core
class Commands(LockProxyTest):
    def test_acquire_and_release(self):
        token = self.c("LOCK", "ACQUIRE", "l", "OWNER", "ann", "PX", LONG)
        self.assertIsInstance(token, int)
        self.assertIsNone(self.c("LOCK", "ACQUIRE", "l", "OWNER", "bob", "PX", LONG))
        self.assertEqual(self.c("LOCK", "CHECK", "l", "OWNER", "ann"), token)
        self.assertEqual(self.c("LOCK", "RELEASE", "l", "OWNER", "ann"), 1)
        self.assertEqual(self.c("LOCK", "RELEASE", "l", "OWNER", "ann"), 0)

    def test_later_pipelined_commands_wait(self):
        key = self.cluster.key(0, "pipelined")
        self.c.ok("LOCK", "ACQUIRE", "p", "OWNER", "ann", "PX", LONG)
        other = self.client()
        other.cmd("SET", key, "before")
        other.cmd("LOCK", "ACQUIRE", "p", "OWNER", "bob", "PX", LONG, "WAIT", LONG)
        other.cmd("SET", key, "behind")
        other.cmd("LOCK", "RELEASE", "p", "OWNER", "bob")
        self.assertEqual(other.read(), b"OK")
        wait_until(lambda: self.waiters("p") == 1, 10, "the request to be queued")
        self.assertEqual(self.c("GET", key), b"before")
        self.c.ok("LOCK", "RELEASE", "p", "OWNER", "ann")
        self.assertIsInstance(other.read(), int)
        self.assertEqual([other.read(), other.read()], [b"OK", 1])
        self.assertEqual(self.c("GET", key), b"behind")

    def test_resp3_and_wait_timeout(self):
        self.c.ok("HELLO", "3")
        self.c.ok("LOCK", "ACQUIRE", "three", "OWNER", "ann", "PX", LONG)
        started = time.monotonic()
        self.assertIsNone(self.c("LOCK", "ACQUIRE", "three", "OWNER", "bob", "PX", LONG, "WAIT", 200))
        self.assertGreaterEqual(time.monotonic() - started, 0.2)
        self.assertEqual(dict(self.c("LOCK", "INFO", "three"))[b"holders"], 1)

    def test_command_metadata_and_syntax_errors(self):
        docs = self.c("COMMAND", "DOCS", "lock|acquire", "session")
        self.assertEqual(docs[0], b"lock|acquire")
        self.assertEqual(self.c("COMMAND", "INFO", "lock|acquire")[0][1], -5)
        mixed = self.c("COMMAND", "INFO", "get", "LOCK", "nosuch", "session|open", "set")
        self.assertEqual([entry and entry[0] for entry in mixed], [b"get", b"lock", None, b"session|open", b"set"])
        self.assertEqual(mixed[3], [b"session|open", -4, [b"noscript", b"loading", b"stale"], 0, 0, 0, [b"@slow"], [], [], []])
        self.assertEqual(self.c("COMMAND", "DOCS", "get", "lock", "nosuch", "session")[::2], [b"get", b"lock", b"session"])
        self.assertEqual(self.c("COMMAND", "GETKEYS", "GET", "lock"), [b"lock"])
        self.assertError(self.c("COMMAND", "GETKEYS", "LOCK", "INFO", "a"), "ERR The command has no key arguments")
        self.assertIn(b"OPEN (PX <ms> | EX <seconds>) [REQ <id>]", self.c("SESSION", "HELP"))
        self.assertIn(b"[KEEPALIVE CONNECTION]", b"".join(self.c("LOCK", "HELP")))
        self.assertError(self.c("LOCK", "ACQUIRE", "l"), "ERR wrong number of arguments for 'lock|acquire' command")
        self.assertError(self.c("LOCK", "NONE"), "ERR unknown subcommand")
        self.assertError(self.c("LOCK", "ACQUIRE", "l", "OWNER", "a", "PX", "0"), "ERR px must be between")

    def test_not_in_transactions(self):
        self.c.ok("MULTI")
        self.assertError(self.c("LOCK", "RELEASE", "l", "OWNER", "ann"), "ERR")
        self.assertError(self.c("EXEC"), "EXECABORT")
        self.assertError(self.c("EVAL", "return redis.call('LOCK', 'LIST')", 0), "ERR")

    def test_without_a_service(self):
        proxy = Proxy(self.cluster.addresses(), {"workers": 1})
        self.addCleanup(proxy.stop)
        with Client(proxy.port) as c:
            for args in (("LOCK", "LIST"), ("SESSION", "OPEN", "PX", 9)):
                self.assertError(c(*args), "ERR No metadata service is configured")


@pytest.mark.asan
class Clients(LockProxyTest):
    def test_disconnected_client_leaves_queue(self):
        self.c.ok("LOCK", "ACQUIRE", "g", "OWNER", "ann", "PX", LONG)
        gone, stays = self.waiter("g", "bob"), self.waiter("g", "cat")
        gone.close()
        wait_until(lambda: self.waiters("g") == 1, 10, "the waiter to be removed")
        self.c.ok("LOCK", "RELEASE", "g", "OWNER", "ann")
        self.assertIsInstance(stays.read(), int)

    def test_unblock(self):
        """CLIENT UNBLOCK cancels the wait and leaves the connection usable. It has no effect on an idle client."""
        self.c.ok("LOCK", "ACQUIRE", "u", "OWNER", "ann", "PX", LONG)
        for how, resp in (("TIMEOUT", 2), ("ERROR", 2), ("TIMEOUT", 3)):
            c = self.client()
            c.ok("HELLO", resp)
            number = c.ok("CLIENT", "ID")
            self.assertEqual(self.c("CLIENT", "UNBLOCK", number, how), 0)
            c.cmd("LOCK", "ACQUIRE", "u", "OWNER", "bob", "PX", LONG, "WAIT", LONG)
            wait_until(lambda: self.waiters("u") == 1, 10, "bob to wait")
            self.assertEqual(self.c("CLIENT", "UNBLOCK", number, how), 1)
            if how == "ERROR":
                self.assertError(c.read(), "UNBLOCKED client unblocked via CLIENT UNBLOCK")
            else:
                self.assertIsNone(c.read())
            wait_until(lambda: self.waiters("u") == 0, 10, "the waiter to be removed")
            self.assertIsNone(c("LOCK", "ACQUIRE", "u", "OWNER", "bob", "PX", LONG))

    def test_grant_to_disconnected_client_is_withdrawn(self):
        """A lock granted to a client that is disconnecting is freed immediately, not when its lease expires.

        The proxy is frozen so that it sees the grant and the disconnect together, in either order. A grant that it had
        already delivered would correctly be kept.
        """
        frozen_proxy = Proxy(self.cluster.addresses(), service(workers=1))
        self.addCleanup(frozen_proxy.stop)
        self.addCleanup(frozen_proxy.proc.send_signal, signal.SIGCONT)
        for i in range(30):
            self.c.ok("LOCK", "ACQUIRE", "m", "OWNER", "ann", "PX", LONG)
            gone = frozen_proxy.client()
            gone.cmd("LOCK", "ACQUIRE", "m", "OWNER", "bob", "PX", LONG, "WAIT", LONG)
            wait_until(lambda: self.waiters("m") == 1, 10, "bob to wait")
            frozen_proxy.proc.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, frozen_proxy.pid, os.WSTOPPED)
            if i % 2:
                gone.close()
            self.assertEqual(self.c("LOCK", "RELEASE", "m", "OWNER", "ann"), 1)
            self.assertEqual(self.info("m")["held_by"][0]["owner"], "bob")
            gone.close()
            frozen_proxy.proc.send_signal(signal.SIGCONT)
            token = self.c("LOCK", "ACQUIRE", "m", "OWNER", "cat", "PX", LONG, "WAIT", 10000)
            self.assertIsInstance(token, int, i)
            self.c.ok("LOCK", "RELEASE", "m", "OWNER", "cat")

    def test_thousands_wait(self):
        count = 2000
        self.c.ok("LOCK", "ACQUIRE", "many", "OWNER", "ann", "PX", LONG)
        clients = [self.client() for _ in range(count)]
        for i, client in enumerate(clients):
            client.cmd("LOCK", "ACQUIRE", "many", "OWNER", i, "PX", LONG, "WAIT", LONG)
        wait_until(lambda: self.waiters("many") == count, 60, "all to wait")
        self.assertIsInstance(self.c("LOCK", "ACQUIRE", "another", "OWNER", "ann", "PX", LONG), int)
        for client in clients[1000:]:
            client.close()
        wait_until(lambda: self.waiters("many") == 1000, 60, "half of them to have left")
        self.c.ok("LOCK", "RELEASE", "many", "OWNER", "ann")
        holder = int(self.info("many")["held_by"][0]["owner"])
        self.assertIsInstance(clients[holder].read(), int)
        self.assertEqual(clients[holder]("LOCK", "RELEASE", "many", "OWNER", holder), 1)
        self.assertNotEqual(int(self.info("many")["held_by"][0]["owner"]), holder)


class Keepalive(LockProxyTest):
    def test_a_lock_lives_as_long_as_its_connection(self):
        holder = self.client()
        args = ("OWNER", "ann", "PX", 4500, "KEEPALIVE", "CONNECTION")
        for name in ("k1", "k2"):
            self.assertIsInstance(holder("LOCK", "ACQUIRE", name, *args), int)
        started = time.monotonic()
        self.assertIsNone(self.c("LOCK", "ACQUIRE", "k1", "OWNER", "bob", "PX", LONG, "WAIT", 5000))
        self.assertEqual(holder("LOCK", "RELEASE", "k2", "OWNER", "ann"), 1)
        holder.close()
        self.assertIsInstance(self.c("LOCK", "ACQUIRE", "k1", "OWNER", "bob", "PX", LONG, "WAIT", LONG), int)
        self.assertGreater(time.monotonic() - started, 5.2)

    @pytest.mark.core
    @pytest.mark.long
    def test_options_in_any_order(self):
        """An option is not a lock name, for the service or for the user's permissions."""
        self.c.ok("ACL", "SETUSER", "orderly", "on", ">pw", "+@all", "~any:*")
        c = self.client()
        c.ok("AUTH", "orderly", "pw")
        for options in itertools.permutations(("OWNER wait", "EX 600", "WAIT 100", "KEEPALIVE CONNECTION")):
            self.assertIsInstance(c("LOCK", "ACQUIRE", "any:1", "any:2", *" ".join(options).split()), int, options)
            self.assertEqual(c("LOCK", "RELEASE", "any:1", "any:2", "ALL", "OWNER", "wait"), 2)
        self.assertError(c("LOCK", "ACQUIRE", "any:1", "other", "PX", 5, "OWNER", "a"), "NOPERM")
        c.ok("LOCK", "ACQUIRE", "any:1", "EX", 600, "OWNER", "a")
        (holder,) = pairs(c("LOCK", "INFO", "any:1"))["held_by"]
        self.assertEqual(holder["ttl_ms"], 600000)

    def test_syntax(self):
        for args in ("KEEPALIVE CONNECTION", "PX 9 EX 9 KEEPALIVE CONNECTION", "PX 9 KEEPALIVE ALWAYS", "PX 9 SESSION 1 KEEPALIVE CONNECTION"):
            self.assertError(self.c("LOCK", "ACQUIRE", "k", "OWNER", "a", *args.split()), "ERR syntax error")


class Events(LockProxyTest):
    def test_subscribers_receive_events(self):
        channel, pattern, three = self.client(), self.client(), self.client()
        three.ok("HELLO", 3)
        channel("SUBSCRIBE", "__lock__:e1")
        pattern("PSUBSCRIBE", "__lock__:e*")
        three("SUBSCRIBE", "__lock__:e2")
        token = self.c.ok("LOCK", "ACQUIRE", "e1", "OWNER", "ann", "PX", LONG)
        self.c.ok("LOCK", "RENEW", "e1", "OWNER", "ann", "PX", LONG)
        self.c.ok("LOCK", "RELEASE", "e1", "OWNER", "ann")
        second = self.c.ok("LOCK", "ACQUIRE", "e1", "OWNER", "bob", "PX", 100)
        third = self.c.ok("LOCK", "ACQUIRE", "e1", "OWNER", "cat cat", "PX", LONG, "WAIT", LONG)
        self.c.ok("LOCK", "FORCE", "e1")
        texts = ["granted %d ann" % token, "released %d ann" % token, "granted %d bob" % second, "expired %d bob" % second]
        texts += ["granted %d cat cat" % third, "lost %d cat cat" % third]
        for text in texts:
            self.assertEqual(channel.read(10), [b"message", b"__lock__:e1", text.encode()])
        received = []
        while len(received) < len(texts):
            message = pattern.read(10)
            self.assertEqual(message[:3], [b"pmessage", b"__lock__:e*", b"__lock__:e1"])
            received.append(message[3].decode())
        self.assertEqual(received, texts)
        token = self.c.ok("LOCK", "ACQUIRE", "e2", "OWNER", "ann", "PX", LONG)
        self.assertEqual(three.read(10), harness.Push([b"message", b"__lock__:e2", b"granted %d ann" % token]))
        old = self.meta.leader()
        old.kill()  # the next leader publishes events too
        self.assertEqual(three.read_until_close(30), b"")
        three = self.client()
        three.ok("SUBSCRIBE", "__lock__:e2")
        self.c.ok("LOCK", "RELEASE", "e2", "OWNER", "ann")
        self.assertEqual(three.read(10)[2], b"released %d ann" % token)


HOLDER = """
import sys, time
sys.path.insert(0, sys.argv[1])
from harness import Client, ReplyError
port, owner, fenced = int(sys.argv[2]), sys.argv[3], sys.argv[4] == "fenced"
with Client(port) as c:
    while c("GET", "stop") is None:
        token = c.ok("LOCK", "ACQUIRE", "counter", "OWNER", owner, "PX", 100, "WAIT", 10000)
        if token is None:
            continue
        guard = ("FENCED", "counter", token) if fenced else ()
        value = c(*guard, "GET", "counter")
        if not isinstance(value, ReplyError):
            time.sleep(0.002)
            if c(*guard, "SET", "counter", int(value or 0) + 1) == b"OK":
                c.ok("INCR", "acknowledged")
        c.ok("LOCK", "RELEASE", "counter", "OWNER", owner)
"""


def unordered(reply):
    """Sorts maps, which are lists of pairs in arbitrary order."""
    if not isinstance(reply, (list, tuple)):
        return reply
    items = [unordered(item) for item in reply]
    return sorted(items, key=repr) if reply and all(isinstance(item, tuple) for item in reply) else items


@pytest.mark.core
@pytest.mark.ci
class Fenced(LockProxyTest):
    def setUp(self):
        super().setUp()
        self.cluster.flush()

    def take(self, name):
        """Takes the lock from its holder, and returns the new token."""
        self.c.ok("LOCK", "FORCE", name)
        return self.c.ok("LOCK", "ACQUIRE", name, "OWNER", "me", "PX", LONG)

    def test_lower_token_is_rejected(self):
        other, first = self.take("fenced-other"), self.take("fenced")
        self.assertEqual(self.c("FENCED", "fenced", first, "SET", "k", "seven"), b"OK")
        self.assertEqual(self.c("FENCED", "fenced", first, "APPEND", "k", "!"), 6)
        self.assertEqual(self.c("FENCED", "fenced", self.take("fenced"), "GET", "k"), b"seven!")
        self.assertError(self.c("FENCED", "fenced", first, "SET", "k", "late"), "STALETOKEN Token %d does not hold" % first)
        self.assertEqual(self.c("FENCED", "fenced-other", other, "SET", "k", "x"), b"OK")
        self.assertEqual(self.c("RANDOMKEY"), b"k")
        self.assertEqual(harness.undelayed_scan(self.c, 0, "COUNT", 1000), [b"0", [b"k"]])

    def test_replies_match_unfenced_command(self):
        steps = [
            "SET s 1", "INCR s", "INCRBYFLOAT s 0.5", "LPUSH l a b c", "LPOP l", "LPOP l 2", "LPOP l", "HSET h a 1 b 2",
            "HGETALL h", "SADD t a", "SPOP t", "ZADD z 1.5 a", "ZADD z INCR 2 a", "ZPOPMIN z", "SET s x NX", "GETDEL s",
            "LPUSH h x", "INCR l x", "SET s", "EXPIRE h 100", "HINCRBYFLOAT h a 0.25", "SMEMBERS t", "GETSET s y",
            # Arrays and maps that contain nil.
            "HMGET h none a none", "MGET none", "ZADD z 1.5 a", "ZMSCORE z none a none", "GEOADD g 1 1 p", "GEOPOS g none p none",
            "GEOHASH g none p", "BITFIELD b OVERFLOW FAIL INCRBY u8 0 300 GET u8 0", "XADD x 1-1 f v", "XGROUP CREATE x g 0",
            "XINFO GROUPS x", "XINFO STREAM x FULL", "XINFO STREAM x", "XPENDING x g", "XREADGROUP GROUP g c STREAMS x >", "XDEL x 1-1",
            "XREADGROUP GROUP g c STREAMS x 0", "XREADGROUP GROUP g c STREAMS x >",
        ]  # fmt: skip
        for resp in (2, 3):
            self.c.ok("HELLO", resp)
            for guard in ((), ("FENCED", "fenced", self.take("fenced"))):
                self.cluster.flush()
                replies = [self.c(*guard, *step.split()) for step in steps]
                if not guard:
                    plain = replies
            for step, want, got in zip(steps, plain, replies):
                self.assertEqual(unordered(got), unordered(want), (resp, step))

    def test_rejects_unsupported_commands(self):
        for args, error in (
            ("0 SET k v", "ERR The fencing token must be"),
            ("1 BLPOP k 0", "ERR 'blpop' cannot be fenced: blocking commands"),
            ("1 EVAL return 0", "ERR 'eval' cannot be fenced: it has no key"),
            ("1 MSET a 1 b 2", "ERR 'mset' cannot be fenced: its keys are in different slots"),
            ("1 PUBLISH a b", "ERR 'publish' cannot be fenced"),
            ("1 DBSIZE x", "ERR wrong number of arguments for 'dbsize' command"),
            ("1 NONE x", "ERR unknown command 'NONE'"),
        ):
            self.assertError(self.c("FENCED", "l", *args.split()), error)

    def test_in_a_numbered_database(self):
        self.c.ok("SELECT", 3)
        stale, token = self.take("fenced"), self.take("fenced")
        self.assertEqual(self.c("FENCED", "fenced", token, "MSET", "a", 1, "b", 2), b"OK")
        self.assertError(self.c("FENCED", "fenced", stale, "DEL", "b"), "STALETOKEN")
        self.assertEqual((self.c("MGET", "a", "b"), self.c("DBSIZE")), ([b"1", b"2"], 2))
        self.assertIsNone(self.client()("GET", "a"))

    def count(self, mode, enough):
        """Runs holder processes, freezing each until it loses the lock. Returns the number of lost updates."""
        support = os.path.dirname(harness.__file__)
        procs = {}
        for owner in ("a", "b", "c"):
            argv = [sys.executable, "-c", HOLDER, support, str(self.proxy.port), owner, mode]
            procs[owner] = harness.spawn(argv, None, None)
            self.addCleanup(harness.stop_process, procs[owner])
        rounds = 0
        while not enough(rounds):
            holder = self.holder()
            if holder is None:
                continue
            procs[holder].send_signal(signal.SIGSTOP)
            wait_until(lambda: self.holder() not in (None, holder), 20, "another owner to hold the lock")
            procs[holder].send_signal(signal.SIGCONT)
            rounds += 1
        self.c.ok("SET", "stop", 1)
        for proc in procs.values():
            proc.wait(60)
        return self.lost()

    def holder(self):
        info = self.info("counter")
        return str(info["held_by"][0]["owner"]) if info and info["held_by"] else None

    def lost(self):
        return int(self.c("GET", "acknowledged") or 0) - int(self.c("GET", "counter") or 0)

    def test_no_update_is_lost(self):
        self.assertEqual(self.count("fenced", lambda rounds: rounds >= 15), 0)

    def test_without_a_fence_updates_are_lost(self):
        """Control case: shows that the previous test can detect lost updates."""
        until = time.monotonic() + 60
        lost = self.count("plain", lambda rounds: self.lost() > 1 or time.monotonic() > until)
        self.assertGreater(lost, 0)


class Tagged(LockProxyTest):
    """KEYWAY TAGGED, which lets a proxy multiplex the requests of many clients."""

    def tagged(self, name=None):
        c = self.raw()
        c.ok("HELLO", "3")
        self.assertIsInstance(c("KEYWAY", "TAGGED", name or self.id()), int)
        return c

    def reply(self, c):
        """Returns the next reply that is not a push."""
        while True:
            value = c.read()
            if not isinstance(value, harness.Push):
                return value

    def test_replies_do_not_wait_for_each_other(self):
        c = self.tagged()
        c.cmd(1, "LOCK", "ACQUIRE", "t", "OWNER", "a", "PX", LONG)
        self.assertIsInstance(self.reply(c)[1], int)
        c.cmd(2, "LOCK", "ACQUIRE", "t", "OWNER", "b", "PX", LONG, "WAIT", LONG)
        c.cmd(3, "LOCK", "CHECK", "t", "OWNER", "b")
        self.assertEqual(self.reply(c), [3, None])
        c.cmd(4, "LOCK", "RELEASE", "t", "OWNER", "a")
        replies = dict((self.reply(c), self.reply(c)))
        self.assertEqual(replies[4], 1)
        self.assertIsInstance(replies[2], int)
        c.cmd(5, "LOCK", "FORCE", "t")
        self.assertEqual(self.reply(c), [5, 1])

    def test_tag_makes_request_idempotent(self):
        """A request that is resent on another connection with the same name gets the original reply."""
        first, second = self.tagged("one name"), self.tagged("one name")
        for tag, args in enumerate((("ACQUIRE", "i", "OWNER", "a", "PX", LONG), ("RELEASE", "i", "OWNER", "a"))):
            first.cmd(tag, "LOCK", *args)
            reply = self.reply(first)
            second.cmd(tag, "LOCK", *args)
            self.assertEqual(self.reply(second), reply)
        self.assertIsNone(self.info("i"))

    @pytest.mark.timing
    def test_disconnect_notice_cancels_wait_and_grant(self):
        c = self.tagged()
        self.c.ok("LOCK", "ACQUIRE", "v", "OWNER", "a", "PX", LONG)
        c.cmd(1, "LOCK", "ACQUIRE", "v", "OWNER", "b", "PX", LONG, "WAIT", LONG)
        wait_until(lambda: self.waiters("v") == 1, 10, "the request to be queued")
        c.cmd(1)
        self.assertEqual(self.reply(c), [1, b"LEFT"])
        wait_until(lambda: self.waiters("v") == 0, 10, "the waiter to be removed")
        self.c.ok("LOCK", "RELEASE", "v", "OWNER", "a")
        c.send(harness.encode(2, "LOCK", "ACQUIRE", "v", "OWNER", "b", "PX", LONG) + harness.encode(2))
        self.assertEqual(self.reply(c), [2, b"LEFT"])
        # The bound must stay below the 2 s for which a disconnected client keeps its grant (KW_LEASES_GRACE_MS).
        wait_until(lambda: self.info("v") is None, 1.5, "the grant to be withdrawn immediately")

    def test_rejects_invalid_requests(self):
        c = self.tagged()
        c.cmd(1, "KEYWAY", "WATCH")
        self.assertError(self.reply(c)[1], "ERR 'keyway|watch' is not allowed on a tagged connection")
        c.cmd("LOCK", "LIST")
        with self.assertRaises(harness.ConnectionClosed):
            self.reply(c)


class Contender:
    """Acquires a lock in a loop, without retries or REQ. Every reply must be a definite outcome."""

    def __init__(self, proxy, name, owner, stop, shared):
        self.name, self.owner, self.stop, self.shared = name, owner, stop, shared
        self.c = Client(proxy.port)

    def run(self):
        with self.c:
            while not self.stop.is_set():
                token = self.c.ok("LOCK", "ACQUIRE", self.name, "OWNER", self.owner, "PX", LONG, "WAIT", LONG)
                if self.shared.setdefault(self.name, self.owner) != self.owner:
                    self.shared["problems"].append("%s and %s" % (self.owner, self.shared[self.name]))
                if token <= self.shared["token"].get(self.name, 0):
                    self.shared["problems"].append("token %d is not new" % token)
                self.shared["token"][self.name] = token
                self.shared["rounds"] += 1
                self.shared["at"].append(time.monotonic())
                del self.shared[self.name]
                if self.c.ok("LOCK", "RELEASE", self.name, "OWNER", self.owner) != 1:
                    self.shared["problems"].append("%s had lost it" % self.owner)


class Failures(LockProxyTest):
    def contend(self, fail, recover, times):
        """Fails the leader repeatedly under contention. Returns the longest gap between grants for each failure."""
        stop, shared = threading.Event(), {"problems": [], "token": {}, "rounds": 0, "at": []}
        workers = [Worker(Contender(self.proxy, "l%d" % (i % 2), "o%d" % i, stop, shared).run) for i in range(6)]
        gaps = []
        for _ in range(times):
            rounds = shared["rounds"] + 50
            wait_until(lambda: shared["rounds"] >= rounds, 60, "the locks to be taken")
            old, started = self.meta.leader(), time.monotonic()
            fail(old)
            rounds = shared["rounds"] + 50
            wait_until(lambda: shared["rounds"] >= rounds, 60, "the locks to be taken under another leader")
            at = [t for t in shared["at"] if t >= started - 0.1]
            gaps.append(max(b - a for a, b in zip(at, at[1:])))
            recover(old)
            self.meta.wait_caught_up()
        stop.set()
        for worker in workers:
            worker.finish()
        self.assertEqual(shared["problems"], [])
        return gaps

    @pytest.mark.timing
    def test_leaders_die(self):
        gaps = self.contend(lambda node: node.kill(), lambda node: node.start(), 3)
        print("without a lock for %s ms " % [round(gap * 1000) for gap in gaps], end="", flush=True)
        self.assertLess(min(gaps), 2 * harness.TIME_SCALE)

    def test_leaders_freeze(self):
        self.contend(lambda node: node.stop(), lambda node: node.cont(), 2)

    @pytest.mark.core
    @pytest.mark.long
    def test_waiters_keep_their_places(self):
        self.c.ok("LOCK", "ACQUIRE", "kept", "OWNER", "ann", "PX", LONG)
        clients = [self.waiter("kept", "o%d" % i) for i in range(5)]
        old = self.meta.leader()
        old.kill()
        self.meta.wait_leader(other_than=old)
        time.sleep(2.5)  # longer than a waiter's grace period (KW_LEASES_GRACE_MS)
        self.assertEqual([claim["owner"] for claim in self.info("kept")["queue"]], ["o%d" % i for i in range(5)])
        self.c.ok("LOCK", "RELEASE", "kept", "OWNER", "ann")
        for i, client in enumerate(clients):
            self.assertIsInstance(client.read(), int)
            self.assertEqual(client("LOCK", "RELEASE", "kept", "OWNER", "o%d" % i), 1)

    def acquire_without_a_majority(self, name, timeout_ms):
        """Kills both followers and sends an ACQUIRE that times out. Returns the followers."""
        self.c.ok("LOCK", "LIST")  # connects the proxy to the leader
        followers = self.meta.followers()
        for node in followers:
            node.kill()
        self.c.ok("CONFIG", "SET", "request-timeout", timeout_ms)
        self.addCleanup(self.c.ok, "CONFIG", "SET", "request-timeout", REQUEST_TIMEOUT_MS)
        self.assertError(self.c("LOCK", "ACQUIRE", name, "OWNER", "ann", "PX", LONG), ("INDOUBT", "NOQUORUM"))
        return followers

    def test_without_a_majority(self):
        """The leader steps down, after at most two election timeouts, before the first request times out."""
        self.acquire_without_a_majority("nq", 4 * self.meta.directives["election-timeout"])
        self.c.ok("CONFIG", "SET", "request-timeout", 500)
        self.assertError(self.c("LOCK", "ACQUIRE", "nq", "OWNER", "bob", "PX", LONG), "NOQUORUM")
        self.meta.heal()
        wait_until(lambda: self.info("nq") is None, 20, "no lock to be left")

    @pytest.mark.timing  # the request must time out before the leader steps down
    def test_a_request_that_times_out_before_the_leader_steps_down_leaves_no_lock(self):
        leader = self.meta.leader()
        followers = self.acquire_without_a_majority("abandoned", 100)
        wait_until(lambda: leader.status()["role"] != "leader", 20, "the leader to step down")
        followers[0].start()  # the old leader has the longer log, so it wins and commits the ACQUIRE
        self.meta.wait_leader()
        wait_until(lambda: self.info("abandoned") is None, 5, "the proxy to release the lock")

    def test_locks_survive_proxy_crash(self):
        proxy = Proxy(self.cluster.addresses(), service(workers=1))
        with Client(proxy.port) as c:
            token = c.ok("LOCK", "ACQUIRE", "kept on", "OWNER", "ann", "PX", LONG)
            harness.stop_process(proxy.proc)
        # Wait for longer than a withdrawal takes (KW_LEASES_GRACE_MS). LOCK CHECK comes later, because it would prevent one.
        self.assertIsNone(self.c("LOCK", "ACQUIRE", "kept on", "OWNER", "bob", "PX", LONG, "WAIT", 2500))
        self.assertEqual(self.c("LOCK", "CHECK", "kept on", "OWNER", "ann"), token)
        self.assertEqual(self.c("LOCK", "RENEW", "kept on", "OWNER", "ann", "PX", 100), 1)
        self.assertIsInstance(self.c("LOCK", "ACQUIRE", "kept on", "OWNER", "bob", "PX", LONG, "WAIT", LONG), int)
