"""Tests Celery in database 3, configured as for a standalone Redis: queues, results, chords and control messages."""

import unittest

import redis
import support
from celery import Celery, chain, chord, group
from celery.contrib.testing.worker import start_worker

URL = "redis://%s:%d/%d" % (support.HOST, support.PORT, support.DATABASE)
WAIT = 20 * support.TIME_SCALE

app = Celery("jobs", broker=URL, backend=URL)
app.conf.update(task_routes={"add_low": {"queue": "low"}}, worker_hijack_root_logger=False)


@app.task(name="add")
def add(a, b):
    return a + b


@app.task(name="add_low")
def add_low(a, b):
    return a + b


@app.task(name="total")
def total(numbers):
    return sum(numbers)


@app.task(name="third_time", bind=True, max_retries=2)
def third_time(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0)
    return self.request.retries


def value_of(result):
    """Celery reads a result once without waiting for its SUBSCRIBE, and misses one that is published in between."""
    backend = result.backend
    backend.add_pending_result(result)
    channel = backend.get_key_for_task(result.id)
    support.wait_until(lambda: backend.client.pubsub_numsub(channel)[0][1] or result.ready(), "the subscription")
    return result.get(WAIT)


class Jobs(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        with redis.Redis(support.HOST, support.PORT, db=support.DATABASE) as r:
            r.flushdb()
        cls.enterClassContext(start_worker(app, pool="solo", perform_ping_check=False, queues=["celery", "low"], loglevel="ERROR"))

    def test_two_queues(self):
        results = [task.delay(n, 1) for n in range(10) for task in (add, add_low)]
        self.assertEqual([value_of(result) for result in results], [n + 1 for n in range(10) for _ in range(2)])

    def test_chords(self):
        self.assertEqual(value_of(chord((add.s(n, n) for n in range(20)), total.s()).delay()), 380)
        nested = chain(add.s(1, 1), group(add.s(n) for n in range(5)), total.s())
        self.assertEqual(value_of(nested.delay()), 20)

    def test_task_retry(self):
        self.assertEqual(value_of(third_time.delay()), 2)

    def test_worker_replies_to_broadcast(self):
        replies = app.control.broadcast("ping", reply=True, limit=1, timeout=WAIT)
        self.assertEqual([list(entry.values()) for entry in replies], [[{"ok": "pong"}]])


if __name__ == "__main__":
    support.main()
