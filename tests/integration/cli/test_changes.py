"""What every keyway-cli command that changes the cluster has in common: --dry-run, Ctrl-C, and being safe to run twice."""

import functools
import json
import os
import pty
import select
import signal
import socket
import subprocess
import time

import cli_reference
import harness
from cli_harness import FAILED, AttachedTest
from harness import Server, bin_path, slot_of, temp_dir, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, pairs
from web import Scrape

INTERRUPTED = 130
READ_ONLY = """status, doctor, events, top, slots, hotkeys, databases, advice, shard list, ops list, ops watch, proxy list,
    meta list, meta backup, families list, families check, lock list, lock info, lock watch, library list, library print,
    backup verify, backup list, backup search,
    transactions list, local status, node config, completion, debug-bundle, memory, locate, assess"""
# These run for a long time, and have their own options and signal handling.
JOBS = ("import", "export", "lock run")
PARKED_ID = "1767225600500-866-N-4f1c.0.2a/0.1"


@functools.cache
def changing_commands():
    """Returns the help of each command or action that is not known to be read-only. The help comes from the command table."""
    read_only = {name.strip() for name in READ_ONLY.split(",")}
    pages = cli_reference.help_pages(bin_path("keyway-cli"))
    assert read_only <= set(pages)
    runnable = [name for name in pages if name and cli_reference.has_own_usage(pages, name)]
    return {name: pages[name] for name in runnable if name not in read_only and not name.startswith(JOBS)}


def test_every_change_has_a_dry_run_and_advice_for_ctrl_c():
    assert {"failover", "backup", "shard add", "local down"} <= set(changing_commands())
    for name, text in changing_commands().items():
        assert "--dry-run" in cli_reference.section(text, "Options") and cli_reference.section(text, "After Ctrl-C").strip(), (
            "Give `%s` an `interrupted` text in the command table (cli/lib/change.h), or add it to READ_ONLY." % name
        )


class Changes(AttachedTest):
    shards = {"primaries": 2, "replicas": 1, "node_timeout": 60000}

    @classmethod
    def setUpClass(cls):
        timeouts = {**LONG_TIMEOUTS, "down-after": 60000, "busy-timeout": 600000}
        cls.meta_directives = {**timeouts, "metrics-port": harness.free_port()}
        super().setUpClass()
        cls.meta.wait_in_sync()
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET})
        cls.addClassCleanup(cls.proxy.stop)
        cls.address = "127.0.0.1:%d" % cls.proxy.port
        cls.first, cls.second = cls.cluster.nodes[:2]
        wait_until(lambda: cls.meta.leader().keyway("PROXIES"), what="the proxy to register")

    def keyway(self, *args):
        return self.meta.leader().keyway(*args)

    def spare(self):
        server = Server(cluster=True, config={"cluster-require-full-coverage": "no"})
        server.__enter__()
        self.addCleanup(server.__exit__)
        return server

    def start(self, *args, output=subprocess.PIPE):
        argv = [bin_path("keyway-cli"), *map(str, args)]
        process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output, text=True, env={**os.environ, "KEYWAY_META_SECRET": SECRET})
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def wait_idle(self):
        wait_until(lambda: not self.keyway("OPS"), 60, "the migration to finish")

    def examples(self, node, spare, proxy, directory):
        """Returns arguments for each command, with which it would change something."""
        examples = {
            "create": [spare],
            "attach": [node],
            "detach": ["--yes"],
            "failover": [1],
            "failover pause": [],
            "failover resume": [],
            "host drain": ["127.0.0.1", "--force"],
            "host resume": ["127.0.0.1"],
            "node add": [spare, "--replica-of", 1],
            "node remove": [self.cluster.nodes[2].addr, "--yes"],
            "node rebuild": [self.cluster.nodes[2].addr],
            "shard add": [spare],
            "shard remove": [2],
            "reshard": ["--slots", 5, "--from", 1, "--to", 2],
            "rebalance": ["--weights", "1=2"],
            "failover offline": [self.cluster.replicas_of(self.first)[0].addr if node == self.first.addr else node],
            "ops pause": [],
            "ops resume": [],
            "ops cancel": [],
            "proxy drain": [proxy],
            "proxy upgrade": [proxy],
            "proxy remove": [proxy, "--force"],
            "meta add": [2, "127.0.0.1:1"],
            "meta remove": [1],
            "meta transfer": [],
            "meta finalize": ["--yes"],
            "meta restore": [os.path.join(directory, "old", "metadata")],
            "families set": ["jobs", "job:{*}:*"],
            "families learn": ["bullmq", "bull:mail"],
            "families del": ["kept"],
            "families release": ["kept"],
            "families cancel": [],
            "lock release": ["held"],
            "transactions retry": [PARKED_ID],
            "transactions abort": [PARKED_ID, "--yes"],
            "library load": [],
            "backup": [os.path.join(directory, "new")],
            "backup follow": [os.path.join(directory, "log")],
            "backup unfollow": [],
            "backup record": [os.path.join(directory, "old")],
            "restore": [os.path.join(directory, "old"), "--replace"],
            "snapshot": [],
            "local up": ["--dir", os.path.join(directory, "local")],
            "local down": None,  # needs a local cluster, so test_local.py covers it
        }
        self.assertEqual(set(examples), set(changing_commands()), "Each command that changes the cluster needs an example.")
        return {name: [*name.split(), *args] for name, args in examples.items() if args is not None}

    def state(self, spare, directory):
        status = pairs(self.keyway("STATUS"))
        with self.proxy.client() as client:
            return {
                "service": [status[name] for name in ("attached", "failover_pause_ms", "recovery_epoch", "proxies")],
                "shards": [(node["id"], node["role"], node["slots"]) for node in map(pairs, self.keyway("NODES"))],
                "settings": self.keyway("SCAN", "config", 0, "COUNT", 1000),
                "hosts": self.keyway("HOST", "DRAINED"),
                "migration": self.keyway("GET", "operations", "move"),
                "nodes": [[node.calls(name) for name in ("client|pause", "bgsave", "flushall", "cluster|forget", "psync")] for node in self.cluster.nodes],
                "spare": spare("CLUSTER", "NODES"),
                "proxy": [self.proxy.info("server")["process_id"], pairs(client.ok("KEYWAY", "DRAIN", "STATUS"))["state"]],
                "data": [client.ok("KEYWAY", "FAMILY", "LIST"), client.ok("FUNCTION", "LIST"), client.ok("GET", "later")],
                "locks": self.meta.leader()("LOCK", "LIST", 0),
                "files": os.listdir(directory),
            }

    def test_dry_runs_change_nothing(self):
        spare, directory = self.spare(), temp_dir("dry")
        self.assertSuccess(self.cli("backup", os.path.join(directory, "old")))
        self.assertSuccess(self.cli("families", "set", "kept", "kept:{*}:*"))
        self.meta.leader()("LOCK", "ACQUIRE", "held", "OWNER", "ann", "PX", 600000)
        with self.proxy.client() as client:
            client.ok("SET", "later", 1)

        def check(commands):
            before = self.state(spare, directory)
            for args in commands:
                with self.subTest(args):
                    result = self.cli(*args, "--dry-run", meta=False if args[0] == "local" else None)
                    self.assertSuccess(result, "Would ", "This was a dry run. No changes were made.")
                    self.assertEqual(self.state(spare, directory), before)

        examples = self.examples(self.first.addr, spare.addr, self.address, directory)
        # test_parked.py has the dry runs that need a parked transaction, and test_meta_upgrade.py the one that needs an upgrade.
        check(args for name, args in examples.items() if not name.startswith(("ops", "failover resume", "transactions", "meta finalize")))
        check([["detach", "--nodes", spare.addr], ["shard", "add", spare.addr, "--replica", self.spare().addr], ["proxy", "drain", self.address, "--cancel"]])
        check([["rebalance", "--weights", "redis://%s=2" % self.first.addr]])
        self.keyway("FAILOVER", "PAUSE")
        self.keyway("PUT", "operations", "move", "move ready total=1 moved=0 left=0 keys=0 paused=yes %s>%s:7" % (self.first.id, self.second.id))
        self.assertSuccess(self.cli("ops"), "paused")
        check(args for name, args in examples.items() if name.startswith(("ops", "failover resume")))
        self.keyway("FAILOVER", "RESUME")
        self.assertSuccess(self.cli("ops", "cancel"))
        self.wait_idle()

    def test_dry_runs_check_their_arguments_and_print_json(self):
        for args in (["failover", 9], ["node", "remove", self.first.addr], ["node", "add", self.first.addr, "--replica-of", 2], ["meta", "remove", 9],
                     ["ops", "cancel"], ["families", "set", "jobs", "job:{*}:*", "nonsense"], ["backup", os.path.dirname(__file__)]):  # fmt: skip
            result = self.cli(*args, "--dry-run")
            self.assertExit(result, FAILED)
            self.assertNotIn("Would", result.stdout)
        plan = json.loads(self.cli("failover", "--dry-run", "pause", "--json").stdout)
        self.assertEqual(plan, {"dry_run": True, "changes": ["pause automatic failover"]})

    def test_ctrl_c_before_and_after_a_change_starts(self):
        """Each command waits for a server that never responds."""
        with socket.create_server(("127.0.0.1", 0)) as silent:
            silent.settimeout(30)
            address = "127.0.0.1:%d" % silent.getsockname()[1]
            for name, args in self.examples(address, address, address, temp_dir("interrupted")).items():
                if name in ("local up", "meta restore", "restore"):
                    continue  # these start with local files
                with self.subTest(name):
                    process = self.start(*args, "--meta", address, "--proxy", address)
                    with silent.accept()[0] as connection:
                        connection.recv(1)
                        process.send_signal(signal.SIGINT)
                        _, error = process.communicate(timeout=30)
                    self.assertEqual(process.returncode, INTERRUPTED, error)
                    advice = " ".join(cli_reference.section(changing_commands()[name], "After Ctrl-C").split())
                    self.assertTrue(error.endswith(("Interrupted. No changes were made.\n", advice + "\n")), error)

        process = self.start("proxy", "drain", self.address, "--delay", 600)
        self.addCleanup(self.cli, "proxy", "drain", self.address, "--cancel")
        self.assertIn("reports not ready", process.stdout.readline())
        process.send_signal(signal.SIGTERM)
        self.assertIn("Interrupted after starting to drain proxy %s. A drain that has started keeps running." % self.address, process.stderr.read())

    def test_progress_is_in_bytes_and_names_the_large_key(self):
        key = self.cluster.key(0, "board")
        self.first("SET", key, os.urandom(9 << 20))
        self.addCleanup(self.second, "DEL", key)
        self.addCleanup(self.meta.wait_in_sync)
        self.addCleanup(self.wait_idle)
        (replica,) = self.cluster.replicas_of(self.second)
        replica.freeze()  # holds the migration in its first window
        self.addCleanup(replica.thaw)

        for args in (["reshard", "--only", slot_of(key), "--from", 1, "--to", 2], ["ops", "watch"]):
            master, slave = pty.openpty()
            self.addCleanup(os.close, master)
            self.addCleanup(os.close, slave)
            shown = bytearray()

            def shows(pattern):
                while select.select([master], [], [], 0)[0]:
                    shown.extend(os.read(master, 65536))
                return pattern in shown.decode()

            process = self.start(*args, "--meta", self.meta.addresses()[0], output=slave)
            wait_until(lambda: shows("Migrating the large key '%s' (" % (key.decode() if isinstance(key, bytes) else key)), 60, "the key's name")
            wait_until(lambda: shows(" MB of ") and shows(" MB, 0 of 1 slots"), 60, "the progress")
            process.send_signal(signal.SIGINT)
            wait_until(lambda: shows("A slot migration that has started keeps running."), 30, "the report")
            self.assertEqual(process.wait(30), INTERRUPTED)
            self.assertRegex(shown.decode(), r"\] \d+\.\d MB of (9|10)\.\d MB, 0 of 1 slots")
            self.assertNotIn("s left", shown.decode().split("] ")[1], "the first line has no basis for an estimate")

    def test_backup_resets_its_age(self):
        def age():
            return Scrape(self.meta_directives["metrics-port"], "default:" + SECRET)("keyway_meta_backup_age_seconds")

        self.keyway("PUT", "families", "backup-time", int(time.time()) - 100000)
        self.assertExit(self.cli("backup", os.path.dirname(__file__)), FAILED)
        self.assertGreaterEqual(age(), 100000)
        self.assertSuccess(self.cli("backup", temp_dir("backup")))
        self.assertLess(age(), 1000)

    def test_backup_names_a_missing_password(self):
        result = self.cli("backup", temp_dir("backup"), env={"KEYWAY_CREDENTIALS": os.devnull})
        self.assertExit(result, FAILED, "the node requires a password")

    def test_restore_records_the_time_of_its_backup(self):
        backup = temp_dir("backup")
        self.assertSuccess(self.cli("backup", backup))
        taken = int(self.keyway("GET", "families", "backup-time"))
        for before, after in (("", taken), (taken + 60, taken + 60)):
            self.keyway("PUT", "families", "backup-time", before)
            self.assertSuccess(self.cli("restore", backup, "--replace"))
            self.assertEqual(self.keyway("GET", "families", "backup-time"), b"%d" % after)

    def test_automatic_migration_of_an_older_release_keeps_its_reason(self):
        self.keyway("PUT", "operations", "move", "move ready total=1 moved=0 left=0 keys=0 auto=1 %s>%s:100" % (self.first.id, self.second.id))
        reason = "from shard 1 to shard 2 automatically, to co-locate slots that are often used together"
        wait_until(lambda: reason in self.cli("events").stdout, 30, "the event")
        self.wait_idle()

    def test_repeated_shard_add_keeps_the_keys_that_are_arriving(self):
        spare, key = self.spare(), self.cluster.key(0, "arriving", 1)
        self.assertSuccess(self.cli("shard", "add", spare.addr, "--empty"))
        with spare.client() as client:
            wait_until(lambda: client("CLUSTER", "SETSLOT", slot_of(key), "IMPORTING", self.first.id) == b"OK")
            wait_until(lambda: client.pipeline([("ASKING",), ("SET", key, 1)])[1] == b"OK")
            self.assertSuccess(self.cli("shard", "add", spare.addr, "--empty"))
            result = self.cli("node", "add", spare.addr, "--replica-of", 1)
            self.assertExit(result, FAILED, "may be receiving slots")
            self.assertNotIn("FLUSHALL", result.stdout)
            self.assertEqual(client.pipeline([("ASKING",), ("DEL", key)])[1], 1)
            client.ok("CLUSTER", "SETSLOT", slot_of(key), "STABLE")
        self.assertSuccess(self.cli("shard", "remove", spare.addr))

    def test_create_takes_no_slots_from_a_node_with_keys(self):
        live, empty = self.spare(), self.spare()
        live("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        with live.client() as client:
            wait_until(lambda: client("SET", "a", 1) == b"OK")  # in the second half of the slots
        self.assertExit(self.cli("create", live.addr, empty.addr), FAILED, "contains keys", "shard add")
        self.assertIn(b"cluster_slots_assigned:0", empty("CLUSTER", "INFO"))

    def test_node_remove_does_not_reset_a_member_at_another_address(self):
        replica = self.cluster.nodes[2]
        bound = replica("CONFIG", "GET", "bind")[1]
        replica("CONFIG", "SET", "bind", "127.0.0.1 127.0.0.2")
        self.addCleanup(replica, "CONFIG", "SET", "bind", bound)
        self.assertExit(self.cli("node", "remove", "127.0.0.2:%d" % replica.port), FAILED, "knows it as " + replica.addr)
        self.assertEqual(replica.calls("cluster|reset"), 0)
