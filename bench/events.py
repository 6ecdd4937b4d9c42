"""`./dev bench events`: runs ordinary events on Keyway and on plain Redis Cluster, and compares what clients notice.

Each side of each event runs on a new cluster, in a child process that prints its results as JSON.
"""

import argparse
import json
import os
import pathlib
import signal
import subprocess
import sys
import textwrap
import time

import events_busy
import events_pairs
import events_sides
import harness
import preflight
from events_host import Unavailable
from events_list import EVENTS

DESCRIPTION = """Run ordinary events and pairs of faults on Keyway and on plain Redis Cluster, and print a Markdown table. Exits with 1
if Keyway has more errors, breaks its guarantee, waits too long for a replica, or needs an operator where Redis Cluster does not.
Some events need root. To use a build that you already have, set KEYWAY_BIN_DIR. To keep the logs, set KEYWAY_KEEP=1."""
PAGE = pathlib.Path(harness.REPO, "docs", "reference", "benchmark-results.md")
BEGIN, END = "<!-- Written by ./dev bench events --write-docs -->\n", "<!-- End of the events -->\n"
BUSY_BEGIN, BUSY_END = "<!-- Written by ./dev bench events --busy --write-docs -->\n", "<!-- End of the busy primaries -->\n"
COLUMNS = ("Event", "Longest stall, s", "Errors", "Lost writes", "Needs an operator", "Failovers", "Full syncs", "Cross-slot: stall, errors, lost")

# The only reasons for which a shard may stay down where Redis Cluster serves (docs/concepts/consistency.md). Each
# function counts the evidence in the result of a forced failover to the only surviving copy.
GUARANTEES = {
    "no acknowledged write is lost": lambda result: result["lost"] + result["cross_slot"]["lost"],
    "no transaction is torn": lambda result: result["cross_slot"]["torn"],
}


def find(name):
    return EVENTS.get(name) or events_pairs.find(name)


def parse(args):
    epilog = "events:\n" + "\n".join("  %-24s %s" % (name, title(name, 2)) for name in EVENTS)
    epilog += "\n\npairs:\n  ROLE-FAULT+SECONDS+ROLE-FAULT[+MIGRATION], such as primary-restart+1.2+replica-lost-host"
    for part, choices in (("ROLE", events_pairs.ROLES), ("FAULT", events_pairs.FAULTS), ("MIGRATION", events_pairs.MIGRATIONS)):
        epilog += "\n  %-24s %s" % (part, ", ".join(choices))
    parser = argparse.ArgumentParser("./dev bench events", description=DESCRIPTION, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("events", nargs="*", metavar="EVENT", help="Run only these events or pairs")
    parser.add_argument("--pairs", type=int, default=40, help="Generate this many pairs (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=1, help="Generate the pairs from this seed (default: %(default)s)")
    parser.add_argument("--only-pairs", action="store_true", help="Run only the generated pairs")
    parser.add_argument("--busy", nargs="*", choices=list(events_busy.WORKLOADS), metavar="WORKLOAD",
                        help="Only lose primaries under 50 busy clients. Choose from %(choices)s (default: all)")  # fmt: skip
    parser.add_argument("--faults", type=int, default=30, help="Cause this many faults for each busy workload (default: %(default)s)")
    parser.add_argument("--only-keyway", action="store_true", help="Skip Redis Cluster, assume that it needs no operator, and do not compare errors")
    parser.add_argument("--list", action="store_true", help="Print the names instead of running them")
    parser.add_argument("--gigabytes", type=float, default=2, help="Fork and copy this many GB, and scale the other large events (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=4, help="Run this many clusters at a time, unless an event is CPU-bound (default: %(default)s)")
    parser.add_argument("--write-docs", action="store_true", help="Also write the table into docs/reference/benchmark-results.md")
    parser.add_argument("--side", choices=events_sides.SIDES, help=argparse.SUPPRESS)
    parser.add_argument("--busy-side", help=argparse.SUPPRESS)
    options = parser.parse_args(args)
    if options.busy is not None and (options.events or options.only_pairs or options.list):
        parser.error("--busy cannot be combined with other events, or with --list.")
    for name in options.events:
        if not find(name):
            parser.error("Unknown event or impossible pair '%s'. Pass --help for the choices." % name)
    if options.write_docs and (options.events or options.busy or options.only_pairs or options.only_keyway):
        parser.error("--write-docs requires a run of all events on both sides.")
    if not 0 <= options.pairs <= 1000:
        parser.error("--pairs must be between 0 and 1000.")
    if options.jobs < 1 or options.faults < 1 or options.gigabytes <= 0:
        parser.error("--jobs, --faults and --gigabytes must be positive.")
    return options


def title(name, gigabytes):
    return find(name).title.format(gigabytes=gigabytes, members=3 * gigabytes, burst=8 * int(32 * gigabytes))


def run_side(event, side_name, gigabytes):
    operator = None
    try:
        side = events_sides.SIDES[side_name](gigabytes if event.alone else 0, event.disk)
        event.run(side)
        side.settle()
    except events_sides.NeedsOperator as e:
        operator = str(e)
    except Unavailable as e:
        return {"skipped": str(e)}
    logs = [side.cluster.dir] + ([side.meta.dir, side.proxy.dir] if side.meta else [])
    return {**side.finish(operator), **({"logs": logs} if harness.processes.keep_files() else {})}


def run_all(names, options):
    """Returns the results by event and side. A side that fails to run has the result None."""
    results, running = {name: {} for name in names}, {}
    harness.add_cleanup(lambda: [harness.stop_process(child, signal.SIGTERM) for child in running])

    def wait_for_fewer_than(limit):
        while len(running) >= limit:
            time.sleep(0.05)
            for child in [child for child in running if child.poll() is not None]:
                name, side, began = running.pop(child)
                output = child.communicate()[0].decode().strip()
                results[name][side] = json.loads(output) if child.returncode == 0 else None
                print("%s on %s (%d s): %s" % (name, side, time.monotonic() - began, output or "failed to run"), file=sys.stderr)

    for name in sorted(names, key=lambda name: find(name).alone):
        for side in ["keyway"] if options.only_keyway or find(name).keyway_only else events_sides.SIDES:
            wait_for_fewer_than(1 if find(name).alone else options.jobs)
            argv = [sys.executable, os.path.join(os.path.dirname(__file__), "run"), "events", name, "--side", side, "--gigabytes", str(options.gigabytes)]
            running[harness.spawn(argv, subprocess.PIPE, None)] = name, side, time.monotonic()
    wait_for_fewer_than(1)
    return results


def skip_reason(sides):
    return next((result["skipped"] for result in sides.values() if result and "skipped" in result), None)


def error_count(result):
    return sum(result["errors"].values())


def is_audited(result):
    return result["lost"] is not None and result["cross_slot"]["lost"] is not None


def broken_guarantees(result):
    """Returns the guarantees that Keyway's data does not meet, with the evidence."""
    counts = {text: count(result) for text, count in GUARANTEES.items()} if is_audited(result) else {}
    return ", and that ".join("%s (%d affected)" % (text, count) for text, count in counts.items() if count)


def must_stay_down(name, result):
    return find(name).may_stay_down and result["forced"] and bool(broken_guarantees(result))


def violation(name, sides):
    """Returns how an event breaks the rule, or None."""
    if None in sides.values():
        return "it failed to run"
    if skip_reason(sides):
        return None
    keyway, redis = sides["keyway"], sides.get("redis", {"errors": {}, "operator": None})
    event = find(name)
    if keyway["operator"] and not redis["operator"] and not must_stay_down(name, keyway):
        return "only Keyway needs an operator (%s)" % keyway["operator"]
    if not keyway["operator"] and not is_audited(keyway):
        return "Keyway's keys cannot be read"
    if not keyway["forced"] and broken_guarantees(keyway):
        return "Keyway breaks the guarantee that %s" % broken_guarantees(keyway)
    if event.planned and (errors := error_count(keyway) + error_count(keyway["cross_slot"])):
        return "Keyway has errors in a planned event (%d)" % errors
    if event.max_stall_s and keyway["stall_s"] > event.max_stall_s:
        return "Keyway stalls for more than %g s" % event.max_stall_s
    compares_errors = event.compares_errors and ("redis" in sides or event.keyway_only)
    if compares_errors and error_count(keyway) > error_count(redis) + event.margin:
        return "Keyway has more errors (%d, compared with %d)" % (error_count(keyway), error_count(redis))
    return None


def figures(result):
    return ["%.2f" % result["stall_s"], str(error_count(result)), "?" if result["lost"] is None else str(result["lost"])]


def cells(result):
    if not result:
        return ["-"] * 6
    return figures(result) + ["yes" if result["operator"] else "no", str(result["failovers"]), str(result["full_syncs"])]


def combined(results: list[dict]) -> dict:
    """Returns one result with the longest stall of these, and the sum of each count."""
    lost = [result["lost"] for result in results]
    return {
        "stall_s": max(result["stall_s"] for result in results),
        "errors": {"all": sum(map(error_count, results))},
        "lost": None if None in lost else sum(lost),
    }


def pairs_row(pairs: list[dict]) -> list[str]:
    def side_cells(side: str) -> list[str]:
        results = [sides[side] for sides in pairs]
        operators = sum(bool(result["operator"]) for result in results)
        counts = [str(sum(result[name] for result in results)) for name in ("failovers", "full_syncs")]
        return [*figures(combined(results)), str(operators or "no"), *counts]

    label = "%d pairs of faults: the longest stall, and the sum of each count" % len(pairs)
    cross_slot = combined([sides["keyway"]["cross_slot"] for sides in pairs])
    return [label, *("%s / %s" % pair for pair in zip(side_cells("keyway"), side_cells("redis"))), ", ".join(figures(cross_slot))]


def render(results, gigabytes, folds_pairs=False):
    """With `folds_pairs`, the pairs that have run on both sides share one row."""
    rows, notes, folded = [COLUMNS, ["---"] + ["--:"] * (len(COLUMNS) - 1)], [], []
    for name, sides in results.items():
        label, skipped, broken = "%s (`%s`)" % (title(name, gigabytes), name), skip_reason(sides), violation(name, sides)
        if skipped or None in sides.values():
            rows.append([label, "skipped" if skipped else "failed"] + [""] * (len(COLUMNS) - 2))
        elif folds_pairs and name not in EVENTS and "redis" in sides:
            folded.append(sides)
        else:
            pairs = ["%s / %s" % pair for pair in zip(cells(sides["keyway"]), cells(sides.get("redis")))]
            rows.append([label, *pairs, ", ".join(figures(sides["keyway"]["cross_slot"]))])
        if broken:
            notes.append("- `%s` **breaks the rule:** %s." % (name, broken))
        elif skipped:
            notes.append("- `%s` was skipped: %s." % (name, skipped))
        elif must_stay_down(name, sides["keyway"]):
            notes.append("- `%s` must stay down. A forced failover broke the guarantee that %s." % (name, broken_guarantees(sides["keyway"])))
        elif find(name).margin:
            notes.append("- `%s` may have up to %d more errors on Keyway. %s" % (name, find(name).margin, find(name).why))
    if folded:
        rows.append(pairs_row(folded))
    heading = events_busy.provenance() + " Each cell shows Keyway / Redis Cluster."
    return "\n\n".join(filter(None, [heading, "\n".join("| %s |" % " | ".join(row) for row in rows), "\n".join(notes)])) + "\n"


def write_docs(table, begin=BEGIN, end=END):
    before, rest = PAGE.read_text().split(begin)
    PAGE.write_text(before + begin + "\n" + table + "\n" + rest[rest.index(end) :])


def run_busy(options):
    """Returns the targets that were missed."""
    table, missed = events_busy.run(options)
    print(table, end="", flush=True)
    if options.write_docs:
        write_docs(table, BUSY_BEGIN, BUSY_END)
    return missed


def main(args):
    options = parse(args)
    if options.side:
        return print(json.dumps(run_side(find(options.events[0]), options.side, options.gigabytes)))
    if options.busy_side:
        return events_busy.run_child(options)
    names = options.events or [*([] if options.only_pairs else EVENTS), *events_pairs.generate(options.seed, options.pairs)]
    if options.list:
        return print("\n".join(names))
    preflight.end()
    if options.busy is not None:
        if missed := run_busy(options):
            raise SystemExit("bench: %s" % " ".join(missed))
        return None
    results = run_all(names, options)
    table = render(results, options.gigabytes)
    print(table, end="", flush=True)
    for name, sides in results.items():
        if status := (sides["keyway"] or {}).get("status"):
            print("\n`keyway-cli status` after `%s`:\n\n%s" % (name, textwrap.indent(status.rstrip(), "    ")), flush=True)
    if options.write_docs:
        write_docs(render(results, options.gigabytes, folds_pairs=True))
    broken = [name for name, sides in results.items() if violation(name, sides)]
    problems = ["These events break the rule: %s." % ", ".join(broken)] if broken else []
    if not (options.events or options.only_pairs):
        print()
        problems += run_busy(options)
    if problems:
        raise SystemExit("bench: %s" % " ".join(problems))
