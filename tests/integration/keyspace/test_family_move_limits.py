"""A change of the key families copies keys of any size while they are in use, keeps to its pause limit, and announces each key that expires in the meantime once."""

import collections
import contextlib
import itertools
import time

import pytest

import command_calls
import command_specs
import harness
import large_keys
from family_harness import DEL, SET, MovesTest
from harness import ReplyError, wait_until

LIMIT_S = 2
KEY = "app:1:large"
LEARN = ("KEYWAY", "FAMILY", "LEARN", "bullmq", "bull:mail", "PAUSE")


class LimitsTest(MovesTest):
    def setUp(self):
        super().setUp()
        self.original = self.family_lines()

    def family_lines(self):
        return self.meta.leader().keyway("GET", "families", "of-all-proxies") or b""

    def assert_unchanged(self):
        """No name stays reserved either."""
        wait_until(lambda: self.phase() == "", 30, "the change to end")
        self.assertEqual((self.family_lines(), [key for key in self.stored() if key.startswith("app:{")]), (self.original, []))


class Copies(LimitsTest):
    """A plain server gets the same commands, and must agree."""

    def setUp(self):
        super().setUp()
        self.plain = self.enterContext(self.enterContext(harness.Server()).client())

    def both(self, *commands):
        def run(client):
            return ["error" if isinstance(reply, ReplyError) else reply for reply in client.pipeline(commands)]

        self.assertEqual(run(self.c), run(self.plain), commands[:4])

    @pytest.mark.core
    @pytest.mark.asan
    @pytest.mark.long
    def test_every_type_moves_while_it_changes(self):
        values = [kind("app:%d:%s" % (size, kind.__name__), size) for kind in large_keys.TYPES for size in (700, 20000 if kind is large_keys.String else 6000)]
        for value in values:
            self.both(*value.fill(), ("PEXPIREAT", value.key, 4000000000000))
        for command in (SET, DEL):
            self.wait_for_replicas()
            change = self.start_change(*command, "FORCE")
            while change.is_alive():
                self.both(*(write for value in values for write in value.write()))
            self.assertEqual(change.finish(), b"OK")
            for value in values:
                self.assertIsNone(large_keys.difference(value.read(self.c), value.read(self.plain)), value.key)
                self.both(("PEXPIRETIME", value.key))
            self.assertEqual(len(self.stored()), len(values))

    def test_large_values_are_never_dumped(self):
        """MEMORY USAGE would sample only their small elements."""
        elements = (*range(10000), *[b"%d" % i + bytes(1 << 20) for i in range(8)], *range(10000))
        self.both(*[command for e in elements for command in (("RPUSH", KEY, e), ("XADD", KEY + "s", "1-*", "f", e))])
        self.wait_for_replicas()
        dumps = [node.calls("dump") for node in self.primaries()]
        self.c.ok(*SET)
        self.assertEqual([node.calls("dump") for node in self.primaries()], dumps)
        self.both(("LRANGE", KEY, 0, -1), ("XRANGE", KEY + "s", "-", "+"))

    def test_changes_without_an_event_reach_the_copy(self):
        key = "app:0:a"  # the first to be copied
        self.fill(20000)
        self.both(*[("XADD", key, n, "f", 1) for n in (1, 2, 3)], ("XGROUP", "CREATE", key, "g", 0), ("XREADGROUP", "GROUP", "g", "c", "STREAMS", key, ">"))
        change = self.start_change(*SET, "FORCE")
        with self.cluster.owner(harness.slot_of(key)).client() as direct:
            with self.leader_stopped(lambda: self.stored_count() > 22000):
                self.both(("XACK", key, "g", 1))
                direct.pipeline([("MULTI",), ("XACK", key, "g", 2)])
            self.wait_until_paused(key)
            self.assertEqual(direct("EXEC"), [self.plain("XACK", key, "g", 2)])
        self.assertEqual(change.finish(), b"OK")
        self.both(("XPENDING", key, "g"))

    @pytest.mark.core
    @pytest.mark.long
    def test_clients_see_each_key_once(self):
        names = sorted(b"app:%d:key" % i for i in range(10000)) + [b"bull:mail:%05d" % i for i in range(10000)]
        self.c.pipeline([("HSET", name, "data", 1) for name in names])
        for command in ((*LEARN, 60000), (*SET, "FORCE")):
            self.wait_for_replicas()
            change = self.start_change(*command)
            for stage in ("copy", "clean"):
                with self.subTest(command=command, stage=stage), self.leader_stopped(lambda stage=stage: self.nodes_have(stage) and self.stored_count() > 22000):
                    self.assertEqual(self.c("DBSIZE"), len(names))
                    self.assertIn(b"db0:keys=20000,", self.c("INFO", "keyspace"))
                    self.assertLessEqual(set(self.c.pipeline([("RANDOMKEY",)] * 100)), set(names))
                    self.assertTrue(sorted(self.c("KEYS", "*")) == names)
                    self.assertTrue(sorted(self.c("EVAL", "return redis.call('KEYS', '*')", 0)) == names)
            self.assertEqual(change.finish(), b"OK")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_hash_outlives_its_expired_field(self):
        keys = ["app:%d:hash" % i for i in range(2000)]
        self.c.pipeline([("HSET", key, "kept", 1, "expires", 1) for key in keys])
        start_ms = int(time.time() * 1000) + 200
        if isinstance(self.c.pipeline([("HPEXPIREAT", key, start_ms + i // 2, "FIELDS", 1, "expires") for i, key in enumerate(keys)])[0], ReplyError):
            self.skipTest("this server's fields cannot expire")
        for command in (SET, DEL) * 2:
            self.c.ok(*command, "FORCE")
            self.assertEqual((self.c("EXISTS", *keys), len(self.stored())), (len(keys), len(keys)))

    @pytest.mark.core
    @pytest.mark.long
    def test_large_keys_keep_arriving(self):
        self.c.ok("SET", "app:1:a", 1)
        change, count = self.start_change(*SET), 0
        while change.is_alive():
            self.c.pipeline([("HSET", "app:%d:job" % count, "data", bytes(70000)), ("DEL", "app:%d:job" % (count - 10))])
            count += 1
        self.assertEqual((change.finish(), self.c("DBSIZE")), (b"OK", 1 + min(count, 10)))

    def test_the_number_of_keys_stays_the_same(self):
        self.c.pipeline([("HSET", "bull:mail:%d" % i, "data", 1) for i in range(300)])
        changes = harness.Worker(self.connect(0).pipeline, [(*LEARN, 60000), (*DEL[:3], "bull:mail")] * 10)
        while changes.is_alive():
            self.assertEqual(self.c("DBSIZE"), 300)
        self.assertEqual(set(changes.finish()), {b"OK"})

    def test_a_flush_leaves_no_copy(self):
        for flush in ("FLUSHALL", "FLUSHDB"):
            self.fill(10000)
            self.c.pipeline([("SELECT", 2), *[("SET", n, 1) for n in range(10)], ("SELECT", 0)])  # FLUSHDB then deletes key by key
            change = self.start_change(*(DEL if self.families() else SET), "FORCE")
            with self.leader_stopped(lambda: self.stored_count() > 12000):
                self.c.ok(flush)
            self.assertEqual((change.finish(), [key for key in self.stored() if "app" in key]), (b"OK", []))

    def test_an_evicted_copy_is_not_a_lost_key(self):
        target = self.cluster.owner(harness.slot_of("app"))
        tag = next(tag for tag in "ab" if self.cluster.owner(harness.slot_of(tag)) is not target)
        names = ["app:{%s}%d" % (tag, i) for i in range(20000)]
        self.c.pipeline([("SET", name, 1, "EX", 3600) for name in names])
        change = self.start_change(*SET[:4], "{app}:*", "FORCE")
        with self.leader_stopped(lambda: target("DBSIZE") > 1000):
            target("CONFIG", "SET", "maxmemory-policy", "volatile-random", "maxmemory", 1)
            wait_until(lambda: target("DBSIZE") < 100, 30, "the evictions")
            target("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 0)
        self.assertEqual((change.finish(), self.c("EXISTS", *names)), (b"OK", len(names)))

    def test_a_forced_change_keeps_the_keys_that_have_new_names(self):
        self.c.ok("MSET", "app:{1}:a", "tagged", "app:2:a", "plain")
        change = self.start_stalled_copy(*SET, "FORCE")
        self.assertRaisesRegex(ReplyError, "can still be canceled", self.meta.leader().keyway, "FAMILY", "CANCEL")
        self.c.ok("MSET", "other", "app:1:a")  # this value is not a write to a missing original
        self.allow_moves()
        self.assertEqual((change.finish(), self.c("MGET", "app:1:a", "app:2:a")), (b"OK", [b"tagged", b"plain"]))

class EveryWrite(MovesTest):
    """Runs each write command that the server reports, on keys that have already been copied."""

    # The first two send the key elsewhere. RESTORE drops what the third records, because the fixture's entry is too old.
    SKIPPED = ("migrate", "move", "xidmprecord")
    CONTEXTS = {
        "plain": lambda argv, keys: [argv],
        "multi": lambda argv, keys: [("MULTI",), argv, ("EXEC",)],
        "script": lambda argv, keys: [("EVAL", "return redis.call(unpack(ARGV))", len(keys), *keys, *argv)],
    }

    def prepare_writes(self):
        """Gives each call its own keys, which sort before those of fill(). Returns the keys and the commands."""
        with self.cluster.nodes[0].client() as node:
            specs = [spec for spec in command_specs.Specs(node).callable.values() if spec.keyed and "write" in spec.flags]
        all_keys, fixtures, writes = [], [], []
        for spec in (spec for spec in specs if spec.name not in self.SKIPPED and not spec.name.lower().startswith("kw.")):
            for (number, call), (context, wrap) in itertools.product(enumerate(command_calls.calls_of(spec)), self.CONTEXTS.items()):
                keys = ["app:0:%s-%d-%s-%d" % (spec.name.lower(), number, context, i) for i in range(command_calls.key_count(call))]
                fixtures += [argv for i, key in enumerate(keys) for argv in command_calls.on_key(command_calls.fixture_of(spec), key, i)]
                writes += wrap([keys[int(arg[1:])] if arg.startswith("@") else arg for arg in call], keys)
                all_keys += keys
        self.c.pipeline(fixtures)
        return all_keys, writes

    def contents(self, keys):
        """A restored vector set has a different DUMP."""
        types = self.c.pipeline([("TYPE", key) for key in keys])
        readers = [command_calls.READERS[kind] if kind == b"vectorset" else ["DUMP @"] for kind in types]
        return {key: self.c.pipeline(command_calls.on_key([*reader, "PEXPIRETIME @"], key)) for key, reader in zip(keys, readers)}

    def test_every_write_reaches_the_copy(self):
        keys, writes = self.prepare_writes()
        before = self.contents(keys)
        self.fill(20000)
        self.wait_for_replicas()
        target = self.cluster.owner(harness.slot_of("0"))
        change = self.start_change(*SET, "FORCE")
        with self.leader_stopped(lambda: len(target("KEYS", "app:{0}:*")) > len(keys)):
            self.assertTrue(self.nodes_have("copy"))
            self.c.pipeline(writes)
            written = self.contents(keys)
        self.assertEqual(change.finish(), b"OK")
        moved = self.contents(keys)
        self.assertGreater(sum(written[key] != before[key] for key in keys), len(keys) // 3)
        self.assertEqual([key for key in keys if moved[key] != written[key]], [])


class EveryWriteOnRedis88(EveryWrite):
    """Arrays have their own class of keyspace events, and vector sets change without any event."""

    @classmethod
    def setUpClass(cls):
        cls.shards = {**cls.shards, "program": harness.newer_server("redis-8.8")}
        super().setUpClass()


class OneDatabase(MovesTest):
    databases = {"databases": 1}

    def test_copies_are_not_counted(self):
        self.fill(100)
        self.allow_moves("-kw.move", "+kw.move|set", "+kw.move|start", "+kw.move|next", nodes=self.primaries()[:1])
        change = self.start_change(*SET)
        wait_until(lambda: self.stored_count() > 100, 30, "the first copies")
        self.assertEqual((self.c("DBSIZE"), self.c("EVAL", "return redis.call('DBSIZE')", 0)), (100, 100))
        self.assertIn(b"db0:keys=100,", self.c("INFO", "keyspace"))
        self.allow_moves()
        self.assertEqual(change.finish(), b"OK")


class Shutdown(MovesTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_a_pending_change_does_not_keep_its_proxy_running(self):
        proxy, leader = self.start_proxy({**self.directives, "shutdown-timeout": 1}), self.meta.leader()
        wait_until(lambda: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "the metadata service")
        with proxy.client() as c:
            leader.stop()
            self.addCleanup(leader.cont)
            c.send(harness.encode("PING") + harness.encode(*SET))
            self.assertEqual(c.read(), b"PONG")
            proxy.stop()
        self.assertRegex(proxy.log(), r"(?s)timed out with 1 unanswered request.*Shutdown complete")


class Pauses(LimitsTest):
    def test_writes_that_cannot_be_followed_need_a_longer_limit(self):
        def pop(c):
            count = 0
            while not self.stopping.is_set():
                count += c.ok("SPOP", key) is not None
            return count

        key = "bull:mail:stalled"
        self.c.pipeline(large_keys.Set(key, 300000).fill())
        self.wait_for_replicas()
        popper = harness.Worker(pop, self.connect(0))
        self.assertRegex(str(self.c(*LEARN, 500)), r"cannot be copied while clients write to them, so the family would pause for up to \d+ ms")
        self.assert_unchanged()
        self.c.ok(*LEARN, 60000)
        self.stopping.set()
        self.assertEqual(popper.finish() + self.c("SCARD", key), 300000)

    def timed_change(self, on_pause):
        """Returns the change. The keys must not pause for much longer than the limit."""
        self.fill(100)
        self.wait_for_replicas()
        with self.locked("app:1:key"):  # keeps the nodes draining
            change = self.start_change(*SET)
            self.wait_until_paused("app:0:key")
            start = time.monotonic()
            on_pause()
        self.assertEqual(self.c("GET", "app:0:key"), b"0")
        self.assertLess(time.monotonic() - start, 1.5 * LIMIT_S * harness.TIME_SCALE)
        return change

    def test_failing_target_pauses_no_key(self):
        self.fill(100)
        change = self.start_stalled_copy(*SET)
        self.assertEqual((self.c("INCR", "app:1:new"), self.phase()), (1, "copy"))
        self.assertRegex(str(change.finish()), r"NOPERM.*Try again\.$")
        self.assert_unchanged()
        self.assert_filled(self.c, 100)

    def test_long_transaction_is_a_reason_to_try_again(self):
        self.assertRegex(str(self.timed_change(lambda: self.c("GET", "app:0:key")).finish()), r"transaction uses its keys.*Try again\.$")
        self.assert_unchanged()

    def test_lagging_replica_postpones_the_pause(self):
        replica = self.cluster.replicas_of(self.primaries()[0])[0]
        self.addCleanup(replica, "CLIENT", "UNPAUSE")
        change = self.timed_change(lambda: replica("CLIENT", "PAUSE", 600000, "WRITE"))
        replica("CLIENT", "UNPAUSE")
        self.assertEqual(change.finish(), b"OK")
        self.assert_filled(self.c, 100)


class Notifications(LimitsTest):
    @contextlib.contextmanager
    def announced_once(self, keys, event=b"expired"):
        """Subscribes in three ways on each proxy. At the end, each subscriber has received each key's event once."""
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "notify-keyspace-events", "KExe")
            self.addCleanup(node, "CONFIG", "SET", "notify-keyspace-events", "")
        keys, listeners = [key.encode() for key in keys], []
        last = [b"app:last%d:key" % i for i in range(16)]  # some on each shard
        for proxy in range(2):
            channels = [b"__keyspace@0__:" + key for key in keys + last]
            for command in (("SUBSCRIBE", "__keyevent@0__:expired", "__keyevent@0__:evicted"), ("SUBSCRIBE", *channels), ("PSUBSCRIBE", "__keyspace@0__:app:*:*", "__keyspace@0__:bull:mail:*")):
                listeners.append(self.connect(proxy))
                listeners[-1].cmd(*command)
                listeners[-1].read_n(len(command) - 1)
        yield
        wait_until(lambda: not self.c.ok("EXISTS", *keys), 30, "the keys to expire")
        self.c.pipeline([("SET", key, 1, "PX", 1) for key in last])
        wait_until(lambda: not self.c.ok("EXISTS", *last), 30, "the last keys to expire")
        wanted = collections.Counter([(key, event) for key in keys] + [(key, b"expired") for key in last])
        for number, listener in enumerate(listeners):
            seen = collections.Counter()
            while not all(seen[key, b"expired"] for key in last):
                channel, payload = listener.read()[-2:]
                name = channel.split(b":", 1)[1]
                seen[(payload, name) if channel.startswith(b"__keyevent") else (name, payload)] += 1
            self.assertFalse(list(wanted - seen)[:5] + list(seen - wanted)[:5], (number, len(wanted - seen), len(seen - wanted)))
            listener.close()

    @pytest.mark.timing  # A change waits one second for the proxies to resubscribe, and then closes the subscribers.
    def test_keys_expire_throughout_a_move(self):
        keys = ["app:%d:ttl" % i for i in range(4000)]
        self.fill(10000)
        for change in (SET, DEL):
            with self.announced_once(keys):
                self.wait_for_replicas()
                start_ms = int(time.time() * 1000) + 300
                self.c.pipeline([("SET", key, 1, "PXAT", start_ms + i // 4) for i, key in enumerate(keys)])
                wait_until(lambda: not self.c("EXISTS", keys[0]), 30, "the first key to expire")
                self.c.ok(*change, "FORCE")

    @pytest.mark.timing  # A change waits one second for the proxies to resubscribe, and then closes the subscribers.
    def test_jobs_expire_while_their_queue_is_learned_and_forgotten(self):
        keys = ["bull:mail:%d" % i for i in range(2000)]
        for change in ((*LEARN, 60000), (*DEL[:3], "bull:mail")):
            self.c.pipeline([("HSET", key, "data", 1) for key in keys])
            with self.announced_once(keys):
                self.wait_for_replicas()
                start_ms = int(time.time() * 1000) + 300
                self.c.pipeline([("PEXPIREAT", key, start_ms + i // 4) for i, key in enumerate(keys)])
                wait_until(lambda: not self.c("EXISTS", keys[0]), 30, "the first key to expire")
                self.c.ok(*change)

    def stall_until_gone(self, keys, ttl_ms, remove=lambda: None):
        """The keys disappear while they are frozen."""
        self.c.pipeline([("SET", key, 1, "PX", ttl_ms) for key in keys])
        change = self.start_stalled_change(*SET)
        remove()
        wait_until(lambda: not any(node.info().get("db0") for node in self.primaries()), 30, "the keys to disappear")
        return change

    def test_frozen_keys_expire(self):
        keys = ["app:%d:ttl" % i for i in range(100)]
        with self.announced_once(keys):
            change = self.stall_until_gone(keys, 1500)
            self.allow_moves()
            self.assertEqual(change.finish(), b"OK")

    def test_keys_expire_under_both_names(self):
        keys = ["app:%d:ttl" % i for i in range(100)]
        for cancels in (True, False):
            with self.announced_once(keys):
                self.c.pipeline([("SET", key, 1, "PX", 2000) for key in keys])
                with self.locked("app:other:key"):
                    change = self.start_change(*SET, "FORCE")
                    wait_until(lambda: not self.stored(), 30, "the keys to expire")
                    if cancels:
                        self.meta.leader().keyway("FAMILY", "CANCEL")
                self.assertIn("canceled" if cancels else "OK", str(change.finish()))

    def test_frozen_keys_are_evicted(self):
        def limit_memory(size):
            for node in self.primaries():
                node("CONFIG", "SET", "maxmemory", size, "maxmemory-policy", "volatile-random" if size else "noeviction")

        keys = ["app:%d:ttl" % i for i in range(100)]
        self.addCleanup(limit_memory, 0)
        with self.announced_once(keys, b"evicted"):
            change = self.stall_until_gone(keys, 600000, lambda: limit_memory(1))
            limit_memory(0)
            self.allow_moves()
            self.assertEqual(change.finish(), b"OK")
