"""
Reboots three real systemd hosts (hosts.py) with TLS and default settings, under cross-slot MULTIs, scripts and arq. Half
of the clients start on the virtual IP, and the others on the proxies' own addresses. A client resends a request if its
connection closes, so a request that had already run would be counted twice. The steps run in order.
"""

import collections
import contextlib
import json
import os
import runpy
import socket
import ssl
import threading
import time

import pytest

import harness
import hosts
import tls_harness
from application_load import ApplicationLoad
from playbooks import ADDRESS, CLIENT_PASSWORD, SECRETS, cli, issue_certificates, new_hosts, play, redis, run_step, status, sudo, wait_for, wait_healthy
from test_three_hosts import HOSTS, write_inventory

pytestmark = [pytest.mark.packages, pytest.mark.slow, pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(1200)]

CERTIFICATES = hosts.STATE / "reboot-certificates"
CA = str(CERTIFICATES / "ca.crt")


def tls_redis(*args, **options):
    return redis("--tls", "--cacert", CA, *args, **options)


def events(group):
    return [json.loads(line) for line in cli("events", "--json", "--type", group, "--count", "1000").splitlines()]


def drained_hosts():
    latest = {host.name: event["type"] for event in events("host") for host in HOSTS if host.address in event["message"]}
    return {name for name, kind in latest.items() if kind == "host-drained"}


def boot_id(host):
    return sudo(host, "cat /proc/sys/kernel/random/boot_id")


def holder_of_virtual_ip():
    (holder,) = [host for host in HOSTS if sudo(host, "ip address show to " + ADDRESS)]
    return holder


def wait_in_service():
    wait_healthy()
    wait_for(lambda: len(status().get("proxies", [])) == 3 and not drained_hosts(), "every host to be in service")
    wait_for(lambda: tls_redis("PING") == "PONG", "the virtual IP")


def shut_down(verb, *targets):
    """Returns the seconds until all of them are off."""
    began = time.monotonic()
    for host in targets:
        hosts.text_of(*host.inside("systemctl", "--no-block", verb))
    harness.wait_until(lambda: not any(host.pid() for host in targets), 180, "the hosts to shut down")
    return time.monotonic() - began


def reboot(host):
    print("        %s shut down in %.1f s" % (host.name, shut_down("reboot", host)))
    host.power_cycle()
    host.wait_up()


@contextlib.contextmanager
def application():
    """Also checks that every failover was a planned one."""
    earlier = len(events("failover"))
    with hosts.joined_to_switch():
        routes = ([(ADDRESS, 7379)], [(host.address, 7379) for host in HOSTS])
        loads = [ApplicationLoad(addresses, CLIENT_PASSWORD, (CA, None, None), resend=True, workloads=workloads)
                 for addresses, workloads in zip(routes, (("multi", "script", "arq"), ("multi", "script")))]  # fmt: skip
        yield
        counts = collections.Counter()
        for load in loads:
            load.wait_for_progress()
            counts.update(load.finish())
    started = [event["message"] for event in events("failover")[earlier:] if event["type"] == "failover-started"]
    print("        %s, failovers: %d" % (dict(counts), len(started)))
    assert counts["resent"] and all("planned" in message for message in started), started


def connect_to_virtual_ip():
    context = ssl.create_default_context(cafile=CA)
    context.check_hostname = False
    return harness.Client(7379, ADDRESS, password=CLIENT_PASSWORD, tls=context)


def count_connections(done):
    outcomes = collections.Counter()
    while not done.wait(0.05):
        try:
            socket.create_connection((ADDRESS, 7379), timeout=10).close()
            outcomes["accepted"] += 1
        except OSError as error:
            outcomes[type(error).__name__] += 1
    return outcomes


@contextlib.contextmanager
def lock_holders():
    """A KEEPALIVE lock must not shut out new clients, and the example's lock must stay held. Use it inside application()."""
    lock_class = runpy.run_path(os.path.join(harness.REPO, "examples/keyway_lock.py"))["KeywayLock"]
    url, done = "rediss://%s:7379" % ADDRESS, threading.Event()
    with connect_to_virtual_ip() as holder, lock_class([url], "renewed", password=CLIENT_PASSWORD, ssl_ca_certs=CA):
        assert holder.ok("LOCK", "ACQUIRE", "kept-alive", "OWNER", "test", "PX", 10000, "KEEPALIVE", "CONNECTION")
        newcomers = harness.Worker(count_connections, done)
        try:
            yield
        finally:
            done.set()
    outcomes = newcomers.finish()
    print("        new connections: %s" % dict(outcomes))
    assert set(outcomes) == {"accepted"}


def install():
    play("site.yml")
    wait_in_service()
    assert HOSTS[0].unit_property("redis-server@shard1", "TimeoutStartUSec") == "infinity"


def systemctl_reboot():
    with application():
        for host in HOSTS:
            reboot(host)
            wait_in_service()


def playbook():
    def is_newer(host, package):
        return "+newer" in sudo(host, "dpkg-query -W " + package)

    packages = [path for name in ("keepalived", "keyway-cli") for path in hosts.PACKAGES.glob(name + "_*.deb")]
    hosts.offer_packages(hosts.repackage(packages, "newer", "{}+newer").iterdir())
    before = [boot_id(host) for host in HOSTS]
    play("reboot.yml", "--check", "--limit", "h1")
    assert boot_id(HOSTS[0]) == before[0] and not drained_hosts()
    with hosts.powered(HOSTS), application(), lock_holders():
        play("reboot.yml")
        wait_in_service()
    for host in HOSTS:
        assert boot_id(host) not in before and is_newer(host, "keepalived") and not is_newer(host, "keyway-cli")


def operators_drain():
    host = holder_of_virtual_ip()
    other = next(other for other in HOSTS if other is not host)
    with application():
        assert "You can shut it down" in sudo(host, "keyway-cli host drain")
        reboot(host)
        wait_for(lambda: "drained" in tls_redis("KEYWAY", "DRAIN", "STATUS", host=host.address), "the proxy to drain again")
        assert drained_hosts() == {host.name}
        play("reboot.yml", "--limit", other.name, error="would lose its quorum")
        sudo(other, "keyway-cli host resume " + host.address)
        wait_in_service()


def open_transaction():
    """keepalived checks the proxy every second, and must leave the address there although that check is refused."""
    host = holder_of_virtual_ip()
    with hosts.joined_to_switch(), connect_to_virtual_ip() as client:
        client.pipeline([("MULTI",), ("INCR", "open")])
        sudo(host, "systemctl --no-block stop keyway-proxy")
        wait_for(lambda: "0.0.0.0:7379" not in hosts.text_of(*host.inside("ss", "-Hltn")), "the proxy to close its port")
        time.sleep(2.5)
        assert client("EXEC") == [1]
    wait_for(lambda: tls_redis("PING") == "PONG", "the virtual IP to move")
    sudo(host, "systemctl start keyway-proxy")
    wait_in_service()


def first_aof_rewrite():
    """Redis ignores a SIGTERM during this rewrite."""
    shard = status()["shards"][0]
    address, port = shard["replicas"][0].split(":")
    host = next(host for host in HOSTS if host.address == address)
    login = ("--user", "keyway", "--cert", CERTIFICATES / "h1.crt", "--key", CERTIFICATES / "h1.key")

    def replica(*args):
        return tls_redis(*login, *args, host=address, port=port, password=SECRETS["keyway_cluster_password"])

    assert tls_redis("MSET", *range(60)) == "OK"
    assert replica("CONFIG", "SET", "appendonly", "no", "rdb-key-save-delay", 4000000 // int(replica("DBSIZE"))) == "OK"
    assert replica("CONFIG", "SET", "appendonly", "yes") == "OK"
    sudo(host, "systemctl restart redis-server@shard%d && grep -rq 'Writing initial AOF' /var/log/redis" % shard["shard"])
    wait_in_service()


def all_hosts_at_once():
    keys = ["kept:%d" % number for number in range(30)]
    assert tls_redis("MSET", *(arg for key in keys for arg in (key, key))) == "OK"
    seconds = shut_down("poweroff", *HOSTS)
    print("        all hosts shut down in %.1f s" % seconds)
    assert seconds < 45, "a host has waited for its drain to time out"
    for host in HOSTS:  # The first must finish its boot without a metadata leader.
        host.power_cycle()
        host.wait_up()
    wait_in_service()
    assert tls_redis("MGET", *keys).split() == keys


@pytest.fixture(scope="module")
def completed_steps():
    harness.newer_server("arq-0.26")  # The hosts' network has no route to a package registry.
    with new_hosts(len(HOSTS), by_mitogen=["site.yml"]):
        issue_certificates(CERTIFICATES, tls_harness.Authority(), HOSTS)
        write_inventory(keyway_address=ADDRESS, keyway_tls=str(CERTIFICATES), keyway_packages=str(hosts.KEYWAY_PACKAGES))
        yield []


@pytest.mark.parametrize("step", [install, systemctl_reboot, playbook, operators_drain, open_transaction, first_aof_rewrite, all_hosts_at_once])
def test_reboot(step, completed_steps):
    run_step(step, completed_steps)
