"""CLIENT PAUSE and UNPAUSE: which commands wait, for how long, in what order, and at what CPU cost."""

import itertools
import select
import time

import pytest

import harness
from harness import encode, wait_until

LONG = "600000"


class PauseTest(harness.ReferenceTest):
    DIRECTIVES = {"workers": 2}

    def setUp(self):
        self.cluster.flush()
        self.reference.client().ok("FLUSHALL")

    def tearDown(self):
        for server in (self.reference, self.proxy):
            with server.client() as c:
                c.ok("CLIENT", "UNPAUSE")

    def open(self, server, resp=2):
        c = server.client(timeout=15)
        self.addCleanup(c.close)
        if resp == 3:
            c.ok("HELLO", 3)
        return c

    def blocked(self, server):
        """Returns the CLIENT LIST lines of blocked clients."""
        with server.client() as c:
            return [x for x in c.ok("CLIENT", "LIST").split(b"\n") if b" flags=" in x and b"b" in x.split(b" flags=")[1].split(b" ")[0]]

    def assert_no_reply(self, c):
        """Asserts that no reply has arrived. The caller must first give the server a chance to send one."""
        self.assertFalse(select.select([c.sock], [], [], 0)[0], "got a reply during the pause")


class Errors(PauseTest):
    def test_errors(self):
        for resp in (2, 3):
            j, p = self.open(self.reference, resp), self.open(self.proxy, resp)
            for command in (
                ["PAUSE"], ["PAUSE", "x"], ["PAUSE", "-1"], ["PAUSE", "10", "FOO"], ["PAUSE", "x", "FOO"], ["PAUSE", "10", "all", "x"],
                ["pause", "10", "all", "x"], ["PAUSE", "0"], ["PAUSE", "99999999999999999999"], ["PAUSE", "9223372036854775807"],
                ["PAUSE", "1.5"], ["PAUSE", " 1"], ["PAUSE", ""], ["UNPAUSE"], ["UNPAUSE", "x"], ["PAUSE", "0", "write"],
            ):  # fmt: skip
                with self.subTest(command=command, resp=resp):
                    j("CLIENT", *command), p("CLIENT", *command)
                    self.assertEqual(p.raw, j.raw)
                    self.assertEqual((j("SET", "a", "1"), p("SET", "a", "1")), (b"OK", b"OK"))


@pytest.mark.core
class PauseWrite(PauseTest):
    READS = [
        ["GET", "a"], ["PING"], ["MGET", "a", "b"], ["EXISTS", "a"], ["EVAL_RO", "return 1", "0"], ["TIME"],
        ["EVAL", "#!lua flags=no-writes\nreturn 1", "0"], ["EVAL", "#!lua flags=allow-oom,no-writes\nreturn 1", "0"],
        ["NOSUCH", "x"], ["SET", "a"], ["XREAD", "STREAMS", "a", "0"], ["CLIENT", "ID"], ["FCALL_RO", "nosuch", "0"],
        ["SCRIPT", "LOAD", "return 3"], ["CONFIG", "GET", "nosuch"], ["DISCARD"], ["WATCH", "a"],
    ]  # fmt: skip
    WRITES = [
        ["SET", "a", "1"], ["MSET", "a", "1", "b", "2"], ["DEL", "a"], ["EVAL", "return 1", "0"], ["EVAL", "#!lua\nreturn 1", "0"],
        ["EVAL", "#!lua flags=allow-oom\nreturn 1", "0"], ["EVAL", "-- flags=no-writes\nreturn 1", "0"],
        ["EVALSHA", "f" * 40, "0"], ["PUBLISH", "a", "b"], ["SPUBLISH", "a", "b"], ["PFCOUNT", "a"], ["FLUSHALL"], ["GETEX", "a"],
        ["RPUSH", "l", "x"], ["BLPOP", "l", "0"], ["FCALL", "nosuch", "0"],
        ["SORT", "a"], ["FUNCTION", "FLUSH"], ["SET", "big", "v" * 3000000],
    ]  # fmt: skip

    def run_paused(self, server, command, waits):
        """Runs a command during a write pause, checks whether it waits, and returns the raw reply."""
        admin, c = self.open(server), self.open(server)
        admin.ok("CLIENT", "PAUSE", LONG, "WRITE")
        c.cmd(*command)
        if waits:
            wait_until(lambda: self.blocked(server), what="%r to wait" % command[0])
            admin.ok("GET", "a")
            self.assert_no_reply(c)
        else:
            c.read()
        admin.ok("CLIENT", "UNPAUSE")
        if waits:
            c.read()
        return c.raw if command[0] not in ("CLIENT", "TIME") else b""

    def test_which_commands_wait(self):
        for command in self.READS + self.WRITES:
            with self.subTest(command=[x[:40] for x in command]):
                waits = command in self.WRITES
                want = self.run_paused(self.reference, command, waits)
                self.assertEqual(self.run_paused(self.proxy, command, waits), want)

    def test_blocking_command_times_out_after_the_pause(self):
        self.assertEqual(self.run_paused(self.proxy, ["BLPOP", "empty", "0.01"], True), b"*-1\r\n")

    def test_evalsha_honors_script_flags(self):
        c = self.open(self.proxy)
        sha = c.ok("SCRIPT", "LOAD", "#!lua flags=no-writes\nreturn 7")
        self.assertEqual(self.run_paused(self.proxy, ["EVALSHA", sha, "0"], False), b":7\r\n")
        sha = c.ok("SCRIPT", "LOAD", "return 8")
        self.assertEqual(self.run_paused(self.proxy, ["EVALSHA", sha, "0"], True), b":8\r\n")

    def test_fcall_honors_function_flags(self):
        library = "#!lua name=paused\nredis.register_function{function_name='f', callback=function() return 7 end, flags={%s}}"
        admin, c = self.open(self.proxy), self.open(self.proxy)
        self.addCleanup(self.every_primary, "FUNCTION", "DELETE", "paused")
        for database, keys in ((0, []), (0, ["a", "b"]), (1, ["a"])):
            c.ok("SELECT", database)
            for flags, waits in (("'allow-stale', 'no-writes'", False), ("", True)):
                # The proxy does not see this change, and still has the flags from the previous pause.
                self.every_primary("FUNCTION", "LOAD", "REPLACE", library % flags)
                admin.ok("CLIENT", "PAUSE", LONG, "WRITE")
                c.cmd("FCALL", "f", len(keys), *keys)
                if waits:
                    wait_until(lambda: self.blocked(self.proxy), what="FCALL to wait")
                    self.assert_no_reply(c)
                    admin.ok("CLIENT", "UNPAUSE")
                self.assertEqual(c.read(), 7)
                admin.ok("CLIENT", "UNPAUSE")

    def every_primary(self, *command):
        for shard in range(self.PRIMARIES):
            with self.cluster.primary_of(shard).client() as c:
                c.ok(*command)

    def test_preserves_pipeline_order(self):
        for server in (self.reference, self.proxy):
            admin, c = self.open(server), self.open(server)
            c.ok("SET", "a", "0")
            admin.ok("CLIENT", "PAUSE", LONG, "WRITE")
            c.send(b"".join(encode(*x) for x in (["GET", "a"], ["SET", "a", "1"], ["GET", "a"], ["INCR", "a"], ["NOSUCH", "x"], ["GET", "a"])))
            self.assertEqual(c.read(), b"0")
            wait_until(lambda: self.blocked(server))
            self.assert_no_reply(c)
            self.assertEqual(self.open(server)("GET", "a"), b"0")
            admin.ok("CLIENT", "UNPAUSE")
            got = c.read_n(5)
            self.assertEqual(got[:3] + got[4:], [b"OK", b"1", 2, b"2"])
            self.assertError(got[3], "ERR unknown command")

    def test_transactions(self):
        for server in (self.reference, self.proxy):
            admin, before, during, reads = (self.open(server) for _ in range(4))
            before.pipeline([["MULTI"], ["SET", "a", "1"], ["GET", "a"]])
            reads.pipeline([["MULTI"], ["SET", "a", "1"], ["DISCARD"], ["MULTI"], ["GET", "a"]])
            admin.ok("CLIENT", "PAUSE", LONG, "WRITE")
            self.assertEqual(reads("EXEC"), [None])
            before.cmd("EXEC")
            during.send(encode("MULTI") + encode("SET", "b", "1") + encode("EXEC"))
            self.assertEqual(during.read(), b"OK")
            wait_until(lambda: len(self.blocked(server)) == 2)
            self.assert_no_reply(before)
            self.assert_no_reply(during)
            admin.ok("CLIENT", "UNPAUSE")
            self.assertEqual(before.read(), [b"OK", b"1"])
            self.assertEqual(during.read_n(2), [b"QUEUED", [b"OK"]])

    def test_a_transaction_does_not_pause_itself(self):
        for server, position, mode in itertools.product((self.reference, self.proxy), range(3), ("WRITE", "ALL")):
            c, queued = self.open(server), [["SET", "a", "1"], ["SET", "a", "2"]]
            queued.insert(position, ["CLIENT", "PAUSE", LONG if mode == "WRITE" else 100, mode])
            self.assertEqual(c.pipeline([["MULTI"], *queued, ["PUBSUB", "NUMPAT"], ["EXEC"]])[-1], [b"OK"] * 3 + [0])
            c.ok("CLIENT", "UNPAUSE")

    def test_reply_skip_survives_pause(self):
        for server in (self.reference, self.proxy):
            admin, c = self.open(server), self.open(server)
            admin.ok("CLIENT", "PAUSE", LONG, "WRITE")
            c.send(encode("CLIENT", "REPLY", "SKIP") + encode("SET", "a", "1") + encode("GET", "a"))
            wait_until(lambda: self.blocked(server))
            admin.ok("CLIENT", "UNPAUSE")
            self.assertEqual(c.read(), b"1")

    def test_paused_command_is_counted_once(self):
        admin, c = self.open(self.proxy), self.open(self.proxy)
        admin.ok("CONFIG", "RESETSTAT")
        admin.ok("CLIENT", "PAUSE", LONG, "WRITE")
        c.send(encode("SET", "a", "1") + encode("SET", "b"))
        wait_until(lambda: self.blocked(self.proxy))
        admin.ok("CLIENT", "UNPAUSE")
        self.assertEqual(c.read(), b"OK")
        self.assertError(c.read(), "ERR wrong number")
        info = self.proxy.info("commandstats")
        self.assertTrue(info["cmdstat_set"].startswith("calls=1,"), info["cmdstat_set"])
        self.assertIn("rejected_calls=1", info["cmdstat_set"])


class PauseAll(PauseTest):
    def assert_expires_on_time(self, pause_s, wait):
        """Checks over several runs that wait() never returns early and that its median delay is small."""
        late = []
        for _ in range(5):
            start = time.monotonic()
            wait()
            took = time.monotonic() - start
            self.assertGreaterEqual(took, pause_s)
            late.append(took - pause_s)
        self.assertLess(harness.percentile(late, 0.5), 0.1 * harness.TIME_SCALE)

    @pytest.mark.timing
    def test_all_commands_wait_until_expiry(self):
        clients = [self.open(self.proxy) for _ in range(6)]
        admin = self.open(self.proxy)

        def wait():
            admin.send(encode("CLIENT", "PAUSE", "200") + encode("PING"))
            self.assertEqual(admin.read(), b"OK")
            for c in clients:
                c.cmd("PING")
            for c in clients + [admin]:
                self.assertEqual(c.read(), b"PONG")

        self.assert_expires_on_time(0.2, wait)

    def test_unpause_waits_too(self):
        for server in (self.reference, self.proxy):
            admin, c = self.open(server), self.open(server)
            start = time.monotonic()
            admin.ok("CLIENT", "PAUSE", "300", "ALL")
            self.assertEqual(c("CLIENT", "UNPAUSE"), b"OK")
            self.assertGreaterEqual(time.monotonic() - start, 0.3)

    @pytest.mark.timing
    def test_stricter_mode_and_longer_timeout_win(self):
        admin, c = self.open(self.proxy), self.open(self.proxy)

        def wait():
            admin.ok("CLIENT", "PAUSE", "200", "WRITE")
            admin.ok("CLIENT", "PAUSE", "10", "ALL")
            self.assertEqual(c("PING"), b"PONG")

        self.assert_expires_on_time(0.2, wait)

    def test_extending_pause_delays_waiting_client(self):
        """The second pause starts during the first one and outlasts it."""
        admin, c = self.open(self.proxy), self.open(self.proxy)
        first_ms = int(1000 * max(3, harness.TIME_SCALE))
        admin.ok("CLIENT", "PAUSE", first_ms, "WRITE")
        c.cmd("SET", "a", "1")
        wait_until(lambda: self.blocked(self.proxy))
        again = time.monotonic()
        admin.ok("CLIENT", "PAUSE", first_ms + 500, "WRITE")
        self.assertEqual(c.read(), b"OK")
        self.assertGreaterEqual(time.monotonic() - again, first_ms / 1000 + 0.5)

    def monitor(self, server):
        """A client in MONITOR mode. Pauses do not apply to it, so it is the only one that can end CLIENT PAUSE ALL early."""
        m = self.open(server)
        m.ok("MONITOR")
        return m

    def test_monitors_are_not_paused(self):
        for server in (self.reference, self.proxy):
            m, admin = self.monitor(server), self.open(server)
            admin.ok("CLIENT", "PAUSE", LONG, "ALL")
            admin.cmd("PING")
            self.assertEqual(m("PING"), b"PONG")
            self.assert_no_reply(admin)
            m.cmd("CLIENT", "UNPAUSE")
            self.assertEqual(admin.read(), b"PONG")

    def test_in_flight_commands_complete(self):
        """Commands that blocked before the pause complete during it, with an element or with a timeout."""
        popping, expiring, admin = (self.open(self.proxy) for _ in range(3))
        key, node = self.cluster.key(0, "list"), self.cluster.primary_of(0)
        popping.cmd("BLPOP", key, 0)
        wait_until(lambda: node.info("clients")["blocked_clients"] == "1", what="BLPOP to block on the node")
        expiring.cmd("BLPOP", "nolist", 1)
        wait_until(lambda: len(self.blocked(self.proxy)) == 2 or select.select([expiring.sock], [], [], 0)[0], what="BLPOP to start")
        m = self.monitor(self.proxy)
        admin.ok("CLIENT", "PAUSE", LONG, "ALL")
        try:
            node("RPUSH", key, "element")
            self.assertEqual(popping.read(), [key.encode(), b"element"])
            self.assertIsNone(expiring.read())
        finally:
            m.cmd("CLIENT", "UNPAUSE")


class ManyPausedClients(PauseTest):
    COUNT = 1000

    def test_paused_clients_use_no_cpu(self):
        clients = [self.open(self.proxy) for _ in range(self.COUNT)]
        admin, other = self.open(self.proxy), self.open(self.proxy)

        def cost():
            before = self.proxy.cpu_seconds()
            for _ in range(4000):
                other.ok("GET", "a")
            return self.proxy.cpu_seconds() - before

        plain = cost()
        admin.ok("CLIENT", "PAUSE", LONG, "WRITE")
        for i, c in enumerate(clients):
            c.send(encode("SET", "k%d" % i, i) + encode("GET", "k%d" % i))
        wait_until(lambda: len(self.blocked(self.proxy)) == self.COUNT)
        paused = min(cost() for _ in range(3))  # contention for the CPU can only inflate a sample
        self.assertLess(paused, plain * 2 + 0.1)
        for c in clients[::2]:
            c.close()
        wait_until(lambda: int(self.proxy.info("clients")["connected_clients"]) <= self.COUNT // 2 + 3, what="the disconnects to be detected")
        admin.ok("CLIENT", "UNPAUSE")
        for i, c in enumerate(clients):
            if i % 2:
                self.assertEqual(c.read_n(2), [b"OK", b"%d" % i])
        self.assertIsNone(other("GET", "k0"), "a client that had left wrote")
