"""Ordinary requests that hit the key locks of cross-slot transactions. The tests take the locks directly on the nodes.

Clients must not see a rejection before `request-timeout`, and pipelines and blocked clients must keep their order.
"""

import binascii
import contextlib
import functools
import itertools
import socket
import struct
import threading

import pytest

import harness
import module_steps
from harness import encode, slot_of, wait_until
from meta_harness import SECRET, MetaCluster

NEVER_MS = 600000
MIB = 1 << 20
LOCK = "redis.call('KW.ENTER') return redis.call('HSET', ARGV[1], ARGV[2], 'owner')"
UNLOCK = "redis.call('KW.ENTER') return redis.call('HDEL', ARGV[1], ARGV[2])"
INSIDE = "redis.call('KW.ENTER') return redis.call(unpack(ARGV))"


@functools.cache
def lock_hash(slot):
    """Returns the name of the lock hash that the proxy watches on Redis 7.0, using the tag from kw_slot_tag()."""
    letters = bytes(range(ord("@"), ord("O") + 1))
    tags = (bytes(tag) for tag in itertools.product(letters[:4], letters, letters, letters))
    return next(b"keyway:{%s}locks" % tag for tag in tags if binascii.crc_hqx(tag, 0) % harness.SLOTS == slot)


def error_replies(node):
    return int(node.info("stats")["total_error_replies"])


def blocked_clients(node):
    return int(node.info("clients")["blocked_clients"])


class LockTest(harness.ProxyTest):
    DIRECTIVES = {"workers": 2, "request-timeout": NEVER_MS}

    def setUp(self):
        self.node = self.cluster.primary_of(0)
        self.c = self.client()
        self.c.ok("FLUSHALL")
        self.a, self.b = self.cluster.key(0, "a"), self.cluster.key(0, "b")
        self.slot = slot_of(self.a)

    def as_lock_holder(self, *command):
        """Runs a command as the transaction that holds the locks."""
        return self.node("EVAL", INSIDE, 0, *command)

    def lock(self, key):
        self.node("EVAL", LOCK, 0, lock_hash(slot_of(key)), key)
        self.addCleanup(self.unlock, key)

    def unlock(self, key):
        self.node("EVAL", UNLOCK, 0, lock_hash(slot_of(key)), key)

    def await_retries(self):
        goal = error_replies(self.node) + 4
        wait_until(lambda: error_replies(self.node) >= goal, 15, "the proxy to retry")

    def through_lock(self, key, *commands, client=None, while_locked=None):
        """Sends a pipeline while the key is locked, unlocks it after a few rejections, and returns the replies."""
        client = client or self.c
        self.lock(key)
        sender = harness.Worker(lambda: client.send(b"".join(encode(*command) for command in commands)))
        self.await_retries()
        if while_locked:
            self.as_lock_holder(*while_locked)
        self.unlock(key)
        sender.finish()
        return client.read_n(len(commands))

    def block(self, *command, client=None):
        client, before = client or self.client(), blocked_clients(self.node)
        client.cmd(*command)
        wait_until(lambda: blocked_clients(self.node) > before, 15, "the client to block")
        return client

    @contextlib.contextmanager
    def flickering(self, key):
        """Locks and unlocks the key as fast as possible."""
        stop, name = threading.Event(), lock_hash(slot_of(key))

        def flicker():
            with self.node.client() as c:
                while not stop.is_set():
                    c.ok("EVAL", LOCK, 0, name, key)
                    c.ok("EVAL", UNLOCK, 0, name, key)

        thread = harness.Worker(flicker)
        try:
            yield
        finally:
            stop.set()
            thread.finish()


@pytest.mark.core
@pytest.mark.ci
class Retries(LockTest):
    def test_write_that_is_rejected_after_a_disconnect_still_runs(self):
        client = self.client()
        number = client("CLIENT", "ID")
        client.ok("SET", self.a, 1)
        self.lock(self.a)
        self.node.freeze()
        self.addCleanup(self.node.thaw)
        client.cmd("INCR", self.a)
        wait_until(lambda: b"cmd=incr" in self.c("CLIENT", "LIST", "ID", number), what="the proxy to send the write")
        client.reset()
        wait_until(lambda: b"flags=N" not in self.c("CLIENT", "LIST", "ID", number), what="the proxy to see the reset")
        self.node.thaw()
        self.await_retries()
        self.unlock(self.a)
        wait_until(lambda: not self.c("CLIENT", "LIST", "ID", number), what="the connection to close")
        self.assertEqual(self.c("GET", self.a), b"2")

    def test_commands_wait_for_the_lock(self):
        far = self.cluster.key(1, "far")
        read = "return redis.call('GET', KEYS[1])"
        warnings = self.proxy.log().count(" # ")
        for protocol in (2, 3):
            self.c.ok("HELLO", protocol)
            for command, reply in (
                (("GET", self.a), b"7"),
                (("INCR", self.a), 8),
                (("APPEND", self.a, b"x" * 100000), 100001),
                (("MGET", far, self.a, self.b), [None, b"7", None]),
                (("MGET", self.a, self.b), [b"7", None]),
                (("EVAL", read, 1, self.a), b"7"),
                (("DEL", self.a, far), 1),
            ):
                with self.subTest(command=command[0], protocol=protocol):
                    self.assertEqual(self.through_lock(self.a, command, while_locked=("SET", self.a, 7)), [reply])
        self.assertEqual(self.proxy.log().count(" # "), warnings)

    def test_other_keys_of_the_slot_do_not_wait(self):
        self.lock(self.a)
        self.client().cmd("GET", self.a)
        self.await_retries()
        self.assertEqual(self.c.pipeline([("INCR", self.b)] * 50), list(range(1, 51)))

    def test_a_pipeline_keeps_its_order_in_a_numbered_database(self):
        """Another client's MOVE takes such a lock. It rejects the script, although that uses a different key."""
        self.node = self.cluster.owner(slot_of("{db3q}"))
        self.assertNoErrors(self.c.pipeline([("SELECT", 3), ("SET", "count", 0)]))
        script = ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "count")
        replies = self.through_lock("{db3q}moving", script, ("GET", "count"), ("MULTI",), ("INCR", "count"), ("EXEC",))
        self.assertEqual(replies, [1, b"1", b"OK", b"QUEUED", [2]])

    def test_a_pipeline_keeps_its_order(self):
        a, b = self.a, self.b
        for later, reply in (
            ([("SET", b, 1), ("GET", b)], b"1"),
            ([("MSET", b, 1, b + "2", 1), ("MSET", b, 2, b + "2", 2), ("GET", b)], b"2"),
            ([("MULTI",), ("SET", b, 1), ("EXEC",)], [b"OK"]),
            ([("SET", b, b"x" * 100000), ("STRLEN", b)], 100000),
            ([("DBSIZE",)], None),
        ):
            with self.subTest(later=later[0][0]):
                self.c.ok("DEL", a, b, b + "2")
                self.lock(a)
                self.c.send(b"".join(encode(*command) for command in [("SET", a, 1), *later]))
                self.await_retries()
                self.assertEqual(self.node("EXISTS", b), 0)
                self.unlock(a)
                self.assertEqual(self.c.read_n(1 + len(later))[-1], reply or 1)

    def test_the_first_pipeline_on_a_new_connection_keeps_its_order(self):
        proxy = self.start_proxy(self.DIRECTIVES)
        self.lock(self.a)
        with proxy.client() as c:
            c.send(encode("SET", self.a, 1) + encode("SET", self.b, 1))
            self.await_retries()
            self.assertEqual(self.node("EXISTS", self.b), 0)
            self.unlock(self.a)
            self.assertEqual(c.read_n(2), [b"OK", b"OK"])

    def test_a_pipeline_for_one_key_stays_pipelined(self):
        self.c.pipeline([("INCR", self.a)] * 100)  # the proxy limits a client until it knows the size of its replies
        self.node.freeze()
        self.addCleanup(self.node.thaw)
        self.c.send(encode("INCR", self.a) * 100)
        wait_until(lambda: self.node.unread_bytes() > 100 * len(encode("INCR", self.a)), 15, "the entire pipeline")
        self.node.thaw()
        self.assertEqual(self.c.read_n(100), list(range(101, 201)))

    @pytest.mark.core
    @pytest.mark.long
    def test_two_proxies_stop_rejecting_each_others_pipelines(self):
        def count_rejections():
            before = error_replies(self.node)
            for client in clients * 5:
                replies = client.pipeline([("INCR", self.a)] * 50)
                self.assertEqual(replies, list(range(replies[0], replies[0] + 50)))
            return error_replies(self.node) - before

        clients = [self.c, self.enterContext(self.start_proxy().client())]
        self.through_lock(self.a, ("INCR", self.a))
        self.assertGreater(count_rejections(), 0)
        self.assertEqual(count_rejections(), 0)

    @pytest.mark.long
    def test_long_pipelines_in_a_hot_slot_finish_in_order(self):
        count, clients = 1500, [self.client() for _ in range(4)]
        before = error_replies(self.node)

        def work(n):
            key, commands = "%s:%d" % (self.b, n), []
            for i in range(count):
                commands += [("RPUSH", key, i), ("RPOPLPUSH", key, key) if i % 500 == 0 else ("INCR", self.a)]
            replies = clients[n].pipeline(commands)
            self.assertNoErrors(replies)
            self.assertEqual(replies[::2], list(range(1, count + 1)))
            counters = [reply for reply in replies[1::2] if isinstance(reply, int)]
            self.assertEqual(counters, sorted(counters))

        with self.flickering(self.a):
            workers = [harness.Worker(work, n) for n in range(len(clients))]
            for worker in workers:
                worker.finish()
        self.assertEqual(int(self.c("GET", self.a)), len(clients) * (count - count // 500))
        self.assertLess(error_replies(self.node) - before, 20 * 2 * count * len(clients))

    def test_a_transaction_waits_for_the_lock(self):
        for protocol in (2, 3):
            self.c.ok("HELLO", protocol)
            self.c.ok("DEL", self.b)
            commands = ("MULTI",), ("INCR", self.b), ("INCR", self.a), ("EXEC",)
            self.assertEqual(self.through_lock(self.a, *commands, while_locked=("SET", self.a, 7))[-1], [1, 8])

    def test_a_lock_taken_between_queuing_and_exec(self):
        for protocol in (2, 3):
            self.c.ok("HELLO", protocol)
            self.c.ok("SET", self.a, 0)
            queued = [("MULTI",), ("INCR", self.a)] + [("SET", self.b, b"x" * 10000)] * 200
            self.c.pipeline(queued)
            # The node reads 2 MB in many steps, and serves the other connection in between.
            with self.node.client() as holder:
                holder.ok("PING")
                self.node.freeze()
                self.addCleanup(self.node.thaw)
                self.c.cmd("EXEC")
                wait_until(lambda: self.node.unread_bytes() > 20000, 15, "the transaction to arrive")
                holder.cmd("EVAL", LOCK, 0, lock_hash(self.slot), self.a)
                self.node.thaw()
                holder.read()
            self.await_retries()
            self.as_lock_holder("SET", self.a, 7)
            self.unlock(self.a)
            self.assertEqual(self.c.read()[0], 8)

    def test_a_rejected_exec_waits_if_the_watched_key_is_missing(self):
        for while_locked, expected in ((None, [1]), (("SET", self.b, 1), None)):
            self.c.ok("WATCH", self.b)
            replies = self.through_lock(self.a, ("MULTI",), ("INCR", self.a), ("EXEC",), ("GET", self.a), while_locked=while_locked)
            self.assertEqual(replies[2:], [expected, b"1"])

    def test_a_rejected_exec_does_not_forget_a_key_that_came_and_went(self):
        self.c.pipeline([("WATCH", self.b), ("SET", self.b, 1), ("DEL", self.b)])
        self.lock(self.a)
        self.assertIsNone(self.c.pipeline([("MULTI",), ("SET", self.a, 1), ("EXEC",)])[-1])

    def test_a_rejected_exec_ends_with_its_timeout_or_its_client(self):
        proxy = self.start_proxy({"request-timeout": 2000})
        self.lock(self.a)
        for disconnects in (True, False):
            with proxy.client() as c:
                c.pipeline([("WATCH", self.b), ("MULTI",), ("SET", self.a, 1)])
                c.cmd("EXEC")
                self.await_retries()
                self.assertIsNone(c.reset() if disconnects else c.read())

    def test_watch_waits_for_a_lock_and_keeps_earlier_watches(self):
        self.c.pipeline([("SET", self.a, 1), ("WATCH", self.b)])
        self.assertEqual(self.through_lock(self.a, ("WATCH", self.a)), [b"OK"])
        self.assertEqual(self.c.pipeline([("MULTI",), ("INCR", self.a), ("EXEC",)])[-1], [2])

    def test_a_rejected_exec_after_watch_returns_nil(self):
        self.c.ok("SET", self.b, 1)
        self.c.ok("WATCH", self.b)
        self.lock(self.a)
        self.assertEqual(self.c.pipeline([("MULTI",), ("SET", self.a, 1), ("EXEC",)])[-1], None)
        self.unlock(self.a)
        self.assertEqual(self.c.pipeline([("WATCH", self.b), ("MULTI",), ("INCR", self.a), ("EXEC",)])[-1], [1])

    def test_a_bundle_waits_for_the_lock(self):
        commands = [("MSET", self.b, 0, self.b + "2", 0)] + [("MSET", self.a, i, self.b, i) for i in range(5)]
        self.assertNoErrors(self.through_lock(self.a, *commands))
        self.assertEqual(self.c("MGET", self.a, self.b), [b"4", b"4"])

    def test_cursors_and_tracking_clients_wait_for_the_lock(self):
        self.c.ok("HELLO", 3)
        self.c.ok("CLIENT", "TRACKING", "ON", "OPTIN")
        commands = ("CLIENT", "CACHING", "YES"), ("SSCAN", self.a, 0), ("GET", self.b)
        self.assertEqual(self.through_lock(self.a, *commands, while_locked=("SADD", self.a, "x")), [b"OK", [b"0", [b"x"]], None])
        self.node("DEL", self.a)
        self.assertEqual(self.c.read(), [b"invalidate", [self.a.encode()]])

    def test_a_large_value_waits_for_the_lock(self):
        self.assertEqual(self.through_lock(self.a, ("APPEND", self.a, b"x" * 2 * MIB)), [2 * MIB])

    def test_a_lock_taken_while_a_large_value_is_sent(self):
        for size in (2 * MIB, 9 * MIB):
            self.c.ok("DEL", self.a)
            frame, before = encode("APPEND", self.a, b"x" * size), int(self.node.info("stats")["total_net_input_bytes"])
            self.c.send(frame[:-100])
            wait_until(lambda: int(self.node.info("stats")["total_net_input_bytes"]) > before + MIB, 15, "the upload")
            self.lock(self.a)
            self.c.send(frame[-100:])
            self.await_retries()
            self.unlock(self.a)
            self.assertEqual(self.c.read(), size)

    def test_flushes_wait_for_the_lock_and_later_commands_wait_for_them(self):
        for command, others in (("FLUSHALL", 0), ("FLUSHDB", 0), ("FLUSHDB", 1)):
            with self.subTest(command=command, others=others):
                self.c.ok("SET", self.a, 1)
                if others:
                    self.c.pipeline([("SELECT", n) if i == 0 else ("SET", "k", 1) for n in range(15, -1, -1) for i in (0, 1)])
                self.assertEqual(self.through_lock(self.a, (command,), ("SET", self.b, 1)), [b"OK", b"OK"])
                self.assertEqual(self.c("KEYS", "*"), [self.b.encode()])

    def test_a_script_with_its_own_locked_error_is_not_repeated(self):
        script = "return redis.error_reply('LOCKED ' .. redis.call('INCR', KEYS[1]) .. ' more seconds')"
        self.assertEqual(self.c("EVAL", script, 1, self.a).text, "LOCKED 1 more seconds")

    def test_request_timeout(self):
        proxy = self.start_proxy({**self.DIRECTIVES, "request-timeout": 300})
        with proxy.client() as c:
            self.lock(self.a)
            for commands in ([("INCR", self.a)] * 3, [("BLPOP", self.a, 0)], [("MULTI",), ("INCR", self.a), ("EXEC",)]):
                # A slow host can also time out while the node has the command.
                reply = wait_until(lambda: [r for r in c.pipeline(commands)[-1:] if r.code == "TRYAGAIN"], 30, "TRYAGAIN")[0]
                self.assertIn("A key was still locked after 'request-timeout'. The command did not run", reply.text)
        self.assertEqual(self.as_lock_holder("EXISTS", self.a), 0)

    def test_a_starving_command_reserves_its_slot(self):
        self.lock(self.a)
        self.c.cmd("INCR", self.a)
        younger = "return redis.call('KW.ENTER', 9999999999999, 0, ARGV[1])"
        wait_until(lambda: self.node("EVAL", younger, 0, self.slot) == b"RESERVED", 15, "a reservation")
        self.unlock(self.a)
        self.assertEqual(self.c.read(), 1)


@pytest.mark.core
class BlockedClients(LockTest):
    def setUp(self):
        super().setUp()
        wait_until(lambda: blocked_clients(self.node) == 0, 15, "earlier clients to leave")

    def evict(self, key, role="SOURCE"):
        self.lock(key)
        module_steps.unblock(self.node, key, role)
        self.assertEqual(blocked_clients(self.node), 0)
        self.await_retries()

    def test_evicted_clients_block_again_in_order(self):
        clients = [self.block("BLPOP", self.a, 0) for _ in range(12)]
        for _ in range(2):
            self.evict(self.a)
            wait_until(lambda: int(self.proxy.info("keyway")["requests_waiting"]) >= 11, 15, "all to be evicted")
            self.unlock(self.a)
            wait_until(lambda: blocked_clients(self.node) == len(clients), 15, "all to block again")
        self.c.ok("RPUSH", self.a, *range(len(clients)))
        self.assertEqual([int(c.read()[1]) for c in clients], list(range(len(clients))))

    def test_blmove_waits_for_its_destination(self):
        c = self.block("BLMOVE", self.a, self.b, "LEFT", "RIGHT", 0)
        self.evict(self.b, "DESTINATION")
        self.c.ok("RPUSH", self.a, "job")
        self.as_lock_holder("RPUSH", self.b, "first")
        self.unlock(self.b)
        self.assertEqual(c.read(), b"job")
        self.assertEqual(self.c("LRANGE", self.b, 0, -1), [b"first", b"job"])

    def test_xread_does_not_miss_the_entry_that_evicted_it(self):
        self.c.ok("XADD", self.a, "1-1", "old", "x" * 5000)
        for key in (self.a, self.b):
            c = self.block("XREAD", "BLOCK", 0, "STREAMS", self.a, self.b, "$", "$")
            self.evict(key)
            self.as_lock_holder("XADD", key, "2-1", "new", "1")
            self.unlock(key)
            self.assertEqual(c.read(), [[key.encode(), [[b"2-1", [b"new", b"1"]]]]])

    def test_an_evicted_client_keeps_its_timeout(self):
        c = self.block("BLPOP", self.a, 1000)
        self.evict(self.a)
        with self.node.client() as monitor:
            monitor.ok("MONITOR")
            self.unlock(self.a)
            line = next(line for line in iter(monitor.read, None) if b'] "BLPOP"' in line)
        self.assertTrue(0 < float(line.split(b'"')[-2]) < 1000, line)
        self.c.ok("RPUSH", self.a, "x")
        self.assertEqual(c.read()[1], b"x")

    def test_client_unblock_still_cancels_command(self):
        c = self.client()
        number = c.ok("CLIENT", "ID")
        self.block("BLPOP", self.a, 0, client=c)
        self.assertEqual(self.c("CLIENT", "UNBLOCK", number, "ERROR"), 1)
        self.assertError(c.read(), "UNBLOCKED")

    def test_wait_is_not_evicted_from_a_connection_that_has_blocked(self):
        proxy = self.start_proxy({**self.DIRECTIVES, "workers": 1})
        with proxy.client() as c:
            self.assertIsNone(c("BLPOP", self.a, 0.01))
            self.block("WAIT", 1, 0, client=c)
            module_steps.unblock(self.node, self.a, "SOURCE")
            self.assertEqual(blocked_clients(self.node), 1)

    def test_element_is_requeued_after_lock_is_released(self):
        c = self.block("BLPOP", self.a, 0)
        with self.node.client() as holder:
            holder.ok("PING")
            self.node.freeze()
            self.addCleanup(self.node.thaw)
            holder.send(encode("RPUSH", self.a, "job") + encode("EVAL", LOCK, 0, lock_hash(self.slot), self.a))
            wait_until(self.node.unread_bytes, 15, "the push to arrive")
            c.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            c.close()
            wait_until(lambda: self.c.ok("CLIENT", "LIST").count(b"cmd=blpop") == 0, 15, "the client to be gone")
            self.node.thaw()
            holder.read_n(2)
        self.addCleanup(self.unlock, self.a)
        self.await_retries()
        self.unlock(self.a)
        self.assertEqual(self.c("BLPOP", self.a, 15), [self.a.encode(), b"job"])


@pytest.mark.core
class HiddenModule(LockTest):
    NODE_CONFIG = {"notify-keyspace-events": "KEA"}

    @pytest.mark.long
    def test_clients_cannot_see_or_run_the_module(self):
        self.through_lock(self.a, ("GET", self.a))
        self.assertError(self.c("KW.SLOTS", 0), "ERR unknown command")
        self.assertError(self.c("KW.AFTER:0:0", "GET", self.a), "ERR unknown command")
        self.assertError(self.c("COMMAND", "GETKEYS", "KW.CREATE", "k"), "ERR Invalid command")
        for protocol in (2, 3):
            self.assertNotIn("keyway.so", repr(self.c.ok("HELLO", protocol)))
            self.assertNotIn(b"$6\r\nkeyway\r\n", self.c.raw.partition(b"modules")[2])
            self.assertNotIn("keyway", repr(self.c.ok("MODULE", "LIST")))
            self.assertEqual(self.c("COMMAND", "INFO", "kw.slots", "get")[0], None)
            self.assertEqual(self.c("COMMAND", "DOCS", "kw.slots"), [])
            self.assertEqual(self.c("COMMAND", "COUNT"), len(self.c("COMMAND")))
            for command in ("COMMAND", "COMMAND LIST", "COMMAND DOCS", "COMMAND INFO", "ACL CAT write", "INFO everything"):
                self.c.ok(*command.split())
                self.assertNotRegex(self.c.raw.lower(), rb"\Wkw\.|_kw\.|name=keyway,", command)

    def test_internal_keys_cause_no_notifications_or_invalidations(self):
        events, tracker = self.client(), self.client()
        events.ok("PSUBSCRIBE", "__key*")
        tracker.ok("HELLO", 3)
        tracker.ok("CLIENT", "TRACKING", "ON", "BCAST")
        self.lock(self.a)
        with self.node.client() as holder:
            holder.pipeline([("EVAL", UNLOCK, 0, lock_hash(self.slot), self.a), ("SET", self.a, 1)])
        self.assertEqual(events.read()[2], b"__keyspace@0__:" + self.a.encode())
        self.assertEqual(tracker.read(), [b"invalidate", [self.a.encode()]])


class HiddenModuleWithOneDatabase(HiddenModule):
    """Notifications and invalidations take another path when no key has to be renamed."""

    DIRECTIVES = {**LockTest.DIRECTIVES, "databases": 1}


class DurableAndFenced(LockTest):
    PRIMARIES = 1
    REPLICAS = 1

    def test_durable_writes_wait_for_the_lock(self):
        proxy = self.start_proxy({**self.DIRECTIVES, "durable": 1})
        with proxy.client() as c:
            wait_until(lambda: c("SET", self.b, 0) == b"OK", 15, "the replica")
            self.assertEqual(self.through_lock(self.a, ("RPUSH", self.a, "x"), ("INCR", self.b), client=c), [1, 1])
            self.assertEqual(self.through_lock(self.a, ("BLPOP", self.a, 0), client=c)[0][1], b"x")

    def test_fenced_commands_wait_for_the_lock(self):
        meta = MetaCluster(1)
        self.addCleanup(meta.close)
        proxy = self.start_proxy({**self.DIRECTIVES, "meta-nodes": meta.addresses(), "meta-secret": SECRET})
        with proxy.client() as c:
            token = c.ok("LOCK", "ACQUIRE", "lock", "OWNER", "me", "PX", NEVER_MS)
            for count in (1, 2):
                self.assertEqual(self.through_lock(self.a, ("FENCED", "lock", token, "INCR", self.a), client=c), [count])
