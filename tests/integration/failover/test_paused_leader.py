"""A metadata leader that resumes after a pause changes no node if it was replaced, and continues its work otherwise."""

import pathlib
import random
import time

import pytest

import harness
import link_faults
from harness import wait_until
from meta_harness import FROZEN_IS_LOST, MetaCluster, pairs

# Texts that only the scripts of these names contain.
REJOIN, RECLAIM = b"no primary without slots", b"may have the only copy"
ALL_PACKETS, NO_PACKETS = -2, -1


class Base(harness.ProxyTest):
    """Each test has its own cluster of two shards."""

    NODES, DIRECTIVES = 3, FROZEN_IS_LOST

    @classmethod
    def setUpClass(cls):
        pass

    @classmethod
    def tearDownClass(cls):
        pass

    def setUp(self):
        self.cluster = harness.Cluster(2, 1, 60000)
        self.addCleanup(self.cluster.stop)
        self.plan = link_faults.Plan()
        self.meta = MetaCluster(self.NODES, self.DIRECTIVES, env=self.plan.env)
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        self.first, self.other, self.second, _ = self.cluster.nodes
        self.key = self.cluster.key(0)

    def wait_primary(self, node):
        def is_recorded():
            leader = self.meta.leader()
            roles = {row["id"]: row["role"] for row in map(pairs, leader.keyway("NODES"))}
            return roles[node.id] == "primary" and not leader.keyway("OPS")

        wait_until(is_recorded, 60, "the node to be recorded as the primary")

    def owns_slots(self, node):
        return any(slots for _, flags, _, slots in self.cluster.node_table(node) if "myself" in flags)


class LateCommands(Base):
    """The leader is paused between its last check and a command that is not a script."""

    DIRECTIVES = {}

    def pause_at(self, command, *operation):
        """Returns the paused leader once its successor has ended the operation."""
        leader = self.meta.leader()
        self.plan.set({"pause": 1000}, only=command)
        self.enterContext(leader.raw()).cmd("KEYWAY", *operation)
        wait_until(lambda: link_faults.has_paused(leader), 30, "the leader to pause")
        self.plan.clear()
        leader.stop()
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the successor to end the operation")
        return leader

    @pytest.mark.core
    @pytest.mark.long
    def test_it_pauses_no_writes(self):
        leader = self.pause_at("CLIENT PAUSE", "FAILOVER", self.first.id)
        pauses, late = self.first.calls("client|pause"), self.first.calls("kw.late")
        leader.cont()
        wait_until(lambda: self.first.calls("client|pause") + self.first.calls("kw.late") > pauses + late, 30, "the command")
        self.assertEqual(self.first.calls("client|pause"), pauses)

    def test_it_assigns_no_slot_that_has_moved_on(self):
        slot = harness.slot_of(self.key)
        self.first("SET", self.key, "kept")
        leader = self.pause_at("SETSLOT %d NODE" % slot, "RESHARD", "SLOTS", slot, "FROM", self.first.id, "TO", self.other.id)
        self.meta.leader().keyway("RESHARD", "SLOTS", slot, "FROM", self.other.id, "TO", self.first.id)
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the slot to return")
        calls = [node.calls("cluster|setslot") for node in self.cluster.nodes]
        leader.cont()
        wait_until(lambda: leader.status()["role"] != "leader", 30, "the leader to step down")
        self.assertEqual([node.calls("cluster|setslot") for node in self.cluster.nodes], calls)
        self.assertEqual(self.first("GET", self.key), b"kept")


class Replaced(Base):
    def watch(self, node):
        monitor = self.enterContext(node.client())
        monitor.ok("MONITOR")
        return monitor

    def wait_for_script(self, node, text):
        with self.watch(node) as monitor:
            wait_until(lambda: any(text in monitor.read() for _ in range(20)), 30, "the leader to send the script")

    def pause(self, leader):
        """A process that is stopped while it waits for events runs its timers before it hears of its successor."""
        stat = pathlib.Path("/proc/%d/stat" % leader.pid)
        wait_until(lambda: stat.read_text().rpartition(")")[2].split()[0] == "S", 30, "the leader to be idle")
        leader.stop()

    def fail_back(self):
        """The successor of the paused leader makes the first node the primary again."""
        self.meta.wait_in_sync(self.first, timeout=60)
        self.meta.leader().keyway("FAILOVER", self.second.id, "TO", self.first.id)
        self.wait_primary(self.first)
        wait_until(lambda: self.first("SET", self.key, "kept") == b"OK", 30, "a write")
        self.meta.wait_in_sync(self.second)

    def stop_successor(self):
        for node in self.meta.running():
            node.stop()

    def commands_after_resuming(self, leader, node):
        """Returns what the node has run by the time that the leader has stepped down."""
        monitor = self.watch(node)
        leader.cont()
        wait_until(lambda: leader.status()["role"] != "leader", 30, "the leader to step down")
        node("ECHO", "stepped down")
        return b"\n".join(iter(lambda: b"" if b"stepped down" in (line := monitor.read()) else line, b""))

    @pytest.mark.core
    @pytest.mark.long
    def test_it_does_not_flush_a_node_that_has_become_the_primary_again(self):
        """A primary without a lease has dropped its slots, so it looks like the former primary that was about to rejoin."""
        leader = self.meta.leader()
        leader("CONFIG", "SET", "keep-lost", "yes")  # it then repeats the script every second, without effect
        self.first("SET", self.key, "old")
        self.first("CLUSTER", "DELSLOTSRANGE", 0, 8191)  # as after losing its lease, so Redis does not demote it
        self.first("DEBUG", "DROP-CLUSTER-PACKET-FILTER", ALL_PACKETS)  # Valkey would do so all the same
        self.first.freeze()
        self.wait_primary(self.second)
        self.first.thaw()
        self.wait_for_script(self.first, REJOIN)
        leader("CONFIG", "SET", "keep-lost", "no")
        self.pause(leader)

        self.first("DEBUG", "DROP-CLUSTER-PACKET-FILTER", NO_PACKETS)
        if "valkey_version" in self.first.info("server"):
            # A node repeats a dropped ping only on a new link, which would take the whole node timeout.
            for node in self.cluster.nodes[1:]:
                self.first("DEBUG", "CLUSTERLINK", "KILL", "ALL", node.id)
        self.fail_back()
        self.stop_successor()
        self.second.freeze()
        self.addCleanup(self.second.thaw)
        wait_until(lambda: not self.owns_slots(self.first), 30, "the lease to end")
        commands = self.commands_after_resuming(leader, self.first)
        self.assertEqual(self.first.info("keyspace").get("db0", "")[:7], "keys=1,")
        self.assertNotIn(REJOIN, commands)

        self.second.thaw()
        self.meta.heal()
        wait_until(lambda: self.cluster.primary_of(0)("GET", self.key) == b"kept", 30, "the shard to serve")

    def test_it_does_not_reclaim_slots_for_a_node_that_is_no_longer_the_primary(self):
        """The leader repeats that script until the former primary is back."""
        leader = self.meta.leader()
        self.first.kill()
        self.wait_primary(self.second)
        self.wait_for_script(self.second, RECLAIM)
        self.pause(leader)

        self.first.start()
        self.fail_back()
        self.stop_successor()
        self.assertNotIn(RECLAIM, self.commands_after_resuming(leader, self.second))
        self.meta.heal()
        self.assertEqual(self.first("GET", self.key), b"kept")


class Stalled(Base):
    """The only member cannot be replaced, but each stall outlasts its confirmation."""

    NODES, DIRECTIVES = 1, {"election-timeout": 300}
    STALL_S, STALLS = 0.35, 10

    def stall_repeatedly(self, leader, run_s):
        rng = random.Random(harness.SEED)
        for _ in range(self.STALLS):
            leader.stop()
            time.sleep(self.STALL_S)
            leader.cont()
            time.sleep(rng.uniform(0, run_s))

    @pytest.mark.core
    @pytest.mark.long
    def test_a_migration_finishes(self):
        leader, slots = self.meta.leader(), 128
        keys = [key for key in map(b"key:%d".__mod__, range(200000)) if harness.slot_of(key) < slots]
        with self.first.client() as c:
            self.assertNoErrors(c.pipeline([("SET", key, key) for key in keys]))
        leader.keyway("RESHARD", "SLOTS", "0-%d" % (slots - 1), "FROM", self.first.id, "TO", self.other.id)
        wait_until(lambda: self.other("DBSIZE") > 0, 30, "the first batch")
        self.stall_repeatedly(leader, 0.03)
        wait_until(lambda: not leader.keyway("OPS"), 120, "the migration to finish")
        with self.other.client() as c:
            self.assertEqual(c.pipeline([("GET", key) for key in keys]), keys)
        self.assertEqual(self.first("DBSIZE"), 0)

    def test_a_failover_finishes(self):
        leader = self.meta.leader()
        with self.first.client() as c:
            self.assertEqual(c.pipeline([("SET", self.key, "kept"), ("WAIT", 1, 0)]), [b"OK", 1])
        self.first.kill()
        self.stall_repeatedly(leader, 0.01)
        self.wait_primary(self.second)
        wait_until(lambda: self.second("GET", self.key) == b"kept", 30, "the shard to serve")
