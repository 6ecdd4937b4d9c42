"""Tests Keyway with the server in KEYWAY_REDIS_SERVER. test_releases.py runs this for every tested release.

Generates calls of every command with keys that the server lists, and compares the replies through Keyway with those of
a standalone server of the same version. Also sends each command to a node that does not own its slot. A node that runs
it anyway would lose writes during a slot migration, so Keyway must guard that command (proxy/dispatch/quirk.h).
"""

import os
import sys

import command_generator
import command_rules
import harness
from command_comparison import Run, sample_payloads, specs_of

STEPS = int(os.environ.get("KEYWAY_SERVERS_COMMANDS", "10000"))

# Commands that a node runs even if it does not own the slot. Must match KW_TRAIT_SCRIPT_WRAP in serve_table.inc.
GUARDED = {"msetex"}
# Commands whose replies are random or server-specific. Module commands without argument docs are also skipped.
NOT_COMPARED = {"watch", "memory|usage", "object|freq", "object|idletime", "object|refcount", "object|help", "xinfo|help", "memory|help",
                "dump", "restore", "clusterscan", "spublish", "eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"}  # fmt: skip


class DataGenerator(command_generator.Generator):
    """Generates only commands with keys, on their own and in transactions."""

    def __init__(self, *args):
        super().__init__(*args)
        self.keyed = [n for n in self.keyed if n not in NOT_COMPARED and self.specs.callable[n].args]

    def is_safe(self, argv, spec, one_slot):
        """Also excludes PFMERGE with one argument. COMMAND GETKEYS finds no key in it, so its slot could be anything.
        """
        return not (spec.name == "pfmerge" and len(argv) == 2) and super().is_safe(argv, spec, one_slot)

    def command(self, name, one_slot=False):
        """Omits SET with GET and a digest, to which the standalone server can reply twice."""
        while True:
            step = super().command(name, one_slot)
            options = {word.upper() for word in step.argv[3:]}
            if name == "xreadgroup" and b"CLAIM" in options:
                step.rule = command_rules.claimed
            if not (name == "set" and b"GET" in options and options & {b"IFDEQ", b"IFDNE"}):
                return step

    def transaction(self):
        """Omits nested MULTI and WATCH. Since Valkey 8.1 they abort the transaction, unlike in Redis and Keyway."""
        steps = super().transaction()
        begin = next(i for i, step in enumerate(steps) if step.name == "multi")
        return steps[: begin + 1] + [step for step in steps[begin + 1 :] if step.name != "multi"]

    def unit(self):
        x = self.r.random()
        if x < 0.02:
            self.new_tag()
        if x < 0.12:
            return self.fill()
        if x < 0.20:
            return self.transaction()
        if not self.deck:
            self.deck = self.keyed * 2
            self.r.shuffle(self.deck)
        return self.single(self.deck.pop())


class DataRun(Run):
    """Tolerates different errors if Keyway detects an invalid call before a node does."""

    def __init__(self, *args):
        super().__init__(*args, False)
        old = self.generator
        self.generator = DataGenerator("%d/%d" % (args[3], args[4]), args[2], args[4], self.keys_of, old.payloads, False)

    stopped = False

    def check_reply(self, step, want, got, history):
        """The server may queue a call that Keyway rejects. The data then diverges, so the program stops."""
        proxy_errors = (b"-ERR syntax error", b"-ERR wrong number")
        if self.stopped or (want[:1] == b"-" or want == b"+QUEUED\r\n") and got.startswith(proxy_errors):
            self.stopped = self.stopped or want[:1] != b"-"
            return True
        return super().check_reply(step, want, got, history)

    def pipeline(self, batch, history):
        self.stopped = False
        return super().pipeline(batch, history) and not self.stopped


class ServerCompatibilityTest(harness.ProxyTest):
    DIRECTIVES = {"workers": 2}
    TEST_TIMEOUT = 600

    def setUp(self):
        self.reference = harness.Server().start()
        self.addCleanup(self.reference.kill)
        # The proxy learns new commands asynchronously by querying a node.
        names = specs_of(self.reference).callable
        with self.proxy.client() as c:
            known = lambda: {n.decode().lower() for n in c.ok("COMMAND", "LIST")}  # noqa: E731
            harness.wait_until(lambda: {n.lower() for n in names if "|" not in n} - known() <= {"waitaof"}, 20, "the commands to be learned")

    def compare(self, protocol):
        run = DataRun(self.proxy.client, self.reference.client, specs_of(self.reference), harness.SEED, protocol, sample_payloads(self.reference))
        run.run(STEPS)
        run.helper.close()
        self.assertFalse(len(run.differences), "\n" + str(run.differences))
        never_succeeded = {n for n in run.generator.keyed if not run.successes[n]} - set(command_generator.ALWAYS_ERROR)
        print("%d calls of %d commands; never succeeded: %s" % (sum(run.calls.values()), len(run.calls), sorted(never_succeeded)), file=sys.stderr)

    def test_replies_match_in_resp2(self):
        self.compare(2)

    def test_replies_match_in_resp3(self):
        self.compare(3)

    def test_nodes_reject_keys_of_other_slots(self):
        specs = specs_of(self.reference)
        run = DataRun(self.proxy.client, self.reference.client, specs, harness.SEED, 2, sample_payloads(self.reference))
        executed = set()
        other = self.cluster.primary_of(0)
        with other.client() as node:
            for name in run.generator.keyed:
                for _ in range(5):
                    run.generator.tag = self.cluster.key(1, "x").split("}")[0].strip("{")
                    argv = run.generator.call(name)
                    keys = run.keys_of(argv)
                    if "blocking" in specs.callable[name].flags or not keys:
                        continue
                    if any(self.cluster.owner(harness.slot_of(k)) is other for k in keys):
                        continue
                    reply = node(*argv)
                    if not (isinstance(reply, harness.ReplyError) and reply.code in ("MOVED", "CROSSSLOT", "ERR", "WRONGTYPE")):
                        executed.add(name)
        run.helper.close()
        self.assertEqual(executed - GUARDED, set(), "run by a node that does not own the slot")
