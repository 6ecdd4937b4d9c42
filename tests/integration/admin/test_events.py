"""Shard IDs, the event history, the failover pause, and the metrics that go with them."""

import json
import os
import re
import signal
import subprocess

import pytest

import docs
import harness
from cli_harness import DEGRADED, FAILED, USAGE, CliTest
from harness import Cluster, Server, free_port, wait_until
from meta_harness import SECRET, MetaCluster, pairs
from web import Scrape, get

LOGIN = "default:" + SECRET
HISTORY_MAX = 5000


class EventsTest(CliTest):
    def events(self, *args, **kw):
        result = self.cli("events", "--json", "--count", HISTORY_MAX, *args, **kw)
        self.assertSuccess(result)
        return [json.loads(line) for line in result.stdout.splitlines()]

    def last_id(self):
        return max((pairs(event)["id"] for event in self.meta.leader().keyway("HISTORY", "COUNT", 1)), default=0)

    def messages(self, after, *args):
        return [event["message"] for event in self.events(*args) if event["id"] > after]

    def wait_message(self, after, text):
        wait_until(lambda: any(text in message for message in self.messages(after)), 30, "an event with '%s'" % text)

    def primaries(self, meta=None):
        """Returns the primary's address for each shard ID."""
        return {s["shard"]: s["address"] for s in map(pairs, (meta or self.meta).leader().keyway("SHARDS"))}


class Deployment(EventsTest):
    @classmethod
    def setUpClass(cls):
        cls.meta_port, cls.port = free_port(), free_port()
        cls.meta = MetaCluster(1, {"metrics-port": cls.meta_port})
        cls.addClassCleanup(cls.meta.close)
        cls.cluster = Cluster(2, 1, node_timeout=60000)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta.attach(cls.cluster)
        cls.proxy = harness.Proxy(cls.cluster, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, "metrics-port": cls.port})
        cls.addClassCleanup(cls.proxy.stop)

    def setUp(self):
        self.c = self.enterContext(self.proxy.client())
        for node in self.cluster.nodes:
            if not node.alive():
                node.start()
        self.wait_in_sync()

    def wait_in_sync(self):
        def in_sync():
            nodes = [pairs(node) for node in self.meta.leader().keyway("NODES")]
            links = [node.info("replication").get("master_link_status") for node in self.cluster.nodes]
            return links.count("up") == sum(n["role"] == "replica" for n in nodes) == 2 and all(n["reachable"] == 1 for n in nodes)

        wait_until(in_sync, 60, "every shard to have a replica in sync")

    def node(self, address):
        return next(node for node in self.cluster.nodes if node.addr == address)

    def failovers(self, shard, kind):
        return Scrape(self.meta_port, LOGIN)("keyway_meta_failovers_total", shard=str(shard), type=kind)

    def assert_ids_everywhere(self, expected):
        def from_info():
            info = harness.parse_info(self.c.ok("INFO", "keyway"))
            return {int(name[5:]): re.search(r"[\d.]+:\d+", str(value))[0] for name, value in info.items() if re.fullmatch(r"shard\d+", name)}

        def from_metrics():
            rows = re.findall(r'^keyway_node_slots{node="(\S+)",shard="(\d+)"} [1-9]', get(self.port, "/metrics").text, re.M)
            return {int(shard): address for address, shard in rows}

        def from_page(port):
            cluster = json.loads(get(port, "/status.json", LOGIN).text)["cluster"]
            addresses = {node["id"]: node["address"] for node in cluster["nodes"]}
            return {shard["shard"]: addresses[shard["primary"]] for shard in cluster["shards"]}

        def from_slots(*args, **kw):
            return {shard["number"]: shard["primary"] for shard in json.loads(self.cli("slots", "--json", *args, **kw).stdout)["shards"]}

        views = {
            "KEYWAY SHARDS": self.primaries,
            "INFO": from_info,
            "metrics": from_metrics,
            "the proxy's page": lambda: from_page(self.port),
            "the service's page": lambda: from_page(self.meta_port),
            "status": lambda: {int(n): address for n, address in re.findall(r"^(\d+) +primary +(\S+)", self.cli("status").stdout, re.M)},
            "slots": from_slots,
            "slots through a proxy": lambda: from_slots("--port", self.proxy.port, meta=False, secret=None),
        }
        for name, view in views.items():
            wait_until(lambda: view() == expected, 30, "%s to show %s" % (name, expected))

    def add_shard(self, source):
        """Adds a shard that takes the first slots of shard `source`, so that it precedes that shard in slot order."""
        server = Server(cluster=True).start()
        self.addCleanup(server.kill)
        self.assertSuccess(self.cli("shard", "add", server.addr, "--empty"))
        (shard,) = [s for s in map(pairs, self.meta.leader().keyway("SHARDS")) if s["shard"] == source]
        first = next(first for first, last in shard["slots"] if last - first > 4)
        self.meta.leader().keyway("RESHARD", "SLOTS", "%d-%d" % (first, first + 3), "FROM", shard["address"], "TO", server.addr)
        self.assertSuccess(self.cli("ops", "watch"))
        return server

    def test_shard_ids_are_stable_and_the_same_everywhere(self):
        start, shards = self.last_id(), self.primaries()
        self.assertEqual(sorted(shards), [1, 2])
        third = self.add_shard(1)
        self.assert_ids_everywhere({**shards, 3: third.addr})
        shards[1] = json.loads(self.cli("failover", 1, "--json").stdout)["primary"]
        self.wait_in_sync()
        fourth = self.add_shard(2)
        self.assertSuccess(self.cli("shard", "remove", 3))
        self.assert_ids_everywhere({**shards, 4: fourth.addr})
        self.assertExit(self.cli("failover", 3), FAILED, "no node '3'")
        self.assertSuccess(self.cli("shard", "remove", 4))
        self.assert_ids_everywhere(shards)

        messages = self.messages(start)
        for text in (
            "Redis node %s joined the cluster." % third.addr,
            "Started to migrate 4 slots from shard 1 to a new shard.",
            "Added shard 3 with primary %s." % third.addr,
            "Removed shard 3.",
            "Redis node %s left the cluster." % third.addr,
        ):
            self.assertIn(text, messages)
        self.assertIn("The slot migration ended (slots: 4 of 4, keys: 0).", messages)
        self.assertEqual([e["type"] for e in self.events("--type", "failover") if e["id"] > start], ["failover-started", "failover-completed"])

    def test_failovers_are_recorded_once_with_their_cause(self):
        start, old, counts = self.last_id(), self.primaries()[2], [self.failovers(2, kind) for kind in ("planned", "external")]
        new = json.loads(self.cli("failover", 2, "--json").stdout)["primary"]
        self.wait_in_sync()
        self.cli("failover", "offline", old)
        self.wait_message(start, "The metadata service did not start")
        self.assertEqual(
            self.messages(start, "--type", "failover", "--shard", 2),
            [
                "Started a planned failover of shard 2, whose primary is %s." % old,
                "Promoted %s in shard 2 to replace %s in a planned failover." % (new, old),
                "%s replaced %s as the primary of shard 2. The metadata service did not start this failover." % (old, new),
            ],
        )
        self.assertEqual(self.messages(start, "--type", "failover", "--shard", 1), [])
        self.assertEqual([self.failovers(2, kind) for kind in ("planned", "external")], [count + 1 for count in counts])

    @pytest.mark.core
    @pytest.mark.long
    def test_pause_blocks_automatic_failover_until_resumed(self):
        start, count = self.last_id(), self.failovers(1, "down")
        self.addCleanup(self.cli, "failover", "resume")
        self.assertEqual(json.loads(self.cli("failover", "pause", "--json").stdout), {"paused": True, "until": None})
        self.assertIn("Automatic failover is paused indefinitely", self.cli("status").stdout)
        self.assertExit(self.cli("doctor"), DEGRADED, "Automatic failover (indefinitely) is paused", "keyway-cli failover resume")
        self.assertEqual(Scrape(self.meta_port, LOGIN)("keyway_meta_failover_paused"), 1)
        self.assertSuccess(self.cli("failover", 1), "Promoted")
        self.wait_in_sync()

        self.meta.leader().restart()
        old = self.primaries()[1]
        wait_until(lambda: all(pairs(node)["offset"] >= 0 for node in self.meta.leader().keyway("NODES")))
        self.node(old).kill()
        blocked = "Failover is blocked for %s: automatic failover is paused" % old
        wait_until(lambda: any(blocked in warning for warning in self.status()["warnings"]), 30, blocked)
        self.assertEqual(self.primaries()[1], old)

        self.assertSuccess(self.cli("failover", "resume"), "Resumed automatic failover.")
        self.wait_message(start, "to replace %s, which was down" % old)
        self.assertEqual(self.failovers(1, "down"), count + 1)
        self.assertEqual(self.messages(start, "--type", "node"), [])  # in particular, the dead node did not recover
        self.assertEqual(Scrape(self.meta_port, LOGIN)("keyway_meta_failover_paused"), 0)
        self.assertEqual(json.loads(self.cli("failover", "resume", "--json").stdout), {"paused": False, "was_paused": False})

    def test_pause_expires(self):
        start = self.last_id()
        for args in (("--for", "0"), ("--for", "soon"), ("1",), ("--force",)):
            self.assertExit(self.cli("failover", "pause", *args), USAGE)
        self.assertSuccess(self.cli("failover", "pause", "--for", "2h"), "Paused automatic failover until 2")
        self.assertGreater(self.status()["metadata"]["failover_pause_ms"], 7000 * 1000)
        self.assertSuccess(self.cli("failover", "pause", "--for", "1"))
        self.wait_message(start, "because the pause expired")
        self.assertEqual(self.status()["metadata"]["failover_pause_ms"], 0)

    def test_settings_and_users_are_recorded_without_secrets(self):
        start = self.last_id()
        self.c.ok("KEYWAY", "CONFIG", "SET", "slowlog-max-len", "77")
        self.c.ok("KEYWAY", "CONFIG", "SET", "slowlog-max-len", "77")
        self.c.ok("KEYWAY", "CONFIG", "SET", "slowlog-max-len", "78")
        self.c.ok("KEYWAY", "CONFIG", "DEL", "slowlog-max-len")
        self.c("KEYWAY", "CONFIG", "SET", "requirepass", "hunter2")
        self.c.ok("CONFIG", "SET", "maxmemory-samples", "7")
        self.c.ok("ACL", "SETUSER", "ann", "on", ">hunter2")
        self.assertEqual(
            self.messages(start, "--type", "setting") + self.messages(start, "--type", "users"),
            [
                "Cluster-wide setting 'slowlog-max-len' was set to '77'.",
                "Cluster-wide setting 'slowlog-max-len' was changed from '77' to '78'.",
                "Cluster-wide setting 'slowlog-max-len' is no longer stored.",
                "Redis setting 'maxmemory-samples' was set to '7'.",
                "Updated the ACL users.",
            ],
        )
        stored = b"".join(item for item in self.meta.leader().keyway("SCAN", "events", 0, "COUNT", 1000)[1] if isinstance(item, bytes))
        self.assertIn(b"maxmemory-samples", stored)
        self.assertNotRegex(stored, rb"hunter2|[0-9a-f]{64}")
        self.assertEqual(self.events("--type", "setting", "--port", self.proxy.port, meta=False, secret=None), self.events("--type", "setting"))
        self.assertEqual(pairs(self.c.ok("KEYWAY", "HISTORY", "AFTER", start, "COUNT", 1)[0])["id"], start + 1)

    def test_ops_actions_print_json(self):
        start, (source, target) = self.last_id(), (self.node(address) for address in self.primaries().values())
        slot = pairs(self.meta.leader().keyway("SHARDS")[0])["slots"][0][0]
        record = "move ready total=1 moved=0 left=0 keys=0 paused=yes %s>%s:%d" % (source.id, target.id, slot)
        for action, state in (("pause", "paused"), ("cancel", "canceled"), ("resume", "running")):
            if action != "cancel":
                self.meta.leader().keyway("PUT", "operations", "move", record)
            self.assertEqual(json.loads(self.cli("ops", action, "--json").stdout), {"kind": "move", "state": state})
            if action != "pause":
                wait_until(lambda: not self.meta.leader().keyway("OPS"))
        types = [event["type"][len("migration-") :] for event in self.events("--type", "migration") if event["id"] > start]
        self.assertEqual(types, ["started", "canceled", "finished", "started", "resumed", "finished"])

    def test_keyspace_and_transaction_metrics(self):
        shard, key, other = "2", "a", "b"  # slots 15495 and 3300
        primary = self.node(self.primaries()[2])
        self.addCleanup(self.c.ok, "FLUSHALL")
        wait_until(lambda: self.c("MSETNX", key, 1, other, 1) == 1, 30, "cross-slot writes to be enabled")

        def scrape():
            """A scrape omits the nodes that take more than half a second to reply."""
            return wait_until(lambda: (s := Scrape(self.port))("keyway_shard_keys", shard=shard) is not None and s, what="a complete scrape")

        before = scrape()
        self.c.pipeline([("GET", key)] * 3 + [("GET", "{a}missing")] * 2)
        after = scrape()
        for name, count in (("hits", 3), ("misses", 2)):
            name = "keyway_node_keyspace_%s_total" % name
            self.assertGreaterEqual(after(name, node=primary.addr, shard=shard) - before(name, node=primary.addr, shard=shard), count)
        self.assertEqual(self.c("MSETNX", key, 2, other, 2), 0)
        self.assertIn("WRONGTYPE", str(self.c("RPOPLPUSH", key, other)))
        after = scrape()
        names = ["keyway_cross_slot_%s_total" % name for name in ("transactions", "multi_shard", "errors")]
        self.assertEqual([after(name) - before(name) for name in names], [2, 2, 1])

        wait_until(lambda: Scrape(self.port)("keyway_shard_keys", shard=shard) == primary("DBSIZE") > 0)
        self.addCleanup(primary, "CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
        primary("CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1)
        wait_until(lambda: scrape()("keyway_node_evicted_keys_total", node=primary.addr, shard=shard) > 0)


@pytest.mark.ci
class Service(EventsTest):
    """Needs no Redis nodes: the service only has to store a slot map."""

    def attach_map(self, meta, *ranges):
        """Stores a slot map with the same unreachable nodes each time. Node n listens on port n and owns ranges[n - 1]."""
        lines = ["%s 127.0.0.1:%d@1%d %smaster - 0 0 %d connected %s\n" % (str(n) * 40, n, n, "myself," * (n == 1), n, slots) for n, slots in enumerate(ranges, 1)]
        meta.leader().keyway("ATTACH", "".join(lines))

    def test_follow_misses_nothing_across_a_leader_change(self):
        self.attach_map(self.meta, "0-16383")
        wait_until(lambda: self.meta.leader().keyway("GET", "cluster", "members"))
        self.meta.leader().keyway("PUT", "config", "first", "1\x1b[2J\n")
        start, path = self.last_id(), os.path.join(harness.temp_dir("events"), "out")
        argv = [harness.bin_path("keyway-cli"), "events", "--follow", "--count", "1", "--json", "--meta", ",".join(self.meta.addresses())]
        with open(path, "w") as out:
            follower = harness.spawn(argv, out, subprocess.DEVNULL, env=dict(os.environ, KEYWAY_META_SECRET=SECRET))
        self.addCleanup(harness.stop_process, follower)

        def printed():
            with open(path) as f:
                return [json.loads(line) for line in f if line.endswith("\n")]

        self.assertEqual(wait_until(printed)[0]["message"], "Cluster-wide setting 'first' was set to '1\\x1b[2J\\x0a'.")
        old = self.meta.leader()
        old.kill()
        self.addCleanup(self.meta.heal)
        leader = self.meta.wait_leader(other_than=old)
        leader.keyway("META", "REMOVE", old.id)
        self.meta.nodes.remove(old)
        wait_until(lambda: any(e["message"] == "Removed metadata node %d (%s)." % (old.id, old.addr) for e in printed()), 30)
        follower.send_signal(signal.SIGINT)
        self.assertEqual(follower.wait(30), 0)
        events = printed()
        self.assertEqual([event["id"] for event in events], list(range(start, start + len(events))))
        self.assertIn("Metadata node %d became the leader" % leader.id, "".join(event["message"] for event in events))
        self.meta.wait_caught_up()
        self.assertEqual(*(node.keyway("HISTORY", "AFTER", start - 1, "COUNT", len(events)) for node in self.meta.nodes))

    @pytest.mark.core
    def test_repeats_are_folded_into_one_event(self):
        with MetaCluster(1) as meta, meta.raw() as c:
            meta.wait_format_level()
            c.ok("KEYWAY", "PUT", "config", "important", 1)
            seen = []
            for _ in range(50):
                for name in ("a", "b"):
                    c.ok("KEYWAY", "PROXY", "REGISTER", name, name + ":1", "0.3.0", 1, 0)
                    c.ok("KEYWAY", "PROXY", "REMOVE", name)
                    seen += [pairs(event) for event in c.ok("KEYWAY", "HISTORY", "AFTER", seen[-1]["id"] if seen else 0)]
            self.assertEqual([event["type"] for event in seen if event["type"].startswith("proxy")][-2:], ["proxy-added", "proxy-removed"])
            self.assertEqual(sum(event["type"].startswith("proxy") for event in seen), 200)
            events = self.events(meta=meta.addresses())
            self.assertEqual(events[0]["subject"], "important")
            self.assertEqual([event["count"] for event in events if event["type"].startswith("proxy")], [1] * 4 + [49] * 4)
            self.assertEqual([event["id"] for event in events], sorted({event["id"] for event in events}))
            self.assertIn("This happened 49 times in", events[-1]["message"])
            meta.nodes[0].restart()
            self.assertEqual(self.events(meta=meta.addresses())[: len(events)], events)

    def test_history_is_bounded_and_read_only(self):
        with MetaCluster(1) as meta, meta.raw() as c:
            self.assertSuccess(self.cli("events", meta=meta.addresses()), "No events.")
            c.pipeline([("KEYWAY", "PUT", "config", "n", i) for i in range(HISTORY_MAX + 20)])
            self.assertEqual([event["id"] for event in self.events(meta=meta.addresses())], list(range(21, HISTORY_MAX + 21)))
            self.assertEqual(c("KEYWAY", "COUNT", "events"), HISTORY_MAX + 1)
            self.assertRegex(self.cli("events", "--count", 1, meta=meta.addresses()).stdout, r"^20\S+Z +setting-changed +Cluster-wide .*'5019'.\n$")
            for table in ("events", "cluster"):
                self.assertIn("read-only", str(c("KEYWAY", "PUT", table, "last", "x")))
            self.assertExit(self.cli("events", "--type", "failovers"), USAGE, "Unknown event type")
            self.assertExit(self.cli("failover", "pause", meta=meta.addresses()), FAILED, "no cluster is attached")

    def test_ids_and_history_across_a_restore(self):
        shards = {1: "127.0.0.1:2", 2: "127.0.0.1:1", 3: "127.0.0.1:3"}
        with MetaCluster(1) as meta:
            self.attach_map(meta, "100-16383", "0-99")
            self.attach_map(meta, "100-199", "200-16383", "0-99")
            self.assertEqual(self.primaries(meta), shards)
            meta.leader().keyway("FAILOVER", "PAUSE")
            backup = meta.leader().keyway("BACKUP")
        with MetaCluster(1) as meta:
            meta.leader().keyway("RESTORE", backup)
            self.assertEqual(self.primaries(meta), shards)
            types = [event["type"] for event in self.events(meta=meta.addresses())]
            self.assertEqual((types[0], types[-1]), ("cluster-attached", "meta-restored"))
            self.assertEqual(meta.leader().status()["failover_pause_ms"], 0)

    def test_every_event_type_is_documented(self):
        with open(os.path.join(harness.REPO, "meta/history/commands.c")) as f:
            types = set(re.findall(r'\[KW_EVENT_\w+\] =\s+{"([a-z-]+)"', f.read()))
        table = docs.read("operate/monitoring.md").partition("## Event types")[2]
        self.assertEqual({name for row in re.findall(r"^\| (`.*?) \|", table, re.M) for name in re.findall(r"`(.*?)`", row)}, types)
