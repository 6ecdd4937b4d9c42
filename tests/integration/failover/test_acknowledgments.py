"""A node records the size of its append-only file before a confirmation leaves it, and does so cheaply (module/lease/aof.c).
test_lease.py covers the use of that record after a crash.
"""

import pathlib
import re
import struct

import pytest

import harness
from harness import encode, wait_until

FAR_OFFSET = 2**60  # beyond any record, so that an acknowledgment of it always needs an update


class Acknowledgments(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        pass

    @classmethod
    def tearDownClass(cls):
        pass

    def setUp(self):
        # The timer also updates the record, so a slow one cannot hide a missing update.
        self.cluster = harness.Cluster(1, 1, 60000, {"hz": 1, "dynamic-hz": "no"})
        self.addCleanup(self.cluster.stop)
        self.primary, self.replica = self.cluster.nodes
        for node in self.cluster.nodes:
            wait_until(lambda: node("KW.LEASE", "GRANT", node.info("keyway")["keyway_lease_serial"], 1, 1, 0, node.id, 0) == b"OK", what="a lease file")
        wait_until(lambda: self.replica.info("keyway")["keyway_lacks_aof"] == "0", 30, "the replica to rewrite its file")
        self.c = self.primary.client()
        self.addCleanup(self.c.close)

    def record(self, node):
        """Returns the size and the offset in the node's lease file."""
        _, size, _, offset, _, _ = struct.unpack("6q", pathlib.Path(node.dir, "keyway-%s.lease" % node.id).read_bytes()[-48:])
        return size, offset

    def file_size(self, info):
        return int(info["aof_current_size"]) + int(info["aof_buffer_length"])

    def check_rounds(self, *wait):
        for i in range(20):
            # The first wait blocks, and the second one runs when the server unblocks the client.
            replies = self.c.pipeline([("SET", "k", i), wait, ("SET", "k", -i), ("INFO", "persistence", "replication"), wait])
            records = [self.record(node) for node in self.cluster.nodes]
            self.assertIn(replies[-1], (1, [0, 1], [1, 1]))
            written = harness.parse_info(replies[-2])
            self.assertEqual([size for size, _ in records], [self.file_size(written), self.file_size(self.replica.info("persistence"))])
            self.assertGreaterEqual(min(offset for _, offset in records), int(written["master_repl_offset"]))

    @pytest.mark.core
    def test_wait_confirms_only_recorded_writes(self):
        self.check_rounds("WAIT", 1, 0)

    def test_info_keyway_while_the_module_calls_info_itself(self):
        commands = [("MULTI",), ("SET", "k", 1), ("WAIT", 1, 0), ("INFO", "keyway"), ("INCR", "k"), ("EXEC",), ("WAIT", 1, 0)]
        *_, (_, _, info, count), replicas = self.c.pipeline(commands)
        self.assertEqual((harness.parse_info(info)["keyway_diverged"], count, replicas), ("0", 2, 1))
        self.assertEqual(self.replica.info("keyway")["keyway_diverged"], "0")

    def test_waitaof_confirms_only_recorded_writes(self):
        if self.primary("COMMAND", "INFO", "waitaof") == [None]:
            self.skipTest("the server has no WAITAOF")
        self.replica("CONFIG", "SET", "appendfsync", "always")
        self.check_rounds("WAITAOF", 0, 1, 0)

    def test_an_acknowledgment_during_a_script_is_recorded(self):
        """The module then reads INFO in another way."""
        self.c.ok("CONFIG", "SET", "busy-reply-threshold", 1)
        with self.primary.client() as other:
            self.c.send(encode("SET", "k", 1) + encode("INFO", "persistence") + encode("EVAL", "while true do end", 0))
            wait_until(lambda: isinstance(other("PING"), harness.ReplyError), what="the script to be busy")
            other.send(encode("REPLCONF", "ACK", FAR_OFFSET))  # it has no reply
            self.assertError(other("PING"), "BUSY")
            size, _ = self.record(self.primary)
            other.ok("SCRIPT", "KILL")
        self.assertEqual(size, self.file_size(harness.parse_info(self.c.read_n(3)[1])))

    def info_calls(self, node, *replconf):
        """Returns how often the filter runs INFO for a REPLCONF. The server runs the three commands without a break."""
        with node.client() as c:
            c.send(encode("INFO", "commandstats") + encode("REPLCONF", *replconf) + encode("INFO", "commandstats"))
            before, after = (int(re.search(rb"cmdstat_info:calls=(\d+)", reply)[1]) for reply in c.read_n(2))
        return after - before - 1

    def test_an_acknowledgment_reads_the_text_of_one_info(self):
        """The module API for the same fields is not counted as a command, and takes five times the instructions."""
        self.assertEqual(self.c.pipeline([("SET", "k", 1), ("WAIT", 1, 0)]), [b"OK", 1])
        self.assertEqual(self.info_calls(self.primary, "ACK", FAR_OFFSET), 1)
        self.assertEqual(self.info_calls(self.primary, "ACK", self.record(self.primary)[1]), 0)
        self.assertEqual(self.info_calls(self.replica, "GETACK", "*"), 1)  # for divergence
