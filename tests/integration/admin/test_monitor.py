"""MONITOR matches redis-server in content, order and quoting, covers all workers, and never slows other clients."""

import re
import time

import pytest

import harness
from harness import ConnectionClosed, encode, wait_until

LINE = re.compile(rb"(\d+)\.(\d{6}) \[0 ([0-9.]+:\d+|lua)\] (.*)", re.S)


class MonitorTest(harness.ReferenceTest):
    DIRECTIVES = {"workers": 2}

    def setUp(self):
        self.cluster.flush()
        self.reference.client().ok("FLUSHALL")
        self.marks = 0

    def open(self, server, resp=2):
        c = server.client(timeout=15)
        self.addCleanup(c.close)
        if resp == 3:
            c.ok("HELLO", 3)
        return c

    def monitor(self, server, resp=2):
        m = self.open(server, resp)
        self.assertEqual(m("MONITOR"), b"OK")
        return m

    def lines_until(self, m, mark):
        """Returns (address, command) for every line before the one that contains the marker."""
        out = []
        while True:
            line = m.read()
            self.assertEqual(m.raw[:1], b"+")
            found = LINE.fullmatch(line)
            self.assertIsNotNone(found, line)
            self.assertLess(abs(int(found[1]) + int(found[2]) / 1e6 - time.time()), 60)
            if mark in line:
                return out
            out.append((found[3], found[4]))

    def monitored(self, server, m, commands, resp=2):
        """Sends the commands from one client and returns the resulting MONITOR lines."""
        c = self.open(server, resp)
        self.marks += 1
        mark = b"mark-%d" % self.marks
        c.send(b"".join(x if isinstance(x, bytes) else encode(*x) for x in commands) + encode("ECHO", mark))
        while c.read() != mark:
            pass
        me = b"%s:%d" % (c.sock.getsockname()[0].encode(), c.sock.getsockname()[1])
        lines = self.lines_until(m, mark)
        if server is self.reference:  # the proxy does not show the calls of scripts
            lines = [(addr, rest) for addr, rest in lines if addr != b"lua"]
        self.assertEqual({addr for addr, _ in lines} - {me}, set())
        return [rest for _, rest in lines]

    def assert_same_lines(self, *commands):
        for resp in (2, 3):
            jm, pm = self.monitor(self.reference, resp), self.monitor(self.proxy, resp)
            with self.subTest(commands=commands, resp=resp):
                want = self.monitored(self.reference, jm, commands, resp)
                self.assertEqual(self.monitored(self.proxy, pm, commands, resp), want)
            jm.close()
            pm.close()


@pytest.mark.core
class Lines(MonitorTest):
    def test_quoting(self):
        self.assert_same_lines(["SET", "a", bytes(range(256))], ["set", "", 'x"y\\'], [b"eChO", b"\xc3\xa9 \r\n\t\a\b\0"], b'set  "q w" 1\r\n')

    def test_reports_same_commands_as_redis(self):
        self.assert_same_lines(
            ["SET", "a", "1"], ["GET", "a"], ["PING"], ["CLIENT", "ID"], ["CLIENT", "SETNAME", "x"], ["SELECT", "0"],
            ["CONFIG", "GET", "save"], ["CLIENT", "LIST"], ["CLIENT", "NO-EVICT", "on"], ["SLOWLOG", "LEN"],
            ["NOSUCH"], ["GET"], ["CLIENT", "NOSUCH"], ["MGET", "a", "b", "c"], ["DEL", "a", "b"], ["DBSIZE"], ["KEYS", "*"],
            ["INFO", "nosuchsection"], ["LPUSH", "l", "1"], ["LPUSH", "a"], ["INCR", "l"], ["COMMAND", "COUNT"],
            ["CLIENT", "REPLY", "SKIP"], ["GET", "a"], ["RESET"],
        )  # fmt: skip

    def test_secrets(self):
        self.assert_same_lines(["AUTH", "hush"], ["AUTH", "user", "hush"], ["HELLO", "3", "AUTH", "default", "hush", "SETNAME", "q"], ["HELLO", "2"])
        m = self.monitor(self.proxy)
        lines = self.monitored(self.proxy, m, [["AUTH", "a", "hush", "hush"], ["HELLO", "9", "AUTH", "default", "hush"], ["HELLO", "x", "auth", "u", "hush"]])
        self.assertEqual([x for x in lines if b"hush" in x], [])
        self.assertEqual(len(lines), 3)

    def test_scripts(self):
        self.assert_same_lines(
            ["EVAL", "return redis.call('set', KEYS[1], 1)", "1", "k"], ["EVAL_RO", "return 1", "1", "k"],
            ["EVALSHA", "f" * 40, "1", "k"], ["FCALL", "nosuch", "1", "k"],
        )  # fmt: skip

    def test_scripts_in_databases(self):
        """Each script is shown in the client's database and with the client's key names, but without its calls."""
        computed = "redis.call('set', KEYS[1] .. ':x', ARGV[1], 'ex', 100) return redis.call('get', KEYS[1] .. ':x')"
        library = "#!lua name=shown\nredis.register_function('shown', function(keys) return redis.call('incr', keys[1]) end)"
        script = [("EVAL", computed, 1, "{k}", bytes(range(256)))] * 5 + [("DBSIZE",), ("FCALL", "shown", 1, "n")]
        commands = [*script, ("SELECT", 3), *script, ("EVAL", "return redis.call('ping')", 0), ("ECHO", "the end")]
        seen = []
        for server in (self.reference, self.proxy):
            c = self.open(server)
            c.ok("FUNCTION", "LOAD", "REPLACE", library)
            self.addCleanup(self.open(server).ok, "FUNCTION", "FLUSH")
            m, lines = self.monitor(server), [b""]
            c.pipeline(commands)
            while b"the end" not in lines[-1]:
                lines.append(re.sub(rb"^[\d.]+ \[(\d+) [\d.:]+\]|^[\d.]+ ", rb"\1", m.read()))
            seen.append([line for line in lines if b"SELECT" not in line and not (server is self.reference and b" lua] " in line)])
            m.close()
        self.assertEqual(seen[1], seen[0])

    def test_cross_slot_script(self):
        self.assert_same_lines(["EVAL", "redis.call('get', KEYS[1]) return redis.call('strlen', KEYS[2])", "2", "a", "b"])

    def test_scripts_in_transaction(self):
        call = ["EVAL", "return redis.call('incr', KEYS[1])", "1", "k"]
        self.assert_same_lines(["MULTI"], call, call, ["EXEC"], ["GET", "k"])

    def test_transaction_with_script_and_local_command_completes(self):
        self.monitor(self.proxy)
        c, call = self.open(self.proxy), ("EVAL", "return redis.call('incr', KEYS[1])", 1, "k")
        self.assertEqual(c.pipeline([("MULTI",), call, ("CLIENT", "GETNAME"), ("EXEC",)])[-1], [1, None])
        self.assertEqual(c.pipeline([("MULTI",), ("SELECT", 3), call, ("EXEC",)])[-1], [b"OK", 1])

    def test_nested_multi(self):
        self.assert_same_lines(["MULTI"], ["MULTI"], ["EXEC"])

    def test_transactions(self):
        self.assert_same_lines(["MULTI"], ["SET", "a", "1"], ["INCR", "a"], ["LPUSH", "a", "x y"], ["PING"], ["EXEC"], ["GET", "a"])
        self.assert_same_lines(["MULTI"], ["SET", "a", "1"], ["NOSUCH"], ["EXEC"], ["MULTI"], ["GET", "a"], ["DISCARD"], ["EXEC"], ["DISCARD"])
        self.assert_same_lines(["MULTI"], ["SET", "a", "2"], ["RESET"])
        self.assert_same_lines(["MULTI"], b"set a 2\r\n", ["SET", "a", "v" * 30000], ["EXEC"])

    def test_large_values(self):
        self.assert_same_lines(["SET", "a", "x" * 100000], ["MSET", "{a}1", "y" * 70000, "{a}2", "z" * 80000], ["MSET", "a", "y" * 70000, "b", "z" * 80000])
        m = self.monitor(self.proxy)
        value = b"v" * (3 << 20)
        lines = self.monitored(self.proxy, m, [["SET", "big", value, "KEEPTTL"], ["STRLEN", "big"]])
        self.assertEqual(lines[0], b'"SET" "big" "... (3145728 more bytes)" "... (1 more arguments)"')
        self.assertEqual(lines[1], b'"STRLEN" "big"')

    def test_blocking(self):
        m = self.monitor(self.proxy)
        c = self.open(self.proxy)
        c.cmd("BLPOP", "nolist", "0")
        line = m.read()
        self.assertTrue(line.endswith(b'"BLPOP" "nolist" "0"'), line)


@pytest.mark.tsan
class Sessions(MonitorTest):
    def transcript(self, server, resp, commands, until=b"the end\r\n"):
        """Sends the commands in one write and returns all output, with timestamps and addresses masked."""
        c = self.open(server, resp)
        c.send(b"".join(encode(*x) for x in commands) + encode("RESET") + encode("ECHO", "the end"))
        out = b""
        while not out.endswith(until):
            data = c.sock.recv(65536)
            if not data:
                out += b"<closed>"
                break
            out += data
        return re.sub(rb"\+\d+\.\d{6} \[0 [0-9.:]+\]", b"+T [0 A]", out)

    def assert_same_transcript(self, *commands):
        for resp in (2, 3):
            with self.subTest(commands=commands, resp=resp):
                want = self.transcript(self.reference, resp, commands)
                self.assertEqual(self.transcript(self.proxy, resp, commands), want)

    def test_commands_allowed_in_monitor_mode(self):
        self.assert_same_transcript(["SET", "a", "1"], ["MONITOR"], ["PING"], ["PING", "x"], ["GET", "a"], ["SET", "a", "2"], ["PUBLISH", "a", "b"])
        self.assert_same_transcript(["MONITOR"], ["MONITOR"], ["PING"])
        self.assert_same_transcript(["MONITOR", "x"], ["PING"])
        self.assert_same_transcript(["MONITOR"], ["PING"], ["RESET"], ["PING"], ["SET", "a", "3"], ["GET", "a"])
        self.assert_same_transcript(["MONITOR"], ["MULTI"], ["GET", "a"], ["EXEC"], ["RESET"])
        self.assert_same_transcript(["MONITOR"], ["CLIENT", "REPLY", "OFF"], ["PING"], ["CLIENT", "REPLY", "ON"])

    def test_quit(self):
        for server in (self.reference, self.proxy):
            c = self.open(server)
            c.send(encode("MONITOR") + encode("QUIT") + encode("PING"))
            self.assertEqual(c.read_until_close(), b"+OK\r\n+OK\r\n")

    def test_reset_exits_monitor_mode(self):
        m = self.monitor(self.proxy)
        self.assertEqual(m("RESET"), b"RESET")
        c = self.open(self.proxy)
        c.ok("SET", "a", "1")
        self.assertEqual(m("GET", "a"), b"1")

    def test_monitors_see_all_workers(self):
        def client_per_worker():
            found = {}
            while len(found) < 2:
                c = self.open(self.proxy)
                found.setdefault(harness.worker_of(c), c)
            return [found[w] for w in sorted(found)]

        monitors, clients = client_per_worker(), client_per_worker()
        for m in monitors:
            self.assertEqual(m("MONITOR"), b"OK")
        for i in range(300):
            clients[i % 2].ok("SET", "k%d" % i, i)
        clients[0].ok("ECHO", "mark")
        want = [b'"SET" "k%d" "%d"' % (i, i) for i in range(300)]
        for m in monitors:
            lines = [rest for _, rest in self.lines_until(m, b"mark")]
            # Order is exact within a worker. Across workers, it depends on event loop scheduling.
            self.assertEqual([x for x in lines if int(x.split(b'"')[5]) % 2 == 0], want[::2])
            self.assertEqual([x for x in lines if int(x.split(b'"')[5]) % 2], want[1::2])

    def test_disconnect_does_not_affect_other_monitors(self):
        before = [self.monitor(self.proxy) for _ in range(20)]
        for m in before[::2]:
            m.close()
        c = self.open(self.proxy)
        c.ok("ECHO", "mark")
        for m in before[1::2]:
            self.lines_until(m, b"mark")


class SlowMonitor(MonitorTest):
    DIRECTIVES = {"workers": 2, "client-output-buffer-limit": ["normal", "4mb", "0", "0"]}

    def test_slow_monitor_is_closed_without_delaying_clients(self):
        slow = self.proxy.client(rcvbuf=4096)
        self.addCleanup(slow.close)
        slow.ok("MONITOR")
        good = self.monitor(self.proxy)
        c = self.open(self.proxy)
        value = "v" * 60000
        for i in range(0, 400, 20):
            c.send(b"".join(encode("SET", "k%d" % n, value) for n in range(i, i + 20)))
            for n in range(i, i + 20):
                self.assertEqual(c.read(), b"OK")
                self.assertTrue(good.read().endswith(b'"SET" "k%d" "%s"' % (n, value.encode())))
        wait_until(lambda: int(self.proxy.info("everything")["client_output_limit_disconnections"]) >= 1)
        with self.assertRaises(ConnectionClosed):
            while True:
                slow.read(timeout=10)
        c.ok("ECHO", "mark")
        self.lines_until(good, b"mark")
