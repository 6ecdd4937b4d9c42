"""Command order during live slot migration.

While a slot migrates repeatedly, a client's pipelined commands on it are never reordered, lost or repeated, and no
redirect reaches the client. Each test confirms through INFO errorstats that the nodes did send redirects.
"""

import collections

import pytest

import harness

TAG = "moving"
DEPTH = 64
MOVES = int(harness.os.environ.get("KEYWAY_MOVES", "12"))


class Pipeline:
    """A client that keeps DEPTH rounds of commands in flight until it is stopped.

    build(i) returns the commands of round i, and check(i, replies) verifies their replies.
    """

    def __init__(self, client, build, check):
        self.client, self.build, self.check = client, build, check
        self.stopping = False
        self.rounds = 0
        self.worker = harness.Worker(self._run)

    def _run(self):
        sent = 0
        pending = collections.deque()
        while pending or not self.stopping:
            batch = []
            while len(pending) < DEPTH and not self.stopping:
                commands = self.build(sent)
                batch += [harness.encode(*c) for c in commands]
                pending.append((sent, len(commands)))
                sent += 1
            if batch:
                self.client.send(b"".join(batch))
            for _ in range(max(1, len(pending) // 2) if pending else 0):
                i, n = pending.popleft()
                self.check(i, self.client.read_n(n))
                self.rounds = i + 1
        return sent

    def progress(self, rounds=100):
        """Waits until this many more rounds have completed."""
        goal = self.rounds + rounds

        def reached():
            if self.worker.error is not None:
                raise self.worker.error
            return self.rounds >= goal

        harness.wait_until(reached, 30, "the pipeline to make progress")

    def stop(self):
        self.stopping = True
        return self.worker.finish()


class Order(harness.ProxyTest):
    DIRECTIVES = {"workers": 2}

    def setUp(self):
        self.slot = harness.slot_of("{%s}" % TAG)
        self.cluster.flush()
        self.redirects = self.redirect_count()
        # Filler keys lengthen the migration, so that the watched keys move neither first nor last.
        with self.client() as c:
            for i in range(50):
                c.ok("SET", "{%s}filler%d" % (TAG, i), "x" * 100)

    def redirect_count(self):
        return {code: self.cluster.errors(code) for code in ("ASK", "MOVED", "TRYAGAIN")}

    def seen(self, code):
        return self.cluster.errors(code) - self.redirects[code]

    def next_primary(self):
        owner = self.cluster.owner(self.slot)
        nodes = self.cluster.nodes
        return nodes[(nodes.index(owner) + 1) % len(nodes)]

    def migrate_stepwise(self, watched, pipelines):
        """Migrates the slot once, with client traffic between the steps."""

        def traffic():
            for p in pipelines:
                p.progress(DEPTH)

        move = self.cluster.move(self.slot, self.next_primary()).begin()
        traffic()
        fillers = [k for k in move.keys(1000) if k not in watched]
        for i in range(0, len(fillers) // 2, 5):
            move.move(*fillers[i : i + 5])
        for key in watched:
            move.move(key)
            if key is watched[-1] or len(watched) == 1:
                traffic()
        move.move_all()
        traffic()
        move.finish()
        traffic()

    def run_migrations(self, watched, pipelines, moves=MOVES):
        try:
            for p in pipelines:
                p.progress()
            for _ in range(moves):
                self.migrate_stepwise(watched, pipelines)
        finally:
            rounds = [p.stop() for p in pipelines]
        return rounds

    @pytest.mark.core
    @pytest.mark.long
    def test_incr_is_strictly_increasing(self):
        key = b"{%s}counter" % TAG.encode()

        def check(i, replies):
            self.assertEqual(replies, [i + 1], "round %d" % i)

        p = Pipeline(self.client(), lambda i: [("INCR", key)], check)
        (rounds,) = self.run_migrations([key], [p])
        self.assertEqual(int(self.client().ok("GET", key)), rounds)
        self.assertGreater(self.seen("ASK"), 0, "the test saw no ASK")
        self.assertGreater(self.seen("MOVED"), 0, "the test saw no MOVED")

    def test_append_keeps_sequence(self):
        key = b"{%s}log" % TAG.encode()

        def check(i, replies):
            self.assertEqual(replies, [(i + 1) * 8], "round %d" % i)

        p = Pipeline(self.client(), lambda i: [("APPEND", key, "%07d;" % i)], check)
        (rounds,) = self.run_migrations([key], [p])
        self.assertEqual(self.client().ok("GET", key), b"".join(b"%07d;" % i for i in range(rounds)))
        self.assertGreater(self.seen("ASK"), 0, "the test saw no ASK")

    def test_reads_see_earlier_writes(self):
        key = b"{%s}seen" % TAG.encode()

        def check(i, replies):
            self.assertEqual(replies, [b"OK", b"%d" % i, 1, 0, None], "round %d" % i)

        def build(i):
            return [("SET", key, i), ("GET", key), ("DEL", key), ("EXISTS", key), ("GET", key)]

        p = Pipeline(self.client(), build, check)
        self.run_migrations([key], [p])
        self.assertGreater(self.seen("ASK"), 0, "the test saw no ASK")

    def test_two_keys_in_migrating_slot(self):
        """An MGET of keys on different nodes waits out TRYAGAIN, and later commands do not overtake it."""
        a, b = b"{%s}a" % TAG.encode(), b"{%s}b" % TAG.encode()

        def check(i, replies):
            n = b"%d" % (i + 1)
            self.assertEqual(replies, [i + 1, i + 1, [n, n]], "round %d" % i)

        p = Pipeline(self.client(), lambda i: [("INCR", a), ("INCR", b), ("MGET", a, b)], check)
        try:
            p.progress()
            for _ in range(MOVES):
                move = self.cluster.move(self.slot, self.next_primary()).begin()
                p.progress()
                before = self.cluster.errors("TRYAGAIN")
                move.move(a)
                harness.wait_until(lambda: self.cluster.errors("TRYAGAIN") > before, 10, "a TRYAGAIN")
                move.move(b)
                p.progress()
                move.move_all()
                move.finish()
                p.progress()
        finally:
            rounds = p.stop()
        self.assertEqual(self.client().ok("MGET", a, b), [b"%d" % rounds] * 2)
        self.assertGreaterEqual(self.seen("TRYAGAIN"), MOVES)

    def test_multi_key_writes(self):
        """Dependent writes are sent as a bundle, so none runs after one that the node has rejected."""
        a, b = b"{%s}x" % TAG.encode(), b"{%s}y" % TAG.encode()
        both = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}"

        def check(i, replies):
            n = 3 * i
            self.assertEqual(replies, [[n + 1, n + 1], b"OK", [n + 2, n + 2], n + 3, [b"%d" % (n + 2), b"%d" % (n + 3)], n + 3])

        def build(i):
            return [("EVAL", both, 2, a, b), ("MSET", a, 3 * i + 1, b, 3 * i + 1), ("EVAL", both, 2, b, a), ("INCR", b),
                    ("MGET", a, b), ("INCR", a)]

        before = sum(node.calls("kw.bundle") for node in self.cluster.nodes)
        p = Pipeline(self.client(), build, check)
        (rounds,) = self.run_migrations([a, b], [p])
        self.assertEqual(self.client().ok("MGET", a, b), [b"%d" % (3 * rounds)] * 2)
        self.assertGreater(self.seen("TRYAGAIN"), 0, "the test saw no TRYAGAIN")
        self.assertGreater(sum(node.calls("kw.bundle") for node in self.cluster.nodes), before, "no writes were batched")

    def test_many_clients_and_split_command(self):
        """Four clients increment counters in the migrating slot, and one of them also reads from all shards."""
        keys = [b"{%s}c%d" % (TAG.encode(), i) for i in range(4)]
        elsewhere = [self.cluster.key(i, "still", 3) for i in range(3)]
        self.client().ok("MSET", *[x for k in elsewhere for x in (k, "v")])
        pipelines = []
        for key in keys[1:]:

            def check(i, replies):
                self.assertEqual(replies, [i + 1], "round %d" % i)

            pipelines.append(Pipeline(self.client(), lambda i, k=key: [("INCR", k)], check))

        def check_split(i, replies):
            self.assertEqual(replies, [i + 1, [b"v", b"%d" % (i + 1), b"v", b"v"], b"%d" % (i + 1)], "round %d" % i)

        def build_split(_):
            return [("INCR", keys[0]), ("MGET", elsewhere[0], keys[0], elsewhere[1], elsewhere[2]), ("GET", keys[0])]

        pipelines.append(Pipeline(self.client(), build_split, check_split))
        rounds = self.run_migrations(keys, pipelines, max(3, MOVES // 3))
        final = [int(v) for v in self.client().ok("MGET", *(keys[1:] + keys[:1]))]
        self.assertEqual(final, rounds)
        self.assertGreater(self.seen("ASK"), 0, "the test saw no ASK")


@pytest.mark.tsan
class OrderWithMultipleConnections(harness.ProxyTest):
    """Multiple shared connections per node must not reorder one client's commands on a key."""

    PRIMARIES = 2
    DIRECTIVES = {"workers": 1}

    def run_client(self, n):
        key, other = "links%d" % n, self.cluster.key(n % 2, "links-other%d" % n)
        rounds = [100] * 30
        total = 0
        with self.proxy.client() as c:
            for count in rounds:
                commands, want = [], []
                for _ in range(count):
                    total += 1
                    commands += [("SET", key, total), ("GET", key), ("INCR", key), ("GET", other), ("STRLEN", key), ("GET", key)]
                    more = b"%d" % (total + 1)
                    want += [b"OK", b"%d" % total, total + 1, None, len(more), more]
                self.assertEqual(c.pipeline(commands), want)

    def test_pipelines_of_many_clients(self):
        """A client that does not read its replies pauses its connection, so the proxy opens another."""
        node, large = self.cluster.primary_of(0), self.cluster.key(0, "large")
        slow, other = self.client(rcvbuf=4096), self.client()
        slow.ok("SET", large, "x" * (1 << 20))
        slow.send(harness.encode("GET", large) * 100)
        unread = lambda: max(map(int, harness.re.findall(rb" omem=(\d+)", other("CLIENT", "LIST"))))
        harness.wait_until(lambda: unread() > 1 << 20, what="the pause")  # A connection that has another client's request never pauses.

        def has_two_connections():
            other.ok("STRLEN", large)
            return node("CLIENT", "LIST").count(b" cmd=kw.endmark ") == 2

        harness.wait_until(has_two_connections, what="a second connection")
        workers = [harness.Worker(self.run_client, n) for n in range(6)]
        self.assertNoErrors(slow.read_n(100))
        for worker in workers:
            worker.finish()
