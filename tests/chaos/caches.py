"""A client that caches values with CLIENT TRACKING. A lost or early invalidation leaves a stale value forever."""

import data
from harness import ConnectionClosed, Push, ReplyError, WaitTimeout, wait_until

INVALIDATION_TIMEOUT_S = 10


class CachingReader(data.Client):
    """Reads the shared counters, each only if it is not cached. The cache lasts as long as the connection."""

    PAUSE_S = 0.005

    def __init__(self, run, number):
        super().__init__(run, number)
        self.cache = None  # key: value; None until tracking is on

    def request(self, *command):
        """Applies the invalidations that precede the reply. Raises ConnectionClosed after dropping the connection."""
        try:
            reply = self.conn(*command)
            while isinstance(reply, Push):
                self.invalidate(reply[1])
                reply = self.conn.read()
        except TimeoutError:
            self.checker.fail(f"no reply within {data.REPLY_TIMEOUT_S} s: {command!r}")
        except (ConnectionClosed, OSError):
            pass
        else:
            return reply
        self.conn.close()
        self.conn = self.cache = None
        raise ConnectionClosed

    def invalidate(self, keys):
        if self.cache is not None:
            self.cache = {key: value for key, value in self.cache.items() if keys is not None and key not in keys}

    def start_tracking(self):
        self.request("HELLO", 3)
        if self.request("CLIENT", "TRACKING", "ON") == b"OK":
            self.cache = {}

    def read(self, key):
        if key in self.cache:
            self.request("PING")
            return
        value = self.request("GET", key)
        if not isinstance(value, ReplyError):
            self.cache[key] = value

    def step(self):
        try:
            if self.cache is None:
                self.start_tracking()
            else:
                self.read(b"{t%d}shared" % self.rng.randrange(data.TAGS))
        except ConnectionClosed:
            pass

    def stale_keys(self, c):
        try:
            self.request("PING")
        except ConnectionClosed:
            return []
        return [key for key, value in self.cache.items() if c.ok("GET", key) != value]

    def check(self, c):
        if self.cache is None or self.stop.is_set():
            return
        try:
            wait_until(lambda: not self.stale_keys(c), INVALIDATION_TIMEOUT_S, "the invalidations")
        except WaitTimeout:
            self.checker.fail(f"a client has cached stale values of {self.stale_keys(c)!r}")
