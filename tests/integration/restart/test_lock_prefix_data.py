"""Opens the data of Keyway 0.1's `lock-prefix`, which that release wrote into recorded/0.1.0/lock-prefix.tar.gz."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

import harness
from harness import Cluster, Proxy, bin_path, temp_dir, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster

pytestmark = [pytest.mark.core, pytest.mark.long, pytest.mark.once]

RECORDING = Path(__file__).with_name("recorded") / "0.1.0/lock-prefix.tar.gz"

# The recorded metadata contains addresses. No other test listens on this one, so the service cannot reach its servers.
RECORDING_HOST = harness.Machine()
RECORDING_HOST.host = "127.75.87.2"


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


def cli(meta, *args):
    argv = [bin_path("keyway-cli"), *args, "--meta", meta.addresses()[0]]
    done = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize("name", ["in-log", "in-snapshot", "removed-without-snapshot"])
def test_metadata_node_refuses_data_with_the_prefix(request, recorded, name):
    node = start_with_data(request, recorded / name).nodes[0]
    assert node.wait_exit(60) != 0
    assert "it uses the setting 'lock-prefix'" in node.log() and "Keep its data directory" in node.log()
    assert "wipe" not in node.log()


def test_metadata_node_loads_data_after_the_removal(request, recorded):
    node = start_with_data(request, recorded / "removed").leader()
    assert node.keyway("LINEAR", "GET", "config", "in-log") == b"last"
    assert node.keyway("COUNT", "recipe-keys") == 0


def test_backup_restores_without_the_prefix(request, recorded):
    cluster = Cluster(1, 0, 60000)
    request.addfinalizer(cluster.stop)
    meta = MetaCluster(1)
    request.addfinalizer(meta.close)
    meta.attach(cluster)
    proxy = Proxy(None, {"meta-nodes": meta.addresses(), "meta-secret": SECRET, "workers": 1})
    request.addfinalizer(proxy.stop)
    wait_until(lambda: proxy.info("metadata")["meta_cross_slot_writes"] == "enabled", 60, "cross-slot writes")
    assert "2 keys on the prefix were not restored" in cli(meta, "restore", recorded / "backup")
    with proxy.client() as c:
        assert c("GET", "plain") == b"value"
        assert c("SET", "lock:job", "bob", "NX") == b"OK"
    assert meta.leader().keyway("GET", "config", "lock-prefix") is None


def test_metadata_backup_restores_without_the_prefix(recorded):
    with MetaCluster(1) as meta:
        assert "2 keys on the prefix were not restored" in cli(meta, "meta", "restore", recorded / "backup/metadata")
        node = meta.nodes[0].restart()
        assert len(meta.leader().keyway("LINEAR", "SHARDS")) == 1
        assert (node.keyway("GET", "config", "lock-prefix"), node.keyway("COUNT", "recipe-keys")) == (None, 0)


def test_the_setting_cannot_be_stored_because_every_member_would_stop():
    with MetaCluster(1) as meta, meta.raw() as c:
        for command in ("PUT config lock-prefix lock:", "GROUP 4 PUT config lock-prefix lock:", "CONFIG SET lock-prefix lock: CHECKED"):
            assert "is reserved" in str(c("KEYWAY", *command.split())), command
