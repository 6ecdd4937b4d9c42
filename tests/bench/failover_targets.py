"""
What `./dev bench failover` compares: Keyway, a proxy with three metadata nodes, and stock Redis Cluster, used without a proxy.
Each has three primaries with a replica each, which the faults of this file hit.
"""

import math
import os
import time

import harness
import measure
import meta_harness
from failover_load import Door, Nodes

SHARDS = 3
STEP_MB = 64  # that a node is filled with in one command, so that it is never silent for long
PLANNED_S = 10


class Target:
    """`cluster`, and what its writers need to know. One fault at a time; heal() makes all as it was."""

    note = ""
    without = ()  # faults that it does not know
    rest_s = 0  # that a new primary must have served before its silence counts

    def __init__(self):
        self._hit = [-math.inf] * SHARDS

    def rested(self):
        return time.monotonic() - min(self._hit) > self.rest_s

    def next_shard(self):
        """In turns, since a shard may not fail over again within some node timeouts."""
        shard = self._hit.index(min(self._hit))
        self._hit[shard] = time.monotonic()
        return shard

    def get_ready(self):
        """What a fault needs to know is looked up before anything is measured."""

    def heal(self):
        self.cluster.heal()

    def logs(self):
        """Name -> text, of every process."""
        found = {}
        for i, node in enumerate(self.cluster.nodes):
            with open(node.log_path, errors="replace") as f:
                found["redis %d" % i] = f.read()
        return found


class Keyway(Target):
    """Set as `./dev up` sets it."""

    name = "keyway"
    loglevel = "notice"
    rest_s = 40

    def __init__(self):
        super().__init__()
        self.cluster = harness.Cluster(SHARDS, 1, node_timeout=2000)
        self.meta = meta_harness.MetaCluster(3, {"election-timeout": 300, "loglevel": self.loglevel})
        self.meta.leader().keyway("ATTACH", self.cluster.nodes[0]("CLUSTER", "NODES"))
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": self.meta.secret, "loglevel": self.loglevel}
        self.proxy = harness.Proxy(None, settings)

    @staticmethod
    def version():
        return measure.version_of(harness.bin_path("keyway-proxy"))

    def pids(self):
        return [self.proxy.pid] + [node.pid for node in self.meta.nodes]

    def route(self):
        return Door(self.proxy.port)

    def get_ready(self):
        self._leader = self.meta.leader()

    def plan(self, primary):
        try:
            self._leader.keyway("FAILOVER", primary.addr)
        except harness.ReplyError as e:
            if e.code != "NOTLEADER":
                raise
            self.get_ready()
            self._leader.keyway("FAILOVER", primary.addr)

    def logs(self):
        return {**super().logs(), **{"meta %d" % node.id: node.log() for node in self.meta.nodes}, "proxy": self.proxy.log()}

    def close(self):
        harness.end_process(self.proxy.proc)
        self.meta.close(check=False)
        self.cluster.stop()


class Before(Keyway):
    """The programs of an older build, in `folder`."""

    name, note = "before", "an older Keyway build that relies on Redis Cluster's failover"
    without = ("planned",)
    folder = None

    def __init__(self):
        present = os.environ.get("KEYWAY_BIN_DIR")
        os.environ["KEYWAY_BIN_DIR"] = self.folder
        try:
            super().__init__()
        finally:
            os.environ.pop("KEYWAY_BIN_DIR")
            if present:
                os.environ["KEYWAY_BIN_DIR"] = present


class Redis(Target):
    """As it is installed: no failover settings but the node timeout."""

    SETTINGS = {"cluster-require-full-coverage": "yes", "cluster-allow-replica-migration": "yes", "cluster-replica-validity-factor": "10"}

    def __init__(self):
        super().__init__()
        self.cluster = harness.Cluster(SHARDS, 1, node_timeout=self.node_timeout, config=self.SETTINGS)

    @staticmethod
    def version():
        return measure.version_of(harness.redis_server())

    def pids(self):
        return []

    def route(self):
        primaries = [self.cluster.primary_of(shard) for shard in range(SHARDS)]
        return Nodes([[primary.port] + [node.port for node in self.cluster.replicas_of(primary)] for primary in primaries])

    def plan(self, primary):
        replica = self.cluster.replicas_of(primary)[0]
        replica("CLUSTER", "FAILOVER")
        harness.wait_until(lambda: replica.info("replication")["role"] == "master", PLANNED_S, "Planned failover")

    def close(self):
        self.cluster.stop()


class Redis1(Redis):
    name, node_timeout = "redis-1s", 1000
    note = "Redis Cluster with a 1 s node timeout; clients try each node of the shard until one accepts the write"


class Redis15(Redis):
    name, node_timeout = "redis-15s", 15000
    note = "Redis Cluster with the default node timeout"


TARGETS = {target.name: target for target in (Keyway, Before, Redis1, Redis15)}


class Fault:
    """
    `strike(target, primary)`; `prepare(primary, gigabytes)` before the writes begin. `rested`: not a primary that is new, which
    Keyway gives more time.
    """

    def __init__(self, name, title, strike, prepare=None, rested=False):
        self.name, self.title, self.strike, self.prepare, self.rested = name, title, strike, prepare, rested


def fill(primary, gigabytes):
    """At the primary alone: nothing of it is replicated, and it goes with the process."""
    with primary.client(timeout=60) as client:
        for number in range(int(gigabytes * 1024 / STEP_MB)):
            client.ok("DEBUG", "POPULATE", STEP_MB, "big%d" % number, 1 << 20)


FAULTS = [
    Fault("kill", "Primary killed", lambda target, primary: primary.kill()),
    Fault("freeze", "Primary frozen", lambda target, primary: primary.freeze(), rested=True),
    Fault("planned", "Planned failover", lambda target, primary: target.plan(primary)),
    Fault("big", "Primary with {:g} GB killed", lambda target, primary: primary.kill(), fill),
]
