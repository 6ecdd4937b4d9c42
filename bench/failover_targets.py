"""The targets and faults of `./dev bench failover`.

The targets are Keyway (one proxy and three metadata nodes) and stock Redis Cluster without a proxy. Each has three
primaries with one replica each.
"""

import math
import os
import time

import harness
import measure
import meta_harness
from failover_load import ClusterRoute, ProxyRoute

SHARDS = 3
STEP_MB = 64  # per command, so that filling never blocks a node for long
PLANNED_S = 10


class Target:
    """A cluster under test. It takes one fault at a time, and heal() restores it afterward."""

    note = ""
    unsupported_faults = ()
    warmup_s = 0  # how long a new primary must run before the normal failure timeout applies

    def __init__(self):
        self._failed_at = [-math.inf] * SHARDS

    def warmed_up(self):
        return time.monotonic() - min(self._failed_at) > self.warmup_s

    def next_shard(self):
        """Returns the least recently failed shard, because a shard cannot fail over again for several node timeouts.
        """
        shard = self._failed_at.index(min(self._failed_at))
        self._failed_at[shard] = time.monotonic()
        return shard

    def prepare_fault(self):
        """Looks up the state that a fault needs, before the measurement starts."""

    def heal(self):
        self.cluster.heal()

    def logs(self):
        """Returns the log of each process by name."""
        found = {}
        for i, node in enumerate(self.cluster.nodes):
            with open(node.log_path, errors="replace") as f:
                found["redis %d" % i] = f.read()
        return found


class Keyway(Target):
    """Keyway with the settings of `./dev up`."""

    name = "keyway"
    loglevel = "notice"
    warmup_s = 40

    def __init__(self):
        super().__init__()
        self.cluster = measure.cluster(SHARDS, node_timeout=2000)
        self.meta = meta_harness.MetaCluster(3, {**meta_harness.FROZEN_IS_LOST, "election-timeout": 300, "loglevel": self.loglevel})
        self.meta.attach(self.cluster)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": self.meta.secret, "loglevel": self.loglevel}
        self.proxy = harness.Proxy(None, settings)

    @staticmethod
    def version():
        return measure.version_of(harness.bin_path("keyway-proxy"))

    def pids(self):
        return [self.proxy.pid] + [node.pid for node in self.meta.nodes]

    def route(self):
        return ProxyRoute(self.proxy.port)

    def prepare_fault(self):
        self._leader = self.meta.leader()

    def plan(self, primary):
        try:
            self._leader.keyway("FAILOVER", primary.addr)
        except harness.ReplyError as e:
            if e.code != "NOTLEADER":
                raise
            self.prepare_fault()
            self._leader.keyway("FAILOVER", primary.addr)

    def logs(self):
        return {**super().logs(), **{"meta %d" % node.id: node.log() for node in self.meta.nodes}, "proxy": self.proxy.log()}

    def close(self):
        harness.stop_process(self.proxy.proc)
        self.meta.close(check=False)
        self.cluster.stop()


class Before(Keyway):
    """An older build of Keyway, with its binaries in `directory`."""

    name, note = "before", "an older Keyway build that relies on Redis Cluster's failover"
    unsupported_faults = ("planned",)
    directory = None

    def __init__(self):
        previous = os.environ.get("KEYWAY_BIN_DIR")
        os.environ["KEYWAY_BIN_DIR"] = self.directory
        try:
            super().__init__()
        finally:
            os.environ.pop("KEYWAY_BIN_DIR")
            if previous:
                os.environ["KEYWAY_BIN_DIR"] = previous


class Redis(Target):
    """Redis Cluster with its default failover settings, except for the node timeout."""

    SETTINGS = {"cluster-require-full-coverage": "yes", "cluster-allow-replica-migration": "yes", "cluster-replica-validity-factor": "10"}

    def __init__(self):
        super().__init__()
        self.cluster = measure.cluster(SHARDS, node_timeout=self.node_timeout, config=self.SETTINGS)

    @staticmethod
    def version():
        return measure.version_of(harness.redis_server())

    def pids(self):
        return []

    def route(self):
        primaries = [self.cluster.primary_of(shard) for shard in range(SHARDS)]
        return ClusterRoute([[primary.port] + [node.port for node in self.cluster.replicas_of(primary)] for primary in primaries])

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
    """A fault. `prepare(primary, gigabytes)` runs before the load starts, and `inject(target, primary)` causes the
    fault. `warmed_up` requires an established primary, because Keyway gives a new one a longer failure timeout.
    """

    def __init__(self, name, title, inject, prepare=None, warmed_up=False):
        self.name, self.title, self.inject, self.prepare, self.warmed_up = name, title, inject, prepare, warmed_up


def fill(primary, gigabytes):
    """Fills only the primary. The data is not replicated, so it is lost with the process."""
    with primary.client(timeout=60) as client:
        for number in range(int(gigabytes * 1024 / STEP_MB)):
            client.ok("DEBUG", "POPULATE", STEP_MB, "big%d" % number, 1 << 20)


FAULTS = [
    Fault("kill", "Primary killed", lambda target, primary: primary.kill()),
    Fault("freeze", "Primary frozen", lambda target, primary: primary.freeze(), warmed_up=True),
    Fault("planned", "Planned failover", lambda target, primary: target.plan(primary)),
    Fault("big", "Primary with {:g} GB killed", lambda target, primary: primary.kill(), fill),
]
