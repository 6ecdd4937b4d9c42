"""The events of `./dev bench events`. Each is a function of an events_sides.Side, and its docstring is its title.

An event returns when its fault is over, or is permanent. The caller then waits for the side to recover.
"""

import collections
import contextlib
import errno
import os
import signal
import time

import events_host
import events_load
import harness
import measure
from events_host import Unavailable

MB = 1 << 20
EXITED_REPLICA_S, SILENT_REPLICA_S = 0.2, 1.3

# `alone`: uses much CPU time, so nothing else runs at the same time. `keyway_only`: Redis Cluster has no such process.
# `margin`: the number of additional errors that Keyway may have, for the reason in `why`.
# `planned`: Keyway must have no error at all, even for cross-slot requests.
# `compares_errors`: False if chance decides how many requests are in flight during a fault.
# `may_stay_down`: the surviving copy may be out of date, so events.GUARANTEES can require an operator.
# `max_stall_s`: the longest time for which Keyway's writes may wait for a replica that has failed.
DEFAULTS = dict(alone=False, disk=None, keyway_only=False, margin=0, why="", planned=False, compares_errors=True, may_stay_down=False, max_stall_s=None)
Event = collections.namedtuple("Event", ["title", "run", *DEFAULTS], defaults=DEFAULTS.values())
EVENTS = {}


def event(**properties):
    def add(run):
        EVENTS[run.__name__.replace("_", "-")] = Event(run.__doc__, run, **properties)
        return run

    return add


def prepare(side, *commands):
    """Runs commands on the primary before the measurement. The replica keeps up with each."""
    with side.primary.client() as c:
        for command in commands:
            c.ok(*command)
            c.ok("WAIT", 1, 10000)


def union_of(side, seconds):
    """Returns the arguments of a union of sorted sets that takes about this much CPU time."""
    key = side.key("scores")
    prepare(side, ["ZADD", key, *(word for i in range(20000) for word in (i, "member%d" % i))])
    with measure.CpuTimer({"node": [side.primary.proc.pid]}) as few:
        side.primary("ZUNION", 2, key, key)
    with measure.CpuTimer({"node": [side.primary.proc.pid]}) as many:
        side.primary("ZUNION", 102, *[key] * 102)
    count = int(seconds * 100 / (many.spent["node"] - few.spent["node"]))
    side.begin()
    return [count, *[key] * count]


def fill(side):
    """Gives the first shard its data, which the nodes then save and copy at its full size."""
    for node in (side.primary, side.replica):
        node.config["rdbcompression"] = "no"
        node("CONFIG", "SET", "rdbcompression", "no")
    events_host.require_memory(3 * side.gigabytes)
    copy = "for i = 1, 256 do redis.call('COPY', KEYS[1], KEYS[1] .. ARGV[1] .. ':' .. i) end"
    batches = [("EVAL", copy, 1, side.key("data"), batch) for batch in range(int(side.gigabytes * 64))]
    prepare(side, ("SET", side.key("data"), os.urandom(64 << 10)), *batches)
    side.begin()


@contextlib.contextmanager
def busy_processes(count):
    burners = [harness.busy_process() for _ in range(count)]
    yield
    for burner in burners:
        burner.kill()


def run_script(side, seconds):
    return harness.Worker(side.client().request, ("EVAL", harness.LUA_BUSY + "busy(%g) return 1" % seconds, 1, side.key("script")))


def write_to_slow_disk(side, bytes_per_s, seconds):
    """Writes 1 MB each second, on top of the steady load."""
    client = side.client()
    with events_host.write_limit(side.primary, bytes_per_s):
        end = time.monotonic() + seconds
        writer = harness.Worker(lambda: [(client.request(("SET", side.key("file"), bytes(MB))), time.sleep(1)) for _ in range(seconds)])
        time.sleep(end - time.monotonic())
    writer.finish()
    if side.primary.info("persistence")["aof_delayed_fsync"] == "0" and side.streams[0].stall_s() < 1:
        raise Unavailable("the write limit did not delay fsync on this kernel")


# ---------------------------------------------------------------------------------------------------------- busy nodes


@event()
def short_stall(side):
    """A primary stalls for 1.5 s"""
    side.stall(1.5, side.primary)


@event()
def long_stall(side):
    """A primary stalls for 10 s"""
    side.stall(10, side.primary)


@event()
def hang(side):
    """A primary hangs until it is replaced, and then resumes"""
    with side.stopped(side.primary):
        side.wait_served()


@event()
def pause(side):
    """Every process is paused for 10 s"""
    side.stall(10, *side.cluster.nodes, *side.others)


@event(alone=True)
def slow_read(side):
    """A read takes 1.3 s"""
    side.client().request(("ZUNION", *union_of(side, 1.3)), read_only=True)


@event(alone=True)
def slow_write(side):
    """A `ZUNIONSTORE` takes 3 s"""
    side.client().request(("ZUNIONSTORE", side.key("union"), *union_of(side, 3)))


@event(alone=True)
def large_del(side):
    """`DEL` of a set with {members:g} million members"""
    events_host.require_memory(side.gigabytes)
    add = "for i = 1, 20 do local m = {} for j = 1, 1000 do m[j] = ARGV[1] .. ':' .. i * 1000 + j end redis.call('SADD', KEYS[1], unpack(m)) end"
    prepare(side, *[("EVAL", add, 1, side.key("set"), batch) for batch in range(int(side.gigabytes * 150))])
    side.wait_rewritten()
    side.begin()
    side.client().request(("DEL", side.key("set")))


@event(alone=True)
def long_script(side):
    """A script runs for 3 s"""
    run_script(side, 3).finish()


@event()
def cpu_quota(side):
    """A primary with a 10% CPU quota gets two writes of 0.3 s each"""
    union, client = union_of(side, 0.3), side.client()
    with events_host.cpu_quota(side.primary, 10):
        for _ in range(2):
            client.request(("ZUNIONSTORE", side.key("union"), *union))
            side.wait_served()


@event(alone=True)
def large_values(side):
    """Values of 8 to 64 MB, next to 20 busy processes"""
    client = side.client()
    with busy_processes(20):
        for size in (8, 16, 32, 64):
            client.request(("SET", side.key("value"), os.urandom(MB) * size))
            client.request(("GETRANGE", side.key("value"), 0, -1), read_only=True)


@event(alone=True)
def write_burst(side):
    """Eight clients write {burst:g} MB as fast as they can"""

    def write(client, name):
        pairs = [word for i in range(1024) for word in (side.key("%s:%d" % (name, i)), os.urandom(1024))]
        for _ in range(int(side.gigabytes * 32)):
            client.request(("MSET", *pairs))

    for writer in [harness.Worker(write, side.client(), name) for name in range(8)]:
        writer.finish(300)


@event(alone=True)
def fork(side):
    """A primary with {gigabytes:g} GB rewrites its append-only file"""
    fill(side)
    side.primary("BGREWRITEAOF")
    side.wait_rewritten()


@event(alone=True, max_stall_s=SILENT_REPLICA_S)
def full_sync(side):
    """A replica restarts and copies {gigabytes:g} GB"""
    fill(side)
    side.replica.kill()
    side.replica.spawn()
    side.wait_recovered()
    side.wait_rewritten()


# --------------------------------------------------------------------------------------------------------------- disks


@event(disk=events_host.block_device)
def slow_disk(side):
    """A primary's disk is limited to a quarter of its write load for 10 s"""
    write_to_slow_disk(side, MB // 4, 10)


@event(disk=events_host.block_device)
def stalled_disk(side):
    """A primary's disk almost stops for 8 s"""
    write_to_slow_disk(side, 4096, 8)


@event(disk=events_host.small_disk, margin=int(events_load.WRITERS / events_load.INTERVAL_S),
       why="The server retries a full disk once per second, so either side may reject writes for a second longer.")  # fmt: skip
def full_disk(side):
    """A primary's disk is full for 5 s"""
    path = os.path.join(side.primary.dir, "filler")
    with open(path, "wb", buffering=0) as f:
        try:
            while True:
                f.write(bytes(MB))
        except OSError as e:
            assert e.errno == errno.ENOSPC, e
    side.client().request(("SET", side.key("page"), bytes(8192)))  # more than fits in the file's last page
    time.sleep(5)
    os.unlink(path)


# ------------------------------------------------------------------------------------------------ crashes and networks


@event()
def crash(side):
    """A primary crashes and stays down"""
    side.crash(side.primary)


@event()
def restart(side):
    """A primary crashes and restarts after 1 s"""
    side.crash(side.primary)
    time.sleep(1)
    side.primary.spawn()


@event()
def lost_host(side):
    """A primary's host is lost"""
    side.lose_host(side.primary)


@event(alone=True, planned=True, max_stall_s=EXITED_REPLICA_S)
def replica_shutdown(side):
    """A replica shuts down cleanly, and starts again after 1 s"""
    side.restart(side.replica, signal.SIGTERM)


@event(planned=True, max_stall_s=SILENT_REPLICA_S)
def replica_crash(side):
    """A replica crashes, and starts again after 1 s"""
    side.restart(side.replica)


@event(planned=True, max_stall_s=SILENT_REPLICA_S)
def replica_freeze(side):
    """A replica stalls for 5 s"""
    side.stall(5, side.replica)


@event(alone=True, planned=True, max_stall_s=EXITED_REPLICA_S)
def replica_reboot(side):
    """A replica whose host was lost comes back, and resynchronizes"""
    side.lose_host(side.replica)
    time.sleep(3)
    side.clear_figures()
    side.reboot_host(side.replica)


@event(planned=True, max_stall_s=SILENT_REPLICA_S)
def lost_replica(side):
    """A replica's host is lost"""
    side.lose_host(side.replica)
    time.sleep(4)


@event()
def packet_loss(side):
    """A primary's network drops all packets for 0.5 s"""
    side.drop_packets(side.primary, 0.5)


@event()
def partition(side):
    """A primary's network drops all packets for 5 s"""
    side.drop_packets(side.primary, 5)


@event(planned=True)
def planned_failover(side):
    """A planned failover"""
    side.plan_failover()
    side.wait(lambda: side.replica.info("replication")["role"] == "master", "the failover")


@event()
def restart_all(side):
    """Every Redis node crashes and restarts"""
    side.crash(*side.cluster.nodes)
    for node in side.cluster.nodes:
        node.spawn()


@event(keyway_only=True)
def stalled_proxy(side):
    """The proxy stalls for 5 s"""
    side.stall(5, side.proxy)


@event(keyway_only=True)
def stalled_leader(side):
    """The metadata leader stalls for 5 s"""
    side.stall(5, side.meta.leader())


# ------------------------------------------------------------------------------------------------- two events in a row


@event()
def stall_then_lost_host(side):
    """A replica stalls for 2 s, and then the primary's host is lost"""
    side.stall(2, side.replica)
    offset = int(side.primary.info("replication")["master_repl_offset"])
    side.wait(lambda: int(side.replica.info("replication")["slave_repl_offset"]) >= offset, "the replica to catch up")
    side.lose_host(side.primary)


@event()
def restart_without_replica(side):
    """A replica's host is lost, and its primary crashes and restarts"""
    side.lose_host(side.replica)
    side.crash(side.primary)
    side.primary.spawn()


@event(alone=True)
def reconnect_while_busy(side):
    """A replica reconnects during a script of 0.6 s, ten times"""
    for _ in range(10):
        script = run_script(side, 0.6)
        time.sleep(0.4)
        side.replica("CLIENT", "KILL", "TYPE", "master")
        script.finish()
        side.wait_recovered()


@event()
def leader_then_crash(side):
    """The metadata leader crashes, and then a primary"""
    if side.meta:
        side.meta.leader().kill()
    side.crash(side.primary)


@event()
def two_crashes(side):
    """A primary crashes, rejoins as a replica, and then its successor crashes"""
    side.crash(side.primary)
    side.wait_served()
    side.primary.spawn()
    side.wait_recovered()
    side.crash(side.cluster.primary_of(0))


@event(compares_errors=False)
def restart_after_expiry(side):
    """Both nodes of a shard shut down cleanly, and start after all keys have expired"""
    with side.without_load():
        for stream in side.streams + side.cross_slot:
            stream.acknowledged.clear()
            for key in stream.keys:
                stream.request(("EXPIRE", key, 5))
        side.kill(side.replica, signal.SIGTERM)
        time.sleep(2.5)
        side.kill(side.primary, signal.SIGTERM)
        time.sleep(3)
        side.primary.start()
        side.replica.start()


@event(compares_errors=False)
def migration_elsewhere(side):
    """A replica stalls for 2 s and its primary crashes, while two other shards migrate slots"""
    side.begin_migration(1, 2)
    with side.stopped(side.replica):
        time.sleep(2)
        side.kill(side.primary)


@event()
def crash_during_rewrite(side):
    """A primary crashes while its replica rewrites its append-only file after a full sync"""
    side.replica.config["rdb-key-save-delay"] = 5 * 10**6
    side.restart(side.replica)
    side.wait(lambda: side.replica.info("replication")["master_link_status"] == "up", "the full sync")
    time.sleep(1)
    if side.replica.info("persistence")["aof_rewrite_in_progress"] == "0":
        raise Unavailable("this server did not rewrite its append-only file")
    side.crash(side.primary)


@event(compares_errors=False, may_stay_down=True)
def restart_then_lost_peer(side):
    """A primary restarts, and the other host is lost 1 s later"""
    side.restart(side.primary)
    time.sleep(1)
    side.lose_host(side.replica)


@event(compares_errors=False, may_stay_down=True)
def partition_then_lost_peer(side):
    """A primary's network drops for 3 s, and the other host is lost 1 s later"""
    side.drop_packets(side.primary, 3)
    time.sleep(1)
    side.lose_host(side.replica)


@event(compares_errors=False, may_stay_down=True)
def lag_then_lost_host(side):
    """A replica's network drops for 3 s, and the primary's host is lost 1 s later"""
    side.drop_packets(side.replica, 3)
    time.sleep(1)
    side.lose_host(side.primary)


@event()
def two_slow_commands(side):
    """Two commands of 9 s in a row"""
    prepare(side, ["MSET", *(word for i in range(500) for word in (side.key(i), i))])
    with side.primary.client(timeout=events_load.PATIENCE_S) as c:
        c.ok("CONFIG", "SET", "rdb-key-save-delay", 9 * 10**6 // c.ok("DBSIZE"))
        c.ok("SAVE")
        c.ok("SAVE")
    side.primary("CONFIG", "SET", "rdb-key-save-delay", 0)


@event(alone=True, keyway_only=True, compares_errors=False)
def power_cut(side):
    """Both nodes of a shard crash within 0.3 s during cross-slot scripts, and restart, three times"""
    for user in range(30):
        keys = [side.cluster.key(0, "user", n=3 + user), side.cluster.key(1, "user%d" % user, n=3)]
        side.cross_slot.append(events_load.ScriptStream(side.servers, keys, side.cluster.key(1, "everyone", n=3)))
    for gap_s in (0.1, 0.2, 0.3):
        side.wait_recovered()
        primary = side.cluster.primary_of(0)
        side.crash(primary)
        time.sleep(gap_s)
        side.kill(side.replica if primary is side.primary else side.primary)
        side.primary.spawn()
        side.replica.spawn()
