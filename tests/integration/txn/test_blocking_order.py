"""Clients that block on keys in several slots pop concurrently, and in arrival order if they had to wait, on any proxy."""

import collections
import re
import signal
import socket

import pytest

import harness
import meta_harness
from harness import wait_until

CLIENTS = 8
# Pushes to the low-priority list first, and to the other one without declaring it.
PUSH_BOTH = "local low = redis.call('RPUSH', KEYS[1], ARGV[2]) return {redis.call('RPUSH', ARGV[1], ARGV[2]), low}"
# The same without using the results, so that the first call can bypass the module's command.
PUSH_BOTH_UNUSED = "redis.call('RPUSH', KEYS[1], ARGV[2]) redis.call('RPUSH', ARGV[1], ARGV[2])"


class BlockingOrder(harness.ProxyTest):
    NODE_TIMEOUT = 60000

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1, meta_harness.LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        cls.DIRECTIVES = {"workers": 2, "meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()}
        super().setUpClass()
        cls.meta.attach(cls.cluster)

    def setUp(self):
        super().setUp()
        self.keys = [self.cluster.key(shard) for shard in range(3)]
        self.second = harness.Proxy(self.cluster, self.DIRECTIVES)
        self.addCleanup(self.second.stop)
        self.c = self.client()
        self.c.ok("FLUSHALL")
        for proxy in (self.proxy, self.second):
            with proxy.client() as c:
                wait_until(lambda: c("SMOVE", *self.keys[:2], "x") == 0, what="cross-slot writes to be enabled")

    def per_slot_client(self, proxy):
        """Only such a client pops without locking the keys that it skips."""
        client = proxy.client()
        self.addCleanup(client.close)
        client.ok("KEYWAY", "CONSISTENCY", "PER-SLOT")
        return client

    def queue_length(self, key):
        with self.cluster.owner(harness.slot_of(key)).client() as node:
            return node("KW.QUEUE", "PEEK", 0, key)[1]

    def block(self, proxy, key, *command):
        """Returns a new client that waits in the queue of `key`."""
        client, before = proxy.client(), self.queue_length(key)
        self.addCleanup(client.close)
        client.cmd(*command)
        wait_until(lambda: self.queue_length(key) > before, what="the client to block")
        return client

    def block_all(self, key, *command):
        return [self.block((self.second, self.proxy)[i % 2], key, *command) for i in range(CLIENTS)]

    @pytest.mark.timing  # a client that makes no progress for 100 ms can be overtaken
    def test_one_push_at_a_time(self):
        a, b, _ = self.keys
        for number, client in enumerate(self.block_all(b, "BLPOP", a, b, 0)):
            self.c.ok("RPUSH", b, number)
            self.assertEqual(client.read(), [b.encode(), b"%d" % number])
        wait_until(lambda: self.queue_length(a) == self.queue_length(b) == 0, what="the queues to be empty")

    @pytest.mark.timing  # a client that makes no progress for 100 ms can be overtaken
    def test_a_chain_of_moves(self):
        a, b, c = self.keys
        first = self.block_all(a, "BLMOVE", a, b, "LEFT", "RIGHT", 0)
        second = self.block_all(b, "BLMOVE", b, c, "LEFT", "RIGHT", 0)
        elements = [b"%d" % number for number in range(CLIENTS)]
        self.c.ok("RPUSH", a, *elements)
        self.assertEqual([client.read() for client in first + second], elements * 2)
        self.assertEqual(self.c.ok("LRANGE", c, 0, -1), elements)

    @pytest.mark.timing  # a client that makes no progress for 100 ms can be overtaken
    def test_batches_are_served_in_arrival_order(self):
        a, b, _ = self.keys
        shapes = (("LEFT", 1), ("RIGHT", 10), ("LEFT", 2), ("LEFT", 10))
        for _ in range(10):
            clients = [self.block((self.second, self.proxy)[n % 2], b, "BLMPOP", 0, 2, a, b, end, "COUNT", count) for n, (end, count) in enumerate(shapes)]
            self.c.pipeline([("MULTI",), ("RPUSH", a, *"123"), ("RPUSH", b, *"456"), ("EXEC",)])
            self.assertEqual([b"".join(c.read()[1]) for c in clients], [b"1", b"32", b"45", b"6"])
            wait_until(lambda: self.queue_length(b) == 0, what="the clients to leave the queue")

    @pytest.mark.core
    @pytest.mark.long
    def test_a_batch_waits_if_it_would_take_the_element_of_an_older_client(self):
        a, b, _ = self.keys
        with self.cluster.owner(harness.slot_of(b)).client() as node:
            node.ok("KW.QUEUE", "JOIN", 1, 1, b)  # stands for a client that is slow to take its element
            self.c.ok("RPUSH", b, 1, 2)
            before = self.node_commands()
            self.assertEqual(self.c("BLMPOP", 0, 2, a, b, "LEFT", "COUNT", 2), [b.encode(), [b"1", b"2"]])
            self.assertGreater((self.node_commands() - before)["kw.queue"], 1)  # it has waited until the other one stalled

    @pytest.mark.core
    @pytest.mark.long
    def test_a_failed_group_read_creates_no_consumer(self):
        a, b, c = self.keys
        self.c.pipeline([("XGROUP", "CREATE", key, "g", 0, "MKSTREAM") for key in (a, b + "2")] + [("SET", c, 1)])
        read = ("XREADGROUP", "GROUP", "g", "me", "BLOCK", 0, "STREAMS")
        for key, last_id in (b, ">"), (c, ">"), (b + "2", "bad"):
            self.assertEqual(self.c(*read, a, key, ">", last_id), self.c(*read, key, last_id))
            self.assertEqual(self.c("XINFO", "CONSUMERS", a, "g"), [])
        self.assertError(self.c(*read, b, a, ">", "bad"), "NOGROUP")

    def test_disconnected_clients_leave_queue(self):
        a, b, _ = self.keys
        self.block(self.proxy, a, "BLPOP", a, b, 0).close()
        wait_until(lambda: self.queue_length(a) == 0, what="the client to leave the queue")
        self.assertIsNone(self.c("BLPOP", a, b, 0.05))
        wait_until(lambda: self.queue_length(a) == 0, what="the client to leave the queue")
        self.block(self.second, a, "BLPOP", a, b, 0)
        harness.stop_process(self.second.proc)
        self.second.proc = None
        wait_until(lambda: self.queue_length(a) == 0, what="the dead proxy's client to leave the queue")

    def test_a_frozen_proxy_does_not_block_the_queue(self):
        a, b, _ = self.keys
        self.block(self.second, a, "BLPOP", a, b, 0)
        later = self.block(self.proxy, a, "BLPOP", a, b, 0)
        self.second.proc.send_signal(signal.SIGSTOP)
        self.addCleanup(self.second.proc.send_signal, signal.SIGCONT)
        self.c.ok("RPUSH", a, "job")
        self.assertEqual(later.read(), [a.encode(), b"job"])

    def test_a_waiting_client_follows_a_slot_and_a_lost_connection(self):
        a, b = self.keys[0], self.cluster.key(1, n=9)
        client, target = self.block(self.proxy, b, "BLPOP", a, b, 0), self.cluster.primary_of(2)
        self.cluster.migrate_slot(harness.slot_of(b), target)
        wait_until(lambda: self.queue_length(b) == 1, what="the client to join the new owner's queue")
        for line in target("CLIENT", "LIST").decode().splitlines():
            if " flags=t " in line:
                target("CLIENT", "KILL", "ID", line.split()[0][3:])
        wait_until(lambda: self.queue_length(b) == 1, what="the client to join the queue again")
        self.c.ok("RPUSH", b, "job")
        self.assertEqual(client.read(), [b.encode(), b"job"])

    def test_a_new_client_gets_only_what_waiting_clients_leave(self):
        a, b, _ = self.keys
        waiting = self.block(self.second, b, "BLMPOP", 0, 2, a, b, "LEFT", "COUNT", 2)
        self.assertEqual(self.queue_length(b), 2)
        with self.cluster.owner(harness.slot_of(b)).client() as node:
            node.ok("KW.QUEUE", "JOIN", 1, 1, b)  # stands for a client that is slow to take its element
            self.c.ok("RPUSH", b, 1, 2, 3, 4)
            self.assertEqual(waiting.read(), [b.encode(), [b"1", b"2"]])
            wait_until(lambda: self.queue_length(b) == 1, what="the client to leave the queue")
            before = self.node_commands()
            self.assertEqual(self.c("BLPOP", a, b, 0), [b.encode(), b"3"])
            self.assertEqual((self.node_commands() - before)["kw.queue"], 1)  # it has not joined the queue
            before = self.node_commands()
            self.assertEqual(self.c("BLPOP", a, b, 0), [b.encode(), b"4"])
            self.assertGreater((self.node_commands() - before)["kw.queue"], 1)  # it has waited until the other one stalled

    def node_commands(self):
        counts = collections.Counter()
        for node in self.cluster.nodes:
            counts.update({name[8:]: int(value[6:].split(",")[0]) for name, value in node.info("commandstats").items()})
        return counts

    def test_per_slot_consumers_of_a_backlog_do_not_wait_for_each_other(self):
        a, b, c = self.keys
        words = sorted([*range(4 * CLIENTS)] * 2)
        for fill, plain, pop in (
            ("RPUSH", "lmpop", ("BRPOP", a, b, c, 0)),
            ("RPUSH", "lmpop", ("BLMPOP", 0, 3, a, b, c, "LEFT", "COUNT", 2)),
            ("ZADD", "zmpop", ("BZPOPMIN", a, b, c, 0)),
            ("ZADD", "zmpop", ("BZPOPMAX", a, b, c, 0)),
            ("ZADD", "zmpop", ("BZMPOP", 0, 3, a, b, c, "MAX", "COUNT", 2)),
        ):
            self.c.ok(fill, c, *words)
            node, clients = self.cluster.owner(harness.slot_of(c)), [self.per_slot_client(self.proxy) for _ in range(CLIENTS)]
            before = self.node_commands()
            self.addCleanup(node, "CLIENT", "UNPAUSE")
            node("CLIENT", "PAUSE", 60000, "WRITE")
            for client in clients:
                client.cmd(*pop)
            wait_until(lambda: (self.node_commands() - before)["kw.queue"] >= CLIENTS, what="all pops to start")
            node("CLIENT", "UNPAUSE")
            self.assertEqual([client.read()[0] for client in clients], [c.encode()] * CLIENTS)
            used = self.node_commands() - before
            self.assertEqual((used["kw.step"], used[plain]), (CLIENTS, CLIENTS))  # one step each, and no locks
            self.c.ok("DEL", c)

    def test_a_job_wakes_one_idle_worker(self):
        self.assertLessEqual(self.commands_per_job("per-slot"), 40)
        self.assertLessEqual(self.commands_per_job("strict"), 60)

    def commands_per_job(self, consistency):
        queues = [self.cluster.key(number % 3, consistency, n=number) for number in range(7)]
        proxy = self.start_proxy({**self.DIRECTIVES, "workers": 1, "consistency": consistency})
        workers, costs = [self.block(proxy, queues[-1], "BRPOP", *queues, 0) for _ in range(10)], []
        for worker in workers[:3]:  # the minimum excludes periodic queries
            before = self.node_commands()
            self.c.ok("LPUSH", queues[-1], "job")
            self.assertEqual(worker.read(), [queues[-1].encode(), b"job"])
            worker.cmd("BRPOP", *queues, 0)
            wait_until(lambda: proxy.info("clients")["blocked_clients"] == "10", what="the worker to block again")
            used = self.node_commands() - before
            costs.append(sum(used[name] for name in used if name.split("|")[0] not in ("info", "cluster", "ping", "kw.slots")))
        return min(costs)

    def test_pops_never_see_half_of_a_transaction(self):
        """Each transaction pushes to both lists, and the first one has priority, so that one can never be longer."""
        a, b, _ = self.keys
        pushes = [[("MULTI",), ("RPUSH", a, 1), ("RPUSH", b, 1), ("EXEC",)], [("EVAL", PUSH_BOTH, 1, b, a, 1)]]

        def consume(proxy):
            with proxy.client() as c:
                while c.ok("BLPOP", a, b, 0)[1] != b"stop":
                    pass

        consumers = [harness.Worker(consume, proxy) for proxy in (self.proxy, self.second) * 3]
        lengths = [self.c.pipeline(pushes[number % 2])[-1] for number in range(300 * harness.SIZE)]
        self.c.ok("RPUSH", b, *["stop"] * len(consumers))
        for consumer in consumers:
            consumer.finish()
        self.assertEqual([pair for pair in lengths if pair[0] > pair[1]], [])

    def interrupt_pop(self, command, fill, *rounds):
        """Blocks a per-slot client, and wakes it with `fill`. Runs each round of commands after it has found its first key empty,
        and before it pops. Returns its reply and the number of steps on the first key's node."""
        a, b, _ = self.keys
        first, second = (self.cluster.owner(harness.slot_of(key)) for key in (a, b))
        if not hasattr(self, "single"):
            self.single = self.start_proxy({**self.DIRECTIVES, "workers": 1, "consistency": "per-slot"})
            for process in (first.proc, self.single.proc):
                self.addCleanup(process.send_signal, signal.SIGCONT)
            with self.single.client() as c:
                wait_until(lambda: c("SMOVE", a, b, "x") == 0, what="cross-slot writes to be enabled")
        self.c.ok("DEL", a, b)
        client = self.block(self.single, b, *command)
        wait_until(lambda: self.single.info("clients")["blocked_clients"] == "1", what="the client to find all keys empty")
        steps, peeks = first.calls("kw.step"), second.calls("kw.queue")
        first.proc.send_signal(signal.SIGSTOP)
        self.c.ok(*fill)
        for commands in rounds:
            wait_until(lambda: second.calls("kw.queue") > peeks, what="the proxy to choose the second key")
            with self.single.client() as other:
                other.ok("EXISTS", b)
                other.ok("EXISTS", b)  # the proxy has queried the first key by now
            self.single.proc.send_signal(signal.SIGSTOP)
            peeks = second.calls("kw.queue")
            first.proc.send_signal(signal.SIGCONT)
            first("PING")
            self.assertNotIsInstance(self.c.pipeline(commands)[-1], harness.ReplyError)
            first.proc.send_signal(signal.SIGSTOP)
            self.single.proc.send_signal(signal.SIGCONT)
        first.proc.send_signal(signal.SIGCONT)
        reply = client.read()
        wait_until(lambda: self.queue_length(b) == 0, what="the client to leave the queue")
        return reply, first.calls("kw.step") - steps

    def test_a_transaction_between_the_check_and_the_pop_redirects_it(self):
        a, b, _ = self.keys
        for _ in range(20):  # so that the proxy forwards it
            self.c.ok("EVAL", PUSH_BOTH_UNUSED, 1, b, b, 1)
        for commands in (
            [("EVAL", PUSH_BOTH_UNUSED, 1, b, a, "new")],
            [("EVAL", PUSH_BOTH, 1, b, a, "new")],
            [("MULTI",), ("RPUSH", a, "new"), ("RPUSH", b, "new"), ("EXEC",)],
        ):
            self.assertEqual(self.interrupt_pop(("BRPOP", a, b, 0), ("RPUSH", b, "old"), commands)[0], [a.encode(), b"new"])
        commands = [("MULTI",), ("ZADD", a, 1, "new"), ("ZADD", b, 1, "new"), ("EXEC",)]
        self.assertEqual(self.interrupt_pop(("BZPOPMIN", a, b, 0), ("ZADD", b, 2, "old"), commands)[0], [a.encode(), b"new", b"1"])

    def test_a_pop_keeps_the_order_of_pushes(self):
        a, b, _ = self.keys
        pop, fill, sibling = ("BRPOP", a, b, 0), ("LPUSH", b, "old"), self.cluster.key(1, "sibling")
        both, steal = [("LPUSH", a, "first"), ("LPUSH", b, "second")], [("RPOP", b)]
        for commands in (both + steal, steal + both, [("FLUSHALL",)] + both):
            self.assertEqual(self.interrupt_pop(pop, fill, commands)[0], [a.encode(), b"first"])
        self.assertEqual(self.interrupt_pop(("BLMPOP", 0, 2, a, b, "RIGHT", "COUNT", 2), fill, both)[0], [a.encode(), [b"first"]])
        # A pop that was under way can take an older element, so producers do not make it start over.
        self.assertEqual(self.interrupt_pop(pop, fill, both), ([b.encode(), b"old"], 0))
        commands = [("LPUSH", a, "first"), ("LPUSH", sibling, "second")]
        self.assertEqual(self.interrupt_pop(("BRPOP", a, sibling, b, 0), fill, commands)[0], [b.encode(), b"old"])

    def test_a_pop_that_keeps_failing_takes_locks(self):
        a, b, _ = self.keys
        commands = [("MULTI",), ("LPUSH", b, "new"), ("INCR", self.cluster.key(1, n=5)), ("EXEC",)]
        reply, steps = self.interrupt_pop(("BRPOP", a, b, 0), ("LPUSH", b, "old"), *[commands] * 3)
        self.assertEqual(reply, [b.encode(), b"old"])
        self.assertGreater(steps, 0)

    def test_a_client_that_leaves_during_its_pop_does_not_get_the_element(self):
        a, b, _ = self.keys
        node = self.cluster.owner(harness.slot_of(b))
        self.addCleanup(node, "CLIENT", "UNPAUSE")
        self.c.ok("RPUSH", b, 1, 2, 3)
        for how in ("shutdown", "close", "kill"):
            client, pushes = self.client(), node.calls("rpush")
            client_id = client.ok("CLIENT", "ID")
            node("CLIENT", "PAUSE", 60000, "WRITE")
            client.cmd("BLMPOP", 0, 2, a, b, "RIGHT", "COUNT", 2)
            # The pause also holds the mark that precedes the step.
            wait_until(lambda: re.search(rb"flags=b .*cmd=kw\.(mark|step)", node("CLIENT", "LIST")), what="the pop to reach the node")
            if how == "kill":
                self.assertEqual(self.c("CLIENT", "KILL", "ID", client_id), 1)
            elif how == "close":
                client.close()
            else:
                client.sock.shutdown(socket.SHUT_WR)
            node("CLIENT", "UNPAUSE")
            wait_until(lambda: node.calls("rpush") > pushes, what="the elements to be pushed back")
            self.assertEqual(self.c("LRANGE", b, 0, -1), [b"1", b"2", b"3"])
            if how == "shutdown":
                self.assertIn(client.sock.recv(100), (b"", b"*-1\r\n"))

    def test_an_unblocked_client_pops_nothing(self):
        a, b, _ = self.keys
        first, client = self.cluster.owner(harness.slot_of(a)), self.client()
        client_id = client.ok("CLIENT", "ID")
        self.c.ok("RPUSH", b, "job")
        self.addCleanup(first.proc.send_signal, signal.SIGCONT)
        first.proc.send_signal(signal.SIGSTOP)
        client.cmd("BLPOP", a, b, 0)
        wait_until(lambda: self.c("CLIENT", "UNBLOCK", client_id) == 1, what="the client to be unblocked")
        first.proc.send_signal(signal.SIGCONT)
        self.assertEqual((client.read(), self.c("LLEN", b)), (None, 1))

    def test_a_key_of_another_type_does_not_wake_a_client(self):
        a, b, _ = self.keys
        lists, sets = self.block(self.proxy, b, "BLPOP", b, a, 0), self.block(self.proxy, b, "BZPOPMIN", b, a, 0)
        self.c.ok("ZADD", b, 1, "member")
        self.assertEqual(sets.read(), [b.encode(), b"member", b"1"])
        self.c.ok("SET", a, "text")
        self.assertIn("WRONGTYPE", str(self.c("BLPOP", b, a, 0)))
        self.c.ok("RPUSH", b, "job")
        self.assertEqual(lists.read(), [b.encode(), b"job"])

    def test_a_transaction_that_changes_the_type_does_not_wake_a_client(self):
        a, b, _ = self.keys
        client, node = self.client(), self.cluster.primary_of(0)
        client.cmd("BLPOP", a, 0)
        wait_until(lambda: node.info("clients")["blocked_clients"] == "1", what="the client to block")
        self.c.pipeline([("MULTI",), ("RPUSH", a, "gone"), ("RENAME", a, b), ("SET", a, "text"), ("EXEC",)])
        wait_until(lambda: self.queue_length(a) or node.info("clients")["blocked_clients"] == "1", what="the client to block again")
        self.c.pipeline([("DEL", a), ("RPUSH", a, "job")])
        self.assertEqual(client.read(), [a.encode(), b"job"])

    def test_a_user_needs_only_the_blocking_command(self):
        a, b, _ = self.keys
        self.c.ok("ACL", "SETUSER", "consumer", "on", ">secret", "~*", "+brpop")
        self.addCleanup(self.c, "ACL", "DELUSER", "consumer")
        self.c.ok("RPUSH", b, "job")
        client = self.client()
        client.ok("HELLO", 3, "AUTH", "consumer", "secret")
        self.assertEqual([client("BRPOP", a, b, 0.01) for _ in range(2)], [[b.encode(), b"job"], None])

    def test_pops_are_sampled_for_advice(self):
        queues = ["jobs:high", "jobs:low"]
        self.c.ok("RPUSH", queues[0], 1)
        self.c.ok("BLPOP", *queues, 0)
        self.assertIn("jobs:*", [meta_harness.pairs(row)["keys"] for row in self.c.ok("KEYWAY", "ADVICE")])
