"""Measure what each consistency mode costs, and which races it prevents, next to a plain server and Keyway 0.1.0.

The systems take turns in every round. Times are medians, and a target for a time allows 10% for noise. Relays add the
delays, also between a primary and its replica. The plain server is as far away as the farthest shard.
"""

import argparse
import collections
import contextlib
import dataclasses
import itertools
import random
import statistics
import time

import baseline
import consistency_races as races
import harness
import measure
import preflight
from delay_relay import DelayRelay
from history_workload import key_on_shard
from transaction_costs import Keyway

RELEASE_COMMIT = "2a195489"
COLUMNS = PLAIN, RELEASE, DEFAULT, STRICT, OFF = "Plain server", "0.1.0", "Default", "Strict", "Durable off"
MODES = {
    DEFAULT: {"consistency": "default", "durable": "auto"},
    STRICT: {"consistency": "strict", "durable": "auto"},
    OFF: {"consistency": "default", "durable": "off"},
}
TABLES = ("times", "races", "cpu")
NOISE = 1.1
SAMPLE_S = 0.025
CALLERS = 50
MAX_CPU_GROWTH = 1.5  # per command, in a pipeline that is ten times as long


@dataclasses.dataclass
class Network:
    title: str
    round_trips_s: tuple  # to each shard
    parallel_trials: int  # shortens a run in which the races mostly wait


NETWORKS = {
    "loopback": Network("on loopback", (0, 0, 0), 1),
    "equal": Network("with 1 ms to each shard", (0.001, 0.001, 0.001), 3),
    "unequal": Network("with 6 ms to two of three shards", (0, 0.006, 0.006), 8),
}


# ---- The systems


@dataclasses.dataclass
class Side:
    """One column. The modes share a cluster and its two proxies."""

    endpoints: list
    primaries: list
    settings: dict = dataclasses.field(default_factory=dict)

    def activate(self):
        for endpoint in self.endpoints:
            with endpoint.client() as client:
                for name, value in self.settings.items():
                    client.ok("CONFIG", "SET", name, value)


class DistantServer(DelayRelay):
    def client(self):
        return harness.Client(self.listener.getsockname()[1])


def start_sides(stack, network, with_release):
    def start_keyway(bin_dir):
        system = Keyway(bin_dir, round_trip=network.round_trips_s, proxies=2)
        stack.callback(system.close)
        return system.proxies, system.primaries

    plain = stack.enter_context(measure.PlainServer())
    farthest_s = max(network.round_trips_s)
    endpoint = DistantServer(plain.port, farthest_s / 2) if farthest_s else plain
    sides = {PLAIN: Side([endpoint, endpoint], [plain])}
    if with_release:
        sides[RELEASE] = Side(*start_keyway(baseline.build(RELEASE_COMMIT, ["keyway-proxy", "keyway-meta", "keyway-module"])))
    current = start_keyway(harness.bin_path(""))
    return sides | {column: Side(*current, settings) for column, settings in MODES.items()}


def take_turns(sides, rounds):
    """Yields (round, column, side), in a new order for each round."""
    for number in range(rounds):
        for column, side in random.sample(list(sides.items()), len(sides)):
            side.activate()
            yield number, column, side


def print_header(title):
    print("\n### %s\n\n| Workload | ID | %s | Target | Verdict |" % (title, " | ".join(COLUMNS)))
    print("|---|---|%s---|---|" % ("--:|" * len(COLUMNS)))


def print_row(title, name, figures, pattern, target=None, is_met=None):
    cells = [pattern % figures[column] if column in figures else "-" for column in COLUMNS]
    goal = [target, "met" if is_met else "**missed**"] if target else ["-", "-"]
    print("| %s |" % " | ".join([title, "`%s`" % name, *cells, *goal]), flush=True)


# ---- Times


def repeat(count, *templates):
    """Returns commands in which # is replaced by the number of the repetition."""
    return [template.replace("#", str(number)).split() for number in range(count) for template in templates]


def pipeline(commands, prepare=None):
    """Returns a function that takes one sample, in seconds."""
    data = b"".join(harness.encode(*command) for command in commands)

    def sample(client):
        if prepare:
            prepare(client)
        began = time.perf_counter()
        client.send(data)
        races.receive(client, commands)
        return time.perf_counter() - began

    return sample


def shared_connection(*templates):
    """Each caller sends its next command when it gets a reply. A sample is the median time of a call."""
    commands = repeat(3 * CALLERS // len(templates), *templates)
    random.Random(0).shuffle(commands)

    def sample(client):
        sent, times = [], []
        for number, command in enumerate(commands):
            due = commands[len(sent) : number + CALLERS]
            if due and not client.buf:  # Like an event loop, it writes once it has handled the replies that have arrived.
                sent += [time.perf_counter()] * len(due)
                races.send(client, due)
            races.receive(client, [command])
            times.append(time.perf_counter() - sent[number])
        return statistics.median(times)

    return sample


@dataclasses.dataclass
class TimeGoal:
    column: str
    reference: str
    extra_round_trips: int = 0


FREE_IF_STRICT = TimeGoal(STRICT, DEFAULT)
NO_SLOWER = TimeGoal(OFF, RELEASE)  # which waits for no replica either
ONE_MORE_ROUND_TRIP = TimeGoal(OFF, RELEASE, 1)

FAR_KEY = key_on_shard("far:", 2, 3)
TEN_KEYS = races.ten_keys("several")
SET_TEN_KEYS = pipeline(races.mset(TEN_KEYS, "v"))
EVENT = ("HSET event:# f v", "EXPIRE event:# 600", "ZADD recent # m#", "XADD events * f v")
FIVE_WRITES = ("SET string:# v", "HSET hash:# f v", "ZADD board:# 1 m", "SADD set:# m", "LPUSH list:# v")

# ID: (title, a function that takes one sample, the goal). The first row defines a round trip.
TIMES = {
    "set": ("One `SET`", pipeline([("SET", FAR_KEY, "v")]), FREE_IF_STRICT),
    "get": ("One `GET`", pipeline([("GET", FAR_KEY)]), FREE_IF_STRICT),
    "mset": ("`MSET` of 10 keys", SET_TEN_KEYS, None),
    "mget": ("`MGET` of 10 keys", pipeline([("MGET", *TEN_KEYS)]), None),
    "del": ("`DEL` of 10 keys", pipeline([("DEL", *TEN_KEYS)], prepare=SET_TEN_KEYS), None),
    "bulk-set": ("100 × `SET`", pipeline(repeat(100, "SET string:# v")), NO_SLOWER),
    "bulk-zadd": ("100 × `ZADD`", pipeline(repeat(100, "ZADD board:# 1 m")), NO_SLOWER),
    "refresh": ("50 × `DEL k`, `HSET k`", pipeline(repeat(50, "DEL hash:#", "HSET hash:# f v")), NO_SLOWER),
    "jobs": ("50 × `HSET`, `LPUSH`", pipeline(repeat(50, "HSET hash:# f v", "LPUSH queue #")), ONE_MORE_ROUND_TRIP),
    "events": ("25 × `HSET`, `EXPIRE`, `ZADD`, `XADD`", pipeline(repeat(25, *EVENT)), ONE_MORE_ROUND_TRIP),
    "tags": ("50 × `XADD {u}a`, `HSET {u}b`", pipeline(repeat(50, "XADD {u#}a * f v", "HSET {u#}b f v")), ONE_MORE_ROUND_TRIP),
    "shared": ("50 callers on one connection, `GET` and `SET`", shared_connection("GET string:#", "SET string:# v"), NO_SLOWER),
    "shared-writes": ("50 callers on one connection, five kinds of writes", shared_connection(*FIVE_WRITES), ONE_MORE_ROUND_TRIP),
}


def median_ms(client, sample):
    deadline = time.monotonic() + SAMPLE_S
    times = [sample(client)]
    while time.monotonic() < deadline:
        times.append(sample(client))
    return 1000 * statistics.median(times)


def medians_by_column(samples):
    return {column: statistics.median(values) for column, values in samples.items()}


def time_workload(sides, sample, rounds):
    samples = collections.defaultdict(list)
    with contextlib.ExitStack() as stack:
        clients = {column: stack.enter_context(side.endpoints[0].client()) for column, side in sides.items()}
        for number, column, _ in take_turns(sides, rounds):
            if number == 0:  # The proxy limits a new connection's pipeline until it knows the size of the replies.
                sample(clients[column])
            samples[column].append(median_ms(clients[column], sample))
    return medians_by_column(samples)


def measure_times(sides, network, rounds):
    print_header("Milliseconds " + network.title)
    round_trip_ms = None
    for name, (title, sample, goal) in TIMES.items():
        medians = time_workload(sides, sample, rounds)
        round_trip_ms = round_trip_ms or medians[OFF]
        if goal and goal.reference in medians:
            limit_ms = NOISE * (medians[goal.reference] + goal.extra_round_trips * round_trip_ms)
            target = "%s ≤ %s%s" % (goal.column, goal.reference, " + a round trip" * goal.extra_round_trips)
            print_row(title, name, medians, "%.2f", target, medians[goal.column] <= limit_ms)
        else:
            print_row(title, name, medians, "%.2f")


# ---- CPU time


def cpu_us_per_command(side, length):
    proxy = side.endpoints[0]
    sample = pipeline(repeat(length, "SET string:# v"))
    with proxy.client() as client:
        before = proxy.cpu_seconds()
        sample(client)
        return 1e6 * (proxy.cpu_seconds() - before) / length


def measure_cpu(sides, rounds):
    print_header("Proxy CPU time per command, in microseconds")
    short, long = collections.defaultdict(list), collections.defaultdict(list)
    for _, column, side in take_turns({column: side for column, side in sides.items() if column != PLAIN}, rounds):
        short[column].append(cpu_us_per_command(side, 1000))
        long[column].append(cpu_us_per_command(side, 10000))
    short, long = medians_by_column(short), medians_by_column(long)
    print_row("1,000 × `SET`", "short", short, "%.1f")
    target = "%s ≤ %g × `short`" % (STRICT, MAX_CPU_GROWTH)
    print_row("10,000 × `SET`", "long", long, "%.1f", target, long[STRICT] <= MAX_CPU_GROWTH * short[STRICT])


# ---- Races

NEVER = dict.fromkeys(NETWORKS, 0)
TRIAL_NAMES = ("race%d" % number for number in itertools.count())

# ID: (title, a trial, the number of trials, the percentage that may go wrong in the default mode on each network)
RACES = {
    "job": ("Missing jobs after `HSET`", races.job_after_hset, 400, NEVER),
    "job-multi": ("Missing jobs after a cross-slot `MULTI`", races.job_after_multi, 400, NEVER),
    "job-script": ("Missing jobs after a cross-slot script", races.job_after_script, 400, NEVER),
    "torn-mget": ("Transfers that `MGET` sees in part", races.torn_mget, 300, {"loopback": 5}),
    "mixed-mset": ("Colliding `MSET`s that leave mixed values", races.mixed_mset, 400, {}),
    "split-del": ("`DEL`s that remove part of a `MULTI`'s keys", races.split_del, 400, {}),
}


def count_wrong(side, network, trial, count):
    def run(names):
        with races.Racers(side, max(network.round_trips_s)) as racers:
            return sum(trial(racers, name) for name in names)

    names = list(itertools.islice(TRIAL_NAMES, count))
    workers = [harness.Worker(run, names[first :: network.parallel_trials]) for first in range(network.parallel_trials)]
    return sum(worker.finish(600) for worker in workers)


def measure_races(sides, network_name, options):
    network = NETWORKS[network_name]
    print_header("Wrong outcomes " + network.title)
    for name, (title, trial, trials, allowed_percent) in RACES.items():
        trials = options.trials or trials
        wrong = collections.Counter()
        for number, column, side in take_turns(sides, options.rounds):
            wrong[column] += count_wrong(side, network, trial, len(range(number, trials, options.rounds)))
        limits = {STRICT: 0}
        if network_name in allowed_percent:
            limits[DEFAULT] = trials * allowed_percent[network_name] // 100
        target = ", ".join("%s %s %d" % (column, "≤" if limit else "=", limit) for column, limit in sorted(limits.items()))
        is_met = all(wrong[column] <= limit for column, limit in limits.items())
        print_row("%s, of %d" % (title, trials), name, wrong, "%d", target, is_met)


def main(args):
    parser = argparse.ArgumentParser(prog="./dev bench consistency", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=TABLES, default=TABLES, help="Print only these tables. 'cpu' runs only on loopback")
    parser.add_argument("--networks", nargs="+", choices=NETWORKS, default=list(NETWORKS), help="Use only these delays to the shards")
    parser.add_argument("--rounds", type=int, default=7, metavar="N", help="Let the systems take N turns (default: 7)")
    parser.add_argument("--trials", type=int, metavar="N", help="Run each race N times (default: 300 or 400)")
    parser.add_argument("--no-baseline", dest="baseline", action="store_false", help="Do not build and measure Keyway 0.1.0")
    options = parser.parse_args(args)
    preflight.end()
    for name in options.networks:
        with contextlib.ExitStack() as stack:
            sides = start_sides(stack, NETWORKS[name], options.baseline)
            if "times" in options.only:
                measure_times(sides, NETWORKS[name], options.rounds)
            if "races" in options.only:
                measure_races(sides, name, options)
            if "cpu" in options.only and name == "loopback":
                measure_cpu(sides, options.rounds)
