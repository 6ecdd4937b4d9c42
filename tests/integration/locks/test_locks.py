"""Locks on real metadata nodes: grant order and timing, and that no failure loses a lock or grants it twice."""

import threading
import time

import pytest

import harness
from harness import ConnectionClosed, ReplyError, Worker, wait_until
from meta_harness import MetaCluster, MetaNode, MetaTest, pairs

LONG = 600000  # ms; a lease that no test outlives


class LockTest(MetaTest):
    def setUp(self):
        self.c = self.raw()

    def waiter(self, *args, node=None):
        """Returns a connection whose ACQUIRE is already queued."""
        c = self.raw(node)
        name = args[0]
        before = self.waiters(name)
        c.cmd("LOCK", "ACQUIRE", *args)
        wait_until(lambda: self.waiters(name) > before, 10, "%s to wait" % (args,))
        return c

    def waiters(self, name):
        info = self.info(name)
        return info["waiters"] if info else 0

    def info(self, name):
        with self.meta.raw() as c:
            reply = c.ok("LOCK", "INFO", name)
            return None if reply is None else pairs(reply)

    def assertRejected(self, reply, start):
        self.assertIsInstance(reply, ReplyError)
        self.assertTrue(str(reply).startswith(start), reply)


class Locks(LockTest):
    NODES = 1

    def test_acquire_and_release(self):
        first = self.c("LOCK", "ACQUIRE", "l", "OWNER", "ann", "PX", LONG)
        self.assertIsInstance(first, int)
        self.assertIsNone(self.c("LOCK", "ACQUIRE", "l", "OWNER", "bob", "PX", LONG))
        self.assertEqual(self.c("LOCK", "CHECK", "l", "OWNER", "ann"), first)
        self.assertIsNone(self.c("LOCK", "CHECK", "l", "OWNER", "bob"))
        self.assertEqual(self.c("LOCK", "RENEW", "l", "OWNER", "ann", "PX", LONG), 1)
        self.assertEqual(self.c("LOCK", "RENEW", "l", "OWNER", "bob", "PX", LONG), 0)
        self.assertEqual(self.c("LOCK", "RELEASE", "l", "OWNER", "bob"), 0)
        self.assertEqual(self.c("LOCK", "RELEASE", "l", "OWNER", "ann"), 1)
        self.assertEqual(self.c("LOCK", "RELEASE", "l", "OWNER", "ann"), 0)
        self.assertGreater(self.c("LOCK", "ACQUIRE", "l", "OWNER", "bob", "PX", LONG), first)
        self.assertEqual(self.c("LOCK", "FORCE", "l"), 1)

    def test_a_pipeline_keeps_its_order(self):
        args = ("l", "OWNER", "ann")
        for _ in range(20):
            self.c.cmd("LOCK", "ACQUIRE", *args, "PX", LONG)
            self.c.cmd("LOCK", "RELEASE", *args)
        for _ in range(20):
            self.assertIsInstance(self.c.read(), int)
            self.assertEqual(self.c.read(), 1)
        self.assertIsNone(self.info("l"))

    def test_polls_do_not_enter_the_log(self):
        self.c.ok("LOCK", "ACQUIRE", "polled", "OWNER", "ann", "PX", LONG)
        entries = int(self.meta.leader().info("raft")["entries"])
        for _ in range(50):
            self.assertIsNone(self.c("LOCK", "ACQUIRE", "polled", "OWNER", "bob", "PX", LONG))
            self.assertEqual(self.c("LOCK", "RELEASE", "polled", "OWNER", "bob"), 0)
        self.assertLess(int(self.meta.leader().info("raft")["entries"]) - entries, 10)

    def test_lease_expires(self):
        started = time.monotonic()
        first = self.c("LOCK", "ACQUIRE", "short", "OWNER", "ann", "PX", 300)
        second = self.c("LOCK", "ACQUIRE", "short", "OWNER", "bob", "PX", LONG, "WAIT", 20000)
        self.assertGreater(second, first)
        self.assertGreaterEqual(time.monotonic() - started, 0.3)
        self.assertEqual(self.c("LOCK", "RENEW", "short", "OWNER", "ann", "PX", LONG), 0)

    def test_renewals_extend_lease(self):
        self.c.ok("LOCK", "ACQUIRE", "kept", "OWNER", "ann", "PX", 3000)
        until = time.monotonic() + 4
        while time.monotonic() < until:
            self.assertEqual(self.c("LOCK", "RENEW", "kept", "OWNER", "ann", "PX", 3000), 1)

    def test_waiters_are_served_in_order(self):
        last = self.c.ok("LOCK", "ACQUIRE", "q", "OWNER", "0", "PX", LONG)
        clients = [self.waiter("q", "OWNER", i, "PX", LONG, "WAIT", LONG) for i in range(1, 6)]
        self.assertEqual([claim["owner"] for claim in self.info("q")["queue"]], ["1", "2", "3", "4", "5"])
        for i, client in enumerate(clients):
            self.assertEqual(self.c("LOCK", "RELEASE", "q", "OWNER", i), 1)
            token = client.read()
            self.assertGreater(token, last)
            last = token

    def test_wait_times_out_or_is_canceled(self):
        self.c.ok("LOCK", "ACQUIRE", "w", "OWNER", "ann", "PX", LONG)
        started = time.monotonic()
        self.assertIsNone(self.c("LOCK", "ACQUIRE", "w", "OWNER", "bob", "PX", LONG, "WAIT", 200))
        self.assertGreaterEqual(time.monotonic() - started, 0.2)
        self.assertEqual(self.waiters("w"), 0)
        client = self.waiter("w", "OWNER", "bob", "PX", LONG, "WAIT", LONG)
        self.assertEqual(self.c("LOCK", "CANCEL", "w", "OWNER", "bob"), 1)
        self.assertIsNone(client.read())

    def test_disconnected_client_leaves_queue(self):
        self.c.ok("LOCK", "ACQUIRE", "g", "OWNER", "ann", "PX", LONG)
        gone = self.waiter("g", "OWNER", "bob", "PX", LONG, "WAIT", LONG)
        client = self.waiter("g", "OWNER", "cat", "PX", LONG, "WAIT", LONG)
        gone.close()
        wait_until(lambda: self.waiters("g") == 1, 10, "the waiter to be removed")
        self.c.ok("LOCK", "RELEASE", "g", "OWNER", "ann")
        self.assertIsInstance(client.read(), int)

    def test_reconnected_client_keeps_its_place(self):
        self.c.ok("LOCK", "ACQUIRE", "b", "OWNER", "ann", "PX", LONG)
        args = ("b", "OWNER", "bob", "PX", LONG, "WAIT", LONG, "REQ", "request 1")
        gone = self.waiter(*args)
        client = self.waiter("b", "OWNER", "cat", "PX", LONG, "WAIT", LONG)
        reconnected = self.raw()
        gone.close()
        reconnected.cmd("LOCK", "ACQUIRE", *args)
        time.sleep(2.5)  # outlasts the grace period (KW_LEASES_GRACE_MS); the queue must not change
        self.assertEqual([claim["owner"] for claim in self.info("b")["queue"]], ["bob", "cat"])
        self.c.ok("LOCK", "RELEASE", "b", "OWNER", "ann")
        self.assertIsInstance(reconnected.read(), int)
        self.assertEqual(reconnected("LOCK", "RELEASE", "b", "OWNER", "bob"), 1)
        self.assertIsInstance(client.read(), int)

    @pytest.mark.core
    @pytest.mark.long
    def test_force_serves_other_clients_while_it_removes_many_holders(self):
        names, owners = ["crowd:%d" % n for n in range(16)], 2000
        self.c.pipeline([("LOCK", "ACQUIRE", *names, "OWNER", n, "PX", LONG, "SHARED") for n in range(owners)])
        writer = self.waiter(names[0], "OWNER", "writer", "PX", LONG, "WAIT", LONG)
        removed, between = self.c.pipeline([("LOCK", "FORCE", *names), ("LOCK", "ACQUIRE", "between", "OWNER", "ann", "PX", LONG)])
        self.assertEqual(removed, len(names) * owners)
        self.assertLess(between, writer.read())  # tokens show the order of the grants
        self.assertEqual([self.info(name) for name in names[1:]], [None] * 15)

    @pytest.mark.core
    @pytest.mark.long
    def test_one_release_grants_a_limited_number_of_locks(self):
        names, wait = ["group:%d" % n for n in range(16)], ("PX", LONG, "WAIT", LONG)
        self.c.ok("LOCK", "ACQUIRE", *names, "OWNER", "ann", "PX", LONG)
        readers = [self.raw(), self.raw()]
        for n in range(1024):
            readers[n % 2].cmd("LOCK", "ACQUIRE", *names, "OWNER", n, *wait, "SHARED")
        wait_until(lambda: self.waiters(names[0]) == 1024, 60, "the readers to wait")
        self.assertRejected(self.c("LOCK", "ACQUIRE", names[0], "OWNER", "bob", "PX", LONG, "WAIT", 1, "SHARED"), "QUEUEFULL")
        self.assertIsInstance(self.c("LOCK", "ACQUIRE", "group:free", "OWNER", "bob", *wait, "SHARED"), int)
        self.waiter(names[0], "OWNER", "writer", *wait)
        self.c.ok("LOCK", "RELEASE", *names, "OWNER", "ann")
        self.assertEqual({type(token) for reader in readers for token in reader.read_n(512)}, {int})
        self.waiter(names[0], "OWNER", "bob", *wait, "SHARED")

    def test_a_full_queue(self):
        self.c.ok("LOCK", "ACQUIRE", "full", "OWNER", "ann", "PX", LONG)
        counts = [1000] * 16 + [384]  # the server stops reading a connection at 1,024 outstanding requests
        clients = [self.raw() for _ in counts]
        for i, client in enumerate(clients):
            args = ("LOCK", "ACQUIRE", "full", "OWNER", "%d", "PX", LONG, "WAIT", LONG)
            client.send(b"".join(harness.encode(*args[:4], "%d:%d" % (i, n), *args[5:]) for n in range(counts[i])))
        wait_until(lambda: self.waiters("full") == 16384, 60, "the queue to be full")
        reply = self.c("LOCK", "ACQUIRE", "full", "OWNER", "bob", "PX", LONG, "WAIT", LONG)
        self.assertEqual(reply, ReplyError("QUEUEFULL the wait queue for this lock is full (length 16384)"))
        self.assertIsNone(self.c("LOCK", "ACQUIRE", "full", "OWNER", "bob", "PX", LONG))
        for client in clients[1:]:
            client.close()
        wait_until(lambda: self.waiters("full") == 1000, 60, "the others to have left")
        last = self.c.ok("LOCK", "CHECK", "full", "OWNER", "ann")
        self.c.ok("LOCK", "RELEASE", "full", "OWNER", "ann")
        for n in range(100):
            token = clients[0].read()
            self.assertGreater(token, last)
            last = token
            self.assertEqual(self.c("LOCK", "RELEASE", "full", "OWNER", "0:%d" % n), 1)

    def test_repeated_request_is_idempotent(self):
        args = ("LOCK", "ACQUIRE", "r", "OWNER", "ann", "PX", LONG, "REQ", "7")
        token = self.c.ok(*args)
        self.assertEqual(self.c(*args), token)
        self.assertEqual(self.c("LOCK", "RELEASE", "r", "OWNER", "ann"), 1)
        self.assertIsNone(self.info("r"))
        self.assertIsNone(self.c(*args))  # the original grant has been released

    def test_shared_counting_and_multi_name_locks(self):
        for owner in "ab":
            self.c.ok("LOCK", "ACQUIRE", "rw", "OWNER", owner, "PX", LONG, "SHARED")
            self.assertIsInstance(self.c("LOCK", "ACQUIRE", "sem", "OWNER", owner, "PX", LONG, "LIMIT", 2), int)
        self.assertIsNone(self.c("LOCK", "ACQUIRE", "sem", "OWNER", "c", "PX", LONG, "LIMIT", 2))
        self.assertIsNone(self.c("LOCK", "ACQUIRE", "rw", "OWNER", "c", "PX", LONG))
        writer = self.waiter("rw", "free", "OWNER", "w", "PX", LONG, "WAIT", LONG)
        self.assertEqual(self.c("LOCK", "FORCE", "rw"), 2)
        token = writer.read()
        for name in ("rw", "free"):
            self.assertEqual(self.c("LOCK", "CHECK", name, "OWNER", "w"), token)
        time.sleep(2.5)  # outlasts the grace period; both locks must stay held
        self.assertEqual(self.c("LOCK", "RELEASE", "free", "rw", "OWNER", "w"), 2)

    def test_sessions(self):
        session = self.c.ok("SESSION", "OPEN", "PX", LONG)
        for name in ("s1", "s2"):
            self.c.ok("LOCK", "ACQUIRE", name, "OWNER", "ann", "SESSION", session)
        self.assertEqual(self.c("SESSION", "KEEP", session), 1)
        self.assertIn([session, LONG, 2], self.c("SESSION", "LIST")[1])
        self.assertEqual(self.c("SESSION", "CLOSE", session), 1)
        self.assertIsNone(self.info("s1"))
        self.assertEqual(self.c("SESSION", "KEEP", session), 0)
        self.assertRejected(self.c("LOCK", "ACQUIRE", "s1", "OWNER", "ann", "SESSION", session), "NOSESSION ")

        def acquire_in_short_session():
            """Raises NOSESSION if the session expires between the two commands."""
            short = self.c.ok("SESSION", "OPEN", "PX", 300)
            return self.c.ok("LOCK", "ACQUIRE", "s1", "OWNER", "ann", "SESSION", short)

        wait_until(acquire_in_short_session, what="a lock in a short session")
        self.assertIsInstance(self.c("LOCK", "ACQUIRE", "s1", "OWNER", "bob", "PX", LONG, "WAIT", LONG), int)

    def test_info_list_and_help(self):
        token = self.c.ok("LOCK", "ACQUIRE", "shown", "OWNER", "ann", "PX", LONG)
        info = self.info("shown")
        self.assertEqual((info["kind"], info["holders"], info["waiters"]), ("exclusive", 1, 0))
        self.assertEqual(info["held_by"], [{"owner": "ann", "token": token, "ttl_ms": LONG, "times": 1, "session": 0}])
        self.assertIn([b"shown", b"exclusive", 1, 0, b"ann"], self.c("LOCK", "LIST")[1])
        self.assertIn(b"LOCK <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", self.c("LOCK", "HELP"))
        self.assertIn(b"OPEN (PX <ms> | EX <seconds>) [REQ <id>]", self.c("SESSION", "HELP"))
        self.assertNotIn(b"OPEN (PX <ms> | EX <seconds>) [REQ <id>]", self.c("KEYWAY", "HELP"))

    def test_rejects_invalid_requests(self):
        for args, error in (
            ("ACQUIRE l OWNER", "ERR wrong number"),
            ("ACQUIRE l OWNER a SHARED", "ERR LOCK ACQUIRE requires PX"),
            ("ACQUIRE l OWNER a PX 0", "ERR px must be between 1"),
            ("ACQUIRE l OWNER a PX 5 SHARED LIMIT 2", "ERR SHARED and LIMIT cannot be used together"),
            ("ACQUIRE l l OWNER a PX 5", "ERR duplicate lock name"),
            ("ACQUIRE l PX 5 SHARED", "ERR syntax error: OWNER is required"),
            ("ACQUIRE l OWNER a PX 5 EX 5", "ERR syntax error"),
            ("ACQUIRE l PX 5 WAIT", "ERR syntax error"),
            ("ACQUIRE %s OWNER a PX 5" % ("l" * 513), "ERR a lock name must be 1 to 512 bytes long"),
            ("RELEASE l OWNER %s" % ("a" * 129), "ERR the owner must be 1 to 128 bytes"),
            ("NONE", "ERR unknown subcommand"),
        ):
            self.assertRejected(self.c("LOCK", *args.split()), error)


class Contender:
    """Acquires a lock in a loop on the current leader, and checks mutual exclusion."""

    holders, tokens, problems, rounds = None, None, None, None

    @classmethod
    def begin(cls):
        cls.holders, cls.tokens, cls.problems, cls.rounds = {}, {}, [], [0]

    def __init__(self, cluster, owner, stop):
        self.cluster, self.owner, self.stop, self.link, self.number = cluster, owner, stop, None, 0

    def request(self, *args):
        """Retries until a leader replies. REQ makes the retry idempotent."""
        while True:
            for node in self.cluster.running():
                try:
                    if self.link is None:
                        self.link = node.raw(timeout=3)
                    reply = self.link(*args)
                    if not isinstance(reply, ReplyError):
                        return reply
                    if not str(reply).startswith(("NOTLEADER", "NOQUORUM", "INDOUBT", "LOADING", "BUSY")):
                        raise AssertionError(reply)
                except (OSError, ConnectionClosed):
                    pass
                if self.link is not None:
                    self.link.close()
                self.link = None
            time.sleep(0.01)

    def run(self, name):
        while not self.stop.is_set():
            self.number += 1
            token = self.request("LOCK", "ACQUIRE", name, "OWNER", self.owner, "PX", LONG, "WAIT", 5000, "REQ", self.number)
            if token is None:
                continue
            if self.holders.setdefault(name, self.owner) != self.owner:
                self.problems.append("%s and %s both hold %s" % (self.holders[name], self.owner, name))
            if token <= self.tokens.get(name, 0):
                self.problems.append("token %d after %d" % (token, self.tokens[name]))
            self.tokens[name] = token
            self.rounds[0] += 1
            time.sleep(0.001)  # widens the critical section to expose overlaps
            self.holders.pop(name, None)
            self.request("LOCK", "RELEASE", name, "OWNER", self.owner, "REQ", self.number)
        if self.link is not None:
            self.link.close()


class Failures(LockTest):
    def test_followers_redirect_to_leader(self):
        leader = self.meta.leader()
        follower = self.raw(self.meta.followers()[0])
        for args in ("ACQUIRE n OWNER a PX 9", "RELEASE n OWNER a", "CHECK n OWNER a", "INFO n", "LIST"):
            self.assertEqual(follower("LOCK", *args.split()), ReplyError("NOTLEADER %s" % leader.addr))

    def test_held_locks_outlive_their_leader(self):
        tokens = {}
        for i in range(200):
            tokens[i] = self.c.ok("LOCK", "ACQUIRE", "held:%d" % i, "OWNER", i, "PX", LONG)
        old = self.meta.leader()
        last = self.c.ok("LOCK", "ACQUIRE", "expiring", "OWNER", "ann", "PX", 2000)
        old.kill()
        leader = self.meta.wait_leader(other_than=old)
        c = self.raw(leader)
        for i in tokens:
            self.assertIsNone(c("LOCK", "ACQUIRE", "held:%d" % i, "OWNER", "thief", "PX", LONG))
            self.assertEqual(c("LOCK", "CHECK", "held:%d" % i, "OWNER", i), tokens[i])
        token = c("LOCK", "ACQUIRE", "expiring", "OWNER", "next", "PX", LONG, "WAIT", 30000)  # inherited leases still expire
        self.assertGreater(token, max(last, *tokens.values()))
        old.start()
        self.meta.wait_applied()

    def test_a_waiter_survives_its_leader(self):
        self.c.ok("LOCK", "ACQUIRE", "x", "OWNER", "ann", "PX", LONG)
        args = ("x", "OWNER", "bob", "PX", LONG, "WAIT", LONG, "REQ", "1")
        self.waiter(*args)
        self.waiter("x", "OWNER", "cat", "PX", LONG, "WAIT", LONG)  # does not reconnect
        old = self.meta.leader()
        old.kill()
        leader = self.meta.wait_leader(other_than=old)
        reconnected = self.raw(leader)
        reconnected.cmd("LOCK", "ACQUIRE", *args)
        wait_until(lambda: [claim["owner"] for claim in self.info("x")["queue"]] == ["bob"], 20, "the other waiter to be dropped")
        self.raw(leader).ok("LOCK", "RELEASE", "x", "OWNER", "ann")
        self.assertIsInstance(reconnected.read(), int)
        old.start()
        self.meta.wait_applied()

    def test_undelivered_grant_is_withdrawn(self):
        leader, followers = self.meta.leader(), self.meta.followers()
        for req in ((), ("REQ", 1)):  # a client that sent REQ has 2 s to retry
            client = self.raw(leader)
            clients = int(leader.info("clients")["connected_clients"])
            for node in followers:
                node.stop()
            client.cmd("LOCK", "ACQUIRE", "unheard", "OWNER", "ann", "PX", LONG, *req)
            wait_until(lambda: leader.info("raft")["queue_records"] != "0", 10, "the request to be in flight")
            client.close()
            wait_until(lambda: int(leader.info("clients")["connected_clients"]) < clients, 10, "the client to disconnect")
            started = time.monotonic()
            for node in followers:
                node.cont()
            self.assertIsInstance(self.raw(leader)("KEYWAY", "PUT", "config", "behind", "it"), int)
            wait_until(lambda: self.info("unheard") is None, 10, "the lock to be free")
            if req:
                self.assertGreater(time.monotonic() - started, 1.9)

    def test_without_a_majority(self):
        node, *others = [self.meta.leader()] + self.meta.followers()
        for other in others:
            other.kill()
        c = self.raw(node)
        wait_until(lambda: str(c("LOCK", "ACQUIRE", "nq", "OWNER", "a", "PX", 9)).startswith("NOQUORUM"), 20, "NOQUORUM")
        self.meta.heal()


class Scenarios(harness.unittest.TestCase):
    def test_contention_while_leaders_fail(self):
        with MetaCluster(3, {"snapshot-entries": 64}) as cluster:
            stop = threading.Event()
            Contender.begin()
            contenders = [Contender(cluster, "owner %d" % i, stop) for i in range(6)]
            workers = [Worker(c.run, "l%d" % (i % 2)) for i, c in enumerate(contenders)]
            for fail, recover in ((MetaNode.kill, MetaNode.start), (MetaNode.stop, MetaNode.cont), (MetaNode.kill, MetaNode.start)):
                rounds = Contender.rounds[0] + 100
                wait_until(lambda: Contender.rounds[0] >= rounds or Contender.problems, 60, "the lock to be taken")
                old = cluster.leader()
                fail(old)
                cluster.wait_leader(other_than=old)
                recover(old)
            stop.set()
            for worker in workers:
                worker.finish()
            self.assertEqual(Contender.problems, [])

    def test_locks_survive_full_restart_and_restore(self):
        with MetaCluster(3, {"snapshot-entries": 16}) as cluster:
            with cluster.raw() as c:
                session = c.ok("SESSION", "OPEN", "PX", LONG)
                tokens = [c.ok("LOCK", "ACQUIRE", "l%d" % i, "OWNER", "ann", "SESSION", session) for i in range(50)]
                c.ok("LOCK", "ACQUIRE", "short", "OWNER", "ann", "PX", 500)
            for node in cluster.nodes:
                wait_until(lambda: int(node.info("raft")["snapshots"]) > 0, 20, "a snapshot")
            for node in cluster.nodes:
                node.kill()
            cluster.start()
            with cluster.raw() as c:
                self.assertEqual([c("LOCK", "CHECK", "l%d" % i, "OWNER", "ann") for i in range(50)], tokens)
                token = c("LOCK", "ACQUIRE", "short", "OWNER", "bob", "PX", LONG, "WAIT", 20000)
                self.assertGreater(token, tokens[-1])
                backup = c.ok("KEYWAY", "BACKUP")
            with MetaCluster(1) as other:
                with other.raw() as c:
                    c.ok("KEYWAY", "RESTORE", backup)
                    self.assertGreater(c("LOCK", "CHECK", "l7", "OWNER", "ann"), token)
                    self.assertGreater(c("LOCK", "ACQUIRE", "new", "OWNER", "ann", "PX", LONG), token)
