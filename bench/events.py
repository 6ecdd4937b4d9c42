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
import time

import events_sides
import harness
from events_host import Unavailable
from events_list import EVENTS

DESCRIPTION = """Run ordinary events on Keyway and on plain Redis Cluster, and print a Markdown table. Exits with 1 if Keyway has
more errors, or needs an operator where Redis Cluster does not. Some events need root. To use a build that you already have, set
KEYWAY_BIN_DIR. To keep the logs, set KEYWAY_KEEP=1."""
PAGE = pathlib.Path(harness.REPO, "docs", "reference", "benchmark-results.md")
BEGIN, END = "<!-- Written by ./dev bench events --write-docs -->\n", "<!-- End of the events -->\n"
COLUMNS = ("Event", "Longest stall, s", "Errors", "Lost writes", "Needs an operator", "Failovers", "Full syncs", "Cross-slot: stall, errors, lost")


def parse(args):
    epilog = "events:\n" + "\n".join("  %-24s %s" % (name, title(name, 2)) for name in EVENTS)
    parser = argparse.ArgumentParser("./dev bench events", description=DESCRIPTION, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("events", nargs="*", metavar="EVENT", help="Run only these events")
    parser.add_argument("--gigabytes", type=float, default=2, help="Fork and copy this many GB, and scale the other large events (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=4, help="Run this many clusters at a time, unless an event is CPU-bound (default: %(default)s)")
    parser.add_argument("--write-docs", action="store_true", help="Also write the table into docs/reference/benchmark-results.md")
    parser.add_argument("--side", choices=events_sides.SIDES, help=argparse.SUPPRESS)
    options = parser.parse_args(args)
    for name in set(options.events) - set(EVENTS):
        parser.error("Unknown event '%s'. Choose from: %s" % (name, ", ".join(EVENTS)))
    if options.write_docs and options.events:
        parser.error("--write-docs requires a run of all events.")
    if options.jobs < 1 or options.gigabytes <= 0:
        parser.error("--jobs and --gigabytes must be positive.")
    return options


def title(name, gigabytes):
    return EVENTS[name].title.format(gigabytes=gigabytes, members=3 * gigabytes, burst=8 * int(32 * gigabytes))


def run_side(event, side_name, gigabytes):
    operator = None
    try:
        side = events_sides.SIDES[side_name](gigabytes, event.disk)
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

    for name in sorted(names, key=lambda name: EVENTS[name].alone):
        for side in ["keyway"] if EVENTS[name].keyway_only else events_sides.SIDES:
            wait_for_fewer_than(1 if EVENTS[name].alone else options.jobs)
            argv = [sys.executable, os.path.join(os.path.dirname(__file__), "run"), "events", name, "--side", side, "--gigabytes", str(options.gigabytes)]
            running[harness.spawn(argv, subprocess.PIPE, None)] = name, side, time.monotonic()
    wait_for_fewer_than(1)
    return results


def skip_reason(sides):
    return next((result["skipped"] for result in sides.values() if result and "skipped" in result), None)


def error_count(result):
    return sum(result["errors"].values())


def violation(name, sides):
    """Returns how an event breaks the rule, or None."""
    if None in sides.values():
        return "it failed to run"
    if skip_reason(sides):
        return None
    keyway, redis = sides["keyway"], sides.get("redis", {"errors": {}, "operator": None})
    if keyway["operator"] and not redis["operator"]:
        return "only Keyway needs an operator (%s)" % keyway["operator"]
    if error_count(keyway) > error_count(redis) + EVENTS[name].margin:
        return "Keyway has more errors (%d, compared with %d)" % (error_count(keyway), error_count(redis))
    return None


def figures(result):
    return ["%.2f" % result["stall_s"], str(error_count(result)), "?" if result["lost"] is None else str(result["lost"])]


def cells(result):
    if not result:
        return ["-"] * 6
    return figures(result) + ["yes" if result["operator"] else "no", str(result["failovers"]), str(result["full_syncs"])]


def render(results, gigabytes):
    rows, notes = [COLUMNS, ["---"] + ["--:"] * (len(COLUMNS) - 1)], []
    for name, sides in results.items():
        label, skipped, broken = "%s (`%s`)" % (title(name, gigabytes), name), skip_reason(sides), violation(name, sides)
        if skipped or None in sides.values():
            rows.append([label, "skipped" if skipped else "failed"] + [""] * (len(COLUMNS) - 2))
        else:
            pairs = ["%s / %s" % pair for pair in zip(cells(sides["keyway"]), cells(sides.get("redis")))]
            rows.append([label, *pairs, ", ".join(figures(sides["keyway"]["cross_slot"]))])
        if broken:
            notes.append("- `%s` **breaks the rule:** %s." % (name, broken))
        elif skipped:
            notes.append("- `%s` was skipped: %s." % (name, skipped))
        elif EVENTS[name].margin:
            notes.append("- `%s` may have up to %d more errors on Keyway. %s" % (name, EVENTS[name].margin, EVENTS[name].why))
    heading = "Each cell shows Keyway / Redis Cluster, with %s on %d CPUs." % (harness.server_release(), os.cpu_count())
    return "\n\n".join(filter(None, [heading, "\n".join("| %s |" % " | ".join(row) for row in rows), "\n".join(notes)])) + "\n"


def write_docs(table):
    before, rest = PAGE.read_text().split(BEGIN)
    PAGE.write_text(before + BEGIN + "\n" + table + "\n" + rest[rest.index(END) :])


def main(args):
    options = parse(args)
    if options.side:
        return print(json.dumps(run_side(EVENTS[options.events[0]], options.side, options.gigabytes)))
    results = run_all([name for name in EVENTS if name in (options.events or EVENTS)], options)
    table = render(results, options.gigabytes)
    print(table, end="", flush=True)
    if options.write_docs:
        write_docs(table)
    broken = [name for name, sides in results.items() if violation(name, sides)]
    if broken:
        raise SystemExit("bench: These events break the rule: %s" % ", ".join(broken))
