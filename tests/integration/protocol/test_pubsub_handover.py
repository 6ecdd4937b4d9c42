"""Planned failovers and slot migrations lose, duplicate and reorder no pub/sub message."""

import os
import subprocess
import threading

import pytest

import harness
from harness import encode, wait_until
from meta_harness import SECRET, MetaCluster


class HandoverBase(harness.ProxyTest):
    """Planned changes under load. One proxy follows the metadata service, and the other only polls the nodes."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 1, 60000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        for name, value in cls.DIRECTIVES.items():
            cls.meta.leader().keyway("PUT", "config", name, value)
        directives = {"workers": 1, "request-timeout": 15000, **cls.DIRECTIVES}
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, **directives})
        cls.polling = harness.Proxy(cls.cluster, directives)
        cls.addClassCleanup(cls.polling.stop)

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

    def migrate(self, slot, manually=False):
        """Keyway migrates atomically if the servers can. The manual steps are those of redis-cli."""
        old = self.cluster.current_owner(slot)
        new = next(n for n in self.cluster.nodes if n is not old and n("ROLE")[0] == b"master")
        if manually:
            for node, action, peer in ((new, "IMPORTING", old), (old, "MIGRATING", new), (new, "NODE", new), (old, "NODE", new)):
                self.assertEqual(node("CLUSTER", "SETSLOT", slot, action, peer.id), b"OK")
        else:
            self.meta.wait_in_sync()
            self.meta.leader().keyway("RESHARD", "SLOTS", slot, "FROM", old.id, "TO", new.id)
            wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration")
        wait_until(lambda: all(self.cluster.owner_reported(slot, n)[0] is new for n in self.cluster.nodes), 30, "the new owner")
        return old


class Handover(HandoverBase):
    def test_cross_slot_transaction_counts_all_proxies(self):
        name, p = self.cluster.key(1, "counted"), self.client()
        for command in ("SUBSCRIBE", "SSUBSCRIBE") * 2:
            self.subscribe(name, command=command, proxy=self.polling)
        p.ok("MULTI"), p.ok("INCR", self.cluster.key(1)), p.ok("PUBLISH", name, "m"), p.ok("INCR", self.cluster.key(0)), p.ok("SPUBLISH", name, "m")
        self.assertEqual(p("EXEC"), [1, 2, 1, 2])

    def test_failover_with_shard_channels(self):
        self.assert_lossless(0, self.fail_over, self.fail_over, shard=True)

    def test_migration_with_shard_channels(self):
        self.assert_lossless(7, lambda: self.migrate(7), lambda: self.migrate(7, manually=True), shard=True)

    def test_new_owner_waits_for_a_late_announcement(self):
        """The old owner has said nothing yet. One pipeline arrives within the same read, however busy the host is."""
        slot = 9
        old = self.cluster.current_owner(slot)
        new = next(n for n in self.cluster.nodes if n is not old and n("ROLE")[0] == b"master")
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


class Removal(HandoverBase):
    def test_old_node_is_removed_right_after_failover(self):
        def replace():
            old = self.fail_over()
            argv = [harness.bin_path("keyway-cli"), "node", "remove", old.addr, "--yes", "--meta", self.meta.leader().addr]
            subprocess.run(argv, env={**os.environ, "KEYWAY_SECRET": SECRET}, check=True, timeout=60, capture_output=True)
            return old

        self.assert_lossless(0, replace, shard=False)


@pytest.mark.core
class SpreadHandover(HandoverBase):
    DIRECTIVES = {"channels-spread": "yes"}
    SLOT = 256  # of the second lane

    def test_proxy_in_other_mode_exits(self):
        for nodes, directives in ((self.cluster, {}), (None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})):
            proxy = harness.Proxy(nodes, directives, wait=False)
            self.addCleanup(proxy.kill)
            self.assertEqual(proxy.proc.wait(20 * harness.TIME_SCALE), 1)
            self.assertIn("channels-spread", proxy.log())

    def test_no_message_is_lost(self):
        """Both proxies publish plain messages and have subscribers to the channel and a pattern. A script uses the bus."""
        name = next(t for t in ("lane%d" % i for i in range(10**6)) if harness.slot_of(t) // 256 == self.SLOT // 256)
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
