"""
The basis of the integration tests: real Redis servers and clusters, the proxy under test, a raw RESP client, and
wait_until() for synchronization.

A test class usually derives from ProxyTest, which provides a cluster and a proxy for the whole class. Servers run in
temporary directories on free loopback ports. processes.py supervises them and cleans up.

Cluster nodes have the production settings (node_settings.py), so they require a login. Server.client(), proxies, metadata
nodes and keyway-cli get it by default.

Environment variables:

    KEYWAY_BIN_DIR        Directory of the programs under test (default: build/bin)
    KEYWAY_TEST_BUSY      Run this many busy processes next to the tests, and fail if a silent primary is replaced
    KEYWAY_REDIS_SERVER   Server program for the shards (default: redis-server)
    KEYWAY_TEST_SEED      Seed for the randomized tests (default: a random seed)
    KEYWAY_TEST_SIZE      Factor applied to the number of random commands and queued jobs (default: 1)
    KEYWAY_TIME_SCALE     Factor applied to every timeout (default: 1, or 5 with a sanitizer)
    KEYWAY_KEEP=1         Keep the temporary directories and their logs
"""

import binascii
import contextlib
import fcntl
import functools
import os
import random
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
import unittest

import node_settings
import processes
from node_settings import ANONYMOUS_ACCESS, LOGIN, NO_LOGIN, NO_PERSISTENCE  # noqa: F401 (re-exported)
from processes import HOST, add_cleanup, stop_process, free_port, hold_port, spawn, temp_dir  # noqa: F401 (re-exported)

REPO = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
SLOTS = 16384
TCP_ESTABLISHED, TCP_CLOSE_WAIT = "01", "08"  # as in /proc/net/tcp
_START_DIRECTORY = os.getcwd()  # The tests run in another one.


# ---------------------------------------------------------------------------------------------- processes and time


def bin_path(name):
    """Returns the path of a program in the build under test."""
    directory = os.environ.get("KEYWAY_BIN_DIR") or os.path.join(REPO, "build", "bin")
    return os.path.join(_START_DIRECTORY, directory, name)


def redis_server():
    """Returns the server program that runs the shards."""
    return os.environ.get("KEYWAY_REDIS_SERVER", "redis-server")


@functools.cache
def newer_server(name):
    """The path of a tested release, such as "redis-8.8", installed if necessary. Skips the test if it is not available."""
    script = os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "tools", "servers.sh")
    result = subprocess.run(["bash", "-c", '. "$0" && server_path "$1"', script, name], capture_output=True, text=True)
    if result.returncode == 1:
        raise unittest.SkipTest(result.stderr.strip())
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


@functools.cache
def server_release():
    """The product and release of redis_server(), such as "redis-7.0" or "valkey-9.1"."""
    banner = subprocess.check_output([redis_server(), "--version"], text=True)
    return "-".join(re.match(r"(\w+) server v=(\d+\.\d+)", banner.lower()).groups())


def has_atomic_migration():
    """True if the tests run the servers' own atomic migration on redis_server()."""
    return server_release() in ("redis-8.8", "valkey-9.1")


def sanitizer_of(path):
    """Returns "address", "thread" or "", depending on the sanitizer runtime that is linked into a program."""
    try:
        with open(path, "rb") as f:
            image = f.read()
    except OSError:
        return ""
    if b"__asan_init" in image:
        return "address"
    if b"__tsan_init" in image:
        return "thread"
    return ""


_CLI = bin_path("keyway-cli")  # benchmarks later switch KEYWAY_BIN_DIR to the builds of other commits
SANITIZER = sanitizer_of(bin_path("keyway-proxy"))
TIME_SCALE = float(os.environ.get("KEYWAY_TIME_SCALE", "5" if SANITIZER else "1"))
PREVIOUS_BIN_DIR = os.environ.get("KEYWAY_PREVIOUS_BIN_DIR")  # the programs of the previous release
BUSY_PROCESSES = int(os.environ.get("KEYWAY_TEST_BUSY", 0))
SEED = int(os.environ.get("KEYWAY_TEST_SEED", "0")) or random.SystemRandom().randrange(1, 1 << 31)
SIZE = int(os.environ.get("KEYWAY_TEST_SIZE", "1"))

# Lua: busy(seconds) blocks a node for about that long. Since Redis 7.2, TIME is frozen during a script. Newer servers
# provide os.clock(). If neither clock advances, an iteration limit stops the loop.
LUA_BUSY = """
local function busy(seconds)
    local function now()
        local has, clock = pcall(function() return os.clock() end)
        if has then return clock end
        local time = redis.call('TIME')
        return time[1] + time[2] / 1e6
    end
    local began, steps = now(), 0
    repeat steps = steps + 1 until now() - began > seconds or (steps > seconds * 1e6 and now() == began)
end
"""


class Machine:
    """The network environment of a process: loopback by default. tests/chaos/net.py provides network namespaces."""

    host = HOST

    def spawn(self, *args, **kw):
        return spawn(*args, **kw)


LOCAL = Machine()


class WaitTimeout(AssertionError):
    """Raised when wait_until() times out."""


def busy_process():
    """Starts a process that uses all the CPU time that it gets."""
    return spawn([sys.executable, "-c", "while True: pass"], subprocess.DEVNULL, subprocess.DEVNULL)


def cpu_seconds(pid):
    """Returns the CPU time that a process has used. Unlike elapsed time, it does not grow while other processes run."""
    return time.clock_gettime(~pid << 3 | 2)  # the clock that clock_getcpuclockid(3) returns on Linux


def wait_until(cond, timeout=15.0, what=None):
    """Polls cond() until it is true, and returns its value. Connection errors and error replies count as false."""
    deadline = time.monotonic() + timeout * TIME_SCALE
    pause = 0.002
    last = None
    while True:
        try:
            last = cond()
            if last:
                return last
        except (OSError, ConnectionClosed, ReplyError) as e:
            last = e
        if time.monotonic() > deadline:
            raise WaitTimeout("timed out after %.1f s waiting for %s (last: %r)" % (timeout * TIME_SCALE, what or cond, last))
        time.sleep(pause)
        pause = min(pause * 1.5, 0.05)


def rss_kb(pid, field="VmRSS"):
    """Returns a process's resident memory in kB. Pass "VmHWM" for the peak."""
    with open("/proc/%d/status" % pid) as f:
        for line in f:
            if line.startswith(field + ":"):
                return int(line.split()[1])
    raise AssertionError("no %s for %d" % (field, pid))


# -------------------------------------------------------------------------------------------------- the raw client


class ConnectionClosed(Exception):
    """The peer closed the connection while a reply was expected."""


class ReplyError(Exception):
    """An error reply. Client.read() returns it as a value, and Client.ok() raises it."""

    def __init__(self, text):
        super().__init__(text)
        self.text = text

    @property
    def code(self):
        return self.text.split(" ", 1)[0]

    def __eq__(self, other):
        return isinstance(other, ReplyError) and self.text == other.text

    def __hash__(self):
        return hash(self.text)

    def __repr__(self):
        return "ReplyError(%r)" % self.text


class Status(bytes):
    """A simple string reply. Compares equal to bytes, but prints with a leading "+"."""

    def __repr__(self):
        return "+" + self.decode("latin1")


class Push(list):
    """A RESP3 out-of-band message."""


def to_bytes(value):
    if isinstance(value, bytes):
        return value
    return str(value).encode()


def encode(*args):
    """Encodes a command as a RESP array of bulk strings."""
    out = [b"*%d\r\n" % len(args)]
    for arg in args:
        arg = to_bytes(arg)
        out.append(b"$%d\r\n%s\r\n" % (len(arg), arg))
    return b"".join(out)


TLS_PORTS = {}  # port -> SSLContext that a Client uses for it; see tls_harness.py


class Client:
    """A blocking RESP client. Calling it sends one command and returns the reply. Errors are returned, not raised.

    read() returns the next reply, and `raw` holds the exact bytes of that reply.
    """

    def __init__(self, port, host=HOST, timeout=30.0, rcvbuf=None, password=None, tls=None, session=None, source=None, user=None):
        self.timeout = timeout * TIME_SCALE
        self.sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
        if rcvbuf:
            self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, rcvbuf)
        self.sock.settimeout(self.timeout)
        if source:
            self.sock.bind((source, 0))
        self.sock.connect((host, port))
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        tls = tls or TLS_PORTS.get(port)
        if tls:
            self.sock = tls.wrap_socket(self.sock, session=session)
        self.buf = bytearray()
        self.pos = 0
        self.raw = b""
        if password is not None:
            self.ok("AUTH", *([user] if user else []), password)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.sock.close()

    def reset(self):
        """Closes the connection with a TCP reset."""
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()

    def send(self, data):
        self.sock.sendall(data)

    def cmd(self, *args):
        self.send(encode(*args))

    def __call__(self, *args):
        self.cmd(*args)
        return self.read()

    def ok(self, *args):
        """Sends a command and returns the reply. Raises ReplyError on an error reply."""
        reply = self(*args)
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    def pipeline(self, commands):
        """Sends all commands, then reads all replies. The pipeline must fit in the socket buffers."""
        self.send(b"".join(encode(*c) for c in commands))
        return [self.read() for _ in commands]

    def _fill(self):
        try:
            chunk = self.sock.recv(262144)
        except ConnectionResetError:
            raise ConnectionClosed("reset by the peer")
        if not chunk:
            raise ConnectionClosed("closed by the peer; unread: %r" % bytes(self.buf[self.pos : self.pos + 200]))
        self.buf += chunk

    def _line(self):
        while True:
            end = self.buf.find(b"\r\n", self.pos)
            if end >= 0:
                line = bytes(self.buf[self.pos : end])
                self.pos = end + 2
                return line
            self._fill()

    def _exactly(self, n):
        while len(self.buf) - self.pos < n + 2:
            self._fill()
        data = bytes(self.buf[self.pos : self.pos + n])
        assert self.buf[self.pos + n : self.pos + n + 2] == b"\r\n", "bulk string is not terminated by CRLF"
        self.pos += n + 2
        return data

    def _value(self):
        line = self._line()
        kind, rest = line[:1], line[1:]
        if kind == b"+":
            return Status(rest)
        if kind == b"-":
            return ReplyError(rest.decode("latin1"))
        if kind == b":":
            return int(rest)
        if kind == b"$":
            return None if rest == b"-1" else self._exactly(int(rest))
        if kind == b"*":
            return None if rest == b"-1" else [self._value() for _ in range(int(rest))]
        if kind == b"_":
            return None
        if kind == b"#":
            return rest == b"t"
        if kind == b",":
            return float(rest)
        if kind == b"(":
            return int(rest)
        if kind == b"=":
            return self._exactly(int(rest))[4:]
        if kind == b"!":
            return ReplyError(self._exactly(int(rest)).decode("latin1"))
        if kind == b"~":
            return [self._value() for _ in range(int(rest))]
        if kind == b">":
            return Push(self._value() for _ in range(int(rest)))
        if kind == b"%":
            return [(self._value(), self._value()) for _ in range(int(rest))]
        raise AssertionError("not RESP: %r" % line[:200])

    def read(self, timeout=None):
        """Returns the next reply. Raises ConnectionClosed on EOF, and socket.timeout if no reply arrives in time."""
        if timeout is not None:
            self.sock.settimeout(timeout * TIME_SCALE)
        start = self.pos
        try:
            value = self._value()
        except BaseException:
            self.pos = start
            raise
        finally:
            if timeout is not None:
                self.sock.settimeout(self.timeout)
        self.raw = bytes(self.buf[start : self.pos])
        if self.pos > 1 << 16 or self.pos == len(self.buf):
            del self.buf[: self.pos]
            self.pos = 0
        return value

    def read_n(self, n):
        return [self.read() for _ in range(n)]

    def read_until_close(self, timeout=10.0):
        """Returns all remaining bytes up to EOF. Fails if the peer keeps the connection open."""
        self.sock.settimeout(timeout * TIME_SCALE)
        out = bytes(self.buf[self.pos :])
        self.buf, self.pos = bytearray(), 0
        try:
            while True:
                chunk = self.sock.recv(262144)
                if not chunk:
                    return out
                out += chunk
        except ConnectionResetError:
            return out
        except socket.timeout:
            raise AssertionError("connection still open after %g s, got %r" % (timeout, out[-300:]))

    def closed(self):
        """Returns True if the peer has closed the connection and no data is left on the socket. Does not block."""
        self.sock.setblocking(False)
        try:
            return self.sock.recv(1, socket.MSG_PEEK) == b""
        except BlockingIOError:
            return False
        except ConnectionError:
            return True
        finally:
            self.sock.settimeout(self.timeout)


def worker_of(client):
    """Returns the index of the proxy worker that serves this client."""
    line = client.ok("KEYWAY", "CLIENTS", "ID", client.ok("CLIENT", "ID"))
    return int(re.search(rb" worker=(\d+) ", line)[1])


def undelayed_scan(client, *args):
    """Returns the reply to SCAN. Repeats a slow call, because the proxy ends a page early if a shard takes 100 ms."""

    def attempt():
        started = time.monotonic()
        reply = client("SCAN", *args)
        return time.monotonic() - started < 0.09 and [reply]

    return wait_until(attempt, 30, "a SCAN that no shard delays")[0]


def _acknowledging_replicas(primary):
    """Writes to the primary and returns the number of replicas that acknowledge the write."""
    myself = next(line for line in primary("CLUSTER", "NODES").decode().split("\n") if "myself" in line)
    ranges = [tuple(map(int, (field + "-" + field).split("-")[:2])) for field in myself.split()[8:] if field[0] != "["]
    if not ranges:
        return 0
    key = next(key for key in map(str, range(1 << 20)) if any(first <= slot_of(key) <= last for first, last in ranges))
    with primary.client() as c:
        c.ok("EVAL", "redis.call('SET', KEYS[1], '') redis.call('DEL', KEYS[1])", 1, key)
        return c.ok("WAIT", 9, 20)


def replicas_online(nodes):
    """Returns the number of replicas that currently receive writes.

    INFO replication is not enough. After a diskless sync, the primary reports a replica as online but sends it nothing
    until its next acknowledgment, which can take a second.
    """
    return sum(_acknowledging_replicas(node) for node in nodes if node.info("replication")["role"] == "master")


def parse_info(text):
    """Parses an INFO reply into a dict of strings."""
    if isinstance(text, bytes):
        text = text.decode()
    return dict(line.split(":", 1) for line in text.split("\r\n") if ":" in line and not line.startswith("#"))


# ------------------------------------------------------------------------------------------------- keys and slots


def slot_of(key):
    """Returns the hash slot of a key, honoring hash tags."""
    key = to_bytes(key)
    start = key.find(b"{")
    if start >= 0:
        end = key.find(b"}", start + 1)
        if end > start + 1:
            key = key[start + 1 : end]
    return binascii.crc_hqx(key, 0) % SLOTS


def cluster_nodes_lines(node):
    """Returns the lines of CLUSTER NODES. In a mixed cluster, Valkey can report arbitrary bytes as a Redis node's IP."""
    text = node("CLUSTER", "NODES").decode(errors="replace")
    text = re.sub(r"(?ms)^([0-9a-f]{40} )(.*?)(?=:\d+@\d)", lambda match: match[1] + re.sub(r"\s", "?", match[2]), text)
    return text.splitlines()


def lock_hash(key):
    """Returns the name of the lock hash in the key's slot. The tags are those of kw_slot_tag()."""
    tags = (bytes(0x40 | number >> shift & 0xF for shift in (12, 8, 4, 0)) for number in range(16384))
    slot = slot_of(key)
    return b"keyway:{%s}locks" % next(tag for tag in tags if slot_of(tag) == slot)


# -------------------------------------------------------------------------------------------------------- servers


class Server:
    """A redis-server process, standalone unless it belongs to a Cluster. By default, only cluster nodes load keyway.so.

    A cluster node has the production settings, then node_settings.TEST_OVERRIDES unless it is `exact`, then `config`. To
    test another kind of login, pass password="" for none, or user="default" for `requirepass`.

    In an ASan build, module="instrumented" loads a sanitized build of the module, which slows down the entire server.
    Mark such a test `asan`, because the core tests run on Valkey in that build, and get the plain module there.
    """

    def __init__(
        self, program=None, directory=None, config=None, password=None, cluster=False, machine=LOCAL, module=None, user=None, exact=False
    ):
        self.module = cluster if module is None else module
        self.program = program or redis_server()
        self.machine = machine
        self.dir = directory or temp_dir("server")
        self.cluster = cluster
        self.password = node_settings.PASSWORD if cluster and password is None else password or None
        self.user = user or (node_settings.USER if cluster and self.password else "default")
        self.config = {"bind": machine.host}
        if not cluster:
            self.config.update({**NO_PERSISTENCE, "protected-mode": "no", "enable-debug-command": "yes"})
            self.config.update({"repl-diskless-sync-delay": "0", "repl-diskless-load": "swapdb"})
        elif not exact:
            self.config.update(node_settings.TEST_OVERRIDES)
        if machine.host != HOST and machine.host.startswith("127."):  # peers take the source address for the node's own
            self.config["bind-source-addr"] = machine.host
        if self.password and self.user == "default":
            self.config.update({"requirepass": self.password, "masterauth": self.password})
        self.config.update(config or {})
        self._production_password = self.password if self.user != "default" else ""
        self._expected_lines = []
        self.port = self.bus_port = 0
        self.id = None
        self.proc = None
        self.frozen = False

    @property
    def addr(self):
        return "%s:%d" % (self.machine.host, self.port)

    @property
    def log_path(self):
        return os.path.join(self.dir, "log")

    @property
    def url(self):
        """The address with the login, for the source of an import or the target of an export."""
        return "redis://%s:%s@%s" % (self.user, self.password, self.addr) if self.password else self.addr

    @property
    def login(self):
        """The directives with which a proxy or a metadata node logs in to this server."""
        return {"cluster-username": None if self.user == "default" else self.user, "cluster-password": self.password}

    def expect_critical(self, text):
        """Declares that CRITICAL log lines that contain `text` do not fail a test from now on."""
        self._expected_lines.append(text)

    @contextlib.contextmanager
    def expecting_critical(self, text):
        """Does the same only for the lines that are logged during the block."""
        processes.check()
        self.expect_critical(text)
        yield
        processes.check()
        self._expected_lines.remove(text)

    def _write_production_settings(self):
        node_settings.install_cli_credentials()
        path = os.path.join(self.dir, "keyway.conf")
        with open(path, "w") as f:
            f.write(node_settings.config_file(_CLI, self.program, self._production_password, self.config))
        return path

    def _argv(self):
        argv = [self.program] + (["--include", self._write_production_settings()] if self.cluster else [])
        argv += ["--port", str(self.port), "--dir", self.dir, "--daemonize", "no"]
        for name, value in self.config.items():
            argv += [] if name.startswith("user ") else ["--" + name, str(value)]
        if self.cluster:
            argv += ["--cluster-port", str(self.bus_port)]
        if self.module:
            argv += ["--loadmodule", os.path.abspath(bin_path("keyway-asan.so" if self._instrumented() else "keyway.so"))]
        if self._instrumented():
            argv = ["env", "LD_PRELOAD=" + os.path.realpath(bin_path("asan-runtime.so")), "LSAN_OPTIONS=detect_leaks=0"] + argv
        return argv

    def _instrumented(self):
        # Valkey loads modules with RTLD_DEEPBIND, which the sanitizer runtime rejects.
        return self.module == "instrumented" and SANITIZER == "address" and "valkey" not in os.path.basename(self.program)

    def spawn(self):
        """Starts the process without waiting for it. The first call allocates the ports, and restarts reuse them."""
        if not self.port:
            self.port = free_port()
            self.bus_port = free_port()
        with open(self.log_path, "ab") as log:
            start = log.tell()
            self.proc = self.machine.spawn(self._argv(), log, log, cwd=self.dir)
        processes.watch_node_log(self.proc, self.log_path, start, self._expected_lines)
        self.frozen = False
        return self

    def wait_ready(self, loading_ok=False):
        def ready():
            if self.proc.poll() is not None:
                raise AssertionError("%s exited: %s" % (self.program, self.log_tail()))
            with Client(self.port, self.machine.host, timeout=2) as c:
                if self.password:
                    c("AUTH", self.user, self.password)
                reply = c("PING")
                return reply == b"PONG" or (loading_ok and isinstance(reply, ReplyError) and reply.code == "LOADING")

        wait_until(ready, 90, "%s on port %d" % (self.program, self.port))  # includes loading the append-only file
        return self

    def start(self):
        return self.spawn().wait_ready()

    def restart(self, module=None):
        """Kills the server and starts it again. `module` changes whether it loads keyway.so from now on."""
        self.kill()
        if module is not None:
            self.module = module
        return self.start()

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.kill()

    def client(self, **kw):
        return Client(self.port, self.machine.host, **{"user": self.user, "password": self.password, **kw})

    def __call__(self, *args):
        """Runs one command on a new connection. Raises ReplyError on an error reply."""
        with self.client() as c:
            return c.ok(*args)

    def info(self, section="everything"):
        return parse_info(self("INFO", section))

    def error_count(self, code):
        """Returns the number of error replies with this code, from INFO errorstats."""
        value = self.info("errorstats").get("errorstat_" + code, "count=0")
        return int(value.split("=")[1])

    def calls(self, command):
        """Returns the number of calls of a command, from INFO commandstats."""
        value = self.info("commandstats").get("cmdstat_" + command.lower(), "calls=0,")
        return int(re.match(r"calls=(\d+)", value).group(1))

    def awaits_replicas(self):
        """Returns true if a proxy keeps repeating its seal on this primary, as it does while a reply is not confirmed."""
        before = int(self.info("keyway")["keyway_forced_seals"])
        time.sleep(0.06)
        return int(self.info("keyway")["keyway_forced_seals"]) >= before + 2

    def _receive_queues(self, *states):
        """Returns the number of bytes that this server has not read yet, for each connection in one of the TCP states."""
        # The file is not a snapshot. It can repeat or omit a line while other tests open and close connections.
        with open("/proc/net/tcp") as f:
            rows = [line.split() for line in f.readlines()[1:]]
        ours = [row for row in rows if int(row[1].split(":")[1], 16) == self.port and row[3] in states]
        return {row[2]: int(row[4].split(":")[1], 16) for row in ours}.values()

    def unread_bytes(self):
        """Returns the number of bytes in the kernel's receive queues of this frozen server."""
        return sum(self._receive_queues(TCP_ESTABLISHED))

    def wait_received(self, size):
        """Waits until one connection to this frozen server has `size` unread bytes, even if the peer has closed it since."""
        assert size >= 1000, "the polls of a proxy or the ACKs of a replica could add up to that size"
        wait_until(
            lambda: any(unread >= size for unread in self._receive_queues(TCP_ESTABLISHED, TCP_CLOSE_WAIT)),
            10,
            "%d bytes to reach the frozen node" % size,
        )

    def alive(self):
        return self.proc is not None and self.proc.poll() is None

    def kill(self, sig=signal.SIGKILL):
        stop_process(self.proc, sig)
        self.frozen = False

    def freeze(self):
        assert self.alive()
        self.proc.send_signal(signal.SIGSTOP)
        self.frozen = True

    def thaw(self):
        self.proc.send_signal(signal.SIGCONT)
        self.frozen = False

    def log_tail(self, lines=15):
        with open(self.log_path, errors="replace") as f:
            return "".join(f.readlines()[-lines:])


class SingleNode(Server):
    """The smallest backend for a proxy: a cluster node that owns every slot. By default, it requires no login."""

    def __init__(self, password="", **options):
        super().__init__(cluster=True, password=password, user="default", **options)

    def start(self):
        super().start()
        if not self("CLUSTER", "SLOTS"):
            self("CLUSTER", "ADDSLOTSRANGE", 0, SLOTS - 1)
        wait_until(lambda: b"cluster_state:ok" in self("CLUSTER", "INFO"), 20, "the node to serve its slots")
        return self


class SlotMigration:
    """Migrates one slot in separate steps, so that a test can stop halfway.

    begin() marks the slot as importing and migrating, move() transfers keys, and finish() assigns the slot to the
    target.
    """

    def __init__(self, cluster, slot, dst):
        self.cluster, self.slot, self.dst = cluster, slot, dst
        self.src = cluster.owner(slot)
        assert self.src is not dst, "the target already owns slot %d" % slot

    def begin(self):
        # Resolving a config epoch collision can revert a concurrent migration, so wait for that first.
        wait_until(self.cluster.epochs_settled, 10, "the epochs to settle")
        self.dst("CLUSTER", "SETSLOT", self.slot, "IMPORTING", self.src.id)
        self.src("CLUSTER", "SETSLOT", self.slot, "MIGRATING", self.dst.id)
        return self

    def keys(self, count=100):
        return self.src("CLUSTER", "GETKEYSINSLOT", self.slot, count)

    def move(self, *keys):
        auth = ["AUTH2", self.dst.user, self.dst.password] if self.dst.password else []
        reply = self.src("MIGRATE", self.dst.machine.host, self.dst.port, "", 0, 10000, *auth, "KEYS", *keys)
        assert reply in (b"OK", b"NOKEY"), reply

    def move_all(self):
        while True:
            keys = self.keys()
            if not keys:
                return self
            self.move(*keys)

    def finish(self):
        self.dst("CLUSTER", "SETSLOT", self.slot, "NODE", self.dst.id)
        self.src("CLUSTER", "SETSLOT", self.slot, "NODE", self.dst.id)
        self.cluster._owner[self.slot] = self.dst
        return self


class Cluster:
    """A Redis Cluster of N primaries with R replicas each. Initially, nodes[0..N-1] are the primaries and split the
    slots evenly. Roles can change during a test, so owner() and primary_of() query the nodes.

    Every node loads keyway.so unless `module` is False. `program` can be a list with the server of each node. See Server
    for `password`, `user` and `exact`.
    """

    new_server = Server

    def __init__(
        self, primaries=3, replicas=0, node_timeout=None, config=None, password=None, program=None, machines=None, module=True,
        user=None, exact=False,
    ):  # fmt: skip
        self.dir = temp_dir("cluster")
        self.primaries, self.replicas = primaries, replicas
        self.nodes = []
        self._owner = {}
        self._failovers = {}
        settings = {**({"cluster-node-timeout": node_timeout} if node_timeout else {}), **(config or {})}
        programs = program if isinstance(program, list) else [program] * (primaries * (1 + replicas))
        for i in range(primaries * (1 + replicas)):
            directory = os.path.join(self.dir, str(i))
            os.mkdir(directory)
            machine = machines[i] if machines else LOCAL
            self.nodes.append(self.new_server(programs[i], directory, settings, password, True, machine, module, user, exact))
        for node in self.nodes:
            node.spawn()
        for node in self.nodes:
            node.wait_ready()
            node.id = node("CLUSTER", "MYID").decode()
        self.login = self.nodes[0].login
        self.node_timeout = int(self.nodes[0]("CONFIG", "GET", "cluster-node-timeout")[1])
        with self.fast_gossip():
            self._form()

    @contextlib.contextmanager
    def fast_gossip(self):
        """The nodes ping each other after half of the timeout. With a long one, their gossip would take many seconds."""
        self._set_node_timeout(min(self.node_timeout, 2000))
        yield
        self._set_node_timeout(self.node_timeout)

    def _set_node_timeout(self, ms):
        for node in self.nodes:
            node("CONFIG", "SET", "cluster-node-timeout", ms)

    def _form(self):
        n = self.primaries
        for i, node in enumerate(self.nodes):
            node("CLUSTER", "SET-CONFIG-EPOCH", i + 1)
        for i in range(n):
            self.nodes[i]("CLUSTER", "ADDSLOTSRANGE", SLOTS * i // n, SLOTS * (i + 1) // n - 1)
        wait_until(self.all_met, 30, "the nodes to meet")
        for i, node in enumerate(self.nodes[n:]):
            node("CLUSTER", "REPLICATE", self.nodes[i % n].id)
        # A new primary rejects keys for two seconds. The replicas need no keys, so they get ready during that time.
        for primary in self.nodes[:n] if self.replicas else ():
            wait_until(lambda: int(primary.info("replication")["connected_slaves"]) == self.replicas, 30, "the replicas to connect")
            primary("FUNCTION", "FLUSH")  # CLUSTER SLOTS omits replicas whose replication offset is still 0.
        self.wait_ok()
        if self.replicas:
            wait_until(self._replicas_listed, 30, "CLUSTER SLOTS to list every replica")
        if self.replicas > 1:
            wait_until(lambda: all(len(node("CLUSTER", "SHARDS")) == n for node in self.nodes), 30, "the nodes to agree on the shards")

    def _replicas_listed(self):
        return all(len(r) == 3 + self.replicas for node in self.nodes for r in node("CLUSTER", "SLOTS"))

    def all_met(self):
        for i, node in enumerate(self.nodes):  # Introducing each pair is faster than gossip.
            known = "".join(cluster_nodes_lines(node))
            for other in self.nodes[i + 1 :]:
                # Send MEET again if the previous handshake timed out.
                if ":%d@" % other.port not in known:
                    node("CLUSTER", "MEET", other.machine.host, other.port, other.bus_port)
        for node in self.nodes:
            lines = cluster_nodes_lines(node)
            if len(lines) != len(self.nodes) or any("handshake" in line or " disconnected" in line for line in lines):
                return False
        return True

    def _all_ok(self):
        """Returns True if all slots are served, all replicas are in sync, and no live node is flagged as failing."""
        live = self.live_nodes()
        ids = {node.id for node in live}
        for node in live:
            if node.info("replication").get("master_link_status", "up") != "up":
                return False
            info = parse_info(node("CLUSTER", "INFO"))
            if info["cluster_state"] != "ok" or int(info["cluster_slots_ok"]) != SLOTS:
                return False
            rows = [line.split() for line in cluster_nodes_lines(node)]
            if sum("slave" in row[2].split(",") for row in rows) != self.primaries * self.replicas:
                return False
            known = [row for row in rows if row[0] in ids]
            if any(row[7] != "connected" or {"fail", "fail?", "handshake"} & set(row[2].split(",")) for row in known):
                return False
        return True

    def wait_ok(self):
        wait_until(self._all_ok, 40, "the cluster to be healthy")
        return self

    def addresses(self):
        return [node.addr for node in self.nodes]

    def live_nodes(self):
        return [node for node in self.nodes if node.alive() and not node.frozen]

    def node_table(self, at=None):
        """Returns CLUSTER NODES as a list of (node ID, set of flags, primary ID or "-", slot ranges)."""
        rows = []
        for line in cluster_nodes_lines(at or self.live_nodes()[0]):
            f = line.split()
            rows.append((f[0], set(f[2].split(",")), f[3], [s for s in f[8:] if not s.startswith("[")]))
        return rows

    def by_id(self, node_id):
        """Returns the node with this ID, or None if it is not part of this cluster."""
        return next((node for node in self.nodes if node.id == node_id), None)

    def shard_slot(self, shard):
        """Returns the first slot of a shard's initial range."""
        return SLOTS * shard // self.primaries

    def owner_reported(self, slot, at):
        """Returns the slot's (owner, config epoch) according to the node `at`, or None if it knows of no owner."""
        for line in cluster_nodes_lines(at):
            f = line.split()
            node = self.by_id(f[0])
            for r in f[8:]:
                low, _, high = r.partition("-")
                if node and r[0] != "[" and "master" in f[2].split(",") and int(low) <= slot <= int(high or low):
                    return node, int(f[6])
        return None

    def current_owner(self, slot):
        """Returns the slot's current primary, or None if it has none.

        A node's claim about itself takes precedence over gossip, which can be stale. Among several claims, the highest
        epoch wins. If no live node claims the slot, returns the dead or frozen owner that the other nodes still list.
        """
        if slot in self._owner and not self.replicas:
            return self._owner[slot]
        reported = [(at, self.owner_reported(slot, at)) for at in self.live_nodes()]
        for claims in ([t for at, t in reported if t and t[0] is at], [t for _, t in reported if t]):
            if claims:
                return max(claims, key=lambda t: t[1])[0]
        return None

    def owner(self, slot):
        """Returns the slot's primary. Waits if the slot briefly has no owner during a failover."""
        return wait_until(lambda: self.current_owner(slot), 15, "an owner of slot %d" % slot)

    def primary_of(self, shard):
        return self.owner(self.shard_slot(shard))

    def replicas_of(self, primary, at=None):
        found = [self.by_id(i) for i, flags, of, _ in self.node_table(at) if of == primary.id and "slave" in flags]
        return [node for node in found if node is not None]

    def tag(self, shard, n=0):
        """Returns a hash tag, without braces, in the shard's initial slot range. Each n selects a different slot."""
        low, high = self.shard_slot(shard), self.shard_slot(shard + 1)
        i = 0
        seen = set()
        while True:
            slot = slot_of("t%d" % i)
            if low <= slot < high and slot not in seen:
                seen.add(slot)
                if len(seen) > n:
                    return "t%d" % i
            i += 1

    def key(self, shard, name="k", n=0):
        """Returns a key on a shard. Keys with the same shard and n share a slot."""
        return "{%s}%s" % (self.tag(shard, n), name)

    def move(self, slot, dst):
        return SlotMigration(self, slot, dst)

    def migrate_slot(self, slot, dst):
        """Migrates a slot from start to finish, as redis-cli does."""
        return self.move(slot, dst).begin().move_all().finish()

    def wait_promoted(self, shard, old, timeout=30):
        """Waits until every live node reports the same new primary for the shard, and returns it."""

        def promoted():
            slot = self.shard_slot(shard)
            new = self.current_owner(slot)
            if new is None or new is old:
                return None
            reported = [self.owner_reported(slot, node) for node in self.live_nodes()]
            return new if all(t and t[0] is new for t in reported) else None

        return wait_until(promoted, timeout, "a new primary of shard %d" % shard)

    def failover(self, shard):
        """Runs a manual failover of a shard and returns (old primary, new primary).

        Primaries vote only once per shard within two node timeouts, so a second failover waits that long. The command
        is retried because a replica aborts the failover after five seconds without votes, and rejects it while its
        replication link is down.
        """
        last = self._failovers.get(shard, float("-inf"))
        wait_until(lambda: time.monotonic() > last + 2.2 * self.node_timeout / 1000, 60, "votes to be allowed again")
        old = self.primary_of(shard)
        replica = wait_until(lambda: self.replicas_of(old), 15, "a replica of shard %d" % shard)[0]
        retry_at = 0

        def replaced():
            nonlocal retry_at
            if self.current_owner(self.shard_slot(shard)) not in (None, old):
                return True
            if time.monotonic() > retry_at:
                if replica.info("keyway").get("keyway_order_primary"):
                    subprocess.run([_CLI, "failover", "offline", replica.addr], check=True)
                else:
                    replica("CLUSTER", "FAILOVER")
                retry_at = time.monotonic() + 6
            return False

        wait_until(replaced, 40, "the replica of shard %d to take over" % shard)
        new = self.wait_promoted(shard, old)
        self._failovers[shard] = time.monotonic()
        return old, new

    def flush(self):
        for i in range(self.primaries):
            self.primary_of(i)("FLUSHALL")

    def errors(self, code):
        """Returns the number of error replies with this code across all live nodes."""
        return sum(node.error_count(code) for node in self.live_nodes())

    def heal(self):
        """Thaws frozen nodes, restarts dead ones, and waits until the cluster is healthy."""
        for node in self.nodes:
            if node.frozen:
                node.thaw()
            if not node.alive():
                node.spawn()
        for node in self.nodes:
            node.wait_ready()
        return self.wait_ok()

    def epochs_settled(self, nodes=None):
        """Returns True if all live nodes, or these, agree on the current epoch and the primaries have distinct config epochs."""
        live = nodes or self.live_nodes()
        infos = [parse_info(n("CLUSTER", "INFO")) for n in live]
        epochs = [i["cluster_my_epoch"] for n, i in zip(live, infos) if n.info("replication")["role"] == "master"]
        return len({i["cluster_current_epoch"] for i in infos}) == 1 and len(set(epochs)) == len(epochs)

    def stop(self):
        for node in self.nodes:
            if node.proc is not None:
                node.kill()
        if not processes.keep_files():
            shutil.rmtree(self.dir, ignore_errors=True)


class ClusterPool:
    """
    Reuses clusters between test classes, because a new cluster takes about two seconds to accept writes.

    release() deletes the data, scripts, functions and users of a cluster. It keeps the cluster only if the result is
    indistinguishable from a new one: the same processes, slots, epochs and configuration. Otherwise, it stops it.
    """

    MAX_IDLE = 3

    def __init__(self):
        self._idle = []  # least recently used first
        self._entries = {}  # cluster: (constructor arguments, scope, initial state)

    def acquire(self, **arguments):
        """Returns an empty Cluster(**arguments) for the caller's exclusive use."""
        for cluster in self._idle:
            if self._entries[cluster][0] == arguments:
                self._idle.remove(cluster)
                if self._reset(cluster):
                    return cluster
                self._discard(cluster)
                break
        scope = processes.Scope()
        try:
            with scope.active():
                cluster = Cluster(**arguments)
            self._entries[cluster] = (arguments, scope, self._state(cluster))
        except BaseException:
            scope.close()
            raise
        return cluster

    def release(self, cluster):
        """Returns a cluster that no proxy or metadata node uses anymore."""
        # Replication state (offsets, backlogs, earlier failovers) cannot be reset.
        if cluster.replicas or not self._reset(cluster):
            self._discard(cluster)
            return
        self._idle.append(cluster)
        if len(self._idle) > self.MAX_IDLE:
            self._discard(self._idle.pop(0))

    def close(self):
        for cluster in list(self._entries):
            self._discard(cluster)

    def _discard(self, cluster):
        self._entries.pop(cluster)[1].close()

    def _reset(self, cluster):
        """Empties the cluster. Returns True if it is now in its initial state."""
        if len(cluster.live_nodes()) != len(cluster.nodes):
            return False
        try:
            for node in cluster.nodes:
                with node.client(timeout=2) as c:
                    c.ok("CLIENT", "KILL", "TYPE", "normal")
                    for user in set(c.ok("ACL", "USERS")) - {b"default", node.user.encode()}:
                        c.ok("ACL", "DELUSER", user)
                    for command in ("FLUSHALL", "SCRIPT FLUSH", "FUNCTION FLUSH", "SLOWLOG RESET", "LATENCY RESET", "ACL LOG RESET", "CONFIG RESETSTAT"):
                        c.ok(*command.split())
            return self._state(cluster) == self._entries[cluster][2]
        except (OSError, ConnectionClosed, ReplyError):
            return False

    @staticmethod
    def _state(cluster):
        state = []
        for node in cluster.nodes:
            with node.client(timeout=2) as c:
                rows = [line.split() for line in c.ok("CLUSTER", "NODES").splitlines()]
                topology = sorted(row[:4] + row[6:] for row in rows)  # without the ping times
                config = c.ok("CONFIG", "GET", "*")
                state.append((node.proc, topology, dict(zip(config[::2], config[1::2])), c.ok("ACL", "LIST"), node._expected_lines[:]))
        return state


CLUSTER_POOL = None  # set by tests/conftest.py


# ------------------------------------------------------------------------------------------------------ the proxy

class Proxy:
    """
    A keyway-proxy process. `directives` maps each name to a value, or to a list if the directive takes several
    arguments, or to None to omit it. `argv` replaces all arguments, and `program` the path of the binary.
    """

    def __init__(self, nodes=None, directives=None, argv=None, wait=True, port=None, env=None, machine=LOCAL, program=None):
        self.machine = machine
        self.dir = temp_dir("proxy")
        self.port = port or free_port()
        self.proc = None
        self.env = env
        if not machine.host.startswith("127."):
            # Its clients are in the test's other network namespaces. Unlike a directive, the variable suits every release.
            self.env = {**(env or os.environ), "KEYWAY_PROTECTED_MODE": "no"}
        settings = {"bind": machine.host, "port": self.port, "logfile": os.path.join(self.dir, "proxy.log")}
        settings.update(nodes.login if isinstance(nodes, Cluster) else LOGIN)
        if nodes is not None:
            settings["cluster-nodes"] = nodes.addresses() if isinstance(nodes, Cluster) else nodes
        settings.update(directives or {})
        self.password = settings.get("requirepass")
        self.cluster_port = int(settings.get("cluster-port", 0))
        self.argv = [program or bin_path("keyway-proxy")] + (argv if argv is not None else directive_args(settings))
        self.port = int(settings["port"])
        self.start(wait)

    def start(self, wait=True):
        with open(self.stderr_path, "ab") as err, open(os.path.join(self.dir, "stdout"), "ab") as out:
            self.proc = self.machine.spawn(self.argv, out, err, cwd=self.dir, env=self.env)
        self.proc.log_paths = self._log_paths()
        if wait:
            wait_until(self._responds, 20, "keyway-proxy on port %d" % self.port)
        return self

    def _responds(self):
        if self.proc.poll() is not None:
            raise AssertionError("keyway-proxy exited with status %r: %s" % (self.proc.returncode, self.log()[-3000:]))
        with Client(self.port, self.machine.host, timeout=5, password=self.password) as c:
            reply = c("PING")
            return reply == b"PONG" or reply.code == "CLUSTERDOWN"

    @property
    def pid(self):
        return self.proc.pid

    @property
    def stderr_path(self):
        return os.path.join(self.dir, "stderr")

    def _log_paths(self):
        return [os.path.join(self.dir, name) for name in ("stdout", "stderr", "proxy.log")]

    def log(self):
        """Everything that the proxy has written to standard output, standard error and its log file."""
        return processes.read_logs(self._log_paths())

    def client(self, **kw):
        kw.setdefault("password", self.password)
        return Client(self.port, self.machine.host, **kw)

    def cluster_client(self, **kw):
        """Returns a connection to the proxy's cluster-port."""
        kw.setdefault("password", self.password)
        return Client(self.cluster_port, self.machine.host, **kw)

    def info(self, section="everything"):
        with self.client() as c:
            return parse_info(c.ok("INFO", section))

    def cpu_seconds(self):
        return cpu_seconds(self.pid)

    def cpu_per_call(self, call, count=200):
        """The proxy's CPU seconds per call(), in the best of five rounds. One-time work inflates only some rounds."""
        rounds = []
        for _ in range(5):
            began = self.cpu_seconds()
            for _ in range(count):
                call()
            rounds.append((self.cpu_seconds() - began) / count)
        return min(rounds)

    def rss_kb(self):
        return rss_kb(self.pid)

    def peak_kb(self):
        return rss_kb(self.pid, "VmHWM")

    def reset_peak(self):
        """Resets the peak resident size (VmHWM) to the current size."""
        with open("/proc/%d/clear_refs" % self.pid, "w") as f:
            f.write("5")

    def alive(self):
        return self.proc.poll() is None

    @contextlib.contextmanager
    def frozen(self):
        """Stops the proxy, so that it sees all events of the block in one loop iteration, in their order."""
        self.proc.send_signal(signal.SIGSTOP)
        try:
            wait_until(lambda: processes.thread_states(self.pid) == {"T"}, what="every thread of the proxy to stop")
            yield
        finally:
            self.proc.send_signal(signal.SIGCONT)

    def terminate(self):
        self.proc.send_signal(signal.SIGTERM)

    def wait(self, timeout=20):
        return self.proc.wait(timeout * TIME_SCALE)

    def kill(self):
        """Kills the proxy with SIGKILL. start() starts it again."""
        proc, self.proc = self.proc, None
        stop_process(proc)

    def stop(self):
        """Shuts the proxy down with SIGTERM. Fails if it was no longer running or does not exit with status 0."""
        if self.proc is None:
            return
        proc, self.proc = self.proc, None
        if proc.poll() is not None:
            raise AssertionError("keyway-proxy had already exited with status %d: %s" % (proc.returncode, self.log()[-3000:]))
        try:
            status = stop_process(proc, signal.SIGTERM, 30 * TIME_SCALE)
        except subprocess.TimeoutExpired:
            stop_process(proc)
            raise AssertionError("keyway-proxy ignored SIGTERM: %s" % self.log()[-3000:])
        if status != 0:
            raise AssertionError("keyway-proxy exited with status %d after SIGTERM: %s" % (status, self.log()[-3000:]))


def unreachable_service():
    """Returns the directives of a proxy that is cut off from the metadata service, and relies on the Redis nodes alone."""
    return {"meta-nodes": "%s:1" % HOST}


def load_balancer(first, second):
    """
    Starts HAProxy in front of two proxies, and returns its port. Every third connection goes to the second proxy. With
    strict alternation, the subscribers of a library that opens its connections in pairs would all share one proxy.
    """
    port, config = free_port(), os.path.join(temp_dir("haproxy"), "haproxy.cfg")
    with open(config, "w") as f:
        f.write("global\n maxconn 4000\n nbthread 1\n no strict-limits\n")
        f.write("listen keyway\n mode tcp\n timeout connect 1m\n timeout client 1h\n timeout server 1h\n balance roundrobin\n")
        f.write(" bind {0}:{1}\n server a {0}:{2} weight 2\n server b {0}:{3} weight 1\n".format(HOST, port, first.port, second.port))
    process = spawn([shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", config], subprocess.DEVNULL, subprocess.DEVNULL)
    add_cleanup(lambda: stop_process(process))
    wait_until(lambda: Client(port).close() or True, 20, "haproxy")
    return port


def load_library(proxy):
    """Loads the bundled function library through a proxy with keyway-cli."""
    argv = [bin_path("keyway-cli"), "library", "load", "--host", proxy.machine.host, "--port", str(proxy.port)]
    subprocess.run(argv, stdout=subprocess.DEVNULL, check=True, timeout=60)


def _given(settings):
    return [(name, value) for name, value in settings.items() if value is not None]


def directive_args(settings):
    """Formats directives as command-line arguments."""
    argv = []
    for name, value in _given(settings):
        argv.append("--" + name)
        argv += [str(v) for v in value] if isinstance(value, (list, tuple)) else [str(value)]
    return argv


def directive_lines(settings):
    """Formats directives as a configuration file."""
    lines = []
    for name, value in _given(settings):
        quoted = [str(v) for v in value] if isinstance(value, (list, tuple)) else [str(value)]
        lines.append(" ".join([name] + [w if w and " " not in w else '"%s"' % w for w in quoted]))
    return "\n".join(lines) + "\n"


# ------------------------------------------------------------------------------------------------ threads in tests


def ensure_node_packages():
    """Installs the packages in the lock file of tests/compat, unless they are up to date."""
    directory = os.path.join(REPO, "tests", "compat")
    lock = os.path.join(directory, "package-lock.json")
    installed = os.path.join(directory, "node_modules", ".package-lock.json")
    with open(lock) as lock_file:
        fcntl.flock(lock_file, fcntl.LOCK_EX)  # test files run in parallel
        if not os.path.exists(installed) or os.path.getmtime(installed) < os.path.getmtime(lock):
            env = {**os.environ, "NODE_DISABLE_COMPILE_CACHE": "1"}  # npm would leave that cache in TMPDIR
            subprocess.run(["npm", "ci", "--silent", "--no-audit", "--no-fund"], cwd=directory, env=env, check=True)


class Worker(threading.Thread):
    """A thread that starts immediately. finish() returns its result or re-raises its exception."""

    def __init__(self, work, *args):
        super().__init__(daemon=True)
        self._work, self._args = work, args
        self.error = None
        self.result = None
        self.start()

    def run(self):
        try:
            self.result = self._work(*self._args)
        except BaseException as e:
            self.error = e

    def finish(self, timeout=60):
        self.join(timeout * TIME_SCALE)
        if self.is_alive():
            raise AssertionError("worker is still running after %g s: %r" % (timeout, self._work))
        if self.error is not None:
            raise self.error
        return self.result


def percentile(samples, p):
    ordered = sorted(samples)
    return ordered[min(len(ordered) - 1, int(len(ordered) * p))]


# ---------------------------------------------------------------------------------------------------- test classes


class ProxyTest(unittest.TestCase):
    """A cluster and a proxy that the tests of a class share. Override the class attributes to configure them."""

    PROGRAM = None  # the server program; None selects redis_server()
    PRIMARIES = 3
    REPLICAS = 0
    NODE_TIMEOUT = 15000  # cluster-node-timeout in milliseconds; lower it only to test Redis's own failure detection
    NODE_CONFIG = {}
    NODE_USER = NODE_PASSWORD = None  # only for tests of other logins than the production one; see Server
    MODULE = True  # whether the nodes load keyway.so
    DIRECTIVES = {}
    TEST_TIMEOUT = 120  # seconds per test, multiplied by TIME_SCALE

    cluster = None
    proxy = None

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.pooled_cluster()
        cls.proxy = Proxy(cls.cluster, cls.DIRECTIVES)

    @classmethod
    def tearDownClass(cls):
        if cls.proxy is not None:
            cls.proxy.stop()

    @classmethod
    def pooled_cluster(cls):
        """An empty cluster as the class attributes describe it. It returns to the pool after the last test of the class."""
        cluster = CLUSTER_POOL.acquire(
            primaries=cls.PRIMARIES, replicas=cls.REPLICAS, node_timeout=cls.NODE_TIMEOUT, config=cls.NODE_CONFIG,
            user=cls.NODE_USER, password=cls.NODE_PASSWORD, program=cls.PROGRAM, module=cls.MODULE,
        )  # fmt: skip
        add_cleanup(lambda: CLUSTER_POOL.release(cluster))
        return cluster

    def wait_only_client(self, client):
        """Waits until `client` is the proxy's only client. The proxy may not have noticed earlier disconnects yet."""
        wait_until(lambda: client.ok("CLIENT", "LIST").count(b"\n") == 1, 10, "the other clients to disconnect")

    def client(self, **kw):
        """Returns a connection to the shared proxy. It is closed after the test."""
        c = self.proxy.client(**kw)
        self.addCleanup(c.close)
        return c

    def start_proxy(self, directives=None, nodes=None, **kw):
        """Starts a proxy for this test only. The test fails unless the proxy shuts down cleanly."""
        proxy = Proxy(nodes if nodes is not None else self.cluster, directives, **kw)
        self.addCleanup(proxy.stop)
        return proxy

    def start_lone_proxy(self, directives=None, primaries=1):
        """Starts a proxy without the metadata service, in front of another cluster, which is not attached."""
        cluster = CLUSTER_POOL.acquire(primaries=primaries, node_timeout=15000)
        self.addCleanup(CLUSTER_POOL.release, cluster)
        return self.start_proxy(directives, cluster)

    def assertError(self, reply, code):
        """Asserts that the reply is an error that starts with `code`, which is a string or a tuple of strings."""
        self.assertIsInstance(reply, ReplyError, "expected -%s, got %r" % (code, reply))
        self.assertTrue(reply.text.startswith(code), "expected -%s, got -%s" % (code, reply.text))

    def assertNoErrors(self, replies):
        for i, reply in enumerate(replies):
            self.assertNotIsInstance(reply, ReplyError, "reply %d of %d" % (i, len(replies)))


class ReferenceTest(ProxyTest):
    """A ProxyTest with a standalone server, `reference`, that provides the expected replies."""

    reference = None

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.reference = Server().start()

    @classmethod
    def tearDownClass(cls):
        cls.reference.kill()
        super().tearDownClass()
