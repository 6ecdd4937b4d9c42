"""With no setting changed, pipelines keep their order and commands stay atomic while proxies, primaries and hosts die."""

import collections
import itertools
import os
import random
import threading
import time

import pytest

import harness
from harness import SEED, ConnectionClosed, ReplyError, encode, wait_until
from meta_harness import SECRET
from three_hosts import ThreeHosts

SECONDS = float(os.environ.get("KEYWAY_TEST_SECONDS", 0))
TAGS = "bcaf"  # b and f are on one shard, and c and a on the others
APPEND = "return redis.call('RPUSH', KEYS[1], ARGV[1])"
KINDS = ("push", "script", "multi", "mset", "conflict")
MAX_PIPELINES = 50  # for each connection

pytestmark = [pytest.mark.core, pytest.mark.long]


class Connection:
    """Numbers its commands. Each appends its number to lists, or writes it to all of its registers."""

    def __init__(self, name, rng):
        self.name, self.rng = name, rng
        self.lists = [f"{{{tag}}}{name}:list" for tag in TAGS]
        self.registers = [f"{{{tag}}}{name}:register" for tag in TAGS]
        self.targets = []  # the lists of each command
        self.replies = []

    def next_command(self, kind):
        number = len(self.targets)
        keys = self.rng.sample(self.lists, {"multi": 3, "mset": 0, "conflict": 0}.get(kind, 1))
        self.targets.append(keys)
        if kind == "mset":
            return [("MSET", *(text for key in self.registers for text in (key, number)))]
        if kind == "conflict":
            return [("INCR", self.rng.choice(TAGS))]
        if kind == "script":
            return [("EVAL", APPEND, 1, keys[0], number)]
        pushes = [("RPUSH", key, number) for key in keys]
        return [("MULTI",), *pushes, ("EXEC",)] if kind == "multi" else pushes

    def run_pipeline(self, client):
        kinds = self.rng.sample(KINDS, 3)  # a batch with a script stays on its own worker
        commands = [self.next_command(self.rng.choice(kinds)) for _ in range(self.rng.choice((1, 5, 40)))]
        client.send(b"".join(encode(*step) for command in commands for step in command))
        for command in commands:
            self.replies.append(client.read_n(len(command))[-1])

    def check(self, client):
        logs = {key: [int(number) for number in client.ok("LRANGE", key, 0, -1)] for key in self.lists}
        for key, log in logs.items():
            assert log == sorted(set(log)), f"{key} is out of order, or has a repeated write"
        present = {key: set(log) for key, log in logs.items()}
        unanswered = []
        for number, keys in enumerate(self.targets):
            ran = {number in present[key] for key in keys}
            assert len(ran) <= 1, f"transaction {number} of {self.name} is torn"
            if not keys:
                continue
            if number >= len(self.replies):
                unanswered.append(ran.pop())
                continue
            reply = self.replies[number]
            if not isinstance(reply, ReplyError):
                lengths = [logs[key].index(number) + 1 for key in keys]
                assert reply == (lengths if len(keys) > 1 else lengths[0]), f"command {number} of {self.name} had a wrong reply"
            elif not reply.text.startswith("INDOUBT"):
                assert ran == {False}, f"command {number} of {self.name} ran, despite {reply}"
        assert unanswered == sorted(unanswered, reverse=True), f"the last pipeline of {self.name} has left a gap"
        values = set(client.ok("MGET", *self.registers))
        acknowledged = [number for number, reply in enumerate(self.replies) if reply == b"OK"]
        assert len(values) == 1 and int(values.pop() or -1) >= max(acknowledged, default=-1), f"an MSET of {self.name} is torn or lost"


class Load:
    """Two writers on each proxy, and a reader of their registers."""

    def __init__(self, deployment):
        self.proxies = deployment.proxies
        self.connections = []
        self.done = collections.Counter()
        self.stop = threading.Event()
        self.workers = [harness.Worker(self.write, index) for index in range(2 * len(self.proxies))] + [harness.Worker(self.read)]

    def sessions(self, choose_proxy):
        """Yields connections until the end, and skips proxies that are down."""
        while not self.stop.is_set():
            try:
                client = choose_proxy().client(password=SECRET)
            except (OSError, ConnectionClosed):
                time.sleep(0.01)
                continue
            with client:
                yield client

    def write(self, index):
        rng, numbers = random.Random(f"{SEED} {index}"), itertools.count()
        for client in self.sessions(lambda: self.proxies[index % len(self.proxies)]):
            connection = Connection(f"{index}.{next(numbers)}", rng)
            self.connections.append(connection)
            try:
                for _ in range(MAX_PIPELINES):
                    connection.run_pipeline(client)
                    self.done[index] += 1
            except (ConnectionError, ConnectionClosed):
                pass

    def read(self):
        rng = random.Random(SEED)
        for client in self.sessions(lambda: rng.choice(self.proxies)):
            try:
                for connection in self.connections[-10:] * 10:
                    values = client("MGET", *connection.registers)
                    assert isinstance(values, ReplyError) or len(set(values)) == 1, f"MGET saw half of an MSET: {values}"
            except (ConnectionError, ConnectionClosed):
                pass

    def has_failed(self):
        return any(worker.error for worker in self.workers)

    def run_more(self, writers=range(6)):
        goal = {index: self.done[index] + 10 for index in writers}
        wait_until(lambda: self.has_failed() or all(self.done[index] >= count for index, count in goal.items()), 60, "more pipelines")

    def finish(self):
        """Checks the data, and returns the errors that clients have got."""
        self.stop.set()
        for worker in self.workers:
            worker.finish()
        with self.proxies[-1].client(password=SECRET) as client:
            for connection in self.connections:
                connection.check(client)
        return [reply for connection in self.connections for reply in connection.replies if isinstance(reply, ReplyError)]


@pytest.fixture
def deployment():
    hosts = ThreeHosts(proxy_settings={"workers": 2})
    hosts.meta.wait_in_sync()
    yield hosts
    hosts.close()


@pytest.fixture
def load(deployment):
    running = Load(deployment)
    running.run_more()
    yield running
    running.stop.set()


def count(proxies, name):
    total = 0
    for proxy in proxies:
        with proxy.client(password=SECRET) as client:
            total += int(harness.parse_info(client.ok("INFO", "keyway"))[name])
    return total


def test_proxy_dies(deployment, load):
    victim, *others = deployment.proxies
    deadline = time.monotonic() + SECONDS
    for kills in itertools.count(1):
        victim.kill()
        victim.start()
        load.run_more()
        if kills >= 5 and count(deployment.proxies, "batches_recovered") > 0 and time.monotonic() >= deadline:
            break
        assert kills < 200 or SECONDS, "no kill has left a batch unfinished"
    assert count(others, "batches_committed") > 0
    assert load.finish() == []

    def parts():
        return [key for node in deployment.cluster.nodes for key in node("KEYS", "keyway:{*}part:*")]

    # A recovery leaves tombstones and markers, which a primary keeps for 30 seconds.
    wait_until(lambda: not parts(), 90, "every record, marker and tombstone to be deleted")


def test_primary_dies(deployment, load):
    deployment.cluster.primary_of(0).kill()
    load.run_more()
    load.finish()


def test_host_dies_with_a_proxy_and_a_primary(deployment, load):
    deployment.kill(deployment.machines[0])
    load.run_more(writers=(1, 2, 4, 5))
    load.finish()
