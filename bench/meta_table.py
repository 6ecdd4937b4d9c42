"""Renders a saved run of `./dev bench meta` as Markdown, with a verdict for each goal."""

import statistics

import goals
import table

OURS, THEIRS = "keyway", "etcd"
EMPTY_CELL = table.EMPTY_CELL


class Metric:
    """A metric. `read` extracts it from one sample or, if `aggregate` is set, from all samples of a run."""

    def __init__(self, name, read, digits=0, aggregate=False):
        self.name, self.read, self.digits, self.aggregate = name, read, digits, aggregate

    def text(self, value):
        return "{:,.{}f}".format(value, self.digits)


def field(name, scale=1.0):
    return lambda sample: sample[name] * scale


def of_gaps(reduce):
    return lambda samples: reduce([gap for sample in samples for gap in sample["gaps_ms"]])


MILLI = 0.001

# Workload name or prefix -> metrics
FIGURES = {
    "put-": [
        Metric("per second", field("per_second")),
        Metric("p50 ms", field("p50_us", MILLI), 2),
        Metric("p99 ms", field("p99_us", MILLI), 2),
        Metric("p99.9 ms", field("p999_us", MILLI), 2),
    ],
    "failover": [
        Metric("median ms", of_gaps(statistics.median), aggregate=True),
        Metric("max ms", of_gaps(max), aggregate=True),
        Metric("kills", of_gaps(len), aggregate=True),
    ],
    "push-50": [
        Metric("since request, median ms", field("sent_p50_us", MILLI), 2),
        Metric("since request, max ms", field("sent_max_us", MILLI), 2),
        Metric("since reply, median ms", field("reply_p50_us", MILLI), 2),
        Metric("since reply, max ms", field("reply_max_us", MILLI), 2),
    ],
    "push-proxies": [
        Metric("since request, median ms", field("push_p50_ms"), 2),
        Metric("since request, max ms", field("push_max_ms"), 2),
    ],
    "state-": [
        Metric("memory MB", field("used_mb"), 1),
        Metric("bytes per record", field("record_bytes")),
        Metric("resident MB", field("rss_mb"), 1),
        Metric("records loaded per second", field("fill_per_second")),
        Metric("snapshot s", field("snapshot_s"), 2),
        Metric("max loop stall ms", field("stall_ms"), 1),
        Metric("max loop stall, CPU ms", field("stall_cpu_ms"), 1),
        Metric("max loop stall while loading, ms", field("stall_fill_ms"), 1),
        Metric("max loop stall when empty, ms", field("stall_empty_ms"), 1),
        Metric("max PING ms", field("ping_max_ms"), 1),
        Metric("max PING when empty, ms", field("ping_empty_max_ms"), 1),
        Metric("max PING of standalone Redis, ms", field("ping_plain_max_ms"), 1),
        Metric("write p50 ms", field("write_p50_us", MILLI), 2),
        Metric("write p99 ms", field("write_p99_us", MILLI), 2),
        Metric("max write ms", field("write_max_us", MILLI), 1),
        Metric("max write when empty, ms", field("write_empty_max_us", MILLI), 1),
    ],
}
FIGURES["get-"] = FIGURES["lock-1"] = FIGURES["lock-64"] = FIGURES["put-"]
FIGURES["lock-proxy"] = FIGURES["put-"] + [Metric("throughput relative to direct", field("share"), 2)]
FIGURES["lock-failover"] = FIGURES["failover"]
FIGURES["lock-held"] = FIGURES["state-"]
FIGURES["lock-queue"] = [
    Metric("median µs", field("handover_us")),
    Metric("median µs with 51 waiters", field("handover_short_us")),
]


class Goal:
    """A bound on a metric. If `times` is set, the bound is a multiple of etcd's result in the same round."""

    def __init__(self, row, figure, direction, bound, times=False):
        self.row, self.figure, self.direction, self.bound, self.times = row, figure, direction, bound, times

    def text(self):
        sign = "&ge;" if self.direction == goals.AT_LEAST else "&le;"
        return "%s %s%s" % (sign, "{:,g}".format(self.bound), " x etcd" if self.times else "")


GOALS = [
    Goal("put-1", "per second", goals.AT_LEAST, 1.5, times=True),
    Goal("put-1", "p99 ms", goals.AT_MOST, 1, times=True),
    Goal("put-64", "per second", goals.AT_LEAST, 5, times=True),
    Goal("put-64", "p99 ms", goals.AT_MOST, 1, times=True),
    Goal("get-64", "per second", goals.AT_LEAST, 5, times=True),
    Goal("failover", "median ms", goals.AT_MOST, 100),
    Goal("failover", "max ms", goals.AT_MOST, 350),
    Goal("lock-1", "per second", goals.AT_LEAST, 1.5, times=True),
    Goal("lock-1", "p99 ms", goals.AT_MOST, 1, times=True),
    Goal("lock-64", "per second", goals.AT_LEAST, 5, times=True),
    Goal("lock-64", "p99 ms", goals.AT_MOST, 1, times=True),
    Goal("lock-proxy-1", "throughput relative to direct", goals.AT_LEAST, 0.8),
    Goal("lock-proxy-64", "throughput relative to direct", goals.AT_LEAST, 0.8),
    Goal("lock-failover", "median ms", goals.AT_MOST, 100),
    Goal("lock-failover", "max ms", goals.AT_MOST, 350),
    Goal("push-50", "since request, max ms", goals.AT_MOST, 20),
    Goal("push-50-leader", "since request, max ms", goals.AT_MOST, 20),
    Goal("push-proxies", "since request, max ms", goals.AT_MOST, 20),
    Goal("state-scripts", "max loop stall ms", goals.AT_MOST, 20),
    Goal("state-locks", "max loop stall ms", goals.AT_MOST, 20),
]


def figures_of(row):
    return next(figures for begin, figures in FIGURES.items() if row.startswith(begin))


def values(run, row, service, figure):
    """Returns one value per round, or a single aggregate value. Returns an empty list if any round failed."""
    samples = run["samples"].get(row, {}).get(service, [])
    if not samples or any("refused" in sample for sample in samples):
        return []
    return [figure.read(samples)] if figure.aggregate else [figure.read(sample) for sample in samples]


def cell(run, row, service, figure):
    found = values(run, row, service, figure)
    if not found:
        return EMPTY_CELL
    text = figure.text(statistics.median(found))
    if len(found) > 1:
        text += " (%s-%s)" % (figure.text(min(found)), figure.text(max(found)))
    return text


def ratios(run, row, figure):
    pairs = zip(values(run, row, OURS, figure), values(run, row, THEIRS, figure))
    return [ours / theirs for ours, theirs in pairs if theirs]


def goal_text(run, row, figure):
    goal = next((goal for goal in GOALS if goal.row == row and goal.figure == figure.name), None)
    if goal is None:
        return EMPTY_CELL
    found = ratios(run, row, figure) if goal.times else values(run, row, OURS, figure)
    if not found:
        return goal.text() + ": ?"
    # A ratio is checked against the median of the rounds. An absolute bound must hold in every round.
    value = statistics.median(found) if goal.times else max(found)
    return "%s: %s" % (goal.text(), goals.verdict(goal, value))


def row_lines(run, workload):
    row = workload["name"]
    for figure in figures_of(row):
        cells = [cell(run, row, service, figure) for service in run["targets"]]
        if set(cells) == {EMPTY_CELL}:
            continue
        ratio = ratios(run, row, figure)
        columns = [workload["title"], "`%s`" % row, figure.name] + cells
        if len(run["targets"]) > 1:
            columns.append("%.2f" % statistics.median(ratio) if ratio else EMPTY_CELL)
        yield table.row_line(columns + [goal_text(run, row, figure)])


def render(run):
    head = ["Workload", "ID", "Metric"] + list(run["targets"]) + (["keyway / etcd"] if len(run["targets"]) > 1 else []) + ["Goal"]
    lines = table.about_lines(run) + [table.row_line(head), table.row_line(["---"] * len(head))]
    for workload in run["workloads"]:
        lines += row_lines(run, workload)
    return "\n".join(lines)
