#!/usr/bin/python3
"""
Run three metadata nodes under load while they are killed, frozen and partitioned, and while their disks stall or fail.
Checks:

* A single-writer register never decreases, and ends at the last acknowledged value or a later attempt.
* A compare-and-set counter ends at exactly the number of successful increments, each with a unique version.
* A linearizable read sees every write that was acknowledged before it started.
* A retried request with an ID is applied once, and all nodes end with the same records.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import argparse
import os
import random
import subprocess
import sys
import threading
import time

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path[:0] = [HERE, os.path.join(os.path.dirname(HERE), "support")]

import harness  # noqa: E402
import processes  # noqa: E402
import meta_harness  # noqa: E402
import preflight  # noqa: E402
import relay as relays  # noqa: E402
import schedule  # noqa: E402

WRITERS, COUNTERS, READERS = 4, 3, 2
REPLY_TIMEOUT_S = 0.5  # short, so that clients quickly give up on a frozen leader
# Errors after which a request can safely be retried with the same ID.
RETRY = (b"NOTLEADER", b"NOLEADER", b"NOQUORUM", b"INDOUBT", b"BUSY")


class Checker:
    """Collects the acknowledged operations and the invariant violations of all client threads."""

    def __init__(self):
        self.lock = threading.Lock()
        self.failures = []
        self.acked = {}  # register -> last value acknowledged
        self.tried = {}  # register -> last value attempted
        self.increments = 0  # acknowledged counter increments
        self.versions = {}  # version returned for an increment -> value
        self.writes = self.reads = self.retries = 0
        self.longest_gap = 0.0
        self.last_write = time.monotonic()

    def fail(self, text):
        with self.lock:
            self.failures.append(text)
            should_print = len(self.failures) <= 20
        if should_print:
            print("FAILED: " + text, flush=True)

    def summary(self):
        return "%d writes and %d linearizable reads acknowledged" % (self.writes, self.reads)

    def wrote(self):
        with self.lock:
            now = time.monotonic()
            self.longest_gap = max(self.longest_gap, now - self.last_write)
            self.last_write = now
            self.writes += 1


class LeaderClient:
    """A client that follows the leader and retries failed requests with the same request ID."""

    def __init__(self, cluster, checker, rng, stop):
        self.cluster, self.checker, self.rng, self.stop = cluster, checker, rng, stop
        self.conn, self.port = None, None

    def close(self):
        if self.conn:
            self.conn.close()
        self.conn = None

    def _connect(self):
        if not self.port:
            self.port = self.rng.choice(self.cluster.nodes).port
        self.conn = harness.Client(self.port, timeout=REPLY_TIMEOUT_S, password=self.cluster.secret)

    def request(self, *args, read=False):
        """Sends a KEYWAY subcommand and returns the reply, which may be a ReplyError. Returns None if the run stops
        first.
        """
        prefix = ("KEYWAY", "LINEAR") if read else ("KEYWAY", "ID", "%032x" % self.rng.getrandbits(128))
        return self.send_with_retry(prefix + args)

    def send_with_retry(self, args, timeout_s=REPLY_TIMEOUT_S):
        """Sends a command until it gets a final reply. Returns None if the run stops first."""
        first = True
        while first or not self.stop.is_set():
            try:
                if not self.conn:
                    self._connect()
                self.conn.cmd(*args)
                reply = self.conn.read(timeout_s)
            except (OSError, harness.ConnectionClosed, harness.ReplyError):
                self.close()
                self.port = None
                time.sleep(0.01)
            else:
                text = str(reply).encode() if isinstance(reply, Exception) else b""
                if not text.startswith(RETRY):
                    return reply
                self.port = None
                if text.startswith(b"NOTLEADER"):
                    self.port = int(text.rsplit(b":", 1)[1].strip(b"'\" "))
                self.close()
                time.sleep(0.005)
            if not first:
                self.checker.retries += 1
            first = False
        return None


def writer(me, link, checker, stop):
    key = "register:%d" % me
    value, version = 0, 0
    while not stop.is_set():
        value += 1
        checker.tried[key] = value
        reply = link.request("PUT", "config", key, value)
        if reply is None:
            return
        if not isinstance(reply, int) or reply <= version:
            checker.fail("PUT of %s=%d returned %r after version %d" % (key, value, reply, version))
            return
        version = reply
        checker.acked[key] = value
        checker.wrote()


def counter(link, checker, stop):
    while not stop.is_set():
        version = link.request("VERSION", "config", "counter", read=True)
        held = link.request("GET", "config", "counter", read=True)
        if version is None or held is None and stop.is_set():
            return
        value = int(held or 0) + 1
        reply = link.request("PUT", "config", "counter", value, "EXPECT", version)
        if reply is None:
            return
        if isinstance(reply, Exception):
            if not str(reply).startswith("CONFLICT"):
                checker.fail("a counter PUT returned %s" % reply)
            continue
        with checker.lock:
            checker.increments += 1
            again = checker.versions.setdefault(reply, value)
        if again != value:
            checker.fail("version %d was given to two writes, of %d and %d" % (reply, again, value))
        checker.wrote()


def reader(link, checker, rng, stop):
    while not stop.is_set():
        key = "register:%d" % rng.randrange(WRITERS)
        minimum = checker.acked.get(key, 0)
        reply = link.request("GET", "config", key, read=True)
        if isinstance(reply, Exception):
            checker.fail("a read returned %s" % reply)
        elif reply is None and minimum and not stop.is_set():
            checker.fail("%s is gone, %d was acknowledged" % (key, minimum))
        elif reply is not None and int(reply) < minimum:
            checker.fail("stale read of %s: %d, but %d was acknowledged before" % (key, int(reply), minimum))
        checker.reads += 1


# ---------------------------------------------------------------------------------------------------------- faults


class Faults:
    """Injects faults. Each is brief or leaves a working majority, and heal() reverts all of them."""

    def __init__(self, cluster, relay, disks, clocks, rng):
        self.cluster, self.relay, self.disks, self.clocks, self.rng = cluster, relay, disks, clocks, rng
        self.joined, self.last_id = None, max(node.id for node in cluster.nodes)
        self.leader_or_any = lambda: (rng.random() < 0.6 and cluster.current_leader()) or rng.choice(cluster.nodes)

    def kill(self):
        node = self.leader_or_any()
        node.kill()
        return "kill -9 of node %d" % node.id

    def kill_all(self):
        for node in self.cluster.nodes:
            node.kill()
        return "kill -9 of all nodes"

    def end(self):
        node = self.leader_or_any()
        try:
            node.terminate()
        except subprocess.TimeoutExpired:
            raise AssertionError("node %d did not exit after SIGTERM:\n%s" % (node.id, node.log()[-4000:]))
        return "SIGTERM of node %d" % node.id

    def freeze(self):
        node = self.leader_or_any()
        if not node.alive():  # it may have exited after an earlier disk fault
            node.start()
        node.stop()
        return "SIGSTOP of node %d" % node.id

    def isolate(self):
        node = self.leader_or_any()
        self.relay.isolate(node.id)
        return "node %d isolated" % node.id

    def one_way(self):
        """Cuts one direction of a link of the leader. Two followers send nothing to each other."""
        leader = self.cluster.leader().id
        follower = self.rng.choice([node.id for node in self.cluster.nodes if node.id != leader])
        a, b = self.rng.sample([leader, follower], 2)
        self.relay.cut((a, b))
        return "partition from node %d to %d" % (a, b)

    def _break_disk(self, command):
        """Injects a disk fault into one node and returns the node. The node is designed to exit in response."""
        node = self.leader_or_any()
        node.proc.expect_exit()
        self.disks.control(node, command)
        return node

    def disk_stall(self):
        node = self._break_disk("stall 5000")
        return "disk of node %d stalls" % node.id

    def disk_fails(self):
        node = self._break_disk("fail EIO")
        return "disk of node %d fails" % node.id

    def disk_full(self):
        node = self._break_disk("fail ENOSPC")
        return "disk of node %d is full" % node.id

    def clock_jump(self):
        node = self.leader_or_any()
        step = self.rng.choice(("+3600", "-3600", "+315360000", "-86400"))
        self.clocks.set(node, step)
        return "clock of node %d set %s s" % (node.id, step)

    def change_members(self, done, *args):
        """Sends KEYWAY META until done(voter IDs) is true. An election can interrupt a membership change."""

        def voters():
            leader = self.cluster.current_leader()
            return [m["id"] for m in leader.status()["members"] if m["voter"]] if leader else None

        def changed():
            now = voters()
            if now is None or done(now):
                return now is not None
            with self.cluster.leader().raw(timeout=60) as c:
                c("KEYWAY", "META", *args)
            return False

        harness.wait_until(changed, 60, "META %s %s" % args[:2])

    def members(self):
        """Adds a fourth node, which heal() removes again. Node IDs are never reused."""
        self.last_id += 1
        self.joined = self.cluster.add_node(self.last_id)
        self.change_members(lambda voters: self.joined.id in voters, "ADD", self.joined.id, self.joined.full_addr)
        return "node %d joins" % self.joined.id

    def remove_joined(self):
        joined, self.joined = self.joined, None
        joined.proc.expect_exit()  # a removed node exits
        self.change_members(lambda voters: joined.id not in voters, "REMOVE", joined.id)
        self.cluster.nodes.remove(joined)
        joined.wait_exit(60)

    def heal(self):
        if self.joined:
            self.remove_joined()
        self.relay.cut()
        for node in self.cluster.nodes:
            self.disks.control(node, None)
            self.clocks.set(node, "+0")
            if node.frozen:
                node.cont()
        self.revive()

    def revive(self):
        """Restarts the nodes that have exited. A node can still exit shortly after its disk fault was cleared."""
        for node in self.cluster.nodes:
            if not node.alive():
                node.start(wait=False)


NAMES = ("kill", "kill_all", "end", "freeze", "isolate", "one_way", "disk_stall", "disk_fails", "disk_full", "clock_jump", "members")


class Disks:
    """Injects faults into each node's data directory with a preloaded library (tools/disk_shim.c)."""

    def __init__(self):
        self.shim = harness.bin_path("libdisk_shim.so")

    def usable(self):
        return os.path.exists(self.shim) and not harness.SANITIZER

    def environment(self, node):
        return {"LD_PRELOAD": self.shim, "DISK_SHIM_DIR": node.data, "DISK_SHIM_CONTROL": os.path.join(node.dir, "order")}

    def control(self, node, command):
        path = os.path.join(node.dir, "order")
        if command:
            with open(path, "w") as f:
                f.write(command + "\n")
        elif os.path.exists(path):
            os.unlink(path)


class Clocks:
    """Shifts each node's wall clock with a preloaded library (tools/clock_shim.c)."""

    def __init__(self):
        self.shim = harness.bin_path("libclock_shim.so")

    def usable(self):
        return os.path.exists(self.shim) and not harness.SANITIZER

    def _path(self, node):
        return os.path.join(node.dir, "clock")

    def environment(self, node):
        return {"LD_PRELOAD": self.shim, "CLOCK_SHIM_FILE": self._path(node)}

    def set(self, node, step):
        with open(self._path(node) + ".new", "w") as f:
            f.write(step)
        os.replace(self._path(node) + ".new", self._path(node))


def preloads(node, parts):
    """Merges the environment variables of several preloaded libraries."""
    env = {}
    for part in parts:
        for name, value in part.environment(node).items():
            env[name] = env[name] + " " + value if name == "LD_PRELOAD" and name in env else value
    return env


def start_cluster(count, disks, clocks):
    """Starts a metadata service whose Raft traffic passes through a relay. Returns (cluster, relay)."""
    cluster = meta_harness.MetaCluster(count, start=False, directives={"snapshot-entries": "500", "election-timeout": 300})
    relay = relays.Relay(
        {node.id: node.raft_port for node in cluster.nodes},
        lambda: {node.id: node.proc.pid for node in cluster.nodes if node.proc and node.alive()},
    )
    peers = " ".join("%d=%s:%d:%d" % (n.id, harness.HOST, n.port, relay.listen_ports[n.id]) for n in cluster.nodes)
    for node in cluster.nodes:
        node.directives["peers"] = peers
        node.directives["announce"] = harness.HOST  # `peers` lists the relay's port, not the node's
        clocks.set(node, "+0")
        env = preloads(node, [part for part in (disks, clocks) if part.usable()])
        node.env = {**os.environ, **env} if env else None
    cluster.start()
    return cluster, relay


class Run:
    checker_class, client_class = Checker, LeaderClient

    def __init__(self, seed, names, disks, clocks, count=3):
        self.rng = random.Random(seed)
        self.checker, self.stop = self.checker_class(), threading.Event()
        self.disks = disks
        self.cluster, self.relay = start_cluster(count, disks, clocks)
        self.faults = Faults(self.cluster, self.relay, disks, clocks, self.rng)
        self.done = dict.fromkeys(names, 0)
        self.unknown = 0
        self.threads = []

    def _work(self, what, *args):
        rng = random.Random(self.rng.random())
        link = self.client_class(self.cluster, self.checker, rng, self.stop)

        def run():
            try:
                what(*[link if a is LeaderClient else rng if a is random else a for a in args])
            except Exception as e:  # a thread that died unnoticed would weaken the checks
                self.checker.fail("%s raised %r" % (what.__name__, e))
            finally:
                link.close()

        self.threads.append(threading.Thread(target=run, daemon=True))
        self.threads[-1].start()

    def start_load(self):
        for me in range(WRITERS):
            self._work(writer, me, LeaderClient, self.checker, self.stop)
        for _ in range(COUNTERS):
            self._work(counter, LeaderClient, self.checker, self.stop)
        for _ in range(READERS):
            self._work(reader, LeaderClient, self.checker, random, self.stop)
        self.progress("before the first fault")

    def progress(self, when, count=50):
        minimum = self.checker.writes + count
        began = time.monotonic()

        def progressing():
            self.faults.revive()
            return self.checker.writes >= minimum

        try:
            harness.wait_until(progressing, 40, "writes " + when)
        except harness.WaitTimeout:
            logs = "\n".join("--- node %d\n%s" % (node.id, node.log()[-2000:]) for node in self.cluster.nodes)
            self.checker.fail("no writes %s\n%s" % (when, logs))
        return time.monotonic() - began

    def inject_fault(self, name):
        self.checker.longest_gap = 0.0
        text = getattr(self.faults, name)()
        time.sleep(self.rng.uniform(0.1, 2.5))  # the duration of the fault
        self.faults.heal()
        again = self.progress("after " + text)
        print("%-32s longest write stall %5.2f s, recovered in %.2f s" % (text, self.checker.longest_gap, again), flush=True)
        self.done[name] += 1

    def stop_load(self):
        self.faults.heal()
        self.progress("at the end")
        self.stop.set()
        for thread in self.threads:
            thread.join(60)
            if thread.is_alive():
                self.checker.fail("a client hangs")
        self.settle()

    def settle(self):
        """Waits until all nodes run and have applied a new write. A node with a failed disk cannot, and exits late."""
        target = 0

        def settled():
            nonlocal target
            self.faults.revive()
            leader = self.cluster.current_leader()
            if leader is None:
                return False
            if not target:
                with leader.raw(timeout=5) as c:
                    written = c("KEYWAY", "PUT", "config", "settled", "x")
                target = written if isinstance(written, int) else 0
            statuses = self.cluster._statuses().values()
            indexes = {s["applied_index"] for s in statuses}
            return target and len(statuses) == len(self.cluster.nodes) and len(indexes) == 1

        harness.wait_until(settled, 60, "all nodes to restart and catch up")

    def final_check(self):
        self.check_records()
        self.check_replicas("config")
        if self.relay.lost_bytes == 0 and {"isolate", "one_way"} & {n for n, count in self.done.items() if count}:
            self.checker.fail("the relay dropped no bytes, so the partitions had no effect")
        return not self.checker.failures

    def check_records(self):
        checker = self.checker
        with self.cluster.leader().raw() as c:
            for key, value in checker.acked.items():
                found = int(c.ok("KEYWAY", "LINEAR", "GET", "config", key) or 0)
                if not value <= found <= checker.tried[key]:
                    checker.fail("%s is %d; acknowledged %d, attempted %d" % (key, found, value, checker.tried[key]))
            found = int(c.ok("KEYWAY", "LINEAR", "GET", "config", "counter") or 0)
        # Each client may have had one increment in flight when the run stopped.
        if not checker.increments <= found <= checker.increments + COUNTERS:
            checker.fail("the counter is %d after %d acknowledged increments" % (found, checker.increments))

    def check_replicas(self, table):
        records = []
        for node in self.cluster.nodes:
            with node.raw() as c:
                cursor, items = c.ok("KEYWAY", "SCAN", table, 0, "COUNT", 100000)
                records.append(sorted(zip(items[0::3], items[1::3], items[2::3])))
        if any(each != records[0] for each in records):
            self.checker.fail("the nodes do not hold the same records: %r" % records)

    def close(self):
        self.stop.set()
        try:
            processes.check()
        except AssertionError as e:
            self.checker.fail(str(e))
        self.cluster.close(check=False)  # a node with a failed disk may exit with an error
        self.relay.close()


def main(run_class=Run, about=__doc__):
    options = argparse.ArgumentParser(description=about, formatter_class=argparse.RawDescriptionHelpFormatter)
    schedule.add_options(options)
    options = options.parse_args()
    schedule.check_only(NAMES, options)
    preflight.end()
    names = list(NAMES)
    disks, clocks = Disks(), Clocks()
    skipped = 0
    for part, prefix in ((disks, "disk_"), (clocks, "clock_")):
        if not part.usable():
            skipped += sum(name.startswith(prefix) for name in names)
            names = [name for name in names if not name.startswith(prefix)]
    faults = schedule.faults(names, options)
    print("seed %d" % options.seed, flush=True)
    run = run_class(options.seed, names, disks, clocks)
    try:
        run.start_load()
        for name in faults:
            run.inject_fault(name)
            if run.checker.failures:
                break
        run.stop_load()
        good = run.final_check()
    finally:
        run.close()
    checker = run.checker
    good = good and not checker.failures
    print("%s, %d retries, %d bytes lost in partitions" % (checker.summary(), checker.retries, run.relay.lost_bytes))
    print("%d passed, %d failed, %d skipped" % (sum(run.done.values()) if good else 0, len(checker.failures), skipped))
    return 0 if good else 1


if __name__ == "__main__":
    sys.exit(main())
