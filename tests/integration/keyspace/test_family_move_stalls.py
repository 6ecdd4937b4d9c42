"""A change of the key families outlasts the brief stalls and failures that are normal on a busy host."""

import contextlib
import time

import pytest

import harness
from family_harness import DEL, SET, MovesTest
from harness import wait_until

KEYS = 100


class BriefFailures(MovesTest):
    def setUp(self):
        super().setUp()
        self.fill(KEYS)
        self.wait_for_replicas()
        self.primary, self.leader = self.primaries()[0], self.meta.leader()
        self.abandoned = self.leader.log().count("Abandoned")

    def assert_completed(self, change):
        """The change has not started over either."""
        self.assertEqual((change.finish(), self.leader.log().count("Abandoned")), (b"OK", self.abandoned))
        self.assert_filled(self.c, KEYS)
        self.assertEqual(self.stored(), sorted(("app:{%d}:key" if self.families() else "app:%d:key") % i for i in range(KEYS)))

    def wait_for_retries(self, change, code):
        before = self.primary.error_count(code)
        wait_until(lambda: not change.is_alive() or self.primary.error_count(code) > before + 10, 30, "the leader to retry")

    @contextlib.contextmanager
    def primary_rules(self, *rules):
        self.allow_moves(*rules, nodes=[self.primary])
        try:
            yield
        finally:
            self.allow_moves()

    @contextlib.contextmanager
    def lease_lost(self):
        replica = self.cluster.replicas_of(self.primary)[0]
        with self.primary_rules("-kw.lease"):  # the leader cannot stand in for the replica
            replica.freeze()
            try:
                wait_until(lambda: self.primary.info("keyway")["keyway_lease"] == "expired", 30, "the lease to expire")
                yield
            finally:
                replica.thaw()

    @pytest.mark.core
    @pytest.mark.long
    def test_each_step_is_repeated(self):
        steps = {"set", "start", "next", "apply"}
        for step, command in zip(sorted(steps), (SET, DEL) * 2):
            with self.primary_rules("-kw.move", *("+kw.move|" + other for other in steps - {step})):
                change = self.start_change(*command)
                self.wait_for_retries(change, "NOPERM")
            self.assert_completed(change)

    def test_lease_is_lost_before_the_copy(self):
        with self.lease_lost():
            change = self.start_change(*SET, "FORCE")
            self.wait_for_retries(change, "LOADING")
        self.assert_completed(change)

    def test_lease_is_lost_during_the_pause(self):
        names = ("app:%d:key" % i for i in range(KEYS, 2 * KEYS))
        with self.locked(next(name for name in names if self.cluster.owner(harness.slot_of(name)) is not self.primary)):
            change = self.start_change(*SET, "FORCE")
            self.wait_until_paused("app:0:key")
            with self.lease_lost():
                self.wait_for_retries(change, "LOADING")
        self.assert_completed(change)

    def test_leader_stalls_during_the_pause(self):
        self.addCleanup(self.leader.cont)
        with self.locked("app:1:key"):
            change = self.start_change(*SET)
            self.wait_until_paused("app:0:key")
            self.leader.stop()
        time.sleep(2)  # the pause limit
        self.leader.cont()
        self.assert_completed(change)

    def test_replica_lags_at_the_start(self):
        replica = self.cluster.replicas_of(self.primary)[0]
        replica("CLIENT", "PAUSE", 7000, "WRITE")
        self.fill(KEYS)
        time.sleep(2)  # longer than a lease
        self.assert_completed(self.start_change(*SET))


class NewHistory(MovesTest):
    def test_primary_restarts_before_its_replica_confirms_a_step(self):
        self.fill(KEYS)
        self.wait_for_replicas()
        primary, leader = self.primaries()[0], self.meta.leader()
        (replica,) = self.cluster.replicas_of(primary)
        change, before = self.start_stalled_copy(*SET), self.stored_count()
        replica("CONFIG", "SET", "masterauth", "wrong")
        primary("CLIENT", "KILL", "TYPE", "replica")
        self.allow_moves()
        wait_until(lambda: self.stored_count() > before, 30, "the nodes to apply a round")
        wait_until(lambda: "Removing replica " + replica.addr in leader.log(), 30, "the replica to leave the in-sync set")
        primary.restart()
        replica("CONFIG", "SET", "masterauth", replica.password)
        self.assertEqual(change.finish(60), b"OK")
        self.assert_filled(self.c, KEYS)
        self.assertEqual(self.stored(), sorted("app:{%d}:key" % i for i in range(KEYS)))


class ResentCommands(MovesTest):
    """A proxy sends its pending commands again after it has reconnected to the leader."""

    def start_resent_change(self, *command):
        change, leader = self.start_stalled_copy(*command), self.meta.leader()

        def senders():
            return {line.split()[0] for line in leader("CLIENT", "LIST").splitlines() if b"keyway|family|" + command[2].lower().encode() in line}

        before, outages = senders(), self.proxies[0].log().count("Cannot connect to any metadata node")
        with self.leader_stopped(lambda: True):
            wait_until(lambda: self.proxies[0].log().count("Cannot connect to any metadata node") > outages, 30, "the proxy to disconnect")
        wait_until(lambda: senders() - before, 30, "the command to arrive again")
        return change

    def test_deleting_a_learned_family_succeeds(self):
        self.c.ok("HSET", "bull:mail:1", "data", 1)
        self.c.ok("KEYWAY", "FAMILY", "LEARN", "bullmq", "bull:mail", "PAUSE", 60000)
        change = self.start_resent_change(*DEL[:3], "bull:mail")
        self.allow_moves()
        self.assertEqual((change.finish(), self.stored()), (b"OK", ["bull:mail:1"]))

    def test_a_canceled_change_stays_canceled(self):
        self.fill(KEYS)
        change = self.start_resent_change(*SET)
        self.meta.leader().keyway("FAMILY", "CANCEL")
        self.allow_moves()
        self.assertIn("canceled", str(change.finish()))
        wait_until(lambda: self.phase() == "", 30, "the change to end")
        self.assertEqual(self.families(), [])


class UnevenSwitch(MovesTest):
    def test_script_waits_for_a_node_that_still_has_the_old_names(self):
        """The family {app}:* is being deleted. One node has switched to the new names, and the other is still frozen."""
        frozen = self.cluster.owner(harness.slot_of("app"))

        def name_on(is_frozen, prefix):
            names = (prefix + str(n) for n in range(KEYS))
            return next(name for name in names if (self.cluster.owner(harness.slot_of(name)) is frozen) == is_frozen)

        home, renamed, remote = name_on(False, "home"), name_on(False, "app:"), name_on(True, "other")
        script = "return {redis.call('INCR', ARGV[1]), redis.call('INCR', ARGV[2])}"
        frozen("KW.MOVE", "SET", 2**52, 1, "frozen", bytes([0, 3, 1, 5]) + b"app:", "", "", "")
        self.assertIn("keyway_families_paused", frozen.info("keyway"))
        frozen("CONFIG", "RESETSTAT")
        # After WATCH, the script hops to that node. Otherwise, it would run on a copy of the remote key.
        commands = [("WATCH", home), ("MULTI",), ("EVAL", script, 1, home, renamed, remote), ("EXEC",)]
        call = harness.Worker(self.c.pipeline, commands)
        wait_until(lambda: frozen.calls("evalsha") > frozen.error_count("NOSCRIPT"), 30, "the script to reach the frozen node")
        frozen("KW.MOVE", "SET", 2**52, 2, "settled", "", "", "", "")
        self.assertEqual(call.finish()[-1], [[1, 1]])
        self.assertEqual(self.c("MGET", renamed, remote), [b"1", b"1"])
