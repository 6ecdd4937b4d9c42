"""Network partitions for the scenarios `failover`, `moves` and `transactions`.

Each function in SIDES returns the two sides of a partition. A partition is randomly symmetric or one-way, and lasts
from 50 ms to several times `down-after`.
"""

import re
import time

import data
from harness import wait_until

MAX_PARTITION_S = 8


def all_processes(run):
    return run.cluster.nodes + run.meta.nodes + run.proxies


def random_subset(run, items):
    return run.rng.sample(items, run.rng.randrange(1, len(items)))


def primary(run):
    return [run.node("primary")], all_processes(run)


def primary_and_meta(run):
    return [run.node("primary")], run.meta.nodes


def replica(run):
    return [run.node("replica")], all_processes(run)


def bus(run):
    return random_subset(run, run.cluster.nodes), run.cluster.nodes


def meta(run):
    return [run.rng.choice(run.meta.nodes)], run.meta.nodes


def leader_and_nodes(run):
    return [run.meta.leader()], run.cluster.nodes


def proxy_and_meta(run):
    return [run.rng.choice(run.proxies)], run.meta.nodes


def proxy_and_nodes(run):
    return [run.rng.choice(run.proxies)], random_subset(run, run.cluster.nodes)


def in_two(run):
    """Isolates a proxy, a primary and a metadata node, which may be the leader, from all other processes."""
    return [run.rng.choice(run.proxies), run.node("primary"), run.rng.choice(run.meta.nodes)], all_processes(run)


def routes(run, isolated, others):
    """Returns the (from, to) routes to cut, in one direction or both. The isolated processes still reach each other.
    """
    forward = [(a.machine, b.machine) for a in isolated for b in others if b not in isolated]
    back = [(b, a) for a, b in forward]
    direction, chosen = run.rng.choice((("to and from", forward + back),) * 2 + (("from", forward), ("to", back)))
    print("%s   dropping packets %s %s" % (data.wall_time(), direction, ", ".join(a.machine.host for a in isolated)), flush=True)
    return chosen


def fault(sides):
    def cut(run):
        run.net.cut(*routes(run, *sides(run)))
        time.sleep(run.rng.choice((run.rng.uniform(0.05, 1), run.rng.uniform(1, MAX_PARTITION_S))))
        run.net.cut()

    return cut


def kill_unseen(run):
    """Kills a primary while the leader cannot reach any Redis node, so another metadata node must take over."""
    node = run.replaceable_shards()[0][0]
    run.net.cut(*routes(run, *leader_and_nodes(run)))
    time.sleep(run.rng.uniform(0, 4))
    run.checker.begin_fault()
    run.kill(node)
    run.wait_replaced(node)
    run.net.cut()
    node.start()


def cut_and_kill(run):
    """Kills a primary during a random partition. That may have emptied its in-sync set, so no failover is expected."""
    isolated, others = run.rng.choice(SIDES)(run)
    node = run.node("primary")
    run.net.cut(*routes(run, isolated, others))
    time.sleep(run.rng.uniform(0, 3))
    run.kill(node)
    time.sleep(run.rng.uniform(0, 3))
    run.net.cut()
    time.sleep(run.rng.uniform(0, 2))
    node.start()


def cut_replica_and_kill(run):
    """Kills a primary whose replicas were cut off from it for a while, and ends the partition before it restarts."""
    node, *replicas = run.initial_shards()[0]
    run.net.cut(*routes(run, replicas, [node]))
    time.sleep(run.rng.uniform(0.5, 5))
    run.checker.begin_fault()
    run.kill(node)
    run.net.cut()
    time.sleep(run.rng.uniform(0, 3))
    node.start()
    wait_until(lambda: has_recovered(run, node, replicas), 60, "the restarted primary to serve or be replaced")


def has_recovered(run, primary, replicas):
    """Acts as the operator if the primary was killed during an fsync and has lost the end of its file, while its replicas were behind.

    Each copy may then lack writes that another has. The kernel can deliver a dead primary's last writes when a partition ends.
    """
    info = primary.info("keyway")
    if info["keyway_lease"] != "waiting":
        return True
    if int(info["keyway_aof_offset"]) < 0 and re.search("may be newer or older|has fallen behind", repr(run.meta.leader().keyway("STATUS"))):
        offsets = {node.id: int(node.info("replication")["slave_repl_offset"]) for node in replicas}
        offsets[primary.id] = -int(info["keyway_aof_offset"])
        print("         choosing the copy with the highest offset", flush=True)
        run.meta.leader().keyway("FAILOVER", primary.id, "TO", max(offsets, key=offsets.get), "FORCE")
    return False


def old_friends(run):
    """Cuts a proxy off from the metadata service, and a primary from all but the proxies, long enough for a failover.
    """
    proxy, node = run.rng.choice(run.proxies), run.node("primary")
    lost = [(proxy, meta) for meta in run.meta.nodes]
    lost += [(node, other) for other in run.meta.nodes + run.cluster.nodes if other is not node]
    routes = [(a.machine, b.machine) for a, b in lost]
    run.net.cut(*routes, *[(b, a) for a, b in routes])
    time.sleep(run.rng.uniform(6, 9))
    run.net.cut()


SIDES = (primary, primary_and_meta, replica, bus, meta, leader_and_nodes, proxy_and_meta, proxy_and_nodes, in_two)
FAULTS = {"cut_" + sides.__name__: fault(sides) for sides in SIDES}
FAULTS.update(kill_unseen=kill_unseen, cut_and_kill=cut_and_kill, cut_replica_and_kill=cut_replica_and_kill, old_friends=old_friends)
