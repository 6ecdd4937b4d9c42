"""No client of a proxy can run the module's commands, however it names them."""

import hashlib

import harness
import module_steps
from cross_slot_comparison import ComparisonTest
from harness import slot_of

CALL = "return redis.call(unpack(ARGV))"
HIDDEN_CALL = "return _G.redis.call(unpack(ARGV))"  # bypasses the wrappers around `redis`
LIBRARY = "#!lua name=any\nredis.register_function('any', function(_, args) return redis.call(unpack(args)) end)"
VICTIM = "{b}victim"
LOCK_STEP = module_steps.pack(*module_steps.request("lock", keys=[VICTIM], slots=[slot_of(VICTIM)]))
# The filter puts these in the place of a rejected call. They only return an error.
REPLACEMENTS = {b"kw.locked", b"kw.locked.default", b"kw.locked.multi", b"kw.locked.no-lease", b"kw.collision", b"kw.unleased", b"kw.managed", b"kw.late"}
# KEYS and SCAN call this from inside a client's script. It matches a name against the families, and reads no key.
NAME_CHECK = b"kw.hides"


class InternalCommands(ComparisonTest):
    def setUp(self):
        super().setUp()
        self.node = self.node_of(VICTIM)
        names = {info[0] for info in self.node("COMMAND") if info[0].startswith(b"kw.")} - REPLACEMENTS - {NAME_CHECK}
        self.commands = [(name, "x") for name in sorted(names)] + [("KW.ENTER",), ("KW.SLOTS", 0)]
        self.commands += [("KW.STEP", LOCK_STEP), ("KW.HOP", LOCK_STEP + b"0" * 32), ("KW.NAMES:=", "KW.STEP", LOCK_STEP)]
        self.commands += [(tag, "SET", VICTIM, 1) for tag in ("KW.AFTER:0:%d" % 2**62, "KW.LARGE:", "KW.FIRST:x")]

    def assertUnreachable(self, run):
        for command in self.commands:
            reply = run(*command)
            self.assertIsInstance(reply, harness.ReplyError, command)
            self.assertRegex(reply.text, "(?i)unknown .*command|not allowed|only the filter|only single-key", command)
        self.assertEqual(self.node("EXISTS", VICTIM), 0)

    def test_scripts_and_functions(self):
        self.c.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        self.addCleanup(self.client(), "FUNCTION", "FLUSH")
        for database in (0, 3):
            self.c.ok("SELECT", database)
            for call in (("EVAL", CALL), ("EVAL", HIDDEN_CALL), ("FCALL", "any")):
                self.assertUnreachable(lambda *command: self.c(*call, 1, "{b}", *command))
                self.assertUnreachable(lambda *command: self.c.pipeline([("MULTI",), (*call, 1, "{b}", *command), ("EXEC",)])[-1][0])

    def test_a_fenced_script(self):
        token = self.c.ok("LOCK", "ACQUIRE", "job", "OWNER", "me", "PX", 600000)
        for text in (CALL, HIDDEN_CALL):
            self.assertUnreachable(lambda *command: self.c("FENCED", "job", token, "EVAL", text, 1, "{b}", *command))

    def test_a_script_that_only_the_node_has(self):
        """The nodes also cache Keyway's own scripts, some of which run any command."""
        text = CALL + " -- loaded directly"
        self.node("SCRIPT", "LOAD", text)
        digest = hashlib.sha1(text.encode()).hexdigest()
        self.assertError(self.c("EVALSHA", digest, 1, "{b}", "PING"), "NOSCRIPT")

    def test_the_built_in_function_that_runs_a_command(self):
        harness.load_library(self.proxy)
        self.addCleanup(self.client(), "FUNCTION", "FLUSH")
        self.commands = [command for command in self.commands if len(command) > 1] + [("KW.NAMES:=", "SET", VICTIM, 1)]

        def run(name, key, *rest):
            key = harness.to_bytes(key)
            return self.c("FCALL", "kw_fenced", 2, key, b"{b}" if b"{" in key else b"{%s}" % key, 1, name, *rest)

        self.assertUnreachable(run)
