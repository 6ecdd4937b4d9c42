"""The in-sync set, the primary's lease and the identity of a shard, on real servers."""

import glob
import os
import pathlib
import re
import shutil
import signal
import socket
import struct
import subprocess
import time

import pytest

import harness
from harness import ReplyError, wait_until
from meta_harness import FROZEN_IS_LOST, SECRET, MetaCluster, pairs
from stale_claims import capture_heartbeat

LEASE_S = 1.8
WRITES = 200
FILE_VERSION, FILE_EPOCH, FILE_BOOT_ID = 0, 2, -2  # words of the lease file


def edit_lease_file(node, word, reseal):
    """Changes one 64-bit word of a stopped node's lease file. With `reseal`, updates the checksum (module/lease/lease_file.c)."""
    with open(os.path.join(node.dir, "keyway-%s.lease" % node.id), "r+b") as file:
        words = [value for (value,) in struct.iter_unpack("Q", file.read())]
        words[word] ^= 2
        checksum = 0xCBF29CE484222325
        for value in words[2:]:
            checksum = (checksum ^ value) * 0x100000001B3 % 2**64
            checksum ^= checksum >> 32
        words[1] = checksum if reseal else words[1]
        file.seek(0)
        file.write(struct.pack("%dQ" % len(words), *words))


class Base(harness.ProxyTest):
    """Each test has its own cluster. Redis Cluster's failure detection is too slow to play a part."""

    PRIMARIES, REPLICAS = 2, 1
    CONFIG = {}

    @classmethod
    def setUpClass(cls):
        pass

    @classmethod
    def tearDownClass(cls):
        pass

    def setUp(self):
        self.cluster = harness.Cluster(self.PRIMARIES, self.REPLICAS, 60000, self.CONFIG)
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1, FROZEN_IS_LOST)
        self.addCleanup(self.meta.close)
        self.service = self.meta.leader()
        self.meta.attach(self.cluster)
        self.proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 20000})
        self.addCleanup(self.proxy.stop)
        self.primary, self.replica = self.cluster.nodes[0], self.cluster.nodes[self.PRIMARIES]
        self.key = self.cluster.key(0)
        self.c = self.client()
        self.write()
        self.wait_copied(self.replica, WRITES)
        self.meta.wait_in_sync()  # a replica that has stalled for a second since the attach has left the set

    def write(self):
        self.assertNoErrors(self.c.pipeline([("INCR", self.key)] * WRITES))

    def value_on(self, node):
        with node.client() as c:
            c.ok("READONLY")
            return c("GET", self.key)

    def wait_copied(self, node, count):
        wait_until(lambda: self.value_on(node) == b"%d" % count, 30, "the replica to have the writes")

    def assertWrites(self, count):
        self.assertEqual(self.c("GET", self.key), b"%d" % count)

    def lease(self, node, field=""):
        return node.info("keyway")["keyway_lease" + field]

    def wait_lease(self, node, status):
        wait_until(lambda: self.lease(node) == status, 30, "the lease to be " + status)

    def owns_slots(self, node):
        return len(next(line for line in harness.cluster_nodes_lines(node) if "myself" in line).split()) > 8

    def wait_primary(self, node):
        def recorded():
            return any(n["id"] == node.id and n["slots"] for n in map(pairs, self.service.keyway("NODES")))

        wait_until(recorded, 30, "the slot map to list the new primary")

    def wait_log(self, process, text):
        read = process.log if hasattr(process, "log") else lambda: process.log_tail(1000)
        wait_until(lambda: text in read(), 30, "the log to say: " + text)

    def promote_former_primary(self):
        """Follows the procedure in the docs."""
        with open(os.path.join(harness.REPO, "docs/operate/troubleshooting.md")) as f:
            command = re.search(r"sed -i\.bak .*?nodes\.conf", f.read(), re.S).group()
        self.primary.kill(signal.SIGTERM)
        subprocess.run(command, shell=True, check=True, cwd=self.primary.dir, env={**os.environ, "LOST": self.replica.id})
        self.primary.start()
        with self.meta.raw() as c:
            wait_until(lambda: c("KEYWAY", "FAILOVER", self.replica.id, "FORCE") == b"OK", 30, "the forced failover")

    def remove_from_set(self):
        """Leaves the replica frozen, with the first writes only."""
        self.replica.freeze()
        self.primary("CLIENT", "KILL", "TYPE", "replica")
        wait_until(lambda: not self.meta.in_sync()[self.replica.id], 30, "the replica to leave the set")
        self.write()


class Lease(Base):
    @pytest.mark.core
    @pytest.mark.long
    def test_traffic_survives_the_loss_of_the_service(self):
        self.service.kill()
        end = time.monotonic() + 2 * LEASE_S
        while time.monotonic() < end:
            self.write()
        self.assertEqual(self.lease(self.primary, "_fences"), "0")

    def test_a_primary_stops_when_it_could_be_replaced(self):
        """Neither its replica nor the service responds. The replica alone brings it back, with all of its slots."""
        slots = self.primary("CLUSTER", "SLOTS")[0][:2]
        self.service.kill()
        self.replica.freeze()
        self.wait_lease(self.primary, "expired")
        with self.primary.client() as direct:
            self.assertIsInstance(direct("INCR", self.key), ReplyError)
            self.assertError(direct("PSYNC", "?", "-1"), "LOADING")
            self.assertError(direct("SCAN", 0), "LOADING")
            self.assertIsInstance(direct("FLUSHALL"), ReplyError)
        wait_until(lambda: not self.owns_slots(self.primary), 30, "the primary to drop its slots")
        self.replica.thaw()
        self.write()
        self.assertWrites(2 * WRITES)
        self.assertEqual(self.primary("CLUSTER", "SLOTS")[0][:2], slots)

    def test_dropped_slots_are_not_lost_to_a_stale_claim(self):
        """The other primary stands in for a replaced one that still claims a slot."""
        other = self.cluster.nodes[1]

        def own_slots(node, viewer):
            return next(line for line in harness.cluster_nodes_lines(viewer) if line.startswith(node.id)).split()[8:]

        slots = own_slots(self.primary, self.primary)
        self.service.kill()
        other("KW.LEASE", "OFF")
        self.primary("CLUSTER", "BUMPEPOCH")
        self.cluster.nodes[self.PRIMARIES + 1].freeze()  # it would correct the claim
        self.replica.freeze()
        wait_until(lambda: not self.owns_slots(self.primary), 30, "the primary to drop its slots")
        other("CLUSTER", "DELSLOTS", 0)
        other("CLUSTER", "ADDSLOTS", 0)
        wait_until(lambda: "0" in own_slots(other, self.primary), 30, "the primary to accept the claim")
        self.replica.thaw()
        wait_until(lambda: self.owns_slots(self.primary), 30, "the primary to restore its slots")
        self.assertEqual(own_slots(self.primary, self.primary), slots)

    def drop_and_restore_slots(self):
        """Every node hears that the primary claims no slots. Before 7.2.4, Redis keeps a mark on them."""
        others = [node for node in self.cluster.nodes if node is not self.primary]

        def revoked():
            self.replica("KW.LEASE", "REVOKE", self.primary.id)
            return not self.owns_slots(self.primary)

        def last_pong(node):
            return int(next(line for line in harness.cluster_nodes_lines(node) if line.startswith(self.primary.id)).split()[5])

        self.service.kill()
        wait_until(revoked, 30, "the primary to drop its slots")
        dropped_ms = time.time() * 1000
        wait_until(lambda: revoked() and all(last_pong(node) > dropped_ms for node in others), 60, "a heartbeat without slots")
        wait_until(lambda: self.owns_slots(self.primary), 30, "the primary to restore its slots")
        self.service.start()
        self.meta.wait_in_sync()
        for node in others if self.primary.info("server")["redis_version"].startswith("7.0.") else []:
            self.wait_log(node, "has taken its slots back")
            wait_until(lambda: b"cluster_slots_assigned:16384" in node("CLUSTER", "INFO"), 30, "a heartbeat with slots")

    def test_a_primary_that_once_dropped_its_slots_is_replaced_and_restarts(self):
        self.drop_and_restore_slots()
        self.primary.kill()
        self.write()
        self.replica.freeze()  # so that it gets the old claim before it can correct the sender
        self.primary.start()
        wait_until(lambda: self.primary("ROLE")[0] == b"slave" or not self.owns_slots(self.primary), 30, "the first heartbeats")
        self.replica.thaw()
        self.meta.wait_in_sync(self.primary)
        self.assertEqual(self.replica("ROLE")[0], b"master")
        self.assertWrites(2 * WRITES)

    def test_a_target_keeps_a_slot_of_a_source_that_once_dropped_it(self):
        """A heartbeat of the source still claims the slot."""
        other, slot = self.cluster.nodes[1], harness.slot_of(self.key)
        self.drop_and_restore_slots()
        self.service.kill()
        heartbeat = capture_heartbeat(self.primary)
        other("CLUSTER", "SETSLOT", slot, "IMPORTING", self.primary.id)
        with other.client() as direct:
            direct.ok("ASKING")
            direct.ok("SET", self.key, "moved")
        self.primary.freeze()
        other("CLUSTER", "SETSLOT", slot, "NODE", other.id)
        with socket.create_connection((harness.HOST, other.bus_port)) as bus:
            bus.sendall(heartbeat)
            bus.recv(1)
        self.assertEqual(other("GET", self.key), b"moved")

    def test_a_replaced_primary_restarts_with_a_higher_epoch(self):
        self.primary.kill()
        self.write()
        path = os.path.join(self.primary.dir, "nodes.conf")
        with open(path) as f:
            table = re.sub(r"(myself,master\S* - \d+ \d+) \d+", r"\1 100", f.read())
        with open(path, "w") as f:
            f.write(re.sub(r"currentEpoch \d+", "currentEpoch 100", table))
        self.primary.start()
        self.meta.wait_in_sync(self.primary)
        self.assertEqual(self.replica("ROLE")[0], b"master")
        self.assertWrites(2 * WRITES)

    def test_a_replaced_primary_resumes_with_an_unheard_epoch(self):
        with self.primary.client() as direct:
            direct.send(harness.encode("CLUSTER", "BUMPEPOCH") + harness.encode("DEBUG", "SLEEP", 3))
            wait_until(lambda: "BUMP" in self.primary.log_tail() or "configEpoch set" in self.primary.log_tail(1), 10, "a new epoch")
            self.primary.freeze()
            self.wait_primary(self.replica)
            self.write()
            self.primary.thaw()
            self.meta.wait_in_sync(self.primary)
        self.assertIn("Dropping this node's slots", self.primary.log_tail(1000))
        self.assertWrites(2 * WRITES)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_replaced_source_of_a_migration_resumes_with_an_unheard_epoch(self):
        self.replace_source_with_unheard_epoch(lambda direct, commands: direct.send(commands))

    @pytest.mark.core
    @pytest.mark.long
    def test_a_replaced_source_reads_the_bus_in_the_iteration_that_stalled(self):
        def send_before_heartbeats(direct, commands):
            direct.ok("PING")
            self.primary.freeze()
            direct.send(commands)
            time.sleep(0.45)  # heartbeats queue up behind the commands, and the lease outlasts the pause
            self.primary.thaw()

        self.replace_source_with_unheard_epoch(send_before_heartbeats)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_replaced_primary_discards_the_claims_that_it_queued_before_it_stalled(self):
        """It has taken a slot of the other shard, which has not heard of that."""
        other, key = self.cluster.nodes[1], self.cluster.key(1)
        slot = harness.slot_of(key)
        self.c.ok("SET", key, "kept")
        self.make_other_epoch_highest()
        if "valkey_version" in self.primary.info("server"):  # its SETSLOT would tell the replica first
            claim = [("CLUSTER", "DELSLOTS", slot), ("CLUSTER", "ADDSLOTS", slot), ("CLUSTER", "BUMPEPOCH")]
        else:
            claim = [("CLUSTER", "SETSLOT", slot, "IMPORTING", other.id), ("CLUSTER", "SETSLOT", slot, "NODE", self.primary.id)]
        # After WAIT, the commands run at the end of an iteration, when no link is about to be written.
        self.replace_during([("WAIT", 9, 10), *claim], lambda direct, commands: direct.send(commands))
        self.assertEqual(self.c("GET", key), b"kept")

    @pytest.mark.slow
    def test_a_replaced_source_that_stalled_can_be_restarted(self):
        """The workaround in known-issues.md."""
        self.replace_source_with_unheard_epoch(lambda direct, commands: direct.send(commands), restart=True)

    def make_other_epoch_highest(self):
        other = self.cluster.nodes[1]
        wait_until(lambda: other("CLUSTER", "BUMPEPOCH").startswith(b"STILL") and self.cluster.epochs_settled(), 30, "the epochs")

    def replace_source_with_unheard_epoch(self, send, restart=False):
        """Its successor takes the same epoch. The node with the lower ID resolves that by taking the highest one."""
        if self.primary.id > self.replica.id:
            self.service.keyway("FAILOVER", self.primary.id)
            self.primary, self.replica = self.replica, self.primary
            self.meta.wait_in_sync(self.replica)
        self.make_other_epoch_highest()
        self.primary("CLUSTER", "SETSLOT", harness.slot_of(self.key), "MIGRATING", self.cluster.nodes[1].id)
        self.replace_during([("CLUSTER", "BUMPEPOCH")], send, restart)

    def replace_during(self, commands, send, restart=False):
        """The commands raise the primary's epoch. It then stalls until its successor has acknowledged writes."""
        with self.primary.client() as direct:
            bumps = self.primary.log_tail(1000).count("New configEpoch")
            send(direct, b"".join(harness.encode(*command) for command in [*commands, ("DEBUG", "SLEEP", 3)]))
            wait_until(lambda: self.primary.log_tail(1000).count("New configEpoch") > bumps, 10, "a new epoch")
            self.primary.freeze()
            self.wait_primary(self.replica)
            self.write()
            if restart:
                self.primary.restart()
            else:
                self.primary.thaw()
            self.meta.wait_in_sync(self.primary)
        self.assertWrites(2 * WRITES)

    def test_a_demoted_primary_receives_its_own_earlier_message(self):
        """A node that restarts at another node's former address sends its messages for that node to itself."""
        message = capture_heartbeat(self.primary)
        self.service.keyway("FAILOVER", self.primary.id)
        with socket.create_connection((harness.HOST, self.primary.bus_port)) as bus:
            bus.sendall(message)
            bus.recv(1)
        wait_until(lambda: b"myself,slave" in self.primary("CLUSTER", "NODES"), 30, "the node to list itself as a replica")
        self.write()
        self.wait_copied(self.primary, 2 * WRITES)

    def test_long_commands_cause_no_fence(self):
        """No leader helps. A script keeps the cluster bus open, and a stall is followed by a short pause."""
        script = "local start = redis.call('TIME') repeat until redis.call('TIME')[1] - start[1] > 3 return redis.call('INCR', KEYS[1])"
        self.service.kill()
        with self.primary.client() as direct:
            self.assertEqual(direct("EVAL", script, 1, self.key), WRITES + 1)
            direct.ok("DEBUG", "SLEEP", LEASE_S + 0.5)
            self.assertEqual(direct("INCR", self.key), WRITES + 2)
        self.assertEqual(self.lease(self.primary, "_fences"), "0")

    def test_turning_it_off(self):
        self.service.keyway("DETACH")
        for node in self.cluster.nodes:
            self.wait_lease(node, "off")
        self.meta.attach(self.cluster)
        self.wait_lease(self.primary, "held")

        # Without the service, on a node that has dropped its slots and restarted since.
        self.service.kill()
        self.primary.restart()
        wait_until(lambda: not self.owns_slots(self.primary), 30, "the primary to drop its slots")
        self.primary.restart()
        self.primary("KW.LEASE", "OFF")
        self.write()
        self.assertEqual(glob.glob(os.path.join(self.primary.dir, "*.lease")), [])

    def test_a_primary_that_cannot_save_its_lease_outlives_its_replica(self):
        self.service.keyway("DETACH")
        self.wait_lease(self.primary, "off")
        os.symlink("missing/file", os.path.join(self.primary.dir, "keyway-%s.lease" % self.primary.id))
        self.meta.attach(self.cluster)
        self.wait_log(self.primary, "Cannot write")
        self.replica.kill()
        wait_until(lambda: not self.meta.in_sync()[self.replica.id], 30, "the replica to leave the set")
        self.assertEqual(self.lease(self.primary), "off")
        self.write()


class EmptyRestart(Base):
    CONFIG = harness.NO_PERSISTENCE

    @pytest.mark.core
    @pytest.mark.long
    def test_a_primary_that_restarts_empty_is_not_copied(self):
        self.service.kill()
        self.primary.restart()
        self.wait_log(self.replica, "this primary has no lease")
        self.assertEqual(self.lease(self.primary), "waiting")
        self.service.start()
        self.assertWrites(WRITES)
        self.wait_copied(self.primary, WRITES)

    def test_a_primary_that_restarted_empty_waits_for_its_frozen_replica(self):
        self.service.kill()
        self.replica.freeze()
        self.primary.restart()
        self.service.start()
        self.wait_log(self.service, "Cannot fail over")
        self.assertEqual(self.lease(self.primary), "waiting")
        self.replica.thaw()
        self.assertWrites(WRITES)


class FullCache(Base):
    def exceed_maxmemory(self, factor, policy="volatile-lru"):
        used = int(self.replica.info("memory")["used_memory"])
        self.replica("CONFIG", "SET", "maxmemory", int(used / factor), "maxmemory-policy", policy)
        self.primary.kill()

    def test_a_replica_just_above_its_limit_is_promoted(self):
        self.exceed_maxmemory(1.1)
        self.wait_primary(self.replica)

    def test_a_replica_that_never_evicts_is_promoted(self):
        self.exceed_maxmemory(2, "noeviction")
        self.assertWrites(WRITES)

    def test_a_replica_with_far_too_little_memory_needs_force(self):
        self.exceed_maxmemory(2)
        self.wait_log(self.service, "exceed their maxmemory")
        self.service.keyway("FAILOVER", self.primary.id, "FORCE")
        self.assertWrites(WRITES)


class HostFailure(Base):
    PRIMARIES = 3

    def test_two_of_three_primaries_go_silent(self):
        for node in self.cluster.nodes[:2]:
            node.freeze()
        for node in self.cluster.nodes[3:5]:
            self.wait_primary(node)
        self.assertWrites(WRITES)
        self.assertEqual(self.c("SET", self.cluster.key(1), 1), b"OK")

    def test_redis_does_not_elect_a_replica_that_restarted_without_the_service(self):
        self.service.kill()
        self.replica.restart()
        wait_until(lambda: b"myself,slave,nofailover" in self.replica("CLUSTER", "NODES"), 30, "elections to be disabled")
        self.service.start()
        wait_until(lambda: b"keyway:run" in self.replica("CONFIG", "GET", "ignore-warnings")[1], 30, "the leader's settings")
        self.service.keyway("DETACH")
        for name, value in (("cluster-replica-no-failover", b"no"), ("ignore-warnings", b"")):
            self.assertEqual(self.replica("CONFIG", "GET", name)[1], value)


class LargeHostFailure(Base):
    PRIMARIES = 9

    @pytest.mark.timing
    def test_eight_primaries_and_a_proxy_go_silent(self):
        """The failovers run one at a time, but the leases end together."""
        self.proxy.proc.send_signal(signal.SIGSTOP)
        self.addCleanup(self.proxy.proc.send_signal, signal.SIGCONT)
        for node in self.cluster.nodes[:8]:
            node.freeze()
        began = time.monotonic()
        for node in self.cluster.nodes[9:17]:
            self.wait_primary(node)
        self.assertLess(time.monotonic() - began, 2 * LEASE_S * harness.TIME_SCALE)


class Snapshots(Base):
    CONFIG = {"appendonly": "no", "save": "3600 1"}

    def test_a_restarted_primary_waits_for_a_replica_with_a_later_snapshot(self):
        self.primary("SAVE")
        self.write()
        self.wait_copied(self.replica, 2 * WRITES)
        self.service.kill()
        self.primary.kill()
        self.replica.kill(signal.SIGTERM)
        self.primary.start()
        self.service.start()
        self.wait_log(self.service, "Cannot fail over")
        self.replica.start()
        self.assertWrites(2 * WRITES)

    def test_an_old_snapshot_does_not_overwrite_a_replica_outside_the_set(self):
        self.primary("SAVE")
        self.write()
        self.wait_copied(self.replica, 2 * WRITES)
        self.remove_from_set()
        self.primary.restart()
        self.replica.thaw()
        self.wait_log(self.service, "it has no in-sync replica")
        self.assertEqual(self.lease(self.primary), "waiting")
        self.service.keyway("FAILOVER", self.primary.id, "FORCE")
        self.assertWrites(2 * WRITES)

    def test_a_snapshot_from_before_the_promotion_does_not_overwrite_a_later_one(self):
        self.replica("SAVE")
        self.service.keyway("FAILOVER", self.primary.id)
        self.primary, self.replica = self.replica, self.primary
        self.meta.wait_in_sync(self.replica)
        self.write()
        self.wait_copied(self.replica, 2 * WRITES)
        self.service.kill()
        self.primary.kill()
        self.replica.kill(signal.SIGTERM)
        for process in (self.primary, self.replica, self.service):
            process.start()
        self.assertWrites(2 * WRITES)


class TwoReplicas(Base):
    PRIMARIES, REPLICAS = 1, 2
    CONFIG = {"appendfsync": "no"}  # a slow fsync would delay writes to the file

    def test_force_does_not_replace_a_restarted_primary_with_a_stale_replica(self):
        member = self.cluster.nodes[2]
        self.remove_from_set()
        self.wait_copied(member, 2 * WRITES)
        self.meta.wait_in_sync(member)
        self.service.kill()
        member.freeze()
        self.primary.restart()
        self.replica.thaw()
        self.service.start()
        self.wait_log(self.service, "Cannot fail over")
        with self.meta.raw() as c:
            for to, outcome in (((), "may have more data"), (("TO", member.id), "unreachable"), (("TO", self.primary.id), "OK")):
                self.assertEqual(self.lease(self.primary), "waiting")
                self.assertIn(outcome, str(c("KEYWAY", "FAILOVER", self.primary.id, *to, "FORCE")))
        self.assertWrites(2 * WRITES)


class PostponedWrites(Base):
    """With 'appendfsync everysec', a process crash loses the writes that were postponed during an fsync."""

    PRIMARIES, REPLICAS = 1, 2
    CONFIG = TwoReplicas.CONFIG

    def end_of_file(self, node):
        (path,) = glob.glob(os.path.join(node.dir, "appendonlydir", "*.incr.aof"))
        return path, os.path.getsize(path)

    def write_confirmed(self, count=1):
        with self.primary.client() as direct:
            self.assertEqual(direct.pipeline([("INCR", self.key)] * count + [("WAIT", 2, 0)])[-1], 2)

    def write_and_cut_off(self, how=signal.SIGKILL):
        """Stops the primary just after one more confirmed write, and removes that write from its file."""
        end = self.end_of_file(self.primary)
        self.write_confirmed()
        self.service.kill()
        self.primary.kill(how)
        os.truncate(*end)

    def test_the_longest_of_the_short_files_wins(self):
        self.service.keyway("PUT", "families", "durable-1", "1")
        ends = []
        for node in self.cluster.nodes:
            ends.append(self.end_of_file(node))
            self.write_confirmed(10)
        self.service.kill()
        for node, end in zip(self.cluster.nodes, ends):
            node.kill()
            os.truncate(*end)
        for node in self.cluster.nodes:
            node.start()
        self.service.start()
        self.assertWrites(WRITES + 20)

    def test_an_older_complete_file_does_not_replace_writes_that_another_member_confirmed(self):
        self.service.keyway("PUT", "families", "durable-1", "1")
        short_member = self.cluster.nodes[2]
        member_end = self.end_of_file(short_member)
        self.write_confirmed()
        self.service.kill()
        self.replica.kill()
        with self.primary.client() as direct:
            direct.pipeline([("INCR", self.key)] * 50 + [("WAIT", 1, 0)])
            primary_end = self.end_of_file(self.primary)
            self.assertEqual(direct.pipeline([("INCR", self.key), ("WAIT", 1, 0)]), [WRITES + 52, 1])
        for node, end in ((self.primary, primary_end), (short_member, member_end)):
            node.kill()
            os.truncate(*end)
        for node in self.cluster.nodes:
            node.start()
        self.service.start()
        self.wait_log(self.service, "may have durable writes")
        self.service.keyway("FAILOVER", self.primary.id, "TO", self.primary.id, "FORCE")
        self.assertWrites(WRITES + 51)

    def test_a_complete_file_serves_again_if_no_replica_has_enough_witnesses(self):
        self.service.keyway("PUT", "families", "durable-1", "1")
        self.write_confirmed()
        self.service.kill()
        self.replica.restart()
        self.primary.restart()
        self.service.start()
        self.assertWrites(WRITES + 1)

    def test_a_file_that_was_repaired_after_a_clean_shutdown_wins(self):
        self.write_and_cut_off(signal.SIGTERM)
        for node in self.cluster.nodes[1:]:
            node.restart()
        self.primary.start()
        self.service.start()
        self.assertWrites(WRITES)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_restarted_member_with_a_complete_file_is_promoted(self):
        self.service.keyway("PUT", "families", "durable-1", "1")
        self.write_and_cut_off()
        for node in self.cluster.nodes[1:]:
            node.kill()
        self.primary.start().restart()
        self.service.start()
        self.wait_log(self.service, "Cannot fail over")
        for node in self.cluster.nodes[1:]:
            node.start()
        self.assertWrites(WRITES + 1)

    def test_a_pause_of_failover_does_not_let_the_primary_overwrite_its_members(self):
        self.service.keyway("FAILOVER", "PAUSE")
        self.write_and_cut_off()
        self.primary.start()
        self.service.start()
        self.assertWrites(WRITES + 1)


class PausedPrimary(Base):
    PRIMARIES = 1

    @pytest.mark.core
    @pytest.mark.long
    def test_a_postponed_write_does_not_run_without_a_lease(self):
        """Redis 7.2 and Valkey do not pass a postponed command through the module's filter again."""
        self.service.kill()
        with self.primary.client() as admin, self.primary.client() as writer:
            writer_id = writer.ok("CLIENT", "ID")  # the pause can also postpone a command of the proxy
            admin.ok("CLIENT", "PAUSE", 600000, "WRITE")
            writer.send(harness.encode("INCR", self.key))
            wait_until(lambda: b" flags=b " in admin.ok("CLIENT", "LIST", "ID", writer_id), 30, "the write to be postponed")
            self.replica.kill()
            self.wait_lease(self.primary, "expired")
            admin.ok("CLIENT", "UNPAUSE")
            self.assertIsInstance(writer.read(), ReplyError)


class FormerPrimary(Base):
    PRIMARIES = 1
    CONFIG = {"appendfsync": "no"}

    def test_the_documented_recovery_after_the_loss_of_its_successor(self):
        self.primary.kill()
        self.wait_primary(self.replica)
        self.replica.kill()
        self.primary.start()
        wait_until(lambda: not self.owns_slots(self.primary), 30, "the former primary to drop its slots")
        self.wait_log(self.service, "do not report the replica role")
        self.promote_former_primary()
        self.write()
        self.assertWrites(2 * WRITES)


class InSyncSet(Base):
    CONFIG = TwoReplicas.CONFIG

    def crash_with_stale_replica(self):
        self.remove_from_set()
        self.primary.kill()
        self.replica.thaw()
        self.wait_log(self.service, "it has no in-sync replica")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_stale_replica_is_not_promoted(self):
        self.crash_with_stale_replica()
        self.primary.start()
        self.assertWrites(2 * WRITES)
        self.meta.wait_in_sync()
        self.wait_copied(self.replica, 2 * WRITES)

    def sync_with_slow_rewrite(self, delay_us):
        """The replica loads from the socket, because Valkey 9.1 would use a stored snapshot instead of a rewrite."""
        self.replica("CONFIG", "SET", "rdb-key-save-delay", delay_us, "repl-diskless-load", "swapdb")
        self.remove_from_set()
        self.primary("DEBUG", "CHANGE-REPL-ID")
        self.replica.thaw()

    def test_a_replica_joins_only_with_a_complete_append_only_file(self):
        """Otherwise it could be promoted, restart with its earlier data, and overwrite an intact replica."""
        self.sync_with_slow_rewrite(3000000)
        self.meta.wait_in_sync()
        persistence = self.replica.info("persistence")
        self.assertEqual(persistence["aof_rewrite_in_progress"], "0")
        self.assertGreaterEqual(int(persistence["aof_last_rewrite_time_sec"]), 2)

    def test_an_append_only_file_from_before_a_full_sync_does_not_overwrite_the_former_primary(self):
        """The replica is promoted, and crashes, before it has rewritten the file."""
        self.sync_with_slow_rewrite(600000000)
        self.wait_copied(self.replica, 2 * WRITES)
        self.primary.kill()
        self.service.keyway("FAILOVER", self.primary.id, "FORCE")
        wait_until(lambda: self.replica.info("keyway")["keyway_lacks_aof"] == "1", 30, "the module to notice")
        wait_until(lambda: self.lease(self.replica, "_tag") != "0", 30, "the leader to confirm its epoch")
        self.replica("CONFIG", "SET", "appendonly", "no")  # stops the rewrite, whose process would outlive the server
        self.replica.restart()
        wait_until(lambda: not self.owns_slots(self.replica), 30, "the successor to drop its slots")
        # The record must outlast a process that never served. Redis now claims only the slot in which it has a key.
        self.replica.restart()
        self.primary.start()
        wait_until(lambda: not self.owns_slots(self.primary), 30, "the former primary to drop its old claim")
        self.assertIn("db0", self.primary.info("keyspace"))
        self.assertEqual(self.lease(self.replica), "waiting")
        self.wait_primary(self.replica)
        self.replica.kill()
        self.promote_former_primary()
        self.assertWrites(2 * WRITES)

    def test_a_damaged_lease_file_does_not_vouch_for_the_append_only_file(self):
        self.crash_with_stale_replica()
        os.truncate(os.path.join(self.primary.dir, "keyway-%s.lease" % self.primary.id), 0)
        self.primary.start()
        self.wait_log(self.service, "may be newer or older")
        self.assertEqual(self.lease(self.primary), "waiting")

    def test_a_lease_file_needs_the_right_version_and_checksum(self):
        self.service.kill()
        for word, reseal, is_rejected in ((FILE_EPOCH, True, "0"), (FILE_EPOCH, False, "1"), (FILE_VERSION, True, "1")):
            self.primary.kill()
            path = pathlib.Path(self.primary.dir, "keyway-%s.lease" % self.primary.id)
            intact = path.read_bytes()
            edit_lease_file(self.primary, word, reseal)
            info = self.primary.start().info("keyway")
            self.assertEqual((info["keyway_lease"], info["keyway_lacks_aof"]), ("waiting", is_rejected), (word, reseal))
            self.primary.kill()
            path.write_bytes(intact)

    def test_a_failed_update_of_the_lease_file_is_repeated(self):
        path = os.path.join(self.primary.dir, "keyway-%s.lease" % self.primary.id)
        os.rename(path, path + ".saved")
        os.symlink("missing/file", path)
        self.primary("CONFIG", "SET", "appendonly", "no")
        self.wait_log(self.primary, "Cannot write")
        os.utime(path + ".saved", (0, 0))
        os.rename(path + ".saved", path)
        wait_until(lambda: os.path.getmtime(path), 30, "the module to write the file")
        self.service.kill()
        self.assertEqual(self.primary.restart().info("keyway")["keyway_lacks_aof"], "1")

    def break_lease_file(self, node):
        path = os.path.join(node.dir, "keyway-%s.lease" % node.id)
        os.symlink("missing/file", path + ".broken")
        os.rename(path + ".broken", path)
        return path

    def test_a_planned_failover_does_not_promote_a_replica_that_cannot_update_its_lease_file(self):
        self.break_lease_file(self.replica)
        self.write()
        wait_until(lambda: "cannot update its lease file" in repr(self.service.keyway("STATUS")), 30, "a warning")
        with self.meta.raw() as c:
            self.assertIn("lease files", str(c("KEYWAY", "FAILOVER", self.primary.id)))

    def test_a_primary_that_loses_only_its_data_directory_needs_a_lease(self):
        self.service.kill()
        self.primary.kill()
        elsewhere = os.path.join(self.replica.dir, "identity")
        os.mkdir(elsewhere)
        for name in ("nodes.conf", "keyway-%s.lease" % self.primary.id):
            os.rename(os.path.join(self.primary.dir, name), os.path.join(elsewhere, name))
        shutil.rmtree(os.path.join(self.primary.dir, "appendonlydir"))
        self.primary.config = {**self.primary.config, "cluster-config-file": os.path.join(elsewhere, "nodes.conf")}
        self.assertEqual(self.lease(self.primary.start()), "waiting")
        self.service.start()
        self.assertWrites(WRITES)

    def test_a_primary_confirms_no_write_that_its_lease_file_omits(self):
        """After a crash, the earlier record would vouch for an append-only file that lacks such a write."""
        path = self.break_lease_file(self.primary)
        with self.primary.client() as direct:
            # The node keeps the former file open for a moment.
            wait_until(lambda: direct("INCRBY", self.key, 0) and "Cannot write" in self.primary.log_tail(), 30, "the node to notice")
            self.assertEqual(direct.pipeline([("INCR", self.key), ("WAIT", 1, 1500)]), [WRITES + 1, 0])
            wait_until(lambda: "rejects writes" in repr(self.service.keyway("STATUS")), 30, "the service to report it")
            for command in ("status", "doctor"):
                argv = [harness.bin_path("keyway-cli"), command, "--meta", self.service.addr]
                done = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True, timeout=60)
                self.assertEqual((done.returncode != 0, "lease file" in " ".join(done.stdout.split())), (True, True), done.stdout)
            os.unlink(path)
            self.assertEqual(direct("WAIT", 1, 30000), 1)

    def test_a_restarted_primary_does_not_overwrite_durable_writes_outside_the_set(self):
        """A rewrite keeps the replica out of the set while it confirms writes. The primary loses the end of its file."""
        self.replica("CONFIG", "SET", "rdb-key-save-delay", 600000000)  # microseconds
        self.replica("BGREWRITEAOF")
        self.addCleanup(self.replica, "CONFIG", "SET", "appendonly", "no")  # stops the rewrite
        self.remove_from_set()
        self.replica.thaw()
        self.c.ok("CONFIG", "SET", "durable", 1)
        wait_until(lambda: self.c("SET", self.key, 0) == b"OK", 30, "a durable write")
        (path,) = glob.glob(os.path.join(self.primary.dir, "appendonlydir", "*.incr.aof"))
        size = os.path.getsize(path)
        self.write()
        self.primary.kill()
        os.truncate(path, size)
        self.primary.start()
        self.wait_log(self.service, "may be newer or older")
        self.assertEqual(self.lease(self.primary), "waiting")
        self.service.keyway("FAILOVER", self.primary.id, "TO", self.replica.id, "FORCE")
        self.assertWrites(WRITES)

    def test_a_restarted_primary_serves_again_if_it_has_all_that_a_stale_replica_confirmed(self):
        self.c.ok("CONFIG", "SET", "durable", 1)
        self.write()
        self.c.ok("CONFIG", "SET", "durable", 0)
        self.remove_from_set()
        self.primary.kill()
        self.replica.thaw()
        self.primary.start()
        self.assertWrites(3 * WRITES)

    def restart_under_a_new_leader(self, rebooted):
        """That leader has never seen the size of the primary's file."""
        self.service.keyway("PUT", "families", "durable-1", "1")
        self.remove_from_set()
        self.service.kill()
        self.primary.kill()
        if rebooted:
            edit_lease_file(self.primary, FILE_BOOT_ID, reseal=True)
        self.replica.thaw()
        self.primary.start()
        self.service.start()

    def test_a_complete_file_has_every_durable_write(self):
        self.restart_under_a_new_leader(rebooted=False)
        self.assertWrites(2 * WRITES)

    def test_no_file_is_known_to_be_complete_after_a_reboot(self):
        self.restart_under_a_new_leader(rebooted=True)
        self.wait_log(self.service, "may be newer or older")
        self.assertEqual(self.primary.info("keyway")["keyway_lacks_aof"], "0", "the lease file should be intact")

    def test_force_promotes_an_empty_replica_of_a_lost_primary(self):
        self.service.kill()
        for node in (self.primary, self.replica):
            node.kill()
        shutil.rmtree(os.path.join(self.replica.dir, "appendonlydir"))
        self.replica.start()
        self.service.start()
        self.wait_log(self.service, "never been in sync")
        self.service.keyway("FAILOVER", self.primary.id, "FORCE")
        self.assertIsNone(self.c("GET", self.key))

    def test_attaching_again_keeps_the_set(self):
        self.service.keyway("ATTACH", self.primary("CLUSTER", "NODES"))
        self.assertTrue(all(self.meta.in_sync().values()))

    def test_a_metadata_backup_does_not_bring_back_the_set(self):
        path = os.path.join(self.cluster.dir, "backup")

        def run(action, meta):
            argv = [harness.bin_path("keyway-cli"), "meta", action, path, "--meta", meta.leader().addr]
            subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, check=True)

        run("backup", self.meta)
        self.crash_with_stale_replica()
        self.service.kill()
        with MetaCluster(1) as restored:
            run("restore", restored)
            self.wait_log(restored.leader(), "it has no in-sync replica")

    def test_force_promotes_a_stale_replica(self):
        self.crash_with_stale_replica()
        self.service.keyway("FAILOVER", self.primary.id, "FORCE")
        self.assertWrites(WRITES)

    def test_unlimited_loss_promotes_a_stale_replica(self):
        self.crash_with_stale_replica()
        self.service("CONFIG", "SET", "failover-max-loss", -1)
        self.assertWrites(WRITES)

    def test_a_shard_restarts_and_its_primary_has_lost_its_disk(self):
        self.service.kill()
        for node in (self.replica, self.primary):
            node.kill(signal.SIGTERM if node is self.replica else signal.SIGKILL)
        shutil.rmtree(os.path.join(self.primary.dir, "appendonlydir"))
        self.primary.start()
        self.service.start()
        self.wait_log(self.service, "Cannot fail over")
        self.replica.start()
        self.assertWrites(WRITES)

    def test_a_replica_does_not_copy_the_node_at_its_primarys_address(self):
        other = self.cluster.nodes[1]
        self.c.ok("SET", self.cluster.key(1), 1)
        wait_until(lambda: self.replica("CLUSTER", "COUNTKEYSINSLOT", harness.slot_of(self.key)) == 1, what="the batch markers to be deleted")
        self.service.kill()
        for node in (self.replica, self.primary, other):
            node.kill()
        self.primary.port, other.port = other.port, self.primary.port
        self.primary.bus_port, other.bus_port = other.bus_port, self.primary.bus_port
        other.start()("KW.LEASE", "OFF")  # so that only its identity keeps it from being copied
        self.replica.start()
        self.wait_log(other, "Rejecting a replica of node " + self.primary.id)
        self.assertEqual(self.replica("CLUSTER", "GETKEYSINSLOT", harness.slot_of(self.key), 9), [self.key.encode()])
        self.assertEqual(self.replica("DBSIZE"), 1)
