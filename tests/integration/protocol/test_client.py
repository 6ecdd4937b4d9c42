"""CLIENT, QUIT and RESET match a standalone redis-server byte for byte, in RESP2 and RESP3.

CLIENT LIST, KILL and UNBLOCK work across all workers.
"""

import pytest

import harness
from harness import encode, wait_until

END = ["ECHO", "this is the end"]
# The Redis 7.0 CLIENT LIST fields that a proxy can report exactly.
COMPARED_FIELDS = "name flags db sub psub ssub multi cmd user redir resp".split()


def fields(line):
    """Parses a CLIENT LIST line into a dict, keeping the field order."""
    return dict(f.split("=", 1) for f in line.decode().rstrip("\n").split(" "))


class ClientTest(harness.ReferenceTest):
    DIRECTIVES = {"workers": 2}

    def setUp(self):
        self.cluster.flush()
        self.reference.client().ok("FLUSHALL")

    def open(self, server, resp=2):
        c = server.client(timeout=15)
        self.addCleanup(c.close)
        if resp == 3:
            c.ok("HELLO", 3)
        return c

    def raw_replies(self, server, commands, resp):
        """Sends the commands in one write and returns the raw output up to the end marker or EOF."""
        c = self.open(server, resp)
        c.send(b"".join(x if isinstance(x, bytes) else encode(*x) for x in commands + [END]))
        out = bytearray()
        tail = b"this is the end\r\n"
        while not out.endswith(tail):
            try:
                chunk = c.sock.recv(65536)
            except ConnectionResetError:  # the server closed with unread input
                chunk = b""
            if not chunk:
                return bytes(out) + b"<closed>"
            out += chunk
        return bytes(out)

    def assert_same_replies(self, *commands):
        """Asserts that the proxy and the reference server return the same bytes for the pipelined commands."""
        for resp in (2, 3):
            with self.subTest(commands=commands, resp=resp):
                want = self.raw_replies(self.reference, list(commands), resp)
                self.assertEqual(self.raw_replies(self.proxy, list(commands), resp), want)

    def assert_each_matches(self, *commands):
        for command in commands:
            self.assert_same_replies(command)

    def client_info(self, server, client_id):
        with server.client() as c:
            text = c.ok("CLIENT", "LIST", "ID", client_id)
        return fields(text) if text else None

    def on_each_worker(self, resp=2):
        """Returns one connection per worker, ordered by worker."""
        found = {}
        while len(found) < self.DIRECTIVES["workers"]:
            c = self.open(self.proxy, resp)
            found.setdefault(harness.worker_of(c), c)
        return [found[w] for w in sorted(found)]


class Replies(ClientTest):
    def test_errors(self):
        self.assert_each_matches(
            ["CLIENT"], ["CLIENT", "NOSUCH"], ["CLIENT", "NOSUCH", "x"], ["CLIENT", "ID", "x"], ["CLIENT", "HELP", "x"],
            ["CLIENT", "INFO", "x"], ["CLIENT", "REPLY"], ["CLIENT", "REPLY", "foo"], ["CLIENT", "NO-EVICT"],
            ["CLIENT", "NO-EVICT", "x"], ["CLIENT", "SETNAME"], ["CLIENT", "SETNAME", "a b"], ["CLIENT", "SETNAME", "a\n"],
            ["CLIENT", "SETNAME", b"\xff"], ["CLIENT", "GETNAME", "x"], ["CLIENT", "GETREDIR", "x"],
            ["CLIENT", "TRACKINGINFO", "x"],
        )  # fmt: skip

    def test_list_and_kill_errors(self):
        self.assert_each_matches(
            ["CLIENT", "LIST", "TYPE"], ["CLIENT", "LIST", "TYPE", "foo"], ["CLIENT", "LIST", "TYPE", "master"],
            ["CLIENT", "LIST", "TYPE", "replica"], ["CLIENT", "LIST", "TYPE", "slave"], ["CLIENT", "LIST", "TYPE", "pubsub"],
            ["CLIENT", "LIST", "ID"], ["CLIENT", "LIST", "ID", "x"], ["CLIENT", "LIST", "ID", "99999999"],
            ["CLIENT", "LIST", "ID", "99999999", "x"], ["CLIENT", "LIST", "ID", "99999999", "0", "-1"],
            ["CLIENT", "LIST", "FOO"], ["CLIENT", "LIST", "TYPE", "normal", "x"],
            ["CLIENT", "KILL"], ["CLIENT", "KILL", "1.2.3.4:5"], ["CLIENT", "KILL", ""], ["CLIENT", "KILL", "x" * 200],
            ["CLIENT", "KILL", "ID", "x"], ["CLIENT", "KILL", "ID", "0"], ["CLIENT", "KILL", "ID", "-1"],
            ["CLIENT", "KILL", "ID", ""], ["CLIENT", "KILL", "ID", "99999999"], ["CLIENT", "KILL", "TYPE", "foo"],
            ["CLIENT", "KILL", "TYPE", "master"], ["CLIENT", "KILL", "TYPE", "slave"], ["CLIENT", "KILL", "TYPE", "replica"],
            ["CLIENT", "KILL", "TYPE", "pubsub"], ["CLIENT", "KILL", "USER", "nobody"], ["CLIENT", "KILL", "USER", "DEFAULT"],
            ["CLIENT", "KILL", "SKIPME", "maybe"], ["CLIENT", "KILL", "ID", "1", "TYPE"], ["CLIENT", "KILL", "ID", "0", "TYPE"],
            ["CLIENT", "KILL", "ID", "99999999", "SKIPME", "no", "ADDR", "1.1.1.1:1"], ["CLIENT", "KILL", "LADDR", "1.1.1.1:1"],
            ["CLIENT", "KILL", "LADDR", "x" * 200], ["CLIENT", "KILL", "ADDR", "1.1.1.1:1", "USER", "default"],
            ["CLIENT", "KILL", "FOO", "bar"], ["CLIENT", "KILL", "FOO", "bar", "x"],
            ["CLIENT", "KILL", "ID", "1", "ID", "99999999"], ["CLIENT", "KILL", "MAXAGE", "1"],
        )  # fmt: skip

    def test_unblock_errors(self):
        self.assert_each_matches(
            ["CLIENT", "UNBLOCK"], ["CLIENT", "UNBLOCK", "x"], ["CLIENT", "UNBLOCK", ""], ["CLIENT", "UNBLOCK", "1", "FOO"],
            ["CLIENT", "UNBLOCK", "x", "FOO"], ["CLIENT", "UNBLOCK", "99999999"], ["CLIENT", "UNBLOCK", "0"],
            ["CLIENT", "UNBLOCK", "-1"], ["CLIENT", "UNBLOCK", "1", "timeout", "x"], ["Client", "unBlock", "1", "error", "x"],
        )  # fmt: skip

    def test_simple_subcommands(self):
        self.assert_each_matches(["CLIENT", "HELP"], ["CLIENT", "TRACKINGINFO"], ["CLIENT", "GETREDIR"], ["CLIENT", "GETNAME"])
        self.assert_same_replies(["CLIENT", "SETNAME", "a"], ["CLIENT", "GETNAME"], ["CLIENT", "SETNAME", "a b"], ["CLIENT", "GETNAME"])
        self.assert_same_replies(["CLIENT", "SETNAME", "a"], ["CLIENT", "SETNAME", ""], ["CLIENT", "GETNAME"])
        self.assert_same_replies(["CLIENT", "SETNAME", "a"], ["RESET"], ["CLIENT", "GETNAME"])
        self.assert_same_replies(["CLIENT", "NO-EVICT", "on"], ["client", "no-evict", "OFF"])

    def test_reply(self):
        skip, off, on = ["CLIENT", "REPLY", "SKIP"], ["CLIENT", "REPLY", "OFF"], ["CLIENT", "REPLY", "ON"]
        self.assert_same_replies(skip, ["PING", "1"], ["PING", "2"])
        self.assert_same_replies(off, ["PING", "1"], skip, ["PING", "2"], ["NOSUCH"], ["GET"], on, ["PING", "3"])
        self.assert_same_replies(skip, skip, ["PING", "1"], ["PING", "2"])
        self.assert_same_replies(skip, on, ["PING", "1"])
        self.assert_same_replies(skip, off, ["PING", "1"], on, ["PING", "2"])
        self.assert_same_replies(skip, ["NOSUCH"], ["NOSUCH"], skip, ["CLIENT", "REPLY", "x"], ["PING"])
        self.assert_same_replies(skip, ["SET", "a", "1"], ["GET", "a"], skip, ["GET", "a"], ["GET", "a"], off, ["GET", "a"], on, ["GET", "a"])
        self.assert_same_replies(["MULTI"], ["SET", "a", "2"], ["EXEC"], skip, ["MULTI"], ["GET", "a"], ["EXEC"])
        self.assert_same_replies(off, ["RESET"], ["PING", "after reset"], skip, ["RESET"], ["PING"])
        self.assert_same_replies(off, ["CLIENT", "ID"], ["CLIENT", "LIST"], ["CLIENT", "KILL", "ID", "99999999"], on)

    def test_quit_without_replies(self):
        """Standalone Redis leaves such a connection open forever. Keyway closes it."""
        for first in ("OFF", "SKIP"):
            sent = [["CLIENT", "REPLY", first], ["QUIT"]]
            self.assertEqual(self.raw_replies(self.proxy, sent, 2), b"<closed>")

    def test_reply_skip_with_streamed_value(self):
        value = b"v" * (3 << 20)
        self.assert_same_replies(["CLIENT", "REPLY", "SKIP"], ["SET", "big", value], ["STRLEN", "big"], ["SET", "big", value], ["PING"])

    def test_quit(self):
        self.assert_same_replies(["SET", "a", "1"], ["GET", "a"], ["QUIT"], ["SET", "a", "2"], ["GET", "a"])
        self.assert_same_replies(["QUIT", "x"], ["PING"])
        self.assert_same_replies(["MULTI"], ["SET", "a", "1"], ["QUIT"], ["EXEC"])
        self.assert_same_replies([*["MGET"], *["k%d" % i for i in range(50)]], ["DBSIZE"], ["QUIT"], ["PING"])
        with self.proxy.client() as c:
            self.assertEqual(c("GET", "a"), b"1", "a command after QUIT ran")

    def test_reset(self):
        self.assert_same_replies(["SET", "a", "1"], ["MULTI"], ["SET", "a", "2"], ["RESET"], ["GET", "a"], ["EXEC"])
        self.assert_same_replies(["RESET"], ["GET", "nokey"], ["CLIENT", "TRACKINGINFO"])
        self.assert_same_replies(["WATCH", "a"], ["RESET"], ["SET", "a", "5"], ["MULTI"], ["GET", "a"], ["EXEC"])
        self.assert_same_replies(["RESET", "x"])


@pytest.mark.tsan
class ClientList(ClientTest):
    def fields_after(self, server, resp, setup, last=None):
        """Runs the commands on a new client and returns its CLIENT LIST fields, as seen by another client."""
        c = self.open(server, resp)
        client_id = c.ok("CLIENT", "ID")
        for command in setup:
            c.ok(*command)
        if last:
            c.cmd(*last)
            wait_until(lambda: self.client_info(server, client_id)["cmd"] == last[0].lower(), what="%r to arrive" % last)
        line = self.client_info(server, client_id)
        return {f: line[f] for f in COMPARED_FIELDS}

    def test_fields_match_redis(self):
        want = list(fields(self.open(self.reference).ok("CLIENT", "LIST").split(b"\n")[0]))
        got = list(fields(self.open(self.proxy).ok("CLIENT", "LIST").split(b"\n")[0]))
        self.assertEqual(got, want)
        c = self.open(self.proxy)
        line = fields(c.ok("CLIENT", "INFO")[:-1])
        self.assertEqual(line["addr"], "%s:%d" % c.sock.getsockname())
        self.assertEqual(line["laddr"], "%s:%d" % c.sock.getpeername())
        self.assertEqual(int(line["id"]), c.ok("CLIENT", "ID"))

    def test_states(self):
        states = [
            ([], None),
            ([["CLIENT", "SETNAME", "ann"]], None),
            ([["MULTI"]], None),
            ([["MULTI"], ["SET", "a", "1"], ["SET", "a", "2"]], None),
            ([["CLIENT", "NO-EVICT", "on"]], None),
            ([["CLIENT", "NO-EVICT", "on"], ["RESET"]], None),
            ([["CLIENT", "SETNAME", "ann"], ["RESET"], ["PING"]], None),
            ([["GET", "a"], ["CLIENT", "LIST"]], None),
            ([["CONFIG", "GET", "save"]], None),
            ([["SUBSCRIBE", "ch"]], None),
            ([["PSUBSCRIBE", "ch*"]], None),
            ([["SSUBSCRIBE", "ch"]], None),
            ([["SUBSCRIBE", "ch"], ["PSUBSCRIBE", "p*"], ["UNSUBSCRIBE", "ch"]], None),
            ([["MONITOR"]], None),
            ([["MONITOR"], ["RESET"]], None),
            ([], ["BLPOP", "nolist", "0"]),
            ([], ["XREAD", "BLOCK", "0", "STREAMS", "nostream", "$"]),
        ]
        for resp in (2, 3):
            for setup, last in states:
                with self.subTest(resp=resp, setup=setup, last=last):
                    want = self.fields_after(self.reference, resp, setup, last)
                    self.assertEqual(self.fields_after(self.proxy, resp, setup, last), want)

    def test_info_describes_calling_client(self):
        for resp in (2, 3):
            want, got = (fields(self.open(w, resp).ok("CLIENT", "INFO")[:-1]) for w in (self.reference, self.proxy))
            self.assertEqual({f: got[f] for f in COMPARED_FIELDS}, {f: want[f] for f in COMPARED_FIELDS})

    def test_ids_increase_in_connection_order(self):
        """The order holds regardless of the worker and of which client sends first."""
        clients = [self.open(self.proxy) for _ in range(100)]
        ids = [c.ok("CLIENT", "ID") for c in reversed(clients)]
        self.assertEqual(ids, sorted(ids, reverse=True))

    def test_order_and_ids(self):
        first = self.open(self.proxy)
        self.wait_only_client(first)
        clients = self.on_each_worker() + self.on_each_worker()
        ids = [c.ok("CLIENT", "ID") for c in clients]

        def listed_ids(*args):
            return [int(fields(x)["id"]) for x in clients[0].ok("CLIENT", "LIST", *args).split(b"\n") if x]

        all_ids = listed_ids()
        self.assertEqual(all_ids, sorted(all_ids))
        self.assertLessEqual(set(ids), set(all_ids))
        for requested in (ids, ids[::-1], [ids[2], ids[0], ids[2]], [ids[1], 99999999]):
            self.assertEqual(listed_ids("ID", *requested), [i for i in requested if i != 99999999])
        many = ids[:1] * 3000
        self.assertEqual(listed_ids("ID", *many), many)
        self.assertEqual(listed_ids("TYPE", "normal"), all_ids)
        clients[1].ok("SUBSCRIBE", "ch")
        self.assertEqual(listed_ids("TYPE", "pubsub"), [ids[1]])
        self.assertNotIn(ids[1], listed_ids("TYPE", "NORMAL"))


@pytest.mark.tsan
@pytest.mark.asan
class Kill(ClientTest):
    def wait_closed(self, c):
        wait_until(c.closed, what="the killed connection to close")

    def test_every_filter(self):
        killer, other = self.on_each_worker()
        for selector in ("old", "addr", "laddr", "id", "user", "all"):
            with self.subTest(selector=selector):
                victim = self.open(self.proxy)
                addr = "%s:%d" % victim.sock.getsockname()
                laddr = "%s:%d" % victim.sock.getpeername()
                client_id = victim.ok("CLIENT", "ID")
                if selector == "old":
                    self.assertEqual(killer("CLIENT", "KILL", addr), b"OK")
                else:
                    options = {
                        "addr": ["ADDR", addr],
                        "laddr": ["LADDR", laddr, "ID", client_id],
                        "id": ["ID", client_id],
                        "user": ["USER", "default", "ADDR", addr],
                        "all": ["ID", client_id, "ADDR", addr, "LADDR", laddr, "TYPE", "normal", "USER", "default", "SKIPME", "no"],
                    }[selector]
                    wrong = ["ID", client_id, "ADDR", "9.9.9.9:9"]
                    self.assertEqual(killer("CLIENT", "KILL", *wrong), 0)
                    self.assertEqual(killer("CLIENT", "KILL", "ID", client_id, "LADDR", addr), 0)
                    self.assertEqual(killer("CLIENT", "KILL", "ID", client_id, "TYPE", "pubsub"), 0)
                    self.assertEqual(victim("PING"), b"PONG")
                    self.assertEqual(killer("CLIENT", "KILL", *options), 1)
                self.wait_closed(victim)
                self.assertIsNone(self.client_info(self.proxy, client_id))
        self.assertEqual(other("PING"), b"PONG")

    def test_by_type(self):
        killer, other = self.on_each_worker()
        subscribers = [self.open(self.proxy) for _ in range(4)]
        for s in subscribers:
            s.ok("SUBSCRIBE", "ch")
        self.assertEqual(killer("CLIENT", "KILL", "TYPE", "pubsub"), 4)
        for s in subscribers:
            self.wait_closed(s)
        self.assertEqual(other("PING"), b"PONG")
        count = int(self.proxy.info("clients")["connected_clients"]) - 1
        self.assertGreaterEqual(count, 2)
        self.assertGreaterEqual(killer("CLIENT", "KILL", "TYPE", "normal"), 1)
        self.wait_closed(other)
        self.assertEqual(killer("PING"), b"PONG", "the killer skips itself")

    def test_kill_self(self):
        for server in (self.reference, self.proxy):
            for resp in (2, 3):
                with self.subTest(server=server, resp=resp):
                    c = self.open(server, resp)
                    client_id = c.ok("CLIENT", "ID")
                    self.assertEqual(c.pipeline([["CLIENT", "KILL", "ID", client_id], ["PING"]]), [0, b"PONG"])
                    c.send(encode("SET", "a", "1") + encode("CLIENT", "KILL", "ID", client_id, "SKIPME", "NO"))
                    c.send(encode("SET", "a", "2") + encode("PING"))
                    self.assertEqual(c.read_until_close(), b"+OK\r\n:1\r\n")
                    c = self.open(server, resp)
                    c.send(encode("CLIENT", "KILL", "%s:%d" % c.sock.getsockname()) + encode("SET", "a", "3"))
                    self.assertEqual(c.read_until_close(), b"+OK\r\n")
                    self.assertEqual(self.open(server)("GET", "a"), b"1")

    def test_kill_blocked_client(self):
        victim, killer = self.on_each_worker()
        client_id = victim.ok("CLIENT", "ID")
        victim.cmd("BLPOP", "nolist", "0")
        wait_until(lambda: self.client_info(self.proxy, client_id)["flags"] == "b")
        self.assertEqual(killer("CLIENT", "KILL", "ID", client_id), 1)
        self.wait_closed(victim)


@pytest.mark.asan
class Unblock(ClientTest):
    COMMANDS = [
        ["BLPOP", "{u}l", "0"],
        ["BRPOP", "{u}l", "0"],
        ["BLMOVE", "{u}l", "{u}m", "LEFT", "LEFT", "0"],
        ["BRPOPLPUSH", "{u}l", "{u}m", "0"],
        ["BLMPOP", "0", "1", "{u}l", "LEFT"],
        ["BZPOPMIN", "{u}z", "0"],
        ["BZMPOP", "0", "1", "{u}z", "MIN"],
        ["XREAD", "BLOCK", "0", "STREAMS", "{u}s", "$"],
    ]

    def block_and_unblock(self, server, helper, blocked, command, how):
        client_id = blocked.ok("CLIENT", "ID")
        blocked.cmd(*command)
        wait_until(lambda: self.client_info(server, client_id)["flags"] == "b", what="%r to block" % command)
        result = helper("CLIENT", "UNBLOCK", client_id, *how)
        blocked.read()
        reply = blocked.raw
        again = blocked("ECHO", "goes on")
        return result, reply, again, helper("CLIENT", "UNBLOCK", client_id, *how)

    def test_every_blocking_command(self):
        for resp in (2, 3):
            j, jh = self.open(self.reference, resp), self.open(self.reference)
            workers = self.on_each_worker(resp)
            for n, command in enumerate(self.COMMANDS):
                for how in ([], ["TIMEOUT"], ["error"]):
                    with self.subTest(resp=resp, command=command, how=how):
                        want = self.block_and_unblock(self.reference, jh, j, command, how)
                        for blocked, helper in (workers, workers[::-1]):
                            self.assertEqual(self.block_and_unblock(self.proxy, helper, blocked, command, how), want)

    def test_unblock_while_connecting(self):
        """Sends UNBLOCK right after the blocking commands, while dedicated connections are still being opened."""
        clients = [self.open(self.proxy) for _ in range(60)]
        ids = [c.ok("CLIENT", "ID") for c in clients]
        helper = self.open(self.proxy)
        for i, c in enumerate(clients):
            c.cmd("BLPOP", "list%d" % i, "0")
        for client_id in ids:
            wait_until(lambda: self.client_info(self.proxy, client_id)["cmd"] == "blpop")
        self.assertEqual(helper.pipeline([["CLIENT", "UNBLOCK", i] for i in ids]), [1] * len(ids))
        for c in clients:
            self.assertIsNone(c.read())

    def test_client_that_is_not_blocked(self):
        c, helper = self.on_each_worker()
        client_id = c.ok("CLIENT", "ID")
        self.assertEqual(helper("CLIENT", "UNBLOCK", client_id), 0)
        self.assertEqual(helper("CLIENT", "UNBLOCK", helper.ok("CLIENT", "ID")), 0)
        c.ok("SUBSCRIBE", "ch")
        self.assertEqual(helper("CLIENT", "UNBLOCK", client_id), 0)
        c = self.open(self.proxy)
        c.send(encode("BLPOP", "nolist", "0.01"))
        self.assertIsNone(c.read())
        self.assertEqual(helper("CLIENT", "UNBLOCK", c.ok("CLIENT", "ID")), 0)

    def test_caller_disconnects(self):
        """If the client that sent UNBLOCK disconnects before the reply, the target does not hang."""
        blocked, helper = self.on_each_worker()
        client_id = blocked.ok("CLIENT", "ID")
        blocked.cmd("BLPOP", "nolist", "0")
        wait_until(lambda: self.client_info(self.proxy, client_id)["flags"] == "b")
        helper.cmd("CLIENT", "UNBLOCK", client_id)
        helper.close()
        other = self.open(self.proxy)
        wait_until(lambda: other("CLIENT", "UNBLOCK", client_id) in (0, 1))
        self.assertIsNone(blocked.read())


class UnblockWithoutNode(harness.ProxyTest):
    NODE_TIMEOUT = 1000
    DIRECTIVES = {"workers": 2, "request-timeout": 60000}

    def test_unblock_while_node_is_down(self):
        node = self.cluster.primary_of(0)
        key = self.cluster.key(0, "list")
        node.kill()
        for resp, how, want in (
            (2, "TIMEOUT", b"*-1\r\n"),
            (3, "TIMEOUT", b"_\r\n"),
            (2, "ERROR", b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"),
        ):
            c, helper = self.client(), self.client()
            c.ok("HELLO", resp)
            client_id = c.ok("CLIENT", "ID")
            c.cmd("BLPOP", key, "0")
            wait_until(lambda: helper("CLIENT", "UNBLOCK", client_id, how) == 1, what="the client to be blocked")
            c.read()
            self.assertEqual(c.raw, want)
            self.assertEqual(c("PING"), b"PONG")
