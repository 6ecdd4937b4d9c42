"""Deployments and sample data for the tests of backups and restores."""

import os
import random
import subprocess
from pathlib import Path

import harness
from cli_harness import CliTest
from harness import Cluster, Proxy, ReplyError, bin_path, slot_of, temp_dir, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster, pairs

MB = 1024 * 1024


class Deployment:
    """A cluster with a metadata service and a proxy."""

    def __init__(self, add_cleanup, primaries, replicas=0, machine=harness.LOCAL, directives=None, meta_directives=None, **options):
        self.cluster = Cluster(primaries, replicas, node_timeout=60000, machines=[machine] * primaries * (1 + replicas), **options)
        add_cleanup(self.cluster.stop)
        self.primaries = self.cluster.nodes[:primaries]
        self.meta = MetaCluster(1, {**LONG_TIMEOUTS, **(meta_directives or {})}, machines=[machine])
        add_cleanup(self.meta.close)
        self.keyway("ATTACH", self.cluster.nodes[0]("CLUSTER", "NODES"))
        directives = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 60000, **(directives or {})}
        self.proxy = Proxy(self.cluster.addresses(), directives, machine=machine)
        add_cleanup(self.proxy.stop)
        wait_until(lambda: self.proxy.info("metadata")["meta_cross_slot_writes"] == "enabled", 60, "cross-slot writes")

    def __call__(self, *args, db=0):
        with self.proxy.client() as client:
            client.ok("SELECT", db)
            return client.ok(*args)

    def keyway(self, *args):
        return self.meta.leader().keyway(*args)

    def clear(self):
        self("FLUSHALL")
        self("FUNCTION", "FLUSH")
        for name in self.families():
            self("KEYWAY", "FAMILY", "DEL", name, "FORCE")

    def signal_proxy(self, number):
        os.kill(self.proxy.pid, number)

    def families(self):
        return [pairs(family)["name"] for family in self("KEYWAY", "FAMILY", "LIST")]

    def token(self, name="job"):
        token = self("LOCK", "ACQUIRE", name, "OWNER", "me", "PX", 600000)
        self("LOCK", "RELEASE", name, "OWNER", "me")
        return token

    def contents(self):
        """Returns the value and the expiry time of every stored key."""
        found = {}
        for node in self.primaries:
            with node.client() as client:
                for key in client.ok("KEYS", "*"):
                    if not key.startswith(b"keyway:"):
                        found[key] = (read_value(client, key), client.ok("PEXPIRETIME", key))
        return found


def read_value(client, key):
    kind = bytes(client.ok("TYPE", key))
    if kind == b"hash":
        values = client.ok("HGETALL", key)
        return dict(zip(values[::2], values[1::2])), str(client("HPEXPIRETIME", key, "FIELDS", 2, "expiring", "kept"))
    if kind == b"set":
        return sorted(client.ok("SMEMBERS", key))
    if kind == b"stream":
        return client.ok("XRANGE", key, "-", "+"), client.ok("XINFO", "GROUPS", key), client.ok("XPENDING", key, "group")
    reads = {b"string": ("GET",), b"list": ("LRANGE", 0, -1), b"zset": ("ZRANGE", 0, -1, "WITHSCORES"), b"vectorset": ("VCARD",)}
    name, *args = reads.get(kind, ("DUMP",))
    return client.ok(name, key, *args)


def write_if_supported(deployment, *args):
    """Runs a command that only some servers have, directly on its key's node."""
    with deployment.cluster.owner(slot_of(args[1])).client() as client:
        reply = client(*args)
    assert not isinstance(reply, ReplyError) or "unknown command" in str(reply) or args[2] == "IDMP", reply


def write_every_encoding(source):
    rng = random.Random(1)
    numbers = [0, 127, 128, -1, 4095, -4096, 4096, 32767, -32769, 2**23, -(2**23), 2**31, -(2**31) - 1, 2**63 - 1, -(2**63)]
    elements = numbers + [rng.randbytes(size) for size in (0, 63, 64, 125, 126, 4095, 4096, 16377, 16378, 16379)]
    for n, value in enumerate(elements):
        source("SET", "string:%d" % n, value)
    source("MSET", "", "empty name", b"\0\r\n\xff", "binary name", "12345", "numeric name", "long" * 100, "compressed name")
    source("SET", "compressed", "abc" * 1000, "EX", 3600)
    source("PFADD", "visitors", *range(100))
    for size in (3, 600):
        source("RPUSH", "list:%d" % size, *range(size))
        source("SADD", "numbers:%d" % size, *range(size))
        source("SADD", "set:%d" % size, *("m%d" % n for n in range(size)))
        source("ZADD", "zset:%d" % size, *(arg for n in range(size) for arg in (n / 3, "m%d" % n)))
        for name in ("hash:%d" % size, "fields:%d" % size):
            source("HSET", name, "expiring", 1, "kept", 2, *range(2 * size))
        write_if_supported(source, "HPEXPIRE", "fields:%d" % size, 3600000, "FIELDS", 1, "expiring")
    for n in range(1, 250):
        source("XADD", "stream", "%d-0" % n, "n", n)
    source("XGROUP", "CREATE", "stream", "group", 0)
    source("XREADGROUP", "GROUP", "group", "reader", "COUNT", 5, "STREAMS", "stream", ">")
    write_if_supported(source, "XNACK", "stream", "group", "FAIL", "IDS", 1, "2-0")
    write_if_supported(source, "XADD", "stream", "IDMP", "producer", "first", "*", "n", 0)
    write_if_supported(source, "ARSET", "array", 5, "short", 12, 1.5, "a string that is stored separately")
    write_if_supported(source, "ARINSERT", "ring", "a", "b")
    write_if_supported(source, "VADD", "vectors", "VALUES", 2, 0.5, 1.5, "point")

    # These are large enough to be sent in pieces.
    padding = rng.randbytes(5 * MB)
    source("SET", "large:random", padding, "EX", 3600)
    source("SET", "large:compressed", b"".join(rng.randbytes(rng.randrange(1, 6000)) * 3 for _ in range(600)))
    source("RPUSH", "large:list", *elements, padding, *range(3000))
    source("SADD", "large:set", *range(-300, 51000))
    source("ZADD", "large:zset", "inf", padding, "-inf", "low", *(arg for n in range(300) for arg in (n / 7, n)))
    for name in ("large:hash", "large:fields"):
        source("HSET", name, "expiring", 1, "kept", padding, *range(600))
    write_if_supported(source, "HPEXPIRE", "large:fields", 3600000, "FIELDS", 1, "expiring")
    source("EXPIRE", "large:hash", 3600)


class BackupTest(CliTest):
    @classmethod
    def setUpClass(cls):
        pass

    def setUp(self):
        self.directory = Path(temp_dir("backup")) / "backup"

    def backup(self, *args):
        return self.cli("backup", self.directory, *args, meta=self.source.meta.addresses())

    def restore(self, *args, into=None):
        return self.cli("restore", self.directory, *args, meta=(into or self.target).meta.addresses())

    def verify(self, *args):
        return self.cli("backup", "verify", self.directory, *args, meta=False)

    def start(self, command, deployment):
        words = (command, str(self.directory)) if isinstance(command, str) else command
        argv = [bin_path("keyway-cli"), *words, "--meta", ",".join(deployment.meta.addresses())]
        process = subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env={**os.environ, "KEYWAY_META_SECRET": SECRET})
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def configure(self, nodes, name, value):
        for node in nodes:
            self.addCleanup(node, "CONFIG", "SET", name, node("CONFIG", "GET", name)[1])
            node("CONFIG", "SET", name, value)

    def assertSameContents(self, actual, expected):
        self.assertEqual([key for key in {*actual, *expected} if actual.get(key) != expected.get(key)], [])
