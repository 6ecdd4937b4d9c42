"""
What else runs over several slots, beside one plain redis-server: functions, SORT by other keys, streams that block, any command
inside MULTI, keys of families. Then where the work is done: at the largest value, and at one shard for slots that keep meeting.
"""

import os
import subprocess
import threading

import harness
import meta_harness
from harness import slot_of, wait_until
from meta_harness import pairs

TRANSFER = "local from, to = KEYS[1], KEYS[2] redis.call('DECRBY', from, ARGV[1]) return redis.call('INCRBY', to, ARGV[1])"
LIBRARY = """#!lua name=bank
redis.register_function('pay', function(keys, args) redis.call('DECRBY', keys[1], args[1]) return redis.call('INCRBY', keys[2], args[1]) end)
redis.register_function{function_name='both', flags={'no-writes'}, callback=function(keys) return redis.call('MGET', unpack(keys)) end}"""


class Across(harness.JudgedTest):
    NODE_TIMEOUT = 60000

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1, {"move-together-for": 0})
        cls.addClassCleanup(cls.meta.close)
        cls.DIRECTIVES = {"workers": 2, "cross-slot": "yes", "meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()}
        super().setUpClass()
        cls.meta.leader().keyway("ATTACH", cls.cluster.nodes[0]("CLUSTER", "NODES"))

    def setUp(self):
        self.c = self.client()
        self.c.ok("FLUSHALL")
        self.a, self.b, self.z = (self.cluster.key(shard, "k") for shard in range(3))

    def same(self, *steps):
        """Byte for byte, in both protocols. A step is its words, or a text of them."""
        for resp in (2, 3):
            with self.proxy.client() as c, self.judge.client() as judge:
                for one in (c, judge):
                    one.pipeline([("FLUSHALL",), ("FUNCTION", "FLUSH"), ("HELLO", resp)])
                for step in steps:
                    for one in (c, judge):
                        one(*(step.split() if isinstance(step, str) else step))
                    self.assertEqual(c.raw, judge.raw, (resp, step))

    def setting(self, name, value):
        self.addCleanup(self.client().ok, "CONFIG", "SET", *self.c.ok("CONFIG", "GET", name))
        self.c.ok("CONFIG", "SET", name, value)

    def blocked(self, *command):
        c, before = self.client(), int(self.proxy.info("clients")["blocked_clients"])
        c.id = c.ok("CLIENT", "ID")
        c.cmd(*command)
        wait_until(lambda: int(self.proxy.info("clients")["blocked_clients"]) > before, 10, "it to wait")
        return c

    def calls(self, command):
        return sum(node.calls(command) for node in self.cluster.nodes)

    # ---- what runs; a, b and c are on three shards

    def test_functions(self):
        self.same(
            ("FUNCTION", "LOAD", LIBRARY), "FCALL pay 2 a b 7", "FCALL_RO both 3 a b c", "FCALL_RO pay 2 a b 1", "FCALL none 2 a b",
            "MULTI", "FCALL both 1 a", "FCALL pay 2 b c 1", "EXEC",
            ("FUNCTION", "LOAD", "#!lua name=far\nredis.register_function('far', function() return redis.call('MGET', 'a', 'b') end)"), "FCALL far 1 c",
        )  # fmt: skip

    def test_sort_by_other_keys(self):
        self.same(
            ("RPUSH", "a", *range(1000)), ("MSET", *[word for i in range(990) for word in ("w%d" % i, i * 7 % 1009 + 1)]), "HSET h5 f five",
            "SORT a BY w* DESC LIMIT 0 80", "SORT_RO a GET # GET h*->f LIMIT 3 4", "SORT a BY w* GET w* STORE b", "LRANGE b 0 -1", "DBSIZE",
        )  # fmt: skip

    def test_scripts_that_declare_too_little(self):
        text = "redis.call('INCR', 'a') redis.call('INCR', 'b') return redis.call('INCR', ARGV[1])"
        self.same(("EVAL", text, 0, "c"), ("EVAL", text, 1, "b", "c"), "MULTI", ("EVAL", text, 1, "a", "d"), "EXEC", "MGET a b c d")

    def test_a_script_that_runs_again_publishes_once(self):
        listener = self.client()
        listener("SUBSCRIBE", "news")
        for word in ("first", "last"):
            self.c.ok("EVAL", "redis.call('PUBLISH', 'news', ARGV[1]) redis.call('INCR', 'a') redis.call('INCR', 'b')", 0, word)
        self.assertEqual([message[2] for message in listener.read_n(2)], [b"first", b"last"])

    def test_scripts_at_one_shard(self):
        near = self.cluster.key(0, "near", 1)
        self.same(
            ("EVAL", TRANSFER, 2, self.a, near, 3), ("EVAL", "return {KEYS, ARGV}", 2, self.a, near, "x", ""), ("EVAL", "-- none", 2, self.a, near),
            ("EVAL", "\n" + TRANSFER, 2, self.a, near, "x"), ("EVAL_RO", TRANSFER, 2, self.a, near, 1), ("EVAL", "return {err='BUSY x'}", 2, self.a, near),
        )  # fmt: skip

    def test_anything_inside_multi(self):
        self.same(
            "MULTI", "RPUSH b 1 2 3 4", "BLPOP a b 0", "BRPOP a c 0", "BLMOVE b c LEFT RIGHT 0", "BRPOPLPUSH a b 0", "BLMPOP 0 2 a c LEFT", "BLPOP a x",
            "ZADD z 1.5 m", "BZPOPMIN a z 0", "BZMPOP 0 1 z MIN", "XADD s 1 f v", "XREAD BLOCK 0 STREAMS a s 0 0", "XREAD BLOCK 0 STREAMS s $",
            "SELECT 0", "UNWATCH", "PING", "EXEC",
            "MULTI", "FLUSHDB", "SET a 1", "CLIENT SETNAME me", "SET b 2", "CLIENT GETNAME", "DBSIZE", "KEYS b", "EXEC",
            "MULTI", "INCR a", ("SCRIPT", "LOAD", "return 1"), "EXEC", "MULTI", "DBSIZE", "EXEC", "MULTI", "FLUSHALL", "DISCARD",
            "WATCH a", "INCR a", "MULTI", "FLUSHALL", "EXEC", "MULTI", "FLUSHALL", "NONE", "EXEC", "DBSIZE",
        )  # fmt: skip

    def test_streams(self):
        self.same(
            "XREAD BLOCK 5 STREAMS a b $ 0", "XADD a 1 f v", "XADD b 1 f v", "XADD b 2 g w", "XREAD COUNT 1 BLOCK 0 STREAMS b c a 0 0 0",
            "XREAD BLOCK 1 STREAMS a b $ 1", "XREAD BLOCK x STREAMS a b 0 0", "XREAD BLOCK 1 STREAMS a b 0 x", "XGROUP CREATE a block 0",
            "XREADGROUP GROUP block me BLOCK 0 STREAMS a b > >", "XGROUP CREATE b block 0", "XREADGROUP GROUP block me BLOCK 0 STREAMS a b > >",
            "XREADGROUP GROUP block me BLOCK 5 STREAMS a b > >", "SET c 1", "XREAD BLOCK 0 STREAMS a c 0 $",
        )  # fmt: skip
        readers = [self.blocked("XREAD", "BLOCK", 0, "STREAMS", "a", "b", "$", "$") for _ in range(3)]
        readers.append(self.blocked("XREADGROUP", "GROUP", "block", "me", "BLOCK", 0, "STREAMS", "a", "b", ">", ">"))
        self.c.ok("XADD", "b", 3, "h", "x")
        self.assertEqual([c.read(3) for c in readers], [[[b"b", [[b"3-0", [b"h", b"x"]]]]]] * 4)

    def test_a_consumer_does_not_notice_a_lock(self):
        self.c.ok("XGROUP", "CREATE", "b", "g", 0, "MKSTREAM")
        consumer = self.blocked("XREADGROUP", "GROUP", "g", "me", "BLOCK", 0, "STREAMS", "b", ">")
        wait_until(lambda: self.cluster.owner(slot_of("b")).info("clients")["blocked_clients"] == "1", 10, "it to wait at its node")
        self.c.pipeline([("MULTI",), ("INCR", "a"), ("XADD", "b", 1, "f", "v"), ("EXEC",)])
        self.assertEqual(consumer.read(), [[b"b", [[b"1-0", [b"f", b"v"]]]]])

    def test_unblock(self):
        for how, reply in (("TIMEOUT", None), ("ERROR", harness.ReplyError("UNBLOCKED client unblocked via CLIENT UNBLOCK"))):
            c = self.blocked("BLPOP", "a", "b", 0)
            self.assertEqual((self.c("CLIENT", "UNBLOCK", c.id, how), c.read()), (1, reply))

    def test_keys_of_families(self):
        self.c.ok("KEYWAY", "FAMILY", "SET", "q", "q:{*}:*")
        self.addCleanup(self.client().ok, "KEYWAY", "FAMILY", "DEL", "q", "FORCE")
        self.same(
            "RPUSH q:b:l 1 2 3 4", "LMPOP 2 q:a:l q:b:l LEFT", "BLPOP q:a:l q:b:l 0", "MULTI", "INCR c", "LMPOP 1 q:b:l LEFT", "EXEC",
            ("EVAL", "redis.call('RENAME', KEYS[1], KEYS[2] .. 'x') return KEYS", 2, "q:b:l", "q:a:l"), "KEYS q*", "LRANGE q:a:lx 0 -1",
        )  # fmt: skip

    def test_mset_in_one_step(self):
        self.setting("mset-atomic", "yes")
        writer = harness.Worker(self.client().pipeline, [("MSET", "a", i, "b", i, "c", i) for i in range(500)])
        while writer.is_alive():
            self.assertEqual(len(set(self.c.pipeline([("MULTI",), ("MGET", "a", "b", "c"), ("EXEC",)])[-1][0])), 1)
        self.assertEqual(set(writer.finish()), {b"OK"})
        self.assertEqual(self.c("KEYWAY", "ADVICE", "RESET") + self.c("MSET", "a", 1, "b", 1), b"OKOK")
        self.assertEqual(len(self.c("KEYWAY", "ADVICE")), 1)

    # ---- where, and when

    def test_the_work_goes_to_the_largest_value(self):
        self.setting("cross-slot-max-bytes", 100000)
        self.c.ok("MSET", "a", 1, "b", os.urandom(200000), "c", os.urandom(50000))
        text = "return redis.call('APPEND', KEYS[1], 'x') + redis.call('APPEND', KEYS[2], 'x') + redis.call('APPEND', KEYS[3], 'x')"
        self.assertEqual(self.c("EVAL", text, 3, "a", "c", "b"), 250004)
        self.c.ok("SET", "c", os.urandom(200000))
        self.assertIn("exceed 'cross-slot-max-bytes'", self.c("EVAL", text, 3, "a", "c", "b").text)
        self.assertEqual((self.c("GET", "a"), self.c("DBSIZE")), (b"1x", 3))

    def test_many_keys_among_busy_ones(self):
        """At no moment are all of them free."""
        accounts, stop = ["account:%d" % i for i in range(16)], threading.Event()

        def pay(one, other):
            with self.proxy.client() as c:
                while not stop.is_set():
                    self.assertNoErrors(c.pipeline([("EVAL", TRANSFER, 2, one, other, 1)] * 20))

        self.addCleanup(stop.set)
        self.setting("request-timeout", int(10000 * harness.TIME_SCALE))
        payers = [harness.Worker(pay, accounts[i], accounts[i - 1]) for i in range(16)]
        total = "local n = 0 for _, key in ipairs(KEYS) do n = n + redis.call('INCRBY', key, 0) end return n"
        self.assertEqual([self.c("EVAL", total, 16, *accounts) for _ in range(10)], [0] * 10)
        stop.set()
        for payer in payers:
            payer.finish()

    def test_slots_that_keep_meeting(self):
        def owners():
            return {self.cluster.owner(slot_of(key)) for key in (self.a, self.z)}

        def meet():
            self.assertNoErrors(self.c.pipeline([("EVAL", TRANSFER, 2, self.a, self.z, 1), ("EVAL", TRANSFER, 2, self.z, self.a, 1)] * 50))
            return len(owners()) == 1 and self.meta.leader().keyway("OPS") == []

        with self.meta.leader().client() as leader:
            leader.config_set("move-together-for", 600)
            self.assertNoErrors(self.c.pipeline([("EVAL", TRANSFER, 2, "shop", "customer:%d" % i, 1) for i in range(600)]))
            wait_until(meet, 30, "the two slots to be at one shard")
            self.assertEqual(len(self.cluster.nodes[0]("CLUSTER", "SLOTS")), 5, "others have moved, too")
            wait_until(lambda: (self.calls("dump"), meet())[0] == self.calls("dump"), 10, "no value to travel any more")
            shard = self.cluster.nodes[0].addr
            (leg,) = self.meta.leader().keyway("RESHARD", 1, "FROM", shard, "TO", self.cluster.nodes[1].addr, "DRYRUN")
            self.assertEqual(str(pairs(leg)["slots"]), "5460")
            leader.config_set("move-together-for", 0)
        wait_until(lambda: len(owners()) == 2 and self.meta.leader().keyway("OPS") == [], 30, "them to part")
        self.assertEqual(self.c("MGET", self.a, self.z), [b"0", b"0"])

    def test_advice(self):
        self.c.ok("KEYWAY", "ADVICE", "RESET")
        meetings = [("bull:%s:wait" % queue, "bull:%s:active" % queue) for queue in "xyz"] + [("rq:job:1", "rq:job:2"), ("rq:job:1", "rq:queues"), "ab"]
        self.c.pipeline([("RPOPLPUSH", *keys) for keys in meetings])
        rows = [(row["keys"], row["commands"], row["advice"]) for row in map(pairs, self.c("KEYWAY", "ADVICE"))]
        self.assertEqual(rows, [("bull:*", 3, "KEYWAY FAMILY SET bull bull:{*}:*"), ("rq:*", 2, "KEYWAY FAMILY SET rq {rq}:*"), ("*", 1, "SELECT 1")])
        off = self.start_proxy()
        self.assertError(off.client()("RPOPLPUSH", *meetings[0]), "CROSSSLOT")
        out = subprocess.check_output([harness.bin_path("keyway-cli"), "advice", "--port", str(off.port)], text=True)
        self.assertIn("Rejected with CROSSSLOT: 1\n  To avoid the cross-slot overhead: KEYWAY FAMILY SET bull bull:{*}:*\n", out)
