"""What Keyway learns, and when it takes a family back. test_learner.c covers the decision rule.

test_learning_random.py checks that clients cannot tell, and test_family_move_limits.py that a move is bounded.
"""

import collections
import itertools
import json
import re
import shlex
import signal

import pytest

import harness
import large_keys
import meta_harness
from harness import wait_until
from learning_harness import LEARN_S, LearningTest
from meta_harness import pairs
from web import Scrape, get

LEARNED = "keyway:q{????}"
# Uses its keys as BullMQ does when it adds a job.
ADD_JOB = """
local id = redis.call('INCR', KEYS[4])
redis.call('HSET', ARGV[1] .. id, 'data', ARGV[2])
redis.call('HSET', KEYS[3], 'version', 1)
return redis.call('RPUSH', KEYS[1], id)"""


def add_job(prefix, data="{}"):
    return ("EVAL", ADD_JOB, 4, *(prefix + word for word in (":wait", ":paused", ":meta", ":id")), prefix + ":", data)


class QueueTest(LearningTest):
    def jobs(self, prefix, proxy=0):
        self.repeat(lambda n: [add_job(prefix)], proxy)

    def assert_jobs(self, prefix, count):
        self.assertEqual(self.c.ok("LRANGE", prefix + ":wait", 0, -1), [b"%d" % n for n in range(1, count + 1)])
        self.assertEqual(self.c.ok("EXISTS", *("%s:%d" % (prefix, n) for n in range(1, count + 1))), count)

    def families(self):
        return {pairs(family)["name"] for family in self.c.ok("KEYWAY", "FAMILY", "LIST")}

    def wait_learned(self, *prefixes):
        wait_until(lambda: self.families() >= set(prefixes), LEARN_S, "the families of %s" % (prefixes,))

    def learn(self, prefix):
        self.c.ok("KEYWAY", "FAMILY", "LEARN", "bullmq", prefix, "PAUSE", 60000)

    def fill(self, name, first, end, command=("HSET", "data", "{}")):
        for start in range(first, end, 1000):
            replies = self.c.pipeline([(command[0], name % n, *command[1:]) for n in range(start, min(start + 1000, end))])
            self.assertEqual([reply.text for reply in replies if isinstance(reply, harness.ReplyError)][:1], [])

    def events(self):
        return " ".join(self.cli("events", "--count", 1000).stdout.split())

    def proxy_option(self):
        return "--proxy", "127.0.0.1:%d" % self.proxies[0].port

    def status(self):
        return " ".join(self.cli("status").stdout.split())


@pytest.mark.core
class Placement(QueueTest):
    @pytest.mark.long
    def test_six_queues_end_up_two_on_each_shard_and_no_slot_moves(self):
        prefixes = [prefix for prefix in map("jobs:q{}".format, range(100)) if harness.slot_of(prefix) < 5000][:6]
        for number, prefix in enumerate(prefixes):
            self.jobs(prefix, number % 2)
        self.wait_states({prefix + ":*": "colocated" for prefix in prefixes})
        for prefix, count in zip(prefixes, self.finish()):
            self.assert_jobs(prefix, count)
        self.assertEqual(list(map(len, self.stored(LEARNED + "jobs:*:wait"))), [2, 2, 2])
        self.assertIn("Learned key famil", self.events())
        self.assertEqual(len(self.nodes[0]("CLUSTER", "SLOTS")), 3)


@pytest.mark.core
@pytest.mark.long
class Invisible(QueueTest):
    def test_a_function_is_confined_only_by_the_clients_own_tag(self):
        pay = "redis.call('DECRBY', keys[1], 6) for i = 1, 6 do redis.call('INCR', 'seller:' .. i) end return 1"
        self.c.ok("FUNCTION", "LOAD", "#!lua name=shop\nredis.register_function('pay', function(keys) %s end)" % pay)
        self.learn("app:pay")
        self.c.ok("KEYWAY", "FAMILY", "SET", "bank", "{bank}:*")
        for balance in ("app:pay:balance", "bank:balance"):
            self.assertEqual([self.c("FCALL", "pay", 1, balance), self.c("GET", balance)], [1, b"-6"])
        self.assertEqual(self.c.ok("MGET", *("seller:%d" % n for n in range(1, 7))), [b"2"] * 6)
        self.assertEqual(sum(map(len, self.stored(LEARNED + "app:pay:balance"))), 1)

    def test_keys_with_their_own_tag_are_left_alone(self):
        tagged = ["bull:{q%d}:wait" % n for n in range(30)] + ["{bull}:a b:wait", "{bull:a b}:lock", "bull:a b:{board}"]
        self.c.ok("MSET", *(word for name in tagged[::2] for word in (name, 1)))
        self.jobs("bull:a b")
        self.wait_learned("bull:a b")
        self.learn("bull:*")
        for name in tagged[1::2]:
            self.c.ok("SET", name, 1)
        self.assert_jobs("bull:a b", *self.finish())
        for name in tagged:
            self.assertEqual(sum(self.stored(re.sub(r"(\W)", r"\\\1", name)), []), [name.encode()])
        self.c.ok("SETRANGE", "tmp:{board}", 12 << 20, "x")
        self.c.ok("RENAME", "tmp:{board}", "bull:a b:{board}")
        self.c.ok("DEL", "bull:a b:{board}")

    def test_patterns_stay_selective_on_the_nodes(self):
        def bytes_from_nodes(function):
            def total():
                return sum(int(node.info()["total_net_output_bytes"]) for node in self.nodes)

            before = total()
            self.assertEqual(sorted(function()), [b"wide:a:meta", b"wide:b:meta", b"wide:c:meta"])
            return total() - before

        def scan():
            cursor, names = self.c.ok("SCAN", 0, "MATCH", "wide:*:meta", "COUNT", 100000)
            while cursor != b"0":
                cursor, more = self.c.ok("SCAN", cursor, "MATCH", "wide:*:meta", "COUNT", 100000)
                names += more
            return names

        def notifications():
            with self.proxies[0].client() as subscriber:
                subscriber("PSUBSCRIBE", "__keyspace@0__:wide:*:meta")
                self.fill(other, 0, 5000, ("SET", 2))
                self.c.ok("MSET", "wide:a:meta", 1, "wide:b:meta", 1, "wide:c:meta", 1)
                return [subscriber.read()[2].split(b":", 1)[1] for _ in range(3)]

        other = "wide:cache:%d:" + "x" * 500
        self.learn("wide:a")
        self.c.ok("KEYWAY", "FAMILY", "SET", "wide", "{wide:b}:*")
        self.fill(other, 0, 5000, ("SET", 1))
        self.c.ok("CONFIG", "SET", "notify-keyspace-events", "K$")
        self.addCleanup(self.c.ok, "CONFIG", "SET", "notify-keyspace-events", "")
        script = "return redis.call('KEYS', 'wide:*:meta')"
        for function in (notifications, scan, lambda: self.c.ok("KEYS", "wide:*:meta"), lambda: self.c.ok("EVAL", script, 0)):
            self.assertLess(bytes_from_nodes(function), 1250000, function)  # half of the other names


@pytest.mark.core
class StoredNames(QueueTest):
    @pytest.mark.long
    def test_nobody_can_use_them_before_during_or_after_a_family(self):
        def assert_rejected(name):
            for command in (("SET", name, 1), ("MGET", "a", name), ("EVAL", "return 1", 1, name), ("SET", name, "x" * (4 << 20))):
                self.assertIn("reserved for Keyway", self.c(*command).text)

        assert_rejected("keyway:q{ABCD}bull:mail:id")
        self.learn("bull:mail")
        self.c.ok("SET", "bull:mail:id", 1)
        (stored,) = sum(self.stored(LEARNED + "*"), [])
        assert_rejected(stored)
        self.assertIn("reserved for Keyway", self.c("SORT", "list", "BY", "nosort", "GET", stored[:-2] + b"*").text)

        # A proxy that misses the end of the last family must not write to its names.
        with self.proxies[1].client() as sleeper:
            self.assertEqual(sleeper.ok("INCR", "bull:mail:id"), 2)
            self.proxies[1].proc.send_signal(signal.SIGSTOP)
            try:
                self.c.ok("KEYWAY", "FAMILY", "DEL", "bull:mail")
                self.c.ok("KEYWAY", "FAMILY", "RELEASE", "bull:mail")
                sleeper.cmd("INCR", "bull:mail:id")
            finally:
                self.proxies[1].proc.send_signal(signal.SIGCONT)
            self.assertEqual(sleeper.read(), 3)
        self.assertEqual(sum(self.stored("*bull*"), []), [b"bull:mail:id"])
        assert_rejected(stored)


@pytest.mark.core
@pytest.mark.long
class Certain(QueueTest):
    @pytest.mark.long
    def test_a_cache_with_the_queues_prefix_stays_distributed_in_any_order(self):
        """Each application has one prefix for all its keys. While it is idle, Keyway forgets all samples."""
        orders = {"app%d" % n: order for n, order in enumerate(itertools.permutations(("queue", "cache", "idle")))}
        for step in range(3):
            self.c.ok("KEYWAY", "ADVICE", "RESET")
            queues = [app + ":mail" for app, order in orders.items() if order[step] == "queue"]
            for app in (app for app, order in orders.items() if order[step] == "cache"):
                for name in (":cache:views/%d", ":user:%d", ":mail:template:%d"):
                    self.fill(app + name, 0, 300, ("SET", "x"))
            wait_until(lambda: all(self.c.ok(*add_job(queue)) for queue in queues) and self.families() >= set(queues), LEARN_S)
        self.assertEqual({name for name in self.families() if name.startswith("app")}, {app + ":mail" for app in orders})
        for app in orders:
            self.assertEqual([len(names) > 200 for names in self.stored(app + ":*")], [True] * 3)
            self.assertEqual(sum(map(len, self.stored(app + ":*"))), 900)

    def test_other_keys_that_are_named_like_jobs_prevent_learning(self):
        self.fill("shop:mail:to-%d", 0, 1000, ("RPUSH", "hello"))
        self.jobs("shop:mail")
        self.wait_states({"shop:mail:*": "advised"})
        self.assertRegex(self.advice()["shop:mail:*"]["reason"], "key 'shop:mail:.*' and many like it .* are not jobs")
        self.assert_jobs("shop:mail", *self.finish())
        self.assertNotIn("shop:mail", self.families())

    def test_a_few_fixed_keys_keep_their_names_and_their_slots(self):
        prefix = next(prefix for prefix in map("fixed{}".format, range(100)) if not self.is_together(prefix + ":wait", prefix + ":done"))
        self.queue(prefix)
        self.wait_states({prefix + ":*": "advised"})
        self.assertFalse(self.is_together(prefix + ":wait", prefix + ":done"))
        self.assertEqual(self.finish(), [self.c.ok("LLEN", prefix + ":done")])
        self.assertNotIn(prefix, self.families())

    def is_together(self, *keys):
        ranges = self.nodes[0]("CLUSTER", "SLOTS")
        return len({found[2][1] for key in keys for found in ranges if found[0] <= harness.slot_of(key) <= found[1]}) == 1

    def test_queues_that_a_flow_spans_share_a_slot(self):
        queues = ("bull:parent", "bull:c1", "bull:c2")
        for queue in queues:
            self.learn(queue)
            self.c.ok(*add_job(queue))
        flow = [word for queue in queues for key in (":wait", ":id") for word in (queue + key, 1)]
        self.repeat(lambda n: [add_job("bull:c2"), ("MSETNX", *flow)])
        wait_until(lambda: sorted(collections.Counter(name[:14] for name in sum(self.stored(LEARNED + "bull:*:id"), [])).values()) == [3], LEARN_S)
        self.assert_jobs("bull:c2", self.finish()[0] + 1)


@pytest.mark.core
class Large(QueueTest):
    @pytest.mark.long
    def test_a_queue_with_history_is_learned(self):
        self.fill("bull:mail:done-%d", 0, 30000)
        self.c.pipeline(large_keys.SortedSet("bull:mail:completed", 100000).fill())
        self.jobs("bull:mail")
        self.wait_learned("bull:mail")
        self.assertEqual(sum(map(len, self.stored(LEARNED + "bull:mail:done-*"))), 30000)
        self.assertLess(int(re.search(r"'bull:mail'. Moved 3\d{4} keys, which paused for (\d+) ms", self.events())[1]), 500)

        # Migrating its slot key by key would pause its scripts until the last job has moved.
        source, target = sorted(self.nodes, key=lambda node: -node("DBSIZE"))[:2]
        slot = harness.slot_of(source("KEYS", LEARNED + "bull:mail:wait")[0])
        self.assertSuccess(self.cli("reshard", "--only", "%d-%d" % (slot, slot), "--from", source.addr, "--to", target.addr))
        self.assertRegex(self.events(), r"Relocated the job queues of slot %d\. Moved 3\d{4} keys" % slot)
        self.assertEqual(len(target("KEYS", LEARNED + "bull:mail:done-*")), 30000)

        self.assertSuccess(self.cli("families", "del", "bull:mail", *self.proxy_option(), meta=False))
        self.assertEqual(self.families(), set())
        self.assertEqual(self.c("ZCARD", "bull:mail:completed"), 100000)
        self.assertEqual([len(names) > 9000 for names in self.stored("bull:mail:done-*")], [True] * 3)
        self.assertEqual(self.c("EXISTS", *("bull:mail:done-%d" % n for n in range(30000))), 30000)
        self.assertEqual(self.stored("keyway:*done-*"), [[]] * 3)
        self.wait_states({"bull:mail:*": "denied"})
        self.assert_jobs("bull:mail", *self.finish())

    @pytest.mark.long
    def test_a_queue_that_cannot_be_followed_gets_a_warning_with_a_command_that_works(self):
        """SPOP does not name the member that it removes, so it restarts the copy."""
        for batch in range(30):
            self.c.ok("SADD", "bull:video:stalled", *("%d:%d:%s" % (batch, n, "x" * 10000) for n in range(100)))
        self.jobs("bull:video")
        self.repeat(lambda n: [("EVAL", "redis.call('SADD', KEYS[1], redis.call('SPOP', KEYS[1]))", 1, "bull:video:stalled")], 1)
        wait_until(lambda: "The job queue bull:video:* spans" in self.status(), LEARN_S, "the warning")
        (command,) = re.findall(r"`keyway-cli (families learn .*?)`", self.status())
        self.assertEqual(self.advice()["bull:video:*"]["fix"], "keyway-cli " + command)
        self.assertSuccess(self.cli(*shlex.split(command), *self.proxy_option(), meta=False))
        wait_until(lambda: "job queue" not in self.status(), LEARN_S, "the warning to end")
        self.assert_jobs("bull:video", self.finish()[0])
        self.c.ok("KEYWAY", "FAMILY", "DEL", "bull:video")


@pytest.mark.core
class FillingShard(QueueTest):
    @pytest.mark.long
    def test_only_the_family_that_fills_its_shard_is_distributed(self):
        queues = ["bull:q%d" % n for n in range(6)]
        for prefix in queues:
            self.learn(prefix)
            self.c.ok(*add_job(prefix))
        node = next(node for node in self.nodes if node("KEYS", LEARNED + "bull:q5:wait"))
        limit = int(node.info()["used_memory"]) + (40 << 20)
        self.c.ok("CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "noeviction")
        self.jobs("bull:q5")
        names = ("bull:q5:" + "".join(letters) for letters in itertools.product("abcdefghij", repeat=5))  # an ID needs no digit

        def grow_to(percent):
            while int(node.info()["used_memory"]) < limit * percent // 100 and "bull:q5" in self.families():
                self.assertEqual(self.c.pipeline([("HSET", next(names), "data", "x" * 10000) for _ in range(50)]), [1] * 50)

        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "advise")  # it applies only to new families
        wait_until(lambda: grow_to(75) or "bull:q5" not in self.families(), LEARN_S, "the family to be distributed")
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "auto")
        self.assertIn("'bull:q5', which was filling its shard", self.events())
        wait_until(lambda: self.advice()["bull:q5:*"]["reason"].startswith("Keyway has not moved the keys"), LEARN_S, "a refusal")
        self.assertEqual(self.families(), set(queues[:5]))
        self.assertEqual(self.c.pipeline([("HSET", next(names), "data", "x" * 10000) for _ in range(3000)]), [1] * 3000)
        self.assert_jobs("bull:q5", self.finish()[0] + 1)

        # Another cause only gets a warning.
        self.c.ok("DEL", *self.c.ok("KEYS", "bull:q5:*"))
        self.c.ok("MSET", *(word for n in range(30) for word in ("other:%d" % n, "")))
        self.c.ok("SETRANGE", node("KEYS", "other:*")[0], limit * 4 // 5 - int(node.info()["used_memory"]), "x")
        wait_until(lambda: Scrape(self.metrics_port, ":" + meta_harness.SECRET)("keyway_meta_outgrown_shards") == 1)
        self.assertRegex(self.status(), node.addr + " uses .* the learned family 'bull:q")
        wait_until(lambda: "too small to be the reason" in self.meta.leader().log(), LEARN_S, "the family to be measured")
        self.assertGreaterEqual(self.families(), set(queues[:5]))


class Eviction(QueueTest):
    def test_idle_families_stay_until_their_room_is_needed(self):
        queues = ["tenant:t%d" % n for n in range(200)]
        busy, oldest, second_oldest = queues[:3]
        self.fill(oldest + ":%d", 0, 500)
        self.repeat(lambda n: [("LLEN", busy + ":wait")], 1)
        for queue in queues:
            self.learn(queue)

        # No family is evicted until it has been idle for a minute.
        expected = set(queues)
        for new, evicted in (("tenant:first", oldest), ("tenant:second", second_oldest)):
            self.jobs(new)
            expected ^= {new, evicted}
            wait_until(lambda: self.families() == expected, 60 + LEARN_S, "%s to replace %s" % (new, evicted))
        self.assertEqual(self.c.ok("EXISTS", *("%s:%d" % (oldest, n) for n in range(500))), 500)
        self.assertEqual(len(self.meta.leader().keyway("GET", "families", "of-all-proxies").splitlines()), 201)
        self.finish()


class Failures(QueueTest):
    meta_nodes = 3
    has_replicas = True

    def crash_leader(self):
        leader = self.meta.leader()
        leader.kill()
        self.meta.wait_leader(other_than=leader)
        leader.start()

    def test_learning_and_undoing_outlive_their_leaders(self):
        """One leader crashes while it observes, and the next one after its first family. The 40 queues share a family."""
        self.jobs("app:mail")
        self.jobs("app:video", 1)
        self.repeat(lambda n: [add_job("bull:q%d" % i) for i in range(40)], 1)
        wait_until(lambda: "app:mail:*" in self.advice(), LEARN_S, "the first samples")
        self.crash_leader()
        wait_until(self.families, LEARN_S, "the first family")
        self.crash_leader()
        self.wait_learned("app:mail", "app:video", "bull:*")
        self.assertTrue(all(self.stored(LEARNED + "bull:q*:wait")), "the queues are not on all shards")
        wait_until(lambda: [sorted(node("KEYS", "*:wait")) for node in self.replicas] == self.stored("*:wait"), what="the replicas")

        self.fill("app:mail:old-%d", 0, 6000, ("HSET", "data", "x" * 20000))
        deletion = harness.Worker(self.proxies[1].client(timeout=2 * LEARN_S), "KEYWAY", "FAMILY", "DEL", "app:mail")
        wait_until(lambda: b"copy 0 Deleted" in (self.meta.leader().keyway("GET", "families", "change") or b""), LEARN_S, "the copy")
        self.crash_leader()
        if deletion.finish(2 * LEARN_S) != b"OK":  # in doubt
            with self.proxies[1].client(timeout=2 * LEARN_S) as c:
                c.ok("KEYWAY", "FAMILY", "DEL", "app:mail")
        self.wait_states({"app:mail:*": "denied"})
        self.assertEqual(sum(map(len, self.stored("app:mail:old-*"))), 6000)
        mail, video, rounds = self.finish()
        for prefix, count in (("app:mail", mail), ("app:video", video), ("bull:q0", rounds), ("bull:q39", rounds)):
            self.assert_jobs(prefix, count)


class Control(QueueTest):
    def test_guards_and_settings(self):
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "advise")
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning-deny", "other private:")
        self.jobs("bull:mail")
        self.jobs("private:mail")
        count_up = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end"
        self.repeat(lambda n: [("EVAL", count_up, 3, "bank:ledger", "bank:%d" % (n % 500), "bank:%d" % (500 + n * 7 % 500))], 1)
        self.repeat(lambda n: [("EVAL", count_up, 3, "work:ready", "work:running", "work:task:%d" % n)], 1)
        others = {"private:mail:*": "denied", "bank:*": "distributed", "work:*": "advised"}
        self.wait_states({"bull:mail:*": "advised", **others})
        self.assertEqual(self.families(), set())
        self.assertIn("'family-learning' is not set to auto", self.c("KEYWAY", "FAMILY", "LEARN", "bullmq", "bull:mail").text)
        for arguments in (("resque", "a"), ("bullmq", "a{b}"), ("rq", "other"), ("bullmq", "app:*")):
            self.assertIn("Unknown library or invalid prefix", self.c("KEYWAY", "FAMILY", "LEARN", *arguments).text)

        fix = "keyway-cli families learn bullmq 'bull:mail' --max-pause 10"
        self.assertIn(fix, self.cli("doctor").stdout)
        self.assertIn(fix, [row["fix"] for row in json.loads(self.cli("top", "--once", "--json").stdout)["cross_slot"]])
        wait_until(lambda: fix in get(self.metrics_port, "/status.json", ":" + meta_harness.SECRET).text, what="the status page")

        # Another proxy reports a shorter deny list. Both apply, until that one expires.
        rows = map(pairs, self.meta.leader().keyway("SAMPLES", "advise", "bull:", "", "NOW"))
        self.assertEqual({row["keys"] for row in rows if row["state"] == "denied"}, {"bull:mail:*", "private:mail:*"})

        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "auto")
        self.wait_states({"bull:mail:*": "colocated", **others})
        self.wait_learned("bull:mail")  # The advice comes from the leader, which is ahead of the proxy.
        self.assertEqual(self.families(), {"bull:mail"})

        wait_until(lambda: self.c("KEYWAY", "FAMILY", "DEL", "bull:mail") == b"OK", LEARN_S, "any slot migration to end")
        self.wait_states({"bull:mail:*": "denied"})
        self.assertEqual(self.families(), set())

        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "off")
        wait_until(lambda: self.c.ok("KEYWAY", "ADVICE", "RESET") and not self.advice(), what="the sampling to stop")
        self.assert_jobs("bull:mail", self.finish()[0])


class KeyLayouts(QueueTest):
    """test_learned_libraries.py runs the real libraries."""

    # Like Dramatiq's script, this gets only a namespace.
    SEND = """
    redis.call('ZADD', KEYS[1] .. ':__heartbeats__', 1, 'worker')
    redis.call('HSET', KEYS[1] .. ':mail.msgs', ARGV[1], KEYS[1])
    return redis.call('RPUSH', KEYS[1] .. ':mail', ARGV[1])"""

    @pytest.mark.core
    @pytest.mark.long
    def test_the_prefix_itself_can_be_a_key(self):
        push = "redis.call('RPUSH', KEYS[2], 1) return redis.call('RPUSH', KEYS[1], ARGV[1])"
        others = [b"blog2", b"blog:cache:7", b"queues:mail2", b"queues:mail:7"]
        self.c.pipeline([("SET", name, 1) for name in others])
        self.repeat(lambda n: [("EVAL", self.SEND, 1, "blog", n), ("EVAL", push, 2, "queues:mail", "queues:mail:notify", n)])
        self.wait_learned("blog", "queues:mail")
        (count,) = self.finish()
        self.assertEqual([self.c("EVAL", self.SEND, 1, "blog", "last"), self.c("LLEN", "queues:mail")], [count + 1, count])
        self.assertEqual(self.c("HVALS", "blog:mail.msgs"), [b"blog"] * (count + 1))
        wait_until(lambda: sorted(sum(self.stored("[bq]*"), [])) == others, LEARN_S, "only the other keys to keep their names")

    def test_each_library_has_its_own_idea_of_a_job(self):
        self.fill("court:%d", 0, 500)
        for library in ("docket", "dramatiq"):
            self.assertIn("are not jobs", self.c("KEYWAY", "FAMILY", "LEARN", library, "court", "PAUSE", 60000).text)
        self.fill("tasks:%d", 0, 500, ("HSET", "function", "report"))
        self.c.ok("KEYWAY", "FAMILY", "LEARN", "docket", "tasks", "PAUSE", 60000)

    def test_saq(self):
        """Debian does not package SAQ, so this uses its key names."""
        names = ["saq:job:mail:%d", "saq:abort:%d", "saq:mail:worker_info:%d"]
        fixed = ["saq:mail:" + word for word in ("incomplete", "queued", "active", "schedule", "sweep", "stats")]
        self.repeat(lambda n: [("EVAL", "for _, key in ipairs(KEYS) do redis.call('INCR', key) end", 9, *fixed, *(name % n for name in names))])
        self.wait_learned("saq")
        self.assertEqual(sum(map(len, self.stored(LEARNED + "saq:*"))) > 6 and self.stored("saq:*"), [[]] * 3)
        self.finish()
