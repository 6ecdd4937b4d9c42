"""arq for test_learned_libraries.py, with stored results. Every tenth job is deferred."""

import asyncio
import os
import sys

from arq import ArqRedis, Worker

action, port, count = sys.argv[1:]


async def report(context, n):
    os.write(1, b"%d\n" % n)
    return n


async def main():
    client = ArqRedis(host="127.0.0.1", port=int(port))
    if action == "enqueue":
        for n in range(int(count)):
            assert await client.enqueue_job("report", n, _defer_by=0.05 if n % 10 == 0 else None)
    else:
        await Worker([report], redis_pool=client, handle_signals=False, poll_delay=0.05).main()


asyncio.run(main())
