"""Controls the faults that metadata nodes inject into their commands to the Redis nodes. See cluster/nodes/link_faults.h."""

import collections
import os
import re

import harness
import processes

PAUSES = ("pause", "pause-after")
KINDS = ("delay-command", "delay-reply", "late-command", "lose-command", "lose-reply", *PAUSES)


class Plan:
    """The plan of all metadata nodes that are started with `env`. At first, it injects nothing."""

    def __init__(self):
        self.path = os.path.join(harness.temp_dir("faults"), "plan")
        self.env = dict(os.environ, KEYWAY_TEST_LINK_FAULTS=self.path)

    def set(self, per_mille, **options):
        """`per_mille` maps kinds of faults to their probability. The options are `seed` and, last, `only`."""
        with open(self.path + ".new", "w") as f:
            f.write(" ".join("%s=%s" % pair for pair in {**per_mille, **options}.items()))
        os.replace(self.path + ".new", self.path)

    def clear(self):
        self.set({})


def has_paused(node):
    """Returns True if the metadata node has stopped itself. Resume it with cont()."""
    return processes.thread_states(node.pid) == {"T"}


def injected(meta):
    """Counts the faults of each kind that the nodes of a MetaCluster have logged."""
    return collections.Counter(kind for node in meta.nodes for kind in re.findall(r"Injected fault (\S+)", node.log()))
