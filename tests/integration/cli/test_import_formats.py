"""keyway-cli import between servers that cannot read each other's DUMP payloads."""

import itertools
import json
import subprocess
import unittest

import harness
from harness import Cluster, Proxy, ReplyError, Server, bin_path, newer_server, wait_until

FUTURE_MS = 4_000_000_000_000
MAX_ID = "%d-%d" % (2**64 - 1, 2**64 - 1)
SCORES = ["inf", "-inf", "0.1", "1e-310", "1.7976931348623157e308", "9007199254740993", "0.30000000000000004", "-0"]


def as_dict(pairs):
    return dict(zip(pairs[::2], pairs[1::2]))


def pick(pairs, names):
    return {name: as_dict(pairs)[name.encode()] for name in names.split()}


def stream_state(c, key):
    info = c.ok("XINFO", "STREAM", key, "FULL", "COUNT", 0)
    state = pick(info, "length last-generated-id max-deleted-entry-id entries-added entries")
    for group in as_dict(info)[b"groups"]:
        consumers = [pick(consumer, "name pending") for consumer in as_dict(group)[b"consumers"]]
        state[as_dict(group)[b"name"]] = pick(group, "last-delivered-id entries-read pending"), consumers
    return state


def hash_state(c, key):
    fields = sorted(as_dict(c.ok("HGETALL", key)).items())
    expiries = c("HPEXPIRETIME", key, "FIELDS", len(fields), *[name for name, _ in fields])
    return fields, [-1] * len(fields) if isinstance(expiries, ReplyError) else expiries


READERS = {
    b"string": lambda c, key: c.ok("GET", key),
    b"list": lambda c, key: c.ok("LRANGE", key, 0, -1),
    b"set": lambda c, key: sorted(c.ok("SMEMBERS", key)),
    b"zset": lambda c, key: {member: float(score) for member, score in as_dict(c.ok("ZRANGE", key, 0, -1, "WITHSCORES")).items()},
    b"hash": hash_state,
    b"stream": stream_state,
}


def stream_commands(key, entries):
    """A stream whose entries are all pending in one group, and partly in another."""
    return [("XADD", key, "%d-1" % (i + 1), "a", i, "a", b"\0") for i in range(entries)] + [
        ("XGROUP", "CREATE", key, "all", 0),
        ("XREADGROUP", "GROUP", "all", "reader", "STREAMS", key, ">"),
        ("XCLAIM", key, "all", b"other\0", 0, "2-1", "TIME", 1234567, "RETRYCOUNT", 7),
        ("XGROUP", "CREATECONSUMER", key, "all", "idle"),
        ("XGROUP", "CREATE", key, b"some\0", 0),
        ("XREADGROUP", "GROUP", b"some\0", "", "COUNT", 3, "STREAMS", key, ">"),
        ("XACK", key, b"some\0", "2-1"),
        ("XGROUP", "CREATE", key, "import", "$"),
    ]


def every_type():
    return [
        ("SET", "empty", ""),
        ("SET", b"\xff\0 binary", b"\0\r\n", "PXAT", FUTURE_MS),
        ("SET", "large string", bytes(range(256)) * 8192),
        ("PFADD", "hyperloglog", *range(100)),
        ("RPUSH", "list", "", *range(2500)),
        ("RPUSH", "large list", *[b"%d" % i * 30000 for i in range(100, 160)]),
        ("SADD", "integers", 1, 2, 3),
        ("SADD", "set", *["member %d" % i for i in range(2500)]),
        ("ZADD", "scores", *[arg for score in SCORES for arg in (score, "score " + score)]),
        ("ZADD", "zset", *[arg for i in range(2500) for arg in (repr(i / 7), i)]),
        ("HSET", "small hash", "a", 1, b"b\0", "", "c", 3),
        ("HSET", "hash", *range(5000)),
        ("PEXPIREAT", "hash", FUTURE_MS + 1),
        *stream_commands("stream", 2200),
        ("XDEL", "stream", *["%d-1" % i for i in range(1000, 2100)], "1-1", "2200-1"),
        ("PEXPIREAT", "stream", FUTURE_MS + 2),
        *stream_commands("trimmed", 10),
        ("XTRIM", "trimmed", "MAXLEN", 4),
        *stream_commands("emptied", 5),
        ("XTRIM", "emptied", "MAXLEN", 0),
        ("XGROUP", "CREATE", "never used", "group", "$", "MKSTREAM"),
        ("XADD", "no groups", "MAXLEN", 0, "5-5", "a", 1),
        ("XADD", "last ID", MAX_ID, "a", 1),
    ]


FIELD_TTLS = [
    ("HPEXPIREAT", "small hash", FUTURE_MS + 3, "FIELDS", 1, b"b\0"),
    ("HPEXPIREAT", "hash", FUTURE_MS + 4, "FIELDS", 3, 0, 2000, 4998),
]


class ImportChecks:
    SOURCE = DESTINATION = None  # names for newer_server(); None is the default server
    EXTRA_DATA = FIELD_TTLS

    @classmethod
    def setUpClass(cls):
        cls.source = Server(newer_server(cls.SOURCE)).start()
        cls.addClassCleanup(cls.source.kill)
        cls.cluster = Cluster(1, node_timeout=15000, program=cls.DESTINATION and newer_server(cls.DESTINATION), module=False)
        cls.addClassCleanup(cls.cluster.stop)
        cls.proxy = Proxy(cls.cluster)
        cls.addClassCleanup(cls.proxy.stop)

    def setUp(self):
        self.old, self.new = self.source.client(), self.proxy.client()
        self.addCleanup(self.old.close)
        self.addCleanup(self.new.close)
        self.old.ok("CONFIG", "SET", "min-replicas-to-write", 0)
        self.old.ok("FLUSHALL")
        self.cluster.flush()
        self.argv = [bin_path("keyway-cli"), "import", self.source.addr, "--proxy", "127.0.0.1:%d" % self.proxy.port]
        self.argv += ["--share", "100"]

    def write(self, commands):
        self.assertEqual([reply for reply in self.old.pipeline(commands) if isinstance(reply, ReplyError)], [])

    def run_import(self, status, *args):
        result = subprocess.run([*self.argv, *args], capture_output=True, text=True, timeout=90 * harness.TIME_SCALE)
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result

    def assert_same_data(self):
        keys = sorted(self.old.ok("KEYS", "*"))
        self.assertEqual(sorted(self.new.ok("KEYS", "*")), keys)
        for key in keys:
            old, new = [(c.ok("PEXPIRETIME", key), READERS[bytes(c.ok("TYPE", key))](c, key)) for c in (self.old, self.new)]
            self.assertTrue(old == new, "%r differs:\n%.1500r\n%.1500r" % (key, old, new))

    def test_every_type(self):
        self.write(every_type() + self.EXTRA_DATA)
        self.new.ok("SELECT", 3)
        self.run_import(0, "--no-follow", "--skip-verify", "--into", "3")
        self.assert_same_data()

    def test_changes_are_followed_until_the_cutover(self):
        self.write([("SET", "string", "old"), ("RPUSH", "queue", *range(20000)), *stream_commands("stream", 5)])
        follower = subprocess.Popen(self.argv, stdout=subprocess.DEVNULL)
        self.addCleanup(follower.wait)
        self.addCleanup(follower.kill)

        def rotate_and_copied():
            self.old.ok("LMOVE", "queue", "queue", "LEFT", "RIGHT")
            return self.new.ok("LLEN", "queue") > 0 and self.new.ok("GET", "string") == b"old"

        wait_until(rotate_and_copied, 60, "the copy to begin")
        self.write([("MSETEX", 1, "string", "new", "PXAT", FUTURE_MS)])
        self.write([("XACK", "stream", "all", "1-1"), ("LMOVE", "queue", "queue", "LEFT", "RIGHT")])
        wait_until(lambda: self.new.ok("GET", "string") == b"new", 60, "the change to be copied")
        self.write([("LPOP", "queue"), ("DEL", "string"), ("SADD", "string", "another type")])
        self.assertIn("is now read-only", self.run_import(0, "--switch").stdout)
        self.assert_same_data()


class RedisToValkey(ImportChecks, unittest.TestCase):
    SOURCE, DESTINATION = "redis-8.8", "valkey-9.1"

    def test_unsupported_values_are_reported_and_prevent_the_cutover(self):
        self.write([("SET", "plain", 1), ("ARSET", "array", 0, "a"), ("XADD", "producers", "IDMP", "p", "i", "*", "a", 1)])
        self.write([*stream_commands("released", 3), ("XNACK", "released", "all", "FAIL", "IDS", 1, "1-1")])
        result = self.run_import(1, "--switch", "--json")
        for pattern in ("key array: its type 'array'", "key producers: .* IDMP", "key released: .* XNACK"):
            self.assertRegex(result.stderr, pattern)
        summary = json.loads(result.stdout)
        self.assertEqual((summary["refused"], summary["complete"], summary["switched"]), (3, False, False))
        self.assertEqual(self.new.ok("KEYS", "*"), [b"plain"])

        # An import that follows changes waits for the keys to be fixed.
        follower = self.enterContext(subprocess.Popen([*self.argv, "--flush-target", "--yes"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
        self.addCleanup(follower.kill)
        self.assertTrue(any("The import lacks 3 keys" in line for line in follower.stdout))
        self.assertIn("3 keys that cannot be copied", self.run_import(1, "--switch").stdout)
        self.write([("DEL", "array", "producers"), ("XCLAIM", "released", "all", "reader", 0, "1-1")])
        self.assertTrue(any("Ready to cut over" in line for line in follower.stdout))
        self.run_import(0, "--switch")
        self.assert_same_data()


class ValkeyToRedis(ImportChecks, unittest.TestCase):
    SOURCE, DESTINATION = "valkey-9.1", "redis-8.8"

    def test_keys_that_change_during_the_copy(self):
        def write_until_read_only():
            with self.source.client() as c:
                for i in itertools.count():
                    commands = [
                        ("LMOVE", "queue", "queue", "LEFT", "RIGHT"),
                        ("ZINCRBY", "ranks", 1000.1, i % 3000),
                        ("XADD", "events", "MAXLEN", 1500, "*", "i", i),
                        ("XREADGROUP", "GROUP", "all", "reader", "STREAMS", "events", ">"),
                        # Drops trimmed entries from the pending list, which would grow too large for any cutover.
                        ("XAUTOCLAIM", "events", "all", "reader", 0, 0, "COUNT", 5, "JUSTID"),
                        ("DEL", "changes type"),
                        (("SADD", "RPUSH", "SET")[i % 3], "changes type", i),
                    ]
                    if any("NOREPLICAS" in str(reply) for reply in c.pipeline(commands)):
                        return

        self.write([("RPUSH", "queue", *range(3000)), ("ZADD", "ranks", *range(6000)), *stream_commands("events", 1500)])
        writer = harness.Worker(write_until_read_only)
        try:
            self.run_import(0, "--switch")
        finally:
            self.old.ok("CONFIG", "SET", "min-replicas-to-write", 1000)
            writer.finish()
        self.assert_same_data()

    def test_cluster_source(self):
        source = Cluster(2, node_timeout=15000, program=newer_server(self.SOURCE), module=False)
        self.addCleanup(source.stop)
        reader = Proxy(source)
        self.addCleanup(reader.stop)
        self.old = reader.client()
        self.addCleanup(self.old.close)
        self.write(every_type() + self.EXTRA_DATA)
        self.argv[2] = source.nodes[0].url
        self.run_import(0, "--cluster", "--switch")
        self.assert_same_data()


class NewerToOlderRedis(ImportChecks, unittest.TestCase):
    SOURCE = "redis-8.8"
    EXTRA_DATA = []

    def test_field_ttls_are_not_dropped(self):
        if harness.server_release() != "redis-7.0":
            self.skipTest("needs a destination without field TTLs")
        self.write([("HSET", "session", "a", 1), ("HPEXPIREAT", "session", FUTURE_MS, "FIELDS", 1, "a")])
        result = self.run_import(1, "--no-follow")
        self.assertIn("key session: it has hash field TTLs", result.stderr)
        self.assertNotIn("All keys have been copied", result.stdout)
        self.assertEqual(self.new.ok("DBSIZE"), 0)
