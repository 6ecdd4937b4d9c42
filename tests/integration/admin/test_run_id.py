"""INFO identifies the cluster in run_id, and the process in proxy_id."""

import pytest

import harness
from harness import free_port, parse_info, wait_until


@pytest.mark.core
@pytest.mark.ci
class RunId(harness.ProxyTest):
    PRIMARIES = 1
    REPLICAS = 1

    def test_all_proxies_of_a_cluster_report_the_same(self):
        proxies = [self.start_proxy({"cluster-port": free_port()}) for _ in range(2)]
        (run_id,) = {proxy.info("server")["run_id"] for proxy in (self.proxy, *proxies)}
        self.assertRegex(run_id, "^[0-9a-f]{40}$")
        self.assertEqual(len({proxy.info("metadata")["proxy_id"] for proxy in proxies}), 2)
        self.assertNotEqual(self.start_lone_proxy().info("server")["run_id"], run_id)

        # A cluster client would take two nodes with one run ID for the same node.
        clients = [self.enterContext(proxy.cluster_client()) for proxy in proxies]
        self.assertEqual(len({parse_info(client.ok("INFO", "server"))["run_id"] for client in clients}), 2)

        self.cluster.failover(0)
        wait_until(lambda: self.client()("SET", "k", 1) == b"OK", what="the new primary")
        self.assertEqual({proxy.info("server")["run_id"] for proxy in (self.proxy, self.start_proxy())}, {run_id})
