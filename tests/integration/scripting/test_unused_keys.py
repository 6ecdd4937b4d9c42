"""Declared keys that a script never uses as keys are neither locked nor routed by, and the script still sees them."""

import hashlib

import pytest

from cross_slot_comparison import ComparisonTest, multi
from harness import wait_until

RECORD = "redis.call('RPUSH', KEYS[1], KEYS[2], KEYS[3]) return {redis.call('LRANGE', KEYS[1], 0, -1), {unpack(KEYS)}, ARGV}"
SCATTERED = "redis.call('SET', KEYS[2], KEYS[1]) redis.call('SET', KEYS[4], KEYS[5]) return {{unpack(KEYS)}, ARGV}"
LIBRARY = "#!lua name=unused\nredis.register_function('record', function(KEYS, ARGV) %s end)" % RECORD


def sha1(text):
    return hashlib.sha1(text.encode()).hexdigest()


class UnusedKeys(ComparisonTest):
    SHARED_SETTINGS = {"databases-spread": 1}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        with cls.proxy.client() as c:
            c.ok("KEYWAY", "FAMILY", "SET", "app", "app:{*}:*")

    def calls(self, key, other):
        calls = [
            ("EVAL", RECORD, 3, key, "b", "c"), ("EVALSHA", sha1(RECORD), 4, key, "", "c", "app:9:x", "x", "y" * 100000),
            ("EVAL", "#!lua\n" + RECORD, 64, key, *range(63), "x"), ("EVAL", RECORD, 65, key, *range(64), "x"),
            ("EVAL", SCATTERED, 5, "b", key + "2", "c", key + "2", 7, "x"), ("EVAL", SCATTERED, 5, 1, key + "2", 3, other, 5),
            ("EVAL", "return {KEYS[2], KEYS[1]}", 2, "a", "b"), ("EVAL", "", 2, "a", "b"), ("EVAL", "\n" + RECORD, 3, other, "b", "c"),
            ("EVAL", ";return 1", 2, "a", "b"), ("FCALL", "record", 3, key, "b", "c", "x"),
        ]  # fmt: skip
        return [*calls, *calls, *multi(*calls[:5]), *multi(*calls), ("MGET", key + "2", other, "b", "c")]

    def test_scripts_see_their_keys(self):
        for database in (0, 1, 2):
            for key, other in (("a", "f"), ("app:1:x", "app:2:x")):
                with self.subTest(database=database, key=key):
                    self.assertSameReplies(("FUNCTION", "LOAD", "REPLACE", LIBRARY), ("SELECT", database), *self.calls(key, other))

    @pytest.mark.core
    @pytest.mark.long
    def test_full_shard_does_not_fail_calls_for_other_shards(self):
        self.c.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        self.configure(self.node_of("b"), "maxmemory", 1)
        c = self.c
        for call in (("EVAL", RECORD), ("EVALSHA", sha1(RECORD)), ("FCALL", "record")):
            c.ok(*call, 3, "a", "b", "c")
            self.assertNoErrors(c.pipeline([("MULTI",), (*call, 3, "a", "b", "c"), ("EXEC",)])[-1])
        self.assertEqual(self.c("LLEN", "a"), 12)

    def test_unused_keys_need_permission(self):
        self.c.ok("ACL", "SETUSER", "ann", "on", ">secret", "+@all", "~a", "~b", "~c")
        self.addCleanup(self.c.ok, "ACL", "DELUSER", "ann")
        ann = self.client(user="ann", password="secret")
        self.assertEqual(ann("EVAL", RECORD, 3, "a", "b", "c", "x"), [[b"b", b"c"], [b"a", b"b", b"c"], [b"x"]])
        self.assertError(ann("EVAL", RECORD, 3, "a", "b", "f"), "NOPERM")
        self.c.ok("ACL", "SETUSER", "ann", "-lrange")
        self.assertError(ann("EVAL", RECORD, 3, "a", "b", "c"), "ERR The user executing the script")

    def test_slow_log_and_monitor_show_the_original_call(self):
        self.configure(self.proxy, "slowlog-log-slower-than", 0)
        monitor = self.client()
        monitor.ok("MONITOR")
        for database, key in ((0, "a"), (0, "app:1:x"), (1, "a")):
            call = [word.encode() for word in ("evalsha", sha1(SCATTERED), "5", "b", key, "c", key, "7", "x")]
            self.assertNoErrors(self.c.pipeline([("SELECT", database), ("SCRIPT", "LOAD", SCATTERED), ("SLOWLOG", "RESET"), call]))
            self.assertIn(call, [entry[3] for entry in self.c.ok("SLOWLOG", "GET")])
            self.assertNoErrors(self.c.pipeline([("MULTI",), call, ("EXEC",)]))
            for _ in range(2):
                line = wait_until(lambda: b"evalsha" in (line := monitor.read()) and line, 10, "the call")
                self.assertTrue(line.endswith(b" ".join(b'"%s"' % word for word in call)), line)
