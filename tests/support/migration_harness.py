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


def start_atomic_migration(source, target, slot):
    """Starts the servers' own migration, as another tool would."""
    if "valkey_version" in source.info("server"):
        source("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.id)
    else:
        target("CLUSTER", "MIGRATION", "IMPORT", slot, slot)


def delay_atomic_handover(source, on):
    if "valkey_version" in source.info("server"):
        source("DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", int(on))
    else:
        source("DEBUG", "ASM-FAILPOINT", *(("migrate-main-channel", "handoff-prep") if on else ("", "")))


def awaits_atomic_handover(target):
    if "valkey_version" in target.info("server"):
        return "waiting-for-paused" in str(target("CLUSTER", "GETSLOTMIGRATIONS"))
    return "wait-stream-eof" in str(target("CLUSTER", "MIGRATION", "STATUS", "ALL"))


def wait_for_owner(meta, source, target, slot):
    """Waits until both nodes and the metadata service have the slot on the target, and the source has deleted its keys."""

    def has_moved():
        owners = {row[2][2].decode() for node in (source, target) for row in node("CLUSTER", "SLOTS") if row[0] <= slot <= row[1]}
        plan = meta.leader().keyway("RESHARD", "SLOTS", slot, "FROM", target.id, "TO", source.id, "DRYRUN")
        return plan and owners == {target.id} and source("CLUSTER", "COUNTKEYSINSLOT", slot) == 0

    harness.wait_until(has_moved, 60, "slot %d to move" % slot)


def migrate_atomically(meta, source, target, slot):
    harness.wait_until(lambda: start_atomic_migration(source, target, slot) is None, 60, "the nodes to accept the job")
    wait_for_owner(meta, source, target, slot)


def scan_all(client, *options):
    """Returns the set of keys that a full scan finds."""
    cursor, found = 0, set()
    while cursor != b"0":
        cursor, keys = client.ok("SCAN", cursor, "COUNT", 1000, *options)
        found.update(keys)
    return found
