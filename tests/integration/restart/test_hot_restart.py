"""Hot restart: what clients keep, what waits in the old process, and what happens if the new process fails."""

import os
import re
import signal
import socket
import struct
import subprocess
import threading
import urllib.request

import pytest

import harness
import meta_harness
import processes
from harness import ProxyTest, Push, Worker, bin_path, encode, free_port, wait_until
from local_cluster import LocalCluster, run_captured, start_time
from restart_harness import Load, follow, request_upgrade, upgrade
from tls_harness import Authority

FAKE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "fake_successor.py")
FOREVER_S = 600


def client_info(client):
    return dict(field.split("=", 1) for field in client.ok("CLIENT", "INFO").decode().split())


def serving_pid(client):
    return int(harness.parse_info(client.ok("INFO", "server"))["process_id"])


def wait_for_failed_start(status):
    """Reaps the new process, so that the supervisor does not report its exit."""
    wait_until(lambda: status in processes.reap_daemons(), what="the new process to exit with status %d" % status)


class RestartTest(ProxyTest):
    """Each test has its own proxy, which is started from a configuration file and through a symbolic link."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.pooled_cluster()

    def start(self, directives=None, env=None, password=None, program=None):
        directory, port = harness.temp_dir("restart"), free_port()
        self.config, self.link = os.path.join(directory, "proxy.conf"), os.path.join(directory, "keyway-proxy")
        self.settings = {"bind": harness.HOST, "port": port, "workers": 2, "metrics-port": 0, "request-timeout": 60000, **harness.LOGIN}
        self.configure({"cluster-nodes": self.cluster.addresses(), "hot-restart-timeout": FOREVER_S, **(directives or {})})
        self.install(os.path.abspath(program or bin_path("keyway-proxy")))
        self.proxy = harness.Proxy(directives={"requirepass": password, **self.settings}, argv=[self.config], env=env, program=self.link)
        self.addCleanup(self.cluster.flush)
        self.addCleanup(self.proxy.stop)

    def configure(self, directives):
        self.settings.update(directives)
        with open(self.config, "w") as f:
            f.write(harness.directive_lines(self.settings))

    def install(self, program):
        os.symlink(program, self.link + ".new")
        os.rename(self.link + ".new", self.link)

    def restart(self):
        """Restarts the proxy and waits for the old process to exit, so that no client can still be using it."""
        self.assertEqual(upgrade(self.proxy).wait(60 * harness.TIME_SCALE), 0, self.proxy.log())

    def unix_client(self, path):
        client = self.client()
        client.sock.close()
        client.sock = socket.socket(socket.AF_UNIX)
        client.sock.settimeout(client.timeout)
        client.sock.connect(path)
        return client

    def wait_blocked(self, count):
        wait_until(lambda: int(self.proxy.info("clients")["blocked_clients"]) == count, what="%d blocked clients" % count)

    def assertFails(self, *texts):
        result = request_upgrade(self.proxy)
        self.assertEqual(result.returncode, 1, result.stdout)
        for text in texts:
            self.assertIn(text, result.stdout)
        self.assertEqual(serving_pid(self.client()), self.proxy.pid)


class Handover(RestartTest):
    @pytest.mark.core
    @pytest.mark.tsan
    def test_busy_connections_notice_nothing(self):
        self.start()
        load = Load(self.proxy.port, 300)
        self.addCleanup(load.stop)
        for workers in (3, 1):
            self.configure({"workers": workers})
            self.restart()
            load.wait_for_all()
        self.assertEqual((load.errors, load.reconnects), (0, 0))

    @pytest.mark.core
    def test_connection_state(self):
        self.start({"requirepass": "secret", "cluster-port": free_port()})
        admin, ann, silent, anonymous = self.client(), self.client(), self.client(), self.client(password=None)
        cluster_client = self.proxy.cluster_client()
        self.addCleanup(cluster_client.close)
        admin.ok("ACL", "SETUSER", "ann", "on", ">pw", "~app:*", "+@all")
        ann.ok("HELLO", 3, "AUTH", "ann", "pw", "SETNAME", "jobs")
        for command in ("SELECT 3", "CLIENT NO-EVICT on", "SET app:1 one"):
            ann.ok(*command.split())
        ann.pipeline([("CLIENT", "SETINFO", "lib-name", "x"), ("CLIENT", "SETINFO", "lib-ver", "1")])  # not in Redis 7.0
        admin.ok("ACL", "SETUSER", "ann", "off")
        silent.cmd("CLIENT", "REPLY", "OFF")
        anonymous.send(b"*2\r\n$3\r\nGE")
        sha = admin.ok("SCRIPT", "LOAD", "return 7")
        before = client_info(ann)
        self.restart()
        after = client_info(ann)
        for field in ("id", "addr", "name", "db", "user", "resp", "flags", "lib-name", "lib-ver"):
            self.assertEqual(after.get(field), before.get(field), field)
        self.assertEqual(ann("GET", "app:1"), b"one")
        self.assertError(ann("GET", "other"), "NOPERM")
        anonymous.send(b"T\r\n$1\r\nk\r\n")
        self.assertError(anonymous.read(), "NOAUTH")
        silent.cmd("SET", "quiet", 1)
        self.assertEqual(silent("CLIENT", "REPLY", "ON"), b"OK")
        self.assertEqual(silent("GET", "quiet"), b"1")
        self.assertIn(b"cluster_state:ok", cluster_client("CLUSTER", "INFO"))
        self.cluster.nodes[0]("SCRIPT", "FLUSH")
        self.assertEqual(admin("EVALSHA", sha, 1, self.cluster.key(0)), 7)
        self.assertGreater(self.client()("CLIENT", "ID"), int(before["id"]))

    @pytest.mark.asan
    def test_unsent_output_and_unparsed_input(self):
        self.start()
        slow, values = self.client(rcvbuf=4096), [os.urandom(1 << 20) for _ in range(8)]
        for i, value in enumerate(values):
            slow.ok("SET", i, value)
        slow.send(b"".join(encode("GET", i) for i in range(8)) + encode("INCR", "n") * 3 + encode("ECHO", "split")[:-4])
        wait_until(lambda: re.search(rb"omem=\d{6}", self.client().ok("CLIENT", "LIST")), what="unsent output")
        self.restart()
        slow.send(b"it\r\n")
        self.assertTrue(slow.read_n(12) == values + [1, 2, 3, b"split"])

    @pytest.mark.core
    @pytest.mark.tsan
    def test_subscribers_get_every_message_once(self):
        self.assert_every_message_once({}, ("PUBLISH",))

    def test_subscribers_of_spread_channels_get_every_message_once(self):
        for node in self.cluster.nodes:
            self.addCleanup(node, "FUNCTION", "DELETE", "keyway_names")
        self.assert_every_message_once({"channels-spread": "all"}, ("KW.LANE", harness.slot_of("news") // 256 * 256, "PUBLISH"))

    def assert_every_message_once(self, directives, verb):
        self.cluster.nodes[0]("CONFIG", "SET", "notify-keyspace-events", "E$")
        self.addCleanup(self.cluster.nodes[0], "CONFIG", "SET", "notify-keyspace-events", "")
        self.start(directives)
        commands = [("SUBSCRIBE", "news"), ("PSUBSCRIBE", "ne*"), ("SSUBSCRIBE", "shard"), ("SUBSCRIBE", "__keyevent@0__:set")]
        subscribers = [(self.client(), command) for command in commands * 2]
        for i, (client, command) in enumerate(subscribers):
            client.ok("HELLO", 2 if i < len(commands) else 3)
            client.ok(*command)
        tag, stop, received = self.cluster.key(0).encode(), threading.Event(), [[] for _ in subscribers]

        def receive(total):
            for (client, _), messages in zip(subscribers, received):
                messages += [client.read()[-1] for _ in range(total - len(messages))]

        def publish():
            """Writes to the nodes directly, so that the messages keep flowing during the handover."""
            with self.cluster.nodes[0].client() as home, self.cluster.owner(harness.slot_of("shard")).client() as owner:
                names = []
                while not stop.is_set():
                    receive(len(names) - 200)  # a slow proxy must not fall so far behind that the cut times out
                    batch = [b"%s%d" % (tag, len(names) + i) for i in range(5)]
                    home.pipeline([command for name in batch for command in ((*verb, "news", name), ("SET", name, ""))])
                    owner.pipeline([("SPUBLISH", "shard", name) for name in batch])
                    names += batch
                return names

        publisher = Worker(publish)
        try:
            self.restart()
            self.restart()
        finally:
            stop.set()
        names = publisher.finish()
        receive(len(names))
        for (client, command), messages in zip(subscribers, received):
            self.assertTrue(messages == names, command)
            self.assertIn(client("PING"), (b"PONG", [b"pong", b""]))

    @pytest.mark.slow
    def test_many_blocked_clients_and_subscribers(self):
        self.start()
        blocked, subscribers = [self.client() for _ in range(400)], [self.client() for _ in range(400)]
        for i, client in enumerate(blocked):
            client.cmd("BLPOP", i, 0)
        for i, client in enumerate(subscribers):
            client.ok("SUBSCRIBE", i)
        self.wait_blocked(len(blocked))
        self.restart()
        self.client().pipeline([(command, i, i) for i in range(400) for command in ("RPUSH", "PUBLISH")])
        self.assertEqual([int(client.read()[-1]) for client in blocked + subscribers], list(range(400)) * 2)

    def test_blocked_command_keeps_its_deadline(self):
        self.start()
        waiting, owner = self.client(), self.cluster.owner(harness.slot_of("list"))
        waiting.cmd("BLPOP", "list", FOREVER_S)
        wait_until(lambda: owner.info("clients")["blocked_clients"] == "1")
        with owner.client() as monitor:
            monitor.ok("MONITOR")
            self.restart()
            while not (resent := re.search(rb'"BLPOP" "list" "(.*)"', monitor.read())):
                pass
        self.assertTrue(0 < float(resent[1]) < FOREVER_S, resent[1])

    @pytest.mark.asan
    def test_transactions_finish_in_the_old_process(self):
        self.start()
        multi, watch, other = self.client(), self.client(), self.client()
        multi.pipeline([("MULTI",), ("INCR", "a")])
        watch.ok("WATCH", "w")
        old = upgrade(self.proxy)
        self.assertEqual(serving_pid(watch), old.pid)
        other.ok("SET", "w", 1)
        self.assertEqual(multi.pipeline([("INCR", "a"), ("EXEC",), ("GET", "a")]), [b"QUEUED", [1, 2], b"2"])
        self.assertEqual(watch.pipeline([("MULTI",), ("SET", "w", 2), ("EXEC",)])[-1], None)
        self.assertEqual(old.wait(60), 0)
        self.assertEqual([serving_pid(multi), serving_pid(watch)], [self.proxy.pid] * 2)

    @pytest.mark.tsan
    def test_straggler_passes_through_two_restarts(self):
        self.start()
        multi, upload, value = self.client(), self.client(), os.urandom(4 << 20)
        multi.ok("MULTI")
        request = encode("SET", "large", value)
        upload.send(request[: 1 << 20])
        wait_until(lambda: int(self.proxy.info("stats")["total_net_input_bytes"]) > 1 << 20)
        first, second = upgrade(self.proxy), upgrade(self.proxy)
        upload.send(request[1 << 20 :])
        self.assertEqual([upload.read(), multi.pipeline([("INCR", "n"), ("EXEC",)])], [b"OK", [b"QUEUED", [1]]])
        self.assertEqual([first.wait(60), second.wait(60)], [0, 0])
        self.assertTrue(upload("GET", "large") == value)
        self.assertEqual([serving_pid(multi), serving_pid(upload)], [self.proxy.pid] * 2)

    def test_stopping_the_old_process_does_not_affect_the_new_one(self):
        path = os.path.join(harness.temp_dir("unix"), "sock")
        self.start({"unixsocket": path, "drain-delay": FOREVER_S, "drain-timeout": 0})
        multi = self.client()
        multi.ok("MULTI")
        old = upgrade(self.proxy)
        self.client().ok("CONFIG", "SET", "drain-delay", 0)
        old.terminate()
        self.assertEqual([multi.read_until_close(), old.wait(60)], [b"", 0])
        self.assertEqual(serving_pid(self.unix_client(path)), self.proxy.pid)

    def test_clients_move_while_a_canceled_drain_finishes(self):
        self.start({"workers": 1, "drain-timeout": FOREVER_S})
        admin, multi = self.client(), self.client()
        multi.ok("MULTI")
        admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 0)
        admin.ok("KEYWAY", "DRAIN", "CANCEL")
        old = upgrade(self.proxy)
        self.assertEqual([multi("EXEC"), multi.read_until_close(), old.wait(60)], [[], b"", 0])
        self.assertEqual(serving_pid(admin), self.proxy.pid)

    def test_old_process_rejects_a_drain(self):
        """The new process would not continue it."""
        self.start()
        straggler = self.client()
        straggler.ok("WATCH", "w")
        old = upgrade(self.proxy)
        self.assertError(straggler("KEYWAY", "DRAIN", "START"), "ERR A hot restart is in progress")
        straggler.ok("UNWATCH")
        self.assertEqual(old.wait(60), 0)
        self.assertEqual(serving_pid(straggler), self.proxy.pid)

    @pytest.mark.timing
    def test_forgotten_watch_moves_and_survives_only_for_missing_keys(self):
        self.start({"hot-restart-timeout": 4})
        client, missing, several, created = (self.client() for _ in range(4))
        client.pipeline([("SET", "w", 0), ("WATCH", "w")])
        missing.ok("WATCH", "new")
        several.ok("WATCH", "new:1", "new:2")
        created.ok("WATCH", "new")
        self.restart()
        self.assertEqual([c.pipeline([("MULTI",), ("INCR", "new"), ("EXEC",)])[-1] for c in (missing, created)], [[1], None])
        self.assertEqual(several.pipeline([("MULTI",), ("GET", "new"), ("EXEC",)])[-1], [b"1"])
        self.assertEqual(client.pipeline([("MULTI",), ("SET", "w", 1), ("EXEC",)])[-1], None)
        self.assertEqual(client.pipeline([("MULTI",), ("SET", "w", 1), ("EXEC",)])[-1], [b"OK"])

    @pytest.mark.asan
    def test_tracking_and_monitor(self):
        self.start()
        cache, monitor, writer = self.client(), self.client(), self.client()
        cache.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "on"), ("GET", "k")])
        monitor.ok("MONITOR")
        self.restart()
        monitor.cmd("PING")
        while monitor.read() != b"PONG":
            pass
        self.assertEqual(cache.read(), Push([b"invalidate", None]))
        cache.ok("GET", "k")
        writer.ok("SET", "k", 1)
        self.assertEqual(cache.read(), Push([b"invalidate", [b"k"]]))
        self.assertIn(b'"GET" "k"', next(line for line in iter(monitor.read, None) if b'"PING"' not in line))

    def test_bcast_prefixes_keep_their_databases(self):
        self.start()
        cache, writer = self.client(), self.client()
        cache.pipeline([("HELLO", 3), ("SELECT", 3), ("CLIENT", "TRACKING", "on", "BCAST", "PREFIX", "k"), ("SELECT", 4), ("SELECT", 0)])
        writer.ok("SELECT", 4)
        self.restart()
        while (frame := cache.read(10)) != [b"invalidate", [b"k"]]:
            if isinstance(frame, Push):  # after the last flush, the write is reported
                writer.ok("SET", "k", 1)

    def test_tls_and_redirected_tracking_are_drained(self):
        ca, port = Authority(), free_port()
        self.start({"tls-port": port, "tls-auth-clients": "no", "drain-timeout": FOREVER_S, **ca.issue("proxy").directives()})
        target, tracker = self.client(), self.client()
        tracker.ok("CLIENT", "TRACKING", "on", "REDIRECT", target.ok("CLIENT", "ID"))
        with harness.Client(port, tls=ca.client_context()) as secure:
            secure.pipeline([("MULTI",), ("INCR", "n")])
            old = upgrade(self.proxy)
            self.assertEqual(secure("EXEC"), [1])
            self.assertEqual([client.read_until_close() for client in (secure, target, tracker)], [b""] * 3)
        self.assertEqual(old.wait(60), 0)
        with harness.Client(port, tls=ca.client_context()) as secure:
            self.assertEqual(serving_pid(secure), self.proxy.pid)


class Process(RestartTest):
    def test_settings(self):
        self.start({"slowlog-max-len": 1, "acllog-max-len": 1}, env={**os.environ, "KEYWAY_REQUIREPASS_ALSO": "spare"})
        client, port = self.client(), free_port()
        client.ok("CONFIG", "SET", "slowlog-max-len", 2, "acllog-max-len", 2, "requirepass", "new")
        old_port, self.proxy.port, self.proxy.password = self.proxy.port, port, "new"
        self.configure({"acllog-max-len": 3, "port": port})
        self.restart()
        self.assertEqual([client("CONFIG", "GET", name)[1] for name in ("slowlog-max-len", "acllog-max-len")], [b"2", b"3"])
        self.assertError(self.client(password=None)("PING"), "NOAUTH")
        self.assertEqual(self.client(password="spare")("PING"), b"PONG")
        self.assertRaises(ConnectionRefusedError, harness.Client, old_port)

    @pytest.mark.asan
    def test_secrets_from_the_environment_and_the_file(self):
        self.start(env={**os.environ, "KEYWAY_REQUIREPASS": "hush", "KEYWAY_USER": "ann on >whisper +@all"}, password="hush")
        for _ in range(2):
            self.restart()
            self.assertEqual(self.client().pipeline([("PING",), ("AUTH", "ann", "whisper")]), [b"PONG", b"OK"])
            environment = processes.read_logs(["/proc/%d/environ" % self.proxy.pid])
            self.assertIn("KEYWAY_REQUIREPASS=****", environment)
            self.assertNotIn("whisper", environment)
        for self.proxy.password, previous in (("first", "hush"), ("second", "first")):
            self.configure({"requirepass": self.proxy.password})
            self.restart()
            self.assertEqual(self.client()("PING"), b"PONG")
            self.assertError(self.client()("AUTH", previous), "WRONGPASS")

    def test_setting_that_changed_again_after_a_rewrite(self):
        self.start()
        client = self.client()
        client.pipeline([("CONFIG", "SET", "slowlog-max-len", 2), ("CONFIG", "REWRITE"), ("CONFIG", "SET", "slowlog-max-len", 3)])
        self.restart()
        self.assertEqual(client("CONFIG", "GET", "slowlog-max-len")[1], b"3")

    def test_changed_users_replace_the_old_ones(self):
        self.start({"user": ["ann", "on", "nopass", "+@all"]})
        ann, default = self.client(), self.client()
        ann.ok("AUTH", "ann", "")
        self.configure({"user": ["bob", "on", "nopass", "+@all"]})
        self.restart()
        self.assertEqual(ann.read_until_close(), b"")
        self.assertEqual(default("ACL", "USERS"), [b"bob", b"default"])

    def test_service_manager_and_health_checks(self):
        directory, metrics_port, stop = harness.temp_dir("notify"), free_port(), threading.Event()
        pidfile, path = os.path.join(directory, "pid"), os.path.join(directory, "notify")
        notify = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.addCleanup(notify.close)
        notify.bind(path)
        notify.setblocking(False)
        self.start({"pidfile": pidfile, "metrics-port": metrics_port}, env={**os.environ, "NOTIFY_SOCKET": path})

        def get_readyz():
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open("http://%s:%d/readyz" % (harness.HOST, metrics_port)) as response:
                return response.status == 200

        def check_health():
            while not stop.is_set():
                self.assertTrue(get_readyz())

        wait_until(get_readyz)
        checker = Worker(check_health)
        try:
            self.restart()
        finally:
            stop.set()
        checker.finish()
        messages = []
        with self.assertRaises(BlockingIOError):
            while True:
                messages.append(notify.recv(4096).decode())
        self.assertEqual([m.split("\n")[0] for m in messages if not m.startswith("STATUS=")], ["READY=1", "MAINPID=%d" % self.proxy.pid])
        self.assertEqual(processes.read_logs([pidfile]), "%d\n" % self.proxy.pid)

    def test_cli(self):
        self.start()
        self.client().ok("CLIENT", "PAUSE", 0, "WRITE")  # expires without a write that would notice
        argv = [bin_path("keyway-cli"), "proxy", "upgrade", "%s:%d" % (harness.HOST, self.proxy.port)]
        result = subprocess.run(argv, capture_output=True, text=True, timeout=90)
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertEqual(follow(self.proxy, result.stdout).wait(60), 0)
        self.assertEqual(serving_pid(self.client()), self.proxy.pid)
        self.client().ok("CLIENT", "PAUSE", FOREVER_S * 1000, "WRITE")
        result = subprocess.run(argv, capture_output=True, text=True, timeout=90)
        self.assertEqual(result.returncode, 1)
        self.assertIn("CLIENT PAUSE", result.stderr)

    def test_cli_upgrades_only_the_named_proxy(self):
        self.start({"requirepass": "secret"})
        other = self.start_proxy({"requirepass": "secret", "workers": 1})
        env = {**os.environ, "KEYWAY_PROXY": "%s:%d" % (harness.HOST, other.port)}
        argv = [bin_path("keyway-cli"), "proxy", "upgrade", "%s:%d" % (harness.HOST, self.proxy.port), "--password"]
        denied = subprocess.run(argv + ["wrong"], env=env, capture_output=True, text=True, timeout=90)
        self.assertEqual(denied.returncode, 1, denied.stdout)
        result = subprocess.run(argv + ["secret"], env=env, capture_output=True, text=True, timeout=90)
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertNotIn("Hot restart", other.log())
        self.assertEqual(follow(self.proxy, result.stdout).wait(60), 0)

    def test_check_config_predicts_the_result(self):
        self.start()
        argv = [self.link, self.config, "--check-config"]
        self.assertEqual(subprocess.run(argv, capture_output=True).returncode, 0)
        self.configure({"tls-port": free_port(), "tls-cert-file": "missing.crt", "tls-key-file": "missing.key"})
        checked = subprocess.run(argv, capture_output=True, text=True)
        self.assertEqual(checked.returncode, 2)
        self.assertFails(checked.stderr.strip().removeprefix("keyway-proxy: "))
        wait_for_failed_start(1)

    def test_sighup_only_reloads(self):
        self.start()
        self.configure({"slowlog-max-len": 9})
        self.proxy.proc.send_signal(signal.SIGHUP)
        wait_until(lambda: self.client()("CONFIG", "GET", "slowlog-max-len")[1] == b"9")
        self.assertNotIn("Hot restart", self.proxy.log())

    def test_result_is_not_sent_to_another_user(self):
        self.start()
        self.configure({"no-such-directive": 1})
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind("\0keyway-proxy-upgrade-%d" % self.proxy.pid)
            user = os.geteuid()
            try:
                os.seteuid(user + 1)
            except OSError:
                self.skipTest("needs permission to act as another user")
            try:
                listener.listen()  # This records the owner.
            finally:
                os.seteuid(user)
            listener.settimeout(60)
            os.kill(self.proxy.pid, signal.SIGUSR2)
            with listener.accept()[0] as connection:
                self.assertEqual(connection.recv(100), b"")
        wait_until(lambda: "Hot restart failed" in self.proxy.log(), what="the result")
        wait_for_failed_start(2)

    def test_upgrade_option_signals_only_proxies(self):
        for pid, status in ((self.cluster.nodes[0].proc.pid, 3), ("x", 2), (0, 2)):
            result = subprocess.run([bin_path("keyway-proxy"), "--upgrade", str(pid)], capture_output=True, text=True)
            self.assertEqual(result.returncode, status, result.stderr)
        self.assertEqual(self.cluster.nodes[0]("PING"), b"PONG")


class Listeners(RestartTest):
    @pytest.mark.asan
    def test_proxy_protocol(self):
        self.start({"proxy-protocol-from": "127.0.0.9", "protected-mode": "no"})
        v4, v6 = self.client(source="127.0.0.9"), self.client(source="127.0.0.9")
        v4.send(b"PROXY TCP4 192.0.2.1 192.0.2.9 40000 6379\r\n")
        v6.send(b"PROXY TCP6 2001:db8::1 2001:db8::9 40000 6379\r\n")
        self.assertEqual([v4("PING"), v6("PING")], [b"PONG"] * 2)
        self.restart()
        for client, addresses in ((v4, "192.0.2.1:40000 192.0.2.9:6379"), (v6, "[2001:db8::1]:40000 [2001:db8::9]:6379")):
            self.assertEqual("%(addr)s %(laddr)s" % client_info(client), addresses)

    @pytest.mark.timing
    def test_header_that_arrives_after_the_restart(self):
        """The proxy waits five seconds for a header."""
        self.start({"proxy-protocol-from": "127.0.0.9", "protected-mode": "no"})
        silent, partial = self.client(source="127.0.0.9"), self.client(source="127.0.0.9")
        header = b"PROXY TCP4 192.0.2.1 192.0.2.9 40000 6379\r\n"
        partial.send(header[:20])
        self.client().ok("PING")  # the earlier connections have been accepted
        self.install(FAKE)
        self.assertFails("during the handover")
        self.install(os.path.abspath(bin_path("keyway-proxy")))
        self.restart()
        silent.send(header)
        partial.send(header[20:])
        self.assertEqual([client_info(client)["addr"] for client in (silent, partial)], ["192.0.2.1:40000"] * 2)

    @pytest.mark.asan
    def test_unix_socket(self):
        path = os.path.join(harness.temp_dir("unix"), "sock")
        self.start({"unixsocket": path})
        client = self.unix_client(path)
        before = client_info(client)
        self.restart()
        self.assertEqual([client_info(client)[field] for field in ("id", "addr", "flags")], [before["id"], path + ":0", before["flags"]])
        self.assertEqual(serving_pid(self.unix_client(path)), self.proxy.pid)
        self.proxy.stop()
        self.assertFalse(os.path.exists(path))

    @pytest.mark.previous_release
    def test_upgrade_does_not_lock_out_remote_clients(self):
        self.start({"bind": "0.0.0.0", "hot-restart-timeout": 3}, program=os.path.join(harness.PREVIOUS_BIN_DIR, "keyway-proxy"))
        self.install(os.path.abspath(bin_path("keyway-proxy")))
        self.assertFails("it would deny remote clients")
        wait_for_failed_start(-signal.SIGKILL)
        self.configure({"requirepass": "secret"})
        self.proxy.client().ok("CONFIG", "SET", "hot-restart-timeout", FOREVER_S)
        client = self.client()
        self.restart()
        self.assertEqual(serving_pid(client), self.proxy.pid)

    def test_bind_changes_to_a_wildcard_and_back(self):
        self.start({"requirepass": "secret"})
        client, other = self.client(), ("127.0.0.2", self.proxy.port)
        self.configure({"bind": "0.0.0.0"})
        self.restart()
        socket.create_connection(other).close()
        self.configure({"bind": harness.HOST})
        self.restart()
        self.assertRaises(ConnectionRefusedError, socket.create_connection, other)
        self.assertEqual([serving_pid(client), serving_pid(self.client())], [self.proxy.pid] * 2)

    @pytest.mark.asan
    def test_sentinel_clients_stay_connected_and_get_no_events(self):
        ports = [free_port(), free_port()]
        common = {"sentinel-peers": ["%s:%d" % (harness.HOST, port) for port in ports], "sentinel-down-after": FOREVER_S * 1000, "sentinel-password": "pw"}
        self.start({"sentinel-port": ports[0], **common})
        peer = self.start_proxy({"sentinel-port": ports[1], "workers": 1, **common})

        def connect(port, host=1):
            return self.enterContext(harness.Client(port, source="127.0.1.%d" % host, password="pw"))

        def master(client):
            return int(client.ok("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1])

        def wait_ready(count):
            for port in ports:
                client = connect(port, 200)
                wait_until(lambda: harness.parse_info(client.ok("INFO"))["sentinel_ready_proxies"] == str(count))

        wait_ready(2)
        # These clients stay on the first proxy, although about half of them would now be placed on the other.
        with peer.client() as admin:
            admin.ok("KEYWAY", "DRAIN", "START", "DELAY", FOREVER_S)
            wait_ready(1)
            clients = [connect(ports[host % 2], host) for host in range(1, 41)]
            for client in clients[::3]:
                client.ok("SENTINEL", "SENTINELS", "mymaster")  # as node-redis does, which gets one proxy per address
            self.assertEqual({master(client) for client in clients}, {self.proxy.port})
            admin.ok("KEYWAY", "DRAIN", "CANCEL")
        wait_ready(2)
        for client in clients:
            client.pipeline([("HELLO", 3, "SETNAME", "app"), ("PSUBSCRIBE", "+s[dw]*")])
        split = connect(ports[0])
        identity = split.ok("SENTINEL", "MYID")
        split.send(encode("PING", "split")[:-4])
        self.restart()
        split.send(b"it\r\n")
        self.assertEqual([split.read(), split("SENTINEL", "MYID")], [b"split", identity])
        self.assertEqual(len(wait_until(lambda: split.ok("SENTINEL", "SENTINELS", "mymaster"))), 1)
        self.assertEqual({(client("CLIENT", "GETNAME"), master(client)) for client in clients}, {(b"app", self.proxy.port)})
        self.client().ok("KEYWAY", "DRAIN", "START", "DELAY", FOREVER_S)
        self.assertEqual({client.read()[2] for client in clients}, {b"+sdown"})


class Failures(RestartTest):
    @pytest.mark.core
    def test_new_process_does_not_start(self):
        self.start()
        client = self.client()
        self.configure({"no-such-directive": 1})
        self.assertFails("exited before it was ready", "no-such-directive")
        wait_for_failed_start(2)
        del self.settings["no-such-directive"]
        self.configure({})
        self.install("missing")
        self.assertFails("Cannot run", "no such file")
        self.install(os.path.abspath(bin_path("keyway-proxy")))
        self.restart()
        self.assertEqual(client("PING"), b"PONG")

    def test_new_process_cannot_reach_the_cluster(self):
        self.start({"hot-restart-timeout": 1})
        self.configure({"cluster-nodes": "%s:%d" % (harness.HOST, free_port()), "requirepass": "new", "cluster-password": "wrong"})
        self.assertFails("not ready within 'hot-restart-timeout'")
        self.assertEqual(self.client()("SET", "k", 1), b"OK")

    @pytest.mark.timing
    def test_new_process_reaches_fewer_shards(self):
        """A stall would make the old process reconnect, and lose the shard too."""
        self.start({"hot-restart-timeout": 1})
        wait_until(lambda: self.client().ok("INFO", "keyway").count(b"state=ok") == 3)
        node = self.enterContext(self.cluster.nodes[1].client())
        node.ok("ACL", "SETUSER", self.cluster.nodes[1].user, "off")  # existing connections stay authenticated
        self.addCleanup(node.ok, "ACL", "SETUSER", self.cluster.nodes[1].user, "on")
        self.assertFails("not ready within 'hot-restart-timeout'")

    def test_disabled_or_draining(self):
        self.start({"hot-restart-timeout": 0})
        self.assertFails("disabled")
        admin = self.client()
        admin.ok("CONFIG", "SET", "hot-restart-timeout", FOREVER_S)
        admin.ok("KEYWAY", "DRAIN", "START", "DELAY", FOREVER_S)
        self.assertFails("draining")
        admin.ok("KEYWAY", "DRAIN", "CANCEL")
        self.restart()

    def test_port_conflict(self):
        path = os.path.join(harness.temp_dir("unix"), "sock")
        self.start({"unixsocket": path})
        self.configure({"cluster-port": self.cluster.nodes[0].port})
        self.assertFails("in use")
        wait_for_failed_start(1)
        self.assertEqual(self.unix_client(path)("PING"), b"PONG")

    def check_clients_are_taken_back(self, text):
        load, blocked, subscriber = Load(self.proxy.port, 50), self.client(), self.client()
        self.addCleanup(load.stop)
        blocked.ok("SELECT", 1)
        blocked.cmd("BLPOP", "list", 0)
        subscriber.ok("SUBSCRIBE", "news")
        self.install(FAKE)
        self.assertFails(text)
        load.wait_for_all()
        self.assertEqual((load.errors, load.reconnects), (0, 0))
        self.client().pipeline([("SELECT", 1), ("RPUSH", "list", "a"), ("PUBLISH", "news", "b")])
        self.assertEqual([blocked.read(), subscriber.read()], [[b"list", b"a"], [b"message", b"news", b"b"]])

    @pytest.mark.core
    def test_new_process_dies_during_the_handover(self):
        self.start()
        self.check_clients_are_taken_back("during the handover. The old process keeps serving.")

    @pytest.mark.slow
    def test_new_process_hangs_during_the_handover(self):
        self.start()
        open(os.path.join(os.path.dirname(self.link), "hang"), "w").close()
        self.check_clients_are_taken_back("stopped responding")

    def test_slow_new_process_is_not_killed(self):
        self.start({"workers": 1})
        for client in [self.client() for _ in range(28)]:
            client.ok("PING")
        open(os.path.join(os.path.dirname(self.link), "slow"), "w").close()
        self.install(FAKE)
        self.assertFails("The new process exited", "already taken over: 28")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_pause_of_the_old_process_does_not_count_against_the_new_one(self):
        self.start({"workers": 1, "hot-restart-timeout": 5})
        for client in [self.client() for _ in range(2)]:
            client.ok("PING")
        for name in ("slow", "pause"):
            open(os.path.join(os.path.dirname(self.link), name), "w").close()
        self.install(FAKE)
        self.assertFails("The new process exited", "already taken over: 2")

    def test_configuration_from_a_pipe(self):
        port = free_port()
        reader, writer = os.pipe()
        os.close(writer)
        with open(os.devnull, "w") as null, open(reader) as pipe:
            argv = [bin_path("keyway-proxy"), "/dev/stdin", "--port", str(port), "--metrics-port", "0", "--cluster-nodes", self.cluster.nodes[0].addr]
            harness.spawn(argv, null, null, stdin=pipe)
        with wait_until(lambda: harness.Client(port)) as client:
            self.assertIn("from a pipe", client("KEYWAY", "UPGRADE").text)

    def test_unknown_format_is_rejected(self):
        ours, theirs = socket.socketpair()
        with ours, theirs:
            ours.sendall(struct.pack("I", len(encode("FORMAT", 999))) + encode("FORMAT", 999))
            argv = ["sh", "-c", 'exec "$0" 3<&0', bin_path("keyway-proxy")]
            result = subprocess.run(argv, stdin=theirs, env={**os.environ, "KW_HOT_RESTART": "1"}, capture_output=True, text=True)
        self.assertIn("does not support the running proxy's handover format (999)", result.stderr)
        wait_for_failed_start(2)


class Local(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.local = LocalCluster()

    def test_local_commands_follow_the_new_process(self):
        result = self.local.up("--shards", 1, "--replicas", 0, "--meta", 0)
        self.assertEqual(result.returncode, 0, result.stdout)
        self.addCleanup(self.local.run, "down")
        with self.local.client() as client:
            old = serving_pid(client)
            result = run_captured([bin_path("keyway-cli"), "proxy", "upgrade", "%s:%d" % (harness.HOST, self.local.port)])
            self.assertEqual(result.returncode, 0, result.stdout)
            wait_until(lambda: start_time(old) is None, what="the old process to exit")
            new = serving_pid(client)
        self.assertEqual(self.local.status()["proxy"]["pid"], new)
        self.assertEqual(self.local.run("down").returncode, 0)
        self.assertIsNone(start_time(new))


class MetadataService(RestartTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2)
        cls.meta = meta_harness.MetaCluster(1, meta_harness.LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)

    def setUp(self):
        self.start({"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET})
        wait_until(lambda: self.proxy.info()["meta_cross_slot_writes"] == "enabled")

    def test_registry_users_and_cluster_wide_settings(self):
        admin, ann = self.client(), self.client()
        admin.ok("ACL", "SETUSER", "ann", "on", ">pw", "+@all")
        ann.ok("AUTH", "ann", "pw")
        local = admin("CONFIG", "GET", "slowlog-max-len")
        admin.ok("KEYWAY", "CONFIG", "SET", "slowlog-max-len", 5)
        wait_until(lambda: admin("CONFIG", "GET", "slowlog-max-len")[1] == b"5")
        before = admin.ok("KEYWAY", "PROXIES")
        self.restart()
        self.assertEqual(ann("ACL", "WHOAMI"), b"ann")
        self.assertEqual(admin("CONFIG", "GET", "slowlog-max-len")[1], b"5")
        wait_until(lambda: [proxy[1] != before[0][1] for proxy in admin.ok("KEYWAY", "PROXIES")] == [True], what="one new proxy")
        self.assertIn(b"proxy-restarted", admin.ok("KEYWAY", "HISTORY")[-1])
        admin.ok("KEYWAY", "CONFIG", "DEL", "slowlog-max-len")
        wait_until(lambda: admin("CONFIG", "GET", "slowlog-max-len") == local)

    @pytest.mark.asan
    def test_locks(self):
        holder, waiter = self.client(), self.client()
        token = holder.ok("LOCK", "ACQUIRE", "job", "OWNER", "a", "PX", 60000, "KEEPALIVE", "CONNECTION")
        waiter.cmd("LOCK", "ACQUIRE", "job", "OWNER", "b", "PX", 60000, "WAIT", FOREVER_S * 1000)
        self.wait_blocked(1)
        old = upgrade(self.proxy)
        wait_until(lambda: serving_pid(holder) == self.proxy.pid)
        self.assertEqual(holder("LOCK", "CHECK", "job", "OWNER", "a"), token)
        holder.ok("LOCK", "RELEASE", "job", "OWNER", "a")
        self.assertGreater(waiter.read(), token)
        self.assertEqual(old.wait(60), 0)
        waiter.ok("LOCK", "RELEASE", "job", "OWNER", "b")

    def queue_waiters(self, name, options):
        """Returns the clients that wait for a lock that owner "a" holds. Each has a PING pipelined behind its wait."""
        admin, waiters = self.client(), [self.client() for _ in options]
        admin.ok("LOCK", "ACQUIRE", name, "OWNER", "a", "PX", FOREVER_S * 1000)
        for i, waiter in enumerate(waiters):
            waiter.send(encode("LOCK", "ACQUIRE", name, "WAIT", FOREVER_S * 1000, "OWNER", i, "PX", 60000, *options[i]) + encode("PING"))
            wait_until(lambda: meta_harness.pairs(admin.ok("LOCK", "INFO", name))["waiters"] == i + 1)
        return waiters

    @pytest.mark.timing
    def test_lock_waits_with_req_keep_their_place(self):
        """The service keeps a place for two seconds."""
        waiters = self.queue_waiters("queue", [("REQ", i) + ("KEEPALIVE", "CONNECTION") * (i % 2) for i in range(6)])
        self.restart()
        self.restart()
        self.client().ok("LOCK", "RELEASE", "queue", "OWNER", "a")
        for i, waiter in enumerate(waiters):
            self.assertIsInstance(waiter.read(), int)
            self.assertEqual([waiter.read(), waiter("LOCK", "RELEASE", "queue", "OWNER", i)], [b"PONG", 1])

    @pytest.mark.timing
    def test_long_lock_waits_without_req_move_too(self):
        (waiter,) = self.queue_waiters("long", [()])
        self.client().ok("CONFIG", "SET", "hot-restart-timeout", 4)
        self.restart()
        self.client().ok("LOCK", "RELEASE", "long", "OWNER", "a")
        self.assertIsInstance(waiter.read(), int)
        self.assertEqual([waiter.read(), waiter("LOCK", "RELEASE", "long", "OWNER", 0)], [b"PONG", 1])

    @pytest.mark.asan
    def test_lock_wait_with_req_does_not_keep_the_old_process(self):
        (waiter,) = self.queue_waiters("moved", [("REQ", 1)])
        self.restart()
        self.client().ok("LOCK", "RELEASE", "moved", "OWNER", "a")
        self.assertNoErrors(waiter.read_n(2))

    @pytest.mark.timing
    def test_contended_lock_is_granted_once_per_request(self):
        stop = threading.Event()

        def contend(client, owner):
            tokens = []
            while not stop.is_set():
                tokens.append(client.ok("LOCK", "ACQUIRE", "busy", "OWNER", owner, "PX", FOREVER_S * 1000, "WAIT", FOREVER_S * 1000, "REQ", len(tokens)))
                self.assertIsInstance(tokens[-1], int)
                self.assertEqual(client.pipeline([("INCR", "inside"), ("DECR", "inside"), ("LOCK", "RELEASE", "busy", "OWNER", owner)]), [1, 0, 1])
            return tokens

        workers = [Worker(contend, self.client(), owner) for owner in range(6)]
        try:
            for _ in range(3):
                self.restart()
        finally:
            stop.set()
        tokens = [token for worker in workers for token in worker.finish()]
        self.assertEqual(len(tokens), len(set(tokens)))

    def test_key_families_stay_in_effect_and_can_change(self):
        client = self.client()
        client.ok("KEYWAY", "FAMILY", "SET", "jobs", "job:{*}:*")
        client.ok("SET", "job:1:a", "kept")
        self.restart()
        self.assertEqual([client("GET", "job:1:a"), client("DEL", "job:1:a")], [b"kept", 1])
        wait_until(lambda: len(client.ok("KEYWAY", "PROXIES")) == 1)
        client.ok("KEYWAY", "FAMILY", "DEL", "jobs")

    @pytest.mark.timing
    def test_lease_is_renewed_by_the_new_process(self):
        holder = self.client()
        token = holder.ok("LOCK", "ACQUIRE", "lease", "OWNER", "a", "PX", 1500, "KEEPALIVE", "CONNECTION")
        self.restart()
        self.assertIsNone(self.client()("LOCK", "ACQUIRE", "lease", "OWNER", "b", "PX", 1000, "WAIT", 2500))
        self.assertEqual(holder("LOCK", "CHECK", "lease", "OWNER", "a"), token)

    def test_cross_slot_transactions_stay_atomic(self):
        stop = threading.Event()

        def transfer(client, keys, watched):
            count = 0
            while not stop.is_set():
                count += 1
                if watched:
                    client.ok("WATCH", *keys[:watched])
                self.assertEqual(client.pipeline([("MULTI",), ("INCR", keys[0]), ("DECR", keys[1]), ("EXEC",)])[-1], [count, -count])

        workers = [Worker(transfer, self.client(), [self.cluster.key(s, i) for s in (0, 1)], i % 3) for i in range(6)]
        try:
            self.restart()
            self.restart()
        finally:
            stop.set()
        for worker in workers:
            worker.finish()

    @pytest.mark.asan
    def test_blocked_commands_continue(self):
        writer, waiting = self.client(), [self.client() for _ in range(5)]
        writer.ok("XADD", "s1", "1-0", "old", 1)
        waiting[1].ok("SELECT", 2)
        waiting[0].send(encode("BLPOP", "list", 0) + encode("PING"))
        waiting[1].cmd("BLPOP", "list", FOREVER_S)
        waiting[2].cmd("BRPOP", self.cluster.key(0), self.cluster.key(1), FOREVER_S)
        waiting[3].cmd("XREAD", "BLOCK", 0, "STREAMS", "s1", "$")
        waiting[4].cmd("XREAD", "BLOCK", 0, "STREAMS", "s1", "s2", "$", "$")
        self.wait_blocked(5)
        self.restart()
        key = harness.to_bytes(self.cluster.key(1))
        self.assertNoErrors(writer.pipeline([("RPUSH", "list", "a"), ("RPUSH", key, "c"), ("XADD", "s1", "2-0", "new", 2)]))
        self.assertNoErrors(writer.pipeline([("SELECT", 2), ("RPUSH", "list", "b")]))
        entries = [[b"s1", [[b"2-0", [b"new", b"2"]]]]]
        self.assertEqual([c.read() for c in waiting], [[b"list", b"a"], [b"list", b"b"], [key, b"c"], entries, entries])
        self.assertEqual(waiting[0].read(), b"PONG")

    def test_consumers_get_every_element_once(self):
        queues, stop = [self.cluster.key(0), self.cluster.key(1)], threading.Event()

        def consume(client, keys):
            return list(map(int, iter(lambda: client.ok("BLPOP", *keys, 0)[1], b"end")))

        def produce(client):
            count = 0
            while not stop.is_set():
                client.ok("RPUSH", queues[0], count)
                count += 1
            client.ok("RPUSH", queues[0], *["end"] * len(consumers))
            return count

        consumers = [Worker(consume, self.client(), queues[: 1 + i % 2]) for i in range(6)]
        producer = Worker(produce, self.client())
        try:
            self.restart()
            self.restart()
        finally:
            stop.set()
        count = producer.finish()
        self.assertEqual(sorted(n for consumer in consumers for n in consumer.finish()), list(range(count)))
