"""A deployment whose processes are spread over three hosts, which are loopback addresses by default."""

import json
import os
import subprocess

import harness
import meta_harness
from harness import free_port, wait_until
from meta_harness import SECRET


class Loopback(harness.Machine):
    def __init__(self, number):
        self.host = "127.0.0.%d" % number


class ThreeHosts:
    """Host i has the primary of shard i + 1, the replica of the previous host's primary, a metadata node and a proxy."""

    def __init__(self, machines=None, proxy_settings=None):
        self.machines = machines or [Loopback(number) for number in (11, 12, 13)]
        placement = self.machines + self.machines[1:] + self.machines[:1]
        self.cluster = harness.Cluster(3, 1, node_timeout=15000, machines=placement, config={"appendonly": "yes"})
        self.metrics_port = free_port()  # of each metadata node
        self.meta = meta_harness.MetaCluster(3, {"metrics-port": self.metrics_port}, machines=self.machines)
        self.meta.attach(self.cluster)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "requirepass": SECRET, **(proxy_settings or {})}
        self.proxies = [harness.Proxy(self.cluster, settings, machine=machine) for machine in self.machines]
        self.wait_status(lambda status: status["state"] == "healthy" and len(status["proxies"]) == 3)

    def close(self):
        for proxy in self.proxies:
            if proxy.proc:
                proxy.kill()
        self.meta.close()
        self.cluster.stop()

    def processes(self, machine):
        return [process for process in self.cluster.nodes + self.meta.nodes + self.proxies if process.machine is machine]

    def kill(self, machine):
        for process in self.processes(machine):
            process.kill()

    def cli(self, *args):
        argv = [harness.bin_path("keyway-cli"), *args, "--meta", ",".join(self.meta.addresses())]
        env = dict(os.environ, KEYWAY_META_SECRET=SECRET, KEYWAY_REQUIREPASS=SECRET)
        done = subprocess.run(argv, capture_output=True, text=True, timeout=120, env=env)
        return done.stdout or done.stderr

    def wait_status(self, matches):
        """Returns the first output of `keyway-cli status --json` that matches."""

        def check():
            status = json.loads(self.cli("status", "--json"))
            print(status["reasons"], status.get("warnings"))  # shown if the test fails
            return "hosts" in status and matches(status) and status

        return wait_until(check, 60, "the expected status")
