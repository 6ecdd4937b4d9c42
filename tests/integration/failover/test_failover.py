"""Redis Cluster's own failover, seen through the proxy. Clients keep their connections and reads are retried
transparently, as are the writes that the new primary provably lacks. Unsent requests wait for the new primary.

Tests that need requests to be delivered but not executed freeze the node before killing it.
"""

import pytest

import harness


class Base(harness.ProxyTest):
    """The timeout allows for a second election, which starts after at least four node timeouts."""

    NODE_TIMEOUT = 1000
    REPLICAS = 1
    DIRECTIVES = {"workers": 2, "request-timeout": int(25000 * min(2, harness.TIME_SCALE))}

    def setUp(self):
        self.cluster.heal()

    def wait_replicated(self, primary):
        """Waits until the replicas have caught up with the primary."""

        def same():
            offset = primary.info("replication")["master_repl_offset"]
            replicas = self.cluster.replicas_of(primary)
            return bool(replicas) and all(r.info("replication")["master_repl_offset"] == offset for r in replicas)

        harness.wait_until(same, 10, "the replica to have everything")


class InFlight(Base):
    """Requests sent to a frozen node. The node timeout must outlast sending them."""

    NODE_TIMEOUT = int(2500 * min(2, harness.TIME_SCALE))

    def freeze_with(self, shard, client, data):
        """Freezes the shard's primary, sends `data` and waits until it is in the node's receive buffer."""
        primary = self.cluster.primary_of(shard)
        self.wait_replicated(primary)
        primary.freeze()
        client.send(data)
        primary.wait_received(len(data))
        return primary

    def test_reads_in_flight_are_retried_silently(self):
        c = self.client()
        keys = [self.cluster.key(0, "r%d" % i) for i in range(200)]
        self.assertNoErrors(c.pipeline([("SET", k, "v" + k) for k in keys]))
        primary = self.freeze_with(0, c, b"".join(harness.encode("GET", k) for k in keys))
        primary.kill()
        self.assertEqual(c.read_n(len(keys)), [b"v" + k.encode() for k in keys])

    @pytest.mark.core
    @pytest.mark.long
    def test_writes_in_flight_run_once_and_in_order(self):
        c = self.client()
        key = self.cluster.key(1, "counter-in-flight")
        c.ok("SET", key, 100)
        primary = self.freeze_with(1, c, harness.encode("INCR", key) * 30)
        primary.kill()
        self.assertEqual(c.read_n(30), list(range(101, 131)))
        self.assertEqual(c("GET", key), b"130")

    def test_mixed_pipeline_keeps_its_order(self):
        c = self.client()
        key = self.cluster.key(2, "mixed")
        other = self.cluster.key(0, "other")
        c.ok("SET", key, "old")
        c.ok("SET", other, "there")
        data = [("GET", key), ("SET", key, "new" * 2000), ("GET", key), ("STRLEN", key)]
        primary = self.freeze_with(2, c, b"".join(harness.encode(*x) for x in data))
        c.cmd("GET", other)
        primary.kill()
        self.assertEqual(c.read_n(5), [b"old", b"OK", b"new" * 2000, 6000, b"there"])


class Failover(Base):
    NODE_TIMEOUT = 1000

    def test_unsent_requests_wait_for_new_primary(self):
        c = self.client()
        key = self.cluster.key(0, "waiting")
        c.ok("SET", key, 1)
        primary = self.cluster.primary_of(0)
        self.wait_replicated(primary)
        primary.kill()
        # Use two round trips, so that the proxy has seen the broken connection before the second.
        first = c("INCR", key)
        if isinstance(first, harness.ReplyError):
            self.assertError(first, "INDOUBT")
        replies = c.pipeline([("INCR", key)] * 20 + [("GET", key)])
        self.assertNoErrors(replies)
        self.assertEqual(replies[-1], b"%d" % replies[-2])
        self.assertEqual(replies[:20], list(range(replies[0], replies[0] + 20)))

    def test_traffic_continues_during_failover(self):
        """Existing connections send to all shards. Only traffic to the failed shard pauses."""
        self.client().pipeline([("SET", self.cluster.key(i, "t"), "v") for i in range(3)])
        stop = []

        def writer(shard):
            outcomes = {"ok": 0, "indoubt": 0}
            with self.proxy.client() as c:
                while not stop:
                    for command in (("SET", self.cluster_keys[shard], "v"), ("GET", self.cluster_keys[shard])):
                        reply = c(*command)
                        if isinstance(reply, harness.ReplyError):
                            self.assertEqual((command[0], reply.code), ("SET", "INDOUBT"), reply)
                            outcomes["indoubt"] += 1
                        else:
                            outcomes["ok"] += 1
                    counts[shard] += 1
            return outcomes

        def wait_for_traffic(shards, what):
            seen = list(counts)
            harness.wait_until(lambda: all(counts[i] > seen[i] + 50 for i in shards), 10, what)

        counts = [0, 0, 0]
        self.cluster_keys = [self.cluster.key(i, "t") for i in range(3)]
        self.addCleanup(stop.append, True)
        workers = [harness.Worker(writer, i) for i in range(3)]
        wait_for_traffic((0, 1, 2), "traffic")
        old = self.cluster.primary_of(1)
        (replica,) = self.cluster.replicas_of(old)
        # Hold back the failover, so that the other shards have to make progress while this one has no primary.
        replica("CONFIG", "SET", "cluster-replica-no-failover", "yes")
        try:
            old.kill()
            wait_for_traffic((0, 2), "traffic to the other shards after the kill")
            harness.wait_until(
                lambda: any(node_id == old.id and "fail" in flags for node_id, flags, _, _ in self.cluster.node_table()),
                what="the cluster to mark the primary as failed",
            )
            wait_for_traffic((0, 2), "traffic to the other shards while one shard is down")
        finally:
            replica("CONFIG", "SET", "cluster-replica-no-failover", "no")
        self.cluster.wait_promoted(1, old)
        wait_for_traffic((0, 1, 2), "traffic after the failover")
        stop.append(True)
        in_doubt = [w.finish()["indoubt"] for w in workers]
        self.assertIn(in_doubt, ([0, 0, 0], [0, 1, 0]))

    def test_a_fresh_client_finds_the_new_primary(self):
        """The proxy detects the failover without traffic and serves the first request immediately."""
        key = self.cluster.key(2, "fresh")
        with self.proxy.client() as c:
            c.ok("SET", key, "kept")
        primary = self.cluster.primary_of(2)
        self.wait_replicated(primary)
        primary.kill()
        new = self.cluster.wait_promoted(2, primary)
        with self.proxy.client() as c:
            listed = b"primary=%s," % new.addr.encode()
            harness.wait_until(lambda: listed in c.ok("INFO", "keyway"), what="the proxy to find the new primary without traffic")
            self.assertEqual(c("GET", key), b"kept")
            self.assertEqual(c("SET", key, "on"), b"OK")

    def test_planned_failover_shows_no_error(self):
        c = self.client()
        key = self.cluster.key(1, "planned")
        c.ok("DEL", key)
        stop = []
        count = [0]

        def traffic():
            while not stop:
                for reply in c.pipeline([("INCR", key)] * 20 + [("GET", key)]):
                    if isinstance(reply, int):
                        self.assertEqual(reply, count[0] + 1)
                        count[0] = reply
                    else:
                        self.assertEqual(reply, b"%d" % count[0])

        worker = harness.Worker(traffic)
        try:
            for _ in range(3):
                goal = count[0] + 500
                harness.wait_until(lambda: count[0] >= goal or worker.error, 20, "traffic")
                self.cluster.failover(1)
                self.cluster.wait_ok()
            goal = count[0] + 500
            harness.wait_until(lambda: count[0] >= goal or worker.error, 20, "traffic after the last failover")
        finally:
            stop.append(True)
            worker.finish()
        self.assertEqual(c.ok("GET", key), b"%d" % count[0])
