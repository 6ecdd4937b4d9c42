"""Tests RQ in database 3, configured as for a standalone Redis. Its queues, jobs and registries share no hash tag."""

import datetime
import operator
import unittest

import redis
import rq
import support
from rq.job import JobStatus


class Queues(unittest.TestCase):
    def setUp(self):
        self.r = redis.Redis(support.HOST, support.PORT, db=support.DATABASE)
        self.addCleanup(self.r.close)
        self.r.flushdb()

    def work(self, *queues, **options):
        worker = rq.SimpleWorker(queues, connection=self.r)
        worker.work(burst=True, logging_level="ERROR", **options)

    def test_two_queues(self):
        high, low = rq.Queue("high", connection=self.r), rq.Queue("low", connection=self.r)
        jobs = [queue.enqueue(operator.add, n, 1) for n in range(10) for queue in (low, high)]
        self.assertEqual((len(high), len(low)), (10, 10))
        self.work(high, low)
        self.assertEqual([job.result for job in jobs], [n + 1 for n in range(10) for _ in range(2)])
        self.assertEqual(len(high.finished_job_registry), 10)

    def test_job_dependency(self):
        queue = rq.Queue(connection=self.r)
        first = queue.enqueue(operator.add, 1, 1)
        second = queue.enqueue(operator.add, 2, 2, depends_on=first)
        self.assertEqual(second.get_status(), JobStatus.DEFERRED)
        self.work(queue)
        self.assertEqual((first.result, second.result), (2, 4))

    def test_requeue_failed_job(self):
        queue = rq.Queue(connection=self.r)
        job = queue.enqueue(operator.truediv, 1, 0)
        self.work(queue)
        self.assertEqual(job.get_status(), JobStatus.FAILED)
        self.assertEqual(queue.failed_job_registry.get_job_ids(), [job.id])
        queue.failed_job_registry.requeue(job)
        self.assertEqual(queue.job_ids, [job.id])

    def test_scheduled_job(self):
        queue = rq.Queue(connection=self.r)
        job = queue.enqueue_in(datetime.timedelta(seconds=-1), operator.add, 3, 4)
        self.assertEqual(queue.scheduled_job_registry.get_job_ids(), [job.id])
        job.cancel()
        job.delete()
        self.assertEqual(len(queue.scheduled_job_registry), 0)


if __name__ == "__main__":
    support.main()
