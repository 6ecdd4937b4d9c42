"""keyway-cli commands that inspect and manage a cluster through the metadata service.

The tests use real keyway-meta processes and real shards. As in production, addresses are passed on the command line and
the secret in a file or the environment.
"""

import fcntl
import json
import os
import pty
import re
import resource
import signal
import struct
import subprocess
import termios
import threading

import pytest

import harness
import meta_harness
from cli_harness import DEGRADED, DOWN, FAILED, HEALTHY, USAGE, AttachedTest, CliTest
from harness import Client, Cluster, bin_path, free_port, temp_dir, wait_until
from meta_harness import MetaCluster


class Status(CliTest):
    shards = {"primaries": 2, "replicas": 1, "node_timeout": 5000}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()

    def setUp(self):
        self.assertSuccess(self.attach())
        self.healthy()

    @pytest.mark.core
    @pytest.mark.long
    def test_tables(self):
        result = self.healthy()
        leader = self.meta.leader()
        self.assertExit(result, HEALTHY, "Cluster keyway: healthy", "leader %d (%s)" % (leader.id, leader.addr), "16384 of 16384 slots")
        for node in self.cluster.nodes:
            self.assertEqual(len(re.findall(r"^\d +(?:primary|replica) +%s " % re.escape(node.addr), result.stdout, re.M)), 1)
        for member in self.meta.nodes:
            role = "leader" if member is leader else "follower"
            self.assertRegex(result.stdout, r"(?m)^ *%d +%s +%s " % (member.id, member.addr, role))
        self.assertRegex(result.stdout, r"(?m)^1 +primary .* 8192 +0-8191$")
        self.assertEqual([line for line in result.stdout.split("\n") if len(line) > 80 and "!" not in line], [])

    @pytest.mark.core
    @pytest.mark.long
    def test_json(self):
        status = json.loads(self.healthy("--json").stdout)
        self.assertEqual((status["state"], status["reasons"]), ("healthy", []))
        self.assertEqual(status["metadata"]["leader"], self.meta.leader().id)
        self.assertEqual(status["metadata"]["consistency"], "linearizable")
        self.assertEqual([m["id"] for m in status["members"]], [1, 2, 3])
        self.assertTrue(all(m["answers"] and m["voter"] for m in status["members"]))
        self.assertEqual(sorted(n["address"] for n in status["nodes"]), sorted(n.addr for n in self.cluster.nodes))
        self.assertEqual(sum(last - first + 1 for s in status["shards"] for first, last in s["slots"]), 16384)
        self.assertEqual([len(s["replicas"]) for s in status["shards"]], [1, 1])
        self.assertEqual((status["proxies"], status["operations"]), ([], []))

    def test_any_node_redirects_to_leader(self):
        for node in self.meta.nodes:
            self.assertEqual(self.status(meta=[node.addr])["metadata"]["consistency"], "linearizable")

    def test_proxies_and_operations(self):
        with self.meta.raw() as c:
            c.ok("KEYWAY", "PROXY", "REGISTER", "proxy-1", "10.0.0.9:7379", "0.1.0", 4, 1)
            c.ok("KEYWAY", "PUT", "operations", "op-7", "move copying slot 5 of 9")
        try:
            self.assertExit(self.healthy(), HEALTHY, "10.0.0.9:7379", "proxy-1", "op-7", "copying", "slot 5 of 9")
            status = json.loads(self.healthy("--json").stdout)
            self.assertEqual(status["proxies"][0]["workers"], 4)
            self.assertEqual(status["operations"][0]["step"], "copying")
        finally:
            with self.meta.raw() as c:
                c.ok("KEYWAY", "PROXY", "REMOVE", "proxy-1")
                c.ok("KEYWAY", "DELETE", "operations", "op-7")

    def test_json_escapes_binary_data(self):
        op = b'op "\xff\x00'
        with self.meta.raw() as c:
            c.ok("KEYWAY", "PUT", "operations", op, b'move "a\xff\x00 \xc3\xa9 \xc0\x80 \xed\xa0\x80 \xf4\x90 \xe2\x82 \\ "end"\x01\r\n\xc3')
        try:
            argv = [bin_path("keyway-cli"), "status", "--json", "--meta", ",".join(self.meta.addresses())]

            def run(argv):
                done = subprocess.run(argv, stdout=subprocess.PIPE, env=dict(os.environ, KEYWAY_META_SECRET=meta_harness.SECRET), timeout=60)
                return done.stdout if done.returncode == HEALTHY else None

            shown = wait_until(lambda: run(argv), what="a healthy status")
            bad = "\ufffd"
            row = {"id": 'op "' + bad + "\0", "kind": "move", "step": '"a' + bad + "\0"}
            row["detail"] = " ".join(("\xe9", bad * 2, bad * 3, bad * 2, bad * 2, "\\", '"end"\x01\r\n' + bad))
            self.assertEqual(json.loads(shown.decode("utf-8"))["operations"], [row])
            shown = wait_until(lambda: run(argv[:2] + argv[3:]), what="a healthy status")
            self.assertIn(b'op "\\xff', shown)
            self.assertEqual([c for c in shown.decode() if c != "\n" and not c.isprintable()], [], "terminal control characters in the output")
        finally:
            with self.meta.raw() as c:
                c.ok("KEYWAY", "DELETE", "operations", op)

    def test_dead_shard(self):
        victim = self.cluster.primary_of(0)
        shard = self.cluster.replicas_of(victim) + [victim]
        for node in shard:
            node.freeze()
        try:
            wait_until(lambda: self.cli("status").returncode == DOWN, 45, "busy-timeout to pass")
            self.assertExit(self.cli("status"), DOWN, "Shard 1 is DOWN", victim.addr)
        finally:
            for node in shard:
                node.thaw()
            self.cluster.heal()
        self.healthy()

    def test_attach_skips_hung_node(self):
        """The hung node accepts the connection, and there is no AUTH step that would expose it earlier."""
        hung = harness.Server().start()
        hung.freeze()
        try:
            self.assertSuccess(self.cli("attach", hung.addr, self.cluster.nodes[0].addr), "Attached", hung.addr)
        finally:
            hung.thaw()
            hung.kill()

    def test_dead_metadata_nodes(self):
        first, second = self.meta.leader(), self.meta.followers()[0]
        second.kill()
        try:
            self.assertExit(self.cli("status"), DEGRADED, "Metadata node %d (%s) is unreachable" % (second.id, second.addr))
            first.kill()
            result = self.cli("status")
            self.assertExit(result, DEGRADED, "no leader" if "no leader" in result.stdout else "leader")
            self.assertEqual(self.status()["metadata"]["consistency"], "local")
            self.assertEqual(len(self.status()["nodes"]), 4, "the last known nodes should still be listed")
        finally:
            self.meta.heal()
        self.healthy()

    def test_frozen_leader(self):
        leader = self.meta.leader()
        leader.stop()
        try:
            self.meta.wait_leader(other_than=leader)

            def new_leader_status():
                # The frozen node uses up 1 s of the 2 s timeout, so the others may occasionally run out of time.
                status = self.status(meta=[leader.addr] + [n.addr for n in self.meta.running()])
                return status if status["metadata"]["consistency"] == "linearizable" else None

            status = wait_until(new_leader_status, what="a reply from the new leader")
            self.assertIn("Metadata node %d" % leader.id, " ".join(status["reasons"]))
        finally:
            self.meta.heal()
        self.healthy()

    def test_watch_plain(self):
        argv = [bin_path("keyway-cli"), "status", "--watch", "--json", "--meta", ",".join(self.meta.addresses())]
        read, write = os.pipe()
        proc = harness.spawn(argv, write, subprocess.DEVNULL, env=dict(os.environ, KEYWAY_META_SECRET=meta_harness.SECRET))
        os.close(write)
        with os.fdopen(read) as out:
            states = []
            while states.count("healthy") < 3:
                states.append(json.loads(out.readline())["state"])
                self.assertIn(states[-1], ("healthy", "degraded"))  # a reply may occasionally be late
                self.assertLess(len(states), 20, states)
            proc.send_signal(signal.SIGINT)
            self.assertEqual(proc.wait(20 * harness.TIME_SCALE), 0)

    def test_watch_on_a_terminal(self):
        master_fd, slave_fd = pty.openpty()
        fcntl.ioctl(slave_fd, termios.TIOCSWINSZ, struct.pack("HHHH", 12, 80, 0, 0))
        argv = [bin_path("keyway-cli"), "status", "--watch", "--meta", ",".join(self.meta.addresses())]
        proc = harness.spawn(argv, slave_fd, subprocess.DEVNULL, env=dict(os.environ, KEYWAY_META_SECRET=meta_harness.SECRET))
        os.close(slave_fd)
        os.set_blocking(master_fd, False)
        screen = bytearray()

        def drawn():
            try:
                screen.extend(os.read(master_fd, 65536))
            except BlockingIOError:
                pass
            return sum(b"healthy" in frame for frame in frames()) >= 2

        def frames():
            return screen.split(b"\x1b[H")[1:-1]

        wait_until(drawn, what="two complete frames of a healthy cluster")  # a reply may occasionally be late
        for frame in frames():
            self.assertIn(b"more lines", frame)
            self.assertLess(frame.count(b"\n"), 12)
        proc.send_signal(signal.SIGINT)
        self.assertEqual(proc.wait(20 * harness.TIME_SCALE), 0)
        os.close(master_fd)

    def test_local_cluster_is_found(self):
        home = temp_dir("home")
        port = free_port()
        up = [bin_path("keyway-cli"), "local", "up", "--port", str(port), "--shards", "1", "--replicas", "0", "--meta", "1"]
        down = [bin_path("keyway-cli"), "local", "down", "--wipe"]

        def run(argv):
            return subprocess.run(argv, cwd=home, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

        self.addCleanup(run, down)
        self.assertSuccess(run(up))
        status = json.loads(self.healthy("--json", meta=False, secret=None, cwd=home).stdout)
        self.assertEqual([p["address"].rsplit(":", 1)[1] for p in status["proxies"]], [str(port)])
        where = os.path.join(home, ".keyway", "local")
        self.healthy("--dir", where, meta=False, secret="something else")
        self.assertExit(self.cli("status", "--dir", home, meta=False), FAILED, "no local cluster")
        self.assertExit(self.cli("status", "--dir", where), USAGE, "either --meta or --dir")


@pytest.mark.core
@pytest.mark.long
class CreateWithHostNames(CliTest):
    meta_nodes = 1

    def test_node_that_does_not_know_its_own_address(self):
        """The first node has met the second, which has not contacted it yet. It lists itself under its host name."""
        nodes = [harness.Server(cluster=True, config={"cluster-announce-hostname": "localhost"}) for _ in range(3)]
        for node in nodes:
            self.addCleanup(node.kill)
            node.start()
        first, second = (node("CLUSTER", "MYID").decode() for node in nodes[:2])
        nodes[0]("CLUSTER", "MEET", nodes[1].machine.host, nodes[1].port, nodes[1].bus_port)
        wait_until(lambda: second in nodes[0]("CLUSTER", "NODES").decode() and first in nodes[1]("CLUSTER", "NODES").decode(), what="the nodes to meet")
        self.assertSuccess(self.cli("create", *(node.addr for node in nodes)), "Attached the cluster: 3 shards, 3 nodes")


class Create(CliTest):
    """Creating a cluster from empty nodes."""

    def test_create(self):
        nodes = [harness.Server(cluster=True) for _ in range(3)]
        for node in nodes:
            self.addCleanup(node.kill)
            node.start()
        addresses = [node.addr for node in nodes]
        self.assertSuccess(self.cli("create", *addresses), "Attached the cluster: 3 shards, 3 nodes")
        shards = self.status()["shards"]
        self.assertEqual(sorted(s["address"] for s in shards), sorted(addresses))
        self.assertEqual(sorted(s["slots"] for s in shards), [[[0, 5460]], [[5461, 10921]], [[10922, 16383]]])
        for node in nodes:
            self.assertIn(b"cluster_state:ok", node("CLUSTER", "INFO"))
        self.assertSuccess(self.cli("create", *addresses), "Attached the cluster: 3 shards, 3 nodes")  # idempotent
        self.assertEqual(self.meta.leader().keyway("GET", "config", "family-learning"), b"auto")
        self.assertEqual(self.meta.leader().keyway("GET", "config", "channels-spread"), b"one")
        self.assertExit(self.cli("create", *addresses[:2]), FAILED, "belongs to a cluster with other nodes")
        with harness.Server() as single:
            self.assertExit(self.cli("create", single.addr), FAILED, single.addr)

        # An attached cluster may have direct clients, so the proxies' default applies.
        wait_until(lambda: all("keyway_channels_spread" in node.info("keyway") for node in nodes), what="the nodes to get the mode")
        self.assertSuccess(self.cli("detach", "--yes"))
        wait_until(lambda: not any("keyway_channels_spread" in node.info("keyway") for node in nodes), what="the nodes to forget it")
        self.assertSuccess(self.cli("attach", addresses[0]), "one shard now carries")
        self.assertIsNone(self.meta.leader().keyway("GET", "config", "family-learning"))
        self.assertEqual(self.meta.leader().keyway("GET", "config", "channels-spread"), b"one")

        # An idle proxy without meta-nodes would not notice the change.
        self.assertSuccess(self.cli("detach", "--yes"))
        unmanaged = harness.Proxy(None, {"cluster-nodes": addresses[1]})
        self.addCleanup(unmanaged.stop)
        wait_until(lambda: b"name=keyway-proxy-without-meta-nodes" in nodes[1]("CLIENT", "LIST"), what="the proxy to connect")
        self.assertSuccess(self.cli("attach", addresses[0]), "A proxy without 'meta-nodes' may be running")
        self.assertIsNone(self.meta.leader().keyway("GET", "config", "channels-spread"))
        unmanaged.stop()

        # Any past subscriber keeps the broadcast.
        self.assertSuccess(self.cli("detach", "--yes"))
        with nodes[2].client() as direct:
            direct.ok("PSUBSCRIBE", "news:*"), direct.ok("PUNSUBSCRIBE")
        self.assertSuccess(self.cli("attach", addresses[0]))
        self.assertIsNone(self.meta.leader().keyway("GET", "config", "channels-spread"))


class CreateWithoutModule(CliTest):
    meta_nodes = 1

    def test_fails_before_it_changes_anything(self):
        with harness.Server(cluster=True, module=False) as node:
            self.assertExit(self.cli("create", node.addr), FAILED, node.addr + " has not loaded the Keyway module", "loadmodule")
            self.assertEqual(node("CLUSTER", "SLOTS"), [])


class Tools(AttachedTest):
    """Diagnostic and data tools: doctor, slots, hotkeys, top and import."""

    TEST_TIMEOUT = 360
    shards = {**AttachedTest.shards, "node_timeout": 15000}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.first, cls.second = (cls.cluster.primary_of(shard) for shard in range(2))

    def doctor(self, *args, **kw):
        """Returns the findings by code, and the exit status."""
        result = self.cli("doctor", "--json", *args, **kw)
        return {f["code"]: f for f in json.loads(result.stdout)["findings"]}, result.returncode

    def is_healthy(self):
        found, code = self.doctor()
        return set(found) <= {"slow-fork"} and code == HEALTHY  # a busy host forks slowly

    def configure(self, **settings):
        for node in self.cluster.nodes:
            for name, value in settings.items():
                node.client().ok("CONFIG", "SET", name.replace("_", "-"), value)

    @pytest.mark.core
    @pytest.mark.long
    def test_doctor_on_healthy_cluster(self):
        self.configure(maxmemory="1gb")
        try:
            wait_until(self.is_healthy, what="doctor to report no problems")
            self.assertSuccess(self.cli("doctor"), "No problems found", "Checked 2 shards, 4 nodes, 0 proxies and ")
            self.assertSuccess(self.cli("doctor", self.second.addr, meta=False), "Not checked", "pass --meta instead")
        finally:
            self.configure(maxmemory="0")

    def new_proxy(self):
        return harness.Proxy(self.cluster, {"meta-nodes": self.meta.addresses(), "meta-secret": self.meta.secret})

    def test_doctor_reports_problems_and_fixes(self):
        first, second = self.first, self.second
        keys = {name: self.cluster.key(0, name) for name in ("queue", "lock", "limiter", "large")}
        with first.client() as c:
            c.ok("LPUSH", keys["queue"], "job")
            c.ok("SET", keys["lock"], "holder")
            c.ok("SET", keys["limiter"], 7)
            c.ok("SETRANGE", keys["large"], 9000000, "x")
            c.ok("CONFIG", "SET", "maxmemory", "64mb", "maxmemory-policy", "allkeys-lru", "appendonly", "no", "save", "")
        try:
            found, code = self.doctor()
            self.assertEqual(code, DEGRADED)
            self.assertEqual([f["subject"] for f in found["not-saved"]["where"]], [first.addr])
            self.assertEqual([f["subject"] for f in found["evicts-work"]["where"]], [first.addr])
            self.assertIn("allkeys-lru", found["evicts-work"]["text"])
            self.assertIn(keys["large"], found["big-key"]["text"])
            self.assertIn(keys["lock"], found["lock-without-ttl"]["text"])
            self.assertIn(keys["limiter"], found["limiter-without-ttl"]["text"])
            self.assertEqual(found["no-maxmemory"]["level"], "advice")
            self.assertEqual(len(found["no-maxmemory"]["where"]), 3)
            self.assertExit(self.cli("doctor"), DEGRADED, "  ! %s has persistence disabled" % first.addr, "CONFIG SET appendonly yes")

            # The suggested commands fix the problems.
            for code in ("not-saved", "lock-without-ttl", "limiter-without-ttl", "evicts-work"):
                subprocess.run(found[code]["where"][0]["command"], shell=True, check=True, stdout=subprocess.DEVNULL, input=first.password.encode())
            after, _ = self.doctor()
            self.assertLessEqual({"not-saved", "evicts-work", "lock-without-ttl", "limiter-without-ttl"}, set(found) - set(after))
        finally:
            self.configure(appendonly="yes", maxmemory="0", maxmemory_policy="noeviction")
            self.cluster.flush()

    def test_doctor_names_a_library_with_state(self):
        for node in (self.first, self.second):
            node("FUNCTION", "LOAD", "#!lua name=ids\nlocal n = 0 redis.register_function('id', function() n = n + 1 return n end)")
            self.addCleanup(node, "FUNCTION", "DELETE", "ids")
        (finding,) = self.doctor()[0]["library-keeps-state"]["where"]
        self.assertEqual((finding["subject"], finding["detail"]), ("ids", "line 2 changes 'n'"))

    def test_doctor_reports_open_slots_and_unreachable_nodes(self):
        slot = self.cluster.shard_slot(0)
        with self.first.client() as c:
            c.ok("CLUSTER", "SETSLOT", slot, "MIGRATING", self.second.id)
        replica = next(n for n in self.cluster.nodes if n not in (self.first, self.second))
        replica.freeze()
        try:
            found, code = self.doctor()
            self.assertEqual(code, DEGRADED)
            self.assertIn("Slot %d " % slot, found["slot-open"]["text"])
            self.assertIn(replica.addr, found["busy"]["text"])
        finally:
            replica.thaw()
            self.first.client().ok("CLUSTER", "SETSLOT", slot, "STABLE")
            self.cluster.heal()


    def fill(self):
        """Writes 100 keys to one slot of the first shard, and a large and a small key to the second."""
        with self.first.client() as c:
            for i in range(100):
                c.ok("RPUSH", self.cluster.key(0, "job:%d" % i), *range(3))
        with self.second.client() as c:
            c.ok("SETRANGE", self.cluster.key(1, "large"), 5000000, "x")
            c.ok("SET", self.cluster.key(1, "used"), 1, "PX", 3600000)

    @pytest.mark.core
    @pytest.mark.long
    def test_slots(self):
        self.fill()
        try:
            shown = json.loads(self.cli("slots", "--json").stdout)
            self.assertEqual([(s["primary"], s["slots"], s["keys"]) for s in shown["shards"]], [(self.first.addr, 8192, 100), (self.second.addr, 8192, 2)])
            fullest = shown["slots"][0]
            self.assertEqual((fullest["slot"], fullest["keys"], fullest["shard"]), (harness.slot_of(self.cluster.key(0)), 100, 1))
            self.assertIn(self.cluster.tag(0), fullest["key"])
            self.assertRegex(self.cli("slots").stdout, r"(?m)^1 +%s +8192 +50.0%% +100 +98.0%% .* 0-8191$" % re.escape(self.first.addr))
            self.assertExit(self.cli("slots", "--top", 0), USAGE, "--top takes a number")
        finally:
            self.cluster.flush()

    def test_key_scan(self):
        for node in self.cluster.nodes:
            self.addCleanup(node, "CONFIG", "SET", "maxmemory-policy", node("CONFIG", "GET", "maxmemory-policy")[1])
            node("CONFIG", "SET", "maxmemory-policy", "volatile-lfu")
        self.addCleanup(self.cluster.flush)
        self.fill()
        wait_until(lambda: sum(node("DBSIZE") for node in self.cluster.nodes) == 204, 30, "the replicas")
        shown = json.loads(self.cli("hotkeys", "--replicas", "--top", 200, "--share", 100, "--json").stdout)
        self.assertEqual((shown["keys"], shown["seen"], len(shown["first"])), (102, 102, 102))
        self.assertIn((self.cluster.key(1, "large"), "string", 5000001, 2),
                      [(key["key"], key["type"], key["length"], key["shard"]) for key in shown["first"]])
        self.assertSuccess(self.cli("hotkeys", "--sample", 10, self.first.addr, meta=False), "Scanned 12 of 102 keys")

    def test_key_scans_report_cluster_without_slots(self):
        node = harness.Server(cluster=True).start()
        self.addCleanup(node.kill)
        self.assertExit(self.cli("hotkeys", node.addr, meta=False), FAILED, "no node in the cluster has any slots")

    def test_shows_client_key_names(self):
        with self.meta.raw() as c:
            c.ok("KEYWAY", "FAMILY", "SET", "cart", "cart:{*}:*")
        stored = "cart:{%s}:lines" % self.cluster.tag(0)
        self.first.client().ok("SET", stored, 1)
        try:
            shown = self.cli("slots")
            self.assertSuccess(shown, "cart:%s:lines" % self.cluster.tag(0))
            self.assertNotIn(stored, shown.stdout)
        finally:
            with self.meta.raw() as c:
                self.cluster.flush()
                c.ok("KEYWAY", "FAMILY", "DEL", "cart")

    def test_hotkeys(self):
        self.fill()
        try:
            self.assertExit(self.cli("hotkeys"), FAILED, "--user keyway --askpass CONFIG SET maxmemory-policy volatile-lfu")
            self.configure(maxmemory_policy="volatile-lfu")
            used = self.cluster.key(1, "used")
            with self.second.client() as c:
                c.pipeline([("GET", used)] * 3000)
            hot = json.loads(self.cli("hotkeys", "--top", 1, "--share", 100, "--json").stdout)["first"][0]
            self.assertEqual(hot["key"], used)
            self.assertGreater(hot["use"], 5)
            self.assertGreater(hot["ttl_ms"], 3000000)
        finally:
            self.configure(maxmemory_policy="noeviction")
            self.cluster.flush()

    def test_top(self):
        proxy = self.new_proxy()
        self.addCleanup(proxy.stop)
        work = harness.Worker(self.generate_traffic, proxy)
        try:
            sample = json.loads(self.cli("top", "--once", "--json", "--proxy", "127.0.0.1:%d" % proxy.port).stdout)
        finally:
            self.keep_sending = False
            work.finish()
        get = next(c for c in sample["commands"] if c["command"] == "get")
        self.assertGreater(get["ops"], 10)
        self.assertGreater(get["average_us"], 0)
        self.assertGreater(get["p99_us"], 0)
        self.assertEqual([p["address"] for p in sample["proxies"]], ["127.0.0.1:%d" % proxy.port])
        self.assertGreater(sample["proxies"][0]["p50_us"], 0)
        self.assertEqual([n["address"] for n in sample["nodes"] if n["primary"]], [self.first.addr, self.second.addr])
        shown = self.cli("top", "--once", self.first.addr, meta=False)
        self.assertSuccess(shown, "commands per second", "SHARD", *(node.addr for node in self.cluster.nodes))

    def test_rejected_node_login_is_named(self):
        self.assertExit(self.cli("doctor", "--credentials", os.devnull), FAILED, "NOAUTH", "'cluster-password'", "'cluster-username'")
        self.assertExit(self.cli("slots", env={"KEYWAY_CLUSTER_PASSWORD": "wrong"}), FAILED, "WRONGPASS", "'cluster-password'")

    def test_top_drops_a_removed_proxy(self):
        self.meta.leader().keyway("PROXY", "REGISTER", "gone", "127.0.0.1:1", "0.1.0", 1, 1)
        argv = [bin_path("keyway-cli"), "top", "--json", "--meta", self.meta.addresses()[0]]
        top = self.enterContext(subprocess.Popen(argv, stdout=subprocess.PIPE, env=dict(os.environ, KEYWAY_META_SECRET=meta_harness.SECRET)))
        self.addCleanup(top.terminate)
        listed = ("127.0.0.1:1" in [row["address"] for row in json.loads(line)["proxies"]] for line in top.stdout)
        self.assertTrue(next(listed))
        self.meta.leader().keyway("PROXY", "REMOVE", "gone")
        wait_until(lambda: not next(listed), 20, "the proxy to disappear")

    def generate_traffic(self, proxy):
        self.keep_sending = True
        with proxy.client() as c:
            while self.keep_sending:
                c.ok("MGET", "a")
                c("GET", "some key")


    @pytest.mark.core
    @pytest.mark.long
    def test_import_from_live_server(self):
        """Source and destination end up identical despite a flush, a kill and continuous writes."""
        source, proxy = harness.Server().start(), self.new_proxy()
        for process in (source.kill, proxy.stop, self.cluster.flush):
            self.addCleanup(process)
        args = ("import", source.addr, "--proxy", "127.0.0.1:%d" % proxy.port, "--flush-target", "--yes")
        with source.client() as c:
            c.ok("SET", "flushed away", 1)
            self.assertSuccess(self.cli(*args, "--no-follow", meta=False), "All keys have been copied")
            self.assertEqual(proxy.client()("GET", "flushed away"), b"1")
            c.ok("FLUSHALL")
            for i in range(3000):
                c.ok("SET", "key:%d" % i, i)
            c.ok("SET", b"\xff\x00 binary", "x", "PX", 3600000)
            c.ok("RPUSH", "long", *range(5000))
            c.ok("XADD", "stream", "1-1", "a", 1)
            c.ok("XGROUP", "CREATE", "stream", "group", 0)
            c.ok("XREADGROUP", "GROUP", "group", "reader", "STREAMS", "stream", ">")

        writer = harness.Worker(self.write_until_read_only, source)
        self.follow_import(args).kill()
        wait_until(lambda: source.info("replication")["connected_slaves"] == "0", what="the import to exit")
        done = self.cli(*args, "--switch", meta=False)
        self.assertSuccess(done, "is now read-only", "To undo this, run: redis-cli")
        self.assertGreater(writer.finish(), 0)

        with source.client() as old, proxy.client() as new:
            names = sorted(old("KEYS", "*"))
            self.assertEqual(names, sorted(new("KEYS", "*")))
            self.assertGreater(len(names), 3000)
            expiries, digests = [("PEXPIRETIME", name) for name in names], {}
            self.assertEqual(dict(zip(names, old.pipeline(expiries))), dict(zip(names, new.pipeline(expiries))))
            for node in self.cluster.live_nodes():
                with node.client() as c:
                    own = c.ok("KEYS", "*") if c.ok("ROLE")[0] == b"master" else []
                    digests.update(zip(own, c.pipeline([("DEBUG", "DIGEST-VALUE", name) for name in own])))
            for name, digest in zip(names, old.ok("DEBUG", "DIGEST-VALUE", *names)):
                self.assertEqual([digest], digests.get(name), name)
            self.assertEqual(old("XINFO", "GROUPS", "stream"), new("XINFO", "GROUPS", "stream"))
        self.assertExit(self.cli(*args, meta=False), FAILED, "The cutover is already done")
        self.assertExit(self.cli("import", self.first.url, meta=False), FAILED, "keyway-cli attach")

    def test_import_from_redis_cluster(self):
        """The source receives writes and migrates a slot during the import."""
        source, proxy = harness.Cluster(2, node_timeout=5000), self.new_proxy()
        source_proxy = harness.Proxy(source)
        for cleanup in (source.stop, source_proxy.stop, proxy.stop, self.cluster.flush):
            self.addCleanup(cleanup)
        args = ("import", source.nodes[1].url, "--cluster", "--proxy", "127.0.0.1:%d" % proxy.port)
        with source_proxy.client() as c:
            c.pipeline([("SET", "key:%d" % i, i, "PXAT", 4000000000000 + i) for i in range(2000)])
            c.ok("XADD", "stream", "1-1", "a", 1)
            c.ok("XGROUP", "CREATE", "stream", "group", 0)
        writer = harness.Worker(self.write_until_read_only, source_proxy)
        self.follow_import(args)
        slot = harness.slot_of("key:77")
        source.migrate_slot(slot, next(node for node in source.nodes if node is not source.owner(slot)))
        done = self.cli(*args, "--switch", meta=False)
        self.assertSuccess(done, "Point your clients at a proxy", *["%s is now read-only" % node.addr for node in source.nodes])
        self.assertGreater(writer.finish(), 0)
        old = {name: node for node in source.nodes for name in node("KEYS", "*")}
        with proxy.client() as new:
            self.assertEqual(sorted(old), sorted(new("KEYS", "*")))
            for name, node in old.items():
                owner = self.cluster.owner(harness.slot_of(name))
                self.assertEqual(node("PEXPIRETIME", name), new("PEXPIRETIME", name), name)
                self.assertEqual(node("DEBUG", "DIGEST-VALUE", name), owner("DEBUG", "DIGEST-VALUE", name), name)
            self.assertEqual(old[b"stream"]("XINFO", "GROUPS", "stream"), new("XINFO", "GROUPS", "stream"))

    def follow_import(self, args):
        """Starts an import, and waits until it is in sync."""
        process = self.enterContext(subprocess.Popen([bin_path("keyway-cli"), *args], stdout=subprocess.PIPE, text=True))
        self.addCleanup(process.kill)
        self.assertTrue(any("Ready to cut over" in line for line in process.stdout))
        return process

    def write_until_read_only(self, source):
        """Writes until the source becomes read-only. Returns the number of completed rounds."""
        with source.client() as c:
            for i in range(10**9):
                n = i % 700
                for command in (("INCR", "key:%d" % n), ("RPUSH", "list:%d" % n, i), ("RENAME", "list:%d" % (n // 2), "other:%d" % n),
                                ("DEL", "key:%d" % (n * 3)), ("PEXPIRE", "key:%d" % (n + 1), 3600000)):  # fmt: skip
                    reply = c(*command)
                    if isinstance(reply, harness.ReplyError) and reply.code == "NOREPLICAS":
                        return i


class Invocation(CliTest):
    """Authentication, addresses, argument parsing and help."""

    meta_nodes = 1

    def test_secret(self):
        self.assertExit(self.cli("status", secret=None), FAILED, "requires a secret", "--secret-file")
        self.assertExit(self.cli("status", secret="wrong secret"), FAILED, "rejected the secret")
        self.assertExit(self.cli("status", secret=meta_harness.SECRET), DEGRADED, "No cluster is attached")
        path = os.path.join(temp_dir("secret"), "secret")
        with open(path, "w") as f:
            f.write(meta_harness.SECRET + "\n")
        self.assertExit(self.cli("status", "--secret-file", path, secret="wrong secret"), DEGRADED, "No cluster is attached")
        self.assertExit(self.cli("status", "--secret-file", path + "x"), FAILED, path + "x", "No such file")
        with open(path, "w"):
            pass
        self.assertExit(self.cli("status", "--secret-file", path), FAILED, "has no secret")

    def test_service_unreachable(self):
        port = free_port()
        self.assertExit(self.cli("status", meta=["127.0.0.1:%d" % port]), FAILED, "127.0.0.1:%d" % port, "refused")
        status = self.status(meta=["127.0.0.1:%d" % port])
        self.assertEqual(status["state"], "unreachable")
        for args in (["list"], ["add", 9, "127.0.0.1:1"], ["remove", 9], ["transfer"], ["backup", "/tmp/never"]):
            self.assertExit(self.cli("meta", *args, "--timeout", 1, meta=["127.0.0.1:%d" % port]), FAILED, "cannot reach any metadata node")
        self.assertFalse(os.path.exists("/tmp/never"))
        self.assertExit(self.cli("detach", meta=["127.0.0.1:%d" % port]), FAILED, "cannot reach any metadata node")

    def test_addresses(self):
        self.assertExit(self.cli("status", meta=[""]), USAGE, "--meta requires a non-empty value")
        for address in ("127.0.0.1", "127.0.0.1:x", "127.0.0.1:99999", ":7380"):
            self.assertExit(self.cli("status", meta=[address]), USAGE, "Invalid metadata node address (from --meta)", "'%s'" % address)
        # An unreachable address is skipped.
        self.assertExit(self.cli("status", meta=["127.0.0.1:%d" % free_port()] + self.meta.addresses()), DEGRADED, "leader 1")

    def test_usage_errors(self):
        for args, text in (
            (["status", "word"], "Unexpected argument 'word'"),
            (["status", "--wacth"], "Did you mean '--watch'?"),
            (["status", "-w"], "Unknown option '-w'"),
            (["status", "--json=yes"], "takes no value"),
            (["status", "--secret-file"], "--secret-file"),
            (["meta"], "Usage:"),
            (["meta", "lost"], "Did you mean `meta list`?"),
            (["meta", "list", "word"], "keyway-cli meta list"),
            (["meta", "add", "4"], "ID HOST:PORT"),
            (["meta", "add", "x", "127.0.0.1:1"], "ID takes a number"),
            (["meta", "add", "0", "127.0.0.1:1"], "ID takes a number"),
            (["meta", "add", "4", "127.0.0.1"], "Invalid address"),
            (["meta", "add", "4", "127.0.0.1:1:0"], "RAFTPORT"),
            (["meta", "add", "4", "127.0.0.1:1:2:3"], "RAFTPORT"),
            (["meta", "remove", "-1"], "Unknown option '-1'"),
            (["meta", "remove"], "keyway-cli meta remove ID"),
            (["meta", "backup"], "meta backup FILE"),
            (["meta", "list", "--force"], "no option --force"),
            (["meta", "list", "--timeout", "0"], "--timeout takes a duration from 1s"),
            (["attach"], "Missing node address"),
            (["attach", "127.0.0.1:1", "--username", "u", "--credentials", os.devnull], "KEYWAY_CLUSTER_PASSWORD"),
            (["detach", "word"], "Unexpected argument 'word'"),
            (["shard", "add", "127.0.0.1:1"] + ["--replica", "127.0.0.1:2"] * 9, "--replica can be passed at most 8 times"),
            (["bigkeys"], "`keyway-cli memory`"),
            (["--bigkeys"], "`keyway-cli memory`"),
            (["SLOWLOG", "GET"], "`keyway-cli top`"),
            (["hgetall", "user:1"], "connect to a proxy with redis-cli"),
            (["statsu"], "Did you mean 'status'?"),
            (["help", "nothing"], "Unknown command 'nothing'"),
        ):
            self.assertExit(self.cli(*args, meta=False), USAGE, text)

    def test_help(self):
        top = self.cli("help", meta=False)
        self.assertSuccess(top)
        commands = re.findall(r"^  ([a-z]+) ", top.stdout.split("Credentials file")[0], re.M)
        self.assertEqual((commands[0], commands[-1]), ("status", "help"))
        self.assertLessEqual({"status", "attach", "detach", "failover", "node", "lock", "meta"}, set(commands))
        for command in commands[:-1]:
            one = self.cli(command, "--help", meta=False)
            self.assertSuccess(one, "Usage:\n  keyway-cli %s" % command, "--help")
            self.assertEqual(one.stdout, self.cli("help", command, meta=False).stdout)
            self.assertNotIn("\\n", one.stdout)
            self.assertEqual([line for line in one.stdout.split("\n") if len(line) > 110], [])
        self.assertSuccess(self.cli("--version", meta=False), "keyway-cli ")


    def test_completion(self):
        def complete(*args):
            """Returns the tab completions for these arguments."""
            script = 'source <("$0" completion bash); COMP_WORDS=("$0" "$@"); COMP_CWORD=$#; _keyway_cli "$0"; echo "${COMPREPLY[@]}"'
            return subprocess.run(["bash", "-c", script, bin_path("keyway-cli"), *args], stdout=subprocess.PIPE, text=True, check=True).stdout.split()

        self.assertEqual(complete("st"), ["status"])
        self.assertEqual(complete("status", "--w"), ["--watch"])
        self.assertEqual(complete("local", "down", "--"), ["--dir", "--wipe", "--dry-run", "--help"])
        commands = complete("")
        self.assertEqual(commands, re.findall(r"^  ([a-z][a-z-]+)  ", self.cli("help", meta=False).stdout.split("Credentials file")[0], re.M))
        for command in commands:
            for arg in complete(command, "") if command != "help" else []:
                self.assertSuccess(self.cli(command, arg, "--help", meta=False), "Usage:\n  keyway-cli %s %s" % (command, arg))
        self.assertExit(self.cli("completion", "fish", meta=False), USAGE, "completion bash")


class Members(CliTest):
    def test_list_add_remove_transfer(self):

        def all_ok():
            result = self.cli("meta", "list")
            self.assertSuccess(result)
            return len(re.findall(r"\bok$", result.stdout, re.M)) == 3

        wait_until(all_ok, what="all three nodes to respond")
        node = self.meta.add_node()
        self.assertSuccess(self.cli("meta", "add", node.id, node.full_addr), "is now a voting member", node.addr)
        members = json.loads(self.cli("meta", "list", "--json").stdout)
        self.assertEqual([(m["id"], m["voter"]) for m in members], [(1, True), (2, True), (3, True), (4, True)])
        self.assertExit(self.cli("meta", "add", node.id, node.full_addr), FAILED, "already")

        leader = self.meta.leader()
        successor = next(n for n in self.meta.nodes if n is not leader)
        self.assertSuccess(self.cli("meta", "transfer", successor.id, meta=[leader.addr]), "Metadata node %d is now the leader" % successor.id)
        self.assertIs(self.meta.leader(), successor)
        self.assertSuccess(self.cli("meta", "transfer"), "Transferred leadership")
        self.assertExit(self.cli("meta", "transfer", 99), FAILED, "99")

        node.proc.expect_exit()  # a removed node exits
        self.assertSuccess(self.cli("meta", "remove", node.id), "Removed metadata node %d" % node.id)
        self.assertEqual([m["id"] for m in json.loads(self.cli("meta", "list", "--json").stdout)], [1, 2, 3])
        self.assertExit(self.cli("meta", "remove", node.id), FAILED, "no metadata node has ID 4")
        if node.alive():
            node.kill()
        self.meta.nodes.remove(node)

    def test_without_a_leader(self):
        victims = [self.meta.leader(), self.meta.followers()[0]]
        for node in victims:
            node.kill()
        try:
            self.assertSuccess(self.cli("meta", "list"), "Connection refused")
            self.assertExit(self.cli("meta", "remove", 1, "--timeout", 2), FAILED)
            self.assertExit(self.cli("detach", "--yes"), FAILED)
        finally:
            self.meta.heal()


@pytest.mark.core
class Backup(CliTest):
    meta_nodes = 1

    def fill(self):
        with self.meta.raw() as c:
            for i in range(50):
                c.ok("KEYWAY", "PUT", "config", "key-%d" % i, "value " * 100)
            c.ok("KEYWAY", "PUT", "families", "orders", "x")

    def test_backup_and_restore(self):
        self.fill()
        path = os.path.join(temp_dir("backup"), "meta.backup")
        result = self.cli("meta", "backup", path)
        self.assertSuccess(result, path)
        size, index = map(int, re.search(r": (\d+) bytes, up to Raft log index (\d+)", result.stdout).groups())
        self.assertEqual(os.path.getsize(path), size)
        self.assertGreater(size, 30000)
        self.assertGreaterEqual(index, 51)
        self.assertEqual(os.stat(path).st_mode & 0o777, 0o600)
        self.assertEqual(os.listdir(os.path.dirname(path)), ["meta.backup"])

        # An existing file is overwritten only with --force.
        self.assertExit(self.cli("meta", "backup", path), FAILED, "--force")
        self.assertEqual(os.path.getsize(path), size)
        self.assertSuccess(self.cli("meta", "backup", path, "--force"))

        # Restore requires an empty service.
        self.assertExit(self.cli("meta", "restore", path), FAILED, "empty")
        with MetaCluster(1) as other:
            self.assertSuccess(
                self.cli("meta", "restore", path, meta=other.addresses()), "Restored %d bytes" % os.path.getsize(path), "50 config, 1 families", "recovery epoch 1"
            )
            with other.raw() as c:
                self.assertEqual(c("KEYWAY", "GET", "config", "key-49"), b"value " * 100)
                self.assertEqual(c("KEYWAY", "GET", "families", "backup-time"), b"%d" % os.path.getmtime(path))

    def test_rejects_corrupt_backup(self):
        self.fill()
        path = os.path.join(temp_dir("backup"), "meta.backup")
        self.assertSuccess(self.cli("meta", "backup", path))
        with open(path, "rb") as f:
            image = f.read()
        with MetaCluster(1) as other:
            for bad in (image[:-1], image[: len(image) // 2], image[:100] + b"X" + image[101:], b"no backup at all"):
                with open(path, "wb") as f:
                    f.write(bad)
                self.assertExit(self.cli("meta", "restore", path, meta=other.addresses()), FAILED, "the backup is invalid")
            with open(path, "wb"):
                pass
            self.assertExit(self.cli("meta", "restore", path, meta=other.addresses()), FAILED, "it is empty")
            self.assertExit(self.cli("meta", "restore", os.path.dirname(path), meta=other.addresses()), FAILED, "not a regular file")
            self.assertExit(self.cli("meta", "restore", path + "x", meta=other.addresses()), FAILED, "No such file")
            with other.raw() as c:
                self.assertEqual(c("KEYWAY", "COUNT", "config"), 0)

    def test_failed_write_keeps_previous_backup(self):
        self.fill()
        directory = temp_dir("backup")
        path = os.path.join(directory, "meta.backup")
        with open(path, "w") as f:
            f.write("the old one")

        def no_space():
            signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
            resource.setrlimit(resource.RLIMIT_FSIZE, (1000, 1000))

        read, write = os.pipe()  # the file size limit must not apply to the output
        argv = [bin_path("keyway-cli"), "meta", "backup", path, "--force", "--meta", self.meta.addresses()[0]]
        env = dict(os.environ, KEYWAY_META_SECRET=meta_harness.SECRET)
        proc = subprocess.Popen(argv, stdout=write, stderr=write, env=env, preexec_fn=no_space)
        os.close(write)
        with os.fdopen(read) as out:
            self.assertIn("Cannot write '%s'" % path, out.read())
        self.assertEqual(proc.wait(20), FAILED)
        self.assertEqual(os.listdir(directory), ["meta.backup"], "a temporary file was left behind")
        with open(path) as f:
            self.assertEqual(f.read(), "the old one")
        self.assertExit(self.cli("meta", "backup", os.path.join(directory, "no", "where")), FAILED, "Cannot write")


@pytest.mark.core
class Snapshot(CliTest):
    shards = {"primaries": 3, "replicas": 0, "node_timeout": 15000}

    @pytest.mark.long
    def test_snapshot_is_consistent_across_shards(self):
        """A writer sets a counter on each shard in order, so the saved values may differ by at most one."""
        self.assertSuccess(self.attach())
        keys, stop = [self.cluster.key(shard, "turn") for shard in range(3)], threading.Event()
        proxy = harness.Proxy([self.cluster.nodes[0].addr], harness.unreachable_service())
        self.addCleanup(proxy.stop)
        with proxy.client() as c:

            def write():
                number = 0
                while not stop.is_set():
                    number += 1
                    for key in keys:
                        c.ok("SET", key, number)

            writer = harness.Worker(write)
            try:
                wait_until(lambda: self.cluster.primary_of(2)("EXISTS", keys[2]), what="a write on every shard")
                # The last save outlasts the 3 s pause, so the command fails if it holds writes until the files are written.
                for delay_us in (0, 0, 3200000):
                    for node in self.cluster.nodes:
                        node("CONFIG", "SET", "rdb-key-save-delay", delay_us)
                        node("CONFIG", "RESETSTAT")
                    saved = json.loads(self.cli("snapshot", "--json").stdout)
                    self.assertEqual(sum(last - first + 1 for s in saved["shards"] for first, last in s["slots"]), 16384)
                    self.assertGreaterEqual(saved["held_ms"], 0)
                    self.assertEqual([node.calls("client|unpause") for node in self.cluster.nodes], [1] * 3)
                    found = dict(self.read_saved_key(shard["file"], keys) for shard in saved["shards"])
                    values = [found[key] for key in keys]
                    self.assertEqual(values, sorted(values, reverse=True))
                    self.assertLessEqual(values[0] - values[-1], 1)
            finally:
                stop.set()
                writer.finish()

    def read_saved_key(self, file, keys):
        """Returns the key that a shard's RDB file contains, and its value."""
        with harness.Server(directory=os.path.dirname(file), config={"dbfilename": os.path.basename(file)}) as server:
            return next((key, int(value)) for key, value in ((key, server("GET", key)) for key in keys) if value is not None)


class Attach(CliTest):
    shards = {"primaries": 3, "replicas": 0, "node_timeout": 15000}

    def setUp(self):
        self.cli("detach", "--yes")

    def shown(self):
        with self.meta.raw() as c:
            return {s[3].decode() for s in c.ok("KEYWAY", "SHARDS")}

    def test_attach_and_detach(self):
        addresses = {n.addr for n in self.cluster.nodes}
        result = self.attach()
        self.assertSuccess(result, "Attached the cluster: 3 shards, 3 nodes", *addresses)
        self.assertNotIn("Warning", result.stdout)
        self.assertEqual(self.shown(), addresses)
        self.assertSuccess(self.attach(), "Attached")

        self.assertExit(self.cli("detach", stdin="no\n"), FAILED, "No changes were made")
        self.assertExit(self.cli("detach", stdin=""), FAILED, "--yes")
        self.assertEqual(self.shown(), addresses)
        self.assertSuccess(self.cli("detach", stdin="yes\n"), "Detach cluster keyway (3 shards", "Detached")
        self.assertEqual(self.shown(), set())
        self.assertExit(self.cli("detach", "--yes"), FAILED, "no cluster is attached")
        self.assertExit(self.cli("status"), DEGRADED, "No cluster is attached")

    def test_password(self):
        self.assertExit(self.attach("--credentials", os.devnull), FAILED, "KEYWAY_CLUSTER_PASSWORD")
        self.assertExit(self.attach(env={"KEYWAY_CLUSTER_PASSWORD": "wrong"}), FAILED, "WRONGPASS", "--username")
        node = self.cluster.nodes[0]
        self.assertSuccess(self.attach("--username", node.user, env={"KEYWAY_CLUSTER_PASSWORD": node.password}))

    def test_uses_first_reachable_address(self):
        dead = "127.0.0.1:%d" % free_port()
        self.assertSuccess(self.cli("attach", dead, self.cluster.nodes[1].addr), "Attached", dead)
        self.assertExit(self.cli("attach", dead), FAILED, "refused")
        self.assertExit(self.cli("attach", "nonsense"), FAILED, "nonsense")

    def test_warns_about_unreachable_node(self):
        victim = self.cluster.nodes[2]
        victim.freeze()
        try:
            result = self.attach()
            self.assertSuccess(result, "Warning: Redis node %s" % victim.addr)
        finally:
            victim.thaw()
            self.cluster.heal()

    def test_another_cluster(self):
        self.assertSuccess(self.attach())
        other_cluster = Cluster(primaries=1)
        self.addCleanup(other_cluster.stop)
        other = other_cluster.nodes[0].addr
        self.assertExit(self.cli("attach", other), FAILED, "another cluster is attached")
        self.assertSuccess(self.cli("attach", other, "--replace"), "Attached the cluster: 1 shard, 1 node,")
        self.assertEqual(self.shown(), {other})

    def test_rejects_targets_that_are_not_complete_clusters(self):
        port = free_port()
        directory = temp_dir("plain")
        proc = harness.spawn(
            [harness.redis_server(), "--port", str(port), "--dir", directory, "--save", ""], subprocess.DEVNULL, subprocess.DEVNULL
        )
        self.addCleanup(harness.stop_process, proc)
        wait_until(lambda: Client(port)("PING") == b"PONG", what="a plain server")
        self.assertExit(self.cli("attach", "127.0.0.1:%d" % port, "--credentials", os.devnull), FAILED, "not in cluster mode")

        # On its cluster port, a proxy looks like a complete cluster.
        proxy = harness.Proxy(["127.0.0.1:%d" % port], {"cluster-port": free_port(), **harness.NO_LOGIN})
        self.addCleanup(proxy.stop)
        for proxy_port in (proxy.port, proxy.cluster_port):
            self.assertExit(self.cli("attach", "127.0.0.1:%d" % proxy_port, "--credentials", os.devnull), FAILED, "is a Keyway process, not a Redis node")

        incomplete = Cluster(primaries=1)
        self.addCleanup(incomplete.stop)
        with incomplete.nodes[0].client() as c:
            c.ok("CLUSTER", "DELSLOTS", 5)
        self.assertExit(self.cli("attach", incomplete.nodes[0].addr), FAILED, "16383 of 16384")
        self.assertEqual(self.shown(), set())

    def test_own_address_is_filled_in(self):
        """A node that has never met another does not know its own IP address and lists itself as ':port@bus'."""
        lone = Cluster(primaries=1, config={"bind": "127.0.0.1 127.0.0.2"})
        self.addCleanup(lone.stop)
        node = lone.nodes[0]
        with node.client() as c:
            self.assertIn(b" :%d@" % node.port, c.ok("CLUSTER", "NODES"))
        address = "127.0.0.2:%d" % node.port  # differs from the address that a metadata node would guess
        self.assertSuccess(self.cli("attach", address), address)
        self.assertEqual(self.shown(), {address})
