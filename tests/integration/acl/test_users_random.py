"""
Keyway's ACL beside that of a Redis 7.0. A random program makes users from random rules, right and wrong ones, and has
them send commands: plain, in transactions, from scripts and from functions. Every reply, ACL GETUSER, ACL LIST and ACL LOG
must be the same. KEYWAY_TEST_SEED says which program (default 1), KEYWAY_RANDOM_USERS how many changes of users it has (default 100).
"""

import os
import random
import re

import harness
from harness import ReplyError

SEED = int(os.environ.get("KEYWAY_TEST_SEED", 1))
ROUNDS = int(os.environ.get("KEYWAY_RANDOM_USERS", 100))
KEYS = ["{t}a", "{t}ab", "{t}b:1", "{t}b:2", "{t}c.]", "{t}%\0", "{t}*"]
GLOBS = ["*", "{t}*", "{t}a", "{t}a*", "{t}b:?", "*:1", "{t}[a-b]*", "{t}[^a]*", "*.\\]", "{t}%?", "{t}\\*", "{t}[ab", "*[]", ""]
FLAGS = "allkeys resetkeys allchannels resetchannels allcommands nocommands +@ALL +select|0 +get|{t}a".split()
OF_USER = "on off nopass resetpass reset clearselectors sanitize-payload skip-sanitize-payload >a >b <a".split() + ["#" + "0" * 64]
WRONG = ["x", "+", "-", "+@", "+nosuch", "-@nosuch", "%~a", "%X~a", "~a b", "&a b", "#12", "!" + "F" * 64, "(on)", "+get|",
         "-get|a", "+config|x", "+config|get|x", "+get|a|b", ""]  # fmt: skip
CALLS = [  # K: a key or a channel
    "GET K", "SET K 1", "SET K 2 GET", "INCR K", "STRLEN K", "GETDEL K", "EXISTS K K", "DEL K K", "MGET K K", "MSET K 1 K 2", "TYPE K",
    "COPY K K", "RENAME K K", "RPUSH K 1", "LPOP K", "LMOVE K K LEFT RIGHT", "LMPOP 2 K K LEFT", "ZUNIONSTORE K 2 K K", "BITOP OR K K",
    "BITFIELD K GET u8 0", "BITFIELD K SET u8 0 49", "SORT K", "SORT K STORE K", "SORT_RO K BY nosort", "XREAD COUNT 1 STREAMS K K 0 0",
    "GEORADIUS K 0 0 1 km STORE K", "XINFO GROUPS K", "PUBLISH K x", "PING", "ECHO K",
]  # fmt: skip
SCRIPT = "\nlocal reply = redis.call(unpack(ARGV))\nreturn reply"
LIBRARY = "#!lua name=any\nredis.register_function('any', function(keys, args) return redis.pcall(unpack(args)) end)"


def in_any_order(reply):
    """Redis lists single commands in the order of a hash table."""
    if isinstance(reply, list):
        return [in_any_order(item) for item in reply]
    if not isinstance(reply, bytes):
        return reply
    return re.sub(rb"( [+-][^@ )]+)+", lambda found: b" " + b" ".join(sorted(found.group().split())), reply)


def without_time_and_client(log):
    return [entry[:10] for entry in log]


class Random(harness.ProxyTest):
    PROGRAM = "redis-server"
    PRIMARIES = 2
    DIRECTIVES = {"workers": 2}

    def setUp(self):
        self.random = random.Random("%d %s" % (SEED, self.id()))
        self.judge = harness.Server(self.PROGRAM).start()
        self.addCleanup(self.judge.kill)
        if not self.judge.info("server")["redis_version"].startswith("7.0."):
            self.skipTest("the judge must be a Redis 7.0")
        self.admin = self.pair()
        self.addCleanup(self.admin[0], "ACL", "DELUSER", "u")
        self.arities = {row[0].decode(): row[1] for top in self.judge("COMMAND") for row in [top] + top[9]}
        self.names = sorted(self.arities)
        self.categories = ["@" + name.decode() for name in self.judge("ACL", "CAT")]

    def pair(self):
        theirs = self.judge.client()
        self.addCleanup(theirs.close)
        return self.client(), theirs

    def same(self, pair, *words, seen=lambda reply: reply):
        ours, theirs = (seen(c(*words)) for c in pair)
        if ours != theirs:
            self.fail("seed %d: %r\nKeyway: %r\nRedis:  %r\n%r" % (SEED, words, ours, theirs, self.judge("ACL", "LIST")))
        return ours

    def right(self):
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
                selector = "(%s)" % " ".join(self.right() for _ in range(self.random.randrange(6)))
                rules += self.random.choice([[selector], selector.split()])
            else:
                rules.append(self.random.choice(WRONG) if kind < 0.13 else self.random.choice(OF_USER) if kind < 0.25 else self.right())
        rules += ["(+get"] * (self.random.random() < 0.02)  # last: before another selector Redis drops it, and Keyway refuses it
        self.same(self.admin, "ACL", "SETUSER", "u", *rules)

    def call(self):
        return [self.random.choice(KEYS) if word == "K" else word for word in self.random.choice(CALLS).split()]

    def test_rules_and_every_command(self):
        for _ in range(ROUNDS * 2):
            self.change_user()
            self.same(self.admin, "ACL", "GETUSER", "u", seen=in_any_order)
            self.same(self.admin, "ACL", "LIST", seen=in_any_order)
            for name in self.random.sample(self.names, 20):
                words, arity = name.split("|"), self.arities[name]
                more = abs(arity) - len(words) + (self.random.randrange(3) if arity < 0 else 0)
                more += name == "pfmerge"  # Keyway checks its key when it is alone, too
                self.same(self.admin, "ACL", "DRYRUN", "u", *words, *self.random.choices(KEYS + ["1"], k=more))
            self.same(self.admin, "ACL", "DRYRUN", "u", "PSUBSCRIBE", self.random.choice(GLOBS))

    def transaction(self, user):
        self.same(user, "MULTI")
        for _ in range(2):
            self.same(user, *self.call())
        if self.random.random() < 0.5:
            self.change_user()
        self.same(user, "EXEC")

    def run_commands(self, database):
        for words in (["FLUSHALL"], ["ACL", "LOG", "RESET"], ["FUNCTION", "LOAD", "REPLACE", LIBRARY], ["ACL", "SETUSER", "u", "on", ">p"]):
            self.same(self.admin, *words)
        sha1 = self.same(self.admin, "SCRIPT", "LOAD", SCRIPT)
        user = self.pair()
        self.same(user, "SELECT", database)
        self.same(user, "auth", "u", "wrong")
        self.same(user, "AUTH", "u", "p")
        refused = []
        for _ in range(ROUNDS):
            self.change_user()
            self.same(self.admin, "ACL", "SETUSER", "u", "+multi", "+exec", "(+@scripting ~{t})")
            for _ in range(3):
                refused.append(isinstance(self.same(user, *self.call()), ReplyError))
            name, *args = self.call()
            self.same(user, "EVAL", "return redis.pcall('%s', unpack(ARGV))" % name, 1, "{t}", *args)
            self.same(user, "EVAL", "return redis.acl_check_cmd(unpack(ARGV))", 1, "{t}", *self.call())
            self.same(user, "FCALL", "any", 1, "{t}", *self.call())
            if database == 0:  # elsewhere the errors of a user with all rights name line 1
                self.same(user, "EVALSHA", sha1, 1, "{t}", *self.call())
            self.transaction(user)
            self.same(self.admin, "ACL", "LOG", 20, seen=without_time_and_client)
            self.same(self.admin, "ACL", "LOG", "RESET")
        self.assertEqual(set(refused), {True, False})

    def test_commands(self):
        self.run_commands(0)

    def test_commands_in_a_numbered_database(self):
        self.run_commands(3)
