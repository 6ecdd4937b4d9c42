"""`keyway-cli rebalance --by load` plans from the samples of all proxies, and moves as few slots as it can.

Each test first clears the samples, and then sends a fixed number of commands, so the host's speed does not matter.
"""

import itertools

import harness
from cli_harness import FAILED, AttachedTest
from meta_harness import SECRET

LIMITER = "return redis.call('INCR', KEYS[1])"  # the servers charge no slot for a script without a shebang
NOTHING = "No slots need to be migrated"
USES = 8000  # of a hot key; about 125 samples


class RebalanceByLoad(AttachedTest):
    shards = {"primaries": 3, "replicas": 0, "node_timeout": 15000}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.proxies = [cls.start_proxy(cls.addClassCleanup) for _ in range(2)]

    @classmethod
    def start_proxy(cls, add_cleanup):
        proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 2})
        add_cleanup(proxy.stop)
        harness.wait_until(lambda: cls.registration(proxy), what="the proxy to register")
        return proxy

    @classmethod
    def registration(cls, proxy):
        rows = cls.meta.leader().keyway("PROXIES")
        return next((row for row in rows if b"127.0.0.1:%d" % proxy.port in row), None)

    def owner(self, key):
        """Returns the index of the node that serves the key."""
        (index,) = [i for i, node in enumerate(self.cluster.nodes) if isinstance(self.exists(node, key), int)]
        return index

    @staticmethod
    def exists(node, key):
        with node.client() as c:
            return c("EXISTS", key)

    def keys_on(self, index, prefix, count):
        names = ("%s:%d" % (prefix, i) for i in itertools.count())
        return list(itertools.islice((name for name in names if self.owner(name) == index), count))

    def send(self, first=(), second=()):
        """Replaces the samples of the two proxies with those of these commands."""
        for proxy in self.proxies:
            with proxy.client() as c:
                c.ok("CONFIG", "RESETSTAT")
        for proxy, commands in zip(self.proxies, (first, second)):
            with proxy.client() as c:
                for at in range(0, len(commands), 1000):
                    self.assertEqual({type(reply) for reply in c.pipeline(commands[at : at + 1000])}, {int})

    @staticmethod
    def spread(count):
        return [("EXISTS", *("user:%d" % i for i in range(at, at + 100))) for at in range(0, count, 100)]

    def rebalance(self, *args):
        return self.cli("rebalance", "--by", "load", *args)

    def test_separates_hot_slots_seen_by_different_proxies(self):
        first, second, limiter = keys = self.keys_on(0, "board", 3)
        load = (
            [("EVAL", LIMITER, 1, limiter)] * USES + self.spread(1500),
            [("ZADD", board, 1, "player") for board in (first, second)] * USES,
        )
        self.send(*load)
        self.assertSuccess(self.rebalance(), "Migrated 2 of 2 slots")
        harness.wait_until(lambda: sorted(map(self.owner, keys)) == [0, 1, 2], what="one hot key on each shard")
        self.send(*load)
        self.assertSuccess(self.rebalance(), NOTHING)

    def test_even_load_moves_nothing(self):
        self.send(self.spread(10000), self.spread(10000))
        self.assertSuccess(self.rebalance("--dry-run"), NOTHING, "only large differences")

    def test_no_load_is_an_error(self):
        self.send()
        self.assertExit(self.rebalance("--dry-run"), FAILED, "almost idle")

    def test_unreachable_proxy_is_an_error(self):
        self.send(self.spread(10000))
        proxy = self.start_proxy(self.addCleanup)
        self.addCleanup(self.meta.leader().keyway, "PROXY", "REMOVE", self.registration(proxy)[1])
        proxy.kill()
        self.assertExit(self.rebalance("--dry-run"), FAILED, "proxy 127.0.0.1:%d" % proxy.port, "samples of every proxy")

    def load_for_two_migrations(self):
        """The second shard must take a hot slot, and then pass its own two slots to the third. Returns the hot keys."""
        hot, warm = self.keys_on(0, "hot", 2), self.keys_on(1, "warm", 2)
        self.send([("EXISTS", *[key] * 100) for key in hot * 1000 + warm * 100 + self.keys_on(2, "other", 3) * 100])
        return hot

    def record(self):
        return (self.meta.leader().keyway("GET", "operations", "move") or b"").decode()

    def interrupt_last_window(self, action):
        """Runs `ops ACTION` while the only slot of the first migration is open. Returns the thread of the rebalance."""
        source, target = self.cluster.nodes[:2]
        for key in self.load_for_two_migrations():
            source("SET", key, "data")
        target("CLIENT", "PAUSE", 60000, "WRITE")
        try:
            rebalance = harness.Worker(self.rebalance)
            harness.wait_until(lambda: self.record().startswith("move open total=1 "), 30, "the slot to open")
            self.assertSuccess(self.cli("ops", action))
        finally:
            target("CLIENT", "UNPAUSE")
        return rebalance

    def test_pause_in_the_last_window_holds_the_next_migration(self):
        rebalance = self.interrupt_last_window("pause")
        harness.wait_until(lambda: not self.record().startswith(("move open", "move claim")), 30, "the window to finish")
        rebalance.join(1)
        self.assertRegex(self.record(), "^move ready total=1 moved=1 .* paused=yes")
        self.assertSuccess(self.cli("ops", "resume"))
        result = rebalance.finish()
        self.assertSuccess(result)
        self.assertEqual(result.stdout.count("Started the slot migration"), 2, result.stdout)

    def test_cancel_in_the_last_window_stops_the_command(self):
        result = self.interrupt_last_window("cancel").finish()
        self.assertExit(result, FAILED, "was canceled")
        self.assertEqual(result.stdout.count("Started the slot migration"), 1, result.stdout)

    def test_runs_the_migrations_that_one_plan_cannot_contain(self):
        self.load_for_two_migrations()
        self.assertSuccess(self.rebalance("--dry-run"), "Another migration must follow")
        result = self.rebalance()
        self.assertSuccess(result)
        self.assertEqual(result.stdout.count("Started the slot migration"), 2, result.stdout)
        self.assertSuccess(self.rebalance(), NOTHING)
