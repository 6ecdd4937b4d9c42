#!/usr/bin/python3
"""
Migrate slots with `keyway-cli shard add`, `shard remove`, `reshard` and `rebalance` while clients read, write and scan
through two proxies. Each migration meets one fault of `./dev chaos failover`, or keyway-cli is killed. In addition to the
checks of that scenario:

* After each migration, every key is on exactly one shard and its replicas, with the correct value and expiration time.
* Large sorted sets, which are copied in parts while clients write to them, keep every member and every increment.
* All Redis nodes and the metadata service agree on the slot map, and no slot is left migrating or importing.
* A scan through a proxy returns every key that existed for the entire scan.
* Clients never see MOVED, ASK, TRYAGAIN or CLUSTERDOWN, and see no errors at all unless a process fails.
  Only a cross-slot transaction, or a request that has waited for `request-timeout`, may give up on a shard.
  A script that may have killed its node is not repeated, and fails with TRYAGAIN. So do a request that has lost its node
  twice, and a push after a failed write.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import collections
import contextlib
import os
import re
import subprocess
import sys
import threading
import time

import caches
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
MAX_ATTEMPTS = 10
MAX_SLOTS = 3000
# Errors that are allowed during a fault: the outcome is unknown, or too few replicas were available.
ALLOWED_ERRORS = {"INDOUBT", "NOREPLICAS"}
ALLOWED_TRANSACTION_ERRORS = ALLOWED_ERRORS | {"TIMEOUT", "TRYAGAIN", "CLUSTERDOWN"}
SUSPECT = "it may have caused the failure"
DEPENDENT = "An earlier write of this pipeline has failed"


class MigrationChecker(failover.FailoverChecker):
    fault_free_since = None  # start of the current migration if it has no fault, otherwise None

    def __init__(self, durable):
        super().__init__(durable)
        self.errors = collections.Counter()
        self.scans, self.latest_ms = 0, 0

    def check_errors(self, replies, commands, sent, allowed):
        fault_free = self.fault_free_since and sent > self.fault_free_since
        if replies is None and fault_free:
            self.fail("connection closed unexpectedly after %r" % (commands,))
        if time.monotonic() - sent >= failover.REQUEST_TIMEOUT_S:
            allowed = allowed | {"TIMEOUT", "CLUSTERDOWN", "TRYAGAIN"}
        errors = [reply for reply in replies or [] if isinstance(reply, ReplyError)]
        for position, error in enumerate(errors):
            self.errors[error.code] += 1
            is_suspect = SUSPECT in error.text and (sent < self.second_kill_at or any(command[0] == "EVAL" for command in commands))
            is_dependent = DEPENDENT in error.text and position > 0
            if fault_free or not (error.code in allowed or is_suspect or is_dependent):
                self.fail("%r returned %s%r" % (commands, "without a fault: " if fault_free else "", replies))

    def summary(self):
        errors = ", ".join("%d %s" % (n, code) for code, n in self.errors.items()) or "none"
        return "%d scans; errors: %s; keys expire at most %d ms late" % (self.scans, errors, self.latest_ms)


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
            self.write_cross_slot(self.rng.randrange(data.TAGS))
        else:
            super().step()


class Reader(ErrorCheckingClient, failover.Reader):
    pass


class RegisterWriter(ErrorCheckingClient, registers.RegisterWriter):
    pass


class TransactionWriter(ErrorCheckingClient, registers.TransactionWriter):
    allowed_errors = ALLOWED_TRANSACTION_ERRORS


class BoardWriter(ErrorCheckingClient, data.Client):
    """Increments scores in a large sorted set for each hash tag."""

    MEMBERS, PAUSE_S = [b"%0600d" % i for i in range(1000)], 0.003

    def __init__(self, run, number, tags):
        super().__init__(run, number)
        self.keys = ["{%s}board" % tag for tag in tags]
        self.sent, self.acknowledged = collections.Counter(), {}  # by key and member: increments; score and time
        with self.proxies[0].client() as c:
            for key in self.keys:
                c.ok("ZADD", key, *(word for member in self.MEMBERS for word in (0, member)))

    def compare(self, entry, score):
        expected, at = self.acknowledged.pop(entry, (0, 0))
        if score < expected:
            self.checker.lost(at, "%s has a score of %d instead of %d" % (entry[0], score, expected))
        elif score > self.sent[entry]:
            self.checker.fail("%s has a score of %d after %d increments" % (entry[0], score, self.sent[entry]))

    def step(self):
        entry = self.rng.choice(self.keys), self.rng.choice(self.MEMBERS)
        (reply,) = self.send(("ZINCRBY", entry[0], 1, entry[1])) or [None]
        if isinstance(reply, bytes):
            self.compare(entry, int(reply) - 1)
            self.acknowledged[entry] = int(reply), time.monotonic()
        self.sent[entry] += 1

    def check(self, c):
        for key in self.keys:
            scores = c.ok("ZMSCORE", key, *self.MEMBERS)
            if None in scores:
                self.checker.fail("%s has lost %d members" % (key, scores.count(None)))
                continue
            for member, score in zip(self.MEMBERS, scores):
                self.compare((key, member), int(score))
                self.acknowledged[key, member] = int(score), time.monotonic()


class Scanner(ErrorCheckingClient, data.Client):
    """Runs full scans in a loop. Abandons a scan if its connection closes."""

    def step(self):
        cursor, found, conn, advanced = b"0", set(), self.conn, time.monotonic()
        while not self.stop.is_set():
            replies = self.send(("SCAN", cursor, "MATCH", "k[0-9]*", "COUNT", self.rng.randrange(200, 2000)))
            if self.conn is not conn or isinstance(replies[0], ReplyError):
                return
            if replies[0][0] != cursor:
                advanced = time.monotonic()
            elif time.monotonic() - advanced > COMMAND_TIMEOUT_S:
                self.checker.fail("a scan is stuck at cursor %r" % cursor)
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
    FAULTS = (*failover.Run.FAULTS, "nothing", "kill_command", "pause")

    def __init__(self, seed, durable, network=None):
        super().__init__(seed, durable, network)
        self.spares = [self.spare("spare-%d" % nth) for nth in range(1 + self.REPLICAS)]
        self.cluster.nodes += self.spares
        self.command = None  # the keyway-cli process
        with self.proxies[0].client() as c:
            written = c.pipeline([("SET", "k%d" % i, "v%d" % i, "PXAT", EXPIRE_AT_MS + i) for i in range(KEYS)])
            assert set(written) == {b"OK"}, written

    def create_checker(self, durable):
        return MigrationChecker(durable)

    def create_clients(self):
        clients = [Writer(self, i) for i in range(6)] + [Reader(self, 6), Scanner(self, 7)]
        tags = ["t%d" % tag for tag in range(data.TAGS)]
        clients += [RegisterWriter(self, 8, tags), TransactionWriter(self, 9, registers.Counters(tags[:6])), BoardWriter(self, 10, tags[:12])]
        clients.append(TransactionWriter(self, 11, registers.Counters(["small%d" % i for i in range(3)])))
        return clients + [caches.CachingReader(self, 12)]

    def spare(self, name):
        directory = os.path.join(self.cluster.dir, name)
        os.mkdir(directory)
        machine = self.net.host() if self.net else harness.LOCAL
        return harness.Server(None, directory, cluster=True, machine=machine, exact=True).start()

    # ---- cluster state

    def has_spares(self):
        return len(self.nodes()) > self.initial_nodes

    def node_of(self, row):
        return next(node for other, node in self.members() if other["id"] == row["id"])

    def owner_id(self, slot):
        return next(place[2].decode() for first, last, place, *_ in self.meta.leader().keyway("SLOTS") if first <= slot <= last)

    # ---- topology changes

    def shards(self):
        return [row for row in self.nodes() if row["role"] == "primary"]

    def add(self):
        replicas = [arg for spare in self.spares[1:] for arg in ("--replica", spare.addr)]
        return ["shard", "add", self.spares[0].addr, *replicas]

    def remove(self):
        """Removes the spares' shard, regardless of which spare is its primary. The spares are empty afterward."""
        return ["shard", "remove", self.spares[0].addr]

    def reshard(self):
        source, target = self.rng.sample(self.shards(), 2)
        slots = self.rng.choice((1, 100, self.rng.randrange(1, MAX_SLOTS)))
        slots = min(slots, (source["slots"] + 1) // 2)  # healthy() writes a key to each shard
        return ["reshard", "--slots", str(slots), "--from", source["id"], "--to", target["id"]]

    def rebalance(self):
        """By default, the busy slots stay or move in a second migration, which the fault would miss."""
        return self.rng.choice((["rebalance"], ["rebalance", "--by", "slots"]))

    def cli(self, args):
        env = dict(os.environ, KEYWAY_META_SECRET=SECRET)
        argv = [harness.bin_path("keyway-cli")] + args + ["--meta", ",".join(self.meta.addresses())]
        self.command = subprocess.Popen(argv, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        moved = None
        while True:
            with contextlib.suppress(subprocess.TimeoutExpired):
                text = self.command.communicate(timeout=COMMAND_TIMEOUT_S)[0].decode()
                return self.command.returncode, text
            operations = repr(self.meta.leader().keyway("OPS"))
            before, moved = moved, re.findall(r"moved=\d+", operations)
            if moved == before:
                self.command.kill()
                raise AssertionError("`keyway-cli %s` has moved no slot in %d s: %s" % (" ".join(args), COMMAND_TIMEOUT_S, operations))

    def slots_moved(self):
        """Returns the progress of each running operation, or an empty list if there is none."""
        return [re.findall(r"moved=\d+", repr(operation)) for operation in self.meta.leader().keyway("OPS")]

    def is_requested_migration_running(self):
        operations = map(repr, self.meta.leader().keyway("OPS"))
        return any("moved=" in operation for operation in operations)

    def run_with_retries(self, args, fault_ended):
        """Runs keyway-cli, and repeats an interrupted `shard` command as an operator would, also for as long as the fault lasts."""
        attempts_after_fault = 0
        while attempts_after_fault < MAX_ATTEMPTS:
            attempts_after_fault += fault_ended.is_set()
            code, text = self.cli(args)
            if code == 0:
                return
            print("         exit code %d of `%s`: %s" % (code, " ".join(args), text.strip().rsplit("\n", 1)[-1]), flush=True)
            if self.checker.fault_free_since:
                self.checker.fail("keyway-cli failed without a fault: " + text)
            if args[0] in ("reshard", "rebalance"):
                return
            while moved := wait_until(lambda: [self.slots_moved()], COMMAND_TIMEOUT_S, "a leader")[0]:
                wait_until(lambda: self.slots_moved() != moved, COMMAND_TIMEOUT_S, "the interrupted migration to make progress")
            fault_ended.wait(0.5)
        self.checker.fail("`keyway-cli %s` failed %d times after the fault" % (" ".join(args), MAX_ATTEMPTS))

    # ---- faults in addition to those of failover.py

    def nothing(self):
        pass

    def kill_command(self):
        """Kills keyway-cli, which has either not started the migration yet or only monitors it."""
        if self.command and self.command.poll() is None:
            self.command.kill()

    def pause(self):
        for args in (["ops", "pause"], ["ops", "resume"]):
            argv = [harness.bin_path("keyway-cli")] + args + ["--meta", ",".join(self.meta.addresses())]
            subprocess.run(argv, env=dict(os.environ, KEYWAY_META_SECRET=SECRET), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=60)
            time.sleep(self.rng.uniform(0, 0.5))

    # ---- one topology change with one fault

    def next_change(self):
        shares = [row["slots"] for row in self.shards()]
        other = "rebalance" if max(shares) - min(shares) > 1 else "reshard"
        return self.rng.choice(("reshard", other, "remove" if self.has_spares() else "add"))

    def inject_fault(self, name):
        self.migrate_with_fault(self.next_change(), name)

    def migrate_with_fault(self, change, fault):
        self.checker.settle()
        args = getattr(self, change)()
        print("%s %s" % (data.wall_time(), " ".join(args)), flush=True)
        self.checker.fault_free_since = time.monotonic() if fault == "nothing" else None
        fault_ended = threading.Event()
        work = harness.Worker(self.run_with_retries, args, fault_ended)
        try:
            wait_until(lambda: not work.is_alive() or self.is_requested_migration_running(), COMMAND_TIMEOUT_S, "the migration to start")
            time.sleep(self.rng.uniform(0, self.rng.choice((0.1, 1))))
            self.strike(fault)
        finally:
            fault_ended.set()
        work.finish(4 * COMMAND_TIMEOUT_S)
        self.recover(fault)
        self.check_slots()
        self.check_keys()
        self.checker.fault_free_since = None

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
                elif key.startswith(b"keyway:") and (not key.startswith(b"keyway:{") or b"}cop" in key or key.endswith(b"}backup")):
                    found.append("the internal key %r remains" % key)
                seen[key] = node.addr
        return found


if __name__ == "__main__":
    sys.exit(failover.main(Run, __doc__))
