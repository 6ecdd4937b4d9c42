"""
Measure the overhead of rewriting key names for numbered databases and key families:

* the proxy's CPU time per request in database 3, and with ten families defined, relative to plain database 0
* the Redis CPU time of short scripts in database 3, next to standalone Redis and commit 997cb7a
* the Redis CPU time of three BullMQ queues in database 3 and in a key family, next to the same two

Redis CPU time is the total of all three shards, although database 3 uses only one. On a busy host, runs take longer, and
the idle shards add more. Ratios are medians of the per-round ratios. For a quick run:

  ./dev bench families --only queues --no-family --rounds 3
"""

import argparse
import collections
import contextlib
import os
import statistics
import subprocess
from unittest import mock

import baseline
import cost_meter
import cost_workloads
import generator
import harness
import lease
import measure
import meta_harness

BASELINE = "997cb7a"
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

SCRIPTS = {
    "1 command": "local k = KEYS[1] return redis.call('GET', k)",
    "11 commands": "local k = KEYS[1] for i = 1, 10 do redis.call('GET', k) end return redis.call('GET', k)",
    "1 computed command": "return redis.call(ARGV[1], KEYS[1])",
}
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


def show_many_families(options):
    """The other keys look like those of the families, so the first bytes do not rule them out."""
    print("| Instructions for other keys | No families | 1,000 families | Ratio | Goal |\n|---|--:|--:|--:|--:|")
    counts = collections.defaultdict(list)
    for names in ([], range(1000)):
        with contextlib.ExitStack() as stack:
            cluster = measure.cluster(1, node_timeout=60000)
            counted = measure.cluster(1, node_timeout=60000, machines=[lease.Counted(os.path.dirname(harness.bin_path("keyway.so")))])
            meta = stack.enter_context(meta_harness.MetaCluster(1))
            for each in (cluster, counted):
                stack.callback(each.stop)
            lines = ["f%d key:f%d:{*}:*" % (n, n) for n in names]
            meta.leader().keyway("PUT", "families", "of-all-proxies", "\n".join(lines))
            meta.attach(counted)
            harness.wait_until(lambda: not lines or "keyway_families_serial" in counted.nodes[0].info("keyway"), 120, "the families")
            meta.leader().keyway("DETACH")  # its probes would be counted too
            meter = cost_meter.Instructions(cluster, {"family": " --family ".join(lines).split()} if lines else {})
            stack.callback(meter.stop)
            for command in ("GET", "SET"):
                counts[command + ", proxy"].append(instructions(meter, command, "key:%s", 0))
                samples = [lease.per_command(counted.nodes[0], command.lower(), 1, 3000) for _ in range(options.rounds)]
                counts[command + ", node"].append(statistics.median(samples))
    for title, (none, many) in counts.items():
        print("| %s | %.0f | %.0f | %.3f | 1.05 |" % (title, none, many, many / none))


class System:
    """Servers under test, and the database and key prefix that a workload uses on them."""

    def __init__(self, title, endpoint, nodes, database, prefix="bull"):
        self.title, self.endpoint, self.nodes, self.database, self.prefix = title, endpoint, nodes, database, prefix


def keyway(stack, title, bin_dir, database, directives):
    """Starts the version of Keyway in `bin_dir` on its own three shards."""
    with mock.patch.dict(os.environ, KEYWAY_BIN_DIR=bin_dir):
        cluster = measure.cluster(3, node_timeout=60000, module=os.path.exists(harness.bin_path("keyway.so")))
        stack.callback(cluster.stop)
        proxy = harness.Proxy(cluster, {"workers": 1, "request-timeout": 60000, **directives})
        stack.callback(proxy.stop)
    return System(title, proxy, cluster.nodes, database)


def interleave(systems, rounds, sample):
    """Returns each system's samples. The order alternates, and an additional first round loads the scripts."""
    samples = {system: [] for system in systems}
    for number in range(rounds + 1):
        for system in systems[:: -1 if number % 2 else 1]:
            samples[system].append(sample(system))
    return {system: values[1:] for system, values in samples.items()}


def node_us(system, work, count):
    """Returns the CPU microseconds that each Redis server spends on each of the `count` units of `work`."""
    with measure.CpuTimer({node: [node.proc.pid] for node in system.nodes}) as cpu:
        work()
    return [seconds * 1e6 / count for seconds in cpu.spent.values()]


def relative(samples, reference, combine):
    return median([combine(ours) / combine(theirs) for ours, theirs in zip(samples, reference)])


def script_us(system, command, text):
    with system.endpoint.client() as client:
        client.ok("SELECT", system.database)
        digest = client.ok("SCRIPT", "LOAD", text)
        calls = [(command, text if command == "EVAL" else digest, 1, "key:1", "GET")] * CALLS

        def work():
            assert set(client.pipeline(calls)) == {None}

        return sum(node_us(system, work, CALLS))


def show_scripts(systems, options):
    print("\n| Redis CPU time per script, µs | %s |" % " | ".join(system.title for system in systems))
    print("|---" * (len(systems) + 1) + "|")
    for command in ("EVALSHA", "EVAL"):
        for title, text in SCRIPTS.items():
            samples = interleave(systems, options.rounds, lambda system: script_us(system, command, text))
            print("| %s, %s | %s |" % (command, title, " | ".join("%.1f" % statistics.median(samples[s]) for s in systems)), flush=True)


def job_us(system, jobs):
    argv = ["node", os.path.join(harness.REPO, "tests", "bench", "bullmq.js"), system.endpoint.port, jobs, system.database, system.prefix]

    def work():
        done = subprocess.run(list(map(str, argv)), capture_output=True, text=True, timeout=300)
        assert done.returncode == 0, done.stderr[-500:]

    return node_us(system, work, jobs)


def show_queues(systems, options):
    harness.ensure_node_packages()
    samples = interleave(systems, options.rounds, lambda system: job_us(system, options.jobs))
    print("\n| BullMQ | Redis CPU time per job, µs | Relative to standalone Redis (goal in database 3: 1.3) | Busiest node only |")
    print("|---|---|---|---|")
    for system in systems:
        ratios = " | ".join(relative(samples[system], samples[systems[0]], combine) for combine in (sum, max))
        print("| %s | %.0f | %s |" % (system.title, statistics.median(map(sum, samples[system])), ratios), flush=True)


def compare_nodes(stack, options):
    """Runs the parts that measure the CPU time of the Redis servers."""
    versions = {"Keyway": harness.bin_path("")}
    if not options.no_baseline:
        versions[BASELINE] = baseline.build(BASELINE)
    redis = stack.enter_context(harness.Server())
    systems = [System("Standalone Redis", redis, [redis], 3)]
    systems += [keyway(stack, name + ", database 3", bin_dir, 3, {}) for name, bin_dir in versions.items()]
    if options.only in (None, "scripts"):
        show_scripts(systems, options)
    if options.only in (None, "queues"):
        cluster = measure.cluster(1, node_timeout=60000, module=False)
        stack.callback(cluster.stop)
        systems.insert(1, System("One cluster node with a hash tag, no proxy", cluster.nodes[0], cluster.nodes, 0, "{bull}"))
        if not options.no_family:
            family = {"family": ["bull", "bull:{*}:*"]}
            systems += [keyway(stack, name + ", key family", bin_dir, 0, family) for name, bin_dir in versions.items()]
        show_queues(systems, options)


def compare_proxies(stack, options):
    cluster = measure.cluster(3, node_timeout=15000)
    stack.callback(cluster.stop)
    proxies = {}
    for name, more in (("plain", {}), ("families", {"family": FAMILIES})):
        proxies[name] = harness.Proxy(cluster, {"workers": 1, **more})
        stack.callback(proxies[name].stop)
        with proxies[name].client() as c:
            c.ok("FUNCTION", "FLUSH")  # otherwise a proxy with different families could not start
    show_requests(cluster, proxies, options)


def main(args):
    parser = argparse.ArgumentParser("./dev bench families", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7, help="Run this many rounds (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.5, help="Run each measurement for this many seconds (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=3000, help="Run this many BullMQ jobs per round (default: %(default)s)")
    parser.add_argument("--only", choices=["requests", "many", "scripts", "queues"], help="Run only this part")
    parser.add_argument("--no-baseline", action="store_true", help="Do not build or run commit " + BASELINE)
    parser.add_argument("--no-family", action="store_true", help="Run BullMQ only in database 3, not in a key family")
    options = parser.parse_args(args)
    if options.only in (None, "requests"):
        with contextlib.ExitStack() as stack:
            compare_proxies(stack, options)
    if options.only in (None, "many"):
        show_many_families(options)
    if options.only not in ("requests", "many"):
        with contextlib.ExitStack() as stack:
            compare_nodes(stack, options)
