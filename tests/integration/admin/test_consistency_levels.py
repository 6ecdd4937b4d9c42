"""Which contract a client gets from the setting, its user, its connection and the cluster's state, and who reports that."""

import json
import os
import subprocess

import pytest

import harness
from harness import Cluster, Proxy, bin_path, wait_until
from restart_harness import upgrade
from stored_data import Deployment

pytestmark = [pytest.mark.core, pytest.mark.ci]

FALLBACK = "Consistency is per-slot, because"
VALUES = ("default", "strict", "per-slot")


@pytest.fixture(scope="module")
def attached(request):
    deployment = Deployment(request.addfinalizer, spread=False)
    for value in VALUES:
        wait_until(lambda rule=value: deployment("ACL", "SETUSER", rule, "on", "nopass", "~*", "&*", "+@all", "consistency=" + rule), 30, "the user")
    return deployment


def contract(client):
    return client.ok("KEYWAY", "CONSISTENCY").decode()


def reported(proxy):
    info = proxy.info("keyway")
    return info["consistency"], info["consistency_reason"]


def run_cli(proxy, *args):
    argv = [bin_path("keyway-cli"), *args, "--proxy", f"{harness.HOST}:{proxy.port}"]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=120, cwd=harness.temp_dir("cli"), check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("setting", "expected"),
    [("default", ["strict", "strict", "per-slot"]), ("strict", ["strict", "strict", "per-slot"]), ("per-slot", ["per-slot", "strict", "per-slot"])],
)
def test_a_connection_overrides_its_user_and_a_user_overrides_the_proxy(attached, request, setting, expected):
    clients = [attached.proxy.client(user=user, password="any") for user in VALUES]
    request.addfinalizer(lambda: attached("CONFIG", "SET", "consistency", "default"))
    attached("CONFIG", "SET", "consistency", setting)
    assert reported(attached.proxy) == (expected[0], "default" if setting == "default" else "configured")
    for client, own in zip(clients, expected, strict=True):
        with client:
            assert contract(client) == own
            client.ok("KEYWAY", "CONSISTENCY", "PER-SLOT")
            assert contract(client) == "per-slot"
            assert client("KEYWAY", "CONSISTENCY", "eventual").text == "ERR syntax error"
            client.ok("KEYWAY", "CONSISTENCY", "DEFAULT")
            assert contract(client) == own


def test_an_opt_out_survives_a_hot_restart_but_not_a_reset(request):
    proxy = Deployment(request.addfinalizer, spread=False).proxy
    with proxy.client() as loader, proxy.client() as other:
        loader.ok("KEYWAY", "CONSISTENCY", "PER-SLOT")
        old = upgrade(proxy)
        wait_until(lambda: old.poll() is not None, 60, "the old process to exit")
        assert (contract(loader), contract(other)) == ("per-slot", "strict")
        loader.ok("RESET")
        assert contract(loader) == "strict"


def test_import_opts_out(attached):
    attached("FLUSHALL")
    with harness.Server() as source:
        source("EVAL", "for i = 1, 300 do redis.call('SET', 'imported:' .. i, i) end", 0)
        before = attached.proxy.info("keyway")["batches_committed"]
        run_cli(attached.proxy, "import", source.addr, "--no-follow")
    assert (attached.proxy.info("keyway")["batches_committed"], attached("DBSIZE")) == (before, 300)
    with attached.proxy.client() as client:
        client.pipeline([("SET", f"imported:{number}", 0) for number in range(1, 101)])
    assert attached.proxy.info("keyway")["batches_committed"] != before


def test_advice_names_the_commands_that_cannot_join_a_batch(attached):
    def advice():
        client.pipeline([("SUNIONSTORE", *[f"tags:{number % 8}"] * 2) for number in range(200)])
        return [row for row in json.loads(run_cli(attached.proxy, "advice", "--order", "--json")) if row["command"] == "sunionstore"]

    with attached.proxy.client(user="strict", password="any") as client:
        (row,) = wait_until(advice, 60, "the advice")
    assert (row["cause"], row["user"], row["fix"]) == ("alone", "strict", "ACL SETUSER strict consistency=per-slot")
    assert len(row["keys"]) == 3 and all(key.startswith("tags:") for key in row["keys"])
    text = " ".join(run_cli(attached.proxy, "advice").split())
    assert "give them a pool" in text and row["fix"] in text


def test_a_proxy_without_the_service_is_per_slot_and_says_so(request):
    cluster = Cluster(2, 0, 60000)
    request.addfinalizer(cluster.stop)
    proxy = Proxy(cluster.addresses())
    request.addfinalizer(proxy.stop)
    with proxy.client() as client:
        assert (client("MSET", "a", 1, "b", 2), contract(client)) == (b"OK", "per-slot")
    assert reported(proxy) == ("per-slot", "no_metadata_service")
    assert proxy.log().count(FALLBACK) == 1
    assert "per-slot" in run_cli(proxy, "status")


def test_the_default_follows_the_state_of_the_cluster(request):
    def await_report(*expected):
        wait_until(lambda: reported(deployment.proxy) == expected, 60, f"the proxy to report {expected}")

    deployment = Deployment(request.addfinalizer, spread=False)
    leader = deployment.meta.leader()
    assert FALLBACK not in deployment.proxy.log()

    deployment.cli("detach", "--yes")
    await_report("per-slot", "not_attached")
    assert (deployment("MSET", "a", 1, "b", 2), deployment.proxy.log().count(FALLBACK)) == (b"OK", 1)
    assert "only within a slot" in " ".join(deployment.cli("status", exit_codes=(0, 3, 4)).split())

    # Keyway 0.2 rejected such an MSET, so an upgraded proxy must not split it.
    leader.keyway("PUT", "config", "mset-atomic", "yes")
    await_report("strict", "default")
    with deployment.proxy.client() as client:
        client.ok("CONFIG", "SET", "request-timeout", 200)
        assert "needs a cluster that is attached" in client("MSET", "a", 3, "b", 4).text
        client.ok("CONFIG", "SET", "request-timeout", 60000)
    deployment("KEYWAY", "CONFIG", "DEL", "mset-atomic")
    await_report("per-slot", "not_attached")

    deployment.meta.attach(deployment.cluster)
    await_report("strict", "default")


def test_a_proxy_that_has_not_reached_the_service_is_strict(attached, request):
    proxy = Proxy(attached.cluster.addresses(), harness.unreachable_service())
    request.addfinalizer(proxy.stop)
    wait_until(lambda: reported(proxy) == ("strict", "default"), 60, "the proxy to serve")
    assert FALLBACK not in proxy.log()


@pytest.mark.previous_release
@pytest.mark.skipif(not harness.PREVIOUS_BIN_DIR, reason="needs KEYWAY_PREVIOUS_BIN_DIR")
def test_a_proxy_of_the_previous_release_skips_a_stored_per_slot(attached, request):
    old = Proxy(attached.cluster.addresses(), attached.directives, program=os.path.join(harness.PREVIOUS_BIN_DIR, "keyway-proxy"))
    request.addfinalizer(old.stop)
    request.addfinalizer(lambda: attached("KEYWAY", "CONFIG", "DEL", "consistency", "slowlog-max-len"))
    attached("KEYWAY", "CONFIG", "SET", "consistency", "per-slot")
    attached("KEYWAY", "CONFIG", "SET", "slowlog-max-len", 77)
    with old.client() as client:
        wait_until(lambda: client.ok("CONFIG", "GET", "slowlog-max-len")[1] == b"77", 60, "the later setting")
        assert (client.ok("CONFIG", "GET", "consistency")[1], client("MSET", "a", 1, "b", 2)) == (b"default", b"OK")
