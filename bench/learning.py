"""
Measure job queues whose key families Keyway learns, next to Keyway without learning and a plain server.

The libraries use their default key names in database 0. Keyway gets three shards, a metadata node and
a proxy with one worker, with the settings of a cluster that `keyway-cli create` has created. A relay adds the round
trip in front of each primary, and in front of the plain server.

  ./dev bench learning --quick
  ./dev bench learning --only timeline >build/learning.md && ./dev bench charts build/learning.md
"""

import argparse
import collections
import contextlib
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path

import charts
import harness
import lease
import measure
import transaction_costs
from delay_relay import DelayRelay
from transactions import number, print_table, ratio

KEYWAY, UNLEARNED, PLAIN = "Keyway", "Without learning", "Plain server"
SYSTEMS = (KEYWAY, UNLEARNED, PLAIN)
PROGRAMS = Path(harness.REPO, "tests/compat/backlog")
BULLMQ = ["node", str(Path(__file__).with_name("bullmq_learning.js"))]
ROUND_TRIP = 0.0005
LEARN_S, SLOT_MOVES_S = 30, 10

# ID: (title, interpreter, program, further arguments, jobs in a backlog). See tests/integration/txn/test_queue_backlog.py.
LIBRARIES = {
    "bullmq": ("BullMQ", "node", "bullmq_jobs.js", ["mail"], 6000),
    "sidekiq": ("Sidekiq", "ruby", "sidekiq_jobs.rb", [], 20000),
    "celery": ("Celery", sys.executable, "celery_jobs.py", [], 2000),
    "rq": ("RQ", sys.executable, "rq_jobs.py", [], 2000),
    "laravel": ("Laravel", "php", "laravel_jobs.php", [], 6000),
}
PREFIXES = {"bullmq": "bull:mail", "rq": "rq"}  # the others get slot moves instead of a family


class System:
    """One of SYSTEMS."""

    def __init__(self, name, round_trip=0, counted=False):
        self.keyway = name != PLAIN and transaction_costs.Keyway(harness.bin_path(""), round_trip=round_trip, counted=3 * counted, learns=True)
        if self.keyway:
            self.keyway.client.ok("KEYWAY", "CONFIG", "SET", "family-learning", "auto" if name == KEYWAY else "off")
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


def argv_of(library, action, port, jobs):
    _, interpreter, program, arguments, _ = LIBRARIES[library]
    return [interpreter, str(PROGRAMS / program), action, str(port), str(jobs), *arguments]


@contextlib.contextmanager
def working(library, system):
    """Runs a worker. Yields a function that returns the numbers of the jobs that it has run."""
    directory = Path(harness.temp_dir("worker"))
    with open(directory / "jobs", "ab") as out, open(directory / "errors", "ab") as err:
        worker = harness.spawn(argv_of(library, "work", system.port, 0), out, err)

    def jobs():
        assert worker.poll() is None, "the %s worker failed: %s" % (library, (directory / "errors").read_text()[-1000:])
        return (directory / "jobs").read_bytes().split()

    try:
        yield jobs
    finally:
        harness.stop_process(worker)


def learn(library, system):
    """Runs batches of jobs until a family exists. Returns the seconds since the first job, or None if none appears."""
    batch, batches, learned_s = 100, 0, None
    with working(library, system) as jobs:
        began = time.monotonic()
        while learned_s is None and time.monotonic() - began < (LEARN_S if library in PREFIXES else SLOT_MOVES_S):
            producer = subprocess.Popen(argv_of(library, "enqueue", system.port, batch))
            batches += 1
            while producer.poll() is None or len(jobs()) < batch * batches:
                assert not producer.returncode and time.monotonic() - began < 10 * LEARN_S, "%s has stopped" % library
                if learned_s is None and system.families():
                    learned_s = time.monotonic() - began
                time.sleep(0.05)
        assert set(collections.Counter(jobs()).values()) == {batches}, "%s did not run every job once" % library
    return learned_s


def create_backlog(library, jobs):
    """Returns RESTORE commands."""
    with contextlib.closing(System(PLAIN)) as plain:
        subprocess.run(argv_of(library, "enqueue", plain.port, jobs), check=True)
        keys = plain.client.ok("KEYS", "*")
        return [("RESTORE", key, 0, dump) for key, dump in zip(keys, plain.client.pipeline([("DUMP", key) for key in keys]))]


def load(system, backlog):
    harness.wait_until(lambda: system.client("FLUSHALL", "SYNC") == b"OK", 120, "the keys to be deleted")
    for first in range(0, len(backlog), 500):
        assert set(system.client.pipeline(backlog[first : first + 500])) == {b"OK"}, "cannot load the backlog"


def jobs_per_second(library, system, backlog, count, seconds):
    load(system, backlog)
    with working(library, system) as jobs:
        harness.wait_until(jobs, 120, "the first job")
        first, began = len(jobs()), time.monotonic()
        while time.monotonic() - began < seconds and len(jobs()) < 0.7 * count:  # the last jobs are delayed ones
            time.sleep(0.02)
        return (len(jobs()) - first) / (time.monotonic() - began)


def run_throughput(options):
    rows = []
    for library in options.libraries:
        count = LIBRARIES[library][4]
        backlog = create_backlog(library, count)
        for round_trip in (0, ROUND_TRIP):
            with contextlib.ExitStack() as stack:
                systems = {name: stack.enter_context(contextlib.closing(System(name, round_trip))) for name in (KEYWAY, PLAIN)}
                learned_s = learn(library, systems[KEYWAY])
                rounds = [[jobs_per_second(library, system, backlog, count, options.seconds) for system in systems.values()]
                          for _ in range(options.rounds)]
            rates = list(map(statistics.median, zip(*rounds)))
            share = rates[0] / rates[-1]
            rows.append([LIBRARIES[library][0], "%g" % (1000 * round_trip), number(learned_s), *map(number, rates), number(share, 2)])
    header = ["Library", "Round trip, ms", "Learned after, s", KEYWAY, PLAIN, "Ratio"]
    print_table("Jobs per second after learning, one worker process", header, rows)


def run_instructions(options):
    def sample(library, backlogs, system):
        def total(count):
            load(system, backlogs[count])
            list(map(lease.instructions, system.nodes))
            with working(library, system) as jobs:
                harness.wait_until(lambda: len(jobs()) >= count, 600, "the jobs")
            return sum(used - polling for used, polling in (lease.instructions(node, transaction_costs.POLLING) for node in system.nodes))

        for node in system.nodes:
            node("CONFIG", "SET", "slowlog-log-slower-than", 10**7)  # every script is slow under callgrind
        if system.keyway and library in PREFIXES:  # cross-slot scripts time out under callgrind
            system.client.ok("KEYWAY", "FAMILY", "LEARN", library, PREFIXES[library], "PAUSE", 600000)
        elif system.keyway:
            learn(library, system)
        short, long = backlogs  # the short run shows what connecting costs
        return (total(long) - total(short)) / (long - short)

    rows = []
    for library in options.libraries:
        backlogs = {count: create_backlog(library, count) for count in (50, 550)}
        counts = each_system(lambda system: sample(library, backlogs, system), [KEYWAY, PLAIN], counted=True)
        cost = ratio(counts[KEYWAY], counts[PLAIN])
        rows.append([LIBRARIES[library][0], *map(number, counts.values()), number(cost, 2)])
    print_table("Node instructions per job after learning", ["Library", KEYWAY, PLAIN, "Ratio"], rows)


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


SECTIONS = {"timeline": run_timeline, "throughput": run_throughput, "queues": run_queues, "instructions": run_instructions}


def main(args):
    parser = argparse.ArgumentParser("./dev bench learning", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=SECTIONS, help="Run only these sections")
    parser.add_argument("--libraries", nargs="+", choices=LIBRARIES, default=LIBRARIES, help="Measure only these libraries")
    parser.add_argument("--quick", action="store_true", help="Measure throughput three times for 1 second instead of five times for 3")
    options = parser.parse_args(args)
    options.rounds, options.seconds = (3, 1) if options.quick else (5, 3)
    harness.ensure_node_packages()
    print("{date}, commit {commit}, Redis {redis}, {processors} CPUs ({processor})".format(**measure.host_info()))
    for section in options.only:
        SECTIONS[section](options)
    print("\nLoad average at the end: %.1f" % os.getloadavg()[1])
