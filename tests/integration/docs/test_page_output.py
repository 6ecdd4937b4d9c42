"""Checks that the `output` blocks of the guides still match what the commands print."""

import pytest

import docs
from page_output import SCENARIOS, readable, run_page, shape

pytestmark = [pytest.mark.release_only]

IN_CI = {"operate/backup.md": [pytest.mark.core, pytest.mark.long, pytest.mark.once]}  # each page starts its own cluster


@pytest.mark.parametrize("name", [pytest.param(name, marks=IN_CI.get(name, ())) for name in SCENARIOS])
def test_output_matches(name):
    page = run_page(name)
    report = [f"docs/{name}:{block.line} shows:\n{block.text}\nThe output was:\n{page.outputs[block]}" for block in page.stale_blocks()]
    assert not report, "\n".join(report) + "\nIf the change is intended, run ./dev docs."


@pytest.mark.core
@pytest.mark.once
def test_every_page_with_output_has_a_scenario():
    assert {page for page in docs.pages() if docs.blocks(page, "output")} == {docs.DOCS / name for name in SCENARIOS}


@pytest.mark.core
@pytest.mark.once
def test_only_what_varies_is_ignored():
    shown = "ID        STATE  LAG  SLOTS\n08c8d9a2  ok     0 B  1-5,7\n12345678  down   0 B  9\nPaused for\n85ms.\n"
    later = "ID  STATE  LAG  SLOTS\nabcdefab  down  1.5 KB  2,4\n1e345678  ok  3 B  6\nCopying: 1 of 9 keys\nPaused for 1.2s.\n"
    assert shape(readable(later)) == shape(shown)
    for old, new in (("down", "ok"), ("STATE  LAG", "LAG  STATE"), ("Paused", "Blocked"), ("ms.", "ms. Done."), ("  9\n", "\n")):
        assert shape(shown.replace(old, new)) != shape(shown), new
