"""Planned failovers and slot migrations lose, duplicate and reorder no pub/sub message."""

import contextlib
import os
import signal
import subprocess
import threading
import time
from unittest import mock

import pytest

import harness
import migration_harness
from delay_relay import DelayRelay
from harness import encode, wait_until
from meta_harness import SECRET, MetaCluster


class HandoverBase(harness.ProxyTest):
    """Planned changes under load. One proxy follows the metadata service, and the other only polls the nodes."""

    CLUSTER = harness.Cluster

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.CLUSTER(2, 1, 60000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        directives = {"workers": 1, "request-timeout": 15000, **cls.DIRECTIVES}
        cls.polling = harness.Proxy(cls.cluster, directives)  # it could not start after the cluster is attached
        cls.addClassCleanup(cls.polling.stop)
        with cls.polling.client() as c:
            c.ok("DBSIZE")
        cls.meta.attach(cls.cluster)
        for name, value in cls.DIRECTIVES.items():
            cls.meta.leader().keyway("PUT", "config", name, value)
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, **directives})

    def subscribe(self, *names, command, proxy):
        c = proxy.client()
        self.addCleanup(c.close)
        c.cmd(command, *names)
        self.assertEqual([reply[1].decode() for reply in c.read_n(len(names))], list(names))
        return c

    def publish(self, proxy, command, names, stop, counts):
        """Pipelines numbered messages to alternating channels. A shard channel also gets them from MULTI and scripts."""
        with proxy.client() as c:
            c.ok("SELECT", int(proxy is self.polling))
            while not stop.is_set():
                batch = [(command, names[n % len(names)], "%d %d" % (proxy.port, n)) for n in range(len(counts), len(counts) + 6)]
                frames = [encode(*message) for message in batch]
                wraps = command == "SPUBLISH" and proxy is self.proxy
                if wraps:
                    frames[4] = encode("EVAL", "return redis.call('spublish', KEYS[1], ARGV[1])", 1, *batch[4][1:])
                    frames[5] = encode("MULTI") + frames[5] + encode("EXEC")
                c.send(b"".join(frames))
                replies = c.read_n(8 if wraps else 6)
                counts += replies[:5] + [replies[7][0] if isinstance(replies[7], list) else replies[7]] if wraps else replies
                stop.wait(0.001)

    def assert_lossless(self, slot, *changes, shard):
        """Each change returns the node that loses the slot. Its subscriptions must end although messages keep coming."""
        subscribe, command, numsub = ("SSUBSCRIBE", "SPUBLISH", "SHARDNUMSUB") if shard else ("SUBSCRIBE", "PUBLISH", "NUMSUB")
        tag = next(t for t in map(str, range(10**6)) if harness.slot_of(t) == slot)
        names = ["{%s}%s%d" % (tag, self._testMethodName, i) for i in range(2)]
        proxies, stop = (self.proxy, self.polling), threading.Event()
        subscribers = [self.subscribe(*names, command=subscribe, proxy=proxy) for proxy in proxies]
        counts = {proxy.port: [] for proxy in proxies}
        publishers = [harness.Worker(self.publish, proxy, command, names, stop, counts[proxy.port]) for proxy in proxies]
        self.addCleanup(stop.set)

        def wait_for_messages():
            goals = {port: len(sent) + 30 for port, sent in counts.items()}
            wait_until(lambda: all(len(counts[port]) >= goal for port, goal in goals.items()), 30, "more messages")

        for change in changes:
            wait_for_messages()
            old = change()
            wait_until(lambda: old("PUBSUB", numsub, names[0])[1] == 0, 30, "the subscriptions to move")
        wait_for_messages()
        stop.set()
        for publisher in publishers:
            publisher.finish()
        for sent in counts.values():
            self.assertNoErrors(sent)
            self.assertEqual(set(sent if shard else sent[-1:]), {2})
        self.client().ok(command, names[0], "end")
        for c in subscribers:
            received = {port: [] for port in counts}
            while (body := c.read(20)[2]) != b"end":
                port, number = map(int, body.split())
                received[port].append(number)
            for port, sent in counts.items():
                wrong = next(((n, got) for n, got in enumerate(received[port]) if n != got), None)
                self.assertEqual((wrong, len(received[port])), (None, len(sent)))

    def fail_over(self):
        old = self.cluster.current_owner(0)
        replica = wait_until(lambda: self.cluster.replicas_of(old), 30, "a replica")[0]
        self.meta.wait_in_sync(replica)
        self.meta.leader().keyway("FAILOVER", replica.addr)
        wait_until(lambda: old("ROLE")[0] == b"slave" and self.cluster.current_owner(0) is replica, 30, "the failover")
        return old

    def other_primary(self, primary):
        return next(n for n in self.cluster.nodes if n is not primary and n("ROLE")[0] == b"master")

    def migrate(self, slot, manually=False, atomically=False):
        """The manual steps are those of redis-cli."""
        old = self.cluster.current_owner(slot)
        new = self.other_primary(old)
        if manually:
            for node, action, peer in ((new, "IMPORTING", old), (old, "MIGRATING", new), (new, "NODE", new), (old, "NODE", new)):
                self.assertEqual(node("CLUSTER", "SETSLOT", slot, action, peer.id), b"OK")
        elif atomically:
            migration_harness.migrate_atomically(self.meta, old, new, slot)
        else:
            self.meta.wait_in_sync()
            self.meta.leader().keyway("RESHARD", "SLOTS", slot, "FROM", old.id, "TO", new.id)
            wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration")
        wait_until(lambda: all(self.cluster.owner_reported(slot, n)[0] is new for n in self.cluster.nodes), 30, "the new owner")
        return old


class Handover(HandoverBase):
    def test_cross_slot_transaction_reaches_all_proxies(self):
        name, p = self.cluster.key(1, "reached"), self.client()
        subscribers = [self.subscribe(name, command=command, proxy=self.polling) for command in ("SUBSCRIBE", "SSUBSCRIBE") * 2]
        p.ok("MULTI"), p.ok("INCR", self.cluster.key(1)), p.ok("PUBLISH", name, "m"), p.ok("INCR", self.cluster.key(0)), p.ok("SPUBLISH", name, "m")
        self.assertEqual(p("EXEC")[::2], [1, 1])
        self.assertEqual([subscriber.read()[-1] for subscriber in subscribers], [b"m"] * 4)

    def test_failover_with_shard_channels(self):
        self.assert_lossless(0, self.fail_over, self.fail_over, shard=True)

    def test_migration_with_shard_channels(self):
        self.assert_lossless(7, lambda: self.migrate(7), lambda: self.migrate(7, manually=True), shard=True)

    def test_atomic_migration_with_shard_channels(self):
        if not harness.has_atomic_migration():
            self.skipTest("the server has no atomic slot migration")
        self.assert_lossless(7, lambda: self.migrate(7, atomically=True), lambda: self.migrate(7, atomically=True), shard=True)

    def test_new_owner_waits_for_a_late_announcement(self):
        """The old owner has said nothing yet. One pipeline arrives within the same read, however busy the host is."""
        slot = 9
        old = self.cluster.current_owner(slot)
        new = self.other_primary(old)
        name = next(t for t in map(str, range(10**6)) if harness.slot_of(t) == slot)
        with new.client() as c:
            steps = [("CLUSTER", "SETSLOT", slot, action, peer.id) for action, peer in (("IMPORTING", old), ("NODE", new))]
            self.assertRegex(c.pipeline(steps + [("SPUBLISH", name, "m")])[-1].text, "LOCKED")
            wait_until(lambda: c("SPUBLISH", name, "m") == 0, 10, "the hold to end")
        wait_until(lambda: all(self.cluster.owner_reported(slot, n)[0] is new for n in self.cluster.nodes), 30, "the new owner")

    def test_failover_with_channels(self):
        self.assert_lossless(0, self.fail_over, shard=False)

    def test_migration_with_channels(self):
        self.assert_lossless(0, lambda: self.migrate(0), shard=False)


class RelayedCluster(harness.Cluster):
    """The cluster bus reaches each node through a relay."""

    def _form(self):
        for node in self.nodes:
            node.relay = DelayRelay(node.bus_port, 0)
            node.bus_port = node.relay.listener.getsockname()[1]
            node("CONFIG", "SET", "cluster-announce-bus-port", node.bus_port)
        super()._form()


class SlowBus(HandoverBase):
    """The bus to the new owner stalls until the proxy has either done harm, or published a marker to wait for."""

    CLUSTER = RelayedCluster

    @contextlib.contextmanager
    def stalled_bus(self, node):
        node.relay.is_open.clear()
        try:
            yield
        finally:
            node.relay.is_open.set()

    def late_clients(self, count):
        """Their proxy learns of a new owner only from a redirect."""
        proxy = self.start_proxy({"workers": 1, "request-timeout": 120000, "topology-refresh": 60000, **harness.unreachable_service()})
        clients = [self.enterContext(proxy.client()) for _ in range(count)]
        clients[0].ok("DBSIZE")
        return clients

    def test_message_does_not_overtake_one_from_the_old_owner(self):
        key = next(t for t in map(str, range(10**6)) if harness.slot_of(t) == 0)
        for change in (self.fail_over, lambda: self.migrate(0)):
            publisher, reader = self.late_clients(2)
            old = change()
            new = self.cluster.current_owner(0)
            with self.subscribe("late", command="SUBSCRIBE", proxy=self.proxy) as c:
                wait_until(lambda: old("PUBSUB", "NUMSUB", "late")[1] == 0, 30, "the subscription to move")
                with self.stalled_bus(new):
                    for number in (1, 2):
                        before = old.calls("publish") + new.calls("publish")
                        publisher.cmd("PUBLISH", "late", number)
                        wait_until(lambda: old.calls("publish") + new.calls("publish") > before, 30, "a message or a marker")
                        reader.ok("GET", key)
                self.assertNoErrors(publisher.read_n(2))
                self.assertEqual([reply[2] for reply in c.read_n(2)], [b"1", b"2"])

    def test_subscriber_does_not_get_a_message_again_from_the_new_owner(self):
        c, old = self.subscribe("once", command="SUBSCRIBE", proxy=self.proxy), self.cluster.current_owner(0)
        wait_until(lambda: sum(n("PUBSUB", "NUMSUB", "once")[1] for n in self.cluster.nodes if n is not old) == 0, 30, "one subscription")
        with self.stalled_bus(self.other_primary(old)):
            old("PUBLISH", "once", 1)
            before = old.calls("publish")
            self.migrate(0, manually=True)
            wait_until(lambda: old.calls("publish") > before or old("PUBSUB", "NUMSUB", "once")[1] == 0, 30, "a marker or the switch")
        wait_until(lambda: old("PUBSUB", "NUMSUB", "once")[1] == 0, 30, "the subscription to move")
        old("PUBLISH", "once", 2)
        self.assertEqual([reply[2] for reply in c.read_n(2)], [b"1", b"2"])

    def test_subscription_moves_although_messages_cross_every_marker(self):
        """They come from a third node during the failover, and from the old owner during the migration."""
        c, stop, sent = self.subscribe("crossing", command="SUBSCRIBE", proxy=self.proxy), threading.Event(), []

        def publish(node):
            with node.client() as publisher:
                while not stop.wait(0.005):
                    sent.append(b"%d" % len(sent))
                    publisher.ok("PUBLISH", "crossing", sent[-1])

        self.addCleanup(stop.set)
        for is_failover in (True, False):
            old = self.cluster.current_owner(0)
            stop.clear()
            sent.clear()
            publisher = harness.Worker(publish, self.other_primary(old) if is_failover else old)
            with mock.patch.object(old.relay, "delay_of", lambda data: 0.1 if b"move " in data else 0):
                self.fail_over() if is_failover else self.migrate(0)
                wait_until(lambda: old("PUBSUB", "NUMSUB", "crossing")[1] == 0, 30, "the subscription to move")
            stop.set()
            publisher.finish()
            self.assertEqual([reply[2] for reply in c.read_n(len(sent))], sent)

    def test_subscriber_does_not_get_a_shard_message_again_after_a_failover(self):
        name = next(t for t in map(str, range(10**6)) if harness.slot_of(t) == 0)
        c, old = self.subscribe(name, command="SSUBSCRIBE", proxy=self.proxy), self.cluster.current_owner(0)
        (new,) = wait_until(lambda: self.cluster.replicas_of(old), 30, "a replica")
        self.meta.wait_in_sync(new)
        with self.stalled_bus(new):
            self.client().ok("SPUBLISH", name, 1)
            before = old.calls("publish") + old.calls("kw.pubsub")
            self.fail_over()
            wait_until(lambda: new("PUBSUB", "SHARDNUMSUB", name)[1] == 1, 30, "the new subscription")
            wait_until(lambda: old.calls("publish") + old.calls("kw.pubsub") > before, 30, "a marker or the switch")
        self.client().ok("SPUBLISH", name, 2)
        self.assertEqual([reply[2] for reply in c.read_n(2)], [b"1", b"2"])

    def test_shard_message_does_not_overtake_the_announcement(self):
        name = next(t for t in map(str, range(10**6)) if harness.slot_of(t) == 9)
        with self.polling.client() as c:
            c.ok("DEL", name)  # a redirect tells it of an earlier test's failover
        c, (publisher,) = self.subscribe(name, command="SSUBSCRIBE", proxy=self.polling), self.late_clients(1)
        old = self.cluster.current_owner(9)
        wait_until(lambda: old("PUBSUB", "SHARDNUMSUB", name)[1] == 1, 30, "the subscription on the primary")
        new = self.other_primary(old)
        self.addCleanup(self.polling.proc.send_signal, signal.SIGCONT)
        with self.stalled_bus(new):
            self.polling.proc.send_signal(signal.SIGSTOP)
            self.migrate(9, manually=True)
            before = old.calls("publish") + new.calls("spublish")
            publisher.cmd("SPUBLISH", name, "m")
            wait_until(lambda: old.calls("publish") + new.calls("spublish") > before, 30, "the message or a marker")
            self.polling.proc.send_signal(signal.SIGCONT)
            wait_until(lambda: new("PUBSUB", "SHARDNUMSUB", name)[1] == 1, 30, "the subscription to move")
        self.assertEqual(publisher.read(), 1)
        self.assertEqual(c.read(20), [b"smessage", name.encode(), b"m"])


class Modes(HandoverBase):
    """The proxies take 'channels-spread' from the metadata service, as in a cluster that Keyway has created."""

    def setUp(self):
        super().setUp()
        self.directives = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1}
        self.name = self.cluster.key(1, self._testMethodName)  # not in the first lane

    def set_mode(self, value):
        c = self.client()
        c.ok("KEYWAY", "CONFIG", "SET", "channels-spread", value)
        wait_until(lambda: c("CONFIG", "GET", "channels-spread")[1] == value.encode(), 30, "the setting")

    def test_change_at_run_time(self):
        self.set_mode("no")
        p, name = self.client(), self.name
        self.assertError(p("CONFIG", "SET", "channels-spread", "yes"), "ERR CONFIG SET failed")
        plain, special = (self.subscribe(channel, command="SUBSCRIBE", proxy=self.proxy) for channel in (name, "__special"))
        self.set_mode("yes")
        self.assertEqual(plain.read_until_close(), b"")
        self.assertEqual((p("PUBLISH", "__special", "m"), special.read()[2]), (1, b"m"))
        c, direct = self.subscribe(name, command="SUBSCRIBE", proxy=self.proxy), self.enterContext(self.cluster.primary_of(0).client())
        direct("SUBSCRIBE", name)
        self.assertEqual((p("PUBLISH", name, "spread"), c.read()[2]), (1, b"spread"))
        self.set_mode("no")
        p.ok("PUBLISH", name, "broadcast")
        self.assertEqual([c.read()[2], direct.read()[2]], [b"broadcast"] * 2)
        wait_until(lambda: p("PUBLISH", name, "m") == 2, 30, "the subscription to move")

    def test_all_spreads_the_channels_of_one_prefix(self):
        names, p = ["room:%d" % i for i in range(20)], self.client()
        for mode, shards in (("yes", 1), ("all", 2), ("yes", 1)):
            self.set_mode(mode)
            if mode == "all":
                self.assertEqual([c.read_until_close() for c in subscribers], [b""] * 2)
            subscribers = [self.subscribe(*names, command="SUBSCRIBE", proxy=self.proxy), self.subscribe("room:*", command="PSUBSCRIBE", proxy=self.proxy)]
            before = [node.calls("kw.lane") for node in self.cluster.nodes]
            self.assertEqual([p("PUBLISH", name, name) for name in names], [2] * len(names))
            for c in subscribers:
                self.assertEqual(sorted(c.read(20)[-1].decode() for _ in names), sorted(names))
            self.assertEqual(sum(node.calls("kw.lane") > calls for node, calls in zip(self.cluster.nodes, before)), shards)

    def assert_exchanges_messages(self, other, name):
        with contextlib.ExitStack() as stack:
            subscribers = [stack.enter_context(self.subscribe(topic, command=command, proxy=proxy)) for proxy in (self.proxy, other)
                           for command, topic in (("SUBSCRIBE", name), ("PSUBSCRIBE", name[0] + "*" + name[-3:]))]
            for proxy in (self.proxy, other):
                stack.enter_context(proxy.client()).ok("PUBLISH", name, proxy.port)
                self.assertEqual([int(c.read(20)[-1]) for c in subscribers], [proxy.port] * 4)

    @pytest.mark.core
    @pytest.mark.long
    def test_one_lane_keeps_all_channels_in_order(self):
        self.set_mode("one")
        names = [b"myapp-request#/#", b"myapp#/#room#", b"user.created", b"order.created", self.name.encode()]
        other = self.start_proxy(self.directives)
        subscribers = [self.subscribe(*map(bytes.decode, names), command="SUBSCRIBE", proxy=self.proxy),
                       self.subscribe("*", command="PSUBSCRIBE", proxy=other)]
        sent = [[names[i % len(names)], b"%d" % i] for i in range(500)]
        broadcasts = sum(node.calls("publish") for node in self.cluster.nodes)
        self.assertEqual(self.client().pipeline([("PUBLISH", *message) for message in sent]), [2] * len(sent))
        for c in subscribers:
            self.assertEqual([c.read(20)[-2:] for _ in sent], sent)
        self.assertEqual(sum(node.calls("publish") for node in self.cluster.nodes), broadcasts)

    @pytest.mark.core
    @pytest.mark.long
    def test_proxy_without_meta_nodes_does_not_start(self):
        proxy = harness.Proxy(self.cluster, wait=False)
        self.addCleanup(proxy.kill)
        self.assertEqual(proxy.wait(), 1)
        self.assertIn("this proxy has no 'meta-nodes'", proxy.log())

    def test_proxy_without_access_to_the_service_loses_nothing(self):
        def wait_until_reported(mode):
            wait_until(lambda: all(n.info("keyway").get("keyway_channels_spread") == mode for n in self.cluster.nodes), 30, "the nodes")

        for mode in ("all", "one", "yes"):
            self.set_mode(mode)
            wait_until_reported(mode)
            other = self.start_proxy({"workers": 1, **harness.unreachable_service()})
            self.assert_exchanges_messages(other, "room:" + mode)
        self.set_mode("no")
        self.assert_exchanges_messages(other, "room:no")
        self.meta.leader().keyway("CONFIG", "DEL", "channels-spread")
        wait_until_reported(None)

    def test_proxy_does_not_spread_alone(self):
        self.meta.leader().keyway("CONFIG", "DEL", "channels-spread")
        proxy = harness.Proxy(None, {**self.directives, "channels-spread": "yes"}, wait=False)
        self.addCleanup(proxy.kill)
        self.assertEqual(proxy.proc.wait(20 * harness.TIME_SCALE), 1)
        self.assertIn("channels-spread", proxy.log())

    def test_two_spreading_proxies(self):
        self.set_mode("yes")
        name, other, key = self.name, self.start_proxy(self.directives), self.cluster.key(0)
        subscribers = [self.subscribe(topic, command=command, proxy=proxy) for proxy in (self.proxy, other, other)
                       for command, topic in (("SUBSCRIBE", name), ("PSUBSCRIBE", name + "*"))]
        p = self.enterContext(other.client())
        p.ok("CONFIG", "SET", "notify-keyspace-events", "K$")
        self.addCleanup(self.client(), "CONFIG", "SET", "notify-keyspace-events", "")
        events = self.subscribe("__keyspace@3__:*", command="PSUBSCRIBE", proxy=self.proxy)
        p.ok("ACL", "SETUSER", "guest", "on", ">secret", "+@all", "~*", "&" + name)
        p.ok("AUTH", "guest", "secret")
        self.assertError(p("PUBLISH", "closed", "m"), "NOPERM")

        def assert_delivered(reply, expected, message):
            self.assertEqual((reply, [c.read(20)[-1] for c in subscribers]), (expected, [message] * 6))

        for database in (0, 3):
            p.ok("SELECT", database)
            broadcasts = sum(node.calls("publish") for node in self.cluster.nodes)
            assert_delivered(p("PUBLISH", name, "plain"), 6, b"plain")
            self.assertEqual(sum(node.calls("publish") for node in self.cluster.nodes), broadcasts)
            assert_delivered(p.pipeline([("MULTI",), ("PUBLISH", name, "alone"), ("EXEC",)])[2], [6], b"alone")
            stored, count = p.pipeline([("MULTI",), ("SET", key, 1), ("PUBLISH", name, "multi"), ("EXEC",)])[3]
            self.assertIn(count, (4, 6))  # on another shard than the channel's, only this proxy's subscribers count
            assert_delivered(stored, b"OK", b"multi")
            assert_delivered(p("EVAL", "redis.call('PUBLISH', ARGV[1], 'script') return 1", 1, key, name), 1, b"script")
        self.assertEqual(p("PUBSUB", "NUMSUB", name)[1], 3)
        self.assertEqual(events.read(20)[2:], [b"__keyspace@3__:" + key.encode(), b"set"])


class Crash(HandoverBase):
    DIRECTIVES = {"channels-spread": "one"}

    def test_first_message_after_the_failover_arrives(self):
        """A subscriber that the crash has closed subscribes again at once."""
        other = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(other.stop)
        name, publisher = self.cluster.key(0, "crash"), self.client()
        for subscribe, command in [("SUBSCRIBE", "PUBLISH"), ("SSUBSCRIBE", "SPUBLISH")] * 4:
            self.meta.wait_in_sync()
            primary, subscriber = self.cluster.current_owner(0), self.subscribe(name, command=subscribe, proxy=other)
            primary.kill()
            self.assertEqual(subscriber.read_until_close(), b"")
            with self.subscribe(name, command=subscribe, proxy=other) as subscriber:
                self.assertEqual(publisher(command, name, "first"), 1)
                self.assertEqual(subscriber.read(20)[2], b"first")
            primary.start()
            wait_until(lambda: primary("ROLE")[0] == b"slave", 30, "the old primary to rejoin")


class Removal(HandoverBase):
    def test_old_node_is_removed_right_after_failover(self):
        def replace():
            old = self.fail_over()
            argv = [harness.bin_path("keyway-cli"), "node", "remove", old.addr, "--yes", "--meta", self.meta.leader().addr]
            env = {**os.environ, "KEYWAY_META_SECRET": SECRET}
            removal = harness.Worker(lambda: subprocess.run(argv, env=env, check=True, timeout=60, capture_output=True))
            # Like a proxy that has no subscribers and learns of the failover a second after the others.
            with self.cluster.primary_of(1).client() as subscriber, old.client() as publisher:
                subscriber.ok("SUBSCRIBE", "late")
                end = time.monotonic() + 1
                while time.monotonic() < end:
                    if publisher("PUBSUB", "CHANNELS"):
                        end = time.monotonic() + 1
                    publisher.ok("PUBLISH", "late", "m")
                    self.assertEqual(subscriber.read(20)[2], b"m")
            removal.finish()
            return old

        self.assert_lossless(0, replace, shard=False)


@pytest.mark.core
@pytest.mark.long
class SpreadHandover(HandoverBase):
    DIRECTIVES = {"channels-spread": "yes"}
    SLOT = 256  # of the second lane

    def test_no_message_is_lost(self):
        """Both proxies publish plain messages and have subscribers to the channel and a pattern. A script uses the bus."""
        name = next(t for t in ("lane{%d}" % i for i in range(10**6)) if harness.slot_of(t) // 256 == self.SLOT // 256)
        script = ("EVAL", "redis.call('publish', ARGV[1], ARGV[2]) return 4", 1, self.cluster.key(1))
        proxies, stop = (self.proxy, self.polling), threading.Event()
        subscribers = [self.subscribe(topic, command=command, proxy=proxy)
                       for proxy in proxies for command, topic in (("SUBSCRIBE", name), ("PSUBSCRIBE", "lane*"))]
        counts = [[], [], []]

        def publish(number, proxy, command):
            sent = counts[number]
            with proxy.client() as c:
                while not stop.wait(0.002):
                    sent += c.pipeline([(*command, name, "%d %d" % (number, len(sent) + i)) for i in range(4)])

        def wait_for_messages():
            goals = [len(sent) + 20 for sent in counts]
            wait_until(lambda: all(len(sent) >= goal for sent, goal in zip(counts, goals)), 30, "more messages")

        self.addCleanup(stop.set)
        publishers = [harness.Worker(publish, 0, self.proxy, ("PUBLISH",)), harness.Worker(publish, 1, self.polling, ("PUBLISH",)),
                      harness.Worker(publish, 2, self.proxy, script)]
        for change in (self.fail_over, lambda: self.migrate(self.SLOT), lambda: self.migrate(self.SLOT, manually=True)):
            wait_for_messages()
            old = change()
            wait_until(lambda: old("PUBSUB", "NUMSUB", name)[1] == 0, 30, "the subscriptions to move")
        wait_for_messages()
        stop.set()
        for publisher in publishers:
            publisher.finish()
        self.assertEqual({count for sent in counts for count in sent}, {4})
        for c in subscribers:
            received = [0] * len(counts)
            for _ in range(sum(map(len, counts))):
                number, serial = map(int, c.read(20)[-1].split())
                self.assertEqual((number, serial), (number, received[number]))
                received[number] += 1


@pytest.mark.core
@pytest.mark.long
def test_only_the_scripts_of_numbered_databases_run_while_subscribers_move():
    with harness.SingleNode(module=True) as node, node.client() as c:
        for key, runs in (("{db3q}a", True), ("{dbadmin}a", False), ("{db3x}a", False)):
            reply = c.pipeline([("KW.PUBSUB", "LEAVE", "SHARD", key), ("EVAL", "return 1", 1, key)])[1]
            assert (reply == 1) == runs, (key, reply)
