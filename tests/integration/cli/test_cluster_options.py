"""The options, variables and files that point keyway-cli at a cluster, and what a proxy's address alone allows."""

import json
import os
import pty
import subprocess
import termios
import time

import pytest

import harness
import meta_harness
from cli_harness import DEGRADED, DOWN, FAILED, USAGE, AttachedTest, CliTest
from harness import wait_until

pytestmark = pytest.mark.core

LOGIN = {"KEYWAY_REQUIREPASS": "clients"}


def unused_address():
    return "127.0.0.1:%d" % harness.free_port()


def write_file(name, text, mode=0o600):
    directory = harness.temp_dir("config")
    path = os.path.join(directory, name)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "w") as file:
        file.write(text)
    os.chmod(path, mode)
    return directory, path


class StableCluster(AttachedTest):
    shards = {**AttachedTest.shards, "node_timeout": 15000}


@pytest.mark.ci
class ThroughProxy(StableCluster):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": meta_harness.SECRET, "requirepass": "clients"})
        cls.addClassCleanup(cls.proxy.stop)
        cls.address = "127.0.0.1:%d" % cls.proxy.port
        wait_until(lambda: cls.meta.leader().keyway("PROXIES"), what="the proxy to register")

    def bare(self, *args, env=LOGIN, secret=None):
        """Runs keyway-cli without --meta, and by default without the secret."""
        return self.cli(*args, meta=False, secret=secret, env=env)

    def test_every_kind_of_command_takes_either_address(self):
        for command in (["shard", "list"], ["ops"], ["lock", "list"], ["slots"], ["databases"], ["families"], ["rebalance", "--dry-run"],
                        ["events"], ["proxy", "list"], ["failover", "pause"], ["failover", "resume"]):  # fmt: skip
            with self.subTest(command):
                self.assertSuccess(self.bare(*command, "--proxy", self.address))
                self.assertSuccess(self.cli(*command, env=LOGIN))

    def test_shard_add_names_itself_in_errors(self):
        result = self.bare("shard", "add", unused_address(), "--empty", "--meta", self.meta.addresses()[0], secret="incorrect")
        self.assertExit(result, FAILED, "Command 'shard add' failed")

    def test_position_and_spelling(self):
        self.assertSuccess(self.bare("--proxy", self.address, "lock", "list"))
        self.assertSuccess(self.bare("lock", "--proxy=" + self.address, "list"))
        self.assertSuccess(self.bare("lock", "list", "--port", self.proxy.port, "--password", "clients", env={}))
        for command in ("ops", "databases"):
            self.assertSuccess(self.bare(command, "--proxy", unused_address() + "," + self.address))
        self.assertExit(self.bare("ops", "--proxy", self.address, "--port", 1), USAGE, "not both")
        self.assertExit(self.bare("ops", env={"KEYWAY_PROXY": "nonsense"}), USAGE, "Invalid proxy address (from KEYWAY_PROXY)")

    def test_status_without_the_secret(self):
        status = json.loads(self.healthy("--json", "--proxy", self.address, meta=False, secret=None, env=LOGIN).stdout)
        self.assertEqual((len(status["shards"]), [member["role"] for member in status["members"]]), (2, ["leader"]))

    def test_status_with_a_proxy_as_meta(self):
        with self.proxy.client() as c:
            c.ok("CONFIG", "SET", "requirepass", "")
            try:
                self.healthy("--meta", self.address, meta=False, secret=None)
            finally:
                c.ok("CONFIG", "SET", "requirepass", "clients")

    def test_migration_without_the_secret(self):
        for source, target in ((1, 2), (2, 1)):
            self.assertSuccess(self.bare("reshard", "--only", "8000", "--from", source, "--to", target, "--yes", "--proxy", self.address))

    def test_a_proxy_reveals_the_service_but_not_its_secret(self):
        path = os.path.join(harness.temp_dir("backup"), "meta.backup")
        args = ["meta", "backup", path, "--proxy", self.address]
        self.assertExit(self.bare(*args), FAILED, "direct connection", "requires a secret")
        self.assertExit(self.bare(*args, secret="incorrect"), FAILED, "rejected the secret")
        self.assertFalse(os.path.exists(path))
        self.assertSuccess(self.bare(*args, secret=meta_harness.SECRET))

    def test_commands_that_need_the_secret_fail_before_they_start(self):
        directory = os.path.join(harness.temp_dir("backup"), "new")
        for command in (["backup", directory], ["restore", directory], ["failover", "1"]):
            with self.subTest(command):
                self.assertExit(self.bare(*command, "--proxy", self.address), FAILED, "direct connection", "requires a secret")
        self.assertFalse(os.path.exists(directory))
        self.assertSuccess(self.bare("backup", directory, "--proxy", self.address, secret=meta_harness.SECRET))

    def test_an_argument_overrides_the_configured_proxy(self):
        elsewhere = {"KEYWAY_PROXY": unused_address(), **LOGIN}
        self.assertSuccess(self.bare("proxy", "drain", self.address, "--cancel", env=elsewhere), "is in service")
        for action in ("drain", "upgrade"):
            address = unused_address()
            self.assertExit(self.bare("proxy", action, address, "--proxy", self.address), FAILED, "Cannot connect to the proxy at " + address)

    def test_the_proxy_user_needs_permission(self):
        with self.proxy.client() as c:
            c.ok("ACL", "SETUSER", "app", "on", ">hers", "~*", "+@all", "-@admin")
        user = {"KEYWAY_PROXY_USER": "app", "KEYWAY_PROXY_PASSWORD": "hers"}
        self.assertExit(self.bare("ops", "pause", "--proxy", self.address, env=user), FAILED, "NOPERM")
        self.assertExit(self.bare("status", "--proxy", self.address, env={}), FAILED, "requires a login")
        self.assertExit(self.bare("status", "--proxy", self.address, env={"KEYWAY_REQUIREPASS": "no"}), FAILED, "rejected the login")

    def test_a_missing_proxy_login_is_explained(self):
        for command in (["advice"], ["advice", "--order"], ["databases"], ["families"], ["locate", "key"], ["library", "list"], ["hotkeys"],
                        ["proxy", "drain", self.address, "--cancel"], ["top", "--once", "--interval", "100ms"]):  # fmt: skip
            with self.subTest(command):
                self.assertIn("requires a login. Set KEYWAY_REQUIREPASS", " ".join(self.cli(*command).stdout.split()))

    def test_precedence(self):
        right, wrong = f"proxy {self.address}\nproxy-password clients\n", f"meta {unused_address()}\nproxy-password no\n"
        nowhere = {"KEYWAY_META": unused_address(), "KEYWAY_REQUIREPASS": "no"}
        here = {"KEYWAY_PROXY": self.address, **LOGIN}
        self.assertSuccess(self.bare("ops", env=here))
        self.assertSuccess(self.bare("ops", env={"KEYWAY_META": self.meta.addresses()[0]}, secret=meta_harness.SECRET))
        self.assertSuccess(self.bare("ops", "--proxy", self.address, env={**nowhere, **LOGIN}))
        self.assertSuccess(self.bare("ops", "--credentials", write_file("named", right)[1], env=nowhere))
        self.assertSuccess(self.bare("ops", env={"XDG_CONFIG_HOME": write_file("keyway/cli.conf", right)[0]}))
        self.assertSuccess(self.bare("ops", env={"XDG_CONFIG_HOME": "", "HOME": write_file(".config/keyway/cli.conf", right)[0]}))
        self.assertSuccess(self.bare("ops", env={"XDG_CONFIG_HOME": write_file("keyway/cli.conf", wrong)[0], **here}))

    def test_top_sends_few_commands_and_q_quits(self):
        node = self.cluster.nodes[0]
        with self.proxy.client() as c:
            for database in (0, 1):
                c.ok("SELECT", database)
                c.ok("MSET", *(word for n in range(1000) for word in (n, n)))
                c.ok("EXPIRE", 1, 1000)

        def commands():
            return int(harness.parse_info(node("INFO", "stats"))["total_commands_processed"])

        before, began = commands(), time.monotonic()
        self.assertSuccess(self.bare("top", "--once", "--proxy", self.address), self.address)
        # The proxy and the metadata service poll the node all the time.
        self.assertLess(commands() - before, 200 * (time.monotonic() - began))

        master, slave = pty.openpty()
        self.addCleanup(os.close, master)
        self.addCleanup(os.close, slave)
        mode = termios.tcgetattr(slave)
        argv = [harness.bin_path("keyway-cli"), "top", "--interval", "1h", "--proxy", self.address]
        top = subprocess.Popen(argv, stdin=slave, stdout=slave, env={**os.environ, **LOGIN})
        self.addCleanup(top.kill)
        wait_until(lambda: termios.tcgetattr(slave) != mode, what="top to read keys")
        os.write(master, b"q")
        self.assertEqual((top.wait(60 * harness.TIME_SCALE), termios.tcgetattr(slave)), (0, mode))

    def test_a_file_without_secrets_may_be_public(self):
        self.assertSuccess(self.bare("ops", "--credentials", write_file("public", f"proxy {self.address}", 0o644)[1]))
        self.assertExit(self.bare("ops", "--credentials", write_file("public", f"proxy {self.address}", 0o646)[1]), USAGE, "chmod")

    def test_tls_options_in_the_file(self):
        path = write_file("tls", f"proxy {self.address}\ntls yes\ncacert /no/such/file")[1]
        self.assertExit(self.bare("ops", "--credentials", path), USAGE, "Cannot set up TLS")
        self.assertSuccess(self.bare("ops", "--credentials", path, "--tls=no"))


@pytest.mark.long
class WithoutService(CliTest):
    meta_nodes = 1
    shards = {"primaries": 2, "replicas": 0, "node_timeout": 15000}

    def start_proxy(self, directives=None):
        proxy = harness.Proxy(self.cluster, directives)
        self.addCleanup(proxy.stop)
        return ["--proxy", "127.0.0.1:%d" % proxy.port]

    def test_no_service_is_configured(self):
        proxy = self.start_proxy()
        self.assertSuccess(self.healthy(*proxy, meta=False), "not configured", *(node.addr for node in self.cluster.nodes))
        self.assertSuccess(self.cli("slots", *proxy, meta=False), self.cluster.nodes[0].addr)
        self.assertExit(self.cli("rebalance", "--by", "keys", *proxy, meta=False), FAILED, "needs the metadata service")

        node = self.cluster.nodes[1]
        node.kill()
        self.addCleanup(node.start)
        result = wait_until(lambda: (r := self.cli("status", "--json", *proxy, meta=False)).returncode == DOWN and r, what="a down shard")
        status = json.loads(result.stdout)
        self.assertEqual([shard["address"] for shard in status["shards"] if shard["down"]], [node.addr])
        self.assertEqual(status["unavailable_slots"], 8192)

    def test_the_service_is_down(self):
        proxy = self.start_proxy({"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET})
        self.meta.nodes[0].kill()
        result = wait_until(lambda: (r := self.cli("status", *proxy, meta=False)).returncode == DEGRADED and r, what="a degraded status")
        self.assertExit(result, DEGRADED, "Cannot get the status from the metadata service", self.cluster.nodes[0].addr)


@pytest.mark.long
class DuringAnOutage(StableCluster):
    def test_inspection_commands_use_the_proxy_and_keep_the_shard_ids(self):
        proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET})
        self.addCleanup(proxy.stop)

        def run(*args):
            return self.cli(*args, "--port", proxy.port, meta=False, secret=None)

        def shards():
            result = run("slots", "--json")
            self.assertSuccess(result)
            return {shard["number"]: shard["primary"] for shard in json.loads(result.stdout.splitlines()[-1])["shards"]}

        self.assertSuccess(self.cli("reshard", "--only", "0", "--from", 1, "--to", 2, "--yes"))  # shard 2 now comes first in slot order
        expected = shards()
        with proxy.client() as c:
            wait_until(lambda: all(address in str(harness.parse_info(c.ok("INFO", "keyway"))["shard%d" % n]) for n, address in expected.items()))
        for node in self.meta.nodes:
            node.kill()
        self.assertEqual(shards(), expected)
        self.assertSuccess(run("top", "--once", "--interval", "100ms"), expected[1])
        self.assertExit(run("doctor"), DEGRADED, "The metadata service is unreachable.")
        self.assertExit(run("families", "check"), FAILED, "cannot reach")
