"""The loads of `./dev bench consistency`. Each runs once on one side, and returns its figures by their unit."""

import contextlib
import dataclasses
import functools
import os
import resource
import subprocess
import time
from collections.abc import Callable, Iterator

import generator
import harness
import measure

PER_CPU, RATE, MS, TRIPS = "per CPU second", "per second", "ms", "round trips"
NODE_COMMANDS, NODE_MB, TOTAL_MB = "node commands", "MB on one node", "MB in all"
KEYS = 100000
IOREDIS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "consistency_ioredis.js")
BULLMQ = os.path.join(os.path.dirname(IOREDIS), "bullmq.js")


@dataclasses.dataclass
class Side:
    """One cluster, whose proxies all have the same contract."""

    endpoints: list[harness.Proxy]
    primaries: list[harness.Server]
    pids: list[int]  # of the proxies and all nodes
    round_trip_s: float
    seconds: float  # of a load that runs for a time
    stack: contextlib.ExitStack

    def connect(self, number: int = 0) -> harness.Client:
        return self.endpoints[number % len(self.endpoints)].client(timeout=300)

    @functools.cached_property
    def ioredis(self) -> subprocess.Popen[str]:
        """The process lasts for all rounds, so that Node.js has compiled its code after the first."""
        harness.ensure_node_packages()
        argv = ["node", IOREDIS, str(self.endpoints[0].port)]
        return self.stack.enter_context(subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))


Figures = dict[str, float]
Load = Callable[[Side], Figures]


def figures_of(requests: float, seconds: float, cpu_seconds: float) -> Figures:
    return {PER_CPU: requests / cpu_seconds, RATE: requests / seconds, MS: 1000 * seconds}


@contextlib.contextmanager
def timed(side: Side) -> Iterator[Figures]:
    """Measures a with block as one request. The figures are filled in when it ends."""
    figures: Figures = {}
    began, cpu_before = time.perf_counter(), measure.cpu_seconds(side.pids)
    yield figures
    figures.update(figures_of(1, time.perf_counter() - began, measure.cpu_seconds(side.pids) - cpu_before))


# ---- Loads of the C generator


def generated(workload: str, *options: object, clients: int = 50, pipeline: int = 1, keys: int = KEYS) -> Load:
    """Each client always has a full pipeline in flight, so the rate also gives the mean time of a pipeline."""

    def load(side: Side) -> Figures:
        targets = ",".join(f"{harness.HOST}:{proxy.port}" for proxy in side.endpoints)
        args = ["--workload", workload, *options, "--connections", clients, "--pipeline", pipeline, "--keys", keys, "--size", 16]
        # The proxy limits a new connection's pipeline until it knows the size of the replies.
        args += ["--warmup", 2 * clients * pipeline, "--seconds", side.seconds, "--seed", time.monotonic_ns()]
        result = generator.run(["--targets", targets], [*args, "--watch", ",".join(map(str, side.pids))], side.seconds)
        assert not result["errors"], result["first_error"]
        figures = figures_of(result["requests"], result["seconds"], sum(result["watched_cpu_seconds"]))
        figures[MS] = 1000 * clients * pipeline / figures[RATE]
        if side.round_trip_s:
            figures[TRIPS] = figures[MS] / 1000 / side.round_trip_s
        return figures

    return load


def fill(side: Side) -> None:
    """Writes the keys that the generator reads, directly to the primaries."""
    targets = ["--targets", f"{harness.HOST}:{side.primaries[0].port}", "--cluster"]
    generator.run(targets, ["--workload", "get", "--fill", "--keys", KEYS, "--size", 16, "--requests", 1])


def commands(*texts: str) -> list[str]:
    return [word for text in texts for word in ("--command", text)]


hot_counters = generated("command", *commands("INCR counter:__rand__"), pipeline=16, keys=16)
zipfian = generated("command", *commands(*["GET key:__rand__"] * 9, "SET key:__rand__ __value__"), "--uniform", "--zipfian", pipeline=16)
shared_connection = generated("evalsha", "--shared", clients=1, pipeline=100)


def ioredis(side: Side) -> Figures:
    process = side.ioredis
    assert process.stdin and process.stdout
    with timed(side) as figures:
        print(side.seconds, file=process.stdin, flush=True)
        calls = process.stdout.readline()
    assert calls, "the ioredis client has failed"
    return {PER_CPU: int(calls) * figures[PER_CPU], RATE: int(calls) * figures[RATE]}


# ---- Scripts next to other clients' batches


def bullmq(side: Side) -> Figures:
    jobs = 3000
    harness.ensure_node_packages()
    with timed(side) as figures:
        subprocess.run(["node", BULLMQ, str(side.endpoints[0].port), str(jobs), "0", "{bull}"], check=True, capture_output=True)
    return {PER_CPU: jobs * figures[PER_CPU], RATE: jobs * figures[RATE]}


TRANSFER = "redis.call('DECR',KEYS[1])return(redis.call('INCR',KEYS[2]))"  # the generator splits a command at its spaces
transfers = generated("command", *commands(f"EVAL {TRANSFER} 2 from:__rand__ to:__rand__"))


def beside_batches(load: Load) -> Load:
    """Other clients send 300 MSETs of 10 keys per second. The scripts share slots with those keys, but no key."""

    def run(side: Side) -> Figures:
        targets = ["--targets", f"{harness.HOST}:{side.endpoints[-1].port}"]
        argv = generator.command(targets, ["--workload", "mset10", "--connections", 10, "--rate", 300, "--seconds", 600, "--size", 16])
        with subprocess.Popen(argv, stdout=subprocess.DEVNULL) as writers:
            try:
                figures = load(side)
                assert writers.poll() is None, "the writers have failed"
                return figures
            finally:
                writers.kill()

    return run


# ---- Large requests


def exchange(client: harness.Client, request: bytes, expected: bytes) -> None:
    """Compares bytes, because parsing the replies would take longer than the proxy needs for them."""
    sender = harness.Worker(client.send, request)
    received = bytearray()
    while len(received) < len(expected):
        chunk = client.sock.recv(1 << 20)
        assert chunk and chunk == expected[len(received) : len(received) + len(chunk)], f"unexpected reply: {chunk[:200]!r}"
        received += chunk
    sender.finish()


@functools.cache
def large_requests() -> dict[str, tuple[bytes, bytes]]:
    """Returns each request with its reply."""
    keys, value = [f"large:{number}" for number in range(KEYS)], b"v" * 16
    bulk = b"$16\r\n" + value + b"\r\n"
    return {
        "set": (b"".join(harness.encode("SET", key, value) for key in keys[:30000]), b"+OK\r\n" * 30000),
        "get": (b"".join(harness.encode("GET", key) for key in keys[:30000]), bulk * 30000),
        "mset": (harness.encode("MSET", *(word for key in keys for word in (key, value))), b"+OK\r\n"),
        "mget": (harness.encode("MGET", *keys), b"*%d\r\n" % KEYS + bulk * KEYS),
        "del": (harness.encode("DEL", *keys), b":%d\r\n" % KEYS),
    }


def large(name: str) -> Load:
    def load(side: Side) -> Figures:
        with side.connect() as client:
            exchange(client, *large_requests()["mset"])
            with timed(side) as figures:
                exchange(client, *large_requests()[name])
        return figures

    return load


def peak_memory(name: str) -> Load:
    """500 values of 100 KB. Only the first run counts, because the allocators keep what a process has once needed."""

    def load(side: Side) -> Figures:
        keys, value = [f"page:{number}" for number in range(500)], b"v" * 100000
        pids = [side.endpoints[0].pid, *(node.proc.pid for node in side.primaries if node.proc)]
        with side.connect() as client:
            for key in keys:
                client.ok("SET", key, value)
            for pid in pids:
                measure.reset_peak(pid)
            before = [measure.peak_bytes(pid) for pid in pids]
            client.ok(name, *(keys if name == "MGET" else (word for key in keys for word in (key, value))))
        # The kernel's count is not exact below a megabyte.
        growth = [max(1.0, (measure.peak_bytes(pid) - start) / 1e6) for pid, start in zip(pids, before, strict=True)]
        return {NODE_MB: max(growth[1:]), TOTAL_MB: sum(growth)}

    return load


# ---- Blocking commands


def count_blocked(side: Side) -> int:
    return sum(int(proxy.info("clients")["blocked_clients"]) for proxy in side.endpoints)


def blocked_crowd(side: Side) -> Figures:
    """3,000 clients block on three queues, and each gets one job."""
    queues, count = ["a", "b", "c"], 3000
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    with contextlib.ExitStack() as stack:
        producer, *workers = (stack.enter_context(side.connect(number)) for number in range(1 + count))
        for worker in workers:
            worker.ok("PING")
        with timed(side) as figures:
            for worker in workers:
                worker.cmd("BLPOP", *queues, 0)
            deadline = time.monotonic() + 300
            while count_blocked(side) < count:  # wait_until() would add its pauses to the time
                assert time.monotonic() < deadline, "the clients have not blocked"
            for number in range(count):
                producer.ok("RPUSH", queues[number % len(queues)], "job")
            for worker in workers:
                reply = worker.read()
                assert not isinstance(reply, harness.ReplyError), reply
    return figures


def count_node_commands(side: Side) -> int:
    return sum(int(node.info("stats")["total_commands_processed"]) for node in side.primaries)


def blocked_stream_reader(side: Side) -> Figures:
    """One client follows 100 streams. The commands are per entry, without those that the nodes get while idle."""
    entries = 100
    with side.connect() as producer, side.connect() as reader:
        last_ids = {b"stream:%d" % number: producer.ok("XADD", f"stream:{number}", "*", "f", "v") for number in range(100)}
        streams = list(last_ids)
        before = count_node_commands(side)
        with timed(side) as figures:
            for number in range(entries):
                reader.cmd("XREAD", "BLOCK", 0, "STREAMS", *last_ids, *last_ids.values())
                time.sleep(0.005)  # lets the read block
                stream = streams[number % len(streams)]
                last_ids[stream] = producer.ok("XADD", stream, "*", "f", "v")
                assert reader.read() == [[stream, [[last_ids[stream], [b"f", b"v"]]]]]
        after = count_node_commands(side)
    time.sleep(figures[MS] / 1000)
    idle = count_node_commands(side) - after
    return figures | {NODE_COMMANDS: (after - before - idle) / entries}
