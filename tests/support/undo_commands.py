"""Random calls of every write command on a few keys in one slot, and the state that they leave. See test_undo.py."""

import itertools
import random

import harness

KINDS = {"s": "string", "h": "hash", "l": "list", "e": "set", "z": "zset", "g": "geo", "p": "hyperloglog", "x": "stream"}
KEYS = ["{a}%s%d" % (kind, number) for kind in KINDS for number in range(2)]
MEMBERS = ["m%d" % number for number in range(8)]
FAR_MS = 4102444800000  # in the year 2100, so that both servers store the same expiry time

# A script cannot call these, or Keyway rejects the script. Flushes take the token.
NEVER_UNDONE = {"fenced", "flushall", "flushdb", "migrate", "move", "pfdebug", "restore-asking", "swapdb"}

# A word in braces stands for a random value: see Generator.word(). A second form covers options, or a call that fails.
CALLS = """
append {s} {m} | bitfield {s} set u8 {bit} 7 incrby i64 #{count} 3 get u4 0 | bitfield {s} set u99 0 1 | bitop xor {any} {s} {s}
decr {s} | decrby {s} {n} | getdel {s} | getex {s} pxat {far} | getex {s} persist | getset {s} {n} | incr {s} | incrby {s} {n}
incrbyfloat {s} 0.5 | mset {any} {n} {any} {m} | msetnx {any} {n} {any} {m} | set {any} {n} | set {s} {m} keepttl get
set {any} {m} pxat {far} | setbit {s} {bit} 1 | setbit {s} {bit} 0 | setnx {any} {n} | setrange {s} {count} {m} | setrange {s} -1 x
pfadd {p} {m} {m} | pfmerge {p} {p} {p}

copy {any} {any} replace | copy {any} {any} | del {any} {any} | unlink {any} | rename {any} {any} | renamenx {any} {any}
restore {any} 0 {dump} replace | persist {any} | expire {any} -1 | pexpire {any} 0 | expireat {any} 4102444800 | pexpireat {any} {far}
pexpireat {any} {far} gt | expireat {any} 1 | sort {l} alpha store {any}

hdel {h} {m} {m} | hincrby {h} {m} {n} | hincrbyfloat {h} {m} 0.5 | hmset {h} {m} {n} | hset {h} {m} {n} {m} {m} | hset {h} {m} 1 {m}
hsetnx {h} {m} {n}

linsert {l} before {m} {m} | linsert {l} after {m} {m} | linsert {l} near {m} {m} | lmove {l} {l} {side} {side}
lmpop 2 {l} {l} {side} count {count} | lpop {l} | lpop {l} {n} | rpop {l} | rpop {l} {n} | lpush {l} {m} {m} | lpushx {l} {m}
rpush {l} {m} | rpushx {l} {m} | lrem {l} {n} {m} | lset {l} {n} {m} | ltrim {l} {n} {n} | ltrim {l} x 1 | rpoplpush {l} {l}

sadd {e} {m} | sadd {e} {m} {m} | srem {e} {m} | srem {e} {m} {m} | smove {e} {e} {m} | spop {e} 1000
sdiffstore {any} {e} {e} | sinterstore {any} {e} {e} | sunionstore {any} {e} {e}

zadd {z} {score} {m} {n} {m} | zadd {z} gt ch {n} {m} | zadd {z} xx incr {score} {m} | zadd {z} -inf {m} | zincrby {z} {score} {m}
zrem {z} {m} {m} | zpopmax {z} | zpopmax {z} {n} | zpopmin {z} | zpopmin {z} {count} | zmpop 2 {z} {z} min | zmpop 1 {z} max count {count}
zremrangebyscore {z} {n} {n} | zremrangebyscore {z} (0 +inf | zremrangebyscore {z} -inf (2.5 | zremrangebyscore {z} x 1
zremrangebyrank {z} {n} {n} | zremrangebylex {z} - + | zremrangebylex {z} x y
zdiffstore {any} 2 {z} {z} | zinterstore {any} 2 {z} {e} | zunionstore {any} 2 {z} {z} | zrangestore {any} {z} {n} {n}

geoadd {g} {count} {count} {m} {count} 1 {m} | geoadd {g} xx ch {count} 2 {m} | georadius {g} 1 1 300 km store {any}
georadiusbymember {g} {m} 300 km store {any} | geosearchstore {any} {g} fromlonlat 1 1 byradius 300 km

xadd {x} {new} f {m} | xadd {x} maxlen {length} {new} f {m} | xadd {x} nomkstream minid = {id} {new} f {m} | xadd {x} 1-1 f v
xtrim {x} maxlen {length} | xtrim {x} minid {id} | xtrim {x} maxlen -1 | xdel {x} {id} {id} | xsetid {x} {new}
xack {x} {group} {id} {id} | xclaim {x} {group} {consumer} 0 {id} {id} | xclaim {x} {group} {consumer} 0 {id} force justid
xautoclaim {x} {group} {consumer} 0 {id} count 2 | xreadgroup group {group} {consumer} count {count} streams {x} >
xreadgroup group {group} {consumer} count 2 noack streams {x} {x} > > | xreadgroup group {group} {consumer} streams {x} {id}
xgroup create {x} {group} $ mkstream | xgroup setid {x} {group} {id} | xgroup destroy {x} {group}
xgroup createconsumer {x} {group} {consumer} | xgroup delconsumer {x} {group} {consumer}

xlen {x} | xrange {x} - + count 2 | exists {any} | publish channel {m}
"""

# Redis 7.0 does not let a script call these.
BLOCKING_CALLS = """
blmove {l} {l} {side} {side} 1 | blmpop 1 2 {l} {l} {side} count {count} | blpop {l} {l} 1 | brpop {l} {l} 1 | brpoplpush {l} {l} 1
bzmpop 1 2 {z} {z} max count {count} | bzpopmax {z} {z} 1 | bzpopmin {z} 1
"""

# Only some servers have these.
NEWER_CALLS = """
hexpireat {h} 4102444800 fields 1 {m} | hpexpireat {h} {far} fields 2 {m} {m} | hexpire {h} 0 fields 1 {m} | hpexpire {h} 0 fields 1 {m}
hpersist {h} fields 1 {m} | hgetdel {h} fields 1 {m} | hgetex {h} persist fields 1 {m} | hsetex {h} pxat {far} fields 1 {m} {n}
delifeq {s} {n} | delex {s} | msetex 1 {any} {n} keepttl | xdelex {x} ids 1 {id} | xackdel {x} {group} ids 1 {id}
"""

# The results of these depend on the time or on chance, so they are only undone.
UNREPEATABLE_CALLS = """
spop {e} | spop {e} 2 | setex {any} 900 {m} | psetex {any} 900000 {m} | expire {any} 900 | pexpire {any} 900000 | xadd {x} * f {m}
xadd {x} maxlen ~ {length} * f {m} | xtrim {x} maxlen ~ {length} | xtrim {x} minid ~ {id} limit 5 | zremrangebylex {z} [m2 (m6
"""


def parse(text):
    return [call.split() for line in text.splitlines() for call in line.split("|") if call.strip()]


def name_of(call):
    return "|".join(call[:2]) if call[0] == "xgroup" else call[0]


class Generator:
    def __init__(self, seed, dump):
        self.rng, self.dump, self.new_ids = random.Random(seed), dump, itertools.count(1000)

    def word(self, template):
        rng = self.rng
        prefix, _, kind = template.rstrip("}").partition("{")
        if kind in KINDS and rng.random() < 0.95:
            return "{a}%s%d" % (kind, rng.randrange(2))
        if kind in KINDS or kind == "any":
            return rng.choice(KEYS)
        if kind == "dump":
            return self.dump
        choices = {
            "": [""],
            "m": MEMBERS,
            "n": range(-3, 6),
            "count": range(1, 6),
            "bit": range(90),
            "score": [0.1, 1 / 3, -2.5e-7, 1e20],
            "side": ["left", "right"],
            "far": range(FAR_MS, FAR_MS + 9),
            "id": ["%d-1" % ms for ms in range(1, 12)] + ["5"],
            "new": ["%d-1" % next(self.new_ids)],
            "length": [0, 3, 18, 25, 150],
            "group": ["g", "g", "g", "other"],
            "consumer": ["ann", "bob", "new"],
        }
        return prefix + str(rng.choice(choices[kind]))

    def call(self, template):
        return [self.word(word) for word in template]

    def fill(self, has_field_ttls):
        """Returns commands that replace all keys with values of several sizes, or leave some missing."""
        commands = [["del", *KEYS]]
        for key in KEYS:
            if self.rng.random() < 0.85:
                commands += self.fill_key(key, self.rng.choice([1, 2, 6, 24, 24, 140]), has_field_ttls)
                commands += [["pexpireat", key, FAR_MS]] * self.rng.randrange(2)
        return commands

    def fill_key(self, key, size, has_field_ttls):
        members = [self.rng.choice(MEMBERS) if number < 24 else "m%d" % number for number in range(size)]
        kind = KINDS[key[3]]
        if kind == "stream":
            setup = "xgroup create K g 0 | xreadgroup group g ann count 4 streams K > | xreadgroup group g bob count {count} streams K >"
            setup += " | xdel K {id}" * self.rng.randrange(2)
            entries = [["xadd", key, "%d-1" % number, "f", member] for number, member in enumerate(members, 1)]
            return entries + [[key if word == "K" else word for word in self.call(call)] for call in parse(setup)]
        if kind == "string":
            return [["set", key, self.rng.choice([self.word("{n}"), "".join(members), ""])]]
        command, pattern = {
            "hash": ("hset", "M {n}"),
            "list": ("rpush", "M"),
            "set": ("sadd", "M"),
            "zset": ("zadd", self.rng.choice(["{n} M", "{score} M", "0 M"])),
            "geo": ("geoadd", "{count} {count} M"),
            "hyperloglog": ("pfadd", "M"),
        }[kind]
        commands = [[command, key, *[word for member in members for word in self.call(pattern.replace("M", member).split())]]]
        if kind == "hash" and has_field_ttls:
            commands.append(["hpexpireat", key, FAR_MS, "fields", 2, *self.call(["{m}", "{m}"])])
        return commands


def fields_of(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


def describe_stream(reply):
    """Leaves out times and the stream's internal layout."""
    stream = fields_of(reply)
    groups = [fields_of(group) for group in stream[b"groups"]]
    # An undo cannot restore 0-0. The limitations say so.
    max_deleted = stream[b"max-deleted-entry-id"].replace(b"0-1", b"0-0", stream[b"max-deleted-entry-id"] == b"0-1")
    return (
        [stream[name] for name in (b"entries", b"last-generated-id", b"entries-added")],
        max_deleted,
        [(group[b"name"], group[b"last-delivered-id"], group[b"entries-read"]) for group in groups],
        [[(entry[0], entry[1], entry[3]) for entry in group[b"pending"]] for group in groups],
        [[fields_of(consumer)[b"name"] for consumer in group[b"consumers"]] for group in groups],
    )


def read_state(client, has_field_ttls):
    """Returns the value and the expiry time of each key."""
    reads = {
        b"none": ("EXISTS K", int),
        b"string": ("GET K", bytes),
        b"hash": ("HGETALL K", fields_of),
        b"list": ("LRANGE K 0 -1", list),
        b"set": ("SMEMBERS K", set),
        b"zset": ("ZRANGE K 0 -1 WITHSCORES", list),
        b"stream": ("XINFO STREAM K FULL COUNT 0", describe_stream),
    }
    types = [bytes(reply) for reply in client.pipeline([("TYPE", key) for key in KEYS])]
    values = client.pipeline([reads[kind][0].replace(" K", " " + key).split() for key, kind in zip(KEYS, types, strict=True)])
    times = client.pipeline([("PEXPIRETIME", key) for key in KEYS])
    state = {key: [kind, reads[kind][1](value), time] for key, kind, value, time in zip(KEYS, types, values, times, strict=True)}
    for key in KEYS:
        if has_field_ttls and state[key][0] == b"hash":
            reply = client("HPEXPIRETIME", key, "FIELDS", len(MEMBERS), *MEMBERS)
            assert not isinstance(reply, harness.ReplyError), reply
            state[key].append(reply)
    return state
