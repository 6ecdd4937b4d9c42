"""Provokes operational failures with real processes and checks the resulting log messages.

docs/reference/proxy-logs.md documents each message.
"""

import os
import re
import resource
import shutil
import signal
import socket
import subprocess
import time
import unittest

import docs
import harness
import meta_harness
from harness import HOST, Client, ConnectionClosed, ReplyError, wait_until

import log_lines

FD_LIMIT = 160


class LowFdLimitProxy(harness.Proxy):
    """A proxy with a low file descriptor limit."""

    LIMIT = FD_LIMIT

    def start(self, wait=True):
        if self.argv[0] != "sh":
            self.argv = ["sh", "-c", 'ulimit -n %d && exec "$0" "$@"' % self.LIMIT] + self.argv
        return super().start(wait)


class Log:
    """The log output of a process since this object was created."""

    def __init__(self, proxy):
        self.proxy = proxy
        self.begin = len(proxy.log())

    def text(self):
        return self.proxy.log()[self.begin :]

    def wait(self, *texts, timeout=15):
        """Waits for a line that contains all the texts, and returns it."""

        def line():
            return next((s for s in self.text().splitlines() if all(t in s for t in texts)), None)

        return wait_until(line, timeout, "the line %r; the log is:\n%s" % (texts, self.text()[-3000:]))


class Descriptors(harness.ProxyTest):
    def connect_until_rejected(self, port, max_clients):
        """Opens connections until one is rejected, and returns the accepted ones."""
        clients = []
        while len(clients) < max_clients:
            c = Client(port)
            self.addCleanup(c.close)
            try:
                reply = c("PING")
            except (ConnectionClosed, OSError):
                return clients
            if isinstance(reply, ReplyError):
                self.assertEqual(reply.text, "ERR max number of clients reached")
                return clients
            clients.append(c)
        self.fail("%d clients connected and none was rejected" % max_clients)

    def test_reserves_descriptors_for_backend_connections(self):
        proxy = LowFdLimitProxy(self.cluster, {"workers": 2})
        self.addCleanup(proxy.stop)
        line = Log(proxy)
        line.begin = 0
        warning = line.wait("Reduced 'maxclients' from 10000 to ", "file descriptor limit is %d" % FD_LIMIT, "ulimit -n")
        clients = self.connect_until_rejected(proxy.port, FD_LIMIT)
        self.assertGreater(len(clients), FD_LIMIT // 4)
        line.wait("clients: Rejecting connections", "'maxclients'")
        keys = [self.cluster.key(i, "few") for i in range(3)]
        for i, c in enumerate(clients):  # covers both workers and opens new backend connections
            c.ok("MSET", *sum(([k, "%d" % i] for k in keys), []))
            self.assertEqual(c("MGET", *keys), [b"%d" % i] * 3)
        clients[0].ok("SET", keys[0], "x")
        limit = harness.parse_info(clients[0].ok("INFO", "clients"))["maxclients"]
        self.assertEqual(clients[0].ok("CONFIG", "GET", "maxclients")[1].decode(), limit)
        self.assertIn("to %s:" % limit, proxy.log(), warning)
        reply = clients[0]("CONFIG", "SET", "maxclients", "5000")
        self.assertError(reply, "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is "
                         "not able to handle the specified number of clients, try with %s" % limit)
        self.assertEqual(clients[0].ok("CONFIG", "GET", "maxclients")[1].decode(), limit)
        clients[0].ok("CONFIG", "SET", "maxclients", "50")
        self.assertEqual(harness.parse_info(clients[0].ok("INFO", "clients"))["maxclients"], "50")

    def test_blocked_clients_cannot_exhaust_descriptors(self):
        """Each blocked client needs a dedicated connection, and there are more of them than reserved descriptors."""

        class Files(LowFdLimitProxy):
            LIMIT = 400

        proxy = Files(self.cluster, {"workers": 1, "request-timeout": 600000})
        self.addCleanup(proxy.stop)
        clients = self.connect_until_rejected(proxy.port, Files.LIMIT)
        blocking, others = clients[:-3], clients[-3:]
        keys = [self.cluster.key(i, "few") for i in range(3)]
        queue = self.cluster.key(0, "queue")
        log = Log(proxy)
        for i, c in enumerate(blocking):
            c.cmd("BLPOP", queue, queue + str(i), 0)  # clients that wait for the same keys would share connections
        log.wait("clients: Out of file descriptors", "ulimit -n")
        for c in others:  # needs new backend connections
            self.assertNoErrors([c("MGET", *keys)])
        # Only now may the clients that wait for a descriptor time out, so MGET cannot have waited for them.
        others[0].ok("CONFIG", "SET", "request-timeout", 2000)
        blocked = lambda: int(harness.parse_info(others[0].ok("INFO", "clients"))["blocked_clients"])  # noqa: E731
        full = wait_until(lambda: 0 < blocked() < len(blocking) and blocked(), 10, "the excess clients to time out")
        self.assertGreater(full, 20)
        others[0].ok("RPUSH", queue, *range(len(blocking)))
        replies = [c.read() for c in blocking]
        rejected = [r for r in replies if isinstance(r, ReplyError)]
        for r in rejected:
            self.assertIn("no file descriptor available for a dedicated connection", r.text)
        self.assertEqual(others[0].ok("LLEN", queue), len(rejected))
        others[0].ok("DEL", queue)

    def test_accept_backs_off_without_descriptors(self):
        """If the limit is lowered at run time, the proxy backs off instead of spinning on accept()."""
        proxy = self.start_proxy({"workers": 1})
        with proxy.client() as c:
            c.ok("MGET", *(self.cluster.key(i) for i in range(3)))
            log = Log(proxy)
            before = resource.prlimit(proxy.pid, resource.RLIMIT_NOFILE)
            resource.prlimit(proxy.pid, resource.RLIMIT_NOFILE, (8, before[1]))
            waiting = Client(proxy.port)
            self.addCleanup(waiting.close)
            waiting.cmd("PING")
            log.wait("clients: Cannot accept connections (Too many open files)", "ulimit -n")
            spent, start = proxy.cpu_seconds(), time.monotonic()
            wait_until(lambda: time.monotonic() - start > 1, 10, "a second to pass")
            self.assertLess(proxy.cpu_seconds() - spent, 0.3 * harness.TIME_SCALE)
            self.assertLess(log.text().count("Cannot accept connections"), 3)
            self.assertEqual(c("PING"), b"PONG")
            resource.prlimit(proxy.pid, resource.RLIMIT_NOFILE, before)
            self.assertEqual(waiting.read(), b"PONG")


class Nodes(harness.ProxyTest):
    """Node failures. Each test restores the node afterward."""

    NODE_TIMEOUT = 1000
    NODE_CONFIG = {"enable-protected-configs": "yes"}

    def test_memory_full(self):
        node, key = self.cluster.nodes[0], self.cluster.key(0, "oom")
        log = Log(self.proxy)
        node("CONFIG", "SET", "maxmemory", "1")
        self.addCleanup(node, "CONFIG", "SET", "maxmemory", "0")
        with self.client() as c:
            for _ in range(50):
                self.assertError(c("SET", key, "x"), "OOM")
        log.wait("commands to node %s: Rejected because the node is out of memory (OOM)" % node.addr, "maxmemory")
        self.assertEqual(log.text().count("is out of memory"), 1)

    def test_disk_full(self):
        node, key = self.cluster.nodes[1], self.cluster.key(1, "misconf")
        directory = os.path.join(node.dir, "gone")
        os.mkdir(directory)
        node("CONFIG", "SET", "dir", directory)
        shutil.rmtree(directory)  # makes the snapshot fail, as a full disk would
        self.addCleanup(node, "CONFIG", "SET", "dir", node.dir, "save", "")
        node("CONFIG", "SET", "save", "3600 1000000")
        node("BGSAVE")
        wait_until(lambda: node.info("persistence")["rdb_last_bgsave_status"] == "err", 10, "the snapshot to fail")
        log = Log(self.proxy)
        with self.client() as c:
            self.assertError(c("SET", key, "x"), "MISCONF")
        log.wait("commands to node %s: Rejected because the node cannot write to disk (MISCONF)" % node.addr)

    def test_password_changed(self):
        """The log must show the authentication error, not the reset of the old connection."""
        node = self.cluster.nodes[2]
        proxy = self.start_proxy({"workers": 1})
        log = Log(proxy)
        old = node.password
        node("ACL", "SETUSER", "keyway-client", "resetpass", ">new")
        node("ACL", "SETUSER", node.user, "resetpass", ">new")
        node.password = "new"
        try:
            with node.client() as c:
                c.ok("CLIENT", "KILL", "SKIPME", "yes")
            line = log.wait("node %s: Cannot connect: WRONGPASS" % node.addr, "cluster-password")
            self.assertNotIn("reset", line)
        finally:
            node("ACL", "SETUSER", node.user, "resetpass", ">" + old)
            node.password = old
        log.wait("node %s: Responding again after " % node.addr)

    def test_node_is_down(self):
        node = self.cluster.nodes[0]
        log = Log(self.proxy)
        node.kill()
        try:
            log.wait("node %s: Cannot connect: connection refused" % node.addr, "Start the node")
            log.wait("Node %s is " % node.addr)
        finally:
            self.cluster.heal()
        log.wait("node %s: Responding again after " % node.addr)

    def test_unresolvable_hostname(self):
        proxy = self.start_proxy({"workers": 1}, nodes=["no-such-host.invalid:7000", self.cluster.nodes[0].addr])
        log = Log(proxy)
        log.begin = 0
        log.wait("node no-such-host.invalid:7000: Cannot connect: name not resolved", "DNS")

    def test_node_at_maxclients(self):
        node = self.cluster.nodes[1]
        original = node("CONFIG", "GET", "maxclients")[1]
        with node.client() as c:
            c.ok("CONFIG", "SET", "maxclients", "1")
            try:
                proxy = self.start_proxy({"workers": 1})
                log = Log(proxy)
                log.begin = 0
                log.wait("node %s: Cannot connect: " % node.addr, "ERR max number of clients", "Raise 'maxclients'")
            finally:
                c.ok("CONFIG", "SET", "maxclients", original)
        log.wait("node %s: Responding again after " % node.addr)


class Logins(harness.ProxyTest):
    PRIMARIES = 1
    DIRECTIVES = {"requirepass": "right", "workers": 1}

    def test_failed_logins_are_throttled_and_logged(self):
        log = Log(self.proxy)
        with self.client() as c:
            c.ok("ACL", "LOG", "RESET")

            def denied():
                return int(harness.parse_info(c.ok("INFO", "keyway"))["logins_denied"])

            before = denied()
            with Client(self.proxy.port) as guesser:
                start = time.monotonic()
                guesser.send(harness.encode("AUTH", "wrong") * 1000)
                for _ in range(3):
                    self.assertError(guesser.read(), "WRONGPASS")
                self.assertGreater(time.monotonic() - start, 0.25)  # 100 ms, 200 ms
                for _ in range(100):  # on the same worker
                    c.ok("SET", "a", "b")
                log.wait("client %s: Login failed with a wrong username or password" % HOST, "ACL LOG")
                self.assertEqual(log.text().count("Login failed"), 1, log.text())
                # The guesses continue, so the ACL LOG entry is compared with the counter before and after it.
                low = denied() - before
                entry = c.ok("ACL", "LOG")[0]
                high = denied() - before
                # After the first few guesses, each one takes at least 800 ms.
                self.assertLessEqual(high, 5 + (time.monotonic() - start) / 0.8)
            self.assertLess(high, 50, "the SET commands waited for the delayed guesses")
            entry = dict(zip(entry[::2], entry[1::2]))
            self.assertTrue(3 <= low <= entry[b"count"] <= high, (low, entry, high))
            self.assertEqual((entry[b"reason"], entry[b"context"]), (b"auth", b"toplevel"))
            self.assertEqual((entry[b"object"], entry[b"username"]), (b"AUTH", b"default"))
            self.assertIn(b"addr=%s:" % HOST.encode(), entry[b"client-info"])
            self.wait_only_client(c)  # the proxy may still process a buffered guess
            c.ok("ACL", "LOG", "RESET")
            self.assertEqual(c.ok("ACL", "LOG"), [])

    def test_login_succeeds_after_wrong_password(self):
        with Client(self.proxy.port) as c:
            self.assertError(c("AUTH", "wrong"), "WRONGPASS")
            c.ok("AUTH", "right")
            c.ok("SET", "a", "c")


class Files(unittest.TestCase):
    """Log files and PID files. No cluster is needed, because the proxy handles PING locally."""

    def proxy(self, directives=None, **kw):
        proxy = harness.Proxy(["%s:%d" % (HOST, harness.free_port())], dict({"workers": 1}, **(directives or {})), **kw)
        self.addCleanup(proxy.stop)
        return proxy

    def test_sighup_reopens_log(self):
        proxy = self.proxy()
        path = os.path.join(proxy.dir, "proxy.log")
        os.rename(path, path + ".1")
        proxy.proc.send_signal(signal.SIGHUP)
        wait_until(lambda: os.path.exists(path) and "Reopened the log file" in open(path).read(), 10, "the new file")
        os.rename(path, path + ".2")
        os.mkdir(path)  # now it cannot be opened
        proxy.proc.send_signal(signal.SIGHUP)
        wait_until(lambda: "Cannot reopen log file %s: Is a directory" % path in open(path + ".2").read(), 10, "the reason")
        os.rmdir(path)

    def test_sighup_reopens_metadata_node_log(self):
        cluster = meta_harness.MetaCluster(1)
        self.addCleanup(cluster.close)
        node = cluster.nodes[0]
        path = os.path.join(node.dir, "log")
        path = next(p for p in (os.path.join(node.dir, n) for n in os.listdir(node.dir)) if os.path.isfile(p) and "log" in p)
        os.rename(path, path + ".1")
        node.proc.send_signal(signal.SIGHUP)
        wait_until(lambda: os.path.exists(path) and "Reopened the log file" in open(path).read(), 10, "the new file")

    def test_log_on_a_full_disk(self):
        path = os.path.join(harness.temp_dir("log"), "log")
        os.symlink("/dev/full", path)
        proxy = self.proxy({"logfile": path})
        os.unlink(path)
        proxy.proc.send_signal(signal.SIGHUP)
        wait_until(lambda: os.path.exists(path) and "Reopened the log file" in open(path).read(), 10, "the new file")
        self.assertRegex(open(path).read(), r"# Lost \d+ log lines?: No space left on device")

    def test_survives_full_or_closed_stdout_pipe(self):
        """A full or closed stdout pipe neither blocks nor kills the proxy."""
        port = harness.free_port()
        argv = [harness.bin_path("keyway-proxy"), "--port", str(port), "--loglevel", "debug", "--cluster-nodes",
                "%s:%d" % (HOST, harness.free_port())]
        reader, writer = os.pipe()
        os.set_blocking(writer, False)
        try:
            while True:
                os.write(writer, b"x" * 4096)
        except BlockingIOError:
            os.set_blocking(writer, True)
        proc = harness.spawn(argv, writer, subprocess.DEVNULL)
        self.addCleanup(harness.stop_process, proc)
        os.close(writer)

        def responds():
            with Client(port, timeout=5) as c:
                return c("PING") == b"PONG"

        wait_until(responds, 20, "a reply while the pipe is full")
        os.close(reader)
        self.assertTrue(responds())
        proc.send_signal(signal.SIGTERM)
        self.assertEqual(proc.wait(20 * harness.TIME_SCALE), 0)

    def test_standard_output_is_closed(self):
        """A socket must not reuse the descriptor, or it would receive the log output."""
        port = harness.free_port()
        command = 'exec "$0" --port %d --loglevel debug --cluster-nodes %s:%d >&- 2>&- <&-' % (port, HOST, harness.free_port())
        proc = harness.spawn(["sh", "-c", command, harness.bin_path("keyway-proxy")], subprocess.DEVNULL, subprocess.DEVNULL)
        self.addCleanup(harness.stop_process, proc)
        wait_until(lambda: Client(port, timeout=5)("PING") == b"PONG", 20, "a reply")
        for fd in range(3):
            self.assertEqual(os.readlink("/proc/%d/fd/%d" % (proc.pid, fd)), "/dev/null")

    def test_pidfile(self):
        proxy = self.proxy({"pidfile": "/nonexistent/folder/pid"})
        self.assertIn("Cannot write PID file /nonexistent/folder/pid: No such file or directory", proxy.log())
        path = os.path.join(harness.temp_dir("pid"), "pid")
        first = self.proxy({"pidfile": path})
        second = self.proxy({"pidfile": path})  # as when a new proxy starts while the old one drains
        first.stop()
        with open(path) as f:
            self.assertEqual(int(f.read()), second.pid)

    def startup_error(self, *args, program="keyway-proxy"):
        result = subprocess.run([harness.bin_path(program)] + list(args), capture_output=True, text=True, timeout=60)
        self.assertNotEqual(result.returncode, 0)
        return result.stderr

    def test_startup_errors_state_cause(self):
        for program in ("keyway-proxy", "keyway-meta"):
            text = self.startup_error("--logfile", "/nonexistent/folder/log", program=program)
            self.assertIn("Cannot open log file /nonexistent/folder/log: No such file or directory", text)
            self.assertIn("'/nonexistent.conf': No such file or directory", self.startup_error("/nonexistent.conf", program=program))
        with socket.create_server((HOST, 0)) as taken:
            port = str(taken.getsockname()[1])
            self.assertIn("Address already in use", self.startup_error("--port", port))


class Metadata(harness.ProxyTest):
    PRIMARIES = 1

    def test_no_quorum(self):
        service = meta_harness.MetaCluster(3)
        self.addCleanup(service.close)
        addresses = ",".join(n.addr for n in service.nodes)
        proxy = self.start_proxy({"workers": 1, "meta-nodes": addresses, "meta-secret": meta_harness.SECRET})
        log = Log(proxy)
        log.begin = 0
        log.wait("Connected to metadata node")
        leader = service.leader()
        other = next(n for n in service.nodes if n is not leader)
        last = next(n for n in service.nodes if n not in (leader, other))
        leader.kill()
        other.kill()
        log.wait("metadata service: No leader is elected", "a majority", timeout=20)
        wait_until(lambda: "metadata service: No leader has been elected" in last.log(), 20, "the node to log the missing leader")
        wait_until(lambda: "metadata node %d: Cannot connect to" % other.id in last.log(), 20, "the unreachable node in the log")
        other.restart()
        log.wait("metadata service: Leader ", "is available after", timeout=20)
        self.assertLess(log.text().lower().count("connected to metadata node"), 3, log.text())
        with Client(last.port) as guesser:
            self.assertError(guesser("AUTH", "wrong secret"), "WRONGPASS")
        wait_until(lambda: "client %s: Authentication failed because the secret is wrong" % HOST in last.log(), 10, "the guess")


class LogReference(unittest.TestCase):
    maxDiff = None

    """The log reference pages match the messages in the source code."""

    def rows(self):
        text = docs.read("reference/proxy-logs.md") + docs.read("reference/meta-logs.md")
        return re.findall(r"^\| `(.+?)` \|", text, re.M)

    @staticmethod
    def key(text):
        """Reduces a message to its words, without punctuation."""
        return re.sub(r"[^A-Za-z0-9]+", " ", text).strip()

    def keys(self, row):
        """Returns a row's key and its suffixes, because the logger may prepend a subject to the message."""
        words = self.key(row).split()
        return [k for k in (" ".join(words[i:]) for i in range(len(words))) if len(k) > 5]

    def assertAllFound(self, wanted, candidates, what):
        lost = [w for w, keys in wanted if not any(k.startswith(t) or t.startswith(k) for k in keys for t in candidates)]
        self.assertEqual(lost, [], what)

    def test_every_message_is_documented(self):
        rows = [key for row in self.rows() for key in self.keys(row)]
        lines = [("%s: %s" % line, [self.key(line[1])]) for line in log_lines.warning_lines()]
        self.assertGreater(len(lines), 60)
        self.assertAllFound(lines, rows, "these messages have no row in docs/reference/proxy-logs.md")

    def test_every_documented_message_exists(self):
        texts = [key for key in map(self.key, log_lines.all_strings()) if len(key) > 3]
        rows = [(row, self.keys(row)) for row in self.rows()]
        self.assertAllFound(rows, texts, "these rows match no message in the source code")
