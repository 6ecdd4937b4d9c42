"""
A step that takes its node down runs twice, and its transaction is then parked until it is retried or aborted.

The steps here are only slow. The tests send SIGKILL to a node while it runs one.
"""

import json
import pathlib
import re
import select
import signal
import subprocess
import time

import harness
import module_steps
import pytest
import web
from cli_harness import DEGRADED, FAILED, CliTest
from harness import ReplyError, encode, wait_until
from meta_harness import SECRET

HOME, PARTICIPANT = range(2)
ENTER_AND_CALL = "redis.call('KW.ENTER') return redis.call(unpack(ARGV))"
# Takes several seconds on the second key's shard, while that key has its initial value.
SLOW_TRANSFER = """redis.call('DECRBY', KEYS[1], 30)
local target = KEYS[2] or ARGV[1]
redis.call('BITFIELD', target) -- cannot run on a copy
if redis.call('INCRBY', target, 30) == 130 then for i = 1, 2e9 do end end
return 'done'"""
SLOW_READ = "redis.call('GET', KEYS[1]) redis.call('GET', KEYS[2]) for i = 1, 2e9 do end"


def multi(*commands):
    return [("MULTI",), *commands, ("EXEC",)]


def cpu_seconds(node):
    return time.clock_gettime(~node.proc.pid << 3 | 2)


class ParkedTest(CliTest):
    meta_nodes = 1
    meta_directives = {}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.meta.attach(cls.cluster)

    def setUp(self):
        self.meta.wait_in_sync()
        self.a, self.b = (self.cluster.key(shard, self.id().rpartition(".")[2]) for shard in (HOME, PARTICIPANT))
        self.start_proxy()
        self.c.ok("MSET", self.a, 100, self.b, 100)

    def start_proxy(self):
        self.metrics_port = harness.free_port()
        directives = {"workers": 1, "meta-secret": SECRET, "meta-nodes": self.meta.addresses(), "request-timeout": 600000}
        self.proxy = harness.Proxy(None, {**directives, "metrics-port": self.metrics_port})
        self.addCleanup(self.proxy.stop)
        self.c = self.client()
        wait_until(self.can_lock, 30, "cross-slot writes to be enabled")

    def can_lock(self):
        return self.c.pipeline(multi(*[("DEL", self.cluster.key(shard, "unused", 1)) for shard in range(2)]))[-1] == [0, 0]

    def client(self):
        client = self.proxy.client()
        self.addCleanup(client.close)
        return client

    def send(self, commands, client=None):
        """Returns a function that reads the reply to the last command."""
        client = client or self.client()
        client.send(b"".join(encode(*command) for command in commands))
        return lambda: client.read_n(len(commands))[-1]

    def wait_until_busy(self, node):
        """Returns once the node has used a lot of CPU time without responding, or reports a busy script."""

        def is_busy():
            with node.client(password=None) as probe:
                began = cpu_seconds(node)
                probe.send(encode("AUTH", node.user, node.password) + encode("ECHO", ""))
                while not select.select([probe.sock], [], [], 0.01)[0]:
                    if cpu_seconds(node) - began > 0.1:
                        return True
                return getattr(probe.read_n(2)[1], "code", None) == "BUSY"

        wait_until(is_busy, 30, "the slow step to run")

    def kill_in_step(self, node):
        self.wait_until_busy(node)
        node.kill()

    def restart(self, node):
        node.spawn()
        wait_until(lambda: node.client(password=None).close() or True, 30, "the node to listen")

    def transactions(self):
        result = self.cli("transactions", "list", "--json")
        return json.loads(result.stdout) if result.returncode == 0 else None

    def wait_parked(self, attempts=2):
        """Returns the ID of the only transaction."""
        wait_until(lambda: [(t["state"], t["attempts"]) for t in self.transactions() or []] == [("parked", attempts)], 30, "one parked transaction")
        return self.transactions()[0]["id"]

    def assertFailsWith(self, reply, code, text="keyway-cli transactions list"):
        self.assertIsInstance(reply, ReplyError)
        self.assertEqual(reply.code, code, reply)
        self.assertIn(text, repr(reply))

    def balances(self):
        return [int(value) for value in self.c.ok("MGET", self.a, self.b)]


class WithReplicas(ParkedTest):
    shards = {"primaries": 2, "replicas": 1, "node_timeout": 60000}

    def test_step_that_kills_both_nodes_is_parked_reported_and_retried(self):
        primary = self.cluster.primary_of(PARTICIPANT)
        replica = self.cluster.replicas_of(primary)[0]
        blocked_reply = self.send([("BLMOVE", self.cluster.key(PARTICIPANT, "empty"), self.b, "LEFT", "LEFT", 0)])
        wait_until(lambda: re.search(rb"flags=b .* cmd=blmove ", primary("CLIENT", "LIST")), what="the blocked client")
        reply = self.send([("EVAL", SLOW_TRANSFER, 2, self.a, self.b)])
        self.kill_in_step(primary)
        # The promotion is a script too, and can be slow.
        wait_until(lambda: replica.id not in self.meta.in_sync(), 30, "the replica to be promoted")
        self.kill_in_step(replica)
        for node in (replica, primary):
            self.restart(node)
        self.assertFailsWith(reply(), "INDOUBT")
        name = self.wait_parked()
        self.assertEqual([shard["keys"] for shard in self.transactions()[0]["shards"]], [[self.a], [self.b]])
        self.assertSuccess(self.cli("transactions"), "keyway-cli transactions retry " + name)
        # It gets PARKED if the replica has proven, before it died too, that nothing was popped.
        self.assertIn(blocked_reply().code, ("INDOUBT", "PARKED"))

        free = [self.cluster.key(shard, "free") for shard in range(2)]  # in the same slots
        self.assertEqual(self.c.pipeline(multi(("INCR", free[0]), ("INCR", free[1])))[-1], [1, 1])
        self.assertEqual(self.c("INCR", free[1]), 2)
        others = [self.cluster.key(shard, "other", 1) for shard in range(2)]
        self.assertEqual(self.c("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])", 1, *others), 1)
        for commands in (
            [("GET", self.a)],
            [("BLPOP", self.b, 0)],
            [("MGET", self.a, self.b)],
            [("EVAL", "return redis.call('GET', KEYS[1])", 1, self.b)],
            [("EVAL", "return redis.call('INCR', ARGV[1])", 1, others[0], self.b)],
            [("EVAL", "redis.call('INCR', KEYS[1]) redis.call('BITFIELD', ARGV[1])", 1, *others)],  # needs only the token
            multi(("INCR", self.b), ("INCR", self.b)),
            multi(("INCR", free[0]), ("INCR", self.b)),
            [("FLUSHALL",)],
            [("EVAL", "return redis.call('FLUSHALL')", 0)],
            [("KEYS", "*")],
        ):
            self.assertFailsWith(self.c.pipeline(commands)[-1], "PARKED")
        self.assertIn("Parked cross-slot transaction " + name, self.proxy.log())
        self.assertIn("\nkeyway_cross_slot_parked_slots 3\n", web.get(self.metrics_port, "/metrics").text)  # one has the token
        wait_until(lambda: "parked transaction" in self.cli("status").stdout, what="the status to report it")
        self.assertExit(self.cli("doctor"), DEGRADED, "parked transaction", "keyway-cli transactions list")

        self.cluster.primary_of(PARTICIPANT)("EVAL", ENTER_AND_CALL, 0, "SET", self.b, 200)
        self.assertSuccess(self.cli("transactions", "retry", name, "--dry-run"), "Would run transaction")
        self.assertSuccess(self.cli("transactions", "retry", name), "has finished")
        self.assertEqual((self.balances(), self.transactions()), ([70, 230], []))
        self.assertExit(self.cli("transactions", "retry", name), FAILED, "No transaction with this ID")


class RetryTest(ParkedTest):
    TEST_TIMEOUT = 400
    shards = {"primaries": 2, "replicas": 1, "node_timeout": 60000}
    script = """redis.call('INCR', KEYS[1])
    if redis.call('INCR', KEYS[2]) == 1 then
        redis.log(redis.LOG_WARNING, 'running ' .. ARGV[1])
        for i = 1, 2e10 do end
    end"""

    def runs(self, node, name):
        return pathlib.Path(node.log_path).read_text().count("running " + name)

    def park(self, name, number, first_hangs=False):
        """Kills both nodes in the step, restarts them, and returns the keys."""
        keys = [self.cluster.key(shard, name, number) for shard in (HOME, PARTICIPANT)]
        primary = self.cluster.primary_of(PARTICIPANT)
        nodes = [primary, *wait_until(lambda: self.cluster.replicas_of(primary), what="the replica")]
        hang_log = pathlib.Path(primary.dir, "keyway-%s.hangs" % primary.id)
        before = hang_log.read_bytes()
        reply = self.send(multi(("EVAL", self.script, 2, *keys, name)))  # without MULTI, it would run at home, on a copy
        if first_hangs:
            wait_until(lambda: hang_log.read_bytes() != before, 30, "the watchdog to notice")
        for node in nodes:
            wait_until(lambda node=node: self.runs(node, name), 30, "the step to run")
            node.kill()
        for node in reversed(nodes):
            self.restart(node)
        self.assertFailsWith(reply(), "INDOUBT")
        self.meta.wait_in_sync(primary)
        return keys

    def states(self):
        return {t["shards"][0]["keys"][0].partition("}")[2]: (t["state"], t["attempts"]) for t in self.transactions() or []}


class IncompleteRetry(RetryTest):
    @pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="known issue: The automatic retry of a parked transaction can be incomplete")
    def test_a_retry_that_reaches_only_one_primary_releases_all_locks(self):
        """The test plays a proxy whose retry misses the home shard, and that stops once it has released the participant's locks."""
        keys = self.park("harmless", 2)
        words = module_steps.request("retry-once")
        words[1] = self.wait_parked()
        self.proxy.stop()
        node = self.cluster.primary_of(PARTICIPANT)
        node("EVAL", ENTER_AND_CALL, 0, "SET", keys[1], 10)

        def is_retried():
            self.assertEqual(module_steps.run(node, words), [b"OK"])
            return node.info("keyway")["keyway_parked_slots"] == "0"

        wait_until(is_retried, 120, "the retry to be due")
        self.assertEqual(module_steps.run(node, ["purge", *words[1:]]), [b"OK"])
        self.start_proxy()
        try:
            wait_until(lambda: self.transactions() == [], 20, "a recovery")
        except harness.WaitTimeout:
            self.assertFailsWith(self.c("GET", keys[0]), "PARKED")
            pytest.fail("the home shard's lock is still parked")


class AutomaticRetry(RetryTest):
    @pytest.mark.long
    def test_only_a_step_that_has_not_hung_is_retried_and_only_once(self):
        self.start_proxy()  # a second one
        self.park("hanging", 2, first_hangs=True)
        self.park("crashing", 3)
        primary = self.cluster.primary_of(PARTICIPANT)
        before, began = self.runs(primary, "crashing"), time.monotonic()
        wait_until(lambda: self.runs(primary, "crashing") > before, 90, "the automatic retry")
        primary.kill()
        self.assertGreater(time.monotonic() - began, 50)
        self.restart(primary)
        parked = {"hanging": ("parked", 2), "crashing": ("parked", 3)}
        wait_until(lambda: self.states() == parked, 60, "it to be parked again")
        self.meta.wait_in_sync(primary)

        keys = self.park("harmless", 4)
        self.cluster.primary_of(PARTICIPANT)("EVAL", ENTER_AND_CALL, 0, "SET", keys[1], 10)
        wait_until(lambda: self.c("MGET", *keys) == [b"1", b"11"], 90, "the harmless script to finish")
        wait_until(lambda: self.states() == parked, what="only the others to be parked")
        self.assertEqual([sum(self.runs(node, name) for node in self.cluster.nodes) for name in parked], [2, 3])


class WithRestarts(ParkedTest):
    shards = {"primaries": 2, "node_timeout": 60000}

    def setUp(self):
        super().setUp()
        self.node = self.cluster.nodes[PARTICIPANT]

    def test_batch_is_parked_without_its_proxy_and_aborted(self):
        bits = self.cluster.key(PARTICIPANT, "bits", 2)
        self.c.ok("SETBIT", bits, 2**27, 1)
        self.send(multi(("DECRBY", self.a, 30), ("INCRBY", self.b, 30), *[("BITCOUNT", bits)] * 10000))
        for _ in range(2):
            self.kill_in_step(self.node)
            self.proxy.kill()
            self.proxy = harness.Proxy(None, {"meta-secret": SECRET, "meta-nodes": self.meta.addresses(), "workers": 1})
            self.addCleanup(self.proxy.stop)
            self.restart(self.node)
        name = self.wait_parked()
        self.c = self.client()

        killer = harness.Worker(self.kill_in_step, self.node)
        self.assertExit(self.cli("transactions", "retry", name), FAILED, "taken that node down again")
        killer.finish()
        self.restart(self.node)
        self.wait_parked(attempts=3)

        plan = ("%s) has applied its writes" % self.cluster.nodes[HOME].addr, "%s) has NOT applied its writes" % self.node.addr)
        self.assertSuccess(self.cli("transactions", "abort", name, "--dry-run"), *plan)
        result = self.cli("transactions", "abort", name, "--dry-run", "--json", stderr=subprocess.DEVNULL)
        self.assertTrue(json.loads(result.stdout)["dry_run"])
        self.assertExit(self.cli("transactions", "abort", name), FAILED, "Pass --yes")
        self.assertFailsWith(self.c("GET", self.b), "PARKED")
        self.assertSuccess(self.cli("transactions", "abort", name, stdin="y\n"), *plan, "Aborted")
        self.assertEqual(self.balances(), [70, 100])
        self.assertEqual([node("KEYS", "keyway:{*}txn:*") for node in self.cluster.nodes], [[], []])
        self.c.ok("DEL", bits)

    def test_other_transactions_on_the_node_finish(self):
        """They have committed, and their next steps are waiting in the node's sockets when it first dies."""
        home, keys = self.cluster.nodes[HOME], [self.cluster.key(PARTICIPANT, "innocent%d" % i, 3 + i) for i in range(8)]
        clients = {key: self.client() for key in [self.b, *keys]}
        for key, client in clients.items():
            client.ok("WATCH", self.a + key)  # gives it four seconds to commit, instead of half of one
        home.freeze()
        reply = self.send(multi(("EVAL", SLOW_TRANSFER.replace(" or ARGV[1]", ""), 2, self.a, self.b)), clients[self.b])
        replies = [self.send(multi(("INCR", self.a + key), ("INCR", key)), clients[key]) for key in keys]
        wait_until(lambda: len(self.node("KW.SLOTS", 0)) == 1 + len(keys), what="all locks")
        self.node("PING")  # it has then sent all earlier replies
        self.node.freeze()
        home.thaw()

        def heartbeats():
            counts = [home("EVAL", ENTER_AND_CALL, 0, "HGET", record, "heartbeat") for record in home("KEYS", "keyway:{*}txn:*")]
            return [int(count or 0) > 1 for count in counts]  # the first one can precede the reply to BEGIN

        wait_until(lambda: heartbeats() == [True] * (1 + len(keys)), what="all transactions to send their next steps")
        self.node.kill()
        self.restart(self.node)
        self.kill_in_step(self.node)
        self.restart(self.node)
        self.assertFailsWith(reply(), "INDOUBT")
        self.assertEqual([reply() for reply in replies], [[1, 1]] * len(keys))
        result = self.cli("transactions", "abort", self.wait_parked(), "--yes")
        self.assertSuccess(result, "%s) has run part of the transaction" % home.addr, "%s) has NOT applied" % self.node.addr)
        self.assertEqual(self.balances(), [70, 100])

    def test_attempt_that_has_not_started_does_not_count(self):
        """The test is the coordinator, so that it can kill the node between the record of an attempt and its start."""
        self.proxy.stop()
        slot, since_ms = harness.slot_of(self.b), int(time.time() * 1000)

        def step(name, flags, *args):
            request = encode(name, "%d-0-N-test" % since_ms, flags, since_ms, 0, 2, 0, 1, self.b, 1, slot, *args)
            return self.node("KW.STEP", request.partition(b"\r\n")[2]).split(b"\r\n")[1]

        def apply(ticket, flags="", known_failures=0):
            return step("apply", "repeated " + flags, ticket, known_failures, 2, slot, encode("INCR", self.b))

        def crash():
            wait_until(lambda: self.node.info("persistence")["aof_buffer_length"] == "0", what="the append-only file to be written")
            self.node.kill()
            self.node.start()
            wait_until(lambda: self.node("SET", self.b + "free", 1), 30, "the node to accept writes")

        self.assertEqual(step("lock", ""), b"OK")
        for ticket in ("first", "second"):
            crash()
            self.assertEqual(apply(ticket), b"RECORDED")
        # A power failure can also lose the node's count, so that the coordinator's applies.
        self.node("EVAL", ENTER_AND_CALL, 0, "DEL", *self.node("KEYS", "keyway:{*}txn:*-test"))
        crash()
        self.assertEqual([apply("third", known_failures=2), apply("third", "recorded ")], [b"RECORDED", b"OK"])
        self.assertEqual(self.node("GET", self.b), b"101")

    def test_uncommitted_step_is_not_repeated(self):
        slow_start = "redis.call('INCR', KEYS[1]) for i = 1, 2e9 do end redis.call('INCR', KEYS[2])"
        for command in (("EVAL", slow_start, 2, self.b, self.a), ("EVAL_RO", SLOW_READ, 2, self.a, self.b)):
            reply = self.send([command])
            self.kill_in_step(self.node)
            self.restart(self.node)
            self.assertFailsWith(reply(), "TRYAGAIN", "Nothing was changed")
            self.assertEqual(self.balances(), [100, 100])

    def test_one_failure_does_not_park(self):
        """Nor do the connections that are lost afterward."""
        reply = self.send([("EVAL", SLOW_TRANSFER, 1, self.a, self.b)])
        self.kill_in_step(self.node)
        self.proxy.proc.send_signal(signal.SIGSTOP)
        self.addCleanup(self.proxy.proc.send_signal, signal.SIGCONT)
        self.node.start()
        wait_until(lambda: self.node("EVAL", ENTER_AND_CALL, 0, "SET", self.b, 200), what="the node to accept writes")
        self.node("CLIENT", "PAUSE", 600000, "WRITE")
        self.addCleanup(self.node, "CLIENT", "UNPAUSE")
        self.proxy.proc.send_signal(signal.SIGCONT)
        for _ in range(3):
            wait_until(lambda: int(self.node.info("clients")["blocked_clients"]), what="a step to wait")
            self.node("CLIENT", "KILL", "TYPE", "normal")
        self.node("CLIENT", "UNPAUSE")
        self.assertEqual((reply(), self.balances()), (b"done", [70, 230]))


class TwoCrashes(ParkedTest):
    shards = {"primaries": 2, "node_timeout": 60000}

    @pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="known issue: Two crashes in a row can park a harmless transaction")
    def test_a_transaction_that_has_caused_neither_finishes(self):
        node = self.cluster.nodes[PARTICIPANT]
        reply = self.send([("EVAL", SLOW_TRANSFER, 2, self.a, self.b)])
        for _ in range(2):
            self.kill_in_step(node)
            self.restart(node)
        if (outcome := reply()) != b"done":
            self.wait_parked()
            pytest.fail(repr(outcome))


class WithoutPersistence(ParkedTest):
    shards = {"primaries": 2, "node_timeout": 60000, "config": {"appendonly": "no", "save": ""}}

    def test_count_survives_the_loss_of_the_node_s_data(self):
        node = self.cluster.nodes[PARTICIPANT]
        reply = self.send([("EVAL", "redis.call('INCR', KEYS[1]) redis.call('BITFIELD', ARGV[1]) for i = 1, 2e9 do end", 1, self.a, self.b)])
        for _ in range(2):
            self.kill_in_step(node)
            self.restart(node)
        self.assertFailsWith(reply(), "INDOUBT")
        self.wait_parked()
