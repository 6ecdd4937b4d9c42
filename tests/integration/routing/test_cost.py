"""
The cost of a request in instructions and system calls. These are counts, so the load on the host does not affect them.

A result more than 10% above the baseline fails. A result well below it prints a note: run `./dev bench cost --rewrite`
then, or the baseline would hide the next regression. The margin is wider if the libraries or tools differ from those
that the baseline was measured with.
"""

import re
import time

import pytest

import cost_meter
import cost_workloads
import harness
from cost import ALLOWED, ALLOWED_ELSEWHERE, DEPENDS, differences, check_cost, load_baseline

pytestmark = [pytest.mark.optimized, pytest.mark.release_only]

# A worker's timer wakes its event loop ten times per second. Idle clients must cause no system calls of their own.
TIMER_WAKEUPS_PER_SECOND = 10
# The commands that each kind of idle client sends before it goes idle.
IDLE = (
    [("GET", "key:1")],
    [("SUBSCRIBE", "silence")],
    [("WATCH", "key:1")],
    [("MULTI",), ("GET", "key:1")],
)
READ, POP = ("XREAD", "BLOCK", 60000, "STREAMS", "no stream", "$"), ("BLPOP", "nothing", 0)
# While any pop is blocked on a node, a worker pings it five times per second: see kw_rtt_probe_flush().
PROBE_CALLS_PER_SECOND = 10


class Cost(harness.ProxyTest):
    """Measures every workload with one meter. add_row_tests() generates a test per row of cost_workloads.ROWS."""

    METER = None
    proxy = None

    @classmethod
    def setUpClass(cls):
        missing = "counts mean nothing under a sanitizer" if harness.SANITIZER else cls.METER.missing()
        if missing:
            raise harness.unittest.SkipTest(missing)
        cls.notes = []
        cls.baseline = load_baseline()
        differs = differences(cls.METER.FIGURE, cost_meter.host_environment(), cls.baseline["surroundings"])
        cls.allowed = ALLOWED_ELSEWHERE if differs else ALLOWED
        if differs:
            cls.notes.append("%s may be %.2f times the baseline here: %s" % (cls.METER.FIGURE, cls.allowed, differs))
        cls.cluster = cls.pooled_cluster()
        cls.proxy = cls.METER(cls.cluster)
        with cls.proxy.client(timeout=60) as c:  # a proxy under valgrind starts slowly
            harness.wait_until(lambda: c("DBSIZE") == 0, 120, "the proxy to reach every shard")
        cost_workloads.fill(cls.proxy)

    @classmethod
    def tearDownClass(cls):
        for note in cls.notes:
            print("note: " + note)
        super().tearDownClass()

    def check_row(self, name):
        found = self.proxy.measure(cost_workloads.ROWS[name])
        failure, note = check_cost(name, self.METER.FIGURE, found, self.baseline["rows"].get(name, {}), self.allowed)
        if note:
            self.notes.append(note)
        if failure:
            self.fail("%s\n%s" % (failure, self.proxy.detail(name)))


class Instructions(Cost):
    METER = cost_meter.Instructions

    def test_hot_key_sampling_costs_under_one_percent(self):
        for name in ("get", "get-pipeline", "mget"):
            cost, share = self.proxy.inlined(cost_workloads.ROWS[name], "proxy/core/hot_keys.h")
            self.notes.append("%s: sampling takes %.1f instructions, %.2f %%" % (name, cost, 100 * share))
            self.assertTrue(0 < share < 0.01, self.notes[-1])


class SystemCalls(Cost):
    METER = cost_meter.SystemCalls

    # Counts the system calls in one idle second.
    def check_idle(self, probe_calls=0):
        start = time.monotonic()
        self.proxy.begin()
        time.sleep(1)
        counts = self.proxy.take()
        spent = time.monotonic() - start  # more than a second on a busy host
        text = "system calls of a quiet second: %s" % self.proxy.names
        self.assertLessEqual(max(counts["read"], counts["write"]), probe_calls * (spent + 0.2), text)
        self.assertEqual(counts["other"], 0, text)
        self.assertLessEqual(counts["poll"], (TIMER_WAKEUPS_PER_SECOND + probe_calls) * (spent + 0.2), text)

    def block(self, command, total):
        for _ in range(10):
            self.client().send(harness.encode(*command))

        def query_buffers():
            return [size for node in self.cluster.nodes for size in re.findall(rb" flags=b .* qbuf=(\d+) ", node("CLIENT", "LIST"))]

        def is_settled():
            before = query_buffers()
            time.sleep(3 / TIMER_WAKEUPS_PER_SECOND)
            return len(before) == total and query_buffers() == before

        # The proxy counts a client as blocked before its backend connection has logged in, so query the nodes.
        # A later tick sends one empty command on such a connection (base/resp/wake.h), which stays in the query buffer.
        harness.wait_until(is_settled, 20, "the clients to block on the nodes")
        self.client().ok("GET", "key:1")  # the proxy has read all earlier replies by now

    def test_idle_clients_cost_nothing(self):
        self.check_idle()
        for commands in IDLE:
            for _ in range(10):
                self.client().pipeline(commands)
        self.block(READ, 10)
        self.check_idle()
        self.block(POP, 20)
        self.check_idle(PROBE_CALLS_PER_SECOND)


class BaselineComparison(harness.unittest.TestCase):
    """Checks that the comparison with the baseline detects regressions."""

    BASELINE = {"read": 1.0, "calls": 2.0}

    def compare(self, factor, allowed=ALLOWED, baseline=BASELINE):
        found = {kind: n * factor for kind, n in self.BASELINE.items()}
        return check_cost("get", "calls", found, baseline, allowed)

    def test_regression_fails_with_details(self):
        failure, note = self.compare(1.11)
        for part in ("get (GET 64 B): 2.22 calls per request, baseline 2, ratio 1.110, allowed 1.10", "read 1.11 (1)"):
            self.assertIn(part, failure)
        self.assertEqual(note, "")

    def test_result_within_margin_passes(self):
        for factor in (0.91, 1, 1.09):
            self.assertEqual(self.compare(factor), ("", ""))
        self.assertEqual(self.compare(1.29, ALLOWED_ELSEWHERE), ("", ""))

    def test_large_improvement_is_noted(self):
        failure, note = self.compare(0.8)
        self.assertEqual(failure, "")
        self.assertIn("ratio 0.800", note)
        self.assertIn("--rewrite", note)

    def test_row_without_baseline_fails(self):
        self.assertIn("no baseline", self.compare(1, baseline={})[0])

    def test_baseline_covers_all_rows(self):
        self.assertEqual(list(load_baseline()["rows"]), list(cost_workloads.ROWS))

    def test_detects_new_versions_but_ignores_patch_updates(self):
        here = dict.fromkeys(DEPENDS["instructions"], "1:2.36-9+deb12u10")
        self.assertEqual(differences("instructions", here, dict(here, libc6="2.36-9+deb12u7")), "")
        self.assertEqual(differences("calls", here, dict(here, compiler="gcc 13")), "")
        self.assertIn("libc6", differences("calls", here, dict(here, libc6="2.37-1")))


def add_row_tests(cls):
    for name in cost_workloads.ROWS:
        if cls.METER.FIGURE == "calls" and name in cost_workloads.TIMING_DEPENDENT_ROWS:
            continue
        setattr(cls, "test_" + name.replace("-", "_"), lambda self, name=name: self.check_row(name))


add_row_tests(Instructions)
add_row_tests(SystemCalls)
