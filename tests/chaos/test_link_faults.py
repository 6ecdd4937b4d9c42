"""
Migrates slots and changes key families while the metadata leader's commands are delayed and lost, and while it pauses.

Clients send random writes through the proxies, and repeat them on a plain server. No Redis node fails, so every reply must
match. After each operation, so must the data of every node, and also after all nodes have restarted from their append-only
files. KEYWAY_TEST_SECONDS sets the duration. The seed determines the writes and the faults, but not their interleaving.
"""

import collections
import contextlib
import functools
import itertools
import os
import random
import re
import threading
import time
import unittest

import pytest

import harness
import large_keys
import link_faults
import processes
import random_writes
from harness import ConnectionClosed, ReplyError, slot_of, to_bytes, wait_until
from meta_harness import SECRET, MetaCluster, pairs

SECONDS = int(os.environ.get("KEYWAY_TEST_SECONDS", 15))
RESTART_EVERY = 24  # operations
FAULTS_S = 8  # of one operation
FINISH_S = 90  # after its faults have stopped
TIMEOUT_S = FAULTS_S + FINISH_S  # of a request
CHANCES = (10, 30, 80)  # of one kind of fault in one operation, per 1,000 commands

# The prefixes of the stored names. Database 2 is distributed, and database 3 has one slot.
DATABASES = {0: b"", 2: b"<db2s>", 3: b"{db3q}"}
# A family is added, changed and removed. Each pattern comes with the replacement that yields its stored names.
FAMILIES = [("app:{*}:*", rb"app:{\1}:"), ("{app}:*", rb"{app}:\1:"), (None, rb"app:\1:")]

Space = collections.namedtuple("Space", "database prefixes")
# The keys of one command or transaction come from one space. Two prefixes make it cross-slot.
TAGGED, FAMILY, NUMBERED = Space(0, ("{a}", "{a}", "{b}")), Space(0, ("app:1:", "app:1:", "app:2:")), Space(3, ("", "app:1:"))
SPACES = (TAGGED, FAMILY, NUMBERED, Space(2, ("{a}", "app:1:")))
LARGE_SIZE = 2000  # elements, which is enough for a migration and a family change to copy a key in parts
CROWD = 500  # keys, which is enough for a migration to copy the small keys of their slot before it opens
LARGE_KINDS = dict(zip(large_keys.TYPES, ("sorted-set", "set", "hash", "list", "string", "stream")))

GENERIC_SCRIPT = "return redis.pcall(unpack(ARGV))"
COUNTING_SCRIPTS = ("return redis.call('INCR', KEYS[1])", "return redis.pcall(ARGV[1], KEYS[1])")
CONTEXTS = ("alone", "in a script", "behind a script", "in MULTI", "in MULTI behind a script")


def comparable(reply):
    """Reduces an error to its code, because its text can name a script."""
    if isinstance(reply, list):
        return [comparable(item) for item in reply]
    return ReplyError(reply.code) if isinstance(reply, ReplyError) else reply


def show_keys(client, ending, where):
    """Returns a line for each key with this ending. A key that the node rejects shows the error."""
    keys = client("KEYS", b"*" + ending)
    if isinstance(keys, ReplyError):
        return ["  %s: %r" % (where, keys)]
    return ["  %s: %r %.200r" % (where, key, client.pipeline([(read, key) for read in ("TYPE", "PEXPIRETIME", "DUMP")])) for key in sorted(keys)]


class Writer:
    """Writes to its own keys through a proxy, and repeats each pipeline on the plain server."""

    def __init__(self, test, number, large_space):
        self.catalog, self.succeeded, self.number = test.catalog, test.succeeded, number
        self.rng = random.Random(test.rng.random())
        self.proxy = test.proxies[number % len(test.proxies)].client(timeout=TIMEOUT_S)
        self.plain = test.plain.client()
        self.large_space, self.large = large_space, []
        self.history = collections.deque(maxlen=5000)

    def close(self):
        self.proxy.close()
        self.plain.close()

    def key(self, prefix, kind, number):
        return "%sw%d:%s:%d" % (prefix, self.number, kind, number)

    def random_key(self, space, kind):
        large = [value.key for value in self.large if LARGE_KINDS[type(value)] == kind and space is self.large_space]
        if large and self.rng.random() < 0.1:
            return large[0]
        return self.key(self.rng.choice(space.prefixes), kind, self.rng.randrange(2))

    def send(self, database, commands):
        """Returns the replies. SPOP is repeated as the SREM of what it has returned."""
        commands = [("SELECT", database), *commands]
        sent = time.strftime("%H:%M:%S"), time.monotonic()
        replies = self.proxy.pipeline(commands)
        context = "%s, %d ms, database %d" % (sent[0], 1000 * (time.monotonic() - sent[1]), database)
        self.history.extend((context, command, reply) for command, reply in zip(commands, replies))
        repeated, expected = list(commands), list(replies)
        for at, (command, reply) in enumerate(zip(commands, replies)):
            if command[0] == "spop" and reply and not isinstance(reply, ReplyError):
                members = reply if isinstance(reply, list) else [reply]
                repeated[at], expected[at] = ("SREM", command[1], *members), len(members)
        for command, got, want in zip(commands, expected, self.plain.pipeline(repeated)):
            if comparable(got) != comparable(want):
                keys = [word for word in map(to_bytes, command) if re.search(rb"w\d:", word)]
                difference = "database %d: %.400r\n  Keyway: %.400r\n  plain:  %.400r" % (database, command, got, want)
                pipeline = ["  %.250r -> %.100r" % pair for pair in zip(commands, replies)]
                raise AssertionError("\n".join([difference, "The pipeline:", *pipeline, self.recent(keys)]))
        return replies[1:]

    def recent(self, endings):
        """Lists the commands on keys with these endings. A long time in a pipeline shows that it has waited for a move."""
        is_related = lambda command: any(to_bytes(word).endswith(tuple(endings)) for word in command)
        related = ["  %s: %.250r -> %.60r" % entry for entry in self.history if is_related(entry[1])]
        return "\n".join(["The last commands on these keys:", *related[-40:]])

    def refill(self, kinds):
        for space in SPACES:
            keys = itertools.product(sorted(set(space.prefixes)), kinds, range(2))
            self.send(space.database, [command for prefix, kind, n in keys for command in random_writes.refill(kind, self.key(prefix, kind, n), n)])

    def refill_large(self, types):
        """Replaces the large keys with new ones of these types."""
        database, prefix = self.large_space.database, self.large_space.prefixes[0]
        self.send(database, [("DEL", value.key) for value in self.large])
        self.large = [kind(self.key(prefix, "large" + kind.__name__, 0), LARGE_SIZE, self.rng.random()) for kind in types]
        for value in self.large:
            expiry = [("PEXPIREAT", value.key, random_writes.ABSOLUTE_MS + self.rng.randrange(10**6))] * self.rng.randrange(2)
            self.send(database, value.fill() + expiry)

    def in_context(self, context, call, space):
        """Returns the commands that make the call. The last reply is, or ends with, that of the call."""
        counter = self.key(space.prefixes[0], "counter", 0)
        script = ("EVAL", self.rng.choice(COUNTING_SCRIPTS), 1, counter, "INCR")
        if context == "behind a script":
            return [script, call.argv]
        is_impossible = context == "in a script" and call.changes_database
        if context == "alone" or call.name == "spop" or is_impossible:
            return [call.argv]
        if context == "in a script":
            return [("EVAL", GENERIC_SCRIPT, len(call.keys), *call.keys, *call.argv)]
        return [("MULTI",), script if "script" in context else ("INCR", counter), call.argv, ("EXEC",)]

    def write(self, mix):
        rng, space = self.rng, self.rng.choice(mix.spaces)
        commands, calls = [], {}
        for _ in range(rng.choice((1, 2, 5, 10))):
            missing = [name for name in mix.allowed if not self.succeeded[name]]
            name = rng.choice(missing if missing and rng.random() < 0.5 else mix.names)
            kind = random_writes.kind_of(self.catalog.specs[name])
            kind = rng.choice(self.catalog.kinds) if kind == "generic" else kind
            call = random_writes.Call(rng, self.catalog, name, functools.partial(self.random_key, space, kind), list(DATABASES))
            if call.keys and "large" not in call.keys[0] and rng.random() < 0.1:
                commands += random_writes.refill(kind, call.keys[0], rng.randrange(10))
            commands += self.in_context(rng.choice(mix.contexts), call, space)
            calls[len(commands) - 1] = name
        replies = self.send(space.database, commands)
        for at, name in calls.items():
            reply = replies[at][-1] if commands[at] == ("EXEC",) and isinstance(replies[at], list) else replies[at]
            self.succeeded[name] += not isinstance(reply, ReplyError)
        if rng.random() < 0.3:
            self.send(self.large_space.database, rng.choice(self.large).write())

    def write_until(self, stop, mix):
        while not stop.wait(0.002):
            self.write(mix)


class Mix:
    """The commands and contexts of one operation. With all of them at once, one write would often repair the loss of another."""

    def __init__(self, rng, catalog, focus):
        self.spaces = SPACES + (focus,) * 2 * len(SPACES)  # most writes go to the keys that move
        self.allowed = list(catalog.specs)
        self.names = rng.sample(self.allowed, len(self.allowed) // rng.choice((1, 2, 4)))
        self.contexts = rng.sample(CONTEXTS, rng.randint(1, len(CONTEXTS)))


class Faults:
    """Injects faults into one operation for a while, and resumes a leader that has paused once it has a successor."""

    def __init__(self, test, kinds):
        self.meta, self.plan = test.meta, test.plan
        self.seed, self.chances = test.rng.randrange(1 << 31), {kind: test.rng.choice(CHANCES) for kind in kinds}
        self.resume_after_s = test.rng.choice((0, 3 * test.rng.random(), 3 * test.rng.random(), FAULTS_S))
        self.ends = time.monotonic() + FAULTS_S
        self.finished = threading.Event()

    def start(self, pauses):
        if time.monotonic() >= self.ends:
            return
        self.plan.set({kind: chance for kind, chance in self.chances.items() if pauses or kind not in link_faults.PAUSES}, seed=self.seed)

    def outlast_pause(self):
        paused = None
        while not paused and not self.finished.wait(0.02) and time.monotonic() < self.ends:
            paused = next(filter(link_faults.has_paused, self.meta.nodes), None)
        if not paused:
            return
        self.start(pauses=False)  # a second pause would leave no quorum
        paused.frozen = True
        self.meta.wait_leader(other_than=paused, timeout=FINISH_S)
        self.finished.wait(self.resume_after_s)
        paused.cont()

    def supervise(self):
        try:
            self.outlast_pause()
            self.finished.wait(self.ends - time.monotonic())
        finally:
            self.plan.clear()
        # A node may have chosen to pause just before the plan was cleared.
        while True:
            has_finished = self.finished.wait(0.1)
            for node in filter(link_faults.has_paused, self.meta.nodes):
                node.cont()
            if has_finished:
                return


@pytest.mark.checker
@pytest.mark.core
@pytest.mark.long
@pytest.mark.release_only
class LinkFaults(unittest.TestCase):
    TEST_TIMEOUT = SECONDS + 600

    def setUp(self):
        self.rng = random.Random(harness.SEED)
        self.plain = harness.Server(config={"hz": 100}).start()  # blocking commands time out sooner
        self.catalog = random_writes.Catalog(self.plain)
        self.cluster = harness.Cluster(2, 1, 60000)
        self.addCleanup(self.cluster.stop)
        self.plan = link_faults.Plan()
        # No delay may cause a failover, which could lose writes. A key of 25 KB counts as large.
        directives = {"down-after": 60000, "busy-timeout": 60000, "election-timeout": 1000, "disk-timeout": 60000}
        directives.update({"move-max-block-ms": 1, "move-max-p99-ms": 0})
        self.meta = MetaCluster(3, directives, env=self.plan.env)
        self.addCleanup(self.meta.close)
        self.addCleanup(lambda: [node.cont() for node in self.meta.nodes])
        self.meta.attach(self.cluster)
        self.meta.leader().keyway("PUT", "config", "databases-spread", 2)
        directives = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "databases-spread": 2, "workers": 1, "request-timeout": TIMEOUT_S * 1000}
        self.proxies = [harness.Proxy(None, directives) for _ in range(2)]
        for proxy in self.proxies:
            self.addCleanup(proxy.stop)
            wait_until(lambda proxy=proxy: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")
        self.succeeded, self.operations = collections.Counter(), collections.Counter()
        self.writers = [Writer(self, number, space) for number, space in enumerate((TAGGED, FAMILY, NUMBERED))]
        for writer in self.writers:
            self.addCleanup(writer.close)
        self.families = itertools.cycle(FAMILIES)
        self.pattern, self.replacement = FAMILIES[-1]
        self.began = time.monotonic()

    def note(self, text):
        print("%6.1f s  %s" % (time.monotonic() - self.began, text), flush=True)

    def ask(self, *args):
        """Runs a KEYWAY subcommand on the leader, which may pause at any time."""
        with self.meta.leader(timeout=FINISH_S).raw(timeout=2) as c:
            return c.ok("KEYWAY", *args)

    # ---- explaining a finding

    def trace(self, keys):
        """Shows the value of each key wherever it is stored, with any prefix or hash tag, and the last commands on it."""
        lines = []
        for ending in sorted({re.search(rb"w\d:.*|$", key)[0] for key in keys} - {b""})[:5]:
            lines.append("The keys that end with %r:" % ending)
            for node in self.cluster.nodes:
                with node.client() as c:
                    c("READONLY")
                    lines += show_keys(c, ending, "%s (%s)" % (node.addr, node.info("replication")["role"]))
            with self.plain.client() as c:
                for database in DATABASES:
                    c.ok("SELECT", database)
                    lines += show_keys(c, ending, "the plain server's database %d" % database)
            lines.append(self.writers[int(ending[1:2])].recent([ending]))
        return "\n".join(lines)

    def print_state(self):
        """Prints what a rerun would not repeat, because it depends on timing."""
        self.note("FAILED with the family %s, after these faults: %s" % (self.pattern, dict(link_faults.injected(self.meta))))
        logs = {"metadata node %d" % node.id: node.log() for node in self.meta.nodes}  # each may have been the leader
        logs.update({"proxy %d" % number: proxy.log() for number, proxy in enumerate(self.proxies)})
        for node in self.cluster.nodes:
            if not node.alive():
                logs["%s, which has exited with %s" % (node.addr, node.proc.returncode)] = processes.read_logs([node.log_path])
        for name, log in logs.items():
            print("\n".join(["The end of the log of %s:" % name, *log.splitlines()[-60:]]))
        for node in self.cluster.nodes:
            with contextlib.suppress(OSError, ConnectionClosed):
                print("The families on %s: %r" % (node.addr, node("KW.FAMILIES", 0)))

    # ---- comparing the data

    def assert_same_keys(self, actual, expected, where):
        actual, expected = collections.Counter(actual), collections.Counter(list(expected))
        extra, missing = sorted(actual - expected), sorted(expected - actual)
        if extra or missing:
            self.fail("%s has other keys than the plain server.\nExtra: %r\nMissing: %r\n%s" % (where, extra, missing, self.trace(extra + missing)))

    def stored_name(self, database, key):
        return DATABASES[database] + key if database else re.sub(rb"^app:(\d+):", self.replacement, key)

    def expected_data(self):
        """Maps the stored names to the plain server's values, and in `names` to its keys. Checks what a proxy lists."""
        data, self.names = {}, {}
        with self.plain.client() as plain, self.proxies[0].client(timeout=TIMEOUT_S) as proxy:
            for database in DATABASES:
                keys, listed = (c.pipeline([("SELECT", database), ("KEYS", "*")])[1] for c in (plain, proxy))
                self.assert_same_keys(listed, keys, "Keyway, in database %d," % database)
                for key, value in random_writes.describe(plain, keys).items():
                    stored = self.stored_name(database, key)
                    data[stored], self.names[stored] = value, (database, key)
        return data

    def compare_node(self, node, expected, is_copy):
        with node.client() as c:
            c.ok("READONLY")
            self.assert_same_keys([key for key in c.ok("KEYS", "*") if not key.startswith(b"keyway:")], expected, node.addr)
            actual = random_writes.describe(c, sorted(expected))
        part = random_writes.replicated_part if is_copy else lambda value: value
        for key, want in expected.items():
            difference = large_keys.difference(part(actual[key])[:2], part(want)[:2])
            if not difference and not random_writes.same_expiries(actual[key].expiries, want.expiries, TIMEOUT_S * 1000):
                difference = "expiry times", large_keys.difference(actual[key].expiries, want.expiries)
            if difference:
                self.fail("%r on %s (first) differs from the plain server: %s\n%s" % (key, node.addr, difference, self.trace([key])))

    def owners(self):
        """Returns the primary of each slot."""
        ranges = wait_until(lambda: self.ask("SLOTS"), FINISH_S, "the slot map")
        owners = {slot: place[2] for first, last, place, *_ in ranges for slot in range(first, last + 1)}
        nodes = {node.id.encode(): node for node in self.cluster.nodes}
        return [nodes[owners[slot]] for slot in range(harness.SLOTS)]

    def migration_events(self, after=0):
        events = map(pairs, wait_until(lambda: [self.ask("HISTORY", "AFTER", after, "COUNT", 10**6)], FINISH_S, "the history")[0])
        return [event for event in events if event["type"] in ("migration-started", "migration-finished")]

    def compare(self, has_restarted=False):
        owners, expected = self.owners(), self.expected_data()
        for primary in self.primaries():
            (replica,) = self.cluster.replicas_of(primary, at=primary)
            offset = int(primary.info("replication")["master_repl_offset"])
            wait_until(lambda: int(replica.info("replication")["master_repl_offset"]) >= offset, 30, "the replica to catch up")
            for node, is_copy in ((primary, has_restarted), (replica, True)):
                self.compare_node(node, {key: value for key, value in expected.items() if owners[slot_of(key)] is primary}, is_copy)

    def primaries(self):
        return [node for node in self.cluster.nodes if node.info("replication")["role"] == "master"]

    def restart_all_nodes(self):
        self.note("Restarting all nodes")
        for node in self.cluster.nodes:
            wait_until(lambda node=node: node.info("persistence")["aof_buffer_length"] == "0", 30, "the append-only file to be written")
        for node in self.cluster.nodes:
            node.freeze()
        for node in self.cluster.nodes:
            node.kill()
        self.cluster.heal()
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 2, 60, "the replicas to reconnect")
        self.meta.wait_in_sync()

    def refill(self):
        for c in (self.writers[0].proxy, self.writers[0].plain):
            c.ok("FLUSHALL")
        for writer in self.writers:
            writer.refill(self.catalog.kinds)
        self.writers[0].send(NUMBERED.database, [("SET", "x:w0:crowd:%d" % n, n) for n in range(CROWD)])
        self.refill_large()
        self.expected_data()

    def refill_large(self):
        for writer in self.writers:
            writer.refill_large(large_keys.TYPES)

    # ---- the operations

    def request_migration(self, space):
        """Returns the slots and their target."""
        tag = self.stored_name(space.database, to_bytes(space.prefixes[0]))
        owners = self.owners()
        source = owners[slot_of(tag)]
        (target,) = set(self.primaries()) - {source}
        used = sorted({slot_of(key) for key in self.names if owners[slot_of(key)] is source})
        slots = sorted({slot_of(tag), *self.rng.sample(used, self.rng.randint(0, min(len(used), 10)))})
        self.note("Migrating %s from %s to %s" % (slots, source.addr, target.addr))
        request = ("RESHARD", "SLOTS", ",".join(map(str, slots)), "FROM", source.id, "TO", target.id)
        self.meta.leader().keyway(*request)
        return slots, target

    def migrate(self, faults, space):
        """Migrates the space's main slot to the other shard, with some other slots that have keys."""
        last_event = max((event["id"] for event in self.migration_events()), default=0)
        calls = {node: (node.calls("kw.parts"), node.calls("rename")) for node in self.primaries()}
        faults.start(pauses=False)  # the request must get its reply
        slots, target = wait_until(lambda: self.request_migration(space), TIMEOUT_S, "the migration to start")
        faults.start(pauses=True)
        outcome = wait_until(lambda: self.migration_events(last_event)[1:], TIMEOUT_S, "the migration to finish")[0]
        self.assertIn("(slots: %d of %d," % (len(slots), len(slots)), outcome["message"])
        owners = self.owners()
        self.assertEqual([slot for slot in slots if owners[slot] is not target], [], "these slots have not moved")
        parts, renames = calls[target]
        self.operations["migration"] += 1
        self.operations["part of a large key"] += target.calls("kw.parts") - parts
        self.operations["batch of renamed copies"] += target.calls("rename") - renames >= 100

    def change_family(self, faults, _):
        """Repeats the change as an operator would, for as long as its error says so."""
        pattern, replacement = next(self.families)
        request = ["SET", "app", pattern] if pattern else ["DEL", "app"]
        is_forced = self.rng.random() < 0.25
        faults.start(pauses=True)
        with self.rng.choice(self.proxies).client(timeout=TIMEOUT_S) as c:
            while True:
                self.note("KEYWAY FAMILY " + " ".join(request + ["FORCE"] * is_forced))
                reply = c("KEYWAY", "FAMILY", *request, *["FORCE"] * is_forced)
                if reply == b"OK":
                    break
                self.note(reply.text)
                self.assertRegex(reply.text, "^INDOUBT|Try again|Add FORCE")
                self.assertLess(time.monotonic(), faults.ends + FINISH_S, "the change still fails long after the faults have stopped")
                is_forced |= "Add FORCE" in reply.text
        wait_until(lambda: self.ask("GET", "families", "change") is None, TIMEOUT_S, "the change to finish")
        self.pattern, self.replacement = pattern, replacement
        self.operations["family " + (pattern or "removal")] += 1

    def run_operation(self, operation, focus, *args):
        # A kind of fault that has not fired yet is always included.
        fired = link_faults.injected(self.meta)
        faults = Faults(self, [kind for kind in link_faults.KINDS if self.rng.random() < 0.35 or not fired[kind]])
        mix, stop = Mix(self.rng, self.catalog, focus), threading.Event()
        workers = [harness.Worker(writer.write_until, stop, mix) for writer in self.writers]
        supervisor = harness.Worker(faults.supervise)
        try:
            operation(faults, focus, *args)
        finally:
            stop.set()
            faults.finished.set()
            supervisor.finish()
            for worker in workers:
                worker.finish(TIMEOUT_S)
        self.note("Comparing")
        self.compare()

    def schedule(self):
        """Yields operations. Each round adds, changes and removes the family, and migrates two spaces, one there and back."""
        spaces = (TAGGED, NUMBERED)
        while True:
            operations = [functools.partial(self.run_operation, self.change_family, FAMILY)] * len(FAMILIES)
            operations += [functools.partial(self.run_operation, self.migrate, space) for space in (*spaces, self.rng.choice(spaces))]
            self.rng.shuffle(operations)
            yield from operations
            self.refill_large()  # the writes have shrunk or deleted some

    def gaps(self):
        """Returns what the run has not covered yet."""
        fired = link_faults.injected(self.meta)
        gaps = ["the fault " + kind for kind in link_faults.KINDS if not fired[kind]]
        wanted = ["part of a large key"]
        wanted += ["batch of renamed copies"] * ("valkey_version" not in self.plain.info("server"))
        gaps += ["one " + name for name in wanted if not self.operations[name]]
        return gaps + ["a successful " + name.upper() for name in self.catalog.specs if not self.succeeded[name]]

    def test_migrations_and_family_changes(self):
        try:
            self.run_schedule()
        except Exception:
            self.print_state()
            raise

    def run_schedule(self):
        first_round, extra_operations = len(FAMILIES) + 3, 20
        self.note("KEYWAY_TEST_SEED=%d on %s" % (harness.SEED, harness.server_release()))
        self.refill()
        for count, operation in enumerate(self.schedule(), 1):
            operation()
            if count >= first_round and time.monotonic() > self.began + SECONDS:
                extra_operations -= 1
                if not self.gaps() or not extra_operations:
                    break
            if count % RESTART_EVERY == 0:
                self.restart_all_nodes()
                self.compare(has_restarted=True)
                self.refill()
        self.restart_all_nodes()
        self.compare(has_restarted=True)

        self.note("Operations: %s" % dict(self.operations))
        self.note("Faults: %s" % dict(link_faults.injected(self.meta)))
        self.note("%d successful calls of %d write commands" % (self.succeeded.total(), len(self.catalog.specs)))
        self.note("Never succeeded: %s" % [name for name in self.catalog.specs if not self.succeeded[name]])
        self.note("Not generated: %s" % random_writes.NOT_GENERATED)
        self.assertEqual(self.gaps(), [], "the run lacks these. For a command, see random_writes.py")
