"""
The partitions of `./dev chaos failover`: who loses whom. Each cut is at random in both directions or in one, and lasts from a
moment to several times `down-after`.
"""

import time

from harness import wait_until

LONGEST_S = 8
HELPED_S = 15


def everybody(run):
    return run.cluster.nodes + run.meta.nodes + run.proxies


def some(run, things):
    return run.rng.sample(things, run.rng.randrange(1, len(things)))


def primary(run):
    return [run.node("primary")], everybody(run)


def primary_and_meta(run):
    return [run.node("primary")], run.meta.nodes


def replica(run):
    return [run.node("replica")], everybody(run)


def bus(run):
    return some(run, run.cluster.nodes), run.cluster.nodes


def meta(run):
    return [run.rng.choice(run.meta.nodes)], run.meta.nodes


def leader_and_nodes(run):
    return [run.meta.leader()], run.cluster.nodes


def proxy_and_meta(run):
    return [run.rng.choice(run.proxies)], run.meta.nodes


def proxy_and_nodes(run):
    return [run.rng.choice(run.proxies)], some(run, run.cluster.nodes)


def in_two(run):
    """A proxy, a primary and a metadata node are left to themselves; it may be the leader."""
    return [run.rng.choice(run.proxies), run.node("primary"), run.rng.choice(run.meta.nodes)], everybody(run)


def ways(run, some_, others):
    """Those of the one side keep each other."""
    there = [(a.machine, b.machine) for a in some_ for b in others if b not in some_]
    back = [(b, a) for a, b in there]
    return run.rng.choice((there + back, there + back, there, back))


def fault(sides):
    def cut(run):
        run.net.cut(*ways(run, *sides(run)))
        time.sleep(run.rng.choice((run.rng.uniform(0.05, 1), run.rng.uniform(1, LONGEST_S))))
        run.net.cut()

    return cut


def wait_replaced(run, node):
    """It has no data on disk: were it back sooner, its replica would drop all, too."""

    def replaced():
        return node.port not in [slots[2][1] for slots in run.meta.leader().keyway("SLOTS")]

    wait_until(replaced, HELPED_S, "another primary in place of the dead one")


def kill_unseen(run):
    """The leader does not see the death, nor the replica; another metadata node has to lead."""
    node = run.node("primary")
    run.net.cut(*ways(run, *leader_and_nodes(run)))
    time.sleep(run.rng.uniform(0, 4))
    node.kill()
    wait_replaced(run, node)
    run.net.cut()
    node.start()


def cut_and_kill(run):
    """A primary dies in the midst of another partition."""
    some_, others = run.rng.choice(SIDES)(run)
    node = run.node("primary")
    run.net.cut(*ways(run, some_, others))
    time.sleep(run.rng.uniform(0, 3))
    node.kill()
    time.sleep(run.rng.uniform(0, 3))
    run.net.cut()
    wait_replaced(run, node)
    node.start()


def old_friends(run):
    """A proxy and a primary reach each other, and the one only other Redis nodes, the other nobody: it is replaced meanwhile."""
    proxy, node = run.rng.choice(run.proxies), run.node("primary")
    lost = [(proxy, meta) for meta in run.meta.nodes]
    lost += [(node, other) for other in run.meta.nodes + run.cluster.nodes if other is not node]
    ways = [(a.machine, b.machine) for a, b in lost]
    run.net.cut(*ways, *[(b, a) for a, b in ways])
    time.sleep(run.rng.uniform(6, 9))
    run.net.cut()


SIDES = (primary, primary_and_meta, replica, bus, meta, leader_and_nodes, proxy_and_meta, proxy_and_nodes, in_two)
FAULTS = {"cut_" + sides.__name__: fault(sides) for sides in SIDES}
FAULTS.update(kill_unseen=kill_unseen, cut_and_kill=cut_and_kill, old_friends=old_friends)
