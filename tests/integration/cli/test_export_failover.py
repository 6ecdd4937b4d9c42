"""keyway-cli export and import --cluster while the source's primaries fail over or restart."""

import contextlib
import os
import random
import signal
import unittest

import pytest

import harness
import meta_harness
from cli_harness import AttachedTest
from harness import Cluster, Proxy, wait_until
from import_harness import AGAIN, START_OVER, Transfer

FOLLOWED = "Its primary is now "


class WayBack(Transfer):
    def follow(self):
        self.source("SET", "counter", 1)
        self.run_cli(0, "--switch")
        export = self.start("--reverse", command="export")
        self.wait_output(export, "Ready to cut over")
        return export

    def go_back(self, export):
        """Skips the verification, whose repairs would hide a wrong copy."""
        self.run_cli(0, "--reverse", "--switch", "--skip-verify", command="export")
        self.assertNotIn("Copying key", self.finish(export, 0))
        self.assert_equal()
        return export.output()


class Crashes(WayBack, unittest.TestCase):
    def deploy(self, replicas=1):
        self.cluster = Cluster(1, replicas, node_timeout=60000, config=harness.NO_PERSISTENCE)
        self.addCleanup(self.cluster.stop)
        self.primary, self.replica = self.cluster.nodes[0], self.cluster.nodes[-1]
        self.primary("CONFIG", "SET", "repl-ping-replica-period", 3600)  # a PING could reach only the export
        self.proxy = Proxy(self.cluster)
        self.addCleanup(self.proxy.stop)
        self.prepare()

    def promote(self):
        self.replica("CLUSTER", "FAILOVER", "TAKEOVER")
        with self.proxy.client() as c:
            wait_until(lambda: "primary=%s," % self.replica.addr in c.ok("INFO", "keyway").decode(), 60, "the proxy to notice")
            c.ok("INCR", "counter")

    @pytest.mark.core
    def test_stream_continues_on_the_new_primary(self):
        self.deploy()
        export = self.follow()
        self.primary.kill()
        self.promote()
        self.wait_output(export, FOLLOWED + self.replica.addr)
        self.assertNotIn(AGAIN, self.go_back(export))
        self.assertEqual(self.source.calls("incr"), 1, "the change was not replayed")

    def test_new_primary_has_no_lease_yet(self):
        self.deploy()
        export = self.follow()
        export.send_signal(signal.SIGSTOP)
        self.primary.kill()
        self.promote()
        new = self.replica
        epoch = new("CLUSTER", "BUMPEPOCH").split()[1]
        new("KW.LEASE", "GRANT", new.info("keyway")["keyway_lease_serial"], 1, epoch, 0, new.id, 1, self.primary.id)
        wait_until(lambda: new.info("keyway")["keyway_lease_fences"] != "0", 30, "the fence")
        export.send_signal(signal.SIGCONT)
        self.wait_output(export, "no lease")
        new("KW.LEASE", "OFF")
        self.wait_output(export, FOLLOWED + new.addr)
        self.assertNotIn(AGAIN, self.go_back(export))

    def test_unresponsive_primary(self):
        self.deploy()
        export = self.follow()
        self.primary.freeze()
        self.replica("CLUSTER", "FAILOVER", "TAKEOVER")
        self.replica("INCR", "counter")
        wait_until(lambda: self.source("GET", "counter") == b"2", 20, "the export to follow before its timeout")
        self.assertNotIn(AGAIN, export.output())

    def test_lost_writes_are_removed_from_the_copy(self):
        self.deploy()
        export = self.follow()
        self.replica.freeze()
        self.primary("CLIENT", "KILL", "TYPE", "replica")
        self.primary("MSET", "counter", 10, "{counter}lost", 1)
        wait_until(lambda: self.source("GET", "{counter}lost"), 30, "the copy")
        self.primary.kill()
        self.replica.thaw()
        self.promote()
        self.wait_output(export, "may lack writes that were already copied")
        self.go_back(export)

    def test_failover_during_the_first_copy(self):
        self.deploy()
        with self.primary.client() as c:
            self.assertEqual(c.pipeline([*(("SET", n, n) for n in range(4000)), ("WAIT", 1, 30000)])[-1], 1)
        export = self.start("--no-follow", "--skip-verify", "--share", "2", command="export")
        wait_until(lambda: self.source("DBSIZE") > 600, 30, "the first pages")
        export.send_signal(signal.SIGSTOP)
        self.primary.kill()
        self.promote()
        export.send_signal(signal.SIGCONT)
        self.assertIn(FOLLOWED, self.finish(export, 0))
        self.assert_equal()

    def test_switch_keeps_the_copy_if_the_new_primary_is_empty(self):
        self.deploy()
        self.source("SET", "kept", 1)
        export = self.follow()
        self.primary.kill()
        self.replica.kill()
        with contextlib.suppress(FileNotFoundError):
            os.remove(os.path.join(self.replica.dir, "dump.rdb"))
        self.replica.start()
        self.promote()
        self.assertIn("may have lost its data", self.finish(export, 1))
        self.assertIn("is not empty", self.run_cli(1, "--reverse", "--switch", command="export"))
        self.assertEqual(self.source("GET", "kept"), b"1")

    def test_copy_is_kept_if_a_primary_restarts_empty(self):
        self.deploy(replicas=0)
        export = self.follow()
        self.primary.restart()
        self.assertIn("may have lost its data", self.finish(export, 1))
        self.assertIn("Keyway still has all its data", export.output())
        self.assertEqual(self.source("GET", "counter"), b"1")
        self.assertIn("They are kept", self.run_cli(0, "--reverse", *START_OVER, "--no-follow", command="export"))
        self.assertEqual(self.source("GET", "counter"), b"1")


class ImportOfCluster(Transfer, unittest.TestCase):
    def follow(self, replicas):
        self.old = Cluster(2, replicas, node_timeout=60000, config=harness.NO_PERSISTENCE, module=False)
        self.addCleanup(self.old.stop)
        cluster = Cluster(1, 0)
        self.addCleanup(cluster.stop)
        self.proxy = Proxy(cluster)
        self.addCleanup(self.proxy.stop)
        self.directory, self.seed = harness.temp_dir("import"), self.old.nodes[0].url
        self.keys = [self.old.key(0), self.old.key(1)]
        for node, key in zip(self.old.nodes, self.keys):
            node("SET", key, 1)
        run = self.start("--cluster", source=self.seed)
        self.wait_output(run, "Ready to cut over")
        return run

    def test_cutover_after_the_loss_of_the_node_that_the_command_names(self):
        run = self.follow(replicas=1)
        first, second, successor, _ = self.old.nodes
        successor("CLUSTER", "FAILOVER")
        self.wait_output(run, FOLLOWED + successor.addr)
        first.kill()
        for node, key in zip((successor, second), self.keys):
            node("INCR", key)
        self.assertIn(successor.addr + " is now read-only", self.run_cli(0, "--cluster", "--switch", "--skip-verify", source=self.seed))
        self.assertNotIn(AGAIN, self.finish(run, 0))
        with self.proxy.client() as c:
            self.assertEqual(c("MGET", *self.keys), [b"2", b"2"])

    @pytest.mark.core
    @pytest.mark.long
    def test_waiting_for_one_primary_does_not_delay_the_shutdown_of_another(self):
        run = self.follow(replicas=0)
        for node, key in zip(self.old.nodes, self.keys):
            node("CONFIG", "SET", "shutdown-timeout", 600)
            node("INCR", key)
            node.proc.terminate()
            node.proc.wait(20)
            self.wait_output(run, "to return or be replaced")


class RollingUpgrade(WayBack, AttachedTest):
    shards = {"primaries": 2, "replicas": 1, "node_timeout": 60000}
    meta_directives = meta_harness.LONG_TIMEOUTS

    def test_planned_failovers_while_clients_write(self):
        self.proxy = Proxy(self.cluster, {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET})
        self.addCleanup(self.proxy.stop)
        self.prepare()
        export, r = self.follow(), random.Random(harness.SEED)

        def batch():
            return [("INCR", r.randrange(50)), ("DEL", r.randrange(25)), ("RPUSH", "list%d" % r.randrange(9), r.random()), ("SET", r.random(), 1)]

        with self.writing(self.proxy, batch, 0.02):
            for shard in (0, 1, 0):
                self.healthy()
                old = self.cluster.primary_of(shard)
                (new,) = self.cluster.replicas_of(old)
                self.assertSuccess(self.cli("failover", shard + 1))
                self.wait_output(export, FOLLOWED + new.addr)
                old.restart()
                wait_until(lambda old=old: old.info("replication").get("master_link_status") == "up", 60, "the replica")
        self.assertNotIn(AGAIN, self.go_back(export))
