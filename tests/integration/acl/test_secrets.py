"""
No secret is ever shown: each one that there is (passwords of clients, nodes and the metadata service, those that
somebody types into a command) is a text of its own here, and looked for in everything that can be read afterwards.
"""

import os
import stat

import pytest

import harness
from harness import ReplyError, encode, wait_until
from meta_harness import MetaCluster

PLANTED = {
    name: "hush-%s-%s" % (name, os.urandom(6).hex())
    for name in ("front", "nodes", "meta", "masterauth", "masteruser", "key-pass", "typed", "asked", "acl", "migrate", "live", "late", "nested")
}
# What a reader may say at the proxy, beside everything that takes no argument.
READS = (
    "CONFIG GET *", "CONFIG GET *pass* *secret* *auth* *user*", "SLOWLOG GET -1", "CLIENT LIST", "CLIENT INFO", "INFO everything", "INFO all",
    "ACL LIST", "ACL USERS", "ACL GETUSER default", "ACL LOG", "LATENCY DOCTOR", "LATENCY LATEST", "MEMORY DOCTOR", "MEMORY STATS",
    "COMMAND LIST", "MODULE LIST", "FUNCTION LIST WITHCODE", "FUNCTION STATS", "PUBSUB CHANNELS", "CLUSTER NODES", "CLUSTER SLOTS",
    "KEYWAY STATUS", "KEYWAY CONFIG GET *", "KEYWAY PROXIES", "KEYWAY NODES", "KEYWAY SHARDS", "KEYWAY OPS", "KEYWAY HELP",
)  # fmt: skip
META_READS = (
    "CONFIG GET *", "CLIENT LIST", "INFO everything", "KEYWAY STATUS", "KEYWAY CONFIG GET *", "KEYWAY BACKUP", "KEYWAY PROXIES",
    "KEYWAY SCAN config 0", "KEYWAY SCAN proxies 0", "KEYWAY META LIST",
)  # fmt: skip
NODE_READS = ("SLOWLOG GET -1", "CLIENT LIST", "INFO everything", "ACL LIST", "ACL LOG")


@pytest.mark.core
class Secrets(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        s = PLANTED
        cls.cluster = harness.Cluster(1, 1, password=s["nodes"], config={"slowlog-log-slower-than": 0})
        cls.meta = MetaCluster(1, secret=s["meta"], directives={"loglevel": "debug", "cluster-password": s["nodes"]})
        cls.proxy = harness.Proxy(
            cls.cluster,
            {"requirepass": s["front"], "cluster-password": s["nodes"], "meta-secret": s["meta"], "meta-nodes": [n.addr for n in cls.meta.nodes],
             "slowlog-log-slower-than": 0, "slowlog-max-len": 10000, "loglevel": "debug", "workers": 2},
        )  # fmt: skip
        cls.monitor = cls.proxy.client()
        cls.monitor.ok("MONITOR")

    @classmethod
    def tearDownClass(cls):
        cls.monitor.close()
        try:
            super().tearDownClass()
        finally:
            cls.meta.close()

    def say(self):
        """Secrets in every place of a command where people put them."""
        s = PLANTED
        c = self.client()
        lines = (
            ("CONFIG", "SET", "masterauth", s["masterauth"]),
            ("CONFIG", "SET", "slowlog-max-len", 9999, "hz", 12, "MASTERAUTH", s["masterauth"], "masteruser", s["masteruser"]),
            ("CONFIG", "SET", "hz", 12, "tls-key-file-pass", s["key-pass"]),
            ("CONFIG", "SET", "masterauth"), ("CONFIG", "SET", "port", s["typed"]), ("CONFIG", "SET", "requirepass", "a\0" + s["typed"]),
            ("CONFIG", "SET", "meta-secret", s["typed"]), ("CONFIG", "SET", "masteruser", ""), ("CONFIG", "SET", "masterauth", s["nodes"]),
            ("ACL", "SETUSER", "somebody", "on", ">" + s["acl"], "+@all"), ("ACL", "DRYRUN", "default", "AUTH", s["acl"]),
            ("MIGRATE", "h", 1, "k", 0, 9, "AUTH", s["migrate"], "KEYS", "k"), ("MIGRATE", "h", 1, "k", 0, 9, "AUTH2", "u", s["migrate"]),
            ("KEYWAY", "CONFIG", "SET", "requirepass", s["live"]), ("KEYWAY", "CONFIG", "SET", "meta-secret", s["live"]),
            ("KEYWAY", "PUT", "config", "requirepass", s["live"]), ("HELLO", 3, "AUTH", "default", s["asked"]), ("HELLO", 2),
            ("EVAL", "return redis.call('CONFIG', 'SET', ARGV[1], ARGV[2])", 0, "masterauth", s["nested"]),
            ("EVAL", "return redis.call('AUTH', '%s')" % "x", 0), ("AUTH", s["typed"]), ("AUTH", "default", s["typed"]), ("AUTH", "u", s["typed"], "x"),
            ("MULTI",), ("CONFIG", "SET", "masterauth", s["typed"]), ("AUTH", s["typed"]), ("DISCARD",), ("AUTH", s["front"]),
        )  # fmt: skip
        for words in lines:
            reply = c(*words)
            if isinstance(reply, ReplyError):
                self.look("the answer to %r" % (words[:3],), reply.text.encode())
        late = self.client()
        late.ok("CONFIG", "SET", "requirepass", s["late"])
        late.ok("CONFIG", "SET", "requirepass", s["front"])

    def look(self, where, data, but=()):
        data = data if isinstance(data, bytes) else repr(data).encode()
        for name in PLANTED.keys() - set(but):
            secret = PLANTED[name]
            self.assertNotIn(secret.encode(), data, "%s shows the secret '%s'" % (where, name))

    def read_all(self, client, lines, where, but=()):
        for line in lines:
            client.send(encode(*line.split()))
            reply = client.read()
            self.assertFalse(isinstance(reply, ReplyError) and "unknown command" in reply.text, line)
            self.look("%s at %s" % (line, where), repr(reply).encode(), but)

    def test_nothing_shows_them(self):
        self.say()
        c = self.client()
        for resp in (2, 3):
            c.ok("HELLO", resp)
            self.read_all(c, READS, "the proxy")
        with self.meta.nodes[0].raw() as m:
            self.read_all(m, META_READS, "the metadata service")
        for node in self.cluster.nodes:
            with node.client() as n:
                # A node hides less itself: of scripts nothing, and Redis 7.0 no passwords of TLS keys.
                self.read_all(n, NODE_READS, "a node", but=("key-pass", "nested"))
        # Everything that was monitored.
        c.ok("ECHO", "the end")
        line = b""
        while b"the end" not in line:
            line = self.monitor.read()
            self.look("MONITOR", line)
        self.look("the log of the proxy", self.proxy.log().encode())
        for node in self.meta.nodes:
            with open(node.log_path, "rb") as f:
                self.look("the log of the metadata service", f.read())
        for node in self.cluster.nodes:
            with open(node.log_path, "rb") as f:
                self.look("the log of a node", f.read())
        for pid in [self.proxy.pid] + [n.pid for n in self.meta.nodes]:
            for name in ("cmdline", "environ"):
                with open("/proc/%d/%s" % (pid, name), "rb") as f:
                    self.look("/proc/PID/%s" % name, f.read())

    def test_whether_there_is_one_is_told(self):
        c = self.client()
        for name, value in (("requirepass", b"(redacted)"), ("cluster-password", b"(redacted)"), ("meta-secret", b"(redacted)"),
                            ("masterauth", b"(redacted)"), ("tls-client-key-file-pass", b""), ("port", b"%d" % self.proxy.port)):  # fmt: skip
            self.assertEqual(c.ok("CONFIG", "GET", name), [name.encode(), value])
        # Who copies it back is told, instead of locking everybody out.
        for name in ("requirepass", "masterauth"):
            self.assertError(c("CONFIG", "SET", name, "(redacted)"), "ERR CONFIG SET failed (possibly related to argument '%s')" % name)

    def test_from_the_environment_into_a_file_of_its_own(self):
        """No secret on the command line; CONFIG REWRITE takes the rights of others to a file that now holds one."""
        s = PLANTED
        path = os.path.join(harness.temp_dir("conf"), "keyway.conf")
        with open(path, "w") as f:
            f.write("port %d\ncluster-nodes %s\n" % (harness.free_port(), self.cluster.nodes[0].addr))
        os.chmod(path, 0o644)
        env = dict(os.environ, KEYWAY_REQUIREPASS=s["front"], KEYWAY_CLUSTER_PASSWORD=s["nodes"])
        with open(path) as f:
            port = int(f.read().split()[1])
        proxy = harness.Proxy(argv=[path], directives={"port": port, "requirepass": s["front"]}, env=env)
        self.addCleanup(proxy.stop)
        with proxy.client() as c:
            wait_until(lambda: c("SET", "key", "1") == b"OK", 15, "the nodes to take the password")
            c.ok("CONFIG", "REWRITE")
        with open(path) as f:
            self.assertIn('requirepass %s' % s["front"], f.read())
        self.assertEqual(stat.S_IMODE(os.stat(path).st_mode), 0o640)
        with open("/proc/%d/environ" % proxy.pid, "rb") as f:
            self.look("/proc/PID/environ", f.read())
