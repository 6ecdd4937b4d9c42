"""Client-visible effects of an immediate promotion. The tests kill the primary and run CLUSTER FAILOVER TAKEOVER on its
replica, as the metadata service does. Redis Cluster's own failover is off.
"""


import harness


class Base(harness.ProxyTest):
    REPLICAS = 1
    NODE_CONFIG = {"cluster-replica-no-failover": "yes", "appendfsync": "no"}  # an fsync delays writes
    DIRECTIVES = {"workers": 2, "request-timeout": 20000}

    def setUp(self):
        self.cluster.heal()

    def wait_replicated(self, primary):
        """Waits until the primary's replica has caught up, and returns the replica."""

        def same():
            replicas = self.cluster.replicas_of(primary)
            offset = primary.info("replication")["master_repl_offset"]
            same = replicas and replicas[0].info("replication")["master_repl_offset"] == offset
            return replicas[0] if same else None

        return harness.wait_until(same, 10, "the replica to have everything")

    def promote(self, shard):
        """Kills a shard's primary, promotes its replica and returns the new primary."""
        old = self.cluster.primary_of(shard)
        replica = self.wait_replicated(old)
        old.kill()
        replica("CLUSTER", "FAILOVER", "TAKEOVER")
        harness.wait_until(lambda: replica.info("replication")["role"] == "master", 10, "the replica to take over")
        return replica

    def hand_over(self, shard):
        """Promotes the replica while the old primary is running, which demotes it."""
        replica = self.wait_replicated(self.cluster.primary_of(shard))
        replica("CLUSTER", "FAILOVER", "TAKEOVER")
        harness.wait_until(lambda: replica.info("replication")["role"] == "master", 10, "the replica to take over")

    def restart(self, shard):
        """Restarts a shard's primary with the same data, node ID and address."""
        primary = self.cluster.primary_of(shard)
        primary.kill()
        primary.start()
        harness.wait_until(lambda: primary.info("persistence")["loading"] == "0", 10, "the data to be loaded")


class Scan(Base):
    """A cursor is valid only on the process that issued it. The shard's scan restarts, so no key is missed."""

    COUNT = 20000

    def setUp(self):
        super().setUp()
        self.keys = {b"scan:%d" % i for i in range(self.COUNT)}
        with self.proxy.client() as c:
            c.ok("FLUSHALL")
            self.assertNoErrors(c.pipeline([("SET", key, "v") for key in self.keys]))
        other = self.start_proxy(self.DIRECTIVES)
        self.clients = [self.client(), other.client()]
        self.addCleanup(self.clients[1].close)

    def scan(self, disturb, *options):
        """Scans the keyspace, alternating between proxies. Calls disturb(shard) once per shard, when about half of its
        keys have been returned.
        """
        found, cursor, calls = set(), b"0", 0
        half = {shard: self.COUNT // 6 for shard in range(3)}
        seen = {shard: 0 for shard in range(3)}
        while True:
            cursor, page = self.clients[calls % 2].ok("SCAN", cursor, *options)
            self.assertLess(int(cursor), 1 << 53, "JavaScript reads cursors as numbers")
            calls += 1
            self.assertLess(calls, 10 * self.COUNT)
            for key in set(page) - found:
                seen[harness.slot_of(key) * 3 // harness.SLOTS] += 1
            found.update(page)
            if cursor == b"0":
                return found
            for shard in [s for s in half if seen[s] > half[s]]:
                del half[shard]
                disturb(shard)

    def missed(self, found):
        return len(self.keys - found)

    def test_no_key_is_missed_when_primaries_die(self):
        self.assertEqual(self.missed(self.scan(self.promote, "COUNT", 200)), 0)

    def test_no_key_is_missed_when_roles_are_swapped(self):
        self.assertEqual(self.missed(self.scan(self.hand_over)), 0)

    def test_no_key_is_missed_when_a_primary_is_restarted(self):
        self.assertEqual(self.missed(self.scan(self.restart, "TYPE", "string", "COUNT", 500, "MATCH", "scan:*")), 0)

    def test_no_duplicates_on_stable_cluster(self):
        found, cursor = [], b"0"
        while cursor != b"0" or not found:
            cursor, page = self.clients[len(found) % 2].ok("SCAN", cursor, "COUNT", 300)
            found += page
        self.assertEqual((len(found), set(found)), (self.COUNT, self.keys))


class Elements(Base):
    """HSCAN, SSCAN and ZSCAN cursors also survive a change of primary."""

    COUNT = 10000
    WIDTH = {"HSCAN": 2, "SSCAN": 1, "ZSCAN": 2}

    def setUp(self):
        super().setUp()
        self.members = {b"member:%d" % i for i in range(self.COUNT)}
        self.keys = {name: self.cluster.key(shard, name) for shard, name in enumerate(self.WIDTH)}
        c = self.client()
        c.ok("DEL", *self.keys.values())
        c.ok("HSET", self.keys["HSCAN"], *[arg for member in self.members for arg in (member, "v")])
        c.ok("SADD", self.keys["SSCAN"], *self.members)
        c.ok("ZADD", self.keys["ZSCAN"], *[arg for member in self.members for arg in (1, member)])
        other = self.start_proxy(self.DIRECTIVES)
        self.clients = [c, other.client()]
        self.addCleanup(self.clients[1].close)

    def scan(self, call, name, disturb=None):
        """Iterates over a collection using call(client, name, key, cursor, *options)."""
        found, cursor, calls = set(), b"0", 0
        while True:
            cursor, page = call(self.clients[calls % 2], name, self.keys[name], cursor, "COUNT", 100)
            self.assertLess(int(cursor), 1 << 53, "JavaScript reads cursors as numbers")
            calls += 1
            self.assertLess(calls, self.COUNT)
            found.update(page[:: self.WIDTH[name]])
            if cursor == b"0":
                return found
            if disturb and len(found) > self.COUNT // 2:
                disturb()
                disturb = None

    def test_no_element_is_missed_when_the_primary_dies(self):
        for shard, name in enumerate(self.WIDTH):
            found = self.scan(harness.Client.ok, name, lambda: self.promote(shard))
            self.assertEqual(len(self.members - found), 0, name)

    def test_cursors_work_in_scripts_and_transactions(self):
        """Scripts and transactions return the node's native cursors and accept the proxy's."""

        def in_script(client, name, key, *args):
            return client.ok("EVAL", "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))", 1, key, name, *args)

        def in_transaction(client, *argv):
            return client.pipeline([("MULTI",), argv, ("EXEC",)])[2][0]

        callers = [harness.Client.ok, in_script, in_transaction]

        def round_robin(*argv):
            callers.append(callers.pop(0))
            return callers[0](*argv)

        for name in self.WIDTH:
            self.assertEqual(self.scan(round_robin, name), self.members, name)


class ElementsValkey(Elements):
    PROGRAM = "valkey-server"
