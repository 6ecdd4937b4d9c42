"""`./dev bench events` runs an event on both sides, applies its rule, and writes its table into the docs."""

import re

import pytest

import events

pytestmark = pytest.mark.release_only


def result(errors=0, operator=None):
    return {"errors": {"INDOUBT": errors}, "operator": operator}


def test_prints_both_sides(capsys):
    events.main(["planned-failover"])
    assert re.search(r"\(`planned-failover`\) \| [\d.]+ / [\d.]+ \| 0 / 0 \| 0 / \d+ \| no / no \| 1 / 1 \|", capsys.readouterr().out)


def test_the_rule():
    assert not events.violation("crash", {"keyway": result(2), "redis": result(2)})
    assert not events.violation("crash", {"keyway": result(0, "down"), "redis": result(0, "down")})
    assert "more errors" in events.violation("crash", {"keyway": result(3), "redis": result(2)})
    assert "more errors" in events.violation("stalled-proxy", {"keyway": result(1)})
    assert "operator" in events.violation("crash", {"keyway": result(0, "down"), "redis": result(2)})
    assert "failed to run" in events.violation("crash", {"keyway": result(), "redis": None})


def test_writes_a_skipped_event_with_its_reason(tmp_path, monkeypatch):
    page, original = tmp_path / "page.md", events.PAGE.read_text()
    page.write_text(original)
    monkeypatch.setattr(events, "PAGE", page)
    events.write_docs(events.render({"cpu-quota": dict.fromkeys(("keyway", "redis"), {"skipped": "needs root"})}, 2))
    text = page.read_text()
    assert "- `cpu-quota` was skipped: needs root." in text
    assert text.startswith(original.partition(events.BEGIN)[0]) and text.endswith(original.partition(events.END)[2])
