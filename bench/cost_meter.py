"""Counts the work that keyway-proxy does per request: instructions with callgrind, and system calls with strace.

Both counts are exact, but they depend on how requests and replies are batched into event loop iterations. To make that
repeatable, the clients, proxy and nodes run in lockstep: each process is stopped until all of its input has arrived.
The result is the minimum of several samples, because timing noise can only add iterations.
"""

import collections
import os
import re
import shutil
import signal
import subprocess
import time

import harness

SAMPLES = 3
WARMUP_ROUNDS = 3

# Use one worker, avoid topology refreshes during a sample, and keep requests delayed by SIGSTOP out of the slow log.
DIRECTIVES = {"workers": 1, "topology-refresh": 60000, "slowlog-log-slower-than": -1}

KINDS = {
    "read": ("read", "readv", "recvfrom", "recvmsg"),
    "write": ("write", "writev", "sendto", "sendmsg", "sendmmsg"),
    "poll": ("epoll_wait", "epoll_pwait", "epoll_pwait2"),
    "memory": ("mmap", "munmap", "mremap", "madvise", "brk"),  # depends on the allocator's timing
    "other": (),
}


def kind_of(call):
    return next((kind for kind, calls in KINDS.items() if call in calls), "other")


def wait_asleep(pid):
    """Waits until all threads of a process are asleep."""
    deadline = time.monotonic() + 20 * harness.TIME_SCALE
    while (states := harness.processes.thread_states(pid)) != {"S"}:
        if time.monotonic() > deadline:
            raise harness.WaitTimeout("the threads of process %d are in the states %s" % (pid, sorted(states)))
        time.sleep(0.0002)


def stop(processes):
    for p in processes:
        p.send_signal(signal.SIGSTOP)


def resume(processes):
    """Resumes the processes, and waits until they have finished their pending work."""
    for p in processes:
        p.send_signal(signal.SIGCONT)
    for p in processes:
        wait_asleep(p.pid)


class Meter(harness.Proxy):
    """A proxy that runs under a profiling tool. TOOL is the command prefix; {dir} expands to the proxy's directory."""

    FIGURE = ""
    TOOL = ()
    REQUIRED_PROGRAMS = ()

    @classmethod
    def missing(cls):
        """Returns the reason why the tool cannot run on this host, or ''."""
        absent = [name for name in cls.REQUIRED_PROGRAMS if not shutil.which(name)]
        if absent:
            return "not installed: %s" % ", ".join(absent)
        # strace and vgdb both need ptrace, which containers can forbid.
        probe = subprocess.run(["strace", "-o", "/dev/null", "true"], capture_output=True, text=True, timeout=60)
        return "cannot trace processes on this host: %s" % probe.stderr.strip() if probe.returncode else ""

    def __init__(self, cluster, directives=None, program=None):
        self.cluster = cluster
        self.nodes = [node.proc for node in cluster.nodes]
        super().__init__(cluster, dict(DIRECTIVES, **(directives or {})), program=program)

    def start(self, wait=True):
        self.argv = [arg.format(dir=self.dir) for arg in self.TOOL] + self.argv
        return super().start(wait)

    def wait_idle(self):
        wait_asleep(self.pid)

    def round(self, conns):
        """Sends the requests of all connections as one batch and reads the replies. One connection needs no lockstep.
        """
        if len(conns) == 1:
            conns[0].send()
            conns[0].receive()
            return
        self.wait_idle()
        stop([self.proc])
        for conn in conns:
            conn.send()
        stop(self.nodes)
        resume([self.proc])
        stop([self.proc])
        resume(self.nodes)
        self.proc.send_signal(signal.SIGCONT)
        for conn in conns:
            conn.receive()

    def samples(self, row, count):
        """Runs `count` samples and yields the number of units in each. The caller reads the counters after each yield.
        """
        conns, units = row.setup(self)
        try:
            for _ in range(WARMUP_ROUNDS):
                self.round(conns)
            self.begin()
            for _ in range(count):
                for _ in range(row.rounds):
                    self.round(conns)
                yield units * row.rounds
        finally:
            for conn in conns:
                conn.client.close()

    def measure(self, row):
        """Returns the counts per unit of a workload. The entry FIGURE is the one that is compared with the baseline.
        """
        found = [{name: n / units for name, n in self.take().items()} for units in self.samples(row, SAMPLES)]
        return min(found, key=lambda counts: counts[self.FIGURE])

    def detail(self, name):
        """Returns a hint for investigating the cost of the workload `name`, which was just measured."""
        raise NotImplementedError

    def begin(self):
        """Resets the counters."""
        raise NotImplementedError

    def take(self):
        """Returns the counts since begin() or the previous take()."""
        raise NotImplementedError


class Instructions(Meter):
    """Counts the user-space instructions of all threads. Periodic work is excluded, because it grows on a slow host."""

    FIGURE = "instructions"
    TOOL = ("valgrind", "-q", "--tool=callgrind", "--callgrind-out-file={dir}/callgrind", "--toggle-collect=on_tick*", "--collect-atstart=yes")
    REQUIRED_PROGRAMS = ("valgrind", "vgdb", "strace")

    dumps = 0

    def dump(self):
        """Dumps and resets the counters, and returns the text of the dump."""
        self.wait_idle()
        done = subprocess.run(["vgdb", "--pid=%d" % self.pid, "dump"], capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, "vgdb: %s" % done.stderr
        self.dumps += 1
        path = os.path.join(self.dir, "callgrind.%d" % self.dumps)
        with open(path) as f:
            text = f.read()
        os.unlink(path)
        return text

    def begin(self):
        self.dump()

    def take(self):
        return {self.FIGURE: summary(self.dump())}

    def detail(self, name):
        return "./dev bench cost --profile %s shows the functions" % name

    def profile(self, row):
        """Returns (instructions per unit, function) pairs, most expensive first. Callees are excluded."""
        for units in self.samples(row, 1):
            costs = self_costs(self.dump())
        return sorted(((n / units, name) for name, n in costs.items()), reverse=True)

    def inlined(self, row, header):
        """Returns (instructions per unit, share of the total) for a header's inline functions, including their callees.
        """
        found = []
        for units in self.samples(row, 3):
            text = self.dump()
            cost = file_cost(text, header)
            found.append((cost / units, cost / summary(text)))
        return min(found)


def summary(text):
    """Returns the total instruction count of a callgrind dump."""
    return int(re.search(r"^summary: (\d+)", text, re.M).group(1))


def file_cost(text, path):
    """Returns the instructions that a callgrind dump attributes to one source file, including callees."""
    numbers = re.findall(r"^c?f[ile]=(\(\d+\)) .*%s$" % re.escape(path), text, re.M)
    cost, inside = 0, False
    for line in text.splitlines():
        if re.match(r"f[ile]=", line):
            inside = line[3:].split()[0] in numbers
        elif inside and re.match(r"[+*\-\d]\S* \d+$", line):
            cost += int(line.split()[1])
    return cost


def self_costs(text):
    """Returns the self cost of each function in a callgrind dump. The line after "calls=" is a callee's cost."""
    names = {}
    costs = collections.Counter()
    current = None
    called = False
    for line in text.splitlines():
        named = re.match(r"(c?fn)=\((\d+)\)(?: (.*))?$", line)
        if named:
            if named.group(3):
                names[named.group(2)] = named.group(3)
            if named.group(1) == "fn":
                current = named.group(2)
        elif line.startswith("calls="):
            called = True
        elif re.match(r"[+*\-\d]\S* \d+$", line):
            if not called:
                costs[current] += int(line.split()[1])
            called = False
    return {names[number]: n for number, n in costs.items()}


class SystemCalls(Meter):
    """Counts the system calls of all threads by kind, excluding polls that SIGSTOP interrupted."""

    FIGURE = "calls"
    TOOL = ("strace", "-D", "-f", "-qq", "-s", "0", "-e", "signal=none", "-o", "{dir}/calls")
    REQUIRED_PROGRAMS = ("strace",)

    def position(self):
        self.wait_idle()
        return os.path.getsize(os.path.join(self.dir, "calls"))

    def begin(self):
        self.seen = self.position()

    def take(self):
        begin, self.seen = self.seen, self.position()
        with open(os.path.join(self.dir, "calls"), "rb") as f:
            f.seek(begin)
            text = f.read(self.seen - begin).decode()
        self.names = collections.Counter(re.findall(r"^\d+ +(\w+)\(", text, re.M))
        counts = dict.fromkeys(KINDS, 0)
        for name, n in self.names.items():
            counts[kind_of(name)] += n
        counts["poll"] -= text.count("EINTR")
        counts[self.FIGURE] = sum(counts.values())
        return counts

    def detail(self, name):
        return "the last sample: " + ", ".join("%d %s" % (n, call) for call, n in self.names.most_common())


# ---- Environment


def program_output(*argv):
    """Returns a program's output, or '' if it is not installed."""
    try:
        return subprocess.run(argv, capture_output=True, text=True, timeout=30).stdout.strip()
    except OSError:
        return ""


def package_version(name):
    return program_output("dpkg-query", "-W", "-f=${Version}", name) or "unknown"


def compiler_of(path):
    """Returns the compiler name and version that are embedded in a binary."""
    with open(path, "rb") as f:
        image = f.read()
    for name, pattern in (("clang", rb"clang version ([\d.]+)"), ("gcc", rb"GCC: \([^)]*\) ([\d.]+)")):
        found = re.search(pattern, image)
        if found:
            return "%s %s" % (name, found.group(1).decode())
    return "unknown"


def has_avx2():
    """Returns whether libc uses its AVX2 routines on this host. valgrind supports no newer extensions."""
    with open("/proc/cpuinfo") as f:
        return "avx2" in f.read().split()


def host_environment():
    """Returns the versions of everything other than Keyway that affects the counts."""
    found = {name: package_version(name) for name in ("libc6", "libuv1", "libjemalloc2", "valgrind")}
    found["node"] = (re.findall(r" v=(\S+)", program_output(harness.redis_server(), "--version")) or ["unknown"])[0]
    found["compiler"] = compiler_of(harness.bin_path("keyway-proxy"))
    found["avx2"] = "yes" if has_avx2() else "no"
    return found
