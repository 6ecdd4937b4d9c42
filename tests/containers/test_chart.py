"""The Helm chart: its templates, what a real control plane makes of them, and the running pods."""

import base64
import json
import os
import re
import subprocess
import textwrap
import threading
import time
import unittest

import pytest

import control_plane
import harness
import net
import podman
from control_plane import CHART, PODS, ControlPlane
from harness import ReplyError, wait_until
from kubelet import Kubelet

EXTERNAL = {"shards.enabled": False, "externalCluster.nodes": ["redis.example:6379"], "auth.existingSecret": "mine"}
EVERYTHING = {
    "proxy.sentinel.enabled": True,
    "proxy.tls.secretName": "certificate",
    "proxy.service.type": "LoadBalancer",
    "proxy.extraEnv": [{"name": "KEYWAY_LOGLEVEL", "value": "verbose"}],
    "proxy.podLabels": {"team": "cache"},
    "meta.antiAffinity": "required",
    "meta.storage.className": "fast",
    "shards.image.tag": "pinned",
    "shards.tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "shards.extraVolumes": [{"name": "scratch", "emptyDir": {}}],
    "shards.extraVolumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
    "setup.nodeSelector": {"pool": "jobs"},
    "imagePullSecrets": [{"name": "login"}],
}


def helm(command, values):
    argv = [control_plane.program("helm"), *command, CHART, *control_plane.settings(values)]
    return subprocess.run(argv, capture_output=True, text=True)


class TestTemplates(unittest.TestCase):
    TEST_TIMEOUT = 600  # includes the installation of Helm

    def test_lint(self):
        for values in ({}, EXTERNAL, EVERYTHING):
            done = helm(["lint", "--strict"], values)
            self.assertEqual(done.returncode, 0, done.stdout)

    def test_invalid_values_are_rejected(self):
        for values, error in (
            ({"meta.replicas": 2}, "replicas"),
            ({"proxy.replica": 3}, "replica"),
            ({"auth.metaSecret": "short"}, "metaSecret"),
            ({"shards.enabled": False}, "externalCluster.nodes"),
            ({"meta.joined": {"0": 2}}, "have the ID 2"),
        ):
            self.assertIn(error, helm(["template"], values).stderr)

    def test_directives_keep_their_values(self):
        config = {"mset-atomic": True, "durable": 0, "maxclients": 1000000, "lock-prefix": "", "family": ["a a:{*}", "b b:{*}"]}
        lines = [line.strip() for line in helm(["template"], {"proxy.config": config}).stdout.splitlines()]
        for line in ("mset-atomic yes", "durable 0", "maxclients 1000000", 'lock-prefix ""', "family a a:{*}", "family b b:{*}"):
            self.assertIn(line, lines)

    def test_programs_accept_their_configuration(self):
        output = helm(["template", "keyway"], {"proxy.sentinel.enabled": True}).stdout
        directory = harness.temp_dir("chart")
        for name, block in re.findall(r"^  (\S+\.conf): \|\n((?:    .*\n)+)", output, re.M):
            with open(os.path.join(directory, name), "w") as f:
                f.write(textwrap.dedent(block).replace("dir /data/", "dir %s/" % directory))
        env = dict(os.environ, KEYWAY_SECRET="long enough", KEYWAY_META_SECRET="long enough", KEYWAY_BIND="* -::*")
        for program, name in (("keyway-proxy", "proxy.conf"), ("keyway-meta", "keyway-meta-0.conf")):
            argv = [harness.bin_path(program), os.path.join(directory, name), "--check-config"]
            done = subprocess.run(argv, env=env, capture_output=True, text=True)
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_versions_match_the_programs(self):
        version = subprocess.check_output([harness.bin_path("keyway-proxy"), "--version"], text=True).split()[1]
        with open(os.path.join(CHART, "Chart.yaml")) as f:
            self.assertIn("appVersion: %s\n" % version, f.read())


@pytest.mark.slow
class TestApiServer(unittest.TestCase):
    TEST_TIMEOUT = 900

    @classmethod
    def setUpClass(cls):
        cls.api = ControlPlane()

    def test_pods_are_admitted(self):
        for release, values, count in (("plain", {}, 12), ("external", EXTERNAL, 6), ("everything-" + "x" * 42, EVERYTHING, 12)):
            self.assertEqual(self.api.deploy(release, values), "")
            selector = "pods?labelSelector=app.kubernetes.io/instance=" + release
            wait_until(lambda: len(self.api.get(selector)["items"]) == count, 120, "the pods of " + release)

    def test_upgrade_keeps_passwords_and_members(self):
        self.assertEqual(self.api.deploy("keyway", {}), "")
        passwords = self.api.get("secrets/keyway")["data"]
        self.assertEqual(len(set(passwords.values())), 3)
        for values in ({"shards.count": 2}, {"shards.replicas": 0}, {"meta.replicas": 1}, EXTERNAL):
            self.assertIn("would delete pods", self.api.deploy("keyway", values))
        self.assertIn("must join", self.api.deploy("keyway", {"meta.replicas": 5}))
        grown = {"meta.replicas": 5, "meta.joined": {"3": 4, "4": 5}, "shards.count": 2, "allowScaleDown": True}
        self.assertEqual(self.api.deploy("keyway", grown), "")
        self.assertEqual(self.api.helm("uninstall", "keyway").returncode, 0)
        self.assertEqual(self.api.deploy("keyway", {}), "")
        self.assertEqual(self.api.get("secrets/keyway")["data"], passwords)


@pytest.mark.slow
@pytest.mark.packages
class TestPods(unittest.TestCase):
    """The image runs as the chart specifies, and every pod has its own network namespace."""

    TEST_TIMEOUT = 1800
    KEYS = ["key:%d" % number for number in range(200)]

    @classmethod
    def setUpClass(cls):
        image = podman.image()
        for name in control_plane.PACKAGES:  # before the network becomes unreachable
            control_plane.program(name)
        try:
            network = net.Net()
        except net.NetworkUnavailable as error:
            raise unittest.SkipTest(str(error))
        harness.add_cleanup(network.leave)
        cls.api = ControlPlane()
        cls.kubelet = Kubelet(cls.api, network, image)
        # A busy host must not trigger elections or failovers.
        patient = {"election-timeout": 2000, "disk-timeout": 30000, "down-after": 5000}
        cls.values = {"shards.count": 2, "proxy.drainSeconds": 1, "proxy.config.request-timeout": 30000, "meta.config": patient}
        cls.values["proxy.sentinel.enabled"] = True
        cls.deploy({})
        cls.password = base64.b64decode(cls.api.get("secrets/keyway")["data"]["client-password"]).decode()
        with cls.client() as c:
            for key in cls.KEYS:
                c.ok("SET", key, key)

    @classmethod
    def wait(cls, condition, what):
        def step():
            time.sleep(0.3)
            cls.kubelet.sync()
            return condition()

        try:
            wait_until(step, 300, what)
        except harness.WaitTimeout as error:
            raise AssertionError("\n".join([str(error)] + ["--- %s\n%s" % (p.name, p.log()[-1500:]) for p in cls.kubelet.pods.values()]))

    @classmethod
    def is_rolled_out(cls):
        for kind in ("deployments", "statefulsets"):
            for item in cls.api.get(kind, "apis/apps/v1")["items"]:
                counts = {item["status"].get(field) for field in ("replicas", "updatedReplicas", "readyReplicas")}
                if counts != {item["spec"]["replicas"]} or item["status"].get("observedGeneration") != item["metadata"]["generation"]:
                    return False
        jobs = cls.api.get("jobs", "apis/batch/v1")["items"]
        return all(job["status"].get("succeeded") for job in jobs) and all(p.ready or p.finished for p in cls.kubelet.pods.values())

    @classmethod
    def deploy(cls, changes):
        cls.values.update(changes)
        error = cls.api.deploy("keyway", cls.values)
        assert not error, error
        cls.wait(cls.is_rolled_out, "the rollout")

    @classmethod
    def client(cls):
        proxy = next(pod for pod in cls.kubelet.running("proxy") if pod.ready)
        return harness.Client(7379, proxy.host.host, password=cls.password, timeout=60)

    def cli(self, *args):
        return podman.call("exec", self.kubelet.running("meta")[0].uid, "keyway-cli", *args)

    def check_cluster(self):
        """Waits until the cluster is healthy at the current addresses, with all data and working locks."""
        self.wait(self.is_rolled_out, "the pods")

        def is_healthy():
            done = self.cli("status", "--json")
            nodes = json.loads(done.stdout)["nodes"] if done.returncode == 0 else []
            return sorted(node["address"] for node in nodes) == sorted(p.host.host + ":6379" for p in self.kubelet.running("shards"))

        def serves():
            with self.client() as c:
                c.ok("LOCK", "ACQUIRE", "lock", "OWNER", "test", "PX", 1000)
                c.ok("SET", "user:1", "ann")
                c.ok("RENAME", "user:1", "user:4")  # in another shard
                return c.ok("MGET", *self.KEYS) == [key.encode() for key in self.KEYS]

        def sentinels_agree():
            hosts = [pod.host.host for pod in self.kubelet.running("proxy")]
            for host in hosts:
                with harness.Client(26379, host) as c:
                    master = [field.decode() for field in c.ok("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")]
                    if master[0] not in hosts or master[1] != "7379" or "2 usable" not in str(c("SENTINEL", "CKQUORUM", "mymaster")):
                        return False
            return True

        self.wait(is_healthy, "a healthy cluster")
        self.wait(serves, "the data")
        self.wait(sentinels_agree, "the Sentinel ports to report the current proxies")

    def replace(self, pods, reuse_addresses=False):
        """Kills the pods, and waits for their successors."""
        self.kubelet.kill(*pods)
        if reuse_addresses:
            self.kubelet.free_hosts = [pod.host for pod in pods[1:] + pods[:1]]
        self.kubelet.sync()
        count = len(self.kubelet.pods) + len(pods)
        self.wait(lambda: len(self.kubelet.pods) == count, "new pods")
        self.check_cluster()

    def test_all_pods_return_at_new_addresses(self):
        self.replace([pod for pod in self.kubelet.pods.values() if not pod.finished])

    def test_redis_pods_exchange_addresses_behind_running_proxies(self):
        self.replace(self.kubelet.running("shards"), reuse_addresses=True)

    def test_metadata_pods_exchange_addresses_behind_running_proxies(self):
        self.replace(self.kubelet.running("meta"), reuse_addresses=True)

    def test_rolling_update_of_redis_and_metadata_pods_causes_no_errors(self):
        replies, stop = [], threading.Event()

        def write(c):
            while not stop.wait(0.02):
                replies.append((c("INCR", "user:3"), c("INCR", "user:2"), c("INCR", "key")))

        self.check_cluster()
        before = {pod.uid for component in ("meta", "shards") for pod in self.kubelet.running(component)}
        with self.client() as c:
            writer = threading.Thread(target=write, args=(c,))
            writer.start()
            try:
                self.deploy({"shards.config.maxmemory": "900mb", "meta.config.maxclients": 5000})
            finally:
                stop.set()
                writer.join()
        self.assertFalse(before & set(self.kubelet.pods))
        self.assertEqual([reply for three in replies for reply in three if isinstance(reply, ReplyError)], [])
        self.assertEqual(replies[-1], (len(replies),) * 3)
        self.check_cluster()

    def test_evicted_proxy_drains_and_the_other_is_protected(self):
        def evict(pod):
            self.api.request("POST", "%s/%s/eviction" % (PODS, pod.name), {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}})
            return True

        self.check_cluster()
        first, second = self.kubelet.running("proxy")
        self.wait(lambda: evict(first), "the eviction")
        with self.assertRaisesRegex(OSError, "429"):
            evict(second)
        self.wait(lambda: first.uid not in self.kubelet.pods, "the proxy to exit")
        self.assertEqual(first.process.returncode, 0)
        self.assertIn("Reporting not ready for 1.0s", first.log())
        self.check_cluster()

    def test_shard_is_added_and_removed(self):
        """Follows docs/deploy/kubernetes.md."""
        self.deploy({"shards.count": 3})
        self.check_cluster()
        self.assertEqual(len(json.loads(self.cli("shard", "list", "--json").stdout)), 3)
        done = self.cli("shard", "remove", "keyway-shard-3-0.keyway-shards.cache.svc.cluster.local:6379", "--yes")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.deploy({"shards.count": 2, "allowScaleDown": True})
        self.check_cluster()

    def test_redis_pod_that_lost_its_volume_is_replaced(self):
        """Follows docs/deploy/kubernetes.md."""
        self.check_cluster()
        primary = next(node for node in json.loads(self.cli("status", "--json").stdout)["nodes"] if node["role"] == "primary")
        lost = next(pod for pod in self.kubelet.running("shards") if pod.host.host + ":6379" == primary["address"])
        self.kubelet.kill(lost)
        self.kubelet.wipe(lost)
        self.kubelet.free_hosts = [lost.host]  # the empty node must not pass for the primary
        self.wait(lambda: any(pod.name == lost.name and pod.ready for pod in self.kubelet.running("shards") if pod is not lost), "the new pod")
        self.wait(lambda: self.cli("node", "remove", primary["id"], "--yes").returncode == 0, "the failed node to be removed")
        self.deploy({})
        self.check_cluster()

    def test_metadata_pod_that_lost_its_volume_is_replaced(self):
        """Follows docs/deploy/kubernetes.md."""
        lost = self.kubelet.running("meta")[2]
        self.assertEqual(self.cli("meta", "remove", "3").returncode, 0)
        self.kubelet.kill(lost)
        self.kubelet.wipe(lost)
        self.values["meta.joined"] = {"2": 4}
        self.assertEqual(self.api.deploy("keyway", self.values), "")
        self.wait(lambda: self.cli("meta", "add", "4", "keyway-meta-2.keyway-meta.cache.svc.cluster.local:7380").returncode == 0, "the new node")
        self.check_cluster()
