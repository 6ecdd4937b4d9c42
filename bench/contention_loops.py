"""The rows of contention.py for scripts that loop. Each function returns one that takes a sample on a system."""

import time

import harness
import loop_scripts

RUNS = 4
RELEASE_S = 0.02  # the reply does not wait for the release of the last locks


def lowest_count(new_loop, read):
    """Polling, and loading the script, can only add to a count."""

    def sample(system):
        loop, counts = new_loop(), []
        for _ in range(RUNS):
            system.client.pipeline(loop.setup)
            before = read(system.primaries)
            reply = system.client(*loop.call)
            time.sleep(RELEASE_S)
            counts.append(read(system.primaries) - before)
            if reply != loop.reply:
                raise harness.ReplyError("expected %.100r, but got %.200r" % (loop.reply, reply))
        return min(counts)

    return sample


def hops(new_loop):
    return lowest_count(new_loop, loop_scripts.count_hops)


def commands(new_loop):
    """Includes the commands that scripts and the module run."""
    return lowest_count(new_loop, lambda nodes: sum(int(node.info("stats")["total_commands_processed"]) for node in nodes))
