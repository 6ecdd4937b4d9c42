"""Renders a saved run of `./dev bench failover` as Markdown, with a verdict for each goal."""

import collections
import statistics

import table

OURS = "keyway"


class Metric:
    """A metric. `read` reduces the samples of a cell to one value, and `write` formats that value."""

    def __init__(self, name, read, write="{:,.0f}".format):
        self.name, self.read, self.write = name, read, write


def aggregate(reduce, name):
    return lambda samples: reduce([sample[name] for sample in samples])


def errors(samples):
    """Returns the error counts of all samples by kind."""
    total = collections.Counter()
    for sample in samples:
        total.update(sample["errors"])
    return total


def errors_text(total):
    return ", ".join("%d %s" % (count, kind) for kind, count in total.most_common()) or "none"


def p99_ratio(samples):
    """Returns the median ratio of the p99 during the failover to the p99 before it."""
    return statistics.median(sample["others_p99_ms"] / sample["quiet_p99_ms"] for sample in samples)


FIGURES = [
    Metric("write downtime, median ms", aggregate(statistics.median, "gap_ms")),
    Metric("write downtime, max ms", aggregate(max, "gap_ms")),
    Metric("runs", len),
    Metric("acknowledged writes", aggregate(sum, "acknowledged")),
    Metric("acknowledged writes lost", aggregate(sum, "lost")),
    Metric("errors", errors, errors_text),
    Metric("other shards, p99 ms", aggregate(statistics.median, "others_p99_ms"), "{:.2f}".format),
    Metric("other shards, p99 before, ms", aggregate(statistics.median, "quiet_p99_ms"), "{:.2f}".format),
    Metric("other shards, p99 during / before", p99_ratio, "{:.2f}".format),
    Metric("other shards, max latency ms", aggregate(max, "others_max_ms"), "{:.1f}".format),
    Metric("other shards, max latency before, ms", aggregate(max, "quiet_max_ms"), "{:.1f}".format),
]

MEDIAN, WORST, LOST, ERRORS, P99_RATIO = ("write downtime, median ms", "write downtime, max ms", "acknowledged writes lost", "errors",
                                       "other shards, p99 during / before")

# (fault, metric) -> upper bound
GOALS = {
    ("kill", MEDIAN): 300,
    ("kill", WORST): 600,
    ("big", WORST): 600,
    ("freeze", MEDIAN): 3000,
    ("planned", WORST): 50,
    ("planned", LOST): 0,
    ("planned", ERRORS): 0,
    **{(fault, P99_RATIO): 2 for fault in ("kill", "freeze", "planned", "big")},
}


def failures(run, fault, target):
    """Returns the error messages of the incomplete runs."""
    return [sample["refused"] for sample in run["samples"].get(fault, {}).get(target, []) if "refused" in sample]


def cell(run, fault, target, figure):
    """Returns the metric over the completed runs, or None if there are none."""
    samples = [sample for sample in run["samples"].get(fault, {}).get(target, []) if "refused" not in sample]
    return figure.read(samples) if samples else None


def goal_text(run, fault, figure, value):
    """Formats a goal and its verdict. An incomplete run misses the goal."""
    bound = GOALS.get((fault, figure.name))
    if bound is None:
        return table.EMPTY_CELL
    text = "&le; {:,g}".format(bound)
    if value is None:
        return text + ": ?"
    number = sum(value.values()) if isinstance(value, collections.Counter) else value
    return "%s: %s" % (text, "met" if number <= bound and not failures(run, fault, OURS) else "not met")


def failure_lines(run):
    for fault in run["workloads"]:
        for target in run["targets"]:
            found = failures(run, fault["name"], target)
            if found:
                yield "- `%s`, %s: incomplete runs: %d, starting with: %s" % (fault["name"], target, len(found), found[0])


def fault_lines(run, fault):
    for figure in FIGURES:
        values = {target: cell(run, fault["name"], target, figure) for target in run["targets"]}
        if all(value is None for value in values.values()):
            continue
        texts = [table.EMPTY_CELL if value is None else figure.write(value) for value in values.values()]
        goal = goal_text(run, fault["name"], figure, values.get(OURS))
        yield table.row_line([fault["title"], "`%s`" % fault["name"], figure.name] + texts + [goal])


def render(run):
    head = ["Fault", "ID", "Metric"] + list(run["targets"]) + ["Goal"]
    lines = table.host_lines(run) + list(failure_lines(run)) + ["", table.row_line(head), table.row_line(["---"] * len(head))]
    for fault in run["workloads"]:
        lines += fault_lines(run, fault)
    return "\n".join(lines)
