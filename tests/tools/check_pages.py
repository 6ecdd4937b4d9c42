#!/usr/bin/python3
"""
Prints every file, function or type of ours that a page names and that is not there: whoever moves or renames one takes the
pages along. A page may name a file by the end of its path. Exit code 1 when something is missing.
"""

import os
import re
import sys

PAGES = ("README.md", "CONTRIBUTING.md", "docs/")
# `proxy/request/split.c`, `split.c`, `raft/leader/`; not `.keyway/`, nor what has a blank, a star or a variable in it.
NAME = re.compile(r"`((?:[\w-]+/)*(?:[\w-]+\.(?:c|h|inc|py|sh|md)|[\w-]+/))`")

IDENTIFIER = re.compile(r"`(?:struct )?((?:kw|KW)_\w+)`")


def tree_files():
    """The files of the source tree, without build output. This does not need git, so it works in an exported tree."""
    for directory, subdirectories, names in os.walk("."):
        generated = ("node_modules", "__pycache__") + ((".git", ".keyway", "build") if directory == "." else ())
        subdirectories[:] = [d for d in subdirectories if d not in generated and not d.startswith("build-")]
        yield from (os.path.relpath(os.path.join(directory, name)) for name in names)


def ends_of_paths():
    """Every way to name a file or a folder of the tree."""
    names = set()
    for path in tree_files():
        parts = path.split("/")
        for first in range(len(parts)):
            names.add("/".join(parts[first:]))
            names.update("/".join(parts[first:last]) + "/" for last in range(first + 1, len(parts)))
    return names


def identifiers():
    names = set()
    for path in (path for path in tree_files() if path.endswith((".c", ".h", ".lua"))):
        with open(path, encoding="utf-8", errors="replace") as source:
            names.update(re.findall(r"\b(?:kw|KW)_\w+", source.read()))
    return names


def main():
    there = ends_of_paths() | identifiers()
    missing = 0
    for page in tree_files():
        if not (page.startswith(PAGES) and page.endswith(".md")):
            continue
        with open(page) as lines:
            for number, line in enumerate(lines, 1):
                for name in NAME.findall(line) + IDENTIFIER.findall(line):
                    if name not in there and not name.startswith(("build", "PREFIX/")):
                        print("%s:%d: there is no %s" % (page, number, name))
                        missing += 1
    if missing:
        sys.exit(1)
    print("All files and functions that pages name are there.")


main()
