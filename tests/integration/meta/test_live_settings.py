"""KEYWAY CONFIG manages cluster-wide settings. Invalid settings are rejected. Valid ones reach every proxy, including
those that start later, and the service reports which proxies have applied them.
"""

import os

import pytest

import harness
from harness import wait_until
from meta_harness import MetaCluster, pairs


class LiveSettingsTest(harness.ProxyTest):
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

    def setting_status(self, name, at=None):
        """Returns a setting's entry in KEYWAY CONFIG GET, or None."""
        found = at("KEYWAY", "CONFIG", "GET", name) if at else self.client().ok("KEYWAY", "CONFIG", "GET", name)
        return pairs(found[1]) if found else None


@pytest.mark.core
class LiveSettings(LiveSettingsTest):
    def test_rejects_invalid_settings(self):
        c = self.client()
        for args, error in (
            (("nosuch", "1"), "ERR Unknown option"),
            (("slowlog-max-lem", "1"), "ERR Unknown option"),
            (("slowlog-max-len", "many"), "ERR CONFIG SET failed"),
            (("slowlog-max-len", "-5"), "ERR CONFIG SET failed"),
            (("port", "1"), "ERR CONFIG SET failed"),
            (("requirepass", "x"), "ERR 'requirepass' is a secret"),
            (("slowlog-max-len",), "ERR wrong number of arguments"),
            (("slowlog-max-len", "1", "2"), "ERR syntax error"),
        ):
            with self.subTest(args=args):
                self.assertError(c("KEYWAY", "CONFIG", "SET", *args), error)
        self.assertEqual(c("KEYWAY", "CONFIG", "GET", "*"), [])

    def test_setting_reaches_every_proxy(self):
        other = self.start_proxy(self.directives)
        c = self.client()
        self.assertEqual(c("KEYWAY", "CONFIG", "SET", "slowlog-max-len", "77"), b"OK")
        for proxy in (self.proxy, other):
            wait_until(lambda: self.value(proxy) == "77", 10, "the setting to be applied")
        wait_until(lambda: len(self.setting_status("slowlog-max-len")["applied"]) == 2, 10, "both proxies to acknowledge")
        self.assertEqual(self.setting_status("slowlog-max-len")["missing"], [])
        self.assertEqual(self.setting_status("slowlog-max-len")["value"], "77")
        late = self.start_proxy(self.directives)
        wait_until(lambda: self.value(late) == "77", 10, "the new proxy to apply the setting")
        # Each proxy reverts to its local value.
        self.assertEqual(c("KEYWAY", "CONFIG", "DEL", "slowlog-max-len"), 1)
        for proxy, local in ((self.proxy, "11"), (other, "128"), (late, "128")):
            wait_until(lambda: self.value(proxy) == local, 10, "the local value to be restored")

    def test_set_on_metadata_node(self):
        """A metadata node cannot validate proxy settings, so its error refers the client to a proxy."""
        with self.meta.nodes[0].raw() as m:
            wait_until(lambda: m("KEYWAY", "PROXIES"), 10, "the proxy to register")
            reply = m("KEYWAY", "CONFIG", "SET", "slowlog-max-len", "5")
            self.assertError(reply, "ERR settings are validated by the proxies")
            self.assertIn(self.proxy.addr if hasattr(self.proxy, "addr") else ":%d" % self.proxy.port, reply.text)
            self.assertError(m("KEYWAY", "PUT", "config", "requirepass", "x"), "ERR 'requirepass' is a secret")
            # A setting that bypasses validation is reported as not applied, with the reason.
            m.ok("KEYWAY", "PUT", "config", "nosuch", "1")
        wait_until(lambda: "Unknown option" in str(self.setting_status("nosuch", self.meta.nodes[0])["missing"]), 10, "the proxy's error")
        self.assertEqual(self.setting_status("nosuch")["applied"], [])


@pytest.mark.core
class DatabaseCount(LiveSettingsTest):
    """Uses its own metadata service, because the proxies that exit stay registered."""

    def test_database_count_must_match_cluster(self):
        """A proxy whose database count differs from the cluster's does not start. Running proxies continue."""

        def assert_exits(cluster_value, **local):
            log = os.path.join(harness.temp_dir("databases"), "log")
            settings = dict(self.directives, port=harness.free_port(), **{"cluster-nodes": self.cluster.addresses()}, **harness.LOGIN, **local)
            with open(log, "wb") as out:
                proc = harness.spawn([harness.bin_path("keyway-proxy")] + harness.directive_args(settings), out, out)
                self.assertEqual(proc.wait(20), 1)
            with open(log, encoding="utf-8") as text:
                self.assertIn("'%s' is %s on this proxy but %s in the cluster" % (*list(local.items())[0], cluster_value), text.read())

        assert_exits(16, databases=1)
        assert_exits('""', **{"databases-spread": "1"})
        with self.meta.nodes[0].raw() as m:
            m.ok("KEYWAY", "PUT", "config", "databases", "1")
        assert_exits(1, databases=16)
        one = self.start_proxy(dict(self.directives, databases=1))
        wait_until(lambda: len(self.setting_status("databases")["applied"]) == 2, 10, "both proxies to have read it")
        for proxy, number in ((one, "1"), (self.proxy, "16")):
            self.assertEqual(self.value(proxy, "databases"), number)
