#!/usr/bin/python3
"""
Migrate one slot repeatedly and inject each fault after each step. gdb stops the metadata leader at the chosen step, so the
run requires permission to trace processes. The load and the checks are those of `./dev chaos moves`. The run ends with
"N passed, N failed, N skipped".
"""

import argparse
import itertools
import pathlib
import subprocess
import sys
import time

import moves
import harness
from harness import wait_until

TAG = "stepped"
NAMES = [b"{%s}%d" % (TAG.encode(), i) for i in range(20)]  # one batch
STEPS = "look measure record begin accept mark confirm send confirm clear record take tell settle record".split()  # cluster/migration/plan.c
FAULTS = ["%s_%s" % pair for pair in itertools.product(("kill", "freeze", "replace"), ("source", "target"))] + ["kill_leader"]


class Breakpoint:
    """Uses gdb to halt a process after a number of migration steps, until release() is called."""

    def __init__(self, process, steps):
        commands = ["break kw_migration_step_done", "ignore 1 %d" % (steps - 1), "attach %d" % process.pid, "shell echo attached", "continue"]
        commands += ["shell echo halted; read line", "detach"]
        argv = ["timeout", "60", "gdb", "-batch", "-nx", "-iex", "set auto-solib-add off", harness.bin_path("keyway-meta")]
        argv += [arg for command in commands for arg in ("-ex", command)]
        self.gdb = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        output = self.read_until("attached")
        assert "Breakpoint 1 at" in output and "ptrace" not in output, output

    def read_until(self, marker):
        """Returns gdb's output up to the given line."""
        return "".join(itertools.takewhile(lambda line: line.strip() != marker, self.gdb.stdout))

    def wait(self):
        output = self.read_until("halted")
        assert "Breakpoint 1" in output, "the migration did not reach the breakpoint: " + output

    def release(self):
        self.gdb.communicate()


class Run(moves.Run):
    META_DIRECTIVES = {"election-timeout": 3000}  # the leader is paused while gdb attaches

    def __init__(self):
        super().__init__(0, 1)
        with self.proxies[0].client() as c:
            c.ok("MSET", *(arg for name in NAMES for arg in (name, name)))

    def wait_moved(self):
        wait_until(lambda: not self.meta.leader().keyway("OPS"), moves.COMMAND_TIMEOUT_S, "the migration to finish")

    def wait_replaced(self, node):
        wait_until(lambda: node.addr not in [row["address"] for row in self.shards()], 30, "the failover")

    # ---- faults; each starts while the leader is halted, and the leader resumes at its `yield`

    def kill(self, node, *_):
        node.proc.kill()
        yield
        node.proc.wait()
        if node in self.cluster.nodes:
            self.wait_replaced(node)
        node.start()

    def freeze(self, node, *_):
        """Freezes a node until it is replaced. It resumes as a stale primary with commands pending in its sockets."""
        node.freeze()
        yield
        self.wait_replaced(node)
        self.wait_moved()
        log = pathlib.Path(node.log_path)
        logged = log.stat().st_size
        node.thaw()
        wait_until(lambda: node.info("replication")["role"] == "slave", 30, "the old primary to step down")
        assert b"New configEpoch" not in log.read_bytes()[logged:], "the old primary bumped its config epoch"

    def replace(self, node, leader, target):
        target("CLIENT", "PAUSE", 200, "WRITE")  # otherwise, the next steps would overtake the failover
        leader.cmd("KEYWAY", "FAILOVER", node.addr)
        yield
        reply = leader.read()
        assert node.info("replication")["role"] == "slave", "the old primary did not step down: %r" % reply

    def fault_after(self, steps, fault):
        leader, slot, (how, who) = self.meta.leader(), harness.slot_of(TAG), fault.split("_")
        owner = next(place[2].decode() for first, last, place, *_ in leader.keyway("SLOTS") if first <= slot <= last)
        shards = self.shards()
        at = [row["id"] for row in shards].index(owner)
        source, target = shards[at], shards[at - 1]
        victim = {"source": self.node_of(source), "target": self.node_of(target), "leader": leader}[who]
        with leader.raw() as first, leader.raw() as second:
            injection = getattr(self, how)(victim, second, self.node_of(target))
            halt = Breakpoint(leader.proc, steps)
            first.cmd("KEYWAY", "RESHARD", "SLOTS", slot, "FROM", owner, "TO", target["id"])
            halt.wait()
            next(injection)
            halt.release()
            next(injection, None)
        self.wait_healthy()
        assert " moved=1 " in self.meta.leader().keyway("GET", "operations", "move").decode(), "the slot has not moved"
        self.check_slots()
        self.check_keys()
        with self.proxies[0].client() as c:
            assert c.ok("MGET", *NAMES) == NAMES, "the slot lost keys"


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--only", nargs="+", choices=FAULTS, default=FAULTS)
    options.add_argument("--steps", nargs="+", type=int, default=range(1, len(STEPS) + 1), help=", ".join("%d %s" % pair for pair in enumerate(STEPS, 1)))
    options = options.parse_args()
    run, passed = Run(), 0
    try:
        run.start_load()
        for steps, fault in itertools.product(options.steps, options.only):
            print("%8.1f %s after step %d, %s" % (time.monotonic() - run.began, fault, steps, STEPS[steps - 1]), flush=True)
            run.fault_after(steps, fault)
            if run.checker.failures:
                break
            passed += 1
        run.final_check()
    except AssertionError as e:
        run.checker.fail(str(e))
    finally:
        if run.checker.failures:
            print(run.meta.tails(40))
        run.close()
    print("%d passed, %d failed, 0 skipped" % (passed, len(run.checker.failures)))
    return 1 if run.checker.failures else 0


if __name__ == "__main__":
    sys.exit(main())
