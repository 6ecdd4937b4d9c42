"""
Real Sentinel-aware clients are spread over the proxies, and leave one that is killed, drained or frozen. Run pytest with
-s to see the times.

Each program in sentinel/ repeats a command or a job, and prints the time at which each successful one was started. They
use their library's default settings, apart from the addresses and passwords.

These variables select another copy of a library:

    KEYWAY_TEST_GO_REDIS   a GOPATH with go-redis and its dependencies
    KEYWAY_TEST_JEDIS      a class path with Jedis 8 and its dependencies. Required, because Debian has no Jedis.
    KEYWAY_TEST_REDIS_RB   a RUBYLIB with redis-rb and its dependencies
    KEYWAY_TEST_PHP        a php program that loads phpredis
"""

import collections
import concurrent.futures
import glob
import os
import shutil
import signal
import subprocess
import sys
import time

import pytest
from redis.sentinel import Sentinel

import harness

HERE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "sentinel")
PROGRAMS = {
    "ioredis 5": ["node", "clients.js", "ioredis5"],
    "ioredis 6": ["node", "clients.js", "ioredis"],
    "node-redis 5": ["node", "clients.js", "redis5"],
    "node-redis 6": ["node", "clients.js", "redis"],
    "redis-py": [sys.executable, "-B", "clients.py", "redis-py"],
    "Celery": [sys.executable, "-B", "clients.py", "celery"],
    "Sidekiq": ["ruby", "sidekiq_jobs.rb"],
    "redis-rb": ["ruby", "redis_rb.rb"],
    "phpredis": ["php", "phpredis.php"],
}


def debian(release, name, *apt_arguments, wrap=()):
    """Returns a directory with packages of another Debian release, and a script for each program in `wrap`."""
    root = os.path.join(harness.REPO, "build-servers", name)
    for command in (["debian_unpack", release, root, *apt_arguments], ["debian_wrap", root, *wrap]):
        subprocess.run(["bash", "-c", '. tools/debian.sh && "$@"', "bash", *command], cwd=harness.REPO, check=True)
    return root


def go_redis(directory):
    packages = ["golang-github-%s-dev" % name for name in ("redis-go-redis", "cespare-xxhash-v2", "dgryski-go-rendezvous")]
    library = os.environ.get("KEYWAY_TEST_GO_REDIS") or debian("sid", "go-redis", "download", *packages) + "/usr/share/gocode"
    source = directory / "src" / "client"
    source.mkdir(parents=True)
    shutil.copy(os.path.join(HERE, "go_redis.go"), source)
    (source / "go.mod").write_text("module client\n")  # lets a GOPATH build resolve the "/v9" in import paths
    cache = os.path.join(harness.REPO, "build-servers", "go-cache")
    env = dict(os.environ, GO111MODULE="off", CGO_ENABLED="0", GOPATH="%s:%s" % (directory, library), GOCACHE=cache)
    unoptimized = "-gcflags=github.com/redis/...=-N -l"  # compiles faster
    subprocess.run([harness.newer_server("go-1.26"), "build", unoptimized], cwd=source, env=env, check=True)
    return [str(source / "client")]


def jedis(directory):
    library = os.environ.get("KEYWAY_TEST_JEDIS") or pytest.skip("set KEYWAY_TEST_JEDIS to a class path with Jedis 8")
    subprocess.run(["javac", "-cp", library, "-d", directory, "JedisClient.java"], cwd=HERE, check=True)
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", "%s:%s" % (directory, library), "JedisClient"]


def newer_redis_rb(_):
    library = os.environ.get("KEYWAY_TEST_REDIS_RB")
    if not library:
        root = debian("sid", "redis-rb", "download", "ruby-redis", "ruby-redis-client")
        library = ":".join(glob.glob(root + "/usr/share/rubygems-integration/all/gems/*/lib"))
    return ["ruby", "-I", library, "redis_rb.rb"]


def newer_phpredis(_):
    if "KEYWAY_TEST_PHP" in os.environ:
        return [os.environ["KEYWAY_TEST_PHP"], "phpredis.php"]
    root = debian("trixie", "phpredis", "install", "--download-only", "php8.4-cli", "php8.4-redis", wrap=["php8.4"])
    extensions = ["-dextension=" + glob.glob("%s/usr/lib/php/*/%s.so" % (root, name))[0] for name in ("igbinary", "redis")]
    return [root + "/php8.4", "-n", *extensions, "phpredis.php"]


def first_success(path, since):
    """Returns the seconds from `since` until a program completed work that it started later, or None."""
    for line in path.read_text().split("\n")[:-1]:
        if line.startswith("ok ") and float(line.split()[1]) > since:
            return float(line.split()[2]) - since
    return None


class Deployment:
    """Three proxies. `victim` is the one that all programs use at first, and also the first of their Sentinels."""

    def __init__(self, cluster_pool, directives):
        cluster = cluster_pool.acquire(primaries=3, node_timeout=15000)
        harness.add_cleanup(lambda: cluster_pool.release(cluster))
        self.ports = [harness.free_port() for _ in range(3)]
        common = {"workers": 1, "requirepass": "data", "sentinel-password": "watch", "sentinel-down-after": 600000}
        common["sentinel-peers"] = ["127.0.0.1:%d" % port for port in self.ports]
        self.proxies = {port: harness.Proxy(cluster, {**common, **directives, "sentinel-port": port}) for port in self.ports}
        self.wait_for_proxies()
        ranking = [int(self.query(self.ports[0], "GET-MASTER-ADDR-BY-NAME")[1]) for _ in self.ports]
        self.ports.sort(key=lambda port: (ranking + [self.proxies[port].port]).index(self.proxies[port].port))
        self.victim = self.proxies[self.ports[0]]
        self.logs = {}

    def query(self, port, *command):
        with harness.Client(port, password="watch") as c:
            return c.ok("SENTINEL", *command, "mymaster")

    def wait_for_proxies(self):
        harness.wait_until(lambda: all(self.query(port, "CKQUORUM").startswith(b"OK 3") for port in self.ports), 20, "three ready proxies")

    def start_programs(self, directory, **env):
        harness.ensure_node_packages()
        self.start(PROGRAMS, directory, **env)
        assert [self.was_used(self.proxies[port]) for port in self.ports] == [True, False, False]
        for port in self.ports:
            with self.proxies[port].client() as c:
                c.ok("CONFIG", "SET", "sentinel-spread", "connection")

    def start(self, programs, directory, **env):
        env = dict(os.environ, SENTINEL_PORTS=" ".join(map(str, self.ports)), **env)
        for name, argv in programs.items():
            self.logs[name] = directory / name
            with open(self.logs[name], "wb") as log:
                process = harness.spawn(argv, log, log, cwd=HERE, env=env)
            harness.add_cleanup(lambda process=process: harness.stop_process(process))  # before the cluster is reused
        self.wait_for_success(time.time())

    def restart_proxies(self):
        for port in self.ports:
            self.proxies[port].stop()
            self.proxies[port].start()
            self.wait_for_proxies()
            self.wait_for_success(time.time())

    def wait_for_success(self, since):
        logs = self.logs
        try:
            harness.wait_until(lambda: all(first_success(log, since) for log in logs.values()), 60, "every client to work")
        except harness.WaitTimeout:
            pytest.fail("\n".join("%s: %s" % (name, log.read_text()[-2000:]) for name, log in logs.items() if not first_success(log, since)))
        return {name: round(first_success(log, since), 2) for name, log in logs.items()}

    def errors(self, kinds=("error ", "repeated ")):
        found = {name: [line for line in log.read_text().splitlines() if line.startswith(kinds)] for name, log in self.logs.items()}
        return {name: lines for name, lines in found.items() if lines}

    @staticmethod
    def was_used(proxy):
        return bool(set(proxy.info("commandstats")) & {"cmdstat_incr", "cmdstat_incrby", "cmdstat_lpush", "cmdstat_brpop"})


ON_ONE_PROXY = {"sentinel-spread": "address"}  # until the programs have started


@pytest.mark.timing
def test_clients_leave_a_killed_proxy(cluster_pool, tmp_path):
    deployment = Deployment(cluster_pool, ON_ONE_PROXY)
    deployment.start_programs(tmp_path)
    deployment.victim.kill()
    seconds = deployment.wait_for_success(time.time())
    print(seconds)
    assert max(seconds.values()) < 2 * harness.TIME_SCALE, seconds


@pytest.mark.slow
def test_clients_leave_a_draining_proxy(cluster_pool, tmp_path):
    deployment = Deployment(cluster_pool, ON_ONE_PROXY)
    deployment.start_programs(tmp_path)
    with deployment.victim.client() as c:
        c.ok("KEYWAY", "DRAIN", "START", "DELAY", 1)
        harness.wait_until(lambda: c.ok("KEYWAY", "DRAIN", "STATUS")[1] == b"drained", 60, "the drain")
        print(deployment.wait_for_success(time.time()))
        c.ok("CONFIG", "RESETSTAT")
    deployment.wait_for_success(time.time() + 1)
    assert not deployment.was_used(deployment.victim)
    print(deployment.errors())


@pytest.mark.slow
def test_clients_leave_a_proxy_that_shuts_down(cluster_pool, tmp_path):
    deployment = Deployment(cluster_pool, ON_ONE_PROXY)
    deployment.start_programs(tmp_path)
    deployment.victim.stop()
    print(deployment.wait_for_success(time.time()), deployment.errors())


@pytest.mark.slow
def test_clients_with_timeouts_leave_a_frozen_proxy(cluster_pool, tmp_path):
    deployment = Deployment(cluster_pool, {**ON_ONE_PROXY, "sentinel-down-after": 2000})
    deployment.start_programs(tmp_path, SENTINEL_TIMEOUTS="1")
    deployment.victim.proc.send_signal(signal.SIGSTOP)
    since = time.time() + 0.1
    celery = deployment.logs.pop("Celery")  # its worker polls for the reply to BRPOP, which ignores the timeout
    try:
        print(deployment.wait_for_success(since))
    finally:
        deployment.victim.kill()
    deployment.logs["Celery"] = celery
    deployment.wait_for_success(since)


@pytest.mark.slow
@pytest.mark.timeout(900)  # the first run downloads and compiles
@pytest.mark.parametrize(
    "build, variants",
    [
        (go_redis, [[]]),
        (jedis, [["RedisSentinelClient"], ["JedisSentinelPool-testOnBorrow"]]),
        (newer_redis_rb, [[]]),
        (newer_phpredis, [[]]),
    ],
    ids=["go-redis", "jedis", "redis-rb", "phpredis"],
)
def test_rolling_restart_and_kill(cluster_pool, tmp_path, build, variants):
    argv = build(tmp_path)
    deployment = Deployment(cluster_pool, {"drain-delay": 2})
    deployment.start({" ".join([build.__name__, *variant]): argv + variant for variant in variants}, tmp_path)
    deployment.restart_proxies()
    assert deployment.errors() == {}
    for proxy in deployment.proxies.values():
        proxy.kill()
        print(deployment.wait_for_success(time.time()))
        proxy.start()
        deployment.wait_for_proxies()
    print(deployment.errors(("version ", "error ", "repeated ")))


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_go_redis_without_retries_repeats_no_write(cluster_pool, tmp_path):
    argv = go_redis(tmp_path)
    deployment = Deployment(cluster_pool, {})
    deployment.start({"go-redis": argv + ["no-retries"]}, tmp_path)
    deployment.victim.kill()
    deployment.wait_for_success(time.time())
    assert deployment.errors("repeated ") == {}


def test_redis_py_clients_on_one_host(cluster_pool):
    """Separate clients are spread. The threads of one client settle on one proxy, although they share a pool."""
    deployment = Deployment(cluster_pool, {})

    def connect():
        sentinel = Sentinel([("127.0.0.1", port) for port in deployment.ports], sentinel_kwargs={"password": "watch"})
        return sentinel.master_for("mymaster", password="data")

    masters = [connect() for _ in range(9)]
    assert collections.Counter(master.info("server")["tcp_port"] for master in masters) == {p.port: 3 for p in deployment.proxies.values()}
    master = connect()
    with concurrent.futures.ThreadPoolExecutor(16) as threads:

        def connections_in_a_burst():
            before = sum(int(p.info("stats")["total_connections_received"]) for p in deployment.proxies.values())
            list(threads.map(master.get, ["k"] * 1000))
            return sum(int(p.info("stats")["total_connections_received"]) for p in deployment.proxies.values()) - before

        harness.wait_until(lambda: connections_in_a_burst() <= 20, 60, "the threads to keep their connections")
