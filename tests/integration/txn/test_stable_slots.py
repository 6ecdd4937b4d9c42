"""A step does not probe each of its slots, and still never locks one that is leaving (module/server/stable_slots.c)."""

import os
import signal
import unittest

import harness
import module_steps
from harness import Cluster, slot_of, wait_until

SLOTS = 200


class StableSlots(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(2, 1, node_timeout=60000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.node, cls.peer = cls.cluster.nodes[:2]
        names = {slot_of(name): name for name in map("key:{}".format, range(4 * SLOTS))}
        cls.keys = [name for slot, name in names.items() if slot < cls.cluster.shard_slot(1)][:SLOTS]
        cls.slot = slot_of(cls.keys[-1])  # a step probes its first slot in any case
        cls.migrate = ("CLUSTER", "SETSLOT", cls.slot, "MIGRATING", cls.peer.id)

    def setUp(self):
        self.c, self.admin = self.node.client(), self.node.client()
        self.addCleanup(self.node, "CLUSTER", "SETSLOT", self.slot, "STABLE")
        self.addCleanup(self.c.close)
        self.addCleanup(self.admin.close)
        wait_until(lambda: self.probes() == 1, what="a step with one probe")

    def read(self):
        return module_steps.run(self.c, module_steps.request("read", 0, keys=self.keys))

    def probes(self):
        before = self.node.calls("memory|usage")
        return self.read() == [b"OK"] and self.node.calls("memory|usage") - before

    def wait_for_refresh(self):
        """Keeps the snapshot in demand until the module has tried to take a new one."""

        def attempts():
            return self.node.calls("client|list") + self.node.calls("cluster|nodes")

        before = attempts()
        wait_until(lambda: self.read() and attempts() > before, what="the module to look at its slots")

    def assertRefusesLocks(self):
        self.assertEqual(module_steps.run(self.c, module_steps.request("lock", keys=self.keys)), [b"MOVED"])

    def test_migrating_slot(self):
        self.admin.ok(*self.migrate)
        self.assertRefusesLocks()
        self.wait_for_refresh()
        self.assertRefusesLocks()

    def test_command_that_waits_for_a_replica(self):
        if "valkey" not in harness.server_release():
            self.skipTest("only Valkey delays SETSLOT")
        (replica,) = [node for node in self.cluster.nodes[2:] if node.info("replication")["master_port"] == str(self.node.port)]
        self.addCleanup(os.kill, replica.proc.pid, signal.SIGCONT)
        os.kill(replica.proc.pid, signal.SIGSTOP)
        self.c.ok("SET", self.keys[0], 1)  # gives the replica something to acknowledge
        self.admin.cmd(*self.migrate, "TIMEOUT", 600000)
        wait_until(lambda: self.node.info("clients")["blocked_clients"] == "1", what="SETSLOT to wait")
        self.wait_for_refresh()
        os.kill(replica.proc.pid, signal.SIGCONT)
        self.assertEqual(self.admin.read(), b"OK")
        self.assertRefusesLocks()

    def test_unassigned_slot(self):
        self.addCleanup(self.node, "CLUSTER", "ADDSLOTS", self.slot)
        self.admin.ok("CLUSTER", "DELSLOTS", self.slot)
        self.assertRefusesLocks()

    def test_slot_that_another_node_has(self):
        self.keys = [*self.keys, self.cluster.key(1)]
        self.assertRefusesLocks()
