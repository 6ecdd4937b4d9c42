"""Nodes with an untested server release, or with an incompatible module."""

import os
import re
import shutil
import subprocess

import pytest

import harness
import processes
import restart_harness
from cli_harness import FAILED, CliTest
from harness import Cluster, Proxy, Server, wait_until
from meta_harness import SECRET, pairs

UNTESTED = "which Keyway is not tested with"
INCOMPATIBLE = "incompatible version"


class VersionTest(CliTest):
    meta_nodes = 1

    def start_cluster(self, *args, **options):
        self.cluster = Cluster(*args, node_timeout=15000, **options)
        self.addCleanup(self.cluster.stop)

    def start_node(self, *args, **options):
        node = Server(*args, cluster=True, **options).start()
        self.addCleanup(node.kill)
        return node


class UntestedRelease(VersionTest):
    def relabeled_server(self):
        """Returns a copy of Redis 7.2 that calls itself 7.3, and its version."""
        program = shutil.which(harness.newer_server("redis-7.2"))
        version = re.search(rb" v=(\S+)", subprocess.check_output([program, "--version"]))[1]
        label = version.replace(b"7.2.", b"7.3.")
        directory = harness.temp_dir("server")
        os.mkdir(os.path.join(directory, "bin"))
        os.symlink(os.path.join(os.path.dirname(program), "..", "lib"), os.path.join(directory, "lib"))
        copy = shutil.copy(program, os.path.join(directory, "bin"))
        with open(copy, "r+b") as file:
            image = file.read()
            file.seek(0)
            file.write(image.replace(version + b"\0", label + b"\0"))
        return copy, label.decode()

    def test_attach_doctor_and_node_add_warn(self):
        program, version = self.relabeled_server()
        self.start_cluster(1, 1, program=program)
        result = self.attach()
        self.assertSuccess(result, "runs Redis %s, %s" % (version, UNTESTED))
        self.assertEqual(result.stdout.count(UNTESTED), 1)
        self.assertIn('"untested-server"', self.cli("doctor", "--json").stdout)
        self.assertSuccess(self.cli("node", "add", self.start_node(program).addr, "--replica-of", self.cluster.nodes[0].addr), UNTESTED)


class IncompatibleModule(VersionTest):
    OLD = {"module": False, "config": {"loadmodule": harness.bin_path("old_module.so")}}

    def test_it_counts_as_missing(self):
        self.start_cluster(1, **self.OLD)
        (node,) = self.cluster.nodes
        result = self.attach()
        self.assertExit(result, FAILED, INCOMPATIBLE)
        self.assertNotIn(UNTESTED, result.stdout)
        self.assertIn(INCOMPATIBLE, self.cli("doctor", node.addr, "--json", meta=False).stdout)

        # With a compatible module, the proxy would tag the second command of a pipeline.
        proxy = Proxy(self.cluster)
        self.addCleanup(proxy.stop)
        with proxy.client() as c:
            c.ok("SET", "key", 0)
            self.assertEqual(c.pipeline([("INCR", "key")] * 3), [1, 2, 3])

        del node.config["loadmodule"]
        node.restart(module=True)
        self.cluster.wait_ok()
        self.assertSuccess(self.attach())
        self.assertExit(self.cli("node", "add", self.start_node(**self.OLD).addr, "--replica-of", node.addr), FAILED, INCOMPATIBLE)


@pytest.mark.ci
class ProxyIsUpgradedFirst(VersionTest):
    def start_older_module(self):
        settings = os.path.join(harness.temp_dir("older"), "module.conf")
        with open(settings, "w") as file:
            file.write("loadmodule %s no-interface\n" % os.path.abspath(harness.bin_path("old_module.so")))
        self.start_cluster(1, module=False, config={"include": settings})
        return self.cluster.nodes[0]

    @pytest.mark.core
    def test_an_older_module_that_denies_the_check_gets_no_command(self):
        node = self.start_older_module()
        node("ACL", "SETUSER", node.user or "default", "-kw.version.17")
        proxy = Proxy(self.cluster, {"cluster-client-username": ""}, wait=False)
        self.addCleanup(proxy.stop)
        c = self.enterContext(wait_until(proxy.client, what="the proxy to listen"))
        self.assertIn("NOPERM", c("SET", "key", 1).text)
        node("ACL", "SETUSER", node.user or "default", "+@all")
        wait_until(lambda: "is older than this proxy" in c("SET", "key", 1).text, 30, "the refusal")
        self.assertEqual(node("DBSIZE"), 0)

    @pytest.mark.core
    def test_this_module_replies_to_a_user_that_may_not_run_the_check(self):
        self.start_cluster(1)
        (node,) = self.cluster.nodes
        node("ACL", "SETUSER", node.user or "default", "-kw.version.17")
        proxy = Proxy(self.cluster, {"cluster-client-username": ""})
        self.addCleanup(proxy.stop)
        self.enterContext(proxy.client()).ok("SET", "key", 1)

    @pytest.mark.core
    def test_an_older_module_gets_no_command(self):
        node = self.start_older_module()
        proxy = Proxy(self.cluster, wait=False)
        self.addCleanup(proxy.stop)
        c = self.enterContext(wait_until(proxy.client, what="the proxy to listen"))
        self.assertIn("The module on node %s is older than this proxy" % node.addr, c("SET", "key", 1).text)
        self.assertEqual(node("DBSIZE"), 0)

        del node.config["include"]
        node.restart(module=True)
        wait_until(lambda: c("SET", "key", 1) == b"OK", 30, "a write after the upgrade")

    @pytest.mark.core
    def test_a_hot_restart_stops_at_an_older_module(self):
        self.start_older_module()
        proxy = Proxy(self.cluster, wait=False)
        self.addCleanup(proxy.stop)
        c = self.enterContext(wait_until(proxy.client, what="the proxy to listen"))
        self.assertIn("older than this proxy", c("SET", "key", 1).text)
        result = restart_harness.request_upgrade(proxy)
        self.assertNotEqual(result.returncode, 0)
        self.assertIn("Upgrade the module on all nodes before the proxies", result.stdout)
        wait_until(lambda: 1 in processes.reap_daemons(), what="the new process to exit")
        self.assertIn("Exiting: the module on a primary is older than this proxy", proxy.log())
        self.assertEqual(c("ECHO", "still served"), b"still served")

    @pytest.mark.core
    def test_an_older_metadata_node_is_not_used(self):
        self.start_cluster(1)
        self.assertSuccess(self.attach())
        (node,) = self.meta.nodes
        older = shutil.copy(harness.bin_path("keyway-meta"), harness.temp_dir("older"))
        with open(older, "r+b") as file:
            image = file.read()
            file.seek(0)
            file.write(image.replace(b"interface\0", b"something\0"))
        node.program = older
        node.restart()
        proxy = Proxy(self.cluster, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(proxy.stop)
        wait_until(lambda: "Upgrade all metadata nodes" in proxy.log(), 30, "the refusal")
        self.assertNotEqual(proxy.info()["meta_cross_slot_writes"], "enabled")

        node.program = harness.bin_path("keyway-meta")
        node.restart()
        wait_until(lambda: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "the upgraded node to be used")


class RollingUpgrade(VersionTest):
    """The metadata service is upgraded first, so it must fail over between nodes that have another module version."""

    def other_version(self, node):
        """Restarts the node with the real module, which reports the previous version to every program."""
        library, settings = (os.path.join(node.dir, name) for name in ("other.so", "other.conf"))
        with open(harness.bin_path("keyway.so"), "rb") as original, open(library, "wb") as copy:
            copy.write(original.read().replace(b"kw.version.", b"kw.earlier."))
        with open(settings, "w") as file:
            file.write("loadmodule %s %s\n" % (os.path.abspath(harness.bin_path("old_module.so")), library))
        node.config = {**node.config, "include": settings}
        node.restart(module=False)

    def wait_member(self, node):
        wait_until(lambda: node.info("replication").get("master_link_status") == "up", 30, "the replica to synchronize")
        wait_until(lambda: node.info("keyway")["keyway_lease"] == "held" and self.meta.in_sync().get(node.id), 30, "a member")
        wait_until(lambda: pairs(self.meta.leader().keyway("SHARDS")[0])["on_crash"].startswith("a replica takes over"), 30, "a candidate")

    def crash(self, primary, successor, client):
        count = client.ok("INCR", "count")
        # To the proxy, a node with the other version has no module, so the write has waited for no replica.
        offset = int(primary.info("replication")["master_repl_offset"])
        wait_until(lambda: int(successor.info("replication")["slave_repl_offset"]) >= offset, 30, "the write to be replicated")
        primary.kill()
        wait_until(lambda: successor("ROLE")[0] == b"master", 30, "the promotion")
        self.assertEqual(client("GET", "count"), b"%d" % count)

    @pytest.mark.core
    @pytest.mark.long
    def test_failover_works_in_every_combination_of_versions(self):
        self.start_cluster(1, 1)
        first, second = self.cluster.nodes
        self.meta.attach(self.cluster)
        proxy = Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 30000})
        self.addCleanup(proxy.stop)
        client = self.enterContext(proxy.client())

        second.kill()
        wait_until(lambda: not self.meta.in_sync()[second.id], 30, "the replica to leave the set")
        self.other_version(second)
        self.wait_member(second)
        self.assertIn(second.addr + " has another version of the Keyway module", self.cli("status").stdout)
        self.crash(first, second, client)  # from this version to the other

        self.other_version(first)
        self.wait_member(first)
        self.crash(second, first, client)  # both have the other version

        del second.config["include"]
        second.restart(module=True)
        self.wait_member(second)
        self.assertSuccess(self.cli("failover", first.addr))  # as the upgrade does
        self.wait_member(first)
        self.assertSuccess(self.cli("failover", second.addr))
        self.wait_member(second)
        self.crash(first, second, client)  # from the other version to this one
