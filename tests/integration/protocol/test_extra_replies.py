"""A command to which a server replies twice must not shift the replies on a backend connection."""

import harness
from harness import Cluster, Proxy, newer_server


class MalformedDigest(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(1, program=newer_server("redis-8.8"))
        cls.addClassCleanup(cls.cluster.stop)
        cls.proxy = Proxy(cls.cluster, {"workers": 1})
        cls.addClassCleanup(cls.proxy.stop)

    @classmethod
    def tearDownClass(cls):
        pass

    def test_later_replies_stay_in_place(self):
        c = self.client()
        c.ok("SET", "key", "old")
        for value in ("new", "x" * (4 << 20)):
            for options in (("GET", "IFDEQ", "short"), ("ifdne", "short", "EX", 100, "get")):
                command = ("SET", "key", value, *options)
                self.assertEqual(c.pipeline([command, ("STRLEN", "key")])[1], 3)
                self.assertError(c(*command), "ERR")
                self.assertEqual(c.pipeline([("MULTI",), command, ("EXEC",), ("STRLEN", "key")])[3], 3)

    def test_valid_conditions_still_work(self):
        c = self.client()
        c.ok("SET", "key", "ifdeq")
        self.assertEqual(c("SET", "key", "a", "IFEQ", "ifdeq", "GET"), b"ifdeq")
        self.assertEqual(c("SET", "key", "b", "GET", "IFDEQ", c("DIGEST", "key")), b"a")
        self.assertEqual(c("GET", "key"), b"b")
