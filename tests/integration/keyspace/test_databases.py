"""Numbered databases. Each behaves like a single Redis, with commands, transactions and scripts on any of its keys.
Clients see neither other databases' keys nor stored key names. See also test_databases_random.py.
"""

import hashlib
import subprocess

import pytest

import harness
from cross_slot_comparison import ComparisonTest

SLOT = 6232  # the slot of database 3
BIG = b"x" * 3_000_000
# Key names that some layer might treat specially.
NAMES = [b"", b"a", b"{x}y", b"{", b"}", b"{}", b"{db3q}", b"{db3q}a", b"{db5u}b", b"\x00\r\n\xff", b"*", b"a:b:c", b"long" * 100]


def scan(c, *options):
    cursor, names = b"0", []
    while True:
        cursor, page = c.ok("SCAN", cursor, *options)
        names += page
        if cursor == b"0":
            return sorted(names)


def transaction(c, *commands):
    return c.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]


def forget_settings(cluster):
    for node in cluster.nodes:
        with node.client() as c:
            c("FUNCTION", "DELETE", "keyway_names")


@pytest.mark.core
class Databases(harness.ProxyTest):
    DIRECTIVES = {"workers": 2}

    def setUp(self):
        self.cluster.flush()
        self.c, self.other = self.client(), self.client()
        self.c.ok("SELECT", 3)

    def resp3(self):
        c = self.client()
        c.ok("HELLO", 3)
        c.ok("SELECT", 3)
        return c

    # ---- SELECT and database-wide commands

    def test_select(self):
        c, new = self.c, self.client()
        c.ok("SET", "a", "3")
        self.assertIsNone(new("GET", "a"))
        # Each pipelined command runs in the database that the preceding SELECT chose.
        replies = new.pipeline([x for n in range(16) for x in (("SELECT", n), ("SETNX", "a", n))] + [("SELECT", 7), ("GET", "a")])
        self.assertEqual(replies, [x for n in range(16) for x in (b"OK", int(n != 3))] + [b"OK", b"7"])
        self.assertError(new("SELECT", 16), "ERR DB index is out of range")
        for number in ("01", "-0", "+1", "\t1", "0\0"):
            self.assertError(new("SELECT", number), "ERR value is not an integer")
        self.assertEqual(new("GET", "a"), b"7")
        self.assertEqual(new("RESET"), b"RESET")
        self.assertEqual(new("GET", "a"), b"0")
        self.assertIn(b" db=3 ", c("CLIENT", "INFO"))
        self.assertEqual(c("GET", "a"), b"3")

    def test_pipelined_commands_of_every_length(self):
        """The stored name can need one more digit, and commands of about 1 KiB and more are mapped differently."""
        lengths = [*range(0, 12), *range(90, 102), *range(960, 1030)]
        for database, tag in ((3, b"{db3q}"), (12, b"{db12i}")):
            self.c.ok("SELECT", database)
            commands = [x for n in lengths for x in (("SET", b"k" * n, n), ("APPEND", b"k" * n, "!"), ("GET", b"k" * n))]
            self.assertEqual(self.c.pipeline(commands)[2::3], [b"%d!" % n for n in lengths])
            stored = [name for node in self.cluster.nodes for name in node("KEYS", tag + b"*")]
            self.assertEqual(set(stored), {tag + b"k" * n for n in lengths})

    def test_select_inside_multi(self):
        c = self.c
        self.assertEqual(c.pipeline([("MULTI",), ("SELECT", 3), ("SET", "a", 1), ("EXEC",)])[-1], [b"OK", b"OK"])
        self.assertEqual(transaction(c, ("SELECT", 4), ("RPUSH", "a", 4, 5), ("BLPOP", "a", 0), ("DBSIZE",)), [b"OK", 2, [b"a", b"4"], 1])
        self.assertEqual(transaction(c, ("LLEN", "a"), ("SELECT", 3)), [1, b"OK"])
        self.assertEqual(transaction(c, ("SELECT", 16), ("GET", "a")), [harness.ReplyError("ERR DB index is out of range"), b"1"])
        self.assertEqual(transaction(self.other, ("SELECT", 3), ("GET", "a"), ("SELECT", 0)), [b"OK", b"1", b"OK"])
        self.assertIsNone(self.other("GET", "a"))

    def test_select_in_a_transaction_that_does_not_run(self):
        c = self.c
        c.ok("SET", "a", 1)
        self.assertEqual(c.pipeline([("MULTI",), ("SELECT", 4), ("DISCARD",), ("GET", "a")])[-1], b"1")
        self.assertError(transaction(c, ("SELECT", 4), ("GET",)), "EXECABORT")
        self.assertEqual(c.pipeline([("WATCH", "a"), ("INCR", "a")]), [b"OK", 2])
        self.assertIsNone(transaction(c, ("SELECT", 4)))
        self.assertEqual(c("GET", "a"), b"2")

    def test_flushdb_inside_multi(self):
        self.other.ok("SET", "a", 0)
        replies = transaction(self.c, ("SET", "a", 1), ("FLUSHDB",), ("SET", "b", 2), ("KEYS", "*"))
        self.assertEqual(replies, [b"OK", b"OK", b"OK", [b"b"]])
        self.assertEqual(self.other("GET", "a"), b"0")

    def test_flushdb_spares_other_databases_if_a_node_cannot_count_their_keys(self):
        cluster = harness.Cluster(1)
        self.addCleanup(cluster.stop)
        node = cluster.nodes[0]
        with self.start_proxy({"workers": 1}, cluster).client() as c:
            self.assertNoErrors(c.pipeline([("SELECT", 3), ("SET", "a", 3), ("SELECT", 0), ("SET", "a", 0), ("DBSIZE",)]))
            for user in node("ACL", "USERS"):
                node("ACL", "SETUSER", user, "-cluster|countkeysinslot")
            self.assertEqual(c.pipeline([("FLUSHDB",), ("GET", "a"), ("SELECT", 3), ("GET", "a")]), [b"OK", None, b"OK", b"3"])

    def check_counts_without_slots(self, c):
        self.assertNoErrors(c.pipeline([("SELECT", 3), ("SET", "a", 3), ("SET", "b", 3), ("SELECT", 0), ("SET", "a", 0)]))
        self.assertEqual(c.pipeline([("DBSIZE",), ("RANDOMKEY",)]), [1, b"a"])
        self.assertRegex(c("INFO", "keyspace"), rb"db0:keys=1,.*\ndb3:keys=2,")
        self.assertEqual(c.pipeline([("FLUSHDB",), ("DBSIZE",), ("SELECT", 3), ("GET", "a"), ("SELECT", 0)]), [b"OK", 0, b"OK", b"3", b"OK"])
        self.assertNoErrors(c.pipeline([("SET", i, "") for i in range(10001)]))  # too many to list

    def test_key_counts_if_a_node_denies_counting_a_slot(self):
        cluster = harness.Cluster(1, module=False)
        self.addCleanup(cluster.stop)
        node = cluster.nodes[0]
        # The proxy would reset the permissions of its restricted user.
        node("ACL", "SETUSER", node.user, "-cluster|countkeysinslot")
        with self.start_proxy({"workers": 1, "cluster-client-username": ""}, cluster).client() as c:
            self.check_counts_without_slots(c)
            self.assertError(c("DBSIZE"), "ERR Cannot count the keys")
            self.assertIn(b"db0:keys=", c("INFO"))

    def test_connection_commands_inside_multi(self):
        c = self.c
        self.assertEqual(transaction(c, ("SET", "a", 1), ("WAIT", 9, 0), ("GET", "a")), [b"OK", 0, b"1"])
        self.assertEqual(transaction(c, ("REPLICAOF", "no", "one")), [b"OK"])
        replies = transaction(c, ("HELLO", 3), ("AUTH", "default", "x"), ("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "b"), ("GET", "a"))
        self.assertEqual(replies[1:], [b"OK", b"OK", b"1"])
        writer = self.resp3()
        writer.ok("SET", "b", 1)
        self.assertEqual(c.read(5), [b"invalidate", [b"b"]])

    def test_scan_count(self):
        for size in (300, 21000):
            self.c.ok("MSET", *[x for i in range(size) for x in (i, "")])
            cursor, page = self.c.ok("SCAN", 0, "COUNT", 20)
            self.assertNotEqual(cursor, b"0")
            self.assertTrue(20 <= len(page) < 60, len(page))
            self.assertEqual(set(scan(self.c, "COUNT", size // 10)), {b"%d" % i for i in range(size)})
        self.assertEqual(self.c.pipeline([("FLUSHDB",), ("DBSIZE",)]), [b"OK", 0])

    def test_info_counts_keys_that_expire(self):
        self.c.pipeline([("SET", "a", 1, "EX", 1000), ("SET", "b", 1, "EX", 1000), ("SET", "c", 1)])
        self.assertIn(b"db3:keys=3,expires=2,", self.c("INFO"))
        self.other.ok("MSET", *[x for i in range(30) for x in (i, "")])
        keyspace = self.c("INFO", "keyspace")
        self.assertIn(b"db0:keys=30,expires=0,avg_ttl=0", keyspace)
        self.assertIn(b"db3:keys=3,expires=2,", keyspace)

    def test_fewer_databases(self):
        c = self.start_proxy({"databases": 1}).client()
        harness.wait_until(lambda: all(node("FUNCTION", "LIST") for node in self.cluster.nodes), 10, "all shards to store the settings")
        self.addCleanup(forget_settings, self.cluster)
        self.assertError(c("SELECT", 1), "ERR DB index is out of range")
        self.assertEqual(c("SET", "{db3q}a", 1), b"OK")
        self.assertEqual(c("KEYS", "*"), [b"{db3q}a"])

    def test_shards_store_key_naming_settings(self):
        """Without a metadata service, the key naming settings are stored on the shards."""
        first = {"databases-spread": "1,2", "family": ["jobs", "preset", "bullmq"]}
        self.start_proxy(first)
        harness.wait_until(lambda: all(node("FUNCTION", "LIST") for node in self.cluster.nodes), 10, "all shards to store the settings")
        self.c.ok("FLUSHALL")
        self.cluster.nodes[0]("FUNCTION", "FLUSH")  # a copy on one shard is enough
        for others in ({}, {**first, "databases-spread": "1"}, {**first, "databases": 8}, {**first, "family": ["jobs", "{bull}:*"]}):
            proxy = harness.Proxy(self.cluster, others, wait=False)
            self.assertEqual(proxy.wait(), 1, others)
            self.assertIn("the shards have [databases-spread 1; databases-spread 2; family jobs bull:{*}:*", proxy.log())
        self.start_proxy({"databases-spread": "2,1", "family": ["jobs", "bull:{*}:*"]})
        harness.wait_until(lambda: self.cluster.nodes[0]("FUNCTION", "LIST"), 10, "the shard to store the settings again")
        forget_settings(self.cluster)
        self.start_proxy({})

    def test_commands_are_counted_per_database(self):
        def commands():
            return [dict(zip(row[::2], row[1::2]))[b"commands"] for row in self.other.ok("KEYWAY", "DATABASES")]

        before = commands()
        self.c.pipeline([("GET", "a")] * 40)
        self.other.pipeline([("GET", "a")] * 20)
        self.assertEqual([now - was for now, was in zip(commands(), before)][:5], [21, 0, 0, 40, 0])

    # ---- key names

    def test_any_name(self):
        c = self.c
        for i, name in enumerate(NAMES):
            self.assertEqual(c("SET", name, i), b"OK")
        self.assertEqual(c("MGET", *NAMES), [b"%d" % i for i in range(len(NAMES))])
        self.assertEqual(sorted(c("KEYS", "*")), sorted(NAMES))
        self.assertEqual(c("DEL", *NAMES), len(NAMES))

    def test_names_in_replies(self):
        for c in (self.c, self.resp3()):
            with self.subTest(c=c):
                c.ok("RPUSH", "l", 1, 2, 3)
                c.ok("ZADD", "z", 1, "m")
                self.assertEqual(c("BLPOP", "none", "l", 1), [b"l", b"1"])
                self.assertEqual(c("LMPOP", 2, "none", "l", "LEFT"), [b"l", [b"2"]])
                self.assertEqual(c("BZPOPMIN", "none", "z", 1)[0], b"z")
                self.assertIsNone(c("BLPOP", "none", "0.01"))
                c.ok("XADD", "s", "*", "f", "v")
                streams = c("XREAD", "STREAMS", "none", "s", 0, 0)
                self.assertEqual(streams[0][0], b"s")
                self.assertIn("No such key 's'", c("XREADGROUP", "GROUP", "g", "me", "STREAMS", "s", ">").text)
                replies = c.pipeline([("MULTI",), ("LPOP", "l"), ("XREAD", "STREAMS", "s", 0), ("KEYS", "s*"), ("LPOP", "s"), ("EXEC",)])[-1]
                self.assertEqual((replies[0], replies[1][0][0], replies[2]), (b"3", b"s", [b"s"]))
                self.assertError(replies[3], "WRONGTYPE")
                c.ok("FLUSHDB")

    def test_blocked_while_another_pushes(self):
        waiter = harness.Worker(self.c, "BRPOP", "a", "b", 10)
        c = self.client()
        c.ok("SELECT", 3)
        harness.wait_until(lambda: b"cmd=brpop" in c("CLIENT", "LIST"))
        c.ok("LPUSH", "b", "x")
        self.assertEqual(waiter.finish(), [b"b", b"x"])

    def test_large_values_and_names(self):
        c = self.c
        for value in (BIG, BIG[:200_000], BIG[:20_000]):
            self.assertEqual(c("HSET", "h", "f", "1", "g", value, "i", value, "j", "2"), 4 if value is BIG else 0)
            self.assertEqual(c("HMGET", "h", "f", "g", "i", "j"), [b"1", value, value, b"2"])
            self.assertEqual(c("SET", "v", value), b"OK")
            self.assertEqual(c("GET", "v"), value)
        name = b"n" * 100_000
        self.assertEqual(c("MSET", "a", BIG[:100_000], name, "b"), b"OK")
        self.assertEqual(c("MGET", "a", name), [BIG[:100_000], b"b"])

    # ---- isolation from database 0, including its keys in the same slot

    def fill_database_0(self):
        same_slot = [k for k in ("n%d" % i for i in range(90000)) if harness.slot_of(k) == SLOT]
        self.assertGreater(len(same_slot), 0)
        names = same_slot + ["far%d" % i for i in range(20)]
        self.other.ok("MSET", *[x for k in names for x in (k, "theirs")])
        return sorted(k.encode() for k in names)

    def test_each_database_has_its_own_keys(self):
        db0_keys = self.fill_database_0()
        db3_keys = [b"k%04d" % i for i in range(3000)]
        self.c.ok("MSET", *[x for k in db3_keys for x in (k, "ours")])
        for c, keys in ((self.c, db3_keys), (self.other, db0_keys)):
            self.assertEqual(c("DBSIZE"), len(keys))
            self.assertEqual(sorted(c("KEYS", "*")), keys)
            self.assertEqual(scan(c), keys)
            self.assertIn(c("RANDOMKEY"), keys)
        self.assertEqual(sorted(self.c("KEYS", "k000?")), db3_keys[:10])
        self.assertEqual(scan(self.c, "MATCH", "k001*", "COUNT", 5), db3_keys[10:20])
        keyspace = self.other("INFO", "keyspace").decode()
        self.assertIn("db0:keys=%d," % len(db0_keys), keyspace)
        self.assertIn("db3:keys=3000,", keyspace)
        rows = self.other("KEYWAY", "DATABASES")
        self.assertEqual([row[3] for row in rows[:5]], [len(db0_keys), 0, 0, 3000, 0])
        shown = subprocess.run([harness.bin_path("keyway-cli"), "databases", "--port", str(self.proxy.port)], capture_output=True, text=True, check=True)
        self.assertEqual([line.split()[:2] for line in shown.stdout.splitlines()[1:]], [["0", str(len(db0_keys))], ["3", "3000"]])
        self.assertEqual(self.c("FLUSHDB"), b"OK")
        self.assertEqual((self.c("DBSIZE"), self.other("DBSIZE")), (0, len(db0_keys)))
        self.c.ok("SET", "a", 1)
        self.assertEqual(self.other("FLUSHDB"), b"OK")
        self.assertEqual((self.c("DBSIZE"), self.other("DBSIZE")), (1, 0))
        self.assertEqual(self.other("FLUSHALL"), b"OK")
        self.assertEqual(self.c("KEYS", "*"), [])

    def test_rejects_stored_names_of_other_databases(self):
        self.c.ok("SET", "a", 1)
        for command in (["GET", "{db3q}a"], ["MGET", "b", "{db3q}a"], ["SET", "{db3q}a", BIG], ["EVAL", "return 1", 1, "{db3q}a"]):
            self.assertError(self.other(*command), "ERR Key names that begin with '{db3q}'")
        self.assertError(self.other("SORT", "list{db3q}", "GET", "{db3q}*"), "ERR Key names that begin with '{db3q}'")
        self.assertError(self.other.pipeline([("MULTI",), ("GET", "{db3q}a"), ("EXEC",)])[-1], "EXECABORT")
        self.assertEqual(self.c("GET", "a"), b"1")

    def test_rejects_unsupported_commands(self):
        self.assertError(self.c("MIGRATE", "127.0.0.1", 1, "a", 0, 10), "ERR")

    # ---- functions

    def test_functions(self):
        c, zero = self.c, self.other
        subprocess.run([harness.bin_path("keyway-cli"), "library", "load", "--port", str(self.proxy.port)], capture_output=True, check=True)
        self.addCleanup(self.client().ok, "FUNCTION", "FLUSH")
        self.assertEqual(c("FCALL", "kw_board_add", 1, "board", "ann", 5), [1, 5])
        self.assertEqual(c("FCALL_RO", "KW_Board_Top", 1, "board", 3), [[1, b"ann", 5]])
        self.assertEqual(zero("FCALL_RO", "kw_board_top", 1, "board", 3), [])
        self.assertIn(b"FCALL kw_help 0", c("FCALL_RO", "kw_help", 0))
        # These keys share no hash tag, so database 0 would reject them.
        self.assertEqual(c("FCALL", "kw_stock_add", 2, "stock", "holds", 7), 7)
        self.assertEqual(c.pipeline([("MULTI",), ("FCALL", "kw_stock_count", 2, "stock", "holds"), ("EXEC",)])[-1], [[7, 0]])
        self.assertEqual(sorted(c("KEYS", "*")), [b"board", b"stock"])
        self.assertEqual(c("FCALL", "kw_fenced", 2, "a", "fence", 5, "SET", BIG), b"OK")
        self.assertEqual(c("STRLEN", "a"), len(BIG))
        for inner in (["RENAME", "b"], ["BLPOP", 0], ["SORT", "STORE", "b"], ["GEORADIUS", 0, 0, 1, "m", "STORE", "b"], ["XREAD"], ["nosuch"]):
            self.assertError(c("FCALL", "kw_FENCED", 2, "a", "fence", 6, *inner), "ERR In databases 1 to 15, kw_fenced supports only single-key")

    def test_functions_that_compute_key_names(self):
        library = """#!lua name=mine
            local function count(keys, args) return {keys[1], redis.call('INCRBY', keys[1] .. ':' .. args[1], %d)} end
            redis.register_function('count', count)
            redis.register_function{function_name='look', flags={'no-writes'}, callback=function(keys) return redis.call('GET', 'a:x') end}"""
        c, other_proxy = self.c, self.start_proxy().client()
        self.addCleanup(self.client().ok, "FUNCTION", "FLUSH")
        self.assertEqual(c.pipeline([("FUNCTION", "LOAD", library % 1), ("FCALL", "Count", 1, "a", "x")])[1], [b"a", 1])
        self.assertEqual((c("FCALL_RO", "look", 0), c("KEYS", "*"), self.other("DBSIZE")), (b"1", [b"a:x"], 0))
        self.assertError(c("FCALL_RO", "count", 1, "a", "x"), "ERR Can not execute a script with write flag")
        self.assertEqual(c.pipeline([("FUNCTION", "LOAD", "REPLACE", library % 10), ("FCALL", "count", 1, "a", "x")])[1], [b"a", 11])
        replies = c.pipeline([("MULTI",), ("FCALL", "none", 0), ("FCALL", "look", 0), ("EXEC",)])[-1]
        self.assertEqual(replies, [harness.ReplyError("ERR Function not found"), b"11"])
        for name in ("f", "", "kw_boar", "kw_board_addd", BIG):
            self.assertError(c("FCALL", name, 1, "a"), "ERR Function not found")
        other_proxy.ok("SELECT", 3)
        self.assertEqual(other_proxy("FCALL", "look", 0), b"11")
        c.ok("FUNCTION", "DELETE", "mine")
        harness.wait_until(lambda: other_proxy("FCALL", "look", 0) != b"11", 5, "another proxy to forget it")

    # ---- MOVE and COPY between databases

    def test_move_and_copy_to_another_database_need_the_metadata_service(self):
        """test_cross_slot_commands.py runs them with it."""
        c, zero = self.c, self.other
        c.ok("SET", "a", 1)
        for command in (("MOVE", "a", 0), ("COPY", "a", "b", "DB", 0), ("COPY", "a", "a", "DB", 0, "REPLACE")):
            self.assertError(c(*command), "ERR MOVE and COPY to another database need the metadata service")
        self.assertEqual((c("GET", "a"), zero("MGET", "a", "b")), (b"1", [None, None]))
        self.assertEqual(c("COPY", "a", "c", "DB", 3), 1)
        self.assertError(c("MOVE", "a", 3), "ERR source and destination objects are the same")
        self.assertError(c("MOVE", "a", 16), "ERR DB index is out of range")

    # ---- scripts

    def test_scripts(self):
        c = self.c
        c.ok("MSET", "a", 1, "b", 2, "c:1", 3)
        for text, keys, want in (
            ("return redis.call('GET', KEYS[1])", ["a"], b"1"),
            ("return redis.call('GET', 'a')", [], b"1"),
            ("return redis.call('mget', KEYS[1], 'b')", ["a"], [b"1", b"2"]),
            ("local c = redis.call return {c('GET', 'c:' .. 1), KEYS[1], #KEYS}", ["x"], [b"3", b"x", 1]),
            ("return {redis.call('DBSIZE'), #redis.call('KEYS', '*'), redis.call('EXISTS', 'a', 'b', 'none')}", [], [3, 3, 2]),
            ("#!lua flags=no-writes\nreturn redis.call('GET', 'b')", [], b"2"),
            ("return redis.pcall('LPOP', 'a').err", [], b"WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("redis.call('ZADD', 'z', 1, 'm') redis.call('ZUNIONSTORE', 'y', 1, 'z') return redis.call('ZMPOP', 1, 'y', 'MIN')[1]", [], b"y"),
            ("redis.call('XADD', 's', '*', 'f', 'v') return redis.call('XREAD', 'STREAMS', 's', 0)[1][1]", [], b"s"),
        ):
            with self.subTest(text):
                self.assertEqual(c("EVAL", text, len(keys), *keys), want)
                digest = hashlib.sha1(text.encode()).hexdigest()
                self.assertEqual(c("EVALSHA", digest, len(keys), *keys), want)
        self.assertIn("at least one argument", c("EVAL", "local k = KEYS return redis.call()", 0).text)
        self.assertError(c("EVALSHA", "f" * 40, 0), "NOSCRIPT")
        loaded = self.other("SCRIPT", "LOAD", "return redis.call('GET', 'a')")
        self.assertEqual((c("EVALSHA", loaded, 0), self.other("EVALSHA", loaded, 1, "a")), (b"1", None))

    def test_sort_by_other_keys(self):
        c = self.c
        c.ok("RPUSH", "l", 1, 2, 3)
        c.ok("MSET", "w1", 9, "w2", 8, "w3", 7, "n1", "one", "n2", "two", "n3", "three")
        self.assertEqual(c("SORT", "l", "BY", "w*", "GET", "n*", "GET", "#", "LIMIT", 0, 2), [b"three", b"3", b"two", b"2"])
        self.assertEqual(c("SORT", "l", "BY", "w*", "STORE", "sorted"), 3)
        self.assertEqual(c("LRANGE", "sorted", 0, -1), [b"3", b"2", b"1"])

    # ---- option parsing, notifications, tracking and logs

    def test_option_values_that_look_like_keywords(self):
        c = self.c
        c.ok("GEOADD", "places", 0, 0, "home")
        self.assertEqual(c("GEORADIUS", "places", 0, 0, 1, "km", "STORE", "storedist", "ASC"), 1)
        self.assertEqual(c("ZCARD", "storedist"), 1)
        self.assertEqual(c("EVAL", "return redis.call('SORT', KEYS[1], 'BY', 'store', 'ALPHA')", 1, "places"), [b"home"])

    def test_notifications(self):
        self.other.ok("CONFIG", "SET", "notify-keyspace-events", "KEA")
        subscriber = self.client()
        subscriber.pipeline([("SUBSCRIBE", "__keyspace@3__:a"), ("PSUBSCRIBE", "__keyevent@*__:set")])
        self.c.ok("SET", "a", 1)
        self.other.ok("SET", "a", 1)
        messages = sorted(subscriber.read(5) for _ in range(3))
        self.assertEqual(
            messages,
            [
                [b"message", b"__keyspace@3__:a", b"set"],
                [b"pmessage", b"__keyevent@*__:set", b"__keyevent@0__:set", b"a"],
                [b"pmessage", b"__keyevent@*__:set", b"__keyevent@3__:set", b"a"],
            ],
        )
        self.other.ok("CONFIG", "SET", "notify-keyspace-events", "")

    def test_tracking(self):
        c = self.resp3()
        c.ok("CLIENT", "TRACKING", "ON")
        c("GET", "a")
        self.c.ok("SET", "a", 1)
        self.assertEqual(c.read(5), [b"invalidate", [b"a"]])
        broadcast = self.resp3()
        broadcast.ok("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "user:")
        self.other.ok("SET", "user:1", 1)
        self.c.ok("SET", "user:2", 1)
        self.assertEqual(broadcast.read(5), [b"invalidate", [b"user:2"]])

    def test_monitor_and_slowlog(self):
        monitor = self.client()
        monitor.ok("MONITOR")
        text = "return redis.call('GET', 'a')"
        self.c.pipeline([("GET", "a"), ("MULTI",), ("SET", "a", 1), ("EVAL", text, 0), ("KEYS", "*"), ("EXEC",)])
        lines = [monitor.read(5).decode() for _ in range(6)]
        self.assertTrue(all(" [3 " in line for line in lines), lines)
        shown = [line.split("] ")[1] for line in lines]
        self.assertEqual(shown, ['"GET" "a"', '"MULTI"', '"SET" "a" "1"', '"EVAL" "%s" "0"' % text, '"KEYS" "*"', '"EXEC"'])
        self.c.ok("CONFIG", "SET", "slowlog-log-slower-than", 0)
        self.c.pipeline([("GET", "a"), ("EVAL", text, 0), ("SORT", "l", "BY", "w*")])
        entries = [entry[3] for entry in self.c("SLOWLOG", "GET", 3)]
        self.c.ok("CONFIG", "SET", "slowlog-log-slower-than", 10000)
        self.assertEqual(entries, [[b"SORT", b"l", b"BY", b"w*"], [b"EVAL", text.encode(), b"0"], [b"GET", b"a"]])


class Spread(harness.ProxyTest):
    """Distributed databases (databases-spread) use all shards like database 0, but have their own keyspace."""

    DIRECTIVES = {"workers": 2, "databases-spread": "1,2"}

    def setUp(self):
        self.cluster.flush()
        self.c, self.zero = self.client(), self.client()
        self.c.ok("SELECT", 1)

    def stored(self):
        return sorted(k for node in self.cluster.nodes for k in node("KEYS", "*"))

    def test_keys_are_spread_across_shards(self):
        names = NAMES + [b"k%d" % i for i in range(100)]
        self.assertEqual(self.c("MSET", *[x for k in names for x in (k, k)]), b"OK")
        self.assertEqual(self.c("MGET", *names), names)
        self.assertEqual(self.stored(), sorted(b"<db1h>" + k for k in names))
        counts = [node("DBSIZE") for node in self.cluster.nodes]
        self.assertGreater(min(counts), 0)
        self.assertEqual(self.c("SUNION", "{a}1", "{a}2"), [])
        self.assertEqual(self.c("SUNION", "one", "two"), [])
        error = self.c("RENAME", self.cluster.key(0), self.cluster.key(1))
        self.assertError(error, "CROSSSLOT")
        self.assertNotIn("db1h", error.text)

    def test_randomkey_in_a_sparse_database(self):
        """The nodes have too many keys to count, and a sample misses the only key of database 1."""
        tags = [self.cluster.key(shard) for shard in range(len(self.cluster.nodes))]
        for tag in tags:
            self.zero.ok("MSET", *[x for i in range(15000) for x in (tag + str(i), 1)])
        self.assertIsNone(self.c("RANDOMKEY"))
        for name in (tag + "only" for tag in tags):
            replies = self.c.pipeline([("SET", name, 1), ("RANDOMKEY",), ("RANDOMKEY",), ("DEL", name)])
            self.assertEqual(replies, [b"OK", name.encode(), name.encode(), 1])

    def test_databases_are_isolated(self):
        two = self.client()
        two.ok("SELECT", 2)
        three = self.client()
        three.ok("SELECT", 3)
        for i, c in enumerate((self.zero, self.c, two, three)):
            for n in range(30 + i):
                c.ok("SET", "n%d" % n, i)
        for i, c in enumerate((self.zero, self.c, two, three)):
            names = sorted(b"n%d" % n for n in range(30 + i))
            self.assertEqual(c("DBSIZE"), len(names))
            self.assertEqual(sorted(c("KEYS", "*")), names)
            self.assertEqual(sorted(c("KEYS", "n2?")), [b"n2%d" % n for n in range(10)])
            self.assertEqual(scan(c), names)
            self.assertEqual(scan(c, "MATCH", "n1?", "COUNT", 5), [b"n1%d" % n for n in range(10)])
            self.assertIn(c("RANDOMKEY"), names)
        keyspace = self.zero("INFO", "keyspace").decode()
        for i in range(4):
            self.assertIn("db%d:keys=%d," % (i, 30 + i), keyspace)
        self.assertEqual([(row[3], row[7]) for row in self.zero("KEYWAY", "DATABASES")[:3]], [(30, b"all"), (31, b"all"), (32, b"all")])
        self.assertError(self.zero("GET", "<db1h>n1"), "ERR Key names that begin with '<db1h>'")
        self.c.ok("FLUSHDB")
        self.assertEqual([c("DBSIZE") for c in (self.zero, self.c, two, three)], [30, 0, 32, 33])
        self.zero.ok("FLUSHDB")
        self.assertEqual([c("DBSIZE") for c in (self.zero, self.c, two, three)], [0, 0, 32, 33])

    def test_scripts(self):
        c = self.c
        script = "redis.call('SET',KEYS[1],'v') redis.call('SET',KEYS[1]..':more',1) return {KEYS[1]}"
        self.assertEqual(c("EVAL", script, 1, "{a}"), [b"{a}"])
        self.assertEqual(c("EVAL", "return redis.call('KEYS','*:*')", 1, "{a}"), [b"{a}:more"])
        self.assertEqual(c("EVALSHA", hashlib.sha1(script.encode()).hexdigest(), 1, "{a}")[0], b"{a}")
        self.assertEqual(c("EVAL", "return redis.call('GET',KEYS[1])", 1, "{a}"), b"v")
        self.assertEqual(c("EVAL", "return 7", 0), 7)
        self.assertEqual(c("EVAL", "return {#KEYS, #ARGV, redis.call('KEYS', 'none')}", 0, "x"), [0, 1, []])
        self.assertEqual(c.pipeline([("MULTI",), ("EVALSHA", "0" * 40, 0), ("EXEC",)])[-1][0].text[:8], "NOSCRIPT")

    def test_key_names_in_notifications_and_logs(self):
        self.zero.ok("CONFIG", "SET", "notify-keyspace-events", "KEA")
        self.zero.ok("CONFIG", "SET", "slowlog-log-slower-than", 0)
        subscriber, tracker = self.client(), self.client()
        subscriber.pipeline([("SUBSCRIBE", "__keyspace@1__:a"), ("PSUBSCRIBE", "__keyevent@1__:s*")])
        tracker.pipeline([("HELLO", 3), ("SELECT", 1), ("CLIENT", "TRACKING", "ON"), ("GET", "a")])
        text = "return redis.call('SET', KEYS[1], #KEYS)"
        self.c.ok("EVAL", text, 1, "a")
        messages = sorted(subscriber.read(5) for _ in range(2))
        self.assertEqual(messages, [[b"message", b"__keyspace@1__:a", b"set"], [b"pmessage", b"__keyevent@1__:s*", b"__keyevent@1__:set", b"a"]])
        self.assertEqual(tracker.read(5), [b"invalidate", [b"a"]])
        shown = [entry[3] for entry in self.c("SLOWLOG", "GET", 10)]
        self.assertIn([b"EVAL", text.encode(), b"1", b"a"], shown)
        self.assertIn([b"GET", b"a"], shown)
        self.zero.ok("CONFIG", "SET", "notify-keyspace-events", "")

    def test_large_databases_are_estimated(self):
        for c, count in ((self.c, 30000), (self.zero, 6000)):
            for at in range(0, count, 3000):
                c.ok("MSET", *[x for i in range(at, at + 3000) for x in ("k%d" % i, "")])
        for c, count in ((self.c, 30000), (self.zero, 6000)):
            self.assertAlmostEqual(c("DBSIZE"), count, delta=3000)
        self.zero.ok("FLUSHDB")
        self.assertEqual(self.zero("DBSIZE"), 0)
        self.assertEqual(len(self.c("KEYS", "*")), 30000)


@pytest.mark.core
@pytest.mark.long
class StartupCheck(harness.ProxyTest):
    PRIMARIES = 2

    def setUp(self):
        self.addCleanup(self.cluster.flush)
        for node in self.cluster.nodes:
            self.addCleanup(node, "FUNCTION", "FLUSH")

    def test_it_waits_for_a_slow_shard(self):
        self.start_proxy({"databases": 4}).stop()
        prompt, slow = self.cluster.nodes
        prompt("FUNCTION", "FLUSH")
        slow("CLIENT", "PAUSE", 2500, "ALL")
        proxy = harness.Proxy(self.cluster, wait=False)
        self.addCleanup(proxy.kill)
        self.assertEqual(proxy.wait(), 1)
        self.assertIn("differ from those recorded", proxy.log())

    def test_only_an_empty_database_can_be_distributed(self):
        c = self.client()
        self.assertNoErrors(c.pipeline([("SET", "in:the:slot:of:{db3q}", 1), ("SELECT", 3), ("SET", "a", 1)]))
        proxy = harness.Proxy(self.cluster, {"databases-spread": "1,3"}, wait=False)
        self.addCleanup(proxy.kill)
        self.assertEqual(proxy.wait(), 1)
        self.assertIn("database 3 is new in 'databases-spread'", proxy.log())
        c.ok("FLUSHDB")
        c = self.enterContext(self.start_proxy({"databases-spread": "1,3"}).client())

        self.assertNoErrors(c.pipeline([("SELECT", 3), ("SET", "a", 1)]))
        forget_settings(self.cluster)
        proxy = harness.Proxy(self.cluster, wait=False)
        self.addCleanup(proxy.kill)
        self.assertEqual(proxy.wait(), 1)
        self.assertIn("database 3 is no longer in 'databases-spread'", proxy.log())
        c.ok("FLUSHDB")
        self.start_proxy()


@pytest.mark.core
@pytest.mark.long
class SpreadChange(ComparisonTest):
    def test_the_service_distributes_only_an_empty_database(self):
        leader, change = self.meta.leader(), ("PUT", "config", "databases-spread", "1,3")
        self.assertNoErrors(self.c.pipeline([("SET", "in:the:slot:of:{db3q}", 1), ("SELECT", 3), ("SET", "a", 1)]))
        with leader.raw() as admin:
            self.assertError(admin("KEYWAY", *change), "ERR database 3 has keys")
            self.assertError(admin("KEYWAY", "GROUP", 4, *change), "ERR a group cannot")
        self.assertError(self.c("KEYWAY", "CONFIG", "SET", *change[2:]), "ERR")
        self.assertIsNone(leader.keyway("GET", *change[1:3]))
        self.c.ok("FLUSHDB")
        leader.keyway(*change)
        self.assertEqual(leader.keyway("GET", *change[1:3]), b"1,3")


@pytest.mark.core
@pytest.mark.long
class SpreadRemoval(ComparisonTest):
    SHARED_SETTINGS = {"databases-spread": "1,3"}

    def test_the_service_removes_only_an_empty_database(self):
        admin, row = self.enterContext(self.meta.leader().raw()), ("config", "databases-spread")
        others = [word for i in range(30000) for word in ("{a}%d" % i, 1)]  # several pages
        self.assertNoErrors(self.c.pipeline([("SELECT", 1), ("MSET", *others), ("SELECT", 3)]))
        for key in "abc":
            self.c.ok("SET", "{%s}" % key, 1)
            self.assertError(admin("KEYWAY", "PUT", *row, 1), "ERR database 3 has keys")
            self.c.ok("DEL", "{%s}" % key)
        admin.ok("KEYWAY", "PUT", *row, 1)
        self.assertError(admin("KEYWAY", "DELETE", *row), "ERR database 1 has keys")
        self.c.ok("FLUSHALL")
        self.assertEqual(admin("KEYWAY", "DELETE", *row), 1)
