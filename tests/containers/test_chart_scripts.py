"""The scripts of the Helm chart, which depend on the options and the output of the programs.

These tests need neither Helm nor Kubernetes. A pod is a directory and a loopback address, and tests/tools/names_shim.c stands
in for DNS.
"""

import contextlib
import os
import pathlib
import re
import shutil
import signal
import subprocess
import unittest

import pytest

import harness
from harness import Client, bin_path, free_port, wait_until

pytestmark = [pytest.mark.core, pytest.mark.once, pytest.mark.release_only]

DEPLOY = pathlib.Path(harness.REPO, "deploy")
META, REDIS = ["meta-0.test", "meta-1.test", "meta-2.test"], ["shard-1-0.shards.test", "shard-1-1.shards.test"]
PROXY, JOB = "proxy.test", "job.test"
ADDRESSES = {host: "127.0.1.%d" % number for number, host in enumerate([*META, *REDIS, PROXY, JOB], 2)}
PASSWORD = "long enough"
LONG_TIMEOUTS = "election-timeout 2000\ndisk-timeout 30000\ndown-after 5000"  # as in test_kubernetes.py


class Release:
    """Has the files of templates/config.yaml for each pod, with other paths and ports."""

    def __init__(self):
        self.dir = pathlib.Path(harness.temp_dir("chart"))
        self.redis_port, self.proxy_port = free_port(), free_port()
        # The Raft port is 10000 higher, and must also be in a range of free_port().
        self.meta_port = next(port for port in iter(free_port, None) if 12000 <= port < 18000 and harness.processes.hold_port(port + 10000))
        self.meta_nodes = ",".join("%s:%d" % (host, self.meta_port) for host in META)
        for host in ADDRESSES:
            self.write_files(host)

    def write_files(self, host):
        directory, address = self.dir / host, ADDRESSES[host]
        changes = {"/etc/keyway": directory, "/data": directory, "/usr/lib/keyway/keyway.so": os.path.abspath(bin_path("keyway.so"))}
        changes.update({"6379": self.redis_port, "7380": self.meta_port, "sleep 2": "sleep 0.2"})
        scripts = {"keyway-entrypoint": DEPLOY / "entrypoint.sh", **{path.name: path for path in DEPLOY.glob("helm/keyway/scripts/*.sh")}}
        files = {
            **{name: re.sub("|".join(changes), lambda found: str(changes[found[0]]), path.read_text()) for name, path in scripts.items()},
            "getent": "#!/bin/sh",
            "names": "\n".join(map(" ".join, [("localhost", address), *ADDRESSES.items()])),
            "meta.conf": f"include {directory}/identity.conf\ndir {directory}/meta\nport {self.meta_port}\nmetrics-port 0\n{LONG_TIMEOUTS}",
            "proxy.conf": f"meta-nodes {self.meta_nodes}\nport {self.proxy_port}\nmetrics-port 0\nworkers 1",
            "redis.conf": f"bind {address}\nbind-source-addr {address}\nport {self.redis_port}\ncluster-port {free_port()}",
            "release.sh": f"""
                release=test domain=test handover_seconds=300 monitored=true tls=false tls_options=
                meta_hosts='{" ".join(META)}' proxy_service={PROXY}:{self.proxy_port}
                redis_service=shards.test shards={",".join(REDIS)} redis_hosts='{" ".join(REDIS)}'
            """,
        }
        directory.mkdir()
        for name, text in files.items():
            (directory / name).write_text(text + "\n")
            (directory / name).chmod(0o700)
        (directory / "redis-server").symlink_to(shutil.which(harness.redis_server()))

    def start(self, host, *args, output=None, **variables):
        """Starts a shell in the pod. Its children are killed with it when the test class ends."""
        directory = self.dir / host
        env = dict(os.environ, POD_NAME=host.split(".")[0], POD_IP=ADDRESSES[host], KEYWAY_BIND=ADDRESSES[host], **variables)
        env.update(KEYWAY_META_SECRET=PASSWORD, KEYWAY_CLUSTER_USERNAME="keyway", KEYWAY_CLUSTER_PASSWORD=PASSWORD, KEYWAY_META=self.meta_nodes)
        env.update(LD_PRELOAD=os.path.abspath(bin_path("libnames_shim.so")), NAMES_SHIM_FILE=directory / "names")
        env["PATH"] = "%s:%s:%s" % (directory, os.path.abspath(bin_path("")), env["PATH"])
        process = subprocess.Popen(["sh", *args], cwd=directory, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output, text=True,
                                   start_new_session=True)  # fmt: skip
        harness.add_cleanup(lambda: kill(process))
        return process

    def run(self, host, *args, **variables):
        return finish(self.start(host, *args, **variables))

    def read(self, host, *args, **variables):
        return "".join(self.start(host, *args, output=subprocess.PIPE, **variables).communicate())

    def role(self, host):
        with Client(self.redis_port, ADDRESSES[host]) as c:
            c.ok("AUTH", "keyway", PASSWORD)
            return c.ok("ROLE")[0]


def finish(process):
    return process.wait(60 * harness.TIME_SCALE)


def kill(process):
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@unittest.skipUnless(shutil.which("redis-cli"), "needs redis-cli")
@pytest.mark.ci
class TestScripts(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        release = cls.release = Release()
        cls.meta = [release.start(host, "meta.sh", "run") for host in META]
        for host in REDIS:
            release.start(host, "node.sh", "run")
        release.start(PROXY, "proxy.sh")
        wait_until(lambda: release.role(REDIS[0]), 60, "the empty node")
        assert release.run(REDIS[0], "node.sh", "ready") == 1
        assert release.run(JOB, "setup.sh", KEYWAY_METRICS_PASSWORD=PASSWORD) == 0
        wait_until(lambda: not list(release.dir.glob("*/joining")), 60, "the metadata nodes to vote")

    def setUp(self):
        for host in REDIS:
            wait_until(lambda: self.release.run(host, "node.sh", "ready") == 0, 60, host + " to be ready")

    @pytest.mark.long
    def test_primary_hands_over(self):
        self.assertEqual(self.release.run(REDIS[0], "node.sh", "hand-over"), 0)
        self.assertEqual(self.release.role(REDIS[1]), b"master")
        self.assertRegex(self.release.read(JOB, "-c", "set -- none; . ./node.sh; map_versions"), r"^\d+\n\d+\n$")

    def test_pods_of_this_release_pass_the_checks_of_their_versions(self):
        for action in ("wait", "check-migrations", "check-modules", "check-downgrade"):
            self.assertEqual(self.release.run(JOB, "versions.sh", action), 0)
        older = "set -- none; . ./versions.sh; interface=1000; are_upgraded %s"
        self.assertIn("meta-0 to be upgraded", self.release.read(JOB, "-c", older % f"metadata_age {self.release.meta_port} $meta_hosts"))
        self.assertIn("shard-1-0 to be upgraded", self.release.read(JOB, "-c", older % f"module_age {self.release.redis_port} $redis_hosts"))
        self.assertIn("Remove shards.image", self.release.read(JOB, "-c", "set -- none; . ./versions.sh; interface=1000; check_modules"))

    def test_metadata_pod_is_needed_only_while_another_is_down(self):
        def is_needed():
            return self.release.run(META[0], "-c", "set -- none; . ./meta.sh; is_needed") == 0

        kill(self.meta[2])
        wait_until(is_needed, 60, "the pod to be needed")
        self.release.start(META[2], "meta.sh", "run")
        wait_until(lambda: not is_needed(), 60, "the other pod to return")

    @pytest.mark.long
    def test_guard_protects_members(self):
        for hosts, output in (
            (META + REDIS, "^$"),
            (META[:2] + REDIS, r"`keyway-cli meta remove \d+`"),
            (META + REDIS[:1], "`keyway-cli node remove " + REDIS[1]),
            (META, "`keyway-cli shard remove " + REDIS[0]),
        ):
            self.assertRegex(self.release.read(JOB, "guard.sh", EVENT="upgrade", NEXT_TLS="false", NEXT_HOSTS=" ".join(hosts)), output)

    @pytest.mark.long
    def test_backups_take_turns(self):
        """The concurrency policy of a CronJob does not apply to a Job that `kubectl create job` starts."""
        backups = self.release.dir / "backups"
        (backups / "2001-01-01T000000Z").mkdir(parents=True)
        first = self.release.start(JOB, "backup.sh", backups, "2")
        wait_until(lambda: list(backups.glob("*/*")), 60, "the first backup to start")
        self.assertEqual([self.release.run(JOB, "backup.sh", backups, "2"), finish(first)], [0, 0])
        self.assertEqual([subprocess.call([bin_path("keyway-cli"), "backup", "verify", path]) for path in backups.glob("2*")], [0, 0])
