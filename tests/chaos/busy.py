#!/usr/bin/python3
"""
Verify that overload alone never triggers a failover.

The Redis nodes fork (BGSAVE), run three-second scripts, and compete for CPU with clients and busy processes. The run fails
if a failover occurs, or if the replies to clients violate the checks of `./dev chaos failover`.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import argparse
import random
import sys
import threading
import time

import failover
import harness
import preflight
from harness import ReplyError

SCRIPT_S = 3
VALUE, VALUES = 1 << 20, 100  # per shard
BURN = "while True: pass"


class Busy(failover.Run):
    def __init__(self, seed):
        super().__init__(seed, failover.DEFAULT)
        self.scripts = self.saves = 0

    def fill(self):
        with self.proxies[0].client() as c:
            for shard in range(3):
                for i in range(VALUES):
                    c.ok("SET", self.cluster.key(shard, "large%d" % i), bytes([i]) * VALUE)

    def run_scripts(self):
        """Runs long scripts on random shards, one at a time. Each blocks its node."""
        rng = random.Random(self.seed)
        while not self.stop.is_set():
            with self.proxies[0].client(timeout=60) as c:
                reply = c("EVAL", harness.LUA_BUSY + "busy(%d)" % SCRIPT_S, 1, self.cluster.key(rng.randrange(3), "script"))
            if isinstance(reply, ReplyError):
                self.checker.fail("script failed: %r" % reply)
            self.scripts += 1
            self.stop.wait(rng.uniform(0, 4))

    def save(self):
        """Starts BGSAVE on every node. A node that is busy or still saving is skipped until the next round."""
        for node in self.cluster.nodes:
            with node.client() as c:
                self.saves += not isinstance(c("BGSAVE"), ReplyError)

    def failovers(self):
        return [line for node in self.meta.nodes for line in node.log().splitlines() if "failover: Primary" in line and " is busy." not in line]


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--minutes", type=float, default=60)
    options.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    options = options.parse_args()
    preflight.end()
    print("seed %d" % options.seed, flush=True)
    run, found = Busy(options.seed), []
    try:
        run.fill()
        burners = [harness.spawn([sys.executable, "-c", BURN], None, None) for _ in range(2)]
        scripts = threading.Thread(target=run.run_scripts, daemon=True)
        for thread in [scripts] + run.clients:
            thread.start()
        deadline = time.monotonic() + 60 * options.minutes
        while time.monotonic() < deadline and not run.checker.failures and not run.failovers():
            run.save()
            time.sleep(5)
        found = run.failovers()
        for line in found:
            run.checker.fail("unexpected failover: " + line)
        run.stop.set()
        scripts.join(60)
        for burner in burners:
            harness.stop_process(burner)
        run.final_check()
    except AssertionError as e:
        run.checker.fail(str(e))
        print(run.meta.tails(30))
    finally:
        run.close()
    print("%d requests, %d scripts of %d s, %d saves, %d failovers" % (
        run.checker.requests, run.scripts, SCRIPT_S, run.saves, len(found)))
    print("%d passed, %d failed, 0 skipped" % (not run.checker.failures, len(run.checker.failures)))
    return 1 if run.checker.failures else 0


if __name__ == "__main__":
    sys.exit(main())
