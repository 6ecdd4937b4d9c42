"""Cross-slot transactions on nodes that evict keys. See module/txn/locks/eviction_guard.h."""

import threading

import pytest

from harness import ReplyError, Worker, slot_of, wait_until
from held_transactions import ENTER_AND_CALL, PARTICIPANT, FaultTest, has_locks, has_record, multi
from module_steps import pack, request


def evictions(node):
    return int(node.info("stats")["evicted_keys"])


def frequencies(node):
    return {node("EVAL", ENTER_AND_CALL, 0, "OBJECT", "FREQ", key) for key in node("KEYS", "keyway:{*")}


class FullCache(FaultTest):
    TEST_TIMEOUT = 600

    def make_cache(self, node, policy="allkeys-lru", room=1 << 30):
        self.addCleanup(lambda: node.alive() and node("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction"))
        node("CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", int(node.info("memory")["used_memory"]) + room)

    def evict_everything(self, node):
        """Has the effect of one oversized write."""
        node("CONFIG", "SET", "maxmemory", 1)
        wait_until(lambda: node("DBSIZE") == 0, what="the node to evict all keys")
        node("CONFIG", "SET", "maxmemory", "1gb")

    def values(self):
        def finished():
            return not any(has_locks(node) or has_record(node) for node in map(self.cluster.primary_of, range(3)))

        wait_until(finished, 30, "all locks and records to be gone")
        return self.c("MGET", self.a, self.b)

    @pytest.mark.core
    @pytest.mark.long
    def test_transactions_run_while_the_nodes_evict(self):
        for policy in ("allkeys-lru", "allkeys-lfu"):
            before = {node: evictions(node) for node in self.replicas}
            for node in before:
                self.make_cache(node, policy, 8 << 20)
            for n in range(30):
                # Unlike SET, this does not fill the replication backlog, which counts toward the limit.
                self.assertNoErrors(self.c.pipeline([("SETRANGE", "%s:%d:%d" % (policy, n, i), 50000, "x") for i in range(40)]))
                for commands in self.transfers.values():
                    self.assertNoErrors(self.c.pipeline(commands))
            self.assertTrue(all(evictions(node) > count for node, count in before.items()))

    def test_oversized_writes_leave_no_stale_value(self):
        pair, stopping = [self.a, self.b], threading.Event()
        for node in self.replicas:
            self.make_cache(node, room=8 << 20)

        def write(name):
            with self.proxy.client() as c:
                for n in range(15):
                    keys, value = pair[:: 1 if n % 2 else -1], "%s%d" % (name, n)
                    script = [("EVAL", "return {redis.call('GETSET', KEYS[1], ARGV[1]), redis.call('GETSET', KEYS[2], ARGV[1])}", 2, *keys, value)]
                    old = c.pipeline(script if n % 3 else multi(*[("GETSET", key, value) for key in keys]))[-1]
                    self.assertTrue("OOM" in str(old) if isinstance(old, ReplyError) else len(set(old) - {None}) <= 1, old)

        def flood():
            with self.proxy.client() as c:
                while not stopping.wait(0.02):
                    c.pipeline([("SETRANGE", key + "huge", 10 << 20, "x") for key in pair])

        flooder = Worker(flood)
        try:
            for writer in [Worker(lambda name=name: write(name)) for name in "xyz"]:
                writer.finish(self.TEST_TIMEOUT)  # Each step waits for the flood, as the next test shows.
        finally:
            stopping.set()
            flooder.finish()
        self.assertLessEqual(len(set(self.values()) - {None}), 1)
        wait_until(lambda: not any(map(has_locks, self.replicas.values())), what="the replicas to release the locks")

    @pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="limitation: Slow commands delay a cross-slot transaction many times")
    def test_a_flood_delays_a_transaction_no_more_than_a_command(self):
        """The sleep stands for the time that an oversized write takes on a slow host."""
        stopping, writes, flooded = threading.Event(), [], [self.home, self.participant] * 2
        for node in self.replicas:
            self.make_cache(node, room=8 << 20)

        def flood(node):
            with node.client() as c:
                while not stopping.is_set():
                    c.pipeline([("SETRANGE", (self.a if node is self.home else self.b) + "huge", 10 << 20, "x"), ("DEBUG", "SLEEP", 0.1)])
                    writes.append(node)

        flooders = [Worker(flood, node) for node in flooded]
        try:
            wait_until(lambda: len(set(writes)) == 2, what="the flood to start")
            before = len(writes)
            self.c.pipeline(self.transfers["undeclared key"] + self.transfers["script in hops"])
            overtaking = len(writes) - before
        finally:
            stopping.set()
            for flooder in flooders:
                flooder.finish()
        if overtaking > 2 * len(flooded):
            pytest.fail("the transactions have waited for %d writes" % overtaking)

    def test_large_value_may_displace_only_a_little(self):
        self.participant("SETRANGE", self.cluster.key(PARTICIPANT, "ballast"), 60 << 20, "x")
        self.make_cache(self.participant, room=6 << 20)
        self.c.ok("SETRANGE", self.a, 1100000, "x")
        self.assertEqual(self.c("COPY", self.a, self.b, "REPLACE"), 1)
        self.c.ok("SETRANGE", self.a, 20 << 20, "x")
        before = evictions(self.participant)
        self.assertError(self.c("RENAME", self.a, self.b), "OOM")
        self.assertEqual(evictions(self.participant), before)

    def test_evicted_lock_leaves_a_miss(self):
        self.make_cache(self.participant)
        for name in ("MULTI", "script", "script in hops"):
            self.reset()
            reply = self.hold_after_commit(self.transfers[name])
            self.evict_everything(self.participant)
            replica = self.replicas[self.participant]
            wait_until(lambda replica=replica: not replica("KEYS", self.b) and has_locks(replica), what="the replica to get the lock back")
            self.thaw(self.home)
            self.assertNoErrors([reply()])
            self.assertEqual(self.values(), [b"70", None], name)

    def test_read_only_step_finds_an_evicted_lock(self):
        """GONE would make the coordinator drop the rest of a committed transaction."""
        self.make_cache(self.participant)
        commands = [
            ("KW.STEP", pack(*request("lock", keys=[self.b]))),
            ("CONFIG", "SET", "maxmemory", 1),
            ("KW.STEP_RO", pack(*request("read-part", "", keys=[self.b]))),
            ("CONFIG", "SET", "maxmemory", "1gb"),
            ("KW.STEP", pack(*request("release", slots=[slot_of(self.b)]))),
        ]
        with self.participant.client() as c:
            self.assertIn(b"value was evicted", c.pipeline(commands)[2])

    def test_keys_go_before_their_lock(self):
        """A random policy evicts the lock before some of its keys. A replica must not have them without it."""
        keys = [self.b + str(n) for n in range(200)]
        self.make_cache(self.participant, "allkeys-random")
        replica = self.replicas[self.participant]
        commands = multi(("INCR", self.a), *[("INCR", key) for key in keys])
        reply = self.hold_after_commit(commands, prepare=lambda: self.c.pipeline([("SET", key, 1) for key in keys]))
        with replica.client() as monitor:
            monitor.ok("MONITOR")
            self.evict_everything(self.participant)
            deleted = set()
            while not any(name.endswith("}locks") for name in deleted):
                words = monitor.read().decode().split('"')[1::2]
                deleted.update(words[1:] if words[0].upper() in ("DEL", "UNLINK") else ())
        self.thaw(self.home)
        reply()
        self.assertLessEqual(set(keys), deleted)

    def test_recovery_finds_an_evicted_record(self):
        self.hold_after_commit(self.transfers["MULTI"], self.coordinator_client())
        self.make_cache(self.home)
        self.evict_everything(self.home)
        self.kill_coordinator()
        self.thaw(self.home)
        self.assertEqual(self.values(), [None, b"130"])

    def test_tombstone_is_pinned_and_restored(self):
        self.make_cache(self.home, "allkeys-lfu")
        self.hold_before_commit(self.transfers["MULTI"])
        self.kill_coordinator()
        self.home("CLIENT", "UNPAUSE")
        self.values()
        tombstones = set(self.home("KEYS", "keyway:{*}ended:*"))
        self.evict_everything(self.home)
        wait_until(lambda: tombstones & set(self.home("KEYS", "keyway:{*}ended:*")), what="the tombstone to return")
        self.assertGreater(min(frequencies(self.home)), 250)

    def test_promoted_replica_guards_the_locks(self):
        replica, new = self.replicas[self.participant], self.cluster.key(PARTICIPANT, "new")
        self.make_cache(replica, "allkeys-lfu")
        reply = self.hold_after_commit(multi(("INCR", self.a), ("SET", new, "task")))
        self.fail_over(self.participant)
        self.assertGreater(min(frequencies(replica)), 250)
        self.evict_everything(replica)
        self.thaw(self.home)
        self.assertEqual((reply(), self.c("GET", new)), ([101, b"OK"], b"task"))
