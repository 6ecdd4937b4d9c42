"""For test_sentinel_clients.py: increments a counter forever with redis-py, or enqueues and runs Celery tasks."""

import os
import sys
import time

from redis.sentinel import Sentinel

PORTS = [int(port) for port in os.environ["SENTINEL_PORTS"].split()]
TIMEOUT = {"socket_timeout": 2} if os.environ.get("SENTINEL_TIMEOUTS") else {}  # as in the docs on frozen proxies


def report(started):
    os.write(1, b"ok %f %f\n" % (started, time.time()))


def repeat(work):
    while True:
        try:
            work(time.time())
        except Exception as error:  # an application would fail this one request
            os.write(1, b"error %r\n" % error)
        time.sleep(0.05)


def run_redis_py():
    sentinel = Sentinel([("127.0.0.1", port) for port in PORTS], sentinel_kwargs={"password": "watch", **TIMEOUT}, **TIMEOUT)
    master = sentinel.master_for("mymaster", password="data")
    repeat(lambda started: master.incr("redis-py") and report(started))


def run_celery():
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    app = Celery("jobs", broker=";".join("sentinel://:data@127.0.0.1:%d/1" % port for port in PORTS))
    app.conf.broker_transport_options = {"master_name": "mymaster", "sentinel_kwargs": {"password": "watch", **TIMEOUT}, **TIMEOUT}
    task = app.task(name="report")(report)
    with start_worker(app, pool="solo", perform_ping_check=False, loglevel="ERROR"):
        repeat(task.delay)


{"redis-py": run_redis_py, "celery": run_celery}[sys.argv[1]]()
