"""
Job queue libraries with their default key names in database 0, on three shards. Each test enqueues a backlog, processes
it with two workers whose connections are spread over two proxies, and checks that every job ran exactly once.

The programs are in tests/compat/backlog/. `PROGRAM enqueue PORT JOBS` adds jobs that are numbered from 0, and
`PROGRAM work PORT JOBS` prints the number of each job that it runs, until it is killed. KEYWAY_TEST_SIZE
multiplies the job counts.
"""

import collections
import os
import subprocess
import sys
from pathlib import Path

import pytest

import harness
import meta_harness

pytestmark = pytest.mark.release_only

PROGRAMS = Path(harness.REPO, "tests/compat/backlog")
INTERPRETERS = {".js": "node", ".php": "php", ".py": sys.executable, ".rb": "ruby"}
TIMEOUT_S = 120 * harness.SIZE


class QueueBacklog(harness.ProxyTest):
    NODE_TIMEOUT = 60000
    TEST_TIMEOUT = 3 * TIMEOUT_S

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1, meta_harness.LONG_TIMEOUTS)
        cls.addClassCleanup(cls.meta.close)
        cls.DIRECTIVES = {"workers": 1, "meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()}
        super().setUpClass()
        cls.meta.attach(cls.cluster)
        cls.second = harness.Proxy(cls.cluster, cls.DIRECTIVES)
        cls.addClassCleanup(cls.second.stop)
        cls.port = harness.load_balancer(cls.proxy, cls.second)
        keys = [cls.cluster.key(shard) for shard in range(2)]
        for proxy in (cls.proxy, cls.second):
            with proxy.client() as c:
                harness.wait_until(lambda: c("SMOVE", *keys, "x") == 0, what="cross-slot writes to be enabled")

    def drain(self, program, jobs, pending_keys, *arguments, during=None):
        """`pending_keys` hold waiting and running jobs. They must span several shards and be gone afterward.

        `during` is called once the first job has run.
        """
        jobs *= harness.SIZE
        c = self.client()
        c.ok("FLUSHALL")
        self.assertGreater(len({self.cluster.owner(harness.slot_of(key)) for key in pending_keys}), 1)
        directory = Path(harness.temp_dir("backlog"))
        output, errors = directory / "output", directory / "errors"

        def argv(action):
            path = PROGRAMS / program
            return [INTERPRETERS[path.suffix], str(path), action, str(self.port), str(jobs), *arguments]

        done = subprocess.run(argv("enqueue"), capture_output=True, text=True, timeout=TIMEOUT_S * harness.TIME_SCALE)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertGreater(c.ok("EXISTS", *pending_keys), 0)

        with open(output, "ab") as out, open(errors, "ab") as err:
            workers = [harness.spawn(argv("work"), out, err) for _ in range(2)]

        def finished():
            return output.read_bytes().count(b"\n") >= jobs and c.ok("EXISTS", *pending_keys) == 0

        for worker in workers:
            self.addCleanup(harness.stop_process, worker)
        if during:
            harness.wait_until(output.read_bytes, TIMEOUT_S, "the first job")
            during()
        try:
            harness.wait_until(lambda: finished() or any(worker.poll() is not None for worker in workers), TIMEOUT_S)
        except harness.WaitTimeout:
            pass  # The assertions below report what is missing.
        statuses = [worker.poll() for worker in workers]
        for worker in workers:
            harness.stop_process(worker)

        log = errors.read_text()
        log = log[:1500] + log[1500:][-1500:]
        self.assertEqual(statuses, [None, None], log + output.read_text()[-1000:])
        runs = collections.Counter(map(int, output.read_text().split()))
        self.assertEqual({n: runs[n] for n in range(jobs) if runs[n] != 1}, {}, log)
        self.assertEqual([key for key in pending_keys if c.ok("EXISTS", key)], [], log)
        harness.wait_until(lambda: not any(node("KEYS", "keyway:{*}locks") for node in self.cluster.nodes), what="the locks to be released")

    def drain_bullmq(self, jobs, *queues, during=None):
        harness.ensure_node_packages()
        states = ("wait", "active", "delayed", "prioritized", "waiting-children", "failed")
        self.drain("bullmq_jobs.js", jobs, ["bull:%s:%s" % (queue, state) for queue in queues for state in states], *queues, during=during)

    def test_bullmq(self):
        self.drain_bullmq(100, "mail")

    def test_bullmq_flows(self):
        self.drain_bullmq(50, "reports", "pages")

    def test_bullmq_flows_with_a_hash_tag_for_each_queue(self):
        self.drain_bullmq(100, self.cluster.key(0, "reports"), self.cluster.key(1, "pages"))

    def test_bullmq_during_a_family_move(self):
        def migrate():
            argv = [harness.bin_path("keyway-cli"), "families", "set", "bull", "bull:{*}:*", "--proxy", "127.0.0.1:%d" % self.proxy.port]
            done = subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": meta_harness.SECRET}, capture_output=True, text=True)
            self.addCleanup(self.client(), "KEYWAY", "FAMILY", "DEL", "bull", "FORCE")
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

        self.drain_bullmq(600, "mail", during=migrate)
        self.assertEqual([key for node in self.cluster.nodes for key in node("KEYS", "bull:mail:*")], [])

    def test_rq(self):
        self.drain("rq_jobs.py", 300, ["rq:%s:%s" % (state, queue) for state in ("queue", "wip", "deferred", "failed") for queue in ("high", "low")])

    def test_celery(self):
        self.drain("celery_jobs.py", 500, ["celery", "celery\x06\x163", "low", "unacked", "unacked_index"])

    def test_sidekiq(self):
        if not subprocess.check_output(["ruby", "-rsidekiq/version", "-e", "print Sidekiq::VERSION"]).startswith(b"6."):
            self.skipTest("needs Sidekiq 6")
        self.drain("sidekiq_jobs.rb", 2000, ["queue:default", "queue:low", "schedule", "retry"])

    def test_laravel(self):
        self.drain("laravel_jobs.php", 600, ["queues:default", "queues:default:delayed", "queues:default:reserved"])
