"""
Measure how Keyway's cost grows with the number of shards, proxies and clients.

  shards      Idle cost, request cost and failover time of real shards. Only the first shard has a replica.
  stand-ins   One proxy and one metadata node in front of stand-in nodes, with a replica for each shard
  clients     Backend connections for blocked, tracking, WATCH and WAIT clients
  tls         A storm of TLS reconnects
  rebalance   The plan of `rebalance --by load` for three hot leaderboards on one shard

All processes share this host. If they saturate it, CPU shares are too low and elapsed times too high.

  ./dev bench scale >build/scale.md && ./dev bench charts build/scale.md
"""

import argparse
import contextlib
import json
import os
import resource
import selectors
import socket
import ssl
import statistics
import subprocess
import time
from pathlib import Path
from unittest import mock

import baseline
import harness
import measure
import meta_harness
import preflight
import stand_ins
import tls_harness
from harness import wait_until
from transaction_costs import BASELINE
from transactions import number, print_table

KEYWAY = "Keyway"
BENCH_LOAD = harness.bin_path("bench_load")  # the baseline has none
CLIENTS = 200  # that use tracking, WATCH or WAIT
# The cluster bus is quadratic on one host, so the nodes rarely ping each other.
NODE_CONFIG = {"cluster-node-timeout": 120000, "cluster-require-full-coverage": "no", "cluster-replica-no-failover": "yes",
               "hz": 2, "maxclients": 15000, **measure.NODE_CONFIG}


def start_shards(stack, shards, replicas):
    """Returns the primaries, followed by the replicas. They start from a node table, because gossip would take minutes."""
    nodes = [harness.Server(config=NODE_CONFIG, cluster=True) for _ in range(shards + replicas)]
    for node in nodes:
        node.port, node.bus_port = harness.free_port(), harness.free_port()
    addresses = ["%s@%d" % (node.addr, node.bus_port) for node in nodes]
    table = stand_ins.cluster_nodes(addresses, shards) + "vars currentEpoch %d lastVoteEpoch 0\n" % shards
    for index, node in enumerate(nodes):
        Path(node.dir, "nodes.conf").write_text(stand_ins.as_seen_by(table, addresses[index]))
        node.id = stand_ins.node_id(index)
        stack.callback(node.spawn().kill)
    for node in nodes:
        wait_until(lambda: b"cluster_state:ok" in node("CLUSTER", "INFO"), 120, "the cluster to start")
    wait_until(lambda: harness.replicas_online(nodes[:replicas]) == replicas, 120, "the replicas")
    return nodes


class System:
    """Real shards, a metadata node, and proxies with one worker each."""

    def __init__(self, stack, shards, replicas, proxies, **settings):
        self.shards, self.nodes = shards, start_shards(stack, shards, replicas)
        self.meta = stack.enter_context(meta_harness.MetaCluster(1, {"down-after": 10000, **baseline.meta_directives()}))
        self.leader = self.meta.leader()
        self.leader.keyway("ATTACH", self.nodes[0]("CLUSTER", "NODES"))
        self.wait_in_sync()
        if BASELINE not in harness.bin_path(""):  # it lacks the setting
            self.leader.keyway("PUT", "config", "channels-spread", "yes")
            settings["channels-spread"] = "yes"
        settings = {"workers": 1, "meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET, **settings}
        self.proxies = [harness.Proxy(None, settings, wait=False) for _ in range(proxies)]
        for proxy in self.proxies:
            stack.callback(proxy.kill)
        for proxy in self.proxies:
            wait_until(lambda: call(proxy, "DBSIZE") == 0, 120, "a proxy to reach every shard")

    def wait_in_sync(self):
        if BASELINE not in harness.bin_path(""):  # it has no in-sync sets
            self.meta.wait_in_sync(timeout=120)

    def key(self, shard):
        return next(key for key in map(str, range(10**6)) if (harness.slot_of(key) + 0.5) * self.shards // harness.SLOTS == shard)

    def total(self, section, field):
        return sum(int(node.info(section)[field]) for node in self.nodes)


def call(proxy, *command):
    with proxy.client() as client:
        return client(*command)


def connect(stack, proxies, count):
    return [stack.enter_context(proxies[n % len(proxies)].client()) for n in range(count)]


def cpu_percent(groups, seconds):
    """Returns the share of a core that each group of processes uses, per process."""
    began = time.monotonic()
    with measure.CpuTimer(groups) as cpu:
        time.sleep(seconds)
    return [100 * spent / (time.monotonic() - began) / len(groups[name]) for name, spent in cpu.spent.items()]


def compare(options, title, heading, sizes, sample):
    """Prints a table with a column for each size. sample(stack, size) yields (measurement, value) for one build."""
    results = {}
    for size in sizes:
        for name, bin_dir in options.builds.items():
            with mock.patch.dict(os.environ, KEYWAY_BIN_DIR=bin_dir), contextlib.ExitStack() as stack:
                try:
                    for measurement, value in sample(stack, size):
                        results.setdefault(measurement, {})[name, size] = value
                except (AssertionError, OSError, harness.ConnectionClosed, subprocess.SubprocessError) as error:
                    print("\n%s did not finish with %s: %s" % (name, heading % size, repr(error)[:200]))
    rows = [[measurement, name, *(cell(values.get((name, size))) for size in sizes)]
            for measurement, values in results.items() for name in options.builds]
    print_table(title, ["Measurement", "Build", *(heading % size for size in sizes)], rows)


def cell(value):
    return number(value, 1 if isinstance(value, float) and value < 100 else 0)


# ---- Real shards


def traffic(system, seconds):
    """Returns the kB per second that the nodes send."""
    nodes = [node for node in system.nodes if node.alive()]

    def counters():
        replies = [(node("INFO", "stats"), time.monotonic()) for node in nodes]
        return [(harness.parse_info(reply), len(reply), at) for reply, at in replies]

    before = counters()
    time.sleep(seconds)
    rates = [(int(last["total_net_output_bytes"]) - int(first["total_net_output_bytes"]) - ours) / (ended - began)
             for (first, ours, began), (last, _, ended) in zip(before, counters())]
    return sum(rates) / 1000


def load_generator(proxy, *args):
    return [BENCH_LOAD, "--targets", "%s:%d" % (harness.HOST, proxy.port), *map(str, args)]


def get_us(proxy, pipeline):
    argv = load_generator(proxy, "--workload", "get", "--pipeline", pipeline, "--seconds", 0.3, "--warmup", 2000, "--watch", proxy.pid)
    result = json.loads(subprocess.run(argv, stdout=subprocess.PIPE, timeout=120, check=True).stdout)
    assert not result["errors"], result["first_error"]
    return 1e6 * result["watched_cpu_seconds"][0] / result["requests"]


def publish_us(system, publisher, subscriber):
    """Returns the CPU time of the busiest node for each message to one channel."""
    batch, batches = 50, 6
    with measure.CpuTimer({node: [node.proc.pid] for node in system.nodes if node.alive()}) as cpu:
        for _ in range(batches):
            replies = set(publisher.pipeline([("PUBLISH", "news", "x")] * batch))
            assert replies == {1}, replies
            subscriber.read_n(batch)
    return 1e6 * max(cpu.spent.values()) / (batch * batches)


def failover_ms(system):
    """Returns the time from a primary's crash until every proxy has accepted a write to its shard."""
    key = system.key(0)
    system.wait_in_sync()
    system.nodes[0].kill()
    began = time.monotonic()
    for proxy in system.proxies:
        wait_until(lambda: call(proxy, "SET", key, 1) == b"OK", 60, "the failover")
    return round(1000 * (time.monotonic() - began))


def run_shards(options):
    def sample(stack, shards):
        system = System(stack, shards, 1, options.proxies)
        time.sleep(2)  # for the work that follows a start
        yield "Idle: sent by all nodes, kB/s", traffic(system, options.seconds)
        groups = {"each proxy": [proxy.pid for proxy in system.proxies], "metadata leader": [system.leader.pid],
                  "each node": [node.proc.pid for node in system.nodes]}
        yield from zip(("Idle: CPU of %s, %%" % name for name in groups), cpu_percent(groups, options.seconds))
        yield "Idle: memory of a proxy, MB", measure.anonymous_bytes(system.proxies[0].pid) / 1e6
        for title, pipeline in (("GET", 1), ("GET at pipeline depth 32", 32)):
            yield "%s: proxy CPU, µs" % title, statistics.median(get_us(system.proxies[0], pipeline) for _ in range(3))
        yield "Failover after a crash, ms", failover_ms(system)
        publisher, subscriber = connect(stack, system.proxies, 2)
        subscriber.ok("SUBSCRIBE", "news")
        yield "PUBLISH: CPU of the busiest node, µs", statistics.median(publish_us(system, publisher, subscriber) for _ in range(3))
        for title, process in (("One shard down", system.nodes[-1]), ("Metadata service down too", system.leader)):
            process.kill()
            time.sleep(1)
            yield "%s: sent by all nodes, kB/s" % title, traffic(system, options.seconds)

    compare(options, "Real shards", "%d shards", options.shards, sample)


# ---- Stand-in nodes


def run_stand_ins(options):
    def cost(name, nodes, process):
        time.sleep(2 * options.seconds)
        sent, began = nodes.sent.value, time.monotonic()
        yield "%s: CPU, %%" % name, cpu_percent({name: [process.pid]}, 2 * options.seconds)[0]
        yield "%s: node tables read, kB/s" % name, (nodes.sent.value - sent) / (time.monotonic() - began) / 1000
        yield "%s: memory, MB" % name, measure.anonymous_bytes(process.pid) / 1e6
        info = process.info("keyway" if isinstance(process, harness.Proxy) else "raft")
        if "topology_merges" in info:  # the baseline does not count them
            yield "%s: one merge, ms" % name, int(info["topology_merge_cpu_us"]) / int(info["topology_merges"]) / 1000

    def sample(stack, shards):
        (real,) = start_shards(stack, 1, 0)
        nodes = stack.enter_context(contextlib.closing(stand_ins.StandIns(shards, real)))
        proxy = harness.Proxy(["%s:%d" % (nodes.hosts[0], nodes.port)], {"workers": 1}, wait=False)
        stack.callback(lambda: proxy.proc and proxy.kill())
        wait_until(lambda: call(proxy, "GET", "x") is None, 120, "the proxy to route a request")
        yield from cost("Proxy without the metadata service", nodes, proxy)
        proxy.kill()
        real("ACL", "SETUSER", real.user, "-cluster|failover")  # stand-ins cannot take leases, so leave failover to them
        meta = meta_harness.MetaCluster(1, {"down-after": 10000, **baseline.meta_directives()})
        leader = meta.leader()
        stack.callback(leader.kill)
        leader.keyway("ATTACH", stand_ins.as_seen_by(nodes.table, nodes.addresses[0]))
        yield from cost("Metadata leader", nodes, leader)

    compare(options, "Stand-in nodes", "%d shards", options.stand_ins, sample)


# ---- Many clients


def waiter_connections(system, count):
    before = system.total("clients", "connected_clients")
    with contextlib.ExitStack() as stack:
        waiters = connect(stack, system.proxies, count)
        for waiter in waiters:
            waiter.cmd("BLPOP", "jobs", 0)
        wait_until(lambda: sum(int(proxy.info("clients")["blocked_clients"]) for proxy in system.proxies) == count, 120, "the waiters")
        time.sleep(1)  # a proxy counts a waiter before its connection is open
        added = system.total("clients", "connected_clients") - before
        call(system.proxies[0], "RPUSH", "jobs", *range(count))
        assert sorted(int(waiter.read()[1]) for waiter in waiters) == list(range(count)), "an element was lost"
    return added


def connections_opened(system, rounds, *steps):
    """Returns the connections that the nodes accept while every client sends each step's commands."""
    before = system.total("stats", "total_connections_received")
    with contextlib.ExitStack() as stack:
        clients = connect(stack, system.proxies, CLIENTS)
        for commands in steps * rounds:
            for n, client in enumerate(clients):
                client.send(b"".join(harness.encode(*command.format(n).split()) for command in commands))
            for client in clients:
                assert not any(isinstance(reply, harness.ReplyError) for reply in client.read_n(len(commands))), commands
        return system.total("stats", "total_connections_received") - before - len(system.nodes)


class TlsClient:
    """Sends one GET. It computes its first message in advance, so that this process is not the bottleneck of a storm."""

    def __init__(self, context):
        self.incoming, self.outgoing, self.sock = ssl.MemoryBIO(), ssl.MemoryBIO(), socket.socket()
        self.tls, self.request, self.reply = context.wrap_bio(self.incoming, self.outgoing), harness.encode("GET", "x"), None
        self.sock.setblocking(False)
        self.advance()

    def advance(self):
        with contextlib.suppress(ssl.SSLWantReadError):
            if self.request:
                self.tls.write(self.request)
                self.request = None
            self.reply = self.tls.read()

    def on_ready(self):
        """Returns True if it needs more input."""
        try:
            if not self.outgoing.pending:
                self.incoming.write(received := self.sock.recv(65536))
                if not received:
                    return False
                self.advance()
            self.sock.send(self.outgoing.read())
            return self.reply is None
        except OSError:
            return False


def tls_storm(port, clients):
    """Connects all clients at once. Returns the number that got no reply."""
    with selectors.DefaultSelector() as selector:
        for client in clients:
            client.sock.connect_ex((harness.HOST, port))
            selector.register(client.sock, selectors.EVENT_WRITE, client)
        while selector.get_map() and (events := selector.select(60)):
            for (sock, _, _, client), _ in events:
                selector.unregister(sock)
                if client.on_ready():
                    selector.register(sock, selectors.EVENT_READ, client)
    return sum(client.reply != b"$-1\r\n" for client in clients)


def run_tls(options):
    def sample(stack, count):
        authority, port = tls_harness.Authority(), harness.free_port()
        settings = {**authority.issue("proxy").directives(), "tls-auth-clients": "no", "tls-port": port, "maxclients": count + 10}
        (proxy,) = System(stack, 3, 0, 1, **settings).proxies
        context = authority.client_context()
        context.verify_mode = ssl.CERT_NONE
        clients = [TlsClient(context) for _ in range(count)]
        for client in clients:
            stack.enter_context(client.sock)
        bystander, longest, began = stack.enter_context(proxy.client(timeout=120)), 0, time.monotonic()
        with measure.CpuTimer({"proxy": [proxy.pid]}) as cpu:
            storm = harness.Worker(tls_storm, port, clients)
            while storm.is_alive():
                sent = time.monotonic()
                bystander("GET", "x")
                longest = max(longest, time.monotonic() - sent)
                storm.join(0.05)
        yield "Clients without a reply", storm.finish()
        yield "Elapsed time, s", time.monotonic() - began
        yield "Proxy CPU, s", cpu.spent["proxy"]
        yield "Slowest GET of a connected client, ms", round(1000 * longest)

    compare(options, "TLS reconnects to one worker", "%d clients", [options.clients], sample)


def run_clients(options):
    def sample(stack, shards):
        system = System(stack, shards, 0, 2)
        yield "Connections for %s clients in BLPOP" % number(options.clients), waiter_connections(system, options.clients)
        reads = ["GET " + system.key(shard) for shard in range(shards)]
        yield "Connections for %d tracking clients" % CLIENTS, connections_opened(system, 1, ["HELLO 3", "CLIENT TRACKING ON", *reads])
        yield "Connections opened for 2,000 transactions with WATCH", connections_opened(system, 10, ["WATCH {{a}}{}"], ["MULTI", "INCR {{a}}{}", "EXEC"])
        yield "Connections opened for 2,000 WAITs", connections_opened(system, 10, ["INCR {{a}}{}", "WAIT 1 10"])

    compare(options, "Many clients on two proxies", "%d shards", [12], sample)


# ---- Uneven load


def run_rebalance(options):
    def sample(stack, shards):
        system = System(stack, shards, 0, 1)
        boards = [name for name in ("board:%d" % n for n in range(100)) if harness.slot_of(name) < harness.SLOTS // shards][:shards]
        system.proxies[0].client().pipeline([("SET", "user:%d" % n, n) for n in range(5000)])
        commands = [word for board in boards for word in ("--command", "ZINCRBY %s 1 __rand__" % board)]
        load = load_generator(system.proxies[0], "--workload", "command", *commands, "--keys", 1000, "--seconds", 600)
        stack.callback(harness.stop_process, harness.spawn(load, subprocess.DEVNULL, None))
        time.sleep(3)

        argv = [harness.bin_path("keyway-cli"), "rebalance", "--by", "load", "--dry-run", "--meta", system.leader.addr]
        plan = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": meta_harness.SECRET}, capture_output=True, text=True, timeout=120)
        assert plan.returncode == 0, plan.stderr
        moves = [words for words in map(str.split, plan.stdout.splitlines()) if len(words) > 3 and ":" in words[0] and ":" in words[1]]
        yield "Slots to move", sum(int(words[2]) for words in moves)

    compare(options, "Three hot leaderboards on one shard", "%d shards", [3], sample)


SECTIONS = {"shards": run_shards, "stand-ins": run_stand_ins, "clients": run_clients, "tls": run_tls, "rebalance": run_rebalance}


def main(args):
    parser = argparse.ArgumentParser("./dev bench scale", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=SECTIONS, help="Run only these sections")
    for name, default, text in (
        ("--shards", [3, 12, 48, 100], "Run these numbers of real shards"),
        ("--stand-ins", [500], "Run these numbers of stand-in shards"),
        ("--proxies", 16, "Run this many proxies in front of the real shards"),
        ("--clients", 10000, "Use this many clients for BLPOP and for the TLS reconnects"),
        ("--seconds", 3, "Measure each idle cost for this many seconds"),
    ):
        parser.add_argument(name, type=int, nargs="+" if isinstance(default, list) else None, default=default, metavar="N",
                            help=text + " (default: %(default)s)")
    parser.add_argument("--baseline", action="store_true", help="Also build and run commit %s" % BASELINE)
    options = parser.parse_args(args)
    preflight.end()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    options.builds = {KEYWAY: harness.bin_path("")}
    if options.baseline:
        options.builds[BASELINE] = baseline.build(BASELINE, ["keyway-proxy", "keyway-meta", "keyway-cli", "keyway-module"])
    print("{date}, commit {commit}, Redis {redis}, {processors} CPUs ({processor})".format(**measure.host_info()))
    for section in options.only:
        SECTIONS[section](options)
    print("\nLoad average at the end: %.1f" % os.getloadavg()[1])
