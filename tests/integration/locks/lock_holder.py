"""Holds a lock until standard input ends, and prints what happens. The argument is JSON. See test_lock_examples.py."""

import json
import sys

from keyway_lock import KeywayLock, LockBusy, LockLost

urls, name, lease, wait, ca_file = json.loads(sys.argv[1])
options = {"ssl_ca_certs": ca_file} if ca_file else {}
try:
    with KeywayLock(urls, name, lease, wait, on_lost=lambda: print("lost", flush=True), **options) as lock:
        print(lock.token, flush=True)
        sys.stdin.read()
    print("released")
except (LockBusy, LockLost) as error:
    print(type(error).__name__)
