"""A replica that can never catch up is rebuilt with a full synchronization, automatically or by `keyway-cli node rebuild`."""

import json
import os
import shutil
import signal

from cli_harness import DEGRADED, FAILED, CliTest
from harness import Cluster, wait_until
from meta_harness import MetaCluster, pairs
from node_settings import USER

REBUILDING = "failover: Rebuilding replica"


class Base(CliTest):
    """Each test has its own shard."""

    MODULE = True

    @classmethod
    def setUpClass(cls):
        pass

    def setUp(self):
        self.cluster = Cluster(1, 1, 60000, {"repl-ping-replica-period": 1}, module=self.MODULE)
        self.addCleanup(self.cluster.stop)
        self.primary, self.replica = self.cluster.nodes
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        self.primary("SET", "data", "x" * 100000)
        self.meta.wait_in_sync()

    def copies(self):
        return int(self.primary.info("stats")["sync_full"])

    def rebuilds(self):
        return self.meta.leader().log().count(REBUILDING)

    def fall_back_to_sync(self):
        """Any unexpected error in reply to PSYNC has this effect."""
        before = self.copies()
        self.primary("ACL", "SETUSER", USER, "-psync")
        self.replica("CLIENT", "KILL", "TYPE", "master")
        wait_until(lambda: self.copies() > before, 30, "the replica to send SYNC")
        self.primary("ACL", "SETUSER", USER, "+psync")

    def assert_rebuilt(self, count=1):
        wait_until(lambda: self.rebuilds() == count, 30, "the rebuild")
        self.meta.wait_in_sync()
        with self.primary.client() as c:
            c.ok("INCR", "counter")
            self.assertEqual(c("WAIT", 1, 20000), 1)
        self.assertEqual(self.replica("DEBUG", "DIGEST"), self.primary("DEBUG", "DIGEST"))


class Prevention(Base):
    def test_a_replica_that_reconnects_during_a_script_resumes_its_stream(self):
        before = self.copies()
        with self.primary.client() as c:
            c.cmd("EVAL", "while true do end", 0)
            wait_until(lambda: getattr(self.primary.client()("PING"), "code", None) == "BUSY", 30, "the script to run")
            self.replica("CLIENT", "KILL", "TYPE", "master")
            wait_until(lambda: "-LOADING" in self.replica.log_tail() or "-BUSY" in self.replica.log_tail(), 30, "PSYNC to fail")
            self.primary("SCRIPT", "KILL")
        self.assertNotIn("Retrying with SYNC", self.replica.log_tail())
        wait_until(lambda: self.replica.info("replication")["master_link_status"] == "up", 30, "the link")
        self.assertEqual(self.copies(), before)


class WithoutTheModule(Base):
    MODULE = False

    def test_a_replica_that_has_used_sync_is_rebuilt(self):
        self.fall_back_to_sync()
        self.assert_rebuilt()


class Automatic(Base):
    def test_a_second_rebuild_waits_for_the_operator(self):
        self.fall_back_to_sync()
        self.assert_rebuilt()
        self.fall_back_to_sync()
        advice = "keyway-cli node rebuild"
        wait_until(lambda: advice in " ".join(self.status()["warnings"]) and not self.meta.in_sync()[self.replica.id], 30, "a warning")
        self.assertNotIn("Wait", self.cli("status").stdout)
        self.assertExit(self.cli("doctor"), DEGRADED, "%s %s" % (advice, self.replica.addr))
        self.assertEqual(self.rebuilds(), 1)
        self.assertSuccess(self.cli("node", "rebuild", self.replica.addr), "is in sync")
        self.assert_rebuilt(2)

    def test_a_wrong_offset_is_found_after_the_backlog_has_wrapped(self):
        self.meta.nodes[0].kill()
        self.primary("KW.LEASE", "OFF")
        self.replica("CONFIG", "SET", "repl-backlog-size", 16384)
        self.fall_back_to_sync()

        def wrapped():
            self.primary("SET", "data", "y" * 100000)
            return int(self.replica.info("replication")["repl_backlog_first_byte_offset"]) > 0

        wait_until(lambda: self.replica.info("replication")["master_link_status"] == "up" and wrapped(), 30, "the backlog to wrap")
        self.meta.heal()
        self.assert_rebuilt()

    def test_a_replica_with_another_history_is_rebuilt(self):
        self.replica("DEBUG", "CHANGE-REPL-ID")
        self.assert_rebuilt()

    def test_a_replica_that_only_lags_is_left_alone(self):
        """A paused replica keeps its link and responds, but applies nothing."""
        before = self.copies()
        self.primary("CONFIG", "SET", "repl-ping-replica-period", 3600)
        self.meta.leader()("CONFIG", "SET", "busy-timeout", 1000)  # the last member may lag for that long
        self.meta.leader()("CONFIG", "SET", "loglevel", "verbose")
        self.replica("CLIENT", "PAUSE", 10000, "WRITE")
        self.primary("SET", "data", "new")
        wait_until(lambda: not self.meta.in_sync()[self.replica.id], 30, "the replica to leave the in-sync set")
        self.meta.wait_in_sync()
        self.assertEqual((self.rebuilds(), self.copies()), (0, before))
        self.assertNotIn("is unresponsive", self.meta.leader().log())


class Command(Base):
    def rebuild(self, *args):
        return self.cli("node", "rebuild", self.replica.addr, *args)

    def test_it_repairs_a_member_with_wrong_data(self):
        self.primary("DEBUG", "REPLICATE", "SET", "data", "wrong")
        wait_until(lambda: all(pairs(node)["key_count"] > 0 for node in self.meta.leader().keyway("NODES")), 30, "the leader to see the key")
        self.assertSuccess(self.rebuild("--dry-run"), "Would ")
        self.assertEqual(self.rebuilds(), 0)
        result = self.rebuild("--json")
        self.assertSuccess(result)
        self.assertEqual(json.loads(result.stdout), {"replica": self.replica.addr, "primary": self.primary.addr})
        self.assertEqual(self.replica("DEBUG", "DIGEST"), self.primary("DEBUG", "DIGEST"))
        log = self.meta.leader().log()
        self.assertLess(log.index("Removing replica"), log.index(REBUILDING))

    def test_it_never_discards_what_may_be_the_only_copy(self):
        self.assertExit(self.cli("node", "rebuild", self.primary.addr), FAILED, "not a replica")
        self.assertSuccess(self.cli("failover", "pause"))
        history = self.replica.info("replication")["master_replid"]
        self.primary("EVAL", "redis.set_repl(redis.REPL_NONE) redis.call('DEL', KEYS[1])", 1, "data")
        wait_until(lambda: "only copy" in self.rebuild("--dry-run").stdout, 30, "the leader to see the empty primary")
        self.assertExit(self.rebuild(), FAILED, "only copy")
        self.primary.kill(signal.SIGKILL)
        wait_until(lambda: "primary is not serving" in self.rebuild().stdout, 30, "the leader to see the crash")
        shutil.rmtree(os.path.join(self.primary.dir, "appendonlydir"))
        self.primary.start()

        def is_promoted():
            """The leader replaces a primary that returns empty even while failover is paused. No phase allows a rebuild."""
            done = self.rebuild()
            self.assertExit(done, FAILED)
            self.assertRegex(done.stdout, "primary is not serving|a failover is in progress|not a replica")
            return "not a replica" in done.stdout

        wait_until(is_promoted, 30, "the failover")
        self.assertEqual((self.rebuilds(), self.replica.info("replication")["master_replid2"]), (0, history))
        wait_until(lambda: self.replica("EXISTS", "data"), 30, "the data to be served")

    def test_it_reports_a_replica_that_denies_the_command(self):
        self.replica("ACL", "SETUSER", USER, "-psync")
        self.assertExit(self.rebuild(), FAILED, "NOPERM")
        self.meta.wait_in_sync()
