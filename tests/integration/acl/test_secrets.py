"""Secrets never appear in replies, logs or /proc.

Each secret (client, node and metadata service passwords, and passwords in command arguments) is a unique string. The
tests search all readable output for these strings.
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
# Commands whose replies could leak a secret.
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

    def send_secrets(self):
        """Sends secrets in every argument position where a user might put one."""
        s = PLANTED
        c = self.client()
        lines = (
            ("CONFIG", "SET", "masterauth", s["masterauth"]),
            ("CONFIG", "SET", "slowlog-max-len", 9999, "hz", 12, "MASTERAUTH", s["masterauth"], "masteruser", s["masteruser"]),
            ("CONFIG", "SET", "hz", 12, "tls-key-file-pass", s["key-pass"]),
            ("CONFIG", "SET", "masterauth"), ("CONFIG", "SET", "port", s["typed"]), ("CONFIG", "SET", "requirepass", "a\0" + s["typed"]),
            ("CONFIG", "SET", "meta-secret", s["typed"]), ("CONFIG", "SET", "masteruser", "keyway"), ("CONFIG", "SET", "masterauth", s["nodes"]),
            ("ACL", "SETUSER", "somebody", "on", ">" + s["acl"], "+@all"), ("ACL", "DRYRUN", "default", "AUTH", s["acl"]),
            ("MIGRATE", "h", 1, "k", 0, 9, "AUTH", s["migrate"], "KEYS", "k"), ("MIGRATE", "h", 1, "k", 0, 9, "AUTH2", "u", s["migrate"]),
            ("KEYWAY", "CONFIG", "SET", "requirepass", s["live"]), ("KEYWAY", "CONFIG", "SET", "meta-secret", s["live"]),
            ("KEYWAY", "PUT", "config", "requirepass", s["live"]), ("HELLO", 3, "AUTH", "default", s["asked"]), ("HELLO", 2),
            ("EVAL", "return redis.call('CONFIG', 'SET', ARGV[1], ARGV[2])", 0, "masterauth", s["nested"]),
            ("EVAL", "return redis.call('AUTH', '%s')" % "x", 0), ("AUTH", s["typed"]), ("AUTH", "default", s["typed"]), ("AUTH", "u", s["typed"], "x"),
            ("FENCED", "lock", 1, "AUTH", s["typed"]), ("FENCED", "lock", 1, "CONFIG", "SET", "masterauth", s["typed"]),
            ("FENCED", "lock", 1, "FENCED", "lock", 1, "HELLO", 3, "AUTH", "default", s["asked"]),
            ("MULTI",), ("CONFIG", "SET", "masterauth", s["typed"]), ("AUTH", s["typed"]), ("DISCARD",), ("AUTH", s["front"]),
        )  # fmt: skip
        for args in lines:
            reply = c(*args)
            if isinstance(reply, ReplyError):
                self.assert_no_secrets("the reply to %r" % (args[:3],), reply.text.encode())
        late = self.client()
        late.ok("CONFIG", "SET", "requirepass", s["late"])
        late.ok("CONFIG", "SET", "requirepass", s["front"])

    def assert_no_secrets(self, source, data, allowed=()):
        data = data if isinstance(data, bytes) else repr(data).encode()
        for name in PLANTED.keys() - set(allowed):
            secret = PLANTED[name]
            self.assertNotIn(secret.encode(), data, "%s shows the secret '%s'" % (source, name))

    def check_replies(self, client, lines, source, allowed=()):
        for line in lines:
            client.send(encode(*line.split()))
            reply = client.read()
            self.assertFalse(isinstance(reply, ReplyError) and "unknown command" in reply.text, line)
            self.assert_no_secrets("%s at %s" % (line, source), repr(reply).encode(), allowed)

    def test_secrets_never_appear_in_output(self):
        self.send_secrets()
        c = self.client()
        for resp in (2, 3):
            c.ok("HELLO", resp)
            self.check_replies(c, READS, "the proxy")
        with self.meta.nodes[0].raw() as m:
            self.check_replies(m, META_READS, "the metadata service")
        for node in self.cluster.nodes:
            with node.client() as n:
                # Nodes redact less: nothing in scripts and, in Redis 7.0, no TLS key passphrases.
                self.check_replies(n, NODE_READS, "a node", allowed=("key-pass", "nested"))
        # Check all MONITOR output.
        c.ok("ECHO", "the end")
        line = b""
        while b"the end" not in line:
            line = self.monitor.read()
            self.assert_no_secrets("MONITOR", line)
        self.assert_no_secrets("the log of the proxy", self.proxy.log().encode())
        for node in self.meta.nodes:
            with open(node.log_path, "rb") as f:
                self.assert_no_secrets("the log of the metadata service", f.read())
        for node in self.cluster.nodes:
            with open(node.log_path, "rb") as f:
                self.assert_no_secrets("the log of a node", f.read())
        for pid in [self.proxy.pid] + [n.pid for n in self.meta.nodes]:
            for name in ("cmdline", "environ"):
                with open("/proc/%d/%s" % (pid, name), "rb") as f:
                    self.assert_no_secrets("/proc/PID/%s" % name, f.read())

    def test_set_secrets_are_redacted_in_config_get(self):
        c = self.client()
        for name, value in (("requirepass", b"(redacted)"), ("cluster-password", b"(redacted)"), ("meta-secret", b"(redacted)"),
                            ("masterauth", b"(redacted)"), ("sentinel-password", b""), ("port", b"%d" % self.proxy.port)):  # fmt: skip
            self.assertEqual(c.ok("CONFIG", "GET", name), [name.encode(), value])
        # Setting the placeholder as a password fails instead of locking out every client.
        for name in ("requirepass", "masterauth"):
            self.assertError(c("CONFIG", "SET", name, "(redacted)"), "ERR CONFIG SET failed (possibly related to argument '%s')" % name)

    def test_rewrite_protects_secrets_from_environment(self):
        """Secrets can come from the environment. CONFIG REWRITE then makes the file unreadable to others."""
        s = PLANTED
        path = os.path.join(harness.temp_dir("conf"), "keyway.conf")
        with open(path, "w") as f:
            f.write("port %d\ncluster-nodes %s\ncluster-username keyway\n" % (harness.free_port(), self.cluster.nodes[0].addr))
        os.chmod(path, 0o644)
        env = dict(os.environ, KEYWAY_REQUIREPASS=s["front"], KEYWAY_CLUSTER_PASSWORD=s["nodes"])
        with open(path) as f:
            port = int(f.read().split()[1])
        proxy = harness.Proxy(argv=[path], directives={"port": port, "requirepass": s["front"]}, env=env)
        self.addCleanup(proxy.stop)
        with proxy.client() as c:
            wait_until(lambda: c("SET", "key", "1") == b"OK", 15, "the nodes to accept the password")
            c.ok("CONFIG", "REWRITE")
        with open(path) as f:
            self.assertIn('requirepass %s' % s["front"], f.read())
        self.assertEqual(stat.S_IMODE(os.stat(path).st_mode), 0o640)
        with open("/proc/%d/environ" % proxy.pid, "rb") as f:
            self.assert_no_secrets("/proc/PID/environ", f.read())
