"""Imports, migrates and exports a large data set while clients write, and compares every value. -s prints figures."""

import os
import threading
import time

import pytest

import harness
import meta_harness
from cli_harness import AttachedTest
from harness import ReplyError, temp_dir, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.release_only]

KEYS = int(os.environ.get("KEYWAY_TRANSFER_KEYS", "300000"))
DATABASES = (0, 3, 15)
WRITERS = 4


class Load(AttachedTest):
    TEST_TIMEOUT = 900
    shards = {"primaries": 3, "replicas": 1, "node_timeout": 60000}
    meta_directives = meta_harness.LONG_TIMEOUTS

    def fill(self, server):
        with server.client() as c:
            for first in range(0, KEYS, 10000):
                c.pipeline([("SET", "app:%d:key" % i, "%0100d" % i, "PXAT", 4_000_000_000_000 + i) for i in range(first, first + 10000)])
            c.ok("SET", "app:large:string", os.urandom(50 << 20))
            c.pipeline([("SET", "app:large:%d" % i, os.urandom(1 << 20)) for i in range(30)])
            for first in range(0, 200000, 10000):
                c.ok("RPUSH", "app:large:list", *range(first, first + 10000))
                c.ok("HSET", "app:large:hash", *(word for i in range(first, first + 10000) for word in (i, -i)))
            for number in DATABASES[1:]:
                c.pipeline([("SELECT", number)] + [("SADD", "set:%d" % i, i, number) for i in range(10000)])

    def write(self, server, index, stopping):
        """Changes several keys atomically until stopped or rejected. Returns the count and the longest wait."""
        number = (0, *DATABASES)[index]
        count = longest = 0
        with server.client(timeout=90) as c:  # longer than the proxy's request-timeout
            c.ok("SELECT", number)
            while not stopping.is_set():
                begun = time.monotonic()
                commands = [("INCR", "app:w%d:count" % index), ("RPUSH", "app:l%d:log" % index, count), ("LTRIM", "app:l%d:log" % index, -100, -1)]
                reply = c.pipeline([("MULTI",), *commands, ("EXEC",)])
                if any(isinstance(each, ReplyError) and "NOREPLICAS" in each.text for each in reply):
                    break
                longest = max(longest, time.monotonic() - begun)
                self.assertIsInstance(reply[-1], list, reply)
                self.counts[index] += 1
                count += 1
                self.assertEqual(reply[-1][0], self.counts[index])
                c("SET", "app:n%d:%d" % (index, self.counts[index]), 1)
                time.sleep(0.01)
        return count, round(longest * 1000)

    def run_with_writers(self, server, *args):
        stopping = threading.Event()
        self.addCleanup(stopping.set)
        writers = [harness.Worker(self.write, server, index, stopping) for index in range(WRITERS)]
        begun = time.monotonic()
        result = self.cli(*args, *(() if args[0] == "families" else ("--share", 100)), "--proxy", "127.0.0.1:%d" % self.proxy.port, meta=False, cwd=temp_dir("transfer"), timeout=self.TEST_TIMEOUT)
        took = time.monotonic() - begun
        stopping.set()
        self.assertSuccess(result)
        print("\n%s: %.1f s; (transactions, longest wait in ms): %s\n%s" % (args[0], took, [w.finish() for w in writers], result.stdout))

    def test_round_trip(self):
        directives = {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET, "request-timeout": 60000}
        self.proxy = harness.Proxy(self.cluster, directives)
        self.addCleanup(self.proxy.stop)
        wait_until(lambda: self.proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")
        source, target = (self.enterContext(harness.Server(config={"enable-debug-command": "yes"}).start()) for _ in range(2))
        self.counts = [0] * WRITERS
        self.fill(source)

        self.run_with_writers(source, "import", source.addr, "--switch")
        self.run_with_writers(self.proxy, "families", "set", "app", "app:{*}:*", "--force")
        self.run_with_writers(self.proxy, "export", target.addr, "--switch")

        # Without the writers' keys, which are checked one by one, the two servers must have the same digest.
        source("CONFIG", "SET", "min-replicas-to-write", 0)
        with source.client() as old, target.client() as new:
            for index, count in enumerate(self.counts):
                names = ["app:n%d:%d" % (index, n) for n in range(1, count + 1)]
                for c in (old, new):
                    c.ok("SELECT", (0, *DATABASES)[index])
                self.assertEqual(int(new("GET", "app:w%d:count" % index)), count)
                self.assertEqual(new("LLEN", "app:l%d:log" % index), min(count, 100))
                # The two cutovers can each reject the write that follows a transaction.
                self.assertGreaterEqual(new("EXISTS", *names), count - 2)
                for c in (old, new):
                    c.ok("DEL", "app:w%d:count" % index, "app:l%d:log" % index, *names)
            self.assertEqual(new.ok("DEBUG", "DIGEST"), old.ok("DEBUG", "DIGEST"))
