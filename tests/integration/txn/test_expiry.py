"""Time stands still in a transaction. Each test holds one after its commit point. See module/txn/step/expiry.h."""

import time

import pytest

import harness
from harness import wait_until
from held_transactions import HOME, FaultTest, has_record, multi, send
from notifications import Subscriber


class ExpiryTest(FaultTest):
    def soon(self):
        """Returns an expiry time that leaves enough time to start a transaction."""
        self.expiry_ms = int(1000 * (time.time() + 1.5 * harness.TIME_SCALE))
        return self.expiry_ms

    def wait_for_expiry(self):
        wait_until(lambda: time.time() * 1000 > self.expiry_ms + 1, 60, "the expiry time")

    def hold_between(self, check, write, prepare):
        """Holds a script between two uses of `self.a`, which is `key` to it. Its reply has both results."""
        script = "local key = KEYS[1] local old = redis.call(%s) redis.call('INCR', KEYS[2]) return {old, redis.call(%s)}"
        commands = multi(("EVAL", script % (check, write), 2, self.a, self.b))  # inside MULTI, it gets no copies
        for _ in range(3):
            self.c.pipeline(commands)  # loads the script
        reply = self.hold_after_commit(commands, prepare=lambda: (self.c.ok("DEL", self.a), prepare()))

        def finish():
            self.thaw(self.home)
            return reply()[0]

        return finish

    def configure(self, node, name, value):
        self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", name))
        node("CONFIG", "SET", name, value)


class Keys(ExpiryTest):
    def hold_watched(self, *commands):
        """Holds a transaction until the participant's pause ends. Returns a function that reads its reply."""
        client = self.client()
        client.ok("WATCH", self.b)
        self.freeze(self.participant)
        self.addCleanup(self.participant, "CLIENT", "UNPAUSE")
        reply = send(client, multi(*commands))
        wait_until(self.participant.awaits_replicas, what="the participant's lock")
        self.participant("CLIENT", "PAUSE", 600000, "WRITE")
        self.thaw(self.participant)
        wait_until(lambda: has_record(self.home), what="the commit")
        return reply

    @pytest.mark.core
    @pytest.mark.long
    def test_watched_key_expires_only_after_exec(self):
        self.c.ok("SET", self.b, 5, "PXAT", self.soon())
        reply = self.hold_watched(("INCR", self.a), ("INCR", self.b))
        self.wait_for_expiry()
        self.participant("CLIENT", "UNPAUSE")
        self.assertEqual((reply(), self.c("GET", self.b)), ([101, 6], None))

    def test_watched_keys_show_and_keep_their_ttls(self):
        first, second = 4000000000, 4100000000
        for commands, expected in (([], first), ([("EXPIREAT", second)], second), ([("PERSIST",)], -1), ([("SET", 1)], -1)):
            steps = [(name, key, *args) for name, *args in [("EXPIRETIME",), ("INCR",), *commands] for key in (self.a, self.b)]
            self.c.pipeline([("EXPIREAT", self.a, first), ("EXPIREAT", self.b, first), ("WATCH", self.a, self.b)])
            self.assertEqual(self.c.pipeline(multi(*steps))[-1][:2], [first, first])
            self.assertEqual(self.c.pipeline([("EXPIRETIME", self.a), ("EXPIRETIME", self.b)]), [expected, expected])

    def test_another_client_keeps_its_watch(self):
        other = self.client()
        self.c.ok("EXPIRE", self.b, 500)
        for client in (other, self.c):
            client.ok("WATCH", self.b)
        self.assertEqual(self.c.pipeline(multi(("INCR", self.a), ("GET", self.b)))[-1], [101, b"100"])
        self.assertEqual(other.pipeline(multi(("INCR", self.a), ("INCR", self.b)))[-1], [102, 101])
        self.assertIn(self.c("TTL", self.b), range(1, 501))

    def test_overdue_key_can_be_copied_to_another_slot(self):
        """The set takes several milliseconds to restore, and Redis 7.0 judges a new expiry time by the real clock."""

        def create_set():
            self.c.pipeline([("SADD", self.a, *map(hex, range(20000))), ("PEXPIREAT", self.a, self.soon())])

        for call, expected in (("'RENAME', key, KEYS[2] .. 'x'", b"OK"), ("'COPY', key, KEYS[2] .. 'x', 'REPLACE'", 1)):
            finish = self.hold_between("'EXISTS', key", call, create_set)
            self.wait_for_expiry()
            self.assertEqual(finish(), [1, expected])
            self.assertEqual(self.c("EXISTS", self.a, self.b + "x"), 0)

    @pytest.mark.core
    @pytest.mark.long
    def test_volatile_policy_evicts_no_key_in_a_script(self):
        def create_session():
            self.c.pipeline([("HSET", self.a, "user", "ann"), ("EXPIRE", self.a, 3600)])

        finish = self.hold_between("'HGET', key, 'user'", "'HINCRBY', key, 'hits', 1", create_session)
        self.configure(self.home, "maxmemory-policy", "volatile-lru")
        self.configure(self.home, "maxmemory", 1)
        wait_until(lambda: ",expires=0," in self.home.info("keyspace")["db0"], what="the node to evict all keys with a TTL")
        self.home("CONFIG", "SET", "maxmemory", 0)
        self.assertEqual(finish(), [b"ann", 1])
        self.assertEqual(self.c("HGET", self.a, "user"), b"ann")
        self.assertIn(self.c("TTL", self.a), range(1, 3601))


class Time(ExpiryTest):
    NOW = "local time = redis.call('TIME') local now = time[1] * 1000000 + time[2] "

    def overtake(self, script):
        """Stores a later time in `self.b` before the script gets there, and returns the script's reply."""
        commands = [self.with_token(self.NOW + script, self.a, self.b)]  # on copies, it would lock that key first
        for _ in range(3):
            self.c.pipeline(commands)
        reply = self.hold_after_commit(commands)
        self.c.ok("EVAL", self.NOW + "redis.call('SET', KEYS[1], now)", 1, self.b)
        self.thaw(self.home)
        return reply()

    @pytest.mark.core
    @pytest.mark.long
    def test_computed_key_has_no_later_time(self):
        for first in ("redis.call('GET', KEYS[1])", "redis.call('INCRBY', KEYS[1], math.random(9))"):
            now, found = self.overtake(first + " return {now, tonumber(redis.call('GETSET', ARGV[1], now))}")
            self.assertGreaterEqual(now, found)
            self.assertEqual(int(self.c("GET", self.b)), now)

    def test_time_that_was_stored_does_not_change(self):
        now = self.overtake("redis.call('SET', KEYS[1], now) redis.call('SET', ARGV[1], now) redis.call('GET', KEYS[1]) return now")
        self.assertEqual(self.balances(), [now, now])

    def test_time_in_a_key_name_does_not_change(self):
        name = self.overtake("local name = ARGV[1] .. time[2] redis.call('GET', KEYS[1]) redis.call('INCR', name) return name")
        self.assertEqual(self.c("GET", name), b"1")

    def test_dry_run_keeps_the_protocol_version(self):
        self.c.ok("HELLO", 3)
        script = self.NOW + "local missing = redis.call('GET', ARGV[1] .. 'x') redis.setresp(3) redis.call('INCR', KEYS[1]) return missing == false"
        self.assertIs(self.c("EVAL", script, 1, self.a, self.b), True)


class FieldsOnRedis(ExpiryTest):
    SERVER = "redis-8.8"
    INCREMENT = "'HINCRBY', key, 'calls', 1"

    @classmethod
    def setUpClass(cls):
        cls.PROGRAM = harness.newer_server(cls.SERVER)
        super().setUpClass()

    def counter(self, other_fields=0):
        self.c.ok("HSET", self.a, "calls", 5, *range(2 * other_fields))
        self.c.ok("EXPIRE", self.a, 500)
        self.c.ok("HPEXPIREAT", self.a, self.soon(), "FIELDS", 1, "calls")

    def expire_between(self, check, write=INCREMENT, other_fields=0):
        finish = self.hold_between(check, write, lambda: self.counter(other_fields))
        self.wait_for_expiry()
        return finish()

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.once
    def test_field_expires_only_after_the_script(self):
        self.assertEqual(self.expire_between("'HGET', key, 'calls'", other_fields=20000), [b"5", 6])
        self.assertEqual(self.c("HGET", self.a, "calls"), None)

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.once
    def test_expired_fields_in_many_slots_are_deleted(self):
        """Redis alone would take more than two minutes. See module/keyspace/field_expiry.c."""
        keys = ["requests:%d" % n for n in range(5000)]
        for field, ttl_ms in (("kept", 3000000), ("first", 10), ("second", 700)):
            self.c.pipeline([("HSETEX", key, "PX", ttl_ms, "FIELDS", 1, field, 1) for key in keys])
        wait_until(lambda: set(self.c.pipeline([("HLEN", key) for key in keys])) == {1}, 30, "the deletion of the fields")
        self.c.pipeline([("HPEXPIRE", key, 10, "FIELDS", 1, "kept") for key in keys])
        wait_until(lambda: not any(node("KEYS", "requests:*") for node in self.cluster.nodes), 30, "the deletion on all nodes")

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.once
    def test_fields_are_deleted_after_a_restart(self):
        cluster = harness.Cluster(1, 0, config={"appendonly": "no"}, program=self.PROGRAM)  # an AOF would repeat HSETEX
        self.addCleanup(cluster.stop)
        (node,) = cluster.nodes
        keys = ["requests:%d" % n for n in range(2000)]
        with node.client() as c:
            c.pipeline([("SET", "string", 1), ("XADD", "stream", "*", "a", 1)] + [("HSET", key, "kept", 1) for key in keys])
            self.assertNoErrors(c.pipeline([("HSETEX", key, "PX", 3000, "FIELDS", 1, "first", 1) for key in keys] + [("SAVE",)]))
        node.restart()
        cluster.wait_ok()
        with node.client() as c:
            wait_until(lambda: set(c.pipeline([("HLEN", key) for key in keys])) == {1}, 30, "the deletion of the fields")

    @pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="known issue: Redis can count expired hash fields for several minutes")
    def test_fields_of_large_hashes_are_deleted_on_time(self):
        if self.SERVER != FieldsOnRedis.SERVER:
            self.skipTest("only Redis has this bug")
        self.addCleanup(self.c, "FLUSHALL")
        keys = [self.cluster.key(HOME, "large", n) for n in range(100)]  # Redis needs 10 seconds for that many slots
        kept = [word for n in range(10001) for word in (n, 1)]
        for key in keys:
            self.c.ok("HSET", key, *kept)
        self.assertNoErrors(self.c.pipeline([("HSETEX", key, "PX", 10, "FIELDS", 1, "first", 1) for key in keys]))
        # The module visits hashes in the order of their expiry times, so it has passed the large ones once this is gone.
        self.c.ok("HSETEX", small := self.cluster.key(HOME, "small"), "PX", 1000, "FIELDS", 1, "first", 1)
        wait_until(lambda: self.c("EXISTS", small) == 0, 30, "the deletion of the small hash")
        if late := sum(length > 10001 for length in self.c.pipeline([("HLEN", key) for key in keys])):
            pytest.fail("%d hashes still count their expired field" % late)

    def test_checks_that_name_no_field(self):
        for check, other_fields in (("'EXISTS', key", 0), ("'HLEN', key", 100), ("'HKEYS', key", 2000), ("'HGETALL', key", 60000)):
            self.assertEqual(self.expire_between(check, other_fields=other_fields)[1], 6, check)
            self.assertEqual(self.c("HGET", self.a, "calls"), None, check)

    def test_script_can_extend_or_replace_an_overdue_field(self):
        for write, value in (("'HEXPIRE', key, 100, 'FIELDS', 1, 'calls'", b"5"), ("'HSET', key, 'calls', 7", b"7")):
            self.expire_between("'HGET', key, 'calls'", write)
            self.assertEqual(self.c("HGET", self.a, "calls"), value)
            self.assertIn(self.c("TTL", self.a), range(1, 501))

    def test_overdue_field_can_be_copied_to_another_slot(self):
        copy = "KEYS[2] .. 'x'"
        for command, other_fields in (("RENAME", 0), ("COPY", 1), ("RENAME", 2000)):
            write = "'HINCRBY', redis.call('DEL', %s) and redis.call('%s', key, %s) and %s, 'calls', 1" % (copy, command, copy, copy)
            self.assertEqual(self.expire_between("'HGET', key, 'calls'", write, other_fields), [b"5", 6], command)
            wait_until(lambda: self.c("HGET", self.b + "x", "calls") is None, what="the field to expire")

    def test_subscribers_see_only_the_write_and_the_expiration(self):
        for shard in range(3):
            self.configure(self.cluster.primary_of(shard), "notify-keyspace-events", "KA")
        finish = self.hold_between("'HGET', key, 'calls'", self.INCREMENT, lambda: self.counter(1))
        with Subscriber(self.proxy, ["__keyspace@0__:" + self.a]) as subscriber:
            self.wait_for_expiry()
            finish()
            self.assertCountEqual([message[-1] for message in subscriber.drain(self.cluster.nodes)], [b"hincrby", b"hexpired"])


class FieldsOnValkey(FieldsOnRedis):
    SERVER = "valkey-9.1"

    def test_move_of_a_hash_whose_last_field_has_expired(self):
        """Valkey reports that such a hash exists until its timer deletes it, which can happen between two hops."""
        for node in self.cluster.nodes:
            self.configure(node, "hz", 500)
        self.addCleanup(self.c, "FLUSHALL")
        for n in range(500):
            key = "moved:%d" % n
            self.assertIn(self.c.pipeline([("HSETEX", key, "PX", 1, "FIELDS", 1, "calls", 5), ("MOVE", key, 3)])[-1], (0, 1))
