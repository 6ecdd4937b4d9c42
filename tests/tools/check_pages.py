#!/usr/bin/python3
"""
Checks the documentation without running Keyway: links, the index, names of files and functions, and banned phrases.

Prints one line for each problem and exits with status 1 if there are any. It does not need git, so it also works in an
exported tree. The tests in tests/integration/docs/ run the examples and check option names.
"""

import os
import re
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))
import docs  # noqa: E402

# Phrases that are always wrong in text that users read, each with its replacement.
BANNED = {
    r"folders?": "directory",
    r"anew": "again",
    r"mend(?:s|ed|ing)?": "fix",
    r"for ever|for good": "forever, permanently",
    r"in place of": "instead of",
    r"for programs": "as JSON",
    r"and (?:its|their|the) like": "and similar commands",
    r"(?:0|empty) is (?:none|never)": "0 disables it",
    r"f(?:alls?|ell|allen) silent": "stops responding",
    r"cannot be asked": "is unreachable",
    r"under way|on (?:its|their) way": "in progress, in flight",
    r"(?<!user\s)nobody|somebody|everybody|whoever": "the thing that is meant: no client, another node",
    r"meanwhile": "during the migration, until then",
    r"processor time": "CPU time",
    r"rights": "permissions",
}

_BANNED = [(re.compile(r"(?<![\w./-])(?:%s)(?![\w/-]|\.\w)" % p.replace(" ", r"\s+"), re.I), fix) for p, fix in BANNED.items()]
_LINK = re.compile(r"\]\(([^)\s]+)\)|\bsrc=\"([^\"]+)\"")
# A code span that holds a relative path, or the end of one: `proxy/request/fan_out.c`, `split.c`, `meta/leader/`.
_FILE = re.compile(r"`((?:[\w-]+/)*(?:[\w-]+\.(?:c|h|inc|py|sh|md)|[\w-]+/))`")
_IDENTIFIER = re.compile(r"\b(?:kw|KW)_\w+")
_PAGE_PATH = re.compile(r"(?<![\w/])docs/[\w/-]+\.md\b")
_C_TOKEN = re.compile(r"""//[^\n]*|/\*.*?\*/|'(?:\\.|[^'\\])*'|((?:"(?:\\.|[^"\\\n])*"\s*)+)""", re.S)
_PROGRAM_SOURCES = ("base/", "cli/", "cluster/", "lua/", "meta/", "proxy/", "raft/")


def tree_files():
    """Returns the paths of the source tree, relative to its root, without build output."""
    found = []
    for directory, subdirectories, names in os.walk(docs.REPO):
        generated = ("node_modules", "__pycache__", ".git", ".keyway", ".pytest_cache")
        at_root = Path(directory) == docs.REPO
        subdirectories[:] = [d for d in subdirectories if d not in generated and not (at_root and d.startswith("build"))]
        found += [os.path.relpath(os.path.join(directory, name), docs.REPO) for name in names]
    return sorted(found)


def read(path):
    return (docs.REPO / path).read_text(encoding="utf-8", errors="replace")


def line_at(text, offset):
    return text.count("\n", 0, offset) + 1


def add_anchor(taken, heading):
    """Returns the anchor that GitHub generates for the next heading of a page, and adds it to the set `taken`."""
    anchor = first = re.sub(r"[^\w\- ]", "", heading.strip().lower()).replace(" ", "-")
    repeats = 0
    while anchor in taken:
        repeats += 1
        anchor = f"{first}-{repeats}"
    taken.add(anchor)
    return anchor


def anchors(page):
    found = set()
    for heading in re.findall(r"^#+ +(.*)", docs.prose(page), re.M):
        add_anchor(found, heading)
    return found


def links(page):
    """Yields (line, link, target path, anchor) for each link of a page that stays within the repository."""
    text = re.sub(r"`[^`\n]*`", "code", docs.prose(page))
    for match in _LINK.finditer(text):
        link = match[1] or match[2]
        if "://" not in link:
            path, _, anchor = link.partition("#")
            yield line_at(text, match.start()), link, (page.parent / path).resolve() if path else page, anchor


def broken_links(page):
    for line, link, target, anchor in links(page):
        if not target.exists():
            yield line, f"broken link {link}"
        elif anchor and anchor not in anchors(target):
            yield line, f"no heading matches the link {link}"


def banned_phrases(text):
    for pattern, fix in _BANNED:
        for match in pattern.finditer(text):
            yield line_at(text, match.start()), f"do not write '{' '.join(match[0].split())}'; write: {fix}"


def string_literals(source):
    """Returns the C string literals that contain a space, each on its original line, with adjacent literals joined."""
    lines = [""] * (source.count("\n") + 1)
    for match in _C_TOKEN.finditer(source):
        if match[1] and " " in (text := re.sub(r'(?<!\\)"\s*"', "", match[1].strip()).replace("\\n", " ")):
            lines[line_at(source, match.start()) - 1] += text
    return "\n".join(lines)


def known_names(files):
    """Returns every way to refer to a file or directory by the end of its path, and every kw_ identifier."""
    names = set()
    for path in files:
        parts = path.split("/")
        for first in range(len(parts)):
            names.add("/".join(parts[first:]))
            names.update("/".join(parts[first:last]) + "/" for last in range(first + 1, len(parts)))
        if path.endswith((".c", ".h", ".lua")):
            names.update(_IDENTIFIER.findall(read(path)))
    return names


def unknown_names(page, known):
    for line, text in enumerate(docs.prose(page).split("\n"), 1):
        identifiers = re.findall(r"`(?:struct )?((?:kw|KW)_\w+)`", text)
        for name in _FILE.findall(text) + identifiers:
            if name not in known and not name.startswith(("build", "PREFIX/")):
                yield line, f"{name} does not exist"


def missing_pages(text):
    for match in _PAGE_PATH.finditer(text):
        if not (docs.REPO / match[0]).exists():
            yield line_at(text, match.start()), f"{match[0]} does not exist"


def unlisted_pages():
    """Returns the pages under docs/ that neither the index nor the README of their own directory links to."""
    listed = {target for index in docs.DOCS.rglob("README.md") for _, _, target, _ in links(index)}
    return sorted(set(docs.DOCS.rglob("*.md")) - listed - {docs.DOCS / "README.md"})


def problems():
    """Yields (path, line, message)."""
    files = tree_files()
    known = known_names(files)
    for page in docs.pages():
        for problem in (*broken_links(page), *unknown_names(page, known), *banned_phrases(docs.read(page))):
            yield page.relative_to(docs.REPO), *problem
    for page in unlisted_pages():
        yield page.relative_to(docs.REPO), 1, "docs/README.md does not link to this page"
    for path in files:
        if path.endswith(".md") or path.startswith(("tests/fuzz/", "tests/unit/meta/records/", "docs/", "tests/integration/docs/")):
            continue
        text = read(path)
        found = list(missing_pages(text))
        if path.startswith(_PROGRAM_SOURCES) and path.endswith((".c", ".h", ".inc")):
            found += banned_phrases(string_literals(text))
        elif path.startswith(("cmake/package/", "deploy/monitoring/")):
            found += banned_phrases(text)
        elif path.startswith("ansible/"):
            found += banned_phrases(re.sub(r"(?m)(^|\s)#.*", r"\1", text))
        yield from ((path, *problem) for problem in found)


def main():
    found = list(problems())
    for path, line, message in found:
        print(f"{path}:{line}: {message}")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
