"""The proxies return LOADING during a full restore, and after an interrupted one."""

import signal
import threading

import pytest

import harness
from backup_harness import BackupTest, Deployment
from cli_harness import DEGRADED, FAILED, USAGE
from harness import Proxy, ReplyError, wait_until
from meta_harness import SECRET

KEYS = ["{%d}key" % n for n in range(50)]


def is_loading(reply):
    return isinstance(reply, ReplyError) and reply.code == "LOADING"


class RestoreLoading(BackupTest):
    @classmethod
    def setUpClass(cls):
        cls.source = cls.target = Deployment(cls.addClassCleanup, 2)

    def setUp(self):
        super().setUp()
        self.addCleanup(self.abandon)
        self.source("MSET", *(arg for key in KEYS for arg in (key, "saved")))
        self.assertSuccess(self.backup())

    def operator(self, *args):
        return self.cli(*args, meta=self.target.meta.addresses())

    def abandon(self, *args):
        return self.operator("restore", "--abandon", *args)

    def fail_restore(self):
        node = self.target.primaries[1]
        node("ACL", "SETUSER", node.user, "-restore")
        try:
            self.assertExit(self.restore("--replace"), FAILED, "clients get LOADING", "restore --abandon")
        finally:
            node("ACL", "SETUSER", node.user, "+@all")

    def client(self, proxy=None):
        client = (proxy or self.target.proxy).client()
        self.addCleanup(client.close)
        return client

    def start_proxy(self, meta_nodes):
        proxy = Proxy(self.target.cluster.addresses(), {"meta-nodes": meta_nodes, "meta-secret": SECRET}, wait=False)
        self.addCleanup(proxy.stop)
        return proxy, wait_until(lambda: self.client(proxy), 20, "the proxy to listen")

    @pytest.mark.core
    @pytest.mark.long
    def test_readers_never_see_partial_data(self):
        """The second proxy cannot reach the metadata service, which does not know of it."""
        clients = [self.client(), self.start_proxy("127.0.0.1:%d" % harness.free_port())[1]]
        replies, done = [set(), set()], threading.Event()

        def read():
            while not done.is_set():
                for client, seen in zip(clients, replies):
                    seen.update(reply.code if isinstance(reply, ReplyError) else reply for reply in client.pipeline([("GET", key) for key in KEYS]))

        reader = threading.Thread(target=read)
        reader.start()
        try:
            wait_until(lambda: all(replies), what="both proxies to reply before the restore")
            self.assertSuccess(self.restore("--replace"))
        finally:
            done.set()
            reader.join()
        self.assertEqual(replies, [{b"saved", "LOADING"}] * 2)
        self.assertEqual(clients[0]("GET", KEYS[0]), b"saved")
        self.assertEqual([node("FUNCTION", "LIST", "LIBRARYNAME", "keyway_restore") for node in self.target.primaries], [[], []])

    @pytest.mark.core
    @pytest.mark.long
    def test_interrupted_restore_lasts_until_it_is_abandoned(self):
        client, queued, blocked = self.client(), self.client(), self.client()
        queued.ok("MULTI")
        queued.ok("GET", KEYS[0])
        blocked.cmd("BLPOP", "jobs", 0)
        wait_until(lambda: int(self.target.proxy.info("clients")["blocked_clients"]) == 1, what="the client to block")
        self.fail_restore()

        for command in (["GET", KEYS[0]], ["SET", "large", "x" * 3000000], ["DBSIZE"], ["PING"], ["EVAL", "return 1", 0]):
            self.assertTrue(is_loading(client(*command)), command[0])
        self.assertRegex(str(queued("EXEC")), "EXECABORT.*LOADING")
        self.assertRaises(harness.ConnectionClosed, blocked.read)
        self.assertIn(b"\r\nloading:1\r\n", client("INFO", "persistence"))
        self.assertGreater(self.target.token(), 0)
        self.assertIn("restore --abandon", " ".join(self.operator("status").stdout.split()))
        self.assertExit(self.operator("status"), DEGRADED, "serves no data")
        self.assertExit(self.operator("doctor"), DEGRADED, "LOADING", "--abandon")
        with harness.Server() as server:
            done = self.cli("export", server.addr, "--proxy", "127.0.0.1:%d" % self.target.proxy.port, "--no-follow", meta=False)
            self.assertExit(done, FAILED, "A restore has not finished")

        _, late = self.start_proxy(self.target.meta.addresses())
        _, cut_off = self.start_proxy("127.0.0.1:%d" % harness.free_port())
        self.assertTrue(is_loading(late("GET", KEYS[0])))
        self.assertTrue(is_loading(cut_off("GET", KEYS[0])))

        self.assertSuccess(self.abandon("--dry-run"), "Would")
        self.assertTrue(is_loading(client("PING")))
        self.assertSuccess(self.abandon(), "Abandoned the restore")
        self.assertEqual([client("PING"), late("PING")], [b"PONG"] * 2)
        wait_until(lambda: cut_off("PING") == b"PONG", what="the proxy without the service to notice")
        self.assertSuccess(self.abandon(), "No restore is unfinished")

    def test_repeated_restore_ends_it(self):
        self.fail_restore()
        self.assertSuccess(self.restore())
        self.assertEqual(self.target("MGET", *KEYS), [b"saved"] * len(KEYS))

    def test_deletes_nothing_while_a_proxy_may_still_serve(self):
        self.source("SET", KEYS[0], "newer")
        self.target.signal_proxy(signal.SIGSTOP)
        try:
            self.assertExit(self.restore("--replace", "--timeout", 1), FAILED, "may still serve the data")
        finally:
            self.target.signal_proxy(signal.SIGCONT)
        wait_until(lambda: self.client()("GET", KEYS[0]) == b"newer", what="the unchanged data")

    def test_proxy_that_was_frozen_throughout_serves_nothing(self):
        """The restore goes ahead once the service has forgotten the proxy, whose sockets fill with commands."""
        clients = [self.client() for _ in range(8)]
        for client in clients:
            client.ok("PING")
        with self.target.proxy.frozen():
            self.fail_restore()
            for client in clients:
                client.cmd("GET", KEYS[0])
        self.assertEqual([is_loading(client.read()) for client in clients], [True] * len(clients))

    def test_restores_into_nodes_that_are_out_of_memory(self):
        for key in KEYS:
            self.source("SETRANGE", key, 1000000, "x")
        self.configure(self.target.primaries, "maxmemory", "15mb")
        self.assertSuccess(self.restore("--replace"))

    def test_abandon_takes_no_backup(self):
        self.assertExit(self.abandon(self.directory), USAGE, "takes no DIRECTORY")
        self.assertExit(self.operator("restore"), USAGE, "Usage: `keyway-cli restore DIRECTORY`")
