#!/usr/bin/env python3
"""Generates the command table, cluster/catalog/command_table.inc, from the supported servers.

Starts Redis 7.0 and Valkey 8 on free loopback ports and merges their COMMAND and COMMAND DOCS replies. Redis takes
precedence. Valkey adds commands, subcommands, a second arity, and the policies that Redis does not declare. Keyway's
own commands come last. The output, including the lookup index, is deterministic.

    gen_commands.py             Write the table.
    gen_commands.py --check     Print the differences instead, and exit with status 1 if there are any.

KEYWAY_REDIS_SERVER and KEYWAY_VALKEY_SERVER select the programs (default: redis-server and valkey-server).
"""

import difflib
import os
import random
import socket
import subprocess
import sys
import tempfile
import time

REPO = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
TABLE = os.path.join(REPO, "cluster", "catalog", "command_table.inc")

# The servers do not report this flag (see "hidden on purpose" in their addReplyFlagsForCommand).
MAY_REPLICATE = {"eval", "evalsha", "fcall", "pfcount", "publish", "spublish"}

# The key extractors that the servers use if the key specs are not sufficient (getkeys_proc in their commands.def).
EXTRACTORS = {
    "SORT": ["sort"],
    "SORT_RO": ["sort_ro"],
    "MIGRATE": ["migrate"],
    "GEORADIUS": ["georadius", "georadiusbymember"],
    "XREAD": ["xread", "xreadgroup"],
    "SET": ["set"],
    "BITFIELD": ["bitfield"],
    "NUMKEYS_1": ["lmpop", "sintercard", "zdiff", "zinter", "zintercard", "zmpop", "zunion"],
    "NUMKEYS_2": ["blmpop", "bzmpop", "eval", "evalsha", "eval_ro", "evalsha_ro", "fcall", "fcall_ro"],
    "STORE_NUMKEYS": ["zdiffstore", "zinterstore", "zunionstore"],
}
EXTRACTOR_OF = {name: kind for kind, names in EXTRACTORS.items() for name in names}

FLAGS = ["write", "readonly", "denyoom", "module", "admin", "pubsub", "noscript", "blocking", "loading", "stale",
         "skip_monitor", "skip_slowlog", "asking", "fast", "no_auth", "may_replicate", "no_mandatory_keys",
         "no_async_loading", "no_multi", "movablekeys", "allow_busy"]
KEY_FLAGS = ["RO", "RW", "OW", "RM", "access", "update", "insert", "delete", "not_key", "incomplete", "variable_flags"]
CATEGORIES = ["keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap", "hyperloglog", "geo",
              "stream", "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction",
              "scripting"]


def own_lock(arity, summary):
    return {"arity": arity, "flags": {"noscript", "loading", "stale"}, "cats": {"slow"},
            "docs": {"summary": summary, "since": "0.1.0", "group": "generic"}}


def own_container(summary, group):
    return {"arity": -2, "flags": set(), "cats": {"slow"}, "docs": {"summary": summary, "since": "0.1.0", "group": group}}


# Keyway's own commands. COMMAND reports them only when requested by name, so that its lists match those of Redis.
OWN = {
    "client|maint_notifications": {
        "arity": -3, "flags": {"noscript", "loading", "stale"}, "cats": {"slow", "connection"},
        "docs": {"summary": "Enables or disables maintenance notifications.", "since": "0.1.0", "group": "connection"}},
    "fenced": {"arity": -5, "flags": {"write", "denyoom", "noscript"}, "cats": {"write", "slow"},
               "docs": {"summary": "Runs a command, script or transaction only if the fencing token is still valid.",
                        "since": "0.1.0", "group": "generic"}},
    "keyway": {"arity": -2, "flags": {"admin", "noscript", "loading", "stale"}, "cats": {"admin", "slow", "dangerous"},
               "docs": {"summary": "Inspects and manages the proxy and the cluster.", "since": "0.1.0", "group": "server"}},
    "lock": own_container("A container for distributed lock commands.", "generic"),
    "lock|acquire": own_lock(-5, "Acquires one or more locks. Returns the fencing token, or nil."),
    "lock|cancel": own_lock(-5, "Cancels an owner's wait for a lock."),
    "lock|check": own_lock(5, "Returns the fencing token if the owner holds the lock, or nil."),
    "lock|force": {**own_lock(-3, "Releases a lock regardless of its owners."), "cats": {"admin", "slow", "dangerous"}},
    "lock|help": own_lock(2, "Returns helpful text about the subcommands."),
    "lock|info": own_lock(3, "Returns the holders and waiters of a lock."),
    "lock|list": own_lock(-2, "Iterates over the locks."),
    "lock|release": own_lock(-5, "Releases one or more locks."),
    "lock|renew": own_lock(-5, "Renews the lease of one or more locks."),
    "session": own_container("A container for lock session commands.", "generic"),
    "session|close": own_lock(3, "Closes a session and releases its locks."),
    "session|help": own_lock(2, "Returns helpful text about the subcommands."),
    "session|keep": own_lock(-3, "Renews a session and all of its locks."),
    "session|list": own_lock(-2, "Iterates over the sessions."),
    "session|open": own_lock(-4, "Opens a session and returns its ID."),
}

# ------------------------------------------------------------------------------------------------------ live servers


class Connection:
    """A minimal RESP2 client. Bulk strings and status replies are returned as str."""

    def __init__(self, port):
        self.sock = socket.create_connection(("127.0.0.1", port), timeout=30)
        self.file = self.sock.makefile("rb")

    def __call__(self, *args):
        parts = [b"*%d\r\n" % len(args)]
        for arg in args:
            data = arg if isinstance(arg, bytes) else str(arg).encode()
            parts.append(b"$%d\r\n%s\r\n" % (len(data), data))
        self.sock.sendall(b"".join(parts))
        return self.read()

    def close(self):
        self.file.close()
        self.sock.close()

    def read(self):
        line = self.file.readline()
        if not line.endswith(b"\r\n"):
            raise EOFError("connection closed")
        kind, rest = line[:1], line[1:-2]
        if kind == b"+":
            return rest.decode("latin-1")
        if kind == b"-":
            return RuntimeError(rest.decode("latin-1"))
        if kind == b":":
            return int(rest)
        size = int(rest)
        if size < 0:
            return None
        if kind == b"$":
            return self.file.read(size + 2)[:-2].decode("latin-1")
        return [self.read() for _ in range(size)]


def free_port():
    """Returns a free port below the ephemeral range, where outgoing connections could take it or connect to themselves.
    """
    for _ in range(1000):
        port = random.SystemRandom().randrange(22000, 28000)
        with socket.socket() as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                sock.bind(("127.0.0.1", port))
                return port
            except OSError:
                continue
    raise RuntimeError("no free port found")


class LiveServer:
    """A context manager that runs a server without persistence and returns a connection to it."""

    def __init__(self, program):
        self.program = program
        self.connection = None

    def __enter__(self):
        self.dir = tempfile.TemporaryDirectory(prefix="keyway-commands-")
        deadline = time.monotonic() + 60
        self.start()
        while True:
            try:
                self.connection = Connection(self.port)
                if self.connection("PING") == "PONG":
                    return self.connection
            except OSError:
                pass
            if time.monotonic() > deadline:
                self.__exit__()
                raise RuntimeError("%s did not start" % self.program)
            if self.proc.poll() is not None:
                self.start()  # another process took the port
            time.sleep(0.02)

    def start(self):
        self.port = free_port()
        args = [self.program, "--port", str(self.port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no",
                "--dir", self.dir.name, "--enable-debug-command", "no"]
        self.proc = subprocess.Popen(args, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def __exit__(self, *_):
        if self.connection:
            self.connection.close()
        self.proc.kill()
        self.proc.wait()
        self.dir.cleanup()


def as_dict(flat):
    return dict(zip(flat[::2], flat[1::2]))


def read_server(program):
    """Returns {name: row} for every command and subcommand. A row has the COMMAND fields, `docs` and `subs` (names).
    """
    with LiveServer(program) as server:
        commands, docs = server("COMMAND"), as_dict(server("COMMAND", "DOCS"))
    rows = {}

    def walk(entry, doc):
        name, arity, flags, first, last, step, cats, tips, specs, subs = entry
        doc = as_dict(doc)
        sub_docs = as_dict(doc.pop("subcommands", []))
        rows[name] = {"name": name, "arity": arity, "flags": set(flags), "first": first, "last": last, "step": step,
                      "cats": {cat.lstrip("@") for cat in cats}, "tips": tips, "specs": [as_dict(s) for s in specs],
                      "docs": doc, "subs": sorted(sub[0] for sub in subs)}
        for sub in subs:
            walk(sub, sub_docs[sub[0]])

    for entry in commands:
        walk(entry, docs[entry[0]])
    return rows


# ------------------------------------------------------------------------------------------------------------- merging


def policy(tips, kind):
    for tip in tips:
        if tip.startswith(kind + ":"):
            return tip.split(":", 1)[1].upper()
    return None


def merge(redis, valkey):
    """Returns the merged rows in table order: commands by name, then the subcommands of each container by name."""
    rows = {}
    for name in sorted(set(redis) | set(valkey)):
        row = dict(redis.get(name) or valkey[name])
        other = valkey.get(name, row)
        row["origin"] = "REDIS" if name in redis else "VALKEY"
        row["arity_newer"] = other["arity"]
        row["subs"] = sorted(set(row["subs"]) | set(other["subs"]))
        for kind in ("request_policy", "response_policy"):
            row[kind] = policy(row["tips"], kind) or policy(other["tips"], kind) or "DEFAULT"
        if name in MAY_REPLICATE:
            row["flags"] = row["flags"] | {"may_replicate"}
        rows[name] = row
    own = {name: own_row(name, OWN[name]) for name in sorted(OWN)}
    for name in [name for name in own if name.partition("|")[0] in rows]:  # subcommands of the servers' containers
        rows[name] = own.pop(name)
        container = rows[name.partition("|")[0]]
        container["subs"] = sorted(container["subs"] + [name])
    order = [name for name in rows if "|" not in name]
    for name in list(order):
        order += rows[name]["subs"]
    return [rows[name] for name in order] + list(own.values())


def own_row(name, row):
    return {"name": name, "origin": "OWN", "arity_newer": row["arity"], "first": 0, "last": 0, "step": 0, "tips": [],
            "specs": [], "subs": [sub for sub in sorted(OWN) if sub.startswith(name + "|")], "request_policy": "DEFAULT", "response_policy": "DEFAULT", **row}


def spec_positions(spec, argc):
    begin, find = as_dict(spec["begin_search"]), as_dict(spec["find_keys"])
    if begin["type"] != "index" or find["type"] != "range":
        return None
    first, how = as_dict(begin["spec"])["index"], as_dict(find["spec"])
    if how["limit"]:
        return None
    last = first + how["lastkey"] if how["lastkey"] >= 0 else argc + how["lastkey"]
    return list(range(first, last + 1, how["keystep"]))


def keys_simple(row):
    """Returns True if the key specs always yield the same keys as the legacy (first, last, step) range."""
    specs = [spec for spec in row["specs"] if "not_key" not in spec["flags"]]
    if not specs or len(specs) != len(row["specs"]) or row["first"] <= 0 or "movablekeys" in row["flags"]:
        return False
    min_argc = abs(row["arity"])
    for argc in [min_argc] if row["arity"] > 0 else range(min_argc, min_argc + 9):
        positions = [spec_positions(spec, argc) for spec in specs]
        if None in positions:
            return False
        last = row["last"] if row["last"] >= 0 else argc + row["last"]
        if sorted(sum(positions, [])) != list(range(row["first"], last + 1, row["step"])):
            return False
    return True


# -------------------------------------------------------------------------------------------------------- lookup index

MASK = (1 << 64) - 1
INDEX_BITS = 11


def name_words(name):
    """Returns the two 64-bit words that command.c uses as a name's key: its first 8 bytes and, if longer, its last 8.
    """
    data = name.encode()
    head = int.from_bytes(data[:8], "little")
    tail = int.from_bytes(data[-8:], "little") if len(data) > 8 else 0
    return head, tail


def index_hash(name, scope, multiplier):
    head, tail = name_words(name)
    mixed = ((head ^ (tail << 1 & MASK) ^ (tail >> 63)) + scope + len(name)) * multiplier & MASK
    mixed ^= mixed >> 29
    return mixed * multiplier & MASK


def build_index(rows):
    """Builds a hash table with linear probing. Picks the multiplier with the fewest probes out of 64 candidates."""
    ids = {row["name"]: i for i, row in enumerate(rows)}
    best = None
    state = 0x9E3779B97F4A7C15
    for _ in range(64):
        state = (state * 6364136223846793005 + 1442695040888963407) & MASK
        multiplier = state | 1
        slots, steps = [None] * (1 << INDEX_BITS), 0
        for row in rows:
            container, _, sub = row["name"].partition("|")
            scope = ids[container] + 1 if sub else 0
            name = sub or container
            at = index_hash(name, scope, multiplier) >> (64 - INDEX_BITS)
            while slots[at]:
                at = (at + 1) % len(slots)
                steps += 1
            slots[at] = (name, scope, ids[row["name"]])
        if best is None or steps < best[0]:
            best = (steps, multiplier, slots)
    return best[1], best[2]


# ------------------------------------------------------------------------------------------------------------ printing


def text(value):
    if value is None:
        return "NULL"
    return '"%s"' % value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def bits(prefix, values, known):
    unknown = set(values) - set(known)
    if unknown:
        raise SystemExit("%s: the C table does not know %s" % (prefix, sorted(unknown)))
    return " | ".join(prefix + v.upper() for v in known if v in values) or "0"


class Pool:
    """Stores sequences of rows in one flat array, and deduplicates identical sequences."""

    def __init__(self):
        self.rows, self.starts = [], {}

    def add(self, run):
        run = tuple(run)
        if not run:
            return 0, 0
        if run not in self.starts:
            self.starts[run] = len(self.rows)
            self.rows += run
        return self.starts[run], len(run)


def spec_row(spec):
    begin, find = as_dict(spec["begin_search"]), as_dict(spec["find_keys"])
    start, how = as_dict(begin["spec"]), as_dict(find["spec"])
    numbers = {"range": ("lastkey", "keystep", "limit"), "keynum": ("keynumidx", "firstkey", "keystep"),
               "unknown": ()}[find["type"]]
    values = [how[n] for n in numbers] + [0] * (3 - len(numbers))
    return "KEY_SPEC(%s, %d, %s, %s, %d, %d, %d, %s, %s)" % (
        begin["type"].upper(), start.get("index", start.get("startfrom", 0)), text(start.get("keyword")),
        find["type"].upper(), *values, bits("KW_KEY_", spec["flags"], KEY_FLAGS), text(spec.get("notes")))


def render(rows):
    specs, tips = Pool(), Pool()
    ids = {row["name"]: i for i, row in enumerate(rows)}
    commands, docs = [], []
    for row in rows:
        spec_at = specs.add(spec_row(spec) for spec in row["specs"])
        tip_at = tips.add("TIP(%s)" % text(tip) for tip in row["tips"])
        sub_at = (ids[row["subs"][0]] if row["subs"] else 0, len(row["subs"]))
        parent = row["name"].partition("|")[0]
        commands.append("COMMAND(%s)" % ", ".join(str(value) for value in (
            ids[row["name"]], text(row["name"]), len(row["name"]), row["arity"], row["arity_newer"],
            bits("KW_CMD_", row["flags"], FLAGS), bits("KW_ACL_", row["cats"], CATEGORIES), row["first"], row["last"],
            row["step"], str(keys_simple(row)).lower(), EXTRACTOR_OF.get(row["name"], "NONE"), *spec_at, *tip_at,
            row["request_policy"], row["response_policy"], *sub_at,
            ids[parent] if parent != row["name"] else -1, row["origin"])))
        doc = row["docs"]
        own = doc if row["origin"] == "OWN" else {}  # the nodes describe the others
        docs.append("DOC(%s, %s, %s)" % (text(own.get("summary")), text(own.get("since")), text(doc["group"])))
    multiplier, slots = build_index(rows)
    index = []
    for at, slot in enumerate(slots):
        if slot:
            head, tail = name_words(slot[0])
            index.append("SLOT(%d, 0x%016xULL, 0x%016xULL, %d, %d, %d)" % (
                at, head, tail, slot[1], len(slot[0]), slot[2]))

    out = [HEADER]
    macros = ["KEY_SPEC", "TIP", "COMMAND", "SLOT", "DOC"]
    for macro in macros:
        out.append("#ifndef %s\n#define %s(...)\n#endif" % (macro, macro))
    out += ["", "#define KW_COMMAND_TABLE_COUNT %d" % len(rows), "#define KW_COMMAND_INDEX_BITS %d" % INDEX_BITS,
            "#define KW_COMMAND_INDEX_MULTIPLIER 0x%016xULL" % multiplier]
    for title, lines in (("Key specs. " + KEY_SPEC_HELP, specs.rows), ("Tips.", tips.rows),
                         ("Commands. " + COMMAND_HELP, commands), ("Lookup index. " + SLOT_HELP, index),
                         ("Docs, one per command in the order above. " + DOC_HELP, docs)):
        out += ["", "/* %s */" % title] + list(lines)
    out += [""] + ["#undef " + macro for macro in macros]
    return "\n".join(out) + "\n"


HEADER = """\
/*
 * The command table: all commands that Redis 7.0 and Valkey 8 report, plus Keyway's own.
 * Generated by tests/tools/gen_commands.py; do not edit.
 * Rows are X macros: define the ones that you need before including this file.
 */"""
KEY_SPEC_HELP = "begin, index or startfrom, keyword, find, its three numbers, flags, notes"
COMMAND_HELP = ("id, name, its length, arity, arity of the newer server, flags, categories, first key, last key, step, "
                "simple, extractor, key specs (first, count), tips, request policy, response policy, subcommands, "
                "parent, origin")
SLOT_HELP = "bucket, first 8 bytes of the name, last 8, container's id + 1, length, id"
DOC_HELP = "summary and since (only for Keyway's own), group"


def generate():
    redis = read_server(os.environ.get("KEYWAY_REDIS_SERVER", "redis-server"))
    valkey = read_server(os.environ.get("KEYWAY_VALKEY_SERVER", "valkey-server"))
    return render(merge(redis, valkey))


def main(argv):
    if argv not in ([], ["--check"]):
        sys.stderr.write(__doc__)
        return 2
    table = generate()
    if not argv:
        with open(TABLE, "w") as out:
            out.write(table)
        return 0
    with open(TABLE) as stored:
        lines = list(difflib.unified_diff(stored.read().splitlines(), table.splitlines(), "command_table.inc",
                                          "live servers", lineterm=""))
    for line in lines[:200]:
        print(line)
    return 1 if lines else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
