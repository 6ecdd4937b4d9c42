"""FLUSHALL and FLUSHDB while keys move between shards. No old key survives, and both the flush and the move finish."""

import contextlib
import itertools
import signal

import harness
import migration_harness
from harness import encode, lock_hash, slot_of, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster
from migration_harness import reserved

SLOT = 6232  # of database 3
TAG = next(tag for tag in ("{%d}" % n for n in itertools.count()) if slot_of(tag) == SLOT)
DATABASES = (0, 2, 3)  # database 2 is distributed
INSIDE = "redis.call('KW.ENTER') return redis.call(unpack(ARGV))"
LIBRARY = "#!lua name=%s\nredis.register_function('%s', function() return %d end)"

# The selected database, the databases that must be empty afterward, and the commands.
FLUSHES = [
    (0, DATABASES, [("FLUSHALL",)]),
    (0, DATABASES, [("MULTI",), ("FLUSHALL", "ASYNC"), ("EXEC",)]),
    (0, (0,), [("FLUSHDB", "SYNC")]),
    (2, (2,), [("FLUSHDB",)]),
    (3, (3,), [("FLUSHDB", "ASYNC")]),
]
SCRIPTS = [
    (0, DATABASES, [("EVAL", "return redis.call('FLUSHALL')", 0)]),
    (0, (0,), [("EVAL", "return redis.call('FLUSHDB', 'ASYNC')", 0)]),
    (2, (2,), [("EVAL", "return redis.call('FLUSHDB')", 0)]),
]


class FlushTest(harness.ProxyTest):
    """Each move takes SLOT from its owner to the other shard."""

    SERVER = None
    HAS_META = True

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(2, 0, 60000, program=cls.SERVER and harness.newer_server(cls.SERVER), module=cls.MODULE)
        cls.addClassCleanup(cls.cluster.stop)
        directives = {"databases-spread": 2, "request-timeout": 60000}
        if cls.HAS_META:
            cls.meta = MetaCluster(1, {**LONG_TIMEOUTS, "move-max-p99-ms": 0})
            cls.addClassCleanup(cls.meta.close)
            cls.meta.attach(cls.cluster)
            cls.meta.leader().keyway("PUT", "config", "databases-spread", 2)
            directives.update({"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET})
        cls.proxy = harness.Proxy(cls.cluster, directives)
        if cls.HAS_META:
            wait_until(lambda: cls.proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")

    def fill(self, count=20):
        self.source = self.cluster.current_owner(SLOT)
        self.target = next(node for node in reversed(self.cluster.nodes) if node is not self.source)
        self.names = ["%s%d" % (TAG, i) for i in range(count)]
        self.c = self.client()
        self.c.ok("FLUSHALL")
        for database in DATABASES:
            self.assertNoErrors(self.c.pipeline([("SELECT", database), ("MSET", *(arg for name in self.names for arg in (name, "old")))]))

    def send(self, database, commands):
        """Returns a worker that reads the replies."""
        self.c.ok("SELECT", database)
        self.c.send(b"".join(encode(*command) for command in commands))
        return harness.Worker(self.c.read_n, len(commands))

    def assert_ok(self, flush):
        self.assertIn(flush.finish()[-1], (b"OK", [b"OK"]))

    def assert_emptied(self, emptied):
        counts = {database: self.c.pipeline([("SELECT", database), ("EXISTS", *self.names)])[1] for database in DATABASES}
        self.assertEqual(counts, {database: 0 if database in emptied else len(self.names) for database in DATABASES})

    def move_half(self):
        move = harness.SlotMigration(self.cluster, SLOT, self.target)
        move.src = self.source
        move.begin().move(*sorted(move.keys(1000))[::2])
        return move

    def begin(self):
        self.meta.leader().keyway("RESHARD", "SLOTS", SLOT, "FROM", self.source.id, "TO", self.target.id)

    def finish(self):
        wait_until(lambda: not self.meta.leader().keyway("OPS"), 60, "the migration to finish")
        self.assertIn(b" moved=1 ", self.meta.leader().keyway("GET", "operations", "move"))

    def hold_flush(self, command):
        """Sends a flush that runs on the target, but not yet on the source. Returns a function that lets it finish."""
        key = self.cluster.key(self.cluster.nodes.index(self.source))
        before, holds = self.target.calls(command.lower()), self.source.calls("kw.hold")
        self.target.freeze()  # a lock that precedes the source's hold would keep all shards from flushing
        try:
            flush = self.send(0, [(command,)])
            wait_until(lambda: self.source.calls("kw.hold") > holds, 30, "the source's hold")
            self.source("EVAL", INSIDE, 0, "HSET", lock_hash(key), key, "owner")
        finally:
            self.target.thaw()
        wait_until(lambda: self.target.calls(command.lower()) > before, 30, "the target to flush")

        def release():
            self.source("EVAL", INSIDE, 0, "DEL", lock_hash(key))
            self.assert_ok(flush)

        return release


class ByAnotherTool(FlushTest):
    """The proxy hears of these moves only from the nodes."""

    HAS_META = False

    def test_slot_moves_to_a_shard_that_has_flushed(self):
        for finishes in (False, True):
            with self.subTest(finishes=finishes):
                self.fill()
                release = self.hold_flush("FLUSHALL")
                move = self.move_half()
                if finishes:
                    move.move_all().finish()
                release()
                move.move_all().finish()
                self.assert_emptied(DATABASES)

    def test_flush_waits_for_a_batch_whose_keys_have_left(self):
        """A repair could still restore them on the target."""
        for database, _, commands in FLUSHES[2:]:
            with self.subTest(database=database):
                self.fill()
                self.assert_ok(self.send(database, commands))
                self.source("EVAL", INSIDE, 0, "HSET", "keyway:%sbatch" % TAG, "gone", "?")
                before = self.source.calls("kw.reserve")
                flush = self.send(database, commands)
                wait_until(lambda: self.source.calls("kw.reserve") > before + 3 or not flush.is_alive(), 30, "retries")
                has_waited = flush.is_alive()
                self.source("EVAL", INSIDE, 0, "DEL", "keyway:%sbatch" % TAG)
                self.assert_ok(flush)
                self.assertTrue(has_waited)

    def test_slot_stays_partly_migrated(self):
        for database, emptied, commands in FLUSHES:
            with self.subTest(database=database, commands=commands):
                self.fill()
                move = self.move_half()
                try:
                    self.assert_ok(self.send(database, commands))
                finally:
                    move.move_all().finish()
                self.assert_emptied(emptied)


class WithoutModule(ByAnotherTool):
    MODULE = False
    test_slot_moves_to_a_shard_that_has_flushed = test_flush_waits_for_a_batch_whose_keys_have_left = None  # they need locks

    def send(self, database, commands):
        return super().send(database, [command for command in commands if command[0].startswith("FLUSH")])


class KeyByKey(FlushTest):
    def setUp(self):
        self.addCleanup(self.meta.leader(), "CONFIG", "SET", "move-share", 80)

    def test_between_batches(self):
        """With the full share, the source is hardly ever without a locked batch."""
        self.meta.leader()("CONFIG", "SET", "move-share", 100)
        for database, emptied, commands in FLUSHES + SCRIPTS:
            with self.subTest(database=database, commands=commands):
                self.fill(600)
                self.begin()
                wait_until(lambda: self.target("CLUSTER", "COUNTKEYSINSLOT", SLOT), 30, "the first keys")
                try:
                    self.assert_ok(self.send(database, commands))
                finally:
                    self.finish()
                self.assert_emptied(emptied)

    def test_batches_wait_for_a_flush(self):
        self.fill()
        release = self.hold_flush("FLUSHALL")
        before = self.source.calls("cluster|countkeysinslot"), self.source.calls("migrate")

        def has_tried_often():
            return self.source.calls("cluster|countkeysinslot") > before[0] + 20 or self.source.calls("migrate") > before[1]

        with reserved(self.source):  # as the flush does, but for long enough on a busy host
            self.begin()
            wait_until(has_tried_often, 30, "the leader to look for a batch")
            sent = self.source.calls("migrate") - before[1]
        release()
        self.finish()
        self.assertEqual(sent, 0)
        self.assert_emptied(DATABASES)

    def test_no_key_survives_if_the_reservation_expires(self):
        self.fill()
        release = self.hold_flush("FLUSHALL")
        self.addCleanup(self.proxy.proc.send_signal, signal.SIGCONT)
        self.proxy.proc.send_signal(signal.SIGSTOP)
        self.begin()
        wait_until(lambda: self.target("CLUSTER", "COUNTKEYSINSLOT", SLOT), 30, "the first keys")
        self.proxy.proc.send_signal(signal.SIGCONT)
        release()
        self.finish()
        self.assert_emptied(DATABASES)

    def test_scripts_wait_for_a_partly_migrated_slot(self):
        for database, emptied, commands in SCRIPTS + [(0, (), [("EVAL", "return #redis.call('KEYS', '*') == 20 and 'OK'", 0)])]:
            with self.subTest(database=database, commands=commands):
                self.fill()
                self.move_half()
                before = self.source.calls("kw.keys") + self.source.calls("kw.scan")
                flush = self.send(database, commands)
                wait_until(lambda: self.source.calls("kw.keys") + self.source.calls("kw.scan") > before, 30, "the script to reach the source")
                self.begin()
                self.finish()
                self.assert_ok(flush)
                self.assert_emptied(emptied)

    def test_family_moves_keys_to_a_shard_that_has_flushed(self):
        self.fill()
        self.c.ok("SELECT", 0)
        self.c.ok("MSET", *(arg for i in range(100) for arg in ("app:%d:a" % i, "old")))
        release = self.hold_flush("FLUSHALL")
        other = self.client()
        other.ok("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*")
        self.addCleanup(other.ok, "KEYWAY", "FAMILY", "DEL", "app")
        release()
        self.assertEqual(other("KEYS", "*"), [])


class NewShard(FlushTest):
    """The target owns no slots until the move is over."""

    def test_commands_for_all_shards_include_it(self):
        self.client().ok("FUNCTION", "LOAD", LIBRARY % ("old", "old", 1))
        node = harness.Server(config=self.cluster.nodes[0].config, cluster=True).start()
        self.cluster.nodes.append(node)
        node.id = node("CLUSTER", "MYID").decode()
        wait_until(self.cluster.all_met, 30, "the nodes to meet")
        wait_until(lambda: b"cluster_state:ok" in node("CLUSTER", "INFO"), 30, "the new node to serve")
        wait_until(lambda: node.id in str(self.meta.leader().keyway("NODES")), 30, "the leader to know the new node")
        self.fill()
        self.move_half()
        self.assert_ok(self.send(2, [("FLUSHDB",)]))
        self.assertEqual(self.c.pipeline([("DBSIZE",), ("SELECT", 0), ("DBSIZE",)]), [0, b"OK", 20])
        self.assertEqual(len(self.c("KEYS", "*")), 20)
        self.assert_ok(self.send(0, [("FLUSHALL",)]))
        self.begin()
        self.finish()
        self.assert_emptied(DATABASES)
        self.assertEqual(node("FCALL", "old", 0), 1)
        self.c.ok("FUNCTION", "DELETE", "old")


class AtomicOnRedis(FlushTest):
    """Another tool runs the servers' own migration."""

    SERVER = "redis-8.8"

    def begin(self):
        wait_until(lambda: migration_harness.start_atomic_migration(self.source, self.target, SLOT) is None, 60, "the job to start")

    def finish(self):
        migration_harness.wait_for_owner(self.meta, self.source, self.target, SLOT)

    def test_slot_moves_to_a_shard_that_has_flushed(self):
        self.fill()
        release = self.hold_flush("FLUSHALL")
        self.begin()
        self.finish()
        self.assertEqual(self.target.calls("restore-asking"), 0)
        release()
        self.assert_emptied(DATABASES)

    def test_target_has_the_snapshot(self):
        for database, emptied, commands in FLUSHES[:1] + FLUSHES[2:] + SCRIPTS[:1]:
            with self.subTest(database=database, commands=commands):
                self.fill()
                migration_harness.delay_atomic_handover(self.source, True)
                self.begin()
                wait_until(lambda: migration_harness.awaits_atomic_handover(self.target), 30, "the target to have the snapshot")
                try:
                    self.assert_ok(self.send(database, commands))
                finally:
                    migration_harness.delay_atomic_handover(self.source, False)
                    self.finish_or_repeat()
                self.assert_emptied(emptied)

    def finish_or_repeat(self):
        """The servers cancel the job if their own flush command runs. They reject a new job until that one has ended."""

        def has_moved():
            with contextlib.suppress(harness.ReplyError):
                migration_harness.start_atomic_migration(self.source, self.target, SLOT)
            return self.cluster.owner_reported(SLOT, self.target)[0] is self.target

        wait_until(has_moved, 60, "the slot to move")
        self.finish()


class AtomicOnValkey(AtomicOnRedis):
    SERVER = "valkey-9.1"
