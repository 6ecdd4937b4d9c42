"""A loop's prefetched replies stay true, and its deferred writes run exactly once, when something interrupts the loop."""

import time

import harness
from harness import lock_hash, wait_until
from held_transactions import ENTER_AND_CALL, HOME, OTHER, PARTICIPANT, FaultTest, error_replies, send

JOBS = [b"job%03d" % number for number in range(60)]
# In the middle of the loop, it needs the key in ARGV[1], which a test can lock.
SCRIPT = """
local total = 0
for n, job in ipairs(redis.call('ZRANGE', KEYS[1], 0, -1)) do
    total = total + redis.call('HINCRBY', KEYS[2], job, 1)
    redis.call('RPUSH', KEYS[3], job)
    total = total + redis.call('ZREM', KEYS[1], job)
    if n == 40 then redis.call('INCR', ARGV[1]) end
end
return total
"""
TOTAL = 7 * len(JOBS)


class InterruptedLoops(FaultTest):
    def setUp(self):
        super().setUp()
        self.schedule = self.cluster.key(HOME, "schedule")
        self.attempts, self.queue = self.cluster.key(PARTICIPANT, "attempts"), self.cluster.key(PARTICIPANT, "queue", 1)
        self.gate, self.other = self.cluster.key(OTHER, "gate"), self.cluster.primary_of(OTHER)
        # With this many keys, it takes the token at once instead of running on copies.
        keys = [self.schedule, self.attempts, self.queue] + ["%s:unused%d" % (self.schedule, number) for number in range(16)]
        self.call = ("EVAL", SCRIPT, len(keys), *keys, self.gate)
        self.c.ok("ZADD", self.schedule, *[word for job in JOBS for word in (0, job)])
        self.c.ok("HSET", self.attempts, *[word for job in JOBS for word in (job, 5)])

    def open_gate(self):
        self.other("EVAL", ENTER_AND_CALL, 0, "HDEL", lock_hash(self.gate), self.gate)

    def progress(self):
        """Returns how many jobs have been removed, and how many have been pushed."""
        remaining = self.home("EVAL", ENTER_AND_CALL, 0, "ZCARD", self.schedule)
        return len(JOBS) - remaining, self.participant("EVAL", ENTER_AND_CALL, 0, "LLEN", self.queue)

    def hold(self, client=None):
        """Holds the loop, with deferred writes, until open_gate(). Returns a function that reads its reply."""
        self.other("EVAL", ENTER_AND_CALL, 0, "HSET", lock_hash(self.gate), self.gate, "holder")
        self.addCleanup(self.open_gate)
        reply = send(client or self.client(), [self.call])
        primaries = (self.home, self.participant)

        def waits(node):
            return any(node("EVAL", ENTER_AND_CALL, 0, "HGET", name, "waits_for") for name in node("KEYS", "keyway:{*}txn:*"))

        wait_until(lambda: any(map(waits, primaries)), what="the loop to reach the gate")
        self.assertEqual(max(self.progress()), 40)
        self.assertLess(min(self.progress()), 10)
        return reply

    def assertFinishedOnce(self):
        self.balances()
        reads = [("ZCARD", self.schedule), ("LRANGE", self.queue, 0, -1), ("HVALS", self.attempts), ("GET", self.gate)]
        self.assertEqual(self.c.pipeline(reads), [0, JOBS, [b"6"] * len(JOBS), b"1"])

    def test_another_proxy_finishes_it(self):
        self.hold(self.coordinator_client())
        self.kill_coordinator()
        self.open_gate()
        self.assertFinishedOnce()

    def test_the_home_shard_fails_over(self):
        reply = self.hold()
        self.fail_over(self.home)
        self.open_gate()
        self.assertEqual(reply(), TOTAL)
        self.assertFinishedOnce()

    def test_a_failover_loses_the_hop_that_has_run_the_deferred_writes(self):
        reply = self.hold()
        self.cut_replication(self.participant)
        self.open_gate()
        wait_until(lambda: self.progress()[1] == len(JOBS), what="the participant to run its writes")
        self.fail_over(self.participant)
        self.assertEqual(reply(), TOTAL)
        self.assertFinishedOnce()

    def test_a_prefetched_key_does_not_start_to_migrate(self):
        slot, reply = harness.slot_of(self.attempts), self.hold()
        with self.participant.client() as admin:
            self.assertIsInstance(admin("CLUSTER", "SETSLOT", slot, "MIGRATING", self.home("CLUSTER", "MYID")), harness.ReplyError)
        self.open_gate()
        self.assertEqual(reply(), TOTAL)
        self.assertFinishedOnce()

    def test_a_slot_migrates_in_the_middle_of_the_loop(self):
        slot = harness.slot_of(self.gate)
        move = self.cluster.move(slot, self.participant).begin()
        reply = send(self.client(), [self.call])
        wait_until(lambda: max(self.progress()) == 40, what="the loop to reach the migrating slot")
        move.move_all().finish()
        self.addCleanup(self.cluster.migrate_slot, slot, self.other)
        self.assertEqual(reply(), TOTAL)
        self.assertFinishedOnce()

    def test_another_client_cannot_change_a_prefetched_member(self):
        reply, errors = self.hold(), error_replies(self.participant)
        increment = send(self.client(), [("HINCRBY", self.attempts, JOBS[-1], 100)])
        wait_until(lambda: error_replies(self.participant) > errors, what="the participant to reject the write")
        self.open_gate()
        self.assertEqual((reply(), increment()), (TOTAL, 106))

    def wait_past(self, at_ms):
        wait_until(lambda: time.time() * 1000 > at_ms, 60, "the expiry time")

    def test_a_prefetched_key_expires_only_after_the_loop(self):
        self.c.ok("PEXPIRE", self.attempts, int(3000 * harness.TIME_SCALE))
        at_ms, reply = self.c("PEXPIRETIME", self.attempts), self.hold()
        self.wait_past(at_ms)
        self.open_gate()
        self.assertEqual(reply(), TOTAL)
        wait_until(lambda: not self.c("EXISTS", self.attempts), what="the key to expire")

    def test_a_prefetched_field_expires_only_after_the_loop(self):
        at_ms = int(1000 * (time.time() + 3 * harness.TIME_SCALE))
        if self.c("HPEXPIREAT", self.attempts, at_ms, "FIELDS", 1, JOBS[50]) != [1]:
            self.skipTest("the server has no expiration of fields")
        reply = self.hold()
        self.wait_past(at_ms)
        self.open_gate()
        self.assertEqual((reply(), self.c("HGET", self.attempts, JOBS[50])), (TOTAL, None))


class InterruptedLongScripts(FaultTest):
    """The nodes keep this script as a coroutine. SPOP is random, so a run that is lost differs from the one that replaces it."""

    STEPS = 1500
    SCRIPT = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[2], '*', 'id', redis.call('SPOP', KEYS[1])) end return 1"

    def start(self, client):
        self.members, self.stream = self.cluster.key(HOME, "members"), self.cluster.key(PARTICIPANT, "stream")
        self.c.ok("SADD", self.members, *range(self.STEPS))
        before = self.participant.calls("fcall")
        reply = send(client, [("EVAL", self.SCRIPT, 2, self.members, self.stream, self.STEPS)])
        wait_until(lambda: self.participant.calls("fcall") > before + 10, what="the script to become long")
        return reply

    def assertMovedOnce(self):
        self.balances()
        self.assertEqual(sorted(int(fields[1]) for _, fields in self.c("XRANGE", self.stream, "-", "+")), list(range(self.STEPS)))
        self.assertEqual(self.c("SCARD", self.members), 0)

    def calls(self):
        return sum(node.calls("kw.call") for node in self.cluster.live_nodes())

    def test_another_proxy_finishes_it_in_linear_time(self):
        before = self.calls()
        self.start(self.coordinator_client())
        self.kill_coordinator()
        self.assertMovedOnce()
        self.assertLess(self.calls() - before, 20 * self.STEPS)

    def test_the_home_shard_fails_over(self):
        reply = self.start(self.client())
        self.fail_over(self.home)
        self.assertEqual(reply(), 1)
        self.assertMovedOnce()

    def test_a_failover_loses_a_hop(self):
        reply = self.start(self.client())
        self.cut_replication(self.participant)
        self.fail_over(self.participant)
        self.assertEqual(reply(), 1)
        self.assertMovedOnce()
