"""What `status`, `doctor` and the metrics report about hosts, and about a node that is loading its data."""

import json
import os
import re

import pytest

from harness import wait_until
from meta_harness import pairs
from three_hosts import ThreeHosts


@pytest.fixture
def hosts():
    deployment = ThreeHosts()
    yield deployment
    deployment.close()


def messages(status):
    return status["reasons"] + status["warnings"]


def state_of(status, machine):
    return next(host["state"] for host in status["hosts"] if host["host"] == machine.host)


def faults(hosts):
    return [finding["code"] for finding in json.loads(hosts.cli("doctor", "--json"))["findings"] if finding["level"] == "fault"]


@pytest.mark.core
@pytest.mark.long
def test_dead_host_gets_one_message_and_hides_no_outage(hosts):
    leader = hosts.meta.leader()
    dead = leader.machine
    hosts.kill(dead)
    status = hosts.wait_status(lambda status: len(messages(status)) == 1 and state_of(status, dead) == "down")
    assert status["state"] == "degraded"
    (notice,) = status["reasons"]
    assert notice.startswith("Host %s is down. It ran 2 Redis nodes, 1 metadata node and 1 proxy." % dead.host)
    assert "have no replica left" in notice and "2 of 3 nodes" in notice
    assert re.search(r"^%s +down " % dead.host, hosts.cli("status"), re.M)
    assert faults(hosts) == ["host-down"]
    metrics = hosts.meta.leader().keyway("METRICS").decode()
    assert re.findall(r'^keyway_meta_host_down{host_address="(.*)"} 1', metrics, re.M) == [dead.host]

    # The message outlasts the proxy's registration, and a node that never saw the host alive gives it too.
    for proxy in status["proxies"]:
        if proxy["address"].startswith(dead.host):
            hosts.meta.leader().keyway("PROXY", "REMOVE", proxy["id"])
    for node in hosts.meta.running():
        node.restart()
    hosts.wait_status(lambda status: messages(status) == [notice])

    shard = (hosts.machines.index(dead) - 1) % 3
    primary = hosts.cluster.nodes[shard]
    primary.kill()
    status = hosts.wait_status(lambda status: status["state"] == "down" and state_of(status, dead) == "down")
    assert status["reasons"][0].startswith("Shard %d is DOWN" % (shard + 1))
    assert state_of(status, primary.machine) == "degraded"


@pytest.mark.core
@pytest.mark.long
def test_outage_of_a_host_is_recorded_once(hosts):
    def host_events():
        events = map(pairs, hosts.meta.wait_leader().keyway("HISTORY"))
        return [(event["type"], event["subject"]) for event in events if event["type"].startswith("host-")]

    dead = hosts.meta.leader().machine
    hosts.kill(dead)
    assert wait_until(host_events, 30) == [("host-down", dead.host)]
    for node in hosts.meta.running():
        node.restart()
    hosts.wait_status(lambda status: len(messages(status)) == 1 and state_of(status, dead) == "down")
    for process in hosts.processes(dead):
        process.start()
    wait_until(lambda: len(host_events()) > 1, 30)
    assert host_events() == [("host-down", dead.host), ("host-up", dead.host)]


def test_host_is_not_down_while_its_proxy_runs(hosts):
    machine = hosts.meta.followers()[0].machine
    nodes = [process for process in hosts.processes(machine) if process not in hosts.proxies]
    for node in nodes:
        node.kill()
    status = hosts.wait_status(lambda status: all(node.addr in " ".join(status["reasons"]) for node in nodes))
    assert state_of(status, machine) == "degraded"
    assert [node.status()["host_notices"] for node in hosts.meta.running()] == [[], []]


def test_drained_host_is_shown_as_planned_maintenance(hosts):
    machine = hosts.machines[0]
    print(hosts.cli("host", "drain", machine.host))
    status = hosts.wait_status(lambda status: status["state"] == "healthy" and len(messages(status)) == 1)
    assert state_of(status, machine) == "maintenance"
    assert "keyway-cli host resume " + machine.host in status["warnings"][0]
    assert faults(hosts) == []

    hosts.kill(machine)
    status = hosts.wait_status(lambda status: len(messages(status)) == 1 and "is down for planned maintenance" in messages(status)[0])
    assert status["state"] == "degraded"
    assert 'keyway_meta_host_drained{host_address="%s"} 1' % machine.host in hosts.meta.leader().keyway("METRICS").decode()


def test_loading_primary_shows_its_progress_and_no_false_advice(hosts):
    primary, replica = hosts.cluster.nodes[0], hosts.cluster.nodes[3]
    with hosts.proxies[0].client() as client:
        client.pipeline([("SET", i, os.urandom(500)) for i in range(6000)])
    primary("BGREWRITEAOF")
    wait_until(lambda: int(primary.info("persistence")["aof_base_size"]) > 500000)
    hosts.kill(replica.machine)
    hosts.wait_status(lambda status: len(messages(status)) == 1 and state_of(status, replica.machine) == "down")
    primary.kill()
    primary.config |= {"key-load-delay": 40000, "loading-process-events-interval-bytes": 1024}
    primary.spawn()

    # By 10%, the leader's write probe has been due twice.
    status = hosts.wait_status(lambda status: re.search(r"is loading its data \(\d\d%, about .* left\)", status["reasons"][0]))
    assert len(messages(status)) == 2
    assert "restart" not in " ".join(messages(status)).lower()
    assert faults(hosts) == ["down", "host-down", "loading"]
    primary.kill()
