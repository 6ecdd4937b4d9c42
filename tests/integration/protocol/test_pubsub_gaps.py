"""A subscriber gets every accepted message once, or its connection closes. Only a gap in its subscription closes it."""

import contextlib
import signal
import threading

import pytest

import harness
from harness import ConnectionClosed, wait_until
from meta_harness import SECRET, MetaCluster

SCRIPT = "redis.call('SET', KEYS[1], 1) redis.call('PUBLISH', ARGV[1], ARGV[2])"


class Base(harness.ProxyTest):
    """A default deployment of two shards. Shard 0 carries the plain channels."""

    REPLICAS = 1
    META_NODES = 1

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, cls.REPLICAS, 60000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(cls.META_NODES)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.meta.leader().keyway("PUT", "config", "channels-spread", "one")
        cls.directives = {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 1, "request-timeout": 30000}
        cls.proxy = harness.Proxy(None, cls.directives)

    def setUp(self):
        super().setUp()
        self.c = self.client()
        self.name = self._testMethodName

    def other_proxy(self):
        proxy = harness.Proxy(None, self.directives)
        self.addCleanup(proxy.stop)
        self.addCleanup(proxy.proc.send_signal, signal.SIGCONT)
        return proxy

    def subscribe(self, command, name, proxy=None):
        c = self.enterContext((proxy or self.proxy).client())
        self.assertEqual(c(command, name)[::2], [command.lower().encode(), 1])
        return c

    def enable_notifications(self):
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "notify-keyspace-events", "K$")
            self.addCleanup(lambda node=node: node.alive() and node("CONFIG", "SET", "notify-keyspace-events", ""))

    def kill_feeds(self, shard):
        self.assertGreater(self.cluster.primary_of(shard)("CLIENT", "KILL", "TYPE", "pubsub"), 0)

    def assert_closed(self, subscriber):
        with self.assertRaises(ConnectionClosed):
            while True:
                self.assertNotEqual(subscriber.read(20)[-1], b"after the gap")

    def assert_receives(self, subscriber, *command):
        self.c.ok(*command, "still here")
        self.assertEqual(subscriber.read(20)[-1], b"still here")

    @contextlib.contextmanager
    def crashed(self, shard):
        self.meta.wait_in_sync()
        primary = self.cluster.primary_of(shard)
        primary.kill()
        try:
            wait_until(lambda: self.c("GET", self.cluster.key(shard, "missing")) is None, 30, "the successor")
            yield
        finally:
            primary.start()
            wait_until(lambda: primary("ROLE")[0] == b"slave", 30, "the old primary to rejoin")

    def fail_over(self, shard):
        old = self.cluster.primary_of(shard)
        replica = wait_until(lambda: self.cluster.replicas_of(old), 30, "a replica")[0]
        self.meta.wait_in_sync(replica)
        self.meta.leader().keyway("FAILOVER", replica.addr)
        wait_until(lambda: old("ROLE")[0] == b"slave" and self.cluster.primary_of(shard) is replica, 30, "the failover")
        return old

    def migrate(self, slot):
        old = self.cluster.current_owner(slot)
        new = next(n for n in self.cluster.nodes if n is not old and n("ROLE")[0] == b"master")
        self.meta.wait_in_sync()
        self.meta.leader().keyway("RESHARD", "SLOTS", slot, "FROM", old.id, "TO", new.id)
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration")
        wait_until(lambda: all(self.cluster.owner_reported(slot, n)[0] is new for n in self.cluster.nodes), 30, "the new owner")

    @contextlib.contextmanager
    def repeating(self, command_of, pause=0.001):
        """Sends command_of(0), command_of(1) and so on through the block. Yields the list of the replies."""
        stop, replies = threading.Event(), []

        def send():
            with self.proxy.client() as c:
                while not stop.wait(pause):
                    replies.append(c.ok(*command_of(len(replies))))

        def wait_for_more():
            goal = len(replies) + 20
            wait_until(lambda: len(replies) >= goal or sender.error, 30, "more commands")

        sender = harness.Worker(send)
        try:
            wait_for_more()
            yield replies
            wait_for_more()
        finally:
            stop.set()
            sender.finish()


@pytest.mark.core
@pytest.mark.long
class WithoutPublishers(Base):
    """It needs a cluster of its own. Once a node has published, its loss concerns the subscribers of every channel."""

    REPLICAS = 0

    def test_the_subscriber_of_one_key_depends_only_on_its_shard(self):
        self.enable_notifications()
        keys = [self.cluster.key(shard, self.name) for shard in range(2)]
        spared, closed = (self.subscribe("SUBSCRIBE", "__keyspace@0__:" + key) for key in keys)
        self.kill_feeds(1)
        self.assert_closed(closed)
        again = self.subscribe("SUBSCRIBE", "__keyspace@0__:" + keys[1])
        for subscriber, key in zip((spared, again), keys):
            self.c.ok("SET", key, 1)
            self.assertEqual(subscriber.read(20)[-1], b"set")


@pytest.mark.core
@pytest.mark.long
class LostConnections(Base):
    REPLICAS = 0

    def test_only_the_subscribers_of_that_node_are_closed(self):
        near, far = self.cluster.key(0, self.name), self.cluster.key(1, self.name)
        closed = [self.subscribe(*words) for words in (("SUBSCRIBE", self.name), ("PSUBSCRIBE", "test*"), ("SSUBSCRIBE", near),
                                                       ("PSUBSCRIBE", "__keyspace@0__:*"))]  # fmt: skip
        sharded, locks = self.subscribe("SSUBSCRIBE", far), self.subscribe("SUBSCRIBE", "__lock__:" + self.name)
        invalidations = self.subscribe("SUBSCRIBE", "__redis__:invalidate")
        self.kill_feeds(0)
        for subscriber in closed:
            self.assert_closed(subscriber)
        self.assert_receives(sharded, "SPUBLISH", far)
        self.c.ok("LOCK", "ACQUIRE", self.name, "OWNER", "me", "PX", 1000)
        self.assertRegex(locks.read(20)[-1], b"^granted ")
        self.assertEqual(invalidations("PING"), [b"pong", b""])
        self.assert_receives(self.subscribe("SUBSCRIBE", self.name), "PUBLISH", self.name)

    def test_burst_over_the_output_limit_of_the_node(self):
        node = self.cluster.primary_of(0)
        node("CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0")
        self.addCleanup(node, "CONFIG", "SET", "client-output-buffer-limit", "pubsub 32mb 8mb 60")
        subscribers = [self.subscribe("SUBSCRIBE", "room:%d" % i) for i in range(10)]
        self.c.ok("EVAL", "for i = 0, 9 do redis.call('PUBLISH', 'room:' .. i, ARGV[1]) end", 1, self.cluster.key(0), "x" * 500000)
        for subscriber in subscribers:
            with contextlib.suppress(ConnectionClosed):
                self.assertEqual(len(subscriber.read(20)[-1]), 500000)

    def test_broken_cluster_bus_link(self):
        home, origin = self.cluster.primary_of(0), self.cluster.primary_of(1)
        subscriber, sharded = self.subscribe("SUBSCRIBE", self.name), self.subscribe("SSUBSCRIBE", self.cluster.key(0))
        self.assert_receives(subscriber, "EVAL", SCRIPT, 1, self.cluster.key(1), self.name)
        with origin.client() as c:
            c.pipeline([("DEBUG", "CLUSTERLINK", "KILL", "TO", home.id), ("PUBLISH", self.name, "lost")])
        self.assert_closed(subscriber)
        self.assert_receives(sharded, "SPUBLISH", self.cluster.key(0))

        # The link is reported once, so a subscriber that comes back at once stays.
        again = self.subscribe("SUBSCRIBE", self.name)
        uptime = int(origin.info("server")["uptime_in_seconds"])
        wait_until(lambda: int(origin.info("server")["uptime_in_seconds"]) > uptime + 1, 30, "several of the node's ticks")
        self.assert_receives(again, "EVAL", SCRIPT, 1, self.cluster.key(1), self.name)


class Crashes(Base):
    @pytest.mark.core
    @pytest.mark.long
    def test_home_of_the_channels(self):
        subscriber, far = self.subscribe("SUBSCRIBE", self.name), self.subscribe("SSUBSCRIBE", self.cluster.key(1))
        with self.crashed(0):
            self.c.ok("PUBLISH", self.name, "after the gap")
            self.assert_closed(subscriber)
            self.assert_receives(far, "SPUBLISH", self.cluster.key(1))

    def test_other_shard_matters_once_it_has_published(self):
        subscriber, events = self.subscribe("SUBSCRIBE", self.name), self.subscribe("PSUBSCRIBE", "__keyspace@0__:*")
        with self.crashed(1):
            self.assert_closed(events)
            self.assert_receives(subscriber, "PUBLISH", self.name)
        self.assert_receives(subscriber, "EVAL", SCRIPT, 1, self.cluster.key(1), self.name)
        wait_until(lambda: self.cluster.primary_of(1)("CLIENT", "LIST", "TYPE", "pubsub"), what="the proxy to watch the publisher's node")
        with self.crashed(1):
            self.assert_closed(subscriber)

    def test_replica_does_not_matter(self):
        self.enable_notifications()
        key = self.cluster.key(1, self.name)
        (replica,) = wait_until(lambda: self.cluster.replicas_of(self.cluster.primary_of(1)), 30, "a replica")
        events = self.subscribe("SUBSCRIBE", "__keyspace@0__:" + key)
        replica.restart()
        self.meta.wait_in_sync(replica)
        self.c.ok("SET", key, 1)
        self.assertEqual((events.read(20)[-1], events("PING")), (b"set", [b"pong", b""]))


class PlannedChanges(Base):
    @pytest.mark.core
    @pytest.mark.long
    def test_notifications_survive_failovers(self):
        self.enable_notifications()
        prefix = self.cluster.key(1, self.name)
        subscriber = self.subscribe("PSUBSCRIBE", "__keyspace@0__:%s*" % prefix, self.other_proxy())
        wait_until(lambda: all(n("PUBSUB", "NUMPAT") for n in self.cluster.nodes), what="subscriptions on all nodes")
        with self.repeating(lambda n: ("SET", prefix + str(n), 1), 0) as replies:
            self.fail_over(1)
            self.fail_over(1)
        self.c.ok("SET", prefix + str(len(replies)), 1)
        numbers = [int(subscriber.read(20)[2].rpartition(self.name.encode())[2]) for _ in range(len(replies) + 1)]
        self.assertEqual(sorted(numbers), list(range(len(replies) + 1)))

    def test_identical_broadcasts_are_neither_lost_nor_repeated(self):
        subscriber = self.subscribe("SUBSCRIBE", self.name)
        for pause in (0.001, 0.005, 0.02):
            with self.repeating(lambda n: ("EVAL", SCRIPT, 1, self.cluster.key(1), self.name, "same"), pause) as replies:
                old = self.fail_over(0)
                has_moved, goal = lambda: old("PUBSUB", "NUMSUB", self.name)[1] == 0, old.calls("publish") + 10
                wait_until(lambda: has_moved() or old.calls("publish") >= goal, 30, "several attempts to move the subscription")
            wait_until(has_moved, 30, "the subscription to move")
            self.c.ok("EVAL", SCRIPT, 1, self.cluster.key(1), self.name, "end")
            self.assertEqual([reply[-1] for reply in subscriber.read_n(len(replies) + 1)], [b"same"] * len(replies) + [b"end"])

    def test_late_proxy_closes_only_the_channels_that_had_messages(self):
        late = self.other_proxy()
        for change in (lambda: self.fail_over(1), lambda: self.migrate(harness.slot_of(self.cluster.key(1, n=1)))):
            busy, quiet = self.cluster.key(1, "busy", 1), self.cluster.key(1, "quiet", 1)
            subscribers = [self.subscribe("SSUBSCRIBE", name, late) for name in (busy, quiet, quiet)]
            with late.frozen():
                change()
                self.c.ok("SPUBLISH", busy, "missed")
            with contextlib.suppress(ConnectionClosed):
                self.assertEqual(subscribers[0].read(20)[-1], b"missed")
            owner = self.cluster.current_owner(harness.slot_of(quiet))
            has_left = lambda node: node is owner or node("KW.PUBSUB", "COUNT", "SHARD", quiet) == [0]  # noqa: E731
            wait_until(lambda: all(map(has_left, self.cluster.nodes)), what="the subscription to move")
            self.assert_receives(subscribers[1], "SPUBLISH", quiet)
            for subscriber in subscribers:
                subscriber.close()

    def test_late_proxy_that_misses_a_whole_owner(self):
        late, name = self.other_proxy(), self.cluster.key(1, self.name, 2)
        subscriber = self.subscribe("SSUBSCRIBE", name, late)
        with late.frozen():
            self.migrate(harness.slot_of(name))
            self.c.ok("SPUBLISH", name, "missed")
            self.migrate(harness.slot_of(name))
        self.assert_closed(subscriber)

    def test_late_proxy_in_a_family_move(self):
        self.enable_notifications()
        late = self.other_proxy()
        moved, other = (self.subscribe("SUBSCRIBE", "__keyspace@0__:" + key, late) for key in ("limiter:42:hour", "unrelated"))
        self.addCleanup(self.c, "KEYWAY", "FAMILY", "DEL", "limiter")
        with late.frozen():
            self.c.ok("KEYWAY", "FAMILY", "SET", "limiter", "limiter:{*}:*")
            self.c.pipeline([("SET", "limiter:42:hour", 1), ("SET", "unrelated", 1)])
        self.assert_closed(moved)
        self.assertEqual((other.read(20)[-1], other("PING")), (b"set", [b"pong", b""]))


class LockEvents(Base):
    REPLICAS = 0
    META_NODES = 3

    def test_first_event_after_subscribing(self):
        for attempt in range(5):
            name = "%s%d" % (self.name, attempt)
            subscriber = self.subscribe("SUBSCRIBE", "__lock__:" + name, self.other_proxy())
            self.meta.leader()("LOCK", "ACQUIRE", name, "OWNER", "me", "PX", 1000)
            self.assertRegex(subscriber.read(20)[-1], b"^granted ")

    def test_new_leader(self):
        locks, plain = self.subscribe("PSUBSCRIBE", "__lock__:new*"), self.subscribe("SUBSCRIBE", self.name)
        self.addCleanup(self.meta.heal)
        self.meta.leader().kill()
        self.assert_closed(locks)
        locks = self.subscribe("PSUBSCRIBE", "__lock__:new*")
        self.meta.leader()("LOCK", "ACQUIRE", "new", "OWNER", "me", "PX", 1000)
        self.assertRegex(locks.read(20)[-1], b"^granted ")
        self.assert_receives(plain, "PUBLISH", self.name)
