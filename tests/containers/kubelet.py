"""Stands in for the scheduler, the kubelet and the DNS server of a test control plane.

It runs each pod's container with Podman in a network namespace of its own, with the pod's arguments, environment, user,
volumes, readiness probe and preStop hook. A shared /etc/hosts has the names of the headless services. There is no
service proxy, no DNS cache, no liveness probe and no resource limit, and a pod that is ready stays so.

Nothing happens in the background: call sync() repeatedly, from the main thread.
"""

import base64
import json
import os
import re
import shutil
import signal
import subprocess
import time
import urllib.request

import harness
import podman
from control_plane import NAMESPACE, PODS


class Pod:
    def __init__(self, kubelet, manifest, host):
        self.kubelet, self.manifest, self.host = kubelet, manifest, host
        self.name, self.uid = manifest["metadata"]["name"], manifest["metadata"]["uid"]
        self.spec = manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.log_path = os.path.join(kubelet.dir, "%s-%s.log" % (self.name, self.uid[:4]))
        self.process = self.probe = self.hook = None
        self.ready = self.finished = self.signaled = self.killed = False

    def _variable(self, entry):
        source = entry.get("valueFrom", {})
        if "secretKeyRef" in source:
            data = self.kubelet.api.get("secrets/" + source["secretKeyRef"]["name"])["data"]
            return base64.b64decode(data[source["secretKeyRef"]["key"]]).decode()
        if "fieldRef" in source:
            return {"metadata.name": self.name, "status.podIP": self.host.host}[source["fieldRef"]["fieldPath"]]
        return entry["value"]

    def _volume(self, mount):
        volume = next(volume for volume in self.spec["volumes"] if volume["name"] == mount["name"])
        claim = volume.get("persistentVolumeClaim")
        path = os.path.join(self.kubelet.dir, claim["claimName"] if claim else self.uid + mount["name"])
        os.makedirs(path, exist_ok=True)
        if claim:
            os.makedirs(path + "/lost+found", 0o700, exist_ok=True)
            os.chown(path, 0, self.spec["securityContext"]["fsGroup"])
            os.chmod(path, 0o2775)
        else:
            for name, text in self.kubelet.api.get("configmaps/" + volume["configMap"]["name"])["data"].items():
                with open(os.path.join(path, name), "w") as f:
                    f.write(text)
        return "--volume=%s:%s:%s" % (path, mount["mountPath"], "ro" if mount.get("readOnly") else "rw")

    def start(self):
        image = self.kubelet.config
        env = {entry["name"]: self._variable(entry) for entry in self.container["env"]}
        args = [re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], arg) for arg in self.container["args"]]
        options = ["--name", self.uid, "--network=ns:/proc/%d/fd/%d" % (os.getpid(), self.host.namespace), *podman.ULIMITS]
        options += ["--user=%(runAsUser)d:%(runAsGroup)d" % self.spec["securityContext"], "--workdir", image["WorkingDir"]]
        options += ["--read-only", "--read-only-tmpfs=false", "--cap-drop=ALL", "--security-opt=no-new-privileges"]
        options += ["--no-hosts", "--dns=none", "--volume=%s:/etc/hosts:ro" % self.kubelet.hosts_file]
        options += ["--env=" + text for text in image["Env"] + ["%s=%s" % item for item in env.items()]]
        options += [self._volume(mount) for mount in self.container["volumeMounts"]]
        argv = [*podman.PODMAN, "run", "--rm", *options, "--rootfs", self.kubelet.rootfs, *image["Entrypoint"], *args]
        self.process = self._spawn(argv)

    def _spawn(self, argv):
        with open(self.log_path, "ab") as log:
            return subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _exec(self, handler):
        return self._spawn([*podman.PODMAN, "exec", self.uid, *handler["exec"]["command"]])

    def log(self):
        with open(self.log_path, errors="replace") as f:
            return f.read()

    def passes_probe(self):
        probe = self.container.get("readinessProbe", {})
        if "httpGet" in probe:
            port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == probe["httpGet"]["port"])
            try:
                return urllib.request.urlopen("http://%s:%d%s" % (self.host.host, port, probe["httpGet"]["path"]), timeout=2).status == 200
            except OSError:
                return False
        if self.probe and self.probe.poll() == 0:
            return True
        if probe and os.path.getsize(self.log_path) and (not self.probe or self.probe.poll() is not None):
            self.probe = self._exec(probe)
        return False

    def report(self, phase):
        ready = {"type": "Ready", "status": str(self.ready), "lastTransitionTime": self.kubelet.now()}
        status = {"phase": phase, "podIP": self.host.host, "podIPs": [{"ip": self.host.host}], "conditions": [ready]}
        self.kubelet.api.request("PATCH", "%s/%s/status" % (PODS, self.name), {"status": status})

    def terminate(self):
        """Advances the graceful shutdown: first the preStop hook, then SIGTERM."""
        self.ready = False
        handler = self.container.get("lifecycle", {}).get("preStop")
        if handler and not self.hook:
            self.hook = self._exec(handler)
        if not self.signaled and (not self.hook or self.hook.poll() is not None):
            self.signaled = True
            self.process.send_signal(signal.SIGTERM)  # Podman forwards it to PID 1

    def wait(self):
        for process in (self.process, self.probe, self.hook):
            if process:
                process.wait()


class Kubelet:
    def __init__(self, api, net, image):
        self.api, self.net = api, net
        self.dir = harness.temp_dir("kubelet")
        self.hosts_file = os.path.join(self.dir, "hosts")
        self.names = None
        self.pods = {}  # by UID
        self.free_hosts = []  # addresses for the next pods; when there are none, a pod gets one that was never used
        self.config = json.loads(podman.run("inspect", image))[0]["Config"]
        # All pods share one read-only copy of the image, because the vfs driver would copy it for each.
        template = podman.run("create", "--network=none", image)
        self.rootfs = podman.run("mount", template)
        harness.add_cleanup(lambda: (self.kill(*self.pods.values()), podman.call("rm", "--force", template)))

    @staticmethod
    def now():
        return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())

    def running(self, component):
        """Returns the pods of a component that have not exited, sorted by name."""
        pods = [pod for pod in self.pods.values() if pod.manifest["metadata"]["labels"]["app.kubernetes.io/component"] == component]
        return sorted((pod for pod in pods if not pod.finished), key=lambda pod: pod.name)

    def kill(self, *pods):
        """Kills the pods' processes at once, as a power failure would. The next sync() deletes the pods."""
        if pods:
            podman.call("kill", *(pod.uid for pod in pods if not pod.finished))
            podman.call("rm", "--force", "--time", "0", "--ignore", *(pod.uid for pod in pods))
        for pod in pods:
            pod.killed = True
            pod.wait()

    def wipe(self, pod):
        """Deletes the data of a pod that has exited."""
        shutil.rmtree(os.path.join(self.dir, "data-" + pod.name))

    def _publish_names(self):
        lines = ["127.0.0.1 localhost\n"]
        for pod in self.pods.values():
            if "subdomain" in pod.spec:
                service = "%s.%s.svc.cluster.local" % (pod.spec["subdomain"], NAMESPACE)
                lines += ["%s %s\n" % (pod.host.host, name) for name in (pod.spec["hostname"] + "." + service, service)]
        if lines != self.names:
            self.names = lines
            with open(self.hosts_file, "w") as f:  # in place, because it is mounted
                f.writelines(lines)

    def _admit(self, manifest):
        name = manifest["metadata"]["name"]
        self.api.request("POST", "%s/%s/binding" % (PODS, name), {"metadata": {"name": name}, "target": {"kind": "Node", "name": "node"}})
        pod = Pod(self, manifest, self.free_hosts.pop(0) if self.free_hosts else self.net.host())
        pod.host.set_reachable(True)
        self.pods[pod.uid] = pod
        self._publish_names()
        pod.start()
        pod.report("Running")

    def _remove(self, pod):
        pod.wait()
        pod.host.set_reachable(False)
        del self.pods[pod.uid]
        self._publish_names()
        self.api.request("DELETE", "%s/%s?gracePeriodSeconds=0" % (PODS, pod.name))

    def _advance(self, pod, deleting):
        status = pod.process.poll()
        if status is None and deleting:
            pod.terminate()
        elif status is None and not pod.ready and pod.passes_probe():
            pod.ready = True
            pod.report("Running")
        elif status is not None and (deleting or pod.killed):
            assert status == 0 or pod.killed or pod.spec["restartPolicy"] == "Never", pod.log()
            self._remove(pod)
        elif status is not None and not pod.finished:
            assert status == 0 and pod.spec["restartPolicy"] == "Never", "%s exited with %d: %s" % (pod.name, status, pod.log())
            pod.finished = True
            pod.report("Succeeded")

    def sync(self):
        manifests = {manifest["metadata"]["uid"]: manifest for manifest in self.api.pods().values()}
        for uid, pod in list(self.pods.items()):
            if uid in manifests:
                self._advance(pod, "deletionTimestamp" in manifests[uid]["metadata"])
            elif pod.finished:  # the API server deletes a finished pod without waiting
                del self.pods[uid]
        for manifest in manifests.values():
            if "nodeName" not in manifest["spec"] and "deletionTimestamp" not in manifest["metadata"]:
                self._admit(manifest)
