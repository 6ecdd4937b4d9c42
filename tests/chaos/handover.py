"""
Migrates one slot, and makes a node fail at an exact point of the slot's handover. The checks are those of `./dev chaos moves`.

In a migration key by key, the metadata leader pauses itself (tests/support/link_faults.py). In an atomic migration, the
servers hand the slot over among themselves, so gdb halts one of them.

Faults:
  kill      Kill the process, and restart it after it was replaced
  freeze    Freeze the node until it was replaced and the migration has finished
  replace   Run a planned failover
  stall     Freeze a primary and its replica for longer than a source pauses its writes
"""

import collections
import itertools
import os
import pathlib
import signal
import subprocess
import time
import unittest.mock

import moves
import harness
import link_faults
import registers
from harness import wait_until
from migration_harness import reserved

TAG = "stepped"
NAMES = [b"{%s}%d" % (TAG.encode(), i) for i in range(20)]  # one batch

# The phases of an atomic migration: the node that is halted, and the function of each server at which it halts.
PHASES = {
    "paused": ("source", {"redis": "asmSendStreamEofIfDrained", "valkey": "clusterCommandSyncSlotsRequestFailover"}),
    "granted": ("target", {"redis": "asmImportTakeover", "valkey": "performSlotImportJobFailover"}),
    "claimed": ("target", {"redis": "asmNotifyConfigUpdated", "valkey": "propagateSyncSlotsFinish"}),
    "announced": ("source", {"redis": "asmNotifyConfigUpdated", "valkey": "clusterUpdateSlotExportsOnOwnershipChange"}),
}

Roles = collections.namedtuple("Roles", "source target leader")


class Breakpoint:
    """Uses gdb to halt a process at a call of a function, until release() is called."""

    def __init__(self, process, function):
        commands = ["handle all nostop noprint pass", "break " + function, "attach %d" % process.pid, "shell echo attached"]
        commands += ["continue", "shell echo halted; read line", "detach"]
        argv = ["gdb", "-batch", "-nx", "-iex", "set auto-solib-add off", os.readlink("/proc/%d/exe" % process.pid)]
        argv += [arg for command in commands for arg in ("-ex", command)]
        # In its own session, gdb does not have to share its CPU time with the load while the process is stopped.
        self.gdb = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True)
        self.output = ""
        self.read_until("attached")
        assert "Breakpoint 1 at" in self.output and "ptrace" not in self.output, self.output
        self.reader = harness.Worker(self.read_until, "halted")

    def read_until(self, marker):
        self.output = "".join(itertools.takewhile(lambda line: line.strip() != marker, self.gdb.stdout))

    def reached(self):
        if self.reader.is_alive():
            return False
        assert "Breakpoint 1" in self.output, "the process stopped elsewhere: " + self.output
        return True

    def release(self):
        if self.reader.is_alive():
            self.gdb.send_signal(signal.SIGTERM)  # gdb detaches before it exits
        self.gdb.stdin.close()
        self.gdb.wait()
        self.reader.join()
        self.gdb.stdout.close()


class LeaderPause:
    """Halts the metadata leader just before it sends a command that contains the text, until release() is called."""

    def __init__(self, plan, leader, text):
        self.plan, self.leader = plan, leader
        plan.set({"pause": 1000}, only=text)

    def reached(self):
        return link_faults.has_paused(self.leader)

    def release(self):
        self.plan.clear()
        self.leader.proc.send_signal(signal.SIGCONT)


class Run(moves.Run):
    BUSY_TIMEOUT_S = 2
    META_DIRECTIVES = {"election-timeout": 3000}  # a halted leader stays the leader
    ATOMIC = False

    def __init__(self):
        self.plan = link_faults.Plan()
        with unittest.mock.patch.dict(os.environ, self.plan.env):
            super().__init__(0, durable=1)  # so that the check excuses no loss
        with self.proxies[0].client() as c:
            c.ok("MSET", *(arg for name in NAMES for arg in (name, name)))

    def replica_of(self, primary):
        members = self.members()
        primary_id = next(row["id"] for row, node in members if node is primary)
        return next(node for row, node in members if row["role"] == "replica" and row["primary"] == primary_id)

    # ---- faults. Each one prepares before the migration starts, and strikes after its first `yield`, while a process is
    # halted. That process resumes at the second `yield`.

    def kill(self, node, roles):
        yield
        node.proc.kill()
        yield
        node.proc.wait()
        if node is not roles.leader:
            self.wait_replaced(node)
        node.start()

    def freeze(self, node, _):
        """The node has stale commands when it resumes."""
        yield
        node.freeze()
        yield
        self.wait_replaced(node)
        wait_until(lambda: all("former primary" in repr(op) for op in self.meta.leader().keyway("OPS")), 120, "the open window to finish")
        log = pathlib.Path(node.log_path)
        logged = log.stat().st_size
        node.thaw()
        wait_until(lambda: node.info("replication")["role"] == "slave", 60, "the old primary to step down")
        assert b"New configEpoch" not in log.read_bytes()[logged:], "the old primary bumped its config epoch"

    def replace(self, node, roles):
        with roles.leader.raw() as leader:
            yield
            roles.target("CLIENT", "PAUSE", 200, "WRITE")  # otherwise, the next steps would overtake the failover
            leader.cmd("KEYWAY", "FAILOVER", node.addr)
            yield
            reply = leader.read()
        assert node.info("replication")["role"] == "slave", "the old primary did not step down: %r" % reply

    def start_migration(self, request, point, roles):
        """Returns what halts a process at `point`, which is a part of one of the leader's commands."""

        # An automatic migration has the same commands, so the pause is set only once the requested one is running.
        def start():
            with reserved(roles.source):
                roles.leader.keyway(*request)
                return LeaderPause(self.plan, roles.leader, point)

        return wait_until(lambda: not roles.leader.keyway("OPS") and start(), 60, "the migration to start")

    def fault_at(self, point, fault):
        """Migrates the slot to the next shard, and injects the fault while a process is halted at that point."""
        self.checker.settle()
        leader, slot, (how, _, who) = self.meta.leader(), harness.slot_of(TAG), fault.partition("_")
        owner = self.owner_id(slot)
        shards = self.shards()
        at = [row["id"] for row in shards].index(owner)
        roles = Roles(self.node_of(shards[at]), self.node_of(shards[at - 1]), leader)
        injection = getattr(self, how)(getattr(roles, who), roles)
        next(injection)
        halt = self.start_migration(("RESHARD", "SLOTS", slot, "FROM", owner, "TO", shards[at - 1]["id"]), point, roles)
        try:
            wait_until(halt.reached, 60, "the migration to reach " + point)
            if self.ATOMIC and who == "leader":
                leader.keyway("FAILOVER", "RESUME")
            if how != "replace":
                self.checker.begin_fault()
            next(injection)
        finally:
            halt.release()
        if self.ATOMIC and who != "leader":
            self.meta.leader().keyway("FAILOVER", "RESUME")
        next(injection, None)
        self.recover(fault)
        target = next(row for row, node in self.members() if node is roles.target)
        assert self.owner_id(slot) in (target["id"], target["primary"]), "the slot has not moved"
        self.check_slots()
        self.check_keys()
        with self.proxies[0].client() as c:
            assert c.ok("MGET", *NAMES) == NAMES, "the slot lost keys"


class AtomicRun(Run):
    """The servers migrate the slot while clients use it. Only a crash causes a failover."""

    META_DIRECTIVES = {**Run.META_DIRECTIVES, "down-after": 60000}
    ATOMIC = True
    PAUSE_TIMEOUT_S = 1  # after which a source resumes its writes

    def __init__(self):
        super().__init__()
        is_valkey = harness.server_release().startswith("valkey")
        setting = "cluster-manual-failover-timeout" if is_valkey else "cluster-slot-migration-write-pause-timeout"
        for node in self.cluster.nodes:
            node("CONFIG", "SET", setting, self.PAUSE_TIMEOUT_S * 1000)

    def create_clients(self):
        tags = [TAG] + [self.cluster.tag(shard) for shard in range(3)]
        counters = registers.Counters(tags)
        clients = [moves.RegisterWriter(self, number, [TAG]) for number in range(2)]
        clients += [moves.TransactionWriter(self, 2 + number, counters) for number in range(2)]
        clients.append(moves.RegisterWriter(self, 4, [self.cluster.tag(shard, 1) for shard in range(3)]))
        clients.append(moves.BoardWriter(self, 5, tags))  # large keys keep the counters' slots from moving automatically
        for client in clients:
            client.allowed_errors = client.allowed_errors | {"CLUSTERDOWN", "TIMEOUT"}  # some faults outlast request-timeout
        return clients

    def start_migration(self, request, point, roles):
        """`point` is a key of PHASES."""
        who, functions = PHASES[point]
        node = getattr(roles, who)
        roles.leader.keyway("FAILOVER", "PAUSE")  # only the fault may cause a failover, not gdb
        halt = Breakpoint(node.proc, functions[harness.server_release().split("-")[0]])
        try:
            node("PING")
            self.wait_healthy()
            wait_until(lambda: roles.leader.keyway(*request, "ATOMIC"), 60, "the migration to start")
        except BaseException:
            halt.release()
            raise
        return halt

    def stall(self, node, _):
        replica = self.replica_of(node)
        yield
        node.freeze()
        replica.freeze()
        yield
        time.sleep(self.PAUSE_TIMEOUT_S + 3)
        node.thaw()
        replica.thaw()
