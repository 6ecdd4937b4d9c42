"""Commands that suspend their connection or keep state on it, although COMMAND does not declare that."""

import os
import random
import select
import struct
import subprocess

import pytest

import harness
from harness import Push, Server, encode, newer_server, temp_dir, wait_until

OK = b"OK"
SHORT_TIMEOUT = {"workers": 1, "request-timeout": 1500}


def has_reply(client):
    return bool(select.select([client.sock], [], [], 0)[0])


def suspended(server):
    return int(server.info("clients")["blocked_clients"])


class ModuleTest(harness.ProxyTest):
    """The nodes and a plain server load sample_module.c. One worker makes all clients share their links."""

    PRIMARIES = 1
    DIRECTIVES = {"workers": 1, "request-timeout": 600000}

    @classmethod
    def setUpClass(cls):
        module = os.path.join(temp_dir("module"), "sample.so")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", module, os.path.join(os.path.dirname(__file__), "sample_module.c")], check=True)
        cls.NODE_CONFIG = {"loadmodule": module}
        super().setUpClass()
        cls.node = cls.cluster.primary_of(0)
        cls.plain = Server(config=cls.NODE_CONFIG).start()
        cls.addClassCleanup(cls.plain.kill)

    def setUp(self):
        self.cluster.flush()
        self.plain("FLUSHALL")
        for server in (self.plain, *self.cluster.nodes):
            self.addCleanup(server, "SAMPLE.RESUME")

    def connect(self, target, *setup):
        client = target.client()
        self.addCleanup(client.close)
        self.assertNoErrors([client(*command) for command in setup])
        return client

    def suspend(self, client, server, *commands):
        before = suspended(server)
        client.send(b"".join(encode(*command) for command in commands))
        wait_until(lambda: suspended(server) > before, what="the suspension")


class Suspension(ModuleTest):
    REPLICAS = 1

    def test_other_clients_continue_and_own_commands_stay_in_order(self):
        durable = self.start_proxy({**self.DIRECTIVES, "durable": 1})
        for name, target, server, setup in (
            ("plain", self.plain, self.plain, []),
            ("proxy", self.proxy, self.node, []),
            ("database", self.proxy, self.node, [("SELECT", 3)]),
            ("tracking", self.proxy, self.node, [("HELLO", 3), ("CLIENT", "TRACKING", "ON")]),
            ("durable", durable, self.node, []),
        ):
            for command in ("SAMPLE.READ", "SAMPLE.WRITE"):
                with self.subTest(name, command=command):
                    client, other = (self.connect(target, *setup) for _ in range(2))
                    key = name + command
                    self.suspend(client, server, ("RPUSH", key, "before"), (command, key), ("RPUSH", key, "after"))
                    self.assertEqual(other.pipeline([("RPUSH", key, "other"), ("SAMPLE.NOW", "k"), ("GET", "k2")])[0], 2)
                    server("SAMPLE.RESUME")
                    replies = (reply for reply in iter(client.read, None) if not isinstance(reply, Push))
                    self.assertEqual([next(replies) for _ in range(3)], [1, OK, 3])

    def test_one_shard_needs_no_routing(self):
        self.assertEqual(self.connect(self.proxy, ("SET", "k", 1))("SAMPLE.COUNT"), 1)

    def test_reads_still_go_to_replicas(self):
        proxy, replica = self.start_proxy({**self.DIRECTIVES, "read-from": "replica"}), self.cluster.replicas_of(self.node)[0]
        client, other = self.connect(proxy), self.connect(proxy)
        self.suspend(client, replica, ("SAMPLE.READ", "k"))
        self.assertIsNone(other("GET", "k"))
        replica("SAMPLE.RESUME")
        self.assertEqual(client.read(), OK)

    def test_commands_stay_pipelined(self):
        client = self.connect(self.proxy)
        self.suspend(client, self.node, ("SAMPLE.READ", "k"), *[("SAMPLE.NOW", "k")] * 50)
        wait_until(lambda: self.suspended_connection("qbuf") >= 50 * len(encode("SAMPLE.NOW", "k")), what="the node to have the pipeline")
        self.node("SAMPLE.RESUME")
        self.assertEqual(client.read_n(51), [OK] * 51)

    def suspended_connection(self, field):
        """Returns a numeric field of its line in the node's CLIENT LIST."""
        line = next(line for line in self.node("CLIENT", "LIST").decode().splitlines() if " flags=b " in line)
        return int(dict(pair.split("=", 1) for pair in line.split())[field])

    def test_clients_reuse_idle_connections(self):
        self.connect(self.proxy, ("SAMPLE.NOW", "k"), ("GET", "k"))
        with self.node.client() as admin:
            before = harness.parse_info(admin("INFO", "stats"))["total_connections_received"]
            for _ in range(20):
                self.connect(self.proxy, ("SAMPLE.NOW", "k"), ("GET", "k"))
            self.assertEqual(harness.parse_info(admin("INFO", "stats"))["total_connections_received"], before)

    def test_a_json_read_can_be_cached(self):
        client = self.connect(self.proxy, ("HELLO", 3), ("CLIENT", "TRACKING", "ON"))
        self.assertEqual([client("JSON.GET", "k"), client("GET", "other"), client("PING")], [OK, None, b"PONG"])
        self.connect(self.proxy, ("SET", "k", 1))
        self.assertEqual(list(client.read()), [b"invalidate", [b"k"]])

    def test_a_disconnected_client_delays_nobody(self):
        clients = [self.connect(self.proxy) for _ in range(2)]
        for client, command in zip(clients, ("SAMPLE.READ", "SAMPLE.WRITE")):
            self.suspend(client, self.node, (command, "k"))
        for client in clients:
            client.reset()
        other = self.connect(self.proxy)
        self.wait_only_client(other)
        self.assertEqual(other.pipeline([("SAMPLE.NOW", "k"), ("GET", "k")]), [OK, None])

    def test_a_live_node_gets_more_than_request_timeout(self):
        proxy = self.start_proxy(SHORT_TIMEOUT)
        client, calls = self.connect(proxy), self.node.calls("sample.read")
        self.suspend(client, self.node, ("SAMPLE.READ", "k"), ("INCR", "k"), ("MULTI",), ("INCR", "k"), ("EXEC",))
        self.assertIsNone(self.connect(proxy)("BLPOP", "empty", 3.5))  # more than twice the timeout
        self.assertFalse(has_reply(client))
        self.node("SAMPLE.RESUME")
        self.assertEqual(client.read_n(5), [OK, 1, OK, b"QUEUED", [2]])
        self.assertEqual(self.node.calls("sample.read"), calls + 1)

    def test_a_frozen_node_times_out(self):
        client = self.connect(self.start_proxy(SHORT_TIMEOUT))
        self.suspend(client, self.node, ("SAMPLE.WRITE", "k"))
        self.node.freeze()
        self.addCleanup(self.node.thaw)
        self.assertError(client.read(), "INDOUBT")

    def test_a_write_is_not_resent(self):
        client = self.connect(self.proxy)
        self.suspend(client, self.node, ("SAMPLE.WRITE", "k"))
        self.node("CLIENT", "KILL", "ID", self.suspended_connection("id"))
        self.assertError(client.read(), "INDOUBT")

    def test_a_full_node_is_reached_over_a_shared_connection(self):
        client = self.connect(self.start_proxy(self.DIRECTIVES), ("GET", "k"))
        with self.node.client() as admin:
            limit = admin("CONFIG", "GET", "maxclients")[1]
            admin.ok("CONFIG", "SET", "maxclients", 1)
            try:
                replies = client.pipeline([("SAMPLE.NOW", "k"), ("INCR", "k")] * 20)
            finally:
                admin.ok("CONFIG", "SET", "maxclients", limit)
        self.assertEqual(replies, [reply for n in range(20) for reply in (OK, n + 1)])


class State(ModuleTest):
    PRIMARIES = 2

    def assert_rejected(self, reply):
        self.assertError(reply, "ERR")
        self.assertRegex(reply.text, "not supported through Keyway: it (keeps|may keep) state on the connection")

    def test_rejected_before_it_reaches_a_node(self):
        plain = self.connect(self.plain)
        for command in (("HIMPORT", "PREPARE", "set", "f"), ("HIMPORT", "SET", "k", "set", "v"), ("SAMPLE.BULK", "OPEN")):
            script = ("EVAL", "return redis.call('%s')" % "', '".join(command), 0)
            self.assertEqual([plain(*command), plain(*script)], [OK, OK])
            for database in (0, 3):
                for call in (command, script):
                    with self.subTest(call=call, database=database):
                        client = self.connect(self.proxy, ("SELECT", database))
                        self.assert_rejected(client(*call))
                        _, queued, result = client.pipeline([("MULTI",), call, ("EXEC",)])
                        self.assert_rejected(queued)
                        self.assertError(result, "EXECABORT")
            self.assertEqual([node.calls("|".join(command[:2]).lower()) for node in self.cluster.nodes], [0, 0])

    def test_a_function_cannot_call_it(self):
        client = self.connect(self.proxy)
        client.ok("FUNCTION", "LOAD", "#!lua name=bulk\nredis.register_function('f', function() redis.call('SAMPLE.BULK', 'OPEN') end)")
        self.addCleanup(client, "FUNCTION", "FLUSH")
        self.assert_rejected(client("FCALL", "f", 0))

    def test_other_module_commands_work(self):
        self.connect(self.proxy, ("CONFIG", "SET", "command-routing", "sample.search=any-shard"))
        for command in (("SAMPLE.NOW", "k"), ("SAMPLE.BULK", "ADD", "k"), ("SAMPLE.SEARCH",)):
            script = ("EVAL", "return redis.call('%s')" % "', '".join(command).replace("'k", "' .. KEYS[1] .. '"), 1, "k")
            calls = [command, script, ("MULTI",), command, ("EXEC",)]
            self.assertEqual(self.connect(self.proxy).pipeline(calls), self.connect(self.plain).pipeline(calls))


@pytest.mark.core
@pytest.mark.long
class KeylessReads(ModuleTest):
    PRIMARIES = 2

    def assert_rejected_when_nested(self, c, command, reason):
        script, _, queued, result = c.pipeline([("EVAL", "return redis.call('%s')" % "', '".join(command), 0), ("MULTI",), command, ("EXEC",)])
        for reply in (script, queued):
            self.assertIn(reason, str(reply))
        self.assertError(result, "EXECABORT")

    def test_they_need_a_routing(self):
        c = self.connect(self.proxy, *[("SET", self.cluster.key(shard, name), 1) for shard, name in ((0, "a"), (1, "a"), (1, "b"))])
        self.assertIn("'command-routing'", str(c("SAMPLE.COUNT")))
        self.assert_rejected_when_nested(c, ("SAMPLE.COUNT",), "declares no routing")
        self.assertError(c("CONFIG", "SET", "command-routing", "sample.count=everywhere"), "ERR")

        c.ok("CONFIG", "SET", "command-routing", "SAMPLE.COUNT=all-shards sample.list=all-shards sample.search=all-shards")
        self.assertEqual((c("SAMPLE.COUNT"), sorted(c("SAMPLE.LIST"))), (3, [1, 1, 2, 2]))
        self.assertEqual(dict(self.connect(self.proxy, ("HELLO", 3))("SAMPLE.LIST")), {1: 1, 2: 2})
        self.assertError(c("SAMPLE.SEARCH"), "ERR Cannot merge")
        self.assertError(self.connect(self.proxy, ("SELECT", 3))("SAMPLE.COUNT"), "ERR")
        self.assert_rejected_when_nested(c, ("SAMPLE.COUNT",), "sends it to all shards")

    def test_clusterscan_is_rejected(self):
        if self.node("COMMAND", "INFO", "clusterscan") == [None]:
            self.skipTest("the server has no CLUSTERSCAN")
        c = self.connect(self.proxy)
        self.assertIn("Use SCAN", str(c("CLUSTERSCAN", 0)))
        self.assert_rejected_when_nested(c, ("CLUSTERSCAN", "0"), "Use SCAN")


class Redis8(harness.ProxyTest):
    PRIMARIES = 1
    DIRECTIVES = {"workers": 1, "request-timeout": 600000, "family": ["tagged", "tagged:{*}:*"]}
    VECTOR = ("VALUES", 2, 1, 0)
    LARGE = b'{"a":"%s"}' % (b"x" * 1100 * 1000)
    # The arguments after the key, and the number of CAS options among them.
    CALLS = [
        ((*VECTOR, "e", "CAS"), 1),
        ((*VECTOR, "e", "cas", "EF", 50, "Q8", "Cas", "M", 16), 2),
        ((*VECTOR, "CAS"), 0),
        ((*VECTOR, "CAS", "CAS"), 1),
        ((*VECTOR, "M", "CAS"), 1),
        ((*VECTOR, "e", "SETATTR", "CAS"), 0),
        ((*VECTOR, "e", "SETATTR", "SETATTR", "CAS"), 1),
        ((*VECTOR, "e", b"CAS\0"), 1),
        (("FP32", struct.pack("<2f", 1, 0), "CAS", "CAS"), 1),
        ((*VECTOR, "e", "SETATTR", LARGE, "CAS"), 1),
        ((*VECTOR, "e", "CAS", "SETATTR", LARGE), 1),
        ((*VECTOR, "e", "SETATTR", LARGE[:70000], "CAS"), 1),
        # Errors
        (("REDUCE", 2, "VALUES", 3, 1, 0, 0, "CAS", "CAS"), 1),
        ((*VECTOR, "e", "EF", "CAS"), 0),
        ((*VECTOR, "e", "CAS", "EF"), 1),
        ((*VECTOR, "e", "UNKNOWN", "CAS"), 1),
        (("VALUES", 2, 1, "CAS", "e"), 0),
        (("VALUES", "x", 1, "e", "CAS"), 0),
    ]

    @classmethod
    def setUpClass(cls):
        cls.PROGRAM = newer_server("redis-8.8")
        super().setUpClass()
        cls.node = cls.cluster.primary_of(0)
        cls.plain = Server(cls.PROGRAM).start()
        cls.addClassCleanup(cls.plain.kill)

    def pair(self, *setup):
        clients = self.client(), self.plain.client()
        self.addCleanup(clients[1].close)
        for client in clients:
            self.assertNoErrors([client(*command) for command in setup])
        return clients

    def last_vadd_length(self):
        return next(len(entry[3]) for entry in self.node("SLOWLOG", "GET", 32) if entry[3][0] == b"VADD")

    def test_vadd_drops_only_the_option(self):
        self.addCleanup(self.node, "CONFIG", "SET", "slowlog-log-slower-than", 10000)
        self.node("CONFIG", "SET", "slowlog-log-slower-than", 0)
        database = [("SELECT", 3), ("HELLO", 3)]
        for key, setup, in_multi in (("CAS", [], False), ("k", database, False), ("tagged:a:b", [], False), ("k", [], True)):
            clients = self.pair(*setup)
            for arguments, options in self.CALLS:
                with self.subTest(key=key, in_multi=in_multi, arguments=[str(a)[:20] for a in arguments]):
                    vadd = ("VADD", key, *arguments)
                    calls = [("DEL", key), ("VADD", key, "VALUES", 2, 0, 1, "first")]
                    calls += [("MULTI",), vadd, ("EXEC",)] if in_multi else [vadd]
                    calls += [("VRANGE", key, "-", "+"), ("VGETATTR", key, "e")]
                    got, want = (client.pipeline(calls)[1:] for client in clients)
                    self.assertEqual(got, want)
                    self.assertEqual(self.last_vadd_length(), len(vadd) - options)

    def test_inline_vadd(self):
        client = self.client()
        client.send(b"VADD inline VALUES 2 1 0 CAS CAS\r\nVRANGE inline - +\r\n")
        self.assertEqual(client.read_n(2), [1, [b"CAS"]])

    def test_vadd_has_written_before_the_next_command_can_move_the_key(self):
        """With CAS, a node would suspend the client, and acknowledge the write although the key has gone."""
        client, mover = self.client(), self.node.client()
        self.addCleanup(mover.close)
        client.ok("VADD", "{m}old", *self.VECTOR, "first")
        mover.ok("PING")
        self.node.freeze()
        try:
            client.cmd("VADD", "{m}old", *self.VECTOR, "e" * 1000, "CAS")
            self.node.wait_received(1000)
            mover.cmd("RENAME", "{m}old", "{m}new")
        finally:
            self.node.thaw()
        self.assertEqual([client.read(), mover.read()], [1, OK])
        self.assertEqual(client("VCARD", "{m}old") + client("VCARD", "{m}new"), 2)

    def assert_unshared(self):
        """Asserts that another client's request does not use the connection that has just run a command and its seal."""
        c = self.client()
        self.assertEqual(c.pipeline([("CONFIG", "SET", "durable", "off"), ("GET", "unrelated"), ("CONFIG", "SET", "durable", "auto")]), [OK, None, OK])
        self.assertIn(b" cmd=kw.endmark ", self.node("CLIENT", "LIST").lower())  # the GET would have replaced it

    def test_vsim_has_its_own_connection(self):
        vectors = [struct.pack("<32f", *random.randbytes(32)) for _ in range(100)]
        calls = [("VADD", "points", "FP32", vector, i) for i, vector in enumerate(vectors)]
        for i in range(50):
            calls += [("VSIM", "points", "ELE", i, "COUNT", 2, "TRUTH"), ("VREM", "points", i)]
        got, want = (client.pipeline(calls[:-1]) for client in self.pair())
        self.assertEqual(got, want)
        self.assert_unshared()

    def test_flushall_has_its_own_connection(self):
        """Since Redis 7.4, it suspends its connection until a thread has freed the keys."""
        self.client().ok("FLUSHALL")
        self.assert_unshared()
