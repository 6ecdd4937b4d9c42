"""The workloads of `./dev bench meta`: requests, locks, failover, slot map updates and large states.

Each workload has a function that takes one sample. A `dedicated` workload receives the service class and starts its own
instance. The others receive the shared instance, which has a leader and is fully replicated.
"""

import contextlib
import os
import subprocess
import threading
import time
import uuid

import generator
import harness
import measure
import meta_harness
import meta_load
import meta_services

MS = 1000.0  # microseconds per millisecond
MB = 1 << 20
HOUR_MS = 3600000
WAITERS_PER_CONNECTION = 1000  # the metadata API allows 1,024


class Row:
    """A workload. If `compare_etcd` is set, it also runs against etcd."""

    def __init__(self, name, title, sample, compare_etcd=False, dedicated=False):
        self.name, self.title, self.sample, self.compare_etcd, self.dedicated = name, title, sample, compare_etcd, dedicated


# ---- Requests


def load(workload, clients, seconds):
    """Sends requests directly to the leader, which needs the fewest network hops."""

    def sample(service):
        watched = service.pids()
        argv = meta_load.common_args(service, [service.leader()], workload, "--clients", clients, "--seconds", seconds,
                                   "--warmup", seconds / 5, "--keys", 1000)
        if workload == "get":
            fill = meta_load.common_args(service, [service.leader()], "put", "--sequential", "--requests", 1000, "--clients", 8)
            meta_load.run(fill)
        with measure.ExternalLoad(watched) as others, measure.CpuTimer({"nodes": watched}) as cpu:
            result = meta_load.run(argv, seconds)
        if result["missing"]:
            raise AssertionError("%d reads found nothing" % result["missing"])
        result["others_share"] = round(others.share, 3)
        result["nodes_cpu"] = cpu.spent["nodes"]
        return result

    return sample


# ---- Locks


def locks(clients, seconds):
    """Each client acquires and releases its own lock. The pair counts as one request."""

    def sample(service):
        watched = service.pids()
        argv = meta_load.common_args(service, [service.leader()], "lock", "--clients", clients, "--seconds", seconds,
                                   "--warmup", seconds / 5)
        with measure.ExternalLoad(watched) as others, measure.CpuTimer({"nodes": watched}) as cpu:
            result = meta_load.run(argv, seconds)
        result["others_share"] = round(others.share, 3)
        result["nodes_cpu"] = cpu.spent["nodes"]
        return result

    return sample


def locks_by_proxy(clients, seconds):
    """Runs the lock workload through a proxy, between two halves of a direct run so that noise affects both."""

    def pairs_at(service, target, secret, part):
        argv = ["--protocol", service.protocol, "--targets", target, "--workload", "lock", "--clients", clients,
                 "--seconds", seconds * part, "--warmup", seconds / 5]
        return meta_load.run(argv + (["--secret", secret] if secret else []), seconds)

    def sample(service):
        with contextlib.ExitStack() as stack:
            shard = harness.Cluster(1)  # Without one, the proxy cannot confirm its users.
            stack.callback(shard.stop)
            proxy = harness.Proxy(shard, {"meta-nodes": service.cluster.addresses(), "meta-secret": service.secret, "workers": 1})
            stack.callback(proxy.stop)
            leader = service.leader().addr
            direct = pairs_at(service, leader, service.secret, 0.5)["requests"]
            through = pairs_at(service, "%s:%d" % (harness.HOST, proxy.port), "", 1)
            direct += pairs_at(service, leader, service.secret, 0.5)["requests"]
        return {**through, "share": through["requests"] / direct}

    return sample


def handovers(leader, waiters, count):
    """Queues `waiters` on one lock. Returns the median microseconds from release to next grant over `count` handoffs.
    """
    name = "queue:%d" % time.monotonic_ns()
    conns = [leader.raw(timeout=60) for _ in range(-(-waiters // WAITERS_PER_CONNECTION))]
    times = []
    with leader.raw(timeout=60) as c:
        c.ok("LOCK", "ACQUIRE", name, "OWNER", "first", "PX", HOUR_MS)
        for i in range(waiters):  # fill connections in turn, so replies arrive in queue order
            conns[i // WAITERS_PER_CONNECTION].cmd("LOCK", "ACQUIRE", name, "OWNER", i, "PX", HOUR_MS, "WAIT", HOUR_MS)
            if (i + 1) % WAITERS_PER_CONNECTION == 0 or i + 1 == waiters:
                harness.wait_until(lambda i=i: meta_harness.pairs(c("LOCK", "INFO", name))["waiters"] == i + 1, 60, "the queue")
        owner = "first"
        for i in range(count):
            began = time.monotonic()
            c.cmd("LOCK", "RELEASE", name, "OWNER", owner)
            if not isinstance(conns[i // WAITERS_PER_CONNECTION].read(), int):
                raise AssertionError("the lock was not handed over")
            times.append((time.monotonic() - began) * 1e6)
            c.read()
            owner = i
    for conn in conns:
        conn.close()
    return sorted(times)[len(times) // 2]


def queue(waiters, count):
    def sample(service):
        leader = service.leader()
        return {"handover_us": handovers(leader, waiters, count), "handover_short_us": handovers(leader, count + 1, count)}

    return sample


# ---- Failover


def failover(kills, workload="failover"):
    """Repeatedly kills the leader with SIGKILL. The killed node restarts and catches up before the next kill."""

    def sample(service):
        gaps = []
        for _ in range(kills):
            service.wait_caught_up()
            leader = service.leader()
            others = [node for node in service.nodes if node is not leader]
            result = meta_load.run(meta_load.common_args(service, others, workload, "--kill", leader.pid))
            gaps.append(result["gap_us"] / MS)
            service.restart(leader)
        service.wait_caught_up()
        return {"gaps_ms": gaps}

    return sample


# ---- Slot map updates


def nodes_text(ports, swapped):
    """Returns CLUSTER NODES output for three shards. If `swapped` is set, two of them exchange their slots."""
    ranges = ["0-5460", "5461-10922", "10923-16383"]
    if swapped:
        ranges[0], ranges[1] = ranges[1], ranges[0]
    lines = []
    for i, port in enumerate(ports):
        node_id, primary = "%040x" % (i + 1), "%040x" % (i - len(ranges) + 1)
        address = "%s:%d@%d" % (harness.HOST, port, port + 10000)
        if i < len(ranges):
            epoch = 10 + i + (100 if swapped else 0)
            lines.append("%s %s %smaster - 0 0 %d connected %s" % (node_id, address, "" if i else "myself,", epoch, ranges[i]))
        else:
            lines.append("%s %s slave %s 0 0 1 connected" % (node_id, address, primary))
    return "\n".join(lines) + "\n"


def texts():
    """Returns two slot maps of the same six nodes. The nodes do not exist, so the leader never modifies the maps."""
    ports = [harness.free_port() for _ in range(6)]
    return [nodes_text(ports, swapped) for swapped in (False, True)]


def push(watchers, changes, at_leader=False):
    """Measures delivery to watchers that are spread across all nodes or, like proxies, all connected to the leader."""

    def sample(service):
        directory = harness.temp_dir("bench-meta")
        files = []
        for number, text in enumerate(texts()):
            files.append(os.path.join(directory, "%d" % number))
            with open(files[-1], "w") as f:
                f.write(text)
        service.wait_caught_up()
        leader = service.leader()
        argv = meta_load.common_args(service, [leader] if at_leader else service.nodes, "push", "--leader", leader.addr,
                                   "--watchers", watchers, "--changes", changes, "--text-a", files[0], "--text-b", files[1])
        return meta_load.run(argv)

    return sample


def proxies(count, changes):
    """Measures delivery to real proxies by polling their map versions. The result includes the polling time."""

    def sample(service):
        started = []
        try:
            settings = {"meta-nodes": service.cluster.addresses(), "meta-secret": service.secret, "workers": 1}
            for _ in range(count):
                started.append(harness.Proxy(None, dict(settings), wait=False))
            gaps = proxy_gaps(service, started, changes)
        finally:
            for proxy in started:
                proxy.stop()
        return {"push_p50_ms": sorted(gaps)[len(gaps) // 2], "push_max_ms": max(gaps)}

    return sample


def map_version(client):
    for line in client.ok("INFO", "metadata").split(b"\r\n"):
        if line.startswith(b"meta_map_version:"):
            return int(line.split(b":")[1])
    return 0


def proxy_gaps(service, started, changes):
    """Returns the milliseconds from sending each change until every proxy has it."""
    pair = texts()
    gaps = []
    with service.leader().raw() as leader:
        version = leader.ok("KEYWAY", "ATTACH", pair[1], "REPLACE")
        clients = [harness.wait_until(proxy.client, 20, "a proxy") for proxy in started]
        for client in clients:
            harness.wait_until(lambda c=client: map_version(c) >= version, 20, "the map at a proxy")
        for number in range(changes):
            began = time.monotonic()
            version = leader.ok("KEYWAY", "ATTACH", pair[number % 2], "REPLACE")
            for client in clients:
                while map_version(client) < version:
                    assert time.monotonic() < began + 20, "a proxy did not receive the slot map"
            gaps.append((time.monotonic() - began) * 1000)
        for client in clients:
            client.close()
    return gaps


# ---- Large states


class Fill:
    def __init__(self, table, records, size):
        self.table, self.records, self.size = table, records, size

    def write(self, service):
        argv = meta_load.common_args(service, [service.leader()], "put", "--table", self.table, "--sequential", "--keys",
                                   self.records, "--requests", self.records, "--size", self.size, "--clients", 4, "--pipeline", 256)
        return meta_load.run(argv, 600)


class HeldLocks:
    """Like Fill, but creates held locks."""

    def __init__(self, records):
        self.records = records

    def write(self, service):
        began = time.monotonic()
        with service.leader().raw(timeout=60) as c:
            for first in range(0, self.records, 1000):
                numbers = range(first, min(first + 1000, self.records))
                for reply in c.pipeline([("LOCK", "ACQUIRE", "order:%014d" % n, "OWNER", uuid.UUID(int=n), "PX", HOUR_MS) for n in numbers]):
                    if not isinstance(reply, int):
                        raise AssertionError("cannot acquire a free lock: %r" % reply)
        return {"seconds": time.monotonic() - began}


def number(node, section, name):
    return int(node.info(section)[name])


def snapshot_seconds(node):
    """Returns how long the newest snapshot took to write, from the creation of its file to the final rename."""
    names = [name for name in os.listdir(node.data) if name.startswith("snapshot-") and not name.endswith(".meta")]
    paths = [os.path.join(node.data, name) for name in names if "tmp" not in name]
    if not paths:
        return None
    newest = max(paths, key=os.path.getmtime)
    fields = subprocess.run(["stat", "-c", "%.9W %.9Z", newest], capture_output=True, text=True, check=True).stdout.split()
    return float(fields[1]) - float(fields[0])


def watch(service, rate, seconds):
    """Sends a slow stream of writes to the leader and PINGs to every node.

    Returns the write results and the maximum PING latency in milliseconds of a standalone Redis and of the nodes. The
    latter includes event loop stalls and scheduling delays. The standalone Redis shows the scheduling delays alone.
    """
    plain = harness.Server().start()
    plain.protocol, plain.secret = meta_services.Keyway.protocol, ""
    longest, failures = {}, []

    def probe(probed, node):
        argv = meta_load.common_args(probed, [node], "ping", "--rate", 500, "--seconds", seconds)
        try:
            longest[node] = meta_load.run(argv, seconds)["max_us"] / MS
        except generator.LoadFailed as e:
            failures.append(e)

    threads = [threading.Thread(target=probe, args=(plain, plain))]
    threads += [threading.Thread(target=probe, args=(service, node)) for node in service.nodes]
    for thread in threads:
        thread.start()
    argv = meta_load.common_args(service, [service.leader()], "put", "--rate", rate, "--seconds", seconds)
    try:
        writes = meta_load.run(argv, seconds)
    finally:
        for thread in threads:
            thread.join()
        plain.kill()
    if failures:
        raise failures[0]
    return writes, longest.pop(plain), max(longest.values())


SNAPSHOT_WINDOWS = 10
WRITE_RATE = 300
# Snapshot often enough to measure. All three nodes write their snapshots to one disk at once, so relax the disk
# watchdog.
STATE_DIRECTIVES = {"snapshot-entries": 1000, "disk-timeout": 20000}


def state(fills, seconds):
    """Measures a new service with a large state. The same load first runs on the empty service as a baseline."""

    def sample(service_class):
        service = service_class(STATE_DIRECTIVES)
        try:
            return state_sample(service, fills, seconds)
        except generator.LoadFailed as e:
            raise AssertionError("%s%s" % (e, exit_messages(service)))
        finally:
            service.close()

    return sample


def exit_messages(service):
    """Returns the last log line of each node that has exited."""
    ended = [node for node in service.nodes if not node.alive()]
    return "".join("; node %d exited: %s" % (node.id, node.log().strip().splitlines()[-1]) for node in ended)


def max_stat(service, section, name):
    return max(number(node, section, name) for node in service.nodes)


def state_sample(service, fills, seconds):
    empty_writes, _, empty_ping = watch(service, WRITE_RATE, seconds)
    empty_stall = max_stat(service, "raft", "longest_turn_us") / MS
    before = max_stat(service, "memory", "used_memory")
    written = sum(fill.write(service)["seconds"] for fill in fills)
    service.wait_caught_up()
    filled_stall = max_stat(service, "raft", "longest_turn_us") / MS
    snapshots = {node.id: number(node, "raft", "snapshots") for node in service.nodes}
    # The reported window is the one in which the last node completes a snapshot. A busy host needs more than one.
    for _ in range(SNAPSHOT_WINDOWS):
        writes, plain_ping, ping = watch(service, WRITE_RATE, seconds)
        taken = min(number(node, "raft", "snapshots") - snapshots[node.id] for node in service.nodes)
        if taken >= 1:
            break
    else:
        raise AssertionError("not every node completed a snapshot")
    records = sum(fill.records for fill in fills)
    used = max_stat(service, "memory", "used_memory")
    return {
        "records": records,
        "fill_per_second": records / written,
        "used_mb": used / MB,
        "record_bytes": (used - before) / records,
        "rss_mb": max_stat(service, "memory", "used_memory_rss") / MB,
        "snapshot_s": max(snapshot_seconds(node) for node in service.nodes),
        "snapshots": taken,
        "stall_ms": max_stat(service, "raft", "longest_turn_us") / MS,
        "stall_cpu_ms": max_stat(service, "raft", "longest_turn_cpu_us") / MS,
        "stall_empty_ms": empty_stall,
        "stall_fill_ms": filled_stall,
        "ping_max_ms": ping,
        "ping_empty_max_ms": empty_ping,
        "ping_plain_max_ms": plain_ping,
        "write_p50_us": writes["p50_us"],
        "write_p99_us": writes["p99_us"],
        "write_max_us": writes["max_us"],
        "write_empty_p50_us": empty_writes["p50_us"],
        "write_empty_p99_us": empty_writes["p99_us"],
        "write_empty_max_us": empty_writes["max_us"],
    }


def workloads(options):
    """Returns the workloads. --quick reduces their size by a factor of 100."""
    part = 100 if options.quick else 1
    many = 64
    count = "{:,}".format
    changes = 5 if options.quick else 20
    scripts, records, held = 100000 // part, 1000000 // part, 100000 // part
    # Even --quick must write enough for a snapshot.
    stream = 4 if options.quick else 12
    kills = -(-options.kills // options.rounds)
    waiters = 200 if options.quick else 10000
    real = 3 if options.quick else 50
    return [
        Row("put-1", "100-byte writes, 1 client", load("put", 1, options.seconds), compare_etcd=True),
        Row("put-64", "100-byte writes, 64 clients", load("put", many, options.seconds), compare_etcd=True),
        Row("get-1", "Linearizable reads, 1 client", load("get", 1, options.seconds), compare_etcd=True),
        Row("get-64", "Linearizable reads, 64 clients", load("get", many, options.seconds), compare_etcd=True),
        Row("failover", "Leader killed, time to next write", failover(kills), compare_etcd=True),
        Row("push-50", "Slot map update, 50 watchers across all nodes", push(50, changes)),
        Row("push-50-leader", "Slot map update, 50 watchers on the leader", push(50, changes, at_leader=True)),
        Row("push-proxies", "Slot map update, %d proxies" % real, proxies(real, changes)),
        Row("state-scripts", "%s scripts of 500 bytes and %s rules of 100 bytes" % (count(scripts), count(scripts)),
            state([Fill("scripts", scripts, 500), Fill("families", scripts, 100)], stream), dedicated=True),
        Row("state-locks", "%s records of 100 bytes" % count(records), state([Fill("families", records, 100)], stream), dedicated=True),
        Row("lock-1", "Lock and unlock, 1 client", locks(1, options.seconds), compare_etcd=True),
        Row("lock-64", "Lock and unlock, 64 clients", locks(many, options.seconds), compare_etcd=True),
        Row("lock-proxy-1", "Lock and unlock through a proxy, 1 client", locks_by_proxy(1, options.seconds)),
        Row("lock-proxy-64", "Lock and unlock through a proxy, 64 clients", locks_by_proxy(many, options.seconds)),
        Row("lock-failover", "Leader killed, time to next lock", failover(kills, "lock-failover"), compare_etcd=True),
        Row("lock-queue", "Lock handoff, %s waiters" % count(waiters), queue(waiters, 50)),
        Row("lock-held", "%s held locks" % count(held), state([HeldLocks(held)], stream), dedicated=True),
    ]
