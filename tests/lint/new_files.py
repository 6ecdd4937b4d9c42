#!/usr/bin/python3
"""Prints the source files that are new after 0.2.0, and therefore linted. It needs no git history.

older_files.txt lists the sources of 0.2.0, each with a sample of its lines. A file is older if its path is listed, or if
it resembles a listed file that no longer exists. If a file has moved and also changed too much, correct its path there.
"""

import argparse
import dataclasses
import io
import re
import subprocess
import sys
import tarfile
import zlib
from pathlib import Path, PurePath

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tools"))

import check_pages  # noqa: E402

ROOT = Path(__file__).resolve().parents[2]
OLDER_FILES = ROOT / "tests/lint/older_files.txt"
LAST_OLDER_COMMIT = "dd114b91"

LANGUAGES = {".c": "c", ".h": "c", ".inc": "c", ".py": "python", ".js": "javascript", ".cjs": "javascript", ".mjs": "javascript"}
INTERPRETERS = {b"python": "python", b"node": "javascript"}

SAMPLE_SIZE = 16
SHORTEST_SAMPLED_LINE = 12  # Shorter lines, such as "return 0;", are in every file.
MIN_RESEMBLANCE = 0.4


def language_of(path, content):
    """Returns "c", "python", "javascript" or None. The first line decides for a program without a known extension."""
    interpreter = re.match(rb"#!.*\b(python|node)", content)
    return LANGUAGES.get(PurePath(path).suffix) or (interpreter and INTERPRETERS[interpreter[1]])


def line_hashes(content):
    """Returns 16 bits for each distinct line, in a pseudorandom order. Includes are left out, because a move changes them."""
    lines = {line.strip() for line in content.splitlines()}
    hashes = [zlib.crc32(line) for line in lines if len(line) >= SHORTEST_SAMPLED_LINE and not line.startswith(b"#include")]
    return [value & 0xFFFF for value in sorted(hashes)]


@dataclasses.dataclass
class OlderFile:
    path: str
    line_count: int
    sample: list

    @classmethod
    def of(cls, path, content):
        hashes = line_hashes(content)
        return cls(path, len(hashes), hashes[:SAMPLE_SIZE])

    @classmethod
    def parse(cls, row):
        path, line_count, *sample = row.split()
        return cls(path, int(line_count), [int(value, 16) for value in sample])

    def row(self):
        return " ".join([self.path, str(self.line_count), *(f"{value:04x}" for value in self.sample)])

    def resemblance(self, hashes):
        """Estimates the lines that both files have, as a share of the larger file."""
        if not self.sample:
            return 0
        kept = sum(value in hashes for value in self.sample) / len(self.sample)
        return kept * self.line_count / max(self.line_count, len(hashes))


def new_paths(sources, older_files):
    """Returns the paths in `sources`, a dictionary of contents, that are neither older files nor their successors."""
    listed = {older.path for older in older_files}
    unlisted = {path: set(line_hashes(content)) for path, content in sources.items() if path not in listed}
    gone = [older for older in older_files if older.path not in sources]
    pairs = [(older.resemblance(hashes), older.path, path) for older in gone for path, hashes in unlisted.items()]

    # An older file has at most one successor, so its copies and the smaller parts of a split are new.
    successors = {}
    for resemblance, older_path, path in sorted(pairs, reverse=True):
        if resemblance >= MIN_RESEMBLANCE and path not in successors.values():
            successors.setdefault(older_path, path)
    return sorted(set(unlisted) - set(successors.values()))


def only_sources(contents):
    return {path: content for path, content in contents if language_of(path, content) and not path.startswith("tests/fuzz/cases/")}


def sources_in_tree():
    """Leaves out the hidden directories of tools, such as a virtual environment."""
    paths = [path for path in check_pages.tree_files() if path.startswith(".ci/") or not re.match(r"\.[^/]*/", path)]
    return only_sources((path, (ROOT / path).read_bytes()) for path in paths if (ROOT / path).is_file())


def sources_in_commit(commit):
    with tarfile.open(fileobj=io.BytesIO(subprocess.check_output(["git", "archive", commit], cwd=ROOT))) as archive:
        return only_sources((member.name, archive.extractfile(member).read()) for member in archive if member.isfile())


def read_older_files():
    return [OlderFile.parse(row) for row in OLDER_FILES.read_text().splitlines() if not row.startswith("#")]


def record_older_files():
    rows = [OlderFile.of(path, content).row() for path, content in sorted(sources_in_commit(LAST_OLDER_COMMIT).items())]
    OLDER_FILES.write_text("\n".join(["# PATH LINES SAMPLE... for each source of 0.2.0. See new_files.py. Do not add files.", *rows, ""]))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    choice = parser.add_mutually_exclusive_group(required=True)
    choice.add_argument("language", nargs="?", choices=sorted(set(LANGUAGES.values())), help="Print the new files in this language")
    choice.add_argument("--record", action="store_true", help=f"Write older_files.txt from commit {LAST_OLDER_COMMIT}")
    options = parser.parse_args()
    if options.record:
        record_older_files()
        return
    sources = sources_in_tree()
    for path in new_paths(sources, read_older_files()):
        if language_of(path, sources[path]) == options.language:
            print(path)


if __name__ == "__main__":
    main()
