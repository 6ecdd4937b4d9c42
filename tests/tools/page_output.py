#!/usr/bin/python3
"""Usage: page_output.py [PAGE ...]

Updates the output that the guides show, by running their commands on a real cluster. PAGE is relative to docs/ (default: all).

An `output` block shows what the `sh` block before it prints. To add one, leave it empty, add its heading to the page's scenario
below, and run this program. A page is kept if it differs only in what varies between runs, which shape() defines.
"""

import contextlib
import os
import random
import re
import shlex
import sys
import textwrap
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))
import docs  # noqa: E402
import harness  # noqa: E402
import processes  # noqa: E402
from meta_harness import SECRET, MetaCluster  # noqa: E402
from three_hosts import Loopback  # noqa: E402

WIDTH = 96  # fits the site's code blocks
SETTLE_S = 30 * harness.TIME_SCALE

# ---- Showing and comparing output

# Whether these lines appear depends on the host's speed, so the pages leave them out.
_PROGRESS = re.compile(
    r"(Reading|Copying|Verifying|Checking for deleted keys|Replicating changes): \d"
    r"|[\w ]+: \d+% \("
    r"|([\d.]+ \w+ of [\d.]+ \w+, )?\d+ of \d+ slots, "
    r"|Waiting, because |Waiting for the metadata service |The migration will wait, |The cutover was postponed"
    r"|Node \S+ is synchronizing with |The replicas of node \S+ are still catching up"
)
_VARIABLE = re.compile(
    r"""\d+\.\d+\.\d+[~+]\S+                          # a version
      | \b[0-9a-f]{8}(?:[0-9a-f]{32})?\b              # an ID
      | \d+(?:[-.,]\d+)*(?:,\.\.\.)?                  # a number or a list of slots,
        (?:\ [KMG]?B\b|[um]?s\b)?                     # with a unit that depends on its size
    """,
    re.X,
)


def is_table_row(line):
    return "  " in line.strip()


def readable(output):
    """Removes progress lines, shortens long lists of slots, and wraps sentences as a terminal would."""
    lines = []
    for line in output.splitlines():
        if _PROGRESS.match(line):
            continue
        if is_table_row(line):
            lines.append(re.sub(r"((?:[\d-]+,){3})(?:[\d-]+,)*\.\.\.$", r"\1...", line))
        else:
            indent = " " * len(re.match(r" *(?:[!-] )?", line)[0])
            lines.append(textwrap.fill(line, WIDTH, subsequent_indent=indent, break_on_hyphens=False, break_long_words=False))
    return "\n".join(lines) + "\n"


def shape(output):
    """Returns the words of an output, without numbers, IDs and widths. Rows are sorted, because many tables rank measurements."""
    words, rows = [], []
    for line in output.splitlines() + [""]:
        cells = _VARIABLE.sub("#", line).split()
        if is_table_row(line):
            rows.append(cells)
        else:
            words += sum(sorted(rows), []) + cells
            rows = []
    return words


# ---- The example deployment


def fill(server):
    """Writes the data of a small online shop. The sizes differ enough to keep the rankings the same in every run."""
    text = random.Random(0).randbytes
    commands = [("SET", f"session:{n}", text(400).hex(), "EX", 86400) for n in range(6000)]
    commands += [("HSET", f"product:{n}", "price", n % 90 + 9, "description", text(300).hex()) for n in range(2500)]
    commands += [("HSET", f"user:{n}", "email", f"user{n}@example.com", "address", text(28).hex()) for n in range(4000)]
    commands.append(("ZADD", "bestsellers", *[word for n in range(2500) for word in (n * n % 977, f"product:{n}")]))
    commands.append(("RPUSH", "orders:recent", *[text(50).hex() for _ in range(1000)]))
    commands.append(("SET", "page:home", text(15000).hex()))
    with server.client() as client:
        for start in range(0, len(commands), 500):
            errors = [reply for reply in client.pipeline(commands[start : start + 500]) if isinstance(reply, harness.ReplyError)]
            assert not errors, errors[0]


def browse():
    sessions = [("GET", f"session:{random.randrange(6000)}") for _ in range(20)]
    return sessions + [("ZREVRANGE", "bestsellers", 0, 9)] * 12 + [("HGETALL", "product:42")] * 6


def add_to_cart():
    cart = f"cart:{random.randrange(100000)}"
    return [("MULTI",), ("INCRBY", f"{cart}:total", 19), ("RPUSH", f"{cart}:items", 42), ("EXEC",)]


class Deployment:
    """Three shards on the hosts 11 to 16, and the metadata nodes and two proxies on the hosts 1 to 3.

    Host N is 127.0.0.N with free ports. The pages show it as 10.0.0.N with the default ports.
    """

    # On a busy host, any command can be slow, and any process can stall. Neither may change the output.
    NODE_SETTINGS = {"maxmemory": "256mb", "slowlog-log-slower-than": 60_000_000, "cluster-node-timeout": 15000}
    META_SETTINGS = {"election-timeout": 2000, "disk-timeout": 20000, "down-after": 10000, "move-max-p99-ms": 0, "move-share": 100}

    def __init__(self):
        self.directory = harness.temp_dir("page")
        self.cluster = harness.Cluster(3, 1, config=self.NODE_SETTINGS, machines=[Loopback(n) for n in range(11, 17)])
        self.meta = MetaCluster(3, self.META_SETTINGS, machines=[Loopback(n) for n in (1, 2, 3)])
        self.meta.attach(self.cluster)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 2, "request-timeout": 60000, "metrics-port": 0}
        self.proxies = [harness.Proxy(self.cluster, settings, machine=Loopback(n)) for n in (1, 2)]
        self.shown_ports = {node.port: 6379 for node in self.cluster.nodes}
        self.shown_ports |= {node.port: 7380 for node in self.meta.nodes}
        self.shown_ports |= {proxy.port: 7379 for proxy in self.proxies}
        self.servers = self.cluster.nodes + self.meta.nodes + self.proxies

    def start_server(self, host, **options):
        server = harness.Server(machine=Loopback(host), **options).start()
        self.shown_ports[server.port] = 6379
        self.servers.append(server)
        return server

    def start_empty_node(self, host):
        return self.start_server(host, cluster=True, config=self.NODE_SETTINGS)

    @contextlib.contextmanager
    def traffic(self, request):
        stop = threading.Event()

        def send(proxy):
            with proxy.client() as client:
                while not stop.wait(0.02):
                    client.pipeline(request())

        workers = [harness.Worker(send, proxy) for proxy in self.proxies]
        try:
            yield
        finally:
            stop.set()
            for worker in workers:
                worker.finish()

    def with_shown_addresses(self, output):
        """An address that is a table's cell keeps its width."""

        def replace(match):
            host, separator, port, gap = match.groups("")
            shown = host.replace("127.", "10.") + separator + (port and str(self.shown_ports[int(port)]))
            return shown.ljust(len(match[0])) if gap else shown

        output = re.sub(r"(127\.0\.0\.\d+|(?<= )(?=:\d))(?:(:| -p )(\d+))?(  )?", replace, output)
        for node in self.meta.nodes:
            output = re.sub(rf"(?<=:7380)( +){node.raft_port}\b", r"\g<1>17380", output)
        return output

    def run(self, command, exit_codes):
        """Returns the output of a command of a page. An import keeps running once it is ready to cut over."""
        meta = ",".join(self.meta.addresses())
        for server in self.servers:
            address = f"{server.machine.host}:{server.port}"
            command = command.replace(self.with_shown_addresses(address), address)
        program, *args = shlex.split(command.replace("$META", meta), comments=True)
        assert program == "keyway-cli", f"cannot show the output of: {command}"
        environment = dict(os.environ, KEYWAY_META=meta, KEYWAY_META_SECRET=SECRET)
        path = Path(harness.temp_dir("output"), "output")
        with path.open("wb") as log:
            process = harness.spawn([os.path.abspath(harness.bin_path(program)), *args], log, log, cwd=self.directory, env=environment)
        is_ready = re.compile(r"Ready to cut over.*\n.*\n").search
        harness.wait_until(lambda: process.poll() is not None or is_ready(path.read_text()), 180, command)
        assert process.returncode in (None, *exit_codes), f"{command} exited with code {process.returncode}:\n{path.read_text()}"
        return self.with_shown_addresses(path.read_text())


class Page:
    """Runs the examples of a page. `outputs` maps each `output` block to the actual output."""

    def __init__(self, name, deployment):
        self.deployment, self.outputs = deployment, {}
        blocks = docs.blocks(name)
        self.pending = [(commands, shown) for commands, shown in zip(blocks, blocks[1:]) if shown.language == "output"]

    def run(self, heading, exit_codes=(0,), settle_s=0):
        """Runs the examples under a heading."""
        examples = [example for example in self.pending if example[1].heading == heading]
        assert examples, f"there is no output under '{heading}'"
        for commands, shown in examples:
            self.pending.remove((commands, shown))
            deadline = time.monotonic() + settle_s
            while True:
                output = readable("".join(self.deployment.run(line, exit_codes) for line in commands.text.splitlines()))
                if shape(output) == shape(shown.text) or time.monotonic() >= deadline:
                    break
                time.sleep(0.5)
            self.outputs[shown] = output

    def stale_blocks(self):
        return [block for block, output in self.outputs.items() if shape(output) != shape(block.text)]

    def observe(self, heading):
        """For commands that change nothing. They report samples and heartbeats, so this waits until those have arrived."""
        self.run(heading, exit_codes=(0, 3), settle_s=SETTLE_S)


# ---- Scenarios


def inspect(page, deployment):
    fill(deployment.proxies[0])
    page.observe("Check cluster health")
    page.observe("Find large keys and slots")
    with deployment.traffic(browse):
        page.observe("Watch throughput and latency")
        page.observe("Find hot keys")
    with deployment.traffic(add_to_cart):
        page.observe("Find frequent cross-slot operations")
    deployment.cluster.nodes[-1].kill()
    page.observe("Diagnose problems")


def scaling(page, deployment):
    fill(deployment.proxies[0])
    # Shard 2 must clearly be the largest. If another shard were near the average, the plan would have its row only in some runs.
    invoices = [f"invoice:{n}" for n in range(120) if harness.slot_of(f"invoice:{n}") * 3 // harness.SLOTS == 1]
    with deployment.proxies[0].client() as client:
        for key in invoices:
            client.ok("SET", key, bytes(20000))
    page.run("Rebalance the shards")
    page.run("Migrate specific slots")
    for host in (21, 22):
        deployment.start_empty_node(host)
    page.run("Add a shard")
    page.run("Remove a shard")


def backup(page, deployment):
    fill(deployment.proxies[0])
    page.run("Back up")
    page.run("Restore")


def undo(page, deployment):
    fill(deployment.proxies[0])
    deployment.run("keyway-cli backup ./monday", (0,))
    with deployment.proxies[0].client() as client:
        client.ok("DEL", "bestsellers")
    page.run("Restore keys from a backup")
    page.run("If the key exists again")


def maintenance(page, deployment):
    deployment.start_empty_node(17)
    page.run("Perform a planned failover")
    page.run("Pause automatic failover")
    page.run("Add a replica")
    page.run("Rebuild a replica")
    page.run("Remove a replica")
    page.observe("Restart a metadata node")


def from_redis(page, deployment):
    fill(deployment.start_server(5, config={"repl-backlog-size": "64mb"}))
    page.run("1. Copy the data")
    page.run("3. Cut over")


SCENARIOS = {
    "operate/inspect.md": inspect,
    "operate/scaling.md": scaling,
    "operate/backup.md": backup,
    "operate/undo.md": undo,
    "operate/maintenance.md": maintenance,
    "migrate/from-redis.md": from_redis,
}


def run_page(name):
    """Runs all examples of a page on a new deployment."""
    with contextlib.closing(processes.Scope()) as scope, scope.active():
        deployment = Deployment()
        page = Page(name, deployment)
        SCENARIOS[name](page, deployment)
    assert not page.pending, f"the scenario of {name} does not run '{page.pending[0][1].heading}'"
    return page


def update(name):
    """Replaces all blocks of a page or none, so that their numbers and times agree."""
    print(f"Running the examples of docs/{name}", flush=True)
    page = run_page(name)
    if not page.stale_blocks():
        return
    lines = docs.read(name).splitlines(keepends=True)
    for block in sorted(page.outputs, key=lambda block: block.line, reverse=True):
        indent = lines[block.line - 1].partition("`")[0]
        lines[block.line : block.line + block.text.count("\n")] = [textwrap.indent(page.outputs[block], indent)]
    (docs.DOCS / name).write_text("".join(lines), encoding="utf-8")
    print("  Updated its output.")


if __name__ == "__main__":
    if not set(sys.argv[1:]) <= set(SCENARIOS):
        sys.exit(__doc__)
    for page_name in sys.argv[1:] or SCENARIOS:
        update(page_name)
