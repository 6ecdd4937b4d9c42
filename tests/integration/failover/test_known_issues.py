"""Provokes the known issues of failover and slot migration. Only pytest.fail() counts as the expected failure."""

import pytest

import large_keys
from harness import encode, wait_until
from mirrored_slot import SLOT, TAG, MirroredSlot


def known_issue(title):
    return pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="known issue: " + title)


def expect(actual, wanted):
    if actual != wanted:
        pytest.fail("%r instead of %r" % (actual, wanted))


class KnownIssues(MirroredSlot):
    def setUp(self):
        super().setUp()
        self.replica = self.cluster.nodes[2]
        self.c.ok("SET", TAG, 1)

    def wait_moved(self):
        wait_until(lambda: self.record().startswith("move ended"), 120, "the slot to move")

    @known_issue("Two failovers at the start of a large slot's migration can hide a new key")
    def test_a_promoted_target_accepts_no_key_while_the_source_serves_the_slot_alone(self):
        """A source that cannot mark the slot stands for a new primary with a lock, and ASKING for its predecessor's redirect."""
        if "valkey_version" in self.source.info("server"):
            self.skipTest("only Redis is affected")
        self.create(large_keys.Hash)
        self.start_slowly()
        for user in self.source("ACL", "USERS"):
            self.source("ACL", "SETUSER", user, "-cluster|setslot")
        self.service("CONFIG", "SET", "move-share", 80)
        wait_until(lambda: self.record().startswith("move open"), 60, "the slot to open")
        (successor,) = self.cluster.replicas_of(self.target)
        self.target.kill()
        wait_until(lambda: successor("SET", self.cluster.key(1), 1), 30, "the failover")
        with successor.client() as direct:
            is_accepted = direct.pipeline([("ASKING",), ("SET", TAG + "new", 1)])[1] == b"OK"
        expect(self.c.ok("EXISTS", TAG + "new"), int(is_accepted))

    @known_issue("Consecutive slow writes can interrupt a primary whose replica is slower")
    def test_a_primary_keeps_serving_while_its_replica_runs_the_previous_slow_command(self):
        fences = self.source.info("keyway")["keyway_lease_fences"]
        self.enterContext(self.replica.client()).send(encode("DEBUG", "SLEEP", 6))
        self.source("DEBUG", "SLEEP", 3)
        self.assertEqual(self.c("INCR", TAG), 2)
        expect(self.source.info("keyway")["keyway_lease_fences"], fences)

    def is_promotion_waiting(self):
        """The proxy's KW.APPLIED is always blocked."""
        return any(b" flags=b" in line and b" cmd=kw.applied" not in line for line in self.replica("CLIENT", "LIST").splitlines())

    def send_during_a_stalled_planned_failover(self, *command):
        self.replica("CLIENT", "PAUSE", 200, "WRITE")  # delays the promotion
        pauses = self.source.calls("client|pause")
        with self.source.client() as direct, self.service.raw() as leader:
            leader.cmd("KEYWAY", "FAILOVER", self.source.id)
            wait_until(self.is_promotion_waiting, 30, "the promotion to wait")
            self.assertGreater(self.source.calls("client|pause"), pauses)
            direct.cmd("DEBUG", "SLEEP", 6)
            return self.c(*command)

    def opt_out(self):
        """Only such a write reaches the paused primary. The proxy holds a durable one."""
        self.c.ok("CONFIG", "SET", "durable", "off")
        self.addCleanup(self.c.ok, "CONFIG", "SET", "durable", "auto")

    @pytest.mark.timing
    def test_a_durable_script_survives_a_stall_during_a_planned_failover(self):
        self.assertEqual(self.send_during_a_stalled_planned_failover("EVAL", "return redis.call('INCR', KEYS[1])", 1, TAG), 2)

    @pytest.mark.timing
    def test_a_plain_write_survives_a_stall_during_a_planned_failover(self):
        self.opt_out()
        self.assertEqual(self.send_during_a_stalled_planned_failover("INCR", TAG), 2)

    @pytest.mark.timing
    @known_issue("A stall during a planned failover can make a script fail")
    def test_a_script_survives_a_stall_during_a_planned_failover(self):
        self.opt_out()
        reply = self.send_during_a_stalled_planned_failover("EVAL", "return redis.call('INCR', KEYS[1])", 1, TAG)
        if reply != 2:
            self.assertEqual((reply.code, self.c("GET", TAG)), ("TRYAGAIN", b"1"))
        expect(reply, 2)

    @known_issue("A script can time out while a very large slot migrates")
    def test_a_script_outlasts_the_migration_of_a_very_large_slot(self):
        """The slot, the batches and the timeout are scaled down."""
        self.assertNoErrors(self.c.pipeline([("SET", "%s%d" % (TAG, i), i) for i in range(60000)]))
        self.start()
        wait_until(lambda: b"[%d->" % SLOT in self.source("CLUSTER", "NODES"), 120, "the slot to open")
        self.c.ok("CONFIG", "SET", "request-timeout", 100)
        expect(self.c("EVAL", "return redis.call('INCR', KEYS[1] .. 'new')", 1, TAG), 1)
