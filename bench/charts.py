"""
Draw SVG charts from the Markdown tables that `./dev bench` prints.

Without arguments, this redraws the charts in docs/images/ from docs/reference/benchmarks.md. To chart your own run,
save its output to a file. Charts and bars that have no data in the input are omitted.

  ./dev bench failover >build/failover.md
  ./dev bench charts build/failover.md --out build/charts
"""

import argparse
import re
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

import docs
import preflight

RESULTS = docs.DOCS / "reference/benchmarks.md"
IMAGES = docs.DOCS / "images"

# Keyway is always the first series. The colors remain distinguishable with color blindness.
COLORS = ("#0969da", "#e69f00", "#8c959f", "#cc79a7")

FONT = "Helvetica, Arial, sans-serif"

# The opaque background keeps the text readable in both of GitHub's themes.
CSS = """
text { fill: #1f2328 }
.background { fill: none }
.graph > .background { fill: #ffffff }
.title { font-weight: 600; text-anchor: middle }
.axis.y text { text-anchor: end }
.axis path, .label { display: none }
text.value { text-anchor: start !important }
""" + "".join(f"rect.color-{i}, .color-{i} rect {{ fill: {color} }}\n" for i, color in enumerate(COLORS))


class Chart(NamedTuple):
    """
    A grouped bar chart. `groups` maps each label to the cells that identify a table row, where "section" is the heading
    above the table. `series` maps each legend entry to a column.
    """

    name: str
    title: str
    groups: dict
    series: dict


def workloads(section, labels):
    return {label: {"section": section, "ID": name} for name, label in labels.items()}


def metrics(metric, labels):
    return {label: {"Metric": metric, "ID": name} for name, label in labels.items()}


CHARTS = [
    Chart(
        "proxy-cpu",
        "Proxy CPU seconds per million requests (lower is better)",
        workloads("Proxy CPU time, seconds per million requests", {
            "get": "GET, 50 connections",
            "get-1000c": "GET, 1,000 connections",
            "get-p32": "GET, pipeline 32",
            "mget10": "Cross-slot MGET, 10 keys",
            "leaderboard": "Leaderboard mix",
        }),
        {"Keyway, opted out": "keyway", "predixy": "predixy", "nutcracker": "nutcracker", "HAProxy": "haproxy"},
    ),
    Chart(
        "latency",
        "Median latency in microseconds (lower is better)",
        workloads("Latency in microseconds, p50 / p99 / p99.9", {
            "rate-5000": "5,000 requests/s",
            "rate-20000": "20,000 requests/s",
        }),
        {"Keyway": "defaults", "Opted out": "keyway", "predixy": "predixy", "No proxy": "direct"},
    ),
    Chart(
        "failover",
        "Median write downtime per failover, in milliseconds (lower is better)",
        metrics("write downtime, median ms", {
            "kill": "Primary killed",
            "freeze": "Primary frozen",
            "planned": "Planned failover",
        }),
        {"Keyway": "keyway", "Redis, 1 s node timeout": "redis-1s", "Redis, default timeout": "redis-15s"},
    ),
    Chart(
        "metadata",
        "Operations per second with 64 clients (higher is better)",
        metrics("per second", {"put-64": "Writes", "get-64": "Linearizable reads", "lock-64": "Lock and unlock"}),
        {"keyway-meta": "keyway", "etcd": "etcd"},
    ),
    Chart(
        "cross-slot",
        "CPU microseconds per two-key script, 64 clients (lower is better)",
        {
            "One slot": {"Workload": "Transfer, random hash tag", "Server": "Keyway"},
            "Two slots, one shard": {"Workload": "Transfer, hot slot pair on one shard", "Server": "Keyway"},
            "Two shards": {"Workload": "Transfer, hot slot pair on two shards", "Server": "Keyway"},
        },
        {"Proxy": "Proxy CPU, µs", "Redis nodes": "Redis CPU, µs"},
    ),
]


# A line chart. Each row of its table is one second, and each other column is a line.
TIMELINE = "BullMQ jobs per second from the first job on, 0.5 ms round trip"
TIMELINE_SERIES = {"Keyway": "Keyway", "Without learning": "Without learning", "One plain Redis server": "Plain server"}
# The curves of `./dev bench scale`, by file name. Each is a measurement in the table under CURVES_SECTION.
CURVES_SECTION = "Real shards"
CURVES = {
    "scale-idle": "Idle: sent by all nodes, kB/s",
    "scale-get": "GET: proxy CPU, µs",
    "scale-publish": "PUBLISH: CPU of the busiest node, µs",
    "scale-failover": "Failover after a crash, ms",
}
LINE_CSS = ".axis.x text { text-anchor: middle } .axis.y .line { display: inline; stroke: #d0d7de }\n" + "".join(
    f".color-{i} path {{ fill: none; stroke: {color}; stroke-width: 3 }}\n" for i, color in enumerate(COLORS))


def read_rows(markdown):
    """Returns every table row as a dict from column name to cell, plus the heading above the table as "section"."""
    rows, section, header = [], "", None
    for line in markdown.splitlines():
        if line.startswith("#"):
            section = line.lstrip("# ")
        if not line.startswith("|"):
            header = None
            continue
        cells = [cell.strip(" `") for cell in line.split("|")[1:-1]]
        if header is None:
            header = cells
        else:
            rows.append(dict(zip(header, cells), section=section))
    return rows


def read_bars(chart, rows):
    """Returns {(group, series): number as printed}. The first number of a cell is its median, or its p50."""
    bars = {}
    for group, wanted in chart.groups.items():
        row = next((row for row in rows if wanted.items() <= row.items()), {})
        for series, column in chart.series.items():
            if number := re.match(r"\d[\d,.]*", row.get(column, "")):
                bars[group, series] = number[0]
    return bars


def render(chart, bars):
    """Returns a static SVG document without scripts or external references."""
    import pygal  # Imported here so that --help works before it is installed.

    # pygal draws the groups from the bottom up.
    groups = list(dict.fromkeys(group for group, _ in bars))[::-1]
    series = [name for name in chart.series if any((group, name) in bars for group in groups)]
    values = {key: float(text.replace(",", "")) for key, text in bars.items()}
    plot = pygal.HorizontalBar(
        title=chart.title, x_labels=groups, width=760, height=100 + len(groups) * (20 * len(series) + 16),
        explicit_size=True, range=(0, 1.1 * max(values.values())), show_x_labels=False,
        print_values=True, print_values_position="top", truncate_label=-1, truncate_legend=-1,
        legend_at_bottom=True, legend_at_bottom_columns=len(series),
        style=pygal.style.Style(font_family=FONT, label_font_size=13, value_font_size=12, legend_font_size=13),
        css=["inline:" + CSS], js=[], no_prefix=True,
    )
    for name in series:
        plot.add(name, [
            {"value": values.get((group, name)), "formatter": lambda _, text=bars.get((group, name), ""): text}
            for group in groups
        ])
    return to_svg(plot)


def read_lines(rows):
    """Returns {series: its value in each second}."""
    rows = [row for row in rows if row["section"] == TIMELINE and row["Second"].isdigit()]
    return {name: [int(row[column].replace(",", "")) for row in rows] for name, column in TIMELINE_SERIES.items() if rows and column in rows[0]}


def read_curves(rows, measurement):
    """Returns {build: [(shards, value)]}."""
    return {
        row["Build"]: [(int(column.split()[0]), float(cell.replace(",", ""))) for column, cell in row.items() if column.endswith(" shards") and cell != "-"]
        for row in rows if row["section"] == CURVES_SECTION and row.get("Measurement") == measurement
    }


def render_lines(title, x_title, lines):
    """`lines` maps each legend entry to its (x, y) points."""
    import pygal

    plot = pygal.XY(
        title=title, x_title=x_title, x_labels=sorted({x for points in lines.values() for x, _ in points}), width=760, height=320,
        explicit_size=True, include_x_axis=True, max_scale=6, show_dots=False, truncate_legend=-1,
        legend_at_bottom=True, legend_at_bottom_columns=len(lines),
        style=pygal.style.Style(font_family=FONT, label_font_size=13, legend_font_size=13),
        css=["inline:" + CSS + LINE_CSS], js=[], no_prefix=True,
    )
    for name, values in lines.items():
        plot.add(name, values)
    return to_svg(plot)


def to_svg(plot):
    # Parsing drops the comments, which contain the current date. The script holds only pygal's configuration.
    svg = ElementTree.fromstring(plot.render())
    for definitions in svg.findall("{*}defs"):
        for script in definitions.findall("{*}script"):
            definitions.remove(script)
    ElementTree.register_namespace("", "http://www.w3.org/2000/svg")
    return ElementTree.tostring(svg, encoding="unicode") + "\n"


def main(args):
    parser = argparse.ArgumentParser("./dev bench charts", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", metavar="FILE", nargs="*", type=Path, help="Read the tables from these Markdown files")
    parser.add_argument("--out", metavar="DIR", type=Path,
                        help="Write the charts to this directory (default: build/charts, or docs/images without FILE)")
    options = parser.parse_args(args)
    out = options.out or (docs.REPO / "build/charts" if options.files else IMAGES)
    try:
        rows = [row for path in options.files or [RESULTS] for row in read_rows(path.read_text(encoding="utf-8"))]
    except OSError as error:
        raise SystemExit(f"bench: Cannot read '{error.filename}': {error.strerror}.")
    preflight.end()
    found = {chart.name: render(chart, bars) for chart in CHARTS if (bars := read_bars(chart, rows))}
    if lines := read_lines(rows):
        found["learning"] = render_lines(TIMELINE, "Seconds", {name: list(enumerate(values, 1)) for name, values in lines.items()})
    found.update({name: render_lines(title, "Shards", curves) for name, title in CURVES.items() if (curves := read_curves(rows, title))})
    if not found:
        raise SystemExit("bench: No results to chart. Pass the output of `./dev bench` proxies, failover, meta, transactions, learning or scale.")
    out.mkdir(parents=True, exist_ok=True)
    for name, svg in found.items():
        path = out / f"bench-{name}.svg"
        path.write_text(svg, encoding="utf-8")
        print(path)
