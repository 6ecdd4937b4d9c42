#!/usr/bin/python3
"""
Interrupt primaries while they have writes in flight, so that the proxies must decide which ones to resend. Each fault
leaves some writes unread, some unreplicated, and some replicated without a reply. The checks are those of
`./dev chaos failover`. The run also fails if the proxies have resent no write, or if a request waits for `request-timeout`.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import contextlib
import itertools
import random
import sys
import threading
import time

import data
import failover
import harness
import moves
import packet_loss
import processes
import restart_harness
import transactions
from harness import ReplyError, slot_of, wait_until
from tls_harness import Authority, TlsOnly

CHANGE_TIMEOUT_S = 120
EXTRA_ROUNDS = 3


class Run(failover.Run):
    FAULTS = ("crash", "stall_and_crash", "lose_host", "break_connections")

    def __init__(self, *args):
        super().__init__(*args)
        self.checker.max_latency_s = failover.REQUEST_TIMEOUT_S - 1
        self.victims = itertools.cycle(self.cluster.nodes[:3])

    def next_shard(self):
        """Returns the primary and the replicas of each shard in turn."""
        member = next(self.victims)
        return next(shard for shard in self.replaceable_shards() if member in shard)

    # ---- faults

    def brief_pause(self):
        """Lets a few more clients send a write. They soon all wait for the same shard."""
        time.sleep(self.rng.uniform(0, 0.02))

    def lose_replies(self, primary):
        for proxy in self.proxies:
            packet_loss.drop_from(proxy.pid, primary.port)
        self.brief_pause()

    def strand_writes(self, primary, replicas):
        """The next writes reach the replicas but get no reply, and later ones do not even reach the replicas."""
        self.checker.begin_fault()
        if self.rng.random() < 0.5:
            self.lose_replies(primary)
        for node in replicas:
            packet_loss.drop_from(node.proc.pid, primary.port)
            self.brief_pause()

    def replace(self, primary):
        self.kill(primary)
        self.wait_replaced(primary)
        primary.start()

    def crash(self, primary, replicas):
        self.strand_writes(primary, replicas)
        self.replace(primary)

    def stall_and_crash(self, primary, replicas):
        """Scripts are suspects after a stall, so they fail with TRYAGAIN while the commands around them are resent."""
        self.strand_writes(primary, replicas)
        primary.freeze()
        time.sleep(self.rng.uniform(0.15, 0.5))
        self.replace(primary)

    def lose_host(self, primary, replicas):
        self.strand_writes(primary, replicas)
        packet_loss.lose_host(primary)
        self.wait_replaced(primary)
        self.replace(primary)

    def break_connections(self, primary, _replicas):
        """The primary stays alive, so this may lose no write."""
        for _ in range(5):
            pids = {proxy.pid for proxy in self.proxies}  # a restart can replace one that still has clients
            self.lose_replies(primary)
            primary("CLIENT", "PAUSE", 50, "WRITE")
            self.brief_pause()
            for pid in pids | {proxy.pid for proxy in self.proxies}:
                with contextlib.suppress(ProcessLookupError, FileNotFoundError):  # that one has exited
                    packet_loss.shut_down(pid, primary.port)
            time.sleep(self.rng.uniform(0.1, 0.3))

    def strike(self, name):
        print("%s %s" % (data.wall_time(), name), flush=True)
        primary, *replicas = self.next_shard()
        self.interrupt(self.faults[name], primary, replicas)
        self.done[name] += 1

    def interrupt(self, fault, primary, replicas):
        fault(self, primary, replicas)

    # ---- checks

    def count_resends(self):
        return sum(int(proxy.info("keyway")["writes_resent"]) for proxy in self.proxies)

    def final_check(self):
        """A short run gets more faults if all of its interrupted writes happened to stay in doubt."""
        for name in Run.FAULTS * EXTRA_ROUNDS:
            if self.count_resends() == 0:
                self.inject_fault(name)
        super().final_check()
        resent = self.count_resends()
        print("%d writes were resent" % resent)
        if resent == 0:
            self.checker.fail("the proxies have resent no write")


class TlsRun(Run):
    def create_machines(self, count):
        return [TlsOnly(Authority().issue("server"))] * count


class TransactionRun(Run, transactions.Run):
    pass


class ChangingRun(Run):
    """Repeats a change from shortly before each fault until the fault is over."""

    def change(self, rng, primary):
        """Makes one change, and returns when it has finished. `primary` is the node that fails."""
        raise NotImplementedError

    def interrupt(self, fault, primary, replicas):
        is_over, rng = threading.Event(), random.Random(self.rng.random())

        def keep_changing():
            while not is_over.is_set():
                self.change(rng, primary)

        changes = harness.Worker(keep_changing)
        try:
            time.sleep(self.rng.uniform(0.05, 0.5))
            fault(self, primary, replicas)
        finally:
            is_over.set()
        changes.finish(4 * CHANGE_TIMEOUT_S)

    def wait_for_operations(self):
        wait_until(lambda: self.meta.leader().keyway("OPS") == [], CHANGE_TIMEOUT_S, "the change to finish")


class MigrationRun(ChangingRun, moves.Run):
    def change(self, rng, primary):
        """Moves a slot that the clients write to, from or to the shard that fails."""
        slot, shards = slot_of("t%d" % rng.randrange(data.TAGS)), [row["id"] for row in self.shards()]
        source = self.owner_id(slot)
        others = [node_id for node_id in shards if node_id != source]
        target = primary.id if primary.id in others else rng.choice(others)
        with self.meta.raw() as c:
            c("KEYWAY", "RESHARD", "SLOTS", slot, "FROM", source, "TO", target)  # fails during a failover
        self.wait_for_operations()

    def inject_fault(self, name):
        failover.Run.inject_fault(self, name)
        self.check_slots()
        self.check_keys()


class FamilyRun(ChangingRun):
    def change(self, _rng, _primary):
        """Moves the keys of all clients to other stored names, in one slot, and back."""
        self.change_family("SET", "all", "{*}t*")
        self.change_family("DEL", "all")

    def change_family(self, *arguments):
        def attempt():
            with self.proxies[0].client(timeout=CHANGE_TIMEOUT_S) as c:
                reply = c("KEYWAY", "FAMILY", *arguments)
                if isinstance(reply, ReplyError):
                    print("%s   KEYWAY FAMILY %s: %s" % (data.wall_time(), arguments[0], reply.text), flush=True)
                self.wait_for_operations()
                return bool(c.ok("KEYWAY", "FAMILY", "LIST")) == (arguments[0] == "SET")

        wait_until(attempt, CHANGE_TIMEOUT_S, "the family to change")


class HotRestartRun(Run):
    def __init__(self, *args):
        processes.adopt_daemons()
        super().__init__(*args)

    def interrupt(self, fault, primary, replicas):
        """Restarts one proxy, which then hands over its clients during the fault. The other one keeps its counter."""
        self.restart = None
        fault(self, primary, replicas)
        self.restart.finish(CHANGE_TIMEOUT_S)

    def lose_replies(self, primary):
        super().lose_replies(primary)
        self.begin_restart()

    def strand_writes(self, primary, replicas):
        super().strand_writes(primary, replicas)
        self.begin_restart()

    def begin_restart(self):
        self.restart = self.restart or harness.Worker(restart_harness.upgrade, self.proxies[0])


VARIANTS = {
    "nothing": Run,
    "tls": TlsRun,
    "migrations": MigrationRun,
    "family-changes": FamilyRun,
    "hot-restarts": HotRestartRun,
    "transactions": TransactionRun,
}


def main():
    parser = failover.option_parser(__doc__)
    parser.add_argument("--with", dest="variant", choices=VARIANTS, default="nothing", help="Combine the faults with this (default: %(default)s)")
    parser.set_defaults(no_cuts=True)
    options = parser.parse_args()
    return failover.execute(VARIANTS[options.variant], options)


if __name__ == "__main__":
    sys.exit(main())
