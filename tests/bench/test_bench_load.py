"""Tests bench_load through the proxy and as a cluster client: the commands that it sends, its reply and error counts,
its schedule, and that a failed run produces no result.
"""

import json
import os
import subprocess
import time

import pytest

import harness

MB = 1024 * 1024
TIMES = ("p50_us", "p90_us", "p99_us", "p999_us", "max_us")

# (workload, requests, extra arguments, expected command counts on the nodes). MGET and MSET counts depend on the slots.
COMMANDS = [
    ("get", 300, "--fill --keys 100", {"get": 300, "set": 100}),
    ("set", 300, "", {"set": 300}),
    ("mixed", 300, "--fill --keys 100", {"get": 150, "set": 250}),
    ("evalsha", 300, "--keys 100", {"evalsha": 300, "hset": 300}),
    ("leaderboard", 300, "--fill --keys 1000 --boards 4",
     {"zadd": 1000, "zincrby": 60, "zrevrank": 60, "zrevrange": 120, "zscore": 60}),
    ("xadd", 300, "--keys 10", {"xadd": 300}),
    ("set", 301, "--pipeline 16", {"set": 301}),
    ("set", 301, "--pipeline 16 --shared", {"set": 301}),
    ("set", 300, "--warmup 50 --pipeline 7", {"set": 350}),
    ("set", 300, "--size 20000 --keys 10", {"set": 300}),
]

# (invalid arguments, part of the error message)
INVALID_OPTIONS = [
    ("", "--targets is missing"),
    ("--targets HERE --requests 1", "--workload is missing"),
    ("--targets HERE --workload get", "--requests or --seconds is missing"),
    ("--targets HERE --workload get --requests 1 --seconds 1", "are mutually exclusive"),
    ("--targets HERE --workload nothing --requests 1", "unknown workload 'nothing'"),
    ("--targets HERE --workload get --requests 1 --speed 9", "unknown option '--speed'"),
    ("--targets HERE --workload get --requests", "--requests requires a value"),
    ("--targets HERE --workload get --requests 1x", "not '1x'"),
    ("--targets HERE --workload get --requests -1", "not '-1'"),
    ("--targets HERE --workload get --requests +1", "not '+1'"),
    ("--targets HERE --workload get --requests 1 --connections 0", "not '0'"),
    ("--targets HERE --workload get --requests 1 --rate 0", "not '0'"),
    ("--targets HERE --workload get --seconds soon", "not 'soon'"),
    ("--targets nowhere --workload get --requests 1", "--targets"),
    ("--targets HERE --workload command --requests 1", "requires --command"),
    ("--targets HERE --workload get --requests 1 --command PING", "workload command only"),
    ("--targets HERE --workload fanout --requests 1", "requires --subscribers"),
    ("--targets HERE --workload fanout --requests 1 --subscribers 1 --size 8", "at least 32 bytes"),
    ("--targets HERE --workload get --requests 1 --subscribers 1", "fanout only"),
    ("--targets HERE --workload ping --requests 1 --fill", "nothing to --fill"),
    ("--targets HERE --workload get --requests 1 --fill --size 1048576", "fewer --keys"),
    ("--targets HERE --workload idle --requests 1", "--requests"),
]


def total(nodes, command):
    return sum(node.calls(command) for node in nodes)


def argv(targets, args):
    return [harness.bin_path("bench_load"), "--targets", targets] + [str(arg) for arg in args]


def run(targets, args, **kw):
    """Runs bench_load to completion. Returns (exit code, standard output, standard error)."""
    done = subprocess.run(argv(targets, args), stdin=subprocess.DEVNULL, capture_output=True, text=True,
                          timeout=60 * harness.TIME_SCALE, **kw)
    return done.returncode, done.stdout, done.stderr


def measure(targets, args):
    """Runs bench_load, checks that it succeeds, and returns its JSON output."""
    code, out, err = run(targets, args)
    if code != 0:
        raise AssertionError("exit code %d: %s" % (code, err))
    assert out.count("\n") == 1, out
    return json.loads(out)


class Generator(harness.ProxyTest):
    NODE_CONFIG = harness.ANONYMOUS_ACCESS  # the generator does not log in

    def setUp(self):
        self.cluster.flush()
        for node in self.cluster.nodes:
            node("CONFIG", "RESETSTAT")
        self.port = "%s:%d" % (harness.HOST, self.proxy.port)
        self.first = self.cluster.nodes[0].addr

    def server(self):
        server = harness.Server().start()
        self.addCleanup(lambda: server.kill() if server.alive() else None)
        return server

    def start(self, targets, args, **kw):
        """Starts bench_load in the background."""
        proc = subprocess.Popen(argv(targets, args), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **kw)
        self.addCleanup(self.stop_process, proc)
        return proc

    def stop_process(self, proc):
        if proc.poll() is None:
            proc.kill()
        proc.communicate()

    def stat(self, name):
        return sum(int(node.info("stats")[name]) for node in self.cluster.nodes)

    def check_result(self, result, requests):
        self.assertEqual((result["requests"], result["errors"], result["first_error"]), (requests, 0, ""))
        self.assertGreater(result["seconds"], 0)
        # rounded to one decimal
        self.assertAlmostEqual(result["per_second"], requests / result["seconds"], delta=result["per_second"] / 100 + 0.05)
        times = [result[name] for name in TIMES]
        self.assertEqual(times, sorted(times))
        self.assertGreater(times[0], 0)
        self.assertLess(times[-1], result["seconds"] * 1e6 + 1)
        self.assertGreater(result["cpu_seconds"], 0)

    def both_modes(self):
        """Yields the arguments for the proxy and for cluster mode. Resets the nodes' data and statistics before each.
        """
        for targets, args in ((self.port, []), (self.first, ["--cluster"])):
            self.setUp()
            yield targets, args + ["--connections", "4"]

    # ---- Requests

    def test_commands(self):
        for workload, requests, more, wanted in COMMANDS:
            for targets, args in self.both_modes():
                result = measure(targets, args + ["--workload", workload, "--requests", requests] + more.split())
                self.check_result(result, requests)
                self.assertEqual(result["nils"], 0)
                self.assertEqual({name: total(self.cluster.nodes, name) for name in wanted}, wanted)

    def test_ping(self):
        for targets, args in self.both_modes():
            self.check_result(measure(targets, args + ["--workload", "ping", "--requests", "300"]), 300)

    def test_values(self):
        """Values have --size bytes, and key numbers are below --keys."""
        for size in (1, 64, 16384, 100000):
            for targets, args in self.both_modes():
                measure(targets, args + ["--workload", "set", "--requests", 50, "--keys", 3, "--size", size])
                keys = [b"key:%012d" % i for i in range(3)]
                self.assertEqual(sorted(k for n in self.cluster.nodes for k in n("KEYS", "*")), keys)
                with self.proxy.client() as c:
                    self.assertEqual([len(c.ok("GET", k)) for k in keys], [size] * 3)

    def test_fill(self):
        """--fill writes every key exactly once."""
        for keys in (1, 999):
            for targets, args in self.both_modes():
                measure(targets, args + ["--workload", "get", "--requests", 1, "--keys", keys, "--fill"])
                stored = {k for n in self.cluster.nodes for k in n("KEYS", "*")}
                self.assertEqual(stored, {b"key:%012d" % i for i in range(keys)})
                self.assertEqual(total(self.cluster.nodes, "set"), keys)

    def test_many_keys(self):
        """MGET reads and MSET writes every key, however the request is split."""
        for workload, requests in (("mget10", 100), ("mget10000", 3)):
            for targets, args in self.both_modes():
                more = ["--workload", workload, "--requests", requests, "--keys", 500, "--fill"]
                self.check_result(measure(targets, args + more), requests)
                self.assertEqual(self.stat("keyspace_misses"), 0)
                self.assertEqual(self.stat("keyspace_hits"), requests * int(workload[4:]))
        for targets, args in self.both_modes():
            more = ["--workload", "mset10", "--requests", 100, "--keys", 50]
            self.check_result(measure(targets, args + more), 100)
            self.assertEqual(sum(node("DBSIZE") for node in self.cluster.nodes), 50)

    def test_split_keys(self):
        """Splitting does not change the keys, so both modes get the same number of hits (about half)."""
        hits = []
        for targets, args in self.both_modes():
            measure(targets, args + ["--workload", "get", "--requests", 1, "--keys", 10000, "--fill"])
            before = self.stat("keyspace_hits")
            measure(targets, args + ["--workload", "mget10000", "--requests", 2, "--keys", 20000])
            hits.append(self.stat("keyspace_hits") - before)
        self.assertEqual(hits[0], hits[1])
        self.assertTrue(9000 < hits[0] < 11000, hits)

    def test_stream(self):
        """Sends eight XADDs per XREADGROUP and XACK, and acknowledges the entries that it reads."""
        for targets, args in self.both_modes():
            for pipeline in (1, 20):
                self.setUp()
                more = ["--workload", "stream", "--requests", 800, "--pipeline", pipeline]
                self.check_result(measure(targets, args + more), 800)
                counts = [total(self.cluster.nodes, name) for name in ("xadd", "xreadgroup", "xack")]
                self.assertEqual(sum(counts), 800)
                self.assertGreater(counts[0], 600)
                self.assertGreater(counts[2], 50)
                read = pending = 0
                with self.proxy.client() as c:
                    for i in range(4):
                        group = c.ok("XINFO", "GROUPS", "stream:%012d" % i)[0]
                        group = dict(zip(group[::2], group[1::2]))
                        read += group[b"entries-read"] or 0  # nil before the first read
                        pending += group[b"pending"]
                self.assertGreater(read, 400)
                self.assertLessEqual(pending, 4 * 10 * pipeline)
                self.assertLess(pending, read / 2)

    def test_seed_determines_keys(self):
        """The seed determines the sequence of keys."""
        args = ["--workload", "set", "--requests", 200, "--keys", 1 << 32, "--seed"]
        for seed, keys in ((7, 200), (7, 200), (8, 400)):
            measure(self.port, args + [seed])
            self.assertEqual(sum(node("DBSIZE") for node in self.cluster.nodes), keys)
        measure(self.first, args + [8, "--cluster"])
        self.assertEqual(sum(node("DBSIZE") for node in self.cluster.nodes), 400)

    def test_zipfian_keys(self):
        """Of 1,000 keys, the first one should get 13% of the requests, and the tenth 1.3%."""
        measure(self.port, ["--workload", "command", "--command", "INCR n:__rand__", "--zipfian", "--keys", 1000, "--requests", 10000])
        first, tenth = map(int, self.client().ok("MGET", "n:%012d" % 0, "n:%012d" % 9))
        self.assertAlmostEqual(first, 1300, delta=200)
        self.assertAlmostEqual(tenth, 130, delta=40)

    def test_uniform_pipelines(self):
        commands = ["--command", "RPUSH log a", "--command", "RPUSH log b"]
        measure(self.port, ["--workload", "command", *commands, "--uniform", "--connections", 1, "--pipeline", 3, "--requests", 9])
        self.assertEqual(b"".join(self.client().ok("LRANGE", "log", 0, -1)), b"bbbaaabbb")

    def test_round_robin_over_targets(self):
        one, two = self.server(), self.server()
        args = ["--workload", "set", "--requests", 200, "--connections", 4, "--rate", 2000]
        self.check_result(measure("%s,%s" % (one.addr, two.addr), args), 200)
        self.assertEqual((one.calls("set"), two.calls("set")), (100, 100))

    def test_prepare(self):
        """With --prepare, the setup goes to the nodes and the load goes through the proxy."""
        args = ["--workload", "get", "--requests", 200, "--keys", 100, "--fill", "--prepare", self.first]
        before = int(self.proxy.info("stats")["total_commands_processed"])
        result = measure(self.port, args)
        after = int(self.proxy.info("stats")["total_commands_processed"])
        self.assertEqual((result["nils"], total(self.cluster.nodes, "set")), (0, 100))
        self.assertLess(after - before, 300)

    def test_watch(self):
        server = self.server()
        args = ["--workload", "set", "--requests", 20000, "--watch", "%d,%d" % (server.proc.pid, os.getpid())]
        result = measure(server.addr, args)
        busy, idle = result["watched_cpu_seconds"]
        self.assertGreater(busy, 0.01)
        self.assertLess(idle, busy)

    # ---- Counters

    def test_errors(self):
        """Counts error replies and reports the first one."""
        for targets, args in self.both_modes():
            with self.proxy.client() as c:
                c.ok("RPUSH", "list", "x")
            args = args + ["--workload", "command", "--requests", 300, "--command", "GET list", "--command", "GET other"]
            result = measure(targets, args)
            self.assertEqual((result["requests"], result["errors"], result["nils"]), (300, 150, 150))
            self.assertTrue(result["first_error"].startswith("WRONGTYPE "), result["first_error"])

    def test_replies(self):
        """Finds the exact boundaries of every kind of reply."""
        server = self.server()
        commands = [
            "EVAL return{1,{2,{3,'x'},{}},false,{err='MINE'},'a\\r\\nb'} 0", "GET nothing", "LRANGE nothing 0 9",
            "BLPOP nothing 0.001", "COMMAND DOCS get set mget", "EVAL return{err='MY'} 0", "PING", "EXISTS a", "ECHO +OK",
            "GETRANGE nothing 0 1", "COMMAND INFO get nothing", "CONFIG GET maxmemory",
        ]
        expected = 0
        with server.client() as c:
            for args in commands:
                c(*args.split())
                expected += len(c.raw)
        args = ["--workload", "command", "--requests", 10 * len(commands), "--connections", 1]
        for command in commands:
            args += ["--command", command]
        for pipeline in (1, 5, 1000):
            result = measure(server.addr, args + ["--pipeline", pipeline])
            self.assertEqual((result["requests"], result["bytes_in"]), (10 * len(commands), 10 * expected))
            self.assertEqual((result["errors"], result["first_error"], result["nils"]), (10, "MY", 20))

    def test_large_values(self):
        """CPU time is proportional to the number of bytes, regardless of the value size."""
        server = self.server()
        spent = []
        for size, requests in ((MB, 128), (16 * MB, 8)):
            args = ["--size", size, "--keys", 2, "--requests", requests, "--connections", 2]
            result = measure(server.addr, ["--workload", "get", "--fill"] + args)
            self.check_result(result, requests)
            self.assertEqual(result["bytes_in"], requests * (size + len("$%d\r\n\r\n" % size)))
            spent.append(result["cpu_seconds"] + measure(server.addr, ["--workload", "set"] + args)["cpu_seconds"])
        self.assertLess(spent[1], 5 * spent[0])

    # ---- Timing

    def test_seconds(self):
        for targets, args in self.both_modes():
            began = time.monotonic()
            result = measure(targets, args + ["--workload", "set", "--seconds", "0.3"])
            self.check_result(result, total(self.cluster.nodes, "set"))
            self.assertGreaterEqual(result["seconds"], 0.29)
            self.assertLess(result["seconds"], time.monotonic() - began)

    def check_rate(self, result, rate):
        """Checks that a one-second run kept its rate.

        The run may end late by at most its maximum latency, because the host can stall near the end. A generator that
        steadily falls behind shows in the median.
        """
        self.assertLess(result["per_second"], rate * 1.1)
        self.assertLess(result["seconds"], 1.01 + result["max_us"] / 1e6)
        self.assertLess(result["p50_us"], 0.05 * harness.TIME_SCALE * 1e6)

    @pytest.mark.timing
    def test_rate(self):
        for targets, args in self.both_modes():
            args = args + ["--workload", "set", "--rate"]
            for rate, length in ((400, ["--seconds", 1]), (2000, ["--seconds", 1]), (1000, ["--requests", 1000])):
                result = measure(targets, args + [rate] + length)
                self.check_result(result, rate)
                self.check_rate(result, rate)
            self.assertEqual(total(self.cluster.nodes, "set"), 400 + 2000 + 1000)

    @pytest.mark.timing
    def test_no_coordinated_omission(self):
        """Requests remain due while the server is frozen, so about a fifth of them take over 100 ms.

        The run is long enough to cover a one-second freeze that starts late, and to keep a longer freeze under half of
        it.
        """
        server = self.server()
        args = ["--workload", "set", "--rate", 400, "--seconds", 4, "--connections", 1]
        proc = self.start(server.addr, args, stdin=subprocess.DEVNULL)
        harness.wait_until(lambda: server.calls("set") > 100)
        server.freeze()
        frozen = time.monotonic()
        harness.wait_until(lambda: time.monotonic() > frozen + 1, what="a second")
        server.thaw()
        result = json.loads(proc.communicate(timeout=60)[0])
        self.check_result(result, 1600)
        self.assertGreater(result["max_us"], 950000)
        self.assertGreater(result["p90_us"], 100000)
        self.assertLess(result["p50_us"], 100000)

    # ---- Subscribers and idle connections

    def test_fanout(self):
        for targets, args in self.both_modes():
            for more in ("", "--pipeline 8 --warmup 40", "--size 32", "--size 100000", "--rate 1000"):
                self.setUp()
                load = ["--workload", "fanout", "--requests", 200, "--subscribers", 20] + more.split()
                result = measure(targets, args + load)
                self.check_result(result, 200)
                self.assertGreater(result["each_p50_us"], 0)
                self.assertLessEqual(result["each_p50_us"], result["p50_us"])
                self.assertLessEqual(result["each_max_us"], result["max_us"])
                self.assertGreater(result["bytes_in"], 200 * 20 * 32)
                self.assertEqual(total(self.cluster.nodes, "publish"), 240 if "--warmup" in load else 200)

    def test_idle(self):
        c = self.client()
        self.wait_only_client(c)
        args = ["--workload", "idle", "--connections", 300]
        proc = self.start(self.port, args, stdin=subprocess.PIPE)
        self.assertEqual(proc.stdout.readline(), "ready\n")
        self.assertEqual(total(self.cluster.nodes, "get"), 300)
        self.assertEqual(int(harness.parse_info(c.ok("INFO", "clients"))["connected_clients"]), 301)
        self.assertIsNone(proc.poll())
        out, err = proc.communicate(timeout=30)
        self.assertEqual((proc.returncode, err), (0, ""))
        self.check_result(json.loads(out), 300)

    # ---- Failed runs

    def check_failed(self, code, out, err, message):
        self.assertEqual((code, out), (1, ""), err)
        self.assertEqual(err.count("\n"), 1, err)
        self.assertIn(message, err)

    def test_lost_connection(self):
        server = self.server()
        proc = self.start(server.addr, ["--workload", "set", "--seconds", 60], stdin=subprocess.DEVNULL)
        harness.wait_until(lambda: server.calls("set") > 100)
        server.kill()
        out, err = proc.communicate(timeout=30)
        self.check_failed(proc.returncode, out, err, server.addr)

    def test_lost_idle_connection(self):
        server = self.server()
        proc = self.start(server.addr, ["--workload", "idle", "--connections", 3], stdin=subprocess.PIPE)
        self.assertEqual(proc.stdout.readline(), "ready\n")
        server("CLIENT", "KILL", "SKIPME", "yes")
        self.assertEqual(proc.wait(timeout=30), 1)
        out, err = proc.communicate()
        self.check_failed(proc.returncode, out, err, "closed a connection")

    def test_lost_message(self):
        """A disconnected subscriber is a failure, not a slow delivery."""
        server = self.server()
        args = ["--workload", "fanout", "--seconds", 60, "--subscribers", 3, "--connections", 1]
        proc = self.start(server.addr, args, stdin=subprocess.DEVNULL)
        harness.wait_until(lambda: server.calls("publish") > 100)
        server("CLIENT", "KILL", "TYPE", "pubsub")
        out, err = proc.communicate(timeout=30)
        self.check_failed(proc.returncode, out, err, "closed a connection")

    def test_foreign_message(self):
        """A message from another publisher fails the run."""
        server = self.server()
        args = ["--workload", "fanout", "--seconds", 60, "--subscribers", 1, "--connections", 1]
        proc = self.start(server.addr, args, stdin=subprocess.DEVNULL)
        channel = harness.wait_until(lambda: server("PUBSUB", "CHANNELS"))[0]
        server("PUBLISH", channel, b"%08d:%013d:%08d:" % (0, 1 << 40, 0) + b"x" * 32)
        out, err = proc.communicate(timeout=30)
        self.check_failed(proc.returncode, out, err, "instead of")

    def test_connection_refused(self):
        code, out, err = run("%s:%d" % (harness.HOST, harness.free_port()), ["--workload", "get", "--requests", 1])
        self.check_failed(code, out, err, "cannot connect")

    def test_no_cluster(self):
        code, out, err = run(self.server().addr, ["--cluster", "--workload", "get", "--requests", 1])
        self.check_failed(code, out, err, "cluster support disabled")

    def test_bad_options(self):
        for args, message in INVALID_OPTIONS:
            with self.subTest(args):
                line = args.replace("HERE", self.port).split()
                done = subprocess.run([harness.bin_path("bench_load")] + line, stdin=subprocess.DEVNULL,
                                      capture_output=True, text=True, timeout=30)
                self.assertEqual((done.returncode, done.stdout), (2, ""), done.stderr)
                self.assertEqual(done.stderr.count("\n"), 1, done.stderr)
                self.assertIn(message, done.stderr)
