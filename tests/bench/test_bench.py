"""Tests `./dev bench`: samples and tables, --peer targets, failure reporting and cleanup. Performance is not checked.
"""

import contextlib
import json
import os
import signal
import socket
import subprocess
import time
import unittest

import pytest

import harness
from delay_relay import DelayRelay

pytestmark = pytest.mark.release_only

RUN = os.path.join(harness.REPO, "bench", "run")

# A peer that needs no extra package: a standalone Redis that rejects two of the workloads.
PEER_CONFIG = """\
port {port}
bind 127.0.0.1
save ""
dir {dir}
rename-command PUBLISH ""
rename-command XADD ""
"""


def table_rows(text, title):
    """Parses the table under a heading. Returns {workload name: {column: cell}}."""
    part = text.split("### " + title, 1)[1].split("###", 1)[0]
    lines = [[cell.strip() for cell in line.strip("|").split(" | ")] for line in part.splitlines() if line.startswith("|")]
    return {line[1].strip("`"): dict(zip(lines[0], line)) for line in lines[2:]}


class Bench(unittest.TestCase):
    def setUp(self):
        self.dir = harness.temp_dir("test-bench")
        self.json = os.path.join(self.dir, "out.json")
        self.scratch = os.path.join(self.dir, "scratch")
        os.mkdir(self.scratch)
        self.env = {**os.environ, "TMPDIR": self.scratch}

    def argv(self, *args):
        """Returns the command line for a run with Keyway and the peer."""
        config = os.path.join(self.dir, "peer.conf.in")
        with open(config, "w") as f:
            f.write(PEER_CONFIG)
        peer = ["--peer", "plain=%s {config}" % harness.redis_server(), "--peer-config", "plain=" + config]
        return [RUN, "proxies", "--quick", "--seconds", "0.1", "--json", self.json] + peer + list(args)

    def bench(self, *argv, code=0):
        done = subprocess.run(argv, env=self.env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=280)
        self.assertEqual(done.returncode, code, done.stderr[-2000:])
        return done

    def assertNothingLeft(self):
        self.assertEqual(os.listdir(self.scratch), [])
        for pid in filter(str.isdigit, os.listdir("/proc")):
            try:
                with open("/proc/%s/cmdline" % pid, errors="replace") as f:
                    self.assertNotIn(self.scratch, f.read(), "process %s" % pid)
            except (FileNotFoundError, ProcessLookupError):
                pass

    def test_run_produces_samples_and_tables(self):
        done = self.bench(*self.argv("--rounds", "2", "--only", "set,fanout,stream,idle", "--targets", "direct,floor,keyway,plain", "--connections", "100"))
        self.assertNothingLeft()
        with open(self.json) as f:
            run = json.load(f)
        self.assertEqual(run["rounds"], 2)
        for field in ("date", "commit", "kernel", "processors", "redis"):
            self.assertTrue(run["facts"][field], field)
        self.assertRegex(run["targets"]["plain"]["version"], r"^\d+\.\d+")
        for target in ("direct", "keyway", "plain"):
            samples = run["samples"]["set"][target]
            self.assertEqual(len(samples), 2)
            # A host stall can cover an entire sample, so check the totals.
            self.assertGreater(sum(sample["requests"] for sample in samples), 0)
            self.assertGreater(sum(sample["redis_cpu"] for sample in samples), 0)
            self.assertEqual(sum(sample.get("proxy_cpu", 0) for sample in samples) > 0, target != "direct")
        self.assertEqual(run["samples"]["idle"]["keyway"][0]["connections"], 100)

        # The floor has no backend, and runs only the workloads that accept a fixed reply.
        self.assertEqual([name for name, targets in run["samples"].items() if "floor" in targets], ["set"])
        self.assertGreater(sum(sample["proxy_cpu"] for sample in run["samples"]["set"]["floor"]), 0)
        self.assertNotIn("redis_cpu", run["samples"]["set"]["floor"][0])
        self.assertEqual(done.stdout.split("###")[0].count("- **floor**: forwards nothing"), 1)

        speed = table_rows(done.stdout, "Requests per second")
        for target in ("direct", "floor", "keyway", "plain"):
            self.assertRegex(speed["set"][target], r"^[\d,]+ \([\d,]+-[\d,]+\)$")
        # The first workload fails in the generator, and the second through error replies.
        for workload, command in (("fanout", "publish"), ("stream", "xadd|xreadgroup")):
            self.assertRegex(speed[workload]["keyway"], r"^[\d,]+ \(")
            self.assertEqual(speed[workload]["plain"], "-")
            self.assertRegex(run["samples"][workload]["plain"][0]["refused"], "(?i)" + command)
            self.assertRegex(done.stdout, r"(?i)- `%s` has no results for plain: .*(%s)" % (workload, command))
        self.assertIn("idle", table_rows(done.stdout, "Memory per idle connection, bytes"))

        again = self.bench(RUN, "table", self.json)
        self.assertEqual(again.stdout, done.stdout)

    def test_transactions(self):
        rows = "shard-alias,transfer-tag,transfer-shards,long-move,laravel-empty"
        done = self.bench(RUN, "transactions", "--quick", "--seconds", "0.05", "--timeout", "60", "--only", rows)
        self.assertNothingLeft()
        self.assertEqual(done.stderr, "")
        self.assertRegex(done.stdout, r"\| Transfer, two shards: Redis CPU time relative to a hash tag \| ≤ 7 \| \d")
        self.assertRegex(done.stdout, r"600 steps: node commands per step \| ≤ 50 \| \d+ \| met")
        self.assertRegex(done.stdout, r"\| Laravel, no backlog \| jobs/s \| \d")

    def test_contention(self):
        done = self.bench(RUN, "contention", "--quick", "--no-baseline", "--seconds", "0.5", "--only", "board-rate,board-read,several,limiter,multi,loop,throughput")
        self.assertNothingLeft()
        self.assertEqual(done.stderr, "")
        rows = table_rows(done.stdout, "Shared keys")
        self.assertEqual(len(rows), 12)
        for row in rows.values():
            self.assertRegex(row["Keyway"] + " " + row["Plain server"], r"^[\d.,]+ [\d.,]+$")
        self.assertEqual((rows["limiter"]["Target"], rows["limiter"]["Verdict"]), ("≥ 0.9 ×", "unknown"))
        self.assertIn(rows["loop"]["Verdict"], ("met", "**missed**"))

    def test_consistency(self):
        names = ["set-pipeline", "zipfian", "shared", "ioredis", "del-large", "streams", "memory-mget"]
        done = self.bench(RUN, "consistency", *names, "races", "--rounds", "1", "--seconds", "0.2", "--trials", "8")
        self.assertNothingLeft()
        self.assertEqual(done.stderr, "")
        rows = table_rows(done.stdout, "Strict order on 3 shards")
        self.assertEqual(set(rows), set(names))
        for row in rows.values():
            self.assertGreater(min(float(row[column].replace(",", "")) for column in ("Per-slot", "Strict")), 0)
        races = table_rows(done.stdout, "Wrong outcomes")
        self.assertEqual([(row["Strict"], row["Verdict"]) for row in races.values()], [("0", "met")] * 6)

    def test_durability(self):
        done = self.bench(RUN, "durability", "--no-baseline", "--rounds", "1", "--seconds", "0.2", "--only", "set", "get", "round-trips")
        self.assertNothingLeft()
        self.assertEqual(done.stderr, "")
        rows = table_rows(done.stdout, "Throughput per CPU second")
        self.assertEqual(list(rows), ["set", "get"])
        for row in rows.values():
            self.assertGreater(min(float(row[column]) for column in ("Default", "Plain server")), 0)
        (row,) = table_rows(done.stdout, "Round trips").values()
        self.assertGreater(float(row["Default"]), 1.4)  # to the primary, on to its replica, and from there to the proxy

    def test_interrupt_keeps_completed_rounds(self):
        """Ctrl-C stops every process and keeps the completed rounds."""
        argv = self.argv("--rounds", "1000", "--only", "get", "--targets", "keyway,plain")
        with subprocess.Popen(argv, env=self.env, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as proc:
            try:
                while "round 2" not in proc.stderr.readline():
                    self.assertIsNone(proc.poll())
                proc.send_signal(signal.SIGINT)
                self.assertEqual(proc.wait(60), 130)
            finally:
                proc.kill()
        self.assertNothingLeft()
        with open(self.json) as f:
            run = json.load(f)
        self.assertEqual(len(run["samples"]["get"]["keyway"]), run["rounds"])

    def test_rejects_invalid_options(self):
        for args, message in (
            (["--only", "nonesuch"], "Unknown workload 'nonesuch'"),
            (["--targets", "nonesuch"], "Unknown target 'nonesuch'"),
            (["--peer", "nonesuch"], "Expected NAME=VALUE"),
            (["--peer-config", "nonesuch=/dev/null"], "requires a matching --peer for 'nonesuch'"),
        ):
            done = self.bench(*self.argv(*args), code=1)
            self.assertIn(message, done.stderr)
        self.assertIn("Unknown command 'nonesuch'", self.bench(RUN, "nonesuch", code=1).stderr)
        for args in (["--help"], ["proxies", "--help"], ["large", "--help"], ["scale", "--help"], ["contention", "--help"]):
            self.assertIn("usage", self.bench(RUN, *args).stdout)


class Relay(unittest.TestCase):
    def test_delays_do_not_add_up(self):
        """The data takes at least 64 reads, so a relay that sleeps after each one needs 32 seconds."""
        size = 64 * 65536
        with socket.create_server((harness.HOST, 0)) as listener:
            relay = DelayRelay(listener.getsockname()[1], 0.5)
            with relay.listener, socket.create_connection(relay.listener.getsockname()) as near, listener.accept()[0] as far:
                began = time.monotonic()
                harness.Worker(near.sendall, bytes(size))
                self.assertEqual(len(far.recv(size, socket.MSG_WAITALL)), size)
                self.assertTrue(0.5 <= time.monotonic() - began < 16)


class Floor(unittest.TestCase):
    """bench_floor sends one fixed reply per request, however the requests are fragmented."""

    REQUESTS = (("GET", "a"), ("SET", "a", b"*1\r\n$4\r\nPING\r\n$"), ("SET", "b", ""), ("SET", "c", "9" * 300), ("PING",))

    @staticmethod
    def start_floor(size):
        """Starts bench_floor and returns its port and process. Retries if an unrelated process takes the port first.
        """
        for _ in range(5):
            port = harness.free_port()
            argv = [harness.bin_path("bench_floor"), "--port", str(port), "--reply-bytes", str(size)]
            proc = harness.spawn(argv, subprocess.DEVNULL, None)

            def settled():
                if proc.poll() is None:
                    harness.Client(port).close()
                return True

            harness.wait_until(settled, 20, "the floor listens")
            if proc.poll() is None:
                return port, proc
        raise AssertionError("the floor finds no port")

    @contextlib.contextmanager
    def floor(self, size):
        """Yields a function that sends (data, reply count) pieces, half-closes, and returns all received bytes."""
        port, proc = self.start_floor(size)

        def exchange(pieces):
            got = b""
            with harness.Client(port) as client:
                for data, replies in pieces:
                    client.send(data)
                    while len(got) < replies * len(self.reply(size)):
                        got += client.sock.recv(1 << 20)
                client.sock.shutdown(socket.SHUT_WR)
                return got + b"".join(iter(lambda: client.sock.recv(1 << 20), b""))

        try:
            yield exchange
        finally:
            harness.stop_process(proc)

    @staticmethod
    def reply(size):
        return b"$%d\r\n%s\r\n" % (size, b"x" * size)

    def test_pipelines(self):
        """Includes replies that need several writes, and requests that need several reads."""
        batch = b"".join(harness.encode(*args) for args in self.REQUESTS)
        for size, times in ((64, 1), (64, 2000), (16384, 400), (200000, 3)):
            count = times * len(self.REQUESTS)
            with self.floor(size) as exchange:
                self.assertTrue(exchange([(batch * times, count)]) == self.reply(size) * count, (size, times))

    def test_requests_sent_byte_by_byte(self):
        pieces = []
        for completed, args in enumerate(self.REQUESTS):
            frame = harness.encode(*args)
            pieces += [(frame[i : i + 1], completed) for i in range(len(frame) - 1)] + [(frame[-1:], completed + 1)]
        with self.floor(3) as exchange:
            self.assertEqual(exchange(pieces), self.reply(3) * len(self.REQUESTS))

    def test_truncated_request_gets_no_reply(self):
        """An incomplete request gets no reply, and the connection is closed."""
        prefix = b""
        with self.floor(3) as exchange:
            for completed, args in enumerate(self.REQUESTS):
                frame = harness.encode(*args)
                for i in range(len(frame)):
                    self.assertEqual(exchange([(prefix + frame[:i], 0)]), self.reply(3) * completed, prefix + frame[:i])
                prefix += frame


class Goals(unittest.TestCase):
    """Tests the goal column with handwritten records."""

    def table(self, samples, rounds=1):
        names = {target for by_target in samples.values() for target in by_target}
        run = {
            "kind": "proxies",
            "rounds": rounds,
            "facts": dict.fromkeys(("date", "commit", "kernel", "processors", "processor", "redis"), "x"),
            "targets": {name: {"note": "", "version": ""} for name in sorted(names)},
            "workloads": [{"name": name, "title": name.upper()} for name in samples],
            "samples": samples,
        }
        path = os.path.join(harness.temp_dir("test-bench"), "made.json")
        with open(path, "w") as f:
            json.dump(run, f)
        return subprocess.run([RUN, "table", path], capture_output=True, text=True, check=True, timeout=20).stdout

    def cpu_rows(self, samples):
        return table_rows(self.table(samples, len(next(iter(samples["get"].values())))), "Proxy CPU time")

    @staticmethod
    def sample(seconds, requests=1000000):
        return {"requests": requests, "errors": 0, "proxy_cpu": seconds}

    def test_goal_relative_to_peer(self):
        for seconds, goal in ((8.0, "met"), (8.1, "not met")):
            row = self.cpu_rows({"get": {"keyway": [self.sample(seconds)], "predixy": [self.sample(10.0)]}})["get"]
            self.assertEqual(row["keyway / predixy"], "%.2f" % (seconds / 10))
            self.assertEqual(row["Goal"], "&le; 0.80: " + goal)

    def test_ratio_is_computed_per_round(self):
        """The result is the median of the ratios, not the ratio of the medians."""
        ours = [self.sample(s) for s in (7.0, 70.0, 35.0)]
        theirs = [self.sample(s) for s in (10.0, 100.0, 70.0)]
        row = self.cpu_rows({"get": {"keyway": ours, "predixy": theirs}})["get"]
        self.assertEqual((row["keyway"], row["keyway / predixy"]), ("35.00 (7.00-70.00)", "0.70"))

    def test_goal_relative_to_one_worker(self):
        rows = self.cpu_rows({"get": {"keyway": [self.sample(10.0)]}, "get-2w": {"keyway": [self.sample(11.5)]}})
        self.assertEqual(rows["get-2w"]["Goal"], "1.15 x, &le; 1.10 x `get`: not met")
        self.assertEqual(rows["get"]["Goal"], "&le; 0.80: ?")

    def test_failed_round_has_no_result(self):
        samples = {"get": {"keyway": [self.sample(1.0), {"refused": "ERR no"}], "predixy": [self.sample(9.0)] * 2}}
        row = self.cpu_rows(samples)["get"]
        self.assertEqual((row["keyway"], row["keyway / predixy"], row["Goal"]), ("-", "-", "&le; 0.80: ?"))
        self.assertIn("- `get` has no results for keyway: ERR no", self.table(samples, 2))
