"""A base class for tests that compare cross-slot execution with one plain server."""

import contextlib

import harness
import meta_harness
from harness import slot_of, wait_until

TRANSFER = "local from, to = KEYS[1], KEYS[2] redis.call('DECRBY', from, ARGV[1]) return redis.call('INCRBY', to, ARGV[1])"

# A worker compiles a new script on every call, then embeds it in the runtime, and finally forwards it without a
# coordinator. After this many calls, a script has gone through all stages. See lua/client_scripts/script_profile.h.
WARM_UP_CALLS = 10

# One key on each shard. Messages about these keys follow all earlier messages from that shard.
EVENT_MARKERS = (b"{a}events", b"{b}events", b"{c}events")
TRACKING_MARKERS = (b"{a}tracking", b"{b}tracking", b"{c}tracking")


def to_argv(step):
    return step.split() if isinstance(step, str) else step


def multi(*steps):
    return ("MULTI", *steps, "EXEC")


class ComparisonTest(harness.ReferenceTest):
    """Three shards with a metadata service, a proxy, and a standalone server (`reference`).

    The keys b, c and a are on shards 0, 1 and 2. The key f shares a shard with b, but not a slot.
    """

    NODE_TIMEOUT = 60000
    ATTACHED = True  # whether there is a metadata service
    WORKERS = 1  # each worker learns about scripts separately
    SHARED_SETTINGS = {}  # proxy directives that the metadata service must also store

    @classmethod
    def setUpClass(cls):
        # The timeout also runs while a request waits in its pipeline.
        cls.DIRECTIVES = {"workers": cls.WORKERS, "request-timeout": 60000, **cls.SHARED_SETTINGS}
        if cls.ATTACHED:
            cls.meta = meta_harness.MetaCluster(1)
            cls.addClassCleanup(cls.meta.close)
            for name, value in cls.SHARED_SETTINGS.items():
                cls.meta.leader().keyway("PUT", "config", name, value)
            cls.DIRECTIVES.update({"meta-secret": meta_harness.SECRET, "meta-nodes": cls.meta.addresses()})
        super().setUpClass()
        if cls.ATTACHED:
            cls.meta.attach(cls.cluster)
            wait_until(lambda: cls.proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes to be enabled")

    def setUp(self):
        self.c = self.client()
        self.c.ok("FLUSHALL")
        self.reference("FLUSHALL")

    def tearDown(self):
        def leftovers():
            return [key for node in self.cluster.nodes for kind in ("locks", "txn:*", "tmp:*", "large:*") for key in node("KEYS", "keyway:{*}" + kind)]

        wait_until(lambda: not leftovers(), 10, "all locks, records and temporary keys to be deleted")

    @contextlib.contextmanager
    def both(self, resp):
        """Yields a connection to the proxy and one to the plain server, after flushing both."""
        with self.proxy.client() as proxy, self.reference.client() as plain:
            for c in (proxy, plain):
                self.assertNoErrors(c.pipeline([("FLUSHALL",), ("HELLO", resp)]))
            yield proxy, plain

    def compare(self, proxy, plain, steps):
        """Returns a description of each step whose replies differ in any byte."""
        differences = []
        for step in steps:
            for c in (proxy, plain):
                reply = c(*to_argv(step))
                while isinstance(reply, harness.Push):
                    reply = c.read()
            if proxy.raw != plain.raw:
                differences.append("%.300r\n    proxy: %.400r\n    plain: %.400r" % (step, proxy.raw, plain.raw))
        return differences

    def assertSameReplies(self, *steps):
        """Runs the steps on empty databases in RESP2 and RESP3. A step is a list of arguments, or a string to split."""
        for resp in (2, 3):
            with self.both(resp) as (proxy, plain):
                differences = self.compare(proxy, plain, steps)
            if differences:
                self.fail("RESP%d replies differ:\n%s" % (resp, "\n".join(dict.fromkeys(differences))))

    def configure(self, server, name, value):
        """Changes a setting of the proxy or of a server until the end of the test."""
        c = server.client()
        self.addCleanup(c.close)
        self.addCleanup(c.ok, "CONFIG", "SET", *c.ok("CONFIG", "GET", name))
        c.ok("CONFIG", "SET", name, value)

    def node_of(self, key):
        return self.cluster.owner(slot_of(key))

    def block(self, *command):
        """Returns a new client that is blocked in the command."""
        c, before = self.client(), int(self.proxy.info("clients")["blocked_clients"])
        c.id = c.ok("CLIENT", "ID")
        c.cmd(*command)
        wait_until(lambda: int(self.proxy.info("clients")["blocked_clients"]) > before, 10, "the client to block")
        return c


class EventLog:
    """Collects the keyspace notifications of the proxy or the plain server."""

    def __init__(self, test, server):
        self.listener, self.writer = server.client(), server.client()
        test.addCleanup(self.listener.close)
        test.addCleanup(self.writer.close)
        self.listener.ok("PSUBSCRIBE", "__keyevent@0__:*")

    def take(self):
        """Returns each key's events since the last call. Events of different shards have no defined order."""
        self.writer.pipeline([command for key in EVENT_MARKERS for command in (("SET", key, 1), ("DEL", key))])
        events = {}
        while not all("del" in events.get(key, ()) for key in EVENT_MARKERS):
            _, _, channel, key = self.listener.read()
            events.setdefault(key, []).append(channel.decode().split(":")[1])
        return {key: names for key, names in events.items() if key not in EVENT_MARKERS + TRACKING_MARKERS}


def take_invalidations(tracker, writer):
    """Returns the keys that have been invalidated for a RESP3 client with CLIENT TRACKING. None stands for a flush."""
    keys = set()
    for key in TRACKING_MARKERS:
        reply = tracker("EXISTS", key)
        while isinstance(reply, harness.Push):
            keys.update(reply[1] or [None])
            reply = tracker.read()
        writer.pipeline([("SET", key, 1), ("DEL", key)])
        while key not in keys:
            keys.update(tracker.read()[1] or [None])
    return keys - set(TRACKING_MARKERS)
