"""A command for a whole database returns what a plain server does, and the nodes do no work for other databases' keys."""

import random
import re

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster

SPREAD = 2
DATABASES = (0, SPREAD, 3)
LARGE = 15000  # more on each shard than the index names
WALKS = ("keys", "scan", "randomkey", "cluster|getkeysinslot")
SCAN_SCRIPT = """local cursor, names = '0', {}
repeat
  local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1], 'COUNT', 100)
  for _, name in ipairs(page[2]) do names[#names + 1] = name end
  cursor = page[1]
until cursor == '0'
return names"""


def scan(client, *options):
    """Returns the sorted names, and the number of calls."""
    cursor, names, calls = 0, [], 0
    while cursor != b"0":
        cursor, page = client.ok("SCAN", cursor, *options)
        names, calls = names + page, calls + 1
    return sorted(names), calls


def in_script(client, *command):
    return client.ok("EVAL", "return redis.call(unpack(ARGV))", 0, *command)


def in_multi(client, *command):
    return client.pipeline([("MULTI",), command, ("EXEC",)])[-1][0]


def directly(client, *command):
    return client.ok(*command)


def describe(client, pattern="*"):
    """Returns what each command and interface reports about the selected database. A scan repeats names if the table shrinks."""
    everything = set(client.ok("KEYS", "*"))
    seen = {"scan": set(scan(client, "MATCH", pattern, "COUNT", 100)[0]), "lists": set(scan(client, "TYPE", "list", "COUNT", 100)[0])}
    seen["scan in a script"] = set(client.ok("EVAL", SCAN_SCRIPT, 0, pattern))
    for run in (directly, in_multi, in_script):
        seen[run.__name__] = (sorted(run(client, "KEYS", pattern)), run(client, "DBSIZE"), run(client, "RANDOMKEY") in (everything or {None}))
    seen["info"] = re.findall(rb"db\d+:keys=\d+", client.ok("INFO"))
    return seen


@pytest.mark.core
@pytest.mark.ci
class DatabaseCosts(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.meta.leader().keyway("PUT", "config", "databases-spread", SPREAD)
        cls.reference = harness.Server().start()
        cls.addClassCleanup(cls.reference.kill)
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "databases-spread": SPREAD})

    def setUp(self):
        self.c, self.plain = self.client(), self.reference.client()
        self.addCleanup(self.plain.close)
        self.on_both(("FLUSHALL",))

    def on_both(self, *commands):
        self.assertEqual(self.c.pipeline(commands), self.plain.pipeline(commands))

    def fill(self, database, count):
        names = [f"entry:{n}" for n in range(count)]
        batches = [names[first : first + 5000] for first in range(0, count, 5000)]
        self.on_both(("SELECT", database), *[("MSET", *[word for name in batch for word in (name, 1)]) for batch in batches])

    def node_work(self):
        """Returns the calls of the commands that walk a node or a slot, and the scans of the index."""
        infos = [node.info() for node in self.cluster.nodes]
        calls = [info.get("cmdstat_" + name, "calls=0").split(",")[0] for info in infos for name in WALKS]
        return calls + [info["keyway_index_scans"] for info in infos]

    def test_a_small_database_is_served_without_a_walk(self):
        for large in DATABASES:
            self.on_both(("FLUSHALL",))
            self.fill(large, LARGE)
            if large == 3:  # so that every shard has more keys of other databases
                self.fill(1, 200)
                self.fill(5, 200)
                self.fill(6, 200)
            for small in set(DATABASES) - {large}:
                with self.subTest(large=large, small=small):
                    self.fill(small, 30)
                    before = self.node_work()
                    self.assertEqual(describe(self.c, "*1?"), describe(self.plain, "*1?"))
                    self.assertLessEqual(scan(self.c, "COUNT", 100)[1], 3)
                    self.on_both(("EVAL", "return redis.call('FLUSHDB')", 0), ("DBSIZE",))
                    self.assertEqual(self.node_work(), before)

                    self.fill(small, 30)
                    scans = sum(node.calls("scan") for node in self.cluster.nodes)
                    self.on_both(("FLUSHDB",), ("DBSIZE",))
                    self.assertEqual(sum(node.calls("scan") for node in self.cluster.nodes), scans)
            self.on_both(("SELECT", large), ("DBSIZE",))

    def test_a_pattern_is_applied_on_the_node(self):
        def sent_bytes():
            return sum(int(node.info("stats")["total_net_output_bytes"]) for node in self.cluster.nodes)

        for database in DATABASES:
            self.fill(database, LARGE)
        for database in DATABASES:
            self.on_both(("SELECT", database), ("DBSIZE",))
            before = sent_bytes()
            self.on_both(("KEYS", "*:1234"))
            self.assertEqual(scan(self.c, "MATCH", "*:1234", "COUNT", 5000)[0], [b"entry:1234"])
            self.assertLess(sent_bytes() - before, LARGE * len("entry:1234"))  # health checks add to it
            names, calls = scan(self.c, "COUNT", 1000)
            self.assertEqual(names, scan(self.plain, "COUNT", 1000)[0])
            self.assertLess(calls, 2 * LARGE / 1000)

    def test_a_database_that_has_shrunk_gets_its_names_back(self):
        self.fill(0, LARGE)
        self.fill(SPREAD, LARGE)
        self.on_both(("SELECT", 0), *[("DEL", *[f"entry:{n}" for n in range(first, first + 990)]) for first in range(0, LARGE, 1000)])
        self.c.ok("KEYS", "*")  # it may have to collect them
        before = self.node_work()
        self.assertEqual(describe(self.c), describe(self.plain))
        self.assertEqual(scan(self.c, "COUNT", 100)[0], sorted(self.plain.ok("KEYS", "*")))  # the index repeats no name
        self.assertEqual(self.node_work(), before)

    def test_a_scan_outlasts_the_names_of_its_database(self):
        for database in DATABASES:
            self.on_both(("FLUSHALL",))
            self.fill(0 if database else SPREAD, 3000)
            self.fill(database, 300)
            cursor, names = self.c.ok("SCAN", 0)
            self.fill(database, LARGE)
            while cursor != b"0":
                cursor, page = self.c.ok("SCAN", cursor, "COUNT", 2000)
                names += page
            self.assertLessEqual({b"entry:%d" % n for n in range(300)}, set(names))

    def test_expiring_keys(self):
        self.fill(4, 900)
        self.fill(SPREAD, 300)
        for database in DATABASES:
            self.fill(database, 20)
            self.on_both(*[("EXPIRE", f"entry:{n}", 1000) for n in range(database + 1)])
            expiring = [re.findall(rb"db\d+:keys=\d+,expires=\d+", client.ok("INFO", "keyspace")) for client in (self.c, self.plain)]
            self.assertEqual(*expiring)
            self.on_both(*[("PEXPIRE", f"entry:{n}", 1) for n in range(10, 20)])
            wait_until(lambda: self.c("DBSIZE") == self.plain("DBSIZE") == len(self.plain("KEYS", "*")), what="the keys to expire")
            wait_until(lambda: not self.c("KEYS", "entry:19") and not self.plain("EXISTS", "entry:19"), what="the last one")
            self.assertEqual(describe(self.c), describe(self.plain))

    def test_a_client_cannot_select_another_database(self):
        self.fill(4, 1)
        for database in DATABASES:
            self.c.ok("SELECT", database)
            for command in (("DBSIZE",), ("RANDOMKEY",), ("KEYS", "*"), ("SCAN", 0)):
                for name in (command[0], "KW." + command[0]):
                    call = (name, *command[1:], "KW.DB:{db4s}")
                    with self.subTest(database=database, call=call):
                        self.assertError(self.c(*call), "ERR")
                        self.assertError(self.c("EVAL", "return redis.call(unpack(ARGV))", 0, *call), "ERR")

    @pytest.mark.checker
    def test_random_writes(self):
        rng = random.Random(harness.SEED)
        self.fill(4, 300)

        def name():
            return rng.choice(("", "a", "b", "c", "{t}a", "{t}b", "{db", "d[1]"))

        writes = (
            lambda: ("SET", name(), 1),
            lambda: ("DEL", name(), name()),
            lambda: ("RENAME", name(), name()),
            lambda: ("COPY", name(), name(), "REPLACE"),
            lambda: ("MOVE", name(), rng.choice(DATABASES)),
            lambda: ("RPUSH", name(), 1),
            lambda: ("LPOP", name()),
            lambda: ("LMOVE", name(), name(), "LEFT", "LEFT"),
            lambda: ("SUNIONSTORE", name(), "missing"),
            lambda: ("PEXPIREAT", name(), 1),
            lambda: ("EVAL", "return redis.call('SETNX', ARGV[1], 1) + redis.call('DEL', ARGV[2])", 0, name(), name()),
        )
        for _ in range(12):
            commands = [("SELECT", rng.choice(DATABASES)), *[rng.choice(writes)() for _ in range(25)]]
            self.c.pipeline(commands)
            self.plain.pipeline(commands)
            pattern = rng.choice(("*", "?", "{*", "d\\[*"))
            self.assertEqual(describe(self.c, pattern), describe(self.plain, pattern), f"seed {harness.SEED}")
