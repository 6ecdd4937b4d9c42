"""
Measure what the backup log costs, and how fast it is restored.

Two shards with a replica each get small writes, in turns with and without `keyway-cli backup follow`. They are then filled with
JSON values of 1 KB while it runs. Last, one key is restored from that log, and then all of them into an empty cluster.
"""

import argparse
import json
import os
import random
import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import generator
import harness
import node_settings
import preflight
import processes
from backup_harness import Deployment
from meta_harness import SECRET

MB = 1024 * 1024
LATENCY_RATE, LATENCY_SECONDS = 5000, 3
WRITES = {"`SET`": (1, 60_000), "`SET`, pipelines of 32": (32, 400_000)}


def documents(size: int, count: int) -> list[bytes]:
    """Returns orders in JSON, which compress about as well as real ones."""
    rng = random.Random(1)

    def lines() -> Iterator[dict[str, int]]:
        return ({"product": rng.randrange(10**6), "quantity": rng.randrange(9), "cents": rng.randrange(10**5)} for _ in range(size // 40))

    return [json.dumps({"id": f"{rng.getrandbits(64):x}", "lines": list(lines())}).encode()[:size] for _ in range(count)]


def command(deployment: Deployment, *words: str) -> list[str]:
    return [harness.bin_path("keyway-cli"), *words, "--meta", deployment.meta.addresses()[0]]


def follow(source: Deployment, log: Path) -> subprocess.Popen[str]:
    follower = subprocess.Popen(command(source, "backup", "follow", str(log)), stdout=subprocess.PIPE, text=True)
    assert follower.stdout is not None and any("has restore points" in line for line in follower.stdout), "the follower has exited"
    return follower


def stop(follower: subprocess.Popen[str]) -> None:
    follower.terminate()
    follower.communicate()


def fill(source: Deployment, megabytes: int) -> None:
    values = documents(1024, 20_000)
    with source.proxy.client(timeout=600) as client:
        for first in range(0, megabytes * 1024, 128):
            client.ok("MSET", *(word for n in range(first, first + 128) for word in (f"{{{first}}}order:{n}", values[n % len(values)])))


def primaries_cpu_s(source: Deployment) -> float:
    return sum(float(node.info("cpu")[name]) for node in source.primaries for name in ("used_cpu_sys", "used_cpu_user"))


def write(source: Deployment, pipeline: int, count: int) -> float:
    """Returns the primaries' CPU time for each write, in microseconds."""
    before = primaries_cpu_s(source)
    options = f"-p {source.proxy.port} -q -c 50 -P {pipeline} -n {count} -r 100000 SET small:__rand_int__".split()
    subprocess.run(["redis-benchmark", *options, documents(100, 1)[0]], check=True, capture_output=True)
    return (primaries_cpu_s(source) - before) * 1e6 / count


def compare_writes(source: Deployment, rounds: int) -> None:
    print("| | Primaries without the follower | With it | Median difference | Follower |\n|---|--:|--:|--:|--:|")
    results: dict[str, list[tuple[float, float, float]]] = {title: [] for title in WRITES}
    log = Path(harness.temp_dir("log"))
    for _ in range(rounds):
        for title, (pipeline, count) in WRITES.items():
            follower = follow(source, log)
            before = harness.cpu_seconds(follower.pid)
            followed = write(source, pipeline, count)
            own = (harness.cpu_seconds(follower.pid) - before) * 1e6 / count
            stop(follower)
            results[title].append((write(source, pipeline, count), followed, own))
    for title, rows in results.items():
        alone, followed, own = (statistics.median(column) for column in zip(*rows, strict=True))
        difference = statistics.median(row[1] / row[0] - 1 for row in rows)
        print(f"| {title} | {alone:.2f} µs | {followed:.2f} µs | {difference:+.0%} | {own:.2f} µs |", flush=True)
    print_waits(log)


def tail_latency_ms(source: Deployment) -> float:
    """Returns the 99.9th percentile for a steady stream of writes, which meets several cuts."""
    load = ["--workload", "set", "--rate", LATENCY_RATE, "--seconds", LATENCY_SECONDS, "--warmup", 1000]
    sample = generator.run(["--targets", f"{harness.HOST}:{source.proxy.port}"], load, LATENCY_SECONDS)
    return float(sample["p999_us"]) / 1000


def compare_latency(source: Deployment, rounds: int) -> None:
    log = Path(harness.temp_dir("log"))
    rows = []
    for _ in range(rounds):
        follower = follow(source, log)
        followed = tail_latency_ms(source)
        stop(follower)
        rows.append((tail_latency_ms(source), followed))
    alone, followed = (statistics.median(column) for column in zip(*rows, strict=True))
    added = statistics.median(row[1] - row[0] for row in rows)
    print(f"At {LATENCY_RATE} writes per second, the p99.9 latency is {alone:.2f} ms without the follower, and {followed:.2f} ms with it.")
    print(f"The median difference is {added:+.2f} ms.", flush=True)


def print_waits(log: Path) -> None:
    """Each restore point has the longest time for which a primary has waited."""
    waits = sorted(int(text.split(b",")[0]) for path in log.glob("*.seg") for text in path.read_bytes().split(b'"waited_us":')[1:])
    print(f"\nIn {len(waits)} cuts, the slowest primary waited for {statistics.median(waits):.0f} µs at the median, and at most {waits[-1]} µs.", flush=True)


def restore(deployment: Deployment, log: Path, title: str, *options: str) -> None:
    started = time.monotonic()
    words = command(deployment, "restore", str(log), "--until", "latest", "--server", harness.redis_server(), *options)
    process = subprocess.Popen(words, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, "the restore has failed"
    elapsed_s, cpu_s = time.monotonic() - started, usage.ru_utime + usage.ru_stime
    print(f"{title}: {elapsed_s:.0f} s. It and its servers used {cpu_s:.1f} s of CPU time, and at most {usage.ru_maxrss // 1024} MB each.", flush=True)


def measure_data(source: Deployment, megabytes: int) -> None:
    log = Path(harness.temp_dir("log"))
    follower = follow(source, log)
    fill(source, megabytes)
    peak_mb, cpu_s = harness.rss_kb(follower.pid, "VmHWM") // 1024, harness.cpu_seconds(follower.pid)
    stop(follower)
    stored_mb = sum(path.stat().st_size for path in log.iterdir()) // MB
    print(f"{megabytes} MB of values took {stored_mb} MB in the log. The follower used {cpu_s:.1f} s of CPU time, and at most {peak_mb} MB.", flush=True)
    restore(source, log, "Restoring one key", "--match", "{0}order:0", "--replace")
    source.cluster.stop()
    restore(Deployment(harness.add_cleanup, 3), log, "Restoring everything")


def main(args: list[str]) -> None:
    parser = argparse.ArgumentParser("./dev bench backup_log", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=2048, help="Write this much data (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="Compare the small writes this many times (default: %(default)s)")
    options = parser.parse_args(args)
    if options.megabytes < 1 or options.rounds < 1:
        parser.error("--megabytes and --rounds must be at least 1")
    preflight.end()
    processes.adopt_daemons()
    node_settings.install_cli_credentials()
    os.environ["KEYWAY_META_SECRET"] = SECRET
    source = Deployment(harness.add_cleanup, 2, 1)
    compare_writes(source, options.rounds)
    compare_latency(source, options.rounds)
    measure_data(source, options.megabytes)
