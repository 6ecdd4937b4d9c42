"""Random loops over the members of keys on several shards get the replies of one plain server, and leave the same data."""

import os
import random
import unittest

import pytest

import harness
from cross_slot_comparison import ComparisonTest

STALE_MODULE = os.path.abspath(harness.bin_path("stale_module.so"))
LOOPS = 60 * harness.SIZE
IDS = range(100, 140)
KEYS = ["a", "b", "c"]  # one on each shard

# K is a key, M a member, and n the number of the iteration.
READS = {
    "zset": ["'ZSCORE', K, M", "'ZRANK', K, M", "'ZRANK', K, M", "'ZREVRANK', K, M"],
    "set": ["'SISMEMBER', K, M"],
    "hash": ["'HGET', K, M", "'HEXISTS', K, M", "'HSTRLEN', K, M"],
    "list": ["'LLEN', K"],
}
WRITES = {
    "zset": ["'ZADD', K, n, M", "'ZREM', K, M"],
    "set": ["'SADD', K, M", "'SREM', K, M"],
    "hash": ["'HSET', K, M, n", "'HDEL', K, M", "'HINCRBY', K, M, n"],
    "list": ["'RPUSH', K, M", "'LPUSH', K, M"],
}
# One iteration makes such a call, after the prefetch.
SURPRISES = {
    "zset": ["'ZINCRBY', K, 0.5, M", "'ZPOPMIN', K, 9", "'ZADD', K, 'nan', M", "'ZREM', K, M, 120", "'ZUNIONSTORE', K, 1, 'b'", "'ZCARD', K"],
    "set": ["'SADD', K, M, 120", "'SMOVE', K, 'c', M", "'SCARD', K"],
    "hash": ["'HSET', K, M, 'text'", "'HSET', K, M, '9223372036854775807'", "'HSETNX', K, M, 1", "'HINCRBY', K, M, 'x'", "'HLEN', K"],
    "list": ["'LPOP', K", "'RPUSH', K, 1, 2", "'RPOPLPUSH', K, 'a'"],
}
ANY_TYPE = ["'DEL', K", "'SET', K, 1", "'RENAME', K, 'b'", "'EXPIRE', K, 0", "'EXPIRE', K, 9000", "'FLUSHDB'", "'SADD', K, M", "'HSET', K, M, 1"]
SOURCES = [
    "local ids = ARGV for n = 1, #ids do",
    "local ids = redis.call('LRANGE', 'ids', 0, -1) for n = 1, #ids do",
    "local ids = redis.call('LRANGE', 'ids', 0, -1) for n = #ids, 1, -1 do",
    "local ids = redis.call('LRANGE', 'ids', 0, -1) table.sort(ids) for n = 1, #ids do",
    "local all, ids = redis.call('LRANGE', 'gaps', 0, -1), {} for i = 3, #all, 3 do ids[i / 3] = all[i] end table.sort(ids) for n = 1, #ids do",
]


def fill(rng, key, kind):
    members = rng.sample(IDS, rng.choice([0, 2, 27, 27, len(IDS)]))
    words = {"zset": lambda m: (rng.randrange(24), m), "hash": lambda m: (m, rng.randrange(24))}.get(kind, lambda m: (m,))
    name = {"zset": "ZADD", "set": "SADD", "hash": "HSET", "list": "RPUSH"}[kind]
    return [(name, key, *[word for member in members for word in words(member)])] if members else []


def random_loop(rng):
    """Returns the commands that create the data, and the call of the script."""
    kinds = {key: rng.choice(["zset", *READS]) for key in KEYS}
    function = rng.choice(["call", "pcall", "pcall"])

    def statement(key, calls):
        member = rng.choice(["id"] * 6 + ["'110'", "ids[n + 2] or id", "ids[n - 1] or id", "'m:' .. id"])
        name = "'%s:' .. id" % key if rng.random() < 0.1 else repr(key)
        return "K, M = %s, %s note(redis.%s(%s))" % (name, member, function, rng.choice(calls))

    body = [statement(key, table[kinds[key]]) for key in KEYS for table in (READS, WRITES) if rng.random() < 0.7]
    body = [rng.choice(["%s", "%s", "if n %% 3 > 0 then %s end", "if n > 9 then %s end"]) % line for line in body]
    for key in rng.sample(KEYS, rng.randrange(3)):
        surprise = rng.choice([statement(key, SURPRISES[kinds[key]]), statement(key, ANY_TYPE)] * 3 + ["redis.setresp(3)", "return out"])
        body.append("if n == %d then %s end" % (rng.randrange(6, len(IDS) - 5), surprise))
    rng.shuffle(body)
    script = "local out, K, M = {}\nlocal function note(reply) out[#out + 1] = type(reply) == 'table' and reply.err or cjson.encode(reply) end\n"
    script += "%s local id = ids[n]\n%s\nend return out" % (rng.choice(SOURCES), "\n".join(body))
    ids = [rng.choice(IDS) if rng.random() < 0.15 else id_ for id_ in rng.sample(IDS, len(IDS))]
    setup = [("RPUSH", "ids", *ids), ("RPUSH", "gaps", *[word for id_ in ids for word in ("-", "-", id_)])]
    for key in KEYS:
        setup += fill(rng, key, kinds[key] if rng.random() < 0.93 else rng.choice(list(READS)))
    declared = ["ids"] + rng.sample(KEYS, rng.choice([0, 2, 3]))
    return setup, ("EVAL", script, len(declared), *declared, *ids)


def take_contents(client):
    """Returns all keys and their values, and deletes them."""
    readers = {b"zset": ("ZRANGE", 0, -1, "WITHSCORES"), b"set": ("SORT", "ALPHA"), b"hash": ("HGETALL",), b"list": ("LRANGE", 0, -1), b"string": ("GET",)}
    keys = sorted(client.ok("KEYS", "*"))
    reads = [readers[kind] for kind in client.pipeline([("TYPE", key) for key in keys])]
    values = client.pipeline([(name, key, *rest) for key, (name, *rest) in zip(keys, reads)])
    are_volatile = client.pipeline([("PERSIST", key) for key in keys])
    client.pipeline([("DEL", key) for key in keys])
    return list(zip(keys, values, are_volatile))


class RandomLoopTest(ComparisonTest):
    def differences(self, seed):
        rng = random.Random(seed)
        with self.reference.client() as plain:
            for _ in range(LOOPS):
                setup, call = random_loop(rng)
                results = []
                for client in (self.c, plain):
                    self.assertNoErrors(client.pipeline(setup))
                    results.append(repr((client(*call), take_contents(client))))
                if results[0] != results[1]:
                    yield "%s\n%r\nsetup: %r\nproxy: %s\nplain: %s" % (call[1], call[2:], setup, *results)


class RandomLoops(RandomLoopTest):
    @pytest.mark.checker
    @pytest.mark.core
    @pytest.mark.long
    def test_replies_and_data_match(self):
        for difference in self.differences(harness.SEED):
            self.fail(difference)


@unittest.skipUnless(os.path.exists(STALE_MODULE), "stale_module is not built")
class DeliberateBug(RandomLoopTest):
    MODULE = False
    NODE_CONFIG = {"loadmodule": STALE_MODULE}

    def test_the_comparison_finds_stale_ranks(self):
        for seed in range(3):
            self.assertIn("'ZRANK'", next(self.differences(seed), "no difference"))
