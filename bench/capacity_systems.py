"""The systems that `./dev bench capacity` compares: Keyway and a plain server on emulated cores, and a user's own."""

import itertools
import os
import re
import secrets
from typing import NamedTuple
from unittest import mock

import baseline
import harness
import measure
import meta_harness
from capacity_emulation import EmulatedMachine
from capacity_report import BASELINE
from capacity_workloads import QUEUES, SCRIPTS, Load

# A rewrite runs in a child process, which has no emulated core.
NO_REWRITES = {"auto-aof-rewrite-percentage": 0, "save": ""}
SETUP_SLOWDOWN = 2  # At real speed, the timers of 24 nodes alone would take much of a core.
PARKED_SLOWDOWN = 200
SATURATED, TOLERATED_QUEUEING = 0.85, 0.25  # shares of a thread's time
GENERATOR = "generator"


class System:
    """A subclass provides `name` and `addresses`."""

    prefix = ""
    password = None

    def __init__(self, users):
        self.users = users
        self.seeds = itertools.count(1)
        self.fills = set()

    def connect(self, address=None):
        host, _, port = (address or self.addresses[0]).rpartition(":")
        return harness.Client(int(port), host, timeout=120, password=self.password)

    def prepare(self, workload):
        """Loads the scripts and the workload's data."""
        for address in self.addresses:
            with self.connect(address) as client:
                for script in SCRIPTS:
                    client.ok("SCRIPT", "LOAD", script)
        if workload.fill and workload.fill not in self.fills:
            fill = workload._replace(commands=[workload.fill], clients=2, pipeline=1000, skewed=False)
            Load(self, fill, requests=workload.keys or self.users).finish()
            self.fills.add(workload.fill)


class Remote(System):
    """A user's proxies or server. The benchmark uses only keys with a new random prefix, and deletes only those."""

    BYTES_PER_USER = 15_000  # for all workloads together, with a margin

    def __init__(self, addresses, password, users):
        super().__init__(users)
        self.name, self.addresses, self.password = addresses, addresses.split(","), password or None
        self.prefix = "capacity-%s:" % secrets.token_hex(6)

    def check_memory(self):
        """At its limit, a server would evict the user's keys, or reject the user's writes."""
        try:
            with self.connect() as client:
                info = harness.parse_info(client.ok("INFO", "memory"))
        except (OSError, harness.ReplyError) as error:
            raise SystemExit("bench: Cannot query %s (%s). Check its address and password." % (self.name, error))
        limit, needed = int(info["maxmemory"]), self.users * self.BYTES_PER_USER
        # A proxy reports the sums of its shards, and one shard can be much fuller than their average.
        if limit and int(info["used_memory"]) + needed > limit / 2:
            raise SystemExit(
                "bench: With up to %d MB of test data, %s would use more than half of its maxmemory, and might evict your keys. "
                "Lower --users, or free some memory." % (needed / 1e6, self.name)
            )

    def delete_test_data(self):
        with self.connect() as client:
            cursor = 0
            while cursor != b"0":
                cursor, keys = client.ok("SCAN", cursor, "MATCH", self.prefix + "*", "COUNT", 1000)
                if keys:
                    client.ok("UNLINK", *keys)


class Counters(NamedTuple):
    seconds: float  # emulated
    requests: int
    steps: int
    cpu_seconds: dict  # for each event loop, by (role, thread ID)
    queued_seconds: dict  # how long those loops and the GENERATOR have waited for a real core

    def since(self, earlier):
        def difference(now, then):
            return {key: now[key] - then.get(key, 0) for key in now} if isinstance(now, dict) else now - then

        return Counters(*map(difference, self, earlier))

    @property
    def busiest(self):
        return max(self.cpu_seconds, key=self.cpu_seconds.get)

    @property
    def utilization(self):
        return self.cpu_seconds[self.busiest] / self.seconds

    @property
    def queued_share(self):
        return max(self.queued_seconds[self.busiest], self.queued_seconds[GENERATOR]) / self.seconds

    @property
    def is_starved(self):
        """Even a loop that makes up for its waits is distorted, because they change its batches and cool its caches."""
        return self.queued_share > TOLERATED_QUEUEING

    def cpu_per_request(self, role=None):
        return sum(seconds for loop, seconds in self.cpu_seconds.items() if role in (None, loop[0])) / self.requests


class Emulated(System):
    """A subclass fills `roles`, which maps the name of each role to its processes."""

    def __init__(self, name, users):
        super().__init__(users)
        self.name, self.machine, self.roles = name, EmulatedMachine(), {}

    def park(self):
        """Nearly stops the clock, so that the system leaves the host to the one that is being measured."""
        self.machine.set_slowdown(PARKED_SLOWDOWN)

    def steps(self):
        return 0

    def counters(self, load):
        steps = self.steps()
        seconds, requests, spent = self.machine.seconds(), load.completed(), {}
        for role, members in self.roles.items():
            for member in members:
                spent.update({(role, thread): cpu for thread, cpu in self.machine.loops(member.proc.pid).items()})
        queued = {(role, thread): self.machine.queued_seconds(thread) for role, thread in spent}
        queued[GENERATOR] = self.machine.queued_seconds(load.process.pid)
        return Counters(seconds, requests, steps, spent, queued)


class Plain(Emulated):
    def __init__(self, users):
        super().__init__("the plain server", users)
        server = measure.PlainServer(NO_REWRITES, machines=[self.machine] * 2)
        server.replicas[0].config.update(NO_REWRITES)
        self.addresses = [server.start().addr]
        self.roles = {"primary": [server], "replica": server.replicas}


class Keyway(Emulated):
    def __init__(self, name, bin_dir, shards, options):
        super().__init__(name, options.users)
        self.bin_dir, self.shards, self.workers = bin_dir, shards, options.workers
        with mock.patch.dict(os.environ, KEYWAY_BIN_DIR=bin_dir):
            cluster = measure.cluster(shards, 1, 15000, NO_REWRITES, machines=[self.machine] * 2 * shards)
            self.meta = meta_harness.MetaCluster(3, baseline.meta_directives(), machines=[self.machine] * 3)
            baseline.attach(self.meta, cluster)
        self.roles = {"primary": cluster.nodes[:shards], "replica": cluster.nodes[shards:], "metadata": self.meta.nodes, "proxy": []}
        self.monitors = [node.client(timeout=120) for node in self.roles["primary"]]
        self.needs_new_proxies = True
        self.park()

    def replace_proxies(self, opts_out):
        for proxy in self.roles["proxy"]:
            proxy.stop()
        count = 2 if self.workers % 2 == 0 else 1
        settings = {"workers": self.workers // count, "meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET}
        if opts_out and self.name != BASELINE:
            settings |= {"durable": "off", "consistency": "per-slot"}
        program = os.path.join(self.bin_dir, "keyway-proxy")
        self.roles["proxy"] = [harness.Proxy(None, settings, machine=self.machine, program=program) for _ in range(count)]
        self.addresses = ["%s:%d" % (harness.HOST, proxy.port) for proxy in self.roles["proxy"]]
        for address in self.addresses:
            with self.connect(address) as client:
                harness.wait_until(lambda: client("SMOVE", "{a}", "{b}", "x") == 0, 60, "cross-slot writes to be enabled")

    def learn_queues(self, workload):
        with self.connect() as client:
            client.ok("KEYWAY", "CONFIG", "SET", "family-learning", "auto")
            load = Load(self, workload._replace(clients=QUEUES))
            load.wait_completed(1)
            harness.wait_until(lambda: len(client.ok("KEYWAY", "FAMILY", "LIST")) >= QUEUES, 240, "Keyway to learn the queues")
        load.stop()
        load.finish()

    def prepare(self, workload):
        if self.needs_new_proxies or workload.opts_out:
            self.replace_proxies(workload.opts_out)
        self.needs_new_proxies = workload.cross_slot or workload.opts_out  # A proxy remembers conflicts, which would affect the next run.
        super().prepare(workload)
        if workload.is_bullmq:
            self.learn_queues(workload)
        # A transaction does not wait for a replica that has fallen behind, which would make it look cheap.
        self.meta.wait_in_sync(timeout=120)

    def steps(self):
        """Queries the primaries concurrently, because a busy one takes long to reply."""
        for monitor in self.monitors:
            monitor.cmd("INFO", "commandstats", "replication")
        text = b"".join(monitor.read() for monitor in self.monitors)
        assert b"role:slave" not in text, "A shard has failed over, so the run is invalid. Repeat it on a quieter host."
        return sum(map(int, re.findall(rb"(?i)cmdstat_kw\.(?:step|prepare|part):calls=(\d+)", text)))
