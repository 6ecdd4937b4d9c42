"""The two sides of `./dev bench events`: Keyway and plain Redis Cluster, each with three shards of two nodes.

A side runs one event, in a process of its own. Where the host permits it, every server has its own network namespace.
"""

import collections
import contextlib
import os
import re
import signal
import subprocess
import sys
import time

import events_load
import harness
import meta_harness
from events_host import Unavailable

sys.path.append(os.path.join(harness.REPO, "tests", "chaos"))
import net  # noqa: E402

SHARDS = 3
SETTLE_S = 1.5  # before and after an event, to catch a late failover
# The production settings that plain Redis Cluster shares. All others keep the server's defaults.
SHARED = ("cluster-enabled", "appendonly", "appendfsync", "protected-mode", "user", "masteruser", "masterauth")
LOGGED = {"failovers": "Setting secondary replication ID", "full_syncs": "sync: Finished with success"}


class NeedsOperator(Exception):
    """The side has not recovered by itself."""


class Node(harness.Server):
    @property
    def log_path(self):
        return self.dir + ".log"  # not on the disk that an event fills

    def _write_production_settings(self):
        path = super()._write_production_settings()
        if not self.module:
            with open(path) as f:
                lines = [line for line in f if line.partition(" ")[0] in SHARED]
            with open(path, "w") as f:
                f.writelines(lines)
        return path


class Cluster(harness.Cluster):
    def __init__(self, disk, **options):
        self.disk = disk
        super().__init__(SHARDS, 1, exact=True, **options)

    def new_server(self, program, directory, *arguments):
        if self.disk and not self.nodes:
            self.disk(directory)
        return Node(program, directory, *arguments)


class Side:
    """`primary` and `replica` are the initial nodes of the first shard. `disk` mounts a file system for that primary."""

    def __init__(self, gigabytes, disk):
        self.gigabytes = gigabytes
        try:
            self.net = net.Net()
        except (net.NetworkUnavailable, FileNotFoundError) as e:
            self.net, self.net_error = None, e
        self.cross_slot, self.others, self.clients = [], [], []
        self.start(disk)
        self.primary, self.replica = self.cluster.nodes[0], self.cluster.nodes[SHARDS]
        self.streams = [
            events_load.Stream(self.servers, [self.cluster.key(shard, "writer%d" % max(i, 1))], read_only=i == 0)
            for shard in range(SHARDS)
            for i in range(1 + events_load.WRITERS)
        ]
        try:
            self.begin()
        except NeedsOperator as e:
            raise AssertionError("The cluster did not become ready: %s" % e)

    def machines(self, count):
        return [self.net.host() if self.net else harness.LOCAL for _ in range(count)]

    def key(self, name):
        """Returns a key of the first shard, in a slot that the steady load does not use."""
        return self.cluster.key(0, name, n=1)

    def client(self):
        """Returns a client for key(). Its errors count."""
        self.clients.append(events_load.Client(self.servers, self.key("")))
        return self.clients[-1]

    def add_expiring_keys(self):
        self.streams.append(events_load.ExpiringStream(self.servers, [self.key("session")]))
        self.wait_served()

    @contextlib.contextmanager
    def without_load(self):
        with contextlib.ExitStack() as stack:
            for stream in self.streams + self.cross_slot:
                stack.enter_context(stream.running)
            yield

    def idle_slots(self, shard):
        """Returns the longest range of a shard's slots that no client uses."""
        used = [harness.slot_of(self.cluster.tag(shard, n)) for n in range(3)]
        bounds = sorted([self.cluster.shard_slot(shard), *used, self.cluster.shard_slot(shard + 1)])
        return max((range(low + 1, high) for low, high in zip(bounds, bounds[1:])), key=len)

    # ------------------------------------------------------------------------------------------------------- faults

    @contextlib.contextmanager
    def stopped(self, *servers):
        """Stops processes. Their kernel still acknowledges TCP segments."""
        for server in servers:
            server.proc.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for server in servers:
                server.proc.send_signal(signal.SIGCONT)

    def stall(self, seconds, *servers):
        with self.stopped(*servers):
            time.sleep(seconds)

    def crash(self, *servers):
        """Kills processes while each of their clients has a request in flight. Otherwise, chance would decide which side
        has more errors."""
        streams = [stream for stream in self.streams if self.cluster.owner(stream.slot) in servers]
        with self.stopped(*servers):
            harness.wait_until(lambda: all(time.monotonic() - (s.waiting_since or 1e18) > 0.05 for s in streams), what="requests in flight")
            for stream in self.streams + self.cross_slot:
                stream.clock_from = time.monotonic()
            for server in servers:
                server.kill()

    def kill(self, node, how=signal.SIGKILL):
        node.kill(how)

    def restart(self, node, how=signal.SIGKILL):
        self.kill(node, how)
        time.sleep(1)
        node.start()

    def _connect(self, node, connected):
        """Drops all packets to and from a node's host, or stops doing so."""
        if not self.net:
            raise Unavailable("needs network namespaces (%s)" % self.net_error)
        node.machine.set_reachable(connected)
        self.net.cut(*[(lost, host) for lost in self.net.hosts for host in self.net.hosts if not lost.reachable and host is not lost])

    def drop_packets(self, node, seconds):
        self._connect(node, False)
        time.sleep(seconds)
        self._connect(node, True)

    def lose_host(self, node):
        self._connect(node, False)
        node.freeze()  # a killed process would close its connections

    def reboot_host(self, node):
        """Follows lose_host(). Its peers never learn that the old connections have closed."""
        node.kill()
        self._connect(node, True)
        node.start()

    # ----------------------------------------------------------------------------------------------------- recovery

    def wait(self, condition, what, seconds=45):
        try:
            harness.wait_until(lambda: condition() or time.sleep(0.1), seconds)
        except harness.WaitTimeout:
            raise NeedsOperator("waited %d s for %s" % (seconds, what))

    def wait_served(self):
        now = time.monotonic()
        self.wait(lambda: all(stream.served_at > now for stream in self.streams + self.cross_slot), "every client to be served", self.RECOVERY_S)

    def wait_recovered(self):
        """Waits until every client is served, and every running node is a primary or a replica that could replace one."""
        self.wait_served()
        self.wait(self.is_redundant, "the replicas", 45 + 60 * self.gigabytes)

    def is_redundant(self):
        nodes = {node: node.info("replication") for node in self.cluster.live_nodes()}
        replicas = [node for node, info in nodes.items() if info.get("master_link_status") == "up"]
        return len(nodes) - len(replicas) == SHARDS and self.can_promote(replicas)

    def wait_rewritten(self):
        fields = ("aof_rewrite_in_progress", "aof_rewrite_scheduled", "rdb_bgsave_in_progress")
        self.wait(lambda: all(node.info("persistence")[field] == "0" for node in (self.primary, self.replica) for field in fields),
                  "the forks to finish", 45 + 60 * self.gigabytes)  # fmt: skip

    def settle(self):
        self.wait_recovered()
        time.sleep(SETTLE_S)
        self.wait_recovered()

    # ------------------------------------------------------------------------------------------------------ results

    def begin(self):
        """Starts the measurement. An event calls it again after it has loaded its data."""
        self.settle()
        self.clear_figures()

    def clear_figures(self):
        self.baseline = self._count_logged()
        for stream in self.streams + self.cross_slot:
            stream.longest_s = 0
            stream.errors.clear()

    def _count_logged(self):
        text = harness.processes.read_logs([node.log_path for node in self.cluster.nodes])
        return collections.Counter({name: len(re.findall(line, text)) for name, line in LOGGED.items()})

    def finish(self, operator):
        """Stops the load and returns the results. `operator` is the reason why the side needs one, or None."""
        counts = {name: count - self.baseline[name] for name, count in self._count_logged().items()}
        status = self.status() if operator else None
        now = time.monotonic()
        is_down = bool(operator) and any(stream.served_at < now - 1 for stream in self.streams + self.cross_slot)
        is_forced = is_down and self.force_failover()
        readable = is_forced or not is_down
        for stream in self.streams + self.cross_slot:
            stream.stopped.set()

        def summary(streams, clients):
            for stream in streams if readable else ():
                stream.thread.finish()
            audits = [stream.audit() if readable else None for stream in streams]
            return {
                "stall_s": max(stream.stall_s() for stream in streams),
                "errors": sum((client.errors for client in streams + clients), collections.Counter()),
                "messages": sorted({client.last_error for client in streams + clients if client.errors and client.last_error}),
                **{name: None if None in audits else sum(audit.get(name, 0) for audit in audits) for name in ("lost", "torn")},
            }

        cross_slot = summary(self.cross_slot, []) if self.cross_slot else None
        result = summary(self.streams, self.clients)
        if result["lost"] is not None and not operator:
            result["lost"] += self.count_lost_in_migration()
        return {**result, **counts, "operator": operator, "status": status, "forced": is_forced, "cross_slot": cross_slot}


class Redis(Side):
    RECOVERY_S = 45
    meta = None

    def start(self, disk):
        # The default delay would only slow down the setup.
        self.cluster = Cluster(disk, machines=self.machines(2 * SHARDS), module=False, config={"repl-diskless-sync-delay": 0})
        for node in self.cluster.nodes:
            del node.config["repl-diskless-sync-delay"]
            node("CONFIG", "SET", "repl-diskless-sync-delay", 5)
        self.servers = self.cluster.nodes

    def can_promote(self, replicas):
        return True

    def plan_failover(self):
        self.replica("CLUSTER", "FAILOVER")

    def begin_migration(self, source, target):
        self.cluster.move(self.idle_slots(source)[0], self.cluster.nodes[target]).begin()

    def resume_migration(self):
        """The slot stays open, as it does when a fault interrupts redis-cli."""

    def count_lost_in_migration(self):
        return 0

    def status(self):
        return None

    def force_failover(self):
        return False


class Keyway(Side):
    RECOVERY_S = 25  # longer than 'busy-timeout' and 'request-timeout'
    migrating_keys = ()

    def start(self, disk):
        self.cluster = Cluster(disk, machines=self.machines(2 * SHARDS))
        # The slots of the transaction would otherwise move to one shard before most events.
        self.meta = meta_harness.MetaCluster(3, {"election-timeout": None}, machines=self.machines(3))
        self.meta.attach(self.cluster)
        self.proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": self.meta.secret}, machine=self.machines(1)[0])
        self.servers, self.others = [self.proxy], [*self.meta.nodes, self.proxy]
        self.cross_slot = [events_load.Stream(self.servers, [self.cluster.key(shard, "transfer", n=2) for shard in (0, 1)])]

    def can_promote(self, replicas):
        in_sync = self.meta.in_sync()
        return all(in_sync.get(node.id) for node in replicas)

    def plan_failover(self):
        self.meta.leader().keyway("FAILOVER", self.primary.addr)

    def begin_migration(self, source, target):
        """Starts to migrate slots with keys, and pauses, so that the migration cannot finish before the faults."""
        slots = self.idle_slots(source)[:1000]
        self.migrating_keys = [key for key in map("moving:{}".format, range(8000)) if harness.slot_of(key) in slots]
        with self.proxy.client() as c:
            c.ok("MSET", *(word for key in self.migrating_keys for word in (key, 1)))
        with self.meta.raw() as c:
            nodes = self.cluster.nodes
            c.ok("KEYWAY", "RESHARD", "SLOTS", "%d-%d" % (slots[0], slots[-1]), "FROM", nodes[source].id, "TO", nodes[target].id)
            c.ok("KEYWAY", "PAUSE", "move")

    def resume_migration(self):
        self.meta.leader().keyway("RESUME", "move")

    def count_lost_in_migration(self):
        with self.proxy.client() as c:
            return sum(not c.ok("EXISTS", key) for key in self.migrating_keys)

    def _cli(self, *words):
        argv = [harness.bin_path("keyway-cli"), *words, "--meta", self.meta.leader().addr]
        env = {**os.environ, "KEYWAY_META_SECRET": self.meta.secret}
        return subprocess.run(argv, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120).stdout

    def status(self):
        return self._cli("status")

    def force_failover(self):
        """Makes the first shard's only surviving copy serve, which shows what it lacks. Returns True if that worked."""
        survivors = [node for node in (self.primary, self.replica) if node in self.cluster.live_nodes()]
        if len(survivors) != 1:
            return False
        output = self._cli("failover", survivors[0].addr, "--force", "--to", survivors[0].addr)
        try:
            self.wait_served()
        except NeedsOperator:
            print("A forced failover did not restore service: %s" % output, file=sys.stderr)
            return False
        return True


SIDES = {"keyway": Keyway, "redis": Redis}
