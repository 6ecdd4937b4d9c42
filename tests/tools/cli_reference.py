#!/usr/bin/env python3
"""
Usage: cli_reference.py KEYWAY_CLI PAGE

Regenerates the command reference in PAGE from the --help output of KEYWAY_CLI. Keeps the text above MARKER.
The reference lists every command with its usage, options and exit codes, and states each repeated part once. The
descriptions and examples stay in --help.
"""

import re
import subprocess
import sys
import textwrap
from collections import Counter, defaultdict
from pathlib import Path

MARKER = "<!-- Everything below is generated from --help by `./dev docs`. Do not edit it. -->\n"
SHARED_FROM = 3  # an option or a list of exit codes is shared if this many commands have it

POINTER = re.compile(r"Cluster options \(`|Actions:|Run `keyway-cli \w+ ACTION --help`")  # blocks that only point to other help


def has_own_usage(pages, name):
    """Returns False for a command that only groups its actions. `pages` is the result of help_pages()."""
    actions = [other for other in pages if other.startswith(name + " ")]
    usage = [line for line in section(pages[name], "Usage").splitlines() if line.startswith("  keyway-cli")]
    return any(not line.startswith(tuple("  keyway-cli %s " % action for action in actions)) for line in usage)


def help_pages(program):
    """Returns the help text by name: "" for the top level, then each command followed by its actions."""

    def help_of(name):
        return subprocess.run([program, *name.split(), "--help"], capture_output=True, text=True, check=True).stdout

    pages = {"": help_of("")}
    for command in re.findall(r"^  (?!help )([a-z][a-z-]+)  ", pages[""].partition("\nCredentials file")[0], re.M):
        pages[command] = help_of(command)
        for action in re.findall(r"^  ([a-z]+)  ", section(pages[command], "Actions"), re.M):
            pages[f"{command} {action}"] = help_of(f"{command} {action}")
    return pages


def section(text, heading):
    """Returns the indented lines under a heading of a help page, or "" if the page has no such heading."""
    found = re.search(rf"^{heading}:\n((?:(?: .*)?\n)*)", text, re.M)
    return found[1] if found else ""


def blocks(text):
    """Splits a help page into paragraphs and sections."""
    return re.split(r"\n\n(?=\S)", text.strip())


def rows(text, heading):
    """Returns the entries of a section. Examples are separated by blank lines, and other entries continue on deeper lines."""
    body = section(text, heading).rstrip()
    return re.split(r"\n\n" if heading == "Examples" else r"\n(?=  \S)", body) if body else []


def own_rows(pages, name, heading):
    """Returns the entries of a section that neither the command's actions nor the top-level help have."""
    actions = [text for other, text in pages.items() if other.startswith(name + " ")]
    if actions and heading == "Options":  # they apply to the command itself only if it runs without an action
        actions = [] if own_rows(pages, name, "Usage") else actions
    elsewhere = {row for text in (pages[""], *actions) for row in rows(text, heading)}
    return [row for row in rows(pages[name], heading) if row not in elsewhere and not row.startswith("  -h, --help")]


def own_blocks(pages, name):
    """Returns the summary, the usage and the exit codes of a command."""
    summary, *rest = blocks(pages[name])
    found = [summary]
    for block in rest:
        heading = block.partition(":\n")[0]
        if heading == "Usage":
            usage = re.sub(r"\s+\[options\]", "", "\n".join(own_rows(pages, name, heading)))
            if usage not in ("", f"  keyway-cli {name}"):
                found.append("Usage:\n" + usage)
        elif heading == "Exit codes":
            found.append(block)
        elif name.startswith("local ") and heading == block and not POINTER.match(block):
            found.append(block)  # `./dev up --help` prints this text before there is a build
    return found


def shared_options(options):
    """Returns the entries of the options that many commands share. If the descriptions differ, the most common one is shared."""
    by_name = {}
    for row, count in Counter(row for entries in options.values() for row in entries).most_common():
        if count >= SHARED_FROM:
            by_name.setdefault(row.split()[0], row)
    return sorted(by_name.values())


def option_block(entries, shared, inherited):
    """Describes a command's own options, and only names those that are shared or that its parent command describes."""
    lines = [row for row in entries if row not in shared and row not in inherited]
    lines = ["Options:", *lines] if lines else []
    for label, described in (("Shared options:", shared), ("As above:", set(inherited) - set(shared))):
        if names := [row.split()[0] for row in entries if row in described]:
            lines.append(textwrap.fill(" ".join([label, *names]), 80, subsequent_indent="  ", break_on_hyphens=False))
    return "\n".join(lines)


def fenced(parts):
    return "```text\n" + "\n\n".join(filter(None, parts)) + "\n```\n"


def links(names):
    return ",\n".join(f"[{name}](#keyway-cli-{name.replace(' ', '-')})" for name in names)


def render(program, current):
    """Returns the page whose text is `current`, with everything after MARKER regenerated."""
    pages = help_pages(program)
    content = {name: own_blocks(pages, name) for name in pages if name}
    options = {name: own_rows(pages, name, "Options") for name in content}
    shared = shared_options(options)
    users = defaultdict(list)
    for name in content:
        for block in content[name]:
            users[block].append(name)

    parts = [current[: current.index(MARKER)] + MARKER, "## Commands\n"]
    for group, _, listing in (block.partition(":\n") for block in blocks(pages[""])):
        if names := [name for name in re.findall(r"^  (\S+)  ", listing, re.M) if name in content]:
            parts.append(f"**{group}:**\n{links(names)}\n")
    for name in content:
        own = [block for block in content[name] if len(users[block]) < SHARED_FROM]
        inherited = options[name.split()[0]] if " " in name else []
        parts.append(f"{'####' if ' ' in name else '###'} keyway-cli {name}\n")
        parts.append(fenced([*own, option_block(options[name], shared, inherited)]))
    parts += ["## Global options\n", fenced(block for block in blocks(pages[""]) if re.match(r"(\w+ o|O)ptions\b.*:\n  --", block))]
    parts += ["## Shared options\n", fenced(["\n".join(shared)]), "## Shared exit codes\n"]
    for block, names in users.items():
        if len(names) >= SHARED_FROM:
            parts += [f"For {links(names)}:\n", fenced([block])]
    return "\n".join(parts)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__.strip())
    page = Path(sys.argv[2])
    page.write_text(render(sys.argv[1], page.read_text(encoding="utf-8")), encoding="utf-8")
