#!/usr/bin/python3
"""record_stored_data.py: records the files that a release stores, in tests/integration/restart/recorded/VERSION/files.tar.gz.

Set KEYWAY_BIN_DIR to the programs of the release's commit. Use Redis 7.0, whose files every supported server can load.
tests/integration/restart/test_stored_data.py opens the recordings.
"""

import contextlib
import itertools
import json
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

import harness
import stored_data
from harness import bin_path, temp_dir, wait_until
from meta_harness import LONG_TIMEOUTS, MetaCluster
from stored_data import COUNTERS, HOST, KEYS, SNAPSHOT_ENTRIES, Deployment

BUILD = subprocess.check_output([bin_path("keyway-meta"), "--version"], text=True).split()[1]
VERSION = re.match(r"[\d.]+", BUILD)[0]
IS_0_1 = VERSION.startswith("0.1.")
LEASE_MS = 3600000


def save_metadata(node, directory):
    """Saves the data directory, and the state as this release reads it."""
    state = stored_data.read_state(node)
    assert node.terminate() == 0
    shutil.copytree(node.data, directory, ignore=shutil.ignore_patterns("reserve"))  # It only occupies space.
    directory.with_suffix(".json").write_text(json.dumps(state, indent=1))


def take_snapshot(node):
    index = node.status()["applied_index"]
    while int(node.info()["snapshot_index"]) < index:
        node.keyway("DELETE", "config", "no-such-setting")


def use_features(deployment):
    node = deployment.meta.leader()
    deployment("KEYWAY", "FAMILY", "SET", "cart", "cart:{*}:*")
    deployment("ACL", "SETUSER", "ops", "on", ">password", "~*", "+@all")
    deployment("ACL", "SETUSER", "reader", "on", ">password", "~cart:*", "+@read", "max-connections=5", "(+set ~own:*)")
    deployment("SCRIPT", "LOAD", "return 'stored'")
    deployment("FLUSHDB", db=3)  # Since 0.2, its event is wrapped in another.
    for db, key in KEYS:
        deployment("SET", key, key, db=db)
    node.keyway("NODECONFIG", "SET", "maxmemory-samples", 7)
    node.keyway("PUT", "config", "channels-spread", "yes")
    node.keyway("PUT", "config", "move-together-for", 300)
    for value in ["1"] + ([] if IS_0_1 else ["in-sync"]):
        deployment("CONFIG", "SET", "durable", value)
        wait_until(lambda value=value: node.keyway("GET", "families", "durable-" + value), 60, "the promise")
    deployment("CONFIG", "SET", "durable", 0)
    session = deployment("SESSION", "OPEN", "PX", LEASE_MS)
    deployment("LOCK", "ACQUIRE", "in-session", "OWNER", "ann", "SESSION", session)


def record_metadata(files, on_exit):
    deployment = Deployment(on_exit, HOST, replicas=1)  # A primary without a replica has no lease.
    node = deployment.meta.leader()
    use_features(deployment)
    deployment.cli("backup", files / "backup")
    deployment.cli("meta", "backup", files / "meta.backup")
    shutil.copy(wait_until(lambda: next(Path(deployment.cluster.nodes[0].dir).glob("*.lease"), None), 60, "the lease file"), files / "lease")
    move = ("RESHARD", "SLOTS", 0, "FROM", deployment.cluster.nodes[0].id, "TO", deployment.cluster.nodes[1].id)
    wait_until(lambda: node.keyway(*move), 60, "the migration to start")
    wait_until(lambda: not node.keyway("OPS"), 60, "the migration to end")
    take_snapshot(node)

    # The rest is only in the log.
    snapshot_index = node.info()["snapshot_index"]
    node.keyway("RESTORE", (files / "meta.backup").read_bytes(), "MERGE")
    deployment.cli("failover", deployment.cluster.nodes[0].addr)
    deployment.meta.wait_in_sync()
    deployment("ACL", "SETUSER", "late", "on", ">password", "+ping")
    token = deployment("LOCK", "ACQUIRE", "job", "OWNER", "bob", "PX", LEASE_MS)
    (files / "token").write_text(str(token))
    node.keyway("GROUP", 4, "PUT", "config", "in-log", "last", 4, "PUT", "config", "deleted", "soon")
    node.keyway("DELETE", "config", "deleted")
    wait_until(lambda: not node.keyway("OPS"), 60, "the failover to end")
    assert node.info()["snapshot_index"] == snapshot_index, "raise SNAPSHOT_ENTRIES (%d)" % SNAPSHOT_ENTRIES
    save_metadata(node, files / "metadata")


def record_restored_metadata(files, on_exit):
    """Only an empty service accepts the record RESTORE."""
    meta = MetaCluster(1, LONG_TIMEOUTS, machines=[HOST])
    on_exit(meta.close)
    node = meta.leader()
    node.keyway("RESTORE", (files / "meta.backup").read_bytes())
    wait_until(lambda: node.keyway("DETACH"), 60, "the cluster to be detached")
    save_metadata(node, files / "restored")


def record_lock_prefix(files, on_exit):
    """Saves the directory at each step of the prefix's removal."""
    deployment = Deployment(on_exit, HOST, replicas=1, spread=False)
    (node,) = deployment.meta.nodes

    def save(name):
        save_metadata(node, files / "lock-prefix" / name)
        deployment.meta.heal()

    deployment.proxy.stop()
    deployment.start_proxy({"lock-prefix": "lock:"})
    wait_until(lambda: deployment("SET", "lock:job", "ann", "NX", "PX", LEASE_MS), 30, "the prefix to be known")
    deployment("EVAL", "return redis.call('INCR', KEYS[1])", 1, "lock:count")
    assert node.info()["snapshot_index"] == "0"
    save("in-log")
    deployment("SET", "plain", "value")
    deployment.cli("backup", files / "lock-prefix/backup")
    take_snapshot(node)
    save("in-snapshot")
    deployment.proxy.stop()
    node.keyway("DELETE", "config", "lock-prefix")
    save("removed-without-snapshot")
    take_snapshot(node)
    index = node.status()["applied_index"]
    wait_until(lambda: node.status()["applied_index"] > index + 2, 30, "records that advance the clock of the prefix")
    save("removed")


def record_transaction(files, on_exit):
    """Kills the proxy until it leaves a transaction that has committed, but has not reached both shards."""
    deployment = Deployment(on_exit, HOST, spread=False)
    nodes = deployment.cluster.nodes
    increment = [("MULTI",), *(("INCR", key) for key in COUNTERS), ("EXEC",)]
    for attempt in itertools.count():
        with deployment.proxy.client() as c:
            count = c.pipeline(increment)[-1][0]
            c.send(b"".join(harness.encode(*command) for command in increment))
            time.sleep(attempt % 20 / 10000)
            deployment.proxy.kill()
        for number, node in enumerate(nodes):
            node("SAVE")
            shutil.copy(Path(node.dir) / "dump.rdb", files / ("shard-%d.rdb" % number))
        with nodes[0].client() as home, nodes[1].client() as other:
            is_half_done = home("GET", COUNTERS[0]) == b"%d" % (count + 1) and "LOCKED" in str(other("GET", COUNTERS[1]))
        if is_half_done:
            (files / "count").write_text(str(count + 1))
            return
        deployment.start_proxy()


def record_local_state(files):
    directory = Path(temp_dir("local")) / "cluster"
    local = [bin_path("keyway-cli"), "local"]
    try:
        subprocess.run([*local, "up", "--port", "0", "--shards", "1", "--replicas", "1", "--meta", "1", "--dir", directory], check=True)
    finally:
        subprocess.run([*local, "down", "--dir", directory], check=True)
    (files / "local").mkdir()
    shutil.copy(directory / "local.state", files / "local")


def main():
    files = Path(temp_dir("recording"))
    (files / "build").write_text(BUILD + "\n")
    for step in [record_metadata, record_restored_metadata, record_transaction] + ([record_lock_prefix] if IS_0_1 else []):
        with contextlib.ExitStack() as stack:
            step(files, stack.callback)
    record_local_state(files)
    print(shutil.make_archive(str(stored_data.RECORDED / VERSION / "files"), "gztar", files))


if __name__ == "__main__":
    main()
