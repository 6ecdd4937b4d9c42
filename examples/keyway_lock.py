"""A Keyway lock that renews itself through any proxy, and reports a loss before its lease ends.

Copy this file into your application. It needs redis-py 4.1 or later. See docs/develop/locks.md.
"""

import threading
import time
import uuid

import redis

# These are fractions of the lease.
RENEW_AFTER = 0.2
LOST_AFTER = 0.8  # The rest of the lease is your time to stop working.
REPLY_TIMEOUT = 0.1

RETRY_DELAY = 0.05  # seconds
TRANSIENT_ERRORS = ("NOQUORUM", "INDOUBT", "TIMEOUT", "TRYAGAIN", "CLUSTERDOWN")
# redis-py removes the code from an error that has a class of its own. LOADING is a ConnectionError.
TRANSIENT_CLASSES = (redis.ConnectionError, redis.TimeoutError, redis.exceptions.TryAgainError, redis.exceptions.ClusterDownError)


class LockBusy(Exception):
    """Another owner holds the lock."""


class LockLost(Exception):
    """Another owner may hold the lock, or may get it soon."""


def is_transient(error):
    if isinstance(error, redis.AuthenticationError):
        return False
    return isinstance(error, TRANSIENT_CLASSES) or str(error).startswith(TRANSIENT_ERRORS)


class Proxies:
    """One connection, which moves to the next proxy after a failure. Not thread-safe."""

    def __init__(self, urls, timeout, options):
        options = {**options, "socket_timeout": timeout, "socket_connect_timeout": timeout}
        self._pools = [redis.ConnectionPool.from_url(url, **options) for url in urls]
        self._timeout = timeout
        self._connection = None

    def send(self, *command, wait=0):
        """Sends a command once, and returns its reply. `wait` is how many seconds the command may block."""
        try:
            if self._connection is None:
                pool = self._pools[0]
                self._connection = pool.connection_class(**pool.connection_kwargs)
                self._probe()
            return self._exchange(command, wait)
        except BaseException:
            self.close()
            self._pools.append(self._pools.pop(0))
            raise

    def _probe(self):
        """Avoids spending a long wait on a proxy that hangs. Any reply will do, because locks work without the shards."""
        try:
            self._exchange(["PING"], 0)
        except (redis.ResponseError, redis.BusyLoadingError):
            pass

    def _exchange(self, command, wait):
        self._connection.send_command(*command)
        if not self._connection.can_read(timeout=wait + self._timeout):
            raise redis.TimeoutError("The proxy did not respond.")
        return self._connection.read_response()

    def close(self):
        if self._connection is not None:
            self._connection.disconnect()
        self._connection = None


class KeywayLock:
    """One attempt to hold a lock. Create a new object for each attempt.

    `urls` lists the proxies, such as "rediss://user:password@10.0.0.1:7379", or only their load balancer. `lease` and `wait` are
    in seconds. `on_lost` is called at most once, in another thread. Other options, such as ssl_ca_certs, go to redis-py.
    """

    def __init__(self, urls, name, lease=30, wait=0, on_lost=None, **options):
        if isinstance(urls, str) or not urls:
            raise ValueError("Pass a list of one or more URLs.")
        self.name = name
        self.token = None  # for FENCED
        self.lost = threading.Event()
        self._lease, self._wait, self._on_lost = lease, wait, on_lost
        self._proxies = Proxies(urls, lease * REPLY_TIMEOUT, options)
        self._owner = None
        self._deadline = 0  # the monotonic time at which the lock counts as lost
        self._ended = threading.Event()  # by a release or a loss
        self._mutex = threading.Lock()  # decides which of the two comes first
        self._renewer = threading.Thread(target=self._keep_renewing, daemon=True)

    def __enter__(self):
        self.acquire()
        return self

    def __exit__(self, error_type, *_):
        if not self.release() and error_type is None:
            raise LockLost(self.name)

    @property
    def held(self):
        """Reads the clock, so it is also correct directly after the process has paused."""
        return not self._ended.is_set() and time.monotonic() < self._deadline

    def check(self):
        """Raises LockLost unless the lock is held. Call it before each step of your work."""
        if not self.held:
            raise LockLost(self.name)

    def acquire(self):
        """Returns the fencing token. Raises LockBusy, LockLost, or a RedisError if no proxy can serve the request."""
        if self._owner is not None:
            raise RuntimeError("Create a new KeywayLock for each attempt.")
        self._owner = str(uuid.uuid4())
        wait_until = time.monotonic() + self._wait
        try:
            token = self._retry(lambda: self._request(wait_until), self._wait + self._lease / 2)
            if token is None:
                raise LockBusy(self.name)
            # The lease began at some time during the wait. A renewal gives it a known start.
            self._deadline = self._retry(self._renew, self._lease / 2)
            self.check()
        except BaseException:
            self._ended.set()
            self._give_back()
            raise
        self.token = token
        self._renewer.start()
        threading.Thread(target=self._watch_deadline, daemon=True).start()
        return token

    def release(self):
        """Returns False if the lock had been lost. If no proxy responds, the lock expires with its lease."""
        with self._mutex:
            if self._renewer is None or self.token is None:
                return not self.lost.is_set()
            renewer, self._renewer = self._renewer, None
            if not self.held:
                self.lost.set()
            self._ended.set()
        if renewer is not threading.current_thread():
            renewer.join()
        self._give_back()
        return not self.lost.is_set()

    def _retry(self, attempt, seconds):
        give_up = time.monotonic() + seconds
        while True:
            try:
                return attempt()
            except redis.RedisError as error:
                if not is_transient(error) or time.monotonic() >= give_up:
                    raise
            time.sleep(RETRY_DELAY)

    def _send(self, subcommand, *options, wait=0):
        return self._proxies.send("LOCK", subcommand, self.name, "OWNER", self._owner, *options, wait=wait)

    def _request(self, wait_until):
        """With REQ, a repeated request returns the token of the first one."""
        wait = max(0, wait_until - time.monotonic())
        return self._send("ACQUIRE", "PX", round(self._lease * 1000), "WAIT", round(wait * 1000), "REQ", self._owner, wait=wait)

    def _renew(self):
        """Returns the new deadline, or 0 if the lock is lost."""
        sent = time.monotonic()
        is_renewed = self._send("RENEW", "PX", round(self._lease * 1000))
        return sent + self._lease * LOST_AFTER if is_renewed else 0

    def _give_back(self):
        try:
            self._retry(lambda: self._send("RELEASE", "ALL"), self._lease * 2 * REPLY_TIMEOUT)
        except redis.RedisError:
            pass  # The lease expires by itself.
        self._proxies.close()

    def _keep_renewing(self):
        delay = self._lease * RENEW_AFTER
        while not self._ended.wait(delay):
            try:
                deadline = self._renew()
            except redis.RedisError:
                delay = RETRY_DELAY
                continue
            if deadline and self.held:
                self._deadline, delay = deadline, self._lease * RENEW_AFTER
            else:
                self._lose()

    def _watch_deadline(self):
        """Has its own thread, because a renewal can block for longer than its timeout, as in a DNS lookup."""
        while self.held:
            self._ended.wait(self._deadline - time.monotonic())
        self._lose()

    def _lose(self):
        with self._mutex:
            if self._ended.is_set():
                return
            self._ended.set()
            self.lost.set()
        if self._on_lost:
            self._on_lost()
