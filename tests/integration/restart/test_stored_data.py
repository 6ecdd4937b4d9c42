"""Opens the files that the programs of each release have written. tests/tools/record_stored_data.py records them."""

import json
import os
import re
import shutil
import struct
import subprocess
from pathlib import Path

import pytest

import stored_data
from harness import Cluster, Server, bin_path, temp_dir, wait_until
from meta_harness import LEVEL_1, LONG_TIMEOUTS, MetaCluster
from stored_data import COUNTERS, HOST, KEYS, RECORDED, Deployment

pytestmark = [pytest.mark.core, pytest.mark.long, pytest.mark.once]

COMMITS = {"0.1.0": "2a19548", "0.2.0": "dd114b9"}
PUT, DELETE, MAP, DETACH, RESTORE, NOP, GROUP, LEVEL, LOCK, LOCK_PREFIX, MERGE = range(1, 12)
# The leader rewrites or expires these records as soon as it runs.
VOLATILE = {"proxies": ".*", "cluster": "leader|members|failback", "events": "last"}


def extract(version):
    directory = Path(temp_dir("release"))
    subprocess.run(["tar", "-xf", RECORDED / version / "files.tar.gz", "-C", directory], check=True)
    assert (directory / "build").read_text().strip().endswith(".g" + COMMITS[version])
    return directory


@pytest.fixture(scope="module", params=COMMITS)
def release(request):
    return extract(request.param)


@pytest.fixture(scope="module")
def lock_prefix():
    return extract("0.1.0") / "lock-prefix"


def start_with_data(request, directory):
    meta = MetaCluster(1, {**LONG_TIMEOUTS, "snapshot-entries": 16}, start=False, machines=[HOST])
    request.addfinalizer(meta.close)
    shutil.copytree(directory, meta.nodes[0].data)
    meta.nodes[0].start(wait=False)
    return meta


def record_types(directory):
    """Returns the types of the records in the log entries after the newest snapshot (meta/state/entry.c)."""
    snapshot = max((int(path.name.split("-")[2]) for path in directory.glob("snapshot-*.meta")), default=0)
    types = set()
    for segment in directory.glob("0*-0*"):
        log, last = segment.read_bytes(), int(segment.name.split("-")[1])
        entries = [entry.end() for entry in re.finditer(b"KE\x01\x00", log)]
        for start in entries[::-1][: max(last - snapshot, 0)]:
            at = start + 20
            for _ in range(struct.unpack_from("<I", log, start + 4)[0]):
                types.add(log[at])
                at += 8 + struct.unpack_from("<I", log, at + 4)[0]
    return types


def assert_has_state(node, expected):
    state = stored_data.read_state(node)
    for table, records in expected["tables"].items():
        stable = {key: record for key, record in records.items() if not re.fullmatch(VOLATILE.get(table, ""), key, re.DOTALL)}
        assert {key: state["tables"][table].get(key) for key in stable} == stable, table
    assert state["events"][: len(expected["events"])] == expected["events"]
    assert state["slots"] == expected["slots"]


def check_at_both_levels(meta, directory):
    """Compares the state before the upgrade is finalized, after that, and after a restart from a new snapshot."""
    expected = json.loads(directory.with_suffix(".json").read_text())
    node = meta.leader()
    assert_has_state(node, expected)
    assert node.status()["format_level"] == 1
    assert node.keyway("META", "FINALIZE") == 2
    assert_has_state(node, expected)

    index = node.status()["applied_index"]
    wait_until(lambda: node.keyway("DELETE", "config", "none") == 0 and int(node.info()["snapshot_index"]) >= index, 60, "a snapshot")
    node.restart()
    assert_has_state(meta.leader(), expected)
    assert node.status()["format_level"] == 2
    return node


# ---- The metadata


def test_recording_has_every_record_type_and_table(release):
    assert record_types(release / "metadata") | record_types(release / "restored") == {PUT, DELETE, MAP, DETACH, RESTORE, NOP, GROUP, LOCK, MERGE}
    assert list((release / "metadata").glob("snapshot-*.meta"))
    tables = json.loads((release / "metadata.json").read_text())["tables"]
    assert [name for name, records in tables.items() if not records] == []
    assert {"channels-spread", "move-together-for"} <= set(tables["config"]) and "durable-1" in tables["families"]


def test_snapshot_and_log(request, release):
    node = check_at_both_levels(start_with_data(request, release / "metadata"), release / "metadata")
    assert node("LOCK", "CHECK", "job", "OWNER", "bob") == int((release / "token").read_text())
    users = node.keyway("GET", "users", "of-all-proxies")
    node.keyway("USERS", "CHANGE", node.keyway("VERSION", "users", "of-all-proxies"), "user new id=1 on")
    assert node.keyway("GET", "users", "of-all-proxies") == users + b"user new id=1 on\n"


def test_log_of_a_restore(request, release):
    check_at_both_levels(start_with_data(request, release / "restored"), release / "restored")


@pytest.mark.parametrize("level", [1, 2])
def test_metadata_backup(request, release, level):
    meta = MetaCluster(1, LONG_TIMEOUTS, env=LEVEL_1 if level == 1 else None, machines=[HOST])
    request.addfinalizer(meta.close)
    meta.nodes[0].env = None
    meta.nodes[0].restart()
    meta.leader()
    stored_data.cli(meta, "meta", "restore", release / "meta.backup")
    expected = json.loads((release / "restored.json").read_text())["tables"]
    tables = stored_data.read_state(meta.leader())["tables"]
    for name in ("config", "scripts", "families", "users"):
        assert {key: tables[name].get(key) for key in expected[name]} == expected[name]
    assert set(tables["locks"]) == {"in-session"}
    assert (len(meta.leader().keyway("SHARDS")), meta.leader().status()["format_level"]) == (2, level)


# ---- The other files


@pytest.mark.parametrize("level", [1, 2])
def test_backup_restores_keys_families_and_users(request, release, level):
    deployment = Deployment(request.addfinalizer, level=level)
    deployment.cli("restore", release / "backup")
    wait_until(lambda: deployment("AUTH", "ops", "password") and deployment("KEYWAY", "FAMILY", "LIST"), 60, "the restored metadata")
    for db, key in KEYS:
        assert deployment("GET", key, db=db) == key.encode()
    deployment("ACL", "SETUSER", "ops", "off")
    (reader,) = [line for line in deployment("ACL", "LIST") if line.startswith(b"user reader ")]
    assert all(rule in reader for rule in (b" ~cart:* ", b" max-connections=5 ", b" (~own:* "))
    assert deployment.meta.leader().status()["format_level"] == level


def test_transaction_that_a_crash_has_interrupted(request, release):
    cluster = Cluster(2, 0, node_timeout=60000, config={"appendonly": "no"})
    request.addfinalizer(cluster.stop)
    for number, node in enumerate(cluster.nodes):
        node.kill()
        shutil.copy(release / ("shard-%d.rdb" % number), Path(node.dir) / "dump.rdb")
        node.start()
    cluster.wait_ok()
    with cluster.nodes[1].client() as c:
        assert "LOCKED" in str(c("INCR", COUNTERS[1]))

    deployment = Deployment(request.addfinalizer, cluster=cluster, spread=False)
    count = int((release / "count").read_text())
    assert deployment("MGET", *COUNTERS) == [b"%d" % count] * 2
    assert [deployment("INCR", key) for key in COUNTERS] == [count + 1] * 2


def test_lease_file(request, release):
    node = Server(cluster=True).start()
    request.addfinalizer(node.kill)
    node_id = node("CLUSTER", "MYID").decode()
    node.kill()
    shutil.copy(release / "lease", Path(node.dir) / f"keyway-{node_id}.lease")
    node.start()
    # The lease itself does not stay on. The file names an unknown primary, so the node soon concludes that it was reset.
    wait_until(lambda: node.info("keyway")["keyway_lease_fences"] != "0", 60, "the module to read the file")
    assert "from another version" not in Path(node.log_path).read_text()


def test_state_of_a_local_cluster(release):
    directory = release / "local"
    (directory / "meta.secret").write_text(os.urandom(16).hex())
    done = subprocess.run([bin_path("keyway-cli"), "local", "status", "--json", "--dir", directory], capture_output=True, text=True, check=False)
    status = json.loads(done.stdout)
    ports = [int(port) for port in re.findall(r"(?m)^(?:proxy|meta|node) (\d+)", (directory / "local.state").read_text())]
    assert [process["port"] for process in (status["proxy"], *status["meta"], *status["nodes"])] == ports
    assert (status["state"], status["shards"], status["replicas"]) == ("not running", 1, 1)


# ---- The lock prefix of 0.1


@pytest.mark.parametrize("name", ["in-log", "in-snapshot", "removed-without-snapshot"])
def test_metadata_node_stops_at_the_lock_prefix(request, lock_prefix, name):
    node = start_with_data(request, lock_prefix / name).nodes[0]
    assert node.wait_exit(60) != 0
    assert "it uses the setting 'lock-prefix'" in node.log() and "Keep its data directory" in node.log()
    assert "wipe" not in node.log()


def test_metadata_after_the_removal_of_the_lock_prefix(request, lock_prefix):
    assert LOCK_PREFIX in record_types(lock_prefix / "removed")
    node = check_at_both_levels(start_with_data(request, lock_prefix / "removed"), lock_prefix / "removed")
    assert node.keyway("COUNT", "recipe-keys") == 0


def test_backup_restores_without_the_lock_prefix(request, lock_prefix):
    deployment = Deployment(request.addfinalizer, spread=False)
    assert "2 keys on the prefix were not restored" in stored_data.cli(deployment.meta, "restore", lock_prefix / "backup").stderr
    assert deployment("GET", "plain") == b"value"
    assert deployment("SET", "lock:job", "bob", "NX") == b"OK"
    assert deployment.meta.leader().keyway("GET", "config", "lock-prefix") is None


def test_metadata_backup_restores_without_the_lock_prefix(lock_prefix):
    with MetaCluster(1, LONG_TIMEOUTS, machines=[HOST]) as meta:
        assert "2 keys on the prefix were not restored" in stored_data.cli(meta, "meta", "restore", lock_prefix / "backup/metadata").stderr
        node = meta.nodes[0].restart()
        assert len(meta.leader().keyway("LINEAR", "SHARDS")) == 2
        assert (node.keyway("GET", "config", "lock-prefix"), node.keyway("COUNT", "recipe-keys")) == (None, 0)


def test_lock_prefix_cannot_be_stored_because_every_member_would_stop():
    with MetaCluster(1) as meta, meta.raw() as c:
        for command in ("PUT config lock-prefix lock:", "GROUP 4 PUT config lock-prefix lock:", "CONFIG SET lock-prefix lock: CHECKED"):
            assert "is reserved" in str(c("KEYWAY", *command.split())), command
