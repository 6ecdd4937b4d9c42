"""The arq producers and worker of application_load.py, which runs this file with arq's own Python.

Prints "enqueued ID", "ran ID" and "failure TEXT". When standard input is closed, it works off the queue and exits.
"""

import asyncio
import itertools
import json
import sys
import uuid

import redis.asyncio as redis
from arq import ArqRedis, Worker
from arq.constants import default_queue_name
from redis.asyncio.retry import Retry
from redis.backoff import ConstantBackoff

OPTIONS = json.loads(sys.argv[1])
ADDRESSES = itertools.cycle(OPTIONS["addresses"])
ATTEMPTS, PAUSE_S = 600, 0.1
BACKLOG_MAX = 30  # on a busy host, the worker is slower than the producers
backlog = set()


def report(event, text):
    print(event, text, flush=True)


class Connection(redis.SSLConnection if OPTIONS["tls"] else redis.Connection):
    """Stands in for a load balancer, and reports the error replies that arq or redis-py would swallow."""

    async def connect(self):
        for _ in range(ATTEMPTS):
            if not self.is_connected:
                self.host, self.port = next(ADDRESSES)
            try:
                return await super().connect()
            except (redis.ConnectionError, redis.TimeoutError):
                await asyncio.sleep(PAUSE_S)
        raise RuntimeError("no proxy accepts connections")

    async def read_response(self, *args, **options):
        try:
            return await super().read_response(*args, **options)
        except (redis.ResponseError, redis.BusyLoadingError, redis.AuthenticationError) as error:
            report("failure", repr(error))
            raise


def new_client():
    options = {"password": OPTIONS["password"], "socket_connect_timeout": 5, "lib_name": None, "lib_version": None}
    if OPTIONS["tls"]:
        options.update(zip(("ssl_ca_certs", "ssl_certfile", "ssl_keyfile"), OPTIONS["tls"]))
    if OPTIONS["resend"]:
        closed = (redis.ConnectionError,)
        options.update(retry=Retry(ConstantBackoff(PAUSE_S), ATTEMPTS, closed), retry_on_error=list(closed))
    return ArqRedis(redis.ConnectionPool(connection_class=Connection, **options))


async def record(context):
    backlog.discard(context["job_id"])
    report("ran", context["job_id"])


async def produce(stopped):
    client = new_client()
    while not stopped.done():
        await asyncio.sleep(1 / OPTIONS["rate"])
        if len(backlog) >= BACKLOG_MAX:
            continue
        job = uuid.uuid4().hex
        backlog.add(job)
        if await client.enqueue_job("record", _job_id=job):
            report("enqueued", job)
        else:
            report("failure", "the new job %s was rejected as a duplicate" % job)


async def reporting_exceptions(work):
    try:
        await work
    except Exception as error:
        report("failure", repr(error))


async def main():
    stopped = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    worker = Worker([record], redis_pool=new_client(), handle_signals=False, poll_delay=PAUSE_S)
    working = asyncio.create_task(reporting_exceptions(worker.main()))
    await asyncio.gather(*(reporting_exceptions(produce(stopped)) for _ in range(OPTIONS["producers"])))
    await stopped
    for _ in range(ATTEMPTS):
        if working.done() or await worker.pool.zcard(default_queue_name) == 0:
            return
        await asyncio.sleep(PAUSE_S)
    report("failure", "jobs remain in the queue")


asyncio.run(main())
