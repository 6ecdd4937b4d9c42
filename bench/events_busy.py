"""`./dev bench events --busy`: loses one primary after another under 50 busy clients, and counts their errors.

It runs Keyway and Redis Cluster. Each row runs on a new cluster, in a child process.
"""

import collections
import json
import os
import random
import subprocess
import sys
import time

import events_busy_load
import events_sides
import harness
import measure
import meta_harness
from events_host import Unavailable

KEYWAY, REDIS = "Keyway", "Redis Cluster"
FAULTS = ("crash", "freeze", "lost host")
FREEZE_S = 0.5  # and then it is killed
REDIS_NODE_TIMEOUT_MS = 1000  # instead of 15 seconds, which would only make the run longer

Workload = collections.namedtuple("Workload", "title commands sides faults", defaults=(FAULTS,))
WORKLOADS = {
    "plain": Workload("Plain writes", events_busy_load.plain, (KEYWAY, REDIS)),
    "limiter": Workload("Limiter scripts", events_busy_load.limiter, (KEYWAY, REDIS)),
    "leaderboard": Workload("Leaderboard `MULTI`s", events_busy_load.leaderboard, (KEYWAY,)),
    "replicas": Workload("Plain writes, while replicas fail too", events_busy_load.plain, (KEYWAY,), (*FAULTS, "lost replica")),
}


class Deployment:
    """Three shards with one replica each. `machines` returns that many hosts."""

    def __init__(self, side, machines):
        self.meta = self.proxy = None
        self.victim = None  # it can freeze in the middle of a query
        shards = events_sides.SHARDS
        if side == REDIS:
            config = {"repl-diskless-sync-delay": 0}
            self.cluster = events_sides.Cluster(None, machines=machines(2 * shards), module=False, node_timeout=REDIS_NODE_TIMEOUT_MS, config=config)
            self.owners, self.refreshed_at = self.cluster.nodes[:shards], 0
            return
        self.cluster = events_sides.Cluster(None, machines=machines(2 * shards))
        self.meta = meta_harness.MetaCluster(3, {"election-timeout": None}, machines=machines(3))
        self.meta.attach(self.cluster)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": self.meta.secret}
        self.proxy = harness.Proxy(None, settings, machine=machines(1)[0])

    def route(self, shard):
        if self.proxy:
            return self.proxy
        if time.monotonic() - self.refreshed_at > 0.1:
            node = random.choice([node for node in self.cluster.live_nodes() if node is not self.victim])
            reported = [self.cluster.owner_reported(self.cluster.shard_slot(i), node) for i in range(len(self.owners))]
            # A node that still reports the old primary has not heard of the failover yet.
            self.owners = [new[0] if new and old not in self.cluster.live_nodes() else old for new, old in zip(reported, self.owners)]
            self.refreshed_at = time.monotonic()
        return self.owners[shard]

    def replicas(self):
        return [node for node in self.cluster.nodes if node.info("replication").get("master_link_status") == "up"]

    def wait_redundant(self):
        def is_redundant():
            replicas = self.replicas()
            if len(replicas) < events_sides.SHARDS:
                return False
            if not self.meta:
                return not any(b"fail" in node("CLUSTER", "NODES") for node in self.cluster.nodes)
            in_sync = self.meta.in_sync()
            return all(in_sync.get(node.id) for node in replicas)

        harness.wait_until(lambda: is_redundant() or time.sleep(0.1), 90, "every shard to have a replica again")


def set_connected(network, node, connected):
    node.machine.set_reachable(connected)
    network.cut(*[(node.machine, host) for host in network.hosts if not connected and host is not node.machine])


def cause_fault(network, node, fault):
    time.sleep(random.uniform(0.02, 0.05))
    if fault.startswith("lost"):
        set_connected(network, node, False)
    if fault != "crash":
        node.freeze()
    if fault == "freeze":
        time.sleep(FREEZE_S)
    if not fault.startswith("lost"):
        node.proc.kill()


def run_fault(deployment, network, load, fault):
    """Returns the node that it has killed."""
    replicas = deployment.replicas()
    node = random.choice(replicas if fault == "lost replica" else [node for node in deployment.cluster.nodes if node not in replicas])
    deployment.victim = node
    load.run_for(random.uniform(0.5, 0.8))
    # The clients keep sending, so the fault can hit the node at any point of its work.
    trigger = harness.Worker(cause_fault, network, node, fault)
    load.run_until(lambda: not trigger.is_alive())
    trigger.finish()
    load.run_for(0.2)  # by now, every client waits for that shard
    load.run_until_served()
    load.pause()
    node.kill()
    set_connected(network, node, True)
    return node


def run_row(workload, side, fault_count):
    """Returns the figures of each fault."""
    try:
        network = events_sides.net.Net()
    except (events_sides.net.NetworkUnavailable, FileNotFoundError) as e:
        raise Unavailable("needs network namespaces (%s)" % e)
    deployment = Deployment(side, lambda count: [network.host() for _ in range(count)])
    load = events_busy_load.Load(deployment.cluster, workload.commands, deployment.route, side == REDIS)
    results = []
    for i in range(fault_count):
        deployment.wait_redundant()
        load.errors.clear()
        load.messages.clear()
        load.requests = load.longest_s = 0
        fault = workload.faults[i % len(workload.faults)]
        node = run_fault(deployment, network, load, fault)
        figures = {"fault": fault, "requests": load.requests, "errors": dict(load.errors), "pause_s": load.longest_s}
        results.append({**figures, "messages": sorted(load.messages), **load.audit()})
        node.start()
    return results


def run_rows(rows, options):
    """Returns the results of run_row() by workload and side."""
    results, running = {}, {}
    harness.add_cleanup(lambda: [harness.stop_process(child) for child in running])

    def wait_for_fewer_than(limit):
        while len(running) >= limit:
            time.sleep(0.2)
            for child in [child for child in running if child.poll() is not None]:
                row, path = running.pop(child)
                assert child.returncode == 0, "The row '%s' of %s failed to run." % row
                with open(path) as f:
                    results[row] = json.load(f)
                print("%s on %s: %s" % (*row, json.dumps(results[row])), file=sys.stderr)

    for name, side in rows:
        wait_for_fewer_than(min(options.jobs, os.cpu_count()))  # the clients of a row use most of a core
        argv = [sys.executable, os.path.join(os.path.dirname(__file__), "run"), "events", "--busy", name, "--busy-side", side, "--faults", str(options.faults)]
        path = os.path.join(harness.temp_dir("events"), "results.json")
        with open(path, "w") as output:
            child = harness.spawn(argv, output, None)
        running[child] = (name, side), path
    wait_for_fewer_than(1)
    return results


# ------------------------------------------------------------------------------------------------------------ results


def errors(faults, *kinds):
    return sum(sum(fault["errors"].values()) for fault in faults if not kinds or fault["fault"] in kinds)


def total(faults, *names):
    return sum(fault.get(name, 0) for fault in faults for name in names)


def wrong_writes(faults):
    return total(faults, "doubled", "reordered", "denied", "torn")


def clean_share(faults):
    return sum(not fault["errors"] for fault in faults) / len(faults)


def provenance():
    return "Measured with %s and %s on %d CPUs." % (measure.keyway_build(), harness.server_release(), os.cpu_count())


def render(results):
    rows = [["Workload", "Side", "Faults without an error", "Errors: crashes", "Freezes", "Lost hosts", "Doubled or reordered", "Lost writes", "Longest pause, s"]]
    rows.append(["---", "---"] + ["--:"] * 7)
    for name, workload in WORKLOADS.items():
        for side in workload.sides:
            if faults := results.get((name, side)):
                clean = "%d of %d" % (sum(not fault["errors"] for fault in faults), len(faults))
                counts = [errors(faults, "crash"), errors(faults, "freeze"), errors(faults, "lost host", "lost replica"), wrong_writes(faults), total(faults, "lost")]
                rows.append([workload.title, side, clean, *map("{:,}".format, counts), "%.1f" % max(fault["pause_s"] for fault in faults)])
    return provenance() + "\n\n" + "".join("| %s |\n" % " | ".join(row) for row in rows)


def missed_targets(results):
    """Returns a sentence for each target that the results miss."""
    missed = []
    for name, kinds in (("plain", FAULTS), ("limiter", ("crash", "lost host"))):
        keyway, redis = results.get((name, KEYWAY)), results.get((name, REDIS))
        if keyway and redis and errors(keyway, *kinds) > errors(redis, *kinds) / 10:
            missed.append("'%s' has more than a tenth of the errors of %s." % (name, REDIS))
    missed += ["'%s' has doubled or reordered writes." % name for (name, side), faults in results.items() if side == KEYWAY and wrong_writes(faults)]
    for name in ("plain", "leaderboard"):
        if (faults := results.get((name, KEYWAY))) and clean_share(faults) < 0.85:
            missed.append("'%s' gets errors in more than 15%% of the faults." % name)
    missed += ["'%s' has lost writes." % name for (name, side), faults in results.items() if side == KEYWAY and total(faults, "lost")]
    if any(fault["pause_s"] >= 3 for fault in results.get(("replicas", KEYWAY), ()) if fault["fault"].startswith("lost")):
        missed.append("Plain writes pause for 3 seconds or more after a lost host.")
    return missed


def run_child(options):
    try:
        print(json.dumps(run_row(WORKLOADS[options.busy[0]], options.busy_side, options.faults)))
    except Unavailable as e:
        print("bench: Skipped the busy primaries, which %s." % str(e).replace("needs", "need", 1), file=sys.stderr)
        print("[]")


def run(options):
    """Returns the table and the missed targets."""
    rows = [(name, side) for name in options.busy or WORKLOADS for side in WORKLOADS[name].sides if side == KEYWAY or not options.only_keyway]
    results = run_rows(rows, options)
    return render(results), missed_targets(results)
