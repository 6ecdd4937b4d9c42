"""On the main port, client library handshakes get the same replies as from a standalone redis-server.

Many libraries probe for a cluster and, if they find one, reject cross-slot commands on the client side. The handshakes
are recorded here so that libraries that no test runs (.NET, Go, Java) are covered too.
"""

import harness
from harness import ReferenceTest, ReplyError, parse_info

DISABLED = "ERR This instance has cluster support disabled"

# The commands that each library sends on a new connection, in order.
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

# The INFO fields that identify the type of server.
SERVER_TYPE_FIELDS = ("redis_mode", "cluster_enabled", "role", "redis_version")


class StandaloneClients(ReferenceTest):
    DIRECTIVES = {"cluster-port": harness.free_port()}

    def test_library_handshakes(self):
        for library, handshake in HANDSHAKES.items():
            with self.reference.client() as theirs, self.client() as ours:
                for args in handshake:
                    with self.subTest(library=library, args=args):
                        self.assert_same_reply(theirs, ours, args)

    def assert_same_reply(self, theirs, ours, args):
        wanted, got = theirs(*args), ours(*args)
        if args[0] == "INFO":
            fields = [{k: v for k, v in parse_info(text).items() if k in SERVER_TYPE_FIELDS} for text in (wanted, got)]
            self.assertEqual(fields[1], fields[0])
            return
        if args[0] == "HELLO":
            wanted, got = ([pair for pair in reply if pair[0] != b"id"] for reply in (wanted, got))
        elif args == ["COMMAND", "COUNT"]:
            self.assertIsInstance(got, int)
            return
        self.assertEqual(got, wanted)

    def test_standalone_mode_before_nodes_are_reachable(self):
        """The first connection sees a standalone server, even if no node is reachable."""
        proxy = self.start_proxy(nodes=["127.0.0.1:%d" % harness.free_port()])
        with proxy.client() as c:
            info = parse_info(c.ok("INFO"))
            self.assertEqual((info["cluster_enabled"], info["redis_mode"]), ("0", "standalone"))
            self.assertEqual(c("CLUSTER", "NODES"), ReplyError(DISABLED))

    def test_every_cluster_subcommand(self):
        """Calls each subcommand with the right number of arguments, one too few and one too many."""
        rows = self.reference("COMMAND", "INFO", "cluster")[0][9] + self.reference("COMMAND", "INFO", "asking", "readonly", "readwrite")
        self.assertGreater(len(rows), 25)
        with self.reference.client() as theirs, self.client() as ours:
            for name, arity, *_ in rows:
                args = name.decode().split("|")
                full = args + ["1"] * (abs(arity) - len(args))
                for call in (full, full[:-1], full + ["x"]):
                    if not call:
                        continue
                    with self.subTest(call=call):
                        self.assertEqual(ours(*call), theirs(*call))
            self.assertEqual(ours("CLUSTER", "NOSUCH"), theirs("CLUSTER", "NOSUCH"))

    def test_cluster_commands_in_transaction(self):
        """Cluster commands are queued and fail at EXEC. The other queued commands run."""
        calls = (["CLUSTER", "SLOTS"], ["CLUSTER", "COUNTKEYSINSLOT", "1"], ["SET", "beside", "them"], ["CLUSTER", "RESET"], ["READONLY"])
        with self.reference.client() as theirs, self.client() as ours:
            for call in (["MULTI"], *calls, ["EXEC"], ["GET", "beside"]):
                self.assertEqual(ours(*call), theirs(*call), call)

    def test_standalone_and_cluster_clients_together(self):
        """Clients of the cluster port and of the main port do not affect each other."""
        keys = [self.cluster.key(shard) for shard in range(3)]
        with self.proxy.cluster_client() as cluster, self.client() as plain:
            self.assertEqual(len(cluster.ok("CLUSTER", "SLOTS")), 1)
            self.assertEqual(plain("CLUSTER", "SLOTS"), ReplyError(DISABLED))
            plain.ok("MSET", *[arg for key in keys for arg in (key, "v")])
            self.assertEqual(plain("MGET", *keys), [b"v"] * 3)
            self.assertEqual(cluster("MGET", *keys), [b"v"] * 3)
            self.assertEqual(plain("DEL", *keys), 3)
