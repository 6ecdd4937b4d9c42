"""Measures how long the writers of a large leaderboard wait while it is renamed to another slot."""

import random
import threading
import time
from collections.abc import Iterator

import cliffs_calls
import harness
from cliffs_commands import choose_prefixes, load
from cliffs_systems import Keyway, System

MAX_WAIT_SECONDS = 0.1


def longest_wait(system: System, request: list[cliffs_calls.Command], stop: threading.Event) -> float:
    longest = 0.0
    with system.client() as client:
        while not stop.wait(0.002):
            began = time.perf_counter()
            reply = client.pipeline(request)[-1]
            longest = max(longest, time.perf_counter() - began)
            assert not isinstance(reply, harness.ReplyError), reply
    return longest


def rename(system: System, board: str, destination: str, player: str) -> tuple[float, float]:
    """Returns the seconds that RENAME takes, and the longest wait of a command or a transaction that updates the board."""
    score = ["ZINCRBY", board, 1, "player"]
    requests = [[score], [["MULTI"], ["HINCRBY", player, "score", 1], score, ["EXEC"]]]
    stop = threading.Event()
    writers = [harness.Worker(longest_wait, system, request, stop) for request in requests]
    with system.client() as client:
        time.sleep(0.2)
        began = time.perf_counter()
        client.ok("RENAME", board, destination)
        seconds = time.perf_counter() - began
        time.sleep(0.2)
        stop.set()
        wait = max(writer.finish() for writer in writers)
        client.ok("UNLINK", board)
    return seconds, wait


def run(keyway: Keyway, plain: System, members: int, seed: int) -> Iterator[tuple[str, tuple[float, float], tuple[float, float]]]:
    """Yields where the board goes, and the results of rename() on Keyway and on the plain server."""
    prefixes = choose_prefixes(keyway, random.Random(seed))
    names = [f"{prefix}board" for prefix in (*prefixes["shard"][:2], prefixes["shards"][1])]
    for system in (keyway, plain):
        with system.client() as client:
            load(client, cliffs_calls.fill("sorted-set", names[0], members, random.Random(seed)))
    player = prefixes["shards"][2] + "player"
    for title, board, destination in zip(("Another slot of its shard", "Another shard"), names, names[1:]):
        yield title, rename(keyway, board, destination, player), rename(plain, board, destination, player)
