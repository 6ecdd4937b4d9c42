#!/usr/bin/python3
"""Checks mutual exclusion with Debian's Python lock libraries.

Usage: lock_libraries.py PORT PORT ROUNDS DIRECTORY

The files and the output match those of lock_libraries.js. `expired` is 0 for a library whose lease cannot be shortened.
"""

import contextlib
import json
import pathlib
import sys
import threading
import time
import uuid

import redis
from django.conf import settings
from django.core.cache import caches
from kombu.transport.redis import Mutex, MutexHeld
from rq.scheduler import RQScheduler

CLIENTS = 5
LEASE, SHORT = 60, 1  # seconds
PORTS = [int(port) for port in sys.argv[1:3]]
ROUNDS = int(sys.argv[3])
DIRECTORY = pathlib.Path(sys.argv[4])
settings.configure(CACHES={
    str(nth): {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": "redis://127.0.0.1:%d/0" % port}
    for nth, port in enumerate(PORTS)
})


def connect(nth):
    return redis.Redis(port=PORTS[nth % len(PORTS)], socket_timeout=20)


def poll(acquire):
    """Calls `acquire` until it returns a true value, and returns that value."""
    while True:
        taken = acquire()
        if taken:
            return taken
        time.sleep(0.01)


# Each of these acquires the lock for the nth client and returns a release function.
def django(nth, name, lease):
    lock = caches[str(nth % len(PORTS))].lock(name, timeout=lease, sleep=0.01)
    lock.acquire()
    lock.reacquire()
    return lock.release


def django_add(nth, name, lease):
    cache = caches[str(nth % len(PORTS))]
    poll(lambda: cache.add(name, "me", lease))
    return lambda: cache.delete(name)


def kombu(nth, name, lease):
    """Uses the mutex of Celery's workers."""
    stack, client = contextlib.ExitStack(), connect(nth)

    def try_acquire():
        try:
            stack.enter_context(Mutex(client, name, lease))
            return True
        except MutexHeld:
            return False

    poll(try_acquire)
    return stack.close


def rq(nth, name, _lease):
    scheduler = RQScheduler([name], connection=connect(nth))
    poll(scheduler.acquire_locks)
    scheduler.heartbeat()
    return scheduler.release_locks


def new_name(library):
    return "lock:%s:%s" % (library.__name__, uuid.uuid4())


def expire(library):
    """Returns how many ms another client waits for an abandoned lock."""
    name, began = new_name(library), time.monotonic()
    abandoned = library(0, name, SHORT)
    release = library(1, name, LEASE)
    waited = time.monotonic() - began
    release()
    del abandoned
    return round(waited * 1000 + 0.5)


def contend(library):
    name, holders = new_name(library), []
    count = {"library": library.__name__, "taken": 0, "together": 0, "thrown": 0, "why": "", "expired": 0}

    def client(nth):
        done = 0
        while done < ROUNDS:
            try:
                release = library(nth, name, LEASE)
                holders.append(nth)
                count["together"] += len(holders) > 1
                (DIRECTORY / (library.__name__ + (".twice" if len(holders) > 1 else ".held"))).touch()
                poll((DIRECTORY / "release").exists)
                time.sleep(0.005)
                count["taken"] += 1
                done += 1
                holders.remove(nth)
                release()
            except Exception as e:
                count["thrown"] += 1
                count["why"] = repr(e)
                time.sleep(0.02)

    threads = [threading.Thread(target=client, args=(nth,)) for nth in range(CLIENTS)]
    if library is not rq:
        count["expired"] = expire(library)
    (DIRECTORY / (library.__name__ + ".ready")).touch()
    poll((DIRECTORY / "start").exists)
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print(json.dumps(count) + "\n", end="", flush=True)  # one write, because the threads finish together


def main():
    threads = [threading.Thread(target=contend, args=(library,)) for library in (django, django_add, kombu, rq)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


if __name__ == "__main__":
    main()
