"""
A large, busy leaderboard, a stream and a queue share one slot in the three-host layout. scale_out.yml reports that it cannot
spread them, `keyway-cli reshard` moves them to the new shard, and scale_in.yml moves them back.
The hosts (hosts.py) run Debian's Redis. KEYWAY_BOARD_MEMBERS sets the size.
"""

import itertools
import os
import subprocess
import sys

import pytest

import harness
import hosts
from playbooks import CLIENT_PASSWORD, ROOT, SETTINGS, cli, new_hosts, play, run_step, save_inventory, status, under_load, wait_healthy

pytestmark = [pytest.mark.packages, pytest.mark.slow, pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(1800)]

MEMBERS = int(os.environ.get("KEYWAY_BOARD_MEMBERS", "1000000"))
SLOT = harness.SLOTS - 1
H1, H4 = hosts.Host("h1"), hosts.Host("h4")
LAYOUT = {"h1": [1, 3], "h2": [2, 1], "h3": [3, 2]}


def write_inventory(**shards):
    variables = {name: {"ansible_host": hosts.Host(name).address, "keyway_redis_shards": numbers} for name, numbers in shards.items()}
    groups = {
        "keyway_shards": {name: {} for name in shards},
        "keyway_meta": {name: {"keyway_meta_id": hosts.Host(name).number} for name in LAYOUT},
        "keyway_proxies": {name: {} for name in LAYOUT},
    }
    save_inventory(variables, {name: {"hosts": members} for name, members in groups.items()})


def owner():
    (shard,) = (shard for shard in status()["shards"] if str(SLOT) in str(shard["slots"]))
    return shard["address"]


def scale_out_and_in():
    write_inventory(**LAYOUT, h4=[4], h5=[4])
    assert "Slot %d alone has" % SLOT in play("scale_out.yml")[1]
    (new,) = (shard["address"] for shard in status()["shards"] if shard["address"].startswith(H4.address + ":"))
    if owner() != new:  # it moves only to get away from other hot slots
        cli("reshard", "--only", SLOT, "--from", owner(), "--to", new)
    assert owner() == new
    assert "Large keys are copied in parts" in play("scale_in.yml", "-e", "leave=h4,h5")[1]
    assert owner() != new
    wait_healthy()


def test_scaling_moves_large_busy_keys():
    tag = next(tag for tag in map(str, itertools.count()) if harness.slot_of(tag) == SLOT)
    argv = hosts.on_switch(sys.executable, str(ROOT / "tests/hosts/large_keys_load.py"), H1.address, tag, str(MEMBERS))
    with new_hosts(5, by_mitogen=("site.yml", "scale_out.yml")):
        SETTINGS.update(keyway_redis_maxmemory="%dmb" % (200 + MEMBERS // 2000))
        write_inventory(**LAYOUT)
        play("site.yml")
        wait_healthy()
        with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env={**os.environ, "LOAD_PASSWORD": CLIENT_PASSWORD}) as load:
            assert load.stdout.readline() == "filled\n"
            run_step(under_load(scale_out_and_in, stay_connected=True), [])
            print(load.communicate()[0])
        assert load.returncode == 0
