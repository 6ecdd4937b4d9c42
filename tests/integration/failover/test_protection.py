"""What the metadata service and keyway-cli do for durable writes: promises, reports, and confirmation by node ID."""

import contextlib
import json
import os
import threading

import pytest

import harness
from harness import Cluster, Proxy, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster, pairs
from migration_harness import reserved
from stored_data import cli

pytestmark = [pytest.mark.core, pytest.mark.long]

FOREVER_MS = 600000


class Deployment:
    def __init__(self, request, primaries=1, directives=None):
        self.on_exit = request.addfinalizer
        self.cluster = Cluster(primaries, 1, FOREVER_MS, config={"repl-timeout": 600})
        self.on_exit(self.cluster.stop)
        self.meta = MetaCluster(1, {**LONG_TIMEOUTS, **(directives or {})})
        self.on_exit(self.meta.close)

    def start_proxy(self, durable="auto", **directives):
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1, "durable": durable}
        proxy = Proxy(self.cluster, settings | {name.replace("_", "-"): value for name, value in directives.items()})
        self.on_exit(proxy.stop)
        return proxy

    def report(self, command):
        return json.loads(cli(self.meta, command, "--json", exit_codes=(0, 3)).stdout)

    def wait_for_gaps(self, *kinds):
        wait_until(lambda: tuple(gap["kind"] for gap in self.report("status")["durability_gaps"]) == kinds, 60, f"the gaps {kinds}")

    def wait_for_registration(self, proxy):
        wait_until(lambda: any(pairs(row)["address"].endswith(f":{proxy.port}") for row in self.meta.leader().keyway("PROXIES")), 30, "the proxy")


def write(proxy):
    with proxy.client(timeout=90) as c:
        return c("SET", "key", 1)


@pytest.mark.parametrize("level", ["in-sync", 1])
def test_a_proxy_that_starts_without_the_service_uses_only_a_stored_promise(request, level):
    deployment = Deployment(request)
    deployment.meta.attach(deployment.cluster)
    service = deployment.meta.nodes[0]
    service.kill()
    first = deployment.start_proxy(level, request_timeout=1000)
    assert write(first).code == "NOREPLICAS"

    service.start()
    wait_until(lambda: all(node.info("keyway")["keyway_promises"] != "0" for node in deployment.cluster.nodes), 60, "the copies")
    first.stop()
    deployment.meta.wait_in_sync()
    service.kill()
    second = deployment.start_proxy(level)
    wait_until(lambda: write(second) == b"OK", 60, "a durable write")


def test_status_and_doctor_list_each_exception(request):
    deployment = Deployment(request)
    meta, (_, replica) = deployment.meta, deployment.cluster.nodes
    deployment.wait_for_gaps("unattached")
    meta.attach(deployment.cluster)
    proxy = deployment.start_proxy()
    deployment.wait_for_registration(proxy)
    deployment.wait_for_gaps()
    assert "No automatic failover loses an acknowledged write." in cli(meta, "status", exit_codes=(0, 3)).stdout

    with proxy.client() as c:
        c.ok("ACL", "SETUSER", "cache", "durable=off")
        deployment.wait_for_gaps("opted-out")
        c.ok("ACL", "DELUSER", "cache")
        deployment.wait_for_gaps()
        c.ok("CONFIG", "SET", "durable", "off")
    meta.nodes[0].directives["failover-max-loss"] = -1
    meta.nodes[0].restart()
    wait_until(lambda: meta.leader().keyway("PROXY", "REGISTER", "old", "127.0.0.1:1", "0.2.0", 1, 1), 30, "a leader")
    deployment.wait_for_gaps("max-loss", "opted-out", "old-proxy")
    findings = [finding for finding in deployment.report("doctor")["findings"] if finding["code"] == "not-durable"]
    assert [finding["level"] for finding in findings] == ["advice"] * 3

    meta.leader().keyway("PROXY", "REMOVE", "old")
    replica.kill()
    deployment.wait_for_gaps("one-copy", "max-loss", "opted-out")


@pytest.mark.parametrize(("durable", "is_reported"), [("auto", False), ("off", True)])
def test_a_loss_is_reported_only_if_a_proxy_has_opted_out(request, durable, is_reported):
    """The primary runs a write that it can no longer replicate. Its stall keeps its member in the set."""
    deployment = Deployment(request, directives={"busy-timeout": 2000})
    deployment.meta.attach(deployment.cluster)
    deployment.wait_for_registration(deployment.start_proxy(durable))
    deployment.wait_for_gaps(*["opted-out"] * is_reported)
    leader, (primary, replica) = deployment.meta.leader(), deployment.cluster.nodes
    with primary.client() as c:
        c.send(harness.encode("SET", "key", "x" * 5000) + harness.encode("DEBUG", "LOG", "stalling") + harness.encode("DEBUG", "SLEEP", 3))
        wait_until(lambda: "stalling" in primary.log_tail(), 30, "the write to run")
        primary.freeze()
        wait_until(lambda: f"Promoted {replica.addr}" in leader.log(), 60, "the failover")
        primary.thaw()
    wait_until(lambda: "bytes in its replication stream" in leader.log(), 60, "the comparison")
    assert any(b"bytes in its replication stream" in text for text in pairs(leader.keyway("STATUS"))["warnings"]) == is_reported


@contextlib.contextmanager
def follower_of(primary):
    """Acts as a replication tool: it announces port 0, and acknowledges every write, even before it has arrived."""
    stop = threading.Event()
    with primary.client() as link:
        link.ok("REPLCONF", "listening-port", 0)
        link.cmd("PSYNC", "?", -1)

        def acknowledge():
            while not stop.wait(0.02):
                link.cmd("REPLCONF", "ACK", 1 << 60)

        worker = harness.Worker(acknowledge)
        try:
            wait_until(lambda: b"port=0,state=online" in primary("INFO", "replication"), 60, "the follower")
            yield
        finally:
            stop.set()
            worker.finish(30)


def test_a_follower_does_not_stand_in_for_the_replica_of_a_target(request):
    deployment = Deployment(request, 2, {"busy-timeout": FOREVER_MS})
    meta, cluster = deployment.meta, deployment.cluster
    meta.attach(cluster)
    source, target = cluster.primary_of(0), cluster.primary_of(1)
    (replica,) = cluster.replicas_of(target)
    source("SET", "b", "kept")
    with follower_of(target):
        with reserved(source):
            meta.leader().keyway("RESHARD", "SLOTS", harness.slot_of("b"), "FROM", source.id, "TO", target.id)
            wait_until(lambda: b"-<-" in target("CLUSTER", "NODES"), 60, "the window to open")
            before = source.calls("cluster|countkeysinslot")
            wait_until(lambda: source.calls("cluster|countkeysinslot") > before, 60, "the leader to look for a batch")
            replica.freeze()
        try:
            wait_until(lambda: not meta.in_sync()[replica.id], 60, "the replica to leave the set")
            assert meta.leader().keyway("OPS"), "the migration has finished although only the follower has the key"
        finally:
            replica.thaw()
        wait_until(lambda: not meta.leader().keyway("OPS"), 60, "the migration to finish")
    assert target("GET", "b") == b"kept"


def test_a_restore_waits_for_a_member_that_is_disconnected(request):
    deployment = Deployment(request, directives={"busy-timeout": 3000})
    meta, (primary, replica) = deployment.meta, deployment.cluster.nodes
    meta.attach(deployment.cluster)
    directory = os.path.join(harness.temp_dir("backup"), "backup")
    primary("SET", "key", "saved")
    cli(meta, "backup", directory)
    primary("DEL", "key")
    meta.wait_in_sync()

    replica.freeze()
    request.addfinalizer(replica.thaw)
    primary("CLIENT", "KILL", "TYPE", "replica")
    cli(meta, "restore", directory, "--match", "key")
    assert not meta.in_sync()[replica.id]
    assert primary("GET", "key") == b"saved"
