"""Docket for test_learned_libraries.py, under the given name. One job in 100 is scheduled."""

import asyncio
import os
import sys
from datetime import datetime, timedelta, timezone

from docket import Docket, Worker

action, port, count, name = sys.argv[1:]


async def report(n):
    os.write(1, b"%d\n" % n)


async def main():
    async with Docket(name=name, url="redis://127.0.0.1:%s/0" % port) as docket:
        docket.register(report)
        if action == "enqueue":
            for n in range(int(count)):
                soon = datetime.now(timezone.utc) + timedelta(seconds=0.05)
                await docket.add(report, when=soon if n % 100 == 0 else None)(n)
        else:
            async with Worker(docket) as worker:
                await worker.run_forever()


asyncio.run(main())
