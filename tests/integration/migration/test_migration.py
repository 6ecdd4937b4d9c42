"""Slot migration between real shards under write load. No request fails, and every key exists exactly once with its
value and expiry, even if the metadata leader, the source or the target dies midway.
"""

import collections
import contextlib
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
# slots of the numbered databases
DATABASES = {15650, 2859, 6232, 8589, 12922, 1139, 10083, 5127, 13979, 7572, 11577, 2189, 15028, 9127, 4246}


BOTH = "return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])"


class Writers:
    """Clients that run INCR and DEL on their own keys through the proxy, which exposes any lost or repeated write. Any
    error fails the test, except INDOUBT if `allow_indoubt` is set.
    """

    instances = 0

    def __init__(self, proxy, count=3, keys=50, allow_indoubt=False):
        self.proxy, self.keys, self.allow_indoubt = proxy, keys, allow_indoubt
        self.counts = [{} for _ in range(count)]
        self.writes, self.errors = 0, []
        Writers.instances += 1
        self.name = "w%d" % Writers.instances
        self._stop = False
        self._threads = [threading.Thread(target=self._run, args=(i,)) for i in range(count)]
        if not allow_indoubt:
            self._threads.append(threading.Thread(target=self._run_multi_key))
        for thread in self._threads:
            thread.start()

    def _run(self, nth):
        counts, iteration = self.counts[nth], 0
        with self.proxy.client() as c:
            while not self._stop and not self.errors:
                key, iteration = "%s:%d:%d" % (self.name, nth, iteration % self.keys), iteration + 1
                deletes, before = iteration % 11 == 0, counts.get(key, 0)
                reply = c("DEL" if deletes else "INCR", key)
                expected = int(before > 0) if deletes else before + 1
                if isinstance(reply, ReplyError) and self.allow_indoubt and reply.code == "INDOUBT":
                    reply = c("GET", key)
                    if isinstance(reply, ReplyError):
                        self.errors.append((key, reply, "after INDOUBT"))
                        break
                    counts[key] = int(reply or 0)
                elif reply == expected or (self.allow_indoubt and isinstance(reply, int)):
                    counts[key] = 0 if deletes else reply
                else:
                    self.errors.append((key, reply, expected))
                self.writes += 1

    def _run_multi_key(self):
        """Runs commands, scripts and transactions on two keys of one slot, of which only one may have migrated."""
        n = 0
        with self.proxy.client() as c:
            while not self._stop and not self.errors:
                n += 1
                a, b = (b"{m%d}%s" % (n % self.keys, name) for name in (b"a", b"b"))
                c.send(harness.encode("MSET", a, n, b, n) + harness.encode("MGET", a, b) + harness.encode("EVAL", BOTH, 2, a, b))
                c.send(b"".join(harness.encode(*arguments) for arguments in (("MULTI",), ("INCR", a), ("INCR", b), ("EXEC",))))
                replies = c.read_n(7)
                if replies != [b"OK", [b"%d" % n] * 2, 2 * n + 2, b"OK", b"QUEUED", b"QUEUED", [n + 2] * 2]:
                    self.errors.append((a, n, replies))
                self.writes += 1

    def wait_more(self, count=50):
        goal = self.writes + count
        wait_until(lambda: self.errors or self.writes >= goal, 30, "more writes")
        assert not self.errors, repr(self.errors)

    def stop(self):
        self._stop = True
        for thread in self._threads:
            thread.join()
        assert not self.errors, repr(self.errors)


class Migration(harness.ProxyTest):
    TEST_TIMEOUT = 360  # on a busy host, each batch waits long for the replicas

    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(3, 1, GOSSIP_MS)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(3)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "workers": 2, "request-timeout": 20000})
        with cls.proxy.client() as c:
            values = [("SET", "k%d" % i, "v%d" % i, "PXAT", cls.expiry(i)) for i in range(KEYS)]
            assert all(reply == b"OK" for reply in c.pipeline(values))

    @classmethod
    def tearDownClass(cls):
        cls.proxy.stop()

    @staticmethod
    def expiry(i):
        """Returns a distinct expiry time in the far future for each key."""
        return 4000000000000 + i

    def setUp(self):
        """Waits until all nodes are running, in sync and configured by the metadata service."""
        self.meta.heal()
        for node in self.cluster.nodes:
            if not node.alive():
                node.start()
        wait_until(self.healthy, 30, "every shard to have a replica in sync")
        self.meta.wait_in_sync()

    def healthy(self):
        nodes = [pairs(node) for node in self.meta.leader().keyway("NODES")]
        return (
            len([node for node in nodes if node["role"] == "replica"]) == harness.replicas_online(self.cluster.nodes) == 3
            and all(node["reachable"] == 1 and node["failed"] == 0 for node in nodes)
            and all(node("CONFIG", "GET", "cluster-replica-no-failover")[1] == b"yes" for node in self.cluster.nodes)
            and [node.info("replication").get("master_link_status") for node in self.cluster.nodes].count("up") == 3
        )

    def cli(self, *args):
        env = dict(os.environ, KEYWAY_META_SECRET=SECRET)
        argv = [bin_path("keyway-cli")] + list(args) + ["--meta", ",".join(self.meta.addresses())]
        done = subprocess.run(argv, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, timeout=240)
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
        return dict(arg.split("=", 1) for arg in text.split() if "=" in arg), text

    def wait_finished(self):
        """Fails if the migration stalls. On a busy host, Valkey can need minutes for a few thousand slots."""

        def progress():
            return bool(self.meta.leader().keyway("OPS")), self.last_moved()

        seen = (True, None)
        while seen[0]:
            seen = wait_until(lambda: (now := progress()) != seen and now, 60, "more slots to move")
        return self.last()

    def new_node(self):
        config = {"cluster-node-timeout": GOSSIP_MS}
        return Server(config=config, cluster=True)

    def check_integrity(self, *others):
        """Checks that every key exists exactly once with its value and expiry, and that no slot is left open."""
        with self.proxy.client() as c:
            self.assertEqual(c.pipeline([("GET", "k%d" % i) for i in range(KEYS)]), [b"v%d" % i for i in range(KEYS)])
            late = [reply - self.expiry(i) for i, reply in enumerate(c.pipeline([("PEXPIRETIME", "k%d" % i) for i in range(KEYS)]))]
            self.assertLess(max(abs(ms) for ms in late), 2000 * harness.TIME_SCALE)
        seen = {}
        nodes = self.cluster.live_nodes() + list(others)
        for node in nodes:
            with node.client() as c:  # a former primary rejects KEYS from its restart until it has rejoined
                (keys,) = wait_until(lambda: [reply] if isinstance(reply := c("KEYS", "*"), list) else None, 30, "the node's keys")
            if node.info("replication")["role"] != "master":
                continue
            for key in keys:
                self.assertNotIn(key, seen, "the key exists on two shards")
                seen[key] = node
        self.assertEqual(len([key for key in seen if key.startswith(b"k") and key[1:].isdigit()]), KEYS)
        # Writers may still be running, and their batches have records on the nodes.
        self.assertEqual([key for key in seen if key.startswith(b"keyway:") and b"}part:" not in key], [], "copies are left")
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
        self.check_integrity()

    def test_add_and_remove_shard(self):
        writers = Writers(self.proxy)
        self.addCleanup(writers.stop)
        with self.new_node() as fresh, self.new_node() as replica:
            code, out, err = self.cli("shard", "add", fresh.addr, "--replica", replica.addr)
            self.assertEqual(code, 0, out + err)
            self.assertEqual([node["slots"] for node in self.primaries()], [4096] * 4)
            self.check_integrity(fresh)
            writers.wait_more()
            code, out, err = self.cli("shard", "remove", fresh.addr, "--yes", "--json")
            self.assertEqual(code, 0, out + err)
            self.assertEqual(json.loads(out)["moved"], 4096)
            self.assertEqual(sorted(node["slots"] for node in self.primaries()), [5461, 5461, 5462])
            self.assertEqual(fresh("DBSIZE"), 0)
        writers.wait_more()
        writers.stop()
        self.check_integrity()

    def test_scan_finds_a_node_that_returns_with_a_new_id(self):
        """`shard remove` resets the node, which keeps its connections."""
        source = self.primaries()[0]["address"]
        with self.new_node() as fresh, self.proxy.client() as c:
            for _ in range(2):
                self.assertEqual(self.cli("shard", "add", fresh.addr, "--empty")[0], 0)
                self.assertEqual(self.cli("reshard", "--slots", "1", "--from", source, "--to", fresh.addr)[0], 0)
                cursor = [0]
                wait_until(lambda: cursor.append(c.ok("SCAN", cursor[-1], "COUNT", KEYS)[0]) or cursor[-1] == b"0", 30, "the scan to finish")
                self.assertEqual(self.cli("shard", "remove", fresh.addr, "--yes")[0], 0)

    def test_failover_during_shard_removal(self):
        with self.new_node() as fresh, self.new_node() as replica:
            self.assertEqual(self.cli("shard", "add", fresh.addr, "--replica", replica.addr, "--empty")[0], 0)
            self.assertIn("Remove the replica first", self.cli("node", "remove", fresh.addr)[2])
            self.assertEqual(self.cli("rebalance")[0], 0)
            leader = self.meta.leader()
            share = leader("CONFIG", "GET", "move-share")
            leader("CONFIG", "SET", "move-share", 5)  # the migration must not finish before it is paused
            try:
                leaving = harness.Worker(self.cli, "shard", "remove", fresh.addr)
                # The command can run several migrations, and there is nothing to pause between them.
                wait_until(lambda: self.cli("ops", "pause")[0] == 0, 30, "a migration to pause")
            finally:
                leader("CONFIG", "SET", *share)
            wait_until(lambda: self.last()[1].startswith("move ready"), 30, "the current window to finish")
            code, out, err = self.cli("failover", fresh.addr)
            self.assertEqual(code, 0, out + err)
            self.assertEqual(self.cli("ops", "resume")[0], 0)
            leaving.finish(130)
            self.assertEqual([len(node("CLUSTER", "NODES").splitlines()) for node in (fresh, replica)], [1, 1])
        self.check_integrity()

    def test_keys_expire_during_migration(self):
        """In a migrating slot, the source counts expired keys but does not serve them."""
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
        """SCAN visits shards in order of their lowest slot. After two are done, the third receives slots from the first
        and so moves ahead of the second.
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

    def start_paused(self, slots):
        leader = self.meta.leader()
        share = leader("CONFIG", "GET", "move-share")
        leader("CONFIG", "SET", "move-share", 5)  # the migration must not finish before it is paused
        try:
            self.start_migration(slots)
            code, out, err = self.cli("ops", "pause")
        finally:
            leader("CONFIG", "SET", *share)
        self.assertEqual((code, err), (0, ""), out)
        wait_until(lambda: self.last()[1].startswith("move ready"), 10, "the current window to finish")

    def test_pause_and_resume(self):
        self.start_paused(4000)
        moved = self.last_moved()
        self.assertIn("; paused (run `keyway-cli ops resume` to continue)", self.cli("ops")[1])
        self.assertIn("paused=yes", json.loads(self.cli("ops", "--json")[1])[0]["detail"])
        time.sleep(0.3)  # a window takes a tenth of this
        self.assertEqual(self.last_moved(), moved)
        self.cli("ops", "resume")
        self.assertEqual(self.wait_finished()[0]["moved"], "4000")
        self.check_integrity()

    @pytest.mark.core
    @pytest.mark.long
    def test_watch_outlasts_an_outage_of_the_metadata_service(self):
        self.start_paused(1000)
        argv = [bin_path("keyway-cli"), "ops", "watch", "--meta", ",".join(self.meta.addresses())]
        env = dict(os.environ, KEYWAY_META_SECRET=SECRET)
        with subprocess.Popen(argv, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as watch:
            with contextlib.ExitStack() as outage:
                outage.callback(wait_until, lambda: self.cli("ops", "resume")[0] == 0, 30, "a leader")
                self.assertIn("paused", watch.stdout.readline())
                for node in self.meta.nodes:
                    node.stop()
                    outage.callback(node.cont)
                self.assertIn("Waiting for", next(line for line in watch.stdout if "metadata" in line))
            self.assertIn("Migrated 1000 of 1000 slots", watch.stdout.read())
        self.assertEqual(watch.returncode, 0)
        self.check_integrity()

    def test_dry_run_changes_nothing(self):
        source, target = self.primaries()[:2]
        code, out, err = self.cli("reshard", "--slots", "10", "--from", source["id"], "--to", target["id"], "--dry-run", "--json")
        self.assertEqual((code, err), (0, ""))
        (leg,) = json.loads(out)
        self.assertEqual((leg["from"], leg["to"], leg["slot_count"]), (source["address"], target["address"], 10))
        self.assertEqual(self.primaries()[0]["slots"], source["slots"])

    def test_prompts_on_terminal(self):
        master_fd, slave_fd = pty.openpty()
        self.addCleanup(os.close, master_fd)
        self.addCleanup(os.close, slave_fd)
        source, target = self.primaries()[:2]
        argv = [bin_path("keyway-cli"), "reshard", "--slots", "1", "--from", source["id"], "--to", target["id"], "--meta", self.meta.addresses()[0]]
        for typed, more, moved in ((b"\n", [], 0), (b"y\n", [], 1), (b"", ["--yes"], 2)):
            os.write(master_fd, typed)
            code = subprocess.call(argv + more, env=dict(os.environ, KEYWAY_META_SECRET=SECRET), stdin=slave_fd, stdout=slave_fd, stderr=slave_fd, timeout=120)
            self.assertEqual((code, source["slots"] - self.share(source["id"])), (int(not moved), moved))

    def key_count(self, node):
        with next(n for n in self.cluster.nodes if n.addr == node["address"]).client() as c:
            return c.ok("DBSIZE")

    def test_rebalance_by_keys_and_weights(self):
        source, target = self.primaries()[:2]
        self.cli("reshard", "--slots", "500", "--from", source["id"], "--to", target["id"])
        code, out, err = self.cli("rebalance", "--by", "keys")
        self.assertEqual((code, err), (0, ""), out)
        keys = [self.key_count(node) for node in self.primaries()]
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
        self.cli("rebalance")
        self.check_integrity()

    def test_rebalance_accepts_many_weights(self):
        """Five weights used to overflow the argument list. The last weight for a shard wins."""
        primaries = self.primaries()
        weights = [primaries[0]["address"] + "=7"] * 20 + ["%s=%d" % (node["id"], weight) for node, weight in zip(primaries, (1, 2, 5))]
        for count in (5, len(weights)):
            code, out, err = self.cli("rebalance", "--weights", ",".join(weights[-count:]), "--dry-run", "--json")
            self.assertEqual((code, err), (0, ""), out)
            moved = sum(leg["slot_count"] for leg in json.loads(out))
            self.assertEqual(moved, sum(max(0, share - node["slots"]) for share, node in zip((2048, 4096, 10240), primaries)))

    @pytest.mark.core
    def test_migrates_specified_slots(self):
        source, target = self.primaries()[:2]
        first, last = self.slots_of(source)[0], self.slots_of(source)[5]
        command = ("reshard", "--only", "%d,%d" % (first, last), "--from", source["id"], "--to", target["id"])
        code, out, err = self.cli(*command)
        self.assertEqual((code, err), (0, ""), out)
        self.assertEqual([self.owner(slot) for slot in (first, last)], [int(target["address"].split(":")[1])] * 2)
        code, _, err = self.cli(*command)
        self.assertEqual(code, 1)
        self.assertIn("slot %d does not belong to the source shard" % first, err)
        leader = self.meta.leader()
        endpoints = ("FROM", source["id"], "TO", target["id"])
        with leader.raw() as c:
            self.assertError(c("KEYWAY", "RESHARD", "SLOTS", "1-", *endpoints), "ERR invalid slot ranges '1-'")
            back = ("SLOTS", first, "FROM", target["id"], "TO", source["id"])
            self.assertError(c("KEYWAY", "RESHARD", "SLOTS", self.last_slot(source), *endpoints, *back), "ERR a shard cannot be both a source and a target")
            self.assertError(c("KEYWAY", "REBALANCE", "WEIGHT", source["id"], "much"), "ERR invalid weight 'much'")

    def slots_of(self, primary):
        """Returns a primary's slots, of which the highest migrate first. Omits database slots, which migrate last."""
        port = int(primary["address"].split(":")[1])
        rows = [row for row in self.meta.leader().keyway("SLOTS") if row[2][1] == port]
        return sorted(slot for first, last, *_ in rows for slot in range(first, last + 1) if slot not in DATABASES)

    def last_slot(self, primary):
        return max(self.slots_of(primary))

    def test_target_does_not_know_slot_owner(self):
        """A node that has just joined may not know the slot's owner, and never learns it once it is importing."""
        source, target = self.primaries()[:2]
        node = next(node for node in self.cluster.nodes if node.addr == target["address"])
        slots = self.slots_of(source)[-20:]
        with node.client() as c:
            commands = [("CLUSTER", "SETSLOT", slot, "IMPORTING", source["id"]) for slot in slots]
            self.assertEqual(set(c.pipeline([("CLUSTER", "DELSLOTS", *slots)] + commands)), {b"OK"})
        code, out, err = self.cli("reshard", "--slots", "20", "--from", source["id"], "--to", target["id"])
        self.assertEqual((code, err), (0, ""), out)
        self.assertEqual({self.owner(slot) for slot in slots}, {node.port})
        self.check_integrity()

    def owner(self, slot):
        return next(place[1] for first, last, place, *_ in self.meta.leader().keyway("SLOTS") if first <= slot <= last)

    def test_large_key_moves_with_its_neighbors(self):
        source, target = self.primaries()[:2]
        slot = self.last_slot(source)
        tag = next("t%d" % i for i in range(10**6) if harness.slot_of("t%d" % i) == slot)
        with self.proxy.client() as c:
            c.ok("SET", "{%s}" % tag, "x" * (1 << 20))
            code, out, err = self.cli("reshard", "--slots", "2", "--from", source["id"], "--to", target["id"])
            self.assertEqual((code, err), (0, ""), out)
            self.assertEqual(len(c.ok("GET", "{%s}" % tag)), 1 << 20)
            c.ok("DEL", "{%s}" % tag)
        self.check_integrity()

    def test_old_primary_restarts_after_slots_are_redistributed(self):
        self.fail_primary_and_reshard(Server.kill, Server.start)

    def test_old_primary_resumes_after_slots_are_redistributed(self):
        """The old primary drops its keys, although its replication offset suggests that it is up to date."""

        def leave(node):
            # otherwise it would become a replica by itself
            node("CLUSTER", "DELSLOTS", self.slots_of(self.primaries()[0])[0])
            node.freeze()

        self.fail_primary_and_reshard(leave, Server.thaw)

    def test_an_old_primary_returns_to_the_wrong_shard(self):
        """This happens if the last of its slots that it learns about are a new shard's only slots."""

        def primary_in_map(node):
            return next(row["primary"] for row in map(pairs, self.meta.leader().keyway("NODES")) if row["id"] == node.id)

        def rejoin(node):
            path = pathlib.Path(node.dir, "nodes.conf")
            wrong = next(row for row in self.primaries() if re.search(row["id"] + r" \S+ master", path.read_text()))
            table = re.sub(r"myself,master\S* - (.*connected).*", r"myself,slave %s \1" % wrong["id"], path.read_text())
            shards = dict(re.findall(r"(?m)^(\w+) \S*(shard-id=\w+)", table))  # a replica must have its primary's
            path.write_text(table.replace(shards[node.id], shards[wrong["id"]]) if shards else table)
            node.start()
            wait_until(lambda: not wrong["address"].endswith(":" + node.info("replication")["master_port"]), 30, "the node to be reassigned to its shard")
            wait_until(lambda: node.info("replication")["master_link_status"] == "up", 30, "the node to sync")
            (primary,) = [n for n in self.cluster.nodes if n.port == int(node.info("replication")["master_port"])]
            wait_until(lambda: primary_in_map(node) == primary.id, 30, "the map to show its shard")
            self.meta.wait_in_sync(node)
            primary.kill()
            wait_until(lambda: self.share(node.id) > 0, 30, "it to take over")

        self.fail_primary_and_reshard(Server.kill, rejoin, follows=False)

    def fail_primary_and_reshard(self, leave, rejoin, follows=True):
        """Another tool migrates slots before a failed primary returns, so Redis leaves it an empty primary."""
        old, other, third = self.primaries()
        node = next(node for node in self.cluster.nodes if node.addr == old["address"])
        leave(node)
        wait_until(lambda: old["id"] not in [primary["id"] for primary in self.primaries()], 30, "the failover")
        fresh = next(primary for primary in self.primaries() if primary["id"] not in (other["id"], third["id"]))
        for source, target in ((fresh, other), (third, fresh)):
            slot = self.slots_of(source)[-1]
            self.cluster.migrate_slot(slot, self.cluster.by_id(target["id"]))
            wait_until(lambda: slot in self.slots_of(target), 30, "the map to show the migration")  # noqa: B023
        rejoin(node)
        if follows:
            wait_until(lambda: node.info("replication").get("master_link_status") == "up", 30, "the old primary to follow the new one")
            wait_until(lambda: node("DBSIZE") == self.key_count(fresh), 10, "it to have all keys")
            self.assertEqual("%(master_host)s:%(master_port)s" % node.info("replication"), fresh["address"])
        self.check_integrity()

    def test_promoted_replica_is_missing_slots(self):
        """A replica that was down during a migration would leave those slots with the dead primary."""
        old = self.primaries()[0]
        node = next(node for node in self.cluster.nodes if node.addr == old["address"])
        replica = next(n for n in self.cluster.nodes if n.info("replication").get("master_port") == str(node.port))
        with replica.client() as c:
            c.ok("CLUSTER", "DELSLOTS", *self.slots_of(old)[-100:])
            node.kill()
        wait_until(lambda: self.share(old["id"]) == 0 and sum(node["slots"] for node in self.primaries()) == 16384, 30, "the failover")
        self.assertEqual(self.share(replica.id), old["slots"])
        node.start()
        self.check_integrity()

    def test_promoted_replica_claims_migrated_slots(self):
        """The replica would reclaim another shard's slots, and that shard would then drop their keys."""
        old, other = self.primaries()[:2]
        node = next(node for node in self.cluster.nodes if node.addr == old["address"])
        replica = next(n for n in self.cluster.nodes if n.info("replication").get("master_port") == str(node.port))
        slots = self.slots_of(other)[-100:]
        with replica.client() as c:
            c.pipeline([("CLUSTER", "DELSLOTS", slot) for slot in slots])  # unknown slots return errors
            c.ok("CLUSTER", "ADDSLOTS", *slots)
            node.kill()
        wait_until(lambda: self.share(old["id"]) == 0 and sum(node["slots"] for node in self.primaries()) == 16384, 30, "the failover")
        self.assertEqual([self.share(replica.id), self.share(other["id"])], [old["slots"], other["slots"]])
        node.start()
        self.check_integrity()

    def migrate_slot(self, slot, *options):
        source = next(node for node in self.primaries() if node["address"].endswith(":%d" % self.owner(slot)))
        target = next(node for node in self.primaries() if node["id"] != source["id"])
        return self.cli("reshard", "--only", str(slot), "--from", source["id"], "--to", target["id"], *options)

    def migrate_under_load(self, slot, database, prefix, steps):
        """Migrates a large slot twice, while one client per (command, reply) step repeats and checks it."""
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
        wait_until(lambda: all(rounds), 10, "all clients to start")
        for _ in range(2):
            self.assertEqual(self.migrate_slot(slot)[::2], (0, ""))
        stop.set()
        for client in clients:
            client.finish()
        self.assertEqual(c("DEL", *names), len(names))

    def test_database_migrates_under_load(self):
        count = "local n = 0 for i = 0, 2999, 100 do n = n + redis.call('GET', i) end return n"
        steps = [(("EVAL", count, 0), 30), (("EVAL", count, 1, "7"), 30), (("DBSIZE",), 3000), (("MGET", 1, 2999), [b"1", b"1"])]
        self.migrate_under_load(6232, 3, "", steps)

    def test_no_script_fails_halfway(self):
        """In a migrating slot, a node lets no script access a missing key, even one that the script just deleted."""
        recreate = "redis.call('DEL', KEYS[1]) return redis.call('INCR', KEYS[1])"
        others = "return redis.call('GET', '{many}1') + redis.call('GET', '{many}2999')"
        steps = [(("EVAL", recreate, 1, "{many}1500"), 1), (("EVAL_RO", others, 1, "{many}7"), 2)]
        self.migrate_under_load(harness.slot_of("many"), 0, "{many}", steps)

    @pytest.mark.core
    @pytest.mark.long
    def test_expiries_are_exact(self):
        """MIGRATE alone would extend each TTL by the transfer time."""
        c, names = self.client(), ["{exact}%d" % i for i in range(400)]
        c.pipeline([("SET", name, os.urandom(20000), "PXAT", self.expiry(i)) for i, name in enumerate(names)])
        self.assertEqual(self.migrate_slot(harness.slot_of("exact"))[::2], (0, ""))
        self.assertEqual(c.pipeline([("PEXPIRETIME", name) for name in names]), [self.expiry(i) for i in range(len(names))])
        c.ok("DEL", *names)

    def test_expiries_are_exact_at_any_pace(self):
        """Large batches take long to transfer and are not followed by a pause."""
        for node in self.meta.running():
            self.addCleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", "move-*"))
            node("CONFIG", "SET", "move-share", 100, "move-max-block-ms", 200)
        self.test_expiries_are_exact()

    @pytest.mark.core
    @pytest.mark.long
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
                for iteration in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                    name = names[iteration * 7 % 200]
                    self.assertEqual([writer("DEL", name), writer("RESTORE", name, 0, dump)], [1, b"OK"])
                    expected.update((name, event) for event in (b"del", b"new", b"restore"))

        other = harness.Proxy(self.cluster, harness.unreachable_service())
        self.addCleanup(other.stop)
        with Subscriber(self.proxy, patterns=["*"]) as by_key, Subscriber(other, patterns=["__keyevent@0__:*"]) as by_event:
            self.addCleanup(stop.set)
            writer = harness.Worker(write)
            for _ in range(2):
                self.assertEqual(self.migrate_slot(harness.slot_of("events"))[::2], (0, ""))
            stop.set()
            writer.finish()
            self.assertEqual(c("DEL", *expiring), 0)
            messages = [subscriber.drain(self.cluster.nodes) for subscriber in (by_key, by_event)]
        expected.update((name, b"expired") for name in expiring)
        keyspace = [(channel[15:], event) for *_, channel, event in messages[0] if not channel.startswith(b"__keyevent@")]
        keyevent = [(key, channel[15:]) for *_, channel, key in messages[1]]
        for received in map(collections.Counter, (keyspace, keyevent)):
            self.assertEqual((expected - received, received - expected), ({}, {}), "missing, unexpected")
        self.assertEqual(c("DEL", *names), len(names))

    @pytest.mark.core
    def test_atomic_option_is_rejected(self):
        spare = harness.Server(config=self.cluster.nodes[0].config, cluster=True).start()
        self.addCleanup(spare.kill)
        before, shard = self.meta.leader().keyway("SLOTS"), self.primaries()[0]["address"]
        for code, _, err in (
            self.migrate_slot(0, "--atomic"),
            self.cli("rebalance", "--weights", shard + "=2", "--atomic", "--dry-run"),
            self.cli("shard", "remove", shard, "--atomic"),
            self.cli("shard", "add", spare.addr, "--atomic"),
        ):
            self.assertEqual(code, 2)
            self.assertIn("Run the command without it", " ".join(err.split()))
        with self.meta.raw() as leader:
            self.assertIn("Omit ATOMIC", leader("KEYWAY", "REBALANCE", "WEIGHT", shard, 2, "ATOMIC").text)
        self.assertEqual(self.meta.leader().keyway("SLOTS"), before)
        self.assertNotIn(spare.addr, str(self.meta.leader().keyway("NODES")))

    def test_plan_announces_the_delay_of_a_large_database(self):
        c = self.client()
        c.ok("SELECT", 3)
        for first in range(0, 51000, 1000):
            c.ok("MSET", *[arg for i in range(first, first + 1000) for arg in (i, i)])
        code, out, err = self.migrate_slot(6232)
        self.assertEqual((code, err), (0, ""))
        is_valkey = "valkey_version" in self.cluster.nodes[0].info("server")
        self.assertRegex(out, r"(?s)Slot 6232 has 51\d+ keys .* may wait for about %d\.\ds.*Started" % (3 if is_valkey else 1))
        self.assertEqual("Valkey cannot copy in advance" in out, is_valkey)
        self.assertEqual(c.ok("MGET", *range(51000)), [b"%d" % i for i in range(51000)])
        c.ok("FLUSHDB")
        self.check_integrity()

    # ---- failures during a migration

    def start_migration(self, slots):
        """Starts a migration from the largest shard to the smallest and waits for progress. Returns both."""
        source, *_, target = sorted(self.primaries(), key=lambda node: -node["slots"])
        moved = self.last_moved()
        self.meta.leader().keyway("RESHARD", slots, "FROM", source["id"], "TO", target["id"])
        wait_until(lambda: self.last_moved() not in (moved, 0) or not self.meta.leader().keyway("OPS"), 30, "the first slots to have moved")
        return [next(n for n in self.cluster.nodes if n.addr == node["address"]) for node in (source, target)]

    def last_moved(self):
        text = self.meta.leader().keyway("GET", "operations", "move")
        return int(self.last()[0]["moved"]) if text else 0

    def survive(self, kill):
        writers = Writers(self.proxy, allow_indoubt=True)
        self.addCleanup(writers.stop)
        source, target = self.start_migration(2000)
        kill(source, target)
        result, text = self.wait_finished()
        self.assertEqual((result["moved"], result["left"]), ("2000", "0"), text)
        writers.wait_more()
        writers.stop()
        self.check_integrity()

    def test_the_leader_dies(self):
        def kill(_source, _target):
            leader = self.meta.leader()
            leader.kill()
            self.addCleanup(self.meta.heal)
            self.meta.wait_leader()

        self.survive(kill)

    def replace(self, node):
        """The open window finishes without the node, and the next one waits for it."""
        node.kill()
        wait_until(lambda: "former primary " + node.addr in repr(self.meta.leader().keyway("OPS")), 60, "the migration to wait")
        node.start()

    def test_target_dies(self):
        self.survive(lambda _, target: self.replace(target))

    def test_source_dies(self):
        self.survive(lambda source, _: self.replace(source))
