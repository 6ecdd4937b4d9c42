"""Measure what durable writes cost, next to `durable off`, Keyway 0.2.0 and a plain server whose clients send WAIT.

The systems take turns in every round, and a figure is the median of the rounds. Every primary has a replica and an
append-only file. To use programs of 0.2.0 that you already have, set KEYWAY_PREVIOUS_BIN_DIR.
"""

import argparse
import collections
import contextlib
import dataclasses
import random
import statistics
from collections.abc import Callable
from typing import Any

import baseline
import generator
import harness
import measure
import preflight
from delay_relay import DelayRelay
from transaction_costs import Keyway

DEFAULT, OFF, PREVIOUS, PREVIOUS_IN_SYNC = "Default", "`durable off`", "0.2.0", "0.2.0 `in-sync`"
PLAIN, PLAIN_WAIT = "Plain server", "Plain server, `WAIT 1 0`"
COLUMNS = (DEFAULT, OFF, PREVIOUS, PREVIOUS_IN_SYNC, PLAIN, PLAIN_WAIT)
KEYS = 100000
ROUND_TRIP_S = 0.04  # long enough for the time in the programs not to count
MAX_ROUND_TRIPS = 1.7

SET = ("SET key:__rand__ __value__",)
TRANSFER = ("MULTI", "DECR from:__rand__", "INCR to:__rand__", "EXEC")


@dataclasses.dataclass
class Load:
    title: str
    commands: tuple[str, ...]  # of one request
    target: float
    reference: str = OFF
    clients: int = 50
    pipeline: int = 1
    writes: bool = True


LOADS = {
    "set": Load("`SET`, 50 clients", SET, 0.75),
    "set-pipeline": Load("`SET`, 50 clients with pipelines of 16", SET, 0.8, pipeline=16),
    "set-alone": Load("`SET`, one client", SET, 0.5, clients=1),
    "get": Load("`GET`, 50 clients", ("GET key:__rand__",), 0.9, writes=False),
    "transfer": Load("Transfers with `MULTI`, relative to 0.2.0", TRANSFER, 1.1, reference=PREVIOUS),
}
TRIPS = "round-trips"


@dataclasses.dataclass
class Side:
    """One column: where its clients connect, and the processes that serve them."""

    port: int
    pids: list[int]
    sends_wait: bool = False


def stop_background_saves(nodes: list[harness.Server]) -> None:
    """A save would slow whichever system has its turn."""
    for node in nodes:
        node("CONFIG", "SET", "auto-aof-rewrite-percentage", 0, "save", "")


def start_keyway(stack: contextlib.ExitStack, bin_dir: str, round_trip_s: float, levels: dict[str, str | None]) -> dict[str, Side]:
    """Starts a cluster, with a proxy for each column in `levels`. None leaves `durable` at its default."""
    system = Keyway(bin_dir, round_trip=round_trip_s, proxies=len(levels))
    stack.callback(system.close)
    stop_background_saves(system.cluster.nodes)
    sides = {}
    for proxy, (column, level) in zip(system.proxies, levels.items(), strict=True):
        if level:
            with proxy.client() as client:
                client.ok("CONFIG", "SET", "durable", level)
        sides[column] = Side(proxy.port, [proxy.pid, *(node.proc.pid for node in system.cluster.nodes)])
    return sides


def start_plain(stack: contextlib.ExitStack, round_trip_s: float) -> dict[str, Side]:
    server = stack.enter_context(measure.PlainServer())
    (replica,) = server.replicas
    stop_background_saves([server, replica])
    port = server.port
    if round_trip_s:
        port = DelayRelay(server.port, round_trip_s / 2).listener.getsockname()[1]
        replica("REPLICAOF", harness.HOST, port)
        harness.wait_until(lambda: replica.info("replication")["master_link_status"] == "up", 60, "the replica to use the relay")
    pids = [server.proc.pid, replica.proc.pid]
    return {PLAIN: Side(port, pids), PLAIN_WAIT: Side(port, pids, sends_wait=True)}


def start_sides(stack: contextlib.ExitStack, previous_dir: str | None, round_trip_s: float) -> dict[str, Side]:
    sides = start_keyway(stack, harness.bin_path(""), round_trip_s, {DEFAULT: None, OFF: "off"}) | start_plain(stack, round_trip_s)
    if previous_dir:
        sides |= start_keyway(stack, previous_dir, round_trip_s, {PREVIOUS: None, PREVIOUS_IN_SYNC: "in-sync"})
    return sides


def run_load(side: Side, load: Load, seconds: float) -> dict[str, Any]:
    commands = [*load.commands, *(["WAIT 1 0"] if side.sends_wait and load.writes else [])]
    args = ["--workload", "command", "--together", "--connections", load.clients, "--pipeline", load.pipeline, "--keys", KEYS, "--size", 16]
    args += [word for command in commands for word in ("--command", command)]
    args += ["--seconds", seconds, "--warmup", 2 * load.clients * load.pipeline, "--watch", ",".join(map(str, side.pids))]
    result = generator.run(["--targets", f"{harness.HOST}:{side.port}"], args, seconds)
    assert not result["errors"], result["first_error"]
    return result


def take_turns(sides: dict[str, Side], rounds: int, sample: Callable[[Side], float]) -> dict[str, list[float]]:
    """Returns each column's samples. The order is new in each round, and the first round only warms up."""
    samples = collections.defaultdict(list)
    for _ in range(1 + rounds):
        for column, side in random.sample(list(sides.items()), len(sides)):
            samples[column].append(sample(side))
    return {column: values[1:] for column, values in samples.items()}


def print_row(title: str, name: str, figures: dict[str, float], target: str, is_met: bool | None) -> None:
    cells = [f"{figures[column]:.2f}" if column in figures else "-" for column in COLUMNS]
    verdict = {True: "met", False: "**missed**", None: "unknown"}[is_met]
    print(f"| {' | '.join([title, f'`{name}`', *cells, target, verdict])} |", flush=True)


def print_header(title: str) -> None:
    print(f"\n### {title}\n\n| Workload | ID | {' | '.join(COLUMNS)} | Target | Verdict |")
    print(f"|---|---|{'--:|' * len(COLUMNS)}---|---|")


def measure_throughput(sides: dict[str, Side], name: str, options: argparse.Namespace) -> None:
    load = LOADS[name]

    def per_cpu_second(side: Side) -> float:
        result = run_load(side, load, options.seconds)
        return result["requests"] / sum(result["watched_cpu_seconds"])

    if load.reference not in sides:
        print_row(load.title, name, {}, f"≥ {load.target}", None)
        return
    samples = take_turns(sides, options.rounds, per_cpu_second)
    ratios = {
        column: statistics.median(own / reference for own, reference in zip(values, samples[load.reference], strict=True))
        for column, values in samples.items()
    }
    print_row(load.title, name, ratios, f"≥ {load.target}", ratios[DEFAULT] >= load.target)


def measure_round_trips(sides: dict[str, Side], options: argparse.Namespace) -> None:
    load = LOADS["set"]

    def round_trips(side: Side) -> float:
        """Each client always has one request in flight, so the rate gives the mean latency."""
        return load.clients / run_load(side, load, 4 * options.seconds)["per_second"] / ROUND_TRIP_S

    medians = {column: statistics.median(values) for column, values in take_turns(sides, min(options.rounds, 3), round_trips).items()}
    print_row(load.title, TRIPS, medians, f"≤ {MAX_ROUND_TRIPS}", medians[DEFAULT] <= MAX_ROUND_TRIPS)


def main(args: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="./dev bench durability", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=[*LOADS, TRIPS], default=[*LOADS, TRIPS], help="Measure only these rows")
    parser.add_argument("--rounds", type=int, default=9, metavar="N", help="Let the systems take N turns (default: 9)")
    parser.add_argument("--seconds", type=float, default=0.5, metavar="S", help="Run each turn for S seconds (default: 0.5)")
    parser.add_argument("--no-baseline", dest="baseline", action="store_false", help="Do not build and measure Keyway 0.2.0")
    options = parser.parse_args(args)
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive.")
    preflight.end()
    previous_dir = None
    if options.baseline:
        previous_dir = harness.PREVIOUS_BIN_DIR or baseline.build(baseline.PREVIOUS_COMMIT, ["keyway-proxy", "keyway-meta", "keyway-cli", "keyway-module"])

    if names := [name for name in LOADS if name in options.only]:
        with contextlib.ExitStack() as stack:
            sides = start_sides(stack, previous_dir, 0)
            for side in sides.values():
                generator.run(["--targets", f"{harness.HOST}:{side.port}"], ["--workload", "get", "--fill", "--keys", KEYS, "--size", 16, "--requests", 1])
            print_header("Throughput per CPU second of the proxy and all nodes, relative to `durable off`")
            for name in names:
                measure_throughput(sides, name, options)
    if TRIPS in options.only:
        with contextlib.ExitStack() as stack:
            sides = start_sides(stack, previous_dir, ROUND_TRIP_S)
            print_header("Round trips of a write")
            measure_round_trips(sides, options)
