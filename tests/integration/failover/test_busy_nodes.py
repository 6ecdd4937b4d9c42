"""With the default settings, a stalled process causes no error, no failover and no need for an operator."""

import contextlib
import os
import resource
import signal
import socket
import subprocess
import time

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs

SLOW_S = 3  # longer than the lease
# Newer servers give a script only a CPU clock, which runs slowly on a busy host. The command statistics use real time.
SLOW_SCRIPT = """
local function spent_us() return redis.call('INFO', 'commandstats'):match('cmdstat_lcs:calls=%d+,usec=(%d+)') or 0 end
redis.call('SET', KEYS[1], string.rep('x', 2000))
local began_us = spent_us()
repeat redis.call('LCS', KEYS[1], KEYS[1], 'LEN') until spent_us() - began_us > ARGV[1] * 1e6
return 1
"""


class BusyNodes(harness.ProxyTest):
    """Each test has its own shard with one replica."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.proxy = None

    @classmethod
    def tearDownClass(cls):
        pass

    def shard_count(self):
        if "node_timeout" in self.id():
            return 3  # it takes a majority of the primaries to mark a node as failed
        return 2 if "transactions" in self.id() or "slow_sequence" in self.id() else 1

    def setUp(self):
        self.cluster = harness.Cluster(self.shard_count(), 1, 15000)
        self.addCleanup(self.cluster.stop)
        self.meta = MetaCluster(1)
        self.addCleanup(self.meta.close)
        self.meta.attach(self.cluster)
        self.primary = self.cluster.owner(harness.slot_of("counter"))
        (self.replica,) = self.cluster.replicas_of(self.primary)
        durable = "off" if "async" in self.id() else None
        self.proxy = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1, "durable": durable})
        self.addCleanup(self.proxy.stop)
        self.meta.wait_in_sync()
        self.c = self.connect()
        self.c.ok("SET", "counter", 0)

    def connect(self):
        client = self.proxy.client(timeout=60)
        self.addCleanup(client.close)
        return client

    def cli(self, *args):
        argv = [harness.bin_path("keyway-cli"), *args, "--meta", self.meta.leader().addr]
        return subprocess.run(argv, env={**os.environ, "KEYWAY_META_SECRET": SECRET}, capture_output=True, text=True, timeout=120)

    def configure(self, name, value):
        self.meta.leader()("CONFIG", "SET", name, value)

    def wait_logged(self, text):
        wait_until(lambda: text in self.meta.leader().log(), 30, text)

    def lose_primary(self):
        """A frozen primary stands for a lost host once 'busy-timeout' is 0."""
        self.primary.freeze()
        self.configure("busy-timeout", 0)

    def outlast_lease(self):
        """Returns when the primary has served for longer than one lease, and its replica has been silent for as long."""
        stamp = int(self.primary.info("keyway")["keyway_lease_stamp"])
        wait_until(lambda: int(self.primary.info("keyway")["keyway_lease_stamp"]) > stamp + 3000, 30, "a lease to pass")

    @pytest.mark.core
    @pytest.mark.long
    def test_stalled_primary_finishes_its_requests(self):
        clients, reader = [self.connect() for _ in range(20)], self.connect()
        reads = self.primary.calls("strlen")
        self.primary.freeze()
        for client in clients:
            client.send(harness.encode("INCR", "counter"))
        reader.send(harness.encode("STRLEN", "other"))
        self.wait_logged("is busy")
        self.assertEqual([node["id"] for node in map(pairs, self.meta.leader().keyway("NODES")) if node["busy"]], [self.primary.id])
        wait_until(lambda: int(self.replica.info("replication")["master_last_io_seconds_ago"]) >= 3, 30, "the lease to end")
        self.primary.thaw()
        self.assertEqual(sorted(client.read() for client in clients), list(range(1, 21)))
        self.assertEqual((reader.read(), self.primary.calls("strlen") - reads), (0, 1))
        self.assertEqual(self.primary("ROLE")[0], b"master")
        self.assertNotIn("is unresponsive", self.meta.leader().log())

    @pytest.mark.core
    @pytest.mark.long
    def test_slow_primary_gets_few_connect_probes(self):
        self.configure("down-after", 5000)
        connections = lambda: int(self.primary.info("stats")["total_connections_received"])
        before = connections()
        self.primary.freeze()
        self.wait_logged("is busy")
        self.primary.thaw()
        self.assertEqual(self.c("INCR", "counter"), 1)
        self.assertLess(connections() - before, 40)

    def test_primary_with_a_full_backlog_is_busy(self):
        backlog = int(self.primary("CONFIG", "GET", "tcp-backlog")[1])
        self.primary.freeze()
        with contextlib.ExitStack() as stack:
            for _ in range(backlog + 20):
                waiting = stack.enter_context(socket.socket())
                waiting.setblocking(False)
                waiting.connect_ex(("127.0.0.1", self.primary.port))
            self.c.send(harness.encode("INCR", "counter"))
            wait_until(lambda: int(self.replica.info("replication").get("master_last_io_seconds_ago", 99)) >= 5, 30, "a long stall")
        self.primary.thaw()
        self.assertEqual(self.c.read(), 1)
        self.assertNotIn("is unresponsive", self.meta.leader().log())

    def test_tools_tell_busy_from_down(self):
        self.configure("busy-timeout", 600000)
        self.primary.freeze()
        self.wait_logged("is busy")
        for command in ("status", "doctor"):
            output = self.cli(command).stdout
            self.assertIn("%s is busy" % self.primary.addr, output)
            self.assertNotRegex(output, "DOWN|[Rr]estart (the node|its primary)")

    def test_scan_reports_a_shard_that_rejects_it(self):
        self.primary("ACL", "SETUSER", self.primary.user, "-scan")
        self.primary("CONFIG", "SET", "maxmemory-policy", "volatile-lfu")
        done = self.cli("hotkeys", "--lfu")
        self.assertEqual(done.returncode, 1)
        self.assertIn("rejects SCAN: NOPERM", done.stderr)

    def test_primary_that_stays_busy_is_replaced(self):
        self.configure("busy-timeout", 4000)
        began = time.monotonic()
        self.primary.freeze()
        self.assertEqual(self.c("EXISTS", "counter"), 1)
        self.assertGreater(time.monotonic() - began, 3.8)
        self.assertEqual(self.replica("ROLE")[0], b"master")

    def test_consecutive_slow_commands_do_not_add_up(self):
        """Each command outlasts the handshake of a new connection, and the next one arrives while it runs."""
        with self.primary.client(timeout=60) as direct:
            for delay_s in (0, 2, 4.5, 4.5, 4.5):
                time.sleep(delay_s)  # a blocked server cannot report that it has started a command
                direct.send(harness.encode("DEBUG", "SLEEP", 4.5))
            self.assertEqual([direct.read() for _ in range(5)], [b"OK"] * 5)
        self.assertEqual(self.c("INCR", "counter"), 1)
        self.assertNotIn("is unresponsive", self.meta.leader().log())

    def assert_no_failover(self):
        self.assertEqual(self.c("INCR", "counter"), 1)
        self.assertNotIn("is unresponsive", self.meta.leader().log())
        self.assertEqual(self.primary("ROLE")[0], b"master")

    @pytest.mark.core
    @pytest.mark.long
    def test_pipelined_slow_commands_do_not_add_up(self):
        self.configure("busy-timeout", 5000)
        with self.primary.client(timeout=60) as direct:
            self.assertEqual(direct.pipeline([("DEBUG", "SLEEP", 2)] * 4), [b"OK"] * 4)
        self.assert_no_failover()

    def test_postponed_slow_commands_do_not_add_up(self):
        """Newer servers do not filter them again when the pause ends."""
        self.configure("busy-timeout", 5000)
        clients = [self.enterContext(self.primary.client(timeout=60)) for _ in range(4)]
        self.primary("CLIENT", "PAUSE", 500, "ALL")
        for client in clients:
            client.send(harness.encode("DEBUG", "SLEEP", 2))
        self.assertEqual([client.read() for client in clients], [b"OK"] * 4)
        self.assert_no_failover()

    def test_batch_of_slow_commands_outlasts_the_node_timeout(self):
        """The other nodes mark the primary as failed in the meantime."""
        with self.primary.client(timeout=60) as direct:
            self.assertEqual(direct.pipeline([("DEBUG", "SLEEP", 8)] * 3), [b"OK"] * 3)
        self.assert_no_failover()

    def test_one_command_of_a_batch_exceeds_the_timeout(self):
        self.configure("busy-timeout", 3000)
        with self.primary.client() as direct:
            direct.send(harness.encode("DEBUG", "SLEEP", 1) + harness.encode("DEBUG", "SLEEP", 60))
            self.wait_logged("Promoted %s" % self.replica.addr)
        self.primary.kill()

    def check_slow_sequence(self, *senders, rounds=4):
        """Each sender runs a command of SLOW_S, and the next one after its reply. Two in a row would exceed both timeouts."""
        self.configure("busy-timeout", 1700 * SLOW_S)
        self.c.ok("CONFIG", "SET", "request-timeout", 1900 * SLOW_S if len(senders) == 1 else 2700 * SLOW_S)

        def repeat(send, delay_s):
            time.sleep(delay_s)  # a blocked server cannot report that it has started a command
            for _ in range(rounds):
                send()

        workers = [harness.Worker(repeat, send, 0.1 + i) for i, send in enumerate(senders)]
        replies = []
        while any(worker.is_alive() for worker in workers):
            replies.append(self.c("INCR", "counter"))
            time.sleep(0.05)
        self.assertNotIn("%s is unresponsive" % self.primary.addr, self.meta.leader().log())
        self.assertEqual(replies, list(range(1, len(replies) + 1)))
        for worker in workers:
            worker.finish()
        self.assertEqual(self.primary("ROLE")[0], b"master")

    def direct_sender(self):
        direct = self.primary.client(timeout=60)
        self.addCleanup(direct.close)
        return lambda: direct.ok("DEBUG", "SLEEP", SLOW_S)

    def proxy_sender(self, proxy=None):
        """Below the threshold, a script blocks the node like any other command, but its duration is exact."""
        self.primary("CONFIG", "SET", "busy-reply-threshold", 60000)
        client = (proxy or self.proxy).client(timeout=60)
        self.addCleanup(client.close)
        client.ok("GET", "counter")
        return lambda: client.ok("EVAL", SLOW_SCRIPT, 1, "{counter}slow", SLOW_S)

    @pytest.mark.timing
    def test_slow_sequence_of_a_direct_client(self):
        self.check_slow_sequence(self.direct_sender(), rounds=3)

    @pytest.mark.timing
    def test_slow_sequence_of_two_direct_clients(self):
        self.check_slow_sequence(self.direct_sender(), self.direct_sender(), rounds=3)

    @pytest.mark.timing
    def test_slow_sequence_through_the_proxy(self):
        self.check_slow_sequence(self.proxy_sender())

    @pytest.mark.timing
    def test_slow_sequence_through_two_proxies(self):
        other = harness.Proxy(None, {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1})
        self.addCleanup(other.stop)
        self.check_slow_sequence(self.proxy_sender(), self.proxy_sender(other), rounds=3)

    @pytest.mark.timing
    def test_slow_sequence_that_blocks_the_replica_too(self):
        """A slower replica still runs the previous write when the primary needs it to renew the lease."""
        write = self.proxy_sender()
        with self.replica.client() as replica:

            def send():
                running = harness.Worker(write)
                time.sleep(SLOW_S - 0.2)
                replica.send(harness.encode("DEBUG", "SLEEP", SLOW_S))
                running.finish()

            self.check_slow_sequence(send)

    @pytest.mark.timing
    def test_slow_write_reaches_the_replica_after_it_has_renewed_the_lease(self):
        self.c.ok("ZADD", "{counter}scores", *(word for i in range(20000) for word in (i, i)))
        fences, count = self.primary.info("keyway")["keyway_lease_fences"], 250
        with self.primary.client(timeout=60) as direct:
            while True:
                began = time.monotonic()
                direct.ok("ZUNIONSTORE", "{counter}union", count, *["{counter}scores"] * count)
                elapsed_s = time.monotonic() - began
                direct.ok("INCR", "counter")
                if elapsed_s > SLOW_S:
                    break
                direct.ok("WAIT", 1, 0)
                count = int(count * 1.3 * SLOW_S / elapsed_s)
        self.assertEqual(self.primary.info("keyway")["keyway_lease_fences"], fences)

    def test_primary_that_serves_only_old_connections_is_replaced(self):
        """The metadata node loses every connection but the idle one for the reports of progress."""
        self.configure("busy-timeout", 4000)
        with self.primary.client() as direct:

            def clients():
                return [dict(field.split("=", 1) for field in line.split()) for line in direct("CLIENT", "LIST", "TYPE", "normal").decode().splitlines()]

            wait_until(lambda: any(c["cmd"] == "kw.lease" and int(c["idle"]) > 2 for c in clients()), 30, "an idle connection")
            resource.prlimit(self.primary.proc.pid, resource.RLIMIT_NOFILE, (3, 3))
            direct.pipeline([("CLIENT", "KILL", "ID", c["id"]) for c in clients() if int(c["idle"]) <= 2])
            self.wait_logged("is unresponsive")
        self.primary.kill()

    def test_crash_of_a_busy_primary_is_noticed(self):
        self.configure("busy-timeout", 600000)
        self.primary.freeze()
        self.wait_logged("is busy")
        self.primary.kill()
        self.assertEqual(self.c("INCR", "counter"), 1)

    def test_pause_of_the_proxy_does_not_count(self):
        self.c.ok("CONFIG", "SET", "request-timeout", 1500)
        self.primary("CLIENT", "PAUSE", 600000, "WRITE")
        self.c.send(harness.encode("INCR", "counter"))
        wait_until(lambda: self.primary.info("clients")["blocked_clients"] != "0", 30, "the write to arrive")
        os.kill(self.proxy.pid, signal.SIGSTOP)
        self.addCleanup(os.kill, self.proxy.pid, signal.SIGCONT)
        self.outlast_lease()
        os.kill(self.proxy.pid, signal.SIGCONT)
        stamp = int(self.primary.info("keyway")["keyway_lease_stamp"])
        wait_until(lambda: int(self.primary.info("keyway")["keyway_lease_stamp"]) > stamp + 300, 30, "the proxy's timers")
        self.primary("CLIENT", "UNPAUSE")
        self.assertEqual(self.c.read(), 1)

    @pytest.mark.core
    @pytest.mark.long
    def test_replica_that_has_stalled_is_promoted(self):
        self.replica.freeze()
        self.outlast_lease()
        self.assertEqual(self.c("INCR", "counter"), 1)
        self.lose_primary()
        self.replica.thaw()
        self.assertEqual(self.c("GET", "counter"), b"1")
        self.assertEqual(self.replica("ROLE")[0], b"master")

    def test_replica_stays_promotable_if_its_primary_stalls_too(self):
        self.configure("busy-timeout", 600000)
        self.replica.freeze()
        self.outlast_lease()
        self.primary("DEBUG", "SLEEP", 2.5)
        self.assertEqual(self.c("INCR", "counter"), 1)
        self.assertTrue(self.meta.in_sync()[self.replica.id])

    @pytest.mark.timing
    def lose_primary_after_a_recent_write(self):
        self.configure("busy-timeout", 600000)
        self.replica.freeze()
        self.outlast_lease()
        self.primary("CLIENT", "KILL", "TYPE", "replica")  # so that no socket holds the next write
        version = self.meta.leader().status()["map_version"]
        self.c.ok("INCR", "counter")
        wait_until(lambda: self.meta.leader().status()["map_version"] > version, 30, "the offset to be recorded")
        self.primary.kill()
        self.replica.thaw()

    def test_replica_that_lacks_only_recent_async_writes_is_promoted(self):
        self.lose_primary_after_a_recent_write()
        self.assertEqual(self.c("GET", "counter"), b"0")

    def test_replica_that_lacks_an_acknowledged_write_is_not_promoted(self):
        self.lose_primary_after_a_recent_write()
        self.wait_logged("has fallen behind")
        self.primary.start()
        self.assertEqual(self.c("GET", "counter"), b"1")

    def test_replica_that_lacks_old_writes_is_not_promoted(self):
        self.replica.freeze()
        self.c.ok("SET", "filler", "x" * (32 << 20))  # more than the sockets hold
        self.outlast_lease()
        self.primary.kill()
        self.replica.thaw()
        self.wait_logged("Cannot fail over")
        self.wait_logged("has fallen behind")
        self.assertEqual(self.replica("ROLE")[0], b"slave")
        self.configure("failover-max-loss", 600)
        self.assertEqual(self.c("GET", "counter"), b"0")

    def test_primary_is_fenced_without_its_replica_and_the_leader(self):
        self.replica.freeze()
        self.outlast_lease()
        self.assertEqual(self.primary.info("keyway")["keyway_lease_members"], "1")
        self.meta.leader().kill()
        wait_until(lambda: self.primary.info("keyway")["keyway_lease"] == "expired", 30, "the lease to end")

    def transfer(self):
        """Writes to both shards, with each of them as the home."""
        keys = [self.cluster.key(0), self.cluster.key(1)]
        return [self.c("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])", 2, *order) for order in (keys, keys[::-1])]

    @pytest.mark.core
    @pytest.mark.long
    def test_transactions_go_on_and_a_stalled_replica_stays_promotable(self):
        self.configure("busy-timeout", 600000)
        self.replica.freeze()
        for number in range(1, 21, 2):
            self.assertEqual(self.transfer(), [number, number + 1])
        self.outlast_lease()
        self.assertNotIn("Migrating", self.meta.leader().log())
        self.lose_primary()
        self.replica.thaw()
        self.assertEqual(self.c("MGET", self.cluster.key(0), self.cluster.key(1)), [b"20", b"20"])
        self.assertEqual(self.replica("ROLE")[0], b"master")

    def test_replica_that_lacks_transactions_is_not_promoted(self):
        """The writes that it lacks are more recent than any lease, so only the transaction's offset protects them."""
        self.configure("busy-timeout", 600000)
        self.replica.freeze()
        self.outlast_lease()
        self.c.ok("SET", "{counter}filler", "x" * (32 << 20))
        self.assertEqual(self.transfer(), [1, 2])
        self.primary.kill()
        self.replica.thaw()
        self.wait_logged("has fallen behind")
        self.assertEqual(self.replica("ROLE")[0], b"slave")

    def test_transactions_outlast_the_removal_of_a_stalled_replica(self):
        self.configure("busy-timeout", 3000)
        self.replica.freeze()
        replies = []
        wait_until(lambda: replies.extend(self.transfer()) or not self.meta.in_sync()[self.replica.id], 30, "its removal")
        self.assertEqual(replies, list(range(1, len(replies) + 1)))

    def test_transactions_outlast_a_migration_to_a_shard_whose_replica_hangs(self):
        self.configure("busy-timeout", 3000)
        (key,) = (key for key in (self.cluster.key(0), self.cluster.key(1)) if self.cluster.owner(harness.slot_of(key)) is not self.primary)
        self.c.ok("SET", key, 0)
        self.replica.freeze()
        self.meta.leader().keyway("RESHARD", "SLOTS", harness.slot_of(key), "FROM", self.cluster.owner(harness.slot_of(key)).id, "TO", self.primary.id)
        self.wait_logged("Removing replica")
        self.assertEqual(self.transfer(), [1, 2])
        self.wait_logged("Finished after migrating 1 of 1 slot")

    def stall_replica(self):
        """Freezes the replica, which stays in the in-sync set. Returns a slot of the other shard that has a key."""
        self.configure("busy-timeout", 600000)
        (key,) = (key for key in (self.cluster.key(0), self.cluster.key(1)) if self.cluster.owner(harness.slot_of(key)) is not self.primary)
        self.c.ok("SET", key, 0)
        self.replica.freeze()
        self.wait_logged("%s is unreachable" % self.replica.addr)
        self.outlast_lease()
        return harness.slot_of(key)

    def mark_replica_as_failed(self):
        for node in self.cluster.nodes:
            if node is not self.replica:
                node("CONFIG", "SET", "cluster-node-timeout", 5000)
        self.wait_logged("%s is marked as failed" % self.replica.addr)

    def test_migration_blocks_no_transactions_for_a_replica_that_has_stalled(self):
        slot = self.stall_replica()
        self.meta.leader().keyway("RESHARD", "SLOTS", slot, "FROM", self.cluster.owner(slot).id, "TO", self.primary.id)
        self.wait_logged("Removing replica")
        self.outlast_lease()
        self.assertEqual(self.transfer(), [1, 2])
        self.mark_replica_as_failed()
        self.wait_logged("Finished after migrating 1 of 1 slot")
        self.assertEqual(self.transfer(), [3, 4])

    def test_family_move_does_not_start_with_a_stalled_replica(self):
        self.configure("busy-timeout", 600000)
        self.c.ok("SET", "cart:1:items", 1)
        self.replica.freeze()
        self.outlast_lease()
        self.assertIn("lags behind its primary", str(self.c("KEYWAY", "FAMILY", "SET", "cart", "cart:{*}:*")))
        self.assertTrue(self.meta.in_sync()[self.replica.id])

    def test_restarted_primary_does_not_wait_for_a_silent_replica(self):
        self.c.ok("INCR", "counter")
        self.assertEqual(self.c("WAIT", 1, 0), 1)
        self.replica.freeze()
        self.primary.kill()
        self.primary.start()
        self.assertEqual(self.c("GET", "counter"), b"1")

    def test_restarted_primary_does_not_wait_for_a_replica_that_lags_with_durable(self):
        self.configure("busy-timeout", 600000)
        self.c.ok("CONFIG", "SET", "durable", 1)
        self.assertEqual(self.c("INCR", "counter"), 1)
        self.replica.freeze()
        self.primary("CLIENT", "KILL", "TYPE", "replica")  # so that no socket holds the next write
        self.assertEqual(self.primary("INCR", "counter"), 2)
        self.outlast_lease()
        self.primary.kill()
        self.replica.thaw()
        self.wait_logged("Cannot fail over")
        self.primary.start()
        self.assertEqual(self.c("GET", "counter"), b"2")

    def test_replica_that_loads_its_file_needs_no_repair(self):
        self.c.pipeline([("INCR", "counter")] * 5000)
        self.assertEqual(self.c("WAIT", 1, 0), 1)
        self.replica.config["key-load-delay"] = 1000
        self.replica.kill()
        self.replica.start()
        wait_until(lambda: self.replica.info("replication").get("master_link_status") == "up", 60, "the replica to reconnect")
        self.assertNotIn("cannot rejoin", self.meta.leader().log())

    def test_max_loss_below_the_guarantee_is_rejected(self):
        self.assertRaisesRegex(harness.ReplyError, "must be at least 2", self.configure, "failover-max-loss", 0)
