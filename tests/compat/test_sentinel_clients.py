"""
Real Sentinel-aware clients leave a killed proxy within two seconds. Run pytest with -s to see the times.

Each program in sentinel/ repeats a command or a job, and prints the time at which each successful one was started. They
use their library's default settings, apart from the addresses and passwords.
"""

import os
import subprocess
import sys
import time

import pytest

import harness

HERE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "sentinel")
PROGRAMS = {
    "ioredis 5": ["node", "clients.js", "ioredis"],
    "ioredis 6": ["node", "clients.js", "ioredis6"],
    "node-redis 5": ["node", "clients.js", "redis5"],
    "node-redis 6": ["node", "clients.js", "redis"],
    "redis-py": [sys.executable, "-B", "clients.py", "redis-py"],
    "Celery": [sys.executable, "-B", "clients.py", "celery"],
    "Sidekiq": ["ruby", "sidekiq_jobs.rb"],
}


def first_success(path, since):
    """Returns the seconds from `since` until a program completed work that it started later, or None."""
    for line in path.read_text().split("\n")[:-1]:
        if line.startswith("ok ") and float(line.split()[1]) > since:
            return float(line.split()[2]) - since
    return None


@pytest.mark.timing
def test_clients_leave_a_killed_proxy(cluster_pool, tmp_path):
    if int(subprocess.check_output(["node", "--version"], text=True).lstrip("v").split(".")[0]) < 20:
        pytest.skip("needs Node.js 20 or newer")
    harness.ensure_node_packages()
    cluster = cluster_pool.acquire(primaries=3, node_timeout=15000)
    harness.add_cleanup(lambda: cluster_pool.release(cluster))
    ports = [harness.free_port() for _ in range(3)]
    directives = {"workers": 1, "requirepass": "data", "sentinel-password": "watch", "sentinel-down-after": 600000}
    directives["sentinel-peers"] = ["127.0.0.1:%d" % port for port in ports]
    proxies = {port: harness.Proxy(cluster, {**directives, "sentinel-port": port}) for port in ports}

    def query(port, *command):
        with harness.Client(port, password="watch") as c:
            return c.ok("SENTINEL", *command, "mymaster")

    harness.wait_until(lambda: all(query(port, "CKQUORUM").startswith(b"OK 3") for port in ports), 20, "three ready proxies")
    master = int(query(ports[0], "GET-MASTER-ADDR-BY-NAME")[1])
    ports.sort(key=lambda port: proxies[port].port != master)  # the worst case: the first Sentinel fails too
    victim = proxies[ports[0]]
    env = dict(os.environ, SENTINEL_PORTS=" ".join(map(str, ports)))
    logs = {name: tmp_path / name for name in PROGRAMS}
    for name, argv in PROGRAMS.items():
        with open(logs[name], "wb") as log:
            harness.spawn(argv, log, log, cwd=HERE, env=env)

    def wait_for_success(since):
        try:
            harness.wait_until(lambda: all(first_success(log, since) for log in logs.values()), 60, "every client to work")
        except harness.WaitTimeout:
            pytest.fail("\n".join("%s: %s" % (name, log.read_text()[-2000:]) for name, log in logs.items() if not first_success(log, since)))
        return {name: round(first_success(log, since), 2) for name, log in logs.items()}

    def commands(proxy):
        return set(proxy.info("commandstats")) & {"cmdstat_incr", "cmdstat_incrby", "cmdstat_lpush", "cmdstat_brpop"}

    wait_for_success(time.time())
    assert [bool(commands(proxies[port])) for port in ports] == [True, False, False]
    victim.kill()
    seconds = wait_for_success(time.time())
    print(seconds)
    assert max(seconds.values()) < 2 * harness.TIME_SCALE, seconds

    victim.start()
    harness.wait_until(lambda: all(query(port, "CKQUORUM").startswith(b"OK 3") for port in ports), 20, "the proxy to return")
    wait_for_success(time.time() + 1)
    assert not commands(victim), "a client moved although its proxy was healthy"
