"""A shard recovers from two faults in a row without an operator, if one of its copies can be shown to meet the guarantee.

The sequences that drop packets are in the failover simulator and in `./dev bench events`.
"""

import os
import re
import shutil
import signal
import subprocess

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs


class SecondFaults(harness.ProxyTest):
    """Each test has its own cluster, with the default timeouts."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.proxy = None

    @classmethod
    def tearDownClass(cls):
        pass

    def start(self, shards=1):
        self.cluster = harness.Cluster(shards, 1, 15000)
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        self.primary, self.replica, self.key = self.cluster.nodes[0], self.cluster.nodes[shards], self.cluster.key(0)
        self.proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET})
        self.addCleanup(self.proxy.stop)
        self.c = self.proxy.client(timeout=60)
        self.addCleanup(self.c.close)
        self.c.ok("SET", self.key, "written")
        wait_until(lambda: self.replica("DBSIZE") == 1, 30, "the replica to have the key")
        self.meta.wait_in_sync()

    def cli(self, *args):
        argv = [harness.bin_path("keyway-cli"), *args, "--meta", self.meta.leader().addr]
        return subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True, timeout=120)

    def wait_sync(self, state):
        def current():
            return next(node["sync"] for node in map(pairs, self.meta.leader().keyway("NODES")) if node["id"] == self.replica.id)

        wait_until(lambda: current() == state, 30, "the replica to be " + state)

    def wait_status(self, text):
        wait_until(lambda: text in " ".join(self.cli("status").stdout.split()), 30, "the status to say: " + text)

    def lease(self, field):
        return int(self.primary.info("keyway")["keyway_" + field])

    def stop_replica(self):
        self.replica.kill(signal.SIGTERM)
        self.wait_sync("out-of-sync")

    @pytest.mark.core
    @pytest.mark.long
    def test_restart_outlasts_every_key(self):
        self.start()
        self.stop_replica()
        self.c.ok("PEXPIRE", self.key, 50)
        self.primary.kill(signal.SIGTERM)
        self.meta.nodes[0].kill()  # so that it compares the nodes only once the key is gone
        self.replica.start()
        self.primary.start()
        wait_until(lambda: "db0" not in self.primary.info("keyspace"), 30, "the key to expire")
        self.meta.nodes[0].start()
        self.assertEqual(self.c("INCR", self.key), 1)

    def test_data_lost_after_a_clean_shutdown_is_not_taken_for_expired(self):
        self.start()
        self.stop_replica()
        self.primary.kill(signal.SIGTERM)
        shutil.rmtree(os.path.join(self.primary.dir, "appendonlydir"))
        self.replica.start()
        for stop in (signal.SIGKILL, signal.SIGTERM, signal.SIGTERM):  # the later processes load an empty file
            self.primary.start()
            self.wait_status("has restarted")
            self.assertEqual(self.lease("aof_offset"), 0)
            self.primary.kill(stop)
        self.assertEqual(self.replica("DBSIZE"), 1)

    def test_an_emptied_primary_waits_for_a_replica_that_last_reported_no_keys(self):
        def reported_keys():
            return next(node["key_count"] for node in map(pairs, self.meta.leader().keyway("NODES")) if node["id"] == self.replica.id)

        self.start()
        wait_until(lambda: reported_keys() == 1, 30, "the replica to report its key")
        self.c.ok("DEL", self.key)
        wait_until(lambda: reported_keys() == 0, 30, "the replica to report no keys")
        self.assertEqual(self.c.pipeline([("SET", self.key, "written"), ("WAIT", 1, 0)]), [b"OK", 1])
        self.replica.kill()
        self.wait_sync("out-of-sync")
        self.primary.kill()
        shutil.rmtree(os.path.join(self.primary.dir, "appendonlydir"))
        self.primary.start()
        self.wait_status("has restarted")
        self.replica.start()
        self.assertEqual(self.cli("failover", self.primary.addr, "--force").returncode, 0)
        self.assertEqual(self.c("GET", self.key), b"written")
        self.assertNotIn("stays the primary", self.meta.leader().log())

    def begin_endless_rewrite(self):
        self.stop_replica()
        self.c.ok("APPEND", self.key, " later")
        self.replica.config["rdb-key-save-delay"] = 60 * 1000 * 1000
        self.replica.config["aof-use-rdb-preamble"] = "no"  # Valkey would reuse the snapshot instead of rewriting
        self.replica.start()
        self.addCleanup(self.replica, "CONFIG", "SET", "appendonly", "no")  # stops the child process
        self.wait_sync("saving")

    def test_failed_rewrite_is_an_alert(self):
        self.start()
        self.begin_endless_rewrite()
        child = re.findall(r"rewriting started by pid (\d+)", self.replica.log_tail(100))[-1]
        os.kill(int(child), signal.SIGKILL)
        self.wait_status("cannot rewrite its append-only file")

    def test_reconnect_replaces_a_silent_link_unless_that_needs_a_full_sync(self):
        self.start()
        self.primary("CONFIG", "SET", "repl-ping-replica-period", 3600)
        wait_until(lambda: int(self.replica.info("replication")["master_last_io_seconds_ago"]) > 1, 30, "a silent link")
        before, offset = self.primary.info("stats"), int(self.primary.info("replication")["master_repl_offset"])
        self.replica("KW.LEASE", "RECONNECT", offset + 2**30)
        self.assertGreater(int(self.replica.info("replication")["master_last_io_seconds_ago"]), 1)
        self.replica("KW.LEASE", "RECONNECT", offset)
        wait_until(lambda: self.primary.info("stats")["sync_partial_ok"] != before["sync_partial_ok"], 30, "a new link")
        self.assertEqual(self.primary.info("stats")["sync_full"], before["sync_full"])

    @pytest.mark.core
    @pytest.mark.long
    def test_replica_is_promoted_while_it_rewrites_its_file(self):
        self.start()
        self.begin_endless_rewrite()
        self.primary.kill()
        self.assertEqual(self.c("GET", self.key), b"written later")

    def test_replica_may_lag_while_other_shards_migrate(self):
        self.start(shards=3)
        source, target = self.cluster.nodes[1:3]
        for args in (("reshard", "--slots", "4000", "--from", source.addr, "--to", target.addr, "--yes", "--no-watch"), ("ops", "pause")):
            self.cli(*args).check_returncode()
        self.replica.freeze()
        stamp = self.lease("lease_stamp")
        wait_until(lambda: self.lease("lease_stamp") > stamp + 2500, 30, "a lease to pass")
        self.primary.kill()
        self.replica.thaw()
        self.assertEqual(self.c("GET", self.key), b"written")

    def test_status_says_that_a_complete_replica_lacks_nothing(self):
        self.start()
        # The service samples the offset once per second, and cannot tell a write from a mark within that time.
        written = int(self.primary.info("replication")["master_repl_offset"])
        wait_until(lambda: all(pairs(node)["offset"] >= written for node in self.meta.leader().keyway("NODES")), 15, "a sample")
        self.replica("CONFIG", "SET", "masterauth", "wrong")
        self.replica("CLIENT", "KILL", "TYPE", "master")
        wait_until(lambda: self.primary.info("replication")["connected_slaves"] == "0", 15, "the replica to disconnect")
        self.assertIsNone(self.c("SET", self.key, "again", "NX"))  # it changes nothing, but replicates a mark
        self.wait_status("the data of %s is up to date" % self.replica.addr)
        self.primary.kill()
        self.wait_status("promotes a replica, and loses no writes")

    @pytest.mark.core
    @pytest.mark.long
    def test_transaction_waits_for_a_member_that_only_the_primary_knows(self):
        """The grant keeps its tag, so the leader does not notice it. That stands for a map that has not reached the proxy."""
        self.start(shards=2)
        self.stop_replica()
        wait_until(lambda: self.lease("lease_members") == 0, 30, "the lease to have no member")
        other = self.cluster.key(1)
        self.assertEqual(self.c("COPY", self.key, other), 1)

        def grant(members):
            epoch = next(line for line in harness.cluster_nodes_lines(self.primary) if "myself" in line).split()[6]
            serial, tag, term = map(self.lease, ("lease_serial", "lease_tag", "order_term"))
            self.assertEqual(self.primary("KW.LEASE", "GRANT", serial, tag, epoch, term, self.primary.id, members, self.replica.id), b"OK")

        grant(1)
        self.c.send(harness.encode("RENAME", other, self.key))
        wait_until(self.primary.awaits_replicas, 30, "the proxy to keep waiting for the replica")
        grant(0)
        self.assertEqual(self.c.read(), b"OK")
