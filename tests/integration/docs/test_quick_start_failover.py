"""Runs the failover and the restore of the quick start against a local cluster."""

import json
import os
import shlex
import subprocess

import docs
from harness import Client, bin_path, wait_until
from local_cluster import LocalCluster, run_captured

PAGE = "getting-started/quick-start.md"


def test_reads_continue_when_the_primary_is_killed(request):
    cluster = LocalCluster()
    request.addfinalizer(cluster.close)

    def status(*args):
        argv = [bin_path("keyway-cli"), "status", "--dir", cluster.dir, *args]
        return run_captured(argv).stdout

    def first_shard():
        return next(shard for shard in json.loads(status("--json"))["shards"] if shard["slots"][0][0] == 0)

    def start():
        started = cluster.up()
        assert started.returncode == 0, started.stdout
        wait_until(lambda: status().startswith("Cluster keyway: healthy"), what="a healthy cluster")

    start()
    old_primary = first_shard()["address"]
    with Client(int(old_primary.rsplit(":", 1)[1])) as node:
        node.ok("SET", "user:3", "bob")  # Fails with MOVED unless the key is on shard 1, as the page says.
        wait_until(lambda: node("WAIT", 1, 100) == 1, what="the replica to receive the key")

    (kill,) = [block.text for block in docs.blocks(PAGE, "sh", "Kill a primary") if block.text.startswith("kill")]
    with cluster.client() as client:
        assert client("GET", "user:3") == b"bob"
        subprocess.run(["bash", "-c", kill.replace("./dev status", shlex.join(cluster.argv("status")))], check=True)
        assert client("GET", "user:3") == b"bob"
    wait_until(lambda: first_shard()["address"] != old_primary, what="the failover to be recorded")
    assert status().startswith("Cluster keyway: degraded")

    start()
    wait_until(lambda: old_primary in first_shard()["replicas"], what="the old primary to rejoin as a replica")


def test_the_backup_brings_the_keys_back(request, tmp_path):
    cluster = LocalCluster()
    request.addfinalizer(cluster.close)
    started = cluster.up()
    assert started.returncode == 0, started.stdout
    with cluster.client() as client:
        client.ok("SET", "user:3", "bob")

    (tmp_path / ".keyway").symlink_to(cluster.dir)
    (block,) = docs.blocks(PAGE, "sh", "Back up and restore")
    script = block.text.replace("7379", str(cluster.port)).replace("keyway-cli", os.path.abspath(bin_path("keyway-cli")))
    done = subprocess.run(["sh", "-ec", script], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0 and done.stdout.endswith("\nbob\n"), done.stdout + done.stderr
