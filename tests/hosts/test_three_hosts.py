"""
The layout of ansible/inventory.three-hosts.yml on real systemd hosts (hosts.py): two Valkey nodes, a metadata node and a
proxy on each host. The playbooks run from the installed collection. The steps build on each other and run in order.
"""

import re
import shutil
import subprocess

import pytest

import hosts
from playbooks import (MARKER, ROOT, SECRETS, SETTINGS, new_hosts, play, redis, run_step, save_inventory, status, under_load, wait_for,
                       wait_healthy)  # fmt: skip

yaml = pytest.importorskip("yaml")  # Installed with ansible-core.

pytestmark = [pytest.mark.packages, pytest.mark.slow, pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(900)]

HOSTS = [hosts.Host("h%d" % n) for n in (1, 2, 3)]
PRIMARIES = {"%s:%d" % (host.address, 6379 + host.number) for host in HOSTS}
NEXT_VALKEY = "99.0.0-1"  # the same programs, repackaged
SITE, UPGRADE, RESTORE = ("keyway.keyway." + name for name in ("site", "rolling_upgrade", "restore"))


def write_inventory(**settings):
    SETTINGS.update(settings)
    example = yaml.safe_load((ROOT / "ansible/inventory.three-hosts.yml").read_text())["all"]
    names = dict(zip(example["hosts"], HOSTS))
    variables = {host.name: {**example["hosts"][name], "ansible_host": host.address} for name, host in names.items()}
    save_inventory(variables, {group: {"hosts": {names[name].name: {} for name in value["hosts"]}} for group, value in example["children"].items()})


def on_all(unit, name):
    return [host.unit_property(unit, name) for host in HOSTS]


def all_differ(before, after):
    return all(old != new for old, new in zip(before, after))


def valkey_versions():
    return {hosts.text_of(*host.inside("dpkg-query", "-W", "-f", "${Version}", "valkey-server")) for host in HOSTS}


def assert_layout():
    wait_healthy()
    shards = status()["shards"]
    assert {shard["address"] for shard in shards} == PRIMARIES, shards
    for shard in shards:
        (replica,) = shard["replicas"]
        assert replica.split(":")[0] != shard["address"].split(":")[0], shard
    wait_for(lambda: status().get("shards"), "the cluster to be attached")


def sentinel(host, *args):
    return redis("SENTINEL", *args, host=host.address, port=26379, password=SECRETS["keyway_sentinel_password"])


def install():
    play(SITE, "-e", "keyway_redis_version=1.2", error="apt offers no valkey-server")
    play(SITE)
    assert_layout()
    (version,) = valkey_versions()
    assert version.startswith(SETTINGS["keyway_redis_version"]), version
    assert set(on_all("valkey-server", "ActiveState")) == {"inactive"} and set(on_all("valkey-server", "UnitFileState")) == {"disabled"}
    assert redis("CONFIG", "GET", "drain-delay", host=HOSTS[0].address).split() == ["drain-delay", "5"]


def change_proxy_settings():
    SECRETS.update(keyway_sentinel_password='sen"tinel ' + MARKER)
    write_inventory(keyway_sentinel_port=26379, keyway_sentinel_master_names=["cache", "jobs"], keyway_proxy_drain_delay=2)
    play(SITE, "--tags", "keyway_proxy")
    for host in HOSTS:
        wait_for(lambda: sentinel(host, "CKQUORUM", "jobs").startswith("OK 3 "), "three Sentinels")
        assert sentinel(host, "GET-MASTER-ADDR-BY-NAME", "cache").split() in [[other.address, "7379"] for other in HOSTS]
        assert "NOAUTH" in redis("SENTINEL", "MASTERS", host=host.address, port=26379, password=None)
    changed, text = play(SITE)
    assert changed == 0, text


def crash_host():
    HOSTS[1].crash()
    wait_for(lambda: {shard["address"].split(":")[0] for shard in status().get("shards", [])} == {HOSTS[0].address, HOSTS[2].address}, "a failover")
    HOSTS[1].boot()
    HOSTS[1].wait_up()
    wait_for(lambda: [len(shard["replicas"]) for shard in status().get("shards", [])] == [1, 1, 1], "the nodes to rejoin")
    wait_healthy()


def upgrade_keyway():
    versions, proxies = valkey_versions(), on_all("keyway-proxy", "MainPID")
    write_inventory(keyway_packages=str(hosts.repackage(hosts.KEYWAY_PACKAGES.glob("*.deb"), "newer", "{}+newer")))
    play(UPGRADE)
    assert valkey_versions() == versions and all_differ(proxies, on_all("keyway-proxy", "MainPID"))
    assert_layout()


def upgrade_valkey_and_drain():
    proxies = on_all("keyway-proxy", "InvocationID")
    write_inventory(keyway_redis_version="99.0")
    play(SITE, error="To change the installed version, run rolling_upgrade.yml")
    play(UPGRADE, "-e", "keyway_proxy_hot_restart=no")
    assert valkey_versions() == {NEXT_VALKEY} and all_differ(proxies, on_all("keyway-proxy", "InvocationID"))
    for host in HOSTS:
        programs = hosts.text_of(*host.inside("sh", "-c", "for pid in $(pgrep -x valkey-server); do readlink /proc/$pid/exe; done"))
        assert len(programs.splitlines()) >= 2 and "(deleted)" not in programs, programs
        journal = hosts.text_of(*host.inside("journalctl", "_SYSTEMD_INVOCATION_ID=" + proxies[host.number - 1]))
        assert "Reporting not ready for 2.0s" in journal, journal[-2000:]
    assert_layout()


def back_up_and_restore():
    backup, proxy = hosts.STATE / "backup", {"host": HOSTS[0].address}
    shutil.rmtree(backup, ignore_errors=True)
    assert redis("MSET", "a", 1, "b", 2, "c", 3, **proxy) == "OK"
    play("keyway.keyway.backup", "-e", "backup=%s" % backup)
    assert redis("MSET", "a", 0, "later", 1, **proxy) == "OK"
    play(RESTORE, "-e", "backup=%s replace=yes" % backup)
    assert_layout()
    assert redis("MGET", "a", "b", "c", "later", **proxy).split() == list("123")


STEPS = {
    "install": install,
    "change_proxy_settings": under_load(change_proxy_settings, stay_connected=True),
    "host_crash_and_reboot": under_load(crash_host, sudden=True),
    "upgrade_keyway_only": under_load(upgrade_keyway, stay_connected=True),
    "upgrade_valkey_and_drain": under_load(upgrade_valkey_and_drain),
    "backup_and_restore": back_up_and_restore,
}


@pytest.fixture(scope="module")
def completed_steps(tmp_path_factory):
    """Boots the hosts, offers them two versions of Valkey, and installs the collection."""
    directory = tmp_path_factory.mktemp("collection")
    with new_hosts(len(HOSTS), by_mitogen=(SITE, UPGRADE, RESTORE)), pytest.MonkeyPatch.context() as patch:
        hosts.run("apt-get", "-qq", "-o", "APT::Sandbox::User=root", "download", "valkey-server", "valkey-tools", cwd=directory)
        valkey = sorted(directory.glob("*.deb"))
        hosts.offer_packages([*valkey, *hosts.repackage(valkey, "newer", NEXT_VALKEY).iterdir()])
        patch.setenv("ANSIBLE_COLLECTIONS_PATH", str(directory))
        quietly = {"cwd": directory, "stdin": subprocess.DEVNULL, "capture_output": True}
        hosts.run("ansible-galaxy", "collection", "build", ROOT / "ansible", **quietly)
        hosts.run("ansible-galaxy", "collection", "install", *directory.glob("*.tar.gz"), **quietly)
        version = re.match(r"\d+\.\d+", hosts.text_of("dpkg-deb", "--field", valkey[0], "Version"))[0]
        write_inventory(keyway_redis_server="valkey", keyway_redis_version=version, keyway_packages=str(hosts.KEYWAY_PACKAGES))
        yield []


@pytest.mark.parametrize("name", STEPS)
def test_three_hosts(name, completed_steps):
    run_step(STEPS[name], completed_steps)
