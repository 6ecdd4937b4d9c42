"""
`./dev bench reshard`: a fourth shard joins three and gets its share of the slots, while clients read and write at half of what
the machine can do. Keyway's own way, `keyway-cli shard add`, and `redis-cli --cluster rebalance` take turns on the same data.
The load goes through a Keyway proxy both times, so that nothing but the way of moving is different.
"""

import argparse
import json
import os
import statistics
import subprocess
import threading
import time

import harness
import measure
import meta_harness

DESCRIPTION = """Three shards become four under load: how long it takes, and what clients notice."""
JSON = os.path.join(harness.REPO, "build", "bench-reshard.json")
GOSSIP_MS = 15000
CONNECTIONS = 16
QUIET_S = 5
CHUNK_S = 2  # the load runs in pieces of this length until the slots have moved


def parse(words):
    parser = argparse.ArgumentParser("./dev bench reshard", description=DESCRIPTION)
    parser.add_argument("--runs", type=int, default=3, help="of each way (%(default)s)")
    parser.add_argument("--keys", type=int, default=1000000, help="(%(default)s)")
    parser.add_argument("--size", type=int, default=100, help="bytes of a value (%(default)s)")
    parser.add_argument("--json", default=JSON, help="where the figures go (%(default)s)")
    return parser.parse_args(words)


class Load:
    """bench_load with half reads and half writes."""

    def __init__(self, proxy, options):
        self.common = [harness.bin_path("bench_load"), "--targets", "%s:%d" % (harness.HOST, proxy.port), "--workload", "mixed"]
        self.common += ["--connections", str(CONNECTIONS), "--keys", str(options.keys), "--size", str(options.size)]

    def run(self, *words):
        done = subprocess.run(self.common + list(map(str, words)), stdout=subprocess.PIPE, check=True)
        return json.loads(done.stdout)


class Keyway:
    name = "keyway-cli shard add"

    def __init__(self, cluster, fresh):
        self.fresh = fresh
        self.meta = meta_harness.MetaCluster(1)
        self.meta.leader().keyway("ATTACH", cluster.nodes[0]("CLUSTER", "NODES"))
        self.proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET})

    def command(self):
        return [harness.bin_path("keyway-cli"), "shard", "add", self.fresh.addr, "--meta", ",".join(self.meta.addresses())]

    def close(self):
        self.proxy.stop()
        self.meta.close()


class RedisCli:
    name = "redis-cli --cluster rebalance"

    def __init__(self, cluster, fresh):
        self.cluster = cluster
        cluster.nodes[0]("CLUSTER", "MEET", fresh.machine.host, fresh.port, fresh.bus_port)
        harness.wait_until(lambda: len(fresh("CLUSTER", "NODES").splitlines()) == 4, 30, "the nodes to meet")
        self.proxy = harness.Proxy([node.addr for node in cluster.nodes])

    def command(self):
        return ["redis-cli", "--cluster", "rebalance", self.cluster.nodes[0].addr, "--cluster-use-empty-masters"]

    def close(self):
        self.proxy.stop()


class Move(threading.Thread):
    """The command that moves the slots."""

    def __init__(self, argv):
        super().__init__()
        self.argv, self.seconds, self.failed = argv, None, None
        self.start()

    def run(self):
        began = time.monotonic()
        env = dict(os.environ, KEYWAY_SECRET=meta_harness.SECRET)
        self.failed = subprocess.run(self.argv, env=env, stdout=subprocess.DEVNULL, check=False).returncode != 0
        self.seconds = time.monotonic() - began


def keys_of(nodes):
    return sum(node("DBSIZE") for node in nodes)


def run(way_class, options):
    """One run on a cluster of its own."""
    cluster = harness.Cluster(3, 0, GOSSIP_MS)
    config = {"cluster-node-timeout": GOSSIP_MS, "cluster-require-full-coverage": "no"}
    with harness.Server(config=config, cluster=True) as fresh:
        way = way_class(cluster, fresh)
        try:
            load = Load(way.proxy, options)
            most = load.run("--fill", "--seconds", CHUNK_S)
            rate = int(most["per_second"] / 2)
            quiet = load.run("--seconds", QUIET_S, "--rate", rate)
            before = keys_of(cluster.nodes)
            move = Move(way.command())
            pieces = []
            while move.is_alive():
                pieces.append(load.run("--seconds", CHUNK_S, "--rate", rate))
            return {
                "way": way.name,
                "seconds": move.seconds,
                "failed": move.failed,
                "rate": rate,
                "quiet_p99_us": quiet["p99_us"],
                "p99_us": statistics.median(piece["p99_us"] for piece in pieces),
                "worst_p99_us": max(piece["p99_us"] for piece in pieces),
                "errors": sum(piece["errors"] for piece in pieces),
                "missing": sum(piece["nils"] for piece in pieces),
                "keys_before": before,
                "keys_after": keys_of(cluster.nodes + [fresh]),
            }
        finally:
            way.close()
            cluster.stop()


def render(stored):
    """A line for each way, of the medians of its runs."""
    runs = stored["runs"]
    lines = ["| | seconds | p99, ms | quiet p99, ms | worst p99, ms | failed requests | keys missing |", "|---|---|---|---|---|---|---|"]
    for way in (Keyway, RedisCli):
        own = [run for run in runs if run["way"] == way.name]
        middle = {name: statistics.median(run[name] for run in own) for name in ("seconds", "p99_us", "quiet_p99_us", "worst_p99_us")}
        missing = sum(run["missing"] + run["keys_before"] - run["keys_after"] for run in own)
        failed = sum(run["errors"] + run["failed"] for run in own)
        cells = ["%.1f" % middle["seconds"]] + ["%.1f" % (middle[name] / 1e3) for name in ("p99_us", "quiet_p99_us", "worst_p99_us")]
        lines.append("| `%s` | %s | %d | %d |" % (way.name, " | ".join(cells), failed, missing))
    return "\n".join(lines)


def main(words):
    options = parse(words)
    runs = []
    for nth in range(options.runs):
        for way in (Keyway, RedisCli) if nth % 2 == 0 else (RedisCli, Keyway):
            runs.append(run(way, options))
            print("%(way)s: %(seconds).1f s, p99 %(p99_us).0f us, %(errors)d errors" % runs[-1], flush=True)
    stored = {"kind": "reshard", "machine": measure.facts(), "keys": options.keys, "runs": runs}
    with open(options.json, "w") as f:
        json.dump(stored, f, indent=1)
    print("\n%d keys of %d bytes, medians of %d runs each\n" % (options.keys, options.size, options.runs))
    print(render(stored))
