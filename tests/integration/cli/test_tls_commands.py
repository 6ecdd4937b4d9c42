"""Runs every command of keyway-cli on servers that accept only TLS, with client certificates.

A test lists its commands in @covers, and fails unless it has run each of them. Another test compares those lists with the help.
"""

import functools
import json
import os
import pathlib
import re
import signal
import subprocess
import tarfile

import pytest

import cli_reference
import harness
import restart_harness
from cli_harness import CliTest
from harness import Server, bin_path, temp_dir, wait_until
from meta_harness import SECRET, MetaCluster
from tls_harness import Authority, TlsOnly

# These connect to no server, or to a local cluster, which has no TLS.
WITHOUT_TLS = {"completion", "library print", "node config", "local up", "local down", "local status"}
COVERED = set()

# A child of fork() lacks the TLS thread, and inherits any lock that the thread holds. Prefer posix_spawn().
SAFE_FORKS = {
    "cli/backup/replay.c": (1, "makes only async-signal-safe calls until it executes a program"),
    "cli/inspect/debug_bundle.c": (1, "forks before the first connection, which starts the thread"),
    "cli/local/process.c": (1, "makes only async-signal-safe calls until it executes a program"),
    "cli/lock/watchdog.c": (2, "makes only async-signal-safe calls"),
    "proxy/restart/takeover.c": (1, "forks at the start of main()"),
}


@functools.cache
def commands():
    """Returns every command and action that can be run, such as "status" and "shard add" but not "shard"."""
    pages = cli_reference.help_pages(bin_path("keyway-cli"))
    return {name for name in pages if name and cli_reference.has_own_usage(pages, name)}


def covers(*names):
    COVERED.update(names)

    def decorate(test):
        @functools.wraps(test)
        def checked(self):
            test(self)
            self.assertEqual(set(names) - self.succeeded, set(), "The test has not run these commands.")

        return checked

    return decorate


@pytest.mark.core
@pytest.mark.once
def test_every_command_has_a_test_over_tls():
    assert commands() == COVERED | WITHOUT_TLS, "Run the new command in a test of this file, and list it in @covers."


@pytest.mark.core
@pytest.mark.once
def test_every_fork_is_known_to_be_safe_with_threads():
    root, found = pathlib.Path(harness.REPO), {}
    for directory in ("base", "cli", "cluster", "lua", "meta", "module", "proxy", "raft"):
        for path in (root / directory).rglob("*.c"):
            code = re.sub(r"(?s)/\*.*?\*/", "", path.read_text())
            if calls := re.findall(r"\bv?fork\(\)", code):
                found[str(path.relative_to(root))] = len(calls)
    assert found == {path: count for path, (count, _) in SAFE_FORKS.items()}


class TlsTest(CliTest):
    TEST_TIMEOUT = 400
    primaries, replicas = 2, 0
    node_config = None

    @classmethod
    def setUpClass(cls):
        ca = Authority()
        cls.host, cls.flags = TlsOnly(ca.issue("server")), [*ca.issue("admin").flags(), "--verify-host"]
        cls.meta = MetaCluster(1, machines=[cls.host])
        cls.addClassCleanup(cls.meta.close)
        if not cls.primaries:
            return
        cls.cluster = harness.Cluster(cls.primaries, cls.replicas, 60000, config=cls.node_config, machines=[cls.host] * 4)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta.attach(cls.cluster)
        cls.meta.wait_in_sync()
        cls.proxy, cls.address = cls.start_proxy()

    @classmethod
    def start_proxy(cls):
        directives = {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 1, "request-timeout": 600000}
        proxy = harness.Proxy(None, directives, machine=cls.host)
        cls.addClassCleanup(proxy.stop)
        address = "127.0.0.1:%d" % proxy.port
        wait_until(lambda: address in str(cls.meta.leader().keyway("PROXIES")), what="the proxy to register")
        return proxy, address

    def setUp(self):
        self.succeeded, self.dir = set(), pathlib.Path(temp_dir("tls"))

    def start(self, command, *args, meta=None):
        """Starts a command, and returns its process and the file with its output."""
        argv = [bin_path("keyway-cli"), *self.flags, "--meta", ",".join((meta or self.meta).addresses()), *command.split(), *map(str, args)]
        output = self.dir / (command + ".out")
        with output.open("w") as f:
            process = harness.spawn(argv, f, subprocess.STDOUT, cwd=self.dir, env={**os.environ, "KEYWAY_META_SECRET": SECRET})
        self.addCleanup(harness.stop_process, process)
        return process, output

    def ok(self, command, *args, codes=(0,), **kw):
        """Runs a command that must succeed, and returns its output."""
        process, output = self.start(command, *args, **kw)
        self.assertIn(process.wait(90 * harness.TIME_SCALE), codes, "%s: %s" % (command, output.read_text()))
        self.succeeded.add(command)
        return output.read_text()

    def client(self):
        client = self.enterContext(self.proxy.client())
        wait_until(lambda: client.ok("DBSIZE") >= 0, what="the proxy to serve")
        return client

    def empty_node(self):
        return self.enterContext(Server(cluster=True, machine=self.host))


class Inspection(TlsTest):
    primaries = 1

    @pytest.mark.core
    @pytest.mark.long
    @covers("debug-bundle")
    def test_debug_bundle(self):
        self.assertIn("from 3 processes", self.ok("debug-bundle", "--output", "out.tar.gz"))
        with tarfile.open(self.dir / "out.tar.gz") as archive:
            files = {member.name.split("/", 1)[1]: archive.extractfile(member).read().decode() for member in archive if member.isfile()}
        self.assertIn(self.cluster.nodes[0].addr, files["status.txt"])
        self.assertIn("Checked 1 shard", files["doctor.txt"])
        self.assertIn("cluster-attached", files["events.txt"])
        self.assertIn("is listening on", files["proxy-127.0.0.1_%d/log.txt" % self.proxy.port])

    @covers("status", "doctor", "events", "top", "memory", "slots", "locate", "hotkeys", "databases", "advice")
    def test_reports(self):
        node = self.cluster.nodes[0].addr
        self.client().pipeline([("INCR", "visits")] * 2000)
        self.assertIn(self.address, self.ok("status"))
        self.assertNotIn("Not checked", self.ok("doctor", codes=(0, 3)))
        self.assertIn("cluster-attached", self.ok("events"))
        self.assertNotIn("unreachable", self.ok("top", "--once", "--interval", "100ms"))
        for command in ("memory", "slots", "hotkeys"):
            self.assertIn("visits", self.ok(command))
        self.assertIn(node, self.ok("locate", "visits"))
        self.assertTrue(json.loads(self.ok("databases", "--json")))
        self.ok("advice")


class Features(TlsTest):
    @covers("families list", "families set", "families learn", "families del", "families release", "families cancel", "families check")
    def test_families(self):
        c = self.client()
        c.ok("SET", "job:mail:1", "kept")
        self.ok("families set", "jobs", "job:{*}:*")
        self.assertIn("jobs", self.ok("families list"))
        self.ok("families check")
        self.ok("families del", "jobs")
        self.ok("families release", "jobs")
        self.ok("families learn", "bullmq", "bull:mail")
        self.assertIn("no change of the key families", self.ok("families cancel", codes=(1,)))  # the service's reply
        self.assertEqual(c("GET", "job:mail:1"), b"kept")

    @covers("lock run", "lock list", "lock info", "lock release", "lock watch")
    def test_locks(self):
        self.assertIn("inside", self.ok("lock run", "job", "--", "echo", "inside"))
        self.assertIn("Cannot run '/missing': No such file", self.ok("lock run", "job", "--", "/missing", codes=(127,)))
        self.client().ok("LOCK", "ACQUIRE", "door", "OWNER", "annette", "PX", 600000)
        self.assertIn("door", self.ok("lock list"))
        self.assertIn("annette", self.ok("lock info", "door"))
        watcher, output = self.start("lock watch", "door")
        wait_until(lambda: "annette" in output.read_text(), what="the holder")
        watcher.send_signal(signal.SIGINT)
        watcher.wait(30)
        self.succeeded.add("lock watch")
        self.ok("lock release", "door")
        self.assertNotIn("door", self.ok("lock list"))

    @covers("library load", "library list")
    def test_library(self):
        self.ok("library load")
        self.ok("library list")
        self.assertIn("keyway", str(self.client().ok("FUNCTION", "LIST")))


class Data(TlsTest):
    @covers("backup", "backup verify", "backup record", "restore", "snapshot")
    def test_backup(self):
        c = self.client()
        c.ok("SET", "saved", "before")
        for command in ("backup", "backup verify", "backup record"):
            self.ok(command, self.dir / "monday")
        c.ok("SET", "saved", "after")
        self.ok("restore", self.dir / "monday", "--replace")
        self.assertEqual(self.client()("GET", "saved"), b"before")
        self.ok("snapshot")

    @covers("backup follow", "backup unfollow", "backup list", "backup search")
    def test_backup_log(self):
        log = self.dir / "log"
        follower, _ = self.start("backup follow", log)
        wait_until(lambda: log.exists() and "RESTORE POINTS" in self.ok("backup list", log), 60, "a restore point")
        self.client().ok("SET", "logged", "before")
        follower.terminate()
        self.assertEqual(follower.wait(60), 0)
        self.succeeded.add("backup follow")
        self.assertIn("logged", self.ok("backup search", log, "--command", "SET"))
        self.client().ok("SET", "logged", "after")
        self.ok("restore", log, "--until", "latest", "--match", "logged", "--replace", "--server", harness.redis_server())
        self.assertEqual(self.client()("GET", "logged"), b"before")
        self.ok("backup unfollow")

    @covers("import", "import verify", "export", "export verify")
    def test_import_and_export(self):
        self.client().ok("FLUSHALL")
        with Server(machine=self.host) as source, Server(machine=self.host) as target:
            source("SET", "traveler", 1)
            target_flags = [re.sub("^--", "--target-", word) for word in self.flags]
            for command, server, flags in (("import", source, []), ("export", target, target_flags)):
                self.ok(command, server.addr, "--proxy", self.address, "--no-follow", *flags)
                self.ok(command + " verify", server.addr, "--proxy", self.address, *flags)
            self.assertEqual(target("GET", "traveler"), b"1")

    @covers("assess")
    def test_assess(self):
        with Server(machine=self.host) as source:
            source("SWAPDB", 0, 1)
            self.assertIn("'swapdb'", self.ok("assess", source.addr, "--duration", "100ms", codes=(3,)))
            source("CONFIG", "RESETSTAT")
            source_flags = [re.sub("^--", "--source-", word) for word in self.flags]
            self.ok("assess", source.addr, "--duration", "100ms", *source_flags)

    def test_export_without_tls_names_the_missing_option(self):
        with Server(machine=self.host) as target:
            for address in (target.addr, "redis://:password@" + target.addr):
                output = self.ok("export", address, "--proxy", self.address, "--no-follow", codes=(1,))
                self.assertIn("If the target uses TLS, pass --target-tls", output)


class Scaling(TlsTest):
    @covers("shard add", "shard list", "shard remove", "reshard", "rebalance")
    def test_shards(self):
        c, key, node = self.client(), self.cluster.key(0), self.empty_node()
        c.ok("SET", key, "moves")
        self.ok("shard add", node.addr, "--empty")
        self.ok("reshard", "--only", harness.slot_of(key), "--from", self.cluster.owner(harness.slot_of(key)).addr, "--to", node.addr)
        self.assertEqual(node("GET", key), b"moves")
        self.assertIn(node.addr, self.ok("shard list"))
        self.ok("shard remove", node.addr, "--yes")
        self.ok("rebalance", "--weights", "1=1.1")
        self.assertEqual(c("GET", key), b"moves")

    @covers("ops list", "ops pause", "ops resume", "ops cancel", "ops watch")
    def test_operations(self):
        source, target = self.cluster.nodes
        target("CLIENT", "PAUSE", 600000, "WRITE")  # keeps the migration from finishing
        self.meta.leader().keyway("RESHARD", 100, "FROM", source.id, "TO", target.id)
        self.assertIn("move", self.ok("ops list"))
        for command in ("ops pause", "ops resume"):
            self.ok(command)
        target("CLIENT", "UNPAUSE")
        self.ok("ops watch")
        record = "move ready total=10 moved=0 left=0 keys=0 paused=yes %s>%s:4000-4009" % (source.id, target.id)
        self.meta.leader().keyway("PUT", "operations", "move", record)
        self.ok("ops cancel")
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration to end")


class Maintenance(TlsTest):
    primaries, replicas = 1, 1

    @covers("failover", "failover pause", "failover resume", "failover offline")
    def test_failover(self):
        old = self.cluster.primary_of(0)
        self.ok("failover pause")
        self.ok("failover resume")
        self.ok("failover", 1)
        self.meta.wait_in_sync()
        self.assertEqual(old("ROLE")[0], b"slave")
        self.ok("failover offline", old.addr)
        self.assertEqual(old("ROLE")[0], b"master")
        self.meta.wait_in_sync()

    @covers("node add", "node rebuild", "node remove")
    def test_nodes(self):
        node = self.empty_node()
        self.ok("node add", node.addr, "--replica-of", 1)
        node.id = node("CLUSTER", "MYID").decode()
        self.meta.wait_in_sync(node)
        self.ok("node rebuild", node.addr)
        self.ok("node remove", node.addr, "--yes")
        self.assertNotIn(node.addr, self.ok("shard list"))


class Proxies(TlsTest):
    primaries = 1

    @covers("host drain", "host resume")
    def test_host(self):
        self.assertIn("Drained host", self.ok("host drain", "127.0.0.1", "--force", codes=(3,)))  # it is the only host
        self.ok("host resume", "127.0.0.1")

    @covers("proxy list", "proxy drain", "proxy upgrade", "proxy remove")
    def test_proxies(self):
        proxy, address = self.start_proxy()
        self.assertIn(address, self.ok("proxy list"))
        self.ok("proxy drain", address, "--delay", 0)
        proxy.kill()
        self.ok("proxy remove", address, "--force")
        old = restart_harness.follow(self.proxy, self.ok("proxy upgrade", self.address))
        self.assertEqual(old.wait(60), 0)


class Service(TlsTest):
    primaries = 0

    @covers("create", "detach", "attach")
    def test_create(self):
        nodes = [self.empty_node() for _ in range(2)]
        self.ok("create", *(node.addr for node in nodes))
        self.ok("detach", "--yes")
        self.ok("attach", nodes[0].addr)
        self.assertIn(nodes[1].addr, self.ok("shard list"))

    @covers("meta list", "meta add", "meta transfer", "meta remove", "meta backup", "meta restore", "meta finalize")
    def test_members(self):
        self.assertIn("already uses format level", self.ok("meta finalize"))
        self.ok("meta backup", "saved")
        with MetaCluster(1, machines=[self.host]) as other:
            self.ok("meta restore", "saved", meta=other)
            node = other.add_node(machine=self.host)
            self.ok("meta add", node.id, node.full_addr, meta=other)
            self.ok("meta transfer", node.id, meta=other)
            other.nodes[0].proc.expect_exit()
            self.ok("meta remove", 1, meta=other)
            self.assertIn(node.addr, self.ok("meta list", meta=other))
            other.nodes[0].wait_exit()


class Transactions(TlsTest):
    # With `everysec` and a slow disk, a killed node without a replica can lose the transaction's lock, so nothing is parked.
    node_config = {"appendfsync": "always"}
    # Runs until its node is killed, as long as the second key does not exist.
    SCRIPT = """redis.call('INCR', KEYS[1])
    if redis.call('INCR', KEYS[2]) == 1 then
        redis.log(redis.LOG_WARNING, 'running ' .. KEYS[2])
        for i = 1, 2e10 do end
    end"""

    def park(self, number):
        """Kills a node twice in the same transaction. Returns the transaction's ID, and its key on that node."""
        c, node = self.client(), self.cluster.nodes[1]
        keys = [self.cluster.key(shard, "parked", number) for shard in range(2)]
        wait_until(lambda: c.pipeline([("MULTI",), *[("DEL", key) for key in keys], ("EXEC",)])[-1] == [0, 0], 30, "cross-slot writes")
        for command in (("MULTI",), ("EVAL", self.SCRIPT, 2, *keys), ("EXEC",)):
            c.cmd(*command)
        for runs in (1, 2):
            wait_until(lambda: pathlib.Path(node.log_path).read_text().count("running " + keys[1]) == runs, 60, "the step to run")
            node.kill()
            node.spawn()

        def parked():
            result = self.cli("transactions", "list", "--json", *self.flags)
            return result.returncode == 0 and [row["id"] for row in json.loads(result.stdout) if row["state"] == "parked"]

        return wait_until(parked, 60, "the transaction to be parked")[0], keys[1]

    @covers("transactions list", "transactions retry", "transactions abort")
    def test_parked(self):
        name, key = self.park(1)
        self.assertIn(name, self.ok("transactions list"))
        self.cluster.nodes[1]("EVAL", "redis.call('KW.ENTER') return redis.call('SET', ARGV[1], 5)", 0, key)
        self.ok("transactions retry", name)
        self.assertEqual(self.client()("GET", key), b"6")
        name, key = self.park(2)
        self.ok("transactions abort", name, "--yes")
        self.assertIsNone(self.client()("GET", key))


class ForgottenOption(TlsTest):
    primaries = 0

    def test_error_suggests_tls(self):
        self.assertIn("pass --tls", self.cli("events").stdout)
