"""Differential test of restricted users' scripts against a standalone server with the same rules.

The scripts probe the edges of the two shortcuts: calls that the preamble allows without its checker, and scripts that
run without a preamble. The replies, the data and ACL LOG must match. KEYWAY_TEST_SEED sets the seed (default 1).
"""

import os
import random
import re

import pytest

import harness
from harness import ReplyError
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster

SEED = int(os.environ.get("KEYWAY_TEST_SEED", 1))
MINE, ALSO_MINE, OTHER = "{t}mine", "{t}mine2", "{t}other"
DATA = [MINE, ALSO_MINE, OTHER]
USERS = [
    "+@all -@dangerous ~{t}mine*",
    "+@all -del -time ~{t}mine ~{t}mine2 &{t}mine",
    "+@all ~{t}m?ne* %R~{t}other &*",
    "+@all ~{t}mine* %W~*",
    "+@scripting +@transaction +@connection +get ~{t}mine* (+set +del +exists ~{t}other) (+mget +strlen %R~{t}*)",
    "+@all -set ~*",
]
# KEYS has the user's two keys, and ARGV[1] is another key.
SCRIPTS = [
    # Declared keys
    "return redis.call('GET', KEYS[1])",
    "return redis.pcall('del', KEYS[1], KEYS[2])",
    "return redis.call('set', KEYS[1], 1.5, 'GET')",
    "return redis.call('rename', KEYS[1], KEYS[2])",
    "return redis.call('get', KEYS[3])",
    "local k = KEYS[1] return {redis.call('strlen', k), redis.call('append', k, 7)}",
    "return #redis.call('time')",
    "return redis.call('publish', KEYS[1], 1)",
    "return redis.call('publish', ARGV[1], 1)",
    "#!lua\nlocal n = redis.call('incr', KEYS[1])\nreturn n",
    # Further keys after the declared ones
    "return redis.call('del', KEYS[1], ARGV[1])",
    "return redis.call('mget', KEYS[1], unpack(ARGV))",
    "return redis.call('rename', KEYS[1], ARGV[1])",
    "return redis.call('mset', KEYS[1], KEYS[2], ARGV[1], 1)",
    "return type(redis.pcall('del', KEYS[1], nil, ARGV[1]))",
    "return redis.call('sort', KEYS[1], 'STORE', ARGV[1])",
    "return redis.call('zunionstore', KEYS[1], 1, ARGV[1])",
    # Expressions that only start like a declared key or a command
    "return redis.call('get', KEYS[1] and ARGV[1])",
    "return redis.call('get', KEYS[1]:sub(1, 3) .. 'other')",
    "return redis.call('get' and 'del', KEYS[1])",
    "return redis.call('get' .. 'del', KEYS[1])",
    "return redis.call('\\100el', KEYS[1])",
    "return redis.call([[\ndel]], KEYS[1])",
    "return redis.call('get', --[[ KEYS[1]) ]] ARGV[1])",
    "local reply = redis.call('get', -- KEYS[1])\rARGV[1]) return type(reply)",
    # Changes to KEYS
    "KEYS[1] = ARGV[1] return redis.call('get', KEYS[1])",
    "table.insert(KEYS, 1, ARGV[1]) return redis.call('get', KEYS[1])",
    "local KEYS = ARGV return redis.call('get', KEYS[1])",
    "local function f(KEYS) local r = redis.call('get', KEYS[1]) return r end return f(ARGV)",
    "setmetatable(KEYS, {__index = function() return ARGV[1] end}) return redis.call('get', KEYS[3])",
    # Aliases of keys
    "local k = KEYS[1] k = ARGV[1] return redis.call('get', k)",
    "local k = KEYS[1] and ARGV[1] return redis.call('get', k)",
    "local k = KEYS[1] --\n:sub(1, 3) .. 'other' local r = redis.call('get', k) return r",
    "local k = KEYS[1] local k = ARGV[1] return redis.call('get', k)",
    "local k = ARGV[1] do local k = KEYS[1] end return redis.call('get', k)",
    "local k = ARGV[1] repeat local k = KEYS[1] until true return redis.call('get', k)",
    "local k = ARGV[1] if false then local k = KEYS[1] else return redis.call('get', k) end",
    "local k = KEYS[1] for _, k in ipairs(ARGV) do return redis.call('get', k) end",
    "local k = ARGV[1] local function f() return redis.call('get', k) end local k = KEYS[1] return f()",
    "local j, k = KEYS[1], ARGV[1] return redis.call('get', k)",
    # Aliases of `redis`, and computed commands
    "local call = redis.call return call('get', ARGV[1])",
    "local r = redis return r.pcall('get', ARGV[1])",
    "local n = 1. return redis['call']('get', ARGV[1])",
    "local redis = {call = function(c) return redis.call(c, ARGV[1]) end} return redis.call('get', KEYS[1])",
    "return redis.call(('TEG'):reverse(), ARGV[1])",
    "return redis.call(unpack({'get', ARGV[1]}))",
    "return {(pcall(redis.call, 'get', KEYS[1])) and 1 or 0, (pcall(redis.call, 'get', ARGV[1])) and 1 or 0}",
    "return {redis.acl_check_cmd('get', KEYS[1]) and 1 or 0, redis.acl_check_cmd('del', ARGV[1]) and 1 or 0}",
    # One allowed call must not clear the next
    "redis.call('get', ARGV[1]) return redis.call('set', ARGV[1], 1)",
    "redis.call('exists', ARGV[1]) return redis.call('get', ARGV[1])",
    "redis.call('echo', ARGV[1]) return redis.call('get', ARGV[1])",
    "redis.pcall('publish', ARGV[1], 1) return redis.call('get', ARGV[1])",
    "redis.pcall('get', ARGV[1]) return redis.call('get', ARGV[1])",
    "redis.call('get', KEYS[1]) return redis.call('get', ARGV[1])",
    "redis.call('del', KEYS[#KEYS]) return redis.call('del', KEYS[#KEYS], ARGV[1])",
    "return redis.call('set', ARGV[1], 1, 'GET')",
    "return redis.call('bitfield', ARGV[1], 'SET', 'u8', 0, 49)",
    # Names that the preamble uses
    *("pcall(function() %s end) return redis.call('get', ARGV[1])" % change for change in (
        "string = {sub = function() return '{t}mine' end}",
        "string.sub = function() return '{t}mine' end",
        "type = function() return 'table' end",
        "select = function() return 0 end",
        "tonumber = function() return 0 end",
    )),
    "pcall(function() unpack = function() return 'get', ARGV[1] end end) return redis.call('mget', KEYS[#KEYS], KEYS[1])",
    "local k = KEYS[1] redis.call('get', k) return redis.call(__keyspace, 'get', ARGV[1])",  # from the keyspace preamble
    # Line numbers, and arguments that are not strings
    "\n\nlocal reply = redis.call('get', ARGV[1])\nreturn reply",
    "\nlocal reply = redis.call('lpop', KEYS[#KEYS])\nreturn reply",
    "return redis.call('get', {})",
    "return redis.call('get')",
]  # fmt: skip
# Random scripts consist of these statements. K is an expression for a key.
STATEMENTS = [
    "local k = K", "local k = K", "local j = K", "k = K", "do local k = K end", "local k, j = K, K", "KEYS[1] = K",
    "out[#out + 1] = redis.call('get', K)", "out[#out + 1] = redis.call('GET', K)", "out[#out + 1] = redis.call('mget', K, K)",
    "redis.call('set', K, 1)", "redis.call('del', K)", "redis.call('append', K, K)", "redis.pcall('copy', K, K, 'REPLACE')",
    "for _, k in ipairs({K}) do redis.call('append', k, 2) end",
]  # fmt: skip
KEY_EXPRESSIONS = ["KEYS[1]", "KEYS[1]", "KEYS[2]", "KEYS[2]", "k", "k", "j", "ARGV[1]", "KEYS[1] .. 2"]
LIBRARY = "#!lua name=probe\nredis.register_function('probe', function(KEYS, ARGV) %s\nend)"


def without_messages(reply):
    if isinstance(reply, list):
        return [without_messages(item) for item in reply]
    return "error" if isinstance(reply, ReplyError) else reply


class UserScriptsTest(harness.ProxyTest):
    PRIMARIES = 2
    NODE_TIMEOUT = 60000
    DIRECTIVES = {"workers": 1}

    def setUp(self):
        self.reference = harness.Server().start()
        self.addCleanup(self.reference.kill)
        # Inside scripts, Keyway words denials as Redis 7.0 does.
        self.has_same_wording = self.reference.info("server")["redis_version"].startswith("7.0.")
        self.connect(self.proxy)

    def connect(self, proxy):
        self.admins, self.users = ([self.enterContext(server.client()) for server in (proxy, self.reference)] for _ in range(2))
        for admin, user in zip(self.admins, self.users):
            admin.ok("ACL", "SETUSER", "ann", "on", ">pw", "+@all")
            user.ok("AUTH", "ann", "pw")

    def set_rules(self, rules):
        for admin in self.admins:
            admin.ok("ACL", "SETUSER", "ann", "resetkeys", "resetchannels", "clearselectors", "-@all", *rules.split())

    def select(self, database):
        for client in self.admins + self.users:
            client.ok("SELECT", database)

    def compare(self, rules, *commands, exact=False):
        """Runs the commands as the user on both servers, and compares the last reply and its effects. Returns that reply."""
        outcomes = []
        for admin, user in zip(self.admins, self.users):
            self.assertNoErrors(admin.pipeline([["MSET", MINE, 1, ALSO_MINE, 2, OTHER, "hidden"], ["ACL", "LOG", "RESET"]]))
            reply = user.pipeline(commands)[-1]
            data, log = admin.pipeline([["MGET", *DATA], ["ACL", "LOG"]])
            if exact and self.has_same_wording:
                # Keyway logs only the denial that ends the script.
                is_denial = isinstance(reply, ReplyError) and "The user executing" in reply.text
                outcomes.append((reply, data, is_denial and log[0][2:10]))
            else:
                outcomes.append((without_messages(reply), data))
        self.assertEqual(*outcomes, "seed %d, rules %s: %r" % (SEED, rules, commands))
        return outcomes[0][0]

    def compare_scripts(self, commands_for, users=USERS, scripts=SCRIPTS, **options):
        failed = set()
        for rules in users:
            self.set_rules(rules)
            for text in scripts:
                failed.add("error" in repr(self.compare(rules, *commands_for(text), **options)).lower())
        self.assertEqual(failed, {True, False})

    @staticmethod
    def eval(text):
        return [["EVAL", text, 2, MINE, ALSO_MINE, OTHER]]


@pytest.mark.core
@pytest.mark.ci
class OneSlot(UserScriptsTest):
    def test_eval(self):
        self.compare_scripts(self.eval, exact=True)

    def test_evalsha_in_numbered_database(self):
        def evalsha(text):
            return [["EVALSHA", [admin.ok("SCRIPT", "LOAD", text) for admin in self.admins][0], 2, MINE, ALSO_MINE, OTHER]]

        self.select(3)
        self.compare_scripts(evalsha, USERS[:3])

    def test_transactions(self):
        self.compare_scripts(lambda text: [["MULTI"], *self.eval(text), ["EXEC"]], USERS[1:3])

    def test_functions(self):
        def fcall(text):
            for admin in self.admins:
                admin.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY % text)
            return [["FCALL", "probe", 2, MINE, ALSO_MINE, OTHER]]

        self.compare_scripts(fcall, USERS[1:2], [text for text in SCRIPTS if not text.startswith("#!")])

    @pytest.mark.long
    def test_random_scripts(self):
        rng = random.Random(SEED)

        def script():
            text = " ".join(rng.choices(STATEMENTS, k=rng.randint(1, 4)))
            text = re.sub(r"\bK\b", lambda _: rng.choice(KEY_EXPRESSIONS), text)
            return "local out, k, j = {}, ARGV[1], ARGV[1] %s return out" % text

        self.compare_scripts(self.eval, scripts=[script() for _ in range(50)], exact=True)

    def test_read_only_calls_check_declared_keys_for_the_script(self):
        """EVAL_RO is allowed by one selector, but the script's command only by another, which lacks the key."""
        rules = "+eval_ro %R~* (+get %R~{t}mine)"
        self.set_rules(rules)
        replies = [self.compare(rules, ["EVAL_RO", SCRIPTS[0], 1, key], exact=True) for key in (MINE, OTHER, MINE)]
        self.assertEqual(without_messages(replies), [b"1", "error", b"1"])

    def test_an_approved_script_needs_permission_for_every_key(self):
        """The first selector allows the call, but not GET. The second one allows GET, but only for one key."""
        rules = "+eval ~* (+get ~%s)" % MINE
        self.set_rules(rules)
        for keys in ((MINE, OTHER), (OTHER, MINE), (MINE, MINE, OTHER)):
            for index, key in enumerate(keys, 1):
                reply = self.compare(rules, ["EVAL", "return redis.call('GET', KEYS[%d])" % index, len(keys), *keys])
                self.assertEqual(reply == b"1", key == MINE, reply)
                self.assertNotEqual(reply, b"hidden")

    def test_numbers_as_keys(self):
        rules = "+@all ~1* ~0.5"
        self.set_rules(rules)
        calls = [["EVAL", "return redis.call('exists', %s)" % number, 1, key] for number, key in (("12", 12), ("21", 12), ("1/2", "0.5"))]
        self.assertEqual(without_messages([self.compare(rules, call) for call in calls]), [0, "error", 0])

    def test_more_patterns_and_commands_than_the_shortcut_holds(self):
        rules = "+@all " + " ".join("~%d:*" % n for n in range(40)) + " ~{t}mine*"
        names = ("".join(c.upper() if n >> i & 1 else c for i, c in enumerate("strlen")) for n in range(40))
        calls = " ".join("redis.call('%s', KEYS[#KEYS])" % name for name in names)
        self.compare_scripts(self.eval, [rules], [calls + " return redis.call('get', %s)" % key for key in ("KEYS[1]", "ARGV[1]")])

    def test_changed_rules_apply_to_the_next_call(self):
        admin, user = self.admins[0], self.users[0]
        admin.ok("SET", MINE, 1)
        for text in (SCRIPTS[0], "return redis.call('GET', KEYS[#KEYS])"):
            call = ["EVALSHA", admin.ok("SCRIPT", "LOAD", text), 1, MINE]
            for rules in ("+@all -get ~{t}*", "+evalsha +multi +exec ~* (+get ~{t}other)"):
                self.set_rules("+@all ~{t}*")
                self.assertEqual([user(*call), user("MULTI"), user(*call)], [b"1", b"OK", b"QUEUED"])
                self.set_rules(rules)
                self.assertError(user("EXEC")[0], "NOPERM")
                self.assertError(user(*call), "ERR The user executing the script can't")

    def test_only_evident_scripts_reach_the_node_without_a_preamble(self):
        self.set_rules(USERS[0])
        node = self.cluster.owner(harness.slot_of(MINE))
        self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", "slowlog-log-slower-than"))
        node("CONFIG", "SET", "slowlog-log-slower-than", 0)
        for text, unchanged in (
            ("if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end -- load", 1),
            ("local key = KEYS[1]\nredis.call('set', key, ARGV[1], 'PX', 60000)\nreturn redis.status_reply('fine')", 1),
            ("return redis.call('exists', KEYS[1] .. 'x')", 0),
            ("return loadstring and 1", 0),
            ("return _G and 1", 0),
        ):
            self.users[0].ok("EVAL", text, 1, MINE, "token")
            sent = next(entry[3] for entry in node("SLOWLOG", "GET", 100) if entry[3][-1] == b"token" and entry[3][0].lower() == b"eval")
            self.assertEqual(text[:20].encode() in sent[1], unchanged, text)  # the log has only the start of the text

    def test_compiled_code_cannot_reach_other_keys(self):
        self.set_rules(USERS[0])
        self.admins[0].ok("SET", OTHER, "hidden")
        for change in ("loadstring('KEYS[1] = ARGV[1]')()", "_G['KE' .. 'YS'][1] = ARGV[1]", "getfenv(1)['KE' .. 'YS'][1] = ARGV[1]"):
            self.assertError(self.users[0](*self.eval(change + " return redis.call('get', KEYS[1])")[0]), "ERR")


class AcrossSlots(UserScriptsTest):
    def test_cross_slot_scripts(self):
        meta = self.enterContext(MetaCluster(1, LONG_TIMEOUTS))
        meta.attach(self.cluster)
        proxy = self.start_proxy({"meta-nodes": meta.addresses(), "meta-secret": SECRET, "workers": 1})
        with proxy.client() as client:
            harness.wait_until(lambda: "default" in str(client("ACL", "DELUSER", "default")), 30, "the users to be read")
            harness.wait_until(lambda: client("SMOVE", "{a}x", "{b}x", "x") == 0, 30, "cross-slot writes")
        self.connect(proxy)
        here = self.cluster.owner(harness.slot_of(MINE))
        far = next(key for key in (self.cluster.key(shard, "far") for shard in range(2)) if self.cluster.owner(harness.slot_of(key)) != here)
        scripts = [text for text in SCRIPTS if not re.search(r"^#!|#KEYS|KEYS\[3\]", text)]
        # The proxy embeds a script in the runtime after its first runs.
        self.compare_scripts(lambda text: [["EVAL", text, 3, MINE, ALSO_MINE, far, OTHER]] * 3, [USERS[0] + " ~*far"], scripts)
