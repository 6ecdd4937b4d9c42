"""Reads the documentation, so that tests can run its examples and compare it with the programs."""

import re
import textwrap
from pathlib import Path
from typing import NamedTuple

REPO = Path(__file__).resolve().parents[2]
DOCS = REPO / "docs"

_FENCE = re.compile(r"^( *)(`{3,})(\S*)\n(.*?)^\1\2$", re.M | re.S)


class Block(NamedTuple):
    """A fenced code block. `heading` is the nearest heading above it, and `line` is the line number of its fence."""

    language: str
    text: str
    heading: str
    line: int


def pages():
    """Returns the path of every Markdown page that users and contributors read."""
    others = ("README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md", "ansible/README.md", "lua/README.md")
    return [REPO / name for name in others] + sorted(DOCS.rglob("*.md")) + sorted(REPO.glob("ansible/roles/*/README.md"))


def read(page):
    """Returns the text of a page. A relative path starts at docs/."""
    return (DOCS / page).read_text(encoding="utf-8")


def prose(page):
    """Returns the text of a page with its code blocks replaced by empty lines."""
    return _FENCE.sub(lambda block: "\n" * block[0].count("\n"), read(page))


def blocks(page, language=None, heading=None):
    """Returns the code blocks of a page, in order, optionally only those in one language or under one heading."""
    text, lines = read(page), prose(page).split("\n")
    found = []
    for match in _FENCE.finditer(text):
        line = text.count("\n", 0, match.start()) + 1
        above = next((s.lstrip("# ") for s in reversed(lines[:line]) if s.startswith("#")), "")
        found.append(Block(match[3], textwrap.dedent(match[4]), above, line))
    return [b for b in found if language in (None, b.language) and heading in (None, b.heading)]
