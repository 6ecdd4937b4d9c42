"""The workloads for test_cost.py and `./dev bench cost`.

Each workload defines its connections and the commands that they send in one round. The proxy receives a round as a
single batch, so it always needs the same number of event loop iterations.
"""

import collections

import harness

CONNECTIONS = 50
SUBSCRIBERS = 20
KEYS = 500
BOARDS = 10
MEMBERS = 300
SMALL = b"v" * 64
LARGE = b"v" * 16384
LIMITER = (
    b"local n = redis.call('INCR', KEYS[1]) "
    b"if n == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end "
    b"return n <= tonumber(ARGV[2]) and 1 or 0"
)


class Connection:
    """Sends the same commands in every round, and expects a fixed number of replies without errors."""

    def __init__(self, client, commands, replies=None):
        self.client = client
        self.data = b"".join(harness.encode(*args) for args in commands)
        self.replies = len(commands) if replies is None else replies

    def send(self):
        if self.data:
            self.client.send(self.data)

    def receive(self):
        for _ in range(self.replies):
            reply = self.client.read()
            if isinstance(reply, harness.ReplyError):
                raise AssertionError("unexpected error reply during the measurement: %r" % reply)


class ConfigOverride:
    """Overrides a proxy setting until close(). It is wrapped as a connection, so it is restored with the workload."""

    def __init__(self, proxy, name, value):
        self.client = proxy.client()
        self.name = name
        _, self.before = self.client.ok("CONFIG", "GET", name)
        self.client.ok("CONFIG", "SET", name, value)

    def close(self):
        self.client.ok("CONFIG", "SET", self.name, self.before)
        self.client.close()


# setup(proxy) returns the connections and the units of work per round. `rounds` is the number of rounds per sample.
Row = collections.namedtuple("Row", "title unit setup rounds")


def clients(commands_of, connections=CONNECTIONS):
    """Returns a setup function in which connection n sends commands_of(n). A unit is one command."""

    def setup(proxy):
        conns = [Connection(proxy.client(), commands_of(n)) for n in range(connections)]
        return conns, sum(t.replies for t in conns)

    return setup


def key(n):
    return "key:%d" % (n % KEYS)


def slow_gets(proxy):
    """Sets up GETs that are all recorded in the slow log."""
    setting = ConfigOverride(proxy, "slowlog-log-slower-than", 0)
    conns, units = clients(lambda n: [("GET", key(n))])(proxy)
    return conns + [Connection(setting, [])], units


def pipelined_gets(n):
    return [("GET", key(32 * n + i)) for i in range(32)]


def pipelined_sets(n):
    return [("SET", key(32 * n + i), SMALL) for i in range(32)]


def database_gets(proxy):
    """Sets up the GETs of the row `get` in database 3."""
    conns, units = clients(lambda n: [("GET", key(n))])(proxy)
    for n, conn in enumerate(conns):
        conn.client.ok("SELECT", 3)
        conn.client.ok("SET", key(n), SMALL)
    return conns, units


def mget(n):
    return [["MGET"] + [key(10 * n + i) for i in range(10)]]


def leaderboard(n):
    board = "board:%d" % (n % BOARDS)
    return [("ZINCRBY", board, 1, "member:%d" % n), ("ZREVRANGE", board, 0, 9, "WITHSCORES")]


def limiter(proxy):
    with proxy.client() as c:
        digest = c.ok("SCRIPT", "LOAD", LIMITER)
    return clients(lambda n: [("EVALSHA", digest, 1, "limit:%d" % n, 1000, 1000000)])(proxy)


def stream(proxy):
    def commands_of(n):
        key = "stream:%d" % n
        read = ("XREADGROUP", "GROUP", "readers", "one", "COUNT", 1, "NOACK", "STREAMS", key, ">")
        return [("XADD", key, "MAXLEN", 100, "*", "field", SMALL), read]

    with proxy.client() as c:
        for n in range(CONNECTIONS):
            c("XGROUP", "CREATE", "stream:%d" % n, "readers", "$", "MKSTREAM")  # the group may already exist
    return clients(commands_of)(proxy)


def fan_out(proxy):
    """Sets up one publisher that sends 5 messages per round. A unit is one delivered message."""
    messages = 5
    conns = []
    for _ in range(SUBSCRIBERS):
        c = proxy.client()
        c.ok("SUBSCRIBE", "news")
        conns.append(Connection(c, [], messages))
    conns.append(Connection(proxy.client(), [("PUBLISH", "news", SMALL)] * messages))
    return conns, SUBSCRIBERS * messages


ROWS = {
    "get-alone": Row("GET 64 B, one connection", "request", clients(lambda n: [("GET", key(1))], 1), 100),
    "get": Row("GET 64 B", "request", clients(lambda n: [("GET", key(n))]), 20),
    "set": Row("SET 64 B", "request", clients(lambda n: [("SET", key(n), SMALL)]), 20),
    "get-pipeline": Row("GET 64 B, pipeline 32", "request", clients(pipelined_gets), 4),
    "set-pipeline": Row("SET 64 B, pipeline 32", "request", clients(pipelined_sets), 4),
    "get-database": Row("GET 64 B, database 3", "request", database_gets, 20),
    "mget": Row("Cross-slot MGET, 10 keys", "request", clients(mget), 10),
    "mget-many": Row("MGET of 2,000 keys", "request", clients(lambda n: [("MGET", *map(key, range(2000)))], 1), 2),
    "get-16k": Row("GET 16 KiB", "request", clients(lambda n: [("GET", "large:%d" % n)]), 10),
    "evalsha": Row("EVALSHA of a limiter", "request", limiter, 20),
    "leaderboard": Row("ZINCRBY, ZREVRANGE of 10", "request", clients(leaderboard), 10),
    "stream": Row("XADD, XREADGROUP", "request", stream, 10),
    "publish": Row("PUBLISH to %d subscribers" % SUBSCRIBERS, "delivery", fan_out, 20),
    "slowlog": Row("GET 64 B, all in the slow log", "request", slow_gets, 20),
}

# The system call counts of these workloads depend on when the nodes' replies arrive. They are reported but not checked.
TIMING_DEPENDENT_ROWS = ("mget-many",)


def fill(proxy):
    """Creates the keys that the workloads read."""
    with proxy.client() as c:
        for n in range(KEYS):
            c.ok("SET", key(n), SMALL)
        for n in range(CONNECTIONS):
            c.ok("SET", "large:%d" % n, LARGE)
        for n in range(BOARDS):
            c.ok("ZADD", "board:%d" % n, *(arg for m in range(MEMBERS) for arg in (m, "member:%d" % m)))
