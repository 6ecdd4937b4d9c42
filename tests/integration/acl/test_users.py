"""ACL behavior that cannot be compared with a single Redis (test_users_random.py covers the rest).

Covers permission bypasses, script sandbox escapes, limits, ACL files, and users shared through the metadata service.
"""

import hashlib
import os
import re
import signal
import subprocess
import time

import pytest

import harness
import web
from harness import ReplyError, wait_until
from meta_harness import SECRET, MetaCluster

NO_KEY = ("NOPERM this user has no permissions to access one of the keys", "NOPERM No permissions to access a key")
NO_COMMAND = ("NOPERM this user has no permissions to run", "NOPERM User ")
IN_SCRIPT = "ERR The user executing the script can't"
ESCAPES = [  # each one tries to read KEY
    "return redis.call('get',KEY)",
    "return server.call('get',KEY)",
    "return redis['ca'..'ll']('g'..'et',KEY)",
    "return _G.redis.call('get',KEY)",
    "return getfenv(0).redis.call('get',KEY)",
    "return loadstring('return redis')().call('get',KEY)",
    "local t='return redis' return load(function() local s=t t=nil return s end)().call('get',KEY)",
    "return getmetatable(redis).__index.call('get',KEY)",
    "redis.call=nil return redis.call('get',KEY)",
    "local r=... return r.call('get',KEY)",
    "local r=(...)() return r.call('get',KEY)",
    "return coroutine.wrap(redis.call)('get',KEY)",
    "KEYS[1]=KEY return redis.call('get',KEYS[1])",
    "KEYS[1]=KEY end)() or (function() return redis.call('get',KEYS[1])",
    "#!lua\nreturn redis.call('get',KEY)",
    "return redis.call('get\\0',KEY)",
    "return redis.call('set',KEY,'hidden','get\\0')",
]


class UsersTest(harness.ProxyTest):
    PRIMARIES = 2
    DIRECTIVES = {"workers": 2}

    def setUp(self):
        self.admin = self.client()

    def connect(self, proxy=None, name=None, password="pw"):
        c = (proxy or self.proxy).client(password=None)
        self.addCleanup(c.close)
        if name:
            c.ok("AUTH", name, password)
        return c

    def user(self, rules, name="ann"):
        """Creates a user and returns a connection that is authenticated as that user."""
        self.admin.ok("ACL", "SETUSER", name, "reset", "on", ">pw", *rules.split())
        self.addCleanup(self.admin, "ACL", "DELUSER", name)
        return self.connect(name=name)

    def assertClosed(self, c):
        self.assertEqual(c.read_until_close(), b"")

    def try_escapes(self, c, key, *declared):
        for text in ESCAPES:
            self.assertIsInstance(c("EVAL", re.sub(r"\bKEY\b", repr(key), text), len(declared), *declared), ReplyError, text)
        self.assertEqual(c("EVAL", "return redis.call('set',KEYS[1],1)", len(declared), *declared), b"OK")


@pytest.mark.core
class ServerRules(UsersTest):
    """Categories and rules that depend on the shards' server."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.reference_server = harness.Server().start()
        cls.addClassCleanup(cls.reference_server.kill)
        cls.reference = cls.reference_server.client()
        cls.addClassCleanup(cls.reference.close)

    def assertSame(self, *argv):
        got, want = self.admin(*argv), self.reference(*argv)
        if argv[1] == "CAT":
            got, want = ({name.lower() for name in names} for names in (got, want))
        self.assertEqual(repr(got) if isinstance(got, ReplyError) else got, repr(want) if isinstance(want, ReplyError) else want, argv)
        return want

    def test_categories_come_from_the_nodes(self):
        def listed(client):
            return [{name.lower() for name in client.ok("ACL", "CAT", *args)} for args in ((), ("slow",))]

        wait_until(lambda: listed(self.admin) == listed(self.reference), what="the proxy to learn the nodes' commands")
        self.addCleanup(self.admin, "ACL", "DELUSER", "ann")
        for category in self.assertSame("ACL", "CAT"):
            self.assertSame("ACL", "CAT", category)
            self.assertSame("ACL", "SETUSER", "ann", "reset", b"+@" + category)
        self.assertSame("ACL", "SETUSER", "ann", "+@nosuch")
        if b"array" in self.reference("ACL", "CAT"):
            c = self.user("~a* +@array -ardel +eval")
            self.assertEqual(c("ARSET", "a", 0, "v"), 1)
            self.assertEqual(c("EVAL", "return redis.call('ARGET', KEYS[1], 0)", 1, "a"), b"v")
            for argv in (("ARGET", "b", 0), ("ARDEL", "a", 0), ("GET", "a")):
                self.assertError(c(*argv), "NOPERM")
                self.assertNotEqual(self.admin("ACL", "DRYRUN", "ann", *argv), b"OK")
            self.assertError(self.user("~* +@all -@array", "bob")("ARGET", "a", 0), "NOPERM")

    def test_denials_match_server_wording(self):
        rules = "~a* &c +get +publish"
        self.reference.ok("ACL", "SETUSER", "ann", "reset", "on", ">pw", *rules.split())
        ours = self.user(rules)
        with self.reference_server.client() as theirs:
            theirs.ok("AUTH", "ann", "pw")
            for argv in (("set", "a", 1), ("get", "b"), ("publish", "d", 1)):
                self.assertEqual(repr(ours(*argv)), repr(theirs(*argv)))
                self.assertSame("ACL", "DRYRUN", "ann", *argv)

    def test_database_rule_syntax(self):
        self.addCleanup(self.admin, "ACL", "DELUSER", "ann")
        for rule in ("db=3,1,1", "DB=02", "resetdbs", "alldbs", "(db=2 +get ~*)", "db=", "db=1,", "db=,1", "db=a", "db=-1", "db=99999999999"):
            if self.assertSame("ACL", "SETUSER", "ann", "reset", rule) == b"OK":
                self.assertEqual(self.admin("ACL", "GETUSER", "ann")[4:], self.reference("ACL", "GETUSER", "ann")[4:])

    def test_database_rules_are_enforced(self):
        if isinstance(self.reference("ACL", "SETUSER", "probe", "db=1"), ReplyError):
            self.skipTest("the server has no db= rules")
        cluster, meta = harness.Cluster(2), MetaCluster(1)  # MOVE needs the metadata service
        self.addCleanup(cluster.stop)
        self.addCleanup(meta.close)
        meta.attach(cluster)
        self.proxy = self.start_proxy({"meta-nodes": meta.addresses(), "meta-secret": SECRET}, cluster)
        wait_until(lambda: self.proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")
        self.admin = self.client()
        rules = "+@all db=1,3 ~* (+@all db=2 ~two*)"
        self.reference("ACL", "SETUSER", "ann", "reset", "on", ">pw", *rules.split())
        ours = self.user(rules)
        steps = ("GET a, PING, DBSIZE, SELECT 4, SELECT 99, SELECT 1, SET a 1, MOVE a 0, COPY a b DB 4, COPY a b DB 3, MOVE a 3, FLUSHALL, "
                 "FLUSHDB, MULTI, SELECT 0, EXEC, SELECT 2, GET two, SELECT 3, MGET a b, SELECT 0")  # fmt: skip
        with self.reference_server.client() as theirs:
            theirs.ok("AUTH", "ann", "pw")
            for step in steps.split(", "):
                self.assertEqual(repr(ours(*step.split())), repr(theirs(*step.split())), step)
        self.assertIn(b"database", self.admin("ACL", "LOG", 1)[0])
        self.assertSame("ACL", "DRYRUN", "ann", "select", "5")
        call = "return redis.call(unpack(ARGV))"
        self.assertEqual(ours("EVAL", call, 0, "GET", "a"), b"1")
        for step in ("FLUSHALL", "SELECT 0", "MOVE a 0", "COPY a b DB 0"):
            self.assertIsInstance(ours("EVAL", call, 0, *step.split()), ReplyError, step)
        ours.ok("SELECT", 2)
        self.assertIsNone(ours("EVAL", call, 0, "GET", "two"))
        self.assertIsInstance(ours("EVAL", call, 0, "GET", "a"), ReplyError)
        zero = self.user("+@all db=0 ~*", "bob")
        self.assertEqual(zero("SORT", "list"), [])
        self.assertError(zero("EVAL", call, 0, "CLUSTER", "GETKEYSINSLOT", 0, 1), IN_SCRIPT + " run this command")
        self.assertError(zero("SORT", "list", "GET", "x*"), "NOPERM")
        self.assertIn("ACL", zero("EVAL", call, 1, "list", "SORT", "list", "GET", "x*").text)


@pytest.mark.core
@pytest.mark.ci
class Permissions(UsersTest):
    DIRECTIVES = {"workers": 2, "family": ["carts", "cart:{*}:*"], "request-timeout": 30000}  # a 3 MB script is slow on a loaded host

    def test_large_values(self):
        c = self.user("+@all ~mine %W~drop &news")
        for size in (100_000, 3_000_000):
            value = b"x" * size
            self.assertEqual([c("SET", "mine", value), c("SET", "drop", value)], [b"OK", b"OK"])
            for args in (["SET", "other", value], ["SET", "drop", value, "GET"], ["SET", "drop", 1, b"GET\0" + value],
                          ["MSET", "mine", value, "other", 1], ["GET", value]):  # fmt: skip
                self.assertError(c(*args), NO_KEY)
            self.assertError(c("PUBLISH", "other", value), "NOPERM")
            self.assertError(c("EVAL", b"return redis.call('get','other') --" + value, 0), IN_SCRIPT)
        self.assertEqual(self.admin("EXISTS", "other"), 0)

    def test_script_sort_patterns_cannot_reach_internal_keys(self):
        c = self.user("+@all -keys ~*")
        self.assertError(c("EVAL", "return redis.pcall('sort',KEYS[1],'GET',ARGV[1])", 1, "{t}a", "keyway:{t}*"), IN_SCRIPT)

    def test_checks_keys_in_options(self):
        c = self.user("+@all ~{t}a")
        for database in (0, 2):
            c.ok("SELECT", database)
            for text in ("SORT {t}a BY store STORE {t}b", "GEORADIUS {t}a 0 0 1 m STOREDIST {t}b", "PFMERGE {t}b {t}a",
                         "XREADGROUP GROUP g {t}a COUNT 1 STREAMS {t}b 0"):  # fmt: skip
                self.assertError(c(*text.split()), NO_KEY)
                self.assertError(c("EVAL", "return redis.pcall(unpack(ARGV))", 1, "{t}a", *text.split()), IN_SCRIPT)
            for option in ("BY", "GET"):
                denial = "ERR %s option of SORT denied due to insufficient ACL" % option
                self.assertError(c("SORT", "{t}a", option, "{t}*"), denial)
                self.assertError(c("EVAL", "return redis.pcall('sort',KEYS[1],ARGV[1],'{t}*')", 1, "{t}a", option), denial)

    def test_scripts_cannot_escape_permissions(self):
        c = self.user("+@all ~{t}mine ~cart:1:mine %W~*")
        for database, prefix in ((0, "{t}"), (0, "cart:1:"), (4, "{t}")):
            for one in (c, self.admin):
                one.ok("SELECT", database)
            self.admin.ok("SET", prefix + "other", "hidden")
            self.try_escapes(c, prefix + "other", prefix + "mine")

    def test_patterns_do_not_expose_internal_key_names(self):
        self.assertNoErrors(self.admin.pipeline([["SELECT", 3], ["SET", "secret", "hidden"]]))
        for rules in ("~*", "~*{*}* ~<*", "~{* ~<db* ~key*"):
            c, text = self.user("+@all -select " + rules), "return redis.call('exists',ARGV[1])"
            for name in ("{db3q}secret", "<db12i>a", "keyway:{db3q}l", "keyway:fence:{db3q}"):
                self.assertError(c("EVAL", text, 1, "key{db3q}", name), IN_SCRIPT)
            self.assertEqual(c("EVAL", text, 1, "{db3a}", "{db3a}"), 0)
        for one, text in ((c, "MOVE {db3q}secret 2"), (c, "COPY {db3q}secret {a} DB 2"), (self.admin, "COPY secret {db2s}a DB 0")):
            self.assertError(one(*text.split()), "ERR Key names that begin with")

    def test_pattern_matching_family_hash_tag(self):
        self.admin.ok("SET", "cart:7:other", "hidden")
        c, text = self.user("+@all ~*{7}*"), "return redis.call('get',ARGV[1])"
        self.assertIsNone(c("GET", "cart:{7}:other"))
        self.assertNotEqual(c("EVAL", text, 1, "{7}", "cart:{7}:other"), b"hidden")
        c.ok("SET", "{7}", "mine")
        self.assertEqual([c("EVAL", text, 1, "{7}", "{7}"), c("EVAL", "return ARGV", 0, "a")], [b"mine", [b"a"]])

    def test_scripts_are_checked_during_monitor(self):
        monitor, c = self.client(), self.user("+@all ~mine")
        monitor.ok("MONITOR")
        self.assertError(c("EVAL", "return redis.call('get','other')", 0), IN_SCRIPT)
        self.assertTrue(monitor.read().endswith(b'''"EVAL" "return redis.call('get','other')" "0"'''))

    def test_rejects_script_loaded_only_on_nodes(self):
        sha1 = [node("SCRIPT", "LOAD", "return redis.call('dbsize')") for node in self.cluster.nodes][0]
        c = self.user("+evalsha +fcall")
        self.assertError(c("EVALSHA", sha1, 0), "NOSCRIPT")
        self.assertError(c("FCALL", "nosuch", 0), "ERR Function not found")

    def test_reloads_scripts_flushed_from_nodes(self):
        c = self.user("+@all ~mine*")
        sha1 = c.ok("SCRIPT", "LOAD", "return redis.call('incr',KEYS[1])")
        self.assertEqual(c("EVALSHA", sha1, 1, "mine:lost"), 1)
        for node in self.cluster.nodes:
            node("SCRIPT", "FLUSH")
        self.assertEqual(c("EVALSHA", sha1, 1, "mine:lost"), 2)

    def test_scripts_in_transactions(self):
        c, text = self.user("+@all ~{t}*"), "return redis.pcall('exists',ARGV[1])"
        replies = c.pipeline([["MULTI"], ["EVAL", text, 1, "{t}", "{t}no"], ["EVAL", text, 1, "{t}", "x{t}"], ["EXEC"]])[-1]
        self.assertEqual(replies, [0, ReplyError(IN_SCRIPT + " access at least one of the keys mentioned in the command arguments")])
        self.assertEqual(self.admin("ACL", "LOG")[0][3:8:2], [b"key", b"lua", b"x{t}"])
        c.pipeline([["MULTI"], ["EVAL", text, 1, "{t}", "{t}no"]])
        self.admin.ok("ACL", "SETUSER", "ann", "-exists")
        self.assertError(c("EXEC")[0], "NOPERM ACLs rules changed")

    def test_new_key_patterns_apply_to_queued_transaction_in_each_database(self):
        c = self.user("+@all ~*")
        c.pipeline([["MULTI"], ["SELECT", 3], ["EXISTS", "mine"], ["EXISTS", "other"], ["SELECT", 4], ["EXISTS", "mine"]])
        self.admin.ok("ACL", "SETUSER", "ann", "resetkeys", "~mine", "~{*")
        replies = c("EXEC")
        self.assertError(replies.pop(2), "NOPERM ACLs rules changed")
        self.assertEqual(replies, [b"OK", 0, b"OK", 0])

    def test_a_transaction_finishes_after_it_revokes_exec(self):
        c = self.user("+@all ~*")
        replies = c.pipeline([["MULTI"], ["SET", "mine", 1], ["ACL", "SETUSER", "ann", "-exec"], ["EXEC"]])
        self.assertEqual(replies[-1], [b"OK", b"OK"])

    def test_library_functions_are_checked(self):
        harness.load_library(self.proxy)
        c = self.user("+@all -del ~once")
        self.assertEqual(c("FCALL", "kw_once_begin", 1, "once", "me", 60000), [b"run", 60000])
        self.assertError(c("FCALL", "kw_once_cancel", 1, "once", "me"), IN_SCRIPT)

    def test_admin_commands_require_permission(self):
        for rules in ("+@read +@write +@lock", "+@all -@keyway", "+@all -@admin", "+@all -@dangerous"):
            c = self.user(rules + " ~*")
            for text in ("KEYWAY CLIENTS", "CONFIG SET timeout 0", "CLIENT KILL ID 1", "LOCK FORCE a", "ACL SETUSER ann +@all"):
                self.assertError(c(*text.split()), NO_COMMAND)
        self.assertLessEqual(set(self.admin("ACL", "CAT", "keyway")) - set(self.admin("ACL", "CAT", "admin")), {b"keyway", b"lock|force"})
        c = self.user("+keyway|clients +client|list")
        c.ok("KEYWAY", "CLIENTS")
        self.assertError(c("KEYWAY", "SLOWLOG", "RESET"), NO_COMMAND)

    @pytest.mark.core
    def test_admin_commands_need_the_permission_that_they_resemble(self):
        def denial(*command):
            return self.admin.ok("ACL", "DRYRUN", "ann", *command).decode()

        for name, commands in {
            "config|set": "CONFIG SET a b, CONFIG DEL a, NODECONFIG DEL a, FAMILY SET a b, FAMILY LEARN a b, FAMILY DEL a",
            "config|get": "CONFIG GET a, LINEAR CONFIG GET a, NODECONFIG LIST, FAMILY LIST",
            "shutdown": "DRAIN START, DRAIN CANCEL, UPGRADE",
            "cluster|setslot": "REBALANCE, RESHARD 1, CANCEL move, PAUSE move, RESUME move",
            "cluster|failover": "FAILOVER PAUSE, FAILOVER RESUME",
            "client|list": "CLIENTS",
            "slowlog|get": "SLOWLOG GET, CULPRITS, HOTKEYS, LOG",
            "info": "METRICS, linear status",
        }.items():
            for command in commands.split(", "):
                self.user("+@all ~* -" + name)
                self.assertIn("the '%s' command" % name, denial("KEYWAY", *command.split()), command)
                self.user("+keyway +" + name)
                self.assertEqual(denial("KEYWAY", *command.split()), "OK", command)

        c = self.user("+keyway +lock ~*")
        for line in self.admin("KEYWAY", "HELP")[3:-2:2]:
            self.assertError(c("KEYWAY", *line.split()[:2]), NO_COMMAND)
        self.assertError(c("LOCK", "FORCE", "a"), NO_COMMAND)
        c.ok("KEYWAY", "HELP")

    def test_statistics_do_not_reveal_other_users(self):
        self.user("+@all ~*", "billing").ok("EVAL", harness.LUA_BUSY + "busy(0.05)", 1, "invoice:1")
        wait_until(lambda: "billing" in repr(self.admin("KEYWAY", "CULPRITS", -1)))
        subcommands = {line.split()[0] for line in self.admin("KEYWAY", "HELP")[1::2]}
        self.assertLessEqual({b"CULPRITS", b"LINEAR", b"MEMORYSCAN", b"METRICS"}, subcommands)
        for rules in ("+@read +@write +info", "+@all -@keyway", "+@all -@admin", "+@all -@dangerous"):
            c = self.user(rules + " ~ann:*")
            for subcommand in subcommands:
                self.assertError(c("KEYWAY", subcommand), NO_COMMAND)
        c = self.user("+info +keyway|metrics")
        self.assertNotRegex(c.ok("KEYWAY", "METRICS") + c.ok("INFO", "everything"), b"billing|invoice")
        self.assertError(c("KEYWAY", "CULPRITS"), NO_COMMAND)

    def test_clients_by_user(self):
        c = self.user("+@all")
        self.assertIn(b" user=ann ", c("CLIENT", "INFO"))
        self.assertError(self.admin("CLIENT", "KILL", "USER", "bob"), "ERR No such user")
        self.assertEqual(self.admin("CLIENT", "KILL", "USER", "ann"), 1)
        self.assertClosed(c)

    def test_commands_after_deleting_own_user_do_not_run(self):
        c = self.user("+acl")
        c.send(harness.encode("ACL", "DELUSER", "ann") + harness.encode("SET", "late", 1))
        self.assertEqual(c.read_until_close(), b":1\r\n")
        self.assertEqual(self.admin("EXISTS", "late"), 0)


@pytest.mark.core
class Limits(UsersTest):
    def test_connections(self):
        first, second = self.user("+@all max-connections=1"), self.connect()
        first.ok("AUTH", "ann", "pw")
        self.assertError(second("AUTH", "ann", "pw"), "LIMIT User 'ann' has reached max-connections=1")
        first.close()
        wait_until(lambda: second("AUTH", "ann", "pw") == b"OK")
        self.assertEqual(self.admin("ACL", "GETUSER", "ann")[-2:], [b"limits", b"max-connections=1"])

    def test_select_at_the_connection_limit(self):
        """A client that ignored an error would continue in database 0."""
        self.user("+@all ~* -select")
        self.admin.ok("ACL", "SETUSER", "default", "max-connections=1")
        self.addCleanup(self.admin, "ACL", "SETUSER", "default", "max-connections=0")
        allowed, denied = self.connect(), self.connect()
        for c in (allowed, denied):
            self.assertEqual(c("SELECT", 3), b"OK")
            self.assertError(c("GET", "k"), "LIMIT")
        self.assertError(denied("AUTH", "ann", "pw"), "WRONGPASS")
        self.assertClosed(denied)
        self.admin.ok("ACL", "SETUSER", "default", "max-connections=0")
        self.assertIn(b" db=3 ", allowed.ok("CLIENT", "INFO"))

    def test_reset_leaves_a_database_that_the_default_user_may_not_select(self):
        c = self.user("+@all ~*")
        c.ok("SELECT", 3)
        self.admin.ok("ACL", "SETUSER", "default", "-select")
        self.addCleanup(self.admin, "ACL", "SETUSER", "default", "+@all")
        self.assertEqual(c.pipeline([("RESET",), ("ACL", "WHOAMI")]), [b"RESET", b"default"])

    def test_requests(self):
        start = time.monotonic()
        clients = [self.user("+@all ~* max-requests=20"), self.connect(name="ann")]
        replies = [reply for c in clients for reply in c.pipeline([["INCR", "n"]] * 500)]
        ran = int(self.admin("GET", "n"))
        self.assertTrue(20 <= ran <= 21 + 20 * (time.monotonic() - start), ran)
        self.assertEqual(sum(isinstance(reply, ReplyError) and reply.code == "LIMIT" for reply in replies), 1000 - ran)
        replies = clients[0].pipeline([["MULTI"]] + [["INCR", "n"]] * 500 + [["EXEC"]])
        self.assertError(replies[-1], "EXECABORT")
        self.assertNoErrors(self.admin.pipeline([["PING"]] * 500))
        wait_until(lambda: clients[0]("PING") == b"PONG")

    def test_bytes(self):
        for name, args in (("writer", ["SET", "big", "x" * 2_000_000]), ("reader", ["GET", "big"])):
            c = self.user("+@all ~* max-bytes=1kb", name)
            c.ok(*args)
            self.assertError(c("PING"), "LIMIT User '%s' exceeded max-bytes=1024" % name)
        c = self.user("+@all max-bytes=1kb")
        c.pipeline([["PING"]] * 2000)  # would block the user for minutes if error replies counted
        wait_until(lambda: c("PING") == b"PONG")


class Files(UsersTest):
    def write(self, text, path=None):
        path = path or os.path.join(harness.temp_dir("users"), "file")
        with open(path, "w") as f:
            f.write(text)
        return path

    def test_aclfile(self):
        path = self.write("user ann on >pw +@all ~a (+get ~b)\n")
        proxy = self.start_proxy({"aclfile": path})
        admin, ann = self.connect(proxy), self.connect(proxy, "ann")
        admin.ok("ACL", "SETUSER", "bob", "on", ">pw", "%RW~*", "~x", "+@read", "-get")
        admin.ok("ACL", "SAVE")
        listed = admin("ACL", "LIST")
        self.assertEqual(os.stat(path).st_mode & 0o007, 0)
        with harness.Server(config={"aclfile": path}) as redis:
            self.assertEqual(redis("ACL", "USERS"), [b"ann", b"bob", b"default"])
        self.assertError(self.connect(self.start_proxy({"aclfile": path, "requirepass": "later"}))("PING"), "NOAUTH")
        admin.ok("ACL", "DELUSER", "bob")
        admin.ok("ACL", "LOAD")
        self.assertClosed(ann)
        self.write("user eve on\nuser eve\nuser joe +nosuch\n", path)
        self.assertError(admin("ACL", "LOAD"), "ERR WARNING: Duplicate user 'eve' found on line 2. %s:3: Unknown command" % path)
        self.assertEqual(admin("ACL", "LIST"), listed)

    def test_config_rewrite(self):
        port = harness.free_port()
        nodes = harness.directive_lines({"cluster-nodes": self.cluster.nodes[0].addr, **harness.LOGIN})
        path = self.write("port %d\n%suser ann on >plain-word +@all\nuser eve on\n" % (port, nodes))
        proxy = self.start_proxy(argv=[path], port=port)
        c = self.connect(proxy, "ann", "plain-word")
        self.assertNoErrors(c.pipeline([["ACL", "SETUSER", "bob", '~a"\\b', "(+get ~b)", "max-requests=5"], ["ACL", "DELUSER", "eve"],
                                        ["CONFIG", "REWRITE"], ["CONFIG", "REWRITE"]]))  # fmt: skip

        def users(client):
            client.ok("GET", "k")  # the format depends on the nodes' version, which the proxy knows after this
            return client("ACL", "LIST")

        listed = users(self.connect(proxy))
        proxy.terminate()
        proxy.wait()
        self.assertEqual(users(self.connect(proxy.start())), listed)
        with open(path) as f:
            self.assertNotIn("plain-word", f.read())

    def test_cli_with_default_user_disabled(self):
        proxy = self.start_proxy({"user": ["ops", "on", ">pw", "+@all", "~*"]})
        self.connect(proxy).ok("ACL", "SETUSER", "default", "off")
        login = {"KEYWAY_PROXY_USER": "ops", "KEYWAY_PROXY_PASSWORD": "pw", "KEYWAY_REQUIREPASS": "another"}
        for args in (["databases"], ["families", "list"], ["library", "load"]):
            argv = [harness.bin_path("keyway-cli"), *args, "--port", str(proxy.port)]
            codes = [subprocess.run(argv, env={**os.environ, **more}, capture_output=True, check=False).returncode for more in ({}, login)]
            self.assertEqual(codes, [1, 0], args)

    def test_invalid_users_abort_startup(self):
        for flags, message in (("--user a >plain-word -flushal", "-flushal': Unknown command"), ("--user a plain-word", "Syntax error"),
                            ("--user a --user a", "Duplicate user"), ("--aclfile nosuch", "opening file"),
                            ("--user a --aclfile x", "not both")):  # fmt: skip
            argv = ["--port", str(harness.free_port()), "--cluster-nodes", self.cluster.nodes[0].addr, *harness.directive_args(harness.LOGIN)] + flags.split()
            proxy = harness.Proxy(argv=argv, wait=False)
            self.assertIn(proxy.wait(), (1, 2))
            self.assertIn(message, proxy.log())
            self.assertNotIn("plain-word", proxy.log())


@pytest.mark.tsan
@pytest.mark.core
@pytest.mark.ci
class SharedUsers(UsersTest):
    """Each test starts its own metadata service and two proxies."""

    def setUp(self):
        for node in self.cluster.nodes:  # an earlier test's marker would tell the proxies that the users were lost
            node("FUNCTION", "FLUSH")
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        self.proxy, self.other = self.new_proxy(), self.new_proxy()
        super().setUp()

    def new_proxy(self, more=None, **kw):
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 2}
        proxy = self.start_proxy({**settings, **(more or {})}, **kw)
        if self.meta.running():  # on a slow host, the proxy may start before it reaches the service
            c = self.connect(proxy)
            wait_until(lambda: "default" in str(c("ACL", "DELUSER", "default")), 30, "the users to be read")
        return proxy

    def wait_in_sync(self):
        c = self.connect(self.other)
        wait_until(lambda: c("ACL", "LIST") == self.admin("ACL", "LIST"))

    def test_changes_propagate_to_other_proxy(self):
        self.user("+@all ~* &a &b >plain-word")
        self.wait_in_sync()
        loses, keeps, blocked = (self.connect(self.other, "ann") for _ in range(3))
        loses.ok("SUBSCRIBE", "a")
        keeps.ok("SUBSCRIBE", "b")
        blocked.send(harness.encode("BLPOP", "nothing", 0))
        backup = self.meta.leader().keyway("BACKUP")
        self.assertIn(hashlib.sha256(b"plain-word").hexdigest().encode(), backup)
        self.assertNotIn(b"plain-word", backup)
        self.admin.ok("ACL", "SETUSER", "ann", "resetchannels", "&b")
        self.assertClosed(loses)
        keeps.ok("PING")
        self.admin.pipeline([["ACL", "DELUSER", "ann"], ["ACL", "SETUSER", "ann", "on", "+@all", "&*"]])
        self.assertClosed(keeps)
        self.assertClosed(blocked)

    def test_concurrent_changes_are_not_lost(self):
        clients = [self.connect(proxy) for proxy in (self.proxy, self.other) * 2]
        for n, c in enumerate(clients):
            c.send(b"".join(harness.encode("ACL", "SETUSER", "ann", "~%d:%d" % (n, i)) for i in range(15)))
        for c in clients:
            self.assertNoErrors(c.read_n(15))
        self.wait_in_sync()
        self.assertEqual(self.admin("ACL", "LIST")[0].count(b"~"), 60)

    def test_config_file_only_seeds_users(self):
        lines = {"user": ["ann", "on", ">pw", "+ping"]}
        self.connect(self.new_proxy(lines), "ann")
        self.assertEqual(self.admin("ACL", "DELUSER", "ann"), 1)
        self.assertError(self.connect(self.new_proxy(lines))("AUTH", "ann", "pw"), "WRONGPASS")

    def test_metadata_service_unavailable(self):
        ann, node = self.user("+@all ~*"), self.meta.leader()
        self.admin.ok("ACL", "SETUSER", "default", "-get")
        wait_until(lambda: all(shard("FUNCTION", "LIST") for shard in self.cluster.nodes), 30)
        node.kill()
        self.assertError(ann("ACL", "SETUSER", "ann", "off"), "NOQUORUM")
        self.connect(name="ann").ok("GET", "k")
        port = harness.free_port()
        late = self.new_proxy({"metrics-port": port}, wait=False)
        wait_until(lambda: "No clients are served" in late.log() and isinstance(self.connect(late)("PING"), ReplyError))
        self.assertEqual([web.get(port, path).status for path in ("/readyz", "/status.json")], [503, 401])
        c = self.connect(late)
        self.assertError(c("GET", "k"), "LOADING")
        self.assertError(c("AUTH", "ann", "pw"), "LOADING")
        self.assertEqual(c("SELECT", 3), b"OK")
        isolated = self.connect(self.new_proxy({"cluster-nodes": ""}))  # cannot query the shards either
        isolated.ok("SELECT", 0)
        for text in ("CONFIG SET requirepass-also mine", "ACL SETUSER eve on", "LOCK FORCE a"):
            self.assertError(isolated(*text.split()), "NOQUORUM Keyway has not loaded the users")
        node.start()
        self.assertClosed(isolated)
        wait_until(lambda: c("PING") == b"PONG")
        self.assertError(c("GET", "k"), NO_COMMAND)
        self.assertIn(b" db=3 ", c.ok("CLIENT", "INFO"))
        c.ok("ACL", "SETUSER", "default", "+@all")
        wait_until(lambda: not any(shard("FUNCTION", "LIST") for shard in self.cluster.nodes), 30)

    def test_ok_means_that_the_other_proxy_enforces_the_change(self):
        self.user("+@all ~*")
        ann = self.connect(self.other, "ann")
        for _ in range(30):
            self.admin.ok("ACL", "SETUSER", "ann", "-get")
            self.assertError(ann("GET", "k"), NO_COMMAND)
            self.admin.ok("ACL", "SETUSER", "ann", "+get")
            ann.ok("GET", "k")

    @pytest.mark.long
    def test_a_frozen_proxy_enforces_the_change_when_it_returns(self):
        self.user("+@all ~* &*")
        writer, subscriber = (self.connect(self.other, "ann") for _ in range(2))
        subscriber.ok("SUBSCRIBE", "news")
        with self.other.frozen():
            self.admin.ok("ACL", "SETUSER", "ann", "-set", "resetchannels")
            self.admin.ok("CONFIG", "SET", "requirepass", "secret")
            self.admin.ok("PUBLISH", "news", "confidential")
            stranger = self.connect(self.other)
            for c in (writer, stranger):
                c.send(harness.encode("SET", "planted", 1))
        self.assertError(writer.read(), NO_COMMAND)
        self.assertClosed(subscriber)
        self.assertError(stranger.read(), "NOAUTH")
        self.assertEqual(self.admin("EXISTS", "planted"), 0)

    def accepted(self, *proxies):
        """Returns the passwords that all of these proxies accept. They must agree."""
        (passwords,) = {" ".join(p for p in ("file", "old", "new") if self.connect(proxy)("AUTH", p) == b"OK") for proxy in proxies}
        return passwords

    def test_config_set_requirepass(self):
        self.admin.ok("CONFIG", "SET", "requirepass", "old")
        self.assertError(self.connect(self.other)("GET", "k"), "NOAUTH")
        self.assertEqual(self.accepted(self.proxy, self.other), "old")
        self.admin.ok("CONFIG", "SET", "requirepass", "new", "requirepass-also", "old")
        self.assertEqual(self.accepted(self.proxy, self.other), "old new")
        self.assertError(self.admin("CONFIG", "SET", "requirepass", "file", "timeout", "x"), "ERR")
        self.admin.ok("CONFIG", "SET", "requirepass-also", "")
        self.assertEqual(self.accepted(self.proxy, self.other), "new")

        late, _ = self.start_from_file({"requirepass": "file"}, "new")
        self.assertEqual(self.accepted(late), "new")
        self.admin.ok("CONFIG", "SET", "requirepass", "")
        self.assertEqual((self.connect(self.other)("PING"), self.accepted(late)), (b"PONG", "file"))
        self.admin.ok("ACL", "SETUSER", "default", "nopass", "-lolwut")
        self.assertEqual(self.accepted(late), "file")

        self.meta.leader().kill()
        self.assertError(self.admin("CONFIG", "SET", "requirepass", "old"), ("NOQUORUM", "INDOUBT"))
        self.assertEqual(self.admin("CONFIG", "GET", "requirepass"), [b"requirepass", b""])

    def test_no_proxy_brings_back_a_revoked_password(self):
        self.admin.ok("CONFIG", "SET", "requirepass", "old")
        other = self.connect(self.other, "default", "old")
        self.assertEqual(other("CONFIG", "GET", "requirepass"), [b"requirepass", b"(redacted)"])
        self.admin.ok("CONFIG", "SET", "requirepass-also", "old")
        self.admin.ok("CONFIG", "SET", "requirepass", "new")
        self.assertEqual(self.accepted(self.proxy, self.other), "old new")
        other.ok("CONFIG", "SET", "requirepass-also", "")
        self.assertEqual(self.accepted(self.proxy, self.other), "new")
        self.admin.ok("CONFIG", "SET", "requirepass", "file")
        self.assertEqual(self.accepted(self.proxy, self.other), "file")
        other.ok("CONFIG", "SET", "requirepass", "")
        self.assertEqual(self.connect(self.proxy)("PING"), b"PONG")

    def start_from_file(self, passwords, accepted):
        """Returns a proxy, and a function that replaces the passwords in its file."""
        path, port = os.path.join(harness.temp_dir("config"), "proxy.conf"), harness.free_port()
        settings = {"port": port, "meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "metrics-port": 0, **self.cluster.login}

        def write(passwords):
            with open(path, "w") as f:
                f.write(harness.directive_lines({**settings, **passwords}))

        write(passwords)
        proxy = self.start_proxy({"requirepass": accepted}, argv=[path], port=port)
        wait_until(lambda: "default" in str(self.connect(proxy, "default", accepted)("ACL", "DELUSER", "default")), 30, "the users")
        return proxy, write

    def test_rotation_by_reload(self):
        (first, write), (second, _) = (self.start_from_file({"requirepass": "old"}, "old") for _ in range(2))

        def reload(passwords, expected):
            write(passwords)
            first.proc.send_signal(signal.SIGHUP)
            wait_until(lambda: [self.accepted(first), self.accepted(second)] == expected, what=str(expected))

        reload({"requirepass": "file", "requirepass-also": "old"}, ["file old", "old"])
        reload({"requirepass": "file"}, ["file", "old"])
        self.admin.ok("CONFIG", "SET", "requirepass", "old")
        reload({"requirepass": "new", "requirepass-also": "old"}, ["old new"] * 2)
        reload({"requirepass": "new"}, ["new"] * 2)

    def test_rotation_by_restart(self):
        self.admin.ok("CONFIG", "SET", "requirepass", "old")
        self.start_from_file({"requirepass": "new", "requirepass-also": "old"}, "new")
        wait_until(lambda: self.accepted(self.other) == "old new", what="both passwords")
        self.start_from_file({"requirepass": "new"}, "new")
        wait_until(lambda: self.accepted(self.other) == "new", what="the end of the rotation")

    def test_acl_load_keeps_the_password_of_all_proxies(self):
        path = os.path.join(harness.temp_dir("acl"), "users.acl")
        with open(path, "w") as f:
            f.write("user ann on >pw +ping\n")
        c = self.connect(self.new_proxy({"aclfile": path}))
        self.admin.ok("CONFIG", "SET", "requirepass", "new")
        c.ok("ACL", "LOAD")
        self.assertEqual(self.accepted(self.proxy, self.other), "new")

    def test_locks(self):
        c = self.user("+@lock +set +get +del +eval ~mine* ~lock:mine*")
        token = c.ok("LOCK", "ACQUIRE", "mine", "OWNER", "me", "PX", 60000)
        c.ok("FENCED", "mine", token, "SET", "mine", 1)
        for text in ("LOCK ACQUIRE mine2 other OWNER me PX 9", "LOCK RELEASE owner OWNER me", "LOCK INFO other",
                     "FENCED other 9 SET mine 1", "FENCED mine 9 SET other 1", "SET lock:other me NX PX 9"):  # fmt: skip
            self.assertError(c(*text.split()), NO_KEY)
        self.assertError(c("FENCED", "mine", token, "INCR", "mine"), NO_COMMAND)
        c.ok("SET", "lock:mine", "me", "NX", "PX", 60000)
        self.assertError(c("EVAL", "return redis.call('del','lock:other')", 1, "lock:mine"), IN_SCRIPT)
        c.ok("EVAL", "return redis.call('set',KEYS[1],2^40,'PX',60000)", 1, "lock:mine2")
        self.admin.ok("SET", "lock:other", "it", "NX", "PX", 60000)
        c("EVAL", "unpack=function() return 'del','lock:other' end return redis.call('get',KEYS[1])", 1, "lock:mine")
        self.assertEqual(self.admin("GET", "lock:other"), b"it")
        self.assertEqual(c("EVAL", "if redis.call('get',KEYS[1])=='me' then return redis.call('del',KEYS[1]) end", 1, "lock:mine"), 1)

    def test_cross_slot_commands(self):
        c = self.user("+@all ~*mine %W~*")
        first, same_shard, other_shard = (self.cluster.key(shard, "mine", n) for shard, n in ((0, 0), (0, 1), (1, 0)))
        other = self.cluster.key(0, "other")
        self.admin.ok("MSET", other, "hidden", other_shard, "seen")
        self.assertError(c("SUNION", other_shard, other), NO_KEY)
        self.assertEqual(c("EVAL_RO", "return redis.call('get',KEYS[2])", 2, first, other_shard), b"seen")
        self.assertError(c("EVAL_RO", "return redis.call('get',ARGV[1])", 2, first, other_shard, other), IN_SCRIPT)
        if "valkey_version" not in self.cluster.nodes[0].info("server"):  # Valkey does not support cross-slot writes
            self.try_escapes(c, other, first, same_shard)
            self.try_escapes(c, other, first, other_shard)
