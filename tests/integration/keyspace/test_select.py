"""SELECT succeeds while the cluster has a temporary problem, because some clients continue in database 0 if it fails.

test_users.py covers a client that cannot log in yet.
"""

import harness
from cli_harness import AttachedTest
from harness import wait_until
from meta_harness import SECRET, pairs


class Select(AttachedTest):
    shards = {"primaries": 1, "replicas": 0}

    def start_proxy(self):
        directives = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "request-timeout": 500}
        proxy = harness.Proxy(self.cluster, directives, wait=False)
        self.addCleanup(proxy.stop)
        return proxy

    def assertSelects(self, proxy):
        """Sends SELECT as the first command of the first connection that the proxy accepts."""
        with wait_until(proxy.client, what="the proxy to listen") as c:
            self.assertEqual(c("SELECT", 3), b"OK")
            self.assertIn(b" db=3 ", c.ok("CLIENT", "INFO"))

    def test_select_always_succeeds(self):
        proxy = self.start_proxy()
        self.assertSelects(proxy)
        with proxy.client() as admin:
            wait_until(lambda: admin("CLIENT", "PAUSE", 60000, "WRITE") == b"OK")
            self.assertSelects(proxy)
            admin.ok("CLIENT", "UNPAUSE")
            admin.ok("CLIENT", "PAUSE", 1000, "ALL")  # longer than request-timeout
            self.assertSelects(proxy)
            admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 600)
            self.assertSelects(proxy)
            admin.ok("KEYWAY", "DRAIN", "CANCEL")
            admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 0)

        def is_drained():
            with proxy.client() as c:
                return pairs(c.ok("KEYWAY", "DRAIN", "STATUS"))["state"] == "drained"

        wait_until(is_drained, what="the drain")
        self.assertSelects(proxy)

        for process in (self.meta.leader(), self.cluster.nodes[0]):
            process.kill()
            self.assertSelects(proxy)
            self.assertSelects(self.start_proxy())
