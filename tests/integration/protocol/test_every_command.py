"""
Every command of Redis, with arguments made from the server's own COMMAND DOCS, against one plain redis-server: the same
random programs (valid calls, mistakes, transactions, scripts, subscriptions) go to it and through Keyway, and the
replies must be the same bytes; what cannot be is under a rule of command_rules.py. In RESP2 and in RESP3.

First two plain servers are compared with each other, which proves the rules. KEYWAY_EVERY_COMMANDS says how many steps
(default 160000 in all), KEYWAY_TEST_SEED which ones, KEYWAY_EVERY_LIMIT after how many different kinds of difference to
give up (default 12).
"""

import os
import random
import unittest

import command_generator
import command_rules
import command_specs
import harness
from command_comparison import Run, sample_payloads, specs_of
from command_generator import ALWAYS_ERROR, OWN_TEST, REFUSED, Generator
from harness import ReplyError, encode

STEPS = int(os.environ.get("KEYWAY_EVERY_COMMANDS", "160000"))
QUICK = {"hz": "500"}  # time-outs of blocked clients are looked at by a timer


def never_worked(run):
    """The commands that should answer something else than an error at times, and never did."""
    wanted = {n for n in run.generator.specs.callable if Generator.generated(n)} - set(ALWAYS_ERROR)
    return sorted(n for n in wanted if not run.successes[n])


class Rules(unittest.TestCase):
    """The rules are true: two plain servers show no difference. And the calls are good: each command works at least once."""

    def compare(self, protocol):
        with harness.Server(config=QUICK) as one, harness.Server(config=QUICK) as two:
            payloads = sample_payloads(two)
            run = Run(one.client, two.client, specs_of(two), harness.SEED, protocol, payloads, refusals=False)
            run.run(STEPS // 8)
            for _ in range(40):
                if not never_worked(run) or len(run.differences):
                    break
                run.run(2000)
            run.helper.close()
        self.assertFalse(len(run.differences), "\n" + str(run.differences))
        self.assertEqual(never_worked(run), [], "only errors came of these")

    def test_two_plain_servers_in_resp2(self):
        self.compare(2)

    def test_two_plain_servers_in_resp3(self):
        self.compare(3)


# Forms of served commands that are rejected with 'cross-slot' off: the call, how the error begins, why.
REFUSED_FORMS = [
    (["SORT", "{t}a", "BY", "{t}w_*"], "ERR BY option of SORT denied in Cluster mode", "the nodes run in cluster mode"),
    (["SORT", "{t}a", "GET", "{t}w_*"], "ERR GET option of SORT denied in Cluster mode", "the nodes run in cluster mode"),
    (["SORT_RO", "{t}a", "BY", "{t}w_*"], "ERR BY option of SORT denied in Cluster mode", "the nodes run in cluster mode"),
    (["RENAME", "{one}a", "{two}a"], "CROSSSLOT", "two slots, one command"),
    (["SMOVE", "{one}a", "{two}a", "m"], "CROSSSLOT", "two slots, one command"),
    (["EVAL", "return 1", 2, "{one}a", "{two}a"], "CROSSSLOT", "two slots, one script"),
]

# What CLUSTER says to clients that speak the cluster protocol; the rest changes a cluster, which is refused.
CLUSTER_READS = {
    "cluster|countkeysinslot": [0],
    "cluster|getkeysinslot": [0, 10],
    "cluster|help": [],
    "cluster|info": [],
    "cluster|keyslot": ["{user}:1"],
    "cluster|myid": [],
    "cluster|nodes": [],
    "cluster|shards": [],
    "cluster|slots": [],
    "cluster|links": [],
}
# Need the id of a node that the client learned; answered or refused, never sent to a node.
CLUSTER_OF_NODE = {"cluster|replicas", "cluster|slaves", "cluster|count-failure-reports"}


class EveryCommand(harness.ProxyTest):
    """Through Keyway, in front of three shards."""

    NODE_CONFIG = QUICK
    DIRECTIVES = {"workers": 2, "cluster-port": harness.free_port()}
    TEST_TIMEOUT = 500

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.judge = harness.Server(config=QUICK).start()
        cls.specs = specs_of(cls.judge)
        cls.payloads = sample_payloads(cls.judge)

    @classmethod
    def tearDownClass(cls):
        cls.judge.kill()
        super().tearDownClass()

    def compare(self, protocol):
        run = Run(self.proxy.client, self.judge.client, self.specs, harness.SEED, protocol, self.payloads, refusals=True)
        run.run(STEPS * 3 // 8)
        run.helper.close()
        self.assertFalse(len(run.differences), "\n" + str(run.differences))
        if STEPS >= 40000:
            wanted = set(REFUSED) | {n for n in self.specs.callable if Generator.generated(n)}
            self.assertEqual(sorted(n for n in wanted if not run.calls[n]), [], "never called")

    def test_everything_is_accounted_for(self):
        """No command of either side is forgotten, and no table names what does not exist."""
        with self.judge.client() as theirs, self.client() as ours:
            known, served = command_specs.names(theirs), command_specs.names(ours)
        self.assertEqual(sorted(known ^ served), [], "listed on one side only")
        self.assertEqual(known, set(self.specs.callable) | self.specs.containers)
        cluster = {n for n in known if n.startswith("cluster|")}
        homes = [{n for n in self.specs.callable if Generator.generated(n)}, set(REFUSED), set(OWN_TEST), cluster]
        for name in sorted(self.specs.callable):
            self.assertEqual(sum(name in home for home in homes), 1, "%s must be in one table" % name)
        tables = [REFUSED, OWN_TEST, ALWAYS_ERROR, command_rules.RULES, CLUSTER_READS, CLUSTER_OF_NODE,
                  command_generator.RARE, command_generator.MAKERS, command_generator.NOT_QUEUED]  # fmt: skip
        for table in tables:
            self.assertEqual(sorted(set(table) - known), [], "named in a table, unknown to Redis")

    def test_refused_by_design(self):
        """Each of them once, with as many words as it takes."""
        c = self.client()
        for name in sorted(REFUSED):
            spec = self.specs.callable[name]
            words = [w.decode() for w in spec.words]
            argv = words + ["x"] * (abs(spec.arity) - len(words))
            with self.subTest(argv=argv):
                self.assertError(c(*argv), "ERR '%s' is not supported through Keyway" % name)
        single_slot = self.single_slot_client()
        for argv, error, why in REFUSED_FORMS:
            with self.subTest(argv=argv, why=why):
                self.assertError(single_slot(*argv), error)
        self.assertEqual(c("PING"), b"PONG")

    def test_whole_scans_find_the_same(self):
        """Every element at least once, whatever the cursors; MATCH, COUNT and TYPE too."""
        r = random.Random(harness.SEED)
        with self.judge.client() as theirs, self.client() as ours:
            for c in (ours, theirs):
                c.ok("FLUSHALL")
            for i in range(300):
                argv = r.choice([["SET", "k%d" % i, "v"], ["RPUSH", "k%d" % i, "v"], ["SADD", "big:set", "m%d" % i],
                                 ["HSET", "big:hash", "f%d" % i, i], ["ZADD", "big:zset", i, "m%d" % i]])  # fmt: skip
                self.assertEqual(ours.ok(*argv), theirs.ok(*argv))
            for argv in (["SCAN"], ["SSCAN", "big:set"], ["HSCAN", "big:hash"], ["ZSCAN", "big:zset"]):
                for options in ([], ["COUNT", 7], ["MATCH", "*1*"], ["COUNT", 1000, "MATCH", "[km]2?"]):
                    self.assertEqual(self.scanned(ours, argv, options), self.scanned(theirs, argv, options), (argv, options))
            for kind in ("string", "list", "hash", "nosuch"):
                options = ["COUNT", 20, "TYPE", kind]
                self.assertEqual(self.scanned(ours, ["SCAN"], options), self.scanned(theirs, ["SCAN"], options), options)

    def scanned(self, client, argv, options):
        cursor, found = b"0", set()
        width = 2 if argv[0] in ("HSCAN", "ZSCAN") else 1
        for _ in range(5000):
            cursor, part = client.ok(*argv, cursor, *options)
            found |= set(zip(*[iter(part)] * width))
            if cursor == b"0":
                return found
        self.fail("%r does not come to an end" % argv)

    def test_quit(self):
        """+OK, the end; what was sent behind it is not answered."""
        ends = []
        for side in (self.judge.client, self.proxy.client):
            with side() as c:
                c.send(encode("PING") + encode("QUIT") + encode("PING"))
                ends.append(c.read_until_close())
        self.assertEqual(ends[0], ends[1])

    def test_monitor(self):
        """A monitor sees what other connections send, as Redis writes it."""
        lines = []
        for side in (self.judge.client, self.proxy.client):
            with side() as watching, side() as working:
                self.assertEqual(watching("MONITOR"), b"OK")
                working.ok("SET", "mon:key", 'a "b"\n\x01')
                while b"mon:key" not in watching.read():
                    pass
                lines.append(watching.raw[watching.raw.index(b'] "') :])
        self.assertEqual(lines[0], lines[1])

    def test_script_debug(self):
        """Off is what it is; a session is refused; other words are errors as in Redis."""
        with self.judge.client() as theirs, self.client() as ours:
            for argv in (["SCRIPT", "DEBUG", "NO"], ["SCRIPT", "DEBUG", "maybe"], ["SCRIPT", "DEBUG"]):
                self.assertEqual(ours(*argv), theirs(*argv), argv)
            for word in ("YES", "SYNC"):
                self.assertError(ours("SCRIPT", "DEBUG", word), "ERR The script debugger is not available")
            self.assertEqual(ours("EVAL", "return 1", 0), 1)

    def test_config_rewrite(self):
        """Both were started without a configuration file."""
        with self.judge.client() as theirs, self.client() as ours:
            self.assertEqual(ours("CONFIG", "REWRITE"), theirs("CONFIG", "REWRITE"))

    def test_cluster_clients(self):
        """Clients that speak the cluster protocol get one node that has every slot; nobody changes it."""
        c = self.proxy.cluster_client()
        self.addCleanup(c.close)
        for name in sorted(n for n in self.specs.callable if n.startswith("cluster|")):
            words = name.split("|")
            if name in CLUSTER_READS:
                with self.subTest(name=name):
                    self.assertNotIsInstance(c(*words, *CLUSTER_READS[name]), ReplyError)
            elif name not in CLUSTER_OF_NODE:
                need = abs(self.specs.callable[name].arity) - len(words)
                with self.subTest(name=name):
                    self.assertError(c(*words, *["1"] * need), "ERR")
        self.assertEqual(c("CLUSTER", "KEYSLOT", "{user}:1"), harness.slot_of("{user}:1"))
        self.assertIn(b"cluster_state:ok", c.ok("CLUSTER", "INFO"))
        slots = [s for low, high, *_ in c.ok("CLUSTER", "SLOTS") for s in range(low, high + 1)]
        self.assertEqual(slots, list(range(harness.SLOTS)))
        for name in ("READONLY", "READWRITE", "ASKING"):
            self.assertEqual(c(name), b"OK")

    def test_in_resp2(self):
        self.compare(2)

    def test_in_resp3(self):
        self.compare(3)
