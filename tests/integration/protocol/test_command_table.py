"""Compares the command table with live servers.

- The checked-in table matches the generator's output.
- The table's entries match redis-server's reply to COMMAND element by element.
- COMMAND GETKEYS and GETKEYSANDFLAGS agree on generated and hand-picked requests for every command.
- Commands learned at run time behave like their built-in equivalents.

Keyway's side is tests/tools/command_probe.c. KEYWAY_REDIS_SERVER and KEYWAY_VALKEY_SERVER select the servers.
KEYWAY_TEST_SEED reproduces a run.
"""

import os
import random
import socket
import subprocess
import sys
import unittest

import gen_commands
import harness

REDIS = os.environ.get("KEYWAY_REDIS_SERVER", "redis-server")
VALKEY = os.environ.get("KEYWAY_VALKEY_SERVER", "valkey-server")
SEED = int(os.environ.get("KEYWAY_TEST_SEED", "0")) or random.SystemRandom().randrange(1, 1 << 31)
SAMPLES = 60  # generated requests per command


class ErrorReply(str):
    """An error reply."""


class Map(list):
    """A RESP3 map: [key, value, ...]."""


class Set(list):
    """A RESP3 set."""


class Peer:
    """One side of a comparison. Pipelines requests and returns replies that keep their RESP types."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer

    @staticmethod
    def encode(args):
        parts = [b"*%d\r\n" % len(args)]
        for arg in args:
            data = arg if isinstance(arg, bytes) else str(arg).encode()
            parts.append(b"$%d\r\n%s\r\n" % (len(data), data))
        return b"".join(parts)

    def __call__(self, *args):
        return self.pipeline([args])[0]

    def pipeline(self, requests):
        replies = []
        for start in range(0, len(requests), 100):
            part = requests[start:start + 100]
            self.writer.write(b"".join(self.encode(args) for args in part))
            self.writer.flush()
            replies += [self.read() for _ in part]
        return replies

    def read(self):
        line = self.reader.readline()
        if not line.endswith(b"\r\n"):
            raise EOFError("the peer is gone")
        kind, rest = line[:1], line[1:-2]
        if kind == b"+":
            return "+" + rest.decode("latin-1")
        if kind == b"-":
            return ErrorReply(rest.decode("latin-1"))
        if kind == b":":
            return int(rest)
        if kind == b"_":
            return None
        size = int(rest)
        if size < 0:
            return None
        if kind == b"$":
            return self.reader.read(size + 2)[:-2].decode("latin-1")
        if kind == b"%":
            return Map(self.read() for _ in range(size * 2))
        return (Set if kind == b"~" else list)(self.read() for _ in range(size))


def resp_text(value):
    """Encodes a parsed reply as RESP2."""
    if value is None:
        return b"*-1\r\n"
    if isinstance(value, int):
        return b":%d\r\n" % value
    if isinstance(value, str):
        data = value.encode("latin-1")
        return data + b"\r\n" if data.startswith(b"+") else b"$%d\r\n%s\r\n" % (len(data), data)
    return b"*%d\r\n" % len(value) + b"".join(resp_text(v) for v in value)


class Table(unittest.TestCase):
    def test_stored_table_is_current(self):
        generator = os.path.join(harness.REPO, "tests", "tools", "gen_commands.py")
        check = subprocess.run([sys.executable, generator, "--check"], capture_output=True, text=True)
        self.assertEqual(check.returncode, 0, check.stdout + check.stderr)


class ComparisonBase(unittest.TestCase):
    """Starts Redis, Valkey and the probe."""

    @classmethod
    def setUpClass(cls):
        cls.redis = cls.start_server(REDIS)
        cls.valkey = cls.start_server(VALKEY)
        cls.probe_proc = subprocess.Popen([harness.bin_path("command_probe")], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        cls.addClassCleanup(cls.stop_probe)
        cls.ours = Peer(cls.probe_proc.stdout, cls.probe_proc.stdin)

    @classmethod
    def start_server(cls, program):
        server = harness.Server(program).start()
        cls.addClassCleanup(server.kill)
        sock = socket.create_connection(("127.0.0.1", server.port), timeout=60)
        file = sock.makefile("rwb")
        cls.addClassCleanup(sock.close)
        cls.addClassCleanup(file.close)
        return Peer(file, file)

    @classmethod
    def stop_probe(cls):
        cls.probe_proc.stdin.close()
        status = cls.probe_proc.wait(timeout=20)
        cls.probe_proc.stdout.close()
        assert status == 0, "the probe ended with %d" % status

    def assert_same(self, ours, theirs, what):
        """Compares recursively and reports the path to the first difference."""
        self.assertIs(type(ours), type(theirs), "%s: %.200r / %.200r" % (what, ours, theirs))
        if isinstance(theirs, list):
            self.assertEqual(len(ours), len(theirs), "%s: %.300r / %.300r" % (what, ours, theirs))
            for i, (a, b) in enumerate(zip(ours, theirs)):
                self.assert_same(a, b, "%s[%d]" % (what, i))
        else:
            self.assertEqual(ours, theirs, what)


class Replies(ComparisonBase):
    def setUp(self):
        self.use_protocol(2)

    def use_protocol(self, version):
        for peer in (self.ours, self.redis):
            peer("HELLO", str(version))

    def info_by_name(self, peer, *args):
        """Returns COMMAND entries by name, with subcommands sorted."""
        entries = {}
        for entry in peer(*args):
            entry[9].sort(key=lambda sub: sub[0])
            entries[entry[0]] = entry
        return entries

    def test_command_and_info(self):
        for version in (2, 3):
            self.use_protocol(version)
            for args in (("COMMAND",), ("COMMAND", "INFO")):
                ours, theirs = self.info_by_name(self.ours, *args), self.info_by_name(self.redis, *args)
                self.assertEqual(sorted(ours), sorted(theirs))
                self.assertGreater(len(theirs), 230)
                for name in theirs:
                    self.assert_same(ours[name], theirs[name], "RESP%d %s" % (version, name))

    def test_names_and_errors(self):
        for line in ["COMMAND INFO get nothing GET object|encoding OBJECT|nothing get|x config|get|x |",
                     "COMMAND GETKEYS nothing a b", "COMMAND GETKEYS object nothing a"]:
            self.assert_same(self.ours(*line.split()), self.redis(*line.split()), line)

    def test_valkey_commands_when_enabled(self):
        self.ours("VALKEY", "1")
        self.addCleanup(self.ours, "VALKEY", "0")
        names = [entry[0] for top in self.ours("COMMAND") for entry in [top] + top[9]]
        self.assertEqual(sorted(names), sorted(self.valkey("COMMAND", "LIST")))
        redis = set(self.redis("COMMAND", "LIST"))
        newer = [name for name in self.valkey("COMMAND", "LIST") if name not in redis]
        self.assertIn("waitaof", newer)
        self.assert_same(self.ours("COMMAND", "INFO", *newer), self.valkey("COMMAND", "INFO", *newer), "COMMAND INFO")


WORDS = [
    "a", "b", "key", "0", "1", "2", "3", "10", "-1", "+2", "02", "2x", " 2", "", "x", "get", "GET", "by", "limit",
    "store", "STORE", "storedist", "streams", "STREAMS", "count", "block", "group", "noack", "keys", "KEYS",
    "auth", "auth2", "copy", "replace", "set", "incrby", "overflow", "weights", "aggregate", "withscores", "left",
    "min", "99999999",
]

PICKED = """
EVAL s 0|EVAL s 0 a|EVAL s 1 a b|EVAL s 2 a|EVAL s x a|EVAL s -1 a|EVAL s 01 a b|EVAL s 2x a b|EVAL s 3 a b c d
EVALSHA_RO s 2 a b|FCALL f 2 a b c|FCALL_RO f 0|SORT a|SORT a STORE b|SORT a BY store GET store STORE b STORE c
SORT a LIMIT 0 store STORE b|SORT a get store|SORT a STORE|SORT_RO a BY x|MIGRATE h 1 k 0 9|MIGRATE h 1 k 0 9 KEYS a
MIGRATE h 1 () 0 9 KEYS a b|MIGRATE h 1 () 0 9 AUTH keys KEYS a|MIGRATE h 1 () 0 9 AUTH2 keys keys COPY KEYS a b c
MIGRATE h 1 () 0 9 KEYS|MIGRATE h 1 () 0 9|MIGRATE h 1 () 0 9 KEYS a KEYS b|GEORADIUS k 1 2 3 m STORE a
GEORADIUS k 1 2 3 m STORE a STOREDIST b|GEORADIUS k 1 2 3 m STOREDIST b STORE a|GEORADIUS k 1 2 3 m COUNT 1 STORE
GEORADIUS k 1 2 3 m store storedist b|GEORADIUSBYMEMBER k store 1 m
GEORADIUSBYMEMBER k m 1 m store x asc storedist y|XREAD STREAMS a b 0 0|XREAD COUNT 1 STREAMS a 0
XREAD STREAMS a b 0|XREAD BLOCK 0 COUNT 2 STREAMS a 0|XREAD COUNT 1 a 0|XREAD COUNT streams STREAMS a 0
XREADGROUP GROUP g c STREAMS a >|XREADGROUP GROUP streams c COUNT 1 NOACK STREAMS a b > >
XREADGROUP GROUP g c STREAMS a b > >|XREADGROUP GROUP g c NOACK STREAMS|SET a b|SET a b GET|SET a b EX 1 get
SET a get|BITFIELD a|BITFIELD a GET u8 0|BITFIELD a GET u8 0 OVERFLOW SAT SET u8 0 1
BITFIELD a OVERFLOW WRAP GET u8 0|BITFIELD a x|ZUNION 2 a b|ZUNION 3 a b|ZUNION 2 a b WEIGHTS 1 2
ZUNIONSTORE d 2 a b|ZUNIONSTORE d 2x a b|ZUNIONSTORE d 0 a|ZDIFF 1 a|ZINTERCARD 2 a b LIMIT 1|SINTERCARD 1 a
SINTERCARD 3 a|LMPOP 2 a b LEFT|BLMPOP 0 2 a b LEFT|ZMPOP 1 a MIN|BZMPOP 0 1 a MAX|OBJECT ENCODING k|OBJECT HELP
OBJECT|MEMORY USAGE k|MEMORY USAGE k SAMPLES 5|MEMORY DOCTOR|XGROUP CREATE k g 0|XINFO STREAM k|XGROUP|PUBLISH c m
SPUBLISH c m|SSUBSCRIBE c|MSET a 1 b 2|MSET a 1 b|MGET a b c|DEL a|BLPOP a b 0|BITOP AND d a b|COPY a b|RENAME a b
SMOVE a b m|LMOVE a b LEFT LEFT|PFMERGE d a b|PFCOUNT a b|RESTORE-ASKING a 0 x|PFDEBUG ENCODE a|DEBUG OBJECT a
CONFIG GET x|PING|CLIENT LIST|WATCH a b|LCS a b|GEOSEARCHSTORE d s FROMMEMBER m BYRADIUS 1 m|FUNCTION LOAD x
CLUSTER KEYSLOT a
"""


def has_ambiguous_options(request):
    """Returns true if a keyword may be misplaced. The proxy then follows the command's syntax (see
    unit/cluster/test_command.c).
    """
    name, *args = [arg.lower() for arg in request]
    if name in ("xread", "xreadgroup") and "streams" in args:
        at = args.index("streams")
        return "group" in args[max(at - 2, 0) : at] or (name == "xreadgroup" and at < 3)
    keywords = sum(arg in ("store", "storedist", "by", "get", "limit") for arg in args)
    return name in ("sort", "georadius", "georadiusbymember") and keywords > 1


class Keys(ComparisonBase):
    """Compares COMMAND GETKEYS with both servers."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.random = random.Random(SEED)

    def requests_of(self, name, arity):
        """Yields random requests for a command, with arguments that are significant to the key extractors."""
        args = name.split("|")
        for n in range(SAMPLES):
            min_argc = abs(arity)
            argc = min_argc if arity > 0 else min_argc + self.random.choice((0, 0, 1, 1, 2, 3, 4, 5, 7, 9))
            request = list(args)
            while len(request) < argc:
                request.append("k%d" % len(request) if self.random.random() < 0.45 else self.random.choice(WORDS))
            if n == 0 and argc > len(args):
                request.pop()  # wrong arity
            yield request

    def compare(self, server, requests, note):
        for subcommand in ("GETKEYS", "GETKEYSANDFLAGS"):
            queries = [["COMMAND", subcommand] + request for request in requests]
            ours, theirs = self.ours.pipeline(queries), server.pipeline(queries)
            for request, a, b in zip(queries, ours, theirs):
                self.assert_same(a, b, "%s, seed %d: %r" % (note, SEED, request))
        return list(zip(requests, server.pipeline([["COMMAND", "GETKEYS"] + request for request in requests])))

    def check_key_positions(self, compared):
        """Checks that kw_command_keys() finds the server's keys in ascending order, and none where the server finds
        none.
        """
        ours = self.ours.pipeline([["KEYS"] + request for request, _ in compared])
        for (request, theirs), positions in zip(compared, ours):
            if has_ambiguous_options(request):
                continue
            if isinstance(theirs, list) and theirs:
                self.assertIsInstance(positions, list, request)
                self.assertEqual(positions, sorted(positions), request)
                self.assertEqual(sorted(request[p] for p in positions), sorted(theirs), request)
            elif request[0].lower() == "pfmerge" and len(request) == 2:
                self.assertEqual(positions, [1])  # GETKEYS rejects a call that the command accepts
            else:
                self.assertTrue(isinstance(positions, ErrorReply) or positions == [], (request, positions, theirs))

    def test_picked_requests(self):
        requests = []
        for request in PICKED.replace("\n", "|").split("|"):
            if len(request.split()) > 1:  # Redis 7.0 GETKEYS needs at least two arguments
                requests.append(["" if arg == "()" else arg for arg in request.split()])
        self.check_key_positions(self.compare(self.redis, requests, "redis"))

    def test_every_redis_command(self):
        self.every_command(self.redis, "redis")

    def test_every_valkey_command(self):
        """Skips commands whose arity or key specs differ between Redis and Valkey."""
        ours = {entry[0]: entry for entry in self.flat(self.ours("COMMAND"))}

        def matches_our_entry(entry):
            model = ours.get(entry[0])
            return model is None or (model[1] == entry[1] and model[8] == entry[8])

        self.every_command(self.valkey, "valkey", matches_our_entry)

    def flat(self, entries):
        for entry in entries:
            yield entry
            yield from self.flat(entry[9])

    def every_command(self, server, note, wanted=lambda entry: True):
        requests = []
        for entry in sorted(self.flat(server("COMMAND")), key=lambda entry: entry[0]):
            if wanted(entry):
                requests += [r for r in self.requests_of(entry[0], entry[1]) if len(r) > 1]
        self.check_key_positions(self.compare(server, requests, note))

    def test_alternate_arity(self):
        """Finds the keys of a call that only the newer server accepts, if the nodes run that server."""
        self.ours("VALKEY", "1")
        self.addCleanup(self.ours, "VALKEY", "0")
        self.assert_same(self.ours("COMMAND", "GETKEYS", "ZRANK", "z", "m", "WITHSCORE"), ["z"], "ZRANK WITHSCORE")


class Learned(ComparisonBase):
    """Learns a server's entire COMMAND reply under new names. Each copy must behave like its original."""

    PREFIX = "m."

    def renamed(self, entry):
        copy = list(entry)
        copy[0] = self.PREFIX + entry[0].upper()
        copy[9] = [self.renamed(sub) for sub in entry[9]]
        return copy

    def lowered(self, entry):
        return [entry[0].lower()] + entry[1:9] + [[self.lowered(sub) for sub in entry[9]]]

    def test_learn_full_table(self):
        commands = self.redis("COMMAND")
        self.assertEqual(self.ours("LEARN", resp_text(commands)), 0)
        copies = [self.renamed(entry) for entry in commands]
        total = sum(1 + len(entry[9]) for entry in commands)
        self.assertEqual(self.ours("LEARN", resp_text(copies)), total)
        self.assertEqual(self.ours("LEARN", resp_text(copies)), 0)
        self.assertEqual(len(self.ours("COMMAND")), 2 * len(commands))
        names = [copy[0] for copy in copies]
        for entry in copies:
            entry[9].sort(key=lambda sub: sub[0])
        infos = self.ours("COMMAND", "INFO", *names)
        for info, copy in zip(infos, copies):
            info[9].sort(key=lambda sub: sub[0])
            self.assert_same(info, self.lowered(copy), copy[0])
        self.check_learned_keys(commands)

    def check_learned_keys(self, commands):
        """Checks that key specs alone find the same keys as the original, unless it needs a custom extractor."""
        compared = 0
        for entry in commands:
            if entry[0] in gen_commands.EXTRACTOR_OF or entry[9]:
                continue
            request = ["k%d" % i for i in range(abs(entry[1]) + (entry[1] < 0))]
            model = self.ours("COMMAND", "GETKEYS", entry[0], *request[1:])
            copy = self.ours("COMMAND", "GETKEYS", self.PREFIX + entry[0], *request[1:])
            self.assert_same(copy, model, entry[0])
            compared += isinstance(model, list)
        self.assertGreater(compared, 100)
        self.assert_same(self.ours("COMMAND", "GETKEYS", "M.EVAL", "s", "2", "a", "b", "c"), ["a", "b"], "m.eval")
        self.assert_same(self.ours("COMMAND", "GETKEYS", "m.xread", "STREAMS", "a", "b", "0", "0"), ["a", "b"], "m.xread")

    def test_legacy_and_malformed_entries(self):
        legacy_entries = [["old.cmd", -3, ["+write", "+fast", "+unheard-of"], 1, -1, 2, ["+@write", "+@unheard-of"]],
                 ["old.keyless", 1, [], 0, 0, 0, []], None, 7, [], ["short", 2], ["bad name", 1, [], 0, 0, 0, []],
                 ["zero.arity", 0, [], 0, 0, 0, []], ["bad.step", 2, [], 1, 1, 0, []]]
        self.assertEqual(self.ours("LEARN", resp_text(legacy_entries)), 2)
        self.assert_same(self.ours("COMMAND", "INFO", "OLD.CMD"),
                  [["old.cmd", -3, ["+write", "+fast"], 1, -1, 2, ["+@write", "+@unheard-of"], [], [], []]], "INFO")
        self.assert_same(self.ours("COMMAND", "GETKEYS", "old.cmd", "a", "1", "b", "2"), ["a", "b"], "GETKEYS")
        self.assertLess(self.ours("LEARN", b":1\r\n"), 0)
