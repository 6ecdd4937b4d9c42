"""
Count the instructions that GET and SET cost a primary that holds a lease, next to the module of an earlier commit.

Each primary has one replica and an append-only file. It runs under callgrind, which slows requests but not timers. So
the work of timers, of the cluster bus and of the lease file is counted per second, on an idle node, and is spread over
--rate commands.
"""

import argparse
import os
import re
import statistics
import subprocess
import time

import baseline
import cost_meter
import harness
import preflight

WORKLOADS = [(command, depth) for command in ("get", "set") for depth in (1, 50)]
TIMERS = ("serverCron", "moduleTimerHandler", "clusterReadHandler")
PERIODIC = re.compile(r"^ *([\d,]+) (?:.*:(?:%s) |.* /\S*:kw_aof_update\b)" % "|".join(TIMERS), re.M)
IDLE_SECONDS = 2


class Counted(harness.Machine):
    """Runs a server under callgrind, with the module in `directory`.

    A `deferred` one is much faster until set_counting(), and never counts its timers or the cluster bus.
    """

    def __init__(self, directory, deferred=False):
        self.options = ["--callgrind-out-file=callgrind", "--instr-atstart=" + ("no" if deferred else "yes")]
        if deferred:
            self.options += ["--toggle-collect=" + name for name in TIMERS] + ["--collect-atstart=yes"]
        self.module = os.path.abspath(os.path.join(directory, "keyway.so"))

    def spawn(self, argv, *args, **kw):
        argv = [self.module if arg.endswith("keyway.so") else arg for arg in argv]
        return super().spawn(["valgrind", "-q", "--tool=callgrind", *self.options, *argv], *args, **kw)


def monitor(node, *command):
    return subprocess.run(["vgdb", "--pid=%d" % node.proc.pid, *command], check=True, capture_output=True, text=True).stdout


def set_counting(node, is_on):
    monitor(node, "instrumentation", "on" if is_on else "off")


def instructions_so_far(node):
    """Writes no profile, so it stalls the node much less than instructions() does."""
    return sum(map(int, re.findall(r"^events-\d+: (\d+)", monitor(node, "status", "internal"), re.M)))


def instructions(node, periodic=PERIODIC):
    """Returns the count since the previous call, and its periodic part. Pass None to skip that part, which is slow."""
    monitor(node, "dump")
    (path,) = [os.path.join(node.dir, name) for name in os.listdir(node.dir) if name.startswith("callgrind.")]
    with open(path) as f:
        count = cost_meter.summary(f.read())
    argv = ["callgrind_annotate", "--inclusive=yes", "--auto=no", "--threshold=100", path]
    costs = periodic.findall(subprocess.run(argv, check=True, capture_output=True, text=True).stdout) if periodic else []
    os.unlink(path)
    return count, sum(int(cost.replace(",", "")) for cost in costs)


def per_idle_second(node):
    instructions(node)
    time.sleep(IDLE_SECONDS)
    return instructions(node)[0] / IDLE_SECONDS


def per_command(node, command, depth, requests):
    instructions(node)
    argv = ["redis-benchmark", "-p", node.port, "-n", requests, "-c", 50, "-P", depth, "-t", command, "-q"]
    subprocess.run(list(map(str, argv)), check=True, capture_output=True)
    count, periodic = instructions(node)
    return (count - periodic) / requests


def measure(directory, leased, requests):
    """Returns the idle cost and the cost of each workload. The server is new, because its hash seed changes them by 1%."""
    cluster = harness.Cluster(1, 1, 60000, harness.ANONYMOUS_ACCESS, machines=[Counted(directory), harness.LOCAL])
    primary, replica = cluster.nodes
    for node, members in ((replica, []), (primary, [replica.id])) if leased else ():
        node("KW.LEASE", "GRANT", node.info("keyway")["keyway_lease_serial"], 1, 1, 0, node.id, len(members), *members)
    costs = [per_idle_second(primary)] + [per_command(primary, command, depth, requests) for command, depth in WORKLOADS]
    assert not leased or primary.info("keyway")["keyway_lease_fences"] == "0", "the primary lost its lease, so the figures are void"
    cluster.stop()
    return costs


def main(args):
    parser = argparse.ArgumentParser(prog="./dev bench lease", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", default="215912fe", metavar="COMMIT", help="Compare with this commit (default: 215912fe)")
    parser.add_argument("--rounds", type=int, default=7, metavar="N", help="Measure each case N times (default: 7)")
    parser.add_argument("--requests", type=int, default=5000, metavar="N", help="Send N commands each time (default: 5000)")
    parser.add_argument("--rate", type=int, default=100000, metavar="N", help="Assume N commands per second (default: 100000)")
    options = parser.parse_args(args)
    preflight.end()
    builds = [(baseline.build(options.baseline, ["keyway-module"]), False), (os.path.dirname(harness.bin_path("keyway.so")), True)]
    rounds = [[measure(*build, options.requests) for build in builds] for _ in range(options.rounds)]
    (idle_before, *costs_before), (idle_now, *costs_now) = (map(statistics.median, zip(*samples)) for samples in zip(*rounds))
    print("Instructions per idle second: %.0f at %s, and %.0f now\n" % (idle_before, options.baseline, idle_now))
    print("| Command | Pipeline | Instructions at %s | Now | Ratio | With periodic work |" % options.baseline)
    print("|---|--:|--:|--:|--:|--:|")
    for (command, depth), before, now in zip(WORKLOADS, costs_before, costs_now):
        ratio = (now + idle_now / options.rate) / (before + idle_before / options.rate)
        print("| %s | %d | %.0f | %.0f | %.3f | %.3f |" % (command.upper(), depth, before, now, now / before, ratio))
