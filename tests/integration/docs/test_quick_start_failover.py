"""Runs the failover steps of the quick start against a local cluster."""

import glob
import json
import os
import shlex
import subprocess

import docs
import harness
import processes
from harness import Client, bin_path, free_port, temp_dir, wait_until

PAGE = "getting-started/quick-start.md"


def test_reads_continue_when_the_primary_is_killed():
    directory, port = os.path.join(temp_dir("quick-start"), "cluster"), free_port()
    cli = bin_path("keyway-cli")

    def run(*args):
        return subprocess.run([cli, *args, "--dir", directory], capture_output=True, text=True, check=False)

    def first_shard():
        shards = json.loads(run("status", "--json").stdout)["shards"]
        return next(shard for shard in shards if shard["slots"][0][0] == 0)

    def wait_until_healthy():
        wait_until(lambda: run("status").stdout.startswith("Cluster keyway: healthy"), what="a healthy cluster")

    try:
        started = run("local", "up", "--port", str(port), "--server", harness.redis_server())
        assert started.returncode == 0, started.stderr
        wait_until_healthy()
        old_primary = first_shard()["address"]
        with Client(int(old_primary.rsplit(":", 1)[1])) as node:
            node.ok("SET", "user:3", "bob")  # Fails with MOVED unless the key is on shard 1, as the page says.
            wait_until(lambda: node("WAIT", 1, 100) == 1, what="the replica to receive the key")

        (kill,) = [block.text for block in docs.blocks(PAGE, "sh", "Kill a primary") if block.text.startswith("kill")]
        with Client(port) as client:
            assert client("GET", "user:3") == b"bob"
            local_status = shlex.join([cli, "local", "status", "--dir", directory])
            subprocess.run(["bash", "-c", kill.replace("./dev status", local_status)], check=True)
            wait_until(lambda: client.ok("GET", "user:3") == b"bob" and first_shard()["address"] != old_primary, what="a failover")
            assert client("GET", "user:3") == b"bob"
        assert run("status").stdout.startswith("Cluster keyway: degraded")

        assert run("local", "up").returncode == 0
        wait_until(lambda: old_primary in first_shard()["replicas"], what="the old primary to rejoin as a replica")
        wait_until_healthy()
    finally:
        run("local", "down")
        processes.check_daemons(glob.glob(os.path.join(directory, "proxy.log")) + glob.glob(os.path.join(directory, "*", "meta.log")))
