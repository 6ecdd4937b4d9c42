"""The races of `./dev bench consistency`.

Each trial takes a Racers and a unique name for its keys, and returns True if one Redis could not have had its outcome.
"""

import contextlib
import random
import time

import harness
from held_transactions import multi
from history_workload import decode, key_on_shard

JOB_SCRIPT = "redis.call('HSET', KEYS[1], 'state', 'new') return redis.call('INCR', KEYS[2])"


class Racers(contextlib.ExitStack):
    """Two clients on different proxies, and a direct connection to each primary."""

    def __init__(self, side, round_trip_s):
        super().__init__()
        self.first, self.second = (self.enter_context(endpoint.client()) for endpoint in side.endpoints)
        self.primaries = [self.enter_context(node.client()) for node in side.primaries]
        self.round_trip_s = round_trip_s


def send(client, commands):
    client.send(b"".join(harness.encode(*command) for command in commands))


def receive(client, commands):
    return decode(client.read_n(len(commands)), commands[0][0])


def missing_job(create):
    """The worker looks for the job directly on its primary, as it would through a proxy that is close to that shard."""

    def trial(racers, name):
        shard = random.randrange(len(racers.primaries))
        job = key_on_shard(name + ":job:", shard, len(racers.primaries))
        queue = name + ":queue"
        commands = [*create(job, name + ":count"), ("LPUSH", queue, job)]
        pop = [("BRPOP", queue, 0)]
        send(racers.second, pop)
        send(racers.first, commands)
        receive(racers.second, pop)
        is_missing = racers.primaries[shard]("EXISTS", job) == 0  # A locked key returns an error, and a proxy would wait.
        receive(racers.first, commands)
        return is_missing

    return trial


def torn_mget(racers, name):
    accounts = (name + ":from", name + ":to")
    transfer = multi(("DECR", accounts[0]), ("INCR", accounts[1]))
    send(racers.first, transfer)
    balances = [None, None]
    deadline = time.monotonic() + 60
    while not any(balances) and time.monotonic() < deadline:
        balances = racers.second.ok("MGET", *accounts)
    receive(racers.first, transfer)
    return not all(balances)


def collide(racers, keys, first, second, head_start_s=0):
    """Returns True if the keys end up with different values."""
    send(racers.first, first)
    if head_start_s:
        time.sleep(head_start_s)
    send(racers.second, second)
    receive(racers.first, first)
    receive(racers.second, second)
    return len(set(racers.first.ok("MGET", *keys))) > 1


def ten_keys(name):
    return ["%s:%d" % (name, number) for number in range(10)]


def mset(keys, value):
    return [("MSET", *(word for key in keys for word in (key, value)))]


def mixed_mset(racers, name):
    keys = ten_keys(name)
    return collide(racers, keys, mset(keys, "first"), mset(keys[::-1], "second"))


def split_del(racers, name):
    """One client invalidates cache entries while another's transaction fills them."""
    keys = ten_keys(name)
    fill = multi(*(("SET", key, "cached") for key in keys))
    return collide(racers, keys, fill, [("DEL", *keys)], random.uniform(0, 2 * racers.round_trip_s))


job_after_hset = missing_job(lambda job, _: [("HSET", job, "state", "new")])
job_after_multi = missing_job(lambda job, counter: multi(("HSET", job, "state", "new"), ("INCR", counter)))
job_after_script = missing_job(lambda job, counter: [("EVAL", JOB_SCRIPT, 2, job, counter)])
