"""Coalescing of hot reads: what is shared, what is not, and that no client can tell the difference.

Most tests freeze the node while clients send their reads, so that the reads are concurrent however slow the host is.
"""

import contextlib
import os
import re
import signal
import socket
import struct
import time

import pytest

import harness
import restart_harness
import web
from harness import encode, wait_until

CLIENTS = 16
STALE_PROXY = harness.bin_path("stale_proxy")


@contextlib.contextmanager
def frozen(*nodes):
    for node in nodes:
        node.freeze()
    try:
        yield
    finally:
        for node in nodes:
            node.thaw()


def change_lock(node, command, key, *args):
    """Locks or unlocks a key as a cross-slot transaction does."""
    script = "redis.call('KW.ENTER') return redis.call(unpack(ARGV))"
    assert node("EVAL", script, 0, command, harness.lock_hash(key), key, *args) == 1


def reset(client):
    """Disconnects with a TCP reset. After a plain close, the proxy would still deliver the pending replies."""
    client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()


class HotReadTest(harness.ProxyTest):
    """Each test starts its own proxy, so that it does not inherit hot reads."""

    PRIMARIES = 2

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.pooled_cluster()

    def setUp(self):
        self.key = "{%s}%s" % (self.cluster.tag(0), self._testMethodName)
        self.get = ("GET", self.key)
        self.node = self.cluster.owner(harness.slot_of(self.key))
        self.start()
        self.admin.ok("SET", self.key, "1")

    def start(self, directives=None, **kw):
        self.proxy = self.start_proxy({"workers": 1, "request-timeout": 600000, **(directives or {})}, **kw)
        self.admin = self.client()
        self.clients = self.connect()

    def connect(self, *setup):
        clients = [self.client() for _ in range(CLIENTS)]
        for c in clients:
            for command in setup or [("PING",)]:
                c.ok(*command)
        return clients

    def coalesced(self):
        return int(self.proxy.info()["coalesced_reads"])

    def total(self, field):
        """Sums a field over the other clients. Unlike INFO, this does not wait for a frozen node."""
        lines = [line for line in self.admin.ok("KEYWAY", "CLIENTS").splitlines() if b" cmd=keyway" not in line]
        return sum(int(re.search(rb" %s=(\d+)" % field, line)[1]) for line in lines)

    def wait_in_flight(self, count):
        wait_until(lambda: self.total(b"inflight") == count, 30, "%d requests in flight" % count)

    def send(self, command, clients=None):
        """Sends a command on each connection, and waits until the proxy has them all. The node must be frozen."""
        clients = clients or self.clients
        before = self.total(b"inflight")
        for c in clients:
            c.cmd(*command)
        self.wait_in_flight(before + len(clients))

    def read_all(self, clients=None):
        return [c.read() for c in clients or self.clients]

    def burst(self, command, clients=None, nodes=None):
        """Runs a command on all connections at once. Returns the replies and the number of calls on the nodes."""
        nodes = nodes or [self.node]
        before = sum(node.calls(command[0]) for node in nodes)
        with frozen(*nodes):
            self.send(command, clients)
        replies = self.read_all(clients)
        return replies, sum(node.calls(command[0]) for node in nodes) - before

    def heat(self, command, clients=None, nodes=None):
        """Repeats a read until it is coalesced: one request for the first clients, and one for the rest."""
        for _ in range(200):
            replies, calls = self.burst(command, clients, nodes)
            if calls <= 2:
                return replies
        self.fail("%r was never coalesced" % (command,))

    def assertNeverCoalesced(self, command, clients=None):
        """The sampler sees at least one in 128 keys, so these bursts are enough to detect a hot read."""
        for _ in range(32):
            self.assertEqual(self.burst(command, clients)[1], CLIENTS)


@pytest.mark.core
@pytest.mark.tsan
@pytest.mark.long
class Sharing(HotReadTest):
    def test_identical_reads_share_a_request_but_are_counted_per_client(self):
        port = harness.free_port()
        self.start({"metrics-port": port})
        self.assertEqual(self.heat(self.get), [b"1"] * CLIENTS)
        self.admin.ok("CONFIG", "RESETSTAT")
        self.admin.ok("CONFIG", "SET", "slowlog-log-slower-than", 0)
        monitor = self.client()
        monitor.ok("MONITOR")
        replies, calls = self.burst(self.get)
        self.assertEqual(replies, [b"1"] * CLIENTS)
        self.assertLessEqual(calls, 2)
        self.assertEqual(self.coalesced(), CLIENTS - calls)
        for _ in range(CLIENTS):
            self.assertIn(b'"GET" "%s"' % self.key.encode(), monitor.read())
        self.assertIn("\nkeyway_coalesced_reads_total %d\n" % (CLIENTS - calls), web.get(port, "/metrics").text)
        self.assertRegex(self.proxy.info()["cmdstat_get"], r"^calls=%d," % CLIENTS)
        logged = [entry[4] for entry in self.admin.ok("SLOWLOG", "GET", -1) if entry[3] == [b"GET", self.key.encode()]]
        self.assertEqual(len(set(logged)), CLIENTS)

    def test_protocols_databases_and_arguments_are_kept_apart(self):
        board = self.key + ":board"
        top = ("ZRANGE", board, 0, 0, "WITHSCORES")
        resp3, other = self.connect(("HELLO", 3)), self.connect(("SELECT", 3))
        self.admin.ok("ZADD", board, 1, "a", 2, "b")
        other[0].ok("ZADD", board, 3, "c")
        cases = [
            (top, self.clients, [b"a", b"1"]),
            (top, resp3, [[b"a", 1.0]]),
            (top, other, [b"c", b"3"]),
            (("ZRANGE", board, 1, 1, "WITHSCORES"), self.connect(), [b"b", b"2"]),
        ]
        for command, clients, _ in cases:
            self.heat(command, clients, self.cluster.nodes)
        with frozen(*self.cluster.nodes):
            for command, clients, _ in cases:
                self.send(command, clients)
        for _, clients, expected in cases:
            self.assertEqual(self.read_all(clients), [expected] * CLIENTS)

    def test_a_pipeline_stays_in_order(self):
        self.heat(self.get)
        first, waiting, late, writer = self.clients[:4]
        with frozen(self.node):
            self.send(self.get, [first])  # its request is sent
            self.send(self.get, [waiting, late] + self.clients[4:])  # these wait for the next request
            waiting.send(encode("INCR", self.key) + encode(*self.get))
            self.wait_in_flight(CLIENTS + 1)
            first.send(encode("INCR", self.key) + encode(*self.get))
            self.wait_in_flight(CLIENTS + 3)
            writer.send(encode("INCR", self.key) + encode(*self.get))
            self.wait_in_flight(CLIENTS + 5)
        self.assertEqual(waiting.read_n(3), [b"1", 2, b"2"])
        self.assertEqual(first.read_n(3), [b"2", 3, b"3"])
        self.assertEqual(writer.read_n(2), [4, b"4"])
        self.assertEqual(self.read_all([late] + self.clients[4:]), [b"4"] * (CLIENTS - 3))

    def test_no_later_command_overtakes_a_read(self):
        elsewhere = self.cluster.key(1)
        later = [
            [("SET", self.key, "2")],
            [("DEL", self.key, elsewhere)],
            [("MULTI",), ("SET", self.key, "2"), ("EXEC",)],
            [("EVAL", "redis.call('SET', KEYS[1], 2)", 1, self.key)],
            [("SET", self.key, "2" * 2000000)],
            [("FLUSHALL",)],
        ]
        for commands in later:
            with self.subTest(commands[0][0]):
                self.admin.ok("SET", self.key, "1")
                self.heat(self.get)
                replies = self.clients[0].pipeline([self.get] + commands)
                self.assertNoErrors(replies)
                self.assertEqual(replies[0], b"1")

    def test_members_can_disconnect_or_be_killed(self):
        self.heat(self.get)
        first, waiting, killed, half_closed, silent, *others = self.clients
        killed_id = killed.ok("CLIENT", "ID")
        silent.cmd("CLIENT", "REPLY", "SKIP")
        with frozen(self.node):
            self.send(self.get, [first])
            self.send(self.get, [waiting, killed, half_closed, silent] + others)
            reset(first)
            reset(waiting)
            half_closed.sock.shutdown(socket.SHUT_WR)
            self.assertEqual(self.admin("CLIENT", "KILL", "ID", killed_id), 1)
            self.wait_in_flight(CLIENTS - 3)
        self.assertEqual(self.read_all(others + [half_closed]), [b"1"] * (len(others) + 1))
        self.wait_in_flight(0)
        self.assertEqual(silent("PING"), b"PONG")

    def test_large_replies(self):
        """Replies of up to 1 MiB are shared, and larger ones are streamed to each client."""
        for size, shared in ((900000, True), (3000000, False)):
            value = os.urandom(size)
            self.heat(self.get)
            self.admin.ok("SET", self.key, value)
            replies, calls = self.burst(self.get)
            self.assertTrue(replies == [value] * CLIENTS)
            self.assertEqual(calls <= 2, shared)
            self.admin.ok("SET", self.key, "1")
        self.assertEqual(self.burst(self.get)[0], [b"1"] * CLIENTS)

    def test_every_member_gets_an_error(self):
        self.heat(self.get)
        self.admin.pipeline([("DEL", self.key), ("LPUSH", self.key, "x")])
        for reply in self.burst(self.get)[0]:
            self.assertError(reply, "WRONGTYPE")

    def test_permissions_are_checked_for_each_client(self):
        self.admin.ok("ACL", "SETUSER", "reader", "on", ">secret", "+get", "~" + self.key)
        self.admin.ok("ACL", "SETUSER", "stranger", "on", ">secret", "+get", "~other")
        readers, stranger = self.connect(("AUTH", "reader", "secret")), self.client()
        stranger.ok("AUTH", "stranger", "secret")
        self.heat(self.get, readers)
        with frozen(self.node):
            self.send(self.get, readers)
            self.assertError(stranger(*self.get), "NOPERM")
        self.assertEqual(self.read_all(readers), [b"1"] * CLIENTS)


class Exclusions(HotReadTest):
    def test_setting_turns_it_off(self):
        self.heat(self.get)
        self.admin.ok("CONFIG", "SET", "coalesce-reads", "no")
        self.assertNeverCoalesced(self.get)

    def test_random_commands_and_scripts_are_not_shared(self):
        self.admin.ok("SADD", self.key + ":set", *range(100))
        self.assertNeverCoalesced(("SRANDMEMBER", self.key + ":set"))
        # Not EVAL_RO: the proxy seeds each new link with it, and opens one if a script waits for 200 ms.
        sha1 = self.admin.ok("SCRIPT", "LOAD", "return math.random(1000)")
        self.assertNeverCoalesced(("EVALSHA_RO", sha1, 1, self.key))

    def test_clients_with_connection_state_read_for_themselves(self):
        watching = self.connect(("WATCH", self.key))
        tracking = self.connect(("HELLO", 3), ("CLIENT", "TRACKING", "ON"), self.get)
        for clients, others in ((watching, self.clients), (tracking, self.connect(("HELLO", 3)))):
            self.heat(self.get, others)
            self.assertEqual(self.burst(self.get, clients), ([b"1"] * CLIENTS, CLIENTS))
        self.admin.ok("SET", self.key, "2")
        self.assertEqual(self.read_all(tracking), [[b"invalidate", [self.key.encode()]]] * CLIENTS)

    @pytest.mark.core
    def test_no_touch_applies_to_the_right_reads(self):
        untouching = self.client()
        if untouching("CLIENT", "NO-TOUCH", "ON") != b"OK":
            self.skipTest("the server has no CLIENT NO-TOUCH")
        dump = self.admin.ok("DUMP", self.key)
        self.heat(self.get)
        self.admin.ok("RESTORE", self.key, 0, dump, "REPLACE", "IDLETIME", 100000)
        self.assertEqual(untouching(*self.get), b"1")
        self.assertGreaterEqual(self.node("OBJECT", "IDLETIME", self.key), 99000)
        self.burst(self.get)
        self.assertLess(self.node("OBJECT", "IDLETIME", self.key), 99000)


@pytest.mark.asan
class Faults(HotReadTest):
    def test_members_follow_redirects(self):
        self.heat(self.get)
        target = next(node for node in self.cluster.nodes if node is not self.node)
        migration = self.cluster.move(harness.slot_of(self.key), target).begin().move_all()
        self.assertEqual(self.burst(self.get)[0], [b"1"] * CLIENTS)
        migration.finish()
        self.assertEqual(self.burst(self.get, nodes=self.cluster.nodes)[0], [b"1"] * CLIENTS)
        self.cluster.migrate_slot(migration.slot, self.node)

    def test_members_wait_for_a_key_lock(self):
        self.heat(self.get)
        change_lock(self.node, "HSET", self.key, "test")
        try:
            self.send(self.get)
            wait_until(lambda: self.total(b"waiting") > 0, 30, "the lock to reject the reads")
            self.node("EVAL", "redis.call('KW.ENTER') return redis.call('SET', ARGV[1], 2)", 0, self.key)
        finally:
            change_lock(self.node, "HDEL", self.key)
        self.assertEqual(self.read_all(), [b"2"] * CLIENTS)

    def test_members_survive_a_lost_connection(self):
        self.heat(self.get)
        with self.node.client() as c:
            # The node closes the connection before it has replied to the reads that are sent next.
            c.ok("PING")
            with frozen(self.node):
                c.cmd("CLIENT", "KILL", "USER", "keyway-client")
                self.send(self.get)
            self.assertGreater(c.read(), 0)
        self.assertEqual(self.read_all(), [b"1"] * CLIENTS)

    def test_members_time_out_like_other_reads(self):
        self.heat(self.get)
        with frozen(self.node):
            self.send(self.get)
            self.admin.cmd("CONFIG", "SET", "request-timeout", 1000)
            for reply in self.read_all():
                self.assertError(reply, ("TIMEOUT", "CLUSTERDOWN"))  # the latter if the proxy itself stalls
        self.assertEqual(self.admin.read(), b"OK")

    def test_shutdown_replies_to_members(self):
        self.start({"drain-timeout": 600, "shutdown-timeout": 600})
        self.heat(self.get)
        with frozen(self.node):
            self.send(self.get)
            self.proxy.terminate()
            wait_until(self.admin.closed, 30, "the proxy to close its idle clients")
        self.assertEqual(self.read_all(), [b"1"] * CLIENTS)
        self.assertEqual(self.proxy.wait(), 0)
        self.proxy.proc = None


class Timeouts(HotReadTest):
    @pytest.mark.timing
    def test_a_member_times_out_before_a_newer_read(self):
        """The member is resent after half of the timeout, so it then follows the newer read on the link."""
        member, newer = self.clients[:2]
        self.admin.ok("CONFIG", "SET", "request-timeout", 3000)
        self.heat(self.get)
        with frozen(self.node):
            self.send(self.get, [member])
            time.sleep(1.1)
            self.send(("STRLEN", self.key), [newer])
            self.assertError(member.read(), "TIMEOUT")
        self.assertEqual(newer.read(), 1)


class Replicas(HotReadTest):
    PRIMARIES = 1
    REPLICAS = 1

    def test_replica_reads_are_shared(self):
        replica = self.cluster.replicas_of(self.node)[0]
        self.admin.ok("CONFIG", "SET", "read-from", "replica")
        wait_until(lambda: self.admin(*self.get) == b"1" and replica.calls("get"), 30, "reads to reach the replica")
        before = self.node.calls("get")
        self.assertEqual(self.heat(self.get, nodes=[replica]), [b"1"] * CLIENTS)
        self.assertEqual(self.node.calls("get"), before)


class Checker:
    """Checks that the reads of a counter are linearizable.

    Only this checker writes the counter, through another proxy. A read must return at least the highest value that any
    write or read had returned before it was sent. `stale` lists the violations as (value, minimum).
    """

    def __init__(self, key, writer):
        self.key, self.writer = key, writer
        self.highest = 0
        self.minimum = {}
        self.stale = []

    def write(self):
        self.highest = self.writer.ok("INCR", self.key)

    def begin_read(self, client):
        self.minimum[client] = self.highest
        client.cmd("GET", self.key)

    def end_read(self, client):
        reply, minimum = client.read(), self.minimum.pop(client)
        assert isinstance(reply, bytes), reply
        if int(reply) < minimum:
            self.stale.append((int(reply), minimum))
        self.highest = max(self.highest, int(reply))

    def run(self, clients, steps):
        """Keeps a read pending on every connection, and starts every fourth one right after an acknowledged write."""
        for step in range(steps):
            client = clients[step % len(clients)]
            if client in self.minimum:
                self.end_read(client)
            if step % 4 == 0:
                self.write()
            self.begin_read(client)

    def finish(self):
        for client in list(self.minimum):
            self.end_read(client)
        return self.stale


class Linearizability(HotReadTest):
    def checker(self):
        writer = self.start_proxy({"workers": 1, "request-timeout": 600000}).client()
        self.addCleanup(writer.close)
        return Checker(self.key, writer)

    def stale_reads_with_a_delayed_reply(self):
        """Forces the worst schedule: the proxy gets a read after a write, but before the reply to an older read."""
        checker = self.checker()
        early, late = self.clients[:2]
        for _ in range(5):
            self.heat(self.get)
            calls = self.node.calls("get")
            with frozen(self.node):
                checker.begin_read(early)
                # The proxy has written the request if it responds again after it has received the read.
                self.wait_in_flight(1)
                self.admin.ok("PING")
                self.admin.ok("PING")
                self.proxy.proc.send_signal(signal.SIGSTOP)
                late.cmd("PING")  # epoll reports sockets in the order in which they became readable
            try:
                wait_until(lambda: self.node.calls("get") > calls, 30, "the node to run the first read")
                checker.write()
                checker.begin_read(late)
            finally:
                self.proxy.proc.send_signal(signal.SIGCONT)
            self.assertEqual(late.read(), b"PONG")
            checker.finish()
        return checker.stale

    @pytest.mark.core
    def test_a_read_never_gets_an_older_reply(self):
        self.assertEqual(self.stale_reads_with_a_delayed_reply(), [])

    @pytest.mark.release_only
    def test_the_checker_fails_if_reads_join_a_request_that_was_sent(self):
        if not os.path.exists(STALE_PROXY):
            self.skipTest("stale_proxy is not built")
        self.start(program=STALE_PROXY)
        self.assertNotEqual(self.stale_reads_with_a_delayed_reply(), [])

    @pytest.mark.asan
    @pytest.mark.tsan
    def test_reads_after_writes_while_the_slot_migrates(self):
        self.start({"workers": 2})
        checker = self.checker()
        target = next(node for node in self.cluster.nodes if node is not self.node)
        for node in (target, self.node):
            migration = self.cluster.move(harness.slot_of(self.key), node)
            for step in (migration.begin, migration.move_all, migration.finish):
                checker.run(self.clients, 300)
                step()
            before = self.coalesced()
            wait_until(
                lambda: checker.run(self.clients, 300) or self.coalesced() > before,
                60,
                "reads to be coalesced again",
            )
        self.assertEqual(checker.finish(), [])

    def test_reads_after_writes_during_a_hot_restart(self):
        checker = self.checker()
        self.heat(self.get)
        restart = harness.Worker(restart_harness.request_upgrade, self.proxy)
        while restart.is_alive():
            checker.run(self.clients, 64)
        result = restart.finish()
        self.assertEqual(result.returncode, 0, result.stdout)
        restart_harness.follow(self.proxy, result.stdout)
        checker.run(self.clients, 64)
        self.assertEqual(checker.finish(), [])
