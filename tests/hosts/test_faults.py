"""
The playbooks when something goes wrong, on real systemd hosts (hosts.py): bad variables, missing copies, hosts that are
down, and runs that are killed. Redis 8.8 runs on h1 and h2, metadata nodes on h1 to h3, and proxies on h2 and h3.

Every step needs `install`. The others leave the cluster healthy, so `-k "install or NAME"` runs one of them.
"""

import hashlib
import os
import pathlib
import re
import shutil
import subprocess
import time

import pytest

import harness
import hosts
from playbooks import (MARKER, SECRETS, SETTINGS, assert_only_one_host_restarted, cli, extra, new_hosts, play, playing, read_until, redis,
                       run_step, save_inventory, snapshot, status, under_load, variables_file, wait_for, wait_healthy)  # fmt: skip

pytestmark = [pytest.mark.packages, pytest.mark.slow, pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(1800)]

H1, H2, H3, H4 = (hosts.Host("h%d" % n) for n in range(1, 5))
BACKUP = hosts.STATE / "backup"
REDIS, META, PROXY = (("site.yml", "--tags", "keyway_" + name) for name in ("redis", "meta", "proxy"))
IMPATIENT = extra(keyway_restart_timeout=5)
GROUPS = {}  # the inventory's groups, with the variables of their hosts


def write_inventory(**settings):
    SETTINGS.update(settings)
    addresses = {name: {"ansible_host": hosts.Host(name).address} for members in GROUPS.values() for name in members}
    save_inventory(addresses, {group: {"hosts": members} for group, members in GROUPS.items()})


def node(host, *args):
    return redis("--user", "keyway", *args, host=host.address, port=6379, password=SECRETS["keyway_cluster_password"])


def proxy(*args):
    return redis(*args, host=H3.address)


def primary_and_replica():
    return (H1, H2) if status()["shards"][0]["address"] == H1.address + ":6379" else (H2, H1)


def systemctl(host, *args):
    hosts.run(*host.inside("systemctl", "--quiet", *args))


def is_rejected(*args, error):
    before = snapshot()
    play(*args, error=error)
    assert snapshot() == before


# ---- newer servers


def newer_packages(name, version):
    """Returns a directory with Debian's packages of a server, in which the programs are those of a newer release."""
    product, programs = name.split("-")[0], pathlib.Path(harness.newer_server(name)).parent
    originals = hosts.STATE / "originals"
    shutil.rmtree(originals, ignore_errors=True)
    originals.mkdir()
    hosts.run("apt-get", "-qq", "-o", "APT::Sandbox::User=root", "download", product + "-server", product + "-tools", cwd=originals)

    def edit(root):
        for path in root.glob("usr/bin/*"):
            if not path.is_symlink():
                shutil.copy(programs / path.name, path)
        for path in root.glob("**/*.service"):  # These builds cannot notify systemd.
            path.write_text(path.read_text().replace("Type=notify", "Type=simple"))

    return hosts.repackage(originals.iterdir(), name, version, edit)


def publish(directory):
    """Creates a signed repository that the hosts see as /srv/packages/vendor, and returns the file with its key."""
    repository, home, key = hosts.PACKAGES / "vendor", directory / "gnupg", directory / "key.asc"
    shutil.copytree(directory, repository)
    hosts.index(repository)
    index = (repository / "Packages").read_bytes()
    date = time.strftime("%a, %d %b %Y %H:%M:%S UTC", time.gmtime())
    release = "Date: %s\nSHA256:\n %s %d Packages\n" % (date, hashlib.sha256(index).hexdigest(), len(index))
    home.mkdir(mode=0o700)
    gpg = ["gpg", "--homedir", home, "--batch", "--quiet", "--passphrase", ""]
    try:
        hosts.run(*gpg, "--quick-generate-key", "vendor@example.org", "ed25519")
        hosts.run(*gpg, "--output", repository / "InRelease", "--clearsign", input=release.encode())
        hosts.run(*gpg, "--output", key, "--armor", "--export")
    finally:
        hosts.run("gpgconf", "--homedir", home, "--kill", "gpg-agent")
    return key


def install():
    key = publish(newer_packages("redis-8.8", "6:8.8.0-1"))
    write_inventory(keyway_redis_repository="file:/srv/packages/vendor ./", keyway_redis_repository_key=str(key), keyway_redis_version="8.8")
    play("site.yml")
    wait_healthy()
    assert all("redis_version:8.8." in node(host, "INFO", "server") for host in (H1, H2))


def valkey_from_package_files():
    hosts.up(4)
    GROUPS["keyway_shards"]["h4"] = {"keyway_shard": 2}
    write_inventory()
    source = extra(keyway_redis_server="valkey", keyway_redis_version="9", keyway_redis_repository="",
                   keyway_redis_packages=str(newer_packages("valkey-9.1", "9.1.0-1")))  # fmt: skip
    play(*REDIS, "--limit", "h4", *source)
    assert "valkey_version:9.1." in node(H4, "INFO", "server")
    systemctl(H4, "stop", "valkey-server")
    del GROUPS["keyway_shards"]["h4"]
    write_inventory()


# ---- restarts that must not happen


def changed_credentials():
    is_rejected(*REDIS, "-e", variables_file(keyway_cluster_password="changed " + MARKER), error="run rotate_secrets.yml")
    is_rejected(*META, "-e", variables_file(keyway_meta_secret="changed " + MARKER), error="run rotate_secrets.yml")
    for component in (META, PROXY):
        is_rejected(*component, "-e", variables_file(keyway_cluster_password="changed " + MARKER), error="run rotate_secrets.yml")
    is_rejected("rotate_secrets.yml", "-e", variables_file(old_cluster_password="wrong " + MARKER), error="Check 'old_cluster_password'")


def harmful_arguments():
    is_rejected(*REDIS, "-e", "keyway_redis_maxmemory=200kb", error="would reject writes or evict keys")
    is_rejected("scale_in.yml", "-e", "leave=h2,h3", error="every metadata node or proxy")
    for name in ("rotate_secrets.yml", "restore.yml"):
        is_rejected(name, "--limit", "h1", error="Run it without --limit")


def no_replica():
    primary, replica = primary_and_replica()
    cli("node", "remove", replica.address + ":6379", "--yes", "--username", "keyway")
    assert proxy("SET", "kept", 1) == node(primary, "CONFIG", "SET", "appendonly", "no") == "OK"
    change = (*REDIS, "--limit", primary.name, "-e", "keyway_redis_maxmemory=150mb")
    is_rejected(*change, error="has no replica")
    is_rejected(*change, "-e", "keyway_redis_downtime=yes", error="would start empty")
    assert node(primary, "CONFIG", "SET", "appendonly", "yes") == "OK"
    is_rejected(*change, *extra(keyway_redis_downtime=True, keyway_redis_appendonly=False), error="outdated snapshot")
    play(*change, "-e", "keyway_redis_downtime=yes")
    assert proxy("GET", "kept") == "1"
    play("site.yml", "--tags", "keyway_cluster")
    wait_healthy()


def no_other_copy():
    change = (*REDIS, *IMPATIENT, "-e", "keyway_redis_maxmemory=160mb", "--limit")
    primary, replica = primary_and_replica()
    systemctl(replica, "stop", "redis-server")
    wait_for(lambda: status()["shards"][0]["in_sync"] == [], "the replica to leave the in-sync set")
    is_rejected(*change, primary.name, error="has no other in-sync copy")
    systemctl(replica, "start", "redis-server")
    wait_healthy()

    cli("failover", "pause")
    systemctl(primary, "kill", "--signal=STOP", "redis-server")
    wait_for(lambda: status()["shards"][0]["down"], "the shard to be down")
    is_rejected(*change, replica.name, error="has no other in-sync copy")
    systemctl(primary, "kill", "--signal=CONT", "redis-server")
    cli("failover", "resume")
    wait_healthy()


def no_spare_metadata_node():
    systemctl(H3, "stop", "keyway-meta")
    is_rejected(*META, "--limit", "h2", *IMPATIENT, *extra(keyway_meta_settings={"metrics-port": 9381}), error="would lose its quorum")
    systemctl(H3, "start", "keyway-meta")
    wait_healthy()


def metadata_node_and_proxy_roll_back():
    """The settings are valid, but the port belongs to SSH."""
    before, error = snapshot(), "was restored. The service is running with it"
    play(*META, *extra(keyway_meta_settings={"metrics-port": 22}), error=error)
    assert_only_one_host_restarted(before)
    before = snapshot()
    play(*PROXY, *extra(keyway_proxy_settings={"metrics-port": 22}, keyway_proxy_hot_restart=False, keyway_proxy_drain_delay=0), error=error)
    assert_only_one_host_restarted(before)
    wait_healthy()


def proxy_without_cluster_rolls_back():
    """The process starts, but cannot reach the metadata service."""
    before = snapshot()
    change = extra(keyway_proxy_settings={"meta-nodes": "127.0.0.1:1"}, keyway_proxy_hot_restart=False, keyway_restart_timeout=15)
    play(*PROXY, *change, error="has not joined the cluster. The previous configuration was restored. The service is running with it")
    assert_only_one_host_restarted(before)
    wait_healthy()


# ---- restarts that must succeed


def slow_load():
    """The node loads its data for longer than the timeout. The first attempt dies while it waits, and is resumed."""
    replica = primary_and_replica()[1]
    assert proxy("FLUSHALL") == "OK" and proxy("MSET", *(word for n in range(100) for word in ("slow:%d" % n, os.urandom(512).hex()))) == "OK"
    wait_for(lambda: node(replica, "DBSIZE") == node(primary_and_replica()[0], "DBSIZE"), "the replica to get the keys")
    wait_for(lambda: "started" in node(replica, "BGREWRITEAOF"), "a rewrite")
    slowly = {"key-load-delay": 200000, "loading-process-events-interval-bytes": 1024}
    args = (*REDIS, "--limit", replica.name, *extra(keyway_redis_settings=slowly, keyway_restart_timeout=15))
    with playing(*args) as process:
        read_until(process, "Restart the outdated services on")
        wait_for(lambda: "\nloading:1" in node(replica, "INFO", "persistence"), "the node to load its data")
        hosts.run(*replica.inside("pkill", "--signal", "KILL", "--full", "apply.py"))
    assert "keyway.conf.previous" in snapshot()[replica.name]
    play(*args)
    assert status()["shards"][0]["in_sync"] and ".previous" not in snapshot()[replica.name]
    assert replica.unit_property("redis-server", "TimeoutStartUSec") == "infinity"
    assert node(replica, "CONFIG", "SET", "key-load-delay", 0) == "OK"
    play(*REDIS, "--limit", replica.name)


def config_rewrite():
    """CONFIG REWRITE must neither keep a node from starting, nor override later changes to the inventory."""
    replica = primary_and_replica()[1]
    assert node(replica, "CONFIG", "REWRITE") == "OK"
    systemctl(replica, "restart", "redis-server")
    wait_for(lambda: "master_link_status:up" in node(replica, "INFO", "replication"), "the node to start")
    write_inventory(keyway_redis_maxmemory="180mb")
    play(*REDIS)
    assert node(replica, "CONFIG", "GET", "maxmemory").split() == ["maxmemory", str(180 << 20)]


# ---- every playbook: check mode, killed runs and idempotence


def converges(*args, kill_at, repeatable=True):
    """Kills a playbook once at the start of each task in `kill_at`. Unless it is `repeatable`, every run makes changes.

    "A > B" is the first task B after the task A.
    """
    before = snapshot()
    play(*args, "--check")
    assert snapshot() == before
    for tasks in kill_at:
        with playing(*args) as process:
            for task in tasks.split(" > "):
                read_until(process, task)
    play(*args)
    wait_healthy()
    if repeatable:
        changed, text = play(*args)
        assert changed == 0, re.findall(r"(?m)^(?:TASK \[.*\]|changed: \[\w+\])", text)


def site():
    write_inventory(keyway_redis_settings={"hz": 20}, keyway_meta_settings={"metrics-port": 9382}, keyway_proxy_settings={"request-timeout": 9000})
    converges("site.yml", kill_at=["Restart the outdated services on", "Add the node to the metadata service"])
    assert all(node(host, "CONFIG", "GET", "hz").split() == ["hz", "20"] for host in (H1, H2))
    assert proxy("CONFIG", "GET", "request-timeout").split() == ["request-timeout", "9000"]


def killed_before_meta_add():
    hosts.up(4)
    GROUPS["keyway_meta"]["h4"] = {"keyway_meta_id": 4}
    write_inventory()
    with playing(*META) as process:
        read_until(process, "Validate the configuration")
    assert len(status()["members"]) == 3
    play(*META)
    assert [member["voter"] for member in status()["members"]] == [True] * 4


def first_metadata_host_down():
    if primary_and_replica()[0] is H1:
        cli("failover", H1.address + ":6379")
    H1.crash()
    wait_for(lambda: "Host %s is down" % H1.address in str(status().get("reasons")), "the failure to be detected")
    assert "degraded" in play("status.yml")[1]
    shutil.rmtree(BACKUP, ignore_errors=True)
    play("backup.yml", "-e", "backup=%s" % BACKUP)
    assert (BACKUP / "manifest.json").exists()
    is_rejected("scale_in.yml", "-e", "leave=h3,h4", error="would lose its quorum")
    play("scale_in.yml", "-e", "leave=h4")
    assert len(status()["members"]) == 3
    del GROUPS["keyway_meta"]["h4"]
    write_inventory()
    H1.boot()
    H1.wait_up()
    wait_healthy()


def scale_out_and_in():
    hosts.up(6)
    GROUPS["keyway_shards"].update(h5={"keyway_shard": 2}, h6={"keyway_shard": 2})
    write_inventory()
    args = ("scale_out.yml", "-e", "keyway_rebalance=no")
    converges(*args, kill_at=["Install the server's packages", "Validate the configuration", "Add new shards"])
    assert (len(status()["nodes"]), len(status()["shards"])) == (4, 1)
    play("scale_in.yml", "-e", "leave=h5,h6")  # A shard also has no slots if its removal was interrupted.
    assert len(status()["nodes"]) == 2
    play(*args)
    play("scale_out.yml")
    assert len(status()["shards"]) == 2
    converges("scale_in.yml", "-e", "leave=h5,h6", kill_at=["Run the slot migration", "Stop Redis"])
    assert len(status()["nodes"]) == 2
    del GROUPS["keyway_shards"]["h5"], GROUPS["keyway_shards"]["h6"]
    write_inventory()


def status_and_drill():
    converges("status.yml", kill_at=["Run keyway-cli status"])
    converges("failover_drill.yml", kill_at=["Promote a replica in each shard"], repeatable=False)


def back_up_and_restore():
    shutil.rmtree(BACKUP, ignore_errors=True)
    assert proxy("SET", "saved", 1) == "OK"
    converges("backup.yml", "-e", "backup=%s" % BACKUP, kill_at=["Back up the cluster", "Download the backup files"], repeatable=False)
    assert hosts.text_of(*H1.inside("find", "/var/tmp", "-name", "keyway-*", "-o", "-name", "*.rdb")) == ""
    assert proxy("SET", "saved", 2) == "OK"
    restore = ("restore.yml", "-e", "backup=%s replace=yes" % BACKUP)
    for component in ("redis", "meta", "proxy"):
        is_rejected(*restore, *extra(**{"keyway_%s_settings" % component: {"typo": 1}}), error="is invalid, so it was not installed")
    kill_at = ["Stop all services > Validate the configuration", "Add new replicas", "Restore the data and metadata"]
    converges(*restore, kill_at=kill_at, repeatable=False)
    assert proxy("GET", "saved") == "1"


def import_standalone():
    source = {"host": hosts.NETWORK + ".1", "port": 6379, "password": None}
    argv = hosts.on_switch("redis-server", "--protected-mode", "no", "--save", "", "--dir", str(hosts.STATE))
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL) as server:
        try:
            wait_for(lambda: redis("SET", "old", "value", **source) == "OK", "a single Redis")
            args = ("import.yml", "-e", "source=%(host)s:%(port)d into=5" % source)
            converges(*args, kill_at=["Wait until the copy is verified", "Remove the source's password"])
            assert proxy("-n", 5, "GET", "old") == "value"
            hosts.run(*H2.inside("systemctl", "stop", "keyway-import-*"))
            assert redis("RENAME", "old", "new", **source) == "OK"
            play(*args, error="flush_target=yes")
            assert proxy("-n", 5, "KEYS", "*") == "old"
            assert "deletes 1 key in database 5" in play(*args, "-e", "flush_target=yes switch=yes")[1]
            assert proxy("-n", 5, "KEYS", "*") == "new"
        finally:
            server.kill()


def attach():
    cli("detach", "--yes")
    converges("attach.yml", "-e", "nodes=%s:6379" % H1.address, kill_at=["Validate the configuration", "Attach the cluster to"])


def rotate():
    old = variables_file(old_meta_secret=SECRETS["keyway_meta_secret"], old_cluster_password=SECRETS["keyway_cluster_password"])
    SECRETS.update(keyway_meta_secret="another " + MARKER, keyway_cluster_password="it's new " + MARKER)
    write_inventory()
    converges("rotate_secrets.yml", "-e", old, kill_at=["Apply the passwords", "Restart the outdated services on", "Write the progress file"])
    hosts.run(*H2.inside("rm", "/var/cache/keyway/rotation"))  # as if a run was killed before this host recorded its progress
    assert play("rotate_secrets.yml", "-e", old)[0] == 0
    assert node(H1, "PING") == "PONG" and play(*REDIS)[0] == 0


def upgrade():
    write_inventory(keyway_packages=str(hosts.repackage(hosts.KEYWAY_PACKAGES.glob("*.deb"), "newer", "{}+newer")))
    converges("rolling_upgrade.yml", kill_at=["Upload the packages", "Restart the outdated services on", "Restart the nodes that", "Restart the proxy if"])
    for host in (H1, H2, H3):
        assert "(deleted)" not in hosts.text_of(*host.inside("sh", "-c", "grep -h keyway /proc/[0-9]*/maps")), host.name


def upgrade_server():
    """The run that installs the servers is killed before it reaches the proxies."""
    packages = str(newer_packages("redis-8.8", "6:8.8.1-1"))
    write_inventory(keyway_redis_version="8.8.1", keyway_redis_packages=packages, keyway_redis_repository="", keyway_redis_repository_key="")
    before = {host: host.unit_property("keyway-proxy", "MainPID") for host in (H2, H3)}
    converges("rolling_upgrade.yml", kill_at=["Upgrade the proxy"])
    assert all(host.unit_property("keyway-proxy", "MainPID") != pid for host, pid in before.items())


STEPS = {
    "install": install,
    "changed_credentials": changed_credentials,
    "harmful_arguments": harmful_arguments,
    "no_replica": no_replica,
    "no_other_copy": no_other_copy,
    "no_spare_metadata_node": no_spare_metadata_node,
    "metadata_node_and_proxy_roll_back": under_load(metadata_node_and_proxy_roll_back),
    "proxy_without_cluster_rolls_back": proxy_without_cluster_rolls_back,
    "slow_load": slow_load,
    "config_rewrite": config_rewrite,
    "valkey_from_package_files": valkey_from_package_files,
    "killed_before_meta_add_then_first_host_down": lambda: (killed_before_meta_add(), first_metadata_host_down()),
    "converges_site": under_load(site, stay_connected=True),
    "converges_rotate": under_load(rotate, stay_connected=True),
    "converges_status_and_drill": under_load(status_and_drill, stay_connected=True),
    "converges_backup_and_restore": back_up_and_restore,
    "converges_import": import_standalone,
    "converges_attach": under_load(attach),
    "converges_scale_out_and_in": under_load(scale_out_and_in),
    "converges_upgrade": under_load(upgrade, stay_connected=True),
    "converges_upgrade_of_server": under_load(upgrade_server, stay_connected=True),
}


@pytest.fixture(scope="module")
def completed_steps():
    GROUPS.update(
        keyway_shards={"h1": {"keyway_shard": 1}, "h2": {"keyway_shard": 1}},
        keyway_meta={"h%d" % n: {"keyway_meta_id": n} for n in (1, 2, 3)},
        keyway_proxies={"h2": {}, "h3": {}},
    )
    by_mitogen = ("site.yml", "scale_out.yml", "rolling_upgrade.yml", "rotate_secrets.yml", "backup.yml", "restore.yml", "attach.yml")
    with new_hosts(3, by_mitogen):
        SETTINGS.update(keyway_redis_maxmemory="200mb")
        yield []


@pytest.mark.parametrize("name", STEPS)
def test_faults(name, completed_steps):
    run_step(STEPS[name], completed_steps)
