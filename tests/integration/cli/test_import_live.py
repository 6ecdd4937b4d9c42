"""keyway-cli import and export while clients write and servers fail. See docs/internals/import.md.

-s prints the figures of the leaderboard test. KEYWAY_TEST_MEMBERS sets the size of its slow version.
"""

import itertools
import os
import random
import re
import signal
import socket
import time
import unittest

import pytest

import harness
import random_commands
from delay_relay import DelayRelay
from harness import Cluster, Proxy, wait_until
from import_harness import AGAIN, READY, START_OVER, Transfer, contents, stalled

FUTURE_MS = 4_000_000_000_000
MEMBERS = int(os.environ.get("KEYWAY_TEST_MEMBERS", "5000000"))
LIBRARY = "#!lua name=%s\nredis.register_function('%s', function() return %d end)"


class Generator(random_commands.Generator):
    """Adds keys in different slots that keep their types, consumer groups, short TTLs, databases and transactions."""

    def typed(self):
        r, member = self.r, self.small()
        count, one, two, events = "count%d" % r.randrange(4), r.randrange(3), r.randrange(3), "events%d" % r.randrange(2)
        side = r.choice(("LEFT", "RIGHT"))
        return self.pick(
            ["INCR", count], ["INCR", count], ["PEXPIRE", count, r.randrange(1, 300)], ["PERSIST", count],
            ["RPUSH", "list%d" % one, r.random()], ["LMOVE", "list%d" % one, "list%d" % two, side, "LEFT"],
            ["RPOPLPUSH", "list%d" % one, "list%d" % two], ["PEXPIREAT", "list%d" % one, FUTURE_MS + two],
            ["SADD", "set%d" % one, member], ["SMOVE", "set%d" % one, "set%d" % two, member], ["SPOP", "set%d" % one],
            ["ZINCRBY", "ranks", r.random(), member], ["ZUNIONSTORE", "union", 1, "ranks"], ["HINCRBYFLOAT", "hash", member, 0.1],
            ["XGROUP", "CREATE", events, "g%d" % one, 0, "MKSTREAM"], ["XADD", events, "MAXLEN", "~", 50, "*", "f", member],
            ["XREADGROUP", "GROUP", "g%d" % one, member, "COUNT", 3, "STREAMS", events, ">"],
            ["XAUTOCLAIM", events, "g%d" % one, member, 0, 0, "COUNT", 2], ["MOVE", self.key(), r.randrange(2)],
            ["COPY", count, self.key(), "DB", r.randrange(2)], ["SELECT", r.randrange(2)],
        )  # fmt: skip

    def batch(self):
        commands = [self.typed() if self.r.random() < 0.6 else self.command() for _ in range(30)]
        return commands[:20] + [["MULTI"], *(self.typed() for _ in range(4)), ["EXEC"]] + commands[20:]


class Leaderboard(Transfer):
    def leaderboard(self, members, padding, rate, verifies=False):
        """Returns the longest pause of the cutover in milliseconds."""
        self.fill("'ZADD', 'leaderboard', i, member", members, padding)
        self.source("XGROUP", "CREATE", "events", "workers", 0, "MKSTREAM")
        ids, r = itertools.count(1), random.Random(harness.SEED)

        def batch():
            n = next(ids)
            return [("ZINCRBY", "leaderboard", 1.5, "%s%d" % (padding, r.randrange(members * 11 // 10))) for _ in range(rate // 100)] + [
                ("ZREM", "leaderboard", "%s%d" % (padding, r.randrange(members))), ("PEXPIREAT", "leaderboard", FUTURE_MS + n),
                ("XADD", "events", "%d-1" % n, "n", n), ("XREADGROUP", "GROUP", "workers", "ann", "STREAMS", "events", ">"),
                ("XACK", "events", "workers", "%d-1" % max(n - 5, 0)), ("LPUSH", "waiting", n, -n),
                ("RPOPLPUSH", "waiting", "active"),
            ]  # fmt: skip

        def sent():
            return int(self.source.info("stats")["total_net_output_bytes"])

        # The size of one reply with all members and scores.
        data = sum(count * (len(padding) + 2 * digits + 13) for digits in range(1, 9) if (count := min(members + 1, 10**digits) - 10 ** (digits - 1)) > 0)
        with self.writing(self.source, batch, 0.01, backoff=0) as times:
            before, begun = sent(), time.monotonic()
            output = self.finish(self.start("--switch", *["--skip-verify"] * (not verifies)), 0, 800)
            took, batches, traffic = time.monotonic() - begun, len(times), sent() - before
        changes = int(self.source.info("replication")["master_repl_offset"])
        paused = max(map(int, re.findall(r"(?:paused for|pausing writes for) (\d+)ms", output)))
        print("\n%d members, %.0f s, %.0f writes per second: paused %d ms, longest wait %.0f ms; sent %.1f MB for %.1f MB of data (%.1f MB in memory) and %.1f MB of changes"
              % (members, took, batches * (rate // 100 + 7) / took, paused, max(times) * 1000, traffic / 1e6, data / 1e6, self.source("MEMORY", "USAGE", "leaderboard") / 1e6, changes / 1e6))  # fmt: skip
        self.assertIn("Copying the large key leaderboard", output)
        self.assertLess(traffic, 1.5 * data * (2 if verifies else 1) + changes)  # verification reads the data again
        self.assertEqual(self.source.calls("zrange"), 0, "the key was read with one command")
        self.assertEqual(self.source.calls("zcard"), 2 if verifies else 1, "the key was copied or compared again")
        return paused


class Live(Leaderboard, harness.ProxyTest):
    PRIMARIES = 2

    def setUp(self):
        self.cluster.flush()
        self.prepare()

    def test_leaderboard(self):
        self.leaderboard(9000, "p" * 4000, 300)
        self.assert_equal()

    def test_leaderboard_with_verification(self):
        self.leaderboard(9000, "p" * 4000, 300, verifies=True)
        self.assert_equal()

    @pytest.mark.core
    def test_verification_shows_its_progress_in_a_large_key(self):
        self.fill("'SADD', 'visitors', member", 60000, "v")
        self.run_cli(0, "--no-follow")
        self.assertRegex(self.run_cli(0, command="import verify"), r"Key visitors: 5\d{4} elements compared")

    def test_large_keys_that_change_while_they_are_copied(self):
        self.fill("'HSET', 'hash', i, member", 9000, "v" * 4000)
        self.fill("'RPUSH', 'queue', member", 9000, "v" * 4000)
        r = random.Random(harness.SEED)

        def batch():
            counter = "counter%d" % r.randrange(500)
            return [("HINCRBY", "hash", counter, 1), ("HDEL", "hash", r.randrange(9000)), ("LPUSH", "queue", counter), ("RPOP", "queue")]

        with self.writing(self.source, batch):
            self.run_cli(0, "--switch")
        self.assert_equal()
        self.assertEqual(self.source.calls("hlen"), 2, "the hash was not copied once and compared once")

    def test_large_stream_is_copied_in_parts_while_clients_use_it(self):
        self.fill("'XADD', 'events', i .. '-1', 'f', member", 9000, "v" * 4000)
        ids = itertools.count(9001)
        with self.source.client() as c:
            self.assertNoErrors(c.pipeline([
                ("XGROUP", "CREATE", "events", "stalled", 0), ("XREADGROUP", "GROUP", "stalled", "bob", "COUNT", 300, "STREAMS", "events", ">"),
                ("XDEL", "events", "290-1", "5000-1"), ("XTRIM", "events", "MINID", 3), ("XGROUP", "CREATE", "events", "workers", "$"),
            ]))  # fmt: skip

        def batch():
            n = next(ids)
            return [
                ("XADD", "events", "MINID", min(n - 9000, 200 + n // 100), "%d-1" % n, "n", n), ("PEXPIREAT", "events", FUTURE_MS + n),
                ("XREADGROUP", "GROUP", "workers", "ann", "STREAMS", "events", ">"), ("XACK", "events", "workers", "%d-1" % (n // 2 + 4500)),
            ]  # fmt: skip

        with self.writing(self.source, batch):
            output = self.run_cli(0, "--switch")
        self.assertEqual((output.count("Copying the large key"), self.source.calls("dump")), (1, 0), output)
        self.assert_equal()
        self.run_cli(0, command="import verify")

    def test_entry_is_delivered_and_trimmed_before_its_part_is_read(self):
        self.fill("'XADD', 'events', i .. '-1', 'f', member", 9000, "v" * 4000)
        self.source("XGROUP", "CREATE", "events", "workers", "8990-1")
        importer, new = self.start("--skip-verify", "--share", "1"), self.client()
        wait_until(lambda: new("XLEN", "events") > 0, 60, "the first part")
        self.source("EVAL", "redis.call('XREADGROUP', 'GROUP', 'workers', 'ann', 'STREAMS', 'events', '>'); redis.call('XTRIM', 'events', 'MAXLEN', 3)", 0)
        self.wait_output(importer, READY)
        self.wait_equal()

    def test_list_moves_are_pipelined(self):
        """At one round trip each, these moves would take three minutes."""
        for name in ("waiting", "active", "done"):
            self.source("RPUSH", name, *["too large to copy again" * 45000] * 8)
        self.source("RPUSH", "waiting", *range(2000))
        self.source("PEXPIREAT", "active", FUTURE_MS)
        relay = DelayRelay(self.proxy.port, 0.02)
        self.addCleanup(relay.listener.close)
        follower = self.follow("--skip-verify", "--proxy", "127.0.0.1:%d" % relay.listener.getsockname()[1])
        self.wait_copied("marker")
        dumps = self.source.calls("dump")
        with stalled(follower), self.source.client() as c:
            self.assertNoErrors(c.pipeline([command for n in range(1500) for command in (
                ("LPUSH", "waiting", -n), ("RPOPLPUSH", "waiting", "active"), ("LMOVE", "waiting", "active", "LEFT", "RIGHT"),
                ("LREM", "active", -1, -n), ("LMOVE", "active", "waiting" if n % 500 == 7 else "done", "LEFT", "LEFT"),
            )]))  # fmt: skip
        self.source("SET", "marker", 2)  # is replayed after the moves
        with self.proxy.client() as new:
            wait_until(lambda: new("GET", "marker") == b"2", 60, "the moves")
        self.wait_equal()
        self.assertEqual(self.source.calls("dump"), dumps, "a list was copied again")

    def test_hot_key_is_copied_instead_of_replayed_while_the_import_is_behind(self):
        node = self.cluster.owner(harness.slot_of("hot"))
        self.source("SET", "hot", 0)
        follower = self.follow("--skip-verify")
        before = node.calls("incr")
        with stalled(follower):
            self.source("EVAL", "for i = 1, 30000 do redis.call('INCR', 'hot') end", 0)
            time.sleep(0.5)  # the import counts as behind after 100 ms, in which a fast host replays most of these
        self.wait_equal()
        self.assertLess(node.calls("incr") - before, 15000)

    def test_list_moves_from_a_list_that_has_failed(self):
        self.source("RPUSH", "waiting", "a")
        self.source("RPUSH", "active", "b")
        self.source("RPUSH", "done", "c")
        follower = self.follow("--skip-verify")
        with stalled(follower), self.source.client() as c:
            at_ms = int(time.time() * 1000) + 100  # Keyway deletes the list, so it then pops the wrong element.
            script = "redis.call('PEXPIREAT', 'waiting', ARGV[1]); redis.call('PERSIST', 'waiting')"
            c.pipeline([("EVAL", script, 0, at_ms), ("LPUSH", "waiting", "d"), ("RPOPLPUSH", "waiting", "active"), ("LMOVE", "active", "done", "LEFT", "LEFT")])
            wait_until(lambda: time.time() * 1000 > at_ms + 1)
        self.wait_equal()

    def test_key_expires_in_keyway_before_its_changes_arrive(self):
        follower = self.follow("--skip-verify")
        self.source("SET", "counter", 1)
        self.wait_copied("first")
        follower.send_signal(signal.SIGSTOP)
        at_ms = int(time.time() * 1000) + 100
        with self.source.client() as c:
            transaction = [("MULTI",), ("SET", "counter", 5, "PXAT", at_ms), ("INCR", "counter"), ("PERSIST", "counter"), ("EXEC",)]
            c.pipeline(transaction)
        wait_until(lambda: time.time() * 1000 > at_ms + 1)
        follower.send_signal(signal.SIGCONT)
        self.wait_equal()

    def test_interrupted_copy_of_a_recent_change_is_not_a_success(self):
        self.source("SET", "large", 1)
        follower, new, size = self.follow("--share", "1"), self.client(), 40 << 20
        for name in ("first", "second"):
            self.wait_copied(name)
        self.source("EVAL", "redis.call('DEL', 'large'); redis.call('SETRANGE', 'large', ARGV[1], 'x')", 0, size - 1)
        wait_until(lambda: new("STRLEN", "large") > 1, 60, "the first part")
        follower.send_signal(signal.SIGINT)
        status = follower.wait(60 * harness.TIME_SCALE)
        self.assertTrue(status == 1 or (status, new("STRLEN", "large")) == (0, size), follower.output())

    def test_stalled_source_and_second_import(self):
        follower = self.start()
        self.wait_copied("first")
        self.assertIn("is already running", self.run_cli(1, "--no-follow"))
        self.source.freeze()
        wait_until(lambda: "Waiting for %s, which has not responded" % self.source.addr in follower.output(), 30)
        self.source.thaw()
        self.wait_copied("second")
        self.assertRegex(follower.output(), r"\d+ queued, lag \d")

    def test_eviction_in_keyway(self):
        follower, node = self.start(), self.cluster.owner(harness.slot_of("evicted"))
        self.wait_output(follower, "Ready to cut over")  # a repair would fail with OOM first
        self.wait_copied("evicted")
        self.addCleanup(node, "CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
        node("CONFIG", "SET", "maxmemory", 1, "maxmemory-policy", "allkeys-random")
        self.assertIn("is evicting keys", self.finish(follower, 1))
        node("CONFIG", "SET", "maxmemory", 0)
        self.run_cli(0, "--switch", *START_OVER)
        self.assert_equal()

    def test_verify(self):
        with self.source.client() as c:
            self.assertNoErrors(c.pipeline([
                ("MSET", "string", "a", "ttl", "a", "missing", "a", "same", "a"), ("RPUSH", "list", *range(500)), ("SADD", "set", *map("m{}".format, range(600))),
                ("HSET", "hash", *range(1200)), ("PFADD", "visitors", 1, 2), ("ZADD", "zset", *range(1000)),
                *(command for key in ("entries", "groups", "pending") for command in (
                    ("XADD", key, "1-1", "a", 1), ("XADD", key, "2-1", "a", 1), ("XGROUP", "CREATE", key, "g", 0), ("XREADGROUP", "GROUP", "g", "ann", "STREAMS", key, ">"))),
            ]))  # fmt: skip
        self.run_cli(0, "--no-follow")
        self.source("PFCOUNT", "visitors")
        self.assertIn("All keys and functions are equal", self.run_cli(0, command="import verify"))
        changes = {
            "string: its value": [("SET", "string", "b")],
            "ttl: its TTL": [("PEXPIREAT", "ttl", FUTURE_MS)],
            "missing: it is missing": [("DEL", "missing")],
            "extra: it exists only": [("SET", "extra", 1)],
            "user:ann@example.com: it exists only": [("SET", "user:ann@example.com", 1)],  # not masked as a login
            "list: its value": [("LSET", "list", 499, "x")],
            "set: its value": [("SREM", "set", "m7"), ("SADD", "set", "x")],
            "hash: its value": [("HSET", "hash", 8, "x")],
            "zset: its value": [("ZINCRBY", "zset", 0.001, 999)],
            "entries: its entries": [("XDEL", "entries", "1-1")],
            "groups: its consumer groups": [("XGROUP", "SETID", "groups", "g", 0)],
            "pending: its pending entries": [("XCLAIM", "pending", "g", "bob", 0, "2-1", "JUSTID")],
        }
        self.assertNoErrors(self.client().pipeline([command for commands in changes.values() for command in commands]))
        before = contents(self.proxy)
        output = self.run_cli(3, command="import verify")
        for text in (*changes, "differs in %d keys" % len(changes)):
            self.assertIn(text, output)
        self.assertEqual(contents(self.proxy), before)

    def test_dry_run(self):
        self.source("SETRANGE", "large", 40 << 20, "x")
        self.source("ACL", "SETUSER", "ann")
        self.source("FUNCTION", "LOAD", LIBRARY % ("mine", "answer", 1))
        output = self.run_cli(0, "--dry-run", "--switch")
        owner = self.cluster.owner(harness.slot_of("large")).addr
        for pattern in ("would copy 1 key,", "large: string, 4", owner + r": needs about 4\d.* MB", "  ann\n", "  mine\n", "maxmemory-policy: ", "backlog holds 64"):
            self.assertRegex(output, pattern)
        self.assertEqual((contents(self.proxy), os.listdir(self.directory)), ({}, []))
        self.source("SET", "{db3q}reserved", 1)
        self.assertIn("Key reserved (database 3): Keyway reserves", self.run_cli(3, "--dry-run"))

    def test_dry_run_lists_the_keys_that_doctor_calls_large(self):
        self.source("SETRANGE", "large", 8 << 20, "x")
        self.assertRegex(self.run_cli(0, "--dry-run"), r"Large keys:\n  large: string, .* with one command")

    def test_dry_run_checks_permissions(self):
        self.source("ACL", "SETUSER", "default", "-config|set")
        self.assertIn("CONFIG SET on %s, for an automatic cutover" % self.source.addr, self.run_cli(0, "--dry-run"))
        self.assertIn("does not allow CONFIG SET", self.run_cli(3, "--dry-run", "--switch"))
        self.source("ACL", "SETUSER", "default", "-psync")
        self.assertIn("does not allow PSYNC", self.run_cli(3, "--dry-run"))
        self.source("ACL", "SETUSER", "default", "-acl|dryrun")
        self.assertIn("Unknown on %s: NOPERM" % self.source.addr, self.run_cli(0, "--dry-run"))
        with open(os.path.join(self.directory, "renamed.conf"), "w") as file:
            file.write("rename-command PSYNC hidden\n")
        self.prepare({"include": file.name})
        self.assertIn("does not allow PSYNC", self.run_cli(3, "--dry-run"))

    def test_functions_second_cutover_and_undo(self):
        new = self.client()
        self.addCleanup(new, "FUNCTION", "FLUSH")
        for node in self.cluster.nodes:
            self.addCleanup(node, "CONFIG", "SET", "min-replicas-to-write", 0)
        self.source("MSET", "kept", 1, "deleted", 1)
        for name in ("changed", "dropped"):
            self.source("FUNCTION", "LOAD", LIBRARY % (name, name, 1))
        new.ok("FUNCTION", "LOAD", LIBRARY % ("changed", "changed", 0))
        self.assertIn("library 'changed', because", self.run_cli(1, "--no-follow"))
        self.assertIn("' is missing from the copy, or differs", self.run_cli(3, command="import verify"))
        new.ok("FUNCTION", "DELETE", "changed")
        follower = self.follow()
        self.assertIn("--reverse overwrites only", self.run_cli(1, "--reverse", command="export"))
        self.source("FUNCTION", "DELETE", "dropped")
        self.source("FUNCTION", "LOAD", "REPLACE", LIBRARY % ("changed", "changed", 2))
        self.run_cli(0, "--switch")
        self.finish(follower, 0)
        self.assertEqual(new("FCALL", "changed", 0), 2)
        self.assertError(new("FCALL", "dropped", 0), "ERR")

        new.ok("DEL", "deleted")
        self.assertIn("The cutover is already done", self.run_cli(1, "--switch"))
        self.assertEqual(new("KEYS", "*"), [b"kept"])

        self.assertIn("is not empty", self.run_cli(1, "--dry-run", command="export"))
        before = contents(self.source)
        output = self.run_cli(0, "--reverse", "--switch", "--dry-run", command="export")
        self.assertRegex(output, r"(?s)writable.*database 0 to \S+, replacing its keys.*make the cluster read-only")
        self.assertEqual((contents(self.source), os.listdir(self.directory), new("SET", "kept", 1)), (before, [], b"OK"))
        self.assertError(self.source.client()("SET", "kept", 2), "NOREPLICAS")

        generator = random_commands.Generator(harness.SEED, 0)
        with self.writing(self.proxy, lambda: [("INCR", "kept"), *(generator.command() for _ in range(20))], 0.01):
            self.run_cli(0, "--reverse", "--no-follow", command="export")
            self.assertIn("add --flush-target", self.run_cli(1, "--reverse", "--switch", command="export"))
            self.run_cli(0, "--reverse", "--switch", *START_OVER, command="export")
        self.assert_equal()
        self.run_cli(0, command="export verify")
        self.source("SET", "newer", 1)
        self.assertIn("The cutover is already done", self.run_cli(1, "--reverse", "--switch", *START_OVER, command="export"))
        self.source("CONFIG", "SET", "min-replicas-to-write", 1000000)  # as a cutover to another cluster does
        self.assertIn("The cutover is already done", self.run_cli(1, "--reverse", "--no-follow", command="export"))
        self.assertEqual(self.source("GET", "newer"), b"1")


@pytest.mark.slow
@pytest.mark.release_only
class FullSize(Leaderboard, harness.ProxyTest):
    PRIMARIES = 2
    NODE_TIMEOUT = 300000  # DEBUG DIGEST-VALUE blocks a node
    TEST_TIMEOUT = 900

    def test_leaderboard(self):
        self.prepare()
        self.assertLess(self.leaderboard(MEMBERS, "player:", 5000, verifies=True), 1000)
        for key in ("leaderboard", "events", "waiting", "active"):
            with self.source.client(timeout=300) as old, self.cluster.owner(harness.slot_of(key)).client(timeout=300) as new:
                for c in (old, new):
                    c.cmd("DEBUG", "DIGEST-VALUE", key)
                self.assertEqual(old.read(), new.read(), key)


class Faults(Transfer, unittest.TestCase):
    def setUp(self):
        self.cluster = Cluster(1, 1, node_timeout=60000)
        self.addCleanup(self.cluster.stop)
        self.primary, self.replica = self.cluster.nodes
        self.proxy = Proxy(self.cluster)
        self.addCleanup(self.proxy.stop)
        self.prepare()

    def disconnect_replica(self):
        self.replica.freeze()
        self.primary("CLIENT", "KILL", "TYPE", "replica")

    def fail_over(self):
        self.primary.kill()
        self.replica.thaw()
        self.replica("CLUSTER", "FAILOVER", "TAKEOVER")
        self.primary = self.replica
        with self.proxy.client() as c:
            wait_until(lambda: "primary=%s," % self.replica.addr in c.ok("INFO", "keyway").decode(), 60, "the proxy to notice")

    def follow_counter(self, *args):
        """Starts an import that replays the counter's next change. A write during the scan would cause another copy."""
        self.source("SET", "counter", 1)
        follower = self.follow(*args)
        self.wait_copied("first")
        return follower

    def test_failover_that_loses_copied_writes(self):
        follower = self.follow_counter()
        self.replica.freeze()
        self.source("INCR", "counter")
        waiting = self.start("--switch")
        wait_until(lambda: "Waiting for replica %s to catch up" % self.replica.addr in follower.output(), 60, "the import to wait for the replica")
        waiting.terminate()
        self.wait_output(follower, "The request was canceled")
        self.disconnect_replica()
        self.source("INCR", "counter")
        self.wait_copied("lost")
        self.fail_over()
        self.run_cli(0, "--switch", "--skip-verify")
        self.assertIn(AGAIN, self.finish(follower, 0))
        self.assert_equal()

    def test_success_waits_for_an_offline_replica(self):
        def start_waiting(*args, **kw):
            process = self.start(*args, **kw)
            wait_until(lambda: "Waiting for replica %s, which is offline" % self.replica.addr in process.output(), 30, "the wait")
            self.assertIn("--skip-offline", process.output())
            return process

        self.source("SET", "counter", 1)
        self.disconnect_replica()
        copy = start_waiting("--no-follow")
        copy.send_signal(signal.SIGINT)
        self.finish(copy, 1)
        self.assertIn("Warning: replica %s is offline" % self.replica.addr, self.run_cli(0, "--no-follow", "--skip-offline", *START_OVER))
        self.run_cli(0, "--skip-offline", command="import verify")
        verify, switch = start_waiting(command="import verify"), start_waiting("--switch", *START_OVER)
        self.wait_copied("later")
        self.assertEqual((verify.poll(), switch.poll(), self.source.calls("client|pause")), (None, None, 0))
        self.replica.thaw()
        self.finish(verify, 0)
        self.finish(switch, 0)
        self.assertEqual(self.replica("DBSIZE"), 2)

    @pytest.mark.core
    @pytest.mark.long
    def test_write_on_a_lost_connection_does_not_run_after_a_newer_copy(self):
        class Partition(DelayRelay):
            """Disconnects the client that sends INCR, and keeps the command in the network."""

            late = None

            def receive(self, source, chunks):
                while data := source.recv(65536):
                    if b"INCR" in data and self.late is None:
                        self.late = (chunks, data)
                        return source.shutdown(socket.SHUT_RDWR)
                    chunks.put((0, data))
                chunks.put((0, b""))

        relay = Partition(self.proxy.port, 0)
        self.addCleanup(relay.listener.close)
        options = ("--skip-verify", "--proxy", "127.0.0.1:%d" % relay.listener.getsockname()[1])
        follower = self.follow_counter(*options)
        self.source("INCR", "counter")
        self.wait_output(follower, "Reconnected to")
        self.wait_equal()
        self.stop(follower)
        chunks, data = relay.late
        for chunk in (data, b""):
            chunks.put((0, chunk))
        wait_until(lambda: self.proxy.info("clients")["connected_clients"] == "1", 30, "the old connections to close")
        self.assert_equal()

    def test_no_key_is_copied_while_a_write_that_timed_out_can_run(self):
        follower = self.follow_counter()
        with self.proxy.client() as c:
            c.ok("CONFIG", "SET", "request-timeout", 3000)
            self.primary("CLIENT", "PAUSE", 600000, "WRITE")
            dumps = self.source.calls("dump")
            self.source("INCR", "counter")
            wait_until(lambda: self.proxy.info("errorstats").get("errorstat_INDOUBT"), 30, "the timeout")
            c.ok("CONFIG", "SET", "request-timeout", 600000)  # keeps the backend connection open
        # The import polls INFO. If its connections share a worker, that waits behind the write, and the message differs.
        wait_until(lambda: "1 queued, lag 0 B. Waiting for" in follower.output(), 30, "the import to wait")
        self.assertEqual(self.source.calls("dump"), dumps)
        self.primary("CLIENT", "UNPAUSE")
        self.wait_copied("second")
        self.run_cli(0, "--switch", "--skip-verify")
        self.assert_equal()

    def test_random_commands_and_faults(self):
        """The comparison also follows the faults before the failover, whose rescan would hide their effects."""
        generator, r, names = Generator(harness.SEED, 0), random.Random(harness.SEED), map("marker%d".__mod__, itertools.count())

        def restart_proxy():
            self.proxy.kill()
            self.proxy.start()

        def lose_replies():
            self.primary("CLIENT", "KILL", "TYPE", "normal")

        def lose_writes():
            self.disconnect_replica()
            self.wait_copied(next(names))
            self.fail_over()

        def lose_stream():
            self.source("CLIENT", "KILL", "TYPE", "replica")

        def lose_proxy_connections():
            with self.proxy.client() as c:
                c.ok("CLIENT", "KILL", "TYPE", "normal")

        faults = [restart_proxy, lose_proxy_connections, lose_replies, lose_stream] * min(harness.SIZE, 4)
        r.shuffle(faults)
        follower = self.follow("--skip-verify")
        for phase in (faults, [lose_writes]):
            with self.writing(self.source, generator.batch) as batches:
                for fault in phase:
                    goal = len(batches) + r.randrange(5, 25)
                    wait_until(lambda goal=goal: len(batches) > goal, 60, "more writes")
                    fault()
                    self.wait_copied(next(names))
            self.wait_equal()
        self.run_cli(0, "--switch")
        self.assertNotIn("Copying key", self.finish(follower, 0))
        self.run_cli(0, command="import verify")
        self.assertGreater(self.replica.calls("zincrby"), 0, "no command was replayed")
