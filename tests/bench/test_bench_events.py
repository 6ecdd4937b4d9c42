"""`./dev bench events` runs an event on both sides, applies its rule, and writes its table into the docs."""

import re

import pytest

import events
import events_busy
import events_pairs

pytestmark = pytest.mark.release_only


def result(errors=0, operator=None, forced=False, lost=0, torn=0, cross_slot_errors=0, stall_s=0):
    cross_slot = {"errors": {"INDOUBT": cross_slot_errors}, "lost": 0, "torn": torn}
    return {"errors": {"INDOUBT": errors}, "operator": operator, "forced": forced, "lost": lost, "stall_s": stall_s, "cross_slot": cross_slot}


def test_prints_both_sides(capsys):
    events.main(["planned-failover"])
    assert re.search(r"\(`planned-failover`\) \| [\d.]+ / [\d.]+ \| 0 / 0 \| 0 / \d+ \| no / no \| 1 / 1 \|", capsys.readouterr().out)


def test_busy_primaries(capsys):
    events.main(["--busy", "replicas", "--faults", "1", "--only-keyway"])
    assert re.search(r"replicas fail too \| Keyway \| [01] of 1 \| \d+ \| 0 \| 0 \| 0 \| 0 \|", capsys.readouterr().out)


def test_the_targets_of_busy_primaries():
    def faults(*errors, **figures):
        return [{"fault": "lost host", "errors": {"INDOUBT": count} if count else {}, "pause_s": 1, **figures} for count in errors]

    def missed(name, keyway, redis=faults(100)):
        return " ".join(events_busy.missed_targets({(name, events_busy.KEYWAY): keyway, (name, events_busy.REDIS): redis}))

    assert not missed("plain", faults(10, *[0] * 6))
    assert "a tenth" in missed("limiter", faults(11))
    assert "15%" in missed("leaderboard", faults(1))
    assert "15%" in missed("plain", faults(1, *[0] * 5))
    assert "doubled" in missed("limiter", faults(0, doubled=1))
    assert "has lost writes" in missed("replicas", faults(0, lost=1))
    assert "3 seconds" in missed("replicas", faults(0, pause_s=3))


def test_the_rule():
    assert not events.violation("crash", {"keyway": result(2), "redis": result(2)})
    assert not events.violation("crash", {"keyway": result(0, "down"), "redis": result(0, "down")})
    assert "more errors" in events.violation("crash", {"keyway": result(3), "redis": result(2)})
    assert "more errors" in events.violation("stalled-proxy", {"keyway": result(1)})
    assert "operator" in events.violation("crash", {"keyway": result(0, "down"), "redis": result(2)})
    assert "failed to run" in events.violation("crash", {"keyway": result(), "redis": None})
    assert "planned" in events.violation("planned-failover", {"keyway": result(cross_slot_errors=1), "redis": result(2)})
    assert "no acknowledged write is lost" in events.violation("crash", {"keyway": result(lost=1)})
    assert "stalls" in events.violation("replica-shutdown", {"keyway": result(stall_s=0.3)})
    assert not events.violation("replica-freeze", {"keyway": result(stall_s=1)})
    assert "torn" in events.violation("crash", {"keyway": result(torn=1)})
    assert "cannot be read" in events.violation("crash", {"keyway": result(lost=None)})


def test_a_pair_may_stay_down_only_with_evidence():
    pair = "replica-partition+0.2+primary-crash"
    assert not events.violation(pair, {"keyway": result(9, "down", forced=True, lost=1), "redis": result()})
    assert not events.violation(pair, {"keyway": result(9, "down", forced=True, torn=1), "redis": result()})
    assert "operator" in events.violation(pair, {"keyway": result(9, "down", forced=True), "redis": result()})
    assert "operator" in events.violation(pair, {"keyway": result(9, "down", lost=None), "redis": result()})
    assert "operator" in events.violation("crash", {"keyway": result(0, "down", forced=True, lost=1), "redis": result()})


def test_the_seed_decides_the_pairs():
    names = events_pairs.generate(1, 40)
    assert len(set(names)) == 40 and all(map(events.find, names))
    assert names[:5] == events_pairs.generate(1, 5) != events_pairs.generate(2, 5)
    assert not events.find("primary-crash+1.0+replica-lost-host")


def test_writes_a_skipped_event_with_its_reason(tmp_path, monkeypatch):
    page, original = tmp_path / "page.md", events.PAGE.read_text()
    page.write_text(original)
    monkeypatch.setattr(events, "PAGE", page)
    events.write_docs(events.render({"cpu-quota": dict.fromkeys(("keyway", "redis"), {"skipped": "needs root"})}, 2))
    text = page.read_text()
    assert "- `cpu-quota` was skipped: needs root." in text
    assert text.startswith(original.partition(events.BEGIN)[0]) and text.endswith(original.partition(events.END)[2])


def test_the_docs_have_one_row_for_all_pairs():
    def side(**figures):
        row = result(**figures)
        return {**row, "failovers": 1, "full_syncs": 0, "cross_slot": {**row["cross_slot"], "stall_s": 0.5}}

    first, second = events_pairs.generate(1, 2)
    results = {
        "crash": {"keyway": side(), "redis": side()},
        first: {"keyway": side(stall_s=2, errors=1), "redis": side(stall_s=45, errors=3, operator="down", lost=None)},
        second: {"keyway": side(stall_s=3, lost=1), "redis": side(stall_s=20, errors=2)},
    }
    table = events.render(results, 2, folds_pairs=True)
    assert "(`crash`)" in table and first not in table
    assert "each count | 3.00 / 45.00 | 1 / 5 | 1 / ? | no / 1 | 2 / 2 | 0 / 0 | 0.50, 0, 0 |" in table
    assert "`%s` **breaks the rule:**" % second in table
