#!/usr/bin/python3
"""load.py REPORT HOST:PORT ...: writes through the proxies until SIGTERM, and then reads everything back.

Each client holds one connection. If it fails, the client connects to the next proxy and retries the pending request.
The JSON report contains the number of acknowledged and lost writes, the error replies, and the p99 and maximum latency.
"""

import json
import os
import pathlib
import signal
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "support"))

import harness  # noqa: E402

CLIENTS, PAUSE_S, BATCH = 4, 0.005, 500
PASSWORD = os.environ["LOAD_PASSWORD"]
TIMEOUT_S = float(os.environ.get("LOAD_TIMEOUT_S", "15"))  # a crashed host does not close its connections
stop = threading.Event()


class Writer(threading.Thread):
    def __init__(self, number, proxies):
        super().__init__(daemon=True)
        self.name, self.proxies = "load:%d:%d" % (os.getpid(), number), proxies[number % len(proxies) :] + proxies[: number % len(proxies)]
        self.acknowledged, self.errors, self.waits, self.reconnects = 0, [], [], 0
        self.client = None

    def connect(self):
        while True:
            host, port = self.proxies[self.reconnects % len(self.proxies)].split(":")
            try:
                return harness.Client(int(port), host, timeout=TIMEOUT_S, password=PASSWORD)
            except (OSError, harness.ConnectionClosed):
                self.reconnects += 1
                time.sleep(0.01)

    def request(self, *args):
        began = time.monotonic()
        while True:
            try:
                self.client = self.client or self.connect()
                reply = self.client(*args)
                break
            except (OSError, harness.ConnectionClosed):
                self.client = None
                self.reconnects += 1
        self.waits.append(time.monotonic() - began)
        return reply

    def run(self):
        while not stop.is_set():
            reply = self.request("SET", "%s:%d" % (self.name, self.acknowledged), self.acknowledged)
            if reply != b"OK":
                self.errors.append(str(reply))
                continue
            self.acknowledged += 1
            time.sleep(PAUSE_S)

    def lost(self):
        lost = 0
        for first in range(0, self.acknowledged, BATCH):
            numbers = range(first, min(first + BATCH, self.acknowledged))
            values = self.request("MGET", *("%s:%d" % (self.name, n) for n in numbers))
            lost += sum(value != b"%d" % n for n, value in zip(numbers, values))
        return lost


def main(report, proxies):
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    writers = [Writer(n, proxies) for n in range(CLIENTS)]
    for writer in writers:
        writer.start()
    stop.wait()
    for writer in writers:
        writer.join()
    waits = sorted(w for writer in writers for w in writer.waits)
    stats = {
        "acknowledged": sum(w.acknowledged for w in writers),
        "errors": [e for w in writers for e in w.errors],
        "reconnects": sum(w.reconnects for w in writers),
        "p99_ms": round(1000 * waits[len(waits) * 99 // 100], 1),
        "longest_ms": round(1000 * waits[-1]),
        "lost": sum(w.lost() for w in writers),
    }
    pathlib.Path(report).write_text(json.dumps(stats))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
