"""The benchmark targets: Redis backends and the proxies in front of them.

A proxy is defined by a command line and an optional configuration file, both with placeholders (see fill()). Built-in
proxies and those from --peer are handled the same way. Each runs as one foreground process on a free loopback port,
with a temporary log directory. The harness tracks and stops it.
"""

import os
import re
import shlex

import harness
import measure
import meta_harness

CLIENTS = 15000  # more connections than any workload opens

PLACEHOLDERS = """\
Placeholders for --peer commands and --peer-config templates:
  {port}            the port to listen on (127.0.0.1)
  {nodes} {nodes,}  host:port of every cluster node, separated by spaces or by commas
  {node1} {node2} ...        host:port of one node
  {nodeport1} {nodeport2} ...  the port of one node
  {node}            repeats the template line for each node
  {workers}         the number of worker threads; if unused, the two-worker workloads are skipped
  {config}          the path of the generated configuration file
  {dir}             an empty directory for logs
  {port2}           a second free port
Other braces are not expanded. The proxy must run in the foreground as a single process."""

NUTCRACKER_CONFIG = """\
bench:
  listen: 127.0.0.1:{port}
  hash: fnv1a_64
  distribution: ketama
  redis: true
  preconnect: true
  backlog: 4096
  servers:
   - {node}:1
"""

HAPROXY_CONFIG = """\
global
    nbthread {workers}
defaults
    mode tcp
    timeout connect 10s
    timeout client 1h
    timeout server 1h
listen bench
    bind 127.0.0.1:{port} backlog 4096
    server redis {node}
"""


class Kind:
    """Defines how to start a proxy in front of `backend`. Without a command, clients connect to the backend directly.
    """

    def __init__(self, name, note, command=None, config=None, backend="cluster", descriptors=1):
        self.name, self.note, self.command, self.config, self.backend = name, note, command, config, backend
        self.descriptors = descriptors  # file descriptors per client
        self.supports_workers = "{workers}" in (command or "") + (config or "")


DIRECT = Kind("direct", "a cluster client without a proxy")

FLOOR = Kind("floor",
             "forwards nothing and returns a fixed reply, with one read and one write per request; "
             "a lower bound for any proxy without pipelining",
             "{bin}/bench_floor --port {port} --reply-bytes {reply}", backend="nobody")

KEYWAY = "/keyway-proxy --bind 127.0.0.1 --port {port} --workers {workers} --logfile {dir}/proxy.log"

BUILTIN = [
    DIRECT,
    FLOOR,
    Kind("keyway", "without durable writes and strict order, like the others",
         "{bin}" + KEYWAY + " --cluster-nodes {nodes} --durable off --consistency per-slot"),
    Kind("defaults", "Keyway with an attached cluster, durable writes and strict order",
         "{bin}" + KEYWAY + " --meta-nodes {meta} --meta-secret " + shlex.quote(meta_harness.SECRET), backend="attached"),
    Kind("nutcracker", "no Redis Cluster support, so it uses three standalone servers",
         "nutcracker -c {config} -a 127.0.0.1 -s {port2} -o {dir}/nutcracker.log -p {dir}/pid", NUTCRACKER_CONFIG, "three"),
    Kind("haproxy", "forwards TCP to one standalone server without parsing it",
         "haproxy -db -f {config}", HAPROXY_CONFIG, "one", descriptors=2),
]


class Backend:
    """A set of Redis primaries and the data that they hold."""

    def __init__(self, nodes, is_cluster, meta=None):
        self.nodes, self.is_cluster, self.meta = nodes, is_cluster, meta
        self.holds = None  # the arguments of the last fill, if its data is unmodified

    @property
    def addresses(self):
        return [node.addr for node in self.nodes]

    @property
    def pids(self):
        return [node.proc.pid for node in self.nodes]

    def load_args(self):
        return ["--targets", ",".join(self.addresses)] + (["--cluster"] if self.is_cluster else [])

    def each_load_args(self):
        """Returns one argument list per run, so that the runs together reach every server."""
        return [self.load_args()] if self.is_cluster else [["--targets", address] for address in self.addresses]

    def flush(self):
        """Flushes synchronously, so that no background thread frees memory during a measurement."""
        for node in self.nodes:
            node("FLUSHALL", "SYNC")
        self.holds = None


def start_backend(name, stack):
    settings = {"maxclients": str(CLIENTS)}
    if name in ("cluster", "attached"):
        cluster = measure.cluster(node_timeout=15000, config=settings)
        stack.callback(cluster.stop)
        if name == "cluster":
            return Backend(cluster.nodes[:3], True)
        meta = meta_harness.MetaCluster(1, meta_harness.LONG_TIMEOUTS)
        stack.callback(meta.close)
        meta.attach(cluster)
        return Backend(cluster.nodes[:3], True, meta)
    count = {"three": 3, "one": 1, "nobody": 0}[name]
    return Backend([stack.enter_context(measure.PlainServer(settings)) for _ in range(count)], False)


def fill(template, values, nodes):
    """Expands the placeholders in a template."""
    values = dict(values)
    values["nodes"], values["nodes,"] = " ".join(nodes), ",".join(nodes)
    for i, node in enumerate(nodes):
        values["node%d" % (i + 1)], values["nodeport%d" % (i + 1)] = node, node.rsplit(":", 1)[1]
    lines = []
    for line in template.split("\n"):
        for node in nodes if "{node}" in line else [""]:
            values["node"] = node
            lines.append(re.sub(r"\{([a-z]+[0-9]*,?)\}", lambda m: str(values.get(m.group(1), m.group(0))), line))
    return "\n".join(lines)


class Target:
    """A running proxy, or no proxy for DIRECT. Use it as a context manager."""

    def __init__(self, kind, backend, workers, reply=None):
        self.kind, self.backend, self.workers = kind, backend, workers
        self.reply = reply  # reply size in bytes, for FLOOR
        self.proc = None
        if kind.command:
            self.dir = harness.temp_dir("bench-%s" % kind.name)
            self.start()

    def start(self):
        """Starts the proxy, or restarts it on a new port."""
        self.port = harness.free_port()
        values = {"port": self.port, "port2": harness.free_port(), "workers": self.workers, "dir": self.dir,
                  "bin": os.path.dirname(harness.bin_path("keyway-proxy")), "config": os.path.join(self.dir, "config")}
        if self.backend.meta:
            values["meta"] = " ".join(self.backend.meta.addresses())
        if self.kind is FLOOR:
            values["reply"] = self.reply
        if self.kind.config is not None:
            with open(values["config"], "w") as f:
                f.write(fill(self.kind.config, values, self.backend.addresses))
        self.argv = shlex.split(fill(self.kind.command, values, self.backend.addresses))
        with open(self.output_path, "ab") as out:
            self.proc = harness.spawn(self.argv, out, out, cwd=self.dir)
        harness.wait_until(self._responds, 20, "%s on port %d" % (self.kind.name, self.port))

    def _responds(self):
        if not self.alive():
            raise AssertionError("%s exited with %r: %s" % (self.kind.name, self.proc.returncode, self.output_tail()))
        with harness.Client(self.port, timeout=2) as client:
            return not isinstance(client("GET", "nothing"), harness.ReplyError)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.proc is not None:
            harness.stop_process(self.proc)

    @property
    def output_path(self):
        return os.path.join(self.dir, "output")

    def output_tail(self):
        with open(self.output_path, errors="replace") as f:
            return f.read()[-1000:].strip()

    def alive(self):
        return self.proc is None or self.proc.poll() is None

    @property
    def pids(self):
        return [] if self.proc is None else [self.proc.pid]

    def client(self):
        return harness.Client(self.port, timeout=60)

    def port_args(self):
        """Returns bench_load arguments that send both the setup and the load through this target."""
        return self.backend.load_args() if self.proc is None else ["--targets", "%s:%d" % (harness.HOST, self.port)]

    def load_args(self):
        """Like port_args(), but creates scripts, groups and data on the nodes, because a proxy may not support that.
        """
        prepare = ["--prepare", ",".join(self.backend.addresses)]
        return self.port_args() + (prepare if self.proc is not None and self.backend.is_cluster else [])

    def describe(self):
        version = measure.version_of(self.argv[0]) if self.proc is not None else ""
        return {"note": self.kind.note, "version": version, "command": self.kind.command or ""}
