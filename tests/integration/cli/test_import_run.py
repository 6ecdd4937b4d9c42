"""One continuous run of keyway-cli import: its start, its verification, the operator's requests, and its effects on the source."""

import contextlib
import json
import os
import random
import signal
import socket
import subprocess
import time
from unittest import mock

import pytest

import command_generator
import harness
from command_comparison import sample_payloads, specs_of
from delay_relay import DelayRelay
from harness import ReplyError, wait_until
from import_harness import AGAIN, READY, START_OVER, Transfer, stalled

REPAIR = "Copying key"


class ImportTest(Transfer, harness.ProxyTest):
    PRIMARIES = 2

    def setUp(self):
        self.cluster.flush()
        self.prepare()

    def relay(self, delay=0):
        """Returns a relay in front of the proxy, and the options that select it."""
        relay = DelayRelay(self.proxy.port, delay)
        self.addCleanup(relay.listener.close)
        return relay, ("--proxy", "127.0.0.1:%d" % relay.listener.getsockname()[1])

    def require(self, command):
        if self.source("COMMAND", "INFO", command) == [None]:
            self.skipTest("the server lacks " + command)

    def send(self, *lines):
        with self.source.client() as c:
            self.assertNoErrors(c.pipeline([line.split() for line in lines]))

    def switch(self, follower, *args):
        output = self.run_cli(0, "--switch", *args)
        self.finish(follower, 0)
        self.assert_equal()
        return output


class OneRun(ImportTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_cut_over_and_go_back_on_a_terminal(self):
        keyboard, terminal = os.openpty()
        for fd in (keyboard, terminal):
            self.addCleanup(os.close, fd)
        for node in self.cluster.nodes:
            self.addCleanup(node, "CONFIG", "SET", "min-replicas-to-write", 0)
        with self.writing(self.source, lambda: [("INCR", "orders")]):
            run = self.follow(terminal=terminal)
            os.write(keyboard, b"switch later\n")
            self.wait_output(run, "Type 'switch'")
            self.wait_copied("still writable")
            os.write(keyboard, b"switch\n")
            self.wait_output(run, "type 'reverse'")
        self.assert_equal()
        self.assertError(self.source.client()("INCR", "orders"), "NOREPLICAS")
        self.client().ok("SET", "newer", 1)
        os.write(keyboard, b"reverse\n")
        self.wait_output(run, READY, 2)
        os.write(keyboard, b"switch now\n")
        self.assertEqual(self.finish(run, 0).count("are equal"), 3)
        self.assert_equal()
        self.assertEqual(self.source("INCR", "newer"), 2)

    @pytest.mark.core
    @pytest.mark.long
    def test_verify_says_yes_or_no_while_clients_write(self):
        r, new = random.Random(harness.SEED), self.client()
        self.fill("'ZADD', 'board', i, member", 2000, "player:")
        self.fill("'SET', member, i", 1000, "count:")
        self.send("XGROUP CREATE events g 0 MKSTREAM", "SET cold 1", "SET hot 1")

        def batch():
            n = r.randrange(1000)
            return [("INCR", "hot"), ("INCR", "count:%d" % n), ("ZINCRBY", "board", 7, "player:%d" % n), ("PFADD", "seen", r.random()),
                    ("SET", "brief:%d" % n, 1, "PX", 20), ("XADD", "events", "*", "n", n), ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "events", ">")]  # fmt: skip

        with self.writing(self.source, batch):
            follower = self.follow()
            self.run_cli(0, command="import verify")
            self.assertNotIn(REPAIR, follower.output())
            self.assertNoErrors(new.pipeline([("ZADD", "board", 1e9, "intruder"), ("DEL", "cold"), ("SET", "extra", 1)]))
            output = self.run_cli(3, command="import verify")
            for text in ("board: its value", "cold: it is missing", "extra: it exists only", "differs in 3 keys"):
                self.assertIn(text, output)
            self.assertEqual(new("MGET", "cold", "extra"), [None, b"1"])
            self.assertIn("--reverse", self.switch(follower, "--skip-verify"))  # not after known differences
        self.assertEqual(follower.output().count(REPAIR), 3, follower.output())

    def test_verify_compares_keys_that_are_always_queued(self):
        self.send("ZADD {z}from 1 a")
        _, options = self.relay(0.005)  # the key changes during every round trip
        with self.writing(self.source, lambda: [("ZUNIONSTORE", "{z}to", 1, "{z}from", "WEIGHTS", random.random())], 0.001, 0):
            self.follow(*options)
            self.assertIn("All keys and functions are equal", self.run_cli(0, *options, command="import verify"))
            self.send("ACL SETUSER default -client|pause")
            verify = self.start(*options, command="import verify")
            status = verify.wait(90 * harness.TIME_SCALE)  # 0 only if the writer has stalled
            self.assertIn({0: "are equal", 1: "Cannot compare 1 constantly changing key"}[status], verify.output())

    def test_verify_finds_an_element_that_shifts_between_pages(self):
        for fill, damage, read, shifts in (
            ("'RPUSH', 'key', member", ("LSET", "key", 250, "x"), b"LRANGE", ["LMOVE key key LEFT RIGHT"] * 30 + ["LPOP key 30"]),
            ("'ZADD', 'key', i, member", ("ZINCRBY", "key", 0.5, "m250"), b"\r\nZ", ["ZREMRANGEBYRANK key 0 149"]),
        ):
            with self.subTest(fill):
                self.setUp()
                self.fill(fill, 2000, "m")
                relay, options = self.relay()
                follower = self.follow(*options)
                self.client().ok(*damage)
                relay.hold_from(read)
                verify = self.start(*options, command="import verify")
                wait_until(lambda relay=relay: not relay.is_open.is_set(), 30, "the first page")
                self.send(*shifts)
                relay.is_open.set()
                self.assertIn("key: its value differs", self.finish(verify, 3))
                follower.kill()

    def test_verify_limits_the_bytes_in_a_page_of_a_busy_list(self):
        self.fill("'RPUSH', 'key', member", 2400, "x" * 4000)
        relay, options = self.relay()
        self.follow("--skip-verify", *options)
        self.send("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 10000")
        relay.hold_from(b"LRANGE")
        verify = self.start(*options, command="import verify")
        wait_until(lambda: not relay.is_open.is_set(), 30, "the first page")
        self.send("LTRIM key 700 -1")  # asks for an overlap of 1,400 elements
        relay.is_open.set()
        self.finish(verify, 0)
        pages = [int(argv[3]) - int(argv[2]) for _, _, _, argv, *_ in self.source("SLOWLOG", "GET", -1) if argv[0] == b"LRANGE"]
        self.assertLess(max(pages) * 4000, 4 << 20)

    def test_verify_is_throttled_again_once_its_pause_ends(self):
        self.fill("'RPUSH', 'key', member", 4200, "x" * 20)  # 21 pages
        relay = DelayRelay(self.source.port, 0.002)
        self.addCleanup(relay.listener.close)
        address = "127.0.0.1:%d" % relay.listener.getsockname()[1]
        self.follow("--skip-verify", "--share", "4", source=address)
        script = "redis.call('RENAME', 'key', 'other'); redis.call('LSET', 'other', 0, ARGV[1]); redis.call('RENAME', 'other', 'key')"
        relay.hold_from(b"PAUSE")
        with self.writing(self.source, lambda: [("EVAL", script, 0, random.random())], backoff=0):
            verify = self.start(command="import verify", source=address)
            wait_until(lambda: not relay.is_open.is_set(), 60, "the pause")
        relay.hold_from(b"\r\n200\r\n$3\r\n399\r\n")
        relay.is_open.set()
        wait_until(lambda: not relay.is_open.is_set(), 30, "the second page")
        self.send("DEL missing")  # waits for the pause to end
        begun = time.monotonic()
        relay.is_open.set()
        self.finish(verify, 0)
        self.assertGreater(time.monotonic() - begun, 17 * 0.004 / 0.04)  # pages, their round trip, and the share

    def test_going_back_does_not_inherit_force(self):
        keyboard, terminal = os.openpty()
        for fd in (keyboard, terminal):
            self.addCleanup(os.close, fd)
        self.send("SET a 1")
        run = self.follow("--force", terminal=terminal)
        os.write(keyboard, b"switch\n")
        self.wait_output(run, "type 'reverse'")
        self.cluster.flush()
        os.write(keyboard, b"reverse\n")
        self.assertIn("is empty in Keyway", self.finish(run, 1, 15))
        self.assertEqual(self.source("GET", "a"), b"1")

    def test_verifying_the_way_back_needs_no_other_password(self):
        self.source = self.enterContext(harness.Server(password="old"))
        self.enterContext(mock.patch.dict(os.environ, KEYWAY_SOURCE_PASSWORD="old"))
        self.send("SET a 1")
        self.run_cli(0, "--switch")
        self.run_cli(0, "--reverse", command="export verify")
        self.assertIn("'target-password'", self.run_cli(1, command="export verify"))  # it could be any server
        self.follow("--reverse", command="export")
        self.run_cli(0, command="export verify")

    def test_keyway_is_changed_while_the_import_waits(self):
        self.send("MSET a 1 b 2")
        follower = self.follow()
        self.client().ok("FLUSHALL")
        output = self.switch(follower, "--json")
        self.assertTrue(json.loads(output[output.index("{") :])["switched"])

    @pytest.mark.core
    @pytest.mark.long
    def test_functions_that_cannot_be_listed_are_not_replaced(self):
        code, old = "#!lua name=app\nredis.register_function('version', function() return %d end)", self.client()
        self.addCleanup(old, "FUNCTION", "FLUSH")
        self.send("ACL SETUSER default -function|list")
        old.ok("SET", "a", 1)
        self.run_cli(0, "--no-follow", command="export")  # without libraries, the permission is not needed
        old.ok("FUNCTION", "LOAD", code % 1)
        self.source("FUNCTION", "LOAD", code % 7)
        self.assertIn("Cannot list the functions on", self.run_cli(1, "--no-follow", *START_OVER, command="export"))
        self.assertEqual(self.source("FCALL", "version", 0), 7)

    @pytest.mark.core
    @pytest.mark.long
    def test_export_wakes_a_server_whose_reply_is_late(self):
        class LateReply(DelayRelay):
            """Holds the reply to RESTORE until an empty command arrives."""

            was_woken = False

            def delay_of(self, data):
                if b"RESTORE" in data:
                    self.hold_from(b"+OK")
                elif data.startswith(b"*0\r\n") and not self.is_open.is_set():
                    self.was_woken = True
                    self.is_open.set()
                return 0

        relay = LateReply(self.source.port, 0)
        self.addCleanup(relay.listener.close)
        self.client().ok("HSET", "a", "field", 1)
        self.run_cli(0, "--no-follow", command="export", source="127.0.0.1:%d" % relay.listener.getsockname()[1])
        self.assertTrue(relay.was_woken)
        self.assert_equal()

    @pytest.mark.core
    @pytest.mark.long
    def test_only_a_role_change_of_the_target_counts_as_lost_writes(self):
        """Its first replica also gives it a new replication ID."""
        self.client().ok("SET", "a", 1)
        export = self.follow(command="export")
        self.source("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        with harness.Server() as other:
            other("REPLICAOF", harness.HOST, self.source.port)
            harness.wait_until(lambda: other("GET", "a"), 30, "the full sync")
            self.run_cli(0, command="export verify")
            self.assertNotIn(AGAIN, export.output())
            other("REPLICAOF", "NO", "ONE")
            with stalled(export):
                self.source("REPLICAOF", harness.HOST, other.port)
                self.source("REPLICAOF", "NO", "ONE")
        self.wait_output(export, "may have lost writes")

    def test_skip_verify_does_not_forget_known_differences(self):
        self.send("SET a 1")
        follower = self.follow("--skip-verify")
        self.client().ok("SET", "a", 2)
        self.assertIn("A cutover replaces", self.run_cli(3, command="import verify"))
        self.switch(follower)

    def test_no_cutover_while_a_key_keeps_differing(self):
        self.send("SET a 1")
        follower = self.follow()
        with self.writing(self.proxy, lambda: [("INCR", "a")], backoff=0):
            self.assertIn("Cannot verify key a", self.run_cli(1, "--switch"))
        self.assertEqual(self.source.calls("client|pause"), 0)
        self.run_cli(0, "--switch", "--skip-verify")  # as the error suggests
        self.finish(follower, 0)

    @pytest.mark.core
    @pytest.mark.long
    def test_failed_cutover_leaves_the_import_running_and_the_source_writable(self):
        self.send("SET a 1", "SELECT 3", "SET other 1")
        follower = self.follow("--db", "0")
        self.assertIn("database 3 of %s also has keys" % self.source.addr, self.run_cli(1, "--db", "0", "--switch"))
        for command, error in (("client|pause", "Cannot pause writes"), ("config|set", "Cannot set"), ("config|get", "Cannot read")):
            self.send("ACL SETUSER default -" + command)
            self.assertRegex(self.run_cli(1, "--db", "0", "--switch", "--force"), "(?s)%s.*still copying changes" % error)
            self.send("ACL SETUSER default +" + command)
            self.wait_copied(command)
        self.assertNotIn(AGAIN, follower.output())
        self.assertIn("To undo this, run: redis-cli", self.switch(follower, "--db", "0", "--force"))

    @pytest.mark.core
    @pytest.mark.long
    def test_import_started_with_switch_survives_a_failed_cutover_on_a_terminal(self):
        for cuts_over in (False, True):
            keyboard, terminal = os.openpty()
            for fd in (keyboard, terminal):
                self.addCleanup(os.close, fd)
            self.send("SET a 1", "ACL SETUSER default -client|pause")
            run = self.follow("--switch", *START_OVER, terminal=terminal)
            self.assertRegex(run.output(), "(?s)Cannot pause writes.*type 'switch'")
            self.wait_copied("still writable %s" % cuts_over)
            self.send("ACL SETUSER default +client|pause")
            if cuts_over:
                os.write(keyboard, b"switch\n")
                self.wait_output(run, "type 'reverse'")
            self.stop(run)
            self.assertEqual("--reverse" in self.finish(run, 0 if cuts_over else 1), cuts_over)
        self.assert_equal()

    def test_cutover_that_loses_its_connection_leaves_the_source_writable(self):
        relay = DelayRelay(self.source.port, 0)
        self.addCleanup(relay.listener.close)
        address = "127.0.0.1:%d" % relay.listener.getsockname()[1]
        follower = self.follow(source=address)
        relay.hold_from(b"SET\r\n$21\r\nmin-replicas-to-write")
        request = self.start("--switch", source=address)
        wait_until(lambda: not relay.is_open.is_set(), 30, "the cutover")
        self.send("CONFIG SET min-replicas-to-write 1000000", "CLIENT KILL TYPE normal")  # only the reply is lost
        relay.is_open.set()
        self.assertIn("still copying changes", self.finish(request, 1))
        self.wait_copied("still writable")
        self.run_cli(0, "--switch", source=address)
        self.finish(follower, 0)

    def test_no_follow_verifies_and_takes_no_requests(self):
        self.send("SET a 1")
        relay, options = self.relay()
        relay.hold_from(b"TYPE")
        copy = self.start("--no-follow", *options)
        wait_until(lambda: not relay.is_open.is_set(), 30, "the comparison")
        self.client().ok("SET", "a", 2)
        with stalled(copy):
            relay.is_open.set()
            request = self.start("--switch", *options)
            self.wait_output(request, "Waiting for the running import")
        self.assertIn("accepts no requests", self.finish(request, 1))
        self.assertIn(REPAIR, self.finish(copy, 0))
        self.assert_equal()
        self.send("SET writable 1")

    def test_canceled_request_does_not_cut_over(self):
        follower = self.follow()
        follower.send_signal(signal.SIGSTOP)
        request = self.start("--switch")
        self.wait_output(request, "Waiting for the running import")
        request.terminate()
        request.wait()
        follower.send_signal(signal.SIGCONT)
        self.run_cli(0, command="import verify")
        self.wait_copied("still writable")

    def test_canceled_request_stops_its_repairs(self):
        self.send("SET a 1")
        relay, options = self.relay()
        follower, new = self.follow(*options), self.client()
        new.ok("SET", "a", 2)
        relay.hold_from(b"TYPE")
        request = self.start("--switch", *options)
        wait_until(lambda: not relay.is_open.is_set(), 30, "the comparison")
        request.terminate()
        request.wait()
        relay.is_open.set()
        wait_until(lambda: REPAIR in follower.output() or "differs in 1 key" in follower.output(), 30, "the result")
        self.assertNotIn(REPAIR, follower.output())
        self.assertEqual(new("GET", "a"), b"2")

    def test_socket_name_cannot_be_taken(self):
        first = self.follow()
        first.send_signal(signal.SIGSTOP)
        os.waitpid(first.pid, os.WUNTRACED)
        files = {os.readlink(entry.path) for entry in os.scandir("/proc/%d/fd" % first.pid)}
        with open("/proc/net/unix", errors="replace") as table:
            rows = [line.rstrip("\n").split(None, 7) for line in table]
        (name,) = [row[7].replace("@", "\0") for row in rows if len(row) == 8 and "socket:[%s]" % row[6] in files]
        first.kill()
        first.wait()
        with socket.socket(socket.AF_UNIX) as intruder, socket.socket(socket.AF_UNIX) as waiting:
            intruder.bind(name)
            intruder.listen(0)
            waiting.connect(name)  # fills the backlog, so the next connect() would block
            follower = self.follow()
            self.finish(self.start("--switch"), 0, 15)
            self.finish(follower, 0)

    def test_checks(self):
        self.source("CONFIG", "SET", "repl-backlog-size", "1mb")
        self.source("SETRANGE", "large", 20 << 20, "x")
        for node in self.cluster.nodes:
            self.addCleanup(node, "CONFIG", "SET", "maxmemory", 0)
            node("CONFIG", "SET", "maxmemory", 1)
        self.assertRegex(self.run_cli(1), r"(?s)the shards have only.*repl-backlog-size 64mb")

    def test_replica_reads_cannot_verify(self):
        new = self.client()
        self.addCleanup(new, "CONFIG", "SET", "read-from", "primary")
        new.ok("CONFIG", "SET", "read-from", "replica")
        self.assertIn("reads from replicas", self.run_cli(1, "--switch"))

    def test_restarts_are_explained(self):
        self.send("SET a 1", "CONFIG SET repl-backlog-size 16384")
        follower = self.follow()
        self.assertNotIn(AGAIN, follower.output())
        for count, (cause, reason) in enumerate((
            (lambda: self.fill("'SET', 'a', member", 30, "x" * 20000), "backlog holds only 16.*CONFIG SET repl-backlog-size 64mb"),
            (lambda: self.send("DEBUG CHANGE-REPL-ID"), "new replication history"),
            (lambda: self.send("SWAPDB 0 1"), "ran the command 'SWAPDB'"),
        ), 2):  # fmt: skip
            with stalled(follower):
                self.send("CLIENT KILL TYPE replica")
                cause()
            self.wait_output(follower, READY, count)
            self.assertRegex(follower.output(), AGAIN + ", because .*" + reason)
            self.assertEqual(self.source.info("stats")["sync_full"], "1")
            self.assert_equal()

    def test_vector_sets(self):
        self.require("VRANGE")
        self.fill("'VADD', 'vectors', 'VALUES', 3, i, i % 7, 1, member, 'SETATTR', '{}'", 450, "v")
        self.follow()
        self.run_cli(0, command="import verify")
        for change in (("VSETATTR", "vectors", "v99", '{"a":1}'), ("VADD", "vectors", "VALUES", 3, 0, 0, 1, "v99", "SETATTR", "{}")):
            self.client().ok(*change)
            self.assertIn("vectors: its value differs", self.run_cli(3, command="import verify"))
        self.run_cli(0, "--switch")
        self.run_cli(0, command="import verify")


class StartingOver(ImportTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_stopped_import_starts_over_only_when_told_to(self):
        self.send("MSET a 1 deleted 1", "SELECT 1", "SET b 1")
        new = self.client()
        self.assertNoErrors(new.pipeline([("SELECT", 9), ("SET", "another application", 1), ("SELECT", 0)]))
        first = self.follow()
        self.assertIn("already running", self.run_cli(1, *START_OVER))
        first.kill()
        first.wait()
        self.send("DEL deleted")
        for args in ([], ["--switch"], ["--no-follow"]):
            self.assertRegex(self.run_cli(1, *args), "is not empty.*add --flush-target")
        self.assertIn("add --yes", self.run_cli(1, "--flush-target"))
        self.assertIn("would delete 2 keys in database 0", self.run_cli(0, "--dry-run", *START_OVER))
        self.send("ACL SETUSER default -psync")
        self.assertIn("Cannot replicate", self.run_cli(1, *START_OVER))
        self.assertEqual(new("DBSIZE"), 2)
        self.send("ACL SETUSER default +psync")
        before = self.source.calls("exists")
        output = self.run_cli(0, "--no-follow", "--skip-verify", *START_OVER)
        self.assertRegex(output, "(?s)deletes 2 keys in database 0.*deletes 1 key in database 1.*database 9 .* They are kept")
        self.assertEqual(self.source.calls("exists") - before, 2, "the old keys were still there after the copy")
        self.assert_equal()
        self.assertEqual(new.pipeline([("SELECT", 9), ("DBSIZE",)]), [b"OK", 1])
        self.assertEqual(os.listdir(self.directory), [])

    @pytest.mark.core
    @pytest.mark.long
    def test_repeating_a_cutover_never_deletes_newer_writes(self):
        self.send("SET a 1")
        undo = self.run_cli(0, "--switch", *START_OVER).split("To undo this, run: ")[1].splitlines()[0]
        new = self.client()
        new.ok("SET", "a", 2)
        for args in (["--switch"], ["--switch", *START_OVER], START_OVER):
            output = self.run_cli(1, *args)
            self.assertIn("The cutover is already done", output)
            self.assertIn(undo, output)
        self.follow("--reverse", command="export")  # makes the source writable
        self.assertIn("source of a running import or export", self.run_cli(1, "--switch", *START_OVER))
        self.assertEqual(new("GET", "a"), b"2")

    @pytest.mark.core
    @pytest.mark.long
    def test_import_that_runs_elsewhere_is_not_taken_for_a_stopped_one(self):
        """Both would replay each command. The second cannot find the first, because it names another proxy address."""
        self.send("SET a 1")
        self.follow()
        _, options = self.relay()
        for args in (START_OVER, ["--db", "0", *START_OVER], []):
            self.assertIn("Another import or export is reading", self.run_cli(1, "--switch", *options, *args))
        self.run_cli(0, "--no-follow", "--into", "1")
        self.run_cli(0, "--no-follow", "--into", "1", "--force", *START_OVER)

    def test_repeating_an_interrupted_cutover_deletes_nothing(self):
        self.send("SET a 1")
        relay = DelayRelay(self.source.port, 0)
        self.addCleanup(relay.listener.close)
        relay.hold_from(b"UNPAUSE")
        first = self.start("--switch", source="127.0.0.1:%d" % relay.listener.getsockname()[1])
        wait_until(lambda: not relay.is_open.is_set(), 30, "the cutover")
        first.kill()
        first.wait()
        relay.is_open.set()
        self.run_cli(0, command="import verify")
        self.client().ok("SET", "a", 2)
        self.assertIn("or was interrupted", self.run_cli(1, "--switch", *START_OVER))
        self.assertEqual(self.client()("GET", "a"), b"2")

    @pytest.mark.core
    @pytest.mark.long
    def test_source_is_never_emptied(self):
        node, key = self.cluster.nodes[0], self.cluster.key(0)
        self.client().ok("SET", key, 1)
        self.assertIn("the same data", self.run_cli(1, "--cluster", *START_OVER, source=node.url))
        self.addCleanup(node, "CONFIG", "SET", "repl-diskless-sync-delay", node("CONFIG", "GET", "repl-diskless-sync-delay")[1])
        node("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        self.source("CONFIG", "SET", "masteruser", node.user, "masterauth", node.password)
        self.source("REPLICAOF", harness.HOST, node.port)
        wait_until(lambda: self.source.info("replication")["master_link_status"] == "up", 30, "the full sync")
        for command in ("import", "export"):
            self.assertIn("the same data", self.run_cli(1, *START_OVER, command=command))
        self.assertEqual((node("GET", key), self.source("GET", key)), (b"1", b"1"))


class LostConnections(ImportTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_import_reconnects_to_both_sides(self):
        self.send("SET counter 0")
        follower, new = self.follow(), self.client()
        for count, side in enumerate((self.source, new, self.source, new), 1):
            with stalled(follower):
                side("CLIENT", "KILL", "TYPE", "normal")
            self.send("INCR counter")
            self.wait_output(follower, "Reconnected to", count)
            self.wait_equal()
        self.switch(follower, "--skip-verify")
        self.assertNotIn(AGAIN, follower.output())

    @pytest.mark.core
    @pytest.mark.long
    def test_library_with_state_is_imported(self):
        code, new = b"#!lua name=ids\nlocal n = 0 redis.register_function('id', function() n = n + 1 return n end)", self.client()
        self.addCleanup(new, "FUNCTION", "FLUSH")
        self.source("FUNCTION", "LOAD", code)
        self.run_cli(0, "--no-follow")
        self.assertEqual(new("FUNCTION", "LIST", "LIBRARYNAME", "ids", "WITHCODE")[0][-1], code)

    @pytest.mark.long
    def test_deleted_library_does_not_stay_on_the_target(self):
        code, new = "#!lua name=%s\nredis.register_function('%s', function() return 1 end)", self.client()
        self.addCleanup(new, "FUNCTION", "FLUSH")
        new.ok("FUNCTION", "LOAD", code % ("foreign", "other"))
        self.source("FUNCTION", "LOAD", code % ("first", "run"))
        follower = self.follow()
        for deletion, name in (("FUNCTION DELETE first", "second"), ("FUNCTION FLUSH", "third")):
            with stalled(follower):
                new("CLIENT", "KILL", "TYPE", "normal")
                self.send(deletion)
                self.source("FUNCTION", "LOAD", code % (name, "run"))  # fails while the old library has that function
            self.run_cli(0, command="import verify")
            names = {library[1] for library in new("FUNCTION", "LIST") if not library[1].startswith(b"keyway")}
            self.assertEqual(names, {b"foreign", name.encode()})

    @pytest.mark.core
    @pytest.mark.long
    def test_import_stops_if_its_address_leads_to_another_cluster(self):
        other = harness.Cluster(1)
        self.addCleanup(other.stop)
        other_proxy = self.start_proxy(nodes=other)
        stranger = self.enterContext(other_proxy.client())
        stranger.ok("MSET", "{a}shared", "theirs", "{a}own", "theirs")
        self.send("SET {a}shared ours")
        relay, options = self.relay()
        follower = self.follow(*options)
        with stalled(follower):
            relay.port = other_proxy.port
            self.client()("CLIENT", "KILL", "TYPE", "normal")
            self.send("APPEND {a}shared !")
        self.wait_output(follower, "no longer leads to")
        self.finish(follower, 1)
        self.assertEqual(stranger("MGET", "{a}shared", "{a}own"), [b"theirs"] * 2)

    def test_export_stops_if_its_address_leads_to_another_server_with_keys(self):
        stranger = self.enterContext(harness.Server().start())
        stranger("SET", "own", "theirs")
        self.client().ok("SET", "a", 1)
        relay = DelayRelay(self.source.port, 0)
        self.addCleanup(relay.listener.close)
        export = self.follow(command="export", source="127.0.0.1:%d" % relay.listener.getsockname()[1])
        relay.port = stranger.port
        self.source("CLIENT", "KILL", "TYPE", "normal")
        self.wait_output(export, "no longer leads to")
        self.finish(export, 1)
        self.assertEqual(stranger("KEYS", "*"), [b"own"])

    @pytest.mark.core
    @pytest.mark.long
    def test_import_waits_if_it_cannot_open_a_connection(self):
        class Refusing(DelayRelay):
            """Closes the next `refusals` connections that select a database."""

            refusals = 0

            def receive(self, source, chunks):
                with contextlib.suppress(OSError):
                    while data := source.recv(65536):
                        if self.refusals and b"SELECT" in data:
                            self.refusals -= 1
                            source.shutdown(socket.SHUT_RDWR)
                            break
                        chunks.put((0, data))
                chunks.put((0, b""))

        relay = Refusing(self.proxy.port, 0)
        self.addCleanup(relay.listener.close)
        self.send("SET counter 0")
        options = ("--proxy", "127.0.0.1:%d" % relay.listener.getsockname()[1])
        follower = self.follow(*options)
        causes = {
            "a reconnect": lambda: self.client()("CLIENT", "KILL", "TYPE", "normal"),
            "a new database": lambda: self.send("SELECT 1", "SET other 1"),
            "a rescan": lambda: self.send("SWAPDB 0 1"),
        }
        for count, (cause, provoke) in enumerate(causes.items(), 1):
            with stalled(follower):
                relay.refusals = 2
                provoke()
                self.send("INCR counter")
            self.wait_output(follower, "Reconnected to", count)
            self.wait_equal()
            self.assertEqual(relay.refusals, 0, cause)
        self.switch(follower, "--skip-verify", *options)

    def test_export_survives_a_restart_of_its_target(self):
        self.client().ok("SET", "a", 1)
        export = self.follow(command="export")
        self.source.restart()
        self.wait_output(export, READY, 2)
        self.assert_equal()

    def test_copy_is_kept_if_the_source_restarts_empty(self):
        self.send("SET a 1")
        follower = self.follow()
        self.source.restart()
        self.assertRegex(self.finish(follower, 1), "(?s)may have lost its data.*cannot be resumed")
        self.assertEqual(self.client()("GET", "a"), b"1")


class Source(ImportTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_no_fork_no_acknowledgment_and_no_delayed_shutdown(self):
        self.send("CONFIG SET repl-diskless-sync-delay 60 shutdown-timeout 600")
        follower = self.follow()
        self.assertEqual(self.source.info("stats")["total_forks"], "0")
        with self.source.client() as c:
            self.assertEqual(c.pipeline([("SET", "a", 1), ("WAIT", 1, 1200)])[1], 0)
        self.source.proc.terminate()
        self.source.proc.wait(20)
        self.wait_output(follower, "Waiting for %s to return" % self.source.addr)

    def test_source_without_diskless_sync_saves_nothing(self):
        self.send("CONFIG SET repl-diskless-sync no")
        self.follow()
        self.assertNotIn("target: disk", harness.processes.read_logs([self.source.log_path]))

    def test_import_does_not_stand_in_for_a_replica(self):
        replica = harness.Server().start()
        self.addCleanup(replica.kill)
        replica("REPLICAOF", *self.source.addr.split(":"))
        self.send("CONFIG SET min-replicas-to-write 1")
        wait_until(lambda: self.source.info("replication")["min_slaves_good_slaves"] == "1")
        follower = self.follow()
        replica.kill()
        self.assertIn("too few replicas", self.finish(follower, 1))
        self.assertError(self.source.client()("SET", "a", 1), "NOREPLICAS")

    def test_a_failover_of_the_source_is_reported_at_once(self):
        self.send("CONFIG SET repl-diskless-sync-delay 0")
        with harness.Server() as other:
            other("REPLICAOF", harness.HOST, self.source.port)
            wait_until(lambda: other.info("replication")["master_link_status"] == "up")
            follower = self.follow()
            other("REPLICAOF", "NO", "ONE")
            self.source("REPLICAOF", harness.HOST, other.port)
            self.wait_output(follower, "has become a replica of " + other.addr)
            other("SET", "later", 1)
            wait_until(lambda: self.client()("GET", "later"), 30, "the import to continue")

    def test_sentinel_does_not_record_the_import(self):
        port, path = harness.free_port(), os.path.join(self.directory, "sentinel.conf")
        with open(path, "w") as file:
            file.write("port %d\nsentinel monitor old %s 1\n" % (port, self.source.addr.replace(":", " ")))
        sentinel = subprocess.Popen([self.source.program, path, "--sentinel"], stdout=subprocess.DEVNULL)
        self.addCleanup(sentinel.wait)
        self.addCleanup(sentinel.kill)
        wait_until(lambda: self.source("PUBSUB", "NUMSUB", "__sentinel__:hello")[1])
        self.follow()
        with harness.Client(port) as c:
            c.ok("SENTINEL", "DEBUG", "INFO-PERIOD", 100)
            wait_until(lambda: "slave0:" in repr(c.ok("SENTINEL", "INFO-CACHE", "old")))
            self.assertEqual(c.ok("SENTINEL", "REPLICAS", "old"), [])


class Writes(command_generator.Generator):
    """Generates every command with keys that the server describes, and keeps their random effects."""

    def repairs(self, step):
        return []

    def key_for(self, spec):
        if spec.group in ("array", "module") and self.r.random() < 0.9:
            return "{%s}%s" % (self.tag, spec.group)
        return super().key_for(spec)

    def batch(self):
        self.new_tag()
        names = [n for n in self.keyed if self.specs.callable[n].args and ("write" in self.specs.callable[n].flags or n == "eval")]
        names += [n for n in names if self.specs.callable[n].group == "stream"] * 3  # they have the most forms
        self.r.shuffle(names)
        vectors = [["VADD", "vectors", "VALUES", 2, self.r.random(), 1, self.r.randrange(5)], ["VREM", "vectors", self.r.randrange(5)]]
        return [step.argv for name in names for step in self.single(name)] + vectors


class Replay(ImportTest):
    """These compare before any verification, so that no repair hides a wrong replay."""

    TEST_TIMEOUT = 600

    def test_trim_with_limit_is_replayed(self):
        self.fill("'XADD', 'events', '*', 'f', member", 900, "v")
        follower, dumps = self.follow("--skip-verify"), self.source.calls("dump")
        self.send("XADD events MAXLEN ~ 5 LIMIT 200 * limit 1", "XTRIM events MAXLEN ~ 5 LIMIT 100")
        self.switch(follower)
        self.assertEqual(self.source.calls("dump"), dumps)

    def test_idempotent_producers(self):
        self.require("XIDMPRECORD")
        self.send("XADD manual * f 0", "XADD auto * f 0", "SET marker0 0", "SET marker1 0")
        follower, dumps = self.follow("--skip-verify"), self.source.calls("dump")
        for n in range(2):
            calls = ["XADD manual IDMP 7 %d * f 1" % n, "XADD auto IDMPAUTO limit * g %d" % n]
            self.send(*calls * 2)
            self.wait_copied("marker%d" % n)
        self.assertEqual(self.source.calls("dump"), dumps)
        self.switch(follower)
        self.assertNoErrors(self.client().pipeline([call.split() for call in calls]))  # duplicates
        self.assert_equal()

    def test_unreplicated_removal_of_a_pending_entry(self):
        self.require("XDELEX")
        self.send("XADD s 1-1 f 1", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >", "XTRIM s MAXLEN 0")
        follower = self.follow("--skip-verify")
        self.send("XDELEX s DELREF IDS 1 1-1")
        self.switch(follower)

    def test_unreplicated_update_of_a_vector(self):
        self.require("VRANGE")
        for args in (["--skip-verify"], []):
            self.setUp()
            self.send("VADD once VALUES 2 1 2 e", "VADD often VALUES 2 1 2 e")
            with self.writing(self.source, lambda: [("VADD", "often", "VALUES", 2, random.random(), 1, "e")]):
                follower = self.follow(*args)
                self.send("VADD once VALUES 2 9 1 e")
                self.switch(follower, "--skip-verify")
            for key in ("once", "often"):
                self.assertEqual(self.client()("VEMB", key, "e"), self.source("VEMB", key, "e"))

    def test_renamed_and_unknown_commands(self):
        path = os.path.join(self.directory, "renamed.conf")
        with open(path, "w") as file:
            file.write("rename-command FLUSHDB wipe\nrename-command MOVE shift\n")
        self.prepare({"include": path})
        self.send("MSET a 1 b 2")
        follower = self.follow("--skip-verify")
        for commands, text in ((["shift a 1"], READY), (["wipe", "SET c 1"], "ran the command 'flushdb'"),
                               (["ACL SETUSER default -command", "wipe"], "ran an unknown command")):  # fmt: skip
            self.send(*commands)
            self.wait_output(follower, text)
            self.wait_equal()

    def test_random_commands_of_every_kind(self):
        """Compares after every few commands, because a later copy of the key would hide a wrong replay."""
        c = self.source.client()
        self.addCleanup(c.close)

        def keys_of(argv):
            reply = c("COMMAND", "GETKEYS", *argv)
            return [] if isinstance(reply, ReplyError) else reply

        generator = Writes(harness.SEED, specs_of(self.source), 2, keys_of, sample_payloads(self.source), False)
        follower = self.follow("--skip-verify")
        for _ in range(4 * harness.SIZE):
            commands = generator.batch()
            c.pipeline([step.argv for kind in command_generator.ALL_TYPES for step in generator.fill(kind)])
            for at in range(0, len(commands), 25):
                self.wait_equal(exact=False)
                with stalled(follower), self.source.client() as writer:  # A transaction never blocks, and some calls get two replies.
                    writer.send(b"".join(harness.encode(*argv) for call in commands[at : at + 25] for argv in (["MULTI"], call, ["EXEC"])))
                    writer.cmd("ECHO", "end of batch")
                    while writer.read() != b"end of batch":
                        pass
                for key, ttl in zip(keys := c.ok("KEYS", "*"), c.pipeline([("PTTL", key) for key in keys])):
                    if 0 <= ttl < 600000:
                        c.ok("PEXPIRE", key, 3600000)
        self.wait_equal(exact=False)
        self.assertIn(self.start(command="import verify").wait(90 * harness.TIME_SCALE), (0, 3))
        self.assertNotRegex(follower.output(), r"Key (?!vectors|\S*module)\S+: it")  # VADD is not always replicated
        self.run_cli(0, "--switch")
        self.assert_equal(exact=False)
