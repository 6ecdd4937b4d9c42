"""The bundled functions (lua/library/), loaded by keyway-cli and called through the proxy on three shards.

Concurrent clients exercise each feature, and the tests check invariants that hold in any order. After each test, the
replicas must have the same data as their primaries.
"""

import random
import re
import subprocess
import time

import pytest

import docs
import harness
from harness import ReplyError, Worker, wait_until

CLIENTS = 6


def usages():
    """Maps each function in keyway-cli's library to (number of keys, arguments)."""
    text = subprocess.run([harness.bin_path("keyway-cli"), "library", "print"], stdout=subprocess.PIPE, check=True, text=True).stdout
    found = re.findall(r"^define\('(\w+)', '([^']*)', '([^']*)'", text, re.M)
    return {name: (len(keys.split()), args.split()) for name, keys, args in found}


@pytest.mark.ci
class Library(harness.ProxyTest):
    REPLICAS = 1
    NODE_TIMEOUT = 5000

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        harness.load_library(cls.proxy)

    @classmethod
    def cli(cls, action, code=0):
        done = subprocess.run([harness.bin_path("keyway-cli"), "library", action, "--port", str(cls.proxy.port)],
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60)
        assert done.returncode == code, done.stdout
        return done.stdout

    def setUp(self):
        self.c = self.client()
        self.c.ok("FLUSHALL")
        self.random = random.Random(harness.SEED)

    def tearDown(self):
        for shard in range(self.PRIMARIES):
            primary = self.cluster.nodes[shard]
            replica = self.cluster.nodes[shard + self.PRIMARIES]
            wait_until(lambda: primary("DEBUG", "DIGEST") == replica("DEBUG", "DIGEST"), 15, "the same data at the replica")

    def call(self, name, keys, *args, client=None):
        """Calls a function that must succeed and returns its reply. `keys` is a space-separated string."""
        keys = keys.split()
        return (client or self.c).ok("FCALL", name, len(keys), *keys, *args)

    def run_concurrently(self, work):
        """Runs work(client, number) on CLIENTS concurrent clients and returns the results."""
        clients = [self.client() for _ in range(CLIENTS)]
        return [worker.finish() for worker in [Worker(work, client, n) for n, client in enumerate(clients)]]

    def tags(self):
        """Returns a hash tag for each shard."""
        return [self.cluster.tag(shard) for shard in range(self.PRIMARIES)]

    # ---- general

    @pytest.mark.core
    def test_a_user_needs_only_the_commands_of_the_function_that_it_calls(self):
        self.addCleanup(self.c, "ACL", "DELUSER", "limiter")
        self.c.ok("ACL", "SETUSER", "limiter", "on", ">secret", "~shop:*", "+@all", "-@sortedset", "-@stream")
        limiter = self.client(user="limiter", password="secret")
        scripts = sum(node.calls("evalsha") + node.calls("eval") for node in self.cluster.nodes)
        self.assertEqual(self.call("kw_limit_fixed", "shop:a", 5, 60000, client=limiter)[0], 1)
        self.assertEqual(sum(node.calls("evalsha") + node.calls("eval") for node in self.cluster.nodes), scripts)

        self.c.ok("ACL", "SETUSER", "limiter", "-set")
        self.assertIsInstance(limiter("FCALL", "kw_once_begin", 1, "shop:b", "me", 1000), ReplyError)
        self.assertEqual(self.c("EXISTS", "shop:b"), 0)

    def test_cli(self):
        self.assertIn("FCALL kw_limit_window 1 key limit window_ms [cost]", self.cli("list"))
        self.assertNotIn("different version", self.cli("list"))
        self.c.ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=keyway\nredis.register_function{function_name='kw_help', "
                  "callback=function() return {'old'} end, flags={'no-writes'}}")
        self.assertIn("different version", self.cli("list"))
        self.c.ok("FUNCTION", "LOAD", "REPLACE", "#!lua name=keyway\nredis.register_function('not_help', function() end)")
        self.assertIn("Cannot list the functions", self.cli("list", code=1))
        self.c.ok("FUNCTION", "DELETE", "keyway")
        self.assertIn("library load", self.cli("list", code=1))
        self.cli("load")
        for tag in self.tags():
            self.assertEqual(self.call("kw_limit_fixed", "{%s}once" % tag, 1, 60000), [1, 0, 0])

    def test_invalid_calls_return_usage(self):
        """Each function rejects a wrong argument count and invalid numbers with its usage."""
        for name, (key_count, args) in usages().items():
            keys = ["{t}%d" % n for n in range(key_count)]
            needed = [arg for arg in args if arg[0] not in "[."]
            good = ["1" for _ in needed]
            calls = [[key_count + 1, *keys, "{t}more", *good]]
            if needed:
                calls.append([key_count, *keys, *good[:-1]])
            if "..." not in args:
                calls.append([key_count, *keys, *good, *["1"] * (len(args) - len(needed) + 1)])
            for n, arg in enumerate(needed):
                if ":" in arg:
                    minimum = arg.split(":")[1]
                    for bad in ["", "x", "1.5", "1e3", "0x1", "nan", "9007199254740992"] + ([] if minimum == "any" else [int(minimum) - 1]):
                        calls.append([key_count, *keys, *good[:n], bad, *good[n + 1 :]])
            for call in calls:
                reply = self.c("FCALL", name, *call)
                self.assertError(reply, "ERR ")
                self.assertIn("FCALL %s %d" % (name, key_count), reply.text, call)
        self.assertEqual(self.c.ok("KEYS", "{t}*"), [])

    @pytest.mark.core
    def test_docs_match_library(self):
        """docs/develop/functions.md lists exactly the calls that the library describes."""
        documented = set(re.findall(r"^\| `(FCALL kw_.*?)`", docs.read("develop/functions.md"), re.M))
        self.assertEqual(documented | {"FCALL kw_help 0"}, {usage.decode() for usage in self.call("kw_help", "")})

    # ---- leaderboards

    def rows(self, board):
        """Returns the model's rows, ordered by score and then by arrival."""
        order = sorted(board, key=lambda m: (-board[m][0], board[m][1]))
        return [[rank, member, board[member][0]] for rank, member in enumerate(order, 1)]

    def test_board_against_a_model(self):
        for tag, scale in zip(self.tags(), (1, 10**6, 10**11)):
            key, board = "{%s}board" % tag, {}
            for n in range(600):
                member, score = b"m%d" % self.random.randrange(60), self.random.randrange(-4, 5) * scale
                old = board.get(member, (None,))[0]
                name = self.random.choice(("set", "best", "add"))
                new = {"set": score, "best": max(score, score if old is None else old), "add": (old or 0) + score}[name]
                if new != old:
                    board[member] = (new, n)
                rows = self.rows(board)
                rank = next(row[0] for row in rows if row[1] == member)
                self.assertEqual(self.call("kw_board_" + name, key, member, score), [rank, new])
            self.assertEqual(self.call("kw_board_top", key, 100), rows)
            self.assertEqual(self.call("kw_board_top", key, 5, 7), rows[7:12])
            for rank, member, score in rows:
                self.assertEqual(self.call("kw_board_rank", key, member), [rank, score])
                first = max(0, min(rank - 1 - 5, len(rows) - 11))
                self.assertEqual(self.call("kw_board_around", key, member, 11), rows[first : first + 11])
            low, high = -2 * scale, scale
            self.assertEqual(self.call("kw_board_range", key, low, high, 100), [r for r in rows if low <= r[2] <= high])
        self.assertIsNone(self.call("kw_board_rank", "{t}none", "x"))
        self.assertIsNone(self.call("kw_board_around", "{t}none", "x", 3))
        self.assertEqual(self.call("kw_board_top", "{t}none", 3), [])
        self.assertEqual(self.call("kw_board_range", "{t}none", 0, 1, 3), [])

    def test_board_tie_breaking_at_huge_scores(self):
        """At 2^50 there are only four tie-break positions. Later members share the last, and scores stay exact."""
        members = [b"z", b"y", b"x", b"c", b"b", b"a"]
        for member in members:
            self.call("kw_board_set", "{t}huge", member, 2**50)
            self.call("kw_board_set", "{t}huge", member + b"-", 2**50 - 1)
            self.call("kw_board_set", "{t}most", member, 2**53 - 1)
        rows = self.call("kw_board_top", "{t}huge", 20)
        self.assertEqual([row[1] for row in rows[:3]], members[:3])
        self.assertEqual([row[2] for row in rows], [2**50] * 6 + [2**50 - 1] * 6)
        self.assertEqual({row[2] for row in self.call("kw_board_top", "{t}most", 20)}, {2**53 - 1})
        self.assertError(self.c("FCALL", "kw_board_add", 1, "{t}most", "a", 1), "ERR The score would be out of range")

    @pytest.mark.core
    def test_board_reuses_the_positions_of_members_who_have_left(self):
        """These scores have 32 positions. Ordering by name would put the later member first."""
        for score in (2**47 + 5, -(2**47) - 5):
            board, tied = "{t}%d" % score, []
            for number in range(100):
                if len(tied) == 32:
                    self.call("kw_board_add", board, tied.pop(self.random.randrange(32)), -1000)
                tied.append(b"%03d" % number)
                self.assertEqual(self.call("kw_board_set", board, tied[-1], score), [len(tied), score])
            self.assertEqual([row[1:] for row in self.call("kw_board_top", board, 32)], [[member, score] for member in tied])

    def test_board_with_concurrent_writers(self):
        keys = ["{%s}shared" % tag for tag in self.tags()]

        def play(client, number):
            for n in range(150):
                self.call("kw_board_add", keys[n % 3], "m%d" % (n % 10), 1 + number, client=client)

        self.run_concurrently(play)
        for key in keys:
            rows = self.call("kw_board_top", key, 100)
            self.assertEqual([row[0] for row in rows], list(range(1, 11)))
            self.assertEqual({row[2] for row in rows}, {5 * CLIENTS * (CLIENTS + 1) // 2})

    # ---- limiters

    @pytest.mark.core
    def test_limit_is_exact(self):
        """The limit is exact for concurrent clients with different costs."""
        for name, more in (("fixed", [600000]), ("window", [600000]), ("bucket", [1, 600000])):
            keys = ["{%s}%s" % (tag, name) for tag in self.tags()]

            def request(client, number):
                return sum(1 + n % 2 for n in range(90) if self.call("kw_limit_" + name, keys[n % 3], 50, *more, 1 + n % 2, client=client)[0])

            self.assertEqual(sum(self.run_concurrently(request)), 150)
            for key in keys:
                allowed, remaining, retry_ms = self.call("kw_limit_" + name, key, 50, *more)
                self.assertEqual((allowed, remaining), (0, 0))
                self.assertTrue(0 < retry_ms <= 600001, retry_ms)
                self.assertEqual(self.call("kw_limit_" + name, key, 50, *more, 0)[:2], [1, 0])
                self.assertTrue(0 < self.c.ok("PTTL", key) <= 50 * 600000)
            self.assertError(self.c("FCALL", "kw_limit_" + name, 1, keys[0], 50, *more, 51), "ERR The cost of 51 exceeds the limit of 50")

    def test_limit_holds_in_every_window(self):
        """By the client's clock, any limit + 1 allowed calls span at least one window."""
        for limit, window_ms in ((5, 60), (150, 200)):
            key, times = "{t}sliding%d" % limit, []

            def request(client, number):
                until = time.monotonic() + 0.9
                # A busy host needs longer to make enough calls.
                while time.monotonic() < until + (30 if len(times) <= 2 * limit else 0):
                    started = time.monotonic()
                    if self.call("kw_limit_window", key, limit, window_ms, client=client)[0]:
                        times.append((started, time.monotonic()))

            self.run_concurrently(request)
            times.sort()
            self.assertGreater(len(times), 2 * limit, "the window does not slide")
            ends = sorted(end for _, end in times)
            for n in range(limit, len(times)):
                self.assertGreater(ends[n] - times[n - limit][0], (window_ms - 1) / 1000)

    def test_limit_retry_after_is_enough(self):
        for name, args in (("fixed", [3, 40]), ("window", [3, 40]), ("bucket", [3, 3, 40])):
            key = "{t}wait-" + name
            for _ in range(12):
                allowed, _, retry_ms = self.call("kw_limit_" + name, key, *args)
                if not allowed:
                    time.sleep(retry_ms / 1000)  # retry_ms itself is under test
                    self.assertEqual(self.call("kw_limit_" + name, key, *args)[0], 1, name)
            wait_until(lambda: self.c.ok("EXISTS", key) == 0, what="the idle limiter to expire")

    def test_limit_state_stays_small(self):
        """Half a second yields hundreds of timestamps, nearly all within one hundredth of the window."""
        sent, until = 0, time.monotonic() + 0.5
        while sent < 400 or time.monotonic() < until:
            self.assertEqual(self.call("kw_limit_window", "{t}large", 1000000, 600000)[0], 1)
            sent += 1
        self.assertEqual(self.call("kw_limit_window", "{t}large", 1000000, 600000, 0), [1, 1000000 - sent, 0])
        self.assertLess(self.c.ok("LLEN", "{t}large"), 2 * 150)

    # ---- jobs

    def queue(self, tag):
        return "{%s}jobs {%s}due {%s}dead" % (tag, tag, tag)

    def test_jobs_complete_once(self):
        """Workers succeed, fail and die. Each job completes once or is dead-lettered after its last attempt."""
        total, tries = 240, 3
        queues = [self.queue(tag) for tag in self.tags()]
        for n in range(total):
            self.call("kw_job_add", queues[n % 3].split()[0], "job-%d" % n)

        def work(client, number):
            rng, done = random.Random(harness.SEED + number), []
            while any(client.ok("XLEN", queue.split()[0]) for queue in queues):
                queue = rng.choice(queues)
                for job_id, this_try, job in self.call("kw_job_claim", queue, 5, 60, tries, client=client):
                    fate = 1 if job == b"job-0" else rng.random()  # at least one job is dead-lettered
                    if fate < 0.7 and self.call("kw_job_ack", queue.rsplit(" ", 1)[0], job_id, this_try, client=client):
                        done.append(job)
                    elif fate < 0.85:
                        self.call("kw_job_retry", queue, job_id, this_try, tries, 5, client=client)
            return done

        done = sum(self.run_concurrently(work), [])
        dead = [dict(zip(f[::2], f[1::2])) for q in queues for _, f in self.c.ok("XRANGE", q.split()[2], "-", "+")]
        self.assertEqual(sorted(done + [entry[b"job"] for entry in dead]), sorted(b"job-%d" % n for n in range(total)))
        self.assertEqual({int(entry[b"tries"]) for entry in dead}, {tries})
        self.assertEqual([self.c.ok("ZCARD", queue.split()[1]) for queue in queues], [0, 0, 0])

    @pytest.mark.core
    def test_job(self):
        queue = self.queue("one")
        jobs, due, dead = queue.split()
        self.assertEqual(self.call("kw_job_claim", queue, 5, 60000, 2), [])
        first = self.call("kw_job_add", jobs, "a", 1)
        self.assertIsNone(self.call("kw_job_add", jobs, "b", 1))
        self.assertEqual(self.call("kw_job_claim", queue, 5, 60000, 2), [[first, 1, b"a"]])
        self.assertEqual(self.call("kw_job_claim", queue, 5, 60000, 2), [])
        self.assertEqual(self.call("kw_job_extend", "%s %s" % (jobs, due), first, 1, 1), 1)
        again = wait_until(lambda: self.call("kw_job_claim", queue, 5, 60000, 2), what="the lease to expire")
        self.assertEqual(again, [[first, 2, b"a"]])
        for name in ("ack", "extend"):
            self.assertEqual(self.call("kw_job_" + name, "%s %s" % (jobs, due), first, 1, *[9][: name == "extend"]), 0, "the first worker is late")
        self.assertIsNone(self.call("kw_job_retry", queue, first, 1, 5, 10))
        self.assertEqual(self.call("kw_job_retry", queue, first, 2, 5, 1000), 2000)
        self.assertEqual(self.call("kw_job_retry", queue, first, 2, 5, 1000, 1500), 1500)
        self.assertEqual(self.call("kw_job_retry", queue, first, 2, 2, 1000), -1)
        self.assertEqual(self.c.ok("XRANGE", dead, "-", "+")[0][1], [b"job", b"a", b"id", first, b"tries", b"2"])
        self.assertEqual(self.call("kw_job_ack", "%s %s" % (jobs, due), first, 2), 0)

    @pytest.mark.core
    def test_late_extension_keeps_the_delay(self):
        queue = self.queue("late")
        jobs, due, _ = queue.split()
        job_id = self.call("kw_job_add", jobs, "a")
        self.call("kw_job_claim", queue, 1, 60000, 5)
        self.call("kw_job_retry", queue, job_id, 1, 5, 600000)
        retry_at = self.c.ok("ZSCORE", due, job_id)
        self.assertEqual(self.call("kw_job_extend", "%s %s" % (jobs, due), job_id, 1, 1), 0)
        self.assertEqual(self.c.ok("ZSCORE", due, job_id), retry_at)
        self.call("kw_job_retry", queue, job_id, 1, 5, 0)
        self.assertEqual(self.call("kw_job_claim", queue, 1, 60000, 5), [[job_id, 2, b"a"]])
        self.assertEqual(self.call("kw_job_extend", "%s %s" % (jobs, due), job_id, 2, 60000), 1)

    @pytest.mark.core
    def test_dead_jobs_do_not_use_up_the_count(self):
        queue = self.queue("dead")
        jobs, due, dead = queue.split()
        *exhausted, retried = [self.call("kw_job_add", jobs, "a") for _ in range(4)]
        self.call("kw_job_claim", queue, 4, 60000, 2)
        expire_leases = ("ZADD", due, *[word for job_id in exhausted for word in (0, job_id)])
        self.c.ok(*expire_leases)
        self.assertEqual(len(self.call("kw_job_claim", queue, 4, 60000, 2)), 3)
        self.c.ok(*expire_leases)
        self.call("kw_job_retry", queue, retried, 1, 2, 0)
        self.assertEqual(self.call("kw_job_claim", queue, 1, 60000, 2), [[retried, 2, b"a"]])
        self.assertEqual(self.c.ok("XLEN", dead), 3)

    def test_deleted_job_queue(self):
        queue = self.queue("gone")
        jobs = queue.split()[0]
        self.call("kw_job_add", jobs, "a")
        job_id = self.call("kw_job_claim", queue, 1, 1, 2)[0][0]
        self.c.ok("DEL", jobs)
        self.assertEqual(self.call("kw_job_ack", " ".join(queue.split()[:2]), job_id, 1), 0)
        wait_until(lambda: self.call("kw_job_claim", queue, 1, 1, 2) == [] and not self.c.ok("EXISTS", queue.split()[1]))
        self.call("kw_job_add", jobs, "b")
        self.assertEqual([row[1:] for row in self.call("kw_job_claim", queue, 1, 60000, 2)], [[1, b"b"]])

    # ---- stock

    @pytest.mark.core
    def test_stock_is_never_oversold(self):
        keys = ["{%s}stock {%s}holds" % (tag, tag) for tag in self.tags()]
        for key in keys:
            self.assertEqual(self.call("kw_stock_add", key, 100), 100)

        def buy(client, number):
            rng, sold = random.Random(harness.SEED + number), 0
            for n in range(120):
                key, name, quantity = keys[n % 3], "%d-%d" % (number, n), rng.randrange(1, 5)
                reserved, free = self.call("kw_stock_reserve", key, name, quantity, 10 + 60000 * (n % 2), client=client)
                self.assertGreaterEqual(free, 0)
                if reserved:
                    if rng.random() < 0.3:
                        self.call("kw_stock_release", key, name, client=client)
                    elif rng.random() < 0.7:
                        sold += quantity * self.call("kw_stock_confirm", key, name, client=client)
            return sold

        sold = sum(self.run_concurrently(buy))
        self.assertGreater(sold, 100)

        def left():
            return sum(sum(self.call("kw_stock_count", key)) for key in keys)

        self.assertEqual(left(), 300 - sold)

    def test_stock_reservation(self):
        key = "{t}stock {t}holds"
        self.call("kw_stock_add", key, 5)
        for _ in range(2):  # a retry, as after a lost reply
            self.assertEqual(self.call("kw_stock_reserve", key, "a", 3, 60000), [1, 2])
        self.assertEqual(self.call("kw_stock_reserve", key, "b", 3, 60000), [0, 2])
        self.assertError(self.c("FCALL", "kw_stock_add", 2, *key.split(), -3), "ERR Cannot remove 3 from the stock: only 2 available")
        for _ in range(2):
            self.assertEqual(self.call("kw_stock_confirm", key, "a"), 1)
        self.assertEqual(self.call("kw_stock_release", key, "a"), 0)
        self.assertEqual(self.call("kw_stock_count", key), [2, 0])
        self.assertEqual(self.call("kw_stock_reserve", key, "c", 2, 1), [1, 0])
        wait_until(lambda: self.call("kw_stock_reserve", key, "d", 2, 60000) == [1, 0], what="the reservation to expire")
        self.assertEqual(self.call("kw_stock_confirm", key, "c"), 0)
        self.assertEqual(self.call("kw_stock_release", key, "d"), 1)
        self.assertEqual(self.call("kw_stock_count", key), [2, 0])

    # ---- guards

    @pytest.mark.core
    def test_once(self):
        keys = ["{%s}payment" % tag for tag in self.tags()]

        def pay(client, number):
            return [self.call("kw_once_begin", key, "w%d" % number, 60000, client=client)[0] for key in keys]

        for states in zip(*self.run_concurrently(pay)):
            self.assertEqual(sorted(states), [b"busy"] * (CLIENTS - 1) + [b"run"])
        key = "{t}order"
        self.assertEqual(self.call("kw_once_begin", key, "a", 60000), [b"run", 60000])
        self.assertEqual(self.call("kw_once_end", key, "b", "r", 60000), 0)
        self.assertEqual(self.call("kw_once_cancel", key, "b"), 0)
        self.assertEqual(self.call("kw_once_cancel", key, "a"), 1)
        self.assertEqual(self.call("kw_once_begin", key, "b", 60000)[0], b"run")
        for _ in range(2):
            self.assertEqual(self.call("kw_once_end", key, "b", "paid", 60000), 1)
        self.assertEqual(self.call("kw_once_begin", key, "a", 60000), [b"done", b"paid"])
        self.assertEqual(self.call("kw_once_cancel", key, "b"), 0)

    @pytest.mark.core
    def test_compare(self):
        self.c.ok("SET", "lease", "mine")
        self.assertEqual(self.call("kw_extend_if", "lease", "yours", 60000), 0)
        self.assertEqual(self.c.ok("TTL", "lease"), -1)
        self.assertEqual(self.call("kw_extend_if", "lease", "mine", 60000), 1)
        self.assertTrue(30 < self.c.ok("TTL", "lease") <= 60)
        self.assertEqual(self.call("kw_delete_if", "lease", "yours"), 0)
        self.assertEqual(self.call("kw_delete_if", "lease", "mine"), 1)
        self.assertEqual(self.call("kw_delete_if", "lease", "mine"), 0)

    def test_fenced(self):
        """The value written with the highest token wins, regardless of arrival order."""
        key = "{t}balance {t}fence"

        def write(client, number):
            rng = random.Random(harness.SEED + number)
            tokens = [rng.randrange(1, 10**6) for _ in range(60)]
            for token in tokens:
                reply = client("FCALL", "kw_fenced", 2, *key.split(), token, "SET", token)
                self.assertTrue(reply == b"OK" or reply.code == "STALETOKEN", reply)
            return max(tokens)

        highest = max(self.run_concurrently(write))
        self.assertEqual(self.c.ok("GET", "{t}balance"), b"%d" % highest)
        self.assertEqual(self.call("kw_fenced", key, highest, "INCRBY", 5), highest + 5)
        reply = self.c("FCALL", "kw_fenced", 2, *key.split(), highest + 1, "LPUSH", "x")
        self.assertIsInstance(reply, ReplyError)
        self.assertEqual(self.c.ok("GET", "{t}fence"), b"%d" % highest)
