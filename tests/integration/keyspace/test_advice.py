"""Follows the advice for workloads with the key names of popular libraries.

test_learner.c covers the decision rules.
"""

import itertools
import shlex

import pytest

import harness
import loop_scripts
from harness import wait_until
from learning_harness import LEARN_S, LearningTest

DECLARED = "for _, key in ipairs(KEYS) do redis.call('RPUSH', key, 1) end"
COMPUTED = "for _, suffix in ipairs(ARGV) do redis.call('RPUSH', KEYS[1] .. suffix, KEYS[2] or 1) end"
OPTIONAL = "redis.call('GET', KEYS[1]) redis.call('INCR', KEYS[2]) if KEYS[3] ~= '' then redis.call('GET', KEYS[3]) end"
KEYLESS = "for _, suffix in ipairs(ARGV) do redis.call('RPUSH', 'ql:' .. suffix, 1) end"


def declared(prefix, *suffixes):
    return [("EVAL", DECLARED, len(suffixes), *(prefix + suffix for suffix in suffixes))]


def computed(prefix, *suffixes):
    return [("EVAL", COMPUTED, 1, prefix, *suffixes)]


def transaction(prefix, *suffixes):
    return [("MULTI",), *(("RPUSH", prefix + suffix, 1) for suffix in suffixes), ("EXEC",)]


class AdviceTest(LearningTest):
    def fill(self, key):
        """Stores 2 MB in the key."""
        self.c.ok("RPUSH", key, *["x" * 500] * 4000)

    def owners(self, *keys):
        ranges = self.nodes[0]("CLUSTER", "SLOTS")
        return [r[2][1] for key in keys for r in ranges if r[0] <= harness.slot_of(key) <= r[1]]

    def run_calls(self, c, workload, numbers):
        for n in numbers:
            self.assertEqual([reply.text for reply in c.pipeline(workload(n)) if isinstance(reply, harness.ReplyError)], [])

    def wait_for_fix(self, prefix, workload):
        numbers = itertools.count()

        def find_row():
            self.run_calls(self.c, workload, itertools.islice(numbers, 10))
            return next((row for keys, row in self.advice().items() if keys.startswith(prefix) and (row["fix"] or "data migration" in row["reason"])), None)

        return wait_until(find_row, LEARN_S, "advice for " + prefix)

    def follow_advice(self, prefix, workload):
        """Checks that the workload needs no cross-slot transaction after the advised command. Returns the advice."""
        self.c.ok("KEYWAY", "ADVICE", "RESET")
        row = self.wait_for_fix(prefix, workload)
        self.assertIn(row["fix"], self.cli("advice", "--port", self.proxies[0].port, meta=False).stdout)
        fix = shlex.split(row["fix"])

        def run_fix():
            result = self.cli(*fix[1:])
            return "migration" not in result.stdout and result

        with self.proxies[0].client(timeout=60) as c:
            if not fix:
                self.assertIn("numbered database", row["reason"])
                c.ok("SELECT", 3)
            else:
                self.assertSuccess(wait_until(run_fix, LEARN_S, "any automatic slot migration to end"))
            self.run_calls(c, workload, range(20))  # a new script's first calls are transactions
            before = self.proxies[0].info()["cross_slot_transactions"]
            self.run_calls(c, workload, range(1000, 1020))
            self.assertEqual(self.proxies[0].info()["cross_slot_transactions"], before, row)
        return row


@pytest.mark.core
@pytest.mark.long
class Scripts(AdviceTest):
    def test_computed_keys_get_a_family(self):
        row = self.follow_advice("jobs", lambda n: computed("jobs", ":alive", ":bodies", ":waiting"))
        self.assertEqual(row["fix"], "keyway-cli families set jobs '{jobs}*'")

    def test_a_long_script_is_named_after_one_call(self):
        setup, call, reply = loop_scripts.job_poll(300)
        self.assertEqual(self.c.pipeline(setup + [call])[-1], reply)
        digest, row = self.c.ok("SCRIPT", "LOAD", call[1]).decode(), self.advice()["poll:*"]
        self.assertEqual((row["script"], row["fix"]), (digest, "keyway-cli families set poll '{poll}:*'"))
        self.assertIn(digest, self.cli("advice", "--port", self.proxies[0].port, meta=False).stdout)

    def test_a_script_without_keys_gets_a_database(self):
        row = self.follow_advice("ql", lambda n: [("EVAL", KEYLESS, 0, "queues", "q:mail-work", "j:%d" % n)])
        self.assertEqual(row["fix"], "")

    def test_a_timestamp_in_keys_is_not_a_key(self):
        row = self.follow_advice("rsmq", lambda n: [("EVAL", COMPUTED, 2, "rsmq:mail", 1700000000 + n, "", ":Q")])
        self.assertEqual((row["example"], row["fix"]), ([b"rsmq:mail", b"rsmq:mail:Q"], ""))


class Agenda(AdviceTest):
    def test_its_polls_get_a_family(self):
        for prefix in ("agenda", "shop"):
            keys = [prefix + suffix for suffix in (":jobs:by_name:mail", ":jobs:by_next_run_at", ":job:")]
            setup, call, reply = loop_scripts.job_poll(40, keys)
            self.c.pipeline(setup)

            def is_single_slot():
                before = self.proxies[0].info()["cross_slot_transactions"]
                self.assertEqual(self.c(*call), reply)
                return self.proxies[0].info()["cross_slot_transactions"] == before

            wait_until(is_single_slot, LEARN_S, "a family for " + prefix)


class Workloads(AdviceTest):
    def setUp(self):
        super().setUp()
        self.c.ok("KEYWAY", "CONFIG", "SET", "family-learning", "advise")

    def test_libraries(self):
        self.fill("queues:default")
        self.fill("queues:default:reserved")
        libraries = {
            "groupmq": lambda n: computed("groupmq:mail", ":job:%d" % n, ":g:%d" % (n % 7), ":groups", ":ready"),
            "dramatiq": lambda n: computed("dramatiq", ":__heartbeats__", ":default.msgs", ":default", ":__acks__.w.default"),
            "uniquejobs": lambda n: declared("uniquejobs:", "%d" % n, "%d:QUEUED" % n, "%d:LOCKED" % n, "changelog", "digests"),
            "queues": lambda n: declared("queues:default", "", ":reserved", ":notify"),
            "arq": lambda n: transaction("arq:", "job:%d" % n, "in-progress:%d" % n, "result:%d" % n, "queue", "abort"),
            "docket": lambda n: declared("docket:", "stream", "known:%d" % n, "queue", "stream-id:%d" % n, "runs:%d" % n),
            "@upstash/ratelimit": lambda n: declared("@upstash/ratelimit:10.0.0.%d:" % n, "2831", "2830"),
        }
        for prefix, workload in libraries.items():
            self.assertIn("keyway-cli families", self.follow_advice(prefix, workload)["fix"])

    def test_an_empty_name_in_keys_needs_a_database(self):
        row = self.follow_advice("limit", lambda n: [("EVAL", OPTIONAL, 3, "limit:%d:7" % n, "limit:%d:8" % n, "")])
        self.assertEqual(row["fix"], "")

    def test_two_large_slots(self):
        for row, prefix, suffixes, fix in (("chess", "chess:", ("board", "played"), "families set chess"), ("a b", "", "ab", "data migration")):
            keys = [prefix + suffix for suffix in suffixes]
            self.assertEqual(len(set(self.owners(*keys))), 2)
            for key in keys:
                self.fill(key)
            advice = self.follow_advice(row, lambda n: transaction("", *keys))
            self.assertIn(fix, advice["fix"] or advice["reason"])

    def test_doctor_names_the_costliest_workload(self):
        slow = [("EVAL", "for i = 1, 2000000 do end " + COMPUTED, 1, "slow", ":a", ":b", ":c", ":d")]
        self.c.ok("KEYWAY", "ADVICE", "RESET")
        row = self.wait_for_fix("slow", lambda n: slow + 2 * declared("frequent:", "a", "b", "%d" % n, "%d:log" % n))
        output = " ".join(self.cli("doctor").stdout.split())
        self.assertRegex(output, r"The costliest cross-slot workload is slow\* .* Workload frequent:\*")
        self.assertIn(row["fix"], output)


