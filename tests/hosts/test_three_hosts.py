"""
The layout of ansible/inventory.three-hosts.yml on real systemd hosts (hosts.py): two Valkey nodes, a metadata node and a
proxy on each host. The playbooks run from the installed collection. The steps build on each other and run in order.
"""

import datetime
import json
import re
import shutil
import subprocess
import urllib.parse

import pytest

import hosts
from playbooks import (ADDRESS, MARKER, ROOT, SECRETS, SETTINGS, assert_cli_needs_no_options, new_hosts, play, redis, run_step, save_inventory,
                       status, sudo, under_load, variables_file, wait_for, wait_healthy)  # fmt: skip

yaml = pytest.importorskip("yaml")  # Installed with ansible-core.

pytestmark = [pytest.mark.packages, pytest.mark.slow, pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(900)]

HOSTS = [hosts.Host("h%d" % n) for n in (1, 2, 3)]
PRIMARIES = {"%s:%d" % (host.address, 6379 + host.number) for host in HOSTS}
NEXT_VALKEY = "99.0.0-1"  # the same programs, repackaged
LOG, LOG_REMOTE, WITH_RCLONE = "/var/backups/keyway-log", "offsite:/srv/offsite/log", "RCLONE_CONFIG=/etc/keyway-rclone.conf"
SITE, UPGRADE, RESTORE, ROTATE = ("keyway.keyway." + name for name in ("site", "rolling_upgrade", "restore", "rotate_secrets"))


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


def prometheus(path):
    program = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"
    return json.loads(hosts.text_of(*HOSTS[2].inside("python3", "-c", program, "http://127.0.0.1:9090/api/v1/" + path)))["data"]


def query(expression):
    return [float(series["value"][1]) for series in prometheus("query?query=" + urllib.parse.quote(expression))["result"]]


def assert_tools_work():
    (now,) = query("vector(time())")
    assert_cli_needs_no_options()
    wait_for(lambda: query("keyway_ready and timestamp(keyway_ready) > %f" % now) == [1] * 6, "Prometheus to scrape every process")


def moment_in_log():
    """Returns a time after all writes so far, at which the uploaded log has a restore point."""

    def uploaded_until():
        return max(re.findall(r"\d{4}-\d\d-\d\dT[\d:.]+Z", sudo(HOSTS[0], f"{WITH_RCLONE} keyway-cli backup list {LOG_REMOTE} || true")), default="")

    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    wait_for(lambda: uploaded_until() > now, "the upload of a restore point")
    return uploaded_until()


def install():
    play(SITE, "-e", "keyway_redis_version=1.2", error="apt offers no valkey-server")
    play(SITE)
    assert_layout()
    (version,) = valkey_versions()
    assert version.startswith(SETTINGS["keyway_redis_version"]), version
    assert set(on_all("valkey-server", "ActiveState")) == {"inactive"} and set(on_all("valkey-server", "UnitFileState")) == {"disabled"}
    assert redis("CONFIG", "GET", "drain-delay", host=HOSTS[0].address).split() == ["drain-delay", "5"]


def monitoring():
    def errors():
        return [redis("INFO", "errorstats", host=host.address) for host in HOSTS]

    assert_tools_work()
    assert "KeywayMetaNoLeader" in str(prometheus("rules"))
    assert "127.0.0.1:9090" in sudo(HOSTS[2], "ss -Hlnt")
    wait_for(lambda: query('ALERTS{alertname="KeywayBackupTooOld"}'), "the missing backup to be noticed")
    assert redis("PING") == "PONG"
    assert "NOAUTH" not in str(errors()), "keepalived's check counts as an error"


def scheduled_backups():
    def listing(directory):
        return sudo(HOSTS[0], "ls %s || true" % directory).split()

    local, remote, foreign = "/var/backups/keyway", "/srv/offsite", "scheduled-2001-01-01T000000Z"
    assert on_all("keyway-backup.timer", "ActiveState") == ["active", "inactive", "inactive"]
    assert on_all("keyway-backup-log.service", "ActiveState") == ["active", "inactive", "inactive"]
    wait_for(lambda: any(name.endswith(".seg") for name in listing(remote + "/log")), "the upload of the backup log")
    sudo(HOSTS[0], f"mkdir -p {remote}/{foreign} && touch {remote}/{foreign}/manifest.json")
    play(SITE, "--tags", "keyway_operations", "-e", "keyway_backup_schedule=*:*:0/5")
    wait_for(lambda: "Deleted the expired backup" in sudo(HOSTS[0], "journalctl -u keyway-backup"), "the timer to take three backups")
    sudo(HOSTS[0], "systemctl stop keyway-backup.timer && systemctl start keyway-backup")
    kept = listing(local)
    assert len(kept) == 2 and listing(remote) == ["log", foreign, *kept]
    sudo(HOSTS[0], f"keyway-cli backup verify {remote}/{kept[1]}")

    # A failed upload neither deletes an earlier one nor lets the local disk fill up.
    age = "keyway_meta_backup_age_seconds"
    (begun,) = query("vector(time())")
    wait_for(lambda: query(f"vector(time()) > {begun + 5}"), "the last backup to age")
    sudo(HOSTS[0], "rm /etc/keyway-rclone.conf && ! systemctl start keyway-backup")
    assert listing(local)[:-1] == kept[1:] and listing(remote) == ["log", foreign, *kept]
    (failed,) = query("vector(time())")
    wait_for(lambda: query(f"min(timestamp({age})) > {failed}"), "the next scrape")
    assert query(f"max(timestamp({age}) - {age}) < {begun + 2}"), "a failed upload has reset the backup age"
    play(SITE, "--tags", "keyway_operations", "-e", "keyway_backup_host=h2")
    assert on_all("keyway-backup.timer", "UnitFileState") == ["disabled", "enabled", ""]
    play(SITE, "--tags", "keyway_operations")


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
    follower = HOSTS[0].unit_property("keyway-backup-log", "MainPID")
    write_inventory(keyway_packages=str(hosts.repackage(hosts.KEYWAY_PACKAGES.glob("*.deb"), "newer", "{}+newer")))
    play(UPGRADE)
    assert HOSTS[0].unit_property("keyway-backup-log", "MainPID") not in ("0", follower)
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


def restore_to_a_moment():
    """Follows docs/operate/undo.md and point-in-time.md. The log has been through a lost host and two upgrades."""
    proxy, keys = {"host": HOSTS[0].address}, ["cart:%d" % number for number in range(9)]

    def fill(value):
        assert redis("MSET", *(word for key in keys for word in (key, value)), **proxy) == "OK"

    fill("first")
    first = moment_in_log()
    fill("second")
    second = moment_in_log()
    assert redis("DEL", *keys, **proxy) == str(len(keys))
    assert redis("SET", "later", 1, **proxy) == "OK"
    sudo(HOSTS[0], f"keyway-cli restore {LOG} --until {second} --match 'cart:*'")
    assert redis("MGET", *keys, "later", **proxy).split() == ["second"] * len(keys) + ["1"]
    sudo(HOSTS[0], f"{WITH_RCLONE} keyway-cli restore {LOG_REMOTE} --until {first} --replace")
    assert redis("MGET", *keys, "later", **proxy).split() == ["first"] * len(keys)
    moment_in_log()
    sudo(HOSTS[0], f"keyway-cli backup verify {LOG}")
    assert HOSTS[0].unit_property("keyway-backup-log", "NRestarts") == "0"


def back_up_and_restore():
    backup, proxy = hosts.STATE / "backup", {"host": HOSTS[0].address}
    shutil.rmtree(backup, ignore_errors=True)
    assert redis("MSET", "a", 1, "b", 2, "c", 3, **proxy) == "OK"
    play("keyway.keyway.backup", "-e", "backup=%s" % backup)
    play("keyway.keyway.backup", "-e", "backup=%s" % backup, error="already contains a backup")
    assert redis("MSET", "a", 0, "later", 1, **proxy) == "OK"
    play(RESTORE, "-e", "backup=%s replace=yes" % backup)
    assert_layout()
    assert redis("MGET", "a", "b", "c", "later", **proxy).split() == list("123")
    assert_tools_work()
    assert len(query("keyway_meta_backup_age_seconds < 900")) == 3
    assert HOSTS[0].unit_property("keyway-backup.timer", "ActiveState") == "active"
    moment_in_log()


def rotate():
    old = {"old_meta_secret": SECRETS["keyway_meta_secret"], "old_cluster_password": SECRETS["keyway_cluster_password"]}
    SECRETS.update(keyway_meta_secret="another " + MARKER, keyway_cluster_password="it's new " + MARKER)
    write_inventory()
    play(ROTATE, "-e", variables_file(**old))
    wait_healthy()
    assert_tools_work()
    sudo(HOSTS[0], "systemctl start keyway-backup")
    moment_in_log()


STEPS = {
    "install": install,
    "monitoring": monitoring,
    "scheduled_backups": under_load(scheduled_backups, stay_connected=True),
    "change_proxy_settings": under_load(change_proxy_settings, stay_connected=True),
    "host_crash_and_reboot": under_load(crash_host, sudden=True),
    "upgrade_keyway_only": under_load(upgrade_keyway, stay_connected=True),
    "upgrade_valkey_and_drain": under_load(upgrade_valkey_and_drain),
    "restore_to_a_moment": restore_to_a_moment,
    "backup_and_restore": back_up_and_restore,
    "rotate_credentials": rotate,
}


@pytest.fixture(scope="module")
def completed_steps(tmp_path_factory):
    """Boots the hosts, offers them two versions of Valkey, and installs the collection."""
    directory = tmp_path_factory.mktemp("collection")
    with new_hosts(len(HOSTS), by_mitogen=(SITE, UPGRADE, RESTORE, ROTATE)), pytest.MonkeyPatch.context() as patch:
        hosts.run("apt-get", "-qq", "-o", "APT::Sandbox::User=root", "download", "valkey-server", "valkey-tools", cwd=directory)
        valkey = sorted(directory.glob("*.deb"))
        hosts.offer_packages([*valkey, *hosts.repackage(valkey, "newer", NEXT_VALKEY).iterdir()])
        patch.setenv("ANSIBLE_COLLECTIONS_PATH", str(directory))
        quietly = {"cwd": directory, "stdin": subprocess.DEVNULL, "capture_output": True}
        hosts.run("ansible-galaxy", "collection", "build", ROOT / "ansible", **quietly)
        hosts.run("ansible-galaxy", "collection", "install", *directory.glob("*.tar.gz"), **quietly)
        version = re.match(r"\d+\.\d+", hosts.text_of("dpkg-deb", "--field", valkey[0], "Version"))[0]
        SECRETS.update(keyway_backup_rclone_config="# %s\n[offsite]\ntype = local\n" % MARKER)
        SETTINGS.update(keyway_address=ADDRESS, keyway_prometheus_host="h3", keyway_backup_keep=2, keyway_backup_remote="offsite:/srv/offsite")
        write_inventory(keyway_redis_server="valkey", keyway_redis_version=version, keyway_packages=str(hosts.KEYWAY_PACKAGES))
        yield []


@pytest.mark.parametrize("name", STEPS)
def test_three_hosts(name, completed_steps):
    run_step(STEPS[name], completed_steps)
