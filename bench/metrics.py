"""Extracts metrics from samples, and computes medians over the rounds of a run.

A sample is the output of bench_load plus proxy_cpu and redis_cpu, in CPU seconds. A failed sample has the field
`refused`, which gives the reason.
"""

import statistics


def per_million(field):
    return lambda sample: sample[field] * 1e6 / sample["requests"] if field in sample and sample["requests"] else None


METRICS = {
    "cpu": per_million("proxy_cpu"),
    "redis_cpu": per_million("redis_cpu"),
    "throughput": lambda sample: sample.get("per_second"),
    "p50": lambda sample: sample.get("p50_us"),
    "p99": lambda sample: sample.get("p99_us"),
    "p999": lambda sample: sample.get("p999_us"),
    "idle_bytes": lambda sample: sample.get("idle_bytes"),
    "fill": lambda sample: sample.get("fill_per_second"),
    "growth_mb": lambda sample: sample.get("growth_mb"),
    "key_cpu": lambda sample: sample.get("key_cpu_us"),
    "key_time": lambda sample: sample.get("key_us"),
}


def rounds(run, workload, target, metric):
    """Returns the metric of each round, with None for rounds that lack it."""
    samples = run["samples"].get(workload, {}).get(target, [])
    return [None if "refused" in sample else METRICS[metric](sample) for sample in samples]


def spread(run, workload, target, metric):
    """Returns (median, min, max) over the rounds, or None if any round lacks the metric."""
    values = rounds(run, workload, target, metric)
    if not values or None in values:
        return None
    return statistics.median(values), min(values), max(values)


def ratio(run, numerator, denominator, metric):
    """Returns the median of the per-round ratios of two (workload, target) pairs.

    The samples of one round are seconds apart, so noise on the host affects both.
    """
    pairs = list(zip(rounds(run, *numerator, metric), rounds(run, *denominator, metric)))
    if not pairs or any(a is None or not b for a, b in pairs):
        return None
    return statistics.median(a / b for a, b in pairs)


def failure_reason(run, workload, target):
    """Returns the reason why a target has no results for a workload, or None if it has results."""
    samples = run["samples"].get(workload, {}).get(target, [])
    return next((sample["refused"] for sample in samples if "refused" in sample), None)


def others(run):
    """Returns the (median, max) share of the host's CPU that other processes used, or None if it is unknown."""
    shares = [sample["others_share"] for by_target in run["samples"].values() for samples in by_target.values()
              for sample in samples if "others_share" in sample]
    return (statistics.median(shares), max(shares)) if shares else None
