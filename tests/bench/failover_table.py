"""A stored run of `./dev bench failover` as Markdown, with the goals and whether each is met. All of it comes from the JSON."""

import collections
import statistics

import goals
import table

OURS = "keyway"


class Figure:
    """`read` makes one value of all samples of a cell; `write` its text."""

    def __init__(self, name, read, write="{:,.0f}".format):
        self.name, self.read, self.write = name, read, write


def over(judge, name):
    return lambda samples: judge([sample[name] for sample in samples])


def errors(samples):
    """Of all clients, by kind."""
    total = collections.Counter()
    for sample in samples:
        total.update(sample["errors"])
    return total


def errors_text(total):
    return ", ".join("%d %s" % (count, kind) for kind, count in total.most_common()) or "none"


def slower(samples):
    """p99 during the failover as a multiple of that before it, of each run."""
    return statistics.median(sample["others_p99_ms"] / sample["quiet_p99_ms"] for sample in samples)


FIGURES = [
    Figure("write downtime, median ms", over(statistics.median, "gap_ms")),
    Figure("write downtime, max ms", over(max, "gap_ms")),
    Figure("runs", len),
    Figure("acknowledged writes", over(sum, "acknowledged")),
    Figure("acknowledged writes lost", over(sum, "lost")),
    Figure("errors", errors, errors_text),
    Figure("other shards, p99 ms", over(statistics.median, "others_p99_ms"), "{:.2f}".format),
    Figure("other shards, p99 before, ms", over(statistics.median, "quiet_p99_ms"), "{:.2f}".format),
    Figure("other shards, p99 during / before", slower, "{:.2f}".format),
    Figure("other shards, max latency ms", over(max, "others_max_ms"), "{:.1f}".format),
    Figure("other shards, max latency before, ms", over(max, "quiet_max_ms"), "{:.1f}".format),
]

MEDIAN, WORST, LOST, ERRORS, SLOWER = ("write downtime, median ms", "write downtime, max ms", "acknowledged writes lost", "errors",
                                       "other shards, p99 during / before")

# fault, figure -> the most that it may be
GOALS = {
    ("kill", MEDIAN): 300,
    ("kill", WORST): 600,
    ("big", WORST): 600,
    ("freeze", MEDIAN): 1500,
    ("planned", WORST): 50,
    ("planned", LOST): 0,
    ("planned", ERRORS): 0,
    **{(fault, SLOWER): 2 for fault in ("kill", "freeze", "planned", "big")},
}


def refusals(run, fault, target):
    """Why runs came to no end."""
    return [sample["refused"] for sample in run["samples"].get(fault, {}).get(target, []) if "refused" in sample]


def cell(run, fault, target, figure):
    """Of the runs that came to an end; None where there are none."""
    samples = [sample for sample in run["samples"].get(fault, {}).get(target, []) if "refused" not in sample]
    return figure.read(samples) if samples else None


def goal_text(run, fault, figure, value):
    """A goal holds for every run: one without an end has not met it."""
    bound = GOALS.get((fault, figure.name))
    if bound is None:
        return table.NOTHING
    words = "&le; {:,g}".format(bound)
    if value is None:
        return words + ": ?"
    number = sum(value.values()) if isinstance(value, collections.Counter) else value
    return "%s: %s" % (words, "met" if number <= bound and not refusals(run, fault, OURS) else "not met")


def refusal_lines(run):
    for fault in run["workloads"]:
        for target in run["targets"]:
            found = refusals(run, fault["name"], target)
            if found:
                yield "- `%s`, %s: incomplete runs: %d, starting with: %s" % (fault["name"], target, len(found), found[0])


def fault_lines(run, fault):
    for figure in FIGURES:
        values = {target: cell(run, fault["name"], target, figure) for target in run["targets"]}
        if all(value is None for value in values.values()):
            continue
        texts = [table.NOTHING if value is None else figure.write(value) for value in values.values()]
        goal = goal_text(run, fault["name"], figure, values.get(OURS))
        yield table.row_line([fault["title"], "`%s`" % fault["name"], figure.name] + texts + [goal])


def render(run):
    head = ["Fault", "ID", "Metric"] + list(run["targets"]) + ["Goal"]
    lines = table.machine_lines(run) + list(refusal_lines(run)) + ["", table.row_line(head), table.row_line(["---"] * len(head))]
    for fault in run["workloads"]:
        lines += fault_lines(run, fault)
    return "\n".join(lines)
