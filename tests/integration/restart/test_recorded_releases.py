"""This build keeps the names of every release in recorded/, and loads its files. See docs/reference/compatibility.md.

With KEYWAY_RECORD_RELEASE=VERSION, the tests first record this build as that release. Use Redis 7.0, whose backup every
supported server can load. Never record a published release again.
"""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import docs
import harness
from harness import Cluster, Proxy, Server, bin_path, temp_dir, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster

pytestmark = [pytest.mark.core, pytest.mark.long, pytest.mark.once]

RECORDED = Path(__file__).with_name("recorded")
NEW_RELEASE = os.environ.get("KEYWAY_RECORD_RELEASE")
RELEASES = [NEW_RELEASE] if NEW_RELEASE else sorted(path.name for path in RECORDED.iterdir())

# One key for each kind of stored name. Database 2 is spread over the shards. Each value is the name of its key.
KEYS = [(0, "plain"), (0, "cart:7:items"), (1, "plain"), (1, "{tag}:key"), (2, "plain"), (2, "{tag}:key")]
SNAPSHOT_ENTRIES = 16

# The recorded metadata contains addresses. No other test listens on this one, so the service cannot reach its servers.
RECORDING_HOST = harness.Machine()
RECORDING_HOST.host = "127.75.87.1"


class Deployment:
    """Two shards, a metadata node and a proxy."""

    def __init__(self, request, machine=harness.LOCAL, replicas=0):
        self.cluster = Cluster(2, replicas, node_timeout=60000, machines=[machine] * 2 * (1 + replicas))
        request.addfinalizer(self.cluster.stop)
        self.meta = MetaCluster(1, {**LONG_TIMEOUTS, "snapshot-entries": SNAPSHOT_ENTRIES}, machines=[machine])
        request.addfinalizer(self.meta.close)
        self.meta.attach(self.cluster)
        self.meta.leader().keyway("PUT", "config", "databases-spread", 2)
        directives = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "databases-spread": 2, "request-timeout": 60000}
        self.proxy = Proxy(self.cluster.addresses(), directives, machine=machine)
        request.addfinalizer(self.proxy.stop)
        wait_until(lambda: self.proxy.info("metadata")["meta_cross_slot_writes"] == "enabled", 60, "cross-slot writes")

    def __call__(self, *args, db=0):
        with self.proxy.client() as client:
            client.ok("SELECT", db)
            return client.ok(*args)

    def cli(self, *args, exit_codes=(0,)):
        argv = [bin_path("keyway-cli"), *args, "--meta", self.meta.addresses()[0]]
        done = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True)
        assert done.returncode in exit_codes, done.stdout + done.stderr
        return done.stdout


def documented_names():
    """Other tests compare these pages with the programs."""
    for program in ("proxy", "meta"):
        for name in re.findall(r"(?m)^### `(.+)`$", docs.read(f"reference/{program}-configuration.md")):
            yield f"{program}-setting {name}"
    for block in docs.blocks("reference/cli.md", "text"):
        if block.heading.startswith("keyway-cli "):
            yield block.heading
            own, _, shared = block.text.partition("\nShared options:")
            for option in re.findall(r"(?m)^  (?:-\w, )?(--[a-z-]+)", own) + re.findall(r"--[a-z-]+", shared):
                yield f"{block.heading} {option}"
    for name in re.findall(r"(?m)^\| `(keyway_\w+)", docs.read("reference/metrics.md")):
        yield f"metric {name}"


def ansible_variables():
    for path in docs.REPO.glob("ansible/roles/*/meta/argument_specs.yml"):
        for name in re.findall(r"(?m)^ +(keyway_\w+):", path.read_text()):
            yield f"ansible-variable {name}"


def status_fields(deployment):
    status = json.loads(deployment.cli("status", "--json", exit_codes=(0, 3, 4)))
    for name in status:
        yield f"status-field {name}"
    for table in ("shards", "nodes", "proxies"):
        for name in status[table][0]:
            yield f"status-field {table}.{name}"


def module_commands(deployment):
    """The name of one command contains the module's version. An older proxy looks for it during a rolling upgrade."""
    for name in deployment.cluster.nodes[0]("COMMAND", "LIST", "FILTERBY", "MODULE", "keyway"):
        yield f"module-command {name.decode()}"


def names(deployment):
    return {*documented_names(), *ansible_variables(), *status_fields(deployment), *module_commands(deployment)}


def record(deployment, directory):
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "names.txt").write_text("".join(name + "\n" for name in sorted(names(deployment))))

    files = Path(temp_dir("recording"))
    deployment("KEYWAY", "FAMILY", "SET", "cart", "cart:{*}:*")
    deployment("ACL", "SETUSER", "ops", "on", ">password", "~*", "+@all")
    for db, key in KEYS:
        deployment("SET", key, key, db=db)
    deployment.cli("backup", files / "backup")
    lease = wait_until(lambda: next(Path(deployment.cluster.nodes[0].dir).glob("*.lease"), None), 60, "the lease file")
    shutil.copy(lease, files / "lease")

    node = deployment.meta.leader()
    for number in range(SNAPSHOT_ENTRIES):
        node.keyway("PUT", "config", "in-snapshot", number)
    wait_until(lambda: list(Path(node.data).glob("**/snapshot-*.meta")), 60, "a snapshot")
    node.keyway("PUT", "config", "in-log", "last")
    assert node.terminate() == 0
    shutil.copytree(node.data, files / "metadata", ignore=shutil.ignore_patterns("reserve"))  # It only occupies space.
    shutil.make_archive(directory / "files", "gztar", files)


@pytest.fixture(scope="module", params=RELEASES)
def release(request):
    """Returns a temporary directory with the release's files."""
    recorded = RECORDED / request.param
    if NEW_RELEASE:
        record(Deployment(request, RECORDING_HOST, replicas=1), recorded)  # A primary without a replica has no lease.
    directory = Path(temp_dir("release"))
    subprocess.run(["tar", "-xf", recorded / "files.tar.gz", "-C", directory], check=True)
    shutil.copy(recorded / "names.txt", directory)
    return directory


@pytest.fixture(scope="module")
def deployment(request, release):
    return Deployment(request)


def test_every_name_still_exists(release, deployment):
    recorded = set((release / "names.txt").read_text().splitlines())
    wait_until(lambda: deployment.meta.leader().keyway("PROXIES"), 60, "the proxy to register")
    assert sorted(recorded - names(deployment)) == []


def test_backup_restores_keys_families_and_users(release, deployment):
    deployment.cli("restore", release / "backup")
    wait_until(lambda: deployment("AUTH", "ops", "password") and deployment("KEYWAY", "FAMILY", "LIST"), 60, "the restored metadata")
    for db, key in KEYS:
        assert deployment("GET", key, db=db) == key.encode()


def test_metadata_node_loads_snapshot_and_log(release, request):
    meta = MetaCluster(1, LONG_TIMEOUTS, start=False, machines=[RECORDING_HOST])
    request.addfinalizer(meta.close)
    shutil.copytree(release / "metadata", meta.nodes[0].data)
    node = meta.start().leader()
    assert node.keyway("LINEAR", "GET", "config", "in-log") == b"last"
    assert node.keyway("LINEAR", "GET", "config", "in-snapshot") is not None
    assert len(node.keyway("SHARDS")) == 2


def test_module_loads_lease_file(release, request):
    node = Server(cluster=True).start()
    request.addfinalizer(node.kill)
    node_id = node("CLUSTER", "MYID").decode()
    node.kill()
    shutil.copy(release / "lease", Path(node.dir) / f"keyway-{node_id}.lease")
    node.start()
    wait_until(lambda: node.info("keyway")["keyway_lease"] != "off", 60, "the module to read the file")
    assert "from another version" not in Path(node.log_path).read_text()
