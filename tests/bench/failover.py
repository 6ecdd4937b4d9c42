"""
`./dev bench failover`: how long a shard takes no writes when its primary is killed, frozen or replaced as planned, and what
becomes of the other shards meanwhile. Keyway and stock Redis Cluster take turns, run after run.
"""

import argparse
import os
import sys
import time

import failover_judge
import failover_table
import failover_targets
import failover_timeline
import harness
import measure
import session
from failover_load import INTERVAL_S, Load

DESCRIPTION = """Compare the failover time of Keyway and Redis Cluster under a steady write load. Prints a Markdown table with
the goals and saves every sample as JSON."""
JSON = os.path.join(harness.REPO, "build", "bench-failover.json")
CONNECTIONS = 4  # for each shard
QUIET_S = 1.0  # before the fault, to compare with
AFTER_S = 1.0  # from the fault on, at least: what is undone at once shows
GIVE_UP_S = 60


def parse(words):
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
    return parser.parse_args(words)


def positive(text):
    value = int(text)
    if value < 1:
        raise ValueError
    return value


def chosen_targets(options):
    wanted = [name for name in options.targets.split(",") if name]
    unknown = set(wanted) - set(failover_targets.TARGETS)
    if unknown or not wanted:
        raise SystemExit("bench: Unknown target '%s'. Choose from: %s" % (", ".join(sorted(unknown)), ", ".join(failover_targets.TARGETS)))
    failover_targets.Before.folder = options.before
    if options.logs:
        failover_targets.Keyway.loglevel = "verbose"
    absent = {failover_targets.Before: not options.before, failover_targets.Redis15: not options.slow_runs}
    return [target for name, target in failover_targets.TARGETS.items() if name in wanted and not absent.get(target)]


def chosen_faults(options):
    faults = session.chosen_rows(failover_targets.FAULTS, options.faults)
    for fault in faults:
        fault.title = fault.title.format(options.gigabytes)
    if any(fault.prepare for fault in faults) and available_gigabytes() < 1.5 * options.gigabytes:
        raise SystemExit("bench: Not enough free memory (%g GB) for --gigabytes %g." % (available_gigabytes(), options.gigabytes))
    return faults


def available_gigabytes():
    with open("/proc/meminfo") as f:
        return next(int(line.split()[1]) for line in f if line.startswith("MemAvailable:")) / (1 << 20)


class Run(session.Session):
    """The targets, started when first asked for; ended with the session."""

    def __init__(self, options, classes):
        super().__init__("failover", options, classes)
        self._running = {}
        for kind in classes:
            self.record["targets"][kind.name] = {"version": kind.version(), "note": kind.note}
        self._stack.callback(self._end_all)

    def _end_all(self):
        for kind in list(self._running):
            self.end(kind)

    def running(self, kind):
        if kind not in self._running:
            self._running[kind] = kind()
        return self._running[kind]

    def end(self, kind):
        if kind in self._running:
            self._running.pop(kind).close()


def strike(load, target, fault, shard, primary):
    """Seconds on the clock: when the writes were steady, and when the fault came. Ends when all of them are steady again."""
    everywhere = range(failover_targets.SHARDS)
    began = time.monotonic()
    harness.wait_until(lambda: load.served_since(began, everywhere), 20, "steady writes")
    steady = time.monotonic()
    time.sleep(QUIET_S)
    hit = time.monotonic()
    fault.strike(target, primary)
    harness.wait_until(lambda: time.monotonic() > hit + AFTER_S and load.served_since(hit, everywhere), GIVE_UP_S,
                       "writes to shard %d after `%s`" % (shard, fault.name))
    return steady, hit


def figures(load, shard, steady, hit):
    """What the writers saw."""
    struck = [answered for writer in load.writers if writer.shard == shard for _, answered in writer.times]
    others = [time for writer in load.writers if writer.shard != shard for time in writer.times]
    quiet = failover_judge.spread([time for time in others if steady < time[0] and time[1] <= hit], INTERVAL_S)
    during = failover_judge.spread([time for time in others if time[1] > hit], INTERVAL_S)
    return {"gap_ms": round(failover_judge.longest_gap(struck, hit) * failover_judge.MS, 1),
            "quiet_p99_ms": quiet["p99_ms"], "quiet_max_ms": quiet["max_ms"],
            "others_p99_ms": during["p99_ms"], "others_max_ms": during["max_ms"]}


def count_lost(load, target):
    """Reads every list where it is now, and removes it."""
    lost = twice = 0
    for shard in range(failover_targets.SHARDS):
        with target.cluster.primary_of(shard).client() as client:
            for writer in load.writers:
                if writer.shard == shard:
                    there = [int(element) for element in client.ok("LRANGE", writer.key, 0, -1)]
                    found = failover_judge.missing(writer.acknowledged, there)
                    lost, twice = lost + found[0], twice + found[1]
                    client.ok("DEL", writer.key)
    errors = dict(load.errors, **({"written twice": twice} if twice else {}))
    return {"acknowledged": sum(len(writer.acknowledged) for writer in load.writers), "lost": lost, "errors": errors}


def one_sample(run, fault, kind):
    target = run.running(kind)
    if fault.rested and not target.rested():
        run.end(kind)
        target = run.running(kind)
    shard = target.next_shard()
    primary = target.cluster.primary_of(shard)
    if fault.prepare:
        fault.prepare(primary, run.options.gigabytes)
        assert target.cluster.primary_of(shard) is primary, "the primary was replaced while it was filled"
    target.get_ready()
    nodes = {node: node.proc.pid for node in target.cluster.nodes}
    keys = [[target.cluster.key(number, "w%d" % i, i) for i in range(CONNECTIONS)] for number in range(failover_targets.SHARDS)]
    with measure.Others([os.getpid()] + target.pids() + list(nodes.values())) as others:
        load = Load(target.route(), keys)
        try:
            steady, hit = strike(load, target, fault, shard, primary)
        finally:
            load.finish()
        # The time of a process that has ended is among that of ended children.
        others.pids = [pid for pid in others.pids if primary.alive() or pid != nodes[primary]]
    if run.options.logs:
        print("\n".join(failover_timeline.lines(target.logs(), time.time() - (time.monotonic() - hit))), file=sys.stderr)
    target.heal()
    return {"shard": shard, **figures(load, shard, steady, hit), **count_lost(load, target), "others_share": round(others.share, 3)}


def show(fault, kind, sample):
    text = sample.get("refused") or "%(gap_ms).0f ms write downtime, %(lost)d of %(acknowledged)d lost, errors: %(errors)s, " \
        "p99 of other shards %(quiet_p99_ms).2f, then %(others_p99_ms).2f ms" % sample
    print("    %-8s %-10s %s" % (fault.name, kind.name, text), file=sys.stderr)


def takes_part(run, fault, kind, number):
    runs = {failover_targets.Keyway: run.options.runs, failover_targets.Redis15: run.options.slow_runs}
    return fault.name not in kind.without and number < runs.get(kind, run.options.peer_runs)


def one_round(run, faults, number):
    for fault in faults:
        kinds = [kind for kind in run.kinds if takes_part(run, fault, kind, number)]
        # Nobody is always first.
        turn = number % len(kinds) if kinds else 0
        for kind in kinds[turn:] + kinds[:turn]:
            sample = session.attempt(one_sample, run, fault, kind)
            run.add(fault.name, kind.name, sample)
            show(fault, kind, sample)
            if "refused" in sample:
                run.end(kind)  # whatever state it is in, the next fault meets a fresh one
    run.end_round()


def main(words):
    options = parse(words)
    faults = chosen_faults(options)
    with Run(options, chosen_targets(options)) as run:
        run.describe_rows(faults)
        for number in range(options.runs):
            print("run %d of %d" % (number + 1, options.runs), file=sys.stderr)
            one_round(run, faults, number)
        print(failover_table.render(run.record))
