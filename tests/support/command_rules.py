"""Defines when two replies are equivalent.

Replies are compared as raw bytes. A command with a nondeterministic reply has an entry in RULES, along with the reason.
Rules never apply to errors, which must match exactly.

A parsed reply is (kind, data). `kind` is the RESP type byte. `data` is bytes, a list for aggregates (a map is a flat
list of keys and values), or None for RESP2 nulls.
"""

AGGREGATES = b"*~%>"
MINUTE = 60000
EPOCH = 10**11  # milliseconds; larger numbers are treated as timestamps


def parse(raw, pos=0):
    """Parses the reply at `pos`. Returns ((kind, data), offset of the next reply)."""
    end = raw.index(b"\r\n", pos)
    kind, rest, pos = raw[pos : pos + 1], raw[pos + 1 : end], end + 2
    if kind in (b"$", b"=", b"!"):
        if rest == b"-1":
            return (kind, None), pos
        return (kind, raw[pos : pos + int(rest)]), pos + int(rest) + 2
    if kind not in (b"*", b"~", b"%", b">"):
        return (kind, rest), pos
    if rest == b"-1":
        return (kind, None), pos
    items = []
    for _ in range(int(rest) * (2 if kind == b"%" else 1)):
        item, pos = parse(raw, pos)
        items.append(item)
    return (kind, items), pos


def values(raw):
    """Parses all replies in `raw`."""
    pos, out = 0, []
    while pos < len(raw):
        value, pos = parse(raw, pos)
        out.append(value)
    return out


def is_error(value):
    return value[0] in (b"-", b"!")


def is_list(value):
    return isinstance(value[1], list)


# ----------------------------------------------------------------------------------------------------------- rules
# Each rule takes two parsed replies (want, got). Neither is an error.


def exact(want, got):
    return want == got


def unordered(want, got):
    """Matches the same elements in any order."""
    return want[0] == got[0] and is_list(want) and is_list(got) and sorted(map(repr, want[1])) == sorted(map(repr, got[1]))


def unordered_pairs(want, got):
    """Matches the same pairs in any order, in a RESP3 map or a flat RESP2 array."""

    def pairs(value):
        return sorted(repr(p) for p in zip(value[1][::2], value[1][1::2]))

    return want[0] == got[0] and is_list(want) and is_list(got) and pairs(want) == pairs(got)


def _canonical(value):
    if not is_list(value):
        return repr(value)
    if value[0] == b"%":
        return repr(sorted((_canonical(k), _canonical(v)) for k, v in zip(value[1][::2], value[1][1::2])))
    return repr(sorted(_canonical(v) for v in value[1]))


def unordered_deeply(want, got):
    """Matches the same elements in any order, at every nesting level."""
    return want[0] == got[0] and _canonical(want) == _canonical(got)


def kind(want, got):
    """Matches the same RESP type. A null matches only a null."""
    return want[0] == got[0] and (want[1] is None) == (got[1] is None)


def text(want, got):
    """Matches any nonempty text of the same RESP type."""
    return kind(want, got) and bool(got[1])


def length(want, got):
    """Matches aggregates with the same length and element types."""
    if not is_list(want) or not is_list(got):
        return kind(want, got)
    return want[0] == got[0] and [v[0] for v in want[1]] == [v[0] for v in got[1]]


def field_names(want, got):
    """Matches maps with the same field names and value types."""
    if not is_list(want) or not is_list(got) or want[0] != got[0]:
        return False
    names = [v for v in want[1][::2]] == [v for v in got[1][::2]]
    return names and [v[0] for v in want[1][1::2]] == [v[0] for v in got[1][1::2]]


def near(tolerance):
    """Returns a rule that matches integers within a tolerance. Negative values (-1, -2) must match exactly."""

    def rule(want, got):
        if want[0] != b":" or got[0] != b":":
            return want == got
        a, b = int(want[1]), int(got[1])
        return a == b or (a >= 0 and b >= 0 and abs(a - b) <= tolerance)

    return rule


def within_factor_of_two(want, got):
    if want[0] != b":" or got[0] != b":":
        return want == got
    return int(want[1]) <= 2 * int(got[1]) + 64 and int(got[1]) <= 2 * int(want[1]) + 64


def equal_except_times(want, got, label=b""):
    """Requires equality, except that timestamps and idle times may differ by a minute."""
    if is_list(want) and is_list(got):
        if want[0] != got[0] or len(want[1]) != len(got[1]):
            return False
        labels = [b""] + [v[1] for v in want[1][:-1]]
        return all(equal_except_times(w, g, l) for w, g, l in zip(want[1], got[1], labels))
    if want[0] == got[0] == b":" and want[1] is not None:
        a, b = int(want[1]), int(got[1])
        if label in (b"idle", b"inactive", b"seen-time", b"active-time") or (a > EPOCH and b > EPOCH):
            return abs(a - b) <= MINUTE
    return want == got


def pending(want, got):
    """Matches XPENDING entries of the form [id, consumer, idle, deliveries]. The idle time may differ by a minute."""
    if not is_list(want) or not is_list(got) or len(want[1]) != len(got[1]):
        return want == got
    for w, g in zip(want[1], got[1]):
        if not is_list(w) or not is_list(g) or len(w[1]) != 4 or len(g[1]) != 4:
            return want == got
        if [w[1][i] for i in (0, 1, 3)] != [g[1][i] for i in (0, 1, 3)] or not near(MINUTE)(w[1][2], g[1][2]):
            return False
    return True


def claimed(want, got):
    """Matches XREADGROUP with CLAIM, whose entries are [id, fields, idle, deliveries]. The idle time may differ by a minute."""
    if want[0] != got[0] or not isinstance(want[1], list) or not isinstance(got[1], list) or len(want[1]) != len(got[1]):
        return want == got
    is_entry = [item[0] for item in want[1]] == [b"$", b"*", b":", b":"]
    return all((near(MINUTE) if is_entry and i == 2 else claimed)(w, g) for i, (w, g) in enumerate(zip(want[1], got[1])))


def dump(want, got):
    """Matches the same RDB type and size. The payload depends on hash table order and on consumer timestamps."""
    if want[1] is None or got[1] is None:
        return want == got
    return want[0] == got[0] and len(want[1]) == len(got[1]) and want[1][:1] == got[1][:1]


def sizes(want, got):
    """Matches replies of the same length."""
    return want[0] == got[0] and len(want[1] or b"") == len(got[1] or b"")


def scan(want, got):
    """Checks only the shape [cursor, elements]. A separate test compares complete scans."""
    form = [v[0] for v in want[1]] if is_list(want) else None
    return is_list(got) and want[0] == got[0] and form == [v[0] for v in got[1]] == [b"$", b"*"]


def hello(want, got):
    """Matches the same fields in the same order. The values of id, version and modules may differ."""
    if not is_list(want) or not is_list(got) or want[0] != got[0] or len(want[1]) != len(got[1]):
        return False
    per_server = {b"id", b"version", b"modules"}
    pairs = zip(want[1][::2], want[1][1::2], got[1][::2], got[1][1::2])
    return all(wk == gk and (wv == gv or wk[1] in per_server and wv[0] == gv[0]) for wk, wv, gk, gv in pairs)


def role(want, got):
    """Matches the same role. The offset and the replicas may differ."""
    return is_list(want) and is_list(got) and want[1][0] == got[1][0] and length(want, got)


HASHED = "the order of set members depends on a per-process hash seed"
RANDOM = "the reply is random"
CLOCK = "the reply depends on the clock"
PER_SERVER = "every server has its own identity, settings and history"
GLOBAL = "the server iterates over a hash table"

RULES = {
    "smembers": (unordered, HASHED),
    "sinter": (unordered, HASHED),
    "sunion": (unordered, HASHED),
    "sdiff": (unordered, HASHED),
    "hkeys": (unordered, "a hash with a long value is a hash table"),
    "hvals": (unordered, "a hash with a long value is a hash table"),
    "hgetall": (unordered_pairs, "a hash with a long value is a hash table"),
    "keys": (unordered, GLOBAL),
    "scan": (scan, "the cursor is the position in a hash table, and Keyway also encodes the shard in it"),
    "sscan": (scan, "the cursor is the position in a hash table"),
    "hscan": (scan, "the cursor is the position in a hash table"),
    "zscan": (scan, "the cursor is the position in a hash table"),
    "spop": (length, RANDOM),
    "srandmember": (length, RANDOM),
    "hrandfield": (length, RANDOM),
    "zrandmember": (length, RANDOM),
    "randomkey": (kind, RANDOM),
    "sort": (unordered, "BY a constant leaves a set in the order of its hash table"),
    "sort_ro": (unordered, "BY a constant leaves a set in the order of its hash table"),
    "dump": (dump, "a set is stored in the order of its hash table, a consumer with its time"),
    "ttl": (near(60), CLOCK),
    "pttl": (near(MINUTE), CLOCK),
    "expiretime": (near(60), CLOCK),
    "pexpiretime": (near(MINUTE), CLOCK),
    "time": (length, CLOCK),
    "lastsave": (kind, CLOCK),
    "object|idletime": (kind, "small integers are shared objects, so their idle time depends on all other keys of the server"),
    "object|refcount": (kind, "a write that is still being replicated holds a reference"),
    "xadd": (kind, "the id * is the time"),
    "xinfo|consumers": (equal_except_times, CLOCK),
    "xinfo|stream": (equal_except_times, CLOCK),
    "xpending": (pending, CLOCK),
    "memory|usage": (within_factor_of_two, "a key's size depends on the allocator and on per-slot overhead"),
    "vinfo": (length, "the levels of a vector index are random, and its ID depends on the server's history"),
    "vlinks": (kind, "the levels of a vector index are random"),
    "memory|malloc-stats": (text, PER_SERVER),
    "memory|stats": (kind, PER_SERVER),
    "memory|doctor": (text, PER_SERVER),
    "info": (kind, PER_SERVER),
    "hello": (hello, PER_SERVER),
    "waitaof": (length, "the reply depends on when the server has synced its file"),
    "role": (role, PER_SERVER),
    "lolwut": (text, RANDOM),
    "acl|genpass": (sizes, RANDOM),
    "acl|cat": (unordered, GLOBAL),
    "acl|getuser": (unordered_deeply, GLOBAL),
    "acl|log": (kind, PER_SERVER),
    "acl|list": (text, "passwords and rules are the server's own"),
    "client|id": (kind, PER_SERVER),
    "client|info": (text, PER_SERVER),
    "client|list": (text, PER_SERVER),
    "client|kill": (kind, PER_SERVER),
    "client|trackinginfo": (unordered_deeply, "the order of the flags is unspecified"),
    "config|get": (unordered_pairs, GLOBAL),
    "command": (unordered_deeply, GLOBAL),
    "command|list": (unordered, GLOBAL),
    "command|docs": (unordered_deeply, GLOBAL),
    "command|info": (unordered_deeply, GLOBAL),
    "command|getkeysandflags": (unordered_deeply, "flags are a set"),
    "function|list": (unordered_deeply, GLOBAL),
    "function|dump": (sizes, "libraries are kept in a hash table"),
    "latency|histogram": (kind, "the histogram depends on the server's history"),
    "latency|doctor": (text, PER_SERVER),
    "slowlog|get": (kind, "the slow log depends on the server's history"),
    "slowlog|len": (kind, "the slow log depends on the server's history"),
    "commandlog|get": (kind, "the log depends on the server's history"),
    "commandlog|len": (kind, "the log depends on the server's history"),
    "pubsub|channels": (unordered, GLOBAL),
    "pubsub|shardchannels": (unordered, GLOBAL),
    "unsubscribe": (kind, "the order of the channels is unspecified"),
    "punsubscribe": (kind, "the order of the patterns is unspecified"),
    "sunsubscribe": (kind, "the order of the channels is unspecified"),
}
NOT_IN_REDIS_7_0 = {"commandlog|get", "commandlog|len", "vinfo", "vlinks", "waitaof"}


def same(step, want_raw, got_raw):
    """Returns True if the two raw replies are equivalent under the step's rule."""
    if want_raw == got_raw:
        return True
    if step.inner is not None:
        return _same_exec(step, want_raw, got_raw)
    wants, gots = values(want_raw), values(got_raw)
    if len(wants) != len(gots):
        return False
    return all(same_value(step.rule, w, g) for w, g in zip(wants, gots))


def same_value(rule, want, got):
    if want == got:
        return True
    if is_error(want) or is_error(got):
        return False
    return rule(want, got)


def _same_exec(step, want_raw, got_raw):
    """Compares each element of an EXEC reply under the rule of its queued command."""
    want, got = parse(want_raw)[0], parse(got_raw)[0]
    if not is_list(want) or not is_list(got) or len(want[1]) != len(got[1]) or len(want[1]) != len(step.inner):
        return False
    return all(same_value(r, w, g) for r, w, g in zip(step.inner, want[1], got[1]))
