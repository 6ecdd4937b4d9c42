"""Clients share backend connections, so no client may change their state (database, reply mode, READONLY and so on)."""

import harness

# Commands that would change connection state. Each is tried in a transaction, a script and a function.
CHANGES = [
    ["SELECT", 1],
    ["CLIENT", "REPLY", "OFF"],
    ["CLIENT", "REPLY", "SKIP"],
    ["CLIENT", "NO-TOUCH", "ON"],
    ["CLIENT", "NO-EVICT", "ON"],
    ["CLIENT", "CAPA", "redirect"],
    ["CLIENT", "IMPORT-SOURCE", "ON"],
    ["CLIENT", "SETNAME", "mine"],
    ["CLIENT", "SETINFO", "LIB-NAME", "mine"],
    ["CLIENT", "TRACKING", "ON"],
    ["CLIENT", "CACHING", "YES"],
    ["HELLO", 3],
    ["AUTH", "default", ""],
    ["READONLY"],
    ["ASKING"],
    ["MONITOR"],
    ["SUBSCRIBE", "ch"],
    ["PSUBSCRIBE", "ch"],
]


class ConnectionState(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.node = harness.SingleNode().start()
        cls.proxy = harness.Proxy([cls.node.addr], {"workers": 1, **cls.node.login})

    @classmethod
    def tearDownClass(cls):
        cls.proxy.stop()
        cls.node.kill()

    def backend_connections(self):
        """Returns each connection's CLIENT LIST fields on the node, without counters and ages."""
        wanted = ("addr", "name", "flags", "db", "resp", "redir", "user", "lib-name", "sub", "psub")
        lines = self.node("CLIENT", "LIST").decode().splitlines()
        fields = [dict(f.split("=", 1) for f in line.split()) for line in lines]
        return {f["addr"]: {k: f.get(k) for k in wanted} for f in fields if f["cmd"] != "client|list"}

    def assert_state_unchanged(self, what, other):
        """Asserts that another client still writes to database 0 and that no connection has changed state."""
        self.assertEqual(other("SET", "witness", str(what)), b"OK", what)
        with self.node.client() as direct:
            self.assertEqual(direct("GET", "witness"), str(what).encode(), what)
        for addr, link in self.backend_connections().items():
            name = self.before.get(addr, link)["name"]  # the proxy may have opened another connection
            # The proxy tracks keys for its clients on connections that it opens for that purpose.
            harmless = "N" if addr in self.before else "Nt"
            self.assertEqual((link["db"], link["name"], link["flags"].strip(harmless)), ("0", name, ""), what)
            self.assertNotEqual(link["name"], "mine", what)

    def check(self, run_change):
        other = self.client()
        other.ok("SET", "witness", "0")
        self.before = {addr: link for addr, link in self.backend_connections().items() if "t" not in link["flags"]}
        for change in CHANGES:
            c = self.client()
            run_change(c, change)
            self.assert_state_unchanged(change, other)
            c.close()

    def test_transaction_cannot_change_state(self):
        """The proxy runs these commands itself, outside the transaction, or rejects them."""

        def transaction(c, change):
            self.assertEqual(c("MULTI"), b"OK")
            c(*change)
            c("SET", "theirs", "x")
            c("EXEC")

        self.check(transaction)

    def assertRan(self, reply, change):
        if change[0] == "SELECT":
            self.assertError(reply, "ERR The script uses another database")
        else:
            self.assertEqual(reply, 1)

    def test_script_cannot_change_state(self):
        text = "redis.pcall(unpack(ARGV)) return 1"
        self.check(lambda c, change: self.assertRan(c("EVAL", text, 0, *change), change))

    def test_function_cannot_change_state(self):
        self.client().ok("FUNCTION", "LOAD", "#!lua name=t\nredis.register_function('t', function(k, a) redis.pcall(unpack(a)) return 1 end)")
        self.check(lambda c, change: self.assertRan(c("FCALL", "t", 0, *change), change))

    def test_select(self):
        """SELECT has the same reply inside a transaction as outside."""
        c = self.client()
        self.assertEqual(c("SELECT", 0), b"OK")
        self.assertEqual(c.pipeline([("MULTI",), ("SELECT", 0), ("SET", "a", "1"), ("EXEC",)])[-1], [b"OK", b"OK"])
        self.assertEqual(c.pipeline([("MULTI",), ("SELECT", 1), ("SET", "a", "2"), ("SELECT", 0), ("EXEC",)])[-1], [b"OK"] * 3)
        for wrong in (-1, 99, "x", "", "0x1"):
            outside = c("SELECT", wrong)
            self.assertIsInstance(outside, harness.ReplyError)
            self.assertEqual(c.pipeline([("MULTI",), ("SELECT", wrong), ("GET", "a"), ("EXEC",)])[-1], [outside, b"1"])
        self.assertEqual(c("GET", "a"), b"1")


class Pool(harness.ProxyTest):
    PRIMARIES = 1
    DIRECTIVES = {"workers": 1}

    def test_dedicated_connections_follow_the_demand(self):
        node, clients = self.cluster.nodes[0], [self.client() for _ in range(80)]

        def watching_connections():
            for c in clients:
                c.cmd("WATCH", "k")
            self.assertEqual([c.read() for c in clients], [b"OK"] * len(clients))
            ids = {line.split()[0] for line in node("CLIENT", "LIST").splitlines() if b" cmd=watch " in line}
            for c in clients:
                c.cmd("UNWATCH")
            self.assertEqual([c.read() for c in clients], [b"OK"] * len(clients))
            return ids

        first = watching_connections()
        self.assertEqual(len(first), len(clients))
        self.assertEqual(watching_connections(), first)

        def shrunk():
            clients[0].pipeline([("WATCH", "k"), ("UNWATCH",)])
            return node("CLIENT", "LIST").count(b"watch ") <= 33

        harness.wait_until(shrunk, 20, "the pool to shrink while one client still uses it")
