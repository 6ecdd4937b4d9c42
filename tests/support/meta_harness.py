"""Runs a metadata service for tests: keyway-meta processes on free loopback ports, each with its own data directory.

    cluster = MetaCluster(3)                     starts the nodes and waits for a leader
    leader = cluster.leader()                    the node that a majority follows
    with leader.client() as r:                   a redis-py connection
        r.execute_command("KEYWAY", "PUT", "config", "a", "1")
    with leader.raw() as c:                      a harness.Client, which returns errors as values
        c("KEYWAY", "STATUS")
    leader.kill(); cluster.wait_leader()         SIGKILL; stop() freezes, cont() thaws, terminate() sends SIGTERM
    leader.restart()                             reuses the directory, ports and ID
    cluster.close()                              stops all nodes and deletes their directories

processes.py supervises the nodes and allocates their ports.
"""

import os
import shutil
import signal
import subprocess

import harness
import processes
from harness import LOCAL, Client, ConnectionClosed, ReplyError, bin_path, stop_process, free_port, wait_until

SECRET = "a secret of the tests"
# For data-heavy tests that are not about elections. A busy host must not trigger an election or a disk timeout.
LONG_TIMEOUTS = {"election-timeout": 2000, "disk-timeout": 20000}
FROZEN_IS_LOST = {"busy-timeout": 0}  # for tests in which a frozen process stands for a lost host
LEVEL_1 = {**os.environ, "KEYWAY_META_FORMATS": "1"}  # the environment of a node that supports only format level 1
REPLY_TIMEOUT_S = 2.0  # a node that is frozen or has no quorum may never reply


def pairs(reply):
    """Converts a map reply, either a flat RESP2 list or RESP3 pairs, to a dict with decoded keys and values."""
    if reply and isinstance(reply[0], tuple):
        items = reply
    else:
        items = zip(reply[0::2], reply[1::2])
    return {_text(name): _plain(value) for name, value in items}


def _text(value):
    return value.decode("latin1") if isinstance(value, bytes) else value


def _plain(value):
    if isinstance(value, list) and value and isinstance(value[0], list):
        return [_plain_entry(entry) for entry in value]
    return _text(value)


def _plain_entry(entry):
    """Decodes a list element, as a nested map if it starts with a field name."""
    if entry and isinstance(entry[0], (bytes, tuple)):
        return pairs(entry)
    return [_text(v) for v in entry]


class MetaNode:
    """A keyway-meta process and its directory."""

    def __init__(self, node_id, directory, secret=SECRET, directives=None, env=None, machine=LOCAL):
        self.machine = machine
        self.id = node_id
        self.dir = directory
        self.secret = secret
        self.port, self.raft_port = free_port(), free_port()
        self.data = os.path.join(directory, "data")
        self.directives = dict(directives or {})
        self.env = env
        self.program = bin_path("keyway-meta")
        self.proc = None
        self.frozen = False
        self.expects_silence = False  # the test wants a silent primary replaced, as any does that sets 'busy-timeout'
        os.makedirs(directory, exist_ok=True)

    @property
    def addr(self):
        return "%s:%d" % (self.machine.host, self.port)

    @property
    def full_addr(self):
        """The address including the Raft port, in the form that `peers` and META ADD expect."""
        return "%s:%d:%d" % (self.machine.host, self.port, self.raft_port)

    @property
    def pid(self):
        return self.proc.pid

    @property
    def log_path(self):
        return os.path.join(self.dir, "log")

    def argv(self):
        settings = {
            "id": self.id,
            "bind": self.machine.host,
            "port": self.port,
            "raft-port": self.raft_port,
            "dir": self.data,
            "logfile": self.log_path,
            **harness.LOGIN,
        }
        if self.secret:
            settings["meta-secret"] = self.secret
        settings.update(self.directives)
        return [self.program] + harness.directive_args(settings)

    def start(self, wait=True):
        """Starts the process. With `wait`, blocks until it responds to PING."""
        assert not self.alive()
        with open(os.path.join(self.dir, "stderr"), "ab") as err:
            self.proc = self.machine.spawn(self.argv(), err, err, cwd=self.dir, env=self.env)
        self.frozen = False
        if wait:
            self.wait_ready()
        return self

    def wait_ready(self, timeout=20):
        def ready():
            if self.proc.poll() is not None:
                raise AssertionError("keyway-meta %d exited with status %r: %s" % (self.id, self.proc.returncode, self.log()[-3000:]))
            with self.raw(timeout=REPLY_TIMEOUT_S) as c:
                return c("PING") == b"PONG"

        wait_until(ready, timeout, "keyway-meta %d on port %d" % (self.id, self.port))
        return self

    def alive(self):
        return self.proc is not None and self.proc.poll() is None

    def kill(self):
        """Kills the process with SIGKILL."""
        stop_process(self.proc, signal.SIGKILL)
        self.frozen = False

    def stop(self):
        """Freezes the process (SIGSTOP)."""
        assert self.alive()
        self.proc.send_signal(signal.SIGSTOP)
        self.frozen = True

    def cont(self):
        """Resumes a frozen process (SIGCONT)."""
        self.proc.send_signal(signal.SIGCONT)
        self.frozen = False

    def terminate(self, timeout=20):
        """Shuts the node down with SIGTERM and returns its exit status."""
        if self.frozen:
            self.cont()
        if self.alive():
            self.proc.send_signal(signal.SIGTERM)
            self.proc.wait(timeout * harness.TIME_SCALE)
        return self.proc.returncode

    def restart(self, wait=True):
        """Kills the node if it is running, and starts it with the same ID, directory and ports."""
        if self.alive():
            self.kill()
        return self.start(wait)

    def wait_exit(self, timeout=20):
        """Waits for the process to exit on its own, and returns its exit status."""
        return self.proc.wait(timeout * harness.TIME_SCALE)

    def wipe(self):
        """Deletes the data directory. The process must have exited."""
        assert not self.alive()
        shutil.rmtree(self.data, ignore_errors=True)

    def raw(self, timeout=30.0, **kw):
        """Returns an authenticated harness.Client."""
        kw.setdefault("password", self.secret or None)
        return Client(self.port, self.machine.host, timeout=timeout, **kw)

    def client(self, **kw):
        """Returns a redis-py connection."""
        import redis  # imported lazily, because most tests need only the raw client

        kw.setdefault("password", self.secret or None)
        kw.setdefault("socket_timeout", 30 * harness.TIME_SCALE)
        return redis.Redis(host=self.machine.host, port=self.port, **kw)

    def __call__(self, *args):
        """Runs one command on a new connection. Raises ReplyError on an error reply."""
        self.expects_silence |= "busy-timeout" in args
        with self.raw() as c:
            return c.ok(*args)

    def keyway(self, *args):
        return self("KEYWAY", *args)

    def status(self, timeout=REPLY_TIMEOUT_S):
        """Returns KEYWAY STATUS as a dict."""
        with self.raw(timeout=timeout) as c:
            return pairs(c.ok("KEYWAY", "STATUS"))

    def info(self, section="everything"):
        return harness.parse_info(self("INFO", section))

    def log(self):
        return processes.read_logs([os.path.join(self.dir, "stderr"), self.log_path])


class MetaCluster:
    """A new metadata service whose initial members have the IDs 1 to n."""

    def __init__(self, n=3, directives=None, secret=SECRET, start=True, env=None, machines=None):
        self.dir = harness.temp_dir("meta")
        self.secret = secret
        self.directives = dict(directives or {})
        # A busy host must not trigger elections. Tests that measure or provoke elections set their own timeout.
        self.directives.setdefault("election-timeout", int(max(1500, 300 * harness.TIME_SCALE)))
        if harness.TIME_SCALE > 1:
            self.directives.setdefault("disk-timeout", int(2000 * harness.TIME_SCALE))
        self.nodes = [self._node(i, env, machines[i - 1] if machines else LOCAL) for i in range(1, n + 1)]
        self.directives["peers"] = " ".join("%d=%s" % (node.id, node.full_addr) for node in self.nodes)
        for node in self.nodes:
            node.directives.update(self.directives)
        if start:
            try:
                self.start()
                self.wait_format_level()
            except BaseException:
                self.close(check=False)
                raise

    def _node(self, node_id, env=None, machine=LOCAL):
        return MetaNode(node_id, os.path.join(self.dir, str(node_id)), self.secret, self.directives, env, machine)

    def start(self):
        for node in self.nodes:
            node.start(wait=False)
        for node in self.nodes:
            node.wait_ready()
        self.wait_leader()
        return self

    def wait_format_level(self):
        """Waits until all members are connected, and a new service has reached the level of its build."""

        def active():
            status = self.leader().status()
            return status["format_level"] == min(member["format_level"] for member in status["members"])

        wait_until(active, 30, "the members to connect")

    def add_node(self, node_id=None, directives=None, env=None, machine=LOCAL):
        """Starts an additional node with `join yes`. The caller must add it with META ADD."""
        node_id = node_id or max(node.id for node in self.nodes) + 1
        node = self._node(node_id, env, machine)
        node.directives.pop("peers", None)
        node.directives.update({"join": "yes", **(directives or {})})
        self.nodes.append(node)
        return node.start()

    def node(self, node_id):
        return next(node for node in self.nodes if node.id == node_id)

    def running(self):
        """Returns the nodes that are neither dead nor frozen."""
        return [node for node in self.nodes if node.alive() and not node.frozen]

    def _statuses(self):
        found = {}
        for node in self.running():
            try:
                found[node.id] = node.status()
            except (OSError, ConnectionClosed, ReplyError):
                continue  # the node is starting or exiting
        return found

    def current_leader(self):
        """Returns the leader that a majority of the voters follows in the same term, or None."""
        statuses = self._statuses()
        for node_id, status in statuses.items():
            if status["role"] != "leader":
                continue
            voters = [m["id"] for m in status["members"] if m["voter"]]
            supporters = [s for i, s in statuses.items() if i in voters and s["leader"] == node_id and s["term"] == status["term"]]
            if len(supporters) > len(voters) // 2:
                return self.node(node_id)
        return None

    def wait_leader(self, other_than=None, timeout=20):
        """Waits for a leader, optionally a different one than `other_than`, and returns it."""

        def elected():
            node = self.current_leader()
            return node if node is not None and node is not other_than else None

        try:
            return wait_until(elected, timeout, "a leader")
        except harness.WaitTimeout as e:
            raise harness.WaitTimeout("%s\n%s" % (e, self.tails()))

    leader = wait_leader

    def followers(self):
        """Waits until all running members follow the leader, and returns the running nodes other than the leader."""

        def following():
            leader = self.current_leader()
            if leader is None:
                return None
            statuses = self._statuses()
            members = [m["id"] for m in statuses[leader.id]["members"]] if leader.id in statuses else [leader.id]
            if any(i not in statuses or statuses[i]["leader"] != leader.id for i in members if self.node(i) in self.running()):
                return None
            return [node for node in self.running() if node is not leader]

        return wait_until(following, 20, "the members to follow the leader")

    def wait_applied(self, timeout=20):
        """Waits until all running nodes have the same applied index."""

        def in_sync():
            indexes = [s["applied_index"] for s in self._statuses().values()]
            return len(indexes) == len(self.running()) and len(set(indexes)) == 1

        wait_until(in_sync, timeout, "all nodes to reach the same applied index")

    def wait_caught_up(self, timeout=20):
        """Waits until every running node has applied what any node has now. Unlike wait_applied(), works during writes."""
        target = max(status["applied_index"] for status in self._statuses().values())

        def caught_up():
            return sum(status["applied_index"] >= target for status in self._statuses().values()) == len(self.running())

        wait_until(caught_up, timeout, "all nodes to have applied index %d" % target)

    def attach(self, cluster):
        """Attaches a harness.Cluster, and waits until a crash of any primary that has a replica would fail over."""
        self.leader().keyway("ATTACH", cluster.nodes[0]("CLUSTER", "NODES"))
        self.wait_in_sync()

    def in_sync(self):
        """Maps the ID of each Redis replica to whether it is in its shard's in-sync set."""
        nodes = [pairs(node) for node in self.leader().keyway("NODES")]
        return {node["id"]: node["sync"] == "in-sync" for node in nodes if node["role"] == "replica"}

    def wait_in_sync(self, *replicas, timeout=90):
        """Waits until the given Redis nodes, by default all replicas, can be promoted automatically.

        A primary that was replaced during a migration can be banned for a minute first (cluster/failover/ban.h).
        """

        def joined():
            members = self.in_sync()
            return all(members.get(node.id) for node in replicas) if replicas else all(members.values())

        wait_until(joined, timeout, "the replicas to join the in-sync sets")

    def client(self, node=None, **kw):
        """Returns a redis-py connection to a node, by default the leader."""
        return (node or self.leader()).client(**kw)

    def raw(self, node=None, **kw):
        return (node or self.leader()).raw(**kw)

    def addresses(self):
        return [node.addr for node in self.nodes]

    def heal(self):
        """Thaws frozen nodes, restarts dead ones, and waits for a leader."""
        for node in self.nodes:
            if node.frozen:
                node.cont()
            if not node.alive():
                node.start(wait=False)
        for node in self.nodes:
            node.wait_ready()
        return self.wait_leader()

    def close(self, check=True):
        """Shuts every node down with SIGTERM. With `check`, fails unless each one exits with status 0."""
        problems = []
        for node in self.nodes:
            if not node.alive():
                continue
            try:
                status = node.terminate()
                if status != 0:
                    problems.append("node %d exited with status %d after SIGTERM: %s" % (node.id, status, node.log()[-2000:]))
            except subprocess.TimeoutExpired:
                stop_process(node.proc)
                problems.append("node %d ignored SIGTERM: %s" % (node.id, node.log()[-2000:]))
        if harness.BUSY_PROCESSES and "busy-timeout" not in self.directives and not any(node.expects_silence for node in self.nodes):
            problems += [line for node in self.nodes for line in node.log().splitlines() if line.endswith(" is unresponsive.")]
        if not processes.keep_files():
            shutil.rmtree(self.dir, ignore_errors=True)
        if check and problems:
            raise AssertionError("\n".join(problems))

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        if kind is not None:
            print(self.tails())
        self.close(check=kind is None)

    def tails(self, lines=12):
        """Returns each node's state and last log lines, for failure messages."""
        parts = []
        for node in self.nodes:
            state = "not started" if node.proc is None else "frozen" if node.frozen else node.proc.poll()
            state = "running" if state is None else "exit code %d" % state if isinstance(state, int) else state
            parts.append("--- node %d (%s)\n%s" % (node.id, state, "\n".join(node.log().splitlines()[-lines:])))
        return "\n".join(parts)


class MetaTest(harness.ProxyTest):
    """A metadata service of NODES nodes that the tests of a class share. NODES = 0 starts no service."""

    NODES = 3
    DIRECTIVES = {}
    meta = None

    @classmethod
    def setUpClass(cls):
        if cls.NODES:
            cls.meta = MetaCluster(cls.NODES, cls.DIRECTIVES)

    @classmethod
    def tearDownClass(cls):
        if cls.meta is not None:
            cls.meta.close()

    def raw(self, node=None, **kw):
        """Returns a raw client for a node, by default the leader. It is closed after the test."""
        c = self.meta.raw(node, **kw)
        self.addCleanup(c.close)
        return c

    def keyway(self, *args):
        """Runs a KEYWAY subcommand on the leader. Errors are returned, not raised."""
        with self.meta.raw() as c:
            return c("KEYWAY", *args)

    def watcher(self, node=None, *args, resp=3, **kw):
        """Returns a connection that is subscribed to slot map updates with KEYWAY WATCH."""
        c = self.raw(node, **kw)
        if resp == 3:
            c.ok("HELLO", "3")
        self.assertEqual(c("KEYWAY", "WATCH", *args), b"OK")
        return c

    def next_push(self, c, what):
        """Returns the next push message of the given type (b"map" or b"alive")."""
        while True:
            push = c.read(10)
            if push[1] == what:
                return push
