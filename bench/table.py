"""Renders a saved run as Markdown. The output depends only on the JSON file and goals.py, so it is reproducible. The
tables in docs/reference/benchmarks.md are generated this way.
"""

import goals
import metrics

OURS = "keyway"
EMPTY_CELL = "-"


class Column:
    """A metric and its format. `name` labels it in cells that have several metrics."""

    def __init__(self, metric, name="", digits=0):
        self.metric, self.name, self.digits = metric, name, digits

    def text(self, value):
        return "{:,.{}f}".format(value, self.digits)


class Table:
    """A table of the workloads that have these metrics. If `without_proxy` is set, it includes direct access."""

    def __init__(self, title, columns, without_proxy=False):
        self.title, self.columns, self.without_proxy = title, columns, without_proxy


TABLES = {
    "proxies": [
        Table("Proxy CPU time, seconds per million requests", [Column("cpu", digits=2)]),
        Table("Requests per second", [Column("throughput")], without_proxy=True),
        Table("Latency in microseconds, p50 / p99 / p99.9",
              [Column("p50", "p50"), Column("p99", "p99"), Column("p999", "p99.9")], without_proxy=True),
        Table("Redis CPU time, seconds per million requests", [Column("redis_cpu", digits=2)], without_proxy=True),
        Table("Memory per idle connection, bytes", [Column("idle_bytes")]),
    ],
    "large": [
        Table("Requests or messages per second", [Column("throughput")], without_proxy=True),
        Table("Latency in microseconds, p50 / p99 / p99.9",
              [Column("p50", "p50"), Column("p99", "p99"), Column("p999", "p99.9")], without_proxy=True),
        Table("Proxy CPU time, seconds per million requests or messages", [Column("cpu", digits=2)]),
        Table("Leaderboard load rate, members per second", [Column("fill")], without_proxy=True),
        Table("Proxy memory growth, MB", [Column("growth_mb", digits=1)]),
        Table("MGET cost per key in microseconds, proxy CPU time / elapsed time",
              [Column("key_cpu", "CPU", digits=2), Column("key_time", "elapsed", digits=2)]),
    ],
}


def cell(run, workload, target, columns):
    """Formats the medians. A cell with a single metric also shows its range."""
    spreads = [metrics.spread(run, workload, target, column.metric) for column in columns]
    if None in spreads:
        return EMPTY_CELL
    texts = [column.text(spread[0]) for column, spread in zip(columns, spreads)]
    if len(columns) == 1 and run["rounds"] > 1:
        return "%s (%s-%s)" % (texts[0], columns[0].text(spreads[0][1]), columns[0].text(spreads[0][2]))
    return " / ".join(texts)


def goal_text(run, workload, column):
    """Formats a goal as '<= 0.80: met'. The value comes first unless another column already shows it."""
    goal = goals.find(workload, column.metric)
    if goal is None:
        return None
    sign = "&le;" if goal.direction == goals.AT_MOST else "&ge;"
    if goal.of == goals.PLAIN:
        spread = metrics.spread(run, workload, OURS, column.metric)
        value, text = spread and spread[0], "%s %s" % (sign, "{:,g}".format(goal.bound))
    elif goal.of == goals.PEER:
        value = metrics.ratio(run, (workload, OURS), (workload, goals.REFERENCE), column.metric)
        text = "%s %.2f" % (sign, goal.bound)
    else:
        value = metrics.ratio(run, (workload, OURS), (goal.of, OURS), column.metric)
        text = "%s %.2f x `%s`" % (sign, goal.bound, goal.of)
        if value is not None:
            text = "%.2f x, %s" % (value, text)
    name = column.name + " " if column.name else ""
    return "%s%s: %s" % (name, text, "?" if value is None else goals.verdict(goal, value))


def goal_cell(run, workload, columns):
    found = [text for text in (goal_text(run, workload, column) for column in columns) if text]
    return "; ".join(found) or EMPTY_CELL


def ratio_cell(run, workload, columns):
    values = [metrics.ratio(run, (workload, OURS), (workload, goals.REFERENCE), column.metric) for column in columns]
    return EMPTY_CELL if None in values else " / ".join("%.2f" % value for value in values)


def row_line(cells):
    return "| %s |" % " | ".join(cells)


def table_lines(run, table):
    targets = [name for name in run["targets"] if name != "direct" or table.without_proxy]
    compared = goals.REFERENCE in targets and OURS in targets
    head = ["Workload", "ID"] + targets + (["keyway / %s" % goals.REFERENCE] if compared else []) + ["Goal"]
    rows = []
    for workload in run["workloads"]:
        name = workload["name"]
        cells = [cell(run, name, target, table.columns) for target in targets]
        if set(cells) == {EMPTY_CELL}:
            continue
        ratios = [ratio_cell(run, name, table.columns)] if compared else []
        rows.append(row_line([workload["title"], "`%s`" % name] + cells + ratios + [goal_cell(run, name, table.columns)]))
    if not rows:
        return []
    return ["### " + table.title, "", row_line(head), row_line(["---"] * len(head))] + rows + [""]


def host_lines(run):
    """Describes the host and the program versions."""
    host_info = run["facts"]
    lines = ["%s; commit %s; %s CPUs (%s); Linux %s; Redis %s; rounds: %d. Values are medians (min-max)." % (
        host_info["date"], host_info["commit"], host_info["processors"], host_info["processor"], host_info["kernel"], host_info["redis"], run["rounds"])]
    others = metrics.others(run)
    if others:
        lines.append("- CPU used by other processes: %.0f%% (peak: %.0f%%)" % (100 * others[0], 100 * others[1]))
    for name, target in run["targets"].items():
        parts = [part for part in (target["version"], target["note"]) if part]
        if parts:
            lines.append("- **%s**: %s" % (name, "; ".join(parts)))
    return lines


def about_lines(run):
    """Describes the host, the program versions and any failures."""
    lines = host_lines(run)
    for workload in run["workloads"]:
        for target in run["targets"]:
            reason = metrics.failure_reason(run, workload["name"], target)
            if reason is not None:
                lines.append("- `%s` has no results for %s: %s" % (workload["name"], target, reason))
    for name in sorted(set(run.get("ended", []))):
        lines.append("- %s exited unexpectedly (restarts: %d)" % (name, run["ended"].count(name)))
    return lines + [""]


def render(run):
    lines = about_lines(run)
    for table in TABLES[run["kind"]]:
        lines += table_lines(run, table)
    return "\n".join(lines)
