"""A cluster is reported as healthy only if writes and failover work, and as down if any slot is unavailable."""

import json
import os
import time

import pytest

import harness
import tls_harness
import web
from cli_harness import DEGRADED, DOWN, FAILED, HEALTHY, CliTest
from harness import Cluster, Server, free_port, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster
from node_settings import PASSWORD, USER


def setting(node, name):
    return node("CONFIG", "GET", name)[1].decode()


def is_primary(node):
    return node.info("replication")["role"] == "master"


def metric(meta_node, name):
    text = web.get(meta_node.directives["metrics-port"], "/metrics", "default:" + SECRET).text
    return next(float(line.split()[1]) for line in text.splitlines() if line.startswith(name + " "))


class HealthTest(CliTest):
    """Each test starts its own servers."""

    @classmethod
    def setUpClass(cls):
        pass

    def start_meta(self, count=1, directives=None):
        settings = {**(LONG_TIMEOUTS if count > 1 else {}), **(directives or {})}
        self.meta = MetaCluster(count, settings, start=False)
        self.addCleanup(self.meta.close)
        for node in self.meta.nodes:
            node.directives["metrics-port"] = free_port()
        self.meta.start()
        self.meta.wait_leader()

    def start_cluster(self, primaries=1, replicas=1, **options):
        self.cluster = Cluster(primaries, replicas, **{"node_timeout": 15000, **options})
        self.addCleanup(self.cluster.stop)
        return self.cluster.nodes

    def attach_and_wait(self):
        self.assertSuccess(self.attach(), "Attached")
        for node in self.cluster.nodes:
            self.wait_setting(node, "yes")

    def start_managed_proxy(self, **settings):
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, **settings})
        self.addCleanup(proxy.stop)
        wait_until(lambda: proxy.info("keyway")["shards_answering"] != "0", what="the proxy to reach the shards")
        return proxy

    def wait_setting(self, node, value):
        wait_until(lambda: setting(node, "cluster-replica-no-failover") == value, what="cluster-replica-no-failover " + value)

    def wait_status(self, code, *texts):
        outputs = []

        def matches():
            result = self.cli("status", "--json")
            outputs.append(result.stdout)
            return result.returncode == code and all(text in result.stdout for text in texts)

        try:
            wait_until(matches, 30, "status to exit with %d and report %r" % (code, texts))
        except harness.WaitTimeout as error:
            self.fail("%s\n%s" % (error, outputs[-1]))
        return json.loads(outputs[-1])


class Credentials(HealthTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_a_stale_password_is_reported_and_a_new_one_restores_failover(self):
        self.start_meta()
        primary, replica = self.start_cluster()
        self.attach_and_wait()
        (meta,) = self.meta.nodes
        meta.directives["cluster-password"] = "stale"
        meta.restart()

        status = self.wait_status(DEGRADED, "Metadata node 1 cannot log in", "and 1 more (WRONGPASS")
        self.assertEqual([(node["reachable"], node["offset"]) for node in status["nodes"]], [(1, -1)] * 2)
        self.assertExit(self.cli("doctor"), DEGRADED, "cannot log in")
        self.assertEqual(metric(meta, "keyway_meta_failover_problems"), 1)
        self.assertEqual(metric(meta, "keyway_meta_redis_nodes_down"), 0)
        page = json.loads(web.get(meta.directives["metrics-port"], "/status.json", "default:" + SECRET).text)
        self.assertIn("WRONGPASS", page["service"]["status"]["problems"][0])
        with meta.raw() as client:
            self.assertIn("rejects the metadata service", client("KEYWAY", "FAILOVER", primary.addr).text)

        meta("CONFIG", "SET", "cluster-password", PASSWORD)
        self.wait_status(HEALTHY)
        wait_until(lambda: all(node["offset"] >= 0 for node in self.status()["nodes"]), what="replication offsets")
        self.assertEqual(metric(meta, "keyway_meta_failover_problems"), 0)
        primary.kill()
        wait_until(lambda: is_primary(replica), what="the promotion")

    def test_every_metadata_node_is_checked(self):
        self.start_meta(3)
        nodes = self.start_cluster()
        follower = self.meta.followers()[0]
        follower("CONFIG", "SET", "cluster-password", "stale")
        self.assertExit(self.attach(), FAILED, "metadata node %d cannot log in" % follower.id, "WRONGPASS")
        self.assertEqual(self.meta.leader().status()["attached"], 0)
        self.assertEqual(setting(nodes[1], "cluster-replica-no-failover"), "no")

        follower("CONFIG", "SET", "cluster-password", PASSWORD)
        self.attach_and_wait()
        # The follower's connections stay authenticated, but it could not open new ones.
        follower("CONFIG", "SET", "cluster-username", "nobody")
        self.wait_status(DEGRADED, "Metadata node %d cannot log in" % follower.id)
        follower("CONFIG", "SET", "cluster-username", USER)
        self.wait_status(HEALTHY)

        leader = self.meta.leader()
        leader("CONFIG", "SET", "cluster-password", "")
        self.meta.wait_leader(other_than=leader)
        self.wait_status(DEGRADED, "Metadata node %d cannot log in" % leader.id)

    def test_create_changes_nothing_if_the_service_has_no_access(self):
        self.start_meta(directives={"cluster-username": "meta"})
        node = Server(cluster=True).start()
        self.addCleanup(node.kill)
        self.assertExit(self.cli("create", node.addr), FAILED, "WRONGPASS", "no changes were made")
        node("ACL", "SETUSER", "meta", "on", ">" + PASSWORD, "-@all")
        self.assertExit(self.cli("create", node.addr), FAILED, "denies INFO, CLUSTER NODES")
        self.assertIn(b"cluster_slots_assigned:0", node("CLUSTER", "INFO"))

    def test_node_add_requires_access(self):
        self.start_meta(directives={"cluster-username": "meta"})
        (primary,) = self.start_cluster(replicas=0)
        primary("ACL", "SETUSER", "meta", "on", ">" + PASSWORD, "~*", "&*", "+@all")
        self.attach_and_wait()
        node = Server(cluster=True).start()
        self.addCleanup(node.kill)
        self.assertExit(self.cli("node", "add", node.addr, "--replica-of", primary.addr), FAILED, "cannot log in")
        self.assertIn(b"cluster_known_nodes:1", node("CLUSTER", "INFO"))

    def test_a_primary_that_rejects_connections_is_not_replaced(self):
        self.start_meta(directives={"down-after": 1000})
        primary, replica = self.start_cluster()
        self.attach_and_wait()
        with primary.client() as admin:
            admin.ok("CONFIG", "SET", "maxclients", 1)
            admin.ok("CLIENT", "KILL", "TYPE", "normal")
            self.wait_status(DEGRADED, "cannot log in to Redis node " + primary.addr, "max number of clients")

            def rejections():
                return int(harness.parse_info(admin.ok("INFO", "stats"))["rejected_connections"])

            # With the reconnect backoff, this many attempts take longer than down-after.
            enough = rejections() + 20
            wait_until(lambda: rejections() >= enough, 60, "further connection attempts")
            self.assertFalse(is_primary(replica))
            self.assertEqual(self.status()["unavailable_slots"], 0)
            admin.ok("CONFIG", "SET", "maxclients", 100)

    def test_tls_problems_are_not_an_outage(self):
        certificate = tls_harness.Authority().issue("node")
        untrusted = tls_harness.Authority("other").issue("meta")
        self.start_meta(directives={"down-after": 1000})
        (node,) = self.start_cluster(replicas=0, machines=[tls_harness.TlsOnly(certificate)])
        (meta,) = self.meta.nodes
        meta.keyway("ATTACH", node("CLUSTER", "NODES"))
        self.wait_status(DEGRADED, "'tls-cluster' setting")
        meta.directives.update({"tls-cluster": "yes", **untrusted.directives()})
        meta.restart()
        self.wait_status(DEGRADED, "cannot log in", "TLS: ")


class DeniedCommands(HealthTest):
    def test_without_config_an_unresponsive_primary_is_left_to_redis(self):
        self.start_meta(directives={"cluster-username": "meta", "down-after": 1000})
        primary, replica = nodes = self.start_cluster()
        for node in nodes:
            node("ACL", "SETUSER", "meta", "on", ">" + PASSWORD, "~*", "&*", "+@all", "-config")
        self.assertSuccess(self.attach(), "denies CONFIG SET", "own failover stays on")
        self.wait_status(DEGRADED, "lacks permissions on 2 Redis nodes", "denies CONFIG SET")
        primary.freeze()  # looks the same as a script that runs for less than the default busy-reply-threshold
        self.addCleanup(primary.thaw)
        self.wait_status(DOWN, "deny commands that a safe failover needs")
        self.assertFalse(is_primary(replica))

    @pytest.mark.core
    @pytest.mark.long
    def test_a_revoked_command_hands_the_shard_back_to_redis(self):
        self.start_meta()
        first, second, replica, other_replica = self.start_cluster(primaries=2)
        self.attach_and_wait()
        replica("ACL", "SETUSER", replica.user, "-cluster|failover")
        self.wait_status(DEGRADED, replica.addr + " denies CLUSTER FAILOVER")
        self.wait_setting(replica, "no")
        self.assertEqual(setting(other_replica, "cluster-replica-no-failover"), "yes")
        with self.meta.raw() as client:
            self.assertIn("deny commands", client("KEYWAY", "FAILOVER", first.addr, "FORCE").text)
            self.assertIn("denies CLUSTER FAILOVER", client("KEYWAY", "REBALANCE").text)
        replica("ACL", "SETUSER", replica.user, "+@all")
        self.wait_setting(replica, "yes")
        self.wait_status(HEALTHY)

    @pytest.mark.core
    @pytest.mark.long
    def test_the_commands_of_the_promotion_script_are_checked(self):
        self.start_meta()
        _, replica = self.start_cluster()
        replica("ACL", "SETUSER", replica.user, "-cluster|addslotsrange", "-cluster|delslotsrange", "-kw.handover")
        self.assertSuccess(self.attach(), "denies CLUSTER ADDSLOTSRANGE, CLUSTER DELSLOTSRANGE, KW.HANDOVER")

    @pytest.mark.core
    @pytest.mark.long
    def test_no_replica_is_promoted_by_a_script_that_could_yield(self):
        """The node allows what the access check asks about, as if the command had been revoked after the last check."""
        self.start_meta()
        primary, replica = self.start_cluster()
        self.attach_and_wait()
        self.meta.wait_in_sync(replica)
        replica("ACL", "SETUSER", replica.user, "-kw.handover", "+kw.handover|action")
        primary.kill()
        wait_until(lambda: "kw.handover" in repr(replica("ACL", "LOG")), what="an attempt to promote the replica")
        self.assertFalse(is_primary(replica))
        replica("CONFIG", "SET", "slowlog-log-slower-than", 0, "slowlog-max-len", 100000)
        replica("ACL", "SETUSER", replica.user, "+@all")
        wait_until(lambda: is_primary(replica), what="the promotion")
        self.assertIn("b'busy-reply-threshold', b'86400000'", repr(replica("SLOWLOG", "GET", -1)))
        self.assertEqual(setting(replica, "busy-reply-threshold"), "300")

    def test_a_new_leader_fails_over_after_config_was_revoked(self):
        """Redis Cluster's own failover is off and cannot be turned on again, so the shard must not be left to it."""
        self.start_meta(directives={"cluster-username": "meta"})
        primary, replica = nodes = self.start_cluster()
        (meta,) = self.meta.nodes
        for node in nodes:
            node("ACL", "SETUSER", "meta", "on", ">" + PASSWORD, "~*", "&*", "+@all")
        self.attach_and_wait()
        for node in nodes:
            key = b"node:" + node("CLUSTER", "MYID")
            wait_until(lambda: (meta.keyway("GET", "node-config", key) or b"").endswith(b" 1"), what="the progress record")
            node("ACL", "SETUSER", "meta", "-config")
        meta.restart()
        self.wait_status(DEGRADED, "lacks permissions on 2 Redis nodes")
        primary.kill()
        wait_until(lambda: is_primary(replica), what="the promotion")

    def test_renamed_commands_disable_only_dependent_features(self):
        self.start_meta()
        primary, replica = self.start_cluster(config={"include": self.write_config('rename-command MIGRATE ""')})
        primary("ACL", "SETUSER", primary.user, "-client|pause")
        self.attach_and_wait()
        self.wait_status(HEALTHY, "denies MIGRATE. Slot migration is disabled", "denies CLIENT PAUSE. Planned failover")
        with self.meta.raw() as client:
            self.assertIn("denies MIGRATE", client("KEYWAY", "REBALANCE").text)
            self.assertIn("denies CLIENT PAUSE", client("KEYWAY", "FAILOVER", primary.addr).text)
        primary.kill()
        wait_until(lambda: is_primary(replica), what="the promotion")

    def test_an_unexpected_error_in_the_access_check_is_reported(self):
        self.start_meta()
        renames = 'rename-command EVAL_RO ""\nrename-command ECHO EVAL_RO'
        (node,) = self.start_cluster(replicas=0, config={"include": self.write_config(renames)})
        self.meta.leader().keyway("ATTACH", node("CLUSTER", "NODES"))
        self.wait_status(DEGRADED, node.addr + " denies EVAL_RO (ERR wrong number of arguments")

    def test_a_replica_that_serves_no_stale_data_is_left_to_redis(self):
        """It would reject the script that promotes it."""
        self.start_meta()
        _, replica = self.start_cluster()
        self.attach_and_wait()
        replica("CONFIG", "SET", "replica-serve-stale-data", "no")
        self.wait_status(DEGRADED, replica.addr + " denies", "replica-serve-stale-data yes")
        self.wait_setting(replica, "no")
        replica("CONFIG", "SET", "replica-serve-stale-data", "yes")
        self.wait_setting(replica, "yes")
        self.wait_status(HEALTHY)

    def write_config(self, text):
        path = harness.temp_dir("config") + "/redis.conf"
        with open(path, "w", encoding="utf-8") as file:
            file.write(text + "\n")
        return path


class RejectedWrites(HealthTest):
    """One cluster has a different cause on each primary, because the leader probes only every 5 seconds."""

    def wait_causes(self, causes):
        """`causes` maps each node to the texts of its error and its fix."""
        (meta,) = self.meta.nodes
        for node, (error, _) in causes.items():
            wait_until(lambda: node.addr + " rejects writes" in meta.log(), 30, "the probe to fail with " + error)
        self.assertEqual(metric(meta, "keyway_meta_primaries_rejecting_writes"), len(causes))
        self.assertExit(self.cli("status"), DEGRADED, "rejects writes (")
        findings = json.loads(self.cli("doctor", "--json").stdout)["findings"]
        self.assertNotIn("scripts-rejected", [finding["code"] for finding in findings])
        for node, (error, fix) in causes.items():
            for lines in (meta.log().splitlines(), [f["text"] for f in findings if f["code"] == "writes-rejected"]):
                self.assertTrue(any("%s rejects writes (%s" % (node.addr, error) in line and fix in line for line in lines), lines)

    @pytest.mark.core
    @pytest.mark.long
    def test_each_cause_is_reported_with_its_fix(self):
        self.start_meta()
        few, full, broken, denied, paused = nodes = self.start_cluster(primaries=5, replicas=0)
        self.attach_and_wait()
        login = {"cluster-client-username": "apps"}
        # One worker, because each new connection to a node restores the rules of the user.
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1, **login})
        self.addCleanup(proxy.stop)
        with proxy.client() as client:
            wait_until(lambda: client("DBSIZE") == 0 and denied("ACL", "GETUSER", "apps"), what="the proxy's user")
        wait_until(lambda: self.status()["proxies"], what="the proxy to register")
        # The server counts the first mark of the proxy's connection as a change. The checks must add none.
        changes = {node: node.info("persistence")["rdb_changes_since_last_save"] for node in nodes}
        changes[broken] = "0"  # it is saved below

        few("CONFIG", "SET", "min-replicas-to-write", 1000000)
        full("CONFIG", "SET", "maxmemory", 1)
        obstacle = os.path.join(setting(broken, "dir"), setting(broken, "dbfilename"))
        os.mkdir(obstacle)
        broken("CONFIG", "SET", "save", "3600 1")
        broken("BGSAVE")
        denied("ACL", "SETUSER", "apps", "-@write")
        paused("CLIENT", "PAUSE", 600000, "WRITE")
        self.wait_causes(
            {
                few: ("NOREPLICAS", "min-replicas-to-write"),
                full: ("OOM", "Raise the limit"),
                broken: ("MISCONF", "free up space"),
                denied: ("NOPERM for the proxies' user 'apps'", "ACL SETUSER"),
                paused: ("TIMEOUT", "CLIENT UNPAUSE"),
            }
        )

        few("CONFIG", "SET", "min-replicas-to-write", 0)
        full("CONFIG", "SET", "maxmemory", 0)
        os.rmdir(obstacle)
        broken("BGSAVE")
        denied("ACL", "SETUSER", "apps", "+@write")
        paused("CLIENT", "UNPAUSE")
        self.wait_status(HEALTHY)
        for node in nodes:
            self.assertIn("cmdstat_eval", node.info("commandstats"))
            self.assertEqual((node("DBSIZE"), node.info("persistence")["rdb_changes_since_last_save"]), (0, changes[node]))
            self.assertEqual(node.info("stats")["keyspace_misses"], "0")

    def test_too_few_replicas_for_durable(self):
        self.start_meta()
        self.start_cluster()
        self.attach_and_wait()
        proxy = self.start_managed_proxy(durable=2)
        self.wait_status(DEGRADED, "Too few replicas are connected for 'durable 2' in 1 shard")
        doctor = self.cli("doctor")
        self.assertExit(doctor, DEGRADED, "NOREPLICAS", "--replica-of")
        self.assertNotIn("majority of the metadata nodes", doctor.stdout)
        with proxy.client() as c:
            c.ok("CONFIG", "SET", "durable", 1)
            self.wait_status(HEALTHY)
            c.ok("KEYWAY", "FAMILY", "SET", "events", "events:*", "durable", 3)
            self.wait_status(DEGRADED, "'durable 3'")

    def test_a_node_that_considers_the_cluster_down(self):
        self.start_meta()
        first, second = self.start_cluster(primaries=2, replicas=0, config={"cluster-require-full-coverage": "yes"})
        self.attach_and_wait()
        second.kill()
        first("CONFIG", "SET", "cluster-node-timeout", 500)
        self.wait_status(DOWN, first.addr + " rejects writes (CLUSTERDOWN", "cluster bus")


class InSyncSets(HealthTest):
    def shard(self):
        (shard,) = self.status()["shards"]
        return shard

    @pytest.mark.core
    @pytest.mark.long
    def test_an_empty_set_is_degraded_and_force_reports_the_age(self):
        self.start_meta()
        primary, replica = self.start_cluster()
        (meta,) = self.meta.nodes
        self.assertSuccess(self.attach())
        self.assertEqual(self.shard()["in_sync"], [replica.addr])
        wait_until(lambda: self.shard()["loss_bytes"] == 0, what="equal offsets")
        for command in ("status", "doctor"):
            self.assertRegex(self.cli(command).stdout, r"\n1 +%s +a replica takes over\n" % replica.addr)
        self.assertEqual(metric(meta, 'keyway_meta_shard_in_sync_replicas{shard="1"}'), 1)

        replica("CONFIG", "SET", "masterauth", "wrong")
        replica("CLIENT", "KILL", "TYPE", "master")
        primary("SET", "unreplicated", 1)
        outcome = "no automatic failover; the data of %s is " % replica.addr
        (shard,) = self.wait_status(DEGRADED, "Shard 1 has no in-sync replica", outcome)["shards"]
        self.assertEqual((shard["in_sync"], shard["loss_bytes"]), ([], -1))
        self.assertGreater(shard["stale_ms"], 0)
        self.assertExit(self.cli("doctor"), DEGRADED, primary.addr + " has no in-sync replica", outcome)
        self.assertEqual(metric(meta, 'keyway_meta_shard_in_sync_replicas{shard="1"}'), 0)
        self.assertGreaterEqual(metric(meta, 'keyway_meta_shard_replica_age_seconds{shard="1"}'), 0)

        primary.kill()
        self.wait_status(DOWN, "no replica is in sync", "keyway-cli failover 1 --force")
        stale_ms, later = self.shard()["stale_ms"], time.monotonic() + 1.5
        while time.monotonic() < later:
            self.assertEqual(self.shard()["stale_ms"], stale_ms, "the loss must not grow during the outage")
        age = "up to %ds of writes" % -(-stale_ms // 1000)
        self.assertIn(age, self.cli("status").stdout)
        self.assertIn(age, self.cli("failover", 1, "--force").stdout)
        self.assertTrue(is_primary(replica))

    def test_a_set_whose_members_cannot_be_promoted_is_degraded(self):
        self.start_meta()
        primary, first, second = self.start_cluster(replicas=2)
        self.assertSuccess(self.attach())
        for node in (first, second):
            node("CONFIG", "SET", "replica-priority", 0)
        outcome = "no safe failover; its replicas have replica-priority 0"
        (shard,) = self.wait_status(DEGRADED, "Shard 1 cannot fail over safely", outcome)["shards"]
        self.assertEqual(shard["loss_bytes"], -1)
        self.assertExit(self.cli("doctor"), DEGRADED, primary.addr, "cannot fail over safely", outcome)

        first("CONFIG", "SET", "replica-priority", 100)
        self.meta.leader().keyway("PUT", "families", "durable-1", "1")
        self.wait_status(HEALTHY, "a replica takes over")
        second.kill()
        self.wait_status(DEGRADED, "no safe failover; a replica", "may have durable writes")

    def test_a_primary_without_a_lease_is_down(self):
        self.start_meta()
        primary, replica = self.start_cluster()
        self.assertSuccess(self.attach())
        self.assertSuccess(self.cli("failover", "pause"))
        replica.freeze()
        self.addCleanup(replica.thaw)
        primary.kill()
        primary.start()
        status = self.wait_status(DOWN, "has restarted. It has no lease")
        self.assertIn("waiting", [node["lease"] for node in status["nodes"]])
        self.assertRegex(self.cli("status").stdout, r"primary +%s +\w+ +no lease" % primary.addr)

    def test_commands_return_when_the_replicas_are_in_sync(self):
        self.start_meta()
        primary, replica = self.start_cluster()
        self.assertSuccess(self.attach())
        added = Server(cluster=True).start()
        self.addCleanup(added.kill)
        self.assertSuccess(self.cli("node", "add", added.addr, "--replica-of", 1), "is in sync")
        self.assertCountEqual(self.shard()["in_sync"], [replica.addr, added.addr])
        self.assertSuccess(self.cli("failover", 1, "--to", replica.addr))
        self.assertCountEqual(self.shard()["in_sync"], [primary.addr, added.addr])

    def test_a_replica_of_a_replica_is_pointed_at_the_primary(self):
        """Redis 7.0 can leave such a chain after a failover. Its end cannot renew the primary's lease."""
        self.start_meta()
        (primary,) = self.start_cluster(replicas=0)
        self.assertSuccess(self.attach())
        middle, end = (Server(cluster=True).start() for _ in range(2))
        self.addCleanup(middle.kill)
        self.addCleanup(end.kill)
        self.assertSuccess(self.cli("shard", "add", middle.addr, "--empty", "--replica", end.addr), "is in sync")
        middle("CLUSTER", "REPLICATE", primary.id)
        wait_until(lambda: end.info("replication")["master_port"] == str(primary.port), 30, "the chain to be undone")
        wait_until(lambda: len(self.shard()["in_sync"]) == 2, 30, "both replicas to be in sync")


class Assertions(HealthTest):
    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.release_only
    def test_a_failed_assertion_is_reported_without_flooding_the_log(self):
        self.start_meta()
        (node,) = self.start_cluster(1, 0, module=False, config={"loadmodule": os.path.abspath(harness.bin_path("stale_module.so"))})
        self.attach_and_wait()
        self.assertEqual(node.info("keyway")["keyway_failed_assertions"], "0")
        node.expect_critical("fail-assertion")
        for count in range(1, 151):
            self.assertEqual(node("HINCRBY", "fail-assertion", "field", 1), count)
        self.assertEqual(node.info("keyway")["keyway_failed_assertions"], "150")
        self.assertEqual(node.log_tail(1000).count("An assertion has failed"), 3)

        report = "Redis node %s has failed an assertion" % node.addr
        self.wait_status(DEGRADED, report)
        self.assertExit(self.cli("doctor", "--json"), DEGRADED, report)
        self.assertEqual(metric(self.meta.leader(), "keyway_meta_failed_safety_steps"), 1)


class SafetySteps(HealthTest):
    def setUp(self):
        super().setUp()
        self.start_meta()
        self.primary, self.replica = self.start_cluster()
        self.attach_and_wait()

    def restart_without(self, node, command):
        path = os.path.join(node.dir, "renamed.conf")
        with open(path, "w") as file:
            file.write('rename-command %s ""\n' % command if command else "")
        node.config = {**node.config, "include": path}
        node.restart()

    def failed_steps(self):
        port = self.meta.leader().directives["metrics-port"]
        return json.loads(web.get(port, "/status.json", "default:" + SECRET).text)["service"]["status"]["failed_safety_steps"]

    def wait_reported(self, node, step):
        report = "Redis node %s %s" % (node.addr, step)
        wait_until(lambda: any(text.startswith(report) for text in self.failed_steps()), 30, report)
        self.assertGreater(metric(self.meta.leader(), "keyway_meta_failed_safety_steps"), 0)
        return report

    def wait_cleared(self):
        self.wait_status(HEALTHY)
        self.assertEqual((self.failed_steps(), metric(self.meta.leader(), "keyway_meta_failed_safety_steps")), ([], 0))

    @pytest.mark.core
    @pytest.mark.long
    def test_every_health_check_reports_a_lease_file_until_it_can_be_written(self):
        path = os.path.join(self.replica.dir, "keyway-%s.lease" % self.replica.id)
        os.symlink("missing/file", path + ".broken")
        os.rename(path + ".broken", path)
        self.primary("SET", "key", 1)
        report = self.wait_reported(self.replica, "cannot update its lease file")
        self.wait_status(DEGRADED, report)
        self.assertExit(self.cli("doctor", "--json"), DEGRADED, report, "safety-step-failed")
        self.assertExit(self.cli("doctor", self.primary.addr, "--json", meta=False), DEGRADED, report, "safety-step-failed")
        os.unlink(path)
        self.wait_cleared()

    def test_a_replica_that_cannot_change_its_settings(self):
        self.restart_without(self.replica, "CONFIG")
        self.wait_reported(self.replica, "cannot disable Redis Cluster's own failover")
        self.wait_reported(self.replica, "cannot name its primary")
        with self.replica.client() as client:
            self.assertIn("a promotion is not safe", client("KW.HANDOVER", "NOYIELD").text)
        self.restart_without(self.replica, None)
        self.wait_cleared()

    def test_a_diverged_replica_that_cannot_stop_replicating(self):
        self.restart_without(self.replica, "PSYNC")
        wait_until(lambda: self.replica.info("replication").get("master_link_status") == "up", 30, "the replica to synchronize")
        self.replica.expect_critical("NO-SUCH-COMMAND")
        self.primary("DEBUG", "REPLICATE", "NO-SUCH-COMMAND")
        self.wait_reported(self.replica, "cannot stop replicating")
        wait_until(lambda: not self.meta.in_sync()[self.replica.id], 30, "the replica to leave the in-sync set")
        self.restart_without(self.replica, None)
        self.wait_cleared()

    def test_a_node_that_rejects_its_lease(self):
        self.primary("ACL", "SETUSER", USER, "-kw.lease")
        self.replica.kill()
        self.wait_reported(self.primary, "rejects its lease")
        self.primary("ACL", "SETUSER", USER, "+@all")
        self.replica.start()
        self.wait_cleared()


class Down(HealthTest):
    def test_a_proxy_reports_a_fenced_primary_without_the_service(self):
        self.start_meta()
        primary, replica = self.start_cluster()
        self.attach_and_wait()
        proxy = self.start_managed_proxy()
        self.meta.nodes[0].kill()
        replica.kill()
        wait_until(lambda: proxy.info("keyway")["shard1"].endswith("state=fenced"), 30, "the lease to end")
        status = self.cli("status", "--proxy", "%s:%d" % (harness.HOST, proxy.port), meta=False)
        self.assertExit(status, DOWN, primary.addr + " is DOWN (fenced)")

    def test_a_restarted_primary_without_the_service(self):
        """`doctor` explains the outage, and `detach --nodes` does not let the replica copy the empty primary."""
        self.start_meta()
        primary, replica = self.start_cluster(config=harness.NO_PERSISTENCE)
        self.attach_and_wait()
        primary("SET", "key", 1)
        wait_until(lambda: replica("DBSIZE") == 1, what="the replica to have the key")
        self.meta.nodes[0].kill()
        primary.restart()
        self.assertExit(self.cli("doctor", replica.addr), DOWN, primary.addr + " (it has restarted) has no lease")
        self.assertExit(self.cli("detach", "--nodes", replica.addr), FAILED, "may have lost data", "1 of 2 nodes")
        replica("CLUSTER", "FAILOVER", "TAKEOVER")
        wait_until(lambda: self.cli("detach", "--nodes", replica.addr).returncode == 0, 30, "both nodes to be released")
        wait_until(lambda: primary("DBSIZE") == 1, 30, "the old primary to copy the key")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_dead_shard_is_down(self):
        self.start_meta()
        first, second = self.start_cluster(primaries=2, replicas=0)
        self.attach_and_wait()
        self.assertEqual(self.wait_status(HEALTHY)["unavailable_slots"], 0)
        second.kill()
        status = self.wait_status(DOWN, "Shard 2 is DOWN: 8192 of 16384 slots (50%) are unavailable")
        self.assertEqual((status["state"], status["unavailable_slots"]), ("down", 8192))
        self.assertExit(self.cli("status"), DOWN, "Cluster keyway: down", "8192 of 16384 slots unavailable")
        self.assertExit(self.cli("doctor"), DOWN, "8192 of 16384 slots are unavailable")
        self.assertExit(self.cli("doctor", first.addr, meta=False), DOWN, "8192 of 16384 slots are unavailable")
        self.assertEqual(metric(self.meta.nodes[0], "keyway_meta_unavailable_slots"), 8192)
        second.start()
        self.wait_status(HEALTHY)
