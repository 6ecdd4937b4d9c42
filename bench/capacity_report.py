"""Saves the results of `./dev bench capacity`, checks them against the goals, and renders them for the docs.

A cell has the samples of one workload, number of shards and number of workers, for each build. A cell is always replaced
as a whole, so its builds come from the same run.
"""

import json
import statistics

import capacity_chart
import docs
from capacity_workloads import MAIN, WORKLOADS
from goals import AT_LEAST, AT_MOST, PLAIN, Goal, verdict

RESULTS = docs.REPO / "bench/capacity_results.json"
BEGIN, END = "<!-- Written by ./dev bench capacity --write-docs -->\n", "<!-- End of the capacity results -->\n"
CURRENT, BASELINE = "Keyway", "0.2.0"
SHARDS, WORKERS = (1, 3, 6, 12), 8

# The table at the top of the README. Its readers do not know the benchmark, so each title says what the workload stands for.
README_SHARDS = (3, 12)
README_ROWS = {
    "pipelined": "Pipelines that mix `GET` and `SET` across all shards",
    "cache": "The same in a cache that [opts out](docs/concepts/consistency.md#opt-out)",
    "limiter": "A rate limiter script for each user",
    "bullmq": "24 BullMQ job queues",
    "transfers": "Only transactions across shards, such as transfers",
}

# For the most SHARDS, and WORKERS.
GOALS = [
    Goal("transfers", "capacity", AT_LEAST, 1.9, of=BASELINE),
    Goal("boards", "capacity", AT_LEAST, 1.3, of=BASELINE),
    Goal("transfers", "steps", AT_MOST, 1.5, of=PLAIN),
    Goal("boards", "steps", AT_MOST, 2.5, of=PLAIN),
    Goal("recipe", "capacity", AT_LEAST, 5, of=PLAIN),
]


def position(cell):
    return list(WORKLOADS).index(cell["workload"]), cell["workers"], cell["shards"]


def read(path):
    return json.loads(path.read_text()) if path.exists() else []


def save(cell, path):
    others = [other for other in read(path) if position(other) != position(cell)]
    path.write_text("[\n%s\n]\n" % ",\n".join(map(json.dumps, sorted([*others, cell], key=position))))


def median(samples, metric):
    return statistics.median(sample[metric] for sample in samples)


def figure(cells, workload, shards, metric, build=CURRENT):
    """Returns the median with the standard number of workers, or None if it was not measured."""
    for cell in cells:
        if (cell["workload"], cell["shards"], cell["workers"]) == (workload, shards, WORKERS) and build in cell["samples"]:
            return median(cell["samples"][build], metric)
    return None


def series(cells, workload, metric):
    return [figure(cells, workload, shards, metric) for shards in SHARDS]


def spread(samples):
    """Returns how far the capacity of a run is from the median at most, as a share of that."""
    return max(abs(sample["capacity"] / median(samples, "capacity") - 1) for sample in samples)


def is_starved(samples):
    """True if runs that lacked real CPU time affect the median."""
    return median(samples, "starved") > 0


def caveat(cells):
    """Returns a sentence that says why the figures are not final, or an empty string."""
    reasons = []
    if not all(cell["facts"]["optimized"] for cell in cells):
        reasons.append("unoptimized build")
    if any(is_starved(samples) for cell in cells for samples in cell["samples"].values()):
        reasons.append("busy host")
    return "Preliminary: %s." % ", ".join(reasons) if reasons else ""


def plural(number, noun):
    return "%d %s%s" % (number, noun, "" if number == 1 else "s")


def table(header, rows, text_columns=1):
    lines = ["| %s |" % " | ".join(map(str, row)) for row in [header, *rows]]
    lines.insert(1, "|" + "---|" * text_columns + "--:|" * (len(header) - text_columns))
    return "\n".join(lines) + "\n"


def distinct(cells, fact):
    return ", ".join(sorted({str(cell["facts"][fact]) for cell in cells}))


def warning(cells):
    return "**%s**\n" % caveat(cells) if caveat(cells) else ""


def provenance(cells):
    version, commit, redis, processors, processor = (distinct(cells, fact) for fact in ("version", "commit", "redis", "processors", "processor"))
    loads = [sample["host_load"] for cell in cells for samples in cell["samples"].values() for sample in samples]
    return (
        f"{warning(cells)}Measured on emulated cores, with Keyway {version} at commit {commit} and Redis {redis}.\n"
        f"The host had {processors} CPUs ({processor}) and a load average of {min(loads)} to {max(loads)}.\n"
    )


def summary(cells):
    rows = []
    for name, workload in MAIN.items():
        pairs = zip(series(cells, name, "capacity"), series(cells, name, "cpu"))
        rows.append([workload.title, *("-" if capacity is None else "**%.1f** (%.1f)" % (capacity, cpu) for capacity, cpu in pairs)])
    return table(["Workload", *(plural(shards, "shard") for shards in SHARDS)], rows) + "\n" + provenance(cells)


def readme_summary(cells):
    rows = []
    shown = [cell["samples"][CURRENT] for cell in cells if cell["workload"] in README_ROWS and cell["shards"] in README_SHARDS]
    for name, title in README_ROWS.items():
        capacities = [figure(cells, name, shards, "capacity") for shards in README_SHARDS]
        rows.append([title, *("-" if capacity is None else "%.1f×" % capacity for capacity in capacities)])
    return table(["Throughput, relative to one plain server", *(plural(shards, "shard") for shards in README_SHARDS)], rows) + (
        f"\n{warning(cells)}Measured with Keyway {distinct(cells, 'version')} on [emulated cores](docs/reference/benchmarks.md#capacity), "
        f"without network delay.\nSingle runs were up to {max(map(spread, shown)):.0%} from these medians, and hosts differ more.\n"
        "A figure can exceed the number of shards, because the proxy batches the requests of many clients.\n"
    )


def goal_rows(cells):
    for goal in GOALS:
        value = figure(cells, goal.workload, SHARDS[-1], goal.metric)
        if value is None:
            continue
        text, divisor = "%s of %s %g" % (goal.metric.capitalize(), goal.direction, goal.bound), 1
        if goal.of == BASELINE:
            text += " times that of " + BASELINE
            divisor = figure(cells, goal.workload, SHARDS[-1], goal.metric, BASELINE)
        outcome = [verdict(goal, value / divisor), "%.2f" % (value / divisor)] if divisor else ["needs `--baseline`", "-"]
        yield [WORKLOADS[goal.workload].title, text, *outcome]


def detail_row(cell, build):
    workload, samples = WORKLOADS[cell["workload"]], cell["samples"][build]
    capacities = [sample["capacity"] for sample in samples]
    return {
        "ID": "`%s`" % cell["workload"],
        "Workload": workload.title,
        "Build": build,
        "Shards": cell["shards"],
        "Workers": cell["workers"],
        "Runs": len(samples),
        "Requests per second": f"{median(samples, 'rate'):,.0f}",
        "Capacity": "%.2f%s" % (median(samples, "capacity"), " (busy host)" if is_starved(samples) else ""),
        "Range": "%.1f to %.1f" % (min(capacities), max(capacities)),
        "Total CPU": "%.1f" % median(samples, "cpu"),
        "Steps": "%.2f" % median(samples, "steps") if workload.cross_slot else "-",
        "Busiest core": "%s, %.0f%%" % (statistics.mode(sample["busiest"] for sample in samples), 100 * median(samples, "utilization")),
    }


def details(cells):
    rows = [detail_row(cell, build) for cell in sorted(cells, key=position) for build in cell["samples"]]
    columns = [name for name in rows[0] if name not in ("Build", "Workers") or len({row[name] for row in rows}) > 1]
    return provenance(cells) + "\n" + table(columns, [[row[name] for name in columns] for row in rows], text_columns=2)


def goal_table(cells):
    goals = list(goal_rows(cells))
    return "\n" + table(["Workload", "Goal for %d shards" % SHARDS[-1], "Verdict", "Result"], goals, text_columns=3) if goals else ""


def chart(cells):
    panels = [
        capacity_chart.Panel(workload.title, workload.cross_slot, series(cells, name, "capacity"), series(cells, name, "cpu"))
        for name, workload in MAIN.items()
    ]
    return capacity_chart.render(panels, SHARDS, WORKERS, caveat(cells))


def published_files():
    """Returns the text that each file in the docs must have, by path."""
    cells = read(RESULTS)
    main = [cell for cell in cells if cell["workload"] in MAIN and cell["workers"] == WORKERS and cell["shards"] in SHARDS]
    if not main:
        raise SystemExit("bench: There are no results to publish. Run `./dev bench capacity --save` first.")
    files = {docs.DOCS / "images/bench-capacity.svg": chart(main)}
    sections = {
        docs.REPO / "README.md": readme_summary(main),
        docs.DOCS / "deploy/capacity.md": summary(main),
        docs.DOCS / "reference/benchmark-results.md": details(cells),
    }
    for page, section in sections.items():
        text = docs.read(page)
        files[page] = text[: text.index(BEGIN)] + BEGIN + "\n" + section + "\n" + text[text.index(END) :]
    return files
