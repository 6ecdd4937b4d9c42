"""Statistics for the writes of failover_load.py: write downtime, latency and lost writes. Input times are in seconds.
"""

import collections

import harness

MS = 1000.0


def longest_gap(replied, since):
    """Returns the longest interval without a successful write between `since` and the last success."""
    times = [since] + sorted(time for time in replied if time > since)
    return max((later - earlier for earlier, later in zip(times, times[1:])), default=float("inf"))


def latencies(times, interval):
    """Returns the latency of each write, corrected for coordinated omission.

    A write that takes longer than the interval delays the next ones on its connection. Those are counted as if they had
    been sent on schedule.
    """
    found = []
    for began, replied in times:
        latency = replied - began
        found.append(latency)
        while latency > interval:
            latency -= interval
            found.append(latency)
    return found


def spread(times, interval):
    """Returns the p99 and maximum latency in milliseconds."""
    found = latencies(times, interval)
    if not found:
        return {"p99_ms": None, "max_ms": None}
    return {"p99_ms": round(harness.percentile(found, 0.99) * MS, 3), "max_ms": round(max(found) * MS, 3)}


def missing(acknowledged, stored):
    """Returns the number of acknowledged elements that are missing, and the number of duplicated elements."""
    counts = collections.Counter(stored)
    return len(set(acknowledged) - set(counts)), sum(count > 1 for count in counts.values())
