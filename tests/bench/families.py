"""
Measure the overhead of rewriting key names for numbered databases and key families:

* the proxy's CPU time per request in database 3, and with ten families defined, relative to plain database 0
* a script's run time on the Redis node, with and without key name rewriting
* the Redis CPU time of three BullMQ queues on three shards, relative to standalone Redis

Ratios are medians of the per-round ratios.
"""

import argparse
import collections
import json
import os
import statistics
import subprocess

import cost_meter
import cost_workloads
import generator
import harness
import measure

FAMILIES = " --family ".join("f%d fam%d:{*}:*" % (n, n) for n in range(10)).split()

# `key` and `baseline_key` are key patterns. The baseline runs the same command on the same number of shards, in
# database 0 of a proxy without families. `which` selects the proxy, and `goal` limits the ratio of CPU times.
Request = collections.namedtuple("Request", "title command which database key baseline_key goal")
REQUESTS = [
    Request("GET, database 3", "GET", "plain", 3, "key:%s", "{email}:%s", 1.05),
    Request("SET, database 3", "SET", "plain", 3, "key:%s", "{email}:%s", 1.05),
    Request("GET, ten families defined", "GET", "families", 0, "key:%s", "key:%s", 1.02),
    Request("GET, key in the tenth family", "GET", "families", 0, "fam9:%s:x", "fam9:%s:x", None),
]

SCRIPTS = {1: "local k = KEYS[1] return redis.call('GET', k)",
           11: "local k = KEYS[1] for i = 1, 10 do redis.call('GET', k) end return redis.call('GET', k)"}
CALLS = 3000


def median(samples):
    return "%.2f (%.2f-%.2f)" % (statistics.median(samples), min(samples), max(samples))


def proxy_seconds(proxy, command, key, database, options, pipeline):
    """Returns the proxy's CPU seconds per million requests."""
    text = "%s %s%s" % (command, key % "__rand__", " __value__" if command == "SET" else "")
    args = ["--workload", "command", "--command", text, "--keys", 10000, "--database", database, "--pipeline", pipeline]
    args += ["--seconds", options.seconds, "--warmup", 1000, "--watch", proxy.pid]
    sample = generator.run(["--targets", "%s:%d" % (harness.HOST, proxy.port)], args, options.seconds)
    assert not sample["errors"], sample["first_error"]
    return sample["watched_cpu_seconds"][0] * 1e6 / sample["requests"]


def time_ratios(proxies, row, options, pipeline):
    for number in range(options.rounds):
        variants = [(proxies[row.which], row.command, row.key, row.database), (proxies["plain"], row.command, row.baseline_key, 0)]
        spent = {variant: proxy_seconds(*variants[variant], options, pipeline) for variant in ([0, 1] if number % 2 else [1, 0])}
        yield spent[0] / spent[1]


def instructions(meter, command, key, database):
    def setup(proxy):
        value = [cost_workloads.SMALL] if command == "SET" else []
        conns, units = cost_workloads.clients(lambda n: [(command, key % n, *value)])(proxy)
        for conn in conns:
            conn.client.ok("SELECT", database)
        return conns, units

    return meter.measure(cost_workloads.Row("", "request", setup, 20))["instructions"]


def show_requests(cluster, proxies, options):
    print("| Relative to database 0 without families | Proxy CPU time | Proxy CPU time, pipeline 32 | Goal | Instructions |")
    print("|---|---|---|---|---|")
    settings = {"plain": {}, "families": {"family": FAMILIES}}
    times = {row: [median(list(time_ratios(proxies, row, options, pipeline))) for pipeline in (1, 32)] for row in REQUESTS}
    meters = {name: cost_meter.Instructions(cluster, more) for name, more in settings.items()}
    for row in REQUESTS:
        measured = instructions(meters[row.which], row.command, row.key, row.database)
        other = instructions(meters["plain"], row.command, row.baseline_key, 0)
        goal = "%.2f" % row.goal if row.goal else "-"
        print("| %s | %s | %s | %.2f |" % (row.title, " | ".join(times[row]), goal, measured / other), flush=True)
    for meter in meters.values():
        meter.stop()


def node_us(proxy, nodes, text, database):
    """Returns the microseconds per script call, as reported by the Redis node."""
    with proxy.client() as client:
        client.ok("SELECT", database)
        client.ok("EVAL", text, 1, "key:1")
        for node in nodes:
            node("CONFIG", "RESETSTAT")
        client.pipeline([("EVAL", text, 1, "key:1")] * CALLS)
    stats = [line for node in nodes for line in node("INFO", "commandstats").decode().splitlines() if line.startswith("cmdstat_eval:")]
    assert len(stats) == 1, stats
    fields = dict(field.split("=") for field in stats[0].split(":")[1].split(","))
    return int(fields["usec"]) / int(fields["calls"])


def show_scripts(proxy, nodes, options):
    more = {calls: [] for calls in SCRIPTS}
    for _ in range(options.rounds * 3):
        for calls, text in SCRIPTS.items():
            more[calls].append(node_us(proxy, nodes, text, 3) - node_us(proxy, nodes, text, 0))
    one, eleven = (statistics.median(more[calls]) for calls in (1, 11))
    print("\nIn database 3, a script takes %.1f µs longer on the Redis node (goal: 3), plus %.2f µs per additional command (goal: 0.4)."
          % (one, (eleven - one) / 10), flush=True)


def jobs(port, count):
    script = os.path.join(harness.REPO, "tests", "bench", "bullmq.js")
    done = subprocess.run(["node", script, str(port), str(count)], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr[-500:]
    return json.loads(done.stdout)


def show_queues(proxy, cluster, options):
    with harness.Server() as plain:
        sides = {"keyway": (proxy, [node.proc.pid for node in cluster.nodes]), "redis": (plain, [plain.proc.pid])}
        used = {name: [] for name in sides}
        for number in range(options.rounds + 1):
            for name in sorted(sides, reverse=number % 2 == 0):
                server, pids = sides[name]
                with measure.CpuTimer({"nodes": pids}) as cpu:
                    jobs(server.port, options.jobs)
                used[name].append(cpu.spent["nodes"] * 1e6 / options.jobs)
        ratios = [k / r for k, r in list(zip(used["keyway"], used["redis"]))[1:]]  # the first round loads the scripts
        shards = sum(any(b"bull:" in key for key in node("KEYS", "*")) for node in cluster.nodes)
    print("\nBullMQ with three queues on %d shards uses %s times the Redis CPU time of standalone Redis (goal: 1.2): %.0f vs. %.0f µs per job."
          % (shards, median(ratios), statistics.median(used["keyway"][1:]), statistics.median(used["redis"][1:])), flush=True)


def main(args):
    parser = argparse.ArgumentParser("./dev bench families", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7, help="Run this many rounds (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.5, help="Run each measurement for this many seconds (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=3000, help="Run this many BullMQ jobs per round (default: %(default)s)")
    parser.add_argument("--only", choices=["requests", "scripts", "queues"], help="Run only this part")
    options = parser.parse_args(args)
    cluster = harness.Cluster(3, node_timeout=15000)
    proxies = {}
    for name, more in (("plain", {}), ("families", {"family": FAMILIES}), ("queues", {"family": ["bull", "bull:{*}:*"]})):
        proxies[name] = harness.Proxy(cluster, {"workers": 1, **more})
        with proxies[name].client() as c:
            c.ok("FUNCTION", "FLUSH")  # otherwise a proxy with different families could not start
    if options.only in (None, "requests"):
        show_requests(cluster, proxies, options)
    if options.only in (None, "scripts"):
        show_scripts(proxies["plain"], cluster.nodes, options)
    if options.only in (None, "queues"):
        cluster.flush()
        show_queues(proxies["queues"], cluster, options)
    for proxy in proxies.values():
        proxy.stop()
    cluster.stop()
