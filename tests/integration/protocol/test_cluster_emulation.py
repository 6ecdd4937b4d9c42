"""Cluster emulation: replies on the cluster port, and compatibility with cluster clients.

A real node is the reference for reply structure and errors. The cluster has as many primaries as there are proxies, so
replies may differ only in names and numbers.
The clients are redis-py (4.3 checks cluster_enabled in INFO before it requests the slots), redis-cli and
redis-benchmark. Each is given a single port.
"""

import logging
import re
import signal
import subprocess
import time

import pytest

import harness
from harness import Client, ProxyTest, Proxy, ReplyError, free_port, parse_info, slot_of, wait_until

import redis
from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException, ResponseError

logging.getLogger("redis").setLevel(logging.CRITICAL + 1)

DISABLED = "ERR This instance has cluster support disabled"


def reply_structure(raw):
    """Returns a reply's structure as nested lists of RESP type characters, keeping map keys and error texts."""

    def take(pos, keep):
        end = raw.index(b"\r\n", pos)
        kind, rest = raw[pos : pos + 1].decode(), raw[pos + 1 : end]
        pos = end + 2
        if kind in "*%~":
            parts = []
            for i in range(int(rest) * (2 if kind == "%" else 1)):
                part, pos = take(pos, (kind == "%" and i % 2 == 0))
                parts.append(part)
            return [kind] + parts, pos
        if kind in "$=":
            text = raw[pos : pos + int(rest)]
            return (kind + text.decode() if keep else kind), pos + int(rest) + 2
        return (kind + rest.decode() if kind == "-" else kind), pos

    shape, pos = take(0, False)
    assert pos == len(raw), raw
    return shape


class Emulation(ProxyTest):
    """Three proxies that announce each other, in front of three shards."""

    @classmethod
    def setUpClass(cls):
        cls.proxies = []
        super().setUpClass()
        ports = [free_port() for _ in range(3)]
        cls.names = ["%s:%d" % (harness.HOST, port) for port in ports]
        for port in ports:
            directives = {"cluster-port": port, "cluster-announce-proxies": cls.names, "workers": 2}
            cls.proxies.append(Proxy(cls.cluster, directives))
        for proxy in cls.proxies:
            with proxy.cluster_client() as c:
                harness.wait_until(lambda c=c: len(c.ok("CLUSTER", "SLOTS")) == 3, what="the proxies to find each other")

    @classmethod
    def tearDownClass(cls):
        try:
            for proxy in cls.proxies:
                proxy.stop()
        finally:
            super().tearDownClass()

    def query(self, server, resp, *args):
        """Runs a command as a cluster client on a new connection. Returns the reply and its raw bytes."""
        with server.cluster_client() if isinstance(server, Proxy) else server.client() as c:
            if resp == 3:
                c.ok("HELLO", 3)
            return c(*args), c.raw

    def call_counts(self, command):
        """Returns the command's call count on each proxy."""
        counts = []
        for proxy in self.proxies:
            text = proxy.info("commandstats").get("cmdstat_" + command, "calls=0,")
            counts.append(int(re.match(r"calls=(\d+)", text).group(1)))
        return counts


class Replies(Emulation):
    NODE_TIMEOUT = 1000

    def test_reply_structure_matches_real_node(self):
        node = self.cluster.nodes[0]
        key = self.cluster.key(0)
        slot = slot_of(key)
        node("SET", key, "v")
        self.addCleanup(node, "DEL", key)
        for resp in (2, 3):
            for args in (
                ["SLOTS"],
                ["SHARDS"],
                ["NODES"],
                ["INFO"],
                ["MYID"],
                ["KEYSLOT", key],
                ["COUNTKEYSINSLOT", slot],
                ["GETKEYSINSLOT", slot, 10],
                ["GETKEYSINSLOT", slot + 1, 10],
            ):
                with self.subTest(args=args, resp=resp):
                    real = self.query(node, resp, "CLUSTER", *args)[1]
                    ours = self.query(self.proxies[0], resp, "CLUSTER", *args)[1]
                    self.assertEqual(reply_structure(ours), reply_structure(real))
            for args in (["REPLICAS"], ["SLAVES"], ["COUNT-FAILURE-REPORTS"]):
                with self.subTest(args=args, resp=resp):
                    real = self.query(node, resp, "CLUSTER", *args, node.id)[1]
                    me = self.proxies[0].cluster_client()("CLUSTER", "MYID")
                    self.assertEqual(self.query(self.proxies[0], resp, "CLUSTER", *args, me)[1], real)
            for args in (["READONLY"], ["READWRITE"], ["ASKING"]):
                self.assertEqual(self.query(self.proxies[0], resp, *args)[1], self.query(node, resp, *args)[1])
            self.assertEqual(self.query(self.proxies[0], resp, "CLUSTER", "LINKS")[1], b"*0\r\n")
            lines, raw = self.query(self.proxies[0], resp, "CLUSTER", "HELP")
            self.assertEqual(set(reply_structure(raw)[1:]), {"+"})
            self.assertEqual(lines[0], self.query(node, resp, "CLUSTER", "HELP")[0][0])

    def test_errors_match_real_node(self):
        for args in (
            ["CLUSTER"],
            ["CLUSTER", "NOSUCH"],
            ["CLUSTER", "SLOTS", "x"],
            ["CLUSTER", "KEYSLOT"],
            ["CLUSTER", "COUNTKEYSINSLOT"],
            ["CLUSTER", "COUNTKEYSINSLOT", "x"],
            ["CLUSTER", "COUNTKEYSINSLOT", ""],
            ["CLUSTER", "COUNTKEYSINSLOT", "-1"],
            ["CLUSTER", "COUNTKEYSINSLOT", "16384"],
            ["CLUSTER", "COUNTKEYSINSLOT", "99999999999999999999"],
            ["CLUSTER", "COUNTKEYSINSLOT", "007"],
            ["CLUSTER", "COUNTKEYSINSLOT", " 7"],
            ["CLUSTER", "GETKEYSINSLOT", "1"],
            ["CLUSTER", "GETKEYSINSLOT", "16384", "1"],
            ["CLUSTER", "GETKEYSINSLOT", "-1", "1"],
            ["CLUSTER", "GETKEYSINSLOT", "x", "1"],
            ["CLUSTER", "GETKEYSINSLOT", "1", "x"],
            ["CLUSTER", "GETKEYSINSLOT", "1", "-1"],
            ["CLUSTER", "REPLICAS", "x"],
            ["CLUSTER", "REPLICAS", "a" * 40],
            ["CLUSTER", "SLAVES", "a" * 41],
            ["CLUSTER", "COUNT-FAILURE-REPORTS", ""],
            ["READONLY", "x"],
            ["READWRITE", "x"],
            ["ASKING", "x"],
        ):
            with self.subTest(args=args):
                real = self.query(self.cluster.nodes[0], 2, *args)[1]
                self.assertEqual(real[:1], b"-")
                self.assertEqual(self.query(self.proxies[0], 2, *args)[1], real)

    def test_slots_are_split_evenly_and_consistently(self):
        ranges = [(0, 5460), (5461, 10921), (10922, 16383)]
        replies = [self.query(proxy, 2, "CLUSTER", "SLOTS")[1] for proxy in self.proxies]
        self.assertEqual(replies[0], replies[1])
        self.assertEqual(replies[0], replies[2])
        shards = [self.query(proxy, 2, "CLUSTER", "SHARDS")[1] for proxy in self.proxies]
        self.assertEqual(shards[0], shards[1])
        self.assertEqual(shards[0], shards[2])
        slots = self.query(self.proxies[0], 2, "CLUSTER", "SLOTS")[0]
        ids = [proxy.cluster_client()("CLUSTER", "MYID") for proxy in self.proxies]
        self.assertEqual(len(set(ids)), 3)
        for row, (low, high), proxy, node_id in zip(slots, ranges, self.proxies, ids):
            self.assertEqual(row, [low, high, [harness.HOST.encode(), proxy.cluster_port, node_id, []]])
        for proxy, node_id in zip(self.proxies, ids):
            lines = proxy.cluster_client()("CLUSTER", "NODES").decode().splitlines()
            for line, (low, high), other, other_id in zip(lines, ranges, self.proxies, ids):
                flags = "myself,master" if other is proxy else "master"
                wanted = "%s %s:%d@0 %s - 0 0 " % (other_id.decode(), harness.HOST, other.cluster_port, flags)
                self.assertTrue(line.startswith(wanted), line)
                self.assertTrue(line.endswith(" connected %d-%d" % (low, high)), line)
            self.assertEqual(len(lines), 3)

    def test_nodes_format_matches_real_node(self):
        line = re.compile(
            r"[0-9a-f]{40} 127\.0\.0\.1:\d+@\d+ (myself,)?master - \d+ \d+ \d+ connected \d+-\d+\n"
        )
        for server in (self.cluster.nodes[0], self.proxies[0]):
            text = self.query(server, 2, "CLUSTER", "NODES")[0].decode()
            self.assertEqual(len(line.findall(text)), 3, text)
            self.assertEqual(line.sub("", text), "")
            self.assertEqual(text.count("myself"), 1)

    def test_info_fields_match_real_node(self):
        real = self.query(self.cluster.nodes[0], 2, "CLUSTER", "INFO")[0].decode()
        ours = self.query(self.proxies[1], 2, "CLUSTER", "INFO")[0].decode()
        bus_stats = re.compile(r"cluster_stats_messages_\w+_(sent|received):\d+\r\n")
        names = [re.findall(r"^(\w+):", text, re.M) for text in (bus_stats.sub("", real), ours)]
        self.assertEqual(names[1], names[0])
        wanted = {
            "cluster_state": "ok",
            "cluster_slots_assigned": "16384",
            "cluster_slots_ok": "16384",
            "cluster_slots_pfail": "0",
            "cluster_slots_fail": "0",
            "cluster_known_nodes": "3",
            "cluster_size": "3",
            "cluster_current_epoch": "3",
            "cluster_my_epoch": "2",
        }

        def settled():
            fields = parse_info(self.query(self.proxies[1], 2, "CLUSTER", "INFO")[0])
            return fields if fields["cluster_slots_ok"] == "16384" else None

        # On a slow host, the proxy accepts clients before every node has replied.
        fields = wait_until(settled, 20, "every node to reply")
        self.assertEqual({name: fields[name] for name in wanted}, wanted)

    def test_rejects_topology_changes(self):
        node_id = self.cluster.nodes[0].id
        c = self.proxies[0].cluster_client()
        for args in (
            ["ADDSLOTS", 1],
            ["ADDSLOTSRANGE", 1, 2],
            ["BUMPEPOCH"],
            ["DELSLOTS", 1],
            ["DELSLOTSRANGE", 1, 2],
            ["FAILOVER"],
            ["FLUSHSLOTS"],
            ["FORGET", node_id],
            ["MEET", "127.0.0.1", 1],
            ["REPLICATE", node_id],
            ["RESET"],
            ["SAVECONFIG"],
            ["SET-CONFIG-EPOCH", 1],
            ["SETSLOT", 1, "STABLE"],
        ):
            with self.subTest(args=args):
                reply = c("CLUSTER", *args)
                self.assertError(reply, "ERR 'cluster|%s' is not supported through Keyway: " % args[0].lower())
                self.assertIn("run it directly on a Redis node", reply.text)
        self.cluster.wait_ok()

    def test_keys_are_counted_on_slot_owner(self):
        c = self.proxies[0].cluster_client()
        for shard in range(3):
            slot = slot_of(self.cluster.key(shard))
            keys = [self.cluster.key(shard, "count%d" % i) for i in range(5)]
            c.ok("MSET", *[w for key in keys for w in (key, 1)])
            self.addCleanup(self.cluster.flush)
            self.assertEqual(c("CLUSTER", "COUNTKEYSINSLOT", slot), 5)
            self.assertEqual(sorted(c("CLUSTER", "GETKEYSINSLOT", slot, 10)), sorted(k.encode() for k in keys))
            self.assertEqual(len(c("CLUSTER", "GETKEYSINSLOT", slot, 2)), 2)
            replies = c.pipeline([("MULTI",), ("CLUSTER", "COUNTKEYSINSLOT", slot), ("GET", keys[0]), ("EXEC",)])
            self.assertEqual(replies[3], [5, b"1"])

    def test_keys_are_counted_after_migration(self):
        slot = slot_of(self.cluster.key(0, n=3))
        source, target = self.cluster.owner(slot), self.cluster.nodes[1]
        c = self.proxies[0].cluster_client()
        c.ok("SET", self.cluster.key(0, n=3), 1)
        self.addCleanup(self.cluster.flush)
        self.cluster.migrate_slot(slot, target)
        self.addCleanup(self.cluster.migrate_slot, slot, source)
        # GET follows the redirect and updates the worker's slot map. A topology refresh that was already in flight can
        # revert the update until the next refresh.
        self.assertEqual(c("GET", self.cluster.key(0, n=3)), b"1")
        wait_until(lambda: c("CLUSTER", "COUNTKEYSINSLOT", slot) == 1, 10, "the new owner to be queried")

    def test_state_reflects_shards(self):
        slot = slot_of(self.cluster.key(2, n=5))
        owner = self.cluster.owner(slot)

        def fields():
            return parse_info(self.proxies[0].cluster_client()("CLUSTER", "INFO"))

        owner("CLUSTER", "DELSLOTS", slot)
        try:
            wait_until(lambda: fields()["cluster_state"] == "fail", 20, "cluster_state:fail")
            self.assertEqual(fields()["cluster_slots_assigned"], "16383")
            self.assertEqual(fields()["cluster_slots_ok"], "16383")
        finally:
            owner("CLUSTER", "ADDSLOTS", slot)
        wait_until(lambda: fields()["cluster_state"] == "ok", 20, "cluster_state:ok")
        self.cluster.wait_ok()

        owner.freeze()
        try:
            wait_until(lambda: fields()["cluster_slots_fail"] == "5462", 30, "the shard's slots to count as failed")
            self.assertEqual(fields()["cluster_slots_ok"], str(16384 - 5462))
        finally:
            self.cluster.heal()
        wait_until(lambda: fields()["cluster_slots_ok"] == "16384", 30, "all slots to be ok")

    def test_preserves_reply_order(self):
        c = self.proxies[0].cluster_client()
        key = self.cluster.key(0)
        slot = slot_of(key)
        replies = c.pipeline(
            [
                ("SET", key, 1),
                ("CLUSTER", "KEYSLOT", key),
                ("CLUSTER", "COUNTKEYSINSLOT", slot),
                ("READONLY",),
                ("DEL", key),
                ("CLUSTER", "COUNTKEYSINSLOT", slot),
            ]
        )
        self.assertEqual(replies, [b"OK", slot, 1, b"OK", 1, 0])


class Announcement(Emulation):
    """Which clients see a cluster, and which addresses are announced."""

    DIRECTIVES = {"cluster-port": free_port()}

    def reported_mode(self, c):
        """Returns (cluster_enabled, redis_mode, HELLO mode) for a client, and checks that CONFIG GET agrees."""
        info = parse_info(c.ok("INFO"))
        hello = c.ok("HELLO")
        enabled = b"yes" if info["cluster_enabled"] == "1" else b"no"
        self.assertEqual(c("CONFIG", "GET", "cluster-enabled"), [b"cluster-enabled", enabled])
        some = c.ok("CONFIG", "GET", "cluster-e*", "maxmemory")  # also queries a shard
        self.assertEqual(dict(zip(some[::2], some[1::2]))[b"cluster-enabled"], enabled)
        return info["cluster_enabled"], info["redis_mode"], hello[hello.index(b"mode") + 1]

    def test_port_determines_mode(self):
        """The mode does not depend on earlier commands from this or any other client."""
        for _ in range(2):
            with self.proxy.cluster_client() as c:
                self.assertEqual(self.reported_mode(c), ("1", "cluster", b"cluster"))
                self.assertEqual(c("READONLY"), b"OK")
                self.assertEqual(c("RESET"), b"RESET")
                self.assertEqual(self.reported_mode(c), ("1", "cluster", b"cluster"))
            with self.proxy.client() as c:
                self.assertEqual(self.reported_mode(c), ("0", "standalone", b"standalone"))
                self.assertEqual(c("CLUSTER", "SLOTS"), ReplyError(DISABLED))
                self.assertEqual(self.reported_mode(c), ("0", "standalone", b"standalone"))

    def test_cluster_port_must_differ_from_port(self):
        port = free_port()
        proxy = Proxy(self.cluster, {"cluster-port": port}, port=port, wait=False)
        self.assertEqual(proxy.wait(), 1)
        self.assertIn("'cluster-port' %d is also used by 'port'" % port, proxy.log())

    def test_maxclients_counts_both_ports(self):
        proxy = self.start_proxy({"cluster-port": free_port(), "maxclients": 2, "workers": 1})
        with proxy.cluster_client() as one:
            self.wait_only_client(one)
            two = proxy.client()
            self.addCleanup(two.close)
            self.assertEqual(two("PING"), b"PONG")
            for connect in (proxy.client, proxy.cluster_client):
                with connect() as c:
                    self.assertError(c.read(), "ERR max number of clients reached")

    def test_settings_change_at_run_time(self):
        proxy = self.start_proxy({"cluster-port": free_port()})
        with proxy.cluster_client() as c:
            self.assertEqual(len(c.ok("CLUSTER", "SLOTS")), 1)
            c.ok("CONFIG", "SET", "cluster-announce-proxies", "%s kw-2.example:7379,[fd00::1]:7380" % proxy_name(proxy))
            self.assertEqual(
                [[row[2][0], row[2][1]] for row in c.ok("CLUSTER", "SLOTS")],
                [[b"127.0.0.1", proxy.cluster_port], [b"kw-2.example", 7379], [b"fd00::1", 7380]],
            )
            nodes = c.ok("CLUSTER", "NODES").decode().splitlines()
            self.assertIn(" kw-2.example:7379@0,kw-2.example master ", nodes[1])
            self.assertIn(" fd00::1:7380@0 master ", nodes[2])
            named = dict(zip(*[iter(c.ok("CLUSTER", "SHARDS")[1][3][0])] * 2))
            self.assertEqual((named[b"endpoint"], named[b"hostname"]), (b"kw-2.example", b"kw-2.example"))
            self.assertError(c("CONFIG", "SET", "cluster-announce-proxies", "nonsense"), "ERR CONFIG SET failed")
            self.assertEqual(len(c.ok("CLUSTER", "SLOTS")), 3)
            c.ok("CONFIG", "SET", "cluster-announce-proxies", "")
            self.assertEqual(len(c.ok("CLUSTER", "SLOTS")), 1)

    def test_single_proxy_announces_connection_address(self):
        proxy = self.start_proxy({"bind": "0.0.0.0", "cluster-port": free_port()})
        seen = []
        for host in ("127.0.0.1", "127.0.0.2"):
            with Client(proxy.cluster_port, host=host) as c:
                slots = c.ok("CLUSTER", "SLOTS")
                self.assertEqual(slots, [[0, 16383, [host.encode(), proxy.cluster_port, c.ok("CLUSTER", "MYID"), []]]])
                self.assertIn(" %s:%d@0 myself,master - " % (host, proxy.cluster_port), c.ok("CLUSTER", "NODES").decode())
                seen.append(slots[0][2][2])
            with Client(proxy.cluster_port, host=host) as c:
                self.assertEqual(c.ok("CLUSTER", "MYID"), seen[-1])
        self.assertNotEqual(seen[0], seen[1])

    def test_identifies_itself_among_announced_proxies(self):
        port = free_port()
        for names, wanted in (
            (["kw-1:%d" % port, "127.0.0.1:%d" % port], 1),  # the address that the client connected to
            (["kw-1:%d" % port, "localhost:%d" % port], 1),  # the bind address
            (["kw-1:1", "kw-2:%d" % port], 1),  # the only entry with this port
            (["kw-1:%d" % port, "kw-2:%d" % port], 0),  # ambiguous, so the first entry
            (["kw-1:1", "kw-2:2"], 0),
        ):
            with self.subTest(names=names):
                proxy = self.start_proxy({"cluster-announce-proxies": names, "bind": "localhost", "cluster-port": port})
                with proxy.cluster_client() as c:
                    nodes = c.ok("CLUSTER", "NODES").decode().splitlines()
                    self.assertEqual([i for i, line in enumerate(nodes) if " myself," in line], [wanted])
                    self.assertEqual(c.ok("CLUSTER", "MYID").decode(), nodes[wanted][:40])
                proxy.stop()


class UnreachableProxies(Emulation):
    """Proxies omit an unresponsive proxy from the slot map until it recovers."""

    def announced_ports(self, proxy):
        """Returns the ports in a proxy's slot map, and checks that the map covers each slot once."""
        rows = proxy.cluster_client().ok("CLUSTER", "SLOTS")
        self.assertEqual([slot for low, high, _ in rows for slot in range(low, high + 1)], list(range(harness.SLOTS)))
        return [row[2][1] for row in rows]

    def wait_announced(self, proxies, at):
        ports = [proxy.cluster_port for proxy in proxies]
        wait_until(lambda: all(self.announced_ports(p) == ports for p in at), 15, "the map of %r" % ports)

    def test_killed_or_frozen_proxy_leaves_and_rejoins(self):
        one, two, three = self.proxies
        self.wait_announced(self.proxies, self.proxies)
        client = RedisCluster(host=harness.HOST, port=one.cluster_port)
        self.addCleanup(client.close)
        harness.stop_process(two.proc)
        self.wait_announced([one, three], [one, three])
        nodes = one.cluster_client().ok("CLUSTER", "NODES").decode()
        self.assertEqual((nodes.count("\n"), nodes.count("myself")), (2, 1))
        self.assertIn("Announced proxy 127.0.0.1:%d is unreachable" % two.cluster_port, one.log())
        self.assertEqual([client.set("k%d" % i, i) for i in range(100)], [True] * 100)
        two.start()
        self.wait_announced(self.proxies, self.proxies)
        three.proc.send_signal(signal.SIGSTOP)
        try:
            self.wait_announced([one, two], [one, two])
        finally:
            three.proc.send_signal(signal.SIGCONT)
        self.wait_announced(self.proxies, self.proxies)
        self.assertEqual([client.get("k%d" % i) for i in range(100)], [b"%d" % i for i in range(100)])

    def test_drained_proxy_leaves_and_rejoins(self):
        one, two, three = self.proxies
        self.wait_announced(self.proxies, self.proxies)
        with two.client() as admin:
            admin.ok("KEYWAY", "DRAIN", "START", "DELAY", 600)
            try:
                self.assertNotIn(two.cluster_port, self.announced_ports(two))
                self.assertIn(b":%d@0 myself" % two.cluster_port, two.cluster_client().ok("CLUSTER", "NODES"))
                self.wait_announced([one, three], self.proxies)
            finally:
                admin.ok("KEYWAY", "DRAIN", "CANCEL")
        self.wait_announced(self.proxies, self.proxies)

    def test_announces_all_if_none_is_reachable(self):
        """If no announced address is reachable, not even the proxy's own, all of them stay in the map."""
        ports = [free_port(), free_port()]
        proxy = self.start_proxy({"cluster-port": free_port(), "cluster-announce-proxies": ["127.0.0.1:%d" % p for p in ports]})
        with proxy.cluster_client() as c:
            deadline = time.monotonic() + 5  # longer than the failure detection time
            while time.monotonic() < deadline:
                self.assertEqual([row[2][1] for row in c.ok("CLUSTER", "SLOTS")], ports)
                time.sleep(0.1)


def proxy_name(proxy):
    return "%s:%d" % (harness.HOST, proxy.cluster_port)


class Clients(Emulation):
    """Real cluster clients, each seeded with one of the three proxies."""

    def setUp(self):
        self.addCleanup(self.cluster.flush)

    def exercise(self, rc):
        """Runs typical application commands through a RedisCluster client."""
        before = self.call_counts("set")
        for i in range(300):
            self.assertTrue(rc.set("k%d" % i, i))
        spread = [now - then for now, then in zip(self.call_counts("set"), before)]
        self.assertEqual(sum(spread), 300)
        self.assertGreater(min(spread), 50, "each proxy has its share: %r" % spread)
        self.assertEqual([rc.get("k%d" % i) for i in range(300)], [b"%d" % i for i in range(300)])

        pipe = rc.pipeline()
        for i in range(300):
            pipe.incr("k%d" % i)
            pipe.get("k%d" % i)
        wanted = [v for i in range(300) for v in (i + 1, b"%d" % (i + 1))]
        self.assertEqual(pipe.execute(), wanted)

        self.assertTrue(all(rc.mset_nonatomic({"a": 1, "b": 2, "c": 3, "d": 4})))
        self.assertEqual(rc.mget_nonatomic("a", "b", "none", "c", "d"), [b"1", b"2", None, b"3", b"4"])
        self.assertEqual(rc.exists("a", "b", "none"), 2)
        self.assertEqual(rc.touch("a", "b", "c"), 3)
        self.assertEqual(rc.delete("a", "b", "c", "none"), 3)
        self.assertEqual(rc.unlink("d"), 1)
        self.assertTrue(rc.mset({"{t}1": 1, "{t}2": 2}))
        self.assertEqual(rc.mget("{t}1", "{t}2"), [b"1", b"2"])
        self.assertEqual(rc.eval("return redis.call('get', KEYS[1])", 1, "k7"), b"8")
        self.assertEqual(rc.register_script("return {KEYS[1], ARGV[1]}")(keys=["s"], args=["x"]), [b"s", b"x"])

        self.assertEqual(set(rc.cluster_nodes()), set(self.names))
        self.assertEqual(rc.cluster_info()["cluster_state"], "ok")
        self.assertEqual(rc.cluster_keyslot("k7"), slot_of("k7"))
        self.assertEqual(rc.cluster_countkeysinslot(slot_of("k7")), 1)
        self.assertEqual(rc.cluster_get_keys_in_slot(slot_of("k7"), 5), ["k7"])
        with self.assertRaises(ResponseError):
            rc.cluster_meet("127.0.0.1", 1)

    @pytest.mark.core
    @pytest.mark.long
    def test_redis_py(self):
        with RedisCluster(host=harness.HOST, port=self.proxies[1].cluster_port) as rc:
            self.assertEqual({node.name for node in rc.get_primaries()}, set(self.names))
            self.assertEqual(rc.get_replicas(), [])
            self.exercise(rc)

    def test_redis_py_with_replica_reads(self):
        with RedisCluster(host=harness.HOST, port=self.proxies[1].cluster_port, read_from_replicas=True) as rc:
            self.exercise(rc)

    def test_redis_py_with_one_proxy(self):
        proxy = self.start_proxy({"cluster-port": free_port()})
        with RedisCluster(host=harness.HOST, port=proxy.cluster_port) as rc:
            self.assertEqual([node.name for node in rc.get_nodes()], [proxy_name(proxy)])
            pipe = rc.pipeline()
            for i in range(100):
                pipe.set("k%d" % i, i)
            self.assertEqual(pipe.execute(), [True] * 100)
            self.assertEqual(rc.mget_nonatomic("k1", "k2"), [b"1", b"2"])
            self.assertEqual(rc.dbsize(), 100)
            self.assertEqual(len(rc.keys("k*")), 100)

    def test_redis_py_with_password(self):
        proxy = self.start_proxy({"cluster-port": free_port(), "requirepass": "s3cret"})
        with proxy.cluster_client(password=None) as c:
            self.assertError(c("CLUSTER", "SLOTS"), "NOAUTH")
            self.assertError(c("READONLY"), "NOAUTH")
        with RedisCluster(host=harness.HOST, port=proxy.cluster_port, password="s3cret") as rc:
            self.assertTrue(rc.set("k", "v"))
            self.assertEqual(rc.get("k"), b"v")
        with self.assertRaises((RedisClusterException, redis.exceptions.AuthenticationError)):
            RedisCluster(host=harness.HOST, port=proxy.cluster_port, password="wrong")

    def test_slot_migration_is_transparent(self):
        """Migration does not change the proxies' slot ranges, so the client sees no redirect and needs no retry."""
        slot = slot_of("k1")
        source = self.cluster.owner(slot)
        target = next(node for node in self.cluster.nodes if node is not source)
        with RedisCluster(host=harness.HOST, port=self.proxies[0].cluster_port, cluster_error_retry_attempts=1) as rc:
            rc.set("k1", "before")
            self.cluster.migrate_slot(slot, target)
            self.addCleanup(self.cluster.migrate_slot, slot, source)
            self.assertEqual(rc.get("k1"), b"before")
            self.assertTrue(rc.set("k1", "after"))
            self.assertEqual(rc.get("k1"), b"after")

    def run_tool(self, *argv):
        done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60 * harness.TIME_SCALE)
        self.assertEqual(done.returncode, 0, done.stdout)
        return done.stdout

    def test_redis_cli(self):
        port = str(self.proxies[0].cluster_port)
        self.assertEqual(self.run_tool("redis-cli", "-c", "-p", port, "SET", "foo", "bar"), "OK\n")
        self.assertEqual(self.run_tool("redis-cli", "-c", "-p", str(self.proxies[2].cluster_port), "GET", "foo"), "bar\n")
        check = self.run_tool("redis-cli", "--cluster", "check", proxy_name(self.proxies[1]))
        self.assertIn("All nodes agree about slots configuration", check)
        self.assertIn("All 16384 slots covered", check)
        self.assertNotIn("ERR", check)
        called = self.run_tool("redis-cli", "--cluster", "call", proxy_name(self.proxies[0]), "GET", "foo")
        self.assertEqual(re.findall(r"^(\S+): bar$", called, re.M), self.names)

    def test_redis_benchmark(self):
        before = self.call_counts("set")
        argv = ["redis-benchmark", "--cluster", "-p", str(self.proxies[2].cluster_port), "-t", "set,get", "-n", "3000"]
        # Only the first command of each connection is spread evenly. The rest go to the fastest connections.
        text = self.run_tool(*argv, "-c", "300", "-r", "100000", "-q")
        self.assertIn("Cluster has 3 master nodes", text)
        self.assertNotIn("rror", text)
        spread = [now - then for now, then in zip(self.call_counts("set"), before)]
        self.assertGreaterEqual(sum(spread), 3000)
        self.assertGreaterEqual(min(spread), 100, "%r" % spread)
