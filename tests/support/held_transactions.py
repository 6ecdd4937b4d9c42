"""
A base class for tests of cross-slot transactions that are in progress.

The tests stop a transaction at a known step. A frozen replica holds it after a step on that shard, because every step
must be replicated before the next one. CLIENT PAUSE holds it before a step. A shard that Keyway fails over stops waiting
for that replica after a second. Most tests therefore deny the metadata service CLUSTER FAILOVER, which leaves the shards to
Redis Cluster, and promote replicas themselves.

A strict client's plain MULTI is a queued batch, which has other steps. So the client of a held transaction opts out, while
the clients that meet its locks keep the default.
"""

import harness
from harness import encode, wait_until
from meta_harness import SECRET, MetaCluster, pairs

NEVER_MS = 600000
LIMITED_USER = "cannot-promote"
HOME, PARTICIPANT, OTHER = range(3)
TRANSFER = "redis.call('DECRBY', KEYS[1], 30) return redis.call('INCRBY', KEYS[2], 30)"
# The last call makes a third hop, back on the home shard.
UNDECLARED_TRANSFER = "redis.call('DECRBY', KEYS[1], 10) redis.call('INCRBY', ARGV[1], 30) return redis.call('DECRBY', KEYS[1], 20)"
PEEK = "redis.call('KW.ENTER') return redis.call('GET', ARGV[1])"
ENTER_AND_CALL = "redis.call('KW.ENTER') return redis.call(unpack(ARGV))"


def multi(*commands):
    return [("MULTI",), *commands, ("EXEC",)]


def send(client, commands):
    """Sends a pipeline, and returns a function that reads the reply to its last command."""
    client.send(b"".join(encode(*command) for command in commands))
    return lambda: client.read_n(len(commands))[-1]


def opt_out(client):
    """Lets the client's MULTIs take the steps that scripts and watched transactions take."""
    client.ok("KEYWAY", "CONSISTENCY", "PER-SLOT")
    return client


def error_replies(node):
    return int(node.info("stats")["total_error_replies"])


def blocked_clients(node):
    return int(node.info("clients")["blocked_clients"])


def break_sealed_connections(node):
    """Closes the proxies' connections whose last command was a seal. Those include every one with an unconfirmed reply."""
    lines = node("CLIENT", "LIST", "TYPE", "normal").splitlines()
    ids = [line.split()[0].removeprefix(b"id=") for line in lines if b" cmd=kw.endmark " in line]
    assert ids, lines
    for client_id in ids:
        node("CLIENT", "KILL", "ID", client_id)


def has_record(node):
    return bool(node("KEYS", "keyway:{*}txn:*"))


def record_field(node, field):
    """Returns a field of the node's only transaction record, or None."""
    names = node("KEYS", "keyway:{*}txn:*")
    return node("EVAL", ENTER_AND_CALL, 0, "HGET", names[0], field) if names else None


def has_locks(node):
    return bool(node("KEYS", "keyway:{*}locks"))


def add_limited_user(node):
    node("ACL", "SETUSER", LIMITED_USER, "on", ">" + node.password, "~*", "&*", "+@all", "-cluster|failover")


def is_left_to_redis(node):
    return node.info("keyway")["keyway_lease"] == "off" and node("CONFIG", "GET", "cluster-replica-no-failover")[1] == b"no"


class FaultTest(harness.ProxyTest):
    """
    `proxy` survives every test. A test that kills a proxy starts a second one, `coordinator`. Only then can a proxy take
    over a transaction that is merely slow, which loses its reply.
    """

    REPLICAS = 1
    NODE_TIMEOUT = NEVER_MS
    KEYWAY_FAILS_OVER = False

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.pooled_cluster()
        settings = {"down-after": 60000}
        if not cls.KEYWAY_FAILS_OVER:
            settings["cluster-username"] = LIMITED_USER
            for node in cls.cluster.nodes:
                add_limited_user(node)
                cls.addClassCleanup(lambda node=node: node.alive() and node("ACL", "DELUSER", LIMITED_USER))
        cls.meta = MetaCluster(1, settings)
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        if not cls.KEYWAY_FAILS_OVER:
            wait_until(lambda: all(map(is_left_to_redis, cls.cluster.nodes)), 30, "the shards to be left to Redis Cluster")
        cls.DIRECTIVES = {"workers": 1, "meta-secret": SECRET, "meta-nodes": cls.meta.addresses(), "request-timeout": NEVER_MS}
        cls.proxy = cls.ready_proxy()

    @classmethod
    def ready_proxy(cls, **directives):
        proxy = harness.Proxy(None, {**cls.DIRECTIVES, **directives})
        touch = multi(*[("DEL", cls.cluster.key(shard, "unused")) for shard in range(3)])
        with proxy.client() as client:
            wait_until(lambda: client.pipeline(touch)[-1] == [0, 0, 0], 30, "cross-slot writes to be enabled")
        return proxy

    def setUp(self):
        wait_until(lambda: harness.replicas_online(self.cluster.nodes) == 3, 30, "the replicas to be online")
        self.home, self.participant = self.cluster.primary_of(HOME), self.cluster.primary_of(PARTICIPANT)
        primaries = (self.home, self.participant)
        wait_until(lambda: all(self.cluster.replicas_of(node) for node in primaries), 30, "gossip to report the replicas")
        self.replicas = {node: self.cluster.replicas_of(node)[0] for node in primaries}
        self.addCleanup(self.thaw, *self.replicas)
        self.a, self.b = self.cluster.key(HOME, "a"), self.cluster.key(PARTICIPANT, "b")
        self.transfers = {
            "MULTI": multi(("DECRBY", self.a, 30), ("INCRBY", self.b, 30)),
            "script": [("EVAL", TRANSFER, 2, self.a, self.b)],
            "script in hops": multi(("EVAL", TRANSFER, 2, self.a, self.b)),  # inside MULTI, it gets no copies
            "undeclared key": [self.with_token(UNDECLARED_TRANSFER, self.a, self.b)],
        }
        self.c = self.client()
        self.coordinator = None
        self.addCleanup(self.kill_coordinator)
        for commands in self.transfers.values():
            self.c.pipeline(commands)  # loads the scripts, which would otherwise take a step of its own
        self.reset()

    def with_token(self, script, key, *args):
        """Returns a call that takes the token at once, because it declares too many keys to run on copies."""
        unused = [self.cluster.key(OTHER, "unused%d" % number) for number in range(16)]
        return ("EVAL", script, 1 + len(unused), key, *unused, *args)

    def reset(self):
        self.c.ok("DEL", self.a, *self.c.ok("KEYS", "*"))  # FLUSHALL would briefly delay new transactions
        self.c.ok("MSET", self.a, 100, self.b, 100)

    def coordinator_client(self, **directives):
        self.coordinator = self.coordinator or self.ready_proxy(**directives)
        client = self.coordinator.client()
        self.addCleanup(client.close)
        return client

    def kill_coordinator(self):
        if self.coordinator:
            self.assertTrue(self.coordinator.alive(), self.coordinator.log()[-3000:])
            harness.stop_process(self.coordinator.proc)
        self.coordinator = None

    def freeze(self, *primaries):
        """Freezes the replicas of these primaries."""
        for primary in primaries:
            self.replicas[primary].freeze()

    def thaw(self, *primaries):
        for primary in primaries:
            if self.replicas[primary].frozen:
                self.replicas[primary].thaw()

    def cut_replication(self, primary):
        """The replica stays reachable, but gets no more writes."""
        self.replicas[primary]("CONFIG", "SET", "masterauth", "wrong")
        primary("CLIENT", "KILL", "TYPE", "replica")

    def hold_before_commit(self, commands):
        client = opt_out(self.coordinator_client())
        self.home("CLIENT", "PAUSE", NEVER_MS, "WRITE")
        self.addCleanup(self.home, "CLIENT", "UNPAUSE")
        send(client, commands)
        wait_until(lambda: has_locks(self.participant), what="the participant's lock")

    def hold_after_commit(self, commands, client=None, prepare=lambda: None):
        """Holds a transaction until thaw(self.home). Returns a function that reads its reply."""
        client = opt_out(client or self.client())
        for _ in range(10):
            prepare()
            self.freeze(self.home)
            reply = send(client, commands)
            wait_until(self.home.awaits_replicas, what="a step to wait for the replica")
            if has_record(self.home):
                return reply
            # On a slow host, the first attempt can miss its deadline and then waits without having committed.
            self.thaw(self.home)
            reply()
            self.reset()
        self.fail("the transaction never committed at its first attempt")

    def release_after_rejection(self, client, commands):
        """Sends commands that the participant must reject, and then lets the held transaction finish."""
        errors = error_replies(self.participant)
        reply = send(client, commands)
        wait_until(lambda: error_replies(self.participant) > errors, what="the participant to reject a command")
        self.thaw(self.home)
        return reply()

    def wait_for_credit(self):
        def credited():
            return self.participant("EVAL", PEEK, 0, self.b) == b"130"

        wait_until(credited, what="the participant to run its part")

    def wait_for_replicas(self):
        def healthy():
            nodes = [pairs(fields) for fields in self.meta.leader().keyway("NODES")]
            return sum(n["role"] == "replica" and n["reachable"] and not n["failed"] for n in nodes) == 3

        wait_until(healthy, 60, "all replicas to be reachable")

    def fail_over(self, primary):
        replica = self.replicas[primary]
        primary.kill()
        replica("CONFIG", "SET", "masterauth", replica.password)
        self.addCleanup(self.rejoin, primary)
        replica("CLUSTER", "FAILOVER", "TAKEOVER")

    def rejoin(self, node):
        node.start()
        if not self.KEYWAY_FAILS_OVER:
            add_limited_user(node)
        wait_until(lambda: node.info("replication").get("master_link_status") == "up", 60, "the node to rejoin")
        self.wait_for_replicas()

    def balances(self):
        """Waits until all transactions have finished, and returns the balances."""

        def finished():
            primaries = [self.cluster.primary_of(shard) for shard in range(3)]
            return not any(has_locks(node) or has_record(node) for node in primaries)

        wait_until(finished, 30, "all locks and records to be gone")
        return [int(self.c.ok("GET", key)) for key in (self.a, self.b)]
