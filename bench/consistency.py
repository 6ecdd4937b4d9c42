"""Measure what strict order costs next to `consistency per-slot`, and which races it prevents.

Each contract has a cluster of its own, with durable writes and a replica for each shard. They take turns in every round,
and a figure is the median of the rounds. CPU time is that of the proxies and all nodes. Relays add the delays, also
between a primary and its replica.
"""

import argparse
import collections
import contextlib
import dataclasses
import itertools
import random
import statistics
from collections.abc import Callable

import consistency_loads as loads
import consistency_races as races
import harness
import preflight
from consistency_loads import MS, NODE_COMMANDS, NODE_MB, PER_CPU, RATE, TOTAL_MB, TRIPS, Figures, Side, generated
from durability import stop_background_saves
from transaction_costs import Keyway

PER_SLOT, STRICT = "Per-slot", "Strict"


@dataclasses.dataclass(frozen=True)
class Setup:
    """Rows with equal setups share their clusters."""

    round_trip_s: float = 0
    workers: int = 1  # of all proxies together, but each has at least one
    only_for: str = ""  # the one row that uses these clusters, and runs only once


@dataclasses.dataclass
class Goal:
    """A limit for the strict figure relative to the per-slot one, or for the figure itself if it `is_absolute`."""

    unit: str
    limit: float | None = None
    is_absolute: bool = False

    def judge(self, figure: float, ratio: float) -> list[str]:
        """Returns the cells for the target and the verdict."""
        if self.limit is None:
            return ["-", "-"]
        value, is_floor = figure if self.is_absolute else ratio, self.unit in (PER_CPU, RATE)
        is_met = value >= self.limit if is_floor else value <= self.limit
        return [f"{'≥' if is_floor else '≤'} {self.limit:g} {self.unit if self.is_absolute else '×'}", "met" if is_met else "**missed**"]


@dataclasses.dataclass
class Row:
    title: str
    setup: Setup
    load: loads.Load
    goals: list[Goal]


NEAR, AT_1_MS, AT_5_MS = Setup(), Setup(0.001), Setup(0.005)
COMPETING, COMPETING_AT_5_MS = Setup(workers=4), Setup(0.005, workers=4)
ONE_TRIP = [Goal(TRIPS, 1.5, is_absolute=True)]
TWICE_THE_MEMORY = [Goal(NODE_MB, 2), Goal(TOTAL_MB, 2)]


def per_cpu(limit: float) -> list[Goal]:
    return [Goal(PER_CPU, limit)]


ROWS = {
    "get": Row("`GET`, 50 clients", NEAR, generated("get"), per_cpu(0.95)),
    "set": Row("`SET`, 50 clients", NEAR, generated("set"), per_cpu(0.95)),
    "get-pipeline": Row("Pipelines of 16 `GET`s, 50 clients", NEAR, generated("get", pipeline=16), per_cpu(0.85)),
    "mget": Row("`MGET` of 10 keys, 50 clients", NEAR, generated("mget10"), per_cpu(0.85)),
    "set-pipeline": Row("Pipelines of 16 `SET`s, 50 clients", NEAR, generated("set", pipeline=16), per_cpu(0.6)),
    "mset": Row("`MSET` of 10 keys, 50 clients", NEAR, generated("mset10"), per_cpu(0.55)),
    "shared": Row("100 limiter callers on one connection", NEAR, loads.shared_connection, per_cpu(0.6)),
    "ioredis": Row("100 limiter callers in ioredis", NEAR, loads.ioredis, per_cpu(0.6)),
    "set-long": Row("A pipeline of 30,000 `SET`s", NEAR, loads.large("set"), [Goal(MS, 3)]),
    "get-long": Row("A pipeline of 30,000 `GET`s", NEAR, loads.large("get"), [Goal(MS, 3)]),
    "mget-large": Row("`MGET` of 100,000 keys", NEAR, loads.large("mget"), [Goal(MS, 5)]),
    "del-large": Row("`DEL` of 100,000 keys", NEAR, loads.large("del"), [Goal(MS, 5)]),
    "streams": Row("A blocking read of 100 streams", NEAR, loads.blocked_stream_reader, [Goal(NODE_COMMANDS, 2)]),
    "blocked": Row("3,000 clients that block on three queues", NEAR, loads.blocked_crowd, [Goal(MS, 3)]),
    "beside-limiter": Row("Limiter calls next to `MSET`s", NEAR, loads.beside_batches(generated("evalsha")), [Goal(RATE, 0.9)]),
    "beside-bullmq": Row("BullMQ jobs next to `MSET`s", NEAR, loads.beside_batches(loads.bullmq), [Goal(RATE, 0.9)]),
    "beside-transfers": Row("Cross-slot scripts next to `MSET`s", NEAR, loads.beside_batches(loads.transfers), [Goal(RATE, 0.9)]),
    "set-1ms": Row("A pipeline of 100 `SET`s, 1 ms", AT_1_MS, generated("set", clients=1, pipeline=100), [Goal(MS, 5, is_absolute=True)]),
    "shared-1ms": Row("100 limiter callers on one connection, 1 ms", AT_1_MS, loads.shared_connection, [Goal(RATE, 0.45)]),
    "ioredis-1ms": Row("100 limiter callers in ioredis, 1 ms", AT_1_MS, loads.ioredis, [Goal(RATE, 0.45)]),
    "get-trips": Row("A pipeline of 16 `GET`s, 5 ms", AT_5_MS, generated("get", clients=1, pipeline=16), ONE_TRIP),
    "mget-trips": Row("`MGET` of 10 keys, 5 ms", AT_5_MS, generated("mget10", clients=1), ONE_TRIP),
    "mset-trips": Row("`MSET` of 10 keys, 5 ms", AT_5_MS, generated("mset10", clients=1), [Goal(TRIPS)]),
    "hot": Row("Pipelines of 16 `INCR`s on 16 counters, four workers", COMPETING, loads.hot_counters, per_cpu(0.3)),
    "zipfian": Row("Pipelines on Zipfian keys, 90% reads, four workers", COMPETING, loads.zipfian, per_cpu(0.3)),
    "hot-5ms": Row("The hot counters, 5 ms", COMPETING_AT_5_MS, loads.hot_counters, per_cpu(0.3)),
    "zipfian-5ms": Row("The Zipfian keys, 5 ms", COMPETING_AT_5_MS, loads.zipfian, per_cpu(0.3)),
    "memory-mget": Row("Peak growth for an `MGET` of 50 MB", Setup(only_for="mget"), loads.peak_memory("MGET"), TWICE_THE_MEMORY),
    "memory-mset": Row("Peak growth for an `MSET` of 50 MB", Setup(only_for="mset"), loads.peak_memory("MSET"), TWICE_THE_MEMORY),
}

RACES_NAME = "races"
RACE_ROUND_TRIPS_S = (0, 0.006, 0.006)  # unequal distances let a command overtake another
PARALLEL_TRIALS = 8
Trial = Callable[[races.Racers, str], bool]
RACES: dict[str, tuple[str, Trial]] = {
    "job": ("Missing jobs after `HSET`", races.job_after_hset),
    "job-multi": ("Missing jobs after a cross-slot `MULTI`", races.job_after_multi),
    "job-script": ("Missing jobs after a cross-slot script", races.job_after_script),
    "torn-mget": ("Transfers that `MGET` sees in part", races.torn_mget),
    "mixed-mset": ("Colliding `MSET`s that leave mixed values", races.mixed_mset),
    "split-del": ("`DEL`s that remove part of a `MULTI`'s keys", races.split_del),
}


# ---- The systems


def start_sides(stack: contextlib.ExitStack, options: argparse.Namespace, round_trips_s: tuple[float, ...], proxies: int, workers: int) -> dict[str, Side]:
    """Starts a cluster for each contract, with a shard for each of the round trips."""
    sides = {}
    for column, value in ((PER_SLOT, "per-slot"), (STRICT, "strict" if options.explicit else "default")):
        system = Keyway(
            harness.bin_path(""),
            shards=len(round_trips_s),
            round_trip=round_trips_s if any(round_trips_s) else 0,
            proxies=proxies,
            workers=max(1, workers // proxies),
            directives={"consistency": value},
        )
        stack.callback(system.close)
        stop_background_saves(system.cluster.nodes)
        assert system.client.ok("KEYWAY", "CONSISTENCY").decode() == column.lower(), f"'consistency {value}' is not {column.lower()}"
        pids = [*(proxy.pid for proxy in system.proxies), *(node.proc.pid for node in system.cluster.nodes)]
        sides[column] = Side(system.proxies, system.primaries, pids, max(round_trips_s), options.seconds, stack)
    return sides


def print_cells(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


# ---- Costs


def take_turns(sides: dict[str, Side], load: loads.Load, rounds: int) -> dict[str, list[Figures]]:
    """Returns each column's figures. The order is new in each round."""
    samples = collections.defaultdict(list)
    for _ in range(rounds):
        for column, side in random.sample(list(sides.items()), len(sides)):
            samples[column].append(load(side))
    return samples


def format_figure(figure: float) -> str:
    return f"{figure:,.0f}" if figure >= 100 else f"{figure:.2f}"


def measure_row(sides: dict[str, Side], name: str, rounds: int) -> None:
    row = ROWS[name]
    if not row.setup.only_for:
        take_turns(sides, row.load, 1)  # warms up
    samples = take_turns(sides, row.load, 1 if row.setup.only_for else rounds)
    pairs = list(zip(samples[STRICT], samples[PER_SLOT], strict=True))
    ratios = {unit: statistics.median(strict[unit] / per_slot[unit] for strict, per_slot in pairs) for unit in samples[STRICT][0]}
    relative = [f"{ratios[unit]:.2f}" if unit in ratios else "-" for unit in (PER_CPU, RATE)]
    for goal in row.goals:
        per_slot, strict = (statistics.median(figures[goal.unit] for figures in samples[column]) for column in (PER_SLOT, STRICT))
        figures = [format_figure(per_slot), format_figure(strict), f"{ratios[goal.unit]:.2f}"]
        print_cells(row.title, f"`{name}`", goal.unit, *figures, *goal.judge(strict, ratios[goal.unit]), *relative)


def measure_costs(names: list[str], options: argparse.Namespace) -> None:
    print(f"\n### Strict order on {options.shards} shards, with {options.proxies} {'proxy' if options.proxies == 1 else 'proxies'}\n")
    print_cells("Workload", "ID", "Unit", PER_SLOT, STRICT, "Ratio", "Target", "Verdict", "Ratio per CPU", "Ratio of rates")
    print("|---|---|---|--:|--:|--:|---|---|--:|--:|")
    for setup, group in itertools.groupby(names, lambda name: ROWS[name].setup):
        with contextlib.ExitStack() as stack:
            sides = start_sides(stack, options, (setup.round_trip_s,) * options.shards, options.proxies, options.workers or setup.workers)
            for side in sides.values():
                loads.fill(side)
            for name in group:
                measure_row(sides, name, options.rounds)


# ---- Races


def count_wrong(side: Side, trial: Trial, names: list[str]) -> int:
    def run(own_names: list[str]) -> int:
        with races.Racers(side, side.round_trip_s) as racers:
            return sum(trial(racers, name) for name in own_names)

    workers = [harness.Worker(run, names[first::PARALLEL_TRIALS]) for first in range(PARALLEL_TRIALS)]
    return sum(worker.finish(600) for worker in workers)


def measure_races(options: argparse.Namespace) -> None:
    print(f"\n### Wrong outcomes of {options.trials}, with 6 ms to two of three shards\n")
    print_cells("Workload", "ID", PER_SLOT, STRICT, "Target", "Verdict")
    print("|---|---|--:|--:|---|---|")
    with contextlib.ExitStack() as stack:
        sides = start_sides(stack, options, RACE_ROUND_TRIPS_S, proxies=2, workers=1)
        for name, (title, trial) in RACES.items():
            names = [f"{name}{number}" for number in range(options.trials)]
            per_slot, strict = (count_wrong(sides[column], trial, names) for column in (PER_SLOT, STRICT))
            print_cells(title, f"`{name}`", str(per_slot), str(strict), "0", "**missed**" if strict else "met")


def main(args: list[str]) -> None:
    all_names = [*ROWS, RACES_NAME]
    parser = argparse.ArgumentParser(prog="./dev bench consistency", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"Measure only these rows: {', '.join(all_names)}")
    parser.add_argument("--shards", type=int, default=3, metavar="N", help="Start N shards (default: 3)")
    parser.add_argument("--proxies", type=int, default=1, metavar="N", help="Spread the clients over N proxies (default: 1)")
    parser.add_argument("--workers", type=int, default=0, metavar="N", help="Divide N workers among the proxies (default: 1, or 4 for hot keys)")
    parser.add_argument("--rounds", type=int, default=7, metavar="N", help="Let the contracts take N turns (default: 7)")
    parser.add_argument("--seconds", type=float, default=0.5, metavar="S", help="Run each turn for S seconds (default: 0.5)")
    parser.add_argument("--trials", type=int, default=400, metavar="N", help="Run each race N times (default: 400)")
    parser.add_argument("--explicit", action="store_true", help="Set 'consistency strict' instead of using the default")
    options = parser.parse_args(args)
    if unknown := [name for name in options.rows if name not in all_names]:
        parser.error(f"Unknown row '{unknown[0]}'. Choose from {', '.join(all_names)}.")
    if min(options.shards, options.proxies, options.rounds, options.trials) < 1 or options.seconds <= 0 or options.workers < 0:
        parser.error("Every number must be positive.")
    preflight.end()
    chosen = options.rows or all_names
    if names := [name for name in ROWS if name in chosen]:
        measure_costs(names, options)
    if RACES_NAME in chosen:
        measure_races(options)
