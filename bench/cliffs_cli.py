"""Times each command of keyway-cli. A plain server has nothing to compare them with, so only their growth has a target."""

import contextlib
import os
import random
import re
import resource
import subprocess
from collections.abc import Iterator

import cliffs_calls
import cliffs_systems
import harness
import measure
from cliffs_commands import load

# They run in this order. `local up` also runs what `create` and `attach` do.
STEPS = """
status
doctor
events
top --once
memory
slots
locate key:1
hotkeys
databases
advice
debug-bundle
ops list
proxy list
meta list
meta backup {scratch}/meta
transactions list
library load
lock run name -- true
completion bash
help
families set other other:{{*}}:*
families check
families del other
snapshot
backup {scratch}/backup
backup verify {scratch}/backup
restore {scratch}/backup --match key:1* --replace
restore {scratch}/backup --match * --replace
export {target} --no-follow
assess {target} --duration 1s
FLUSHALL
restore {scratch}/backup
FLUSHALL
import {target} --no-follow
reshard --slots 2000 --from {primary} --to {other_primary} --yes
rebalance --yes
shard list
node config
host resume 127.0.0.1
failover {primary}
detach --yes
attach {primary}
""".strip().splitlines()
TIMED_BY_LOCAL = {"create"}


def commands_in_help() -> set[str]:
    text = subprocess.run([harness.bin_path("keyway-cli"), "--help"], capture_output=True, text=True, check=True).stdout
    return set(re.findall(r"(?m)^  ([a-z][a-z-]+)  +[A-Z]", text[: text.index("Examples:")]))


def untimed_commands() -> set[str]:
    return commands_in_help() - {step.split()[0] for step in STEPS} - TIMED_BY_LOCAL - {"local"}


def data(size: int, rng: random.Random) -> Iterator[cliffs_calls.Command]:
    """`size` small keys, and a key with `size` elements of each type."""
    yield from cliffs_calls.chunks(["MSET"], [[f"key:{n}", rng.randbytes(50)] for n in range(size)])
    for group in ("string", "hash", "list", "set", "sorted-set"):
        yield from cliffs_calls.fill(group, f"large:{group}", size, rng)


def children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run(size: int, seed: int) -> Iterator[tuple[str, float]]:
    """Yields each step, and the CPU seconds of the command and of the whole cluster."""
    with contextlib.ExitStack() as stack:
        before = children_seconds()
        keyway = stack.enter_context(cliffs_systems.keyway())
        pids = keyway.pids + keyway.meta_pids
        yield "local up", children_seconds() - before + measure.cpu_seconds(pids)

        target = stack.enter_context(harness.Server())
        client = stack.enter_context(keyway.client())
        load(client, data(size, random.Random(seed)))
        os.mkdir(scratch := os.path.join(keyway.directory, "scratch"))
        primary, other_primary = (f"{harness.HOST}:{port}" for port in keyway.nodes[:2])
        for step in STEPS:
            if step == "FLUSHALL":
                client.ok("FLUSHALL", "SYNC")
                continue
            before = children_seconds() + measure.cpu_seconds(pids)
            keyway.cli(*step.format(scratch=scratch, target=target.addr, primary=primary, other_primary=other_primary).split())
            title = re.sub(r" (--(yes|from|to) ?)?({[a-z_]+}\S*|--yes)", "", step).replace("{{*}}", "{*}")
            yield title, children_seconds() + measure.cpu_seconds(pids) - before
