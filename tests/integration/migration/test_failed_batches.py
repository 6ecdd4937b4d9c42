"""A batch of MIGRATE is interrupted, so its keys are on both shards or in the backup. A deleted key never returns."""

import contextlib
import shutil
import time
import unittest

import pytest

import harness
import link_faults
from harness import wait_until
from held_transactions import ENTER_AND_CALL
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster
from migration_harness import UNCROWDED_KEYS, reserved, scan_all, set_gossip
from notifications import Subscriber

ENTER_AS_LEADER = "return redis.call('KW.ENTER', 2, 0, ARGV[1])"


class FailedBatches(harness.ProxyTest):
    program = None

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 1, 60000, config={"notify-keyspace-events": "KAn"}, program=cls.program)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1, LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "request-timeout": 120000})

    def prepare(self, tag, count):
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 2, 30, "the replicas")
        self.meta.wait_in_sync()
        self.slot, self.names = harness.slot_of(tag), [b"{%s}ok%d" % (tag.encode(), i) for i in range(count)]
        self.source = self.cluster.owner(self.slot)
        self.target = next(node for node in map(self.cluster.primary_of, range(2)) if node is not self.source)
        self.c = self.client()
        self.c.ok("MSET", *(arg for name in self.names for arg in (name, "old")))
        for node in (self.source, self.target):
            node("CONFIG", "RESETSTAT")
        self.subscriber = Subscriber(self.proxy, patterns=["__keyspace@0__:{%s}*" % tag])
        self.addCleanup(self.subscriber.client.close)
        self.subscriber.drain(self.cluster.nodes)

    def start(self):
        """The leader rejects this until it has noticed that an earlier test's denial is over."""
        with self.meta.leader().raw() as leader:
            command = ("KEYWAY", "RESHARD", "SLOTS", self.slot, "FROM", self.source.id, "TO", self.target.id)
            wait_until(lambda: leader(*command) == b"OK", 30, "the migration to start")

    def wait_finished(self):
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration to finish")

    def arrived(self):
        return self.target("CLUSTER", "COUNTKEYSINSLOT", self.slot)

    def start_slowly(self, tag, share=1):
        self.prepare(tag, UNCROWDED_KEYS)
        self.addCleanup(lambda: self.meta.leader()("CONFIG", "SET", "move-share", 80))
        self.meta.leader()("CONFIG", "SET", "move-share", share)
        self.start()
        wait_until(self.arrived, 30, "the first keys")
        self.assertTrue(self.source.calls("migrate"), "the keys are hidden copies")

    def hurry(self):
        self.meta.leader()("CONFIG", "SET", "move-share", 100)

    def deny(self, node, command):
        """Stops the migration at the step that needs the command, until the returned function is called."""
        node("ACL", "SETUSER", node.user, "-" + command)

        def allow():
            node("ACL", "SETUSER", node.user, "+" + command)

        self.addCleanup(allow)
        return allow

    def send_and_wait(self, source, *commands):
        """Sends the commands, and waits until they have run or the source has made them wait for a lock."""

        def rejections():
            return int(source.info("stats")["total_error_replies"])

        def is_rejected():
            before = rejections()
            self.replies.join(0.1)
            return rejections() > before

        self.c.send(b"".join(harness.encode(*command) for command in commands))
        self.replies = harness.Worker(self.c.read_n, len(commands))
        wait_until(lambda: is_rejected() or not self.replies.is_alive(), 30, "the commands to reach the source")

    def wait_replicated(self, primary):
        (replica,) = self.cluster.replicas_of(primary)
        offset = int(primary.info("replication")["master_repl_offset"])
        wait_until(lambda: int(replica.info("replication")["slave_repl_offset"]) >= offset, 30, "the replica to catch up")
        return replica

    def wait_promoted(self, replica, primary):
        wait_until(lambda: replica.info("replication")["role"] == "master", 30, "the failover")
        primary.start()

    def check_deleted(self, names):
        self.hurry()
        self.wait_finished()
        self.assertEqual(self.replies.finish(60), [1] * len(names))
        self.assertEqual(self.c("EXISTS", *names), 0, "deleted keys have returned")
        self.assertEqual(self.c("EXISTS", *self.names), len(self.names) - len(names))

    def fail_in_part(self, tag):
        """The target restores all keys but one, and rejects the repair until the returned function is called."""
        self.prepare(tag, 10)
        self.c.ok("SET", "{%s}denied" % tag, "old")
        self.target("ACL", "SETUSER", self.target.user, "-restore-asking", "-unlink", "(+restore-asking ~*ok* ~key)", "(+unlink ~key)")  # "key" is for the access check

        def allow():
            self.target("ACL", "SETUSER", self.target.user, "+restore-asking", "+unlink", "clearselectors")

        self.addCleanup(allow)
        self.start()
        wait_until(lambda: self.arrived() == 10, 30, "the copies")
        return allow

    def check_deletion(self, source, allow):
        """Deletes two keys that have copies on the target, and then reads one and recreates the other."""
        deleted, recreated = self.names[:2]
        self.send_and_wait(source, ("DEL", deleted), ("DEL", recreated), ("GET", deleted), ("APPEND", recreated, "new"))
        allow()
        self.assertEqual(self.replies.finish(60), [1, 1, None, 3])
        self.wait_finished()
        self.assertEqual(self.c("MGET", *self.names), [None, b"new"] + [b"old"] * 8)

    @pytest.mark.core
    @pytest.mark.long
    def test_deleted_keys_stay_deleted(self):
        allow = self.fail_in_part("partial")
        self.check_deletion(self.source, allow)

    def test_a_new_leader_repairs(self):
        allow = self.fail_in_part("leader")
        self.meta.leader().kill()
        self.meta.heal()
        self.meta.wait_leader()
        self.check_deletion(self.source, allow)

    def test_the_locks_survive_a_failover(self):
        allow = self.fail_in_part("failover")
        replica = self.wait_replicated(self.source)
        self.source.kill()
        self.wait_promoted(replica, self.source)
        self.check_deletion(replica, allow)

    @pytest.mark.timing  # the replica must stay in the in-sync set
    def test_the_source_fails_over_before_it_has_replicated_a_batch(self):
        self.start_slowly("unreplicated", share=10)
        (replica,) = self.cluster.replicas_of(self.source)
        allow, replica_id = self.deny(replica, "migrate"), replica.id
        self.addCleanup(replica.thaw)
        filler = next(key for key in map(str, range(100)) if self.cluster.owner(harness.slot_of(key)) is self.source)
        wait_until(lambda: self.source.info("clients")["blocked_clients"] == "0", 30, "the pause after a batch")
        deadline = time.monotonic() + 0.4

        def is_late():
            return time.monotonic() > deadline

        replica.freeze()
        self.source("SET", filler, bytes(16 << 20))  # more than the socket's buffers hold
        wait_until(lambda: is_late() or self.source.info("clients")["blocked_clients"] != "0", 30, "the migration to wait for the replica")
        if not self.meta.in_sync()[replica_id] or is_late():
            self.doCleanups()
            self.hurry()
            self.wait_finished()
            self.skipTest("the host is so slow that the replica may have left the in-sync set")
        self.source.kill()
        replica.thaw()
        self.wait_promoted(replica, self.source)
        names = self.target("KEYS", "{unreplicated}*")
        self.send_and_wait(replica, *(("DEL", name) for name in names))
        allow()
        self.check_deleted(names)

    def test_the_target_fails_over_before_a_batch_is_confirmed(self):
        self.start_slowly("unconfirmed")
        self.deny(self.target, "wait")
        wait_until(lambda: self.target.error_count("NOPERM"), 30, "the confirmation to fail")
        (backup,) = self.source("KEYS", "keyway:{*}backup")
        names = [name for name in self.source("EVAL", ENTER_AND_CALL, 0, "HKEYS", backup) if name.startswith(b"{unconfirmed}")]
        self.send_and_wait(self.source, *(("DEL", name) for name in names))
        replica = self.wait_replicated(self.target)
        self.target.kill()
        self.wait_promoted(replica, self.target)
        self.check_deleted(names)

    @pytest.mark.core
    @pytest.mark.long
    def test_listings_wait_for_keys_that_only_the_backup_has(self):
        """The target lacks the keys of an unconfirmed batch, as a promoted replica may."""
        self.prepare("backup", 10)
        allowances = [self.deny(self.target, "restore")]
        with reserved(self.source):
            self.start()
            wait_until(lambda: self.target.calls("kw.import"), 30, "the window to open")
            wait_until(lambda: self.source.calls("kw.enter") > 3, 30, "an attempt to lock a batch")
            allowances.append(self.deny(self.target, "wait"))
        wait_until(lambda: not self.source("KEYS", "{backup}ok*"), 30, "the batch to leave the source")
        with self.target.client() as c:
            self.assertEqual(c.pipeline([("ASKING",), ("DEL", *self.names)]), [b"OK", 10])

        self.send_and_wait(self.source, ("KEYS", "{backup}*"))
        scan = harness.Worker(scan_all, self.client(), "MATCH", "{backup}*")
        scan.join(0.5)
        wait_until(lambda: self.source("EVAL", ENTER_AS_LEADER, 0, self.slot) == b"RESERVED", 30, "the listings to reserve their turn")
        for allow in allowances:
            allow()
        self.wait_finished()
        self.assertEqual((scan.finish(60), set(self.replies.finish(60)[0])), (set(self.names),) * 2)

    @pytest.mark.core
    @pytest.mark.long
    def test_the_successor_of_the_target_lists_the_migrated_keys(self):
        """Redis 8.8 hides the keys of slots that it neither owns nor imports, and does not replicate that mark."""
        self.start_slowly("listed")
        # The keys of a batch that times out are deleted from the target again.
        wait_until(lambda: len(self.source("KEYS", "{listed}ok*")) < len(self.names), 30, "a batch to leave the source")
        allow = self.deny(self.source, "wait")  # also keeps the leader from marking the slot again
        wait_until(lambda: self.source.error_count("NOPERM"), 30, "the confirmation to fail")
        replica = self.wait_replicated(self.target)
        self.target.kill()
        self.wait_promoted(replica, self.target)
        self.assertTrue(replica("KEYS", "{listed}ok*"))
        allow()
        self.hurry()
        self.wait_finished()
        self.assertEqual(self.c("EXISTS", *self.names), len(self.names))

    def stop_after_the_claim(self):
        """Denies the SETSLOT that notifies the source. A window that restarts after a late step may still mark its slot."""
        self.source("ACL", "LOG", "RESET")
        allow = self.deny(self.source, "cluster|setslot")
        self.hurry()

        def is_claimed():
            is_denied = "cluster|setslot" in str(self.source("ACL", "LOG"))
            if is_denied and self.meta.leader().keyway("GET", "operations", "move").startswith(b"move open"):
                with reserved(self.source):
                    before = self.source.calls("cluster|countkeysinslot")
                    allow()
                    wait_until(lambda: self.source.calls("cluster|countkeysinslot") > before, 30, "the window to reopen")
                    self.source("ACL", "LOG", "RESET")
                    self.deny(self.source, "cluster|setslot")
            return self.cluster.owner_reported(self.slot, self.target)[0] is self.target

        wait_until(is_claimed, 60, "the claim")

    def test_replica_of_the_source_is_promoted_only_once_it_has_heard_of_the_claim(self):
        self.start_slowly("claimed")
        (replica,) = self.cluster.replicas_of(self.source)
        leader = self.meta.leader()
        aborts = leader.log().count("failover: Aborted")
        self.addCleanup(lambda: set_gossip(self.cluster.live_nodes(), True))
        set_gossip(self.cluster.nodes, False)
        self.stop_after_the_claim()
        self.source.kill()
        wait_until(lambda: leader.log().count("failover: Aborted") > aborts or replica("ROLE")[0] == b"master", 30, "a decision")
        self.assertEqual(replica("ROLE")[0], b"slave")
        set_gossip(self.cluster.live_nodes(), True)
        self.wait_promoted(replica, self.source)
        self.wait_finished()
        self.assertEqual(self.c("EXISTS", *self.names), len(self.names))

    def test_no_key_is_created_on_the_target_until_the_source_has_replicated(self):
        """Until then, a replica may have an old lock in the window, and would not redirect clients if it were promoted."""
        self.prepare("early", 10)
        allow = self.deny(self.source, "wait")
        self.start()
        wait_until(lambda: self.source.error_count("NOPERM"), 30, "the confirmation to fail")
        with self.target.client() as c:
            self.assertError(c.pipeline([("ASKING",), ("SET", "{early}new", 1)])[1], "MOVED")
        allow()
        self.wait_finished()

    def test_a_replaced_source_cannot_send_its_batch(self):
        """A source that was paused in the middle of a batch continues its MIGRATE, on a new connection if necessary."""
        source = self.cluster.owner(harness.slot_of("paused"))
        self.addCleanup(source, "CONFIG", "SET", *source("CONFIG", "GET", "slowlog-*"))
        source("CONFIG", "SET", "slowlog-log-slower-than", 0, "slowlog-max-len", 10000)  # a later batch may be the last one
        source("SLOWLOG", "RESET")
        self.start_slowly("paused")
        database = wait_until(lambda: next((args[4] for _, _, _, args, *_ in self.source("SLOWLOG", "GET", -1) if args[0] == b"MIGRATE"), None), 30, "a batch")
        self.meta.leader().kill()
        self.assertLess(self.arrived(), len(self.names), "the migration was not interrupted")
        self.meta.heal()
        self.meta.wait_leader()
        self.hurry()
        self.wait_finished()
        name, dump = self.names[0], self.c("DUMP", self.names[0])
        self.assertEqual(self.c("DEL", name), 1)
        with self.target.client() as late:
            late.send(harness.encode("SELECT", database) + harness.encode("RESTORE-ASKING", name, 0, dump, "REPLACE"))
            with contextlib.suppress(harness.ConnectionClosed):
                late.read_n(2)
        self.assertIsNone(self.c("GET", name))

    def test_late_batch_is_invisible(self):
        """The target stalls before it replies, because the batch wakes up a client whose next command is DEBUG SLEEP."""
        self.prepare("late", 10)
        self.c.ok("XADD", "{late}stream", "*", "field", "value")
        self.subscriber.drain(self.cluster.nodes)
        self.target("CLUSTER", "SETSLOT", self.slot, "IMPORTING", self.source.id)
        sleeper = self.target.client()
        self.addCleanup(sleeper.close)
        sleeper.ok("ASKING")
        sleeper.send(harness.encode("XREAD", "BLOCK", 0, "STREAMS", "{late}stream", 0) + harness.encode("DEBUG", "SLEEP", 0.6))
        wait_until(lambda: self.target.info("clients")["blocked_clients"] != "0", 30, "the client to block")
        self.start()
        wait_until(lambda: self.source.error_count("IOERR"), 30, "the batch to time out")
        names = self.names[:5]
        self.send_and_wait(self.source, *(("DEL", name) for name in names))
        self.check_deleted(names)
        events = [(channel[15:], event) for *_, channel, event in self.subscriber.drain(self.cluster.nodes)]
        self.assertEqual(sorted(events), sorted((name, b"del") for name in names))


@unittest.skipUnless(shutil.which("valkey-server"), "needs valkey-server")
@pytest.mark.long
class FailedBatchesOnValkey(FailedBatches):
    """A replica inherits the marks of its primary's slots."""

    program = shutil.which("valkey-server")

    def test_deleted_keys_stay_deleted(self):  # not a core test, because it needs another package
        super().test_deleted_keys_stay_deleted()


@pytest.mark.parametrize("replicas", [0, pytest.param(1, marks=[pytest.mark.core, pytest.mark.long])])
def test_expiry_times_stay_exact_if_the_reply_to_a_batch_is_lost(replicas):
    """MIGRATE sends relative times, and the lost reply had the absolute ones."""
    cluster, plan = harness.Cluster(2, replicas, 60000), link_faults.Plan()
    source, target = cluster.nodes[:2]
    expiries = {cluster.key(0, i): 4_000_000_000_000 + i for i in range(50)}
    with source.client() as c:
        c.pipeline([("SET", key, "x" * 20000, "PXAT", at) for key, at in expiries.items()])
    with MetaCluster(1, {**LONG_TIMEOUTS, "move-max-block-ms": 1000}, env=plan.env) as meta:
        meta.attach(cluster)
        plan.set({"lose-reply": 1000}, only="'MIGRATE'")
        meta.leader().keyway("RESHARD", "SLOTS", harness.slot_of(cluster.key(0)), "FROM", source.id, "TO", target.id)
        wait_until(lambda: source.calls("migrate"), 30, "a batch")
        plan.clear()
        wait_until(lambda: not meta.leader().keyway("OPS"), 60, "the migration to finish")
        assert link_faults.injected(meta)["lose-reply"] > 0
    with target.client() as c:
        assert c.pipeline([("PEXPIRETIME", key) for key in expiries]) == list(expiries.values())


@pytest.mark.core
@pytest.mark.long
def test_a_leader_that_resumes_does_not_repair_what_its_successor_has_moved():
    """The repair deletes the keys of an unsent batch from the target. It follows the reply to SETSLOT, which has waited."""
    cluster, plan = harness.Cluster(2, 0, 60000), link_faults.Plan()
    source, target = cluster.nodes
    keys = [cluster.key(0, i) for i in range(10)]
    source("MSET", *(word for key in keys for word in (key, "value")))
    with MetaCluster(3, {"election-timeout": 1000}, env=plan.env) as meta:
        meta.attach(cluster)
        plan.set({"lose-command": 1000}, only="'MIGRATE'")
        meta.leader().keyway("RESHARD", "SLOTS", harness.slot_of(keys[0]), "FROM", source.id, "TO", target.id)
        wait_until(lambda: link_faults.injected(meta), 30, "a batch to fail")
        plan.set({"pause-after": 1000}, only=" IMPORTING ")
        (paused,) = wait_until(lambda: list(filter(link_faults.has_paused, meta.nodes)), 30, "the leader to pause")
        plan.clear()
        paused.frozen = True
        successor = meta.wait_leader(other_than=paused)
        wait_until(lambda: successor.keyway("GET", "operations", "move").startswith(b"move ended"), 60, "the migration to finish")
        paused.cont()
        meta.followers()
    assert target("EXISTS", *keys) == len(keys)
