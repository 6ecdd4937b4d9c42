"""Every reply that the proxy builds or merges has the same structure as on a standalone server of the same version.

Compares types, nesting, counts, field names and order, and error texts, in RESP2 and RESP3, on Redis and Valkey.
Clients depend on this: one extra field in SLOWLOG GET would be read as the next command's reply.

The list of commands comes from the generated command reference, so a new one cannot be missed. KEYWAY_SHAPES_SERVERS lists
additional server binaries, separated by colons.
"""

import itertools
import os
import re
import shutil

import command_reference
import command_rules
import harness
from harness import encode

END = b"this is the end"
PROXY_HANDLED = ("Proxy", "All shards", "Split by slot", "Shard of the channel")
ZERO_ID = "0" * 40

# The calls for each command, each on a new connection. A string is one command and a list is a sequence.
CALLS = {
    "DEL": ["DEL a b nokey"],
    "EXISTS": ["EXISTS a b c"],
    "KEYS": ["KEYS a"],
    "RANDOMKEY": ["RANDOMKEY"],
    "SCAN": ["SCAN 0 COUNT 1000 MATCH a", "SCAN x", "SCAN 0 COUNT 0", "SCAN 0 TYPE"],
    "TOUCH": ["TOUCH a b"],
    "UNLINK": ["UNLINK b c"],
    "WAIT": ["WAIT 0 10", "WAIT x 1"],
    "WAITAOF": ["WAITAOF 0 0 10", "WAITAOF x 0 1"],
    # Successful calls start a child process and would change INFO. test_server_commands.py covers them.
    "BGREWRITEAOF": ["BGREWRITEAOF x"],
    "BGSAVE": ["BGSAVE x"],
    "SAVE": ["SAVE x"],
    "CLIENT CAPA": ["CLIENT CAPA redirect"],
    "CLIENT NO-TOUCH": ["CLIENT NO-TOUCH ON", "CLIENT NO-TOUCH x"],
    "SCRIPT SHOW": ["SCRIPT SHOW " + ZERO_ID],
    "MGET": ["MGET a nokey l", "MGET a"],
    "MSET": ["MSET a 1 b 2", "MSET a 1 b"],
    "SUBSCRIBE": [["SUBSCRIBE c d", "PING", "UNSUBSCRIBE"]],
    "PSUBSCRIBE": [["PSUBSCRIBE c* d*", "GET a", "PUNSUBSCRIBE c*"]],
    "SSUBSCRIBE": [["SSUBSCRIBE c", "SUNSUBSCRIBE c"]],
    "UNSUBSCRIBE": ["UNSUBSCRIBE", "UNSUBSCRIBE x"],
    "PUNSUBSCRIBE": ["PUNSUBSCRIBE", "PUNSUBSCRIBE x"],
    "SUNSUBSCRIBE": ["SUNSUBSCRIBE", "SUNSUBSCRIBE x"],
    "PUBLISH": ["PUBLISH c x"],
    "SPUBLISH": ["SPUBLISH c x"],
    "PUBSUB CHANNELS": ["PUBSUB CHANNELS", "PUBSUB CHANNELS x*"],
    "PUBSUB NUMPAT": ["PUBSUB NUMPAT"],
    "PUBSUB NUMSUB": ["PUBSUB NUMSUB", "PUBSUB NUMSUB a b"],
    "PUBSUB SHARDCHANNELS": ["PUBSUB SHARDCHANNELS"],
    "PUBSUB SHARDNUMSUB": ["PUBSUB SHARDNUMSUB", "PUBSUB SHARDNUMSUB a"],
    "MULTI": [["MULTI", "MULTI", "GET a", "EXEC"]],
    "EXEC": ["EXEC", ["MULTI", "GET a", "LPUSH a 1", "EXEC"], ["MULTI", "NOSUCH", "EXEC"], ["MULTI", "EXEC"]],
    "DISCARD": ["DISCARD", ["MULTI", "DISCARD"]],
    "UNWATCH": ["UNWATCH", ["WATCH a", "UNWATCH"]],
    "FUNCTION LOAD": [["FUNCTION LOAD", "FUNCTION LOAD nonsense"]],
    "FUNCTION DELETE": ["FUNCTION DELETE nolib"],
    "FUNCTION DUMP": ["FUNCTION DUMP"],
    "FUNCTION FLUSH": ["FUNCTION FLUSH", "FUNCTION FLUSH x"],
    "FUNCTION LIST": ["FUNCTION LIST", "FUNCTION LIST WITHCODE", "FUNCTION LIST x"],
    "FUNCTION KILL": ["FUNCTION KILL"],
    "FUNCTION RESTORE": ["FUNCTION RESTORE x"],
    "FUNCTION STATS": ["FUNCTION STATS"],
    "SCRIPT DEBUG": ["SCRIPT DEBUG NO", "SCRIPT DEBUG x"],
    "SCRIPT EXISTS": ["SCRIPT EXISTS %s %s" % (ZERO_ID, ZERO_ID)],
    "SCRIPT FLUSH": ["SCRIPT FLUSH", "SCRIPT FLUSH x"],
    "SCRIPT KILL": ["SCRIPT KILL"],
    "SCRIPT LOAD": [["SCRIPT LOAD 1", "SCRIPT LOAD (("]],
    "AUTH": ["AUTH x", "AUTH default x", "AUTH nobody x", "AUTH a b c"],
    "CLIENT CACHING": ["CLIENT CACHING YES", "CLIENT CACHING x", ["CLIENT TRACKING ON OPTIN", "CLIENT CACHING YES"]],
    "CLIENT GETNAME": ["CLIENT GETNAME", ["CLIENT SETNAME x", "CLIENT GETNAME"]],
    "CLIENT GETREDIR": ["CLIENT GETREDIR"],
    "CLIENT ID": ["CLIENT ID"],
    "CLIENT INFO": ["CLIENT INFO", ["CLIENT SETNAME x", "MULTI", "PING", "EXEC", "CLIENT INFO"]],
    "CLIENT KILL": ["CLIENT KILL 1.1.1.1:1", "CLIENT KILL ID 99999999", "CLIENT KILL TYPE x", "CLIENT KILL USER x",
                    "CLIENT KILL MAXAGE 99999", "CLIENT KILL MAXAGE 0", "CLIENT KILL MAXAGE x", "CLIENT KILL ID 0 SKIPME no",
                    "CLIENT KILL ID 99999999 99999998", "CLIENT KILL LADDR 1.1.1.1:1 SKIPME yes", "CLIENT KILL TYPE primary",
                    "CLIENT KILL NAME x NOT-NAME y", "CLIENT KILL IP 1.1.1.1 NOT-IP 1.1.1.2", "CLIENT KILL LIB-NAME x",
                    "CLIENT KILL NOT-ID 1 2 NAME x", "CLIENT KILL FLAGS x", "CLIENT KILL FLAGS ?", "CLIENT KILL CAPA r",
                    "CLIENT KILL CAPA ?", "CLIENT KILL IDLE 99999", "CLIENT KILL IDLE x", "CLIENT KILL IDLE 0",
                    "CLIENT KILL DB x", "CLIENT KILL NOT-IDLE 1", "CLIENT KILL ID", "CLIENT KILL ID 1 ADDR"],
    "CLIENT LIST": ["CLIENT LIST ID 99999999", "CLIENT LIST TYPE pubsub", "CLIENT LIST TYPE x", "CLIENT LIST x",
                    "CLIENT LIST TYPE pubsub ID 99999999", "CLIENT LIST USER default ID 99999999", "CLIENT LIST ID x",
                    "CLIENT LIST MAXAGE 99999", "CLIENT LIST ADDR 1.1.1.1:1 LADDR 1.1.1.1:1", "CLIENT LIST ID 0",
                    "CLIENT LIST SKIPME x", "CLIENT LIST LIB-VER x NOT-TYPE normal", "CLIENT LIST NOT-USER default", "CLIENT LIST"],
    "CLIENT NO-EVICT": ["CLIENT NO-EVICT ON", "CLIENT NO-EVICT x"],
    "CLIENT PAUSE": ["CLIENT PAUSE 0", "CLIENT PAUSE x", "CLIENT PAUSE 0 x", "CLIENT PAUSE -1"],
    "CLIENT REPLY": ["CLIENT REPLY ON", "CLIENT REPLY x"],
    "CLIENT SETINFO": ["CLIENT SETINFO LIB-NAME x", "CLIENT SETINFO x x", ["CLIENT SETINFO lib-ver 1", "CLIENT INFO"]],
    "CLIENT SETNAME": ["CLIENT SETNAME x"],
    "CLIENT TRACKING": [["CLIENT TRACKING ON BCAST PREFIX x", "CLIENT TRACKING OFF"], "CLIENT TRACKING x", "CLIENT TRACKING ON x"],
    "CLIENT TRACKINGINFO": ["CLIENT TRACKINGINFO", ["CLIENT TRACKING ON BCAST PREFIX x NOLOOP", "CLIENT TRACKINGINFO"]],
    "CLIENT UNBLOCK": ["CLIENT UNBLOCK 99999999", "CLIENT UNBLOCK x", "CLIENT UNBLOCK 1 x"],
    "CLIENT UNPAUSE": ["CLIENT UNPAUSE"],
    "ECHO": ["ECHO x"],
    "HELLO": ["HELLO", "HELLO 2", "HELLO 3", "HELLO 4", "HELLO x", "HELLO 2 x", "HELLO 3 AUTH default x SETNAME y"],
    "PING": ["PING", "PING x", "PING x y"],
    "QUIT": ["QUIT"],
    "RESET": ["RESET", ["MULTI", "RESET", "GET a"]],
    "SELECT": ["SELECT 0", "SELECT 3", "SELECT x", "SELECT 99999"],
    "MOVE": ["MOVE a 0", "MOVE a x", "MOVE a 99"],
    "ACL CAT": ["ACL CAT", "ACL CAT x", "ACL CAT read"],
    "ACL DRYRUN": ["ACL DRYRUN default GET a", "ACL DRYRUN nobody GET a", "ACL DRYRUN default NOSUCH", "ACL DRYRUN default GET"],
    "ACL GENPASS": ["ACL GENPASS", "ACL GENPASS 5", "ACL GENPASS x", "ACL GENPASS 99999"],
    "ACL GETUSER": ["ACL GETUSER default", "ACL GETUSER nobody"],
    "ACL SETUSER": [["ACL SETUSER ann on +get (+set ~a)", "ACL GETUSER ann", "ACL DELUSER ann"], "ACL SETUSER ann nosuch"],
    "ACL DELUSER": ["ACL DELUSER nobody", "ACL DELUSER default"],
    "ACL LOAD": ["ACL LOAD"],
    "ACL SAVE": ["ACL SAVE"],
    "ACL LIST": ["ACL LIST"],
    "ACL LOG": [["ACL LOG RESET", "ACL LOG"], "ACL LOG x"],
    "ACL USERS": ["ACL USERS"],
    "ACL WHOAMI": ["ACL WHOAMI"],
    "COMMAND": ["COMMAND"],
    "COMMAND COUNT": ["COMMAND COUNT"],
    "COMMAND DOCS": ["COMMAND DOCS get", "COMMAND DOCS config|get nosuch xadd", "COMMAND DOCS"],
    "COMMAND GETKEYS": ["COMMAND GETKEYS MSET a 1 b 2", "COMMAND GETKEYS NOSUCH", "COMMAND GETKEYS PING"],
    "COMMAND GETKEYSANDFLAGS": ["COMMAND GETKEYSANDFLAGS MSET a 1 b 2"],
    "COMMAND INFO": ["COMMAND INFO get config|get nosuch zunionstore", "COMMAND INFO"],
    "COMMAND LIST": ["COMMAND LIST", "COMMAND LIST FILTERBY ACLCAT read", "COMMAND LIST x"],
    "COMMANDLOG GET": ["COMMANDLOG GET 1 slow", "COMMANDLOG GET 1 large-request", "COMMANDLOG GET -1 large-reply",
                       "COMMANDLOG GET x large-reply", "COMMANDLOG GET -2 slow", "COMMANDLOG GET 1 x"],
    "COMMANDLOG LEN": ["COMMANDLOG LEN slow", "COMMANDLOG LEN large-reply", "COMMANDLOG LEN x"],
    "COMMANDLOG RESET": ["COMMANDLOG RESET slow", "COMMANDLOG RESET large-request", "COMMANDLOG RESET x"],
    "CONFIG GET": ["CONFIG GET maxmemory", "CONFIG GET nosuch", "CONFIG GET maxmemory port"],
    "CONFIG RESETSTAT": ["CONFIG RESETSTAT"],
    "CONFIG REWRITE": ["CONFIG REWRITE"],
    "CONFIG SET": ["CONFIG SET hash-max-listpack-entries 128", "CONFIG SET hz x", "CONFIG SET nosuch x"],
    "DBSIZE": ["DBSIZE"],
    "FLUSHALL": ["FLUSHALL", "FLUSHALL x"],
    "FLUSHDB": ["FLUSHDB", "FLUSHDB x"],
    "INFO": ["INFO", "INFO all", "INFO default", "INFO nosuch", "INFO server clients nosuch", "INFO KEYSPACE", "INFO commandstats",
             "INFO errorstats", "INFO latencystats", "INFO modules", "INFO cpu", "INFO memory", "INFO keysizes"],
    "LASTSAVE": ["LASTSAVE"],
    "LATENCY DOCTOR": ["LATENCY DOCTOR"],
    "LATENCY GRAPH": ["LATENCY GRAPH command", "LATENCY GRAPH nosuch"],
    "LATENCY HISTOGRAM": ["LATENCY HISTOGRAM get", "LATENCY HISTOGRAM nosuch"],
    "LATENCY HISTORY": ["LATENCY HISTORY command", "LATENCY HISTORY nosuch"],
    "LATENCY LATEST": ["LATENCY LATEST"],
    "LATENCY RESET": ["LATENCY RESET nosuch"],
    "MEMORY DOCTOR": ["MEMORY DOCTOR"],
    "MEMORY MALLOC-STATS": ["MEMORY MALLOC-STATS"],
    "MEMORY PURGE": ["MEMORY PURGE"],
    "MEMORY STATS": ["MEMORY STATS"],
    "MODULE LIST": ["MODULE LIST"],
    "MONITOR": ["MONITOR"],
    "REPLICAOF": ["REPLICAOF NO ONE"],
    "ROLE": ["ROLE"],
    "SLAVEOF": ["SLAVEOF NO ONE"],
    "SLOWLOG GET": ["SLOWLOG GET 1", ["SLOWLOG GET 1", "GET a"], "SLOWLOG GET x", "SLOWLOG GET -2", "SLOWLOG GET 1 2"],
    "SLOWLOG LEN": ["SLOWLOG LEN"],
    "SLOWLOG RESET": ["SLOWLOG RESET"],
    "TIME": ["TIME"],
    "ASKING": ["ASKING"],
    "READONLY": ["READONLY"],
    "READWRITE": ["READWRITE"],
    "CLUSTER COUNT-FAILURE-REPORTS": ["CLUSTER COUNT-FAILURE-REPORTS " + ZERO_ID],
    "CLUSTER HELP": ["CLUSTER HELP"],
    "CLUSTER INFO": ["CLUSTER INFO"],
    "CLUSTER KEYSLOT": ["CLUSTER KEYSLOT a"],
    "CLUSTER LINKS": ["CLUSTER LINKS"],
    "CLUSTER MYID": ["CLUSTER MYID"],
    "CLUSTER MYSHARDID": ["CLUSTER MYSHARDID"],
    "CLUSTER NODES": ["CLUSTER NODES"],
    "CLUSTER REPLICAS": ["CLUSTER REPLICAS " + ZERO_ID],
    "CLUSTER SHARDS": ["CLUSTER SHARDS"],
    "CLUSTER SLAVES": ["CLUSTER SLAVES " + ZERO_ID],
    "CLUSTER SLOTS": ["CLUSTER SLOTS"],
}  # fmt: skip

NOSUB = "only Valkey 8.0 rejects UNSUBSCRIBE from a client without subscriptions"
# Known differences by (command, server version), with the reason. An obsolete entry fails the test.
EXCEPTIONS = {
    ("UNSUBSCRIBE", "valkey 8.0"): NOSUB,
    ("PUNSUBSCRIBE", "valkey 8.0"): NOSUB,
    ("SUNSUBSCRIBE", "valkey 8.0"): NOSUB,
}


def catalog(table):
    with open(os.path.join(harness.REPO, "cluster", "catalog", table)) as f:
        return f.read()


# Commands that the proxy learns from the nodes but handles locally.
LEARNED = re.findall(r'^LOCAL\("(commandlog\|\w+)"', catalog("serve_table.inc"), re.M)
# Commands that only Keyway has.
KEYWAY_ONLY = re.findall(r'^COMMAND\(\d+, "([\w|]+)".*, OWN\)$', catalog("command_table.inc"), re.M)
# Container commands have no row.
NOT_REDIS = {name.upper().replace("|", " ") for name in KEYWAY_ONLY if not any(other.startswith(name + "|") for other in KEYWAY_ONLY)}
# Replies with lists of variable length and order, and the depth to which those lists are compared as sets.
LISTS = {"ACL CAT": 1, "COMMAND": 9, "CONFIG GET": 9, "LATENCY HISTOGRAM": 9, "LATENCY HISTORY": 1, "LATENCY LATEST": 1}


def number_form(text):
    if re.fullmatch(r"-?\d+", text):
        return "number"
    return "decimal" if re.fullmatch(r"-?\d+\.\d+%?", text) else "text"


def field_form(line):
    """Returns an INFO line's field name and the format of its value."""
    name, _, value = line.partition(":")
    name = re.sub(r"^(cmdstat|errorstat|latency_percentiles_usec)_.*", r"\1", name)
    if "=" in value:
        return name, tuple(re.sub(r"^\d+[KMG]?$", "size", pair.split("=")[0]) for pair in value.split(","))
    return name, number_form(value)


def text_shape(text):
    """Returns the field names of an INFO or CLIENT LIST text, in order."""
    text = text.decode("latin1")
    lines = [line for line in re.split(r"\r?\n", text) if line]
    if lines and lines[0].startswith("# ") and "\r\n" in text:
        return [key for key, _ in itertools.groupby(x if x.startswith("# ") else field_form(x) for x in lines)]
    if lines and all(re.fullmatch(r"\S+=\S*( \S+=\S*)+", line) for line in lines):
        return sorted({tuple(field.split("=")[0] for field in line.split(" ")) for line in lines})
    return "text"


class Shapes:
    """Computes the structure of parsed replies. `names` holds map keys, to tell keys from values in flat RESP2 lists.
    """

    def __init__(self):
        self.names = set()

    def learn(self, value):
        kind, data = value
        if not isinstance(data, list):
            return
        if kind == b"%":
            self.names |= {repr(key) for key in data[::2] if key[0] in (b"$", b"+")}
        for item in data:
            self.learn(item)

    def of(self, value, lists=0):
        kind, data = value
        if data is None:
            return kind, None
        if isinstance(data, list):
            items = [self.of(item, max(lists - 1, 0)) for item in data]
            buckets = len(data) > 4 and all(item[0] == b":" for item in data)
            if kind == b"~" or buckets or lists:
                return kind, sorted(set(map(repr, items)))
            return kind, items
        if kind == b"+" and b" [0 " in data:
            return kind, "a monitor's line"
        if kind in (b"+", b"-", b"!") or repr(value) in self.names:
            return kind, data
        if kind == b"=":
            return kind, data[:4], text_shape(data[4:])
        return kind, text_shape(data) if kind == b"$" else ""


def replies(server, protocol, program):
    """Pipelines the commands and returns the parsed replies, followed by b"closed" if the server closed the connection.

    A final PING marks the end. In MONITOR mode, it appears twice.
    """
    with server.client(timeout=20) as c:
        c.ok("HELLO", protocol)
        c.send(b"".join(encode(*command.split(" ")) for command in program) + encode("PING", END))
        raw = bytearray()
        while raw.count(END) < (2 if program[0] == "MONITOR" else 1) or not raw.endswith(b"\r\n"):
            try:
                chunk = c.sock.recv(1 << 20)
            except ConnectionResetError:
                chunk = b""
            if not chunk:
                return command_rules.values(bytes(raw)) + [(b"closed", b"")]
            raw += chunk
    return command_rules.values(bytes(raw))


def proxy_handled_commands():
    """Returns the names of all commands that the proxy handles or merges, including learned ones."""
    rows = {name for name, _, served, _ in command_reference.commands() if served.startswith(PROXY_HANDLED)}
    return rows | {name.upper().replace("|", " ") for name in LEARNED}


def programs_of(name):
    for call in CALLS[name]:
        yield [call] if isinstance(call, str) else call


class ShapesTest:
    """Compares a proxied cluster with a standalone server that runs the same binary."""

    PROGRAM = None

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 0, program=cls.PROGRAM, config={"latency-monitor-threshold": 1})
        cls.proxy = harness.Proxy(cls.cluster, {"workers": 2})
        cls.reference = harness.Server(cls.PROGRAM, config={"latency-monitor-threshold": 1, "appendonly": "yes"}).start()

    @classmethod
    def tearDownClass(cls):
        cls.reference.kill()
        super().tearDownClass()

    def prepare(self):
        """Gives both sides the same data, slow log entries and latency events."""
        for side in (self.reference, self.proxy):
            with side.client() as c:
                for command in ("FLUSHALL", "MSET a 1 b 2 c 3", "SETEX e 1000 x", "RPUSH l 1", "NOSUCH", "SLOWLOG RESET",
                                "CONFIG SET slowlog-log-slower-than 0", "GET a", "GET b", "CONFIG SET slowlog-log-slower-than -1"):  # fmt: skip
                    c(*command.split())
        for server in [self.reference] + self.cluster.nodes:
            server("DEBUG", "SLEEP", "0.002")
            server("GET", self.cluster.key(self.cluster.nodes.index(server)) if server is not self.reference else "a")

    def differences(self, name):
        """Returns (program, protocol, expected, actual) for each call whose reply structure differs."""
        found, shapes = [], Shapes()
        lists = LISTS.get(name) or LISTS.get(name.split()[0], 0)
        for program in programs_of(name):
            theirs = {protocol: replies(self.reference, protocol, program) for protocol in (3, 2)}
            ours = {protocol: replies(self.proxy, protocol, program) for protocol in (3, 2)}
            for value in theirs[3] + ours[3]:
                shapes.learn(value)
            for protocol in (2, 3):
                want, got = ([shapes.of(v, lists) for v in side[protocol]] for side in (theirs, ours))
                if want != got:
                    found.append((program, protocol, want, got))
        return found

    def known_commands(self):
        """Yields the commands that the proxy handles or merges and that these servers support."""
        with self.reference.client() as c:
            for name in sorted(proxy_handled_commands() - NOT_REDIS):
                if c.ok("COMMAND", "INFO", name.replace(" ", "|"))[0]:
                    yield name

    def test_slowlog_entry_has_six_fields(self):
        """go-redis reads six fields per SLOWLOG GET entry, so an extra field would corrupt the next reply."""
        self.prepare()
        with self.proxy.client() as c:
            c.ok("SET", "balance", 100)
            c.send(encode("SLOWLOG", "GET", 1) + encode("GET", "balance"))
            c.read()
            self.assertRegex(c.raw, rb"^\*1\r\n\*6\r\n(:\d+\r\n){3}\*2\r\n\$3\r\nGET\r\n\$1\r\nb\r\n\$\d+\r\n\S+:\d+\r\n\$0\r\n\r\n$")
            self.assertEqual((c.read(), c.raw), (b"100", b"$3\r\n100\r\n"))

    def test_timing_fields_only_in_keyway_commands(self):
        self.prepare()
        with self.proxy.client() as c:
            c.ok("HELLO", 3)
            entry = dict(c.ok("KEYWAY", "SLOWLOG", "GET", 1)[0])
            self.assertEqual(entry[b"arguments"], [b"GET", b"b"])
            self.assertEqual(entry[b"microseconds"], entry[b"node-microseconds"] + entry[b"proxy-microseconds"])
            self.assertEqual((entry[b"lock-microseconds"], entry[b"hop-microseconds"], entry[b"script"]), (0, 0, b""))
            self.assertEqual(c.ok("KEYWAY", "SLOWLOG", "LEN"), c.ok("SLOWLOG", "LEN"))
            self.assertRegex(c.ok("KEYWAY", "CLIENTS", "ID", c.ok("CLIENT", "ID")), rb"^id=\d+ .* inflight=1 waiting=0 .*\n$")
            for section, ours in (("default", False), ("all", False), ("everything", True), ("keyway", True)):
                self.assertEqual(b"# Keyway\r\n" in c.ok("INFO", section), ours)

    def test_every_command_is_covered(self):
        self.assertEqual(sorted(proxy_handled_commands() ^ (set(CALLS) | NOT_REDIS)), [])

    def test_reply_structure(self):
        self.prepare()
        with self.reference.client() as c:
            hello = c.ok("HELLO")
            version = "%s %s" % (hello[1].decode(), hello[3].decode().rsplit(".", 1)[0])
        for name in self.known_commands():
            found = self.differences(name)
            if (name, version) in EXCEPTIONS:
                self.assertTrue(found, "the exception for %s is obsolete" % name)
                continue
            for program, protocol, want, got in found:
                with self.subTest(program=program, resp=protocol):
                    self.maxDiff = None
                    self.assertEqual(got, want)
            if name.startswith(("FLUSH", "DEL", "UNLINK", "SLOWLOG RESET", "CONFIG RESETSTAT")):
                self.prepare()

    def test_wrong_arguments(self):
        """Tries too few arguments, too many, and an unknown subcommand."""
        with self.reference.client() as c:
            calls = {(name.split()[0] + " NOSUCH",) for name in CALLS if " " in name}
            for name in self.known_commands():
                arity = c.ok("COMMAND", "INFO", name.replace(" ", "|"))[0][1]
                name_parts = name.count(" ") + 1
                if abs(arity) > name_parts:
                    calls.add((name,))
                if arity > 0:
                    calls.add((name + " x" * (arity - name_parts + 1),))
        for program in sorted(calls):
            with self.subTest(program):
                self.assertEqual(replies(self.proxy, 2, program), replies(self.reference, 2, program))


class OnRedis(ShapesTest, harness.ProxyTest):
    pass


VALKEY = shutil.which("valkey-server")


@harness.unittest.skipUnless(VALKEY, "valkey-server is not installed")
class OnValkey(ShapesTest, harness.ProxyTest):
    PROGRAM = VALKEY


for _n, _program in enumerate(filter(None, os.environ.get("KEYWAY_SHAPES_SERVERS", "").split(":"))):
    globals()["OnServer%d" % _n] = type("OnServer%d" % _n, (ShapesTest, harness.ProxyTest), {"PROGRAM": _program})
