"""
Counts the instructions and system calls that the proxy spends per request, next to the baseline in cost_baseline.json.

    ./dev bench cost [ROW ...]              Print all workloads (cost_workloads.py) and the targets, or the given workloads
    ./dev bench cost --targets              Print only the targets, next to commit 997cb7a (built on first use)
    ./dev bench cost --against COMMIT [ROW ...]
                                            Print the workloads next to the proxy of a commit (built on first use)
    ./dev bench cost --profile ROW [-n N]   Also print the N most expensive functions of one workload
    ./dev bench cost --rewrite              Measure all workloads and save the result as the new baseline
"""

import argparse
import contextlib
import json
import os
import re
import sys

import baseline as earlier
import cost_meter
import cost_workloads
import harness
import measure
import preflight

BASELINE = os.path.join(os.path.dirname(__file__), "cost_baseline.json")
METERS = (cost_meter.Instructions, cost_meter.SystemCalls)
ALLOWED = 1.10
ALLOWED_ELSEWHERE = 1.30
IMPROVEMENT_RATIO = 0.90
# The parts of the environment that affect each metric.
DEPENDS = {
    "instructions": ("libc6", "libuv1", "libjemalloc2", "valgrind", "node", "compiler", "avx2"),
    "calls": ("libc6", "libuv1", "libjemalloc2", "node"),
}
EARLIER_COMMIT = "997cb7a"
# (title, workload, the workload that it is divided by or None, upper limit)
TARGETS = (
    ("GET in pipelines of 32", "get-pipeline", None, 1200),
    ("SET in pipelines of 32", "set-pipeline", None, 1200),
    ("GET in database 3, relative to database 0", "get-database", "get", 1.1),
)


def load_baseline():
    try:
        with open(BASELINE) as f:
            return json.load(f)
    except FileNotFoundError:
        return {"surroundings": {}, "rows": {}}


def save_baseline(rows):
    """Writes one line per workload, so that a diff shows which results changed."""
    lines = ",\n".join("    %s: %s" % (json.dumps(name), json.dumps(figures)) for name, figures in rows.items())
    environment_json = json.dumps(cost_meter.host_environment(), indent=2).replace("\n", "\n  ")
    with open(BASELINE, "w") as f:
        f.write('{\n  "surroundings": %s,\n  "rows": {\n%s\n  }\n}\n' % (environment_json, lines))


def upstream(version):
    """Strips the epoch and the Debian revision, because security updates do not change the cost of a request."""
    return re.sub(r"^\d+:", "", version).split("-")[0]


def differences(figure, current, recorded):
    """Describes how two environments differ in the parts that affect this metric. Returns '' if they match."""
    return ", ".join(
        "%s %s (baseline: %s)" % (name, current[name], recorded.get(name, "unknown"))
        for name in DEPENDS[figure]
        if upstream(current[name]) != upstream(recorded.get(name, "unknown"))
    )


def check_cost(name, figure, found, baseline, allowed):
    """Compares a workload's results with its baseline. Returns (failure, note); each is '' if it does not apply."""
    row = cost_workloads.ROWS[name]
    if figure not in baseline:
        return "%s: no baseline for %s. Run `./dev bench cost --rewrite` to create it." % (name, figure), ""
    ratio = found[figure] / baseline[figure]
    text = "%s (%s): %.6g %s per %s, baseline %.6g, ratio %.3f" % (
        name, row.title, found[figure], figure, row.unit, baseline[figure], ratio)
    if ratio > allowed:
        kinds = ["%s %.6g (%.6g)" % (kind, n, baseline.get(kind, 0)) for kind, n in found.items() if kind != figure]
        kinds = ": " + ", ".join(kinds) if kinds else ""
        return "%s, allowed %.2f%s" % (text, allowed, kinds), ""
    if ratio < IMPROVEMENT_RATIO:
        return "", "%s: lower the baseline with ./dev bench cost --rewrite" % text
    return "", ""


@contextlib.contextmanager
def running(meters, earlier_bin=None):
    """Starts one cluster and an instrumented proxy for each meter class, then the proxy in `earlier_bin` if it is set."""
    with contextlib.ExitStack() as stack:
        cluster = measure.cluster(replicas=0)  # only the proxy is measured
        stack.callback(cluster.stop)
        proxies = []
        for meter in meters:
            if meter.missing():
                sys.exit(meter.missing())
            proxies.append(meter(cluster))
            stack.callback(proxies[-1].stop)
        if earlier_bin:
            proxies.append(cost_meter.Instructions(cluster, program=os.path.join(earlier_bin, "keyway-proxy")))
            stack.callback(proxies[-1].stop)
        cost_workloads.fill(proxies[0])
        yield proxies


def show(names, proxies):
    """Measures the workloads, prints each with its ratio to the baseline, and returns the results."""
    known = load_baseline()["rows"]
    measured = {}
    print("%-13s %-27s %12s %6s %9s %6s  " % ("row", "", "instructions", "ratio", "calls", "ratio"),
          *("%6s" % kind for kind in cost_meter.KINDS))
    for name in names:
        row = cost_workloads.ROWS[name]
        figures = {}
        for proxy in proxies:
            figures.update({kind: round(n, 4) for kind, n in proxy.measure(row).items()})
        ratios = {f: "%.3f" % (figures[f] / known[name][f]) if name in known else "-" for f in DEPENDS}
        print("%-13s %-27s %12.1f %6s %9.4f %6s  " % (
            name, row.title, figures["instructions"], ratios["instructions"], figures["calls"], ratios["calls"]),
            *("%6.3f" % figures[kind] for kind in cost_meter.KINDS), flush=True)
        measured[name] = figures
    return measured


def show_targets(proxies):
    """Measures the targets on the current proxy and, if there is a second one, on that of EARLIER_COMMIT."""
    print("\n| Instructions per request | Keyway | %s | Ratio | Target |\n|---|---|---|---|---|" % EARLIER_COMMIT)
    for title, name, divisor, limit in TARGETS:
        found = []
        for proxy in proxies:
            counts = [proxy.measure(cost_workloads.ROWS[row])["instructions"] if row else 1 for row in (name, divisor)]
            found.append(counts[0] / counts[1])
        text = ("{:.2f}" if divisor else "{:,.0f}").format
        before = "%s | %.2f" % (text(found[1]), found[0] / found[1]) if len(found) > 1 else "- | -"
        verdict = "met" if found[0] <= limit else "not met"
        print("| %s | %s | %s | &le; %s: %s |" % (title, text(found[0]), before, text(limit), verdict), flush=True)


def show_against(names, commit):
    """Prints the instructions and writes of the current proxy and of a commit's. An extra round trip shows as a write."""
    program = os.path.join(earlier.build(commit, ["keyway-proxy"]), "keyway-proxy")
    with running(METERS) as proxies, contextlib.ExitStack() as stack:
        print("| Workload | Instructions at %s | Now | Ratio | Writes at %s | Now | Ratio |" % (commit, commit))
        print("|---|--:|--:|--:|--:|--:|--:|")
        pairs = []
        for meter, proxy in zip(METERS, proxies):
            other = meter(proxy.cluster, program=program)
            stack.callback(other.stop)
            pairs.append((other, proxy))
        for name in names:
            cells = [name]
            for pair, figure, text in zip(pairs, ("instructions", "write"), ("%.0f", "%.3f")):
                before, now = (proxy.measure(cost_workloads.ROWS[name])[figure] for proxy in pair)
                cells += [text % before, text % now, "%.3f" % (now / before)]
            print("| %s |" % " | ".join(cells), flush=True)


def show_profile(name, lines, proxy):
    print("\nInstructions per %s for %s, by function:" % (cost_workloads.ROWS[name].unit, name))
    costs = proxy.profile(cost_workloads.ROWS[name])
    total = sum(n for n, _ in costs)
    for n, function in costs[:lines]:
        print("%10.1f %5.1f%%  %s" % (n, 100 * n / total, function))


def main(args):
    options = argparse.ArgumentParser(prog="./dev bench cost", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--profile", metavar="ROW", choices=list(cost_workloads.ROWS), help="Profile this workload")
    options.add_argument("--against", metavar="COMMIT", help="Compare with the proxy of this commit")
    options.add_argument("--rewrite", action="store_true", help="Save the results as the new baseline")
    options.add_argument("--targets", action="store_true", help="Measure only the targets")
    options.add_argument("--no-baseline", action="store_true", help="Do not build or run commit " + EARLIER_COMMIT)
    options.add_argument("-n", type=int, default=40, dest="lines", help="Print this many functions (default: %(default)s)")
    options.add_argument("rows", nargs="*", help=", ".join(cost_workloads.ROWS))
    options = options.parse_args(args)
    names = options.rows or ([options.profile] if options.profile else list(cost_workloads.ROWS))
    for name in names:
        if name not in cost_workloads.ROWS:
            sys.exit("Unknown workload '%s'. Choose from: %s" % (name, ", ".join(cost_workloads.ROWS)))
    if options.rewrite and (options.rows or options.profile):
        sys.exit("--rewrite measures all workloads. Remove the workload names.")
    if options.targets and (options.rows or options.profile or options.rewrite):
        sys.exit("--targets cannot be combined with workload names, --profile or --rewrite.")
    if options.against and (options.targets or options.profile or options.rewrite):
        sys.exit("--against cannot be combined with --targets, --profile or --rewrite.")
    preflight.end()
    if options.against:
        return show_against(names, options.against)
    with_targets = not (options.rows or options.profile or options.rewrite)
    earlier_bin = earlier.build(EARLIER_COMMIT) if with_targets and not options.no_baseline else None
    with running(METERS[:1] if options.targets else METERS, earlier_bin) as proxies:
        measured = {} if options.targets else show(names, proxies[:len(METERS)])
        if with_targets:
            show_targets([proxy for proxy in proxies if isinstance(proxy, cost_meter.Instructions)])
        if options.profile:
            show_profile(options.profile, options.lines, proxies[0])
    if options.rewrite:
        save_baseline(measured)
        print("written: %s" % os.path.relpath(BASELINE))
