"""After a flush, the writes of a transaction are all there or all gone. See module/txn/node/flush_hold.h."""

import collections
import itertools
import threading
import time

import pytest

from cross_slot_comparison import ComparisonTest
from harness import Worker, wait_until
from held_transactions import HOME, NEVER_MS, OTHER, FaultTest, blocked_clients, has_locks, multi, send

WRITERS = (
    lambda first, second: multi(("SET", first, 1), ("SET", second, 1)),
    lambda first, second: [("EVAL", "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1)", 2, first, second)],
    lambda first, second: [("EVAL", "redis.call('SET', KEYS[1], 1) redis.call('SET', ARGV[1], 1)", 1, first, second)],
)


def in_script(command):
    return ("EVAL", "return redis.call('%s')" % command, 0)


class UnderLoad(ComparisonTest):
    SHARED_SETTINGS = {"databases-spread": 2}
    TEST_TIMEOUT = 600

    def select(self, database):
        c = self.client()
        c.ok("SELECT", database)
        return c

    def fill(self, c, count):
        for tag in "abc":
            c.ok("MSET", *[word for i in range(count) for word in ("{%s}%d" % (tag, i), 1)])

    def find_cut_pairs(self, database, flush, name="pair:%d", kinds=WRITERS):
        c, stopping, ids, started = self.select(database), threading.Event(), itertools.count(), set()
        self.fill(self.select(0 if database else 2), 1)  # these keys must stay, so FLUSHDB deletes in pages
        self.fill(c, 11000)

        def write(client, commands):
            while not stopping.is_set():
                n = next(ids)
                self.assertNoErrors(client.pipeline(commands(name % n + ":first", name % n + ":second")))
                started.add(commands)

        writers = [Worker(lambda commands=commands: write(self.select(database), commands)) for commands in kinds]
        try:
            wait_until(lambda: len(started) == len(kinds), what="the writers to start")
            c.ok(*flush)
        finally:
            stopping.set()
            for writer in writers:
                writer.finish()
        sizes = collections.Counter(key.rpartition(b":")[0] for key in c.ok("KEYS", "*"))
        return [pair for pair, size in sizes.items() if size != 2]

    def assertCutsNothing(self, database, flush):
        self.assertEqual(self.find_cut_pairs(database, flush), [])

    def test_transactions_within_one_slot(self):
        """Newer servers scan slot by slot, so the keys share a large one."""
        for _ in range(20):
            self.assertEqual(self.find_cut_pairs(2, ("FLUSHDB",), "{c}:%d", WRITERS[:2]), [])

    def test_transactions_within_one_slot_of_database_0(self):
        for _ in range(5):
            self.assertEqual(self.find_cut_pairs(0, ("FLUSHDB",), "{c}:%d", WRITERS[:2]), [])

    def test_transactions_within_one_slot_and_a_flush_in_a_script(self):
        for database in (0, 2) * 5:
            self.assertEqual(self.find_cut_pairs(database, in_script("FLUSHDB"), "{c}:%d", WRITERS[:2]), [])

    def start_log(self, node):
        """Returns the serial of a hold on database 0, and a function that lists its new keys."""
        call = ("EVAL", "return redis.call('KW.NEWKEYS', 'log', ARGV[1])", 0)
        serial = wait_until(lambda: node("KW.HOLD", "log", 0, 0), what="the hold to drain")
        node(*call, "START")
        self.addCleanup(node, *call, "STOP")
        return serial, lambda: node(*call, "LIST")

    def test_a_new_key_is_listed_until_it_is_deleted(self):
        node = self.node_of("a")
        self.c.ok("SET", "{a}old", 1)
        serial, list_new_keys = self.start_log(node)
        self.c.ok("MSET", "{a}old", 2, "{a}new", 2)
        self.select(2).ok("SET", "{a}other", 1)
        self.assertEqual([list_new_keys(), list_new_keys()], [[b"{a}new"]] * 2)
        self.c.ok("DEL", "{a}new")
        self.assertEqual(list_new_keys(), [])
        self.assertEqual(node("KW.HOLD", "log", 0, 0), serial)

    def test_too_many_new_keys_make_the_hold_lapse(self):
        node = self.node_of("a")
        serial, list_new_keys = self.start_log(node)
        for i in range(90):
            node("SET", "{a}%d" % i + "x" * 100000, 1)
        self.assertEqual(list_new_keys(), [])
        self.assertNotEqual(node("KW.HOLD", "log", 0, 0), serial)

    def test_flushall(self):
        self.assertCutsNothing(0, ("FLUSHALL",))

    @pytest.mark.core
    @pytest.mark.long
    def test_flushdb(self):
        for database in (0, 2, 3):
            self.assertCutsNothing(database, ("FLUSHDB",))

    def test_flushall_in_a_script(self):
        self.assertCutsNothing(0, in_script("FLUSHALL"))

    def test_flushdb_in_a_script(self):
        for database, other in ((0, 2), (2, 0)):
            self.assertCutsNothing(database, in_script("FLUSHDB"))
            self.assertEqual(self.select(other)("GET", "{a}0"), b"1")

    def test_concurrent_flushes_finish(self):
        def repeat(commands):
            c = self.client()
            for _ in range(20):
                self.assertNoErrors(c.pipeline(commands))

        flushes = [[flush] for flush in (("FLUSHALL",), ("FLUSHDB",), in_script("FLUSHALL"), in_script("FLUSHDB"))]
        for worker in [Worker(repeat, commands) for commands in flushes + [write("a", "b") for write in WRITERS]]:
            worker.finish()

    def test_a_hold_spares_other_databases(self):
        node = self.node_of("a")
        serial = node("KW.HOLD", "test", 10000, 2)
        for commands in WRITERS:
            self.assertNoErrors(self.c.pipeline(commands("a", "b")))
        self.assertEqual(node("KW.HOLD", "test", 0, 2), serial)


class WithFaults(FaultTest):
    def test_a_flush_waits_for_a_transaction_that_has_yet_to_lock_a_key(self):
        for flush in (("FLUSHALL",), ("FLUSHDB",)):
            self.reset()
            reply = self.hold_after_commit(self.transfers["undeclared key"])
            retries = self.home.calls("kw.reserve")
            flushed = send(self.c, [flush])
            wait_until(lambda: self.home.calls("kw.reserve") > retries, what="the flush to wait")
            self.thaw(self.home)
            self.assertEqual((reply(), flushed()), (70, b"OK"))
            self.assertEqual(self.c("MGET", self.a, self.b), [None, None])

    def stall_flush(self, client):
        """Starts a FLUSHALL that the third shard postpones."""
        slow = self.cluster.primary_of(OTHER)
        slow("CLIENT", "PAUSE", NEVER_MS, "WRITE")
        self.addCleanup(slow, "CLIENT", "UNPAUSE")
        flushed = send(client, [("FLUSHALL",)])
        wait_until(lambda: blocked_clients(slow) and not self.home("DBSIZE") + self.participant("DBSIZE"), what="two shards to flush")
        return slow, flushed

    def test_a_flush_that_outlasts_its_holds_runs_again(self):
        slow, flushed = self.stall_flush(self.coordinator_client())
        self.assertEqual(self.c.pipeline(self.transfers["MULTI"])[-1], [-30, 30])
        slow("CLIENT", "UNPAUSE")
        self.assertEqual(flushed(), b"OK")
        self.assertEqual(self.c("MGET", self.a, self.b), [None, None])

    @pytest.mark.core
    @pytest.mark.long
    def test_the_hold_of_a_script_outlasts_a_failover_and_its_own_expiry(self):
        """The last shard stalls the script. A transaction that ran now could be flushed on only some of its shards."""

        def transfer_within(shard):
            return impatient.pipeline(multi(*[("INCR", self.cluster.key(shard, "n", slot)) for slot in range(2)]))[-1]

        impatient = self.enterContext(self.start_proxy({**self.DIRECTIVES, "request-timeout": 500}).client())
        wait_until(lambda: transfer_within(HOME) == [1, 1], what="the proxy to be ready")
        slow, key = self.participant, self.cluster.key(OTHER, "k")
        slow("CLIENT", "PAUSE", NEVER_MS, "WRITE")
        self.addCleanup(slow, "CLIENT", "UNPAUSE")
        flushed = send(self.c, [("EVAL", "redis.call('SET', KEYS[1], 1) return redis.call('FLUSHALL')", 1, key)])
        wait_until(lambda: blocked_clients(slow) and has_locks(self.replicas[self.home]), what="the script to stall")
        expiry = time.monotonic() + 10.5

        self.fail_over(self.home)
        wait_until(lambda: isinstance(impatient("GET", self.a), bytes), 30, "the new primary")
        self.assertError(transfer_within(HOME), ("TRYAGAIN", "TIMEOUT"))
        while time.monotonic() < expiry:
            self.assertError(transfer_within(OTHER), ("TRYAGAIN", "TIMEOUT"))
        slow("CLIENT", "UNPAUSE")
        self.assertEqual(flushed(), b"OK")
        self.assertEqual([transfer_within(HOME), transfer_within(OTHER)], [[1, 1]] * 2)

    def test_the_holds_of_a_dead_proxy_expire(self):
        self.stall_flush(self.coordinator_client())
        self.kill_coordinator()
        self.assertEqual(self.c.pipeline(self.transfers["MULTI"])[-1], [-30, 30])
