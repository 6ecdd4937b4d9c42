"""Upgrades from Keyway 0.1, whose `lock-prefix` no longer exists. See "Remove lock-prefix" in docs/operate/upgrades.md.

The tests that run that release need KEYWAY_PREVIOUS_BIN_DIR. The others use recorded/0.1.0/lock-prefix.tar.gz, which
test_record creates if it is missing.
"""

import json
import os
import shutil
import signal
import subprocess
import types
import unittest.mock
from pathlib import Path

import pytest

import docs
import harness
import restart_harness
from delay_relay import DelayRelay
from harness import Cluster, Proxy, bin_path, temp_dir, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster

PREVIOUS = harness.PREVIOUS_BIN_DIR
RECORDING = Path(__file__).with_name("recorded") / "0.1.0/lock-prefix.tar.gz"
ROLES = docs.REPO / "ansible/roles"
WAY_OUT = "See 'Remove lock-prefix' in docs/operate/upgrades.md"
SNAPSHOT_ENTRIES = 64
LONG = 600000  # ms; a lease that no test outlives

# The recorded metadata contains addresses. No other test listens on this one, so the service cannot reach its servers.
RECORDING_HOST = harness.Machine()
RECORDING_HOST.host = "127.75.87.2"

needs_ansible = pytest.mark.skipif(not shutil.which("ansible-playbook"), reason="needs Ansible")


class Deployment:
    """A shard and a metadata service, of the previous release if `is_old` is set."""

    def __init__(self, request, is_old, meta_nodes=1, replicas=0, machine=harness.LOCAL):
        self.request, self.machine = request, machine
        with unittest.mock.patch.dict(os.environ, {"KEYWAY_BIN_DIR": PREVIOUS} if is_old else {}):
            self.cluster = Cluster(1, replicas, 60000, machines=[machine] * (1 + replicas))
            request.addfinalizer(self.cluster.stop)
            self.meta = MetaCluster(meta_nodes, {"snapshot-entries": SNAPSHOT_ENTRIES}, machines=[machine] * meta_nodes)
            request.addfinalizer(self.meta.close)
        self.meta.attach(self.cluster)

    def start_proxy(self, is_old, directives=None, wait=True):
        program = os.path.join(temp_dir("installed"), "keyway-proxy")
        os.symlink(program_path("keyway-proxy", is_old), program)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1, **(directives or {})}
        proxy = Proxy(None, settings, wait=wait, machine=self.machine, program=program)
        self.request.addfinalizer(proxy.stop if wait else proxy.kill)
        return proxy

    def use_prefix(self):
        """Returns a proxy that has stored two keys on the prefix. The one that expires keeps the leader writing records."""
        proxy = self.start_proxy(True, {"lock-prefix": "lock:"})
        wait_until(lambda: run(proxy, "SET", "lock:job", "ann", "NX", "PX", LONG) == b"OK", 30, "the prefix to be known")
        assert run(proxy, "EVAL", "return redis.call('INCR', KEYS[1])", 1, "lock:count") == 1
        return proxy

    def remove_prefix(self, proxy):
        proxy.stop()
        assert self.meta.leader().keyway("DELETE", "config", "lock-prefix") == 1

    def take_snapshots(self):
        with self.meta.raw() as c:
            index = self.meta.leader().status()["applied_index"]
            for _ in range(2 * SNAPSHOT_ENTRIES):
                c.ok("KEYWAY", "DELETE", "config", "no-such-setting")
        wait_until(lambda: all(int(node.info()["snapshot_index"]) >= index for node in self.meta.running()), 30, "the snapshots")

    def cli(self, is_old, *args):
        argv = [program_path("keyway-cli", is_old), *args, "--meta", ",".join(self.meta.addresses())]
        done = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def make_leader(self, node):
        """A leader hands over when it shuts down, so this restarts the others until it is that node's turn."""
        while (leader := self.meta.leader()) is not node:
            (other,) = set(self.meta.nodes) - {leader, node}
            other.terminate()
            leader.keyway("DELETE", "config", "no-such-setting")  # `other` now lacks an entry, and cannot be elected
            leader.terminate()
            other.start()
            self.meta.leader()
            leader.start()
        self.meta.followers()


def program_path(name, is_old):
    return os.path.join(PREVIOUS, name) if is_old else bin_path(name)


def run(proxy, *command):
    with proxy.client() as c:
        return c(*command)


def restart(node, is_old, wait=True):
    node.terminate()
    node.program = program_path("keyway-meta", is_old)
    node.start(wait)


def assert_node_refuses(node):
    assert node.wait_exit(60) != 0
    assert "it uses the setting 'lock-prefix'" in node.log() and WAY_OUT in node.log()
    assert "wipe" not in node.log()


def assert_proxy_refuses(proxy):
    assert proxy.wait(30) == 1
    assert "The cluster uses 'lock-prefix'" in proxy.log() and WAY_OUT in proxy.log()


def assert_same_state(meta):
    """Compares every record with its version. The nodes of 0.1 may still have the prefix's own tables."""
    tables = ("config", "scripts", "families", "sessions", "locks", "claims", "users", "cluster", "events")

    def dump(node):
        return [node.keyway("SCAN", table, 0, "COUNT", 1000) for table in tables]

    meta.leader()("LOCK", "ACQUIRE", os.urandom(8).hex(), "OWNER", "ann", "PX", LONG)  # its token is the next version
    wait_until(lambda: all(dump(node) == dump(meta.nodes[0]) for node in meta.nodes), 30, "all nodes to have the same state")


def create_host(files):
    """Returns a directory with these files, and an environment whose `systemctl show` prints the file UNIT.PROPERTY."""
    directory = Path(temp_dir("host"))
    for name, text in {**files, "systemctl": '#!/bin/sh\ncat "DIRECTORY/$5.$4" 2>/dev/null || true\n'}.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text.replace("DIRECTORY", str(directory)))
    (directory / "systemctl").chmod(0o755)
    return directory, {**os.environ, "PATH": "%s:%s" % (directory, os.environ["PATH"])}


def check_with_ansible(addresses, config="", **variables):
    """Runs the tasks with which rolling_upgrade.yml begins. Returns whether they pass, and the output."""
    directory, env = create_host({"proxy.conf": config})
    variables.update(ansible_python_interpreter="/usr/bin/python3", keyway_meta_nodes=",".join(addresses),
                     keyway_credentials_dir=str(directory), keyway_cluster_config_dir=str(directory),
                     keyway_meta_secret=SECRET, keyway_cluster_password="unused", keyway_common_system="is not checked")
    play = {
        "hosts": "localhost",
        "gather_facts": False,
        "tasks": [{"include_role": {"name": "keyway_cluster", "tasks_from": "check_lock_prefix"}}],
    }
    (directory / "play.yml").write_text(json.dumps([play]))
    env.update(ANSIBLE_HOME=str(directory), ANSIBLE_ROLES_PATH=str(ROLES), LC_ALL="C.UTF-8")
    argv = ["ansible-playbook", "play.yml", "-e", json.dumps(variables)]
    done = subprocess.run(argv, cwd=directory, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300)
    return done.returncode == 0, done.stdout + done.stderr


# ---- with recorded data


@pytest.mark.skipif(RECORDING.exists() or not PREVIOUS, reason="the recording exists, or needs KEYWAY_PREVIOUS_BIN_DIR")
def test_record(request):
    files = Path(temp_dir("recording"))
    deployment = Deployment(request, True, replicas=1, machine=RECORDING_HOST)  # A lone node does not know its address.
    (node,) = deployment.meta.nodes

    def save(name):
        assert node.terminate() == 0
        shutil.copytree(node.data, files / name, ignore=shutil.ignore_patterns("reserve"))  # It only occupies space.
        deployment.meta.heal()

    proxy = deployment.use_prefix()
    assert node.info()["snapshot_index"] == "0"
    save("in-log")
    assert run(proxy, "SET", "plain", "value") == b"OK"
    deployment.cli(True, "backup", files / "backup")
    deployment.take_snapshots()
    save("in-snapshot")
    deployment.remove_prefix(proxy)
    save("removed-without-snapshot")
    deployment.take_snapshots()
    index = node.status()["applied_index"]
    wait_until(lambda: node.status()["applied_index"] > index + 2, 30, "records that advance the clock of the prefix")
    node.keyway("PUT", "config", "in-log", "last")
    save("removed")
    shutil.make_archive(str(RECORDING).removesuffix(".tar.gz"), "gztar", files)


@pytest.fixture(scope="module")
def recorded():
    directory = Path(temp_dir("recorded"))
    subprocess.run(["tar", "-xf", RECORDING, "-C", directory], check=True)
    return directory


def start_with_data(request, directory):
    meta = MetaCluster(1, LONG_TIMEOUTS, start=False, machines=[RECORDING_HOST])
    request.addfinalizer(meta.close)
    shutil.copytree(directory, meta.nodes[0].data)
    meta.nodes[0].start(wait=False)
    return meta


class DisguisingRelay(DelayRelay):
    """Shows the setting 'lock-prefiY' as the one that no service of this version stores."""

    def __init__(self, node):
        super().__init__(node.port, 0)
        node.keyway("PUT", "config", "lock-prefiY", "lock:")
        self.address = "%s:%d" % self.listener.getsockname()

    def receive(self, source, chunks):
        is_reply = source.getpeername()[1] == self.port
        old, new = (b"lock-prefiY", b"lock-prefix") if is_reply else (b"lock-prefix", b"lock-prefiY")
        super().receive(source, types.SimpleNamespace(put=lambda chunk: chunks.put((chunk[0], chunk[1].replace(old, new)))))


@pytest.mark.core
@pytest.mark.long
@pytest.mark.once
class TestThisVersion:
    @pytest.mark.parametrize("name", ["in-log", "in-snapshot", "removed-without-snapshot"])
    def test_metadata_node_refuses_data_with_the_prefix(self, request, recorded, name):
        assert_node_refuses(start_with_data(request, recorded / name).nodes[0])

    def test_metadata_node_loads_data_after_the_removal(self, request, recorded):
        node = start_with_data(request, recorded / "removed").leader()
        assert node.keyway("LINEAR", "GET", "config", "in-log") == b"last"
        assert node.keyway("COUNT", "recipe-keys") == 0

    def test_backup_restores_without_the_prefix(self, request, recorded):
        deployment = Deployment(request, False)
        proxy = deployment.start_proxy(False)
        wait_until(lambda: proxy.info("metadata")["meta_cross_slot_writes"] == "enabled", 60, "cross-slot writes")
        assert "2 keys on the prefix were not restored" in deployment.cli(False, "restore", recorded / "backup")
        assert run(proxy, "GET", "plain") == b"value"
        assert run(proxy, "SET", "lock:job", "bob", "NX") == b"OK"
        assert deployment.meta.leader().keyway("GET", "config", "lock-prefix") is None

    def test_metadata_backup_restores_without_the_prefix(self, recorded):
        with MetaCluster(1) as meta:
            argv = [bin_path("keyway-cli"), "meta", "restore", recorded / "backup/metadata", "--meta", meta.addresses()[0]]
            done = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True, timeout=60)
            assert done.returncode == 0 and "2 keys on the prefix were not restored" in done.stderr, done
            node = meta.nodes[0].restart()
            assert len(meta.leader().keyway("LINEAR", "SHARDS")) == 1
            assert (node.keyway("GET", "config", "lock-prefix"), node.keyway("COUNT", "recipe-keys")) == (None, 0)

    @pytest.mark.parametrize("program, setting", [("keyway-proxy", "lock-prefix"), ("keyway-meta", "lock-prefix-user-quota")])
    def test_configuration_is_rejected(self, program, setting):
        path = Path(temp_dir("config")) / "keyway.conf"
        path.write_text(setting + " 1mb\n")
        done = subprocess.run([bin_path(program), path], cwd=path.parent, capture_output=True, text=True, timeout=30)
        assert done.returncode != 0 and WAY_OUT in done.stdout + done.stderr

    def test_the_prefix_cannot_be_set_or_used(self, request):
        deployment = Deployment(request, False)
        assert WAY_OUT in str(run(deployment.start_proxy(False), "KEYWAY", "CONFIG", "SET", "lock-prefix", "lock:"))
        with deployment.meta.raw() as c:
            for command in ("PUT config lock-prefix lock: EXPECT ABSENT", "GROUP 4 PUT config lock-prefix lock:",
                            "CONFIG SET lock-prefix lock: CHECKED", "RECIPE 0 SET lock:job ann NX"):  # fmt: skip
                assert WAY_OUT in str(c("KEYWAY", *command.split())), command

    def test_proxy_refuses_a_cluster_with_the_prefix(self, request):
        deployment = Deployment(request, False)
        relay = DisguisingRelay(deployment.meta.leader())
        assert_proxy_refuses(deployment.start_proxy(False, {"meta-nodes": relay.address}, wait=False))


@needs_ansible
def test_playbook_stops_before_it_changes_anything():
    first_play = (docs.REPO / "ansible/rolling_upgrade.yml").read_text().split("\n- name: ")[1]
    assert "tasks_from: check_lock_prefix" in first_play and "any_errors_fatal: true" in first_play
    with MetaCluster(1) as meta:
        has_passed, output = check_with_ansible(meta.addresses(), "# lock-prefix lock:\n")
        assert has_passed and "changed=0" in output, output
        for has_passed, output in (
            check_with_ansible(meta.addresses(), "port 7379\nlock-prefix lock:\n"),
            check_with_ansible(meta.addresses(), keyway_meta_settings={"lock-prefix-user-quota": "1mb"}),
            check_with_ansible([DisguisingRelay(meta.leader()).address]),
        ):
            assert not has_passed and WAY_OUT in output and "'durable in-sync'" in output and "changed=0" in output, output


@pytest.mark.parametrize("files, places", [
    ({"meta.conf": "# lock-prefix-user-quota 1mb\ninclude meta.conf\n", "meta.conf.orig": "lock-prefix-user-quota 1mb\n"}, []),
    ({"proxy.conf": '\ufeff "LOCK-PREFIX" lock:\n'}, ["DIRECTORY/proxy.conf"]),
    ({"meta.conf": 'include "more/*.conf"\n', "more/a.conf": "include DIRECTORY/b\n", "b": "lock-prefix-user-quota 1mb\n"}, ["DIRECTORY/b"]),
    ({"keyway-meta.Environment": "A=1 KEYWAY_LOCK_PREFIX_USER_QUOTA=1mb\n"}, ["the systemd unit keyway-meta"]),
    ({"keyway-proxy.Environment": "KEYWAY_LOCK_PREFIX= A=1\n"}, []),
    ({"keyway-proxy.ExecStart": "{ argv[]=keyway-proxy proxy.conf --lock-prefix lock: }\n"}, ["the systemd unit keyway-proxy"]),
    ({"keyway-proxy.EnvironmentFiles": "DIRECTORY/a (ignore_errors=no)\nDIRECTORY/b (ignore_errors=yes)\n",
      "a": "# KEYWAY_LOCK_PREFIX=lock:\n", "b": 'KEYWAY_LOCK_PREFIX="lock:"\n'}, ["DIRECTORY/b"]),
])  # fmt: skip
def test_playbook_searches_every_source_of_settings(files, places):
    directory, env = create_host(files)
    output = subprocess.check_output([ROLES / "keyway_cluster/files/find_lock_prefix.py", directory], env=env, text=True)
    assert output.replace(str(directory), "DIRECTORY").splitlines() == places


# ---- with the previous release


@pytest.mark.previous_release
@pytest.mark.parametrize("snapshots_by", ["hand", pytest.param("playbook", marks=needs_ansible)])
def test_the_way_out(request, snapshots_by):
    deployment = Deployment(request, True, meta_nodes=3, replicas=1)
    meta, cluster = deployment.meta, deployment.cluster
    proxy = deployment.use_prefix()
    token = run(proxy, "LOCK", "ACQUIRE", "report", "OWNER", "ann", "PX", LONG)

    # Each refusal leaves the cluster as it was.
    follower = meta.followers()[0]
    restart(follower, False, wait=False)
    assert_node_refuses(follower)
    restart(follower, True)
    if snapshots_by == "playbook":
        has_passed, output = check_with_ansible(meta.addresses())
        assert not has_passed and WAY_OUT in output, output
    assert run(proxy, "GET", "lock:job") == b"ann"

    deployment.remove_prefix(proxy)
    proxy = deployment.start_proxy(True)
    if snapshots_by == "playbook":
        has_passed, output = check_with_ansible(meta.addresses())
        assert has_passed and "changed=1" in output, output
    else:
        deployment.take_snapshots()

    for node in (*meta.followers(), meta.leader()):
        restart(node, False)
        assert_same_state(meta)
    primary = cluster.primary_of(0)
    (replica,) = cluster.replicas_of(primary)
    for node in (replica, primary):
        node.kill(signal.SIGTERM)
        node.start()
        wait_until(lambda: harness.replicas_online(cluster.nodes) == 1, 60, "the replica to reconnect")
        meta.wait_in_sync()
        if node is replica:
            wait_until(lambda: meta.leader().keyway("FAILOVER", primary.addr), 60, "a planned failover")
    os.remove(proxy.argv[0])
    os.symlink(bin_path("keyway-proxy"), proxy.argv[0])
    restart_harness.upgrade(proxy).wait(60)

    assert run(proxy, "KEYWAY", "CONFIG", "SET", "durable", "in-sync") == b"OK"
    wait_until(lambda: run(proxy, "CONFIG", "GET", "durable")[1] == b"in-sync", 30, "the setting to apply")
    assert run(proxy, "LOCK", "CHECK", "report", "OWNER", "ann") == token
    wait_until(lambda: run(proxy, "SET", "probe", 1) == b"OK", 30, "a durable write")
    assert run(proxy, "SET", "lock:job", "bob", "NX", "PX", LONG) == b"OK"
    replica.kill()
    wait_until(lambda: primary("ROLE")[0] == b"master", 30, "a failover")
    assert run(proxy, "EVAL", "return redis.call('SET', 'lock:' .. KEYS[1], 'eve', 'NX')", 1, "job") is None


@pytest.mark.previous_release
@pytest.mark.parametrize("leader_is_old", [True, False])
def test_versions_exchange_snapshots_if_the_prefix_was_never_used(request, leader_is_old):
    deployment = Deployment(request, True, meta_nodes=3)
    meta = deployment.meta
    leader, lagging = meta.nodes[:2]
    restart(leader, leader_is_old)
    deployment.make_leader(leader)
    lagging.terminate()
    leader("LOCK", "ACQUIRE", "report", "OWNER", "ann", "PX", LONG)
    deployment.take_snapshots()  # The leader discards the entries that the other node lacks.
    restart(lagging, not leader_is_old)
    assert_same_state(meta)


@pytest.mark.previous_release
@pytest.mark.parametrize("sends", ["entries", "snapshot"])
def test_a_node_stops_when_an_old_leader_sends_the_prefix(request, sends):
    deployment = Deployment(request, True, meta_nodes=3)
    node = deployment.meta.followers()[0]
    restart(node, False)
    if sends == "snapshot":
        node.terminate()
    deployment.use_prefix()
    if sends == "snapshot":
        deployment.take_snapshots()
        node.start(wait=False)
    assert_node_refuses(node)
    restart(node, True)
    assert_same_state(deployment.meta)


@pytest.mark.previous_release
def test_a_new_leader_keeps_the_prefix_out(request, recorded):
    deployment = Deployment(request, True, meta_nodes=3)
    restart(deployment.meta.nodes[0], False)
    deployment.make_leader(deployment.meta.nodes[0])
    assert "were not restored" in deployment.cli(False, "restore", recorded / "backup")
    assert_same_state(deployment.meta)

    proxy = deployment.start_proxy(True, {"lock-prefix": "lock:"})
    assert WAY_OUT in str(run(proxy, "SET", "lock:job", "ann", "NX"))
    wait_until(lambda: "Cannot register this proxy's 'lock-prefix'" in proxy.log(), 30, "the prefix to be rejected")
    assert_same_state(deployment.meta)
