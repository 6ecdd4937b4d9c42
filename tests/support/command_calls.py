"""
Builds a valid call for every command that a server reports, and the data for it to work on.

A call consists of the required arguments in COMMAND DOCS. Every fixture contains the member, field, index, entry, group
and consumer "1", so "1" is a meaningful value for most arguments. CALLS has the exceptions. In a call, "@0", "@1" and so
on stand for its keys.
"""

import hashlib

SCRIPT = "return{KEYS,redis.call('INCR',KEYS[1]),redis.call('GET',KEYS[2])}"
READ_SCRIPT = "return{KEYS,redis.call('GET',KEYS[1]),redis.call('GET',KEYS[2])}"
LIBRARY = """#!lua name=calls
redis.register_function('write', function(keys) return {keys, redis.call('INCR', keys[1]), redis.call('GET', keys[2])} end)
redis.register_function{function_name = 'read', flags = {'no-writes'}, callback = function(keys)
  return {keys, redis.call('GET', keys[1]), redis.call('GET', keys[2])}
end}"""

# By the command's group. "#" is a number that differs between the keys of one call.
FIXTURES = {
    "string": ["SET @ 1#"],
    "bitmap": ["SET @ 1#"],
    "hash": ["HSET @ 1 1 2 1#"],
    "list": ["RPUSH @ 1 2 1#"],
    "set": ["SADD @ 1 2 1#"],
    "sorted-set": ["ZADD @ 1 1 2.5 2 3 1#"],
    "hyperloglog": ["PFADD @ 1 1#"],
    "geo": ["GEOADD @ 1 1 1 2 2 1#"],
    "stream": ["XADD @ 1 f 1", "XADD @ 2 f 1#", "XGROUP CREATE @ 1 0", "XREADGROUP GROUP 1 1 COUNT 1 STREAMS @ >"],
    "array": ["ARSET @ 1 1 1#", "ARSET @ 5 5"],
    "vector_set": ["VADD @ VALUES 2 1 0 1 SETATTR {}"],
}
FIXTURE_OF = {"sort": "list", "sort_ro": "list"}

# The commands that return a key's contents, by the reply to TYPE.
READERS = {
    b"none": [],
    b"string": ["GET @"],
    b"hash": ["HGETALL @"],
    b"list": ["LRANGE @ 0 -1"],
    b"set": ["SMEMBERS @"],
    b"zset": ["ZRANGE @ 0 -1 WITHSCORES"],
    b"stream": ["XRANGE @ - +", "XINFO GROUPS @"],
    b"array": ["ARSCAN @ 0 100"],
    b"vectorset": ["VRANGE @ - +", "VGETATTR @ 1"],
}

# By the argument's name. Nothing may expire or block for long during a test.
VALUES = {
    "seconds": "100000", "milliseconds": "100000000", "unix-time-seconds": "4000000000", "unix-time-milliseconds": "4000000000000",
    "timeout": "0.001", "cursor": "0", "start": "0", "end": "9", "stop": "9", "numkeys": "2", "min-idle-time": "0",
    "destination-db": "0", "numlocal": "0", "numreplicas": "0",
}  # fmt: skip

# Calls that COMMAND DOCS does not describe well enough, and forms whose options add keys or nulls.
CALLS = {
    "bitop": ["AND @0 @1 @2"],
    "bitfield": ["@0 OVERFLOW FAIL INCRBY u8 0 300 SET u8 0 1"],
    "eval": [SCRIPT + " 2 @0 @1"],
    "eval_ro": [READ_SCRIPT + " 2 @0 @1"],
    "evalsha": [hashlib.sha1(SCRIPT.encode()).hexdigest() + " 2 @0 @1"],
    "evalsha_ro": [hashlib.sha1(READ_SCRIPT.encode()).hexdigest() + " 2 @0 @1"],
    "fcall": ["write 2 @0 @1"],
    "fcall_ro": ["read 2 @0 @1"],
    "georadius": ["@0 1 1 900 km ASC", "@0 1 1 900 km STORE @1"],
    "georadiusbymember": ["@0 1 900 km ASC", "@0 1 900 km STOREDIST @1"],
    "geosearch": ["@0 FROMMEMBER 1 BYRADIUS 900 km ASC"],
    "geosearchstore": ["@0 @1 FROMMEMBER 1 BYRADIUS 900 km"],
    "pfmerge": ["@0 @1 @2"],
    "restore": ["@0 0 PAYLOAD"],
    "sort": ["@0", "@0 DESC STORE @1"],
    "spop": ["@0 3"],
    "xadd": ["@0 3 f v"],
    "xgroup|create": ["@0 2 0"],
    "xread": ["STREAMS @0 @1 0 1", "BLOCK 1 STREAMS @0 @1 0 1"],
    "xreadgroup": ["GROUP 1 1 STREAMS @0 @1 > >"],
    "xsetid": ["@0 9"],
    "zlexcount": ["@0 - +"],
    "zrangebylex": ["@0 - +"],
    "zremrangebylex": ["@0 - +"],
    "zrevrangebylex": ["@0 + -"],
    "increx": ["@0", "@0 BYFLOAT 1.5"],
    "xcfgset": ["@0 IDMP-DURATION 100"],
    "vadd": ["@0 VALUES 2 0 1 2"],
    "vrange": ["@0 - +"],
    "vsetattr": ['@0 1 {"a":1}'],
    "vsim": ["@0 ELE 1", "@0 ELE 1 WITHSCORES"],
    # Redis 8.0 does not document the arguments of these.
    **dict.fromkeys(("vcard", "vdim", "vinfo", "vrandmember"), ["@0"]),
    **dict.fromkeys(("vemb", "vgetattr", "vismember", "vlinks", "vrem"), ["@0 1"]),
    # Commands without keys. None of these calls disturbs a server or its other clients.
    **dict.fromkeys(("command|docs", "command|info"), ["get"]),
    **dict.fromkeys(("command|getkeys", "command|getkeysandflags"), ["get k"]),
    **dict.fromkeys(("config|get", "keys"), ["hz*"]),
    **dict.fromkeys(("replicaof", "slaveof"), ["NO ONE"]),
    "acl|dryrun": ["default ping"],
    "client|kill": ["ID 987654321"],
    "client|unblock": ["987654321"],
    "config|set": ["lfu-log-factor 10"],
    "debug": ["HELP"],
    "select": ["0"],
}


def _required(arguments, keys, chosen=(), values=VALUES):
    """Returns values for the required arguments, and for the optional ones and alternatives in `chosen`.

    Appends a placeholder to `keys` for each key, two if it is repeated.
    """
    args = []
    for argument in arguments:
        flags, kind, name = argument.get("flags", []), argument["type"], argument["name"].decode()
        if b"optional" in flags and id(argument) not in chosen:
            continue
        if "token" in argument:
            args.append(argument["token"].decode())
        repeated = b"multiple" in flags
        for repeat in range(2 if repeated else 1):
            if kind == b"key":
                keys.append("@%d" % len(keys))
                args.append(keys[-1])
            elif kind in (b"oneof", b"block"):
                inner = argument["arguments"]
                if kind == b"oneof":
                    inner = [one for one in inner if id(one) in chosen] or inner[:1]
                args += _required(inner, keys, chosen, values)
            elif kind == b"integer" and name == "timeout":
                args.append("1")
            elif kind != b"pure-token":
                # The second of two members is missing, which puts a null into many replies.
                args.append("7" if repeat else values.get(name, "2" if name.startswith("num") else "1"))
    return args


def calls_of(spec):
    """Returns the calls of a command, each as a list of strings."""
    name = spec.name.lower()
    rests = [text.split() for text in CALLS[name]] if name in CALLS else [_required(spec.args, [])]
    calls = [name.split("|") + rest for rest in rests]
    return [call + ["1"] * (abs(spec.arity) - len(call)) for call in calls]  # some arguments are not documented


def _choices(arguments, path=(), are_alternatives=False):
    """Yields each optional argument and each alternative, together with the arguments that contain it."""
    for argument in arguments:
        chosen = (*path, id(argument))
        if are_alternatives or b"optional" in argument.get("flags", []):
            yield chosen
        yield from _choices(argument.get("arguments", []), chosen, argument["type"] == b"oneof")


def calls_with_options(spec):
    """Returns a call for each option in COMMAND DOCS. The server may reject some of them."""
    values = {**VALUES, "milliseconds": "1"} if "blocking" in spec.flags else VALUES
    return [spec.name.lower().split("|") + _required(spec.args, [], chosen, values) for chosen in _choices(spec.args)]


def key_count(call):
    return sum(arg.startswith("@") for arg in call)


def on_key(texts, key, number=0):
    """Turns a fixture or a reader into commands for one key."""
    return [[key if arg == "@" else arg.replace("#", str(number)) for arg in text.split()] for text in texts]


def fixture_of(spec):
    name = spec.name.lower()
    group = "vector_set" if spec.group == "module" and name.startswith("v") else FIXTURE_OF.get(name, spec.group)
    return FIXTURES.get(group, FIXTURES["string"])
