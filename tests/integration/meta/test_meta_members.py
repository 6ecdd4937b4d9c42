"""Membership changes: retrying the addition of a node that started late, how a removed node exits, and a node that was
down during a change.
"""

import os
import select
import socket
import subprocess

import harness
from harness import Worker, bin_path, wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster, MetaNode, MetaTest, pairs

REMOVED = 2  # exit code for any unusable data directory


class MembersTest(MetaTest):
    DIRECTIVES = LONG_TIMEOUTS

    def members(self):
        return {m["id"]: m for m in (pairs(m) for m in self.meta.leader().keyway("META", "LIST"))}

    def cli(self, *args):
        """Runs `keyway-cli meta` and returns its exit code and output."""
        argv = [bin_path("keyway-cli"), "meta", *map(str, args), "--meta", ",".join(n.addr for n in self.meta.running())]
        env = dict(os.environ, KEYWAY_META_SECRET=SECRET)
        done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=env, timeout=90 * harness.TIME_SCALE)
        return done.returncode, done.stdout

    def puts(self, name, count):
        """Writes sequentially, so that each write is a separate log entry."""
        with self.meta.raw() as c:
            for i in range(count):
                c.ok("KEYWAY", "PUT", "config", name, i)


class AddedTwice(MembersTest):
    def test_late_node_can_be_added_again(self):
        """The node's log then contains an earlier removal of itself, which it must ignore."""
        late = MetaNode(4, os.path.join(self.meta.dir, "4"), SECRET, {**LONG_TIMEOUTS, "join": "yes"})
        self.puts("before", 130)
        adding = Worker(self.cli, "add", late.id, late.full_addr)
        wait_until(lambda: late.id in self.members(), 10, "the node to be listed")
        self.puts("meanwhile", 130)
        code, text = adding.finish()
        self.assertEqual(code, 1, text)
        self.assertIn("timed out waiting for metadata node 4", text)
        self.assertEqual(sorted(self.members()), [1, 2, 3])
        self.puts("after", 130)

        self.meta.nodes.append(late)
        late.start()
        code, text = self.cli("add", late.id, late.full_addr)
        self.assertEqual(code, 0, text)
        self.assertIn("is now a voting member", text)
        self.assertEqual({i: m["voter"] for i, m in self.members().items()}, {1: 1, 2: 1, 3: 1, 4: 1})
        self.puts("again", 130)
        self.meta.wait_applied()
        self.assertEqual(late.keyway("GET", "config", "again"), b"129")
        self.assertTrue(late.alive())
        with open(os.path.join(late.data, "identity")) as f:
            self.assertIn("retired no\n", f.read())
        self.assertEqual(late.terminate(), 0)  # it is not retired, so its data directory stays usable
        late.start()
        wait_until(lambda: late.status()["leader"] == self.meta.leader().id, 10, "the node to follow")


class Removed(MembersTest):
    def assert_retired(self, node):
        """Checks that a removed node exits and cannot restart from its data directory."""
        self.assertEqual(node.wait_exit(), REMOVED, node.log())
        self.assertIn("Node %d was removed from the metadata service" % node.id, node.log())
        seen = len(node.log())
        node.start(wait=False)
        self.assertEqual(node.wait_exit(), REMOVED, node.log())
        self.assertIn("cannot rejoin", node.log()[seen:])
        self.meta.nodes.remove(node)

    def test_removed_node_exits_with_code_2(self):
        fresh = self.meta.add_node()
        self.assertEqual(self.meta.leader().keyway("META", "ADD", fresh.id, fresh.full_addr), b"OK")
        follower = self.meta.followers()[0]
        self.assertEqual(self.meta.leader().keyway("META", "REMOVE", follower.id), b"OK")
        self.assert_retired(follower)
        leader = self.meta.leader()
        self.assertEqual(leader.keyway("META", "REMOVE", leader.id), b"OK")
        self.assert_retired(leader)
        self.meta.wait_leader(leader)
        self.puts("after removal", 3)
        self.assertEqual(sorted(self.members()), sorted(node.id for node in self.meta.nodes))


class RemovalOfDeadNode(MembersTest):
    def test_nobody_keeps_connecting_to_it(self):
        """Each attempt would log a warning, also on a new node at the same address."""
        dead = self.meta.followers()[0]
        self.puts("before removal", 3)
        dead.kill()
        self.meta.nodes.remove(dead)
        self.assertEqual(self.meta.leader().keyway("META", "REMOVE", dead.id), b"OK")
        with socket.create_server((dead.machine.host, dead.raft_port)) as listener:

            def is_quiet():
                return not select.select([listener], [], [], 1)[0] or listener.accept()[0].close()

            wait_until(is_quiet, 15, "a second without a connection")


class DownDuringChange(MembersTest):
    NODES = 0
    DIRECTIVES = {**LONG_TIMEOUTS, "snapshot-entries": 16}

    def add_node_while_follower_is_down(self):
        """Adds a node while a follower is down, then lets the follower catch up. Returns both."""
        self.meta = MetaCluster(3, self.DIRECTIVES)
        self.addCleanup(self.meta.close, check=False)
        follower = self.meta.followers()[0]
        follower.kill()
        self.puts("before", 2)
        fresh = self.meta.add_node()
        self.assertEqual(self.meta.leader().keyway("META", "ADD", fresh.id, fresh.full_addr), b"OK")
        self.puts("after", 2)
        follower.start()
        self.meta.wait_applied()
        return follower, fresh

    def test_follower_can_lead_next_change(self):
        follower, fresh = self.add_node_while_follower_is_down()
        self.puts("again", 2)
        leader = self.meta.leader()
        wait_until(lambda: leader.keyway("META", "TRANSFER", follower.id) == b"OK", 20, "leadership to be transferred")
        self.assertIs(self.meta.wait_leader(leader), follower)
        self.assertEqual(follower.keyway("META", "REMOVE", fresh.id), b"OK")
        self.assertEqual(fresh.wait_exit(), REMOVED)

    def test_follower_snapshot_contains_new_member(self):
        follower, fresh = self.add_node_while_follower_is_down()
        for i in range(6):  # until the change has been compacted out of the log
            self.puts("round %d" % i, 100)
            self.meta.wait_applied()
        follower.restart()
        self.assertEqual([m["id"] for m in follower.status()["members"]], [1, 2, 3, 4])
        self.meta.wait_leader()


def test_interrupted_addition_of_the_ninth_member_resumes():
    with MetaCluster(8) as meta:
        leader, ninth = meta.leader(), meta.add_node()
        ninth.kill()
        with leader.raw() as c:
            c.cmd("KEYWAY", "META", "ADD", ninth.id, ninth.full_addr)
            wait_until(lambda: all(len(node.keyway("META", "LIST")) == 9 for node in meta.running()), 20, "the spare")
            leader.kill()
        ninth.start()
        with meta.wait_leader(other_than=leader).raw() as c:
            assert "maximum of 9" in str(c("KEYWAY", "META", "ADD", 10, "127.0.0.1:1"))
            assert c("KEYWAY", "META", "ADD", ninth.id, ninth.full_addr) == b"OK"
