"""The default and `durable in-sync`: no automatic failover loses an acknowledged write, and one replica is enough.

tests/chaos repeats these faults with dropped packets.
"""

import pathlib
import select
import subprocess
import time

import pytest

import harness
from harness import ReplyError, wait_until
from meta_harness import SECRET, MetaCluster, pairs

MAX_PAUSE_S = 3


def has_reply(client, within_s=0):
    return bool(select.select([client.sock], [], [], within_s)[0])


class Writers:
    """Clients that add new members to a set until they are stopped, and remember which ones were acknowledged."""

    KEY = "members"

    def __init__(self, proxy, count=4):
        self.proxy, self.acknowledged, self.errors, self.longest_s, self.stopped = proxy, [], [], 0, False
        self.workers = [harness.Worker(self._write, number) for number in range(count)]
        self.wait_progress()

    def _write(self, number):
        with self.proxy.client(timeout=90) as c:
            sequence = 0
            while not self.stopped:
                sequence += 1
                member, start = b"%d-%d" % (number, sequence), time.monotonic()
                reply = c("SADD", self.KEY, member)
                self.longest_s = max(self.longest_s, time.monotonic() - start)
                if isinstance(reply, ReplyError):
                    self.errors.append(reply)
                else:
                    self.acknowledged.append(member)
                time.sleep(0.002)

    def wait_progress(self):
        wanted = len(self.acknowledged) + 20
        wait_until(lambda: len(self.acknowledged) >= wanted, 30, "acknowledged writes")

    def stop(self):
        self.stopped = True
        for worker in self.workers:
            worker.finish(90)

    def lost(self):
        """Stops the clients, and returns the acknowledged members that the set lacks."""
        self.wait_progress()
        self.stop()
        with self.proxy.client() as c:
            return set(self.acknowledged) - set(c.ok("SMEMBERS", self.KEY))


class Base(harness.ProxyTest):
    """A new shard for each test. Redis Cluster itself never considers a node failed."""

    REPLICAS = 1
    META_DIRECTIVES = {}
    DIRECTIVES = {}

    @classmethod
    def setUpClass(cls):
        """Skips the shared cluster and proxy."""

    def setUp(self):
        self.cluster = harness.Cluster(1, self.REPLICAS, 60000)
        self.addCleanup(self.cluster.stop)
        self.primary, *self.replicas = self.cluster.nodes
        self.meta = self.start_meta()
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1, "request-timeout": 60000}
        self.proxy = harness.Proxy(None, {**settings, **self.DIRECTIVES})
        self.addCleanup(self.proxy.stop)

    def start_meta(self):
        return MetaCluster(1, self.META_DIRECTIVES)

    def start_writers(self):
        writers = Writers(self.proxy)
        self.addCleanup(setattr, writers, "stopped", True)
        return writers

    def owner(self):
        port = self.meta.leader().keyway("SLOTS")[0][2][1]
        return next(node for node in self.cluster.nodes if node.port == port)

    def cut_replication(self, replica):
        """Disconnects the replica from its primary. It still responds to everything else."""
        password = replica("CONFIG", "GET", "masterauth")[1]
        replica("CONFIG", "SET", "masterauth", "wrong")
        replica("CLIENT", "KILL", "TYPE", "master")
        return lambda: replica("CONFIG", "SET", "masterauth", password)

    def wait_removed(self, replica):
        wait_until(lambda: not self.meta.in_sync()[replica.id], 30, "the replica to leave the in-sync set")


class OneReplica(Base):
    @pytest.mark.core
    def test_primary_is_killed(self):
        writers = self.start_writers()
        self.primary.kill()
        self.assertEqual(writers.lost(), set())
        self.assertIs(self.owner(), self.replicas[0])

    def check_writes_continue(self, fault):
        writers = self.start_writers()
        fault(self.replicas[0])
        self.assertEqual(writers.lost(), set())
        self.assertEqual(writers.errors, [])
        return writers.longest_s

    @pytest.mark.core
    def test_replica_is_killed(self):
        self.check_writes_continue(harness.Server.kill)

    def test_replica_is_frozen(self):
        self.check_writes_continue(harness.Server.freeze)

    def test_replica_is_cut_off(self):
        self.check_writes_continue(self.cut_replication)

    @pytest.mark.timing
    def test_pauses_are_short(self):
        replica = self.replicas[0]
        self.assertLess(self.check_writes_continue(harness.Server.freeze), MAX_PAUSE_S)
        replica.thaw()
        self.meta.wait_in_sync()
        self.assertLess(self.check_writes_continue(harness.Server.kill), MAX_PAUSE_S)
        replica.start()
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 1, 30, "the replica to return")
        self.meta.wait_in_sync()
        writers = self.start_writers()
        self.primary.kill()
        self.assertEqual(writers.lost(), set())
        self.assertLess(writers.longest_s, MAX_PAUSE_S)

    def lost_after_short_cut(self):
        writers = self.start_writers()
        self.meta.nodes[0].stop()  # otherwise, the replica could leave the set on a slow host
        self.cut_replication(self.replicas[0])
        time.sleep(0.5)
        self.primary.kill()
        self.meta.heal()
        lost = writers.lost()
        self.assertIs(self.owner(), self.replicas[0])
        return lost

    def test_primary_is_killed_after_a_short_cut(self):
        self.assertEqual(self.lost_after_short_cut(), set())

    def test_that_cut_loses_writes_without_durable(self):
        """Control case: shows that the previous test can detect lost writes."""
        self.client().ok("CONFIG", "SET", "durable", 0)
        self.assertNotEqual(self.lost_after_short_cut(), set())

    def test_planned_failover_causes_no_error(self):
        writers = self.start_writers()
        self.assertEqual(self.meta.leader().keyway("FAILOVER", self.primary.addr), b"OK")
        self.assertEqual((writers.lost(), writers.errors), (set(), []))

    def test_above_maxmemory(self):
        """Clients must still be able to free memory."""
        c, replica = self.client(), self.replicas[0]
        c.ok("SADD", "set", *range(20))
        self.primary("CONFIG", "SET", "maxmemory", 1)
        for member in range(10):
            self.primary("SREM", "set", member)
            self.assertEqual(c("SREM", "set", member), 0)
            with replica.client() as reader:
                self.assertEqual(reader.pipeline([("READONLY",), ("SISMEMBER", "set", member)])[1], 0)
        self.assertError(c("SADD", "set", "new"), "OOM")
        replica.kill()
        self.assertEqual(c("DEL", "set"), 1)

    def test_a_number_rejects_writes_after_a_crash(self):
        """The cluster still lists the crashed primary as a working replica."""
        c = self.client()
        c.ok("CONFIG", "SET", "durable", 1)
        c.ok("SET", "k", "before")
        self.primary.kill()
        wait_until(lambda: self.owner() is self.replicas[0], 30, "the failover")
        self.assertEqual(c("GET", "k"), b"before")
        self.assertError(c("SET", "k", "after"), "NOREPLICAS")
        self.assertError(c("RENAME", "k", "another slot"), "NOREPLICAS")
        self.assertEqual(c("GET", "k"), b"before")
        self.primary.start()
        wait_until(lambda: c("SET", "k", "after") == b"OK", 30, "a write once the node has returned")


class LongCut(Base):
    META_DIRECTIVES = {"failover-max-loss": -1}  # would promote the replica
    DIRECTIVES = {"durable": "in-sync"}

    def test_shard_waits_for_its_primary(self):
        writers, replica = self.start_writers(), self.replicas[0]
        reconnect = self.cut_replication(replica)
        self.wait_removed(replica)
        writers.wait_progress()
        self.primary.kill()

        def is_blocked():
            return any(b"no in-sync replica" in text for text in pairs(self.meta.leader().keyway("STATUS"))["warnings"])

        wait_until(lambda: is_blocked() or self.owner() is replica, 30, "the leader to decide")
        self.assertIs(self.owner(), self.primary, "a replica outside the set was promoted")
        reconnect()
        self.primary.start()
        self.assertEqual(writers.lost(), set())


class TwoReplicas(Base):
    REPLICAS = 2

    def test_one_is_cut_off_and_the_primary_is_killed(self):
        writers = self.start_writers()
        self.cut_replication(self.replicas[0])
        self.wait_removed(self.replicas[0])
        writers.wait_progress()
        self.replicas[0].kill()  # with `durable 1`, the failover would wait for it
        self.primary.kill()
        self.assertEqual(writers.lost(), set())
        self.assertIs(self.owner(), self.replicas[1])

    def test_each_member_has_the_write(self):
        c, readers = self.client(), [replica.client() for replica in self.replicas]
        for reader in readers:
            self.addCleanup(reader.close)
            reader.ok("READONLY")
        for value in range(1, 200):
            self.assertEqual(c("INCR", "n"), value)
            self.assertEqual([int(reader("GET", "n")) for reader in readers], [value, value])


class Scopes(Base):
    """The metadata service is frozen with the replica, so that the in-sync set stays as it is."""

    DIRECTIVES = {"durable": "off", "family": "jobs jobs:* durable in-sync --family cache cache:* member-max 64".split()}

    def user(self, name, *rules):
        self.client().ok("ACL", "SETUSER", name, "on", "nopass", "~*", "+@all", *rules)
        c = self.client()
        wait_until(lambda: c("AUTH", name, "x") == b"OK", 10, "the user")
        return c

    def check_waits(self, *cases):
        """Each case is a client, and the commands of which the last must wait. Another client's write must not wait."""
        plain, replica = self.client(), self.replicas[0]
        for c, commands in cases:
            self.assertNoErrors([c("SET", "jobs:ready", 1), plain("RPUSH", "queue", 1), plain("SET", "{a}source", 1)])
            self.meta.nodes[0].stop()
            replica.freeze()
            self.assertNoErrors(c.pipeline(commands[:-1]))
            c.cmd(*commands[-1])
            self.assertEqual(plain("SET", "plain", 1), b"OK")
            waited = not has_reply(c, 0.3)
            replica.thaw()
            self.meta.heal()
            self.assertTrue(waited, "%r did not wait for the replica" % (commands,))
            self.assertNoErrors([c.read()])
            self.meta.wait_in_sync()

    @pytest.mark.core
    def test_family_and_user(self):
        self.check_waits((self.client(), [("SET", "jobs:1", 1)]), (self.user("worker", "durable=in-sync"), [("SET", "k", 1)]))

    def test_family_of_a_later_key(self):
        self.check_waits((self.client(), [("MSET", "cache:{a}", 1, "jobs:{a}", 1)]))

    def test_every_kind_of_write(self):
        c = self.user("worker", "durable=in-sync")
        self.check_waits(*((c, commands) for commands in (
            [("BLPOP", "queue", 0)],
            [("MULTI",), ("INCR", "n"), ("EXEC",)],
            [("WATCH", "n"), ("MULTI",), ("INCR", "n"), ("EXEC",)],
            [("EVAL", "return redis.call('INCR', KEYS[1])", 1, "n")],
            [("MSET", "{a}1", 1, "{b}1", 1)],
            [("SET", "large", b"x" * 2000000)],
            [("RENAME", "{a}source", "{b}target")],
            [("MULTI",), ("INCR", "{a}n"), ("INCR", "{b}n"), ("EXEC",)],
            [("BLPOP", "queue", "another slot", 0)],
        )))  # fmt: skip

    def test_a_write_satisfies_all_that_apply(self):
        """The user needs a replica, which the family alone does not."""
        strict, plain = self.user("strict", "durable=1"), self.client()
        strict.ok("SET", "jobs:1", 1)
        self.replicas[0].kill()
        self.wait_removed(self.replicas[0])
        self.assertEqual(plain("SET", "jobs:1", 2), b"OK")
        self.assertError(strict("SET", "jobs:1", 3), "NOREPLICAS")
        self.assertEqual([self.meta.leader().keyway("GET", "families", "durable-" + name) is None for name in ("1", "in-sync")], [False, False])

    def test_rules_and_settings_are_shown(self):
        c = self.client()
        self.user("worker", "durable=in-sync")
        self.assertTrue(any(b"user worker " in line and b" durable=in-sync" in line for line in c.ok("ACL", "LIST")))
        self.assertIn(b"durable=in-sync", repr(c.ok("ACL", "GETUSER", "worker")).encode())
        self.assertError(c("ACL", "SETUSER", "worker", "durable=6"), "ERR")
        c.ok("ACL", "SETUSER", "worker", "durable=0")
        self.assertFalse(any(b"durable" in line for line in c.ok("ACL", "LIST")))
        c.ok("CONFIG", "SET", "durable", "in-sync")
        self.assertEqual(c("CONFIG", "GET", "durable"), [b"durable", b"in-sync"])
        c.ok("KEYWAY", "FAMILY", "SET", "locks", "lock:*", "durable", "in-sync")
        self.assertIn("lock:* durable in-sync", repr(self.meta.leader().keyway("GET", "families", "of-all-proxies")))


class Configuration(Base):
    def test_rewrite(self):
        path = pathlib.Path(harness.temp_dir("config"), "proxy.conf")
        path.write_text("durable 1\n")
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "port": harness.free_port(), **harness.LOGIN}
        proxy = harness.Proxy(argv=[str(path), *harness.directive_args(settings)], port=settings["port"])
        self.addCleanup(proxy.stop)
        with proxy.client() as c:
            self.assertNoErrors([c("CONFIG", "SET", "durable", "in-sync"), c("CONFIG", "REWRITE"), c("SET", "k", 1)])
        self.assertIn("durable in-sync", path.read_text().splitlines())


class Requirements(Base):
    DIRECTIVES = {"durable": "in-sync"}

    def assert_rejected(self, c, reason):
        reply = c("SET", "k", "new")
        self.assertError(reply, "NOREPLICAS")
        self.assertIn(reason, reply.text)

    def test_attached_cluster(self):
        c = self.client()
        c.ok("SET", "k", "old")
        self.meta.leader().keyway("DETACH")
        wait_until(lambda: self.proxy.info()["meta_cross_slot_writes"] == "disabled", 30, "the proxy to notice")
        self.assert_rejected(c, "keyway-cli attach")
        self.assertEqual(c("GET", "k"), b"old")

    def test_module(self):
        c = self.client()
        c.ok("SET", "k", "old")
        self.replicas[0].kill()
        self.wait_removed(self.replicas[0])
        self.primary.restart(module=False)
        wait_until(lambda: c("GET", "k") == b"old", 30, "the primary to serve again")
        wait_until(lambda: c("SET", "k", "new").code != "CLUSTERDOWN", 30, "the proxy to forget the outage")
        self.assert_rejected(c, "loadmodule")
        self.primary.restart(module=True)
        wait_until(lambda: c("SET", "k", "new") == b"OK", 30, "a write with the module")

    def test_metadata_service(self):
        command = [harness.bin_path("keyway-proxy"), "--cluster-nodes", self.primary.addr, "--durable", "in-sync", "--check-config"]
        result = subprocess.run(command, capture_output=True, text=True)
        self.assertNotEqual(result.returncode, 0)
        self.assertIn("'durable in-sync' requires the metadata service", result.stderr)

        with self.start_lone_proxy({"family": "all k* durable in-sync".split()}).client() as c:
            self.assertIn("requires the metadata service", c("CONFIG", "SET", "durable", "in-sync").text)
            self.assertEqual(c("CONFIG", "GET", "durable"), [b"durable", b"auto"])
            self.assert_rejected(c, "Set 'meta-nodes'")
