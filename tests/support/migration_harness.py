"""Helpers for the tests of slot migration."""

import contextlib
import threading

import harness

# With the default settings, a slot with this many keys moves with MIGRATE. From 5,000 keys, a Redis target gets hidden
# copies first, so it has keys before the slot opens.
UNCROWDED_KEYS = 4800


def set_gossip(nodes, on):
    """Without it, the nodes send no pings and miss broadcasts. Their replication and their leases still work."""
    for node in nodes:
        node("DEBUG", "PAUSE-CRON", int(not on))
        node("DEBUG", "DROP-CLUSTER-PACKET-FILTER", -1 if on else 1)


@contextlib.contextmanager
def reserved(*sources):
    """Keeps the leader from locking batches. The priority is above that of a flush, which would shorten the reservation."""
    stop = threading.Event()

    def reserve(ttl_ms):
        for source in sources:
            source("KW.RESERVE", "NODE", 0, ttl_ms)

    def renew():
        while not stop.wait(0.02):
            reserve(1000)

    reserve(1000)
    renewer = harness.Worker(renew)
    try:
        yield
    finally:
        stop.set()
        renewer.finish()
        reserve(0)
