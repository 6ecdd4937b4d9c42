"""keyway.so, tested directly on the nodes. See docs/internals/module.md. In an ASan build, the module is instrumented."""

import binascii
import os
import random
import os
import re
import struct
import time
import unittest

import pytest

import command_calls
import harness
import module_steps
from command_comparison import specs_of
from harness import Cluster, ReplyError, Server, encode, slot_of, wait_until

pytestmark = [pytest.mark.core, pytest.mark.asan]

FAR_FUTURE_MS = 2**63 - 1
RESTRICTED_USER = ("ACL", "SETUSER", "restricted", "on", "nopass", "~*", "&*", "+@all", "-@admin", "-@dangerous")
CALL = "return redis.pcall(unpack(ARGV))"
ENTER_AND_CALL = "redis.call('KW.ENTER') " + CALL


def is_redis_7_0():
    return harness.server_release() == "redis-7.0"


def queuing_error():
    return r"^ERR unknown command 'KW\.LOCKED:\d+'" if is_redis_7_0() else "^ERR wrong number of arguments for 'kw.locked.multi'"


def lock_hash(key):
    return "keyway:{%s}locks" % re.search(r"\{(.+?)\}", key)[1]


def engine(client, *command):
    """Runs a command regardless of locks: in a script without keys, after KW.ENTER."""
    return client("EVAL", ENTER_AND_CALL, 0, *command)


def lock(client, key):
    assert engine(client, "HSET", lock_hash(key), key, "owner") == 1


def unlock(client, key):
    assert engine(client, "HDEL", lock_hash(key), key) == 1


def rejection_number(reply):
    """Returns the sequence number of a rejection, or None for any other reply."""
    match = isinstance(reply, ReplyError) and re.match(r"LOCKED (\d+) |ERR unknown command 'KW\.LOCKED:(\d+)'", reply.text)
    return int(match[1] or match[2]) if match else None


def after(key, seen):
    return "KW.AFTER:%d:%d" % (slot_of(key), seen)


class ModuleTest(unittest.TestCase):
    """Provides a cluster without a proxy. Keys a and b share a slot, and `other` is in another slot of the same node."""

    PRIMARIES = 2
    REPLICAS = 0
    CONFIG = {}

    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(cls.PRIMARIES, cls.REPLICAS, node_timeout=15000, config=cls.CONFIG, module="instrumented")
        cls.a, cls.b = cls.cluster.key(0, "a"), cls.cluster.key(0, "b")
        cls.other = cls.cluster.key(0, "other", n=1)
        cls.slot = slot_of(cls.a)

    def setUp(self):
        self.node = self.cluster.primary_of(0)
        self.admin = self.connect(user=None)
        self.assertEqual(engine(self.admin, "FLUSHALL"), b"OK")
        self.c = self.connect()

    def connect(self, node=None, user="restricted"):
        client = (node or self.node).client()
        self.addCleanup(client.close)
        if user:
            client.ok(*RESTRICTED_USER)
            client.ok("AUTH", user, "")
        return client

    def configure(self, name, value):
        self.addCleanup(self.node, "CONFIG", "SET", *self.node("CONFIG", "GET", name))
        self.node("CONFIG", "SET", name, value)

    def enter(self, *arguments):
        return self.c("EVAL_RO", CALL, 0, "KW.ENTER", *arguments)

    def assertRejected(self, reply):
        self.assertIsNotNone(rejection_number(reply), reply)
        return rejection_number(reply)

    def assertError(self, reply, pattern="."):
        self.assertIsInstance(reply, ReplyError)
        self.assertRegex(reply.text, pattern)

    def assertEnforces(self, node, locked, free):
        """Checks that `locked` is rejected immediately, and that `free` is accepted once the lock hash is checked."""
        client = self.connect(node)
        self.assertRejected(client("SET", locked, "overwritten"))
        wait_until(lambda: client("SET", free, 1) == b"OK")
        self.assertIn(slot_of(locked), client("KW.SLOTS", 0))


class Filter(ModuleTest):
    def test_only_locked_keys_are_rejected(self):
        self.c.ok("SET", self.a, "before")
        lock(self.c, self.a)
        many = [self.b] * 100
        for command in (("GET", self.a), ("set", self.a, 1), ("MGET", *many, self.a), ("RENAME", self.b, self.a),
                        ("ZUNIONSTORE", self.b, 1, self.a), ("OBJECT", "ENCODING", self.a), ("BLPOP", self.a, 0),
                        ("XREAD", "STREAMS", self.a, 0)):  # fmt: skip
            self.assertRejected(self.c(*command))
        for command in (("SET", self.b, self.a), ("MGET", *many), ("GET", self.other), ("WATCH", self.a), ("SPUBLISH", self.a, 1)):
            self.c.ok(*command)
        unlock(self.c, self.a)
        self.assertEqual(self.c("GET", self.a), b"before")

    def test_rejections_are_numbered(self):
        lock(self.c, self.a)
        reply = self.c("GET", self.a)
        self.assertError(reply, "^ERR unknown command" if is_redis_7_0() else "^LOCKED ")
        self.assertEqual(self.assertRejected(self.c("GET", self.a)), rejection_number(reply) + 1)

    def test_a_user_without_module_commands_sees_the_rejection(self):
        self.admin.ok("ACL", "SETUSER", "reader", "on", "nopass", "~*", "+get")
        lock(self.c, self.a)
        self.assertRejected(self.connect(user="reader")("GET", self.a))

    def test_slots_match_the_server(self):
        generator = random.Random(harness.SEED)
        tags = ["%x" % generator.getrandbits(generator.randrange(1, 200)) + "\xe9{" for _ in range(100)]
        tags = {slot_of("{%s}" % tag): tag for tag in tags if slot_of("{%s}" % tag) < self.cluster.shard_slot(1)}
        for tag in tags.values():
            engine(self.c, "HSET", "keyway:{%s}locks" % tag, tag, 1)
            self.assertRejected(self.c("GET", tag))
        self.assertEqual(self.c("KW.SLOTS", 0), sorted(tags))

    def test_records_are_locked_with_their_slot(self):
        record = lock_hash(self.a).replace("locks", "record")
        self.c.ok("SET", record, 1)
        lock(self.c, self.a)
        self.assertRejected(self.c("GET", record))
        self.assertRejected(self.c("DEL", lock_hash(self.a)))
        self.c.ok("GET", lock_hash(self.other))

    def test_scripts_sort_and_migrate_need_the_whole_slot(self):
        self.admin.ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=l\nredis.register_function('f', function() return 1 end)")
        sha = self.c.ok("SCRIPT", "LOAD", "return 1")
        lock(self.c, self.a)
        scripts = (("EVAL", "return 1"), ("EVAL_RO", "return 1"), ("EVALSHA", sha), ("evalsha_ro", sha), ("FCALL", "f"))
        for script in scripts:
            self.assertRejected(self.c(*script, 1, self.b))
            self.assertEqual(self.c(*script, 1, self.other), 1)
            self.assertEqual(self.c(*script, 0), 1)
        for command in (("FCALL_RO", "f", 1, self.b), ("SORT", self.b), ("SORT_RO", self.b),
                        ("MIGRATE", "127.0.0.1", 1, self.b, 0, 1), ("MIGRATE", "127.0.0.1", 1, "", 0, 1, "KEYS", self.b)):  # fmt: skip
            self.assertRejected(self.admin(*command))

    def test_a_transaction_record_stops_no_script(self):
        tag = next(tag for tag in ("{%04d}" % n for n in range(100)) if self.c("EXISTS", tag) == 0)  # as long as Keyway's own
        key, record = tag + "board", "keyway:%stxn:1" % tag
        for field in (record, "keyway:{parked}", "keyway:{parked}1"):
            engine(self.c, "HSET", lock_hash(key), field, "1")
        self.assertEqual(self.c("EVAL", CALL, 1, key, "INCR", key), 1)
        self.assertError(self.c("EVAL", CALL, 1, key, "DEL", record), "^LOCKED ")
        self.assertRejected(self.admin("MIGRATE", "127.0.0.1", 1, key, 0, 1))
        for locked in (tag + "other", "keyway:%schannels" % tag):
            lock(self.c, locked)
            self.assertRejected(self.c("EVAL_RO", CALL, 1, key, "GET", key))
            unlock(self.c, locked)
            self.assertEqual(self.c("EVAL_RO", CALL, 1, key, "GET", key), b"1")
        engine(self.c, "DEL", lock_hash(key))

    def test_keys_that_only_a_key_specification_describes(self):
        if self.admin("COMMAND", "INFO", "MSETEX") == [None]:
            self.skipTest("the server has no MSETEX")
        lock(self.c, self.a)
        self.assertRejected(self.c("MSETEX", 2, self.b, 1, self.a, 1))
        self.assertEqual(self.c("MSETEX", 1, self.b, self.a), 1)

    def test_no_option_hides_a_key(self):
        lock(self.c, self.a)
        specs = [spec for spec in specs_of(self.node).callable.values() if spec.keyed and spec.name != "watch"]
        calls = [call for spec in specs for call in command_calls.calls_of(spec) + command_calls.calls_with_options(spec)]
        calls += ["XREADGROUP CLAIM 1 GROUP streams streams STREAMS @0 @1 > >".split()] * any("CLAIM" in call for call in calls)
        commands = [[self.a if arg == key else self.b if arg.startswith("@") else arg for arg in call]
                    for call in calls for key in call if key.startswith("@")]  # fmt: skip
        reported = self.admin.pipeline([("COMMAND", "GETKEYS", *argv) for argv in commands])
        commands = [argv for argv, keys in zip(commands, reported) if argv[1] == "CLAIM" or isinstance(keys, list) and self.a.encode() in keys]
        self.assertGreater(len(commands), len(specs))
        self.assertEqual([argv for argv, reply in zip(commands, self.admin.pipeline(commands)) if not rejection_number(reply)], [])

    def test_unknown_keys_conflict_with_every_lock(self):
        """The server finds no key in this call, and its key specification is incomplete. Other invalid calls just fail."""
        unknown = ("MIGRATE", "127.0.0.1", 1, self.other, 0, 1, "KEYS", self.other)
        self.assertError(self.admin(*unknown), "^ERR When using MIGRATE KEYS")
        lock(self.c, self.a)
        self.assertRejected(self.admin(*unknown))
        self.assertError(self.c("ZUNION", 2, self.a), "^ERR syntax")
        self.assertError(self.c("XREAD", "STREAMS", self.a, self.b, 0), "^ERR Unbalanced")

    def test_calls_in_scripts_need_the_whole_slot_unless_they_enter(self):
        lock(self.c, self.a)
        for _ in range(2):
            entered, plain = self.c.pipeline([("EVAL", script, 0, "SET", self.b, 1) for script in (ENTER_AND_CALL, CALL)])
            self.assertEqual(entered, b"OK")
            self.assertError(plain, "^LOCKED ")
        self.assertEqual(self.c("EVAL", CALL, 0, "SET", self.other, 1), b"OK")
        self.assertError(self.c("EVAL", "redis.call('KW.ENTER') error('failed')", 0), "failed")
        self.assertRejected(self.c("GET", self.a))

    def test_a_rejected_command_aborts_its_transaction(self):
        lock(self.c, self.a)
        replies = self.c.pipeline([("MULTI",), ("SET", self.b, 1), ("SET", self.a, 1), ("EXEC",), ("GET", self.b)])
        self.assertError(replies[2], queuing_error())
        self.assertError(replies[3], "^EXECABORT")
        self.assertIsNone(replies[4])
        self.assertEqual(self.c.pipeline([("MULTI",), ("SET", self.b, 1), ("EXEC",)])[-1], [b"OK"])

    def test_exec_is_rejected_after_a_new_lock(self):
        if is_redis_7_0():
            self.c.ok("WATCH", lock_hash(self.a))  # the filter cannot identify clients
        self.c.pipeline([("MULTI",), ("PING",), ("SET", self.a, 1)])
        lock(self.admin, self.a)
        reply = self.c("EXEC")
        if is_redis_7_0():
            self.assertIsNone(reply)
        else:
            self.assertError(reply, "^EXECABORT.*wrong number of arguments")
            self.assertRejected(self.c(after(self.a, 0), "GET", self.b))
        unlock(self.admin, self.a)
        self.assertIsNone(self.c("GET", self.a))

    def test_exec_ignores_released_locks_and_other_slots(self):
        self.c.pipeline([("MULTI",), ("SET", self.a, 1)])
        lock(self.admin, self.a)
        unlock(self.admin, self.a)
        lock(self.admin, self.other)
        self.assertEqual(self.c("EXEC"), [b"OK"])

    def test_exec_of_a_flush_or_after_a_nested_multi(self):
        if is_redis_7_0():
            self.skipTest("the filter cannot identify clients")
        for queued in ([("FLUSHALL",)], [("SET", self.a, 1), ("MULTI",)]):
            self.admin.pipeline([("MULTI",), *queued])
            lock(self.c, self.a)
            self.assertError(self.admin("EXEC"), "^EXECABORT")
            unlock(self.c, self.a)

    def test_flush(self):
        lock(self.c, self.a)
        for command in (("FLUSHALL",), ("flushdb", "ASYNC"), ("EVAL", CALL, 0, "FLUSHALL")):
            self.assertRejected(self.admin(*command))
        unlock(self.c, self.a)
        self.admin.ok("FLUSHALL")

    def test_setslot(self):
        target = self.cluster.primary_of(1).id
        lock(self.c, self.a)
        self.assertRejected(self.admin("CLUSTER", "SETSLOT", self.slot, "migrating", target))
        self.admin.ok("CLUSTER", "SETSLOT", self.slot, "STABLE")
        self.admin.ok("CLUSTER", "SETSLOT", slot_of(self.other), "MIGRATING", target)
        self.admin.ok("CLUSTER", "SETSLOT", slot_of(self.other), "STABLE")
        self.assertRejected(self.admin("EVAL", CALL, 0, "CLUSTER", "SETSLOT", self.slot, "MIGRATING", target))

    def test_every_way_to_create_or_remove_a_lock_hash(self):
        name, spare = lock_hash(self.a), self.b + "spare"
        lock(self.c, self.a)
        dump = engine(self.c, "DUMP", name)
        for command in (("DEL", name), ("UNLINK", name), ("RENAME", name, spare), ("PEXPIRE", name, 1), ("SET", name, 1)):
            engine(self.c, *command)
            wait_until(lambda: self.c("GET", self.a) is None, what=command)
            self.assertEqual(self.c("KW.SLOTS", 0), [])
            self.assertEqual(engine(self.admin, "RESTORE", name, 0, dump, "REPLACE"), b"OK")
            self.assertEnforces(self.node, self.a, self.b)

    def test_a_lock_hash_with_an_expiry_time_locks_its_slot(self):
        lock(self.c, self.a)
        engine(self.c, "EXPIRE", lock_hash(self.a), 1000)
        self.assertRejected(self.c("GET", self.b))
        engine(self.c, "PERSIST", lock_hash(self.a))
        self.assertEnforces(self.node, self.a, self.b)

    def test_multi_during_a_busy_script_is_tracked(self):
        self.configure("busy-reply-threshold", 1)
        busy = self.connect()
        busy.cmd("EVAL", "redis.call('KW.ENTER') while true do end", 0)
        wait_until(lambda: isinstance(self.admin("PING"), ReplyError))
        self.assertError(self.c(after(self.a, 2**63), "GET", self.a), "^BUSY")
        self.c.ok("MULTI")
        self.admin.ok("SCRIPT", "KILL")
        self.assertError(busy.read(), "killed")
        lock(self.admin, self.a)
        self.assertError(self.c("GET", self.a), queuing_error())

    def test_cannot_be_loaded_or_unloaded_at_run_time(self):
        config = {"enable-module-command": "yes"}
        with Server(config=config, module="instrumented") as server, server.client() as client:
            self.assertIn(b"keyway", [entry[1] for entry in client("MODULE", "LIST")])
            self.assertError(client("MODULE", "UNLOAD", "keyway"))
            self.assertError(client("MODULE", "LOAD", os.path.abspath(harness.bin_path("keyway.so"))))
            server.restart(module=False)
            self.assertRaises(ReplyError, server, "MODULE", "LOAD", os.path.abspath(harness.bin_path("keyway.so")))
            self.assertIn("Cannot load into a running server", server.log_tail())


class BeforeLogin(ModuleTest):
    """The filter also sees the commands of a client that has not logged in."""

    def setUp(self):
        super().setUp()
        self.admin.ok("ACL", "SETUSER", "operator", "on", "nopass", "~*", "&*", "+@all")
        self.admin.ok("AUTH", "operator", "")
        flags = self.admin("ACL", "GETUSER", "default")[1]
        self.addCleanup(self.admin.ok, "ACL", "SETUSER", "default", "resetpass", *{b"on", b"off", b"nopass"} & set(flags))
        self.admin.ok("ACL", "SETUSER", "default", "off")
        self.stranger = harness.Client(self.node.port)
        self.addCleanup(self.stranger.close)
        wait_until(lambda: self.enter(2, 0, self.slot) == b"OK")

    def test_reserves_nothing(self):
        commands = [("FLUSHALL",), ("FLUSHDB",), ("CLUSTER", "SETSLOT", self.slot, "MIGRATING", "x"), ("MIGRATE", "h", 1, self.b, 0, 1)]
        for is_locked in (False, True):
            if is_locked:
                lock(self.c, self.a)
            for command in commands + [("MULTI",)] + commands:
                self.assertError(self.stranger(*command))
                self.assertEqual(self.enter(2, 0, self.slot), b"OK", command)

    def test_holds_no_messages(self):
        for action in (("IMPORTING", "x"), ("STABLE",)):
            self.assertError(self.stranger("CLUSTER", "SETSLOT", self.slot, *action), "^NOAUTH")
        self.assertEqual(self.c("SPUBLISH", self.a, "message"), 0)

    def test_neither_sees_locks_nor_delays_pipelines(self):
        if is_redis_7_0():
            self.skipTest("the filter cannot identify clients")
        lock(self.c, self.a)
        seen = self.assertRejected(self.c("GET", self.a))
        commands = [("GET", self.a), (after(self.a, 0), "GET", self.b), ("KW.LARGE:", "SET", self.a, 1), ("FLUSHALL",)]
        for command in commands + [("MULTI",)] + commands:
            self.assertError(self.stranger(*command), "^NOAUTH")
        self.assertError(self.stranger(after(self.a, 0), "EXEC"))
        self.assertIsNone(self.c(after(self.a, seen), "GET", self.b))
        self.assertEqual(self.assertRejected(self.c("GET", self.a)), seen + 1)

    def test_the_default_user_counts_once_it_has_logged_in(self):
        self.admin.ok("ACL", "SETUSER", "default", "on", ">secret")
        self.stranger.ok("AUTH", "secret")
        lock(self.c, self.a)
        seen = self.assertRejected(self.stranger("GET", self.a))
        self.assertEqual(self.assertRejected(self.stranger(after(self.a, seen - 1), "GET", self.b)), seen + 1)
        self.assertError(self.stranger.pipeline([("MULTI",), ("SET", self.b, 1), ("SET", self.a, 1), ("EXEC",)])[-1], "^EXECABORT")


class Names(ModuleTest):
    FAMILY = b"KW.NAMES:*\x00\x02\x01\x05rq:"  # {rq}:*

    def test_renames_keys_but_not_values(self):
        prefix = self.a + ":"
        self.c.ok("EVAL", CALL, 0, "KW.NAMES:=" + prefix, "MSET", "x", "y", "y", "x")
        self.assertEqual(self.c("MGET", prefix + "x", prefix + "y"), [b"y", b"x"])

    def test_a_renamed_key_is_subject_to_locks(self):
        lock(self.admin, self.a)
        self.assertError(self.c("EVAL", CALL, 0, "KW.NAMES:=" + self.a, "GET", ""), "LOCKED")

    def test_rejects_the_stored_name_of_a_family_key(self):
        self.assertError(self.c("EVAL", CALL, 0, self.FAMILY, "DEL", "other", "{rq}:x\r\n"), "^ERR the key {rq}:x   cannot be used")

    def test_each_call_follows_its_own_rule(self):
        other = self.FAMILY.replace(b"rq:", b"rr:")
        for rule, collides in ((self.FAMILY, True), (other, False), (self.FAMILY, True)):
            self.assertEqual("cannot be used" in str(self.c("EVAL", CALL, 0, rule, "EXISTS", "{rq}:x")), collides)

    def test_malformed_rules_and_commands(self):
        for length in range(len("KW.NAMES:"), len(self.FAMILY)):
            self.assertEqual(self.c("EVAL", CALL, 0, self.FAMILY[:length], "EXISTS", self.a), 0)
        for command in ((), ("NONSENSE", "x"), ("OBJECT",), ("GET",), ("ZUNION", 5, "x"), ("KW.NAMES:=", "GET", self.a)):
            self.assertError(self.c("EVAL", CALL, 0, "KW.NAMES:=x", *command))


class PipelineOrder(ModuleTest):
    def test_followers_of_a_rejected_command_are_rejected(self):
        lock(self.c, self.a)
        seen = self.assertRejected(self.c("GET", self.a))
        replies = self.c.pipeline([
            (after(self.a, seen), "SET", self.b, 1),
            ("SET", self.a, 1),
            (after(self.a, seen), "SET", self.b, 2),
            (after(self.a, seen + 1), "SET", self.b, 3),
            (after(self.other, seen), "SET", self.other, 1),
            ("GET", self.b),
        ])  # fmt: skip
        self.assertEqual([rejection_number(r) or r for r in replies], [b"OK", seen + 1, seen + 2, seen + 3, b"OK", b"1"])

    def reject_one(self):
        lock(self.c, self.a)
        seen = self.assertRejected(self.c("GET", self.a))
        unlock(self.c, self.a)
        return seen

    def test_reject_command_without_any_lock(self):
        seen = self.reject_one()
        self.assertEqual(self.assertRejected(self.c(after(self.a, seen - 1), "EVAL", "return 1", 0)), seen + 1)
        self.assertEqual(self.c(after(self.a, seen + 1), "EVAL", "return 1", 0), 1)

    def test_tagged_transactions(self):
        seen = self.reject_one()
        for tagged in (1, 2):
            commands = [(after(self.a, 0), "MULTI"), ("SET", self.a, 1), ("EXEC",), ("GET", self.a)]
            commands[tagged] = (after(self.a, seen - 1), *commands[tagged])
            replies = self.c.pipeline(commands)
            self.assertError(replies[2], "^EXECABORT")
            self.assertIsNone(replies[3])
        commands = [(after(self.a, seen + 2), *command) for command in (("MULTI",), ("INCR", self.a), ("EXEC",))]
        self.assertEqual(self.c.pipeline(commands)[-1], [1])

    def test_tagged_commands_are_routed_by_their_own_keys(self):
        tag, remote = "KW.AFTER:0:%d" % (2**64 - 1), self.cluster.key(1)
        commands = [("SET", self.a, 1), ("GET", remote), ("MGET", self.a, self.other), ("SET", self.other, 2),
                    ("MULTI",), ("GET", self.a), ("GET", self.other), ("EXEC",), ("MULTI",), ("GET", remote), ("EXEC",),
                    ("EVAL", "return redis.call('GET', KEYS[1])", 1, self.other), ("NOSUCH", 1), ("PING",)] * 20  # fmt: skip
        tagged = self.c.pipeline([(tag, *command) for command in commands])
        self.assertEqual([self.c("CLUSTER", "GETKEYSINSLOT", slot_of(key), 9) for key in (self.a, self.other)],
                         [[self.a.encode()], [self.other.encode()]])  # fmt: skip
        self.assertEqual(tagged, self.c.pipeline(commands))
        self.assertError(tagged[1], "^MOVED %d " % slot_of(remote))

    def test_tagged_commands_still_respect_locks_and_acls(self):
        lock(self.c, self.a)
        self.assertRejected(self.c(after(self.a, 2**63), "GET", self.a))
        self.assertError(self.c(after(self.a, 2**63), "KEYS", "*"), "^NOPERM")

    def test_malformed_tags_are_unknown_commands(self):
        for tag in ("", "1", "1:", ":1", "16384:0", "-1:0", "1:1x", "1:1:1", "1:%d" % 2**64):
            self.assertError(self.c("KW.AFTER:" + tag, "PING"), "^ERR unknown command 'KW.AFTER")
        self.assertError(self.c("KW.AFTER:1:1"), "^ERR unknown command 'KW.AFTER")


class PipelineOrderWithIoThreads(PipelineOrder):
    """I/O threads look up commands and slots before the filter runs."""

    CONFIG = {"io-threads": 2}

    @classmethod
    def setUpClass(cls):
        if is_redis_7_0():
            raise unittest.SkipTest("the I/O threads of Redis 7.0 do not look up commands")
        if harness.server_release() == "valkey-9.1":
            cls.CONFIG = {**cls.CONFIG, "io-threads-always-active": "yes"}
        super().setUpClass()


class Commands(ModuleTest):
    def block(self, *command):
        """Returns a new client that is blocked in the command."""
        client, before = self.connect(), self.blocked_clients()
        if is_redis_7_0():
            client.ok("KW.BLOCKING", *command)
        client.cmd(*command)
        wait_until(lambda: self.blocked_clients() > before)
        return client

    def blocked_clients(self):
        return int(self.node.info("clients")["blocked_clients"])

    def unblock(self, role, key):
        before = self.blocked_clients()
        module_steps.unblock(self.c, key, role)
        return before - self.blocked_clients()

    def call(self, *command, resp=2, name="KW.STEP"):
        return module_steps.run(self.c, module_steps.batch(self.a, encode(*command), resp=resp), name)[1]

    def tearDown(self):
        self.admin.ok("CLIENT", "KILL", "USER", "restricted")

    def test_unblock_sources(self):
        self.c.ok("XGROUP", "CREATE", self.b, "g", "$", "MKSTREAM")
        a, spare = self.a, self.a + "spare"
        commands = [("BLPOP", spare, a, 0), ("BRPOP", a, 0), ("BLMOVE", a, spare, "LEFT", "LEFT", 0), ("BRPOPLPUSH", a, a, 0),
                    ("BLMPOP", 0, 1, a, "LEFT"), ("BZPOPMIN", a, 0), ("BZPOPMAX", a, 0), ("BZMPOP", 0, 1, a, "MIN"),
                    ("XREAD", "BLOCK", 0, "STREAMS", a, "$")]  # fmt: skip
        clients = [self.block(*command) for command in commands]
        clients.append(self.block("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", self.b, ">"))
        lock(self.c, a)
        self.assertEqual(self.blocked_clients(), len(clients))
        self.assertEqual([self.unblock("SOURCE", key) for key in (self.other, a, a, self.b)], [0, len(commands), 0, 1])
        for client in clients:
            self.assertError(client.read(), "^UNBLOCKED client unblocked via CLIENT UNBLOCK")
            self.assertEqual(client("PING"), b"PONG")

    def test_unblock_destinations(self):
        movers = [self.block("BLMOVE", self.a, self.b, "LEFT", "LEFT", 0), self.block("BRPOPLPUSH", self.a, self.b, 0)]
        popper = self.block("BLPOP", self.a, self.b + "x", 0)
        self.assertEqual([self.unblock("SOURCE", self.b), self.unblock("DESTINATION", self.a)], [0, 0])
        self.assertEqual(self.unblock("DESTINATION", self.b + "x"), 0)
        self.assertEqual(self.unblock("DESTINATION", self.b), 2)
        self.c.ok("RPUSH", self.a, "job")
        for mover in movers:
            self.assertError(mover.read(), "^UNBLOCKED")
        self.assertEqual(popper.read(), [self.a.encode(), b"job"])

    def test_unblock_goes_oldest_first(self):
        clients = [self.block("BLPOP", self.a, 0) for _ in range(4)]
        for number, client in enumerate(clients):
            client.cmd("RPUSH", self.b, number)
        wait_until(lambda: self.admin("CLIENT", "LIST", "TYPE", "normal").count(b" qbuf=%d " % len(encode("RPUSH", self.b, 0))) == 4)
        self.assertEqual(self.unblock("SOURCE", self.a), 4)
        self.assertEqual([client.read_n(2)[1] for client in clients], [1, 2, 3, 4])

    def test_unblock_spares_clients_that_have_moved_on(self):
        served, gone = self.block("BLPOP", self.a, 0), self.block("BLPOP", self.a, 0)
        gone.close()
        self.c.ok("RPUSH", self.a, 1)
        served.read()
        wait_until(lambda: self.blocked_clients() == 0)
        if is_redis_7_0():
            served.ok("KW.BLOCKING")
        served.cmd("WAIT", 1, 0)
        wait_until(self.blocked_clients)
        self.assertEqual(self.unblock("SOURCE", self.a), 0)

    def test_a_declaration_survives_until_its_command_arrives(self):
        client = self.connect()
        client.ok("KW.BLOCKING", "BLPOP", self.a, 0)
        self.assertEqual(self.unblock("SOURCE", self.a), 0)
        client.cmd("BLPOP", self.a, 0)
        wait_until(self.blocked_clients)
        self.assertEqual(self.unblock("SOURCE", self.a), 1)

    def reserved_after(self, command, since_ms, slot):
        """Returns the status of KW.ENTER right after a command. Repeats both if the reservation may have expired."""

        def attempt():
            started = time.monotonic()
            replies = self.admin.pipeline([command, ("EVAL", CALL, 0, "KW.ENTER", since_ms, 0, slot)])
            return replies[1] if time.monotonic() - started < 0.09 else None

        return wait_until(attempt)

    def test_reservations(self):
        def statuses(*calls):
            script = "local r = {} for i, call in ipairs({%s}) do r[i] = redis.call('KW.ENTER', unpack(call)) end return r"
            return b" ".join(self.c.ok("EVAL_RO", script % ", ".join("{%s}" % call for call in calls), 0))

        wait_until(lambda: self.enter(2, 0, 1, 2, 3) == b"OK")
        self.assertEqual(statuses("50, 1000, 1, 2", "60, 0, 3, 2", "60, 0, 3", "40, 0, 1", "60, 0", ""), b"OK RESERVED OK OK OK OK")
        # A younger request does not displace the reservation, and an older one does.
        self.assertEqual(statuses("50, 1000, 1", "60, 1000, 1", "55, 0, 1", "40, 1000, 1", "50, 0, 1"), b"OK RESERVED RESERVED OK RESERVED")
        self.assertEqual(statuses("0, 0, 1", "40, 0, 1", "60, 0, 1"), b"OK OK OK")

    def test_reserve_is_capped(self):
        self.assertEqual(self.reserved_after(("KW.RESERVE", 7, 50, 10**9), 51, 7), b"RESERVED")
        wait_until(lambda: self.enter(51, 0, 7) == b"OK")

    def test_administrative_commands_reserve(self):
        wait_until(lambda: self.enter(2, 0, 9) == b"OK")
        self.assertEqual(self.reserved_after(("FLUSHALL",), 2, 9), b"OK")  # it has not had to wait
        lock(self.c, self.a)
        for command in (("FLUSHALL",), ("CLUSTER", "SETSLOT", self.slot, "MIGRATING", "x"), ("MIGRATE", "h", 1, self.b, 0, 1)):
            wait_until(lambda: self.enter(2, 0, self.slot) == b"OK")
            if is_redis_7_0():
                command = ("EVAL", CALL, 0, *command)  # it does not check the login of a rejected command
            self.assertEqual(self.reserved_after(command, 2, self.slot), b"RESERVED")
        self.assertEqual(self.enter(2, 0, 9), b"OK")

    def test_enter_waits_for_postponed_commands(self):
        writer = self.connect()
        self.addCleanup(self.node, "CLIENT", "UNPAUSE")
        self.admin.ok("CLIENT", "PAUSE", 600000, "WRITE")
        writer.cmd("SET", self.a, "postponed")
        wait_until(self.blocked_clients)
        self.assertEqual(self.enter(), b"PAUSED")
        self.assertEqual(self.call("SPUBLISH", self.a, 1, name="KW.STEP_RO"), b":0\r\n")
        self.assertEqual(module_steps.run(self.c, module_steps.request("lock", keys=[self.a]), "KW.STEP_RO"), [b"PAUSED"])
        read = ("EVAL", "return {redis.call('KW.ENTER'), redis.call('GET', ARGV[1])}", 0, self.a)
        self.assertEqual(self.admin.pipeline([("CLIENT", "UNPAUSE"), read])[1], [b"PAUSED", None])
        self.assertEqual(wait_until(lambda: (reply := self.c(*read))[0] == b"OK" and reply), [b"OK", b"postponed"])

    def test_enter_reports_eviction(self):
        wait_until(lambda: self.enter() == b"OK")
        self.configure("maxmemory-policy", "allkeys-lru")
        self.assertEqual(self.enter(), b"OK")
        self.configure("maxmemory", 1 << 40)
        self.assertEqual(self.enter(), b"OK")
        self.configure("maxmemory", 1)
        for policy, status in (("allkeys-lru", b"OK"), ("allkeys-lfu", b"OK"), ("volatile-lru", b"OK"), ("allkeys-random", b"EVICTING")):
            self.configure("maxmemory-policy", policy)
            self.assertEqual(self.enter(), status)

    def test_slots(self):
        self.assertEqual(self.c("KW.SLOTS", 0), [])
        lock(self.c, self.a)
        wait_until(lambda: self.c("KW.SLOTS", 300) == [self.slot])
        lock(self.c, self.b)
        unlock(self.c, self.a)
        script = "redis.call('KW.ENTER') local old = redis.call('KW.SLOTS', 300) redis.call('DEL', ARGV[1]) "
        script += "redis.call('HSET', ARGV[1], 'k', 1) return {old, redis.call('KW.SLOTS', 300), redis.call('KW.SLOTS', 0)}"
        self.assertEqual(self.c("EVAL", script, 0, lock_hash(self.a)), [[self.slot], [], [self.slot]])

    def test_slots_lists_at_most_1000(self):
        tags = [tag for tag in map(str, range(3000)) if binascii.crc_hqx(tag.encode(), 0) % harness.SLOTS < self.cluster.shard_slot(1)]
        script = "redis.call('KW.ENTER') for _, tag in ipairs(ARGV) do redis.call('HSET', 'keyway:{' .. tag .. '}locks', 'k', 1) end"
        self.c.ok("EVAL", script, 0, *tags)
        self.assertEqual(len(self.c("KW.SLOTS", 0)), 1000)

    def test_purge_finds_inherited_locks(self):
        """A lock that no step of this process has set can hide behind another holder, but not in the requested slot."""
        keys = own, inherited, seen, hidden = [self.cluster.key(0, "purged", n) for n in range(40, 44)]

        def step(name, owner=module_steps.OWNER, **fields):
            words = module_steps.request(name, **fields)
            self.assertEqual(module_steps.run(self.c, [name, owner, *words[2:]]), [b"OK"])

        def locked(names):
            return [key for key in names if self.c("EVAL", module_steps.ENTER_AND_CALL, 0, "HEXISTS", harness.lock_hash(key), key)]

        wait_until(lambda: self.enter() == b"OK")
        step("lock", keys=[own])
        for key in (inherited, seen, hidden):
            self.c.ok("EVAL", module_steps.ENTER_AND_CALL, 0, "HSET", harness.lock_hash(key), key, module_steps.OWNER)
        foreign = [key + "foreign" for key in (own, seen, hidden)]
        step("lock", "other", keys=foreign)
        step("purge", slots=[slot_of(seen)])
        self.assertEqual(locked([own, inherited, seen]), [])
        step("purge")  # as keyway-cli sends it
        self.assertEqual(locked(keys + foreign), foreign)

    def test_suspending_an_expiration_is_invisible(self):
        self.configure("notify-keyspace-events", "KA")
        self.c.ok("SET", self.a, 1, "EX", 50)
        expiry, observer = self.c("PEXPIRETIME", self.a), self.connect()
        observer.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("GET", self.a), ("WATCH", self.a), ("PSUBSCRIBE", "*")])
        for step in (module_steps.request("lock", keys=[self.a]), module_steps.hop(self.a, encode("GET", self.a))):
            self.assertEqual(module_steps.run(self.c, step), [b"OK"])
        self.assertEqual(module_steps.run(self.c, module_steps.batch(self.a, encode("PTTL", self.a)))[1], b":-1\r\n")
        self.assertEqual(module_steps.run(self.c, module_steps.request("release", slots=[self.slot])), [b"OK"])
        self.assertEqual(self.c("PEXPIRETIME", self.a), expiry)
        self.assertEqual(observer.pipeline([("MULTI",), ("EXEC",)]), [b"OK", []])

    def test_restoring_an_expiry_in_the_past_and_of_a_missing_key(self):
        self.c.ok("SET", self.a, 1)
        for key in (self.a, self.b):
            module_steps.release_with_expiry(self.c, key, 1)
        self.assertEqual(self.c("EXISTS", self.a, self.b), 0)

    def test_call_returns_the_raw_reply(self):
        self.c.ok("ZADD", self.a, 1.5, "m")
        self.c.ok("HSET", self.b, "f", b"\0\r\n")
        for resp in (2, 3):
            plain = self.connect()
            plain.ok("HELLO", resp)
            for command in (("ZSCORE", self.a, "m"), ("HGETALL", self.b), ("HMGET", self.b, "x", "f"), ("GET", self.a), ("PING",)):
                plain(*command)
                for name in ("KW.STEP", "KW.STEP_RO"):
                    self.assertEqual(self.call(*command, resp=resp, name=name), plain.raw)

    def test_call_with_many_arguments_and_slots(self):
        keys = [self.other, self.cluster.key(0, n=2), self.b]
        module_steps.run(self.c, module_steps.batch(self.a, *[encode("RPUSH", key, *range(20000)) for key in keys]))
        self.assertEqual([self.c("LLEN", key) for key in keys], [20000] * 3)

    def test_call_restrictions(self):
        for command in (("KEYS", "*"), ("MULTI",), ("EVAL", "return 1", 0), ("SUBSCRIBE", "c"), ("GET",), ("NOSUCH",), ("PING\0",),
                        ("GET", self.cluster.key(1)), ("KW.SLOTS", 0), ("kw.step", ""), ("OBJECT|ENCODING", self.a)):  # fmt: skip
            self.assertRegex(self.call(*command), rb"^-[A-Z]+ [^\r]*\r\n", command)
        self.assertRegex(self.call("MGET", self.a, self.other), b"^-CROSSSLOT ")
        self.assertRegex(self.call("SET", self.a, 1, name="KW.STEP_RO"), b"^-ERR ")
        write = module_steps.pack(*module_steps.batch(self.a, encode("SET", self.a, 1)))
        for name in ("KW.STEP", "KW.HOP"):
            self.assertError(self.c("EVAL_RO", CALL, 0, name, write), "read-only")
        self.assertError(module_steps.run(self.c, module_steps.request("lock", keys=[self.a]), "KW.STEP_RO"), "cannot update its locks")
        self.assertError(self.c("EVAL", CALL, 0, "KW.CALL", self.a), "only the filter")
        self.assertIsNone(self.c("GET", self.a))
        self.assertIn(self.call("BLPOP", self.a, 0)[:2], (b"*-", b"-E"))
        self.assertEqual(self.call("XREAD", "BLOCK", 0, "STREAMS", self.a, "$"), b"*-1\r\n")

    def test_call_checks_key_permissions(self):
        self.admin.ok("ACL", "SETUSER", "narrow", "on", "nopass", "~" + self.a, "+@all")
        self.c = self.connect(user="narrow")
        self.assertEqual(self.call("SET", self.a, 1), b"+OK\r\n")
        self.assertRegex(self.call("SET", self.b, 1), b"^-(NOPERM|ERR acl)")

    def test_call_ignores_maxmemory(self):
        self.configure("maxmemory", 1)
        self.assertError(self.c("SET", self.a, 1), "^OOM")
        self.assertEqual(self.call("SET", self.a, 1), b"+OK\r\n")

    def test_the_documented_rule_denies_every_command_that_affects_locks(self):
        with open(os.path.join(harness.REPO, "docs/deploy/module.md")) as page:
            rules = re.search(r"^ACL SETUSER reports (.*)", page.read(), re.M)[1].encode().split()
        self.admin.ok("ACL", "SETUSER", "reports", *rules)
        names = {info[0] for info in self.admin("COMMAND") if info[0].startswith(b"kw.")}
        harmless = {b"kw.slots", b"kw.locked", b"kw.unleased", b"kw.managed", b"kw.collision", b"kw.call", b"kw.call_ro", b"kw.families", b"kw.hides"}
        harmless |= {b"kw.keys", b"kw.scan", b"kw.dbsize", b"kw.randomkey"}  # they need the permission for the original
        harmless |= {b"kw.bundle", b"kw.created", b"kw.late", b"kw.newkeys", b"kw.mark", b"kw.userlink", b"kw.endmark", b"kw.applied", b"kw.arrived", b"kw.await"}
        harmless |= {b"kw.delivered", b"kw.publish", b"kw.age", b"kw.queued", b"kw.probe", b"kw.probe_ro", b"kw.libraries"}
        harmless |= {b"kw.locked.multi", b"kw.locked.no-lease", b"kw.locked.default", *(name for name in names if name.startswith(b"kw.version."))}
        self.assertEqual({name for name in names if b"-" + name not in rules}, harmless)

    def test_malformed_arguments(self):
        self.c.ok("SET", self.a, 1)
        valid = [("KW.ENTER", 1, 0, 5), ("KW.SLOTS", 0), ("KW.RESERVE", 5, 1, 0), ("KW.QUEUE", "PEEK", 1, self.a)]
        for command in valid:
            prefix = () if command[0] in ("KW.RESERVE", "KW.QUEUE") else ("EVAL", CALL, 0)
            self.c.ok(*prefix, *command)
            if prefix and command[0] != "KW.SLOTS":
                self.assertError(self.c(*command), "only be called from a script")
            for length in range(1, len(command)):
                if command[0] != "KW.ENTER" or length == 2:
                    self.assertError(self.c(*prefix, *command[:length]), "(?i)wrong number")
            self.assertError(self.c(*prefix, *command, "extra"))
            for position in (i for i in range(1, len(command)) if command[i] != self.a):
                for bad in ("", "x", "-2", "1.5", " 1", "1\0", 2**63, 2**64):
                    self.assertError(self.c(*prefix, *command[:position], bad, *command[position + 1 :]), "^ERR ")
        self.assertError(self.enter(1, 0, 16384), "out of range")
        self.assertError(self.c("KW.RESERVE", 16384, 1, 1), "out of range")
        for declared in ((), ("",), ("BLPOP",), ("NOSUCH", 1), ("BLMPOP", 0, 9, self.a, "LEFT"), ("XREAD", "BLOCK", 0, "STREAMS")):
            self.assertEqual(self.c("KW.BLOCKING", *declared), b"OK")

    def test_malformed_steps(self):
        batch, hop = module_steps.batch(self.a, encode("INCR", self.a)), module_steps.hop(self.a, encode("INCR", self.a))
        broken = [step[:length] for step in (batch, hop) for length in range(len(step))] + [batch + ["extra"], hop + ["extra"]]
        for step, positions in ((batch, (0, 3, 4, 5, 6, 7, 8, 9, 10)), (hop, (9, 12, 13, 15, 19))):
            broken += [[*step[:at], bad, *step[at + 1 :]] for at in positions for bad in ("", "x" * 200, "-1", 2**63, 2**64)]
        broken += [[batch[0], name, *batch[2:]] for name in ("", "a b", "x" * 81)] + [[*batch[:2], "unknown ", *batch[3:]]]
        for bad in broken:
            self.assertError(module_steps.run(self.c, bad), "invalid step")
        self.assertEqual(module_steps.run(self.c, batch), [b"OK", b":1\r\n"])

    def test_malformed_journals(self):
        def entry(reply):
            return struct.pack("<4I", 4, 1, 0, len(reply)) + reply

        module_steps.run(self.c, module_steps.request("lock", keys=[self.a]))
        segments = [entry(b":1\r\n")[:length] for length in range(1, 20)]
        segments += map(entry, (b"", b"*2\r\n:1\r\n", b"$9\r\nx\r\n", b"?\r\n", b"*1\r\n" * 1000 + b":1\r\n", b"%%%d\r\n" % 2**62))
        for segment in segments:
            self.assertError(module_steps.run(self.c, module_steps.hop(self.a, encode("INCR", self.a), segments=[segment])), "invalid step")
        self.assertIsNone(engine(self.c, "GET", self.a))

    def test_malformed_frames(self):
        frame = encode("SET", self.a, "value")
        frames = [frame[:length] for length in range(1, len(frame))] + [frame + b"x", frame + frame, b"*0\r\n", b"*-1\r\n"]
        frames += [b"*%d\r\n$1\r\nx\r\n" % 2**30, b"*1\r\n$%d\r\nx\r\n" % (2**64 - 1), b"*1\r\n$-1\r\n\r\n", b"*1\r\n:1234\r\n"]
        self.assertEqual(module_steps.run(self.c, module_steps.batch(self.a, *frames))[1:], [b"-ERR invalid frame\r\n"] * len(frames))

    def forwarded(self, *flags):
        """Returns a request with which a script makes the rest of its own calls those of a hop."""
        program = [1024, "", "s", 1, "", 2, "digest", "", 0, "", "", 0]
        return module_steps.pack(*module_steps.request("forwarded", *program, flags=flags, home=self.slot))

    def test_the_calls_of_a_hop_check_permissions(self):
        self.admin.ok("ACL", "SETUSER", "narrow", "on", "nopass", "~" + self.a, "~keyway:*", "+@all", "-incr")
        script = "redis.call('KW.HOP', ARGV[1]) return {redis.pcall(unpack(ARGV, 2))}"
        for command, is_allowed in ((("SET", self.a, 1), True), (("INCR", self.a), False), (("SET", self.b, 1), False),
                                    (("MSET", self.a, 1, self.other, 1), False), (("RENAME", self.a, self.other), False)):  # fmt: skip
            reply = self.connect(user="narrow")("EVAL", script, 0, self.forwarded(), *command)[0]
            self.assertEqual(not isinstance(reply, ReplyError), is_allowed, command)
        self.assertEqual([self.admin("GET", key) for key in (self.a, self.b, self.other)], [b"1", None, None])

    def test_the_calls_of_a_hop_respect_locks(self):
        script = "redis.call('KW.HOP', ARGV[1]) return {redis.pcall(unpack(ARGV, 2))}"

        def call(*command):
            return self.c("EVAL", script, 0, self.forwarded("limits_memory"), *command)[0]

        self.assertEqual(call("SET", self.a, 1), b"OK")
        self.assertError(call("HSET", harness.lock_hash(self.a), "x", 1), "KWSTOP")
        self.assertEqual(self.admin("KEYS", "keyway:{*}locks"), [])
        self.admin.ok("EVAL", module_steps.ENTER_AND_CALL, 0, "HSET", harness.lock_hash(self.a), self.a, "other")
        self.assertError(call("SET", self.a, 2), "KWSTOP")

    def test_a_hop_ends_with_its_script(self):
        """A script that is killed never resumes its hop. Other clients can connect and stop it in the meantime."""
        self.configure("busy-reply-threshold", 10)
        busy = self.connect()
        busy.cmd("EVAL", "redis.call('KW.HOP', ARGV[1]) while true do redis.call('GET', ARGV[2]) end", 0, self.forwarded(), self.a)
        busy.cmd("GET", self.a)
        wait_until(lambda: isinstance(self.c("PING"), ReplyError))
        self.assertError(self.c("SET", self.a, 1), "^BUSY")
        self.admin.ok("SCRIPT", "KILL")
        self.assertError(busy.read(), "killed")
        self.assertIsNone(busy.read())
        self.assertEqual(self.c("EVAL", CALL, 0, "KW.ENTER"), b"OK")


@pytest.mark.ci
class Replication(ModuleTest):
    PRIMARIES = 1
    REPLICAS = 1

    def setUp(self):
        super().setUp()
        self.replica = next(node for node in self.cluster.nodes if node is not self.node)

    def synchronize(self):
        wait_until(lambda: harness.replicas_online([self.node]) == 1, 30)

    def promote(self):
        self.synchronize()
        self.replica("CLUSTER", "FAILOVER", "TAKEOVER")
        self.cluster.wait_promoted(0, self.node)
        self.node, self.replica = self.replica, self.node
        self.cluster.wait_ok()
        self.c = self.connect()

    def test_a_replica_gets_the_stored_names(self):
        """The server replicates SPOP and EXPIRE as other commands, which it builds from the renamed arguments."""
        calls = (("MSET", "x", 1, "y", 2), ("RENAME", "y", "z"), ("SADD", "s", "m"), ("SPOP", "s"), ("EXPIRE", "x", 1000), ("INCR", "z"))
        self.synchronize()
        for call in calls:
            self.c.ok("EVAL", CALL, 0, "KW.NAMES:=" + self.a, *call)
        self.assertEqual(self.c("WAIT", 1, 30000), 1)
        reader = self.connect(self.replica)
        reader.ok("READONLY")
        self.assertEqual(sorted(self.replica("KEYS", "*")), [(self.a + name).encode() for name in "xz"])
        self.assertEqual(reader("MGET", self.a + "x", self.a + "z"), [b"1", b"3"])
        self.assertGreater(reader("TTL", self.a + "x"), 0)

    def test_a_replica_applies_everything_and_enforces_once_promoted(self):
        self.c.ok("SET", self.b, 1, "EX", 50)
        module_steps.run(self.c, module_steps.batch(self.a, encode("SADD", self.a, 1, 2), encode("SPOP", self.a)))
        module_steps.release_with_expiry(self.c, self.a, FAR_FUTURE_MS)
        module_steps.run(self.c, module_steps.request("lock", keys=[self.a]))
        self.assertEqual(module_steps.run(self.c, module_steps.hop(self.a, encode("GET", self.b))), [b"OK"])
        self.synchronize()
        reader = self.connect(self.replica)
        reader.ok("READONLY")
        self.assertEqual(reader("SMEMBERS", self.a), engine(self.c, "SMEMBERS", self.a))
        self.assertEqual([reader("PEXPIRETIME", key) for key in (self.a, self.b)], [FAR_FUTURE_MS, -1])
        self.assertEqual(module_steps.run(reader, module_steps.batch(self.a, encode("GET", self.b)), "KW.STEP_RO")[1], b"$1\r\n1\r\n")
        self.assertEqual(reader("KW.SLOTS", 0), [])
        self.promote()
        self.assertEnforces(self.node, self.b, self.b + "free")

    def test_full_resynchronization(self):
        for mode in ("swapdb", "disabled"):
            self.replica("CONFIG", "SET", "repl-diskless-load", mode)
            engine(self.connect(user=None), "FLUSHALL")
            lock(self.c, self.other)
            self.synchronize()
            full_syncs = int(self.node.info("stats")["sync_full"])
            # The replica misses both the release of one lock and the creation of the other.
            self.connect(user=None).pipeline([
                ("CLIENT", "KILL", "TYPE", "replica"),
                ("DEBUG", "CHANGE-REPL-ID"),
                ("EVAL", ENTER_AND_CALL, 0, "DEL", lock_hash(self.other)),
                ("EVAL", ENTER_AND_CALL, 0, "HSET", lock_hash(self.a), self.a, 1),
            ])  # fmt: skip
            wait_until(lambda: int(self.node.info("stats")["sync_full"]) > full_syncs)
            self.promote()
            self.assertEnforces(self.node, self.a, self.b)
            self.assertEqual(self.c("KW.SLOTS", 0), [self.slot])


class Restart(unittest.TestCase):
    def check(self, config, save):
        with Server(config=config, module="instrumented") as server:
            with server.client() as client:
                module_steps.run(client, module_steps.batch("{t}a", encode("SET", "{t}a", "written")))
                module_steps.release_with_expiry(client, "{t}a", FAR_FUTURE_MS)
                module_steps.run(client, module_steps.request("lock", keys=["{t}a"]))
                lock(client, "{u}a")
                unlock(client, "{u}a")
                client.ok(*save)
            with server.restart().client() as client:
                self.assertIsNotNone(rejection_number(client("GET", "{t}a")))
                self.assertEqual([client("GET", "{t}b"), client("KW.SLOTS", 0)], [None, [slot_of("t")]])
            # The data files do not depend on the module.
            with server.restart(module=False).client() as client:
                self.assertEqual([client("GET", "{t}a"), client("PEXPIRETIME", "{t}a")], [b"written", FAR_FUTURE_MS])

    def test_snapshot(self):
        self.check({}, ["SAVE"])

    def test_append_only_file(self):
        self.check({"appendonly": "yes", "appendfsync": "always"}, ["PING"])


class AtomicMigration(ModuleTest):
    """The import stream passes through the target's filter. A rejection there would silently lose a write."""

    REPLICAS = 1

    @classmethod
    def setUpClass(cls):
        product, release = harness.server_release().split("-")
        cls.is_valkey = product == "valkey"
        if tuple(map(int, release.split("."))) < ((9, 0) if cls.is_valkey else (8, 4)):
            raise unittest.SkipTest("the server has no atomic slot migration")
        super().setUpClass()

    def start_migration(self, source, target, keys):
        """Migrates the slots of the keys. Returns once the source has begun a snapshot that takes several seconds."""
        source("CONFIG", "SET", "rdb-key-save-delay", 100000)
        for number in range(30):
            source("SET", keys[0] + str(number), "x" * 20000)
        ranges = sorted(slot_of(key) for key in keys * 2)
        forks = int(source.info("stats")["total_forks"])
        if self.is_valkey:
            source("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *ranges, "NODE", target.id)
        else:
            target("CLUSTER", "MIGRATION", "IMPORT", *ranges)
        wait_until(lambda: int(source.info("stats")["total_forks"]) > forks)

    def test_a_canceled_import_does_not_exempt_its_slot(self):
        source, target = self.node, self.cluster.primary_of(1)
        key = self.cluster.key(0, n=4)
        lock(self.c, key)
        self.start_migration(source, target, [key])
        self.assertEqual(target("KW.SLOTS", 0), [])
        if self.is_valkey:
            source("CLUSTER", "CANCELSLOTMIGRATIONS")
            wait_until(lambda: b"failed" in target("CLUSTER", "GETSLOTMIGRATIONS")[0])
        else:
            for node in (target, source):
                node("CLUSTER", "MIGRATION", "CANCEL", "ALL")
        self.assertRejected(self.c("GET", key))
        unlock(self.c, key)
        # The servers reject SETSLOT until they have cleaned up.
        wait_until(lambda: self.cluster.migrate_slot(slot_of(key), target), 30)
        lock(self.connect(target), key)
        self.assertEnforces(target, key, key + "free")
        unlock(self.connect(target), key)

    def test_locks_records_and_writes_arrive(self):
        source, target = self.node, self.cluster.primary_of(1)
        standby = self.cluster.replicas_of(target)[0]
        a, b, record = self.a, self.b, lock_hash(self.a).replace("locks", "record")
        late, released = self.other, self.cluster.key(0, n=2)
        staying = self.cluster.key(0, n=3)
        self.c.ok("RPUSH", a, "snapshot")
        self.c.ok("SET", b, 0, "EX", 9999)
        for key in (a, released):
            lock(self.c, key)
        engine(self.c, "HSET", record, "snapshot", 1)

        # While the target is frozen, the source cannot finish. Everything after the snapshot goes into the stream.
        self.start_migration(source, target, [a, late, released])
        target.freeze()
        try:
            lock(self.c, late)
            unlock(self.c, released)
            # One step alternates between slots, because the server must attribute each effect to the right one.
            writes = [("RPUSH", a, "stream"), ("HSET", record, "stream", 1), ("SET", late, "stream"), ("PEXPIREAT", a, FAR_FUTURE_MS),
                      ("SET", a + "count", 2), ("PERSIST", b)]  # fmt: skip
            frames = [encode(*command) for write in writes for command in (write, ("SET", staying, "stays"))]
            self.assertEqual(module_steps.run(self.c, module_steps.batch(staying, *frames))[0], b"OK")
            # It also writes through the module API, without a command.
            module_steps.run(self.c, module_steps.request("lock", keys=[staying, released]))
            module_steps.run(self.c, module_steps.request("release", slots=[slot_of(staying), slot_of(released)]))
            self.c.ok("INCR", b)
        finally:
            target.thaw()

        def redirected():
            reply = client("GET", a)
            self.assertIsInstance(reply, ReplyError, "the target served a locked key")
            return reply.code == "MOVED"

        client = self.connect(target)
        wait_until(lambda: not redirected(), 60)
        wait_until(lambda: self.cluster.owner_reported(self.slot, source)[0] is target)
        self.assertError(self.c("GET", a), "^MOVED")
        self.assertEqual(self.c("KW.SLOTS", 0), [])
        self.assertEqual(self.c("GET", staying), b"stays")

        def check(node):
            client = self.connect(node)
            self.assertEnforces(node, late, late + "free")
            self.assertEnforces(node, a, released)
            self.assertEqual(client("KW.SLOTS", 0), sorted([self.slot, slot_of(late)]))
            self.assertEqual(engine(client, "LRANGE", a, 0, -1), [b"snapshot", b"stream"])
            self.assertEqual(sorted(engine(client, "HKEYS", record)), [b"snapshot", b"stream"])
            self.assertEqual([engine(client, "GET", key) for key in (late, b, a + "count")], [b"stream", b"1", b"2"])
            self.assertEqual(
                module_steps.run(client, module_steps.batch(a, *[encode("PEXPIRETIME", key) for key in (a, b)]))[1:], [b":%d\r\n" % FAR_FUTURE_MS, b":-1\r\n"])
            self.assertEqual(client("CLUSTER", "COUNTKEYSINSLOT", slot_of(staying)), 0)

        check(target)
        wait_until(lambda: harness.replicas_online([target]) == 1)
        wait_until(lambda: self.cluster.owner_reported(self.slot, standby)[0] is target)
        standby("CLUSTER", "FAILOVER", "TAKEOVER")
        check(standby)
        wait_until(lambda: self.admin("FLUSHALL") == b"OK", what="the source to forget its locks")
