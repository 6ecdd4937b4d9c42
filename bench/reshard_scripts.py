"""The row `scripts` of `./dev bench reshard`: how long a script with computed keys waits while its database migrates."""

import harness
import measure
import reshard_data as data
from reshard_key_by_key import TIMEOUT_S, compare, keyway_methods, wait_for_rewrites
from reshard_large_values import ADD_JOB, QUEUE, fill_queue, is_queue_intact, observe, start_proxy

ROWS = ("scripts",)
JOBS = 100000
SELECT, SLOT = ("SELECT", data.DatabaseKeys.DATABASE), harness.slot_of(data.DatabaseKeys.PREFIX)


def migrate(system):
    """Returns whether the slot has moved, and the CPU seconds of all nodes while it was open, which a busy host hardly changes."""
    leader, source = system.meta.leader(), system.cluster.owner(SLOT)
    (target,) = set(system.cluster.nodes[:2]) - {source}
    leader.keyway("RESHARD", "SLOTS", SLOT, "FROM", source.id, "TO", target.id)

    def record():
        return leader.keyway("GET", "operations", "move")

    harness.wait_until(lambda: not record().startswith((b"move ready", b"move staging")), TIMEOUT_S, "the slot to open")
    with measure.CpuTimer({"nodes": [node.proc.pid for node in system.cluster.nodes]}) as timer:
        harness.wait_until(lambda: record().startswith(b"move ended"), TIMEOUT_S, "the migration")
    return b" moved=1 " in record(), timer.spent["nodes"]


def scripts(system, options):
    jobs, others = int(JOBS * options.scale), start_proxy(system)
    add_job = ("EVAL", ADD_JOB, 6, *(QUEUE + word for word in ("wait", "paused", "meta", "id", "completed", "events")), QUEUE)
    with system.proxy.client(timeout=TIMEOUT_S) as c:
        c.ok(*SELECT)
        fill_queue(c, jobs)
        wait_for_rewrites(system.cluster.nodes)
        (has_moved, open_cpu_s), seconds, waits, errors = observe(system.proxy, [[SELECT, add_job], *others], lambda: migrate(system))
        return {
            "Seconds": seconds,
            "Longest wait of the script, ms": waits[0],
            "On other keys, ms": max(waits[1:]),
            "CPU time of the four nodes in the open slot, ms": open_cpu_s * 1e3,
            "Errors": errors + (not is_queue_intact(c, jobs)),
            "Incomplete": not has_moved,
        }


def run(name, server, options):
    compare(name, server, options, keyway_methods(server, scripts, options), {})
    print("\nTarget: no errors, and on Redis the script waits less than 2,000 ms. Missing or wrong jobs count as an error.")
