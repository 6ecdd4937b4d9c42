"""Commands without keys that concern replication, persistence or the connection, on each supported server."""

import os
import re

import pytest

import harness
from harness import ReplyError, wait_until

# The commands without keys that Keyway rejects on purpose. They administer a single node or replicate from it.
UNSUPPORTED = {
    "client|import-source", "debug", "failover", "module|load", "module|loadex", "module|unload", "pfselftest", "psync",
    "replconf", "replicaof", "shutdown", "slaveof", "swapdb", "sync", "trimslots",
}  # fmt: skip
# Supported, but they would disrupt the connection or the test.
DISRUPTIVE = {"monitor", "quit", "bgsave", "bgrewriteaof", "save"}


def pairs(reply):
    return reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2]))


@pytest.mark.core
class ServerCommands(harness.ReferenceTest):
    PRIMARIES = 2
    REPLICAS = 1
    DIRECTIVES = {"workers": 1}  # clients share their backend connections

    def setUp(self):
        self.cluster.flush()
        self.c = self.client()
        self.primaries = [self.cluster.primary_of(shard) for shard in range(self.PRIMARIES)]
        self.keys = [self.cluster.key(shard) for shard in range(self.PRIMARIES)]

    def assert_same_replies(self, *commands, resp=2):
        with self.reference.client() as j, self.proxy.client() as c:
            for client in (j, c):
                client.ok("HELLO", resp)
            for command in commands:
                j(*command), c(*command)
                self.assertEqual(c.raw, j.raw, command)

    def server_supports(self, name):
        """Returns whether the servers have the command. If not, checks that Keyway returns the same error as they do.
        """
        if self.reference("COMMAND", "INFO", name) == [None]:
            self.assert_same_replies(name.split("|"), name.split("|") + ["0", "0", "0"])
            return False
        wait_until(lambda: "unknown" not in str(self.c(*name.split("|"))), 20, "the proxy to learn " + name)
        return True

    def configure(self, name, value):
        self.addCleanup(self.c.ok, "CONFIG", "SET", name, self.primaries[0]("CONFIG", "GET", name)[1])
        self.c.ok("CONFIG", "SET", name, value)

    def wait_for_children(self):
        busy = ("rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled")
        wait_until(lambda: all(self.proxy.info("persistence")[field] == "0" for field in busy), 30, "the children to exit")

    def test_every_keyless_command_is_served_or_listed(self):
        self.server_supports("hotkeys|help"), self.server_supports("commandlog|help")
        for entry in self.reference("COMMAND"):
            for name, arity, _, _, _, _, _, _, key_specs, _ in entry[9] or [entry]:
                name = name.decode()
                if key_specs or name in DISRUPTIVE or name.startswith("cluster|"):
                    continue
                args = name.split("|")
                args += ["x"] * (abs(arity) - len(args))
                with self.subTest(command=name), self.proxy.client() as c:
                    reply = c(*args)
                    text = reply.text if isinstance(reply, ReplyError) else ""
                    self.assertNotRegex(text, "^ERR unknown (sub)?command")
                    self.assertEqual("not supported through Keyway" in text, name in UNSUPPORTED, text)

    def test_replicas_are_counted_for_wait_but_not_listed(self):
        wait_until(lambda: self.proxy.info("replication")["connected_slaves"] == "1", 30, "one replica per shard")
        info = self.proxy.info("replication")
        self.assertNotIn("slave0", info, "clients such as Nchan connect to the listed replicas")
        self.assertEqual(self.c("ROLE")[2], [])
        self.c.ok("MSET", self.keys[0], 1, self.keys[1], 1)
        self.assertEqual(self.c("WAIT", info["connected_slaves"], 0), 1)

    def test_wait_covers_writes_on_shared_connections(self):
        replica = self.cluster.replicas_of(self.primaries[1])[0]
        self.assertEqual(self.c("WAIT", 1, 0), 1)
        replica.freeze()
        try:
            self.c.ok("SET", self.keys[1], 1)
            self.assertEqual(self.c("WAIT", 1, 50), 0)
        finally:
            replica.thaw()
        self.assertEqual(self.c("WAIT", 1, 0), 1)

    def test_waitaof(self):
        if not self.server_supports("waitaof"):
            return
        self.configure("appendonly", "no")  # like the reference server
        for resp in (2, 3):
            self.assert_same_replies(["WAITAOF", 0, 0, 0], ["WAITAOF", 1, 0, 0], ["WAITAOF", 0, "x", 0], ["WAITAOF", 0, 0, -1], resp=resp)
        self.configure("appendfsync", "always")
        self.configure("appendonly", "yes")
        self.c.ok("MSET", self.keys[0], 1, self.keys[1], 1)
        self.assertEqual(self.c("WAITAOF", 1, 1, 0), [1, 1])

    def test_info_does_not_sum_markers_or_versions(self):
        merged, shards = self.proxy.info(), [node.info() for node in self.primaries]
        # A dot means the statistics of a module's command, such as kw.version.17.
        constant = re.compile(r"^[^.]*version|^module$|^arch_bits|hz$|^engines_count|^repl_backlog_size|^maxmemory$|^aof_current_rewrite")
        for field in filter(constant.search, shards[0]):
            if "keyway" not in shards[0][field]:
                self.assertEqual(merged[field], shards[0][field], field)

    def test_save(self):
        self.wait_for_children()
        self.configure("rdb-key-save-delay", 50000)
        self.c.ok("MSET", self.keys[0], 1, self.keys[1], 1)
        for command, status in (("SAVE", b"OK"), ("BGSAVE", b"Background saving started")):
            files = [os.path.join(*[node("CONFIG", "GET", name)[1] for name in ("dir", "dbfilename")]) for node in self.primaries]
            for path in filter(os.path.exists, files):
                os.remove(path)
            self.assertEqual(self.c.pipeline([[command], ["PING"]]), [status, b"PONG"])
            if command == "BGSAVE":
                self.wait_for_children()
            self.assertTrue(all(map(os.path.exists, files)), command)
            self.assertEqual(self.c("LASTSAVE"), min(node("LASTSAVE") for node in self.primaries))
        self.assertEqual([node.calls("save") for node in self.primaries], [0, 0])
        self.assertEqual(self.c("BGREWRITEAOF"), b"Background append only file rewriting started")
        self.wait_for_children()
        self.assert_same_replies(["BGSAVE", "x"], ["BGSAVE", "CANCEL"], ["SAVE", "x"], ["MULTI"], ["SAVE"], ["EXEC"])

    def test_bgsave_cancel_when_only_one_shard_is_saving(self):
        self.wait_for_children()
        if "syntax" in self.c("BGSAVE", "CANCEL").text:
            return  # only Valkey can cancel
        self.configure("rdb-key-save-delay", 60000000)
        self.c.ok("SET", self.keys[1], 1)
        self.assertEqual(self.primaries[1]("BGSAVE"), b"Background saving started")
        self.assertEqual(self.c("BGSAVE", "CANCEL"), b"Background saving cancelled")
        self.wait_for_children()

    def test_saving_requires_permission(self):
        self.c.ok("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@admin")
        self.addCleanup(self.c, "ACL", "DELUSER", "app")
        app = self.client()
        app.ok("AUTH", "app", "secret")
        for command in ("SAVE", "BGSAVE", "BGREWRITEAOF"):
            self.assertError(app(command), "NOPERM")
            self.assertIsInstance(self.c("EVAL", "return redis.call(ARGV[1])", 0, command), ReplyError)

    def test_no_touch(self):
        if not self.server_supports("client|no-touch"):
            return
        self.assert_same_replies(["CLIENT", "NO-TOUCH", "x"], ["CLIENT", "NO-TOUCH", "on"])
        quiet = self.client()
        quiet.ok("CLIENT", "NO-TOUCH", "ON")
        self.assertIn(b" flags=T ", quiet("CLIENT", "INFO"))
        a, b = self.keys
        self.c.ok("SET", a, 1)
        payload = self.c("DUMP", a)
        reads = (
            [["GET", a]], [["MGET", a, b]], [["MULTI"], ["GET", a], ["EXEC"]], [["MULTI"], ["GET", a], ["GET", b], ["EXEC"]],
            [["WATCH", a], ["MULTI"], ["GET", a], ["EXEC"]], [["EVAL", "return redis.call('GET', KEYS[1])", 1, a]],
            [["MSETNX", a, 1, a, 2], ["MSETNX", a, 1, a, 2], ["GET", a]],
        )  # fmt: skip
        for commands in reads:
            with self.subTest(commands=commands):
                self.c.ok("RESTORE", a, 0, payload, "REPLACE", "IDLETIME", 10000)
                self.assertNoErrors(quiet.pipeline(commands))
                self.assertGreater(self.c("OBJECT", "IDLETIME", a), 9000)
                self.assertNoErrors(self.c.pipeline(commands))
                self.assertLess(self.c("OBJECT", "IDLETIME", a), 9000)
        quiet.ok("RESET")
        self.assertIn(b" flags=N ", quiet("CLIENT", "INFO"))

    def test_client_capa_and_filters(self):
        if not self.server_supports("client|capa"):
            return
        self.assert_same_replies(["CLIENT", "CAPA", "unknown", "REDIRECT"])
        self.c.ok("CLIENT", "CAPA", "redirect")
        self.c.ok("SELECT", 3)
        self.assertRegex(self.c("CLIENT", "LIST", "CAPA", "r", "DB", 3), rb"^id=%d .* capa=r db=3 .*\n$" % self.c("CLIENT", "ID"))

    def test_script_show(self):
        if not self.server_supports("script|show"):
            return
        self.assertEqual(self.c("SCRIPT", "SHOW", self.c("SCRIPT", "LOAD", "return 1")), b"return 1")
        self.assertEqual(self.c("SCRIPT", "SHOW", self.primaries[1]("SCRIPT", "LOAD", "return 2")), b"return 2")
        self.assert_same_replies(["SCRIPT", "SHOW", "f" * 40], ["SCRIPT", "SHOW", "x"])

    def test_hotkeys(self):
        if not self.server_supports("hotkeys|help"):
            return
        start = ["HOTKEYS", "START", "METRICS", 2, "CPU", "NET", "COUNT", 3]
        get, stop, reset = ["HOTKEYS", "GET"], ["HOTKEYS", "STOP"], ["HOTKEYS", "RESET"]
        for resp in (2, 3):
            self.assert_same_replies(get, stop, start + ["SLOTS", 1, 1], start[:3], start, start, reset, stop, stop, reset, get, resp=resp)
        numbered = self.client()
        numbered.ok("SELECT", 3)
        self.c.ok(*start)
        self.addCleanup(self.c.pipeline, [stop, reset])
        self.c.ok("SET", self.keys[0], "x" * 4000)
        self.c.ok("SET", self.keys[1], "x" * 3000)
        numbered.ok("SET", "numbered", "x" * 2000)
        self.c.ok("SET", "cold", "x")
        report = pairs(self.c.ok(*get)[0])
        self.assertEqual(report[b"by-net-bytes"][::2], [harness.to_bytes(key) for key in self.keys + ["numbered"]])
        self.assertEqual((report[b"tracking-active"], report[b"sample-ratio"]), (1, 1))
        self.assertEqual(report[b"selected-slots"], [[0, 16383]])
        self.assertGreater(report[b"total-net-bytes"], 9000)
