"""What clients see while a shard has no serving primary: one error that names the cause, or a closed connection."""

import contextlib
import os
import pathlib
import random
import re
import signal
import socket
import subprocess
import threading

import pytest

import harness
from delay_relay import DelayRelay
from harness import ReplyError, wait_until
from meta_harness import SECRET, MetaCluster

TIMEOUT_MS = 1000
OUTAGE = "CLUSTERDOWN The shard has no serving primary: "
INCR = "return redis.call('INCR', KEYS[1])"
INCR_BOTH = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])"


class Base(harness.ProxyTest):
    """Each test has its own cluster, in which it takes down the first shard."""

    REPLICAS = 1

    @classmethod
    def setUpClass(cls):
        pass

    @classmethod
    def tearDownClass(cls):
        pass

    def setUp(self):
        self.cluster = harness.Cluster(2, self.REPLICAS, 60000)
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.service = self.meta.leader()
        self.meta.attach(self.cluster)
        self.primary = self.cluster.nodes[0]
        self.key, self.healthy = self.cluster.key(0), self.cluster.key(1)
        self.proxy = self.new_proxy()
        self.meta.wait_in_sync()

    def new_proxy(self, directives={}):
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": TIMEOUT_MS, **directives})
        self.addCleanup(proxy.stop)
        wait_until(lambda: proxy.info("metadata")["meta_cross_slot_writes"] == "enabled", 60, "cross-slot writes")
        return proxy

    def wait_fenced(self):
        wait_until(lambda: int(self.primary.info("keyway")["keyway_lease_fences"]) > 0, 30, "the primary to be fenced")

    def connect(self, proxy=None, **options):
        client = (proxy or self.proxy).client(**options)
        self.addCleanup(client.close)
        return client


class OneError(Base):
    def setUp(self):
        super().setUp()
        self.replica = self.cluster.nodes[2]
        self.durable = self.new_proxy({"durable": 1})

    def requests(self):
        """Returns pipelines by name. The last reply of each is the one that fails."""
        key, other, healthy = self.key, self.cluster.key(0, n=1), self.healthy
        return {
            "read": [("GET", key)],
            "write": [("INCR", key)],
            "pipeline": [("INCR", key)] * 3,
            "multi-key": [("RENAME", key, key + key)] * 2,
            "split read": [("MGET", key, healthy)],
            "large value": [("SET", key, b"x" * 2**21)],
            "transaction": [("MULTI",), ("INCR", key), ("EXEC",)],
            "watch": [("WATCH", key), ("GET", key)],
            "script": [("EVAL", INCR, 1, key)],
            "undeclared key": [("EVAL", "return redis.call('GET', ARGV[1])", 0, key)],
            "cross-slot read": [("SUNION", healthy + healthy, key)],
            "cross-slot write": [("MSETNX", healthy + healthy, 1, key, 1)],
            "cross-slot, one shard": [("RENAME", key, other)],
            "cross-slot transaction": [("MULTI",), ("INCR", healthy), ("INCR", key), ("EXEC",)],
            "cross-slot script": [("EVAL", INCR_BOTH, 2, key, self.cluster.key(1, n=1))],
            "blocking": [("BLPOP", key, 0)],
            "cross-slot blocking": [("BLPOP", key, other, 0)],
            "broadcast": [("DBSIZE",)],
            "keys": [("KEYS", "*")],
            "flush": [("FLUSHDB",)],
            "durable": [("INCR", key)],
        }

    def assertOutage(self, cause):
        """Sends every kind of request at the same time."""

        def send(name, commands):
            with (self.durable if name == "durable" else self.proxy).client(timeout=10) as client:
                try:
                    return client.pipeline(commands)[-1]
                except TimeoutError as error:
                    return error

        workers = {name: harness.Worker(send, name, commands) for name, commands in self.requests().items()}
        replies = {name: worker.finish() for name, worker in workers.items()}
        expected = replies["read"]
        self.assertError(expected, OUTAGE + "node %s %s" % (self.primary.addr, cause))
        self.assertIn("keyway-cli status", expected.text)
        self.maxDiff = None
        self.assertEqual({name: reply for name, reply in replies.items() if reply != expected}, {})

    def kill_primary(self):
        """Waits until the proxy has lost its connections, because a write that it sends on one of them is in doubt."""
        self.primary.kill()
        self.assertError(self.connect()("GET", self.key), OUTAGE)

    def lose_lease(self):
        self.service.kill()
        self.replica.freeze()
        self.wait_fenced()

    @pytest.mark.core
    @pytest.mark.long
    def test_a_primary_without_a_lease(self):
        self.lose_lease()
        self.assertOutage("has no lease")
        wait_until(lambda: b"slots_assigned:16384" not in self.primary("CLUSTER", "INFO"), 30, "dropped slots")
        self.assertOutage("has no lease")

    @pytest.mark.core
    @pytest.mark.long
    def test_the_first_command_after_the_slots_are_dropped(self):
        """No earlier rejection has told the proxies the cause."""
        self.lose_lease()
        wait_until(lambda: b"slots_assigned:16384" not in self.primary("CLUSTER", "INFO"), 30, "dropped slots")
        for proxy, command in ((self.proxy, "WATCH"), (self.durable, "GET")):
            self.assertError(self.connect(proxy)(command, self.key), OUTAGE + "node %s has no lease" % self.primary.addr)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_primary_that_lacks_the_script(self):
        """It returns NOSCRIPT before it checks its lease. That reply must not wait for the replica."""
        self.lose_lease()
        self.primary("SCRIPT", "FLUSH")
        [script] = self.requests()["cross-slot script"]
        self.assertError(self.connect(self.durable)(*script), OUTAGE + "node %s has no lease" % self.primary.addr)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_durable_write_behind_a_wait(self):
        """The frozen replica lacks a write, so WAIT blocks. The proxy holds later writes, and sees no rejection."""
        self.service.kill()
        self.replica.freeze()
        self.primary("INCR", self.key)
        self.wait_fenced()
        client = self.connect(self.durable)
        for _ in range(3):
            self.assertError(client("INCR", self.key), OUTAGE + "node %s has no lease" % self.primary.addr)

    def test_the_cause_does_not_expire_between_two_attempts(self):
        """A proxy remembers a rejection for 500 ms, so these requests time out around then."""
        clients = [self.connect(self.new_proxy({"request-timeout": ms})) for ms in range(480, 580, 20)]
        self.lose_lease()
        wait_until(lambda: b"slots_assigned:16384" not in self.primary("CLUSTER", "INFO"), 30, "dropped slots")
        for worker in [harness.Worker(lambda c: [c("WATCH", self.key) for _ in range(15)], c) for c in clients]:
            for reply in worker.finish(60):
                self.assertError(reply, OUTAGE + "node %s has no lease" % self.primary.addr)

    def test_a_restarted_primary_that_waits(self):
        self.service.kill()
        self.replica.freeze()
        self.primary.restart()
        self.wait_fenced()
        self.assertOutage("has no lease")

    def test_a_dead_shard(self):
        self.replica.kill()
        self.kill_primary()
        self.assertOutage("is down")

    def test_a_dead_primary_that_nothing_replaces(self):
        self.service.kill()
        self.kill_primary()
        self.assertOutage("is down")

    def test_a_direct_client_gets_a_retryable_error(self):
        self.lose_lease()
        with self.primary.client() as direct:
            for command in (("GET", self.key), ("EVAL", INCR, 1, self.key), ("BLPOP", self.key, 0), ("FLUSHALL",)):
                self.assertRegex(direct(*command).text, "^LOADING .*this primary has no lease")

    def test_a_direct_transaction_never_runs_in_part(self):
        self.lose_lease()
        with self.primary.client() as direct, self.primary.client() as other:
            direct.ok("MULTI")
            self.assertError(other("EXEC"), "ERR")
            self.assertRegex(direct("INCR", self.key).text, "no.lease")
            self.replica.thaw()
            wait_until(lambda: other("GET", self.key) is None, 30, "the primary to serve")
            direct("INCR", self.key)
            self.assertError(direct("EXEC"), "EXECABORT")


class FinalCheckRelay(DelayRelay):
    """Holds a restore's last CLUSTER NODES, and then its next command. Each waits twice at `barrier`."""

    def __init__(self, port):
        self.barrier = threading.Barrier(2, timeout=60)
        super().__init__(port, 0)

    def send(self, target, chunks):
        steps = [(harness.encode("FLUSHALL", "ASYNC"), 0), (b"NODES", 2), (b"$", 2)]
        with contextlib.suppress(OSError):
            for _, data in iter(chunks.get, (0, b"")):
                if steps and steps[0][0] in data:
                    for _ in range(steps.pop(0)[1]):
                        self.barrier.wait()
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    @contextlib.contextmanager
    def holding(self):
        self.barrier.wait()
        yield
        self.barrier.wait()


class Tools(Base):
    """The tools wait for a primary that has lost its lease."""

    def setUp(self):
        super().setUp()
        self.folder = pathlib.Path(harness.temp_dir("outage"))
        self.keys = [self.key + str(n) for n in range(100)]
        for key in self.keys:
            self.primary("SET", key, key)

    def start(self, *words):
        environment = {**os.environ, "KEYWAY_META_SECRET": SECRET, "KEYWAY_META": ",".join(self.meta.addresses())}
        with open(self.folder / "output", "w") as output:
            process = subprocess.Popen([harness.bin_path("keyway-cli"), *words], stdout=output, stderr=output, cwd=self.folder, env=environment)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def fence(self):
        """The leader keeps running, but cannot release the primary from its silent replica."""
        self.primary("ACL", "SETUSER", self.primary.user, "-kw.lease")
        self.cluster.nodes[2].freeze()
        self.wait_fenced()

    def assertWaitsAndSucceeds(self, process):
        output = self.folder / "output"

        def was_rejected():
            return re.search("no lease|not serving its slots", output.read_text()) or "errorstat_CLUSTERDOWN" in self.proxy.info("errorstats")

        wait_until(lambda: was_rejected() or process.poll() is not None, 30, "the tool to be rejected")
        self.primary("ACL", "SETUSER", self.primary.user, "+@all")
        self.cluster.nodes[2].thaw()
        self.assertEqual(process.wait(60), 0, output.read_text())
        self.assertIn("Waiting", output.read_text())

    def test_backup(self):
        self.fence()
        self.assertWaitsAndSucceeds(self.start("backup", "./saved"))

    def pause_flush_of_restore(self):
        """Pauses the other shard while the restore waits for the proxies, and waits until this one has been flushed."""
        self.assertEqual(self.start("backup", "./saved").wait(60), 0)
        other = self.cluster.nodes[1]
        process = self.start("restore", "./saved", "--replace")
        wait_until(lambda: other("FUNCTION", "LIST", "LIBRARYNAME", "keyway_restore"), 30, "the restore's marker")
        other("CLIENT", "PAUSE", 60000, "WRITE")
        wait_until(lambda: self.primary("DBSIZE") == 0, 30, "the flush")
        return other, process

    def test_restore(self):
        """The lease expires after the flush, while the other shard holds up the restore."""
        other, process = self.pause_flush_of_restore()
        self.fence()
        other("CLIENT", "UNPAUSE")
        self.assertWaitsAndSucceeds(process)
        self.assertEqual(self.primary("MGET", *self.keys), [key.encode() for key in self.keys])

    def test_restore_waits_for_its_last_replies(self):
        other, process = self.pause_flush_of_restore()
        self.primary("CLIENT", "PAUSE", 6500, "WRITE")
        other("CLIENT", "UNPAUSE")
        self.assertEqual(process.wait(60), 0, (self.folder / "output").read_text())
        self.assertEqual(self.primary("MGET", *self.keys), [key.encode() for key in self.keys])

    def stall_restore(self, *options):
        """Has the primary drop its slots while a part of a large list is paused behind the filter, as happens after a stall."""
        self.elements = [random.randbytes(4000) for _ in range(3000)]
        self.primary("CONFIG", "SET", "rdbcompression", "no")
        self.primary("RPUSH", self.key, *self.elements)
        self.assertEqual(self.start("backup", "./saved").wait(60), 0)
        self.meta.wait_in_sync()
        self.primary("ACL", "SETUSER", self.primary.user, "-kw.lease")
        self.primary("DEL", self.key)
        with self.primary.client() as trigger:
            # BLMOVE waits for the first part of the list, and leaves it unchanged.
            trigger.send(harness.encode("BLMOVE", self.key, self.key, "LEFT", "LEFT", 0) + harness.encode("CLIENT", "PAUSE", 60000, "WRITE"))
            process = self.start("restore", "./saved", "--replace", *options)
            self.assertNoErrors(trigger.read_n(2))
        self.assertLess(self.primary("LLEN", self.key), len(self.elements))
        self.cluster.nodes[2].freeze()
        wait_until(lambda: "cluster_slots_assigned:16384" not in self.primary("CLUSTER", "INFO").decode(), 30, "the primary to drop its slots")
        self.primary("CLIENT", "UNPAUSE")
        wait_until(lambda: "Waiting" in (self.folder / "output").read_text() or process.poll() is not None, 30, "the rejection")
        return process

    def test_restore_resumes_within_a_large_key(self):
        self.assertWaitsAndSucceeds(self.stall_restore())
        self.assertTrue(self.primary("LRANGE", self.key, 0, -1) == self.elements)
        self.assertEqual(self.primary("MGET", *self.keys), [key.encode() for key in self.keys])
        self.assertIn("and 101 keys", (self.folder / "output").read_text())
        self.assertEqual(self.primary.calls("flushall"), 1)

    def test_restore_survives_a_lost_lease_during_its_final_check(self):
        relay = FinalCheckRelay(self.primary.port)
        port = self.enterContext(relay.listener).getsockname()[1]
        self.assertEqual(self.start("backup", "./saved").wait(60), 0)
        self.primary("CONFIG", "SET", "cluster-announce-port", port)
        with self.meta.raw() as c:
            wait_until(lambda: ":%d" % port in repr(c("KEYWAY", "SHARDS")), 30, "the new address")
        self.meta.wait_in_sync()
        process = self.start("restore", "./saved", "--replace")
        with relay.holding():
            self.fence()
            wait_until(lambda: b"cluster_slots_assigned:16384" not in self.primary("CLUSTER", "INFO"), 30, "the primary to drop its slots")
        with relay.holding(), self.primary.client() as c:
            self.primary("ACL", "SETUSER", self.primary.user, "+@all")
            self.cluster.nodes[2].thaw()
            wait_until(lambda: c("EXISTS", self.keys[0]) == 1, 30, "the lease")
        self.assertEqual(process.wait(60), 0, (self.folder / "output").read_text())

    def test_restore_times_out(self):
        self.assertEqual(self.stall_restore("--timeout", "1").wait(60), 1)
        self.assertIn("timed out after 1s", (self.folder / "output").read_text())

    def test_restore_does_not_resume_after_a_failover(self):
        process, replica = self.stall_restore(), self.cluster.nodes[2]
        process.send_signal(signal.SIGSTOP)
        self.primary("ACL", "SETUSER", self.primary.user, "+@all")
        replica.thaw()
        self.meta.wait_in_sync()
        with self.meta.raw() as c:
            wait_until(lambda: c("KEYWAY", "FAILOVER", self.primary.id) == b"OK", 30, "the failover to start")
        wait_until(lambda: self.primary("ROLE")[0] == b"slave", 30, "the failover")
        process.send_signal(signal.SIGCONT)
        self.assertEqual(process.wait(60), 1)
        self.assertRegex((self.folder / "output").read_text(), "MOVED|READONLY|Lost the connection")

    def test_export(self):
        with harness.Server() as target:
            self.fence()
            self.assertWaitsAndSucceeds(self.start("export", target.addr, "--proxy", "127.0.0.1:%d" % self.proxy.port, "--no-follow"))
            self.assertEqual(target("MGET", *self.keys), [key.encode() for key in self.keys])


class Close(Base):
    REPLICAS = 0

    def assertClosesAfter(self, client, commands, replies):
        client.send(b"".join(harness.encode(*command) for command in commands))
        self.assertEqual(client.read_until_close(), replies)

    @pytest.mark.core
    @pytest.mark.long
    def test_earlier_replies_are_delivered(self):
        proxy = self.new_proxy({"on-outage": "close"})
        value = b"x" * 2**23  # more than the socket buffers hold
        self.connect().ok("SET", self.healthy, value)
        self.primary.kill()
        commands = [("GET", self.healthy), ("PING",), ("INCR", self.key), ("PING",), ("STRLEN", self.healthy), ("INCR", self.key)]
        client = self.connect(proxy, rcvbuf=4096)
        client.send(b"".join(harness.encode(*command) for command in commands))
        wait_until(lambda: "'on-outage'" in proxy.log(), 30, "the request to fail")
        self.assertEqual(client.read_n(2), [value, b"PONG"])
        self.assertEqual(client.read_until_close(), b"")
        self.primary.start()
        wait_until(lambda: self.connect()("GET", self.key) is None, 30, "the shard to serve, without the writes")

    def test_every_kind_of_request(self):
        self.connect().ok("CONFIG", "SET", "on-outage", "close")
        self.primary.kill()
        for command in (
            ("GET", self.key),
            ("MSET", self.healthy, 1, self.key, 1),  # INDOUBT
            ("SET", self.key, b"x" * 2**21),
            ("EVAL", INCR, 1, self.key),
            ("EVAL", INCR_BOTH, 2, self.key, self.healthy),
            ("BLPOP", self.key, 0),
            ("DBSIZE",),
        ):
            with self.subTest(command=command[0]):
                self.assertClosesAfter(self.connect(), [command, ("PING",)], b"")
        self.assertClosesAfter(self.connect(), [("MULTI",), ("INCR", self.key), ("EXEC",)], b"+OK\r\n+QUEUED\r\n")

    def test_other_errors_are_replies(self):
        client = self.connect(self.new_proxy({"on-outage": "close"}))
        client.ok("SET", self.key, "text")
        self.assertError(client("LPUSH", self.key, 1), "WRONGTYPE")
        for keys in ([self.key], [self.key, self.healthy]):
            script = "for _, key in ipairs(KEYS) do redis.call('SET', key, 1) end return redis.error_reply('TIMEOUT of the job')"
            self.assertEqual(client("EVAL", script, len(keys), *keys), ReplyError("TIMEOUT of the job"))

    def test_a_user_overrides_the_setting(self):
        admin, closing = self.connect(), self.new_proxy({"on-outage": "close"})
        for name in ("close", "reply"):
            admin.ok("ACL", "SETUSER", name, "on", ">pw", "~*", "+@all", "on-outage=" + name)
        self.assertEqual(admin("ACL", "GETUSER", "close")[-2:], [b"limits", b"on-outage=close"])
        self.assertError(admin("ACL", "SETUSER", "close", "on-outage=never"), "ERR")
        wait_until(lambda: b"reply" in self.connect(closing)("ACL", "USERS"), 30, "the users to reach the other proxy")
        self.primary.kill()
        self.assertError(admin("GET", self.key), OUTAGE)
        self.assertError(self.connect(closing, user="reply", password="pw")("GET", self.key), OUTAGE)
        self.assertClosesAfter(self.connect(user="close", password="pw"), [("GET", self.key)], b"")
        admin.ok("ACL", "SETUSER", "close", "on-outage=default")
        self.assertError(self.connect(user="close", password="pw")("GET", self.key), OUTAGE)


@pytest.mark.core
@pytest.mark.long
class Ping(Base):
    REPLICAS = 0

    def test_it_fails_only_while_requests_fail_on_every_shard(self):
        patient, idle = self.new_proxy({"request-timeout": 600000}), self.new_proxy()
        c, subscriber, waiting = self.connect(), self.connect(), self.connect(patient)
        subscriber.ok("HELLO", 3)
        subscriber.ok("SUBSCRIBE", "__redis__:invalidate")  # it needs no node
        self.primary.kill()
        self.assertError(c("GET", self.key), "CLUSTERDOWN")
        self.assertEqual(c("PING"), b"PONG")

        self.cluster.nodes[1].kill()
        waiting.cmd("GET", self.key)
        for client in (c, self.connect(idle)):
            wait_until(lambda: client("PING") != b"PONG", 30, "PING to fail")
            self.assertError(client("PING", "text"), "CLUSTERDOWN This proxy cannot reach any shard")
        self.assertEqual([subscriber("PING"), self.connect(patient)("PING")], [b"PONG"] * 2)
        argv = [harness.bin_path("keyway-cli"), "status", "--proxy", "%s:%d" % (harness.HOST, self.proxy.port)]
        self.assertIn(self.primary.addr, subprocess.run(argv, capture_output=True, text=True, timeout=60).stdout)

        self.primary.start()
        self.assertIsNone(waiting.read(60))
        wait_until(lambda: c("PING") == b"PONG", 30, "PING to succeed")
