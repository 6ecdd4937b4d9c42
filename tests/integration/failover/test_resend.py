"""Requests in flight when their node is lost: which are sent again, which fail, and that no write runs twice."""

import time

import pytest

import harness
import packet_loss
import restart_harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs
from tls_harness import Authority, TlsOnly

COUNT = "return redis.call('INCR', KEYS[1])"
COUNT_BOTH = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])"
READ = "return redis.call('GET', KEYS[1])"
SUDDEN_S = 0.1  # see cluster/catalog/repeat_rule.c


class Base(harness.ProxyTest):
    """A new cluster for each test, with the shipped defaults. The primary of shard 0 is the one that fails."""

    PRIMARIES = 1
    REPLICAS = 1
    MACHINE = harness.LOCAL

    @classmethod
    def setUpClass(cls):
        """Skips the shared cluster and proxy."""

    def setUp(self):
        machines = [self.MACHINE] * (self.PRIMARIES * (1 + self.REPLICAS))
        self.cluster = harness.Cluster(self.PRIMARIES, self.REPLICAS, machines=machines)
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1, machines=machines[:1])
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1, **self.DIRECTIVES}
        self.proxy = harness.Proxy(None, settings, machine=self.MACHINE)
        self.addCleanup(self.proxy.stop)
        self.primary = self.cluster.primary_of(0)
        self.replica = self.cluster.replicas_of(self.primary)[0]
        self.observer = self.client()
        self.warm_up()

    def key(self, name):
        return self.cluster.key(0, name)

    def warm_up(self):
        """Waits until the proxy's connection has marks, and the replica has them all."""
        wait_until(lambda: self.observer("SET", self.key("warm"), 1) == b"OK" and self.primary.calls("kw.mark") > 0, 30, "a mark")
        self.wait_replicated()

    def wait_replicated(self):
        offset = int(self.primary.info("replication")["master_repl_offset"])
        wait_until(lambda: int(self.replica.info("replication")["slave_repl_offset"]) >= offset, 15, "the replica to catch up")

    def lose_primary_host(self):
        self.meta.leader().expects_silence = True
        packet_loss.lose_host(self.primary)

    def counter(self, name):
        return int(harness.parse_info(self.observer.ok("INFO", "keyway"))[name])

    def wait_for_proxy(self):
        """Returns once the proxy's only worker has handled what is in its sockets, and has written the results."""
        for _ in range(2):
            self.observer.ok("PING")

    def connect(self, count):
        clients = [self.client() for _ in range(count)]
        for c in clients:
            c.ok("PING")
        return clients

    def send(self, pipelines, clients=None):
        """Sends each pipeline on a connection of its own, and returns those."""
        clients = clients or self.connect(len(pipelines))
        for c, commands in zip(clients, pipelines):
            c.send(b"".join(harness.encode(*command) for command in commands))
        self.wait_for_proxy()
        return clients

    def stall(self, pipelines, clients=None):
        """Sends the pipelines to a frozen primary. Its death after that is not sudden."""
        self.wait_replicated()
        self.primary.freeze()
        clients = self.send(pipelines, clients)
        time.sleep(2 * SUDDEN_S)
        return clients

    def stall_and_crash(self, pipelines, clients=None):
        """Then kills the primary. Returns the last reply to each pipeline."""
        clients = self.stall(pipelines, clients)
        self.primary.kill()
        return [c.read_n(len(commands))[-1] for c, commands in zip(clients, pipelines)]

    def give_record(self, *command):
        self.assertNoErrors([self.observer(*command) for _ in range(20)])
        self.wait_replicated()

    def events(self, kind):
        return [event for event in map(pairs, self.meta.leader().keyway("HISTORY")) if event["type"] == kind]


class Writes(Base):
    @pytest.mark.core
    @pytest.mark.long
    def test_a_stalled_primary_dies(self):
        """Ordinary requests succeed. Those that may have killed the node do not reach its successor."""
        count, log, board, fields, suspect = map(self.key, ("count", "log", "board", "fields", "suspect"))
        self.assertNoErrors(self.observer.pipeline([("ZADD", board, 1, "ann"), ("HSET", fields, "a", 1), ("SET", self.key("old"), 1)]))
        self.give_record("EVAL", COUNT, 1, suspect)
        ordinary = [
            ([("RPUSH", log, i) for i in range(50)] + [("LRANGE", log, 0, -1)], [b"%d" % i for i in range(50)]),
            ([("MULTI",), ("INCR", self.key("a")), ("INCRBY", self.key("b"), 2), ("EXEC",)], [1, 2]),
            ([("MSET", self.key("c"), 1, "elsewhere", 2), ("MGET", self.key("c"), "elsewhere")], [b"1", b"2"]),
            ([("DEL", self.key("old"), self.key("missing"))], 1),
            ([("HGETALL", fields)], [b"a", b"1"]),
            ([("ZREVRANGE", board, 0, 99)], [b"ann"]),
        ]
        suspects = [
            [("EVAL", COUNT, 1, suspect)],
            [("EVAL_RO", READ, 1, suspect)],
            [("LCS", self.key("x"), self.key("y"))],
            [("MULTI",), ("INCR", suspect), ("EVAL", COUNT, 1, suspect), ("EXEC",)],
        ]
        replies = self.stall_and_crash([commands for commands, _ in ordinary] + suspects + [[("INCR", count)]] * 20)

        self.assertEqual(replies[: len(ordinary)], [reply for _, reply in ordinary])
        for reply in replies[len(ordinary) : -20]:
            self.assertError(reply, "TRYAGAIN")
            self.assertIn("it may have caused the failure", reply.text)
        self.assertEqual(sorted(replies[-20:]), list(range(1, 21)))
        self.assertEqual(self.observer("GET", suspect), b"20")
        self.assertEqual(self.replica.calls("lcs"), 0)
        self.assertGreaterEqual(self.counter("writes_resent"), 22)
        self.assertEqual((self.counter("write_losses"), self.events("writes-lost")), (0, []))

    @pytest.mark.core
    @pytest.mark.long
    def test_a_write_that_has_survived_stays_in_doubt(self):
        key = self.key("count")
        packet_loss.drop_from(self.proxy.pid, self.primary.port)
        [c] = self.send([[("INCR", key)]])
        wait_until(lambda: self.primary("GET", key) == b"1", 15, "the write to run")
        self.wait_replicated()
        self.primary.kill()
        self.assertError(c.read(), "INDOUBT")
        self.assertEqual(c("GET", key), b"1")

    def test_a_client_that_times_out_and_retries_by_itself(self):
        key = self.key("count")
        closing, resetting = self.stall([[("INCR", key)]] * 2)
        closing.close()
        resetting.reset()
        retries = self.send([[("INCR", key)]] * 2)
        self.primary.kill()
        self.assertEqual(sorted(c.read() for c in retries), [1, 2])
        wait_until(lambda: self.counter("requests_in_flight") <= 1, 15, "the first attempts to end")
        self.assertEqual(self.observer("GET", key), b"2")

    def test_a_write_that_waits_for_the_successor_while_its_client_leaves(self):
        """It runs if the client has only sent it and closed, but not if the client has timed out."""
        timed_out, forgotten = self.key("timed-out"), self.key("forgotten")
        self.replica.freeze()
        self.primary.kill()
        self.wait_for_proxy()
        [c] = self.send([[("INCR", timed_out)]])
        time.sleep(2 * SUDDEN_S)  # its timeout
        c.close()
        with self.proxy.frozen(), self.client() as c:
            c.cmd("INCR", forgotten)
        self.wait_for_proxy()
        self.replica.thaw()
        wait_until(lambda: self.observer("GET", forgotten) == b"1", 30, "the write without a client")
        self.assertEqual(self.observer("INCR", timed_out), 1)

    def test_a_failed_write_stops_the_later_ones_of_its_pipeline(self):
        job, queue = self.key("job"), self.key("queue")
        [c] = self.stall([[("INCR", self.key("first")), ("EVAL", COUNT, 1, job), ("LPUSH", queue, job), ("EXISTS", job, queue)]])
        self.primary.kill()
        first, script, push, exists = c.read_n(4)
        self.assertError(script, "TRYAGAIN")
        self.assertError(push, "TRYAGAIN")
        self.assertEqual((first, exists), (1, 0))

    def test_a_planned_failover_does_not_clear_a_suspect(self):
        [c] = self.stall([[("EVAL_RO", READ, 1, self.key("warm"))]])
        with self.meta.raw() as admin:
            admin.cmd("KEYWAY", "FAILOVER", self.primary.addr)
            wait_until(lambda: self.events("failover-started"), 15, "the failover to start")
            time.sleep(2 * SUDDEN_S)  # for the proxy to hear of it, which it does not show
            self.primary.kill()
        self.assertError(c.read(), "TRYAGAIN")

    def test_no_resend_after_request_timeout(self):
        key = self.key("count")
        self.observer.ok("CONFIG", "SET", "request-timeout", 1000)
        self.replica.freeze()
        self.primary.freeze()
        [c] = self.send([[("INCR", key)]])
        self.primary.kill()
        self.assertError(c.read(), "INDOUBT")
        self.replica.thaw()
        self.observer.ok("CONFIG", "SET", "request-timeout", 20000)
        self.assertEqual(c("INCR", key), 1)

    def test_the_setting_turns_it_off(self):
        self.observer.ok("CONFIG", "SET", "resend-writes", "no")
        [write] = self.stall_and_crash([[("INCR", self.key("count"))]])
        self.assertError(write, "TRYAGAIN")
        self.assertIsNone(self.observer("GET", self.key("count")))

    def test_without_durable_the_setting_also_stops_the_marks(self):
        self.observer.ok("CONFIG", "SET", "resend-writes", "no", "durable", "off")
        marks = self.primary.calls("kw.mark")
        self.observer.ok("SET", self.key("other"), 1)
        self.assertEqual(self.primary.calls("kw.mark"), marks)
        write, read = self.stall_and_crash([[("INCR", self.key("count"))], [("GET", self.key("other"))]])
        self.assertError(write, "INDOUBT")
        self.assertEqual(read, b"1")

    def test_a_message_is_not_resent(self):
        [reply] = self.stall_and_crash([[("SPUBLISH", self.key("channel"), "hello")]])
        self.assertError(reply, "INDOUBT")

    def test_a_watched_transaction(self):
        """It continues like any other whose watch is lost: it runs if its keys were missing, and returns nil otherwise."""
        missing, existing = self.key("missing"), self.key("warm")
        clients = self.connect(2)
        for c, key in zip(clients, (missing, existing)):
            c.ok("WATCH", key)
        self.observer.ok("SET", self.key("later"), 1)  # the replica gets the new connections' IDs before this write
        replies = self.stall_and_crash([[("MULTI",), ("INCR", key), ("EXEC",)] for key in (missing, existing)], clients)
        self.assertEqual(replies, [[1], None])
        self.assertEqual(self.observer("MGET", missing, existing), [b"1", b"1"])

    def test_a_connection_breaks_while_the_node_is_alive(self):
        """Nothing is a suspect then."""
        key = self.key("count")
        self.primary("CLIENT", "PAUSE", 60000, "WRITE")
        clients = self.send([[("INCR", key), ("EVAL", COUNT, 1, key), ("EVAL_RO", READ, 1, key)]])
        time.sleep(2 * SUDDEN_S)
        self.primary("CLIENT", "KILL", "USER", "keyway-client")
        self.primary("CLIENT", "UNPAUSE")
        self.assertEqual(clients[0].read_n(3), [1, 2, b"2"])

    def test_a_primary_that_restarts_before_it_is_replaced(self):
        """It has no marks and no lease, so the requests wait for the successor. Losing it again does not count against them."""
        count, value = self.key("count"), self.key("value")
        self.observer.ok("SET", value, "a")
        clients = self.stall([[("INCR", count)], [("GET", value)]])
        self.replica.freeze()
        self.primary.restart()
        wait_until(lambda: self.primary.calls("kw.lastmark") > 0, 30, "the proxy to ask the new process")
        self.primary.freeze()
        time.sleep(2 * SUDDEN_S)  # for the next retry
        self.primary.kill()
        self.replica.thaw()
        self.assertEqual([c.read() for c in clients], [1, b"a"])

    def test_a_primary_that_restarts_and_is_not_replaced(self):
        """The read never reaches the new process, so only the refused reports show the cause."""
        self.observer.ok("CONFIG", "SET", "request-timeout", 3000)
        (reader,) = self.stall([[("GET", self.key("value"))]])
        self.replica.kill()
        self.meta.leader().kill()
        self.primary.restart()
        self.assertIn("node %s has no lease" % self.primary.addr, reader.read().text)

    def test_a_replica_that_has_had_a_full_sync_knows_an_idle_connection(self):
        syncs = int(self.primary.info("stats")["sync_full"])
        self.replica.kill()
        self.primary("DEBUG", "CHANGE-REPL-ID")
        wait_until(lambda: not self.meta.in_sync()[self.replica.id], 30, "the replica to leave the in-sync set")
        self.replica.start()
        self.meta.wait_in_sync()
        self.assertGreater(int(self.primary.info("stats")["sync_full"]), syncs)
        self.assertEqual(self.stall_and_crash([[("INCR", self.key("count"))]]), [1])

    def test_a_hot_restart_waits_for_the_resend(self):
        key = self.key("count")
        clients = self.stall([[("INCR", key)]] * 5)
        restart = harness.Worker(restart_harness.upgrade, self.proxy)
        wait_until(lambda: "ot restart" in self.proxy.log(), 30, "the hot restart to begin")
        self.primary.kill()
        self.assertEqual(sorted(c.read() for c in clients), [1, 2, 3, 4, 5])
        restart.finish()
        self.assertEqual(clients[0]("GET", key), b"5")

    def test_lost_acknowledged_writes_are_an_event(self):
        key = self.key("count")
        self.observer.ok("CONFIG", "SET", "durable", "off")
        packet_loss.drop_from(self.replica.proc.pid, self.primary.port)
        self.assertEqual(self.observer("INCR", key), 1)
        self.primary.kill()
        self.assertEqual(self.observer("GET", key), None)
        [event] = wait_until(lambda: self.events("writes-lost"), 30, "the event")
        self.assertEqual((event["subject"], event["shard"], event["severity"]), (self.primary.addr, 1, "warning"))
        self.assertIn("Acknowledged writes were lost", event["message"])
        self.assertIn(self.replica.addr, event["message"])
        self.assertEqual(self.counter("write_losses"), 1)
        self.meta.leader().keyway("LOST", self.primary.addr, self.replica.addr)  # as from another proxy
        self.assertEqual((len(self.events("writes-lost")), self.events("failback")), (1, []))

    def test_the_append_only_file_loads_without_the_module(self):
        key = self.key("count")
        self.assertEqual([self.observer("INCR", key) for _ in range(10)][-1], 10)
        self.wait_replicated()
        for node in (self.replica, self.primary):
            node.freeze()
        for node in (self.replica, self.primary):
            node.kill()
            with harness.Server(directory=node.dir, config={"appendonly": "yes"}) as plain:
                self.assertEqual(plain("GET", key), b"10")
                self.assertEqual(plain.calls("ping"), 1)  # the harness's own


class Scripts(Base):
    """A script is repeated only if it has a record of fast calls."""

    def setUp(self):
        super().setUp()
        self.known, self.new = self.key("known"), self.key("new")
        self.give_record("EVAL", COUNT, 1, self.known)
        self.pipelines = [[("EVAL", COUNT, 1, self.known)], [("EVAL", COUNT + " -- new", 1, self.new)]]

    def assert_only_known_is_repeated(self, clients):
        self.assertEqual(clients[0].read(), 21)
        self.assertError(clients[1].read(), "TRYAGAIN")
        self.assertEqual(self.observer("MGET", self.known, self.new), [b"21", None])

    @pytest.mark.timing
    def test_a_sudden_crash(self):
        clients = self.connect(2)
        self.primary.freeze()
        self.send(self.pipelines, clients)
        self.primary.kill()
        self.assert_only_known_is_repeated(clients)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_lost_host(self):
        self.lose_primary_host()
        self.assert_only_known_is_repeated(self.send(self.pipelines))

    def test_a_host_that_is_lost_after_it_has_received_them(self):
        clients = self.stall(self.pipelines)
        self.lose_primary_host()
        self.assert_only_known_is_repeated(clients)


class Unconfirmed(Base):
    """The node has replied to a durable write, but dies before the proxy has the confirmation."""

    def increment_unconfirmed(self, *more):
        """Returns the client, and the key that it increments, once the primary waits for its replica."""
        key = self.key("count")
        [c] = self.send([[("INCR", key), *((command, key) for command in more)]])
        wait_until(lambda: self.primary("EXISTS", key), 15, "the write to run")
        self.wait_for_proxy()
        return c, key

    @pytest.mark.core
    @pytest.mark.long
    def test_a_write_that_has_survived_keeps_its_reply(self):
        self.replica.freeze()  # its socket still receives the write
        c, key = self.increment_unconfirmed("GET", "INCR")
        self.primary.kill()
        self.replica.thaw()
        self.assertEqual(c.read_n(3), [1, b"1", 2])
        self.assertEqual((c("GET", key), self.counter("writes_resent")), (b"2", 0))

    def test_a_write_that_was_lost_is_resent(self):
        packet_loss.drop_from(self.replica.proc.pid, self.primary.port)
        c, key = self.increment_unconfirmed("INCR")
        self.primary.kill()
        self.assertEqual(c.read_n(2), [1, 2])
        self.assertEqual((c("GET", key), self.counter("writes_resent"), self.counter("write_losses")), (b"2", 2, 0))

    def test_a_lost_write_is_resent_with_the_read_that_has_seen_it(self):
        packet_loss.drop_from(self.replica.proc.pid, self.primary.port)
        c, key = self.increment_unconfirmed("GET")
        self.primary.kill()
        self.assertEqual((c.read_n(2), c("GET", key), self.counter("writes_resent")), ([1, b"1"], b"1", 1))


class Transactions(Base):
    """A transaction on one shard has a mark. One on two shards has its home on the primary that fails.

    That holds for per-slot clients. A strict client's MULTI is a queued batch, which aborts instead of being resent.
    """

    PRIMARIES = 2

    def setUp(self):
        super().setUp()
        wait_until(lambda: self.observer.pipeline(self.increment("ready", 1))[-1] == [1, 1], 30, "cross-slot writes to be enabled")
        self.give_record("EVAL", COUNT_BOTH, 2, *self.keys("record", 0))
        self.observer.ok("CONFIG", "SET", "consistency", "per-slot")

    def keys(self, name, shard, n=1):
        """Returns a key on the primary that fails, and one in another slot of this shard."""
        return self.cluster.key(0, name, 2 * n), self.cluster.key(shard, name, 2 * n + 1)

    def increment(self, *args):
        return [("MULTI",), *[("INCR", key) for key in self.keys(*args)], ("EXEC",)]

    def assert_counts(self, count, *args):
        self.assertEqual([int(value or 0) for value in self.observer("MGET", *self.keys(*args))], [count, count])

    def check_death_of_stalled_primary(self):
        scripts = [[("EVAL", COUNT_BOTH, 2, *self.keys("script", shard, 3 + shard))] for shard in (0, 1)]
        replies = self.stall_and_crash([self.increment("count", 0, 1), self.increment("count", 1, 2), *scripts])
        self.assertEqual(replies[:2], [[1, 1]] * 2)
        for shard in (0, 1):
            self.assertError(replies[2 + shard], "TRYAGAIN")
            self.assertIn("it may have caused the failure", replies[2 + shard].text)
            self.assert_counts(1, "count", shard, 1 + shard)
            self.assert_counts(0, "script", shard, 3 + shard)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_stalled_primary_dies(self):
        self.check_death_of_stalled_primary()
        self.assertEqual(self.counter("writes_resent"), 2)

    @pytest.mark.core
    @pytest.mark.long
    def test_a_stalled_primary_dies_by_default(self):
        self.observer.ok("CONFIG", "SET", "consistency", "default")
        self.check_death_of_stalled_primary()

    def test_a_script_is_repeated_after_a_lost_host_if_it_has_a_record(self):
        cases = [(source, shard) for source in (COUNT_BOTH, COUNT_BOTH + " -- new") for shard in (0, 1)]
        self.lose_primary_host()
        clients = self.send([[("EVAL", source, 2, *self.keys("count", shard, n))] for n, (source, shard) in enumerate(cases, 1)])
        for n, (c, (source, shard)) in enumerate(zip(clients, cases), 1):
            if source == COUNT_BOTH:
                self.assertEqual(c.read(), 1)
            else:
                self.assertError(c.read(), "TRYAGAIN")
            self.assert_counts(int(source == COUNT_BOTH), "count", shard, n)

    def test_a_batch_keeps_its_order_and_drops_a_client_that_has_left(self):
        staying, leaving = self.stall([self.increment("count", 1, n) * 10 for n in (1, 2)])
        leaving.close()
        self.wait_for_proxy()
        self.primary.kill()
        self.assertEqual(staying.read_n(40)[3::4], [[n, n] for n in range(1, 11)])
        self.assertEqual(self.counter("writes_resent"), 10)
        self.assertGreaterEqual(self.counter("cross_slot_merged"), 10)
        wait_until(lambda: self.counter("requests_in_flight") <= 1, 15, "the other batch to end")
        self.assert_counts(0, "count", 1, 2)

    def test_a_client_that_times_out_and_retries_by_itself(self):
        pipelines = [self.increment("count", shard, 1 + shard) for shard in (0, 1)]
        for c in self.stall(pipelines):
            c.close()
        retries = self.send(pipelines)
        self.primary.kill()
        self.assertEqual([c.read_n(4)[-1] for c in retries], [[1, 1]] * 2)
        wait_until(lambda: self.counter("requests_in_flight") <= 1, 15, "the first attempts to end")
        for shard in (0, 1):
            self.assert_counts(1, "count", shard, 1 + shard)

    def test_the_setting_turns_it_off(self):
        self.observer.ok("CONFIG", "SET", "resend-writes", "no")
        one_shard, two_shards = self.stall_and_crash([self.increment("count", shard, 1 + shard) for shard in (0, 1)])
        self.assertError(one_shard, "TRYAGAIN")
        self.assertError(two_shards, "TRYAGAIN")
        for shard in (0, 1):
            self.assert_counts(0, "count", shard, 1 + shard)

    def test_a_transaction_that_has_survived_without_a_reply_stays_in_doubt(self):
        packet_loss.drop_from(self.proxy.pid, self.primary.port)
        [c] = self.send([self.increment("count", 0)])
        wait_until(lambda: self.primary("GET", self.keys("count", 0)[1]) == b"1", 15, "the transaction to run")
        self.wait_replicated()
        self.primary.kill()
        self.assertError(c.read_n(4)[-1], "INDOUBT")
        self.assert_counts(1, "count", 0)

    def test_a_lost_acknowledged_transaction_is_an_event(self):
        self.observer.ok("CONFIG", "SET", "durable", "off")
        packet_loss.drop_from(self.replica.proc.pid, self.primary.port)
        self.assertEqual(self.observer.pipeline(self.increment("count", 0))[-1], [1, 1])
        self.primary.kill()
        self.assert_counts(0, "count", 0)
        wait_until(lambda: self.events("writes-lost"), 30, "the event")

    def test_a_durable_transaction_that_has_survived_keeps_its_reply(self):
        """The frozen replica finds the writes in its socket buffer."""
        cases = [self.increment("count", 0, 1), [("EVAL", COUNT_BOTH, 2, *self.keys("count", 0, 2))]]
        clients = self.connect(len(cases))
        self.assertEqual([c.pipeline(commands)[-1] for c, commands in zip(clients, cases)], [[1, 1], 1])
        self.replica.freeze()
        self.send(cases, clients)
        wait_until(lambda: [self.primary("GET", self.keys("count", 0, n)[1]) for n in (1, 2)] == [b"2"] * 2, 15, "both to run")
        self.primary.kill()
        self.replica.thaw()
        self.assertEqual([c.read_n(len(commands))[-1] for c, commands in zip(clients, cases)], [[2, 2], 2])
        for n in (1, 2):
            self.assert_counts(2, "count", 0, n)


class TransactionsWithoutMetadata(harness.ProxyTest):
    DIRECTIVES = {"workers": 1}

    def test_a_watched_transaction_that_has_not_run_returns_nil(self):
        primary, keys, c = self.cluster.primary_of(0), [self.cluster.key(0, "count", n) for n in (1, 2)], self.client()
        c.ok("MSET", keys[0], 1, keys[1], 1)
        c.ok("WATCH", *keys)
        primary("CLIENT", "PAUSE", 60000, "WRITE")
        self.addCleanup(primary, "CLIENT", "UNPAUSE")
        c.send(b"".join(harness.encode(*command) for command in [("MULTI",), *[("INCR", key) for key in keys], ("EXEC",)]))
        wait_until(lambda: primary.info("clients")["blocked_clients"] != "0", 15, "the transaction to reach the node")
        primary("CLIENT", "KILL", "USER", "keyway-client")
        primary("CLIENT", "UNPAUSE")
        self.assertIsNone(c.read_n(4)[-1])
        self.assertEqual(c("MGET", *keys), [b"1", b"1"])


class Backlog(Base):
    def test_a_client_that_times_out_behind_another_write(self):
        key = self.key("count")
        self.primary.freeze()
        [first] = self.send([[("INCR", self.key("first"))]])
        [c] = self.send([[("INCR", key)]])
        time.sleep(2 * SUDDEN_S)  # its timeout
        c.close()
        [retry] = self.send([[("INCR", key)]])
        self.primary.kill()
        self.assertEqual((first.read(), retry.read(), retry("GET", key)), (1, 1, b"1"))


class TwoReplicas(Base):
    REPLICAS = 2

    def test_a_write_is_resent_only_once(self):
        key, replicas = self.key("count"), self.cluster.replicas_of(self.primary)
        [c] = self.stall([[("INCR", key)]])
        with self.proxy.frozen():
            self.primary.kill()
            second = self.cluster.wait_promoted(0, self.primary)
            self.meta.wait_in_sync(*[replica for replica in replicas if replica is not second])
            second("CLIENT", "PAUSE", 60000, "WRITE")
        wait_until(lambda: self.counter("writes_resent") == 1, 30, "the resend")
        second.kill()
        self.assertError(c.read(), "INDOUBT")
        self.assertEqual(c("GET", key), None)


class Tls(Base):
    MACHINE = TlsOnly(Authority().issue("server", "IP:127.0.0.1"))

    def test_a_stalled_primary_dies(self):
        self.assertEqual(sorted(self.stall_and_crash([[("INCR", self.key("count"))]] * 5)), [1, 2, 3, 4, 5])
