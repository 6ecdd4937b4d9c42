#!/usr/bin/python3
"""
Migrate one slot repeatedly and inject each fault after each step. gdb stops the metadata leader at the chosen step, so the
run requires permission to trace processes. The checks are those of `./dev chaos moves`.

On Redis 8.8 and Valkey 9.1 (set KEYWAY_REDIS_SERVER), the run requests atomic migration. gdb then also stops the
source or the target in each phase of that migration, while clients write, delete and run cross-slot transactions in the slot.
Pass --key-by-key to use MIGRATE on these servers too.

Faults:
  kill      Kill the process, and restart it after it was replaced
  freeze    Freeze the process until it was replaced and the migration has finished
  cut       The same with a network partition, which requires permission to create network namespaces
  replace   Run a planned failover
  stall     Freeze a primary and its replica for longer than a source pauses its writes
  cut_link  Partition the source's shard from the other Redis nodes for that long
  lose      Kill the target, whose replica was disconnected for a while when the migration began

The run ends with "N passed, N failed, N skipped".
"""

import argparse
import collections
import itertools
import os
import pathlib
import signal
import subprocess
import sys
import threading
import time

import moves
import cuts
import data
import harness
import net
import registers
from harness import wait_until

TAG = "stepped"
NAMES = [b"{%s}%d" % (TAG.encode(), i) for i in range(20)]  # one batch
STEPS = """look measure record begin mark confirm accept confirm lock confirm send confirm forget confirm unlock confirm
           clear record take tell settle record finish""".split()  # cluster/migration/step_planner.c
FAULTS = ["%s_%s" % pair for pair in itertools.product(("kill", "freeze", "cut"), ("source", "target", "leader"))]
FAULTS += ["replace_source", "replace_target"]
ATOMIC_FAULTS = FAULTS + ["stall_source", "stall_target", "cut_link", "lose_target"]
STEPS_MAX = 80  # the number of the leader's steps varies, because polls repeat and clients may use the slot

# The phases of an atomic migration: the node that is halted, and the function of each server at which it halts.
PHASES = {
    "snapshot": ("source", {"redis": "asmSlotSnapshotAndStreamStart", "valkey": "slotExportJobBeginSnapshotToTargetSocket"}),
    "loaded": ("target", {"redis": "asmSyncBufferStreamToDb", "valkey": "clusterCommandSyncSlotsSnapshotEof"}),
    "paused": ("source", {"redis": "asmSendStreamEofIfDrained", "valkey": "clusterCommandSyncSlotsRequestFailover"}),
    "granted": ("target", {"redis": "asmImportTakeover", "valkey": "performSlotImportJobFailover"}),
    "claimed": ("target", {"redis": "asmNotifyConfigUpdated", "valkey": "propagateSyncSlotsFinish"}),
    "announced": ("source", {"redis": "asmNotifyConfigUpdated", "valkey": "clusterUpdateSlotExportsOnOwnershipChange"}),
}

Roles = collections.namedtuple("Roles", "source target leader")


class Breakpoint:
    """Uses gdb to halt a process at a call of a function, until release() is called.

    The process halts at call number `calls`, and for `delay_s` at each earlier one.
    """

    def __init__(self, process, function, calls=1, delay_s=0):
        commands = ["handle all nostop noprint pass", "break " + function, "attach %d" % process.pid, "shell echo attached"]
        commands += ["continue", "shell sleep %g" % delay_s] * (calls - 1) if delay_s else ["ignore 1 %d" % (calls - 1)]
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


class Run(moves.Run):
    BUSY_TIMEOUT_S = 2
    META_DIRECTIVES = {**moves.Run.META_DIRECTIVES, "election-timeout": 3000}  # the leader is paused while gdb attaches
    DURABLE = 1
    ATOMIC = False
    STEP_DELAY_S = 0

    def __init__(self, network=None):
        super().__init__(0, self.DURABLE, network)
        with self.proxies[0].client() as c:
            c.ok("MSET", *(arg for name in NAMES for arg in (name, name)))

    def is_moved(self):
        return not self.meta.leader().keyway("OPS")

    def wait_moved(self):
        wait_until(self.is_moved, moves.COMMAND_TIMEOUT_S, "the migration to finish")

    def replica_of(self, primary):
        members = self.members()
        primary_id = next(row["id"] for row, node in members if node is primary)
        return next(node for row, node in members if row["role"] == "replica" and row["primary"] == primary_id)

    def suspend(self, node):
        return node.stop() if node in self.meta.nodes else node.freeze()

    def resume(self, node):
        return node.cont() if node in self.meta.nodes else node.thaw()

    # ---- faults. Each one prepares before the migration starts, and strikes after its first `yield`, while a process is
    # halted. That process resumes at the second `yield`.

    def nothing(self, *_):
        yield
        yield

    def kill(self, node, roles):
        yield
        self.suspend(node)
        node.proc.kill()
        yield
        node.proc.wait()
        if node is not roles.leader:
            self.wait_replaced(node)
        node.start()

    def outlast(self, node, roles, resume):
        """Calls resume() once the node was replaced and the window has finished. The node then has stale commands."""
        if node is roles.leader:
            self.meta.wait_leader(other_than=node)
            self.wait_moved()
            resume()
            return
        self.wait_replaced(node)
        wait_until(lambda: all("former primary" in repr(op) for op in self.meta.leader().keyway("OPS")), 120, "the open window to finish")
        log = pathlib.Path(node.log_path)
        logged = log.stat().st_size
        resume()
        wait_until(lambda: node.info("replication")["role"] == "slave", 60, "the old primary to step down")
        self.check_stale_primary(log.read_bytes()[logged:])

    def check_stale_primary(self, log):
        assert b"New configEpoch" not in log, "the old primary bumped its config epoch"

    def freeze(self, node, roles):
        yield
        self.suspend(node)
        yield
        self.outlast(node, roles, lambda: self.resume(node))

    def partition(self, isolated, others):
        routes = [(a.machine, b.machine) for a in isolated for b in others if b not in isolated]
        self.net.cut(*routes, *[(b, a) for a, b in routes])

    def cut(self, node, roles):
        yield
        self.suspend(node)
        self.partition([node], cuts.all_processes(self))
        self.resume(node)
        yield
        self.outlast(node, roles, self.net.cut)

    def replace(self, node, roles):
        with roles.leader.raw() as leader:
            yield
            if self.DURABLE and not self.ATOMIC:  # gdb may have halted the target of an atomic migration
                roles.target("CLIENT", "PAUSE", 200, "WRITE")  # otherwise, the next steps would overtake the failover
            leader.cmd("KEYWAY", "FAILOVER", node.addr)
            yield
            reply = leader.read()
        assert node.info("replication")["role"] == "slave", "the old primary did not step down: %r" % reply

    def breakpoint(self, step, roles):
        return Breakpoint(roles.leader.proc, "kw_migration_step_done", step, self.STEP_DELAY_S)

    def restore_leadership(self, leader):
        """On a slow host, gdb can pause the leader for longer than the election timeout while it attaches."""

        def leads():
            current = self.meta.wait_leader()
            if current is not leader:
                current.keyway("META", "TRANSFER", leader.id)
            return current is leader and not isinstance(leader.keyway("GET", "operations", "move"), harness.ReplyError)

        wait_until(leads, 60, "the halted node to lead")

    def fault_after(self, step, fault):
        """Migrates the slot to the next shard. Returns False if the migration had fewer steps, so no fault was injected."""
        self.checker.settle()
        leader, slot, (how, _, who) = self.meta.leader(), harness.slot_of(TAG), fault.partition("_")
        owner = next(place[2].decode() for first, last, place, *_ in leader.keyway("SLOTS") if first <= slot <= last)
        shards = self.shards()
        at = [row["id"] for row in shards].index(owner)
        roles = Roles(self.node_of(shards[at]), self.node_of(shards[at - 1]), leader)
        injection = getattr(self, fault)(roles) if fault == "cut_link" else getattr(self, how)(getattr(roles, who, None), roles)
        finished = leader.log().count("migration: Finished")
        with leader.raw() as c:
            halt = self.breakpoint(step, roles)
            try:
                self.restore_leadership(leader)
                next(injection)
                c.cmd("KEYWAY", "RESHARD", "SLOTS", slot, "FROM", owner, "TO", shards[at - 1]["id"], *["ATOMIC"] * self.ATOMIC)
                try:
                    wait_until(lambda: halt.reached() or leader.log().count("migration: Finished") > finished, 60, "the breakpoint")
                except harness.WaitTimeout as e:
                    raise AssertionError("%s\n%s" % (e, self.meta.tails(20)))
                reached = halt.reached()
                if step in PHASES and who == "leader":
                    leader.keyway("FAILOVER", "RESUME")
                if reached and how not in ("nothing", "replace"):
                    self.checker.begin_fault()
                if reached:
                    next(injection)
            finally:
                halt.release()
            if step in PHASES and who != "leader":
                self.meta.leader().keyway("FAILOVER", "RESUME")
            if reached:
                next(injection, None)
            injection.close()
        self.recover(fault)
        assert " moved=1 " in self.meta.leader().keyway("GET", "operations", "move").decode(), "the slot has not moved"
        self.check_slots()
        self.check_keys()
        with self.proxies[0].client() as c:
            assert c.ok("MGET", *NAMES) == NAMES, "the slot lost keys"
        return reached


class BusyRun(Run):
    """Clients use the slot while it migrates."""

    def create_clients(self):
        counters = registers.Counters([TAG] + [self.cluster.tag(shard) for shard in range(3)])
        clients = [moves.RegisterWriter(self, number, [TAG]) for number in range(2)]
        clients += [moves.TransactionWriter(self, 2 + number, counters) for number in range(2)]
        clients.append(moves.RegisterWriter(self, 4, [self.cluster.tag(shard, 1) for shard in range(3)]))
        for client in clients:
            client.allowed_errors = client.allowed_errors | {"CLUSTERDOWN", "TIMEOUT"}  # some faults outlast request-timeout
        return clients


class LargeKeyRun(Run):
    """The slot has a key that is copied in parts, and a client writes to it."""

    def create_clients(self):
        return [moves.BoardWriter(self, 0, [TAG])]


class AtomicRun(BusyRun):
    """The servers migrate the slot."""

    META_DIRECTIVES = {**Run.META_DIRECTIVES, "down-after": 2000}
    DURABLE = 0
    ATOMIC = True
    STALL_S = 12  # by default, both servers resume writes on the source if the handover takes 10 seconds
    STEP_DELAY_S = 0.1  # lets the servers make progress, so that few of the leader's steps are polls

    def breakpoint(self, step, roles):
        """`step` is the number of one of the leader's steps, or a key of PHASES."""
        if step not in PHASES:
            return super().breakpoint(step, roles)
        who, functions = PHASES[step]
        node = getattr(roles, who)
        roles.leader.keyway("FAILOVER", "PAUSE")  # only the fault may cause a failover, not gdb
        halt = Breakpoint(node.proc, functions[harness.server_release().split("-")[0]])
        node("PING")
        self.wait_healthy()
        return halt

    def check_stale_primary(self, log):
        """A stale target raises its epoch without being told to. Only the data shows whether that did harm."""

    def stall(self, node, _):
        replica = self.replica_of(node)
        yield
        self.suspend(node)
        replica.freeze()
        yield
        time.sleep(self.STALL_S)
        node.thaw()
        replica.thaw()

    def cut_link(self, roles):
        shard = [roles.source, self.replica_of(roles.source)]
        yield
        self.partition(shard, self.cluster.nodes)
        yield
        time.sleep(self.STALL_S)
        self.net.cut()

    def lose(self, node, _):
        replica = self.replica_of(node)
        replica("CONFIG", "SET", "masterauth", "wrong")
        replica("CLIENT", "KILL", "TYPE", "master")
        time.sleep(data.LOSS_WINDOW_S + 0.5)
        # A migration may wait for the replica, which then reconnects.
        reconnect = threading.Timer(3, replica, ("CONFIG", "SET", "masterauth", replica.password))
        reconnect.start()
        try:
            yield
            self.suspend(node)
            node.proc.kill()
            yield
        finally:
            reconnect.cancel()
            replica("CONFIG", "SET", "masterauth", replica.password)
        node.proc.wait()
        time.sleep(1)  # the replica may take over only if it has caught up
        node.start()


def main():
    names = ", ".join("%d %s" % pair for pair in enumerate(STEPS, 1))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=ATOMIC_FAULTS + ["nothing"], metavar="FAULT", help=", ".join(ATOMIC_FAULTS))
    parser.add_argument("--steps", nargs="+", type=lambda text: text if text in PHASES else int(text), metavar="STEP",
                        help="Key by key in an idle slot: %s. Otherwise, any number. Atomic migration also has %s." % (names, ", ".join(PHASES)))
    parser.add_argument("--durable", type=int, help="Set `durable` on the proxies (default: 0 with atomic migration, otherwise 1)")
    parser.add_argument("--key-by-key", action="store_true", help="Use MIGRATE even if the servers have atomic migration")
    parser.add_argument("--busy", action="store_true", help="Use the slot while it migrates key by key, too")
    parser.add_argument("--large-key", action="store_true", help="Add a busy key that is copied in parts. Implies --key-by-key")
    parser.add_argument("--no-cuts", action="store_true", help="Skip network partitions, which require privileges")
    options = parser.parse_args()
    atomic = harness.has_atomic_migration() and not options.key_by_key and not options.large_key
    run_class = AtomicRun if atomic else LargeKeyRun if options.large_key else BusyRun if options.busy else Run
    if options.durable is not None:
        run_class.DURABLE = options.durable
    options.only = options.only or (ATOMIC_FAULTS if atomic else FAULTS)
    options.steps = options.steps or [*(PHASES if atomic else ()), *range(1, STEPS_MAX // (1 if options.large_key else 2) + 1)]
    if not atomic and (set(options.steps) & set(PHASES) or not set(options.only) <= {*FAULTS, "nothing"}):
        parser.error("this step or fault needs a server with atomic migration")
    faults = [fault for fault in options.only if not (options.no_cuts and fault.startswith("cut"))]
    try:
        network = net.Net() if any(fault.startswith("cut") for fault in faults) else None
    except net.NetworkUnavailable as e:
        print("chaos: %s. Run as root, or pass --no-cuts to skip partitions." % e)
        return 2
    run, passed, skipped = run_class(network), 0, 0
    try:
        run.start_load()
        for step in options.steps:
            reached = 0
            for fault in faults:
                name = "%d, %s" % (step, STEPS[step - 1]) if run_class is Run and step <= len(STEPS) else step
                print("%s %s after step %s" % (data.wall_time(), fault, name), flush=True)
                reached += run.fault_after(step, fault)
                assert not run.checker.failures, "stopping after %s" % fault
                if not reached:
                    break
            passed += reached
            if not reached and step not in PHASES:
                break  # the migration has no more steps
            assert reached, "the migration did not reach the phase %s" % step
            skipped += len(faults) - reached
        run.final_check()
    except (AssertionError, OSError) as e:
        run.checker.fail(str(e))
    finally:
        if run.checker.failures:
            print(run.describe())
        run.close()
    print("%d requests; %d signs of a loss that the guarantee allows; %s" % (run.checker.requests, run.checker.excused, run.checker.summary()))
    print("%d passed, %d failed, %d skipped" % (passed, len(run.checker.failures), skipped))
    return 1 if run.checker.failures else 0


if __name__ == "__main__":
    sys.exit(main())
