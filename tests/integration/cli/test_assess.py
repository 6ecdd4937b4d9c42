"""`keyway-cli assess`, on a plain server. Its verdicts are compared with the capacity benchmark, and its rejections with a proxy."""

import contextlib
import json
import pathlib
import signal
import statistics
import subprocess
import uuid

import pytest

import harness
from capacity_systems import System
from capacity_workloads import MAIN, Load
from cli_harness import DEGRADED, FAILED, USAGE
from harness import ReplyError, Server, bin_path, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster

VALUE = "a-private-value"
COMPUTED = "for _, suffix in ipairs(ARGV) do redis.call('INCR', KEYS[1] .. suffix) end"
END = "end-of-the-capture"


@pytest.fixture
def server():
    with Server(config={"databases": 32}) as started:
        yield started


def assess(*args, status=0, stdin=b""):
    done = subprocess.run([bin_path("keyway-cli"), "assess", *args], input=stdin, capture_output=True, timeout=60 * harness.TIME_SCALE)
    output = (done.stdout + done.stderr).decode()
    assert done.returncode == status, output
    assert VALUE not in output
    return json.loads(done.stdout) if "--json" in args else output


def record(server, work):
    """Returns what `redis-cli monitor` would print while `work` runs."""
    with server.client() as monitor:
        lines = [monitor.ok("MONITOR")]
        work()
        server("ECHO", END)
        while END.encode() not in lines[-1]:
            lines.append(monitor.read())
    return b"\n".join(lines) + b"\n"


def report_on(server, commands, status=0):
    with server.client() as c:
        capture = record(server, lambda: c.pipeline(commands))
    assess("--file", "-", stdin=capture, status=status)
    return assess("--file", "-", "--json", stdin=capture, status=status)


def repeat(operation, count=200):
    return [command for n in range(count) for command in operation(n)]


def multi(*commands):
    return [("MULTI",), *commands, ("EXEC",)]


# ---- Verdicts


def check_verdict(server, name, verdict):
    system = System(20000)
    system.name, system.addresses = "the source", [server.addr]
    workload = MAIN[name]._replace(clients=48)
    system.prepare(workload)

    def work():
        load = Load(system, workload, requests=1500)
        if workload.is_bullmq:
            load.wait_completed(500)
            load.stop()
        load.finish()

    report = assess("--file", "-", "--json", stdin=record(server, work))
    scaling = report["scaling"]
    results = json.loads(pathlib.Path(harness.REPO, "bench/capacity_results.json").read_text())
    (row,) = (row for row in results if (row["workload"], row["shards"]) == (name, scaling["shards"]))
    measured = statistics.median(sample["capacity"] for sample in row["samples"]["Keyway"])
    print("%s: estimated %.1f, measured %.1f" % (name, scaling["capacity"], measured))
    assert scaling["verdict"] == verdict
    assert measured / 2 <= scaling["capacity"] <= measured * 2
    return report


@pytest.mark.core
@pytest.mark.parametrize("name", ["cache", "limiter", "streams", "recipe"])
@pytest.mark.ci
def test_single_slot_workloads_scale(server, name):
    assert check_verdict(server, name, "yes")["cross_slot"] == 0


@pytest.mark.core
@pytest.mark.ci
def test_one_leaderboard_does_not_scale(server):
    report = check_verdict(server, "board", "no")
    (advice,) = report["advice"]
    assert advice["keys"] == "board history:* user:*"
    assert "leaderboards.md" in advice["reason"]
    assert advice["operations"] == report["cross_slot"] == report["operations"]
    assert report["hot_keys"][0]["key"] == "board"


@pytest.mark.core
@pytest.mark.parametrize("name, has_recipe", [("boards", True), ("transfers", False)])
@pytest.mark.ci
def test_cross_slot_workloads_scale_a_little(server, name, has_recipe):
    (advice,) = check_verdict(server, name, "limited")["advice"]
    assert ("leaderboards.md" in advice["reason"]) == has_recipe


def test_many_bullmq_queues_scale(server):
    (advice,) = check_verdict(server, "bullmq", "yes")["advice"]
    assert advice["keys"].endswith("and 21 more")
    assert advice["reason"].startswith("No change is needed.")


@pytest.mark.core
@pytest.mark.parametrize(
    "operation, unit",
    [
        (lambda n: [("EVAL", COMPUTED, 1, "bull:mail", ":wait", ":events", ":%d" % n), ("GET", "bull:mail:%d" % n)], "the job queue bull:mail"),
        (lambda n: [("SELECT", 3), ("MSET", "a%d" % n, VALUE, "b%d" % n, VALUE)], "database 3"),
        (lambda n: [("SET", "{shop}:%d" % n, VALUE)], "the hash tag shop"),
        (lambda n: [("GET", b'\x1b"] "\xff')], 'the key \\x1b"] "\\xff'),
    ],
    ids=["queue", "database", "tag", "key"],
)
@pytest.mark.ci
def test_the_bottleneck_is_named(server, operation, unit):
    scaling = report_on(server, repeat(operation))["scaling"]
    assert scaling["verdict"] == "no"
    assert "100.0% of the load uses " + unit + "," in scaling["reason"]


# ---- Operations


@pytest.mark.core
@pytest.mark.ci
def test_each_prefix_gets_its_fix(server):
    server("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function(KEYS, ARGV) " + COMPUTED + " end)")

    def applications(n):
        return [
            ("EVAL", COMPUTED, 1, "cart:%d:" % n, "items", "total"),
            ("FCALL", "f", 1, "work", ":ready", ":running", ":%d" % n),
            ("EVAL", "redis.call('INCR', 'ql:a') redis.call('INCR', 'ql:b')", 0),
            ("EVAL", "redis.call('SET', KEYS[1], KEYS[2])", 2, "limit:%d" % n, VALUE),
            *multi(("SADD", "queues", VALUE), ("LPUSH", "queue:default", VALUE)),
            ("MGET", "page:%d" % n, "page:%d" % (n + 1)),
        ]

    report = report_on(server, repeat(applications))
    assert {row["keys"]: row["fix"] for row in report["advice"]} == {
        "cart:*": "keyway-cli families set cart 'cart:{*}:*'",
        "work*": "keyway-cli families set work '{work}*'",
        "ql:*": "",
        "queue:* queues": "",
    }
    assert (report["operations"], report["cross_slot"], report["split"]) == (1200, 800, 200)
    shares = {row["prefix"]: row["cross_slot"] / row["operations"] for row in report["prefixes"]}
    assert (shares["cart:*"], shares["limit:*"], shares["page:*"]) == (1, 0, 0)


@pytest.mark.core
@pytest.mark.parametrize("value", ["https://" + VALUE, VALUE + ":password"])
@pytest.mark.ci
def test_a_value_that_looks_like_a_key_is_not_printed(server, value):
    report = report_on(server, repeat(lambda n: [("EVAL", "redis.call('SET', KEYS[1], KEYS[2])", 2, "link:%d" % n, value)]))
    assert [row["keys"] for row in report["advice"]] == ["* link:*"]


@pytest.mark.core
@pytest.mark.ci
def test_keys_that_end_in_a_uuid_share_a_prefix(server):
    report = report_on(server, repeat(lambda n: [("GET", "celery-task-meta-%s" % uuid.uuid5(uuid.NAMESPACE_OID, str(n)))]))
    assert [row["prefix"] for row in report["prefixes"]] == ["celery-task-meta-*"]


@pytest.mark.core
@pytest.mark.ci
def test_transactions_are_told_apart_by_client(server):
    def work():
        with server.client() as one, server.client() as other:
            one.ok("MULTI")
            other.pipeline([("SET", "b", VALUE), *multi(("GET", "c"))])
            one.pipeline([("SET", "a", VALUE), ("EXEC",)])
            one.pipeline([("WATCH", "b"), ("UNWATCH",), *multi(("GET", "a"))])
            one.pipeline([("WATCH", "b"), ("MULTI",), ("DISCARD",), *multi(("GET", "a"))])
            one.pipeline([("WATCH", "b"), ("GET", "b"), *multi(("GET", "a"))])

    report = assess("--file", "-", "--json", stdin=record(server, work))
    assert (report["operations"], report["cross_slot"], report["scaling"]["verdict"]) == (7, 1, "unknown")


@pytest.mark.core
@pytest.mark.long
def test_it_reports_what_a_proxy_rejects(server):
    pipelines = [
        [("SWAPDB", 0, 1)],
        [("MIGRATE", "127.0.0.1", 1, "missing", 0, 1)],
        [("SELECT", 16)],
        [("SELECT", 15), ("GET", "keyway:{a}")],
        [("GET", "keyway:{a}")],
        [("GET", "{db3q}a")],
        [("MOVE", "a", 1), ("COPY", "a", "b", "DB", 1)],
        [("EVAL", "return redis.call('SELECT', 1)", 0)],
        [("EVAL", "return redis.call('SELECT', 0)", 0)],
        [("EVAL", "return redis.call('MOVE', KEYS[1], 1)", 1, "a")],
        [("KEYS", "*"), ("SCAN", 0), ("PUBLISH", "news", VALUE), ("CLIENT", "SETNAME", VALUE), ("TIME",), ("INFO",)],
        multi(("GET", "a"), ("DBSIZE",), ("GET", "a")),
        multi(("DBSIZE",), ("GET", "a"), ("PING",), ("SELECT", 0), ("UNWATCH",), ("PUBLISH", "a", VALUE), ("GET", "a"), ("DBSIZE",)),
        multi(("UNSUBSCRIBE",)),
    ]
    cluster = harness.Cluster(2, 0)
    harness.add_cleanup(cluster.stop)
    meta = MetaCluster(1, LONG_TIMEOUTS)  # MOVE needs it
    harness.add_cleanup(meta.close)
    meta.attach(cluster)
    proxy = harness.Proxy(cluster.addresses(), {"meta-nodes": meta.addresses(), "meta-secret": SECRET})
    wait_until(lambda: proxy.info("metadata")["meta_cross_slot_writes"] == "enabled", 60, "cross-slot writes")
    for commands in pipelines:
        print(commands)
        with proxy.client() as c:
            errors = [reply.text for reply in c.pipeline(commands) if isinstance(reply, ReplyError)]
        is_rejected = any("need the metadata service" not in error for error in errors)  # the report assumes that service
        assert len(report_on(server, commands, DEGRADED if is_rejected else 0)["rejected"]) == is_rejected
    proxy.stop()


# ---- Input


def start_live(server, *options):
    process = harness.spawn([bin_path("keyway-cli"), "assess", server.addr, "--duration", "10m", *options], subprocess.PIPE, subprocess.PIPE)
    assert b"MONITOR can halve" in process.stderr.readline()
    return process


@pytest.mark.core
@pytest.mark.ci
def test_a_live_server_shows_earlier_and_hidden_commands(server):
    with server.client() as c:
        c.pipeline([("SWAPDB", 0, 1), ("DEBUG", "SLEEP", 0), ("CLUSTER", "SLOTS")])
    report = assess(server.addr, "--duration", "100ms", "--json", status=DEGRADED)
    assert [(row["reason"].split()[0], row["sampled"]) for row in report["rejected"]] == [("'debug'", False), ("'swapdb'", False)]


@pytest.mark.core
@pytest.mark.parametrize("boards", [1, 2, 3])
@pytest.mark.ci
def test_shared_boards_are_split_however_many_there_are(server, boards):
    report = report_on(server, repeat(lambda n: multi(("HINCRBY", "player:%d" % n, "score", 1), *(("ZINCRBY", "board:" + "abc"[i], 1, n) for i in range(boards)))))
    (row,) = report["advice"]
    assert "Split the shared key" in row["reason"] and row["fix"] == ""
    assert report["memory"]["verdict"] == "unknown"


@pytest.mark.core
@pytest.mark.ci
def test_a_full_server_gets_a_verdict_on_memory(server):
    server("EVAL", "for i = 1, 5000 do redis.call('SET', 'page:' .. i, string.rep('x', 600)) end", 0)
    assert assess(server.addr, "--duration", "100ms", "--json")["memory"]["verdict"] == "yes"
    server("EVAL", "redis.call('SELECT', 2) for i = 1, 70000 do redis.call('ZADD', 'board', i, i) end", 0)
    server("CONFIG", "SET", "maxmemory", server.info("memory")["used_memory"])
    output = " ".join(assess(server.addr, "--duration", "100ms").split())
    for text in ("short of memory", "Would more shards add memory? Partly.", "completely full", "The key board has about "):
        assert text in output
    with server.client() as c:
        size = c.pipeline([("SELECT", 2), ("MEMORY", "USAGE", "board", "SAMPLES", 0)])[1]
    assert assess(server.addr, "--duration", "100ms", "--json")["memory"]["largest_key_bytes"] == pytest.approx(size, rel=0.2)
    server("ACL", "SETUSER", "default", "-memory")
    assert assess(server.addr, "--duration", "100ms", "--json")["memory"]["verdict"] == "unknown"


@pytest.mark.core
@pytest.mark.ci
def test_ctrl_c_prints_the_report(server):
    process = start_live(server, "--json")
    server("SET", "a", VALUE)
    server("SET", "b", "x" * 2**24)  # Once the server has sent this, the first line has been read.
    wait_until(lambda: b" omem=0 " in next(line for line in server("CLIENT", "LIST").split(b"\n") if b"monitor" in line))
    assert harness.cpu_seconds(process.pid) < harness.TIME_SCALE  # It takes several seconds if each read rescans the line.
    process.send_signal(signal.SIGINT)
    assert json.loads(process.communicate(timeout=30)[0])["hot_keys"][0]["key"] == "a"


@pytest.mark.core
@pytest.mark.long
def test_it_stops_when_it_falls_behind(server):
    process = start_live(server)

    def has_stopped():
        server("BLPOP", "missing", 0.5)  # This line arrives on time, and the next one late.
        process.send_signal(signal.SIGSTOP)
        server("BLPOP", "missing", 3)
        process.send_signal(signal.SIGCONT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(1)
        return process.poll() is not None

    wait_until(has_stopped, 30)
    assert b"Stopped early" in process.communicate()[1]


@pytest.mark.core
@pytest.mark.ci
def test_bad_input(server, tmp_path):
    assert "Pass either" in assess(status=USAGE)
    assert "Cannot open" in assess("--file", tmp_path / "missing", status=FAILED)
    assert "has no commands" in assess("--file", "-", stdin=VALUE.encode(), status=FAILED)
    lines = ['1.000001 [0 lua] "get" "a"', '+1.000002 [0 [::1]:5] "get" "a"\r', '1.000003 [0 x:5] "JSON.SET" "a" "%s"' % VALUE]
    lines += ['1.000004 [0 x:5] "get"', '1.000005 [0 x:5] "set" "a" "' + VALUE]
    output = assess("--file", "-", stdin="\n".join(lines).encode())
    assert all(text in output for text in ("form 1 operation ", "Skipped 1 line ", "unknown commands: JSON.SET, get."))
    server("ACL", "SETUSER", "default", "-monitor")
    assert "--source-username" in assess(server.addr, status=FAILED)
