"""
The playbooks in ansible/ on real systemd hosts (hosts.py), under a steady load whose acknowledged writes are verified.
Every step also searches Ansible's verbose output and the hosts' journals for secrets.

The steps build on each other and run in order. The stage `packages` omits those that are marked slow, and runs the long
playbooks through Mitogen, which halves their time. With KEYWAY_KEEP=1 the hosts stay up for inspection with hosts.py.
"""

import re
import shutil
import subprocess

import pytest

import hosts
import tls_harness
from playbooks import (ADDRESS, CLIENT_PASSWORD, MARKER, SECRETS, SETTINGS, assert_cli_needs_no_options, assert_only_one_host_restarted, cli,
                       extra, new_hosts, play, redis, run_step, save_inventory, snapshot, status, under_load, variables_file, wait_for, wait_healthy)  # fmt: skip

pytestmark = [pytest.mark.packages, pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(1800)]

OPS_PASSWORD = "its own " + MARKER
SHARDS, FIRST = 3, 6  # the first six hosts: three shards with a replica each
BACKUP = hosts.STATE / "backup"
CERTIFICATES = hosts.STATE / "certificates"


def write_inventory(count):
    """Writes the inventory. Hosts 1 to 3 run metadata nodes, hosts 4, 5 and 7 run proxies, and each shard has two
    hosts.
    """
    names = ["h%d" % (n + 1) for n in range(count)]
    addresses = {name: {"ansible_host": hosts.Host(name).address} for name in names}
    groups = {
        "keyway_shards": {"hosts": {n: {"keyway_shard": shard_of(i)} for i, n in enumerate(names)}},
        "keyway_meta": {"hosts": {n: {"keyway_meta_id": i + 1} for i, n in enumerate(names[:3])}},
        "keyway_proxies": {"hosts": {n: {} for n in names[3:5] + names[6:7]}},
    }
    save_inventory(addresses, groups)


def shard_of(index):
    return index % SHARDS + 1 if index < FIRST else SHARDS + 1 + (index - FIRST) // 2


# ---- the steps, in order


def dry_run():
    write_inventory(FIRST)
    play("site.yml", "--check")


def install():
    write_inventory(FIRST)
    play("site.yml")
    wait_healthy()
    journal = hosts.text_of(*hosts.Host("h1").inside("journalctl", "--no-pager", "--all"))
    assert "keyway-cli create" in journal, "the journal lacks Ansible's module arguments, so searching it for secrets proves nothing"
    assert sorted(s["slot_count"] for s in status()["shards"]) == [5461, 5461, 5462], status()["shards"]
    wait_for(lambda: status().get("shards"), "the cluster to be attached")
    assert_cli_needs_no_options()
    wait_for(lambda: {"durable:auto", "shards_protected:3"} <= set(redis("INFO", "keyway").split()), "every shard to be protected")


def install_again():
    changed, text = play("site.yml")
    assert changed == 0, text


def scan_ports():
    """Every port must reject unauthenticated clients, except for SSH and the cluster bus, which has no password."""
    resp, http = ("GET k\r\n", "-NOAUTH"), ("GET /metrics HTTP/1.0\r\n\r\n", "HTTP/1.1 401")
    expected = {6379: resp, 7379: resp, 7380: ("KEYWAY OPS\r\n", "-NOAUTH"), 9379: http, 9380: http, 17380: ("x" * 999, "")}
    seen = set()
    for host in (hosts.Host("h1"), hosts.Host("h4")):
        ports = {int(line.split()[3].rpartition(":")[2]) for line in hosts.text_of(*host.inside("ss", "-Hlnt")).splitlines()}
        seen |= ports
        for port in ports & set(expected):
            request, error = expected[port]
            response = hosts.run(*hosts.on_switch("nc", "-W", 1, "-w", 10, host.address, port), input=request.encode(), capture_output=True).stdout
            assert response.startswith(error.encode()) and bool(response) == bool(error), (port, response)
    assert seen == {22, 16379, *expected}, seen


def bad_settings():
    """The server rejects the first setting. The second one is valid, but the port belongs to SSH."""
    before, args = snapshot(), ("site.yml", "--tags", "keyway_configure")
    play(*args, *extra(keyway_redis_settings={"maxmemory-polcy": "allkeys-lru"}), error="'maxmemory-polcy': Bad directive")
    assert snapshot() == before
    play(*args, *extra(keyway_redis_settings={"cluster-port": 22}), error="was restored. The service is running with it")
    assert_only_one_host_restarted(before)
    wait_healthy()


def interrupted():
    """Interrupts a run after it has changed the Redis configuration, but before Redis has loaded it."""
    play("site.yml", "-e", "redis_maxmemory=9000gb", error="too small for 'keyway_redis_maxmemory'")
    # The task that fails here has no_log, but the cause must still be visible.
    play("status.yml", "-e", "keyway_credentials_dir=/etc/hostname/x", error="Not a directory")
    host, args = hosts.Host("h6"), ["site.yml", "--limit", "h6", "-e", "redis_maxmemory=100mb"]
    hosts.run(*host.inside("systemctl", "--quiet", "mask", "redis-server"))
    play(*args, error="masked")
    hosts.run(*host.inside("systemctl", "--quiet", "unmask", "redis-server"))
    play(*args)
    node = {"host": host.address, "port": 6379, "password": SECRETS["keyway_cluster_password"]}
    assert redis("--user", "keyway", "CONFIG", "GET", "maxmemory", **node).split() == ["maxmemory", str(100 << 20)]
    wait_healthy()
    assert "healthy" in play("status.yml")[1]


def module_mappings(host):
    """Returns the names under which the host's Redis process has mapped the module."""
    maps = hosts.text_of(*host.inside("sh", "-c", "cat /proc/$(systemctl show --property MainPID --value redis-server)/maps"))
    assert maps
    return set(re.findall(r"keyway\.so.*", maps))


def add_shard():
    hosts.up(FIRST + 2)
    write_inventory(FIRST + 2)
    play("scale_out.yml")
    assert sorted(s["slot_count"] for s in status()["shards"]) == [4096] * 4, status()["shards"]
    assert redis("PING", host=hosts.Host("h7").address) == "PONG"


def wait_replaced(host):
    def replaced():
        report = status()
        return report.get("shards") and not report["operations"] and all(s["address"] != host.address + ":6379" for s in report["shards"])

    wait_for(replaced, "%s to be replaced as primary" % host.name)


def crash_host(name="h2"):
    victim = hosts.Host(name)
    victim.crash()
    wait_replaced(victim)
    wait_for(holders, "a proxy to hold the address")
    victim.boot()
    victim.wait_up()
    wait_healthy()


def holders():
    return [h.name for h in hosts.all_hosts() if h.pid() and hosts.text_of("ip", "-n", h.namespace, "address", "show", "to", ADDRESS)]


def crash_holder(as_primary):
    (name,) = holders()
    node = hosts.Host(name).address + ":6379"
    (primary,) = [s["address"] for s in status()["shards"] if node in [s["address"], *s["replicas"]]]
    if (primary == node) != as_primary:
        cli("failover", primary)
        wait_healthy()
    assert any(s["address"] == node for s in status()["shards"]) == as_primary
    crash_host(name)
    assert len(holders()) == 1 and holders() != [name], holders()


def partition_host():
    victim = hosts.Host("h3")
    victim.cable("down")
    wait_replaced(victim)
    victim.cable("up")
    wait_healthy()


def back_up():
    shutil.rmtree(BACKUP, ignore_errors=True)
    # The first change of families after a proxy's crash waits for that proxy's lease.
    assert redis("KEYWAY", "FAMILY", "SET", "cart", "cart:{*}:*", timeout_s=90) == "OK"
    assert redis("MSET", "a", 1, "b", 2, "c", 3, "cart:7:x", 4) == "OK"
    assert redis("ACL", "SETUSER", "ops", "on", ">" + OPS_PASSWORD, "~*", "+@all") == "OK"
    play("backup.yml", "-e", "backup=%s" % BACKUP)
    play("backup.yml", "-e", "backup=%s" % BACKUP, error="already contains a backup")


def restore():
    args = ["restore.yml", "-e", "backup=%s replace=yes" % BACKUP]
    one, other = sorted(BACKUP.glob("*.rdb"))[:2]
    original = one.read_bytes()
    one.write_bytes(other.read_bytes())
    play(*args, error="does not match its checksum")
    one.write_bytes(original)
    token = redis("LOCK", "ACQUIRE", "l", "OWNER", "me", "PX", 1)
    assert redis("FLUSHALL") == redis("KEYWAY", "FAMILY", "DEL", "cart") == redis("SET", "later", 1) == redis("ACL", "SETUSER", "ops", "off") == "OK"
    play(*args)
    wait_healthy()
    wait_for(lambda: redis("PING") == "PONG", "the address to be served")
    assert redis("--user", "ops", "MGET", "a", "b", "c", "cart:7:x", "later", password=OPS_PASSWORD).split() == list("1234")
    assert int(redis("LOCK", "ACQUIRE", "l", "OWNER", "me", "PX", 1)) > int(token)
    assert all(len(shard["replicas"]) == 1 for shard in status()["shards"])


def import_standalone():
    old = {"host": hosts.NETWORK + ".1", "port": 6379, "password": "source " + MARKER}
    argv = hosts.on_switch("redis-server", "--requirepass", old["password"], "--save", "", "--dir", str(hosts.STATE))
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL) as server:
        try:
            wait_for(lambda: redis("SET", "old", "value", **old) == "OK", "a single Redis")
            args = ("import.yml", "-e", "source=%(host)s:%(port)d into=5" % old, "-e", variables_file(keyway_source_password=old["password"]))
            assert "All keys and functions are equal" in play(*args)[1]
            assert redis("SET", "followed", 1, **old) == "OK"
            wait_for(lambda: redis("-n", 5, "GET", "followed") == "1", "the running import to copy a change")
            assert "To undo this, run: redis-cli" in play(*args, "-e", "switch=yes")[1].split("TASK [Show the result]")[1]
            assert redis("-n", 5, "SET", "newer", 1) == "OK"
            for variables in ("switch=yes", "switch=yes flush_target=yes"):
                play(*args, "-e", variables, error="The cutover is already done")
            assert redis("-n", 5, "GET", "newer") == "1"
            assert hosts.text_of(*hosts.Host("h4").inside("grep", "-c", "source-password", "/run/keyway-ansible/credentials.conf")) == "0\n"
            assert redis("-n", 5, "GET", "old") == "value" and redis("SET", "late", 1, **old) != "OK"
        finally:
            server.kill()


def adopt():
    cli("detach", "--yes")
    assert play("attach.yml", "-e", "nodes=%s:6379" % hosts.Host("h1").address)[0] == 1
    wait_healthy()


def rotate():
    old = {"old_meta_secret": SECRETS["keyway_meta_secret"], "old_cluster_password": SECRETS["keyway_cluster_password"]}
    SECRETS.update(keyway_meta_secret="another " + MARKER, keyway_cluster_password="it's new " + MARKER)
    SECRETS.update(keyway_requirepass="next-" + MARKER, keyway_requirepass_also=CLIENT_PASSWORD)
    write_inventory(FIRST)
    play("rotate_secrets.yml", "-e", variables_file(**old))
    assert play("rotate_secrets.yml", "-e", variables_file(**old))[0] == 0
    wait_healthy()
    first = hosts.Host("h1").address
    assert redis("PING", password=SECRETS["keyway_requirepass"]) == "PONG"
    assert "NOAUTH" in redis("KEYWAY", "OPS", host=first, port=7380, password=old["old_meta_secret"])
    for user in ("keyway", "keyway-client"):
        assert "NOAUTH" in redis("--user", user, "PING", host=first, port=6379, password=old["old_cluster_password"]), user


def issue_certificates(authority, name):
    CERTIFICATES.mkdir(exist_ok=True)
    shutil.copy(authority.cert, CERTIFICATES / "ca.crt")
    for host in hosts.all_hosts():
        certificate = authority.issue(name, "IP:%s,IP:%s" % (host.address, ADDRESS))
        shutil.copy(certificate.cert, CERTIFICATES / (host.name + ".crt"))
        shutil.copy(certificate.key, CERTIFICATES / (host.name + ".key"))


def switch_to_tls():
    authority = tls_harness.Authority()
    issue_certificates(authority, "first")
    SETTINGS.update(keyway_tls=str(CERTIFICATES))
    write_inventory(FIRST)
    play("site.yml", error="Cannot turn TLS on or off")
    play("restore.yml", "-e", "backup=%s replace=yes" % BACKUP)
    wait_healthy()
    wait_for(lambda: redis("--tls", "--cacert", authority.cert, "GET", "a") == "1", "the address to be served by TLS")
    assert redis("GET", "a") != "1"
    before = snapshot()
    issue_certificates(tls_harness.Authority("other"), "untrusted")
    play("site.yml", "--tags", "keyway_tls", error="do not trust each other")
    shutil.copy(authority.cert, CERTIFICATES / "ca.crt")
    play("site.yml", "--tags", "keyway_tls", error="The new TLS files are invalid")
    issue_certificates(authority, "second")
    play("site.yml", "--tags", "keyway_tls", "--check")
    assert snapshot() == before
    assert redis("--tls", "--cacert", authority.cert, "ACL", "SETUSER", "default", "off") == "OK"
    play("site.yml", "-e", variables_file(keyway_proxy_user="ops", keyway_proxy_password=OPS_PASSWORD))
    for name, port in (("h1", 6379), ("h1", 7380), ("h4", 7379)):
        report = hosts.text_of(*hosts.on_switch("sh", "-c", "openssl s_client -connect %s:%d </dev/null" % (hosts.Host(name).address, port)))
        assert re.search("subject=CN ?= ?second", report), (port, report)
    play("failover_drill.yml")


def drill():
    play("failover_drill.yml")


def remove_shard():
    play("scale_in.yml", "-e", "leave=h7,h8")
    write_inventory(FIRST)
    assert len(status()["shards"]) == SHARDS, status()["shards"]


def upgrade():
    newer = "keyway_packages=%s" % hosts.repackage(hosts.KEYWAY_PACKAGES.glob("*.deb"), "newer", "{}+newer")
    play("site.yml", "-e", newer, error="To change the installed version, run rolling_upgrade.yml")
    pid = hosts.Host("h5").unit_property("keyway-proxy", "MainPID")
    play("rolling_upgrade.yml", "-e", newer)
    assert hosts.Host("h5").unit_property("keyway-proxy", "MainPID") != pid
    for name, package in (("h1", "keyway-meta"), ("h6", "keyway-module"), ("h5", "keyway-proxy")):
        version = hosts.text_of(*hosts.Host(name).inside("dpkg-query", "-W", "-f", "${Version}", package))
        assert version.endswith("+newer"), version
    for host in (hosts.Host("h%d" % (n + 1)) for n in range(FIRST)):
        assert module_mappings(host) == {"keyway.so"}, host.name
    assert status()["shards"]
    wait_healthy()
    SETTINGS.update(keyway_packages=str(hosts.STATE / "newer"))


def step(name, run, slow=False):
    return pytest.param(run, id=name, marks=[pytest.mark.slow] if slow else [])


STEPS = [
    step("check_mode_on_bare_hosts", dry_run, slow=True),
    step("install", install),
    step("second_run_changes_nothing", install_again, slow=True),
    step("every_port_requires_a_password", scan_ports),
    step("bad_settings_change_nothing", under_load(bad_settings, stay_connected=True)),
    step("interrupted_run_resumes", interrupted, slow=True),
    step("add_shard_and_proxy", under_load(add_shard)),
    step("host_crash_and_reboot", under_load(crash_host, sudden=True)),
    step("metadata_host_partitioned", under_load(partition_host, sudden=True), slow=True),
    step("failover_drill", under_load(drill), slow=True),
    step("virtual_ip_holder_crashes", under_load(lambda: crash_holder(False), sudden=True, virtual_ms=3000), slow=True),
    step("virtual_ip_holder_with_primary_crashes", under_load(lambda: crash_holder(True), sudden=True, virtual_ms=3000), slow=True),
    step("remove_shard", under_load(remove_shard)),
    step("backup", under_load(back_up), slow=True),
    step("restore", restore, slow=True),
    step("import_standalone_redis", import_standalone, slow=True),
    step("attach_running_cluster", under_load(adopt), slow=True),
    step("rolling_upgrade", under_load(upgrade, stay_connected=True)),
    step("rotate_credentials", under_load(rotate, stay_connected=True), slow=True),
    step("enable_tls_and_rotate_certificates", switch_to_tls, slow=True),
]


@pytest.fixture(scope="module")
def completed_steps(request):
    """Boots the hosts. Returns a list with one entry per started step: True if the step passed."""
    short = not any(item.get_closest_marker("slow") for item in request.session.items)
    with new_hosts(FIRST, by_mitogen=("site.yml", "scale_out.yml", "rolling_upgrade.yml") if short else ()):
        SETTINGS.update(redis_maxmemory="200mb", keyway_address=ADDRESS, keyway_proxy_settings={"coalesce-reads": "no"})
        yield []


@pytest.mark.parametrize("run", STEPS)
def test_playbook(run, completed_steps):
    run_step(run, completed_steps)
