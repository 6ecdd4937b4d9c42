"""A client in database 0 cannot reach other databases by their stored names, nor Keyway's own keys and channel."""

import pytest

import harness
from meta_harness import SECRET, MetaCluster

STORED = ("{db3q}card", "<db5u>card")
READ = "redis.call('GET', ARGV[1] .. ARGV[2])"


class StoredNames:
    PRIMARIES = 2
    KEY_LISTS = [[], ["a"], ["x{db3q}"]]

    def setUp(self):
        self.c = self.client()
        for database in (3, 5):
            self.assertNoErrors(self.c.pipeline([["SELECT", database], ["SET", "card", "4111"], ["SELECT", 0]]))

    def assert_reserved(self, *command):
        self.assertIn("reserved for", str(self.c(*command)), command)

    def test_scripts(self):
        for name in (*STORED, "keyway:{db3q}locks"):
            parts = name[:3], name[3:]
            for keys in self.KEY_LISTS:
                self.assert_reserved("EVAL", "return " + READ, len(keys), *keys, *parts)
            self.assert_reserved("EVAL", "return redis.call('MSET', KEYS[1], 1, ARGV[1] .. ARGV[2], 1)", 1, "x{db3q}", *parts)
            self.assertIn("reserved for", str(self.c.pipeline([["MULTI"], ["EVAL", "return " + READ, 1, "x{db3q}", *parts], ["EXEC"]])))

    def test_functions(self):
        self.addCleanup(self.c, "FUNCTION", "DELETE", "peek")
        self.c.ok("FUNCTION", "LOAD", "#!lua name=peek\nredis.register_function('peek', function(KEYS, ARGV) return %s end)" % READ)
        self.assert_reserved("FCALL", "peek", 1, "x{db3q}", "{db3q}", "card")

    def test_values_and_other_databases_are_not_affected(self):
        store = "redis.call('SET', KEYS[1] .. ':x', ARGV[1]) return redis.call('GET', KEYS[1] .. ':x')"
        self.assertEqual(self.c("EVAL", store, 1, "{a}", STORED[0]), STORED[0].encode())
        for database in (3, 5):
            self.c.ok("SELECT", database)
            for keys in self.KEY_LISTS:
                self.assertEqual(self.c("EVAL", "return " + READ, len(keys), *keys, "ca", "rd"), b"4111")

    def test_events_channel(self):
        self.assert_reserved("PUBLISH", "__keyway__:events", "- mute")
        self.assert_reserved("PUBLISH", "__keyway__:events:bus", "- unlinked")
        self.assert_reserved("EVAL", "redis.call('PUBLISH', ARGV[1], '- unlinked')", 0, "__keyway__:events:bus")
        self.assert_reserved("EVAL", "return redis.call('PUBLISH', '__keyway__:events', '- mute')", 0)
        self.assert_reserved("EVAL", "redis.call('PUBLISH', ARGV[1], '- mute')", 0, "__keyway__:events")


@pytest.mark.core
class WithModule(StoredNames, harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(cls.PRIMARIES)
        harness.add_cleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1)
        harness.add_cleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.meta.leader().keyway("CONFIG", "SET", "databases-spread", "5", "CHECKED")
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "databases-spread": 5})

    def test_sort_patterns(self):
        self.c.ok("SET", "card", "own")
        self.c.ok("RPUSH", "names", *STORED, "card")
        self.assertEqual(self.c("SORT", "names", "BY", "nosort", "GET", "*"), [None, None, b"own"])
        self.assertEqual(self.c("EVAL", "return redis.call('SORT', 'names', 'BY', 'nosort', 'GET', '*')", 0), [None, None, b"own"])
        self.c.ok("SET", "card", 1)
        self.assertEqual(self.c("SORT", "names", "BY", "*", "DESC", "LIMIT", 0, 1), [b"card"])

    def test_scripts_cannot_select_a_database_by_its_prefix(self):
        for call in ("'KEYS', '{db3q}*'", "'SCAN', 0, 'MATCH', '<db5u>*'", "'FLUSHDB', '<db5u>'", "'KW.NAMES:={db3q}', 'GET', 'card'"):
            self.assert_reserved("EVAL", "return redis.call(%s)" % call, 0)

    def test_fenced_scripts(self):
        token = self.c.ok("LOCK", "ACQUIRE", "lock", "OWNER", "ann", "PX", 60000)
        self.assert_reserved("FENCED", "lock", token, "EVAL", "return " + READ, 1, "x{db3q}", "{db3q}", "card")


@pytest.mark.core
class WithoutModule(StoredNames, harness.ProxyTest):
    PRIMARIES = 1
    MODULE = False
    KEY_LISTS = [["x{db3q}"], ["{a}"]]  # only a hash tag lets a script use undeclared keys
    DIRECTIVES = {"databases-spread": 5}
