"""
`./dev bench failover`: that gaps, waits and lost writes are told as they were, that a client which asks the nodes itself finds
the new primary, and that a short run leaves figures, a table and nothing running. How fast anything is, is not looked at.
"""

import json
import os
import subprocess
import time
import unittest

import pytest

import harness

import failover_judge
import failover_load
import failover_table
import failover_timeline

pytestmark = pytest.mark.release_only

RUN = os.path.join(harness.REPO, "tests", "bench", "run")


class Judge(unittest.TestCase):
    def test_longest_gap(self):
        for answered, since, gap in (
            ([1, 2, 3, 7, 8], 3, 4),
            ([8, 1, 7, 2, 3], 3, 4),  # several connections
            ([1, 5, 6, 8], 5, 2),  # one that was over before the fault
            ([1, 5, 6], 4, 1),  # one that had begun before it
            ([1, 2, 4, 7], 1.5, 3),  # the second one is longer
            ([1, 2], 3, float("inf")),  # nothing came after
            ([], 3, float("inf")),
        ):
            self.assertEqual(failover_judge.longest_gap(answered, since), gap, answered)

    def test_those_behind_a_long_write_waited_too(self):
        self.assertEqual(failover_judge.waits([(0, 1), (10, 14)], 1), [1, 4, 3, 2, 1])
        times = [(i, i + 0.5) for i in range(95)] + [(95, 105)]
        self.assertEqual(failover_judge.spread(times, 1), {"p99_ms": 9000, "max_ms": 10000})
        self.assertEqual(failover_judge.spread([], 1), {"p99_ms": None, "max_ms": None})

    def test_missing(self):
        self.assertEqual(failover_judge.missing([0, 1, 3], [0, 1, 2, 3]), (0, 0))  # what was in doubt may be there
        self.assertEqual(failover_judge.missing([0, 1, 3], [1, 1, 2]), (2, 1))


class Nodes(unittest.TestCase):
    """The way of a client that asks the nodes itself; only what it decides."""

    def setUp(self):
        self.nodes = failover_load.Nodes([[1, 2], [3, 4]])

    def address(self, shard=0):
        return self.nodes.address(shard)[1]

    def test_a_dead_primary_is_left_and_the_one_that_accepts_is_kept(self):
        self.nodes.failed(0, (harness.HOST, 1))
        self.assertEqual((self.address(), self.address(1)), (2, 3))
        self.assertIsNone(self.nodes.moved(0, 1))  # the replica still names it
        self.assertEqual(self.address(), 2)
        self.nodes.served(0, (harness.HOST, 2))
        self.nodes.failed(0, (harness.HOST, 1))  # a connection that learns of it late
        self.assertEqual(self.address(), 2)

    def test_a_living_owner_is_followed(self):
        self.assertIsNone(self.nodes.moved(0, 2))
        self.assertEqual(self.address(), 2)

    def test_one_connection_at_a_time_tries_a_silent_node_again(self):
        self.nodes.failed(0, (harness.HOST, 1))
        self.nodes._avoided[1] = time.monotonic() - 1
        self.assertEqual([self.nodes.moved(0, 1), self.nodes.moved(0, 1)], [(harness.HOST, 1), None])


class Table(unittest.TestCase):
    FACTS = dict.fromkeys(("date", "commit", "processors", "processor", "kernel", "redis"), "x")

    def goals_of(self, fault, **change):
        """Figure -> what is said of its goal, where one of three runs differs."""
        sample = {"gap_ms": 40, "acknowledged": 9, "lost": 0, "errors": {}, "quiet_p99_ms": 1, "quiet_max_ms": 2, "others_p99_ms": 1.5,
                  "others_max_ms": 3}
        run = {"kind": "failover", "facts": self.FACTS, "rounds": 3, "workloads": [{"name": fault, "title": fault}],
               "targets": {"keyway": {"version": "1", "note": ""}},
               "samples": {fault: {"keyway": [sample, {**sample, **change}, sample]}}}
        rows = [line.strip("| ").split(" | ") for line in failover_table.render(run).splitlines() if line.startswith("| ")]
        return {row[2]: row[-1].rpartition(": ")[2] for row in rows if "&le;" in row[-1]}

    def test_goals(self):
        met = {"write downtime, max ms": "met", "acknowledged writes lost": "met", "errors": "met", "other shards, p99 during / before": "met"}
        self.assertEqual(self.goals_of("planned"), met)
        self.assertEqual(self.goals_of("planned", lost=1), {**met, "acknowledged writes lost": "not met"})
        self.assertEqual(self.goals_of("planned", errors={"INDOUBT": 1}), {**met, "errors": "not met"})
        self.assertEqual(self.goals_of("planned", gap_ms=51), {**met, "write downtime, max ms": "not met"})
        self.assertEqual(self.goals_of("kill", gap_ms=601, lost=5),  # the median stays, and some may be lost
                         {"write downtime, median ms": "met", "write downtime, max ms": "not met", "other shards, p99 during / before": "met"})
        self.assertEqual(set(self.goals_of("kill", refused="why").values()), {"not met"})


class Timeline(unittest.TestCase):
    def test_logs_become_one(self):
        began = time.time()
        local = time.strftime("%d %b %Y %H:%M:%S", time.localtime(began))
        utc = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(began))
        logs = {"redis": "1:M %s.007 * second\nno time\n" % local, "meta": "%s.005Z 1 # first\n1999-01-01T00:00:00.000Z 1 * old\n" % utc}
        self.assertEqual(failover_timeline.lines(logs, int(began)), ["     +5 ms  meta     # first", "     +7 ms  redis    * second"])


class Bench(unittest.TestCase):
    def setUp(self):
        self.dir = harness.temp_dir("test-bench-failover")
        self.json = os.path.join(self.dir, "out.json")
        self.scratch = os.path.join(self.dir, "scratch")
        os.mkdir(self.scratch)

    def bench(self, *words, code=0):
        done = subprocess.run([RUN, "failover", "--json", self.json] + list(words), env={**os.environ, "TMPDIR": self.scratch},
                              stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
        self.assertEqual(done.returncode, code, done.stderr[-2000:])
        return done

    def test_a_run(self):
        """Two failovers, one after the other; the writes of the killed primary's shard are counted at its successor."""
        done = self.bench("--runs", "1", "--faults", "kill", "--targets", "keyway,redis-1s")
        self.assertEqual(os.listdir(self.scratch), [])
        with open(self.json) as f:
            run = json.load(f)
        self.assertEqual((run["kind"], run["rounds"], list(run["samples"])), ("failover", 1, ["kill"]))
        for target in ("keyway", "redis-1s"):
            sample, = run["samples"]["kill"][target]
            self.assertNotIn("refused", sample)
            self.assertGreater(sample["gap_ms"], 1)
            self.assertGreater(sample["acknowledged"], 12 * failover_load.STEADY)
            self.assertLess(sample["lost"], sample["acknowledged"] / 10)
            self.assertNotIn("written twice", sample["errors"])
        self.assertRegex(done.stdout, r"\| `kill` \| write downtime, median ms \| [\d,]+ \| [\d,]+ \| &le; 300: (not )?met \|")
        again = subprocess.run([RUN, "table", self.json], capture_output=True, text=True, timeout=20)
        self.assertEqual(again.stdout, done.stdout)

    def test_mistakes(self):
        for words, code, says in (
            (["--faults", "nonesuch"], 1, "Unknown workload 'nonesuch'"),
            (["--targets", "nonesuch"], 1, "Unknown target 'nonesuch'"),
            (["--faults", "big", "--gigabytes", "1e6"], 1, "Not enough free memory"),
            (["--runs", "0"], 2, "--runs"),
        ):
            self.assertIn(says, self.bench(*words, code=code).stderr)
        self.assertIn("usage", self.bench("--help").stdout)
