"""Checks the metadata service's pages against a running node."""

import re
import unittest

import docs
import meta_harness


class MetaCommands(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.node = cls.meta.leader()
        cls.page = docs.read("reference/meta-commands.md")

    def assertDocumented(self, names, pattern):
        self.assertGreater(len(names), 10)
        self.assertEqual([name for name in names if not re.search(pattern % re.escape(name), self.page)], [])

    def test_every_subcommand_is_documented(self):
        with self.node.raw() as c:
            usages = [line.decode() for line in c.ok("KEYWAY", "HELP")[1:] if not line.startswith(b" ")]
        self.assertDocumented([re.match(r"[A-Z]+( [A-Z]+\b)?", usage)[0] for usage in usages], r"(KEYWAY |`)%s\b")

    def test_every_status_field_is_documented(self):
        self.assertDocumented(list(self.node.status()), "`%s`")

    def test_every_raft_field_is_documented(self):
        self.assertDocumented([re.sub(r"\d+$", "N", name) for name in self.node.info("raft")], "`%s`")

    def test_group_example(self):
        example = re.search(r"`(KEYWAY GROUP \d.*?)`", self.page)[1]
        with self.node.raw() as c:
            c.ok("KEYWAY", "PUT", "config", "b", "1")
            c.ok(*example.split())
            self.assertEqual([c("KEYWAY", "GET", "config", key) for key in "ab"], [b"1", None])
