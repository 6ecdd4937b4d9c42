"""keyway-cli local up, status and down, which run a development cluster on one host.

Each test has its own directory. Cleanup runs `down`. If that fails, it kills the PIDs in the state file after checking
their start times.
"""

import os
import random
import re
import resource
import shutil
import signal
import socket
import subprocess
import time
import unittest

import pytest

import harness
import web
from harness import Client, bin_path, free_port, temp_dir, wait_until
from local_cluster import LocalCluster, run_captured, start_time

NOT_RUNNING = 3
DOWN = 4  # exit status of `local status` while slots are unavailable
REMOVED = 2  # exit status of a metadata node that was removed from the cluster


class LocalTest(unittest.TestCase):
    def new_cluster(self):
        local = LocalCluster()
        self.addCleanup(local.close)
        return local

    def assertSuccess(self, result, *texts):
        self.assertEqual(result.returncode, 0, result.stdout)
        for text in texts:
            self.assertIn(text, result.stdout)

    def assertFailure(self, result, *texts, code=1):
        self.assertEqual(result.returncode, code, result.stdout)
        for text in texts:
            self.assertIn(text, result.stdout)

    def start_small_cluster(self):
        """Starts two shards and one metadata node, for tests that do not depend on the layout."""
        local = self.new_cluster()
        self.assertSuccess(local.up("--shards", 2, "--replicas", 0, "--meta", 1))
        return local


class Lifecycle(LocalTest):
    @pytest.mark.core
    @pytest.mark.long
    def test_up_down_up_keeps_data_and_ports(self):
        local = self.new_cluster()
        self.assertSuccess(local.up(), "127.0.0.1:%d" % local.port)
        with local.client() as c:
            self.assertIn(b"meta_cross_slot_writes:enabled", c("INFO", "metadata"))
        first = local.status()
        self.assertEqual(first["state"], "running")
        self.assertEqual(sorted(n["role"] for n in first["nodes"]), ["primary"] * 3 + ["replica"] * 3)
        self.assertEqual(sum(n["slot_count"] for n in first["nodes"]), 16384)
        for node in first["nodes"]:
            with Client(node["port"]) as c:
                self.assertEqual(c("DBSIZE"), 0, "up left a key behind")
                self.assertEqual(bool({b"cpu", b"yes"} & {*c("CONFIG", "GET", "cluster-slot-stats-enabled")}), tuple(map(int, re.findall(r"\d+", harness.server_release()))) >= (8, 6))
        with local.client() as c:
            self.assertIn(b"FCALL kw_help 0", c.ok("FCALL_RO", "kw_help", 0), "the library of functions is loaded")
            for i in range(100):
                c.ok("SET", "key:%d" % i, "value:%d" % i)

        pids = local.running()
        self.assertEqual(len(pids), 10)
        self.assertSuccess(local.run("down"), "10 processes")
        self.assertEqual([pid for pid in pids if start_time(pid)], [])
        self.assertEqual(local.run("status").returncode, NOT_RUNNING)

        self.assertSuccess(local.up())
        again = local.status()
        self.assertEqual([n["port"] for n in again["nodes"]], [n["port"] for n in first["nodes"]])
        with local.client() as c:
            for i in range(100):
                self.assertEqual(c("GET", "key:%d" % i), b"value:%d" % i)

    def test_second_up_changes_nothing(self):
        local = self.start_small_cluster()
        pids = local.running()
        self.assertSuccess(local.up(), "Already running", str(local.port))
        self.assertEqual(local.running(), pids)

    def test_down_when_nothing_is_running(self):
        local = self.new_cluster()
        self.assertSuccess(local.run("down"), "Nothing is running")
        self.assertSuccess(local.run("down", "--wipe"), "Nothing is running")
        self.assertEqual(local.run("status").returncode, NOT_RUNNING)
        self.assertSuccess(self.start_small_cluster().run("down"))

    def test_two_clusters_side_by_side(self):
        one, two = self.start_small_cluster(), self.start_small_cluster()
        ports = [n["port"] for f in (one, two) for n in f.status()["nodes"]]
        self.assertEqual(len(set(ports)), 4)
        for local in (one, two):
            page = re.search(r"status +http://127.0.0.1:(\d+)/", local.up().stdout)
            self.assertIn('"127.0.0.1:%d"' % local.port, web.get(int(page.group(1)), "/status.json").text)
        with one.client() as c:
            c.ok("SET", "whose", "one")
        with two.client() as c:
            self.assertIsNone(c("GET", "whose"))
        self.assertSuccess(one.run("down"))
        self.assertEqual(two.status()["state"], "running")

    def test_wipe_keeps_unrelated_files(self):
        local = self.start_small_cluster()
        unrelated_file = os.path.join(local.dir, "notes.txt")
        with open(unrelated_file, "w") as f:
            f.write("mine")
        self.assertSuccess(local.run("down", "--wipe"), "Deleted the cluster's data")
        self.assertEqual(os.listdir(local.dir), ["notes.txt"])
        self.assertSuccess(local.run("down", "--wipe"), "Nothing is running")
        self.assertTrue(os.path.exists(unrelated_file))


class Repair(LocalTest):
    def test_up_starts_only_missing_processes(self):
        local = self.new_cluster()
        self.assertSuccess(local.up())
        before = local.status()
        victims = [
            before["proxy"]["pid"],
            next(n["pid"] for n in before["nodes"] if n["role"] == "primary"),
            next(n["pid"] for n in before["nodes"] if n["role"] == "replica"),
            local.meta_leader()["pid"],
        ]
        for victim in victims:
            self.assertIn(victim, local.running())
            os.kill(victim, signal.SIGKILL)
            wait_until(lambda: start_time(victim) is None, what="the process to exit")
            self.assertIn(local.run("status").returncode, (1, DOWN), "a dead process was not reported")
            kept = local.running()
            self.assertSuccess(local.up())
            after = local.running()
            self.assertEqual(len(after), 10)
            self.assertEqual(set(kept) - set(after), set(), "a running process was restarted")
            self.assertEqual(local.run("status").returncode, 0)

    def test_interrupted_up_can_be_resumed_or_stopped(self):
        for delay in (0.01, 0.05, 0.15, 0.4, 0.9, 1.6):
            local = self.new_cluster()
            up = harness.spawn(local.argv("up", "--port", local.port), subprocess.DEVNULL, subprocess.DEVNULL)
            time.sleep(delay)  # interrupts at an arbitrary point; there is no condition to wait for
            up.send_signal(signal.SIGINT)
            up.wait(20 * harness.TIME_SCALE)
            if delay > 0.5:
                self.assertSuccess(local.up())
                self.assertEqual(local.run("status").returncode, 0)
            self.assertSuccess(local.run("down"))
            self.assertEqual(local.running(), [])

    def test_concurrent_ups(self):
        local = self.new_cluster()
        ups = [
            harness.spawn(local.argv("up", "--port", local.port), subprocess.PIPE, subprocess.STDOUT)
            for _ in range(4)
        ]
        results = [(up.communicate(timeout=150 * harness.TIME_SCALE)[0].decode(), up.returncode) for up in ups]
        self.assertIn(0, [code for _, code in results], results)
        for text, code in results:
            if code != 0:
                self.assertIn("Another keyway-cli", text)
        self.assertEqual(len(local.running()), 10)
        self.assertEqual(local.run("status").returncode, 0)


class Management(LocalTest):
    """The cluster comes back with its data after any sequence of management commands."""

    TEST_TIMEOUT = 900
    DATA = {b"key:%d" % i: b"value:%d" % i for i in range(300)}

    def start(self, *args):
        self.local, self.history = self.new_cluster(), []
        self.assertSuccess(self.local.up(*args, "--spares", 2), "spares")
        with self.local.client() as c:
            c.ok("MSET", *(text for pair in self.DATA.items() for text in pair))

    def cli(self, *args):
        self.history.append(args)
        result = run_captured([bin_path("keyway-cli"), *map(str, args), "--dir", self.local.dir])
        self.assertEqual(result.returncode, 0, (self.history, result.stdout))

    def nodes(self, role):
        return ["127.0.0.1:%d" % node["port"] for node in self.local.status()["nodes"] if node.get("role") == role]

    def restart(self):
        spares = self.nodes("spare")
        self.assertSuccess(self.local.run("down"))
        result = self.local.up()
        self.assertEqual(result.returncode, 0, (self.history, result.stdout))
        self.assertEqual(self.nodes("spare"), spares, self.history)
        for address in spares:
            with Client(int(address.split(":")[1])) as c:
                self.assertEqual(c("DBSIZE"), 0, self.history)
        with self.local.client() as c:
            self.assertEqual(c.ok("MGET", *self.DATA), list(self.DATA.values()), self.history)
            self.assertEqual(c.ok("DBSIZE"), len(self.DATA), self.history)
        return result

    def choose(self, rng):
        """Returns a command that is valid now."""
        nodes = self.local.status()["nodes"]
        spares, replicas = self.nodes("spare"), self.nodes("replica")
        owners = [node for node in nodes if node.get("role") == "primary" and node["slot_count"] > 0]
        serving = [node for node in nodes if node.get("primary_port") in [owner["port"] for owner in owners] and node["role"] == "replica"]
        addresses = ["127.0.0.1:%d" % node["port"] for node in rng.sample(owners, len(owners))]
        choices = [("failover", "pause"), ("failover", "resume"), ("families", "set", "keys", "key:{*}"), ("library", "load")]
        if spares:
            choices += 2 * [("shard", "add", spares[0], *rng.choice([[], ["--empty"]])), ("node", "add", spares[0], "--replica-of", addresses[0])]
        if replicas:
            choices.append(("node", "remove", rng.choice(replicas), "--yes"))
        if serving:
            choices += 2 * [("failover", "127.0.0.1:%d" % rng.choice(serving)["port"])]
        if len(addresses) > 1:
            choices += 2 * [("shard", "remove", addresses[0]), ("reshard", "--slots", 100, "--from", addresses[0], "--to", addresses[1])]
        return rng.choice(choices)

    def run_randomly(self, rounds, commands):
        rng = random.Random(harness.SEED)
        for _ in range(rounds):
            for _ in range(commands):
                self.cli(*self.choose(rng))
            self.restart()

    def test_removed_shard_and_random_commands(self):
        self.start("--shards", 2, "--replicas", 0, "--meta", 1)
        pids = self.local.running()
        self.assertSuccess(self.local.run("down", "--wipe", "--dry-run"), "Would stop", "delete its data")
        self.assertEqual(self.local.running(), pids)
        self.cli("node", "add", self.nodes("spare")[0], "--replica-of", 2)
        replica = self.nodes("spare")[0]
        self.cli("node", "add", replica, "--replica-of", 1)
        with Client(int(replica.split(":")[1])) as c:
            wait_until(lambda: b"aof_rewrite_in_progress:0" in c("INFO", "persistence"), what="the replica to save its keys")
        self.cli("node", "remove", replica, "--yes")
        self.cli("shard", "remove", 1)
        self.cli("detach", "--yes")  # the first node, which is now a spare, cannot describe the cluster
        self.assertSuccess(self.restart(), "shards    1, with 1 replica each")
        self.assertEqual(self.local.run("status").returncode, 0)
        self.assertSuccess(self.local.up("--spares", 2), "Already running")
        self.run_randomly(1, 3)

    @pytest.mark.slow
    def test_many_random_commands(self):
        self.start("--shards", 2)
        self.run_randomly(6, 4)

    def test_most_metadata_nodes_are_removed(self):
        self.start("--shards", 1, "--replicas", 0)
        for node in self.local.status()["meta"][1:]:
            self.cli("meta", "remove", node["id"])
            wait_until(lambda: start_time(node["pid"]) is None, what="the removed node to exit")
            self.assertEqual(os.waitstatus_to_exitcode(os.waitpid(node["pid"], 0)[1]), REMOVED)
        self.assertSuccess(self.restart(), "Metadata node 2", "Metadata node 3")


class Metadata(LocalTest):
    """The metadata nodes that belong to a local cluster."""

    def keyway(self, local, *args):
        with local.meta(local.meta_leader()["port"]) as c:
            return c.ok("KEYWAY", *args)

    def test_cluster_is_attached_and_proxy_is_registered(self):
        local = self.new_cluster()
        self.assertSuccess(local.up("--replicas", 0), "3 of 3 metadata nodes")
        status = local.status()
        self.assertEqual([m["state"] for m in status["meta"]], ["ok"] * 3)
        roles = ["follower", "follower", "leader"]  # a busy host can cause an election at any time
        wait_until(lambda: sorted(m.get("role", "") for m in local.status()["meta"]) == roles, what="one leader and two followers")
        self.assertEqual([m["id"] for m in status["meta"]], [1, 2, 3])
        shards = [dict(zip(s[0::2], s[1::2])) for s in self.keyway(local, "SHARDS")]
        addresses = sorted(s[b"address"].decode() for s in shards)
        self.assertEqual(addresses, sorted("127.0.0.1:%d" % n["port"] for n in status["nodes"]))
        self.assertEqual(sum(s[b"slot_count"] for s in shards), 16384)
        proxies = [dict(zip(p[0::2], p[1::2])) for p in self.keyway(local, "PROXIES")]
        self.assertEqual([p[b"address"].decode().rsplit(":", 1)[1] for p in proxies], [str(local.port)])
        self.assertEqual(self.keyway(local, "GET", "config", "family-learning"), b"auto")
        self.assertEqual(self.keyway(local, "GET", "config", "channels-spread"), b"one")
        with harness.Client(local.port) as c:
            self.assertEqual(c("CONFIG", "GET", "durable"), [b"durable", b"auto"])

    def test_metadata_survives_restart(self):
        local = self.start_small_cluster()
        ports = [m["port"] for m in local.status()["meta"]]
        secret = local.secret()
        self.keyway(local, "PUT", "config", "colour", "blue")
        self.assertSuccess(local.run("down"))
        self.assertSuccess(local.up(), "1 of 1 metadata nodes")
        self.assertEqual([m["port"] for m in local.status()["meta"]], ports)
        self.assertEqual(local.secret(), secret)
        self.assertEqual(self.keyway(local, "GET", "config", "colour"), b"blue")

    def test_secret_is_readable_only_by_owner(self):
        local = self.start_small_cluster()
        secret = local.secret()
        self.assertGreaterEqual(len(secret), 32)
        for name in ("meta.secret", "proxy.conf", "meta-1/meta.conf"):
            self.assertEqual(os.stat(local.path(name)).st_mode & 0o777, 0o600, name)
        for pid in local.running():
            for what in ("cmdline", "environ"):
                with open("/proc/%d/%s" % (pid, what), "rb") as f:
                    self.assertNotIn(secret.encode(), f.read())
        for name in ("local.state", "proxy.log", "meta-1/meta.log"):
            with open(local.path(name)) as f:
                self.assertNotIn(secret, f.read(), name)
        with Client(local.status()["meta"][0]["port"]) as c:
            self.assertEqual(c("KEYWAY", "STATUS").code, "NOAUTH")

    def test_without_metadata_nodes(self):
        local = self.new_cluster()
        self.assertSuccess(local.up("--shards", 1, "--replicas", 0, "--meta", 0))
        self.assertEqual(local.status()["meta"], [])
        self.assertEqual(sorted(n for n in os.listdir(local.dir) if n.startswith("meta")), [])
        self.assertSuccess(local.up("--meta", 1), "running without metadata nodes", "--meta 1")
        self.assertSuccess(local.run("down"))
        self.assertSuccess(local.up())
        self.assertEqual(local.status()["meta"], [])
        self.assertSuccess(local.run("down"))
        self.assertSuccess(local.up("--meta", 1), "Adding 1")
        self.assertEqual([m["state"] for m in local.status()["meta"]], ["ok"])

    def test_the_proxy_ignores_the_metadata_nodes_of_another_cluster(self):
        local, env = self.new_cluster(), dict(os.environ, KEYWAY_META_NODES="127.0.0.1:%d" % free_port())
        self.assertSuccess(local.up("--shards", 1, "--replicas", 0, "--meta", 0, env=env))
        with local.client() as c:
            self.assertIn(b"meta_configured:0", c("INFO", "metadata"))

    def test_rejects_different_node_count(self):
        local = self.start_small_cluster()
        for number in (0, 3):
            self.assertFailure(local.up("--meta", number), "1 metadata node.", "--wipe")
        self.assertSuccess(local.up("--meta", 1))

    def test_node_that_lost_its_data_is_not_reinitialized(self):
        local = self.new_cluster()
        self.assertSuccess(local.up("--shards", 1, "--replicas", 0))
        self.keyway(local, "PUT", "config", "colour", "blue")
        self.assertSuccess(local.run("down"))
        shutil.rmtree(local.path("meta-2"))
        for _ in range(2):  # the result is the same after a restart
            self.assertSuccess(local.up(), "Metadata node 2 was not started", "2 of 3 metadata nodes")
            status = local.status()
            self.assertEqual([m["state"] for m in status["meta"]], ["ok", "down", "ok"])
            self.assertEqual(status["state"], "degraded")
            self.assertEqual(self.keyway(local, "GET", "config", "colour"), b"blue")
            self.assertSuccess(local.up(), "Metadata node 2 was not started", "Already running")
            self.assertSuccess(local.run("down"))
        shutil.rmtree(local.path("meta-3", "data"))
        self.assertFailure(local.up(), "only 1 of 3 metadata nodes have their data", "--wipe")
        self.assertEqual(local.running(), [])
        self.assertSuccess(local.run("down", "--wipe"))
        self.assertFalse(os.path.exists(local.dir))

    def assert_serves(self, local):
        with local.client() as c:
            c.ok("SET", "key", "value")
            self.assertEqual(c("GET", "key"), b"value")

    def test_up_continues_without_removed_node(self):
        local = self.new_cluster()
        self.assertSuccess(local.up("--shards", 1, "--replicas", 0))
        pid = local.status()["meta"][2]["pid"]
        argv = [bin_path("keyway-cli"), "meta", "remove", "3", "--dir", local.dir]
        self.assertSuccess(run_captured(argv), "Removed metadata node 3")
        wait_until(lambda: start_time(pid) is None, what="the removed node to exit")
        # The test process has adopted the daemon. Reap it here, because the supervisor does not know that this exit is planned.
        self.assertEqual(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), REMOVED)
        for _ in range(2):  # first with the others running, then from a cold start
            self.assertSuccess(local.up(), "Metadata node 3", "still have a majority", "was removed from cluster")
            self.assertEqual([m["state"] for m in local.status()["meta"]], ["ok", "ok", "down"])
            self.assert_serves(local)
            self.keyway(local, "PUT", "config", "colour", "blue")
            self.assertSuccess(local.run("down"))
        self.assertSuccess(local.up(), "still have a majority")

    def test_up_continues_without_corrupt_node(self):
        local = self.new_cluster()
        self.assertSuccess(local.up("--shards", 1, "--replicas", 0))
        self.keyway(local, "PUT", "config", "colour", "blue")
        self.assertSuccess(local.run("down"))
        self.damage(local, 2)
        self.assertSuccess(local.up(), "Metadata node 2", "still have a majority", "identity")
        self.assertEqual([m["state"] for m in local.status()["meta"]], ["ok", "down", "ok"])
        self.assertEqual(self.keyway(local, "GET", "config", "colour"), b"blue")
        self.assert_serves(local)
        self.assertSuccess(local.run("down"))
        self.damage(local, 3)
        result = local.up()
        self.assertFailure(result, "Metadata node 3", "exited")  # fails immediately, not by timeout
        self.assertNotIn("did not become ready in time", result.stdout)

    def damage(self, local, number):
        path = local.path("meta-%d" % number, "data", "identity")
        with open(path, "r+b") as f:
            text = f.read()
            f.seek(0)
            f.write(text.replace(b"incarnation ", b"incarnation 0", 1))

    def test_missing_executable(self):
        local = self.new_cluster()
        bin_dir = temp_dir("programs")
        for name in ("keyway-cli", "keyway-proxy", "keyway.so"):
            shutil.copy(bin_path(name), bin_dir)
        argv = [os.path.join(bin_dir, "keyway-cli")] + local.argv("up", "--port", local.port, "--shards", 1, "--replicas", 0)[1:]
        result = run_captured(argv)
        self.assertFailure(result, "Cannot find keyway-meta in the same directory")
        os.remove(os.path.join(bin_dir, "keyway.so"))
        result = run_captured(argv + ["--meta", "0"])
        self.assertSuccess(result, "Cannot find keyway.so")

    def test_module_can_be_left_out_and_added_later(self):
        local = self.new_cluster()
        self.assertIn("pass --meta 0", local.up("--shards", 1, "--replicas", 0, "--meta", 1, "--no-module").stdout)
        self.assertSuccess(local.up("--shards", 1, "--replicas", 0, "--meta", 0, "--no-module"))
        with Client(local.status()["nodes"][0]["port"]) as c:
            self.assertNotIn(b"name=keyway", c("INFO", "modules"))
        self.assertSuccess(local.run("down"))
        self.assertSuccess(local.up())
        with Client(local.status()["nodes"][0]["port"]) as c:
            self.assertIn(b"name=keyway", c("INFO", "modules"))


class Safety(LocalTest):
    def test_recycled_pid_is_not_killed(self):
        local = self.start_small_cluster()
        state = os.path.join(local.dir, "local.state")
        pids = local.running()
        bystander = harness.spawn(["sleep", "600"], subprocess.DEVNULL, subprocess.DEVNULL)
        with open(state) as f:
            text = f.read()
        node = re.search(r"^node (\d+) (\d+) (\d+)$", text, re.M)
        victim = int(node.group(2))
        os.kill(victim, signal.SIGKILL)
        with open(state, "w") as f:
            f.write(text.replace(node.group(0), "node %s %d %s" % (node.group(1), bystander.pid, node.group(3))))
        self.assertEqual(local.run("status").returncode, DOWN)
        self.assertEqual(local.status()["state"], "down")
        self.assertGreater(local.status()["unavailable_slots"], 0)
        self.assertSuccess(local.run("down"), "%d processes" % (len(pids) - 1))
        self.assertIsNone(bystander.poll())
        harness.stop_process(bystander)

    def test_down_kills_frozen_processes(self):
        local = self.start_small_cluster()
        for pid in local.running():
            os.kill(pid, signal.SIGSTOP)
        self.assertSuccess(local.run("down"))
        self.assertEqual(local.running(), [])

    def test_rejects_corrupt_state_file(self):
        local = self.start_small_cluster()
        state = os.path.join(local.dir, "local.state")
        with open(state) as f:
            text = f.read()
        missing_meta = re.sub(r"(?m)^meta .*\n", "", text)
        extra_meta = text.replace("metadata 1 1", "metadata 7 1")
        for broken in ("", "something else\n", text[: len(text) // 2], text.replace("layout 2 0", "layout 3 0"), missing_meta, extra_meta):
            with open(state, "w") as f:
                f.write(broken)
            for action in ("up", "down", "status"):
                self.assertFailure(local.run(action), "not written by keyway-cli")
        with open(state, "w") as f:
            f.write(text)


class Errors(LocalTest):
    def test_rejects_different_layout(self):
        local = self.start_small_cluster()
        self.assertFailure(local.up("--shards", 3), "2 shards", "--wipe")
        self.assertFailure(local.up("--replicas", 1), "2 shards")
        self.assertFailure(local.run("up", "--port", free_port()), "already running on port %d" % local.port)
        self.assertEqual(local.run("status").returncode, 0)

    def test_node_port_taken(self):
        local = self.start_small_cluster()
        port = local.status()["nodes"][1]["port"]
        self.assertSuccess(local.run("down"))
        for taken in (port, port + 10000):
            with socket.socket() as s:
                s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                s.bind(("127.0.0.1", taken))
                s.listen()
                self.assertFailure(local.up(), "Port %d" % taken, "in use")
        self.assertSuccess(local.up())

    def test_meta_port_taken(self):
        local = self.start_small_cluster()
        meta = local.status()["meta"][0]
        self.assertSuccess(local.run("down"))
        for taken in (meta["port"], meta["raft_port"]):
            with socket.socket() as s:
                s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                s.bind(("127.0.0.1", taken))
                s.listen()
                self.assertFailure(local.up(), "Port %d" % taken, "metadata node", "in use")
        self.assertSuccess(local.up())

    def test_proxy_port_taken(self):
        local = self.new_cluster()
        with socket.socket() as s:
            s.bind(("127.0.0.1", local.port))
            s.listen()
            self.assertFailure(local.up("--shards", 1, "--replicas", 0), "Port %d" % local.port, "--port")
        self.assertEqual(local.running(), [])

    def test_proxy_port_conflicts_with_node_port(self):
        local = self.start_small_cluster()
        before = local.status()
        nodes = [n["port"] for n in before["nodes"]]
        meta = before["meta"][0]
        self.assertSuccess(local.run("down"))
        for port in (nodes[0], meta["port"], meta["raft_port"]):
            self.assertFailure(local.run("up", "--port", port), "reserved for a node")
        self.assertSuccess(local.run("down", "--wipe"))
        local.port = nodes[0]  # the same directory would get the same ports again
        self.assertSuccess(local.up("--shards", 2, "--replicas", 0, "--meta", 1))
        after = local.status()
        self.assertNotIn(local.port, [n["port"] for n in after["nodes"] + after["meta"]])

    def test_no_server(self):
        local = self.new_cluster()
        empty = dict(os.environ, PATH=temp_dir("empty"))
        self.assertFailure(local.run("up", env=empty), "apt install redis-server")
        self.assertFailure(local.run("up", "--server", "/nothing/here"), "/nothing/here")

    def test_server_is_too_old(self):
        local, old = self.new_cluster(), os.path.join(temp_dir("old"), "redis-server")
        with open(old, "w") as file:
            file.write("#!/bin/sh\necho Redis server v=6.0.16 sha=00000000:0\n")
        os.chmod(old, 0o755)
        self.assertFailure(local.up("--server", old), "is version 6.0, but Keyway requires Redis 7.0")
        self.assertSuccess(local.up("--shards", 1, "--replicas", 0, "--meta", 1))

    def test_server_exits_immediately(self):
        local = self.new_cluster()
        self.assertFailure(local.up("--server", "/bin/false"), "exited")
        wait_until(lambda: not local.running(), what="the other nodes to exit")

    def test_directory_cannot_be_created(self):
        local = self.new_cluster()
        local.dir = "/proc/keyway"
        self.assertFailure(local.up(), "/proc/keyway")

    def test_disk_full(self):
        local = self.new_cluster()

        def no_space():
            signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
            resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))

        self.assertFailure(local.run("up", preexec_fn=no_space), "Cannot write")
        self.assertEqual(local.running(), [])
        self.assertSuccess(local.up("--shards", 1, "--replicas", 0, "--meta", 1))

    def test_command_line(self):
        local = self.new_cluster()
        for args in (["--shards", "0"], ["--shards", "x"], ["--port", "70000"], ["--nope"], ["word"], ["--json"], ["--shards"]):
            self.assertFailure(local.run("up", *args), args[0].lstrip("-"), code=2)
        for number in ("2", "4", "7", "x", "-1"):
            self.assertFailure(local.run("up", "--meta", number), "--meta", code=2)
        self.assertFailure(local.run("up", "--wipe=1"), "no option --wipe", code=2)
        self.assertFailure(local.run("down", "--wipe=1"), "takes no value", code=2)
        self.assertFailure(local.run("up", "--replica", "1"), "Did you mean '--replicas'?", code=2)
        self.assertFailure(local.run("sideways"), "sideways", code=2)
        self.assertFailure(local.run("stauts"), "Use up, down or status. Did you mean `local status`?", code=2)
        self.assertSuccess(local.run("up", "--help"), "--meta N")
        self.assertSuccess(local.run("down", "--help"), "--wipe")
        self.assertFalse(os.path.exists(local.dir))
