"""A script that is forwarded without a coordinator must make each call exactly once."""

import re

import harness
import meta_harness

# Every mode but "plain" does something unusual after the script has written.
SCRIPT = """local rcall = redis.call
local list = KEYS[1] .. ':list'
rcall('RPUSH', list, rcall('INCR', KEYS[1]))
local items = rcall('LRANGE', list, 0, -1)
table.insert(items, rcall('EXISTS', list, KEYS[1]))
table.insert(items, rcall('INCR', KEYS[#KEYS]))
local mode = ARGV[1]
if mode == 'failed call' then
  rcall('INCR', list)
elseif mode == 'caught call' then
  table.insert(items, redis.pcall('INCR', list).err)
elseif mode == 'pcall' then
  table.insert(items, select(2, pcall(rcall, 'INCR', KEYS[1])))
elseif mode == 'random' then
  table.insert(items, math.random(1))
elseif mode == 'many calls' then
  for _ = 1, 11000 do rcall('INCR', KEYS[1]) end
elseif mode == 'other shard' then
  KEYS[1] = ARGV[2]
  table.insert(items, rcall('INCR', KEYS[1]))
end
table.insert(items, rcall('LLEN', list))
return items"""

# It catches no errors, and ignores the results of its writes.
UNUSED_RESULTS = """local rcall, list = redis.call, KEYS[1] .. ':list'
rcall('INCR', KEYS[1])
rcall('RPUSH', list, rcall('GET', KEYS[1]), #ARGV, ARGV[#ARGV])
rcall('SET', KEYS[1] .. ':copy', rcall('LLEN', list))
if ARGV[1] ~= 'plain' then
  rcall(ARGV[1] == 'push' and 'RPUSH' or 'INCRBY', ARGV[2], 1)
  rcall('RPUSH', list, 'after')
  rcall('RPUSH', list, rcall('TYPE', ARGV[2]).ok)
end
return {rcall('GET', KEYS[1]), rcall('LRANGE', list, -5, -1), rcall('LLEN', list)}"""


class ForwardedScripts(harness.ReferenceTest):
    NODE_TIMEOUT = 60000

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1, meta_harness.LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        cls.DIRECTIVES = {"workers": 1, "meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()}
        cls.DIRECTIVES["family"] = ["fam", "fam:{*}:*"]
        super().setUpClass()
        cls.meta.attach(cls.cluster)

    def test_with_one_key(self):
        self.leave_the_fast_path(self.cluster.key(0))

    def test_with_two_slots_of_one_shard(self):
        self.leave_the_fast_path(self.cluster.key(0, "a"), self.cluster.key(0, "b", 1))

    def count_steps(self, c, *call):
        """Returns how many scripts the nodes run per call. Takes the minimum to exclude background steps."""

        def total():
            stats = b"".join(node("INFO", "commandstats") for node in self.cluster.nodes[:3])
            return sum(map(int, re.findall(rb"cmdstat_evalsha:calls=(\d+)", stats)))

        def count():
            before = total()
            c.ok(*call)
            return total() - before

        return min(count() for _ in range(20))

    def test_a_script_that_usually_reads_one_key_takes_one_step(self):
        script = "local job = redis.call('GET', KEYS[2]) if job then redis.call('DEL', KEYS[2]) return redis.call('RPUSH', KEYS[1], job) end"
        queue, due = self.cluster.key(0, "queue"), self.cluster.key(1, "due")
        c, call = self.client(), ("EVAL", script, 2, queue, due)
        harness.wait_until(lambda: c("SMOVE", queue, due, "x") == 0, what="cross-slot writes to be enabled")
        self.assertEqual(self.count_steps(c, *call), 1)
        c.ok("SET", due, "job")
        self.assertEqual([c(*call), c(*call), c("LRANGE", queue, 0, -1)], [1, None, [b"job"]])

    def test_a_hop_locks_an_undeclared_key_itself(self):
        script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])"
        first, second = self.cluster.key(2, "declared"), self.cluster.key(1, "undeclared")
        c = self.client()
        harness.wait_until(lambda: c("SMOVE", first, second, "x") == 0, what="cross-slot writes to be enabled")
        self.assertEqual(self.count_steps(c, "EVAL", script, 1, first, second), 2)  # BEGIN and a hop
        self.assertEqual(c("GET", first), c("GET", second))

    def test_calls_without_a_hash_tag_do_not_slow_down_those_with_one(self):
        script, c = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[1] .. ':count')", self.client()
        harness.wait_until(lambda: c("SMOVE", "a", "b", "x") == 0, what="cross-slot writes to be enabled")
        for key in ["{tagged}"] * 10 + ["untagged%d" % i for i in range(10)]:
            c.ok("EVAL", script, 1, key)
        before = sum(node.calls("kw.step") for node in self.cluster.nodes)
        c.pipeline([("EVAL", script, 1, "{tagged}")] * 50)
        self.assertLess(sum(node.calls("kw.step") for node in self.cluster.nodes) - before, 5)  # a release may have been in flight

    def test_calls_whose_results_are_unused(self):
        c, reference = self.client(), self.reference.client()
        self.addCleanup(reference.close)
        harness.wait_until(lambda: c("SMOVE", "a", "b", "x") == 0, what="cross-slot writes to be enabled")

        def check(*args):
            self.assertEqual(c("EVAL", script, 1, key, *args), reference("EVAL", script, 1, key, *args), args[:2])

        for key in (self.cluster.key(0, "unused"), "fam:1:unused"):
            for shard in range(3):
                # Each text has its own profile, and is forwarded until it needs another shard.
                script, other = "%s -- %s %d" % (UNUSED_RESULTS, key, shard), self.cluster.key(shard, key, 1)
                for _ in range(10):
                    check("plain")
                check("plain", *range(9000))
                check("add", key + ":list")  # fails
                check("push", other)
                self.assertEqual(c("LRANGE", other, 0, -1), [b"1"])

    def test_maxmemory_applies_to_calls_whose_results_are_unused(self):
        script, key, c = "redis.call('INCR', KEYS[1] .. ':n') return 1", self.cluster.key(0, "seen"), self.client()
        harness.wait_until(lambda: c("SMOVE", "a", "b", "x") == 0, what="cross-slot writes to be enabled")
        c.pipeline([("EVAL", script, 1, key)] * 10)
        self.addCleanup(self.cluster.primary_of(0), "CONFIG", "SET", "maxmemory", 0)
        self.cluster.primary_of(0)("CONFIG", "SET", "maxmemory", 1)
        self.assertRegex(str(c("EVAL", script, 1, key)), "OOM")
        self.cluster.primary_of(0)("CONFIG", "SET", "maxmemory", 0)
        self.assertEqual(c("GET", key + ":n"), b"10")

    def test_maxmemory_applies_to_a_first_write_on_another_shard(self):
        key, remote, c = self.cluster.key(0, "start"), self.cluster.key(1, "full"), self.client()
        harness.wait_until(lambda: c("SMOVE", key, remote, "x") == 0, what="cross-slot writes to be enabled")
        self.addCleanup(self.cluster.primary_of(1), "CONFIG", "SET", "maxmemory", 0)
        self.cluster.primary_of(1)("CONFIG", "SET", "maxmemory", 1)
        for start in ("", "redis.call('GET', KEYS[1]) ", "#!lua\n"):
            for _ in range(3):  # later calls use what the proxy has learned about the script
                self.assertError(c("EVAL", start + "return redis.call('SET', ARGV[1], 1)", 1, key, remote), "OOM")
        self.assertIsNone(c("GET", remote))
        # As in Redis, a script that has written must be able to finish.
        self.assertEqual(c("EVAL", "redis.call('SET', KEYS[1], 1) return redis.call('INCR', ARGV[1])", 1, key, remote), 1)
        self.assertEqual(c("EVAL", "#!lua flags=allow-oom\nreturn redis.call('INCR', ARGV[1])", 1, key, remote), 2)

    def test_a_running_function_cannot_register_functions(self):
        c = self.client()
        c.ok("FUNCTION", "LOAD", "REPLACE", """#!lua name=late
local api = redis
api.register_function('late', function(keys)
  redis.call('GET', keys[1] .. ':undeclared')
  api.register_function('later', function() end)
end)""")  # fmt: skip
        self.assertRegex(str(c("FCALL", "late", 1, "untagged")), "can only be called on FUNCTION LOAD")

    def leave_the_fast_path(self, *keys):
        key, remote = keys[0], self.cluster.key(1, "remote%d" % len(keys))
        c = self.client()
        harness.wait_until(lambda: c("SMOVE", key, remote, "x") == 0, what="cross-slot writes to be enabled")
        # The proxy forwards a script after eight calls on one shard, and stops when it uses another one.
        modes = ["plain"] * 10 + ["failed call", "caught call", "pcall", "random", "many calls", "plain", "other shard", "plain"]
        with self.reference.client() as reference:
            for mode in modes:
                call = ("EVAL", SCRIPT, len(keys), *keys, mode, remote)
                self.assertEqual(c(*call), reference(*call), mode)
            self.assertEqual(c("MGET", *keys, remote), reference("MGET", *keys, remote))
