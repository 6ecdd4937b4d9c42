"""Learned key families, on a cluster that `keyway-cli create` has created. test_learner.c covers the decision rule."""

import collections
import json
import shlex
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import harness
import meta_harness
from cli_harness import CliTest
from harness import wait_until
from meta_harness import pairs
from web import Scrape, get

LEARN_S = 60


class LearningTest(CliTest):
    meta_nodes = 1
    has_replicas = False

    @classmethod
    def setUpClass(cls):
        cls.metrics_port = harness.free_port()
        cls.meta_directives = {"metrics-port": cls.metrics_port, **meta_harness.LONG_TIMEOUTS} if cls.meta_nodes == 1 else {}
        super().setUpClass()
        cls.nodes = [harness.Server(cluster=True).start() for _ in range(3)]
        for node in cls.nodes:
            cls.addClassCleanup(node.kill)
        created = cls.cli(cls, "create", *(node.addr for node in cls.nodes))
        assert created.returncode == 0, created.stdout
        cls.replicas = [harness.Server(cluster=True).start() for _ in cls.nodes if cls.has_replicas]
        for node, replica in zip(cls.nodes, cls.replicas):
            cls.addClassCleanup(replica.kill)
        for added in [harness.Worker(cls.cli, cls, "node", "add", replica.addr, "--replica-of", node.addr) for node, replica in zip(cls.nodes, cls.replicas)]:
            result = added.finish(90)
            assert result.returncode == 0, result.stdout
        settings = {"workers": 2, "request-timeout": 60000, "meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()}
        cls.proxies = [harness.Proxy(None, settings) for _ in range(2)]
        for proxy in cls.proxies:
            cls.addClassCleanup(proxy.stop)
            wait_until(lambda: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes to be enabled")

    def setUp(self):
        self.c = self.proxies[0].client()
        self.addCleanup(self.c.close)
        self.stopping, self.loops = threading.Event(), []
        self.addCleanup(self.stopping.set)

    def repeat(self, commands_of, proxy=0):
        """Sends commands_of(n) for n = 0, 1, ... until finish(). No command may fail."""

        def loop():
            with self.proxies[proxy].client(timeout=60) as c:
                count = 0
                while not self.stopping.wait(0.01):
                    replies = c.pipeline(commands_of(count))
                    self.assertEqual([reply.text for reply in replies if isinstance(reply, harness.ReplyError)], [])
                    count += 1
                return count

        self.loops.append(harness.Worker(loop))

    def queue(self, prefix, proxy=0):
        self.repeat(lambda n: [("RPUSH", prefix + ":wait", n), ("RPOPLPUSH", prefix + ":wait", prefix + ":done")], proxy)

    def finish(self):
        """Returns how many times each loop has run."""
        self.stopping.set()
        return [loop.finish() for loop in self.loops]

    def advice(self):
        return {row["keys"]: row for row in map(pairs, self.c.ok("KEYWAY", "ADVICE"))}

    def wait_states(self, expected):
        def states():
            return {keys: row["state"] for keys, row in self.advice().items() if keys in expected}

        try:
            wait_until(lambda: states() == expected, LEARN_S)
        except harness.WaitTimeout:
            self.assertEqual(states(), expected, self.advice())

    def stored(self, pattern):
        return [sorted(node("KEYS", pattern)) for node in self.nodes]


class Placement(LearningTest):
    def test_six_queues_end_up_two_on_each_shard(self):
        prefixes = [prefix for prefix in map("jobs:q{}".format, range(100)) if harness.slot_of(prefix) < 5000][:6]
        for number, prefix in enumerate(prefixes):
            self.queue(prefix, number % 2)
        self.wait_states({prefix + ":*": "colocated" for prefix in prefixes})
        for prefix, count in zip(prefixes, self.finish()):
            self.assertEqual(self.c.ok("LRANGE", prefix + ":done", 0, -1), [b"%d" % n for n in reversed(range(count))])
        self.assertEqual(list(map(len, self.stored("{jobs:*}:done"))), [2, 2, 2])
        self.assertIn("Learned from", self.cli("events").stdout)

        # The family's shard fills up.
        node = next(node for node in self.nodes if node("KEYS", "{%s}:done" % prefixes[0]))
        self.c.ok("SETRANGE", prefixes[0] + ":large", 30 << 20, "x")
        node("CONFIG", "SET", "maxmemory", int(node.info()["used_memory"]) * 5 // 4)
        wait_until(lambda: Scrape(self.metrics_port, ":" + meta_harness.SECRET)("keyway_meta_outgrown_shards") == 1)
        self.assertRegex(" ".join(self.cli("status").stdout.split()), node.addr + " uses .* the learned family 'jobs:q")


class Failures(LearningTest):
    meta_nodes = 3
    has_replicas = True

    def crash_leader(self):
        leader = self.meta.leader()
        leader.kill()
        self.meta.wait_leader(other_than=leader)
        leader.start()

    def test_learning_outlives_two_leaders(self):
        """One leader crashes while it observes, and the next one after its first family. The 40 queues share a family."""

        def patterns():
            return {pairs(family)["pattern"] for family in self.c.ok("KEYWAY", "FAMILY", "LIST")}

        count_up = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end"
        self.queue("mail")
        self.queue("video", 1)
        self.repeat(lambda n: [("EVAL", count_up, 6, *("bull:q%d:%s" % (n % 40, word) for word in "abcdef"))], 1)
        wait_until(lambda: "mail:*" in self.advice(), LEARN_S, "the first samples")
        self.crash_leader()
        wait_until(patterns, LEARN_S, "the first family")
        self.crash_leader()
        wait_until(lambda: patterns() >= {"{mail}:*", "{video}:*", "bull:{*}:*"}, 2 * LEARN_S, "all families")
        mail, video, calls = self.finish()
        for prefix, count in (("mail", mail), ("video", video)):
            self.assertEqual(self.c.ok("LRANGE", prefix + ":done", 0, -1), [b"%d" % n for n in reversed(range(count))])
        self.assertEqual(sum(map(int, self.c.ok("MGET", *("bull:q%d:f" % n for n in range(40))))), calls)
        self.assertTrue(all(self.stored("bull:{q*}:f")), "the queues are not on all shards")
        wait_until(lambda: [sorted(node("KEYS", "*:done")) for node in self.replicas] == self.stored("*:done"), what="the replicas")
        self.assertEqual(sorted(self.stored("*:done")), [[], [b"{mail}:done"], [b"{video}:done"]])


class Control(LearningTest):
    def test_guards_and_settings(self):
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "advise")
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning-deny", "other private:")
        for first in range(0, 200000, 10000):
            self.c.ok("MSET", *(word for n in range(first, first + 10000) for word in ("large:%d" % n, 0)))
        self.c.ok("KEYWAY", "ADVICE", "RESET")  # so that only the move finds these keys
        for prefix in ("mail", "private", "large"):
            self.queue(prefix)
        transfer = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end"
        self.repeat(lambda n: [("EVAL", transfer, 4, "bank:ledger", "bank:fees", "bank:%d" % (n % 500), "bank:%d" % (500 + n * 7 % 500))], 1)
        self.repeat(lambda n: [("EVAL", transfer, 2, "shop:orders", "shop:revenue"), *(("GET", "shop:item:%d" % (20 * n + i)) for i in range(20))], 1)
        self.wait_states({"mail:*": "advised", "large:*": "advised", "private:*": "denied", "bank:*": "distributed", "shop:*": "distributed"})
        self.assertEqual(self.c.ok("KEYWAY", "FAMILY", "LIST"), [])

        fix = "keyway-cli families set mail '{mail}:*'"
        self.assertIn(fix, self.cli("doctor").stdout)
        self.assertIn(fix, [row["fix"] for row in json.loads(self.cli("top", "--once", "--json").stdout)["cross_slot"]])
        wait_until(lambda: fix in get(self.metrics_port, "/status.json", ":" + meta_harness.SECRET).text, what="the status page")

        # Another proxy reports a shorter deny list. Both apply, until that one expires.
        rows = map(pairs, self.meta.leader().keyway("SAMPLES", "advise", "mail:", "", "NOW"))
        self.assertEqual({row["keys"] for row in rows if row["state"] == "denied"}, {"mail:*", "private:*"})

        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "auto")
        wait_until(lambda: "would pause for" in self.advice()["large:*"]["reason"], LEARN_S, "the large prefix to be refused")
        self.assertEqual(shlex.split(self.advice()["large:*"]["fix"])[-2:], ["{large}:*", "--force"])
        self.wait_states({"mail:*": "colocated", "large:*": "advised", "private:*": "denied", "bank:*": "distributed"})

        self.c.ok("KEYWAY", "FAMILY", "DEL", "mail")
        self.wait_states({"mail:*": "denied"})
        self.assertEqual(self.c.ok("KEYWAY", "FAMILY", "LIST"), [])

        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "off")
        wait_until(lambda: self.c.ok("KEYWAY", "ADVICE", "RESET") and not self.advice(), what="the sampling to stop")
        self.assertEqual(self.finish()[0], self.c.ok("LLEN", "mail:done"))


@pytest.mark.release_only
class Libraries(LearningTest):
    """Runs the programs of test_queue_backlog.py with their producers and workers on different proxies."""

    def run_until_learned(self, expected, interpreter, program, *arguments):
        directory, jobs = Path(harness.temp_dir("learning")), 100
        output, errors = directory / "output", directory / "errors"

        def argv(action, proxy):
            return [interpreter, str(Path(harness.REPO, "tests/compat/backlog", program)), action, str(proxy.port), str(jobs), *arguments]

        with open(output, "ab") as out, open(errors, "ab") as err:
            worker = harness.spawn(argv("work", self.proxies[0]), out, err)
        self.addCleanup(harness.stop_process, worker)
        batches = []

        def run_batch():
            with self.proxies[0].client() as c:
                learned = any(row["keys"] == expected and row["state"] == "colocated" for row in map(pairs, c.ok("KEYWAY", "ADVICE")))
            batches.append(subprocess.run(argv("enqueue", self.proxies[1]), check=True))
            wait_until(lambda: worker.poll() is not None or output.read_bytes().count(b"\n") >= jobs * len(batches), LEARN_S, program)
            self.assertIsNone(worker.poll(), errors.read_text()[-2000:])
            return learned

        try:
            wait_until(run_batch, 2 * LEARN_S)
        except harness.WaitTimeout as error:
            self.fail("%s was not learned: %s; %s" % (expected, error, self.cli("advice", "--port", self.proxies[0].port, meta=False).stdout))
        self.assertEqual(collections.Counter(map(int, output.read_text().split())), dict.fromkeys(range(jobs), len(batches)))

    def test_every_job_runs_once(self):
        if int(subprocess.check_output(["node", "--version"])[1:3]) < 20:
            self.skipTest("needs Node.js 20")
        harness.ensure_node_packages()
        libraries = [("bull:mail:*", "node", "bullmq_jobs.js", "mail"), ("rq:*", sys.executable, "rq_jobs.py"), ("queues:default*", "php", "laravel_jobs.php")]
        if subprocess.check_output(["ruby", "-rsidekiq/version", "-e", "print Sidekiq::VERSION"]).startswith(b"6."):
            libraries.append(("queue:*", "ruby", "sidekiq_jobs.rb"))
        for run in [harness.Worker(self.run_until_learned, *library) for library in libraries]:
            run.finish(3 * LEARN_S)
        self.assertEqual(len(self.c.ok("KEYWAY", "FAMILY", "LIST")), len(libraries))
