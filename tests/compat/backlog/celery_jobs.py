"""Celery for test_queue_backlog.py: two queues with priorities, late acknowledgments and stored results."""

import os
import sys

from celery import Celery

action, port, count = sys.argv[1:]
url = "redis://127.0.0.1:%s/0" % port
app = Celery("jobs", broker=url, backend=url)
app.conf.task_acks_late = True


@app.task(name="report")
def report(n):
    os.write(1, b"%d\n" % n)
    return n


if action == "enqueue":
    for n in range(int(count)):
        report.apply_async([n], queue=("celery", "low")[n % 2], priority=3 if n % 10 == 0 else 0)
else:
    app.worker_main(["--quiet", "worker", "--pool=solo", "--queues=celery,low", "--hostname=" + port, "--without-mingle"])
