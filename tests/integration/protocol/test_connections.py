"""Client connections: limits, idle timeout, abrupt disconnects, graceful shutdown, and startup before any node is up.
"""

import os
import signal
import socket
import time

import pytest

import harness


# Makes requests long enough to stand out from the proxy's own traffic in a frozen node's receive queue.
LONG_NAME = "x" * 2000


def open_files(proxy):
    return len(os.listdir("/proc/%d/fd" % proxy.pid))


def client_count(client):
    return client.ok("CLIENT", "LIST").count(b"\n")


class Connections(harness.ProxyTest):
    DIRECTIVES = {"workers": 2}

    def test_maxclients(self):
        proxy = self.start_proxy({"maxclients": 5})
        first = proxy.client()
        self.addCleanup(first.close)
        self.assertEqual(first("PING"), b"PONG")
        self.wait_only_client(first)  # the harness's readiness check may still be connected
        clients = [first] + [proxy.client() for _ in range(4)]
        for c in clients:
            self.addCleanup(c.close)
            self.assertEqual(c("PING"), b"PONG")
        for _ in range(3):
            with harness.Client(proxy.port) as c:
                self.assertEqual(c.read_until_close(), b"-ERR max number of clients reached\r\n")
        harness.wait_until(lambda: int(proxy_info(first)["rejected_connections"]) == 3, 5, "rejected_connections")
        clients.pop().close()

        def accepted():
            with harness.Client(proxy.port) as c:
                return c("PING") == b"PONG"

        harness.wait_until(accepted, 10, "a free client slot")
        for c in clients:
            self.assertEqual(c("PING"), b"PONG")

    def test_maxclients_during_connection_storm(self):
        """The limit also counts connections that are being handed to a worker or are closing."""
        max_clients, attempts = 40, 120
        proxy = self.start_proxy({"maxclients": max_clients, "workers": 4})
        total_served = 0
        for _ in range(40):
            clients = []
            for _ in range(attempts):
                clients.append(socket.socket())
                clients[-1].setblocking(False)
                clients[-1].connect_ex((harness.HOST, proxy.port))
            served = 0
            for c in clients:
                c.settimeout(10 * harness.TIME_SCALE)
                try:
                    c.sendall(b"PING\r\n")
                    served += c.recv(100) == b"+PONG\r\n"
                except ConnectionError:
                    pass  # rejected and closed before the write
            for c in clients:
                c.close()
            self.assertLessEqual(served, max_clients)
            total_served += served
        self.assertGreater(total_served, max_clients)

    def test_waiting_clients_are_not_idle(self):
        """As in Redis, subscribers, monitors and blocked clients never time out, even right after they are served."""
        proxy = self.start_proxy({"timeout": max(4, int(2 * harness.TIME_SCALE))})
        subscriber, monitor, blocked, idle = [proxy.client() for _ in range(4)]
        for c in (subscriber, monitor, blocked, idle):
            self.addCleanup(c.close)
        key = self.cluster.key(0, "idle")
        subscriber.ok("SUBSCRIBE", "idle")
        monitor.ok("MONITOR")
        blocked.cmd("BLPOP", key, 0)
        idle.ok("PING")
        self.assertEqual(idle.read_until_close(), b"")
        with proxy.client() as c:
            c.ok("RPUSH", key, "v")
            self.assertEqual(blocked.read(), [key.encode(), b"v"])
            # Give the idle client check time to run.
            self.assertEqual(c.ok("PUBLISH", "idle", "m"), 1)
            seen = int(proxy_info(c)["total_commands_processed"])
            harness.wait_until(lambda: int(proxy_info(c)["total_commands_processed"]) > seen + 20, 5, "more commands to run")
        self.assertEqual(blocked("PING"), b"PONG")
        self.assertEqual(subscriber.read(), [b"message", b"idle", b"m"])

    def test_idle_timeout(self):
        idle_s = max(5, int(2 * harness.TIME_SCALE))  # far longer than any stall of the busy client
        proxy = self.start_proxy({"timeout": idle_s})
        idle, busy = proxy.client(), proxy.client()
        self.addCleanup(idle.close)
        self.addCleanup(busy.close)
        start = time.monotonic()
        idle.ok("PING")

        def idle_client_closed():
            self.assertEqual(busy("PING"), b"PONG")
            return idle.closed()

        harness.wait_until(idle_client_closed, idle_s + 10, "the idle client to be disconnected")
        self.assertGreater(time.monotonic() - start, idle_s - 0.1)
        self.assertEqual(busy("PING"), b"PONG")

    def test_disconnect_mid_request(self):
        bystander = self.client()
        key = self.cluster.key(0, "partial")
        bystander.ok("SET", key, "kept")
        frame = harness.encode("SET", key, "x" * 50000) + harness.encode("MSET", "a", "1", "b", "2")
        for cut in list(range(1, 60)) + [1000, 20000, 50030, len(frame) - 1]:
            with self.proxy.client() as c:
                c.send(frame[: min(cut, 50000)])
        self.assertEqual(bystander("GET", key), b"kept")
        self.wait_only_client(bystander)

    def test_client_that_keeps_sending_after_a_protocol_error_is_reset(self):
        def is_reset():
            try:
                c.sock.sendall(b"x" * 1000)
            except (BrokenPipeError, ConnectionResetError):
                return True
            return False

        with self.proxy.client() as c:
            with self.proxy.frozen():  # so that the proxy has unread input when it closes the connection
                c.sock.send(b"*x\r\n" + b"x" * (4 << 20))  # as much as the buffers take
            self.assertIn("Protocol error", str(c.read()))
            harness.wait_until(is_reset, 20, "the reset")

    def test_disconnect_with_replies_outstanding(self):
        bystander = self.client()
        keys = [self.cluster.key(i, "left") for i in range(3)]
        bystander.ok("DEL", *keys)
        sent = 0
        for i in range(60):
            c = self.proxy.client()
            c.send(b"".join(harness.encode("INCR", k) for k in keys) * 30 + harness.encode("MGET", *keys) * 10)
            if i % 2:
                c.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\x01\0\0\0\0\0\0\0")  # close with RST
            else:
                sent += 30
            c.close()
            self.assertEqual(bystander("PING"), b"PONG")
        self.wait_only_client(bystander)
        for key in keys:
            self.assertLessEqual(int(bystander.ok("GET", key)), 60 * 30)
        replies = bystander.pipeline([("SET", k, k) for k in keys] + [("GET", k) for k in keys])
        self.assertEqual(replies[3:], [k.encode() for k in keys])

    def test_replies_never_reach_another_client(self):
        """New clients reuse the resources of clients that disconnected with replies outstanding."""
        big = self.cluster.key(1, "theirs")
        mine = self.cluster.key(1, "mine")
        with self.client() as c:
            c.ok("SET", big, "theirs" * 10000)
            c.ok("SET", mine, "mine")
        for _ in range(100):
            c = self.proxy.client()
            c.send(harness.encode("GET", big) * 10)
            c.close()
            with self.proxy.client() as fresh:
                self.assertEqual(fresh("GET", mine), b"mine")

    def test_many_connections(self):
        clients = [self.client()]
        self.wait_only_client(clients[0])
        clients += [self.client() for _ in range(499)]
        for i, c in enumerate(clients):
            c.cmd("SET", "many%d" % i, i)
        self.assertEqual([c.read() for c in clients], [b"OK"] * 500)
        for i, c in enumerate(clients):
            c.cmd("GET", "many%d" % i)
        self.assertEqual([c.read() for c in clients], [b"%d" % i for i in range(500)])
        self.assertEqual(client_count(clients[0]), 500)

    def test_no_descriptor_leak(self):
        with self.proxy.client() as c:
            self.wait_only_client(c)
            c.ok("MGET", "a", "b", "c", "d")
        before = open_files(self.proxy)
        for i in range(1000):
            with harness.Client(self.proxy.port) as c:
                if i % 3 == 0:
                    c.send(b"*2\r\n$3\r\nGET\r\n$1\r\na")
                elif i % 3 == 1:
                    self.assertEqual(c("PING"), b"PONG")
        harness.wait_until(lambda: open_files(self.proxy) <= before + 2, 10, "descriptors to be closed")

    def test_port_in_use_is_an_error(self):
        second = harness.Proxy(self.cluster, {}, port=self.proxy.port, wait=False)
        self.addCleanup(harness.stop_process, second.proc)
        self.assertNotEqual(second.wait(), 0)
        self.assertIn(str(self.proxy.port), second.log())

    def test_pidfile(self):
        path = os.path.join(harness.temp_dir("pid"), "keyway.pid")
        proxy = harness.Proxy(self.cluster, {"pidfile": path})
        with open(path) as f:
            self.assertEqual(int(f.read()), proxy.pid)
        proxy.stop()
        self.assertFalse(os.path.exists(path))

    def test_some_seeds_are_down(self):
        dead = "%s:%d" % (harness.HOST, harness.free_port())
        proxy = self.start_proxy({}, nodes=[dead, self.cluster.nodes[1].addr])
        with proxy.client() as c:
            for i in range(3):
                key = self.cluster.key(i, "seeds")
                self.assertEqual(c.pipeline([("SET", key, i), ("GET", key)]), [b"OK", b"%d" % i])


def proxy_info(client):
    return harness.parse_info(client.ok("INFO", "everything"))


class Shutdown(harness.ProxyTest):
    """Each test shuts down its own proxy."""

    def tearDown(self):
        self.cluster.nodes[0].thaw()

    def rejects_connections(self, proxy):
        try:
            with harness.Client(proxy.port, timeout=5) as c:
                return c.closed()
        except ConnectionRefusedError:
            return True

    def drain(self, signal_number):
        node = self.cluster.nodes[0]
        slow, fast = self.cluster.key(0, "slow" + LONG_NAME), self.cluster.key(1, "fast")
        proxy = harness.Proxy(self.cluster, {"workers": 2, "shutdown-timeout": 600, "request-timeout": 600000})
        self.addCleanup(harness.stop_process, proxy.proc)
        clients = [proxy.client() for _ in range(10)]
        for c in clients:
            self.addCleanup(c.close)
            c.ok("SET", slow, "1")
            c.ok("SET", fast, "f")
        node.freeze()
        data = harness.encode("INCR", slow)
        for c in clients:
            c.send(data + harness.encode("GET", fast))
        harness.wait_until(lambda: node.unread_bytes() >= len(data) * 10, 10, "the requests to be in flight")
        proxy.proc.send_signal(signal_number)
        harness.wait_until(lambda: self.rejects_connections(proxy), 10, "new connections to be refused")
        self.assertTrue(proxy.alive(), "the proxy exited with requests in flight")
        node.thaw()
        self.assertEqual(sorted(c.read() for c in clients), list(range(2, 12)))
        self.assertEqual([c.read() for c in clients], [b"f"] * 10)
        for c in clients:
            self.assertEqual(c.read_until_close(), b"")
        self.assertEqual(proxy.wait(10), 0)

    @pytest.mark.tsan
    @pytest.mark.asan
    def test_sigterm_drains(self):
        self.drain(signal.SIGTERM)

    @pytest.mark.tsan
    @pytest.mark.asan
    def test_sigint_drains(self):
        self.drain(signal.SIGINT)

    @pytest.mark.tsan
    @pytest.mark.asan
    def test_idle_clients_do_not_delay_shutdown(self):
        proxy = harness.Proxy(self.cluster, {"shutdown-timeout": 3600})  # stop() fails long before this
        clients = [proxy.client() for _ in range(20)]
        for c in clients:
            c.ok("PING")
        proxy.stop()
        for c in clients:
            self.assertEqual(c.read_until_close(), b"")
            c.close()

    @pytest.mark.timing
    def test_shutdown_timeout(self):
        """An unresponsive node delays shutdown by at most shutdown-timeout."""
        proxy = harness.Proxy(self.cluster, {"shutdown-timeout": 1, "request-timeout": 600000})
        self.addCleanup(harness.stop_process, proxy.proc)
        key = self.cluster.key(0, "never" + LONG_NAME)
        with proxy.client() as c:
            c.ok("SET", key, "v")
            self.cluster.nodes[0].freeze()
            data = harness.encode("GET", key)
            c.send(data)
            harness.wait_until(lambda: self.cluster.nodes[0].unread_bytes() >= len(data), 10, "the request to be sent")
            start = time.monotonic()
            proxy.terminate()
            proxy.wait(9)  # less than the default shutdown-timeout
            took = time.monotonic() - start
        self.assertGreater(took, 0.9)

    @pytest.mark.tsan
    @pytest.mark.asan
    def test_terminate_right_after_startup(self):
        """Shutdown may race with the first topology update."""
        for _ in range(20):
            proxy = harness.Proxy(self.cluster, {"workers": 2})
            self.addCleanup(harness.stop_process, proxy.proc)
            with proxy.client() as c:
                c.ok("CLIENT", "LIST")
                proxy.stop()

    @pytest.mark.tsan
    @pytest.mark.asan
    def test_terminate_before_reaching_any_node(self):
        proxy = harness.Proxy(["%s:%d" % (harness.HOST, harness.free_port())], {})
        with proxy.client() as c:
            c.cmd("GET", "k")
            proxy.stop()


class NoSlotMapYet(harness.ProxyTest):
    PRIMARIES = 2
    NODE_TIMEOUT = 600000  # a frozen node must not be marked as failed

    def test_every_kind_of_command_waits_for_the_slot_map(self):
        """The proxy accepts clients after 500 ms, although its only seed has not responded."""
        seed, keys = self.cluster.nodes[0], [self.cluster.key(shard, "early") for shard in range(2)]
        seed("FUNCTION", "LOAD", "REPLACE", "#!lua name=early\nredis.register_function('early', function() return 1 end)")
        self.addCleanup(seed, "FUNCTION", "DELETE", "early")
        lines = ["DBSIZE", "KEYS early", "SCAN 0", "RANDOMKEY", "SCRIPT LOAD return(1)", "SCRIPT EXISTS x", "PUBSUB NUMPAT",
                 "PUBSUB NUMSUB a", "PUBSUB CHANNELS", "ROLE", "WAIT 0 0", "MEMORY STATS", "COMMAND COUNT", "KEYWAY DATABASES",
                 "CONFIG SET maxmemory 0", "SELECT 1; FLUSHDB", "MULTI; DBSIZE; EXEC", "PUBLISH b m", "SUBSCRIBE c", "EVAL return(1) 0",
                 "FCALL early 1 " + keys[0], "SUNION %s %s" % tuple(keys), "CLIENT REPLY SKIP; DBSIZE; ECHO x"]
        seed.freeze()
        try:
            proxy = self.start_proxy({"request-timeout": 600000, "workers": 1}, nodes=[seed.addr])
            clients = {line: proxy.client() for line in lines}
            for line, c in clients.items():
                self.addCleanup(c.close)
                c.send(b"".join(harness.encode(*command.split()) for command in line.split(";") + ["PING end"]))
            with proxy.client() as c:
                harness.wait_until(lambda: c.ok("CLIENT", "LIST").count(b"cmd=NULL") == 0, what="the commands to arrive")
                self.assertNoErrors(c.pipeline([("PING",), ("INFO",), ("CONFIG", "SET", "maxclients", 500)]))
        finally:
            seed.thaw()
        replies = {line: list(iter(c.read, [b"pong", b"end"] if "SUBSCRIBE" in line else b"end")) for line, c in clients.items()}
        self.assertFalse({line: got for line, got in replies.items() if not got or "ReplyError" in repr(got)})
        self.assertEqual(replies["PUBSUB NUMSUB a"], [[b"a", 0]])
        self.assertEqual(replies["CLIENT REPLY SKIP; DBSIZE; ECHO x"], [b"x"])

    def test_each_broadcast_waits_until_request_timeout(self):
        proxy = self.start_proxy({"request-timeout": 300}, nodes=["%s:%d" % (harness.HOST, harness.free_port())])
        with proxy.client() as c:
            for command in (("DBSIZE",), ("PUBSUB", "NUMPAT")):
                start = time.monotonic()
                self.assertError(c(*command), "CLUSTERDOWN")
                self.assertGreater(time.monotonic() - start, 0.25)
            for reply in c.pipeline([("DBSIZE",)] * 500):  # they do not wait in turn
                self.assertError(reply, "CLUSTERDOWN")


class EarlyStart(harness.ProxyTest):
    """The proxy starts while every node is down."""

    NODE_TIMEOUT = 1000

    def test_requests_wait_for_nodes(self):
        with self.client() as c:
            c.ok("MSET", "a", "1", "b", "2", "c", "3")
        for node in self.cluster.nodes:
            node("SAVE")
            node.kill()
        proxy = self.start_proxy({"request-timeout": 30000, "workers": 2})
        clients = [proxy.client() for _ in range(5)]
        for c in clients:
            self.addCleanup(c.close)
            self.assertEqual(c("PING"), b"PONG")
            c.send(harness.encode("MGET", "a", "b", "c") + harness.encode("INCR", "a") + harness.encode("ECHO", "x"))
        for node in self.cluster.nodes:
            node.start()
        for c in clients:
            replies = c.read_n(3)
            self.assertNoErrors(replies)
            self.assertEqual(replies[0][1:], [b"2", b"3"])
            self.assertEqual(replies[2], b"x")
        self.assertEqual(clients[0].ok("GET", "a"), b"6")

    @pytest.mark.timing
    def test_waiting_requests_time_out(self):
        dead = "%s:%d" % (harness.HOST, harness.free_port())
        proxy = self.start_proxy({"request-timeout": 1000}, nodes=[dead])
        with proxy.client() as c:
            start = time.monotonic()
            replies = c.pipeline([("GET", "k"), ("SET", "k", "v"), ("MGET", "a", "b"), ("PING",)])
            self.assertLess(time.monotonic() - start, 4 * harness.TIME_SCALE)
            for reply in replies[:3]:
                self.assertIsInstance(reply, harness.ReplyError)
            # Nothing was sent, so the outcome is not in doubt.
            self.assertFalse(replies[1].text.startswith("INDOUBT"), replies[1])
            self.assertEqual(replies[3], b"PONG")
        # The timeout does not restart for each batch of a long pipeline.
        for _ in range(6):
            with proxy.client() as c:
                start = time.monotonic()
                for reply in c.pipeline([("GET", "k")] * 5000):
                    self.assertError(reply, "CLUSTERDOWN")
                self.assertLess(time.monotonic() - start, 1.9 * harness.TIME_SCALE)
