"""The small keys of a crowded slot are copied before it opens. A plain server gets the same commands, and must agree."""

import random
import time

import pytest

import harness
import large_keys
import random_writes
from harness import wait_until
from migration_harness import reserved
from mirrored_slot import SLOT, TAG, MirroredSlot

KEYS = 2000  # a slot is crowded from 500 keys here, and a batch has 200
COMPUTED = "return redis.call('INCR', KEYS[1] .. redis.call('INCR', KEYS[1]) % 50)"
WRITES = (("APPEND",), ("RPUSH",), ("SADD",), ("ZADD", 1), ("HSET", "field"))


def name(number):
    return "%s\r\n\0%d" % (TAG, number)


def change(number, value):
    command, *args = WRITES[number % len(WRITES)]
    return (command, name(number), *args, value)


class Base(MirroredSlot):
    def setUp(self):
        super().setUp()
        self.rng = random.Random(harness.SEED)
        self.is_valkey = "valkey_version" in self.source.info("server")
        self.both(*(change(i, i) for i in range(KEYS)), *(("PEXPIREAT", name(i), 4000000000000 + i) for i in range(0, KEYS, 3)))
        self.assertEqual(self.c("WAIT", 1, 30000), 1)

    def write(self):
        """Leaves three quarters of the keys alone."""
        number, value = self.rng.randrange(KEYS // 4), self.rng.randrange(10**6)
        key = name(number)
        self.both(self.rng.choice([change(number, value), ("DEL", key), ("PERSIST", key), ("PEXPIREAT", key, 4000000000000 + value)]))

    def compare(self):
        super().compare()
        keys = sorted(set(self.plain("KEYS", "*")) - {value.key.encode() for value in self.values})
        expected, owner = random_writes.describe(self.plain, keys), self.cluster.owner(SLOT)
        with owner.client() as direct:
            actual = random_writes.describe(direct, keys)
        self.assertEqual([key for key in keys if actual[key] != expected[key]], [])
        for node in self.cluster.replicas_of(owner):
            wait_until(lambda node=node: node("DEBUG", "DIGEST") == owner("DEBUG", "DIGEST"), 30, "the replica to agree")

    def wait_open(self):
        wait_until(lambda: self.record().startswith("move open"), 60, "the slot to open")

    def assert_renamed(self, count):
        if not self.is_valkey:
            self.assertGreaterEqual(self.target.calls("rename"), count)


class Moving(Base):
    @pytest.mark.core
    @pytest.mark.asan
    @pytest.mark.long
    def test_keys_move_while_they_change(self):
        self.start()
        self.finish()
        self.assert_renamed(KEYS * 3 // 4)

    def test_a_script_computes_its_keys(self):
        """The slot is too large to list, and most of its large keys are not among the measured ones."""
        self.both(*(change(i, i) for i in range(KEYS, 4 * KEYS)))
        self.create(*large_keys.TYPES, size=5000)

        def write():
            self.both(("EVAL", COMPUTED, 1, TAG + "id"))
            MirroredSlot.write(self)

        self.start()
        self.finish(write)
        self.assert_renamed(4 * KEYS)

    def test_the_source_is_out_of_memory(self):
        self.source("CONFIG", "SET", "maxmemory", 1)
        self.start()
        self.finish(lambda: time.sleep(0.01))
        self.assert_renamed(KEYS)

    def test_clients_see_only_their_own_events(self):
        self.c.ok("CONFIG", "SET", "notify-keyspace-events", "KAn")
        listener = self.client()
        listener("PSUBSCRIBE", "__keyspace*")
        self.start()
        self.finish(lambda: time.sleep(0.01))
        self.both(change(0, "last"))
        self.assertEqual(listener.read()[3], b"append")


@pytest.mark.asan
class Interruptions(Base):
    def setUp(self):
        super().setUp()
        if self.is_valkey:
            self.skipTest("Valkey gets no copies of small keys")

    def copy_most(self):
        """Leaves more copies than one call discards."""
        self.service("CONFIG", "SET", "move-share", 5)
        self.start()
        wait_until(lambda: self.target("DBSIZE") > KEYS * 0.6, 60, "the copies")
        self.service("CONFIG", "SET", "move-share", 1)

    @pytest.mark.core
    @pytest.mark.long
    def test_the_copies_are_not_counted(self):
        def counts():
            return self.c("DBSIZE"), self.proxy.info("keyspace")["db0"].split(",")[0]

        expected = counts()
        with reserved(self.source):  # so that no key moves between the replies of the two shards
            self.start()
            wait_until(lambda: self.target("DBSIZE") > KEYS * 0.6, 60, "the copies")
            dbsize, keys = counts()
            self.assertAlmostEqual(dbsize, expected[0], delta=2)  # each shard may have a backup key
            self.assertAlmostEqual(int(keys.removeprefix("keys=")), expected[0], delta=2)
        self.finish(lambda: time.sleep(0.01))
        self.assertEqual(counts(), expected)

    def change_all(self):
        self.both(*(change(i, "new") if i % 7 else ("DEL", name(i)) for i in range(KEYS)))

    def fail_over(self, node):
        (replica,) = self.cluster.replicas_of(node)
        node.kill()
        wait_until(lambda: replica("ROLE")[0] == b"master", 30, "the failover")
        node.start()
        return replica

    def restart_leader(self):
        self.service.kill()
        self.service.start()
        self.meta.leader()

    # ---- during the copy

    def test_cancel(self):
        self.copy_most()
        self.both(("EVAL", COMPUTED, 1, TAG + "id"))
        self.assertCountEqual(self.c("KEYS", "*"), self.plain("KEYS", "*"))
        self.service.keyway("CANCEL", "move")
        self.finish(moved=0)

    def test_a_flush(self):
        self.copy_most()
        self.both(("FLUSHDB",), change(1, "new"))
        self.finish()

    def test_the_leader_restarts(self):
        self.copy_most()
        self.change_all()
        self.restart_leader()
        self.finish()
        self.assert_renamed(KEYS // 2)

    def test_both_primaries_crash(self):
        self.copy_most()
        self.fail_over(self.source)
        self.change_all()
        self.target = self.fail_over(self.target)
        self.finish()

    # ---- after the copy

    def test_keys_change_and_copies_disappear(self):
        with reserved(self.source):
            self.start()
            self.wait_open()
            self.both(*(command for i in range(0, 300, 3) for command in (change(i, "new"), ("DEL", name(i + 1)), ("PEXPIRE", name(i + 2), 1))))
            wait_until(lambda: b"-<-" in self.target("CLUSTER", "NODES"), 30, "the import")
            with self.target.client() as direct:
                for copy in direct.ok("KEYS", "*}copy=*00"):
                    self.assertEqual(direct.pipeline([("ASKING",), ("DEL", copy)])[1], 1)
        self.finish(lambda: time.sleep(0.01))

    def test_the_copies_of_a_promoted_replica_are_not_trusted(self):
        with reserved(self.source):
            self.start()
            self.wait_open()
            promoted = self.fail_over(self.target)
        self.finish()
        self.assertEqual(promoted.calls("rename"), 0)

    def interrupt_with_room_for_one_copy(self, fault):
        """The free memory is 1.5 times the slot, because the replication backlog also grows by its size."""
        self.both(*(("SET", name(i), self.rng.randbytes(6000)) for i in range(KEYS)))
        with reserved(self.source):
            self.start()
            self.wait_open()
            self.target("CONFIG", "SET", "maxmemory", int(self.target.info("memory")["used_memory"]) + KEYS * 9000)
            fault()
        self.finish(lambda: time.sleep(0.01))

    def test_copies_that_a_new_leader_ignores_make_room(self):
        self.interrupt_with_room_for_one_copy(self.restart_leader)

    def test_outdated_copies_make_room(self):
        self.interrupt_with_room_for_one_copy(lambda: self.both(*(("SETRANGE", name(i), 0, "new") for i in range(KEYS))))

    def test_a_flush_between_batches(self):
        self.stop_after_install()
        self.resume()
        self.both(("FLUSHDB",))
        self.finish()

    # ---- while both primaries have the keys of a batch

    def stop_after_install(self):
        """Returns the keys. The leader waits for the target's replica, which stays in the in-sync set for a while."""
        (self.lagging,) = self.cluster.replicas_of(self.target)
        with reserved(self.source):
            self.start()
            self.wait_open()
            wait_until(lambda: b"-<-" in self.target("CLUSTER", "NODES"), 30, "the import")
            attempts = self.source.calls("kw.enter"), self.source.calls("wait")

            def is_locking():
                return self.source.calls("kw.enter") - attempts[0] > 20 + 2 * (self.source.calls("wait") - attempts[1])

            wait_until(is_locking, 30, "the first batch")
            self.lagging("CLIENT", "PAUSE", 30000, "WRITE")
        return wait_until(lambda: self.target("KEYS", TAG + "*"), 30, "the renamed copies")

    def resume(self):
        self.lagging("CLIENT", "UNPAUSE")

    def test_locked_keys_are_removed(self):
        """As by an expiration or an eviction."""
        keys = self.stop_after_install()[:10]
        self.assertEqual(self.source("EVAL", "redis.call('KW.ENTER') return redis.call('DEL', unpack(ARGV))", 0, *keys), 10)
        self.plain("DEL", *keys)
        self.resume()
        self.finish(lambda: time.sleep(0.01))

    def interrupt_batch(self, fault):
        keys = self.stop_after_install()
        self.assertEqual(len(self.source("KEYS", TAG + "*")), KEYS)
        fault()
        self.both(*(("DEL", key) for key in keys[::2]))
        self.finish()

    def test_the_leader_restarts_in_a_batch(self):
        self.interrupt_batch(lambda: (self.restart_leader(), self.resume()))

    def test_the_source_crashes_in_a_batch(self):
        self.interrupt_batch(lambda: (self.source.freeze(), self.resume(), self.fail_over(self.source)))

    def test_the_target_crashes_in_a_batch(self):
        self.interrupt_batch(lambda: (self.target.freeze(), self.resume(), self.fail_over(self.target)))
