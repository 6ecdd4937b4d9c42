"""
Scripts see the client's key names in numbered databases and key families, however they use them. Each script also runs
on a plain server, and the replies and the resulting data must be equal.
"""

import hashlib
import itertools
import random

import pytest

import harness
import meta_harness

# (database, key prefix). The families store `fam:1:a` as `fam:{1}:a`, and `rq:a` as `{rq}:a`.
NAMESPACES = {"database": (3, "user:"), "distributed": (2, "user:"), "family": (0, "fam:1:")}
FAMILIES = ["fam", "fam:{*}:*", "--family", "rq", "{rq}:*", "--family", "log", "log:{*}:*", "stream-maxlen", "10"]

# Expressions for a key name. ARGV[1] is a name that the script does not declare.
NAMES = [
    "KEYS[1]", "KEYS[2]", "KEYS[#KEYS]", "(KEYS[1])", "KEYS[1]..':x'", "KEYS[1] .. ARGV[2]", "ARGV[1]", "'rq:'..KEYS[1]",
    "KEYS[1]:gsub('a$','c')..''", "KEYS[1]:sub(1,-2)..'c'", "KEYS[1]:upper()", "KEYS[1] and ARGV[1]", "KEYS[1]..'' and 'rq:k'",
    "KEYS[3] or KEYS[2]", "#KEYS[1]", "1.5", "'r\\113:\\107'", "[==[rq:]]]==]", "_G.KEYS[1]", "_G['KE'..'YS'][2]",
    "table.concat(KEYS,'+')", "(unpack(KEYS))", "KEYS[1]..setmetatable({},{__concat=function(a) return a:reverse() end})",
    "KEYS[1]--[[ , ]]:reverse()", "KEYS[1]-- ,\r:reverse()", "loadstring('return KEYS[2]')()",
]  # fmt: skip
FUNCTIONS = [
    "redis.call", "redis.call", "redis.call", "redis.pcall", "redis['call']", "(redis).call", "_G.redis.call", "redis --\r. call",
    "loadstring('return redis.call(...)')", "({redis.call})[1]", "coroutine.wrap(function(...) return redis.pcall(...) end)",
]  # fmt: skip
CALLS = [
    "'SET',{0},'v'", "'append',{0},ARGV[2]", "'GET',{0}", "'G\\69T',{0}", "'ECHO' and 'INCR',{0}", "'ap'..'pend',{0},{1}",
    "[[strlen]],{0}", "'ECHO',{0}", "'MSET',{0},{1},{1},{0}", "'ms'..'et',{0},1,{1},2", "'DEL',{0},{1}", "'EXISTS',{0}",
    "'COPY',{0},{1},'REPLACE'", "'LPUSH',{0},{1}", "'LMPOP',1,{0},'LEFT'", "'lm'..'pop',2,{0},{1},'LEFT'", "'XPENDING',{0},'g'",
    "'ZADD',{0},1,'m'", "'zunion'..'store',{0},1,{1}", "'OBJECT','REFCOUNT',{0}..'none'", "'bit'..'op','NOT',{0},{1}",
]  # fmt: skip
STATEMENTS = [
    "r[#r+1]={function}({call})", "r[#r+1]='<'..tostring(type({function}({call})))", "local f={function} r[#r+1]=f({call})",
    "r[#r+1]={{pcall({function},{call})}}", "do local KEYS={{ARGV[1],'rq:s'}} r[#r+1]={function}({call}) end",
    "do local redis={{call=function(_,k) return k end}} r[#r+1]=redis.call('GET',KEYS[1]) end", "r[#r+1]=''..KEYS[1]",
    "KEYS[1]=ARGV[1]", "local t=KEYS t[2]='rq:t'", "-- comment\rr[#r+1]=KEYS[1]", "r[#r+1]=''..redis.call('APPEND','rq:u','u')",
]  # fmt: skip


def generate(r):
    lines = ["local r={}"]
    for _ in range(r.choice([1, 1, 2, 3])):
        call = r.choice(CALLS).format(r.choice(NAMES), r.choice(NAMES))
        lines.append(r.choice(STATEMENTS).format(function=r.choice(FUNCTIONS), call=call))
    return r.choice(["", "", "#!lua flags=allow-cross-slot-keys\n"]) + r.choice([" ", "\n"]).join(lines) + " return r"


@pytest.mark.core
@pytest.mark.long
class ScriptNames(harness.ReferenceTest):
    NODE_TIMEOUT = 60000

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1, meta_harness.LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.leader().keyway("PUT", "config", "databases-spread", 2)
        cls.DIRECTIVES = {
            "workers": 1,
            "request-timeout": 60000,
            "databases-spread": 2,
            "family": FAMILIES,
            "meta-secret": meta_harness.SECRET,
            "meta-nodes": cls.meta.addresses(),
        }
        super().setUpClass()
        cls.meta.attach(cls.cluster)

    def setUp(self):
        self.c, self.plain = self.client(), self.reference.client()
        self.addCleanup(self.plain.close)
        a, b = self.cluster.key(0), self.cluster.key(1)
        harness.wait_until(lambda: self.c("SMOVE", a, b, "x") == 0, what="cross-slot writes to be enabled")

    def check(self, *command):
        self.assertEqual(self.c(*command), self.plain(*command), command)

    def namespaces(self):
        """Yields each namespace's key prefix, after switching both clients to its empty database."""
        for database, prefix in NAMESPACES.values():
            self.check("FLUSHALL")
            self.check("SELECT", database)
            yield prefix

    def check_data(self, context):
        names = sorted(self.plain("KEYS", "*"))
        self.assertEqual(sorted(self.c("KEYS", "*")), names, context)
        reads = [("GET", name) for name in names]
        self.assertEqual(self.c.pipeline(reads), self.plain.pipeline(reads), context)

    def check_call(self, key, *args):
        """Runs a command from a script twice: with a literal command name, and with the name in ARGV."""
        self.check("EVAL", "return redis.pcall('%s', unpack(ARGV))" % args[0], 1, key, *args[1:])
        self.check("EVAL", "return redis.pcall(unpack(ARGV))", 1, key, *args)

    @pytest.mark.long
    @pytest.mark.checker
    @pytest.mark.timeout(600)
    def test_generated_scripts(self):
        r = random.Random(harness.SEED)
        for prefix in self.namespaces():
            for i in range(200):
                text = generate(r)
                keys = r.choice([(prefix + "a", prefix + "b")] * 3 + [("{x}a", "{x}b")])
                got, want = (client("EVAL", text, 2, *keys, prefix + "d", "z") for client in (self.c, self.plain))
                if "loadstring" in text:  # an error in compiled code has another location
                    got, want = (reply.text.split(" script: ")[0] if isinstance(reply, harness.ReplyError) else reply for reply in (got, want))
                self.assertEqual(got, want, (prefix, keys, text))
                self.check_data(text)
                if i % 10 == 0:
                    self.check("FLUSHDB")

    def test_indirect_uses(self):
        for prefix in self.namespaces():
            for text in (
                "return redis.call('SET', KEYS[1]:gsub('^user:','profile:')..'', 'new')",
                "-- comment\rreturn KEYS[1]",
                "(redis.call)('SET', KEYS[1], 1)",
                "local x = 1\0--redis.call('INCR', 'rq:n')\nreturn x",
                "local t = 'return redis.call(\"INCR\", KEYS[1])' return load(function() local s = t t = nil return s end)()",
                "return {loadstring('return +')}, 1",
                "return select(2, loadstring('return +'))",
                "return {loadstring('return _G.redis == redis, ...')(4), type(_G.cjson)}",
                "return (pcall(function() return getfenv(0) end))",
                "local a\nlocal b = redis.call('LPOP', KEYS[1], 1, 2)\nreturn KEYS[1]",
                "local k = KEYS[1]\nif not k then return redis.call('GET', k) end\n\nreturn redis.call('LPOP', k)",
                "return redis.pcall('GET', KEYS[9]).err",
            ):
                self.check("EVAL", text, 1, prefix + "a")
                self.check("EVALSHA", hashlib.sha1(text.encode()).hexdigest(), 1, prefix + "a")
                self.check_data(text)

    def test_literal_commands(self):
        """The module translates the keys of a script that names its commands. Errors must not show that."""
        for prefix in self.namespaces():
            for statements in (
                "rcall('MSET', k, 1, k .. 'b', k) rcall('RENAME', k .. 'b', ARGV[1]) return rcall('MGET', k, ARGV[1], k .. 'b')",
                "rcall('SET', 1234567890123456, 1) return rcall('INCR', 0.1)",
                "rcall('SET', rcall('GET', ARGV[1]) .. 'n', 1) return rcall('DEL', k .. 'none', unpack(ARGV))",
                "rcall('SET', k --, ARGV[1]\n, 2) return rcall('GET',\n({k, 1})[1] -- )\n)",
                "local function two() return k, 3 end rcall('SET', two()) rcall('MSET', ARGV[1], 4, two())",
                "local x = 1. rcall('INCR', k) x = 2. redis.call('INCR', k)",
                "local push = 'LPUSH' rcall(push, k .. 'l', 1, 2) rcall('SORT', k .. 'l') return rcall('so' .. 'rt', k .. 'l', 'DESC')",
                "k = k .. 'l' rcall('so' .. 'rt', k, 'STORE', k .. 'sorted') return rcall('DEL', k, k .. 'sorted')",
                "local function f(rcall) return rcall('GET', k) end return f(function(_, name) return name end)",
                "rcall('GET', k)\nreturn __keyspace",
                "local __keyspace = 'ECHO' return rcall('SET', k, __keyspace)",
                "rcall('ZADD', k .. 'z', 1, k) return rcall('ZUNIONSTORE', k .. 'u', 2, k .. 'z', k .. 'none', 'WEIGHTS', 2, 3)",
                "rcall('XGROUP', 'CREATE', k .. 's', 'g', 0, 'MKSTREAM') return rcall('OBJECT', 'REFCOUNT', k .. 's')",
                "return rcall(ARGV[2] and 'LPUSH' or 'RPUSH', k .. ('long'):rep(200), k)",
                "return rcall('OBJECT', 'NONSENSE', k .. 'x')",
                "return rcall('ZUNIONSTORE', k .. 'u', 9, k)",
                "rcall('GET', k)\n\nreturn rcall('GET', nil)",
                "rcall('GET', setmetatable({}, {__concat = function() return 'outside' end}))",
                "rcall('GET', true)",
                "rcall('GET', k .. ARGV[9])",
                "\nrcall('GET')",
                "\nif not k then return rcall('GET', k) end\nreturn rcall('XPENDING', k .. 'x', 'g')",
                "return select(2, pcall(function() rcall('XPENDING', k .. 'x', 'g') end))",
            ):
                text = "local rcall = redis.call local k = KEYS[1] " + statements
                self.check("EVAL", text, 1, prefix + "a", prefix + "d")
                self.check("EVALSHA", hashlib.sha1(text.encode()).hexdigest(), 1, prefix + "a", prefix + "d")
                self.check_data(text)
            for text in ("local x = 1. redis.call('SET', 'rq:dot', x)", "if k redis.call('GET', k) end", "redis.call('GET', k k)"):
                self.check("EVAL", text, 1, prefix + "a")
            self.check_data(prefix)

    def test_the_empty_name_and_integer_values(self):
        for prefix in self.namespaces():
            self.check("EVAL", "redis.call('SET', '', 123456789012) redis.call('SETEX', KEYS[1] .. 'n', 99, 123456789012)", 1, prefix)
            for name in ("", prefix + "n"):  # Valkey does not compact a script's values
                self.assertIn(self.c("OBJECT", "ENCODING", name), (b"int", self.plain("OBJECT", "ENCODING", name)))
            self.check_data(prefix)

    def test_declared_keys_that_become_values(self):
        text = "local function set(key, ...) redis.call('SET', key, ...) end set(unpack(KEYS))"
        for prefix in self.namespaces():
            self.check("EVAL", text, 2, prefix + "a", prefix + "b")
            self.check_data(text)

    @pytest.mark.long
    def test_a_transaction_calls_a_script_that_it_has_just_sent(self):
        for n, prefix in enumerate(self.namespaces()):
            for key, name, verb in itertools.product((prefix + "a", "other"), ("KEYS[1]", "KEYS[1] .. ''"), ("EVAL", "LOAD")):
                text = "return redis.call('INCR', %s) -- %s %s %d" % (name, key, verb, n)
                self.check("MULTI")
                self.check(*(("EVAL", text, 1, key) if verb == "EVAL" else ("SCRIPT", "LOAD", text)))
                self.check("EVALSHA", hashlib.sha1(text.encode()).hexdigest(), 1, key)
                self.check("EXEC")

    def test_scripts_and_functions_with_undeclared_keys(self):
        library = "#!lua name=names\nredis.register_function('bump', function(_, args) return redis.call('INCR', args[1]) end)"
        self.check("FUNCTION", "LOAD", library)
        self.addCleanup(self.check, "FUNCTION", "DELETE", "names")
        for prefix in self.namespaces():
            for keys in ((0,), (1, "other")):
                self.check("EVAL", "return {redis.call('INCR', ARGV[1]), #ARGV}", *keys, prefix + "n")
            self.check("FCALL", "bump", 0, prefix + "n")
            self.check_data(prefix)

    @pytest.mark.long
    def test_key_positions_resolved_by_node(self):
        for prefix in self.namespaces():
            a, b, c = (prefix + name for name in "abc")
            for resp in (2, 3):
                text = "redis.setresp(%d) return redis.pcall(unpack(ARGV))" % resp
                for args in (
                    ("ZADD", a, 1, a), ("ZUNIONSTORE", b, 2, a, b), ("ZINTERCARD", 2, a, b), ("OBJECT", "ENCODING", a),
                    ("XGROUP", "CREATE", c, c, "$", "MKSTREAM"), ("XGROUP", "CREATECONSUMER", c, c, c), ("XPENDING", c, c),
                    ("XREADGROUP", "GROUP", c, "streams", "STREAMS", c, 0), ("DEL", a, b, c), ("MSETEX", 2, a, a, b, a),
                    ("MGET", a, b), ("DELEX", a), ("DEL", a, b), ("ZUNIONSTORE", a, 5, b), ("NOSUCH", a),
                ):  # fmt: skip
                    self.check("EVAL", text, 1, a, *args)
                    self.check_data(args)

    @pytest.mark.long
    def test_commands_on_the_database(self):
        for prefix in self.namespaces():
            self.check("MSET", prefix + "a", 1, prefix + "b]", 2, "rq:c", 3, "d", 4)
            for pattern in ("*", prefix + "?", prefix[:-1] + "*", "r*", "*[a-c]", "*[^a]", "*\\]", "rq:c", "{*", "[", "d%"):
                self.check("EVAL", "local t = redis.call('KEYS', ARGV[1]) table.sort(t) return t", 1, prefix, pattern)
            scan = """local t, at = {}, '0'
                repeat
                  local page = redis.call('SCAN', at, unpack(ARGV))
                  at = page[1]
                  for _, name in ipairs(page[2]) do t[#t + 1] = name end
                until at == '0'
                table.sort(t) return t"""
            self.check("EVAL", scan, 1, prefix)
            self.check("EVAL", scan, 1, prefix, "MATCH", "r*")
            self.check("EVAL", "return redis.call('EXISTS', redis.call('RANDOMKEY'))", 1, prefix)
            self.check("SET", "{t}a", 5)
            for database in (self.plain("CLIENT", "INFO").split(b" db=")[1].split()[0], "x"):
                self.check_call(prefix, "COPY", "{t}a", "{t}b", "DB", database, "REPLACE")
                self.check_call(prefix, "SELECT", database)
            self.check("EVAL_RO", "return redis.pcall('FLUSHDB')", 1, prefix)
            for args in (("DBSIZE",), ("FLUSHDB", "x"), ("FLUSHDB",), ("DBSIZE",), ("RANDOMKEY",)):
                self.check_call(prefix, *args)
            self.check_data(prefix)

    def test_flushdb_leaves_other_databases(self):
        for database in (0, 2, 3):
            self.check("FLUSHALL")
            for other in (0, 2, 3, 4, database):
                self.check("SELECT", other)
                self.check("MSET", "a", 1, "b", 2, "rq:c", 3)
            self.check("EVAL", "return redis.call('FLUSHDB', 'ASYNC')", 0)
            for other in (0, 2, 3, 4):
                self.check("SELECT", other)
                self.check_data((database, other))

    def test_sort_with_patterns(self):
        for prefix in self.namespaces():
            self.check("RPUSH", prefix + "list", 3, 1, 2, 10)
            self.check("SADD", "set", 3, 1, 2, 10)
            for element, weight in ((1, 9), (2, 8), (10, 8)):
                self.check("SET", "fam:%d:w" % element, weight)
                self.check("HSET", "rq:%d" % element, "f", "v%d" % element)
            for key in (prefix + "list", "set", "none", "rq:1"):
                for options in (
                    "BY fam:*:w", "BY fam:*:w DESC LIMIT 1 2 GET # GET rq:*->f GET rq:*", "BY nosort GET # LIMIT 0 3", "GET fam:*:w",
                    "BY rq:*->f ALPHA DESC", "BY rq:*->f", "BY fam:*:w LIMIT x 1", "GET # BY", "GET # NOSUCH",
                    "BY fam:*:w GET rq:*->f STORE fam:7:out",
                ):  # fmt: skip
                    self.check("SORT", key, *options.split())
                    self.check("EVAL", "return redis.pcall('SORT', KEYS[1], unpack(ARGV))", 1, key, *options.split())
                self.check("LRANGE", "fam:7:out", 0, -1)
            self.check("SORT_RO", "set", "BY", "fam:*:w")
            commands = [("MULTI",), ("SET", "fam:3:w", 20), ("SORT", "set", "BY", "fam:*:w"), ("EXEC",)]
            self.assertEqual(self.c.pipeline(commands), self.plain.pipeline(commands))

    def test_publish_counts_subscribers(self):
        def subscribe(*command):
            for server in (self.proxy, self.reference):
                client = server.client()
                self.addCleanup(client.close)
                client.send(harness.encode(*command))
                for _ in command[1:]:
                    client.read()

        def publish(key, channel):
            self.check("EVAL", "return {redis.call('PUBLISH', ARGV[1], 1), #ARGV, KEYS[1]}", 1, key, channel)
            self.check("EVAL", "return redis.call(unpack(ARGV))", 1, key, "publish", channel, 1)

        for command in (("SUBSCRIBE", "news"), ("SUBSCRIBE", "news", "c 1 1 x"), ("PSUBSCRIBE", "n[a-f]*")):
            subscribe(*command)
        for prefix in self.namespaces():
            for channel in ("news", "near", "none"):
                publish(prefix, channel)
            self.check("EVAL", "return redis.call('PUBLISH', 'ne' .. 'ws', 1)", 1, prefix)
        subscribe("SUBSCRIBE", *range(100))
        for database in range(1, 16):  # the databases cover all shards
            self.check("SELECT", database)
            publish("news", "news")

    def test_stream_maxlen(self):
        self.c.ok("FLUSHALL")
        text = "for i = 1, 500 do redis.call('XADD', KEYS[1], unpack(ARGV)) end return redis.call('XLEN', KEYS[1])"
        self.assertLess(self.c.ok("EVAL", text, 1, "log:1:a", "*", "maxlen", 1), 200)
        self.assertLess(self.c.ok("EVAL", text, 1, "log:1:a", "NOMKSTREAM", "*", "f", 1), 200)
        self.assertEqual(self.c("EVAL", text, 1, "log:1:b", "MAXLEN", 300, "*", "f", 1), 300)
        self.assertEqual(self.c("EVAL", text, 1, "fam:1:a", "*", "f", 1), 500)
