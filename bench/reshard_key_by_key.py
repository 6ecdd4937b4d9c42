"""The rows `scale-in` and `empty-slots` of `./dev bench reshard`."""

import contextlib
import functools
import itertools
import json
import os
import re
import statistics
import subprocess
import threading
import time
from unittest import mock

import baseline
import harness
import measure
import meta_harness
import reshard_data as data

BASELINE, SCALE_IN_BASELINE = "765f4c56", "e99e8600"
ROWS = ("scale-in", "empty-slots")
BOARD, STREAM, QUEUE = data.Leaderboard.KEY, "{board}events", "{board}jobs"
WRITES_PER_S, EMPTY_SLOTS, TIMEOUT_S = 5000, 2048, 900


class System(contextlib.ExitStack):
    """Two shards behind a proxy. `bin_dir` has the build of Keyway, or is None if redis-cli migrates."""

    def __init__(self, bin_dir, server):
        super().__init__()
        self.bin_dir, self.server = bin_dir, server
        self.reports = []  # the time and the numbers of each reply to KEYWAY OPS
        with mock.patch.dict(os.environ, KEYWAY_BIN_DIR=bin_dir or harness.bin_path("")):
            self.cluster = measure.cluster(2, 1, 15000, program=server)
        self.callback(self.cluster.stop)
        self.source = self.cluster.owner(harness.slot_of(BOARD))
        (self.target,) = set(self.cluster.nodes[:2]) - {self.source}

    def start_proxy(self):
        if not self.bin_dir:
            self.proxy = harness.Proxy(self.cluster, {"request-timeout": None})
        else:
            with mock.patch.dict(os.environ, KEYWAY_BIN_DIR=self.bin_dir):
                self.meta = meta_harness.MetaCluster(1, baseline.meta_directives())
                self.callback(self.meta.close)
                self.meta.attach(self.cluster)
                self.proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET, "request-timeout": None})
        self.callback(self.proxy.stop)

    def migrate(self, slots):
        """Returns the seconds that it takes, and whether all slots have moved."""
        began = time.monotonic()
        if self.bin_dir:
            leader = self.meta.leader()
            leader.keyway("RESHARD", slots, "FROM", self.source.id, "TO", self.target.id, *["LARGE"] * (BASELINE in self.bin_dir))
            with leader.raw(timeout=TIMEOUT_S) as c:
                while (ops := c("KEYWAY", "OPS")) and time.monotonic() - began < TIMEOUT_S:
                    self.reports.append((time.monotonic(), dict(re.findall(r"(\w+)=(\d+)", str(ops)))))
                    time.sleep(0.02)
                has_moved = b" moved=%d " % slots in c.ok("KEYWAY", "GET", "operations", "move")
        else:
            argv = ["redis-cli", "--cluster", "reshard", self.source.addr, "--cluster-from", self.source.id, "--cluster-to", self.target.id]
            has_moved = subprocess.run([*argv, "--cluster-slots", str(slots), "--cluster-yes"], capture_output=True, timeout=TIMEOUT_S).returncode == 0
        return time.monotonic() - began, has_moved


def probe(server, stop, commands):
    """Repeats a pipeline. Returns the longest time without a success in milliseconds, and the number of errors."""
    longest_s, errors, last = 0, 0, time.monotonic()
    with server.client(timeout=TIMEOUT_S) as c:
        while not stop.wait(0.005):
            failed = sum(isinstance(reply, harness.ReplyError) for reply in c.pipeline(commands))
            longest_s, errors = max(longest_s, time.monotonic() - last), errors + failed
            last = last if failed else time.monotonic()
    return longest_s * 1e3, errors


def write_scores(system, stop, members):
    argv = [harness.bin_path("bench_load"), "--targets", "%s:%d" % (harness.HOST, system.proxy.port), "--connections", 16, "--seconds", 2]
    argv += ["--rate", WRITES_PER_S, "--workload", "command", "--keys", members, "--command", "ZINCRBY %s 1 player:__rand__" % BOARD]
    errors = seed = 0
    while not stop.is_set():
        seed += 1
        done = subprocess.run(list(map(str, [*argv, "--seed", seed])), stdout=subprocess.PIPE)
        errors += json.loads(done.stdout)["errors"] if done.stdout else 1
    return 0, errors


def watch_memory(node, stop):
    """Returns the most bytes that were added. The server's peak also covers a blocking command, but cannot be reset."""
    with node.client(timeout=TIMEOUT_S) as c:
        first, most = harness.parse_info(c.ok("INFO", "memory")), 0
        while not stop.wait(0.05):
            if isinstance(reply := c("INFO", "memory"), bytes):
                info = harness.parse_info(reply)
                most = max(most, int(info["used_memory" if info["used_memory_peak"] == first["used_memory_peak"] else "used_memory_peak"]))
    return most - int(first["used_memory"])


def wait_for_rewrites(nodes):
    harness.wait_until(lambda: all(node.info("persistence")["aof_rewrite_in_progress"] == "0" for node in nodes), 300, "the rewrites")


def fill(system, members):
    data.Leaderboard(members).fill(system.source)
    script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'n', i) redis.call('LPUSH', KEYS[2], 'job ' .. i) end"
    system.source("EVAL", script, 2, STREAM, QUEUE, members // 25)
    system.source("XGROUP", "CREATE", STREAM, "group", "$")
    wait_for_rewrites(system.cluster.nodes)


def longest_standstill_s(reports):
    groups = itertools.groupby(reports, lambda report: [report[1].get(name) for name in ("moved", "now", "copied")])
    return max((same[-1][0] - same[0][0] for same in (list(group) for _, group in groups)), default=0)


def scale_in(system, options, idle_s=0):
    """Moves all slots but one, because redis-cli fails when its source becomes a replica. With `idle_s`, only runs the load."""
    members, stop = int(5000000 * options.scale), threading.Event()
    fill(system, members)
    system.start_proxy()
    key_bytes, memory = system.source("MEMORY", "USAGE", BOARD), harness.Worker(watch_memory, system.source, stop)
    events = [("XADD", STREAM, "MAXLEN", "~", members // 25, "*", "n", 0), ("XREADGROUP", "GROUP", "group", "reader", "STREAMS", STREAM, ">")]
    pipelines = [[("ZINCRBY", BOARD, 1, "probe")], [("INCR", system.cluster.key(shard)) for shard in range(2)], [*events, ("LPUSH", QUEUE, "job"), ("RPOP", QUEUE)]]
    workers = [harness.Worker(probe, system.proxy, stop, commands) for commands in pipelines] + [harness.Worker(write_scores, system, stop, members)]
    with measure.CpuTimer({"source": [system.source.proc.pid], "target": [system.target.proc.pid]}) as timer:
        seconds, has_moved = (idle_s, not stop.wait(idle_s)) if idle_s else system.migrate(harness.SLOTS // 2 - 1)
    stop.set()
    waits, errors = zip(*(worker.finish(TIMEOUT_S) for worker in workers))
    return {
        "Seconds": seconds,
        "Longest wait on the board, ms": waits[0],
        "On other keys, ms": waits[1],
        "Longest time without progress, s": longest_standstill_s(system.reports),
        "Mean pace, %": statistics.mean([int(numbers.get("pace", 100)) for _, numbers in system.reports] or [100]),
        "Source CPU, ms": timer.spent["source"] * 1e3,
        "Target CPU, ms": timer.spent["target"] * 1e3,
        "Extra source memory, % of the board": 100 * memory.finish(TIMEOUT_S) / key_bytes,
        "Errors": sum(errors),
        "Incomplete": not has_moved or (system.source if idle_s else system.target)("ZCARD", BOARD) != members + 1,
    }


def empty_slots(system, _):
    system.start_proxy()
    system.migrate(1)  # a new leader first waits for the commands of its predecessor to expire
    seconds, has_moved = system.migrate(EMPTY_SLOTS)
    return {"Slots per second": EMPTY_SLOTS / seconds, "Incomplete": not has_moved}


def on_system(bin_dir, server, row, *args):
    with System(bin_dir, server) as system:
        return row(system, *args)


def keyway_methods(server, row, options, *args, commit=BASELINE):
    builds = {"Keyway": harness.bin_path("")}
    if options.baseline:
        builds["Commit " + commit] = baseline.build(commit, ["keyway-proxy", "keyway-meta", "keyway-module"])
    return {method: functools.partial(on_system, bin_dir, server, row, options, *args) for method, bin_dir in builds.items()}


def run(name, server, options):
    row, samples = scale_in if name == "scale-in" else empty_slots, {}
    methods = keyway_methods(server, row, options, commit=SCALE_IN_BASELINE if row is scale_in else BASELINE)
    if options.controls:
        methods["redis-cli"] = lambda: on_system(None, server, row, options)
    if options.controls and row is scale_in:  # The longest wait grows with the time observed, so the control lasts as long as the migration.
        methods["No migration"] = lambda: on_system(harness.bin_path(""), server, row, options, samples["Keyway"][-1]["Seconds"])
    compare(name, server, options, methods, samples)


def compare(name, server, options, methods, samples):
    """Fills `samples`, and prints the medians of each method, except that errors and incomplete runs are totals."""
    for nth in range(options.runs):
        for method in list(methods)[:: -1 if nth % 2 else 1]:
            samples.setdefault(method, []).append(methods[method]())
            print("%s, %s: %s" % (name, method, "; ".join("%s: %.0f" % pair for pair in samples[method][-1].items())), flush=True)
    columns = list(samples["Keyway"][0])
    print("\n`%s` on server %s:\n\n| Method | %s |\n|---%s|" % (name, measure.version_of(server), " | ".join(columns), "|---" * len(columns)))
    for method, runs in samples.items():
        cells = [(sum if column in ("Errors", "Incomplete") else statistics.median)(run[column] for run in runs) for column in columns]
        print("| %s | %s |" % (method, " | ".join("%.0f" % cell for cell in cells)))
