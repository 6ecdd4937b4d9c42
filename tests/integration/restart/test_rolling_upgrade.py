"""
Upgrades a cluster from the previous release under load, and rolls it back. KEYWAY_PREVIOUS_BIN_DIR names a directory with that release's
keyway-proxy, keyway-meta, keyway-cli and keyway.so. No client may get an error, lose its connection or miss a message.
"""

import contextlib
import functools
import itertools
import os
import random
import signal
import threading
import time
import unittest
import unittest.mock

import pytest

import harness
import restart_harness
from application_workloads import BUCKET, EXPIRY_MS, WINDOW
from harness import slot_of, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster

PREVIOUS = harness.PREVIOUS_BIN_DIR
CURRENT = os.path.dirname(os.path.abspath(harness.bin_path("keyway-proxy")))
SHARDS = 3
ROUNDS = 20  # of each client, after each step

CAPPED = "redis.call('LPUSH', KEYS[2], 1) redis.call('LTRIM', KEYS[2], 0, 2) return redis.call('INCR', KEYS[1])"


@pytest.mark.previous_release
class UpgradeTest(unittest.TestCase):
    TEST_TIMEOUT = 1800  # The clients compete for three slots, so each step takes a minute on a busy host.

    def setUp(self):
        with unittest.mock.patch.dict(os.environ, KEYWAY_BIN_DIR=PREVIOUS):
            self.cluster = harness.Cluster(SHARDS, 1, 60000)
            self.addCleanup(self.cluster.stop)
            self.meta = self.enterContext(MetaCluster(3, LONG_TIMEOUTS))
        self.meta.attach(self.cluster)
        self.meta.leader().keyway("PUT", "config", "channels-spread", "yes")
        self.proxies = [self.start_previous_proxy() for _ in range(2)]
        with self.proxies[0].client() as c:
            for key in self.keys("large"):  # so that the slots stay on different shards
                c.ok("SETRANGE", key, 600000, "x")
            clients = self.prepare(c)
        self.stop, self.rounds, self.workers = threading.Event(), {}, []
        self.last_keys = {}
        self.addCleanup(self.stop_load)
        for client, proxy in itertools.product(clients, self.proxies):
            self.rounds[client, proxy] = 0
            self.workers.append(harness.Worker(self.run_client, client, proxy))
        self.wait_for_load()

    def start_previous_proxy(self):
        program = os.path.join(harness.temp_dir("installed"), "keyway-proxy")
        os.symlink(os.path.join(PREVIOUS, "keyway-proxy"), program)
        directives = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1, "request-timeout": 30000}
        proxy = harness.Proxy(None, directives, program=program)
        self.addCleanup(proxy.stop)
        wait_until(lambda: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")
        return proxy

    def keys(self, name):
        return [self.cluster.key(shard, name) for shard in range(SHARDS)]

    def prepare(self, c):
        """Runs on the previous release, and returns the clients."""
        for key in self.keys("watched"):
            c.ok("SET", key, 0, "PXAT", EXPIRY_MS)
        self.token = c.ok("LOCK", "ACQUIRE", "job", "OWNER", "me", "PX", 3600000)
        return self.watch, self.window, self.bucket, self.pipelines, self.fenced, self.publish, self.users

    # ---- the clients, which yield whether a round has succeeded

    def watch(self, c, _):
        keys = self.keys("watched")
        while True:
            began = time.monotonic()
            c.ok("WATCH", *keys)
            value = int(c.ok("GET", keys[0]))
            commands = [(name, key) for key in keys for name in ("INCR", "PEXPIRETIME")]
            reply = c.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]
            self.assertIn(reply, (None, [value + 1, EXPIRY_MS] * SHARDS))
            yield reply is not None
            if reply is not None:
                self.stop.wait(random.uniform(0, 4) * (time.monotonic() - began))  # otherwise, one client could always win

    def window(self, c, _):
        while True:
            self.assertEqual(c("EVAL", WINDOW, SHARDS, *self.keys("window")), 1, "a counter has lost its TTL")
            yield True

    def bucket(self, c, proxy):
        for count in itertools.count(1):
            self.assertEqual(c("EVAL", BUCKET, 0, *self.keys("bucket%d" % proxy.port)), [count] * SHARDS)
            yield True

    def pipelines(self, c, proxy):
        """These calls are merged or bundled."""
        keys = self.keys("pipelined%d" % proxy.port)
        for first in itertools.count(1, 16):
            calls = [("EVAL", CAPPED, 2, keys[0], queue) for queue in (keys[1], keys[0] + "queue") for _ in range(8)]
            self.assertEqual(c.pipeline(calls), list(range(first, first + 16)))
            yield True

    def fenced(self, c, proxy):
        """Both proxies use the same fencing record."""
        key = self.keys("fenced%d" % proxy.port)[0]
        for first in itertools.count(1, 5):
            self.assertEqual(c.pipeline([("FENCED", "job", self.token, "INCR", key)] * 5), list(range(first, first + 5)))
            yield True

    def publish(self, c, proxy):
        channels = [b"%s:%d" % (prefix, proxy.port) for prefix in (b"a", b"b", b"c")]
        (other,) = set(self.proxies) - {proxy}
        with other.client() as subscriber:
            subscriber.pipeline([("SUBSCRIBE", channel) for channel in channels])
            for number, channel in enumerate(itertools.cycle(channels)):
                c.ok("PUBLISH", channel, number)
                self.assertEqual(subscriber.read(), [b"message", channel, b"%d" % number])
                yield True

    def users(self, c, proxy):
        """Each version of the proxy changes users, and must see the changes of the other."""
        name = "user%d" % proxy.port
        (other,) = set(self.proxies) - {proxy}
        with other.client() as observer:
            for number in itertools.count():
                c.ok("ACL", "SETUSER", name, "on", "resetkeys", "~%d" % number, "+get")
                wait_until(lambda: observer("ACL", "DRYRUN", name, "GET", number) == b"OK", 60, "the other proxy to have the change")
                self.last_keys[name] = number
                yield True

    def run_client(self, client, proxy):
        with proxy.client(timeout=60) as c:
            for has_succeeded in client(c, proxy):
                self.rounds[client, proxy] += has_succeeded
                if self.stop.wait(0.01):
                    return

    def wait_for_load(self):
        before = dict(self.rounds)

        def has_failed():
            return not all(worker.is_alive() for worker in self.workers)

        for (client, proxy), rounds in before.items():
            wait_until(lambda: has_failed() or self.rounds[client, proxy] >= rounds + ROUNDS, 90, "progress of the client " + client.__name__)
        if has_failed():
            self.stop_load()

    def stop_load(self):
        self.stop.set()
        for worker in self.workers:
            worker.finish()

    # ---- the steps

    def install_metadata_nodes(self, programs):
        """The leader goes last, as in the guide, because a transfer of leadership between two nodes of 0.2 can time out."""
        for node in (*self.meta.followers(), self.meta.leader()):
            node.terminate()
            node.program = os.path.join(programs, "keyway-meta")
            node.start()
            self.meta.followers()
            self.wait_for_load()

    def restart_replica(self, node, programs):
        node.kill(signal.SIGTERM)
        with unittest.mock.patch.dict(os.environ, KEYWAY_BIN_DIR=programs):
            node.start()
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == SHARDS, 60, "the replica to reconnect")
        self.meta.wait_in_sync()

    def fail_over(self, primary):
        wait_until(lambda: self.meta.leader().keyway("FAILOVER", primary.addr), 60, "a planned failover")

    def install_modules(self, programs):
        for shard in range(SHARDS):
            self.migrate(shard)
            primary = self.cluster.primary_of(shard)
            self.restart_replica(*self.cluster.replicas_of(primary, at=primary), programs)
            self.fail_over(primary)
            self.wait_for_load()
            self.restart_replica(primary, programs)

    def migrate(self, shard):
        """Moves the shard's busy slot to the previous shard, which may have another version, and back."""
        nodes = [self.cluster.primary_of(shard), self.cluster.primary_of((shard - 1) % SHARDS)]
        for source, target in (nodes, reversed(nodes)):
            request = ("RESHARD", "SLOTS", slot_of(self.cluster.key(shard)), "FROM", source.id, "TO", target.id)
            wait_until(lambda: self.meta.leader().keyway(*request), 30, "the migration to start")
            wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration to finish")

    def install_proxies(self, programs):
        program = os.path.join(programs, "keyway-proxy")
        for proxy in self.proxies:
            os.remove(proxy.argv[0])
            os.symlink(program, proxy.argv[0])
            restart_harness.upgrade(proxy).wait(60)
            self.assertTrue(os.path.samefile("/proc/%d/exe" % proxy.pid, program))
            self.wait_for_load()

    def upgrade(self):
        self.install_metadata_nodes(CURRENT)
        self.install_modules(CURRENT)
        self.install_proxies(CURRENT)
        for proxy in self.proxies:
            wait_until(lambda new=proxy: (new.info()["durable"], new.info()["shards_protected"]) == ("auto", str(SHARDS)), 60, "the new default")
        self.assertEqual(self.meta.leader().status()["format_level"], 1)


class RollingUpgrade(UpgradeTest):
    def take_snapshots(self):
        """Large changes of the users make every node take a snapshot, and leave entries after it."""
        before = {node: node.info()["snapshot_index"] for node in self.meta.nodes}
        with self.proxies[0].client() as c:
            c.ok("ACL", "SETUSER", "large", "~" + "k" * 500000)
            wait_until(lambda: c.ok("ACL", "SETUSER", "large") and all(node.info()["snapshot_index"] != before[node] for node in before), 300, "the snapshots")
            c.ok("ACL", "DELUSER", "large")

    def check_commits(self):
        self.stop_load()
        commits = sum(self.rounds[self.watch, proxy] for proxy in self.proxies)
        with self.proxies[0].client() as c:
            self.assertEqual(c("MGET", *self.keys("watched")), [b"%d" % commits] * SHARDS)
            for name, key in self.last_keys.items():
                self.assertEqual(c("ACL", "DRYRUN", name, "GET", key), b"OK")
        print("%d rounds, of which %d were transactions with WATCH" % (sum(self.rounds.values()), commits))

    def test_upgrade_and_finalize(self):
        self.upgrade()
        self.assertEqual(self.meta.leader().keyway("META", "FINALIZE"), 2)
        self.wait_for_load()
        self.install_proxies(PREVIOUS)  # Only the metadata nodes read format level 2.
        self.check_commits()

        node = self.meta.followers()[0]
        node.terminate()
        node.program = os.path.join(PREVIOUS, "keyway-meta")
        node.start(wait=False)
        self.assertNotEqual(node.wait_exit(60), 0)
        self.assertIn("requires Keyway 0.3.0 or later", node.log())

    def set_and_delete_durable(self):
        """Each proxy then restores its default, which it must not pass on to the other version."""
        with self.proxies[0].client() as c, self.proxies[1].client() as other:
            c.ok("KEYWAY", "CONFIG", "SET", "durable", "in-sync")
            wait_until(lambda: all(b"in-sync" in each("CONFIG", "GET", "durable") for each in (c, other)), 60, "the setting")
            c.ok("KEYWAY", "CONFIG", "DEL", "durable")
            wait_until(lambda: all(b"in-sync" not in each("CONFIG", "GET", "durable") for each in (c, other)), 60, "the default")

    def test_upgrade_and_roll_back(self):
        self.set_and_delete_durable()
        self.upgrade()
        self.set_and_delete_durable()
        self.take_snapshots()
        backup = self.meta.leader().keyway("BACKUP")
        self.install_proxies(PREVIOUS)
        self.install_modules(PREVIOUS)
        self.install_metadata_nodes(PREVIOUS)
        self.check_commits()

        with unittest.mock.patch.dict(os.environ, KEYWAY_BIN_DIR=PREVIOUS), MetaCluster(1, LONG_TIMEOUTS) as meta:
            meta.leader().keyway("RESTORE", backup, "MERGE")
            for name in self.last_keys:
                self.assertIn(b"user %s " % name.encode(), meta.leader().keyway("GET", "users", "of-all-proxies"))


class GuaranteeTest(UpgradeTest):
    """What an operator has set in the previous release must hold at every moment of the upgrade and of its rollback.

    Each probe pauses some nodes, so that a proxy without the guarantee would give itself away. It first has to find that fault on the
    previous release, before anything is set. The writer and the reader use different proxies, and therefore both versions in turn.
    """

    PAUSE_MS = 100
    USER = ("on", ">secret", "~*", "+@all")
    SETTINGS = ()  # commands
    PROBES = ()  # the method, the user and the prefix of the keys

    def prepare(self, c):
        self.turn = threading.Lock()  # The probes take turns, because one's pause would hide another's fault.
        self.are_replicas_in_sync = threading.Lock()
        self.numbers = itertools.count(1)
        with self.proxies[1].client() as reader:
            for probe in (self.is_ordered, self.is_atomic, self.is_durable):
                wait_until(lambda probe=probe: not probe(c, reader, "control"), 60, probe.__name__ + " to fail without a guarantee")
        for command in self.SETTINGS:
            c.ok(*command)
        with self.proxies[1].client() as other:
            c.ok("ACL", "SETUSER", "last", "on")
            wait_until(lambda: b"last" in other.ok("ACL", "USERS"), 60, "the other proxy to have the settings")
        return [self.probe]

    def pause(self, nodes):
        for node in nodes:
            with contextlib.suppress(OSError, harness.ConnectionClosed):  # It may be restarting.
                node("CLIENT", "PAUSE", self.PAUSE_MS, "WRITE")

    def is_first_key_current(self, writer, reader, prefix, write, read):
        """Delays the write to the first key. A reader that sees the write to the second one must see both."""
        number, keys = next(self.numbers), [prefix + key for key in self.keys("pair")[:2]]
        self.pause([self.primaries[0]])
        commands = write(keys, number)
        writer.send(b"".join(harness.encode(*command) for command in commands))
        time.sleep(self.PAUSE_MS / 4000)
        first, second = (int(value or 0) for value in read(reader, keys))
        self.assertEqual(writer.read_n(len(commands)), [b"OK"] * len(commands))
        return first >= second

    def is_ordered(self, writer, reader, prefix):
        return self.is_first_key_current(writer, reader, prefix, lambda keys, number: [("SET", key, number) for key in keys],
                                         lambda c, keys: reversed([c.ok("GET", key) for key in reversed(keys)]))  # fmt: skip

    def is_atomic(self, writer, reader, prefix):
        return self.is_first_key_current(writer, reader, prefix, lambda keys, number: [("MSET", keys[0], number, keys[1], number)],
                                         lambda c, keys: c.ok("MGET", *keys))  # fmt: skip

    def is_durable(self, writer, _, prefix):
        """A family may store the key under another name, and in any slot."""
        name = "written-%d" % next(self.numbers)
        with self.are_replicas_in_sync:
            replicas = [node for node in self.cluster.nodes if node not in self.primaries]
            self.pause(replicas)
            writer.ok("SET", prefix + name, 1)
            return any(node("KEYS", "*" + name) for node in replicas)

    @functools.cached_property
    def primaries(self):
        return [self.cluster.primary_of(shard) for shard in range(SHARDS)]

    def probe(self, _, proxy):
        (other,) = set(self.proxies) - {proxy}
        with contextlib.ExitStack() as stack:
            clients = {
                user: [stack.enter_context(each.client(timeout=60, user=user, password="secret")) for each in (proxy, other)]
                for user in {user for _, user, _ in self.PROBES}
            }
            for name, user, prefix in itertools.cycle(self.PROBES):
                with self.turn:
                    self.assertTrue(getattr(self, name)(*clients[user], prefix), f"{name} has failed for the user {user} and the keys {prefix}*")
                yield True

    def restart_replica(self, node, programs):
        with self.are_replicas_in_sync:
            super().restart_replica(node, programs)

    def fail_over(self, primary):
        with self.are_replicas_in_sync:
            shard = self.primaries.index(primary)
            super().fail_over(primary)
            wait_until(lambda: self.cluster.primary_of(shard) is not primary and not self.meta.leader().keyway("OPS"), 60, "the new primary")
            self.primaries[shard] = self.cluster.primary_of(shard)
            wait_until(lambda: harness.replicas_online(self.cluster.nodes) == SHARDS, 60, "the old primary to become a replica")
            self.meta.wait_in_sync()

    def migrate(self, shard):
        """The other tests cover migrations between the versions."""

    def upgrade_and_roll_back(self):
        self.install_metadata_nodes(CURRENT)
        self.install_modules(CURRENT)
        self.install_proxies(CURRENT)
        self.install_proxies(PREVIOUS)
        self.install_modules(PREVIOUS)
        self.install_metadata_nodes(PREVIOUS)
        self.stop_load()


class GuaranteesOfTheCluster(GuaranteeTest):
    SETTINGS = (
        ("KEYWAY", "CONFIG", "SET", "consistency", "strict"),
        ("KEYWAY", "CONFIG", "SET", "durable", "in-sync"),
        ("ACL", "SETUSER", "app", *GuaranteeTest.USER),
        # In 0.2, these rules add nothing to the cluster's settings. They must not become a way to opt out.
        ("ACL", "SETUSER", "cache", *GuaranteeTest.USER, "durable=0", "consistency=default"),
    )
    PROBES = tuple(itertools.product(("is_ordered", "is_atomic", "is_durable"), ("app", "cache"), [""]))

    def test_upgrade_and_roll_back(self):
        self.upgrade_and_roll_back()


class GuaranteesOfUsersAndFamilies(GuaranteeTest):
    SETTINGS = (
        ("KEYWAY", "CONFIG", "SET", "durable", 0),
        ("KEYWAY", "CONFIG", "SET", "mset-atomic", "yes"),
        ("KEYWAY", "FAMILY", "SET", "jobs", "job:*", "durable", "in-sync"),
        ("ACL", "SETUSER", "app", *GuaranteeTest.USER),
        ("ACL", "SETUSER", "billing", *GuaranteeTest.USER, "consistency=strict"),
        ("ACL", "SETUSER", "worker", *GuaranteeTest.USER, "durable=in-sync"),
    )
    PROBES = (
        ("is_atomic", "app", ""),
        ("is_durable", "app", "job:"),
        ("is_ordered", "billing", ""),
        ("is_atomic", "billing", ""),
        ("is_durable", "worker", ""),
    )

    def test_upgrade_and_roll_back(self):
        self.upgrade_and_roll_back()
