"""Checks the published charts against the published tables, and that `./dev bench` help has no side effects."""

import collections
import json
import re
import statistics
import subprocess
from xml.etree import ElementTree

import pytest

import charts
import docs

pytestmark = pytest.mark.release_only

RUN = docs.REPO / "bench/run"
STALE = "The chart does not match benchmarks.md. Run `./dev bench charts`."


def output(*argv, **options):
    return subprocess.run(argv, stdout=subprocess.PIPE, text=True, check=True, timeout=120, **options).stdout


def drawn_bars(path):
    """Returns {(group, series): (printed value, length)}. Unlike the bytes, these do not depend on pygal's version."""
    svg = ElementTree.parse(path)
    legend = [text.text for text in svg.findall(".//{*}g[@class='legends']//{*}text")]
    bars = {}
    for series in svg.findall(".//{*}g[@class='bars']/.."):
        name = legend[int(re.search(r"serie-(\d+)", series.get("class"))[1])]
        for bar in series.findall(".//{*}g[@class='bar']"):
            group, value = (bar.find(f"{{*}}desc[@class='{field}']").text for field in ("x_label", "value"))
            bars[group, name] = value, float(bar.find("{*}rect").get("width"))
    return bars


def assert_matches_results(directory, chart):
    path = directory / f"bench-{chart.name}.svg"
    expected = charts.read_bars(chart, charts.read_rows(docs.read(charts.RESULTS)))
    assert len(expected) == len(chart.groups) * len(chart.series)

    drawn = drawn_bars(path)
    assert {key: value for key, (value, _) in drawn.items()} == expected, STALE
    scales = [length / float(value.replace(",", "")) for value, length in drawn.values()]
    assert min(scales) == pytest.approx(max(scales)), STALE
    visible = collections.Counter(text.text for text in ElementTree.parse(path).findall(".//{*}text"))
    assert not collections.Counter([chart.title, *chart.groups, *expected.values()]) - visible, STALE
    assert not re.search("<script|href=", path.read_text(encoding="utf-8"))


@pytest.mark.core
@pytest.mark.once
@pytest.mark.parametrize("chart", charts.CHARTS, ids=lambda chart: chart.name)
def test_committed_chart_matches_the_tables(chart):
    assert_matches_results(charts.IMAGES, chart)
    assert f"(../images/bench-{chart.name}.svg)" in docs.read("reference/benchmarks.md")


@pytest.mark.core
@pytest.mark.once
def test_readme_table_matches_the_tables():
    columns = ("defaults", "keyway", "predixy", "nutcracker", "haproxy")
    published = [
        [row["Workload"], *(row[column].split()[0] for column in columns)]
        for row in charts.read_rows(docs.read(charts.RESULTS))
        if row["section"] == "Proxy CPU time, seconds per million requests"
    ]
    rows = [row for row in charts.read_rows(docs.read(docs.REPO / "README.md")) if "predixy" in row]
    assert rows
    for row in rows:
        assert [cell for column, cell in row.items() if column != "section"] in published


def test_charts_command_draws_every_chart(tmp_path):
    output(RUN, "charts", "--out", tmp_path)
    for chart in charts.CHARTS:
        assert_matches_results(tmp_path, chart)
    for directory in (tmp_path, charts.IMAGES):
        paths = ElementTree.parse(directory / "bench-learning.svg").findall(".//{*}g[@class='plot']/{*}g/{*}path[@class='line reactive nofill']")
        heights = [-float(y) for path in paths for y in re.findall(r"[\d.]+", path.get("d"))[1::2]]
        values = sum(charts.read_lines(charts.read_rows(docs.read(charts.RESULTS))).values(), [])
        assert statistics.correlation(heights, values) == pytest.approx(1), STALE


def test_charts_from_a_partial_run(tmp_path):
    def sample(seconds):
        return [{"requests": 1000000, "errors": 0, "proxy_cpu": seconds}]

    (tmp_path / "run.json").write_text(json.dumps({
        "kind": "proxies",
        "rounds": 1,
        "facts": dict.fromkeys(("date", "commit", "kernel", "processors", "processor", "redis"), "x"),
        "targets": {name: {"note": "", "version": ""} for name in ("keyway", "haproxy")},
        "workloads": [{"name": name, "title": name} for name in ("get", "mget10")],
        "samples": {"get": {"keyway": sample(7), "haproxy": sample(9)}, "mget10": {"keyway": sample(20)}},
    }))
    (tmp_path / "run.md").write_text(output(RUN, "table", tmp_path / "run.json"))
    (path,) = output(RUN, "charts", tmp_path / "run.md", "--out", tmp_path).splitlines()
    assert {key: value for key, (value, _) in drawn_bars(path).items()} == {
        ("GET, 50 connections", "Keyway, opted out"): "7.00",
        ("GET, 50 connections", "HAProxy"): "9.00",
        ("Cross-slot MGET, 10 keys", "Keyway, opted out"): "20.00",
    }
