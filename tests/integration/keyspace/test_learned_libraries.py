"""Keyway learns the queues of real libraries while they run, and their jobs then cost about as much as on a plain server."""

import collections
import subprocess

import pytest

import harness
from learning_harness import LEARN_S, LearningTest
from meta_harness import pairs
from queue_programs import LIBRARIES, Library, QueueWorker

pytestmark = pytest.mark.release_only

JOBS = 100


class Libraries(LearningTest):
    def run_until_learned(self, library):
        """The producer and the worker use different proxies. Returns the node commands per job with the family."""
        batches = 0

        def run_batch():
            nonlocal batches
            is_learned = library.family in [pairs(family)["name"] for family in self.c.ok("KEYWAY", "FAMILY", "LIST")]
            library.enqueue(self.proxies[1].port, JOBS)
            batches += 1
            worker.wait_for(JOBS * batches)
            return is_learned

        with QueueWorker(library, self.proxies[0].port) as worker:
            harness.wait_until(run_batch, 2 * LEARN_S, library.family + " to be learned")
            self.assertEqual(collections.Counter(map(int, worker.jobs())), dict.fromkeys(range(JOBS), batches))
            self.assertEqual(self.stored(library.family) + self.stored(library.family + ":*"), [[]] * 6)
            return worker.commands_per_job(self.nodes, JOBS)

    def check(self, name, **changes):
        library = LIBRARIES[name]._replace(**changes)
        plain = harness.Server().start()
        self.addCleanup(plain.kill)
        with QueueWorker(library, plain.port) as worker:
            plain_cost = worker.commands_per_job([plain], JOBS)
        undo_cost = 3  # MEMORY USAGE, OBJECT ENCODING and DUMP, so that a script with undeclared keys can be undone
        self.assertLess(self.run_until_learned(library), 3 * plain_cost + undo_cost)

    def test_bullmq(self):
        harness.ensure_node_packages()
        self.run_until_learned(LIBRARIES["bullmq"])

    def test_kue(self):
        harness.ensure_node_packages()
        for prefix in ("q", "shop"):
            self.run_until_learned(Library("Kue", "kue_jobs.js", (prefix,), prefix))

    def test_rq(self):
        self.run_until_learned(LIBRARIES["rq"])

    def test_sidekiq(self):
        if not subprocess.check_output(["ruby", "-rsidekiq/version", "-e", "print Sidekiq::VERSION"]).startswith(b"6."):
            self.skipTest("needs Sidekiq 6")
        self.run_until_learned(LIBRARIES["sidekiq"])

    def test_celery(self):
        self.run_until_learned(LIBRARIES["celery"])

    def test_arq(self):
        self.check("arq")

    def test_dramatiq(self):
        self.check("dramatiq")

    def test_dramatiq_with_a_namespace(self):
        self.check("dramatiq", arguments=("dramatiq", "blog:tasks"), family="blog:tasks")

    def test_groupmq(self):
        harness.ensure_node_packages()
        self.check("groupmq")

    def test_docket(self):
        self.check("docket")

    def test_docket_with_a_name(self):
        self.check("docket", arguments=("orders",), family="orders")

    def test_sidekiq_unique_jobs(self):
        self.check("sidekiq-unique-jobs")

    def test_laravel(self):
        self.check("laravel")

    def test_laravel_with_a_prefix(self):
        self.check("laravel", arguments=("blog_database_",), family="blog_database_queues:default")
