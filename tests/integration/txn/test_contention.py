"""Transactions on a shared key, and on one connection, run together without affecting each other."""

import itertools
import select
import socket
import time

import pytest

import harness
from delay_relay import DelayRelay
from harness import wait_until
from held_transactions import ENTER_AND_CALL, HOME, OTHER, PARTICIPANT, PEEK, TRANSFER, FaultTest, has_locks, has_record, multi, send
from restart_harness import upgrade

LIMITER = """
local counts = {}
for i = 1, 2 do
  counts[i] = redis.call('INCR', KEYS[i])
  if counts[i] == 1 then redis.call('PEXPIRE', KEYS[i], ARGV[1]) end
end
return counts
"""
# SPOP cannot run on a copy, because the key's own shard would pop another member.
POP_AFTER_COUNTING = "return {redis.call('SADD', KEYS[1], 'm'), redis.call('INCR', KEYS[2]), redis.call('SPOP', KEYS[1])}"
HOUR_MS = 3600000
SCORE = "local id = redis.call('XADD', KEYS[1], unpack(ARGV)) return {id, redis.call('ZINCRBY', KEYS[2], 1, KEYS[1])}"
READ_SCORE = "return redis.call('ZSCORE', KEYS[1], ARGV[1])"
FUTURE_MS = 2**42  # a stream with such an ID generates the same IDs on every server
LAST_ID = "%d-%d" % (2**64 - 1, 2**64 - 1)


class ContentionTest(FaultTest):
    """The shared key is on the home shard, and comes last in each transaction."""

    def setUp(self):
        super().setUp()
        self.other = self.cluster.primary_of(OTHER)
        self.replicas[self.other] = self.cluster.replicas_of(self.other)[0]
        self.addCleanup(self.thaw, self.other)
        self.board = self.cluster.key(HOME, "board")
        self.numbers = itertools.count(1)

    def user(self, shard=PARTICIPANT):
        number = next(self.numbers)
        return self.cluster.key(shard, "user%d" % number, number % 50)

    def score(self, user):
        return multi(("INCR", user), ("ZINCRBY", self.board, 1, user))

    def stat(self, name, proxy=None):
        return int((proxy or self.proxy).info("keyway")[name])

    def heat(self, commands_of, proxy=None):
        """Makes the shared key contended for about as long as a test takes."""
        clients = [(proxy or self.proxy).client() for _ in range(32)]
        for _ in range(16):
            self.assertNoErrors([reply() for reply in [send(client, commands_of(self.user())) for client in clients]])
        for client in clients:
            client.close()
        self.balances()

    def queue_up(self, *transactions, proxy=None):
        """Returns a function for each transaction's reply. All wait for one batch, which is held until thaw(self.home)."""
        proxy = proxy or self.proxy
        self.heat(self.score, proxy)
        clients = [proxy.client() for _ in range(len(transactions) + 1)]
        for client in clients:
            self.addCleanup(client.close)
        self.freeze(self.home)
        send(clients.pop(), self.score(self.user()))
        wait_until(lambda: has_record(self.home), what="the first batch to commit")
        replies = [send(client, commands) for client, commands in zip(clients, transactions)]
        wait_until(lambda: self.stat("requests_waiting", proxy) == len(transactions) + 1, what="the others to queue up")
        return replies


class MergedMultiTest(ContentionTest):
    """For the tests of how plain MULTIs merge and overtake. Only per-slot ones do: a strict client's are queued batches."""

    @classmethod
    def ready_proxy(cls, **directives):
        return super().ready_proxy(consistency="per-slot", **directives)


class SharedKey(MergedMultiTest):
    @classmethod
    def ready_proxy(cls, **directives):
        return super().ready_proxy(**{"workers": 3, **directives})

    @pytest.mark.core
    @pytest.mark.long
    def test_shared_key_is_not_locked(self):
        user = self.user()
        self.heat(self.score)
        self.freeze(self.home)
        reply = send(self.client(), self.score(user))
        wait_until(lambda: has_record(self.home), what="the commit point")
        self.assertEqual(self.c("ZSCORE", self.board, user), b"1")
        self.thaw(self.home)
        self.assertEqual(reply(), [1, b"1"])

    @pytest.mark.core
    @pytest.mark.asan
    @pytest.mark.tsan
    @pytest.mark.long
    def test_clients_of_all_workers_share_a_batch_but_not_their_errors(self):
        wrong_type, users = self.user(), [self.user(shard) for shard in (PARTICIPANT, OTHER) * 4]
        self.c.ok("SADD", wrong_type, "m")
        failing, *replies = self.queue_up(*map(self.score, [wrong_type, *users]))
        merged, steps = self.stat("cross_slot_merged"), self.other.calls("kw.step")
        self.thaw(self.home)
        self.assertError(failing()[0], "WRONGTYPE")
        self.assertEqual([reply() for reply in replies], [[1, b"1"]] * len(users))
        if self.stat("cross_slot_retries") == 0:  # on a busy host, a batch can be split
            self.assertEqual((self.stat("cross_slot_merged") - merged, self.other.calls("kw.step") - steps), (9, 2))

    def test_full_shard_fails_only_its_own_clients(self):
        full, freeing, healthy = self.user(OTHER), self.user(OTHER), self.user()
        self.c.ok("SET", freeing, 1)
        replies = self.queue_up(self.score(full), multi(("DEL", freeing), ("ZREM", self.board, "x")), self.score(healthy))
        self.addCleanup(self.other, "CONFIG", "SET", "maxmemory", 0)
        self.other("CONFIG", "SET", "maxmemory", 1)
        self.thaw(self.home)
        self.assertIn("OOM", str(replies[0]()))
        self.assertEqual([replies[1](), replies[2]()], [[1, 0], [1, b"1"]])
        self.assertIsNone(self.c("ZSCORE", self.board, full))

    def test_stalled_shard_delays_only_its_own_clients(self):
        for stalled in (self.other, self.replicas[self.other]):
            with self.subTest(is_primary=stalled is self.other):
                delayed, healthy = self.queue_up(self.score(self.user(OTHER)), self.score(self.user()))
                stalled.freeze()
                try:
                    self.thaw(self.home)
                    self.assertEqual(healthy(), [1, b"1"])
                    self.assertEqual(self.c.pipeline(self.score(self.user()))[-1], [1, b"1"])
                finally:
                    stalled.thaw()
                self.assertEqual(delayed(), [1, b"1"])

    def test_denied_command_fails_alone(self):
        self.c.ok("ACL", "SETUSER", "scorer", "on", ">secret", "~*", "+@all")
        self.addCleanup(self.c, "ACL", "DELUSER", "scorer")
        restricted, user = self.client(), self.user()
        restricted.ok("AUTH", "scorer", "secret")
        restricted.pipeline(self.score(user)[:-1])
        self.c.ok("ACL", "SETUSER", "scorer", "-incr")
        (allowed,) = self.queue_up(self.score(self.user()))
        denied = send(restricted, [("EXEC",)])
        self.thaw(self.home)
        self.assertEqual(allowed(), [1, b"1"])
        self.assertIn("NOPERM", str(denied()[0]))
        self.assertIsNone(self.c("GET", user))

    @pytest.mark.asan
    def test_clients_disconnect_while_queued(self):
        users = [self.user() for _ in range(4)]
        (reply,) = self.queue_up(self.score(self.user()))
        for count, user in enumerate(users, 1):
            with self.proxy.client() as client:
                send(client, self.score(user) + [("EVAL", LIMITER, 2, user, self.a, HOUR_MS)] * 2)
                wait_until(lambda: self.stat("requests_waiting") == 2 + 3 * count, what="the client's transactions to queue up")
                client.reset()
        self.thaw(self.home)
        self.assertEqual(reply(), [1, b"1"])
        wait_until(lambda: self.c("MGET", *users) == [b"3"] * 4, what="all their transactions to finish")
        self.assertEqual([self.c("ZSCORE", self.board, user) for user in users], [b"1"] * 4)

    @pytest.mark.asan
    def test_client_is_killed_while_queued(self):
        user, client = self.user(), self.client()
        number = client("CLIENT", "ID")
        (reply,) = self.queue_up(self.score(self.user()))
        send(client, self.score(user) + [("EVAL", LIMITER, 2, user, self.a, HOUR_MS)] * 2)
        wait_until(lambda: self.stat("requests_waiting") == 5, what="the client's transactions to queue up")
        self.assertEqual(self.c("CLIENT", "KILL", "ID", number), 1)
        self.thaw(self.home)
        self.assertEqual(reply(), [1, b"1"])
        self.assertIn(self.c.pipeline(self.score(user))[-1], ([1, b"1"], [2, b"2"]))

    @pytest.mark.slow
    def test_large_pipelines_on_shared_keys_do_not_time_out(self):
        proxy = self.ready_proxy(**{"request-timeout": 20000})
        self.addCleanup(proxy.stop)

        def run(number):
            with proxy.client(timeout=60) as client:
                for turn in range(3):
                    keys = ["k:%d" % ((number * 7919 + turn * 104729 + i * 101) % 100000) for i in range(1000)]
                    self.assertEqual(client.pipeline(multi(*[("SET", key, "v") for key in keys]))[-1], [b"OK"] * 1000)

        for worker in [harness.Worker(run, number) for number in range(50)]:
            worker.finish(120)
        self.c.ok("FLUSHALL")


class Overload(MergedMultiTest):
    def write(self, count, shard):
        tags = self.user(PARTICIPANT), self.user(shard)
        return multi(*[("DEL", *["%s:%d" % (tag, i) for i in range(count // 2)]) for tag in tags])

    def check_turns(self, transactions, last):
        """The transactions stall on the home shard, which `last` does not use."""
        self.freeze(self.home)
        began = time.monotonic()
        stalled = [send(self.client(), transactions[0])]
        wait_until(lambda: has_locks(self.home), what="the first locks")
        stalled += [send(self.client(), commands) for commands in transactions[1:]]
        wait_until(lambda: self.c("CLIENT", "LIST").count(b"cmd=exec") >= len(stalled), what="the proxy to read all transactions")
        self.assertEqual(self.client().pipeline(last)[-1], [0, 0])
        self.assertGreaterEqual(time.monotonic() - began, 1, "it has not waited for its turn")
        self.assertLess(time.monotonic() - began, 15, "it has waited for one stall per transaction")
        self.thaw(self.home)
        self.assertEqual([reply() for reply in stalled], [[0, 0]] * len(stalled))

    @pytest.mark.core
    @pytest.mark.long
    def test_large_transactions_take_turns_until_one_stalls(self):
        self.check_turns([self.write(3000, HOME) for _ in range(16)], self.write(100, OTHER))

    @pytest.mark.core
    @pytest.mark.long
    def test_many_small_transactions_take_turns(self):
        self.check_turns([self.write(30, HOME) for _ in range(120)], self.write(2, OTHER))

    @pytest.mark.core
    @pytest.mark.long
    def test_transactions_with_large_values_take_turns(self):
        large = multi(*[("SREM", self.user(shard), "x" * 3200000) for shard in (PARTICIPANT, HOME)])
        self.check_turns([large], self.write(100, OTHER))

    @pytest.mark.core
    @pytest.mark.long
    def test_the_backlog_of_a_stalled_shard_delays_others_only_once(self):
        client = self.coordinator_client()
        self.freeze(self.home)
        stalled = [send(self.coordinator_client(), self.write(3000, HOME)) for _ in range(12)]
        wait_until(self.home.awaits_replicas, what="the first step to wait")  # the other proxy may purge its locks
        began = time.monotonic()
        for _ in range(10):
            self.assertEqual(client.pipeline(self.write(100, OTHER))[-1], [0, 0])
        elapsed = time.monotonic() - began
        self.thaw(self.home)
        self.assertEqual([reply() for reply in stalled], [[0, 0]] * len(stalled))
        self.assertLess(elapsed, 7, "each transaction has waited for another stall")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_slow_shard_gets_no_more_transactions(self):
        self.freeze(self.home)
        stalled = [send(self.client(), self.write(3000, HOME)) for _ in range(4)]
        wait_until(lambda: has_locks(self.home), what="the first locks")
        self.assertIsNone(self.c("BLPOP", self.user(OTHER), 2.5))  # long enough for two stalls
        slots = self.home("KEYS", "keyway:{*}locks")
        self.thaw(self.home)
        self.assertEqual([reply() for reply in stalled], [[0, 0]] * len(stalled))
        self.assertEqual(len(slots), 1)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_queue_does_not_multiply_a_short_timeout(self):
        clients = [self.coordinator_client(**{"request-timeout": 500}) for _ in range(30)]
        held = self.hold_after_commit(self.transfers["MULTI"])
        began = time.monotonic()
        script = [("EVAL", TRANSFER, 2, self.user(OTHER), self.b)]
        for reply in [send(client, script) for client in clients]:
            self.assertError(reply(), "TIMEOUT")
        self.assertLess(time.monotonic() - began, 10)
        self.thaw(self.home)
        held()

    def test_lock_waiters_do_not_hold_up_other_transactions(self):
        client = self.coordinator_client()
        keys = ["%s:%d" % (self.b, i) for i in range(6)]
        held = self.hold_after_commit(multi(("INCR", self.a), ("DEL", *keys)))
        large = "x" * 7000000  # takes the entire limit, and is not sent before the locks are granted
        waiters = [send(self.coordinator_client(), multi(("SREM", self.user(OTHER), large), ("DEL", key))) for key in keys]
        wait_until(lambda: client("CLIENT", "LIST").count(b"cmd=exec") >= len(waiters), what="the proxy to read all transactions")
        self.assertEqual(client.pipeline(self.write(100, OTHER))[-1], [0, 0])
        self.thaw(self.home)
        held()
        self.assertEqual([reply() for reply in waiters], [[0, 0]] * len(waiters))

    def test_later_transactions_do_not_postpone_a_timeout(self):
        client, *waiters = [self.coordinator_client(**{"request-timeout": 2000}) for _ in range(30)]
        held = self.hold_after_commit(self.transfers["MULTI"])
        replies = [send(waiter, [("EVAL", TRANSFER, 2, self.user(OTHER), self.b)]) for waiter in waiters]

        def all_have_replies():
            client.pipeline(self.write(2, OTHER))
            return len(select.select([waiter.sock for waiter in waiters], [], [], 0)[0]) == len(waiters)

        wait_until(all_have_replies, 15, "the waiters to time out")
        for reply in replies:
            self.assertIn("'request-timeout'", str(reply()))
        self.thaw(self.home)
        held()


class Batches(MergedMultiTest):
    def pair(self, *shards):
        return multi(*[("INCR", self.user(shard)) for shard in shards])

    def send_all(self, transactions):
        """Each has its own client. Returns a function for each reply, once the proxy has read them all."""
        clients, before = [self.client() for _ in transactions], self.stat("requests_waiting")
        replies = [send(client, commands) for client, commands in zip(clients, transactions)]
        wait_until(lambda: self.stat("requests_waiting") == before + len(clients), what="the proxy to read all transactions")
        return replies

    def outlast_stall_detection(self):
        self.assertIsNone(self.c("BLPOP", self.user(PARTICIPANT), 0.7))

    def test_batches_survive_a_stall(self):
        for stalled in (self.home, self.other):
            with self.subTest(is_home=stalled is self.home):
                self.heat(self.score)
                steps, scores = self.other.calls("kw.step"), [self.score(self.user(OTHER)) for _ in range(150)]
                stalled.freeze()
                try:
                    replies = self.send_all(scores)
                    self.outlast_stall_detection()
                finally:
                    stalled.thaw()
                self.assertEqual([reply() for reply in replies], [[1, b"1"]] * 150)
                self.assertLess(self.other.calls("kw.step") - steps, 100)

    def test_a_pipeline_regroups_around_a_stalled_shard(self):
        client, steps = self.client(), self.other.calls("kw.step")
        self.heat(self.score)
        self.freeze(self.other)
        send(client, [command for shard in (PARTICIPANT, OTHER) * 50 for command in multi(("INCR", self.user(shard)), ("INCR", self.a))])
        self.assertEqual(client.read_n(4)[-1], [1, 101])
        self.outlast_stall_detection()
        self.thaw(self.other)
        self.assertEqual(client.read_n(396)[3::4], [[1, count] for count in range(102, 201)])
        self.assertLess(self.other.calls("kw.step") - steps, 75)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_stalled_shard_locks_no_keys_of_unrelated_transactions(self):
        keys, client = [self.user(PARTICIPANT), self.user(OTHER)], self.client()
        self.freeze(self.home)
        reply = send(client, self.transfers["MULTI"] + multi(*[("INCR", key) for key in keys]))
        wait_until(lambda: self.c("MGET", *keys) == [b"1", b"1"], what="the transaction on the healthy shards")
        self.thaw(self.home)
        self.assertEqual(reply(), [1, 1])

    @pytest.mark.asan
    def test_unrelated_clients_on_the_same_shards_share_commits(self):
        merged, clients = self.stat("cross_slot_merged"), [self.client() for _ in range(40)]

        def have_merged():
            transactions = [self.pair(PARTICIPANT, OTHER) for _ in clients]
            replies = [send(client, commands) for client, commands in zip(clients, transactions)]
            self.assertEqual([reply() for reply in replies], [[1, 1]] * len(clients))
            return self.stat("cross_slot_merged") - merged >= 100

        wait_until(have_merged, 30, "transactions to be merged")

    @pytest.mark.asan
    def test_a_locked_key_delays_no_unrelated_member(self):
        client, keys = self.coordinator_client(), [self.user(shard) for shard in (OTHER, PARTICIPANT) * 20]
        client.pipeline([("GET", self.a)] * 200)  # small replies widen its window of requests
        held = self.hold_after_commit(self.transfers["MULTI"])
        others = [command for pair in zip(keys[::2], keys[1::2]) for command in multi(*[("INCR", key) for key in pair])]
        send(client, multi(("INCR", self.user(OTHER)), ("INCR", self.b)) + others)
        wait_until(lambda: self.c("MGET", *keys) == [b"1"] * 40, what="the other transactions")
        self.thaw(self.home)
        held()
        self.assertEqual(client.read_n(84)[3::4], [[1, 131]] + [[1, 1]] * 20)

    @pytest.mark.core
    @pytest.mark.long
    def test_large_replies_limit_a_batch(self):
        value, steps = b"x" * 300000, self.participant.calls("kw.step")
        self.c.ok("SET", self.board, value)
        replies = self.c.pipeline(multi(("GET", self.board), ("INCR", self.b)) * 46)
        self.assertTrue(replies[3::4] == [[value, count] for count in range(101, 147)])
        self.assertGreaterEqual(self.participant.calls("kw.step") - steps, 20)  # a batch of 16, and then batches of 3

    @pytest.mark.asan
    def test_reads_share_a_few_connections(self):
        def accepted():
            return int(self.participant.info("stats")["total_connections_received"])

        before, healthy = accepted(), multi(("GET", self.user(OTHER)), ("GET", self.b))
        self.home.freeze()
        try:
            replies = self.send_all([multi(("GET", self.a), ("GET", self.b))] * 400)
            self.assertEqual(self.c.pipeline(healthy)[-1], [None, b"100"])
        finally:
            self.home.thaw()
        self.assertEqual([reply() for reply in replies], [[b"100", b"100"]] * 400)
        self.assertLess(accepted() - before, 100)

    def test_steps_do_not_queue_behind_an_unconfirmed_one(self):
        self.coordinator_client()  # a new proxy does not consider the nodes saturated
        self.freeze(self.home)
        replies = []

        def wait_side_by_side():
            replies.append(send(self.coordinator_client(), self.pair(HOME, PARTICIPANT)))
            return len(self.home("KEYS", "keyway:{*}txn:*")) >= 3

        wait_until(wait_side_by_side, what="three unconfirmed commits")
        self.thaw(self.home)
        self.assertEqual([reply() for reply in replies], [[1, 1]] * len(replies))


class LongScript(FaultTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_rejected_heartbeats_do_not_postpone_script_kill_after(self):
        client = self.coordinator_client(**{"script-kill-after": 1000})
        self.addCleanup(self.home, "CONFIG", "SET", *self.home("CONFIG", "GET", "busy-reply-threshold"))
        self.home("CONFIG", "SET", "busy-reply-threshold", 50)
        script = "redis.call('GET', KEYS[1]) for i = 1, 2e9 do end " + TRANSFER
        reply = send(client, [("EVAL", script, 2, self.a, self.b)])
        self.assertIn("killed", str(reply()))
        self.assertEqual(self.balances(), [100, 100])


class LateSeals(DelayRelay):
    def delay_of(self, data):
        return self.seconds if b"KWS1" in data else 0


class DistantReplica(FaultTest):
    @classmethod
    def pooled_cluster(cls):
        cluster = harness.Cluster(3, 1, 5000)
        cls.addClassCleanup(cluster.stop)
        primary = cluster.primary_of(HOME)
        [replica] = wait_until(lambda: cluster.replicas_of(primary), 30, "gossip to report the replica")
        relay = cls.relay = LateSeals(primary.port, 0.25)
        cls.addClassCleanup(relay.listener.close)
        port = relay.listener.getsockname()[1]
        primary("CONFIG", "SET", "cluster-announce-port", port)
        wait_until(lambda: replica("ROLE")[2:4] == [port, b"connected"], 30, "replication through the relay")
        return cluster

    def setUp(self):
        self.relay.seconds = 0.25

    @pytest.mark.core
    @pytest.mark.long
    def test_a_slow_commit_is_not_mistaken_for_a_crash(self):
        """A new primary would record each attempt, and run only one such transaction at a time."""
        self.relay.seconds = 0.5
        participant, client = self.cluster.primary_of(PARTICIPANT), self.client()
        monitor = self.enterContext(participant.client(timeout=30))
        monitor.ok("MONITOR")
        self.assertEqual(client("MSETNX", self.cluster.key(HOME, "a"), 1, self.cluster.key(PARTICIPANT, "b"), 1), 1)
        participant("ECHO", "finished")
        steps = list(itertools.takewhile(lambda line: not line.endswith(b'"finished"'), iter(monitor.read, None)))
        self.assertTrue([step for step in steps if b"can_lock " in step])
        self.assertFalse([step for step in steps if b"repeated " in step])

    @pytest.mark.core
    @pytest.mark.long
    def test_later_transactions_do_not_extend_the_wait_for_it(self):
        def start(number):
            client = self.client()
            client.cmd("MSETNX", self.cluster.key(HOME, "a%d" % number), 1, self.cluster.key(PARTICIPANT, "b%d" % number), 1)
            return client

        clients = [start(0)]
        while not select.select([clients[0].sock], [], [], 0.02)[0]:
            self.assertLess(len(clients), 300, "the first transaction waits for as long as others arrive")
            clients.append(start(len(clients)))
        self.relay.seconds = 0
        self.assertEqual([client.read() for client in clients], [1] * len(clients))

    def queue_transfers(self, proxy, count):
        """Each has its own client, and all use the same keys. Returns the clients, once the proxy has their scripts."""
        clients = [self.enterContext(proxy.client(timeout=60)) for _ in range(count)]
        script = "redis.setresp(2) " + TRANSFER  # keeps the calls from sharing a commit
        for client in clients:
            client.cmd("EVAL", script, 2, self.cluster.key(HOME, "from"), self.cluster.key(PARTICIPANT, "to"))
        with proxy.client() as admin:
            wait_until(lambda: admin("CLIENT", "LIST").count(b"cmd=eval") >= count, what="the proxy to read all scripts")
        return clients

    def test_a_queue_that_moves_does_not_extend_the_timeout(self):
        """The whole queue would take at least 50 seconds."""
        proxy, source = self.ready_proxy(**{"workers": 2, "request-timeout": 3000}), self.cluster.key(HOME, "from")
        self.addCleanup(proxy.stop)
        self.client().ok("SET", source, 0)
        began = time.monotonic()
        replies = [client.read() for client in self.queue_transfers(proxy, 200)]
        self.assertLess(time.monotonic() - began, 15)
        committed = sum(isinstance(reply, int) for reply in replies)
        timed_out = sum("TIMEOUT" in str(reply) for reply in replies)
        self.assertTrue(committed and timed_out, replies)
        self.assertIn(int(self.client().ok("GET", source)) // -30, range(committed, len(replies) - timed_out + 1))

    def test_a_hot_restart_waits_for_a_queue_that_moves(self):
        proxy = self.ready_proxy(**{"workers": 2, "hot-restart-timeout": 3, "shutdown-timeout": 1})
        self.addCleanup(proxy.stop)
        clients = self.queue_transfers(proxy, 30)
        old = upgrade(proxy)
        for client in clients:  # these run in the new process, and wait for the rest of the old one's queue
            client.cmd("MSETNX", self.cluster.key(HOME, "from"), 0, self.cluster.key(PARTICIPANT, "to"), 0)
        balances = [client.read() for client in clients]
        self.relay.seconds = 0
        self.assertNoErrors(balances)
        self.assertEqual(sorted(balances), list(range(min(balances), min(balances) + 900, 30)))
        self.assertEqual([client.read() for client in clients], [0] * 30)
        self.assertEqual(old.wait(60), 0)

    def test_a_hot_restart_does_not_wait_for_a_client_that_keeps_adding_transactions(self):
        """An open WATCH lets a departing client start more commands."""
        self.relay.seconds = 0.05
        proxy = self.ready_proxy(**{"hot-restart-timeout": 3, "shutdown-timeout": 1})
        self.addCleanup(proxy.stop)
        client = self.enterContext(proxy.client())
        command = ("MSETNX", self.cluster.key(HOME, "from"), 0, self.cluster.key(PARTICIPANT, "to"), 0)
        client.ok("WATCH", "unrelated")
        send(client, [command] * 100)
        old, began = upgrade(proxy), time.monotonic()
        with self.assertRaises((harness.ConnectionClosed, ConnectionError)):
            while time.monotonic() - began < 30:
                client.cmd(*command)
                client.read()
        self.assertEqual(old.wait(60), 0)
        wait_until(lambda: not any(has_locks(self.cluster.primary_of(shard)) for shard in (HOME, PARTICIPANT)), 30, "its locks to be gone")


class OneConnection(MergedMultiTest):
    def hold(self, *commands):
        """Sends a transfer, which is held after its commit point, and then the commands. Returns the client."""
        client = self.client()
        self.freeze(self.home)
        send(client, self.transfers["MULTI"] + list(commands))
        wait_until(lambda: has_record(self.home), what="the commit point")
        self.assertEqual(client.read_n(3), [b"OK", b"QUEUED", b"QUEUED"])
        return client

    @pytest.mark.core
    @pytest.mark.long
    def test_only_commands_for_its_slots_wait(self):
        unrelated = self.cluster.key(OTHER, "unrelated")
        client = self.hold(("INCR", self.a), ("INCR", unrelated), ("GET", self.b))
        wait_until(lambda: self.c("GET", unrelated) == b"1", what="the unrelated command to run")
        self.assertEqual(self.c("GET", self.a), b"70")
        self.thaw(self.home)
        self.assertEqual(client.read_n(4), [[70, 130], 71, 1, b"130"])

    @pytest.mark.core
    @pytest.mark.long
    def test_received_commands_run_after_a_disconnect(self):
        """The client does not read its replies. The home node shows what a single server does."""
        for how in ("close", "reset", "half-close"):
            for server, second in ((self.home, self.board), (self.proxy, self.b)):
                with self.subTest(how, is_proxy=server is self.proxy), server.client() as client:
                    self.c.ok("MSET", self.a, 0, second, 0)
                    number = client("CLIENT", "ID")
                    send(client, (multi(("INCR", self.a), ("INCR", second)) + [("INCR", second)]) * 20)
                    client.sock.shutdown(socket.SHUT_WR) if how == "half-close" else getattr(client, how)()
                    admin = self.enterContext(server.client())
                    wait_until(lambda: not admin("CLIENT", "LIST", "ID", number), 30, "the connection to close")
                    wait_until(lambda: self.c("MGET", self.a, second) == [b"20", b"40"], 5, "all commands to run")
        self.c.ok("DEL", self.board)

    def test_bundle_does_not_overtake_a_transaction(self):
        """A multi-key write that had to wait is sent together with the next commands for its slot."""
        first, second = (self.cluster.key(HOME, name) for name in ("first", "second"))
        client = self.hold(("MSET", first, 1, second, 1), *multi(("INCR", self.user(OTHER)), ("INCR", first)), ("GET", first))
        self.thaw(self.home)
        self.assertEqual(client.read_n(7), [[70, 130], b"OK", b"OK", b"QUEUED", b"QUEUED", [1, 2], b"2"])

    def test_messages_wait(self):
        subscriber, marker = self.client(), self.cluster.key(OTHER, "marker", 1)
        subscriber.ok("SUBSCRIBE", "news")
        keys = [self.cluster.key(shard, "unrelated", 2) for shard in (OTHER, PARTICIPANT)]
        publishers = {
            "PUBLISH": [("PUBLISH", "news", "x")],
            "MULTI in one slot": multi(("DEL", keys[0]), ("PUBLISH", "news", "x")),
            "script in one slot": [("EVAL", "redis.call('PUBLISH', 'news', 'x')", 1, keys[0])],
            "cross-slot script": [("EVAL", "redis.call('PUBLISH', 'news', 'x')", 2, *keys)],
            "cross-slot MULTI": [("GET", self.a), *multi(*[("DEL", key) for key in keys], ("PUBLISH", "news", "x"))],
        }
        for kind, commands in publishers.items():
            with self.subTest(kind):
                self.reset()
                client = self.hold(*commands, ("SET", marker, 1))
                wait_until(lambda: self.c("GET", marker), what="the later command to run")
                self.c.ok("PUBLISH", "news", "first")
                self.assertEqual(subscriber.read()[2], b"first")
                self.thaw(self.home)
                self.assertEqual(subscriber.read()[2], b"x")
                self.assertNoErrors(client.read_n(len(commands) + 2))

    @pytest.mark.core
    @pytest.mark.long
    def test_pipelined_transactions_share_a_commit_in_order(self):
        merged = self.stat("cross_slot_merged")
        replies = self.c.pipeline(self.transfers["MULTI"] * 20 + [("GET", self.b)] + self.transfers["MULTI"])
        self.assertEqual(replies[3:80:4], [[100 - 30 * n, 100 + 30 * n] for n in range(1, 21)])
        self.assertEqual((replies[80], replies[-1]), (b"700", [-530, 730]))
        self.assertEqual(self.stat("cross_slot_merged") - merged, 20)

    def test_member_does_not_wait_for_another_members_shard(self):
        client = self.hold(*multi(("INCR", self.a), ("INCR", self.user(OTHER))))
        self.freeze(self.other)
        self.thaw(self.home)
        self.assertEqual(client.read_n(4), [[70, 130], b"OK", b"QUEUED", b"QUEUED"])
        self.assertFalse(select.select([client.sock], [], [], 0)[0])
        self.thaw(self.other)
        self.assertEqual(client.read(), [71, 1])

    @pytest.mark.core
    @pytest.mark.long
    def test_proxy_dies_in_a_merged_batch(self):
        users = [self.user(shard) for shard in (PARTICIPANT, OTHER) * 5]
        commands = [command for user in users for command in multi(("DECR", self.a), ("INCR", user))]
        self.hold_after_commit(commands, self.coordinator_client())
        self.kill_coordinator()
        self.thaw(self.home)
        self.assertEqual((self.balances(), self.c("MGET", *users)), ([90, 100], [b"1"] * 10))

    def test_time_behind_a_transaction_does_not_count(self):
        """Each transaction takes all of request-timeout, because its commit point is not replicated."""
        client = self.coordinator_client(**{"request-timeout": 1000})
        self.freeze(self.home)
        replies = client.pipeline([step for _ in range(3) for step in (*multi(("INCR", self.a), ("INCR", self.user())), ("STRLEN", self.a))])
        self.assertEqual(replies[4::5], [3] * 3)
        self.thaw(self.home)
        self.balances()


class LeaderboardScripts(ContentionTest):
    """A script that appends to a user's stream and updates a shared board neither locks the board nor delays its other scripts."""

    def submit(self, stream, *options, script=SCORE):
        return [("EVAL", script, 2, stream, self.board, *options, "*", "points", 1)]

    def long_stream(self):
        stream = self.user()
        self.c.ok("EVAL", "for i = 1, 5000 do redis.call('XADD', KEYS[1], '*', 'points', i) end", 1, stream)
        return stream

    def hold(self, commands, client=None):
        self.freeze(self.home)
        reply = send(client or self.client(), commands)
        wait_until(lambda: has_record(self.home), what="the commit point")
        return reply

    def last_id(self, stream):
        return self.c("XREVRANGE", stream, "+", "-", "COUNT", 1)[0][0]

    def test_board_is_not_locked(self):
        for stream, options, length in ((self.user(), (), 1), (self.long_stream(), (), 5001), (self.long_stream(), ("MAXLEN", 10), 10)):
            with self.subTest(length=length):
                self.heat(self.submit)
                reply = self.hold(self.submit(stream, *options))
                self.assertEqual(self.home("ZSCORE", self.board, stream), b"1")
                self.thaw(self.home)
                self.assertEqual(reply(), [self.last_id(stream), b"1"])
                self.assertEqual(self.c("XLEN", stream), length)

    def test_stalled_user_shard_delays_no_script_on_the_board(self):
        stream, healthy = self.long_stream(), self.user(OTHER)
        self.c.ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=board\nredis.register_function('read', function(KEYS, ARGV) %s end)" % READ_SCORE)
        self.addCleanup(self.c, "FUNCTION", "DELETE", "board")
        self.heat(self.submit)
        reply = self.hold(self.submit(stream))
        self.participant.freeze()
        try:
            self.thaw(self.home)
            for call in (("EVAL_RO", READ_SCORE), ("EVAL", READ_SCORE), ("FCALL", "read")):
                self.assertEqual(self.c(*call, 1, self.board, stream), b"1")
                self.assertEqual(self.c.pipeline(multi((*call, 1, self.board, stream)))[-1], [b"1"])
            self.assertEqual(self.c("EVAL_RO", "redis.call('XLEN', KEYS[2]) " + READ_SCORE, 2, self.board, healthy, stream), b"1")
            self.assertEqual(self.c.pipeline(self.submit(healthy))[-1], [self.last_id(healthy), b"1"])
            self.assertEqual(self.c("EVAL_RO", READ_SCORE, 1, self.board, healthy), b"1")
            self.assertTrue(has_record(self.home))
        finally:
            self.participant.thaw()
        self.assertEqual(reply(), [self.last_id(stream), b"1"])

    def test_suspended_script_keeps_the_id_that_it_has_stored(self):
        script = "redis.call('ZADD', KEYS[2], -1, redis.call('XADD', KEYS[1], unpack(ARGV))) return redis.call('XLEN', KEYS[1])"
        stream = self.long_stream()
        self.heat(self.submit)
        reply = self.hold(self.submit(stream, script=script))
        (stored,) = self.home("EVAL", ENTER_AND_CALL, 0, "ZRANGEBYSCORE", self.board, -1, -1)
        wait_until(lambda: int(self.participant("TIME")[0]) * 1000 > int(stored.split(b"-")[0]), what="the clock to advance")
        self.thaw(self.home)
        self.assertEqual((reply(), self.last_id(stream)), (5001, stored))

    def test_recovery_adds_the_entry_and_wakes_its_reader(self):
        stream, client = self.long_stream(), self.coordinator_client()
        self.c.ok("PEXPIREAT", stream, FUTURE_MS)
        read = send(self.client(), [("XREAD", "BLOCK", 0, "STREAMS", stream, self.last_id(stream))])
        self.heat(self.submit, self.coordinator)
        self.hold(self.submit(stream), client)
        self.kill_coordinator()
        self.thaw(self.home)
        self.assertEqual(read()[0][1], [[self.last_id(stream), [b"points", b"1"]]])
        self.balances()
        self.assertEqual((self.c("XLEN", stream), self.c("PEXPIRETIME", stream)), (5001, FUTURE_MS))

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.asan
    def test_script_cannot_tell_a_stub_from_its_stream(self):
        add = "XADD @ %d-* f v" % FUTURE_MS
        states = [[], ["SET @ text"], ["XGROUP CREATE @ g 0 MKSTREAM"], [add] * 250, [add, "XTRIM @ MAXLEN 0"], ["XADD @ %s f v" % LAST_ID]]
        states.append([add, "PEXPIREAT @ %d" % FUTURE_MS])
        programs = [
            [add, "XADD @ * * *", "xadd @ maxlen ~ 10 limit 100 * f v", "TYPE @", "PEXPIRETIME @"],
            ["XADD @ NOMKSTREAM MINID = 5 %d-* f v" % FUTURE_MS, "EXISTS @"],
            ["XADD @ 0-0 f v", "XADD @ 0-* f v", "XADD @ 7 f v", "XADD @ 7 f v", "XADD @ * f v odd", "XADD @ LIMIT 1 * f v"],
            [add, "EXPIRE @ 1000", "XADD @ MAXLEN 0 * f v", "PERSIST @", add],
            [add, "DEL @", "XADD @ 1 f v"],
            [add, "XLEN @", add, "XTRIM @ MAXLEN 1"],
            [add, "XADD @ IDMP producer 1 * f v", "XADD @ IDMP producer 1 * f v", "XADD @ MAXLEN -1 * f v"],
        ]
        reference = self.enterContext(self.enterContext(harness.Server()).client())
        for number, state in enumerate(states):
            self.heat(self.submit)
            for program in programs:
                stream = self.user()
                calls = ["redis.pcall(%s)" % ", ".join(map(repr, call.split())).replace("'@'", "KEYS[1]") for call in program]
                # The proxy stops copying keys for a text that does not finish on them.
                script = "redis.setresp(%d) redis.call('ZADD', KEYS[2], %d, 'm') return {%s}" % (2 + number % 2, number, ", ".join(calls))
                commands = [call.replace("@", stream).split() for call in state] + [("EVAL", script, 2, stream, self.board)]
                commands += [("XRANGE", stream, "-", "+"), ("PEXPIRETIME", stream)]
                self.assertEqual(repr(self.c.pipeline(commands)[-3:]), repr(reference.pipeline(commands)[-3:]), (state[-1:], program))
        self.assertEqual(self.home("KEYS", "keyway:{*}tmp:*"), [])


class SharedKeyInScripts(ContentionTest):
    def limit(self, user, ttl_ms=HOUR_MS, script=LIMITER):
        return [("EVAL", script, 2, user, self.board, ttl_ms)]

    def hold_limiter(self, user, client=None, ttl_ms=HOUR_MS):
        self.freeze(self.home)
        reply = send(client or self.client(), self.limit(user, ttl_ms))
        wait_until(lambda: has_record(self.home), what="the commit point")
        return reply

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.asan
    def test_shared_key_is_not_locked(self):
        user = self.user()
        self.heat(self.limit)
        reply = self.hold_limiter(user)
        self.assertEqual((self.c("GET", self.board), self.participant("EVAL", PEEK, 0, user)), (b"513", None))
        self.thaw(self.home)
        self.assertEqual(reply(), [1, 513])
        self.assertEqual(self.c("GET", user), b"1")
        self.assertGreater(self.c("PTTL", user), HOUR_MS / 2)

    def test_key_keeps_its_expiry_time(self):
        user = self.user()
        self.heat(self.limit)
        self.c.ok("SET", user, 5, "PXAT", 2**42)
        self.assertEqual(self.c.pipeline(self.limit(user))[-1], [6, 513])
        self.assertEqual((self.c("GET", user), self.c("PEXPIRETIME", user)), (b"6", 2**42))

    def test_key_that_expires_before_its_write_is_not_created_again(self):
        """It would have no expiry time, so the user would be limited forever."""
        user, clock = self.user(), self.user()
        self.heat(self.limit)
        self.c.pipeline([("SET", user, 5, "PX", 1000), ("SET", clock, 1, "PX", 1000)])
        reply = self.hold_limiter(user)
        wait_until(lambda: self.participant("GET", clock) is None, what="the expiry time to pass")
        self.thaw(self.home)
        self.assertEqual(reply(), [6, 513])
        wait_until(lambda: self.c("EXISTS", user) == 0, what="the key to expire")

    def test_proxy_dies_before_the_deferred_writes(self):
        user, client = self.user(), self.coordinator_client()
        self.heat(self.limit, self.coordinator)
        self.hold_limiter(user, client)
        self.kill_coordinator()
        self.thaw(self.home)
        self.balances()
        self.assertEqual(self.c("MGET", user, self.board), [b"1", b"513"])
        self.assertGreater(self.c("PTTL", user), 0)

    def test_script_cannot_tell_a_copy_from_its_key(self):
        user = self.user()
        self.heat(self.limit)
        self.c.ok("SET", user, 5, "PXAT", 2**42)
        script = "redis.call('INCR', KEYS[2]) for _ = 1, 200 do redis.call('INCR', KEYS[1]) end return redis.call('PEXPIRETIME', KEYS[1])"
        self.assertEqual(self.c.pipeline(self.limit(user, script=script))[-1], 2**42)
        script = "redis.call('INCR', KEYS[2]) return redis.pcall('XPENDING', KEYS[1], 'group')"
        user = self.user()
        self.assertIn("'%s'" % user, str(self.c.pipeline(self.limit(user, script=script))[-1]))
        self.assertNotEqual(self.cluster.owner(harness.slot_of("1")), self.home)
        script = "redis.call('INCR', KEYS[2]) return redis.call('SINTERCARD', 1, KEYS[1])"
        self.assertEqual(self.c.pipeline(self.limit("1", script=script))[-1], 0)

    def test_scripts_that_cannot_finish_on_copies(self):
        self.heat(self.limit)
        self.assertEqual(self.c.pipeline(self.limit(self.user(), script=POP_AFTER_COUNTING))[-1], [1, 513, b"m"])
        large = self.user()
        self.c.ok("SADD", large, *["member%d" % n for n in range(1000)])
        dumps = self.participant.calls("dump")
        script = "return {redis.call('SADD', KEYS[1], 'm'), redis.call('INCR', KEYS[2]), redis.call('SCARD', KEYS[1])}"
        self.assertEqual(self.c.pipeline(self.limit(large, script=script))[-1], [1, 514, 1001])
        self.assertEqual(self.participant.calls("dump"), dumps)
        self.balances()
