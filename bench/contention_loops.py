"""The rows of contention.py for scripts that loop. Each function returns one that takes a sample on a system."""

import time

import harness
import loop_scripts
import measure

RUNS = 4
PAGES = 66
RELEASE_S = 0.02  # the reply does not wait for the release of the last locks


def cost_of(system, loop, read, calls=1):
    system.client.pipeline(loop.setup)
    before = read(system.primaries)
    for _ in range(calls):
        reply = system.client(*loop.call)
        if reply != loop.reply:
            raise harness.ReplyError("expected %.100r, but got %.200r" % (loop.reply, reply))
    time.sleep(RELEASE_S)
    return (read(system.primaries) - before) / calls


def lowest_count(new_loop, read):
    """Polling, and loading the script, can only add to a count."""
    return lambda system: min(cost_of(system, new_loop(), read) for _ in range(RUNS))


def hops(new_loop):
    return lowest_count(new_loop, loop_scripts.count_hops)


def commands(new_loop):
    """Includes the commands that scripts and the module run."""
    return lowest_count(new_loop, count_commands)


def count_commands(nodes):
    return sum(int(node.info("stats")["total_commands_processed"]) for node in nodes)


def cpu_ms(nodes):
    return 1000 * measure.cpu_seconds([node.proc.pid for node in nodes])


def job_poll(read, jobs=3000):
    """Returns the cost per job."""
    return lambda system: cost_of(system, loop_scripts.job_poll(jobs), read) / jobs


def second_top(count):
    def sample(system):
        loop = loop_scripts.sorted_top(count)
        cost_of(system, loop, count_commands)
        return cost_of(system, loop, count_commands)

    return sample


def busy_page(system):
    """Leaves out the writer's own commands."""

    def read(nodes):
        return count_commands(nodes) - sum(node.calls("zincrby") for node in nodes)

    with system.connect(1) as writer, loop_scripts.writing_to_board(writer):
        return cost_of(system, loop_scripts.page(50), read, PAGES)
