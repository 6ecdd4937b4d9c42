#!/usr/bin/env python3
"""
Usage: cli_reference.py KEYWAY_CLI PAGE

Regenerates the command reference in PAGE from the --help output of KEYWAY_CLI. Keeps the text above MARKER.
"""

import re
import subprocess
import sys
from pathlib import Path

MARKER = "<!-- Everything below is generated from --help by `./dev docs`. Do not edit it. -->\n"


def help_pages(program):
    """Returns the help text by name: "" for the top level, then each command followed by its actions."""

    def help_of(name):
        return subprocess.run([program, *name.split(), "--help"], capture_output=True, text=True, check=True).stdout

    pages = {"": help_of("")}
    for command in re.findall(r"^  (?!help )([a-z]+)  ", pages[""], re.M):
        pages[command] = help_of(command)
        for action in re.findall(r"^  ([a-z]+)  ", section(pages[command], "Actions"), re.M):
            pages[f"{command} {action}"] = help_of(f"{command} {action}")
    return pages


def section(text, heading):
    """Returns the indented lines under a heading of a help page, or "" if the page has no such heading."""
    found = re.search(rf"^{heading}:\n((?:(?: .*)?\n)*)", text, re.M)
    return found[1] if found else ""


def render(program, current):
    """Returns the page whose text is `current`, with everything after MARKER regenerated."""
    pages = help_pages(program)
    commands = ", ".join(f"[{name}](#keyway-cli-{name})" for name in sorted(pages) if name and " " not in name)
    parts = [current[: current.index(MARKER)] + MARKER, "## Commands\n", commands.replace(", ", ",\n") + "\n"]
    for name, text in pages.items():
        if name:
            parts.append(f"{'####' if ' ' in name else '###'} keyway-cli {name}\n")
        parts.append(f"```text\n{text}```\n")
    return "\n".join(parts)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__.strip())
    page = Path(sys.argv[2])
    page.write_text(render(sys.argv[1], page.read_text(encoding="utf-8")), encoding="utf-8")
