"""
KEYWAY CONFIG: settings of the whole. What a proxy would not take is refused, what is taken reaches every proxy, also one
that comes later, and who has it can be seen.
"""

import os

import pytest

import harness
from harness import wait_until
from meta_harness import MetaCluster, pairs


@pytest.mark.core
class LiveSettings(harness.ProxyTest):
    PRIMARIES = 1

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(1)
        cls.meta = MetaCluster(1)
        cls.directives = {"meta-nodes": [n.addr for n in cls.meta.nodes], "meta-secret": cls.meta.secret, "workers": 1}
        cls.proxy = harness.Proxy(cls.cluster, dict(cls.directives, **{"slowlog-max-len": 11}))

    @classmethod
    def tearDownClass(cls):
        try:
            super().tearDownClass()
        finally:
            cls.meta.close()

    def tearDown(self):
        node = self.meta.nodes[0]
        names = node("KEYWAY", "CONFIG", "GET", "*")[::2]
        if names:
            node("KEYWAY", "CONFIG", "DEL", *names)

    def value(self, proxy, name="slowlog-max-len"):
        with proxy.client() as c:
            return c.ok("CONFIG", "GET", name)[1].decode()

    def known(self, name, at=None):
        """What KEYWAY CONFIG GET says of a setting."""
        found = at("KEYWAY", "CONFIG", "GET", name) if at else self.client().ok("KEYWAY", "CONFIG", "GET", name)
        return pairs(found[1]) if found else None

    def test_what_no_proxy_would_take(self):
        c = self.client()
        for words, error in (
            (("nosuch", "1"), "ERR Unknown option"),
            (("slowlog-max-lem", "1"), "ERR Unknown option"),
            (("slowlog-max-len", "many"), "ERR CONFIG SET failed"),
            (("slowlog-max-len", "-5"), "ERR CONFIG SET failed"),
            (("port", "1"), "ERR CONFIG SET failed"),
            (("requirepass", "x"), "ERR 'requirepass' is a secret"),
            (("slowlog-max-len",), "ERR wrong number of arguments"),
            (("slowlog-max-len", "1", "2"), "ERR syntax error"),
        ):
            with self.subTest(words=words):
                self.assertError(c("KEYWAY", "CONFIG", "SET", *words), error)
        self.assertEqual(c("KEYWAY", "CONFIG", "GET", "*"), [])

    def test_everywhere(self):
        other = self.start_proxy(self.directives)
        c = self.client()
        self.assertEqual(c("KEYWAY", "CONFIG", "SET", "slowlog-max-len", "77"), b"OK")
        for proxy in (self.proxy, other):
            wait_until(lambda: self.value(proxy) == "77", 10, "the setting to be applied")
        wait_until(lambda: len(self.known("slowlog-max-len")["applied"]) == 2, 10, "both to have said so")
        self.assertEqual(self.known("slowlog-max-len")["missing"], [])
        self.assertEqual(self.known("slowlog-max-len")["value"], "77")
        late = self.start_proxy(self.directives)
        wait_until(lambda: self.value(late) == "77", 10, "the setting to be applied by one that comes later")
        # Each has its own value again.
        self.assertEqual(c("KEYWAY", "CONFIG", "DEL", "slowlog-max-len"), 1)
        for proxy, own in ((self.proxy, "11"), (other, "128"), (late, "128")):
            wait_until(lambda: self.value(proxy) == own, 10, "its own value to come back")

    def test_at_a_metadata_node(self):
        """It does not know the settings of proxies, and names one that does."""
        with self.meta.nodes[0].raw() as m:
            wait_until(lambda: m("KEYWAY", "PROXIES"), 10, "the proxy to register")
            reply = m("KEYWAY", "CONFIG", "SET", "slowlog-max-len", "5")
            self.assertError(reply, "ERR settings are validated by the proxies")
            self.assertIn(self.proxy.addr if hasattr(self.proxy, "addr") else ":%d" % self.proxy.port, reply.text)
            self.assertError(m("KEYWAY", "PUT", "config", "requirepass", "x"), "ERR 'requirepass' is a secret")
            # Written past the proxies: seen to be nobody's, with the reason.
            m.ok("KEYWAY", "PUT", "config", "nosuch", "1")
        wait_until(lambda: "Unknown option" in str(self.known("nosuch", self.meta.nodes[0])["missing"]), 10, "the proxy's refusal")
        self.assertEqual(self.known("nosuch")["applied"], [])

    def test_one_number_of_databases(self):
        """A proxy with another number than the whole does not start; those that run go on."""

        def ends(whole, **own):
            log = os.path.join(harness.temp_dir("databases"), "log")
            settings = dict(self.directives, port=harness.free_port(), **{"cluster-nodes": self.cluster.addresses()}, **own)
            with open(log, "wb") as out:
                proc = harness.spawn([harness.bin_path("keyway-proxy")] + harness.directive_args(settings), out, out)
                self.assertEqual(proc.wait(20), 1)
            with open(log, encoding="utf-8") as text:
                self.assertIn("'%s' is %s on this proxy but %s in the cluster" % (*list(own.items())[0], whole), text.read())

        ends(16, databases=1)
        ends('""', **{"databases-spread": "1"})
        with self.meta.nodes[0].raw() as m:
            m.ok("KEYWAY", "PUT", "config", "databases", "1")
        ends(1, databases=16)
        one = self.start_proxy(dict(self.directives, databases=1))
        wait_until(lambda: len(self.known("databases")["applied"]) == 2, 10, "both proxies to have read it")
        for proxy, number in ((one, "1"), (self.proxy, "16")):
            self.assertEqual(self.value(proxy, "databases"), number)
