"""`./dev bench failover`: measures a shard's write downtime when its primary is killed, frozen or failed over on
purpose, and the effect on the other shards. Runs alternate between Keyway and stock Redis Cluster.
"""

import argparse
import os
import sys
import time

import failover_stats
import failover_table
import failover_targets
import failover_timeline
import harness
import measure
import preflight
import session
from failover_load import INTERVAL_S, Load

DESCRIPTION = """Compare the failover time of Keyway and Redis Cluster under a steady write load. Prints a Markdown table with
the goals and saves every sample as JSON."""
JSON = os.path.join(harness.REPO, "build", "bench-failover.json")
CONNECTIONS = 4  # per shard
QUIET_S = 1.0  # baseline period before the fault
AFTER_S = 1.0  # minimum period after the fault, to catch a failover that is immediately reverted
RECOVERY_TIMEOUT_S = 60


def parse(args):
    parser = argparse.ArgumentParser("./dev bench failover", description=DESCRIPTION)
    parser.add_argument("--runs", type=positive, default=5, help="Run each fault this many times on Keyway (default: %(default)s)")
    parser.add_argument("--peer-runs", type=int, default=3, help="Run each fault this many times on the other targets (default: %(default)s)")
    parser.add_argument("--slow-runs", type=int, default=1,
                        help="Run each fault this many times with Redis's default node timeout, about 20s each; 0 skips it (default: %(default)s)")
    parser.add_argument("--faults", metavar="NAME,...", default="kill,freeze,planned",
                        help="Inject these faults: %s (default: %%(default)s)" % ", ".join(fault.name for fault in failover_targets.FAULTS))
    parser.add_argument("--targets", metavar="NAME,...", default=",".join(failover_targets.TARGETS), help="Measure these targets (default: %(default)s)")
    parser.add_argument("--before", metavar="DIR", help="Also measure the older build in this directory, as target `before`")
    parser.add_argument("--gigabytes", type=float, default=4, help="Load this many GB into the primary for the `big` fault (default: %(default)s)")
    parser.add_argument("--logs", action="store_true", help="Print a merged log timeline for each fault")
    parser.add_argument("--json", default=JSON, help="Save the samples to this file (default: %(default)s)")
    return parser.parse_args(args)


def positive(text):
    value = int(text)
    if value < 1:
        raise ValueError
    return value


def selected_targets(options):
    wanted = [name for name in options.targets.split(",") if name]
    unknown = set(wanted) - set(failover_targets.TARGETS)
    if unknown or not wanted:
        raise SystemExit("bench: Unknown target '%s'. Choose from: %s" % (", ".join(sorted(unknown)), ", ".join(failover_targets.TARGETS)))
    failover_targets.Before.directory = options.before
    if options.logs:
        failover_targets.Keyway.loglevel = "verbose"
    absent = {failover_targets.Before: not options.before, failover_targets.Redis15: not options.slow_runs}
    return [target for name, target in failover_targets.TARGETS.items() if name in wanted and not absent.get(target)]


def selected_faults(options):
    faults = session.selected_rows(failover_targets.FAULTS, options.faults)
    for fault in faults:
        fault.title = fault.title.format(options.gigabytes)
    if any(fault.prepare for fault in faults) and available_gigabytes() < 1.5 * options.gigabytes:
        raise SystemExit("bench: Not enough free memory (%g GB) for --gigabytes %g." % (available_gigabytes(), options.gigabytes))
    return faults


def available_gigabytes():
    with open("/proc/meminfo") as f:
        return next(int(line.split()[1]) for line in f if line.startswith("MemAvailable:")) / (1 << 20)


class Run(session.Session):
    """A session that starts each target on first use and stops all of them at the end."""

    def __init__(self, options, classes):
        super().__init__("failover", options, classes)
        self._running = {}
        for kind in classes:
            self.record["targets"][kind.name] = {"version": kind.version(), "note": kind.note}
        self._stack.callback(self._stop_all)

    def _stop_all(self):
        for kind in list(self._running):
            self.stop(kind)

    def running(self, kind):
        if kind not in self._running:
            self._running[kind] = kind()
        return self._running[kind]

    def stop(self, kind):
        if kind in self._running:
            self._running.pop(kind).close()


def inject(load, target, fault, shard, primary):
    """Injects a fault and waits for writes to recover. Returns the monotonic start times of the baseline and the fault.
    """
    all_shards = range(failover_targets.SHARDS)
    began = time.monotonic()
    harness.wait_until(lambda: load.served_since(began, all_shards), 20, "steady writes")
    steady = time.monotonic()
    time.sleep(QUIET_S)
    fault_at = time.monotonic()
    fault.inject(target, primary)
    harness.wait_until(lambda: time.monotonic() > fault_at + AFTER_S and load.served_since(fault_at, all_shards), RECOVERY_TIMEOUT_S,
                       "writes to shard %d after `%s`" % (shard, fault.name))
    return steady, fault_at


def summarize(load, shard, steady, fault_at):
    """Returns the write downtime of the failed shard and the latency of the other shards."""
    reply_times = [replied for writer in load.writers if writer.shard == shard for _, replied in writer.times]
    others = [time for writer in load.writers if writer.shard != shard for time in writer.times]
    quiet = failover_stats.spread([time for time in others if steady < time[0] and time[1] <= fault_at], INTERVAL_S)
    during = failover_stats.spread([time for time in others if time[1] > fault_at], INTERVAL_S)
    return {"gap_ms": round(failover_stats.longest_gap(reply_times, fault_at) * failover_stats.MS, 1),
            "quiet_p99_ms": quiet["p99_ms"], "quiet_max_ms": quiet["max_ms"],
            "others_p99_ms": during["p99_ms"], "others_max_ms": during["max_ms"]}


def count_lost(load, target):
    """Reads each list from its current primary, counts lost and duplicated writes, and deletes the list."""
    lost = twice = 0
    for shard in range(failover_targets.SHARDS):
        with target.cluster.primary_of(shard).client() as client:
            for writer in load.writers:
                if writer.shard == shard:
                    stored = [int(element) for element in client.ok("LRANGE", writer.key, 0, -1)]
                    found = failover_stats.missing(writer.acknowledged, stored)
                    lost, twice = lost + found[0], twice + found[1]
                    client.ok("DEL", writer.key)
    errors = dict(load.errors, **({"written twice": twice} if twice else {}))
    return {"acknowledged": sum(len(writer.acknowledged) for writer in load.writers), "lost": lost, "errors": errors}


def take_sample(run, fault, kind):
    target = run.running(kind)
    if fault.warmed_up and not target.warmed_up():
        run.stop(kind)
        target = run.running(kind)
    shard = target.next_shard()
    primary = target.cluster.primary_of(shard)
    if fault.prepare:
        fault.prepare(primary, run.options.gigabytes)
        assert target.cluster.primary_of(shard) is primary, "the primary was replaced while it was filled"
    target.prepare_fault()
    nodes = {node: node.proc.pid for node in target.cluster.nodes}
    keys = [[target.cluster.key(number, "w%d" % i, i) for i in range(CONNECTIONS)] for number in range(failover_targets.SHARDS)]
    with measure.ExternalLoad([os.getpid()] + target.pids() + list(nodes.values())) as others:
        load = Load(target.route(), keys)
        try:
            steady, fault_at = inject(load, target, fault, shard, primary)
        finally:
            load.finish()
        # The CPU time of a process that has exited is included in RUSAGE_CHILDREN.
        others.pids = [pid for pid in others.pids if primary.alive() or pid != nodes[primary]]
    if run.options.logs:
        print("\n".join(failover_timeline.lines(target.logs(), time.time() - (time.monotonic() - fault_at))), file=sys.stderr)
    target.heal()
    return {"shard": shard, **summarize(load, shard, steady, fault_at), **count_lost(load, target), "others_share": round(others.share, 3)}


def show(fault, kind, sample):
    text = sample.get("refused") or "%(gap_ms).0f ms write downtime, %(lost)d of %(acknowledged)d lost, errors: %(errors)s, " \
        "p99 of other shards %(quiet_p99_ms).2f, then %(others_p99_ms).2f ms" % sample
    print("    %-8s %-10s %s" % (fault.name, kind.name, text), file=sys.stderr)


def should_run(run, fault, kind, number):
    runs = {failover_targets.Keyway: run.options.runs, failover_targets.Redis15: run.options.slow_runs}
    return fault.name not in kind.unsupported_faults and number < runs.get(kind, run.options.peer_runs)


def run_round(run, faults, number):
    for fault in faults:
        kinds = [kind for kind in run.kinds if should_run(run, fault, kind, number)]
        # Rotate the order, so that no target always runs first.
        first = number % len(kinds) if kinds else 0
        for kind in kinds[first:] + kinds[:first]:
            sample = session.attempt(take_sample, run, fault, kind)
            run.add(fault.name, kind.name, sample)
            show(fault, kind, sample)
            if "refused" in sample:
                run.stop(kind)  # its state is unknown, so the next fault gets a new one
    run.end_round()


def main(args):
    options = parse(args)
    faults, targets = selected_faults(options), selected_targets(options)
    preflight.end()
    with Run(options, targets) as run:
        run.describe_rows(faults)
        for number in range(options.runs):
            print("run %d of %d" % (number + 1, options.runs), file=sys.stderr)
            run_round(run, faults, number)
        print(failover_table.render(run.record))
