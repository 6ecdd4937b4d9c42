"""The rows of `./dev bench transactions` that measure fixed costs: instructions, round trips, tokens, loops and pops."""

import contextlib
import os
import re
import select
import statistics
import subprocess
import time
from unittest import mock

import baseline
import generator
import harness
import measure
import lease
import meta_harness
from delay_relay import DelayRelay, announce_relays

BASELINE = "215912fe"
TRANSFER = "redis.call('DECRBY', KEYS[1], 1) return redis.call('INCRBY', KEYS[2], 1)"
UNDECLARED = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[1] .. ':a') return redis.call('INCR', KEYS[1] .. ':b')"
LOOP = "for _, key in ipairs(redis.call('SMEMBERS', KEYS[1])) do redis.call('%s', key) end"
BULLMQ = os.path.join(os.path.dirname(os.path.abspath(__file__)), "bullmq.js")
WARM_UP_JOBS, JOBS = 90, 600
# Callgrind slows the jobs but not the timers. These commands poll the nodes, or reload a script after an idle period.
POLLED = "|".join(name + "Command" for name in ("cluster", "command", "info", "configGet", "acl", "evalRo", "script"))
POLLING = re.compile(lease.PERIODIC.pattern.replace("serverCron", "serverCron|" + POLLED), re.M)
FAMILY = ("bull", "bull:{*}:*")
# The hash tags {a} and {b} are on different shards.
SCRIPT = [("EVAL", TRANSFER, 2, "{a}x", "{b}x")]
MULTI = [("MULTI",), ("DECRBY", "{a}x", 1), ("INCRBY", "{b}x", 1), ("EXEC",)]
QUEUES = ["a", "b", "c"]  # on three shards
IDLE_QUEUES = ["queue%d" % number for number in range(7)]


class Keyway:
    """Shards, a metadata node and proxies. `round_trip` seconds are added in front of each node.

    The first `counted` nodes run under callgrind, and the primaries come first. `directives` are those of the proxies.
    """

    def __init__(self, bin_dir, replicas=1, round_trip=0, counted=0, family=None, workers=1, moves_slots=False, proxies=1, directives=None,
                 shards=3):
        with mock.patch.dict(os.environ, KEYWAY_BIN_DIR=bin_dir):
            machines = [lease.Counted(bin_dir, deferred=True)] * counted + [harness.LOCAL] * shards * (1 + replicas)
            self.cluster = measure.cluster(shards, replicas, 60000, machines=machines)
            self.primaries = self.cluster.nodes[:shards]
            if round_trip:
                self.add_distance(round_trip)
            down_after = 20000 if counted else None  # callgrind stalls a node whenever it meets new code
            meta_settings = {"down-after": down_after, **baseline.meta_directives(), **({} if moves_slots else baseline.without_slot_moves())}
            self.meta = meta_harness.MetaCluster(1, meta_settings)
            baseline.attach(self.meta, self.cluster)
            settings = {"workers": workers, "request-timeout": 60000, "meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET}
            self.proxies = [harness.Proxy(None, {**settings, **(directives or {})}) for _ in range(proxies)]
        clients = [proxy.client(timeout=120) for proxy in self.proxies]
        harness.wait_until(lambda: all(c("SMOVE", "{a}y", "{b}y", "x") == 0 for c in clients), 60, "cross-slot writes to be enabled")
        self.proxy, self.client = self.proxies[0], clients[0]
        if family:
            self.client.ok("KEYWAY", "FAMILY", "SET", *family)
        for node in self.cluster.nodes[:counted]:
            lease.set_counting(node, True)

    def add_distance(self, round_trip):
        """Takes one time for all shards, or a tuple with a time for each. Replicas confirm writes, so they are as far away."""
        times = round_trip if isinstance(round_trip, tuple) else [round_trip] * len(self.primaries)
        relays = {node: DelayRelay(node.port, seconds / 2) for node, seconds in zip(self.primaries, times) if seconds}
        self.relay_ports = [relay.listener.getsockname()[1] for relay in relays.values()]
        for primary, seconds in zip(self.primaries, times):
            relays.update({node: DelayRelay(node.port, seconds / 2) for node in self.cluster.replicas_of(primary) if seconds})
        announce_relays(self.cluster, relays)

    def run(self, commands, count):
        """Returns the time of each repetition, in milliseconds."""
        times = []
        for _ in range(count):
            began = time.perf_counter()
            reply = self.client.pipeline(commands)[-1]
            times.append(1000 * (time.perf_counter() - began))
            assert not isinstance(reply, harness.ReplyError), reply
        return times

    def close(self):
        for proxy in self.proxies:
            proxy.stop()
        self.meta.close()
        self.cluster.stop()


def instructions(commands):
    """The third shard is idle, so it shows what polling by the proxy and the metadata node costs each node."""

    def sample(system):
        system.run(commands, 20)
        for node in system.primaries:
            lease.instructions(node)
        system.run(commands, 200)
        idle, *busy = sorted(count - periodic for count, periodic in map(lease.instructions, system.primaries))
        return sum(count - idle for count in busy) / 200

    return sample


def bullmq(database):
    """Returns the instructions for each further job, without most polling. A short run shows what connecting costs."""

    def per_job(port, nodes):
        def count(jobs):
            subprocess.run(["node", BULLMQ, str(port), str(jobs), str(database), "bull"], check=True, capture_output=True, timeout=600)
            return sum(total - polling for total, polling in (lease.instructions(node, POLLING) for node in nodes))

        for node in nodes:
            node("CONFIG", "SET", "slowlog-log-slower-than", 10**7)  # every script is slow under callgrind
        _, short, long = map(count, (WARM_UP_JOBS, WARM_UP_JOBS, WARM_UP_JOBS + JOBS))
        return (long - short) / JOBS

    def sample(system):
        harness.ensure_node_packages()
        if system:
            return per_job(system.proxy.port, system.primaries)
        with measure.PlainServer(machines=[lease.Counted("")]) as plain:
            return per_job(plain.port, [plain])

    return sample


def unrelated_scripts(system):
    digest = system.client.ok("SCRIPT", "LOAD", UNDECLARED).decode()
    args = ["--workload", "command", "--command", "EVALSHA %s 1 queue__rand__" % digest, "--connections", 32, "--keys", 5000]
    result = generator.run(["--targets", "%s:%d" % (harness.HOST, system.proxy.port)], args + ["--seconds", 2])
    assert not result["errors"], result["first_error"]
    return result["per_second"]


def loop(command, count):
    def sample(system):
        keys = ["entry:%d" % n for n in range(count)]
        system.client.ok("MSET", *[word for key in keys for word in (key, "x")])
        system.client.ok("SADD", "tag%d" % count, *keys)
        return system.run([("EVAL", LOOP % command, 1, "tag%d" % count)], 1)[0]

    return sample


def pop_backlog(system):
    """Returns the pops per second of 32 workers. The jobs are in the last queue, which is the most expensive case."""

    def rate(client, port):
        client.ok("DEL", *QUEUES)
        client.pipeline([("LPUSH", QUEUES[-1], *["job"] * 1000)] * 200)
        args = ["--workload", "command", "--command", "BRPOP %s 1" % " ".join(QUEUES), "--connections", 32, "--seconds", 2]
        result = generator.run(["--targets", "%s:%d" % (harness.HOST, port)], args)
        assert not result["errors"] and client("LLEN", QUEUES[-1]) > 0, result
        return result["per_second"]

    if system:
        return rate(system.client, system.proxy.port)
    with measure.PlainServer() as plain, plain.client() as client:
        return rate(client, DelayRelay(plain.port, 0.00025).listener.getsockname()[1])


def wake_worker(system):
    """Returns the commands on all nodes for a job in the last queue, from its push until its worker blocks again."""

    def per_job(endpoint, nodes, jobs=30):
        def count(work):
            before = sum(int(node.info("stats")["total_commands_processed"]) for node in nodes)
            began = time.monotonic()
            work()
            return sum(int(node.info("stats")["total_commands_processed"]) for node in nodes) - before, time.monotonic() - began

        def block(worker):
            worker.cmd("BRPOP", *IDLE_QUEUES, 0)
            time.sleep(0.05)

        def push_jobs():
            for _ in range(jobs):
                producer.ok("LPUSH", IDLE_QUEUES[-1], "job")
                worker = workers[select.select(workers, [], [], 60)[0][0]]
                worker.read()
                block(worker)

        with contextlib.ExitStack() as stack:
            producer, *clients = [stack.enter_context(endpoint.client()) for _ in range(11)]
            workers = {client.sock: client for client in clients}
            for worker in clients:
                block(worker)
            busy, seconds = count(push_jobs)
            return (busy - count(lambda: time.sleep(seconds))[0]) / jobs

    if system:
        return per_job(system.proxy, system.cluster.nodes)
    with measure.PlainServer() as plain:
        return per_job(plain, [plain, *plain.replicas])


# ID: (title, the options of Keyway, a function that takes one sample, the target ratio to the baseline)
ROWS = {
    "cost-script": ("Two-shard script, node instructions", {"counted": 3}, instructions(SCRIPT), 0.25),
    "cost-multi": ("Two-shard MULTI, node instructions", {"counted": 3}, instructions(MULTI), 0.125),
    "cost-tokens": ("Scripts on unrelated prefixes at 0.5 ms, per second", {"round_trip": 0.0005}, unrelated_scripts, 10),
    "cost-distance": ("Transfer at 2 ms, ms", {"round_trip": 0.002}, lambda s: statistics.median(s.run(SCRIPT, 30)), 0.5),
    "cost-unlink": ("UNLINK of 1,000 keys in a script, ms", {}, loop("UNLINK", 1000), 0.05),
    "cost-get": ("GET of 1,000 keys in a script, ms", {}, loop("GET", 1000), 0.05),
    "cost-long-loop": ("UNLINK of 20,000 keys in a script, ms", {}, loop("UNLINK", 20000), None),  # too slow for the baseline
    "cost-bullmq-family": ("BullMQ in a family, node instructions per job", {"counted": 3, "family": FAMILY}, bullmq(0), 1.8),
    "cost-bullmq-database": ("BullMQ in database 3, node instructions per job", {"counted": 3}, bullmq(3), 1.25),
    "cost-pops": ("BRPOP on three shards, 32 clients at 0.5 ms, per second", {"round_trip": 0.0005}, pop_backlog, 20),
    "cost-pops-threads": ("BRPOP with four proxy workers, per second", {"round_trip": 0.0005, "workers": 4}, pop_backlog, 20),
    "cost-wake": ("Waking one of ten clients on seven queues, node commands", {}, wake_worker, 40),
    "cost-wake-threads": ("Waking a client with four proxy workers, node commands", {"workers": 4}, wake_worker, 40),
}
RELATIVE_TO_PLAIN = ("cost-bullmq-family", "cost-bullmq-database")
ABSOLUTE = ("cost-wake", "cost-wake-threads")  # the target is a limit for Keyway's own figure
WITH_PLAIN = (*RELATIVE_TO_PLAIN, *ABSOLUTE, "cost-pops", "cost-pops-threads")


def run(rows, options):
    """Prints a table of medians. The systems take turns in every round. A ratio is relative to the baseline by default."""
    builds = [harness.bin_path("")]
    if options.baseline:
        builds.append(baseline.build(BASELINE, ["keyway-proxy", "keyway-meta", "keyway-module"]))
    print("\n### Fixed costs\n\n| Measurement | Keyway | %s | Plain server | Ratio | Target |\n|---|--:|--:|--:|--:|---|" % BASELINE)
    for row in rows:
        title, settings, sample, target = ROWS[row]
        systems = {column: Keyway(build, **settings) for column, build in enumerate(builds[: None if target else 1])}
        if row in WITH_PLAIN:
            systems[2] = None
        medians = dict(zip(systems, map(statistics.median, zip(*[list(map(sample, systems.values())) for _ in range(options.rounds)]))))
        cells = [format(medians[column], ",.0f") if column in medians else "-" for column in range(3)] + ["-", "-"]
        if base := medians.get(2 if row in RELATIVE_TO_PLAIN else 1):
            ratio, is_minimum = medians[0] / base, target > 1 and row not in RELATIVE_TO_PLAIN + ABSOLUTE
            met = ratio >= target if is_minimum else (medians[0] if row in ABSOLUTE else ratio) <= target
            cells[3:] = "%.3f" % ratio, "%s %g: %s" % ("≥" if is_minimum else "≤", target, "met" if met else "**missed**")
        print("| %s |" % " | ".join([title, *cells]), flush=True)
        for system in filter(None, systems.values()):
            system.close()
