"""
Compare cross-slot commands with single-slot commands and with standalone Redis.

Uses three shards, a metadata node and a proxy with `cross-slot yes`. A transfer is a script that updates two 100-byte
values. Results are medians, and CPU times are per request. A third of all random key pairs share a shard, so the "two
shards" workloads use a pair of slots that cannot be migrated to the same shard.
"""

import argparse
import json
import statistics
import subprocess

import harness
import measure
import meta_harness

TRANSFER = "redis.call('BITFIELD', KEYS[1], 'INCRBY', 'i32', 768, -1) return redis.call('BITFIELD', KEYS[2], 'INCRBY', 'i32', 768, 1)"
SNAPSHOT = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}"
KEYS = 5000

# Title, where, clients, command. The tags a and b are on two shards, and so are c and d at first.
ROWS = [
    ("GET", "on", 1, "GET {a}__rand__"),
    ("Transfer, one hash tag", "on", 1, "EVALSHA %(transfer)s 2 {a}__rand__ {a}__rand__"),
    ("Transfer, two shards", "on", 1, "EVALSHA %(transfer)s 2 {a}__rand__ {b}__rand__"),
    ("MGET, two shards", "on", 1, "MGET {a}__rand__ {b}__rand__"),
    ("Read-only script, two shards", "on", 1, "EVALSHA_RO %(snapshot)s 2 {a}__rand__ {b}__rand__"),
    ("Transfer, standalone Redis", "redis", 64, "EVALSHA %(transfer)s 2 __rand__ __rand__"),
    ("Transfer, random hash tag, `cross-slot no`", "off", 64, "EVALSHA %(transfer)s 2 {__item__}x {__item__}y"),
    ("Transfer, random hash tag", "on", 64, "EVALSHA %(transfer)s 2 {__item__}x {__item__}y"),
    ("Transfer, random key pair", "on", 64, "EVALSHA %(transfer)s 2 __rand__ __rand__"),
    ("Transfer, hot hash tag", "on", 64, "EVALSHA %(transfer)s 2 {c}__rand__ {c}__rand__"),
    ("Transfer, hot slot pair on one shard", "on", 64, "EVALSHA %(transfer)s 2 {c}__rand__ {d}__rand__"),
]


def load(port, clients, command, seconds):
    argv = [harness.bin_path("bench_load"), "--targets", "%s:%d" % (harness.HOST, port), "--workload", "command", "--command", command]
    result = json.loads(subprocess.check_output(argv + ["--connections", str(clients), "--keys", str(KEYS), "--seconds", str(seconds)]))
    assert result["errors"] == 0, "%s: %r" % (command, result)
    return result


def main(words):
    parser = argparse.ArgumentParser("./dev bench transactions", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7, help="Run this many rounds (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=1, help="Run each measurement for this many seconds (default: %(default)s)")
    parser.add_argument("--replicas", type=int, default=0, help="Start this many replicas per shard (default: %(default)s)")
    options = parser.parse_args(words)
    cluster, meta, redis = harness.Cluster(3, options.replicas, 15000), meta_harness.MetaCluster(1), harness.Server().start()
    meta.leader().keyway("ATTACH", cluster.nodes[0]("CLUSTER", "NODES"))
    on = harness.Proxy(None, {"workers": 1, "cross-slot": "yes", "meta-nodes": meta.addresses(), "meta-secret": meta_harness.SECRET})
    places = {"on": on, "off": harness.Proxy(cluster, {"workers": 1}), "redis": redis}
    for place in places.values():
        with place.client() as c:
            digests = {name: c.ok("SCRIPT", "LOAD", text).decode() for name, text in (("transfer", TRANSFER), ("snapshot", SNAPSHOT))}
    with on.client() as c:
        c.ok("SET", "{a}ballast", bytes(1 << 20))  # a slot with such a key stays where it is
    together = lambda: cluster.owner(harness.slot_of("c")) is cluster.owner(harness.slot_of("d"))  # noqa: E731
    harness.wait_until(lambda: load(on.port, 1, ROWS[-1][3] % digests, 0.5) and together(), 30, "the hot pair to come together")
    groups = {"proxy": [places[name].pid for name in ("on", "off")], "nodes": [node.proc.pid for node in cluster.nodes[:3] + [redis]]}
    samples = [[] for _ in ROWS]
    for _ in range(options.rounds):
        for (_, place, clients, command), own in zip(ROWS, samples):
            with measure.Processor(groups) as processor:
                result = load(places[place].port, clients, command % digests, options.seconds)
            each_us = [processor.spent[name] * 1e6 / result["requests"] for name in groups]
            own.append([result["per_second"], result["p50_us"], result["p99_us"], *each_us])
    print("| Workload | Clients | Requests/s | p50, µs | p99, µs | Proxy CPU, µs | Redis CPU, µs |\n|---|---|---|---|---|---|---|")
    for (title, _, clients, _), own in zip(ROWS, samples):
        print("| {} | {} | {:,.0f} | {:,.0f} | {:,.0f} | {:.1f} | {:.1f} |".format(title, clients, *map(statistics.median, zip(*own))))
    print("\nSlots migrated automatically: %d (including one for the hot pair)." % ((len(cluster.nodes[0]("CLUSTER", "SLOTS")) - 3) // 2))
