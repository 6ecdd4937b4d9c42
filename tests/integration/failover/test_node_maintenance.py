"""How the metadata leader maintains the Redis nodes: managed and stored settings, the script probe and failed steps.
"""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import harness
from cli_harness import DEGRADED, FAILED, CliTest
from harness import Cluster, ReplyError, wait_until
from meta_harness import SECRET, pairs

MANAGED = {
    "cluster-replica-no-failover": b"yes",
    "cluster-require-full-coverage": b"no",
    "cluster-allow-replica-migration": b"no",
    "busy-reply-threshold": b"300",
}
ORIGINAL = {
    "cluster-replica-no-failover": b"no",
    "cluster-require-full-coverage": b"yes",
    "cluster-allow-replica-migration": b"yes",
    "busy-reply-threshold": b"1234",
    "ignore-warnings": b"ARM64-COW-BUG",
}


def settings(node, names):
    return {name: node("CONFIG", "GET", name)[1] for name in names}


def config_path(node):
    return os.path.join(node.dir, "redis.conf")


def config_text(node):
    with open(config_path(node)) as file:
        return file.read()


def restart_from_file(node):
    """Moves the node's arguments to a configuration file, with the ORIGINAL values, and restarts it."""
    argv = node._argv()
    with open(argv[2]) as included:  # CONFIG REWRITE would duplicate the users of an included file
        lines = included.readlines() + ['%s "%s"\n' % (name[2:], value) for name, value in zip(argv[3::2], argv[4::2])]
    with open(config_path(node), "w") as file:
        file.writelines(lines + ["%s %s\n" % (name, value.decode()) for name, value in ORIGINAL.items()])
    node._argv = lambda: [node.program, config_path(node)]
    restart(node)


def restart(node):
    node.kill()
    node.start()


class MaintenanceTest(CliTest):
    meta_nodes = 1

    @classmethod
    def setUpClass(cls):
        super().setUpClass()

    def attach_and_wait(self):
        self.meta.attach(self.cluster)
        wait_until(lambda: all(settings(node, MANAGED) == MANAGED for node in self.cluster.nodes), 30, "the managed settings")

    def start_proxy(self):
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(proxy.stop)
        client = proxy.client()
        self.addCleanup(client.close)
        wait_until(lambda: client("SET", "ready", 1) == b"OK", 30, "the proxy to serve")
        return client

    def deny(self, node, command, *exceptions):
        node("ACL", "SETUSER", node.user, "-" + command, *exceptions)
        self.addCleanup(node, "ACL", "SETUSER", node.user, "+@all")

    def warning(self, *texts):
        warnings = pairs(self.meta.leader().keyway("STATUS"))["warnings"]
        return next((warning for warning in map(bytes.decode, warnings) if all(text in warning for text in texts)), None)

    def is_reported(self, text):
        return any(text.encode() in problem for problem in pairs(self.meta.leader().keyway("STATUS"))["problems"])

    def findings(self):
        return {finding["code"]: finding["text"] for finding in json.loads(self.cli("doctor", "--json").stdout)["findings"]}


class Detach(MaintenanceTest):
    def setUp(self):
        self.cluster = Cluster(primaries=1, replicas=2, node_timeout=15000)
        self.addCleanup(self.cluster.stop)
        self.addCleanup(self.cli, "detach", "--yes")
        self.primary, *self.replicas = self.cluster.nodes
        for node in self.replicas:
            restart_from_file(node)
        for name, value in ORIGINAL.items():
            self.primary("CONFIG", "SET", name, value)
        self.attach_and_wait()

    def assert_restored(self, node):
        self.assertEqual(settings(node, ORIGINAL), ORIGINAL)
        if node is not self.primary:
            restart(node)
            self.assertEqual(settings(node, ORIGINAL), ORIGINAL, "the configuration file")

    def test_detach_restores_memory_and_rewritten_files(self):
        rewritten, untouched = self.replicas
        text = config_text(untouched)
        rewritten("CONFIG", "REWRITE")
        self.assertSuccess(self.cli("detach", "--yes"))
        for node in self.cluster.nodes:
            self.assert_restored(node)
        self.assertEqual(config_text(untouched), text)

    def test_a_node_that_was_missed_is_reported_and_can_be_restored_directly(self):
        missed = self.replicas[0]
        missed("CONFIG", "REWRITE")
        missed.kill()
        self.assertExit(self.cli("detach", "--yes"), DEGRADED, missed.addr, "detach --nodes")
        missed.start()
        self.assertEqual(settings(missed, MANAGED), MANAGED)
        self.assertSuccess(self.cli("detach", "--nodes", missed.addr), "3 of 3 nodes")
        self.assert_restored(missed)

    def test_attaching_another_cluster_restores_the_old_nodes(self):
        other = Cluster(primaries=1)
        self.addCleanup(other.stop)
        self.replicas[0]("CONFIG", "REWRITE")
        self.assertSuccess(self.cli("attach", other.nodes[0].addr, "--replace"))
        for node in self.cluster.nodes:
            self.assert_restored(node)
        wait_until(lambda: settings(other.nodes[0], MANAGED) == MANAGED, 30, "the managed settings")
        self.assertSuccess(self.cli("detach", "--yes"))

    def test_a_shard_gets_the_settings_when_it_joins_and_is_restored_when_it_leaves(self):
        self.meta.leader().keyway("NODECONFIG", "SET", "maxmemory-samples", 9)
        node = harness.Server(cluster=True, config={name: value.decode() for name, value in ORIGINAL.items()}).start()
        self.addCleanup(node.kill)
        self.assertSuccess(self.cli("shard", "add", node.addr, "--empty", "--yes"))
        expected = {**MANAGED, "maxmemory-samples": b"9"}
        wait_until(lambda: settings(node, expected) == expected, 30, "the managed and stored settings")
        self.assertSuccess(self.cli("shard", "remove", node.addr, "--yes"))
        self.assertEqual(settings(node, ORIGINAL), ORIGINAL)
        wait_until(lambda: self.meta.leader().keyway("COUNT", "node-config") == 4, 30, "one setting and three progress records")

    def test_node_remove_restores_the_node_or_fails(self):
        for node in self.replicas:
            node("CONFIG", "REWRITE")
        self.assertSuccess(self.cli("node", "remove", self.replicas[0].addr, "--yes"))
        self.assert_restored(self.replicas[0])
        self.deny(self.replicas[1], "config|rewrite")
        self.assertExit(self.cli("node", "remove", self.replicas[1].addr, "--yes"), FAILED, "CONFIG REWRITE failed", "NOPERM")


class Attached(MaintenanceTest):
    shards = {"primaries": 2, "replicas": 1, "node_timeout": 15000}

    def setUp(self):
        self.cluster.wait_ok()
        self.attach_and_wait()
        self.primary = self.cluster.primary_of(0)
        self.replica = self.cluster.replicas_of(self.primary)[0]

    def test_detach_stops_cross_slot_writes_and_forgets_stored_settings(self):
        client = self.start_proxy()
        command = ("MSETNX", self.cluster.key(0), 1, self.cluster.key(1), 1)
        client.ok("CONFIG", "SET", "maxmemory-samples", 7)
        self.assertSuccess(self.cli("detach", "--yes"))
        wait_until(lambda: "require an attached cluster" in str(client(*command)), 15, "cross-slot writes to be rejected")
        self.assertEqual(client.ok("KEYWAY", "NODECONFIG", "LIST"), [])
        self.attach_and_wait()
        wait_until(lambda: "require an attached cluster" not in str(client(*command)), 15, "cross-slot writes to resume")

    def test_settings_that_servers_print_differently_are_not_drift(self):
        client = self.start_proxy()
        values = {  # a stored value, and a value that really differs
            "notify-keyspace-events": ("KEAn", "KEAm"),
            "client-output-buffer-limit": ("pubsub 64MB 16mb 60 replica 1gb 0 0", "pubsub 64mb 16mb 6"),
            "latency-tracking-info-percentiles": ("50.0 99.90", "50 99.99"),
            "shutdown-on-sigint": ("force now", "now"),
            "oom-score-adj-values": ("0 +200 0800", "0 800 200"),
            "hz": ("0", "2"),
            "repl-backlog-size": ("1kb", "1mb"),
            "maxmemory-clients": ("0%", "1%"),
            "save": ("09000 1", "9000 1 9900 1"),
        }
        stored = [arg for name, (value, _) in values.items() for arg in (name, value)]
        for node in self.cluster.nodes:
            self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", *values))
            node("CONFIG", "SET", *stored)
        self.addCleanup(client.ok, "KEYWAY", "NODECONFIG", "DEL", *values)
        self.meta.leader().keyway("NODECONFIG", "SET", *stored)
        self.assertNotIn("setting-drift", self.findings())
        for name, (value, other) in values.items():
            self.primary("CONFIG", "SET", name, other)
            self.assertIn("(%s is " % name, self.findings().get("setting-drift", ""))
            self.primary("CONFIG", "SET", name, value)

    def test_stored_settings_survive_a_restart_and_drift_is_reported(self):
        client = self.start_proxy()
        stored = ("notify-keyspace-events", "KEA", "Repl-Backlog-Size", "2mb")
        client.ok("CONFIG", "SET", *stored, "slave-priority", 50, "masterauth", self.primary.password, "slowlog-max-len", 77)
        self.assertEqual(client.ok("CONFIG", "GET", "slowlog-max-len")[1], b"77")
        expected = settings(self.primary, ["notify-keyspace-events", "repl-backlog-size"])
        restart(self.replica)
        wait_until(lambda: settings(self.replica, expected) == expected, 15, "the stored settings")
        self.assertEqual(self.replica("CONFIG", "GET", "replica-priority")[1], b"100")
        listed = client.ok("KEYWAY", "NODECONFIG", "LIST")
        self.assertEqual(dict(zip(listed[::2], listed[1::2])), {b"notify-keyspace-events": b"KEA", b"repl-backlog-size": b"2mb"})
        self.assertNotIn("setting-drift", self.findings())

        self.primary("CONFIG", "SET", "notify-keyspace-events", "")
        self.assertIn(self.primary.addr + " (notify-keyspace-events is '' instead of 'KEA')", self.findings()["setting-drift"])
        self.assertEqual(client.ok("KEYWAY", "NODECONFIG", "DEL", "NOTIFY-KEYSPACE-EVENTS", "repl-backlog-size", "hz"), 2)
        self.assertNotIn("setting-drift", self.findings())
        with self.meta.raw() as leader:
            self.assertIsInstance(leader("KEYWAY", "NODECONFIG", "SET", "requirepass", "x"), ReplyError)

    def progress(self, node):
        """Returns the fields after the run ID in the leader's record of the node's current process."""
        fields = (self.meta.leader().keyway("GET", "node-config", b"node:" + node("CLUSTER", "MYID")) or b"").decode().split()
        return fields[1:] if fields[:1] == [node.info("server")["run_id"]] else None

    def test_a_new_leader_changes_only_the_nodes_that_restarted(self):
        leader, name = self.meta.leader(), "maxmemory-samples"
        leader.keyway("NODECONFIG", "SET", "no-such-setting", 1, name, 9)
        self.addCleanup(leader.keyway, "NODECONFIG", "DEL", "no-such-setting", name)
        overridden = self.cluster.replicas_of(self.cluster.primary_of(1))[0]
        restart(overridden)
        wait_until(lambda: len(self.progress(overridden) or []) == 2, 30, "only the rejected setting to remain")
        overridden("CONFIG", "SET", name, 3)
        wait_until(lambda: self.progress(self.primary), 30, "the record of the primary")
        self.primary("CONFIG", "SET", name, 3)

        leader.kill()
        restart(self.replica)
        overridden("CONFIG", "RESETSTAT")
        self.meta.start()
        wait_until(lambda: settings(self.replica, [name]) == {name: b"9"}, 30, "the stored setting on the restarted node")
        wait_until(lambda: "failed_calls=0" not in overridden.info("commandstats").get("cmdstat_config|set", "failed_calls=0"), 30, "a retry")
        for node in (self.primary, overridden):
            self.assertEqual(settings(node, [name]), {name: b"3"})
        self.assertIn("setting-drift", self.findings())

    def test_a_changed_managed_setting_is_set_again(self):
        client = self.start_proxy()
        client.ok("CONFIG", "SET", "lua-time-limit", 60000)
        self.assertEqual(settings(self.primary, MANAGED), MANAGED, "a long script would look like a failure")
        client.ok("CONFIG", "SET", "cluster-replica-no-failover", "no", "lua-time-limit", 10)
        wait_until(lambda: all(settings(node, MANAGED) == MANAGED for node in self.cluster.nodes), 30, "the managed settings")

    def test_a_rejected_stored_setting_is_reported(self):
        self.meta.leader().keyway("NODECONFIG", "SET", "no-such-setting", 1, "maxmemory-samples", 9)
        restart(self.replica)
        wait_until(lambda: self.warning("rejects a stored setting", "no-such-setting"), 30, "a warning")
        self.assertSuccess(self.cli("ops"), "no-such-setting")
        self.assertEqual(self.replica("CONFIG", "GET", "maxmemory-samples")[1], b"9")
        self.meta.leader().keyway("NODECONFIG", "DEL", "no-such-setting", "maxmemory-samples")
        wait_until(lambda: not self.warning("rejects a stored setting"), 30, "the warning to clear")

    def test_a_primary_that_rejects_scripts_is_reported_and_fails_a_reshard(self):
        """Until the reshard has started, the node allows the one script that the access check asks about."""
        self.addCleanup(wait_until, lambda: not self.is_reported("denies EVAL"), 30, "the problem to clear")
        self.deny(self.primary, "eval", "+eval|script")
        self.addCleanup(self.cli, "ops", "cancel")
        error = "node %s rejected a step (NOPERM" % self.primary.addr
        reshard = ("reshard", "--from", self.primary.addr, "--to", self.cluster.primary_of(1).addr, "--slots", 2, "--yes")
        running = self.enterContext(ThreadPoolExecutor()).submit(self.cli, *reshard)
        wait_until(lambda: running.done() or self.meta.leader().keyway("OPS"), 30, "the reshard to start")
        self.deny(self.primary, "eval")
        self.assertExit(running.result(), FAILED, "has made no progress", error)
        wait_until(lambda: self.is_reported("denies EVAL"), 30, "the access check")
        self.assertExit(self.cli(*reshard), FAILED, "denies EVAL, so slot migration is disabled")
        self.assertSuccess(self.cli("ops"), error)
        self.assertTrue(self.warning("migration is stalled", error))
        self.assertIn(error, self.meta.leader().log())

        wait_until(lambda: self.warning(self.primary.addr + " cannot run scripts (NOPERM", "keyway-cli failover"), 30, "a warning")
        self.assertExit(self.cli("doctor"), DEGRADED, "keyway-cli failover " + self.primary.addr)
        self.primary("ACL", "SETUSER", self.primary.user, "+eval")
        wait_until(lambda: self.meta.leader().keyway("OPS") == [], 60, "the migration to finish")
        wait_until(lambda: not self.warning("cannot run scripts"), 30, "the warning to clear")
        self.assertNotIn("scripts-rejected", self.findings())

    def test_a_rejected_failover_step_reaches_the_operator(self):
        """Without EVAL_RO, the access check cannot see that CLIENT PAUSE is denied, so the failover is not rejected early."""
        self.addCleanup(wait_until, lambda: not self.is_reported("denies EVAL_RO"), 30, "the problem to clear")
        self.deny(self.primary, "eval_ro")
        wait_until(lambda: self.is_reported("denies EVAL_RO"), 30, "the access check")
        self.deny(self.primary, "client|pause")
        wait_until(lambda: self.replica.info("replication")["master_link_status"] == "up", 30, "the replica to sync")
        self.assertExit(self.cli("failover", self.primary.addr), FAILED, "%s rejected a step (NOPERM" % self.primary.addr)
