"""Tests `./dev bench meta`: a short run with its samples, table and cleanup, with or without etcd, and invalid options.
Performance is not checked.
"""

import json
import os
import shutil
import subprocess
import unittest

import pytest

import harness
from meta_harness import MetaCluster

pytestmark = pytest.mark.release_only

RUN = os.path.join(harness.REPO, "bench", "run")
ETCD = shutil.which("etcd") is not None


def load(*args):
    """Runs bench_meta directly."""
    argv = [harness.bin_path("bench_meta")] + [str(arg) for arg in args]
    return subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)


class BenchMeta(unittest.TestCase):
    def setUp(self):
        self.dir = harness.temp_dir("test-bench-meta")
        self.json = os.path.join(self.dir, "out.json")
        self.scratch = os.path.join(self.dir, "scratch")
        os.mkdir(self.scratch)
        self.env = {**os.environ, "TMPDIR": self.scratch}

    def bench(self, *args, code=0):
        argv = [RUN, "meta", "--quick", "--json", self.json] + list(args)
        done = subprocess.run(argv, env=self.env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=240)
        self.assertEqual(done.returncode, code, done.stderr[-2000:])
        return done

    def assertNothingLeft(self):
        self.assertEqual(os.listdir(self.scratch), [])
        for pid in filter(str.isdigit, os.listdir("/proc")):
            try:
                with open("/proc/%s/cmdline" % pid, errors="replace") as f:
                    self.assertNotIn(self.scratch, f.read(), "process %s" % pid)
            except (FileNotFoundError, ProcessLookupError):
                pass

    @pytest.mark.slow
    def test_run_produces_samples_and_table(self):
        done = self.bench("--rounds", "2", "--seconds", "0.2", "--kills", "2", "--only", "put*,get*,failover,push*,lock-1,lock-64,lock-p*,lock-f*,lock-q*")
        self.assertNothingLeft()
        with open(self.json) as f:
            run = json.load(f)
        self.assertEqual((run["kind"], run["rounds"]), ("meta", 2))
        services = ["keyway", "etcd"] if ETCD else ["keyway"]
        self.assertEqual(list(run["targets"]), services)
        self.assertEqual("etcd is not installed" in done.stderr, not ETCD)
        for row, by_service in run["samples"].items():
            shared = row.startswith(("put", "get", "lock-1", "lock-64")) or row.endswith("failover")
            self.assertEqual(set(by_service), set(services if shared else ["keyway"]), row)
            for service, samples in by_service.items():
                self.assertEqual(len(samples), 2)
                for sample in samples:
                    self.assertNotIn("refused", sample, (row, service))
                    self.check_sample(row, sample)
                # A host stall can cover an entire sample, so check the total.
                if row.startswith(("put", "get", "lock-1", "lock-64")):
                    self.assertGreater(sum(sample["requests"] for sample in samples), 0, (row, service))
        rows = [line.split(" | ") for line in done.stdout.splitlines() if line.startswith("| ")]
        named = {row[1].strip("`") for row in rows}
        self.assertLessEqual(set(run["samples"]), named)
        verdicts = [row[-1] for row in rows if "&" in row[-1]]
        self.assertGreaterEqual(len(verdicts), 6)
        for text in verdicts:
            self.assertRegex(text, ": (met|not met) \\|$" if ETCD or "etcd" not in text else r": \? \|$")
        again = subprocess.run([RUN, "table", self.json], capture_output=True, text=True, timeout=20)
        self.assertEqual(again.stdout, done.stdout)

    def test_large_state(self):
        """These workloads use a dedicated service and wait for a snapshot."""
        done = self.bench("--rounds", "1", "--only", "lock-held")
        self.assertNothingLeft()
        self.assertIn("| `lock-held` | snapshot s |", done.stdout)
        with open(self.json) as f:
            self.check_sample("state", json.load(f)["samples"]["lock-held"]["keyway"][0])

    def check_sample(self, row, sample):
        if row.startswith(("put", "get")):
            self.assertLessEqual(sample["p50_us"], sample["p999_us"])
            self.assertAlmostEqual(sample["per_second"], sample["requests"] / sample["seconds"], delta=1)
        elif row.endswith("failover"):
            self.assertEqual(len(sample["gaps_ms"]), 1)
            self.assertGreater(sample["gaps_ms"][0], 1)
        elif row.startswith("state"):
            self.assertGreaterEqual(sample["snapshots"], 1)
            self.assertGreater(sample["used_mb"], 1)
            self.assertGreater(sample["snapshot_s"], 0)

    def test_rejects_invalid_options(self):
        for args, code, message in (
            (["--only", "nonesuch"], 1, "Unknown workload 'nonesuch'"),
            (["--services", "nonesuch"], 1, "Unknown service 'nonesuch'"),
            (["--rounds", "0"], 2, "--rounds"),
            (["--nonesuch"], 2, "--nonesuch"),
        ):
            self.assertIn(message, self.bench(*args, code=code).stderr)
        self.assertIn("usage", self.bench("--help").stdout)


class Load(unittest.TestCase):
    """Checks the generator's counts against the state of the service."""

    @classmethod
    def setUpClass(cls):
        cls.meta = MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)

    def args(self, *more):
        node = self.meta.nodes[0]
        return ["--protocol", "keyway", "--targets", node.addr, "--secret", node.secret] + list(more)

    def result(self, *more):
        done = load(*self.args(*more))
        self.assertEqual((done.returncode, done.stderr), (0, ""))
        return json.loads(done.stdout)

    def test_counts_match_stored_records(self):
        node = self.meta.nodes[0]
        result = self.result("--workload", "put", "--table", "families", "--sequential", "--keys", 300, "--requests", 300,
                             "--size", 77, "--clients", 3, "--pipeline", 7)
        self.assertEqual((result["requests"], result["missing"]), (300, 0))
        self.assertEqual(node.keyway("COUNT", "families"), 300)
        self.assertEqual(len(node.keyway("GET", "families", "key:%016d" % 299)), 77)
        result = self.result("--workload", "get", "--table", "families", "--keys", 600, "--sequential", "--requests", 600)
        self.assertEqual((result["requests"], result["missing"]), (600, 300))

    def test_rate(self):
        result = self.result("--workload", "ping", "--rate", 200, "--seconds", 1)
        self.assertEqual(result["requests"], 200)

    def test_failed_run_prints_no_result(self):
        for args, message in (
            (["--workload", "put", "--requests", 5, "--table", "nonesuch"], "errors, the first: "),
            (["--workload", "put", "--requests", 5, "--secret", "another secret"], "WRONGPASS"),
        ):
            done = load(*self.args(*args))
            self.assertEqual((done.returncode, done.stdout), (1, ""), done.stderr)
            self.assertIn(message, done.stderr)
        port = harness.free_port()
        done = load("--protocol", "keyway", "--targets", "127.0.0.1:%d" % port, "--workload", "put", "--requests", 1)
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        self.assertIn("cannot connect", done.stderr)

    def test_bad_options(self):
        for args, message in (
            (["--nonesuch"], "unknown option '--nonesuch'"),
            (["--workload"], "requires a value"),
            (["--workload", "nonesuch"], "unknown workload 'nonesuch'"),
            (["--protocol", "nonesuch"], "unknown protocol 'nonesuch'"),
            (["--workload", "put"], "either --requests or --seconds"),
            (["--workload", "put", "--seconds", "1", "--requests", "1"], "either --requests or --seconds"),
            (["--workload", "put", "--seconds", "x"], "a number above 0"),
            (["--workload", "put", "--requests", "-1"], "a number from 1"),
            (["--workload", "failover"], "requires --kill"),
            (["--workload", "push"], "requires --leader"),
            (["--protocol", "etcd", "--workload", "ping", "--requests", "1"], "etcd has no workload ping"),
            (["--targets", "nonsense"], "--targets"),
        ):
            done = load(*self.args(*args))
            self.assertEqual((done.returncode, done.stdout), (2, ""), args)
            self.assertEqual(done.stderr.count("\n"), 1, done.stderr)
            self.assertIn(message, done.stderr)
