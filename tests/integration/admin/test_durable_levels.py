"""Which commands `durable` applies to, when its values may be stored, and what a proxy reports about the guarantee."""

import pytest

import harness
import web
from harness import Cluster, Proxy, ReplyError, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster
from stored_data import Deployment

pytestmark = [pytest.mark.core, pytest.mark.ci]

DECLARED = "return redis.call('INCR', KEYS[1])"
UNDECLARED = "return redis.call('INCR', ARGV[1])"


@pytest.fixture(scope="module")
def lone_primaries(request):
    """No shard has a replica, so with `durable 1`, exactly the writes that have opted out succeed."""
    deployment = Deployment(request.addfinalizer, spread=False)
    deployment.start_proxy({"durable": 1})
    for name, level in (("page", "off"), ("order", "1")):
        wait_until(lambda family=name, value=level: deployment("KEYWAY", "FAMILY", "SET", family, family + ":*", "durable", value), 30, "the family")
    for name, level in (("cache", "off"), ("inherits", "0"), ("shop", "auto")):
        deployment("ACL", "SETUSER", name, "on", ">secret", "~*", "+@all", "durable=" + level)
    return deployment


def transaction(*commands):
    return [("MULTI",), *commands, ("EXEC",)]


@pytest.mark.parametrize(
    ("user", "commands", "is_off"),
    [
        (None, [("SET", "plain", 1)], False),
        (None, [("SET", "page:1", 1)], True),
        (None, [("SET", "page:large", "x" * 2000000)], True),
        (None, [("MSET", "page:{a}1", 1, "page:{a}2", 1)], True),
        (None, [("MSET", "page:{a}1", 1, "plain{a}", 1)], False),
        (None, [("MSET", "plain{a}", 1, "page:{a}1", 1)], False),
        (None, [("MSET", "page:{a}1", 1, "page:{b}1", 1)], True),
        (None, [("MSET", "page:{a}1", 1, "plain{b}", 1)], False),
        (None, [("DEL", "page:{a}1", "page:{b}1")], True),
        (None, [("DEL", "page:{a}1", "plain{b}")], False),
        (None, transaction(("SET", "page:{a}1", 1), ("SET", "page:{a}2", 1)), True),
        (None, transaction(("SET", "page:{a}1", 1), ("SET", "page:{b}2", 1)), True),
        (None, transaction(("SET", "page:{a}1", 1), ("SET", "plain{a}", 1)), False),
        (None, transaction(("SET", "plain{a}", 1), ("SET", "page:{a}1", 1)), False),
        (None, [("EVAL", DECLARED, 1, "page:{a}1")], True),
        (None, [("EVAL", UNDECLARED, 1, "page:{a}1", "plain{a}")], False),
        (None, [("SET", "page:moved", 1), ("MOVE", "page:moved", 1)], False),
        ("cache", [("SET", "plain", 1)], True),
        ("cache", [("MSET", "plain{a}", 1, "plain{b}", 1)], True),
        ("cache", [("EVAL", UNDECLARED, 1, "page:{a}1", "plain{a}")], True),
        ("cache", [("SET", "order:1", 1)], False),
        ("cache", [("MSET", "plain{a}", 1, "order:{b}", 1)], False),
        ("inherits", [("SET", "plain", 1)], False),
        ("inherits", [("SET", "page:1", 1)], True),
        ("shop", [("SET", "page:1", 1)], False),
    ],
    ids=lambda value: " ".join(str(word)[:12] for command in value for word in command) if isinstance(value, list) else None,
)
def test_a_write_opts_out_only_if_all_of_its_keys_do(lone_primaries, user, commands, is_off):
    with lone_primaries.proxy.client(timeout=90) as c:
        if user:
            c.ok("AUTH", user, "secret")
        reply = c.pipeline(commands)[-1]
    assert (reply.code if isinstance(reply, ReplyError) else None) == (None if is_off else "NOREPLICAS"), reply


@pytest.mark.parametrize(("user", "key", "is_off"), [(None, "plain", False), (None, "page:1", True), ("cache", "plain", True), ("cache", "order:1", False)])
def test_a_read_that_opts_out_is_not_checked(lone_primaries, user, key, is_off):
    """The proxy's own work can send a few seals too."""
    reads, node = 200, lone_primaries.cluster.owner(harness.slot_of(key))
    with lone_primaries.proxy.client() as c:
        if user:
            c.ok("AUTH", user, "secret")
        before = node.calls("kw.endmark")
        for _ in range(reads):
            c.ok("EXISTS", key)
    assert (node.calls("kw.endmark") - before < reads / 2) == is_off


def test_the_values_are_listed_as_they_were_set(lone_primaries):
    listed = b"\n".join(lone_primaries("ACL", "LIST"))
    assert (listed.count(b"durable="), b"durable=off" in listed, b"durable=auto" in listed) == (2, True, True)
    assert b"page page:* durable off" in lone_primaries.meta.leader().keyway("GET", "families", "of-all-proxies")


def test_new_values_are_stored_only_when_no_older_release_can_read_them(request):
    deployment = Deployment(request.addfinalizer, spread=False, level=1)
    leader, c = deployment.meta.leader(), deployment.proxy.client(timeout=60)
    request.addfinalizer(c.close)
    changes = [("ACL", "SETUSER", "cache", "durable=off"), ("ACL", "SETUSER", "shop", "durable=auto"), ("KEYWAY", "FAMILY", "SET", "page", "page:*", "durable", "off")]
    changes.append(("ACL", "SETUSER", "loader", "consistency=per-slot"))

    def assert_rejected(reason):
        for change in changes:
            wait_until(lambda command=change: reason in c(*command).text, 30, "the rejection")
        with leader.raw() as direct:
            assert reason in direct("KEYWAY", "PUT", "families", "of-all-proxies", "page page:* durable off").text
        assert (c("ACL", "GETUSER", "cache"), c("KEYWAY", "FAMILY", "LIST")) == (None, [])

    assert_rejected("keyway-cli meta finalize")
    c.ok("ACL", "SETUSER", "durable=off", "durable=in-sync")  # a name is no rule
    assert_rejected("keyway-cli meta finalize")  # with stored users, a proxy sends only the change

    leader.keyway("META", "FINALIZE")
    leader.keyway("PROXY", "REGISTER", "0" * 40, "127.0.0.1:1", "0.2.0", 1, 0)
    assert_rejected("a proxy of Keyway 0.2 is registered")

    leader.keyway("PROXY", "REMOVE", "0" * 40)
    for change in changes:
        c.ok(*change)


def test_a_number_of_replicas_requires_the_module(request):
    cluster = Cluster(1, module=False)
    request.addfinalizer(cluster.stop)
    refused = Proxy(cluster, {"durable": 1}, wait=False)
    assert refused.wait(60) == 1
    assert "Add 'loadmodule' for keyway.so" in refused.log()

    proxy = start_proxy(request, cluster)
    assert_protection(proxy, "auto", "no_module")
    with proxy.client() as c:
        c.ok("SET", "key", 1)


def start_proxy(request, cluster, directives=None):
    proxy = Proxy(cluster, {"metrics-port": harness.free_port(), **(directives or {})})
    request.addfinalizer(proxy.stop)
    return proxy


def assert_protection(proxy, setting, state):
    """Waits until INFO and the metrics both report that state for the only shard."""

    def reported(*sections):
        with proxy.client() as c:
            info = harness.parse_info(c.ok("INFO", *sections))
        counts = dict(pair.split("=") for pair in info["shards_unprotected"].split(","))
        counts["protected"] = info["shards_protected"]
        return info["durable"], {name: count for name, count in counts.items() if count != "0"}

    for sections in (["keyway"], ["everything"], ["server", "keyway"], ["keyspace", "keyway"]):
        wait_until(lambda names=sections: reported(*names) == (setting, {state: "1"}), 60, f"INFO {sections} to report {state}")
    port = int(proxy.info("keyway")["metrics_port"])
    wait_until(lambda: web.Scrape(port)("keyway_durable_shards", durable=setting, state=state) == 1, 60, f"the metric to report {state}")


def test_an_idle_proxy_reports_whether_the_guarantee_holds(request):
    cluster = Cluster(1, 1, 60000)
    request.addfinalizer(cluster.stop)
    primary, replica = cluster.nodes
    meta = MetaCluster(1, LONG_TIMEOUTS)
    request.addfinalizer(meta.close)
    proxy = start_proxy(request, cluster, {"meta-nodes": meta.addresses(), "meta-secret": SECRET})
    assert_protection(proxy, "auto", "not_attached")

    meta.attach(cluster)
    assert_protection(proxy, "auto", "protected")
    with proxy.client() as c:
        for value in ("off", "0"):
            c.ok("CONFIG", "SET", "durable", value)
            assert_protection(proxy, "off", "off")
        c.ok("CONFIG", "SET", "durable", "auto")

    meta.nodes[0].kill()
    wait_until(lambda: proxy.info("metadata")["meta_link"] == "down", 30, "the proxy to notice")
    assert_protection(proxy, "auto", "protected")
    meta.nodes[0].start()

    replica.kill()
    assert_protection(proxy, "auto", "no_replica")
    primary.kill()
    assert_protection(proxy, "auto", "unknown")


def test_a_shard_without_replicas_is_unprotected(lone_primaries):
    wait_until(lambda: lone_primaries.proxy.info("keyway")["shards_unprotected"].startswith("no_replica=2,"), 30, "both shards")
