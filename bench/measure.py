"""Starts the clusters to measure, and reads CPU time, memory usage and host information from the kernel.

CPU time comes from /proc/PID/task/*/schedstat, which has nanosecond resolution. The 10 ms ticks of /proc/PID/stat are
too coarse for one-second runs. Threads that exit are missed, but the measured programs keep their threads.
"""

import datetime
import os
import platform
import re
import resource
import subprocess
import time

import harness


# The only addition to the production settings: other proxies and the load generators do not log in.
NODE_CONFIG = harness.ANONYMOUS_ACCESS
PLAIN_CONFIG = {"appendonly": "yes", "appendfsync": "everysec"}


def cluster(primaries=3, replicas=1, node_timeout=None, config=None, **options):
    """Returns a harness.Cluster with the production settings. Omit the replicas only if the figure does not depend on the nodes."""
    return harness.Cluster(primaries, replicas, node_timeout, {**NODE_CONFIG, **(config or {})}, **options)


class PlainServer(harness.Server):
    """A standalone server to compare with. Like a shard, it has an append-only file and a replica."""

    def __init__(self, config=None, replicas=1, machines=(), program=None):
        primary, *others = [*machines, *[harness.LOCAL] * (1 + replicas)][: 1 + replicas]
        super().__init__(program, config={**PLAIN_CONFIG, **(config or {})}, machine=primary)
        self.replicas = [harness.Server(program, config=PLAIN_CONFIG, machine=machine) for machine in others]

    def start(self):
        super().start()
        for replica in self.replicas:
            replica.start()("REPLICAOF", harness.HOST, self.port)
        with self.client() as client:
            commands = [("SET", "synced", ""), ("DEL", "synced"), ("WAIT", len(self.replicas), 100)]
            harness.wait_until(lambda: client.pipeline(commands)[-1] == len(self.replicas), 60, "the plain server's replicas")
        return self

    def kill(self, *args):
        for replica in self.replicas:
            replica.kill(*args)
        super().kill(*args)


def cpu_seconds(pids):
    """Returns the total CPU time of all threads of the processes. For this process, exited threads are included."""
    total = 0
    for pid in pids:
        if pid == os.getpid():
            total += time.process_time_ns()
            continue
        directory = "/proc/%d/task" % pid
        for thread in os.listdir(directory):
            with open(os.path.join(directory, thread, "schedstat")) as f:
                total += int(f.read().split()[0])
    return total / 1e9


def anonymous_bytes(pid):
    """Returns the resident anonymous memory of a process.

    File-backed pages are excluded, because the kernel can evict them at any time. Unlike VmRSS, the value is exact.
    """
    with open("/proc/%d/smaps_rollup" % pid) as f:
        for line in f:
            if line.startswith("Anonymous:"):
                return int(line.split()[1]) * 1024
    raise AssertionError("no Anonymous for %d" % pid)


def peak_bytes(pid):
    """Returns the peak resident memory since reset_peak()."""
    return harness.rss_kb(pid, "VmHWM") * 1024


def reset_peak(pid):
    with open("/proc/%d/clear_refs" % pid, "w") as f:
        f.write("5")


class CpuTimer:
    """Measures the CPU time of named groups of processes in a with block. Afterward, `spent` has the seconds by group.
    """

    def __init__(self, groups):
        self.groups = groups
        self.spent = {}

    def __enter__(self):
        self._before = {name: cpu_seconds(pids) for name, pids in self.groups.items()}
        return self

    def __exit__(self, *_):
        self.spent = {name: cpu_seconds(pids) - self._before[name] for name, pids in self.groups.items()}


def busy_seconds():
    """Returns the CPU time that the host has used since boot, with a resolution of 10 ms."""
    with open("/proc/stat") as f:
        user, nice, system, _, _, irq, softirq, steal = map(int, f.readline().split()[1:9])
    return (user + nice + system + irq + softirq + steal) / os.sysconf("SC_CLK_TCK")


class ExternalLoad:
    """Measures noise in a with block: `share` is the fraction of the host's CPU used outside `pids` and exited
    children.
    """

    def __init__(self, pids):
        self.pids = pids
        self.share = 0.0

    def _external_seconds(self):
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return busy_seconds() - cpu_seconds(self.pids) - children.ru_utime - children.ru_stime

    def __enter__(self):
        self._began, self._before = time.monotonic(), self._external_seconds()
        return self

    def __exit__(self, *_):
        elapsed = time.monotonic() - self._began
        self.share = max(0.0, self._external_seconds() - self._before) / (elapsed * os.cpu_count())


def version_of(program):
    """Returns the version that a program reports, or '' if it reports none."""
    for option in ("--version", "-v"):
        try:
            done = subprocess.run([program, option], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                                  stderr=subprocess.STDOUT, timeout=2)
        except (OSError, subprocess.TimeoutExpired):
            continue
        for line in done.stdout.decode("utf-8", "replace").splitlines():
            if done.returncode == 0 and re.search(r"\d", line):
                return short_version(line)
    return ""


def short_version(line):
    """Extracts the version number from a line, or returns the entire line if there is none."""
    found = re.search(r"\d+\.\d[\w.+~-]*", line)
    return found.group(0) if found else line.strip()


def keyway_version():
    """Returns the version of the measured programs, without the suffix of a development build."""
    return re.split("[+~]", version_of(harness.bin_path("keyway-proxy")))[0]


def keyway_build():
    """Names the measured build above a published table."""
    return "Keyway %s at commit %s" % (keyway_version(), host_info(ignored=["docs", "README.md", "bench/*.json"])["commit"])


def cpu_model():
    with open("/proc/cpuinfo") as f:
        found = re.search(r"^model name\s*:\s*(.*)$", f.read(), re.M)
    return found.group(1) if found else platform.machine()


def git(*args):
    done = subprocess.run(["git"] + list(args), cwd=harness.REPO, capture_output=True, text=True)
    return done.stdout.strip()


def host_info(ignored=()):
    """Returns the host details and versions that are published with the results.

    Changes to the `ignored` paths do not mark the commit as modified.
    """
    changes = git("status", "--porcelain", "--", *(":(exclude)%s" % path for path in ignored))
    return {
        "date": datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%d %H:%M UTC"),
        "commit": git("rev-parse", "--short", "HEAD") + (" (modified)" if changes else ""),
        "kernel": platform.release(),
        "processors": os.cpu_count(),
        "processor": cpu_model(),
        "redis": version_of(harness.redis_server()),
    }
