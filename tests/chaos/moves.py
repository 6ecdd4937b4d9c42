#!/usr/bin/python3
"""
Migrate slots with `keyway-cli shard add`, `shard remove`, `reshard` and `rebalance` while clients read, write and scan
through two proxies. Primaries, replicas, metadata nodes, proxies and keyway-cli are killed or frozen in turn. In addition to
the checks of `./dev chaos failover`:

* After each migration, every key is on exactly one shard and its replicas, with the correct value and expiration time.
* All Redis nodes and the metadata service agree on the slot map, and no slot is left migrating or importing.
* No acknowledged write is lost, and cross-slot transactions stay atomic (see registers.py). Deleted keys that come back
  after a fault are counted.
* A scan through a proxy returns every key that existed for the entire scan.
* Clients never see MOVED, ASK, TRYAGAIN or CLUSTERDOWN, and see no errors at all unless a process fails.
  Only a cross-slot transaction may give up while one of its shards is unavailable.

Pass --durable 0 to test the atomic migration of Redis 8.8 and Valkey 9.1. Lost writes are then only counted.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import argparse
import collections
import os
import random
import subprocess
import sys
import time

import data
import failover
import harness
import registers
from harness import ReplyError, wait_until
from meta_harness import SECRET

KEYS = 5000
EXPIRE_AT_MS = 4000000000000  # key i expires at this time plus i
MAX_EXPIRY_DRIFT_MS = 2000  # MIGRATE sends a relative TTL, so the transfer time is added to it
CONVERGE_TIMEOUT_S = 20
COMMAND_TIMEOUT_S = 120
MAX_SLOTS = 3000
# Errors that are allowed during a fault: the outcome is unknown, or too few replicas were available.
ALLOWED_ERRORS = {"INDOUBT", "NOREPLICAS"}
ALLOWED_TRANSACTION_ERRORS = ALLOWED_ERRORS | {"TIMEOUT", "TRYAGAIN", "CLUSTERDOWN"}


class MigrationChecker(failover.FailoverChecker):
    fault_free_since = None  # start of the current migration if it has no fault, otherwise None
    had_fault = True
    resurrected = 0

    def __init__(self, durable):
        super().__init__(durable)
        self.errors = collections.Counter()
        self.scans, self.latest_ms = 0, 0

    def check_errors(self, replies, commands, sent, allowed):
        fault_free = self.fault_free_since and sent > self.fault_free_since
        if replies is None and fault_free:
            self.fail("connection closed unexpectedly after %r" % (commands,))
        for reply in replies or []:
            if isinstance(reply, ReplyError):
                self.errors[reply.code] += 1
                if fault_free or reply.code not in allowed:
                    self.fail("%r returned %s%r" % (commands, "without a fault: " if fault_free else "", reply))


class ErrorCheckingClient:
    """A client mixin that reports errors and closed connections to the checker."""

    allowed_errors = ALLOWED_ERRORS

    def send(self, *commands):
        sent = time.monotonic()
        replies = super().send(*commands)
        if not self.stop.is_set():
            self.checker.check_errors(replies, commands, sent, self.allowed_errors)
        return replies


class Writer(ErrorCheckingClient, failover.Writer):
    def step(self):
        if self.rng.random() < 0.2:
            self.sequence += 1
            self.write_cross_slot(self.rng.randrange(data.TAGS), "%d-%d" % (self.number, self.sequence))
        else:
            super().step()


class Reader(ErrorCheckingClient, failover.Reader):
    pass


class RegisterWriter(ErrorCheckingClient, registers.RegisterWriter):
    strict = False

    def excuses_resurrection(self):
        """A failover during a batch of MIGRATE can bring back a key that was just deleted (see limitations.md)."""
        excused = not self.strict and self.checker.had_fault
        self.checker.resurrected += excused
        return excused


class TransactionWriter(ErrorCheckingClient, registers.TransactionWriter):
    allowed_errors = ALLOWED_TRANSACTION_ERRORS


class Scanner(ErrorCheckingClient, data.Client):
    """Runs full scans in a loop. Abandons a scan if its connection closes."""

    def step(self):
        cursor, found, conn = b"0", set(), self.conn
        while not self.stop.is_set():
            replies = self.send(("SCAN", cursor, "MATCH", "k[0-9]*", "COUNT", self.rng.randrange(200, 2000)))
            if self.conn is not conn or isinstance(replies[0], ReplyError):
                return
            cursor, keys = replies[0]
            found.update(keys)
            if cursor == b"0":
                self.checker.scans += 1
                missed = {b"k%d" % i for i in range(KEYS)} - found
                if missed:
                    self.checker.fail("a scan missed %d keys: %s" % (len(missed), sorted(missed)[:5]))
                return
            time.sleep(0.002)


class Run(failover.Run):
    META_DIRECTIVES = {"move-together-for": 0}  # otherwise, the transactions would start migrations of their own

    def __init__(self, seed, durable, network=None):
        self.rejoined = collections.Counter()  # by address
        super().__init__(seed, durable, network)
        self.spares = [self.spare("spare-%d" % nth) for nth in range(1 + self.REPLICAS)]
        self.cluster.nodes += self.spares
        self.command = None  # the keyway-cli process
        self.faults = FAULTS
        self.changes = dict.fromkeys(CHANGES, 0)
        self.done = dict.fromkeys(FAULTS, 0)
        with self.proxies[0].client() as c:
            written = c.pipeline([("SET", "k%d" % i, "v%d" % i, "PXAT", EXPIRE_AT_MS + i) for i in range(KEYS)])
            assert set(written) == {b"OK"}, written

    def create_checker(self, durable):
        return MigrationChecker(durable)

    def create_clients(self):
        clients = [Writer(self, i) for i in range(6)] + [Reader(self, 6), Scanner(self, 7)]
        if self.checker.durable:
            tags = ["t%d" % tag for tag in range(data.TAGS)]
            clients += [RegisterWriter(self, 8, tags), TransactionWriter(self, 9, registers.Counters(tags[:6]))]
        return clients

    def spare(self, name):
        directory = os.path.join(self.cluster.dir, name)
        os.mkdir(directory)
        machine = self.net.host() if self.net else harness.LOCAL
        config = {**self.cluster.nodes[0].config, "bind": machine.host}
        return harness.Server(None, directory, config, cluster=True, machine=machine).start()

    # ---- cluster state

    def members(self):
        """Returns (KEYWAY NODES row, Server) pairs."""
        servers = {node.port: node for node in self.cluster.nodes}
        return [(row, servers[int(row["address"].rsplit(":", 1)[1])]) for row in self.nodes()]

    def healthy(self):
        members = self.members()
        primaries = [row["id"] for row, _ in members if row["role"] == "primary"]
        replicas = [row["primary"] for row, _ in members if row["role"] == "replica"]
        return (
            self.meta.leader().keyway("OPS") == []
            and sorted(primaries * self.REPLICAS) == sorted(replicas)
            and all(row["reachable"] == 1 and row["failed"] == 0 for row, _ in members)
            and harness.replicas_online([node for _, node in members]) == len(replicas)
        )

    def is_fenced(self, node):
        """Returns True if the node was removed because it failed as the target of an atomic handover."""
        return sum(meta.log().count("migration: Removed node %s " % node.addr) for meta in self.meta.nodes) > self.rejoined[node.addr]

    def rejoin(self, node):
        """Empties a fenced node and adds it as a replica again, as the log message tells an operator to."""
        while self.is_fenced(node):
            self.rejoined[node.addr] += 1
        wait_until(lambda: not self.meta.leader().keyway("OPS"), COMMAND_TIMEOUT_S, "the migration to finish")
        old_id = node("CLUSTER", "MYID")
        node.kill()

        def forgotten():
            for other in self.cluster.live_nodes():
                with other.client() as c:
                    c("CLUSTER", "FORGET", old_id)  # a Valkey node may have joined again
            return node not in [member for _, member in self.members()]

        wait_until(forgotten, 60, "the fenced node to leave the slot map")
        for name in {"nodes.conf", "dump.rdb"} & set(os.listdir(node.dir)):
            os.remove(os.path.join(node.dir, name))
        node.start()
        node.id = node("CLUSTER", "MYID").decode()
        replicas = collections.Counter(row["primary"] for row in self.nodes() if row["role"] == "replica")
        primary = min(self.shards(), key=lambda row: replicas[row["id"]])
        self.run_with_retries(["node", "add", node.addr, "--replica-of", primary["address"]])

    def wait_healthy(self):
        def fenced():
            return [node for node in self.cluster.nodes if self.is_fenced(node)]

        while True:
            wait_until(lambda: fenced() or self.healthy(), 60, "each shard to have a primary and its replicas in sync")
            if not fenced():
                return
            for node in fenced():
                self.rejoin(node)

    def has_spares(self):
        return len(self.nodes()) > self.initial_nodes

    def node_of(self, row):
        return next(node for other, node in self.members() if other["id"] == row["id"])

    # ---- topology changes

    def shards(self):
        return [row for row in self.nodes() if row["role"] == "primary"]

    def add(self):
        replicas = [arg for spare in self.spares[1:] for arg in ("--replica", spare.addr)]
        return ["shard", "add", self.spares[0].addr, *replicas, "--large"]

    def remove(self):
        """Removes the spares' shard, regardless of which spare is its primary. The spares are empty afterward."""
        return ["shard", "remove", self.spares[0].addr, "--large"]

    def reshard(self):
        source, target = self.rng.sample(self.shards(), 2)
        slots = self.rng.choice((1, 100, self.rng.randrange(1, MAX_SLOTS)))
        return ["reshard", "--slots", str(slots), "--from", source["id"], "--to", target["id"], "--large"]

    def rebalance(self):
        return ["rebalance", "--large"]

    def cli(self, args):
        env = dict(os.environ, KEYWAY_SECRET=SECRET)
        argv = [harness.bin_path("keyway-cli")] + args + ["--meta", ",".join(self.meta.addresses())]
        self.command = subprocess.Popen(argv, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        try:
            text = self.command.communicate(timeout=COMMAND_TIMEOUT_S)[0].decode()
        except subprocess.TimeoutExpired:
            self.command.kill()
            raise AssertionError("`keyway-cli %s` is still running after %d s: %r" % (" ".join(args), COMMAND_TIMEOUT_S, self.meta.leader().keyway("OPS")))
        return self.command.returncode, text

    def run_with_retries(self, args):
        """Runs keyway-cli, and repeats an interrupted `shard` command as an operator would."""
        for attempt in range(10):
            code, text = self.cli(args)
            if code == 0:
                return
            print("         exit code %d of `%s`: %s" % (code, " ".join(args), text.strip().rsplit("\n", 1)[-1]), flush=True)
            if self.checker.fault_free_since:
                self.checker.fail("keyway-cli failed without a fault: " + text)
            if args[0] in ("reshard", "rebalance"):
                return
            time.sleep(0.2)
        self.checker.fail("`keyway-cli %s` failed %d times" % (" ".join(args), attempt + 1))

    # ---- faults in addition to those of failover.py

    def nothing(self):
        pass

    def kill_command(self):
        """Kills keyway-cli, which has either not started the migration yet or only monitors it."""
        if self.command and self.command.poll() is None:
            self.command.kill()

    def freeze_replica(self):
        self.freeze(self.node("replica"), 3)

    def freeze_leader(self):
        leader = self.meta.leader()
        leader.stop()
        time.sleep(self.rng.uniform(0.05, 3))
        self.meta.heal()

    def freeze_proxy(self):
        proxy = self.rng.choice(self.proxies)
        proxy.proc.send_signal(harness.signal.SIGSTOP)
        time.sleep(self.rng.uniform(0.05, 1.5))
        proxy.proc.send_signal(harness.signal.SIGCONT)

    def pause(self):
        for args in (["ops", "pause"], ["ops", "resume"]):
            argv = [harness.bin_path("keyway-cli")] + args + ["--meta", ",".join(self.meta.addresses())]
            subprocess.run(argv, env=dict(os.environ, KEYWAY_SECRET=SECRET), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=60)
            time.sleep(self.rng.uniform(0, 0.5))

    # ---- one topology change with one fault

    def start_load(self):
        self.began = time.monotonic()
        for client in self.clients:
            client.start()

    def next_change(self):
        shares = [row["slots"] for row in self.shards()]
        other = "rebalance" if max(shares) - min(shares) > 1 else "reshard"
        return self.rng.choice(("reshard", other, "remove" if self.has_spares() else "add"))

    def migrate_with_fault(self, change, fault):
        delay = self.rng.uniform(0, self.rng.choice((0.3, 1.5)))
        args = CHANGES[change](self)
        print("%8.1f %s, and %s after %.2f s" % (time.monotonic() - self.began, " ".join(args), fault, delay), flush=True)
        self.checker.fault_free_since = time.monotonic() if fault == "nothing" else None
        self.checker.had_fault = fault != "nothing" or sum(self.done.values()) > self.done["nothing"]
        work = harness.Worker(self.run_with_retries, args)
        time.sleep(delay)
        self.faults[fault](self)
        ended = time.monotonic()
        work.finish(4 * COMMAND_TIMEOUT_S)
        self.wait_healthy()
        wait_until(self.served, failover.RECOVERY_TIMEOUT_S, "both proxies to serve all shards after " + fault)
        self.slowest = max(self.slowest, (time.monotonic() - ended, "%s with %s" % (change, fault)))
        self.checker.check_split_brain()
        self.check_slots()
        self.check_keys()
        self.checker.fault_free_since = None
        self.changes[change] += 1
        self.done[fault] += 1

    # ---- checks

    def disagreements(self):
        """Describes each node that disagrees with the metadata service's slot map or has open slots."""
        wanted, found = {}, []
        for first, last, place, *_ in self.meta.leader().keyway("SLOTS"):
            wanted.update(dict.fromkeys(range(first, last + 1), place[2].decode()))
        if len(wanted) != harness.SLOTS:
            return ["the metadata service has owners for only %d slots" % len(wanted)]
        for _, node in self.members():
            named = {}
            for node_id, _, _, ranges in self.cluster.node_table(node):
                for text in ranges:
                    first, _, last = text.partition("-")
                    named.update(dict.fromkeys(range(int(first), int(last or first) + 1), node_id))
            wrong = [slot for slot in wanted if named.get(slot) != wanted[slot]]
            if wrong:
                slot = wrong[0]
                found.append("%s: %d slots, such as %d: %s instead of %s" % (node.addr, len(wrong), slot, named.get(slot), wanted[slot]))
            if "[" in next(line for line in node("CLUSTER", "NODES").decode().splitlines() if "myself" in line):
                found.append("%s has open slots" % node.addr)
        return found

    def check_slots(self):
        try:
            wait_until(lambda: not self.disagreements(), CONVERGE_TIMEOUT_S, "all nodes to agree on the slot map")
        except harness.WaitTimeout:
            self.checker.fail("; ".join(self.disagreements()))

    def check_keys(self):
        with self.proxies[0].client() as c:
            values = c.pipeline([("GET", "k%d" % i) for i in range(KEYS)])
            expiries = c.pipeline([("PEXPIRETIME", "k%d" % i) for i in range(KEYS)])
        wrong = [i for i in range(KEYS) if values[i] != b"v%d" % i]
        if wrong:
            self.checker.fail("%d keys are lost, such as k%d: %r" % (len(wrong), wrong[0], values[wrong[0]]))
            return
        late_ms = max(abs(expiry - EXPIRE_AT_MS - i) for i, expiry in enumerate(expiries))
        self.checker.latest_ms = max(self.checker.latest_ms, late_ms)
        if late_ms > MAX_EXPIRY_DRIFT_MS:
            self.checker.fail("a key expires %d ms late" % late_ms)
        try:
            # After an atomic migration, the source may delete its copies in the background.
            wait_until(lambda: not self.misplaced_keys(), CONVERGE_TIMEOUT_S, "each key to be on one shard")
        except harness.WaitTimeout:
            self.checker.fail("; ".join(self.misplaced_keys()[:5]))
            return
        for row, node in self.members():
            if row["role"] == "replica":
                primary = self.node_of({"id": row["primary"]})
                same = lambda: set(node("KEYS", "k[0-9]*")) == set(primary("KEYS", "k[0-9]*"))  # noqa: E731
                wait_until(same, CONVERGE_TIMEOUT_S, "replica %s to have the keys of its primary" % node.addr)

    def misplaced_keys(self):
        """Describes the keys that are on two shards, and the internal keys other than those of transactions."""
        seen, found = {}, []
        for row, node in self.members():
            for key in node("KEYS", "*") if row["role"] == "primary" else []:
                if key in seen:
                    found.append("%r is on both %s and %s" % (key, seen[key], node.addr))
                elif key.startswith(b"keyway:") and not key.startswith(b"keyway:{"):
                    found.append("the internal key %r remains" % key)
                seen[key] = node.addr
        return found

    def transaction_keys(self):
        """Returns the locks and records of transactions. Tombstones are omitted, because they expire."""
        primaries = [node for row, node in self.members() if row["role"] == "primary"]
        return [key for node in primaries for key in node("KEYS", "keyway:{*") if b"}ended:" not in key]

    def final_check(self):
        super().final_check()
        wait_until(lambda: not self.transaction_keys(), 40, "all transactions to finish: %r" % self.transaction_keys()[:5])
        with self.proxies[0].client() as c:
            for client in self.clients:
                if isinstance(client, (RegisterWriter, TransactionWriter)):
                    client.final_check(c)


CHANGES = {"reshard": Run.reshard, "rebalance": Run.rebalance, "add": Run.add, "remove": Run.remove}
FAULTS = {
    name: getattr(Run, name)
    for name in (
        "nothing", "kill_primary", "kill_replica", "freeze_primary", "freeze_primary_long", "freeze_replica", "planned", "kill_leader",
        "freeze_leader", "kill_leader_and_primary", "no_majority", "kill_proxy", "freeze_proxy", "kill_command", "pause",
    )
}


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--seconds", type=float, default=1800)
    options.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    options.add_argument("--durable", type=int, default=1)
    options.add_argument("--replicas", type=int, default=1, help="Start this many replicas per shard (default: %(default)s)")
    options.add_argument("--only", help="Inject only these comma-separated faults")
    options = options.parse_args()
    Run.REPLICAS = options.replicas
    print("seed %d" % options.seed, flush=True)
    run = Run(options.seed, options.durable)
    if options.only:
        run.faults = {name: run.faults[name] for name in options.only.split(",")}
    checker = run.checker
    try:
        run.start_load()
        while time.monotonic() < run.began + options.seconds and not checker.failures:
            run.migrate_with_fault(run.next_change(), run.rng.choice(list(run.faults)))
        run.final_check()
    except AssertionError as e:
        checker.fail(str(e))
    finally:
        if checker.failures:
            print(run.meta.tails(40))
        run.close()
    print("%d requests, %d scans; errors: %s; keys expire at most %d ms late; %d deleted keys came back" % (
        checker.requests, checker.scans, ", ".join("%d %s" % (n, code) for code, n in checker.errors.items()) or "none", checker.latest_ms, checker.resurrected))
    print("changes: %s; faults: %s; slowest recovery: %.1f s after %s" % (
        ", ".join("%d %s" % (n, name) for name, n in run.changes.items()),
        ", ".join("%d %s" % (n, name) for name, n in run.done.items()), *run.slowest))
    print("%d passed, %d failed, 0 skipped" % (0 if checker.failures else sum(run.done.values()), len(checker.failures)))
    return 1 if checker.failures else 0


if __name__ == "__main__":
    sys.exit(main())
