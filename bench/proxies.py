"""`./dev bench proxies`: compares direct Redis Cluster access, Keyway and other proxies.

The targets alternate within each workload, so that noise on the host affects all of them.
"""

import contextlib
import sys

import baseline
import generator
import measure
import preflight
import session
import table
import targets
import workloads

DESCRIPTION = """Compare Keyway with direct Redis Cluster access, nutcracker, HAProxy and other proxies on this host.
Prints Markdown tables and saves every sample as JSON."""


def parse(args):
    parser = session.parser("proxies", DESCRIPTION, 5, "bench.json")
    parser.add_argument("--seconds", type=float, help="Run each measurement for this many seconds (default: 1.5, or 0.2 with --quick)")
    parser.add_argument("--connections", type=int, help="Measure memory with this many idle connections (default: 10000, or 500 with --quick)")
    parser.add_argument("--baseline", action="store_true", help="Also build and measure Keyway 0.2.0, as the target 0.2.0")
    parser.add_argument("--list", action="store_true", help="List the workloads and exit")
    options = parser.parse_args(args)
    options.seconds = options.seconds or (0.2 if options.quick else 1.5)
    options.connections = options.connections or (500 if options.quick else 10000)
    return options


def applies_to(row, kind):
    """Returns whether a workload applies to this kind of target."""
    if kind is targets.FLOOR:
        return row.floor is not None
    if row.is_idle:
        return kind is not targets.DIRECT
    return row.workers is None or kind.supports_workers


def idle_sample(run, row, kind):
    """Measures memory per idle connection. Uses a new process, because reused memory would hide the growth."""
    count = min(run.options.connections, (run.descriptors - 500) // kind.descriptors)
    with run.fresh(kind, run.options.workers) as target:
        # Warm up, so that backend connections, pools and tables are already allocated.
        generator.run(target.load_args(), ["--workload", "get", "--requests", 1000, "--keys", 1000])
        before = measure.anonymous_bytes(target.pids[0])
        with generator.BurstConnections(target.port_args(), count) if row.is_burst else SequentialConnections(target, count):
            grown = measure.anonymous_bytes(target.pids[0]) - before
    return {"connections": count, "grown_bytes": grown, "idle_bytes": grown / count}


class SequentialConnections:
    """Opens connections one at a time, and sends one request on each."""

    def __init__(self, target, count):
        self.target, self.count = target, count

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            for _ in range(self.count):
                stack.enter_context(self.target.client()).ok("GET", "nothing")
            self.stack = stack.pop_all()

    def __exit__(self, *_):
        self.stack.close()


def take_sample(run, row, kind, round_number):
    if row.is_idle:
        return idle_sample(run, row, kind)
    target = run.target(kind, row.workers, row.floor if kind is targets.FLOOR else None)
    session.fill_for(target, row.fill)
    if row.changes:
        target.backend.holds = None
    if row.is_script:
        session.load_scripts(target)
    seconds = run.options.seconds * row.seconds
    sample = session.load_sample(target, row.load + ["--seconds", seconds, "--seed", round_number + 1], seconds)
    if row.fill and sample["nils"]:
        raise generator.LoadFailed("%d of %d keys were missing" % (sample["nils"], sample["requests"]))
    return session.deliveries(sample, row.subscribers) if row.subscribers else sample


def run_round(run, rows, round_number):
    for row in rows:
        kinds = [kind for kind in run.kinds if applies_to(row, kind)]
        # Rotate the order, so that no target always runs last, or first on newly written data.
        first = round_number % len(kinds) if kinds else 0
        for kind in kinds[first:] + kinds[:first]:
            sample = session.attempt(take_sample, run, row, kind, round_number)
            run.add(row.name, kind.name, sample)
            session.show(row, kind, sample)
    run.end_round()


def main(args):
    options = parse(args)
    rows = session.selected_rows(workloads.table(10000 if options.quick else 100000, options.connections), options.only)
    if options.list:
        for row in rows:
            print("%-12s %s" % (row.name, row.title))
        return
    previous = targets.Kind("0.2.0", "Keyway 0.2.0 in proxy-only mode", "{previous}" + targets.KEYWAY + " --cluster-nodes {nodes}")
    kinds = session.selected_kinds(options, targets.BUILTIN + [previous] * options.baseline)
    preflight.end()
    if options.baseline:
        previous.command = previous.command.replace("{previous}", baseline.build(baseline.PREVIOUS_COMMIT, ["keyway-proxy"]))
    with session.Session("proxies", options, kinds) as run:
        for kind in run.kinds:
            if kind is not targets.FLOOR:  # FLOOR starts later, because its reply size depends on the workload
                run.target(kind)
        run.describe_rows(rows)
        for round_number in range(options.rounds):
            print("round %d of %d" % (round_number + 1, options.rounds), file=sys.stderr)
            run_round(run, rows, round_number)
        print(table.render(run.record))
