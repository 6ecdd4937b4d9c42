"""Runs every command that the server lists from cross-slot scripts and transactions, and compares with a plain server.

The replies and the data must match, and no node may exit. KEYWAY_REDIS_SERVER selects the server. Each command gets its
valid calls (command_calls.py) in every context. Its options and some invalid calls run in a few contexts.
"""

import itertools
import re

import pytest

import command_calls
import command_rules
import harness
from command_comparison import read_raw, sample_payloads, shown, specs_of
from command_generator import RANDOM_EFFECT, Step, rule_of
from command_rules import is_error, is_list, parse, unordered_deeply
from cross_slot_comparison import ComparisonTest
from harness import ReplyError, encode, wait_until

# Commands that the sweep calls only from scripts.
NOT_IN_MULTI = {
    "shutdown": "it would stop the plain server",
    "quit": "it closes the connection",
    "script|debug": "the plain server rejects it in a pipeline",
    "bgsave": "it forks, and the reply depends on earlier forks",
    "bgrewriteaof": "it forks, and the reply depends on earlier forks",
}
# The commands that MULTI rejects (docs/reference/limitations.md), apart from those that administer a node.
UNSUPPORTED_IN_MULTI = re.compile(r"[ps]?(un)?subscribe|client\|(reply|caching|import-source)|monitor|swapdb|restore-asking|migrate|trimslots|clusterscan")
# Commands that Keyway does not let a script run, apart from those that administer a node. They must fail.
DENIED_IN_SCRIPTS = re.compile(r"swapdb|restore-asking|migrate|move|trimslots")
DENIAL = re.compile(rb"-(NOPERM|ERR .*(not allowed|can't run|no permissions|out of range|not supported through Keyway))")
# Commands whose replies may differ in any way.
NOT_COMPARED = {
    r"cluster.*|asking|readonly|readwrite": "a node runs in cluster mode, unlike the plain server",
    r"command\|(count|list)": "a node also has the module's commands",
}
# Commands whose valid calls fail on the plain server.
ALWAYS_FAIL = {"object|freq": "it needs an LFU eviction policy", "watch": "MULTI rejects it"}
INVALID_ARGUMENTS = re.compile(rb"wrong number of arg|syntax error|not an integer|unknown subcommand", re.I)
# Debian's Redis 8.0 declares the keys of XREAD as incomplete, so the module rejects a malformed call with its own error.
INVALID_STREAM_READ = re.compile(rb"-ERR (syntax error|Unbalanced [^\r]*)\r\n")
UNKNOWN_KEYS = b"-CROSSSLOT The server does not report this command's keys, so they cannot be locked\r\n"

# Options that some command accepts. Keyway parses the options of commands with several keys itself.
FOREIGN_OPTIONS = ["GET", "NX XX", "NX NX", "IFEQ 1", "IFNE 1", "PERSIST", "EX 0", "EX 9000 PX 9000000", "EX 9000 KEEPTTL", "XX EX x",
                   "COUNT 0", "LIMIT 0", "REPLACE REPLACE", "DB x", "DB 00"]  # fmt: skip
WRONG_VALUES = ("x", "-1", "02")

# KEYS[1] and KEYS[2] are counters on two shards. A script that uses them after the call replays it on those shards.
READ, WRITE = "redis.call('GET', KEYS[%d])", "redis.call('INCR', KEYS[%d])"
CALL = "redis.setresp(%d) %s local reply = redis.%s(unpack(ARGV)) %s %s return reply"
# Its result is unused, and its first key is its only declared one.
STATEMENT = "local other = table.remove(ARGV) redis.call(unpack(ARGV)) return redis.call('INCR', other)"
LIBRARY = "#!lua name=sweep\n" + "\n".join(
    "redis.register_function('sweep%d', function(KEYS, ARGV) %s end)" % (resp, CALL % (resp, WRITE % 1, "pcall", WRITE % 2, "")) for resp in (2, 3)
)


def plain_step(*argv):
    return Step(argv, argv[0].lower(), rule_of(argv[0].lower()))


def script(verb, text):
    """A context. It returns the steps that run a call, given its step, the two counters and its keys."""
    return lambda step, counters, keys: [Step([verb, text, 2 + len(keys), *counters, *keys, *step.argv], step.name, in_script(step.rule))]


def in_script(rule):
    """Lua reorders the pairs of a map."""

    def sort(value):
        pairs = sorted(zip(value[1][::2], value[1][1::2]), key=lambda pair: repr(pair[0])) if value[0] == b"%" else None
        return (value[0], [item for pair in pairs for item in pair]) if pairs else value

    return lambda want, got: rule(sort(want), sort(got)) or rule is command_rules.exact and has_map(want) and unordered_deeply(want, got)


def has_map(value):
    return value[0] == b"%" or is_list(value) and any(map(has_map, value[1]))


def statement(step, counters, keys):
    return [Step(["EVAL", STATEMENT, 1, (keys or counters)[0], *step.argv, counters[1]], step.name)]


def transaction(*first):
    def steps(step, counters, keys):
        queued = [plain_step(*first, counters[0]), plain_step("INCR", counters[1]), step]
        return [plain_step("MULTI"), *(Step(one.argv, one.name) for one in queued), Step(["EXEC"], step.name, inner=[one.rule for one in queued])]

    return steps


def script_contexts(resp, has_keys):
    """To save time, the two protocol versions share the contexts of a command with keys."""
    contexts = {}
    for call in ("call", "pcall"):
        contexts["with %s in a read-only script" % call] = script("EVAL_RO", CALL % (resp, READ % 1, call, READ % 2, ""))
        contexts["with %s before a write" % call] = script("EVAL", CALL % (resp, "", call, WRITE % 1, WRITE % 2))
        contexts["with %s after a write" % call] = script("EVAL", CALL % (resp, WRITE % 1, call, WRITE % 2, ""))
    contexts.update({"without using its result": statement, "in a function": script("FCALL", "sweep%d" % resp)})
    return dict(list(contexts.items())[resp - 2 :: 2]) if has_keys and harness.SIZE == 1 else contexts


MULTI_CONTEXTS = {"in MULTI": transaction("INCR"), "in MULTI with a script": transaction("EVAL", "return " + WRITE % 1, 1)}
CATCHING = "with pcall after a write"
ALONE = {"alone": lambda step, counters, keys: [step]}


def other_calls(spec, valid):
    """Returns calls with each option, and calls that are probably invalid."""
    calls, seen = valid + (command_calls.calls_with_options(spec) if spec.group != "scripting" else []), set()
    others = calls + [call + ["x"] for call in valid] + [call[:-1] for call in valid if command_calls.key_count(call)]
    for call in (call for call in calls if command_calls.key_count(call) > 1):
        others += [call + text.split() for text in FOREIGN_OPTIONS if call is valid[0]]
        for at, wrong in itertools.product(range(len(spec.name_args), len(call)), WRONG_VALUES):
            if not call[at].startswith("@") and (call[at - 1], call[at], wrong) not in seen:
                seen.add((call[at - 1], call[at], wrong))
                others.append([*call[:at], wrong, *call[at + 1 :]])
    return [list(call) for call in dict.fromkeys(map(tuple, others)) if list(call) not in valid]


@pytest.mark.checker
class Sweep(ComparisonTest):
    TEST_TIMEOUT = 600

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.payload = sample_payloads(cls.reference)[0]
        cls.specs = {name.lower(): spec for name, spec in sorted(specs_of(cls.reference).callable.items())}
        cls.numbers = itertools.count()
        with cls.proxy.client() as c:
            wait_until(lambda: set(cls.specs) <= {name.decode().lower() for name in c.ok("COMMAND", "LIST")}, 30, "the proxy to learn the commands")

    def load_scripts(self):
        commands = [("FUNCTION", "LOAD", "REPLACE", text) for text in (LIBRARY, command_calls.LIBRARY)]
        commands += [("SCRIPT", "LOAD", text) for text in (command_calls.SCRIPT, command_calls.READ_SCRIPT)]
        for server in (self.proxy, self.reference):
            with server.client() as c:
                self.assertNoErrors(c.pipeline(commands))

    def can_queue(self, name, call):
        """Returns true if Keyway accepts the command inside MULTI. Only some commands may be rejected."""
        if name in NOT_IN_MULTI:
            return False
        with self.proxy.client() as c:
            reply = c.pipeline([("MULTI",), ("GET", "a"), ("GET", "b"), call])[-1]
        if not isinstance(reply, ReplyError) or "not supported through Keyway" not in reply.text:
            return True
        if "admin" not in self.specs[name].flags and not UNSUPPORTED_IN_MULTI.fullmatch(name):
            self.differences[name] = reply.text
        return False

    def cases(self, name, scripts, resp):
        """Yields a call, the name and the function of a context, and whether the call is known to be valid."""
        spec = self.specs[name]
        valid = command_calls.calls_of(spec)
        multis = MULTI_CONTEXTS if self.can_queue(name, valid[0]) else {}
        yield from ((call, *context, True) for call in valid for context in {**scripts, **multis}.items())

        for call in other_calls(spec, valid):
            if resp == 3 and scripts:
                yield call, CATCHING, scripts[CATCHING], False
            elif resp == 2 and command_calls.key_count(call) > 1 and multis:
                yield from ((call, *context, False) for context in {**ALONE, "in MULTI": multis["in MULTI"]}.items())

    def exchange(self, clients, steps):
        """Runs pairs of a label and a step on both sides, and returns the raw replies of the proxy and the plain server."""
        for c in clients:
            c.send(b"".join(encode(*step.argv) for _, step in steps))
        return [[self.read(c, label) for label, _ in steps] for c in clients]

    def read(self, client, label):
        try:
            return read_raw(client)[1]
        except (OSError, harness.ConnectionClosed) as error:
            self.fail("no reply to %s: %r" % (label, error))

    def record(self, label, step, got, want):
        """Keeps one example of each kind of difference."""
        text = "%s: %s\n    proxy: %.300r\n    plain: %.300r" % (label, shown(step.argv[-3:]), got, want)
        self.differences.setdefault((label.split()[0], *(re.sub(rb"\d", b"", reply)[:25] for reply in (got, want))), text)

    def compare_replies(self, steps, gots, wants):
        for (label, step), got, want in zip(steps, gots, wants):
            if label.startswith("xread") and (invalid := INVALID_STREAM_READ.search(want)):
                got = got.replace(UNKNOWN_KEYS, invalid[0])
            if not command_rules.same(step, want, got):
                self.record(label, step, got, want)

    def check(self, clients, steps):
        """Like exchange(), but records the differences, and returns only the plain server's replies."""
        gots, wants = self.exchange(clients, steps)
        self.compare_replies(steps, gots, wants)
        return wants

    def check_valid(self, label, step, raw):
        """Checks the plain server's reply to a call that should be valid. Many commands without keys fail regardless."""
        reply = parse(raw)[0]
        reply = reply[1][-1] if step.inner and is_list(reply) else reply
        if is_error(reply) and step.name not in ALWAYS_FAIL:
            if INVALID_ARGUMENTS.search(reply[1]) or self.specs[step.name].keyed and step.inner:
                self.differences[step.name] = "%s is invalid. Add a call to command_calls.py: %r" % (label, reply[1])

    def check_denied(self, proxy, name, contexts, call):
        """A script must not run the command. The plain server is left out, because it might."""
        keys = ["{a}%d" % i for i in range(command_calls.key_count(call))]
        steps = [(name + " " + context, *run(self.step(name, call, keys), ["{b}denied", "{c}denied"], keys)) for context, run in contexts.items()]
        for (label, step), got in zip(steps, *self.exchange([proxy], steps)):
            if not DENIAL.match(got):
                self.record(label, step, got, b"(a denial)")
        proxy.ok("DEL", "{b}denied", "{c}denied")

    def step(self, name, call, keys):
        return Step([keys[int(arg[1:])] if arg.startswith("@") else self.payload if arg == "PAYLOAD" else arg for arg in call], name, rule_of(name))

    def sweep_command(self, clients, name, resp):
        spec, valid = self.specs[name], []
        scripts = script_contexts(resp, spec.keyed)
        if "admin" in spec.flags or DENIED_IN_SCRIPTS.fullmatch(name):
            self.check_denied(clients[0], name, scripts, command_calls.calls_of(spec)[0])
            scripts = {}
        fixture = command_calls.fixture_of(spec) if name != "restore" else []
        only_reads = "readonly" in spec.flags and name != "pfcount"  # so the calls can share their keys
        fixtures, steps, counters, written = {}, [], {}, {}
        for call, context, run, is_valid in self.cases(name, scripts, resp):
            count = command_calls.key_count(call)
            for tags in ("aaa", "abc") if count > 1 and is_valid else ("abc",):
                number, label = next(self.numbers), "%s %s" % (" ".join(call)[:80], context)
                keys = ["{%s}%s.%d" % (tags[i % 3], name if only_reads else number, i) for i in range(count)]
                pair = ["{%s}%d" % (tag, number) for tag in "bc"]
                fixtures.update((key, command_calls.on_key(fixture, key, i)) for i, key in enumerate(keys))
                steps += [(label, step) for step in run(self.step(name, call, keys), pair, keys)]
                valid += [len(steps) - 1] if is_valid else []
                counters[label] = counters.get(label, []) + pair
                written.update(dict.fromkeys(keys if is_valid or name not in RANDOM_EFFECT else [], label))
        self.check(clients, [(name, plain_step(*argv)) for commands in fixtures.values() for argv in commands])
        gots, wants = self.exchange(clients, steps)
        if not any(re.fullmatch(pattern, name) for pattern in NOT_COMPARED):
            for at in valid:
                self.check_valid(*steps[at], wants[at])
            self.compare_replies(steps, gots, wants)
            self.compare_data(clients, counters, written)
        for c in clients if steps else ():
            c.ok("DEL", *fixtures, *itertools.chain(*counters.values()))

    def compare_data(self, clients, counters, keys):
        steps = [(label, plain_step(verb, key)) for verb in ("TYPE", "TTL") for key, label in keys.items()]
        types = self.check(clients, steps + [(label, plain_step("MGET", *names)) for label, names in counters.items()])
        readers = [(label, command_calls.on_key(command_calls.READERS[kind[1:-2]], key)) for (key, label), kind in zip(keys.items(), types)]
        self.check(clients, [(label, plain_step(*argv)) for label, commands in readers for argv in commands])

    def sweep(self, keyed, resp):
        self.differences = {}
        self.load_scripts()
        for name in (name for name, spec in self.specs.items() if spec.keyed == keyed):
            try:
                with self.proxy.client() as proxy, self.reference.client() as plain:
                    for c in (proxy, plain):
                        c.ok("HELLO", resp)
                    self.sweep_command((proxy, plain), name, resp)
            finally:
                for server in (*self.cluster.nodes, self.reference):
                    self.assertTrue(server.alive(), "a server exited during the calls of %s:\n%s" % (name, server.log_tail()))
            if name.startswith(("function|", "script|")):
                self.load_scripts()
        self.assertFalse(len(self.differences), "\n".join(["", *self.differences.values()]))

    def test_commands_with_keys_in_resp2(self):
        self.sweep(True, 2)

    def test_commands_with_keys_in_resp3(self):
        self.sweep(True, 3)

    def test_commands_without_keys_in_resp2(self):
        self.sweep(False, 2)

    def test_commands_without_keys_in_resp3(self):
        self.sweep(False, 3)
