#!/usr/bin/python3
"""
Read and write through two proxies while primaries, replicas, metadata nodes and proxies are killed, frozen, replaced and
partitioned (see cuts.py). Some faults overlap. Checks:

* Every acknowledged push is in its list exactly once. One that was reported as not executed is absent, and one in doubt
  may be present.
* There is no split brain: no two increments of a counter return the same value, and a replaced primary acknowledges none.
* Each counter is at least its acknowledged increments, and at most those plus the increments in doubt. Reads are not stale.
* After each fault, every shard has one primary with synchronized replicas, no failover is pending, and both proxies serve
  all shards.

The proxies use `durable 1`, so no single failure may lose an acknowledged write. With --durable 0, lost writes are counted
and reported. With `durable`, primaries also lose power and restart with a truncated append-only file, and with
--replicas 2 a primary dies while one replica lags and the other is frozen. Partitions require permission to create network namespaces. Pass --no-cuts to skip them.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import argparse
import glob
import os
import random
import sys
import threading
import time

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path[:0] = [HERE, os.path.join(os.path.dirname(HERE), "support")]

import cuts  # noqa: E402
import data  # noqa: E402
import harness  # noqa: E402
import net  # noqa: E402
from data import IN_DOUBT, RAN, TAGS, Checker  # noqa: E402
from harness import ReplyError, wait_until  # noqa: E402
from meta_harness import SECRET, MetaCluster, pairs  # noqa: E402

WRITERS, READERS = 8, 2
# Without `durable`, a proxy that is cut off from the metadata service writes to the old primary until it is redirected.
OVERLAP_S = 0.3
RECOVERY_TIMEOUT_S = 10  # time to detect broken connections and reconnect after a fault
GOSSIP_MS = 60000  # so that only the metadata service can replace a primary
DOWN_AFTER_MS = 1000


# Also returns the port of the node that ran the script.
COUNT = "return {redis.call('INCR', KEYS[1]), redis.call('INFO', 'server'):match('tcp_port:(%d+)')}"


class FailoverChecker(Checker):
    def __init__(self, durable):
        super().__init__()
        self.durable = durable
        self.values = {tag: {} for tag in range(TAGS)}  # shared counters: value -> writer
        self.highest = dict.fromkeys(range(TAGS), 0)  # highest acknowledged value
        self.acks = []  # since the last fault: (tag, node, send time, reply time)
        self.lost = self.early = 0

    def incremented(self, tag, reply, writer, sent):
        value, node = reply
        with self.lock:
            other = self.values[tag].setdefault(value, writer)
            twice = other is not writer
            self.values[tag][value] = writer
            self.highest[tag] = max(self.highest[tag], value)
            self.acks.append((tag, node.decode(), sent, time.monotonic()))
        if twice:
            self.record_loss("counter %d returned %d to two clients" % (tag, value))

    def check_split_brain(self):
        """Fails if a node acknowledged a write between two writes that another node acknowledged."""
        overlap = 0 if self.durable else OVERLAP_S
        with self.lock:
            acks, self.acks = self.acks, []
        spans = {}
        for tag, node, sent, received in acks:
            first, last = spans.get((tag, node), (received, sent))
            spans[tag, node] = (min(first, received), max(last, sent))
        for tag, node, sent, received in acks:
            for (other_tag, other), (first, last) in spans.items():
                if other_tag == tag and other != node and first < sent and received + overlap < last:
                    self.fail("split brain on counter %d: %s and %s both accepted writes" % (tag, node, other))
                    return

    def read(self, tag, value, acknowledged, before):
        """Checks a read for staleness. `before` is the previous value read on the same connection."""
        if value < acknowledged:
            self.record_loss("counter %d was read as %d after %d was acknowledged" % (tag, value, acknowledged))
        elif value < before:
            self.early += 1

    def record_loss(self, text):
        """Records a lost acknowledged write. It is a failure with `durable`, and expected with asynchronous
        replication.
        """
        if self.durable:
            self.fail(text)
        else:
            self.lost += 1

    def check_list(self, tag, left):
        known = self.outcomes[tag]
        present = set(left)
        for element in known[RAN] - present:
            self.record_loss("list %d lost %s, which was acknowledged" % (tag, element))
        if len(present) != len(left):
            self.fail("list %d has duplicate elements" % tag)
        for element in known[data.NOT_RUN] & present:
            self.fail("list %d has %s, whose push was reported as not executed" % (tag, element))

    def check_counter(self, key, value):
        row = self.counts[key]
        if value < row[RAN]:
            self.record_loss("counter %r is %d after %r" % (key, value, row))
        elif value > row[RAN] + row[IN_DOUBT]:
            self.fail("counter %r is %d after %r" % (key, value, row))


    def summary(self):
        pushes = {what: sum(len(row[what]) for row in self.outcomes.values()) for what in (RAN, IN_DOUBT, data.NOT_RUN)}
        return "pushes: %s; acknowledged and lost: %d; read before they were acknowledged, and lost: %d" % (
            ", ".join("%d %s" % (n, what) for what, n in pushes.items()), self.lost, self.early)


class Writer(data.Writer):
    def step(self):
        self.sequence += 1
        tag, element = self.rng.randrange(TAGS), "%d-%d" % (self.number, self.sequence)
        self.rng.choice((self.push, self.push_in_transaction, self.count, self.increment_shared))(tag, element)

    def increment_shared(self, tag, element):
        sent = time.monotonic()
        replies = self.send(("EVAL", COUNT, 1, "{t%d}shared" % tag))
        if replies and isinstance(replies[0], list):
            self.checker.incremented(tag, replies[0], element, sent)


class Reader(data.Client):
    seen = None  # (connection, {tag: last value read on it})

    def step(self):
        tag = self.rng.randrange(TAGS)
        acknowledged = self.checker.highest[tag]
        if not self.seen or self.seen[0] is not self.conn:
            self.seen = (self.conn, {})
        replies = self.send(("GET", "{t%d}shared" % tag))
        if replies and not isinstance(replies[0], ReplyError):
            value = int(replies[0] or 0)
            self.checker.read(tag, value, acknowledged, self.seen[1].get(tag, 0))
            self.seen[1][tag] = value
        time.sleep(0.002)


class Run:
    DIRECTIVES = {}  # proxy directives
    META_DIRECTIVES = {}
    REPLICAS = 1  # per shard

    def __init__(self, seed, durable, network=None):
        """With `network`, each process gets its own network namespace, and the faults include partitions."""
        self.seed, self.rng = seed, random.Random(seed)
        self.checker, self.stop = self.create_checker(durable), threading.Event()
        self.net = network
        self.faults = {**FAULTS, **(cuts.FAULTS if network else {})}
        config = {}
        if durable and type(self) is Run:
            config = {"appendonly": "yes"}
            self.faults.update(power_failure=Run.power_failure, quick_restart=Run.quick_restart)
            if self.REPLICAS > durable:
                self.faults.update(lagging_replica=Run.lagging_replica)
        self.initial_nodes = 3 * (1 + self.REPLICAS)  # number of Redis nodes at the start
        machines = [network.host() if network else harness.LOCAL for _ in range(self.initial_nodes + 5)]
        self.cluster = harness.Cluster(3, self.REPLICAS, node_timeout=GOSSIP_MS, config=config, machines=machines[:-5])
        self.meta = MetaCluster(3, {"down-after": DOWN_AFTER_MS, **self.META_DIRECTIVES}, machines=machines[-5:-2])
        self.meta.leader().keyway("ATTACH", self.cluster.nodes[0]("CLUSTER", "NODES"))
        settings = {"workers": 2, "meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 15000, **self.DIRECTIVES}
        if durable:
            settings["durable"] = durable
        self.proxies = [harness.Proxy(None, settings, machine=machine) for machine in machines[-2:]]
        self.clients = self.create_clients()
        self.done = dict.fromkeys(self.faults, 0)
        self.slowest = (0, "no fault")
        self.wait_healthy()

    def create_checker(self, durable):
        return FailoverChecker(durable)

    def create_clients(self):
        return [Writer(self, i) for i in range(WRITERS)] + [Reader(self, WRITERS + i) for i in range(READERS)]

    # ---- cluster state

    def nodes(self):
        return [pairs(node) for node in self.meta.leader().keyway("NODES")]

    def healthy(self):
        nodes = self.nodes()
        return (
            self.meta.leader().keyway("OPS") == []
            and sorted(node["role"] for node in nodes) == ["primary"] * 3 + ["replica"] * 3 * self.REPLICAS
            and all(node["reachable"] == 1 and node["failed"] == 0 for node in nodes)
            and all(n.info("replication").get("master_link_status", "up") == "up" for n in self.cluster.nodes)
            and all(n.info("persistence")["aof_rewrite_in_progress"] == "0" for n in self.cluster.nodes)
        )

    def wait_healthy(self):
        wait_until(self.healthy, 60, "each shard to have a primary and its replicas in sync")

    def served(self):
        """Writes to every shard through every proxy. Raises an exception if a write fails."""
        for proxy in self.proxies:
            with proxy.client(timeout=RECOVERY_TIMEOUT_S) as c:
                for shard in range(3):
                    c.ok("INCR", self.cluster.key(shard, "served"))
        return True

    def node(self, role):
        port = int(self.rng.choice([n for n in self.nodes() if n["role"] == role])["address"].rsplit(":", 1)[1])
        return next(node for node in self.cluster.nodes if node.port == port)

    # ---- faults; each leaves all processes running

    def kill_primary(self):
        node = self.node("primary")
        node.kill()
        time.sleep(self.rng.uniform(0, 1.5))
        node.start()

    def kill_replica(self):
        node = self.node("replica")
        node.kill()
        time.sleep(self.rng.uniform(0, 1))
        node.start()

    def freeze(self, node, factor):
        node.freeze()
        time.sleep(self.rng.uniform(0.05, factor * DOWN_AFTER_MS / 1000))
        node.thaw()

    def freeze_primary(self):
        self.freeze(self.node("primary"), 0.8)

    def freeze_primary_long(self):
        self.freeze(self.node("primary"), 3)

    def planned(self):
        node, allowed_errors = self.node("primary"), ["did not catch up", "no longer the leader"]
        if node not in self.cluster.nodes[:self.initial_nodes]:  # moves.py may be removing this shard
            allowed_errors.append("the node owns no slots")
        with self.meta.raw() as c:
            reply = c("KEYWAY", "FAILOVER", node.addr)
        if isinstance(reply, ReplyError) and not any(why in reply.text for why in allowed_errors):
            self.checker.fail("planned failover failed in a healthy cluster: %r" % reply)

    def lagging_replica(self):
        """Kills a primary while only its lagging replica is responsive."""
        primary = self.node("primary")
        lagging, *others = self.cluster.replicas_of(primary)
        lagging.freeze()
        primary("CLIENT", "KILL", "TYPE", "replica")  # otherwise, its socket would buffer the next writes
        time.sleep(self.rng.uniform(1.2, 2))
        for node in others:
            node.freeze()
        primary.kill()
        lagging.thaw()
        time.sleep(self.rng.uniform(0.3, 1.5))
        for node in others:
            node.thaw()
        wait_until(lambda: not self.is_primary(primary), 60, "a replica to be promoted")
        primary.start()

    def is_primary(self, node):
        return any(n["role"] == "primary" and n["address"] == node.addr for n in self.nodes())

    def restart_truncated(self, nodes, sync_delay=0):
        """Restarts primaries with truncated append-only files."""
        for node in nodes:
            node.kill()
        for node in nodes:
            for path in glob.glob(os.path.join(node.dir, "appendonlydir", "*.incr.aof")):
                os.truncate(path, os.path.getsize(path) // 2)
            config, node.config = node.config, {**node.config, "repl-diskless-sync-delay": sync_delay}
            node.start()
            node.config = config
        time.sleep(3)  # a restarted primary rejects commands for 2 seconds

    def power_failure(self):
        """Freezes two of the three primaries at once, and restarts them with truncated append-only files."""
        nodes = self.rng.sample([node for node in self.cluster.nodes if self.is_primary(node)], 2)
        for node in nodes:
            node.freeze()
        time.sleep(self.rng.uniform(0.5, 3))
        self.restart_truncated(nodes)

    def quick_restart(self):
        """Restarts a primary before the offsets of its replicas can be compared."""
        primary = self.node("primary")
        replicas = self.cluster.replicas_of(primary)
        for node in replicas:
            node.freeze()
        thaw = threading.Timer(self.rng.uniform(0, 2.5), lambda: [node.thaw() for node in replicas])
        thaw.start()
        self.restart_truncated([primary], sync_delay=2)  # a frozen replica cannot be held
        thaw.join()

    def kill_leader(self):
        self.meta.leader().kill()
        time.sleep(self.rng.uniform(0, 0.5))
        self.meta.heal()

    def kill_leader_and_primary(self):
        node, leader = self.node("primary"), self.meta.leader()
        node.kill()
        time.sleep(self.rng.uniform(0, 0.05))
        leader.kill()
        time.sleep(self.rng.uniform(0.5, 1))
        self.meta.heal()
        node.start()

    def no_majority(self):
        """Freezes two of the three metadata nodes. Clients must not be affected."""
        nodes = self.rng.sample(self.meta.nodes, 2)
        for node in nodes:
            node.stop()
        time.sleep(self.rng.uniform(0.5, 4))
        self.meta.heal()

    def kill_proxy(self):
        proxy = self.rng.choice(self.proxies)
        harness.stop_process(proxy.proc)
        proxy.start()

    def inject_fault(self):
        name = self.rng.choice(list(self.faults))
        print("%8.1f %s" % (time.monotonic() - self.began, name), flush=True)
        self.faults[name](self)
        ended = time.monotonic()
        wait_until(self.served, RECOVERY_TIMEOUT_S, "both proxies to serve all shards after " + name)
        self.wait_healthy()
        self.slowest = max(self.slowest, (time.monotonic() - ended, name))
        self.checker.check_split_brain()
        self.done[name] += 1

    # ---- final checks

    def final_check(self):
        data.finish(self)
        with self.proxies[0].client() as c:
            for tag in range(TAGS):
                self.checker.check_list(tag, [e.decode() for e in c.ok("LRANGE", "{t%d}list" % tag, 0, -1)])
            for tag, writer in self.checker.counts:
                self.checker.check_counter((tag, writer), int(c.ok("GET", "{t%d}count%d" % (tag, writer)) or 0))

    def close(self):
        self.stop.set()
        for end in [proxy.stop for proxy in self.proxies] + [self.meta.close]:
            try:
                end()
            except AssertionError as e:
                self.checker.fail(str(e))
        self.cluster.stop()


FAULTS = {
    name: getattr(Run, name)
    for name in (
        "kill_primary", "kill_replica", "freeze_primary", "freeze_primary_long", "planned", "kill_leader",
        "kill_leader_and_primary", "no_majority", "kill_proxy",
    )
}


def main(run_class=Run, description=__doc__):
    options = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--seconds", type=float, default=1800)
    options.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    options.add_argument("--durable", type=int, default=1)
    options.add_argument("--replicas", type=int, default=1, help="Start this many replicas per shard (default: %(default)s)")
    options.add_argument("--no-cuts", action="store_true", help="Skip network partitions, which require privileges")
    options.add_argument("--only", help="Inject only these comma-separated faults")
    options = options.parse_args()
    run_class.REPLICAS = options.replicas
    print("seed %d" % options.seed, flush=True)
    try:
        run = run_class(options.seed, options.durable, None if options.no_cuts else net.Net())
    except net.NetworkUnavailable as e:
        print("chaos: %s. Run as root, or pass --no-cuts to skip partitions." % e)
        return 2
    if options.only:
        run.faults = {name: run.faults[name] for name in options.only.split(",")}
    run.began = time.monotonic()
    checker = run.checker
    try:
        for client in run.clients:
            client.start()
        while time.monotonic() < run.began + options.seconds and not checker.failures:
            run.inject_fault()
        run.final_check()
    except AssertionError as e:
        checker.fail(str(e))
        print(run.meta.tails(30))
    finally:
        run.close()
    print("%d requests; %s" % (checker.requests, checker.summary()))
    print("faults: %s; slowest recovery: %.1f s after %s" % (
        ", ".join("%d %s" % (n, name) for name, n in run.done.items()), *run.slowest))
    print("%d passed, %d failed, 0 skipped" % (0 if checker.failures else sum(run.done.values()), len(checker.failures)))
    return 1 if checker.failures else 0


if __name__ == "__main__":
    sys.exit(main())
