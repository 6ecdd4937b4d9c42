"""What a change of one ACL user costs the metadata service and the proxies, at each format level."""

import os
from pathlib import Path

import pytest

from harness import Cluster, Proxy, wait_until
from meta_harness import LEVEL_1, LONG_TIMEOUTS, SECRET, MetaCluster

pytestmark = [pytest.mark.core, pytest.mark.long, pytest.mark.once]

MB = 1 << 20
PATTERNS = ["~%d:%s*" % (number, "p" * 990) for number in range(100)]  # 100 KB


class Deployment:
    """A shard, an upgraded metadata node that was created at this level, and two proxies."""

    def __init__(self, request, level):
        cluster = Cluster(1, 0, 60000)
        request.addfinalizer(cluster.stop)
        meta = MetaCluster(1, LONG_TIMEOUTS, env=LEVEL_1 if level == 1 else None)
        request.addfinalizer(meta.close)
        meta.attach(cluster)
        (self.node,) = meta.nodes
        self.node.env = None
        self.node.restart()
        meta.leader()
        self.proxies = [Proxy(None, {"meta-nodes": meta.addresses(), "meta-secret": SECRET, "workers": 1}) for _ in range(2)]
        for proxy in self.proxies:
            request.addfinalizer(proxy.stop)
        self.first, self.second = (proxy.client() for proxy in self.proxies)
        for client in (self.first, self.second):
            request.addfinalizer(client.close)
            wait_until(lambda client=client: client("ACL", "DELUSER", "nobody") == 0, 60, "the users to be loaded")
        assert self.node.status()["format_level"] == level

    def add_large_users(self, count):
        for number in range(count):
            self.first.ok("ACL", "SETUSER", "team%d" % number, *PATTERNS)

    def wait_same_users(self):
        wait_until(lambda: self.first("ACL", "LIST") == self.second("ACL", "LIST"), 60, "both proxies to have the same users")

    def version(self):
        return self.node.keyway("VERSION", "users", "of-all-proxies")

    def log_files(self):
        return [path for path in Path(self.node.data).rglob("*") if path.name[0].isdigit() or path.name.startswith("open-")]


def test_level_2_logs_and_sends_only_the_changed_user(request):
    deployment = Deployment(request, 2)
    deployment.add_large_users(5)
    before = deployment.version()
    for number in range(20):
        deployment.first.ok("ACL", "SETUSER", "guest", "on", "resetpass", ">password%d" % number)
    assert deployment.first("ACL", "DELUSER", "team0", "team1", "nobody") == 2
    deployment.wait_same_users()

    _, kind, changes = deployment.node.keyway("USERS", "SINCE", before)
    assert (kind, [line.split()[1] for line in changes.splitlines()]) == (b"changes", [b"guest"] * 20 + [b"team0", b"team1"])
    assert sum(path.read_bytes().count(b"user team4 ") for path in deployment.log_files()) == 1


def test_level_1_limits_the_log_by_its_bytes(request):
    deployment = Deployment(request, 1)
    deployment.add_large_users(9)
    for number in range(100):  # 90 MB in far fewer entries than 'snapshot-entries'
        deployment.node.keyway("USERS", "CHANGE", deployment.version(), "user guest id=1 on >password%d" % number)
    wait_until(lambda: deployment.second("AUTH", "guest", "password99") == b"OK", 60, "the last change")

    def logged_bytes():
        return sum(path.stat().st_size for path in deployment.log_files() if path.name[0].isdigit())

    assert int(deployment.node.info()["snapshot_index"]) > 0
    wait_until(lambda: logged_bytes() < 60 * MB, 60, "the old segments to be deleted")
    deployment.node.env = LEVEL_1
    deployment.node.restart()
    assert b">password99" in wait_until(lambda: deployment.node.keyway("LINEAR", "GET", "users", "of-all-proxies"), 60, "a rollback")


@pytest.mark.parametrize("level", [1, 2])
def test_limits_conflicts_and_retries(request, level):
    deployment = Deployment(request, level)
    deployment.add_large_users(10)
    assert "would exceed the 1 MB limit" in deployment.first("ACL", "SETUSER", "one-more", *PATTERNS).text
    assert deployment.first("ACL", "GETUSER", "one-more") is None

    many = ["user%d" % number for number in range(70)]  # more than one change can carry
    deployment.first.ok("ACL", "DELUSER", *("team%d" % number for number in range(10)))
    for name in many:
        deployment.second.ok("ACL", "SETUSER", name)
    assert deployment.first("ACL", "DELUSER", *many[1:]) == 69
    deployment.wait_same_users()
    assert deployment.second("ACL", "USERS") == [b"default", b"user0"]

    version, request_id = deployment.version(), os.urandom(16).hex()
    change = ("KEYWAY", "ID", request_id, "USERS", "CHANGE", version, "delete user0")
    with deployment.node.raw() as c:
        assert c.ok(*change) == c.ok(*change) == deployment.version()
        assert c("KEYWAY", "USERS", "CHANGE", version, "user late").code == "CONFLICT"
        assert "a change has up to 64 lines" in c("KEYWAY", "USERS", "CHANGE", deployment.version(), "delete default").text
    wait_until(lambda: deployment.first("ACL", "USERS") == [b"default"], 60, "the deletion")
