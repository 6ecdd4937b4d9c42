"""Pipelined multi-key commands of one slot are bundled (proxy/order/bundle.h), but act like separate commands."""

import contextlib

import pytest

import harness
from delay_relay import DelayRelay
from harness import encode, slot_of, wait_until

JOBS = 8
QUEUE, OTHER = "{jobs}queue", "{jobs}other"
PUSH = "redis.call('LPUSH', KEYS[1], ARGV[1]) redis.call('LTRIM', KEYS[1], 0, 1)"
APPEND = "return redis.call('RPUSH', KEYS[1], ARGV[1])"
MAY_FAIL = "if ARGV[2] then return redis.error_reply(ARGV[2]) end "  # such a function always runs inside MULTI


class BundleTest(harness.ProxyTest):
    PRIMARIES = 2
    DIRECTIVES = {"workers": 1, "request-timeout": 60000, "topology-refresh": 60000}

    def setUp(self):
        self.cluster.flush()
        self.c = self.client()
        self.slot = slot_of(QUEUE)
        self.node = self.cluster.owner(self.slot)
        self.addCleanup(self.c, "FUNCTION", "FLUSH")

    def calls(self, body):
        """Returns the starts of the commands that run `body` as a script and as both kinds of function."""
        for name, text in (("plain", body), ("failing", MAY_FAIL + body)):
            self.c.ok("FUNCTION", "LOAD", "REPLACE", f"#!lua name={name}\nredis.register_function('{name}', function(KEYS, ARGV) {text} end)")
        starts = ("EVALSHA", self.c.ok("SCRIPT", "LOAD", body)), ("FCALL", "plain"), ("FCALL", "failing")
        return [(*start, 2, QUEUE, OTHER) for start in starts]


class SeparateCommands(BundleTest):
    def serve(self, wait, pipeline, server=None, database=0, count=JOBS):
        """Blocks workers in `wait`, runs the pipeline, and returns their replies."""

        def blocked():
            return sum(int(node.info("clients")["blocked_clients"]) for node in self.cluster.nodes)

        self.assertNoErrors(self.c.pipeline([("SELECT", database), ("DEL", QUEUE)]))
        wait_until(lambda: blocked() == 0, what="the earlier workers to leave")
        workers = [self.enterContext((server or self.proxy).client()) for _ in range(count)]
        for worker in workers:
            worker.ok("SELECT", database)
            worker.cmd(*wait)
        wait_until(lambda: blocked() == count, what="the workers to block")
        self.assertNoErrors(self.c.pipeline([("MSET", "{jobs}a", 1, "{jobs}b", 1)] * 2 + pipeline))
        self.assertEqual(blocked(), 0, pipeline[0])
        return [worker.read() for worker in workers]

    def assertGetsEveryJob(self, wait, pipeline, **options):
        self.assertEqual(sorted(int(reply[1]) for reply in self.serve(wait, pipeline, **options)), list(range(JOBS)))

    @pytest.mark.core
    @pytest.mark.long
    def test_capped_list(self):
        workers = [{}, {"database": 3}, {"server": self.node}, {"server": self.start_proxy()}]
        for call in self.calls(PUSH):
            for options in workers:
                self.assertGetsEveryJob(("BRPOP", QUEUE, 0), [(*call, job) for job in range(JOBS)], **options)

    def test_moved_elements(self):
        self.c.ok("HELLO", 3)
        for move in (("RPOPLPUSH", OTHER, QUEUE), ("LMOVE", OTHER, QUEUE, "LEFT", "LEFT")):
            self.c.ok("RPUSH", OTHER, *range(JOBS))
            self.assertGetsEveryJob(("BRPOP", QUEUE, 0), [move, ("RPOPLPUSH", QUEUE, "{jobs}unclaimed")] * JOBS)

    def test_replaced_key(self):
        for replace in (("RENAME", OTHER, QUEUE), ("ZUNIONSTORE", QUEUE, 1, OTHER), ("COPY", OTHER, QUEUE, "REPLACE")):
            pipeline = [command for job in range(JOBS) for command in (("DEL", OTHER), ("ZADD", OTHER, 0, job), replace)]
            for database in (0, 3):
                self.assertGetsEveryJob(("BZPOPMIN", QUEUE, 0), pipeline, database=database)

    def test_capped_sorted_set(self):
        for call in self.calls("redis.call('ZADD', KEYS[1], 0, ARGV[1]) redis.call('ZREMRANGEBYRANK', KEYS[1], 2, -1)"):
            self.assertGetsEveryJob(("BZPOPMIN", QUEUE, 0), [(*call, job) for job in range(JOBS)])

    def test_capped_stream(self):
        for call in self.calls("redis.call('XADD', KEYS[1], 'MAXLEN', 1, ARGV[1], 'f', 'v')"):
            (reply,) = self.serve(("XREAD", "BLOCK", 0, "STREAMS", QUEUE, 0), [(*call, job + 1) for job in range(JOBS)], count=1)
            self.assertEqual(reply, [[QUEUE.encode(), [[b"1-0", [b"f", b"v"]]]]])

    def test_time_advances_without_a_round_trip_for_each_call(self):
        def node_reads(call):
            before = int(self.node.info("stats")["total_reads_processed"])
            self.assertEqual(len(set(self.c.pipeline([call] * 1000))), 1000)
            return int(self.node.info("stats")["total_reads_processed"]) - before

        for call in self.calls("redis.call('INCR', KEYS[1]) return table.concat(redis.call('TIME'), '.')"):
            # Just after FUNCTION LOAD, the proxy lists the functions before each call.
            wait_until(lambda call=call: node_reads(call) < 250, what="the calls to be pipelined")


class SeparateCommandsWithoutModule(SeparateCommands):
    MODULE = False


class SeparateCommandsWithoutChains(SeparateCommands):
    """The module enforces locks, but KW.BUNDLE fails."""

    test_time_advances_without_a_round_trip_for_each_call = None

    def setUp(self):
        super().setUp()
        self.c.ok("DBSIZE")  # the proxy creates its user when it first connects
        for node in self.cluster.nodes:
            node("ACL", "SETUSER", "keyway-client", "-kw.bundle")
            self.addCleanup(node, "ACL", "SETUSER", "keyway-client", "+kw.bundle")


class Chains(BundleTest):
    def test_rejections_of_other_connections_do_not_cause_more(self):
        clients = self.c, self.enterContext(self.start_proxy().client())
        self.node("CLUSTER", "SETSLOT", self.slot, "STABLE")  # it counts as a rejection
        before = self.node.info("stats")["total_error_replies"]
        for client in clients * 3:
            self.assertNoErrors(client.pipeline([("MSET", QUEUE, 1, OTHER, 1)] * 100))
        self.assertEqual(self.node.info("stats")["total_error_replies"], before)

    def test_no_member_is_postponed_by_a_pause(self):
        direct = self.enterContext(self.node.client())
        member = ("KW.CHAIN:%d:%d" % (self.slot, direct.ok("KW.BUNDLE")), "INCR", QUEUE)
        self.assertEqual(direct(*member), 1)
        self.node("CLIENT", "PAUSE", 60000, "WRITE")
        self.addCleanup(self.node, "CLIENT", "UNPAUSE")
        self.assertIn("LOCKED", direct(*member).text)


class Interrupter(DelayRelay):
    """Splits the proxy's output after each marker in `actions`, and calls its action once the node has read that far."""

    def __init__(self, node):
        self.node, self.actions = node, []
        super().__init__(node.port, 0)

    def send(self, target, chunks):
        with contextlib.suppress(OSError):
            for _, data in iter(chunks.get, (0, b"")):
                while self.actions and self.actions[0][0] in data:
                    marker, action = self.actions.pop(0)
                    head, _, data = data.partition(marker)
                    target.sendall(head + marker)
                    self.node("PING")  # the node reads the other connection in the same iteration of its loop, or earlier
                    action()
                target.sendall(data)


class Interruptions(BundleTest):
    """The slot changes between two reads of one bundle."""

    @classmethod
    def pooled_cluster(cls):
        cluster = harness.Cluster(cls.PRIMARIES, module=cls.MODULE)
        cls.addClassCleanup(cluster.stop)
        source = cluster.owner(slot_of(QUEUE))
        cls.target = next(node for node in cluster.nodes if node is not source)
        cls.relay = Interrupter(source)
        cls.addClassCleanup(cls.relay.listener.close)
        port = cls.relay.listener.getsockname()[1]
        source("CONFIG", "SET", "cluster-announce-port", port)
        wait_until(lambda: b":%d@" % port in cls.target("CLUSTER", "NODES"), 30, "the announced port")
        return cluster

    def assertKeepsOrder(self, begin, end, ends_after=None):
        """Calls `begin` after job 2. Calls `end` after the job `ends_after`, or else after the node's rejections."""
        jobs = [b"job%d" % job for job in range(JOBS)]
        for call in self.calls(APPEND):
            c = self.enterContext(self.start_proxy(self.DIRECTIVES).client())
            c.ok("SCRIPT", "LOAD", APPEND)
            self.assertNoErrors(c.pipeline([(*call, "warm-up")] * 10 + [("DEL", QUEUE)]))
            errors = self.node.info("stats")["total_error_replies"]
            self.relay.actions = [(b"job2\r\n", begin)] + ([(b"job%d\r\n" % ends_after, end)] if ends_after else [])
            # OTHER does not exist, so a migrating slot rejects the calls, but not the pushes.
            c.send(b"".join(encode(*call, first) + encode("RPUSH", QUEUE, second) for first, second in zip(jobs[::2], jobs[1::2])))
            if not ends_after:
                wait_until(lambda errors=errors: int(self.node.info("stats")["total_error_replies"]) > int(errors) + 20, what="retries")
                end()
            self.assertEqual(c.read_n(JOBS), list(range(1, JOBS + 1)), call)
            self.assertEqual((self.relay.actions, c("LRANGE", QUEUE, 0, -1)), ([], jobs))

    def migrate(self):
        self.node("CLUSTER", "SETSLOT", self.slot, "MIGRATING", self.target.id)

    def cancel(self):
        self.node("CLUSTER", "SETSLOT", self.slot, "STABLE")

    def as_lock_holder(self, *command):
        return self.node("EVAL", "redis.call('KW.ENTER') return redis.call(unpack(ARGV))", 0, *command)

    def test_migration_starts(self):
        self.assertKeepsOrder(self.migrate, self.cancel)

    def test_migration_starts_and_is_canceled(self):
        self.assertKeepsOrder(self.migrate, self.cancel, ends_after=4)

    def test_migration_starts_long_after_the_filter_has_seen_it(self):
        """Valkey defers a SETSLOT in the same way while it waits for its replicas."""
        admin, direct = self.enterContext(self.node.client()), self.enterContext(self.node.client())
        self.addCleanup(self.cancel)
        self.assertNoErrors(admin.pipeline([("MULTI",), ("CLUSTER", "SETSLOT", self.slot, "MIGRATING", self.target.id)]))
        member = ("KW.CHAIN:%d:%d" % (self.slot, direct.ok("KW.BUNDLE")), "INCR", QUEUE)
        self.assertEqual(direct(*member), 1)
        self.assertEqual(admin("EXEC"), [b"OK"])
        self.assertIn("LOCKED", direct(*member).text)

    def test_lock(self):
        lengths = []

        def lock():
            self.as_lock_holder("HSET", harness.lock_hash(QUEUE), QUEUE, "owner")
            lengths.append(self.as_lock_holder("LLEN", QUEUE))

        def unlock():
            lengths.append(self.as_lock_holder("LLEN", QUEUE))
            self.as_lock_holder("DEL", harness.lock_hash(QUEUE))

        for ends_after in (None, 3, 4):
            self.assertKeepsOrder(lock, unlock, ends_after)
        self.assertEqual(lengths[::2], lengths[1::2], "a locked key has changed")


class InterruptionsWithoutModule(Interruptions):
    MODULE = False
    test_lock = test_migration_starts_long_after_the_filter_has_seen_it = None

    def test_migration_starts_and_is_canceled(self):
        """Nothing stops the later members, so the rejected ones must fail."""
        c = self.enterContext(self.start_proxy(self.DIRECTIVES).client())
        c.ok("RPUSH", QUEUE, "first")
        self.relay.actions = [(b"job2\r\n", self.migrate), (b"job5", self.cancel)]
        replies = c.pipeline([("EVAL", APPEND, 2, QUEUE, OTHER, "job%d" % job) for job in range(JOBS)])
        for reply in replies[2:5]:
            self.assertRegex(reply.text, "^TRYAGAIN .* The command did not run")
        self.assertEqual(c("LRANGE", QUEUE, 1, -1), [b"job0", b"job1", b"job5", b"job6", b"job7"])
