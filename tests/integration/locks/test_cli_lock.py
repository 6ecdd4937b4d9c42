"""keyway-cli lock: listing, inspecting, watching and force-releasing locks."""

import json
import os
import subprocess

import harness
import meta_harness
from cli_harness import FAILED, HEALTHY, USAGE, CliTest

LONG = 60000


class LockCommand(CliTest):
    meta_nodes = 1

    def setUp(self):
        self.c = self.meta.leader().raw()
        self.addCleanup(self.c.close)

    def acquire(self, name, owner, *more):
        return self.c("LOCK", "ACQUIRE", name, "OWNER", owner, "PX", LONG, *more)

    def test_list_and_info(self):
        token = self.acquire("order:17", "ann")
        self.acquire("readers", "bob", "SHARED")
        self.acquire("readers", "cid", "SHARED")
        self.assertExit(self.cli("lock", "list"), HEALTHY, "order:17", "exclusive", "ann", "readers", "shared")
        rows = {row["name"]: row for row in json.loads(self.cli("lock", "list", "--json").stdout)}
        self.assertEqual(rows["order:17"], {"name": "order:17", "kind": "exclusive", "holders": 1, "waiters": 0, "owner": "ann"})
        self.assertEqual(rows["readers"]["holders"], 2)
        self.assertExit(self.cli("lock", "info", "order:17"), HEALTHY, "ann", str(token), "60s")
        held = json.loads(self.cli("lock", "info", "order:17", "--json").stdout)["held_by"]
        self.assertEqual([(claim["owner"], claim["token"]) for claim in held], [("ann", token)])
        self.assertExit(self.cli("lock", "info", "nobody's"), HEALTHY, "free")

    def test_many_locks_are_all_listed(self):
        for start in range(0, 1100, 100):
            self.c.pipeline([("LOCK", "ACQUIRE", f"many:{n}", "OWNER", "ann", "PX", 10 * LONG) for n in range(start, start + 100)])
        rows = json.loads(self.cli("lock", "list", "--json").stdout)
        self.assertEqual(sum(row["name"].startswith("many:") for row in rows), 1100)

    def test_release_grants_lock_to_next_waiter(self):
        self.acquire("stuck", "ann")
        waiter = self.meta.leader().raw()
        self.addCleanup(waiter.close)
        waiter.send(harness.encode("LOCK", "ACQUIRE", "stuck", "OWNER", "bob", "PX", LONG, "WAIT", LONG))
        harness.wait_until(lambda: meta_harness.pairs(self.c("LOCK", "INFO", "stuck"))["waiters"] == 1, 10, "bob to wait")
        self.assertExit(self.cli("lock", "release", "stuck", "--owner", "eve"), FAILED, "eve")
        self.assertExit(self.cli("lock", "release", "stuck"), HEALTHY, "ann")
        self.assertIsInstance(waiter.read(), int)
        self.assertIsNone(self.c("LOCK", "CHECK", "stuck", "OWNER", "ann"))
        self.assertExit(self.cli("lock", "release", "stuck", "--owner", "bob"), HEALTHY, "bob")
        self.assertExit(self.cli("lock", "release", "stuck"), FAILED, "not held")

    def test_watch_prints_each_change(self):
        args = [harness.bin_path("keyway-cli"), "lock", "watch", "seen", "--meta", ",".join(self.meta.addresses())]
        env = {**os.environ, "KEYWAY_META_SECRET": meta_harness.SECRET}
        with subprocess.Popen(args, stdout=subprocess.PIPE, text=True, env=env) as watch:
            try:
                self.assertIn("free", watch.stdout.readline())
                token = self.acquire("seen", "ann")
                self.assertIn(f"held by ann, token {token}", watch.stdout.readline())
                self.c("LOCK", "RELEASE", "seen", "OWNER", "ann")
                self.assertIn("free", watch.stdout.readline())
            finally:
                watch.terminate()

    def test_usage_errors(self):
        self.assertExit(self.cli("lock", "info"), USAGE, "lock info NAME")
        self.assertExit(self.cli("lock", "lsit"), USAGE, "Did you mean `lock list`")
