"""
Migrates one slot, and makes a node fail at an exact point of the slot's handover. The checks are those of `./dev chaos moves`.

The metadata leader pauses itself at that point (tests/support/link_faults.py).

Faults:
  kill      Kill the process, and restart it after it was replaced
  freeze    Freeze the node until it was replaced and the migration has finished
  replace   Run a planned failover
"""

import collections
import os
import pathlib
import signal
import unittest.mock

import moves
import harness
import link_faults
from harness import wait_until
from migration_harness import reserved

TAG = "stepped"
NAMES = [b"{%s}%d" % (TAG.encode(), i) for i in range(20)]  # one batch

Roles = collections.namedtuple("Roles", "source target leader")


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
            if how != "replace":
                self.checker.begin_fault()
            next(injection)
        finally:
            halt.release()
        next(injection, None)
        self.recover(fault)
        target = next(row for row, node in self.members() if node is roles.target)
        assert self.owner_id(slot) in (target["id"], target["primary"]), "the slot has not moved"
        self.check_slots()
        self.check_keys()
        with self.proxies[0].client() as c:
            assert c.ok("MGET", *NAMES) == NAMES, "the slot lost keys"
