"""Differential test of Keyway's ACLs against Redis 7.0.

Creates users from random valid and invalid rules, then runs commands directly, in transactions, in scripts and in
functions. All replies must match, including ACL GETUSER, ACL LIST and ACL LOG.
KEYWAY_TEST_SEED sets the seed (default 1) and KEYWAY_TEST_SIZE multiplies the number of user changes.
"""

import os
import random
import re

import pytest

import harness
from harness import ReplyError

SEED = int(os.environ.get("KEYWAY_TEST_SEED", 1))
ROUNDS = 100 * harness.SIZE
KEYS = ["{t}a", "{t}ab", "{t}b:1", "{t}b:2", "{t}c.]", "{t}%\0", "{t}*"]
GLOBS = ["*", "{t}*", "{t}a", "{t}a*", "{t}b:?", "*:1", "{t}[a-b]*", "{t}[^a]*", "*.\\]", "{t}%?", "{t}\\*", "{t}[ab", "*[]", ""]
FLAGS = "allkeys resetkeys allchannels resetchannels allcommands nocommands +@ALL +select|0 +get|{t}a".split()
USER_RULES = "on off nopass resetpass reset clearselectors sanitize-payload skip-sanitize-payload >a >b <a".split() + ["#" + "0" * 64]
INVALID_RULES = ["x", "+", "-", "+@", "+nosuch", "-@nosuch", "%~a", "%X~a", "~a b", "&a b", "#12", "!" + "F" * 64, "(on)", "+get|",
         "-get|a", "+config|x", "+config|get|x", "+get|a|b", ""]  # fmt: skip
CALLS = [  # K: a key or a channel
    "GET K", "SET K 1", "SET K 2 GET", "INCR K", "STRLEN K", "GETDEL K", "EXISTS K K", "DEL K K", "MGET K K", "MSET K 1 K 2", "TYPE K",
    "COPY K K", "RENAME K K", "RPUSH K 1", "LPOP K", "LMOVE K K LEFT RIGHT", "LMPOP 2 K K LEFT", "ZUNIONSTORE K 2 K K", "BITOP OR K K",
    "BITFIELD K GET u8 0", "BITFIELD K SET u8 0 49", "SORT K", "SORT K STORE K", "SORT_RO K BY nosort", "XREAD COUNT 1 STREAMS K K 0 0",
    "GEORADIUS K 0 0 1 km STORE K", "XINFO GROUPS K", "PUBLISH K x", "PING", "ECHO K",
]  # fmt: skip
SCRIPT = "\nlocal reply = redis.call(unpack(ARGV))\nreturn reply"
LIBRARY = "#!lua name=any\nredis.register_function('any', function(keys, args) return redis.pcall(unpack(args)) end)"


def sort_command_rules(reply):
    """Sorts the command rules in a reply, because Redis lists them in hash table order."""
    if isinstance(reply, list):
        return [sort_command_rules(item) for item in reply]
    if not isinstance(reply, bytes):
        return reply
    return re.sub(rb"( [+-][^@ )]+)+", lambda found: b" " + b" ".join(sorted(found.group().split())), reply)


def without_time_and_client(log):
    return [entry[:10] for entry in log]


@pytest.mark.checker
class Random(harness.ProxyTest):
    PROGRAM = "redis-server"
    PRIMARIES = 2
    DIRECTIVES = {"workers": 2}

    def setUp(self):
        self.random = random.Random("%d %s" % (SEED, self.id()))
        self.reference = harness.Server(self.PROGRAM).start()
        self.addCleanup(self.reference.kill)
        if not self.reference.info("server")["redis_version"].startswith("7.0."):
            self.skipTest("the reference server must be Redis 7.0")
        self.admin = self.pair()
        self.addCleanup(self.admin[0], "ACL", "DELUSER", "u")
        self.arities = {row[0].decode(): row[1] for top in self.reference("COMMAND") for row in [top] + top[9]}
        self.names = sorted(self.arities)
        self.categories = ["@" + name.decode() for name in self.reference("ACL", "CAT")]

    def pair(self):
        theirs = self.reference.client()
        self.addCleanup(theirs.close)
        return self.client(), theirs

    def assert_same_reply(self, pair, *args, normalize=lambda reply: reply):
        ours, theirs = (normalize(c(*args)) for c in pair)
        if ours != theirs:
            self.fail("seed %d: %r\nKeyway: %r\nRedis:  %r\n%r" % (SEED, args, ours, theirs, self.reference("ACL", "LIST")))
        return ours

    def valid_rule(self):
        pick = self.random.choice
        return pick([
            pick("++-") + pick(self.categories), pick("++-") + pick(["@all", "@read", "@write"]), pick("+-") + pick(self.names),
            pick("+-") + pick(CALLS).split()[0], pick(["~", "~", "%R~", "%W~", "%rw~"]) + pick(GLOBS), "~" + pick(GLOBS[1:]),
            "&" + pick(GLOBS), pick(FLAGS),
        ])  # fmt: skip

    def change_user(self):
        rules = ["reset"] * (self.random.random() < 0.25)
        for _ in range(self.random.randrange(8)):
            kind = self.random.random()
            if kind < 0.1:
                selector = "(%s)" % " ".join(self.valid_rule() for _ in range(self.random.randrange(6)))
                rules += self.random.choice([[selector], selector.split()])
            else:
                rules.append(self.random.choice(INVALID_RULES) if kind < 0.13 else self.random.choice(USER_RULES) if kind < 0.25 else self.valid_rule())
        # Must come last. Before another selector, Redis drops an unclosed one and Keyway rejects it.
        rules += ["(+get"] * (self.random.random() < 0.02)
        self.assert_same_reply(self.admin, "ACL", "SETUSER", "u", *rules)

    def call(self):
        return [self.random.choice(KEYS) if arg == "K" else arg for arg in self.random.choice(CALLS).split()]

    def test_rules_and_every_command(self):
        for _ in range(ROUNDS * 2):
            self.change_user()
            self.assert_same_reply(self.admin, "ACL", "GETUSER", "u", normalize=sort_command_rules)
            self.assert_same_reply(self.admin, "ACL", "LIST", normalize=sort_command_rules)
            for name in self.random.sample(self.names, 20):
                args, arity = name.split("|"), self.arities[name]
                more = abs(arity) - len(args) + (self.random.randrange(3) if arity < 0 else 0)
                more += name == "pfmerge"  # Keyway checks the key even if it is the only argument
                self.assert_same_reply(self.admin, "ACL", "DRYRUN", "u", *args, *self.random.choices(KEYS + ["1"], k=more))
            self.assert_same_reply(self.admin, "ACL", "DRYRUN", "u", "PSUBSCRIBE", self.random.choice(GLOBS))

    def transaction(self, user):
        self.assert_same_reply(user, "MULTI")
        for _ in range(2):
            self.assert_same_reply(user, *self.call())
        if self.random.random() < 0.5:
            self.change_user()
        self.assert_same_reply(user, "EXEC")

    def run_commands(self, database):
        for argv in (["FLUSHALL"], ["ACL", "LOG", "RESET"], ["FUNCTION", "LOAD", "REPLACE", LIBRARY], ["ACL", "SETUSER", "u", "on", ">p"]):
            self.assert_same_reply(self.admin, *argv)
        sha1 = self.assert_same_reply(self.admin, "SCRIPT", "LOAD", SCRIPT)
        user = self.pair()
        self.assert_same_reply(user, "SELECT", database)
        self.assert_same_reply(user, "auth", "u", "wrong")
        self.assert_same_reply(user, "AUTH", "u", "p")
        rejected = []
        for _ in range(ROUNDS):
            self.change_user()
            self.assert_same_reply(self.admin, "ACL", "SETUSER", "u", "+multi", "+exec", "(+@scripting ~{t})")
            for _ in range(3):
                rejected.append(isinstance(self.assert_same_reply(user, *self.call()), ReplyError))
            name, *args = self.call()
            self.assert_same_reply(user, "EVAL", "return redis.pcall('%s', unpack(ARGV))" % name, 1, "{t}", *args)
            self.assert_same_reply(user, "EVAL", "return redis.acl_check_cmd(unpack(ARGV))", 1, "{t}", *self.call())
            self.assert_same_reply(user, "FCALL", "any", 1, "{t}", *self.call())
            if database == 0:  # in other databases, an unrestricted user's errors report line 1
                self.assert_same_reply(user, "EVALSHA", sha1, 1, "{t}", *self.call())
            self.transaction(user)
            self.assert_same_reply(self.admin, "ACL", "LOG", 20, normalize=without_time_and_client)
            self.assert_same_reply(self.admin, "ACL", "LOG", "RESET")
        self.assertEqual(set(rejected), {True, False})

    def test_commands(self):
        self.run_commands(0)

    def test_commands_in_numbered_database(self):
        self.run_commands(3)
