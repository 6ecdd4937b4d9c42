"""
Slots move between real shards while clients write: no request fails, and every key is there once, with its value and
its expiry. The leader of the metadata service, the old owner and the new one die in the middle.
"""

import collections
import itertools
import json
import os
import pathlib
import pty
import re
import subprocess
import threading
import time

import pytest

import harness
from harness import ReplyError, Server, bin_path, wait_until
from meta_harness import SECRET, MetaCluster, pairs
from notifications import Subscriber

GOSSIP_MS = 60000
KEYS = 6000
DATABASES = {15650, 2859, 6232, 8589, 12922, 1139, 10083, 5127, 13979, 7572, 11577, 2189, 15028, 9127, 4246}  # their slots


BOTH = "return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])"


class Writers:
    """
    Clients that go on writing through the proxy: INCR and DEL of keys of their own, which tell of each write that is
    lost or done twice. A reply that is an error ends the test, but for INDOUBT where a primary dies.
    """

    made = 0

    def __init__(self, proxy, count=3, keys=50, doubts=False):
        self.proxy, self.keys, self.doubts = proxy, keys, doubts
        self.counts = [{} for _ in range(count)]
        self.writes, self.errors = 0, []
        Writers.made += 1
        self.name = "w%d" % Writers.made
        self._stop = False
        self._threads = [threading.Thread(target=self._run, args=(i,)) for i in range(count)]
        if not doubts:
            self._threads.append(threading.Thread(target=self._run_together))
        for thread in self._threads:
            thread.start()

    def _run(self, nth):
        counts, turn = self.counts[nth], 0
        with self.proxy.client() as c:
            while not self._stop and not self.errors:
                key, turn = "%s:%d:%d" % (self.name, nth, turn % self.keys), turn + 1
                deletes, before = turn % 11 == 0, counts.get(key, 0)
                reply = c("DEL" if deletes else "INCR", key)
                expected = int(before > 0) if deletes else before + 1
                if isinstance(reply, ReplyError) and self.doubts and reply.code == "INDOUBT":
                    reply = c("GET", key)
                    if isinstance(reply, ReplyError):
                        self.errors.append((key, reply, "after INDOUBT"))
                        break
                    counts[key] = int(reply or 0)
                elif reply == expected or (self.doubts and isinstance(reply, int)):
                    counts[key] = 0 if deletes else reply
                else:
                    self.errors.append((key, reply, expected))
                self.writes += 1

    def _run_together(self):
        """Commands, scripts and transactions with two keys of a slot, of which one may have moved."""
        n = 0
        with self.proxy.client() as c:
            while not self._stop and not self.errors:
                n += 1
                a, b = (b"{m%d}%s" % (n % self.keys, name) for name in (b"a", b"b"))
                c.send(harness.encode("MSET", a, n, b, n) + harness.encode("MGET", a, b) + harness.encode("EVAL", BOTH, 2, a, b))
                c.send(b"".join(harness.encode(*words) for words in (("MULTI",), ("INCR", a), ("INCR", b), ("EXEC",))))
                replies = c.read_n(7)
                if replies != [b"OK", [b"%d" % n] * 2, 2 * n + 2, b"OK", b"QUEUED", b"QUEUED", [n + 2] * 2]:
                    self.errors.append((a, n, replies))
                self.writes += 1

    def wait_more(self, count=50):
        goal = self.writes + count
        wait_until(lambda: self.errors or self.writes >= goal, 30, "writes to go on")
        assert not self.errors, self.errors

    def stop(self):
        self._stop = True
        for thread in self._threads:
            thread.join()
        assert not self.errors, self.errors


class Moves(harness.ProxyTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 1, GOSSIP_MS)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(3, {"down-after": 5000})  # a busy host must not cause a failover
        cls.addClassCleanup(cls.meta.close)
        cls.meta.leader().keyway("ATTACH", cls.cluster.nodes[0]("CLUSTER", "NODES"))
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 2, "request-timeout": 20000})
        with cls.proxy.client() as c:
            values = [("SET", "k%d" % i, "v%d" % i, "PXAT", cls.expiry(i)) for i in range(KEYS)]
            assert all(reply == b"OK" for reply in c.pipeline(values))

    @classmethod
    def tearDownClass(cls):
        cls.proxy.stop()

    @staticmethod
    def expiry(i):
        """Far away, and another one for each key."""
        return 4000000000000 + i

    def setUp(self):
        """Everybody runs, each shard has a replica in sync, and the nodes have Keyway's settings."""
        self.meta.heal()
        for node in self.cluster.nodes:
            if not node.alive():
                node.start()
        wait_until(self.healthy, 30, "every shard to have a replica in sync")

    def healthy(self):
        nodes = [pairs(node) for node in self.meta.leader().keyway("NODES")]
        return (
            len([node for node in nodes if node["role"] == "replica"]) == harness.replicas_online(self.cluster.nodes) == 3
            and all(node["reachable"] == 1 and node["failed"] == 0 for node in nodes)
            and all(node("CONFIG", "GET", "cluster-replica-no-failover")[1] == b"yes" for node in self.cluster.nodes)
            and [node.info("replication").get("master_link_status") for node in self.cluster.nodes].count("up") == 3
        )

    def cli(self, *args):
        env = dict(os.environ, KEYWAY_SECRET=SECRET)
        argv = [bin_path("keyway-cli")] + list(args) + ["--meta", ",".join(self.meta.addresses())]
        done = subprocess.run(argv, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, timeout=120)
        return done.returncode, done.stdout.decode(), done.stderr.decode()

    def share(self, node_id):
        for node in self.meta.leader().keyway("NODES"):
            node = pairs(node)
            if node["id"] == node_id:
                return node["slots"]
        return 0

    def primaries(self):
        nodes = [pairs(node) for node in self.meta.leader().keyway("NODES")]
        return [node for node in nodes if node["role"] == "primary"]

    def last(self):
        text = self.meta.leader().keyway("GET", "operations", "move").decode()
        return dict(word.split("=", 1) for word in text.split() if "=" in word), text

    def wait_end(self):
        wait_until(lambda: self.meta.leader().keyway("OPS") == [], 60, "the slots to have moved")
        return self.last()

    def new_node(self):
        config = {"cluster-node-timeout": GOSSIP_MS, "cluster-require-full-coverage": "no", "cluster-replica-validity-factor": "0"}
        return Server(config=config, cluster=True)

    def check_whole(self, *others):
        """Every key once, with its value and expiry, at the node that owns its slot; no slot is open."""
        with self.proxy.client() as c:
            self.assertEqual(c.pipeline([("GET", "k%d" % i) for i in range(KEYS)]), [b"v%d" % i for i in range(KEYS)])
            late = [reply - self.expiry(i) for i, reply in enumerate(c.pipeline([("PEXPIRETIME", "k%d" % i) for i in range(KEYS)]))]
            self.assertLess(max(abs(ms) for ms in late), 2000 * harness.TIME_SCALE)
        seen = {}
        nodes = self.cluster.live_nodes() + list(others)
        for node in nodes:
            if node.info("replication")["role"] != "master":
                continue
            for key in node("KEYS", "*"):
                self.assertNotIn(key, seen, "it is at two shards")
                seen[key] = node
        self.assertEqual(len([key for key in seen if key.startswith(b"k") and key[1:].isdigit()]), KEYS)
        self.assertEqual([key for key in seen if key.startswith(b"keyway:")], [], "copies are left")
        for node in nodes:
            own = next(line for line in node("CLUSTER", "NODES").decode().splitlines() if "myself" in line)
            self.assertNotIn("[", own, "a slot is left open at %s" % node.addr)

    def scan(self, stop):
        """Runs full scans back to back, at least four, until `stop` is set. Each one must find every key."""
        scans = 0
        with self.proxy.client() as c:
            while not stop.is_set() or scans < 4:
                cursor, found = c.ok("SCAN", 0, "MATCH", "k[0-9]*", "COUNT", KEYS // 8)
                while cursor != b"0":
                    cursor, keys = c.ok("SCAN", cursor, "MATCH", "k[0-9]*", "COUNT", KEYS // 8)
                    found += keys
                self.assertEqual({b"k%d" % i for i in range(KEYS)} - set(found), set())
                scans += 1

    @pytest.mark.core
    def test_reshard(self):
        writers = Writers(self.proxy)
        self.addCleanup(writers.stop)
        writers.wait_more()
        stop = threading.Event()
        self.addCleanup(stop.set)
        scans = harness.Worker(self.scan, stop)
        source, target = self.primaries()[:2]
        before = self.share(target["id"])
        code, out, err = self.cli("reshard", "--slots", "300", "--from", source["address"], "--to", target["address"])
        self.assertEqual((code, err), (0, ""), out)
        self.assertIn("Migrated 300 of 300 slots", out)
        self.assertEqual(self.share(target["id"]), before + 300)
        writers.wait_more()
        writers.stop()
        (last,) = self.meta.leader().keyway("OPS", "ENDED")
        self.assertIn("total=300 moved=300 left=0", pairs(last)["detail"])
        stop.set()
        scans.finish()
        self.check_whole()

    def test_a_fourth_shard_comes_and_goes(self):
        writers = Writers(self.proxy)
        self.addCleanup(writers.stop)
        with self.new_node() as fresh, self.new_node() as replica:
            code, out, err = self.cli("shard", "add", fresh.addr, "--replica", replica.addr)
            self.assertEqual(code, 0, out + err)
            self.assertEqual([node["slots"] for node in self.primaries()], [4096] * 4)
            self.check_whole(fresh)
            writers.wait_more()
            code, out, err = self.cli("shard", "remove", fresh.addr, "--yes", "--json")
            self.assertEqual(code, 0, out + err)
            self.assertEqual(json.loads(out)["moved"], 4096)
            self.assertEqual(sorted(node["slots"] for node in self.primaries()), [5461, 5461, 5462])
            self.assertEqual(fresh("DBSIZE"), 0)
        writers.wait_more()
        writers.stop()
        self.check_whole()

    def test_a_shard_gets_another_primary_while_it_leaves(self):
        with self.new_node() as fresh, self.new_node() as replica:
            self.assertEqual(self.cli("shard", "add", fresh.addr, "--replica", replica.addr, "--empty")[0], 0)
            self.assertIn("Remove the replica first", self.cli("node", "remove", fresh.addr)[2])
            self.assertEqual(self.cli("rebalance")[0], 0)
            leader = self.meta.leader()
            leaving = harness.Worker(self.cli, "shard", "remove", fresh.addr)
            wait_until(lambda: leader.keyway("OPS"), 30, "the move")
            leader.keyway("PAUSE", "move")
            self.assertEqual(self.cli("failover", fresh.addr)[0], 0)
            leader.keyway("RESUME", "move")
            leaving.finish(130)
            self.assertEqual([len(node("CLUSTER", "NODES").splitlines()) for node in (fresh, replica)], [1, 1])
        self.check_whole()

    def test_keys_expire_on_the_way(self):
        """A node that has given a slot up half serves no key there that has expired, but still counts it."""
        source, target = self.primaries()[:2]
        slots = set(self.slots_of(source)[-300:])
        with self.proxy.client() as c:
            keys = [key for key in ("e%d" % i for i in range(30000)) if harness.slot_of(key) in slots]
            c.pipeline([("SET", key, "", "PX", 100 + i % 500) for i, key in enumerate(keys)])
        for node in self.cluster.nodes:
            node("DEBUG", "SET-ACTIVE-EXPIRE", 0)
            self.addCleanup(node, "DEBUG", "SET-ACTIVE-EXPIRE", 1)
        code, out, err = self.cli("reshard", "--slots", "300", "--from", source["id"], "--to", target["id"])
        self.assertEqual((code, err), (0, ""), out)
        with self.proxy.client() as c:
            c.pipeline([("DEL", key) for key in keys])

    def test_a_scan_misses_nothing(self):
        """
        The shards are visited in the order of their lowest slots. Two were; then the third gets slots of the first, and
        stands before the second.
        """
        first, _, last = sorted(self.primaries(), key=self.last_slot)
        with self.proxy.client() as c:
            cursor, found = c.ok("SCAN", 0, "COUNT", KEYS * 3 // 4)
            code, out, err = self.cli("reshard", "--slots", "70", "--from", first["id"], "--to", last["id"])
            self.assertEqual((code, err), (0, ""), out)
            while cursor != b"0":
                cursor, keys = c.ok("SCAN", cursor, "COUNT", 500)
                found += keys
        self.assertEqual({b"k%d" % i for i in range(KEYS)} - set(found), set())

    def test_a_move_is_paused(self):
        leader = self.meta.leader()
        share = leader("CONFIG", "GET", "move-share")
        leader("CONFIG", "SET", "move-share", 5)  # the migration must not finish before it is paused
        try:
            self.halfway(4000)
            code, out, err = self.cli("ops", "pause")
        finally:
            leader("CONFIG", "SET", *share)
        self.assertEqual((code, err), (0, ""), out)
        wait_until(lambda: self.last()[1].startswith("move ready"), 10, "the slots that were half moved")
        moved = self.last_moved()
        self.assertIn("; paused (run `keyway-cli ops resume` to continue)", self.cli("ops")[1])
        self.assertIn("paused=yes", json.loads(self.cli("ops", "--json")[1])[0]["detail"])
        time.sleep(0.3)  # a window takes a tenth of that
        self.assertEqual(self.last_moved(), moved)
        self.cli("ops", "resume")
        self.assertEqual(self.wait_end()[0]["moved"], "4000")
        self.check_whole()

    def test_a_plan_is_shown_and_changes_nothing(self):
        source, target = self.primaries()[:2]
        code, out, err = self.cli("reshard", "--slots", "10", "--from", source["id"], "--to", target["id"], "--dry-run", "--json")
        self.assertEqual((code, err), (0, ""))
        (leg,) = json.loads(out)
        self.assertEqual((leg["from"], leg["to"], leg["slot_count"]), (source["address"], target["address"], 10))
        self.assertEqual(self.primaries()[0]["slots"], source["slots"])

    def test_a_terminal_is_asked(self):
        ours, theirs = pty.openpty()
        self.addCleanup(os.close, ours)
        self.addCleanup(os.close, theirs)
        source, target = self.primaries()[:2]
        argv = [bin_path("keyway-cli"), "reshard", "--slots", "1", "--from", source["id"], "--to", target["id"], "--meta", self.meta.addresses()[0]]
        for typed, more, moved in ((b"\n", [], 0), (b"y\n", [], 1), (b"", ["--yes"], 2)):
            os.write(ours, typed)
            code = subprocess.call(argv + more, env=dict(os.environ, KEYWAY_SECRET=SECRET), stdin=theirs, stdout=theirs, stderr=theirs, timeout=120)
            self.assertEqual((code, source["slots"] - self.share(source["id"])), (int(not moved), moved))

    def keys_at(self, node):
        with next(n for n in self.cluster.nodes if n.addr == node["address"]).client() as c:
            return c.ok("DBSIZE")

    def test_shares_of_keys_and_weights(self):
        source, target = self.primaries()[:2]
        self.cli("reshard", "--slots", "500", "--from", source["id"], "--to", target["id"], "--large")
        code, out, err = self.cli("rebalance", "--by", "keys", "--large")
        self.assertEqual((code, err), (0, ""), out)
        keys = [self.keys_at(node) for node in self.primaries()]
        self.assertLess(max(keys) - min(keys), sum(keys) * 0.02, keys)
        self.assertIn("No slots need to be migrated", self.cli("rebalance", "--by", "keys")[1])
        code, out, err = self.cli("rebalance", "--by", "bytes", "--weights", "2=3", "--dry-run")
        self.assertEqual((code, err), (0, ""), out)
        self.assertRegex(out, r"(59|60)\.\d%")
        weights = source["address"] + "=0.5," + target["id"] + "=0.5"
        code, out, err = self.cli("rebalance", "--weights", weights, "--dry-run", "--json")
        self.assertEqual((code, err), (0, ""), out)
        moved = sum(leg["slot_count"] for leg in json.loads(out))
        self.assertEqual(moved, sum(max(0, share - node["slots"]) for share, node in zip((4096, 4096, 8192), self.primaries())))
        self.cli("rebalance", "--large")
        self.check_whole()

    @pytest.mark.core
    def test_named_slots_move(self):
        source, target = self.primaries()[:2]
        first, last = self.slots_of(source)[0], self.slots_of(source)[5]
        order = ("reshard", "--only", "%d,%d" % (first, last), "--from", source["id"], "--to", target["id"])
        code, out, err = self.cli(*order)
        self.assertEqual((code, err), (0, ""), out)
        self.assertEqual([self.owner(slot) for slot in (first, last)], [int(target["address"].split(":")[1])] * 2)
        code, _, err = self.cli(*order)
        self.assertEqual(code, 1)
        self.assertIn("slot %d does not belong to the source shard" % first, err)
        leader = self.meta.leader()
        ends = ("FROM", source["id"], "TO", target["id"])
        with leader.raw() as c:
            self.assertError(c("KEYWAY", "RESHARD", "SLOTS", "1-", *ends), "ERR invalid slot ranges '1-'")
            back = ("SLOTS", first, "FROM", target["id"], "TO", source["id"])
            self.assertError(c("KEYWAY", "RESHARD", "SLOTS", self.last_slot(source), *ends, *back), "ERR a shard cannot be both a source and a target")
            self.assertError(c("KEYWAY", "REBALANCE", "WEIGHT", source["id"], "much"), "ERR invalid weight 'much'")

    def slots_of(self, primary):
        """Of them the highest move first. Those of numbered databases, which move last, are left out."""
        port = int(primary["address"].split(":")[1])
        rows = [row for row in self.meta.leader().keyway("SLOTS") if row[2][1] == port]
        return sorted(slot for first, last, *_ in rows for slot in range(first, last + 1) if slot not in DATABASES)

    def last_slot(self, primary):
        return max(self.slots_of(primary))

    def test_the_new_owner_has_not_heard_of_the_old_one(self):
        """So it is with a node that has just joined; once it imports the slot it never hears."""
        source, target = self.primaries()[:2]
        node = next(node for node in self.cluster.nodes if node.addr == target["address"])
        slots = self.slots_of(source)[-20:]
        with node.client() as c:
            orders = [("CLUSTER", "SETSLOT", slot, "IMPORTING", source["id"]) for slot in slots]
            self.assertEqual(set(c.pipeline([("CLUSTER", "DELSLOTS", *slots)] + orders)), {b"OK"})
        code, out, err = self.cli("reshard", "--slots", "20", "--from", source["id"], "--to", target["id"])
        self.assertEqual((code, err), (0, ""), out)
        self.assertEqual({self.owner(slot) for slot in slots}, {node.port})
        self.check_whole()

    def owner(self, slot):
        return next(place[1] for first, last, place, *_ in self.meta.leader().keyway("SLOTS") if first <= slot <= last)

    def test_a_key_that_is_too_large_stays(self):
        if self.is_atomic():
            self.skipTest("these nodes move slots of any size")
        source, target = self.primaries()[:2]
        slot = self.last_slot(source)
        tag = next("t%d" % i for i in range(10**6) if harness.slot_of("t%d" % i) == slot)
        with self.proxy.client() as c:
            c.ok("SET", "{%s}" % tag, "x" * (1 << 20))
            order = ("reshard", "--slots", "2", "--from", source["id"], "--to", target["id"])
            code, _, err = self.cli(*order)
            self.assertEqual(code, 1)
            self.assertIn("{%s}" % tag, err)
            code, out, err = self.cli(*order, "--large")
            self.assertEqual((code, err), (0, ""), out)
            self.assertEqual(len(c.ok("GET", "{%s}" % tag)), 1 << 20)
            c.ok("DEL", "{%s}" % tag)
        self.check_whole()

    def test_an_old_primary_returns_when_its_slots_are_everywhere(self):
        self.stay_away(Server.kill, Server.start)

    def test_an_old_primary_wakes_up_when_its_slots_are_everywhere(self):
        """It drops its keys, and its offset says that it lacks nothing."""

        def leave(node):
            node("CLUSTER", "DELSLOTS", self.slots_of(self.primaries()[0])[0])  # or it would follow by itself
            node.freeze()

        self.stay_away(leave, Server.thaw)

    def test_an_old_primary_returns_to_the_wrong_shard(self):
        """As it does when the last of its slots that it hears of are all that a new shard has."""

        def come_back(node):
            path = pathlib.Path(node.dir, "nodes.conf")
            wrong = next(row for row in self.primaries() if re.search(row["id"] + r" \S+ master", path.read_text()))
            path.write_text(re.sub(r"myself,master\S* - (.*connected).*", r"myself,slave %s \1" % wrong["id"], path.read_text()))
            node.start()
            wait_until(lambda: not wrong["address"].endswith(":" + node.info("replication")["master_port"]), 30, "it to be turned back")
            wait_until(lambda: node.info("replication")["master_link_status"] == "up", 30, "its copy")
            (primary,) = [n for n in self.cluster.nodes if n.port == int(node.info("replication")["master_port"])]
            primary.kill()  # before the leader has seen that copy
            wait_until(lambda: self.share(node.id) > 0, 30, "it to take over")

        self.stay_away(Server.kill, come_back, follows=False)

    def stay_away(self, leave, come_back, follows=True):
        """Redis leaves it a primary without slots then."""
        old, other, third = self.primaries()
        node = next(node for node in self.cluster.nodes if node.addr == old["address"])
        leave(node)
        wait_until(lambda: old["id"] not in [primary["id"] for primary in self.primaries()], 30, "the failover")
        fresh = next(primary for primary in self.primaries() if primary["id"] not in (other["id"], third["id"]))
        for source, target in ((fresh, other), (third, fresh)):
            code, out, err = self.cli("reshard", "--slots", "10", "--from", source["id"], "--to", target["id"])
            self.assertEqual((code, err), (0, ""), out)
        come_back(node)
        if follows:
            wait_until(lambda: node.info("replication").get("master_link_status") == "up", 30, "the old primary to follow the new one")
            wait_until(lambda: node("DBSIZE") == self.keys_at(fresh), 10, "it to have all keys")
            self.assertEqual("%(master_host)s:%(master_port)s" % node.info("replication"), fresh["address"])
        self.check_whole()

    def test_the_successor_had_missed_some_slots(self):
        """So it is with one that was away while slots moved: it would leave them to the dead."""
        old = self.primaries()[0]
        node = next(node for node in self.cluster.nodes if node.addr == old["address"])
        replica = next(n for n in self.cluster.nodes if n.info("replication").get("master_port") == str(node.port))
        with replica.client() as c:
            c.ok("CLUSTER", "DELSLOTS", *self.slots_of(old)[-100:])
            node.kill()
        wait_until(lambda: self.share(old["id"]) == 0 and sum(node["slots"] for node in self.primaries()) == 16384, 30, "the failover")
        self.assertEqual(self.share(replica.id), old["slots"])
        node.start()
        self.check_whole()

    def test_the_successor_has_not_heard_of_the_last_moves(self):
        """It would take back slots that are another shard's, which then drops their keys."""
        old, other = self.primaries()[:2]
        node = next(node for node in self.cluster.nodes if node.addr == old["address"])
        replica = next(n for n in self.cluster.nodes if n.info("replication").get("master_port") == str(node.port))
        slots = self.slots_of(other)[-100:]
        with replica.client() as c:
            c.pipeline([("CLUSTER", "DELSLOTS", slot) for slot in slots])  # one that it has not heard of is an error
            c.ok("CLUSTER", "ADDSLOTS", *slots)
            node.kill()
        wait_until(lambda: self.share(old["id"]) == 0 and sum(node["slots"] for node in self.primaries()) == 16384, 30, "the failover")
        self.assertEqual([self.share(replica.id), self.share(other["id"])], [old["slots"], other["slots"]])
        node.start()
        self.check_whole()

    def send_away(self, slot, *options):
        source = next(node for node in self.primaries() if node["address"].endswith(":%d" % self.owner(slot)))
        target = next(node for node in self.primaries() if node["id"] != source["id"])
        return self.cli("reshard", "--only", str(slot), "--from", source["id"], "--to", target["id"], *options)

    def move_under(self, slot, database, prefix, steps):
        """A slot with many keys moves twice, while a client for each of the steps does it again and again, always with that reply."""
        names, stop, rounds = ["%s%d" % (prefix, i) for i in range(3000)], threading.Event(), [0] * len(steps)

        def repeat(nth, command, reply):
            with self.proxy.client() as c:
                c.ok("SELECT", database)
                while not stop.is_set():
                    self.assertEqual(c.pipeline([command] * (1 + rounds[nth] % 3)), [reply] * (1 + rounds[nth] % 3))
                    rounds[nth] += 1

        c = self.client()
        c.ok("SELECT", database)
        c.pipeline([("SET", name, 1) for name in names])
        self.addCleanup(stop.set)
        clients = [harness.Worker(repeat, nth, *step) for nth, step in enumerate(steps)]
        wait_until(lambda: all(rounds), 10, "all clients to be at work")
        for _ in range(2):
            self.assertEqual(self.send_away(slot)[::2], (0, ""))
        stop.set()
        for client in clients:
            client.finish()
        self.assertEqual(c("DEL", *names), len(names))

    def test_a_database_moves_under_load(self):
        count = "local n = 0 for i = 0, 2999, 100 do n = n + redis.call('GET', i) end return n"
        steps = [(("EVAL", count, 0), 30), (("EVAL", count, 1, "7"), 30), (("DBSIZE",), 3000), (("MGET", 1, 2999), [b"1", b"1"])]
        self.move_under(6232, 3, "", steps)

    def test_no_script_fails_halfway(self):
        """In a slot that moves a node lets no script touch a missing key, not even one that it has just deleted."""
        anew = "redis.call('DEL', KEYS[1]) return redis.call('INCR', KEYS[1])"
        others = "return redis.call('GET', '{many}1') + redis.call('GET', '{many}2999')"
        steps = [(("EVAL", anew, 1, "{many}1500"), 1), (("EVAL_RO", others, 1, "{many}7"), 2)]
        self.move_under(harness.slot_of("many"), 0, "{many}", steps)

    @pytest.mark.core
    def test_expiries_are_exact(self):
        """MIGRATE alone would add the time of the way."""
        c, names = self.client(), ["{exact}%d" % i for i in range(400)]
        c.pipeline([("SET", name, os.urandom(20000), "PXAT", self.expiry(i)) for i, name in enumerate(names)])
        self.assertEqual(self.send_away(harness.slot_of("exact"))[::2], (0, ""))
        self.assertEqual(c.pipeline([("PEXPIRETIME", name) for name in names]), [self.expiry(i) for i in range(len(names))])
        c.ok("DEL", *names)

    def test_expiries_are_exact_at_any_pace(self):
        """Large pieces are long on their way, and no break follows them."""
        for node in self.meta.running():
            self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", "move-*"))
            node("CONFIG", "SET", "move-share", 100, "move-max-block-ms", 200)
        self.test_expiries_are_exact()

    @pytest.mark.core
    def test_only_real_keyspace_events_are_delivered(self):
        """A client deletes and restores keys while their slot migrates, and some keys expire."""
        c, stop, expected = self.client(), threading.Event(), collections.Counter()
        names, expiring = [b"{events}%d" % i for i in range(1500)], [b"{events}x%d" % i for i in range(20)]
        c.pipeline([("HSET", name, "f", 1) for name in names] + [("PEXPIREAT", name, self.expiry(0)) for name in names])
        dump = c("DUMP", names[0])
        for node in self.cluster.nodes:
            node("DEBUG", "SET-ACTIVE-EXPIRE", 0)
            self.addCleanup(node, "DEBUG", "SET-ACTIVE-EXPIRE", 1)
        c.pipeline([("SET", name, 1, "PX", 1) for name in expiring])
        for node in self.cluster.nodes:
            node("CONFIG", "SET", "notify-keyspace-events", "KEAnm")
            self.addCleanup(node, "CONFIG", "SET", "notify-keyspace-events", "")

        def write():
            with self.proxy.client() as writer:
                for turn in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                    name = names[turn * 7 % 200]
                    self.assertEqual([writer("DEL", name), writer("RESTORE", name, 0, dump)], [1, b"OK"])
                    expected.update((name, event) for event in (b"del", b"new", b"restore"))

        other = harness.Proxy(self.cluster)
        self.addCleanup(other.stop)
        with Subscriber(self.proxy, patterns=["*"]) as by_key, Subscriber(other, patterns=["__keyevent@0__:*"]) as by_event:
            self.addCleanup(stop.set)
            writer = harness.Worker(write)
            for _ in range(2):
                self.assertEqual(self.send_away(harness.slot_of("events"))[::2], (0, ""))
            stop.set()
            writer.finish()
            messages = [subscriber.drain(self.cluster.nodes) for subscriber in (by_key, by_event)]
        expected.update((name, b"expired") for name in expiring)
        keyspace = [(channel[15:], event) for *_, channel, event in messages[0] if not channel.startswith(b"__keyevent@")]
        keyevent = [(key, channel[15:]) for *_, channel, key in messages[1]]
        for received in map(collections.Counter, (keyspace, keyevent)):
            self.assertEqual((expected - received, received - expected), ({}, {}), "missing, unexpected")
        self.assertEqual(c("DEL", *names), len(names))

    def is_atomic(self):
        return int(self.cluster.nodes[0].info("server").get("valkey_version", "0").split(".")[0]) >= 9

    @pytest.mark.core
    def test_the_nodes_own_migration(self):
        if not self.is_atomic():
            self.skipTest("needs Valkey 9")
        c, slot = self.client(), harness.slot_of("huge")
        c.ok("SET", "huge", os.urandom(5 << 20))
        before = sum(node.calls("cluster|setslot") for node in self.cluster.nodes)
        self.assertEqual(self.send_away(slot)[::2], (0, ""))
        self.assertEqual(sum(node.calls("cluster|setslot") for node in self.cluster.nodes), before)
        self.assertEqual(c.pipeline([("STRLEN", "huge"), ("SET", "huge", "small")]), [5 << 20, b"OK"])
        for node in self.cluster.nodes:  # where it fails the keys are carried
            node("ACL", "SETUSER", "default", "-cluster|migrateslots")
            self.addCleanup(node, "ACL", "SETUSER", "default", "+@all")
        self.assertEqual(self.send_away(slot)[::2], (0, ""))
        self.assertEqual(c("GETDEL", "huge"), b"small")
        self.check_whole()

    def test_a_large_database_stays_unless_asked(self):
        if self.is_atomic():
            self.skipTest("these nodes move slots of any size")
        c = self.client()
        c.ok("SELECT", 3)
        for first in range(0, 51000, 1000):
            c.ok("MSET", *[word for i in range(first, first + 1000) for word in (i, i)])
        code, _, err = self.send_away(6232)
        self.assertEqual(code, 1)
        self.assertIn("1 slot was not migrated: slot 6232 was skipped because it holds database 3 with 51", err)
        self.assertEqual(self.send_away(6232, "--large")[::2], (0, ""))
        self.assertEqual(c.ok("MGET", *range(51000)), [b"%d" % i for i in range(51000)])
        c.ok("FLUSHDB")
        self.check_whole()

    # ---- somebody dies in the middle

    def halfway(self, slots):
        """Slots are on their way from the largest shard to the smallest; answers both."""
        source, *_, target = sorted(self.primaries(), key=lambda node: -node["slots"])
        moved = self.last_moved()
        self.meta.leader().keyway("RESHARD", slots, "FROM", source["id"], "TO", target["id"])
        wait_until(lambda: self.last_moved() not in (moved, 0), 30, "the first slots to have moved")
        return [next(n for n in self.cluster.nodes if n.addr == node["address"]) for node in (source, target)]

    def last_moved(self):
        text = self.meta.leader().keyway("GET", "operations", "move")
        return int(self.last()[0]["moved"]) if text else 0

    def survive(self, kill):
        writers = Writers(self.proxy, doubts=True)
        self.addCleanup(writers.stop)
        source, target = self.halfway(2000)
        kill(source, target)
        ended, text = self.wait_end()
        self.assertEqual((ended["moved"], ended["left"]), ("2000", "0"), text)
        writers.wait_more()
        writers.stop()
        self.check_whole()

    def test_the_leader_dies(self):
        def kill(_source, _target):
            leader = self.meta.leader()
            leader.kill()
            self.addCleanup(self.meta.heal)
            self.meta.wait_leader()

        self.survive(kill)

    def test_the_new_owner_dies(self):
        self.survive(lambda _, target: target.kill())

    def test_the_old_owner_dies(self):
        self.survive(lambda source, _: source.kill())
