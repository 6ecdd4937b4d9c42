"""`./dev bench reshard`: adds a fourth shard to a cluster under load, rebalances, and removes the shard again.

`keyway-cli shard add` and `redis-cli --cluster rebalance` alternate on the same data. In both cases the load, by
default 50% of the maximum rate, goes through a Keyway proxy, so only the migration method differs. All key names are
compared before and after, as are the digests and expiration times of the keys that the load does not write.
"""

import argparse
import collections
import json
import os
import statistics
import subprocess
import threading
import time

import harness
import measure
import meta_harness

DESCRIPTION = """Add and remove a fourth shard under load, and compare the duration and client latency with redis-cli."""
JSON = os.path.join(harness.REPO, "build", "bench-reshard.json")
GOSSIP_MS = 15000
CONNECTIONS = 16
QUIET_CHUNKS = 7
CHUNK_S = 1  # the load runs in chunks of this length until the migration ends


def parse(args):
    parser = argparse.ArgumentParser("./dev bench reshard", description=DESCRIPTION)
    parser.add_argument("--runs", type=int, default=3, help="Run each tool this many times (default: %(default)s)")
    parser.add_argument("--keys", type=int, default=1000000, help="Create this many keys (default: %(default)s)")
    parser.add_argument("--load", type=int, default=50, help="Run the load at this percentage of the maximum request rate (default: %(default)s)")
    parser.add_argument("--size", type=int, default=100, help="Use values of this many bytes (default: %(default)s)")
    parser.add_argument("--mixed-mb", type=int, default=20, help="Add this many MB of strings, hashes, lists, sets, sorted sets and streams (default: %(default)s)")
    parser.add_argument("--json", default=JSON, help="Save the samples to this file (default: %(default)s)")
    return parser.parse_args(args)


class Load:
    """Runs bench_load with equal numbers of reads and writes."""

    def __init__(self, proxy, options):
        self.common = [harness.bin_path("bench_load"), "--targets", "%s:%d" % (harness.HOST, proxy.port), "--workload", "mixed"]
        self.common += ["--connections", str(CONNECTIONS), "--keys", str(options.keys), "--size", str(options.size)]

    def run(self, *args):
        done = subprocess.run(self.common + list(map(str, args)), stdout=subprocess.PIPE, check=True)
        return json.loads(done.stdout)


class Keyway:
    names = {"add": "keyway-cli shard add", "remove": "keyway-cli shard remove"}

    def __init__(self, cluster, fresh):
        self.fresh = fresh
        self.meta = meta_harness.MetaCluster(1)
        self.meta.leader().keyway("ATTACH", cluster.nodes[0]("CLUSTER", "NODES"))
        self.proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET})

    def command(self, action):
        return [harness.bin_path("keyway-cli"), "shard", action, self.fresh.addr, "--meta", ",".join(self.meta.addresses())]

    def close(self):
        self.proxy.stop()
        self.meta.close()


class RedisCli:
    names = {"add": "redis-cli --cluster rebalance", "remove": "redis-cli --cluster rebalance, weight 0"}

    def __init__(self, cluster, fresh):
        self.cluster, self.fresh = cluster, fresh
        cluster.nodes[0]("CLUSTER", "MEET", fresh.machine.host, fresh.port, fresh.bus_port)
        harness.wait_until(lambda: len(fresh("CLUSTER", "NODES").splitlines()) == 4, 30, "the nodes to meet")
        self.proxy = harness.Proxy([node.addr for node in cluster.nodes])

    def command(self, action):
        how = ["--cluster-use-empty-masters"] if action == "add" else ["--cluster-weight", self.fresh("CLUSTER", "MYID").decode() + "=0"]
        return ["redis-cli", "--cluster", "rebalance", self.cluster.nodes[0].addr, *how]

    def close(self):
        self.proxy.stop()


class Migration(threading.Thread):
    """Runs and times the command that migrates the slots."""

    def __init__(self, argv):
        super().__init__()
        self.argv, self.seconds, self.failed = argv, None, None
        self.start()

    def run(self):
        began = time.monotonic()
        env = dict(os.environ, KEYWAY_SECRET=meta_harness.SECRET)
        self.failed = subprocess.run(self.argv, env=env, stdout=subprocess.DEVNULL, check=False).returncode != 0
        self.seconds = time.monotonic() - began


# Creates a value of about 50 KB. ARGV[1] selects the type, and half of the keys get an expiration time.
MIXED = """
local n, key, pad = tonumber(ARGV[1]), KEYS[1], ARGV[2]
for i = 1, 50 do
  local v = i .. pad:sub(i * 1000 - 999, i * 1000)
  redis.call(unpack(({{'APPEND', key, v}, {'HSET', key, i, v}, {'RPUSH', key, v}, {'SADD', key, v}, {'ZADD', key, i, v}, {'XADD', key, i, 'f', v}})[n % 6 + 1]))
end
if n % 12 < 6 then redis.call('PEXPIREAT', key, 4e12 + n) end"""


def fill_mixed(proxy, megabytes):
    pad = os.urandom(25000).hex()
    with proxy.client() as c:
        for first in range(0, megabytes * 20, 20):
            assert c.pipeline([("EVAL", MIXED, 1, "mixed:%d" % n, n, pad) for n in range(first, first + 20)]) == [None] * 20


def census(nodes):
    """Returns the count of each key name (with its digest, if the load does not write it) and the expiration times."""
    found, expiries = collections.Counter(), {}
    for node in nodes:
        with node.client() as c:
            cursor = None
            while cursor != b"0":
                cursor, names = c.ok("SCAN", cursor or 0, "COUNT", 500)
                mixed = [name for name in names if name.startswith(b"mixed:")]
                digests = dict(zip(mixed, c.ok("DEBUG", "DIGEST-VALUE", *mixed))) if mixed else {}
                expiries.update(zip(mixed, c.pipeline([("PEXPIRETIME", name) for name in mixed])))
                found.update(name + digests.get(name, b"") for name in names)
    return found, expiries


def run(tool_class, options):
    """Runs one tool on a new cluster. Yields the results for adding the shard, then for removing it."""
    cluster = harness.Cluster(3, 0, GOSSIP_MS)
    config = {"cluster-node-timeout": GOSSIP_MS, "cluster-require-full-coverage": "no", "cluster-allow-replica-migration": "no"}
    with harness.Server(config=config, cluster=True) as fresh:
        tool = tool_class(cluster, fresh)
        try:
            load = Load(tool.proxy, options)
            fill_mixed(tool.proxy, options.mixed_mb)
            peak = load.run("--fill", "--seconds", CHUNK_S)
            rate = int(peak["per_second"] * options.load / 100)
            after = census(cluster.nodes)
            for action, name in tool.names.items():
                quiet = [load.run("--seconds", CHUNK_S, "--rate", rate) for _ in range(QUIET_CHUNKS)]
                migration = Migration(tool.command(action))
                chunks = []
                while migration.is_alive():
                    chunks.append(load.run("--seconds", CHUNK_S, "--rate", rate))
                before, after = after, census(cluster.nodes + [fresh])
                yield {
                    "way": name,
                    "seconds": migration.seconds,
                    "failed": migration.failed,
                    "rate": rate,
                    "quiet_p99_us": statistics.median(chunk["p99_us"] for chunk in quiet),
                    "p99_us": statistics.median(chunk["p99_us"] for chunk in chunks),
                    "worst_p99_us": max(chunk["p99_us"] for chunk in chunks),
                    "errors": sum(chunk["errors"] + chunk["nils"] for chunk in chunks),
                    "wrong": len(before[0] - after[0]) + len(after[0] - before[0]),
                    "shifted": len(before[1].items() - after[1].items()),
                }
        finally:
            tool.close()
            cluster.stop()


def one_slot_ms():
    """Returns the median time to migrate an idle slot of 100 small keys, with RESHARD and with raw Redis commands."""
    cluster, times = harness.Cluster(3, 0, GOSSIP_MS), {"keyway": [], "bare": []}
    tool = Keyway(cluster, None)
    source, target = cluster.nodes[:2]
    try:
        with tool.meta.leader().raw() as meta, source.client() as old, target.client() as new:

            def keyway(slot, _):
                meta.ok("KEYWAY", "RESHARD", "SLOTS", slot, "FROM", source.id, "TO", target.id)
                while meta.ok("KEYWAY", "OPS"):
                    time.sleep(0.0002)

            def bare(slot, keys):
                new.ok("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
                old.ok("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
                old.ok("MIGRATE", harness.HOST, target.port, "", 0, 1000, "KEYS", *keys)
                for node in (new, old):
                    node.ok("CLUSTER", "SETSLOT", slot, "NODE", target.id)

            tags = {harness.slot_of(str(n)): n for n in range(200)}
            for nth, slot in enumerate(sorted(tags)[:42]):
                keys, migration = ["{%d}%d" % (tags[slot], i) for i in range(100)], (keyway, bare)[nth % 2]
                old.pipeline([("SET", key, "x" * 100) for key in keys])
                time.sleep(0.1)  # let gossip about the previous slot settle
                began = time.monotonic()
                migration(slot, keys)
                times[migration.__name__].append((time.monotonic() - began) * 1e3)
                assert new("CLUSTER", "COUNTKEYSINSLOT", slot) == len(keys)
    finally:
        tool.close()
        cluster.stop()
    return {name: statistics.median(samples) for name, samples in times.items()}


def render(stored):
    """Renders one row per command, with the medians of its runs."""
    runs = stored["runs"]
    lines = ["| Command | Seconds | p99, ms | Baseline p99, ms | Max p99, ms | Failed requests | Keys lost, duplicated or changed | Expiration times changed |", "|---|---|---|---|---|---|---|---|"]
    for title in [tool.names[action] for action in Keyway.names for tool in (Keyway, RedisCli)]:
        matching = [run for run in runs if run["way"] == title]
        medians = {name: statistics.median(run[name] for run in matching) for name in ("seconds", "p99_us", "quiet_p99_us", "worst_p99_us")}
        wrong, shifted = (sum(run[name] for run in matching) for name in ("wrong", "shifted"))
        failed = sum(run["errors"] + run["failed"] for run in matching)
        cells = ["%.1f" % medians["seconds"]] + ["%.1f" % (medians[name] / 1e3) for name in ("p99_us", "quiet_p99_us", "worst_p99_us")]
        lines.append("| `%s` | %s | %d | %d | %d |" % (title, " | ".join(cells), failed, wrong, shifted))
    lines.append("\nMigrating one slot with 100 keys: %(keyway).1f ms with Keyway, %(bare).1f ms with raw Redis commands." % stored["one_slot_ms"])
    return "\n".join(lines)


def main(args):
    options = parse(args)
    runs = []
    for nth in range(options.runs):
        for tool in (Keyway, RedisCli) if nth % 2 == 0 else (RedisCli, Keyway):
            for one in run(tool, options):
                runs.append(one)
                print("%(way)s: %(seconds).1f s, p99 %(p99_us).0f us, %(errors)d errors" % one, flush=True)
    stored = {"kind": "reshard", "machine": measure.host_info(), "keys": options.keys, "load": options.load, "runs": runs, "one_slot_ms": one_slot_ms()}
    with open(options.json, "w") as f:
        json.dump(stored, f, indent=1)
    print("\n%d keys of %d bytes and %d MB of mixed types, %d%% load, medians of %d runs each\n" % (options.keys, options.size, options.mixed_mb, options.load, options.runs))
    print(render(stored))
