"""Clients that block on the same keys share backend connections and keep their order. Nodes keep a reserve of connections."""

import hashlib
import itertools
import re
import signal
import time

import pytest

import harness
from crowded_node import ADMITTED, BALLAST, crowd_node
from harness import ReplyError, wait_until
from restart_harness import upgrade

CROWD = 3 * ADMITTED


def bulk(text):
    return "$%d\r\n%s\r\n" % (len(text), text)


def numbers(reply):
    """Returns the first element, member or field in a reply. Those are numbers, unlike keys and IDs."""
    return [n for item in reply for n in numbers(item)][:1] if isinstance(reply, list) else [int(reply)] if reply.isdigit() else []


class Base(harness.ProxyTest):
    PRIMARIES = 2
    NODE_TIMEOUT = 60000
    DIRECTIVES = {"workers": 1, "request-timeout": 60000}

    def setUp(self):
        super().setUp()
        self.key, self.other = self.cluster.key(0, "jobs"), self.cluster.key(0, "other")
        self.c = self.client()
        self.wait_blocked(0)
        self.c.ok("FLUSHALL")

    @property
    def node(self):
        return self.cluster.owner(harness.slot_of(self.key))

    def connect(self, proxy):
        c = proxy.client()
        self.addCleanup(c.close)
        return c

    def wait_blocked(self, count, proxy=None):
        wait_until(lambda: int((proxy or self.proxy).info("clients")["blocked_clients"]) == count, 30, "%d blocked clients" % count)

    def crowd(self, command, count=CROWD, proxy=None):
        proxy = proxy or self.proxy
        before, clients = int(proxy.info("clients")["blocked_clients"]), [self.connect(proxy) for _ in range(count)]
        for c in clients:
            c.cmd(*command)
        self.wait_blocked(before + count, proxy)
        return clients

    def fill(self, count):
        return [("RPUSH", self.key, n) for n in range(count)]

    def assert_served(self, clients, c=None):
        self.assertNoErrors((c or self.c).pipeline(self.fill(len(clients))))
        self.assertEqual(sorted(numbers(client.read()) for client in clients), [[n] for n in range(len(clients))])


class Sharing:
    """Tests that run with and without the module, on nodes that are short of connections."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for shard in range(cls.PRIMARIES):
            crowd_node(cls.cluster.primary_of(shard), cls.addClassCleanup)

    def test_a_crowd_needs_few_connections(self):
        count, key = 400, self.key
        self.c.ok("XGROUP", "CREATE", key + "g", "g", "$", "MKSTREAM")
        for command, fill, expected in (
            (("BRPOP", key, self.other, 0), ("LPUSH", key), range(count)),
            (("BRPOPLPUSH", key, self.other + "2", 0), ("LPUSH", key), range(count)),
            (("BZPOPMAX", key, 0), ("ZADD", key, 1), range(count)),
            (("XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "BLOCK", 0, "STREAMS", key + "g", ">"), ("XADD", key + "g", "*", "f"), range(count)),
        ):
            with self.subTest(command=command):
                before = int(self.node.info("stats")["total_connections_received"])
                clients = self.crowd(command, count)
                self.assertNoErrors(self.c.pipeline([(*fill, n) for n in range(count)]))
                self.assertEqual(sorted(numbers(c.read()) for c in clients), [[n] for n in expected])
                self.assertLess(int(self.node.info("stats")["total_connections_received"]) - before, 2 * ADMITTED)
                for c in clients:
                    c.close()

    def test_every_reader_gets_the_next_entry(self):
        self.c.ok("XADD", self.key, "1-1", "f", 0)
        clients = self.crowd(("XREAD", "BLOCK", 0, "STREAMS", self.key, "$"), 200)
        wait_until(lambda: self.node.info("clients")["blocked_clients"] == str(2 * ADMITTED), what="the readers to block")
        self.assertEqual(numbers(self.c("XREAD", "BLOCK", 0, "STREAMS", self.key, 0)), [0])
        self.c.ok("XADD", self.key, "2-1", "f", 1)
        self.assertEqual([numbers(c.read()) for c in clients], [[1]] * 200)
        self.assertLess(int(self.node.info("clients")["connected_clients"]), BALLAST + 100)

    def test_sleepers_time_out_but_not_during_a_backlog(self):
        clients = self.crowd(("BLPOP", self.key, 0))
        start = time.monotonic()
        self.assertIsNone(self.c("BLPOP", self.key, 0.2))
        self.assertGreaterEqual(time.monotonic() - start, 0.2)
        self.assert_served(clients)
        node = self.node
        self.addCleanup(node.thaw)
        for stalls in (False, True):
            self.c.pipeline(self.fill(CROWD))
            if stalls:
                node.freeze()
            for c in clients:
                c.cmd("BLPOP", self.key, 0.001)
            time.sleep(0.4 * stalls)  # long enough for the admitted commands to look blocked
            node.thaw()
            replies = [c.read() for c in clients]
            self.assertNotIn(None, replies)
            self.assertEqual(sorted(map(numbers, replies)), [[n] for n in range(CROWD)])

    def test_sleepers_time_out_on_a_frozen_node(self):
        proxy, node = self.start_proxy(self.DIRECTIVES), self.node
        c, _ = self.connect(proxy), self.crowd(("BLPOP", self.key, 0), proxy=proxy)
        wait_until(lambda: node.info("clients")["blocked_clients"] == str(ADMITTED), what="the clients to block")
        c.ok("CONFIG", "SET", "request-timeout", 600)
        self.addCleanup(node.thaw)
        node.freeze()
        self.assertIsNone(c("BLPOP", self.key, 0.01))

    def test_no_client_waits_forever_on_a_frozen_node(self):
        proxy, node = self.start_proxy(self.DIRECTIVES), self.node
        clients = self.crowd(("BLPOP", self.key, 0), 10 * ADMITTED, proxy)
        for keys in [self.other], [self.other, self.cluster.key(1)]:
            clients += self.crowd(("XREAD", "BLOCK", 0, "STREAMS", *keys, *"0" * len(keys)), 1, proxy)
        unaffected = self.crowd(("BLPOP", self.cluster.key(1, "jobs"), 0), 1, proxy)[0]
        self.connect(proxy).ok("CONFIG", "SET", "request-timeout", 1000)
        self.addCleanup(node.thaw)
        node.freeze()
        self.assertLessEqual({c.read().code for c in clients}, {"INDOUBT", "TIMEOUT", "CLUSTERDOWN"})
        node.thaw()
        self.c.ok("RPUSH", self.cluster.key(1, "jobs"), 1)
        self.assertEqual(numbers(unaffected.read()), [1])
        self.c.ok("RPUSH", self.key, 2)
        self.assertEqual(numbers(self.c("BLPOP", self.key, 0)), [2], "a command that had failed kept an element")

    def test_a_crowd_does_not_delay_other_commands(self):
        clients = self.crowd(("BLPOP", self.key, 0))
        self.c.ok("RPUSH", self.other, 1)
        self.assertEqual(numbers(self.c("BLPOP", self.key, self.other, 0)), [1])
        for command in (("BLPOP", self.key, -1), ("BLPOP", self.key, "1x"), ("BLMOVE", self.key, self.other, "UP", "LEFT", 0),
                        ("BLMPOP", 0, 1, self.key, "LEFT", "COUNT", 0), ("BLMPOP", 0, 1, self.key, "MIN")):  # fmt: skip
            self.assertError(self.c(*command), "ERR")
        popper = self.crowd(("BZPOPMIN", self.key, 0), 1)[0]
        self.c.ok("ZADD", self.key, 1, 7)
        self.assertEqual(numbers(popper.read()), [7])
        self.assert_served(clients)


class WithoutModule(Sharing, Base):
    MODULE = False


class WithModule(Sharing, Base):
    def positions(self, node, kind):
        """Grows whenever a client reaches the node or its queue."""
        name = hashlib.sha1((kind + bulk(self.key)).encode()).hexdigest()[:24]
        return int(harness.parse_info(node("INFO", "clients"))["blocked_clients"]) + node("KW.QUEUE", "PEEK", 0, name)[1]

    def line_up(self, proxies, commands, kind="+list\r\n"):
        """Blocks one client on each proxy, in this order."""
        clients = [self.connect(proxy) for proxy in proxies]
        with self.node.client() as node:
            for n, c in enumerate(clients):
                before = self.positions(node, kind)
                c.id = c.ok("CLIENT", "ID")
                c.cmd(*commands[n % len(commands)])
                wait_until(lambda: self.positions(node, kind) > before, what="client %d to block" % n)
        return clients

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.asan
    def test_the_longest_waiting_client_is_served_first(self):
        key, second = self.key, self.start_proxy({**self.DIRECTIVES, "workers": 2})
        proxies = [self.proxy] * 20 + [second, second, self.proxy] * 20
        lists = [("BLPOP", key, 0), ("BLMOVE", key, self.other, "LEFT", "LEFT", 0), ("BLMPOP", 0, 1, key, "LEFT")]
        for commands, kind, fill in (
            (lists, "+list\r\n", lambda n: ("RPUSH", key, n)),
            ([("BZPOPMIN", key, 0), ("BZMPOP", 0, 1, key, "MIN")], "+zset\r\n", lambda n: ("ZADD", key, n, n)),
            ([("XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "BLOCK", 0, "STREAMS", key, ">")],
             bulk("g") + "+xreadgroup\r\n" + bulk(">"), lambda n: ("XADD", key, "*", "f", n)),
        ):  # fmt: skip
            with self.subTest(kind=kind):
                if "group" in kind:
                    self.c.ok("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
                clients = self.line_up(proxies, commands, kind)
                for n in range(25):
                    self.c.ok(*fill(n))
                    self.assertEqual(numbers(clients[n].read()), [n])
                self.c.pipeline([("MULTI",), *map(fill, range(25, len(clients))), ("EXEC",)])
                self.assertEqual([numbers(c.read()) for c in clients[25:]], [[n] for n in range(25, len(clients))])

    @pytest.mark.core
    @pytest.mark.long
    def test_sleepers_stay_blocked_when_their_key_changes_its_type(self):
        key, other = self.key, self.other
        for database, command, fills in (
            (0, ("BLPOP", key, other, "{}"), [("RPUSH", other, 7)]),
            (1, ("BZPOPMIN", key, "{}"), [("DEL", key), ("ZADD", key, 1, 7)]),
            (0, ("BLMOVE", key, other, "LEFT", "LEFT", "{}"), [("DEL", key), ("RPUSH", key, 7)]),
            (1, ("XREAD", "BLOCK", "{}", "STREAMS", key, 0), [("DEL", key), ("XADD", key, "*", 7, 7)]),
        ):
            forever, briefly = ([timeout if word == "{}" else word for word in command] for timeout in (0, 1))
            self.c.pipeline([("SELECT", database), ("DEL", key, other)])
            clients = [self.client() for _ in range(ADMITTED + 2)]
            for count, c in enumerate(clients, 1):
                c.pipeline([("HELLO", 2 + (command[0] == "BLPOP")), ("SELECT", database)])
                c.send(harness.encode(*forever) + harness.encode("ECHO", "next"))
                self.wait_blocked(count)
            self.assertIsNone(self.c(*briefly))  # the proxy now knows that the clients have blocked
            self.c.ok("SET", key, "text")
            rejections = self.cluster.errors("WRONGTYPE")
            for c in clients[:ADMITTED]:
                c.close()
            wait_until(lambda: self.cluster.errors("WRONGTYPE") >= rejections + 2, what="the sleepers to reach the node")
            self.wait_blocked(2)
            self.assertError(self.c(*forever), "WRONGTYPE")
            clients[-2].close()
            self.wait_blocked(1)
            self.c.pipeline(fills)
            self.assertEqual((numbers(clients[-1].read()), clients[-1].read()), ([7], b"next"), command)

    @pytest.mark.core
    @pytest.mark.long
    @pytest.mark.asan
    def test_clients_can_leave_at_every_stage(self):
        """The clients of the first proxy are on the node or asleep. Those of the second wait for their turn."""
        second = self.start_proxy(self.DIRECTIVES)
        clients = self.line_up([self.proxy] * 24 + [second] * 8, [("BLPOP", self.key, 0)])
        self.assertIsNone(self.connect(second)("BLPOP", self.key, 0.05))
        for proxy, first in ((self.proxy, 18), (second, 25), (self.proxy, 1)):
            admin, (timeout, error, killed, closed) = self.connect(proxy), clients[first : first + 4]
            self.assertEqual((admin("CLIENT", "UNBLOCK", timeout.id), timeout.read()), (1, None))
            self.assertEqual(admin("CLIENT", "UNBLOCK", error.id, "ERROR"), 1)
            self.assertError(error.read(), "UNBLOCKED")
            self.assertEqual(admin("CLIENT", "KILL", "ID", killed.id), 1)
            closed.close()
        self.wait_blocked(16)
        self.wait_blocked(4, second)
        wait_until(lambda: self.node.info("clients")["blocked_clients"] == "20", what="the node to drop the others")
        self.assert_served(clients[:1] + clients[5:18] + clients[22:25] + clients[29:])

    def test_a_frozen_proxy_does_not_block_the_queue(self):
        second = self.start_proxy(self.DIRECTIVES)
        *frozen, later = self.line_up([second] * (ADMITTED + 1) + [self.proxy], [("BLPOP", self.key, 0)])
        self.addCleanup(second.proc.send_signal, signal.SIGCONT)
        second.proc.send_signal(signal.SIGSTOP)
        self.c.pipeline(self.fill(ADMITTED + 2))
        self.assertEqual(numbers(later.read()), [ADMITTED])
        second.proc.send_signal(signal.SIGCONT)
        self.assertEqual([numbers(c.read()) for c in frozen], [[n] for n in (*range(ADMITTED), ADMITTED + 1)])

    def test_a_busy_node_keeps_no_tickets(self):
        clients = self.line_up([self.proxy] * (ADMITTED + 1), [("BLPOP", self.key, 0)])
        node, script = self.connect(self.node), self.connect(self.node)
        self.addCleanup(node.ok, "CONFIG", "SET", *node.ok("CONFIG", "GET", "busy-reply-threshold"))
        node.ok("CONFIG", "SET", "busy-reply-threshold", 500)
        script.cmd("EVAL", "while true do end", 0)
        for c in reversed(clients):
            c.reset()
        wait_until(lambda: isinstance(node("PING"), ReplyError), what="the node to reject commands")
        node.ok("SCRIPT", "KILL")
        script.read()
        wait_until(lambda: self.positions(node, "+list\r\n") == 0, 10, "the tickets to be removed")

    def test_hot_restart_and_shutdown(self):
        proxy = self.start_proxy(self.DIRECTIVES)
        clients = self.crowd(("BLPOP", self.key, 0)) + self.crowd(("BLPOP", self.key, 0), proxy=proxy)
        upgrade(proxy)
        self.wait_blocked(CROWD, proxy)
        self.assert_served(clients)
        clients, leaving = self.crowd(("BLPOP", self.key, 0)), self.crowd(("BLPOP", self.key, 0), proxy=proxy)
        proxy.stop()
        self.assertEqual([c.read_until_close() for c in leaving], [b""] * CROWD)
        self.assert_served(clients)

    def limit_node(self, room):
        """Returns a connection to the node, which then accepts this many more."""
        node = self.connect(self.node)
        self.addCleanup(node.ok, "CONFIG", "SET", "maxclients", node.ok("CONFIG", "GET", "maxclients")[1])
        info = harness.parse_info(node.ok("INFO", "clients"))
        node.ok("CONFIG", "SET", "maxclients", max(1, int(info["connected_clients"]) + int(info["cluster_connections"]) + room))
        return node

    def test_dedicated_connections_leave_a_reserve(self):
        proxies = [self.start_proxy(self.DIRECTIVES) for _ in range(2)]
        node, clients = self.limit_node(80), [self.connect(proxies[n % 2]) for n in range(120)]
        rejected = harness.parse_info(node.ok("INFO", "stats"))["rejected_connections"]
        for n, c in enumerate(clients):
            c.cmd("BLPOP", self.key + str(n), 0)
            c.cmd("PING")
        blocked = lambda: sum(int(proxy.info("clients")["blocked_clients"]) for proxy in proxies)  # noqa: E731
        wait_until(lambda: 0 < blocked() == int(harness.parse_info(node.ok("INFO", "clients"))["blocked_clients"]), what="the errors")
        for proxy in proxies:
            c = self.connect(proxy)
            c.ok("HELLO", 3)
            self.assertIsNone(c("GET", self.key))
            c.cmd("SUBSCRIBE", "news")
            self.assertEqual(c.read()[0], b"subscribe")
        self.assertEqual(harness.parse_info(node.ok("INFO", "stats"))["rejected_connections"], rejected)
        node.pipeline([("RPUSH", self.key + str(n), n) for n in range(120)])
        errors = [reply for reply in (c.read() for c in clients) if isinstance(reply, ReplyError)]
        self.assertTrue(60 < len(errors) < 110, len(errors))
        for error in errors:
            self.assertRegex(error.text, r"^ERR max number of clients reached .* reserved .* did not run.* 'maxclients'")

    def test_a_full_node_is_reported_at_once(self):
        for directives in ({}, {"cluster-client-username": ""}):
            with self.subTest(directives=directives):
                c = self.connect(self.start_proxy({**self.DIRECTIVES, **directives}))
                c.ok("EXISTS", self.cluster.key(1))  # the proxy has the topology
                node = self.limit_node(-100)
                c.ok("HELLO", 3)
                for command in (("INCR", self.key), ("BLPOP", self.key, 0), ("WATCH", self.key), ("WATCH", self.key, self.cluster.key(1))):
                    self.assertError(c(*command), "ERR max number of clients reached on node " + self.node_address(node))
                node.ok("CONFIG", "SET", "maxclients", 1000)
                wait_until(lambda: c("GET", self.key) is None, what="the node to accept connections")

    @staticmethod
    def node_address(client):
        return "%s:%d" % client.sock.getpeername()


class Room(Base):
    REPLICAS = 1

    def wait_on_node(self, count):
        blocked = lambda: len(re.findall(rb"flags=b .* cmd=blpop ", self.node("CLIENT", "LIST")))  # noqa: E731
        wait_until(lambda: blocked() == count, what="%d clients on the node" % count)

    @pytest.mark.core
    @pytest.mark.long
    def test_all_clients_block_on_a_node_with_room(self):
        clients = self.crowd(("BLPOP", self.key, 0), 200, self.start_proxy(self.DIRECTIVES))
        self.wait_on_node(200)
        self.assertEqual(self.c.pipeline([("RPUSH", self.key, *range(200)), ("LLEN", self.key)]), [200, 0])
        self.assertEqual(sorted(numbers(c.read()) for c in clients), [[n] for n in range(200)])

    def test_clients_follow_the_room_in_order(self):
        """The node has room for some of them at first, and for all of them later."""
        proxy, node = self.start_proxy(self.DIRECTIVES), self.node
        ballast = crowd_node(node, self.addCleanup)
        clients = [self.crowd(("BLPOP", self.key, 0), 1, proxy)[0] for _ in range(CROWD)]
        self.wait_on_node(ADMITTED)
        for c in ballast:
            c.close()
        self.wait_on_node(CROWD)
        self.c.pipeline(self.fill(CROWD))
        self.assertEqual([numbers(c.read()) for c in clients], [[n] for n in range(CROWD)])

    def test_failover_to_a_node_with_less_room(self):
        clients = self.crowd(("BLPOP", self.key, 0), 300, self.start_proxy(self.DIRECTIVES))
        self.wait_on_node(300)
        crowd_node(self.cluster.replicas_of(self.node)[0], self.addCleanup)
        self.cluster.failover(0)
        self.assert_served(clients)

    def test_a_crowd_leaves_room_for_others(self):
        proxy, node = self.start_proxy(self.DIRECTIVES), self.node
        self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", "maxclients"))
        limit = 2 * int(node.info("clients")["connected_clients"]) + 200
        node("CONFIG", "SET", "maxclients", limit)
        clients = self.crowd(("BLPOP", self.key, 0), limit, proxy)
        wait_until(lambda: int(node.info("clients")["connected_clients"]) >= limit // 2 - 10, what="half of the connections")
        self.assertIsNone(self.connect(proxy)("BLPOP", self.other, 0.5))
        self.assertLess(int(node.info("clients")["connected_clients"]), limit // 2 + 2 * ADMITTED)
        self.assert_served(clients)


@pytest.mark.asan
class TopologyChanges(Base):
    REPLICAS = 1

    def crowds(self):
        second = self.start_proxy(self.DIRECTIVES)
        return self.crowd(("BLPOP", self.key, 0)) + self.crowd(("BLPOP", self.key, 0), proxy=second)

    def test_failover_and_slot_migration(self):
        clients = self.crowds()
        self.cluster.failover(0)
        self.assert_served(clients)
        clients, source = self.crowds(), self.node
        self.cluster.migrate_slot(harness.slot_of(self.key), self.cluster.primary_of(1))
        self.addCleanup(self.cluster.migrate_slot, harness.slot_of(self.key), source)
        self.assert_served(clients)

    def count_blocked(self, command):
        clients = b"".join(self.cluster.primary_of(shard)("CLIENT", "LIST") for shard in range(self.PRIMARIES))
        return len(re.findall(rb"flags=b .* cmd=%s " % command, clients))

    def test_a_durable_pop_in_a_numbered_database_is_pushed_back(self):
        proxy = self.start_proxy({**self.DIRECTIVES, "durable": 1})
        replicas = [replica for shard in range(self.PRIMARIES) for replica in self.cluster.replicas_of(self.cluster.primary_of(shard))]
        self.addCleanup(self.cluster.heal)

        def has_copied(replica):
            primary = self.cluster.by_id(replica.info("keyway")["keyway_followed_primary"])
            return replica.info("replication")["slave_repl_offset"] == primary.info("replication")["master_repl_offset"]

        self.c.ok("SELECT", 3)
        for confirms_first in (False, True):
            with self.subTest(confirms_first=confirms_first):
                c = self.connect(proxy)
                c.ok("SELECT", 3)
                wait_until(lambda: isinstance(c("DEL", "jobs"), int), what="durable writes to work")
                c.ok("RPUSH", "jobs", "job")
                for replica in replicas:
                    replica.freeze()
                c.cmd("BLPOP", "jobs", 0)
                wait_until(lambda: self.c("LLEN", "jobs") == 0, what="the pop to wait for replicas")
                with proxy.frozen():
                    if not confirms_first:
                        c.reset()
                    for replica in replicas:
                        replica.thaw()
                    wait_until(lambda: all(map(has_copied, replicas)), what="the replicas to confirm the pop")
                    if confirms_first:
                        c.reset()
                wait_until(lambda: self.c("LRANGE", "jobs", 0, -1) == [b"job"], what="the element to be pushed back")

    def test_a_pop_that_arrives_just_before_the_disconnect_is_pushed_back(self):
        """The proxy reads the reply first. A large one is still incomplete when the proxy closes the client."""
        for durable, database in ((0, 0), (0, 3), (1, 0)):
            proxy = self.start_proxy({**self.DIRECTIVES, "durable": durable})
            self.c.ok("SELECT", database)
            for how, size in itertools.product(("reset", "close", "send and close"), (1, 8 << 20)):
                with self.subTest(durable=durable, database=database, how=how, size=size):
                    c, elements = self.connect(proxy), [b"first", b"x" * size, b"last"]
                    c.ok("SELECT", database)
                    c.cmd("BLMPOP", 0, 1, "jobs", "LEFT", "COUNT", 3)
                    wait_until(lambda: self.count_blocked(b"blmpop"), what="the client to block")
                    with proxy.frozen():
                        self.c.ok("RPUSH", "jobs", *elements)
                        self.assertEqual(self.c("LLEN", "jobs"), 0)
                        if how == "send and close":
                            c.cmd("PING")
                        c.reset() if how == "reset" else c.close()
                    wait_until(lambda: self.c("LLEN", "jobs") >= 3, what="the elements to be pushed back")
                    self.assertTrue(self.c("LPOP", "jobs", 10) == elements)

    def test_an_outage_fails_all_clients_in_time(self):
        proxy = self.start_proxy(self.DIRECTIVES)
        clients = self.crowd(("BLPOP", self.key, 0), 300, proxy)
        self.addCleanup(self.cluster.heal)
        self.node.kill()
        self.connect(proxy).ok("CONFIG", "SET", "request-timeout", 1500)
        start = time.monotonic()
        for c in clients:
            self.assertError(c.read(), ("CLUSTERDOWN", "INDOUBT"))
        self.assertLess(time.monotonic() - start, 15)  # not one request-timeout for every 16 clients
