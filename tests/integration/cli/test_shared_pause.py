"""A node has one CLIENT PAUSE, which backups, cutovers and failovers share. None may end another's pause unnoticed."""

import pytest

import harness
from cli_harness import FAILED, AttachedTest, CliTest
from delay_relay import DelayRelay
from harness import Worker, wait_until
from meta_harness import SECRET

FAILOVER_PAUSE = ("CLIENT", "PAUSE", 600000, "WRITE")


class Tools:
    """The test sends a failover's commands itself, so that no earlier query of the metadata service can reveal them."""

    meta_nodes = 1
    meta_directives = {"down-after": 60000}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        (cls.node,) = cls.cluster.nodes
        cls.relay = DelayRelay(cls.node.port, 0)
        cls.addClassCleanup(cls.relay.listener.close)
        port = cls.relay.listener.getsockname()[1]
        cls.node("CONFIG", "SET", "cluster-announce-port", port)
        wait_until(lambda: b":%d@" % port in cls.node("CLUSTER", "NODES"))
        cls.meta.attach(cls.cluster)

    def setUp(self):
        self.node("CLIENT", "UNPAUSE")
        wait_until(lambda: self.node.info("persistence")["rdb_bgsave_in_progress"] == "0")
        self.node("CONFIG", "RESETSTAT")

    def interleave(self, text, commands, *args):
        """Runs keyway-cli, and sends `commands` to the node just before `text` arrives there."""
        self.relay.hold_from(text)
        tool = Worker(self.cli, *args)
        try:
            wait_until(lambda: not self.relay.is_open.is_set(), 30, text.decode())
            for command in commands:
                self.node(*command)
        finally:
            self.relay.is_open.set()
        return tool.finish()

    def test_snapshot_keeps_a_later_pause(self):
        self.interleave(b"BGSAVE", [FAILOVER_PAUSE], "snapshot", "--timeout", 0)
        self.assertEqual(self.node.calls("client|unpause"), 0)

    def test_snapshot_keeps_an_earlier_pause(self):
        self.node(*FAILOVER_PAUSE)
        self.cli("snapshot", "--timeout", 0)
        self.assertEqual(self.node.calls("client|unpause"), 0)

    def test_snapshot_is_repeated_if_its_pause_was_ended(self):
        self.assertSuccess(self.interleave(b"BGSAVE", [("CLIENT", "UNPAUSE")], "snapshot"), "another client has ended the write pause")
        self.assertGreater(self.node.calls("bgsave"), 1)

    def test_failed_cutover_keeps_a_later_pause(self):
        proxy = harness.Proxy(self.cluster, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(proxy.stop)
        target = self.enterContext(harness.Server())
        revoke = ("ACL", "SETUSER", self.node.user, "-config|set")  # an export checks the permission before it copies
        self.addCleanup(self.node, "ACL", "SETUSER", self.node.user, "+config|set")
        export = ("export", target.addr, "--switch", "--proxy", "127.0.0.1:%d" % proxy.port)
        self.assertExit(self.interleave(b"min-replicas-to-write\r\n$7\r\n1000000", [revoke, FAILOVER_PAUSE], *export), FAILED, "Cannot set")
        self.assertEqual(self.node.calls("client|unpause"), 0)


@pytest.mark.core
class WithModule(Tools, CliTest):
    shards = {"primaries": 1, "replicas": 0}

    def test_only_the_owner_ends_a_pause(self):
        with self.node.client() as owner, self.node.client() as other:
            self.assertEqual([owner("KW.PAUSE", 600000), other("KW.PAUSE", 600000), other("KW.PAUSE", 0)], [1, 0, 0])
            self.assertEqual([owner("KW.PAUSE", 0), other("KW.PAUSE", 1)], [1, 1])
            wait_until(lambda: owner("KW.PAUSE", 600000) == 1, what="the pause to expire")
            self.assertEqual([other("KW.PAUSE", 0), owner("KW.PAUSE", 0)], [0, 1])


class WithoutModule(Tools, CliTest):
    shards = {"primaries": 1, "replicas": 0, "module": False}


class Leaders(AttachedTest):
    meta_nodes = 3
    meta_directives = {"election-timeout": 3000}  # the leader outlasts the wait for the replica
    shards = {"primaries": 1, "replicas": 1, "node_timeout": 60000}

    def test_leader_without_a_quorum_does_not_resume_writes(self):
        """Another leader could be about to promote the replica."""
        (primary, replica), leader, followers = self.cluster.nodes, self.meta.leader(), self.meta.followers()
        self.meta.wait_in_sync()
        primary("CONFIG", "RESETSTAT")
        replica(*FAILOVER_PAUSE)
        primary("SET", "unreplicated", 1)
        request = Worker(self.enterContext(leader.raw()), "KEYWAY", "FAILOVER", primary.id)
        wait_until(lambda: primary.calls("client|pause"), what="the pause")
        for follower in followers:
            follower.stop()
            self.addCleanup(follower.cont)
        request.finish()
        self.assertEqual(primary.calls("client|unpause"), 0)
        for follower in followers:
            follower.cont()
        wait_until(lambda: primary.calls("client|unpause"), 60, "the next leader to cancel the failover")
