"""Time every command through each interface, and every command of keyway-cli, on small, large and ten times larger inputs.

A figure is the CPU time of the proxy and all nodes, relative to a plain server with a replica. Keyway has three shards
and the shipped defaults. The worst rows come first.
"""

import argparse
import collections
import dataclasses
import fnmatch
import json
import os
import random
import sys

import cliffs_calls
import cliffs_cli
import cliffs_commands
import cliffs_rename
import cliffs_systems
import command_specs
import harness
import preflight
from cliffs_commands import INTERFACES, SMALL, Cell

PARTS = ("commands", "cli", "rename")
MAX_EXTRA_GROWTH = 2  # relative to the plain server's, or to the input's; anything less is within the noise


@dataclasses.dataclass
class Row:
    call: str
    interface: str
    limit: int
    cells: list[Cell | None]  # by size

    @property
    def ratios(self) -> list[float | None]:
        return [cell.keyway / cell.plain if cell else None for cell in self.cells]

    @property
    def growth(self) -> tuple[float, float] | None:
        """From the large input to the largest, on Keyway and on the plain server."""
        _, large, largest = self.cells
        return (largest.keyway / large.keyway, largest.plain / large.plain) if large and largest else None

    @property
    def badness(self) -> float:
        """Above 1, the row misses a target."""
        ratio = max(ratio or 0 for ratio in self.ratios) / self.limit
        return max(ratio, self.growth[0] / max(self.growth[1], 1) / MAX_EXTRA_GROWTH if self.growth else 0)


def matches(text: str, patterns: list[str]) -> bool:
    return any(fnmatch.fnmatch(text.lower(), pattern.lower()) for pattern in patterns)


def measure_commands(keyway: cliffs_systems.Keyway, plain: cliffs_systems.System, sizes: list[int], options: argparse.Namespace) -> list[Row]:
    with plain.client() as client:
        calls = [call for call in cliffs_calls.calls_of(command_specs.Specs(client)) if matches(call.words[0], options.commands)]
    rows: dict[tuple[cliffs_calls.Call, str], Row] = {}
    for interface in (interface for interface in INTERFACES if matches(interface.name, options.interfaces)):
        for index, size in enumerate(sizes):
            print(f"{interface.name}: {size:,} elements", file=sys.stderr, flush=True)
            for call, cell in cliffs_commands.run(keyway, plain, calls, interface, size, options.seed, options.rounds):
                row = rows.setdefault((call, interface.name), Row(call.title, interface.name, interface.limit(call), [None] * len(sizes)))
                row.cells[index] = cell
    return sorted(rows.values(), key=lambda row: -row.badness)


def print_commands(rows: list[Row], sizes: list[int], count: int) -> None:
    print(f"\n### Commands: {sum(row.badness <= 1 for row in rows):,} of {len(rows):,} rows meet their targets\n")
    print(f"| Call | Interface | {' | '.join(f'{size:,}' for size in sizes)} | Limit | Largest, in ms | Growth | Plain growth | Verdict |")
    print(f"|---|---|{'--:|' * (len(sizes) + 4)}---|")
    for row in rows[:count]:
        largest = next(cell for cell in reversed(row.cells) if cell)
        figures = [*(f"{ratio:.1f}" if ratio else "-" for ratio in row.ratios), str(row.limit), f"{1000 * largest.keyway:.2f}"]
        figures += [f"{growth:.1f}" for growth in row.growth] if row.growth else ["-", "-"]
        print(f"| `{row.call}` | {row.interface} | {' | '.join(figures)} | {'met' if row.badness <= 1 else '**missed**'} |")

    print("\n### The median row of each interface\n")
    print(f"| Interface | Rows | Missed | {' | '.join(f'{size:,}' for size in sizes)} |\n|---|{'--:|' * (len(sizes) + 2)}")
    for interface in INTERFACES:
        if own := [row for row in rows if row.interface == interface.name]:
            columns = [sorted(ratio for row in own if (ratio := row.ratios[index])) for index in range(len(sizes))]
            medians = [f"{column[len(column) // 2]:.1f}" if column else "-" for column in columns]
            print(f"| {interface.name} | {len(own)} | {sum(row.badness > 1 for row in own)} | {' | '.join(medians)} |", flush=True)


def print_cli(sizes: list[int], seed: int) -> None:
    untimed = cliffs_cli.untimed_commands()
    assert not untimed, f"bench/cliffs_cli.py lacks these commands: {', '.join(sorted(untimed))}"
    rows = collections.defaultdict(list)
    for size in sizes:
        print(f"keyway-cli: {size:,} keys", file=sys.stderr, flush=True)
        for title, seconds in cliffs_cli.run(size, seed):
            rows[title].append(seconds)
    print("\n### keyway-cli: CPU seconds of the command and the cluster\n")
    print(f"| Command | {' | '.join(f'{size:,} keys' for size in sizes)} | Growth | Verdict |\n|---|{'--:|' * (len(sizes) + 1)}---|")
    for title, samples in sorted(rows.items(), key=lambda item: -item[1][-1]):
        growth = samples[-1] / samples[-2]
        verdict = "met" if growth <= MAX_EXTRA_GROWTH * sizes[-1] / sizes[-2] else "**missed**"
        print(f"| `{title}` | {' | '.join(f'{seconds:.2f}' for seconds in samples)} | {growth:.1f} | {verdict} |", flush=True)


def print_rename(keyway: cliffs_systems.Keyway, plain: cliffs_systems.System, options: argparse.Namespace) -> None:
    print(f"\n### RENAME of a leaderboard with {options.members:,} members\n")
    print("| Destination | Duration, in s | Longest wait of a writer, in ms | On a plain server | Verdict |\n|---|--:|--:|--:|---|")
    for title, (seconds, wait), (_, plain_wait) in cliffs_rename.run(keyway, plain, options.members, options.seed):
        verdict = "met" if wait < cliffs_rename.MAX_WAIT_SECONDS else "**missed**"
        print(f"| {title} | {seconds:.1f} | {1000 * wait:.0f} | {1000 * plain_wait:.0f} | {verdict} |", flush=True)


def parse(args: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./dev bench cliffs", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="Measure only these parts")
    parser.add_argument("--commands", nargs="+", default=["*"], metavar="PATTERN", help="Time only these commands, such as 'z*store'")
    parser.add_argument("--interfaces", nargs="+", default=["*"], metavar="PATTERN", help="Use only these interfaces, such as '*shards'")
    parser.add_argument("--large", type=int, default=10000, metavar="N", help="Give a large input about N elements or keys (default: 10000)")
    parser.add_argument("--members", type=int, default=2000000, metavar="N", help="Rename a leaderboard with N members (default: 2000000)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="Let the systems take N turns for each figure (default: 3)")
    parser.add_argument("--rows", type=int, default=100, metavar="N", help="Print the N worst rows (default: 100)")
    parser.add_argument("--seed", type=int, default=harness.SEED, help="Choose the sizes, values and slots with this seed (default: a random one)")
    parser.add_argument("--json", default=os.path.join(harness.REPO, "build", "cliffs.json"), help="Save all rows to this file (default: %(default)s)")
    options = parser.parse_args(args)
    if min(options.large, options.members, options.rounds, options.rows) < 1:
        parser.error("--large, --members, --rounds and --rows must be positive.")
    return options


def main(args: list[str]) -> None:
    options = parse(args)
    preflight.end()
    large = round(options.large * random.Random(options.seed).uniform(1, 1.2))
    sizes = [SMALL, large, 10 * large]
    print(f"Seed {options.seed}")
    if {"commands", "rename"} & set(options.only):
        with cliffs_systems.keyway() as keyway, cliffs_systems.plain() as plain:
            if "commands" in options.only:
                rows = measure_commands(keyway, plain, sizes, options)
                print_commands(rows, sizes, options.rows)
                with open(options.json, "w") as f:
                    json.dump({"kind": "cliffs", "seed": options.seed, "sizes": sizes, "rows": list(map(dataclasses.asdict, rows))}, f)
            if "rename" in options.only:
                print_rename(keyway, plain, options)
    if "cli" in options.only:
        print_cli(sizes, options.seed)
