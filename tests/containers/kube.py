#!/usr/bin/python3
"""A Kubernetes cluster of one node, in namespaces of its own, so that it changes nothing on the host.

It has the real control plane, kubelet, kube-proxy, containerd, bridge network and CoreDNS. Images come from podman.py, and
volumes are directories. It needs root and cgroup v1.

The tests start and stop it. To keep it between test runs, or to explore it, start it yourself:

    tests/containers/kube.py up
    tests/containers/kube.py run kubectl get pods
    tests/containers/kube.py down
"""

import contextlib
import ctypes
import functools
import glob
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import unittest

if __name__ == "__main__":
    sys.path += [os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", name) for name in ("support", "hosts")]

import harness
import podman
import tls_harness
from harness import wait_until

CHART = os.path.join(harness.REPO, "deploy", "helm", "keyway")
STATE = os.path.join(podman.STATE, "kube")
NAMESPACE = "cache"
NODE_ADDRESS, POD_NETWORK, SERVICE_NETWORK = "10.78.0.1", "10.78.0.0/16", "10.79.0.0/16"
PAUSE_IMAGE = "localhost/pause:test"
HELM_PACKAGES = ("kubernetes-helm",)
NODE_PACKAGES = ("kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "etcd", "coredns")
CLONE_NEWNET = 0x40000000  # linux/sched.h


@functools.cache
def program(name):
    """Returns the path of a program, installing it from conda-forge if necessary. Skips the test if it is not available."""
    directory, packages = ("helm", HELM_PACKAGES) if name == "helm" else ("kubernetes", NODE_PACKAGES)
    prefix = os.path.join(harness.REPO, "build-servers", directory)
    path = name == "helm" and shutil.which(name) or os.path.join(prefix, "bin", name)
    if not os.path.exists(path):
        if not shutil.which("micromamba"):
            raise unittest.SkipTest("the chart tests need micromamba to install " + name)
        subprocess.run(["micromamba", "create", "-y", "-q", "-p", prefix, "--override-channels", "-c", "conda-forge", *packages], check=True)
    return path


def settings(values):
    """Converts {"a.b": value} to Helm options."""
    return ["--set-json=%s=%s" % (name, json.dumps(value)) for name, value in values.items()]


# ------------------------------------------------------------------------------------------------------------ clients


def call(name, *args, stdin=""):
    """Runs helm or kubectl. The calling thread must be inside the node's network."""
    env = dict(os.environ, KUBECONFIG=STATE + "/kubeconfig", HOME=STATE)
    return subprocess.run([program(name), *args], input=stdin, env=env, capture_output=True, text=True)


def kubectl(*args, stdin=""):
    """Runs a command that must succeed, and returns its output."""
    done = call("kubectl", *args, stdin=stdin)
    assert done.returncode == 0, "kubectl %s: %s%s" % (" ".join(args), done.stdout, done.stderr)
    return done.stdout


def get(*args):
    """Returns the object with the given name, or the list of all that match."""
    found = json.loads(kubectl("get", "--output=json", *args))
    return found.get("items", found)


def apply(*objects):
    kubectl("apply", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def enter_network():
    """Moves this thread, and those that it starts, into the node's network. Returns a function that moves it back."""

    def enter(file):
        with file:
            assert ctypes.CDLL(None).setns(file.fileno(), CLONE_NEWNET) == 0

    assert _init_pid(), "the node is not running"
    previous = open("/proc/thread-self/ns/net")
    enter(open("/proc/%d/ns/net" % _init_pid()))
    return lambda: enter(previous)


def crash(pod, sig=signal.SIGKILL):
    """Signals the pod's processes, including its sandbox. After SIGKILL, it restarts at a new address."""
    for path in glob.glob("%s/**/pod%s/*/cgroup.procs" % (_cgroups()["pids"], pod["metadata"]["uid"]), recursive=True):
        for pid in _read(path).split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), sig)


def load_image(name):
    archive = STATE + "/image.tar"
    podman.run("save", "--output", archive, name)
    subprocess.run([*_ctr(), "images", "import", archive], check=True, capture_output=True)
    os.remove(archive)


# ----------------------------------------------------------------------------------------------------------- the node


def _read(path):
    with contextlib.suppress(OSError), open(path) as f:
        return f.read()
    return ""


def _write(path, content):
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as f:
        f.write(content if isinstance(content, str) else json.dumps(content))


def _cgroups():
    """Maps each hierarchy to the node's group. That is a child of its creator's group, whose limits therefore apply."""
    return json.loads(_read(STATE + "/cgroups.json") or "{}")


def _init_pid():
    """Returns the host's PID of the node's first process, or None if the node is not running."""
    for pid in _read(_cgroups().get("pids", STATE) + "/cgroup.procs").split():
        if any(line.split()[2:] == ["1"] for line in _read("/proc/%s/status" % pid).splitlines() if line.startswith("NSpid:")):
            return int(pid)


def _ctr():
    return ["ctr", "--namespace=k8s.io", "--address=/proc/%d/root/run/containerd/containerd.sock" % _init_pid()]


def _configure():
    """Writes the configuration files, and returns the command lines of the daemons."""
    certificate, token = tls_harness.Authority().issue("kubernetes"), secrets.token_hex()
    for source, name in ((certificate.cert, "api.crt"), (certificate.key, "api.key"), (certificate.ca.cert, "ca.crt")):
        shutil.copy(source, os.path.join(STATE, name))
    files = {
        "tokens.csv": token + ",tests,tests,system:masters\n",
        "kubeconfig": {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "tests", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": "ca.crt"}}],
            "users": [{"name": "tests", "user": {"token": token}}],
            "contexts": [{"name": "tests", "context": {"cluster": "tests", "user": "tests", "namespace": NAMESPACE}}],
            "current-context": "tests",
        },
        # A sandboxed host may lack CAP_SYS_RESOURCE, so neither containerd nor the kubelet may lower OOM scores.
        "containerd.toml": f"""
            version = 2
            root = "{STATE}/containerd"
            disabled_plugins = ["io.containerd.internal.v1.opt"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{PAUSE_IMAGE}"
            disable_apparmor = true
            disable_hugetlb_controller = true
            restrict_oom_score_adj = true
            cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{STATE}/network"}}
        """,
        "kubelet.json": {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "featureGates": {"KubeletInUserNamespace": True},
            "oomScoreAdj": 0,
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [NODE_ADDRESS],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "failSwapOn": False,
            "syncFrequency": "10s",  # until pods see a changed Secret
            "volumePluginDir": STATE + "/plugins",
            # The host's disk may be nearly full, and the images cannot be pulled again.
            "evictionHard": {"memory.available": "1Mi"},
            "imageGCHighThresholdPercent": 100,
        },
        "network/bridge.conflist": {
            "cniVersion": "0.4.0",
            "name": "tests",
            "plugins": [
                {
                    "type": "bridge",
                    "bridge": "pods",
                    "isDefaultGateway": True,
                    "hairpinMode": True,
                    "ipam": {"type": "host-local", "subnet": POD_NETWORK},
                }
            ],
        },
        # As in a cluster from kubeadm, a name can lead to a pod's former address for 30 seconds.
        "Corefile": ". {\n bind %s\n cache 30\n kubernetes cluster.local {\n  ttl 30\n  kubeconfig kubeconfig\n }\n}\n" % NODE_ADDRESS,
    }
    for name, content in files.items():
        _write(os.path.join(STATE, name), content)
    controller = "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false"
    return [
        "etcd --unsafe-no-fsync",
        "containerd --config=containerd.toml",
        f"kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={NODE_ADDRESS} --tls-cert-file=api.crt"
        f" --tls-private-key-file=api.key --token-auth-file=tokens.csv --service-cluster-ip-range={SERVICE_NETWORK}"
        " --service-account-issuer=tests --service-account-key-file=api.crt --service-account-signing-key-file=api.key"
        " --kubelet-preferred-address-types=InternalIP",
        f"kube-controller-manager {controller} --flex-volume-plugin-dir=plugins --pvclaimbinder-sync-period=2s",
        f"kube-scheduler {controller}",
        f"kubelet --kubeconfig=kubeconfig --config=kubelet.json --node-ip={NODE_ADDRESS} --hostname-override=node",
        # The size of the connection tracking table is a setting of the whole host.
        f"kube-proxy --kubeconfig=kubeconfig --cluster-cidr={POD_NETWORK} --hostname-override=node --conntrack-max-per-core=0"
        " --oom-score-adj=0",
        "coredns",
    ]


def _create_cgroups():
    groups = {}
    for line in _read("/proc/self/cgroup").splitlines():
        _, hierarchy, parent = line.split(":", 2)
        name = hierarchy.removeprefix("name=")
        if name:
            groups[name] = os.path.normpath("/sys/fs/cgroup/%s/%s/keyway-%x" % (name, parent, harness.slot_of(STATE)))
    _write(STATE + "/cgroups.json", groups)
    for group in groups.values():
        os.mkdir(group)
    for name in ("/cpuset.cpus", "/cpuset.mems"):
        _write(groups["cpuset"] + name, _read(os.path.dirname(groups["cpuset"]) + name))
    _write(groups["cpu"] + "/cpu.shares", "4096")  # by default, all of its processes together count as one
    return groups


def _load_pause_image():
    subprocess.run(["gcc", "-static", "-x", "c", "-", "-o", "pause"], input=b"#include <unistd.h>\nint main() { return pause(); }", cwd=STATE, check=True)
    subprocess.run(["tar", "--create", "--file=pause.tar", "pause"], cwd=STATE, check=True)
    podman.run("import", '--change=ENTRYPOINT ["/pause"]', "--change=USER 65535", STATE + "/pause.tar", PAUSE_IMAGE)
    load_image(PAUSE_IMAGE)


def _create_objects():
    """Creates a namespace that enforces the "restricted" Pod Security Standard, and volumes that bind like a cloud's."""
    namespace = {"name": NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
    storage = {"name": "default", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    binding = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": True}
    on_node = {"required": {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["none"]}]}]}}
    objects = [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": namespace},
        {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": storage, **binding},
    ]
    for number in range(100):
        path = "%s/volumes/%d" % (STATE, number)
        os.makedirs(path)
        spec = {"storageClassName": "default", "capacity": {"storage": "1Ti"}, "accessModes": ["ReadWriteOnce"], "local": {"path": path}}
        objects.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v%d" % number}, "spec": {**spec, "nodeAffinity": on_node}})
    apply(*objects)


def up():
    """Starts the cluster unless it is running. Returns whether it did."""
    if _init_pid():
        return False
    if os.geteuid() != 0 or not os.path.isdir("/sys/fs/cgroup/pids") or not shutil.which("containerd"):
        raise unittest.SkipTest("a Kubernetes node needs root, cgroup v1 and containerd")
    path = os.path.dirname(program("kubelet")) + ":" + os.environ["PATH"]
    down()
    os.makedirs(STATE + "/network")
    daemons, groups = _configure(), _create_cgroups()

    def join_cgroups():
        for group in groups.values():
            _write(group + "/cgroup.procs", "0")

    unshare = ["unshare", "--fork", "--kill-child", "--cgroup", "--ipc", "--mount", "--net", "--pid", "--uts"]
    init = [os.path.join(os.path.dirname(os.path.abspath(__file__)), "kube_init.sh"), NODE_ADDRESS + "/16", *daemons]
    env = {"PATH": path, "KUBECONFIG": "kubeconfig", "HOME": STATE}
    with open(STATE + "/init.log", "w") as log:
        subprocess.Popen([*unshare, *init], cwd=STATE, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                         start_new_session=True, preexec_fn=join_cgroups)  # fmt: skip
    wait_until(_init_pid, 30, "the node to start")
    leave = enter_network()
    try:
        wait_until(lambda: os.path.exists(STATE + "/logs/coredns.log") or not _init_pid(), 300, "the daemons")
        assert _init_pid(), "the node has stopped; see the logs in " + STATE
        _load_pause_image()
        _create_objects()
        kubectl("wait", "--for=create", "--timeout=5m", "node/node", "serviceaccount/default")
        kubectl("wait", "--for=condition=Ready", "--timeout=5m", "node/node")
    finally:
        leave()
    return True


def down():
    """Stops the cluster and deletes its volumes. The kernel releases the rest with the namespaces."""

    def remove(group):
        for directory, _, _ in os.walk(group, topdown=False):
            os.rmdir(directory)
        return True

    if _init_pid():
        os.kill(_init_pid(), signal.SIGKILL)
    for group in _cgroups().values():
        wait_until(lambda: remove(group), 120, "the node's processes to exit")
    shutil.rmtree(STATE, ignore_errors=True)


if __name__ == "__main__":
    if sys.argv[1:2] == ["run"]:
        enter_network()
        tools = [os.path.dirname(program(name)) for name in ("helm", "kubectl")]
        os.environ.update(KUBECONFIG=STATE + "/kubeconfig", PATH=":".join([*tools, os.environ["PATH"]]))
        sys.exit(subprocess.call(sys.argv[2:]))
    {"up": up, "down": down}.get(" ".join(sys.argv[1:]), lambda: sys.exit(__doc__))()
