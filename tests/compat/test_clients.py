"""
Real client libraries, frameworks and tools against two proxies behind a load balancer.

Each program in this directory contains the test cases for one client and runs as one pytest test. JavaScript programs
use node:test and print TAP. The other programs end with the line "N passed, N failed, N skipped".
"""

import os
import re
import subprocess
import sys
import warnings

import pytest

import harness
import meta_harness

HERE = os.path.dirname(os.path.abspath(__file__))

PROGRAMS = [
    "ioredis.js",
    "ioredis_edges.js",
    "ioredis_6.js",
    "ioredis_flows.js",
    "ioredis_pubsub.js",
    "node_redis_4.js",
    "node_redis_5.js",
    "node_redis_5_resp3.js",
    "node_redis_6.js",
    "node_redis_6_resp2.js",
    "node_redis_flows.js",
    "node_redis_pubsub.js",
    "node_redis_cache.js",
    "moving.js",
    "cluster_clients.js",
    "bullmq.js",
    "bullmq_database.js",
    "sessions.js",
    "rate_limiter_flexible.js",
    "redis_rank.js",
    "graphql_subscriptions.js",
    "socket_io.js",
    "redlock.js",
    "patterns.js",
    "redis_py.py",
    "redis_py_pubsub.py",
    "redis_py_locks.py",
    "redis_py_admin.py",
    "redis_py_asyncio.py",
    "redis_py_cluster.py",
    "flask_sessions.py",
    "rq_database.py",
    "celery_database.py",
    "sidekiq_database.py",
    "messenger_database.py",
    "redis_cli.py",
    "hiredis_client.py",
    "patterns.py",
]
# These repeat the cases of another program with a different version of the client, or a different protocol.
SLOW = {"node_redis_5.js", "node_redis_6_resp2.js"}
# One shard carries the channels, as in a cluster that Keyway has created. These programs also run with broadcasts.
BROADCAST = ["socket_io.js", "redis_py_pubsub.py"]
PASSWORD = "s3cret-word"


def tap_counts(output):
    """Returns (passed, failed, skipped) from the summary of node:test, or None. Canceled tests count as failed."""
    rows = {name: int(n) for name, n in re.findall(r"^# (pass|fail|cancelled|skipped|todo) (\d+)$", output, re.M)}
    if "pass" not in rows or "fail" not in rows:
        return None
    return rows["pass"], rows["fail"] + rows.get("cancelled", 0), rows.get("skipped", 0) + rows.get("todo", 0)


def last_line_counts(output):
    """Returns (passed, failed, skipped) from the last line of the output, or None."""
    match = re.fullmatch(r"(\d+) passed, (\d+) failed, (\d+) skipped", output.rstrip("\n").rpartition("\n")[2])
    return tuple(map(int, match.groups())) if match else None


def without_passed_cases(tap):
    parts = re.split(r"^(?=# Subtest: )", tap, flags=re.M)
    return "".join(part for part in parts if not re.search(r"^ok \d+ - ", part, re.M) or "\n1.." in part)


def command_for(program):
    path = os.path.join(HERE, program)
    if not program.endswith(".js"):
        return [sys.executable, "-B", path]
    harness.ensure_node_packages()
    # Without --test-force-exit, a failed case that leaves a connection open would keep the program running.
    return ["node", "--test-reporter=tap", "--test-force-exit", path]


def sees_both_proxies(proxy):
    """Each proxy checks both, and omits one from its slot map if that one is slow to start."""
    with proxy.cluster_client() as c:
        return c.ok("CLIENT", "LIST").count(b"name=keyway-proxy-watch ") >= 4 and len(c.ok("CLUSTER", "SLOTS")) == 2


@pytest.fixture
def environment(cluster_pool, spread):
    """
    The variables that point a program to an empty cluster. KEYWAY_PORT spreads the connections over two proxies, and so
    does the slot map of KEYWAY_CLUSTER_PORT. KEYWAY_PROXY_PORT is the first of them, for features that cover only one
    proxy. A third proxy requires a password.
    """
    cluster = cluster_pool.acquire(primaries=3, node_timeout=15000)
    harness.add_cleanup(lambda: cluster_pool.release(cluster))
    # The cluster is not attached, so that the next test can reuse it.
    meta = meta_harness.MetaCluster(1, meta_harness.LONG_TIMEOUTS)
    meta.leader().keyway("PUT", "config", "channels-spread", spread)
    cluster_ports = [harness.free_port() for _ in range(2)]
    directives = {"workers": 2, "meta-nodes": meta.addresses(), "meta-secret": meta_harness.SECRET}
    directives["cluster-announce-proxies"] = ["%s:%d" % (harness.HOST, port) for port in cluster_ports]
    directives["connect-timeout"] = 10000  # a lost backend connection would flush the client-side caches
    proxies = [harness.Proxy(cluster, {**directives, "cluster-port": port}) for port in cluster_ports]
    protected = harness.Proxy(cluster, {"workers": 1, "requirepass": PASSWORD, "cluster-port": harness.free_port()})
    harness.wait_until(lambda: all(map(sees_both_proxies, proxies)), 30, "the proxies to see each other")
    yield dict(
        os.environ,
        KEYWAY_PORT=str(harness.load_balancer(*proxies)),
        KEYWAY_PROXY_PORT=str(proxies[0].port),
        KEYWAY_CLUSTER_PORT=str(cluster_ports[0]),
        KEYWAY_AUTH_PORT=str(protected.port),
        KEYWAY_AUTH_CLUSTER_PORT=str(protected.cluster_port),
        KEYWAY_AUTH_PASSWORD=PASSWORD,
        KEYWAY_NODE_PORTS=" ".join(str(node.port) for node in cluster.nodes),
        KEYWAY_NODE_USER=cluster.nodes[0].user,
        KEYWAY_NODE_PASSWORD=cluster.nodes[0].password,
        KEYWAY_TIME_SCALE=str(harness.TIME_SCALE),
    )
    for proxy in (*proxies, protected):
        proxy.stop()
    meta.close()


@pytest.mark.parametrize(
    "program, spread",
    [pytest.param(name, "one", id=name, marks=[pytest.mark.slow] * (name in SLOW)) for name in PROGRAMS]
    + [pytest.param(name, "no", id=name + "-broadcast", marks=[pytest.mark.slow] * name.endswith(".js")) for name in BROADCAST],
)
def test_client(program, environment, tmp_path, record_property):
    log_path = tmp_path / "output"
    with open(log_path, "wb") as log:
        process = harness.spawn(command_for(program), log, log, cwd=HERE, env=environment)
    try:
        status = process.wait(180 * harness.TIME_SCALE)
    except subprocess.TimeoutExpired:
        status = "timed out"
    output = log_path.read_text(errors="replace")
    if program.endswith(".js"):
        counts = tap_counts(output)
        if counts:  # Otherwise, the passed cases show how far the program got, and how long each took.
            output = without_passed_cases(output)
    else:
        counts = last_line_counts(output)
    passed, failed, skipped = counts or (0, 0, 0)
    record_property("cases", passed + failed + skipped)
    if status != 0 or failed or not passed + skipped:
        pytest.fail("%s: exit status %s, %d passed, %d failed\n%s" % (program, status, passed, failed, output), pytrace=False)
    if not passed:
        pytest.skip("%s skipped all of its cases" % program)
    if skipped:
        warnings.warn("%s skipped %d of its cases" % (program, skipped))
