"""
Count the instructions that GET and SET cost a primary that holds a lease, next to the module of an earlier commit.

Each primary has one replica and runs under callgrind. That slows its clock-driven work less than its requests, so the
figures overstate the cost of renewing the lease.
"""

import argparse
import os
import statistics
import subprocess

import baseline
import cost_meter
import harness

WORKLOADS = [(command, depth) for command in ("get", "set") for depth in (1, 50)]


class Counted(harness.Machine):
    """Runs a server under callgrind, with the module in `directory`."""

    def __init__(self, directory):
        self.module = os.path.abspath(os.path.join(directory, "keyway.so"))

    def spawn(self, argv, *args, **kw):
        argv = [self.module if arg.endswith("keyway.so") else arg for arg in argv]
        return super().spawn(["valgrind", "-q", "--tool=callgrind", "--callgrind-out-file=callgrind", *argv], *args, **kw)


def instructions(node):
    """Returns the count since the previous call."""
    subprocess.run(["vgdb", "--pid=%d" % node.proc.pid, "dump"], check=True, capture_output=True)
    (path,) = [os.path.join(node.dir, name) for name in os.listdir(node.dir) if name.startswith("callgrind.")]
    with open(path) as f:
        count = cost_meter.summary(f.read())
    os.unlink(path)
    return count


def per_command(node, command, depth, requests):
    instructions(node)
    argv = ["redis-benchmark", "-p", node.port, "-n", requests, "-c", 50, "-P", depth, "-t", command, "-q"]
    subprocess.run(list(map(str, argv)), check=True, capture_output=True)
    return instructions(node) / requests


def main(args):
    parser = argparse.ArgumentParser(prog="./dev bench lease", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", default="215912fe", metavar="COMMIT", help="Compare with this commit (default: 215912fe)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="Measure each case N times (default: 3)")
    parser.add_argument("--requests", type=int, default=50000, metavar="N", help="Send N commands each time (default: 50000)")
    options = parser.parse_args(args)
    directories = [baseline.build(options.baseline, ["keyway-module"]), os.path.dirname(harness.bin_path("keyway.so"))]
    clusters = [harness.Cluster(1, 1, 60000, machines=[Counted(directory), harness.LOCAL]) for directory in directories]
    primaries, (primary, replica) = [cluster.nodes[0] for cluster in clusters], clusters[1].nodes
    for node, members in ((replica, []), (primary, [replica.id])):
        node("KW.LEASE", "GRANT", node.info("keyway")["keyway_lease_serial"], 1, 1, *members)
    print("| Command | Pipeline | Instructions at %s | Now | Ratio |\n|---|--:|--:|--:|--:|" % options.baseline)
    for command, depth in WORKLOADS:
        samples = [[per_command(node, command, depth, options.requests) for node in primaries] for _ in range(options.rounds)]
        before, now = (statistics.median(column) for column in zip(*samples))
        print("| %s | %d | %.0f | %.0f | %.3f |" % (command.upper(), depth, before, now, now / before), flush=True)
    assert primary.info("keyway")["keyway_lease_fences"] == "0", "the primary lost its lease, so the figures are void"
    for cluster in clusters:
        cluster.stop()
