"""What tests/tools/record_stored_data.py records with each release, and how the tests read it back."""

import os
import subprocess
from pathlib import Path

import harness
from harness import Cluster, Proxy, bin_path, wait_until
from meta_harness import LEVEL_1, LONG_TIMEOUTS, SECRET, MetaCluster, pairs

RECORDED = Path(harness.REPO) / "tests/integration/restart/recorded"
SNAPSHOT_ENTRIES = 256

# One key for each kind of stored name. Database 2 is spread over the shards. Each value is the name of its key.
KEYS = [(0, "plain"), (0, "cart:7:items"), (1, "plain"), (1, "{tag}:key"), (2, "plain"), (2, "{tag}:key")]
COUNTERS = ["count:{b}", "count:{a}"]  # on different shards; a transaction increments both
TABLES = ["config", "scripts", "families", "proxies", "operations", "sessions", "locks", "claims", "users", "node-config", "cluster", "events"]

# The recorded metadata contains addresses. No other test listens on this one, so the service cannot reach its servers.
HOST = harness.Machine()
HOST.host = "127.75.87.1"


def cli(meta, *args, exit_codes=(0,)):
    argv = [bin_path("keyway-cli"), *args, "--meta", meta.addresses()[0]]
    done = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode in exit_codes, done.stdout + done.stderr
    return done


def read_state(node):
    """Returns every record with its version, and what the node makes of the records, in a form that JSON can store."""

    def table(name):
        cursor, rows = node.keyway("LINEAR", "SCAN", name, 0, "COUNT", 1000)
        assert int(cursor) == 0
        return {rows[at].decode("latin1"): [rows[at + 1].decode("latin1"), rows[at + 2]] for at in range(0, len(rows), 3)}

    return {
        "tables": {name: table(name) for name in TABLES},
        "events": [[event["id"], event["type"]] for event in map(pairs, node.keyway("HISTORY", "COUNT", 5000))],
        "slots": [[first, last, primary[2].decode()] for first, last, primary, *_ in node.keyway("SLOTS")],
    }


class Deployment:
    """Two shards, a metadata node and a proxy. `on_exit` takes the functions that stop them.

    With `level` 1, the metadata service is in the state before an upgrade is finalized.
    """

    def __init__(self, on_exit, machine=harness.LOCAL, replicas=0, cluster=None, spread=True, level=None):
        self.on_exit, self.machine = on_exit, machine
        self.cluster = cluster or Cluster(2, replicas, node_timeout=60000, machines=[machine] * 2 * (1 + replicas))
        on_exit(self.cluster.stop)
        self.meta = MetaCluster(1, {**LONG_TIMEOUTS, "snapshot-entries": SNAPSHOT_ENTRIES}, env=LEVEL_1 if level == 1 else None, machines=[machine])
        on_exit(self.meta.close)
        if level == 1:
            self.meta.nodes[0].env = None
            self.meta.nodes[0].restart()
        self.meta.attach(self.cluster)
        self.directives = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 60000, "workers": 1}
        if spread:
            self.meta.leader().keyway("PUT", "config", "databases-spread", 2)
            self.directives["databases-spread"] = 2
        self.start_proxy()

    def start_proxy(self, directives=None):
        self.proxy = Proxy(self.cluster.addresses(), {**self.directives, **(directives or {})}, machine=self.machine)
        self.on_exit(self.proxy.stop)
        wait_until(lambda: self.proxy.info("metadata")["meta_cross_slot_writes"] == "enabled", 60, "cross-slot writes")

    def __call__(self, *args, db=0):
        with self.proxy.client() as client:
            client.ok("SELECT", db)
            return client.ok(*args)

    def cli(self, *args, exit_codes=(0,)):
        return cli(self.meta, *args, exit_codes=exit_codes).stdout
