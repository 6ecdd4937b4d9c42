"""A learned family changes nothing for other keys and commands. test_learning_random.py compares ordinary replies."""

import collections
import itertools

import pytest

import harness
import notifications
from harness import wait_until
from learning_harness import LearningTest

LIBRARY = """#!lua name=jobs
local calls = 0 -- keyway:cache calls
redis.register_function('count_calls', function(keys)
    calls = calls + 1
    redis.call('SET', keys[1], calls)
    return calls
end)
redis.register_function('next_job', function(keys) return redis.call('INCR', keys[1] .. ':id') end)"""


class Invisible(LearningTest):
    def setUp(self):
        super().setUp()
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "advise")
        self.c.ok("FLUSHALL")
        self.addCleanup(self.c, "KEYWAY", "FAMILY", "DEL", "bull:mail")

    def client(self, proxy=0):
        return self.enterContext(self.proxies[proxy].client())

    def learn(self):
        self.c.ok("KEYWAY", "FAMILY", "LEARN", "bullmq", "bull:mail", "PAUSE", 10000)

    def forget(self):
        self.c.ok("KEYWAY", "FAMILY", "DEL", "bull:mail")

    def test_an_open_transaction_commits_if_its_watched_keys_have_not_moved(self):
        cases = [(watched, key) for watched in (["user:1"], ["user:1", "user:2"]) for key in ("user:1", "user:3", "bull:mail:id")]
        for change in (self.learn, self.forget):
            clients = [self.client() for _ in cases]
            for number, (c, (watched, key)) in enumerate(zip(clients, cases)):
                c.pipeline([("WATCH", *("%s:%d" % (name, number) for name in watched)), ("MULTI",), ("SET", key if "bull" in key else "%s:%d" % (key, number), 1)])
            change()
            self.assertEqual([case for case, c in zip(cases, clients) if c("EXEC") != [b"OK"]], [])

    @pytest.mark.asan
    def test_busy_transactions_that_watch_other_keys_commit(self):
        def loop(watched, key):
            with self.proxies[1].client() as c:
                results = []
                while not self.stopping.is_set():
                    results.append(c.pipeline([("WATCH", *watched), ("GET", key), ("MULTI",), ("INCR", key), ("EXEC",)])[-1])
                return results.count(None)

        self.loops += [harness.Worker(loop, *case) for case in ((["a"], "a"), (["b"], "c"), (["d", "e"], "f"), (["g", "h", "i", "j"], "bull:mail:id"))]
        for _ in range(10):
            self.learn()
            self.forget()
        self.assertEqual(self.finish(), [0] * 4)

    def test_clients_that_block_on_other_keys_keep_their_order(self):
        clients = [self.client() for _ in range(16)]
        for count, c in enumerate(clients, 1):
            c.cmd("BLPOP", "jobs", 0)
            wait_until(lambda: sum(int(node.info("clients")["blocked_clients"]) for node in self.nodes) == count)
        self.learn()
        self.forget()
        self.c.ok("RPUSH", "jobs", *range(len(clients)))
        self.assertEqual([int(c.read()[1]) for c in clients], list(range(len(clients))))

    @pytest.mark.asan
    def test_no_notification_is_lost_or_repeated(self):
        """The pattern changes on the nodes with each move. It matches keys that move, and keys that stay."""
        for node in self.nodes:
            node("CONFIG", "SET", "notify-keyspace-events", "K$")
        subscriber = self.enterContext(notifications.Subscriber(self.proxies[0], patterns=[b"__keyspace@0__:bull:mail:*"]))

        def write(name):
            with self.proxies[1].client() as c:
                for count in itertools.count():
                    if self.stopping.is_set():
                        return count
                    c.ok("SET", name, count)

        names = [b"bull:mail:id", b"bull:mail:a:b:c"]
        self.loops += [harness.Worker(write, name) for name in names]
        for _ in range(10):
            self.learn()
            self.forget()
        counts = self.finish()
        received = collections.Counter(message[2].partition(b":")[2] for message in subscriber.drain(self.nodes))
        self.assertEqual(received, dict(zip(names, counts)))
        wait_until(lambda: [node("PUBSUB", "NUMPAT") for node in self.nodes] == [2] * 3, what="the old patterns to be dropped")

    def test_monitor_and_slowlog(self):
        self.c.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        self.c.ok("CONFIG", "SET", "slowlog-log-slower-than", 0)
        self.addCleanup(self.c.ok, "CONFIG", "SET", "slowlog-log-slower-than", 10000)
        commands = [
            ("SET", "bull:mail:id", 1), ("FCALL", "next_job", 1, "bull:mail"), ("FCALL", "count_calls", 1, "bull:mail:meta"),
            ("EVAL", "return redis.call('GET', ARGV[1])", 0, "bull:mail:id"), ("MGET", "bull:mail:id", "a"), ("SORT", "bull:mail:wait", "BY", "bull:mail:*"),
            ("MULTI",), ("FCALL", "next_job", 1, "bull:mail"), ("GET", "bull:mail:id"), ("EXEC",), ("KEYS", "bull:*"), ("BLPOP", "bull:mail:wait", 0.01), ("ECHO", "end"),
        ]  # fmt: skip

        def observe():
            with self.proxies[0].client() as monitor:
                monitor.ok("MONITOR")
                self.c.ok("SLOWLOG", "RESET")
                for command in commands:
                    self.c.ok(*command)
                lines = [b""]
                while b'"end"' not in lines[-1]:
                    lines.append(monitor.read().split(b"] ", 1)[1])
            return lines + [entry[3] for entry in self.c.ok("SLOWLOG", "GET", -1)]

        before = observe()
        self.learn()
        self.maxDiff = None
        self.assertEqual(observe(), before)

    def test_a_changed_key_still_aborts_an_open_transaction(self):
        for change in (self.learn, self.forget):
            clients = [self.client() for _ in range(2)]
            for c, key in zip(clients, ("user:1", "bull:mail:id")):
                c.pipeline([("WATCH", "user:1"), ("MULTI",), ("SET", key, 1)])
            self.c.ok("SET", "user:1", 2)
            change()
            self.assertEqual([c("EXEC") for c in clients], [None, None])

    @pytest.mark.core
    @pytest.mark.long
    def test_scripts_keep_their_results(self):
        """Each script increments a key of the queue, whose name it does not declare."""
        scripts = [
            "return {rawget(_G, 'getfenv') and type(getfenv(1)) or '', redis.call('INCR', ARGV[1])}",
            "local %s return {redis.call('INCR', ARGV[1])}" % ", ".join(map("v{}".format, range(189))),
            "return {redis.pcall('MIGRATE').err, redis.call('INCR', ARGV[1])}",
            "return {redis.pcall(ARGV[2]).err, redis.call('INCR', ARGV[1])}",
        ]
        calls = [("EVAL", script, 1, "bull:mail:id:other:key", "bull:mail:id", "MIGRATE") for script in scripts]

        def results():
            return [self.c.pipeline([("DEL", "bull:mail:id"), call, ("GET", "bull:mail:id")])[1:] for call in calls]

        before = results()
        self.learn()
        self.assertEqual(results(), before)

    def test_a_script_that_was_loaded_before(self):
        digest = self.c.ok("SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])")
        self.assertEqual(self.c.ok("EVALSHA", digest, 1, "user:1"), 1)
        self.learn()
        self.assertEqual(self.c.ok("EVALSHA", digest, 1, "user:1"), 2)

    def test_names_are_the_same_during_a_move(self):
        """The script writes first, so it cannot start over when the queue is learned."""
        names = sorted(b"bull:mail:%d" % job for job in range(20))
        self.c.pipeline([("RPUSH", name, "job") for name in names])
        script = """redis.call('INCR', KEYS[1])
            redis.call('RPUSH', ARGV[1], 'job')
            return {redis.call('LMPOP', 1, ARGV[1], 'LEFT'), redis.pcall('XPENDING', ARGV[2], 'group').err}"""

        def loop(normalize, *command):
            with self.proxies[1].client() as c:
                first = normalize(c.ok(*command))
                while not self.stopping.is_set():
                    self.assertEqual(normalize(c(*command)), first)

        def list_before_write():
            with self.proxies[1].client() as c:
                while not self.stopping.is_set():
                    c.ok("DEL", "later")
                    self.assertEqual(c.pipeline([("KEYS", "later*"), ("SET", "later", 1)])[0], [])

        self.loops += [harness.Worker(loop, sorted, "KEYS", "bull:*"), harness.Worker(list_before_write)]
        self.loops += [harness.Worker(loop, list, "EVAL", script, 1, "calls", names[0], "bull:mail:events")]
        for _ in range(20):
            self.learn()
            self.forget()
        self.finish()

    def test_computed_names_find_their_keys_during_a_move(self):
        jobs = [b"%d" % job for job in range(6)]
        self.c.pipeline([("RPUSH", "ids", *jobs), *(("SET", b"bull:mail:" + job, job) for job in jobs)])
        read_all = "local values = {} for i = 1, #ARGV do values[i] = redis.call('GET', 'bull:mail:' .. ARGV[i]) end return values"

        def loop(*command):
            with self.proxies[1].client() as c:
                while not self.stopping.is_set():
                    self.assertEqual(c(*command), jobs, command)

        commands = [(sort, "ids", "GET", "bull:mail:*") for sort in ("SORT", "SORT_RO")] + [(call, read_all, 1, "ids", *jobs) for call in ("EVAL", "EVAL_RO")]
        self.loops += [harness.Worker(loop, *command) for command in commands]
        for _ in range(20):
            self.learn()
            self.forget()
        self.finish()
