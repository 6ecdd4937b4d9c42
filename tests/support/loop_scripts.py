"""Typical scripts that loop over keys or members on several shards, with their data. Tests and benchmarks share them."""

import contextlib
import json
import random
import threading
from typing import NamedTuple

import harness

IDS = random.Random(1).sample(range(1000, 9999), 1000)
BOARDS = ["rank:%s:%s" % (period, measure) for period in ("ever", "month", "day") for measure in ("wins", "coins")]
QUEUES = ["critical", "default", "mailers", "low"]

PAGE = """
local page = {}
for _, id in ipairs(redis.call('ZREVRANGE', KEYS[1], 0, ARGV[1] - 1)) do
    local row = {id}
    for i = 1, #KEYS do
        row[2 * i], row[2 * i + 1] = redis.call('ZSCORE', KEYS[i], id), redis.call('ZREVRANK', KEYS[i], id)
    end
    page[#page + 1] = row
end
return page
"""
SCHEDULER = """
local jobs = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', ARGV[1])
for i = 1, #jobs do
    local name = cjson.decode(jobs[i]).queue
    redis.call('SADD', 'queues', name)
    redis.call('LPUSH', 'queue:' .. name, jobs[i])
    redis.call('ZREM', KEYS[1], jobs[i])
end
return #jobs
"""
JOB_POLL = """
local ids, times, waiting = redis.call('SMEMBERS', KEYS[1]), {}, 0
for i = 1, #ids do times[ids[i]] = tonumber(redis.call('ZSCORE', KEYS[2], ids[i])) end
table.sort(ids, function(a, b) return times[a] < times[b] end)
for i = 1, #ids do waiting = waiting + #redis.call('HGETALL', KEYS[3] .. ids[i]) / 2 end
return waiting
"""
SORTED_TOP = """
local ids, names = redis.call('LRANGE', KEYS[1], 0, -1), {}
table.sort(ids)
for i = 1, ARGV[1] do names[i] = redis.call('GET', 'top:name:' .. ids[i]) end
return names
"""
FOR_EACH_MEMBER = "local out = {} for i, id in ipairs(redis.call('SMEMBERS', KEYS[1])) do out[i] = %s end return out"
CHASE = "local count, key = 0, KEYS[1] repeat count, key = count + 1, redis.call('HGET', key, 'next') until not key return count"


class Loop(NamedTuple):
    setup: list  # commands that create the data, also after an earlier call
    call: tuple
    reply: object


def scores(board, size):
    return dict(zip(IDS, random.Random(board).sample(range(10**6), size)))


def zadd(key, members):
    return ("ZADD", key, *[word for member, score in members.items() for word in (score, member)])


def page(rows=100, boards=BOARDS):
    tables = [scores(board, max(rows, 200)) for board in boards]
    orders = [sorted(table, key=table.get, reverse=True) for table in tables]
    reply = [[b"%d" % id_] for id_ in orders[0][:rows]]
    for row, id_ in zip(reply, orders[0]):
        for table, order in zip(tables, orders):
            row += [b"%d" % table[id_], order.index(id_)]
    setup = [("DEL", board) for board in boards] + list(map(zadd, boards, tables))
    return Loop(setup, ("EVAL", PAGE, len(boards), *boards, rows), reply)


def scheduler():
    jobs = {json.dumps({"queue": QUEUES[number % len(QUEUES)], "id": number}): number for number in range(200)}
    return Loop([zadd("schedule", jobs)], ("EVAL", SCHEDULER, 1, "schedule", 99), 100)


def for_each_friend(expression, reply_for):
    ids = sorted(IDS[:100])  # as a set of integers returns them
    setup = [("SADD", "app:friends", *ids), zadd("app:board", {id_: 7 * id_ for id_ in IDS[:200]})]
    setup += [("HSET", "app:user:%d" % id_, "name", "n%d" % id_, "vip", id_ % 2) for id_ in ids]
    setup += [("SET", "app:%s:%d" % (kind, id_), kind) for id_ in ids for kind in ("perk", "ad")]
    return Loop(setup, ("EVAL", FOR_EACH_MEMBER % expression, 2, "app:friends", "app:board"), list(map(reply_for, ids)))


def friends():
    expression = "{redis.call('ZSCORE', KEYS[2], id), redis.call('HGET', 'app:user:' .. id, 'name')}"
    return for_each_friend(expression, lambda id_: [b"%d" % (7 * id_), b"n%d" % id_])


def branches():
    expression = "redis.call('GET', (redis.call('HGET', 'app:user:' .. id, 'vip') == '1' and 'app:perk:' or 'app:ad:') .. id)"
    return for_each_friend(expression, lambda id_: b"perk" if id_ % 2 else b"ad")


def tagged_keys():
    setup = [("SADD", "cache:tag", *IDS[:100])] + [("SET", "cache:%d" % id_, "x") for id_ in IDS[:100]]
    return Loop(setup, ("EVAL", FOR_EACH_MEMBER % "redis.call('DEL', 'cache:' .. id)", 1, "cache:tag"), [1] * 100)


def pointer_chase():
    keys = ["node:%d" % id_ for id_ in IDS[:100]]
    return Loop([("HSET", key, "next", following) for key, following in zip(keys, keys[1:])], ("EVAL", CHASE, 1, keys[0]), 100)


def random_ids(count):
    return ["%x" % number for number in random.Random(1).sample(range(16**11, 16**12), count)]


def job_poll(jobs=3000, keys=("poll:names", "poll:times", "poll:job:")):
    """Like Agenda, it sorts all jobs by their time, and then reads each one."""
    ids = random_ids(jobs)
    setup = [("SADD", keys[0], *ids), zadd(keys[1], {id_: int(id_, 16) for id_ in ids})]
    setup += [("HSET", keys[2] + id_, "nextRunAt", 1) for id_ in ids]
    return Loop(setup, ("EVAL", JOB_POLL, 3, *keys), jobs)


def sorted_top(count, size=10000):
    ids = random_ids(size)
    top = sorted(ids)[:count]
    setup = [("DEL", "top:ids"), ("RPUSH", "top:ids", *ids)] + [("SET", "top:name:" + id_, id_) for id_ in top]
    return Loop(setup, ("EVAL", SORTED_TOP, 1, "top:ids", count), [id_.encode() for id_ in top])


@contextlib.contextmanager
def writing_to_board(client):
    """Keeps changing a score at the bottom of the first board, which no page shows."""
    is_done = threading.Event()

    def write():
        while not is_done.is_set():
            client.ok("ZINCRBY", BOARDS[0], -1, "last")

    writer = harness.Worker(write)
    try:
        yield
    finally:
        is_done.set()
        writer.finish()


def count_hops(nodes):
    """Returns the nodes' script calls so far, except those that have failed with NOSCRIPT."""
    total = 0
    for node in nodes:
        stats = node.info("commandstats")
        total += sum(int(stats.get("cmdstat_" + name, "calls=0").split(",")[0].partition("=")[2]) for name in ("evalsha", "evalsha_ro"))
        total -= int(node.info("errorstats").get("errorstat_NOSCRIPT", "count=0").partition("=")[2])
    return total
