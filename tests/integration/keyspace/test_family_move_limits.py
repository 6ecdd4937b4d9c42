"""A change of the key families keeps to its pause limit, and announces each key that expires in the meantime once."""

import collections
import contextlib
import time

import harness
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

    def primaries(self):
        return [self.cluster.primary_of(shard) for shard in range(2)]

    def dumps(self):
        return sum(node.calls("dump") for node in self.primaries())

    def wait_until_paused(self, key):
        with self.cluster.owner(harness.slot_of(key)).client() as node:
            wait_until(lambda: isinstance(node("EXISTS", key), ReplyError), 30, "the keys to pause")

    def assert_unchanged(self):
        """No name stays reserved either."""
        wait_until(lambda: self.phase() == "", 30, "the change to end")
        self.assertEqual((self.family_lines(), [key for key in self.stored() if key.startswith("app:{")]), (self.original, []))


class Sizes(LimitsTest):
    def assert_too_large(self, *commands):
        self.c.pipeline([("DEL", KEY), *commands])
        self.wait_for_replicas()
        dumps = self.dumps()
        self.assertRegex(str(self.c(*SET)), r"a key .* would block its node.*\. No changes were made\. Add FORCE")
        self.assertEqual(self.dumps(), dumps)

    def test_few_large_elements_among_small_ones(self):
        small, large = range(10000), [b"%d" % i + bytes(4 << 20) for i in range(8)]
        for command, words in (("RPUSH", lambda e: [e]), ("SADD", lambda e: [e]), ("HSET", lambda e: [e, 1]), ("ZADD", lambda e: [isinstance(e, bytes) + 0, e])):
            with self.subTest(command):
                self.assert_too_large(*[(command, KEY, *words(element)) for element in (*small, *large, *small)])
        self.assert_too_large(*[("XADD", KEY, "*", "f", element) for element in (*small, *large, *small)])

    def test_backlog_with_small_jobs_at_its_head_is_not_learned(self):
        self.c.pipeline([("LPUSH", "bull:mail:wait", bytes(100000))] * 100 + [("LPUSH", "bull:mail:wait", *["y" * 200] * 300)])
        self.wait_for_replicas()
        dumps = self.dumps()
        self.assertIn("would block its node for more than 125 ms", str(self.c(*LEARN, 500)))
        self.assertEqual((self.dumps(), self.families()), (dumps, []))

    def test_many_small_elements(self):
        self.assert_too_large(*[("SADD", KEY, *["m%d" % i for i in range(n, n + 1000)]) for n in range(0, 300000, 1000)])
        self.c.ok(*SET, "FORCE")
        self.assertEqual(self.c("SCARD", KEY), 300000)

    def test_pending_entries(self):
        groups = [[("XGROUP", "CREATE", KEY, n, 0), ("XREADGROUP", "GROUP", n, "c", "STREAMS", KEY, ">")] for n in range(60)]
        self.assert_too_large(*[("XADD", KEY, "*", "f", 1)] * 5000, *sum(groups, []))

    def test_key_that_grows_after_the_scan(self):
        self.fill(3000)
        self.c.ok("SET", KEY, "x")
        with self.cluster.owner(harness.slot_of(KEY)).client() as direct:
            direct.pipeline([("MULTI",), ("SETRANGE", KEY, 30 << 20, "x")])
            change = self.start_change(*SET)
            self.wait_until_paused(KEY)
            direct.ok("EXEC")
        self.assertIn("would block its node", str(change.finish()))
        self.assert_filled(self.c, 3000)
        self.assertEqual(self.c("STRLEN", KEY), (30 << 20) + 1)
        self.assert_unchanged()


class Pauses(LimitsTest):
    def timed_change(self, on_pause=lambda: None):
        """Returns the reply, and for how many seconds the keys paused."""
        self.wait_for_replicas()
        with self.primaries()[0].client() as direct:
            direct.ok("MULTI")  # delays the first batch
            change = self.start_change(*SET)
            self.wait_until_paused("app:0:key")
            start = time.monotonic()
            on_pause()
        self.assertEqual(self.c("GET", "app:0:key"), b"0")
        return change.finish(), time.monotonic() - start

    def test_slow_move_goes_back_without_another_scan(self):
        def slow_down(c):
            while not self.stopping.is_set():
                c.ok("DEBUG", "SLEEP", 0.015)

        self.fill(50000)
        for n in range(300):
            self.c.ok("MSET", *[word for i in range(1000) for word in ("{%d}other:%d" % (n, i), 1)])
        sleepers = []
        reply, seconds = self.timed_change(lambda: sleepers.extend(harness.Worker(slow_down, self.enterContext(node.client())) for node in self.primaries()))
        self.stopping.set()
        for sleeper in sleepers:
            sleeper.finish()
        self.assertRegex(str(reply), r"would pause for more than 2000 ms\. No changes were made\. Add FORCE")
        self.assertLess(seconds, 1.5 * LIMIT_S * harness.TIME_SCALE)
        self.assert_filled(self.c, 50000)
        self.assert_unchanged()

    def test_failing_target_is_a_reason_to_try_again(self):
        self.fill(100)
        self.addCleanup(self.allow_moves)
        self.allow_moves("-kw.move", "+kw.move|set", "+kw.move|next", "+kw.move|delete")
        reply, seconds = self.timed_change()
        self.assertRegex(str(reply), r"NOPERM.*Try again\.$")
        self.assertLess(seconds, 1.5 * LIMIT_S * harness.TIME_SCALE)
        self.assert_unchanged()
        self.allow_moves()
        self.c.ok(*SET)
        self.assert_filled(self.c, 100)

    def test_learning_goes_back(self):
        self.c.pipeline([("HSET", "bull:mail:%d" % i, "data", i) for i in range(100)])
        self.wait_for_replicas()
        self.addCleanup(self.allow_moves)
        self.allow_moves("-kw.move", "+kw.move|set", "+kw.move|next", "+kw.move|restore")
        self.assertIn("NOPERM", str(self.c(*LEARN, 500)))
        self.allow_moves()
        self.assert_unchanged()
        self.assertEqual(sum(node("DBSIZE") for node in self.primaries()), 100)
        self.assertEqual(self.c.pipeline([("HGET", "bull:mail:%d" % i, "data") for i in range(100)]), [b"%d" % i for i in range(100)])

    def test_lagging_replica_is_a_reason_to_try_again(self):
        self.fill(3000)
        replica = self.cluster.replicas_of(self.primaries()[0])[0]
        self.addCleanup(replica, "CLIENT", "UNPAUSE")
        self.assertRegex(str(self.timed_change(lambda: replica("CLIENT", "PAUSE", 600000, "WRITE"))[0]), r"Try again\.$")
        replica("CLIENT", "UNPAUSE")
        self.assert_unchanged()
        self.wait_for_replicas()
        self.c.ok(*SET)
        self.assert_filled(self.c, 3000)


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
        """The keys disappear while they exist under both names."""
        self.c.pipeline([("SET", key, 1, "PX", ttl_ms) for key in keys])
        change = self.start_stalled_change(*SET)
        remove()
        wait_until(lambda: not any(node.info().get("db0") for node in self.primaries()), 30, "the keys to disappear")
        return change

    def test_both_copies_expire(self):
        keys = ["app:%d:ttl" % i for i in range(100)]
        with self.announced_once(keys):
            change = self.stall_until_gone(keys, 1500)
            self.allow_moves()
            self.assertEqual(change.finish(), b"OK")

    def test_keys_expire_during_a_move_that_is_canceled(self):
        keys = ["app:%d:ttl" % i for i in range(100)]
        with self.announced_once(keys):
            change = self.stall_until_gone(keys, 1500)
            self.meta.leader().keyway("FAMILY", "CANCEL")
            self.assertIn("canceled", change.finish().text)
            self.allow_moves()

    def test_both_copies_are_evicted(self):
        def limit_memory(size):
            for node in self.primaries():
                node("CONFIG", "SET", "maxmemory", size, "maxmemory-policy", "volatile-random" if size else "noeviction")

        keys = ["app:%d:ttl" % i for i in range(100)]
        self.addCleanup(limit_memory, 0)
        with self.announced_once(keys, b"evicted"):
            change = self.stall_until_gone(keys, 600000, lambda: limit_memory(1))
            limit_memory(0)
            self.allow_moves()
            change.finish()  # it may go back, because the shards were full
