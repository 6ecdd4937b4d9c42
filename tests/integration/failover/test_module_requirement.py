"""The metadata service requires the module on every node, and its tools cope with locks."""

import os
import re

import pytest

import harness
import web
from cli_harness import DEGRADED, FAILED, CliTest
from harness import Cluster, Proxy, Server, free_port, lock_hash, slot_of, wait_until
from meta_harness import SECRET, MetaCluster, pairs

FIX = "loadmodule"


def change_lock(node, *args):
    reply = node("EVAL", "redis.call('KW.ENTER') return redis.call(unpack(ARGV))", 0, *args)
    assert reply == 1, reply


def lock(node, key):
    change_lock(node, "HSET", lock_hash(key), key, "test")


def unlock(node, key):
    change_lock(node, "HDEL", lock_hash(key), key)


def is_valkey():
    return "valkey" in os.path.basename(harness.redis_server())


def marked_slots(node):
    return {int(slot) for slot in re.findall(rb"\[(\d+)->-", node("CLUSTER", "NODES"))}


def is_primary(node):
    return node.info("replication")["role"] == "master"


class ModuleTest(CliTest):
    """Each test starts its own servers."""

    @classmethod
    def setUpClass(cls):
        pass

    def start_unattached(self, primaries, replicas, **options):
        self.cluster = Cluster(primaries, replicas, node_timeout=15000, **options)
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1, {"metrics-port": free_port()})
        self.addCleanup(self.meta.close)
        return self.cluster.nodes

    def start(self, primaries, replicas):
        nodes = self.start_unattached(primaries, replicas)
        self.assertSuccess(self.attach(), "Attached")
        return nodes

    def start_proxy(self):
        proxy = Proxy(self.cluster.addresses(), {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(proxy.stop)
        return proxy

    def wait_proxy(self, proxy, state):
        wait_until(lambda: proxy.info("metadata")["meta_cross_slot_writes"] == state, 30, "cross-slot writes to be " + state)

    def wait_warning(self, text):
        wait_until(lambda: any(text in warning for warning in self.status()["warnings"]), 30, "a warning: " + text)

    def wait_synced(self, replica):
        wait_until(lambda: replica.info("replication").get("master_link_status") == "up", 30, "the replica to sync")

    def metric(self, name):
        text = web.get(self.meta.nodes[0].directives["metrics-port"], "/metrics", "default:" + SECRET).text
        return next(float(line.split()[1]) for line in text.splitlines() if line.startswith(name + " "))

    def reshard(self, slot, source, target):
        with self.meta.raw() as client:
            return client("KEYWAY", "RESHARD", "SLOTS", slot, "FROM", source.addr, "TO", target.addr)


class Requirement(ModuleTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_attach_requires_it_and_enables_cross_slot_writes(self):
        first, second = self.start_unattached(2, 0, module=False)
        proxy = self.start_proxy()
        self.wait_proxy(proxy, "disabled")
        self.assertIn('"no-module"', self.cli("doctor", first.addr, "--json", meta=False).stdout)
        for node in (first, second):
            result = self.attach()
            self.assertExit(result, FAILED, "has not loaded the Keyway module", FIX)
            self.assertEqual(len(result.stdout.splitlines()), 1, result.stdout)
            self.assertEqual(self.meta.leader().keyway("NODES"), [])
            node.restart(module=True)
            self.cluster.wait_ok()

        self.assertSuccess(self.attach(), "Attached")
        self.wait_proxy(proxy, "enabled")
        self.assertNotIn("module", self.cli("doctor", "--json").stdout)
        self.wait_proxy(self.start_proxy(), "enabled")

        self.assertSuccess(self.cli("detach", "--yes"))
        self.wait_proxy(proxy, "disabled")
        self.cluster.wait_ok()
        self.assertSuccess(self.attach(), "Attached")
        self.wait_proxy(proxy, "enabled")

        first.restart(module=False)
        self.meta.nodes[0].restart()
        self.wait_warning(first.addr + " has not loaded the Keyway module")
        self.wait_proxy(proxy, "enabled")

    def test_a_replica_without_the_module_is_promoted_only_by_force(self):
        primary, replica = self.start(1, 1)
        replica.restart(module=False)
        self.wait_synced(replica)
        self.wait_warning(replica.addr + " has not loaded the Keyway module")
        self.assertExit(self.cli("doctor", "--json"), DEGRADED, '"module-missing"', FIX)
        self.assertEqual(self.metric("keyway_meta_redis_nodes_without_module"), 1)
        self.assertExit(self.cli("failover", primary.addr), FAILED, "have not loaded the Keyway module", FIX)

        primary.kill()
        self.wait_warning("Failover is blocked for %s: its replicas have not loaded the Keyway module" % primary.addr)
        self.assertFalse(is_primary(replica))
        self.assertSuccess(self.cli("failover", primary.addr, "--force"))
        self.assertTrue(is_primary(replica))

    @pytest.mark.core
    def test_no_slot_migrates_from_a_node_without_the_module(self):
        source, target = self.start(2, 0)
        source.restart(module=False)
        wait_until(lambda: self.metric("keyway_meta_redis_nodes_without_module") == 1, 30, "the node to be checked")
        self.assertRegex(self.reshard(0, source, target).text, "cannot migrate slots from %s.*%s" % (source.addr, FIX))
        self.assertEqual((self.meta.leader().keyway("OPS"), marked_slots(source)), ([], set()))

    def test_a_node_without_the_module_gets_no_slots(self):
        source, _ = self.start(2, 0)
        with Server(cluster=True, module=False) as fresh:
            self.assertExit(self.cli("node", "add", fresh.addr, "--replica-of", source.addr), FAILED, FIX)
            self.assertExit(self.cli("shard", "add", fresh.addr), FAILED, FIX)
            self.assertEqual(len(fresh("CLUSTER", "NODES").splitlines()), 1)

            self.assertSuccess(self.cli("shard", "add", fresh.restart(module=True).addr, "--empty"))
            fresh.restart(module=False)
            wait_until(lambda: self.metric("keyway_meta_redis_nodes_without_module") == 1, 30, "the node to be checked")
            self.assertIn(FIX, self.reshard(0, source, fresh).text)


class Locks(ModuleTest):
    def test_a_migration_waits_for_locks(self):
        source, target = self.start(2, 1)[:2]
        keys = [self.cluster.key(0, "k", n) for n in range(2)]
        slots = [slot_of(key) for key in keys]
        for key in keys:
            source("SET", key, "value")
        lock(source, keys[1])
        self.assertEqual(self.reshard("%d,%d" % tuple(sorted(slots)), source, target), b"OK")

        def owners():
            return [target("CLUSTER", "COUNTKEYSINSLOT", slot) for slot in slots]

        def waits():
            return any("holds a lock" in pairs(op)["detail"] for op in self.meta.leader().keyway("OPS"))

        wait_until(waits, 30, "the migration to wait")
        self.assertNotIn(b"->-", source("CLUSTER", "NODES"), "no slot of the window is marked")
        self.assertEqual(owners(), [0, 0])
        unlock(source, keys[1])
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 30, "the migration to finish")
        self.assertEqual([target("GET", key) for key in keys], [b"value"] * 2)
        self.assertEqual((source("DBSIZE"), target("DBSIZE")), (0, 2))

    def start_with_window(self):
        """Sets up a key-by-key migration. Returns the source, the target and a key in each of three source slots."""
        source, target = self.start(2, 1)[:2]
        keys = [self.cluster.key(0, "k", n) for n in range(3)]
        for key in keys:
            source("SET", key, "value")
        return source, target, keys

    def finish_window(self, source, target, keys):
        unlock(source, keys[0])
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 30, "the migration to finish")
        self.assertEqual([target("GET", key) for key in keys], [b"value"] * len(keys))
        self.assertEqual(source("DBSIZE"), 0)

    def test_a_migration_unmarks_the_slots_that_a_lock_holder_may_need(self):
        """Valkey leaves a window in this state if a lock is taken while SETSLOT waits for the replicas."""
        source, target, keys = self.start_with_window()
        slots, target_id = [slot_of(key) for key in keys], target("CLUSTER", "MYID")
        for slot in slots[1:]:
            source("CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
        if is_valkey():
            replica = self.cluster.replicas_of(source)[0]
            replica.freeze()
            with source.client() as client:
                client.cmd("CLUSTER", "SETSLOT", slots[0], "MIGRATING", target_id, "TIMEOUT", 60000)
                wait_until(lambda: int(source.info("clients")["blocked_clients"]), what="SETSLOT to wait for the replica")
                lock(source, keys[0])
                replica.thaw()
                client.read()
        else:
            lock(source, keys[0])
            source("EVAL", "redis.call('KW.ENTER') return redis.call('CLUSTER', 'SETSLOT', ARGV[1], 'MIGRATING', ARGV[2])", 0, slots[0], target_id)
        self.assertEqual(marked_slots(source), set(slots))

        self.assertEqual(self.reshard(",".join(map(str, sorted(slots))), source, target), b"OK")
        wait_until(lambda: not marked_slots(source), 30, "the slots to be unmarked")
        self.assertNotIn(b"-<-", target("CLUSTER", "NODES"), "a client could have created a key that is now hidden")
        self.finish_window(source, target, keys)

    def test_a_migration_does_not_unmark_a_slot_that_another_tool_has_left_with_keys_on_the_target(self):
        source, target, keys = self.start_with_window()
        slots, created = [slot_of(key) for key in keys], keys[2] + "created"
        for slot in slots[1:]:
            source("CLUSTER", "SETSLOT", slot, "MIGRATING", target("CLUSTER", "MYID"))
        with target.client() as client:
            client.ok("CLUSTER", "SETSLOT", slots[2], "IMPORTING", source("CLUSTER", "MYID"))
            client.ok("ASKING")
            client.ok("SET", created, "value")
        lock(source, keys[0])
        self.assertEqual(self.reshard(",".join(map(str, sorted(slots))), source, target), b"OK")
        wait_until(lambda: marked_slots(source) == {slots[2]}, 30, "the slots without keys on the target to be unmarked")
        self.finish_window(source, target, [*keys, created])

    def test_a_promoted_source_with_a_lock_leaves_the_window_unmarked(self):
        source, target, keys = self.start_with_window()
        replica = self.cluster.replicas_of(source)[0]
        lock(source, keys[0])
        wait_until(lambda: replica("DBSIZE") == len(keys) + 1, 30, "the lock to be replicated")
        self.assertEqual(self.reshard(",".join(map(str, sorted(map(slot_of, keys)))), source, target), b"OK")
        wait_until(lambda: any("holds a lock" in pairs(op)["detail"] for op in self.meta.leader().keyway("OPS")), 30, "the migration to wait")
        source.kill()
        wait_until(lambda: is_primary(replica), 30, "the replica to be promoted")
        self.assertEqual(marked_slots(replica), set())
        self.finish_window(replica, target, keys)

    def test_tools_tolerate_locked_keys(self):
        (node,) = self.start(1, 0)
        node("SET", "held", "value")
        node("SET", "free", "value")
        # The script probes use the first or the last slot of a node.
        for key in ("held", *(next(key for key in map(str, range(10**6)) if slot_of(key) == slot) for slot in (0, 16383))):
            lock(node, key)
        report = self.cli("doctor", "--json").stdout
        self.assertNotIn("scripts-rejected", report)
        node("CONFIG", "SET", "maxmemory-policy", "volatile-lfu")
        scanned = self.cli("hotkeys", "--lfu").stdout
        self.assertIn("free", scanned)
        self.assertNotIn("keyway:{", report + scanned)
        self.assertSuccess(self.cli("snapshot"))

        destination = Cluster(1)
        self.addCleanup(destination.stop)
        proxy = Proxy(destination.addresses())
        self.addCleanup(proxy.stop)
        args = ("import", node.url, "--cluster", "--proxy", "127.0.0.1:%d" % proxy.port, "--no-follow")
        importer = harness.Worker(lambda: self.cli(*args, meta=False))
        wait_until(lambda: destination.nodes[0]("EXISTS", "free"), 30, "the import to copy the unlocked key")
        unlock(node, "held")
        self.assertSuccess(importer.finish(), "All keys have been copied")
        self.assertEqual(sorted(destination.nodes[0]("KEYS", "*")), [b"free", b"held"])
