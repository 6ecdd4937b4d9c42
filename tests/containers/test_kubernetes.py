"""The Helm chart on Kubernetes, with the image from the Containerfile. The procedures are those of docs/deploy/kubernetes.md."""

import base64
import contextlib
import datetime
import itertools
import json
import os
import re
import signal
import ssl
import subprocess
import threading
import time
import unittest
import urllib.request

import pytest

import harness
import kube
import podman
import tls_harness
from harness import Client, ConnectionClosed, ReplyError
from kube import get, kubectl

pytestmark = [pytest.mark.slow, pytest.mark.packages]

KEYS = ["key:%d" % number for number in range(200)]
TRANSFER = "redis.call('DECR', KEYS[1]); return redis.call('INCR', KEYS[2])"
# Small enough for two cores, and patient enough that a busy host triggers neither elections nor failovers.
VALUES = {
    "shards.antiAffinity": "preferred",  # the test cluster has one node
    **{component + ".resources.requests": {"cpu": "10m", "memory": "16Mi"} for component in ("proxy", "meta", "shards", "backup", "setup")},
    "shards.count": 2,
    "proxy.drainSeconds": 3,
    "proxy.config.request-timeout": 30000,
    "meta.config": {"election-timeout": 2000, "disk-timeout": 30000, "down-after": 5000},
}


def setUpModule():
    image = podman.image()
    kube.program("helm")  # the node's network has no route to conda-forge
    if kube.up():
        unittest.addModuleCleanup(kube.down)
    unittest.addModuleCleanup(kube.enter_network())
    kube.load_image(image)
    VALUES["image.repository"], VALUES["image.tag"] = image.split(":")


def tearDownModule():
    unittest.case.doModuleCleanups()  # pytest does not run them


def wait(condition, what, timeout=300):
    return harness.wait_until(lambda: condition() or time.sleep(0.5), timeout, what)


def is_ready(pod):
    return any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))


def name_of(item):
    return item["metadata"]["name"]


def sibling_of(name):
    return name[:-1] + {"0": "1", "1": "0"}[name[-1]]


def address_of(pod):
    return pod["status"].get("podIP")


def evict(name):
    """Returns the error, or "" if the pod is terminating."""
    body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    path = "/api/v1/namespaces/%s/pods/%s/eviction" % (kube.NAMESPACE, name)
    return kube.call("kubectl", "create", "--raw", path, "--filename=-", stdin=json.dumps(body)).stderr


def tls_secret(name, certificate):
    files = {"tls.crt": certificate.cert, "tls.key": certificate.key, "ca.crt": certificate.ca.cert}
    data = {key: harness.processes.read_logs([path]) for key, path in files.items()}
    kube.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})


class Release:
    """An installation of the chart, which is removed with its volumes when the test class ends."""

    def __init__(self, name, values, tls=None, chart=kube.CHART):
        self.name, self.values, self.tls, self.chart = name, dict(VALUES), tls, chart
        self.selector = "--selector=app.kubernetes.io/instance=" + name
        harness.add_cleanup(self.remove)
        self.upgrade(values)

    def remove(self):
        if not harness.processes.keep_files():
            kube.call("helm", "uninstall", self.name)
            kubectl("delete", "pods", self.selector, "--grace-period=0", "--force")
            kubectl("delete", "pvc,secrets,jobs", self.selector)

    def helm(self, *args):
        """Returns what Helm and the failed hooks printed, or "" on success."""
        done = kube.call("helm", *args)
        assert done.returncode != 0 or "unknown field" not in done.stderr, done.stderr
        return done.stdout + done.stderr if done.returncode else ""

    def try_upgrade(self, changes, *options):
        return self.helm("upgrade", "--install", self.name, self.chart, *kube.settings({**self.values, **changes}), *options)

    def upgrade(self, changes):
        error = self.try_upgrade(changes, "--wait", "--wait-for-jobs", "--timeout=10m")
        assert not error, error + self.logs()
        self.values.update(changes)
        self.password = self.secret()["requirepass"]

    def revision(self):
        return json.loads(kube.call("helm", "status", self.name, "--output=json").stdout)["version"]

    def rollback(self, revision, *options):
        """Follows the advice that a rejection prints."""
        error = self.helm("rollback", self.name, str(revision), *options)
        for command in re.findall(r"To discard it, run `kubectl (.*)`", error):
            kubectl(*command.split())
        return error

    def secret(self, name=None):
        return {key: base64.b64decode(value).decode() for key, value in get("secret", name or self.name)["data"].items()}

    def pods(self, component):
        return get("pods", "%s,app.kubernetes.io/component=%s" % (self.selector, component))

    def logs(self):
        return kubectl("get", "pods", "--output=wide") + kube.call("kubectl", "logs", self.selector, "--prefix", "--tail=15", "--ignore-errors").stdout

    def cli(self, *args, pod="meta-0"):
        return kube.call("kubectl", "exec", "%s-%s" % (self.name, pod), "--", "keyway-cli", *args)

    def status(self):
        return json.loads(self.cli("status", "--json").stdout or "{}")

    def client(self, **options):
        self.service = getattr(self, "service", None) or get("service", self.name + "-proxy")["spec"]["clusterIP"]
        return Client(7379, self.service, timeout=60, tls=self.tls, **{"password": self.password, **options})

    def fill(self):
        with self.client() as c:
            c.ok("MSET", *(word for key in KEYS for word in (key, key)))

    def check(self):
        """Waits until every pod is a ready member at its current address, and the data and the locks are available."""

        def is_complete():
            pods = {component: self.pods(component) for component in ("proxy", "meta", "shards")}
            status = all(is_ready(pod) and "deletionTimestamp" not in pod["metadata"] for pod in sum(pods.values(), [])) and self.status()
            return (
                status
                and status["state"] == "healthy"
                and len(pods["shards"]) == self.values["shards.count"] * (self.values.get("shards.replicas", 1) + 1)
                and sorted(node["address"] for node in status["nodes"]) == sorted(address_of(pod) + ":6379" for pod in pods["shards"])
                and all(node["sync"] == "in-sync" for node in status["nodes"] if node["role"] == "replica")
                and [member["voter"] and member["answers"] for member in status["members"]] == [True] * self.values.get("meta.replicas", 3)
            )

        def serves():
            with self.client() as c:
                c.ok("LOCK", "ACQUIRE", "lock", "OWNER", "test", "PX", 1000)
                c.ok("SET", "user:1", "ann")
                c.ok("RENAME", "user:1", "user:4")  # in another shard
                return c.ok("MGET", *KEYS) == [key.encode() for key in KEYS]

        try:
            wait(is_complete, "a complete cluster")
            wait(serves, "the data")
        except harness.WaitTimeout as error:
            raise AssertionError("%s\n%s%s" % (error, self.cli("status").stdout, self.logs()))

    @contextlib.contextmanager
    def under_load(self):
        """Runs the block under writes, cross-shard scripts and locks. None may fail or be lost, and every login must succeed."""
        prefix, stop = "load%d:" % time.monotonic_ns(), threading.Event()
        accounts = [prefix + "account%d" % number for number in range(5)]
        written, numbers = [], itertools.count()

        def write():
            while not stop.is_set():
                # Only a draining proxy closes connections. Reconnecting often tests the logins.
                with self.client() as c, contextlib.suppress(ConnectionClosed, ConnectionError):
                    for number in itertools.islice(numbers, 20):
                        c.ok("SET", prefix + str(number), 1)
                        written.append(prefix + str(number))
                        c.ok("EVAL", TRANSFER, 2, accounts[number % 5], accounts[(number + 2) % 5])
                        c.ok("LOCK", "ACQUIRE", prefix + "lock", "OWNER", "test", "PX", 1000)
                        stop.wait(0.05)

        self.client().close()
        writer = harness.Worker(write)
        try:
            yield
        finally:
            stop.set()
            writer.finish()
        with self.client() as c:
            assert c.ok("DEL", *written) == len(written) > 20
            assert sum(int(balance) for balance in c.ok("MGET", *accounts)) == 0
        self.check()

    def check_restore_from(self, log):
        """Deletes the data, and restores it from the backup log."""
        in_pod = ("exec", "deployment/%s-log" % self.name, "--", "keyway-cli")

        def last_point():
            return max(re.findall(r"\d{4}-\d\d-\d\dT[\d:.]+Z", kube.call("kubectl", *in_pod, "backup", "list", log).stdout), default="")

        self.fill()
        now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        wait(lambda: last_point() > now, "a restore point in " + log)
        moment = last_point()
        with self.client() as c:
            assert c.ok("DEL", *KEYS) == len(KEYS)
        kubectl(*in_pod, "restore", log, "--until", moment, "--match", "key:*")
        self.check()

    def primary_pod(self):
        primary = next(node["address"] for node in self.status()["nodes"] if node["role"] == "primary")
        return next(pod for pod in self.pods("shards") if address_of(pod) + ":6379" == primary)

    def lose_volume(self, pod):
        """Ends the pod as the loss of its host would, without its preStop hook."""
        kubectl("delete", "pvc", "data-" + name_of(pod), "--wait=false")
        kube.crash(pod, signal.SIGSTOP)  # the kubelet would restart a killed container with its old volume
        kubectl("delete", "pod", name_of(pod), "--grace-period=0", "--force")
        kube.crash(pod)


class ReleaseTest(unittest.TestCase):
    TEST_TIMEOUT = 1800
    VALUES = {}

    @classmethod
    def setUpClass(cls):
        cls.release = Release("keyway", cls.VALUES)
        cls.release.fill()

    def setUp(self):
        self.release.check()


class TestFailures(ReleaseTest):
    VALUES = {"proxy.sentinel.enabled": True}

    def test_all_pods_crash_and_return_at_new_addresses(self):
        pods = [pod for component in ("proxy", "meta", "shards") for pod in self.release.pods(component)]
        for pod in pods:
            kube.crash(pod)
        wait(lambda: not set(map(address_of, pods)) & set(map(address_of, get("pods", self.release.selector))), "new addresses")
        self.release.check()
        proxies = list(map(address_of, self.release.pods("proxy")))

        def reports_current_proxies(host):
            with Client(26379, host) as c:
                master = c.ok("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
                return master[0].decode() in proxies and b"2 usable" in c.ok("SENTINEL", "CKQUORUM", "mymaster")

        wait(lambda: all(map(reports_current_proxies, proxies)), "the Sentinel ports")

    def test_returning_follower_causes_no_election(self):
        before = self.release.status()
        follower = next(member for member in before["members"] if member["role"] == "follower")
        with self.release.under_load():
            kubectl("delete", "pod", follower["address"].split(".")[0])
            self.release.check()
        self.assertEqual({member["term"] for member in self.release.status()["members"]}, {before["metadata"]["term"]})

    def test_deleted_pods_wait_for_their_successors(self):
        """The budget does not apply to these deletions, or to an update."""
        primary = name_of(self.release.primary_pod())
        with self.release.under_load():
            kubectl("delete", "pod", sibling_of(primary), "keyway-meta-0")
            kubectl("delete", "pod", primary, "keyway-meta-1")

    def test_budget_protects_the_last_proxy(self):
        first, second = map(name_of, self.release.pods("proxy"))
        with self.release.under_load():
            self.assertEqual(evict(first), "")
            self.assertIn("disruption budget", evict(second))
            kubectl("wait", "--for=delete", "--timeout=2m", "pod/" + first)

    def test_empty_redis_pod_is_not_ready_until_it_has_rejoined(self):
        lost = self.release.primary_pod()
        # The pause keeps the shard without a primary, so the new pod cannot rejoin.
        self.assertEqual(self.release.cli("failover", "pause").returncode, 0)
        self.release.lose_volume(lost)
        wait(lambda: "has lost its volume" in kube.call("kubectl", "logs", name_of(lost)).stdout, "the new pod")
        probe = kube.call("kubectl", "exec", name_of(lost), "--", "sh", "/etc/keyway/node.sh", "ready")
        self.assertEqual(probe.returncode, 1)
        self.assertIn("disruption budget", evict(sibling_of(name_of(lost))))

        self.assertEqual(self.release.cli("failover", "resume").returncode, 0)
        wait(lambda: is_ready(get("pod", name_of(lost))), "the pod to rejoin")
        nodes = self.release.status()["nodes"]
        self.assertIn((address_of(get("pod", name_of(lost))) + ":6379", "in-sync"), [(node["address"], node["sync"]) for node in nodes])
        self.release.check()

    def test_empty_metadata_pod_rejoins(self):
        """The first pod is the only one that could create a second service."""
        before = {member["id"] for member in self.release.status()["members"]}
        with self.release.under_load():
            self.release.lose_volume(get("pod", "keyway-meta-0"))
            self.release.check()
        self.assertEqual(len(before & {member["id"] for member in self.release.status()["members"]}), 2)

    def test_network_policy_admits_only_the_release_to_the_nodes(self):
        """The bridge network does not enforce policies, so this evaluates them with the API server's label selectors."""

        def selected(selector):
            return set(map(name_of, get("pods", "--selector=" + ",".join(map("=".join, selector["matchLabels"].items())))))

        everyone, open_ports = set(map(name_of, get("pods", self.release.selector))), set()
        for policy in get("networkpolicies", self.release.selector):
            for rule in policy["spec"]["ingress"]:
                targets = selected(policy["spec"]["podSelector"])
                if "from" in rule:
                    self.assertEqual([targets, *(selected(peer["podSelector"]) for peer in rule["from"])], [everyone] * 2)
                    continue
                for container in (get("pod", name)["spec"]["containers"][0] for name in targets):
                    ports = [port for port in container.get("ports", []) if {"port": port["name"], "protocol": "TCP"} in rule["ports"]]
                    open_ports |= {(container["name"], port["containerPort"]) for port in ports}
        self.assertEqual(open_ports, {("proxy", 7379), ("proxy", 26379), ("proxy", 9379), ("meta", 9380)})


class TestScaling(ReleaseTest):
    VALUES = {"handoverSeconds": 30}  # one test deletes a whole shard

    def test_no_helm_operation_deletes_a_shard_that_owns_slots(self):
        release, two_shards = self.release, self.release.revision()
        with release.under_load():
            release.upgrade({"shards.count": 3})
            self.assertEqual(len(release.status()["shards"]), 3)
            for error in (release.rollback(two_shards), release.try_upgrade({"shards.count": 2})):
                self.assertRegex(error, "would delete the pod keyway-shard-3-0, .* `keyway-cli shard remove")
            self.assertRegex(release.try_upgrade({"shards.replicas": 0}), "would delete the pod keyway-shard-1-1, .* `keyway-cli node remove")
            self.assertIn("would replace all pods", release.try_upgrade({"fullnameOverride": "other"}))

        # Without the hooks, the shard is deleted. Helm still fails, and the shard returns with its data.
        self.assertIn("setup", release.rollback(two_shards, "--no-hooks", "--wait", "--wait-for-jobs"))
        self.assertIn("The chart has no pods for the following Redis nodes", release.logs())
        kubectl("delete", "jobs", release.selector)
        release.upgrade({})
        release.check()

        with release.under_load():
            done = release.cli("shard", "remove", "keyway-shard-3-0.keyway-shards.%s.svc.cluster.local:6379" % kube.NAMESPACE, "--yes")
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
            self.assertEqual(release.rollback(two_shards, "--wait", "--wait-for-jobs"), "")
            release.values["shards.count"] = 2

    def test_metadata_service_grows_and_shrinks(self):
        with self.release.under_load():
            self.release.upgrade({"meta.replicas": 5})
            self.release.check()
            for _ in range(2):
                command = re.search(r"First run `keyway-cli (meta remove \d+)`", self.release.try_upgrade({"meta.replicas": 3}))[1]
                self.assertEqual(self.release.cli(*command.split()).returncode, 0)
            self.release.upgrade({"meta.replicas": 3})

    def test_volumes_grow_without_a_restart(self):
        release, small = self.release, self.release.revision()
        pods = {pod["metadata"]["uid"] for pod in release.pods("shards")}
        command = re.search(r"kubectl .* patch .*", release.try_upgrade({"shards.storage.size": "16Gi"}))[0]
        path = os.path.dirname(kube.program("kubectl")) + ":" + os.environ["PATH"]
        subprocess.run(command, shell=True, check=True, env={"PATH": path, "KUBECONFIG": kube.STATE + "/kubeconfig", "HOME": kube.STATE})
        release.upgrade({"shards.storage.size": "16Gi"})
        specs = [claim["spec"] for claim in get("pvc", release.selector) if "shard" in name_of(claim)]
        specs.append(get("statefulset", "keyway-shard-1")["spec"]["volumeClaimTemplates"][0]["spec"])
        self.assertEqual({spec["resources"]["requests"]["storage"] for spec in specs}, {"16Gi"})
        self.assertEqual({pod["metadata"]["uid"] for pod in release.pods("shards")}, pods)
        self.assertIn("volumes cannot shrink", release.rollback(small))


class TestUpdates(ReleaseTest):
    def test_passwords_are_rotated_without_errors(self):
        """Each step also restarts every pod."""
        release, old, first = self.release, self.release.secret(), self.release.revision()
        new = {"auth.requirepass": "new client", "auth.clusterPassword": 'new "cluster" $password', "auth.metaSecret": "new secret"}
        for name in ("auth.clusterPassword", "auth.metaSecret"):
            for rotation in ("", "switch"):
                self.assertIn("Rotate it with three upgrades", release.try_upgrade({name: new[name], "auth.rotation": rotation}))
        self.assertIn("the new Secret has another", release.try_upgrade({"auth.existingSecret": "other"}))
        with release.under_load():
            self.assertEqual(release.try_upgrade({**new, "auth.rotation": "accept"}), "")
            self.assertIn("has not reached all pods", release.try_upgrade({**new, "auth.rotation": "switch"}))
            for rotation in ("accept", "switch", ""):
                release.upgrade({**new, "auth.rotation": rotation})
        servers = ((7379, "proxy", "requirepass"), (6379, "shards", "cluster-password"), (7380, "meta", "meta-secret"))
        for port, component, key in servers:
            for pod in release.pods(component):
                with Client(port, address_of(pod)) as c:
                    user = ["keyway"] if component == "shards" else []
                    self.assertIsInstance(c("AUTH", *user, old[key]), ReplyError)
                    c.ok("AUTH", *user, release.secret()[key])
        self.assertIn("would reject each other", release.rollback(first))

    def test_rollback_repairs_a_bad_setting(self):
        release, good = self.release, self.release.revision()
        with release.under_load():
            self.assertEqual(release.try_upgrade({"shards.config.maxmemroy": "1gb"}), "")
            wait(lambda: "maxmemroy" in kube.call("kubectl", "logs", "keyway-shard-1-1").stdout, "the pod to fail")
            self.assertEqual(release.rollback(good, "--wait", "--timeout=10m"), "")

    def test_reinstallation_finds_the_data(self):
        self.assertEqual(self.release.helm("uninstall", "keyway"), "")
        wait(lambda: not get("pods", self.release.selector, "--field-selector=status.phase=Running"), "the pods to end")
        self.release.service = None
        self.release.upgrade({})
        self.release.check()

    def test_external_cluster_is_attached(self):
        values = {"shards.enabled": False, "externalCluster.nodes": ["redis:6379"], "meta.replicas": 1}
        pod = get("pod", "keyway-meta-0")["spec"]
        container = {key: pod["containers"][0][key] for key in ("image", "securityContext")}
        container.update(name="redis", args=["redis-node", "--protected-mode", "no"], volumeMounts=[{"name": "data", "mountPath": "/data"}])
        spec = {"securityContext": pod["securityContext"], "containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]}
        kube.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "redis", "labels": {"app": "redis"}}, "spec": spec})
        self.addCleanup(kubectl, "delete", "pod/redis", "service/redis")
        kubectl("wait", "--for=condition=Ready", "--timeout=2m", "pod/redis")
        kubectl("expose", "pod/redis", "--cluster-ip=None", "--port=6379")
        wait(lambda: "OK" in kube.call("kubectl", "exec", "redis", "--", "redis-cli", "CLUSTER", "ADDSLOTSRANGE", "0", "16383").stdout, "Redis")
        Release("keyway-external", {**values, "proxy.replicas": 1}).fill()
        self.assertEqual(kubectl("exec", "redis", "--", "redis-cli", "GET", KEYS[0]).strip(), KEYS[0])


class TestBackupLog(ReleaseTest):
    VALUES = {"log.enabled": True, "log.remote": "offsite:/log/offsite", "log.rcloneSecret": "rclone", "tls.enabled": True}

    @classmethod
    def setUpClass(cls):
        kube.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "rclone"}, "stringData": {"rclone.conf": "[offsite]\ntype = local\n"}})
        super().setUpClass()

    def test_keys_are_restored_to_a_moment(self):
        with self.release.under_load():
            kubectl("delete", "pod", name_of(self.release.primary_pod()), *map(name_of, self.release.pods("log")))
            self.release.check()
        for log in ("/log/keyway", self.VALUES["log.remote"]):
            self.release.check_restore_from(log)


class TestBackupAndTls(ReleaseTest):
    VALUES = {"backup.enabled": True, "backup.keep": 2, "tls.enabled": True}

    def back_up(self, name):
        kubectl("create", "job", name, "--from=cronjob/keyway-backup")
        self.addCleanup(kubectl, "delete", "job", name)
        kubectl("wait", "--for=condition=Complete", "--timeout=5m", "job/" + name)

    def test_pods_accept_only_tls(self):
        for port, component in ((6379, "shards"), (7380, "meta"), (17380, "meta")):
            context = ssl._create_unverified_context()
            with self.assertRaisesRegex(ssl.SSLError, "CERTIFICATE_REQUIRED"), Client(port, address_of(self.release.pods(component)[0]), tls=context) as c:
                c.sock.recv(1)
        self.assertIn("Pods with TLS cannot communicate", self.release.try_upgrade({"tls.enabled": False}))

    def test_backup_is_restored_into_a_new_release(self):
        with self.release.under_load():
            for number in range(3):
                self.back_up("backup-%d" % number)
        authority, public = tls_harness.Authority(), tls_harness.Authority("public")
        tls_secret("pods", authority.issue("pods"))
        tls_secret("clients", public.issue("clients"))
        self.assertIn("has another ca.crt", self.release.try_upgrade({"tls.secretName": "pods"}))
        # The operator's definition is not available from a package.
        version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}
        spec = {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": "PodMonitor", "plural": "podmonitors"}, "versions": [version]}
        kube.apply({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "podmonitors.monitoring.coreos.com"}, "spec": spec})

        values = {**self.VALUES, "shards.count": 1, "backup.existingClaim": "keyway-backups", "tls.secretName": "pods"}
        values.update({"proxy.tls.secretName": "clients", "podMonitor.enabled": True})
        new = Release("keyway-new", values, public.client_context())
        kubectl("scale", "deployment/keyway-new-restore", "--replicas=1")
        kubectl("rollout", "status", "deployment/keyway-new-restore")
        backups = kubectl("exec", "deployment/keyway-new-restore", "--", "ls", "/backups/keyway").split()
        self.assertEqual(len(backups), 2)
        kubectl("exec", "deployment/keyway-new-restore", "--", "keyway-cli", "restore", "/backups/keyway/" + backups[-1], "--replace")
        kubectl("scale", "deployment/keyway-new-restore", "--replicas=0")
        new.upgrade({})
        self.check_metrics(new)
        with new.under_load():
            self.check_renewal(new, authority.issue("pods"), public.issue("clients"))

    def check_metrics(self, release):
        """Scrapes as each PodMonitor specifies."""
        monitors = get("podmonitors", release.selector)
        self.assertEqual(len(monitors), 2)
        for spec in (monitor["spec"] for monitor in monitors):
            (endpoint,) = spec["podMetricsEndpoints"]
            login = [release.secret(source["name"])[source["key"]] for source in map(endpoint["basicAuth"].get, ("username", "password"))]
            pods = get("pods", "--selector=" + ",".join(map("=".join, spec["selector"]["matchLabels"].items())))
            self.assertGreater(len(pods), 1)
            for pod in pods:
                port = next(port["containerPort"] for port in pod["spec"]["containers"][0]["ports"] if port["name"] == endpoint["port"])
                headers = {"Authorization": b"Basic " + base64.b64encode(":".join(login).encode())}
                request = urllib.request.Request("http://%s:%d/metrics" % (address_of(pod), port), headers=headers)
                self.assertIn(b"\nkeyway_ready", urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).read())

    def check_renewal(self, release, pods, clients):
        tls_secret("pods", pods)
        tls_secret("clients", clients)

        def presents(pod, port, certificate):
            with Client(port, address_of(pod), tls=certificate.context()) as c:
                return c.sock.getpeercert(True) == ssl.PEM_cert_to_DER_cert(harness.processes.read_logs([certificate.cert]))

        for port, component, certificate in ((6379, "shards", pods), (7380, "meta", pods), (7379, "proxy", clients)):
            for pod in release.pods(component):
                wait(lambda: presents(pod, port, certificate), "the new certificate of " + name_of(pod))
