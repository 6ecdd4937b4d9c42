"""
With `consistency strict`, the clients of two proxies see the history of one Redis, and get no error.

The shards are at different distances, slots migrate, and primaries are replaced by planned failovers. Two controls test the
checker itself: it must accept a plain server, and reject `consistency per-slot`. KEYWAY_TEST_SECONDS sets the minimum duration of each
run. The seed determines the requests, but not their interleaving.
"""

import collections
import contextlib
import itertools
import os
import random
import threading
import time

import pytest

import harness
import history_model
from delay_relay import DelayRelay, announce_relays
from harness import SEED, wait_until
from history_checker import find_anomaly
from history_workload import HOT_READS, MIXES, Keys, Rounds
from meta_harness import SECRET, MetaCluster, pairs

SECONDS = float(os.environ.get("KEYWAY_TEST_SECONDS", 0))
DELAYS_S = (0, 0.0005, 0.002)  # the mean for each shard, in each direction
SHARDS = len(DELAYS_S)
ALL_KINDS = {*history_model.COMMANDS, "MULTI", "watched MULTI", "script", "undeclared script"}
STRICT = {"consistency": "strict"}

pytestmark = [pytest.mark.core, pytest.mark.long, pytest.mark.checker]


class JitterRelay(DelayRelay):
    """Lets the connections to one node overtake each other."""

    def delay_of(self, data):
        return random.uniform(0, 2 * self.seconds)


class Anomaly(AssertionError):
    pass


class Load:
    """Runs and checks rounds during a `with` block, on two sets of keys at the same time. They start with `prefix`."""

    def __init__(self, prefix, connect, mixes=MIXES, is_one_server=False):
        self.prefix = prefix
        self.connect = connect
        self.mixes = mixes
        self.wakes_with_one_stream = is_one_server and harness.server_release() == "redis-7.0"
        self.key_sets = [Keys(prefix + str(index), SHARDS) for index in range(2)]
        self.round_sizes = []
        self.kinds = set()
        self.stop = threading.Event()
        self.workers = []

    def __enter__(self):
        self.workers = [harness.Worker(self.run_rounds, index) for index in range(len(self.key_sets))]
        return self

    def __exit__(self, *_):
        self.stop.set()
        for worker in self.workers:
            worker.join()
        print("Checked %d operations in %d rounds." % (sum(self.round_sizes), len(self.round_sizes)))
        for worker in self.workers:
            worker.finish()

    def run_rounds(self, index):
        rng = random.Random("%d %s %d" % (SEED, self.prefix, index))
        with contextlib.closing(Rounds(self.key_sets[index], self.connect, self.wakes_with_one_stream)) as rounds:
            for name in itertools.cycle(rng.sample(list(self.mixes), len(self.mixes))):
                recorders = rounds.run(self.mixes[name], rng.random())
                history = [operation for recorder in recorders for operation in recorder.history]
                if explanation := find_anomaly(history):
                    raise Anomaly("A round of %s has an anomaly (KEYWAY_TEST_SEED=%d).\n%s" % (name, SEED, explanation))
                self.kinds.update(kind for recorder in recorders for kind in recorder.kinds)
                self.round_sizes.append(len(history))
                if self.stop.is_set():
                    return

    def has_failed(self):
        return any(worker.error for worker in self.workers)

    def run_until(self, condition, what):
        wait_until(lambda: self.has_failed() or condition(), 120, what)

    def run_more(self, rounds):
        target = len(self.round_sizes) + rounds
        self.run_until(lambda: len(self.round_sizes) >= target, "%d more rounds" % rounds)

    def run_every_kind(self):
        self.run_until(lambda: self.kinds >= ALL_KINDS, "every kind of request to succeed")


def test_plain_server():
    with harness.Server() as server, Load("k", lambda _: server.client(), is_one_server=True) as load:
        load.run_more(100 + int(10 * SECONDS))
        load.run_every_kind()


class Histories(harness.ProxyTest):
    TEST_TIMEOUT = 300 + SECONDS

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(SHARDS, 1, exact=True)
        cls.addClassCleanup(cls.cluster.stop)
        delays = zip(cls.cluster.nodes, itertools.cycle(DELAYS_S))
        relays = {node: JitterRelay(node.port, seconds) for node, seconds in delays if seconds}
        for relay in relays.values():
            cls.addClassCleanup(relay.listener.close)
        announce_relays(cls.cluster, relays)
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)

    def setUp(self):
        self.rng = random.Random("%d %s" % (SEED, self.id()))

    def start_proxies(self, directives):
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, **directives}
        self.proxies = [self.start_proxy(settings) for _ in range(2)]
        wait_until(lambda: all(proxy.info()["meta_cross_slot_writes"] == "enabled" for proxy in self.proxies), 30, "cross-slot writes")

    def connect(self, number, **login):
        return self.proxies[number % 2].client(**login)

    # ---- Migrations and failovers

    def owners(self):
        """Maps the ID of each primary to its slots."""
        slots = collections.defaultdict(set)
        for first, last, (_, _, node_id, *_), *_ in self.meta.leader().keyway("SLOTS"):
            slots[node_id].update(range(first, last + 1))
        return slots

    def is_migrating(self):
        events = [pairs(event)["type"] for event in self.meta.leader().keyway("HISTORY", "AFTER", 0, "COUNT", 10**6)]
        return events.count("migration-started") > events.count("migration-finished")

    def start_migration(self, slots):
        """Moves a third of the slots of the shard that has the most. Fails while an automatic migration runs."""
        used = {node_id: sorted(owned & slots) for node_id, owned in self.owners().items()}
        target, *_, source = sorted(used, key=lambda node_id: len(used[node_id]))
        moving = self.rng.sample(used[source], max(1, len(used[source]) // 3))
        self.meta.leader().keyway("RESHARD", "SLOTS", ",".join(map(str, sorted(moving))), "FROM", source, "TO", target)
        return set(moving), target

    def migrate(self, slots):
        moving, target = wait_until(lambda: self.start_migration(slots), 60, "the migration to start")
        wait_until(lambda: moving <= self.owners()[target], 60, "the slots to move")
        wait_until(lambda: not self.is_migrating(), 60, "the migration to finish")

    def fail_over(self, slots):
        self.meta.wait_in_sync()
        primary = self.rng.choice([node_id for node_id, owned in self.owners().items() if owned & slots])
        self.meta.leader().keyway("FAILOVER", primary)

    def disturb(self, load, cycles=2, slots=None):
        """Migrates slots that the load uses, and fails over one of their shards, at least `cycles` times."""
        slots = slots or {harness.slot_of(key) for keys in load.key_sets for key in keys.all}
        deadline = time.monotonic() + SECONDS
        done = 0
        while not load.has_failed() and (done < cycles or time.monotonic() < deadline):
            for change in (self.migrate, self.fail_over):
                change(slots)
                load.run_more(3)
            done += 1
        print("Ran %d migrations and %d planned failovers." % (done, done))

    def check(self, prefix, connect, cycles=2):
        with Load(prefix, connect) as load:
            self.disturb(load, cycles)
            load.run_every_kind()

    # ---- The tests

    def test_per_slot_has_anomalies(self):
        self.start_proxies({"consistency": "per-slot"})
        for name in ("pipelines", "split commands"):
            with self.assertRaises(Anomaly, msg=name) as caught, Load("per-slot", self.connect, {name: MIXES[name]}) as load:
                load.run_more(300)
            print(caught.exception)

    def test_strict(self):
        self.start_proxies(STRICT)
        self.check("k", self.connect, cycles=6)

    def test_strict_with_reads_from_replicas(self):
        self.start_proxies({**STRICT, "read-from": "prefer-replica"})
        self.check("replica", self.connect)

    def test_strict_with_durable_writes(self):
        self.start_proxies({**STRICT, "durable": "in-sync"})
        self.check("durable", self.connect)

    def test_strict_user(self):
        self.start_proxies({"consistency": "per-slot", "read-from": "prefer-replica"})
        login = {"user": "exact", "password": "secret"}
        with self.connect(0) as admin:
            admin.ok("ACL", "SETUSER", "exact", "on", ">secret", "~*", "&*", "+@all", "consistency=strict")
        wait_until(lambda: self.connect(1, **login), what="the user to reach the other proxy").close()
        self.check("user", lambda number: self.connect(number, **login))

    def test_strict_with_coalesced_reads(self):
        self.start_proxies({**STRICT, "workers": 1})  # Workers do not coalesce with each other.
        with Load("hot", self.connect, {"hot reads": HOT_READS}) as load:
            load.run_until(lambda: all(int(proxy.info()["coalesced_reads"]) > 0 for proxy in self.proxies), "coalesced reads")
            self.disturb(load, slots={harness.slot_of(key) for keys in load.key_sets for key in keys.strings})

    def test_strict_in_a_numbered_database(self):
        def connect(number):
            client = self.connect(number)
            client.ok("SELECT", 3)
            return client

        self.start_proxies(STRICT)
        with connect(0) as client:
            client.ok("SET", "marker", "")
        slots = {harness.slot_of(key) for node in self.cluster.nodes for key in node("KEYS", "*marker")}
        with Load("k", connect, is_one_server=True) as load:
            self.disturb(load, slots=slots)
            load.run_every_kind()
