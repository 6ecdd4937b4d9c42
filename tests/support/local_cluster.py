"""Starts and stops the cluster of `keyway-cli local`, which is also what `./dev up` runs."""

import glob
import json
import os
import re
import signal
import subprocess

import harness
import processes
from harness import Client, bin_path, free_port, temp_dir, wait_until


def start_time(pid):
    """Returns a process's start time (field 22 of /proc/PID/stat), or None if it does not exist or is a zombie."""
    try:
        with open("/proc/%d/stat" % pid) as f:
            fields = f.read().rsplit(") ", 1)[1].split()
    except (OSError, IndexError):
        return None
    return None if fields[0] in "ZX" else int(fields[19])


def run_captured(argv, **kw):
    """Runs a program to completion, with standard error merged into the captured standard output."""
    timeout = 150 * harness.TIME_SCALE
    return subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=timeout, **kw)


class LocalCluster:
    """A cluster that `keyway-cli local up` starts in a temporary directory, with the proxy on a free port."""

    def __init__(self, name="local"):
        self.dir = os.path.join(temp_dir(name), ".keyway")
        self.port = free_port()
        harness.add_cleanup(self.close)

    def argv(self, action, *args):
        return [bin_path("keyway-cli"), "local", action, "--dir", self.dir] + [str(a) for a in args]

    def run(self, action, *args, **kw):
        return run_captured(self.argv(action, *args), **kw)

    def up(self, *args, **kw):
        timeout = int(60 * min(harness.TIME_SCALE, 2))
        server = [] if "--server" in args or harness.redis_server() == "redis-server" else ["--server", harness.redis_server()]
        return self.run("up", "--port", self.port, "--timeout", timeout, *server, *args, **kw)

    def status(self):
        return json.loads(self.run("status", "--json").stdout)

    def recorded(self):
        """Returns (pid, start time) for each process in the state file."""
        try:
            with open(os.path.join(self.dir, "local.state")) as f:
                text = f.read()
        except OSError:
            return []
        return [(int(p), int(s)) for p, s in re.findall(r"^(?:node|meta|proxy) \d+ (\d+) (\d+)$", text, re.M)]

    def running(self):
        return [pid for pid, start in self.recorded() if pid and start_time(pid) == start]

    def close(self):
        """Stops the cluster, and has the supervisor check how its daemons exited while their logs still exist."""
        if self.running():
            self.run("down")
        for pid in self.running():
            os.kill(pid, signal.SIGKILL)
        processes.check_daemons(glob.glob(self.path("proxy.log")) + glob.glob(self.path("**", "meta.log"), recursive=True))
        for path in glob.glob(self.path("**", "node.log"), recursive=True):
            processes.check_node_text(path, processes.read_logs([path]))

    def client(self):
        return Client(self.port)

    def path(self, *names):
        return os.path.join(self.dir, *names)

    def secret(self):
        with open(self.path("meta.secret")) as f:
            return f.read().strip()

    def meta(self, port):
        """Returns an authenticated connection to the metadata node on this port."""
        return Client(port, password=self.secret())

    def meta_leader(self):
        """Returns the metadata leader's entry in `status`. Waits if an election is in progress."""
        return wait_until(lambda: next((m for m in self.status()["meta"] if m.get("role") == "leader"), None), what="a leader")
