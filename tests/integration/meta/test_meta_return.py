"""A follower that returns does not disturb the leader, and its peers reach it even if its DNS name is out of date.
tests/tools/names_shim.c stands in for DNS. A follower that lags does not take a proxy back to older settings.
"""

import os
import socket
import time
import unittest

import pytest

import harness
from harness import wait_until
from meta_harness import MetaCluster
from tls_harness import Authority, TlsOnly

import relay as relays

SHIM = harness.bin_path("libnames_shim.so")
SOURCE = "127.0.0.1"  # the source address of every loopback connection
PATIENT = {"election-timeout": 3000}  # any election fails these tests, so a busy host must not cause one


class ReturnTest(unittest.TestCase):
    def choose_follower(self):
        self.meta.wait_format_level()
        self.follower = self.meta.followers()[0]
        self.leader = self.meta.leader()
        self.term = self.leader.status()["term"]

    def let_follower_campaign(self):
        """Waits for the follower's election timeout, and then lets it expire a few more times."""
        wait_until(lambda: self.follower.status()["role"] == "candidate", 30, "the follower to miss the leader")
        time.sleep(0.5)

    def assert_rejoins_without_election(self):
        self.meta.leader().keyway("PUT", "config", "key", "value")
        self.meta.wait_caught_up()
        self.assertEqual([node.status()["term"] for node in self.meta.nodes], [self.term] * 3)
        self.assertIs(self.meta.leader(), self.leader)


@unittest.skipUnless(os.path.exists(SHIM), "this build cannot preload the resolver shim")
class NamedMembersTest(ReturnTest):
    def machine_for(self, node):
        return harness.Machine()

    def setUp(self):
        self.names = os.path.join(harness.temp_dir("names"), "hosts")
        self.meta = MetaCluster(3, PATIENT, env=dict(os.environ, LD_PRELOAD=SHIM, NAMES_SHIM_FILE=self.names), start=False)
        self.addCleanup(self.meta.close)
        peers = " ".join("%d=meta-%d:%d:%d" % (node.id, node.id, node.port, node.raft_port) for node in self.meta.nodes)
        for node in self.meta.nodes:
            node.machine = self.machine_for(node)
            node.machine.host = "127.0.0.%d" % (node.id + 1)
            node.directives.update({"peers": peers, "announce": "meta-%d" % node.id, "tls-verify-host": "yes"})
        self.publish(self.meta.nodes)
        self.meta.start()
        self.choose_follower()
        self.follower.kill()

    def publish(self, nodes):
        with open(self.names + ".new", "w") as f:
            f.writelines("meta-%d %s\n" % (node.id, node.machine.host) for node in nodes)
        os.replace(self.names + ".new", self.names)

    def start_follower_at(self, host):
        self.follower.machine.host = host
        self.follower.directives["election-timeout"] = 100
        self.follower.start()


@pytest.mark.long
class StaleName(NamedMembersTest):
    def listen_at_old_address(self):
        listener = socket.create_server((self.follower.machine.host, self.follower.raft_port), backlog=0)
        self.addCleanup(listener.close)
        return listener

    @pytest.mark.core
    @pytest.mark.once
    def test_unreachable_follower_causes_no_election(self):
        """As behind NAT, the follower does not listen on the source address of its connections."""
        self.start_follower_at("127.0.0.9")
        self.let_follower_campaign()
        self.assertEqual(self.follower.status()["term"], self.term)
        self.publish(self.meta.nodes)
        self.assert_rejoins_without_election()

    @pytest.mark.core
    @pytest.mark.once
    def test_old_address_refuses_connections(self):
        self.start_follower_at(SOURCE)
        self.assert_rejoins_without_election()

    def test_old_address_drops_packets(self):
        filler = socket.socket()  # fills the backlog, so that the kernel ignores further connections
        self.addCleanup(filler.close)
        filler.setblocking(False)
        filler.connect_ex(self.listen_at_old_address().getsockname())
        self.start_follower_at(SOURCE)
        self.assert_rejoins_without_election()

    def test_old_address_belongs_to_another_node(self):
        other = MetaCluster(1, {"cluster-name": "other"}, start=False)
        self.addCleanup(other.close)
        node = other.nodes[0]
        node.machine, node.raft_port = harness.Machine(), self.follower.raft_port
        node.machine.host = self.follower.machine.host
        node.directives["peers"] = "1=" + node.full_addr
        node.start()
        self.start_follower_at(SOURCE)
        self.assert_rejoins_without_election()

    def test_name_does_not_resolve(self):
        self.publish(node for node in self.meta.nodes if node is not self.follower)
        self.start_follower_at(SOURCE)
        self.assert_rejoins_without_election()


class StaleNameWithTls(NamedMembersTest):
    authority = Authority()

    def machine_for(self, node):
        return TlsOnly(self.authority.issue("meta-%d" % node.id, "DNS:meta-%d" % node.id))

    def test_certificate_needs_only_the_name(self):
        self.start_follower_at(SOURCE)
        self.assert_rejoins_without_election()


class Partition(ReturnTest):
    def setUp(self):
        self.meta = MetaCluster(3, PATIENT, start=False)
        nodes = self.meta.nodes
        self.relay = relays.Relay({n.id: n.raft_port for n in nodes}, lambda: {n.id: n.pid for n in nodes if n.alive()})
        self.addCleanup(self.relay.close)
        self.addCleanup(self.meta.close)
        peers = " ".join("%d=%s:%d" % (n.id, n.addr, self.relay.listen_ports[n.id]) for n in nodes)
        for node in nodes:
            node.directives.update({"peers": peers, "announce": harness.HOST})
        self.meta.start()
        self.choose_follower()

    def test_follower_misses_only_the_heartbeats(self):
        """Its log is up to date, and the other follower receives its requests."""
        self.relay.cut((self.leader.id, self.follower.id))
        self.let_follower_campaign()
        self.relay.cut()
        self.assert_rejoins_without_election()

    def test_lagging_follower_undoes_nothing_on_a_proxy(self):
        cluster = harness.Cluster(1)
        self.addCleanup(cluster.stop)
        self.meta.attach(cluster)
        others = [node for node in self.meta.nodes if node is not self.follower]
        proxy = harness.Proxy(cluster, {"meta-nodes": self.meta.addresses(), "meta-secret": self.meta.secret, "workers": 1})
        self.addCleanup(proxy.stop)
        c = proxy.client()
        self.addCleanup(c.close)

        def state():
            return c.ok("CONFIG", "GET", "durable")[1], proxy.info()["meta_cross_slot_writes"]

        def change(*command):
            wait_until(lambda: not isinstance(c(*command), harness.ReplyError), 30, "%r to succeed" % (command,))

        wait_until(lambda: state() == (b"auto", "enabled"), 30, "cross-slot writes to be enabled")
        self.meta.wait_caught_up()
        self.relay.isolate(self.follower.id)
        change("SCRIPT", "FLUSH")
        change("KEYWAY", "CONFIG", "SET", "durable", 1)
        wait_until(lambda: state() == (b"1", "enabled"), 30, "the settings to be applied")
        sha = c.ok("SCRIPT", "LOAD", "return 1")
        cluster.nodes[0]("SCRIPT", "FLUSH")  # now only the proxy can provide it
        for node in others:
            node.kill()
        wait_until(lambda: "meta_link:up\r\nmeta_node:" + self.follower.addr in c.ok("INFO", "everything").decode(), 30, "the follower")
        for _ in range(2):  # the first reply follows the pushes, and the second one the reads that they cause
            change("KEYWAY", "STATUS")
        self.assertEqual((*state(), c("SCRIPT", "EXISTS", sha)), (b"1", "enabled", [1]))

        self.relay.cut()
        for node in others:
            node.start()
        change("KEYWAY", "CONFIG", "DEL", "durable")
        wait_until(lambda: state() == (b"auto", "enabled"), 30, "the settings to be removed")

    def test_connections_to_a_healthy_leader_are_reset(self):
        """To the follower, this looks like a crash of the leader."""
        self.relay.cut((self.follower.id, self.leader.id))
        self.relay.cut()
        wait_until(lambda: "Leader %d is down" % self.leader.id in self.follower.log(), 30, "the crash hint")
        self.assert_rejoins_without_election()
