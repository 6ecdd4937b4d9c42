"""
Measure what coalescing of hot reads saves on the node, and what it costs other traffic.

Two proxies, with `coalesce-reads` off and on, take turns serving clients that do not pipeline. The first table has the
median CPU time per request. The second has the proxy's instructions per request for other traffic while a read is hot.
It needs valgrind and a release build.
"""

import argparse
import statistics

import cost_meter
import cost_workloads
import generator
import harness
import measure
import preflight

MEMBERS = 10000
BOARDS = 100
SETTINGS = ("no", "yes")
# Title, command, and the target for the node's CPU time relative to forwarding
ROWS = (
    ("Top 100 of one leaderboard", "ZREVRANGE board:000 0 99 WITHSCORES", 0.25),
    ("Top 10 of one leaderboard", "ZREVRANGE board:000 0 9 WITHSCORES", 0.5),
    ("Top 100 of 100 leaderboards", "ZREVRANGE board:__board__ 0 99 WITHSCORES", None),
    ("GET of one 16 KiB value", "GET large", None),
)
OTHER_ROWS = ("get", "set", "get-pipeline")
OTHER_TARGET = 1.01
HOT_READ = ("GET", "hot")


def fill(proxy):
    with proxy.client() as c:
        c.ok("SET", "large", "v" * 16384)
        for n in range(BOARDS):
            members = MEMBERS if n == 0 else 1000
            c.ok("ZADD", "board:%03d" % n, *(arg for m in range(members) for arg in (m * 7, "player:%d" % m)))


def run_once(proxy, node, command, options):
    """Returns the CPU time of the node and the proxy in microseconds per request, and the requests per second."""
    load = ["--workload", "command", "--connections", options.clients, "--seconds", options.seconds]
    load += ["--command", command, "--boards", BOARDS]
    with measure.CpuTimer({"node": [node.proc.pid], "proxy": [proxy.pid]}) as timer:
        report = generator.run(["--targets", "%s:%d" % (harness.HOST, proxy.port)], load, options.seconds)
    assert not report["errors"], report["first_error"]
    return [timer.spent[name] / report["requests"] * 1e6 for name in ("node", "proxy")] + [report["per_second"]]


def verdict(ratio, target):
    return "%g: %s" % (target, "met" if ratio <= target else "**missed**") if target else "-"


def measure_node(cluster, options):
    proxies = [harness.Proxy(cluster, {"workers": options.workers, "coalesce-reads": value}) for value in SETTINGS]
    fill(proxies[0])
    print("CPU time in microseconds per request, with %d clients and `workers %d`\n" % (options.clients, options.workers))
    print("| Workload | Node, off | Node, on | Ratio | Target | Proxy, off | Proxy, on | Requests/s, off | Requests/s, on |")
    print("|---|--:|--:|--:|---|--:|--:|--:|--:|")
    for title, command, target in ROWS:
        rounds = [[run_once(proxy, cluster.nodes[0], command, options) for proxy in proxies] for _ in range(options.rounds)]
        off, on = ([statistics.median(column) for column in zip(*runs)] for runs in zip(*rounds))
        ratio = statistics.median(on[0] / off[0] for off, on in rounds)
        cells = (title, off[0], on[0], ratio, verdict(ratio, target), off[1], on[1], off[2], on[2])
        print("| %s | %.1f | %.1f | %.2f | %s | %.1f | %.1f | %.0f | %.0f |" % cells, flush=True)
    for proxy in proxies:
        proxy.stop()


def heat(meter):
    """Repeats a read on several connections until the proxy coalesces it."""
    conns, _ = cost_workloads.clients(lambda n: [HOT_READ])(meter)
    before = meter.info()["coalesced_reads"]
    harness.wait_until(lambda: meter.round(conns) or meter.info()["coalesced_reads"] != before, 60, "a hot read")
    for conn in conns:
        conn.client.close()


def instructions(meter, row, setting):
    """Returns the lowest instruction count per request of a few samples."""
    counts = []
    with meter.client() as c:
        c.ok("CONFIG", "SET", "coalesce-reads", setting)
        if setting == "yes":
            heat(meter)
        for units in meter.samples(row, cost_meter.SAMPLES):
            counts.append(meter.take()[meter.FIGURE] / units)
            c.ok(*HOT_READ)  # keeps it hot
            meter.begin()
    return min(counts)


def measure_other_traffic(cluster):
    if missing := cost_meter.Instructions.missing():
        return print("Cannot count instructions: %s" % missing)
    meters = [cost_meter.Instructions(cluster) for _ in SETTINGS]
    cost_workloads.fill(meters[0])
    print("Proxy instructions per request of other traffic\n")
    print("| Workload | Off | On, with a hot read | Ratio | Target |\n|---|--:|--:|--:|---|")
    for name in OTHER_ROWS:
        row = cost_workloads.ROWS[name]
        off, on = (instructions(meter, row, setting) for meter, setting in zip(meters, SETTINGS))
        print("| %s | %.0f | %.0f | %.3f | %s |" % (row.title, off, on, on / off, verdict(on / off, OTHER_TARGET)), flush=True)
    for meter in meters:
        meter.stop()


def main(args):
    parser = argparse.ArgumentParser(prog="./dev bench hot", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=("node", "other"), help="Print only the first or the second table")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="Measure CPU time N times (default: 5)")
    parser.add_argument("--seconds", type=float, default=1, metavar="S", help="Run for S seconds each time (default: 1)")
    parser.add_argument("--clients", type=int, default=50, metavar="N", help="Use N connections (default: 50)")
    parser.add_argument("--workers", type=int, default=1, metavar="N", help="Give each proxy N workers (default: 1)")
    options = parser.parse_args(args)
    preflight.end()
    cluster = measure.cluster(1)
    if options.only != "other":
        measure_node(cluster, options)
        print()
    if options.only != "node":
        measure_other_traffic(cluster)
    cluster.stop()
