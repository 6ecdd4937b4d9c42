"""The performance goals. verdict() checks a result against one.

A goal is a bound on one of Keyway's metrics in one workload. `of` selects what the bound is relative to: PEER for the
REFERENCE proxy in the same run, a workload name for Keyway's result in that workload, or PLAIN for an absolute value.
"""

REFERENCE = "predixy"
PEER = "peer"
PLAIN = "plain"
AT_MOST = "at most"
AT_LEAST = "at least"


class Goal:
    def __init__(self, workload, metric, direction, bound, of=PEER):
        self.workload, self.metric, self.direction, self.bound, self.of = workload, metric, direction, bound, of


CPU_RATIOS = {
    "get": 0.80, "set": 0.80,
    "get-p32": 0.55, "set-p32": 0.55,
    "get-1000c": 0.80, "set-1000c": 0.80,
    "mget10": 0.65,
    "get-16k": 0.65,
    "evalsha": 0.80,
    "leaderboard": 0.80,
}
THROUGHPUT_RATIOS = {"get-p32": 1.15, "set-p32": 1.15, "mget10": 1.15, "get-16k": 1.15}

GOALS = (
    [Goal(name, "cpu", AT_MOST, bound) for name, bound in CPU_RATIOS.items()]
    + [Goal(name, "redis_cpu", AT_MOST, 1.0) for name in CPU_RATIOS]
    + [Goal(name, "throughput", AT_LEAST, THROUGHPUT_RATIOS.get(name, 1.0)) for name in CPU_RATIOS]
    + [Goal(name, metric, AT_MOST, 1.0) for name in ("rate-5000", "rate-20000") for metric in ("p50", "p99")]
    + [
        Goal("get-2w", "cpu", AT_MOST, 1.1, of="get"),
        Goal("get-p32-2w", "cpu", AT_MOST, 1.1, of="get-p32"),
        Goal("idle", "idle_bytes", AT_MOST, 512, of=PLAIN),
        Goal("board-1m", "p99", AT_MOST, 1000, of=PLAIN),
        Goal("board-5m", "p99", AT_MOST, 1000, of=PLAIN),
        Goal("xadd", "throughput", AT_LEAST, 200000, of=PLAIN),
        Goal("value-512m", "growth_mb", AT_MOST, 8, of=PLAIN),
        Goal("mget-10000", "key_cpu", AT_MOST, 1.25, of="mget-1000"),
    ]
)


def find(workload, metric):
    return next((goal for goal in GOALS if goal.workload == workload and goal.metric == metric), None)


def verdict(goal, value):
    """Returns 'met' or 'not met'."""
    return "met" if (value <= goal.bound if goal.direction == AT_MOST else value >= goal.bound) else "not met"
