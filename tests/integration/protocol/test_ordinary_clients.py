"""
An ordinary client is an ordinary client: what client libraries say while they connect is answered by the ordinary port as
by one plain redis-server, byte for byte but for numbers that differ between any two servers. Many of them ask whether there
is a cluster, and refuse commands over several slots by themselves when they are shown one.

The libraries' words are written down here, so that those count too which no test runs (.NET, Go, Java).
"""

import harness
from harness import JudgedTest, ReplyError, parse_info

DISABLED = "ERR This instance has cluster support disabled"

# What each says on a new connection, in its order; {} stands for a value of its own.
HANDSHAKES = {
    "StackExchange.Redis": [
        ["CLIENT", "SETNAME", "web-1"],
        ["CONFIG", "GET", "timeout"],
        ["CONFIG", "GET", "slave-read-only"],
        ["SENTINEL", "MASTERS"],
        ["INFO", "replication"],
        ["INFO", "server"],
        ["CLUSTER", "NODES"],
        ["ECHO", "\x01\x9f a unique id"],
    ],
    "rueidis": [
        ["HELLO", "3", "SETNAME", "rueidis"],
        ["CLIENT", "TRACKING", "ON", "OPTIN"],
        ["CLIENT", "SETINFO", "LIB-NAME", "rueidis"],
        ["CLIENT", "SETINFO", "LIB-VER", "1.0.60"],
        ["CLUSTER", "SLOTS"],
        ["CLUSTER", "SHARDS"],
    ],
    "go-redis": [
        ["HELLO", "3"],
        ["CLIENT", "SETINFO", "LIB-NAME", "go-redis(,go1.22)"],
        ["CLIENT", "SETINFO", "LIB-VER", "9.7.0"],
        ["CLUSTER", "SLOTS"],
        ["READONLY"],
        ["PING"],
    ],
    "Lettuce": [
        ["HELLO", "3"],
        ["CLIENT", "SETINFO", "lib-name", "Lettuce"],
        ["CLUSTER", "NODES"],
        ["CLUSTER", "MYID"],
        ["INFO", "server"],
        ["READWRITE"],
    ],
    "Jedis": [
        ["CLIENT", "SETINFO", "LIB-NAME", "jedis"],
        ["CLUSTER", "SLOTS"],
        ["CLUSTER", "INFO"],
        ["ASKING"],
        ["SELECT", "0"],
    ],
    "ioredis": [["INFO"], ["CLUSTER", "INFO"], ["CLUSTER", "SLOTS"]],
    "redis-py": [["CLIENT", "SETINFO", "LIB-NAME", "redis-py"], ["INFO"], ["COMMAND", "COUNT"], ["CLUSTER", "SLOTS"]],
}

# What INFO says of the kind of server.
KIND = ("redis_mode", "cluster_enabled", "role", "redis_version")


class OrdinaryClients(JudgedTest):
    DIRECTIVES = {"cluster-port": harness.free_port()}

    def test_what_libraries_say_while_they_connect(self):
        for library, handshake in HANDSHAKES.items():
            with self.judge.client() as theirs, self.client() as ours:
                for words in handshake:
                    with self.subTest(library=library, words=words):
                        self.same(theirs, ours, words)

    def same(self, theirs, ours, words):
        wanted, got = theirs(*words), ours(*words)
        if words[0] == "INFO":
            facts = [{k: v for k, v in parse_info(text).items() if k in KIND} for text in (wanted, got)]
            self.assertEqual(facts[1], facts[0])
            return
        if words[0] == "HELLO":
            wanted, got = ([pair for pair in reply if pair[0] != b"id"] for reply in (wanted, got))
        elif words == ["COMMAND", "COUNT"]:
            self.assertIsInstance(got, int)
            return
        self.assertEqual(got, wanted)

    def test_from_the_first_moment(self):
        """Before any node has answered, when there is none, and on the very first connection."""
        proxy = self.start_proxy(nodes=["127.0.0.1:%d" % harness.free_port()])
        with proxy.client() as c:
            info = parse_info(c.ok("INFO"))
            self.assertEqual((info["cluster_enabled"], info["redis_mode"]), ("0", "standalone"))
            self.assertEqual(c("CLUSTER", "NODES"), ReplyError(DISABLED))

    def test_every_subcommand_of_cluster(self):
        """With as many arguments as it takes, with one too few, and in the state of a subscriber."""
        rows = self.judge("COMMAND", "INFO", "cluster")[0][9] + self.judge("COMMAND", "INFO", "asking", "readonly", "readwrite")
        self.assertGreater(len(rows), 25)
        with self.judge.client() as theirs, self.client() as ours:
            for name, arity, *_ in rows:
                words = name.decode().split("|")
                full = words + ["1"] * (abs(arity) - len(words))
                for call in (full, full[:-1], full + ["x"]):
                    if not call:
                        continue
                    with self.subTest(call=call):
                        self.assertEqual(ours(*call), theirs(*call))
            self.assertEqual(ours("CLUSTER", "NOSUCH"), theirs("CLUSTER", "NOSUCH"))

    def test_in_a_transaction(self):
        """They are queued, and refused at EXEC; what is queued beside them runs."""
        calls = (["CLUSTER", "SLOTS"], ["CLUSTER", "COUNTKEYSINSLOT", "1"], ["SET", "beside", "them"], ["CLUSTER", "RESET"], ["READONLY"])
        with self.judge.client() as theirs, self.client() as ours:
            for call in (["MULTI"], *calls, ["EXEC"], ["GET", "beside"]):
                self.assertEqual(ours(*call), theirs(*call), call)

    def test_both_kinds_at_the_same_time(self):
        """Whatever cluster clients ask at their port, the ordinary one stays what it is, and the other way round."""
        keys = [self.cluster.key(shard) for shard in range(3)]
        with self.proxy.cluster_client() as cluster, self.client() as plain:
            self.assertEqual(len(cluster.ok("CLUSTER", "SLOTS")), 1)
            self.assertEqual(plain("CLUSTER", "SLOTS"), ReplyError(DISABLED))
            plain.ok("MSET", *[word for key in keys for word in (key, "v")])
            self.assertEqual(plain("MGET", *keys), [b"v"] * 3)
            self.assertEqual(cluster("MGET", *keys), [b"v"] * 3)
            self.assertEqual(plain("DEL", *keys), 3)
