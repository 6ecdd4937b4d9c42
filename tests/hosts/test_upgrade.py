"""
Follows docs/operate/upgrades.md on three real systemd hosts (hosts.py) with TLS. The previous release's own playbooks install
that release's own packages. A client resends a request if its connection closes, as a hot restart does with TLS, so a request
that had already run would be counted twice. Each class gets new hosts, and its steps run in order.
"""

import contextlib
import json
import pathlib
import re
import shutil
import time

import pytest

import harness
import hosts
import previous_release
import tls_harness
from application_load import ApplicationLoad
from application_workloads import WORKLOADS
from playbooks import (ADDRESS, CLIENT_PASSWORD, SECRETS, extra, issue_certificates, new_hosts, play, playing, read_until, redis,
                       run_step, snapshot, status, sudo, wait_for, wait_healthy)  # fmt: skip
from test_three_hosts import HOSTS, assert_layout, write_inventory

pytestmark = [pytest.mark.previous_release, pytest.mark.packages, pytest.mark.slow, pytest.mark.timing, pytest.mark.release_only,
              pytest.mark.timeout(1800)]  # fmt: skip

H1, H2, H3 = HOSTS
CERTIFICATES = hosts.STATE / "upgrade-certificates"
CA = str(CERTIFICATES / "ca.crt")
OLD_SITE = str(previous_release.SOURCE / "ansible/site.yml")
OLD_PACKAGES = "/root/previous"  # on each host
OLD, NEW = "old", "new"
LEASE_MS = 3600000


def tls_redis(*args, host=H1, **options):
    return redis("--tls", "--cacert", CA, *args, host=host.address, **options)


def on_metadata_leader(*args):
    (address,) = [member["address"] for member in status()["members"] if member.get("role") == "leader"]
    leader = next(host for host in HOSTS if address.startswith(host.address + ":"))
    certificate = ("--cert", CERTIFICATES / "h1.crt", "--key", CERTIFICATES / "h1.key")
    return tls_redis(*certificate, *args, host=leader, port=7380, password=SECRETS["keyway_meta_secret"])


def root_of(host):
    return "/proc/%d/root" % host.pid()


def shards_of(host):
    return [host.number, (host.number + 1) % 3 + 1]


def node_unit(shard):
    return "redis-server@shard%d" % shard


def running_release(host, unit):
    """Compares the code that the process has loaded with that of the previous release. Its file may have been replaced."""
    name = "keyway.so" if unit.startswith("redis") else unit
    pid = host.unit_property(unit, "MainPID")
    addresses = re.search(r"(?m)^(\S+) .*/%s\b" % re.escape(name), sudo(host, "cat /proc/%s/maps" % pid))[1]
    loaded = "/proc/%s/map_files/%s" % (pid, addresses)
    is_old = sudo(host, "cmp -s %s $(find %s/files -type f -name %s) && echo same || test -r %s" % (loaded, OLD_PACKAGES, name, loaded))
    return OLD if is_old else NEW


def assert_all_run(release):
    units = [(host, unit) for host in HOSTS for unit in ("keyway-meta", "keyway-proxy", *map(node_unit, shards_of(host)))]
    assert [(host.name, unit) for host, unit in units if running_release(host, unit) != release] == []
    expected = [release == OLD] * len(HOSTS)
    wait_for(lambda: [proxy["version"] == previous_release.VERSION for proxy in status()["proxies"]] == expected, "the replaced proxies to exit")


def assert_setting(name, value):
    for host in HOSTS:
        wait_for(lambda: tls_redis("CONFIG", "GET", name, host=host).split() == [name, value], "'%s %s' on %s" % (name, value, host.name))


def doctor():
    """Returns the findings by code. There must be no problem."""
    return {finding["code"]: finding for finding in json.loads(sudo(H1, "keyway-cli doctor --json"))["findings"]}


@contextlib.contextmanager
def application(*more_workloads):
    """Each client stays with its proxy. Otherwise, all would move ahead of the upgrade, and never use two versions at once."""
    with hosts.joined_to_switch():
        began = time.monotonic()
        addresses = [(host.address, 7379) for host in HOSTS]
        load = ApplicationLoad(addresses, CLIENT_PASSWORD, (CA, None, None), resend=True, pinned=True,
                               workloads=(*WORKLOADS, *more_workloads), clients=len(HOSTS), rate=4)  # fmt: skip
        yield load
        wait_healthy()
        load.wait_for_progress()
        counts = load.finish()
        print("        %s, longest wait: %.2f s, duration: %d s" % (counts, load.longest_wait_s, time.monotonic() - began))
        assert counts["lost"] == 0


@contextlib.contextmanager
def long_held_lock():
    """The lock must keep its token, and its fenced key must keep rejecting the token of the owner before."""
    name = "export-%d" % time.time_ns()
    stale = tls_redis("LOCK", "ACQUIRE", name, "OWNER", "ann", "PX", LEASE_MS)
    assert tls_redis("LOCK", "RELEASE", name, "OWNER", "ann") == "1"
    token = tls_redis("LOCK", "ACQUIRE", name, "OWNER", "bob", "PX", LEASE_MS)
    assert tls_redis("FENCED", name, token, "INCR", name) == "1"
    yield
    for host in HOSTS:
        assert tls_redis("LOCK", "CHECK", name, "OWNER", "bob", host=host) == token
        assert tls_redis("FENCED", name, stale, "INCR", name, host=host).startswith("STALETOKEN")
    assert tls_redis("FENCED", name, token, "INCR", name) == "2"


@contextlib.contextmanager
def added_lines(host, path, *lines):
    """Appends lines to a file, which may be new, and restores it afterward."""
    file = pathlib.Path(root_of(host) + path)
    original = file.read_text() if file.exists() else ""
    file.parent.mkdir(exist_ok=True)
    file.write_text(original + "".join(line + "\n" for line in lines))
    sudo(host, "systemctl daemon-reload")
    yield
    if original:
        file.write_text(original)
    else:
        file.unlink()
    sudo(host, "systemctl daemon-reload")


# ---- The steps


def install():
    play(OLD_SITE)
    assert_layout()
    for host in HOSTS:
        shutil.copytree(previous_release.PACKAGES, root_of(host) + OLD_PACKAGES, ignore=shutil.ignore_patterns("*.tar.gz"))
        sudo(host, "cd %s && for package in *.deb; do dpkg-deb --extract $package files; done" % OLD_PACKAGES)
    assert_all_run(OLD)
    assert_setting("channels-spread", "one")


def set_guarantees():
    """test_rolling_upgrade.py checks their effect. Here, no package or playbook may drop them."""
    assert tls_redis("KEYWAY", "CONFIG", "SET", "mset-atomic", "yes") == "OK"
    assert tls_redis("ACL", "SETUSER", "billing", "on", "consistency=strict", "durable=in-sync") == "OK"
    assert tls_redis("KEYWAY", "FAMILY", "SET", "jobs", "job:*", "durable", "in-sync") == "OK"
    assert_setting("mset-atomic", "yes")
    assert_guarantees()


def assert_guarantees():
    for host in HOSTS:
        (user,) = [line for line in tls_redis("ACL", "LIST", host=host).splitlines() if line.startswith("user billing ")]
        assert {"consistency=strict", "durable=in-sync"} <= set(user.split())
        assert "in-sync" in tls_redis("KEYWAY", "FAMILY", "LIST", host=host)
    assert on_metadata_leader("KEYWAY", "GET", "config", "mset-atomic").split()[0] == "yes"


def assert_playbook_stops(message, *args):
    def state():
        script = """md5sum /usr/bin/keyway-* /usr/lib/keyway/* /var/cache/keyway/*
                    systemctl show --property=MainPID redis-server@shard1 redis-server@shard2 redis-server@shard3"""
        return snapshot(), [sudo(host, script) for host in HOSTS]

    before = state()
    changed, output = play("rolling_upgrade.yml", *args, error=message)
    assert "Nothing was upgraded" in output
    assert changed == 0 and state() == before


def removed_setting_in_inventory():
    assert_playbook_stops("is set in the inventory", *extra(keyway_meta_settings={"move-together-for": 0}))


def removed_setting_on_last_host():
    with added_lines(H3, "/etc/keyway/meta.conf", "include moves.conf"), added_lines(H3, "/etc/keyway/moves.conf", "move-together-for 0"):
        assert_playbook_stops("is set in /etc/keyway/moves.conf")


def upgrade():
    with long_held_lock(), application("arq"):
        assert "healthy" in sudo(H1, "keyway-cli status")
        sudo(H1, "keyway-cli backup /var/backups/before-upgrade")
        play("rolling_upgrade.yml")
        assert_all_run(NEW)
        play("site.yml")
    assert_layout()
    assert_guarantees()
    assert status()["metadata"]["format_level"] == 1, "the guide's rollback needs the old format level"
    wait_for(lambda: any(name.endswith(".seg") for name in sudo(H1, "ls /var/backups/keyway-log").split()), "the backup log, which site.yml has started")
    sudo(H1, "keyway-cli backup verify /var/backups/before-upgrade")


def change_users():
    assert doctor()["upgrade-not-finalized"]["level"] == "advice"
    assert tls_redis("ACL", "SETUSER", "after-upgrade", "on", "+ping") == "OK"


def roll_back():
    def downgrade(host, *packages):
        sudo(host, "apt-get install -y --allow-downgrades -o Dpkg::Options::=--force-confold " + " ".join("%s/%s_*.deb" % (OLD_PACKAGES, name) for name in packages))

    def wait_settled():
        wait_for(lambda: (report := status()).get("state") == "healthy" and not report["warnings"] and not report["operations"], "a settled cluster")

    with long_held_lock(), application("arq"):
        sudo(H1, "systemctl disable --now keyway-backup-log && keyway-cli backup unfollow")
        for host in HOSTS:
            downgrade(host, "keyway-proxy")
        for host in HOSTS:
            downgrade(host, "keyway-module")
            for shard in shards_of(host):
                address = "%s:%d" % (host.address, 6379 + shard)
                wait_settled()
                if address in [entry["address"] for entry in status()["shards"]]:
                    sudo(host, "keyway-cli failover " + address)
                sudo(host, "systemctl restart " + node_unit(shard))
                wait_for(lambda: any(node["address"] == address and node["sync"] == "in-sync" for node in status()["nodes"]), "the node to rejoin")
        for host in HOSTS:
            wait_settled()
            downgrade(host, "keyway-meta", "keyway-cli")
        wait_settled()
        assert_all_run(OLD)
    assert "after-upgrade" in tls_redis("ACL", "USERS")
    assert_guarantees()
    doctor()


def finalize():
    with long_held_lock(), application("arq"):
        play("rolling_upgrade.yml")
        assert_all_run(NEW)
        play("finalize_upgrade.yml", "-e", "end_rollback=yes")
    assert status()["metadata"]["format_level"] == 2
    assert "upgrade-not-finalized" not in doctor()
    assert_guarantees()


def upgrade_with_crash():
    """The primary of shard 3 still has the old module when it dies, and its replica on h1 already has the new one.

    The operator has chosen durable writes and strict order, so the old proxies may lose no write either.
    """
    unit = node_unit(3)

    def has_failed_over():
        return "%s:6382" % H1.address in [shard["address"] for shard in status().get("shards", [])]

    settings = {"channels-spread": "all", "durable": "in-sync", "consistency": "strict"}
    for name, value in settings.items():
        assert tls_redis("KEYWAY", "CONFIG", "SET", name, value) == "OK"
        assert_setting(name, value)
    with long_held_lock(), application() as load:
        with added_lines(H3, "/run/systemd/system/%s.service.d/stay-down.conf" % unit, "[Service]", "Restart=no"):
            with playing("rolling_upgrade.yml") as playbook:
                for _ in (H1, H2):
                    read_until(playbook, "Upgrade the Keyway module and the server")
                releases = [running_release(*process) for process in ((H3, unit), (H1, unit), (H1, "keyway-meta"), (H1, "keyway-proxy"))]
                assert releases == [OLD, NEW, NEW, OLD] and not has_failed_over()
                pid = H3.unit_property(unit, "MainPID")
                with load.crash(lambda: hosts.run(*H3.inside("kill", "-KILL", pid)), drops_messages=True):
                    wait_for(has_failed_over, "the primary to be replaced")
                load.wait_for_progress()
                output = playbook.communicate()[0]
            assert playbook.returncode != 0 and "The cluster is unhealthy" in output[output.rfind("\nfatal: ") :], output[-6000:]
        sudo(H3, "systemctl start " + unit)
        play("rolling_upgrade.yml")
        assert_all_run(NEW)
        play("site.yml")
    assert_layout()
    for name, value in settings.items():
        assert_setting(name, value)
    doctor()


@pytest.fixture(scope="class")
def completed_steps():
    harness.newer_server("arq-0.26")  # The hosts' network has no route to a package registry.
    previous_release.build()
    with new_hosts(len(HOSTS), by_mitogen=[OLD_SITE, "site.yml", "rolling_upgrade.yml"], apt_has_keyway=False):
        issue_certificates(CERTIFICATES, tls_harness.Authority(), HOSTS)
        write_inventory(keyway_address=ADDRESS, keyway_tls=str(CERTIFICATES))
        yield []


class TestUpgrade:
    @pytest.mark.parametrize("step", [install, removed_setting_in_inventory, removed_setting_on_last_host, set_guarantees, upgrade, change_users,
                                      roll_back, finalize])  # fmt: skip
    def test_step(self, step, completed_steps):
        run_step(step, completed_steps)


class TestCrashDuringUpgrade:
    @pytest.mark.parametrize("step", [install, upgrade_with_crash])
    def test_step(self, step, completed_steps):
        run_step(step, completed_steps)
