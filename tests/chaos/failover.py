#!/usr/bin/python3
"""
Read and write through two proxies while primaries, replicas, whole shards, metadata nodes and proxies are killed, frozen,
restarted and partitioned (see cuts.py). Nodes also lose the end of their append-only files, and swap addresses.
Replaced primaries claim their slots again with the highest epoch. Checks:

* No acknowledged write is lost, and none that a read has returned. With --durable off, a fault may lose the writes of the
  two seconds before it. A deleted key that comes back is a lost write. No cross-slot transaction is ever torn.
* A client that caches values with CLIENT TRACKING keeps none that is stale.
* No push or increment is applied twice, or after it was reported as not executed. Reads are not stale.
* Each client's pushes keep their order, and the reply to a push is that of the run that has survived.
* There is no split brain: a replaced primary acknowledges no write.
* After each fault, every replica is in its shard's in-sync set, no failover is pending, and both proxies serve all shards.
* No node logs a CRITICAL line or a crash report.

The Redis nodes have exactly the production settings, and Keyway has its default timeouts.

With --replicas 2, a primary also dies while one replica lags and the other is frozen. Partitions require permission to
create network namespaces. Pass --no-cuts to skip them.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import argparse
import collections
import contextlib
import glob
import itertools
import os
import random
import signal
import sys
import threading
import time
import traceback

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path[:0] = [HERE, os.path.join(os.path.dirname(HERE), "support")]

import caches  # noqa: E402
import cuts  # noqa: E402
import data  # noqa: E402
import harness  # noqa: E402
import net  # noqa: E402
import preflight  # noqa: E402
import processes  # noqa: E402
import registers  # noqa: E402
import schedule  # noqa: E402
import stale_claims  # noqa: E402
from data import TAGS  # noqa: E402
from harness import ReplyError, wait_until  # noqa: E402
from meta_harness import SECRET, MetaCluster, pairs  # noqa: E402

WRITERS, READERS = 8, 2
# With `durable off`, a proxy that is cut off from the metadata service writes to the old primary until it is redirected.
OVERLAP_S = 0.3
RECOVERY_TIMEOUT_S = 10  # time to detect broken connections and reconnect after a fault
DEFAULT_BUSY_TIMEOUT_S = 15
SERVER_BAN_S = 62  # newer servers ignore a former primary for this long after they have forgotten it
REQUEST_TIMEOUT_S = 20  # the default
DEFAULT, IN_SYNC, OFF = "auto", "in-sync", 0  # values of `durable`; only OFF is false
HARMLESS = {"nothing", "planned", "pause", "move_slots"}  # these are not failures, so they excuse no loss

# Also returns the replication ID, which changes whenever a node becomes a primary, and the node's process ID.
REPLICATION_ID = "redis.call('INFO', 'replication'):match('master_replid:(%x+)')"
PROCESS_ID = "tonumber(redis.call('INFO', 'server'):match('process_id:(%d+)'))"
COUNT = "return {redis.call('INCR', KEYS[1]), %s, %s}" % (REPLICATION_ID, PROCESS_ID)

Ack = collections.namedtuple("Ack", "value sent received")


def fits_into(history, ack):
    """Returns True if the increments in `history` have skipped the value of `ack`, at the time of `ack`."""
    for other in history:
        lower, higher = sorted((other, ack))
        if lower.value == higher.value or higher.received < lower.sent:
            return False
    return True


class FailoverChecker(data.Checker):
    second_kill_at = 0  # a request from before this time may have lost its node twice

    def __init__(self, durable):
        super().__init__(durable)
        self.shared = [data.SharedCounter("shared counter %d" % tag) for tag in range(TAGS)]
        self.acks = collections.defaultdict(list)  # since the last fault, for each (tag, replication ID)
        self.process_ids = {}  # for each replication ID
        self.lengths = {}  # element: the reply to its push
        self.sightings = collections.defaultdict(list)  # for each tag, what reads have returned since the last check

    def pushed(self, tag, element, reply):
        super().pushed(tag, element, reply)
        if isinstance(reply, int):
            self.lengths[element] = reply

    def saw(self, tag, element, position=None):
        """Records that a read has returned a list's last element."""
        with self.lock:
            self.sightings[tag].append((element.decode(), position, time.monotonic()))

    def check_list(self, tag, left):
        """No client pops, so a push returns its element's position. Another reply would be that of a lost run."""
        super().check_list(tag, left)
        positions = {element: position for position, element in enumerate(left, 1)}
        for element, position, seen_at in self.sightings.pop(tag, []):
            if element not in positions or position not in (None, positions[element]):
                self.lost(seen_at, "a read of list %d was taken back: %s has moved from position %s to %s" % (
                    tag, element, position, positions.get(element)))
        for position, element in enumerate(left, 1):
            length = self.lengths.pop(element, position)
            if length != position:
                self.fail("list %d has %s at position %d, but its push returned %d" % (tag, element, position, length))

    def incremented(self, tag, reply, sent):
        value, node, process_id = reply
        with self.lock:
            self.process_ids[node.decode()] = process_id
            self.acks[tag, node.decode()].append(Ack(value, sent, time.monotonic()))
        self.shared[tag].incremented(self, value, sent)

    def check_split_brain(self, owners):
        """Fails if a node acknowledged a write between two writes of another node, which did not receive that write.

        A node does receive it if the key moves away and back, with its slot or in a family change. If the second node
        crashes meanwhile, the key can return without its last writes. That is a loss, which the shared counter checks. It
        requires that the second node had all earlier writes and was killed, and that the first one is in `owners`, the
        final replication ID of each tag.
        """
        overlap = 0 if self.durable else OVERLAP_S
        with self.lock:
            acks, self.acks = self.acks, collections.defaultdict(list)
        for (tag, node), (other_tag, other) in itertools.permutations(acks, 2):
            if other_tag != tag:
                continue
            history = acks[tag, other]
            first, last = min(ack.received for ack in history), max(ack.sent for ack in history)
            between = [ack for ack in acks[tag, node] if first < ack.sent and ack.received + overlap < last]
            missed = [ack for ack in between if not fits_into(history, ack)]
            if not missed:
                continue
            latest = max(ack.sent for ack in missed)
            had_earlier_writes = all(fits_into(acks[tag, node], ack) for ack in history if ack.received < latest)
            if not (had_earlier_writes and self.process_ids[node] in self.killed and owners[tag] == other):
                self.fail("split brain on counter %d: %s and %s both accepted writes" % (tag, node, other))
                return

    def check_writers(self, c):
        super().check_writers(c)
        for tag, counter in enumerate(self.shared):
            counter.check(self, int(c.ok("GET", "{t%d}shared" % tag) or 0))
        owners = [c.ok("EVAL", "return " + REPLICATION_ID, 1, "{t%d}shared" % tag).decode() for tag in range(TAGS)]
        self.check_split_brain(owners)

    def summary(self):
        pushes = {what: sum(len(row[what]) for row in self.outcomes.values()) for what in self.outcomes[0]}
        return "pushes: " + ", ".join("%d %s" % (n, what) for what, n in pushes.items())


class Writer(data.Writer):
    PAUSE_S = 0.005

    def step(self):
        self.rng.choice((self.push, self.push_pipeline, self.count, self.increment_shared))(self.rng.randrange(TAGS))

    def increment_shared(self, tag):
        sent = time.monotonic()
        replies = self.send(("EVAL", COUNT, 1, "{t%d}shared" % tag))
        if replies and isinstance(replies[0], list):
            self.checker.incremented(tag, replies[0], sent)


class Reader(data.Client):
    PAUSE_S = 0.005

    def step(self):
        self.rng.choice((self.read_counter, self.read_last, self.read_position))(self.rng.randrange(TAGS))

    def read_counter(self, tag):
        sent, counter = time.monotonic(), self.checker.shared[tag]
        replies = self.send(("GET", "{t%d}shared" % tag))
        if replies and not isinstance(replies[0], ReplyError):
            counter.read(self.checker, int(replies[0] or 0), sent)

    def read_last(self, tag):
        replies = self.send(("LINDEX", "{t%d}list" % tag, -1))
        if replies and isinstance(replies[0], bytes):
            self.checker.saw(tag, replies[0])

    def read_position(self, tag):
        """A push that a failover loses is sent again, so often only its position shows that the read was taken back."""
        key = "{t%d}list" % tag
        replies = self.send(("MULTI",), ("LINDEX", key, -1), ("LLEN", key), ("EXEC",))
        if replies and isinstance(replies[-1], list) and replies[-1][0]:
            self.checker.saw(tag, *replies[-1])


class Run:
    DIRECTIVES = {}  # proxy directives
    META_DIRECTIVES = {}
    REPLICAS = 1  # per shard
    BUSY_TIMEOUT_S = None  # replaces the default, so that a run has more failovers of frozen nodes
    FAULTS = (
        "kill_primary", "restart_primary", "kill_replica", "restart_shard", "stale_replica", "reuse_addresses", "power_failure",
        "quick_restart", "freeze_primary", "freeze_primary_long", "freeze_replica", "planned", "kill_leader", "freeze_leader",
        "kill_leader_and_primary", "no_majority", "kill_service", "kill_service_and_node", "kill_proxy", "freeze_proxy",
        "resume_in_script", "stale_claim",
    )  # fmt: skip

    @classmethod
    def available_faults(cls, durable, has_network):
        faults = {name: getattr(cls, name) for name in cls.FAULTS}
        faults.update(cuts.FAULTS if has_network else {})
        if "kill_primary" in faults and cls.REPLICAS > (1 if durable in (DEFAULT, IN_SYNC) else max(durable, 1)):
            faults.update(lagging_replica=Run.lagging_replica)
        return faults

    def __init__(self, seed, durable, network=None):
        """With `network`, each process gets its own network namespace, and the faults include partitions."""
        self.seed, self.rng = seed, random.Random(seed)
        self.checker, self.stop = self.create_checker(durable), threading.Event()
        self.net = network
        self.faults = self.available_faults(durable, has_network=bool(network))
        self.initial_nodes = 3 * (1 + self.REPLICAS)  # number of Redis nodes at the start
        machines = self.create_machines(self.initial_nodes + 5)
        self.cluster = harness.Cluster(3, self.REPLICAS, machines=machines[:-5], exact=True)
        # Nodes may change their addresses only if the service has `cluster-nodes`, which the Helm chart sets.
        directives = {"election-timeout": None, "cluster-nodes": " ".join(self.cluster.addresses()), **self.META_DIRECTIVES}
        if self.BUSY_TIMEOUT_S:
            directives["busy-timeout"] = 1000 * self.BUSY_TIMEOUT_S
        self.meta = MetaCluster(3, directives, machines=machines[-5:-2])
        self.meta.leader().keyway("ATTACH", self.cluster.nodes[0]("CLUSTER", "NODES"))
        settings = {"workers": 2, "meta-nodes": self.meta.addresses(), "meta-secret": SECRET, **self.DIRECTIVES}
        if durable != DEFAULT:
            settings["durable"] = durable or "off"
        self.proxies = [harness.Proxy(None, settings, machine=machine) for machine in machines[-2:]]
        self.clients = self.create_clients()
        self.done = dict.fromkeys(self.faults, 0)
        self.slowest = (0, "no fault")
        self.wait_healthy()

    def create_machines(self, count):
        """Returns those of the Redis nodes, then of three metadata nodes, and then of two proxies."""
        return [self.net.host() if self.net else harness.LOCAL for _ in range(count)]

    def create_checker(self, durable):
        return FailoverChecker(durable)

    def create_clients(self):
        clients = [Writer(self, i) for i in range(WRITERS)] + [Reader(self, WRITERS + i) for i in range(READERS)]
        tags = ["t%d" % tag for tag in range(TAGS)]
        clients.append(registers.RegisterWriter(self, len(clients), tags))
        clients.append(caches.CachingReader(self, len(clients)))
        return clients + [registers.TransactionWriter(self, len(clients), registers.Counters(tags[:6]))]

    def start_load(self):
        self.checker.end_fault()  # the initial data is new, too
        for client in self.clients:
            client.start()

    # ---- cluster state

    def nodes(self):
        return [pairs(node) for node in self.meta.leader().keyway("NODES")]

    def members(self):
        """Returns (KEYWAY NODES row, Server) pairs."""
        servers = {node.addr: node for node in self.cluster.nodes}
        return [(row, servers.get(row["address"])) for row in self.nodes()]

    def healthy(self):
        members = self.members()
        primaries = [row["id"] for row, _ in members if row["role"] == "primary"]
        replicas = [row["primary"] for row, _ in members if row["role"] == "replica"]
        return (
            self.meta.leader().keyway("OPS") == []
            and len(members) >= self.initial_nodes
            and sorted(primaries * self.REPLICAS) == sorted(replicas)
            and all(node and row["reachable"] == 1 and row["failed"] == 0 for row, node in members)
            and all(node("CLUSTER", "MYID").decode() == row["id"] for row, node in members)
            and all(node.info("persistence")["aof_rewrite_in_progress"] == "0" for _, node in members)
            and harness.replicas_online([node for _, node in members]) == len(replicas)
        )

    def wait_healthy(self):
        wait_until(self.healthy, 60 + SERVER_BAN_S, "each shard to have a primary and its replicas")
        self.meta.wait_in_sync(timeout=30 + SERVER_BAN_S)

    def served(self):
        """Writes to every shard through every proxy. Raises an exception if a write fails."""
        for proxy in self.proxies:
            with proxy.client(timeout=RECOVERY_TIMEOUT_S) as c:
                for shard in range(3):
                    c.ok("INCR", self.cluster.key(shard, "served"))
        return True

    def node(self, role):
        return self.rng.choice([node for row, node in self.members() if row["role"] == role])

    def initial_shards(self):
        """Returns the shards that no migration adds or removes, in random order, as lists that start with the primary."""
        members = self.members()
        primaries = [(row, node) for row, node in members if row["role"] == "primary" and node in self.cluster.nodes[:self.initial_nodes]]
        shards = [[node] + [other for of, other in members if of["role"] == "replica" and of["primary"] == row["id"]] for row, node in primaries]
        return self.rng.sample(shards, len(shards))

    def replaceable_shards(self):
        """Like initial_shards(), but waits until a replica can take over in each."""
        self.meta.wait_in_sync()
        return self.initial_shards()

    def wait_replaced(self, node):
        def replaced():
            return not any(row["role"] == "primary" and row["address"] == node.addr for row in self.nodes())

        wait_until(replaced, 30, "%s to be replaced" % node.addr)

    # ---- faults; each leaves all processes running

    def kill(self, *nodes):
        """Kills the nodes at the same time."""
        print("%s   killing %s" % (data.wall_time(), ", ".join(node.addr for node in nodes)), flush=True)
        self.checker.extend_fault()
        for node in nodes:
            self.checker.killed.add(node.proc.pid)
            node.proc.kill()
        for node in nodes:
            node.kill()

    def start_in_any_order(self, nodes):
        for node in self.rng.sample(nodes, len(nodes)):
            time.sleep(self.rng.choice((0, self.rng.uniform(0, 3))))
            node.start()

    def kill_primary(self):
        node = self.node("primary")
        self.kill(node)
        time.sleep(self.rng.uniform(0, 1.5))
        node.start()

    def restart_primary(self):
        """Restarts a primary at once, so that its return races with its failover."""
        node = self.node("primary")
        self.kill(node)
        node.start()

    def restart_shard(self):
        shard = self.initial_shards()[0]
        self.kill(*shard)
        self.start_in_any_order(shard)

    def stale_replica(self):
        """Restarts a primary whose replicas lack more writes than a failover may lose."""
        primary, *replicas = self.initial_shards()[0]
        for node in replicas:
            node.freeze()
        primary("CLIENT", "KILL", "TYPE", "replica")  # otherwise, their sockets would buffer the next writes
        time.sleep(data.LOSS_WINDOW_S + self.rng.uniform(0.3, 2))
        self.checker.begin_fault()
        self.kill(primary)
        for node in replicas:
            node.thaw()
        time.sleep(self.rng.choice((0.3, 3)))
        primary.start()
        wait_until(lambda: cuts.has_recovered(self, primary, replicas), 60, "the restarted primary to serve or be replaced")

    def reuse_addresses(self):
        """Restarts two shards as Kubernetes might: a primary swaps its address with a node of the other shard."""
        first, second = self.initial_shards()[:2]
        a, b = first[0], self.rng.choice(second)
        stopped = self.rng.choice(([a, b], first + second))
        if self.rng.random() < 0.5:
            for node in self.meta.nodes:
                node.kill()
        self.kill(*stopped)
        print("%s   swapping %s and %s" % (data.wall_time(), a.addr, b.addr), flush=True)
        (a.machine, a.port, a.bus_port), (b.machine, b.port, b.bus_port) = (b.machine, b.port, b.bus_port), (a.machine, a.port, a.bus_port)
        for node in (a, b):
            node.config["bind"] = node.machine.host
        self.start_in_any_order([node for node in stopped if node is not a])
        time.sleep(self.rng.uniform(0, 2))
        self.checker.second_kill_at = time.monotonic()
        b.restart()  # changes its replication ID, which would reveal a replica that has copied it
        self.meta.heal()
        time.sleep(self.rng.uniform(0, 2))
        a.start()

    def kill_replica(self):
        node = self.node("replica")
        self.kill(node)
        time.sleep(self.rng.uniform(0, 1))
        node.start()

    def freeze(self, node, shortest, longest):
        """Freezes a node for a time between two multiples of 'busy-timeout'."""
        print("%s   freezing %s" % (data.wall_time(), node.addr), flush=True)
        node.freeze()
        time.sleep(self.rng.uniform(shortest, longest) * (self.BUSY_TIMEOUT_S or DEFAULT_BUSY_TIMEOUT_S))
        node.thaw()

    def freeze_primary(self):
        self.freeze(self.node("primary"), 0.02, 0.8)

    def freeze_primary_long(self):
        self.freeze(self.node("primary"), 0.9, 2)

    def resume_in_script(self):
        """Replaces a primary that has frozen in a script, with an epoch that no other node has heard of."""
        (primary, *_), (other, *_), *_ = self.replaceable_shards()
        if not self.meta.leader().keyway("OPS"):  # a migration raises the epochs by itself
            other("CLUSTER", "BUMPEPOCH")
            wait_until(lambda: self.cluster.epochs_settled([node for _, node in self.members()]), 30, "the epochs to settle")
        self.checker.begin_fault()
        with stale_claims.freeze_in_script(primary, bumps=not self.meta.leader().keyway("OPS")):
            self.wait_replaced(primary)
            time.sleep(self.rng.uniform(0, 1))
            primary.thaw()

    def stale_claim(self):
        """Replaces a primary, whose claims then pass its fence and reach some of the nodes. A migration keeps trying."""
        primary = self.replaceable_shards()[0][0]
        heartbeat = stale_claims.capture_heartbeat(primary)
        self.checker.begin_fault()
        primary.freeze()
        heartbeat = stale_claims.with_saved_slots(heartbeat, primary)
        self.wait_replaced(primary)
        for _ in range(self.rng.randrange(1, 4)):
            time.sleep(self.rng.uniform(0, 1))
            nodes = [node for _, node in self.members() if node and node is not primary and node.alive()]
            receivers = self.rng.sample(nodes, self.rng.randrange(1, len(nodes) + 1))
            claim = harness.Worker(self.claim_soon, heartbeat, nodes, receivers, self.rng.uniform(0, 0.5))
            if company := self.faults.get(self.rng.choice((None, "kill_leader", "no_majority", "cut_bus"))):
                company(self)
            claim.finish(60)
        self.kill(primary)
        primary.start()

    def claim_soon(self, heartbeat, nodes, receivers, delay_s):
        time.sleep(delay_s)
        print("%s   stale claim to %s" % (data.wall_time(), ", ".join(node.addr for node in receivers)), flush=True)
        stale_claims.deliver(heartbeat, receivers, 1 + max(map(stale_claims.current_epoch, nodes)))

    def freeze_replica(self):
        self.freeze(self.node("replica"), 0.02, 2)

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
        primary, lagging, *others = self.replaceable_shards()[0]
        lagging.freeze()
        primary("CLIENT", "KILL", "TYPE", "replica")  # otherwise, its socket would buffer the next writes
        time.sleep(self.rng.uniform(1.2, 2))
        self.checker.begin_fault()
        for node in others:
            node.freeze()
        self.kill(primary)
        lagging.thaw()
        time.sleep(self.rng.uniform(0.3, 1.5))
        for node in others:
            node.thaw()
        self.wait_replaced(primary)
        primary.start()

    def restart_truncated(self, nodes):
        """Restarts primaries with truncated append-only files. Only their replicas still have all the data."""
        self.kill(*nodes)
        for node in nodes:
            for path in glob.glob(os.path.join(node.dir, "appendonlydir", "*.incr.aof")):
                os.truncate(path, os.path.getsize(path) // 2)
            node.start()

    def power_failure(self):
        """Freezes two of the three primaries at once, and restarts them with truncated append-only files."""
        nodes = [shard[0] for shard in self.replaceable_shards()[:2]]
        for node in nodes:
            node.freeze()
        time.sleep(self.rng.uniform(0.5, 3))
        self.restart_truncated(nodes)

    def quick_restart(self):
        """Restarts a primary before the offsets of its replicas can be compared."""
        primary, *replicas = self.replaceable_shards()[0]
        for node in replicas:
            node.freeze()
        thaw = threading.Timer(self.rng.uniform(0, 4), lambda: [node.thaw() for node in replicas])
        thaw.start()
        self.restart_truncated([primary])
        thaw.join()

    def kill_leader(self):
        self.meta.leader().kill()
        time.sleep(self.rng.uniform(0, 0.5))
        self.meta.heal()

    def freeze_leader(self):
        self.meta.leader().stop()
        time.sleep(self.rng.uniform(0.05, 3))
        self.meta.heal()

    def kill_leader_and_primary(self):
        node, leader = self.node("primary"), self.meta.leader()
        self.kill(node)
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

    def kill_service(self):
        for node in self.meta.nodes:
            node.kill()
        time.sleep(self.rng.uniform(0.5, 5))
        self.meta.heal()

    def kill_service_and_node(self):
        """Restarts a Redis node while the whole metadata service is down. Its shard may stop until the service returns."""
        node = self.node(self.rng.choice(("primary", "replica")))
        for meta in self.meta.nodes:
            meta.kill()
        time.sleep(self.rng.uniform(0, 3))
        self.checker.begin_fault()
        self.kill(node)
        time.sleep(self.rng.uniform(0, 3))
        node.start()
        time.sleep(self.rng.uniform(0, 2))
        self.meta.heal()

    def kill_proxy(self):
        proxy = self.rng.choice(self.proxies)
        harness.stop_process(proxy.proc)
        proxy.start()

    def freeze_proxy(self):
        """The other proxy recovers this one's transactions, whose steps it must not repeat when it resumes."""
        proxy = self.rng.choice(self.proxies)
        proxy.proc.send_signal(signal.SIGSTOP)
        time.sleep(self.rng.uniform(0.05, 3))
        proxy.proc.send_signal(signal.SIGCONT)

    def strike(self, name):
        print("%s %s" % (data.wall_time(), name), flush=True)
        if name not in HARMLESS:
            self.checker.begin_fault()
        self.faults[name](self)
        self.done[name] += 1

    def recover(self, name):
        ended = time.monotonic()
        self.wait_healthy()
        wait_until(self.served, RECOVERY_TIMEOUT_S, "both proxies to serve all shards after " + name)
        self.slowest = max(self.slowest, (time.monotonic() - ended, name))
        with data.idle(self.clients), self.proxies[0].client() as c:
            self.check_data(c)
            self.checker.end_fault()

    def inject_fault(self, name):
        time.sleep(self.rng.uniform(0, 0.8))  # lets the clients get past the locks that the last fault has left
        self.checker.settle()
        self.strike(name)
        self.recover(name)

    # ---- checks

    def check_data(self, c):
        """Runs after each fault, while the clients are idle."""
        processes.check()
        self.checker.check_writers(c)
        for client in self.clients:
            client.check(c)

    def leftovers(self):
        """Returns the locks and records of transactions. Tombstones are omitted, because they expire."""
        primaries = [node for row, node in self.members() if row["role"] == "primary"]
        return [key for node in primaries for key in node("KEYS", "keyway:{*") if b"}ended:" not in key]

    def final_check(self):
        data.finish(self)
        with contextlib.suppress(harness.WaitTimeout):
            wait_until(lambda: not self.leftovers(), 40)
        assert not self.leftovers(), "unfinished after 40 s: %r" % self.leftovers()[:5]
        with self.proxies[0].client() as c:
            self.check_data(c)

    def describe(self):
        """Returns the state of all processes, for failure messages."""
        parts = [self.meta.tails(30)]
        parts += ["--- %s (%s)\n%s" % (node.addr, node.dir if node.alive() else "exited", node.log_tail(10 if node.alive() else 100)) for node in self.cluster.nodes]
        with contextlib.suppress(AssertionError, OSError, ReplyError):
            parts += map(repr, self.nodes() + self.meta.leader().keyway("OPS"))
        for node in self.cluster.nodes:
            with contextlib.suppress(AssertionError, OSError, ReplyError, harness.ConnectionClosed):
                parts.append("--- %s\n%r\n%s" % (node.addr, node.info("keyway") | node.info("replication"), node("CLUSTER", "NODES").decode()))
        return "\n".join(parts)

    def close(self):
        self.stop.set()
        for end in [proxy.stop for proxy in self.proxies] + [self.meta.close, processes.check]:
            try:
                end()
            except AssertionError as e:
                self.checker.fail(str(e))
        self.cluster.stop()


def durability(text):
    return text if text in (DEFAULT, IN_SYNC) else OFF if text == "off" else int(text)


def option_parser(description):
    options = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    schedule.add_options(options)
    options.add_argument("--durable", type=durability, default=DEFAULT, help="Set `durable` on the proxies to off, in-sync or a number (default: leave it unset)")
    options.add_argument("--replicas", type=int, default=1, help="Start this many replicas per shard (default: %(default)s)")
    options.add_argument("--no-cuts", action="store_true", help="Skip network partitions, which require privileges")
    options.add_argument("--busy-timeout", type=int, metavar="SECONDS", help="Shorten `busy-timeout`, so that freezes take less time")
    return options


def execute(run_class, options):
    run_class.REPLICAS, run_class.BUSY_TIMEOUT_S = options.replicas, options.busy_timeout
    schedule.check_only(run_class.available_faults(options.durable, has_network=not options.no_cuts), options)
    preflight.end()
    print("seed %d" % options.seed, flush=True)
    try:
        run = run_class(options.seed, options.durable, None if options.no_cuts else net.Net())
    except net.NetworkUnavailable as e:
        print("chaos: %s. Run as root, or pass --no-cuts to skip partitions." % e)
        return 2
    if processes.keep_files():
        print("logs: " + " ".join(part.dir for part in (run.cluster, run.meta, *run.proxies)), flush=True)
    checker, faults = run.checker, schedule.faults(list(run.faults), options)
    try:
        run.start_load()
        for name in faults:
            run.inject_fault(name)
            if checker.failures:
                break
        else:
            run.final_check()
    except (AssertionError, OSError, ReplyError, harness.ConnectionClosed) as e:
        checker.fail("%s: %s" % (type(e).__name__, e))
        traceback.print_exc()
    finally:
        if checker.failures:
            print(run.describe())
        run.close()
    print("%d requests; %d signs of a loss that the guarantee allows; %s" % (checker.requests, checker.excused, checker.summary()))
    print("faults: %s; slowest recovery: %.1f s after %s" % (
        ", ".join("%d %s" % (n, name) for name, n in run.done.items() if n), *run.slowest))
    print("%d passed, %d failed, 0 skipped" % (0 if checker.failures else sum(run.done.values()), len(checker.failures)))
    return 1 if checker.failures else 0


def main(run_class=Run, description=__doc__):
    return execute(run_class, option_parser(description).parse_args())


if __name__ == "__main__":
    sys.exit(main())
