"""
Measure cross-slot transactions next to a standalone Redis.

Keyway gets three shards, a metadata node and a proxy with one worker. The systems take turns
in every round, and results are medians. With --baseline, earlier commits are built in build-baseline/ and take part too.

  ./dev bench transactions --quick
  ./dev bench transactions --only bullmq,size-lmove
"""

import argparse
import collections
import itertools
import os
import socket
import statistics
import subprocess
import sys
import time
from typing import NamedTuple
from unittest import mock

import baseline
import generator
import harness
import measure
import meta_harness
import preflight
import transaction_costs

BASELINE = baseline.PREVIOUS_COMMIT
KEYWAY, REDIS = "Keyway", "Redis"
HERE = os.path.dirname(os.path.abspath(__file__))

# The hash tags {a} and {d} are on one shard, and {b} is on another.
SCRIPTS = {
    "fill": "for i = ARGV[1], ARGV[2] do if ARGV[3] == 'list' then redis.call('RPUSH', KEYS[1], 'member:' .. i) "
            "else redis.call('ZADD', KEYS[1], i, 'member:' .. i) end end",
    "schedule": "local member = redis.call('LPOP', KEYS[1]) redis.call('RPUSH', KEYS[1], member) "
                "return redis.call('ZINCRBY', KEYS[2], 1, member)",
    "scores": "return {redis.call('ZSCORE', KEYS[1], 'member:1'), redis.call('ZSCORE', KEYS[2], 'member:1')}",
    "direct": "return redis.call('ZINCRBY', KEYS[1], 1, 'p')",
    "alias": "local rcall = redis.call return rcall('ZINCRBY', KEYS[1], 1, 'p')",
    "undeclared": "return redis.call('ZINCRBY', KEYS[1] .. 'ranking', 1, 'p')",
    "transfer": "redis.call('BITFIELD', KEYS[1], 'INCRBY', 'i32', 768, -1) return redis.call('BITFIELD', KEYS[2], 'INCRBY', 'i32', 768, 1)",
    "pay": "redis.call('DECRBY', KEYS[1], 1) return redis.call('INCRBY', ARGV[1], 1)",
    "long-move": "for _ = 1, ARGV[1] do redis.call('XADD', KEYS[2], '*', 'id', redis.call('SPOP', KEYS[1])) end",
    "long-inboxes": "for _, id in ipairs(redis.call('SMEMBERS', KEYS[1])) do redis.call('SET', 'inbox:' .. id, 'event', 'EX', 300) end",
    "snapshot": "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}",
}

# ID: (title, the commands of one operation). LMOVE moves an element back and forth, so that the lists keep their size.
SIZE_ROWS = {
    "size-multi": ("MULTI", ["MULTI", "ZINCRBY {a}zset%(size)d 1 member:1", "ZINCRBY {b}zset%(size)d 1 member:1", "EXEC"]),
    "size-script": ("Script", ["EVALSHA %(schedule)s 2 {a}list%(size)d {b}zset%(size)d"]),
    "size-lmove": ("LMOVE", ["LMOVE {%(source)s}list%(size)d {%(target)s}list%(size)d LEFT LEFT"]),
    "size-read": ("Read-only script", ["EVALSHA_RO %(scores)s 2 {a}zset%(size)d {b}zset%(size)d"]),
}

# ID: (title, command)
SHARD_ROWS = {
    "shard-direct": ("Calls `redis.call` directly", "EVALSHA %(direct)s 1 ranking"),
    "shard-alias": ("Uses `local rcall = redis.call`", "EVALSHA %(alias)s 1 ranking"),
    "shard-undeclared": ("Uses an undeclared key with the same hash tag", "EVALSHA %(undeclared)s 1 {a}"),
}

# ID: (title, clients, command)
SMALL_ROWS = {
    "small-get": ("GET", 1, "GET {a}__rand__"),
    "small-mget": ("MGET, two shards", 1, "MGET {a}__rand__ {b}__rand__"),
    "small-read": ("Read-only script, two shards", 1, "EVALSHA_RO %(snapshot)s 2 {a}__rand__ {b}__rand__"),
    "transfer-tag": ("Transfer, one hash tag", 1, "EVALSHA %(transfer)s 2 {a}__rand__ {a}__rand__"),
    "transfer-shards": ("Transfer, two shards", 1, "EVALSHA %(transfer)s 2 {a}__rand__ {b}__rand__"),
    "transfer-random-tag": ("Transfer, random hash tag", 64, "EVALSHA %(transfer)s 2 {__item__}x {__item__}y"),
    "transfer-random-pair": ("Transfer, random key pair", 64, "EVALSHA %(transfer)s 2 __rand__ __rand__"),
    "transfer-hot-shard": ("Transfer, hot slot pair on one shard", 64, "EVALSHA %(transfer)s 2 {a}__rand__ {d}__rand__"),
    "transfer-hot-shards": ("Transfer, hot slot pair on two shards", 64, "EVALSHA %(transfer)s 2 {a}__rand__ {b}__rand__"),
    "transfer-computed": ("Transfer to an undeclared key", 16, "EVALSHA %(pay)s 1 account:__rand__ account:__rand__"),
}

# ID, which also names the script: title. Neither loop can be prefetched.
LONG_ROWS = {"long-move": "`SPOP` and `XADD` on two shards", "long-inboxes": "`SET EX` on computed keys"}


class QueueRow(NamedTuple):
    title: str  # formatted with the job counts
    program: list
    jobs: dict  # the program's actions that create the backlog, and their job counts
    action: str = "work"


BULLMQ = ["node", os.path.join(HERE, "bullmq_backlog.js")]
LARAVEL = ["php", os.path.join(HERE, "laravel_backlog.php")]
# Without a prefix, the queue and its delayed jobs happen to share a shard. With Laravel's default one, they do not, like two
# thirds of all key pairs.
LARAVEL_PREFIX = ["env", "REDIS_PREFIX=laravel-database-", *LARAVEL]
QUEUE_ROWS = {
    "bullmq-empty": QueueRow("BullMQ, no backlog", BULLMQ, {}),
    "bullmq-backlog": QueueRow("BullMQ, backlog of {fill:,}", BULLMQ, {"fill": 50000}),
    "laravel-empty": QueueRow("Laravel, no backlog", LARAVEL, {}),
    "laravel-backlog": QueueRow("Laravel, backlog of {fill:,}", LARAVEL, {"fill": 50000}),
    "laravel-delayed": QueueRow("Laravel, {fill:,} due and {delay:,} delayed", LARAVEL, {"fill": 12000, "delay": 12000}),
    "laravel-burst": QueueRow("Laravel, {overdue:,} delayed jobs become due at once", LARAVEL, {"overdue": 12000}, "pop"),
    "laravel-prefix-empty": QueueRow("Laravel with a key prefix, no backlog", LARAVEL_PREFIX, {}),
    "laravel-prefix-delayed": QueueRow("Laravel with a key prefix, {fill:,} due and {delay:,} delayed", LARAVEL_PREFIX,
                                       {"fill": 12000, "delay": 12000}),
}


class Failed(Exception):
    """A measurement has no result. The first argument is the text for its table cell, and the second one is the cause."""


class System:
    """A server under test: a standalone Redis, or the version of Keyway in `bin_dir` with its own cluster."""

    def __init__(self, name, bin_dir, replicas):
        self.name = name
        if bin_dir is None:
            self.endpoint = measure.PlainServer(replicas=replicas).start()
            self.pids = {"proxy": [], "nodes": [self.endpoint.proc.pid]}
            self.primaries = [self.endpoint]
        else:
            with mock.patch.dict(os.environ, KEYWAY_BIN_DIR=bin_dir):
                cluster = measure.cluster(3, replicas, 60000, module=True)
                meta = meta_harness.MetaCluster(1, {**meta_harness.LONG_TIMEOUTS, **baseline.without_slot_moves()})
                meta.attach(cluster)
                settings = {"workers": 1, "meta-nodes": meta.addresses(), "meta-secret": meta_harness.SECRET}
                self.endpoint = harness.Proxy(None, settings)
            self.pids = {"proxy": [self.endpoint.pid], "nodes": [node.proc.pid for node in cluster.nodes[:3]]}
            self.primaries = cluster.nodes[:3]
        self.port = self.endpoint.port
        with self.endpoint.client() as client:
            harness.wait_until(lambda: client("SMOVE", "{a}x", "{b}x", "x") == 0, 30, "%s to accept cross-slot writes" % name)
            self.digests = {name: client.ok("SCRIPT", "LOAD", text).decode() for name, text in SCRIPTS.items()}

    def flush(self):
        with self.endpoint.client(timeout=120) as client:
            harness.wait_until(lambda: client("FLUSHALL", "SYNC") == b"OK", 120, "%s to flush" % self.name)

    def fill(self, key, kind, count):
        with self.endpoint.client() as client:
            for first in range(1, count + 1, 5000):
                client.ok("EVALSHA", self.digests["fill"], 1, key, first, min(count, first + 4999), kind)

    def restore(self, dumps):
        with self.endpoint.client() as client:
            for first in range(0, len(dumps), 1000):
                replies = client.pipeline([("RESTORE", key, 0, dump, "REPLACE") for key, dump in dumps[first : first + 1000]])
                assert set(replies) == {b"OK"}, "cannot load the backlog into %s: %r" % (self.name, set(replies))


class Run:
    """The systems, the samples and the verdicts of one run."""

    def __init__(self, options):
        self.options = options
        self.systems = [System(KEYWAY, harness.bin_path(""), options.replicas), System(REDIS, None, options.replicas)]
        if options.baseline:
            self.systems.insert(1, System(BASELINE, baseline.build(BASELINE, ("keyway-proxy", "keyway-meta", "keyway-module")), options.replicas))
        self.names = [system.name for system in self.systems]
        self.samples = collections.defaultdict(list)
        self.failures = {}
        self.verdicts = []

    def scaled(self, count):
        return count // 10 if self.options.quick else count

    def measure(self, cases, function):
        """Calls function(system, case), which returns a dict of metrics, in every round. Does not repeat a call that failed."""
        for number, case in itertools.product(range(self.options.rounds), cases):
            for system in self.systems[:: -1 if number % 2 else 1]:
                if (case, system.name) in self.failures:
                    continue
                try:
                    for metric, value in function(system, case).items():
                        self.samples[case, system.name, metric].append(value)
                except Failed as error:
                    self.failures[case, system.name] = error.args[0]
                    print("%s, %s: %s: %s" % (case, system.name, *error.args), file=sys.stderr, flush=True)

    def median(self, case, name, metric):
        """Returns None if the case did not run on that system, or failed."""
        samples = self.samples.get((case, name, metric))
        return statistics.median(samples) if samples and (case, name) not in self.failures else None

    def cell(self, case, name, metric, digits=0):
        return self.failures.get((case, name)) or number(self.median(case, name, metric), digits)

    def check(self, title, value, at_most=None, at_least=None, digits=2):
        """Records a verdict. A value of None means that Keyway failed, which misses the target."""
        target = "≤ %s" % format(at_most, ",") if at_least is None else "≥ %s" % format(at_least, ",")
        met = value is not None and (value <= at_most if at_least is None else value >= at_least)
        self.verdicts.append([title, target, number(value, digits), "met" if met else "**missed**"])


def number(value, digits=0):
    return "-" if value is None else format(value, ",.%df" % digits)


def ratio(value, base):
    return value / base if value is not None and base else None


def print_table(title, header, rows):
    print("\n### %s\n" % title)
    for cells in (header, None, *rows):
        print("|" + "---|" * len(header) if cells is None else "| %s |" % " | ".join(map(str, cells)), flush=True)


def time_operation(system, operations, options):
    """Sends the operations in turn from one client, each as one pipeline. Returns the median time and the node CPU time."""
    times = []
    try:
        with system.endpoint.client(timeout=options.timeout) as client:

            def run_all():
                for commands in operations:
                    began = time.perf_counter()
                    replies = client.pipeline(commands)
                    times.append(time.perf_counter() - began)
                    if replies[-1] is None or isinstance(replies[-1], harness.ReplyError):
                        raise Failed("rejected", replies[-1])

            run_all()  # loads the scripts on the nodes
            times.clear()
            deadline = time.monotonic() + options.seconds
            with measure.CpuTimer(system.pids) as cpu:
                while not times or time.monotonic() < deadline:
                    run_all()
    except socket.timeout:
        raise Failed("timed out", "no reply in %g s" % options.timeout)
    return {"us": statistics.median(times) * 1e6, "nodes_us": cpu.spent["nodes"] * 1e6 / len(times)}


def run_sizes(run, rows):
    small, large = sizes = 100, run.scaled(1000000)
    for system, size, tag, kind in itertools.product(run.systems, sizes, "ab", ("list", "zset")):
        system.fill("{%s}%s%d" % (tag, kind, size), kind, size)

    def sample(system, case):
        row, size = case
        values = [dict(system.digests, size=size, source=source, target=target) for source, target in ("ab", "ba")]
        return time_operation(system, [[(text % one).split() for text in SIZE_ROWS[row][1]] for one in values], run.options)

    run.measure(list(itertools.product(rows, sizes)), sample)
    table = []
    for row, name in itertools.product(rows, run.names):
        growth = ratio(run.median((row, large), name, "us"), run.median((row, small), name, "us"))
        table.append([SIZE_ROWS[row][0], name, *(run.cell((row, size), name, "us") for size in sizes), number(growth, 2)])
        if name == KEYWAY:
            run.check("%s: time on %s elements, relative to %d" % (SIZE_ROWS[row][0], number(large), small), growth, at_most=1.5)
    header = ["Operation", "Server", *("%s elements, µs" % number(size) for size in sizes), "Ratio"]
    print_table("Latency of two-shard operations by value size", header, table)


def run_one_shard(run, rows):
    members = run.scaled(500000)
    for system in run.systems:
        for key in ("ranking", "{a}ranking"):
            system.fill(key, "zset", members)

    def sample(system, row):
        # A pipeline keeps system calls and the idle shards' background work from dominating the result.
        pipeline = [(SHARD_ROWS[row][1] % system.digests).split()] * 10
        return {"nodes_us": time_operation(system, [pipeline], run.options)["nodes_us"] / len(pipeline)}

    run.measure(rows, sample)

    def overhead(row, name):
        total_us = run.median(row, name, "nodes_us")
        return None if total_us is None else total_us - run.median(row, REDIS, "nodes_us")

    for row in rows:
        title = SHARD_ROWS[row][0]
        run.check("One-shard script that %s: extra Redis CPU time, µs" % (title[0].lower() + title[1:]), overhead(row, KEYWAY), at_most=20, digits=1)
    table = [[SHARD_ROWS[row][0], *(run.cell(row, name, "nodes_us", 1) for name in run.names)] for row in rows]
    print_table("Redis CPU time of a one-shard script on %s members, µs" % number(members), ["Script", *run.names], table)


def run_small(run, rows):
    def sample(system, row):
        _, clients, command = SMALL_ROWS[row]
        args = ["--workload", "command", "--command", command % system.digests, "--connections", clients, "--keys", 5000]
        with measure.CpuTimer(system.pids) as cpu:
            result = generator.run(["--targets", "%s:%d" % (harness.HOST, system.port)], args + ["--seconds", run.options.seconds])
        if result["errors"]:
            raise Failed("rejected", result["first_error"])
        return {**result, **{group: seconds * 1e6 / result["requests"] for group, seconds in cpu.spent.items()}}

    run.measure(rows, sample)
    if "transfer-computed" in rows and BASELINE in run.names:
        speedup = ratio(*(run.median("transfer-computed", name, "per_second") for name in (KEYWAY, BASELINE)))
        run.check("%s: throughput relative to %s" % (SMALL_ROWS["transfer-computed"][0], BASELINE), speedup, at_least=3)
    for row, tagged in (("transfer-shards", "transfer-tag"), ("transfer-random-pair", "transfer-random-tag")):
        if row in rows and tagged in rows:
            cost = ratio(run.median(row, KEYWAY, "nodes"), run.median(tagged, KEYWAY, "nodes"))
            run.check("%s: Redis CPU time relative to a hash tag" % SMALL_ROWS[row][0], cost, at_most=7)
    columns = {"per_second": 0, "p50_us": 0, "p99_us": 0, "proxy": 1, "nodes": 1}
    table = [[*SMALL_ROWS[row][:2], name, *(run.cell(row, name, *column) for column in columns.items())]
             for row, name in itertools.product(rows, run.names)]
    header = ["Workload", "Clients", "Server", "Requests/s", "p50, µs", "p99, µs", "Proxy CPU, µs", "Redis CPU, µs"]
    print_table("Small values", header, table)


def count_commands(system):
    """Returns the commands that the primaries have processed, including those of scripts and of the module."""
    return sum(int(node.info("stats")["total_commands_processed"]) for node in system.primaries)


def run_long(run, rows):
    sizes = run.scaled(1500), run.scaled(6000)

    def sample(system, case):
        row, steps = case
        system.flush()
        try:
            with system.endpoint.client(timeout=run.options.timeout) as client:
                client.ok("SADD", "{a}members", *range(steps))
                commands, began = count_commands(system), time.perf_counter()
                reply = client("EVALSHA", system.digests[row], 2, "{a}members", "{b}stream", steps)
                seconds = time.perf_counter() - began
        except socket.timeout:
            raise Failed("timed out", "no reply in %g s" % run.options.timeout)
        if isinstance(reply, harness.ReplyError):
            raise Failed("rejected", reply)
        return {"seconds": seconds, "commands": (count_commands(system) - commands) / steps}

    cases = list(itertools.product(rows, sizes))
    run.measure(cases, sample)
    for row, steps in cases:
        title = "%s, %s steps" % (LONG_ROWS[row], number(steps))
        run.check("%s: node commands per step" % title, run.median((row, steps), KEYWAY, "commands"), at_most=50, digits=0)
        run.check("%s: seconds" % title, run.median((row, steps), KEYWAY, "seconds"), at_most=10)
    table = [[LONG_ROWS[case[0]], number(case[1]), name, run.cell(case, name, "seconds", 2), run.cell(case, name, "commands")]
             for case, name in itertools.product(cases, run.names)]
    print_table("Long scripts", ["Loop", "Steps", "Server", "Seconds", "Node commands per step"], table)


def run_program(program, system, action, amount, timeout):
    try:
        done = subprocess.run([*program, str(system.port), action, str(amount)], capture_output=True, text=True, timeout=timeout)
    except subprocess.TimeoutExpired:
        raise Failed("timed out", "no result in %g s" % timeout)
    if done.returncode != 0:
        raise Failed("rejected", (done.stderr or done.stdout).strip()[-300:])
    return done.stdout


def run_queues(run, rows):
    if any(QUEUE_ROWS[row].program is BULLMQ for row in rows):
        harness.ensure_node_packages()
    jobs = {row: {action: run.scaled(count) for action, count in QUEUE_ROWS[row].jobs.items()} for row in rows}
    titles = {row: QUEUE_ROWS[row].title.format(**jobs[row]) for row in rows}

    # Create each backlog on Redis, and copy it before every measurement.
    redis, backlogs = run.systems[-1], {}
    for row in rows:
        for action, count in jobs[row].items():
            run_program(QUEUE_ROWS[row].program, redis, action, count, 600)
        with redis.endpoint.client() as client:
            keys = client.ok("KEYS", "*")
            backlogs[row] = list(zip(keys, client.pipeline([("DUMP", key) for key in keys])))
        redis.flush()

    def sample(system, row):
        queue, seconds = QUEUE_ROWS[row], 3 * run.options.seconds  # Node.js needs time to warm up.
        system.restore(backlogs[row])
        try:
            return {"result": float(run_program(queue.program, system, queue.action, seconds, seconds + run.options.timeout).split()[0])}
        finally:
            system.flush()

    run.measure(rows, sample)
    table = []
    for row in rows:
        unit = "jobs/s" if QUEUE_ROWS[row].action == "work" else "ms for the first job"
        table.append([titles[row], unit, *(run.cell(row, name, "result") for name in run.names)])
        if QUEUE_ROWS[row].action != "work" or not jobs[row]:
            continue
        empty = row.rsplit("-", 1)[0] + "-empty"
        if empty in rows:
            slowdown = ratio(run.median(empty, KEYWAY, "result"), run.median(row, KEYWAY, "result"))
            run.check("%s: time per job relative to no backlog" % titles[row], slowdown, at_most=1.2)
    print_table("Job queues in database 0", ["Workload", "Unit", *run.names], table)


SECTIONS = [(run_sizes, SIZE_ROWS), (run_one_shard, SHARD_ROWS), (run_small, SMALL_ROWS), (run_long, LONG_ROWS), (run_queues, QUEUE_ROWS)]


def parse(args):
    groups = [transaction_costs.ROWS, *(rows for _, rows in SECTIONS)]
    ids = [row for rows in groups for row in rows]
    epilog = "Rows:\n" + "\n".join("  " + " ".join(rows) for rows in groups)
    parser = argparse.ArgumentParser("./dev bench transactions", description=__doc__, epilog=epilog,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", metavar="ROW,...", default="", help="Run only the rows whose names start with one of these")
    parser.add_argument("--quick", action="store_true", help="Run one short round on a tenth of the data. The verdicts are unreliable")
    parser.add_argument("--rounds", type=int, help="Run this many rounds (default: 5)")
    parser.add_argument("--seconds", type=float, help="Measure for this many seconds, and queues three times as long (default: 0.5)")
    parser.add_argument("--timeout", type=float, default=15, help="Give up on a measurement after this many extra seconds (default: 15)")
    parser.add_argument("--replicas", type=int, default=1, help="Start this many replicas per shard (default: 1)")
    parser.add_argument("--baseline", action="store_true", help="Also build and run the earlier commits")
    options = parser.parse_args(args)
    options.rounds = options.rounds or (1 if options.quick else 5)
    options.seconds = options.seconds or (0.2 if options.quick else 0.5)
    prefixes = tuple(options.only.split(","))
    for prefix in prefixes:
        if not any(row.startswith(prefix) for row in ids):
            parser.error("no row starts with '%s'" % prefix)
    options.rows = {row for row in ids if row.startswith(prefixes)}
    return options


def main(args):
    options = parse(args)
    preflight.end()
    print("{date}, commit {commit}, Redis {redis}, {processors} CPUs ({processor})".format(**measure.host_info()))
    if costs := [row for row in transaction_costs.ROWS if row in options.rows]:
        transaction_costs.run(costs, options)
    if len(costs) == len(options.rows):
        return
    run = Run(options)
    pids = [os.getpid(), *(pid for system in run.systems for group in system.pids.values() for pid in group)]
    with measure.ExternalLoad(pids) as others:
        for section, rows in SECTIONS:
            if selected := [row for row in rows if row in options.rows]:
                section(run, selected)
                for system in run.systems:
                    system.flush()
    print_table("Targets", ["Measurement", "Target", "Result", "Verdict"], run.verdicts)
    print("\nOther processes used %.0f%% of the host's CPU time." % (100 * others.share))
