"""Cluster errors never reach the client: MOVED, ASK, TRYAGAIN, CLUSTERDOWN, LOADING, READONLY and MASTERDOWN.

Requests are retried until they succeed or request-timeout expires. Each test confirms that the nodes did send the
error.
"""

import contextlib
import socket
import threading
import time

import pytest

import harness
from delay_relay import DelayRelay


@pytest.mark.tsan
@pytest.mark.core
class Redirects(harness.ProxyTest):
    DIRECTIVES = {"workers": 2, "request-timeout": 20000}

    def setUp(self):
        self.cluster.flush()
        self.open_move = None
        self.slot = harness.slot_of("{half}")
        self.keys = [b"{half}%d" % i for i in range(10)]
        self.c = self.client()
        self.c.ok("MSET", *[x for k in self.keys for x in (k, k)])

    def begin(self):
        owner = self.cluster.owner(self.slot)
        other = next(n for n in self.cluster.nodes if n is not owner)
        self.open_move = self.cluster.move(self.slot, other).begin()
        return self.open_move

    def tearDown(self):
        """Finishes any migration that a failed test left open."""
        if self.open_move is not None and self.cluster.owner(self.slot) is self.open_move.src:
            self.open_move.move_all().finish()

    def test_ask(self):
        move = self.begin()
        move.move(*self.keys[:5])
        ask_count = self.cluster.errors("ASK")
        try:
            replies = self.c.pipeline(
                [("GET", k) for k in self.keys]
                + [("SET", b"{half}new", "n"), ("GET", b"{half}new"), ("EXISTS", b"{half}none"), ("INCR", b"{half}n")]
                + [("MGET",) + tuple(self.keys[:5]), ("MGET",) + tuple(self.keys[5:]), ("DEL", self.keys[0], self.keys[1])]
            )
            self.assertEqual(replies[:10], self.keys)
            self.assertEqual(replies[10:14], [b"OK", b"n", 0, 1])
            self.assertEqual(replies[14:], [self.keys[:5], self.keys[5:], 2])
            self.assertGreater(self.cluster.errors("ASK"), ask_count)
            # New keys are created on the target.
            self.assertEqual(move.dst("CLUSTER", "COUNTKEYSINSLOT", self.slot), 5)
        finally:
            move.move_all()
            move.finish()
        self.assertEqual(self.c("GET", b"{half}new"), b"n")

    def client_of_proxy_without_polls(self):
        """Returns a client of a new proxy that keeps its first topology until a node rejects a request."""
        c = self.start_proxy({**self.DIRECTIVES, "topology-refresh": 60000}).client()
        self.addCleanup(c.close)
        harness.wait_until(lambda: c("INFO", "everything").count(b"state=ok") == self.PRIMARIES, 10, "the first poll")
        self.assertEqual(c("GET", self.keys[0]), self.keys[0])
        return c

    @contextlib.contextmanager
    def client_with_stale_topology(self):
        """Moves the slot, yields a client of a proxy that has not noticed, and checks that the proxy got a MOVED.

        The proxy is new each time, because a redirect makes it poll the nodes, which could reveal the next move.
        """
        with self.client_of_proxy_without_polls() as c:
            self.begin().move_all().finish()
            before = self.cluster.errors("MOVED")
            yield c
        self.assertGreater(self.cluster.errors("MOVED"), before)

    def test_moved(self):
        with self.client_with_stale_topology() as c:
            self.assertEqual(c.pipeline([("GET", k) for k in self.keys]), self.keys)
        with self.client_with_stale_topology() as c:
            self.assertEqual(c("MGET", *self.keys), self.keys)

    def test_streamed_value_after_redirect(self):
        """The proxy probes slot ownership before it streams a value. The probe's reply must not reach the client."""
        value = b"v" * (1200 << 10)
        for count in (2, 4):
            with self.client_with_stale_topology() as c:
                self.assertEqual(c("RPUSH", b"{half}large", value, value), count)
        self.assertEqual(self.c("DEL", b"{half}large"), 1)

    def test_tryagain_waits_for_migration(self):
        move = self.begin()
        move.move(*self.keys[:5])
        before = self.cluster.errors("TRYAGAIN")
        other_key = self.other_slot_key()
        bystander = self.client()
        data = [("MGET", self.keys[0], self.keys[9]), ("SET", self.keys[0], "after"), ("GET", other_key)]
        self.c.send(b"".join(harness.encode(*x) for x in data))
        harness.wait_until(lambda: self.cluster.errors("TRYAGAIN") > before, 10, "a TRYAGAIN")
        # Other clients are not delayed, even in this slot.
        self.assertEqual(bystander("GET", self.keys[1]), self.keys[1])
        self.assertEqual(bystander("GET", other_key), None)
        self.assertEqual(bystander("GET", self.keys[0]), self.keys[0], "the SET overtook the MGET")
        move.move_all()
        move.finish()
        self.assertEqual(self.c.read_n(3), [[self.keys[0], self.keys[9]], b"OK", None])

    def other_slot_key(self):
        return next(k for k in ("x%d" % i for i in range(100)) if harness.slot_of(k) != harness.slot_of(self.keys[0]))

    def test_tryagain_is_bounded(self):
        proxy = self.start_proxy(self.DIRECTIVES)
        move = self.begin()
        move.move(*self.keys[:5])
        try:
            with proxy.client() as c:
                c.ok("GET", self.keys[9])  # the short timeout must not expire while the proxy connects
                c.ok("CONFIG", "SET", "request-timeout", 800)
                start = time.monotonic()
                reply = c("MGET", self.keys[0], self.keys[9])
                self.assertError(reply, ("TRYAGAIN", "TIMEOUT"))  # TIMEOUT if the last retry is still in flight
                self.assertGreater(time.monotonic() - start, 0.6)
                cause = "TRYAGAIN Slot %d was still migrating" % harness.slot_of(self.keys[0])
                harness.wait_until(lambda: c("WATCH", self.keys[0]).text.startswith(cause), 10, cause)
                c.ok("CONFIG", "SET", "request-timeout", 20000)
                self.assertEqual(c("GET", self.keys[0]), self.keys[0])
        finally:
            move.move_all()
            move.finish()

    def test_split_command_with_migrating_slot(self):
        """A cross-slot MGET waits for its partially migrated slot and returns a complete reply."""
        move = self.begin()
        move.move(*self.keys[:5])
        before = self.cluster.errors("TRYAGAIN")
        far = [self.cluster.key(i, "far", 5) for i in range(3)]
        self.client().ok("MSET", *[x for k in far for x in (k, k)])
        keys = [far[0], self.keys[0], far[1], self.keys[9], far[2]]
        self.c.send(harness.encode("MGET", *keys) + harness.encode("DEL", *keys))
        harness.wait_until(lambda: self.cluster.errors("TRYAGAIN") > before, 10, "a TRYAGAIN")
        move.move_all()
        move.finish()
        self.assertEqual(self.c.read_n(2), [[harness.to_bytes(k) for k in keys], 5])

    def test_clusterdown_of_one_slot(self):
        """Requests for an unassigned slot wait until it has an owner. Other slots are not delayed."""
        # A proxy that has polled the owner holds the requests back, so the node would send no error.
        c, owner = self.client_of_proxy_without_polls(), self.cluster.owner(self.slot)
        bystander = self.enterContext(harness.Client(c.sock.getpeername()[1]))
        before = self.cluster.errors("CLUSTERDOWN")
        owner("CLUSTER", "DELSLOTS", self.slot)
        try:
            c.send(harness.encode("SET", self.keys[0], "x") + harness.encode("GET", self.keys[0]))
            harness.wait_until(lambda: self.cluster.errors("CLUSTERDOWN") > before, 10, "a CLUSTERDOWN")
            self.assertEqual(bystander("SET", self.cluster.key(1, "else", 7), "fine"), b"OK")
        finally:
            owner("CLUSTER", "ADDSLOTS", self.slot)
        self.assertEqual(c.read_n(2), [b"OK", b"x"])


@pytest.mark.core
@pytest.mark.long
class UnnoticedMigration(harness.ProxyTest):
    """The proxy sends a whole pipeline to a slot before the first ASK tells it that the slot is migrating."""

    PRIMARIES = 2
    DIRECTIVES = {"workers": 1, "request-timeout": 20000, "topology-refresh": 60000}
    TAGS = {0: "{half}", 3: "{db3q}"}

    @contextlib.contextmanager
    def migrating(self, database=0):
        """Yields a client of a new proxy. The key {half}kept is still on the source, and {half}new does not exist."""
        self.cluster.flush()
        proxy = self.start_proxy(self.DIRECTIVES)
        with proxy.client() as c:
            harness.wait_until(lambda: c("INFO", "everything").count(b"state=ok") == self.PRIMARIES, 10, "the first poll")
            self.assertNoErrors(c.pipeline([("SELECT", database), ("SET", "{half}kept", 1)]))
            slot = harness.slot_of(self.TAGS[database])
            target = next(node for node in self.cluster.nodes if node is not self.cluster.owner(slot))
            self.move = self.cluster.move(slot, target).begin()
            try:
                yield c
            finally:
                self.move.move_all().finish()
        proxy.stop()

    def test_command_follows_ask_after_a_later_one_has_run_on_another_key(self):
        later = {
            "transaction": [("MULTI",), ("INCR", "{half}kept"), ("PING",), ("EXEC",)],
            "transaction with a script": [("MULTI",), ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "{half}kept"), ("EXEC",)],
            "many arguments": [("BITFIELD", "{half}kept", *("INCRBY", "u8", 0, 1) * 20)],
            "large value": [("SET", "{half}kept", b"v" * 40000)],
        }
        for database in self.TAGS:
            for kind, commands in later.items():
                with self.migrating(database) as c:
                    replies = c.pipeline([("SADD", "{half}new", "member"), *commands])
                    self.assertEqual((replies[0], c("SCARD", "{half}new")), (1, 1), (database, kind))
                    self.assertNoErrors(replies)

    def test_wrapped_command_overtakes_only_on_its_own_keys(self):
        if self.cluster.nodes[0]("COMMAND", "INFO", "MSETEX") == [None]:
            self.skipTest("the server lacks MSETEX")
        for database in self.TAGS:
            with self.migrating(database) as c:
                self.assertEqual(c.pipeline([("SADD", "{half}new", "member"), ("MSETEX", 1, "{half}kept", 2)]), [1, 1])

    def test_long_command_follows_ask_after_a_later_one_has_run(self):
        with self.migrating() as c:
            self.assertEqual(c.pipeline([("SADD", "{half}new", *range(100)), ("INCR", "{half}kept")]), [100, 2])

    def test_write_does_not_overtake_a_listing_of_its_database(self):
        """A listing waits for the entire migration, although the source could run the write."""
        for listing, expected in ((("KEYS", "*"), [b"{half}kept"]), (("SCAN", 0), [b"0", [b"{half}kept"]]), (("DBSIZE",), 1)):
            with self.migrating(3) as c:
                asks = self.move.src.error_count("ASK")
                c.send(harness.encode(*listing) + harness.encode("DEL", "{half}kept"))
                harness.wait_until(lambda asks=asks: self.move.src.error_count("ASK") > asks, 10, "the ASK")
                self.move.src("CLUSTER", "SETSLOT", self.move.slot, "STABLE")
                replies = c.read_n(2)
                self.move.begin()
            self.assertEqual(replies, [expected, 1], listing)

    def test_write_does_not_overtake_a_script_that_a_batch_has_rejected(self):
        """The lock of a batch rejects every script in its slot, but other commands only if they use a key of the batch."""
        script, write = ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "{half}kept"), ("INCR", "{half}kept")
        lock = "redis.call('KW.ENTER') redis.call('KW.CREATE', ARGV[1]) redis.call('HSET', ARGV[1], ARGV[2], '?')"
        unlock = "redis.call('KW.ENTER') redis.call('DEL', ARGV[1])"
        followers = [([write], 3), ([("GET", "{half}kept")], b"2"), ([("MULTI",), write, ("EXEC",)], [3])]
        for database, tag in self.TAGS.items():
            batch = harness.lock_hash(tag).replace(b"locks", b"batch")
            for later, expected in followers:
                with self.migrating(database) as c:
                    source = self.move.src
                    source("EVAL", lock, 0, batch, tag + "other")
                    errors = lambda source=source: int(source.info("stats")["total_error_replies"])
                    before = errors()
                    c.send(b"".join(harness.encode(*command) for command in (script, *later)))
                    harness.wait_until(lambda errors=errors, before=before: errors() > before, 10, "the rejection")
                    source("EVAL", unlock, 0, batch)
                    replies = c.read_n(1 + len(later))
                self.assertEqual((replies[0], replies[-1]), (2, expected), (database, later))

    def test_order_holds_if_the_migration_is_canceled_between_two_writes(self):
        self.assertEqual(self.cancel_between_writes(module=True), [b"OK", b"OK"])

    def test_without_the_module_an_overtaken_command_fails_clearly(self):
        for reply in self.cancel_between_writes(module=False):
            self.assertRegex(reply.text, "^TRYAGAIN .* a later command .* The command did not run")

    def cancel_between_writes(self, module):
        """The source redirects only the first of two writes to a key. Returns its reply for each kind of second write."""

        class Canceling(DelayRelay):
            def send(self, target, chunks):
                with contextlib.suppress(OSError):
                    for _, data in iter(chunks.get, (0, b"")):
                        end = data.find(b"first\r\n") if is_armed.is_set() else -1
                        if end >= 0:
                            is_armed.clear()
                            end += len(b"first\r\n")
                            source("CLUSTER", "SETSLOT", slot, "MIGRATING", other.id)
                            asks = source.error_count("ASK")
                            target.sendall(data[:end])
                            harness.wait_until(lambda asks=asks: source.error_count("ASK") > asks, 10, "the ASK")
                            source("CLUSTER", "SETSLOT", slot, "STABLE")
                        target.sendall(data[max(end, 0) :])

        is_armed, first_replies = threading.Event(), []
        cluster = harness.Cluster(2, module=module)
        self.addCleanup(cluster.stop)
        slot = harness.slot_of(self.TAGS[3])
        source = cluster.owner(slot)
        other = next(node for node in cluster.nodes if node is not source)
        relay = Canceling(source.port, 0)
        self.addCleanup(relay.listener.close)
        port = relay.listener.getsockname()[1]
        source("CONFIG", "SET", "cluster-announce-port", port)
        harness.wait_until(lambda: b":%d@" % port in other("CLUSTER", "NODES"), 30, "the announced port")
        write = ("SET", "{half}new", "second")
        for later in ([write], [("MULTI",), ("PING",), write, ("EXEC",)]):
            proxy = self.start_proxy(self.DIRECTIVES, nodes=cluster)
            with proxy.client() as c:
                self.assertNoErrors(c.pipeline([("SELECT", 3), ("DEL", "{half}new")]))
                is_armed.set()
                first_replies.append(c.pipeline([("SET", "{half}new", "first"), *later])[0])
                self.assertFalse(is_armed.is_set(), "the write has bypassed the relay")
                self.assertEqual(c("GET", "{half}new"), b"second")
        return first_replies

    def test_no_request_gets_a_redirect_at_its_deadline(self):
        """The target does not import the slot, so the two nodes redirect to each other."""
        other_slot = next(key for key in map(str, range(100)) if harness.slot_of(key) != harness.slot_of("{half}"))
        requests = [
            [("SET", "{half}new", 1)],
            [("BLPOP", "{half}new", 0.01)],
            [("MGET", "{half}new", other_slot)],
            [("EVAL", "return redis.call('INCR', KEYS[1])", 1, "{half}new")],
            [("MULTI",), ("INCR", "{half}new"), ("EXEC",)],
            [("SUNION", "{half}new", other_slot)],
            [("MULTI",), ("GET", "{half}new"), ("GET", other_slot), ("EXEC",)],
        ]
        with self.migrating() as c:
            self.move.dst("CLUSTER", "SETSLOT", self.move.slot, "STABLE")
            c.ok("CONFIG", "SET", "request-timeout", 500)
            replies = [c.pipeline(commands)[-1] for commands in requests]
            self.move.begin()
        for reply in replies:
            self.assertError(reply, ("TRYAGAIN", "TIMEOUT", "INDOUBT"))  # a cross-slot request, or a retry in flight
            self.assertNotRegex(reply.text, "ASK|MOVED")
            if reply.code == "TRYAGAIN":
                self.assertRegex(reply.text, "migrat.* did not run")


class Loading(harness.ProxyTest):
    DIRECTIVES = {"request-timeout": 60000}
    NODE_TIMEOUT = 20000  # longer than loading takes, because a loading node does not gossip

    def setUp(self):
        self.node = self.cluster.nodes[0]
        self.keys = [self.cluster.key(0, "load%d" % i) for i in range(2000)]
        self.c = self.client()
        self.assertNoErrors(self.c.pipeline([("SET", k, k) for k in self.keys]))

    def check(self):
        keys, c = self.keys, self.c
        replies = c.pipeline([("GET", keys[0]), ("SET", keys[1], "new"), ("GET", keys[1]), ("MGET", keys[2], "elsewhere")])
        self.assertEqual(replies, [keys[0].encode(), b"OK", b"new", [keys[2].encode(), None]])

    def test_loading(self):
        """A node reloads its data slowly enough for requests to hit LOADING, without being marked as failed."""
        for name, value in (("key-load-delay", int(1500 * harness.TIME_SCALE)), ("loading-process-events-interval-bytes", 1024)):
            self.node("CONFIG", "SET", name, value)
        reload = harness.Worker(self.node, "DEBUG", "RELOAD")
        harness.wait_until(lambda: self.node.info("persistence")["loading"] == "1", 10, "the node to load")
        before = self.node.error_count("LOADING")
        self.check()
        self.assertGreater(self.node.error_count("LOADING"), before, "the test saw no LOADING")
        reload.finish()

    def test_restart_with_data(self):
        """A restarted node returns CLUSTERDOWN until it has loaded its data and contacted its peers."""
        self.node("SAVE")
        self.node.kill()
        self.node.config.update({"key-load-delay": int(500 * harness.TIME_SCALE), "loading-process-events-interval-bytes": "1024"})
        self.node.spawn().wait_ready(loading_ok=True)
        with self.node.client() as direct:
            self.assertError(direct("GET", self.keys[0]), ("CLUSTERDOWN", "LOADING"))
        self.check()
        self.cluster.wait_ok()


class Replicas(harness.ProxyTest):
    """READONLY and MASTERDOWN, with reads routed to replicas."""

    NODE_TIMEOUT = 1000
    PRIMARIES = 3
    REPLICAS = 1
    NODE_CONFIG = {"replica-serve-stale-data": "no"}
    DIRECTIVES = {"read-from": "replica", "request-timeout": 20000, "workers": 2}

    def setUp(self):
        self.cluster.heal()

    def traffic(self, key, stop, count):
        with self.proxy.client() as c:
            while not stop:
                write = c("SET", key, "%d" % count[0])
                read = c("GET", key)
                if isinstance(write, harness.ReplyError):
                    self.assertError(write, "INDOUBT")
                self.assertNotIsInstance(read, harness.ReplyError)
                count[0] += 1

    def under_traffic(self, action):
        stop, counts = [], [[0], [0]]
        key = self.cluster.key(1, "roles")
        workers = [harness.Worker(self.traffic, key + str(i), stop, counts[i]) for i in range(2)]

        def more():
            goals = [n[0] + 30 for n in counts]

            def reached():
                for w in workers:
                    if w.error:
                        raise AssertionError(repr(w.error))
                return all(n[0] >= g for n, g in zip(counts, goals))

            harness.wait_until(reached, 25, "traffic")

        try:
            more()
            action()
            more()
        finally:
            stop.append(True)
            for w in workers:
                w.finish()

    def test_planned_failovers(self):
        def action():
            for _ in range(3):
                self.cluster.failover(1)
                self.cluster.wait_ok()

        self.under_traffic(action)

    def test_killed_primary_with_stale_replica(self):
        old = self.cluster.primary_of(1)

        def action():
            old.kill()
            self.cluster.wait_promoted(1, old)

        self.under_traffic(action)

    def test_masterdown_is_hidden(self):
        """A disconnected replica rejects reads. With read-from prefer-replica, they fall back to the primary."""
        proxy = self.start_proxy({"read-from": "prefer-replica"})
        primary = self.cluster.primary_of(2)
        (replica,) = self.cluster.replicas_of(primary)
        key = self.cluster.key(2, "stale")
        c = proxy.client()
        self.addCleanup(c.close)
        c.ok("SET", key, "v")
        before = replica.error_count("MASTERDOWN")
        # Wrong credentials keep the replica from resyncing.
        replica("CONFIG", "SET", "masterauth", "wrong", "masteruser", "nobody")
        replica("CLIENT", "KILL", "TYPE", "master")
        harness.wait_until(lambda: replica.info("replication")["master_link_status"] == "down", 10, "the link to be down")
        try:
            for _ in range(20):
                self.assertEqual(c("GET", key), b"v")
            self.assertGreater(replica.error_count("MASTERDOWN"), before, "the test saw no MASTERDOWN")
        finally:
            replica("CONFIG", "SET", "masterauth", replica.password, "masteruser", replica.user)
            self.cluster.wait_ok()


class HostnameRedirects(harness.ProxyTest):
    """Redirects contain the node's announced hostname, which need not resolve on the proxy's host."""

    NODE_CONFIG = {"cluster-preferred-endpoint-type": "hostname", "cluster-announce-hostname": "redis.example.net"}
    DIRECTIVES = {"request-timeout": 20000, "topology-refresh": 60000}

    def test_follows_redirects(self):
        c = self.client()
        keys = [b"{half}%d" % i for i in range(10)]
        c.ok("MSET", *[x for k in keys for x in (k, k)])
        slot = harness.slot_of("{half}")
        owner = self.cluster.owner(slot)
        move = self.cluster.move(slot, next(n for n in self.cluster.nodes if n is not owner)).begin()
        with move.src.client() as direct:
            self.assertIn("redis.example.net", str(direct("SET", b"{half}new", "n")))
        move.move(*keys[:5])
        self.assertEqual(c.pipeline([("GET", k) for k in keys]), keys)
        self.assertEqual(c("SET", b"{half}new", "n"), b"OK")
        move.move_all().finish()
        self.assertEqual(c.pipeline([("GET", k) for k in keys]), keys)


class RedirectsWithoutHost(harness.ProxyTest):
    """Redirects contain only a port, and the nodes are on different hosts."""

    HOSTS = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]
    ENDPOINT = "unknown-endpoint"
    DIRECTIVES = {"request-timeout": 20000, "topology-refresh": 60000}

    @classmethod
    def pooled_cluster(cls):
        machines = [type("Host", (harness.Machine,), {"host": host})() for host in cls.HOSTS]
        cluster = harness.Cluster(len(machines), config={"cluster-preferred-endpoint-type": cls.ENDPOINT}, machines=machines)
        cls.addClassCleanup(cluster.stop)
        return cluster

    @pytest.mark.core
    def test_serves_a_slot_during_and_after_its_migration(self):
        c = self.client()
        keys = [b"{half}%d" % i for i in range(10)]
        c.ok("MSET", *[x for k in keys for x in (k, k)])
        slot = harness.slot_of("{half}")
        owner = self.cluster.owner(slot)
        move = self.cluster.move(slot, next(n for n in self.cluster.nodes if n is not owner)).begin()
        move.move(*keys[:5])
        self.assertEqual(c.pipeline([("GET", k) for k in keys]), keys)
        self.assertEqual(c("SET", b"{half}new", "n"), b"OK")
        move.move_all().finish()
        self.assertEqual(c.pipeline([("GET", k) for k in keys]), keys)


class RedirectsWithoutHostName(RedirectsWithoutHost):
    ENDPOINT = "hostname"


class RedirectsOverIpv6(RedirectsWithoutHost):
    """These redirects start with a colon too."""

    HOSTS = ["::1"] * 3
    ENDPOINT = "ip"

    @classmethod
    def setUpClass(cls):
        try:
            socket.create_server(("::1", 0), family=socket.AF_INET6).close()
        except OSError:
            pytest.skip("needs IPv6")
        super().setUpClass()


class UnownedSlot(harness.ProxyTest):
    DIRECTIVES = {"topology-refresh": 100}

    @pytest.mark.timing
    def test_only_a_lasting_loss_is_a_warning(self):
        owner = self.cluster.owner(0)
        owner("CLUSTER", "DELSLOTS", 0)
        self.addCleanup(owner, "CLUSTER", "ADDSLOTS", 0)
        harness.wait_until(lambda: "16383 slots" in self.proxy.log(), 30, "the proxy to notice")
        self.assertNotIn("No node serves", self.proxy.log())
        harness.wait_until(lambda: "No node serves 1 slot" in self.proxy.log(), 30, "the warning")


class ReplacedTarget(harness.ProxyTest):
    PRIMARIES = 3
    REPLICAS = 1

    def test_a_request_does_not_wait_for_the_old_target_of_a_migration(self):
        key, source, target = self.cluster.key(0), self.cluster.primary_of(0), self.cluster.primary_of(1)
        [successor], slot, c = self.cluster.replicas_of(target), harness.slot_of(key), self.client()
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "cluster-node-timeout", 1000)
        self.cluster.move(slot, target).begin()
        target.kill()
        self.cluster.wait_promoted(1, target)
        c.ok("SET", self.cluster.key(1), 1)  # the proxy has noticed the failover

        c.cmd("INCR", key)
        harness.wait_until(lambda: source.error_count("ASK") > 0, 15, "the redirect to the dead node")
        self.cluster.move(slot, successor).begin()
        self.assertEqual(c.read(), 1)
