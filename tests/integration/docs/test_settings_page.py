"""The short page of settings agrees with the programs."""

import re

import pytest

import docs

pytestmark = [pytest.mark.core, pytest.mark.once]

PROGRAMS = {"Proxy": ["proxy"], "Metadata node": ["meta"], "Both": ["proxy", "meta"]}


def defaults(program):
    """Reads the reference page, which another test compares with the program's table of settings."""
    text = docs.read(docs.REPO / f"docs/reference/{program}-configuration.md")
    return dict(re.findall(r"^### `([^`]+)`.*?Default:\s+(`[^`]*`|unset)", text, re.M | re.S))


def test_names_and_defaults():
    rows = re.findall(r"^\| `(\S+)` \| (.+?) \| (.+?) \|", docs.read(docs.REPO / "docs/deploy/checklist.md"), re.M)
    assert len({name for name, _, _ in rows}) == 16
    for name, programs, default in rows:
        for program in PROGRAMS[programs]:
            assert defaults(program)[name] == default.replace("Unset", "unset"), name
