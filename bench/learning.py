"""
Measure job queues whose key families Keyway learns, next to Keyway without learning and a plain server.

The libraries use their default key names in database 0. Keyway gets three shards, a metadata node and
a proxy with one worker, with the settings of a cluster that `keyway-cli create` has created. A relay adds the round
trip in front of each primary, and in front of the plain server.

  ./dev bench learning --quick
  ./dev bench learning --only commands --libraries arq laravel
  ./dev bench learning --only timeline >build/learning.md && ./dev bench charts build/learning.md
"""

import argparse
import collections
import contextlib
import os
import statistics
import subprocess
import time
from pathlib import Path

import baseline
import charts
import harness
import lease
import measure
import preflight
import transaction_costs
from delay_relay import DelayRelay
from queue_programs import LIBRARIES, QueueWorker
from transactions import number, print_table, ratio

KEYWAY, UNLEARNED, PLAIN = "Keyway", "Without learning", "Plain server"
SYSTEMS = (KEYWAY, UNLEARNED, PLAIN)
BASELINE = "e99e8600"
BULLMQ = ["node", str(Path(__file__).with_name("bullmq_learning.js"))]
ROUND_TRIP = 0.0005
LEARN_S, SLOT_MOVES_S = 30, 10
BATCH = 300  # jobs whose commands are counted

# The libraries whose throughput and instructions are measured, and the jobs in their backlogs.
TIMED = {"bullmq": 6000, "rq": 2000, "laravel": 6000}


class System:
    """One of SYSTEMS, or BASELINE."""

    def __init__(self, name, round_trip=0, counted=False):
        self.name = name
        bin_dir = baseline.build(BASELINE, ("keyway-proxy", "keyway-meta", "keyway-module")) if name == BASELINE else harness.bin_path("")
        self.keyway = name != PLAIN and transaction_costs.Keyway(bin_dir, round_trip=round_trip, counted=3 * counted, moves_slots=True)
        if self.keyway:
            self.keyway.client.ok("KEYWAY", "CONFIG", "SET", "family-learning", "off" if name == UNLEARNED else "auto")
            self.nodes, self.client, self.port = self.keyway.primaries, self.keyway.client, self.keyway.proxy.port
        else:
            server = measure.PlainServer(machines=[lease.Counted("")] * counted).start()
            self.nodes, self.client = [server], server.client(timeout=120)
            self.port = DelayRelay(server.port, round_trip / 2).listener.getsockname()[1] if round_trip else server.port

    def close(self):
        self.keyway.close() if self.keyway else self.nodes[0].kill()

    def families(self):
        return self.client.ok("KEYWAY", "FAMILY", "LIST") if self.keyway else []


def each_system(function, names=None, **settings):
    """Returns the result of `function` for a new instance of each system."""
    results = {}
    for name in names or SYSTEMS:
        with contextlib.closing(System(name, **settings)) as system:
            results[name] = function(system)
    return results


def learn(library, system):
    """Runs batches of jobs until a family exists. Returns the seconds since the first job, or None if none appears."""
    batch, batches, learned_s = 100, 0, None
    with QueueWorker(LIBRARIES[library], system.port) as worker:
        began = time.monotonic()
        while learned_s is None and time.monotonic() - began < LEARN_S:
            producer = subprocess.Popen(LIBRARIES[library].argv("enqueue", system.port, batch))
            batches += 1
            while producer.poll() is None or len(worker.jobs()) < batch * batches:
                assert not producer.returncode and time.monotonic() - began < 10 * LEARN_S, "%s has stopped" % library
                if learned_s is None and system.families():
                    learned_s = time.monotonic() - began
                time.sleep(0.05)
        assert set(collections.Counter(worker.jobs()).values()) == {batches}, "%s did not run every job once" % library
    return learned_s


def create_backlog(library, jobs):
    """Returns RESTORE commands."""
    with contextlib.closing(System(PLAIN)) as plain:
        LIBRARIES[library].enqueue(plain.port, jobs)
        keys = plain.client.ok("KEYS", "*")
        return [("RESTORE", key, 0, dump) for key, dump in zip(keys, plain.client.pipeline([("DUMP", key) for key in keys]))]


def load(system, backlog):
    harness.wait_until(lambda: system.client("FLUSHALL", "SYNC") == b"OK", 120, "the keys to be deleted")
    for first in range(0, len(backlog), 500):
        assert set(system.client.pipeline(backlog[first : first + 500])) == {b"OK"}, "cannot load the backlog"


def jobs_per_second(library, system, backlog, count, seconds):
    load(system, backlog)
    with QueueWorker(LIBRARIES[library], system.port) as worker:
        harness.wait_until(worker.jobs, 120, "the first job")
        first, began = len(worker.jobs()), time.monotonic()
        while time.monotonic() - began < seconds and len(worker.jobs()) < 0.7 * count:  # the last jobs are delayed ones
            time.sleep(0.02)
        return (len(worker.jobs()) - first) / (time.monotonic() - began)


def run_throughput(options):
    rows = []
    for library in filter(TIMED.get, options.libraries):
        count = TIMED[library]
        backlog = create_backlog(library, count)
        for round_trip in (0, ROUND_TRIP):
            with contextlib.ExitStack() as stack:
                systems = {name: stack.enter_context(contextlib.closing(System(name, round_trip))) for name in (KEYWAY, PLAIN)}
                learned_s = learn(library, systems[KEYWAY])
                rounds = [[jobs_per_second(library, system, backlog, count, options.seconds) for system in systems.values()]
                          for _ in range(options.rounds)]
            rates = list(map(statistics.median, zip(*rounds)))
            share = rates[0] / rates[-1]
            rows.append([LIBRARIES[library].title, "%g" % (1000 * round_trip), number(learned_s), *map(number, rates), number(share, 2)])
    header = ["Library", "Round trip, ms", "Learned after, s", KEYWAY, PLAIN, "Ratio"]
    print_table("Jobs per second after learning, one worker process", header, rows)


def run_instructions(options):
    def sample(library, backlogs, system):
        def total(count):
            load(system, backlogs[count])
            list(map(lease.instructions, system.nodes))
            with QueueWorker(LIBRARIES[library], system.port) as worker:
                harness.wait_until(lambda: len(worker.jobs()) >= count, 600, "the jobs")
            return sum(used - polling for used, polling in (lease.instructions(node, transaction_costs.POLLING) for node in system.nodes))

        for node in system.nodes:
            node("CONFIG", "SET", "slowlog-log-slower-than", 10**7)  # every script is slow under callgrind
        if system.keyway:  # cross-slot scripts time out under callgrind
            system.client.ok("KEYWAY", "FAMILY", "LEARN", library, LIBRARIES[library].family, "PAUSE", 600000)
        short, long = backlogs  # the short run shows what connecting costs
        return (total(long) - total(short)) / (long - short)

    rows = []
    for library in filter(TIMED.get, options.libraries):
        backlogs = {count: create_backlog(library, count) for count in (50, 550)}
        counts = each_system(lambda system: sample(library, backlogs, system), [KEYWAY, PLAIN], counted=True)
        cost = ratio(counts[KEYWAY], counts[PLAIN])
        rows.append([LIBRARIES[library].title, *map(number, counts.values()), number(cost, 2)])
    print_table("Node instructions per job after learning", ["Library", KEYWAY, PLAIN, "Ratio"], rows)


def run_commands(options):
    def sample(library, backlog, system):
        def is_settled():
            elapsed_s = time.monotonic() - began
            awaits_family = library.family and system.name == KEYWAY and not system.families()
            # A change goes on deleting the old keys after its family is listed.
            is_changing = system.keyway.meta.leader().keyway("GET", "families", "change")
            return elapsed_s > (10 * LEARN_S if awaits_family or is_changing else SLOT_MOVES_S)

        load(system, backlog)
        with QueueWorker(library, system.port) as worker:
            began = time.monotonic()
            worker.commands_per_job(system.nodes, BATCH)
            while system.keyway and not is_settled():
                worker.commands_per_job(system.nodes, BATCH)
            return worker.commands_per_job(system.nodes, BATCH)

    rows = []
    for name in options.libraries:
        for count in options.backlogs:
            backlog = create_backlog(name, count) if count else []
            costs = each_system(lambda system: sample(LIBRARIES[name], backlog, system), [KEYWAY, BASELINE, PLAIN])
            cells = [number(cost, 1) for cost in (*costs.values(), ratio(costs[KEYWAY], costs[PLAIN]))]
            rows.append([LIBRARIES[name].title, number(count), *cells])
    print_table("Node commands to add and run a job", ["Library", "Backlog", KEYWAY, BASELINE, PLAIN, "Ratio"], rows)


def bullmq(system, action, amount, *queues, timeout=300):
    done = subprocess.run([*BULLMQ, str(system.port), action, str(amount), *queues], capture_output=True, text=True, timeout=timeout)
    assert done.returncode == 0, "BullMQ failed: %s" % done.stderr[-1000:]
    return [int(word) for word in done.stdout.split()]


def run_timeline(options):
    rates = each_system(lambda system: bullmq(system, "work", 20, "mail"), round_trip=ROUND_TRIP)
    rows = [[second, *map(number, values)] for second, values in enumerate(zip(*rates.values()), 1)]
    print_table(charts.TIMELINE, ["Second", *rates], rows)


def run_queues(options):
    def sample(system):
        queues = ["mail", "video", "report", "export", "invoice", "webhook"]
        bullmq(system, "work", LEARN_S if system.keyway else 1, *queues)
        shards = [len(node("KEYS", "keyway:q{*}bull:*:meta")) for node in system.nodes]
        return [", ".join(map(str, shards)) if system.keyway else "-", *map(number, bullmq(system, "drain", 10000, *queues[:2]))]

    rows = [[name, *cells] for name, cells in each_system(sample, [KEYWAY, PLAIN]).items()]
    header = ["Server", "Learned queues on each shard", "drain() of 10,000 jobs, ms", "Longest add to another queue, ms"]
    print_table("Six BullMQ queues after %d seconds" % LEARN_S, header, rows)


SECTIONS = {"commands": run_commands, "timeline": run_timeline, "throughput": run_throughput, "queues": run_queues, "instructions": run_instructions}


def main(args):
    parser = argparse.ArgumentParser("./dev bench learning", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=SECTIONS, help="Run only these sections")
    parser.add_argument("--libraries", nargs="+", choices=LIBRARIES, default=LIBRARIES, help="Measure only these libraries")
    parser.add_argument("--quick", action="store_true", help="Measure throughput three times for 1 second instead of five times for 3")
    parser.add_argument("--backlogs", nargs="+", type=int, metavar="JOBS", help="Count commands with these backlogs (default: 0 and 100000, or 4000 with --quick)")
    options = parser.parse_args(args)
    preflight.end()
    options.backlogs = options.backlogs or ([4000] if options.quick else [0, 100000])
    options.rounds, options.seconds = (3, 1) if options.quick else (5, 3)
    harness.ensure_node_packages()
    print("{date}, commit {commit}, Redis {redis}, {processors} CPUs ({processor})".format(**measure.host_info()))
    for section in options.only:
        SECTIONS[section](options)
    print("\nLoad average at the end: %.1f" % os.getloadavg()[1])
