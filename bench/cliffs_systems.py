"""The two systems of `./dev bench cliffs`: a cluster with the shipped defaults, and a plain server with a replica."""

import contextlib
import dataclasses
import json
import subprocess
from collections.abc import Iterator
from typing import Any

import harness
import measure

SHARDS = 3
USER = ("restricted", "secret")
USER_RULES = ("on", f">{USER[1]}", "~{*", "~key:*", "&channel*", "+@all", "-@dangerous", "+keys", "+info", "+sort", "+sort_ro")
FAMILY = ("bench", "family:{*}:*")


@dataclasses.dataclass
class System:
    port: int
    pids: list[int]  # of everything that serves a request
    nodes: list[int]  # the ports of the primaries

    def client(self, database: int = 0, is_restricted: bool = False) -> harness.Client:
        user, password = USER if is_restricted else (None, None)
        client = harness.Client(self.port, timeout=600, user=user, password=password)
        client.ok("SELECT", database)
        return client

    def cpu_seconds(self) -> float:
        return sum(map(harness.cpu_seconds, self.pids))

    def prepare(self) -> None:
        """Creates the restricted user, and keeps a background save from slowing whichever row has its turn."""
        with self.client() as client:
            client.ok("ACL", "SETUSER", USER[0], *USER_RULES)
            client.ok("CONFIG", "SET", "auto-aof-rewrite-percentage", 0)


@dataclasses.dataclass
class Keyway(System):
    directory: str
    meta_pids: list[int]

    def cli(self, *args: Any) -> str:
        argv = [harness.bin_path("keyway-cli"), *map(str, args)]
        if args[0] not in ("completion", "help") and args[:2] != ("node", "config"):
            argv.insert(argv.index("--") if "--" in argv else len(argv), f"--dir={self.directory}")
        done = subprocess.run(argv, capture_output=True, text=True, stdin=subprocess.DEVNULL, cwd=self.directory, check=False)
        is_finding = args[0] in ("doctor", "status") and done.returncode == 1
        assert done.returncode == 0 or is_finding, f"keyway-cli {args[0]} has failed: {done.stdout}{done.stderr}"
        return done.stdout

    def shard_of(self, key: str) -> int:
        with harness.Client(self.nodes[0]) as node:
            slot = harness.slot_of(key)
            return int(next(owner[1] for first, last, owner, *_ in node.ok("CLUSTER", "SLOTS") if first <= slot <= last))


@contextlib.contextmanager
def keyway() -> Iterator[Keyway]:
    system = Keyway(0, [], [], harness.temp_dir("cliffs"), [])
    try:
        system.cli("local", "up", "--port", 0, "--shards", SHARDS, "--server", harness.redis_server())
        status = json.loads(system.cli("local", "status", "--json"))
        system.port = status["proxy"]["port"]
        system.pids = [process["pid"] for process in (status["proxy"], *status["nodes"])]
        system.nodes = [node["port"] for node in status["nodes"] if node["role"] == "primary"]
        system.meta_pids = [node["pid"] for node in status["meta"]]
        system.prepare()
        with system.client() as client:
            client.ok("KEYWAY", "FAMILY", "SET", *FAMILY)
        yield system
    finally:
        system.cli("local", "down", "--wipe")


@contextlib.contextmanager
def plain() -> Iterator[System]:
    with measure.PlainServer() as server:
        server.replicas[0]("CONFIG", "SET", "auto-aof-rewrite-percentage", 0)
        system = System(server.port, [server.proc.pid, server.replicas[0].proc.pid], [server.port])
        system.prepare()
        yield system
