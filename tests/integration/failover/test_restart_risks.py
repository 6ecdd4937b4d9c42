"""A node whose settings would lose data at its next start is repaired by the module, or else rejected and reported."""

import pathlib

import harness
from cli_harness import DEGRADED, FAILED, CliTest
from harness import Cluster, Server, wait_until
from meta_harness import pairs

SAFE = "off ~* &* +@all"
TRANSACTION = (["FLUSHALL"], ["SET", "{a}1", 1], ["INCR", "{a}1"], ["COPY", "{a}1", "{a}2"])
LOSES_DATA = "would lose data at its next start"


def set_default_user(node, rules):
    node("ACL", "SETUSER", "default", "reset", *rules.split())


def write_transaction(node):
    node("SET", "{a}flushed", 1)
    with node.client() as c:
        for command in (["MULTI"], *TRANSACTION, ["EXEC"]):
            c.ok(*command)


def has_transaction(node):
    return node("MGET", "{a}flushed", "{a}1", "{a}2") == [None, b"2", b"2"]


def restart_cleanly(node):
    node.proc.terminate()
    node.proc.wait()
    node.start()
    wait_until(lambda: b"cluster_state:ok" in node("CLUSTER", "INFO"), what="the node to serve")


class RiskTest(CliTest):
    meta_nodes = 1

    def start_node(self, **options):
        cluster = Cluster(1, 0, **options)
        self.addCleanup(cluster.stop)
        return cluster.nodes[0]

    def start_spare(self, server=Server, **options):
        node = server(cluster=True, **options).start()
        self.addCleanup(node.kill)
        return node

    def is_unsafe(self, node):
        with self.meta.nodes[0].raw() as c:
            result = pairs(c.ok("KEYWAY", "CHECK", "127.0.0.1", node.port))["result"]
        self.assertIn(result, ("ok", "unsafe"))
        return result == "unsafe"


class DefaultUser(RiskTest):
    RULES = (
        SAFE,
        "off",
        "off ~* +@all -incr",
        "on >secret ~b* +@all",
        "on >secret %W~* +@all",
        "on >secret ~* +@all -@dangerous",
        "on >secret ~* +@all -@dangerous +@write",
        "on >secret ~* +@all -@admin -keys",
        "on >secret ~* +@read",
        "on >secret ~* +@write",
        "on >secret +ping (~* +@all)",
        "on >secret +@all (~* +get)",
    )

    def check_verdicts(self, release, *more_rules):
        """Compares each verdict with what the server does when it replays its append-only file."""
        node = self.start_node(program=harness.newer_server(release) if release else None, module=False)
        node.expect_critical("NOPERM")
        for rules in (*self.RULES, *more_rules):
            set_default_user(node, rules)
            write_transaction(node)
            node("DEBUG", "LOADAOF")
            self.assertEqual(self.is_unsafe(node), not has_transaction(node), rules)

    def test_verdicts(self):
        self.check_verdicts(None)

    def test_verdicts_on_valkey_9(self):
        self.check_verdicts("valkey-9.1", SAFE + " db=0", SAFE + " db=1", SAFE + " resetdbs")

    def test_verdicts_on_redis_8(self):
        self.check_verdicts("redis-8.8")

    def test_user_does_not_matter_without_an_append_only_file(self):
        node = self.start_spare(config={"appendonly": "no", "user default": "off"})
        self.assertFalse(self.is_unsafe(node))
        self.assertIn(b"-@all", node("ACL", "GETUSER", "default"))

    def check_repair(self, program):
        node = self.start_node(program=program, config={"user default": "off"})
        self.assertFalse(self.is_unsafe(node))
        write_transaction(node)
        restart_cleanly(node)
        self.assertTrue(has_transaction(node))
        with harness.Client(node.port) as c:
            self.assertEqual([c("GET", "a").code, c("AUTH", "default", "").code], ["NOAUTH", "WRONGPASS"])

    def test_module_repairs_a_disabled_user(self):
        self.check_repair(None)

    def test_module_repairs_a_disabled_user_on_valkey_9(self):
        self.check_repair(harness.newer_server("valkey-9.1"))

    def test_module_gives_nothing_to_an_enabled_user(self):
        node = self.start_spare(config={"user default": "on nopass +ping"})
        with harness.Client(node.port) as c:
            self.assertEqual(c("INFO").code, "NOPERM")


class WithConfigFile(Server):
    def _argv(self):
        program, *options = super()._argv()
        return [program, self.dir + "/redis.conf", *options]


class AppendOnly(RiskTest):
    def test_change_must_reach_the_file(self):
        directory = pathlib.Path(harness.temp_dir("node"))
        included = directory / "my settings.conf"
        (directory / "redis.conf").write_text('appendonly yes\ninclude "%s/my *.conf"\n' % directory)
        included.write_text("appendonly no\n# appendonly yes\n")
        node = self.start_spare(WithConfigFile, directory=str(directory), config={"appendonly": "no"})
        self.assertFalse(self.is_unsafe(node))
        for value in ("yes", "no"):
            node("CONFIG", "SET", "appendonly", value)
            self.assertTrue(self.is_unsafe(node))
            included.write_text("  AppendOnly %s\n" % value)
            self.assertFalse(self.is_unsafe(node))

    def test_change_can_be_undone(self):
        node = self.start_spare()
        node("CONFIG", "SET", "appendonly", "no")
        self.assertTrue(self.is_unsafe(node))
        node("CONFIG", "SET", "appendonly", "yes")
        self.assertFalse(self.is_unsafe(node))


class Commands(RiskTest):
    def test_unsafe_node_is_rejected_and_reported(self):
        if harness.server_release().startswith("redis-8"):
            self.skipTest("most releases of Redis 8 replay their file without a user")
        primary, replica = self.start_spare(), self.start_spare()

        def assert_rejected(node, *command):
            set_default_user(node, "off")
            self.assertExit(self.cli(*command), FAILED, node.addr + " " + LOSES_DATA, "`ACL SETUSER default %s`" % SAFE)
            set_default_user(node, SAFE)

        assert_rejected(primary, "create", primary.addr)
        self.assertIn(b"cluster_slots_assigned:0", primary("CLUSTER", "INFO"))
        self.assertSuccess(self.cli("create", primary.addr))
        assert_rejected(replica, "shard", "add", replica.addr, "--yes")
        assert_rejected(replica, "node", "add", replica.addr, "--replica-of", primary.addr)
        self.assertIn(b"cluster_known_nodes:1", replica("CLUSTER", "INFO"))
        self.assertSuccess(self.cli("node", "add", replica.addr, "--replica-of", primary.addr))
        assert_rejected(replica, "attach", primary.addr, "--replace")

        self.healthy()
        set_default_user(replica, "off")
        wait_until(lambda: replica.addr + " " + LOSES_DATA in self.cli("status", "--json").stdout, what="status to report the replica")
        self.assertExit(self.cli("status"), DEGRADED)
        for result in (self.cli("doctor", "--json"), self.cli("doctor", primary.addr, "--json", meta=False)):
            self.assertExit(result, DEGRADED, replica.addr + " " + LOSES_DATA, "restart-loses-data")
        set_default_user(replica, SAFE)
        self.healthy()

        primary("ACL", "SETUSER", primary.user, "-acl|getuser")
        wait_until(lambda: "would lose them at a restart" in self.cli("status", "--json").stdout, what="a warning that the check is denied")
