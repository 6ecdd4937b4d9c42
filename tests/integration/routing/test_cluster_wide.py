"""Server-wide commands: LATENCY, MEMORY, ROLE, LASTSAVE, SCRIPT, FUNCTION, ACL, CONFIG, COMMAND and keyspace commands.

Deterministic replies must match a standalone redis-server byte for byte, in RESP2 and RESP3. Other replies must have
the same structure, with values aggregated from the shards.
"""

import hashlib
import re

import pytest

import harness
from harness import ReplyError, undelayed_scan, wait_until

THRESHOLD_MS = 250  # latency threshold during deliberate stalls
QUIET_MS = 1000 * 1000  # higher than any stall that the host itself can cause
SLOW_S, SLOWER_S, SLOWEST_S = 0.3, 0.4, 0.5  # all above THRESHOLD_MS
BUSY = "while true do end"
KILLED = "ERR Script killed by user with "
BUSY_LIBRARY = "#!lua name=busy\nredis.register_function('spin', function() while true do end end)"


class ClusterWideTest(harness.ReferenceTest):
    """c[2] and c[3] are RESP2 and RESP3 clients of the proxy. j[2] and j[3] are those of the reference server."""

    DIRECTIVES = {"workers": 2}

    def setUp(self):
        self.cluster.flush()
        self.reference("FLUSHALL")
        self.c = {2: self.client(), 3: self.client()}
        self.j = {2: self.reference.client(), 3: self.reference.client()}
        for side in (self.c, self.j):
            side[3].ok("HELLO", 3)
        for client in self.j.values():
            self.addCleanup(client.close)

    def assert_same_replies(self, *commands):
        """Asserts that the replies are byte-identical in both protocols."""
        for command in commands:
            for resp in (2, 3):
                with self.subTest(command=command, resp=resp):
                    want = self.j[resp](*command)
                    got = undelayed_scan(self.c[resp], *command[1:]) if command[0] == "SCAN" else self.c[resp](*command)
                    self.assertEqual((got, self.c[resp].raw), (want, self.j[resp].raw))

    def assert_same_members(self, *commands):
        """Asserts that the replies have the same elements, in any order."""
        for command in commands:
            for resp in (2, 3):
                with self.subTest(command=command, resp=resp):
                    want, got = self.j[resp].ok(*command), self.c[resp].ok(*command)
                    self.assertEqual(self.c[resp].raw.split(b"\r\n")[0], self.j[resp].raw.split(b"\r\n")[0])
                    self.assertEqual(sorted(got, key=repr), sorted(want, key=repr))

    def assert_unsupported(self, *commands):
        """Asserts that each command is rejected with an explanation."""
        for command in commands:
            for resp in (2, 3):
                with self.subTest(command=command, resp=resp):
                    reply = self.c[resp](*command)
                    self.assertError(reply, "ERR")
                    self.assertIn("not supported through Keyway: ", reply.text)

    def every_shard(self, *command):
        return [self.cluster.primary_of(i)(*command) for i in range(self.PRIMARIES)]

    def fill(self, count, prefix="wide"):
        names = ["%s%d" % (prefix, i) for i in range(count)]
        for side in (self.c, self.j):
            side[2].ok("MSET", *[x for name in names for x in (name, "v")])
        return [name.encode() for name in names]

    def reply_types(self, resp, *command):
        """Returns the RESP type bytes of the proxy's and the reference server's replies."""
        self.j[resp].ok(*command), self.c[resp].ok(*command)
        return self.c[resp].raw[:1], self.j[resp].raw[:1]


def pairs(reply):
    """Converts a RESP2 or RESP3 map reply to a dict."""
    if reply and isinstance(reply[0], tuple):
        return dict(reply)
    return dict(zip(reply[::2], reply[1::2]))


class Latency(ClusterWideTest):
    NODE_CONFIG = {"latency-monitor-threshold": QUIET_MS}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.reference("CONFIG", "SET", "latency-monitor-threshold", QUIET_MS)

    def setUp(self):
        super().setUp()
        self.every_shard("LATENCY", "RESET")
        self.reference("LATENCY", "RESET")

    def pause(self, node, seconds):
        """Records exactly one latency event on a server."""
        node("CONFIG", "SET", "latency-monitor-threshold", THRESHOLD_MS)
        node("DEBUG", "SLEEP", seconds)
        node("CONFIG", "SET", "latency-monitor-threshold", QUIET_MS)

    def test_no_events(self):
        self.assert_same_replies(["LATENCY", "LATEST"], ["LATENCY", "HISTORY", "command"], ["LATENCY", "GRAPH", "nosuch"])
        self.assert_same_replies(["LATENCY", "RESET"], ["LATENCY", "RESET", "nosuch", "other"], ["LATENCY", "HELP"], ["LATENCY"])
        self.assert_same_replies(["LATENCY", "NOSUCH"], ["LATENCY", "HISTORY"], ["LATENCY", "LATEST", "x"], ["LATENCY", "GRAPH"])

    def test_latest_and_history(self):
        # A server keeps one sample per second. Interleave the shards' samples to test the merge order.
        for shard, seconds in ((0, SLOW_S), (1, SLOWEST_S), (0, SLOW_S), (2, SLOWER_S)):
            node = self.cluster.nodes[shard]
            second = node("TIME")[0]
            wait_until(lambda: node("TIME")[0] != second, 5, "the next second")
            self.pause(node, seconds)
        per_shard = [row for latest in self.every_shard("LATENCY", "LATEST") for row in latest if row[0] == b"command"]
        self.assertEqual(len(per_shard), 3)
        for resp in (2, 3):
            latest = [row for row in self.c[resp].ok("LATENCY", "LATEST") if row[0] == b"command"]
            self.assertEqual(len(latest), 1)
            newest = max(row[1] for row in per_shard)
            self.assertEqual(latest[0][1], newest)
            self.assertIn(latest[0][2], [row[2] for row in per_shard if row[1] == newest])
            self.assertEqual(latest[0][3], max(row[3] for row in per_shard))
            self.assertGreaterEqual(latest[0][3], SLOWEST_S * 1000)
            history = self.c[resp].ok("LATENCY", "HISTORY", "command")
            samples = [s for one in self.every_shard("LATENCY", "HISTORY", "command") for s in one]
            self.assertEqual(sorted(history), sorted(samples))
            self.assertEqual([s[0] for s in history], sorted(s[0] for s in history))
            self.assertGreaterEqual(len(history), 4)

    def test_reset_sums(self):
        for node in self.cluster.nodes[:2]:
            self.pause(node, SLOW_S)
        self.assertEqual(self.c[2]("LATENCY", "RESET", "command"), 2)
        self.assertEqual(self.c[3]("LATENCY", "RESET", "command"), 0)
        self.assertEqual(self.c[2]("LATENCY", "HISTORY", "command"), [])

    def test_reports_are_labeled_by_node(self):
        self.pause(self.reference, SLOW_S)
        self.pause(self.cluster.primary_of(0), SLOW_S)
        for resp in (2, 3):
            got, want = self.reply_types(resp, "LATENCY", "GRAPH", "command")
            self.assertEqual(got, want)
            only = self.c[resp].ok("LATENCY", "GRAPH", "command")
            self.assertIn(b"command - high", only)
            self.assertNotIn(b"# Node", only, "one shard has a graph")
        self.pause(self.cluster.primary_of(1), SLOWEST_S)
        for resp in (2, 3):
            graphs = self.c[resp].ok("LATENCY", "GRAPH", "command")
            for shard in (0, 1):
                self.assertIn(b"# Node %s\n" % self.cluster.primary_of(shard).addr.encode(), graphs)
            self.assertNotIn(self.cluster.primary_of(2).addr.encode(), graphs)
            got, want = self.reply_types(resp, "LATENCY", "DOCTOR")
            self.assertEqual(got, want)
            doctor = self.c[resp].ok("LATENCY", "DOCTOR")
            self.assertEqual(doctor.count(b"# Node "), 3)
            self.assertIn(b"command: ", doctor)

    def test_identical_doctor_reports_are_merged(self):
        for node in self.cluster.nodes + [self.reference]:
            node("CONFIG", "SET", "latency-monitor-threshold", 0)
        try:
            self.assert_same_replies(["LATENCY", "DOCTOR"])
        finally:
            for node in self.cluster.nodes + [self.reference]:
                node("CONFIG", "SET", "latency-monitor-threshold", QUIET_MS)

    def test_histogram(self):
        self.assert_same_replies(["LATENCY", "HISTOGRAM", "nosuch"])
        self.c[2].ok("CONFIG", "RESETSTAT"), self.reference("CONFIG", "RESETSTAT")
        self.assert_same_replies(["LATENCY", "HISTOGRAM", "set", "get"])
        for shard, calls in ((0, 5), (1, 7)):
            for i in range(calls):
                self.c[2].ok("SET", self.cluster.key(shard), i)
        self.c[2].ok("GET", self.cluster.key(2))
        self.reference("SET", "a", "b")
        for resp in (2, 3):
            got, want = self.reply_types(resp, "LATENCY", "HISTOGRAM", "set")
            self.assertEqual(got, want)
            reply = pairs(self.c[resp].ok("LATENCY", "HISTOGRAM", "set", "get", "nosuch"))
            self.assertEqual(set(reply), {b"set", b"get"})
            body = pairs(reply[b"set"])
            self.assertEqual(list(body), [b"calls", b"histogram_usec"])
            self.assertEqual(body[b"calls"], 12)
            buckets = list(pairs(body[b"histogram_usec"]).items())
            self.assertEqual(buckets, sorted(buckets))
            counts = [count for _, count in buckets]
            self.assertEqual(counts, sorted(counts), "cumulative")
            self.assertEqual(counts[-1], 12)
            bounds = set()
            for reply in self.every_shard("LATENCY", "HISTOGRAM", "set"):
                if reply:
                    bounds |= set(pairs(pairs(pairs(reply)[b"set"])[b"histogram_usec"]))
            self.assertEqual({bound for bound, _ in buckets}, bounds)


class Memory(ClusterWideTest):
    def test_usage(self):
        # A cluster node uses more memory per key than a standalone server, because it indexes keys by slot.
        key = self.cluster.key(1)
        self.c[2].ok("SET", key, "v" * 100)
        for command in (["MEMORY", "USAGE", key], ["MEMORY", "USAGE", key, "SAMPLES", "0"]):
            for resp in (2, 3):
                self.assertEqual(self.c[resp](*command), self.cluster.primary_of(1)(*command))
        self.assert_same_replies(["MEMORY", "USAGE", "nosuch"])
        self.assert_same_replies(["MEMORY", "USAGE", "k", "SAMPLES"], ["MEMORY", "USAGE", "k", "SAMPLES", "x"], ["MEMORY", "USAGE"])
        self.assert_same_replies(["MEMORY", "USAGE", "k", "SAMPLES", "-1"], ["MEMORY", "HELP"], ["MEMORY", "NOSUCH"], ["MEMORY"])

    def test_purge_and_doctor(self):
        self.assert_same_replies(["MEMORY", "PURGE"], ["MEMORY", "DOCTOR"], ["MEMORY", "DOCTOR", "x"], ["MEMORY", "PURGE", "x"])

    def test_malloc_stats(self):
        for resp in (2, 3):
            got, want = self.reply_types(resp, "MEMORY", "MALLOC-STATS")
            self.assertEqual(got, want)
            text = self.c[resp].ok("MEMORY", "MALLOC-STATS")
            self.assertEqual(re.findall(rb"^# Node (\S+)$", text, re.M), self.names_in_order(text))
            self.assertEqual(text.count(b"Begin jemalloc statistics"), 3)
        self.assert_same_replies(["MEMORY", "MALLOC-STATS", "x"])

    def names_in_order(self, text):
        names = re.findall(rb"^# Node (\S+)$", text, re.M)
        self.assertEqual(sorted(names), sorted(n.addr.encode() for n in self.cluster.nodes))
        return names

    def test_stats(self):
        self.fill(100)
        for resp in (2, 3):
            want, got = pairs(self.j[resp].ok("MEMORY", "STATS")), pairs(self.c[resp].ok("MEMORY", "STATS"))
            self.assertEqual(list(got), list(want))
            for name in want:
                self.assertEqual(type(got[name]), type(want[name]), name)
            self.assertEqual(self.c[resp].raw[:4], self.j[resp].raw[:4])
            self.assertEqual(got[b"keys.count"], 100)
            startup = sum(pairs(r)[b"startup.allocated"] for r in self.every_shard("MEMORY", "STATS"))
            self.assertEqual(got[b"startup.allocated"], startup)
            self.assertEqual(got[b"keys.bytes-per-key"], (got[b"total.allocated"] - startup) // 100)
            ratio = got[b"allocator.active"] / got[b"allocator.allocated"]
            self.assertAlmostEqual(float(got[b"allocator-fragmentation.ratio"]), ratio, places=4)
            self.assertGreater(float(got[b"peak.percentage"]), 0)
            self.assertLessEqual(float(got[b"peak.percentage"]), 100.01)
            self.assertGreater(float(got[b"fragmentation"]), 1)
            inner = pairs(got[b"db.0"])
            self.assertEqual(list(inner), list(pairs(want[b"db.0"])))
            wait_until(lambda: self.table_overhead(self.c[resp].ok("MEMORY", "STATS")) ==
                       sum(map(self.table_overhead, self.every_shard("MEMORY", "STATS"))),
                       10, "the sum to match after rehashing")

    def table_overhead(self, stats):
        return pairs(pairs(stats)[b"db.0"])[b"overhead.hashtable.main"]

    def test_stats_when_some_shards_are_empty(self):
        for shard in range(3):
            self.cluster.flush()
            self.c[2].ok("SET", self.cluster.key(shard), "v")
            for resp in (2, 3):
                stats = pairs(self.c[resp].ok("MEMORY", "STATS"))
                self.assertIn(b"db.0", stats)
                self.assertEqual(stats[b"keys.count"], 1)


class Server(ClusterWideTest):
    def test_lastsave(self):
        times = self.every_shard("LASTSAVE")
        for resp in (2, 3):
            self.assertEqual(self.c[resp]("LASTSAVE"), min(times))
        node = self.cluster.primary_of(times.index(min(times)))
        wait_until(lambda: int(node("TIME")[0]) > max(times), 10, "the clock to advance")
        self.assertEqual(node("SAVE"), b"OK")
        after = self.every_shard("LASTSAVE")
        self.assertNotEqual(after, times)
        self.assertEqual(self.c[2]("LASTSAVE"), min(after))
        self.assert_same_replies(["LASTSAVE", "x"])

    def test_role_and_time(self):
        self.assert_same_replies(["ROLE"], ["ROLE", "x"], ["TIME", "x"])
        for resp in (2, 3):
            before, now, after = self.j[resp].ok("TIME"), self.c[resp].ok("TIME"), self.j[resp].ok("TIME")
            self.assertEqual(self.c[resp].raw[:4], self.j[resp].raw[:4])
            self.assertIn(int(now[0]), range(int(before[0]), int(after[0]) + 1))

    def test_lolwut_and_modules(self):
        self.assert_same_replies(["LOLWUT"], ["LOLWUT", "VERSION", "5", "1", "1", "1"], ["MODULE", "LIST"], ["MODULE", "HELP"], ["MODULE"])

    def test_unsupported_commands(self):
        self.assert_unsupported(
            ["DEBUG", "SLEEP", "0"],
            ["DEBUG", "OBJECT", "k"],
            ["SHUTDOWN"],
            ["SHUTDOWN", "NOSAVE"],
            ["REPLICAOF", "127.0.0.1", "1"],
            ["SLAVEOF", "127.0.0.1", "1"],
            ["MIGRATE", "h", "1", "k", "0", "1"],
            ["SYNC"],
            ["PSYNC", "?", "-1"],
            ["REPLCONF", "ACK", "0"],
            ["FAILOVER"],
            ["SWAPDB", "0", "1"],
            ["MODULE", "LOAD", "/nosuch.so"],
            ["MODULE", "UNLOAD", "x"],
        )
        self.assertTrue(self.proxy.alive())

    def test_slowlog(self):
        # Disable the slow log. Otherwise a scheduling delay could add an entry on one side only.
        for side in (self.c, self.j):
            side[2].ok("CONFIG", "SET", "slowlog-log-slower-than", -1)
            self.addCleanup(side[2], "CONFIG", "SET", "slowlog-log-slower-than", 10000)
            side[2].ok("SLOWLOG", "RESET")
        self.assert_same_replies(["SLOWLOG", "GET"], ["SLOWLOG", "LEN"], ["SLOWLOG", "RESET"], ["SLOWLOG", "GET", "0"], ["SLOWLOG", "GET", "-1"])
        self.assert_same_replies(["SLOWLOG", "GET", "x"], ["SLOWLOG", "GET", "-2"], ["SLOWLOG", "GET", " 1"], ["SLOWLOG", "GET", ""])
        self.assert_same_replies(["SLOWLOG", "GET", "99999999999999999999"], ["SLOWLOG", "GET", "1", "2"], ["SLOWLOG", "LEN", "x"])
        self.assert_same_replies(["SLOWLOG", "RESET", "x"], ["SLOWLOG", "NOSUCH"], ["SLOWLOG"])
        proxy = self.start_proxy({"slowlog-log-slower-than": 0, "workers": 3})
        clients = [proxy.client() for _ in range(6)]
        for i, client in enumerate(clients):
            self.addCleanup(client.close)
            client.ok("SET", "slow%d" % i, "v")
        with proxy.client() as c:
            c.ok("HELLO", 3)
            entries = c.ok("SLOWLOG", "GET", -1)
            self.assertEqual({e[3][1] for e in entries if e[3][0] == b"SET"}, {b"slow%d" % i for i in range(6)})
            for entry in entries:
                self.assertEqual([type(x) for x in entry[:6]], [int, int, int, list, bytes, bytes])


@pytest.mark.core
class Keyspace(ClusterWideTest):
    def scan_all(self, client, *args):
        found, cursor, rounds = [], b"0", 0
        while True:
            cursor, some = client.ok("SCAN", cursor, *args)
            found += some
            rounds += 1
            self.assertLess(rounds, 2000)
            if cursor == b"0":
                return found, rounds

    def test_counts_and_keys(self):
        keys = self.fill(300)
        self.assert_same_replies(["DBSIZE"], ["DBSIZE", "x"], ["KEYS"], ["KEYS", "nosuch*"], ["KEYS", "wide7"])
        self.assert_same_members(["KEYS", "*"], ["KEYS", "wide1?"], ["KEYS", "*[02]"])
        self.assertEqual(sum(self.every_shard("DBSIZE")), len(keys))

    def test_scan_is_complete(self):
        keys = self.fill(300)
        lists = ["{%s}list" % self.cluster.tag(i) for i in range(3)]
        for name in lists:
            self.c[2].ok("RPUSH", name, "a")
        for resp in (2, 3):
            everything = set(keys) | {name.encode() for name in lists}
            found, rounds = self.scan_all(self.c[resp], "COUNT", 7)
            self.assertEqual(set(found), everything)
            self.assertGreater(rounds, 10)
            self.assertEqual(set(self.scan_all(self.c[resp])[0]), everything)
            self.assertEqual(set(self.scan_all(self.c[resp], "MATCH", "wide2*")[0]), {k for k in keys if k.startswith(b"wide2")})
            found, _ = self.scan_all(self.c[resp], "TYPE", "list", "COUNT", 1000)
            self.assertEqual(sorted(found), sorted(name.encode() for name in lists))
            unknown_type = self.reference.client()("SCAN", 0, "TYPE", "nosuch")
            if isinstance(unknown_type, harness.ReplyError):  # Valkey 9
                self.assertEqual(self.c[resp]("SCAN", 0, "TYPE", "nosuch"), unknown_type)
            else:
                self.assertEqual(self.scan_all(self.c[resp], "TYPE", "nosuch")[0], [])
            self.assertEqual(set(self.scan_all(self.c[resp], "TYPE", "string", "MATCH", "wide29?", "COUNT", 50)[0]),
                             {b"wide29%d" % i for i in range(10)})

    def test_small_keyspace_fits_one_page(self):
        """As in Redis, a small keyspace fits in one page, however it is sharded. Larger pages still respect COUNT."""
        keys = [self.cluster.key(i, "small") for i in range(3)]
        for present in ([], keys[2:], keys):
            self.c[2].ok("FLUSHALL")
            for key in present:
                self.c[2].ok("SET", key, "v")
            for args in ([], ["COUNT", 10], ["MATCH", "*small"], ["TYPE", "string", "COUNT", 5, "MATCH", "*"]):
                cursor, found = undelayed_scan(self.c[3], 0, *args)
                self.assertEqual((cursor, sorted(found)), (b"0", sorted(k.encode() for k in present)))
        self.fill(300)
        found, _ = self.scan_all(self.c[2], "COUNT", 10)
        self.assertEqual(len(found), len(set(found)))
        cursor = None
        while cursor != b"0":
            cursor, some = self.c[2].ok("SCAN", cursor or 0, "COUNT", 10)
            self.assertLess(len(some), 20)

    def test_scan_returns_partial_page_if_next_shard_is_frozen(self):
        keys = [self.cluster.key(i, "still") for i in range(3)]
        self.c[2].ok("MSET", *[password for key in keys for password in (key, "v")])
        node = self.cluster.primary_of(1)
        node.freeze()
        try:
            cursor, found = self.c[2].ok("SCAN", 0)
            self.assertEqual(found, [keys[0].encode()])
            self.assertNotEqual(cursor, b"0")
        finally:
            node.thaw()
        cursor, found = undelayed_scan(self.c[2], cursor)
        self.assertEqual((cursor, found), (b"0", [key.encode() for key in keys[1:]]))

    def test_scan_survives_deletions(self):
        keys = self.fill(300)
        cursor, found = self.c[2].ok("SCAN", 0, "COUNT", 20)
        gone = [k for k in keys if k not in found][:100]
        self.c[2].ok("DEL", *gone)
        while cursor != b"0":
            cursor, some = self.c[2].ok("SCAN", cursor, "COUNT", 20)
            found += some
        self.assertEqual(set(keys) - set(gone) - set(found), set())

    def test_unusual_scan_cursors(self):
        self.assert_same_replies(["SCAN", " 5"], ["SCAN", "-1"])
        self.assert_same_replies(["SCAN", ""])

    def test_scan_errors(self):
        self.assert_same_replies(["SCAN", "x"], ["SCAN", "5x"], ["SCAN", "99999999999999999999999"], ["SCAN"])
        self.assert_same_replies(["SCAN", "0", "COUNT", "0"], ["SCAN", "0", "COUNT", "x"], ["SCAN", "0", "COUNT"], ["SCAN", "0", "NOSUCH", "1"])
        self.assert_same_replies(["SCAN", "0", "MATCH"], ["SCAN", "0", "TYPE"], ["SCAN", "+5"], ["SCAN", "18446744073709551615"])
        self.assert_same_replies(["SCAN", "1000", "COUNT", "0"], ["SCAN", "1023", "NOSUCH", "x"], ["SCAN", "1000"])

    def test_randomkey_is_fair(self):
        self.assert_same_replies(["RANDOMKEY"], ["RANDOMKEY", "x"])
        for shard, count in ((0, 90), (1, 10)):
            self.c[2].ok("MSET", *[x for i in range(count) for x in (self.cluster.key(shard, "r%d" % i), "v")])
        drawn = [key for _ in range(20) for key in self.c[3].pipeline([["RANDOMKEY"]] * 25)]  # a pipeline has one timeout
        small = sum(key.startswith(b"{%s}" % self.cluster.tag(1).encode()) for key in drawn)
        self.assertTrue(all(key.startswith(b"{") for key in drawn))
        self.assertGreater(small, 15)  # expect 50, within 5 standard deviations
        self.assertLess(small, 85)

    def test_randomkey_skips_expired_keys(self):
        node = self.cluster.primary_of(0)

        def milliseconds():
            seconds, micros = node("TIME")
            return int(seconds) * 1000 + int(micros) // 1000

        node("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        try:
            self.c[2].ok("SET", self.cluster.key(1, "here"), "v")
            for _ in range(20):
                # Do not poll the key, because an access would expire it.
                self.c[2].ok("SET", self.cluster.key(0, "gone"), "v", "PX", 1)
                over = milliseconds() + 3
                wait_until(lambda: milliseconds() > over, 5, "the key to expire")
                self.assertEqual(self.c[3]("RANDOMKEY"), self.cluster.key(1, "here").encode())
        finally:
            node("DEBUG", "SET-ACTIVE-EXPIRE", 1)

    def test_flush(self):
        for command in (["FLUSHALL"], ["FLUSHDB"], ["FLUSHALL", "ASYNC"], ["FLUSHDB", "SYNC"], ["flushdb", "async"]):
            self.fill(30)
            self.assert_same_replies(command, ["DBSIZE"])
        self.fill(3)
        self.assert_same_replies(["FLUSHALL", "NOW"], ["FLUSHDB", "SYNC", "ASYNC"], ["FLUSHALL", "SYNC", "x"], ["DBSIZE"])

    def test_object(self):
        for side in (self.c, self.j):
            side[2].ok("SET", "n", "text")
            side[2].ok("RPUSH", "l", "a", "b")
        self.assert_same_replies(["OBJECT", "ENCODING", "n"], ["OBJECT", "ENCODING", "l"], ["OBJECT", "REFCOUNT", "l"], ["OBJECT", "HELP"])
        self.assert_same_replies(["OBJECT", "FREQ", "n"], ["OBJECT", "IDLETIME", "nosuch"], ["OBJECT", "FREQ", "nosuch"])
        for resp in (2, 3):
            # The servers were written at different times and count in seconds, so the values may differ.
            self.assertEqual(self.reply_types(resp, "OBJECT", "IDLETIME", "n"), (b":", b":"))
            self.assertIn(self.c[resp]("OBJECT", "IDLETIME", "n"), range(60))
        self.assert_same_replies(["OBJECT", "ENCODING"], ["OBJECT", "ENCODING", "a", "b"], ["OBJECT", "NOSUCH", "k"], ["OBJECT"])

    def test_copy_dump_restore(self):
        for side in (self.c, self.j):
            side[2].ok("SET", "{t}a", "v")
        self.assert_same_replies(["COPY", "{t}a", "{t}b"], ["COPY", "{t}a", "{t}b"], ["COPY", "{t}a", "{t}b", "REPLACE"], ["GET", "{t}b"])
        self.assert_same_replies(["COPY", "{t}a", "{t}c", "DB", "0"], ["COPY", "{t}a", "{t}a"], ["COPY", "{t}a", "{t}b", "DB", "x"])
        self.assert_same_replies(["COPY", "nosuch{t}", "{t}b"], ["COPY", "{t}a"], ["COPY", "{t}a", "{t}b", "NOSUCH"], ["DUMP", "{t}a"], ["DUMP", "nosuch"])
        payload = self.c[2].ok("DUMP", "{t}a")
        self.assert_same_replies(["RESTORE", "r", "0", payload], ["RESTORE", "r", "0", payload], ["RESTORE", "r", "0", payload, "REPLACE"])
        self.assert_same_replies(["RESTORE", "s", "0", "x" * 20], ["RESTORE", "s", "-1", payload], ["GET", "r"], ["RESTORE", "s", "0", payload, "NOSUCH"])
        self.assertError(self.c[2]("COPY", self.cluster.key(0), self.cluster.key(1)), "CROSSSLOT")

    def test_hyperloglogs(self):
        for side in (self.c, self.j):
            side[2].ok("PFADD", "{h}a", "1", "2", "3")
            side[2].ok("PFADD", "{h}b", "3", "4")
        self.assert_same_replies(["PFCOUNT", "{h}a", "{h}b"], ["PFMERGE", "{h}c", "{h}a", "{h}b"], ["PFCOUNT", "{h}c"], ["PFMERGE", "{h}d"])
        self.assert_same_replies(["PFCOUNT", "{h}a", "{i}b"])

    def test_sort(self):
        for side in (self.c, self.j):
            side[2].ok("RPUSH", "{s}l", "3", "1", "2")
            side[2].ok("RPUSH", "{s}w", "b", "a")
        self.assert_same_replies(["SORT", "{s}l"], ["SORT", "{s}l", "DESC", "LIMIT", "0", "2"], ["SORT", "{s}w", "ALPHA"], ["SORT", "{s}w"])
        self.assert_same_replies(["SORT", "{s}l", "STORE", "{s}to"], ["LRANGE", "{s}to", "0", "-1"], ["SORT", "{s}l", "BY", "nosort"])
        self.assert_same_replies(["SORT_RO", "{s}l"], ["SORT", "{s}l", "NOSUCH"], ["SORT", "nosuch"])
        self.assertError(self.c[2]("SORT", self.cluster.key(0), "STORE", self.cluster.key(1)), "CROSSSLOT")



class FailedShard(harness.ProxyTest):
    NODE_TIMEOUT = 1000

    def test_cluster_wide_commands_fail(self):
        """If a shard is unreachable, the command fails instead of returning a partial result."""
        with self.proxy.client() as c:
            c.ok("MSET", *[x for i in range(30) for x in ("k%d" % i, "v")])
            self.cluster.primary_of(1).kill()
            c.ok("CONFIG", "SET", "request-timeout", 1000)
            for command in (["FLUSHALL"], ["FLUSHDB", "ASYNC"], ["DBSIZE"], ["KEYS", "*"], ["LASTSAVE"], ["MEMORY", "STATS"],
                            ["LATENCY", "LATEST"], ["FUNCTION", "STATS"], ["RANDOMKEY"]):
                with self.subTest(command=command):
                    self.assertError(c(*command), ("CLUSTERDOWN", "INDOUBT"))
            self.assertError(c("SCRIPT", "KILL"), ("CLUSTERDOWN", "INDOUBT"))
            self.assertEqual((c("ROLE")[0], c("SCRIPT", "EXISTS", "x")), (b"master", [0]))  # these need only one shard
            # The remaining checks need replies from the live shards, so allow more time.
            c.ok("CONFIG", "SET", "request-timeout", 20000)
            reply = c("CONFIG", "SET", "maxmemory-samples", "7")
            self.assertError(reply, "ERR")
            self.assertIn(self.cluster.nodes[1].addr, reply.text)
            # CONFIG GET can use any reachable node.
            self.assertEqual(c("CONFIG", "GET", "maxmemory-policy"), [b"maxmemory-policy", b"noeviction"])


class Scripts(ClusterWideTest):
    NODE_TIMEOUT = 30000  # a node does not gossip while it runs a script
    NODE_CONFIG = {"busy-reply-threshold": 50}
    DIRECTIVES = {"workers": 2, "request-timeout": 60000}  # longer than any script here runs

    def tearDown(self):
        for node in self.cluster.nodes:
            with node.client() as c:
                c("SCRIPT", "KILL"), c("FUNCTION", "KILL")
        wait_until(lambda: all(isinstance(n("DBSIZE"), int) for n in self.cluster.nodes), 10, "no script to run")
        for node in self.cluster.nodes + [self.reference]:
            node("FUNCTION", "FLUSH")

    def test_exists_load_flush(self):
        self.assert_same_replies(["SCRIPT", "LOAD", "return 1"], ["SCRIPT", "EXISTS", hashlib.sha1(b"return 1").hexdigest(), "nosuch"])
        self.assert_same_replies(["EVAL", "return 2", "1", "k"], ["SCRIPT", "EXISTS", hashlib.sha1(b"return 2").hexdigest()])
        self.assert_same_replies(["SCRIPT", "EXISTS"], ["SCRIPT", "LOAD", "not lua"], ["SCRIPT", "FLUSH", "NOW"], ["SCRIPT", "FLUSH", "SYNC", "x"])
        for how in ([], ["ASYNC"], ["SYNC"]):
            self.assert_same_replies(["SCRIPT", "LOAD", "return 1"], ["SCRIPT", "FLUSH"] + how)
            self.assert_same_replies(["SCRIPT", "EXISTS", hashlib.sha1(b"return 1").hexdigest()])
        self.assert_same_replies(["SCRIPT", "HELP"], ["SCRIPT"], ["SCRIPT", "NOSUCH"], ["SCRIPT", "LOAD"])

    def test_exists_requires_the_text(self):
        self.c[2].ok("SCRIPT", "FLUSH")
        self.every_shard("SCRIPT", "LOAD", "return 'one'")
        sha = self.cluster.nodes[0]("SCRIPT", "LOAD", "return 'one'")
        self.assertEqual(self.c[2]("SCRIPT", "EXISTS", sha), [0])
        self.c[2].ok("SCRIPT", "LOAD", "return 'one'")
        self.assertEqual(self.c[3]("SCRIPT", "EXISTS", sha, "nosuch"), [1, 0])

    def test_debug(self):
        self.assert_same_replies(["SCRIPT", "DEBUG", "NO"], ["SCRIPT", "DEBUG", "x"], ["SCRIPT", "DEBUG"])
        self.assertError(self.c[2]("SCRIPT", "DEBUG", "YES"), "ERR")
        self.assertError(self.c[3]("SCRIPT", "DEBUG", "sync"), "ERR")

    def test_kill_without_running_script(self):
        self.assert_same_replies(["SCRIPT", "KILL"], ["FUNCTION", "KILL"], ["SCRIPT", "KILL", "x"], ["FUNCTION", "KILL", "x"])

    def start_script(self, shard, *command):
        """Starts a long-running command on the shard through the proxy, and returns its client."""
        runner = self.client()
        runner.cmd(*command)

        self.wait_busy(self.cluster.nodes[shard])
        return runner

    def wait_busy(self, node):
        with node.client() as c:
            wait_until(lambda: getattr(c("DBSIZE"), "code", "") == "BUSY", 10, "the script to run")

    def test_kill(self):
        for resp in (2, 3):
            runner = self.start_script(1, "EVAL", BUSY, 1, self.cluster.key(1))
            self.assertEqual(self.c[resp]("SCRIPT", "KILL"), b"OK")
            self.assertError(runner.read(), KILLED)
            self.assertError(self.c[resp]("SCRIPT", "KILL"), "NOTBUSY")

    def test_unkillable_wins(self):
        wrote = self.cluster.key(0)
        write_then_spin = harness.LUA_BUSY + "redis.call('SET', KEYS[1], 'x') busy(tonumber(ARGV[1])) return 'done'"
        first = self.start_script(0, "EVAL", write_then_spin, 1, wrote, 0.5 + 4 * harness.TIME_SCALE)
        second = self.start_script(2, "EVAL", BUSY, 1, self.cluster.key(2))
        self.assertError(self.c[2]("SCRIPT", "KILL"), "UNKILLABLE Sorry the script already executed write commands")
        self.assertError(second.read(), KILLED)
        self.assertEqual(first.read(), b"done")

    def test_function_kill_and_stats(self):
        self.assert_same_replies(["FUNCTION", "LOAD", BUSY_LIBRARY])
        self.assert_same_members(["FUNCTION", "STATS"])
        runner = self.start_script(2, "FCALL", "spin", 1, self.cluster.key(2))
        for resp in (2, 3):
            stats = pairs(self.c[resp].ok("FUNCTION", "STATS"))
            running = pairs(stats[b"running_script"])
            self.assertEqual(running[b"name"], b"spin")
            self.assertEqual(running[b"command"][0], b"FCALL")
            self.assertEqual(self.c[resp].raw[:1], b"*" if resp == 2 else b"%")
        self.assertError(self.c[2]("SCRIPT", "KILL"), "BUSY")
        self.assertEqual(self.c[2]("FUNCTION", "KILL"), b"OK")
        self.assertError(runner.read(), KILLED)
        self.assert_same_replies(["FUNCTION", "FLUSH"])

    def test_pipeline_order(self):
        """Each command sees the effects of earlier commands in the pipeline, but not of later ones."""
        busy = ["EVAL", harness.LUA_BUSY + "busy(0.05) return 1", 1, "k"]
        slow = ["EVAL", harness.LUA_BUSY + "busy(%s) return 1" % SLOWEST_S, 1, "k"]
        for side in (self.c, self.j):  # on a busy host, any command can exceed the default of 10 ms
            side[2].ok("CONFIG", "SET", "slowlog-log-slower-than", THRESHOLD_MS * 1000)
            self.addCleanup(side[2], "CONFIG", "SET", "slowlog-log-slower-than", 10000)
        for changes, query, after in [
            ([["FUNCTION", "LOAD", "REPLACE", BUSY_LIBRARY]], ["FUNCTION", "STATS"], ["FUNCTION", "FLUSH"]),
            ([["SET", "k", "v"]], ["SCAN", 0, "COUNT", 100], ["FLUSHALL"]),
            ([["SET", "k", "v"]], ["INFO", "keyspace"], ["FLUSHALL"]),
            ([["CONFIG", "RESETSTAT"], ["EVAL", "return redis.error_reply('HUH x')", 1, "k"]], ["INFO", "errorstats"], ["CONFIG", "RESETSTAT"]),
            ([slow, ["SLOWLOG", "RESET"], slow], ["SLOWLOG", "LEN"], ["SLOWLOG", "RESET"]),
            ([["CONFIG", "SET", "latency-monitor-threshold", THRESHOLD_MS], slow], ["LATENCY", "RESET", "command"], ["CONFIG", "SET", "latency-monitor-threshold", 0]),
        ]:  # fmt: skip
            commands = [busy, *changes, query, after, query]
            with self.subTest(commands=commands):
                self.assertEqual(self.c[2].pipeline(commands), self.j[2].pipeline(commands))
        # SCRIPT KILL must not kill a script that comes later in the same pipeline.
        self.assertEqual(str(self.c[2].pipeline([["SCRIPT", "KILL"], slow])), str(self.j[2].pipeline([["SCRIPT", "KILL"], slow])))

    def test_busy_error_from_direct_script(self):
        """If a script was started directly on the node, clients get the node's BUSY error."""
        node = self.cluster.primary_of(0)
        direct = node.client()
        self.addCleanup(direct.close)
        try:
            direct.cmd("EVAL", BUSY, 0)
            self.wait_busy(node)
            key = self.cluster.key(0)
            for resp in (2, 3):
                for command in (["GET", key], ["SET", key, "v"], ["DBSIZE"], ["FLUSHALL"], ["KEYS", "*"], ["RANDOMKEY"], ["SCAN", "0"]):
                    self.assertError(self.c[resp](*command), "BUSY Redis is busy running a script")
            reply = self.c[2]("CONFIG", "SET", "maxmemory-samples", "6", "slowlog-max-len", "99")
            self.assertError(reply, "ERR CONFIG SET failed on node %s (BUSY " % node.addr)
            self.assertIn("2 of 3 nodes have the new values. Keyway's own settings were not changed", reply.text)
            self.assertEqual(self.c[2]("CONFIG", "GET", "slowlog-max-len")[1], b"128")
            self.assertIn(node.addr, self.c[2]("CONFIG", "RESETSTAT").text)
        finally:
            self.assertEqual(self.c[2]("SCRIPT", "KILL"), b"OK")
            self.assertError(direct.read(), KILLED)

    def test_busy_error_on_shared_connection(self):
        """With one worker, other clients share the script's backend connection. They get BUSY after five seconds."""
        proxy = self.start_proxy({"workers": 1, "request-timeout": 60000})
        with proxy.client() as runner, proxy.client() as other:
            runner.cmd("EVAL", BUSY, 1, self.cluster.key(1))
            self.wait_busy(self.cluster.nodes[1])
            start = int(self.cluster.nodes[0]("TIME")[0])
            wait_until(lambda: int(self.cluster.nodes[0]("TIME")[0]) > start + 2, 10, "two seconds to pass")
            # If the host stalled, this round trip lets the proxy run its timers first.
            self.assertEqual(other("PING"), b"PONG")
            try:
                for command in (["GET", self.cluster.key(1)], ["DBSIZE"]):
                    self.assertError(other(*command), "BUSY Redis is busy running a script")
            finally:
                self.assertEqual(other("SCRIPT", "KILL"), b"OK")
                self.assertError(runner.read(), KILLED)

    def test_functions(self):
        code = "#!lua name=lib\nredis.register_function('f', function(k, a) return a[1] end)"
        self.assert_same_replies(["FUNCTION", "LOAD", code], ["FUNCTION", "LOAD", code], ["FUNCTION", "LOAD", "REPLACE", code], ["FUNCTION", "LOAD", "x"])
        self.assert_same_replies(["FCALL", "f", "1", "k", "hello"], ["FUNCTION", "LIST"], ["FUNCTION", "LIST", "LIBRARYNAME", "l*", "WITHCODE"])
        self.assert_same_replies(["FUNCTION", "LIST", "NOSUCH"], ["FUNCTION", "DUMP"], ["FUNCTION", "HELP"], ["FUNCTION", "NOSUCH"], ["FUNCTION"])
        self.assert_same_members(["FUNCTION", "STATS"])
        payload = self.c[2].ok("FUNCTION", "DUMP")
        self.assert_same_replies(["FUNCTION", "DELETE", "lib"], ["FUNCTION", "DELETE", "lib"], ["FUNCTION", "LIST"])
        self.assert_same_replies(["FUNCTION", "RESTORE", payload], ["FUNCTION", "RESTORE", payload], ["FUNCTION", "RESTORE", payload, "REPLACE"])
        self.assert_same_replies(["FUNCTION", "RESTORE", "x" * 20], ["FUNCTION", "RESTORE", payload, "NOSUCH"], ["FUNCTION", "FLUSH", "NOW"])
        for shard in range(3):
            self.assertEqual(self.c[2]("FCALL", "f", 1, self.cluster.key(shard), "x"), b"x")
        self.assert_same_replies(["FUNCTION", "FLUSH", "SYNC"], ["FUNCTION", "LIST"], ["FUNCTION", "FLUSH", "ASYNC"])


class Acl(ClusterWideTest):
    def test_whoami_and_users(self):
        self.assert_same_replies(["ACL", "WHOAMI"], ["ACL", "LIST"], ["ACL", "USERS"], ["ACL", "GETUSER", "default"], ["ACL", "GETUSER", "nobody"])
        self.assert_same_replies(["ACL", "WHOAMI", "x"], ["ACL", "GETUSER"], ["ACL"], ["ACL", "NOSUCH"], ["ACL", "HELP"])

    def test_with_password(self):
        self.j[2].ok("CONFIG", "SET", "requirepass", "secret of 64 bytes or more, so that the digest needs two blocks.")
        self.c[2].ok("CONFIG", "SET", "requirepass", "secret of 64 bytes or more, so that the digest needs two blocks.")
        try:
            self.assert_same_replies(["ACL", "LIST"], ["ACL", "GETUSER", "default"])
            for password in ("a" * 55, "a" * 56, "a" * 63, "a" * 64, "short"):
                self.j[2].ok("CONFIG", "SET", "requirepass", password), self.c[2].ok("CONFIG", "SET", "requirepass", password)
                self.assert_same_replies(["ACL", "LIST"])
        finally:
            self.c[2].ok("CONFIG", "SET", "requirepass", ""), self.j[2].ok("CONFIG", "SET", "requirepass", "")
        self.assert_same_replies(["ACL", "LIST"])

    def test_new_password_is_active_on_all_workers_after_reply(self):
        self.addCleanup(self.c[2].ok, "CONFIG", "SET", "requirepass", "")
        for n in range(100):
            self.c[3].send(harness.encode("ACL", "CAT", "slow") * 20)  # keeps its worker busy, so that it reads AUTH before its mailbox
            self.c[2].ok("CONFIG", "SET", "requirepass", "word%d" % n)
            self.c[3].cmd("AUTH", "word%d" % n)
            self.c[3].read_n(20)
            self.assertEqual(self.c[3].read(), b"OK")

    def test_categories(self):
        self.assert_same_replies(["ACL", "CAT"], ["ACL", "CAT", "nosuch"], ["ACL", "CAT", "geo", "x"], ["ACL", "CAT", ""])
        for category in self.reference("ACL", "CAT"):
            self.assert_same_members(["ACL", "CAT", category])
        self.assert_same_members(["ACL", "CAT", "GEO"])

    def test_genpass(self):
        for resp in (2, 3):
            self.assertRegex(self.c[resp].ok("ACL", "GENPASS"), rb"^[0-9a-f]{64}$")
            self.assertRegex(self.c[resp].ok("ACL", "GENPASS", 5), rb"^[0-9a-f]{2}$")
            self.assertRegex(self.c[resp].ok("ACL", "GENPASS", 4096), rb"^[0-9a-f]{1024}$")
            self.assertNotEqual(self.c[resp].ok("ACL", "GENPASS"), self.c[resp].ok("ACL", "GENPASS"))
        self.assert_same_replies(["ACL", "GENPASS", "0"], ["ACL", "GENPASS", "4097"], ["ACL", "GENPASS", "x"], ["ACL", "GENPASS", "1", "2"])

    def test_log_and_dryrun(self):
        self.assert_same_replies(["ACL", "LOG"], ["ACL", "LOG", "5"], ["ACL", "LOG", "x"], ["ACL", "LOG", "RESET"], ["ACL", "LOG", "1", "2"])
        self.assert_same_replies(["ACL", "DRYRUN", "default", "get", "k"], ["ACL", "DRYRUN", "default", "get"], ["ACL", "DRYRUN", "nobody", "get", "k"])
        self.assert_same_replies(["ACL", "DRYRUN", "default", "nosuch"], ["ACL", "DRYRUN", "default", "config"], ["ACL", "DRYRUN", "default"])
        self.assert_same_replies(["ACL", "DRYRUN", "default", "config", "nosuch"], ["ACL", "DRYRUN", "default", "config", "get", "x"])


class Command(ClusterWideTest):
    """End-to-end checks of COMMAND. test_command_table.py compares the table element by element."""

    def normalize(self, value):
        """Normalizes a reply so that the order of maps and sets does not matter."""
        if isinstance(value, list):
            return tuple(sorted((self.normalize(v) for v in value), key=repr))
        return tuple(self.normalize(v) for v in value) if isinstance(value, tuple) else value

    def test_everything(self):
        # Redis returns commands in hash table order.
        for resp in (2, 3):
            for command in (["COMMAND"], ["COMMAND", "LIST"], ["COMMAND", "INFO"]):
                got, want = self.c[resp].ok(*command), self.j[resp].ok(*command)
                self.assertEqual(self.normalize(got), self.normalize(want), command)
                self.assertEqual(self.c[resp].raw[:5], self.j[resp].raw[:5])
        self.assert_same_replies(["COMMAND", "COUNT"], ["COMMAND", "COUNT", "x"], ["COMMAND", "HELP"], ["COMMAND", "NOSUCH"])

    def test_info_and_docs(self):
        for names in (["get"], ["set", "nosuch", "XREAD"], ["config|get"], ["zadd", "eval", "sort", "object"]):
            for resp in (2, 3):
                for sub in ("INFO", "DOCS"):
                    command = ["COMMAND", sub] + names
                    got, want = self.c[resp].ok(*command), self.j[resp].ok(*command)
                    self.assertEqual(self.normalize(got), self.normalize(want), command)
                    self.assertEqual(sorted(self.c[resp].raw), sorted(self.j[resp].raw), command)

    def test_keys(self):
        for what in ("GETKEYS", "GETKEYSANDFLAGS"):
            self.assert_same_replies(
                ["COMMAND", what, "SET", "a", "b"],
                ["COMMAND", what, "MSET", "a", "1", "b", "2"],
                ["COMMAND", what, "EVAL", "return 1", "2", "a", "b"],
                ["COMMAND", what, "SORT", "a", "STORE", "b"],
                ["COMMAND", what, "PING"],
                ["COMMAND", what, "NOSUCH"],
                ["COMMAND", what, "GET"],
                ["COMMAND", what],
            )

    def test_list_filters(self):
        self.assert_same_members(["COMMAND", "LIST", "FILTERBY", "ACLCAT", "geo"], ["COMMAND", "LIST", "FILTERBY", "PATTERN", "*scan"])
        self.assert_same_replies(["COMMAND", "LIST", "FILTERBY", "MODULE", "x"], ["COMMAND", "LIST", "FILTERBY"], ["COMMAND", "LIST", "NOSUCH", "x", "y"])


class InTransactions(ClusterWideTest):
    def test_unsupported_commands_abort_transaction(self):
        c = self.client()
        for command in (["SUBSCRIBE", "ch"], ["MONITOR"], ["CLIENT", "REPLY", "ON"]):
            c.ok("MULTI")
            self.assertIsInstance(c(*command), ReplyError)
            self.assertError(c("EXEC"), "EXECABORT")

    def test_order_in_pipeline(self):
        for key in [self.cluster.key(shard) for shard in range(3)] * 3:
            commands = [["SET", key, "1"], ["DBSIZE"], ["LATENCY", "LATEST"], ["GET", key], ["ROLE"], ["SCRIPT", "KILL"]]
            got = self.c[2].pipeline(commands + [["DEL", key], ["DBSIZE"]])
            self.assertEqual(got[:4], [b"OK", 1, [], b"1"])
            self.assertEqual(got[4][0], b"master")
            self.assertError(got[5], "NOTBUSY")
            self.assertEqual(got[6:], [1, 0], "a later command overtook SCRIPT KILL")
