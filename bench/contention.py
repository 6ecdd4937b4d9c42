"""
Measure cross-slot writes on a shared key, next to an earlier commit and a plain server.

Keyway gets three shards, a metadata node, and two proxies with two workers each. Every primary has a replica and an
append-only file. Times are in round trips (RT) of a relay that adds 10 ms in front of each
primary, and costs are in instructions, so the host's speed matters little. The timed systems take turns in every round, and
results are medians. Counting instructions requires an idle host, or the nodes time out under callgrind. The exit status is 1
if a row fails on Keyway.

The `throughput` rows are the exception. They count writes per second without the relay, so they need an idle host.

  ./dev bench contention
  ./dev bench contention --quick --no-baseline --only board-rate,limiter
  ./dev bench contention --no-baseline --only throughput --rounds 7
"""

import argparse
import collections
import contextlib
import itertools
import os
import statistics
import subprocess
import sys
import time
from typing import Callable, NamedTuple

import baseline
import contention_crowd
import contention_loops
import generator
import harness
import lease
import loop_scripts
import measure
import preflight
import transaction_costs
from delay_relay import DelayRelay
from transactions import print_table, ratio

KEYWAY, BASELINE, PLAIN = "Keyway", "Baseline", "Plain server"
CLIENTS = 50
IOREDIS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "contention_ioredis.js")
LIMITER = """
local counts = {}
for i, key in ipairs(KEYS) do
    counts[i] = redis.call('INCR', key)
    redis.call('EXPIRE', key, 600)
    if counts[i] > tonumber(ARGV[i]) then return 0 end
end
return counts[2]
"""
BOARD_SCRIPT = """
redis.call('HINCRBY', KEYS[1], 'games', 1)
redis.call('XADD', KEYS[2], 'MAXLEN', '~', 1000, '*', 'points', 1)
return redis.call('ZINCRBY', KEYS[3], 1, ARGV[1])
"""
SWAP = """
local first = redis.call('GET', KEYS[1])
local second = redis.call('GET', KEYS[2])
redis.call('SET', KEYS[1], second)
redis.call('SET', KEYS[2], first)
return second
"""
ADD_NOTHING = "for _, key in ipairs(KEYS) do redis.call('ZINCRBY', key, 0, 'team') end"
DISTURBANCE_S = 0.4
BOARD_ZADD = "ZADD BOARD __points__ __serial__"
BOARD_MULTI = ("MULTI", "HSET user:__rand__ score __points__", "XADD history:__rand__ * score __points__", BOARD_ZADD, "EXEC")
EVENT_MULTI = ("MULTI", "HSET user:__rand__ score __points__", "XADD events MAXLEN ~ 10000 * score __points__", BOARD_ZADD, "EXEC")
SERIAL = itertools.count(1)  # Every operation has its own user, and every sample has its own shared keys.

# The options of System. The fourth counted node is the replica of the first shard.
NEAR = {}
DISTANT = {"distance": 1}
FAR = {"distance": 5}  # for exact latencies, to which the CPU time must add little
UNREPLICATED = {"distance": 1, "replicas": 0}
COUNTED = {"counted": 4}


class Failed(Exception):
    """A system returned an error or a wrong result."""


def expect(actual, expected):
    if actual != expected:
        raise Failed("expected %.100r, but got %.200r" % (expected, actual))


class System:
    """The build of Keyway in `bin_dir`, or a plain server if that is None."""

    def __init__(self, bin_dir, options, replicas=1, distance=0, counted=0):
        self.meta, self.proxies = None, []
        self.options, round_trip = options, distance * options.round_trip / 1000
        if bin_dir:
            keyway = transaction_costs.Keyway(bin_dir, replicas, round_trip, counted, workers=2, proxies=2, directives={"request-timeout": None})
            self.meta = keyway.meta
            self.primaries, self.replicas, self.close = keyway.primaries, keyway.cluster.nodes[3:], keyway.close
            self.proxies, self.ports = keyway.proxies, [proxy.port for proxy in keyway.proxies]
            self.relay_port = round_trip and keyway.relay_ports[0]
        else:
            server = measure.PlainServer(replicas=replicas, machines=[lease.Counted("", deferred=True)] * counted).start()
            self.primaries, self.replicas, self.close = [server], server.replicas, server.kill
            self.relay_port = round_trip and DelayRelay(server.port, round_trip / 2).listener.getsockname()[1]
            self.ports = [self.relay_port or server.port]
        self.client = self.connect()
        for node in (self.primaries + self.replicas)[:counted]:
            lease.set_counting(node, False)
            node("CONFIG", "SET", "slowlog-log-slower-than", 10**7)  # every step is slow under callgrind

    def connect(self, number=0):
        return harness.Client(self.ports[number % len(self.ports)], timeout=120)

    def settle(self):
        """A transaction does not wait for a replica that has fallen behind, which would make it look cheap."""
        if self.meta:
            self.meta.wait_in_sync(timeout=120)

    def cpu_seconds(self):
        """Includes every process except the clients."""
        services = self.proxies + (self.meta.nodes if self.meta else [])
        return measure.cpu_seconds([process.proc.pid for process in self.primaries + self.replicas + services])

    def counters(self):
        infos = [proxy.info("keyway") for proxy in self.proxies]
        return [sum(int(info["cross_slot_" + name]) for info in infos) for name in ("transactions", "merged", "retries")]

    def round_trip_s(self):
        """Includes the relay's own overhead."""
        with harness.Client(self.relay_port) as client:
            return statistics.median(seconds_of(client.ok, "PING") for _ in range(9))


# ---- Workloads. Calling one runs a single operation and checks its reply. verify() checks the data afterward.


def multi(commands):
    return [("MULTI",), *commands, ("EXEC",)]


def execute(client, commands):
    reply = client.pipeline(multi(commands))[-1]
    if not isinstance(reply, list):
        raise Failed(repr(reply))
    return reply


class Board:
    def __init__(self):
        self.key = "board:%d" % next(SERIAL)

    def __call__(self, client):
        user = next(SERIAL)
        commands = [("HSET", "user:%d" % user, "score", user), ("XADD", "history:%d" % user, "*", "score", user), ("ZADD", self.key, user, user)]
        expect([bytes if isinstance(reply, bytes) else reply for reply in execute(client, commands)], [1, bytes, 1])

    def verify(self, client, count):
        expect(client("ZCARD", self.key), count)


class BoardScript:
    def __init__(self):
        self.key = "board:%d" % next(SERIAL)

    def __call__(self, client):
        user = next(SERIAL)
        expect(client("EVAL", BOARD_SCRIPT, 3, "user:%d" % user, "history:%d" % user, self.key, user), b"1")

    def verify(self, client, count):
        expect(client("ZCARD", self.key), count)


class Unrelated:
    """A MULTI on two keys that nobody else uses, in two different shards."""

    def __call__(self, client):
        number = next(SERIAL)
        tags = [SHARD_TAGS[shard % 3][number % TAGS_PER_SHARD] for shard in (number, number + 1)]
        expect(execute(client, [("INCR", "{%d}%d" % (tag, number)) for tag in tags]), [1, 1])

    def verify(self, client, count):
        pass


class SeveralBoards:
    """The boards are on three shards. In any serial order, they all return the same total."""

    def __init__(self):
        self.keys = ["{%s}board:%d" % (tag, next(SERIAL)) for tag in transaction_costs.QUEUES]

    def __call__(self, client):
        replies = execute(client, [("HSET", "user:%d" % next(SERIAL), "score", 1), *[("ZINCRBY", key, 1, "team") for key in self.keys]])
        expect(replies, [1] + [replies[1]] * len(self.keys))

    def verify(self, client, count):
        expect([client("ZSCORE", key, "team") for key in self.keys], [b"%d" % count] * len(self.keys))


class Limiter:
    def __init__(self):
        self.key, self.totals, self.users = "limit:all:%d" % next(SERIAL), [], []

    def __call__(self, client):
        user = "limit:user:%d" % next(SERIAL)
        total = client("EVAL", LIMITER, 2, user, self.key, 100, 10**9)
        if not isinstance(total, int):
            raise Failed(repr(total))
        self.totals.append(total)
        self.users.append(user)

    def verify(self, client, count):
        expect(sorted(self.totals), list(range(1, count + 1)))
        expect(set(client("MGET", *self.users)), {b"1"})


class Pipeline:
    """The default pipeline of redis-py, which is a MULTI. No key is shared."""

    def __init__(self, size):
        self.size = size

    def __call__(self, client):
        number = next(SERIAL)
        expect(execute(client, [("SET", "item:%d:%d" % (number, i), "x" * 64) for i in range(self.size)]), [b"OK"] * self.size)

    def verify(self, client, count):
        pass


# ---- Meters


def seconds_of(function, *args):
    began = time.perf_counter()
    function(*args)
    return time.perf_counter() - began


class Load:
    """Runs a workload on connections that alternate between the proxies. Leaving the with block checks the results."""

    def __init__(self, system, workload, clients=CLIENTS):
        self.workload = workload
        self.clients = [system.connect(number) for number in range(clients)]
        self.finished, self.errors = [], []

    def start(self, seconds):
        self.deadline = time.monotonic() + seconds
        self.workers = [harness.Worker(self.repeat, client) for client in self.clients]
        return self

    def repeat(self, client):
        while True:
            try:
                self.workload(client)
                self.finished.append(time.monotonic())
            except Failed as error:
                self.errors.append(error)
            if time.monotonic() > self.deadline:
                return

    def wait(self):
        """Returns the number of operations that have succeeded so far."""
        for worker in self.workers:
            worker.finish(300)
        return len(self.finished)

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        try:
            if kind is None and self.errors:
                raise Failed("%d of %d requests: %s" % (len(self.errors), len(self.errors) + len(self.finished), self.errors[0]))
            if kind is None:
                self.workload.verify(self.clients[0], len(self.finished))
        finally:
            for client in self.clients:
                client.close()


def net_cost(nodes, read, work, idle_s):
    """Returns what each operation adds to the nodes' counters, beyond timers and polling. work() returns their number."""

    def read_all():
        return [(read(node), time.monotonic()) for node in nodes]

    first = read_all()
    time.sleep(idle_s)
    second = read_all()
    count = work()
    total = 0
    for (start, idle_began), (idle, began), (busy, ended) in zip(first, second, read_all()):
        total += busy - idle - (idle - start) * (ended - began) / (began - idle_began)
    return total / count


def instructions(system, nodes, work, is_saturated=False):
    """Counts one node at a time, because several would compete for the CPUs. work(seconds) returns the number of operations.

    A saturated node is polled less often than an idle one, so its count includes the polling and is an upper bound.
    """
    total, seconds = 0, system.options.seconds
    for node in nodes:
        lease.set_counting(node, True)
        work(seconds / 2)  # callgrind translates all code again
        system.settle()
        if is_saturated:
            before, count = lease.instructions_so_far(node), work(seconds)
            total += (lease.instructions_so_far(node) - before) / count
        else:
            total += net_cost([node], lease.instructions_so_far, lambda: work(seconds), seconds / 2)
        lease.set_counting(node, False)
    return total


# ---- Rows. Each function takes one sample on a system.


def rate(new_workload):
    """Skips the first quarter of the time, in which the proxies find the hot key."""

    def sample(system):
        round_trip_s, seconds = system.round_trip_s(), system.options.seconds
        with Load(system, new_workload()) as load:
            load.start(seconds * 4 / 3).wait()
            return sum(load.deadline - seconds < at <= load.deadline for at in load.finished) / seconds * round_trip_s

    return sample


def stall(system, _):
    system.primaries[0].freeze()
    time.sleep(DISTURBANCE_S)
    system.primaries[0].thaw()


def run_scripts(system, workload):
    until = time.monotonic() + DISTURBANCE_S
    while time.monotonic() < until:
        system.client.ok("EVAL", ADD_NOTHING, len(workload.keys), *workload.keys)


def recovery(disturb):
    """Returns the rate on hot keys a second after a disturbance, relative to the rate before it."""

    def sample(system):
        seconds, workload = system.options.seconds, SeveralBoards()
        with Load(system, workload) as load:
            load.start(2 * seconds + DISTURBANCE_S + 1)
            time.sleep(seconds)
            before = len(load.finished)
            disturb(system, workload)
            load.wait()
            return sum(load.deadline - seconds < at <= load.deadline for at in load.finished) / before

    return sample


def throughput(*commands):
    """Each write adds one member to BOARD. It uses the C load generator, because Python clients cannot saturate a plain server."""

    def sample(system):
        board, seconds = "board:%d" % next(SERIAL), system.options.seconds
        targets = ",".join("%s:%d" % (harness.HOST, port) for port in system.ports)
        args = ["--workload", "command", "--connections", CLIENTS, "--pipeline", len(commands), "--keys", 10000, "--seconds", seconds]
        for command in commands:
            args += ["--command", command.replace("BOARD", board)]
        result = generator.run(["--targets", targets], args, seconds)
        if result["errors"]:
            raise Failed(result["first_error"])
        expect(system.client("ZCARD", board), result["requests"] // len(commands))
        system.client.ok("DEL", board)
        return result["per_second"] / len(commands)

    return sample


def with_consumer(*commands):
    """Returns the throughput while a consumer blocks on the stream `events`."""

    def sample(system):
        def consume():
            with system.connect() as client:
                while not stops:
                    client.ok("XREAD", "COUNT", 1, "BLOCK", 100, "STREAMS", "events", "$")

        stops = False
        consumer = harness.Worker(consume)
        try:
            return throughput(*commands)(system)
        finally:
            stops = True
            consumer.finish(300)

    return sample


def read_latency(system):
    """Uses the mean. Several fast reads fit between two locks, so the median would hide the waits."""
    round_trip_s, board, times = system.round_trip_s(), Board(), []
    with Load(system, board) as load:
        load.start(system.options.seconds * 4 / 3)
        time.sleep(system.options.seconds / 3)
        while not times or time.monotonic() < load.deadline:
            times.append(seconds_of(system.client.ok, "ZSCORE", board.key, 1))
        load.wait()
    return statistics.mean(times) / round_trip_s


def load_instructions(new_workload, clients):
    def sample(system):
        with Load(system, new_workload(), clients) as load:

            def work(seconds):
                before = len(load.finished)
                return load.start(seconds).wait() - before

            return instructions(system, system.primaries, work, is_saturated=clients > 1)

    return sample


def pipelined_seconds(system, count):
    """Returns the time of `count` MULTIs in one write. Each has unrelated keys on all three shards."""

    def once():
        slots = [[next(tags) for tags in TAGS] for _ in range(count)]
        commands = [command for tags in slots for command in multi([("SET", "{%d}" % tag, 1) for tag in tags])]
        began = time.perf_counter()
        replies = system.client.pipeline(commands)
        seconds = time.perf_counter() - began
        expect(replies[4::5], [[b"OK"] * 3] * count)
        return seconds

    return statistics.median(once() for _ in range(5 if count == 1 else 1))


def tags_on(shard):
    return (tag for tag in itertools.count() if 3 * harness.slot_of(tag) // harness.SLOTS == shard)


TAGS = [tags_on(shard) for shard in range(3)]
TAGS_PER_SHARD = 2000
SHARD_TAGS = [list(itertools.islice(tags, TAGS_PER_SHARD)) for tags in TAGS]


def multi_latency(system):
    return pipelined_seconds(system, 1) / system.round_trip_s()


def pipelined_multis(system):
    return pipelined_seconds(system, 50) / pipelined_seconds(system, 1)


def script_latency(system):
    def once():
        first, second = next(TAGS[0]), next(TAGS[1])
        system.client.pipeline([("SET", first, "first"), ("SET", second, "second")])
        return seconds_of(lambda: expect(system.client("EVAL", SWAP, 2, first, second), b"second"))

    return statistics.median(once() for _ in range(7)) / system.round_trip_s()


def unrelated_latency(system):
    round_trip_s, workload, times = system.round_trip_s(), Unrelated(), []

    def repeat(number):
        with system.connect(number) as client:
            time.sleep(number * 0.37 * round_trip_s)  # clients that start together would stay in step
            times.extend([seconds_of(workload, client) for _ in range(8)])

    for worker in [harness.Worker(repeat, number) for number in range(20)]:
        worker.finish(300)
    return statistics.median(times) / round_trip_s


def limiter_request(system):
    """Returns a function that returns a user's call. The global key is on the first shard."""
    digest, key = system.client.ok("SCRIPT", "LOAD", LIMITER), next(TAGS[0])
    return lambda user: [("EVALSHA", digest, 2, "limit:%d:%d" % (key, user), key, 10**9, 10**9)]


def limiter_waits(system):
    request, node = limiter_request(system), system.primaries[0]
    before = node.calls("kw.mark")
    expect(system.client.pipeline([request(user)[0] for user in range(50)]), list(range(1, 51)))
    return node.calls("kw.mark") - before


def board_request(_):
    key = next(TAGS[0])
    return lambda user: multi([("INCR", "games:%d:%d" % (key, user)), ("ZINCRBY", key, 1, user)])


def cpu_us(system, new_request, clients, stall_s=0):
    """Returns the CPU time per request. With `stall_s`, the requests first pile up while the shared key's node is frozen."""
    with contextlib.closing(contention_crowd.Crowd(system, clients, new_request(system))) as crowd:
        before = system.cpu_seconds()
        if stall_s:
            system.primaries[0].freeze()
        crowd.start()
        if stall_s:
            time.sleep(stall_s)
            system.primaries[0].thaw()
        count = crowd.run(system.options.seconds)
        return 1e6 * (system.cpu_seconds() - before) / count


def limiter_cpu(system):
    return cpu_us(system, limiter_request, CLIENTS)


def crowd_cpu(new_request, stall_s=0):
    return lambda system: cpu_us(system, new_request, 5000, stall_s) / cpu_us(system, new_request, 500)


def crowd_connections(system):
    """Counts every connection that the primaries accept, which is at least the growth of the open ones."""

    def accepted():
        return sum(int(node.info("stats")["total_connections_received"]) for node in system.primaries)

    def request(number):
        return multi([("GET", tags[number % TAGS_PER_SHARD]) for tags in SHARD_TAGS[:2]])

    before = accepted()
    with contextlib.closing(contention_crowd.Crowd(system, 5000, request)) as crowd:
        crowd.start()
        crowd.run(system.options.seconds / 2)
    return accepted() - before


def ioredis(system):
    harness.ensure_node_packages()
    argv = ["node", IOREDIS, system.ports[0], system.options.seconds, next(SERIAL)]
    done = subprocess.run(list(map(str, argv)), capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        raise Failed(done.stderr.strip()[-300:])
    return float(done.stdout) * system.round_trip_s()


def acknowledgment(role):
    """Writes directly to the first primary, so that only the module differs between the systems."""

    def sample(system):
        key = next(TAGS[0])

        def work(seconds):
            count = int(150 * seconds)
            for _ in range(count):
                expect(client.pipeline([("SET", key, "v"), ("WAIT", 1, 60000)]), [b"OK", 1])
            return count

        with system.primaries[0].client(timeout=120) as client:
            return instructions(system, getattr(system, role)[:1], work)

    return sample


def large_pipeline_errors(system):
    load = Load(system, Pipeline(1000))
    with contextlib.suppress(Failed), load:
        load.start(system.options.seconds).wait()
    if load.errors:
        print("1,000 keys: %s" % load.errors[0], file=sys.stderr)
    return len(load.errors)


def tagged_loop(system):
    tag, keys = "tag:%d" % next(SERIAL), ["entry:%d" % next(SERIAL) for _ in range(100)]
    system.client.ok("MSET", *[word for key in keys for word in (key, "x")])
    system.client.ok("SADD", tag, *keys)
    seconds = seconds_of(system.client.ok, "EVAL", transaction_costs.LOOP % "DEL", 1, tag)
    expect(system.client("EXISTS", *keys), 0)
    return seconds / system.round_trip_s()


def node_commands(command):
    def sample(system):
        count = 40

        def read(node):
            return int(node.info("stats")["total_commands_processed"])

        def work():
            for _ in range(count):
                system.client.ok(command)
            return count * len(system.primaries)

        system.client.ok("MSET", *[word for tags in TAGS for word in (next(tags), 1)])  # no shard is empty
        return round(net_cost(system.primaries, read, work, system.options.seconds / 2))

    return sample


class Row(NamedTuple):
    title: str
    setup: dict
    sample: Callable
    relative_to: str = None  # The target is for the ratio to this system, or else for Keyway's own figure.
    at_least: float = None
    at_most: float = None
    max_rounds: int = None


ROWS = {
    "prefetch-page-hops": Row("Page of 100 rows over six boards, hops", NEAR, contention_loops.hops(loop_scripts.page), at_most=15),
    "prefetch-page-cost": Row("That page, node commands", NEAR, contention_loops.commands(loop_scripts.page), PLAIN, at_most=3),
    "prefetch-scheduler-hops": Row("Scheduler that moves 100 jobs to four queues, hops", NEAR, contention_loops.hops(loop_scripts.scheduler), at_most=16),
    "prefetch-scheduler-cost": Row("That scheduler, node commands", NEAR, contention_loops.commands(loop_scripts.scheduler), PLAIN, at_most=5),
    "prefetch-friends-hops": Row("Leaderboard of 100 friends, hops", NEAR, contention_loops.hops(loop_scripts.friends), at_most=10),
    "prefetch-friends-cost": Row("That leaderboard, node commands", NEAR, contention_loops.commands(loop_scripts.friends), PLAIN, at_most=3.5),
    "prefetch-tagged": Row("Loop over 100 tagged keys, node commands", NEAR, contention_loops.commands(loop_scripts.tagged_keys), BASELINE, at_most=1.05),
    "prefetch-branches": Row("Loop with branches, node commands", NEAR, contention_loops.commands(loop_scripts.branches), BASELINE, at_most=1.05),
    "prefetch-chase": Row("Pointer chase, node commands", NEAR, contention_loops.commands(loop_scripts.pointer_chase), BASELINE, at_most=1.05),
    "prefetch-busy-page": Row("Page of 50 rows while a client writes, node commands", NEAR, contention_loops.busy_page, PLAIN, at_most=3),
    "sorted-top-10": Row("Top 10 of a sorted list of 10,000, second call, node commands", NEAR, contention_loops.second_top(10), BASELINE, at_most=1.1),
    "sorted-top-20": Row("Its top 20, second call, node commands", NEAR, contention_loops.second_top(20), BASELINE, at_most=1.1),
    "sorted-poll-cost": Row("Sorted loop over 3,000 jobs, node commands per job", NEAR, contention_loops.job_poll(contention_loops.count_commands), at_most=45, max_rounds=1),
    "sorted-poll-cpu": Row("That loop, CPU time of the primaries per job, ms", NEAR, contention_loops.job_poll(contention_loops.cpu_ms), BASELINE, at_most=0.1),
    "throughput-multi": Row("Leaderboard `MULTI`, 50 clients, per second", NEAR, throughput(*BOARD_MULTI), PLAIN),
    "throughput-consumer": Row("Leaderboard `MULTI` with a stream consumer, per second", NEAR, with_consumer(*EVENT_MULTI), BASELINE, at_least=0.9),
    "throughput-zadd": Row("Its `ZADD` alone, 50 clients, per second", NEAR, throughput(BOARD_ZADD), PLAIN),
    "board-rate": Row("Leaderboard `MULTI`, 50 clients, per RT", DISTANT, rate(Board), BASELINE, at_least=0.9),
    "board-script": Row("Leaderboard script with `XADD`, 50 clients, per RT", DISTANT, rate(BoardScript), BASELINE, at_least=5),
    "board-cost": Row("Leaderboard `MULTI`, node instructions", COUNTED, load_instructions(Board, CLIENTS), PLAIN, at_most=3.5),
    "board-read": Row("Concurrent `ZSCORE` on that leaderboard, mean RT", DISTANT, read_latency, at_most=2),
    "several": Row("`MULTI` with hot keys on three shards, 50 clients, per RT", DISTANT, rate(SeveralBoards), BASELINE),
    "recovery-stall": Row("Its rate after a stall of 0.4 s, relative to before", DISTANT, recovery(stall), at_least=0.8),
    "recovery-scripts": Row("Its rate after scripts have locked those keys, relative to before", NEAR, recovery(run_scripts), at_least=0.8),
    "limiter": Row("Limiter script with a global key, 50 clients, per RT", DISTANT, rate(Limiter), BASELINE, at_least=0.9),
    "limiter-cpu": Row("That limiter, CPU time of all processes, µs", NEAR, limiter_cpu, PLAIN, at_most=18),
    "limiter-pipelined": Row("50 pipelined calls of it, waits for the replica", NEAR, limiter_waits, at_most=6),
    "script-one": Row("One script that reads and then writes two shards, RT", FAR, script_latency, at_most=7),
    "unrelated-latency": Row("`MULTI`s of 20 clients on unrelated keys, RT", FAR, unrelated_latency, at_most=7),
    "unrelated-cost": Row("`MULTI`s of 50 such clients, node instructions", COUNTED, load_instructions(Unrelated, CLIENTS), BASELINE, at_most=0.75),
    "crowd-multi": Row("CPU time per leaderboard `MULTI`, 5,000 clients relative to 500", NEAR, crowd_cpu(board_request), at_most=2),
    "crowd-stall": Row("The same after a stall of 0.6 s", NEAR, crowd_cpu(board_request, 0.6), at_most=2),
    "crowd-script": Row("CPU time per limiter call, 5,000 clients relative to 500", NEAR, crowd_cpu(limiter_request), at_most=2),
    "crowd-reads": Row("Node connections for 5,000 clients' read-only `MULTI`s", NEAR, crowd_connections, at_most=200, max_rounds=1),
    "multi-one": Row("One uncontended `MULTI`, RT", DISTANT, multi_latency, BASELINE),
    "multi-pipelined": Row("50 `MULTI`s on one connection, time relative to one", DISTANT, pipelined_multis, at_most=2),
    "ioredis-replicas": Row("ioredis, 100 callers, 2% `MULTI`s, requests per RT", DISTANT, ioredis, PLAIN),
    "ioredis-alone": Row("ioredis without replicas, requests per RT", UNREPLICATED, ioredis, PLAIN),
    "wait-primary": Row("`SET` and `WAIT`, instructions on the primary", COUNTED, acknowledgment("primaries"), BASELINE, at_most=1.1),
    "wait-replica": Row("`SET` and `WAIT`, instructions on the replica", COUNTED, acknowledgment("replicas"), BASELINE, at_most=1.1),
    "pipeline-cost": Row("`MULTI` of 100 keys, node instructions", COUNTED, load_instructions(lambda: Pipeline(100), 1), PLAIN, at_most=3.5),
    "loop": Row("Script that deletes 100 tagged keys, RT", DISTANT, tagged_loop, at_most=20),
    "keyspace-info": Row("`INFO`, commands per shard", DISTANT, node_commands("INFO"), at_most=3),
    "keyspace-dbsize": Row("`DBSIZE`, commands per shard", DISTANT, node_commands("DBSIZE"), at_most=3),
    "keyspace-randomkey": Row("`RANDOMKEY`, commands per shard", DISTANT, node_commands("RANDOMKEY"), at_most=3),
    # This row is last, because it can leave a system with unfinished work.
    "pipeline-errors": Row("`MULTI` of 1,000 keys, 50 clients, errors", DISTANT, large_pipeline_errors, at_most=0, max_rounds=1),
}


# ---- The run


@contextlib.contextmanager
def noting_counters(name, keyway, notes):
    before = keyway and keyway.counters()
    yield
    if keyway:
        total, merged, retries = (now - then for now, then in zip(keyway.counters(), before))
        if merged or retries:
            notes.append("- `%s`: %d transactions, %.0f%% merged, %d retries" % (name, total, 100 * merged / total, retries))


def measure_row(name, systems, options):
    """Returns the median of each system, or None if a sample failed."""
    samples = {system: [] for system in systems}
    for number in range(min(options.rounds, ROWS[name].max_rounds or options.rounds)):
        for system in [system for system in systems if samples[system] is not None][:: -1 if number % 2 else 1]:
            systems[system].settle()
            try:
                samples[system].append(ROWS[name].sample(systems[system]))
            except (Failed, harness.ReplyError, TimeoutError) as error:
                samples[system] = None
                print("%s, %s: %s" % (name, system, error), file=sys.stderr, flush=True)
    medians = {system: values and statistics.median(values) for system, values in samples.items()}
    if sys.stderr.isatty():
        print(name, medians, file=sys.stderr)
    return medians


def measure_rows(builds, options, results, notes):
    for setup in (DISTANT, FAR, NEAR, UNREPLICATED, COUNTED):
        names = [name for name in options.rows if ROWS[name].setup is setup]
        # Counts need no interleaving, and even an idle node keeps callgrind busy.
        groups = [[system] for system in builds] if setup is COUNTED else [builds]
        for group in groups if names else ():
            with contextlib.ExitStack() as stack:
                systems = {system: stack.enter_context(contextlib.closing(System(builds[system], options, **setup))) for system in group}
                for name in names:
                    with noting_counters(name, systems.get(KEYWAY), notes):
                        results[name].update(measure_row(name, systems, options))


def figure(value):
    return format(value, ",.0f" if value >= 100 or value == int(value) else ".1f" if value >= 10 else ".2f")


def cells_of(name, medians):
    row = ROWS[name]
    cells = ["-" if system not in medians else "failed" if medians[system] is None else figure(medians[system]) for system in (KEYWAY, BASELINE, PLAIN)]
    value = ratio(medians[KEYWAY], medians.get(row.relative_to)) if row.relative_to else medians[KEYWAY]
    cells.append("%s × %s" % (figure(value), "plain" if row.relative_to == PLAIN else "baseline") if row.relative_to and value is not None else "-")
    if row.at_least is None and row.at_most is None:
        return [row.title, "`%s`" % name, *cells, "-", "-"]
    if value is None:
        verdict = "**missed**" if medians[KEYWAY] is None else "unknown"
    else:
        verdict = "met" if (value <= row.at_most if row.at_least is None else value >= row.at_least) else "**missed**"
    target = ("≤ %g" % row.at_most if row.at_least is None else "≥ %g" % row.at_least) + " ×" * bool(row.relative_to)
    return [row.title, "`%s`" % name, *cells, target, verdict]


def parse(args):
    parser = argparse.ArgumentParser("./dev bench contention", description=__doc__, epilog="Rows:\n  " + "\n  ".join(ROWS),
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", metavar="ROW,...", default="", help="Run only the rows whose names start with one of these")
    parser.add_argument("--quick", action="store_true", help="Run one short round. The verdicts are unreliable")
    parser.add_argument("--rounds", type=int, metavar="N", help="Run N rounds (default: 3)")
    parser.add_argument("--seconds", type=float, metavar="S", help="Measure each load for S seconds (default: 200 RT)")
    parser.add_argument("--round-trip", type=float, default=10, metavar="MS", help="Add this delay; raise it on a busy host (default: 10)")
    parser.add_argument("--baseline", metavar="COMMIT", default="e99e8600", help="Compare with this commit (default: e99e8600; 0.1.0 is 2a195489)")
    parser.add_argument("--no-baseline", action="store_true", help="Do not build and run that commit")
    options = parser.parse_args(args)
    options.rounds = options.rounds or (1 if options.quick else 3)
    options.seconds = options.seconds or (100 if options.quick else 200) * options.round_trip / 1000
    prefixes = tuple(options.only.split(","))
    for prefix in prefixes:
        if not any(name.startswith(prefix) for name in ROWS):
            parser.error("no row starts with '%s'" % prefix)
    options.rows = [name for name in ROWS if name.startswith(prefixes)]
    return options


def main(args):
    options = parse(args)
    preflight.end()
    sys.setswitchinterval(0.0005)  # The relays are threads of this process, and must not wait for the clients.
    contention_crowd.allow_many_connections()
    builds = {KEYWAY: harness.bin_path(""), PLAIN: None}
    if not options.no_baseline:
        builds[BASELINE] = baseline.build(options.baseline, ["keyway-proxy", "keyway-meta", "keyway-module"])
    print("{date}, commit {commit}, Redis {redis}, {processors} CPUs ({processor})".format(**measure.host_info()), flush=True)
    results, notes = collections.defaultdict(dict), []
    try:
        measure_rows(builds, options, results, notes)
    finally:  # A system that fails to start must not discard the earlier rows.
        header = ["Measurement", "ID", KEYWAY, options.baseline, PLAIN, "Ratio", "Target", "Verdict"]
        print_table("Shared keys", header, [cells_of(name, results[name]) for name in options.rows if results.get(name)])
        if notes:
            print("\nKeyway's counters follow. A slow host causes retries and cancels merged batches, which distorts the figures.\n", *notes, sep="\n")
    if any(medians[KEYWAY] is None for medians in results.values()):
        raise SystemExit(1)
