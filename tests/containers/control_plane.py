"""A Kubernetes control plane for tests: real etcd, kube-apiserver and kube-controller-manager, but no nodes.

The programs come from the PATH, or else from conda-forge. kubelet.py can run the pods.
"""

import functools
import json
import os
import shutil
import ssl
import subprocess
import unittest
import urllib.request

import harness
from harness import free_port, wait_until

CHART = os.path.join(harness.REPO, "deploy", "helm", "keyway")
PACKAGES = {"helm": "kubernetes-helm", "etcd": "etcd", "kube-apiserver": "kubernetes-server", "kube-controller-manager": "kubernetes-server"}
NAMESPACE = "cache"
PODS = "/api/v1/namespaces/%s/pods" % NAMESPACE
TOKEN = "token-of-the-tests"


@functools.cache
def program(name):
    """Returns the path of a program, installing it if necessary. Skips the test if it is not available."""
    prefix = os.path.join(harness.REPO, "build-servers", PACKAGES[name])
    path = shutil.which(name) or os.path.join(prefix, "bin", name)
    if not os.path.exists(path):
        if not shutil.which("micromamba"):
            raise unittest.SkipTest("the chart tests need %s, or micromamba to install it" % name)
        subprocess.run(["micromamba", "create", "-y", "-q", "-p", prefix, "--override-channels", "-c", "conda-forge", PACKAGES[name]], check=True)
    return path


def settings(values):
    """Converts {"a.b": value} to Helm options."""
    return ["--set-json=%s=%s" % (name, json.dumps(value)) for name, value in values.items()]


class ControlPlane:
    """Has one namespace, which enforces the "restricted" Pod Security Standard. Stops when the test class ends."""

    def __init__(self):
        self.dir = harness.temp_dir("kubernetes")
        etcd, peer = ("http://127.0.0.1:%d" % free_port() for _ in range(2))
        port, key, tokens = free_port(), self.dir + "/key.pem", self.dir + "/tokens"
        self.url, self.kubeconfig = "https://127.0.0.1:%d" % port, self.dir + "/kubeconfig"
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
        with open(tokens, "w") as f:
            f.write("%s,admin,admin,system:masters\n" % TOKEN)
        self._write_kubeconfig()
        self.tls = ssl._create_unverified_context()

        self._spawn("etcd", "--data-dir", self.dir + "/etcd", "--unsafe-no-fsync", "--listen-client-urls", etcd,
                    "--advertise-client-urls", etcd, "--listen-peer-urls", peer)  # fmt: skip
        self._spawn("kube-apiserver", "--etcd-servers", etcd, "--cert-dir", self.dir, "--bind-address=127.0.0.1",
                    "--secure-port=%d" % port, "--advertise-address=10.96.0.1", "--endpoint-reconciler-type=none",
                    "--service-cluster-ip-range=10.96.0.0/16", "--token-auth-file", tokens, "--service-account-issuer=tests",
                    "--service-account-key-file", key, "--service-account-signing-key-file", key)  # fmt: skip
        wait_until(lambda: self.request("GET", "/readyz", raw=True) == b"ok", 300, "kube-apiserver")
        controllers = "deployment,replicaset,statefulset,job,disruption,serviceaccount,garbagecollector"
        self._spawn("kube-controller-manager", "--kubeconfig", self.kubeconfig, "--leader-elect=false", "--secure-port=0",
                    "--controllers", controllers)  # fmt: skip
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        wait_until(lambda: self.get("serviceaccounts/default"), 300, "kube-controller-manager")

    def _write_kubeconfig(self):
        config = {
            "clusters": [{"name": "tests", "cluster": {"server": self.url, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "tests", "user": {"token": TOKEN}}],
            "contexts": [{"name": "tests", "context": {"cluster": "tests", "user": "tests", "namespace": NAMESPACE}}],
            "current-context": "tests",
        }
        with open(os.open(self.kubeconfig, os.O_WRONLY | os.O_CREAT, 0o600), "w") as f:
            json.dump({"apiVersion": "v1", "kind": "Config", **config}, f)

    def _spawn(self, name, *args):
        with open(os.path.join(self.dir, name + ".log"), "wb") as log:
            harness.spawn([program(name), *args], log, log)

    def request(self, method, path, body=None, raw=False):
        """Raises urllib.error.HTTPError, which is an OSError, unless the request succeeds."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": "Bearer " + TOKEN, "Content-Type": kind}
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(), headers, method=method)
        with urllib.request.urlopen(request, context=self.tls, timeout=60) as response:
            return response.read() if raw else json.load(response)

    def get(self, resource, group="api/v1"):
        return self.request("GET", "/%s/namespaces/%s/%s" % (group, NAMESPACE, resource))

    def pods(self):
        return {pod["metadata"]["name"]: pod for pod in self.get("pods")["items"]}

    def helm(self, *args):
        return subprocess.run([program("helm"), "--kubeconfig", self.kubeconfig, *args], capture_output=True, text=True)

    def deploy(self, release, values):
        """Installs or upgrades the chart. Returns Helm's error message, or "" on success."""
        done = self.helm("upgrade", "--install", release, CHART, *settings(values))
        assert done.returncode != 0 or not done.stderr, done.stderr  # warnings, such as unknown fields
        return done.stderr
