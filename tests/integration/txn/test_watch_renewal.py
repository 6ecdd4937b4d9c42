"""Planned events between WATCH and EXEC. If the watched keys were missing throughout, the transaction runs exactly once."""

import itertools

import pytest

from application_load import ApplicationLoad
from family_harness import DEL, SET, MovesTest
from harness import HOST, Worker, slot_of, wait_until
from held_transactions import blocked_clients, multi, send

INCR = "return redis.call('INCR', KEYS[1])"


class Renewal(MovesTest):
    def fail_over(self, shard):
        self.healthy()
        done = self.cli("failover", self.cluster.primary_of(shard).addr)
        self.assertEqual(done.returncode, 0, done.stdout)

    def migrate(self, slots):
        """Moves each slot to the other shard."""
        owners = {slot: self.cluster.current_owner(slot) for slot in slots}
        for source, target in itertools.permutations(map(self.cluster.primary_of, (0, 1))):
            if only := ",".join(str(slot) for slot in owners if owners[slot] is source):
                done = self.cli("reshard", "--only", only, "--from", source.addr, "--to", target.addr)
                self.assertEqual(done.returncode, 0, done.stdout)

    def create_and_delete(self, database, key):
        self.assertEqual(self.c.pipeline([("SELECT", database), ("SET", key, 0), ("DEL", key), ("SELECT", 0)])[2], 1)

    def check(self, event, names, databases=(0, 1, 2)):
        """Opens a transaction of each shape before the event, and executes it afterward. `names` are three key prefixes.

        The changes "early" and "late" create the watched key and delete it again, before or after the event.
        """
        shapes = [([0], [0]), ([0], [0, 1]), ([0], [1]), ([0], []), ([0, 1, 2], [0]), ([1, 0], [1, 2])]  # watched, written
        cases = []
        for n, (database, (watched, written), change) in enumerate(itertools.product(databases, shapes, (None, "SET", "DEL", "early", "late"))):
            keys, c = [name + str(n) for name in names], self.connect(0)
            c.pipeline([("HELLO", 2 + n % 2), ("SELECT", database), ("DEL", *keys)] + [("SET", keys[0], 0)] * (change == "DEL"))
            self.assertEqual({c("WATCH", keys[i]) for i in watched}, {b"OK"})
            commands = multi(*[("EVAL", INCR, 1, keys[i]) if i == 2 else ("INCR", keys[i]) for i in written], ("SELECT", database))
            if n % 4:
                del commands[-2]
            queued = len(commands) - 1 if n % 5 < 2 else 0
            c.pipeline(commands[:queued])
            expected = None if change else [1] * len(written) + [b"OK"] * (n % 4 == 0)
            cases.append((c, database, keys[0], change, commands[queued:], [keys[i] for i in written], expected))
            if change == "early":
                self.create_and_delete(database, keys[0])
        event()
        for c, database, watched, change, commands, written, expected in cases:
            if change == "late":
                self.create_and_delete(database, watched)
            elif change in ("SET", "DEL"):
                self.c.pipeline([("SELECT", database), ("SET", watched, 0) if change == "SET" else ("DEL", watched), ("SELECT", 0)])
            replies = c.pipeline(commands + [("INCR", key) for key in written])[len(commands) - 1 :]
            self.assertEqual(replies, [expected] + [1 if change else 2] * len(written), (database, watched, change, commands))
            c.close()

    def tagged(self):
        return [self.cluster.key(0, "a", 1), self.cluster.key(1, "b", 1), self.cluster.key(0, "c", 2)]

    @pytest.mark.core
    @pytest.mark.long
    def test_failovers(self):
        self.check(lambda: [self.fail_over(shard) for shard in (0, 1)], self.tagged())

    def test_migration(self):
        self.c.pipeline([("SELECT", 1), ("SET", "k", 1), ("SELECT", 0)])
        slots = [slot_of(name) for name in self.tagged()[:1] + self.stored()]
        for _ in range(2):
            self.check(lambda: self.migrate(slots), self.tagged())

    @pytest.mark.core
    @pytest.mark.long
    def test_family_changes(self):
        for change in (SET, DEL):
            self.check(lambda change=change: self.c.ok(*change), ["app:1:a", "app:1:b", "app:2:c"], [0])

    def test_learned_family(self):
        for change in (("LEARN", "bullmq", "bull:mail", "PAUSE", 10000), ("DEL", "bull:mail")):
            self.check(lambda change=change: self.c.ok("KEYWAY", "FAMILY", *change), ["bull:mail:a", "bull:mail:b", "other:"], [0])

    def test_each_contended_key_has_one_winner(self):
        """All clients try to create the same keys in the same order, in one slot or across slots."""

        def claim(number, c):
            wins = []
            for key in map("app:1:{}".format, itertools.count()):
                if self.stopping.is_set():
                    return wins
                c.ok("WATCH", key, *["app:2:never"] * (number == 0))
                if c.ok("EXISTS", key):
                    c.ok("UNWATCH")
                    continue
                self.stopping.wait(0.01)
                reply = c.pipeline(multi(("INCR", key), *[("EXISTS", "other")] * (number % 2)))[-1]
                self.assertIn(reply, (None, [1], [1, 0]))
                self.assertEqual(c("GET", key), b"1", reply)  # nil means that another client has won
                wins += [key] * bool(reply)

        workers = [Worker(claim, number, self.connect(number // 2)) for number in range(4)]
        for change in (SET, DEL):
            self.healthy()
            self.c.ok(*change)
            self.migrate([slot_of("1"), slot_of("other")])
            for shard in (0, 1):
                self.fail_over(shard)
        self.stopping.set()
        self.assertCountEqual([key.encode() for worker in workers for key in worker.finish()], self.c.ok("KEYS", "app:*"))

    def test_intact_watches_stay_exact(self):
        """Only the first key loses its watch."""
        lost, kept, _ = self.tagged()
        existing, touched = self.connect(0), self.connect(0)
        self.c.ok("SET", kept, 1)
        existing.ok("WATCH", lost, kept)
        touched.ok("WATCH", lost, kept + "2")
        self.c.pipeline([("SET", kept + "2", 1), ("DEL", kept + "2")])
        self.fail_over(0)
        self.assertEqual([c.pipeline(multi(("INCR", lost)))[-1] for c in (touched, existing)], [None, [1]])

    def test_every_kind_of_creation_counts(self):
        key, other, _ = self.tagged()
        histories = [
            lambda k: [("RPUSH", k, 1), ("LPOP", k)],
            lambda k: [("SET", k, 1, "PX", 1)],
            lambda k: [("SET", other, 1), ("RENAME", other, k), ("RENAME", k, other)],
            lambda k: multi(("HSET", k, 1, 1), ("INCR", other), ("DEL", k)),
            lambda k: [("EVAL", "for _, c in ipairs{'INCR', 'DEL'} do redis.call(c, KEYS[1]) redis.call(c, KEYS[2]) end", 2, k, other)],
            lambda k: [("SADD", k, 1), ("FLUSHALL",)],
        ]
        clients = [self.connect(0) for _ in histories]
        for n, (c, history) in enumerate(zip(clients, histories)):
            c.ok("WATCH", key + str(n))
            for command in history(key + str(n)):
                self.c.ok(*command)
        self.fail_over(0)
        self.assertEqual([c.pipeline(multi(("INCR", key)))[-1] for c in clients], [None] * len(clients))

    def test_a_creation_counts_after_the_log_has_lost_it(self):
        key = self.tagged()[0]
        node, c = self.cluster.primary_of(0), self.connect(0)
        churn = ("EVAL", "for i = 1, 10000 do redis.call('INCR', KEYS[1]) redis.call('DEL', KEYS[1]) end", 1, key + "2")
        for commands in [churn] * 53, [("DEBUG", "RELOAD")]:
            c.ok("WATCH", key)
            self.create_and_delete(0, key)
            for command in commands:
                wait_until(lambda: node(*command) or True, 60, "the node's lease")  # A replica that lags cannot renew it.
            node("CLIENT", "KILL", "USER", "keyway-client")
            self.assertEqual(c("EXISTS", key), 0)
            self.assertIsNone(c.pipeline(multi(("INCR", key)))[-1])

    def test_monitor_shows_a_renewed_transaction_once(self):
        key, other, _ = self.tagged()
        monitor, c = self.connect(0), self.connect(0)
        c.ok("WATCH", key)
        self.fail_over(0)
        monitor.ok("MONITOR")
        self.assertEqual(c.pipeline(multi(("INCR", key), ("INCR", other)))[-1], [1, 1])
        c.ok("ECHO", "end")
        names = iter(lambda: monitor.read().split(b'"')[1].upper(), b"ECHO")
        self.assertEqual(list(names), [b"MULTI", b"INCR", b"INCR", b"EXEC"])

    def test_failover_after_exec_was_sent(self):
        self.healthy()
        key, other, _ = self.tagged()
        node, single, cross = self.cluster.primary_of(0), self.connect(0), self.connect(0)
        single.ok("WATCH", key)
        cross.ok("WATCH", key + "2")
        node("CLIENT", "PAUSE", 2000, "WRITE")
        replies = [send(single, multi(("INCR", key))), send(cross, multi(("INCR", key + "2"), ("INCR", other)))]
        wait_until(lambda: blocked_clients(node) >= 2, what="the transactions to reach the node")
        self.fail_over(0)
        self.assertEqual([reply() for reply in replies], [[1], [1, 1]])

    @pytest.mark.long
    def test_arq_loses_no_job(self):
        load = ApplicationLoad([(HOST, proxy.port) for proxy in self.proxies], workloads=["arq"], clients=4, rate=15)
        for change in (("SET", "arq", "{arq}:*"), ("DEL", "arq")):
            self.c.ok("KEYWAY", "FAMILY", *change)
            self.migrate([slot_of("arq"), slot_of("arq:queue")])
            for shard in (0, 1):
                load.wait_for_progress()
                self.fail_over(shard)
            self.healthy()
        load.finish()
