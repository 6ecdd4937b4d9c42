"""What operators and other clients see of a script that takes the token for undeclared keys."""

import hashlib
import json
import os
import subprocess

import pytest

import harness
import meta_harness
from cross_slot_comparison import ComparisonTest
from harness import wait_until

pytestmark = [pytest.mark.core, pytest.mark.long]

# It finds too many keys, one after another, to run on copies.
SPREAD = "for i = 1, 30 do redis.call('APPEND', ARGV[1] .. i, redis.call('INCR', KEYS[1])) end return 1"
ENDLESS = "while true do redis.call('APPEND', 'a', 'x') redis.call('APPEND', 'b', 'x') end"


class Token(ComparisonTest):
    def cli(self, *args):
        environment = {**os.environ, "KEYWAY_META_SECRET": meta_harness.SECRET}
        done = subprocess.run([harness.bin_path("keyway-cli"), *args], env=environment, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def transactions(self, *args):
        return self.cli("transactions", *args, "--meta", self.meta.addresses()[0])

    def held_seconds(self):
        lines = self.c("KEYWAY", "METRICS").decode().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("keyway_cross_slot_token_held_seconds "))

    def test_advice_names_the_scripts_and_functions_that_take_it(self):
        body = SPREAD.replace("KEYS", "keys").replace("ARGV", "args")
        self.c.ok("FUNCTION", "LOAD", "REPLACE", f"#!lua name=spreading\nredis.register_function('spread', function(keys, args) {body} end)")
        self.addCleanup(self.c, "FUNCTION", "DELETE", "spreading")
        transfer = "redis.call('DECR', KEYS[1]) return redis.call('INCR', ARGV[1])"
        for _ in range(3):
            self.assertEqual(self.c("EVAL", SPREAD, 1, "counter", "first"), 1)
        self.assertEqual(self.c("FCALL", "spread", 1, "other", "second"), 1)
        self.assertEqual(self.c("EVAL", transfer, 1, "a", "b"), 1)

        proxy = ("--proxy", f"127.0.0.1:{self.proxy.port}")
        rows = {row["command"]: (row["requests"], row["keys"]) for row in json.loads(self.cli("advice", "--order", "--json", *proxy))}
        digest = hashlib.sha1(SPREAD.encode()).hexdigest()
        self.assertEqual((rows[digest], rows["spread"]), ((3, ["counter"]), (1, ["other"])))
        self.assertNotIn(hashlib.sha1(transfer.encode()).hexdigest(), rows)
        text = " ".join(self.cli("advice", *proxy).split())
        self.assertIn(f"{digest} took the token in 3 calls", text)
        self.assertIn("Declare all keys", text)

    def test_a_script_that_keeps_it_is_reported_and_can_be_ended(self):
        waiting = SPREAD + " -- waits"
        endless = self.client()
        endless.cmd("EVAL", ENDLESS, 1, "a")
        wait_until(lambda: self.held_seconds() >= 1, 30, "the metric")
        (holder,) = [txn["id"] for txn in json.loads(self.transactions("list", "--json")) if txn["holds_token"]]
        self.assertIn(f"Transaction {holder} holds the token.", self.transactions("list"))
        wait_until(lambda: "One script has held the token for a long time" in self.proxy.log(), 30, "the warning")

        self.configure(self.proxy, "request-timeout", 3000)
        self.assertError(self.c("EVAL", waiting, 1, "counter", "key"), "TIMEOUT The keys or the token")
        self.assertEqual(self.c("EXISTS", "counter", *[f"key{i}" for i in range(1, 31)]), 0)
        self.configure(self.proxy, "request-timeout", 20000)

        self.transactions("abort", holder, "--yes")
        self.assertError(endless.read(), "ERR The script was ended with `keyway-cli transactions abort`. Its writes until then remain.")
        self.assertEqual(self.c("EVAL", waiting, 1, "counter", "key"), 1)
        wait_until(lambda: self.held_seconds() == 0, 30, "the metric to reset")
