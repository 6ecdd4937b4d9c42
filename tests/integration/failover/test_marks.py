"""The module's marks, without a proxy. None may be skipped, and none may crash a server."""

import unittest

import harness
from harness import wait_until

LINK = 4711
ENDLESS = "while true do end"


class Marks(unittest.TestCase):
    def setUp(self):
        self.cluster = harness.Cluster(1, 1, config={"busy-reply-threshold": 10})
        self.addCleanup(self.cluster.stop)
        self.primary, self.replica = self.cluster.nodes
        self.link = self.enterContext(self.primary.client())
        self.link.ok("KW.LINK", LINK)
        self.mark_and_write(1)

    def mark_and_write(self, number):
        self.assertEqual(self.link.pipeline([("KW.MARK", number), ("SET", "last", number)]), [1, b"OK"])
        self.wait_replicated()

    def wait_replicated(self):
        offset = int(self.primary.info("replication")["master_repl_offset"])
        wait_until(lambda: int(self.replica.info("replication")["slave_repl_offset"]) >= offset, 15, "the replica to catch up")

    def last_mark_of_successor(self):
        self.wait_replicated()
        self.primary.kill()
        self.replica("CLUSTER", "FAILOVER", "TAKEOVER")
        return self.replica("KW.LASTMARK", LINK)

    def mark_during_script(self, number, *commands):
        """Returns the replies to the commands, which follow the script in the same iteration of the event loop."""
        with self.primary.client() as c:
            c.send(b"".join(harness.encode(*command) for command in [("EVAL", ENDLESS, 0), *commands]))
            wait_until(lambda: isinstance(self.link("PING"), harness.ReplyError), 15, "the script to start")
            self.assertEqual(self.link("KW.MARK", number).code, "BUSY")
            self.link.ok("SCRIPT", "KILL")
            return c.read_n(1 + len(commands))[1:]

    def test_a_write_follows_a_mark_that_had_to_wait(self):
        self.assertEqual(self.mark_during_script(2, ("SET", "last", 2)), [b"OK"])
        self.assertEqual(self.last_mark_of_successor(), [2, 0])

    def test_a_pause_follows_a_mark_that_had_to_wait(self):
        self.assertEqual(self.mark_during_script(2, ("CLIENT", "PAUSE", 60000, "WRITE")), [b"OK"])
        self.primary("CLIENT", "UNPAUSE")
        self.link.ok("SET", "last", 2)
        self.assertEqual(self.last_mark_of_successor(), [2, 0])

    def test_an_eviction_follows_a_mark_that_had_to_wait(self):
        self.link.ok("CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1)
        self.assertEqual(self.mark_during_script(2, ("DEL", "last")), [0])
        self.assertEqual(self.last_mark_of_successor(), [2, 0])

    def test_a_pause_postpones_a_mark(self):
        self.primary("CLIENT", "PAUSE", 60000, "WRITE")
        self.link.cmd("KW.MARK", 2)
        wait_until(lambda: self.primary.info("clients")["blocked_clients"] != "0", 15, "the mark to wait")
        self.primary("CLIENT", "UNPAUSE")
        self.assertEqual(self.link.read(), 1)
        self.assertEqual(self.last_mark_of_successor(), [2, 0])

    def test_a_mark_reaches_a_replica_that_is_then_promoted(self):
        with self.replica.client() as link:
            link.ok("KW.LINK", LINK + 1)
            link.ok("KW.MARK", 7)
            self.replica, self.primary = self.cluster.failover(0)
            wait_until(lambda: harness.replicas_online(self.cluster.nodes), 30, "the old primary to follow")
            link.ok("SET", "last", 7)
            self.assertEqual(self.last_mark_of_successor(), [1, 1])
        self.assertEqual(self.replica("KW.LASTMARK", LINK + 1), [7, 0])

    def test_a_mark_that_waits_for_a_pause_stops_only_the_writes_after_it(self):
        with self.replica.client() as link, self.replica.client() as other:
            link.ok("KW.LINK", LINK + 1)
            link.ok("KW.MARK", 7)
            self.replica("CLIENT", "PAUSE", 60000, "WRITE")
            self.primary.kill()
            self.replica("CLUSTER", "FAILOVER", "TAKEOVER")
            wait_until(lambda: other("GET", "last") == b"1", 15, "the successor to serve")
            self.assertIn("LOCKED", link("SET", "last", 7).text)
            if harness.server_release() != "redis-7.0":  # which does not tell the module who has sent a command
                other.cmd("SET", "other", 1)
                wait_until(lambda: self.replica.info("clients")["blocked_clients"] == "1", 15, "the other write to wait")
            self.replica("CLIENT", "UNPAUSE")
            link.ok("SET", "last", 7)

    def test_a_replica_that_was_reset_has_no_marks(self):
        """As the primary of a new shard, it could receive the connection's later writes in a slot migration."""
        self.replica("CLUSTER", "RESET")
        self.assertIsNone(self.replica("KW.LASTMARK", LINK))
