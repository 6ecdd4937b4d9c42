"""`keyway-cli host`, on three hosts that each run a primary, a replica and a metadata node. Each host is a loopback address."""

import concurrent.futures
import time

import pytest

import harness
from cli_harness import DEGRADED, FAILED, CliTest
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs

HOSTS = ["127.0.0.%d" % number for number in (1, 2, 3)]
FAILBACK_S = 1


def machines(hosts):
    result = [harness.Machine() for _ in hosts]
    for machine, host in zip(result, hosts):
        machine.host = host
    return result


class HostDrain(CliTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 1, 60000, machines=machines(HOSTS + HOSTS[1:] + HOSTS[:1]))
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(3, {"failback-interval": FAILBACK_S}, machines=machines(HOSTS))
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)

    def setUp(self):
        for host in self.drained():
            self.assertSuccess(self.cli("host", "resume", host))
        self.wait_spread()

    def listed(self, *command):
        return [pairs(entry) for entry in self.meta.wait_leader().keyway(*command)]

    def drained(self):
        return {entry["host"]: entry["cause"] for entry in self.listed("HOST", "DRAINED")}

    def primary_hosts(self):
        return sorted(shard["address"].split(":")[0] for shard in self.listed("SHARDS"))

    def wait_spread(self):
        wait_until(lambda: self.primary_hosts() == HOSTS, 30, "one primary on each host")
        self.meta.wait_in_sync()

    def drain_all_at_once(self, *options):
        with concurrent.futures.ThreadPoolExecutor(len(HOSTS)) as pool:
            return sorted(pool.map(lambda host: self.cli("host", "drain", host, *options).returncode, HOSTS))

    def start_proxy(self, host):
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET}, machine=machines([host])[0])
        self.addCleanup(proxy.stop)
        wait_until(lambda: any(entry["address"].startswith(host) for entry in self.listed("PROXIES")), what="the proxy to register")
        return proxy

    @pytest.mark.core
    @pytest.mark.long
    def test_primaries_and_leadership_stay_away_until_the_host_is_resumed(self):
        leader = self.meta.wait_leader()
        host = leader.machine.host
        self.assertSuccess(self.cli("host", "drain", host), "Promoted", "You can shut it down")
        self.assertIsNot(self.meta.wait_leader(), leader)
        time.sleep(3 * FAILBACK_S)
        self.assertNotIn(host, self.primary_hosts())
        self.assertSuccess(self.cli("host", "resume", host))
        self.wait_spread()  # Unlike an operator's failover, a drain does not hold failback.
        self.assertSuccess(self.cli("events", "--type", "host"), "drain host %s (cause: operator)" % host, "back in service")

    def test_drained_host_passes_the_leadership_on(self):
        follower = next(node for node in self.meta.nodes if node is not self.meta.wait_leader())
        self.assertSuccess(self.cli("host", "drain", follower.machine.host))
        before = follower.log().count("this host is drained")
        self.meta.wait_leader().keyway("META", "TRANSFER", follower.id)
        wait_until(lambda: follower.log().count("this host is drained") > before and self.meta.wait_leader() is not follower, 30, "another leader")

    def test_drained_host_still_replaces_a_failed_primary(self):
        self.assertSuccess(self.cli("host", "drain", HOSTS[0]))
        shard = next(shard for shard in self.listed("SHARDS") if shard["replicas"][0].decode().startswith(HOSTS[0]))
        primary = next(node for node in self.cluster.nodes if node.addr == shard["address"])
        primary.kill()
        self.addCleanup(primary.start)
        wait_until(lambda: HOSTS[0] in self.primary_hosts(), 30, "a failover")
        self.assertExit(self.cli("host", "drain", HOSTS[0]), FAILED, "Shard %d would be unavailable" % shard["shard"])

    def test_only_one_of_several_concurrent_drains_succeeds(self):
        self.assertEqual(self.drain_all_at_once(), [0, FAILED, FAILED])
        (first,) = self.drained()
        other = next(host for host in HOSTS if host != first)
        self.assertExit(self.cli("host", "drain", other), FAILED, "would lose its quorum", "would be unavailable", "No changes were made")
        self.assertExit(self.cli("host", "drain", other, "--force", "--dry-run"), 0, "would lose its quorum")
        self.assertExit(self.cli("host", "drain", other, "--force"), DEGRADED, "as far as possible")
        self.assertNotIn(first, self.primary_hosts())
        self.assertExit(self.cli("host", "drain", "127.0.0.9"), FAILED, "no process on 127.0.0.9")

    def test_shutdown_of_all_hosts_moves_nothing(self):
        before = [shard["epoch"] for shard in self.listed("SHARDS")]
        self.assertEqual(self.drain_all_at_once("--shutdown"), [DEGRADED] * 3)
        self.assertEqual([shard["epoch"] for shard in self.listed("SHARDS")], before)
        for host in HOSTS:
            self.assertSuccess(self.cli("host", "resume", host, "--boot"))
        self.assertEqual(self.drained(), {})

    def test_operators_drain_does_not_hide_a_shutdown(self):
        self.assertSuccess(self.cli("host", "drain", HOSTS[0]))
        for options in (["--shutdown"], ["--force"]):
            self.assertIn(self.cli("host", "drain", HOSTS[0], *options).returncode, (0, DEGRADED))
            self.assertExit(self.cli("host", "drain", HOSTS[1], "--shutdown"), DEGRADED)
            self.assertNotIn(HOSTS[0], self.primary_hosts())

    def test_host_recognizes_a_name_that_resolves_to_a_loopback_address(self):
        name = "0x7f.0.1.1"  # resolves like the host's own name in Debian's /etc/hosts
        self.meta.wait_leader().keyway("HOST", "DRAIN", name, "SHUTDOWN")
        self.assertSuccess(self.cli("host", "resume", "--boot"), "Host %s is in service" % name)

    def test_sidecar_does_not_replace_the_last_proxy(self):
        leader = self.meta.wait_leader()
        for name, address in (("sidecar", "127.0.0.1:1"), ("shared", "192.0.2.1:1")):
            leader.keyway("PROXY", "REGISTER", name, address, "0", 1, 0)
            self.addCleanup(leader.keyway, "PROXY", "REMOVE", name)
        self.assertIn("no other host has a proxy", str(leader.keyway("HOST", "PLAN", "192.0.2.1")))

    def test_status_reports_an_interrupted_drain(self):
        self.meta.wait_leader().keyway("HOST", "DRAIN", HOSTS[0], "FORCE")
        wait_until(lambda: "still has a primary" in self.cli("status").stdout, 10, "the notice")
        self.assertSuccess(self.cli("host", "drain", HOSTS[0]))
        self.assertNotIn("still has a primary", self.cli("status").stdout)

    @pytest.mark.timing
    def test_host_that_shuts_down_during_a_drain_gets_no_primary(self):
        def is_failing_over():
            leader.keyway("PROXY", "REGISTER", "slow", "127.0.0.9:1", "0", 1, 0)  # The failover waits for this proxy.
            return leader.keyway("OPS")

        self.assertSuccess(self.cli("host", "drain", HOSTS[0], "--shutdown"))
        crowded = max(HOSTS, key=self.primary_hosts().count)
        self.meta.wait_leader().keyway("HOST", "DRAIN", crowded, "SHUTDOWN")
        self.meta.wait_leader().keyway("HOST", "RESUME", HOSTS[0])
        wait_until(lambda: self.meta.wait_leader().machine.host != crowded, 30, "the leadership to move")
        leader = self.meta.wait_leader()
        drain = harness.Worker(self.cli, "host", "drain", crowded, "--shutdown")
        wait_until(is_failing_over, 30, "the first of two failovers")
        for host in sorted(HOSTS, key=lambda host: host == leader.machine.host):
            leader.keyway("HOST", "DRAIN", host, "SHUTDOWN")
        leader.keyway("PROXY", "REMOVE", "slow")
        drain.finish()
        self.assertIn(crowded, self.primary_hosts())

    def test_reboot_keeps_an_operators_drain_of_host_and_proxy(self):
        def state():
            with proxy.client() as client:
                return pairs(client.ok("KEYWAY", "DRAIN", "STATUS"))["state"]

        proxy = self.start_proxy(HOSTS[0])
        self.assertExit(self.cli("host", "drain", HOSTS[0]), FAILED, "no other host has a proxy")
        self.start_proxy(HOSTS[1])
        self.assertSuccess(self.cli("host", "drain", HOSTS[0]))
        self.assertEqual(state(), "drained")
        self.assertSuccess(self.cli("host", "drain", HOSTS[0], "--shutdown"))
        proxy.stop()
        proxy = self.start_proxy(HOSTS[0])
        self.assertSuccess(self.cli("host", "resume", HOSTS[0], "--boot"), "stays drained")
        self.assertEqual((self.drained(), state()), ({HOSTS[0]: "operator"}, "drained"))
        self.assertSuccess(self.cli("host", "resume", HOSTS[0]))
        self.assertEqual((self.drained(), state()), ({}, "serving"))
