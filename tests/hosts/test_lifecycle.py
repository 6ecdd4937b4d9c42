"""
The life of a cluster with TLS that is installed from the portable archive, on real systemd hosts (hosts.py) and under
cross-slot MULTIs and scripts. A client resends a request if its connection closes, so a request that had already run would
be counted twice. The steps run in order.

h1 and h2 run two shards and the proxies, and h3 only the third metadata node. h4 joins and leaves, and h5 replaces h2.
h2 and h4 stand in for other distributions: they have no apt, and only the programs of Redis, without its services.
"""

import contextlib
import os
import shutil
import subprocess
import tempfile
import threading
from pathlib import Path

import pytest

import harness
import hosts
import tls_harness
from application_load import ApplicationLoad
from playbooks import (CLIENT_PASSWORD, MARKER, SECRETS, SETTINGS, extra, issue_certificates, new_hosts, play, redis, run_step, save_inventory,
                       status, sudo, variables_file, wait_for, wait_healthy)  # fmt: skip

pytestmark = [pytest.mark.packages, pytest.mark.slow, pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(1200)]

H1, H2, H3, H4, H5 = (hosts.Host("h%d" % number) for number in range(1, 6))
VARIABLES = {
    H1: {"keyway_meta_id": 1, "keyway_redis_shards": [1, 2]},
    H2: {"keyway_meta_id": 2, "keyway_redis_shards": [2, 1]},
    H3: {"keyway_meta_id": 3},
    H4: {"keyway_shard": 3},
    H5: {"keyway_meta_id": 4, "keyway_redis_shards": [2, 1]},
}
CERTIFICATES = hosts.STATE / "lifecycle-certificates"
CA = str(CERTIFICATES / "ca.crt")
BACKUP = hosts.STATE / "lifecycle-backup"
KEYS = ["imported:%d" % number for number in range(100)]  # Each value is the name of its key.
BY_MITOGEN = ["site.yml", "scale_out.yml", "rolling_upgrade.yml", "rotate_secrets.yml", "restore.yml"]


def write_inventory(*members):
    data_hosts = {"hosts": {host.name: {} for host in members if host is not H3}}
    meta_hosts = {"hosts": {host.name: {} for host in members if host is not H4}}
    variables = {host.name: {"ansible_host": host.address, **VARIABLES[host]} for host in members}
    save_inventory(variables, {"keyway_shards": data_hosts, "keyway_proxies": data_hosts, "keyway_meta": meta_hosts})


def tls_redis(*args, host=H1, **options):
    return redis("--tls", "--cacert", CA, *args, host=host.address, **options)


def assert_serves_data(host):
    assert tls_redis("MGET", *KEYS, host=host).split() == KEYS


def boot(host):
    host.create_disk()
    host.boot()
    host.wait_up()


def remove_apt(host):
    sudo(host, "apt-get install -y --no-install-recommends redis-tools && ln -s redis-check-rdb /usr/bin/redis-server")
    sudo(host, "userdel redis && rm -rf /usr/bin/apt* /usr/bin/dpkg* /etc/apt /etc/redis /var/lib/redis /var/log/redis")


@contextlib.contextmanager
def application(*proxies):
    with hosts.joined_to_switch():
        addresses = [(host.address, 7379) for host in proxies]
        load = ApplicationLoad(addresses, CLIENT_PASSWORD, (CA, None, None), resend=True, workloads=("multi", "script"))
        yield
        wait_healthy()
        load.wait_for_progress()
        print("        %s" % load.finish())


def create_later_archive(version, later, level):
    """Returns a copy of the archive whose programs have another version of the same length, and support a format level."""
    with tempfile.TemporaryDirectory() as scratch:
        hosts.run("tar", "-xf", SETTINGS["keyway_archive"], "-C", scratch)
        (tree,) = Path(scratch).iterdir()
        tree = tree.rename(tree.with_name(tree.name.replace(version, later)))
        for program in tree.glob("bin/*"):
            program.write_bytes(program.read_bytes().replace(version.encode() + b"\0", later.encode() + b"\0"))
        with open(tree / "lib/systemd/system/keyway-meta.service", "a") as unit:
            unit.write("[Service]\nEnvironment=KEYWAY_META_FORMATS=%d\n" % level)
        archive = hosts.STATE / (tree.name + ".tar.gz")
        hosts.run("tar", "-I", "gzip -1", "-cf", archive, "-C", scratch, tree.name)
    return str(archive)


# ---- The steps, in order


def install():
    remove_apt(H2)
    write_inventory(H1, H2, H3)
    play("site.yml")
    wait_healthy()
    assert "keyway-host.service" in H2.unit_property("redis-server@shard1", "Before")


def import_data():
    source = {"host": hosts.NETWORK + ".1", "port": 6379, "password": "source " + MARKER}
    args = ("import.yml", "-e", "source=%(host)s:%(port)d" % source, "-e", variables_file(keyway_source_password=source["password"]))
    argv = hosts.on_switch("redis-server", "--requirepass", source["password"], "--save", "", "--dir", harness.temp_dir("source"))
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL) as server:
        try:
            wait_for(lambda: redis("MSET", *(arg for key in KEYS for arg in (key, key)), **source) == "OK", "the source")
            assert "All keys and functions are equal" in play(*args)[1].split("TASK [Show the output of the import]")[1]
            assert redis("SET", "followed", 1, **source) == "OK"
            wait_for(lambda: tls_redis("GET", "followed") == "1", "the running import to copy a change")
            assert "To undo this, run: redis-cli" in play(*args, "-e", "switch=yes")[1].split("TASK [Show the result]")[1]
            assert "NOREPLICAS" in redis("SET", "late", 1, **source)
        finally:
            server.kill()
    assert_serves_data(H2)


def rolling_upgrade():
    def node_pids():
        return {(host, host.unit_property("redis-server@shard%d" % shard, "MainPID")) for host in (H1, H2) for shard in (1, 2)}

    def format_level():
        return status()["metadata"]["format_level"]

    version, level, old_pids = status()["proxies"][0]["version"], format_level(), node_pids()
    later = "9" + version[1:]
    SETTINGS.update(keyway_archive=create_later_archive(version, later, level + 1))
    write_inventory(H1, H2, H3)
    play("site.yml", error="To change the installed version, run rolling_upgrade.yml")
    with application(H1, H2):
        play("rolling_upgrade.yml")
        wait_for(lambda: [proxy["version"] for proxy in status()["proxies"]] == [later] * 2, "the old proxies to exit")
    assert format_level() == level
    play("finalize_upgrade.yml", error="pass -e end_rollback=yes")
    assert [play("finalize_upgrade.yml", "-e", "end_rollback=yes")[0] for _ in range(2)] == [1, 0]
    assert format_level() == level + 1
    assert not old_pids & node_pids()


def rotate_secrets():
    old = {"old_meta_secret": SECRETS["keyway_meta_secret"], "old_cluster_password": SECRETS["keyway_cluster_password"]}
    SECRETS.update(keyway_meta_secret="another " + MARKER, keyway_cluster_password="it's new " + MARKER)
    write_inventory(H1, H2, H3)
    with application(H1, H2):
        play("rotate_secrets.yml", "-e", variables_file(**old))
    certificate = ("--cert", CERTIFICATES / "h1.crt", "--key", CERTIFICATES / "h1.key")
    assert "NOAUTH" in tls_redis(*certificate, "KEYWAY", "OPS", port=7380, password=old["old_meta_secret"])
    assert "NOAUTH" in tls_redis(*certificate, "--user", "keyway", "PING", port=6380, password=old["old_cluster_password"])


def scale_out():
    boot(H4)
    remove_apt(H4)
    write_inventory(H1, H2, H3, H4)
    with application(H1, H2):
        play("scale_out.yml")
    assert len(status()["shards"]) == 3
    assert_serves_data(H4)


def scale_in():
    with application(H4, H1):
        play("scale_in.yml", "-e", "leave=h4")
    H4.crash()
    write_inventory(H1, H2, H3)
    assert len(status()["shards"]) == 2
    assert_serves_data(H1)


def replace_host():
    """Follows docs/operate/backup.md. The load starts after the failover, because a crash may lose the last writes."""

    def has_failed_over():
        report = status()
        primaries = [shard["address"].split(":")[0] for shard in report.get("shards", [])]
        return primaries == [H1.address] * 2 and not report["operations"]

    H2.crash()
    boot(H5)
    wait_for(has_failed_over, "the primary on h2 to be replaced")
    write_inventory(H1, H5, H3)
    with application(H1):
        for port in (6380, 6381):
            sudo(H1, "keyway-cli node remove %s:%d --yes" % (H2.address, port))
        sudo(H1, "keyway-cli meta remove 2")
        play("site.yml")
    assert sorted(member["id"] for member in status()["members"]) == [1, 3, 4]
    assert [len(shard["replicas"]) for shard in status()["shards"]] == [1, 1]
    assert_serves_data(H5)


def restore():
    """The cluster is unavailable during a restore, but a client that keeps trying must never find keys missing."""
    done, replies = threading.Event(), set()

    def count_keys():
        while not done.wait(0.2):
            replies.add(tls_redis("EXISTS", *KEYS))

    shutil.rmtree(BACKUP, ignore_errors=True)
    with application(H1, H5):
        play("backup.yml", *extra(backup=str(BACKUP)))
    assert tls_redis("SET", "later", 1) == "OK"
    reader = harness.Worker(count_keys)
    try:
        play("restore.yml", *extra(backup=str(BACKUP), replace=True))
    finally:
        done.set()
        reader.finish()
    assert {int(reply) for reply in replies if reply.isdigit()} == {len(KEYS)}
    with application(H1, H5):
        assert_serves_data(H5)
        assert tls_redis("EXISTS", "later") == "0"


@pytest.fixture(scope="module")
def completed_steps():
    with new_hosts(3, by_mitogen=BY_MITOGEN):
        (archive,) = hosts.KEYWAY_PACKAGES.glob("keyway-*-linux-%s.tar.gz" % os.uname().machine)
        issue_certificates(CERTIFICATES, tls_harness.Authority(), VARIABLES)
        SETTINGS.update(keyway_archive=str(archive), keyway_tls=str(CERTIFICATES), keyway_redis_maxmemory="200mb")
        yield []


@pytest.mark.parametrize("step", [install, import_data, rolling_upgrade, rotate_secrets, scale_out, scale_in, replace_host, restore])
def test_lifecycle(step, completed_steps):
    run_step(step, completed_steps)
