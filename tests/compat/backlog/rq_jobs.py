"""RQ for test_queue_backlog.py: two queues. Every tenth job depends on the previous one, which is in the other queue."""

import os
import sys

import redis
import rq

action, port, count = sys.argv[1:]
connection = redis.Redis("127.0.0.1", int(port))
queues = [rq.Queue(name, connection=connection) for name in ("high", "low")]

if action == "enqueue":
    job = None
    for n in range(int(count)):
        job = queues[n % 2].enqueue(os.write, 1, b"%d\n" % n, depends_on=job if n % 10 == 9 else None)
else:
    rq.SimpleWorker(queues, connection=connection).work(logging_level="ERROR")
    sys.exit("the worker stopped")
