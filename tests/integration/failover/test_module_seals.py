"""The module's side of seals (base/seal_wire.h), without a proxy or a metadata service."""

import itertools
import pathlib
import shutil
import struct
import types
import unittest

import pytest

import harness
from harness import encode, wait_until

LEASED, UNLEASED, FENCED, DEPOSED = range(4)
NODE = 0x4000
WORKER = 2**63 + 5
KEY, NEIGHBOR, ELSEWHERE = 7 << 16 | 100, 8 << 16 | 100, 7 << 16 | 200  # scopes; the first two share slot 100
link_ids = itertools.count(4711)


def short_id(node):
    return int(node.id[:16], 16)


def scope_of(key):
    """Does what kw_seal_wire_key_scope() does for a key of fewer than eight bytes, or of exactly eight."""
    data = key.encode()
    assert len(data) <= 8
    last = int.from_bytes(data, "little" if len(data) == 8 else "big")
    return (((len(data) ^ last) * 0x9E3779B97F4A7C15 % 2**64 >> 48) or 1) << 16 | harness.slot_of(key)


def parse_receipt(reply, reads=0):
    epoch, number, read_number, confirmed, role, members, count = struct.unpack_from("<7Q", reply)
    copies = [struct.unpack_from("<2Q", reply, 56 + 16 * i) for i in range(count)]
    bits = int.from_bytes(reply[56 + 16 * count :], "little")
    assert len(reply) == 56 + 16 * count + (reads + 7) // 8
    return types.SimpleNamespace(
        epoch=epoch,
        number=number,
        read_number=read_number,
        confirmed=confirmed,
        role=role,
        members=[node for node, _ in copies[:members]],
        copies=dict(copies),
        dirty=[bool(bits >> i & 1) for i in range(reads)],
    )


class Link:
    """A connection that sends what a proxy would."""

    def __init__(self, client, command="KW.LINK"):
        self.client, self.id, self.mark = client, next(link_ids), 0
        client.ok(command, self.id)

    def opening(self, *scopes):
        self.mark += 1
        return ("KW.MARK", self.mark, struct.pack(f"<Q{len(scopes)}I", self.id, *scopes))

    def seal(self, *reads, forced=False, known=None, worker=WORKER):
        self.mark += 1
        epoch, number = (known.epoch, known.number) if known else (0, 0)
        return ("KW.ENDMARK", struct.pack(f"<5Q{len(reads)}I", self.mark, worker, epoch, number, forced, *reads))

    def write(self, value=1, **options):
        return parse_receipt(self.client.pipeline([self.opening(KEY), ("SET", "k", value), self.seal(**options)])[-1])

    def probe(self, *reads, **options):
        return parse_receipt(self.client(*self.seal(*reads, forced=True, **options)), len(reads))


class SealTest(unittest.TestCase):
    def setUp(self):
        self.cluster = harness.Cluster(1, 1, config={"busy-reply-threshold": 10})
        self.addCleanup(self.cluster.stop)
        self.primary, self.replica = self.cluster.nodes
        self.link = self.connect()

    def connect(self):
        return Link(self.enterContext(self.primary.client()))

    def grant(self, node, *members):
        """Gives a node a lease file, and the primary a lease with these members."""
        peers = [member.id for member in members]

        def granted():
            serial = node.info("keyway")["keyway_lease_serial"]
            return node("KW.LEASE", "GRANT", serial, 1, self.primary.info("cluster").get("cluster_my_epoch", 0), 0, self.primary.id, len(peers), *peers)

        wait_until(lambda: granted() == b"OK", what="a grant")

    def lease(self):
        self.grant(self.replica)
        self.grant(self.primary, self.replica)

    def watch(self, worker=WORKER):
        """Returns a connection to the replica whose next reply is a report."""
        client = self.enterContext(self.replica.client())
        client("HELLO", 3)
        self.assertEqual(struct.unpack("<3Q", client("KW.APPLIED", worker))[0], short_id(self.replica))
        client.send(encode("KW.APPLIED", worker) * 64)
        return client

    def wait_applied(self, watcher, receipt):
        while (report := struct.unpack("<3Q", watcher.read()))[1:] < (receipt.epoch, receipt.number) or report[1] != receipt.epoch:
            pass
        return report

    def settle(self):
        """Waits until the replica's reports on the cluster bus have confirmed everything."""
        self.link.probe()
        wait_until(lambda: self.link.client(*self.link.seal(NODE)) == b"OK", what="a clean node")


@pytest.mark.core
@pytest.mark.ci
class Seals(SealTest):
    def test_a_write_is_dirty_until_its_member_has_applied_it(self):
        self.lease()
        self.settle()
        watcher, link = self.watch(), self.link
        reads = (KEY, NEIGHBOR, ELSEWHERE, 100, 200, NODE)
        *_, written, read = link.client.pipeline([link.opening(KEY), ("SET", "k", 1), link.seal(), link.seal(*reads)])
        written, read = parse_receipt(written), parse_receipt(read, len(reads))
        self.assertEqual((written.role, written.members), (LEASED, [short_id(self.replica)]))
        self.assertLess(written.confirmed, written.number)
        self.assertEqual(read.dirty, [True, False, False, True, False, True])
        self.assertLessEqual(read.read_number, written.number)
        self.wait_applied(watcher, written)
        self.assertEqual(link.client(*link.seal(*reads, known=written)), b"OK")
        other = self.connect()
        self.assertEqual(other.client(*other.seal(*reads)), b"OK")

        # An open batch stays dirty, whatever is confirmed. It ends with its connection.
        other.client(*other.opening(200))
        receipt = link.probe(*reads, known=link.probe())
        self.assertEqual(receipt.dirty, [False, False, True, False, True, True])
        self.assertEqual(receipt.read_number, receipt.number)
        other.client.close()
        wait_until(lambda: link.probe(*reads).dirty == [False] * len(reads), what="the abandoned batch to be confirmed")

    def test_an_unleased_primary_confirms_at_once_and_lists_its_replicas(self):
        receipt = self.link.write()
        self.assertEqual((receipt.role, receipt.members, receipt.confirmed), (UNLEASED, [], receipt.number))
        self.wait_applied(self.watch_from_start(), receipt)
        wait_until(lambda: self.link.probe().copies.get(short_id(self.replica), 0) >= receipt.number, what="a report on the bus")

        before = self.primary.info("keyway")["keyway_mark_bytes"]
        self.assertEqual(self.link.client(*self.link.seal(KEY, NODE)), b"OK")
        self.assertEqual(self.primary.info("keyway")["keyway_mark_bytes"], before)

        self.assertEqual(self.primary("WAIT", 1, 0), 1)
        self.link.client.pipeline([("SET", "k", 2), self.link.seal(forced=True), ("WAIT", 1, 0)])
        self.primary.kill()
        self.replica("CLUSTER", "FAILOVER", "TAKEOVER")
        self.assertEqual(self.replica("KW.LASTMARK", self.link.id), [self.link.mark, 0])

    def watch_from_start(self):
        watcher = self.watch()
        self.link.probe()
        return watcher

    def test_only_a_client_that_has_logged_in_takes_part(self):
        self.lease()
        for node in self.cluster.nodes:
            node("ACL", "SETUSER", "plain", "on", ">secret", "~*", "+@read", "+@write")
        admin, link = self.link.client, self.link
        admin.ok("ACL", "SETUSER", "default", ">hidden")
        self.addCleanup(admin.ok, "ACL", "SETUSER", "default", "nopass")
        with harness.Client(self.primary.port) as stranger:
            for command in [("KW.LINK", 1), ("KW.USERLINK", 1), ("KW.APPLIED", 1), ("KW.ARRIVED", "x")]:
                self.assertEqual(stranger(*command).code, "NOAUTH")
            self.assertIn("no ID", stranger(*link.seal(forced=True)).text)
            self.assertIn("no ID", stranger("KW.MARK", 9, struct.pack("<QI", 1, NODE)).text)
            self.assertEqual(stranger("HELLO", 3).code, "NOAUTH")

            # A user without the module's commands has seals, but no other client relies on what it claims to know.
            stranger.ok("AUTH", "plain", "secret")
            self.assertEqual(stranger("KW.LINK", 1).code, "NOPERM")
            plain = Link(stranger, "KW.USERLINK")
            self.enterContext(self.replica.client()).ok("CLIENT", "PAUSE", 500, "ALL")
            written = plain.write()
            claimed = plain.probe(KEY, known=written)
            self.assertEqual(claimed.dirty, [False])
            self.assertLessEqual(claimed.confirmed, max(written.confirmed, claimed.copies[short_id(self.replica)]))
        for command in ["KW.ENDMARK", "KW.APPLIED", "KW.ARRIVED", "KW.USERLINK", "KW.MARK"]:
            self.assertIsInstance(admin("EVAL", "return redis.call(ARGV[1], 1)", 0, command), harness.ReplyError)

        forged = b"KWS1" + struct.pack("<6Q", 0, 99, 1, 1, WORKER, 99)
        with self.replica.client() as client:
            self.assertEqual([client("PING", forged), client("KW.ARRIVED", forged)], [forged, forged])
            client.ok("AUTH", "plain", "secret")
            self.assertNotEqual(struct.unpack("<3Q", client("KW.APPLIED", WORKER))[1], 99)

    def test_a_pause_and_a_busy_script_delay_no_seal(self):
        self.lease()
        link = self.link
        link.client.pipeline([link.opening(KEY), ("SET", "k", 1)])
        self.primary("CLIENT", "PAUSE", 60000, "WRITE")
        paused = parse_receipt(link.client(*link.seal()))
        self.primary("CLIENT", "UNPAUSE")

        with self.primary.client() as other:
            other.cmd("EVAL", "while true do end", 0)
            wait_until(lambda: isinstance(link.client("PING"), harness.ReplyError), 15, "the script to start")
            self.assertEqual(link.client(*link.opening(KEY)).code, "BUSY")
            busy = parse_receipt(link.client(*link.seal()))
            link.client.ok("SCRIPT", "KILL")
            other.read()
        self.assertEqual(busy.epoch, paused.epoch)
        self.assertGreater(busy.number, paused.number)
        wait_until(lambda: link.probe().confirmed >= busy.number, what="a later seal to confirm both")


@pytest.mark.core
@pytest.mark.ci
class Pops(SealTest):
    """A waiter that has not sent its seal stands for a replication stream that ends before that seal."""

    def block(self, key, is_sealed=True, destination=None):
        link, before = self.connect(), int(self.primary.info("clients")["blocked_clients"])
        keys = [key, destination] if destination else [key]
        command = ("BLMOVE", *keys, "LEFT", "LEFT", 0) if destination else ("BLPOP", key, 0)
        commands = [link.opening(*map(scope_of, keys)), ("KW.AWAIT", 1, 1, *keys), command]
        link.client.send(b"".join(encode(*command) for command in commands + ([link.seal()] if is_sealed else [])))
        self.assertEqual(link.client.read_n(2), [1, b"OK"])
        wait_until(lambda: int(self.primary.info("clients")["blocked_clients"]) > before, what="the command to block")
        return link

    def last_marks_of_successor(self, *links):
        self.assertEqual(self.link.client.pipeline([("SET", "k", 1), ("WAIT", 1, 0)]), [b"OK", 1])
        self.primary.kill()
        self.replica("CLUSTER", "FAILOVER", "TAKEOVER")
        return [self.replica("KW.LASTMARK", link.id)[0] for link in links]

    def test_a_successor_tells_who_has_taken_nothing(self):
        served, idle = self.block("whole"), self.block("whole")
        first, second, third = self.block("cut"), self.block("cut", is_sealed=False), self.block("cut")
        elsewhere, closed, lost = self.block("other"), self.block("whole"), self.block("gone", is_sealed=False)
        self.link.client.pipeline([("RPUSH", "whole", 1), ("RPUSH", "cut", 1, 2), ("RPUSH", "gone", 1)])
        self.assertEqual([self.primary("KW.LASTMARK", link.id) for link in (closed, lost)], [[0, 1], [1, 1]])
        marks = self.last_marks_of_successor(served, idle, first, second, third, elsewhere, closed, lost)
        self.assertEqual(marks, [2, 0, 2, 1, 1, 0, 0, 1])

    def test_a_waiter_dirties_its_keys_only_when_they_are_written(self):
        self.lease()
        self.block("{a}from", is_sealed=False, destination="{a}to")
        self.settle()
        link, reads = self.link, [scope_of(key) for key in ("{a}from", "{a}to", "{a}other")]
        receipt = link.client.pipeline([("RPUSH", "{a}from", 1), link.seal(*reads)])[1]
        self.assertEqual(parse_receipt(receipt, 3).dirty, [True, True, False])


class Faults(SealTest):
    def record(self, node):
        return struct.unpack("6q", pathlib.Path(node.dir, f"keyway-{node.id}.lease").read_bytes()[-48:])[1]

    def test_both_nodes_record_their_files_before_they_confirm(self):
        self.lease()
        wait_until(lambda: self.replica.info("keyway")["keyway_lacks_aof"] == "0", 30, "the replica to rewrite its file")
        watcher = self.watch()
        for i in range(20):
            self.wait_applied(watcher, self.link.write(i))
            records = [self.record(node) for node in self.cluster.nodes]
            files = [node.info("persistence") for node in self.cluster.nodes]
            self.assertEqual(records, [int(file["aof_current_size"]) + int(file["aof_buffer_length"]) for file in files])

    def test_a_primary_that_cannot_store_its_record_confirms_nothing(self):
        self.lease()
        self.settle()
        path = pathlib.Path(self.primary.dir, f"keyway-{self.primary.id}.lease")
        path.unlink()
        path.mkdir()
        values = itertools.count()
        wait_until(lambda: self.link.write(next(values)).role == FENCED, what="the failure to be noticed")
        receipt = self.link.write(next(values))
        wait_until(lambda: self.link.probe().copies[short_id(self.replica)] >= receipt.number, what="a report")
        self.assertLess(self.link.probe().confirmed, receipt.number)
        shutil.rmtree(path)
        wait_until(lambda: self.link.probe().confirmed >= receipt.number, what="the file to be written again")

    def test_a_replica_that_has_rejected_a_write_confirms_nothing(self):
        watcher = self.watch()
        intact = self.link.write()
        self.wait_applied(watcher, intact)
        self.replica.expect_critical("WRONGTYPE")
        self.assertEqual(self.replica("DEBUG", "POPULATE", 1, "clash"), b"OK")
        link = self.link
        lost = parse_receipt(link.client.pipeline([link.opening(KEY), ("LPUSH", "clash:0", 1), link.seal()])[-1])
        self.assertEqual(struct.unpack("<3Q", watcher.read())[1:], (lost.epoch, intact.number))

    def test_the_leader_covers_a_member_that_lags(self):
        self.lease()
        self.settle()
        self.replica.freeze()
        self.addCleanup(self.replica.thaw)
        before = self.link.write()
        info = wait_until(lambda: (i := self.primary.info("keyway")) and int(i["keyway_lease_stamp"]) << 20 > before.number and i)
        self.assertEqual(info["keyway_awaits_replicas"], "1")
        after = self.link.write()
        for offset, is_covered in [(0, False), (1, True)]:
            self.assertEqual(self.primary("KW.LEASE", "EXTEND", info["keyway_lease_serial"], info["keyway_lease_stamp"], offset, self.replica.id), b"OK")
            confirmed = self.link.probe().confirmed
            self.assertEqual(confirmed >= before.number, is_covered)
            self.assertLess(confirmed, after.number)

    def test_a_change_of_role_deposes_an_open_batch(self):
        first = self.link.write()
        self.link.client.pipeline([self.link.opening(KEY), ("SET", "k", 2)])
        successor = Link(self.enterContext(self.replica.client()))
        self.cluster.failover(0)
        wait_until(lambda: harness.replicas_online(self.cluster.nodes), 30, "the old primary to follow")
        deposed = self.link.probe(KEY)
        self.assertEqual((deposed.role, deposed.dirty), (DEPOSED, [False]))
        self.assertNotEqual(successor.probe().epoch, first.epoch)

        self.link.client(*self.link.opening(KEY))
        self.cluster.failover(0)
        self.assertEqual(self.link.probe().role, DEPOSED)
        again = self.link.probe()
        self.assertEqual(again.role, UNLEASED)
        self.assertNotEqual(again.epoch, first.epoch)

    def test_each_of_many_workers_gets_only_its_own_reports(self):
        watchers = {worker: self.watch(worker) for worker in range(1, 301)}
        for worker in (1, 257, 300):
            receipt = self.link.write(worker=worker)
            self.assertEqual(struct.unpack("<3Q", watchers[worker].read())[2], receipt.number)
        for watcher in watchers.values():
            watcher.close()
        self.link.write(worker=2)
        wait_until(lambda: self.replica.info("clients")["blocked_clients"] == "0", what="the watchers to be freed")

    def test_a_proxy_serves_a_user_whose_rules_deny_the_modules_commands(self):
        for node in self.cluster.nodes:
            node("ACL", "SETUSER", "plain", "on", ">secret", "~*", "+@read", "+@write", "+@connection", "+cluster", "+info")
        directives = {"cluster-username": "plain", "cluster-password": "secret", "cluster-client-username": "", "durable": 1}
        proxy = harness.Proxy(self.cluster.addresses(), directives)
        self.addCleanup(proxy.stop)
        with proxy.client() as client:
            self.assertEqual([client("RPUSH", "jobs", 1), client("BLPOP", "jobs", 0), client("LLEN", "jobs")], [1, [b"jobs", b"1"], 0])
        self.assertGreaterEqual(self.replica.calls("kw.arrived"), 2)
        self.assertGreater(self.replica.calls("kw.applied"), 0)

    def test_an_idle_replica_stops_reporting(self):
        def messages():
            return harness.parse_info(self.replica("CLUSTER", "INFO")).get("cluster_stats_messages_module_sent", "0")

        before = int(messages())
        self.link.write()
        wait_until(lambda: int(messages()) > before, what="a report")
        wait_until(lambda: short_id(self.replica) not in parse_receipt(self.link.client(*self.quiet_probe())).copies, 30, "silence")

    def quiet_probe(self):
        """A pause keeps the seal from the replica."""
        self.primary("CLIENT", "PAUSE", 1000, "WRITE")
        return self.link.seal(forced=True)
