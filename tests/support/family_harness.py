"""A cluster with two proxies, for tests that change the key families while clients keep running."""

import contextlib
import select
import socket
import socketserver
import threading
import time

import harness
import meta_harness
from cli_harness import AttachedTest
from harness import ReplyError, temp_dir, wait_until
from meta_harness import pairs

FUTURE_MS = 4_000_000_000_000
SET, DEL = ("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*"), ("KEYWAY", "FAMILY", "DEL", "app")
# Computes a key name that no proxy sees.
COUNT = "return redis.call('INCR', KEYS[1] .. ':computed')"
TRANSFER = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])"
IGNORE_LOCKS = "redis.call('KW.ENTER') return redis.call(unpack(ARGV))"


class Gate(socketserver.ThreadingTCPServer):
    """Relays connections to a metadata node while `is_open` is set, and hides the node's own address from the proxy."""

    daemon_threads = allow_reuse_address = True

    def __init__(self, port):
        super().__init__((harness.HOST, harness.free_port()), None)
        self.port, self.is_open = port, True
        self.on_reply = lambda request: None  # called before a reply is relayed
        self.addr = "%s:%d" % self.server_address
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def finish_request(self, client, _address):
        real, request = b"%s:%d" % (harness.HOST.encode(), self.port), b""
        with contextlib.suppress(OSError), socket.create_connection((harness.HOST, self.port)) as node:
            while (data := (source := select.select([client, node], [], [])[0][0]).recv(65536)) and self.is_open:
                if source is client:
                    node.sendall(request := data)
                else:
                    self.on_reply(request)
                    client.sendall(data.replace(real, self.addr.encode()))

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class MovesTest(AttachedTest):
    shards = {"primaries": 2, "replicas": 1, "node_timeout": 60000}
    meta_directives = meta_harness.LONG_TIMEOUTS
    databases = {"databases-spread": 2}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for setting in cls.databases.items():
            cls.meta.leader().keyway("PUT", "config", *setting)
        directives = {"meta-nodes": cls.meta.addresses(), "meta-secret": meta_harness.SECRET, "workers": 2, **cls.databases}
        directives["request-timeout"] = 60000
        cls.directives = directives
        cls.proxies = [harness.Proxy(cls.cluster, directives) for _ in range(2)]
        for proxy in cls.proxies:
            cls.addClassCleanup(proxy.stop)
            wait_until(lambda proxy=proxy: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")
        cls.address = "127.0.0.1:%d" % cls.proxies[0].port

    def setUp(self):
        self.c = self.connect(1)
        self.directory = temp_dir("transfer")
        self.healthy()
        self.c.ok("FLUSHALL")
        for name in self.families():
            # A replica can still fall out of sync because of the previous test's large writes.
            wait_until(lambda name=name: self.c.ok("KEYWAY", "FAMILY", "DEL", name), 30, "the family to be deleted")
        for line in (self.meta.leader().keyway("GET", "families", "of-all-proxies") or b"").splitlines():
            self.c.ok("KEYWAY", "FAMILY", "RELEASE", line.split()[0])
        self.stopping = threading.Event()
        self.addCleanup(self.stopping.set)

    def connect(self, proxy, **kw):
        c = self.proxies[proxy].client(**kw)
        self.addCleanup(c.close)
        return c

    def start_proxy(self, directives):
        proxy = harness.Proxy(self.cluster, directives)
        self.addCleanup(proxy.stop)
        return proxy

    def keyway(self, *args, **kw):
        return self.cli(*args, "--proxy", self.address, meta=False, cwd=self.directory, **kw)

    def families(self):
        return [pairs(family)["name"] for family in self.c.ok("KEYWAY", "FAMILY", "LIST")]

    def stored(self):
        keys = (key for shard in range(2) for key in self.cluster.primary_of(shard)("KEYS", "*"))
        return sorted(key.decode() for key in keys if not key.startswith(b"keyway:"))

    def repeat(self, proxy, *command):
        """Repeats a command that increments a counter, until the test stops it or the cluster becomes read-only."""

        def work(c):
            count = 0
            while not self.stopping.is_set():
                reply = c(*command)
                if isinstance(reply, ReplyError) and "NOREPLICAS" in reply.text:
                    break
                count += 1
                self.assertEqual(reply, count, command)
            return count

        return harness.Worker(work, self.connect(proxy))

    def start_writers(self):
        writers = {
            "app:1:plain": self.repeat(0, "INCR", "app:1:plain"),
            "app:2:script:computed": self.repeat(1, "EVAL", COUNT, 1, "app:2:script"),
            "app:4:to": self.repeat(0, "EVAL", TRANSFER, 2, "app:3:from", "app:4:to"),
            "other:to": self.repeat(1, "EVAL", TRANSFER, 2, "app:5:from", "other:to"),
        }
        wait_until(lambda: all(self.c("GET", key) for key in writers), 30, "the writers")
        return writers

    def assert_counted(self, server, writers):
        self.stopping.set()
        counts = {key: writer.finish() for key, writer in writers.items()}
        counts.update({"app:3:from": -counts["app:4:to"], "app:5:from": -counts["other:to"]})
        self.assertEqual({key: int(server("GET", key)) for key in counts}, counts)

    def fill(self, count):
        for first in range(0, count, 10000):
            self.c.pipeline([("SET", "app:%d:key" % i, i, "PXAT", FUTURE_MS + i) for i in range(first, min(first + 10000, count))])

    def assert_filled(self, server, count):
        reads = [(read, "app:%d:key" % i) for i in range(count) for read in ("GET", "PEXPIRETIME")]
        self.assertTrue(server.pipeline(reads) == [value for i in range(count) for value in (b"%d" % i, FUTURE_MS + i)])

    def start_change(self, *command, proxy=0):
        """The test may hold the change up for any length of time, so the deadline is that of finish()."""
        return harness.Worker(lambda c: c(*command), self.connect(proxy, timeout=3600))

    def phase(self):
        return (self.meta.leader().keyway("GET", "families", "change") or b"").decode().split(" ")[0]

    def wait_until_paused(self, key):
        with self.cluster.owner(harness.slot_of(key)).client() as node:
            wait_until(lambda: isinstance(node("EXISTS", key), ReplyError), 30, "the keys to pause")

    def wait_for_replicas(self):
        """A replica that is still applying large writes can leave the in-sync set, which makes a change fail."""
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 2, 30, "the replicas to catch up")
        self.meta.wait_in_sync()

    def allow_moves(self, *rules, nodes=None):
        for node in nodes or self.cluster.nodes:
            node("ACL", "SETUSER", node.user, *(rules or ["+@all"]))

    def start_stalled_copy(self, *command):
        """Returns when the nodes have sent their first round. They apply nothing until allow_moves() is called."""
        self.addCleanup(self.allow_moves)
        self.allow_moves("-kw.move", "+kw.move|set", "+kw.move|start", "+kw.move|next")

        def denials():
            return sum(node.error_count("NOPERM") for node in self.cluster.nodes)

        before, change = denials(), self.start_change(*command)
        wait_until(lambda: denials() > before, 30, "the move to stall")
        return change

    def start_stalled_change(self, *command):
        """Likewise, but the keys are frozen, because the change has found a key that already has a new name."""
        key = {SET: "app:{old}:key", DEL: "app:old:key"}.get(command, "{app}:old:key")
        node = self.cluster.owner(harness.slot_of(key))
        node("EVAL", IGNORE_LOCKS, 0, "SET", key, 1)
        change = self.start_stalled_copy(*command, "FORCE")
        node("EVAL", IGNORE_LOCKS, 0, "DEL", key)
        return change

    def stored_count(self):
        return sum(int(node.info("keyspace").get("db0", "keys=0").split(",")[0][5:]) for node in self.primaries())

    def primaries(self):
        return [self.cluster.primary_of(shard) for shard in range(2)]

    @contextlib.contextmanager
    def leader_stopped(self, condition):
        """Stops the metadata leader as soon as the condition holds. Until then, it runs one round at a time."""
        leader, primaries = self.meta.leader(), self.primaries()
        deadline = time.monotonic() + 60 * harness.TIME_SCALE
        try:
            leader.stop()
            while not condition():
                self.assertLess(time.monotonic(), deadline)
                self.step_leader(leader, primaries)
            yield
        finally:
            leader.cont()

    def step_leader(self, leader, primaries):
        """The nodes are frozen meanwhile. Otherwise, a whole stage could pass while this process waits for a CPU."""
        for node in primaries:
            node.freeze()
        try:
            leader.cont()
            time.sleep(0.01)
            leader.stop()
        finally:
            for node in primaries:
                node.thaw()

    def nodes_have(self, stage):
        return all((node("KW.FAMILIES", 0) or [b""])[-1].startswith(stage.encode()) for node in self.primaries())

    @contextlib.contextmanager
    def locked(self, key):
        """Holds the lock of a cross-slot transaction. Yields a function that waits until the node has rejected a command."""
        node = self.cluster.owner(harness.slot_of(key))

        def rejections():
            return node.error_count("ERR") + node.error_count("LOCKED")

        node("EVAL", IGNORE_LOCKS, 0, "HSET", harness.lock_hash(key), key, "owner")
        before = rejections()
        try:
            yield lambda: wait_until(lambda: rejections() > before + 3, 30, "the proxy to retry")
        finally:
            node("EVAL", IGNORE_LOCKS, 0, "HDEL", harness.lock_hash(key), key)

    def blocked_clients(self):
        return sum(int(proxy.info()["blocked_clients"]) for proxy in self.proxies)
