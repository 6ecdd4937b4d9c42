"""Only an order changes a node's role: stale claims, manual failovers, and migrations next to a former primary."""

import contextlib
import glob
import os
import shutil
import signal
import statistics
import subprocess
import threading
import time

import pytest

import harness
import module_parts
import stale_claims
from harness import ReplyError, wait_until
from meta_harness import FROZEN_IS_LOST, SECRET, MetaCluster, pairs

WRITES = 200


class Base(harness.ProxyTest):
    """Each test has its own cluster of two shards."""

    REPLICAS = 2

    @classmethod
    def setUpClass(cls):
        pass

    @classmethod
    def tearDownClass(cls):
        pass

    def setUp(self):
        self.cluster = harness.Cluster(2, self.REPLICAS, 15000)
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1, FROZEN_IS_LOST)
        self.addCleanup(self.meta.close)
        self.service = self.meta.leader()
        self.meta.attach(self.cluster)
        # A shard that has lost its only replica cannot accept durable writes.
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 20000, "durable": self.REPLICAS - 1}
        self.proxy = harness.Proxy(None, {**settings, **self.DIRECTIVES})
        self.addCleanup(self.proxy.stop)
        self.shard, self.other = self.cluster.nodes[::2], self.cluster.nodes[1]
        self.old = self.shard[0]
        self.key, self.count = self.cluster.key(0), 0
        self.c = self.client()
        self.write()
        self.wait_settled(self.old)

    def cli(self, *args):
        argv = [harness.bin_path("keyway-cli"), *map(str, args), "--meta", self.service.addr]
        env = {**os.environ, "KEYWAY_META_SECRET": SECRET}
        done = subprocess.run(argv, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
        return done.returncode, " ".join(done.stdout.split())

    def assertSucceeds(self, *args):
        status, text = self.cli(*args)
        self.assertEqual(status, 0, text)
        return text

    def write(self):
        wait_until(lambda: self.c("SET", self.key + ":probe", 1) == b"OK", 30, "the shard to accept writes")
        self.assertNoErrors(self.c.pipeline([("INCR", self.key)] * WRITES))
        self.count += WRITES

    def state(self, node, field):
        return node.info("keyway").get("keyway_" + field)

    def rows(self):
        return {row["id"]: row for row in map(pairs, self.service.keyway("NODES"))}

    def recorded_primary(self):
        rows = self.rows()
        return next(node for node in self.shard if rows[node.id]["role"] == "primary")

    def wait_replaced(self, node):
        wait_until(lambda: self.recorded_primary() is not node and not self.is_running("failover"), 30, "the failover")
        return self.recorded_primary()

    def is_running(self, kind):
        return any(pairs(op)["kind"] == kind for op in self.service.keyway("OPS"))

    def value_on(self, node):
        with node.client() as c:
            c.ok("READONLY")
            return c("GET", self.key)

    def wait_settled(self, primary):
        """Waits until the shard's running nodes follow the primary, and have every acknowledged write."""
        nodes = [node for node in self.shard if node in self.cluster.live_nodes()]
        replicas = [node for node in nodes if node is not primary]
        wait_until(lambda: primary("ROLE")[0] == b"master", 30, "the primary to have its role")
        wait_until(lambda: all(self.state(node, "followed_primary") == primary.id for node in replicas), 30, "the replicas to follow")
        self.assertEqual(self.c("GET", self.key), b"%d" % self.count)
        self.write()
        wait_until(lambda: all(self.value_on(node) == b"%d" % self.count for node in nodes), 30, "all nodes to have the writes")
        if self.service.alive():
            self.assertIs(self.recorded_primary(), primary)
            for node in replicas:
                self.meta.wait_in_sync(node)

    def full_syncs(self):
        """Counts those of all nodes but the former primary."""
        return sum(node.log_tail(10**6).count("Full resync from") for node in self.shard if node is not self.old)

    def freeze_in_script(self, **options):
        """The lower ID wins an epoch collision, so that node is made the primary first."""
        lowest = min(self.shard, key=lambda node: node.id)
        if lowest is not self.old:
            self.service.keyway("FAILOVER", self.old.id, "TO", lowest.id)
            self.old = lowest
            self.wait_settled(lowest)
        wait_until(lambda: self.other("CLUSTER", "BUMPEPOCH").startswith(b"STILL") and self.cluster.epochs_settled(), 30, "the epochs")
        self.heartbeat = stale_claims.capture_heartbeat(self.old)
        self.before_freeze()
        self.addCleanup(stale_claims.freeze_in_script(self.old, **options).close)
        self.after_freeze()
        successor = self.wait_replaced(self.old)
        self.write()
        return successor

    def before_freeze(self):
        pass

    def after_freeze(self):
        pass

    def kill_primary(self):
        self.heartbeat = stale_claims.capture_heartbeat(self.old)
        self.old.kill()
        successor = self.wait_replaced(self.old)
        self.wait_settled(successor)
        wait_until(lambda: self.state(successor, "lease_tag") != "0", 30, "the leader's grant")
        return successor

    def next_epoch(self):
        return 1 + max(map(stale_claims.current_epoch, self.cluster.live_nodes()))

    def claim(self, nodes=None):
        """The former primary's claim arrives as if no fence had stopped it."""
        stale_claims.deliver(self.heartbeat, nodes or self.cluster.live_nodes(), self.next_epoch())

    def owns_slots(self, node):
        return any(slots for _, flags, _, slots in self.cluster.node_table(node) if "myself" in flags)

    def start_reshard(self, source, target):
        self.service.keyway("RESHARD", 1, "FROM", source.id, "TO", target.id)

    def wait_held(self):
        wait_until(lambda: "`keyway-cli node remove %s`" % self.old.addr in repr(self.service.keyway("OPS")), 30, "the migration to wait")

    def wait_slots(self, node, count):
        wait_until(lambda: self.rows()[node.id]["slots"] == count and not self.is_running("move"), 30, "the migration")

    def add_replica(self, primary):
        node = harness.Server(cluster=True).start()
        node.id = node("CLUSTER", "MYID").decode()
        self.cluster.nodes.append(node)
        self.assertSucceeds("node", "add", node.addr, "--replica-of", primary.addr)
        self.shard.append(node)


class TwoReplicas(Base):
    @pytest.mark.core
    @pytest.mark.long
    def test_a_primary_resumes_in_a_script_with_a_new_epoch(self):
        successor, syncs = self.freeze_in_script(), self.full_syncs()
        self.old.thaw()
        self.wait_settled(successor)
        self.assertEqual(self.full_syncs(), syncs)

    def test_the_successor_gains_no_slot_until_the_former_primary_is_back(self):
        successor = self.freeze_in_script()
        self.start_reshard(self.other, successor)
        self.wait_held()
        self.claim()
        self.wait_settled(successor)
        self.assertEqual(self.rows()[successor.id]["slots"], 8192)
        self.old.thaw()
        self.wait_slots(successor, 8193)
        self.wait_settled(successor)

    def test_a_primary_returns_after_two_failovers(self):
        """The first successor drops its slots. Before Redis 7.2.4, the second then accepts a claim of any epoch."""
        first = self.kill_primary()
        if self.REPLICAS == 1:
            self.add_replica(first)
        (second,) = set(self.shard) - {self.old, first}
        self.wait_settled(first)
        self.c.ok("CONFIG", "SET", "durable", 0)
        self.service.keyway("DELETE", "families", "durable-1")  # the dead node would be a missing witness
        self.service.kill()
        first("CLUSTER", "BUMPEPOCH")

        def has_dropped():
            second("KW.LEASE", "REVOKE", first.id)
            return not self.owns_slots(first)

        wait_until(has_dropped, 30, "the first successor to drop its slots")
        first("DEBUG", "CLUSTERLINK", "KILL", "TO", second.id)
        stale_claims.deliver(stale_claims.capture_heartbeat(first), [second])
        first.kill()
        self.service.start()
        self.assertIs(self.wait_replaced(first), second)
        self.write()
        stale_claims.deliver(self.heartbeat, [second])
        self.old.start()
        self.wait_settled(second)


class OneReplica(TwoReplicas):
    REPLICAS = 1


class IdleProxy(Base):
    DIRECTIVES = {"workers": 1}

    @pytest.mark.core
    @pytest.mark.long
    def test_a_later_durable_write_is_not_in_doubt(self):
        successor = self.kill_primary()
        monitor = self.enterContext(successor.client(timeout=30))
        monitor.ok("MONITOR")
        previous = successor.info("replication")["master_replid2"]
        self.claim([successor])
        wait_until(lambda: successor.info("replication")["master_replid2"] != previous, 30, "the next takeover")
        wait_until(lambda: harness.replicas_online([successor]) == 1, 30, "its replica to reconnect")
        while not monitor.read().endswith(b'"INFO" "server" "persistence" "replication"'):
            pass  # the idle proxy checks the node by itself
        self.assertEqual(self.c("GET", self.key), b"%d" % self.count)
        self.assertEqual(self.c("INCR", self.key), self.count + 1)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_check_that_finds_the_node_busy_is_repeated(self):
        successor = self.kill_primary()
        previous = successor.info("replication")["master_replid2"]
        successor("CONFIG", "SET", "busy-reply-threshold", 10)
        self.proxy.proc.send_signal(signal.SIGSTOP)
        self.addCleanup(self.proxy.proc.send_signal, signal.SIGCONT)
        self.claim([successor])
        wait_until(lambda: successor.info("replication")["master_replid2"] != previous, 30, "the next takeover")
        wait_until(lambda: harness.replicas_online([successor]) == 1, 30, "its replica to reconnect")
        epoch = successor("CLUSTER", "INFO").split(b"cluster_my_epoch:")[1].split()[0]
        wait_until(lambda: self.rows()[successor.id]["epoch"] == int(epoch), 30, "the service to record the epoch")
        monitor = self.enterContext(successor.client(timeout=10))
        script = "local stop = redis.call('TIME')[1] + 2 while redis.call('TIME')[1] + 0 < stop do end"
        monitor.send(harness.encode("EVAL", script, 0) + harness.encode("MONITOR"))
        self.proxy.proc.send_signal(signal.SIGCONT)
        self.assertEqual(monitor.read_n(2), [None, b"OK"])
        while not monitor.read().endswith(b'"INFO" "server" "persistence" "replication"'):
            pass
        self.assertEqual(self.c("GET", self.key), b"%d" % self.count)
        self.assertEqual(self.c("INCR", self.key), self.count + 1)


class Claims(Base):
    @pytest.mark.core
    @pytest.mark.long
    def test_a_demoted_primary_takes_over_again_without_the_service(self):
        successor, syncs = self.kill_primary(), self.full_syncs()
        self.service.kill()
        for takeovers in "123":
            self.claim()
            self.wait_settled(successor)
            self.assertEqual(self.state(successor, "repeated_takeovers"), takeovers)
        self.assertEqual(self.full_syncs(), syncs)

    def test_a_claim_arrives_during_the_pause_of_a_backup(self):
        """The module takes any pause for that of a planned failover, so the leader restores the roles."""
        successor, syncs = self.kill_primary(), self.full_syncs()
        with successor.client() as backup:
            self.assertEqual(backup("KW.PAUSE", 600000), 1)
            self.claim()
            self.assertEqual(backup("KW.PAUSE", 0), 1)
        self.wait_settled(successor)
        self.assertEqual(self.full_syncs(), syncs)

    def test_a_replica_is_promoted_after_takeovers_that_the_leader_has_missed(self):
        successor = self.kill_primary()
        self.c.ok("CONFIG", "SET", "durable", 0)
        self.service.keyway("DELETE", "families", "durable-1")
        self.service.kill()
        for _ in range(2):
            self.claim()
            self.wait_settled(successor)
        successor.kill()
        self.service.start()
        self.wait_settled(self.wait_replaced(successor))

    def abandon_candidate(self):
        """Returns the dead primary and the candidate, which is promoted by hand, so that the leader is certain not to see it."""
        primary = self.kill_primary()
        (candidate,) = set(self.shard) - {self.old, primary}
        candidate("CLIENT", "PAUSE", 60000, "WRITE")
        with self.service.raw() as request:
            request.send(harness.encode("KEYWAY", "FAILOVER", primary.id, "TO", candidate.id))
            wait_until(lambda: "Promoting " + candidate.addr in self.service.log(), 30, "the choice of the candidate")
            self.service.kill()

        def has_paused_commands():
            """The proxy's wait for a write does not count."""
            return any(b" flags=b " in line and b" cmd=kw.applied " not in line for line in candidate("CLIENT", "LIST").splitlines())

        wait_until(lambda: not has_paused_commands(), 30, "the leader's commands to be dropped")
        for node in (primary, candidate):
            node("CLIENT", "UNPAUSE")
        recorded = candidate.info("replication")["master_replid"]
        self.claim([primary])
        wait_until(lambda: candidate.info("replication")["master_replid"] != recorded, 30, "the next takeover")
        wait_until(lambda: self.follows(candidate, primary), 30, "the candidate to follow the primary again")
        primary.kill()
        candidate("KW.LEASE", "PREPARE", int(self.state(candidate, "order_term")) + 1, 1, primary.id)
        candidate("CLUSTER", "FAILOVER", "TAKEOVER")
        candidate.freeze()
        self.service.start()
        wait_until(lambda: "Aborted" in self.service.log(), 30, "the leader to give up")
        self.service.kill()
        candidate.thaw()
        wait_until(lambda: not self.owns_slots(candidate), 30, "the candidate to drop its slots")
        return primary, candidate

    def follows(self, replica, primary):
        """Returns true once the replica has a link, and has heard the primary's latest claim."""
        epoch = b"cluster_my_epoch:%d\r\n" % stale_claims.current_epoch(primary)
        is_linked = replica.info("replication").get("master_link_status") == "up"
        return is_linked and self.state(replica, "followed_primary") == primary.id and epoch in replica("CLUSTER", "INFO")

    def test_an_abandoned_candidate_returns_after_a_takeover_that_the_leader_has_missed(self):
        primary, candidate = self.abandon_candidate()
        self.service.start()
        self.assertIs(self.wait_replaced(primary), candidate)
        primary.start()
        self.wait_settled(candidate)

    def test_an_abandoned_candidate_and_its_primary_return_together(self):
        """Both have every write. The primary stays if its claim demotes the candidate before the leader has decided."""

        def is_decided():
            return self.rows()[self.recorded_primary().id]["lease"] == "held" and not self.is_running("failover")

        primary, _ = self.abandon_candidate()
        primary.start()
        self.service.start()
        wait_until(is_decided, 30, "a primary with a lease")
        self.wait_settled(self.recorded_primary())

    def test_a_claim_reaches_only_a_replica(self):
        successor, syncs = self.kill_primary(), self.full_syncs()
        self.claim(set(self.shard) - {self.old, successor})
        self.wait_settled(successor)
        self.assertEqual(self.full_syncs(), syncs)

    def test_a_node_has_heard_a_dead_primary_claim_the_epoch_of_its_successor(self):
        """Two quick promotions can take the same epoch. Each node then keeps the claim that it heard first."""
        successor = self.kill_primary()
        wait_until(lambda: successor("CLUSTER", "BUMPEPOCH").startswith(b"STILL") and self.cluster.epochs_settled(), 30, "the epochs")
        self.service.kill()

        def is_owner(node):
            return any(node_id == node.id and slots for node_id, _, _, slots in self.cluster.node_table(self.other))

        def wins_race():
            self.other("CLUSTER", "DELSLOTSRANGE", 0, 8191)
            stale_claims.deliver(self.heartbeat, [self.other], stale_claims.current_epoch(successor))
            return is_owner(self.old)

        wait_until(wins_race, 30, "the stale claim to arrive first")
        self.service.start()
        wait_until(lambda: is_owner(successor), 30, "the successor to outbid the claim")
        self.wait_settled(successor)

    def run_script_with_claim(self, node, replica, first=("PING",), lease="", is_repeated=False):
        """The script follows the command `first` at once. The claim arrives between its writes, once the lease has that status."""
        epoch = self.next_epoch() + 10
        # The server yields after a number of instructions, which the empty loops provide.
        script = """redis.call('INCR', KEYS[1])
            repeat for _ = 1, 10000 do end until redis.call('INFO', 'keyway'):find('keyway_lease:' .. ARGV[2])
            redis.log(redis.LOG_NOTICE, 'Waiting for a claim')
            repeat for _ = 1, 10000 do end until redis.call('CLUSTER', 'INFO'):match('current_epoch:(%d+)') + 0 >= ARGV[1] + 0
            return redis.call('INCR', KEYS[1])"""
        with node.client() as direct:
            direct.send(harness.encode(*first) + harness.encode("EVAL", script, 1, self.key, epoch, lease))
            wait_until(lambda: "Slow script" in node.log_tail(), 30, "the script to be busy")
            if lease == "expired":
                replica.freeze()
            wait_until(lambda: "Waiting for a claim" in node.log_tail(), 30, "the status of the lease")
            if is_repeated:
                stale_claims.deliver(self.heartbeat, [node], epoch - 5)
                wait_until(lambda: "Taking over again" in node.log_tail(100), 30, "the takeover")
            stale_claims.deliver(self.heartbeat, [node], epoch)
            self.assertNoErrors([direct.read()])
            return direct.read()

    def claim_during_script(self, node, *args, **options):
        (replica,) = set(self.shard) - {self.old, node}
        self.count += 2
        self.assertEqual(self.run_script_with_claim(node, replica, *args, **options), self.count)
        replica.thaw()
        self.wait_settled(node)

    def test_a_script_without_a_lease_does_not_outbid_a_possible_successor(self):
        """The claim of an in-sync replica arrives without its order, as it does through other nodes in a partition."""
        member = self.shard[1]
        self.heartbeat = stale_claims.capture_heartbeat(self.old).replace(self.old.id.encode(), member.id.encode(), 1)
        self.service.kill()
        self.assertIsInstance(self.run_script_with_claim(self.old, member, lease="expired"), ReplyError)
        self.assertEqual(self.state(self.old, "repeated_takeovers"), "0")

    def test_a_script_without_a_lease_does_not_outbid_an_evicted_replica(self):
        """A forced failover can promote that one too."""
        _, member, evicted = self.shard
        self.heartbeat = stale_claims.capture_heartbeat(self.old).replace(self.old.id.encode(), evicted.id.encode(), 1)
        evicted.kill()
        wait_until(lambda: self.state(self.old, "lease_members") == "1", 30, "the eviction")
        self.service.kill()
        self.assertIsInstance(self.run_script_with_claim(self.old, member, lease="expired"), ReplyError)
        self.assertEqual(self.state(self.old, "repeated_takeovers"), "0")

    def test_a_script_without_a_lease_yields_to_a_former_primary_that_insists(self):
        """That node may have been promoted again."""
        successor = self.kill_primary()
        (replica,) = set(self.shard) - {self.old, successor}
        self.service.kill()
        self.assertIsInstance(self.run_script_with_claim(successor, replica, lease="expired", is_repeated=True), ReplyError)
        self.assertEqual(self.state(successor, "repeated_takeovers"), "1")

    @pytest.mark.core
    @pytest.mark.long
    def test_the_replicas_get_the_writes_of_a_script_that_ended_on_a_demoted_primary(self):
        """A primary that is migrating a slot leaves the takeover to the leader."""
        successor = self.kill_primary()
        (replica,) = set(self.shard) - {self.old, successor}
        self.service.kill()
        successor("CLUSTER", "SETSLOT", 0, "MIGRATING", self.other.id)
        self.assertIsInstance(self.run_script_with_claim(successor, replica), ReplyError)
        self.count += 1
        self.service.start()
        self.wait_settled(successor)

    @pytest.mark.core
    @pytest.mark.long
    def test_the_replicas_get_those_writes_even_if_debug_is_renamed(self):
        """The node cannot change its replication ID. That is reported until it has left that history."""
        path = os.path.join(self.cluster.dir, "renamed.conf")
        with open(path, "w") as file:
            file.write('rename-command DEBUG ""\n')
        for node in self.shard[1:]:
            node.config = {**node.config, "include": path}
            node.restart()
            wait_until(lambda: node.info("replication").get("master_link_status") == "up", 30, "the replica to synchronize")
        self.wait_settled(self.old)
        successor = self.kill_primary()
        (replica,) = set(self.shard) - {self.old, successor}
        self.service.kill()
        successor("CLUSTER", "SETSLOT", 0, "MIGRATING", self.other.id)
        self.assertIsInstance(self.run_script_with_claim(successor, replica), ReplyError)
        self.count += 1
        self.service.start()
        self.wait_settled(successor)
        report = "Redis node %s cannot change its replication ID" % successor.addr
        for command in ("status", "doctor"):
            self.assertIn(report, self.cli(command)[1])

        successor("CLUSTER", "SETSLOT", 0, "STABLE")
        self.service.keyway("FAILOVER", successor.id, "TO", replica.id)
        self.wait_settled(replica)
        wait_until(lambda: report not in self.cli("status")[1], 30, "the report to clear")

    def test_a_primary_does_not_take_over_again_without_a_mark_that_was_delayed(self):
        """Valkey's SETSLOT waits for the replicas. A demotion clears the mark, so clients could recreate migrated keys."""
        successor = self.kill_primary()
        (replica,) = set(self.shard) - {self.old, successor}
        self.service.kill()
        replica.freeze()
        with successor.client() as direct:
            direct.send(harness.encode("CLUSTER", "SETSLOT", 0, "MIGRATING", self.other.id))
            sent_ms = int(self.state(successor, "lease_stamp"))
            wait_until(lambda: int(self.state(successor, "lease_stamp")) > sent_ms + 250, 30, "the module's timer to run")
            replica.thaw()
            self.assertEqual(direct.read(), b"OK")
        self.claim([successor])
        self.assertEqual(successor("ROLE")[0], b"slave")
        self.service.start()
        self.wait_settled(successor)

    def test_a_setslot_that_cannot_block_causes_no_scan_of_the_clients(self):
        """A migration sends it all the time, and a scan of 10,000 clients stalls the node for about 20 ms."""
        if "valkey_version" in self.old.info("server"):
            self.skipTest("Valkey's SETSLOT blocks")

        def count_scans():
            before = self.old.calls("client|list")
            self.old("CLUSTER", "SETSLOT", 0, "STABLE")
            sent_ms = int(self.state(self.old, "lease_stamp"))
            wait_until(lambda: int(self.state(self.old, "lease_stamp")) > sent_ms + 250, 30, "the module's timer to run")
            return self.old.calls("client|list") - before

        self.assertEqual(min(count_scans() for _ in range(4)), 0)  # a stall of the host causes a scan too

    def test_a_replaced_primary_discards_the_writes_of_its_last_script(self):
        script = "redis.call('INCR', KEYS[1]) repeat for _ = 1, 10000 do end until redis.call('INFO', 'replication'):find('role:slave')"
        with self.old.client() as direct:
            direct.send(harness.encode("EVAL", script, 1, self.key))
            wait_until(lambda: "Slow script" in self.old.log_tail(), 30, "the script to be busy")
            self.old.freeze()
            successor = self.wait_replaced(self.old)
            self.old.thaw()
            direct.read()
        self.wait_settled(successor)

    def test_a_slow_read_during_a_planned_failover_causes_no_full_sync(self):
        """Sends the failover's commands itself, so that the script starts between the pause and the promotion."""
        successor, replica = self.shard[1:]
        script = "repeat for _ = 1, 10000 do end until redis.call('INFO', 'replication'):find('role:slave')"
        term = int(self.state(successor, "order_term")) + 10**6
        self.service.kill()
        with self.old.client() as direct:
            self.assertEqual(direct("KW.PAUSE", 30000), 1)
            wait_until(lambda: len({node.info("replication")["master_repl_offset"] for node in self.shard}) == 1, 30, "equal offsets")
            direct.send(harness.encode("EVAL_RO", script, 0))
            wait_until(lambda: "Slow script" in self.old.log_tail(), 30, "the script to be busy")
            successor("KW.LEASE", "PREPARE", term, 0, self.old.id, replica.id)
            successor("CLUSTER", "FAILOVER", "TAKEOVER")
            self.assertIsNone(direct.read())
            direct.ok("CLIENT", "UNPAUSE")
        self.service.start()
        self.wait_settled(self.wait_replaced(self.old))
        self.assertEqual(int(successor.info("stats")["sync_full"]), 0)

    def test_a_claim_does_not_tear_a_script_of_the_successor(self):
        successor, syncs = self.kill_primary(), self.full_syncs()
        self.claim_during_script(successor)
        self.assertEqual(self.full_syncs(), syncs)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_claim_does_not_tear_a_script_that_has_outlasted_the_lease(self):
        successor = self.kill_primary()
        self.service.kill()  # it could evict the frozen replica before the lease expires
        self.claim_during_script(successor, lease="expired")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_claim_does_not_tear_a_script_on_a_node_with_the_tombstone_of_a_batch(self):
        successor = self.kill_primary()
        self.assertEqual(successor(*module_parts.Part(("SET", self.key, 1)).step(module_parts.ABORT)), b"X")
        self.claim_during_script(successor)

    def test_a_claim_does_not_tear_a_script_right_after_a_new_epoch(self):
        self.claim_during_script(self.kill_primary(), ("CLUSTER", "BUMPEPOCH"))

    def test_a_claim_does_not_tear_a_script_right_after_a_promotion(self):
        self.claim_during_script(self.demote_for_long(), ("CLUSTER", "FAILOVER", "TAKEOVER"))

    def test_a_claim_does_not_tear_a_script_right_after_a_command_that_changes_no_slot(self):
        self.claim_during_script(self.kill_primary(), ("CLUSTER", "SAVECONFIG"))

    def test_a_claim_does_not_tear_a_script_before_the_first_grant(self):
        """The former primary is a member until then. The promotion is by hand, so that no grant follows it."""
        _, successor, replica = self.shard
        self.heartbeat = stale_claims.capture_heartbeat(self.old)
        self.service.kill()
        self.old.kill()
        successor("KW.LEASE", "PREPARE", int(self.state(successor, "order_term")) + 1, 2, self.old.id, replica.id)
        self.count += 2
        self.assertEqual(self.run_script_with_claim(successor, replica, ("CLUSTER", "FAILOVER", "TAKEOVER"), "expired"), self.count)
        replica.thaw()
        self.service.start()
        self.assertIs(self.wait_replaced(self.old), successor)
        self.wait_settled(successor)

    def lose_lease(self):
        successor = self.kill_primary()
        (replica,) = set(self.shard) - {self.old, successor}
        self.service.kill()
        replica.freeze()
        wait_until(lambda: self.state(successor, "lease") == "expired", 30, "the lease to end")
        return successor, replica

    def demote_for_long(self):
        """A paused primary leaves the takeover to the leader, which is down."""
        successor = self.kill_primary()
        self.service.kill()
        successor("CLIENT", "PAUSE", 60000, "WRITE")
        self.claim()
        successor("CLIENT", "UNPAUSE")
        self.assertEqual(successor("ROLE")[0], b"slave")
        return successor

    def test_no_node_copies_a_claimant_that_would_let_it(self):
        successor, syncs = self.demote_for_long(), self.full_syncs()
        os.unlink(os.path.join(self.old.dir, "keyway-%s.lease" % self.old.id))
        self.old.start()
        wait_until(lambda: "Rejecting a replica of node " + successor.id in self.old.log_tail(1000), 30, "an attempt to copy it")
        self.service.start()
        self.wait_settled(successor)
        self.assertEqual(self.full_syncs(), syncs)

    def test_a_demoted_primary_restarts(self):
        self.demote_for_long().restart()
        self.service.start()
        self.write()
        self.wait_settled(self.recorded_primary())

    def test_an_operator_restores_a_demoted_primary(self):
        successor = self.demote_for_long()
        self.assertSucceeds("failover", "offline", successor.addr)
        self.wait_settled(successor)

    def test_the_leader_takes_back_slots_that_were_claimed_while_they_were_dropped(self):
        successor, replica = self.lose_lease()
        wait_until(lambda: not self.owns_slots(successor), 30, "the primary to drop its slots")
        self.claim()
        replica.thaw()
        self.service.start()
        self.wait_settled(successor)

    def test_a_restart_keeps_the_keys_of_slots_that_were_claimed_while_they_were_dropped(self):
        """At startup, newer servers delete the keys of the slots that their node table gives to other nodes."""
        successor, replica = self.lose_lease()
        wait_until(lambda: not self.owns_slots(successor), 30, "the primary to drop its slots")
        self.claim([successor])
        successor.kill(signal.SIGTERM)
        successor.start()
        self.assertIn("db0", successor.info("keyspace"))
        replica.thaw()
        self.service.start()
        self.write()
        self.wait_settled(self.recorded_primary())

    def test_a_restarted_primary_has_the_only_copy_of_slots_that_were_claimed(self):
        successor, replica = self.lose_lease()
        wait_until(lambda: not self.owns_slots(successor), 30, "the primary to drop its slots")
        self.claim()
        replica.kill()
        shutil.rmtree(os.path.join(replica.dir, "appendonlydir"))
        for name in glob.glob(os.path.join(replica.dir, "*.rdb")):
            os.unlink(name)
        successor.kill(signal.SIGTERM)
        for process in (successor, replica, self.service):
            process.start()
        self.write()
        self.wait_settled(successor)

    def test_a_promotion_keeps_the_keys_of_slots_that_the_node_table_gives_away(self):
        """The replica has heard a partial claim of a former primary. Valkey would delete those keys."""
        successor = self.kill_primary()
        (replica,) = set(self.shard) - {self.old, successor}
        self.c.ok("CONFIG", "SET", "durable", 0)
        self.service.keyway("DELETE", "families", "durable-1")
        self.service.kill()
        successor.kill()
        self.heartbeat = stale_claims.without_slot(self.heartbeat, 0)
        self.claim([replica])
        self.service.start()
        self.wait_settled(self.wait_replaced(successor))

    def test_a_partial_claim_does_not_cost_the_last_copy(self):
        """This is the limitation. The procedure is that of troubleshooting.md."""
        successor = self.kill_primary()
        self.heartbeat = stale_claims.without_slot(self.heartbeat, 0)
        self.claim()
        self.old.start()
        wait_until(lambda: "may have the only copy" in self.cli("status")[1], 30, "the warning")
        attempts = successor.calls("eval_ro")
        wait_until(lambda: successor.calls("eval_ro") > attempts + 20, 60, "the leader to keep trying")
        self.assertIn("db0", self.old.info("keyspace"))
        (kept,) = set(self.shard) - {self.old, successor}
        if "db0" not in kept.info("keyspace"):  # only Redis 7.0 does not replicate the deletion
            kept, self.count = successor, 0
        self.assertSucceeds("failover", successor.addr, "--force", "--to", kept.addr)
        self.write()
        for node in set(self.shard) - {self.old, kept}:
            self.meta.wait_in_sync(node)
            self.assertSucceeds("node", "rebuild", node.addr)
        self.wait_settled(kept)

    def test_slots_return_after_the_removal_of_their_claimant(self):
        successor, replica = self.lose_lease()
        wait_until(lambda: not self.owns_slots(successor), 30, "the primary to drop its slots")
        self.claim([successor])
        replica.thaw()
        self.shard.remove(self.old)
        wait_until(lambda: self.state(successor, "lease") == "held", 30, "the lease to return")
        for node in self.cluster.live_nodes():
            with node.client() as direct:
                wait_until(lambda: direct("CLUSTER", "FORGET", self.old.id) == b"OK" or self.old.id.encode() not in direct("CLUSTER", "NODES"), 30)  # noqa: B023
        self.service.start()
        self.wait_settled(successor)

    @pytest.mark.timing
    def test_writes_pause_for_less_than_300_ms(self):
        successor, syncs = self.kill_primary(), self.full_syncs()
        pauses = {True: [], False: []}
        for claims in [True, False] * 7:
            with self.time_writes() as times:
                if claims:
                    self.claim()
                wait_until(lambda end=time.monotonic() + 0.4: times[-1] > end, 30, "more writes")
            pauses[claims].append(1000 * max(b - a for a, b in zip(times, times[1:])))
        for claims, values in pauses.items():
            print("longest pause %s a claim: median %.0f ms, max %.0f ms" % ("with" if claims else "without", statistics.median(values), max(values)))
        self.assertLess(max(pauses[True]), 300 * harness.TIME_SCALE)
        self.assertEqual((self.full_syncs(), self.state(successor, "repeated_takeovers")), (syncs, "7"))

    @contextlib.contextmanager
    def time_writes(self):
        """Yields the times at which durable writes were acknowledged. Only the one in flight and the next may be in doubt."""
        times, errors, stop = [time.monotonic()], [], threading.Event()

        def write():
            while not stop.is_set():
                reply = self.c("INCR", self.key)
                if isinstance(reply, ReplyError):
                    errors.append(reply)
                else:
                    times.append(time.monotonic())

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield times
        finally:
            stop.set()
            thread.join()
        self.assertIn([error.code for error in errors], ([], ["INDOUBT"], ["INDOUBT"] * 2), errors)


class FormerPrimaries(Base):
    def test_reshard_names_the_node_and_continues_after_its_removal(self):
        """The removed node then resumes."""
        successor = self.freeze_in_script()
        status, text = self.cli("reshard", "--slots", 1, "--from", successor.addr, "--to", self.other.addr)
        self.assertEqual(status, 1, text)
        self.assertIn("`keyway-cli node remove %s`" % self.old.addr, text)
        plan = self.assertSucceeds("reshard", "--slots", 1, "--from", successor.addr, "--to", self.other.addr, "--dry-run")
        self.assertIn("will wait, because the former primary " + self.old.addr, plan)
        self.assertIn(self.old.addr + " is a former primary", self.cli("status", "--json")[1])
        self.assertSucceeds("node", "remove", self.old.addr)
        self.shard.remove(self.old)
        self.wait_slots(successor, 8191)
        self.claim()
        self.old.thaw()
        wait_until(lambda: not self.owns_slots(self.old), 30, "the removed node to give up its slots")
        self.wait_settled(successor)

    def finish_window_without_the_former_primary(self, is_source):
        """The window is opened and finished by hand, so that the freeze is certain to be inside it."""
        key = self.cluster.key(0 if is_source else 1, n=1)
        slot = harness.slot_of(key)
        self.c.ok("SET", key, "moved")
        self.before_freeze = lambda: self.cluster.move(slot, self.other if is_source else self.old).begin()
        successor = self.freeze_in_script()
        self.cluster.migrate_slot(slot, self.other if is_source else successor)
        self.wait_slots(successor, 8191 if is_source else 8193)
        self.old.thaw()
        self.wait_settled(successor)
        self.assertEqual(self.c("GET", key), b"moved")

    @pytest.mark.core
    @pytest.mark.long
    def test_it_resumes_in_a_script_and_reads_the_order_of_the_leader_first(self):
        """A node reads its connections in the order in which they became readable."""
        direct = serial = None

        def connect():
            nonlocal direct, serial
            direct, serial = self.enterContext(self.old.client()), self.state(self.old, "lease_serial")
            for replica in set(self.shard) - {self.old}:
                replica.freeze()
            direct.ok("PING")

        def begin_grant():
            direct.send(b"*")
            for replica in set(self.shard) - {self.old}:
                replica.thaw()

        self.before_freeze, self.after_freeze = connect, begin_grant
        successor = self.freeze_in_script(seconds=600)
        grant = ("KW.LEASE", "GRANT", serial, 0, 0, self.state(successor, "order_term"), successor.id, 0)
        direct.send(harness.encode(*grant)[1:])
        self.cluster.migrate_slot(harness.slot_of(self.cluster.key(1)), successor)  # a stale claim would now delete keys
        self.old.thaw()
        direct.read()
        wait_until(lambda: "Dropping this node's slots" in self.old.log_tail(1000).rpartition("Waiting for a stall")[2], 10, "the fence")
        direct.ok("SCRIPT", "KILL")
        self.wait_settled(successor)

    def test_a_source_resumes_in_a_script_after_its_window_was_finished(self):
        self.finish_window_without_the_former_primary(is_source=True)

    def test_a_target_resumes_in_a_script_after_its_window_was_finished(self):
        self.finish_window_without_the_former_primary(is_source=False)


class ManualChanges(Base):
    @pytest.mark.core
    @pytest.mark.long
    def test_a_failover_without_the_service(self):
        replica, syncs = self.shard[1], self.full_syncs()
        self.service.kill()
        with replica.client() as direct:
            for option in ((), ("FORCE",), ("TAKEOVER",)):
                self.assertIn("keyway-cli failover offline", direct("CLUSTER", "FAILOVER", *option).text)
            self.assertIn("keyway-cli node remove", direct("CLUSTER", "REPLICATE", self.other.id).text)
        self.assertSucceeds("failover", "offline", replica.addr, "--dry-run")
        self.assertIn("not a replica", self.cli("failover", "offline", self.old.addr)[1])
        self.assertSucceeds("failover", "offline", replica.addr)
        self.wait_settled(replica)
        self.service.start()
        self.assertIs(self.wait_replaced(self.old), replica)
        self.wait_settled(replica)
        self.assertEqual(self.full_syncs(), syncs)

    def test_a_forced_failover_without_the_service(self):
        replica = self.shard[1]
        self.service.kill()
        self.old.kill()
        self.assertIn("keyway-cli failover offline", self.cli("failover", replica.addr)[1])
        self.assertIn("pass --force", self.cli("failover", "offline", replica.addr)[1])
        self.assertSucceeds("failover", "offline", replica.addr, "--force")
        self.wait_settled(replica)
        self.old.start()
        self.service.start()
        self.assertIs(self.wait_replaced(self.old), replica)
        self.wait_settled(replica)

    def test_a_forced_failover_without_the_service_keeps_the_best_data(self):
        _, empty, replica = self.shard
        self.service.kill()
        self.cluster.move(0, self.other).begin()
        for node in (self.old, empty):
            node.kill()
        shutil.rmtree(os.path.join(empty.dir, "appendonlydir"))
        self.assertIn("migrating", self.cli("failover", "offline", replica.addr, "--force")[1])
        self.other("CLUSTER", "SETSLOT", 0, "STABLE")
        if "valkey_version" not in replica.info("server"):  # whose replicas keep the mark
            self.assertIn(replica.addr + " has more data", self.cli("failover", "offline", empty.start().addr, "--force")[1])

    def test_a_forced_failover_without_the_service_prefers_a_later_term_to_a_higher_offset(self):
        self.add_replica(self.old)
        _, stale, first, current = self.shard
        self.wait_settled(self.old)
        self.service.kill()
        for node in (first, current):
            node("CONFIG", "SET", "masterauth", "wrong")
        self.old("KW.LEASE", "OFF")
        self.old("CLIENT", "KILL", "TYPE", "replica")
        self.old("SET", self.key + ":lost", "x" * 2**18)
        wait_until(lambda: stale("DBSIZE") > first("DBSIZE"), 30, "one replica to get ahead")
        self.old.kill()
        stale("CONFIG", "SET", "masterauth", "wrong")
        stale.freeze()
        current("CONFIG", "SET", "masterauth", current.password or "")
        self.assertSucceeds("failover", "offline", first.addr, "--force")
        stale.thaw()
        self.write()
        wait_until(lambda: self.state(stale, "followed_primary") == first.id, 30, "the stale replica to hear of the failover")
        first.kill()
        self.assertIn(current.addr + " has more data", self.cli("failover", "offline", stale.addr, "--force")[1])
        self.assertSucceeds("failover", "offline", current.addr, "--force")
        stale("CONFIG", "SET", "masterauth", stale.password or "")
        self.wait_settled(current)

    def test_a_forced_failover_without_the_service_counts_the_data_of_a_restarted_replica(self):
        _, behind, restarted = self.shard
        behind("CONFIG", "SET", "masterauth", "wrong")
        behind("CLIENT", "KILL", "TYPE", "master")
        self.write()
        self.service.kill()
        self.old.kill()
        restarted("SAVE")
        restarted.config = {**restarted.config, "appendonly": "no"}  # only a snapshot records the offset
        restarted.restart()
        self.assertIn(restarted.addr + " has more data", self.cli("failover", "offline", behind.addr, "--force")[1])

    def test_the_later_of_two_independent_orders_wins(self):
        _, first, second = self.shard
        self.c.ok("CONFIG", "SET", "durable", 0)
        for process in (self.service, self.old, second):
            process.kill()
        self.assertSucceeds("failover", "offline", first.addr, "--force")
        first.kill()
        self.assertSucceeds("failover", "offline", second.start().addr, "--force")
        self.count = int(self.c.ok("GET", self.key))
        self.write()
        first.start()
        self.service.start()
        wait_until(lambda: self.recorded_primary() is second, 30, "the later order to be recorded")
        self.wait_settled(second)

    def test_a_forced_failover_to_a_replica_without_the_module_stands(self):
        self.c.ok("CONFIG", "SET", "durable", "auto")  # a number requires the module
        replica = self.shard[1].restart(module=False)
        wait_until(lambda: replica.info("replication").get("master_link_status") == "up", 30, "the replica to synchronize")
        self.service.keyway("FAILOVER", self.old.id, "TO", replica.id, "FORCE")
        self.wait_settled(replica)

    def test_valkey_shuts_down_with_a_failover(self):
        if not self.old.info("server").get("valkey_version", "").startswith("9."):
            self.skipTest("needs Valkey 9")
        with self.assertRaises((harness.ConnectionClosed, OSError)):
            self.old("SHUTDOWN", "FAILOVER")
        self.assertEqual(self.old.proc.wait(30), 0)
        self.wait_settled(self.wait_replaced(self.old))

    def test_an_old_backup_of_the_metadata_does_not_restore_old_roles(self):
        path = os.path.join(self.cluster.dir, "backup")
        self.assertSucceeds("meta", "backup", path)
        successor = self.kill_primary()
        self.service.kill()
        self.service.wipe()
        self.old.start()
        self.service.start()
        self.meta.wait_format_level()
        self.assertSucceeds("meta", "restore", path)
        self.assertIs(self.wait_replaced(self.old), successor)
        self.wait_settled(successor)

    def test_a_shard_without_orders_follows_gossip(self):
        replica = self.shard[1]
        for node in self.shard:  # the service leaves such a shard to Redis Cluster
            node("ACL", "SETUSER", "operator", "on", ">secret", "+@all")
            node("ACL", "SETUSER", node.user, "-cluster|failover")
        wait_until(lambda: all(self.state(node, "order_term") == "0" for node in self.shard), 30, "the orders to end")
        with replica.client() as operator:
            self.assertNoErrors(operator.pipeline([("AUTH", "operator", "secret"), ("CLUSTER", "FAILOVER")]))
        self.assertIs(self.wait_replaced(self.old), replica)
        for node in self.shard:
            node("ACL", "SETUSER", node.user, "+@all")
        wait_until(lambda: all(self.state(node, "order_primary") == replica.id for node in self.shard), 30, "new orders")
        self.wait_settled(replica)
