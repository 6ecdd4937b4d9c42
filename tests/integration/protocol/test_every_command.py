"""Differential test of every Redis command against a standalone redis-server, in RESP2 and RESP3.

Arguments are generated from the server's COMMAND DOCS. The same random programs (valid and invalid calls, transactions,
scripts, subscriptions) run on both sides. Replies must be identical unless a rule in command_rules.py allows a
difference. The rules are validated by comparing two standalone servers.

KEYWAY_TEST_SIZE multiplies the number of steps. KEYWAY_TEST_SEED sets the seed, and KEYWAY_EVERY_LIMIT
the number of distinct differences after which to stop (default 12).

EveryKeyedCommand is deterministic and runs on every supported server. It makes one valid call of each command with
keys, in every kind of database and every context, so a new server release fails it only if Keyway or a call needs a
change.
"""

import random
import unittest

import pytest

import command_calls
import command_generator
import command_rules
import command_specs
import harness
from command_comparison import Run, sample_payloads, shown, specs_of
from command_generator import ALWAYS_ERROR, TESTED_SEPARATELY, REJECTED, Generator, Step, rule_of
from cross_slot_comparison import ComparisonTest
from harness import ReplyError, encode

STEPS = 40000 * harness.SIZE
FAST_TIMERS = {"hz": "500"}  # a timer checks blocked clients for timeouts


def never_succeeded(run):
    """Returns the commands that should sometimes succeed but only returned errors."""
    wanted = {n for n in run.generator.specs.callable if Generator.generated(n)} - set(ALWAYS_ERROR)
    return sorted(n for n in wanted if not run.successes[n])


class Rules(unittest.TestCase):
    """Validates the rules and the generator: two standalone servers match, and each command succeeds at least once."""

    def compare(self, protocol):
        with harness.Server(config=FAST_TIMERS) as one, harness.Server(config=FAST_TIMERS) as two:
            payloads = sample_payloads(two)
            run = Run(one.client, two.client, specs_of(two), harness.SEED, protocol, payloads, rejections=False)
            run.run(STEPS // 8)
            for _ in range(40):
                if not never_succeeded(run) or len(run.differences):
                    break
                run.run(2000)
            run.helper.close()
        self.assertFalse(len(run.differences), "\n" + str(run.differences))
        self.assertEqual(never_succeeded(run), [], "these commands never succeeded")

    def test_two_standalone_servers_in_resp2(self):
        self.compare(2)

    def test_two_standalone_servers_in_resp3(self):
        self.compare(3)


# The read-only CLUSTER subcommands and their arguments. The others change the topology and are rejected.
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
# These take a node ID. The proxy handles them locally.
CLUSTER_WITH_NODE_ID = {"cluster|replicas", "cluster|slaves", "cluster|count-failure-reports"}


@pytest.mark.checker
class EveryCommand(harness.ProxyTest):
    """Runs through a proxy in front of three shards."""

    NODE_CONFIG = FAST_TIMERS
    DIRECTIVES = {"workers": 2, "cluster-port": harness.free_port()}
    TEST_TIMEOUT = 500

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.reference = harness.Server(config=FAST_TIMERS).start()
        cls.specs = specs_of(cls.reference)
        cls.payloads = sample_payloads(cls.reference)

    @classmethod
    def tearDownClass(cls):
        cls.reference.kill()
        super().tearDownClass()

    def compare(self, protocol):
        run = Run(self.proxy.client, self.reference.client, self.specs, harness.SEED, protocol, self.payloads, rejections=True)
        run.run(STEPS * 3 // 8)
        wanted = set(REJECTED) | {n for n in self.specs.callable if Generator.generated(n)}
        for _ in range(40):
            if all(run.calls[n] for n in wanted) or len(run.differences):
                break
            run.run(2000)
        run.helper.close()
        self.assertFalse(len(run.differences), "\n" + str(run.differences))
        self.assertEqual(sorted(n for n in wanted if not run.calls[n]), [], "never called")

    def test_everything_is_accounted_for(self):
        """Every command is in exactly one table, and no table lists an unknown command."""
        with self.reference.client() as theirs, self.client() as ours:
            known, served = command_specs.names(theirs), command_specs.names(ours)
        self.assertEqual(sorted(known ^ served), [], "listed on one side only")
        self.assertEqual(known, set(self.specs.callable) | self.specs.containers)
        cluster = {n for n in known if n.startswith("cluster|")}
        groups = [{n for n in self.specs.callable if Generator.generated(n)}, set(REJECTED), set(TESTED_SEPARATELY), cluster]
        for name in sorted(self.specs.callable):
            self.assertEqual(sum(name in group for group in groups), 1, "%s must be in one table" % name)
        rules = set(command_rules.RULES) - command_rules.NOT_IN_REDIS_7_0
        tables = [REJECTED, TESTED_SEPARATELY, ALWAYS_ERROR, rules, CLUSTER_READS, CLUSTER_WITH_NODE_ID,
                  command_generator.RARE, command_generator.ARGUMENT_BUILDERS, command_generator.NOT_QUEUED]  # fmt: skip
        for table in tables:
            self.assertEqual(sorted(set(table) - known), [], "named in a table, unknown to Redis")

    def test_unsupported_commands(self):
        """Calls each unsupported command once, with the minimum number of arguments."""
        c = self.client()
        for name in sorted(REJECTED):
            spec = self.specs.callable[name]
            args = [w.decode() for w in spec.name_args]
            argv = args + ["x"] * (abs(spec.arity) - len(args))
            with self.subTest(argv=argv):
                self.assertError(c(*argv), "ERR '%s' is not supported through Keyway" % name)
        self.assertEqual(c("PING"), b"PONG")

    def test_full_scans_match(self):
        """Full scans return the same elements even though cursors differ, including with MATCH, COUNT and TYPE."""
        r = random.Random(harness.SEED)
        with self.reference.client() as theirs, self.client() as ours:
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
        self.fail("%r does not terminate" % argv)

    def test_quit(self):
        """QUIT returns +OK and closes the connection. Later commands get no reply."""
        ends = []
        for side in (self.reference.client, self.proxy.client):
            with side() as c:
                c.send(encode("PING") + encode("QUIT") + encode("PING"))
                ends.append(c.read_until_close())
        self.assertEqual(ends[0], ends[1])

    def test_monitor(self):
        """A monitor sees the commands of other connections in the Redis format."""
        lines = []
        for side in (self.reference.client, self.proxy.client):
            with side() as watching, side() as working:
                self.assertEqual(watching("MONITOR"), b"OK")
                working.ok("SET", "mon:key", 'a "b"\n\x01')
                while b"mon:key" not in watching.read():
                    pass
                lines.append(watching.raw[watching.raw.index(b'] "') :])
        self.assertEqual(lines[0], lines[1])

    def test_script_debug(self):
        """SCRIPT DEBUG NO succeeds, YES and SYNC are rejected, and other arguments fail as in Redis."""
        with self.reference.client() as theirs, self.client() as ours:
            for argv in (["SCRIPT", "DEBUG", "NO"], ["SCRIPT", "DEBUG", "maybe"], ["SCRIPT", "DEBUG"]):
                self.assertEqual(ours(*argv), theirs(*argv), argv)
            for arg in ("YES", "SYNC"):
                self.assertError(ours("SCRIPT", "DEBUG", arg), "ERR The script debugger is not available")
            self.assertEqual(ours("EVAL", "return 1", 0), 1)

    def test_config_rewrite(self):
        """Both were started without a configuration file."""
        with self.reference.client() as theirs, self.client() as ours:
            self.assertEqual(ours("CONFIG", "REWRITE"), theirs("CONFIG", "REWRITE"))

    def test_cluster_clients(self):
        """Cluster clients see a single node that owns every slot, and cannot change the topology."""
        c = self.proxy.cluster_client()
        self.addCleanup(c.close)
        for name in sorted(n for n in self.specs.callable if n.startswith("cluster|")):
            args = name.split("|")
            if name in CLUSTER_READS:
                with self.subTest(name=name):
                    self.assertNotIsInstance(c(*args, *CLUSTER_READS[name]), ReplyError)
            elif name not in CLUSTER_WITH_NODE_ID:
                need = abs(self.specs.callable[name].arity) - len(args)
                with self.subTest(name=name):
                    self.assertError(c(*args, *["1"] * need), "ERR")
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


# Commands with keys that EveryKeyedCommand does not call, and why.
NOT_CALLED = {
    "migrate": "rejected: see test_unsupported_commands",
    "pfdebug": "rejected: see test_unsupported_commands",
    "restore-asking": "rejected: see test_unsupported_commands",
    "move": "changes the database: see test_databases.py",
    "object|freq": "needs an LFU eviction policy, which excludes OBJECT IDLETIME",
}
# The hash tags a, b and c belong to three different shards.
OTHER_SHARD = "b"
SPREAD = "abc"
FORWARD = "return redis.pcall(unpack(ARGV))"
FORWARD_AND_COUNT = "redis.call('INCR', KEYS[1]) return redis.pcall(unpack(ARGV))"


def command_step(argv, name=None):
    name = name or argv[0].lower()
    return Step(argv, name, rule_of(name))


class Fenced(Step):
    """A step that the proxy receives inside FENCED. It runs in a script, where both RESP2 nulls are the same value."""

    def __init__(self, step):
        super().__init__(step.argv, step.name, lambda want, got: want[1] is got[1] is None or step.rule(want, got))


def transaction(*steps):
    return [Step(["MULTI"], "multi"), *steps, Step(["EXEC"], "exec", inner=[step.rule for step in steps])]


def script(step, text, keys, args):
    rule = command_rules.unordered_deeply if step.rule is command_rules.unordered_pairs else step.rule
    return [Step(["EVAL", text, len(keys), *keys, *args], step.name, rule)]


def literal_script(step, keys):
    """A script that names the command and its keys in its text, which lets Keyway skip some of its run-time mapping."""
    names = {key.encode(): "KEYS[%d]" % (i + 1) for i, key in enumerate(keys)}
    args = [names.get(arg) or "'%s'" % (arg.decode() if arg.isalnum() else "".join("\\%03d" % c for c in arg)) for arg in step.argv]
    return script(step, "return redis.pcall(%s)" % ",".join(args), keys, [])


# The ways to run a call. Each takes its step, its keys, and a key on another shard.
ONE_SLOT = {
    "alone": lambda step, keys, other: [step],
    "in MULTI": lambda step, keys, other: transaction(step),
    "in a script": lambda step, keys, other: script(step, FORWARD, keys, step.argv),
    "in a literal script": lambda step, keys, other: literal_script(step, keys),
}
FENCED = {"in FENCED": lambda step, keys, other: [Fenced(step)]}
TWO_SHARDS = {
    "in a cross-slot MULTI": lambda step, keys, other: transaction(command_step(["INCR", other]), step),
    "in a cross-slot script": lambda step, keys, other: script(step, FORWARD_AND_COUNT, [other, *keys], step.argv),
}


@pytest.mark.core
@pytest.mark.checker
@pytest.mark.long
class EveryKeyedCommand(ComparisonTest):
    NODE_CONFIG = FAST_TIMERS
    SHARED_SETTINGS = {"databases-spread": "5"}
    TEST_TIMEOUT = 360

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.reference("CONFIG", "SET", "hz", FAST_TIMERS["hz"])
        cls.payload = sample_payloads(cls.reference)[0]
        specs = specs_of(cls.reference).callable
        cls.specs = {name.lower(): spec for name, spec in sorted(specs.items()) if spec.keyed and name not in NOT_CALLED}
        for connect in (cls.proxy.client, cls.reference.client):
            with connect() as c:
                c.ok("FUNCTION", "LOAD", "REPLACE", command_calls.LIBRARY)
                c.ok("SCRIPT", "LOAD", command_calls.SCRIPT)
                c.ok("SCRIPT", "LOAD", command_calls.READ_SCRIPT)
        with cls.proxy.client() as c:
            c.ok("KEYWAY", "FAMILY", "SET", "fam", "fam:{*}:*")
            cls.fence = ("FENCED", "lock", c.ok("LOCK", "ACQUIRE", "lock", "OWNER", "test", "PX", 3600000))

    def cases(self, name_format, contexts, spread=False):
        """Yields a label, the steps and the keys of each call, for each context and each choice of existing keys."""
        number = 0
        for name, spec in self.specs.items():
            for call in command_calls.calls_of(spec):
                count = command_calls.key_count(call)
                every = tuple(range(count))
                for existing in sorted({every, (), every[1:], every[:-1]}) if count > 1 or not spread else ():
                    for context, run in contexts.items():
                        if name == "watch" and context != "alone" or context in FENCED and "blocking" in spec.flags:
                            continue
                        if context == "in a literal script" and existing != every:  # each new script costs a compilation
                            continue
                        number += 1
                        keys = [name_format % (SPREAD[i % 3 if spread else 0], "%d.%d" % (number, i)) for i in every]
                        other = name_format % (OTHER_SHARD, number)
                        steps = [step for i in existing for step in self.fill(spec, keys[i], i)]
                        steps += run(command_step(self.with_keys(call, keys), name), keys, other)
                        steps += [command_step(["UNWATCH"])] if name == "watch" else []
                        yield "%s %s, existing keys %s" % (name, context, list(existing)), steps, keys

    def fill(self, spec, key, number):
        return [command_step(argv) for argv in command_calls.on_key(command_calls.fixture_of(spec), key, number)]

    def with_keys(self, call, keys):
        return [keys[int(arg[1:])] if arg[0] == "@" else self.payload if arg == "PAYLOAD" else arg for arg in call]

    def exchange(self, clients, label, steps, differences):
        """Runs the steps on both sides, records the first difference, and returns the plain server's replies."""
        replies = []
        clients[0].send(b"".join(encode(*(self.fence if isinstance(step, Fenced) else ()), *step.argv) for step in steps))
        clients[1].send(b"".join(encode(*step.argv) for step in steps))
        for step in steps:
            replies.append([c.read() for c in clients][1])
            got, want = (c.raw for c in clients)
            if not command_rules.same(step, want, got):
                differences.setdefault(label, "%s\n    proxy: %.300r\n    plain: %.300r" % (shown(step.argv), got, want))
        return replies

    def check(self, database, name_format, cross_slot=True, protocols=(2, 3) if harness.SIZE > 1 else (3,)):
        """Compares the replies, then each key's type, TTL and contents, and finally the names of all keys."""
        differences = {}
        groups = [({**ONE_SLOT, **FENCED}, False)]
        if cross_slot:
            groups += [(TWO_SHARDS, False), ({k: v for k, v in ONE_SLOT.items() if "literal" not in k}, True)]
        for resp in protocols:
            for contexts, spread in groups:
                with self.both(resp) as clients:
                    for c in clients:
                        c.ok("SELECT", database)
                    for label, steps, keys in self.cases(name_format, contexts, spread):
                        label = "RESP%d, %s%s" % (resp, label, ", on different shards" if spread else "")
                        steps += [command_step([verb, key]) for verb in ("TTL", "TYPE") for key in keys]
                        types = self.exchange(clients, label, steps, differences)[-len(keys) :]
                        reads = [argv for key, kind in zip(keys, types) for argv in command_calls.on_key(command_calls.READERS[kind], key)]
                        self.exchange(clients, label, [command_step(argv) for argv in reads], differences)
                    ours, theirs = (set(c.ok("KEYS", "*")) for c in clients)
                    if ours != theirs:
                        differences["key names"] = sorted(ours ^ theirs)[:10]
        self.assertFalse(len(differences), "".join("\n%s: %s" % item for item in differences.items()))

    def test_every_command_has_a_valid_call(self):
        """If a new command fails this test, add its call or its fixture to command_calls.py."""
        invalid = []
        with self.reference.client() as c:
            for name, spec in self.specs.items():
                for call in command_calls.calls_of(spec):
                    keys = ["k%d" % i for i in range(command_calls.key_count(call))]
                    argv = self.with_keys(call, keys)
                    c.ok("FLUSHALL")
                    for i, key in enumerate(keys if name != "restore" else []):
                        self.assertNoErrors(c.pipeline([step.argv for step in self.fill(spec, key, i)]))
                    reply, found = c(*argv), c("COMMAND", "GETKEYS", *argv)
                    if isinstance(reply, ReplyError) or isinstance(found, ReplyError) or sorted(found) != [k.encode() for k in keys]:
                        invalid.append((argv, reply, found))
        self.assertFalse(invalid, "\n".join(map(repr, invalid)))

    @pytest.mark.release_only
    @pytest.mark.long
    def test_database_0(self):
        self.check(0, "{%s}%s", protocols=(2, 3))

    def test_database_3(self):
        self.check(3, "%s:%s", cross_slot=False)  # the whole database is in one slot

    @pytest.mark.long
    def test_distributed_database(self):
        self.check(5, "{%s}%s")

    @pytest.mark.release_only
    @pytest.mark.long
    def test_family(self):
        self.check(0, "fam:%s:%s")
