"""The rows `large-commands` and `learning` of `./dev bench reshard`, which move data between shards without moving slots."""

import functools
import itertools
import threading
import time

import harness
import measure
import reshard_data as data
from meta_harness import pairs
from reshard_key_by_key import BOARD, TIMEOUT_S, compare, keyway_methods, probe, wait_for_rewrites

ROWS = ("large-commands", "learning")
MARGIN_S = 1  # of traffic before and after, which also covers the cleanup
QUEUE, BATCH = "bull:mail:", 1000
EVENTS = 10000  # BullMQ trims its stream to this length by default
# Uses its keys as BullMQ does when it adds a job.
ADD_JOB = """
local id = redis.call('INCR', KEYS[4])
redis.call('HSET', ARGV[1] .. id, 'data', id)
redis.call('HSET', KEYS[3], 'version', 1)
redis.call('XADD', KEYS[6], '*', 'event', 'waiting', 'jobId', id)
return redis.call('RPUSH', KEYS[1], id)"""


def observe(server, pipelines, work):
    """Returns the result of work(), its seconds, the longest wait of each pipeline in milliseconds, and their errors."""
    stop = threading.Event()
    workers = [harness.Worker(probe, server, stop, commands) for commands in pipelines]
    try:
        time.sleep(MARGIN_S)
        began = time.monotonic()
        result, seconds = work(), time.monotonic() - began
        time.sleep(MARGIN_S)
    finally:
        stop.set()
    waits, errors = zip(*(worker.finish(TIMEOUT_S) for worker in workers))
    return result, seconds, waits, sum(errors)


def start_proxy(system):
    """Returns a pipeline for each shard that uses an unrelated key."""
    system.start_proxy()
    harness.wait_until(lambda: system.proxy.info()["meta_cross_slot_writes"] == "enabled", 60, "cross-slot writes")
    return [[("INCR", system.cluster.key(shard))] for shard in range(2)]


# ---- large-commands


def large_command(server, nodes, others, destination, name, options):
    members = int(1000000 * options.scale)
    ranges = [(first, min(first + 10000, members) - 1) for first in range(0, members, 10000)]
    command = ("RENAME", BOARD, destination) if name == "RENAME" else (name, destination, 1, BOARD)
    with server.client(timeout=TIMEOUT_S) as c:
        for bounds in ranges:
            c.ok("EVAL", data.Leaderboard.FILL, 1, BOARD, *bounds)
        c.ok("ZADD", destination, 0, "player:1")
        wait_for_rewrites(nodes)
        reply, seconds, waits, errors = observe(server, [[("ZREVRANGE", destination, 0, 9)], *others], lambda: c(*command))
        if has_failed := isinstance(reply, harness.ReplyError):
            print("%s failed: %s" % (name, reply.text))
        wrong = sum(c.ok("EVAL", data.Leaderboard.CHECK, 1, destination, *bounds) for bounds in ranges)
        return {
            "Duration, ms": seconds * 1e3,
            "Longest wait on other keys, ms": max(waits[1:]),
            "Of a reader of the destination, ms": waits[0],
            "Errors": errors + has_failed,
            "Incomplete": wrong > 0 or c.ok("EXISTS", BOARD) != (name != "RENAME"),
        }


def across_shards(system, options, name):
    others = start_proxy(system)
    destination = system.cluster.key(system.cluster.nodes.index(system.target), "published")
    return large_command(system.proxy, system.cluster.nodes, others, destination, name, options)


def on_plain_server(program, options, name):
    server = measure.PlainServer(program=program).start()
    try:
        return large_command(server, [server, *server.replicas], [[("INCR", "other")]], "published", name, options)
    finally:
        server.kill()


# ---- learning


def batches(first, last):
    return (range(start, min(start + BATCH, last + 1)) for start in range(first, last + 1, BATCH))


def fill_queue(c, jobs):
    """Uses only single-key commands, from which Keyway learns nothing."""
    for ids in batches(1, jobs):
        commands = [("HSET", QUEUE + str(n), "name", "send", "data", n, "opts", '{"attempts":3}', "finishedOn", 1700000000000 + n) for n in ids]
        commands += [("XADD", QUEUE + "events", "*", "event", "completed", "jobId", n) for n in ids if n > jobs - EVENTS]
        c.pipeline([*commands, ("ZADD", QUEUE + "completed", *itertools.chain(*zip(ids, ids)))])
    c.ok("SET", QUEUE + "id", jobs)


def is_queue_intact(c, jobs):
    last = int(c.ok("GET", QUEUE + "id"))
    return (
        all(c.pipeline([("HGET", QUEUE + str(n), "data") for n in ids]) == [b"%d" % n for n in ids] for ids in batches(1, last))
        and all(c.ok("ZRANGEBYSCORE", QUEUE + "completed", ids[0], ids[-1]) == [b"%d" % n for n in ids] for ids in batches(1, jobs))
        and c.ok("LRANGE", QUEUE + "wait", 0, -1) == [b"%d" % n for n in range(jobs + 1, last + 1)]
        and c.ok("XLEN", QUEUE + "events") == min(jobs, EVENTS) + last - jobs
    )


def wait_learned(c):
    """Returns false if Keyway only advises a family, or takes too long."""
    deadline, row = time.monotonic() + TIMEOUT_S, {}
    while row.get("state") not in ("colocated", "advised") and time.monotonic() < deadline:
        time.sleep(0.2)
        row = next((row for row in map(pairs, c.ok("KEYWAY", "ADVICE")) if row["keys"] == QUEUE + "*"), {})
    if row.get("state") != "colocated":
        print("The queue was not learned: %s" % row)
    return row.get("state") == "colocated"


def learning(system, options):
    jobs, others = int(1000000 * options.scale), start_proxy(system)
    add_job = ("EVAL", ADD_JOB, 6, *(QUEUE + word for word in ("wait", "paused", "meta", "id", "completed", "events")), QUEUE)
    with system.proxy.client(timeout=TIMEOUT_S) as c:
        c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "auto")  # the default, except for an attached cluster
        fill_queue(c, jobs)
        wait_for_rewrites(system.cluster.nodes)
        is_learned, seconds, waits, errors = observe(system.proxy, [[add_job], *others], lambda: wait_learned(c))
        return {
            "Seconds until learned": MARGIN_S + seconds,
            "Longest wait on the queue, ms": waits[0],
            "On other keys, ms": max(waits[1:]),
            "Errors": errors + (not is_queue_intact(c, jobs)),
            "Incomplete": not is_learned,
        }


def run(name, server, options):
    if name == "learning":
        compare(name, server, options, keyway_methods(server, learning, options), {})
        print("\nTarget: the queue waits less than 500 ms. Missing or wrong jobs count as an error.")
        return
    for command in ("RENAME", "ZUNIONSTORE"):
        methods = keyway_methods(server, across_shards, options, command)
        compare(command, server, options, {**methods, "Plain server": functools.partial(on_plain_server, server, options, command)}, {})
    print("\nTarget: other keys wait at most 50 ms, or as long as on the plain server if that is more.")
