"""Tests `./dev bench failover`: the statistics, the cluster client's routing, and a short run with its table and
cleanup. Performance is not checked.
"""

import json
import os
import subprocess
import time
import unittest

import pytest

import harness

import failover_stats
import failover_load
import failover_table
import failover_timeline

pytestmark = pytest.mark.release_only

RUN = os.path.join(harness.REPO, "bench", "run")


class Statistics(unittest.TestCase):
    def test_longest_gap(self):
        for replied, since, gap in (
            ([1, 2, 3, 7, 8], 3, 4),
            ([8, 1, 7, 2, 3], 3, 4),  # several connections
            ([1, 5, 6, 8], 5, 2),  # a gap that ended before the fault
            ([1, 5, 6], 4, 1),  # a gap that began before the fault
            ([1, 2, 4, 7], 1.5, 3),  # the second gap is longer
            ([1, 2], 3, float("inf")),  # no write after the fault
            ([], 3, float("inf")),
        ):
            self.assertEqual(failover_stats.longest_gap(replied, since), gap, replied)

    def test_corrects_for_coordinated_omission(self):
        self.assertEqual(failover_stats.latencies([(0, 1), (10, 14)], 1), [1, 4, 3, 2, 1])
        times = [(i, i + 0.5) for i in range(95)] + [(95, 105)]
        self.assertEqual(failover_stats.spread(times, 1), {"p99_ms": 9000, "max_ms": 10000})
        self.assertEqual(failover_stats.spread([], 1), {"p99_ms": None, "max_ms": None})

    def test_missing(self):
        self.assertEqual(failover_stats.missing([0, 1, 3], [0, 1, 2, 3]), (0, 0))  # an in-doubt write may be stored
        self.assertEqual(failover_stats.missing([0, 1, 3], [1, 1, 2]), (2, 1))


class ClusterRoute(unittest.TestCase):
    """Tests the routing decisions of the cluster client, without I/O."""

    def setUp(self):
        self.nodes = failover_load.ClusterRoute([[1, 2], [3, 4]])

    def address(self, shard=0):
        return self.nodes.address(shard)[1]

    def test_switches_from_failed_primary_to_replica(self):
        self.nodes.failed(0, (harness.HOST, 1))
        self.assertEqual((self.address(), self.address(1)), (2, 3))
        self.assertIsNone(self.nodes.moved(0, 1))  # the replica still redirects to the old primary
        self.assertEqual(self.address(), 2)
        self.nodes.served(0, (harness.HOST, 2))
        self.nodes.failed(0, (harness.HOST, 1))  # another connection reports the failure late
        self.assertEqual(self.address(), 2)

    def test_follows_redirect_to_healthy_node(self):
        self.assertIsNone(self.nodes.moved(0, 2))
        self.assertEqual(self.address(), 2)

    def test_one_connection_probes_unresponsive_node(self):
        self.nodes.failed(0, (harness.HOST, 1))
        self.nodes._avoided[1] = time.monotonic() - 1
        self.assertEqual([self.nodes.moved(0, 1), self.nodes.moved(0, 1)], [(harness.HOST, 1), None])


class Table(unittest.TestCase):
    HOST_INFO = dict.fromkeys(("date", "commit", "processors", "processor", "kernel", "redis"), "x")

    def goals_of(self, fault, **change):
        """Returns the verdict of each metric when `change` is applied to one of three runs."""
        sample = {"gap_ms": 40, "acknowledged": 9, "lost": 0, "errors": {}, "quiet_p99_ms": 1, "quiet_max_ms": 2, "others_p99_ms": 1.5,
                  "others_max_ms": 3}
        run = {"kind": "failover", "facts": self.HOST_INFO, "rounds": 3, "workloads": [{"name": fault, "title": fault}],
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
        # the median is unchanged, and a kill may lose writes
        self.assertEqual(self.goals_of("kill", gap_ms=601, lost=5),
                         {"write downtime, median ms": "met", "write downtime, max ms": "not met", "other shards, p99 during / before": "met"})
        self.assertEqual(set(self.goals_of("kill", refused="why").values()), {"not met"})


class Timeline(unittest.TestCase):
    def test_merges_logs_by_time(self):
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

    def bench(self, *args, code=0):
        done = subprocess.run([RUN, "failover", "--json", self.json] + list(args), env={**os.environ, "TMPDIR": self.scratch},
                              stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
        self.assertEqual(done.returncode, code, done.stderr[-2000:])
        return done

    def test_run_produces_samples_and_table(self):
        """Runs one failover per target. The failed shard's writes are counted on its new primary."""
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

    def test_rejects_invalid_options(self):
        for args, code, message in (
            (["--faults", "nonesuch"], 1, "Unknown workload 'nonesuch'"),
            (["--targets", "nonesuch"], 1, "Unknown target 'nonesuch'"),
            (["--faults", "big", "--gigabytes", "1e6"], 1, "Not enough free memory"),
            (["--runs", "0"], 2, "--runs"),
        ):
            self.assertIn(message, self.bench(*args, code=code).stderr)
        self.assertIn("usage", self.bench("--help").stdout)
