"""The workloads of `./dev bench capacity`, and the processes that generate them.

Commands use the placeholders of load/frame.h. Every key starts with "@", which stands for the system's key prefix.
"""

import ctypes
import hashlib
import json
import os
import subprocess
from typing import NamedTuple

import generator
import harness
from capacity_emulation import integers, share

BULLMQ = os.path.join(os.path.dirname(os.path.abspath(__file__)), "capacity_bullmq.js")
QUEUES = 24
POLL_US = 50  # in emulated time

LIMITER = """
local key, now, window = KEYS[1], tonumber(ARGV[1]), tonumber(ARGV[2])
redis.call('ZREMRANGEBYSCORE', key, '-inf', now - window)
if redis.call('ZCARD', key) >= tonumber(ARGV[3]) then
    return 0
end
redis.call('ZADD', key, now, ARGV[4])
redis.call('PEXPIRE', key, window)
return 1
"""
TRANSFER = """
local balance = tonumber(redis.call('GET', KEYS[1]))
if balance < tonumber(ARGV[1]) then
    return redis.error_reply('ERR insufficient funds')
end
redis.call('DECRBY', KEYS[1], ARGV[1])
return redis.call('INCRBY', KEYS[2], ARGV[1])
"""
SCRIPTS = (LIMITER, TRANSFER)


class Workload(NamedTuple):
    title: str
    commands: tuple = ()  # BullMQ has none
    fill: str = ""  # runs once for each key, before the first measurement
    clients: int = 600
    pipeline: int = 1
    keys: int = 0  # 0 stands for one per user
    boards: int = 1
    together: bool = True  # One request consists of all commands. Otherwise, they take turns.
    skewed: bool = False
    cross_slot: bool = False
    opts_out: bool = False  # of durable writes and strict order
    duration: int = 1  # in multiples of --seconds, so that each client completes several slow requests

    @property
    def is_bullmq(self):
        return not self.commands

    def with_crowd(self):
        return self._replace(title=self.title + ", 2,400 clients", clients=2400, duration=2 * self.duration)

    def with_skew(self):
        return self._replace(title=self.title + ", skewed keys", skewed=True)


def evalsha(script, arguments):
    return ("EVALSHA %s %s" % (hashlib.sha1(script.encode()).hexdigest(), arguments),)


def scores(title, board, boards=1, tag="", also=()):
    """Updates a user's hash, the user's history and a board in one MULTI."""
    zadd = f"ZADD @{board}{tag} __rand__ __item__"
    commands = (
        "MULTI",
        f"HSET @user{tag}:__item__ score __points__",
        f"XADD @history{tag}:__item__ MAXLEN ~ 10 * score __points__",
        zadd,
        *also,
        "EXEC",
    )
    return Workload(title, commands, fill=zadd, boards=boards, cross_slot=not tag, duration=1 if tag else 2)


CACHE = Workload(
    "Unpipelined GET and SET", ("GET @cache:__rand__", "SET @cache:__rand__ __value__"), "SET @cache:__serial__ __value__", together=False
)
PIPELINED = CACHE._replace(title="Pipelined GET and SET", clients=150, pipeline=16)
LIMITS = Workload("Rate limiter script", evalsha(LIMITER, "1 @limiter:__item__ __now__ 600000 100 __rand__"))
BOARDS = scores("Score MULTIs, 100 boards", "boards:__board__", boards=100)
TRANSFERS = Workload(
    "Transfer script", evalsha(TRANSFER, "2 @account:__rand__ @account:__rand__ 1"), "SET @account:__serial__ 1000000",
    cross_slot=True, duration=2,
)

# The README shows these.
MAIN = {
    "pipelined": PIPELINED,
    "cache": PIPELINED._replace(title="Pipelined GET and SET, opted out", opts_out=True),
    "limiter": LIMITS,
    "streams": Workload(
        "300 streams, nonblocking",
        ("XADD @stream:__item__ MAXLEN ~ 100 * field __value__", "XREADGROUP GROUP readers reader COUNT 1 NOACK STREAMS @stream:__item__ >"),
        "XGROUP CREATE @stream:__serial__ readers $ MKSTREAM", keys=300,
    ),
    "bullmq": Workload("%d BullMQ queues" % QUEUES, duration=2),
    "recipe": scores("Score MULTIs, split board", "board", boards=64, tag=":{part:__board__}"),  # docs/develop/leaderboards.md
    "boards": BOARDS,
    "board": scores("Score MULTIs, one board", "board"),
    "transfers": TRANSFERS,
}
VARIANTS = {
    "unpipelined": CACHE,
    "limiter-opted-out": LIMITS._replace(title="Rate limiter script, opted out", opts_out=True),
    "boards-crowd": BOARDS.with_crowd(),
    "transfers-crowd": TRANSFERS.with_crowd(),
    "boards-skewed": BOARDS.with_skew(),
    "transfers-skewed": TRANSFERS.with_skew(),
    "two-hot-keys": scores("Score MULTIs, one board and one event log", "board", also=["XADD @events MAXLEN ~ 1000 * user __item__"]),
    "boards-and-total": scores("Score MULTIs, 100 boards and a global one", "boards:__board__", 100, also=["ZADD @board __rand__ __item__"]),
}
WORKLOADS = {**MAIN, **VARIANTS}


class Progress(ctypes.Structure):
    """See load/progress.h."""

    _fields_ = integers("requests", "stop")


class Load:
    """A process that sends a workload to a system, either `requests` times or until stop(). It runs in real time."""

    def __init__(self, system, workload, slowdown=1, requests=0):
        path, self.progress = share(Progress)
        self.name = "'%s' on %s" % (workload.title, system.name)
        self.clients = workload.clients
        targets = ",".join(system.addresses)
        if workload.is_bullmq:
            harness.ensure_node_packages()
            argv = ["node", BULLMQ, path, targets, str(QUEUES), str(workload.clients)]
        else:
            arguments = ["--requests", requests or 2**50, "--progress", path, *self._arguments(system, workload, slowdown)]
            argv = generator.command(["--targets", targets], arguments)
        self.process = harness.spawn(argv, subprocess.PIPE, subprocess.STDOUT, env={**os.environ, "BENCH_PASSWORD": system.password or ""})

    @staticmethod
    def _arguments(system, workload, slowdown):
        arguments = ["--workload", "command", "--connections", workload.clients, "--pipeline", workload.pipeline]
        arguments += ["--keys", workload.keys or system.users, "--boards", workload.boards, "--seed", next(system.seeds)]
        for command in workload.commands:
            arguments += ["--command", command.replace("@", system.prefix)]
        if workload.together:
            arguments.append("--together")
        if workload.skewed:
            arguments.append("--skewed")
        if slowdown > 1:
            arguments += ["--poll", POLL_US * slowdown]
        return arguments

    def completed(self):
        assert self.process.poll() is None, "The load of %s stopped early: %s" % (self.name, self.finish())
        return self.progress.requests

    def wait_completed(self, count):
        harness.wait_until(lambda: self.completed() >= count, 180, "%d requests of %s" % (count, self.name))

    def stop(self):
        self.progress.stop = 1

    def finish(self):
        """Waits for the process, and returns its report. Fails after any error reply, because errors are cheap to serve."""
        output = self.process.communicate(timeout=generator.MARGIN)[0].decode()
        assert self.process.returncode == 0, "Cannot run %s: %s" % (self.name, generator.last_line(output))
        report = json.loads(output.splitlines()[-1])
        assert report["errors"] == 0, "%s got %d error replies. The first was: %s" % (self.name, report["errors"], report["first_error"])
        return report
