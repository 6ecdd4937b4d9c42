"""Runs random commands in database 3 and compares each reply byte for byte with a plain redis-server, in RESP2 and
RESP3. The commands come from random_commands.py, but the keys need no hash tag. Another client concurrently writes to
database 0, including keys in the same slot.
"""

import random

import pytest

import harness
import random_commands

COMMANDS = random_commands.COMMANDS // 5
SLOT = 6232  # the slot of database 3


class Generator(random_commands.Generator):
    NAMES = [b"", b"a", b"{x}b", b"{}", b"c}", b"{db3q}", b"{db5u}x", b"\x00\r\n\xff", b"d:e:f", b"*", b"[a]", b"\xc3\xa4", b"g h"]

    def key(self, tag=None):
        name = self.r.choice(self.NAMES) if self.r.random() < 0.97 else b"long" * 5000
        return name + b"%d" % self.client

    def tag_of(self, key):
        return None

    def plain(self):
        return self.pick(["PING"], ["ECHO", self.value()], ["SELECT", 3], ["SELECT", 99], ["SELECT", "x"])

    def generic(self):
        if self.r.random() < 0.8:
            return super().generic()
        k, other = self.key(), self.key()
        return self.pick(
            ["SORT", k, "BY", "w*", "GET", "#", "GET", "*"], ["SORT", k, "BY", "nosort"], ["SELECT", 3], ["SORT", k, "ALPHA", "STORE", other],
            ["MSETNX", k, "1", other, "2"], ["LMPOP", 2, other, k, "RIGHT"], ["ZMPOP", 2, other, k, "MAX"], ["COPY", k, other, "DB", 3],
            ["XREADGROUP", "GROUP", "nogroup", "c", "STREAMS", k, ">"],
        )  # fmt: skip


@pytest.mark.checker
class Database(random_commands.DifferentialTest):
    DIRECTIVES = {"workers": 2, "databases": 16}

    def same(self, command, got, got_raw, want, want_raw):
        """SORT BY a constant returns a set in hash table order, which differs between processes."""
        if command[0] == "SORT" and command[-1] == "nosort" and isinstance(got, list) and isinstance(want, list):
            return sorted(got) == sorted(want)
        return super().same(command, got, got_raw, want, want_raw)

    def one_client(self, number, count):
        generator = Generator(harness.SEED, number)
        history = []
        done = 0
        with self.proxy.client() as proxy, self.reference.client() as reference:
            for client in (proxy, reference):
                if number % 2:
                    client("HELLO", 3)
                self.assertEqual(client("SELECT", 3), b"OK")
            while done < count:
                done += self.round(generator, proxy, reference, history)
        return done

    def write_database_0(self, stop):
        r = random.Random(harness.SEED)
        same_slot = [k for k in ("n%d" % i for i in range(200000)) if harness.slot_of(k) == SLOT]
        with self.proxy.client() as c:
            while not stop:
                c("SET", r.choice(same_slot), "theirs")
                c("LPUSH", "other%d" % r.randrange(9), "x")
        return same_slot

    def test_replies_match_redis(self):
        stop = []
        write_database_0 = harness.Worker(self.write_database_0, stop)
        workers = [harness.Worker(self.one_client, i, COMMANDS // random_commands.CLIENTS) for i in range(random_commands.CLIENTS)]
        for w in workers:
            w.finish(3000)
        stop.append(True)
        write_database_0.finish()
        with self.proxy.client() as proxy, self.reference.client() as reference:
            for c in (proxy, reference):
                c.ok("SELECT", 3)
            self.assertEqual(proxy.ok("DBSIZE"), reference.ok("DBSIZE"))
            self.assertEqual(sorted(proxy.ok("KEYS", "*")), sorted(reference.ok("KEYS", "*")))
            self.assertEqual(sorted(self.scan(proxy)), sorted(reference.ok("KEYS", "*")))
            proxy.ok("SELECT", 0)
            self.assertTrue(all(k.startswith((b"n", b"other")) for k in proxy.ok("KEYS", "*")))

    def scan(self, c):
        cursor, names = b"0", []
        while cursor != b"0" or not names:
            cursor, page = c.ok("SCAN", cursor, "COUNT", 7)
            names += page
            if cursor == b"0":
                break
        return names
