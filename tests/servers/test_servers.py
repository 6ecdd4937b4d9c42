"""
Keyway in front of a server that need not be the one it was built with (KEYWAY_REDIS_SERVER). `./dev compat-servers` runs
it against the servers of other Debian releases.

Every command of that server's own COMMAND list which has keys, with arguments made from its COMMAND DOCS: through Keyway
the replies are those of one plain server of the same version. And each is sent to a node that does not own its slot: a
server that runs it all the same would lose writes while slots move, and Keyway must guard it (proxy/request/script_wrap.c).
"""

import os
import sys

import command_generator
import harness
from command_comparison import Run, sample_payloads, specs_of

STEPS = int(os.environ.get("KEYWAY_SERVERS_COMMANDS", "10000"))

# Run wherever they reach a node; what proxy/request/script_wrap.c lists.
GUARDED = {"msetex"}
# Left out: modules say nothing of their arguments; the replies of these are random, or of the server's own making.
NOT_COMPARED = {"watch", "memory|usage", "object|freq", "object|idletime", "object|help", "xinfo|help", "memory|help", "dump", "restore",
                "clusterscan", "spublish", "eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"}  # fmt: skip


class DataGenerator(command_generator.Generator):
    """Only what has keys: data, transactions, single commands."""

    def __init__(self, *args):
        super().__init__(*args)
        self.keyed = [n for n in self.keyed if n not in NOT_COMPARED and self.specs.callable[n].args]

    def harmless(self, argv, spec, one_slot):
        """Not a PFMERGE of one word: COMMAND GETKEYS sees no key in it, and the slot of that one may be any."""
        return not (spec.name == "pfmerge" and len(argv) == 2) and super().harmless(argv, spec, one_slot)

    def transaction(self):
        """Without MULTI and WATCH inside: since Valkey 8.1 they spoil the whole, here and in Redis they are only refused."""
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
    """Errors may differ where Keyway finds the fault before a node does."""

    def __init__(self, *args):
        super().__init__(*args, False)
        old = self.generator
        self.generator = DataGenerator("%d/%d" % (args[3], args[4]), args[2], args[4], self.keys_of, old.payloads, False)

    stopped = False

    def judge(self, step, want, got, history):
        """What Keyway refuses a server may queue: after that the data differs, and the program ends."""
        early = (b"-ERR syntax error", b"-ERR wrong number")
        if self.stopped or (want[:1] == b"-" or want == b"+QUEUED\r\n") and got.startswith(early):
            self.stopped = self.stopped or want[:1] != b"-"
            return True
        return super().judge(step, want, got, history)

    def pipeline(self, part, history):
        self.stopped = False
        return super().pipeline(part, history) and not self.stopped


class Servers(harness.ProxyTest):
    DIRECTIVES = {"workers": 2}
    TEST_TIMEOUT = 600

    def setUp(self):
        self.judge = harness.Server().start()
        self.addCleanup(self.judge.kill)
        # Learned commands are there once a node has been asked.
        names = specs_of(self.judge).callable
        with self.proxy.client() as c:
            known = lambda: {n.decode().lower() for n in c.ok("COMMAND", "LIST")}  # noqa: E731
            harness.wait_until(lambda: {n.lower() for n in names if "|" not in n} - known() <= {"waitaof"}, 20, "the commands to be learned")

    def compare(self, protocol):
        run = DataRun(self.proxy.client, self.judge.client, specs_of(self.judge), harness.SEED, protocol, sample_payloads(self.judge))
        run.run(STEPS)
        run.helper.close()
        self.assertFalse(len(run.differences), "\n" + str(run.differences))
        silent = {n for n in run.generator.keyed if not run.successes[n]} - set(command_generator.ALWAYS_ERROR)
        print("%d calls of %d commands; never a success: %s" % (sum(run.calls.values()), len(run.calls), sorted(silent)), file=sys.stderr)

    def test_in_resp2(self):
        self.compare(2)

    def test_in_resp3(self):
        self.compare(3)

    def test_nodes_refuse_what_is_not_theirs(self):
        specs = specs_of(self.judge)
        run = DataRun(self.proxy.client, self.judge.client, specs, harness.SEED, 2, sample_payloads(self.judge))
        wrong = set()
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
                        wrong.add(name)
        run.helper.close()
        self.assertEqual(wrong - GUARDED, set(), "run by a node that does not own the slot")
