"""
Measure the CPU time that keyway.so adds to GET and SET on a node.

Three one-node clusters run side by side: without the module, with the module, and with the module and a lock on a key in
another slot. They take turns serving redis-benchmark with a pipeline depth of 50. Results are the median CPU time of the
server per command. Pass --server once for each server to measure.
"""

import argparse
import statistics
import subprocess

import harness
import measure

COMMANDS = ("get", "set")
CASES = ("No module", "No lock held", "Unrelated lock held")


def nanoseconds_per_command(node, command, requests):
    argv = ["redis-benchmark", "-p", node.port, "-n", requests, "-c", 50, "-P", 50, "-t", command, "-q"]
    before = measure.cpu_seconds([node.proc.pid])
    subprocess.run(list(map(str, argv)), check=True, capture_output=True)
    return (measure.cpu_seconds([node.proc.pid]) - before) / requests * 1e9


def measure_server(program, rounds, requests):
    """Prints one table row for each command."""
    clusters = [measure.cluster(1, program=program, module=case != CASES[0]) for case in CASES]
    nodes = [cluster.nodes[0] for cluster in clusters]
    nodes[2]("HSET", "keyway:{unrelated}locks", "{unrelated}key", "owner")
    for node in nodes:
        node("SET", "key:__rand_int__", "xxx")
    for command in COMMANDS:
        samples = [[nanoseconds_per_command(node, command, requests) for node in nodes] for _ in range(rounds)]
        cells = ["%.0f" % statistics.median(sample[0] for sample in samples)]
        # Differences within a round cancel most of the noise from other processes.
        cells += ["%+.0f" % statistics.median(sample[case] - sample[0] for sample in samples) for case in (1, 2)]
        info = nodes[0].info("server")
        name = "Valkey " + info["valkey_version"] if "valkey_version" in info else "Redis " + info["redis_version"]
        print("| %s | %s | %s |" % (name, command.upper(), " | ".join(cells)), flush=True)
    for cluster in clusters:
        cluster.stop()


def main(args):
    parser = argparse.ArgumentParser(prog="./dev bench module", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", action="append", metavar="PATH", help="Measure this server (default: redis-server)")
    parser.add_argument("--rounds", type=int, default=21, metavar="N", help="Measure each case N times (default: 21)")
    parser.add_argument("--requests", type=int, default=100000, metavar="N", help="Send N commands each time (default: 100000)")
    options = parser.parse_args(args)
    print("Server CPU time in nanoseconds per command\n")
    print("| Server | Command | %s |\n|---|---|--:|--:|--:|" % " | ".join(CASES))
    for program in options.server or [harness.redis_server()]:
        measure_server(program, options.rounds, options.requests)
