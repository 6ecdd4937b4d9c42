"""
Measure how much more traffic Keyway carries than one plain server, with 1 to 12 shards.

By default, all processes run on this host, and each event loop gets an emulated core. For the method and its accuracy, see
docs/reference/benchmarks.md#capacity. The exit status is 1 if a request fails, but not if a goal is missed.

  ./dev bench capacity
  ./dev bench capacity --shards 12 --only transfers,boards --baseline

To measure real hosts, pass your proxies and a plain server. This saturates both, so do not use ones that serve production
traffic. The benchmark writes only keys with a new random prefix, and deletes them afterward. It skips BullMQ and the opt-outs. For passwords,
set KEYWAY_REQUIREPASS and KEYWAY_SERVER_PASSWORD.

  ./dev bench capacity --proxies 10.0.0.1:7379,10.0.0.2:7379 --server 10.0.0.5:6379

To publish, save any selection of cells, and then regenerate the chart and the tables:

  ./dev bench capacity --save
  ./dev bench capacity --write-docs
"""

import argparse
import contextlib
import math
import os
import re
import statistics
import sys
import time
from pathlib import Path

import baseline
import capacity_report as report
import harness
import measure
import preflight
import processes
from capacity_systems import SATURATED, SETUP_SLOWDOWN, Keyway, Plain, Remote
from capacity_workloads import MAIN, VARIANTS, WORKLOADS, Load

GROUPS = {"main": MAIN, "variants": VARIANTS, "all": WORKLOADS}
EXTRA_SLOWDOWNS = (1, 2, 3)
WARM_UP_SHARE = 1 / 3  # of the measured time
PLAIN_CLIENT_DIVISOR = 6  # These clients saturate a plain server. With all of them, it would finish too few rounds to count.


def log(text):
    print(text, file=sys.stderr, flush=True)


@contextlib.contextmanager
def process_scope():
    with contextlib.closing(processes.Scope()) as scope, scope.active():
        yield


# ---- Emulated cores


def slowdown_for(keyway, real_cores):
    """Estimates how many emulated cores will be busy, and fits them into the real ones."""
    nodes = 1.7 * (keyway.shards + 1)  # includes the plain server; a replica has less to do than its primary
    workers = 1.5 * min(keyway.workers, 3 * keyway.shards)  # includes their clients
    return max(SETUP_SLOWDOWN, math.ceil((nodes + workers) / real_cores))


def observe(loads, slowdown, seconds):
    """Returns each system's Counters for this many emulated seconds, and for at least as many requests as it has clients."""
    for system in loads:
        system.machine.set_slowdown(slowdown)
    before = {system: system.counters(load) for system, load in loads.items()}
    time.sleep(seconds * slowdown)
    for system, load in loads.items():
        load.wait_completed(before[system].requests + load.clients)
    return [system.counters(load).since(before[system]) for system, load in loads.items()]


def is_starved(spent):
    return any(counters.is_starved for counters in spent)


def warm_up_and_observe(loads, slowdown, seconds):
    """Starts over with slower clocks, which need less real CPU time, if the host cannot keep up."""
    for extra in EXTRA_SLOWDOWNS:
        warm_up = observe(loads, slowdown * extra, WARM_UP_SHARE * seconds)
        if is_starved(warm_up) and extra != EXTRA_SLOWDOWNS[-1]:
            continue
        spent = observe(loads, slowdown * extra, seconds)
        if not is_starved(spent):
            break
    return spent


def run_side_by_side(workloads, slowdown, seconds):
    """Runs each system's workload at the same time, because the host's speed drifts. Keyway comes first. Returns their Counters."""
    for system, workload in workloads.items():
        system.machine.set_slowdown(1 if isinstance(system, Plain) else SETUP_SLOWDOWN)
        system.prepare(workload)
    loads = {}
    for system, workload in workloads.items():
        loads[system] = Load(system, workload, slowdown)
        loads[system].wait_completed(workload.clients if workload.is_bullmq else 1)
        system.machine.set_slowdown(slowdown)
    for system, load in loads.items():
        load.wait_completed(load.clients)
    spent = warm_up_and_observe(loads, slowdown, seconds)

    for system, load in loads.items():
        load.stop()
        system.machine.set_slowdown(SETUP_SLOWDOWN)
    for system, load in loads.items():
        load.finish()
        system.park()
    return spent


def sample(keyway, plain, workload, options):
    workloads = {keyway: workload, plain: workload._replace(clients=workload.clients // PLAIN_CLIENT_DIVISOR)}
    ours, theirs = run_side_by_side(workloads, slowdown_for(keyway, options.cores), options.seconds * workload.duration)
    rate = ours.requests / ours.seconds
    plain_rate = 1 / theirs.cpu_per_request("primary")  # at its CPU limit, so a busy host cannot flatter Keyway by starving it
    return {
        "rate": round(rate),
        "plain_rate": round(plain_rate),
        "capacity": round(rate / plain_rate, 3),
        "cpu": round(ours.cpu_per_request() / theirs.cpu_per_request(), 3),
        "steps": round(ours.steps / ours.requests, 3),
        "busiest": ours.busiest[0],
        "utilization": round(ours.utilization, 2),
        "queued": round(max(ours.queued_share, theirs.queued_share), 2),
        "starved": is_starved([ours, theirs]),
        "host_load": round(os.getloadavg()[0], 1),
    }


def measure_shards(shards, builds, options):
    """Yields the cell of each workload. The builds take turns in every round."""
    plain = Plain(options.users)
    systems = [Keyway(name, bin_dir, shards, options) for name, bin_dir in builds.items()]
    # BullMQ runs last, because its learned families add to the cost of every other command.
    for name in sorted(options.only, key=lambda name: WORKLOADS[name].is_bullmq):
        samples = {build: [] for build in builds}
        for keyway in systems * options.rounds:
            result = sample(keyway, plain, WORKLOADS[name], options)
            samples[keyway.name].append(result)
            log("%s, %s, %s: %s" % (name, report.plural(shards, "shard"), keyway.name, " ".join("%s=%s" % pair for pair in result.items())))
        yield {"workload": name, "shards": shards, "workers": options.workers, "samples": samples}


def is_optimized():
    """An empty build type means Release."""
    cache = Path(harness.bin_path("../CMakeCache.txt"))
    return cache.exists() and bool(re.search(r"(?m)^CMAKE_BUILD_TYPE:\w+=(Release)?$", cache.read_text()))


def run_emulated(options):
    builds = {report.CURRENT: harness.bin_path("")}
    if options.baseline:
        builds[report.BASELINE] = baseline.build(baseline.PREVIOUS_COMMIT, ("keyway-proxy", "keyway-meta", "keyway-module"))
    facts = {**measure.host_info(ignored=["docs", "README.md", report.RESULTS]), "version": measure.keyway_version(), "optimized": is_optimized()}
    cells = []
    for shards in options.shards:
        with process_scope():
            for cell in measure_shards(shards, builds, options):
                cell["facts"] = facts
                cells.append(cell)
                if options.save:
                    report.save(cell, options.save)
    print(report.details(cells) + report.goal_table(cells))
    for cell in cells:
        if any(map(report.is_starved, cell["samples"].values())):
            log("The host was too busy for `--only %(workload)s --shards %(shards)d`, so its capacity is unreliable. Repeat it with fewer --cores." % cell)


# ---- Real hosts


def remote_rate(system, workload, options):
    system.prepare(workload)
    share = workload._replace(clients=math.ceil(workload.clients / options.generators))
    loads = [Load(system, share) for _ in range(options.generators)]
    for load in loads:
        load.wait_completed(share.clients)
    time.sleep(WARM_UP_SHARE * options.seconds)
    began, before = time.monotonic(), [load.completed() for load in loads]
    time.sleep(options.seconds)
    for load, completed in zip(loads, before):
        load.wait_completed(completed + share.clients)
    rate = (sum(load.completed() for load in loads) - sum(before)) / (time.monotonic() - began)
    for load in loads:
        load.stop()
    results = [load.finish() for load in loads]
    if any(result["cpu_seconds"] > SATURATED * result["seconds"] for result in results):
        log("A load generator was saturated, so the rate of %s is too low. Use a client host with more cores." % loads[0].name)
    return rate


def run_remote(options):
    systems = [
        Remote(options.proxies, os.environ.get("KEYWAY_REQUIREPASS"), options.users),
        Remote(options.server, os.environ.get("KEYWAY_SERVER_PASSWORD"), options.users),
    ]
    rows = []
    for system in systems:
        system.check_memory()
        log("The test keys on %s start with '%s'." % (system.name, system.prefix))
        harness.add_cleanup(system.delete_test_data)
    # This scope closes before those cleanups run, even after Ctrl-C, so no generator is still writing by then.
    with process_scope():
        for workload in map(WORKLOADS.get, options.only):
            if workload.is_bullmq:
                log("Skipping BullMQ, because its learned families would stay in your cluster.")
                continue
            if workload.opts_out:
                log("Skipping '%s', because it would change your settings." % workload.title)
                continue
            log("Measuring '%s'..." % workload.title)
            rounds = [[remote_rate(system, workload, options) for system in systems] for _ in range(options.rounds)]
            ours, theirs = map(statistics.median, zip(*rounds))
            rows.append([workload.title, f"{ours:,.0f}", f"{theirs:,.0f}", f"{ours / theirs:.2f}"])
    print(report.table(["Workload", "Keyway, requests per second", "Plain server", "Capacity"], rows))


# ---- Options


def workload_names(text):
    names = [name for word in text.split(",") for name in GROUPS.get(word, [word])]
    if unknown := [name for name in names if name not in WORKLOADS]:
        raise argparse.ArgumentTypeError("Unknown workload '%s'. Choose from: %s" % (unknown[0], ", ".join([*GROUPS, *WORKLOADS])))
    return list(dict.fromkeys(names))


def count(text):
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def counts(text):
    return [count(word) for word in text.split(",")]


def addresses(text):
    if not all(re.fullmatch(r"[\w.-]+:\d+", word) for word in text.split(",")):
        raise argparse.ArgumentTypeError("Expected HOST:PORT, but got '%s'." % text)
    return text


def parse(args):
    parser = argparse.ArgumentParser("./dev bench capacity", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--only", metavar="NAME,...", type=workload_names, default="main",
        help="Run these workloads or groups: main (%s), variants (%s), or all (default: main)" % (", ".join(MAIN), ", ".join(VARIANTS)))
    add("--rounds", metavar="N", type=count, default=3, help="Report the median of this many runs (default: 3)")
    add("--seconds", type=float, help="Measure each run for this many seconds (default: 5 on real hosts, or 0.12 emulated ones, "
        "which slow workloads multiply)")
    add("--users", metavar="N", type=count, default=100000, help="Spread the requests over this many users' keys (default: 100000)")

    add = parser.add_argument_group("emulated cores").add_argument
    add("--shards", metavar="N,...", type=counts, default=report.SHARDS, help="Measure these cluster sizes (default: 1,3,6,12)")
    add("--workers", metavar="N", type=count, default=report.WORKERS, help="Run this many workers, in two proxies if N is even (default: 8)")
    add("--cores", type=float, default=1, help="Use about this many real cores. Lower it on a busy host (default: 1)")
    add("--baseline", action="store_true", help="Also measure Keyway 0.2.0")
    add("--save", metavar="FILE", nargs="?", type=Path, const=report.RESULTS,
        help="Replace the measured cells in this file, and keep the others (default: bench/capacity_results.json)")
    add("--write-docs", action="store_true", help="Regenerate the chart and the tables from bench/capacity_results.json, without measuring")

    add = parser.add_argument_group("real hosts").add_argument
    add("--proxies", metavar="HOST:PORT,...", type=addresses, help="Measure the cluster behind these Keyway proxies")
    add("--server", metavar="HOST:PORT", type=addresses, help="Compare it with this plain server")
    add("--generators", metavar="N", type=count, default=min(os.cpu_count(), 10),
        help="Divide the clients among this many processes (default: one per core, up to 10)")

    options = parser.parse_args(args)
    if bool(options.proxies) != bool(options.server):
        parser.error("Pass both --proxies and --server, or neither.")
    if options.proxies and (options.baseline or options.save):
        parser.error("--baseline and --save require emulated cores.")
    if options.write_docs and len(args) > 1:
        parser.error("--write-docs takes no other options. Measure with --save first.")
    options.seconds = options.seconds or (5 if options.proxies else 0.12)
    return options


def main(args):
    options = parse(args)
    if options.write_docs:
        for path, text in report.published_files().items():
            path.write_text(text, encoding="utf-8")
            print(path)
        return
    preflight.end()
    if options.proxies:
        run_remote(options)
    else:
        run_emulated(options)
