"""Checks the table of known server faults in docs/reference/servers.md on every tested release, without Keyway.

Each probe returns true if the server has the fault. If a release has fixed one, update the table.
"""

import glob
import os
import re
import signal
import subprocess
import time

import pytest

import docs
import harness
from harness import ReplyError, Server, wait_until
from releases import RELEASES

pytestmark = [pytest.mark.releases, pytest.mark.release_only]

AOF = {"appendonly": "yes"}
TTL_MS = 1000


def restart_cleanly(server):
    server.kill(signal.SIGTERM)
    server.start()


def follow(replica, primary):
    replica("REPLICAOF", harness.HOST, primary.port)
    wait_until(lambda: replica.info("replication")["master_link_status"] == "up", what="the replica to synchronize")


def add_expiring_field(c):
    """Returns a function that waits for the field's deadline, or None if the server cannot expire fields."""
    c.ok("HSET", "hash", "field", 1, "other", 2)
    if isinstance(c("HPEXPIRE", "hash", TTL_MS, "FIELDS", 1, "field"), ReplyError):
        return None
    deadline_ms = c.ok("HPEXPIRETIME", "hash", "FIELDS", 1, "field")[0]
    return lambda: wait_until(lambda: time.time() * 1000 > deadline_ms + 1, what="the deadline")


def skips_transactions(program):
    directory = harness.temp_dir("server")
    users = os.path.join(directory, "users.conf")
    with open(users, "w") as file:
        file.write("user app on >secret ~* &* +@all\nuser default off\n")
    server = Server(program, directory, {**AOF, "include": users}, password="secret", user="app")
    server.expect_critical("NOPERM")
    with server, server.client() as c:
        assert c.pipeline([("MULTI",), ("SET", "a", 1), ("SET", "b", 1), ("EXEC",)])[-1] == [b"OK", b"OK"]
        restart_cleanly(server)
        return server("DBSIZE") != 2


def expires_fields_while_loading(program):
    with Server(program, config=AOF) as server, server.client() as c:
        if not (wait_for_deadline := add_expiring_field(c)):
            return False
        assert c("HPERSIST", "hash", "FIELDS", 1, "field") == [1]
        wait_for_deadline()
        restart_cleanly(server)
        return server("HGET", "hash", "field") is None


def ignores_late_hpersist(program):
    with Server(program) as primary, Server(program) as replica, primary.client() as c:
        follow(replica, primary)
        if not (wait_for_deadline := add_expiring_field(c)):
            return False
        replica.freeze()
        assert c("HPERSIST", "hash", "FIELDS", 1, "field") == [1]
        wait_for_deadline()
        replica.thaw()
        assert c("WAIT", 1, 0) == 1
        return replica("HGET", "hash", "field") is None


def rejects_intact_file(program):
    with Server(program, config=AOF) as server:
        server("SET", "key", 1)
        restart_cleanly(server)
        assert server("GET", "key") == b"1"
        (manifest,) = glob.glob(os.path.join(server.dir, "*", "*.manifest"))
        return subprocess.run([program.removesuffix("server") + "check-aof", manifest], capture_output=True).returncode != 0


def rejects_replayed_import(program):
    cluster = harness.Cluster(2, 0, program=program, module=False)
    try:
        source, target = cluster.nodes
        for owner, heir, last_slot in ((source, target, 1), (target, source, 0)):
            with owner.client() as c:
                if isinstance(c("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, last_slot, "NODE", heir.id), ReplyError):
                    return False
                wait_until(lambda: all(b"success" in job for job in c("CLUSTER", "GETSLOTMIGRATIONS")), what="the migration")
        restart_cleanly(target)
        return "CRITICAL" in target.log_tail(100)
    finally:
        cluster.stop()


def replicates_hsetex(program):
    with Server(program) as primary, Server(program) as replica, primary.client() as c:
        follow(replica, primary)
        c.ok("HINCRBYFLOAT", "hash", "field", 1.5)
        assert c("WAIT", 1, 0) == 1
        return replica.calls("hsetex") > 0


def runs_msetex_without_the_slot(program):
    with Server(program, config={"cluster-enabled": "yes", "cluster-port": harness.free_port()}) as server, server.client() as c:
        c("MSETEX", 1, "key", "value")
        return c("DBSIZE") > 0


def replies_twice(program):
    with Server(program) as server, server.client() as c:
        c.ok("SET", "key", "old")
        return c.pipeline([("SET", "key", "new", "GET", "IFDEQ", "short"), ("PING",)])[1] != b"PONG"


# By a phrase in the table's row.
PROBES = {
    "skips transactions": skips_transactions,
    "expires hash fields": expires_fields_while_loading,
    "ignores an `HPERSIST`": ignores_late_hpersist,
    "rejects an intact": rejects_intact_file,
    "about `syncslots`": rejects_replayed_import,
    "as `HSETEX`": replicates_hsetex,
    "replies twice": replies_twice,
    "`MSETEX` runs": runs_msetex_without_the_slot,
}


def documented_faults():
    """Maps the text of each fault to the titles of its releases, from a cell like "Redis 7.0, 7.2; Valkey 9.1"."""
    section = docs.read("reference/servers.md").partition("## Known server faults")[2].partition("\n## ")[0]
    rows = re.findall(r"(?m)^\| (.+?) \| ((?:Redis|Valkey) .+?) \|", section)
    return {fault: {f"{part.split()[0]} {series}" for part in cell.split(";") for series in re.findall(r"[\d.]+", part)} for fault, cell in rows}


@pytest.mark.parametrize("fault, affected", documented_faults().items(), ids=range(len(PROBES)))
def test_exactly_the_listed_releases_have_the_fault(fault, affected):
    (probe,) = (probe for phrase, probe in PROBES.items() if phrase in fault)
    found = {release.title for name, release in RELEASES.items() if probe(harness.newer_server(name))}
    assert found == affected, f"{fault}: found in {sorted(found)}"
