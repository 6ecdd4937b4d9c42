"""
Measure unmodified Sidekiq and Celery with their learned families, next to a plain server and to automatic slot moves.

Commit 4bde696a is the last one that moved slots that were used together to one shard. All systems run at the same time and
take turns in each round, so that a noisy host affects them alike. Each round adds a backlog with one producer, and then
runs most of it with one worker. The CPU time is that of the server side: all Redis nodes, the proxy and the metadata node.

  ./dev bench job_queues
  ./dev bench job_queues --libraries sidekiq --rounds 3
"""

import argparse
import contextlib
import os
import statistics
import subprocess
import time
from collections.abc import Callable
from typing import NamedTuple

import baseline
import harness
import measure
import preflight
import transaction_costs
from delay_relay import DelayRelay
from meta_harness import pairs
from queue_programs import LIBRARIES, Library, QueueWorker
from transactions import number, print_table

BASELINE = "4bde696a"
KEYWAY, MOVED, PLAIN = "Keyway", "With slot moves", "Plain server"
BACKLOGS = {"sidekiq": 10000, "celery": 400}
ROUND_TRIPS_S = (0, 0.0005)
MEASURED_SHARE = 0.7  # Sidekiq's last jobs are scheduled ones, which would measure its poller
WARM_UP_JOBS = 100  # few enough that no slot is too large to move
SETTLED_S = 12  # without another slot move
TIMEOUT_S = 300


class Rate(NamedTuple):
    per_second: float
    per_cpu_second: float


class System:
    """Keyway from `bin_dir`, or a plain server if that is None."""

    def __init__(self, stack: contextlib.ExitStack, bin_dir: str | None, round_trip_s: float, moves_slots: bool = False) -> None:
        if bin_dir:
            keyway = transaction_costs.Keyway(bin_dir, round_trip=round_trip_s, moves_slots=moves_slots)
            stack.callback(keyway.close)
            self.client, self.port, self.node = keyway.client, keyway.proxy.port, keyway.primaries[0]
            self.pids = [process.proc.pid for process in (*keyway.cluster.nodes, keyway.proxy, *keyway.meta.nodes)]
        else:
            server = stack.enter_context(measure.PlainServer())
            self.client, self.port = server.client(timeout=TIMEOUT_S), server.port
            self.pids = [process.proc.pid for process in (server, *server.replicas)]
            if round_trip_s:
                self.port = DelayRelay(server.port, round_trip_s / 2).listener.getsockname()[1]

    def slot_map(self) -> list[tuple[int, int, bytes]]:
        return [(first, last, owner[2]) for first, last, owner, *_ in self.node("CLUSTER", "SLOTS")]

    def rate(self, work: Callable[[], int]) -> Rate:
        """`work` returns its number of jobs."""
        began = time.monotonic()
        with measure.CpuTimer({"servers": self.pids}) as cpu:
            jobs = work()
        return Rate(jobs / (time.monotonic() - began), jobs / cpu.spent["servers"])


def add_jobs(library: Library, system: System, jobs: int) -> Rate:
    def finish() -> int:
        assert producer.wait(TIMEOUT_S) == 0, "the %s producer has failed" % library.title
        return jobs

    harness.wait_until(lambda: system.client("FLUSHALL", "SYNC") == b"OK", TIMEOUT_S, "the keys to be deleted")
    with subprocess.Popen(library.argv("enqueue", system.port, jobs)) as producer:
        harness.wait_until(lambda: system.client("DBSIZE"), TIMEOUT_S, "the first job to be added")
        return system.rate(finish)


def run_jobs(library: Library, system: System, jobs: int) -> Rate:
    def finish() -> int:
        first = len(worker.jobs())
        worker.wait_for(int(jobs * MEASURED_SHARE))
        return len(worker.jobs()) - first

    with QueueWorker(library, system.port) as worker:
        worker.wait_for(1)
        rate = system.rate(finish)
        done = worker.jobs()
        assert len(done) == len(set(done)), "%s has run a job twice" % library.title
    return rate


def wait_for_slot_moves(library: Library, system: System) -> None:
    """Adds and runs jobs until some slots have moved, and no more follow."""
    original = latest = system.slot_map()
    began = changed = time.monotonic()
    with QueueWorker(library, system.port):
        while latest == original or time.monotonic() - changed < SETTLED_S:
            assert time.monotonic() - began < TIMEOUT_S, "the slots of %s have not settled" % library.title
            library.enqueue(system.port, WARM_UP_JOBS)
            if system.slot_map() != latest:
                latest, changed = system.slot_map(), time.monotonic()


def wait_for_family(library: Library, system: System) -> None:
    """Adds and runs jobs until Keyway has learned the library's family."""

    def is_learned() -> bool:
        library.enqueue(system.port, WARM_UP_JOBS)
        return library.family in [pairs(family)["name"] for family in system.client.ok("KEYWAY", "FAMILY", "LIST")]

    system.client.ok("KEYWAY", "CONFIG", "SET", "family-learning", "auto")
    with QueueWorker(library, system.port):
        harness.wait_until(is_learned, TIMEOUT_S, "the family of %s to be learned" % library.title)


def one_round(library: Library, system: System, jobs: int) -> dict[str, Rate]:
    return {"Add": add_jobs(library, system, jobs), "Run": run_jobs(library, system, jobs)}


def compare(name: str, round_trip_s: float, options: argparse.Namespace) -> list[list[str]]:
    """Returns a row for adding jobs and one for running them. A ratio is the median of the rounds' ratios."""
    library, jobs = LIBRARIES[name], BACKLOGS[name]
    with contextlib.ExitStack() as stack:
        systems = {
            KEYWAY: System(stack, harness.bin_path(""), round_trip_s),
            MOVED: System(stack, options.baseline_dir, round_trip_s, moves_slots=True),
            PLAIN: System(stack, None, round_trip_s),
        }
        wait_for_family(library, systems[KEYWAY])
        wait_for_slot_moves(library, systems[MOVED])
        rounds = [{title: one_round(library, system, jobs) for title, system in systems.items()} for _ in range(options.rounds)]

    rows = []
    for phase in ("Add", "Run"):
        row = [library.title, "%g" % (1000 * round_trip_s), phase]
        for measured in range(len(Rate._fields)):
            row.append(number(statistics.median(rates[PLAIN][phase][measured] for rates in rounds)))
            for title in (MOVED, KEYWAY):
                row.append(number(statistics.median(rates[title][phase][measured] / rates[PLAIN][phase][measured] for rates in rounds), 2))
        rows.append(row)
    return rows


def main(args: list[str]) -> None:
    parser = argparse.ArgumentParser("./dev bench job_queues", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--libraries", nargs="+", choices=BACKLOGS, default=BACKLOGS, help="Measure only these libraries")
    parser.add_argument("--rounds", type=int, default=5, help="Take the median of this many rounds (default: 5)")
    parser.add_argument("--baseline-dir", metavar="DIR", help="Use the programs of commit %s in DIR, instead of building them" % BASELINE)
    options = parser.parse_args(args)
    preflight.end()
    options.baseline_dir = options.baseline_dir or baseline.build(BASELINE, ("keyway-proxy", "keyway-meta", "keyway-module"))

    print("{date}, commit {commit}, Redis {redis}, {processors} CPUs ({processor})".format(**measure.host_info()))
    rows = [row for name in options.libraries for round_trip_s in ROUND_TRIPS_S for row in compare(name, round_trip_s, options)]
    ratios = ["%s, ratio" % title for title in (MOVED, KEYWAY)]
    header = ["Library", "Round trip, ms", "Phase", "Plain server, per second", *ratios, "Plain server, per CPU second", *ratios]
    print_table("Jobs relative to a plain server", header, rows)
    print("\nLoad average at the end: %.1f" % os.getloadavg()[1])
