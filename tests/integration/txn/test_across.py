"""
Work over several slots (cross-slot yes): random commands over keys anywhere compared with one plain redis-server, then what is
Keyway's own: locks that nobody releases, what stays hidden, what a script may not do, and what is refused.
"""

import itertools
import os
import string
import threading
import time

import pytest

import harness
import meta_harness
import random_commands
from harness import slot_of

COMMANDS = int(os.environ.get("KEYWAY_RANDOM_COMMANDS", "0")) or 6000
QUEUED = {}  # by thread: the commands since MULTI
LINE = b"return {redis.call('INCR', KEYS[1]), redis.call('DECR', KEYS[2])}"


class Generator(random_commands.Generator):
    """No tags: nearly every command with two keys has them in two slots. A transaction now and then."""

    queue = None

    def key(self, tag=None):
        return b"%d-%d" % (self.client, self.r.randrange(40))

    def tag_of(self, key):
        return None

    def generic(self):
        k, other, third = self.key(), self.key(), self.key()
        if self.r.random() < 0.6:
            return super().generic()
        return self.pick(
            ["MSETNX", k, "1", other, "2"], ["EVAL", LINE, 2, k, other], ["SORT", k, "ALPHA", "STORE", other],
            ["ZRANGESTORE", other, k, 0, 2, "REV"], ["SDIFFSTORE", third, k, other], ["RPOPLPUSH", k, other],
            ["EVAL", "return redis.call('SINTERSTORE', KEYS[1], KEYS[2], KEYS[3])", 3, third, k, other],
            ["EVAL_RO", "return redis.call('SET', KEYS[1], 1)", 2, k, other], ["EVAL_RO", "return redis.call('GET', KEYS[2])", 2, k, other],
            ["ZDIFFSTORE", third, 2, k, other], ["ZINTERCARD", 2, k, other], ["LMPOP", 2, k, other, "RIGHT", "COUNT", 2],
        )  # fmt: skip

    def command(self):
        if not self.queue and self.r.random() < 0.02:
            inside = [self.one() for _ in range(self.r.randrange(1, 8))]
            self.queue = [["MULTI"], *[c for c in inside if c[0].upper() != "SELECT"], ["EXEC"]]
        return self.queue.pop(0) if self.queue else self.one()

    def one(self):
        """Not the encoding: a value that has travelled may have a smaller one."""
        while (command := super().command())[:2] == ["OBJECT", "ENCODING"]:
            pass
        return command


def step(name):
    """The text of one of the scripts that run at the nodes."""
    folder = os.path.join(harness.REPO, "lua", "across")
    return "".join(open(os.path.join(folder, part + ".lua")).read() for part in ("head", name, "tail"))


def tag(slot):
    letters = string.digits + string.ascii_lowercase + string.ascii_uppercase
    return next(t for t in map("".join, itertools.product(letters, repeat=3)) if slot_of(t) == slot)


class Across(random_commands.DifferentialTest):
    DIRECTIVES = {"workers": 2, "cross-slot": "yes", "meta-secret": meta_harness.SECRET}

    @classmethod
    def setUpClass(cls):
        cls.meta = meta_harness.MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.DIRECTIVES = {**cls.DIRECTIVES, "meta-nodes": cls.meta.addresses()}
        super().setUpClass()

    def setUp(self):
        self.cluster.flush()
        self.judge("FLUSHALL")
        self.a, self.b = self.cluster.key(0, "a"), self.cluster.key(1, "b")
        self.c = self.client()
        self.c.ok("MSET", self.a, 5, self.b, 5)

    def lock(self, key, deadline=1):
        """As a proxy leaves it that dies between LOCK and WORK."""
        node, home = self.cluster.owner(slot_of(key)), self.cluster.owner(slot_of(self.b))
        slot = slot_of(key)
        words = [home("CLUSTER", "MYID"), "dead.1", slot_of(self.b), deadline, 1 << 20, key, slot, tag(slot)]
        self.assertEqual(node("EVAL", step("lock"), 0, *words)[0], b"OK")
        with node.client() as direct:
            self.assertError(direct("GET", key), "ASK")
        return node

    def test_a_lock_that_nobody_releases(self):
        self.lock(self.a)
        self.assertEqual(self.c("GET", self.a), b"5")
        self.lock(self.a)
        self.assertEqual(self.c("EVAL", LINE, 2, self.a, self.b), [6, 4])

    def test_locks_are_invisible(self):
        node = self.lock(self.a, int(time.time() * 1000 + 60000))
        self.assertTrue(any(b"keyway:{" in key for key in node("KEYS", "*")))
        self.assertEqual(self.c("KEYS", "*"), [self.b.encode()])
        self.assertEqual({self.c("RANDOMKEY") for _ in range(30)} - {None}, {self.b.encode()})
        cursor, found = b"0", []
        while cursor != b"0" or not found:
            cursor, page = self.c("SCAN", cursor)
            found += page
        self.assertEqual(found, [self.b.encode()])

    def test_what_a_script_may_not_do(self):
        """It runs on a connection that may administer the node."""
        run = lambda text, *words: self.c("EVAL", text, 2, self.a, self.b, *words)  # noqa: E731
        for words in (["CONFIG", "GET", "*"], ["ACL", "LIST"], ["CLUSTER", "NODES"], ["FLUSHALL"], ["config", "get", "port"], ["DEBUG", "SLEEP", "0"]):
            for call in ("call", "pcall"):
                self.assertError(run("return redis.%s(unpack(ARGV))" % call, *words), "ERR This Redis command is not allowed")
        for name in ("_G", "load", "loadstring", "getfenv", "setfenv", "getmetatable(redis)", "__redis__err__handler"):
            self.assertIsNone(run("return %s and 1" % name))
        for name in ("debug", "step", "COMMANDS"):
            self.assertError(run("return " + name), "ERR user_script:1: Script attempted to access nonexistent global variable")

    @pytest.mark.core
    @pytest.mark.known_difference("valkey-9.1", reason="cross-slot writes require Redis")
    def test_order_in_a_pipeline(self):
        replies = self.c.pipeline([("SET", self.a, 1), ("EVAL", LINE, 2, self.a, self.b), ("GET", self.a), ("RENAME", self.a, self.b), ("GET", self.b)])
        self.assertEqual(replies, [b"OK", [2, 4], b"2", b"OK", b"2"])

    @pytest.mark.core
    @pytest.mark.known_difference("valkey-9.1", reason="cross-slot writes require Redis")
    def test_keys_that_are_not_declared(self):
        third = self.cluster.key(2, "c")
        text = "redis.call('INCR', KEYS[1]) redis.call('INCR', ARGV[1]) return redis.call('INCR', KEYS[2])"
        self.assertEqual(self.c("EVAL", text, 2, self.a, self.b, third), 6)
        self.assertEqual(self.c("MGET", self.a, self.b, third), [b"6", b"6", b"1"])

    def test_a_key_that_is_not_declared_beside_a_locked_one(self):
        """Its slot is shut: whoever deletes the key there could not make it anew."""
        locked, beside = self.a + "locked", self.a + "beside"
        self.c.ok("MSET", locked, 1, beside, 2)
        self.lock(locked, int(time.time() * 1000 + 60000))
        text = "redis.call('INCR', KEYS[1]) redis.call('DEL', ARGV[1]) redis.call('SET', ARGV[1], 9) return redis.call('INCR', KEYS[3])"
        near = self.cluster.key(0, "near", 1)
        self.assertEqual(self.c("EVAL", text, 3, near, self.cluster.key(0, "x", 2), self.b, beside), 6)
        self.assertEqual(self.c("MGET", near, beside), [b"1", b"9"])

    @pytest.mark.core
    @pytest.mark.known_difference("valkey-9.1", reason="cross-slot writes require Redis")
    def test_watch(self):
        """Over several slots values are compared; keys that their node has watched until EXEC are handed over without a gap."""
        a, b, other = self.a, self.b, self.client()
        for resp in (2, 3):
            c = self.client()
            c("HELLO", resp)
            program = [("WATCH", a), ("MULTI",), ("INCR", a), ("INCR", b), ("EXEC",)]
            for watches, touched in (([a], a), ([a, b], a), ([a, b], b), ([a, b, a + "x"], a + "x")):
                c.pipeline([("WATCH", key) for key in watches])
                other("INCR", touched)
                self.assertIsNone(c.pipeline(program[1:])[-1])
            before = [int(v) for v in c("MGET", a, b)]
            self.assertEqual(c.pipeline(program)[-1], [v + 1 for v in before])
            self.assertEqual(c("WATCH", a, b), b"OK")
            other("INCR", b)
            self.assertIsNone(c.pipeline([("MULTI",), ("INCR", a), ("EXEC",)])[-1])
            for way in ("UNWATCH", "DISCARD"):
                self.assertEqual(c("WATCH", a, b), b"OK")
                other("INCR", b)
                c.pipeline([("MULTI",), ("DISCARD",)] if way == "DISCARD" else [("UNWATCH",)])
                self.assertIsInstance(c.pipeline([("MULTI",), ("INCR", a), ("EXEC",)])[-1], list)

    @pytest.mark.core
    def test_reading_disturbs_nobody(self):
        """It locks nothing, so that what others watch stays as it was."""
        a, b = self.a, self.b
        reads = [
            [("EVAL_RO", "return redis.call('GET', KEYS[1]) + redis.call('GET', KEYS[2])", 2, a, b)], [("SINTERCARD", 2, "no " + a, "no " + b)],
            [("MULTI",), ("GET", a), ("MGET", a, b), ("EXEC",)],
        ]  # fmt: skip
        want = [10, 0, [b"5", [b"5", b"5"]]]
        for home in (a, b):
            with self.proxy.client() as other:
                self.assertEqual(other("WATCH", home), b"OK")
                self.assertEqual([self.c.pipeline(read)[-1] for read in reads], want)
                self.assertEqual(other.pipeline([("MULTI",), ("GET", home), ("EXEC",)])[-1], [b"5"])

    @pytest.mark.core
    @pytest.mark.known_difference("valkey-9.1", reason="cross-slot writes require Redis")
    def test_blocking(self):
        """Wherever the keys are, replies are those of Redis; the first key goes first."""
        a, b, z = self.a + "list", self.b + "list", self.b + "set"
        steps = [
            ("BLPOP", a, b, 0.01), ("BRPOPLPUSH", a, b, 0.01), ("BZPOPMIN", a, z, 0.01), ("BLPOP", a, b, -1), ("BLPOP", a, b, "x"),
            ("RPUSH", b, 1, 2, 3), ("BLPOP", a, b, 0), ("RPUSH", a, 4, 5), ("BRPOP", b, a, 0), ("BLPOP", a, b, 0), ("BLMPOP", 0, 2, a, b, "LEFT", "COUNT", 9),
            ("BLMPOP", 0, 2, a, b, "UP"), ("BLMOVE", b, a, "LEFT", "RIGHT", 0), ("LRANGE", a, 0, -1), ("BRPOPLPUSH", a, b, 0), ("EXISTS", a),
            ("ZADD", z, 1.5, "x", 2, "y", 3, "z"), ("BZPOPMIN", a, z, 0), ("BZPOPMAX", a, z, 0), ("BZMPOP", 0, 2, a, z, "MIN"), ("BLPOP", a, b, 0),
            ("SET", a, 1), ("BLPOP", a, b, 0), ("BLPOP", b, a, 0),
        ]  # fmt: skip
        for resp in (2, 3):
            with self.judge.client() as judge:
                for c in (self.c, judge):
                    c("FLUSHALL")
                    c("HELLO", resp)
                for step in steps:
                    self.assertEqual(self.c(*step), judge(*step), (resp, step))

    def test_whoever_has_waited_longest_goes_first(self):
        a, b = self.a + "list", self.b + "list"
        single = self.start_proxy({**self.DIRECTIVES, "workers": 1})
        clients = [single.client() for _ in range(5)]
        for before, c in enumerate(clients):
            self.addCleanup(c.close)
            c.cmd("BLPOP", a, b, 0)
            harness.wait_until(lambda: int(single.info("clients")["blocked_clients"]) > before, 10, "it to wait")
        clients.pop(1).close()  # takes nothing with it
        self.c.ok("RPUSH", b, 1, 2)
        self.assertEqual([c.read(5) for c in clients[:2]], [[b.encode(), b"1"], [b.encode(), b"2"]])
        self.c.ok("RPUSH", a, 3)
        self.assertEqual(clients[2].read(5), [a.encode(), b"3"])
        self.c.ok("MULTI")
        self.c.ok("RPUSH", b, 5)
        self.c.ok("RPUSH", a, 4)
        self.c.ok("EXEC")
        self.assertEqual(clients[3].read(5), [a.encode(), b"4"])
        self.assertEqual(self.c("LRANGE", b, 0, -1), [b"5"])

    def test_each_element_comes_once(self):
        queues, count, got = [self.cluster.key(shard, "queue") for shard in range(3)], 300, []

        def consume(number):
            with self.proxy.client() as c:
                while len(got) < count:
                    reply = c("BRPOP", *queues[number % 3 :], *queues[: number % 3], 0.02)
                    got.extend([reply[1]] if reply else [])

        workers = [harness.Worker(consume, i) for i in range(6)]
        for i in range(count):
            self.c.ok("LPUSH", queues[i * 7 % 3], i)
        for w in workers:
            w.finish(60)
        self.assertEqual(sorted(int(e) for e in got), list(range(count)))

    def test_one_proxy_makes_it_a_setting_of_the_whole(self):
        other = self.start_proxy({name: self.DIRECTIVES[name] for name in ("meta-nodes", "meta-secret")})
        with other.client() as c:
            harness.wait_until(lambda: c("CONFIG", "GET", "cross-slot")[1] == b"yes", 10, "the other proxy to follow")
            self.assertEqual(c("EVAL", LINE, 2, self.a, self.b), [6, 4])

    def test_nils_inside_of_replies(self):
        """In RESP3 they would end a list of a script."""
        a, b = self.a, self.b
        steps = [
            ("DEL", a, b), ("MGET", a, b, a), ("HSET", a, "f", 1), ("HMGET", a, "none", "f", "none"), ("ZADD", b, 1.5, "m"),
            ("ZMSCORE", b, "none", "m", "none"), ("DEL", a, b), ("BITFIELD", a, "OVERFLOW", "FAIL", "INCRBY", "u8", 0, 300, "GET", "u8", 0),
            ("GEOADD", b, 1, 1, "p"), ("GEOPOS", b, "none", "p", "none"), ("DEL", a), ("XADD", a, "1-1", "f", "v"), ("XGROUP", "CREATE", a, "g", 0),
            ("XPENDING", a, "g"), ("XREADGROUP", "GROUP", "g", "c", "STREAMS", a, ">"), ("XDEL", a, "1-1"),
            ("XREADGROUP", "GROUP", "g", "c", "STREAMS", a, 0), ("GET", "none"),
        ]  # fmt: skip
        for resp in (2, 3):
            with self.judge.client() as judge:
                replies = []
                for c in (self.c, judge):
                    c("FLUSHALL")
                    c("HELLO", resp)
                    replies.append(c.pipeline([("MULTI",), *steps, ("EXEC",)])[-1])
            for step, got, want in zip(steps, *replies, strict=True):
                self.assertEqual(got, want, (resp, step))

    def test_names_that_are_not_the_client_s(self):
        """What another database or Keyway itself has at the nodes, by whatever command."""
        with self.proxy.client() as other:
            other.ok("SELECT", 3)
            other.ok("SET", "secret", 1)
        stored = next(key for node in self.cluster.nodes for key in node("KEYS", "*secret"))
        for name in (stored, b"keyway:{" + tag(slot_of(self.a)).encode() + b"}l"):
            for command in (("GET", name), ("MGET", self.a, name), ("RENAME", name, self.b), ("EVAL", "return 1", 2, self.b, name), ("WATCH", self.b, name)):
                self.assertError(self.c(*command), "ERR Key names that begin with")
                self.c.ok("MULTI")
                self.c.ok("GET", self.b)
                if command[0] != "WATCH":
                    self.assertError(self.c(*command), "ERR Key names that begin with")
                self.c("DISCARD")

    def test_what_is_refused(self):
        replies = self.c.pipeline([("MULTI",), ("SET", self.a, 1), ("DBSIZE",), ("SET", self.b, 1), ("EXEC",)])
        self.assertError(replies[-2], "ERR 'dbsize' affects all shards")
        self.assertError(replies[-1], "EXECABORT")
        alone = self.start_proxy({"cross-slot": "on"})
        with alone.client() as c:
            reply = c("RENAME", self.a, self.b)
            self.assertError(reply, "CROSSSLOT")
            self.assertIn("meta-nodes", reply.text)
            self.assertEqual(c("LCS", self.a, self.b), b"5")
            self.assertEqual(c.pipeline([("MULTI",), ("GET", self.a), ("GET", self.b), ("EXEC",)])[-1], [b"5", b"5"])
            self.assertIn("meta-nodes", c.pipeline([("MULTI",), ("INCR", self.a), ("GET", self.b), ("EXEC",)])[-2].text)

    def same(self, command, got, got_raw, want, want_raw):
        """What has no order has none in the reply to EXEC either."""
        same, queued = super().same, QUEUED.setdefault(threading.get_ident(), [])
        if command == ["MULTI"]:
            queued.clear()
        elif want_raw == b"+QUEUED\r\n":
            queued.append(command)
        elif command == ["EXEC"] and got_raw != want_raw and sorted(got_raw) == sorted(want_raw):
            return all(same(c, g, repr(g), w, repr(w)) for c, g, w in zip(queued, got, want, strict=True))
        return same(command, got, got_raw, want, want_raw)

    def one_client(self, number, count):
        generator, history, done = Generator(harness.SEED, number), [], 0
        with self.proxy.client() as proxy, self.judge.client() as judge:
            for c in (proxy, judge) if number % 2 else ():
                c("HELLO", 3)
            while done < count:
                done += self.round(generator, proxy, judge, history)
        return done

    @pytest.mark.asan
    def test_replies_are_those_of_redis(self):
        self.c.ok("FLUSHALL")
        # A request's timeout also runs while it waits behind hundreds of cross-slot commands in its pipeline.
        timeout = self.c.ok("CONFIG", "GET", "request-timeout")
        self.c.ok("CONFIG", "SET", "request-timeout", 600000)
        self.addCleanup(self.c.ok, "CONFIG", "SET", *timeout)
        workers = [harness.Worker(self.one_client, i, COMMANDS // random_commands.CLIENTS) for i in range(random_commands.CLIENTS)]
        for w in workers:
            w.finish(3000)
        with self.proxy.client() as proxy, self.judge.client() as judge:
            self.assertEqual(sorted(proxy.ok("KEYS", "*")), sorted(judge.ok("KEYS", "*")))
